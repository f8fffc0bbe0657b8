//! Stories in which Elastic IPs move.

use std::time::Duration;

use rand::RngExt as _;
use vipd_model::RoutingMode;
use vipd_runtime::simulated::true_now;

use crate::checks::BrokenProperty;
use crate::checks::harm::{BUDGET, NO_HARM};
use crate::invariants::associated_once::{ASSOCIATED_ONCE, READ_LAG};
use crate::simulator::chaos::{Act, none};
use crate::simulator::conditions::Conditions;
use crate::simulator::ec2::{Reach, ReadTrouble};
use crate::simulator::elastic_ips::{ELASTIC_IPS, destination, route};
use crate::simulator::member::seat_behind;
use crate::simulator::runner::assert_holds;
use crate::simulator::world::{Plan, World};
use crate::stories::Storyline;

/// The time in which the owner has read the routes: `aws.reconcile_s` plus one second.
pub const OWNER_HAS_READ: Duration = Duration::from_secs(11);

/// Several times `policy.min_hold_s`.
const FAILBACK_IS_DONE: Duration = Duration::from_secs(45);

/// A group with Elastic IPs alone.
pub fn plan(story: Storyline) -> Plan {
    let mut conditions = Conditions::none(Plan::default().seats);
    (conditions.setup.vips, conditions.setup.elastic_ips) = (0, ELASTIC_IPS.len());
    if matches!(story, Storyline::ForeignIp | Storyline::MovedByHand) {
        conditions.setup.routing = RoutingMode::Zonal;
    }
    Plan { faults: none, story, conditions: Some(conditions), ..Plan::default() }
}

impl World {
    /// The Elastic IPs move while reads lag by some seconds. Each move must take only one call.
    pub async fn associations_lag(&mut self) -> Result<(), BrokenProperty> {
        let owner = self.until_home().await?;
        self.run_until(true_now() + READ_LAG).await;
        let lag = Duration::from_secs(self.rng.random_range(3..=12));
        self.env.ec2.set_read_trouble(ReadTrouble::Stale(lag));
        let before = self.env.referee.calls();
        self.act(Act::Sick { seat: owner });
        self.until_served().await?;
        self.run_until(true_now() + READ_LAG).await;
        match self.env.referee.calls() - before {
            calls if calls == ELASTIC_IPS.len() as u64 => Ok(()),
            calls => Err((ASSOCIATED_ONCE, format!("{calls} calls for {} Elastic IPs", ELASTIC_IPS.len()))),
        }
    }

    /// The Elastic IPs move while reads lag. Then all reads fail, so the last successful read still shows the former
    /// server.
    pub async fn reads_lag_then_fail(&mut self) -> Result<(), BrokenProperty> {
        let owner = self.until_home().await?;
        self.run_until(true_now() + READ_LAG).await;
        self.env.ec2.set_read_trouble(ReadTrouble::Stale(Duration::from_secs(10)));
        self.act(Act::Sick { seat: owner });
        let readable_for = self.rng.random_range(Duration::from_secs(4)..Duration::from_secs(9));
        self.run_until(true_now() + readable_for).await;
        self.status_tells_the_truth().await?;
        self.env.ec2.set_read_trouble(ReadTrouble::Throttled);
        let term = self.env.referee.newest_term();
        self.run_until(true_now() + READ_LAG * 3).await;
        self.until_served().await?;
        if term == self.env.referee.newest_term() {
            Ok(())
        } else {
            Err((NO_HARM, "a lagging read has started a turn".to_owned()))
        }
    }

    /// With zonal routing, an Elastic IP is moved to another member by hand. It must stay there until that member
    /// fails.
    pub async fn moved_by_hand(&mut self) -> Result<(), BrokenProperty> {
        self.until_home().await?;
        let at_rest_for = self.rng.random_range(Duration::ZERO..READ_LAG * 2);
        self.run_until(true_now() + at_rest_for).await;
        let server = seat_behind(&self.env.ec2.routes()[&route(0)]).expect("a member");
        let seat = (server + 1) % self.seats.len();
        self.act(Act::RouteByHand { table: 0, seat });
        let routes = self.env.ec2.routes();
        self.run_until(true_now() + READ_LAG + OWNER_HAS_READ).await;
        if self.env.ec2.routes() != routes {
            return Err((NO_HARM, format!("a served Elastic IP has left {seat}")));
        }
        self.healed().map_err(|why| ("the ledger shows who serves", why))?;
        self.act(Act::Sick { seat });
        self.until_served().await
    }

    /// `policy.failback` asks for an even load, so a change to zonal routing gives each member one Elastic IP. The
    /// owner's address stays, and the other two move once.
    pub async fn failback_spreads(&mut self) -> Result<(), BrokenProperty> {
        self.until_home().await?;
        self.run_until(true_now() + FAILBACK_IS_DONE).await;
        assert!(self.routed_to().is_some(), "one member serves all Elastic IPs");
        let before = self.env.ec2.changes();
        self.act(Act::Routing(RoutingMode::Zonal));
        self.run_until(true_now() + FAILBACK_IS_DONE).await;
        let moves = self.env.ec2.changes() - before;
        let are_spread = (0..self.seats.len()).all(|seat| self.has_route_to(seat));
        if moves != 2 || !are_spread {
            return Err((BUDGET, format!("after {moves} moves EC2 shows {:?}", self.env.ec2.routes())));
        }
        self.until_served().await
    }

    /// The owner serves the Elastic IPs and loses its path to EC2. A route is then pointed by hand at a member without
    /// the address, and only the followers can see that.
    pub async fn owner_cannot_read(&mut self) -> Result<(), BrokenProperty> {
        let owner = self.until_home().await?;
        self.run_until(true_now() + READ_LAG).await;
        self.env.ec2.cut_off_until_healed(owner);
        let blind_for = self.rng.random_range(Duration::ZERO..Duration::from_secs(40));
        self.run_until(true_now() + blind_for).await;
        self.act(Act::RouteByHand { table: 0, seat: (owner + 1) % self.seats.len() });
        if self.all_are_answered() {
            return Err(("the wrong route causes an outage", format!("{:?}", self.env.ec2.routes())));
        }
        self.begin_comparison();
        self.until_served().await?;
        self.end_comparison(|route| u32::from(!route.is_elastic()))
    }

    /// A foreign Elastic IP takes a secondary address of a follower, which cannot reach EC2 to notice it. Then the
    /// server of the Elastic IP that would use this address fails.
    pub async fn foreign_ip(&mut self) -> Result<(), BrokenProperty> {
        // Ties go to the first name, so the owner must be the last member for the follower to be a likely target.
        let via = self.until_home().await?;
        self.act(Act::Transfer { via, to: Some(2) });
        let follower = self.rng.random_range(0..2);
        let victim = 1 - follower;
        let routes = self.env.ec2.routes();
        let moving = routes.iter().find(|(_, seen)| seat_behind(seen) == Some(victim));
        let (route, _) = moving.expect("each member has one Elastic IP");
        self.env.ec2.set_reach(follower, Reach::No);
        self.env.ec2.associate_foreign_ip(destination(route, follower));
        self.run_until(true_now() + OWNER_HAS_READ).await;
        self.act(Act::Sick { seat: victim });
        self.until_served().await
    }
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn lagging_reads_repeat_no_association() {
    assert_holds(8, &plan(Storyline::AssociationsLag));
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_stale_last_read_starts_no_turn() {
    assert_holds(8, &plan(Storyline::ReadsLagThenFail));
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_manually_moved_elastic_ip_stays() {
    assert_holds(8, &plan(Storyline::MovedByHand));
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn failback_spreads_elastic_ips_once() {
    let mut plan = plan(Storyline::FailbackSpreads);
    plan.conditions.iter_mut().for_each(|conditions| conditions.setup.preferred = Some(0));
    assert_holds(8, &plan);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn routes_are_repaired_without_the_owners_reads() {
    let mut plan = plan(Storyline::OwnerCannotRead);
    plan.conditions.iter_mut().for_each(|conditions| conditions.setup.vips = 2);
    assert_holds(8, &plan);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn an_elastic_ip_avoids_occupied_addresses() {
    assert_holds(8, &plan(Storyline::ForeignIp));
}
