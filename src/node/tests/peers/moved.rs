//! A member that gets another address and keeps its data directory.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use vipd_engine::decide::{MembershipChange, RaftRole};
use vipd_engine::ledger::LedgerCommand;
use vipd_model::MemberDescription;
use vipd_raft::Consensus;
use vipd_runtime::clock;

use super::lifeline::{self, BOUND, start_member};

/// How long an alias delays responses. The delay ensures that the membership is not yet committed when the test finds a
/// leader and requests a change.
const RESPONSE_DELAY: Duration = Duration::from_millis(50);

/// A second address for a member: a TCP proxy that runs until it is dropped.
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
                        _ = copy_delayed(answers, near) => {}
                    }
                });
            }
        });
        Self { address, _forwarding: forwarding }
    }
}

async fn copy_delayed(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> std::io::Result<()> {
    let mut bytes = [0; 4_096];
    loop {
        let count = from.read(&mut bytes).await?;
        if count == 0 {
            return Ok(());
        }
        tokio::time::sleep(RESPONSE_DELAY).await;
        to.write_all(&bytes[..count]).await?;
    }
}

/// Waits for an election. Returns true if `a` has won it.
async fn first_is_elected(a: &Consensus, b: &Consensus) -> bool {
    let elected = async {
        loop {
            match [a, b].map(|group| group.view().role == RaftRole::Leader) {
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
    /// The follower's real address.
    address: SocketAddr,
    alias: Alias,
    /// The leader's alias, which the follower keeps using.
    _leader_alias: Alias,
}

impl Pair {
    /// Starts both members and waits for an election.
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
            start_member("az-a", a, peers, election, false),
            start_member("az-b", b, peers, election, false)
        );
        if first_is_elected(&a.group, &b.group).await {
            Self { leader: a, follower: b, name: "az-b", address: new[1], alias: old_b, _leader_alias: old_a }
        } else {
            Self { leader: b, follower: a, name: "az-a", address: new[0], alias: old_a, _leader_alias: old_b }
        }
    }
}

/// An operator may ask for a change before the new leader has committed anything.
#[tokio::test]
async fn a_change_waits_for_the_committed_membership() {
    let Pair { leader, follower, name, alias, .. } = &Pair::elected().await;
    let id = follower.group.incarnation();
    let known = leader.group.view().nodes.remove(&id).expect("the follower");
    assert_eq!((known.name.as_str(), &known.peer), (*name, &alias.address.to_string()));
    let preferred = MemberDescription { priority: known.priority + 1, ..known.clone() };
    leader
        .group
        .change_membership(MembershipChange::UpdateDescription(id, preferred.clone()))
        .await
        .expect("it is described");
    assert_eq!(leader.group.view().nodes.get(&id), Some(&preferred));
}

/// This is `vipctl member replace az-b --peer HOST:PORT` for a member that keeps its data directory.
#[tokio::test]
async fn a_moved_member_stays_a_voter() {
    let Pair { leader, follower, name, address, alias, _leader_alias } = Pair::elected().await;
    let id = follower.group.incarnation();
    let known = leader.group.view().nodes.remove(&id).expect("the follower");
    assert_eq!((known.name.as_str(), &known.peer), (name, &alias.address.to_string()));

    let moved = MemberDescription { peer: address.to_string(), ..known };
    let change = MembershipChange::Replace { old: id, member: moved, until: clock::now() + BOUND };
    leader.group.change_membership(change).await.expect("it gets the address");
    let view = leader.group.view();
    assert_eq!(view.nodes.get(&id).map(|node| node.peer.clone()), Some(address.to_string()));
    assert!(view.voter_sets.iter().all(|voters| voters.contains(&id)), "it still votes: {view:?}");

    // Close the old address. A commit needs both voters, so it proves that the leader uses the new one.
    drop(alias);
    let proposed = async {
        while leader.group.propose(LedgerCommand::Resume, std::time::Duration::from_secs(1)).await.is_err() {}
    };
    tokio::time::timeout(BOUND, proposed).await.expect("the leader replicates to the new address");
}
