//! The labs of the form `zones`, and the steps that each of them takes in order.

use std::fmt;
use std::time::Duration;

use serde::Serialize;
use vip_lab::spec::Routing;

use crate::plan::LAB_UP;

/// The state of EC2 during all steps of a lab.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ec2 {
    /// It answers late, and routes take effect late.
    Slow,
    /// It neither executes nor answers a call.
    Down,
}

/// One event, which the clients of all zones watch. A step that ends a fault concerns the member of the step before.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    Rest,
    DrainLeader,
    DrainFollower,
    Undrain,
    KillHaproxy,
    StartHaproxy,
    CutFollower,
    CutLeader,
    ReconnectFollower,
    ReconnectLeader,
    ToSingle,
    ToZonal,
}

impl Step {
    pub fn label(self) -> &'static str {
        match self {
            Self::Rest => "at rest",
            Self::DrainLeader => "leader drained",
            Self::DrainFollower => "follower drained",
            Self::Undrain => "it is undrained",
            Self::KillHaproxy => "follower's HAProxy killed",
            Self::StartHaproxy => "its HAProxy returns",
            Self::CutFollower => "follower's host lost",
            Self::CutLeader => "leader's host lost",
            Self::ReconnectFollower | Self::ReconnectLeader => "its host returns",
            Self::ToSingle => "change to single routing",
            Self::ToZonal => "change to zonal routing",
        }
    }

    /// Whether the step ends the member's service, and with it the connections that the member has.
    pub fn is_fault(self) -> bool {
        matches!(self, Self::KillHaproxy | Self::CutFollower | Self::CutLeader)
    }

    pub fn is_reconnection(self) -> bool {
        matches!(self, Self::ReconnectFollower | Self::ReconnectLeader)
    }

    pub fn takes_tables_away(self) -> bool {
        self.is_fault() || matches!(self, Self::DrainLeader | Self::DrainFollower)
    }
}

/// A lab's routing at its start, its EC2, and its steps.
#[derive(Clone, Copy, Debug)]
pub struct Script {
    pub routing: Routing,
    pub ec2: Ec2,
    pub steps: &'static [Step],
}

/// No member fails twice in one lab, because vipd would then wait longer before it returns the member's tables.
pub const SCRIPTS: [Script; 3] = [
    Script {
        routing: Routing::Zonal,
        ec2: Ec2::Slow,
        steps: &[
            Step::Rest,
            Step::DrainLeader,
            Step::Undrain,
            Step::KillHaproxy,
            Step::StartHaproxy,
            Step::CutFollower,
            Step::ReconnectFollower,
            Step::ToSingle,
            Step::ToZonal,
            Step::CutLeader,
        ],
    },
    Script { routing: Routing::Single, ec2: Ec2::Slow, steps: &[Step::Rest, Step::CutLeader] },
    Script {
        routing: Routing::Zonal,
        ec2: Ec2::Down,
        steps: &[
            Step::Rest,
            Step::DrainFollower,
            Step::Undrain,
            Step::KillHaproxy,
            Step::StartHaproxy,
            Step::CutFollower,
            Step::ReconnectFollower,
            Step::CutLeader,
            Step::ReconnectLeader,
            // These come last, because vipd cannot read the tables' zones again while EC2 is down.
            Step::ToSingle,
            Step::ToZonal,
        ],
    },
];

impl Script {
    /// How long one run takes, for the estimate.
    pub fn takes(&self) -> Duration {
        let step = Duration::from_secs(if self.ec2 == Ec2::Slow { 6 } else { 3 });
        LAB_UP + self.steps.iter().map(|_| step).sum::<Duration>()
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ec2 = if self.ec2 == Ec2::Slow { "slow" } else { "down" };
        write!(f, "{} routing, EC2 {ec2}", word(self.routing))
    }
}

/// The value of `vip.routing`.
pub fn word(routing: Routing) -> &'static str {
    match routing {
        Routing::Single => "single",
        Routing::Zonal => "zonal",
    }
}
