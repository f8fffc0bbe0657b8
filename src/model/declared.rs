//! The service that the operator has declared, and what one member lacks of it.

use std::fmt;
use std::sync::Arc;

use super::Vip;

/// A report that is too long keeps only this many ports of each state, beyond those with an entry of their own.
pub const SHORTENED_PORTS: usize = 256;

/// One thing that clients are meant to get.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ServicePart {
    /// A port in `health.service_ports`. It may be meant for only some of the addresses.
    Port(u16),
    /// A name in `health.required_backends`.
    Backend(String),
    /// A VIP, which needs at least one of the service ports.
    Vip(Vip),
    /// The secondary addresses on which the Elastic IPs arrive. Each needs at least one of the service ports.
    ElasticIps,
}

impl ServicePart {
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

impl fmt::Display for ServicePart {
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
pub enum ServicePartState {
    /// The member has not looked yet, or is a witness.
    Unknown,
    Served,
    /// The port listens on the host's own address, as one for statistics does, and has never been offered to clients.
    HostOnly,
    Lacking(ServicePartFault),
}

/// Why a member lacks a part.
#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::IntoStaticStr, strum::EnumString)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum ServicePartFault {
    Unbound,
    /// The port listens only on the host's own address, although it is meant for clients.
    BoundElsewhere,
    Closed,
    /// The backend has no working server, or is disabled. An [`Empty`](Self::Empty) one is down once it has turned a client
    /// away.
    Down,
    /// The backend has no server at all, although it has servers on another member.
    Empty,
    Missing,
    Unpublished,
}

impl ServicePartState {
    pub fn works(self) -> bool {
        matches!(self, Self::Served | Self::HostOnly)
    }

    pub fn is_lacking(self) -> bool {
        matches!(self, Self::Lacking(_))
    }

    /// Returns the name used in reports and in JSON output.
    pub fn into_str(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Served => "served",
            Self::HostOnly => "host-only",
            Self::Lacking(lack) => lack.into_str(),
        }
    }

    pub fn of_word(word: &str) -> Self {
        match word {
            "served" => Self::Served,
            "host-only" => Self::HostOnly,
            _ => word.parse().map_or(Self::Unknown, Self::Lacking),
        }
    }
}

impl fmt::Display for ServicePartFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unbound => "nothing listens there",
            Self::BoundElsewhere => "bound only to the host's own address",
            Self::Closed => "no other member can connect to it",
            Self::Down => "down in HAProxy",
            Self::Empty => "without any server",
            Self::Missing => "not in haproxy.cfg",
            Self::Unpublished => "unpublished in HAProxy",
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeclaredServicePart {
    pub part: ServicePart,
    pub state: ServicePartState,
    /// True once the part has worked on every member. Until then the operator may still be adding it.
    pub is_expected: bool,
    /// Whether a backend has servers, in whatever state. `None` for other parts, and if the member does not know.
    pub has_servers: Option<bool>,
}

impl DeclaredServicePart {
    pub fn new(part: ServicePart, state: ServicePartState) -> Self {
        Self { part, state, is_expected: false, has_servers: None }
    }

    /// Returns true for a backend that is down because it has no server at all.
    pub fn is_down_as_empty(&self) -> bool {
        self.state == ServicePartState::Lacking(ServicePartFault::Down) && self.has_servers == Some(false)
    }

    /// Returns true for a backend that has no server at all, although it has servers on another member.
    pub fn is_emptied(&self) -> bool {
        self.state == ServicePartState::Lacking(ServicePartFault::Empty) || self.is_down_as_empty()
    }

    /// Returns true if this backend would serve the clients that are turned away by `failed`, its namesake on another member.
    /// A backend without servers only looks better for as long as it gets no requests.
    pub fn replaces(&self, failed: &Self) -> bool {
        self.state.works()
            && match failed.has_servers {
                None => true,
                Some(true) => self.has_servers != Some(false),
                Some(false) => self.has_servers == Some(true),
            }
    }
}

impl fmt::Display for DeclaredServicePart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.state {
            _ if self.is_down_as_empty() => write!(f, "{} ({})", self.part, ServicePartFault::Empty),
            ServicePartState::Lacking(lack) => write!(f, "{} ({lack})", self.part),
            ServicePartState::Unknown | ServicePartState::Served | ServicePartState::HostOnly => {
                self.part.fmt(f)
            }
        }
    }
}

/// The parts that one member's configuration declares. Moves, `in-service`, `status` and the metrics all read this list.
/// It is cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DeclaredService {
    /// Sorted by part.
    parts: Arc<[DeclaredServicePart]>,
}

impl DeclaredService {
    pub fn iter(&self) -> impl Iterator<Item = &DeclaredServicePart> {
        self.parts.iter()
    }

    pub fn get(&self, part: &ServicePart) -> Option<&DeclaredServicePart> {
        self.parts.get(self.parts.binary_search_by(|entry| entry.part.cmp(part)).ok()?)
    }

    pub fn state(&self, part: &ServicePart) -> ServicePartState {
        self.get(part).map_or(ServicePartState::Unknown, |entry| entry.state)
    }

    pub fn expects(&self, part: &ServicePart) -> bool {
        self.get(part).is_some_and(|entry| entry.is_expected)
    }

    /// Takes the unknown states from the member's `earlier` list. A vipd that has just restarted knows less about its HAProxy
    /// than the other members do.
    pub fn fill_in(&mut self, earlier: &Self) {
        for entry in
            Arc::make_mut(&mut self.parts).iter_mut().filter(|entry| entry.state == ServicePartState::Unknown)
        {
            if let Some(before) = earlier.get(&entry.part) {
                entry.state = before.state;
                entry.has_servers = before.has_servers;
            }
        }
    }

    pub fn lacking(&self) -> impl Iterator<Item = &DeclaredServicePart> {
        self.iter().filter(|entry| entry.state.is_lacking())
    }

    /// Both lists are sorted, so one pass over each finds these parts.
    pub fn lacking_but_working_in(&self, other: &Self) -> impl Iterator<Item = &ServicePart> {
        let mut working =
            other.iter().filter(|entry| entry.state.works()).map(|entry| &entry.part).peekable();
        self.lacking().map(|entry| &entry.part).filter(move |part| {
            while working.next_if(|candidate| candidate < part).is_some() {}
            working.peek() == Some(part)
        })
    }

    /// The parts that the member lacks for the reason `lack`.
    pub fn lacking_for(&self, lack: ServicePartFault) -> impl Iterator<Item = &ServicePart> {
        self.iter()
            .filter(move |entry| entry.state == ServicePartState::Lacking(lack))
            .map(|entry| &entry.part)
    }

    /// The parts that the member lacks, although the cluster used to serve them.
    pub fn lost(&self) -> impl Iterator<Item = &DeclaredServicePart> {
        self.lacking().filter(|entry| entry.is_expected)
    }

    pub fn unbound_ports(&self) -> impl Iterator<Item = u16> {
        self.lacking_for(ServicePartFault::Unbound).filter_map(|part| match part {
            ServicePart::Port(port) => Some(*port),
            ServicePart::Backend(_) | ServicePart::Vip(_) | ServicePart::ElasticIps => None,
        })
    }
}

/// If a part comes twice, the first one counts.
impl FromIterator<DeclaredServicePart> for DeclaredService {
    fn from_iter<T: IntoIterator<Item = DeclaredServicePart>>(parts: T) -> Self {
        let mut parts: Vec<_> = parts.into_iter().collect();
        parts.sort_by(|one, other| one.part.cmp(&other.part));
        parts.dedup_by(|later, first| later.part == first.part);
        Self { parts: parts.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lacking_part_counts_only_if_it_works_in_the_other_list() {
        let list = |ports: &[(u16, ServicePartState)]| -> DeclaredService {
            ports
                .iter()
                .map(|(port, state)| DeclaredServicePart::new(ServicePart::Port(*port), *state))
                .collect()
        };
        let lacking = ServicePartState::Lacking(ServicePartFault::Unbound);
        let served = ServicePartState::Served;
        let own = list(&[(2, lacking), (3, lacking), (4, served), (5, lacking), (7, lacking), (9, lacking)]);
        let other = list(&[(1, served), (2, served), (3, lacking), (4, served), (6, served), (7, served)]);
        assert_eq!(
            Vec::from_iter(own.lacking_but_working_in(&other)),
            [&ServicePart::Port(2), &ServicePart::Port(7)]
        );
    }
}
