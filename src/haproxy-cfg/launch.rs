//! Finds out how HAProxy was started: with which configuration files, and with which environment.

use std::collections::BTreeMap;

use crate::words::Variables;
use vipd_config::root::Root;

/// The maximum number of processes to scan when looking for HAProxy.
const PROCESSES_MAX: usize = 10_000;

/// The directories in which systemd looks for units.
const UNITS: [&str; 4] =
    ["etc/systemd/system", "run/systemd/system", "usr/lib/systemd/system", "lib/systemd/system"];

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Launch {
    /// The files and directories that `-f` names. The paths have no leading slash.
    pub arguments: Vec<String>,
    /// The configuration files, in the order in which HAProxy reads them.
    pub files: Vec<String>,
    pub variables: Variables,
}

/// Finds out how the running HAProxy was started. Falls back to reading haproxy.service if the process is not visible,
/// as is the case when vipd runs under its systemd unit.
pub(crate) fn find(root: &Root) -> Launch {
    find_all(root).next().unwrap_or_else(|| of_unit(root))
}

impl Launch {
    fn new(root: &Root, mut arguments: Vec<String>, variables: Variables) -> Self {
        if arguments.is_empty() {
            arguments.push("etc/haproxy/haproxy.cfg".to_owned());
        }
        // If `-f` names a directory, HAProxy reads the .cfg files in it (management guide, "-f").
        let in_folder = |file: &String| {
            let names = root.names(file).into_iter().filter(|name| name.ends_with(".cfg"));
            let inside: Vec<_> = names.map(|name| format!("{file}/{name}")).collect();
            if root.can_list(file) { inside } else { vec![file.clone()] }
        };
        Self { files: arguments.iter().flat_map(in_folder).collect(), arguments, variables }
    }
}

/// Reads the command line and environment of the HAProxy processes in this network namespace. The newest comes first,
/// because older ones are usually only draining their connections.
pub(crate) fn find_all(root: &Root) -> impl Iterator<Item = Launch> {
    let own = root.link("proc/self/ns/net");
    let processes = root.names("proc").into_iter().filter(|name| name.bytes().all(|b| b.is_ascii_digit()));
    let haproxys = processes.take(PROCESSES_MAX).filter_map(|pid| {
        let line = root.read(&format!("proc/{pid}/cmdline"))?;
        let program = line.split('\0').next()?.rsplit('/').next()?;
        let is_ours = program == "haproxy" && root.link(&format!("proc/{pid}/ns/net")) == own;
        is_ours.then(|| (files(line.split('\0')), pid))
    });
    let mut haproxys: Vec<_> = haproxys.filter(|(files, _)| !files.is_empty()).collect();
    haproxys.sort_by_cached_key(|(_, pid)| start_time(root, pid));
    haproxys.into_iter().rev().map(|(files, pid)| {
        let environment = root.read(&format!("proc/{pid}/environ")).unwrap_or_default();
        let variables = environment.split('\0').filter_map(|entry| entry.split_once('='));
        Launch::new(root, files, variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    })
}

/// Returns the start time of the process, which is field 22 in proc_pid_stat(5). The first field after the command name
/// is field 3.
fn start_time(root: &Root, pid: &str) -> Option<u64> {
    let stat = root.read(&format!("proc/{pid}/stat"))?;
    stat.rsplit(')').next()?.split_whitespace().nth(22 - 3)?.parse().ok()
}

/// Derives HAProxy's command line and environment from haproxy.service, its drop-ins and its environment files.
fn of_unit(root: &Root) -> Launch {
    let unit = UNITS.iter().map(|dir| format!("{dir}/haproxy.service")).find(|file| root.exists(file));
    let unit = unit.unwrap_or_else(|| "etc/systemd/system/haproxy.service".to_owned());
    // A backslash continues a line.
    let unit = root.with_drop_ins(&unit, &UNITS).replace("\\\n", " ");
    let mut variables = BTreeMap::new();
    let mut set = |text: &str| {
        if let Some((name, value)) = text.split_once('=') {
            variables.insert(name.trim().to_owned(), value.trim().trim_matches(['"', '\'']).to_owned());
        }
    };
    let values = |key: &'static str| unit.lines().filter_map(move |line| line.trim().strip_prefix(key));
    for line in values("Environment=") {
        // The assignments are either quoted (`"A=b c" "D=e"`) or unquoted (`A=b D=e`).
        let quoted = line.contains('"');
        line.split(|c: char| if quoted { c == '"' } else { c.is_whitespace() }).for_each(&mut set);
    }
    let named = values("EnvironmentFile=").map(|file| file.trim_start_matches('-').trim_start_matches('/'));
    for file in ["etc/default/haproxy", "etc/sysconfig/haproxy"].into_iter().chain(named) {
        let text = root.read(file).unwrap_or_default();
        text.lines().filter(|line| !line.trim_start().starts_with('#')).for_each(&mut set);
    }
    let command = values("ExecStart=").next_back();
    let value = |word: &str| match word.strip_prefix('$') {
        Some(name) => variables.get(name.trim_matches(['{', '}'])).cloned().unwrap_or_default(),
        None => word.to_owned(),
    };
    let command = command.unwrap_or_default().split_whitespace().map(value).collect::<Vec<_>>().join(" ");
    Launch::new(root, files(command.split_whitespace()), variables)
}

/// The files that a command line passes with `-f`.
fn files<'a>(words: impl Iterator<Item = &'a str> + Clone) -> Vec<String> {
    let after = words.clone().zip(words.skip(1)).filter(|(flag, _)| *flag == "-f");
    after.map(|(_, file)| file.trim_start_matches('/').to_owned()).collect()
}
