//! The ways in which a run loses its owner, and what it measures then.

use std::time::Duration;

/// The most elections that a failover may take. Two members that campaign within a round trip of each other split the
/// vote. That happens in a few per cent of elections, so a longer series points to a bug.
pub const ELECTIONS_MAX: u32 = 5;

/// How long the probes may need to tell a lost host from one whose HAProxy still serves.
pub const PROBES_TAKE: Duration = Duration::from_millis(500);

/// How the owner is lost without warning at the end of a run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Death {
    /// The process dies, and the followers' lifelines close.
    Process,
    /// The host loses power, so the lifelines stay open.
    Power,
    /// The process freezes, and its connections stay open.
    Frozen,
    /// The owner is cut off from the other members in both directions, but still reaches EC2.
    CutOff,
}

impl Death {
    pub const ALL: [Self; 4] = [Self::Process, Self::Power, Self::Frozen, Self::CutOff];

    /// The label of this kind of failover in the printed statistics.
    pub fn label(self) -> &'static str {
        match self {
            Self::Process => "the death of the owner's process to the last route",
            Self::Power => "its host's loss of power to the last route",
            Self::Frozen => "its process's freezing to the last route",
            Self::CutOff => "its being cut off from the members to the last route",
        }
    }
}

/// The measurements of one failover.
#[derive(Clone, Copy, Debug)]
pub struct Failover {
    pub death: Death,
    /// The time from the loss of the owner until the last route has moved.
    pub took: Duration,
    /// The number of elections. Each split vote adds one.
    pub elections: u32,
}
