//! Why a member must not own the VIP.

use std::fmt;

/// Why a member is ineligible. Do not reword the `Display` messages, because the ledger stores them as part of a move's
/// reason (`ledger/cause.rs`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IneligibilityReason {
    Witness,
    LeavesCluster,
    /// Neither the configuration nor the instance metadata names the member's network interface.
    UnknownInterface,
    /// Clients' packets would not reach the host, or its responses would be dropped. The text says why.
    Host(String),
    Drained,
}

impl fmt::Display for IneligibilityReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Witness => "it is a witness",
            Self::LeavesCluster => "it leaves the cluster",
            Self::UnknownInterface => "its network interface is not known",
            Self::Host(why) => why,
            Self::Drained => "it is drained",
        })
    }
}
