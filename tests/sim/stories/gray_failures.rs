//! One test for each gray failure that is known to put the clients' service at risk.

use std::time::Duration;

use vipd_engine::decide::timing::SILENCE_GRACE;
use vipd_model::RoutingMode;
use vipd_runtime::simulated::true_now;

use crate::checks::judge::{AT_REST, SERVED, SERVED_WITHIN};
use crate::checks::losses::LOST_AFTER_BAD_LINKS;
use crate::checks::{BrokenProperty, budget};
use crate::simulator::chaos::{self, Act, OrderKind, none};
use crate::simulator::conditions::{Conditions, LastFault};
use crate::simulator::disk::{DiskTrouble, Unsaved};
use crate::simulator::ec2::{ReadTrouble, SwapTrouble};
use crate::simulator::gray::{Gray, ONE_LINK, Scenario};
use crate::simulator::member::{Profile, TABLES, seat_behind};
use crate::simulator::network::{LinkTrouble, NetworkQuality};
use crate::simulator::runner::{assert_all_seeds_hold, assert_holds, assert_holds_with_effect};
use crate::simulator::world::{CHECK_INTERVAL, Plan, World};
use crate::stories::Storyline;
use crate::stories::planned_moves::LONG_LIMIT;

pub const ADDS_ADDRESS: &str = "a restarted owner serves without a quorum";
pub const NO_REPAIRS: &str = "a deposed owner counts no repairs";
pub const GIVEN_BACK: &str = "a failed transfer moves nothing";
pub const KEEPS_LEASE: &str = "a slow round trip costs no lease";
const ORDERED_MOVE: &str = "stale reads delay no ordered move";
const HUNG_ENDS: &str = "a member with a hung disk terminates";

const SEEDS: u64 = 10;

/// Long enough for every member to receive the others' reports, which are sent once a second.
const TWO_REPORT_INTERVALS: Duration = Duration::from_secs(2);

/// Several times `policy.min_hold_s`.
const LONG_REST: Duration = Duration::from_secs(45);

/// The time for an election with fsyncs of up to a second: a few split votes, then saving a vote, an entry and a claim.
const ELECTED_WITHIN: Duration = Duration::from_secs(18);

/// A member reports a slow disk after three slow probes.
pub const DISK_KNOWN_AFTER: Duration = Duration::from_secs(15);

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// A plan for a group of three with only these faults. Clients must be served even if they exceed the fault budget.
fn gray_plan(troubles: &[Gray], last_fault: LastFault) -> Plan {
    let scenario = Scenario {
        troubles: troubles.to_vec(),
        lead_time: ms(3_000),
        last_fault,
        served_within: Some(SERVED_WITHIN),
        recovers: false,
        rest: LONG_REST,
    };
    let conditions = Conditions { gray: Some(scenario), ..Conditions::none(3) };
    Plan {
        faults: none,
        fault_duration: TWO_REPORT_INTERVALS,
        story: Storyline::HealingOnly,
        conditions: Some(conditions),
        ..Plan::default()
    }
}

fn with(mut plan: Plan, change: impl FnOnce(&mut Conditions)) -> Plan {
    let conditions = plan.conditions.as_mut().expect("a plan with conditions");
    change(conditions);
    Plan { seats: conditions.setup.founders, ..plan }
}

/// Asserts that no seed breaks a property, that some member could serve in each, and that the trouble `kind` had an
/// effect.
fn assert_served(plan: &Plan, kind: &str) {
    assert_holds_with_effect(SEEDS, plan, |tally| {
        assert_eq!(tally.count("gray failure"), tally.seeds, "{tally}");
        tally.has_happened(kind)
    });
}

/// The leader's round trips are too slow for every timing profile.
pub fn slow_leader() -> Plan {
    gray_plan(&[Gray::Links(0, LinkTrouble::Slow(ms(150)))], LastFault::Haproxy)
}

pub fn slow_followers(fsync_ms: u64) -> Plan {
    let slow = [1, 2].map(|place| Gray::Disk(place, DiskTrouble::Slow(ms(fsync_ms))));
    with(gray_plan(&slow, LastFault::Power), |c| {
        c.gray.iter_mut().for_each(|scenario| scenario.served_within = Some(ELECTED_WITHIN));
    })
}

/// EC2 fails the swaps of one of the two members that survive the owner.
pub fn failing_swaps(trouble: SwapTrouble) -> Plan {
    gray_plan(&[Gray::Swaps(1, trouble)], LastFault::Power)
}

/// EC2 rejects the swaps of all members, so no turn succeeds.
pub fn futile_turns() -> Plan {
    gray_plan(&[0, 1, 2].map(|place| Gray::Swaps(place, SwapTrouble::InvalidParameter)), LastFault::Haproxy)
}

pub fn throttled_reads() -> Plan {
    gray_plan(&[Gray::Reads(ReadTrouble::Throttled)], LastFault::Power)
}

pub fn witness_between() -> Plan {
    with(gray_plan(&[Gray::Cut(0, 1)], LastFault::Haproxy), |c| c.setup.witnesses = 1)
}

/// The only member that can take over needs longer to save its vote than the others wait for a leader.
pub fn slow_target(slow_for: Duration) -> Plan {
    with(gray_plan(&[Gray::Disk(1, DiskTrouble::Slow(ms(870)))], LastFault::Haproxy), |c| {
        c.setup.witnesses = 1;
        c.gray.iter_mut().for_each(|scenario| scenario.lead_time = slow_for);
    })
}

pub fn half_done_in_pause() -> Plan {
    gray_plan(&[Gray::Pause, Gray::WithoutEc2(1)], LastFault::Power)
}

/// The preferred member has the trouble. Its HAProxy dies and recovers.
fn failback(trouble: Gray) -> Plan {
    with(gray_plan(&[trouble], LastFault::Haproxy), |c| {
        c.setup.preferred = Some(0);
        c.gray
            .iter_mut()
            .for_each(|scenario| (scenario.lead_time, scenario.recovers) = (Duration::ZERO, true));
    })
}

fn zonal(plan: Plan) -> Plan {
    with(plan, |c| c.setup.routing = RoutingMode::Zonal)
}

/// The vipd on that host keeps exiting, because it cannot save anything.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn tables_stay_with_the_only_haproxy() {
    let troubles = [Gray::Disk(1, DiskTrouble::Exhausted), Gray::NoHaproxy(0)];
    assert_holds(3 * SEEDS, &zonal(gray_plan(&troubles, LastFault::Power)));
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn status_ignores_forwarding_by_a_lost_host() {
    let troubles = [Gray::Disk(0, DiskTrouble::Hung), Gray::Pause, Gray::WithoutEc2(1)];
    assert_holds(3 * SEEDS, &zonal(gray_plan(&troubles, LastFault::Power)));
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_table_leaves_before_the_address_expires() {
    let plan = with(zonal(gray_plan(&[Gray::Disk(1, DiskTrouble::Hung)], LastFault::Power)), |c| {
        c.setup.lifetime_s = 2;
        c.gray.iter_mut().for_each(|scenario| scenario.recovers = true);
    });
    assert_holds(3 * SEEDS, &plan);
}

/// The owner has had no acknowledgements under the new host's name for ten seconds, although their link is sound.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_new_host_delays_no_failover() {
    // The last fault comes soon after the new host has its table back, and hits the other follower in a third of the seeds.
    let plan = with(zonal(gray_plan(&[], LastFault::Power)), |c| c.setup.min_hold_s = 3);
    let tally = assert_all_seeds_hold(2 * SEEDS, &Plan { faults: chaos::new_host, ..plan });
    assert_eq!(tally.count("wipe"), tally.seeds, "{tally}");
}

/// The owner's link to one follower is cut for a while, so the owner has nobody reliable to ask about the other one.
fn after_a_cut_link(last_fault: LastFault) -> Plan {
    Plan { faults: chaos::one_cut_off, ..zonal(gray_plan(&[], last_fault)) }
}

/// The probes still reach the kernel of a stalled host, so the owner waits as long as the manual allows.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_stall_after_a_cut_link_is_noticed_late() {
    assert_holds_with_effect(2 * SEEDS, &after_a_cut_link(LastFault::Stall), |tally| {
        tally.losses.longest_own_share() > ms(2_000)
    });
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn probes_confirm_a_lost_host_after_a_cut_link() {
    assert_holds_with_effect(2 * SEEDS, &after_a_cut_link(LastFault::Power), |tally| {
        assert!(tally.losses.longest_own_share() < ms(1_000), "{tally}");
        tally.has_happened(LOST_AFTER_BAD_LINKS)
    });
}

/// The last fault waits until the member that has stalled has its table back, and has to come within ten seconds.
fn after_a_stall(last_fault: LastFault) -> Plan {
    Plan { faults: chaos::one_stalls, ..with(zonal(gray_plan(&[], last_fault)), |c| c.setup.min_hold_s = 3) }
}

/// The owner cannot tell a follower that has stalled from a cut link.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_stall_after_a_stall_of_the_other_follower_is_noticed_late() {
    assert_holds_with_effect(2 * SEEDS, &after_a_stall(LastFault::Stall), |tally| {
        tally.losses.longest_own_share() > ms(2_000)
    });
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn probes_confirm_a_lost_host_after_a_stall_of_the_other_follower() {
    assert_holds_with_effect(4 * SEEDS, &after_a_stall(LastFault::Power), |tally| {
        assert!(tally.losses.longest_own_share() < ms(1_000), "{tally}");
        tally.has_happened(LOST_AFTER_BAD_LINKS)
    });
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_brief_stall_delays_no_failover() {
    let plan = Plan { faults: chaos::one_stalls_briefly, ..after_a_stall(LastFault::Stall) };
    let tally = assert_all_seeds_hold(2 * SEEDS, &plan);
    assert_eq!(tally.count(LOST_AFTER_BAD_LINKS), 0, "the checks have excused a late verdict: {tally}");
}

/// With forwarding, the zone's clients must be served at once. Without it, they wait for `vipctl resume`.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_paused_host_without_haproxy_forwards_if_it_can() {
    let plan = zonal(gray_plan(&[Gray::Pause, Gray::NoHaproxy(1)], LastFault::None));
    for relay_limit in [LONG_LIMIT, Duration::ZERO] {
        assert_holds_with_effect(SEEDS, &Plan { relay_limit, ..plan.clone() }, |tally| {
            tally.has_happened("outage held by a pause") == relay_limit.is_zero()
        });
    }
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_leader_with_slow_links_is_replaced() {
    assert_served(&slow_leader(), "message on a slow link");
}

/// Some round trips are within the limit of 94 ms and others are not, so the lease comes and goes.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_leader_with_borderline_latency_hands_over() {
    for round_trip in [80, 84, 88] {
        let plan = gray_plan(&[Gray::Links(0, LinkTrouble::Slow(ms(round_trip)))], LastFault::Haproxy);
        assert_served(&Plan { profile: Some(Profile::Balanced), ..plan }, "message on a slow link");
    }
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn the_group_tolerates_slow_round_trips() {
    assert_holds(SEEDS * 3, &story_plan(Storyline::SlowRoundTrips));
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_leader_with_one_link_is_replaced() {
    let plan = with(gray_plan(&ONE_LINK, LastFault::Haproxy), |c| c.setup.founders = 5);
    assert_served(&plan, "message into a lasting cut");
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn an_election_succeeds_on_slow_disks() {
    for fsync_ms in [120, 200, 900] {
        assert_served(&slow_followers(fsync_ms), "save on a slow disk");
    }
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_target_with_a_slow_disk_is_elected() {
    assert_served(&slow_target(DISK_KNOWN_AFTER), "save on a slow disk");
}

/// The voter waits although its link to the target is cut.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_voter_waits_for_a_slow_target() {
    let troubles = [Gray::Disk(1, DiskTrouble::Slow(ms(870))), Gray::Cut(2, 1)];
    let plan = with(gray_plan(&troubles, LastFault::Haproxy), |c| c.setup.witnesses = 1);
    assert_served(&plan, "save on a slow disk");
}

/// A member with a slow disk acknowledges entries although newer ones keep arriving.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn slow_disks_do_not_starve_acknowledgements() {
    let slow = DiskTrouble::Slow(ms(894));
    let troubles = [Gray::Disk(2, DiskTrouble::Hung), Gray::Disk(0, slow), Gray::Disk(1, slow)];
    let plan = with(gray_plan(&troubles, LastFault::Haproxy), |c| {
        c.setup.elastic_ips = 2;
        c.gray.iter_mut().for_each(|scenario| scenario.served_within = Some(budget::SERVED_WITHIN));
    });
    assert_served(&plan, "save on a slow disk");
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn an_election_succeeds_on_five_slow_disks() {
    let slow = [0, 1, 2, 3, 4].map(|place| Gray::Disk(place, DiskTrouble::Slow(ms(680))));
    let plan = with(gray_plan(&slow, LastFault::Power), |c| {
        c.setup.founders = 5;
        c.gray.iter_mut().for_each(|scenario| scenario.served_within = Some(ELECTED_WITHIN));
    });
    assert_served(&plan, "save on a slow disk");
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_target_with_a_newly_slow_disk_is_elected() {
    assert_served(&slow_target(ms(3_000)), "save on a slow disk");
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn an_owner_that_gets_503_hands_over() {
    assert_served(&failing_swaps(SwapTrouble::Unavailable), "swap answered with 503");
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn an_owner_with_rejected_swaps_hands_over() {
    assert_served(&failing_swaps(SwapTrouble::InvalidParameter), "swap rejected as invalid");
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn an_owner_with_unanswered_swaps_hands_over() {
    assert_served(&failing_swaps(SwapTrouble::Timeout), "swap never answered");
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn an_owner_with_unapplied_swaps_hands_over() {
    assert_served(&failing_swaps(SwapTrouble::NotApplied), "swap accepted, not applied");
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn futile_turns_come_to_rest() {
    assert_holds_with_effect(SEEDS, &futile_turns(), |tally| {
        tally.has_happened("rest despite a lasting trouble")
    });
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_failed_swap_is_repeated_without_a_read() {
    assert_served(&throttled_reads(), "read throttled");
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn slow_reads_stop_no_handover() {
    let plan = with(gray_plan(&[Gray::Reads(ReadTrouble::Slow)], LastFault::Haproxy), |c| {
        // After this time every member has had failed reads.
        c.gray.iter_mut().for_each(|scenario| scenario.lead_time = ms(60_000));
    });
    assert_served(&plan, "read too slow");
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn an_owner_without_haproxy_hands_over() {
    assert_served(&gray_plan(&[Gray::NoHaproxy(0)], LastFault::None), "dead HAProxy, health unknown");
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_witness_bridges_a_cut() {
    assert_served(&witness_between(), "message into a lasting cut");
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_failover_completes_despite_a_pause() {
    assert_served(&half_done_in_pause(), "host lost in a pause");
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_failback_with_rejected_swaps_settles() {
    assert_served(&failback(Gray::Swaps(0, SwapTrouble::InvalidParameter)), "swap rejected as invalid");
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_failed_transfer_moves_nothing() {
    assert_holds_with_effect(SEEDS, &story_plan(Storyline::TransferFails), |tally| {
        tally.has_happened("election after a failed transfer")
    });
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_failback_to_a_slow_disk_settles() {
    assert_served(&failback(Gray::Disk(0, DiskTrouble::Slow(ms(700)))), "failback in a gray failure");
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_failback_over_lossy_links_settles() {
    assert_served(&failback(Gray::Links(0, LinkTrouble::Lossy(180))), "message lost on a lossy link");
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn full_disks_stop_no_handover() {
    let full = [0, 1, 2].map(|place| Gray::Disk(place, DiskTrouble::Full));
    assert_served(&gray_plan(&full, LastFault::Haproxy), "save on a full disk");
    let exhausted = [Gray::Disk(1, DiskTrouble::Exhausted)];
    assert_served(&gray_plan(&exhausted, LastFault::Haproxy), "save without a reserve");
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_hung_disk_stops_no_handover() {
    for place in [0, 1] {
        let plan = gray_plan(&[Gray::Disk(place, DiskTrouble::Hung)], LastFault::Haproxy);
        assert_served(&plan, "sync on a hung disk");
    }
}

pub fn story_plan(story: Storyline) -> Plan {
    Plan { faults: none, story, ..Plan::default() }
}

pub fn failing_failbacks() -> Plan {
    let mut conditions = Conditions::none(Plan::default().seats);
    conditions.setup.preferred = Some(0);
    Plan { conditions: Some(conditions), ..story_plan(Storyline::FailbacksFail) }
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn failing_failbacks_get_rarer() {
    assert_holds(SEEDS / 2, &failing_failbacks());
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn refused_swaps_are_retried_despite_stale_reads() {
    assert_holds_with_effect(SEEDS, &story_plan(Storyline::ThereAndBack), |tally| {
        tally.has_happened("read stale for long")
    });
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_restarted_owner_serves_without_a_quorum() {
    assert_holds(SEEDS, &Plan { seats: 2, ..story_plan(Storyline::OwnerReboots) });
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_deposed_owner_counts_no_repairs() {
    assert_holds(SEEDS, &story_plan(Storyline::OwnerIsDeposed));
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_leader_with_a_hung_disk_terminates() {
    assert_holds_with_effect(SEEDS, &story_plan(Storyline::DiskHangs), |tally| {
        tally.has_happened("sync on a hung disk")
    });
}

impl World {
    /// Every round trip takes 33 to 40 % of the lease. The owner keeps its permit, hands over on request, and its
    /// successor is replaced when its host is lost.
    pub async fn slow_round_trips(&mut self) -> Result<(), BrokenProperty> {
        let owner = self.until_settled().await?;
        let (lease, _) = self.timing();
        let lease_us = lease.as_micros() as u64;
        self.act(Act::Wires(NetworkQuality {
            latency_us: (lease_us.div_ceil(6), lease_us / 5),
            ..NetworkQuality::default()
        }));
        let end = true_now() + ms(5_000);
        while true_now() < end {
            self.run_until(true_now() + CHECK_INTERVAL).await;
            if self.permit_holder() != Some(owner) {
                return Err((
                    KEEPS_LEASE,
                    format!("{owner} had the permit, and {:?} has it", self.permit_holder()),
                ));
            }
        }
        let target = (owner + 1) % self.seats.len();
        self.act(Act::Transfer { via: owner, to: Some(target) });
        self.run_until(true_now() + lease * 10).await;
        if !self.has_taken_over(target) {
            return Err((
                SERVED,
                format!("after a transfer to {target} the routes lead to {:?}", self.routed_to()),
            ));
        }
        self.act(Act::Crash { seat: target, unsaved: Unsaved::Lost, profile: None });
        let limit = lease * 25;
        if self.env.setup.elastic_ips == 0 {
            return self.until_served_within(limit).await;
        }
        // Packets may take longer than `limit` to follow an association, so the limit applies to what EC2 shows.
        let shown_after = limit + SILENCE_GRACE;
        self.run_until(true_now() + shown_after).await;
        if !self.all_are_answered() {
            return Err((SERVED, format!("after {shown_after:?} EC2 shows {:?}", self.env.ec2.routes())));
        }
        self.run_until(self.env.ec2.settles_at().max(true_now())).await;
        self.served().map_err(|why| (SERVED, why))?;
        self.until_served_within(limit).await
    }

    /// Whether a transfer to `target` is complete. With zonal routing it moves only the permit.
    fn has_taken_over(&self, target: usize) -> bool {
        match self.routing {
            RoutingMode::Single => self.routed_to() == Some(target),
            RoutingMode::Zonal => self.permit_holder() == Some(target),
        }
    }

    /// Reads lag by 12 s. The owner's routes move away and soon move back, and EC2 throttles the first swaps of the
    /// return.
    pub async fn there_and_back(&mut self) -> Result<(), BrokenProperty> {
        let (first, lag) = (self.until_settled().await?, ms(12_000));
        let second = (first + 1) % self.seats.len();
        let [away, back] = match self.routing {
            RoutingMode::Single => {
                [(first, second), (second, first)].map(|(via, to)| Act::Transfer { via, to: Some(to) })
            }
            // A transfer would move no zone's table.
            RoutingMode::Zonal => [OrderKind::Drain(first), OrderKind::Undrain(first)]
                .map(|what| Act::Order { via: first, what }),
        };
        self.run_until(true_now() + lag).await;
        self.env.ec2.set_read_trouble(ReadTrouble::Stale(lag));
        let shown_at = true_now() + lag;
        self.act(away);
        self.run_until(true_now() + ms(2_500)).await;
        let has_arrived = self.routing == RoutingMode::Zonal || self.has_taken_over(second);
        if self.has_route_to(first) || !has_arrived {
            return Err((ORDERED_MOVE, format!("the first move has left {:?}", self.env.ec2.routes())));
        }
        self.env.ec2.throttle_next(TABLES.len());
        self.act(back);
        // Both members work, so the clients need never wait.
        self.comes_to_rest(LONG_REST, ms(500)).await?;
        // An owner that trusts the stale reads would not repeat its swap until they show the first move.
        if !self.has_route_to(first) || self.env.ec2.changed_at() >= shown_at {
            return Err((ORDERED_MOVE, format!("the routes are not back at {first} by {shown_at:?}")));
        }
        Ok(())
    }

    /// The preferred member's HAProxy dies whenever it gets the clients, and recovers when they are gone.
    pub async fn failbacks_fail(&mut self) -> Result<(), BrokenProperty> {
        let preferred = self.until_settled().await?;
        let (end, mut arrivals, mut was_here) = (true_now() + ms(120_000), 0, false);
        while true_now() < end {
            let is_here = self.env.ec2.routes().values().any(|seen| seat_behind(seen) == Some(preferred));
            if is_here != was_here {
                arrivals += u32::from(is_here);
                self.act(if is_here { Act::Sick { seat: preferred } } else { Act::Well { seat: preferred } });
            }
            was_here = is_here;
            self.run_until(true_now() + ms(500)).await;
        }
        // The VIP may arrive four times: at the start, and after waits of 10, 20 and 40 s.
        if (2..=4).contains(&arrivals) {
            return Ok(());
        }
        Err((AT_REST, format!("the preferred member had the VIP {arrivals} times in two minutes")))
    }

    /// The target of an operator's transfer freezes while it saves its vote. The owner is alive and has the
    /// connections, so it must keep the VIP.
    pub async fn transfer_fails(&mut self) -> Result<(), BrokenProperty> {
        let owner = self.until_settled().await?;
        let target = (owner + 1) % self.seats.len();
        self.begin_all(owner, &[Gray::Disk(1, DiskTrouble::Slow(ms(10)))]).await?;
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        let (moved_at, term) = (self.moved_at(), self.env.referee.newest_term());
        // With zonal routing the frozen target loses its own tables, but not its Elastic IPs.
        let (mut leaving, changes) = (self.env.ec2.routes(), self.env.ec2.changes());
        leaving.retain(|route, seen| !route.is_elastic() && seat_behind(seen) == Some(target));
        self.act(Act::Transfer { via: owner, to: Some(target) });
        // The target has to acknowledge the handover before the transfer is triggered.
        let end = true_now() + TWO_REPORT_INTERVALS;
        while !self.env.referee.is_transferred(term) && true_now() < end {
            self.run_until(true_now() + CHECK_INTERVAL).await;
        }
        self.act(Act::Freeze { seat: target });
        self.run_until(true_now() + ms(10_000)).await;
        if self.env.referee.newest_term() > term {
            self.env.referee.count("election after a failed transfer");
        }
        let routes = self.env.ec2.routes();
        let have_stayed = match self.routing {
            RoutingMode::Single => self.moved_at() == moved_at,
            RoutingMode::Zonal => {
                let left = leaving.iter().filter(|(route, seen)| routes[*route] != **seen).count();
                self.env.ec2.changes() - changes == left as u64
            }
        };
        if have_stayed && self.permit_holder() == Some(owner) {
            return Ok(());
        }
        Err((GIVEN_BACK, format!("{owner} owned the VIP, and {:?} does now", self.permit_holder())))
    }

    /// The group loses its quorum, and the owner's host reboots, which removes the address.
    pub async fn owner_reboots(&mut self) -> Result<(), BrokenProperty> {
        let owner = self.until_settled().await?;
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        for seat in 0..self.seats.len() {
            self.act(Act::Crash { seat, unsaved: Unsaved::Lost, profile: None });
        }
        self.act(Act::Start { seat: owner });
        // Without a majority no route moves, so with zonal routing the other zones stay unserved.
        let mut own_routes = self.env.ec2.routes();
        own_routes.retain(|_, seen| self.routing == RoutingMode::Single || seat_behind(seen) == Some(owner));
        assert!(!own_routes.is_empty(), "the owner has clients");
        let end = true_now() + SERVED_WITHIN;
        while !self.are_answered(&own_routes) {
            if true_now() >= end {
                return Err((ADDS_ADDRESS, format!("not within {SERVED_WITHIN:?}")));
            }
            self.run_until(true_now() + ms(100)).await;
        }
        Ok(())
    }

    /// The owner is cut off from the members but not from EC2, where it sees the routes of the next owner.
    pub async fn owner_is_deposed(&mut self) -> Result<(), BrokenProperty> {
        let owner = self.until_settled().await?;
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        let before = self.seats[owner].repairs();
        self.begin_all(owner, &[Gray::Cut(0, 1), Gray::Cut(0, 2)]).await?;
        self.run_until(true_now() + ms(20_000)).await;
        match self.seats[owner].repairs() - before {
            0 if !self.has_route_to(owner) => Ok(()),
            repairs => {
                Err((NO_REPAIRS, format!("{repairs} repairs; the routes lead to {:?}", self.routed_to())))
            }
        }
    }

    /// The owner's disk hangs, and its HAProxy dies. It hands over, and then blocks on its vote.
    pub async fn disk_hangs(&mut self) -> Result<(), BrokenProperty> {
        let owner = self.until_settled().await?;
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        self.begin_all(owner, &[Gray::Disk(0, DiskTrouble::Hung)]).await?;
        self.act(Act::Sick { seat: owner });
        self.until_served_within(SERVED_WITHIN).await?;
        self.run_until(true_now() + ms(90_000)).await;
        match self.seats[owner].process {
            Some(_) => Err((HUNG_ENDS, "it still runs after 90 s".to_owned())),
            None => Ok(()),
        }
    }
}
