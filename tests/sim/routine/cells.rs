//! The set-ups, member states and operator actions that the routine tests combine. az-a is the first owner, and az-b
//! would be the next one.

use std::fmt;
use std::time::Duration;

use vipd_model::{OnUnreachable, Routing};

use super::observer::{Benefit, Harm};
use crate::conditions::{Conditions, Setup};
use crate::seat::Profile;
use crate::stories::{Storyline, none};
use crate::world::Plan;

pub const OWNER: usize = 0;
pub const STANDBY: usize = 1;

fn name(seat: usize) -> &'static str {
    ["az-a", "az-b", "az-c"][seat]
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cluster {
    pub name: &'static str,
    pub routing: Routing,
    pub elastic_ips: usize,
    pub witnesses: usize,
}

pub const CLUSTERS: [Cluster; 4] = [
    Cluster { name: "single routing", routing: Routing::Single, elastic_ips: 0, witnesses: 0 },
    Cluster { name: "zonal routing", routing: Routing::Zonal, elastic_ips: 0, witnesses: 0 },
    Cluster { name: "an Elastic IP", routing: Routing::Single, elastic_ips: 1, witnesses: 0 },
    Cluster { name: "a witness", routing: Routing::Single, elastic_ips: 0, witnesses: 1 },
];

/// A state of one member in which all clients can be served. A state without a seat is the standby's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    Well,
    NoHaproxy,
    PortClosed,
    /// As `PortClosed`, with `policy.on_unreachable = "report"`.
    PortReported,
    PortMissing,
    /// The member has lost its path to the servers of a backend.
    BackendMore(usize),
    /// The member's HAProxy has been reloaded, and has forgotten that a broken canary server is in maintenance.
    BackendFewer(usize),
    NoEc2(usize),
    Denied(usize),
    Full(usize),
    SlowDisk(usize),
    Drained,
    Restarted,
}

pub const STATES: [State; 19] = [
    State::Well,
    State::NoHaproxy,
    State::PortClosed,
    State::PortReported,
    State::PortMissing,
    State::BackendMore(OWNER),
    State::BackendMore(STANDBY),
    State::BackendFewer(OWNER),
    State::BackendFewer(STANDBY),
    State::NoEc2(OWNER),
    State::NoEc2(STANDBY),
    State::Denied(OWNER),
    State::Denied(STANDBY),
    State::Full(OWNER),
    State::Full(STANDBY),
    State::SlowDisk(OWNER),
    State::SlowDisk(STANDBY),
    State::Drained,
    State::Restarted,
];

impl State {
    /// Returns true if the state itself moves or disconnects the standby's own clients. The observer ignores that harm.
    pub fn upsets_clients(self) -> bool {
        matches!(
            self,
            Self::NoHaproxy | Self::PortClosed | Self::PortReported | Self::Drained | Self::Restarted
        )
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seat, words) = match *self {
            Self::Well => return f.write_str("all is well"),
            Self::NoHaproxy => (STANDBY, "has not started HAProxy"),
            Self::PortClosed => (STANDBY, "has a closed port"),
            Self::PortReported => (STANDBY, "has a port that is closed and only reported"),
            Self::PortMissing => (STANDBY, "lacks a port that the others have"),
            Self::BackendMore(seat) => (seat, "has one more backend down"),
            Self::BackendFewer(seat) => (seat, "has one backend fewer down"),
            Self::NoEc2(seat) => (seat, "has no path to EC2"),
            Self::Denied(seat) => (seat, "is denied a table"),
            Self::Full(seat) => (seat, "is at maxconn"),
            Self::SlowDisk(seat) => (seat, "has a slow disk"),
            Self::Drained => (STANDBY, "is drained"),
            Self::Restarted => (STANDBY, "has just restarted"),
        };
        write!(f, "{} {words}", name(seat))
    }
}

/// A change that an operator rolls out to one host after another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// HAProxy is reloaded, and forgets that a broken canary is in maintenance.
    Reload,
    AddPort,
    RemovePort,
    /// The servers of the new backend do not run yet.
    AddBackend,
    RemoveBackend,
    AddTable,
    /// The IAM policy does not list the new table yet.
    AddDeniedTable,
    RemoveTable,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Order {
    OwnerFirst,
    OwnerLast,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    None,
    /// A drain, and an undrain.
    Drain(usize),
    Transfer(Option<usize>),
    /// A pause, and a resume.
    Pause,
    Restart(usize),
    /// vipd is killed, and its unit starts it again.
    Kill(usize),
    RestartAll(Order),
    Reboot(usize),
    Rollout(Change, Order),
}

pub fn actions() -> impl Iterator<Item = Action> + Clone {
    use Change::*;
    const ORDERS: [Order; 2] = [Order::OwnerFirst, Order::OwnerLast];
    let on_one_host = [Action::Drain, Action::Restart, Action::Kill, Action::Reboot];
    let changes =
        [Reload, AddPort, RemovePort, AddBackend, RemoveBackend, AddTable, AddDeniedTable, RemoveTable];
    [Action::None, Action::Pause, Action::Transfer(None), Action::Transfer(Some(STANDBY))]
        .into_iter()
        .chain(on_one_host.into_iter().flat_map(|action| [OWNER, STANDBY].map(action)))
        .chain(ORDERS.map(Action::RestartAll))
        .chain(changes.into_iter().flat_map(|change| ORDERS.map(|order| Action::Rollout(change, order))))
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (words, order) = match *self {
            Self::None => return f.write_str("no action"),
            Self::Pause => return f.write_str("pause and resume"),
            Self::Transfer(None) => return f.write_str("transfer-leader"),
            Self::Transfer(Some(seat)) => return write!(f, "transfer to {}", name(seat)),
            Self::Drain(seat) => return write!(f, "drain and undrain {}", name(seat)),
            Self::Restart(seat) => return write!(f, "restart vipd on {}", name(seat)),
            Self::Kill(seat) => return write!(f, "kill vipd on {}", name(seat)),
            Self::Reboot(seat) => return write!(f, "reboot {}", name(seat)),
            Self::RestartAll(order) => ("restart every vipd", order),
            Self::Rollout(Change::Reload, order) => ("reload HAProxy", order),
            Self::Rollout(Change::AddPort, order) => ("add a port", order),
            Self::Rollout(Change::RemovePort, order) => ("remove a port", order),
            Self::Rollout(Change::AddBackend, order) => ("add a backend", order),
            Self::Rollout(Change::RemoveBackend, order) => ("remove a backend", order),
            Self::Rollout(Change::AddTable, order) => ("add a table", order),
            Self::Rollout(Change::AddDeniedTable, order) => ("add a denied table", order),
            Self::Rollout(Change::RemoveTable, order) => ("remove a table", order),
        };
        write!(f, "{words}, az-a {}", if order == Order::OwnerFirst { "first" } else { "last" })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cell {
    pub cluster: Cluster,
    pub action: Action,
    pub state: State,
}

impl Cell {
    /// All cells, in the order of `outcomes.txt`.
    pub fn all() -> impl Iterator<Item = Self> {
        let rows = CLUSTERS.into_iter().flat_map(|cluster| actions().map(move |action| (cluster, action)));
        rows.flat_map(|(cluster, action)| STATES.map(|state| Self { cluster, action, state }))
    }

    pub(super) fn plan(self) -> Plan {
        let Cluster { routing, elastic_ips, witnesses, .. } = self.cluster;
        let on_unreachable =
            if self.state == State::PortReported { OnUnreachable::Report } else { OnUnreachable::Move };
        let setup =
            Setup { routing, elastic_ips, witnesses, on_unreachable, names_ports: true, ..Setup::plain(3) };
        Plan {
            faults: none,
            story: Storyline::Routine(self),
            profile: Some(Profile::Steady),
            conditions: Some(Conditions { setup, ..Conditions::none(3) }),
            relay_limit: Duration::from_secs(600),
            route_lag: Duration::from_secs(3),
            ..Plan::default()
        }
    }

    /// Returns the reason if `harm` is a known limit in this cell. CHOICE-RULES.md states each of these limits.
    pub(super) fn limit(self, harm: Harm) -> Option<&'static str> {
        let may_move_clients = !matches!(self.action, Action::None | Action::Pause | Action::Rollout(..));
        let has_no_heir = self.cluster.witnesses > 0
            && self.action == Action::Reboot(OWNER)
            && matches!(self.state, State::NoHaproxy | State::PortClosed | State::Denied(STANDBY));
        let forgets_denial =
            self.action == Action::RestartAll(Order::OwnerFirst) && self.state == State::Denied(OWNER);
        match harm {
            Harm::Lacks(Benefit::NoCanary) if may_move_clients => Some(
                "Clients leave a working HAProxy for one that sends requests to a broken server. That server passes its checks, so vipd sees no drawback.",
            ),
            Harm::NeedlessMove if has_no_heir => Some(
                "The host goes away, and the only other member cannot serve all its clients. They return after the reboot.",
            ),
            Harm::NeedlessMove if forgets_denial => Some(
                "A restarted member has forgotten that it is denied a table, so it gets the VIP and has to pass it on.",
            ),
            _ => None,
        }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} / {} / {}", self.cluster.name, self.action, self.state)
    }
}
