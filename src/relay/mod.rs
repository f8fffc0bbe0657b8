//! The relay's task: it carries out the plan that [`decide`](crate::decide) makes, and says what it finds.
//!
//! ```text
//!   driver --RelayPlan--> Exchange --add, forward, hold resets--> net::relay (kernel)
//!          <--RelayView--    |  ^----open connections----------------'
//!                            |
//!                            '--Relay (gRPC)--> the owner, or the target of a handover
//! ```
//!
//! A former owner tells the owner of its connections: first of all of them, then of what has changed. Whatever goes
//! wrong here, the VIP moves as it would without the relay, and clients whose connections are not known get a reset.

mod addresses;
mod reported;
mod silence;
mod wire;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

pub use self::addresses::resolve_own;
use self::addresses::{Addresses, lookup};
use self::reported::{Changes, Known, Sent};
use self::silence::Silence;
use crate::clock;
use crate::decide::{HOLDS_RESETS_BEFORE, RelayPlan, RelayView};
use crate::model::{Name, Time, Vip};
use crate::mutant::{self, Mutant};
use crate::net::relay::{Flow, Relay, RelayError};
use crate::proto;
use crate::raft::Group;
use crate::runtime;

/// How often a former owner reports, and how often the owner renews what it forwards.
const EVERY: Duration = Duration::from_secs(1);

/// How often a former owner reports while new connections may still reach it.
const QUICKLY: Duration = Duration::from_millis(50);

/// Listing 100 000 connections is slow. Lists take at most a fifth of the time.
const SPARED: u32 = 4;

/// How long the kernel goes on forwarding without vipd: long enough for a restart, and short enough for clients that
/// would get a reset.
const FORWARDS_ALONE: Duration = Duration::from_secs(15);

/// How much of that time is left when it is renewed. Each time runs the program `nft`.
const RENEWS_BEFORE: Duration = Duration::from_secs(10);

/// The kernel drops a connection after this time if nobody removes it. Forwarding ends much earlier.
const FLOWS_LAST: Duration = Duration::from_secs(2 * 86_400);

/// How often names are resolved again.
const RESOLVES_EVERY: Duration = Duration::from_secs(60);

/// How soon the relay is set up again if it could not be.
const AGAIN: Duration = Duration::from_secs(10);

/// What this member is.
#[derive(Clone, Debug)]
pub struct Settings {
    pub me: Name,
    /// Its own peer address.
    pub address: SocketAddr,
    pub vips: Vec<Vip>,
    /// `vip.lifetime_s`: how long this host keeps the VIP without vipd; zero: without an end.
    pub address_lasts: Duration,
}

/// The two ends of the channels between the driver and this task.
#[derive(Debug)]
pub struct Channels {
    pub plan: watch::Receiver<RelayPlan>,
    pub view: watch::Sender<RelayView>,
}

struct Exchange<R> {
    settings: Settings,
    group: Group,
    kernel: R,
    plan: watch::Receiver<RelayPlan>,
    view: watch::Sender<RelayView>,
    /// Use it only through [`with_known`](Self::with_known).
    known: Arc<tokio::sync::Mutex<Known>>,
    /// Members whose connections are forwarded although this member does not own yet, each until when. The owner that
    /// is about to hand over comes first, then those for which it forwards.
    announced: Mutex<Vec<(Name, Time)>>,
    /// To whom the kernel forwards, each until when.
    forwarding: tokio::sync::Mutex<Vec<(Name, Time)>>,
}

/// Runs until the process ends.
pub async fn run<R: Relay>(settings: Settings, group: Group, kernel: R, channels: Channels) {
    let Channels { plan, view } = channels;
    let (known, announced, forwarding) = (Arc::default(), Mutex::default(), tokio::sync::Mutex::default());
    let exchange = Arc::new(Exchange { settings, group, kernel, plan, view, known, announced, forwarding });
    // Weak: the group holds the handler, and the exchange holds the group.
    let weak = Arc::downgrade(&exchange);
    exchange.group.set_relay_handler(Box::new(move |part| {
        let exchange = weak.upgrade();
        Box::pin(async move {
            match exchange {
                Some(exchange) => exchange.hear_to_the_end(part).await,
                None => stopping(),
            }
        })
    }));
    tokio::join!(exchange.prepare(), exchange.tell(), exchange.forward(), exchange.probe());
}

/// Waits for a new plan, for `pause` at most. When the driver has ended, no plan comes any more, and `changed` returns
/// at once each time.
async fn next_plan(plan: &mut watch::Receiver<RelayPlan>, pause: Duration) {
    if let Ok(Err(_)) = runtime::timeout(pause, plan.changed()).await {
        std::future::pending::<()>().await;
    }
}

fn stopping() -> proto::RelayResponse {
    proto::RelayResponse { problem: "vipd is stopping".to_owned(), ..Default::default() }
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<R: Relay> Exchange<R> {
    fn note(&self, change: impl FnOnce(&mut RelayView)) {
        self.view.send_if_modified(|view| {
            let before = view.clone();
            change(view);
            *view != before
        });
    }

    /// Does `work` on the reported connections. One report can add or remove 100 000, so it runs beside the event loop.
    async fn with_known<T: Send + 'static>(&self, work: impl FnOnce(&mut Known) -> T + Send + 'static) -> T {
        let mut known = Arc::clone(&self.known).lock_owned().await;
        // The lock comes back to this task, so that no later report can overtake it on its way to the kernel.
        let (_known, outcome) = runtime::compute(move || {
            fault!("relay.known");
            let outcome = work(&mut known);
            (known, outcome)
        })
        .await;
        outcome
    }

    /// Sets the relay up at the start and whenever the members or their addresses change.
    async fn prepare(&self) {
        let mut addresses = Addresses::default();
        let (mut resolved, mut resolve_at) = (None, clock::now());
        let mut prepared = None;
        loop {
            let members = self.group.peer_addresses();
            let now = clock::now();
            if resolved.as_ref() == Some(&members) && now < resolve_at {
                runtime::sleep(EVERY).await;
                continue;
            }
            let peers = addresses.resolve(&members, self.settings.address, lookup).await;
            let is_whole = peers.len() == members.len();
            resolve_at = now + if is_whole { RESOLVES_EVERY } else { AGAIN };
            resolved = Some(members);
            if prepared.as_ref() == Some(&peers) {
                continue;
            }
            let problem = self.kernel.prepare(peers.clone()).await.err().map(|error| error.to_string());
            if self.view.borrow().problem != problem {
                match &problem {
                    Some(problem) => {
                        tracing::warn!(%problem, "planned moves reset connections: the relay cannot be set up")
                    }
                    None => tracing::info!("the relay is set up again"),
                }
            }
            if problem.is_none() {
                prepared = Some(peers);
            } else {
                (prepared, resolve_at) = (None, now + AGAIN);
            }
            self.note(|view| view.problem = problem);
        }
    }

    /// Reports the connections that are open here to the member that the plan names.
    async fn tell(&self) {
        let mut plan = self.plan.clone();
        let mut sent = None;
        let mut passed_on = BTreeSet::new();
        loop {
            let current = plan.borrow_and_update().clone();
            let Some(to) = current.report_to else {
                sent = None;
                if plan.changed().await.is_err() {
                    return std::future::pending().await;
                }
                continue;
            };
            let began = clock::now();
            if sent.as_ref().is_none_or(|sent: &Sent| !sent.is_to(&to)) {
                passed_on.clear();
            }
            let mut is_reported = false;
            let listed = self.kernel.open_connections().await;
            let listing = clock::now().since(began);
            match listed {
                Ok(flows) => {
                    // The report can take seconds, and the old number may be zero.
                    self.note(|view| view.open = Some(flows.len()));
                    let list = List {
                        of: &self.settings.me,
                        flows,
                        before_move: current.before_move,
                        address_lasts: self.settings.address_lasts,
                    };
                    is_reported = self.report(&mut sent, &to, list).await
                        && (!current.before_move || self.pass_on(&to, &mut passed_on).await);
                }
                Err(error) => tracing::warn!(%error, "the open connections could not be listed"),
            }
            let mut pause = if current.quickly { QUICKLY } else { EVERY };
            if is_reported {
                self.note(|view| view.reported = Some((to.clone(), began)));
                pause = pause.max(listing * SPARED);
            }
            if !self.settings.address_lasts.is_zero() {
                // The owner forgets the connections when the address would have expired.
                pause = pause.min(self.settings.address_lasts / 3);
            }
            next_plan(&mut plan, pause).await;
        }
    }

    /// Tells the next owner of the connections that this owner forwards to others. Returns whether it knows all of
    /// them.
    async fn pass_on(&self, to: &Name, passed_on: &mut BTreeSet<Name>) -> bool {
        let forward = self.plan.borrow().forward.clone();
        for (of, _) in forward.iter().filter(|(of, _)| of != to) {
            if passed_on.contains(of) {
                continue;
            }
            let former = of.clone();
            let (flows, ends) =
                self.with_known(move |known| (known.flows(&former), known.address_ends(&former))).await;
            // At least a millisecond, since zero means without an end.
            let left = ends.map(|end| end.since(clock::now()).max(Duration::from_millis(1)));
            let list = List { of, flows, before_move: true, address_lasts: left.unwrap_or_default() };
            if !self.report(&mut None, to, list).await {
                return false;
            }
            passed_on.insert(of.clone());
        }
        true
    }

    /// Whether `to` knows all of these connections now.
    async fn report(&self, sent: &mut Option<Sent>, to: &Name, list: List<'_>) -> bool {
        let List { of, flows, before_move, address_lasts } = list;
        let flows = Arc::new(flows);
        let address_lasts_ms = u64::try_from(address_lasts.as_millis()).unwrap_or(u64::MAX);
        // If the receiver lacks a part, it gets the whole list once.
        for _ in 0..2 {
            let known = sent.take().filter(|sent| sent.is_to(to));
            let mut known = known.unwrap_or_else(|| Sent::new(to.clone(), runtime::random_u64()));
            let mut is_taken = true;
            let (member, now_open) = (of.clone(), Arc::clone(&flows));
            let parts;
            // There may be 100 000.
            (known, parts) = runtime::compute(move || {
                let parts = known.update(&member, now_open);
                (known, parts)
            })
            .await;
            for part in parts {
                let part = proto::RelayRequest { before_move, address_lasts_ms, ..part };
                match self.group.report_connections(to, part).await {
                    Ok(answer) if !answer.problem.is_empty() => {
                        tracing::warn!(member = %to, problem = %answer.problem, "open connections are not forwarded");
                        return false;
                    }
                    Ok(answer) if answer.resend => {
                        is_taken = false;
                        break;
                    }
                    Ok(_) => self.note(|view| view.progress = Some((to.clone(), clock::now()))),
                    Err(error) => {
                        tracing::debug!(member = %to, %error, "open connections not reported");
                        return false;
                    }
                }
            }
            if is_taken {
                *sent = Some(known);
                return true;
            }
        }
        false
    }

    /// Takes in a part of another member's list, even if the sender no longer waits for the answer. Otherwise the
    /// kernel could lack connections that this member has noted.
    async fn hear_to_the_end(self: Arc<Self>, part: proto::RelayRequest) -> proto::RelayResponse {
        let (answer, answered) = tokio::sync::oneshot::channel();
        runtime::spawn(async move {
            let _ = answer.send(self.hear(part).await);
        });
        answered.await.unwrap_or_else(|_| stopping())
    }

    async fn hear(&self, part: proto::RelayRequest) -> proto::RelayResponse {
        let answer = proto::RelayResponse::default();
        let is_other = |name: &Name| *name != self.settings.me;
        // This member's own connections, as another one has them, are here already.
        let Some(of) = part.member.parse::<Name>().ok().filter(is_other) else { return answer };
        let (before_move, is_new_list) = (part.before_move, part.part == 1);
        let (now, former, vips) = (clock::now(), of.clone(), self.settings.vips.clone());
        let (changes, counts) =
            self.with_known(move |known| (known.take(now, &former, &part, &vips), known.counts())).await;
        let Some(Changes { opened, closed, left_out }) = changes else {
            return proto::RelayResponse { resend: true, ..answer };
        };
        if left_out > 0 {
            tracing::warn!(member = %of, left_out, "too many open connections: some are reset when they need this member");
        }
        self.note(|view| view.known = counts);
        let mut outcome = self.take_over(&of, opened, closed).await;
        if outcome.is_ok() && before_move {
            outcome = self.expect_move(&of, is_new_list).await;
        }
        if let Err(error) = outcome {
            // The next report begins with the whole list.
            self.with_known(move |known| known.forget(&of)).await;
            return proto::RelayResponse { problem: error.to_string(), ..answer };
        }
        answer
    }

    async fn take_over(&self, of: &Name, opened: Vec<Flow>, closed: Vec<Flow>) -> Result<(), RelayError> {
        if !closed.is_empty() {
            self.kernel.remove(of, closed).await?;
        }
        if !opened.is_empty() {
            self.kernel.add(of, opened, FLOWS_LAST).await?;
        }
        Ok(())
    }

    /// This member is about to get the VIP, and `of` has connections whose packets it is to forward. `is_new_list`: this is
    /// the first part of a list.
    async fn expect_move(&self, of: &Name, is_new_list: bool) -> Result<(), RelayError> {
        let now = clock::now();
        // It may have been announced for the move before this one.
        if !self.announce(of, now + FORWARDS_ALONE) && !is_new_list {
            return Ok(());
        }
        let outcome = self.forward_before_claim(now).await;
        if outcome.is_err() {
            // The next part tries again. Until then, the handover waits.
            lock(&self.announced).retain(|(name, _)| name != of);
        }
        outcome
    }

    /// The first route may change right after this member's claim, before it could ask for this.
    async fn forward_before_claim(&self, now: Time) -> Result<(), RelayError> {
        fault!(wait "relay.announced", error(e) => return Err(RelayError::Io { what: "forwarding", source: e }));
        self.hold_resets(HOLDS_RESETS_BEFORE).await?;
        self.update_forwarding(now).await
    }

    /// Makes the kernel forward as planned, if it does not yet or would end much too early.
    async fn update_forwarding(&self, now: Time) -> Result<(), RelayError> {
        let mut forwarding = self.forwarding.lock().await;
        let targets = self.forward_targets(now);
        let planned: Vec<_> = targets.iter().map(|(name, lasts)| (name.clone(), now + *lasts)).collect();
        let is_right = |((planned, end), (name, until)): (&(Name, Time), &(Name, Time))| {
            planned == name && (*end <= *until || now + RENEWS_BEFORE < *until)
        };
        if planned.len() != forwarding.len() || !planned.iter().zip(forwarding.iter()).all(is_right) {
            self.kernel.forward(targets).await?;
            *forwarding = planned;
        }
        Ok(())
    }

    /// Returns whether it is new.
    fn announce(&self, of: &Name, until: Time) -> bool {
        let mut announced = lock(&self.announced);
        let known = announced.iter_mut().find(|(name, _)| name == of);
        let is_new = known.is_none();
        match known {
            Some((_, end)) => *end = until,
            None => announced.push((of.clone(), until)),
        }
        is_new
    }

    async fn hold_resets(&self, lifetime: Duration) -> Result<(), RelayError> {
        if mutant::on(Mutant::HoldResets) {
            return Ok(());
        }
        self.kernel.hold_resets(lifetime).await
    }

    /// The newest former owner comes first: it is the one that hands over.
    fn forward_targets(&self, now: Time) -> Vec<(Name, Duration)> {
        let plan = self.plan.borrow().forward.clone();
        let unreachable = self.view.borrow().unreachable.clone();
        let announced = lock(&self.announced).clone().into_iter();
        let announced = announced.filter(|(name, _)| {
            !unreachable.contains(name) && plan.iter().all(|(planned, _)| planned != name)
        });
        let all = announced.chain(plan.iter().cloned());
        all.filter(|(_, until)| now < *until)
            .map(|(name, until)| (name, until.since(now).min(FORWARDS_ALONE)))
            .collect()
    }

    /// Keeps the kernel forwarding as planned.
    async fn forward(&self) {
        let mut plan = self.plan.clone();
        let mut before = RelayPlan::default();
        loop {
            let now = clock::now();
            let current = plan.borrow_and_update().clone();
            // A member that has left the plan gets no packets, even if it was announced.
            let is_planned = |name: &Name| current.forward.iter().any(|(planned, _)| planned == name);
            for (name, _) in before.forward.iter().filter(|(name, _)| !is_planned(name)) {
                lock(&self.announced).retain(|(announced, _)| announced != name);
            }
            lock(&self.announced).retain(|(_, until)| now < *until);
            let (mut claim, mut hold_resets) = (current.claim, current.hold_resets);
            // The kernel ends a hold by itself. By then the next move may have been announced, which has its own.
            let is_new = hold_resets.is_some() && hold_resets != before.hold_resets;
            if is_new || claim != before.claim {
                let left = hold_resets.map_or(Duration::ZERO, |until| until.since(now));
                if let Err(error) = self.hold_resets(left).await {
                    tracing::warn!(%error, "resets could not be held back");
                    // The next round tries again.
                    (claim, hold_resets) = (before.claim, before.hold_resets);
                }
            }
            if let Err(error) = self.update_forwarding(now).await {
                tracing::warn!(%error, "packets of former owners' connections are not forwarded");
            }
            self.forget_old(now, &current).await;
            before = RelayPlan { claim, hold_resets, ..current };
            next_plan(&mut plan, EVERY).await;
        }
    }

    async fn forget_old(&self, now: Time, plan: &RelayPlan) {
        let kept = plan.forward.iter().map(|(name, _)| name.clone()).collect();
        let old = self.with_known(move |known| known.drop_old(now, FORWARDS_ALONE, &kept)).await;
        for name in &old {
            if let Err(error) = self.kernel.forget(name).await {
                tracing::warn!(%error, member = %name, "its connections could not be forgotten");
            }
            // It has closed the gate.
            self.forwarding.lock().await.retain(|(forwarded, _)| forwarded != name);
        }
        if !old.is_empty() {
            let counts = self.with_known(|known| known.counts()).await;
            self.note(|view| view.known = counts);
        }
    }

    /// Finds the members that the relay's packets do not reach: UDP may be closed between the hosts, or a host is gone.
    /// A former owner whose vipd is stopped still answers, since its kernel does.
    async fn probe(&self) {
        let mut silence = Silence::default();
        loop {
            let began = clock::now();
            match self.kernel.probe().await {
                Ok(answered) => silence.note(answered),
                Err(error) => tracing::debug!(%error, "the other members could not be probed"),
            }
            self.note(|view| (view.unreachable, view.cut_off) = (silence.unreachable(), silence.cut_off()));
            runtime::sleep(EVERY.saturating_sub(clock::now().since(began))).await;
        }
    }
}

/// A list of connections as it is reported.
struct List<'a> {
    of: &'a Name,
    flows: BTreeSet<Flow>,
    before_move: bool,
    /// How long the host of `of` keeps the VIP without vipd; zero: without an end.
    address_lasts: Duration,
}
