//! What a seed does to the group, and what vipd promises clients meanwhile. Nothing here does IO.

use std::fmt;
use std::time::Duration;

use fastrand::Rng;

/// The most faults that overlap.
const FAULTS_MAX: usize = 3;
/// The longest failover that the README allows when troubles coincide.
const RECOVERY_LIMIT: Duration = Duration::from_secs(50);
/// The same for a single trouble: a closed port, late routes, and the time for which clients are watched.
const PLAIN_RECOVERY_LIMIT: Duration = Duration::from_secs(20);
/// An Elastic IP stays if its vipd is away for up to 30 seconds. The rest of an episode takes up to ten of them.
const ATTENDED_HOLD_MAX: Duration = Duration::from_secs(20);

/// One kind of trouble.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    VipdKilled,
    VipdFrozen,
    VipdStopped,
    HaproxyKilled,
    HaproxyFrozen,
    PortClosed,
    HostStalls,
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

/// What a fault takes hold of. Two faults of one episode never take the same part of one member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Vipd,
    Haproxy,
    Link,
    Orders,
}

impl Kind {
    const ALL: [Self; 21] = [
        Self::VipdKilled,
        Self::VipdFrozen,
        Self::VipdStopped,
        Self::HaproxyKilled,
        Self::HaproxyFrozen,
        Self::PortClosed,
        Self::HostStalls,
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

    /// Whether the clients of `address` must not notice it. It leaves every HAProxy and every path of the clients alone.
    pub fn is_harmless(self, address: Address) -> bool {
        match self {
            Self::SpotNotice | Self::Drain | Self::Transfer => address == Address::Overlay,
            Self::VipdKilled | Self::VipdFrozen | Self::VipdStopped | Self::CutFromEc2 => true,
            _ => self.parts().is_empty(),
        }
    }

    /// Empty for a fault of EC2, which concerns every member.
    fn parts(self) -> &'static [Part] {
        match self {
            Self::VipdKilled | Self::VipdFrozen | Self::VipdStopped => &[Part::Vipd],
            Self::HaproxyKilled | Self::HaproxyFrozen | Self::PortClosed => &[Part::Haproxy],
            Self::HostStalls => &[Part::Vipd, Part::Haproxy],
            Self::HostCrashes | Self::HostShutsDown => &[Part::Vipd, Part::Haproxy, Part::Link],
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

    fn takes_a_vote(self) -> bool {
        self.parts().contains(&Part::Vipd) || matches!(self, Self::ZoneCutOff | Self::CutFromMembers)
    }

    fn stops_ec2(self) -> bool {
        matches!(self, Self::Ec2Throttles | Self::Ec2Fails | Self::Ec2Hangs)
    }

    fn spoils_a_target(self) -> bool {
        !self.parts().is_empty() && !matches!(self, Self::SpotNotice | Self::Transfer)
    }
}

/// One fault of an episode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: Kind,
    /// The member, counted from the owner at the start of the episode. So a replay does not depend on an election.
    pub seat: usize,
    /// When it begins, from the start of the episode.
    pub at: Duration,
    /// How long it lasts. `None` means until the clients have been judged.
    pub lasts: Option<Duration>,
}

impl Fault {
    fn draw(rng: &mut Rng, kinds: &[Kind], members: usize) -> Self {
        let kind = kinds[rng.usize(..kinds.len())];
        // Half of the faults hit the owner.
        let seat = if rng.bool() || kind == Kind::Transfer { 0 } else { rng.usize(1..members) };
        let at = Duration::from_millis(rng.u64(..3_000));
        // An undrain needs a majority, so it waits until the other faults have ended.
        let ends_early = rng.bool() && kind != Kind::Drain;
        Self { kind, seat, at, lasts: ends_early.then(|| Duration::from_millis(rng.u64(100..4_000))) }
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
        let lasts = self.lasts.filter(|_| self.kind != Kind::Transfer);
        lasts.map_or(Ok(()), |lasts| write!(f, " for {:.1} s", lasts.as_secs_f64()))
    }
}

/// Faults that overlap. The group is steady before them, and has to be steady again afterwards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Episode {
    /// In the order in which they begin.
    pub faults: Vec<Fault>,
    /// The least time for which the lasting faults stay after the last change.
    pub hold: Duration,
    members: usize,
}

impl Episode {
    /// An episode depends only on the arguments, so each one can be replayed alone. `members` must be at least 2.
    pub fn draw(seed: u64, number: u64, members: usize) -> Self {
        let mut rng = Rng::with_seed(Rng::with_seed(seed).u64(..) ^ number).fork();
        let mut kinds = Kind::ALL.to_vec();
        if rng.bool() {
            kinds.retain(|kind| kind.is_harmless(Address::Overlay));
        }
        let mut faults: Vec<Fault> = Vec::new();
        for _ in 0..rng.usize(2..=FAULTS_MAX) {
            let fault = Fault::draw(&mut rng, &kinds, members);
            if !faults.iter().any(|other| other.clashes_with(&fault)) {
                faults.push(fault);
            }
        }
        faults.sort_by_key(|fault| fault.at);
        Self { faults, hold: Duration::from_millis(rng.u64(2_000..8_000)), members }
    }

    pub fn is_harmless(&self, address: Address) -> bool {
        let is_unattended =
            self.hold > ATTENDED_HOLD_MAX && self.lasting().any(|fault| fault.kind.takes_a_vote());
        self.faults.iter().all(|fault| fault.kind.is_harmless(address))
            && !(address == Address::Elastic && is_unattended)
    }

    /// Whether no fault hits the owner or costs it the majority.
    pub fn spares_the_owner(&self) -> bool {
        let lost_votes = self.faults.iter().filter(|fault| fault.kind.takes_a_vote()).count();
        lost_votes * 2 < self.members
            && self.faults.iter().all(|fault| fault.seat != 0 || fault.kind.parts().is_empty())
    }

    pub fn lasting(&self) -> impl Iterator<Item = &Fault> {
        self.faults.iter().filter(|fault| fault.lasts.is_none())
    }

    /// Whether clients have to be served while the lasting faults are in force: there is a majority, EC2 works, and one
    /// member has no fault.
    pub fn allows_service(&self) -> bool {
        let is_free_of = |seat, is_bad: fn(Kind) -> bool| {
            !self.lasting().any(|fault| fault.seat == seat && is_bad(fault.kind))
        };
        let voters = (0..self.members).filter(|seat| is_free_of(*seat, Kind::takes_a_vote)).count();
        let has_target = (0..self.members).any(|seat| is_free_of(seat, Kind::spoils_a_target));
        let works_ec2 = !self.lasting().any(|fault| fault.kind.stops_ec2());
        voters * 2 > self.members && has_target && works_ec2 && !self.hides_a_closed_port()
    }

    /// How long clients may wait once they can be served.
    pub fn recovery_limit(&self) -> Duration {
        let troubles =
            self.faults.iter().filter(|fault| fault.kind.spoils_a_target() || fault.kind.stops_ec2());
        if troubles.count() > 1 { RECOVERY_LIMIT } else { PLAIN_RECOVERY_LIMIT }
    }

    pub fn keeps_a_port_closed(&self) -> bool {
        self.lasting().any(|fault| fault.kind == Kind::PortClosed)
    }

    /// A closed port is noticed only by two observers that reach it on another member (docs/HEALTH.md).
    fn hides_a_closed_port(&self) -> bool {
        self.keeps_a_port_closed()
            && self.faults.iter().filter(|fault| fault.kind.spoils_a_target()).count() > 1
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
    fn a_seed_draws_every_kind_and_the_same_each_time() {
        let draw = |seed| (0..200).map(|number| Episode::draw(seed, number, 3)).collect::<Vec<_>>();
        assert!(draw(1) == draw(1) && draw(1) != draw(2));
        let faults: Vec<Fault> = draw(1).into_iter().flat_map(|episode| episode.faults).collect();
        assert!(Kind::ALL.iter().all(|kind| faults.iter().any(|fault| fault.kind == *kind)));
    }

    #[test]
    fn service_needs_a_majority_ec2_and_a_target() {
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
