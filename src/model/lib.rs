//! The domain types. docs/VIPCTL.md defines the terms.
//!
//! Invariant: all external input is parsed into these types, so the rest of the program never holds an invalid value.

#![warn(unreachable_pub)]

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

mod checkup;
mod declared;
pub mod disk;
mod host_notice;
mod ineligible;
mod member;
mod move_kind;
pub mod mutant;
mod name_map;
mod port_set;
mod release;
mod rollout_position;
pub mod route;
mod route_key;
mod secret;
mod service_counts;
mod shared_text;

pub use checkup::{
    BackendCheckIntervals, BackendCounters, BackendStates, DownProxiesSummary, ExhaustedConnectionLimit,
    FrontendCounters, HealthSummary, REQUIRED_BACKENDS_MAX, SERVER_SPREAD, TRACKING_DEPTH,
};
pub use declared::{
    DeclaredService, DeclaredServicePart, SHORTENED_PORTS, ServicePart, ServicePartFault, ServicePartState,
};
pub use disk::{DiskMeasurements, DiskProblem};
pub use host_notice::{HostNotice, HostNoticeKind, HostNoticeUrgency};
pub use ineligible::IneligibilityReason;
pub use member::{MEMBERS_MAX, MemberDescription, USUAL_PRIORITY};
pub use move_kind::MoveKind;
pub use name_map::{BackendMap, BackendMapBuilder};
pub use port_set::{PORTS_MAX, PortSet};
pub use release::{ReleaseVersion, UPGRADE_ADVICE};
pub use rollout_position::{MAIN_FILE, RolloutPosition};
pub use route_key::{RouteKey, RouteResource};
pub use secret::TunnelSecret;
pub use service_counts::{ConnectionAndServerCounts, ServerCount};
use shared_text::SharedText;

/// The delay between the campaigns of successive candidates, which start in order of preference. It covers two round
/// trips within a region and an fsync, so a candidate can win before the next one starts. The engine applies the delay,
/// and `vipd --check` prints it.
pub const CANDIDATE_STAGGER: Duration = Duration::from_millis(8);

/// An instant on the clock of `runtime/clock.rs`, which is not slewed, and keeps running while the machine is suspended.
/// Instants from different processes cannot be compared.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Time(Duration);

impl Time {
    /// The latest possible instant.
    pub const MAX: Time = Time(Duration::MAX);

    pub const fn from_nanos(nanos: u64) -> Self {
        Self(Duration::from_nanos(nanos))
    }

    pub const fn from_millis(ms: u64) -> Self {
        Self(Duration::from_millis(ms))
    }

    pub fn as_nanos(self) -> u64 {
        u64::try_from(self.0.as_nanos()).unwrap_or(u64::MAX)
    }

    /// The time since `earlier`; zero if `earlier` is later.
    pub fn since(self, earlier: Time) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// Subtracts `d`, saturating at zero.
    pub fn before(self, d: Duration) -> Time {
        Time(self.0.saturating_sub(d))
    }
}

impl std::ops::Add<Duration> for Time {
    type Output = Time;
    fn add(self, d: Duration) -> Time {
        Time(self.0.saturating_add(d))
    }
}

/// The whole milliseconds of `duration`, as the messages and the ledger carry them.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A wall-clock timestamp in milliseconds since 1970, mainly for display. vipd also uses it to distinguish two
/// handovers in the same term. After a restart, the relay uses it to work out how long ago a former owner lost the VIP.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WallMs(pub u64);

impl WallMs {
    /// RFC 3339, in UTC.
    pub fn rfc3339(self) -> String {
        self.timestamp().map_or_default(|time| time.to_string())
    }

    /// Like [`rfc3339`](Self::rfc3339), but always with three decimals, so that times line up and sort as text.
    pub fn rfc3339_ms(self) -> String {
        self.timestamp().map_or_default(|time| format!("{time:.3}"))
    }

    fn timestamp(self) -> Option<jiff::Timestamp> {
        jiff::Timestamp::from_millisecond(self.0.try_into().ok()?).ok()
    }

    pub fn of_rfc3339(text: &str) -> Option<Self> {
        text.parse::<jiff::Timestamp>().ok()?.as_millisecond().try_into().ok().map(Self)
    }
}

/// A Raft term (Raft paper, section 5.1). vipd uses openraft's `leader_id_std` mode, in which a term has at most one
/// leader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Term(pub u64);

/// The log index of a claim. A later claim always has a higher epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Epoch(pub u64);

/// A member's random Raft id, which is tied to its data directory. If the directory is wiped, the member gets a new id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Incarnation(pub u64);

/// The random id of a cluster, generated when the cluster first starts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(pub u128);

impl ClusterId {
    pub fn to_bytes(self) -> Vec<u8> {
        self.0.to_be_bytes().to_vec()
    }

    /// `None` unless there are exactly 16 bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self(u128::from_be_bytes(bytes.try_into().ok()?)))
    }
}

macro_rules! shown {
    ($($name:ident $format:literal),+) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $format, self.0)
            }
        }
    )+};
}
shown!(Term "{}", Epoch "{}", Incarnation "{:016x}", ClusterId "{:032x}");

/// The maximum length of an untrusted string, in characters. It leaves room for a message that contains two lists of
/// five members. A longer text is either forged or too long to be useful.
pub const WORDS_MAX: usize = 400;

/// Truncates untrusted text to [`WORDS_MAX`] characters, for use in an error, a response or the log.
pub fn truncate(text: &str) -> String {
    cut(text, WORDS_MAX)
}

/// Truncates `text` to `max` characters, and appends "..." if anything was cut off.
pub fn cut(text: &str, max: usize) -> String {
    match text.char_indices().nth(max) {
        Some((end, _)) => format!("{}...", text.get(..end).unwrap_or_default()),
        None => text.to_owned(),
    }
}

/// An error from parsing a name, id or address. The message quotes the input, truncated if necessary.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ParseError {
    #[error("\"{0}\" is not a name: use 1 to 63 of a-z, 0-9 and -, a letter or digit first")]
    Name(String),
    #[error("\"{0}\" is not a route table's id: it looks like rtb-0a1b2c3d")]
    RouteTable(String),
    #[error("\"{0}\" is not a network interface's id: it looks like eni-0a1b2c3d")]
    Eni(String),
    #[error("\"{0}\" is not an Elastic IP's allocation id: it looks like eipalloc-0a1b2c3d")]
    Allocation(String),
    #[error("\"{0}\" is not an overlay address: it looks like 192.168.77.10/32 or fd00:77::10/128")]
    Vip(String),
    #[error("{0} has host bits: an overlay address is one address, /32 (IPv4) or /128 (IPv6)")]
    HostBits(String),
    #[error("{0} is a network: an overlay address is one address, /32 (IPv4) or /128 (IPv6)")]
    Network(String),
    #[error("{0} cannot be an overlay address: {1}")]
    Reserved(String, &'static str),
}

fn is_label(text: &str) -> bool {
    let word = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    (1..=63).contains(&text.len()) && text.starts_with(word) && text.chars().all(|c| word(c) || c == '-')
}

fn is_id(text: &str, prefix: &str) -> bool {
    text.strip_prefix(prefix).is_some_and(|rest| {
        (1..=32).contains(&rest.len())
            && rest.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
    })
}

/// Declares a validated string type.
macro_rules! text_type {
    ($(#[$doc:meta])* $name:ident, $check:expr, $error:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(SharedText);

        impl $name {
            pub fn as_str(&self) -> &str {
                self.0.as_str()
            }
        }

        impl FromStr for $name {
            type Err = ParseError;
            fn from_str(text: &str) -> Result<Self, ParseError> {
                let ok: fn(&str) -> bool = $check;
                if ok(text) { Ok(Self(SharedText::new(text))) } else { Err(ParseError::$error(truncate(text))) }
            }
        }

        impl TryFrom<String> for $name {
            type Error = ParseError;
            fn try_from(text: String) -> Result<Self, ParseError> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> String {
                name.as_str().to_owned()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }
    };
}

text_type!(
    /// The name of a member, a cluster or a zone.
    Name,
    is_label,
    Name
);
text_type!(
    /// The id of a route table, such as `rtb-0a1b2c3d`.
    RouteTableId,
    |t| is_id(t, "rtb-"),
    RouteTable
);
text_type!(
    /// The id of a network interface, such as `eni-0a1b2c3d`.
    EniId,
    |t| is_id(t, "eni-"),
    Eni
);
text_type!(
    /// The allocation id of an Elastic IP, such as `eipalloc-0a1b2c3d`.
    AllocationId,
    |t| is_id(t, "eipalloc-"),
    Allocation
);

/// An overlay address. It is a unicast address that EC2 does not reserve for itself.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Vip(IpAddr);

impl Vip {
    pub fn ip(self) -> IpAddr {
        self.0
    }

    pub fn prefix_len(self) -> u8 {
        match self.0 {
            IpAddr::V4(_) => 32,
            IpAddr::V6(_) => 128,
        }
    }
}

impl fmt::Display for Vip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}/{}", self.0, self.prefix_len()))
    }
}

impl From<Vip> for String {
    fn from(vip: Vip) -> String {
        vip.to_string()
    }
}

impl TryFrom<String> for Vip {
    type Error = ParseError;
    fn try_from(text: String) -> Result<Self, ParseError> {
        text.parse()
    }
}

impl FromStr for Vip {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let bad = || ParseError::Vip(truncate(text));
        let (ip, len) = text.split_once('/').ok_or_else(bad)?;
        let ip: IpAddr = ip.parse().map_err(|_| bad())?;
        let len: u8 = len.parse().map_err(|_| bad())?;
        let whole = if ip.is_ipv4() { 32 } else { 128 };
        if len > whole {
            return Err(bad());
        }
        if len < whole {
            let bits = match ip {
                IpAddr::V4(ip) => u128::from(ip.to_bits()),
                IpAddr::V6(ip) => ip.to_bits(),
            };
            let is_network = bits.trailing_zeros() >= u32::from(whole - len);
            return Err(if is_network { ParseError::Network } else { ParseError::HostBits }(truncate(text)));
        }
        let reserved = |why| Err(ParseError::Reserved(truncate(text), why));
        if ip.is_unspecified() {
            return reserved("it is the unspecified address");
        }
        if ip.is_multicast() {
            return reserved("it is multicast");
        }
        if ip.is_loopback() {
            return reserved("it is loopback");
        }
        match ip {
            IpAddr::V4(v4) if v4.is_link_local() => {
                return reserved("169.254.0.0/16 is link-local, EC2 uses it for its own services");
            }
            IpAddr::V4(v4) if v4.is_broadcast() || v4.octets()[0] == 0 || v4.octets()[0] >= 240 => {
                return reserved("it is not a unicast address");
            }
            IpAddr::V6(v6) if v6.segments()[0] & 0xffc0 == 0xfe80 => {
                return reserved("fe80::/10 is link-local");
            }
            IpAddr::V6(v6) if v6.segments()[0] == 0xfd00 && v6.segments()[1] == 0x0ec2 => {
                return reserved("fd00:ec2::/32 is EC2's own");
            }
            IpAddr::V6(v6) if v6.to_ipv4_mapped().is_some() => {
                return reserved("write a mapped IPv4 address as IPv4");
            }
            IpAddr::V4(_) | IpAddr::V6(_) => {}
        }
        Ok(Vip(ip))
    }
}

/// The state of one route, as read from EC2.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ObservedRoute {
    /// EC2 reports the route as active. Holds `None` if the target is not a network interface.
    Active(Option<EniId>),
    /// The entry exists, but its target is gone.
    Blackhole(Option<EniId>),
    /// The table has no such entry, or the Elastic IP is not associated.
    Missing,
}

/// The state of all managed routes, from a single read of EC2.
pub type ObservedRouteMap = BTreeMap<RouteKey, ObservedRoute>;

/// The result of HAProxy's checks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Health {
    Healthy,
    /// Holds a human-readable reason.
    Unhealthy(String),
    /// The health is unknown, for the given reason. This state never causes an owner to hand over.
    Unknown(String),
    /// HAProxy has not answered on its socket since vipd started. It has not started, it is frozen, the socket is full, or
    /// the path is wrong. This state is shown to users as unknown. An owner in this state hands over if another member is
    /// known to be healthy.
    Absent(String),
    /// No check is configured, so the member always counts as healthy.
    #[default]
    NotChecked,
}

impl Health {
    pub fn is_unhealthy(&self) -> bool {
        matches!(self, Health::Unhealthy(_))
    }

    /// Returns true if the checks cannot tell whether HAProxy is healthy.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Health::Unknown(_) | Health::Absent(_))
    }
}

/// Which members serve clients (`vip.routing`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, strum::IntoStaticStr, strum::EnumString)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum RoutingMode {
    /// Every route leads to the owner.
    #[default]
    Single,
    /// Each route table leads to a member in its own zone, and the Elastic IPs are spread over the members.
    Zonal,
}

/// How an owner without a quorum treats its address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuorumLossPolicy {
    /// The owner keeps the address and makes no EC2 calls.
    Hold,
    /// The owner removes the address one election timeout after its lease expires. The routes are left unchanged.
    Release,
}

/// What to do when a member's service port is unreachable from all other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnreachablePortPolicy {
    /// The member counts as unhealthy, and loses its clients.
    Move,
    /// The problem is only reported, in `status` and in the metrics.
    Report,
    /// Nothing is probed.
    Off,
}

impl fmt::Display for QuorumLossPolicy {
    /// Formats the value as it is written in the configuration file.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Hold => "hold",
            Self::Release => "release",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vip_is_one_unicast_address() {
        for good in ["192.168.77.10/32", "fd00:77::10/128", "2001:db8::1/128"] {
            assert_eq!(good.parse::<Vip>().map(|v| v.to_string()), Ok(good.to_owned()));
        }
        for (bad, word) in [
            ("192.168.77.10", "not an overlay"),
            ("192.168.77.10/24", "host bits"),
            ("fd00:77::10/64", "host bits"),
            ("192.168.77.0/24", "is a network"),
            ("192.168.77.10/33", "not an overlay"),
            ("0.0.0.0/32", "unspecified"),
            ("224.0.0.9/32", "multicast"),
            ("127.0.0.1/32", "loopback"),
            ("169.254.1.1/32", "link-local"),
            ("255.255.255.255/32", "unicast"),
            ("fe80::1/128", "link-local"),
            ("fd00:ec2::254/128", "EC2"),
            ("::ffff:10.0.0.1/128", "mapped"),
            ("", "not an overlay"),
        ] {
            let error = bad.parse::<Vip>().expect_err(bad).to_string();
            assert!(error.contains(word), "{bad}: {error}");
        }
    }

    #[test]
    fn names_and_ids_are_checked() {
        assert!("az-a".parse::<Name>().is_ok());
        for bad in ["", "-a", "A", "a_b", "a b", &"x".repeat(64)] {
            assert!(bad.parse::<Name>().is_err(), "{bad}");
        }
        assert!("rtb-0a1b".parse::<RouteTableId>().is_ok());
        assert!("eni-0a1b".parse::<RouteTableId>().is_err());
        assert!("eni-".parse::<EniId>().is_err());
    }
}
