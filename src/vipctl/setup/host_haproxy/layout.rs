//! Tells where HAProxy's files are: on the host, and as HAProxy sees them. The two differ for a container.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use vipctl_common::error::{CliError, CliErrorKind};
use vipd_config::root::FilesystemRoot;
use vipd_haproxy_cfg::process::{self, HaproxyLaunch};
use vipd_model::MAIN_FILE;

use super::service::{self, HaproxyUnit};

/// The main file on the host, if HAProxy sees it at another path.
const USUAL_PATH: &str = "/etc/haproxy/haproxy.cfg";

const BY_HAND: &str = "take the steps in INSTALL.md, \"Reload by hand\"";

pub(super) struct HaproxyLayout {
    pub launch: HaproxyLaunch,
    main_on_host: PathBuf,
    main_for_haproxy: PathBuf,
}

pub(super) struct FilePlace {
    /// No symbolic link leads to it, so that a rename replaces the file and not a link.
    pub on_host: PathBuf,
    pub for_haproxy: PathBuf,
    /// The file itself is mounted into a container, which would keep the old content after a rename.
    pub is_mounted: bool,
}

impl HaproxyLayout {
    pub(super) async fn find() -> Result<Self, CliError> {
        let launch = find_launch().await?;
        let files = launch.files();
        let named: Vec<&PathBuf> =
            files.iter().filter(|file| files.len() == 1 || file.ends_with(MAIN_FILE)).collect();
        let [main] = named[..] else {
            return Err(refusal(
                "HAProxy reads neither a single file, nor a single one with the name haproxy.cfg",
                BY_HAND,
            ));
        };
        let seen = below(&launch.root(), main);
        // A main file that is gone is an outage that a rollout can repair.
        let is_gone = |path: &Path| !path.exists() && !seen.exists() && is_same_place(path, &seen);
        let Some(on_host) =
            [main, Path::new(USUAL_PATH)].into_iter().find(|path| is_same(path, &seen) || is_gone(path))
        else {
            return Err(refusal(
                format!(
                    "HAProxy would not see a new file, because its {} is not the host's {USUAL_PATH}",
                    main.display()
                ),
                "mount the directory /etc/haproxy into the container, and restart the container. A single mounted file is \
                 cut off by the first rename",
            ));
        };
        Ok(Self { main_on_host: on_host.to_owned(), main_for_haproxy: main.clone(), launch })
    }

    /// Returns the place of the file `name` of a [`super::HaproxyFileSet`].
    pub(super) fn place(&self, name: &str) -> Result<FilePlace, CliError> {
        let beside =
            |main: &Path| if name == MAIN_FILE { main.to_owned() } else { main.with_file_name(name) };
        let on_host = beside(&self.main_on_host);
        let for_haproxy = beside(&self.main_for_haproxy);
        let seen = below(&self.launch.root(), &for_haproxy);
        if !is_same_place(&on_host, &seen) {
            return Err(refusal(
                format!("HAProxy would not see {} as its {}", on_host.display(), for_haproxy.display()),
                "mount the file's directory into the container, and restart the container",
            ));
        }
        let attributes =
            statx(CWD, &seen, AtFlags::empty(), StatxFlags::empty()).map(|file| file.stx_attributes);
        Ok(FilePlace {
            on_host: on_host.canonicalize().unwrap_or(on_host),
            for_haproxy,
            is_mounted: attributes.is_ok_and(|attributes| attributes.contains(StatxAttributes::MOUNT_ROOT)),
        })
    }

    pub(super) fn main_on_host(&self) -> &Path {
        &self.main_on_host
    }
}

async fn find_launch() -> Result<HaproxyLaunch, CliError> {
    let root = FilesystemRoot::new("/");
    let unit = HaproxyUnit::show();
    let processes = process::processes(&root, &unit.cgroup);
    let launch = match process::masters(&processes)[..] {
        [master] => HaproxyLaunch::of_master(&root, master.pid),
        [] => None,
        ref masters => {
            let pids: Vec<String> = masters.iter().map(|master| master.pid.to_string()).collect();
            let cause = format!("several HAProxys run, with the process ids {}", pids.join(", "));
            return Err(refusal(cause, format!("stop those that are not needed, or {BY_HAND}")));
        }
    };
    if let Some(launch) = launch {
        return Ok(launch);
    }
    if service::read_proxies().await.is_some() {
        return Err(refusal(
            "the HAProxy on vipd's runtime socket is not a process of haproxy.service",
            format!("give its unit the alias haproxy.service, or {BY_HAND}"),
        ));
    }
    // An HAProxy that fails to start may need the new files. An HAProxy that somebody has stopped stays stopped.
    let launch = HaproxyLaunch::of_unit(&root).filter(|_| unit.has_failed);
    launch.ok_or_else(|| {
        refusal("haproxy.service is not running", "start HAProxy there, or leave that host out with --skip")
    })
}

fn refusal(cause: impl Into<String>, next: impl Into<String>) -> CliError {
    CliError::new(CliErrorKind::Refused, cause, next)
}

fn below(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}

fn is_same(one: &Path, other: &Path) -> bool {
    let inode = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    inode(one).is_some() && inode(one) == inode(other)
}

/// Returns true if a file at `one` is also at `other`, or would be once it exists.
fn is_same_place(one: &Path, other: &Path) -> bool {
    let mut pairs = one.ancestors().zip(other.ancestors());
    pairs.find(|(one, other)| one.exists() || other.exists()).is_some_and(|(one, other)| is_same(one, other))
}
