//! Feeds the engine random events in random order. `invariants.rs` checks every step.

use std::time::Duration;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::world::*;
use crate::decide::*;
use crate::ledger::{LedgerCommand, MovePhaseDurations};
use vipd_model::route::{ObservedRoutes, SwapOutcome};
use vipd_model::*;

const EVENTS: usize = 330;

/// The xorshift64* generator (Vigna 2016). The same seed gives the same run.
struct Dice(u64);

impl Dice {
    fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    fn below(&mut self, n: u64) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) % n
    }

    fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    fn pick<T: Clone>(&mut self, of: &[T]) -> T {
        of[self.below(of.len() as u64) as usize].clone()
    }
}

struct Chaos {
    w: World,
    dice: Dice,
    /// The latest term in the log. No entry of an older term can follow.
    newest: Term,
    requests: u64,
}

impl Chaos {
    fn new(seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let (create, release, refresh) = (dice.one_in(2), dice.one_in(2), dice.one_in(2));
        let (failback, hold) = (dice.one_in(2), dice.pick(&[0, 500]));
        let relay_limit = dice.pick(&[Duration::ZERO, ms(700), secs(600)]);
        let (witness, no_eni, one_vip) = (dice.one_in(20), dice.one_in(20), dice.one_in(2));
        let w = World::restarted(|s| {
            s.reloadable.create_missing = create;
            if release {
                s.reloadable.on_quorum_loss = QuorumLossPolicy::Release;
            }
            s.address_lifetime = refresh.then(|| ms(1500));
            s.members[0].witness = witness;
            if no_eni {
                s.eni = None;
            }
            if !one_vip {
                s.vips.push("fd00:77::10/128".parse().expect("a vip"));
            }
            s.relay_limit = relay_limit;
            s.reloadable.min_hold = ms(hold);
            s.reloadable.failback = failback;
            if failback {
                s.members[1].priority = 200;
            }
        });
        Self { w, dice, newest: Term(0), requests: 0 }
    }

    fn step(&mut self) {
        match self.dice.below(50) {
            0..=6 => self.advance_time(),
            7..=8 => self.change_raft_view(),
            9..=14 => self.acknowledge(),
            15..=20 => self.process_proposal(),
            21 => self.apply_foreign_entry(),
            22 => self.change_health(),
            23 => self.deliver_report(),
            24..=26 => self.change_addresses(),
            27..=31 => self.answer_read(),
            32..=36 => self.end_swap(),
            37 if self.dice.one_in(4) => self.take_routes(),
            37 => self.change_route(),
            38 => self.request_transfer(),
            39 => self.give_order(),
            40..=41 => self.answer_dry_runs(),
            42 => self.reload(),
            43 => {
                let gone = self.dice.one_in(12).then(|| "its interface is gone".to_owned());
                self.w.event(Event::InterfaceGone(gone));
            }
            44 => self.request_member_change(),
            45..=46 => self.end_member_change(),
            47..=48 => self.deliver_relay_view(),
            _ => {
                let ineligible = self.dice.one_in(3).then(|| "drained".to_owned());
                let term = self.w.view.term;
                self.w.event(if ineligible.is_none() { Event::LeaderDied { term } } else { Event::Tick });
                self.w.event(Event::Ineligible(ineligible.as_deref().map(Into::into)));
            }
        }
    }

    fn advance_time(&mut self) {
        let by = match self.dice.below(200) {
            0 => secs(16 * 60),
            1..=4 => ms(self.dice.below(12_000)),
            5..=30 => ms(self.dice.below(400)),
            _ => ms(self.dice.below(30)),
        };
        self.w.jump(by);
    }

    /// Changes correct routes behind the owner's back. Only an owner with a lease repairs them.
    fn take_routes(&mut self) {
        for target in ["eni-a", "eni-x"] {
            self.w.routes_lead_to(target);
            self.w.jump(secs(1));
            self.w.acknowledge();
            self.w.answer_reads();
        }
    }

    fn reload(&mut self) {
        let dice = &mut self.dice;
        let (failback, min_hold) = (self.w.settings.reloadable.failback, self.w.settings.reloadable.min_hold);
        let all = ["rtb-1", "rtb-2", "rtb-3"].map(table);
        let reloadable = ReloadableSettings {
            routing: RoutingMode::Single,
            table_zones: Default::default(),
            own_description: self.w.settings.reloadable.own_description.clone(),
            tables: all.into_iter().filter(|_| !dice.one_in(3)).collect(),
            create_missing: dice.one_in(2),
            reconcile_interval: secs(1 + dice.below(10)),
            on_quorum_loss: dice.pick(&[QuorumLossPolicy::Hold, QuorumLossPolicy::Release]),
            failback: failback && !dice.one_in(50),
            min_hold: if dice.one_in(4) { ms(dice.below(1000)) } else { min_hold },
            on_unreachable: self.w.settings.reloadable.on_unreachable,
            service_ports: Default::default(),
            required_backends: Default::default(),
            shutdown_wait: self.w.settings.reloadable.shutdown_wait,
        };
        self.w.event(Event::ConfigReloaded(reloadable));
    }

    fn change_raft_view(&mut self) {
        let dice = &mut self.dice;
        let (up, who) = (dice.below(4) / 2, dice.below(8));
        let me = self.w.settings.my_incarnation;
        let newest = self.newest;
        let now = self.w.now;
        let joint = dice.below(6);
        let (lag, gone) = (dice.one_in(5), dice.one_in(60));
        self.w.raft(|v| {
            v.term = Term(v.term.0.max(newest.0) + up);
            (v.role, v.leader) = match who {
                0 => (RaftRole::Candidate, None),
                1 => (RaftRole::Follower, Some(B)),
                2 => (RaftRole::Learner, None),
                _ => (RaftRole::Leader, Some(me)),
            };
            v.voter_sets = match joint {
                0 => vec![[ME, B, C].into(), [ME, C, Incarnation(4)].into()],
                1 => vec![[ME, C].into()],
                _ => vec![[ME, B, C].into()],
            };
            v.membership_version += u64::from(joint < 2);
            v.removal_index = gone.then_some(v.membership_version);
            v.last_append_at = Some(now);
            v.last_index += if lag { 40 } else { 0 };
        });
    }

    fn acknowledge(&mut self) {
        let dice = &mut self.dice;
        let event = Event::Acknowledged {
            from: dice.pick(&[B, B, C, Incarnation(4), Incarnation(77)]),
            term: Term((self.w.view.term.0 + 1).saturating_sub(dice.pick(&[0, 1, 1, 1, 1, 2]))),
            sent: self.w.now,
            granted: ms(50 + dice.below(300)),
        };
        // The acknowledgement arrives after a delay.
        self.w.now = self.w.now + ms(dice.below(20));
        self.w.event(event);
    }

    fn process_proposal(&mut self) {
        match self.dice.below(12) {
            0 => drop(self.w.log.pop_front()),
            1 => {
                if let Some((_, command)) = self.w.log.pop_front() {
                    self.w.event(Event::ProposalFailed(command));
                }
            }
            // The proposal is reported as failed, but may still be applied.
            2 | 4 if !self.w.log.is_empty() => drop(self.w.refuse()),
            3 => {
                let event = Event::Applied { ledger: Arc::new(self.w.ledger.clone()), index: self.w.index };
                self.w.event(event);
            }
            _ => {
                if let Some((term, command)) = self.w.log.pop_front()
                    && term >= self.newest
                {
                    self.newest = term;
                    self.w.apply(term, &command);
                }
            }
        }
    }

    /// Applies another leader's entry: a claim, or the end of the current move.
    fn apply_foreign_entry(&mut self) {
        let term = Term(self.w.view.term.0.max(self.newest.0) + 1);
        if self.dice.one_in(3) && self.w.ledger.claim.as_ref().is_some_and(|c| !c.done) {
            let claim = self.w.ledger.claim.clone().expect("a claim");
            let moved = LedgerCommand::Moved {
                epoch: claim.epoch,
                phases: MovePhaseDurations::default(),
                total_us: 1,
                in_sync: self.dice.one_in(2),
                request_ids: vec![],
            };
            self.w.apply(self.newest, &moved);
            return;
        }
        self.newest = term;
        let who = self.dice.pick(&["b", "c"]);
        self.w.claimed_by(who, term.0, &["rtb-1"]);
    }

    fn random_health(&mut self) -> Health {
        match self.dice.below(4) {
            0 => Health::Unhealthy("down".into()),
            1 => Health::Unknown("no socket".into()),
            _ => Health::Healthy,
        }
    }

    fn change_health(&mut self) {
        let health = self.random_health();
        self.w.event(Event::Health(vipd_model::HealthSummary {
            is_frozen: health.is_unhealthy(),
            ..health.into()
        }));
    }

    fn deliver_report(&mut self) {
        let health = self.random_health();
        let dice = &mut self.dice;
        let peer = PeerReport {
            is_reachable: !dice.one_in(4),
            health,
            applied: dice.below(200),
            is_quarantined: dice.one_in(10),
            ineligible: dice.one_in(4).then(|| "drained".to_owned()),
            eni: None,
            has_addresses: false,
            serves_some: false,
            proxies_down: None,
            refused_vips: Default::default(),
            ec2_reached_at: dice.one_in(16).then_some(self.w.now),
            ec2_problem: dice.one_in(8).then(|| "no way".to_owned()),
            denied_resources: dice.one_in(8).then(|| (table("rtb-2"), "no".to_owned())).into_iter().collect(),
            self_description: dice
                .one_in(2)
                .then(|| (dice.pick(&[B, C]), member("b", dice.pick(&[90, 150]) as u32))),
            relay: dice.one_in(2).then(|| RelayReport {
                problem: None,
                open_connections: dice.below(3),
                unreached: dice.one_in(8).then(|| name(dice.pick(&["a", "b", "c"]))).into_iter().collect(),
                is_idle: dice.one_in(2),
            }),
            disk_problem: None,
            healthy_peers: Default::default(),
            ..PeerReport::default()
        };
        let who = dice.pick(&["b", "c"]);
        self.w.event(Event::PeerReported(name(who), peer));
    }

    fn request_member_change(&mut self) {
        if !self.dice.one_in(4) {
            return;
        }
        let who = name(self.dice.pick(&["a", "b", "c", "d"]));
        let new = member(self.dice.pick(&["b", "d", "e"]), 100);
        let what = match self.dice.below(4) {
            0 => MembershipRequest::Add(new),
            1 => MembershipRequest::Promote(who),
            2 => MembershipRequest::Remove(who),
            _ => MembershipRequest::Replace { old: who, new },
        };
        self.requests += 1;
        let while_paused = self.dice.pick(&[PausedMovePolicy::Refuse, PausedMovePolicy::Move]);
        let deadline = self.w.now + ms(self.dice.below(3000));
        let (id, what) = (RequestId(self.requests), RequestedAction::Members(what));
        self.w.event(Event::Requested(ControlRequest {
            id,
            action: what,
            pause_policy: while_paused,
            is_forced: while_paused == PausedMovePolicy::Move,
            deadline,
        }));
    }

    fn end_member_change(&mut self) {
        if self.w.member_change.take().is_some() {
            let outcome = if self.dice.one_in(2) { Ok(()) } else { Err(RequestRefusal::ChangeInProgress) };
            self.w.event(Event::MembersChanged(outcome));
        }
    }

    fn change_addresses(&mut self) {
        if self.dice.one_in(3) {
            let some = self.w.settings.vips.clone();
            let some: Vec<Vip> = some.into_iter().filter(|_| self.dice.one_in(2)).collect();
            self.w.set_addresses(&some);
        } else if self.dice.one_in(6) {
            self.w.event(Event::AddressTried { vip: vip(), error: None });
        } else {
            self.w.change_addresses();
        }
    }

    fn answer_read(&mut self) {
        let asked =
            if self.dice.one_in(10) || self.w.asked.is_empty() { self.w.now } else { self.w.asked.remove(0) };
        let result = match self.dice.below(8) {
            0 => Err(timeout()),
            1 => Ok(self.random_routes()),
            _ => Ok(self.w.cloud.clone()),
        };
        self.w.event(Event::RoutesRead { asked, result });
    }

    fn random_routes(&mut self) -> ObservedRoutes {
        let mut observed = ObservedRoutes::default();
        for t in ["rtb-1", "rtb-2", "rtb-3"] {
            match self.dice.below(4) {
                0 => drop(observed.absent.insert(table(t))),
                1 => observed.tables.push(table(t)),
                _ => {
                    observed.tables.push(table(t));
                    for vip in self.w.settings.vips.clone() {
                        let route = RouteKey::Overlay { table: table(t), vip };
                        let seen = self.random_target();
                        observed.routes.insert(route, seen);
                    }
                }
            }
        }
        observed
    }

    fn random_target(&mut self) -> ObservedRoute {
        self.dice.pick(&[
            at("eni-a"),
            at("eni-b"),
            ObservedRoute::Active(None),
            ObservedRoute::Blackhole(Some(eni("eni-b"))),
            ObservedRoute::Missing,
            at("eni-b"),
            ObservedRoute::Active(None),
            // This member's own interface is gone, which makes it hand over (fault 41).
            ObservedRoute::Blackhole(Some(eni("eni-a"))),
        ])
    }

    fn end_swap(&mut self) {
        if self.w.air.is_empty() {
            return;
        }
        let outcome = match self.dice.below(6) {
            0 => SwapOutcome::Refused(timeout()),
            1 => SwapOutcome::Fenced(GateRefusalReason::Closed),
            2 => SwapOutcome::Unknown(timeout()),
            _ => done(),
        };
        let (swap, permit) = self.w.air.remove(0);
        if self.dice.one_in(10) {
            let epoch = Epoch(self.dice.below(self.w.index + 2));
            self.w.event(Event::Swapped { swap, epoch, outcome });
        } else {
            self.w.finish_one(swap, permit, outcome);
        }
    }

    fn change_route(&mut self) {
        let keys: Vec<RouteKey> = self.w.cloud.routes.keys().cloned().collect();
        let (key, seen) = (self.dice.pick(&keys), self.random_target());
        self.w.cloud.routes.insert(key, seen);
    }

    fn give_order(&mut self) {
        self.requests += 1;
        let who = name(self.dice.pick(&["a", "a", "b", "c", "x"]));
        // Undrains and resumes are more likely than drains and pauses. Otherwise soon no member could own the VIP.
        let what = match self.dice.below(10) {
            0 => OperatorOrder::Drain(who),
            1..=5 => OperatorOrder::Undrain(who),
            6 => OperatorOrder::Pause,
            _ => OperatorOrder::Resume,
        };
        let while_paused = self.dice.pick(&[PausedMovePolicy::Refuse, PausedMovePolicy::Move]);
        self.w.order(self.requests, what, while_paused);
    }

    fn answer_dry_runs(&mut self) {
        for swap in std::mem::take(&mut self.w.dry_runs) {
            let result = match self.dice.below(4) {
                0 => Err(unauthorized(&swap.route.resource())),
                1 => Err(timeout()),
                _ => Ok(()),
            };
            self.w.event(Event::DryRunEnded { swap, result });
        }
    }

    fn deliver_relay_view(&mut self) {
        let dice = &mut self.dice;
        let now = self.w.now;
        let mut probed = |who| {
            let state = ProbedHostState {
                has_address: dice.one_in(2),
                has_traffic: dice.one_in(2),
                ..ProbedHostState::default()
            };
            let heard = now.before(dice.pick(&[ms(0), ms(0), secs(3), secs(20)]));
            (
                name(who),
                TunnelProbeResult {
                    sent_at: now,
                    heard_at: heard,
                    state: (!dice.one_in(4)).then_some(state),
                    misses: 3,
                },
            )
        };
        let view = RelayView {
            reset_total: 0,
            has_started: true,
            tunnel_probes: [probed("b"), probed("c")].into(),
            problem: dice.one_in(6).then(|| "no device".to_owned()),
            connections: dice.pick(&[None, Some((now, 0)), Some((now, 3))]),
            last_packet_at: dice.one_in(2).then_some(now),
            has_traffic: dice.one_in(4),
            is_stalled: dice.one_in(8),
        };
        self.w.event(Event::Relay(view));
    }

    fn request_transfer(&mut self) {
        self.requests += 1;
        let to = self.dice.pick(&[None, Some("a"), Some("b"), Some("c"), Some("x")]);
        let mode = self.dice.pick(&[TransferMode::Execute, TransferMode::Execute, TransferMode::DryRun]);
        self.w.ask(self.requests, to, mode);
    }
}

fn kind_of(effect: &Effect) -> &'static str {
    match effect {
        Effect::Gate(Some(_)) => "gate opens",
        Effect::Gate(None) => "gate closes",
        Effect::ReadZones
        | Effect::Propose(
            LedgerCommand::AllUpgraded | LedgerCommand::Assign { .. } | LedgerCommand::Confirm { .. },
        ) => "zones",
        Effect::Propose(LedgerCommand::Claim { .. }) => "claim",
        Effect::Propose(LedgerCommand::Intent { .. }) => "intent",
        Effect::Propose(LedgerCommand::Outcome { .. }) => "outcome",
        Effect::Propose(LedgerCommand::Moved { .. }) => "moved",
        Effect::Propose(LedgerCommand::Handover { .. }) => "handover",
        Effect::Propose(LedgerCommand::Recall { .. }) => "recall",
        Effect::Propose(LedgerCommand::Calm { .. }) => "calm",
        Effect::Propose(
            LedgerCommand::Drain { .. }
            | LedgerCommand::Undrain { .. }
            | LedgerCommand::Pause { .. }
            | LedgerCommand::Resume,
        ) => "order",
        Effect::ReadRoutes => "look",
        Effect::Swap(..) => "swap",
        Effect::DryRun(_) => "dry run",
        Effect::AddAddress(..) => "add address",
        Effect::RemoveAddress(_) => "remove address",
        Effect::RenewAddress(_) => "renew address",
        Effect::Transfer(_) => "transfer",
        Effect::Campaign { .. } => "campaign",
        Effect::ChangeMembership(MembershipChange::LeaveJointConsensus) => "finish",
        Effect::ChangeMembership(MembershipChange::UpdateDescription(..)) => "describe",
        Effect::ChangeMembership(_) => "change",
        Effect::Respond(_, Ok(ControlResponse::Applied)) => "kept",
        Effect::Respond(_, Ok(_)) => "answer",
        Effect::Respond(_, Err(RequestRefusal::HandoverCancelled(..))) => "called off",
        Effect::Respond(_, Err(RequestRefusal::OtherMemberElected(..))) => "elsewhere",
        Effect::Respond(_, Err(_)) => "refused",
        Effect::Notify(LogNotice::Repair { .. }) => "repair",
        Effect::Notify(LogNotice::HandingOver { why, .. }) if why.reason.starts_with("failback") => {
            "failback"
        }
        Effect::LimitAddress(..) => "limit address",
        Effect::Relay(_) | Effect::Probe(_) | Effect::PublishReport => "relay",
        Effect::HoldElections(_) => "hold elections",
        Effect::RestoreAddress(_) => "restore address",
        Effect::PauseHeartbeats { .. } => "fall silent",
        Effect::Notify(_) => "story",
        Effect::Exit(_) => "exit",
    }
}

#[test]
fn the_invariants_hold_for_random_events() {
    check_seeds(1_000, 1);
}

#[test]
#[ignore = "release: it runs ten times as many seeds"]
fn the_invariants_hold_in_a_long_search() {
    check_seeds(10_000, 20);
}

/// Runs the seeds from 1 to `runs`. Each expected kind of effect has to occur `at_least` times in total.
fn check_seeds(runs: u64, at_least: u64) {
    let mut seen: BTreeMap<&str, u64> = BTreeMap::new();
    for seed in 1..=runs {
        let mut chaos = Chaos::new(seed);
        // If the run panics, the guard prints its seed.
        let guard = SeedGuard(seed);
        for _ in 0..EVENTS {
            chaos.step();
            for (_, effect) in chaos.w.past_effects.drain(..) {
                *seen.entry(kind_of(&effect)).or_default() += 1;
            }
        }
        std::mem::forget(guard);
    }
    // The runs prove little unless they have caused each of these effects.
    let all: BTreeSet<&str> = [
        "gate opens",
        "gate closes",
        "claim",
        "intent",
        "outcome",
        "moved",
        "handover",
        "recall",
        "calm",
        "order",
        "kept",
        "failback",
        "look",
        "swap",
        "add address",
        "remove address",
        "transfer",
        "answer",
        "called off",
        "elsewhere",
        "refused",
        "repair",
        "change",
        "describe",
        "story",
    ]
    .into();
    for kind in all {
        let times = seen.get(kind).copied().unwrap_or(0);
        assert!(times >= at_least, "{kind} came {times} times: {seen:?}");
    }
}

/// Prints the seed when it is dropped. A run that passes forgets the guard instead.
struct SeedGuard(u64);

impl Drop for SeedGuard {
    fn drop(&mut self) {
        eprintln!("seed {}", self.0);
    }
}
