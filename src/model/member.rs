//! A member as the group knows it. The record starts as an entry of `[[members]]` in the configuration file, and is
//! then kept in the Raft membership.

use super::Name;

/// The priority of a member whose file sets none.
pub const USUAL_PRIORITY: u32 = 100;

/// One member, as the membership or as its own file describes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    pub name: Name,
    /// `host:port`, as the others reach it.
    pub peer: String,
    pub admin: Option<String>,
    pub zone: Option<String>,
    pub priority: u32,
    pub witness: bool,
}

impl Member {
    /// Returns this member, updated from `other` with the settings that may change at a restart. The peer address is
    /// not updated. Otherwise another host could take the place of a running member.
    pub fn described_as(&self, other: &Member) -> Member {
        Member {
            admin: other.admin.clone(),
            // An unknown zone does not replace a known one.
            zone: other.zone.clone().or_else(|| self.zone.clone()),
            priority: other.priority,
            witness: other.witness,
            ..self.clone()
        }
    }
}
