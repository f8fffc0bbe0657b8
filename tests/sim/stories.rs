//! What a run is to show, from a group that forms to its end.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt as _;
use vipd_api::proto;
use vipd_model::{Observed, RouteMap, Routing};
use vipd_runtime::simulated::{Simulation, true_now};

use crate::budget::{self, Class};
use crate::chaos::{Act, Cut, Schedule, What};
use crate::conditions::{LastFault, Trouble};
use crate::disk::Unsaved;
use crate::ec2::Ec2Weather;
use crate::gray::SHORT_REST;
use crate::harm::NO_HARM;
use crate::invariants::associated_once::READ_LAG;
use crate::judge::SERVED;
use crate::losses::READ_TAKES;
use crate::seat::{TABLES, eni, seat_behind};
use crate::world::{LOOK_EVERY, Plan, World};

/// A property's name, and how it was broken.
pub type Broken = (&'static str, String);

/// The course of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Notice {
    /// Safety: faults, whatever they do. Liveness: all is healed; one owner, and route = owner =
    /// address; then nothing moves; a route changed by hand is right within R; the owner dies, and
    /// another owns within B.
    Healing,
    /// The same, but the run ends as soon as route = owner = address.
    HealingOnly,
    /// As `Healing`; and a route changed by hand soon after that other's claim is right within R of fast reading.
    HealingThenByHand,
    /// The same, but that the owner dies with a call in the air that is executed ten minutes late: for so long
    /// the next one reads fast.
    HealingThenLate,
    /// The faults change nothing: the same owner in the same term.
    Unmoved,
    /// One member is drained, then the owner dies: the third owns, whichever of the two is elected.
    Drained,
    /// While a round trip exceeds the timings nobody owns; one owner within 5 s of healing, and the terms have not
    /// run away.
    Lossy,
    /// A call that the owner's predecessor made is executed ten minutes late.
    LateCall,
    /// The VIP moves only as planned (`moves.rs`).
    Moves,
    /// One fault that leaves the routed host alive (`forwarding.rs`).
    Forwarding(crate::forwarding::Fault),
    /// A promise of zonal routing (`zonal.rs`).
    Zonal(crate::zonal::Story),
    /// A trouble in which a move may harm (`needless_moves.rs`).
    Needless(crate::needless_moves::Story),
    /// A cell of the table of routine work (`routine/`).
    Routine(crate::routine::Cell),
    /// These six are in `elastic.rs`.
    FailbackSpreads,
    MovedByHand,
    ReadsLagThenFail,
    AssociationsLag,
    OwnerCannotRead,
    ForeignIp,
    /// In these two, the leader changes while an emptied member waits to join (`members.rs`).
    ElectionDuringJoin,
    RestartDuringJoin,
    /// These five are in `choice.rs`.
    Pauses,
    OnlyOneServes,
    HostIsLost,
    FollowerIsDenied,
    OwnerLacksEc2,
    /// These three are in `upkeep.rs`.
    OwnerRestarts,
    ReadsAreOutdated,
    TableIsDeleted,
    /// These seven are in `gray/findings.rs`.
    ThereAndBack,
    FailbacksFail,
    TransferFails,
    OwnerReboots,
    OwnerIsDeposed,
    DiskHangs,
    SlowRoundTrips,
}

/// How the owner is lost in the end, without a word.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Death {
    /// Its process ends, which its lifelines tell.
    Process,
    /// Its host's power is gone, which nothing tells.
    Power,
    /// It does nothing any more, and its connections stay.
    Frozen,
    /// No member reaches it any more, nor it them. It reaches EC2.
    CutOff,
}

/// What the owner's loss came to.
#[derive(Clone, Copy, Debug)]
pub struct Failover {
    pub death: Death,
    /// To the last route.
    pub took: Duration,
    /// One, and one more for each vote that was split.
    pub elections: u32,
}

/// Two that ask within a round trip of each other split the vote, and draw anew when they ask again: a few times in a
/// hundred each, so that more in a row are no chance.
pub const ELECTIONS_MAX: u32 = 5;

impl Death {
    pub const ALL: [Self; 4] = [Self::Process, Self::Power, Self::Frozen, Self::CutOff];

    /// From when to when a failover is timed.
    pub fn told(self) -> &'static str {
        match self {
            Self::Process => "the death of the owner's process to the last route",
            Self::Power => "its host's loss of power to the last route",
            Self::Frozen => "its process's freezing to the last route",
            Self::CutOff => "its being cut off from the members to the last route",
        }
    }
}

/// How long the probes may need to tell a lost host from one whose HAProxy still serves.
pub const PROBES_TAKE: Duration = Duration::from_millis(500);

/// Within so long of a claim reading is fast (FENCING.md, F-c).
const FAST: Duration = Duration::from_secs(15);

/// A new incarnation is added once the old has been silent for 10 s. It may have to give up a request to each of the
/// others first, for 3 s each, and a learner has to catch up.
const HEALS_WITHIN: Duration = Duration::from_secs(20);

/// Members tell each other about themselves once a second.
const HEARD_OF: Duration = Duration::from_secs(2);

/// Operators wait so long for what they ask for at most, here, and for the leader's answer a second longer.
const ASKED_FOR: Duration = Duration::from_secs(5);

/// How long nothing may move. It exceeds `policy.min_hold_s` and `reconcile_s`, for which a needless move might wait.
const CALM: Duration = Duration::from_secs(12);

/// So long after the last answer in time no lease is left, and no entry on its way: three of the longest leases.
const LEASES_OVER: Duration = Duration::from_millis(900);

/// R while reading is fast: 2 s, two round trips, and an intent through the log.
const R: Duration = Duration::from_millis(2_100);

/// R later: `reconcile_s` more.
const R_SLOW: Duration = Duration::from_millis(12_100);

/// How late a held call is executed, one of them. EC2 takes a signature for 15 minutes.
const LATE_S: [u64; 8] = [30, 30, 60, 60, 90, 90, 120, 600];

impl World {
    /// Forms the group and tells the story. Its failover, if there was one. If it ends badly, the transcript gets each
    /// member's status as well.
    pub async fn tell(&mut self, plan: &Plan) -> Result<Option<Failover>, Broken> {
        let outcome = self.story(plan).await;
        if outcome.is_err() || !self.around.referee.violations().is_empty() {
            self.members_report().await;
        }
        outcome
    }

    async fn members_report(&self) {
        for living in self.seats.iter().filter_map(|seat| seat.living.as_ref()) {
            let handler = living.handler.clone();
            let status = living.host.run(async move { handler.status(true).await });
            // A frozen member does not answer.
            let Ok(Ok(Ok(status))) = Simulation::timeout(Duration::from_secs(1), status).await else {
                continue;
            };
            let proto::Status { seen_by, state, problems, warnings, waiting, .. } = status;
            let words = format!("{seen_by} reports {state}: {problems:?} {warnings:?} {waiting:?}");
            self.around.referee.say(&words);
        }
    }

    async fn story(&mut self, plan: &Plan) -> Result<Option<Failover>, Broken> {
        self.around.referee.say(&format!("{:?}", self.conditions));
        for seat in &mut self.seats[..plan.seats] {
            seat.start(&self.around);
        }
        self.until_healed(Duration::from_secs(15)).await.map_err(|e| ("a group forms", e))?;
        match plan.story {
            Notice::HealingOnly => self.suffer_and_heal(plan).await.map(|()| None),
            Notice::Healing => {
                self.healing(plan).await?;
                self.owner_dies().await.map(|(failover, _)| Some(failover))
            }
            Notice::HealingThenByHand => {
                self.healing(plan).await?;
                let (failover, claimed) = self.owner_dies().await?;
                self.by_hand(claimed).await.map(|()| Some(failover))
            }
            Notice::HealingThenLate => {
                self.healing(plan).await?;
                *self.faults.entry("read fast for ten minutes").or_default() += 1;
                self.late_call(600).await.map(|()| None)
            }
            Notice::Unmoved => self.unmoved(plan).await.map(|()| None),
            Notice::Drained => self.drained().await.map(|()| None),
            Notice::Lossy => self.lossy(plan).await.map(|()| None),
            Notice::Moves => self.moves().await.map(|()| None),
            Notice::Forwarding(fault) => self.forwards_after(fault).await.map(|()| None),
            Notice::Zonal(story) => self.zonal(story).await,
            Notice::Needless(story) => self.needless(story).await.map(|()| None),
            Notice::Routine(cell) => self.routine(cell).await.map(|()| None),
            Notice::AssociationsLag => self.associations_lag().await.map(|()| None),
            Notice::OwnerCannotRead => self.owner_cannot_read().await.map(|()| None),
            Notice::ElectionDuringJoin => self.election_during_join().await.map(|()| None),
            Notice::RestartDuringJoin => self.restart_during_join().await.map(|()| None),
            Notice::FailbackSpreads => self.failback_spreads().await.map(|()| None),
            Notice::MovedByHand => self.moved_by_hand().await.map(|()| None),
            Notice::ReadsLagThenFail => self.reads_lag_then_fail().await.map(|()| None),
            Notice::ForeignIp => self.foreign_ip().await.map(|()| None),
            Notice::Pauses => self.pauses().await.map(|()| None),
            Notice::OnlyOneServes => self.only_one_serves().await.map(|()| None),
            Notice::HostIsLost => self.host_is_lost().await.map(|()| None),
            Notice::FollowerIsDenied => self.follower_is_denied().await.map(Some),
            Notice::OwnerLacksEc2 => self.owner_lacks_ec2().await.map(|()| None),
            Notice::OwnerRestarts => self.owner_restarts().await.map(|()| None),
            Notice::ReadsAreOutdated => self.reads_are_outdated().await.map(|()| None),
            Notice::TableIsDeleted => self.table_is_deleted().await.map(|()| None),
            Notice::TransferFails => self.transfer_fails().await.map(|()| None),
            Notice::FailbacksFail => self.failbacks_fail().await.map(|()| None),
            Notice::ThereAndBack => self.there_and_back().await.map(|()| None),
            Notice::OwnerReboots => self.owner_reboots().await.map(|()| None),
            Notice::OwnerIsDeposed => self.owner_is_deposed().await.map(|()| None),
            Notice::DiskHangs => self.disk_hangs().await.map(|()| None),
            Notice::SlowRoundTrips => self.slow_round_trips().await.map(|()| None),
            Notice::LateCall => {
                let late_s = LATE_S[self.rng.random_range(0..LATE_S.len())];
                self.late_call(late_s).await.map(|()| None)
            }
        }
    }

    async fn suffer(&mut self, plan: &Plan) {
        let (from, to) = (true_now(), true_now() + plan.safety);
        self.schedule = (plan.faults)(&mut self.rng, plan.seats + plan.newcomers, from, to);
        self.conditions.begin(&mut self.rng, from, to, &mut self.schedule);
        self.pass(to).await;
    }

    async fn suffer_and_heal(&mut self, plan: &Plan) -> Result<(), Broken> {
        self.suffer(plan).await;
        if !self.conditions.troubles.is_empty() {
            self.serve_in_trouble().await?;
        }
        self.heal();
        let began = true_now();
        self.whole("after healing route = owner = address").await?;
        self.healing = Some(true_now() - began);
        if let Some(seat) = self.conditions.restored {
            self.disk_is_put_back(seat).await?;
        }
        if let Some(scenario) = self.conditions.gray.clone() {
            self.gray_failure(&scenario).await?;
        }
        Ok(())
    }

    async fn healing(&mut self, plan: &Plan) -> Result<(), Broken> {
        self.suffer_and_heal(plan).await?;
        // Whatever operators asked for last is over, and whatever EC2 still holds back lands and is repaired.
        self.pass(true_now() + ASKED_FOR).await;
        while self.around.ec2.holds_back() {
            self.pass(true_now() + Duration::from_millis(100)).await;
        }
        self.whole("a late write is repaired").await?;
        self.around.referee.calm();
        self.pass(true_now() + CALM).await;
        self.healed().map_err(|e| ("in calm nothing moves", e))?;
        let before = self.around.ec2.routes();
        let within = self.misdirect_a_route(R_SLOW);
        if self.has_server_for_moved_address(&before) {
            return self.assignment_follows(within).await;
        }
        let repaired = self.until_healed(within).await;
        repaired.map_err(|e| ("a wrong route is right again within R", e))?;
        self.around.referee.stir();
        Ok(())
    }

    /// The assignment has to follow an Elastic IP that was moved by hand. No route and no leadership may change for it.
    async fn assignment_follows(&mut self, within: Duration) -> Result<(), Broken> {
        let state = |world: &Self| (world.around.ec2.changes(), world.around.referee.newest_term());
        let before = state(self);
        self.around.referee.stir();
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
        let server = seat_behind(&self.around.ec2.routes()[&route]).expect("a route to a member");
        let seat = (server + 1) % self.seats.len();
        self.act(Act::RouteByHand { table, seat });
        if !self.has_haproxy(&self.seats[seat]) {
            return within;
        }
        let shown = self.around.ec2.associated_at(&route).map(|at| at + READ_LAG + R);
        within.max(shown.unwrap_or_default().saturating_sub(true_now()))
    }

    /// The faults end, what is to outlast them goes on, and the clients are served: before the last fault, and after it.
    async fn serve_in_trouble(&mut self) -> Result<(), Broken> {
        self.end_faults();
        // What was ordered without a quorum may be carried out only now.
        self.pass(true_now() + ASKED_FOR).await;
        self.lift_orders().await?;
        // An emptied member has no vote before it is taken in: to lose another would cost the quorum.
        self.until_all_vote().await?;
        for trouble in self.conditions.troubles.clone().into_iter().filter(Trouble::begins_late) {
            self.act(Act::Begin(trouble));
        }
        let faults = self.conditions.lasting_faults().expect("troubles");
        if faults.class == Class::Many {
            self.pass(true_now() + SHORT_REST).await;
            return Ok(());
        }
        self.until_served_within(budget::SERVED_WITHIN).await?;
        self.pass(true_now() + self.conditions.known_for).await;
        self.until_packets_follow().await;
        let owner = self.until_owned().await?;
        let (victim, began) = (self.victim(owner), true_now());
        self.begin_metering();
        self.deal(self.conditions.last, victim);
        self.until_served_within(budget::SERVED_WITHIN).await?;
        self.served_after = Some(true_now() - began);
        if self.conditions.last == LastFault::Power {
            // Without the address, which a denied route may still lead to.
            self.act(Act::Start { seat: victim });
        }
        self.comes_to_rest(SHORT_REST, budget::SERVED_WITHIN).await?;
        let reads_are_slow = self.conditions.troubles.contains(&Trouble::ManyPages);
        let delay = READ_TAKES * u32::from(reads_are_slow && self.around.setup.elastic_ips > 0);
        self.end_metering(&faults, self.conditions.last, delay)
    }

    /// A member has a claim and a lease, whatever goes on to be wrong. If none could serve, any leader will do.
    async fn until_owned(&mut self) -> Result<usize, Broken> {
        let end = true_now() + HEALS_WITHIN;
        loop {
            let owner = if self.could_serve_without(None) { self.permitted() } else { self.owner() };
            if let Some(owner) = owner {
                return Ok(owner);
            }
            if true_now() >= end {
                return Err(("somebody owns the VIP", format!("not within {HEALS_WITHIN:?}")));
            }
            self.pass(true_now() + Duration::from_millis(10)).await;
        }
    }

    /// Waits until operators' requests, stops of daemons and the calls that EC2 holds back have all ended.
    pub async fn until_quiet(&mut self) {
        // A daemon that was told to stop exits within 12 s.
        let end = true_now() + HEALS_WITHIN;
        let is_busy = |world: &Self| {
            Arc::strong_count(&world.requests) > 1
                || world.around.ec2.holds_back()
                || world.seats.iter().any(|seat| seat.is_stopping())
        };
        while is_busy(self) && true_now() < end {
            self.pass(true_now() + Duration::from_millis(100)).await;
        }
    }

    /// Waits until an emptied member votes again.
    pub async fn until_all_vote(&mut self) -> Result<(), Broken> {
        self.until_rejoined("an emptied member votes again", Self::all_vote).await
    }

    /// When the owner's process started. It cannot know for how long an old directory was silent before that, and a stop
    /// that was ordered during the faults can delay the start by ten seconds.
    fn owner_started(&self) -> Duration {
        let living = self.owner().and_then(|seat| self.seats[seat].living.as_ref());
        living.map(|living| living.started).unwrap_or_default()
    }

    async fn until_rejoined(
        &mut self,
        property: &'static str,
        is_done: impl Fn(&Self) -> bool,
    ) -> Result<(), Broken> {
        let began = true_now();
        while !is_done(self) {
            if true_now() >= began.max(self.owner_started()).min(began + HEALS_WITHIN) + HEALS_WITHIN {
                return Err((property, format!("not within {HEALS_WITHIN:?}")));
            }
            self.pass(true_now() + Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// An older copy takes the place of a member's disk while it is down. It has forgotten what it voted and acknowledged,
    /// so that it begins again with an empty directory.
    async fn disk_is_put_back(&mut self, seat: usize) -> Result<(), Broken> {
        // The others know how much it has saved: they hear of it once a second.
        self.pass(true_now() + HEARD_OF).await;
        let old = self.around.referee.directories().get(&seat).copied();
        self.seats[seat].kill(&self.around, Unsaved::Lost);
        let is_older = self.seats[seat].disk.put_back();
        let down = Duration::from_millis(self.rng.random_range(1..2_000));
        self.pass(true_now() + down).await;
        self.act(Act::Start { seat });
        if !is_older {
            return Ok(());
        }
        *self.faults.entry("older copy of a disk").or_default() += 1;
        let has_started_over =
            |w: &Self| w.around.referee.directories().get(&seat).copied() != old && w.all_vote();
        self.until_rejoined("an older copy of a disk starts over", has_started_over).await?;
        self.whole("after healing route = owner = address").await
    }

    /// Operators put right what they ordered, and the group heals. What they had asked of the membership before may be
    /// done only then: once more.
    pub async fn whole(&mut self, property: &'static str) -> Result<(), Broken> {
        let mut again = 2;
        loop {
            self.lift_orders().await?;
            self.settle_members().await?;
            let began = true_now();
            match self.until_healed(HEALS_WITHIN).await {
                Ok(_) => match self.until_home().await {
                    Err(_) if again > 0 && !self.is_whole() => again -= 1,
                    outcome => return outcome.map(drop),
                },
                Err(_) if again > 0 && !self.is_whole() => again -= 1,
                // A group that has just restarted shows its pause only once it has applied its log.
                Err(_) if again > 0 && self.members().iter().any(|m| m.applied.ledger.paused.is_some()) => {
                    again -= 1
                }
                Err(_) if again > 0 && !self.all_vote() && self.owner_started() > began => {
                    again = 0;
                    let left = (self.owner_started() + HEALS_WITHIN).saturating_sub(true_now());
                    self.until_healed(left).await.map_err(|why| (property, why))?;
                }
                Err(why) => return Err((property, why)),
            }
        }
    }

    /// How another came to own, and when that was.
    async fn owner_dies(&mut self) -> Result<(Failover, Duration), Broken> {
        let death = Death::ALL[self.rng.random_range(0..Death::ALL.len())];
        let failover = self.fails_over(death).await?;
        Ok((failover, true_now()))
    }

    /// Soon after a claim, while reading is fast whatever the ledger says.
    async fn by_hand(&mut self, claimed: Duration) -> Result<(), Broken> {
        let broken = "a wrong route is right again within R of fast reading";
        let routes = self.around.ec2.routes();
        if self.permitted().is_none() {
            return Err((broken, "nobody owns".to_owned()));
        }
        let most = (FAST - R) / 2;
        let wait = Duration::from_millis(self.rng.random_range(1_000..=most.as_millis() as u64));
        self.pass(claimed + wait).await;
        let (changed, within) = (true_now(), self.misdirect_a_route(R));
        *self.faults.entry("route changed by hand, read fast").or_default() += 1;
        if self.has_server_for_moved_address(&routes) {
            // A new owner believes such a read only once it cannot lag behind the calls of the previous owner.
            self.pass((changed + within).max(claimed + READ_LAG) + R).await;
            return self.elastic_ips_match_the_ledger().map_err(|e| (broken, e));
        }
        let took = self.routes_are(changed, |now| *now == routes).await.map_err(|e| (broken, e))?;
        if took > within { Err((broken, format!("{took:?}, {wait:?} after the claim"))) } else { Ok(()) }
    }

    /// Checks that each Elastic IP is at its server, according to the owner's ledger. Other members may be down.
    fn elastic_ips_match_the_ledger(&self) -> Result<(), String> {
        let owner = self.permitted().and_then(|owner| self.around.referee.member(owner));
        let (applied, _) = owner.ok_or("nobody owns")?;
        for (route, seen) in self.around.ec2.routes().into_iter().filter(|(route, _)| route.is_elastic()) {
            let server = applied.ledger.server_of(&route.resource());
            if seat_behind(&seen) != server.and_then(|name| self.seat_of(name.as_str())) {
                return Err(format!("{route} is {seen:?}, its server is {server:?}"));
            }
        }
        Ok(())
    }

    /// Whether an Elastic IP has moved since `before` to a member that may keep it, which needs zonal routing without failback.
    fn has_server_for_moved_address(&self, before: &RouteMap) -> bool {
        let routes = self.around.ec2.routes();
        let moved =
            routes.iter().filter(|(route, seen)| route.is_elastic() && before.get(*route) != Some(*seen));
        let is_fit = |seat: usize| {
            self.members().iter().any(|member| member.eni == eni(seat))
                && self.around.setup.occupied != Some(seat)
        };
        let mut targets = moved.filter_map(|(_, seen)| seat_behind(seen));
        self.routing == Routing::Zonal
            && self.around.setup.preferred.is_none()
            && targets.any(|seat| is_fit(seat) && self.has_haproxy(&self.seats[seat]))
    }

    /// Operators take back what they ordered, asking one member after the other for as long as it takes.
    pub async fn lift_orders(&mut self) -> Result<(), Broken> {
        let end = true_now() + HEALS_WITHIN;
        for via in (0..self.seats.len()).cycle() {
            if self.take_orders_back(via) {
                break;
            }
            if true_now() >= end {
                return Err(("orders can be taken back", format!("not within {HEALS_WITHIN:?}")));
            }
            self.pass(true_now() + Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// B: the owner dies without a word.
    pub async fn fails_over(&mut self, death: Death) -> Result<Failover, Broken> {
        let broken = "another owns within B";
        let owner = self.healed().map_err(|e| (broken, e))?;
        let (died, term) = (true_now(), self.around.referee.newest_term());
        self.around.referee.say(&format!("the owner is lost: {death:?}"));
        match death {
            Death::Process => self.seats[owner].kill(&self.around, Unsaved::Kept),
            Death::Power => self.seats[owner].crash(&self.around, Unsaved::Lost),
            // Not by an act, which would count as a fault of the safety phase.
            Death::Frozen => self.each(owner, |living| living.host.freeze()),
            Death::CutOff => self.isolate_owner(Cut::Both),
        }
        let target = eni(owner);
        let count_here = |routes: &RouteMap, is_elastic: bool| {
            routes
                .iter()
                .filter(|(route, seen)| route.is_elastic() == is_elastic && points_at(seen, &target))
                .count()
        };
        let elastic_ips = count_here(&self.around.ec2.routes(), true);
        self.routes_are(died, |routes| count_here(routes, false) == 0).await.map_err(|e| (broken, e))?;
        // With zonal routing the owner may have had no route.
        while self.around.referee.owns(owner) && true_now() < died + HEALS_WITHIN {
            self.pass(true_now() + LOOK_EVERY).await;
        }
        let took = true_now() - died;
        // A member may have been in that term before, cut off.
        let elections = ((self.around.referee.newest_term() - term) as u32).max(1);
        let bound = self.failover_bound(elections);
        if took > bound || elections > ELECTIONS_MAX {
            let words = format!("{took:?} and {elections} elections after {death:?}, more than {bound:?}");
            return Err((broken, words));
        }
        if elastic_ips > 0 {
            self.pass(died + bound + PROBES_TAKE).await;
            let expected = if matches!(death, Death::Process | Death::Frozen) { elastic_ips } else { 0 };
            let found = count_here(&self.around.ec2.routes(), true);
            if found != expected {
                return Err((
                    broken,
                    format!("the owner has {found} of {elastic_ips} Elastic IPs after {death:?}"),
                ));
            }
        }
        Ok(Failover { death, took, elections })
    }

    /// How long since `from` until all routes are as wanted.
    async fn routes_are(
        &mut self,
        from: Duration,
        wanted: impl Fn(&RouteMap) -> bool,
    ) -> Result<Duration, String> {
        while true_now() < from + Duration::from_secs(20) {
            self.pass(true_now() + LOOK_EVERY).await;
            if wanted(&self.around.ec2.routes()) {
                return Ok(true_now() - from);
            }
        }
        Err("not within 20 s".to_owned())
    }

    async fn drained(&mut self) -> Result<(), Broken> {
        let broken = "a drained leader makes way";
        let owner = self.healed().map_err(|e| (broken, e))?;
        let count = self.seats.len();
        let drained = (owner + self.rng.random_range(1..count)) % count;
        let third = (0..count).find(|seat| ![owner, drained].contains(seat)).expect("a third");
        self.act(Act::Order { via: owner, what: What::Drain(drained) });
        let end = true_now() + Duration::from_secs(5);
        while !self.all_know_drained(drained) {
            if true_now() >= end {
                return Err((broken, "the order is not known everywhere".to_owned()));
            }
            self.pass(true_now() + LOOK_EVERY).await;
        }
        let died = true_now();
        self.seats[owner].kill(&self.around, Unsaved::Kept);
        let target = eni(third);
        let at_third = |routes: &RouteMap| routes.values().all(|seen| points_at(seen, &target));
        let took = self.routes_are(died, at_third).await.map_err(|e| (broken, e))?;
        // One election more, where the drained one wins the first.
        let bound = self.failover_bound(2) * 2;
        if took > bound {
            return Err((broken, format!("{took:?}, more than {bound:?}")));
        }
        self.heal();
        self.lift_orders().await?;
        let healed = self.until_healed(HEALS_WITHIN).await;
        healed.map(drop).map_err(|e| ("after healing route = owner = address", e))
    }

    async fn unmoved(&mut self, plan: &Plan) -> Result<(), Broken> {
        let (claims, term) = (self.around.referee.claims(), self.around.referee.newest_term());
        self.suffer(plan).await;
        let (claims_now, term_now) = (self.around.referee.claims(), self.around.referee.newest_term());
        if (claims_now, term_now) != (claims, term) {
            let words = format!("{} claims, term {term_now}; it was term {term}", claims_now - claims);
            return Err(("the faults move nothing", words));
        }
        // A group that is stuck moves nothing either. This one repairs a route while the faults go on.
        let owner = self.until_owned().await?;
        self.act(Act::RouteByHand { table: 0, seat: (owner + 1) % self.seats.len() });
        self.until_served().await?;
        self.heal();
        self.until_healed(HEALS_WITHIN).await.map_err(|e| ("after healing route = owner = address", e))?;
        Ok(())
    }

    async fn lossy(&mut self, plan: &Plan) -> Result<(), Broken> {
        let term = self.around.referee.newest_term();
        let (from, to) = (true_now(), true_now() + plan.safety);
        self.schedule = (plan.faults)(&mut self.rng, plan.seats, from, to);
        self.pass(from + LEASES_OVER).await;
        self.nobody_owns(to).await?;
        self.status_names_the_round_trip().await?;
        // One campaign a second and member would be running away.
        let climbed = self.around.referee.newest_term() - term;
        if climbed > plan.safety.as_secs() {
            return Err(("terms do not run away", format!("{climbed} in {:?}", plan.safety)));
        }
        self.heal();
        let healed = self.until_healed(Duration::from_secs(5)).await;
        healed.map_err(|e| ("one owner within 5 s of healing", e))?;
        // The group is not stuck: it fails over as fast as ever.
        self.pass(true_now() + HEARD_OF).await;
        self.fails_over(Death::Power).await.map(drop)
    }

    /// Nobody may call or take the address, and nobody claims. The last owner goes on serving.
    async fn nobody_owns(&mut self, until: Duration) -> Result<(), Broken> {
        let broken = "nobody owns where a round trip exceeds the timings";
        let claims = self.around.referee.claims();
        while true_now() < until {
            self.pass(true_now() + LOOK_EVERY).await;
            let open = (0..self.seats.len()).find_map(|seat| self.around.referee.open(seat));
            if let Some(permit) = open {
                return Err((broken, format!("{permit:?} is open")));
            }
            if !self.all_are_answered() {
                return Err((SERVED, "the last owner stops serving without a quorum".to_owned()));
            }
        }
        let claimed = self.around.referee.claims() - claims;
        if claimed > 0 { Err((broken, format!("{claimed} claims"))) } else { Ok(()) }
    }

    /// Each member that runs says that what it measures is more than its timings bear.
    async fn status_names_the_round_trip(&self) -> Result<(), Broken> {
        for living in self.seats.iter().filter_map(|seat| seat.living.as_ref()) {
            let handler = living.handler.clone();
            let status = living.host.run(async move { handler.status(true).await }).await;
            let status = status.expect("a task that ends").expect("a member that runs answers");
            if !status.problems.iter().any(|p| p.starts_with("a round trip from ")) {
                return Err(("status names the round trip", format!("{:?}", status.problems)));
            }
        }
        Ok(())
    }

    async fn late_call(&mut self, late_s: u64) -> Result<(), Broken> {
        let broken = "a late write is repaired within R";
        let owner = self.healed().map_err(|e| (broken, e))?;
        let before = self.around.ec2.faults();
        let late_ms = (late_s * 1_000, late_s * 1_000);
        let held = Ec2Weather { late: 1_000, late_ms, ..Ec2Weather::default() };
        self.around.ec2.set_weather(held);
        let began = true_now();
        self.act(Act::RouteByHand { table: 0, seat: (owner + 1) % self.seats.len() });
        // The repair is made, held, and its outcome unknown when the next owner claims. One call only: a second
        // that lands soon after would have to wait for the pace of rewriting.
        while self.around.ec2.faults().late == before.late && true_now() < began + Duration::from_secs(13) {
            self.pass(true_now() + LOOK_EVERY).await;
        }
        let made = self.around.ec2.faults().late - before.late;
        self.around.ec2.set_weather(Ec2Weather::default());
        self.seats[owner].kill(&self.around, Unsaved::Kept);
        self.schedule.add(true_now() + Duration::from_secs(5), Act::Start { seat: owner });
        self.pass(true_now() + Duration::from_secs(6)).await;
        let next = self.until_healed(HEALS_WITHIN).await.map_err(|e| (broken, e))?;
        let mut wrong_since = None;
        while true_now() < began + Duration::from_secs(late_s + 30) {
            self.pass(true_now() + Duration::from_millis(20)).await;
            match (self.healed(), wrong_since) {
                (Ok(_), _) => wrong_since = None,
                (Err(_), None) => wrong_since = Some(true_now()),
                (Err(why), Some(since)) if true_now() - since > R => {
                    return Err((broken, format!("wrong since {since:?}: {why}")));
                }
                (Err(_), Some(_)) => {}
            }
        }
        // The fault must have happened: each call that was held landed on a route that was right.
        let misled = self.around.ec2.faults().misled - before.misled;
        if made == 0 || misled == 0 || next == owner {
            return Err((
                "a late write lands",
                format!("{made} calls were held, {misled} landed on a right route"),
            ));
        }
        self.healed().map(drop).map_err(|e| (broken, e))
    }
}

fn points_at(seen: &Observed, eni: &str) -> bool {
    matches!(seen, Observed::Active(Some(target)) if target.as_str() == eni)
}

/// No faults.
pub fn none(_: &mut rand::rngs::SmallRng, _: usize, _: Duration, _: Duration) -> Schedule {
    Schedule::default()
}
