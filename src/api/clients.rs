//! The verdict of a status about the clients.

use crate::proto;

/// Whether clients are served, summarized across all routes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::IntoStaticStr, strum::EnumString)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum Clients {
    Served,
    /// Some routes, but not all, are known to fail.
    PartlyServed,
    NotServed,
    /// No route is known to be failing, but we cannot confirm that all routes work.
    Unknown,
}

impl Clients {
    /// Parses the `clients` field of `status`.
    pub fn of(status: &proto::Status) -> Self {
        status.clients.parse().unwrap_or(Self::Unknown)
    }

    /// Whether all clients are served; `None` if that is not known.
    pub fn are_served(self) -> Option<bool> {
        match self {
            Self::Served => Some(true),
            Self::PartlyServed | Self::NotServed => Some(false),
            Self::Unknown => None,
        }
    }
}
