//! Which versions of vipd work in one cluster.

use std::fmt;

/// How an operator gets rid of a member that is too old.
pub const UPGRADE_ADVICE: &str = "upgrade the cluster one version at a time, or stop vipd on all members, upgrade them, and start \
                                  them all (RARE-TASKS.md, \"Skip a version\")";

/// A version of vipd, without its patch level.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ReleaseVersion {
    major: u32,
    minor: u32,
}

impl ReleaseVersion {
    /// The oldest release that works in a cluster with this one.
    pub const PREVIOUS: Self = Self { major: 0, minor: 12 };

    /// Returns the release of `version` if it is older than [`Self::PREVIOUS`]. A version that cannot be parsed, such as
    /// the empty one of a member that has not reported, is not too old.
    pub fn too_old(version: &str) -> Option<Self> {
        Self::of(version).filter(|release| *release < Self::PREVIOUS)
    }

    pub fn of(version: &str) -> Option<Self> {
        let mut numbers = version.split('.').map(|number| number.parse().ok());
        Some(Self { major: numbers.next()??, minor: numbers.next()?? })
    }
}

impl fmt::Display for ReleaseVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_before_the_previous_are_too_old() {
        let too_old = |version| ReleaseVersion::too_old(version).map(|release| release.to_string());
        assert_eq!(["0.1.0", "0.11.12"].map(too_old), [Some("0.1".into()), Some("0.11".into())]);
        for version in ["0.12.0", "0.13.0", "1.0.0-rc.1", "", "0", "0.x"] {
            assert_eq!(too_old(version), None, "{version}");
        }
    }

    #[test]
    fn previous_is_one_minor_version_behind() {
        let next = ReleaseVersion { minor: ReleaseVersion::PREVIOUS.minor + 1, ..ReleaseVersion::PREVIOUS };
        assert_eq!(ReleaseVersion::of(env!("CARGO_PKG_VERSION")), Some(next));
    }
}
