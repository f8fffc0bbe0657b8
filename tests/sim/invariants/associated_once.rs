//! An owner does not repeat an association that EC2 has accepted and that is still correct, for as long as reads may
//! lag, because AWS may bill each call. A repeat is allowed if a read has shown a change, which may mean a late
//! association.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_model::{EniId, Epoch, RouteKey};

use super::{Invariant, Observation};

pub const ASSOCIATED_ONCE: &str = "a right association is not written again";

/// How far a read may lag (FAULTS 42).
pub const READ_LAG: Duration = Duration::from_secs(15);

/// The newest association of each Elastic IP under each claim, if EC2 has accepted it.
#[derive(Default)]
pub struct AssociatedOnce(BTreeMap<(RouteKey, Epoch), (Duration, EniId)>);

impl Invariant for AssociatedOnce {
    const PROPERTY: &'static str = ASSOCIATED_ONCE;

    fn see(&mut self, at: Duration, seen: &Observation<'_>) -> Option<String> {
        match seen {
            Observation::Associated { swap, epoch } => {
                self.0.insert((swap.route.clone(), *epoch), (at, swap.eni.clone()));
                None
            }
            Observation::Associates { swap, epoch, is_right, has_news, .. } => {
                let (accepted, eni) = self.0.remove(&(swap.route.clone(), *epoch))?;
                // The caller's clock may be fast.
                let is_early = at - accepted < READ_LAG - READ_LAG / 100;
                (*is_right && !has_news && eni == swap.eni && is_early)
                    .then(|| format!("{} goes to {eni} again after {:?}", swap.route, at - accepted))
            }
            _ => None,
        }
    }
}
