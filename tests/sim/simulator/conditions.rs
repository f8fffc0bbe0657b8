//! Draws a group's setup and its lasting troubles from the seed. Lasting troubles remain when the other faults have
//! ended.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use vipd_model::{RoutingMode, UnreachablePortPolicy};

use crate::checks::budget::{Faults, Part};
use crate::simulator::chaos::{Act, Schedule};
use crate::simulator::disk::Unsaved;
use crate::simulator::elastic_ips::ELASTIC_IPS;
use crate::simulator::gray::Scenario;
use crate::simulator::layout::Layout;
use crate::simulator::member::{TABLES, VIPS};

/// The configuration of the group in one run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Setup {
    pub founders: usize,
    /// The number of witnesses. They are the last of the founders.
    pub witnesses: usize,
    pub vips: usize,
    /// `vip.lifetime_s`.
    pub lifetime_s: u32,
    /// The member with the highest priority. If it is set, `policy.failback` is on.
    pub preferred: Option<usize>,
    /// `vip.routing` at the start.
    pub routing: RoutingMode,
    /// Whether operators change the routing while the faults happen.
    pub changes_routing: bool,
    pub layout: Layout,
    /// `policy.min_hold_s`.
    pub min_hold_s: u32,
    pub elastic_ips: usize,
    /// The member that has a foreign Elastic IP on its first secondary address.
    pub occupied: Option<usize>,
    /// `policy.on_unreachable`.
    pub on_unreachable: UnreachablePortPolicy,
    /// Whether `health.service_ports` names both ports, even where HAProxy binds only the first.
    pub names_ports: bool,
}

impl Setup {
    /// A group with single routing, no witness, and one VIP whose address does not expire.
    pub fn plain(founders: usize) -> Self {
        Self {
            founders,
            witnesses: 0,
            vips: 1,
            lifetime_s: 0,
            preferred: None,
            routing: RoutingMode::Single,
            changes_routing: false,
            layout: Layout::OneEach,
            min_hold_s: 10,
            elastic_ips: 0,
            occupied: None,
            on_unreachable: UnreachablePortPolicy::Move,
            names_ports: false,
        }
    }

    pub fn vips(&self) -> &'static [&'static str] {
        &VIPS[..self.vips]
    }

    /// A group with Elastic IPs alone has no tables.
    pub fn tables(&self) -> &'static [&'static str] {
        if self.vips == 0 { &[] } else { &TABLES }
    }

    pub fn elastic_ips(&self) -> &'static [&'static str] {
        &ELASTIC_IPS[..self.elastic_ips]
    }

    pub fn may_serve(&self, seat: usize) -> bool {
        !self.is_witness(seat) && self.occupied != Some(seat)
    }

    pub fn is_witness(&self, seat: usize) -> bool {
        (self.founders - self.witnesses..self.founders).contains(&seat)
    }

    pub fn lifetime(&self) -> Option<Duration> {
        (self.lifetime_s > 0).then(|| Duration::from_secs(self.lifetime_s.into()))
    }
}

/// A lasting trouble. It outlasts the other faults, and ends only after the run has checked that clients are served.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trouble {
    /// EC2 denies the member any change to the table, and a DryRun reports the denial too.
    Denied {
        table: usize,
        seat: usize,
    },
    WithoutEc2 {
        seat: usize,
    },
    /// The member's kernel refuses IPv6 addresses.
    Ipv6Off {
        seat: usize,
    },
    /// No request reaches the member, but its own requests get responses.
    ClosedPort {
        seat: usize,
    },
    /// The member's HAProxy works, but its vipd cannot check that.
    UnknownHealth {
        seat: usize,
    },
    /// The route tables fill so many pages that reading them all takes longer than three attempt timeouts.
    ManyPages,
}

impl Trouble {
    fn part(&self) -> Part {
        match self {
            Trouble::Denied { table, .. } => {
                Part::Fault(["table 0 denied", "table 1 denied", "table 2 denied"][*table])
            }
            Trouble::WithoutEc2 { .. } => Part::Calls("no path to EC2"),
            Trouble::Ipv6Off { .. } => Part::Fault("IPv6 off"),
            Trouble::ClosedPort { .. } => Part::Fault("peer port closed"),
            Trouble::UnknownHealth { .. } => Part::Fault("health unknown"),
            Trouble::ManyPages => Part::Circumstance("reads of many pages"),
        }
    }

    /// A member with a closed peer port acknowledges no entries, so it does not count for a majority.
    fn costs_a_voter(&self) -> bool {
        matches!(self, Trouble::ClosedPort { .. })
    }

    /// Returns true if the trouble begins only when the other faults have ended and all members vote.
    pub fn begins_late(&self) -> bool {
        self.costs_a_voter() || matches!(self, Trouble::UnknownHealth { .. })
    }
}

/// The final fault of a run, which hits a member that serves clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LastFault {
    None,
    /// The member's HAProxy fails.
    Haproxy,
    /// The member's host loses power.
    Power,
    /// The member's vipd dies, and is not restarted.
    Daemon,
    /// The member's vipd and HAProxy freeze, but its kernel keeps running.
    Stall,
}

impl LastFault {
    pub fn part(self) -> Option<Part> {
        Some(Part::Fault(match self {
            Self::None => return None,
            Self::Haproxy => "HAProxy dies",
            Self::Power => "host lost",
            Self::Daemon => "vipd dies",
            Self::Stall => "host stalls",
        }))
    }
}

/// The setup and the lasting troubles of one run. The members get `known_for` to learn of the troubles before `last`
/// hits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Conditions {
    pub setup: Setup,
    pub troubles: Vec<Trouble>,
    pub known_for: Duration,
    pub last: LastFault,
    /// The member whose disk is backed up during the faults. The backup is restored when the group has healed.
    pub restored: Option<usize>,
    /// A gray failure, which begins when the group has healed.
    pub gray: Option<Scenario>,
}

/// The time in which every member has checked its permissions for three tables, at one table a minute.
pub const PERMISSIONS_KNOWN_AFTER: Duration = Duration::from_secs(200);

impl Conditions {
    pub fn none(founders: usize) -> Self {
        let setup = Setup::plain(founders);
        Self {
            setup,
            troubles: Vec::new(),
            known_for: Duration::ZERO,
            last: LastFault::None,
            restored: None,
            gray: None,
        }
    }

    /// Draws the conditions of an ordinary seed. Most seeds have no lasting trouble.
    pub fn of_seed(seed: u64, founders: usize, newcomers: usize) -> Self {
        let rng = &mut SmallRng::seed_from_u64(seed ^ 0x636f_6e64);
        let mut conditions = Self::none(founders);
        let setup = &mut conditions.setup;
        if rng.random_range(0..5) == 0 {
            setup.vips = rng.random_range(2..=VIPS.len());
        }
        if rng.random_range(0..5) == 0 {
            setup.lifetime_s = rng.random_range(2..=4);
        }
        if newcomers == 0 && seed % 30 == 5 {
            conditions.restored = Some(rng.random_range(0..founders));
        }
        // A group with membership changes gets no witness, because it might lose all members that could own the VIP.
        if newcomers == 0 && rng.random_range(0..6) == 0 {
            setup.witnesses = 1;
        }
        if newcomers > 0 {
            return conditions;
        }
        match rng.random_range(0..12) {
            0 | 1 => {}
            2..=4 => {
                if rng.random_range(0..6) == 0 {
                    setup.preferred = Some(rng.random_range(0..founders - setup.witnesses));
                }
                conditions.gray = Some(Scenario::draw(rng, setup));
                return conditions;
            }
            _ => return conditions,
        }
        conditions.last = [LastFault::None, LastFault::Haproxy, LastFault::Power][rng.random_range(0..3)];
        conditions.draw_troubles(rng);
        if rng.random_range(0..3) == 0 {
            conditions.draw_troubles(rng);
        }
        if rng.random_range(0..4) == 0 {
            let seat = rng.random_range(0..founders);
            conditions.troubles.push(Trouble::UnknownHealth { seat });
        }
        conditions
    }

    /// Gives zonal routing to a third of the groups, and Elastic IPs to a sixth. The other draws of the seed stay as
    /// they are.
    pub fn draw_routing(&mut self, seed: u64, newcomers: usize) {
        let rng = &mut SmallRng::seed_from_u64(seed ^ 0x7a6f_6e65);
        let setup = &mut self.setup;
        if rng.random_range(0..3) == 0 {
            setup.layout = Layout::ALL[rng.random_range(0..Layout::ALL.len())];
            setup.changes_routing = rng.random_range(0..4) == 0;
            if !setup.changes_routing || rng.random() {
                setup.routing = RoutingMode::Zonal;
            }
            // With a short hold, tables return while the faults still happen.
            if rng.random() {
                setup.min_hold_s = 3;
            }
        }
        if rng.random_range(0..6) > 0 {
            return;
        }
        setup.elastic_ips = rng.random_range(1..=ELASTIC_IPS.len());
        if setup.vips == 1 && rng.random() {
            setup.vips = 0;
        }
        // A foreign Elastic IP is allowed only if two other members can still serve.
        let has_spare =
            newcomers == 0 && setup.witnesses == 0 && self.troubles.is_empty() && self.gray.is_none();
        if has_spare && rng.random_range(0..3) == 0 {
            setup.occupied = Some(rng.random_range(0..setup.founders));
        }
    }

    fn draw_troubles(&mut self, rng: &mut SmallRng) {
        let (seat, table) = (rng.random_range(0..self.setup.founders), rng.random_range(0..TABLES.len()));
        match rng.random_range(0..8) {
            0 | 2 => self.troubles.push(Trouble::Denied { table, seat }),
            // The table is denied to all members.
            1 => {
                let all = (0..self.setup.founders).map(|seat| Trouble::Denied { table, seat });
                self.troubles.extend(all);
            }
            // Each member, or each but the first, is denied a different table.
            3 => {
                let first = rng.random_range(0..2);
                let some = (first..self.setup.founders)
                    .map(|seat| Trouble::Denied { table: (table + seat) % TABLES.len(), seat });
                self.troubles.extend(some);
            }
            4 => self.troubles.push(Trouble::WithoutEc2 { seat }),
            5 => {
                self.setup.vips = self.setup.vips.max(2);
                let everywhere = rng.random_range(0..2) == 0;
                let seats = if everywhere { 0..self.setup.founders } else { seat..seat + 1 };
                self.troubles.extend(seats.map(|seat| Trouble::Ipv6Off { seat }));
            }
            // A closed port costs a voter, so a group of three must not lose a host as well.
            6 if !self.troubles.iter().any(Trouble::costs_a_voter) => {
                self.troubles.push(Trouble::ClosedPort { seat });
                if self.last == LastFault::Power && self.setup.founders < 5 {
                    self.last = LastFault::Haproxy;
                }
            }
            _ => self.troubles.push(Trouble::ManyPages),
        }
        // Few seeds wait until the members know of a denial, because that is slow. `known_denials_hold` has more such
        // runs.
        if self.has_denial() && rng.random_range(0..24) == 0 {
            self.known_for = PERMISSIONS_KNOWN_AFTER;
        }
    }

    pub fn has_denial(&self) -> bool {
        self.troubles.iter().any(|t| matches!(t, Trouble::Denied { .. }))
    }

    /// The faults that last while the clients are judged, if the run has any.
    pub fn lasting_faults(&self) -> Option<Faults> {
        if let Some(scenario) = &self.gray {
            return Some(scenario.faults(self.setup.founders));
        }
        let parts = self.troubles.iter().map(Trouble::part).chain(self.last.part());
        (!self.troubles.is_empty()).then(|| Faults::count(parts, self.setup.founders))
    }

    /// Schedules the troubles, the disk backup and the routing changes at random times between `from` and `to`.
    pub fn begin(&self, rng: &mut SmallRng, from: Duration, to: Duration, schedule: &mut Schedule) {
        for trouble in self.troubles.iter().filter(|trouble| !trouble.begins_late()) {
            let at = from + (to - from) * rng.random_range(0..1_000) / 1_000;
            schedule.add(at, Act::Begin(*trouble));
        }
        if let Some(seat) = self.restored {
            let at = from + (to - from) * rng.random_range(0..1_000) / 1_000;
            schedule.add(at, Act::CopyDisk { seat });
        }
        if self.setup.changes_routing {
            let (mut at, mut routing) = (from, self.setup.routing);
            for _ in 0..rng.random_range(1..=3) {
                at += (to - at) * rng.random_range(0..700) / 1_000;
                routing =
                    if routing == RoutingMode::Single { RoutingMode::Zonal } else { RoutingMode::Single };
                schedule.add(at, Act::Routing(routing));
            }
        }
        // A lost quorum differs from a partition only if addresses expire, so only such groups get this fault.
        if self.setup.lifetime_s > 0 {
            let at = from + (to - from) * rng.random_range(0..500) / 1_000;
            let unsaved = if rng.random_range(0..2) == 0 { Unsaved::Lost } else { Unsaved::Kept };
            schedule.add(at, Act::CrashOthers { unsaved, down: Duration::from_secs(6) });
        }
    }
}
