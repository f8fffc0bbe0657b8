//! The state of the disk that holds a member's data directory.

use std::fmt;
use std::time::Duration;

/// An fsync that takes at least this long counts as slow. A slow fsync delays every election, because a voter syncs its
/// vote before it responds.
pub const SLOW_SYNC: Duration = Duration::from_millis(100);

/// An fsync that has not completed after this time counts as hung.
pub const STALLED_SYNC: Duration = Duration::from_secs(2);

/// A disk counts as full if it has less than this much free space, which a growing log file could use up within
/// moments.
pub const FULL_BELOW_BYTES: u64 = 4 * 1024 * 1024;

/// A member's measurements of its disk. The default value describes a healthy disk.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DiskMeasurements {
    /// The fsync latency. This is the minimum of the last few measurements, so that a single slow fsync is ignored.
    pub sync: Duration,
    /// How long the pending sync has waited; zero if there is none.
    pub pending: Duration,
    /// The free space of the file system; `None` if it is not known.
    pub free_bytes: Option<u64>,
}

/// A disk problem that could delay or prevent the next failover.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskProblem {
    /// Every sync takes at least this long.
    Slow(Duration),
    /// Only this many bytes are free.
    Full(u64),
    /// An fsync has been pending for this long. The member can neither vote nor store a log entry.
    Stalled(Duration),
}

impl DiskMeasurements {
    /// Returns the disk's most severe problem, if it has any.
    pub fn problem(&self) -> Option<DiskProblem> {
        if self.pending >= STALLED_SYNC {
            return Some(DiskProblem::Stalled(self.pending));
        }
        if let Some(free) = self.free_bytes.filter(|free| *free < FULL_BELOW_BYTES) {
            return Some(DiskProblem::Full(free));
        }
        (self.sync >= SLOW_SYNC).then_some(DiskProblem::Slow(self.sync))
    }
}

impl fmt::Display for DiskProblem {
    /// Formats the problem for use in a sentence about a member, such as "its disk is full (0 KiB free)".
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Slow(sync) => write!(f, "its disk is slow (a sync takes {} ms)", sync.as_millis()),
            Self::Full(free) => write!(f, "its disk is full ({} KiB free)", free / 1024),
            Self::Stalled(pending) => write!(f, "its disk hangs (a sync has waited {} s)", pending.as_secs()),
        }
    }
}
