//! One member with its group, its cloud and its clock. Nothing happens by itself: each test says
//! which of the hands work.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::decide::*;
use crate::ledger::{Cause, Command, Ledger};
use vipd_model::route::{CloudError, Destination, ObservedRoutes, Outcome, Swap, Verb};
use vipd_model::*;

pub use super::words::*;

/// Which of the hands work while time runs.
#[derive(Clone, Copy)]
pub struct Hands {
    pub acknowledge: bool,
    pub apply: bool,
    /// A server that acknowledges also repeats its last report.
    pub report: bool,
    pub look: bool,
    pub swap: bool,
    /// Reads show what a swap did.
    pub fresh: bool,
    pub address: bool,
}

const ALL: Hands = Hands {
    acknowledge: true,
    report: true,
    apply: true,
    look: true,
    swap: true,
    fresh: true,
    address: true,
};

pub struct World {
    pub engine: Engine,
    pub settings: Setup,
    pub ledger: Ledger,
    pub index: u64,
    pub now: Time,
    pub view: RaftView,
    /// What the effects have left open.
    pub gate: Option<Permit>,
    /// Proposed, not yet applied, with the term of the proposal.
    pub log: VecDeque<(Term, Command)>,
    pub air: Vec<(Swap, Permit)>,
    /// DryRuns that were asked and not answered.
    pub dry: Vec<Swap>,
    /// Tables whose routes EC2 lets this member not change.
    pub deny: BTreeSet<Resource>,
    /// Tables in which EC2 finds no route that a DryRun could change.
    pub without_route: BTreeSet<Resource>,
    /// Looks that were asked and not answered.
    pub asked: Vec<Time>,
    pub cloud: ObservedRoutes,
    pub present: BTreeSet<Vip>,
    pub answers: Vec<(RequestId, Result<Answer, Refusal>)>,
    pub past: Vec<(Time, Effect)>,
    /// Addresses to be added or removed.
    pub trying: Vec<Effect>,
    pub hands: Hands,
    pub promises: BTreeMap<(Term, Incarnation), Time>,
    pub transferred: BTreeSet<Term>,
    /// The change of the members that has not ended.
    pub change: Option<Change>,
    pub transcript: Option<super::transcripts::Transcript>,
}

impl World {
    pub fn new() -> Self {
        Self::with(|_| {})
    }

    /// A follower of b; every route points at eni-b.
    pub fn with(change: impl FnOnce(&mut Setup)) -> Self {
        let mut w = Self::restarted(change);
        w.follow(0, Some(B));
        w.follow(0, None);
        w
    }

    /// A member that has just started and heard of everybody, but of no leader.
    pub fn restarted(change: impl FnOnce(&mut Setup)) -> Self {
        Self::restarted_without(&[], change)
    }

    /// As [`restarted`](Self::restarted), but some have not reported yet.
    pub fn restarted_without(unheard: &[&str], change: impl FnOnce(&mut Setup)) -> Self {
        let mut settings = setup();
        change(&mut settings);
        settings.tunable.own = settings.members[0].clone();
        let now = Time::from_millis(100_000);
        let ids = || (1..).map(Incarnation).zip(&settings.members);
        let view = RaftView {
            role: Role::Follower,
            configs: vec![ids().map(|(id, _)| id).collect()],
            nodes: ids().map(|(id, m)| (id, m.clone())).collect(),
            membership: 1,
            ..RaftView::default()
        };
        let mut cloud =
            ObservedRoutes { tables: settings.tunable.tables.clone(), ..ObservedRoutes::default() };
        for t in &settings.tunable.tables {
            for vip in &settings.vips {
                let key = RouteKey::Overlay { table: t.clone(), vip: *vip };
                cloud.routes.insert(key, at("eni-b"));
            }
        }
        let wall = WallMs(0);
        let mut world = Self {
            engine: Engine::new(settings.settings.clone(), Now { time: now, wall }),
            settings,
            ledger: Ledger::default(),
            index: 0,
            now,
            view,
            gate: None,
            log: VecDeque::new(),
            air: Vec::new(),
            dry: Vec::new(),
            deny: BTreeSet::new(),
            without_route: BTreeSet::new(),
            asked: Vec::new(),
            cloud,
            present: BTreeSet::new(),
            answers: Vec::new(),
            past: Vec::new(),
            trying: Vec::new(),
            hands: ALL,
            promises: BTreeMap::new(),
            transferred: BTreeSet::new(),
            change: None,
            transcript: None,
        };
        world.raft(|_| {});
        for m in world.settings.members.clone() {
            if m.name != world.settings.me && !unheard.contains(&m.name.as_str()) {
                world.event(Event::Peer(m.name, healthy()));
            }
        }
        world.answer_looks();
        world
    }

    /// b owned in term 1; this member has just claimed term 2, its lease is fresh and its address
    /// is there: the first swaps are in the air. b left nothing in the air.
    pub fn failed_over() -> Self {
        Self::failed_over_with(|_| {})
    }

    pub fn failed_over_with(change: impl FnOnce(&mut Setup)) -> Self {
        let mut w = Self::with(change);
        w.claimed_by("b", 1, &[]);
        w.lead(2);
        w.acknowledge();
        w.apply_all();
        w.put_addresses();
        w
    }

    /// As [`failed_over`](Self::failed_over), and the move is over, all settled, 16 s ago.
    pub fn steady() -> Self {
        Self::steady_with(|_| {})
    }

    pub fn steady_with(change: impl FnOnce(&mut Setup)) -> Self {
        let mut w = Self::failed_over_with(change);
        w.settle();
        assert!(w.ledger.claim.as_ref().is_some_and(|c| c.done));
        assert!(w.ledger.unsettled.is_empty() && w.air.is_empty());
        w
    }
}

/// Events.
impl World {
    pub fn event(&mut self, event: Event) -> Vec<Effect> {
        if let Event::Acknowledged { from, term, sent, granted } = &event {
            let until = *sent + *granted * 99 / 100;
            let best = self.promises.entry((*term, *from)).or_insert(until);
            *best = until.max(*best);
        }
        let now = Now { time: self.now, wall: self.wall() };
        let noted = self.transcript.as_mut().map(|transcript| (transcript, event.clone()));
        let effects = self.engine.step(now, event);
        if let Some((transcript, event)) = noted {
            transcript.note(self.now, &event, self.gate.is_some(), &effects);
        }
        self.carry_out(&effects);
        self.check();
        effects
    }

    pub fn tick(&mut self) -> Vec<Effect> {
        self.event(Event::Tick)
    }

    pub fn raft(&mut self, change: impl FnOnce(&mut RaftView)) -> Vec<Effect> {
        change(&mut self.view);
        self.event(Event::Raft(self.view.clone()))
    }

    pub fn lead(&mut self, term: u64) -> Vec<Effect> {
        self.raft(|v| (v.role, v.term, v.leader) = (Role::Leader, Term(term), Some(ME)))
    }

    pub fn follow(&mut self, term: u64, leader: Option<Incarnation>) -> Vec<Effect> {
        if leader.is_some() {
            self.view.heard = Some(self.now);
        }
        self.raft(|v| (v.role, v.term, v.leader) = (Role::Follower, Term(term), leader))
    }

    /// b acknowledges an append that left just now, for 200 ms.
    pub fn acknowledge(&mut self) -> Vec<Effect> {
        self.acknowledge_by(B)
    }

    pub fn acknowledge_by(&mut self, from: Incarnation) -> Vec<Effect> {
        self.event(Event::Acknowledged { from, term: self.view.term, sent: self.now, granted: ms(200) })
    }

    /// Every route leads to this interface now.
    pub fn routes_lead_to(&mut self, to: &str) {
        self.cloud.routes.values_mut().for_each(|route| *route = at(to));
    }

    pub fn apply(&mut self, term: Term, command: &Command) -> Vec<Effect> {
        self.index += 1;
        self.ledger.apply(self.index, term.0, command);
        if let Some(transcript) = &mut self.transcript {
            transcript.entry = command.to_string();
        }
        self.event(Event::Applied { ledger: Arc::new(self.ledger.clone()), index: self.index })
    }

    pub fn apply_next(&mut self) -> Vec<Effect> {
        let (term, command) = self.log.pop_front().expect("something was proposed");
        self.apply(term, &command)
    }

    /// The log takes no entry of what was proposed last; it stays in `log` and may come all the same.
    pub fn refuse(&mut self) -> Vec<Effect> {
        let (_, command) = self.log.back().cloned().expect("something was proposed");
        self.event(Event::ProposalFailed(command))
    }

    pub fn apply_all(&mut self) -> Vec<Effect> {
        let mut all = Vec::new();
        while !self.log.is_empty() {
            assert!(all.len() < 100_000, "each applied entry causes another one");
            all.extend(self.apply_next());
        }
        all
    }

    pub fn claimed_by(&mut self, who: &str, term: u64, routes: &[&str]) -> Vec<Effect> {
        self.claimed_at(who, term, routes, self.wall())
    }

    /// A claim so old that no read can still show the routes from before it.
    pub fn claimed_long_ago_by(&mut self, who: &str, term: u64) {
        self.claimed_by(who, term, &[]);
        self.now = self.now + secs(60);
    }

    pub fn claimed_at(&mut self, who: &str, term: u64, routes: &[&str], at: WallMs) -> Vec<Effect> {
        let claim = Command::Claim {
            member: name(who),
            term: Term(term),
            at,
            routes: routes.iter().map(|r| route(r)).collect(),
        };
        self.apply(Term(term), &claim)
    }

    pub fn hand_over(&mut self, from: &str, to: &str, term: u64) -> Vec<Effect> {
        self.hand_over_for(None, from, to, term)
    }

    pub fn hand_over_for(&mut self, cause: Option<Cause>, from: &str, to: &str, term: u64) -> Vec<Effect> {
        let handover = Command::Handover {
            from: name(from),
            to: name(to),
            term: Term(term),
            reason: "asked".into(),
            cause,
            at: WallMs(0),
        };
        self.apply(Term(term), &handover)
    }

    /// `who` leads, claims, swaps and hands back at once; this member leads again.
    pub fn there_and_back(&mut self, who: &str) {
        self.there_and_back_for(None, who);
    }

    /// The same, with the cause for which `who` hands back.
    pub fn there_and_back_for(&mut self, cause: Option<Cause>, who: &str) {
        let (id, term) = (self.settings.members.iter().position(|m| m.name == name(who)), self.view.term.0);
        let id = id.map(|at| Incarnation(at as u64 + 1));
        self.follow(term + 1, id);
        self.claimed_by(who, term + 1, &[]);
        self.moved(true);
        self.cloud.routes.values_mut().for_each(|to| *to = at(&format!("eni-{who}")));
        let me = self.settings.me.clone();
        self.hand_over_for(cause, who, me.as_str(), term + 1);
        self.lead(term + 2);
    }

    /// The newest claim's move ends, as its owner says.
    pub fn moved(&mut self, in_sync: bool) -> Vec<Effect> {
        let claim = self.ledger.claim.clone().expect("a claim");
        let moved = Command::Moved {
            epoch: claim.epoch,
            phases: crate::ledger::Phases::default(),
            total_us: 1,
            in_sync,
            request_ids: vec![],
        };
        self.apply(claim.term, &moved)
    }

    pub fn addresses(&mut self, vips: &[Vip]) -> Vec<Effect> {
        self.present = vips.iter().copied().collect();
        self.trying.clear();
        self.event(Event::Addresses(self.present.clone()))
    }

    pub fn put_addresses(&mut self) -> Vec<Effect> {
        let vips = self.settings.vips.clone();
        self.addresses(&vips)
    }

    /// Every look that was asked shows the cloud as it is.
    pub fn answer_looks(&mut self) -> Vec<Effect> {
        let mut all = Vec::new();
        for asked in std::mem::take(&mut self.asked) {
            let result = Ok(self.cloud.clone());
            all.extend(self.event(Event::RoutesRead { asked, result }));
        }
        all
    }

    /// Every DryRun that was asked is answered.
    pub fn answer_rehearsals(&mut self) -> Vec<Effect> {
        let mut all = Vec::new();
        for swap in std::mem::take(&mut self.dry) {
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

    /// Every swap in the air is made, or denied.
    fn answer_swaps(&mut self) {
        for (swap, permit) in std::mem::take(&mut self.air) {
            let denied = self.deny.contains(&swap.route.resource());
            let outcome =
                if denied { Outcome::Refused(unauthorized(&swap.route.resource())) } else { done() };
            self.finish_one(swap, permit, outcome);
        }
    }

    /// Every swap in the air ends so.
    pub fn finish(&mut self, outcome: &Outcome) -> Vec<Effect> {
        let mut all = Vec::new();
        for (swap, permit) in std::mem::take(&mut self.air) {
            all.extend(self.finish_one(swap, permit, outcome.clone()));
        }
        all
    }

    pub fn finish_one(&mut self, swap: Swap, permit: Permit, outcome: Outcome) -> Vec<Effect> {
        if self.hands.fresh && matches!(outcome, Outcome::Done { .. }) {
            let target = Observed::Active(Some(swap.eni.clone()));
            self.cloud.routes.insert(swap.route.clone(), target);
            if let (RouteKey::Elastic { allocation }, Verb::Associate(ip)) = (&swap.route, swap.verb) {
                let association = Some(Destination { eni: swap.eni.clone(), private_ip: Some(ip) });
                self.cloud
                    .elastic_ips
                    .entry(allocation.clone())
                    .and_modify(|ip| ip.association = association);
            }
        }
        self.event(Event::Swapped { swap, epoch: permit.epoch(), outcome })
    }

    pub fn ask(&mut self, id: u64, to: Option<&str>, mode: TransferMode) -> Vec<Effect> {
        self.ask_by(id, to, mode, RequestedBy::Operator)
    }

    pub fn ask_by(&mut self, id: u64, to: Option<&str>, mode: TransferMode, by: RequestedBy) -> Vec<Effect> {
        let what = Requested::Transfer {
            to: to.map(name),
            reason: crate::ledger::Reason { cause: Cause::Operator, text: "asked".into() },
            mode,
            by,
        };
        self.request(id, what, WhilePaused::Refuse)
    }

    pub fn order(&mut self, id: u64, what: Directive, while_paused: WhilePaused) -> Vec<Effect> {
        self.request(id, Requested::Order(what), while_paused)
    }

    pub fn request(&mut self, id: u64, what: Requested, while_paused: WhilePaused) -> Vec<Effect> {
        // `--force` sets both.
        let (is_forced, deadline) = (while_paused == WhilePaused::Move, self.now + secs(10));
        self.event(Event::Requested(Request { id: RequestId(id), what, while_paused, is_forced, deadline }))
    }

    pub fn peer(&mut self, who: &str, change: impl FnOnce(&mut Peer)) -> Vec<Effect> {
        let mut peer = Peer { heard: self.now, ..healthy() };
        change(&mut peer);
        self.event(Event::Peer(name(who), peer))
    }

    /// `who` reports that EC2 has just let it change the table `id`.
    pub fn proves(&mut self, who: &str, id: &str, change: impl FnOnce(&mut Peer)) {
        let allowed = [(table(id), self.now)].into();
        self.peer(who, |peer| {
            peer.allowed = allowed;
            change(peer);
        });
    }

    /// No other member reports any more, so this one keeps the VIP whatever happens.
    pub fn without_others(mut self) -> Self {
        for other in ["b", "c"] {
            self.peer(other, |p| p.reachable = false);
        }
        self
    }

    pub fn unhealthy(&mut self) -> Vec<Effect> {
        self.event(Event::Health(Health::Unhealthy("down".into()).into()))
    }

    /// Time passes in silence.
    pub fn pass(&mut self, by: Duration) -> Vec<Effect> {
        self.now = self.now + by;
        self.tick()
    }

    /// Time runs, and those hands that work do their work. A long time passes in larger steps.
    pub fn run(&mut self, by: Duration) {
        self.run_by(by, if by < secs(20) { ms(10) } else { ms(50) });
    }

    /// A move ends, and its frequent reads too. Most tests begin with this, so the quiet part passes in large steps.
    pub fn settle(&mut self) {
        self.run(secs(1));
        self.run_by(secs(15), ms(100));
    }

    /// Time runs, and EC2 answers this member's looks so.
    pub fn looks_fail(&mut self, by: Duration, error: &CloudError) {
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

    pub fn run_by(&mut self, by: Duration, step: Duration) {
        let end = self.now + by;
        while self.now < end {
            self.now = (self.now + step).min(end);
            if self.hands.acknowledge && self.view.role == Role::Leader {
                for id in self.view.nodes.keys().copied().filter(|id| *id != ME).collect::<Vec<_>>() {
                    self.acknowledge_by(id);
                }
                self.repeat_reports();
            }
            self.tick();
            self.tend();
        }
    }

    /// The age of a report matters only if its member serves a table or an Elastic IP.
    fn repeat_reports(&mut self) {
        let is_due = |(name, report): &(&Name, &Peer)| {
            let is_old = report.reachable && self.now.since(report.heard) >= timing::REPORT_INTERVAL;
            self.hands.report && is_old && self.ledger.assignment.has_server(name)
        };
        let repeat = |(name, report): (&Name, &Peer)| {
            Event::Peer(name.clone(), Peer { heard: self.now, ..report.clone() })
        };
        let events: Vec<Event> = self.engine.peers().iter().filter(is_due).map(repeat).collect();
        for event in events {
            self.event(event);
        }
    }

    /// What waits for a hand that works; a chain of effects is shorter than ten.
    fn tend(&mut self) {
        for _ in 0..10 {
            if self.hands.address {
                self.try_addresses();
            }
            if self.hands.apply {
                self.apply_all();
            }
            if self.hands.swap {
                self.answer_swaps();
            }
            if self.hands.look {
                self.answer_looks();
            }
            self.answer_rehearsals();
        }
    }

    pub fn try_addresses(&mut self) {
        for effect in std::mem::take(&mut self.trying) {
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

/// Questions.
impl World {
    pub fn wall(&self) -> WallMs {
        WallMs(self.now.as_nanos() / 1_000_000)
    }

    /// What the handover that the ledger has is counted under.
    pub fn cause(&self) -> Cause {
        let handover = self.ledger.handover.as_ref().expect("a handover");
        let as_older_members_read_it =
            crate::ledger::Handover { stored_cause: None, ..handover.clone() }.cause();
        assert_eq!(handover.stored_cause, Some(as_older_members_read_it));
        handover.cause()
    }

    pub fn open(&self) -> bool {
        self.gate.is_some()
    }

    pub fn claims(&self) -> usize {
        self.told(|e| matches!(e, Effect::Propose(Command::Claim { .. }))).len()
    }

    pub fn stories(&self, fits: impl Fn(&Notice) -> bool) -> usize {
        self.told(|e| matches!(e, Effect::Report(s) if fits(s))).len()
    }

    pub fn transfers(&self) -> Vec<Incarnation> {
        let to = |e: &Effect| match e {
            Effect::Transfer(to) => Some(*to),
            _ => None,
        };
        self.past.iter().filter_map(|(_, e)| to(e)).collect()
    }

    /// When each effect that fits was asked for.
    pub fn told(&self, fits: impl Fn(&Effect) -> bool) -> Vec<Time> {
        let of = self.past.iter().filter(|(_, e)| fits(e));
        of.map(|(t, _)| *t).collect()
    }

    /// Lets time run until it is so, ten seconds at most.
    pub fn until(&mut self, so: impl Fn(&World) -> bool) {
        let end = self.now + secs(10);
        while !so(self) {
            assert!(self.now < end, "it never came");
            self.run(ms(10));
        }
    }

    pub fn claim(&self) -> &crate::ledger::Claim {
        self.ledger.claim.as_ref().expect("a claim")
    }

    pub fn forget(&mut self) {
        self.past.clear();
    }
}
