//! Once all faults have ended and the group has an owner, there is no new term, claim or assignment.

use std::time::Duration;

use vipd_model::{Epoch, Term};

use super::{Invariant, Observation};

#[derive(Default)]
pub struct NoFlapping {
    /// The newest term and epoch at the start of the calm period.
    calm: Option<(Term, Epoch)>,
    newest: Term,
    epoch: Epoch,
    /// The version of the newest assignment.
    assigned: u64,
}

impl Invariant for NoFlapping {
    const PROPERTY: &'static str = "in calm nothing moves";

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        match seen {
            Observation::CalmBegins => {
                self.calm = Some((self.newest, self.epoch));
                None
            }
            Observation::CalmEnds => {
                self.calm = None;
                None
            }
            Observation::Leads { term, .. } => {
                self.newest = self.newest.max(*term);
                let (before, _) = self.calm.filter(|(calm, _)| *term > *calm)?;
                Some(format!("term {term} after {before}"))
            }
            Observation::Applied { applied, .. } => {
                let version = applied.ledger.assignment.version;
                if version > self.assigned {
                    self.assigned = version;
                    if self.calm.is_some() {
                        return Some(format!(
                            "a new assignment: {:?}",
                            applied.ledger.assignment.history.back()
                        ));
                    }
                }
                let claim = applied.ledger.claim.as_ref()?;
                self.epoch = self.epoch.max(claim.epoch);
                let (_, before) = self.calm.filter(|(_, calm)| claim.epoch > *calm)?;
                Some(format!("{} claims epoch {} after {before}", claim.member, claim.epoch))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use vipd_engine::ledger::{Ledger, LedgerCommand};
    use vipd_model::{Incarnation, WallMs};
    use vipd_raft::store::AppliedLedger;

    use super::*;
    use crate::simulator::disk::Disk;

    fn leads(i: &mut NoFlapping, term: u64) -> bool {
        let seen = Observation::Leads { me: Incarnation(1), life: 0, term: Term(term), disk: &Disk::new(0) };
        i.see(Duration::ZERO, &seen).is_some()
    }

    /// Applies a claim at `index`, and returns true if that is a violation.
    fn claims(i: &mut NoFlapping, index: u64) -> bool {
        let mut ledger = Ledger::default();
        let member = "az-a".parse().expect("a name");
        ledger.apply(
            index,
            1,
            &LedgerCommand::Claim { member, term: Term(1), at: WallMs(0), routes: Vec::new() },
        );
        let applied = AppliedLedger { ledger: Arc::new(ledger), index, term: 1 };
        i.see(Duration::ZERO, &Observation::Applied { seat: 0, applied: &applied, disk: &Disk::new(0) })
            .is_some()
    }

    #[test]
    fn moves_are_violations_only_during_calm() {
        let i = &mut NoFlapping::default();
        assert!(!leads(i, 3) && !claims(i, 7) && !leads(i, 4) && !claims(i, 9));
        assert_eq!(i.see(Duration::ZERO, &Observation::CalmBegins), None);
        assert!(!leads(i, 4) && !claims(i, 9), "the current term and claim may continue");
        assert!(leads(i, 5));
        assert!(claims(i, 12));
        assert_eq!(i.see(Duration::ZERO, &Observation::CalmEnds), None);
        assert!(!leads(i, 6) && !claims(i, 15));
    }
}
