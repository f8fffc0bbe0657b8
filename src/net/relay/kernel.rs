//! The real relay: what is wanted is in memory, and the kernel gets changes of it, or all of it again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt as _;
use rtnetlink::MulticastGroup;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::netfilter::{Changes, count_rules, tables};
use super::rules::{MAX_FLOWS, Rules};
use super::{Flow, Peer, Relay, RelayError, blocking, device, elements, nft, probe, rules, sockets};
use crate::model::{Name, Vip};
use crate::net::loops::outside_interfaces;
use crate::net::watcher::{GAP, Monitor, QUIET, RETRY, subscribe, sweep};

/// Flows in one change of a set. On a host with one core, heartbeats wait until a change is made.
const BATCH: usize = 500;

/// While flows are put back after the rules were deleted, or are reported again after a restart of vipd, packets of some
/// are not forwarded yet. Their clients must not be reset.
const RESTORING: Duration = Duration::from_secs(3);

/// How long a list of this host's own connections is good for, while another member's long list comes in by parts.
const SERVED_LASTS: Duration = Duration::from_secs(1);

/// The relay of this host: a handle, cheap to clone. Dropped, it leaves everything as it is, as after a kill:
/// forwarding ends by itself, and the next [`prepare`](Relay::prepare) or [`close`](Relay::close) removes the rest.
#[derive(Clone, Debug)]
pub struct KernelRelay(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    cluster: Name,
    own: Peer,
    vips: Vec<Vip>,
    state: Arc<Mutex<State>>,
    /// The connections that this host served at that time.
    served: Mutex<Option<(Instant, BTreeSet<Flow>)>>,
}

#[derive(Default, Debug)]
struct State {
    others: BTreeSet<Peer>,
    /// Each former owner's flows, and when the kernel drops them.
    flows: BTreeMap<Name, BTreeMap<Flow, Instant>>,
    /// Until when each gate is open, in the order in which they count.
    gates: Vec<(Name, Instant)>,
    resets_held: Option<Instant>,
    /// Until when they are held back in any case.
    restoring: Option<Instant>,
    /// `None`: there is nothing, or not all of it.
    installed: Option<Installed>,
    guard: Option<Guard>,
}

/// What stands in the kernel, apart from sets.
#[derive(PartialEq, Eq, Debug)]
struct Installed {
    device: u32,
    outside: Vec<String>,
    rules: usize,
}

/// Ends the task when it is dropped.
#[derive(Debug)]
struct Guard(JoinHandle<()>);

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl KernelRelay {
    /// `own` is this member with its own peer address. The kernel is not touched yet.
    pub fn new(cluster: Name, own: Peer, vips: Vec<Vip>) -> Self {
        Self(Arc::new(Inner { cluster, own, vips, state: Arc::default(), served: Mutex::default() }))
    }
}

/// Removes what the relays of all vipds have in this host's kernel: of every cluster and port. Connections that were
/// forwarded are reset.
pub async fn remove_all() -> Result<(), RelayError> {
    let devices = device::all().await?;
    // Without nftables there are no tables.
    let tables = tables().await.unwrap_or_default();
    let of_tables = tables.iter().filter_map(|table| rules::port(table));
    let ports: BTreeSet<u16> = devices.into_iter().map(|(port, _)| port).chain(of_tables).collect();
    let mut outcome = Ok(());
    for port in ports {
        outcome = outcome.and(remove(port).await);
    }
    outcome
}

/// Removes the tables and the device of this port. If the tables stay, so does the device, by which they are found
/// later.
async fn remove(port: u16) -> Result<(), RelayError> {
    let table = rules::table(port);
    let has_tables = tables().await.is_ok_and(|tables| tables.contains(&table));
    if has_tables {
        nft::run(rules::remove(port)).await?;
    }
    device::remove(port).await
}

impl Relay for KernelRelay {
    async fn prepare(&self, others: BTreeSet<Peer>) -> Result<(), RelayError> {
        if others.is_empty() {
            return self.close().await;
        }
        let mut state = self.0.state.lock().await;
        let own_family = self.0.own.address.is_ipv4();
        if let Some(other) = others.iter().find(|other| other.address.is_ipv4() != own_family) {
            return Err(RelayError::OtherFamily(other.name.clone()));
        }
        let is_listed = |name: &Name| others.iter().any(|other| other.name == *name);
        state.flows.retain(|name, _| is_listed(name));
        state.gates.retain(|(name, _)| is_listed(name));
        if state.guard.is_none() {
            self.0.remove_other_ports().await?;
            // A handover needs the list. Other errors than a missing module may pass.
            if let Err(error @ RelayError::NoModule(_)) = self.open_connections().await {
                return Err(error);
            }
        }
        let same = state.others == others;
        state.others = others;
        if !same {
            // Its forwarding entries are those of the members before.
            state.installed = None;
        } else if self.0.is_intact(&state).await? {
            return Ok(());
        }
        let outcome = self.0.install(&mut state).await;
        // If it has worked before, the guard goes on trying.
        if state.guard.is_none() {
            if outcome.is_ok() {
                state.guard = Some(Guard(tokio::spawn(guard(Arc::downgrade(&self.0)))));
            } else {
                *state = State::default();
                // The first error says why.
                let _ = remove(self.0.port()).await;
            }
        }
        outcome
    }

    async fn add(&self, former: &Name, flows: Vec<Flow>, lifetime: Duration) -> Result<(), RelayError> {
        let now = Instant::now();
        let end = now + lifetime;
        let drop_ended = move |known: &mut BTreeMap<Flow, Instant>| known.retain(|_, end| now < *end);
        drop(self.0.with_flows(former, drop_ended).await?);
        let flows = self.0.without_served(flows).await?;
        // Others get their turn between two batches.
        for batch in flows.chunks(BATCH) {
            let mut new = batch.to_vec();
            let add = move |known: &mut BTreeMap<Flow, Instant>| {
                new.retain(|flow| !known.contains_key(flow));
                let has_room = known.len() + new.len() <= MAX_FLOWS;
                if has_room {
                    known.extend(new.iter().map(|flow| (*flow, end)));
                }
                has_room.then_some(new)
            };
            let (mut state, new) = self.0.with_flows(former, add).await?;
            let new = new.ok_or_else(|| RelayError::TooMany(former.clone()))?;
            if !new.is_empty() || state.installed.is_none() {
                let new = new.into_iter().map(|flow| (flow, left(end))).collect();
                self.0.change(&mut state, elements::add(self.0.port(), former, new)).await?;
            }
        }
        Ok(())
    }

    async fn remove(&self, former: &Name, flows: Vec<Flow>) -> Result<(), RelayError> {
        for batch in flows.chunks(BATCH) {
            let mut old = batch.to_vec();
            let remove = move |known: &mut BTreeMap<Flow, Instant>| {
                old.retain(|flow| known.remove(flow).is_some());
                old
            };
            let (mut state, old) = self.0.with_flows(former, remove).await?;
            if !old.is_empty() || state.installed.is_none() {
                self.0.change(&mut state, elements::remove(self.0.port(), former, old)).await?;
            }
        }
        Ok(())
    }

    async fn forward(&self, to: Vec<(Name, Duration)>) -> Result<(), RelayError> {
        let mut state = self.0.state.lock().await;
        for (name, _) in &to {
            state.check(name)?;
        }
        let now = Instant::now();
        state.gates = to.iter().map(|(name, lifetime)| (name.clone(), now + *lifetime)).collect();
        let script = self.0.rules(&state).forward(&to);
        self.0.change(&mut state, nft::run(script)).await
    }

    async fn forget(&self, former: &Name) -> Result<(), RelayError> {
        let mut state = self.0.state.lock().await;
        // As in `change`: if this future is dropped, the kernel still has what is removed here.
        let installed = state.installed.take();
        // To free 100 000 flows would block the event loop.
        let flows = state.flows.remove(former);
        let free = move || {
            drop(flows);
            Ok(())
        };
        blocking(free).await?;
        state.installed = installed;
        state.gates.retain(|(name, _)| name != former);
        if state.check(former).is_err() {
            return Ok(());
        }
        let script = self.0.rules(&state).forget(former);
        self.0.change(&mut state, nft::run(script)).await
    }

    async fn hold_resets(&self, lifetime: Duration) -> Result<(), RelayError> {
        let mut state = self.0.state.lock().await;
        let end = (Instant::now() + lifetime).max(state.restoring.unwrap_or_else(Instant::now));
        state.resets_held = Some(end);
        self.0.change(&mut state, elements::hold_resets(self.0.port(), &self.0.vips, left(end))).await
    }

    async fn open_connections(&self) -> Result<BTreeSet<Flow>, RelayError> {
        fault!(wait "relay.list", error(e) => return Err(RelayError::of_sockets(e.raw_os_error().unwrap_or_default())));
        let vips = self.0.vips.clone();
        blocking(move || sockets::open_connections(&vips)).await
    }

    async fn probe(&self) -> Result<BTreeMap<Name, bool>, RelayError> {
        let others = self.0.state.lock().await.others.clone();
        device::keep_loose(self.0.port()).await?;
        let failed = |source| RelayError::Io { what: "probing the other members", source };
        probe::send(&self.0.own, &others).map_err(failed)?;
        sleep(probe::ANSWERS_WITHIN).await;
        if others.is_empty() {
            return Ok(BTreeMap::new());
        }
        let answers = elements::answers(self.0.port()).await.map_err(failed)?;
        let has_answered = |name: &Name| answers.contains(&device::mac(name)[..]);
        Ok(others.into_iter().map(|Peer { name, .. }| (name.clone(), has_answered(&name))).collect())
    }

    async fn close(&self) -> Result<(), RelayError> {
        let mut state = self.0.state.lock().await;
        *state = State::default();
        let others = self.0.remove_other_ports().await;
        remove(self.0.port()).await.and(others)
    }
}

impl State {
    fn check(&self, name: &Name) -> Result<(), RelayError> {
        let is_known = self.others.iter().any(|other| other.name == *name);
        if is_known { Ok(()) } else { Err(RelayError::Unknown(name.clone())) }
    }
}

impl Inner {
    /// Does `work` on the flows of `former`. There may be 100 000, so it runs beside the event loop.
    async fn with_flows<T: Send + 'static>(
        &self,
        former: &Name,
        work: impl FnOnce(&mut BTreeMap<Flow, Instant>) -> T + Send + 'static,
    ) -> Result<(OwnedMutexGuard<State>, T), RelayError> {
        let mut state = Arc::clone(&self.state).lock_owned().await;
        state.check(former)?;
        // As in `change`: if this future is dropped, the kernel lacks what the state has.
        let installed = state.installed.take();
        let former = former.clone();
        let work = move || {
            let outcome = work(state.flows.entry(former).or_default());
            Ok((state, outcome))
        };
        let (mut state, outcome) = blocking(work).await?;
        state.installed = installed;
        Ok((state, outcome))
    }

    fn port(&self) -> u16 {
        self.own.address.port()
    }

    fn rules<'a>(&'a self, state: &'a State) -> Rules<'a> {
        Rules { own: &self.own, vips: &self.vips, others: &state.others }
    }

    /// Brings a change that the state has already into the kernel. If the rules are not as expected, all of them are
    /// made again from the state.
    async fn change(
        &self,
        state: &mut State,
        change: impl Future<Output = Result<(), RelayError>>,
    ) -> Result<(), RelayError> {
        if state.others.is_empty() {
            return Ok(());
        }
        // Absent meanwhile: if this fails or is dropped, the kernel lacks something that the state has.
        if let Some(installed) = state.installed.take() {
            let outcome = change.await;
            if matches!(outcome, Ok(()) | Err(RelayError::Refused(_))) {
                state.installed = Some(installed);
            }
            if !matches!(outcome, Err(RelayError::Refused(_))) {
                return outcome;
            }
        }
        self.install(state).await
    }

    /// Makes all rules again, and the device if it is not the installed one. If that fails, the device is set down: it
    /// must not be open without its rules.
    async fn install(&self, state: &mut State) -> Result<(), RelayError> {
        let outcome = self.install_all(state).await;
        if outcome.is_err()
            && let Err(error) = device::set_down(self.port()).await
        {
            warn!(%error, "the relay's device may be open without its rules");
        }
        outcome
    }

    async fn install_all(&self, state: &mut State) -> Result<(), RelayError> {
        let table = rules::table(self.port());
        let now = Instant::now();
        // Packets may still come that an earlier process forwarded.
        let before = state.installed.take().map(|installed| installed.device);
        let was_there = before.is_some() || count_rules(&table).await.is_ok_and(|rules| rules > 0);
        if was_there {
            state.restoring = Some(now + RESTORING);
            state.resets_held = state.resets_held.max(state.restoring);
        }
        let device = match before {
            Some(device) if device::find(self.port()).await? == before => device,
            _ => device::make(&self.cluster, &self.own, &state.others).await?,
        };
        let outside = outside(&device::name(self.port())).await?;
        let segments = device::segments(&self.own, &state.others);
        let gates: Vec<_> = state.gates.iter().map(|(name, end)| (name.clone(), left(*end))).collect();
        let resets_held = state.resets_held.map(left).unwrap_or_default();
        nft::run(self.rules(state).install(&outside, segments, &gates, resets_held)).await?;
        device::set_up(device).await?;
        self.restore_flows(state).await?;
        let rules = count_rules(&table)
            .await
            .map_err(|source| RelayError::Io { what: "listing the rules", source })?;
        state.installed = Some(Installed { device, outside, rules });
        Ok(())
    }

    async fn restore_flows(&self, state: &State) -> Result<(), RelayError> {
        for (former, known) in &state.flows {
            let flows = self.without_served(known.keys().copied().collect()).await?;
            for batch in flows.chunks(BATCH) {
                let batch = batch.iter().filter_map(|flow| Some((*flow, left(*known.get(flow)?))));
                let batch = batch.filter(|(_, left)| !left.is_zero()).collect();
                elements::add(self.port(), former, batch).await?;
            }
        }
        Ok(())
    }

    async fn without_served(&self, mut flows: Vec<Flow>) -> Result<Vec<Flow>, RelayError> {
        if flows.is_empty() {
            return Ok(flows);
        }
        if flows.len() <= sockets::FEW {
            *self.served.lock().await = None;
            return blocking(move || sockets::drop_served(&mut flows).map(|()| flows)).await;
        }
        let mut known = self.served.lock().await;
        let (at, served) = match known.take().filter(|(at, _)| at.elapsed() < SERVED_LASTS) {
            Some(recent) => recent,
            None => {
                let vips = self.vips.clone();
                (Instant::now(), blocking(move || sockets::open_connections(&vips)).await?)
            }
        };
        // To compare 100 000 flows would block the event loop.
        let compare = move || {
            flows.retain(|flow| !served.contains(flow));
            Ok((flows, served))
        };
        let (flows, served) = blocking(compare).await?;
        *known = Some((at, served));
        Ok(flows)
    }

    /// Whether everything stands as it was installed.
    async fn is_intact(&self, state: &State) -> Result<bool, RelayError> {
        let Some(installed) = &state.installed else { return Ok(false) };
        let port = self.port();
        Ok(self.has_rules(installed).await
            && device::find(port).await? == Some(installed.device)
            && outside(&device::name(port)).await? == installed.outside)
    }

    async fn has_rules(&self, installed: &Installed) -> bool {
        count_rules(&rules::table(self.port())).await.is_ok_and(|rules| rules == installed.rules)
    }

    /// Removes what this cluster's vipd has made for other peer ports, before its configuration was changed. Other
    /// clusters may run on this host.
    async fn remove_other_ports(&self) -> Result<(), RelayError> {
        for (port, cluster) in device::all().await? {
            if port != self.port() && cluster == self.cluster.as_str() {
                remove(port).await?;
            }
        }
        Ok(())
    }
}

/// How long it is until `end`.
fn left(end: Instant) -> Duration {
    end.saturating_duration_since(Instant::now())
}

/// Where clients' packets may come in.
async fn outside(device: &str) -> Result<Vec<String>, RelayError> {
    let mut found = outside_interfaces().await?;
    found.retain(|name| name != device && rules::quotable(name));
    found.sort();
    Ok(found)
}

/// Restores what other programs delete, until the relay is dropped.
async fn guard(relay: Weak<Inner>) {
    let mut rules: Option<Changes> = None;
    let mut links: Option<Monitor> = None;
    let mut look = Look::All;
    loop {
        // Nothing is lost before there are monitors: all is looked at after they are there.
        if rules.is_none() || links.is_none() {
            rules = Changes::subscribe().ok();
            links = subscribe(&[MulticastGroup::Link]).ok();
            look = Look::All;
        }
        let Some(relay) = relay.upgrade() else { return };
        let wait = relay.restore(look).await;
        drop(relay);
        let looked = Instant::now();
        look = match timeout(wait, news(&mut rules, &mut links)).await {
            Ok(look) => look,
            Err(_elapsed) => Look::All,
        };
        // The first change after a quiet time is not delayed.
        sleep(GAP.saturating_sub(looked.elapsed())).await;
        if let Some(rules) = &mut rules {
            rules.sweep();
        }
    }
}

/// What may have changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Look {
    Rules,
    All,
}

async fn news(rules: &mut Option<Changes>, links: &mut Option<Monitor>) -> Look {
    let (Some(rules), Some(open)) = (rules, &mut *links) else { return std::future::pending().await };
    tokio::select! {
        biased;
        link = open.next() => {
            match link {
                Some(()) => sweep(open),
                None => *links = None,
            }
            Look::All
        }
        () = rules.next() => Look::Rules,
    }
}

impl Inner {
    /// Restores the rules if they are not as they were installed. Returns how long this reading is good for.
    async fn restore(&self, look: Look) -> Duration {
        let mut state = self.state.lock().await;
        let intact = match &state.installed {
            _ if state.others.is_empty() => Ok(true),
            Some(installed) if look == Look::Rules => Ok(self.has_rules(installed).await),
            _ => self.is_intact(&state).await,
        };
        let restored = match intact {
            Ok(true) => return QUIET,
            Ok(false) => self.install(&mut state).await,
            Err(error) => Err(error),
        };
        match restored {
            Ok(()) => {
                info!(
                    "the relay's rules are restored: another program had deleted them, or an interface came or went"
                );
                QUIET
            }
            Err(error) => {
                warn!(%error, "the relay's rules could not be restored, trying again");
                RETRY
            }
        }
    }
}
