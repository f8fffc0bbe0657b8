//! The service ports of one member.

use std::collections::BTreeSet;

/// How many of a member's ports are probed.
pub const PORTS_MAX: usize = 8;

/// At most [`PORTS_MAX`] TCP ports. A fixed array avoids allocations, because every step of the engine copies these
/// sets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PortSet([Option<u16>; PORTS_MAX]);

impl PortSet {
    /// The lowest port comes first.
    pub fn iter(self) -> impl Iterator<Item = u16> {
        self.0.into_iter().flatten()
    }

    pub fn contains(self, port: u16) -> bool {
        self.0.contains(&Some(port))
    }

    pub fn is_empty(self) -> bool {
        self == Self::default()
    }
}

/// If there are more than [`PORTS_MAX`] ports, only the lowest are kept.
impl FromIterator<u16> for PortSet {
    fn from_iter<T: IntoIterator<Item = u16>>(ports: T) -> Self {
        let mut sorted = BTreeSet::from_iter(ports).into_iter();
        Self(std::array::from_fn(|_| sorted.next()))
    }
}
