//! The real relay.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use super::message::{BY_OWNER, Messenger};
use super::netfilter::{self, Netlink};
use super::rules::{self, ANSWER_LIFETIME, ANSWERS, ENTERED};
use super::upkeep::{self, Upkeep};
use super::{
    Family, Peer, Probes, Relay, RelayError, TRAFFIC_LIFETIME, blocking, conntrack, device, sockets,
};
use crate::decide::{Directions, Permit};
use crate::model::{Name, Vip};

/// How long a round of probes waits for answers. The next round finds a later one.
const ANSWER_WAIT: Duration = Duration::from_millis(20);

/// The relay of this host: a handle, cheap to clone. If it is dropped, everything stays in the kernel, as after a kill.
#[derive(Clone, Debug)]
pub struct KernelRelay {
    own: Peer,
    vips: Vec<Vip>,
    upkeep: Arc<Upkeep>,
    /// `None` until the relay is prepared.
    messenger: Arc<Mutex<Option<Arc<Messenger>>>>,
}

impl KernelRelay {
    /// `own` is this member with its own peer address. `interface` carries the VIPs. The kernel is not touched yet.
    pub fn new(cluster: Name, own: Peer, vips: Vec<Vip>, interface: String) -> Self {
        let upkeep = Arc::new(Upkeep::new(cluster, own.clone(), vips.clone(), interface));
        Self { own, vips, upkeep, messenger: Arc::default() }
    }

    fn messenger(&self) -> Option<Arc<Messenger>> {
        self.messenger.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_messenger(&self, messenger: Option<Messenger>) {
        *self.messenger.lock().unwrap_or_else(PoisonError::into_inner) = messenger.map(Arc::new);
    }
}

/// Removes what the relays of all vipds have in this host's kernel, of every cluster and port.
pub async fn remove_all() -> Result<(), RelayError> {
    let devices = device::all().await?;
    // Without nftables there are no tables.
    let tables = netfilter::tables().await.unwrap_or_default();
    let of_tables = tables.iter().filter_map(|table| rules::port(&table.name));
    let ports: BTreeSet<u16> = devices.iter().map(|device| device.port).chain(of_tables).collect();
    let mut outcome = Ok(());
    for port in ports {
        outcome = outcome.and(upkeep::remove(port).await);
    }
    outcome
}

impl Relay for KernelRelay {
    async fn prepare(&self, others: BTreeSet<Peer>) -> Result<(), RelayError> {
        if others.is_empty() {
            return self.close().await;
        }
        let family = Family::of(self.own.address.ip());
        if let Some(other) = others.iter().find(|other| Family::of(other.address.ip()) != family) {
            return Err(RelayError::OtherFamily(other.name.clone()));
        }
        // A former owner has to count its connections. Only a missing module rules that out for good.
        if self.messenger().is_none()
            && let Err(error @ RelayError::NoModule(_)) = self.count_connections().await
        {
            return Err(error);
        }
        let messenger = Messenger::new(&self.own, &others, &self.vips);
        let messenger =
            messenger.map_err(|source| RelayError::Io { what: "opening a UDP socket", source })?;
        self.upkeep.keep(others).await?;
        self.set_messenger(Some(messenger));
        self.upkeep.reloaded.notify_one();
        Ok(())
    }

    async fn reloaded(&self) {
        self.upkeep.reloaded.notified().await;
    }

    fn suggest(&self, directions: &Directions) {
        self.messenger().inspect(|messenger| messenger.direct(&self.own.name, directions, 0));
    }

    fn direct(&self, host: &Name, directions: &Directions, _permit: &Permit) {
        self.messenger().inspect(|messenger| messenger.direct(host, directions, BY_OWNER));
    }

    async fn probe(&self) -> Result<Probes, RelayError> {
        let Some(messenger) = self.messenger() else { return Ok(Probes::default()) };
        messenger.probe();
        tokio::time::sleep(ANSWER_WAIT).await;
        let table = rules::table(self.own.address.port());
        let probes = netfilter::ask(move |netlink| read_probes(netlink, &table, &messenger)).await;
        probes.map_err(|source| RelayError::Io { what: "probing the other members", source })
    }

    fn greet(&self, older: &Name) {
        self.messenger().inspect(|messenger| messenger.greet(older));
    }

    async fn count_connections(&self) -> Result<usize, RelayError> {
        fault!(wait "relay.list", error(e) => return Err(RelayError::of_sockets(e)));
        let vips = self.vips.clone();
        let own = blocking(move || sockets::list(&vips).map(|sockets| sockets.len())).await?;
        Ok(own + conntrack::count(self.vips.clone()).await.map_err(RelayError::of_sockets)?)
    }

    async fn close_connections(
        &self,
        is_wanted: impl Fn() -> bool + Send + 'static,
    ) -> Result<(), RelayError> {
        let vips = self.vips.clone();
        blocking(move || {
            let sockets = sockets::list(&vips)?;
            if is_wanted() { sockets::close(sockets) } else { Ok(()) }
        })
        .await
    }

    async fn close(&self) -> Result<(), RelayError> {
        self.set_messenger(None);
        self.upkeep.close().await
    }
}

fn read_probes(netlink: &Netlink, table: &str, messenger: &Messenger) -> io::Result<Probes> {
    let mut probes = Probes::default();
    let mut answers = Vec::new();
    for family in [Family::V4, Family::V6] {
        for (_, left) in netlink.elements(family, table, ENTERED)? {
            probes.traffic_age =
                probes.traffic_age.into_iter().chain([TRAFFIC_LIFETIME.saturating_sub(left)]).min();
        }
        // A host may have the VIP of only one IP version, so the newest answer of each version counts.
        let mut elements = netlink.elements(family, table, ANSWERS)?;
        elements.sort_by_key(|(_, left)| *left);
        let read = |(key, left): &(Vec<u8>, Duration)| {
            let (name, state) = messenger.read_answer(source(key)?)?;
            Some((name, (ANSWER_LIFETIME.saturating_sub(*left), state)))
        };
        answers.push(elements.iter().filter_map(read).collect::<BTreeMap<_, _>>());
    }
    for name in messenger.others() {
        let of_member = answers.iter().filter_map(|answers| answers.get(name).copied());
        let answer =
            of_member.reduce(|(age, state), (other_age, other)| (age.min(other_age), state.or(other)));
        probes.answers.insert(name.clone(), answer);
    }
    Ok(probes)
}

/// Reads the key of an answer: an address, and a port that is padded to four bytes.
fn source(key: &[u8]) -> Option<SocketAddr> {
    let (ip, &[high, low, _, _]) = key.split_last_chunk()?;
    Some(SocketAddr::new(netfilter::address(ip)?, u16::from_be_bytes([high, low])))
}
