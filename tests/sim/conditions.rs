//! What a group is like, and what goes on to be wrong when the faults have ended: drawn from the seed.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use vipd_model::{OnUnreachable, Routing};

use crate::budget::{Faults, Part};
use crate::chaos::{Act, Schedule};
use crate::disk::Unsaved;
use crate::elastic::ELASTIC_IPS;
use crate::gray::Scenario;
use crate::layout::Layout;
use crate::seat::{TABLES, VIPS};

/// What kind of group it is, for the whole of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Setup {
    pub founders: usize,
    /// The last of the founders.
    pub witnesses: usize,
    pub vips: usize,
    /// `vip.lifetime_s`.
    pub lifetime_s: u32,
    /// The member with the highest priority. With one, `policy.failback` is on.
    pub preferred: Option<usize>,
    /// `vip.routing` at the start.
    pub routing: Routing,
    /// Whether operators change the routing while the faults happen.
    pub changes_routing: bool,
    pub layout: Layout,
    /// `policy.min_hold_s`.
    pub min_hold_s: u32,
    pub elastic_ips: usize,
    /// The member that has a foreign Elastic IP on its first secondary address.
    pub occupied: Option<usize>,
    /// `policy.on_unreachable`.
    pub on_unreachable: OnUnreachable,
    /// Whether `health.service_ports` names both ports, even where HAProxy binds only the first.
    pub names_ports: bool,
}

impl Setup {
    /// One VIP without a lifetime, and everybody may own.
    pub fn plain(founders: usize) -> Self {
        Self {
            founders,
            witnesses: 0,
            vips: 1,
            lifetime_s: 0,
            preferred: None,
            routing: Routing::Single,
            changes_routing: false,
            layout: Layout::OneEach,
            min_hold_s: 10,
            elastic_ips: 0,
            occupied: None,
            on_unreachable: OnUnreachable::Move,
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

/// What outlasts the faults: it is there until the clients were seen to be served all the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trouble {
    /// EC2 lets that member change no route of that table, and says so to a DryRun too.
    Denied {
        table: usize,
        seat: usize,
    },
    WithoutEc2 {
        seat: usize,
    },
    /// Its kernel sets no IPv6 address.
    Ipv6Off {
        seat: usize,
    },
    /// No request reaches that member. What it asks is answered.
    ClosedPort {
        seat: usize,
    },
    /// Its HAProxy serves, and its vipd cannot tell.
    UnknownHealth {
        seat: usize,
    },
    /// The route tables fill so many pages that to read all takes longer than three attempts.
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

    /// A member that hears nothing acknowledges nothing.
    fn costs_a_voter(&self) -> bool {
        matches!(self, Trouble::ClosedPort { .. })
    }

    /// Whether it begins when the other faults have ended, and all members vote.
    pub fn begins_late(&self) -> bool {
        self.costs_a_voter() || matches!(self, Trouble::UnknownHealth { .. })
    }
}

/// How the owner is lost to the clients as the last of all faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LastFault {
    None,
    /// Its HAProxy.
    Haproxy,
    /// Its host.
    Power,
    /// Its vipd, for good.
    Daemon,
    /// Its vipd and its HAProxy stand still, and its kernel goes on.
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

/// What is wrong in one run, and for how long that is known before the last fault.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Conditions {
    pub setup: Setup,
    pub troubles: Vec<Trouble>,
    pub known_for: Duration,
    pub last: LastFault,
    /// The disk of that member is copied while there are faults, and the copy is put back when all is well.
    pub restored: Option<usize>,
    /// It begins when the group has healed.
    pub gray: Option<Scenario>,
}

/// Every member has asked EC2 about each of three tables by then: it asks about one a minute.
pub const ALL_KNOWN: Duration = Duration::from_secs(200);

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

    /// Those of one of many seeds. Most have none.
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
        // Members that come and go may be the only ones that could own.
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

    /// Gives zonal routing to a third of the groups, and Elastic IPs to a sixth. The other draws of the seed stay as they are.
    pub fn draw_routing(&mut self, seed: u64, newcomers: usize) {
        let rng = &mut SmallRng::seed_from_u64(seed ^ 0x7a6f_6e65);
        let setup = &mut self.setup;
        if rng.random_range(0..3) == 0 {
            setup.layout = Layout::ALL[rng.random_range(0..Layout::ALL.len())];
            setup.changes_routing = rng.random_range(0..4) == 0;
            if !setup.changes_routing || rng.random() {
                setup.routing = Routing::Zonal;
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
        // Two members have to be left that can serve.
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
            // To everybody.
            1 => {
                let all = (0..self.setup.founders).map(|seat| Trouble::Denied { table, seat });
                self.troubles.extend(all);
            }
            // To each member another table, or one less.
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
            // With one more lost, three would have no quorum.
            6 if !self.troubles.iter().any(Trouble::costs_a_voter) => {
                self.troubles.push(Trouble::ClosedPort { seat });
                if self.last == LastFault::Power && self.setup.founders < 5 {
                    self.last = LastFault::Haproxy;
                }
            }
            _ => self.troubles.push(Trouble::ManyPages),
        }
        // A denial matters most to those who know of it, and that takes long. `known_denials_hold` has more such runs.
        if self.has_denial() && rng.random_range(0..24) == 0 {
            self.known_for = ALL_KNOWN;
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

    /// The troubles begin one after the other while there are faults.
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
                routing = if routing == Routing::Single { Routing::Zonal } else { Routing::Single };
                schedule.add(at, Act::Routing(routing));
            }
        }
        // Only where an address expires does a lost quorum come to more than a cut.
        if self.setup.lifetime_s > 0 {
            let at = from + (to - from) * rng.random_range(0..500) / 1_000;
            let unsaved = if rng.random_range(0..2) == 0 { Unsaved::Lost } else { Unsaved::Kept };
            schedule.add(at, Act::CrashOthers { unsaved, down: Duration::from_secs(6) });
        }
    }
}
