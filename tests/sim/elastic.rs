//! Elastic IPs: the addresses that receive them, and their stories.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use rand::RngExt as _;
use vipd_model::route::{Destination, ElasticIp};
use vipd_model::{AllocationId, RouteKey, RouteMap, Routing};
use vipd_runtime::simulated::true_now;

use crate::chaos::Act;
use crate::conditions::Conditions;
use crate::ec2::{Reach, ReadTrouble};
use crate::harm::{BUDGET, NO_HARM};
use crate::invariants::associated_once::{ASSOCIATED_ONCE, READ_LAG};
use crate::runner::hold;
use crate::seat::{eni, seat_behind};
use crate::stories::{Broken, Notice, none};
use crate::world::{Plan, World};

/// The Elastic IPs of a group: none, or the first one, two or all three.
pub const ELASTIC_IPS: [&str; 3] = ["eipalloc-0a", "eipalloc-0b", "eipalloc-0c"];
const FOREIGN: &str = "eipalloc-0f";

/// The owner has read the routes by then: `aws.reconcile_s`, and a moment.
pub const OWNER_HAS_READ: Duration = Duration::from_secs(11);

/// Several times `policy.min_hold_s`.
const FAILBACK_IS_DONE: Duration = Duration::from_secs(45);

pub fn route(number: usize) -> RouteKey {
    RouteKey::Elastic { allocation: ELASTIC_IPS[number].parse().expect("an allocation's id") }
}

/// The secondary address on which `seat` receives an Elastic IP. Its primary address ends in 10.
pub fn private_ip(number: usize, seat: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, seat as u8, 20 + number as u8)
}

pub fn destination(route: &RouteKey, seat: usize) -> Destination {
    let number = ELASTIC_IPS.iter().position(|id| *id == route.id());
    let private_ip = number.map(|number| private_ip(number, seat));
    Destination { eni: eni(seat).parse().expect("an ENI's id"), private_ip }
}

/// What DescribeAddresses shows: the group's Elastic IPs, and a `foreign` one.
pub fn described(routes: &RouteMap, foreign: Option<Destination>) -> BTreeMap<AllocationId, ElasticIp> {
    let own = routes.iter().filter(|(route, _)| route.is_elastic());
    let own = own.map(|(route, seen)| (route.id(), seat_behind(seen).map(|seat| destination(route, seat))));
    let describe = |((id, association), host): ((&str, _), u8)| {
        let public_ip = Ipv4Addr::new(203, 0, 113, host);
        (id.parse().expect("an allocation's id"), ElasticIp { public_ip, association })
    };
    own.chain([(FOREIGN, foreign)]).zip(1..).map(describe).collect()
}

/// A group with Elastic IPs alone.
pub fn plan(story: Notice) -> Plan {
    let mut conditions = Conditions::none(Plan::default().seats);
    (conditions.setup.vips, conditions.setup.elastic_ips) = (0, ELASTIC_IPS.len());
    if matches!(story, Notice::ForeignIp | Notice::MovedByHand) {
        conditions.setup.routing = Routing::Zonal;
    }
    Plan { faults: none, story, conditions: Some(conditions), ..Plan::default() }
}

impl World {
    /// The Elastic IPs move while reads show the associations of some seconds ago. Each takes one call.
    pub async fn associations_lag(&mut self) -> Result<(), Broken> {
        let owner = self.until_home().await?;
        self.pass(true_now() + READ_LAG).await;
        let lag = Duration::from_secs(self.rng.random_range(3..=12));
        self.around.ec2.afflict_reads(ReadTrouble::Stale(lag));
        let before = self.around.referee.calls();
        self.act(Act::Sick { seat: owner });
        self.until_served().await?;
        self.pass(true_now() + READ_LAG).await;
        match self.around.referee.calls() - before {
            calls if calls == ELASTIC_IPS.len() as u64 => Ok(()),
            calls => Err((ASSOCIATED_ONCE, format!("{calls} calls for {} Elastic IPs", ELASTIC_IPS.len()))),
        }
    }

    /// The Elastic IPs move while reads lag. All reads then fail, so the last one shows the former server for good.
    pub async fn reads_lag_then_fail(&mut self) -> Result<(), Broken> {
        let owner = self.until_home().await?;
        self.pass(true_now() + READ_LAG).await;
        self.around.ec2.afflict_reads(ReadTrouble::Stale(Duration::from_secs(10)));
        self.act(Act::Sick { seat: owner });
        let readable_for = self.rng.random_range(Duration::from_secs(4)..Duration::from_secs(9));
        self.pass(true_now() + readable_for).await;
        self.status_tells_the_truth().await?;
        self.around.ec2.afflict_reads(ReadTrouble::Throttled);
        let term = self.around.referee.newest_term();
        self.pass(true_now() + READ_LAG * 3).await;
        self.until_served().await?;
        if term == self.around.referee.newest_term() {
            Ok(())
        } else {
            Err((NO_HARM, "a lagging read has started a turn".to_owned()))
        }
    }

    /// With zonal routing, somebody moves an Elastic IP to another member. It stays until that member fails.
    pub async fn moved_by_hand(&mut self) -> Result<(), Broken> {
        self.until_home().await?;
        let at_rest_for = self.rng.random_range(Duration::ZERO..READ_LAG * 2);
        self.pass(true_now() + at_rest_for).await;
        let server = seat_behind(&self.around.ec2.routes()[&route(0)]).expect("a member");
        let seat = (server + 1) % self.seats.len();
        self.act(Act::RouteByHand { table: 0, seat });
        let routes = self.around.ec2.routes();
        self.pass(true_now() + READ_LAG + OWNER_HAS_READ).await;
        if self.around.ec2.routes() != routes {
            return Err((NO_HARM, format!("a served Elastic IP has left {seat}")));
        }
        self.healed().map_err(|why| ("the ledger shows who serves", why))?;
        self.act(Act::Sick { seat });
        self.until_served().await
    }

    /// `policy.failback` asks for an even load, so a change to zonal routing gives each member one Elastic IP. The owner's
    /// address stays, and the other two move once.
    pub async fn failback_spreads(&mut self) -> Result<(), Broken> {
        self.until_home().await?;
        self.pass(true_now() + FAILBACK_IS_DONE).await;
        assert!(self.routed_to().is_some(), "one member serves all Elastic IPs");
        let before = self.around.ec2.changes();
        self.act(Act::Routing(Routing::Zonal));
        self.pass(true_now() + FAILBACK_IS_DONE).await;
        let moves = self.around.ec2.changes() - before;
        let are_spread = (0..self.seats.len()).all(|seat| self.has_route_to(seat));
        if moves != 2 || !are_spread {
            return Err((BUDGET, format!("after {moves} moves EC2 shows {:?}", self.around.ec2.routes())));
        }
        self.until_served().await
    }

    /// The owner serves the Elastic IPs and loses EC2. Somebody then points a route at a member without the address,
    /// which only the followers can see.
    pub async fn owner_cannot_read(&mut self) -> Result<(), Broken> {
        let owner = self.until_home().await?;
        self.pass(true_now() + READ_LAG).await;
        self.around.ec2.lose_for_long(owner);
        let blind_for = self.rng.random_range(Duration::ZERO..Duration::from_secs(40));
        self.pass(true_now() + blind_for).await;
        self.act(Act::RouteByHand { table: 0, seat: (owner + 1) % self.seats.len() });
        if self.all_are_answered() {
            return Err(("the wrong route causes an outage", format!("{:?}", self.around.ec2.routes())));
        }
        self.begin_comparison();
        self.until_served().await?;
        self.end_comparison(|route| u32::from(!route.is_elastic()))
    }

    /// A foreign Elastic IP takes a secondary address of a follower that cannot read that. Then the Elastic IP for which
    /// that address is meant needs another member.
    pub async fn foreign_ip(&mut self) -> Result<(), Broken> {
        // Among equals the first name gets an Elastic IP, so the owner has to be the last.
        let via = self.until_home().await?;
        self.act(Act::Transfer { via, to: Some(2) });
        let follower = self.rng.random_range(0..2);
        let victim = 1 - follower;
        let routes = self.around.ec2.routes();
        let moving = routes.iter().find(|(_, seen)| seat_behind(seen) == Some(victim));
        let (route, _) = moving.expect("each member has one Elastic IP");
        self.around.ec2.reach(follower, Reach::No);
        self.around.ec2.associate_foreign_ip(destination(route, follower));
        self.pass(true_now() + OWNER_HAS_READ).await;
        self.act(Act::Sick { seat: victim });
        self.until_served().await
    }
}

#[test]
fn lagging_reads_repeat_no_association() {
    hold(8, &plan(Notice::AssociationsLag));
}

#[test]
fn a_lagging_read_starts_no_turn_when_reads_then_fail() {
    hold(8, &plan(Notice::ReadsLagThenFail));
}

#[test]
fn an_elastic_ip_stays_where_somebody_has_moved_it() {
    hold(8, &plan(Notice::MovedByHand));
}

#[test]
fn zonal_routing_with_failback_spreads_the_elastic_ips_once() {
    let mut plan = plan(Notice::FailbackSpreads);
    plan.conditions.iter_mut().for_each(|conditions| conditions.setup.preferred = Some(0));
    hold(8, &plan);
}

#[test]
fn a_route_is_repaired_although_the_server_of_the_elastic_ips_cannot_read_it() {
    let mut plan = plan(Notice::OwnerCannotRead);
    plan.conditions.iter_mut().for_each(|conditions| conditions.setup.vips = 2);
    hold(8, &plan);
}

#[test]
fn an_elastic_ip_avoids_a_member_with_a_foreign_one() {
    hold(8, &plan(Notice::ForeignIp));
}
