//! The reasons why vipd may not know what HAProxy reads.

use std::path::Path;

use vipd_config::root::FilesystemRoot;

/// The paths have a leading slash.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HaproxyCfgUncertainty {
    /// Neither the process nor haproxy.service names files of this host, as when HAProxy runs in a container.
    Guessed,
    /// haproxy.service is not running, so its files are not those of a running HAProxy.
    UnitStopped,
    /// This file sets HAProxy's arguments or variables, and has changed since haproxy.service started. A reload keeps the old ones.
    UnitChanged(String),
    /// vipd may not read these files or directories.
    Closed(Vec<String>),
    /// vipd has failed to read these files for another reason. Usually they do not exist.
    Unread(Vec<String>),
    TooLarge,
    /// The files do not name vipd's runtime socket, so they may belong to another HAProxy.
    OtherSocket,
}

/// Returns what keeps vipd from opening `path`: the file itself, or the directory above it that vipd may not enter.
pub(crate) fn closed_part(root: &FilesystemRoot, path: &str) -> String {
    let mut parts = Path::new(path).ancestors().filter_map(Path::to_str);
    FilesystemRoot::shown(parts.find(|part| root.exists(part)).unwrap_or(path))
}
