//! Measures the parts that a failover runs through: the store, the engine, the ledger and the fence.
//!
//! `cargo bench --workspace --bench micro`. The store's directory is in $TMPDIR. On a tmpfs its fdatasync
//! would cost nothing.
#![allow(clippy::expect_used, clippy::panic, reason = "nothing is measured where anything here fails")]

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use divan::Bencher;
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, RaftLogStorage as _};
use openraft::type_config::TypeConfigExt as _;
use vipd_engine::decide::{
    Effect, Engine, Event, Gate, MemberSettings, PeerReport, RaftRole, RaftView, ReloadableSettings, StepTime,
};
use vipd_engine::ledger::{Ledger, LedgerCommand};
use vipd_model::route::{ObservedRoutes, SwapOutcome};
use vipd_model::{
    Epoch, Health, Incarnation, MemberDescription as Listed, Name, ObservedRoute, QuorumLossPolicy, RouteKey,
    RouteTableId, Term, Time, WallMs,
};
use vipd_raft::store::RaftStore;
use vipd_raft::types::{LogId, RaftLogEntry, TypeConfig};

fn main() {
    divan::main();
}

const ME: Incarnation = Incarnation(1);
const OTHERS: [Incarnation; 2] = [Incarnation(2), Incarnation(3)];
const TERM: Term = Term(2);
const LEASE: Duration = Duration::from_millis(200);

/// Parses a name or id from this file.
fn parsed<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
    text.parse().expect("well-formed")
}

fn member(name: &str) -> Listed {
    let peer = format!("{name}:7400");
    Listed { name: parsed(name), peer, admin: None, zone: None, priority: 100, witness: false }
}

fn tables(count: usize) -> Vec<RouteTableId> {
    (0..count).map(|n| parsed(&format!("rtb-{n:03}"))).collect()
}

fn routes(count: usize) -> Vec<RouteKey> {
    let vip = parsed("192.168.77.10/32");
    tables(count).into_iter().map(|table| RouteKey::Overlay { table, vip }).collect()
}

fn claim(member: &str, term: Term, count: usize) -> LedgerCommand {
    LedgerCommand::Claim { member: parsed(member), term, at: WallMs(0), routes: routes(count) }
}

/// A member whose fake adapters execute the engine's effects immediately.
struct Member {
    engine: Engine,
    ledger: Ledger,
    index: u64,
    now: Time,
    cloud: ObservedRoutes,
}

impl Member {
    /// Returns a follower. az-b owned the VIP in the previous term, and the routes point to it.
    fn follower(count: usize) -> Self {
        let names = ["az-a", "az-b", "az-c"];
        let settings = MemberSettings {
            elastic_ips: Vec::new(),
            zone_id: None,
            me: parsed("az-a"),
            my_incarnation: ME,
            vips: vec![parsed("192.168.77.10/32")],
            eni: Some(parsed("eni-a")),
            margin: Duration::from_millis(10),
            election_max: LEASE,
            attempt_timeout: Duration::from_secs(1),
            address_lifetime: None,
            relay_limit: std::time::Duration::ZERO,
            reloadable: ReloadableSettings {
                routing: Default::default(),
                table_zones: BTreeMap::new(),
                own_description: member("az-a"),
                tables: tables(count),
                create_missing: false,
                reconcile_interval: Duration::from_secs(10),
                on_unreachable: vipd_model::UnreachablePortPolicy::Move,
                service_ports: Default::default(),
                required_backends: Default::default(),
                shutdown_wait: std::time::Duration::ZERO,
                on_quorum_loss: QuorumLossPolicy::Hold,
                failback: false,
                min_hold: Duration::from_secs(10),
            },
        };
        let now = Time::from_millis(100_000);
        let at_b = ObservedRoute::Active(Some(parsed("eni-b")));
        let cloud = ObservedRoutes {
            tables: tables(count),
            routes: routes(count).into_iter().map(|key| (key, at_b.clone())).collect(),
            ..ObservedRoutes::default()
        };
        let engine = Engine::new(settings, StepTime { time: now, wall: WallMs(0) });
        let mut this = Self { engine, ledger: Ledger::default(), index: 0, now, cloud };
        this.event(Event::Raft(this.view(RaftRole::Follower, Term(1), Some(OTHERS[0]))));
        for name in names.into_iter().skip(1) {
            let peer = PeerReport { is_reachable: true, health: Health::Healthy, ..PeerReport::default() };
            this.event(Event::PeerReported(parsed::<Name>(name), peer));
        }
        this.apply(Term(1), &claim("az-b", Term(1), 0));
        this
    }

    /// Returns a member that became the leader and owner a minute ago.
    fn owner(count: usize) -> Self {
        let mut this = Self::follower(count);
        this.event(Event::Raft(this.view(RaftRole::Leader, TERM, Some(ME))));
        for _ in 0..600 {
            this.now = this.now + Duration::from_millis(100);
            this.acknowledged();
            this.event(Event::Tick);
        }
        assert!(
            this.engine.is_owner_with_lease(this.now) && this.ledger.claim.as_ref().is_some_and(|c| c.done)
        );
        this
    }

    fn view(&self, role: RaftRole, term: Term, leader: Option<Incarnation>) -> RaftView {
        let all = [ME, OTHERS[0], OTHERS[1]];
        RaftView {
            role,
            term,
            leader,
            voter_sets: vec![all.into()],
            nodes: all.into_iter().zip(["az-a", "az-b", "az-c"].map(member)).collect(),
            membership_version: 1,
            removal_index: None,
            last_index: self.index,
            last_append_at: Some(self.now),
            campaigned_at: None,
            has_uncommitted_voters: false,
        }
    }

    fn acknowledgement(&self) -> Event {
        Event::Acknowledged { from: OTHERS[0], term: TERM, sent: self.now, granted: LEASE }
    }

    fn acknowledged(&mut self) {
        self.event(self.acknowledgement());
    }

    fn apply(&mut self, term: Term, command: &LedgerCommand) {
        self.index += 1;
        self.ledger.apply(self.index, term.0, command);
        self.event(Event::Applied { ledger: Arc::new(self.ledger.clone()), index: self.index });
    }

    fn step(&mut self, event: Event) -> Vec<Effect> {
        self.engine.step(StepTime { time: self.now, wall: WallMs(0) }, event)
    }

    fn event(&mut self, event: Event) {
        for effect in self.step(event) {
            match effect {
                Effect::Propose(command) => self.apply(TERM, &command),
                Effect::ReadRoutes => {
                    self.event(Event::RoutesRead { asked: self.now, result: Ok(self.cloud.clone()) })
                }
                Effect::Swap(swap, permit) => {
                    let target = ObservedRoute::Active(Some(swap.eni.clone()));
                    self.cloud.routes.insert(swap.route.clone(), target);
                    let outcome = SwapOutcome::Done { request_id: None };
                    self.event(Event::Swapped { swap, epoch: permit.epoch(), outcome });
                }
                Effect::AddAddress(vip, _) | Effect::RestoreAddress(vip) => {
                    self.event(Event::Addresses(BTreeSet::from([vip])))
                }
                Effect::RemoveAddress(_) => self.event(Event::Addresses(BTreeSet::new())),
                Effect::Gate(_)
                | Effect::RenewAddress(_)
                | Effect::LimitAddress(..)
                | Effect::Relay(_)
                | Effect::Probe(_)
                | Effect::PublishReport
                | Effect::ReadZones
                | Effect::DryRun(_)
                | Effect::Transfer(_)
                | Effect::PauseHeartbeats { .. }
                | Effect::Campaign { .. }
                | Effect::HoldElections(_)
                | Effect::ChangeMembership(_)
                | Effect::Respond(..)
                | Effect::Notify(_)
                | Effect::Exit(_) => {}
            }
        }
    }
}

/// Measures an owner's most frequent event: a heartbeat's acknowledgement, which arrives about sixty times a second.
#[divan::bench(args = [3, 50])]
fn step_owner_acknowledged(bencher: Bencher<'_, '_>, tables: usize) {
    let mut owner = Member::owner(tables);
    bencher.bench_local(|| {
        // Two followers answer a heartbeat every 30 ms.
        owner.now = owner.now + Duration::from_millis(15);
        let effects = owner.step(black_box(owner.acknowledgement()));
        assert_matches!(effects.first(), Some(Effect::Gate(Some(_))), "each one prolongs the permit");
        effects
    });
}

#[divan::bench(args = [3, 50])]
fn step_owner_tick(bencher: Bencher<'_, '_>, tables: usize) {
    let mut owner = Member::owner(tables);
    bencher.bench_local(|| owner.step(black_box(Event::Tick)));
}

/// Measures the decisive step of a failover: the claim is applied, the gate opens, and every route change starts.
#[divan::bench(args = [3, 50])]
fn step_claim_applied(bencher: Bencher<'_, '_>, tables: usize) {
    bencher
        .with_inputs(|| {
            let mut member = Member::follower(tables);
            let view = member.view(RaftRole::Leader, TERM, Some(ME));
            member.step(Event::Raft(view));
            member.step(member.acknowledgement());
            member.step(Event::Addresses(BTreeSet::from([parsed("192.168.77.10/32")])));
            member.ledger.apply(member.index + 1, TERM.0, &claim("az-a", TERM, tables));
            let event = Event::Applied { ledger: Arc::new(member.ledger.clone()), index: member.index + 1 };
            (member, event)
        })
        .bench_local_values(|(mut member, event)| {
            let effects = member.step(event);
            let swaps = effects.iter().filter(|e| matches!(e, Effect::Swap(..))).count();
            assert_eq!(swaps, tables);
            (member, effects)
        });
}

/// Measures applying the log entries of a whole failover: the claim, the outcome and the move.
#[divan::bench(args = [3, 50])]
fn ledger_apply_failover(bencher: Bencher<'_, '_>, tables: usize) {
    let mut full = Ledger::default();
    for term in 1..=256 {
        full.apply(term, term, &claim(if term % 2 == 0 { "az-a" } else { "az-b" }, Term(term), tables));
    }
    let epoch = Epoch(257);
    let commands = [
        claim("az-b", Term(257), tables),
        LedgerCommand::Outcome { epoch, serial: 0, settled: routes(tables) },
        LedgerCommand::Moved {
            epoch,
            phases: vipd_engine::ledger::MovePhaseDurations::default(),
            total_us: 300_000,
            in_sync: true,
            request_ids: Vec::new(),
        },
    ];
    bencher.with_inputs(|| full.clone()).bench_local_values(|mut ledger| {
        for (index, command) in (257..).zip(&commands) {
            ledger.apply(index, 257, command);
        }
        assert!(ledger.unsettled.is_empty());
        ledger
    });
}

/// Measures the gate's check, which runs each time the request body of a route change is polled.
#[divan::bench]
fn gate_check(bencher: Bencher<'_, '_>) {
    let owner = Member::owner(3);
    let permit = owner.engine.open_permit().expect("an owner's");
    let gate = Gate::new(Duration::from_millis(10));
    gate.set(Some(permit));
    let now = owner.now;
    assert_eq!(gate.check(&permit, now), Ok(()));
    bencher.bench_local(|| gate.check(black_box(&permit), black_box(now)));
}

/// Measures storing one claim as a follower does before it responds: append, flush and sync.
#[divan::bench(args = [3, 50], sample_count = 300, sample_size = 1)]
fn store_append_fdatasync(bencher: Bencher<'_, '_>, tables: usize) {
    let dir = tempfile::tempdir().expect("a directory");
    let fatal = Arc::new(|cause: &str| panic!("{cause}"));
    let mut store =
        RaftStore::open(&dir.path().join("data"), &parsed("edge"), &parsed("az-a"), fatal).expect("a store");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let mut index = 0;
    bencher.bench_local(|| {
        let payload = EntryPayload::Normal(claim("az-a", TERM, tables));
        let entry = RaftLogEntry { log_id: LogId::new_term_index(TERM.0, index), payload };
        index += 1;
        runtime.block_on(async {
            let (tx, rx) = TypeConfig::oneshot();
            store.append([entry], IOFlushed::signal(tx)).await.expect("taken");
            rx.await.expect("an answer").expect("saved");
        });
    });
}
