//! Lets a member with a new data directory replace its old incarnation, first as a learner and then as a voter
//! (FENCING.md, hole 9). A name that the cluster does not know has to be added by an operator (`change.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use super::form::send_hello;
use super::reverted::has_majority_without_old;
use super::types::MembershipNode;
use super::{SharedRaftState, StrayHostKind, change};
use vipd_api::proto;
use vipd_engine::decide::RequestRefusal;
use vipd_model::{ClusterId, Incarnation, Time, truncate};
use vipd_runtime as runtime;
use vipd_runtime::clock;
use vipd_runtime::fault;

/// How long the old incarnation must have been silent before it is replaced.
const REPLACEMENT_SILENCE: Duration = Duration::from_secs(10);

/// How long a member waits before it asks to join. A founding member or a restarted member normally hears from the
/// leader within this time, and then does not need to send a join request.
const FIRST_JOIN_DELAY: Duration = Duration::from_secs(3);

/// The interval between two rounds of join requests.
const JOIN_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout for one join request, so that a request lost in a partition does not hold up the next one. A timeout may
/// interrupt the leader while it is adding this member. In that case the next request continues from the membership
/// changes that are already in the log.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a learner may take to catch up. This is enough because the ledger is small.
const CATCH_UP_WAIT: Duration = Duration::from_secs(10);

/// Why a newcomer cannot join (yet).
#[derive(Debug, thiserror::Error)]
pub(super) enum ClusterJoinError {
    #[error("this member is not the owner")]
    NotLeader,
    #[error("the request is from another cluster")]
    OtherCluster,
    #[error(
        "the cluster has no member {0}: vipctl member add {0} --peer HOST:PORT on another member adds it"
    )]
    UnknownMember(String),
    #[error("{0} is running at {1} with another data directory: two members cannot have the same name")]
    NameInUse(String, String),
    #[error("{1}, where the cluster knows {0}, does not answer with that data directory")]
    NotAtItsAddress(String, String),
    #[error(
        "the cluster knows {name} at {known}, this host is {here}: vipctl member replace {name} --peer {peer} on another member lets this host join"
    )]
    AddressMismatch { name: String, known: String, here: String, peer: String },
    #[error(
        "the old data directory of {0} was heard {1} ms ago: it is replaced once it has been silent for 10 s"
    )]
    OldIncarnationAlive(String, u128),
    #[error(
        "without {0} the other members have no majority: start them, or wait until they answer; vipctl status on a member that \
         has its data says more"
    )]
    NoMajorityWithout(String),
    #[error("another membership change is under way")]
    ChangeInProgress,
    #[error("{0}")]
    Change(#[from] RequestRefusal),
}

/// Builds the error for a newcomer that does not answer at `peer`, its address in the membership. `from` is the source
/// address of its join request.
fn wrong_address_error(name: String, peer: String, from: Option<IpAddr>) -> ClusterJoinError {
    let known: Option<SocketAddr> = peer.parse().ok();
    match (known, from.map(|ip| ip.to_canonical())) {
        (Some(known), Some(here)) if known.ip() != here => ClusterJoinError::AddressMismatch {
            name,
            known: known.ip().to_string(),
            here: here.to_string(),
            peer: SocketAddr::new(here, known.port()).to_string(),
        },
        _ => ClusterJoinError::NotAtItsAddress(name, peer),
    }
}

/// Handles a join request by adding the newcomer to the cluster. This member must be the leader, and the newcomer must
/// answer at the address recorded in the membership. `from` is the source address of the request.
pub(super) async fn admit(
    shared: &Arc<SharedRaftState>,
    request: proto::JoinRequest,
    from: Option<IpAddr>,
) -> Result<(), ClusterJoinError> {
    shared.raft.get().filter(|r| r.is_leader()).ok_or(ClusterJoinError::NotLeader)?;
    shared.check_same_cluster(&request)?;
    let name = truncate(&request.member);
    let newcomer = Incarnation(request.incarnation);
    let of_name: Vec<(Incarnation, MembershipNode)> =
        shared.nodes().into_iter().filter(|(_, node)| node.name == name).collect();
    let voter = of_name.iter().find(|(id, _)| change::is_voter(shared, *id));
    let Some((_, node)) = voter.or(of_name.first()) else {
        return Err(ClusterJoinError::UnknownMember(name));
    };
    let old: BTreeSet<Incarnation> = of_name.iter().map(|(id, _)| *id).filter(|id| *id != newcomer).collect();
    if old.is_empty() {
        // There is no old incarnation to replace. If an operator added this learner, the operator also has to promote
        // it.
        return Ok(());
    }
    let Some(known) = node.member() else { return Err(ClusterJoinError::UnknownMember(name)) };
    let there = send_hello(shared, &known).await.map(|h| (Incarnation(h.incarnation), h.member));
    match there {
        Ok((id, member)) if id == newcomer && member == name => {}
        Ok((id, member)) if old.contains(&id) && member == name => {
            shared.clone_detector.note_refused_join(&name, from, StrayHostKind::Namesake, clock::now());
            return Err(ClusterJoinError::NameInUse(name, node.peer.clone()));
        }
        Ok(_) | Err(_) => return Err(wrong_address_error(name, node.peer.clone(), from)),
    }
    if !has_majority_without_old(shared, &old) {
        return Err(ClusterJoinError::NoMajorityWithout(name));
    }
    let _one_at_a_time = shared.membership_lock.try_lock().map_err(|_| ClusterJoinError::ChangeInProgress)?;
    for id in &old {
        let silent = clock::now().since(silent_since(shared, *id));
        if silent < REPLACEMENT_SILENCE {
            return Err(ClusterJoinError::OldIncarnationAlive(name, silent.as_millis()));
        }
    }
    change::add_learner(shared, newcomer, node.clone(), CATCH_UP_WAIT).await?;
    fault!(wait "join.learner", error(e) => return Err(RequestRefusal::ChangeUnfinished(e.to_string()).into()));
    let (out, learners): (BTreeSet<Incarnation>, BTreeSet<Incarnation>) =
        old.iter().partition(|id| change::is_voter(shared, **id));
    if !out.is_empty() {
        change::write_promotion(shared, newcomer, change::build_voter_swap(newcomer, &out)).await?;
    }
    if !learners.is_empty() {
        // Remove stale learners. One is left behind whenever the member's data directory is wiped again before its
        // promotion.
        let learners = learners.iter().map(|id| id.0).collect();
        change::write(shared, change::RaftMembershipChange::RemoveNodes(learners)).await?;
    }
    tracing::info!(member = %name, incarnation = %newcomer, voter = !out.is_empty(), "member added");
    Ok(())
}

/// Returns when the incarnation `id` last answered this leader. Before its election the leader sent only reports, so
/// their responses count for that time. Otherwise each election would restart the wait of a newcomer. Later reports do
/// not count, because a rolled-back member answers them until it starts over (`reverted.rs`).
fn silent_since(shared: &SharedRaftState, id: Incarnation) -> Time {
    let contacts = &shared.contact_times;
    let as_follower = shared
        .clone_detector
        .last_answered_report_at(id)
        .unwrap_or(contacts.started_at())
        .min(contacts.leader_since());
    contacts.last_acknowledged_at(id).unwrap_or_default().max(as_follower)
}

impl SharedRaftState {
    pub(super) fn check_same_cluster(&self, request: &proto::JoinRequest) -> Result<(), ClusterJoinError> {
        let same = request.cluster == self.cluster.as_str()
            && ClusterId::from_bytes(&request.group) == self.store.group();
        if same { Ok(()) } else { Err(ClusterJoinError::OtherCluster) }
    }

    /// Builds this member's join request. `reverted` is true if its data directory is an older copy (`reverted.rs`).
    pub(super) fn join_request(&self, reverted: bool) -> proto::JoinRequest {
        proto::JoinRequest {
            cluster: self.cluster.to_string(),
            group: self.store.group().map_or_default(ClusterId::to_bytes),
            member: self.name.to_string(),
            incarnation: self.incarnation.0,
            reverted,
        }
    }

    /// Whether this member can stop asking to join: it is a voter, or a learner that an operator has yet to promote.
    fn has_joined(&self) -> bool {
        let mine = |node: &MembershipNode| node.name == self.name.as_str();
        let nodes = self.nodes();
        let alone = nodes.contains_key(&self.incarnation) && nodes.values().filter(|n| mine(n)).count() == 1;
        alone || self.is_voter()
    }

    /// Returns the names and addresses of the other members, from both the Raft membership and the configuration file.
    pub(super) fn known_peers(&self) -> BTreeSet<(String, String)> {
        let known = self.other_nodes().into_iter().map(|(_, node)| (node.name, node.peer));
        let listed = self.configured_members.iter().filter(|m| m.name != self.name);
        known.chain(listed.map(|m| (m.name.to_string(), m.peer.clone()))).collect()
    }
}

/// The leader's latest reason for refusing a join request, keyed by address.
#[derive(Default)]
pub(super) struct JoinRefusals(BTreeMap<String, String>);

impl JoinRefusals {
    /// Records an answer. Returns the reason of a refusal only if it has changed, so that each reason is logged once.
    pub(super) fn record_response(&mut self, address: &str, answer: &proto::JoinResponse) -> Option<String> {
        if answer.reason.is_empty() || !answer.by_leader() {
            self.0.remove(address);
            return None;
        }
        let reason = truncate(&answer.reason);
        (self.0.insert(address.to_owned(), reason.clone()).as_ref() != Some(&reason)).then_some(reason)
    }

    fn summary(&self) -> String {
        self.0.values().map(String::as_str).collect::<Vec<_>>().join("; ")
    }
}

/// Sends join requests to every member until the membership includes this incarnation.
pub(super) async fn ask_until_joined(shared: Arc<SharedRaftState>) {
    runtime::sleep(FIRST_JOIN_DELAY).await;
    let mut refusals = JoinRefusals::default();
    loop {
        if shared.has_joined() {
            shared.wait_reason.send_replace(String::new());
            return;
        }
        for (name, address) in shared.known_peers() {
            let request = shared.join_request(false);
            let call = shared
                .connections
                .call(&name, &address, JOIN_TIMEOUT, |mut c| async move { c.join(request).await });
            if let Some(reason) =
                call.await.ok().and_then(|answer| refusals.record_response(&address, &answer))
            {
                tracing::warn!(by = %address, "this member cannot join yet: {reason}");
                shared.wait_reason.send_replace(refusals.summary());
            }
        }
        runtime::sleep(JOIN_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leaders_refusal_takes_precedence() {
        let refusal = |reason: &str, by_leader| proto::JoinResponse {
            reason: reason.to_owned(),
            by_leader,
            ..Default::default()
        };
        let mut refusals = JoinRefusals::default();
        let answers = [("a", refusal("too many", Some(true))), ("b", refusal("no leader", Some(false)))];
        let mut logged = || {
            answers.iter().filter_map(|(address, answer)| refusals.record_response(address, answer)).count()
        };
        assert_eq!([logged(), logged()], [1, 0]);
        assert_eq!(refusals.summary(), "too many");
    }

    #[test]
    fn a_moved_host_gets_the_replace_command() {
        let said = |peer: &str, from: &str| {
            wrong_address_error("az-c".into(), peer.into(), Some(from.parse().unwrap())).to_string()
        };
        let moved = said("10.0.3.10:7400", "::ffff:10.0.4.10");
        assert!(
            moved.starts_with("the cluster knows az-c at 10.0.3.10, this host is 10.0.4.10: "),
            "{moved}"
        );
        assert!(moved.contains("vipctl member replace az-c --peer 10.0.4.10:7400"), "{moved}");
        let v6 = said("[fd00::3]:7400", "fd00::4");
        assert!(v6.contains("--peer [fd00::4]:7400"), "{v6}");
        for (peer, from) in [("10.0.3.10:7400", "10.0.3.10"), ("az-c.internal:7400", "10.0.4.10")] {
            let same = said(peer, from);
            assert!(same.contains("does not answer with that data directory"), "{same}");
        }
    }
}
