//! Which member opens connections to EC2 during an election, and how many.

use super::leader_died::follower;
use super::world::*;
use crate::decide::*;
use crate::model::*;

fn connections(effects: &[Effect]) -> usize {
    effects.iter().map(|effect| if let Effect::Preconnect(count) = effect { *count } else { 0 }).sum()
}

fn as_candidate(w: &mut World, term: u64) -> usize {
    connections(&w.raft(|view| (view.role, view.term, view.leader) = (Role::Candidate, Term(term), None)))
}

#[test]
fn a_candidate_opens_one_connection_per_route_once_in_each_term() {
    let mut w = follower(|_| {});
    assert_eq!([2, 2, 3].map(|term| as_candidate(&mut w, term)), [2, 0, 2]);
    assert_eq!(connections(&w.follow(4, Some(C))), 0, "a voter changes no route");
}

#[test]
fn only_the_best_follower_connects_when_the_leader_dies() {
    let on_death = |mut w: World| connections(&w.event(Event::LeaderDied { term: Term(1) }));
    assert_eq!(on_death(follower(|_| {})), 2);
    assert_eq!(on_death(follower(|s| s.members[2].priority = 200)), 0);
}

#[test]
fn a_witness_opens_no_connection() {
    assert_eq!(as_candidate(&mut follower(|s| s.members[0].witness = true), 2), 0);
}

#[test]
fn swaps_beyond_ec2s_burst_get_no_connection() {
    let mut w = follower(|s| s.tables = (0..60).map(|n| table(&format!("rtb-{n}"))).collect());
    assert_eq!(as_candidate(&mut w, 2), 50);
}
