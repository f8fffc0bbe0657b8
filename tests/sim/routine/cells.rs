//! The set-ups, member states and operator actions that the routine tests combine. az-a is the first owner, and az-b
//! would be the next one.

use std::fmt;
use std::time::Duration;

use vipd_engine::decide::timing::TEMPLATE_SPREAD;
use vipd_model::{RoutingMode, SERVER_SPREAD, UnreachablePortPolicy};

use super::blocks::{Block, Topic};
use super::observer::{Benefit, Harm};
use crate::simulator::chaos::none;
use crate::simulator::conditions::{Conditions, Setup};
use crate::simulator::member::Profile;
use crate::simulator::world::Plan;
use crate::stories::Storyline;

pub const OWNER: usize = 0;
pub const STANDBY: usize = 1;
pub const THIRD: usize = 2;

/// The check interval in [`State::SlowChecks`].
pub const SLOW_CHECK: Duration = Duration::from_secs(6);

fn name(seat: usize) -> &'static str {
    ["az-a", "az-b", "az-c"][seat]
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cluster {
    pub name: &'static str,
    pub routing: RoutingMode,
    pub elastic_ips: usize,
    pub witnesses: usize,
}

/// Something that is wrong with one host, although its HAProxy passes the health checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flaw {
    PortMissing,
    BackendMissing,
    BackendDown,
    /// The `bind` lines have the host's own address.
    WrongBind,
    NoFrontend,
    /// The required backend has no `server` line.
    BackendEmpty,
}

impl Flaw {
    pub const ALL: [Self; 6] = [
        Self::PortMissing,
        Self::BackendMissing,
        Self::BackendDown,
        Self::WrongBind,
        Self::NoFrontend,
        Self::BackendEmpty,
    ];

    pub fn cost(self) -> Benefit {
        match self {
            Self::PortMissing => Benefit::SecondPort,
            Self::BackendMissing | Self::BackendDown | Self::BackendEmpty => Benefit::App,
            Self::WrongBind | Self::NoFrontend => Benefit::Connection,
        }
    }
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PortMissing => "lacks a declared port",
            Self::BackendMissing => "lacks a required backend",
            Self::BackendDown => "has a required backend down",
            Self::WrongBind => "does not bind the VIP",
            Self::NoFrontend => "has no frontend",
            Self::BackendEmpty => "has a required backend empty",
        })
    }
}

/// The state of the members before the action. A state that names no member is the standby's.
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
    BadStandby(Flaw),
    BadStandbys(Flaw),
    /// All members bind the VIP alone, so the probes cannot find that the standby lacks a port.
    PortMissingOnVip,
    /// Only the owner has the second port, and `health.service_ports` is not set.
    UndeclaredPort,
    /// Only the owner has the second port so far, and `health.service_ports` names it.
    NewPort,
    StandbysLackApi,
    StandbysFull,
    /// All members list a new table, and the IAM policy does not.
    NewTableDenied,
    /// The VIP has not rejoined the Elastic IP after a restart, because az-a has an undeclared backend down.
    Separated,
    /// The required backend has lost its `server` lines on all members.
    EmptyEverywhere,
    /// The required backend has no servers on purpose, because it only redirects.
    Redirects,
    /// A firewall rule has reached one host after the other, az-a last. It admits only clients to the second port.
    ProbesShutOut,
    /// Every HAProxy checks the servers of the required backend only every six seconds.
    SlowChecks,
    /// The member has lost the real servers of the required backend, and has a backup.
    OnBackups(usize),
    StandbysOnBackups,
    /// A finished rollout of HAProxy's files has not reached the member.
    Outdated(usize),
    StandbysOutdated,
    /// The member's vipd has exited for a restart, and comes back two seconds into the action.
    Restarting(usize),
    /// As `Restarting`, but vipd does not come back.
    NotBack(usize),
    Paused,
    /// az-a has got the VIP from az-b, which still serves connections.
    HasPredecessor,
}

impl State {
    /// Returns true if the state itself moves or disconnects the standby's own clients. The observer ignores that harm.
    pub fn upsets_clients(self) -> bool {
        matches!(
            self,
            Self::NoHaproxy
                | Self::PortClosed
                | Self::PortReported
                | Self::Drained
                | Self::Restarted
                | Self::BadStandby(_)
                | Self::BadStandbys(_)
                | Self::Separated
                | Self::EmptyEverywhere
                | Self::ProbesShutOut
                | Self::HasPredecessor
        )
    }

    /// Returns true if the member in `seat` hands its clients over even in a restart, because nobody can vouch for it.
    pub fn prevents_restart_of(self, seat: usize) -> bool {
        seat == STANDBY && matches!(self, Self::NoHaproxy | Self::PortClosed | Self::PortReported)
    }

    /// Returns true if the state gives `vipctl in-service --all` no reason to fail.
    pub fn is_sound(self) -> bool {
        matches!(
            self,
            Self::Well
                | Self::PortMissing
                | Self::BackendMore(_)
                | Self::BackendFewer(_)
                | Self::Full(_)
                | Self::Drained
                | Self::Restarted
                | Self::Redirects
                | Self::ProbesShutOut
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
            Self::BadStandby(flaw) => return write!(f, "{} {flaw}", name(STANDBY)),
            Self::BadStandbys(flaw) => return write!(f, "each standby {flaw}"),
            Self::PortMissingOnVip => (STANDBY, "lacks a port, and all bind only the VIP"),
            Self::UndeclaredPort => (OWNER, "alone has an undeclared port"),
            Self::NewPort => (OWNER, "alone has a new declared port"),
            Self::StandbysLackApi => return f.write_str("each standby has an undeclared backend down"),
            Self::StandbysFull => return f.write_str("each standby is at maxconn"),
            Self::NewTableDenied => return f.write_str("all are denied a new table"),
            Self::EmptyEverywhere => return f.write_str("all have a required backend empty"),
            Self::Redirects => return f.write_str("a required backend only redirects"),
            Self::ProbesShutOut => return f.write_str("a firewall has shut out the probes host by host"),
            Self::SlowChecks => return f.write_str("the servers are checked every six seconds"),
            Self::OnBackups(seat) => (seat, "runs on backup servers"),
            Self::StandbysOnBackups => return f.write_str("each standby runs on backup servers"),
            Self::Outdated(seat) => (seat, "has missed a rollout"),
            Self::StandbysOutdated => return f.write_str("each standby has missed a rollout"),
            Self::Restarting(seat) => (seat, "restarts its vipd"),
            Self::NotBack(seat) => (seat, "restarts a vipd that does not come back"),
            Self::Paused => return f.write_str("the cluster is paused"),
            Self::HasPredecessor => (STANDBY, "still serves connections from before a move"),
            Self::Separated => (STANDBY, "has the VIP, and az-a the Elastic IP"),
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
    AddRequiredBackend,
    RemoveRequiredBackend,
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

impl Order {
    pub fn hosts(self) -> [usize; 3] {
        match self {
            Self::OwnerFirst => [OWNER, STANDBY, THIRD],
            Self::OwnerLast => [THIRD, STANDBY, OWNER],
        }
    }
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::OwnerFirst { "az-a first" } else { "az-a last" })
    }
}

/// An ordinary fault of az-a. The first three end by themselves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// vipd stalls, and HAProxy goes on.
    Stall,
    HaproxyCrash,
    PowerLoss,
    RequiredBackend,
    UndeclaredBackend,
    /// HAProxy is reloaded without its second port.
    PortLoss,
    /// HAProxy is reloaded without the servers of its required backend.
    EmptyBackend,
    /// HAProxy exits, and systemd restarts it within a second.
    ShortExit,
    /// HAProxy stands still for 1.3 s again and again.
    HaproxyStalls,
    /// The servers of the required backend stop for all members. az-a notices that first, and their return last.
    SharedDeploy,
    /// HAProxy is reloaded without the rule that chooses the backend.
    LostRule,
}

impl Fault {
    /// Returns true if the clients get no service until vipd has moved them.
    pub fn needs_failover(self) -> bool {
        !matches!(
            self,
            Self::Stall
                | Self::UndeclaredBackend
                | Self::PortLoss
                | Self::SharedDeploy
                | Self::HaproxyStalls
                | Self::LostRule
        )
    }
}

/// A notice from AWS for az-a. The host then goes down for good, unless the event is distant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Notice {
    Spot,
    Termination,
    NearEvent,
    DistantEvent,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    None,
    /// A drain, and an undrain.
    Drain(usize),
    Transfer(Option<usize>),
    /// A pause, and a resume.
    Pause,
    /// `systemctl restart vipd`.
    Restart(usize),
    RestartAll(Order),
    /// `systemctl stop vipd`, and a start two seconds later.
    Stop(usize),
    /// vipd is killed, and its unit starts it again.
    Kill(usize),
    StopAll(Order),
    Reboot(usize),
    Rollout(Change, Order),
    /// One host after another boots a new image, for as long as `vipctl in-service --all` passes.
    NewImage(Option<Flaw>, Order),
    Fault(Fault),
    Notice(Notice),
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
            Self::Stop(seat) => return write!(f, "stop and start vipd on {}", name(seat)),
            Self::Kill(seat) => return write!(f, "kill vipd on {}", name(seat)),
            Self::Reboot(seat) => return write!(f, "reboot {}", name(seat)),
            Self::Fault(Fault::Stall) => return f.write_str("vipd stalls on az-a"),
            Self::Fault(Fault::HaproxyCrash) => return f.write_str("HAProxy crashes on az-a"),
            Self::Fault(Fault::PowerLoss) => return f.write_str("az-a loses power"),
            Self::Fault(Fault::RequiredBackend) => return f.write_str("az-a loses a required backend"),
            Self::Fault(Fault::UndeclaredBackend) => return f.write_str("az-a loses an undeclared backend"),
            Self::Fault(Fault::PortLoss) => return f.write_str("az-a loses one of two ports"),
            Self::Fault(Fault::EmptyBackend) => return f.write_str("az-a gets a required backend empty"),
            Self::Fault(Fault::ShortExit) => return f.write_str("HAProxy restarts on az-a"),
            Self::Fault(Fault::HaproxyStalls) => return f.write_str("HAProxy keeps stalling on az-a"),
            Self::Fault(Fault::SharedDeploy) => return f.write_str("a required backend stops for all"),
            Self::Fault(Fault::LostRule) => return f.write_str("a reload loses the rules of az-a"),
            Self::Notice(Notice::Spot) => return f.write_str("Spot interruption of az-a"),
            Self::Notice(Notice::Termination) => return f.write_str("Auto Scaling terminates az-a"),
            Self::Notice(Notice::NearEvent) => return f.write_str("event on az-a in two minutes"),
            Self::Notice(Notice::DistantEvent) => return f.write_str("event on az-a in ten minutes"),
            Self::NewImage(Some(flaw), order) => return write!(f, "an image that {flaw}, {order}"),
            Self::NewImage(None, order) => ("a sound image", order),
            Self::RestartAll(order) => ("restart every vipd", order),
            Self::StopAll(order) => ("stop and start every vipd", order),
            Self::Rollout(Change::Reload, order) => ("reload HAProxy", order),
            Self::Rollout(Change::AddPort, order) => ("add a port", order),
            Self::Rollout(Change::RemovePort, order) => ("remove a port", order),
            Self::Rollout(Change::AddBackend, order) => ("add a backend", order),
            Self::Rollout(Change::RemoveBackend, order) => ("remove a backend", order),
            Self::Rollout(Change::AddRequiredBackend, order) => ("add a required backend", order),
            Self::Rollout(Change::RemoveRequiredBackend, order) => ("remove a required backend", order),
            Self::Rollout(Change::AddTable, order) => ("add a table", order),
            Self::Rollout(Change::AddDeniedTable, order) => ("add a denied table", order),
            Self::Rollout(Change::RemoveTable, order) => ("remove a table", order),
        };
        write!(f, "{words}, {order}")
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cell {
    pub topic: Topic,
    pub cluster: Cluster,
    pub action: Action,
    pub state: State,
}

impl Cell {
    /// All cells, in the order of `outcomes.txt`.
    pub fn all() -> impl Iterator<Item = Self> {
        Block::all().into_iter().flat_map(|block| block.cells())
    }

    /// The hosts that run HAProxy.
    pub(super) fn servers(self, order: Order) -> impl Iterator<Item = usize> {
        order.hosts().into_iter().filter(move |seat| *seat != THIRD || self.cluster.witnesses == 0)
    }

    /// Returns true if the action terminates the HAProxy of `seat`, and with it the connections there.
    pub(super) fn terminates_haproxy(self, seat: usize) -> bool {
        match self.action {
            Action::Reboot(host) => seat == host,
            Action::NewImage(None, _) => true,
            Action::NewImage(Some(_), order) => self.servers(order).next() == Some(seat),
            Action::Fault(Fault::HaproxyCrash | Fault::PowerLoss | Fault::ShortExit) => seat == OWNER,
            // The clients give up their connections to an HAProxy that keeps stalling.
            Action::Fault(Fault::HaproxyStalls) => seat == OWNER,
            Action::Notice(notice) => seat == OWNER && notice != Notice::DistantEvent,
            _ => false,
        }
    }

    /// What the operator takes away from the clients, by changing the file of their server.
    pub(super) fn withdrawn_benefit(self) -> Option<Benefit> {
        match self.action {
            Action::Rollout(Change::RemovePort, _) | Action::Fault(Fault::PortLoss) => {
                Some(Benefit::SecondPort)
            }
            Action::Rollout(Change::RemoveRequiredBackend, _) => Some(Benefit::App),
            _ => None,
        }
    }

    /// LIMITS.md: with Elastic IPs, clients leave an empty backend this much later than one that is down.
    pub(super) fn template_wait(self) -> Duration {
        if self.cluster.elastic_ips > 0 { TEMPLATE_SPREAD - SERVER_SPREAD } else { Duration::ZERO }
    }

    /// LIMITS.md: with Elastic IPs, clients leave a required backend after its check interval and a second.
    pub(super) fn check_wait(self) -> Duration {
        if self.state == State::SlowChecks {
            SLOW_CHECK + Duration::from_secs(1) - SERVER_SPREAD
        } else {
            Duration::ZERO
        }
    }

    pub fn plan(self) -> Plan {
        let Cluster { routing, elastic_ips, witnesses, .. } = self.cluster;
        let on_unreachable = if self.state == State::PortReported {
            UnreachablePortPolicy::Report
        } else {
            UnreachablePortPolicy::Move
        };
        let setup =
            Setup { routing, elastic_ips, witnesses, on_unreachable, names_ports: true, ..Setup::plain(3) };
        Plan {
            faults: none,
            story: Storyline::Routine(self),
            profile: Some(Profile::Steady),
            conditions: Some(Conditions { setup, ..Conditions::none(3) }),
            relay_limit: Duration::from_mins(10),
            route_lag: Duration::from_secs(3),
            ..Plan::default()
        }
    }

    /// Returns the reason if `harm` is a known limit in this cell. CHOICE-RULES.md states each of these limits.
    pub(super) fn limit(self, harm: Harm) -> Option<&'static str> {
        let may_move_clients = !matches!(self.action, Action::None | Action::Pause | Action::Rollout(..));
        let has_no_heir = self.cluster.witnesses > 0
            && self.action == Action::Reboot(OWNER)
            && self.state == State::Denied(STANDBY);
        let forgets_denial =
            self.action == Action::StopAll(Order::OwnerFirst) && self.state == State::Denied(OWNER);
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
        write!(f, "{} / {} / {}", self.topic.title(self.cluster), self.action, self.state)
    }
}
