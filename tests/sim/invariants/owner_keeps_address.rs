//! A working owner keeps its address even without a quorum (`on_quorum_loss = "hold"`). Its daemon does not remove the
//! address, and renews it before it expires.

use std::time::Duration;

use super::{Invariant, Observation};

#[derive(Default)]
pub struct OwnerKeepsAddress;

/// A removal that began before the claim may still complete, and a daemon that has just started needs time to renew.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

impl Invariant for OwnerKeepsAddress {
    const PROPERTY: &'static str = "a working owner keeps its address";

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        let Observation::AddressLost(lost) = seen else { return None };
        let owned_for = lost.owned_for.filter(|owned_for| *owned_for >= GRACE_PERIOD)?;
        let works = !lost.is_frozen && lost.runs_for >= GRACE_PERIOD;
        works.then(|| {
            format!("{}, which has owned for {owned_for:?}, loses {}: {:?}", lost.name, lost.vip, lost.how)
        })
    }
}
