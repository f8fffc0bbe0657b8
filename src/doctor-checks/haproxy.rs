//! Checks whether HAProxy listens for the VIP on this member (FAULTS 84).
//!
//! HAProxy's configuration shows which ports are meant for clients, but only the kernel's socket list shows what
//! HAProxy has actually bound. A `bind` line may have been edited without a reload, or its address may be a host name
//! or a variable.
//!
//! A standby does not have the VIP. The kernel refuses to bind a non-local address, unless `ip_nonlocal_bind` is set or
//! the `bind` line has the `transparent` option (bind(2), ip(7)). Neither is needed to bind a wildcard address.

mod foreign_ports;
mod loaded;
mod pages;
mod settings;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

pub use self::foreign_ports::foreign_ports;
pub use self::loaded::{
    CfgLoadState, HaproxyCfgInspection, describe, detection_time, inspect, remedy, unknown_under_unit,
};
pub use self::settings::lacking_settings;
use super::finding::{BlockedClients, DoctorFinding, FindingLevel};
use super::host::{FilesystemRoot, binds_foreign_addresses, family};
use vipd_api::problem::first_few;
use vipd_api::proto;
use vipd_haproxy_cfg::BindLine;
use vipd_haproxy_cfg::files::{self, HaproxyCfgFiles};
use vipd_model::Vip;
use vipd_net::service;
use vipd_net::survey::{HostNetworkSnapshot, ListeningSocket};

pub const CHECK: &str = "haproxy-bind";

/// The maximum number of ports, and of `bind` lines, listed in one finding.
const PORTS_SHOWN: usize = 16;
const LINES_SHOWN: usize = 8;

const SSH_PORT: u16 = 22;

/// One finding for each VIP. The caller has removed vipd's own sockets from `network`.
pub fn bind(root: &FilesystemRoot, network: &HostNetworkSnapshot, vips: &[Vip]) -> Vec<DoctorFinding> {
    bind_for_ports(root, network, vips, &BTreeSet::new())
}

/// Like [`bind`], but knows that clients use `service_ports`. Any other port might be only for statistics.
pub fn bind_for_ports(
    root: &FilesystemRoot,
    network: &HostNetworkSnapshot,
    vips: &[Vip],
    service_ports: &BTreeSet<u16>,
) -> Vec<DoctorFinding> {
    let HaproxyCfgFiles { config, unread, .. } = &*files::read(root);
    let knows_all_binds = unread.is_empty() && !config.has_unknown_binds;
    let mut findings = Vec::new();
    for &vip in vips {
        let listeners = VipBindsAndSockets::new(vip, vips, config.service_binds(service_ports), network);
        let is_refused = listeners.is_refused(service_ports, knows_all_binds);
        let nonlocal_bind = binds_foreign_addresses(root, vip);
        let found = listeners.judge(nonlocal_bind, service_ports, is_refused, knows_all_binds);
        findings.push(if is_refused { found.blocking(BlockedClients::Address(vip)) } else { found });
    }
    findings
}

/// Returns the ports on which this member would serve clients, grouped by VIP.
pub fn service_ports(
    root: &FilesystemRoot,
    network: &HostNetworkSnapshot,
    vips: &[Vip],
) -> Vec<proto::ServicePort> {
    let files = files::read(root);
    let undeclared = BTreeSet::new();
    vips.iter()
        .flat_map(|vip| {
            VipBindsAndSockets::new(*vip, vips, files.config.service_binds(&undeclared), network).ports()
        })
        .collect()
}

/// Returns the ports in HAProxy's `bind` lines, or `None` if they cannot all be determined from the configuration.
pub fn ports(root: &FilesystemRoot) -> Option<Vec<RangeInclusive<u16>>> {
    let files = files::read(root);
    let ports = files.config.binds().filter(|bind| bind.is_public()).map(|bind| bind.ports.clone());
    ports.collect::<Option<Vec<_>>>().filter(|ports| !ports.is_empty())
}

/// The paths of the runtime sockets.
pub fn sockets(root: &FilesystemRoot) -> Vec<String> {
    files::read(root).config.sockets.clone()
}

/// Reads what HAProxy's configuration says about the service. Leaves out the `bind` lines whose ports are unknown. Also leaves out
/// `log-forward`: its ports are probed, and so can move clients, only if they are declared.
pub fn service_file(root: &FilesystemRoot) -> service::HaproxyServiceConfig {
    let files = files::read(root);
    let mut binds = Vec::new();
    for frontend in files.config.services() {
        for bind in frontend.binds.iter().filter(|bind| bind.is_public()) {
            let Some(ports) = bind.ports.clone() else { continue };
            let ip = bind.ip.filter(|ip| !ip.is_unspecified());
            binds.push(service::FrontendBind { ip, ports, frontend: frontend.name.clone() });
        }
    }
    service::HaproxyServiceConfig { binds, check_intervals: files.check_intervals.clone() }
}

/// Returns true if `bind` has a declared port, or if no port is declared.
fn is_wanted(bind: &BindLine, service_ports: &BTreeSet<u16>) -> bool {
    service_ports.is_empty() || service_ports.iter().any(|port| bind.has_port(*port))
}

/// Warns that the list of sockets could not be read from the kernel.
pub fn unlisted(error: &io::Error) -> DoctorFinding {
    DoctorFinding::new(
        FindingLevel::Warn,
        CHECK,
        format!("the kernel does not list this host's sockets and interfaces ({error}): not checked"),
        "a service that listens on this host's own address only answers nobody at the VIP",
        "modprobe tcp_diag; by hand: ss -ltn",
    )
}

/// The `bind` lines and sockets that matter to one VIP.
struct VipBindsAndSockets<'a> {
    vip: Vip,
    network: &'a HostNetworkSnapshot,
    /// The `bind` lines that are meant for this VIP's clients.
    binds: Vec<&'a BindLine>,
    /// The ports on which a socket listens for the VIP.
    answered: BTreeSet<u16>,
}

impl<'a> VipBindsAndSockets<'a> {
    fn new(
        vip: Vip,
        vips: &[Vip],
        binds: impl Iterator<Item = &'a BindLine>,
        network: &'a HostNetworkSnapshot,
    ) -> Self {
        let mut service = Self { vip, network, binds: Vec::new(), answered: BTreeSet::new() };
        service.binds = binds.filter(|bind| service.is_for_clients(bind, vips)).collect();
        service.answered = service.serving().map(|socket| socket.address.port()).collect();
        // Ignore the SSH port unless HAProxy is configured to bind it, because sshd listens there on nearly every host.
        if !service.binds.iter().any(|bind| bind.has_port(SSH_PORT)) {
            service.answered.remove(&SSH_PORT);
        }
        service
    }

    /// The listening sockets that match the address and ports of this `bind` line.
    fn sockets_of(&self, bind: &BindLine) -> Vec<&'a ListeningSocket> {
        let fits = |at: SocketAddr| bind.has_port(at.port()) && bind.ip.is_none_or(|ip| ip == at.ip());
        self.network.listeners.iter().filter(|socket| fits(socket.address)).collect()
    }

    /// The sockets that a client of the VIP can reach.
    fn serving(&self) -> impl Iterator<Item = &'a ListeningSocket> {
        self.network
            .listeners
            .iter()
            .filter(|socket| socket.covers(self.vip.ip()) && self.inside(socket).is_none())
    }

    /// If `socket` is bound to an internal interface, returns that interface. An interface is internal if it receives
    /// no packets from the VPC.
    fn inside(&self, socket: &'a ListeningSocket) -> Option<&'a String> {
        socket.interface.as_ref().filter(|name| !self.network.outside.contains(name))
    }

    /// Whether the `bind` line is meant for this VIP's clients: HAProxy uses the line, and its address is neither
    /// loopback nor another VIP.
    fn is_for_clients(&self, bind: &BindLine, vips: &[Vip]) -> bool {
        let sockets = self.sockets_of(bind);
        if sockets.is_empty() {
            return !bind.is_conditional
                && !bind.ip.is_some_and(|ip| self.is_loopback_or_other_vip(ip, vips));
        }
        !sockets.iter().all(|socket| self.is_loopback_or_other_vip(socket.address.ip(), vips))
    }

    fn is_loopback_or_other_vip(&self, ip: IpAddr, vips: &[Vip]) -> bool {
        ip.is_loopback() || ip != self.vip.ip() && vips.iter().any(|vip| vip.ip() == ip)
    }

    /// Returns true if every port of `bind` has a socket that listens for the VIP.
    fn is_answered(&self, bind: &BindLine) -> bool {
        bind.ports.clone().is_some_and(|mut ports| ports.all(|port| self.answered.contains(&port)))
    }

    /// Returns true if the sockets show that all clients of the VIP are refused: HAProxy listens on a port for clients, but on
    /// none for this VIP. Without any such socket, HAProxy may be serving behind NAT, as in a container.
    fn is_refused(&self, service_ports: &BTreeSet<u16>, knows_all_binds: bool) -> bool {
        let lines: Vec<_> = self.binds.iter().filter(|bind| is_wanted(bind, service_ports)).collect();
        let is_haproxys =
            |socket: &ListeningSocket| lines.iter().any(|bind| bind.has_port(socket.address.port()));
        if !self.network.listeners.iter().any(is_haproxys) {
            return false;
        }
        if service_ports.is_empty() {
            // If all lines are bound elsewhere, whatever listens for the VIP is another program.
            return self.answered.is_empty()
                || (knows_all_binds && lines.iter().all(|bind| self.is_bound_elsewhere(bind)));
        }
        // A socket on the VIP itself is meant for clients, even if its port is not declared.
        !self.serving().any(|socket| {
            service_ports.contains(&socket.address.port()) || socket.address.ip() == self.vip.ip()
        })
    }

    /// Returns true if HAProxy has loaded `bind`, and the VIP is answered on none of its ports.
    fn is_bound_elsewhere(&self, bind: &BindLine) -> bool {
        !self.sockets_of(bind).is_empty() && !self.answered.iter().any(|port| bind.has_port(*port))
    }

    /// Returns true if `bind` binds the VIP itself without `transparent`. On a standby, that requires
    /// `ip_nonlocal_bind`.
    fn needs_the_vip(&self, bind: &BindLine) -> bool {
        if let Some(ip) = bind.ip {
            return ip == self.vip.ip() && !bind.transparent;
        }
        // The address is a host name or a variable, so check whether a matching socket is bound to the VIP. Skip this
        // if a `transparent` line uses the same ports, because the socket may belong to that line.
        let may_be_transparent =
            self.binds.iter().any(|other| other.transparent && other.ports == bind.ports);
        !may_be_transparent && self.sockets_of(bind).iter().any(|socket| socket.address.ip() == self.vip.ip())
    }

    /// Finds an interface on which no socket listens for the `bind` line. Only interfaces that can receive the VIP's
    /// packets are considered.
    fn deaf_interface(&self, bind: &BindLine) -> Option<&'a String> {
        let sockets: Vec<_> = self.serving().filter(|socket| bind.has_port(socket.address.port())).collect();
        self.network
            .outside
            .iter()
            .find(|name| !sockets.iter().any(|socket| listens_on_interface(socket, name)))
    }

    fn ports(&self) -> Vec<proto::ServicePort> {
        let configured = !self.binds.is_empty();
        let ranges: BTreeSet<(u16, u16)> = if configured {
            let answered = self.binds.iter().filter(|bind| self.is_answered(bind));
            answered.filter_map(|bind| bind.ports.clone()).map(|ports| ports.into_inner()).collect()
        } else {
            self.answered.iter().map(|port| (*port, *port)).collect()
        };
        ranges
            .into_iter()
            .map(|(first, last)| proto::ServicePort {
                vip: self.vip.ip().to_string(),
                first: first.into(),
                last: last.into(),
                vip_only: !self.has_wildcard(first),
                configured,
            })
            .collect()
    }

    fn has_wildcard(&self, port: u16) -> bool {
        self.serving().any(|socket| socket.address.port() == port && socket.address.ip().is_unspecified())
    }

    /// Returns the finding for this VIP. `nonlocal_bind` is true if the `ip_nonlocal_bind` sysctl is set.
    fn judge(
        mut self,
        nonlocal_bind: bool,
        service_ports: &BTreeSet<u16>,
        is_refused: bool,
        knows_all_binds: bool,
    ) -> DoctorFinding {
        let vip = self.vip;
        if !nonlocal_bind && let Some(bind) = self.binds.iter().find(|bind| self.needs_the_vip(bind)) {
            return cannot_bind(vip, bind);
        }
        // A line for an undeclared port is never at fault.
        let mut binds = std::mem::take(&mut self.binds);
        binds.retain(|bind| is_wanted(bind, service_ports) || (!is_refused && self.is_answered(bind)));
        self.binds = binds;
        if self.answered.is_empty() || is_refused {
            return self.nobody();
        }
        let (good, bad): (Vec<&BindLine>, Vec<&BindLine>) =
            self.binds.iter().partition(|bind| self.is_answered(bind));
        let Some(first) = good.first() else {
            return match self.serving().find(|socket| socket.address.ip() == vip.ip()) {
                Some(socket) if self.binds.is_empty() && !nonlocal_bind => bound_here(vip, socket.address),
                Some(_) | None if knows_all_binds => self.by_others(),
                Some(_) | None => self.by_unknown_lines(),
            };
        };
        let ports: BTreeSet<u16> = good.iter().filter_map(|bind| bind.ports.clone()).flatten().collect();
        let ports = first_few(ports.iter(), PORTS_SHOWN);
        if !bad.is_empty() {
            return self.partly(&ports, &bad);
        }
        if let Some((bind, deaf)) = good.iter().find_map(|bind| Some((bind, self.deaf_interface(bind)?))) {
            return tied(bind, deaf);
        }
        let found = format!(
            "a socket listens for {vip} on port {ports}, for each `bind` line ({} binds {})",
            first.place, first.address
        );
        DoctorFinding::ok(CHECK, found)
    }

    /// Returns why no socket serves the VIP for this `bind` line, and the fix.
    fn explain(&self, bind: &BindLine) -> (String, &'static str) {
        let add_wildcard = match self.vip.ip() {
            IpAddr::V4(_) => {
                "bind *:PORT beside it or in its place; then systemctl reload-or-restart haproxy"
            }
            IpAddr::V6(_) => "bind :::PORT v6only beside it; then systemctl reload-or-restart haproxy",
        };
        let sockets = self.sockets_of(bind);
        let names_the_vip = bind.ip.is_some_and(|ip| {
            ip == self.vip.ip() || ip.is_unspecified() && ip.is_ipv4() == self.vip.ip().is_ipv4()
        });
        let (why, how) = if bind.ports.is_none() {
            (
                ", whose port is a variable: not checked".to_owned(),
                "write the port out, or set the variable where vipd can read it (setenv in haproxy.cfg); then \
                 systemctl reload-or-restart haproxy",
            )
        } else if let Some(name) = sockets.iter().find_map(|socket| self.inside(socket)) {
            (
                format!(" on interface {name}, on which no client arrives"),
                "delete `interface` from the line; then systemctl reload-or-restart haproxy",
            )
        } else if names_the_vip {
            (
                ", and nobody listens there".to_owned(),
                "systemctl reload-or-restart haproxy, which reads changed lines and enables the frontends; then ss \
                 -ltnp shows whether it listens",
            )
        } else if sockets.iter().any(|socket| socket.v6only && socket.address.ip().is_unspecified()) {
            (" v6only".to_owned(), add_wildcard)
        } else {
            (String::new(), add_wildcard)
        };
        (format!("{} binds {}{why}", bind.place, bind.address), how)
    }

    /// Returns a description of the `bind` lines that do not serve the VIP, and their fixes.
    fn lines_to_fix(&self, bad: &[&BindLine]) -> (String, String) {
        let (lines, fixes): (Vec<_>, BTreeSet<_>) =
            bad.iter().take(LINES_SHOWN).map(|bind| self.explain(bind)).unzip();
        let fixes: Vec<_> = fixes.into_iter().collect();
        (lines.join("; "), fixes.join(". Or: "))
    }

    /// Warns that only some `bind` lines listen for the VIP. Typically the statistics page is reachable on the VIP, but
    /// the service itself is not.
    fn partly(&self, ports: &str, bad: &[&BindLine]) -> DoctorFinding {
        let (lines, how) = self.lines_to_fix(bad);
        DoctorFinding::new(
            FindingLevel::Warn,
            CHECK,
            format!("{} would be answered on port {ports} only: {lines}", self.vip),
            "a client that connects to another port of the VIP is refused while this member owns it",
            format!("if clients use that port: {how}"),
        )
    }

    /// Reports that no socket listens for the VIP.
    fn nobody(&self) -> DoctorFinding {
        let vip = self.vip;
        let why = "nothing would answer the VIP here";
        if self.binds.is_empty() {
            let why = format!(
                "{why}. Where HAProxy binds the VIP itself it does not start on a standby without ip_nonlocal_bind = 1 or \
                 transparent"
            );
            let found = format!("nobody listens on {vip} or on a wildcard address");
            let how = ways_to_bind(vip, &format!("{}:PORT", bracketed(vip)));
            return DoctorFinding::new(
                FindingLevel::Fail,
                CHECK,
                found,
                why,
                format!("journalctl -u haproxy -n 20; {how}"),
            );
        }
        let (lines, how) = self.lines_to_fix(&self.binds);
        DoctorFinding::new(FindingLevel::Fail, CHECK, format!("nobody listens for {vip}: {lines}"), why, how)
    }

    /// HAProxy may have inherited the sockets, or have their `bind` lines in a file that vipd has not read. The check `haproxy-files`
    /// warns of such a file.
    fn by_unknown_lines(&self) -> DoctorFinding {
        let vip = self.vip;
        let ports = first_few(self.answered.iter(), PORTS_SHOWN);
        DoctorFinding::ok(
            CHECK,
            format!("{vip} would be answered on port {ports}, by HAProxy or by another program"),
        )
    }

    /// Warns that some sockets listen for the VIP, but none of them matches the ports of a `bind` line.
    fn by_others(&self) -> DoctorFinding {
        let (read, how) = if self.binds.is_empty() {
            let how = "bind *:PORT in haproxy.cfg for the service; then systemctl reload-or-restart haproxy";
            ("no `bind` line of HAProxy could be read".to_owned(), how.to_owned())
        } else {
            let (lines, how) = self.lines_to_fix(&self.binds);
            (format!("no `bind` line serves it ({lines})"), how)
        };
        let vip = self.vip;
        let ports = first_few(self.answered.iter(), PORTS_SHOWN);
        DoctorFinding::new(
            FindingLevel::Warn,
            CHECK,
            format!("{vip} would be answered on port {ports}, by HAProxy or by another program: {read}"),
            "if none of these ports is the service's, this member would answer no client",
            format!("ss -ltnp shows whose they are; {how}"),
        )
    }
}

fn listens_on_interface(socket: &ListeningSocket, name: &str) -> bool {
    socket.interface.as_ref().is_none_or(|own| own == name)
}

fn sysctl(vip: Vip) -> String {
    format!("net.{}.ip_nonlocal_bind", family(vip))
}

fn ways_to_bind(vip: Vip, address: &str) -> String {
    format!(
        "sysctl -w {}=1 (and in /etc/sysctl.d), or bind {address} transparent, or bind *:PORT; then systemctl \
         reload-or-restart haproxy",
        sysctl(vip)
    )
}

fn cannot_bind(vip: Vip, bind: &BindLine) -> DoctorFinding {
    let BindLine { place, address, .. } = bind;
    let is_the_vip = if bind.ip.is_none() { ", which is the VIP" } else { "" };
    DoctorFinding::new(
        FindingLevel::Fail,
        CHECK,
        format!("{place} binds {address}{is_the_vip}, {} is 0, and the line has no transparent", sysctl(vip)),
        "a standby has not got the VIP: HAProxy cannot bind it there, and does not start or reload",
        ways_to_bind(vip, address),
    )
}

/// Warns that a socket is bound to the VIP itself, which may fail on a standby. Used if HAProxy's configuration could
/// not be read.
fn bound_here(vip: Vip, at: SocketAddr) -> DoctorFinding {
    DoctorFinding::new(
        FindingLevel::Warn,
        CHECK,
        format!(
            "somebody listens on {at}, {} is 0, and no `bind` line of HAProxy could be read",
            sysctl(vip)
        ),
        "unless the line says transparent, HAProxy cannot bind the VIP on a standby, and does not start or reload",
        ways_to_bind(vip, &at.to_string()),
    )
}

/// Warns that the socket of `bind` is tied to one interface, and so misses VPC packets that arrive on another. `deaf`
/// is the name of that other interface.
fn tied(bind: &BindLine, deaf: &str) -> DoctorFinding {
    DoctorFinding::new(
        FindingLevel::Warn,
        CHECK,
        format!("{} binds {} on another interface than {deaf}", bind.place, bind.address),
        format!("if {deaf} is the interface of aws.eni, clients of the VIP are refused on that port"),
        "delete `interface` from the line; then systemctl reload-or-restart haproxy",
    )
}

fn bracketed(vip: Vip) -> String {
    match vip.ip() {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("[{ip}]"),
    }
}
