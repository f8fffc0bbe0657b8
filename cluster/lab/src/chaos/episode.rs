//! Draws an episode's faults from a seed, and decides what vipd promises clients during them. This module does no IO.

use std::fmt;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};

/// The maximum number of faults in one episode.
const FAULTS_MAX: usize = 3;
/// The longest acceptable failover when several faults overlap.
const RECOVERY_LIMIT: Duration = Duration::from_secs(50);
/// The longest acceptable failover after a single fault. It covers a closed port, late routes, and the window in which
/// clients must be served.
const SINGLE_FAULT_RECOVERY_LIMIT: Duration = Duration::from_secs(20);
/// The longest hold after which an Elastic IP is sure to stay. vipd tolerates a silent vipd on the Elastic IP's host
/// for 30 s, and the rest of an episode takes up to 10 s.
const ATTENDED_HOLD_MAX: Duration = Duration::from_secs(20);
/// The longest pause of a whole host that costs no connection.
const PAUSE_MAX_MS: u64 = 1_500;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    VipdKilled,
    VipdFrozen,
    VipdStopped,
    HaproxyKilled,
    HaproxyFrozen,
    PortClosed,
    HostStalls,
    HostPauses,
    HostCrashes,
    HostShutsDown,
    ZoneCutOff,
    CutFromMembers,
    CutFromEc2,
    SpotNotice,
    Drain,
    Transfer,
    Ec2Throttles,
    Ec2Fails,
    Ec2Hangs,
    Ec2Slow,
    StaleReads,
    LateRoutes,
}

/// The kind of address that a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Address {
    Overlay,
    Elastic,
}

/// The part of a member that a fault affects. Two faults of one episode never affect the same part of the same member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Vipd,
    Haproxy,
    Link,
    Orders,
}

impl Kind {
    const ALL: [Self; 22] = [
        Self::VipdKilled,
        Self::VipdFrozen,
        Self::VipdStopped,
        Self::HaproxyKilled,
        Self::HaproxyFrozen,
        Self::PortClosed,
        Self::HostStalls,
        Self::HostPauses,
        Self::HostCrashes,
        Self::HostShutsDown,
        Self::ZoneCutOff,
        Self::CutFromMembers,
        Self::CutFromEc2,
        Self::SpotNotice,
        Self::Drain,
        Self::Transfer,
        Self::Ec2Throttles,
        Self::Ec2Fails,
        Self::Ec2Hangs,
        Self::Ec2Slow,
        Self::StaleReads,
        Self::LateRoutes,
    ];

    /// Returns true if the clients of `address` must not notice this fault, because it affects neither an HAProxy nor
    /// the clients' paths.
    pub fn is_harmless(self, address: Address) -> bool {
        match self {
            Self::SpotNotice | Self::Drain | Self::Transfer => address == Address::Overlay,
            Self::VipdKilled | Self::VipdFrozen | Self::VipdStopped | Self::CutFromEc2 => true,
            _ => self.parts().is_empty(),
        }
    }

    /// Returns true if the open connections to `address` must survive this fault. A pause only delays them.
    fn keeps_connections(self, address: Address) -> bool {
        self == Self::HostPauses || self.is_harmless(address)
    }

    /// Returns the affected parts of the member. A fault of EC2 has none, because it is not tied to one member.
    fn parts(self) -> &'static [Part] {
        match self {
            Self::VipdKilled | Self::VipdFrozen | Self::VipdStopped => &[Part::Vipd],
            Self::HaproxyKilled | Self::HaproxyFrozen | Self::PortClosed => &[Part::Haproxy],
            Self::HostStalls => &[Part::Vipd, Part::Haproxy],
            Self::HostPauses | Self::HostCrashes | Self::HostShutsDown => {
                &[Part::Vipd, Part::Haproxy, Part::Link]
            }
            Self::ZoneCutOff | Self::CutFromMembers | Self::CutFromEc2 => &[Part::Link],
            Self::SpotNotice | Self::Drain | Self::Transfer => &[Part::Orders],
            Self::Ec2Throttles
            | Self::Ec2Fails
            | Self::Ec2Hangs
            | Self::Ec2Slow
            | Self::StaleReads
            | Self::LateRoutes => &[],
        }
    }

    fn costs_a_vote(self) -> bool {
        self.parts().contains(&Part::Vipd) || matches!(self, Self::ZoneCutOff | Self::CutFromMembers)
    }

    fn stops_ec2(self) -> bool {
        matches!(self, Self::Ec2Throttles | Self::Ec2Fails | Self::Ec2Hangs)
    }

    fn disqualifies_member(self) -> bool {
        !self.parts().is_empty() && !matches!(self, Self::SpotNotice | Self::Transfer)
    }
}

/// One fault of an episode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: Kind,
    /// The member's position, counted from the episode's first owner (0). So a replay does not depend on who wins an
    /// election.
    pub seat: usize,
    /// The time from the start of the episode until the fault begins.
    pub at: Duration,
    /// The fault's duration. `None` marks a lasting fault, which stays until the clients have been checked.
    pub lasts: Option<Duration>,
}

impl Fault {
    fn draw(rng: &mut Xoshiro256PlusPlus, kinds: &[Kind], members: usize) -> Self {
        let kind = kinds[rng.random_range(0..kinds.len())];
        // Half of the faults hit the owner.
        let seat =
            if rng.random_bool(0.5) || kind == Kind::Transfer { 0 } else { rng.random_range(1..members) };
        let at = Duration::from_millis(rng.random_range(0..3_000));
        if kind == Kind::HostPauses {
            return Self {
                kind,
                seat,
                at,
                lasts: Some(Duration::from_millis(rng.random_range(300..=PAUSE_MAX_MS))),
            };
        }
        // A drain never ends early, because the undrain needs a majority, which the other faults may have broken.
        let ends_early = rng.random_bool(0.5) && kind != Kind::Drain;
        Self {
            kind,
            seat,
            at,
            lasts: ends_early.then(|| Duration::from_millis(rng.random_range(100..4_000))),
        }
    }

    fn clashes_with(&self, other: &Self) -> bool {
        let (own, others) = (self.kind.parts(), other.kind.parts());
        let shares_a_part = self.seat == other.seat && own.iter().any(|part| others.contains(part));
        shares_a_part || (own.is_empty() && self.kind == other.kind)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.kind)?;
        match self.seat {
            _ if self.kind.parts().is_empty() => {}
            0 => write!(f, " (owner)")?,
            seat => write!(f, " (follower {seat})")?,
        }
        write!(f, " at {:.1} s", self.at.as_secs_f64())?;
        if let Some(lasts) = self.lasts
            && self.kind != Kind::Transfer
        {
            write!(f, " for {:.1} s", lasts.as_secs_f64())?;
        }
        Ok(())
    }
}

/// A set of overlapping faults. The group is steady before them, and must become steady again afterwards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Episode {
    /// The faults, sorted by their start.
    pub faults: Vec<Fault>,
    /// How long the lasting faults stay at least, after the last fault has begun or ended.
    pub hold: Duration,
    members: usize,
}

impl Episode {
    /// Draws an episode. It depends only on the arguments, so it can be replayed on its own. `members` must be at least
    /// 2.
    pub fn draw(seed: u64, number: u64, members: usize) -> Self {
        // Unlike `SmallRng`, a named generator draws the same numbers on every platform.
        let base: u64 = Xoshiro256PlusPlus::seed_from_u64(seed).random();
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(base ^ number);
        let mut kinds = Kind::ALL.to_vec();
        if rng.random_bool(0.5) {
            kinds.retain(|kind| kind.keeps_connections(Address::Overlay));
        }
        let mut faults: Vec<Fault> = Vec::new();
        for _ in 0..rng.random_range(2..=FAULTS_MAX) {
            let fault = Fault::draw(&mut rng, &kinds, members);
            if !faults.iter().any(|other| other.clashes_with(&fault)) {
                faults.push(fault);
            }
        }
        faults.sort_by_key(|fault| fault.at);
        Self { faults, hold: Duration::from_millis(rng.random_range(2_000..8_000)), members }
    }

    /// Returns true if no request to `address` may fail.
    pub fn is_harmless(&self, address: Address) -> bool {
        self.keeps_connections(address) && self.faults.iter().all(|fault| fault.kind.is_harmless(address))
    }

    /// Returns true if no open connection to `address` may be lost.
    pub fn keeps_connections(&self, address: Address) -> bool {
        let is_unattended =
            self.hold > ATTENDED_HOLD_MAX && self.lasting().any(|fault| fault.kind.costs_a_vote());
        self.faults.iter().all(|fault| fault.kind.keeps_connections(address))
            && !(address == Address::Elastic && is_unattended)
    }

    /// Returns true if a fault of this `kind` may leave its host without any sign. A silent vipd alone does not, because
    /// HAProxy still answers. A second fault can hide that answer.
    pub fn may_silence_host(&self, kind: Kind) -> bool {
        kind.costs_a_vote()
            && !(kind.is_harmless(Address::Overlay) && self.keeps_connections(Address::Overlay))
    }

    /// Returns true if no fault hits the owner, and the owner keeps its majority.
    pub fn spares_the_owner(&self) -> bool {
        let lost_votes = self.faults.iter().filter(|fault| fault.kind.costs_a_vote()).count();
        lost_votes * 2 < self.members
            && self.faults.iter().all(|fault| fault.seat != 0 || fault.kind.parts().is_empty())
    }

    pub fn lasting(&self) -> impl Iterator<Item = &Fault> {
        self.faults.iter().filter(|fault| fault.lasts.is_none())
    }

    /// Returns true if clients must be served despite the lasting faults. That requires a majority, a working EC2, and
    /// a member that can take the clients.
    pub fn allows_service(&self) -> bool {
        let is_free_of = |seat, is_bad: fn(Kind) -> bool| {
            !self.lasting().any(|fault| fault.seat == seat && is_bad(fault.kind))
        };
        let voters = (0..self.members).filter(|seat| is_free_of(*seat, Kind::costs_a_vote)).count();
        let has_target = (0..self.members).any(|seat| is_free_of(seat, Kind::disqualifies_member));
        let ec2_works = !self.lasting().any(|fault| fault.kind.stops_ec2());
        voters * 2 > self.members && has_target && ec2_works && !self.hides_a_closed_port()
    }

    /// Returns how long vipd may take to restore service once that is possible.
    pub fn recovery_limit(&self) -> Duration {
        let disruptions =
            self.faults.iter().filter(|fault| fault.kind.disqualifies_member() || fault.kind.stops_ec2());
        if disruptions.count() > 1 { RECOVERY_LIMIT } else { SINGLE_FAULT_RECOVERY_LIMIT }
    }

    pub fn keeps_a_port_closed(&self) -> bool {
        self.lasting().any(|fault| fault.kind == Kind::PortClosed)
    }

    /// Returns true if another fault may keep vipd from detecting a closed port. Detection needs two observers that
    /// reach the port on another member (docs/HAPROXY.md).
    fn hides_a_closed_port(&self) -> bool {
        self.keeps_a_port_closed()
            && self.faults.iter().filter(|fault| fault.kind.disqualifies_member()).count() > 1
    }
}

impl fmt::Display for Episode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.faults.iter().map(Fault::to_string).collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_are_repeatable_and_cover_every_kind() {
        let draw = |seed| (0..200).map(|number| Episode::draw(seed, number, 3)).collect::<Vec<_>>();
        assert!(draw(1) == draw(1) && draw(1) != draw(2));
        let faults: Vec<Fault> = draw(1).into_iter().flat_map(|episode| episode.faults).collect();
        assert!(Kind::ALL.iter().all(|kind| faults.iter().any(|fault| fault.kind == *kind)));
    }

    #[test]
    fn a_pause_may_cost_requests_but_no_connection() {
        let episode = |kinds: &[Kind]| {
            let fault = |&kind| Fault { kind, seat: 0, at: Duration::ZERO, lasts: Some(Duration::ZERO) };
            Episode { faults: kinds.iter().map(fault).collect(), hold: Duration::ZERO, members: 3 }
        };
        for address in [Address::Overlay, Address::Elastic] {
            let pause = episode(&[Kind::HostPauses, Kind::Ec2Slow]);
            assert!(pause.keeps_connections(address) && !pause.is_harmless(address));
            assert!(!episode(&[Kind::HostPauses, Kind::HaproxyKilled]).keeps_connections(address));
        }
        let pause = episode(&[Kind::HostPauses, Kind::VipdFrozen]);
        assert!(pause.may_silence_host(Kind::HostPauses) && !pause.may_silence_host(Kind::VipdFrozen));
        assert!(episode(&[Kind::VipdFrozen, Kind::HaproxyFrozen]).may_silence_host(Kind::VipdFrozen));
    }

    #[test]
    fn service_needs_majority_ec2_and_target() {
        use Kind::*;
        for (lasting, expected) in [
            (&[(HostCrashes, 0), (Ec2Slow, 0), (SpotNotice, 1)][..], true),
            (&[(HaproxyKilled, 0), (VipdKilled, 1)], true),
            (&[(PortClosed, 0), (LateRoutes, 0)], true),
            (&[(HostCrashes, 0), (VipdFrozen, 1)], false),
            (&[(HostCrashes, 0), (Ec2Hangs, 0)], false),
            (&[(HaproxyKilled, 0), (Drain, 1), (CutFromEc2, 2)], false),
            (&[(PortClosed, 0), (VipdKilled, 1)], false),
        ] {
            let fault = |&(kind, seat)| Fault { kind, seat, at: Duration::ZERO, lasts: None };
            let episode =
                Episode { faults: lasting.iter().map(fault).collect(), hold: Duration::ZERO, members: 3 };
            assert_eq!(episode.allows_service(), expected, "{episode}");
        }
    }
}
