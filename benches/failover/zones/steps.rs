//! The scripts for `zones`: the settings of each lab, and its steps in order.

use std::fmt;
use std::time::Duration;

use serde::Serialize;
use vip_lab::spec::Routing;

use crate::plan::LAB_START_TIME;

/// The state of EC2 during all steps of a lab.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ec2 {
    /// EC2 responds slowly, and routes take effect late.
    Slow,
    /// EC2 neither executes calls nor responds.
    Down,
}

/// One event during which the clients of all zones are measured. A step that ends a fault applies to the member of the
/// previous step.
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

    /// Returns true if the step stops the member from serving, so that its open connections are lost.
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

/// A lab's initial routing, the state of its EC2, and its steps.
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
            // The routing changes come last, because vipd cannot read the tables' zones again while EC2 is down.
            Step::ToSingle,
            Step::ToZonal,
        ],
    },
];

impl Script {
    /// Returns the estimated duration of one run.
    pub fn estimated_time(&self) -> Duration {
        let step = Duration::from_secs(if self.ec2 == Ec2::Slow { 6 } else { 3 });
        LAB_START_TIME + self.steps.iter().map(|_| step).sum::<Duration>()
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
