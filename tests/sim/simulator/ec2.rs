//! A simulated EC2 API. It delays, loses and throttles calls, reports errors for calls that it has applied, applies
//! calls late, and returns stale routes. Packets follow a route only some time after EC2 shows it.
//!
//! ```text
//!   swap --connect--> fence --bytes leave--> [network] --> execute, now or late --> answer, or none
//!   read --------------------------------> [network] --> the routes as they were `lag` ago
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::pending;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use vipd_cloud_traits::Cloud;
use vipd_cloud_traits::fence::AttemptFence;
use vipd_engine::decide::{Gate, Permit};
use vipd_model::route::{
    CloudError, Ec2RequestStamp, GateRefusalReason, ObservedRoutes, RouteDestination, RouteSwap,
    RouteSwapAction, SubnetZones, SwapOutcome,
};
use vipd_model::{
    EniId, Epoch, ObservedRoute, ObservedRouteMap, RouteKey, RouteResource, RouteTableId, millis,
};
use vipd_runtime as runtime;
use vipd_runtime::clock;
use vipd_runtime::simulated::{SimulatedHost, Simulation, true_now};

use crate::checks::referee::{Referee, Sent};
use crate::invariants::Observation;
use crate::simulator::elastic_ips;
use crate::simulator::member::VIPS;

/// The maximum delay from EC2's response until packets follow a route.
pub const ROUTE_LAG: Duration = Duration::from_secs(30);

/// The latency and the error rates of EC2. Rates are per thousand calls.
#[derive(Clone, Copy, Debug)]
pub struct Ec2Quality {
    /// The minimum and maximum one-way latency, in microseconds.
    pub latency_us: (u64, u64),
    /// The maximum time to open a connection, in microseconds. The request is sent only afterwards.
    pub connect_us: u64,
    /// EC2 rejects the call.
    pub refuses: u32,
    /// EC2 applies the call, but returns an error.
    pub fails_after: u32,
    /// EC2 applies the call, but the response is lost.
    pub loses_answer: u32,
    /// EC2 throttles the call.
    pub throttles: u32,
    /// EC2 applies the call late. `late_ms` has the minimum and maximum delay.
    pub late: u32,
    pub late_ms: (u64, u64),
    /// The maximum age of the routes that a read returns, in milliseconds.
    pub lag_ms: u64,
}

impl Default for Ec2Quality {
    fn default() -> Self {
        Self {
            latency_us: (1_000, 5_000),
            connect_us: 0,
            refuses: 0,
            fails_after: 0,
            loses_answer: 0,
            throttles: 0,
            late: 0,
            late_ms: (0, 0),
            lag_ms: 0,
        }
    }
}

/// A lasting fault that hits every swap of one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SwapTrouble {
    /// EC2 responds with 503, also to that member's reads and DryRuns.
    Unavailable,
    /// EC2 responds with `InvalidParameterValue`. A DryRun succeeds.
    InvalidParameter,
    /// EC2 neither applies the swap nor responds.
    Timeout,
    /// EC2 reports success, but changes nothing.
    NotApplied,
}

/// A lasting fault that hits every read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadTrouble {
    /// EC2 throttles all reads, and the first swap of each route under each claim.
    Throttled,
    /// The response takes longer than the timeout of an attempt.
    Slow,
    /// EC2 returns the routes as they were this long ago.
    Stale(Duration),
    /// EC2 returns the route tables, but `DescribeAddresses` fails.
    WithoutAddresses,
}

/// Counts the calls, and the faults that hit them.
#[derive(Clone, Copy, Default, Debug)]
pub struct Ec2Faults {
    pub calls: u64,
    pub refused: u64,
    pub failed_after: u64,
    pub answers_lost: u64,
    pub late: u64,
    /// Late calls that made a correct route wrong.
    pub misled: u64,
    /// Calls whose round trip took longer than about 100 ms.
    pub slow: u64,
    pub throttled: u64,
    pub stale_reads: u64,
    pub fenced: u64,
    /// Calls whose lease ended before they were sent.
    pub dropped: u64,
    /// Swaps and DryRuns that were denied because the caller may not change the resource.
    pub denied: u64,
    /// Swaps and DryRuns that named a deleted table.
    pub not_found: u64,
    /// Reads whose pages together took longer than three attempt timeouts.
    pub long_reads: u64,
}

/// How many past states of the routes are kept for stale reads.
const HISTORY_LENGTH: usize = 64;

/// The delay from EC2's response until packets follow an association, in milliseconds.
const ASSOCIATION_LAG_MS: RangeInclusive<u64> = 1_000..=4_000;

/// A fourth route table, which operators add or remove. It has no clients, and [`Ec2::routes`] leaves it out.
pub const SPARE_TABLE: &str = "rtb-0d";

pub fn spare_route() -> RouteKey {
    route(SPARE_TABLE, VIPS[0])
}

struct Account {
    /// Where the route in [`SPARE_TABLE`] points, and the members whose file lists that table.
    spare_target: ObservedRoute,
    spare_listed_by: BTreeSet<usize>,
    subnets: SubnetZones,
    /// The address with which a foreign Elastic IP is associated.
    foreign_ip: Option<RouteDestination>,
    /// When each Elastic IP was last associated by a call.
    associated_at: BTreeMap<RouteKey, Duration>,
    routes: ObservedRouteMap,
    past: VecDeque<(Duration, ObservedRouteMap)>,
    /// Where packets go. They follow each change after a delay within `route_lag`, in the order of the changes.
    effective: ObservedRouteMap,
    coming: Vec<(Duration, RouteKey, ObservedRoute)>,
    route_lag: RangeInclusive<Duration>,
    tables: Vec<RouteTableId>,
    /// The tables that the members list, and that no longer exist.
    deleted: BTreeSet<RouteTableId>,
    quality: Ec2Quality,
    rng: SmallRng,
    faults: Ec2Faults,
    /// The number of calls that have been sent but not yet applied.
    held: usize,
    /// The token bucket for mutating calls: the tokens left, and the time of the last refill.
    bucket: (u32, Duration),
    /// The members that a temporary fault has cut off from EC2.
    unreachable: BTreeSet<usize>,
    /// The members that a lasting trouble has cut off from EC2.
    without_ec2: BTreeSet<usize>,
    /// Each table or Elastic IP that EC2 denies, with the member that it is denied to.
    denied: BTreeSet<(RouteResource, usize)>,
    /// The interfaces that EC2 refuses as a target, for any caller.
    refused_targets: BTreeSet<String>,
    /// For each member and Elastic IP: the target in the last read, and whether a read has shown a change since the
    /// last call.
    shown: BTreeMap<(usize, RouteKey), (ObservedRoute, bool)>,
    /// The members whose present process has completed a read.
    have_read: BTreeSet<usize>,
    /// Whether reading all tables takes many pages.
    many_pages: bool,
    swap_troubles: BTreeMap<usize, SwapTrouble>,
    read_trouble: Option<ReadTrouble>,
    /// How many of the next swaps are throttled.
    throttles_next: usize,
    /// The routes whose first swap under a claim was throttled, with the claim's epoch.
    throttled_once: BTreeSet<(RouteKey, Epoch)>,
    /// How often a route got another target, and when that last happened.
    changes: u64,
    changed_at: Duration,
}

/// The route tables of one region. Cheap to clone.
#[derive(Clone)]
pub struct Ec2 {
    account: Arc<Mutex<Account>>,
    referee: Referee,
}

impl Account {
    fn is_lost(&self, seat: usize) -> bool {
        self.unreachable.contains(&seat) || self.without_ec2.contains(&seat)
    }
}

/// AWS's documented limits for mutating calls: a burst of 50, refilled at 5 a second.
const BURST: u32 = 50;
const REFILL: Duration = Duration::from_millis(200);

impl Ec2 {
    pub fn new(
        seed: u64,
        routes: ObservedRouteMap,
        subnets: SubnetZones,
        route_lag: RangeInclusive<Duration>,
        referee: Referee,
    ) -> Self {
        let tables: BTreeSet<_> = routes.keys().filter_map(table_of).cloned().collect();
        referee.set_initial_routes(&routes);
        let account = Account {
            spare_target: ObservedRoute::Active(Some("eni-0f".parse().expect("an ENI's id"))),
            spare_listed_by: BTreeSet::new(),
            subnets,
            foreign_ip: None,
            associated_at: BTreeMap::new(),
            effective: routes.clone(),
            coming: Vec::new(),
            route_lag,
            routes,
            past: VecDeque::new(),
            tables: tables.into_iter().collect(),
            deleted: BTreeSet::new(),
            quality: Ec2Quality::default(),
            rng: SmallRng::seed_from_u64(seed),
            faults: Ec2Faults::default(),
            held: 0,
            bucket: (BURST, Duration::ZERO),
            unreachable: BTreeSet::new(),
            without_ec2: BTreeSet::new(),
            denied: BTreeSet::new(),
            refused_targets: BTreeSet::new(),
            shown: BTreeMap::new(),
            have_read: BTreeSet::new(),
            many_pages: false,
            swap_troubles: BTreeMap::new(),
            read_trouble: None,
            throttles_next: 0,
            throttled_once: BTreeSet::new(),
            changes: 0,
            changed_at: Duration::ZERO,
        };
        Self { account: Arc::new(Mutex::new(account)), referee }
    }

    fn lock(&self) -> MutexGuard<'_, Account> {
        self.account.lock()
    }

    pub fn set_quality(&self, quality: Ec2Quality) {
        self.lock().quality = quality;
    }

    pub fn faults(&self) -> Ec2Faults {
        self.lock().faults
    }

    /// Returns true if EC2 has yet to apply some call.
    pub fn has_pending_calls(&self) -> bool {
        self.lock().held > 0
    }

    pub fn routes(&self) -> ObservedRouteMap {
        self.lock().routes.clone()
    }

    pub fn spare_target(&self) -> ObservedRoute {
        self.lock().spare_target.clone()
    }

    pub fn show_spare_table(&self, seat: usize, is_listed: bool) {
        let seats = &mut self.lock().spare_listed_by;
        seats.retain(|other| *other != seat);
        seats.extend(is_listed.then_some(seat));
    }

    /// The routes that packets follow at this moment. They lag behind [`Self::routes`].
    pub fn effective_routes(&self) -> ObservedRouteMap {
        let a = &mut *self.lock();
        let due = a.coming.extract_if(.., |(at, ..)| *at <= true_now());
        a.effective.extend(due.map(|(_, route, target)| (route, target)));
        a.effective.clone()
    }

    /// The time at which packets will follow every change made so far.
    pub fn settles_at(&self) -> Duration {
        self.lock().coming.iter().map(|(at, ..)| *at).max().unwrap_or_default()
    }

    /// Cuts `seat` off from EC2, or reconnects it.
    pub fn set_reach(&self, seat: usize, reaches: Reach) {
        match reaches {
            Reach::Yes => self.lock().unreachable.remove(&seat),
            Reach::No => self.lock().unreachable.insert(seat),
        };
    }

    /// Cuts `seat` off from EC2 until [`Self::end_troubles`]. [`Self::set_reach`] does not undo this.
    pub fn cut_off_until_healed(&self, seat: usize) {
        self.lock().without_ec2.insert(seat);
    }

    /// Whether `seat` has a path to EC2.
    pub fn is_reached_by(&self, seat: usize) -> bool {
        !self.lock().is_lost(seat)
    }

    /// Denies `seat` any further change to `table`.
    pub fn deny(&self, table: &RouteResource, seat: usize) {
        self.lock().denied.insert((table.clone(), seat));
    }

    /// Makes EC2 refuse to point any route or Elastic IP at `seat`.
    pub fn refuse_target(&self, seat: usize) {
        self.lock().refused_targets.insert(crate::simulator::member::eni(seat));
    }

    fn record_read(&self, seat: usize, routes: &ObservedRouteMap) {
        for (route, target) in routes.iter().filter(|(route, _)| route.is_elastic()) {
            let mut a = self.lock();
            let (last, has_changed) = a.shown.entry((seat, route.clone())).or_insert((target.clone(), false));
            *has_changed |= std::mem::replace(last, target.clone()) != *target;
        }
    }

    /// Deletes a table for the rest of the run. The random faults never do that.
    pub fn delete(&self, table: &str) {
        let table: RouteTableId = table.parse().expect("a table's id");
        let mut a = self.lock();
        a.tables.retain(|other| *other != table);
        a.routes.retain(|route, _| table_of(route) != Some(&table));
        self.referee.table_is_deleted(&table);
        a.deleted.insert(table);
    }

    /// Associates an Elastic IP that does not belong to the group.
    pub fn associate_foreign_ip(&self, destination: RouteDestination) {
        self.lock().foreign_ip = Some(destination);
    }

    pub fn has_foreign_ip_on(&self, destination: &RouteDestination) -> bool {
        self.lock().foreign_ip.as_ref() == Some(destination)
    }

    /// When a call last associated this Elastic IP.
    pub fn associated_at(&self, route: &RouteKey) -> Option<Duration> {
        self.lock().associated_at.get(route).copied()
    }

    /// Makes each further read of all tables take many pages.
    pub fn use_many_pages(&self) {
        self.lock().many_pages = true;
    }

    pub fn set_swap_trouble(&self, seat: usize, trouble: SwapTrouble) {
        self.lock().swap_troubles.insert(seat, trouble);
    }

    pub fn set_read_trouble(&self, trouble: ReadTrouble) {
        self.lock().read_trouble = Some(trouble);
    }

    pub fn throttle_next(&self, swaps: usize) {
        self.lock().throttles_next = swaps;
    }

    /// How often a route got another target.
    pub fn changes(&self) -> u64 {
        self.lock().changes
    }

    /// When a route last got another target.
    pub fn changed_at(&self) -> Duration {
        self.lock().changed_at
    }

    /// Ends all lasting troubles of EC2.
    pub fn end_troubles(&self) {
        let mut a = self.lock();
        a.without_ec2.clear();
        a.denied.clear();
        a.refused_targets.clear();
        a.many_pages = false;
        a.swap_troubles.clear();
        (a.read_trouble, a.throttles_next) = (None, 0);
    }

    /// Whether `seat` could change the routes of `table` now.
    pub fn may_change(&self, seat: usize, table: &RouteResource) -> bool {
        let a = self.lock();
        // Without any read, a member cannot know whether it would displace a foreign Elastic IP.
        let cannot_read = matches!(a.read_trouble, Some(ReadTrouble::Throttled | ReadTrouble::Slow));
        if matches!(table, RouteResource::ElasticIp(_)) && cannot_read && !a.have_read.contains(&seat) {
            return false;
        }
        !a.is_lost(seat) && !a.swap_troubles.contains_key(&seat) && !a.denied.contains(&(table.clone(), seat))
    }

    /// Why EC2 refuses `seat` this swap, if it does.
    fn refusal(&self, seat: usize, swap: &RouteSwap) -> Option<CloudError> {
        let (table, action) = (&swap.route.resource(), swap.action.api_name());
        let mut a = self.lock();
        if table_of(&swap.route).is_some_and(|table| a.deleted.contains(table)) {
            a.faults.not_found += 1;
            let (code, message) = ("InvalidRouteTableID.NotFound".to_owned(), table.to_string());
            return Some(CloudError::NotFound { action, code, message });
        }
        let is_refused = a.refused_targets.contains(swap.eni.as_str());
        if is_refused {
            self.referee.count("swap to a refused target");
        }
        if is_refused && !swap.route.is_elastic() {
            return Some(error(action, "InvalidParameterValue"));
        }
        if !is_refused && !a.denied.contains(&(table.clone(), seat)) {
            return None;
        }
        a.faults.denied += 1;
        let (resource, message) = (table.to_string(), "the policy does not list it".to_owned());
        Some(CloudError::Unauthorized { action, resource, message })
    }

    /// Changes one route, either for a member's call or as a manual change.
    pub fn set(&self, route: &RouteKey, eni: &EniId) {
        let mut a = self.lock();
        if route.id() == SPARE_TABLE {
            a.spare_target = ObservedRoute::Active(Some(eni.clone()));
            return;
        }
        let before = a.routes.clone();
        a.past.push_back((true_now(), before));
        while a.past.len() > HISTORY_LENGTH {
            a.past.pop_front();
        }
        let target = ObservedRoute::Active(Some(eni.clone()));
        if a.routes.insert(route.clone(), target.clone()).as_ref() != Some(&target) {
            let (least, most) = a.route_lag.clone().into_inner();
            let lag = if route.is_elastic() {
                Duration::from_millis(a.rng.random_range(ASSOCIATION_LAG_MS))
            } else if most.is_zero() {
                most
            } else {
                a.rng.random_range(least..=most)
            };
            let earlier = a.coming.iter().filter(|(_, other, _)| other == route).map(|(at, ..)| *at);
            let at = earlier.fold(true_now() + lag, Duration::max);
            a.coming.push((at, route.clone(), target));
            a.changes += 1;
            a.changed_at = true_now();
        }
        drop(a);
        self.referee.set_route(route, eni);
    }

    /// Creates the client for a new process on `seat`.
    pub fn client(&self, seat: usize, attempt_timeout: Duration) -> SimCloud {
        self.lock().have_read.remove(&seat);
        SimCloud { ec2: self.clone(), seat, attempt_timeout }
    }

    fn throttles(&self) -> bool {
        let mut a = self.lock();
        let now = true_now();
        while a.bucket.0 < BURST && now.saturating_sub(a.bucket.1) >= REFILL {
            a.bucket.0 += 1;
            a.bucket.1 += REFILL;
        }
        if a.bucket.0 == BURST {
            a.bucket.1 = now;
        }
        let share = a.quality.throttles;
        let busy = a.rng.random_range(0..1000) < share;
        let empty = a.bucket.0 == 0 || busy;
        a.bucket.0 = a.bucket.0.saturating_sub(1);
        a.faults.throttled += u64::from(empty);
        empty
    }

    fn throttles_swap(&self, route: &RouteKey, epoch: Epoch) -> bool {
        if self.throttles() {
            return true;
        }
        let mut a = self.lock();
        let is_next = a.throttles_next > 0;
        a.throttles_next -= usize::from(is_next);
        let is_first =
            a.read_trouble == Some(ReadTrouble::Throttled) && a.throttled_once.insert((route.clone(), epoch));
        a.faults.throttled += u64::from(is_next || is_first);
        is_next || is_first
    }

    fn swap_trouble(&self, seat: usize) -> Option<SwapTrouble> {
        self.lock().swap_troubles.get(&seat).copied()
    }

    fn fate(&self) -> Fate {
        let mut a = self.lock();
        a.faults.calls += 1;
        let w = a.quality;
        let mut dice = a.rng.random_range(0..1000_u32);
        let mut hit = |share: u32| {
            let is = dice < share;
            dice = dice.saturating_sub(share);
            is && share > 0
        };
        if hit(w.refuses) {
            a.faults.refused += 1;
            return Fate::Refused;
        }
        if hit(w.fails_after) {
            a.faults.failed_after += 1;
            return Fate::FailsAfter;
        }
        if hit(w.loses_answer) {
            a.faults.answers_lost += 1;
            return Fate::AnswerLost;
        }
        if hit(w.late) {
            a.faults.late += 1;
            let (least, most) = w.late_ms;
            let ms = a.rng.random_range(least..=most);
            return Fate::Late(Duration::from_millis(ms));
        }
        Fate::Done
    }

    fn one_way(&self) -> Duration {
        let mut a = self.lock();
        let (least, most) = a.quality.latency_us;
        Duration::from_micros(a.rng.random_range(least..=most))
    }

    fn connect_time(&self) -> Duration {
        let mut a = self.lock();
        let most = a.quality.connect_us;
        Duration::from_micros(a.rng.random_range(0..=most))
    }

    /// The routes that a read returns, which may be stale.
    fn seen(&self) -> ObservedRouteMap {
        let mut a = self.lock();
        let most = a.quality.lag_ms;
        let mut lag = Duration::from_millis(a.rng.random_range(0..=most));
        if let Some(ReadTrouble::Stale(by)) = a.read_trouble {
            lag = by;
        }
        let then = true_now().saturating_sub(lag);
        // The first change after `then` has stored the routes as they were at that time.
        let old = a.past.iter().find(|(at, _)| *at > then).map(|(_, routes)| routes.clone());
        a.faults.stale_reads += u64::from(old.is_some());
        if old.is_some() && a.read_trouble.is_some() {
            self.referee.count("read stale for long");
        }
        old.unwrap_or_else(|| a.routes.clone())
    }

    async fn execute(self, swap: RouteSwap, after: Duration, sent: Sent) {
        self.lock().held += 1;
        Simulation::sleep(after).await;
        self.lock().held -= 1;
        self.referee.executed(&sent);
        let misleads = self.referee.misleads(&swap, self.lock().routes.get(&swap.route));
        self.lock().faults.misled += u64::from(misleads);
        if swap.route.is_elastic() {
            self.lock().associated_at.insert(swap.route.clone(), true_now());
        }
        self.set(&swap.route, &swap.eni);
    }

    /// Reports an association to the referee at the moment when it is sent.
    fn association_leaves(&self, seat: usize, swap: &RouteSwap, epoch: Epoch) {
        let private_ip = if let RouteSwapAction::Associate(ip) = swap.action { Some(ip) } else { None };
        let displaces = self.has_foreign_ip_on(&RouteDestination { eni: swap.eni.clone(), private_ip });
        let is_right =
            self.lock().routes.get(&swap.route) == Some(&ObservedRoute::Active(Some(swap.eni.clone())));
        let has_news = self
            .lock()
            .shown
            .get_mut(&(seat, swap.route.clone()))
            .is_some_and(|(_, has_changed)| std::mem::take(has_changed));
        self.referee.see(&Observation::Associates { swap, epoch, is_right, displaces, has_news });
    }
}

/// Whether a member reaches EC2.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    Yes,
    No,
}

enum Fate {
    Done,
    Refused,
    FailsAfter,
    AnswerLost,
    Late(Duration),
}

/// One member's client.
pub struct SimCloud {
    ec2: Ec2,
    seat: usize,
    attempt_timeout: Duration,
}

/// A call counts as slow if its one-way latency exceeds this.
const SLOW_ONE_WAY: Duration = Duration::from_millis(50);

const SWAP: &str = "ReplaceRoute";
const READ: &str = "DescribeRouteTables";

/// Shuts an attempt's fence however the attempt ends, as the shipped client does.
struct ShutOnDrop {
    fence: Arc<AttemptFence>,
    ec2: Ec2,
    caller: SimulatedHost,
    number: u64,
    ended: bool,
}

impl Drop for ShutOnDrop {
    fn drop(&mut self) {
        let nothing_left = self.fence.shut();
        self.ec2.referee.attempt_ends(self.number);
        if nothing_left && !self.ended && !self.caller.is_dead() {
            self.ec2.lock().faults.dropped += 1;
        }
    }
}

impl SimCloud {
    fn timed_out(&self, action: &'static str) -> CloudError {
        let ms = millis(self.attempt_timeout);
        CloudError::Timeout { action, ms }
    }

    async fn reached(&self) {
        if self.ec2.lock().is_lost(self.seat) {
            self.ec2.referee.count("call without a path to EC2");
            let () = pending().await;
        }
    }

    async fn attempt(
        &self,
        number: u64,
        swap: &RouteSwap,
        permit: Permit,
        gate: &Arc<Gate>,
        fence: &AttemptFence,
    ) -> SwapOutcome {
        let began = clock::now();
        runtime::sleep(self.ec2.connect_time()).await;
        self.reached().await;
        if let Err(error) = fence.pass() {
            return match error.downcast::<GateRefusalReason>() {
                Ok(why) => {
                    self.ec2.lock().faults.fenced += 1;
                    SwapOutcome::Fenced(*why)
                }
                Err(_) => SwapOutcome::Refused(self.timed_out(SWAP)),
            };
        }
        let sent = self.ec2.referee.bytes_leave(self.seat, number, swap, permit, gate, began);
        if swap.route.is_elastic() {
            self.ec2.association_leaves(self.seat, swap, permit.epoch());
        }
        let there = self.ec2.one_way();
        if there > SLOW_ONE_WAY {
            self.ec2.lock().faults.slow += 1;
        }
        let run = |after| Simulation::spawn(self.ec2.clone().execute(swap.clone(), after, sent));
        if let Some(trouble) = self.ec2.swap_trouble(self.seat) {
            runtime::sleep(there * 2).await;
            return self.troubled_swap(trouble).await;
        }
        if self.ec2.throttles_swap(&swap.route, permit.epoch()) {
            runtime::sleep(there * 2).await;
            return SwapOutcome::Refused(CloudError::Throttled { action: SWAP });
        }
        if let Some(refusal) = self.ec2.refusal(self.seat, swap) {
            runtime::sleep(there * 2).await;
            return SwapOutcome::Refused(refusal);
        }
        let outcome = match self.ec2.fate() {
            Fate::Done => {
                run(there);
                SwapOutcome::Done { request_id: Some(format!("req-{}", sent.serial)) }
            }
            Fate::Refused => SwapOutcome::Refused(error(SWAP, "InvalidParameterValue")),
            Fate::FailsAfter => {
                run(there);
                SwapOutcome::Unknown(error(SWAP, "InternalError"))
            }
            Fate::AnswerLost => {
                run(there);
                return pending().await;
            }
            Fate::Late(by) => {
                run(there + by);
                return pending().await;
            }
        };
        runtime::sleep(there + self.ec2.one_way()).await;
        outcome
    }
}

impl SimCloud {
    async fn troubled_swap(&self, trouble: SwapTrouble) -> SwapOutcome {
        let (kind, outcome) = match trouble {
            SwapTrouble::Unavailable => {
                ("swap answered with 503", Some(SwapOutcome::Unknown(error(SWAP, "Unavailable"))))
            }
            SwapTrouble::InvalidParameter => {
                ("swap rejected as invalid", Some(SwapOutcome::Refused(error(SWAP, "InvalidParameterValue"))))
            }
            SwapTrouble::Timeout => ("swap never answered", None),
            SwapTrouble::NotApplied => {
                ("swap accepted, not applied", Some(SwapOutcome::Done { request_id: None }))
            }
        };
        self.ec2.referee.count(kind);
        match outcome {
            Some(outcome) => outcome,
            None => pending().await,
        }
    }

    /// Returns the error that a lasting trouble causes for a read, if any.
    async fn troubled_read(&self) -> Option<CloudError> {
        let trouble = self.ec2.lock().read_trouble;
        match trouble {
            _ if self.is_unavailable() => Some(error(READ, "Unavailable")),
            Some(ReadTrouble::Throttled) => {
                self.ec2.referee.count("read throttled");
                Some(CloudError::Throttled { action: READ })
            }
            Some(ReadTrouble::Slow) => {
                self.ec2.referee.count("read too slow");
                pending().await
            }
            Some(ReadTrouble::Stale(_) | ReadTrouble::WithoutAddresses) | None => None,
        }
    }

    fn is_unavailable(&self) -> bool {
        self.ec2.swap_trouble(self.seat) == Some(SwapTrouble::Unavailable)
    }
}

fn error(action: &'static str, code: &str) -> CloudError {
    CloudError::Other { action, code: code.into(), message: String::new() }
}

/// The number of pages in a long read. Each page fits into the attempt timeout, but together they exceed three
/// timeouts.
const PAGES: usize = 5;

impl SimCloud {
    /// Reads one page. If there are several `pages`, each takes most of the attempt timeout.
    async fn page(&self, pages: usize) -> Result<ObservedRouteMap, CloudError> {
        let read = async {
            self.reached().await;
            if pages > 1 {
                runtime::sleep(self.attempt_timeout * 4 / 5).await;
            }
            runtime::sleep(self.ec2.one_way()).await;
            let routes = self.troubled_read().await.map_or_else(|| Ok(self.ec2.seen()), Err);
            runtime::sleep(self.ec2.one_way()).await;
            routes
        };
        runtime::timeout(self.attempt_timeout, read).await.map_err(|_| self.timed_out(READ))?
    }
}

impl Cloud for SimCloud {
    async fn read_routes(&self, _: &[EniId], _: Ec2RequestStamp) -> Result<ObservedRoutes, CloudError> {
        let mut tables = self.ec2.lock().tables.clone();
        let pages = if self.ec2.lock().many_pages { PAGES } else { 1 };
        let mut routes = ObservedRouteMap::new();
        for page in 0..pages {
            // Each page shows its tables as they are when it is read.
            let seen = self.page(pages).await?;
            let page_of = |route: &RouteKey| match table_of(route) {
                Some(table) => tables.iter().position(|t| t == table).map(|at| at % pages),
                None => Some(0),
            };
            routes.extend(seen.into_iter().filter(|(route, _)| page_of(route) == Some(page)));
        }
        self.ec2.lock().faults.long_reads += u64::from(pages > 1);
        let lacks_addresses = self.ec2.lock().read_trouble == Some(ReadTrouble::WithoutAddresses);
        if lacks_addresses {
            self.ec2.referee.count("read without addresses");
        }
        routes.retain(|route, _| !(lacks_addresses && route.is_elastic()));
        let elastic_ip_error = lacks_addresses.then(|| error("DescribeAddresses", "Unavailable").explain());
        self.ec2.record_read(self.seat, &routes);
        self.ec2.lock().have_read.insert(self.seat);
        self.ec2.referee.has_read(self.seat, &routes);
        if self.ec2.lock().spare_listed_by.contains(&self.seat) {
            tables.extend(table_of(&spare_route()).cloned());
            routes.insert(spare_route(), self.ec2.spare_target());
        }
        let absent = self.ec2.lock().deleted.clone();
        let mut observed =
            ObservedRoutes { routes, tables, absent, elastic_ip_error, ..ObservedRoutes::default() };
        if observed.routes.keys().any(RouteKey::is_elastic) {
            let all = elastic_ips::described(&observed.routes, self.ec2.lock().foreign_ip.clone());
            observed.set_elastic_ips(
                &elastic_ips::ELASTIC_IPS.map(|id| id.parse().expect("an allocation's id")),
                all,
            );
        }
        Ok(observed)
    }

    async fn read_zones(&self, _: Ec2RequestStamp) -> Result<SubnetZones, CloudError> {
        self.page(1).await?;
        let account = self.ec2.lock();
        let mut subnets = account.subnets.clone();
        if account.spare_listed_by.contains(&self.seat) {
            // The spare table gets the same zones as the second route table.
            let zones = subnets.values().nth(1).cloned().unwrap_or_default();
            subnets.insert(SPARE_TABLE.parse().expect("a table's id"), zones);
        }
        Ok(subnets)
    }

    async fn swap(&self, swap: RouteSwap, permit: Permit, gate: Arc<Gate>) -> SwapOutcome {
        let fence = Arc::new(AttemptFence::new(permit, Arc::clone(&gate)));
        let caller = SimulatedHost::current().expect("a member calls");
        let number = self.ec2.referee.attempt_begins(self.seat, permit, self.attempt_timeout);
        self.ec2.referee.see(&Observation::Attempts { swap: &swap, epoch: permit.epoch() });
        let ec2 = self.ec2.clone();
        let mut shut = ShutOnDrop { fence: Arc::clone(&fence), ec2, caller, number, ended: false };
        let attempt = self.attempt(number, &swap, permit, &gate, &fence);
        let outcome = runtime::timeout(self.attempt_timeout, attempt).await;
        shut.ended = true;
        if swap.route.is_elastic() && matches!(outcome, Ok(SwapOutcome::Done { .. })) {
            self.ec2.referee.see(&Observation::Associated { swap: &swap, epoch: permit.epoch() });
        }
        match outcome {
            Ok(outcome) => outcome,
            Err(_) if fence.shut() => SwapOutcome::Refused(self.timed_out(SWAP)),
            Err(_) => SwapOutcome::Unknown(self.timed_out(SWAP)),
        }
    }

    async fn dry_run(&self, swap: RouteSwap, _: Ec2RequestStamp) -> Result<(), CloudError> {
        let ask = async {
            self.reached().await;
            runtime::sleep(self.ec2.one_way()).await;
            let throttled = self.ec2.throttles();
            runtime::sleep(self.ec2.one_way()).await;
            throttled
        };
        match runtime::timeout(self.attempt_timeout, ask).await {
            Ok(_) if self.is_unavailable() => Err(error(SWAP, "Unavailable")),
            Ok(true) => Err(CloudError::Throttled { action: SWAP }),
            Ok(false) => self.ec2.refusal(self.seat, &swap).map_or(Ok(()), Err),
            Err(_) => Err(self.timed_out(SWAP)),
        }
    }
}

/// Builds a route for every VIP in every table, all pointing at `eni`.
pub fn routes(tables: &[&str], vips: &[&str], eni: &str) -> ObservedRouteMap {
    let target = || ObservedRoute::Active(Some(eni.parse().expect("an ENI's id")));
    let each = tables.iter().flat_map(|table| vips.iter().map(|vip| route(table, vip)));
    each.map(|route| (route, target())).collect()
}

pub fn route(table: &str, vip: &str) -> RouteKey {
    RouteKey::Overlay { table: table.parse().expect("a table's id"), vip: vip.parse().expect("a VIP") }
}

pub fn table_of(route: &RouteKey) -> Option<&RouteTableId> {
    match route {
        RouteKey::Overlay { table, .. } => Some(table),
        RouteKey::Elastic { .. } => None,
    }
}
