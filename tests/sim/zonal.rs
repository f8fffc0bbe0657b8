//! What zonal routing promises to clients. Unless a test says otherwise, each of three members has a zone of its own,
//! with one table.

use std::time::Duration;

use rand::RngExt as _;
use vipd_datapath::relay_datapath::NEW_TARGET_LIFETIME;
use vipd_model::{Health, Routing};
use vipd_runtime::simulated::true_now;

use crate::chaos::{Act, What};
use crate::conditions::Conditions;
use crate::disk::Unsaved;
use crate::ec2::Reach;
use crate::layout::{AT_HOME, Layout};
use crate::moves::{AWAY, ROUTE_LAG};
use crate::runner::{hold, hold_all};
use crate::seat::{KILLED, Profile, TABLES, seat_behind};
use crate::stories::{Broken, Death, Failover, Notice, none};
use crate::world::{LOOK_EVERY, Plan, World};

const LOCAL: &str = "at rest no packet is forwarded";
const CONTAINED: &str = "the loss of a zone spares the others";
const REPLACED: &str = "a lost member's table moves within B";
pub const SPARED: &str = "a killed HAProxy fails no new connection";
pub const SEAMLESS: &str = "a planned change fails no request";
pub const UNTOUCHED: &str = "a table that is right stays untouched";

const SEEDS: u64 = 8;

/// The default of `relay.limit_s`. No story lasts that long.
const RELAY_LIMIT: Duration = Duration::from_secs(600);

/// The default of `policy.min_hold_s`.
const MIN_HOLD: Duration = Duration::from_secs(10);

/// The members hear of each other once a second.
const HEARD_OF: Duration = Duration::from_secs(2);

/// Longer than any switch of a kernel stays open for new connections without being told again.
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
    conditions.setup.routing = Routing::Zonal;
    let is_planned = matches!(story, Story::Maintenance | Story::RoutingChanges);
    Plan {
        faults: none,
        story: Notice::Zonal(story),
        conditions: Some(conditions),
        relay_limit: RELAY_LIMIT,
        route_lag: if is_planned { ROUTE_LAG } else { Duration::ZERO },
        away: AWAY,
        ..Plan::default()
    }
}

impl World {
    pub async fn zonal(&mut self, story: Story) -> Result<Option<Failover>, Broken> {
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

    /// Afterwards each open connection is at the member of its client's zone. Returns the owner.
    pub async fn rests_at_home(&mut self) -> Result<usize, Broken> {
        self.until_home().await?;
        self.until_packets_follow().await;
        // A group begins with single routing, and the kernels follow those directions until they lapse.
        self.pass(true_now() + NEW_TARGET_LIFETIME).await;
        self.around.clients.begin_again();
        self.pass(true_now() + HEARD_OF).await;
        let seen = self.around.clients.take_seen();
        if seen.opened == 0 || seen.forwarded > 0 || seen.hurt != [0; 3] {
            return Err((LOCAL, format!("{seen:?}")));
        }
        self.until_home().await
    }

    fn other_than(&mut self, seat: usize) -> usize {
        (seat + self.rng.random_range(1..self.seats.len())) % self.seats.len()
    }

    fn lose_ec2(&self) {
        (0..self.seats.len()).for_each(|seat| self.around.ec2.reach(seat, Reach::No));
    }

    pub fn has_route_to(&self, seat: usize) -> bool {
        self.around.ec2.routes().values().any(|seen| seat_behind(seen) == Some(seat))
    }

    async fn zone_is_lost(&mut self, victim: usize, has_ec2: bool) -> Result<Option<Failover>, Broken> {
        if !has_ec2 {
            self.lose_ec2();
        }
        let (lost, term) = (true_now(), self.around.referee.newest_term());
        self.act(Act::Crash { seat: victim, unsaved: Unsaved::Lost, profile: None });
        while has_ec2 && self.has_route_to(victim) && true_now() < lost + WATCHED_FOR {
            self.pass(true_now() + LOOK_EVERY).await;
        }
        let (took, elections) = (true_now() - lost, (self.around.referee.newest_term() - term) as u32);
        if took > self.failover_bound(elections.max(1)) {
            return Err((REPLACED, format!("{took:?} and {elections} elections")));
        }
        self.pass(lost + WATCHED_FOR).await;
        let healed = true_now();
        self.heal();
        self.until_home().await?;
        let away = true_now() - healed;
        if has_ec2 && !(MIN_HOLD..MIN_HOLD + HEARD_OF * 2).contains(&away) {
            return Err((AT_HOME, format!("{away:?} after the start of its member")));
        }
        self.pass(true_now() + HEARD_OF).await;
        let seen = self.around.clients.take_seen();
        if (0..TABLES.len()).any(|table| (seen.hurt[table] > 0) != (table == victim)) {
            return Err((CONTAINED, format!("zone {victim} was lost: {seen:?}")));
        }
        Ok(has_ec2.then_some(Failover { death: Death::Power, took, elections }))
    }

    /// EC2 is down, and the daemons of the other two members are dead.
    async fn haproxy_is_killed(&mut self) -> Result<(), Broken> {
        let victim = self.rng.random_range(0..self.seats.len());
        self.lose_ec2();
        for seat in self.seats.iter_mut().filter(|seat| seat.index != victim) {
            seat.kill(&self.around, Unsaved::Kept);
        }
        let alone_for = self.rng.random_range(Duration::ZERO..WATCHED_FOR);
        self.pass(true_now() + alone_for).await;
        self.seats[victim].kill_haproxy_unnoticed();
        self.pass(true_now() + NOTICED_AFTER).await;
        self.seats[victim].set_health(Health::Unhealthy(KILLED.to_owned()));
        self.pass(true_now() + WATCHED_FOR).await;
        let seen = self.around.clients.take_seen();
        if seen.failed > 0 || seen.forwarded == 0 { Err((SPARED, format!("{seen:?}"))) } else { Ok(()) }
    }

    /// A member is drained and returns, a daemon stops and starts, and a daemon crashes and starts.
    async fn maintenance(&mut self, owner: usize) -> Result<(), Broken> {
        let seat = self.victim(owner);
        let via = self.other_than(seat);
        self.act(Act::Order { via, what: What::Drain(seat) });
        self.pass(true_now() + HEARD_OF).await;
        if self.has_route_to(seat) {
            return Err((SEAMLESS, format!("a route still leads to the drained seat {seat}")));
        }
        self.pass_a_while().await;
        self.lift_orders().await?;
        self.until_home().await?;
        self.pass_a_while().await;
        let seat = self.victim(owner);
        self.act(Act::Terminate { seat });
        self.pass(true_now() + HEARD_OF).await;
        self.until_home().await?;
        self.pass_a_while().await;
        let seat = self.victim(owner);
        self.act(Act::Crash { seat, unsaved: Unsaved::Kept, profile: None });
        self.pass_a_while().await;
        self.act(Act::Start { seat });
        self.until_home().await?;
        self.was_seamless().await
    }

    async fn routing_changes(&mut self) -> Result<(), Broken> {
        for routing in [Routing::Single, Routing::Zonal] {
            self.act(Act::Routing(routing));
            self.until_home().await?;
            self.pass_a_while().await;
            if self.rng.random() {
                self.until_packets_follow().await;
                self.pass_a_while().await;
            }
        }
        self.was_seamless().await
    }

    /// Packets may or may not follow the routes by then.
    async fn pass_a_while(&mut self) {
        let time = self.rng.random_range(Duration::ZERO..WATCHED_FOR);
        self.pass(true_now() + time).await;
    }

    async fn was_seamless(&mut self) -> Result<(), Broken> {
        self.until_packets_follow().await;
        self.pass(true_now() + HEARD_OF).await;
        let seen = self.around.clients.take_seen();
        if seen.hurt != [0; 3] || seen.forwarded == 0 { Err((SEAMLESS, format!("{seen:?}"))) } else { Ok(()) }
    }

    /// A transfer takes no call. The loss of the next leader takes one, for that leader's own table.
    async fn leader_changes(&mut self, owner: usize) -> Result<(), Broken> {
        let (next, calls) = (self.other_than(owner), self.around.referee.calls());
        self.act(Act::Transfer { via: owner, to: Some(next) });
        self.pass(true_now() + HEARD_OF).await;
        assert_eq!(self.permitted(), Some(next), "the transfer did not happen");
        self.expect_calls(calls)?;
        self.act(Act::Crash { seat: next, unsaved: Unsaved::Lost, profile: None });
        self.pass(true_now() + HEARD_OF).await;
        self.expect_calls(calls + 1)
    }

    /// The followers do not hear each other, so the leader still leads after each stall.
    async fn leader_stalls(&mut self, owner: usize) -> Result<(), Broken> {
        let (calls, one, other) = (self.around.referee.calls(), (owner + 1) % 3, (owner + 2) % 3);
        for _ in 0..3 {
            self.act(Act::CutOneWay { from: one, to: other });
            self.act(Act::CutOneWay { from: other, to: one });
            self.act(Act::Freeze { seat: owner });
            let stall = Duration::from_millis(self.rng.random_range(400..1_000));
            self.pass(true_now() + stall).await;
            self.act(Act::Thaw { seat: owner });
            self.act(Act::HealWires);
            self.pass(true_now() + HEARD_OF).await;
        }
        self.expect_calls(calls)
    }

    fn expect_calls(&self, expected: u64) -> Result<(), Broken> {
        match self.around.referee.calls() {
            calls if calls == expected => Ok(()),
            calls => Err((UNTOUCHED, format!("{calls} calls so far, not {expected}"))),
        }
    }
}

fn hold_in_each_layout(story: Story) {
    for layout in Layout::ALL {
        let mut plan = plan(story);
        plan.conditions.iter_mut().for_each(|conditions| conditions.setup.layout = layout);
        println!("{layout:?}");
        hold(SEEDS / 2, &plan);
    }
}

#[test]
fn a_zone_loss_without_ec2_spares_the_other_zones() {
    for is_leaders in [false, true] {
        hold(SEEDS, &plan(Story::ZoneIsLost { is_leaders, has_ec2: false }));
    }
}

#[test]
#[ignore = "release: a median needs many seeds"]
fn a_lost_follower_is_replaced_as_fast_as_a_lost_leader() {
    let median = |is_leaders| {
        let plan = plan(Story::ZoneIsLost { is_leaders, has_ec2: true });
        let tally = hold_all(SEEDS * 2, &Plan { profile: Some(Profile::Balanced), ..plan });
        let mut took = tally.failovers[&Death::Power].clone();
        took.sort_unstable();
        took[took.len() / 2]
    };
    let (follower, leader) = (median(false), median(true));
    println!("a follower's table moves after {follower:?}, a leader's after {leader:?}");
    assert!(follower <= leader);
}

#[test]
fn a_killed_haproxy_needs_neither_ec2_nor_a_majority() {
    hold(SEEDS, &plan(Story::HaproxyIsKilled));
}

#[test]
fn zonal_maintenance_fails_no_request() {
    hold_in_each_layout(Story::Maintenance);
}

#[test]
fn a_change_of_routing_fails_no_request() {
    hold_in_each_layout(Story::RoutingChanges);
}

#[test]
fn a_new_leader_changes_no_right_table() {
    hold(SEEDS, &plan(Story::LeaderChanges));
}

#[test]
fn a_stalled_leader_moves_no_table() {
    hold(SEEDS, &plan(Story::LeaderStalls));
}
