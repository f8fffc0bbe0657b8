//! One lab of a comparison, with its frontends and with helpers that move its routes and fill its queues.

use std::assert_matches;
use std::collections::BTreeSet;
use std::fmt::{self, Write as _};
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::Value;
use vip_lab::control::{Request, ask};
use vip_lab::ns;
use vip_lab::spec::{Routing, Spec, Zone};

use super::clients::{Client, Frontend, Kind, RESPONSE, Target, read_response};
use super::fragments;
use crate::harness::lab::{LONG_CHECK_TIMEOUT, Lab, holds, text, until};

pub const VIPS: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::new(192, 168, 77, 10)),
    IpAddr::V4(Ipv4Addr::new(192, 168, 77, 11)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0x77, 0, 0, 0, 0, 0x10)),
];
/// One client host in each zone.
pub const HOSTS: [&str; 3] = ["client-a", "client-b", "client-c"];

/// A connection to this address takes the frontend's only slot, so that the other connections stay queued.
const BLOCKER: &str = "127.0.0.1:8999";

/// These timings are very slow, because up to twenty members run at once. With the tests' usual timings, a member that
/// is not optimized takes 6 % of a core.
const TIMINGS: &str =
    "--heartbeat 500 --election 2000,4000 --set health.interval_ms=1000 --set health.timeout_ms=5000";
/// The pause between two runs of vipctl, which also take much processor time.
const VIPCTL_INTERVAL: Duration = Duration::from_millis(250);
/// These timings need a longer timeout than the other tests have.
const BOUND: Duration = Duration::from_mins(1);

#[derive(Clone, Copy)]
pub struct Layout {
    pub members: usize,
    pub mtu: u16,
}

#[derive(Clone, Copy)]
pub struct Setup {
    pub routing: Routing,
    pub has_nat: bool,
    pub layout: Layout,
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Layout { members, mtu }, nat) = (self.layout, if self.has_nat { "NAT" } else { "no NAT" });
        write!(f, "{:?} routing, {nat}, {members} members, MTU {mtu}", self.routing)
    }
}

impl Setup {
    fn frontends(self) -> &'static [Frontend] {
        const ALL: [Frontend; 3] = [Frontend::Wildcard, Frontend::Bound, Frontend::Nat];
        if self.has_nat { &ALL } else { &ALL[..2] }
    }

    fn targets(self) -> Vec<Target> {
        let of_frontend = |&frontend| VIPS.map(|vip| HOSTS.map(|host| Target { frontend, vip, host }));
        self.frontends().iter().flat_map(of_frontend).flatten().collect()
    }
}

pub struct Scene {
    lab: Lab,
    spec: Spec,
    setup: Setup,
    pub forwards: bool,
}

impl Scene {
    /// Starts the lab, and returns when the cluster is at rest.
    pub fn up(setup: Setup, forwards: bool) -> Self {
        let Setup { routing, has_nat, layout: Layout { members, mtu } } = setup;
        let routing = format!("{routing:?}").to_lowercase();
        let mut options = format!(
            "{TIMINGS} --no-vipd --zone-clients --routing {routing} --members {members} --tables {members} --mtu {mtu} \
             --set policy.min_hold_s=0"
        );
        for vip in VIPS {
            write!(options, " --vip {vip}/{}", if vip.is_ipv4() { 32 } else { 128 }).unwrap();
        }
        if !forwards {
            options += " --set relay.limit_s=0";
        }
        let name = format!(
            "cmp{routing}{}{}",
            if has_nat { "nat" } else { "" },
            if forwards { "on" } else { "off" }
        );
        let lab =
            Lab::up_with_timings(&name, &options.split(' ').chain(LONG_CHECK_TIMEOUT).collect::<Vec<_>>());
        let scene = Self { spec: Spec::load(&lab.dir).unwrap(), lab, setup, forwards };
        scene.spec.zones.iter().for_each(|zone| scene.prepare_member(zone));
        scene.prepare_clients();
        scene.lab.ok(&["kill", "all", "--only", "haproxy"]);
        scene.lab.ok(&["start", "all", "--only", "haproxy"]);
        scene.lab.ok(&["start", "all", "--only", "vipd"]);
        scene.wait_for_rest();
        scene
    }

    fn prepare_member(&self, zone: &Zone) {
        let file = self.spec.member_dir(zone).join("haproxy.cfg");
        let frontends = self.frontend("open", zone, &[Kind::Short, Kind::Fragmented])
            + &self.frontend("queued", zone, &[Kind::Queued])
            + &format!("    bind {BLOCKER}\n    maxconn 1\n    backlog 1\n");
        std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + &frontends).unwrap();
        let (first, ip, ip_v6) = (Frontend::Nat.port(), zone.ip, zone.ip_v6);
        let nat = format!(
            "table inet container {{ chain prerouting {{ type nat hook prerouting priority -100
                 meta nfproto ipv4 tcp dport {first}-{last} dnat ip to {ip}
                 meta nfproto ipv6 tcp dport {first}-{last} dnat ip6 to {ip_v6}
             }}; }}\n",
            last = first + 99
        );
        ns::within(&zone.ns, || {
            ns::sysctl("ipv4/ip_nonlocal_bind", "1")?;
            ns::sysctl("ipv6/ip_nonlocal_bind", "1")?;
            if self.setup.has_nat { ns::nft(&nat) } else { Ok(()) }
        })
        .unwrap();
    }

    /// Returns a section of haproxy.cfg that listens for these kinds of clients.
    fn frontend(&self, name: &str, zone: &Zone, kinds: &[Kind]) -> String {
        let bind = |target: Target, kind: Kind| {
            let ip: IpAddr = match (target.frontend, target.vip) {
                (Frontend::Wildcard, IpAddr::V4(_)) => Ipv4Addr::UNSPECIFIED.into(),
                (Frontend::Wildcard, IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
                (Frontend::Bound, vip) => vip,
                (Frontend::Nat, IpAddr::V4(_)) => zone.ip.into(),
                (Frontend::Nat, IpAddr::V6(_)) => zone.ip_v6.into(),
            };
            let only = if ip.is_ipv6() { " v6only" } else { "" };
            format!("    bind {}{only}\n", SocketAddr::new(ip, target.port(kind)))
        };
        let targets = self.setup.targets().into_iter();
        let binds: BTreeSet<String> =
            targets.flat_map(|target| kinds.iter().map(move |kind| bind(target, *kind))).collect();
        format!(
            "\nfrontend {name}\n{}    option http-buffer-request\n    timeout client 10m\n    timeout http-request 10m\n    \
             http-request return status 200 content-type text/plain string {RESPONSE}\n",
            String::from_iter(binds)
        )
    }

    /// Drops the last ACK of each queued client's handshake, so that only its request completes the handshake. All SYNs
    /// of a burst then arrive before the queue is full, as they would on a path with latency.
    fn prepare_clients(&self) {
        let queues: BTreeSet<String> =
            self.setup.targets().iter().map(|t| t.port(Kind::Queued).to_string()).collect();
        let rules = format!(
            "table inet rush {{
                 set opening {{ type inet_service . inet_service; flags dynamic; }}
                 chain output {{ type filter hook output priority 0
                     tcp dport != {{ {} }} accept
                     tcp flags syn add @opening {{ tcp sport . tcp dport }}
                     tcp flags psh delete @opening {{ tcp sport . tcp dport }}
                     tcp flags == ack tcp sport . tcp dport @opening drop
                 }}
             }}\n",
            Vec::from_iter(queues).join(", ")
        );
        for host in self.spec.zone_clients.iter().filter(|host| HOSTS.contains(&host.name.as_str())) {
            ns::within(&host.ns, || ns::nft(&rules)).unwrap();
            fragments::prepare(host, &self.spec.namespace("router").unwrap(), self.setup.frontends());
        }
    }

    fn wait_for_rest(&self) {
        until("the cluster is at rest", BOUND, || {
            std::thread::sleep(VIPCTL_INTERVAL);
            let status = self.lab.status("az-a")?;
            let keeps_connections =
                status.members.iter().all(|m| m.resets_connections.as_deref().is_none_or(str::is_empty));
            let is_ready = status.state == "steady"
                && status.routing.eq_ignore_ascii_case(&format!("{:?}", self.setup.routing))
                && status.members.len() == self.setup.layout.members
                && status.members.iter().all(|m| m.reachable && !m.quarantined && m.health == "healthy")
                && (keeps_connections || !self.forwards);
            holds(is_ready, || format!("{status:?}"))
        });
        if self.setup.routing == Routing::Zonal {
            let zone_of = |member: &str| &self.spec.zone(member).unwrap().zone;
            for host in HOSTS {
                self.wait_for_entry(host, |entry| zone_of(entry) == zone_of(&host.replace("client", "az")));
            }
        }
    }

    /// Runs `clients` for all targets at once, each in the namespace of its host.
    pub fn for_each_target(&self, clients: impl Fn(Target) -> Vec<Client> + Sync) -> Vec<Client> {
        let run = |target: Target| {
            ns::enter(&self.spec.namespace(target.host).unwrap()).unwrap();
            clients(target)
        };
        std::thread::scope(|scope| {
            let threads: Vec<_> =
                self.setup.targets().into_iter().map(|t| scope.spawn(move || run(t))).collect();
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
        })
    }

    /// Returns the member to which the host's routes point according to EC2.
    pub fn server(&self, host: &str) -> String {
        until(&format!("the routes of {host} agree"), BOUND, || self.in_routes(host, "member"))
    }

    /// Waits until the host's packets to every VIP enter at one member that is `wanted`.
    pub fn wait_for_entry(&self, host: &str, wanted: impl Fn(&str) -> bool) {
        until(&format!("the packets of {host} follow the routes"), BOUND, || {
            let entry = self.in_routes(host, "effective_member")?;
            holds(wanted(&entry), || format!("they enter at {entry}"))
        });
    }

    fn in_routes(&self, host: &str, field: &str) -> Result<String, String> {
        let (table, routes) =
            (host.replace("client-", "rtb-0"), ask(&self.lab.dir, &Request::Routes).unwrap());
        let own = routes.as_array().unwrap().iter().filter(|route| route["table"] == table);
        let members: BTreeSet<Option<&str>> = own.map(|route| route[field].as_str()).collect();
        match Vec::from_iter(members)[..] {
            [Some(member)] => Ok(member.to_owned()),
            _ => Err(routes.to_string()),
        }
    }

    /// Keeps changed routes from taking effect while `are_held` is true.
    pub fn hold_routes(&self, are_held: bool) {
        self.lab.ok(&["ec2", "lag", if are_held { "600000" } else { "0" }]);
    }

    /// Starts a planned move of the host's routes, and returns the member that they have left. With single routing each
    /// move goes to the previous member, so that the former owners are not in the order of their names.
    pub fn move_away(&self, host: &str) -> String {
        let from = self.server(host);
        match self.setup.routing {
            Routing::Single => {
                let members = || self.spec.zones.iter().rev().map(|zone| &zone.member);
                let to = members().chain(members()).skip_while(|member| **member != from).nth(1).unwrap();
                self.order(&["transfer-leader", "--to", to]);
            }
            Routing::Zonal => self.order(&["drain", &from]),
        }
        until(&format!("the routes leave {from}"), BOUND, || holds(self.server(host) != from, String::new));
        from
    }

    pub fn move_back(&self, to: &str) {
        match self.setup.routing {
            Routing::Single => self.order(&["transfer-leader", "--to", to]),
            Routing::Zonal => self.order(&["undrain", to]),
        }
    }

    /// Returns the hosts whose routes change in the first move. With five members, two members hand over within their
    /// zones.
    pub fn moving_hosts(&self) -> &'static [&'static str] {
        if self.setup.routing == Routing::Zonal && self.setup.layout.members > 3 {
            &HOSTS[..2]
        } else {
            &HOSTS[..1]
        }
    }

    /// Repeats a command while it is refused. A second transfer within a second is refused, for example.
    fn order(&self, command: &[&str]) {
        until(&command.join(" "), BOUND, || {
            let output = self.lab.vipctl("az-a", command);
            assert_matches!(output.status.code(), Some(0 | 4), "{command:?}: {output:?}");
            holds(output.status.success(), || text(&output.stdout))
                .inspect_err(|_| std::thread::sleep(VIPCTL_INTERVAL))
        });
    }

    /// Takes the only slot of each HAProxy's frontend `queued`. The frontend accepts again when the returned
    /// connections are dropped.
    pub fn block_queues(&self) -> Vec<TcpStream> {
        let block = || {
            let mut stream = TcpStream::connect(BLOCKER)?;
            stream.set_read_timeout(Some(BOUND))?;
            stream.write_all(b"GET / HTTP/1.1\r\nHost: vip\r\n\r\n")?;
            read_response(&mut stream)?;
            Ok(stream)
        };
        self.spec.zones.iter().map(|zone| ns::within(&zone.ns, block).unwrap()).collect()
    }

    /// Waits until every member has noticed that its queue is free again. A handover is called off if its source notices
    /// that before its target does.
    pub fn wait_for_free_queues(&self) {
        until("no member reports maxconn", BOUND, || {
            std::thread::sleep(VIPCTL_INTERVAL);
            let status = self.lab.status("az-a")?;
            holds(status.members.iter().all(|m| m.haproxy_busy.is_empty()), || format!("{status:?}"))
        });
    }

    /// Reads a kernel counter of a member or of a client's host, by its name in `nstat`.
    pub fn counter(&self, host: &str, name: &str) -> u64 {
        let counters: Value =
            serde_json::from_str(&self.lab.exec_in(host, &["nstat", "-aszj", name])).unwrap();
        counters["kernel"][name].as_u64().unwrap()
    }
}
