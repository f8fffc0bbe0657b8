//! The verdict: what the clients get.

use crate::proto;

/// What the clients of one route, or of all routes, get. The variants are ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, strum::IntoStaticStr, strum::EnumString)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum Verdict {
    Served,
    /// Nothing is known to fail, but vipd cannot confirm that everything works.
    Unknown,
    /// Some routes or some requests are known to fail.
    PartlyServed,
    ProbablyNotServed,
    NotServed,
}

impl Verdict {
    pub fn of(status: &proto::Status) -> Self {
        if status.outage_suspected {
            Self::ProbablyNotServed
        } else {
            status.clients.parse().unwrap_or(Self::Unknown)
        }
    }

    /// The inverse of [`Self::of`]. The field `clients` has no word for a suspicion.
    pub fn write_to(self, status: &mut proto::Status) {
        status.outage_suspected = self == Self::ProbablyNotServed;
        let sure = if status.outage_suspected { Self::Unknown } else { self };
        status.clients = sure.into_str().to_owned();
    }

    /// Whether all clients are served; `None` if that is not known.
    pub fn are_served(self) -> Option<bool> {
        match self {
            Self::Served => Some(true),
            Self::PartlyServed | Self::NotServed => Some(false),
            Self::Unknown | Self::ProbablyNotServed => None,
        }
    }
}
