//! A member as the cluster knows it. The record starts as an entry of `[[members]]` in the configuration file, and is
//! then kept in the Raft membership.

use super::Name;

/// The default priority, used if a member's configuration does not set one.
pub const USUAL_PRIORITY: u32 = 100;

/// One member, as described by the Raft membership or by the member's own configuration file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberDescription {
    pub name: Name,
    /// The `host:port` that the other members connect to.
    pub peer: String,
    pub admin: Option<String>,
    pub zone: Option<String>,
    pub priority: u32,
    pub witness: bool,
}

impl MemberDescription {
    /// Returns a copy of this member, updated from `other`. Only settings that can change across a restart are updated.
    /// The peer address is never updated, because that would let another host replace a running member.
    pub fn described_as(&self, other: &MemberDescription) -> MemberDescription {
        MemberDescription {
            admin: other.admin.clone(),
            // An unknown zone does not replace a known one.
            zone: other.zone.clone().or_else(|| self.zone.clone()),
            priority: other.priority,
            witness: other.witness,
            ..self.clone()
        }
    }
}

/// The maximum number of members, and of incarnations in the membership. A cluster has a handful of members, and each may have
/// a replacement joining. The wire format allows 64 (`raft/codec.rs`).
pub const MEMBERS_MAX: usize = 32;
