//! Finds external programs.

use std::path::PathBuf;

/// Returns the cache directory of `cluster/setup.sh`.
pub fn cache() -> PathBuf {
    let home = std::env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
    std::env::var_os("XDG_CACHE_HOME").map_or_else(|| home.join(".cache"), PathBuf::from).join("vipd")
}

/// Finds a program on the PATH, in an `sbin` directory, or among those that `cluster/setup.sh` installs.
pub fn tool(name: &str) -> PathBuf {
    let mut dirs: Vec<PathBuf> =
        std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    dirs.extend(["/usr/sbin".into(), "/sbin".into(), cache().join("tools/bin")]);
    let found = dirs.iter().map(|dir| dir.join(name)).find(|path| path.is_file());
    found.unwrap_or_else(|| panic!("{name} is missing; `./cluster/test.sh release tools` installs it"))
}
