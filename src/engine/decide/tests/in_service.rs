//! When a member is in service, so that an operator may replace or upgrade the next host.

use std::sync::Arc;

use super::world::*;
use crate::decide::*;
use crate::ledger::LedgerCommand;
use vipd_model::*;

impl World {
    /// Returns a healthy follower of b that has just started and has caught up.
    fn follower_in_service() -> Self {
        let mut w = World::with(|_| {});
        w.claimed_by("b", 1, &[]);
        w.follow(1, Some(B));
        let index = w.index;
        w.peer("b", |p| p.applied = index);
        w
    }

    fn why_not_in_service(&self) -> Option<String> {
        self.engine.why_not_in_service(true, false)
    }

    /// Asserts that `cause` alone takes the member out of service, with `words` in the reason, and that `repair` brings
    /// it back.
    fn assert_out_of_service_while(
        &mut self,
        cause: impl FnOnce(&mut World),
        words: &str,
        repair: impl FnOnce(&mut World),
    ) {
        assert_eq!(self.why_not_in_service(), None);
        cause(self);
        let said = self.why_not_in_service().unwrap_or_default();
        assert!(said.contains(words), "{said:?} instead of {words:?}");
        repair(self);
        assert_eq!(self.why_not_in_service(), None, "after {words:?}");
    }
}

#[test]
fn each_problem_takes_a_member_out_of_service() {
    let mut w = World::follower_in_service();
    w.assert_out_of_service_while(
        |w| drop(w.unhealthy()),
        "unhealthy: down",
        |w| drop(w.event(Event::Health(Health::Healthy.into()))),
    );
    let unknown = Health::Unknown("no check yet".into());
    w.assert_out_of_service_while(
        |w| drop(w.event(Event::Health(unknown.into()))),
        "not known: no check yet",
        |w| drop(w.event(Event::Health(Health::NotChecked.into()))),
    );
    let shows_app = |w: &mut World, is_unchecked: bool| {
        let up = ["app".to_owned()];
        let unchecked = if is_unchecked { up.clone().into() } else { Default::default() };
        let backends = BackendStates { up: up.into(), unchecked, ..BackendStates::default() };
        let proxies_down = Some(DownProxiesSummary { backends, ..DownProxiesSummary::default() });
        w.event(Event::Health(HealthSummary { proxies_down, ..Health::Healthy.into() }));
    };
    w.assert_out_of_service_while(
        |w| shows_app(w, true),
        "to check the servers of backend app",
        |w| shows_app(w, false),
    );
    w.assert_out_of_service_while(
        |w| drop(w.event(Event::InterfaceGone(Some("lo is gone".into())))),
        "is not allowed to become the owner: lo is gone",
        |w| drop(w.event(Event::InterfaceGone(None))),
    );
    w.assert_out_of_service_while(
        |w| w.looks_fail(secs(40), &unreachable()),
        "does not reach EC2",
        |w| w.run(secs(11)),
    );
    w.assert_out_of_service_while(
        |w| w.looks_fail(secs(45), &super::turns::unavailable()),
        "only with errors",
        |w| w.run(secs(21)),
    );
    let behind = w.index + 65;
    w.assert_out_of_service_while(
        |w| drop(w.peer("b", |p| p.applied = behind)),
        "lags 65 log entries",
        |w| drop(w.peer("b", |p| p.applied = behind - 1)),
    );
    w.assert_out_of_service_while(
        |w| drop(w.follow(2, None)),
        "how long the owner's log is",
        |w| drop(w.follow(2, Some(B))),
    );
    assert_eq!(
        w.engine.why_not_in_service(false, false).as_deref(),
        Some("it has no contact with a majority")
    );
    assert_eq!(
        w.engine.why_not_in_service(true, true).as_deref(),
        Some("it has just started, and votes in a moment")
    );
}

/// The replaced host's incarnation is still a voter, under the same name.
#[test]
fn a_replacement_is_in_service_once_it_votes() {
    let mut w = World::follower_in_service();
    let old = Incarnation(9);
    let me = w.view.nodes[&ME].clone();
    let current = w.view.voter_sets.clone();
    w.raft(|v| {
        v.nodes.insert(old, me);
        v.voter_sets = vec![[old, B, C].into()];
    });
    assert!(w.engine.raft().is_voter(&name("a")), "a voter has this name");
    assert_eq!(w.why_not_in_service().as_deref(), Some("it does not vote yet"));
    // The membership is joint, and only one of its two voter sets has the new incarnation.
    w.raft(|v| v.voter_sets.extend(current.clone()));
    assert_eq!(w.why_not_in_service().as_deref(), Some("it does not vote yet"));
    w.raft(|v| v.voter_sets = current);
    assert_eq!(w.why_not_in_service(), None);
    w.raft(|v| v.removal_index = Some(7));
    assert_eq!(w.why_not_in_service().as_deref(), Some("the cluster has removed it"));
}

#[test]
fn drained_members_and_witnesses_are_in_service() {
    let mut w = World::follower_in_service();
    w.apply(Term(1), &LedgerCommand::Drain { member: name("a") });
    assert!(w.engine.ineligible().is_some());
    assert_eq!(w.why_not_in_service(), None, "a drained member is ready for an undrain");
    let mut witness = World::with(|s| {
        s.members[0].witness = true;
        s.settings.eni = None;
    });
    witness.claimed_by("b", 1, &[]);
    witness.follow(1, Some(B));
    witness.unhealthy();
    assert_eq!(witness.why_not_in_service(), None, "a witness needs no HAProxy");
}

#[test]
fn an_owner_is_in_service() {
    assert_eq!(World::steady().why_not_in_service(), None);
}

#[test]
fn brief_throttling_leaves_a_member_in_service() {
    let (mut w, throttled) =
        (World::steady(), route::CloudError::Throttled { action: "DescribeRouteTables" });
    w.looks_fail(secs(29), &throttled);
    assert_eq!(w.why_not_in_service(), None);
    w.looks_fail(secs(30), &throttled);
    assert!(w.why_not_in_service().is_some_and(|why| why.contains("only with errors")));
}

impl World {
    /// Shows a reading of HAProxy's process `id`, and returns true if the member is then in service.
    fn reads_process(&mut self, id: u32, backends: BackendStates) -> bool {
        let proxies_down = Some(DownProxiesSummary { backends, ..DownProxiesSummary::default() });
        self.event(Event::Health(HealthSummary {
            proxies_down,
            process: Some(id),
            ..Health::Healthy.into()
        }));
        self.why_not_in_service().is_none()
    }
}

#[test]
fn a_restored_state_counts_once_its_first_check_has_ended() {
    let mut w = World::follower_in_service();
    let first_check = Arc::new([("app", secs(3))].into_iter().collect());
    let check_intervals = BackendCheckIntervals { first_check, ..BackendCheckIntervals::default() };
    w.event(Event::PortsProbed(PortProbeView { check_intervals, ..PortProbeView::default() }));
    for (idle_at, is_in_service) in [(None, false), (Some(ms(2_900)), false), (Some(secs(3)), true)] {
        let restored =
            || BackendStates { restored: [("app".to_owned(), idle_at)].into(), ..BackendStates::default() };
        w.reads_process(1, restored());
        w.run(secs(30));
        assert_eq!(w.reads_process(1, restored()), is_in_service, "{idle_at:?}");
    }
}

#[test]
fn only_endless_reloads_end_the_wait_for_checks() {
    for (reloads_every, passes_after) in [(1, Some(21)), (3, Some(21)), (60, None)] {
        let mut w = World::follower_in_service();
        let passed = (0..40).find(|second| {
            w.run(secs(1));
            let unchecked =
                BackendStates { unchecked: ["app".to_owned()].into(), ..BackendStates::default() };
            w.reads_process(second / reloads_every, unchecked)
        });
        assert_eq!(passed, passes_after, "a reload every {reloads_every} s");
    }
}
