//! The probed service ports of one member.

use std::collections::BTreeSet;

/// The maximum number of ports that are probed on each member.
pub const PORTS_MAX: usize = 8;

/// A set of at most [`PORTS_MAX`] TCP ports. Every step of the engine copies these sets, so they use a fixed array to
/// avoid allocations.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PortSet([Option<u16>; PORTS_MAX]);

impl PortSet {
    pub const EMPTY: Self = Self([None; PORTS_MAX]);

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
        let ports: BTreeSet<u16> = ports.into_iter().collect();
        let mut sorted = ports.into_iter();
        Self(std::array::from_fn(|_| sorted.next()))
    }
}
