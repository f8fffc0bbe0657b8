//! Where foreign programs are.

use std::path::PathBuf;

/// The folder of `cluster/setup.sh`.
pub fn cache() -> PathBuf {
    let home = std::env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
    std::env::var_os("XDG_CACHE_HOME").map_or_else(|| home.join(".cache"), PathBuf::from).join("vipd")
}

/// A program on the PATH, or where `cluster/setup.sh` puts its own.
pub fn tool(name: &str) -> PathBuf {
    let mut dirs: Vec<PathBuf> =
        std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    dirs.extend(["/usr/sbin".into(), "/sbin".into(), cache().join("tools/bin")]);
    let found = dirs.iter().map(|dir| dir.join(name)).find(|path| path.is_file());
    found.unwrap_or_else(|| panic!("{name} is missing; ./cluster/test.sh installs it by ./cluster/setup.sh"))
}
