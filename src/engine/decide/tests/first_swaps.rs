//! The first swaps after a claim.

use super::world::*;
use crate::decide::*;
use vipd_model::route::{CloudError, RouteSwapAction, SwapOutcome};
use vipd_model::*;

#[test]
fn a_failover_swaps_without_reading_first() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.lead(2);
    w.acknowledge();
    w.put_addresses();
    w.forget();
    let effects = w.apply_next();
    assert_eq!(swapped(&effects), ["rtb-1", "rtb-2"], "in the tables' order");
}

#[test]
fn a_first_claim_or_renewal_reads_first() {
    for renewal in [false, true] {
        let mut w = World::new();
        if renewal {
            w.claimed_by("a", 1, &[]);
        }
        w.cloud.routes.insert(route("rtb-1"), at("eni-a"));
        w.cloud.routes.insert(route("rtb-2"), at("eni-a"));
        w.lead(2);
        w.acknowledge();
        w.put_addresses();
        let effects = w.apply_next();
        assert!(swapped(&effects).is_empty() && effects.contains(&Effect::ReadRoutes));
        w.run(secs(20));
        assert!(w.told(is_swap).is_empty());
        assert!(w.ledger.claim.as_ref().is_some_and(|c| c.done));
        assert!(w.ledger.unsettled.is_empty(), "no call was made, so every route is settled");
    }
}

#[test]
fn a_first_claim_corrects_wrong_routes() {
    let mut w = World::new();
    w.lead(1);
    w.run(secs(1));
    assert_eq!(w.told(is_swap).len(), 2);
    assert_eq!(w.cloud.routes.get(&route("rtb-2")), Some(&at("eni-a")));
}

/// The wait costs nothing, because the former owner may serve until the routes move, even after a failover.
#[test]
fn swaps_wait_a_second_for_the_address() {
    for is_planned in [false, true] {
        let start = || {
            let mut w = World::new();
            w.claimed_by("b", 1, &[]);
            if is_planned {
                w.hand_over("b", "a", 1);
            }
            w.hands.address = false;
            w.lead(2);
            w.acknowledge();
            w.apply_all();
            assert!(w.open() && w.air.is_empty());
            assert_eq!(w.claim().kind == crate::ledger::MoveKind::Switchover, is_planned);
            w
        };
        let mut w = start();
        w.jump(ms(3));
        assert_eq!(swapped(&w.put_addresses()).len(), 2, "the swaps start once the address is there");
        let mut w = start();
        w.run(ms(900));
        assert!(w.told(is_swap).is_empty());
        w.run(ms(200));
        assert_eq!(w.told(is_swap).len(), 2, "the wait ends after a second");
    }
}

#[test]
fn swaps_wait_indefinitely_for_a_permit() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.lead(2);
    w.apply_all();
    w.hands.acknowledge = false;
    w.run(secs(3));
    assert!(w.told(is_swap).is_empty());
    assert_eq!(swapped(&w.acknowledge()).len(), 2);
}

/// EC2 allows a burst of 50 calls, and then five a second.
#[test]
fn swaps_follow_ec2s_rate_limit() {
    let names: Vec<String> = (0..60).map(|i| format!("rtb-{i:02}")).collect();
    let mut w = World::failed_over_with(|s| {
        s.reloadable.tables = names.iter().map(|t| table(t)).collect();
    });
    let first: Vec<_> = w.air.iter().map(|(s, _)| s.route.id()).collect();
    assert_eq!(first, names.iter().take(50).collect::<Vec<_>>());
    let start = w.now;
    w.forget();
    w.run(secs(4));
    let rest = w.told(is_swap);
    assert_eq!(rest.len(), 10);
    for (i, at) in rest.iter().enumerate() {
        assert_eq!(*at, start + ms(200 * (i as u64 + 1)));
    }
}

#[test]
fn a_missing_route_is_created_if_allowed() {
    let first = |create_missing| {
        let mut w = World::with(|s| s.reloadable.create_missing = create_missing);
        w.cloud.routes.insert(route("rtb-1"), ObservedRoute::Missing);
        w.run(secs(21));
        w.claimed_by("b", 1, &[]);
        w.lead(2);
        w.acknowledge();
        w.apply_all();
        w.put_addresses();
        w.air.first().expect("a swap").0.action
    };
    assert_eq!(first(true), RouteSwapAction::Create);
    assert_eq!(first(false), RouteSwapAction::Replace, "EC2 will say what is wrong");
}

/// The route was created or deleted after the last read.
#[test]
fn a_swap_with_an_outdated_verb_is_corrected() {
    let (action, message) = ("", String::new());
    let exists = CloudError::Other { action, code: "RouteAlreadyExists".into(), message: message.clone() };
    let is_missing = CloudError::NotFound { action, code: "InvalidParameterValue".into(), message };
    for (read, now, error) in
        [(ObservedRoute::Missing, at("eni-b"), exists), (at("eni-b"), ObservedRoute::Missing, is_missing)]
    {
        let mut w = World::with(|s| s.reloadable.create_missing = true);
        w.cloud.routes.values_mut().for_each(|route| *route = read.clone());
        w.run(secs(21));
        w.claimed_by("b", 1, &[]);
        w.cloud.routes.values_mut().for_each(|route| *route = now.clone());
        w.lead(2);
        w.acknowledge();
        w.apply_all();
        w.put_addresses();
        assert_eq!(w.air.len(), 2);
        w.finish(&SwapOutcome::Refused(error));
        w.run(ms(100));
        assert_eq!(w.cloud.routes.get(&route("rtb-2")), Some(&at("eni-a")), "{read:?}, then {now:?}");
    }
}

#[test]
fn outcomes_of_other_claims_are_ignored() {
    let mut w = World::failed_over();
    let (swap, _) = w.air.first().cloned().expect("a swap");
    for epoch in [0, 1, 3, 99] {
        w.event(Event::Swapped {
            swap: swap.clone(),
            epoch: Epoch(epoch),
            outcome: SwapOutcome::Refused(timeout()),
        });
    }
    assert_eq!(w.engine.route_error(&swap.route), None);
    w.hands.swap = false;
    w.cloud.routes.insert(route("rtb-1"), at("eni-a"));
    w.cloud.routes.insert(route("rtb-2"), at("eni-a"));
    w.run(secs(1));
    assert!(w.ledger.claim.as_ref().is_some_and(|c| !c.done), "this claim's two swaps are still in flight");
}

#[test]
fn a_fenced_swap_is_retried() {
    let mut w = World::failed_over();
    let before = w.gate;
    w.jump(ms(300));
    w.finish(&SwapOutcome::Fenced(GateRefusalReason::LeaseOver));
    assert_eq!(w.engine.route_error(&route("rtb-1")).expect("an error").reason, "the lease has expired");
    w.forget();
    w.run(secs(3));
    assert_eq!(w.told(is_swap).len(), 2);
    assert_ne!(w.gate, before);
    assert_eq!(w.cloud.routes.get(&route("rtb-1")), Some(&at("eni-a")));
}
