//! Enums for the states that the protocol encodes as strings ("words"). Do not change the strings: `vipctl -o json`
//! prints them, and older versions send them. Code compares the enums, not the strings.

use crate::proto;

/// Declares an enum whose variants convert to and from strings. An unknown string, such as one from a newer version, is
/// parsed as the last variant.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $word:literal,)+ _ => $other:ident = $other_word:literal }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $name {
            $($variant,)+
            $other,
        }

        impl $name {
            pub const ALL: &[Self] = &[$(Self::$variant,)+ Self::$other];

            pub fn word(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)+
                    Self::$other => $other_word,
                }
            }

            pub fn of(word: &str) -> Self {
                match word {
                    $($word => Self::$variant,)+
                    _ => Self::$other,
                }
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.word().to_owned()
            }
        }
    };
}
pub(super) use words;

words! {
    GroupState { NoQuorum = "no-quorum", Moving = "moving", Paused = "paused", Steady = "steady", _ => Degraded = "degraded" }
}

words! {
    HealthState { Healthy = "healthy", Unhealthy = "unhealthy", _ => Unknown = "unknown" }
}

words! {
    MemberRole {
        Leader = "leader", Follower = "follower", Candidate = "candidate", Learner = "learner", Removed = "removed",
        _ => Unknown = "unknown"
    }
}

words! {
    RouteState { Active = "active", Blackhole = "blackhole", Missing = "missing", _ => Unknown = "unknown" }
}

words! {
    /// Why an operator's request has failed.
    FailureKind { Usage = "usage", NoQuorum = "no-quorum", Refused = "refused", _ => Failed = "failed" }
}

/// The `kind` of a history entry that moves routes between members without changing the owner.
pub const REASSIGNMENT: &str = "reassignment";

impl proto::Status {
    pub fn state(&self) -> GroupState {
        GroupState::of(&self.state)
    }

    pub fn has_quorum(&self) -> bool {
        self.state() != GroupState::NoQuorum
    }
}

impl proto::Member {
    pub fn health(&self) -> HealthState {
        HealthState::of(&self.health)
    }

    pub fn role(&self) -> MemberRole {
        MemberRole::of(&self.role)
    }
}

impl proto::Route {
    pub fn state(&self) -> RouteState {
        RouteState::of(&self.state)
    }
}

impl proto::Failure {
    pub fn kind(&self) -> FailureKind {
        FailureKind::of(&self.kind)
    }
}
