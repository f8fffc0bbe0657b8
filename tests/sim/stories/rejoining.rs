//! Stories in which the leader changes while a member with an empty data directory waits to rejoin.

use std::time::Duration;

use vipd_runtime::simulated::true_now;

use crate::checks::BrokenProperty;
use crate::simulator::chaos::{Act, none};
use crate::simulator::conditions::Conditions;
use crate::simulator::disk::Unsaved;
use crate::simulator::runner::assert_holds;
use crate::simulator::world::{Plan, World};
use crate::stories::Storyline;

impl World {
    /// A member starts with an empty directory, and the leader changes just before the old one has been silent for 10
    /// s.
    pub async fn election_during_join(&mut self) -> Result<(), BrokenProperty> {
        let broken = "an election does not delay a join";
        let owner = self.until_home().await?;
        let (emptied, next) = ((owner + 1) % self.seats.len(), (owner + 2) % self.seats.len());
        self.act(Act::Wipe { seat: emptied });
        self.act(Act::Start { seat: emptied });
        self.run_until(true_now() + Duration::from_secs(8)).await;
        self.act(Act::Transfer { via: owner, to: Some(next) });
        self.run_until(true_now() + Duration::from_secs(1)).await;
        if self.owner() != Some(next) || self.all_vote() {
            return Err((broken, "the election did not come before the join".to_owned()));
        }
        self.run_until(true_now() + Duration::from_secs(3)).await;
        if self.all_vote() { Ok(()) } else { Err((broken, "no vote after 12 s".to_owned())) }
    }

    /// All members restart, one of them with an empty directory, so no member knows how long the old one was silent.
    pub async fn restart_during_join(&mut self) -> Result<(), BrokenProperty> {
        self.run_until(true_now() + Duration::from_secs(15)).await;
        self.act(Act::Wipe { seat: 0 });
        for seat in 1..self.seats.len() {
            self.act(Act::Crash { seat, unsaved: Unsaved::Kept, profile: None });
        }
        (0..self.seats.len()).for_each(|seat| self.act(Act::Start { seat }));
        self.run_until(true_now() + Duration::from_secs(9)).await;
        if self.all_vote() {
            return Err(("an old directory is silent for 10 s first", "replaced after 9 s".to_owned()));
        }
        self.until_all_vote().await
    }
}

/// The leader counts the old incarnation's 10 s of silence from its own start.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_restarted_leader_delays_a_rejoin() {
    let conditions = Some(Conditions::none(Plan::default().seats));
    assert_holds(
        8,
        &Plan { faults: none, story: Storyline::RestartDuringJoin, conditions, ..Plan::default() },
    );
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn an_election_does_not_delay_a_rejoin() {
    let conditions = Some(Conditions::none(Plan::default().seats));
    assert_holds(
        8,
        &Plan { faults: none, story: Storyline::ElectionDuringJoin, conditions, ..Plan::default() },
    );
}
