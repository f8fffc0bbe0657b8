//! The kinds of change of the owner.

use serde::{Deserialize, Serialize};

/// The type of an ownership change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[derive(strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum MoveKind {
    /// The cluster's first claim.
    First,
    /// Unplanned.
    Failover,
    /// Planned.
    Switchover,
    /// The owner claimed the VIP again. Nothing moved.
    Renewal,
}
