//! When the next host may be replaced or upgraded.

use super::world::*;
use crate::decide::*;
use crate::ledger::Command;
use vipd_model::*;

impl World {
    /// A follower of b that has just started, all else being well.
    fn is_back() -> Self {
        let mut w = World::with(|_| {});
        w.claimed_by("b", 1, &[]);
        w.follow(1, Some(B));
        let index = w.index;
        w.peer("b", |p| p.applied = index);
        w
    }

    fn lacks(&self) -> Option<String> {
        self.engine.not_in_service(true, false)
    }

    /// The change is undone afterwards by its opposite, so that each thing is shown to count by itself.
    fn lacks_while(&mut self, wrong: impl FnOnce(&mut World), words: &str, mended: impl FnOnce(&mut World)) {
        assert_eq!(self.lacks(), None);
        wrong(self);
        let said = self.lacks().unwrap_or_default();
        assert!(said.contains(words), "{said:?} instead of {words:?}");
        mended(self);
        assert_eq!(self.lacks(), None, "after {words:?}");
    }
}

#[test]
fn a_member_is_in_service_once_it_votes_has_caught_up_and_can_serve() {
    let mut w = World::is_back();
    w.lacks_while(
        |w| drop(w.unhealthy()),
        "unhealthy: down",
        |w| drop(w.event(Event::Health(Health::Healthy.into()))),
    );
    let unknown = Health::Unknown("no check yet".into());
    w.lacks_while(
        |w| drop(w.event(Event::Health(unknown.into()))),
        "not known: no check yet",
        |w| drop(w.event(Event::Health(Health::NotChecked.into()))),
    );
    w.lacks_while(
        |w| drop(w.event(Event::InterfaceGone(Some("lo is gone".into())))),
        "is not allowed to become the owner: lo is gone",
        |w| drop(w.event(Event::InterfaceGone(None))),
    );
    w.lacks_while(|w| w.looks_fail(secs(40), &unreachable()), "does not reach EC2", |w| w.run(secs(11)));
    let behind = w.index + 65;
    w.lacks_while(
        |w| drop(w.peer("b", |p| p.applied = behind)),
        "lags 65 log entries",
        |w| drop(w.peer("b", |p| p.applied = behind - 1)),
    );
    w.lacks_while(|w| drop(w.follow(2, None)), "how long the owner's log is", |w| drop(w.follow(2, Some(B))));
    assert_eq!(w.engine.not_in_service(false, false).as_deref(), Some("it has no contact with a majority"));
    assert_eq!(
        w.engine.not_in_service(true, true).as_deref(),
        Some("it has just started, and votes in a moment")
    );
}

/// Its predecessor's directory still votes under the same name.
#[test]
fn a_replaced_host_is_not_in_service_while_its_old_directory_votes() {
    let mut w = World::is_back();
    let old = Incarnation(9);
    let me = w.view.nodes[&ME].clone();
    let as_it_is = w.view.configs.clone();
    w.raft(|v| {
        v.nodes.insert(old, me);
        v.configs = vec![[old, B, C].into()];
    });
    assert!(w.engine.raft().is_voter(&name("a")), "by its name it votes");
    assert_eq!(w.lacks().as_deref(), Some("it does not vote yet"));
    // The change is half done: one of the two sets of voters lacks it.
    w.raft(|v| v.configs.extend(as_it_is.clone()));
    assert_eq!(w.lacks().as_deref(), Some("it does not vote yet"));
    w.raft(|v| v.configs = as_it_is);
    assert_eq!(w.lacks(), None);
    w.raft(|v| v.removed = Some(7));
    assert_eq!(w.lacks().as_deref(), Some("the cluster has removed it"));
}

#[test]
fn a_drained_member_and_a_witness_are_in_service() {
    let mut w = World::is_back();
    w.apply(Term(1), &Command::Drain { member: name("a") });
    assert!(w.engine.ineligible().is_some());
    assert_eq!(w.lacks(), None, "it is ready when operators want it");
    let mut witness = World::with(|s| {
        s.members[0].witness = true;
        s.settings.eni = None;
    });
    witness.claimed_by("b", 1, &[]);
    witness.follow(1, Some(B));
    witness.unhealthy();
    assert_eq!(witness.lacks(), None, "it serves nobody");
}

#[test]
fn an_owner_is_in_service() {
    assert_eq!(World::steady().lacks(), None);
}
