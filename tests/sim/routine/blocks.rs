//! Lists the blocks of the table. The first four cross all routine work with all harmless states. The others cross only
//! what can interact, because each cell takes about a second.

use vipd_model::RoutingMode;

use super::cells::{Action, Cell, Change, Cluster, Fault, Flaw, Notice, OWNER, Order, STANDBY, State, THIRD};

const SINGLE: Cluster =
    Cluster { name: "single routing", routing: RoutingMode::Single, elastic_ips: 0, witnesses: 0 };
const ZONAL: Cluster = Cluster { name: "zonal routing", routing: RoutingMode::Zonal, ..SINGLE };
const ELASTIC_IP: Cluster = Cluster { name: "an Elastic IP", elastic_ips: 1, ..SINGLE };
const WITNESS: Cluster = Cluster { name: "a witness", witnesses: 1, ..SINGLE };
const ZONAL_ELASTIC_IPS: Cluster = Cluster { name: "zones and Elastic IPs", elastic_ips: 3, ..ZONAL };

const ORDERS: [Order; 2] = [Order::OwnerFirst, Order::OwnerLast];

const HARMLESS_STATES: [State; 19] = [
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

/// What a block is about. With every topic but `Routine`, the members have a required backend and bind both ports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Topic {
    Routine,
    Maintenance,
    Targets,
    Returns,
    Differences,
    Rollouts,
    Bystanders,
    Backends,
    Emptied,
    Firewall,
    Checks,
    Hiccups,
    Backups,
    Outdated,
    Rules,
    Restarts,
}

impl Topic {
    pub fn title(self, cluster: Cluster) -> String {
        let topic = match self {
            Self::Routine => return cluster.name.to_owned(),
            Self::Maintenance => "maintenance",
            Self::Targets => "targets",
            Self::Returns => "returns",
            Self::Differences => "differences",
            Self::Rollouts => "rollouts",
            Self::Bystanders => "bystanders",
            Self::Backends => "empty backends",
            Self::Emptied => "lost servers",
            Self::Firewall => "firewall",
            Self::Checks => "slow checks",
            Self::Hiccups => "hiccups",
            Self::Backups => "backups",
            Self::Outdated => "outdated",
            Self::Rules => "rules",
            Self::Restarts => "restarts",
        };
        format!("{topic}: {}", cluster.name)
    }
}

/// One set-up, with a row for each action and a column for each state.
pub struct Block {
    pub topic: Topic,
    pub cluster: Cluster,
    pub actions: Vec<Action>,
    pub states: Vec<State>,
}

impl Block {
    /// All blocks, in the order of `outcomes.txt`.
    pub fn all() -> Vec<Self> {
        let topics = [
            routine(),
            maintenance(),
            targets(),
            returns(),
            differences(),
            rollouts(),
            bystanders(),
            backends(),
            firewall(),
            slow_checks(),
            hiccups(),
            backups(),
            outdated(),
            rules(),
            restarts(),
        ];
        topics.into_iter().flatten().collect()
    }

    fn new(topic: Topic, cluster: Cluster, actions: &[Action], states: &[State]) -> Self {
        Self { topic, cluster, actions: actions.to_vec(), states: states.to_vec() }
    }

    pub fn cells(&self) -> Vec<Cell> {
        self.actions.iter().flat_map(|action| self.row(*action)).collect()
    }

    pub fn row(&self, action: Action) -> impl Iterator<Item = Cell> {
        self.states.iter().map(move |&state| Cell { topic: self.topic, cluster: self.cluster, action, state })
    }
}

fn in_both_orders(change: Change) -> [Action; 2] {
    ORDERS.map(|order| Action::Rollout(change, order))
}

fn routine() -> Vec<Block> {
    use Change::*;
    let on_one_host = [Action::Drain, Action::Restart, Action::Stop, Action::Kill, Action::Reboot];
    let changes =
        [Reload, AddPort, RemovePort, AddBackend, RemoveBackend, AddTable, AddDeniedTable, RemoveTable];
    let mut actions =
        vec![Action::None, Action::Pause, Action::Transfer(None), Action::Transfer(Some(STANDBY))];
    actions.extend(on_one_host.into_iter().flat_map(|action| [OWNER, STANDBY].map(action)));
    actions.push(Action::RestartAll(Order::OwnerLast));
    actions.extend(ORDERS.map(Action::StopAll));
    actions.extend(changes.into_iter().flat_map(in_both_orders));
    [SINGLE, ZONAL, ELASTIC_IP, WITNESS]
        .map(|cluster| Block::new(Topic::Routine, cluster, &actions, &HARMLESS_STATES))
        .into()
}

/// Routine work harms nobody where every member has a table and an Elastic IP.
fn maintenance() -> Vec<Block> {
    let on_one_host = [Action::Drain, Action::Restart, Action::Stop, Action::Kill, Action::Reboot];
    let mut actions = vec![
        Action::Transfer(None),
        Action::RestartAll(Order::OwnerFirst),
        Action::StopAll(Order::OwnerFirst),
    ];
    actions.extend(on_one_host.into_iter().flat_map(|action| [OWNER, STANDBY].map(action)));
    let states = [State::Well, State::BackendMore(STANDBY), State::Drained];
    vec![Block::new(Topic::Maintenance, ZONAL_ELASTIC_IPS, &actions, &states)]
}

/// Clients that leave az-a avoid a broken az-b, and go to az-c.
fn targets() -> Vec<Block> {
    let few = [Action::Drain(OWNER), Action::Reboot(OWNER), Action::Fault(Fault::HaproxyCrash)];
    let mut all = vec![Action::Transfer(Some(STANDBY)), Action::Kill(OWNER)];
    all.extend(few);
    all.extend([Fault::Stall, Fault::PowerLoss, Fault::RequiredBackend].map(Action::Fault));
    let states = Flaw::ALL.map(State::BadStandby);
    vec![
        Block::new(Topic::Targets, SINGLE, &all, &[&states[..], &[State::PortMissingOnVip]].concat()),
        Block::new(Topic::Targets, ZONAL_ELASTIC_IPS, &few, &states),
    ]
}

/// Every standby is broken, so the clients stay on az-a or return to it.
fn returns() -> Vec<Block> {
    let few = [Action::Reboot(OWNER), Action::Fault(Fault::Stall), Action::Fault(Fault::HaproxyCrash)];
    let all = [few, [Action::Fault(Fault::PowerLoss), Action::Drain(OWNER), Action::Stop(OWNER)]].concat();
    let states = Flaw::ALL.map(State::BadStandbys);
    vec![
        Block::new(Topic::Returns, SINGLE, &all, &states),
        Block::new(Topic::Returns, ELASTIC_IP, &few, &states),
        Block::new(Topic::Returns, WITNESS, &few, &states),
        Block::new(Topic::Returns, ZONAL_ELASTIC_IPS, &all, &states),
    ]
}

/// A mere difference moves nobody, and holds nobody on a member that fails or is about to go down.
fn differences() -> Vec<Block> {
    use Fault::*;
    let mut actions = Vec::from(
        [Stall, HaproxyCrash, PowerLoss, RequiredBackend, UndeclaredBackend, PortLoss].map(Action::Fault),
    );
    actions.extend(
        [Notice::Spot, Notice::Termination, Notice::NearEvent, Notice::DistantEvent].map(Action::Notice),
    );
    let states =
        [State::Well, State::UndeclaredPort, State::NewPort, State::StandbysLackApi, State::StandbysFull];
    [SINGLE, ZONAL_ELASTIC_IPS]
        .map(|cluster| Block::new(Topic::Differences, cluster, &actions, &states))
        .into()
}

/// `vipctl in-service --all` passes during a sound rollout, and stops a broken one after its first host.
fn rollouts() -> Vec<Block> {
    let mut actions =
        [Change::AddRequiredBackend, Change::RemoveRequiredBackend].map(in_both_orders).concat();
    let images = [None].into_iter().chain(Flaw::ALL.map(Some));
    actions.extend(images.flat_map(|flaw| ORDERS.map(|order| Action::NewImage(flaw, order))));
    [SINGLE, WITNESS, ZONAL_ELASTIC_IPS]
        .map(|cluster| Block::new(Topic::Rollouts, cluster, &actions, &[State::Well]))
        .into()
}

/// Work on one member does not move the clients of another.
fn bystanders() -> Vec<Block> {
    let on_one_host = [Action::Drain, Action::Stop, Action::Kill, Action::Reboot];
    let actions = on_one_host.map(|action| [STANDBY, THIRD].map(action)).concat();
    vec![
        Block::new(Topic::Bystanders, SINGLE, &actions, &[State::NewTableDenied]),
        Block::new(Topic::Bystanders, ELASTIC_IP, &actions, &[State::Separated]),
    ]
}

/// Clients leave an empty backend once, and only for one that has servers.
fn backends() -> Vec<Block> {
    let actions =
        [Action::None, Action::Drain(OWNER), Action::Reboot(OWNER), Action::StopAll(Order::OwnerLast)];
    let alike = [State::EmptyEverywhere, State::Redirects];
    let emptied = [Action::Fault(Fault::EmptyBackend)];
    let blocks = |cluster| {
        [
            Block::new(Topic::Backends, cluster, &actions, &alike),
            Block::new(Topic::Emptied, cluster, &emptied, &[State::Well]),
        ]
    };
    [SINGLE, ZONAL_ELASTIC_IPS].into_iter().flat_map(blocks).collect()
}

/// A port that is closed to the probes on every member holds nobody.
fn firewall() -> Vec<Block> {
    let actions = [
        Action::Drain(OWNER),
        Action::StopAll(Order::OwnerLast),
        Action::Fault(Fault::RequiredBackend),
        Action::Fault(Fault::HaproxyCrash),
        Action::Notice(Notice::Spot),
    ];
    [SINGLE, ELASTIC_IP]
        .map(|cluster| Block::new(Topic::Firewall, cluster, &actions, &[State::ProbesShutOut]))
        .into()
}

/// An Elastic IP waits until the other members have checked the servers again.
fn slow_checks() -> Vec<Block> {
    let actions = [Fault::SharedDeploy, Fault::RequiredBackend].map(Action::Fault);
    [ELASTIC_IP, ZONAL_ELASTIC_IPS]
        .map(|cluster| Block::new(Topic::Checks, cluster, &actions, &[State::Well, State::SlowChecks]))
        .into()
}

/// An Elastic IP leaves an HAProxy that restarts, and stays on one whose stalls fail no check.
fn hiccups() -> Vec<Block> {
    let actions = [Fault::ShortExit, Fault::HaproxyStalls].map(Action::Fault);
    [ELASTIC_IP, ZONAL_ELASTIC_IPS]
        .map(|cluster| Block::new(Topic::Hiccups, cluster, &actions, &[State::Well]))
        .into()
}

/// Backup servers keep clients from coming, and never make them leave.
fn backups() -> Vec<Block> {
    let mut actions = vec![Action::None, Action::Drain(OWNER), Action::Kill(OWNER), Action::Reboot(OWNER)];
    actions.extend([Fault::HaproxyCrash, Fault::PowerLoss, Fault::RequiredBackend].map(Action::Fault));
    let states = [State::OnBackups(STANDBY), State::OnBackups(OWNER), State::StandbysOnBackups];
    [SINGLE, ZONAL_ELASTIC_IPS].map(|cluster| Block::new(Topic::Backups, cluster, &actions, &states)).into()
}

/// So does a missed rollout of HAProxy's files.
fn outdated() -> Vec<Block> {
    let mut actions = vec![Action::None, Action::Drain(OWNER), Action::Kill(OWNER), Action::Reboot(OWNER)];
    actions.extend([Fault::HaproxyCrash, Fault::PowerLoss, Fault::RequiredBackend].map(Action::Fault));
    let states = [State::Outdated(STANDBY), State::Outdated(OWNER), State::StandbysOutdated];
    [SINGLE, ZONAL_ELASTIC_IPS].map(|cluster| Block::new(Topic::Outdated, cluster, &actions, &states)).into()
}

/// Only the frontend's counters show this outage. It moves nobody, but stops the rollout and makes the verdict `unknown`.
fn rules() -> Vec<Block> {
    let actions = [Action::Fault(Fault::LostRule)];
    [SINGLE, ZONAL_ELASTIC_IPS]
        .map(|cluster| Block::new(Topic::Rules, cluster, &actions, &[State::Well]))
        .into()
}

/// Whatever happens during a restart moves only the clients that it would have moved anyway.
fn restarts() -> Vec<Block> {
    use Fault::*;
    let faults = [HaproxyCrash, PowerLoss, RequiredBackend, UndeclaredBackend, PortLoss, SharedDeploy];
    let mut anywhere = vec![Action::None, Action::Pause, Action::Transfer(None)];
    anywhere.extend([OWNER, STANDBY].map(Action::Drain));
    anywhere.extend(faults.map(Action::Fault));
    anywhere.extend(
        [Change::Reload, Change::AddBackend].map(|change| Action::Rollout(change, Order::OwnerFirst)),
    );
    // These need the vipd of the member that does not restart.
    let on_one_host = [Action::Restart, Action::Stop, Action::Kill, Action::Reboot];
    let beside_owner = [&anywhere[..], &on_one_host.map(|action| action(STANDBY))].concat();
    let mut beside_standby = [&anywhere[..], &on_one_host.map(|action| action(OWNER))].concat();
    beside_standby
        .extend([Action::Notice(Notice::Spot), Action::Rollout(Change::AddTable, Order::OwnerFirst)]);
    let lasting = [State::Paused, State::HasPredecessor];
    let blocks = |cluster| {
        [
            Block::new(Topic::Restarts, cluster, &beside_owner, &[State::Restarting(OWNER)]),
            Block::new(Topic::Restarts, cluster, &beside_standby, &[State::Restarting(STANDBY)]),
            Block::new(Topic::Restarts, cluster, &[OWNER, STANDBY].map(Action::Restart), &lasting),
            Block::new(
                Topic::Restarts,
                cluster,
                &[Action::None, Action::Fault(HaproxyCrash)],
                &[State::NotBack(OWNER), State::NotBack(STANDBY)],
            ),
        ]
    };
    let mut all: Vec<Block> = [SINGLE, ELASTIC_IP, ZONAL_ELASTIC_IPS].into_iter().flat_map(blocks).collect();
    // Blocks with the same columns stand together.
    all.sort_by_key(|block| format!("{:?}", block.states));
    all
}
