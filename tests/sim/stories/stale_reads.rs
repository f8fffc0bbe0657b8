//! Stories in which the owner's reads do not show the last move yet (FAULTS 42).

use std::time::Duration;

use rand::RngExt as _;
use vipd_engine::decide::timing::SILENCE_GRACE;
use vipd_model::RoutingMode;
use vipd_runtime::simulated::true_now;

use crate::checks::BrokenProperty;
use crate::checks::harm::{BUDGET, NO_HARM};
use crate::checks::judge::SERVED;
use crate::checks::losses::READ_TAKES;
use crate::invariants::associated_once::READ_LAG;
use crate::simulator::chaos::{Act, OrderKind, none};
use crate::simulator::conditions::Conditions;
use crate::simulator::disk::{DiskTrouble, Unsaved};
use crate::simulator::ec2::ReadTrouble;
use crate::simulator::elastic_ips::ELASTIC_IPS;
use crate::simulator::member::TABLES;
use crate::simulator::runner::assert_holds_with_effect;
use crate::simulator::world::{Plan, World};
use crate::stories::Storyline;
use crate::stories::elastic_ips::OWNER_HAS_READ;

const LAG: Duration = Duration::from_secs(12);

/// For a minute after a change of the owner, the next owner distrusts all of its reads anyway.
const OLD_CLAIM: Duration = Duration::from_secs(65);
const RECENT_CLAIM: Duration = Duration::from_secs(20);

const SLOW_SYNC: Duration = Duration::from_millis(300);
const SHORT_LAG: Duration = Duration::from_millis(800);

/// The time for an election and a swap, with the slowest timing profile.
const FAILOVER_TAKES: Duration = Duration::from_secs(2);

/// vipd is still away when the reads catch up.
const RESTART_TAKES: Duration = Duration::from_secs(14);

const LATE_CANCELLATION: &str = "move cancelled after its intent";

/// How the previous owner's term ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TermEnd {
    HaproxyDies,
    HostIsLost,
    Transfer,
    VipdRestarts,
    HostPauses,
}

impl World {
    /// A short drain moves a member's clients to the owner, and then the owner's term ends. The reads of its successor
    /// still show the clients where they were before the drain. `tenure` is how long the owner has had the VIP by then.
    pub async fn successor_misses_a_move(
        &mut self,
        end: TermEnd,
        tenure: Duration,
    ) -> Result<(), BrokenProperty> {
        let first = self.until_home().await?;
        let owner = (first + 1) % self.seats.len();
        self.run_until(true_now() + Duration::from_secs(2)).await;
        self.act(Act::Transfer { via: first, to: Some(owner) });
        self.run_until(true_now() + FAILOVER_TAKES).await;
        assert_eq!(self.permit_holder(), Some(owner), "the owner has changed");
        let [successor, third] = [1, 2].map(|step| (owner + step) % self.seats.len());
        let order = |what| Act::Order { via: owner, what };
        self.act(order(OrderKind::Drain(third)));
        self.run_until(true_now() + tenure).await;

        self.env.ec2.set_read_trouble(ReadTrouble::Stale(LAG));
        self.act(order(OrderKind::Drain(successor)));
        self.run_until(true_now() + Duration::from_secs(2)).await;
        // After the undrain, a zone's table would return at once. Throttling keeps it on the owner.
        if self.env.setup.elastic_ips == 0 {
            self.env.ec2.throttle_next(TABLES.len());
        }
        self.act(order(OrderKind::Undrain(successor)));
        self.run_until(true_now() + Duration::from_millis(100)).await;
        assert_eq!(self.routed_to(), Some(owner), "the owner has all clients");

        let term = self.env.referee.newest_term();
        self.end_term(end, owner, successor).await?;
        assert!(self.env.referee.newest_term() > term, "the term has ended");
        Ok(())
    }

    async fn end_term(&mut self, end: TermEnd, owner: usize, successor: usize) -> Result<(), BrokenProperty> {
        match end {
            TermEnd::HaproxyDies => {
                self.act(Act::Sick { seat: owner });
                self.clients_reach(successor, FAILOVER_TAKES + READ_TAKES).await
            }
            TermEnd::HostIsLost => {
                self.act(Act::Crash { seat: owner, unsaved: Unsaved::Lost, profile: None });
                self.clients_reach(successor, FAILOVER_TAKES + READ_TAKES + SILENCE_GRACE).await
            }
            TermEnd::Transfer => {
                self.act(Act::Transfer { via: owner, to: Some(successor) });
                self.clients_stay_on(owner, READ_LAG + OWNER_HAS_READ).await
            }
            TermEnd::VipdRestarts => {
                self.act(Act::Terminate { seat: owner });
                self.clients_stay_on(owner, RESTART_TAKES).await?;
                self.act(Act::Start { seat: owner });
                self.clients_stay_on(owner, READ_LAG + OWNER_HAS_READ).await
            }
            TermEnd::HostPauses => {
                self.act(Act::PauseHost { seat: owner, lasts: Duration::from_millis(1_500) });
                self.clients_stay_on(owner, READ_LAG + OWNER_HAS_READ).await
            }
        }
    }

    /// A follower's HAProxy restarts, and may be back while the owner commits the intent to move its Elastic IP. The call
    /// then leaves although the move is cancelled.
    pub async fn haproxy_restarts_beside_slow_disks(&mut self) -> Result<(), BrokenProperty> {
        self.until_home().await?;
        self.seats.iter().for_each(|seat| seat.disk.set_trouble(Some(DiskTrouble::Slow(SLOW_SYNC))));
        self.env.ec2.set_read_trouble(ReadTrouble::Stale(SHORT_LAG));
        self.run_until(true_now() + READ_LAG).await;
        let seat = (self.until_home().await? + 1) % self.seats.len();
        let before = self.env.ec2.changes();
        self.act(Act::Sick { seat });
        let away = self.rng.random_range(SLOW_SYNC..3 * SLOW_SYNC);
        self.run_until(true_now() + away).await;
        self.act(Act::Well { seat });
        self.run_until(true_now() + 2 * READ_LAG).await;
        match self.env.ec2.changes() - before {
            0 | 1 => {}
            2 => self.env.referee.count(LATE_CANCELLATION),
            moves => return Err((BUDGET, format!("one restart of HAProxy has caused {moves} moves"))),
        }
        self.until_served().await
    }

    async fn clients_reach(&mut self, seat: usize, within: Duration) -> Result<(), BrokenProperty> {
        self.run_until(true_now() + within).await;
        if self.routed_to() != Some(seat) {
            return Err((SERVED, format!("after {within:?} EC2 has {:?}", self.env.ec2.routes())));
        }
        self.until_served().await
    }

    async fn clients_stay_on(&mut self, seat: usize, span: Duration) -> Result<(), BrokenProperty> {
        let changes = self.env.ec2.changes();
        self.run_until(true_now() + span).await;
        if self.env.ec2.changes() != changes {
            return Err((NO_HARM, format!("a served Elastic IP has left {seat}")));
        }
        Ok(())
    }
}

fn plan(story: Storyline, vips: usize, elastic_ips: usize) -> Plan {
    let mut conditions = Conditions::none(Plan::default().seats);
    (conditions.setup.vips, conditions.setup.elastic_ips) = (vips, elastic_ips);
    conditions.setup.routing = RoutingMode::Zonal;
    let plan = Plan { faults: none, story, conditions: Some(conditions), ..Plan::default() };
    match story {
        // The story starts vipd itself, so an automatic restart should rarely come first.
        Storyline::SuccessorMissesAMove(TermEnd::VipdRestarts, _) => {
            Plan { max_downtime: 10 * RESTART_TAKES, ..plan }
        }
        _ => plan,
    }
}

pub fn slow_disks() -> Plan {
    plan(Storyline::HaproxyRestartsBesideSlowDisks, 0, ELASTIC_IPS.len())
}

pub fn inherited_move() -> Plan {
    plan(Storyline::SuccessorMissesAMove(TermEnd::VipdRestarts, OLD_CLAIM), 0, ELASTIC_IPS.len())
}

fn assert_story_holds(end: TermEnd, vips: usize, elastic_ips: usize) {
    for tenure in [OLD_CLAIM, RECENT_CLAIM] {
        let plan = plan(Storyline::SuccessorMissesAMove(end, tenure), vips, elastic_ips);
        assert_holds_with_effect(8, &plan, |tally| tally.has_happened("read stale for long"));
    }
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_cancelled_move_starts_no_ping_pong() {
    assert_holds_with_effect(16, &slow_disks(), |tally| tally.has_happened(LATE_CANCELLATION));
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn elastic_ips_leave_a_dead_haproxy() {
    assert_story_holds(TermEnd::HaproxyDies, 0, ELASTIC_IPS.len());
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn elastic_ips_leave_a_lost_host() {
    assert_story_holds(TermEnd::HostIsLost, 0, ELASTIC_IPS.len());
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn route_tables_leave_a_lost_host() {
    assert_story_holds(TermEnd::HostIsLost, 1, 0);
}

/// An association just in case would reset their connections.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn elastic_ips_stay_on_a_working_haproxy() {
    for end in [TermEnd::Transfer, TermEnd::VipdRestarts, TermEnd::HostPauses] {
        assert_story_holds(end, 0, ELASTIC_IPS.len());
    }
}
