//! A test harness for one engine. `World` plays the other members, Raft, EC2, the kernel and the clock.
//!
//! The engine under test is member a ("this member"), and the others are b and c. Its effects wait in queues until a
//! test completes them, or until time runs: [`World::run`] completes every kind that [`Hands`] has switched on.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::decide::*;
use crate::ledger::{Ledger, LedgerCommand, SwitchoverCause};
use vipd_model::route::{
    CloudError, ObservedRoutes, RouteDestination, RouteSwap, RouteSwapAction, SwapOutcome,
};
use vipd_model::*;

pub(super) use super::words::*;

/// Selects what the world does automatically while time runs. A test switches a part off to make it hang.
#[derive(Clone, Copy)]
pub(super) struct Hands {
    /// The followers acknowledge this member's appends while it leads.
    pub acknowledge: bool,
    /// Proposals are committed and applied.
    pub apply: bool,
    /// Members that serve a table or an Elastic IP repeat their last report. Needs `acknowledge`.
    pub report: bool,
    /// EC2 answers reads of the routes.
    pub look: bool,
    /// EC2 answers swaps.
    pub swap: bool,
    /// Reads show the result of a successful swap.
    pub fresh_reads: bool,
    /// The kernel carries out address changes.
    pub address: bool,
}

const ALL: Hands = Hands {
    acknowledge: true,
    report: true,
    apply: true,
    look: true,
    swap: true,
    fresh_reads: true,
    address: true,
};

pub(super) struct World {
    pub engine: Engine,
    pub settings: Setup,
    pub ledger: Ledger,
    pub index: u64,
    pub now: Time,
    pub view: RaftView,
    /// The permit that the gate holds, if it is open.
    pub gate: Option<Permit>,
    /// The commands that are proposed but not yet applied, each with the term of its proposal.
    pub log: VecDeque<(Term, LedgerCommand)>,
    /// The swaps in flight.
    pub air: Vec<(RouteSwap, Permit)>,
    /// The DryRuns in flight.
    pub dry_runs: Vec<RouteSwap>,
    /// The resources that this member has no permission to change.
    pub deny: BTreeSet<RouteResource>,
    /// The tables for which a DryRun fails because the route does not exist.
    pub without_route: BTreeSet<RouteResource>,
    /// The start times of the reads in flight.
    pub asked: Vec<Time>,
    /// The routes and Elastic IPs that a read would show.
    pub cloud: ObservedRoutes,
    /// The VIPs on this member's interface.
    pub present: BTreeSet<Vip>,
    pub answers: Vec<(RequestId, Result<ControlResponse, RequestRefusal>)>,
    /// Every effect since the last [`forget`](Self::forget), with its time.
    pub past_effects: Vec<(Time, Effect)>,
    /// The address changes that the kernel has not carried out yet.
    pub address_changes: Vec<Effect>,
    pub hands: Hands,
    /// When each voter's promise expires. The invariants compute the lease from these, independently of the engine.
    pub promises: BTreeMap<(Term, Incarnation), Time>,
    /// The terms in which this member has started a leadership transfer.
    pub transferred_terms: BTreeSet<Term>,
    /// The membership change in progress.
    pub member_change: Option<MembershipChange>,
    pub transcript: Option<super::transcripts::Transcript>,
}

impl World {
    pub(super) fn new() -> Self {
        Self::with(|_| {})
    }

    /// Returns a member that has followed b and currently knows no leader. Every route points at eni-b.
    pub(super) fn with(change: impl FnOnce(&mut Setup)) -> Self {
        let mut w = Self::restarted(change);
        w.follow(0, Some(B));
        w.follow(0, None);
        w
    }

    /// Returns a member that has just started. It has a report from every other member, but knows no leader.
    pub(super) fn restarted(change: impl FnOnce(&mut Setup)) -> Self {
        Self::restarted_without(&[], change)
    }

    /// Like [`restarted`](Self::restarted), but the members in `unheard` have not reported yet.
    pub(super) fn restarted_without(unheard: &[&str], change: impl FnOnce(&mut Setup)) -> Self {
        let mut settings = setup();
        change(&mut settings);
        settings.reloadable.own_description = settings.members[0].clone();
        let now = Time::from_millis(100_000);
        let ids = || (1..).map(Incarnation).zip(&settings.members);
        let view = RaftView {
            role: RaftRole::Follower,
            voter_sets: vec![ids().map(|(id, _)| id).collect()],
            nodes: ids().map(|(id, m)| (id, m.clone())).collect(),
            membership_version: 1,
            ..RaftView::default()
        };
        let mut cloud =
            ObservedRoutes { tables: settings.reloadable.tables.clone(), ..ObservedRoutes::default() };
        for t in &settings.reloadable.tables {
            for vip in &settings.vips {
                let key = RouteKey::Overlay { table: t.clone(), vip: *vip };
                cloud.routes.insert(key, at("eni-b"));
            }
        }
        let wall = WallMs(0);
        let mut world = Self {
            engine: Engine::new(settings.settings.clone(), StepTime { time: now, wall }),
            settings,
            ledger: Ledger::default(),
            index: 0,
            now,
            view,
            gate: None,
            log: VecDeque::new(),
            air: Vec::new(),
            dry_runs: Vec::new(),
            deny: BTreeSet::new(),
            without_route: BTreeSet::new(),
            asked: Vec::new(),
            cloud,
            present: BTreeSet::new(),
            answers: Vec::new(),
            past_effects: Vec::new(),
            address_changes: Vec::new(),
            hands: ALL,
            promises: BTreeMap::new(),
            transferred_terms: BTreeSet::new(),
            member_change: None,
            transcript: None,
        };
        world.raft(|_| {});
        for m in world.settings.members.clone() {
            if m.name != world.settings.me && !unheard.contains(&m.name.as_str()) {
                world.event(Event::PeerReported(m.name, healthy()));
            }
        }
        world.answer_reads();
        world
    }

    /// Returns an owner that has just taken over from b, in term 2. It has a fresh lease and its address, and its first
    /// swaps are in flight. b has left no call in flight.
    pub(super) fn failed_over() -> Self {
        Self::failed_over_with(|_| {})
    }

    pub(super) fn failed_over_with(change: impl FnOnce(&mut Setup)) -> Self {
        let mut w = Self::with(change);
        w.claimed_by("b", 1, &[]);
        w.lead(2);
        w.acknowledge();
        w.apply_all();
        w.put_addresses();
        w
    }

    /// Like [`failed_over`](Self::failed_over), but 16 s later: the move has ended, and every call is settled.
    pub(super) fn steady() -> Self {
        Self::steady_with(|_| {})
    }

    pub(super) fn steady_with(change: impl FnOnce(&mut Setup)) -> Self {
        let mut w = Self::failed_over_with(change);
        w.settle();
        assert!(w.ledger.claim.as_ref().is_some_and(|c| c.done));
        assert!(w.ledger.unsettled.is_empty() && w.air.is_empty());
        w
    }
}

/// Events.
impl World {
    /// Steps the engine, queues its effects, and checks the invariants.
    pub(super) fn event(&mut self, event: Event) -> Vec<Effect> {
        if let Event::Acknowledged { from, term, sent, granted } = &event {
            let until = *sent + *granted * 99 / 100;
            let best = self.promises.entry((*term, *from)).or_insert(until);
            *best = until.max(*best);
        }
        let now = StepTime { time: self.now, wall: self.wall() };
        let noted = self.transcript.as_mut().map(|transcript| (transcript, event.clone()));
        let effects = self.engine.step(now, event);
        if let Some((transcript, event)) = noted {
            transcript.note(self.now, &event, self.gate.is_some(), &effects);
        }
        self.carry_out(&effects);
        self.assert_invariants();
        effects
    }

    pub(super) fn tick(&mut self) -> Vec<Effect> {
        self.event(Event::Tick)
    }

    pub(super) fn raft(&mut self, change: impl FnOnce(&mut RaftView)) -> Vec<Effect> {
        change(&mut self.view);
        self.event(Event::Raft(self.view.clone()))
    }

    pub(super) fn lead(&mut self, term: u64) -> Vec<Effect> {
        self.raft(|v| (v.role, v.term, v.leader) = (RaftRole::Leader, Term(term), Some(ME)))
    }

    pub(super) fn follow(&mut self, term: u64, leader: Option<Incarnation>) -> Vec<Effect> {
        if leader.is_some() {
            self.view.last_append_at = Some(self.now);
        }
        self.raft(|v| (v.role, v.term, v.leader) = (RaftRole::Follower, Term(term), leader))
    }

    /// b acknowledges an append that was sent just now, and grants a lease of 200 ms.
    pub(super) fn acknowledge(&mut self) -> Vec<Effect> {
        self.acknowledge_by(B)
    }

    pub(super) fn acknowledge_by(&mut self, from: Incarnation) -> Vec<Effect> {
        self.event(Event::Acknowledged { from, term: self.view.term, sent: self.now, granted: ms(200) })
    }

    /// Points every route at the interface `to`.
    pub(super) fn routes_lead_to(&mut self, to: &str) {
        self.cloud.routes.values_mut().for_each(|route| *route = at(to));
    }

    pub(super) fn apply(&mut self, term: Term, command: &LedgerCommand) -> Vec<Effect> {
        self.index += 1;
        self.ledger.apply(self.index, term.0, command);
        if let Some(transcript) = &mut self.transcript {
            transcript.entry = command.to_string();
        }
        self.event(Event::Applied { ledger: Arc::new(self.ledger.clone()), index: self.index })
    }

    pub(super) fn apply_next(&mut self) -> Vec<Effect> {
        let (term, command) = self.log.pop_front().expect("something was proposed");
        self.apply(term, &command)
    }

    /// Reports that the latest proposal has failed. It stays in `log`, so it may still be applied.
    pub(super) fn refuse(&mut self) -> Vec<Effect> {
        let (_, command) = self.log.back().cloned().expect("something was proposed");
        self.event(Event::ProposalFailed(command))
    }

    pub(super) fn apply_all(&mut self) -> Vec<Effect> {
        let mut all = Vec::new();
        while !self.log.is_empty() {
            assert!(all.len() < 100_000, "each applied entry causes another one");
            all.extend(self.apply_next());
        }
        all
    }

    pub(super) fn claimed_by(&mut self, who: &str, term: u64, routes: &[&str]) -> Vec<Effect> {
        self.claimed_at(who, term, routes, self.wall())
    }

    /// Applies a claim of `who` and skips a minute, so that no read can still show the routes from before the claim.
    pub(super) fn claimed_long_ago_by(&mut self, who: &str, term: u64) {
        self.claimed_by(who, term, &[]);
        self.now = self.now + secs(60);
    }

    pub(super) fn claimed_at(&mut self, who: &str, term: u64, routes: &[&str], at: WallMs) -> Vec<Effect> {
        let claim = LedgerCommand::Claim {
            member: name(who),
            term: Term(term),
            at,
            routes: routes.iter().map(|r| route(r)).collect(),
        };
        self.apply(Term(term), &claim)
    }

    pub(super) fn hand_over(&mut self, from: &str, to: &str, term: u64) -> Vec<Effect> {
        self.hand_over_for(None, from, to, term)
    }

    pub(super) fn hand_over_for(
        &mut self,
        cause: Option<SwitchoverCause>,
        from: &str,
        to: &str,
        term: u64,
    ) -> Vec<Effect> {
        let handover = LedgerCommand::Handover {
            from: name(from),
            to: name(to),
            term: Term(term),
            reason: "asked".into(),
            cause,
            at: WallMs(0),
        };
        self.apply(Term(term), &handover)
    }

    /// Moves the VIP and all routes to `who`, which hands back at once. This member is then elected again.
    pub(super) fn there_and_back(&mut self, who: &str) {
        self.there_and_back_for(None, who);
    }

    /// Like [`there_and_back`](Self::there_and_back), with the cause for which `who` hands back.
    pub(super) fn there_and_back_for(&mut self, cause: Option<SwitchoverCause>, who: &str) {
        let (id, term) = (self.settings.members.iter().position(|m| m.name == name(who)), self.view.term.0);
        let id = id.map(|at| Incarnation(at as u64 + 1));
        self.follow(term + 1, id);
        self.claimed_by(who, term + 1, &[]);
        self.end_move(true);
        self.cloud.routes.values_mut().for_each(|to| *to = at(&format!("eni-{who}")));
        let me = self.settings.me.clone();
        self.hand_over_for(cause, who, me.as_str(), term + 1);
        self.lead(term + 2);
    }

    /// Applies the entry that ends the move of the latest claim.
    pub(super) fn end_move(&mut self, in_sync: bool) -> Vec<Effect> {
        let claim = self.ledger.claim.clone().expect("a claim");
        let moved = LedgerCommand::Moved {
            epoch: claim.epoch,
            phases: crate::ledger::MovePhaseDurations::default(),
            total_us: 1,
            in_sync,
            request_ids: vec![],
        };
        self.apply(claim.term, &moved)
    }

    /// Reports that the interface has exactly these VIPs, and drops the pending address changes.
    pub(super) fn set_addresses(&mut self, vips: &[Vip]) -> Vec<Effect> {
        self.present = vips.iter().copied().collect();
        self.address_changes.clear();
        self.event(Event::Addresses(self.present.clone()))
    }

    /// Reports that the interface has all VIPs.
    pub(super) fn put_addresses(&mut self) -> Vec<Effect> {
        let vips = self.settings.vips.clone();
        self.set_addresses(&vips)
    }

    /// Answers every read in flight with the current state of `cloud`.
    pub(super) fn answer_reads(&mut self) -> Vec<Effect> {
        let mut all = Vec::new();
        for asked in std::mem::take(&mut self.asked) {
            let result = Ok(self.cloud.clone());
            all.extend(self.event(Event::RoutesRead { asked, result }));
        }
        all
    }

    /// Answers every DryRun in flight.
    pub(super) fn answer_dry_runs(&mut self) -> Vec<Effect> {
        let mut all = Vec::new();
        for swap in std::mem::take(&mut self.dry_runs) {
            let denied = self.deny.contains(&swap.route.resource());
            let result = match denied {
                _ if self.without_route.contains(&swap.route.resource()) => Err(CloudError::NotFound {
                    action: "ec2:ReplaceRoute",
                    code: "InvalidParameterValue".into(),
                    message: "there is no such route".into(),
                }),
                true => Err(unauthorized(&swap.route.resource())),
                false => Ok(()),
            };
            all.extend(self.event(Event::DryRunEnded { swap, result }));
        }
        all
    }

    /// Ends every swap in flight. It succeeds unless its resource is in `deny`.
    fn answer_swaps(&mut self) {
        for (swap, permit) in std::mem::take(&mut self.air) {
            let denied = self.deny.contains(&swap.route.resource());
            let outcome =
                if denied { SwapOutcome::Refused(unauthorized(&swap.route.resource())) } else { done() };
            self.finish_one(swap, permit, outcome);
        }
    }

    /// Ends every swap in flight with `outcome`.
    pub(super) fn finish(&mut self, outcome: &SwapOutcome) -> Vec<Effect> {
        let mut all = Vec::new();
        for (swap, permit) in std::mem::take(&mut self.air) {
            all.extend(self.finish_one(swap, permit, outcome.clone()));
        }
        all
    }

    pub(super) fn finish_one(
        &mut self,
        swap: RouteSwap,
        permit: Permit,
        outcome: SwapOutcome,
    ) -> Vec<Effect> {
        if self.hands.fresh_reads && matches!(outcome, SwapOutcome::Done { .. }) {
            let target = ObservedRoute::Active(Some(swap.eni.clone()));
            self.cloud.routes.insert(swap.route.clone(), target);
            if let (RouteKey::Elastic { allocation }, RouteSwapAction::Associate(ip)) =
                (&swap.route, swap.action)
            {
                let association = Some(RouteDestination { eni: swap.eni.clone(), private_ip: Some(ip) });
                self.cloud
                    .elastic_ips
                    .entry(allocation.clone())
                    .and_modify(|ip| ip.association = association);
            }
        }
        self.event(Event::Swapped { swap, epoch: permit.epoch(), outcome })
    }

    /// Requests a transfer, as an operator.
    pub(super) fn ask(&mut self, id: u64, to: Option<&str>, mode: TransferMode) -> Vec<Effect> {
        self.ask_by(id, to, mode, MoveInitiator::Operator)
    }

    pub(super) fn ask_by(
        &mut self,
        id: u64,
        to: Option<&str>,
        mode: TransferMode,
        by: MoveInitiator,
    ) -> Vec<Effect> {
        let what = RequestedAction::Transfer {
            to: to.map(name),
            reason: crate::ledger::SwitchoverReason {
                cause: SwitchoverCause::Operator,
                text: "asked".into(),
            },
            mode,
            initiator: by,
        };
        self.request(id, what, PausedMovePolicy::Refuse)
    }

    pub(super) fn order(
        &mut self,
        id: u64,
        what: OperatorOrder,
        while_paused: PausedMovePolicy,
    ) -> Vec<Effect> {
        self.request(id, RequestedAction::Order(what), while_paused)
    }

    pub(super) fn request(
        &mut self,
        id: u64,
        what: RequestedAction,
        while_paused: PausedMovePolicy,
    ) -> Vec<Effect> {
        // `--force` sets both `while_paused` and `is_forced`.
        let (is_forced, deadline) = (while_paused == PausedMovePolicy::Move, self.now + secs(10));
        self.event(Event::Requested(ControlRequest {
            id: RequestId(id),
            action: what,
            pause_policy: while_paused,
            is_forced,
            deadline,
        }))
    }

    /// Delivers a report from `who`. The report is that of a healthy member, apart from `change`.
    pub(super) fn peer(&mut self, who: &str, change: impl FnOnce(&mut PeerReport)) -> Vec<Effect> {
        let mut peer = PeerReport { received_at: self.now, ..healthy() };
        change(&mut peer);
        self.event(Event::PeerReported(name(who), peer))
    }

    /// `who` reports that EC2 has just let it change the table `id`.
    pub(super) fn proves_permission(&mut self, who: &str, id: &str, change: impl FnOnce(&mut PeerReport)) {
        let allowed = [(table(id), self.now)].into();
        self.peer(who, |peer| {
            peer.allowed_resources = allowed;
            change(peer);
        });
    }

    /// Makes b and c unreachable, so that this member has nobody to hand over to.
    pub(super) fn without_others(mut self) -> Self {
        for other in ["b", "c"] {
            self.peer(other, |p| p.is_reachable = false);
        }
        self
    }

    /// Fails this member's health check.
    pub(super) fn unhealthy(&mut self) -> Vec<Effect> {
        self.event(Event::Health(Health::Unhealthy("down".into()).into()))
    }

    /// Advances the clock in one jump and ticks once. Nothing is acknowledged or answered meanwhile.
    pub(super) fn jump(&mut self, by: Duration) -> Vec<Effect> {
        self.now = self.now + by;
        self.tick()
    }

    /// Runs for `by`, and does everything that `hands` has switched on. A long run uses larger steps.
    pub(super) fn run(&mut self, by: Duration) {
        self.run_by(by, if by < secs(20) { ms(10) } else { ms(50) });
    }

    /// Runs until a move and its frequent reads have ended. Most tests begin with this, so it uses large steps for
    /// speed.
    pub(super) fn settle(&mut self) {
        self.run(secs(1));
        self.run_by(secs(15), ms(100));
    }

    /// Runs for `by`, while every read of the routes fails with `error`.
    pub(super) fn looks_fail(&mut self, by: Duration, error: &CloudError) {
        self.hands.look = false;
        let end = self.now + by;
        while self.now < end {
            self.run(ms(10));
            for asked in std::mem::take(&mut self.asked) {
                self.event(Event::RoutesRead { asked, result: Err(error.clone()) });
            }
        }
        self.hands.look = true;
    }

    pub(super) fn run_by(&mut self, by: Duration, step: Duration) {
        let end = self.now + by;
        while self.now < end {
            self.now = (self.now + step).min(end);
            if self.hands.acknowledge && self.view.role == RaftRole::Leader {
                for id in self.view.nodes.keys().copied().filter(|id| *id != ME).collect::<Vec<_>>() {
                    self.acknowledge_by(id);
                }
                self.repeat_reports();
            }
            self.tick();
            self.complete_pending();
        }
    }

    /// Repeats the reports of the members that serve a table or an Elastic IP. The age of other reports does not
    /// matter.
    fn repeat_reports(&mut self) {
        let is_due = |(name, report): &(&Name, &PeerReport)| {
            let is_old = report.is_reachable && self.now.since(report.received_at) >= timing::REPORT_INTERVAL;
            self.hands.report && is_old && self.ledger.assignment.has_member(name)
        };
        let repeat = |(name, report): (&Name, &PeerReport)| {
            Event::PeerReported(name.clone(), PeerReport { received_at: self.now, ..report.clone() })
        };
        let events: Vec<Event> = self.engine.peers().iter().filter(is_due).map(repeat).collect();
        for event in events {
            self.event(event);
        }
    }

    /// Completes the pending effects that `hands` allows. Each may cause another, but no chain is longer than ten.
    fn complete_pending(&mut self) {
        for _ in 0..10 {
            if self.hands.address {
                self.change_addresses();
            }
            if self.hands.apply {
                self.apply_all();
            }
            if self.hands.swap {
                self.answer_swaps();
            }
            if self.hands.look {
                self.answer_reads();
            }
            self.answer_dry_runs();
        }
    }

    pub(super) fn change_addresses(&mut self) {
        for effect in std::mem::take(&mut self.address_changes) {
            let vip = match effect {
                Effect::AddAddress(vip, _) | Effect::RestoreAddress(vip) if self.present.insert(vip) => vip,
                Effect::RemoveAddress(vip) if self.present.remove(&vip) => vip,
                Effect::AddAddress(vip, _) | Effect::RemoveAddress(vip) | Effect::LimitAddress(vip, _) => {
                    self.event(Event::AddressTried { vip, error: None });
                    continue;
                }
                _ => continue,
            };
            self.event(Event::Addresses(self.present.clone()));
            self.event(Event::AddressTried { vip, error: None });
        }
    }
}

/// Queries.
impl World {
    pub(super) fn wall(&self) -> WallMs {
        WallMs(self.now.as_nanos() / 1_000_000)
    }

    /// Returns the cause of the ledger's handover.
    pub(super) fn cause(&self) -> SwitchoverCause {
        self.ledger.handover.as_ref().expect("a handover").cause()
    }

    /// Returns true if the gate is open.
    pub(super) fn open(&self) -> bool {
        self.gate.is_some()
    }

    /// Counts the claims that this member has proposed.
    pub(super) fn claims(&self) -> usize {
        self.told(|e| matches!(e, Effect::Propose(LedgerCommand::Claim { .. }))).len()
    }

    /// Counts the logged notices that match `fits`.
    pub(super) fn stories(&self, fits: impl Fn(&LogNotice) -> bool) -> usize {
        self.told(|e| matches!(e, Effect::Notify(s) if fits(s))).len()
    }

    pub(super) fn transfers(&self) -> Vec<Incarnation> {
        let to = |e: &Effect| match e {
            Effect::Transfer(to) => Some(*to),
            _ => None,
        };
        self.past_effects.iter().filter_map(|(_, e)| to(e)).collect()
    }

    /// Returns the times of the past effects that match `fits`.
    pub(super) fn told(&self, fits: impl Fn(&Effect) -> bool) -> Vec<Time> {
        let of = self.past_effects.iter().filter(|(_, e)| fits(e));
        of.map(|(t, _)| *t).collect()
    }

    /// Runs until `condition` holds. Panics after ten seconds.
    pub(super) fn until(&mut self, condition: impl Fn(&World) -> bool) {
        let end = self.now + secs(10);
        while !condition(self) {
            assert!(self.now < end, "the condition did not hold within ten seconds");
            self.run(ms(10));
        }
    }

    pub(super) fn claim(&self) -> &crate::ledger::Claim {
        self.ledger.claim.as_ref().expect("a claim")
    }

    /// Clears the record of past effects.
    pub(super) fn forget(&mut self) {
        self.past_effects.clear();
    }
}
