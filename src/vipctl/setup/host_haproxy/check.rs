//! Lets HAProxy check new files as a reload would read them: with the master's program, arguments, variables and user.
//!
//! The check runs in a private copy of the master's mount namespace, in which the new files cover the present ones. So HAProxy
//! finds them at their real paths, and no other process sees them.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use serde::{Deserialize, Serialize};
use vipctl_common::error::{CliError, CliErrorKind};
use vipd_haproxy_cfg::process::HaproxyLaunch;

use super::file_set::HaproxyFileSet;
use super::layout::{FilePlace, HaproxyLayout};
use super::staging::FileOwnership;

/// Every host and every container has this directory. The private namespace gets an empty one, for the new files.
const SCRATCH: &str = "/dev/shm";

/// The result of the step `check`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CheckReport {
    pub is_accepted: bool,
    /// What HAProxy has printed.
    pub messages: Vec<String>,
}

struct CandidateFile<'a> {
    place: FilePlace,
    ownership: FileOwnership,
    content: &'a [u8],
}

pub(super) fn run(layout: &HaproxyLayout, files: &HaproxyFileSet) -> Result<CheckReport, CliError> {
    let mut candidates = Vec::new();
    for (name, content) in &files.0 {
        let place = layout.place(name)?;
        candidates.push(CandidateFile {
            ownership: FileOwnership::for_file(&place.on_host, layout),
            place,
            content,
        });
    }
    // Namespaces belong to a thread, so this one must end with the check.
    let checked =
        std::thread::scope(|scope| scope.spawn(|| check_privately(&layout.launch, &candidates)).join());
    let (status, output) =
        checked.map_err(|_| CliError::bug("the check has panicked"))?.map_err(|error| {
            let cause = format!("{} cannot check the files: {error}", layout.launch.program.display());
            CliError::new(CliErrorKind::Failed, cause, "take the steps in MAINTENANCE.md, \"Reload by hand\"")
        })?;
    Ok(CheckReport { is_accepted: status.success(), messages: output.lines().map(str::to_owned).collect() })
}

fn check_privately(
    launch: &HaproxyLaunch,
    candidates: &[CandidateFile<'_>],
) -> io::Result<(ExitStatus, String)> {
    enter_private_namespace(launch.master)?;
    for (number, candidate) in candidates.iter().enumerate() {
        let staged = Path::new(SCRATCH).join(number.to_string());
        candidate.ownership.create(&staged, candidate.content)?;
        make_mount_point(&candidate.place.for_haproxy, &staged.with_extension("layer"))?;
        mount(
            Some(&staged),
            &candidate.place.for_haproxy,
            None::<&str>,
            MsFlags::MS_BIND | MsFlags::MS_REC,
            None::<&str>,
        )?;
    }
    run_haproxy(launch)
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

/// Makes a file appear at `path` if there is none. A read-only overlay adds it to its directory, so nothing reaches the disk.
fn make_mount_point(path: &Path, layer: &Path) -> io::Result<()> {
    let existing = path.ancestors().find(|ancestor| ancestor.exists()).ok_or(io::ErrorKind::NotFound)?;
    if existing == path {
        return Ok(());
    }
    let placeholder = layer.join(path.strip_prefix(existing).map_err(io::Error::other)?);
    std::fs::create_dir_all(placeholder.with_file_name(""))?;
    File::create(&placeholder)?;
    // The option has no way to quote every path.
    std::env::set_current_dir(existing)?;
    let options = format!("lowerdir={}:.", layer.display());
    Ok(mount(Some("overlay"), existing, Some("overlay"), MsFlags::MS_RDONLY, Some(options.as_str()))?)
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
