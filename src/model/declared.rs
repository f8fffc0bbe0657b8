//! The service that the operator has declared, and what one member lacks of it.

use std::fmt;
use std::sync::Arc;

use super::Vip;

/// One thing that clients are meant to get.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Part {
    /// A port in `health.service_ports`. It may be meant for only some of the addresses.
    Port(u16),
    /// A name in `health.required_backends`.
    Backend(String),
    /// A VIP, which needs at least one of the service ports.
    Vip(Vip),
    /// The secondary addresses on which the Elastic IPs arrive. Each needs at least one of the service ports.
    ElasticIps,
}

impl Part {
    pub fn is_address(&self) -> bool {
        matches!(self, Self::Vip(_) | Self::ElasticIps)
    }

    /// What an operator does if the part is missing on purpose.
    pub fn how_to_retire(&self) -> &'static str {
        match self {
            Self::Port(_) => "take it out of health.service_ports",
            Self::Backend(_) => "take it out of health.required_backends",
            Self::Vip(_) => "take it out of vip.addresses, or add its port to health.service_ports",
            Self::ElasticIps => "take them out of vip.elastic_ips, or add their port to health.service_ports",
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Port(port) => write!(f, "port {port}"),
            Self::Backend(name) => write!(f, "backend {name}"),
            Self::Vip(vip) => write!(f, "a service port on {}", vip.ip()),
            Self::ElasticIps => f.write_str("a service port for the Elastic IPs"),
        }
    }
}

/// The state of a part on one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PartState {
    /// The member has not looked yet, or is a witness.
    Unknown,
    Served,
    /// The port listens on the host's own address, as one for statistics does, and no member offers it to clients.
    HostOnly,
    Lacking(Lack),
}

/// Why a member lacks a part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lack {
    Unbound,
    /// The port listens only on the host's own address, although another member offers it to clients.
    BoundElsewhere,
    Closed,
    Down,
    Missing,
    Unpublished,
}

impl PartState {
    const ALL: [Self; 9] = [
        Self::Unknown,
        Self::Served,
        Self::HostOnly,
        Self::Lacking(Lack::Unbound),
        Self::Lacking(Lack::BoundElsewhere),
        Self::Lacking(Lack::Closed),
        Self::Lacking(Lack::Down),
        Self::Lacking(Lack::Missing),
        Self::Lacking(Lack::Unpublished),
    ];

    pub fn works(self) -> bool {
        matches!(self, Self::Served | Self::HostOnly)
    }

    pub fn is_lacking(self) -> bool {
        matches!(self, Self::Lacking(_))
    }

    /// Returns the name used in reports and in JSON output.
    pub fn word(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Served => "served",
            Self::HostOnly => "host-only",
            Self::Lacking(Lack::Unbound) => "unbound",
            Self::Lacking(Lack::BoundElsewhere) => "bound-elsewhere",
            Self::Lacking(Lack::Closed) => "closed",
            Self::Lacking(Lack::Down) => "down",
            Self::Lacking(Lack::Missing) => "missing",
            Self::Lacking(Lack::Unpublished) => "unpublished",
        }
    }

    pub fn of_word(word: &str) -> Self {
        Self::ALL.into_iter().find(|state| state.word() == word).unwrap_or(Self::Unknown)
    }
}

impl fmt::Display for Lack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unbound => "nothing listens there",
            Self::BoundElsewhere => "bound only to the host's own address",
            Self::Closed => "no other member can connect to it",
            Self::Down => "down in HAProxy",
            Self::Missing => "not in haproxy.cfg",
            Self::Unpublished => "unpublished in HAProxy",
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeclaredPart {
    pub part: Part,
    pub state: PartState,
    /// True once the part has worked on every member. Until then the operator may still be adding it.
    pub is_expected: bool,
}

impl fmt::Display for DeclaredPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.state {
            PartState::Lacking(lack) => write!(f, "{} ({lack})", self.part),
            PartState::Unknown | PartState::Served | PartState::HostOnly => self.part.fmt(f),
        }
    }
}

/// The parts that one member's configuration declares. Moves, `in-service`, `status` and the metrics all read this list.
/// It is cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Declared {
    /// Sorted by part.
    parts: Arc<[DeclaredPart]>,
    /// True for a member of version 0.6, which reports no list. Its parts are inferred from the rest of its report.
    pub is_inferred: bool,
}

impl Declared {
    pub fn iter(&self) -> impl Iterator<Item = &DeclaredPart> {
        self.parts.iter()
    }

    pub fn get(&self, part: &Part) -> Option<&DeclaredPart> {
        self.parts.get(self.parts.binary_search_by(|entry| entry.part.cmp(part)).ok()?)
    }

    pub fn state(&self, part: &Part) -> PartState {
        self.get(part).map_or(PartState::Unknown, |entry| entry.state)
    }

    pub fn expects(&self, part: &Part) -> bool {
        self.get(part).is_some_and(|entry| entry.is_expected)
    }

    /// Takes the unknown states from the member's `earlier` list. A vipd that has just restarted knows less about its HAProxy
    /// than the other members do.
    pub fn fill_in(&mut self, earlier: &Self) {
        for entry in
            Arc::make_mut(&mut self.parts).iter_mut().filter(|entry| entry.state == PartState::Unknown)
        {
            entry.state = earlier.state(&entry.part);
        }
    }

    pub fn lacking(&self) -> impl Iterator<Item = &DeclaredPart> {
        self.iter().filter(|entry| entry.state.is_lacking())
    }

    /// The parts that the member lacks for the reason `lack`.
    pub fn lacking_for(&self, lack: Lack) -> impl Iterator<Item = &Part> {
        self.iter().filter(move |entry| entry.state == PartState::Lacking(lack)).map(|entry| &entry.part)
    }

    /// The parts that the member lacks, although the cluster used to serve them.
    pub fn lost(&self) -> impl Iterator<Item = &DeclaredPart> {
        self.lacking().filter(|entry| entry.is_expected)
    }

    pub fn unbound_ports(&self) -> impl Iterator<Item = u16> {
        self.lacking_for(Lack::Unbound).filter_map(|part| match part {
            Part::Port(port) => Some(*port),
            Part::Backend(_) | Part::Vip(_) | Part::ElasticIps => None,
        })
    }
}

/// If a part comes twice, the first one counts.
impl FromIterator<DeclaredPart> for Declared {
    fn from_iter<T: IntoIterator<Item = DeclaredPart>>(parts: T) -> Self {
        let mut parts = Vec::from_iter(parts);
        parts.sort_by(|one, other| one.part.cmp(&other.part));
        parts.dedup_by(|later, first| later.part == first.part);
        Self { parts: parts.into(), is_inferred: false }
    }
}
