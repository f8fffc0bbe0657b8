//! Checks the host's sysctls, its interfaces and vipd's own process. The checks only read files, and need no
//! privileges.

use std::net::IpAddr;

use super::finding::{DoctorFinding, FindingLevel};
pub use vipd_config::root::FilesystemRoot;
use vipd_model::Vip;

/// Whether a socket may bind an address that the host does not have.
pub fn binds_foreign_addresses(root: &FilesystemRoot, vip: Vip) -> bool {
    root.number(&format!("proc/sys/net/{}/ip_nonlocal_bind", family(vip))) == Some(1)
}

pub fn family(vip: Vip) -> &'static str {
    match vip.ip() {
        IpAddr::V4(_) => "ipv4",
        IpAddr::V6(_) => "ipv6",
    }
}

/// Warns that a file in `/proc` cannot be read. It is only a warning, because the result of the check is unknown.
/// `by_hand` is a command that the operator can run to get the same information.
pub(super) fn unread(check: &'static str, path: &str, why: &str, by_hand: &str) -> DoctorFinding {
    let mend = format!("see that {path} is there and vipd may read it; by hand: {by_hand}");
    DoctorFinding::new(FindingLevel::Warn, check, format!("{path} cannot be read: not checked"), why, mend)
}

/// Checks that the interface for the VIP exists.
pub fn interface(root: &FilesystemRoot, name: &str) -> DoctorFinding {
    let check = "interface";
    let Some(text) = root.read("proc/net/dev") else {
        let why = "where there is no such interface the owner cannot put the VIP on it";
        return unread(check, "/proc/net/dev", why, &format!("ip link show {name}"));
    };
    if text.lines().any(|line| line.trim_start().split(':').next() == Some(name)) {
        return DoctorFinding::ok(check, format!("{name} is there"));
    }
    DoctorFinding::new(
        FindingLevel::Fail,
        check,
        format!("there is no interface {name}"),
        "the owner puts the VIP on it; without it HAProxy's answers do not come from the VIP",
        format!(
            "ip link show; correct vip.interface (\"lo\" is always there), or ip link add {name} type dummy && ip link set \
             {name} up, and for the next boot, if systemd-networkd runs, /etc/systemd/network/{name}.netdev with [NetDev], \
             Name={name}, Kind=dummy"
        ),
    )
}

/// The interfaces that have a default route, in the order of the kernel's table.
pub fn outside(root: &FilesystemRoot) -> Vec<String> {
    let mut found = Vec::new();
    for line in root.read("proc/net/route").unwrap_or_default().lines().skip(1) {
        let mut words = line.split_whitespace();
        if let (Some(dev), Some("00000000")) = (words.next(), words.next())
            && !found.iter().any(|known| known == dev)
        {
            found.push(dev.to_owned());
        }
    }
    found
}

/// Checks for strict reverse-path filtering, which exists for IPv4 only. The filter drops a packet if the response
/// would leave through a different interface.
pub fn rp_filter(root: &FilesystemRoot, vips: &[Vip]) -> Vec<DoctorFinding> {
    let check = "rp-filter";
    if vips.iter().all(|vip| vip.ip().is_ipv6()) {
        return vec![DoctorFinding::ok(check, "rp_filter does not apply, because no VIP is IPv4")];
    }
    let outside = outside(root);
    if outside.is_empty() {
        return vec![DoctorFinding::new(
            FindingLevel::Warn,
            check,
            "/proc/net/route shows no default route: not checked",
            "a strict rp_filter drops the VIP's packets where their answers leave by another interface",
            "ip route show table all default; sysctl -a --pattern 'ipv4.*rp_filter'",
        )];
    }
    // Strict filtering is harmless on an interface if it is the only one with a default route, because responses then
    // leave through that same interface.
    let is_only_way_out = |dev: &String| outside.len() == 1 && outside.contains(dev);
    let mut ways_in = outside.clone();
    ways_in.extend(hardware(root).into_iter().filter(|dev| !outside.contains(dev)));
    let strict: Vec<_> =
        ways_in.iter().filter(|dev| is_rp_filter_strict(root, dev) && !is_only_way_out(dev)).collect();
    if strict.is_empty() {
        let checked = format!("looked at {}; answers leave by {}", ways_in.join(", "), outside.join(", "));
        return vec![DoctorFinding::ok(check, format!("rp_filter lets the VIP's packets in ({checked})"))];
    }
    strict.iter().map(|dev| strict_rp_filter(check, dev, &outside)).collect()
}

fn is_rp_filter_strict(root: &FilesystemRoot, dev: &str) -> bool {
    let value = |name: &str| root.number(&format!("proc/sys/net/ipv4/conf/{name}/rp_filter")).unwrap_or(0);
    // The kernel uses the maximum of the `all` setting and the interface's own setting (ip-sysctl, rp_filter).
    value("all").max(value(dev)) == 1
}

fn strict_rp_filter(check: &'static str, dev: &str, outside: &[String]) -> DoctorFinding {
    let all_out = outside.join(", ");
    DoctorFinding::new(
        FindingLevel::Warn,
        check,
        format!("rp_filter is strict on {dev}, and answers leave by {all_out}"),
        format!(
            "if {dev} is the interface of aws.eni, the kernel drops each of the VIP's packets whose answer would leave by \
                 another one"
        ),
        format!(
            "sysctl -w net.ipv4.conf.{dev}.rp_filter=2, and the line net.ipv4.conf.{dev}.rp_filter = 2 in \
                 /etc/sysctl.d/60-vip.conf"
        ),
    )
}

/// The interfaces on which packets from the VPC may arrive. Container, bridge and tunnel interfaces are excluded.
fn hardware(root: &FilesystemRoot) -> Vec<String> {
    let software = [
        "lo", "docker", "br-", "veth", "virbr", "cni", "cali", "flannel", "cilium", "lxc", "tun", "tap",
        "wg", "dummy", "vip",
    ];
    let text = root.read("proc/net/dev").unwrap_or_default();
    let names = text.lines().filter_map(|line| line.split_once(':').map(|(name, _)| name.trim().to_owned()));
    names
        .filter(|name| !software.iter().any(|prefix| name.starts_with(prefix)) && !is_down(root, name))
        .collect()
}

fn is_down(root: &FilesystemRoot, name: &str) -> bool {
    root.read(&format!("sys/class/net/{name}/operstate")).is_some_and(|state| state.trim() == "down")
}

/// Checks for routing loops. If a host has IP forwarding on and does not have the VIP, it sends the VIP's packets back
/// to the VPC. To prevent a loop, vipd installs routing rules that drop these packets (`net/loops.rs`). The `rules`
/// argument has the VIP and interface of each installed rule.
pub fn ip_forward(root: &FilesystemRoot, vip: Vip, rules: &[(Vip, String)]) -> DoctorFinding {
    let check = "ip-forward";
    let (path, ip) = match vip.ip() {
        IpAddr::V4(_) => ("proc/sys/net/ipv4/ip_forward", "ip"),
        IpAddr::V6(_) => ("proc/sys/net/ipv6/conf/all/forwarding", "ip -6"),
    };
    if root.number(path) != Some(1) {
        return DoctorFinding::ok(check, format!("this host forwards no {} packets", family(vip)));
    }
    let on: Vec<&str> = rules.iter().filter(|(of, _)| *of == vip).map(|(_, name)| name.as_str()).collect();
    if on.is_empty() {
        return DoctorFinding::new(
            FindingLevel::Warn,
            check,
            format!(
                "this host forwards {} packets, and no rule of vipd drops those for an absent {vip}",
                family(vip)
            ),
            "while another member owns the VIP, such a packet goes back to the VPC and comes in again, until its TTL ends",
            format!("journalctl -u vipd names why; {ip} rule show lists the rules"),
        );
    }
    DoctorFinding::ok(
        check,
        format!(
            "this host forwards {} packets; for {vip} there is a rule on {} that drops what comes in while the VIP is not \
             here ({ip} rule show)",
            family(vip),
            on.join(", ")
        ),
    )
}

/// Checks this process's scheduling policy and priority, which are set in cluster/packaging/systemd/vipd.service.
pub fn scheduling(root: &FilesystemRoot) -> DoctorFinding {
    let check = "scheduling";
    // In proc_pid_stat(5), field 19 is the nice value, field 40 the real-time priority, and field 41 the policy. The
    // first field after the command name is field 3.
    let stat = root.read("proc/self/stat").unwrap_or_default();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let field = |n: usize| fields.get(n - 3).and_then(|text| text.parse::<i64>().ok());
    match (field(41), field(40), field(19)) {
        (Some(1), Some(priority), _) => DoctorFinding::ok(check, format!("SCHED_FIFO, priority {priority}")),
        (Some(2), Some(priority), _) => DoctorFinding::ok(check, format!("SCHED_RR, priority {priority}")),
        (Some(_), _, Some(nice)) if nice < 0 => DoctorFinding::ok(
            check,
            format!("no real-time policy, nice {nice} (journalctl -u vipd has chrt's reason)"),
        ),
        (Some(_), _, Some(nice)) => DoctorFinding::new(
            FindingLevel::Warn,
            check,
            format!("no real-time policy, nice {nice}"),
            "on a busy host this member may be late with a heartbeat, and lose the VIP for nothing",
            "run vipd by the package's unit, and delete Nice= and ExecStartPost= from drop-ins (systemctl edit vipd)",
        ),
        _ => unread(
            check,
            "/proc/self/stat",
            "without a real-time policy this member may be late with a heartbeat on a busy host",
            "chrt --pid $(systemctl show --property MainPID --value vipd)",
        ),
    }
}

/// Checks that this process's memory is locked, so that the kernel cannot page it out.
pub fn locked_memory(root: &FilesystemRoot) -> DoctorFinding {
    let check = "memory";
    let status = root.read("proc/self/status").unwrap_or_default();
    match (status_kib(&status, "VmLck:"), status_kib(&status, "VmRSS:")) {
        // `locked` can exceed `resident`. Every mapped page counts as locked, but it becomes resident only when it is
        // first used (mlock2(2), MCL_ONFAULT).
        (Some(locked), Some(resident)) if locked >= resident => {
            DoctorFinding::ok(check, format!("locked; {} MiB are resident", resident / 1024))
        }
        (Some(locked), Some(resident)) if locked > 0 => {
            DoctorFinding::ok(check, format!("{} of {} MiB are locked", locked / 1024, resident / 1024))
        }
        (Some(_), Some(resident)) => DoctorFinding::new(
            FindingLevel::Warn,
            check,
            format!("none of {} MiB is locked", resident / 1024),
            "a page that has to be read back from disk costs a failover milliseconds",
            "run it by its unit; or systemctl edit vipd: LimitMEMLOCK=infinity below [Service]",
        ),
        _ => unread(
            check,
            "/proc/self/status",
            "a page that has to be read back from disk costs a failover milliseconds",
            "systemctl show --property LimitMEMLOCK vipd",
        ),
    }
}

/// Returns the size in KiB that `status`, the text of `/proc/PID/status`, gives for `key`.
fn status_kib(status: &str, key: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(key))?;
    line.split_whitespace().next()?.parse::<u64>().ok()
}

/// Returns the name of the running time synchronization service, if vipd recognizes one.
pub fn time_service(root: &FilesystemRoot) -> Option<&'static str> {
    let known = ["chrony", "chronyd", "systemd-timesyncd", "ntpd", "ntpsec", "ntp"];
    known.into_iter().find(|name| runs(root, name))
}

/// Whether a systemd service is running. A running service has a control group, which any process can see.
pub fn runs(root: &FilesystemRoot, service: &str) -> bool {
    root.exists(&format!("sys/fs/cgroup/system.slice/{service}.service"))
}
