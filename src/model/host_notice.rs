//! AWS's notices that a host is going to leave.

use std::fmt;

use super::WallMs;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NoticeKind {
    RebalanceRecommendation,
    /// A reboot, a stop, a retirement or maintenance.
    ScheduledEvent,
    SpotInterruption,
    /// Auto Scaling terminates the instance.
    Termination,
}

impl NoticeKind {
    pub const ALL: [Self; 4] =
        [Self::RebalanceRecommendation, Self::ScheduledEvent, Self::SpotInterruption, Self::Termination];

    /// The word in reports, in the JSON and in metrics.
    pub fn word(self) -> &'static str {
        match self {
            Self::RebalanceRecommendation => "rebalance-recommendation",
            Self::ScheduledEvent => "scheduled-event",
            Self::SpotInterruption => "spot-interruption",
            Self::Termination => "termination",
        }
    }

    pub fn of_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.word() == word)
    }
}

/// How soon a host leaves, ordered from best to worst. Clients move only to a member with a better outlook, so notices
/// cause no flapping.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Outlook {
    #[default]
    Stays,
    /// The member is the last choice, but keeps its clients.
    Warned,
    /// The window of a scheduled event is near.
    Due,
    /// The host has a few minutes at most.
    Imminent,
}

impl Outlook {
    /// Whether the member gives its clients away.
    pub fn is_leaving(self) -> bool {
        self >= Self::Due
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HostNotice {
    pub kind: NoticeKind,
    /// The earliest time at which the host leaves, if AWS names one.
    pub time: Option<WallMs>,
    /// Whether that time is near. The member with the notice decides that, so no other member's clock matters.
    pub is_near: bool,
}

impl HostNotice {
    pub fn new(kind: NoticeKind, time: Option<WallMs>) -> Self {
        Self { kind, time, is_near: false }
    }

    pub fn outlook(self) -> Outlook {
        match self.kind {
            NoticeKind::ScheduledEvent if self.is_near => Outlook::Due,
            NoticeKind::RebalanceRecommendation | NoticeKind::ScheduledEvent => Outlook::Warned,
            NoticeKind::SpotInterruption | NoticeKind::Termination => Outlook::Imminent,
        }
    }
}

impl fmt::Display for HostNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.kind {
            NoticeKind::RebalanceRecommendation => "Spot rebalance recommendation",
            NoticeKind::ScheduledEvent => "scheduled event",
            NoticeKind::SpotInterruption => "Spot interruption",
            NoticeKind::Termination => "termination by Auto Scaling",
        })?;
        self.time.map_or(Ok(()), |time| write!(f, " at {}", time.rfc3339()))
    }
}
