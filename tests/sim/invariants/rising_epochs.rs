//! The epochs of calls never fall, in the order in which the calls are sent.

use std::time::Duration;

use vipd_model::Epoch;

use super::{Invariant, Observation};

#[derive(Default)]
pub struct RisingEpochs(Epoch);

impl Invariant for RisingEpochs {
    const PROPERTY: &'static str = "epochs at EC2 do not fall";

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        let Observation::Called(call) = seen else { return None };
        let epoch = call.permit.epoch();
        if epoch < self.0 {
            return Some(format!("{} after epoch {}", call.words(), self.0));
        }
        self.0 = epoch;
        None
    }
}

#[cfg(test)]
mod tests {
    use vipd_engine::decide::{Permit, RaftView};
    use vipd_engine::ledger::Ledger;
    use vipd_model::route::{RouteSwap, RouteSwapAction};
    use vipd_model::{Incarnation, RouteKey, Term, Time};

    use super::super::Call;
    use super::*;
    use crate::simulator::member::{TABLES, VIPS, eni};

    #[test]
    fn a_falling_epoch_is_a_violation() {
        let mut i = RisingEpochs::default();
        let (view, ledger) = (RaftView::default(), Ledger::default());
        let route = RouteKey::Overlay {
            table: TABLES[0].parse().expect("an id"),
            vip: VIPS[0].parse().expect("a VIP"),
        };
        let swap = RouteSwap { route, eni: eni(0).parse().expect("an id"), action: RouteSwapAction::Replace };
        let mut calls = |seat, epoch| {
            let call = Call {
                seat,
                me: Incarnation(1),
                name: "az-a",
                swap: &swap,
                permit: Permit::for_tests(Term(1), Epoch(epoch), Time::MAX),
                began: Time::default(),
                now: Time::default(),
                margin: Duration::ZERO,
                view: &view,
                ledger: &ledger,
                gate: Ok(()),
            };
            i.see(Duration::ZERO, &Observation::Called(call))
        };
        assert_eq!(calls(0, 5), None);
        assert_eq!(calls(0, 5), None);
        assert_eq!(calls(1, 9), None);
        assert!(calls(0, 5).is_some());
        assert_eq!(calls(1, 9), None);
    }
}
