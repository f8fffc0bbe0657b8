//! The implementation of `RelayDatapath` that uses this host's kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::device::{self, MacAddress};
use super::message::{BY_OWNER, RelayMessageSender};
use super::netfilter::{self, NetfilterSocket};
use super::sets::{ENTERED, FOLLOWING, HEARD, SEARCHING, STALLED};
use super::upkeep::{self, RelayInstaller};
use super::{
    ANSWER_LIFETIME, IpFamily, RelayDatapath, RelayError, RelayHostSettings, RelayPeer, RelayProbeResults,
    TRAFFIC_LIFETIME, blocking, conntrack, rules, sockets,
};
use vipd_engine::decide::{Permit, RelayDirections};
use vipd_model::Name;
use vipd_runtime::fault;

/// How long a round of probes waits for answers. An answer that arrives later is picked up by the next round.
const ANSWER_WAIT: Duration = Duration::from_millis(20);

/// A handle to this host's relay. Cheap to clone. Dropping it leaves all relay state in the kernel, just as killing
/// vipd would.
#[derive(Clone, Debug)]
pub struct KernelRelay {
    host: RelayHostSettings,
    installer: Arc<RelayInstaller>,
    /// `None` until the relay is prepared.
    messenger: Arc<Mutex<Option<Arc<RelayMessageSender>>>>,
}

impl KernelRelay {
    /// Creates the handle, without changing anything in the kernel.
    pub fn new(host: RelayHostSettings) -> Self {
        Self { installer: Arc::new(RelayInstaller::new(host.clone())), host, messenger: Arc::default() }
    }

    fn messenger(&self) -> Option<Arc<RelayMessageSender>> {
        self.messenger.lock().clone()
    }

    fn set_messenger(&self, messenger: Option<Arc<RelayMessageSender>>) {
        *self.messenger.lock() = messenger;
    }
}

/// Removes all relay state from this host's kernel, for every cluster and port.
pub async fn remove_all() -> Result<(), RelayError> {
    let devices = device::all().await?;
    // Treat an error as an empty list, because a kernel without nftables has no tables to remove.
    let tables = netfilter::tables().await.unwrap_or_default();
    let of_tables = tables.iter().filter_map(|table| rules::port(&table.name));
    let ports: BTreeSet<u16> = devices.iter().map(|device| device.port).chain(of_tables).collect();
    let mut outcome = Ok(());
    for port in ports {
        outcome = outcome.and(upkeep::remove(port).await);
    }
    outcome
}

impl RelayDatapath for KernelRelay {
    async fn prepare(&self, others: BTreeSet<RelayPeer>) -> Result<(), RelayError> {
        if others.is_empty() {
            return self.close().await;
        }
        let family = IpFamily::of(self.host.address.ip());
        if let Some(other) = others.iter().find(|other| IpFamily::of(other.address.ip()) != family) {
            return Err(RelayError::OtherFamily(other.name.clone()));
        }
        // Check early that this host can count its connections, because it must do so after it loses the VIP. Fail only
        // if a kernel module is missing, since other errors may be transient.
        if self.messenger().is_none()
            && let Err(error @ RelayError::NoModule(_)) = self.count_connections().await
        {
            return Err(error);
        }
        let messenger = RelayMessageSender::new(&self.host, &others).map(Arc::new);
        let messenger =
            messenger.map_err(|source| RelayError::Io { what: "opening a UDP socket", source })?;
        // Start using the members' new secrets before loading the rules, which can be slow. Once a member has changed
        // its secret, it drops any probe that carries the old one. If our probes kept failing until the rules were
        // loaded, the member could count as lost and its connections would be reset.
        if self.messenger().is_some_and(|before| before.others().eq(messenger.others())) {
            self.set_messenger(Some(Arc::clone(&messenger)));
        }
        self.installer.keep(others).await?;
        self.set_messenger(Some(messenger));
        self.installer.reloaded.notify_one();
        Ok(())
    }

    async fn reloaded(&self) {
        self.installer.reloaded.notified().await;
    }

    fn suggest(&self, directions: &RelayDirections) {
        self.messenger().inspect(|messenger| messenger.direct(&self.host.member, directions, 0));
    }

    fn direct(&self, host: &Name, directions: &RelayDirections, _permit: &Permit) {
        self.messenger().inspect(|messenger| messenger.direct(host, directions, BY_OWNER));
    }

    fn release(&self, host: &Name, _permit: &Permit) {
        self.messenger().inspect(|messenger| messenger.release(host));
    }

    async fn probe(&self) -> Result<RelayProbeResults, RelayError> {
        let Some(messenger) = self.messenger() else { return Ok(RelayProbeResults::default()) };
        messenger.probe();
        tokio::time::sleep(ANSWER_WAIT).await;
        let table = rules::table(self.host.address.port());
        let (probes, passes_packets) = netfilter::ask(move |netlink| {
            let table = RelayNftTables { netlink, name: &table };
            Ok((table.probes(&messenger)?, table.is_on(SEARCHING)? || table.is_on(FOLLOWING)?))
        })
        .await
        .map_err(|source| RelayError::Io { what: "probing the other members", source })?;
        self.installer.guard_resets(passes_packets).await;
        Ok(probes)
    }

    async fn count_connections(&self) -> Result<usize, RelayError> {
        fault!(wait "relay.list", error(e) => return Err(RelayError::of_sockets(e)));
        let vips = self.host.vips.clone();
        let own = blocking(move || sockets::list(&vips).map(|sockets| sockets.len())).await?;
        Ok(own + conntrack::count(self.host.vips.clone()).await.map_err(RelayError::of_sockets)?)
    }

    async fn close_connections(
        &self,
        is_wanted: impl Fn() -> bool + Send + 'static,
    ) -> Result<usize, RelayError> {
        let RelayHostSettings { vips, haproxy_ports, .. } = self.host.clone();
        blocking(move || {
            let ports = haproxy_ports();
            let _alone = sockets::CLOSING.write();
            sockets::close(&vips, |listed| {
                listed.retain(|socket| sockets::is_haproxys(socket, ports.as_deref()));
                if !is_wanted() {
                    listed.clear();
                }
            })
        })
        .await
    }

    async fn close(&self) -> Result<(), RelayError> {
        self.set_messenger(None);
        self.installer.close().await
    }
}

/// The relay's tables of both IP versions.
struct RelayNftTables<'a> {
    netlink: &'a NetfilterSocket,
    name: &'a str,
}

impl RelayNftTables<'_> {
    fn probes(&self, messenger: &RelayMessageSender) -> io::Result<RelayProbeResults> {
        let mut answers: BTreeMap<Name, _> = messenger.others().map(|name| (name.clone(), None)).collect();
        for family in [IpFamily::V4, IpFamily::V6] {
            // Merge each member's latest IPv4 answer with its latest IPv6 answer, because a host may hold the VIP of
            // only one IP version.
            let mut elements = self.netlink.elements(family, self.name, HEARD)?;
            elements.sort_by_key(|(_, left)| *left);
            let mut latest = BTreeMap::new();
            for (key, left) in elements {
                if let Some((sender, port)) = read_key(&key)
                    && let Some((name, state)) = messenger.read_answer(sender, port)
                {
                    latest.insert(name, (ANSWER_LIFETIME.saturating_sub(left), state));
                }
            }
            for (name, (age, state)) in latest {
                let answer = answers.entry(name.clone()).or_default();
                let (other_age, other_state) = answer.unwrap_or((age, state));
                *answer = Some((age.min(other_age), state.merge(other_state)));
            }
        }
        let traffic_age = self.time_left(ENTERED)?.map(|left| TRAFFIC_LIFETIME.saturating_sub(left));
        Ok(RelayProbeResults { answers, traffic_age, is_stalled: self.is_on(STALLED)? })
    }

    fn is_on(&self, switch: &str) -> io::Result<bool> {
        Ok(self.time_left(switch)?.is_some())
    }

    /// Returns the time until `switch` expires, or `None` if it is off. If the IPv4 and IPv6 tables differ, returns the
    /// longer time.
    fn time_left(&self, switch: &str) -> io::Result<Option<Duration>> {
        let mut elements = self.netlink.elements(IpFamily::V4, self.name, switch)?;
        elements.extend(self.netlink.elements(IpFamily::V6, self.name, switch)?);
        Ok(elements.into_iter().map(|(_, left)| left).max())
    }
}

/// Parses a key of the set `HEARD`. The key consists of a MAC address and a port, each padded to a multiple of four
/// bytes.
fn read_key(key: &[u8]) -> Option<(MacAddress, u16)> {
    let &[a, b, c, d, e, f, _, _, high, low, _, _] = key else { return None };
    Some((MacAddress([a, b, c, d, e, f]), u16::from_be_bytes([high, low])))
}
