//! Membership changes: which ones the leader refuses, which it makes, and which it starts by itself.

use std::assert_matches;
use std::collections::BTreeSet;

use super::world::*;
use crate::decide::*;
use crate::ledger::{LedgerCommand, SwitchoverCause};
use vipd_model::*;

const D: Incarnation = Incarnation(4);

fn request_change(w: &mut World, id: u64, what: MembershipRequest) -> Vec<Effect> {
    w.request(id, RequestedAction::Members(what), PausedMovePolicy::Refuse)
}

fn answer(w: &World, id: u64) -> Option<&Result<ControlResponse, RequestRefusal>> {
    w.answers.iter().find(|(i, _)| *i == RequestId(id)).map(|(_, a)| a)
}

/// Completes the pending membership change, which results in the voter sets `configs`.
fn complete_change(w: &mut World, configs: &[&[Incarnation]]) {
    w.member_change.take().expect("a change");
    let configs: Vec<BTreeSet<_>> = configs.iter().map(|c| c.iter().copied().collect()).collect();
    w.raft(|v| {
        v.membership_version += 1;
        let all: BTreeSet<Incarnation> = configs.iter().flatten().copied().collect();
        v.nodes.retain(|id, _| all.contains(id));
        v.voter_sets = configs;
    });
    w.event(Event::MembersChanged(Ok(())));
}

/// Adds d as a learner that reports and acknowledges.
fn add_learner(w: &mut World) {
    w.raft(|v| {
        v.membership_version += 1;
        v.nodes.insert(D, member("d", 100));
    });
    w.peer("d", |_| {});
    w.acknowledge_by(D);
}

#[test]
fn membership_changes_run_one_at_a_time() {
    let mut w = World::steady();
    let until = w.now + secs(10);
    request_change(&mut w, 1, MembershipRequest::Add(member("d", 70)));
    assert_eq!(w.member_change, Some(MembershipChange::AddLearner { member: member("d", 70), until }));
    request_change(&mut w, 2, MembershipRequest::Remove(name("c")));
    assert_eq!(answer(&w, 2), Some(&Err(RequestRefusal::ChangeInProgress)));
    assert_eq!(answer(&w, 1), None, "the first change is still in progress");
    w.member_change = None;
    add_learner(&mut w);
    w.event(Event::MembersChanged(Ok(())));
    assert_eq!(answer(&w, 1), Some(&Ok(ControlResponse::Applied)));

    request_change(&mut w, 3, MembershipRequest::Promote(name("d")));
    assert_eq!(w.member_change, Some(MembershipChange::Promote(D)));
    w.member_change = None;
    w.event(Event::MembersChanged(Err(RequestRefusal::ChangeUnfinished("no majority".into()))));
    assert_eq!(answer(&w, 3), Some(&Err(RequestRefusal::ChangeUnfinished("no majority".into()))));

    // d is already a learner, as after an interrupted replacement. It can still replace c.
    let until = w.now + secs(10);
    request_change(&mut w, 4, MembershipRequest::Replace { old: name("c"), new: member("d", 100) });
    assert_eq!(w.member_change, Some(MembershipChange::Replace { old: C, member: member("d", 100), until }));
    complete_change(&mut w, &[&[ME, B, D]]);
    request_change(&mut w, 5, MembershipRequest::Remove(name("b")));
    assert_eq!(w.member_change, Some(MembershipChange::Remove([B].into())));
    complete_change(&mut w, &[&[ME, D]]);
    assert_eq!(answer(&w, 5), Some(&Ok(ControlResponse::Applied)));
    assert!(w.engine.size_warning().is_some_and(|text| text.contains("survives no loss")));
}

#[test]
fn fault_53_the_leader_reports_a_lingering_learner() {
    let mut w = World::steady();
    add_learner(&mut w);
    w.run(ms(9_900));
    assert_eq!(w.engine.lingering_learners(w.now), None, "the operator may be about to promote it");
    w.run(ms(200));
    let d = name("d");
    assert_eq!(w.engine.lingering_learners(w.now), Some((ms(10_100), vec![&d])));
    request_change(&mut w, 1, MembershipRequest::Promote(name("d")));
    assert_eq!(w.engine.lingering_learners(w.now), None, "the promotion is under way");
    w.event(Event::MembersChanged(Err(RequestRefusal::ChangeUnfinished("no majority".into()))));
    assert!(w.engine.lingering_learners(w.now).is_some(), "the promotion has failed");
    w.member_change = None;
    w.raft(|v| v.role = RaftRole::Follower);
    assert_eq!(w.engine.lingering_learners(w.now), None, "only a leader knows what is under way");

    // A wiped voter's new incarnation is not reported, because it regains its vote without an operator.
    let mut w = World::steady();
    w.raft(|v| {
        v.membership_version += 1;
        v.nodes.insert(D, member("c", 100));
    });
    w.run(secs(20));
    assert_eq!(w.engine.lingering_learners(w.now), None);
}

#[test]
fn fault_49_a_removed_owner_hands_over_first() {
    let mut w = World::steady();
    request_change(&mut w, 1, MembershipRequest::Remove(name("a")));
    assert_eq!((w.member_change.clone(), w.gate), (None, None), "the gate closes, the membership stands");
    w.apply_all();
    assert_eq!(w.transfers(), [B]);
    assert!(w.ledger.handover.as_ref().is_some_and(|h| h.reason == "a leaves the cluster"));
    assert_eq!(w.cause(), SwitchoverCause::Membership);
    w.follow(3, Some(B));
    w.claimed_by("b", 3, &[]);
    w.end_move(true);
    let epoch = w.claim().epoch;
    // The removal itself is left to the next leader.
    assert_eq!(answer(&w, 1), Some(&Ok(ControlResponse::Moved(epoch))));
    assert_eq!(w.member_change, None);
}

#[test]
fn fault_49_an_owner_without_successor_is_not_removed() {
    let mut w = World::steady();
    for who in ["b", "c"] {
        w.peer(who, |p| p.ineligible = Some("its source/dest check is on".into()));
    }
    request_change(&mut w, 1, MembershipRequest::Remove(name("a")));
    assert_matches!(answer(&w, 1), Some(Err(RequestRefusal::NoEligibleMember(_))));
    let mut w = World::steady();
    let (pause, force) = (OperatorOrder::Pause, PausedMovePolicy::Move);
    w.order(1, pause, force);
    w.apply_all();
    request_change(&mut w, 2, MembershipRequest::Remove(name("a")));
    assert_eq!(answer(&w, 2), Some(&Err(RequestRefusal::Paused)));
    // This leader is a witness, so b remains the owner and cannot be removed.
    let mut w = World::with(|s| s.members[0].witness = true);
    w.claimed_by("b", 1, &[]);
    for who in ["b", "c"] {
        w.peer(who, |p| p.ineligible = Some("its source/dest check is on".into()));
    }
    w.lead(2);
    w.acknowledge();
    w.acknowledge_by(C);
    request_change(&mut w, 3, MembershipRequest::Remove(name("b")));
    assert_eq!(answer(&w, 3), Some(&Err(RequestRefusal::OwnerHasNoSuccessor(name("b")))));
}

#[test]
fn fault_50_a_removal_must_keep_the_quorum() {
    let mut w = World::steady();
    w.peer("c", |p| p.is_reachable = false);
    request_change(&mut w, 1, MembershipRequest::Remove(name("b")));
    let Some(Err(refusal @ RequestRefusal::LosesQuorum(text))) = answer(&w, 1) else {
        panic!("{:?}", answer(&w, 1))
    };
    assert!(refusal.is_precondition());
    assert_eq!(
        text,
        "without b the cluster would lose its majority: 1 of 2 voters answer, 2 are needed (c silent)"
    );
    // The dead member itself may be replaced or removed.
    request_change(&mut w, 2, MembershipRequest::Replace { old: name("c"), new: member("d", 1) });
    assert!(w.member_change.is_some());
    w.member_change = None;
    w.event(Event::MembersChanged(Err(RequestRefusal::ChangeInProgress)));
    request_change(&mut w, 3, MembershipRequest::Remove(name("c")));
    complete_change(&mut w, &[&[ME, B]]);
    // A member of a pair cannot leave while the other is silent. The last voter can never leave.
    w.peer("b", |p| p.is_reachable = false);
    request_change(&mut w, 4, MembershipRequest::Remove(name("a")));
    assert!(answer(&w, 4).is_some_and(Result::is_err));
    request_change(&mut w, 5, MembershipRequest::Remove(name("b")));
    complete_change(&mut w, &[&[ME]]);
    request_change(&mut w, 6, MembershipRequest::Remove(name("a")));
    assert_eq!(answer(&w, 6), Some(&Err(RequestRefusal::LastVoter(name("a")))));
    assert_eq!(w.member_change, None);
}

#[test]
fn a_refused_promotion_names_the_hung_disk() {
    let mut w = World::steady();
    add_learner(&mut w);
    let hung = DiskProblem::Stalled(secs(2));
    w.peer("d", |p| p.disk_problem = Some(hung));
    request_change(&mut w, 1, MembershipRequest::Promote(name("d")));
    assert_eq!(answer(&w, 1), Some(&Err(RequestRefusal::Disk(name("d"), hung))));
}

#[test]
fn a_promotion_must_keep_the_quorum() {
    let mut w = World::steady();
    add_learner(&mut w);
    w.peer("d", |p| p.is_reachable = false);
    request_change(&mut w, 1, MembershipRequest::Promote(name("d")));
    assert_eq!(answer(&w, 1), Some(&Err(RequestRefusal::Unreachable(name("d")))));
    w.peer("d", |_| {});
    w.raft(|v| v.last_index += 65);
    request_change(&mut w, 2, MembershipRequest::Promote(name("d")));
    assert_eq!(answer(&w, 2), Some(&Err(RequestRefusal::Lagging(name("d"), w.view.last_index))));
    w.peer("d", |p| p.applied = u64::MAX);
    w.peer("c", |p| p.is_reachable = false);
    request_change(&mut w, 3, MembershipRequest::Promote(name("d")));
    assert_eq!(w.member_change, Some(MembershipChange::Promote(D)), "three of four");
    request_change(&mut w, 4, MembershipRequest::Promote(name("b")));
    assert_eq!(answer(&w, 4), Some(&Err(RequestRefusal::ChangeInProgress)));
    w.member_change = None;
    w.event(Event::MembersChanged(Err(RequestRefusal::ChangeInProgress)));
    w.peer("b", |p| p.is_reachable = false);
    request_change(&mut w, 5, MembershipRequest::Promote(name("d")));
    assert_matches!(answer(&w, 5), Some(Err(RequestRefusal::LosesQuorum(_))), "two of four");
    request_change(&mut w, 6, MembershipRequest::Promote(name("b")));
    assert_eq!(answer(&w, 6), Some(&Err(RequestRefusal::AlreadyVoter(name("b")))));
}

#[test]
fn fault_51_duplicate_names_and_addresses_are_refused() {
    let mut w = World::steady();
    let at = |n: &str, peer: &str| MemberDescription { peer: peer.into(), ..member(n, 100) };
    let d = || at("d", "d:7400");
    for (id, what, refusal) in [
        (1, MembershipRequest::Add(at("b", "x:7400")), RequestRefusal::AlreadyMember(name("b"))),
        (2, MembershipRequest::Add(at("a", "x:7400")), RequestRefusal::AlreadyMember(name("a"))),
        (
            3,
            MembershipRequest::Add(at("d", "B:7400")),
            RequestRefusal::AddressInUse("B:7400".into(), name("b")),
        ),
        (
            4,
            MembershipRequest::Replace { old: name("b"), new: at("c", "x:7400") },
            RequestRefusal::AlreadyMember(name("c")),
        ),
        (
            5,
            MembershipRequest::Replace { old: name("b"), new: at("d", "c:7400") },
            RequestRefusal::AddressInUse("c:7400".into(), name("c")),
        ),
        (
            6,
            MembershipRequest::Replace { old: name("b"), new: at("d", "b:7400") },
            RequestRefusal::AddressInUse("b:7400".into(), name("b")),
        ),
        (
            7,
            MembershipRequest::Replace { old: name("b"), new: at("b", "x:7400") },
            RequestRefusal::StillRunning(name("b")),
        ),
        (
            8,
            MembershipRequest::Replace { old: name("z"), new: d() },
            RequestRefusal::UnknownMember(name("z")),
        ),
        (9, MembershipRequest::Remove(name("z")), RequestRefusal::UnknownMember(name("z"))),
        (10, MembershipRequest::Promote(name("z")), RequestRefusal::UnknownMember(name("z"))),
    ] {
        request_change(&mut w, id, what.clone());
        assert_eq!(answer(&w, id), Some(&Err(refusal)), "{what:?}");
        assert_matches!(answer(&w, id), Some(Err(r)) if r.is_precondition() && !r.remedy().is_empty());
        assert_eq!(w.member_change, None);
    }
    // A dead member's name may be reused.
    w.peer("b", |p| p.is_reachable = false);
    request_change(&mut w, 11, MembershipRequest::Replace { old: name("b"), new: at("b", "x:7400") });
    assert_matches!(w.member_change, Some(MembershipChange::Replace { old: B, .. }));
    // The number of members is limited.
    let mut w = World::steady();
    w.raft(|v| v.nodes.extend((10..39).map(|i| (Incarnation(i), member(&format!("m{i}"), 1)))));
    request_change(&mut w, 12, MembershipRequest::Add(d()));
    assert_eq!(answer(&w, 12), Some(&Err(RequestRefusal::TooManyMembers(MEMBERS_MAX))));
}

/// The member's host has a new address, and its vipd has started there with the same data directory.
#[test]
fn a_relocated_member_keeps_its_vote() {
    let at = |n: &str, peer: &str| MemberDescription { peer: peer.into(), ..member(n, 100) };
    let replace = |n: &str| MembershipRequest::Replace { old: name(n), new: at(n, "x:7400") };
    let mut w = World::steady();
    // The replacement is refused if b reports another incarnation, or the same one at its old address.
    for says in [(Incarnation(77), at("b", "x:7400")), (B, at("b", "b:7400"))] {
        w.peer("b", |p| p.self_description = Some(says));
        request_change(&mut w, 1, replace("b"));
        assert_eq!(answer(&w, 1), Some(&Err(RequestRefusal::StillRunning(name("b")))));
        w.answers.clear();
    }
    w.peer("b", |p| p.self_description = Some((B, at("b", "X:7400"))));
    let until = w.now + secs(10);
    request_change(&mut w, 2, replace("b"));
    assert_eq!(w.member_change, Some(MembershipChange::Relocate { id: B, member: at("b", "x:7400"), until }));
    // An owner does not hand over for its own relocation.
    let mut w = World::steady_with(|s| s.members[0].peer = "x:7400".into());
    w.raft(|v| {
        v.nodes.insert(ME, member("a", 100));
    });
    request_change(&mut w, 3, replace("a"));
    assert_matches!(w.member_change, Some(MembershipChange::Relocate { id: ME, .. }), "{:?}", w.answers);
    assert!(w.open() && w.transfers().is_empty());
}

#[test]
fn membership_changes_need_a_leader_with_quorum() {
    let mut w = World::with(|_| {});
    request_change(&mut w, 1, MembershipRequest::Remove(name("c")));
    assert_eq!(answer(&w, 1), Some(&Err(RequestRefusal::NotLeader)));
    w.lead(1);
    request_change(&mut w, 2, MembershipRequest::Remove(name("c")));
    assert_eq!(answer(&w, 2), Some(&Err(RequestRefusal::NoQuorum)));
}

#[test]
fn fault_53_the_leader_finishes_an_abandoned_change() {
    let mut w = World::steady();
    w.raft(|v| {
        v.membership_version += 1;
        v.nodes.insert(D, member("d", 100));
        v.voter_sets.push([ME, B, D].into());
    });
    w.peer("d", |_| {});
    // The invariants check that the permit has a majority in each of the two voter sets (FENCING.md, F-a).
    assert!(w.open());
    w.run(ms(900));
    assert_eq!(w.member_change, None, "the change does not count as abandoned yet");
    request_change(&mut w, 1, MembershipRequest::Remove(name("b")));
    assert_eq!(answer(&w, 1), Some(&Err(RequestRefusal::ChangeInProgress)));
    w.run(secs(2));
    assert_eq!(w.member_change, Some(MembershipChange::LeaveJointConsensus));
    // A failed attempt is repeated.
    w.member_change = None;
    w.event(Event::MembersChanged(Err(RequestRefusal::ChangeInProgress)));
    assert_eq!(w.member_change, None);
    w.run(ms(1100));
    assert_eq!(w.member_change, Some(MembershipChange::LeaveJointConsensus));
    complete_change(&mut w, &[&[ME, B, D]]);
    w.run(secs(3));
    assert_eq!(w.member_change, None);
}

/// The leader leaves it to its successor to finish the change.
#[test]
fn fault_53_a_departing_leader_hands_over() {
    let mut w = World::steady();
    w.raft(|v| {
        v.membership_version += 1;
        // The new voter set has only b, which acknowledges, so the lease stays valid.
        v.voter_sets.push([B].into());
    });
    w.run(ms(100));
    assert_eq!(w.transfers(), [B]);
    // A departing member that is elected during the change does not claim. It transfers even if no voter may own.
    for ineligible in [None, Some("no".to_owned())] {
        let mut w = World::with(|_| {});
        w.raft(|v| v.voter_sets.push([B, C].into()));
        for who in ["b", "c"] {
            w.peer(who, |p| p.ineligible.clone_from(&ineligible));
        }
        w.lead(2);
        w.run(secs(3));
        assert_eq!((w.transfers().first(), w.claims(), w.member_change.clone()), (Some(&B), 0, None));
    }
}

#[test]
fn a_departing_leader_skips_a_hung_disk() {
    let mut w = World::with(|_| {});
    w.raft(|v| v.voter_sets.push([B, C].into()));
    for who in ["b", "c"] {
        w.peer(who, |p| p.ineligible = Some("no".to_owned()));
    }
    w.peer("b", |p| p.disk_problem = Some(DiskProblem::Stalled(secs(2))));
    w.lead(2);
    w.run(secs(3));
    assert_eq!(w.transfers().first(), Some(&C));
}

#[test]
fn an_uncommitted_removal_is_still_under_way() {
    let mut w = World::steady();
    w.raft(|v| {
        v.membership_version += 1;
        v.nodes.remove(&C);
        v.voter_sets = vec![[ME, B].into()];
        v.has_uncommitted_voters = true;
    });
    request_change(&mut w, 1, MembershipRequest::Remove(name("c")));
    assert_eq!(answer(&w, 1), Some(&Err(RequestRefusal::ChangeInProgress)));
    w.raft(|v| v.has_uncommitted_voters = false);
    request_change(&mut w, 2, MembershipRequest::Remove(name("c")));
    assert_eq!(answer(&w, 2), Some(&Err(RequestRefusal::UnknownMember(name("c")))));
}

#[test]
fn the_membership_follows_a_members_own_file() {
    let mut w = World::steady();
    let says = MemberDescription {
        peer: "elsewhere:1".into(),
        zone: Some("z".into()),
        priority: 150,
        ..member("b", 90)
    };
    let agreed = MemberDescription { peer: "b:7400".into(), ..says.clone() };
    // The leader ignores a report from another incarnation, and the last report of a silent member.
    w.peer("b", |p| p.self_description = Some((Incarnation(77), says.clone())));
    w.run(secs(2));
    w.peer("b", |p| (p.self_description, p.is_reachable) = (Some((B, says.clone())), false));
    w.run(secs(2));
    assert_eq!(w.member_change, None);
    w.peer("b", |p| p.self_description = Some((B, says.clone())));
    w.run(secs(2));
    assert_eq!(
        w.member_change,
        Some(MembershipChange::UpdateDescription(B, agreed.clone())),
        "the peer address is not adopted"
    );
    w.member_change = None;
    w.raft(|v| {
        v.membership_version += 1;
        v.nodes.insert(B, agreed.clone());
    });
    w.event(Event::MembersChanged(Ok(())));
    w.run(secs(2));
    assert_eq!(w.member_change, None);
    // An owner hands over once the membership lists it as a witness.
    let mut w = World::steady_with(|s| s.members[0].priority = 100);
    w.raft(|v| {
        v.nodes.insert(ME, MemberDescription { witness: true, ..member("a", 100) });
    });
    w.run(ms(100));
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn removing_a_member_clears_its_drain() {
    let mut w = World::steady();
    w.order(1, OperatorOrder::Drain(name("c")), PausedMovePolicy::Refuse);
    w.apply_all();
    w.run(secs(2));
    assert!(w.ledger.drained.contains(&name("c")));
    w.raft(|v| {
        v.membership_version += 1;
        v.nodes.remove(&C);
        v.voter_sets = vec![[ME, B].into()];
    });
    w.hands.apply = false;
    w.run(secs(2));
    assert!(w.log.iter().any(|(_, c)| *c == LedgerCommand::Undrain { member: name("c") }), "{:?}", w.log);
    w.hands.apply = true;
    w.run(secs(2));
    assert!(w.ledger.drained.is_empty());
}

#[test]
fn a_removed_member_releases_its_address() {
    let mut w = World::steady();
    assert!(!w.present.is_empty());
    w.follow(2, None);
    w.run(secs(60));
    assert!(!w.present.is_empty(), "without a majority it stays");
    w.raft(|v| v.removal_index = Some(99));
    w.run(secs(5));
    assert!(!w.present.is_empty(), "clients still come here");
    w.routes_lead_to("eni-b");
    w.run(secs(3));
    assert!(w.present.is_empty());
}

/// Lets c return with an empty data directory, as the incarnation `D`. Its old incarnation is still the voter.
fn wipe_c(w: &mut World) {
    w.raft(|v| {
        v.membership_version += 1;
        v.nodes.insert(D, member("c", 100));
    });
    w.peer("c", |p| p.self_description = Some((D, member("c", 100))));
}

#[test]
fn fault_50_a_wiped_member_counts_for_no_quorum() {
    let mut w = World::steady();
    wipe_c(&mut w);
    request_change(&mut w, 1, MembershipRequest::Remove(name("b")));
    assert_matches!(answer(&w, 1), Some(Err(RequestRefusal::LosesQuorum(_))), "{:?}", w.answers);
    assert_eq!(w.member_change, None);
    // c can be removed, because the remaining voters a and b both answer.
    request_change(&mut w, 2, MembershipRequest::Remove(name("c")));
    assert_eq!(w.member_change, Some(MembershipChange::Remove([C, D].into())));
}

#[test]
fn a_wiped_learners_new_incarnation_is_promoted() {
    let mut w = World::steady();
    let newer = Incarnation(9);
    w.raft(|v| {
        v.membership_version += 1;
        v.nodes.insert(D, member("d", 100));
        v.nodes.insert(newer, member("d", 100));
    });
    w.peer("d", |p| p.self_description = Some((newer, member("d", 100))));
    w.acknowledge_by(newer);
    request_change(&mut w, 1, MembershipRequest::Promote(name("d")));
    assert_eq!(w.member_change, Some(MembershipChange::Promote(newer)));
}

/// c's peer port is closed, so c sends reports but acknowledges nothing.
#[test]
fn fault_86_a_deaf_member_counts_for_no_quorum() {
    let mut w = World::steady();
    w.hands.acknowledge = false;
    for _ in 0..300 {
        w.run(ms(10));
        w.acknowledge();
    }
    request_change(&mut w, 1, MembershipRequest::Remove(name("b")));
    assert_matches!(&w.answers[..], [(_, Err(RequestRefusal::LosesQuorum(why)))] if why.contains("c silent"));
}

#[test]
fn a_hung_disk_counts_for_no_quorum() {
    let mut w = World::steady();
    w.peer("c", |p| p.disk_problem = Some(DiskProblem::Stalled(secs(2))));
    request_change(&mut w, 1, MembershipRequest::Remove(name("b")));
    assert_matches!(answer(&w, 1), Some(Err(RequestRefusal::LosesQuorum(_))), "{:?}", w.answers);
    assert!(w.engine.has_quorum(w.now, None));
    w.run_with(&[C], secs(2));
    assert!(w.open(), "its heartbeats still grant the lease");
    assert!(!w.engine.has_quorum(w.now, None) && w.engine.leads_without_quorum(w.now));
}

/// Only b has acknowledged the new leader. c reports, but might be unable to receive anything.
#[test]
fn a_removal_waits_for_the_remaining_voters() {
    let mut w = World::failed_over();
    w.raft(|v| v.campaigned_at = None);
    w.lead(5);
    w.acknowledge();
    request_change(&mut w, 1, MembershipRequest::Remove(name("b")));
    assert_matches!(answer(&w, 1), Some(Err(RequestRefusal::LosesQuorum(_))), "{:?}", w.answers);
    w.acknowledge_by(C);
    request_change(&mut w, 2, MembershipRequest::Remove(name("b")));
    assert_eq!(w.member_change, Some(MembershipChange::Remove([B].into())));
}
