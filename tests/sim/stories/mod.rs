//! The stories that a run can follow, from the forming of the group to the final checks.

pub mod choice;
pub mod elastic_ips;
pub mod fence_holes;
pub mod forwarding;
pub mod gray_failures;
pub mod needless_moves;
pub mod numbered_faults;
pub mod periodic_work;
pub mod planned_moves;
pub mod rejoining;
pub mod restored_backups;
pub mod routing_modes;
pub mod silent_hosts;
pub mod stale_reads;
pub mod zonal;

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt as _;
use vipd_api::proto;
use vipd_engine::decide::timing::SILENCE_GRACE;
use vipd_model::{ObservedRoute, ObservedRouteMap, RouteKey, RoutingMode, millis};
use vipd_runtime::simulated::{Simulation, true_now};

use crate::checks::BrokenProperty;
use crate::checks::budget::{self, Class};
use crate::checks::harm::NO_HARM;
use crate::checks::judge::SERVED;
use crate::checks::losses::READ_TAKES;
use crate::invariants::associated_once::READ_LAG;
use crate::simulator::chaos::{Act, Cut, OrderKind};
use crate::simulator::conditions::{LastFault, Trouble};
use crate::simulator::disk::Unsaved;
use crate::simulator::ec2::Ec2Quality;
use crate::simulator::failover::{Death, ELECTIONS_MAX, Failover, PROBES_TAKE};
use crate::simulator::gray::SHORT_REST;
use crate::simulator::member::{TABLES, eni, seat_behind};
use crate::simulator::world::{CHECK_INTERVAL, Plan, World};

/// Selects the story of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Storyline {
    /// Random faults happen and are then repaired. The group must heal, stay at rest, repair a manual route change in
    /// time, and fail over in time when the owner is lost.
    Healing,
    /// Like `Healing`, but the run ends as soon as the group has healed.
    HealingOnly,
    /// Like `Healing`. Then a route is changed by hand soon after the new owner's claim, and must be repaired within
    /// [`REPAIR_TIME`].
    HealingThenByHand,
    /// Like `Healing`, but the owner dies with a call in flight, which EC2 applies ten minutes late. The next owner
    /// must keep reading fast until then.
    HealingThenLate,
    /// The faults must change neither the owner nor the term.
    Unmoved,
    /// One member is drained, and then the owner dies. The third member must get the VIP, whichever of the two is
    /// elected.
    Drained,
    /// No member may get a permit while round trips exceed the timings, and terms must not run away. The group must
    /// have an owner within 5 s of the repair.
    Lossy,
    /// EC2 applies a call of the previous owner up to ten minutes late.
    LateCall,
    /// The VIP moves only as planned (`planned_moves.rs`).
    Moves,
    /// One fault that leaves the routed host alive (`forwarding.rs`).
    Forwarding(forwarding::Fault),
    /// A promise of zonal routing (`zonal.rs`).
    Zonal(zonal::Story),
    /// A fault in which a move could make things worse (`needless_moves.rs`).
    Needless(needless_moves::Story),
    /// One combination of a cluster's set-up, a member's state and an operator's action (`routine/`).
    Routine(crate::routine::Cell),
    /// Like `Routine`, but any harm breaks a property, so that a cell can catch a mutant.
    HarmlessRoutine(crate::routine::Cell),
    /// These two are in `stale_reads.rs`.
    SuccessorMissesAMove(stale_reads::TermEnd, Duration),
    HaproxyRestartsBesideSlowDisks,
    /// Two members start from backups, and then the owner is lost (`restored_backups.rs`).
    MajorityIsRestored(restored_backups::Third),
    /// These two are in `silent_hosts.rs`.
    LinkFlaps,
    HostKeepsPausing,
    /// These six are in `elastic_ips.rs`.
    FailbackSpreads,
    MovedByHand,
    ReadsLagThenFail,
    AssociationsLag,
    OwnerCannotRead,
    ForeignIp,
    /// In these two, the leader changes while an emptied member waits to join (`rejoining.rs`).
    ElectionDuringJoin,
    RestartDuringJoin,
    /// These five are in `choice.rs`.
    Pauses,
    OnlyOneServes,
    HostIsLost,
    FollowerIsDenied,
    OwnerLacksEc2,
    /// These three are in `periodic_work.rs`.
    OwnerRestarts,
    ReadsAreOutdated,
    TableIsDeleted,
    /// These seven are in `gray_failures.rs`.
    ThereAndBack,
    FailbacksFail,
    TransferFails,
    OwnerReboots,
    OwnerIsDeposed,
    DiskHangs,
    SlowRoundTrips,
}

/// How long an owner reads the routes frequently after its claim (FENCING.md, F-c).
const FAST_READ_PERIOD: Duration = Duration::from_secs(15);

/// How long a group may take to heal. A wiped member rejoins once its old incarnation has been silent for 10 s. Its
/// request to each other member may first time out after 3 s, and it has to catch up as a learner.
const HEALS_WITHIN: Duration = Duration::from_secs(20);

/// Long enough for every member to receive the others' reports, which are sent once a second.
const TWO_REPORT_INTERVALS: Duration = Duration::from_secs(2);

/// Long enough for any operator's request to end: the request waits 3 s, and a second more for the leader's response.
const REQUESTS_END_WITHIN: Duration = Duration::from_secs(5);

/// How long nothing may move. It exceeds `policy.min_hold_s` and `reconcile_s`, for which a needless move might wait.
const CALM_PERIOD: Duration = Duration::from_secs(12);

/// Three of the longest leases. This long after the last timely response, all leases have expired and no entry is in
/// flight.
const LEASES_OVER: Duration = Duration::from_millis(900);

/// The time to repair a route while reads are frequent (R in FENCING.md): 2 s, two round trips, and committing an
/// intent.
const REPAIR_TIME: Duration = Duration::from_millis(2_100);

/// The time to repair a route once reads have slowed down, which adds `aws.reconcile_s`.
const SLOW_REPAIR_TIME: Duration = Duration::from_millis(12_100);

/// The delays, in seconds, from which a late call draws its own. EC2 accepts a signed request for 15 minutes.
const LATE_S: [u64; 8] = [30, 30, 60, 60, 90, 90, 120, 600];

impl World {
    /// Forms the group and runs the story. Returns the failover, if the story timed one. After a violation, each
    /// member's status is added to the transcript.
    pub async fn run_story(&mut self, plan: &Plan) -> Result<Option<Failover>, BrokenProperty> {
        let outcome = self.story(plan).await;
        if outcome.is_err() || !self.env.referee.violations().is_empty() {
            self.log_member_status().await;
        }
        outcome
    }

    async fn log_member_status(&self) {
        for process in self.seats.iter().filter_map(|seat| seat.process.as_ref()) {
            let handler = process.handler.clone();
            let status = process.host.run(async move { handler.status(true).await });
            // A frozen member does not answer.
            let Ok(Ok(Ok(status))) = Simulation::timeout(Duration::from_secs(1), status).await else {
                continue;
            };
            let proto::Status { seen_by, state, problems, warnings, waiting, .. } = status;
            let words = format!("{seen_by} reports {state}: {problems:?} {warnings:?} {waiting:?}");
            self.env.referee.log(&words);
        }
    }

    async fn story(&mut self, plan: &Plan) -> Result<Option<Failover>, BrokenProperty> {
        self.env.referee.log(&format!("{:?}", self.conditions));
        for seat in &mut self.seats[..plan.seats] {
            seat.start(&self.env);
        }
        self.until_healed(Duration::from_secs(15)).await.map_err(|e| ("a group forms", e))?;
        match plan.story {
            Storyline::HealingOnly => self.run_faults_and_heal(plan).await.map(|()| None),
            Storyline::Healing => {
                self.healing(plan).await?;
                self.owner_dies().await.map(|(failover, _)| Some(failover))
            }
            Storyline::HealingThenByHand => {
                self.healing(plan).await?;
                let (failover, claimed) = self.owner_dies().await?;
                self.check_manual_change(claimed).await.map(|()| Some(failover))
            }
            Storyline::HealingThenLate => {
                self.healing(plan).await?;
                *self.faults.entry("read fast for ten minutes").or_default() += 1;
                self.late_call(600).await.map(|()| None)
            }
            Storyline::Unmoved => self.unmoved(plan).await.map(|()| None),
            Storyline::Drained => self.drained().await.map(|()| None),
            Storyline::Lossy => self.lossy(plan).await.map(|()| None),
            Storyline::Moves => self.moves().await.map(|()| None),
            Storyline::Forwarding(fault) => self.forwards_after(fault).await.map(|()| None),
            Storyline::Zonal(story) => self.zonal(story).await,
            Storyline::Needless(story) => self.needless(story).await.map(|()| None),
            Storyline::Routine(cell) => self.routine(cell).await.map(|()| None),
            Storyline::HarmlessRoutine(cell) => {
                match self.routine(cell).await {
                    // The cells are written for one seed. Another one may start with a different owner.
                    Err((crate::routine::AS_PLANNED, _)) => return Ok(None),
                    played => played?,
                }
                let harm = self.routine.iter().flat_map(|outcome| outcome.harms.values()).next();
                harm.map_or(Ok(None), |words| Err((NO_HARM, words.clone())))
            }
            Storyline::SuccessorMissesAMove(end, tenure) => {
                self.successor_misses_a_move(end, tenure).await.map(|()| None)
            }
            Storyline::HaproxyRestartsBesideSlowDisks => {
                self.haproxy_restarts_beside_slow_disks().await.map(|()| None)
            }
            Storyline::MajorityIsRestored(third) => {
                self.majority_is_restored(third).await?;
                self.run_until(true_now() + CALM_PERIOD).await;
                self.owner_dies().await.map(|(failover, _)| Some(failover))
            }
            Storyline::LinkFlaps => self.link_flaps().await.map(|()| None),
            Storyline::HostKeepsPausing => self.host_keeps_pausing().await.map(|()| None),
            Storyline::AssociationsLag => self.associations_lag().await.map(|()| None),
            Storyline::OwnerCannotRead => self.owner_cannot_read().await.map(|()| None),
            Storyline::ElectionDuringJoin => self.election_during_join().await.map(|()| None),
            Storyline::RestartDuringJoin => self.restart_during_join().await.map(|()| None),
            Storyline::FailbackSpreads => self.failback_spreads().await.map(|()| None),
            Storyline::MovedByHand => self.moved_by_hand().await.map(|()| None),
            Storyline::ReadsLagThenFail => self.reads_lag_then_fail().await.map(|()| None),
            Storyline::ForeignIp => self.foreign_ip().await.map(|()| None),
            Storyline::Pauses => self.pauses().await.map(|()| None),
            Storyline::OnlyOneServes => self.only_one_serves().await.map(|()| None),
            Storyline::HostIsLost => self.host_is_lost().await.map(|()| None),
            Storyline::FollowerIsDenied => self.follower_is_denied().await.map(Some),
            Storyline::OwnerLacksEc2 => self.owner_lacks_ec2().await.map(|()| None),
            Storyline::OwnerRestarts => self.owner_restarts().await.map(|()| None),
            Storyline::ReadsAreOutdated => self.reads_are_outdated().await.map(|()| None),
            Storyline::TableIsDeleted => self.table_is_deleted().await.map(|()| None),
            Storyline::TransferFails => self.transfer_fails().await.map(|()| None),
            Storyline::FailbacksFail => self.failbacks_fail().await.map(|()| None),
            Storyline::ThereAndBack => self.there_and_back().await.map(|()| None),
            Storyline::OwnerReboots => self.owner_reboots().await.map(|()| None),
            Storyline::OwnerIsDeposed => self.owner_is_deposed().await.map(|()| None),
            Storyline::DiskHangs => self.disk_hangs().await.map(|()| None),
            Storyline::SlowRoundTrips => self.slow_round_trips().await.map(|()| None),
            Storyline::LateCall => {
                let late_s = LATE_S[self.rng.random_range(0..LATE_S.len())];
                self.late_call(late_s).await.map(|()| None)
            }
        }
    }

    async fn run_faults(&mut self, plan: &Plan) {
        let (from, to) = (true_now(), true_now() + plan.fault_duration);
        self.schedule = (plan.faults)(&mut self.rng, plan.seats + plan.newcomers, from, to);
        self.conditions.begin(&mut self.rng, from, to, &mut self.schedule);
        self.run_until(to).await;
    }

    async fn run_faults_and_heal(&mut self, plan: &Plan) -> Result<(), BrokenProperty> {
        self.run_faults(plan).await;
        if !self.conditions.troubles.is_empty() {
            self.serve_in_trouble().await?;
        }
        self.heal();
        let began = true_now();
        self.until_recovered("after healing route = owner = address").await?;
        self.healing = Some(true_now() - began);
        if let Some(seat) = self.conditions.restored {
            self.restore_old_disk(seat).await?;
        }
        if let Some(scenario) = self.conditions.gray.clone() {
            self.gray_failure(&scenario).await?;
        }
        Ok(())
    }

    async fn healing(&mut self, plan: &Plan) -> Result<(), BrokenProperty> {
        self.run_faults_and_heal(plan).await?;
        // Wait until the operators' last requests have ended, and EC2 has applied its delayed calls.
        self.run_until(true_now() + REQUESTS_END_WITHIN).await;
        while self.env.ec2.has_pending_calls() {
            self.run_until(true_now() + Duration::from_millis(100)).await;
        }
        self.until_recovered("a late write is repaired").await?;
        self.env.referee.begin_calm();
        self.run_until(true_now() + CALM_PERIOD).await;
        self.healed().map_err(|e| ("in calm nothing moves", e))?;
        let before = self.env.ec2.routes();
        let within = self.misdirect_a_route(SLOW_REPAIR_TIME);
        if self.has_server_for_moved_address(&before) {
            return self.assignment_follows(within).await;
        }
        let repaired = self.until_healed(within).await;
        repaired.map_err(|e| ("a wrong route is right again within R", e))?;
        self.env.referee.end_calm();
        Ok(())
    }

    /// The assignment has to follow an Elastic IP that was moved by hand. No route and no leadership may change for it.
    async fn assignment_follows(&mut self, within: Duration) -> Result<(), BrokenProperty> {
        let state = |world: &Self| (world.env.ec2.changes(), world.env.referee.newest_term());
        let before = state(self);
        self.env.referee.end_calm();
        self.until_healed(within).await.map_err(|e| ("the assignment follows a moved Elastic IP", e))?;
        if state(self) == before {
            Ok(())
        } else {
            Err((NO_HARM, "a served Elastic IP has caused a move".to_owned()))
        }
    }

    /// Points a route at the next seat, as an operator might. Returns how long the repair may take, which is normally
    /// `within`. If that seat serves an Elastic IP's clients, the repair may wait until reads can no longer lag.
    fn misdirect_a_route(&mut self, within: Duration) -> Duration {
        let table = self.rng.random_range(0..TABLES.len());
        let route = self.route(table, 0);
        let server = seat_behind(&self.env.ec2.routes()[&route]).expect("a route to a member");
        let seat = (server + 1) % self.seats.len();
        self.act(Act::RouteByHand { table, seat });
        if !self.has_haproxy(&self.seats[seat]) {
            return within;
        }
        let shown = self.env.ec2.associated_at(&route).map(|at| at + READ_LAG + REPAIR_TIME);
        within.max(shown.unwrap_or_default().saturating_sub(true_now()))
    }

    /// Ends the faults but keeps the lasting troubles, and checks that clients are served both before and after the
    /// last fault.
    async fn serve_in_trouble(&mut self) -> Result<(), BrokenProperty> {
        self.end_faults();
        // An order that was given without a quorum may take effect only now.
        self.run_until(true_now() + REQUESTS_END_WITHIN).await;
        self.until_orders_cancelled().await?;
        // Wait for a wiped member to rejoin, because until then the loss of another member would cost the quorum.
        self.until_all_vote().await?;
        for trouble in self.conditions.troubles.clone().into_iter().filter(Trouble::begins_late) {
            self.act(Act::Begin(trouble));
        }
        let faults = self.conditions.lasting_faults().expect("troubles");
        if faults.class == Class::Many {
            self.run_until(true_now() + SHORT_REST).await;
            return Ok(());
        }
        self.until_served_within(budget::SERVED_WITHIN).await?;
        self.run_until(true_now() + self.conditions.known_for).await;
        self.until_packets_follow().await;
        let owner = self.until_owned().await?;
        let (victim, began) = (self.victim(owner), true_now());
        let aftermath = self.aftermath(owner, victim, self.conditions.last);
        self.begin_metering();
        self.inject_last_fault(self.conditions.last, victim);
        self.until_served_within(budget::SERVED_WITHIN).await?;
        self.served_after = Some(true_now() - began);
        if self.conditions.last == LastFault::Power {
            // The host restarts without the address, although a route that EC2 denies may still lead to it.
            self.act(Act::Start { seat: victim });
        }
        self.comes_to_rest(SHORT_REST, budget::SERVED_WITHIN).await?;
        let reads_are_slow = self.conditions.troubles.contains(&Trouble::ManyPages);
        let delay =
            |route: &RouteKey| READ_TAKES * u32::from(reads_are_slow && route.is_elastic()) + aftermath;
        self.end_metering(&faults, self.conditions.last, delay)
    }

    /// Waits until a member has a permit despite the lasting troubles. If no member could serve, any leader is enough.
    async fn until_owned(&mut self) -> Result<usize, BrokenProperty> {
        let end = true_now() + HEALS_WITHIN;
        loop {
            let owner = if self.could_serve_without(None) { self.permit_holder() } else { self.owner() };
            if let Some(owner) = owner {
                return Ok(owner);
            }
            if true_now() >= end {
                return Err(("somebody owns the VIP", format!("not within {HEALS_WITHIN:?}")));
            }
            self.run_until(true_now() + Duration::from_millis(10)).await;
        }
    }

    /// Waits until all operators' requests, daemon stops and delayed EC2 calls have ended.
    pub async fn until_quiet(&mut self) {
        // A daemon that was told to stop exits within 12 s.
        let end = true_now() + HEALS_WITHIN;
        let is_busy = |world: &Self| {
            Arc::strong_count(&world.requests) > 1
                || world.env.ec2.has_pending_calls()
                || world.seats.iter().any(|seat| seat.is_stopping())
        };
        while is_busy(self) && true_now() < end {
            self.run_until(true_now() + Duration::from_millis(100)).await;
        }
    }

    /// Waits until an emptied member votes again.
    pub async fn until_all_vote(&mut self) -> Result<(), BrokenProperty> {
        self.until_rejoined("an emptied member votes again", Self::all_vote).await
    }

    /// When the owner's process started. The owner counts the silence of an old incarnation only from then, and a stop
    /// that was ordered during the faults can delay that start by ten seconds.
    fn owner_started(&self) -> Duration {
        let process = self.owner().and_then(|seat| self.seats[seat].process.as_ref());
        process.map_or_default(|process| process.started)
    }

    async fn until_rejoined(
        &mut self,
        property: &'static str,
        is_done: impl Fn(&Self) -> bool,
    ) -> Result<(), BrokenProperty> {
        let began = true_now();
        while !is_done(self) {
            if true_now() >= began.max(self.owner_started()).min(began + HEALS_WITHIN) + HEALS_WITHIN {
                return Err((property, format!("not within {HEALS_WITHIN:?}")));
            }
            self.run_until(true_now() + Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// Restores an older backup of a member's disk while the member is down. The backup lacks later votes and
    /// acknowledgements, so the member must start over with an empty directory.
    async fn restore_old_disk(&mut self, seat: usize) -> Result<(), BrokenProperty> {
        // Wait until reports have told the other members how much this one has saved.
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        let old = self.env.referee.directories().get(&seat).copied();
        self.seats[seat].kill(&self.env, Unsaved::Lost);
        let is_older = self.seats[seat].disk.restore_copy();
        let down = Duration::from_millis(self.rng.random_range(1..2_000));
        self.run_until(true_now() + down).await;
        self.act(Act::Start { seat });
        if !is_older {
            return Ok(());
        }
        *self.faults.entry("older copy of a disk").or_default() += 1;
        let has_started_over =
            |w: &Self| w.env.referee.directories().get(&seat).copied() != old && w.all_vote();
        self.until_rejoined("an older copy of a disk starts over", has_started_over).await?;
        self.until_recovered("after healing route = owner = address").await
    }

    /// Cancels all orders, completes the membership, and waits until the group has healed. An earlier request may take
    /// effect only meanwhile, so this retries up to twice.
    pub async fn until_recovered(&mut self, property: &'static str) -> Result<(), BrokenProperty> {
        let mut again = 2;
        loop {
            self.until_orders_cancelled().await?;
            self.settle_members().await?;
            let (began, was_rejoining) = (true_now(), !self.all_vote());
            match self.until_healed(HEALS_WITHIN).await {
                Ok(_) => match self.until_home().await {
                    Err(_) if again > 0 && !self.is_membership_complete() => again -= 1,
                    outcome => return outcome.map(drop),
                },
                Err(_) if again > 0 && !self.is_membership_complete() => again -= 1,
                // A group that has just restarted shows its pause only once it has applied its log.
                Err(_) if again > 0 && self.members().iter().any(|m| m.applied.ledger.paused.is_some()) => {
                    again -= 1
                }
                // A wiped member waits ten seconds from the owner's start, so it may have got its vote only just now.
                Err(_)
                    if again > 0 && (was_rejoining || !self.all_vote()) && self.owner_started() > began =>
                {
                    again = 0;
                    let left = (self.owner_started() + HEALS_WITHIN).saturating_sub(true_now());
                    self.until_healed(left).await.map_err(|why| (property, why))?;
                }
                Err(why) => return Err((property, why)),
            }
        }
    }

    /// Loses the owner in a random way. Returns the failover, and the time at which it ended.
    async fn owner_dies(&mut self) -> Result<(Failover, Duration), BrokenProperty> {
        // A remembered denial is a drawback, so the clients would stay on the HAProxy of an owner whose vipd has died.
        self.until_denials_are_forgotten().await?;
        let death = Death::ALL[self.rng.random_range(0..Death::ALL.len())];
        let failover = self.fails_over(death).await?;
        Ok((failover, true_now()))
    }

    /// Changes a route by hand soon after the claim at `claimed`, while reads are frequent, and checks that it is
    /// repaired in time.
    async fn check_manual_change(&mut self, claimed: Duration) -> Result<(), BrokenProperty> {
        let broken = "a wrong route is right again within R of fast reading";
        let routes = self.env.ec2.routes();
        if self.permit_holder().is_none() {
            return Err((broken, "nobody owns".to_owned()));
        }
        let most = (FAST_READ_PERIOD - REPAIR_TIME) / 2;
        let wait = Duration::from_millis(self.rng.random_range(1_000..=millis(most)));
        self.run_until(claimed + wait).await;
        let (changed, within) = (true_now(), self.misdirect_a_route(REPAIR_TIME));
        *self.faults.entry("route changed by hand, read fast").or_default() += 1;
        if self.has_server_for_moved_address(&routes) {
            // A new owner trusts such a read only when it can no longer be lagging behind the previous owner's calls.
            self.run_until((changed + within).max(claimed + READ_LAG) + REPAIR_TIME).await;
            return self.elastic_ips_match_the_ledger().map_err(|e| (broken, e));
        }
        let took = self.time_until_routes(changed, |now| *now == routes).await.map_err(|e| (broken, e))?;
        if took > within { Err((broken, format!("{took:?}, {wait:?} after the claim"))) } else { Ok(()) }
    }

    /// Checks that each Elastic IP is at its server, according to the owner's ledger. Other members may be down.
    fn elastic_ips_match_the_ledger(&self) -> Result<(), String> {
        let owner = self.permit_holder().and_then(|owner| self.env.referee.member(owner));
        let (applied, _) = owner.ok_or("nobody owns")?;
        for (route, seen) in self.env.ec2.routes().into_iter().filter(|(route, _)| route.is_elastic()) {
            let server = applied.ledger.assignee_of(&route.resource());
            if seat_behind(&seen) != server.and_then(|name| self.seat_of(name.as_str())) {
                return Err(format!("{route} is {seen:?}, its server is {server:?}"));
            }
        }
        Ok(())
    }

    /// Whether an Elastic IP has moved since `before` to a member that may keep it, which needs zonal routing without
    /// failback.
    fn has_server_for_moved_address(&self, before: &ObservedRouteMap) -> bool {
        let routes = self.env.ec2.routes();
        let moved =
            routes.iter().filter(|(route, seen)| route.is_elastic() && before.get(*route) != Some(*seen));
        let is_fit = |seat: usize| {
            self.members().iter().any(|member| member.eni == eni(seat))
                && self.env.setup.occupied != Some(seat)
        };
        let mut targets = moved.filter_map(|(_, seen)| seat_behind(seen));
        self.routing == RoutingMode::Zonal
            && self.env.setup.preferred.is_none()
            && targets.any(|seat| is_fit(seat) && self.has_haproxy(&self.seats[seat]))
    }

    /// Cancels all drains and the pause as an operator would, asking the members in turn until it succeeds.
    pub async fn until_orders_cancelled(&mut self) -> Result<(), BrokenProperty> {
        let end = true_now() + HEALS_WITHIN;
        for via in (0..self.seats.len()).cycle() {
            if self.cancel_orders(via) {
                break;
            }
            if true_now() >= end {
                return Err(("orders can be taken back", format!("not within {HEALS_WITHIN:?}")));
            }
            self.run_until(true_now() + Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// Loses the owner without warning, and checks that the failover ends within [`Self::failover_bound`].
    pub async fn fails_over(&mut self, death: Death) -> Result<Failover, BrokenProperty> {
        let broken = "another owns within B";
        let owner = self.healed().map_err(|e| (broken, e))?;
        let (died, term) = (true_now(), self.env.referee.newest_term());
        self.env.referee.log(&format!("the owner is lost: {death:?}"));
        match death {
            Death::Process => self.seats[owner].kill(&self.env, Unsaved::Kept),
            Death::Power => self.seats[owner].crash(&self.env, Unsaved::Lost),
            // Bypass `act`, which would count this freeze as one of the random faults.
            Death::Frozen => self.freeze(owner),
            Death::CutOff => self.isolate_owner(Cut::Both),
        }
        let target = eni(owner);
        let count_here = |routes: &ObservedRouteMap, is_elastic: bool| {
            routes
                .iter()
                .filter(|(route, seen)| route.is_elastic() == is_elastic && points_at(seen, &target))
                .count()
        };
        let elastic_ips = count_here(&self.env.ec2.routes(), true);
        self.time_until_routes(died, |routes| count_here(routes, false) == 0)
            .await
            .map_err(|e| (broken, e))?;
        // With zonal routing the owner may have had no route.
        while self.env.referee.owns(owner) && true_now() < died + HEALS_WITHIN {
            self.run_until(true_now() + CHECK_INTERVAL).await;
        }
        let took = true_now() - died;
        // Count at least one election, because a cut-off member may have reached the new term earlier.
        let elections = ((self.env.referee.newest_term() - term) as u32).max(1);
        let bound = self.failover_bound(elections);
        if took > bound || elections > ELECTIONS_MAX {
            let words = format!("{took:?} and {elections} elections after {death:?}, more than {bound:?}");
            return Err((broken, words));
        }
        if elastic_ips > 0 {
            self.run_until(died + bound + PROBES_TAKE + SILENCE_GRACE).await;
            let expected = if matches!(death, Death::Process | Death::Frozen) { elastic_ips } else { 0 };
            let found = count_here(&self.env.ec2.routes(), true);
            if found != expected {
                return Err((
                    broken,
                    format!("the owner has {found} of {elastic_ips} Elastic IPs after {death:?}"),
                ));
            }
        }
        Ok(Failover { death, took, elections })
    }

    /// Waits until the routes are as `wanted`, and returns the time since `from`.
    async fn time_until_routes(
        &mut self,
        from: Duration,
        wanted: impl Fn(&ObservedRouteMap) -> bool,
    ) -> Result<Duration, String> {
        while true_now() < from + Duration::from_secs(20) {
            self.run_until(true_now() + CHECK_INTERVAL).await;
            if wanted(&self.env.ec2.routes()) {
                return Ok(true_now() - from);
            }
        }
        Err("not within 20 s".to_owned())
    }

    async fn drained(&mut self) -> Result<(), BrokenProperty> {
        let broken = "a drained leader makes way";
        let owner = self.healed().map_err(|e| (broken, e))?;
        let count = self.seats.len();
        let drained = (owner + self.rng.random_range(1..count)) % count;
        let third = (0..count).find(|seat| ![owner, drained].contains(seat)).expect("a third");
        self.act(Act::Order { via: owner, what: OrderKind::Drain(drained) });
        let end = true_now() + Duration::from_secs(5);
        while !self.all_know_drained(drained) {
            if true_now() >= end {
                return Err((broken, "the order is not known everywhere".to_owned()));
            }
            self.run_until(true_now() + CHECK_INTERVAL).await;
        }
        let died = true_now();
        self.seats[owner].kill(&self.env, Unsaved::Kept);
        let target = eni(third);
        let at_third = |routes: &ObservedRouteMap| routes.values().all(|seen| points_at(seen, &target));
        let took = self.time_until_routes(died, at_third).await.map_err(|e| (broken, e))?;
        // Allow a second election, in case the drained member wins the first.
        let bound = self.failover_bound(2) * 2;
        if took > bound {
            return Err((broken, format!("{took:?}, more than {bound:?}")));
        }
        self.heal();
        self.until_orders_cancelled().await?;
        let healed = self.until_healed(HEALS_WITHIN).await;
        healed.map(drop).map_err(|e| ("after healing route = owner = address", e))
    }

    async fn unmoved(&mut self, plan: &Plan) -> Result<(), BrokenProperty> {
        let (claims, term) = (self.env.referee.claims(), self.env.referee.newest_term());
        self.run_faults(plan).await;
        let (claims_now, term_now) = (self.env.referee.claims(), self.env.referee.newest_term());
        if (claims_now, term_now) != (claims, term) {
            let words = format!("{} claims, term {term_now}; it was term {term}", claims_now - claims);
            return Err(("the faults move nothing", words));
        }
        // A stuck group would move nothing either, so check that this one repairs a route while the faults continue.
        let owner = self.until_owned().await?;
        self.act(Act::RouteByHand { table: 0, seat: (owner + 1) % self.seats.len() });
        self.until_served().await?;
        self.heal();
        self.until_healed(HEALS_WITHIN).await.map_err(|e| ("after healing route = owner = address", e))?;
        Ok(())
    }

    async fn lossy(&mut self, plan: &Plan) -> Result<(), BrokenProperty> {
        let term = self.env.referee.newest_term();
        let (from, to) = (true_now(), true_now() + plan.fault_duration);
        self.schedule = (plan.faults)(&mut self.rng, plan.seats, from, to);
        self.run_until(from + LEASES_OVER).await;
        self.nobody_owns(to).await?;
        self.status_names_the_round_trip().await?;
        // The terms count as running away if they rise by more than one a second.
        let climbed = self.env.referee.newest_term() - term;
        if climbed > plan.fault_duration.as_secs() {
            return Err(("terms do not run away", format!("{climbed} in {:?}", plan.fault_duration)));
        }
        self.heal();
        let healed = self.until_healed(Duration::from_secs(5)).await;
        healed.map_err(|e| ("one owner within 5 s of healing", e))?;
        // Check that the group is not stuck: it must fail over as fast as usual.
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        self.fails_over(Death::Power).await.map(drop)
    }

    /// Checks that no member has a permit or makes a claim before `until`, and that the last owner keeps serving.
    async fn nobody_owns(&mut self, until: Duration) -> Result<(), BrokenProperty> {
        let broken = "nobody owns where a round trip exceeds the timings";
        let claims = self.env.referee.claims();
        while true_now() < until {
            self.run_until(true_now() + CHECK_INTERVAL).await;
            let open = (0..self.seats.len()).find_map(|seat| self.env.referee.open_permit(seat));
            if let Some(permit) = open {
                return Err((broken, format!("{permit:?} is open")));
            }
            if !self.all_are_answered() {
                return Err((SERVED, "the last owner stops serving without a quorum".to_owned()));
            }
        }
        let claimed = self.env.referee.claims() - claims;
        if claimed > 0 { Err((broken, format!("{claimed} claims"))) } else { Ok(()) }
    }

    /// Checks that each running member reports a round trip that its timings do not tolerate.
    async fn status_names_the_round_trip(&self) -> Result<(), BrokenProperty> {
        for process in self.seats.iter().filter_map(|seat| seat.process.as_ref()) {
            let handler = process.handler.clone();
            let status = process.host.run(async move { handler.status(true).await }).await;
            let status = status.expect("a task that ends").expect("a member that runs answers");
            if !status.problems.iter().any(|p| p.starts_with("a round trip from ")) {
                return Err(("status names the round trip", format!("{:?}", status.problems)));
            }
        }
        Ok(())
    }

    async fn late_call(&mut self, late_s: u64) -> Result<(), BrokenProperty> {
        let broken = "a late write is repaired within R";
        let owner = self.healed().map_err(|e| (broken, e))?;
        let before = self.env.ec2.faults();
        let late_ms = (late_s * 1_000, late_s * 1_000);
        let held = Ec2Quality { late: 1_000, late_ms, ..Ec2Quality::default() };
        self.env.ec2.set_quality(held);
        let began = true_now();
        self.act(Act::RouteByHand { table: 0, seat: (owner + 1) % self.seats.len() });
        // Wait until EC2 has delayed the owner's repair, so that its outcome is unknown when the next owner claims.
        // Only one call is delayed, because the rate limit on rewrites would slow down the repair after a second one.
        while self.env.ec2.faults().late == before.late && true_now() < began + Duration::from_secs(13) {
            self.run_until(true_now() + CHECK_INTERVAL).await;
        }
        let made = self.env.ec2.faults().late - before.late;
        self.env.ec2.set_quality(Ec2Quality::default());
        self.seats[owner].kill(&self.env, Unsaved::Kept);
        self.schedule.add(true_now() + Duration::from_secs(5), Act::Start { seat: owner });
        self.run_until(true_now() + Duration::from_secs(6)).await;
        let next = self.until_healed(HEALS_WITHIN).await.map_err(|e| (broken, e))?;
        let mut wrong_since = None;
        while true_now() < began + Duration::from_secs(late_s + 30) {
            self.run_until(true_now() + Duration::from_millis(20)).await;
            match (self.healed(), wrong_since) {
                (Ok(_), _) => wrong_since = None,
                (Err(_), None) => wrong_since = Some(true_now()),
                (Err(why), Some(since)) if true_now() - since > REPAIR_TIME => {
                    return Err((broken, format!("wrong since {since:?}: {why}")));
                }
                (Err(_), Some(_)) => {}
            }
        }
        // Check that the fault took effect: a delayed call must have hit a correct route under another owner.
        let misled = self.env.ec2.faults().misled - before.misled;
        if made == 0 || misled == 0 || next == owner {
            return Err((
                "a late write lands",
                format!("{made} calls were held, {misled} landed on a right route"),
            ));
        }
        self.healed().map(drop).map_err(|e| (broken, e))
    }
}

fn points_at(seen: &ObservedRoute, eni: &str) -> bool {
    matches!(seen, ObservedRoute::Active(Some(target)) if target.as_str() == eni)
}
