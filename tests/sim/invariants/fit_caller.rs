//! No member calls EC2 during its quarantine, or under a claim that it made while it was drained. An owner that is
//! drained after its claim may keep calling, because it keeps the VIP if no member can take over.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_model::{Name, Time};

use super::{Invariant, Observation, is_name};

#[derive(Default)]
pub struct FitCaller {
    quarantined_until: BTreeMap<usize, Time>,
    /// The drained members, each with the applied index at which the referee first saw its drain.
    drained: BTreeMap<Name, u64>,
    newest: u64,
}

impl Invariant for FitCaller {
    const PROPERTY: &'static str = "no call by a drained or quarantined member";

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        match seen {
            Observation::Starts { seat, quarantined_until, .. } => {
                self.quarantined_until.insert(*seat, *quarantined_until);
            }
            Observation::Applied { applied, .. } if applied.index > self.newest => {
                self.newest = applied.index;
                self.drained.retain(|name, _| applied.ledger.drained.contains(name));
                for name in &applied.ledger.drained {
                    self.drained.entry(name.clone()).or_insert(applied.index);
                }
            }
            Observation::Called(call) => {
                if let Some(until) = self.quarantined_until.get(&call.seat).filter(|until| call.now < **until)
                {
                    return Some(format!("{}: in quarantine for {:?}", call.words(), until.since(call.now)));
                }
                let mut drained = self.drained.iter().filter(|(name, _)| is_name(name, call.name));
                let (_, at) = drained.next().filter(|(_, at)| call.permit.epoch().0 > **at)?;
                return Some(format!("{}: drained at index {at}", call.words()));
            }
            _ => {}
        }
        None
    }
}
