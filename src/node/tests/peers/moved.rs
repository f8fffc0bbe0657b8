//! A member that gets another address and keeps its data directory.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use vipd_engine::decide::{Change, Role};
use vipd_engine::ledger::Command;
use vipd_model::Member;
use vipd_raft::Group;
use vipd_runtime::clock;

use super::lifeline::{self, BOUND, member};

/// How late answers come through an alias. The membership is therefore not committed yet when the test finds a leader
/// and asks it for a change.
const LATE: Duration = Duration::from_millis(50);

/// An address that leads to another one until this is dropped.
struct Alias {
    address: SocketAddr,
    _forwarding: JoinSet<()>,
}

impl Alias {
    async fn of(to: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("its address");
        let mut forwarding = JoinSet::new();
        forwarding.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (mut near, _) = listener.accept().await.expect("a connection");
                connections.spawn(async move {
                    let Ok(mut far) = TcpStream::connect(to).await else { return };
                    let (mut calls, near) = near.split();
                    let (answers, mut far) = far.split();
                    tokio::select! {
                        _ = tokio::io::copy(&mut calls, &mut far) => {}
                        _ = copy_late(answers, near) => {}
                    }
                });
            }
        });
        Self { address, _forwarding: forwarding }
    }
}

async fn copy_late(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> std::io::Result<()> {
    let mut bytes = [0; 4_096];
    loop {
        let count = from.read(&mut bytes).await?;
        if count == 0 {
            return Ok(());
        }
        tokio::time::sleep(LATE).await;
        to.write_all(&bytes[..count]).await?;
    }
}

/// Waits for an election. Returns whether `a` has won it.
async fn first_is_elected(a: &Group, b: &Group) -> bool {
    let elected = async {
        loop {
            match [a, b].map(|group| group.view().role == Role::Leader) {
                [false, false] => tokio::time::sleep(Duration::from_millis(5)).await,
                [first, _] => return first,
            }
        }
    };
    tokio::time::timeout(BOUND, elected).await.expect("a leader")
}

/// Two members, each of which knows the other by an alias.
struct Pair {
    leader: lifeline::Member,
    follower: lifeline::Member,
    /// The follower's name.
    name: &'static str,
    /// Where the follower listens.
    address: SocketAddr,
    alias: Alias,
    /// The follower reaches the leader there.
    _stays: Alias,
}

impl Pair {
    /// Starts them and waits for an election.
    async fn elected() -> Self {
        let listeners = [
            TcpListener::bind("127.0.0.1:0").await.expect("a port"),
            TcpListener::bind("127.0.0.1:0").await.expect("a port"),
        ];
        let [a, b] = listeners;
        let new = [a.local_addr().expect("its address"), b.local_addr().expect("its address")];
        let [old_a, old_b] = [Alias::of(new[0]).await, Alias::of(new[1]).await];
        let (peers, election) = ([old_a.address, old_b.address], [500, 1_000]);
        let (a, b) = tokio::join!(
            member("az-a", a, peers, election, false),
            member("az-b", b, peers, election, false)
        );
        if first_is_elected(&a.group, &b.group).await {
            Self { leader: a, follower: b, name: "az-b", address: new[1], alias: old_b, _stays: old_a }
        } else {
            Self { leader: b, follower: a, name: "az-a", address: new[0], alias: old_a, _stays: old_b }
        }
    }
}

/// An operator may ask for a change before the new leader has committed anything.
#[tokio::test]
async fn a_change_right_after_an_election_waits_until_the_membership_is_committed() {
    let Pair { leader, follower, name, alias, .. } = &Pair::elected().await;
    let id = follower.group.incarnation();
    let known = leader.group.view().nodes.remove(&id).expect("the follower");
    assert_eq!((known.name.as_str(), &known.peer), (*name, &alias.address.to_string()));
    let preferred = Member { priority: known.priority + 1, ..known.clone() };
    leader.group.change(Change::Describe(id, preferred.clone())).await.expect("it is described");
    assert_eq!(leader.group.view().nodes.get(&id), Some(&preferred));
}

/// `vipctl member replace az-b --peer HOST:PORT` for a member that is the same one as before.
#[tokio::test]
async fn a_member_with_its_own_directory_gets_another_address_and_stays_a_voter() {
    let Pair { leader, follower, name, address, alias, _stays } = Pair::elected().await;
    let id = follower.group.incarnation();
    let known = leader.group.view().nodes.remove(&id).expect("the follower");
    assert_eq!((known.name.as_str(), &known.peer), (name, &alias.address.to_string()));

    let moved = Member { peer: address.to_string(), ..known };
    let change = Change::Replace { old: id, member: moved, until: clock::now() + BOUND };
    leader.group.change(change).await.expect("it gets the address");
    let view = leader.group.view();
    assert_eq!(view.nodes.get(&id).map(|node| node.peer.clone()), Some(address.to_string()));
    assert!(view.configs.iter().all(|voters| voters.contains(&id)), "it still votes: {view:?}");

    // Nothing reaches it at the old address any more. Two voters have to acknowledge each entry.
    drop(alias);
    let proposed = async {
        while leader.group.propose(Command::Resume, std::time::Duration::from_secs(1)).await.is_err() {}
    };
    tokio::time::timeout(BOUND, proposed).await.expect("the leader replicates to the new address");
}
