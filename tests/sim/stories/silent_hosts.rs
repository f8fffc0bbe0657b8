//! Stories in which a host with an Elastic IP is silent again and again (MOVES.md, "A machine that stands still").

use std::time::Duration;

use rand::RngExt as _;
use vipd_model::RoutingMode;
use vipd_runtime::simulated::true_now;

use crate::checks::BrokenProperty;
use crate::checks::harm::NO_HARM;
use crate::checks::judge::SERVED;
use crate::invariants::associated_once::READ_LAG;
use crate::simulator::chaos::Act;
use crate::simulator::elastic_ips::{ELASTIC_IPS, route};
use crate::simulator::member::seat_behind;
use crate::simulator::runner::{assert_holds, assert_holds_with_effect};
use crate::simulator::world::{Plan, World};
use crate::stories::{Storyline, elastic_ips};

/// One such break fits into the grace, and two do not.
const BREAK: Duration = Duration::from_millis(1_900);

/// The time for the read and the call of a move.
const MOVE_TAKES: Duration = Duration::from_millis(300);

pub fn plan(story: Storyline, routing: RoutingMode) -> Plan {
    let mut plan = elastic_ips::plan(story);
    plan.conditions.iter_mut().for_each(|conditions| conditions.setup.routing = routing);
    plan
}

impl World {
    /// The breaks are so far apart that the rule for a third stall never applies.
    pub async fn link_flaps(&mut self) -> Result<(), BrokenProperty> {
        let seat = self.settled_server().await?;
        let between = self.rng.random_range(Duration::from_secs(5)..Duration::from_secs(40));
        for wait in [between, MOVE_TAKES] {
            self.act(Act::Isolate { seat });
            self.run_until(true_now() + BREAK).await;
            self.act(Act::HealWires);
            self.run_until(true_now() + wait).await;
        }
        if self.has_route_to(seat) {
            return Err((SERVED, format!("an Elastic IP is still on {seat} after the second break")));
        }
        Ok(())
    }

    pub async fn host_keeps_pausing(&mut self) -> Result<(), BrokenProperty> {
        let seat = self.settled_server().await?;
        let changes = self.env.ec2.changes();
        let (lasts, is_break) = (Duration::from_secs(1), self.rng.random_bool(0.5));
        for _ in 0..6 {
            if is_break {
                self.act(Act::Isolate { seat });
                self.run_until(true_now() + lasts).await;
                self.act(Act::HealWires);
            } else {
                self.act(Act::PauseHost { seat, lasts });
            }
            self.run_until(true_now() + Duration::from_secs(10)).await;
        }
        if self.env.ec2.changes() != changes {
            return Err((NO_HARM, format!("short pauses or breaks have cost {seat} an Elastic IP")));
        }
        Ok(())
    }

    /// Waits until the first moves are over, and returns a member that has an Elastic IP.
    async fn settled_server(&mut self) -> Result<usize, BrokenProperty> {
        self.until_home().await?;
        self.run_until(true_now() + READ_LAG).await;
        let route = route(self.rng.random_range(0..ELASTIC_IPS.len()));
        Ok(seat_behind(&self.env.ec2.routes()[&route]).expect("a member"))
    }
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_flapping_link_loses_its_elastic_ip() {
    for routing in [RoutingMode::Single, RoutingMode::Zonal] {
        let plan = plan(Storyline::LinkFlaps, routing);
        assert_holds(16, &plan);
    }
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn repeated_short_pauses_move_no_elastic_ip() {
    for routing in [RoutingMode::Single, RoutingMode::Zonal] {
        let plan = plan(Storyline::HostKeepsPausing, routing);
        assert_holds_with_effect(16, &plan, |tally| tally.has_happened("message held by a paused host"));
    }
}
