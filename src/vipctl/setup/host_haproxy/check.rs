//! Lets HAProxy check new files as a reload would read them: with the master's program, arguments, variables and user.
//!
//! The check runs in a private copy of the master's mount namespace, in which the new files cover the present ones. So HAProxy
//! finds them at their real paths, and no other process sees them.

use std::collections::BTreeMap;
use std::fs::{File, FileTimes};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::SystemTime;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use serde::{Deserialize, Serialize};
use vipctl_common::error::{CliError, CliErrorKind};
use vipd_haproxy_cfg::process::HaproxyLaunch;

use super::file_set::{HaproxyFileSet, has_private_key};
use super::layout::{FilePlace, HaproxyLayout};
use super::staging::FileOwnership;

/// Every host and every container has this directory. The private namespace gets an empty one, for the new files.
const SCRATCH: &str = "/dev/shm";

/// The result of the step `check`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CheckReport {
    pub is_accepted: bool,
    /// What HAProxy has printed, each message on one line.
    pub messages: Vec<String>,
    /// The names of the files that HAProxy has not read.
    #[serde(default)]
    pub unread: Vec<String>,
    /// The keys that every user can read, because the files that they replace have that mode.
    #[serde(default)]
    pub public_keys: Vec<PathBuf>,
}

struct CandidateFile<'a> {
    name: &'a str,
    place: FilePlace,
    ownership: FileOwnership,
    content: &'a [u8],
}

pub(super) fn run(layout: &HaproxyLayout, files: &HaproxyFileSet) -> Result<CheckReport, CliError> {
    let mut candidates: Vec<CandidateFile<'_>> = Vec::new();
    for (name, content) in &files.0 {
        let place = layout.place(name)?;
        if let Some(same) = candidates.iter().find(|other| other.place.on_host == place.on_host) {
            let cause = format!("{} and {name} are the same file", same.name);
            return Err(CliError::new(CliErrorKind::Refused, cause, "leave one of them out"));
        }
        candidates.push(CandidateFile {
            name,
            ownership: FileOwnership::for_file(&place.on_host, content, layout),
            place,
            content,
        });
    }
    // Namespaces belong to a thread, so this one must end with the check.
    let checked =
        std::thread::scope(|scope| scope.spawn(|| check_privately(&layout.launch, &candidates)).join());
    checked.map_err(|_| CliError::bug("the check has panicked"))?.map_err(|error| {
        let cause = format!("{} cannot check the files: {error}", layout.launch.program.display());
        CliError::new(CliErrorKind::Failed, cause, "take the steps in INSTALL.md, \"Reload by hand\"")
    })
}

fn check_privately(launch: &HaproxyLaunch, candidates: &[CandidateFile<'_>]) -> io::Result<CheckReport> {
    enter_private_namespace(launch.master)?;
    let staged = |number: usize| Path::new(SCRATCH).join(number.to_string());
    for (number, candidate) in candidates.iter().enumerate() {
        let file = candidate.ownership.create(&staged(number), candidate.content)?;
        file.set_times(FileTimes::new().set_accessed(SystemTime::UNIX_EPOCH))?;
    }
    make_mount_points(candidates)?;
    for (number, candidate) in candidates.iter().enumerate() {
        mount(
            Some(&staged(number)),
            &candidate.place.for_haproxy,
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        )?;
    }
    let (status, output) = run_haproxy(launch)?;
    let mut report = CheckReport {
        is_accepted: status.success(),
        messages: split_messages(&output),
        ..CheckReport::default()
    };
    for (number, candidate) in candidates.iter().enumerate() {
        if staged(number).metadata()?.accessed()? == SystemTime::UNIX_EPOCH {
            report.unread.push(candidate.name.to_owned());
        }
        if has_private_key(candidate.content)
            && candidate.ownership.is_public()
            && is_reachable(&candidate.place.on_host)
        {
            report.public_keys.push(candidate.place.on_host.clone());
        }
    }
    Ok(report)
}

/// A message goes on in the lines that begin with a space.
fn split_messages(output: &str) -> Vec<String> {
    let lines: Vec<&str> = output.lines().collect();
    let messages = lines.chunk_by(|_, next| next.starts_with(char::is_whitespace));
    messages.map(|lines| lines.iter().map(|line| line.trim()).collect::<Vec<_>>().join(" ")).collect()
}

/// Returns true unless a directory above `path` shuts other users out.
fn is_reachable(path: &Path) -> bool {
    path.ancestors()
        .skip(1)
        .filter_map(|directory| directory.metadata().ok())
        .all(|directory| directory.mode() & 0o001 != 0)
}

fn enter_private_namespace(master: Option<u32>) -> io::Result<()> {
    unshare(CloneFlags::CLONE_FS)?;
    if let Some(pid) = master {
        let mounts = File::open(format!("/proc/{pid}/ns/mnt"))?;
        setns(File::open(format!("/proc/{pid}/ns/pid"))?, CloneFlags::CLONE_NEWPID)?;
        setns(mounts, CloneFlags::CLONE_NEWNS)?;
    }
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
    Ok(mount(Some("tmpfs"), SCRATCH, Some("tmpfs"), MsFlags::empty(), None::<&str>)?)
}

/// Makes the files appear that do not exist yet. A read-only overlay adds them to their directory, so nothing reaches the disk.
fn make_mount_points(candidates: &[CandidateFile<'_>]) -> io::Result<()> {
    let mut additions: BTreeMap<&Path, Vec<&Path>> = BTreeMap::new();
    for path in candidates.iter().map(|file| file.place.for_haproxy.as_path()).filter(|path| !path.exists()) {
        let existing = path.ancestors().find(|ancestor| ancestor.exists()).ok_or(io::ErrorKind::NotFound)?;
        additions.entry(existing).or_default().push(path.strip_prefix(existing).map_err(io::Error::other)?);
    }
    // An overlay hides the mounts below it, so the outer directories come first.
    for (number, (directory, files)) in additions.into_iter().enumerate() {
        let layer = Path::new(SCRATCH).join(format!("layer-{number}"));
        for placeholder in files.into_iter().map(|file| layer.join(file)) {
            std::fs::create_dir_all(placeholder.with_file_name(""))?;
            File::create(&placeholder)?;
        }
        // The option has no way to quote every path.
        std::env::set_current_dir(directory)?;
        let options = format!("lowerdir={}:.", layer.display());
        mount(Some("overlay"), directory, Some("overlay"), MsFlags::MS_RDONLY, Some(options.as_str()))?;
    }
    Ok(())
}

fn run_haproxy(launch: &HaproxyLaunch) -> io::Result<(ExitStatus, String)> {
    let (mut reader, writer) = io::pipe()?;
    let mut child = Command::new(&launch.program)
        .args(launch.check_arguments())
        .env_clear()
        .envs(&launch.variables)
        .current_dir(&launch.directory)
        .uid(launch.uid)
        .gid(launch.gid)
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .spawn()?;
    let mut output = Vec::new();
    reader.read_to_end(&mut output)?;
    Ok((child.wait()?, String::from_utf8_lossy_owned(output)))
}
