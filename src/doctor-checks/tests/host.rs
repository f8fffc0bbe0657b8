//! Tests the checks of the host. A temporary directory stands in for the root file system.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::finding::{DoctorFinding, FindingLevel};
use crate::host::FilesystemRoot;
use crate::{agents, haproxy, host, own_ports};
use vipd_model::Vip;
use vipd_net::survey::{HostNetworkSnapshot, ListeningSocket};

/// A fake host, which consists of a root directory and a network.
pub(super) struct Host(tempfile::TempDir, pub HostNetworkSnapshot);

impl Host {
    pub(super) fn new() -> Self {
        let network =
            HostNetworkSnapshot { outside: vec!["ens5".to_owned()], ..HostNetworkSnapshot::default() };
        Self(tempfile::tempdir().expect("a directory"), network)
    }

    pub(super) fn with(self, path: &str, text: &str) -> Self {
        let path = self.0.path().join(path);
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("directories");
        std::fs::write(path, text).expect("a file");
        self
    }

    /// Adds listening sockets, each written as `ADDRESS`, `ADDRESS v6only` or `ADDRESS INTERFACE`.
    fn listening(mut self, sockets: &[&str]) -> Self {
        for socket in sockets {
            let (address, option) = socket.split_once(' ').unwrap_or((socket, ""));
            let (v6only, address) = (option == "v6only", address.parse().expect("an address"));
            let interface = (!v6only && !option.is_empty()).then(|| option.to_owned());
            self.1.listeners.push(ListeningSocket { address, v6only, interface });
        }
        self
    }

    pub(super) fn path(&self, path: &str) -> std::path::PathBuf {
        self.0.path().join(path)
    }

    pub(super) fn root(&self) -> FilesystemRoot {
        FilesystemRoot::new(self.0.path())
    }
}

pub(super) fn vip() -> Vip {
    "192.168.77.10/32".parse().expect("a VIP")
}

pub(super) fn check_bind(host: &Host) -> DoctorFinding {
    haproxy::bind(&host.root(), &host.1, &[vip()]).remove(0)
}

fn check_bind_v6(host: &Host) -> DoctorFinding {
    haproxy::bind(&host.root(), &host.1, &["fd00:77::10/128".parse().expect("a VIP")]).remove(0)
}

/// Returns a host with the HAProxy configuration `cfg` and the given listening sockets.
pub(super) fn haproxy_host(cfg: &str, listening: &[&str]) -> Host {
    Host::new().with("etc/haproxy/haproxy.cfg", cfg).listening(listening)
}

#[test]
fn fault_84_an_unbindable_vip_gets_both_remedies() {
    let cfg = "frontend vip\n    bind 192.168.77.10:443 ssl crt /etc/x.pem  # the VIP\n";
    let host = haproxy_host(cfg, &["192.168.77.10:443"]).with("proc/sys/net/ipv4/ip_nonlocal_bind", "0\n");
    let found = check_bind(&host);
    assert_eq!(found.level, FindingLevel::Fail, "{found:?}");
    assert!(found.finding.contains("/etc/haproxy/haproxy.cfg:2 binds 192.168.77.10:443"), "{found:?}");
    assert!(found.mend.contains("sysctl -w net.ipv4.ip_nonlocal_bind=1"), "{found:?}");
    assert!(found.mend.contains("192.168.77.10:443 transparent"), "{found:?}");
    let host = host.with("proc/sys/net/ipv4/ip_nonlocal_bind", "1\n");
    assert_eq!(check_bind(&host).level, FindingLevel::Ok);
    let transparent = cfg.replace("ssl", "transparent ssl");
    assert_eq!(check_bind(&haproxy_host(&transparent, &["192.168.77.10:443"])).level, FindingLevel::Ok);
    let wildcard = cfg.replace("192.168.77.10:443", ":::80,*:443");
    assert_eq!(check_bind(&haproxy_host(&wildcard, &["0.0.0.0:80", "0.0.0.0:443"])).level, FindingLevel::Ok);
    let v6 = check_bind_v6(&haproxy_host("bind *:443\n", &["0.0.0.0:443"]));
    assert_eq!(v6.level, FindingLevel::Fail, "the star is IPv4's wildcard only: {v6:?}");
}

#[test]
fn fault_84_sockets_replace_a_missing_configuration() {
    let of = |sockets: &[&str]| check_bind(&Host::new().listening(sockets));
    let none = of(&["127.0.0.1:8404", "10.0.1.10:7400", "0.0.0.0:22"]);
    assert_eq!(none.level, FindingLevel::Fail, "{none:?}");
    assert!(none.why.contains("ip_nonlocal_bind") && none.why.contains("transparent"), "{none:?}");
    let any = of(&["0.0.0.0:443", "0.0.0.0:80", "0.0.0.0:22"]);
    assert_eq!(
        (any.level, any.finding.contains("port 80, 443, by")),
        (FindingLevel::Ok, true),
        "the check haproxy-files warns of the missing file: {any:?}"
    );
    let without_lines = check_bind(&haproxy_host("", &["0.0.0.0:443"]));
    assert_eq!(
        without_lines.level,
        FindingLevel::Warn,
        "the socket may be another program's: {without_lines:?}"
    );
    let vip = of(&["192.168.77.10:443"]);
    assert_eq!(vip.level, FindingLevel::Warn, "the socket may be transparent: {vip:?}");
}

#[test]
fn fault_84_v6only_serves_no_ipv4_vip() {
    let of = |cfg: &str, listening: &[&str]| haproxy_host(cfg, listening).listening(&["[::]:80 v6only"]);
    let alone = check_bind(&of("frontend x\n  bind :::80 v6only\n", &["0.0.0.0:22"]));
    assert_eq!(alone.level, FindingLevel::Fail, "{alone:?}");
    assert!(alone.finding.contains("haproxy.cfg:2 binds :::80 v6only"), "{alone:?}");
    assert!(alone.mend.contains("bind *:PORT"), "{alone:?}");
    let v6 = check_bind_v6(&of("bind :::80 v6only\n", &[]));
    assert_eq!(v6.level, FindingLevel::Ok, "{v6:?}");
    assert_eq!(check_bind(&haproxy_host("bind :::80\n", &["[::]:80"])).level, FindingLevel::Ok);
    for both in ["bind :::80 v6only\nbind *:80\n", "bind :::80,*:80 v6only\n"] {
        assert_eq!(check_bind(&of(both, &["0.0.0.0:80"])).level, FindingLevel::Ok, "{both}");
    }
    // The check cannot expand the variable in the address, so it relies on the socket.
    let by_name = "bind :::80 v6only\nbind \"$VIP:80\"\n";
    assert_eq!(check_bind(&of(by_name, &["0.0.0.0:80"])).level, FindingLevel::Ok);
}

#[test]
fn the_running_process_names_the_configuration() {
    let host = haproxy_host("bind 192.168.77.10:443\n", &["0.0.0.0:443"])
        .with("srv/ha.cfg", "bind *:443\n")
        .with("proc/77/cmdline", "/usr/sbin/haproxy\0-Ws\0-f\0/srv/ha.cfg\0-p\0/run/haproxy.pid\0")
        .with("proc/78/cmdline", "/usr/bin/vi\0/etc/haproxy/haproxy.cfg\0");
    let found = check_bind(&host);
    assert_eq!((found.level, found.finding.contains("/srv/ha.cfg:1")), (FindingLevel::Ok, true), "{found:?}");
}

/// The stats page listens on every address, but the service listens only on the host's own address.
#[test]
fn fault_84_binding_only_the_host_address_is_reported() {
    let cfg = "frontend s\n  bind 10.0.2.10:8080\nfrontend stats\n  bind *:8404\n  bind 127.0.0.1:9000\n";
    let found = check_bind(&haproxy_host(cfg, &["10.0.2.10:8080", "0.0.0.0:8404", "127.0.0.1:9000"]));
    assert_eq!(found.level, FindingLevel::Warn, "{found:?}");
    assert!(
        found.finding.contains("on port 8404 only: /etc/haproxy/haproxy.cfg:2 binds 10.0.2.10:8080"),
        "{found:?}"
    );
    assert!(!found.finding.contains("9000"), "{found:?}");
    let host = haproxy_host(cfg, &["10.0.2.10:8080", "0.0.0.0:8404", "127.0.0.1:9000"]);
    let named = haproxy::bind_for_ports(&host.root(), &host.1, &[vip()], &[8080].into()).remove(0);
    assert!(
        found.blocks.is_none() && named.level == FindingLevel::Fail && named.blocks.is_some(),
        "{named:?}"
    );
    let unloaded = check_bind(&haproxy_host("frontend s\n  bind 192.168.77.10:8080\n", &["10.0.2.10:8080"]));
    assert!(unloaded.finding.contains("ip_nonlocal_bind") && unloaded.blocks.is_some(), "{unloaded:?}");
    for behind_nat in [Host::new(), haproxy_host("frontend s\n  bind *:8080\n", &[])] {
        assert_eq!(check_bind(&behind_nat).blocks, None);
    }
    // Without the stats page, HAProxy serves nothing on the VIP. Another program's socket does not change that.
    let found =
        check_bind(&haproxy_host("frontend s\n  bind 10.0.2.10:8080\n", &["10.0.2.10:8080", "0.0.0.0:9100"]));
    assert!(found.level == FindingLevel::Fail && found.blocks.is_some(), "{found:?}");
    assert!(found.finding.contains("/etc/haproxy/haproxy.cfg:2 binds 10.0.2.10:8080"), "{found:?}");
    // A line that HAProxy has not loaded yet proves nothing, because the socket on port 9100 might be HAProxy's.
    let found = check_bind(&haproxy_host("frontend s\n  bind 10.0.2.10:8080\n", &["0.0.0.0:9100"]));
    assert!(found.level == FindingLevel::Warn && found.blocks.is_none(), "{found:?}");
    assert!(found.finding.contains("no `bind` line serves it (/etc/haproxy/haproxy.cfg:2"), "{found:?}");
}

/// The stats page listens on every address. Only the sockets show where the service listens.
#[test]
fn fault_84_a_line_without_a_socket_is_named() {
    let stats = "frontend stats\n  bind *:8404\nfrontend s\n  bind ";
    let sockets = ["0.0.0.0:8404", "10.0.2.10:80"];
    for service in ["\"${LAN_IP}:80\"", "ip-10-0-2-10.ec2.internal:80", "*:80", "*:\"${PORT}\"", "*:80-81"] {
        let found = check_bind(&haproxy_host(&format!("{stats}{service}\n"), &sockets));
        assert_eq!(found.level, FindingLevel::Warn, "{service}: {found:?}");
        let line = format!("/etc/haproxy/haproxy.cfg:4 binds {}", service.replace('"', ""));
        assert!(found.finding.contains(&line), "{service}: {found:?}");
        assert!(found.mend.contains("systemctl reload-or-restart haproxy"), "{service}: {found:?}");
    }
    // The line was changed, and HAProxy was not reloaded.
    let stale = check_bind(&haproxy_host("frontend s\n  bind *:80\n", &["10.0.2.10:80", "0.0.0.0:22"]));
    assert_eq!(stale.level, FindingLevel::Fail, "{stale:?}");
    assert!(stale.finding.contains("haproxy.cfg:2 binds *:80, and nobody listens there"), "{stale:?}");
    for service in ["\"${LAN_IP}:80\"", "*:80", "*:80 # and\n  bind quic4@:443 ssl"] {
        let found =
            check_bind(&haproxy_host(&format!("{stats}{service}\n"), &["0.0.0.0:8404", "0.0.0.0:80"]));
        assert_eq!(found.level, FindingLevel::Ok, "{service}: {found:?}");
    }
    // A `bind` line in a `peers` section is for other HAProxy instances, not for clients.
    let peers = format!("{stats}*:80\npeers p\n  bind 10.0.2.10:10000\n");
    assert_eq!(check_bind(&haproxy_host(&peers, &["0.0.0.0:8404", "0.0.0.0:80"])).level, FindingLevel::Ok);
}

#[test]
fn each_vip_may_have_its_own_line() {
    let cfg = "frontend s\n  bind 192.168.77.10:80 transparent\n  bind 192.168.77.11:443 transparent\n";
    let host = haproxy_host(cfg, &["192.168.77.10:80", "192.168.77.11:443"]);
    let found = haproxy::bind(&host.root(), &host.1, &[vip(), "192.168.77.11/32".parse().unwrap()]);
    assert!(found.iter().all(|f| f.level == FindingLevel::Ok) && found.len() == 2, "{found:?}");
}

#[test]
fn a_drop_in_overrides_the_configuration_path() {
    let unit = "[Service]\nEnvironment=CONFIG=/etc/haproxy/haproxy.cfg\nExecStart=/usr/sbin/haproxy -Ws -f $CONFIG\n";
    let host = |drop_in: &str| {
        haproxy_host("bind *:443\n", &["10.0.2.10:80", "0.0.0.0:443"])
            .with("usr/lib/systemd/system/haproxy.service", unit)
            .with("etc/systemd/system/haproxy.service.d/override.conf", drop_in)
            .with("srv/env", "CONFIG=/srv/ha.cfg\n")
            .with("srv/ha.cfg", "bind 10.0.2.10:80\n")
    };
    assert_eq!(check_bind(&host("[Unit]\n")).level, FindingLevel::Ok);
    for drop_in in [
        "[Service]\nExecStart=\nExecStart=/usr/sbin/haproxy -Ws \\\n  -f /srv/ha.cfg\n",
        "[Service]\nEnvironment=CONFIG=/srv/ha.cfg\n",
        "[Service]\nEnvironmentFile=-/srv/env\n",
    ] {
        let found = check_bind(&host(drop_in));
        assert!(
            found.level == FindingLevel::Fail && found.finding.contains("/srv/ha.cfg:1"),
            "{drop_in}: {found:?}"
        );
    }
}

#[test]
fn the_unit_names_a_stopped_haproxys_configuration() {
    let unit = "[Service]\nEnvironment=\"CONFIG=/etc/haproxy/haproxy.cfg\" \"CFGDIR=/etc/haproxy/conf.d\"\n\
                EnvironmentFile=-/etc/default/haproxy\n\
                ExecStart=/usr/sbin/haproxy -Ws -f $CONFIG -f ${CFGDIR} -p /run/haproxy.pid\n";
    let host = Host::new()
        .with("usr/lib/systemd/system/haproxy.service", unit)
        .with("etc/haproxy/haproxy.cfg", "bind *:1\n")
        .with("srv/ha.cfg", "bind 127.0.0.1:2\n")
        .with("etc/haproxy/conf.d/a.cfg", "bind *:443\n")
        .with("etc/default/haproxy", "# CONFIG=/nowhere\nCONFIG=\"/srv/ha.cfg\"\n")
        .listening(&["0.0.0.0:443"]);
    let found = check_bind(&host);
    assert_eq!(
        (found.level, found.finding.contains("/etc/haproxy/conf.d/a.cfg:1")),
        (FindingLevel::Ok, true),
        "{found:?}"
    );
}

/// The advice is to move the VIP to `lo` or to add a drop-in, never to disable the network agent.
#[test]
fn fault_78_agents_managing_the_vip_interface_warn() {
    let nothing = agents::agents(&Host::new().root(), "lo");
    assert_eq!((nothing.len(), nothing[0].level), (1, FindingLevel::Ok));
    for (file, name) in [
        ("etc/systemd/system/timers.target.wants/nm-cloud-setup.timer", "nm-cloud-setup"),
        ("etc/systemd/system/timers.target.wants/cloud-netconfig.timer", "cloud-netconfig"),
        ("sys/fs/cgroup/system.slice/NetworkManager.service/cgroup.procs", "NetworkManager"),
        ("sys/fs/cgroup/system.slice/systemd-networkd.service/cgroup.procs", "systemd-networkd"),
        ("usr/lib/systemd/system/policy-routes@.service", "amazon-ec2-net-utils"),
    ] {
        let host = Host::new().with(file, "");
        let found = agents::agents(&host.root(), "eth0");
        assert_eq!((found.len(), found[0].level), (1, FindingLevel::Warn), "{found:?}");
        assert!(found[0].finding.contains(name), "{found:?}");
        assert!(found[0].mend.starts_with("set vip.interface = \"lo\""), "{found:?}");
        let on_lo = agents::agents(&host.root(), "lo");
        assert!(on_lo[0].level == FindingLevel::Ok && on_lo[0].finding.contains(name), "{on_lo:?}");
    }
    let manages = |text: &str| {
        let runs = "sys/fs/cgroup/system.slice/systemd-networkd.service/cgroup.procs";
        let host = Host::new().with(runs, "").with("run/systemd/network/10-netplan-lo.network", text);
        agents::agents(&host.root(), "lo").remove(0)
    };
    let found = manages("[Match]\nName=lo\n[Network]\nAddress=10.9.9.9/32\n");
    assert!(
        found.level == FindingLevel::Warn && found.mend.contains("10-netplan-lo.network.d/vip.conf"),
        "{found:?}"
    );
    assert_eq!(manages("[Match]\nName=ens5\n").level, FindingLevel::Ok);
    assert_eq!(manages("[Match]\nName=*\nType=!loopback\n").level, FindingLevel::Ok);
    for (conditions, level) in [
        ("Name=*\nType=ether", FindingLevel::Ok),
        ("Name=!ens5 lo", FindingLevel::Ok),
        ("Driver=ena", FindingLevel::Ok),
        ("Name=!ens5\nDriver=ena", FindingLevel::Ok),
        ("Name=en*", FindingLevel::Ok),
        ("Name=l*", FindingLevel::Warn),
        ("Name=*\nDriver=!ena", FindingLevel::Warn),
        ("Name=*\nType=loopback", FindingLevel::Warn),
        ("Name=!ens5", FindingLevel::Warn),
        ("Type=loopback", FindingLevel::Warn),
        ("Name=lo\n[Route]\nType=blackhole", FindingLevel::Warn),
    ] {
        assert_eq!(manages(&format!("[Match]\n{conditions}\n")).level, level, "{conditions}");
    }
}

/// The advice names a drop-in below /etc, because netplan rewrites the file below /run at each boot.
#[test]
fn fault_78_the_advised_drop_in_clears_the_warning() {
    let found = |drop_in: &str| {
        let host = Host::new()
            .with("sys/fs/cgroup/system.slice/systemd-networkd.service/cgroup.procs", "")
            .with(
                "run/systemd/network/10-netplan-lo.network",
                "[Match]\nName=lo\n[Network]\nAddress=10.9.9.9/32\n",
            )
            .with("etc/systemd/network/10-netplan-lo.network.d/vip.conf", drop_in);
        agents::agents(&host.root(), "lo").remove(0)
    };
    assert_eq!(found("[Network]\nKeepConfiguration=static\n").level, FindingLevel::Ok);
    assert_eq!(found("[Network]\nKeepConfiguration=no\n").level, FindingLevel::Warn);
}

const ROUTES: &str =
    "Iface\tDestination\tGateway\nens5\t00000000\t0100000A\nens6\t00000000\t0101000A\nens5\t0000000A\t0\n";

#[test]
fn strict_rp_filter_warns_with_two_interfaces() {
    let strict = |dev: &str, value: &str| {
        Host::new()
            .with("proc/net/route", ROUTES)
            .with(&format!("proc/sys/net/ipv4/conf/{dev}/rp_filter"), value)
    };
    assert_eq!(host::outside(&strict("all", "0").root()), ["ens5", "ens6"]);
    assert_eq!(host::rp_filter(&strict("all", "0").root(), &[vip()])[0].level, FindingLevel::Ok);
    assert_eq!(
        host::rp_filter(
            &strict("all", "2").with("proc/sys/net/ipv4/conf/ens6/rp_filter", "1").root(),
            &[vip()]
        )[0]
        .level,
        FindingLevel::Ok,
        "the larger value applies"
    );
    let found = host::rp_filter(&strict("ens6", "1\n").root(), &[vip()]);
    assert_eq!((found.len(), found[0].level), (1, FindingLevel::Warn));
    assert!(found[0].mend.contains("net.ipv4.conf.ens6.rp_filter=2"), "{found:?}");
    // The VIP's packets arrive on a second ENI that has no default route.
    let dev = "Inter-|   Receive\n face |bytes\n    lo: 1 2\n  ens5: 3 4\n  ens6: 3 4\n docker0: 1 2\n";
    let second = Host::new()
        .with("proc/net/route", "Iface\nens5\t00000000\n")
        .with("proc/net/dev", dev)
        .with("proc/sys/net/ipv4/conf/all/rp_filter", "1");
    let found = host::rp_filter(&second.root(), &[vip()]);
    assert_eq!((found.len(), found[0].level), (1, FindingLevel::Warn), "{found:?}");
    assert!(found[0].finding.contains("strict on ens6, and answers leave by ens5"), "{found:?}");
    let one = Host::new()
        .with("proc/net/route", "Iface\nens5\t00000000\n")
        .with("proc/sys/net/ipv4/conf/all/rp_filter", "1");
    assert_eq!(
        host::rp_filter(&one.root(), &[vip()])[0].level,
        FindingLevel::Ok,
        "the host has only one interface"
    );
}

#[test]
fn a_missing_ipv4_gateway_spares_ipv6_vips() {
    let root = Host::new().with("proc/net/route", "Iface\tDestination\tGateway\n").root();
    let v6: Vip = "fd00:77::10/128".parse().unwrap();
    let level = |vips: &[Vip]| host::rp_filter(&root, vips).iter().map(|f| f.level).collect::<Vec<_>>();
    assert_eq!(level(&[v6]), [FindingLevel::Ok]);
    assert_eq!(level(&[v6, vip()]), [FindingLevel::Warn]);
    assert_eq!(level(&[vip()]), [FindingLevel::Warn]);
}

#[test]
fn a_forwarding_host_needs_loop_rules() {
    let path = "proc/sys/net/ipv4/ip_forward";
    let rules = [(vip(), "ens5".to_owned())];
    let found = |value: &str, rules| host::ip_forward(&Host::new().with(path, value).root(), vip(), rules);
    assert_eq!(found("0\n", &[]), DoctorFinding::ok("ip-forward", "this host forwards no ipv4 packets"));
    let there = found("1\n", &rules);
    assert!(there.level == FindingLevel::Ok && there.finding.contains("a rule on ens5"), "{there:?}");
    assert_eq!(found("1\n", &[]).level, FindingLevel::Warn, "no rule prevents a loop");
}

#[test]
fn scheduling_and_locked_memory_are_shown() {
    let stat = |nice: i32, priority: u32, policy: u32| {
        let rest = "0 ".repeat(20);
        // In proc_pid_stat(5), the name is followed by fields 3 to 18, nice (19), fields 20 to 39, the real-time
        // priority (40) and the policy (41).
        let text = format!("7 (vipd (x) y) S {}{nice} {rest}{priority} {policy} 0 0\n", "0 ".repeat(15));
        host::scheduling(&Host::new().with("proc/self/stat", &text).root())
    };
    assert_eq!(stat(0, 1, 2), DoctorFinding::ok("scheduling", "SCHED_RR, priority 1"));
    assert_eq!(
        stat(-20, 0, 0),
        DoctorFinding::ok(
            "scheduling",
            "no real-time policy, nice -20 (journalctl -u vipd has chrt's reason)"
        )
    );
    assert_eq!(stat(0, 0, 0).level, FindingLevel::Warn);
    let memory = |locked: &str| {
        let text = format!("Name:\tvipd\nVmLck:\t{locked} kB\nVmRSS:\t   30720 kB\n");
        host::locked_memory(&Host::new().with("proc/self/status", &text).root())
    };
    assert_eq!(memory("  120000"), DoctorFinding::ok("memory", "locked; 30 MiB are resident"));
    assert_eq!(memory("    8192"), DoctorFinding::ok("memory", "8 of 30 MiB are locked"));
    assert_eq!(memory("       0").level, FindingLevel::Warn);
    // The check also parses this machine's real /proc.
    assert_eq!(host::scheduling(&FilesystemRoot::new("/")).check, "scheduling");
    assert!(
        Path::new("/proc/self/stat").exists()
            && !host::scheduling(&FilesystemRoot::new("/")).finding.contains("cannot be read")
    );
}

#[test]
fn unreadable_sources_are_warnings() {
    let root = Host::new().root();
    let found = [
        host::interface(&root, "lo"),
        host::scheduling(&root),
        host::locked_memory(&root),
        haproxy::unlisted(&std::io::ErrorKind::NotFound.into()),
        own_ports::ephemeral(&root, &[]),
    ];
    for found in found.into_iter().chain(host::rp_filter(&root, &[vip()])) {
        assert_eq!(
            (found.level, found.finding.ends_with(": not checked")),
            (FindingLevel::Warn, true),
            "{found:?}"
        );
        assert!(!found.why.is_empty() && !found.mend.is_empty(), "{found:?}");
    }
}

#[test]
fn a_missing_interface_is_named() {
    let dev = "Inter-|   Receive\n face |bytes\n    lo: 1 2\n  ens5: 3 4\n";
    let root = Host::new().with("proc/net/dev", dev);
    assert_eq!(host::interface(&root.root(), "lo").level, FindingLevel::Ok);
    let found = host::interface(&root.root(), "vip0");
    assert_eq!(
        (found.level, found.mend.contains("ip link add vip0 type dummy")),
        (FindingLevel::Fail, true),
        "{found:?}"
    );
    assert_eq!(host::interface(&FilesystemRoot::new("/"), "lo").level, FindingLevel::Ok);
}

#[test]
fn the_time_service_is_found_by_cgroup() {
    let chrony = Host::new().with("sys/fs/cgroup/system.slice/chrony.service/cgroup.procs", "");
    assert_eq!(host::time_service(&chrony.root()), Some("chrony"));
    assert_eq!(host::time_service(&Host::new().root()), None);
}

/// The runtime's thread also sends the heartbeats, so a slow read must not block it. The configuration is a pipe here,
/// which makes the read wait for the writer.
#[tokio::test]
async fn slow_reads_do_not_block_the_runtime() {
    let config = Arc::new(super::config("route_tables = [\"rtb-0a\"]"));
    let host = Host::new().with("etc/haproxy/other", "").listening(&["0.0.0.0:443"]);
    let pipe = host.0.path().join("etc/haproxy/haproxy.cfg");
    rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, rustix::fs::Mode::RWXU, 0)
        .expect("a pipe");
    let written = Arc::new(AtomicBool::new(false));
    let writes = {
        let written = Arc::clone(&written);
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(500));
            written.store(true, Ordering::SeqCst);
            let mut first_read = std::fs::File::options().write(true).open(&pipe).expect("a reader");
            // Later reads find an ordinary file.
            std::fs::rename(pipe.with_file_name("other"), &pipe).expect("the file");
            std::io::Write::write_all(&mut first_read, b"bind *:443\n").expect("it is read");
        })
    };
    let found =
        tokio::spawn(crate::of_the_host(host.root(), Ok(host.1.clone()), config, false, vec![], vec![]));
    // Let the spawned check run before this task continues.
    tokio::task::yield_now().await;
    assert!(!written.load(Ordering::SeqCst), "nothing else ran until the file was read");
    let found = found.await.expect("findings");
    assert!(
        found.iter().any(|f| f.finding.contains("listens for 192.168.77.10/32 on port 443")),
        "{found:?}"
    );
    writes.join().expect("it was written");
}
