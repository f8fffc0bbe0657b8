//! Limits the number of connections on a listener, both in total and per source address. This module only counts slots.
//! The listener is responsible for closing a connection that gets no slot.
//!
//! A connection is counted here only after its caller has been identified. Connections that are still in the handshake
//! have a separate limit (`accept.rs`), so they cannot use up a member's slots even if they come from its address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// The connection limits of one listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionLimits {
    /// The maximum number of connections from all non-member addresses combined.
    pub others_total: usize,
    /// The maximum number of connections from one non-member address.
    pub per_other_address: usize,
    /// The maximum number of connections from one member's address. Other addresses cannot use these slots.
    pub per_member_address: usize,
    /// If true, half of the slots are reserved for operators: viewers are rejected once half are in use. This applies
    /// to both `others_total` and `per_other_address`.
    pub half_for_operators: bool,
}

/// Why a connection gets no slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "too many connections: the limit is {} from one address and {} in all, and viewers get half of each",
    .0.per_other_address,
    .0.others_total
)]
pub struct ConnectionLimitError(pub ConnectionLimits);

/// Counts the connections of one listener. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ConnectionLimiter(Arc<ConnectionLimiterState>);

#[derive(Debug)]
struct ConnectionLimiterState {
    limits: ConnectionLimits,
    counts: Mutex<OpenConnectionCounts>,
}

#[derive(Debug, Default)]
struct OpenConnectionCounts {
    members: BTreeSet<IpAddr>,
    taken: BTreeMap<IpAddr, usize>,
    /// The number of connections from non-member addresses. A connection is classified when it is accepted, so it stays
    /// in this count even if its address later belongs to a member.
    others: usize,
}

/// A reservation for one connection. Dropping it frees the slot.
#[derive(Debug)]
#[must_use = "dropping it frees the slot"]
pub struct ConnectionSlot {
    limiter: ConnectionLimiter,
    address: IpAddr,
    is_members: bool,
}

fn leaves_half(taken: usize, all: usize) -> bool {
    taken <= all - all / 2
}

impl ConnectionSlot {
    /// Returns true if a viewer may keep this slot without using the capacity that is reserved for operators.
    pub fn leaves_room(&self) -> bool {
        let ConnectionLimits { others_total, per_other_address, half_for_operators, .. } =
            self.limiter.0.limits;
        let counts = self.limiter.0.counts.lock();
        let taken = counts.taken.get(&self.address).copied().unwrap_or_default();
        !half_for_operators
            || (leaves_half(taken, per_other_address) && leaves_half(counts.others, others_total))
    }

    /// Whether the connection comes from a member's address.
    pub fn is_members(&self) -> bool {
        self.is_members
    }
}

/// Converts an IPv4-mapped IPv6 address to IPv4, so that both notations count as one address.
fn plain(address: IpAddr) -> IpAddr {
    address.to_canonical()
}

impl ConnectionLimiter {
    pub fn new(limits: ConnectionLimits) -> Self {
        Self(Arc::new(ConnectionLimiterState { limits, counts: Mutex::default() }))
    }

    pub fn limits(&self) -> ConnectionLimits {
        self.0.limits
    }

    /// Replaces the members' addresses.
    pub fn set_member_addresses(&self, members: impl IntoIterator<Item = IpAddr>) {
        let members = members.into_iter().map(plain).collect();
        self.0.counts.lock().members = members;
    }

    /// Takes a slot for a connection from `address`. `None` if no slot is left for it.
    pub fn admit(&self, address: IpAddr) -> Option<ConnectionSlot> {
        let ConnectionLimits { others_total, per_other_address, per_member_address, .. } = self.0.limits;
        let address = plain(address);
        let mut counts = self.0.counts.lock();
        let is_members = counts.members.contains(&address);
        let taken = counts.taken.get(&address).copied().unwrap_or_default();
        let free = if is_members {
            taken < per_member_address
        } else {
            taken < per_other_address && counts.others < others_total
        };
        if !free {
            return None;
        }
        counts.taken.insert(address, taken + 1);
        counts.others += usize::from(!is_members);
        Some(ConnectionSlot { limiter: self.clone(), address, is_members })
    }

    /// The number of open connections.
    #[cfg(test)]
    fn taken(&self) -> usize {
        self.0.counts.lock().taken.values().sum()
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut counts = self.limiter.0.counts.lock();
        counts.others -= usize::from(!self.is_members);
        if let Some(taken) = counts.taken.get_mut(&self.address) {
            *taken -= 1;
            if *taken == 0 {
                counts.taken.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: ConnectionLimits = ConnectionLimits {
        others_total: 5,
        per_other_address: 2,
        per_member_address: 3,
        half_for_operators: true,
    };

    fn address(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    fn limiter() -> ConnectionLimiter {
        let limiter = ConnectionLimiter::new(LIMITS);
        limiter.set_member_addresses([address(1), address(2)]);
        limiter
    }

    #[test]
    fn each_address_has_its_own_limit() {
        let limiter = limiter();
        let held: Vec<_> = (0..10).filter_map(|_| limiter.admit(address(9))).collect();
        assert_eq!(held.len(), LIMITS.per_other_address);
        assert!(limiter.admit(address(8)).is_some(), "another address has its own slots");
        // An IPv4-mapped address counts as the same address.
        assert!(limiter.admit("::ffff:10.0.0.9".parse().unwrap()).is_none());
        drop(held);
        assert!(limiter.admit(address(9)).is_some(), "the slots are free again");
    }

    #[test]
    fn viewers_leave_room_for_operators() {
        let limits = ConnectionLimits { others_total: 8, per_other_address: 4, ..LIMITS };
        let limiter = ConnectionLimiter::new(limits);
        let looks = |last| limiter.admit(address(last)).filter(ConnectionSlot::leaves_room);
        let of_one: Vec<_> = (0..10).filter_map(|_| looks(9)).collect();
        assert_eq!(of_one.len(), 2, "viewers from one address");
        let of_all: Vec<_> = (10..100).filter_map(looks).collect();
        assert_eq!(of_one.len() + of_all.len(), 4, "viewers from all addresses");
        let changes: Vec<_> = (0..10).filter_map(|_| limiter.admit(address(9))).collect();
        assert_eq!(changes.len(), 2, "the slots reserved for operators");
    }

    #[test]
    fn strangers_cannot_use_member_slots() {
        let limiter = limiter();
        let strangers: Vec<_> = (3..250).filter_map(|last| limiter.admit(address(last))).collect();
        assert_eq!(strangers.len(), LIMITS.others_total);
        let members: Vec<_> = (0..10).filter_map(|_| limiter.admit(address(1))).collect();
        assert_eq!(members.len(), LIMITS.per_member_address);
        let others: Vec<_> = (0..10).filter_map(|_| limiter.admit(address(2))).collect();
        assert_eq!(others.len(), LIMITS.per_member_address, "each member has its own slots");
        assert_eq!(limiter.taken(), LIMITS.others_total + 2 * LIMITS.per_member_address);
    }

    #[test]
    fn counts_survive_membership_changes() {
        let limiter = limiter();
        let before = limiter.admit(address(7)).expect("a slot");
        limiter.set_member_addresses([address(7)]);
        drop(before);
        limiter.set_member_addresses([]);
        let held: Vec<_> = (3..250).filter_map(|last| limiter.admit(address(last))).collect();
        assert_eq!(held.len(), LIMITS.others_total);
        drop(held);
        assert_eq!(limiter.taken(), 0);
    }
}
