//! Founds or discovers the cluster on the first start (FENCING.md, hole 9). A cluster is founded only if every listed
//! member answers, has an empty directory and has the same member list. A member that finds a cluster asks to join.
//!
//! ```text
//!   hello to all --- a cluster answers -----------------------------------> keep its id, join
//!        |   '------ all are empty, same list, this member is the first --> Form to all --> initialize
//!        '---------- all are empty, same list, another one is the first --> wait for Form
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::SharedRaftState;
use super::links::PeerCallError;
use super::store::StoreError;
use super::types::MembershipNode;
use vipd_api::proto;
use vipd_config::MemberDescription;
use vipd_model::{ClusterId, Incarnation, Name, truncate};
use vipd_runtime as runtime;
use vipd_runtime::fault;

/// The interval at which the other members are polled while this member has no cluster.
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(200);
const FORMATION_CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// Recovery advice for a directory that was emptied while the cluster was being founded. The advice must not lead an
/// operator to wipe a running cluster.
const START_OVER_ADVICE: &str = "if that does not end, run vipctl status on every member: where a cluster runs, empty only the data_dir of \
                          members outside it; if none runs, stop every member, empty every data_dir and start them again";

/// The reasons for which this member may refuse a founder's `Form` request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterFormationError {
    #[error("the request is for another cluster, member or data directory")]
    WrongRecipient,
    #[error(
        "the member lists differ: here [{mine}], there [{theirs}]; make [[members]] the same in every file"
    )]
    ListsDiffer { mine: String, theirs: String },
    #[error("{0} is not the first of the list: only that one founds the cluster")]
    NotFounder(String),
    #[error("this member belongs to another cluster already")]
    OtherCluster,
    #[error("the message cannot be read")]
    Malformed,
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The record that the founder stores before it founds a cluster. If the founder crashes before writing the first log
/// entry, it uses this record to resume founding the same cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct FoundingRecord {
    group: ClusterId,
    members: BTreeMap<Incarnation, Name>,
}

/// Formats the member list for comparison with another member's list: names and addresses, in configuration file order.
pub(super) fn format_member_list(members: &[MemberDescription]) -> Vec<String> {
    members.iter().map(|m| format!("{}={}", m.name, m.peer)).collect()
}

impl SharedRaftState {
    /// Handles the founder's `Form` request. The cluster's id is durable before this returns.
    pub(super) async fn handle_form_request(
        &self,
        request: &proto::FormRequest,
    ) -> Result<(), ClusterFormationError> {
        let for_me = request.cluster == self.cluster.as_str()
            && request.to == self.name.as_str()
            && Incarnation(request.to_incarnation) == self.incarnation;
        if !for_me {
            return Err(ClusterFormationError::WrongRecipient);
        }
        let mine = format_member_list(&self.configured_members);
        if mine != request.members {
            return Err(ClusterFormationError::ListsDiffer {
                mine: mine.join(", "),
                theirs: request.members.join(", "),
            });
        }
        if self.configured_members.first().is_none_or(|m| m.name.as_str() != request.from) {
            return Err(ClusterFormationError::NotFounder(request.from.clone()));
        }
        let group = ClusterId::from_bytes(&request.group).ok_or(ClusterFormationError::Malformed)?;
        match self.store.group() {
            Some(known) if known == group => Ok(()),
            Some(_) => Err(ClusterFormationError::OtherCluster),
            None => Ok(self.store.set_group(group).await?),
        }
    }
}

/// The result of the search for a cluster.
pub(super) enum ClusterDiscoveryOutcome {
    /// This member founds the cluster, and initializes Raft with these nodes.
    Founder(BTreeMap<u64, MembershipNode>),
    /// There is a cluster. This member belongs to it, or will ask to join.
    Member,
}

/// Waits until this member has discovered or founded a cluster. If the store has a founding record but the log is empty,
/// this member crashed while founding the cluster. It then founds the same cluster again.
pub(super) async fn find_cluster(
    shared: &SharedRaftState,
    log_is_empty: bool,
) -> Result<ClusterDiscoveryOutcome, StoreError> {
    if log_is_empty && let Some(founding) = read_founding(shared) {
        return found_cluster(shared, founding).await;
    }
    while shared.store.group().is_none() {
        match poll_members(shared).await {
            DiscoveryRoundResult::ClusterExists(group) => {
                tracing::info!(group = %abbreviate_cluster_id(group), "a cluster answers: this member asks to join");
                shared.store.set_group(group).await?;
            }
            DiscoveryRoundResult::AllEmpty(members) if shared.is_founder() => {
                let founding = FoundingRecord { group: ClusterId(random_u128()), members };
                shared.store.set_forming(&serde_json::to_vec(&founding).unwrap_or_default()).await?;
                return found_cluster(shared, founding).await;
            }
            DiscoveryRoundResult::AllEmpty(_) => log_wait_reason(
                shared,
                "every member answers: waiting for the first of the list to found the cluster",
            ),
            DiscoveryRoundResult::Wait(why) => log_wait_reason(shared, &why),
        }
        runtime::sleep(DISCOVERY_INTERVAL).await;
    }
    Ok(ClusterDiscoveryOutcome::Member)
}

/// The journal gets only the start of a cluster's id, because the id is also a key.
fn abbreviate_cluster_id(group: ClusterId) -> String {
    format!("{group}").chars().take(8).collect()
}

/// Logs `words` as the reason why there is no cluster yet, unless the reason is unchanged.
fn log_wait_reason(shared: &SharedRaftState, words: &str) {
    if runtime::send_if_changed(&shared.wait_reason, words.to_owned()) {
        tracing::warn!("no cluster yet: {words}");
    }
}

fn read_founding(shared: &SharedRaftState) -> Option<FoundingRecord> {
    let bytes = shared.store.forming()?;
    serde_json::from_slice(&bytes).ok()
}

fn random_u128() -> u128 {
    u128::from(runtime::random_u64()) << 64 | u128::from(runtime::random_u64())
}

enum DiscoveryRoundResult {
    ClusterExists(ClusterId),
    AllEmpty(BTreeMap<Incarnation, Name>),
    Wait(String),
}

async fn poll_members(shared: &SharedRaftState) -> DiscoveryRoundResult {
    let mut empty = BTreeMap::from([(shared.incarnation, shared.name.clone())]);
    let mut wait = Vec::new();
    for member in shared.configured_members.iter().filter(|m| m.name != shared.name) {
        match send_hello(shared, member).await {
            Err(error) => wait.push(format!("{} ({}) does not answer: {error}", member.name, member.peer)),
            Ok(answer) if answer.member != member.name.as_str() => {
                wait.push(format!("{} is listed at {}, but {} answers there", member.name, member.peer, truncate(&answer.member)));
            }
            Ok(answer) => match ClusterId::from_bytes(&answer.group) {
                Some(group) if answer.founded => return DiscoveryRoundResult::ClusterExists(group),
                Some(_) => wait.push(format!("{} knows a cluster, but has none of its log yet; {START_OVER_ADVICE}", member.name)),
                None if answer.members != format_member_list(&shared.configured_members) => wait.push(format!(
                    "the member lists differ: here [{}], {} has [{}]; make [[members]] the same in every file",
                    format_member_list(&shared.configured_members).join(", "),
                    member.name,
                    truncate(&answer.members.join(", "))
                )),
                None => {
                    empty.insert(Incarnation(answer.incarnation), member.name.clone());
                }
            },
        }
    }
    if wait.is_empty() {
        DiscoveryRoundResult::AllEmpty(empty)
    } else {
        DiscoveryRoundResult::Wait(wait.join("; "))
    }
}

pub(super) async fn send_hello(
    shared: &SharedRaftState,
    member: &MemberDescription,
) -> Result<proto::HelloResponse, PeerCallError> {
    let request = proto::HelloRequest {
        cluster: shared.cluster.to_string(),
        member: shared.name.to_string(),
        incarnation: shared.incarnation.0,
    };
    let name = member.name.as_str();
    let address = &member.peer;
    shared
        .connections
        .call(name, address, FORMATION_CALL_TIMEOUT, |mut c| async move { c.hello(request).await })
        .await
}

/// Founds the cluster by asking every member to store the cluster id. Retries until all members have stored it.
async fn found_cluster(
    shared: &SharedRaftState,
    founding: FoundingRecord,
) -> Result<ClusterDiscoveryOutcome, StoreError> {
    loop {
        let mut missing = Vec::new();
        for (incarnation, name) in founding.members.iter().filter(|(id, _)| **id != shared.incarnation) {
            let Some(member) = shared.configured_members.iter().find(|m| m.name == *name) else { continue };
            let request = proto::FormRequest {
                cluster: shared.cluster.to_string(),
                group: founding.group.to_bytes(),
                from: shared.name.to_string(),
                to: name.to_string(),
                to_incarnation: incarnation.0,
                members: format_member_list(&shared.configured_members),
            };
            let to = name.as_str();
            let address = &member.peer;
            let call = shared
                .connections
                .call(to, address, FORMATION_CALL_TIMEOUT, |mut c| async move { c.form(request).await });
            if let Err(error) = call.await {
                missing.push(format!("{name}: {error}"));
            }
        }
        if missing.is_empty() {
            break;
        }
        log_wait_reason(
            shared,
            &format!("founding the cluster: {}; {START_OVER_ADVICE}", missing.join("; ")),
        );
        runtime::sleep(DISCOVERY_INTERVAL).await;
    }
    fault!(wait "form.agreed");
    shared.store.set_group(founding.group).await?;
    fault!(wait "form.founded");
    tracing::info!(group = %abbreviate_cluster_id(founding.group), members = founding.members.len(), "the cluster is founded");
    Ok(ClusterDiscoveryOutcome::Founder(
        founding.members.iter().map(|(id, name)| (id.0, founding_node(shared, name))).collect(),
    ))
}

fn founding_node(shared: &SharedRaftState, name: &Name) -> MembershipNode {
    let listed = shared.configured_members.iter().find(|m| m.name == *name);
    listed.map_or_else(
        || MembershipNode { name: name.to_string(), ..MembershipNode::default() },
        MembershipNode::from,
    )
}
