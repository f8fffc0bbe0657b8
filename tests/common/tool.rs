//! Finds the tools that `cluster/setup.sh` installs.
//!
//! A test may use only the tools that its own tier installs. Otherwise the test would pass on a machine that has once run
//! another tier, and fail on a fresh one.

use std::path::PathBuf;

/// `cluster/test.sh` sets this variable to the names that the running tier passes to `cluster/setup.sh`. A test that is
/// started by hand has no such variable, and may use every tool.
const TIER_TOOLS_VARIABLE: &str = "VIPD_TOOLS";

/// Each tool's name in the tests, its name in `cluster/setup.sh`, and its place.
const TOOLS: &[(&str, &str, Place)] = &[
    ("aws", "awscli", Place::Cache("awscli/bin/aws")),
    ("certbot", "acme", Place::Cache("certbot/bin/certbot")),
    ("ethtool", "ethtool", Place::System),
    ("firewalls", "firewalls", Place::Cache("tools/firewalls")),
    ("haproxy", "haproxy", Place::System),
    ("keepalived", "keepalived", Place::System),
    ("moto-python", "moto", Place::Cache("moto/bin/python")),
    ("newest-haproxy", "newest-haproxy", Place::Cache("tools/newest-haproxy/bin/haproxy")),
    ("openssh", "openssh", Place::Cache("tools/openssh.tar")),
    ("pebble", "acme", Place::Cache("tools/bin/pebble")),
    ("pebble-challtestsrv", "acme", Place::Cache("tools/bin/pebble-challtestsrv")),
    ("prometheus", "promtool", Place::Cache("tools/bin/prometheus")),
    ("prometheus-blackbox-exporter", "promtool", Place::Cache("tools/bin/prometheus-blackbox-exporter")),
    ("promtool", "promtool", Place::Cache("tools/bin/promtool")),
    ("python3", "python3", Place::System),
    ("readelf", "dpkg-dev", Place::System),
    ("released", "released", Place::Cache("released")),
    ("rpm", "rpm", Place::System),
    ("systemd-analyze", "systemd", Place::System),
    ("systemd-nspawn", "systemd-container", Place::System),
];

enum Place {
    /// A program on the PATH, or in an `sbin` directory.
    System,
    /// A program or a directory below the cache of `cluster/setup.sh`.
    Cache(&'static str),
}

/// Returns the path of the tool `name`. Panics if the tool is missing, or belongs to another tier.
pub fn tool(name: &str) -> PathBuf {
    try_tool(name).unwrap_or_else(|error| panic!("{error}"))
}

/// Like [`tool`], for a caller that reports the error itself.
pub fn try_tool(name: &str) -> Result<PathBuf, String> {
    find(name, std::env::var(TIER_TOOLS_VARIABLE).ok().as_deref())
}

fn find(name: &str, tier_tools: Option<&str>) -> Result<PathBuf, String> {
    let Some((_, package, place)) = TOOLS.iter().find(|(known, ..)| *known == name) else {
        return Err(format!("{name} is not a known tool: add it to tests/common/tool.rs"));
    };
    if tier_tools.is_some_and(|tools| !tools.split_whitespace().any(|tool| tool == *package)) {
        return Err(format!(
            "this tier does not install {package}, so its tests may not use {name}: move the test to another tier, \
             or add {package} to this tier's tools in cluster/test.sh"
        ));
    }
    let candidates = match place {
        Place::System => program_directories().map(|directory| directory.join(name)).collect(),
        Place::Cache(path) => vec![cache().join(path)],
    };
    let found = candidates.into_iter().find(|path| path.exists());
    found.ok_or_else(|| format!("{name} is missing: ./cluster/setup.sh {package}"))
}

fn program_directories() -> impl Iterator<Item = PathBuf> {
    let path: Vec<PathBuf> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    path.into_iter().chain(["/usr/sbin".into(), "/sbin".into()])
}

fn cache() -> PathBuf {
    let home = std::env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
    std::env::var_os("XDG_CACHE_HOME").map_or_else(|| home.join(".cache"), PathBuf::from).join("vipd")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tool_of_another_tier_is_refused() {
        let is_refused = |tier_tools| {
            find("python3", tier_tools).is_err_and(|error| error.starts_with("this tier does not install"))
        };
        assert!(is_refused(Some("")));
        assert!(is_refused(Some("haproxy python3-venv")));
        assert!(!is_refused(Some("haproxy python3")));
        assert!(!is_refused(None));
    }
}
