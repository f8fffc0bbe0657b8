//! Enums for the states that the protocol encodes as strings ("words"). Do not change the strings: `vipctl -o json`
//! prints them, and older versions send them. Code compares the enums, not the strings.

use crate::proto;

/// Declares an enum whose words are its variants in kebab case. An unknown word, such as one from a newer version, is parsed as
/// the default.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident $variants:tt) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default, strum::IntoStaticStr, strum::EnumString)]
        #[strum(serialize_all = "kebab-case", const_into_str)]
        pub enum $name $variants

        impl $name {
            pub fn of(word: &str) -> Self {
                word.parse().unwrap_or_default()
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.into_str().to_owned()
            }
        }
    };
}
pub(super) use words;

words! {
    ClusterState { NoQuorum, Moving, Paused, Steady, #[default] Degraded }
}

words! {
    HealthState { Healthy, Unhealthy, #[default] Unknown }
}

words! {
    MemberRole {
        Leader, Follower, Candidate, Learner, Removed,
        #[default] Unknown
    }
}

words! {
    RouteState { Active, Blackhole, Missing, #[default] Unknown }
}

words! {
    /// Why an operator's request has failed.
    AdminFailureKind { Usage, NoQuorum, Refused, #[default] Failed }
}

/// The `kind` of a history entry that moves routes between members without changing the owner.
pub const REASSIGNMENT: &str = "reassignment";

impl proto::Status {
    pub fn state(&self) -> ClusterState {
        ClusterState::of(&self.state)
    }

    pub fn has_quorum(&self) -> bool {
        self.state() != ClusterState::NoQuorum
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
    pub fn kind(&self) -> AdminFailureKind {
        AdminFailureKind::of(&self.kind)
    }
}

/// The key of the gRPC metadata in which vipctl names the login that has run it.
pub const LOGIN_KEY: &str = "vipctl-login";
