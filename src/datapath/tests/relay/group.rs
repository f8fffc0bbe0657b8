//! Members with a prepared relay, and directions for their kernels.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::time::Duration;

use tokio::net::TcpStream;
use vipd_datapath::relay_datapath::{KernelRelay, RelayDatapath as _, RelayError, RelayProbeResults};
use vipd_engine::decide::{Permit, RelayDirections};
use vipd_model::{Epoch, Name, Term, Time};

use crate::network::{Host, Network, eventually};

pub fn prepare(host: &Host, relay: &KernelRelay, others: &[&Host], v6: bool) -> Result<(), RelayError> {
    let (relay, others) = (relay.clone(), others.iter().map(|other| other.peer(v6)).collect());
    host.run(async move { relay.prepare(others).await })
}

pub fn name(text: &str) -> Name {
    text.parse().unwrap()
}

pub fn names(texts: &[&str]) -> BTreeSet<Name> {
    texts.iter().copied().map(name).collect()
}

/// Returns the directions for a cluster with this owner, in which `former_owners` still have connections.
pub fn owned_by(owner: &str, former_owners: &[&str]) -> RelayDirections {
    let holders = names(&[former_owners, &[owner]].concat());
    RelayDirections {
        new_connections_to: Some(name(owner)),
        spare: None,
        likely_holders: holders.clone(),
        holders,
        has_moved: true,
    }
}

pub struct Group {
    pub network: Network,
    pub relays: Vec<KernelRelay>,
}

impl Group {
    /// Starts the members a, b and c. The routes point to a.
    pub fn new() -> Self {
        Self::on(Network::new(&["a", "b", "c"]), false)
    }

    /// Prepares a relay on every member of `network`. The tunnel uses IPv6 if `v6` is true. Waits until the rules have
    /// settled, so that a test meets the same rules on a fast machine as on a slow one.
    pub fn on(network: Network, v6: bool) -> Self {
        let prepared = |member: &Host| {
            let others: Vec<_> = network.members.iter().filter(|other| other.name != member.name).collect();
            let relay = member.relay(v6);
            prepare(member, &relay, &others, v6).unwrap();
            relay
        };
        let relays = network.members.iter().map(prepared).collect();
        network.route_to(&network.members[0]);
        let group = Self { network, relays };
        group.network.members.iter().for_each(|member| group.wait_until_settled(member.name));
        group
    }

    pub fn host(&self, name: &str) -> &Host {
        self.network.members.iter().find(|member| member.name == name).unwrap()
    }

    pub fn relay(&self, name: &str) -> KernelRelay {
        self.relays[self.network.members.iter().position(|member| member.name == name).unwrap()].clone()
    }

    pub fn route_to(&self, name: &str) {
        self.network.route_to(self.host(name));
    }

    /// Sends the directions of `owner` to every kernel, and waits until they have arrived. An answered probe proves the
    /// arrival, because the probe follows them on the same path.
    pub fn move_to(&self, owner: &str, former_owners: &[&str]) {
        self.direct(owner, &owned_by(owner, former_owners));
        eventually("the probes are answered", || self.probe(owner).answers.values().all(Option::is_some));
    }

    /// Sends directions from `host` to its own kernel, and waits until they have arrived.
    pub fn suggest(&self, host: &str, directions: &RelayDirections) {
        self.relay(host).suggest(directions);
        eventually("the probes are answered", || self.probe(host).answers.values().all(Option::is_some));
    }

    /// Waits until the rules of `host` have settled. New rules suppress every reset.
    pub fn wait_until_settled(&self, host: &str) {
        // A host without IPv6 has no table for it.
        let list = "nft list set ip vipd_7400 settling; nft list set ip6 vipd_7400 settling || true";
        eventually("the rules let resets pass", || !self.host(host).sh(list).contains("expires"));
    }

    pub fn direct(&self, sender: &str, directions: &RelayDirections) {
        let permit = Permit::for_tests(Term(1), Epoch(1), Time::MAX);
        for host in &self.network.members {
            self.relay(sender).direct(&name(host.name), directions, &permit);
        }
    }

    pub fn release(&self, sender: &str, host: &str) {
        self.relay(sender).release(&name(host), &Permit::for_tests(Term(1), Epoch(1), Time::MAX));
        self.probe(sender);
    }

    pub fn probe(&self, sender: &str) -> RelayProbeResults {
        let relay = self.relay(sender);
        self.host(sender).run(async move { relay.probe().await }).unwrap()
    }

    pub fn count(&self, name: &str) -> usize {
        let relay = self.relay(name);
        self.host(name).run(async move { relay.count_connections().await }).unwrap()
    }

    /// Opens a connection to each VIP, and asserts that `server` responds on both.
    pub fn connect(&self, server: &str) -> Vec<TcpStream> {
        let streams = crate::network::vips().map(|vip| {
            let stream = self.network.client.connect(vip.ip(), 0);
            stream.unwrap_or_else(|error| panic!("{vip}: {error}\n{}", self.network.describe()))
        });
        self.assert_served(streams.into(), server)
    }

    /// Sends a small and a large request on each connection, and asserts that `server` responds to them.
    pub fn assert_served(&self, streams: Vec<TcpStream>, server: &str) -> Vec<TcpStream> {
        let ask = |stream, bytes| {
            let (stream, answer) = self.network.client.exchange(stream, bytes);
            assert_eq!(answer.map_err(|error| error.kind()).as_deref(), Ok(server), "{stream:?}");
            stream
        };
        streams.into_iter().map(|stream| ask(ask(stream, 1), 300_000)).collect()
    }

    pub fn assert_reset(&self, streams: Vec<TcpStream>) {
        for stream in streams {
            let (stream, answer) = self.network.client.exchange_within(Duration::from_secs(5), stream, 1);
            assert_eq!(answer.map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset), "{stream:?}");
        }
    }

    /// Reads a counter of the host's network stack. `name` is its name in nstat(8).
    pub fn counter(host: &Host, name: &str) -> u64 {
        host.sh(&format!("nstat -asz {name}")).split_whitespace().nth(2).unwrap().parse().unwrap()
    }
}
