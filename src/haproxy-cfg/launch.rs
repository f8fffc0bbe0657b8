//! Finds out how HAProxy was started: with which configuration files, and with which environment.

use std::path::Path;

use crate::doubt::HaproxyCfgUncertainty;
use crate::unit::HaproxySystemdUnit;
use crate::words::EnvironmentVariables;
use vipd_config::root::FilesystemRoot;

/// The maximum number of processes to scan when looking for HAProxy.
pub(crate) const PROCESSES_MAX: usize = 10_000;

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct HaproxyInvocation {
    /// The files and directories that `-f` names. The paths have no leading slash.
    pub arguments: Vec<String>,
    /// The configuration files, in the order in which HAProxy reads them.
    pub files: Vec<String>,
    /// The addresses of the master process's sockets.
    pub master_sockets: Vec<String>,
    pub variables: EnvironmentVariables,
    /// Why HAProxy may have other files or variables than these. They are then still the best source of advice.
    pub doubt: Option<HaproxyCfgUncertainty>,
}

/// Finds out how the running HAProxy was started. Falls back to reading haproxy.service if the process is not visible,
/// as is the case when vipd runs under its systemd unit.
pub(crate) fn find(root: &FilesystemRoot) -> HaproxyInvocation {
    find_all(root).next().unwrap_or_else(|| of_unit(root))
}

pub(crate) fn of_unit(root: &FilesystemRoot) -> HaproxyInvocation {
    let HaproxySystemdUnit { command, variables, doubt } = HaproxySystemdUnit::read(root);
    HaproxyInvocation::new(
        root,
        HaproxyCommandLine::parse(command.iter().map(String::as_str)),
        variables,
        doubt,
    )
}

impl HaproxyInvocation {
    fn new(
        root: &FilesystemRoot,
        command: HaproxyCommandLine,
        variables: EnvironmentVariables,
        mut doubt: Option<HaproxyCfgUncertainty>,
    ) -> Self {
        let HaproxyCommandLine { paths, master_sockets } = command;
        if paths.is_empty() || !paths.iter().all(|path| path.starts_with('/')) {
            doubt.get_or_insert(HaproxyCfgUncertainty::Guessed);
        }
        let mut arguments: Vec<String> =
            paths.iter().map(|path| path.trim_start_matches('/').to_owned()).collect();
        if arguments.is_empty() {
            arguments.push("etc/haproxy/haproxy.cfg".to_owned());
        }
        let files = arguments.iter().flat_map(|argument| files_behind(root, argument)).collect();
        Self { arguments, files, master_sockets, variables, doubt }
    }
}

/// If `-f` names a directory, HAProxy reads the .cfg files in it that are not hidden, and no subdirectory (management guide, "-f"). A directory that
/// vipd may not list stands for itself, so that it counts as unread.
pub(crate) fn files_behind(root: &FilesystemRoot, argument: &str) -> Vec<String> {
    if !root.can_list(argument) {
        return vec![argument.to_owned()];
    }
    let names =
        root.names(argument).into_iter().filter(|name| name.ends_with(".cfg") && !name.starts_with('.'));
    names.map(|name| format!("{argument}/{name}")).filter(|path| !root.can_list(path)).collect()
}

/// Reads the command line and environment of the HAProxy processes in this network namespace. The newest comes first,
/// because older ones are usually only draining their connections.
pub(crate) fn find_all(root: &FilesystemRoot) -> impl Iterator<Item = HaproxyInvocation> {
    let own = root.link("proc/self/ns/net");
    let processes = root.names("proc").into_iter().filter(|name| name.bytes().all(|b| b.is_ascii_digit()));
    let haproxys = processes.take(PROCESSES_MAX).filter_map(|pid| {
        let line = root.read(&format!("proc/{pid}/cmdline"))?;
        let program = line.split('\0').next()?.rsplit('/').next()?;
        let is_ours = program == "haproxy" && root.link(&format!("proc/{pid}/ns/net")) == own;
        let only_checks = line.split('\0').any(|word| word == "-c");
        (is_ours && !only_checks).then(|| (HaproxyCommandLine::parse(line.split_terminator('\0')), pid))
    });
    let mut haproxys: Vec<_> = haproxys.filter(|(command, _)| !command.paths.is_empty()).collect();
    haproxys.sort_by_cached_key(|(_, pid)| start_time(root, pid));
    haproxys.clone().into_iter().rev().map(move |(command, pid)| {
        let environment = root.read(&format!("proc/{pid}/environ")).unwrap_or_default();
        let variables = environment.split('\0').filter_map(|entry| entry.split_once('='));
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        // A worker may be in its chroot, so its master has to be asked too.
        let mut family = haproxys.iter().filter(|(others, _)| others.paths == command.paths);
        let is_contained = family.any(|(_, pid)| sees_other_files(root, pid, &command.paths));
        HaproxyInvocation::new(
            root,
            command,
            variables,
            is_contained.then_some(HaproxyCfgUncertainty::Guessed),
        )
    })
}

/// Returns true if `paths` lead the process to other files than vipd, as in a container. A process in a chroot does not tell.
fn sees_other_files(root: &FilesystemRoot, pid: &str, paths: &[String]) -> bool {
    let differs = paths
        .iter()
        .map(|path| path.trim_start_matches('/'))
        .any(|path| root.version(&format!("proc/{pid}/root/{path}")) != root.version(path));
    // The link is read last, so that a process that has just exited proves nothing.
    differs && root.link(&format!("proc/{pid}/root")).is_some_and(|target| target == Path::new("/"))
}

/// Returns the start time of the process, which is field 22 in proc_pid_stat(5). The first field after the command name
/// is field 3.
pub(crate) fn start_time(root: &FilesystemRoot, pid: &str) -> Option<u64> {
    let stat = root.read(&format!("proc/{pid}/stat"))?;
    stat.rsplit(')').next()?.split_whitespace().nth(22 - 3)?.parse().ok()
}

#[derive(Clone, Default)]
pub(crate) struct HaproxyCommandLine {
    /// The files and directories behind `-f`, or after `--`.
    pub paths: Vec<String>,
    /// The addresses behind `-S`.
    master_sockets: Vec<String>,
}

impl HaproxyCommandLine {
    pub(crate) fn parse<'a>(mut words: impl Iterator<Item = &'a str>) -> Self {
        let mut command = Self::default();
        while let Some(word) = words.next() {
            match word {
                "-f" => command.paths.extend(words.next().map(str::to_owned)),
                "--" => command.paths.extend(words.by_ref().map(str::to_owned)),
                "-S" => {
                    // The socket's options follow its address, after commas.
                    let address = words.next().and_then(|socket| socket.split(',').next());
                    command.master_sockets.extend(address.map(str::to_owned));
                }
                _ => {}
            }
        }
        command
    }
}
