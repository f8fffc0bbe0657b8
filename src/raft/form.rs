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

use super::Shared;
use super::links::CallError;
use super::store::StoreError;
use super::types::Node;
use vipd_api::proto;
use vipd_config::Member;
use vipd_model::{GroupId, Incarnation, Name, truncate};
use vipd_runtime as runtime;
use vipd_runtime::fault;

/// The interval at which the other members are polled while this member has no cluster.
const ASK_INTERVAL: Duration = Duration::from_millis(200);
const FORMATION_CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// Recovery advice for a directory that was emptied while the cluster was being founded. The advice must not lead an
/// operator to wipe a running cluster.
const START_OVER: &str = "if that does not end, run vipctl status on every member: where a cluster runs, empty only the data_dir of \
                          members outside it; if none runs, stop every member, empty every data_dir and start them again";

/// The reasons for which this member may refuse a founder's `Form` request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FormError {
    #[error("the request is for another cluster, member or data directory")]
    NotMe,
    #[error(
        "the member lists differ: here [{mine}], there [{theirs}]; make [[members]] the same in every file"
    )]
    ListsDiffer { mine: String, theirs: String },
    #[error("{0} is not the first of the list: only that one founds the cluster")]
    NotFirst(String),
    #[error("this member belongs to another cluster already")]
    OtherGroup,
    #[error("the message cannot be read")]
    Garbled,
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The record that the founder stores before it founds a cluster. If the founder crashes before writing the first log
/// entry, it uses this record to resume founding the same cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Founding {
    group: GroupId,
    members: BTreeMap<Incarnation, Name>,
}

/// Formats the member list for comparison with another member's list: names and addresses, in configuration file order.
pub(super) fn list(members: &[Member]) -> Vec<String> {
    members.iter().map(|m| format!("{}={}", m.name, m.peer)).collect()
}

impl Shared {
    /// Handles the founder's `Form` request. The cluster's id is durable before this returns.
    pub(super) async fn form(&self, request: &proto::FormRequest) -> Result<(), FormError> {
        let for_me = request.cluster == self.cluster.as_str()
            && request.to == self.name.as_str()
            && Incarnation(request.to_incarnation) == self.me;
        if !for_me {
            return Err(FormError::NotMe);
        }
        let mine = list(&self.members);
        if mine != request.members {
            return Err(FormError::ListsDiffer { mine: mine.join(", "), theirs: request.members.join(", ") });
        }
        if self.members.first().is_none_or(|m| m.name.as_str() != request.from) {
            return Err(FormError::NotFirst(request.from.clone()));
        }
        let group = GroupId::from_bytes(&request.group).ok_or(FormError::Garbled)?;
        match self.store.group() {
            Some(known) if known == group => Ok(()),
            Some(_) => Err(FormError::OtherGroup),
            None => Ok(self.store.set_group(group).await?),
        }
    }
}

/// The result of the search for a cluster.
pub(super) enum Found {
    /// This member founds the cluster, and initializes Raft with these nodes.
    Founder(BTreeMap<u64, Node>),
    /// There is a cluster. This member belongs to it, or will ask to join.
    Member,
}

/// Waits until this member has discovered or founded a cluster. If the store has a founding record but the log is empty,
/// this member crashed while founding the cluster. It then founds the same cluster again.
pub(super) async fn find_cluster(shared: &Shared, log_is_empty: bool) -> Result<Found, StoreError> {
    if log_is_empty && let Some(founding) = read_founding(shared) {
        return found(shared, founding).await;
    }
    while shared.store.group().is_none() {
        match ask_all(shared).await {
            Search::Cluster(group) => {
                tracing::info!(group = %abridged(group), "a cluster answers: this member asks to join");
                shared.store.set_group(group).await?;
            }
            Search::AllEmpty(members) if shared.is_first() => {
                let founding = Founding { group: GroupId(random_u128()), members };
                shared.store.set_forming(&serde_json::to_vec(&founding).unwrap_or_default()).await?;
                return found(shared, founding).await;
            }
            Search::AllEmpty(_) => log_once(
                shared,
                "every member answers: waiting for the first of the list to found the cluster",
            ),
            Search::Wait(why) => log_once(shared, &why),
        }
        runtime::sleep(ASK_INTERVAL).await;
    }
    Ok(Found::Member)
}

/// The journal gets only the start of a cluster's id, because the id is also a key.
fn abridged(group: GroupId) -> String {
    format!("{group}").chars().take(8).collect()
}

/// Logs `words` as the reason why there is no cluster yet, unless the reason is unchanged.
fn log_once(shared: &Shared, words: &str) {
    if runtime::send_if_changed(&shared.waits, words.to_owned()) {
        tracing::warn!("no cluster yet: {words}");
    }
}

fn read_founding(shared: &Shared) -> Option<Founding> {
    let bytes = shared.store.forming()?;
    serde_json::from_slice(&bytes).ok()
}

fn random_u128() -> u128 {
    u128::from(runtime::random_u64()) << 64 | u128::from(runtime::random_u64())
}

enum Search {
    Cluster(GroupId),
    AllEmpty(BTreeMap<Incarnation, Name>),
    Wait(String),
}

async fn ask_all(shared: &Shared) -> Search {
    let mut empty = BTreeMap::from([(shared.me, shared.name.clone())]);
    let mut wait = Vec::new();
    for member in shared.members.iter().filter(|m| m.name != shared.name) {
        match hello(shared, member).await {
            Err(error) => wait.push(format!("{} ({}) does not answer: {error}", member.name, member.peer)),
            Ok(answer) if answer.member != member.name.as_str() => {
                wait.push(format!("{} is listed at {}, but {} answers there", member.name, member.peer, truncate(&answer.member)));
            }
            Ok(answer) => match GroupId::from_bytes(&answer.group) {
                Some(group) if answer.founded => return Search::Cluster(group),
                Some(_) => wait.push(format!("{} knows a cluster, but has none of its log yet; {START_OVER}", member.name)),
                None if answer.members != list(&shared.members) => wait.push(format!(
                    "the member lists differ: here [{}], {} has [{}]; make [[members]] the same in every file",
                    list(&shared.members).join(", "),
                    member.name,
                    truncate(&answer.members.join(", "))
                )),
                None => {
                    empty.insert(Incarnation(answer.incarnation), member.name.clone());
                }
            },
        }
    }
    if wait.is_empty() { Search::AllEmpty(empty) } else { Search::Wait(wait.join("; ")) }
}

pub(super) async fn hello(shared: &Shared, member: &Member) -> Result<proto::HelloResponse, CallError> {
    let request = proto::HelloRequest {
        cluster: shared.cluster.to_string(),
        member: shared.name.to_string(),
        incarnation: shared.me.0,
    };
    let (name, address) = (member.name.as_str(), &member.peer);
    shared
        .links
        .call(name, address, FORMATION_CALL_TIMEOUT, |mut c| async move { c.hello(request).await })
        .await
}

/// Founds the cluster by asking every member to store the cluster id. Retries until all members have stored it.
async fn found(shared: &Shared, founding: Founding) -> Result<Found, StoreError> {
    loop {
        let mut missing = Vec::new();
        for (incarnation, name) in founding.members.iter().filter(|(id, _)| **id != shared.me) {
            let Some(member) = shared.members.iter().find(|m| m.name == *name) else { continue };
            let request = proto::FormRequest {
                cluster: shared.cluster.to_string(),
                group: founding.group.to_bytes(),
                from: shared.name.to_string(),
                to: name.to_string(),
                to_incarnation: incarnation.0,
                members: list(&shared.members),
            };
            let (to, address) = (name.as_str(), &member.peer);
            let call = shared
                .links
                .call(to, address, FORMATION_CALL_TIMEOUT, |mut c| async move { c.form(request).await });
            if let Err(error) = call.await {
                missing.push(format!("{name}: {error}"));
            }
        }
        if missing.is_empty() {
            break;
        }
        log_once(shared, &format!("founding the cluster: {}; {START_OVER}", missing.join("; ")));
        runtime::sleep(ASK_INTERVAL).await;
    }
    fault!(wait "form.agreed");
    shared.store.set_group(founding.group).await?;
    fault!(wait "form.founded");
    tracing::info!(group = %abridged(founding.group), members = founding.members.len(), "the cluster is founded");
    let node = |name: &Name| {
        let listed = shared.members.iter().find(|m| m.name == *name);
        listed.map_or_else(|| Node { name: name.to_string(), ..Node::default() }, Node::from)
    };
    Ok(Found::Founder(founding.members.iter().map(|(id, name)| (id.0, node(name))).collect()))
}
