//! Finds network agents that may remove the VIP from an ENI that they manage (FAULTS 78). vipd restores the VIP within
//! a second each time. Disabling an agent is the wrong fix, because the agent also renews the host's own address. The
//! fix is to put the VIP on `lo`, where the agents leave it alone.
//!
//! Agents are detected by their systemd units and control groups. vipd cannot see their processes, because it runs with
//! `ProtectProc=invisible`.

use super::finding::{DoctorFinding, FindingLevel};
use super::host::{FilesystemRoot, runs};

const CHECK: &str = "network-agent";

const WHY: &str = "it may take away an address that it did not set: the VIP would come and go";

const MOVE_TO_LO: &str =
    "set vip.interface = \"lo\" for every member, and restart vipd there, the owner last";

/// Returns true if `unit` is enabled for any systemd target.
fn enabled(root: &FilesystemRoot, unit: &str) -> bool {
    let wants = root.names("etc/systemd/system");
    wants
        .iter()
        .any(|dir| dir.ends_with(".wants") && root.exists(&format!("etc/systemd/system/{dir}/{unit}")))
}

/// A program that configures the host's ENIs to match their settings in EC2.
struct NetworkAgent {
    name: &'static str,
    units: &'static [&'static str],
    files: &'static [&'static str],
}

impl NetworkAgent {
    fn is_present(&self, root: &FilesystemRoot) -> bool {
        self.units.iter().any(|unit| enabled(root, unit) || root.exists(&running(unit)))
            || self.files.iter().any(|file| root.exists(file))
    }
}

const AGENTS: [NetworkAgent; 3] = [
    NetworkAgent {
        name: "nm-cloud-setup",
        units: &["nm-cloud-setup.timer", "nm-cloud-setup.service"],
        files: &[],
    },
    NetworkAgent {
        name: "cloud-netconfig",
        units: &["cloud-netconfig.timer", "cloud-netconfig.service"],
        files: &[],
    },
    NetworkAgent {
        name: "amazon-ec2-net-utils",
        units: &[],
        files: &[
            "usr/lib/systemd/system/policy-routes@.service",
            "usr/lib/udev/rules.d/99-vpc-policy-routes.rules",
        ],
    },
];

/// Reports each network agent on this host, and whether it may remove a VIP from `interface`.
pub fn agents(root: &FilesystemRoot, interface: &str) -> Vec<DoctorFinding> {
    let services = ["NetworkManager", "systemd-networkd"].into_iter().filter(|name| runs(root, name));
    let names = AGENTS.iter().filter(|agent| agent.is_present(root)).map(|agent| agent.name).chain(services);
    let mut found: Vec<_> = names
        .map(|name| match interface {
            "lo" if name == "systemd-networkd"
                && let Some(file) = lo_of_networkd(root) =>
            {
                managed_lo(&file)
            }
            "lo" => {
                DoctorFinding::ok(CHECK, format!("{name} is here; the VIP is on lo, which it leaves alone"))
            }
            _ => DoctorFinding::new(
                FindingLevel::Warn,
                CHECK,
                format!("{name} is here, and may manage {interface}, where the VIP is"),
                WHY,
                MOVE_TO_LO,
            ),
        })
        .collect();
    if found.is_empty() {
        found.push(DoctorFinding::ok(CHECK, "none that is known to take addresses away"));
    }
    found
}

/// The directories in which systemd-networkd looks for its files.
const NETWORK: [&str; 3] = ["etc/systemd/network", "run/systemd/network", "usr/lib/systemd/network"];

/// Returns the `.network` file that would make systemd-networkd remove the VIP from `lo`. If there is no such file,
/// systemd-networkd leaves the VIP alone.
fn lo_of_networkd(root: &FilesystemRoot) -> Option<String> {
    let files = root.merged(&NETWORK.map(str::to_owned), ".network").into_iter();
    let mut files = files.map(|file| (root.with_drop_ins(&file, &NETWORK), file));
    // The first file that matches an interface is the one that counts (systemd.network(5)).
    let (text, file) = files.find(|(text, _)| matches_lo(text))?;
    let keeps = values(&text, "[Network]", "KeepConfiguration=").pop();
    let keeps = keeps.is_some_and(|value| ["static", "yes", "true", "on", "1"].contains(&value));
    (!keeps).then_some(file)
}

/// The keys of `[Match]` for properties that `lo` does not have.
const NOT_OF_LO: [&str; 5] = ["Driver=", "Path=", "Kind=", "MACAddress=", "PermanentMACAddress="];

/// Returns true if a `.network` file matches interfaces by name or by type, and `lo` meets all its conditions.
fn matches_lo(text: &str) -> bool {
    let list = |key| values(text, "[Match]", key).join(" ");
    let [names, types] = ["Name=", "Type="].map(list);
    let has_condition = !names.is_empty() || !types.is_empty();
    let needs_more = NOT_OF_LO.map(list).iter().any(|list| !list.is_empty() && !list.starts_with('!'));
    has_condition && !needs_more && list_includes(&names, "lo") && list_includes(&types, "loopback")
}

fn list_includes(list: &str, word: &str) -> bool {
    let is_listed = list.split([' ', '\t', '!']).any(|pattern| pattern_matches(pattern, word));
    // A leading `!` inverts the list.
    list.is_empty() || is_listed != list.starts_with('!')
}

fn pattern_matches(pattern: &str, word: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == word, |start| word.starts_with(start))
}

/// Returns the values that a `.network` file assigns to `key` in `section`.
fn values<'a>(text: &'a str, section: &str, key: &str) -> Vec<&'a str> {
    let mut current = "";
    let mut found = Vec::new();
    for line in text.lines().map(str::trim) {
        if line.starts_with('[') {
            current = line;
        } else if current == section {
            found.extend(line.strip_prefix(key).map(str::trim));
        }
    }
    found
}

/// Warns that systemd-networkd manages `lo`. In that case systemd 257 removes every address that it did not add itself,
/// except 127.0.0.1 and ::1.
fn managed_lo(file: &str) -> DoctorFinding {
    DoctorFinding::new(
        FindingLevel::Warn,
        CHECK,
        format!("{} makes systemd-networkd manage lo, where the VIP is", FilesystemRoot::shown(file)),
        WHY,
        format!(
            "KeepConfiguration=static below [Network] in /etc/systemd/network/{}.d/vip.conf; then networkctl reload",
            file.rsplit('/').next().unwrap_or(file)
        ),
    )
}

fn running(unit: &str) -> String {
    format!("sys/fs/cgroup/system.slice/{unit}")
}
