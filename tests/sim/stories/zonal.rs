//! What zonal routing promises to clients. Unless a test says otherwise, each of three members has a zone of its own,
//! with one table.

use std::time::Duration;

use rand::RngExt as _;
use vipd_datapath::relay_datapath::NEW_TARGET_LIFETIME;
use vipd_model::{Health, RoutingMode};
use vipd_runtime::simulated::true_now;

use crate::checks::BrokenProperty;
use crate::simulator::chaos::{Act, OrderKind, none};
use crate::simulator::conditions::Conditions;
use crate::simulator::disk::Unsaved;
use crate::simulator::ec2::{ROUTE_LAG, Reach};
use crate::simulator::failover::{Death, Failover};
use crate::simulator::layout::{AT_HOME, Layout};
use crate::simulator::member::{KILLED, Profile, TABLES, seat_behind};
use crate::simulator::runner::{assert_all_seeds_hold, assert_holds};
use crate::simulator::world::{CHECK_INTERVAL, Plan, World};
use crate::stories::Storyline;
use crate::stories::planned_moves::MAX_DOWNTIME;

const LOCAL: &str = "at rest no packet is forwarded";
const CONTAINED: &str = "the loss of a zone spares the others";
const REPLACED: &str = "a lost member's table moves within B";
pub const SPARED: &str = "a killed HAProxy fails no new connection";
pub const SEAMLESS: &str = "a planned change fails no request";
pub const UNTOUCHED: &str = "a table that is right stays untouched";

const SEEDS: u64 = 8;

/// The default of `relay.limit_s`. No story lasts that long.
const RELAY_LIMIT: Duration = Duration::from_mins(10);

/// The default of `policy.min_hold_s`.
const MIN_HOLD: Duration = Duration::from_secs(10);

/// Long enough for every member to receive the others' reports, which are sent once a second.
const TWO_REPORT_INTERVALS: Duration = Duration::from_secs(2);

/// Longer than a kernel keeps forwarding new connections without fresh directions.
const WATCHED_FOR: Duration = Duration::from_secs(8);

/// How long the health checks take to notice that HAProxy is gone.
const NOTICED_AFTER: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Story {
    ZoneIsLost { is_leaders: bool, has_ec2: bool },
    HaproxyIsKilled,
    Maintenance,
    RoutingChanges,
    LeaderChanges,
    LeaderStalls,
}

pub fn plan(story: Story) -> Plan {
    let mut conditions = Conditions::none(TABLES.len());
    conditions.setup.routing = RoutingMode::Zonal;
    let is_planned = matches!(story, Story::Maintenance | Story::RoutingChanges);
    Plan {
        faults: none,
        story: Storyline::Zonal(story),
        conditions: Some(conditions),
        relay_limit: RELAY_LIMIT,
        route_lag: if is_planned { ROUTE_LAG } else { Duration::ZERO },
        max_downtime: MAX_DOWNTIME,
        ..Plan::default()
    }
}

impl World {
    pub async fn zonal(&mut self, story: Story) -> Result<Option<Failover>, BrokenProperty> {
        let owner = self.rests_at_home().await?;
        match story {
            Story::ZoneIsLost { is_leaders, has_ec2 } => {
                let victim = if is_leaders { owner } else { self.other_than(owner) };
                return self.zone_is_lost(victim, has_ec2).await;
            }
            Story::HaproxyIsKilled => self.haproxy_is_killed().await?,
            Story::Maintenance => self.maintenance(owner).await?,
            Story::RoutingChanges => self.routing_changes().await?,
            Story::LeaderChanges => self.leader_changes(owner).await?,
            Story::LeaderStalls => self.leader_stalls(owner).await?,
        }
        Ok(None)
    }

    /// Waits until every route is home, and checks that each new connection is served in its client's zone. Returns the
    /// owner.
    pub async fn rests_at_home(&mut self) -> Result<usize, BrokenProperty> {
        self.until_home().await?;
        self.until_packets_follow().await;
        // A group begins with single routing, so wait until the kernels' directions from that time have expired.
        self.run_until(true_now() + NEW_TARGET_LIFETIME).await;
        self.env.clients.begin_again();
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        let seen = self.env.clients.take_stats();
        if seen.opened == 0 || seen.forwarded > 0 || seen.hurt != [0; 3] {
            return Err((LOCAL, format!("{seen:?}")));
        }
        self.until_home().await
    }

    fn other_than(&mut self, seat: usize) -> usize {
        (seat + self.rng.random_range(1..self.seats.len())) % self.seats.len()
    }

    fn lose_ec2(&self) {
        (0..self.seats.len()).for_each(|seat| self.env.ec2.set_reach(seat, Reach::No));
    }

    pub fn has_route_to(&self, seat: usize) -> bool {
        self.env.ec2.routes().values().any(|seen| seat_behind(seen) == Some(seat))
    }

    async fn zone_is_lost(
        &mut self,
        victim: usize,
        has_ec2: bool,
    ) -> Result<Option<Failover>, BrokenProperty> {
        if !has_ec2 {
            self.lose_ec2();
        }
        let (lost, term) = (true_now(), self.env.referee.newest_term());
        self.act(Act::Crash { seat: victim, unsaved: Unsaved::Lost, profile: None });
        while has_ec2 && self.has_route_to(victim) && true_now() < lost + WATCHED_FOR {
            self.run_until(true_now() + CHECK_INTERVAL).await;
        }
        let (took, elections) = (true_now() - lost, (self.env.referee.newest_term() - term) as u32);
        if took > self.failover_bound(elections.max(1)) {
            return Err((REPLACED, format!("{took:?} and {elections} elections")));
        }
        self.run_until(lost + WATCHED_FOR).await;
        let healed = true_now();
        self.heal();
        self.until_home().await?;
        let away = true_now() - healed;
        if has_ec2 && !(MIN_HOLD..MIN_HOLD + TWO_REPORT_INTERVALS * 2).contains(&away) {
            return Err((AT_HOME, format!("{away:?} after the start of its member")));
        }
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        let seen = self.env.clients.take_stats();
        if (0..TABLES.len()).any(|table| (seen.hurt[table] > 0) != (table == victim)) {
            return Err((CONTAINED, format!("zone {victim} was lost: {seen:?}")));
        }
        Ok(has_ec2.then_some(Failover { death: Death::Power, took, elections }))
    }

    /// Kills one member's HAProxy while EC2 is down and the other two daemons are dead.
    async fn haproxy_is_killed(&mut self) -> Result<(), BrokenProperty> {
        let victim = self.rng.random_range(0..self.seats.len());
        self.lose_ec2();
        for seat in self.seats.iter_mut().filter(|seat| seat.index != victim) {
            seat.kill(&self.env, Unsaved::Kept);
        }
        let alone_for = self.rng.random_range(Duration::ZERO..WATCHED_FOR);
        self.run_until(true_now() + alone_for).await;
        self.seats[victim].kill_haproxy_unnoticed();
        self.run_until(true_now() + NOTICED_AFTER).await;
        self.seats[victim].set_health(Health::Unhealthy(KILLED.to_owned()));
        self.run_until(true_now() + WATCHED_FOR).await;
        let seen = self.env.clients.take_stats();
        if seen.failed > 0 || seen.forwarded == 0 { Err((SPARED, format!("{seen:?}"))) } else { Ok(()) }
    }

    /// A member is drained and returns, a daemon stops and starts, and a daemon crashes and starts.
    async fn maintenance(&mut self, owner: usize) -> Result<(), BrokenProperty> {
        let seat = self.victim(owner);
        let via = self.other_than(seat);
        self.act(Act::Order { via, what: OrderKind::Drain(seat) });
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        if self.has_route_to(seat) {
            return Err((SEAMLESS, format!("a route still leads to the drained seat {seat}")));
        }
        self.wait_random_time().await;
        self.until_orders_cancelled().await?;
        self.until_home().await?;
        self.wait_random_time().await;
        let seat = self.victim(owner);
        self.act(Act::Terminate { seat });
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        self.until_home().await?;
        self.wait_random_time().await;
        let seat = self.victim(owner);
        self.act(Act::Crash { seat, unsaved: Unsaved::Kept, profile: None });
        self.wait_random_time().await;
        self.act(Act::Start { seat });
        self.until_home().await?;
        self.was_seamless().await
    }

    async fn routing_changes(&mut self) -> Result<(), BrokenProperty> {
        for routing in [RoutingMode::Single, RoutingMode::Zonal] {
            self.act(Act::Routing(routing));
            self.until_home().await?;
            self.wait_random_time().await;
            if self.rng.random() {
                self.until_packets_follow().await;
                self.wait_random_time().await;
            }
        }
        self.was_seamless().await
    }

    /// Waits for a random time, after which packets may or may not follow the routes.
    async fn wait_random_time(&mut self) {
        let time = self.rng.random_range(Duration::ZERO..WATCHED_FOR);
        self.run_until(true_now() + time).await;
    }

    async fn was_seamless(&mut self) -> Result<(), BrokenProperty> {
        self.until_packets_follow().await;
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        let seen = self.env.clients.take_stats();
        if seen.hurt != [0; 3] || seen.forwarded == 0 { Err((SEAMLESS, format!("{seen:?}"))) } else { Ok(()) }
    }

    /// A transfer must cause no call. The loss of the next leader must cause one, for that leader's own table.
    async fn leader_changes(&mut self, owner: usize) -> Result<(), BrokenProperty> {
        let (next, calls) = (self.other_than(owner), self.env.referee.calls());
        self.act(Act::Transfer { via: owner, to: Some(next) });
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        assert_eq!(self.permit_holder(), Some(next), "the transfer did not happen");
        self.expect_calls(calls)?;
        self.act(Act::Crash { seat: next, unsaved: Unsaved::Lost, profile: None });
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        self.expect_calls(calls + 1)
    }

    /// Freezes the leader repeatedly. The followers are cut off from each other, so it still leads after each stall.
    async fn leader_stalls(&mut self, owner: usize) -> Result<(), BrokenProperty> {
        let (calls, one, other) = (self.env.referee.calls(), (owner + 1) % 3, (owner + 2) % 3);
        for _ in 0..3 {
            self.act(Act::CutOneWay { from: one, to: other });
            self.act(Act::CutOneWay { from: other, to: one });
            self.act(Act::Freeze { seat: owner });
            let stall = Duration::from_millis(self.rng.random_range(400..1_000));
            self.run_until(true_now() + stall).await;
            self.act(Act::Thaw { seat: owner });
            self.act(Act::HealWires);
            self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        }
        self.expect_calls(calls)
    }

    fn expect_calls(&self, expected: u64) -> Result<(), BrokenProperty> {
        match self.env.referee.calls() {
            calls if calls == expected => Ok(()),
            calls => Err((UNTOUCHED, format!("{calls} calls so far, not {expected}"))),
        }
    }
}

fn assert_holds_in_each_layout(story: Story) {
    for layout in Layout::ALL {
        let mut plan = plan(story);
        plan.conditions.iter_mut().for_each(|conditions| conditions.setup.layout = layout);
        println!("{layout:?}");
        assert_holds(SEEDS / 2, &plan);
    }
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_lost_zone_spares_the_others() {
    for is_leaders in [false, true] {
        assert_holds(SEEDS, &plan(Story::ZoneIsLost { is_leaders, has_ec2: false }));
    }
}

#[test]
#[ignore = "release: a median needs many seeds"]
fn follower_failover_is_as_fast_as_leader_failover() {
    let median = |is_leaders| {
        let plan = plan(Story::ZoneIsLost { is_leaders, has_ec2: true });
        let tally = assert_all_seeds_hold(SEEDS * 2, &Plan { profile: Some(Profile::Balanced), ..plan });
        let mut took = tally.failovers[&Death::Power].clone();
        took.sort_unstable();
        took[took.len() / 2]
    };
    let (follower, leader) = (median(false), median(true));
    println!("a follower's table moves after {follower:?}, a leader's after {leader:?}");
    assert!(follower <= leader);
}

/// Forwarding to a spare member needs neither EC2 nor a majority.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_killed_haproxy_is_bypassed_locally() {
    assert_holds(SEEDS, &plan(Story::HaproxyIsKilled));
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn zonal_maintenance_fails_no_request() {
    assert_holds_in_each_layout(Story::Maintenance);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_change_of_routing_fails_no_request() {
    assert_holds_in_each_layout(Story::RoutingChanges);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_new_leader_leaves_correct_tables_alone() {
    assert_holds(SEEDS, &plan(Story::LeaderChanges));
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_stalled_leader_moves_no_table() {
    assert_holds(SEEDS, &plan(Story::LeaderStalls));
}
