//! Notices from AWS that an instance is going to be interrupted or terminated.

use std::fmt;

use super::WallMs;

#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::IntoStaticStr, strum::EnumString, strum::VariantArray)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum HostNoticeKind {
    RebalanceRecommendation,
    /// A reboot, a stop, a retirement or maintenance.
    ScheduledEvent,
    SpotInterruption,
    /// Auto Scaling terminates the instance.
    Termination,
}

/// How soon a host is expected to go down, ordered from best to worst. When a member receives a notice, its clients
/// move only to a member with a strictly less urgent notice. This prevents flapping.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum HostNoticeUrgency {
    /// There is no notice, or only a distant one.
    #[default]
    Stays,
    /// A scheduled event is near.
    Due,
    /// A scheduled event begins within minutes, or may have begun.
    Beginning,
    /// The host will go down within a few minutes.
    Imminent,
}

impl HostNoticeUrgency {
    /// Returns true if the member should hand its clients over to another member.
    pub fn is_leaving(self) -> bool {
        self >= Self::Due
    }

    pub fn has_only_minutes_left(self) -> bool {
        self >= Self::Beginning
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HostNotice {
    pub kind: HostNoticeKind,
    /// The earliest time at which the host may go down, if AWS specifies one.
    pub time: Option<WallMs>,
    /// True if `time` is coming up soon. The member that received the notice sets this flag by its own clock, so the
    /// other members' clocks do not matter.
    pub is_near: bool,
    /// Like `is_near`, for the last minutes before `time`.
    pub is_beginning: bool,
}

impl HostNotice {
    pub fn new(kind: HostNoticeKind, time: Option<WallMs>) -> Self {
        Self { kind, time, is_near: false, is_beginning: false }
    }

    pub fn urgency(self) -> HostNoticeUrgency {
        match self.kind {
            HostNoticeKind::ScheduledEvent if self.is_beginning => HostNoticeUrgency::Beginning,
            HostNoticeKind::ScheduledEvent if self.is_near => HostNoticeUrgency::Due,
            HostNoticeKind::RebalanceRecommendation | HostNoticeKind::ScheduledEvent => {
                HostNoticeUrgency::Stays
            }
            HostNoticeKind::SpotInterruption | HostNoticeKind::Termination => HostNoticeUrgency::Imminent,
        }
    }
}

impl fmt::Display for HostNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.kind {
            HostNoticeKind::RebalanceRecommendation => "Spot rebalance recommendation",
            HostNoticeKind::ScheduledEvent => "scheduled event",
            HostNoticeKind::SpotInterruption => "Spot interruption",
            HostNoticeKind::Termination => "termination by Auto Scaling",
        })?;
        self.time.map_or(Ok(()), |time| write!(f, " at {}", time.rfc3339()))
    }
}
