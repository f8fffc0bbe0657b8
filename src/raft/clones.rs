//! Detects clones. A clone is a second host with a member's name, key and data directory, started from an image or a
//! disk snapshot.
//!
//! The real member is the process that answers at the address recorded in the membership. A clone sends requests but
//! never receives any, so only the requests that it sends need to be checked.
//!
//! ```text
//!   az-b  --report-----------------> az-a's address    process 17 answers
//!   clone --report of process 42---> az-b              is not kept: it comes from an unknown IP address
//!         <--"another process answered at your address 300 ms ago"
//!   clone has run for longer than that, so there are two. It stops campaigning, and says so in its reports.
//! ```
//!
//! Only the clone itself can conclude that it is a clone. The others cannot tell a clone's message from a late message
//! of a process that has exited. A process stops considering itself a clone once it receives a request from the cluster,
//! for example after `vipctl member replace`.
//!
//! A clone that was elected while the original was down never learns that it is a clone. Detection needs an answer from
//! the original, but the original refuses every request because its data directory is now outdated (`reverted.rs`). The
//! other members receive reports from both hosts in turn, and list the host at the wrong address as a stray.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Shared;
use super::types::Node;
use vipd_api::proto;
use vipd_engine::decide::timing::REPORT_TIMEOUT;
use vipd_model::{Incarnation, Time};

/// How long a stray host stays listed after its last request. A clone that restarts with an empty directory
/// (`reverted.rs`) is silent for 3 s before it asks to join, and should stay listed during that gap.
const STRAY_MEMORY: Duration = Duration::from_secs(6);

/// A host that claims to be a member but is not at that member's address. Its reports are ignored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stray {
    pub member: String,
    /// The source address of its requests.
    pub source: Option<IpAddr>,
    pub kind: StrayKind,
}

/// What is known about a [`Stray`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StrayKind {
    /// The host has the member's data directory. It may be the member itself, at a new address.
    Unconfirmed,
    /// The host is a clone but does not know it, so it may even be the leader. Its reports alternate with those of the
    /// real member.
    Rival,
    /// The host is a confirmed clone: it has a copy of the member's data directory, and ran at the same time as the
    /// real member.
    Clone,
    /// The host asks to join under the name of a running member, but has a different data directory. It may be a
    /// replacement that was started too early, or a clone that has restarted with an empty directory.
    Namesake,
}

/// Tracks clones of the other members, and whether this process is itself a clone.
pub(super) struct Clones {
    /// When this process began, in nanoseconds since the host booted. It also serves as the id of the process.
    began: Time,
    is_clone: AtomicBool,
    /// Wakes the task that holds the lifeline when `is_clone` has changed.
    changed: Notify,
    hosts: Mutex<Hosts>,
}

#[derive(Default)]
struct Hosts {
    residents: BTreeMap<Incarnation, Resident>,
    /// The stray hosts, keyed by the member name that they use. Each entry includes the time of the host's last
    /// request.
    strays: BTreeMap<String, (Time, Stray)>,
    /// The arrival time and source address of each member's last accepted report.
    accepted: BTreeMap<Incarnation, (Time, IpAddr)>,
}

/// The process that most recently answered a request sent to a member's address.
#[derive(Clone, Copy)]
struct Resident {
    process: u64,
    /// The send time of the last request that `process` answered.
    asked: Time,
    /// The source address of the reports from the member's host. It can differ from the dialled address if the host is
    /// behind NAT or has several addresses.
    source: Option<IpAddr>,
}

impl Clones {
    /// Sets `is_clone`. Returns true if the value changed.
    fn set_clone(&self, is_clone: bool) -> bool {
        let has_changed = self.is_clone.swap(is_clone, Ordering::Relaxed) != is_clone;
        if has_changed {
            self.changed.notify_one();
        }
        has_changed
    }

    /// Waits until `is_clone` changes.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    pub(super) fn new(began: Time) -> Self {
        Self { began, is_clone: AtomicBool::new(false), changed: Notify::new(), hosts: Mutex::default() }
    }

    pub(super) fn own_process(&self) -> u64 {
        self.began.as_nanos()
    }

    pub(super) fn is_clone(&self) -> bool {
        self.is_clone.load(Ordering::Relaxed)
    }

    /// Records that `process` answered a request at the address of `member`. `asked` is when the request was sent.
    pub(super) fn note_answer(&self, member: Incarnation, process: u64, asked: Time) {
        let mut hosts = self.hosts.lock();
        let source = hosts.residents.get(&member).and_then(|resident| resident.source);
        hosts.residents.insert(member, Resident { process, asked, source });
    }

    /// Returns when we sent the last report that `member` has answered.
    pub(super) fn last_answer(&self, member: Incarnation) -> Option<Time> {
        self.hosts.lock().residents.get(&member).map(|resident| resident.asked)
    }

    /// Returns `Some` if the last response from the address of `member` did not come from `process`. The value is the
    /// time since we sent the request that the other process answered.
    pub(super) fn other_answered(&self, member: Incarnation, process: u64, now: Time) -> Option<Duration> {
        let resident = *self.hosts.lock().residents.get(&member)?;
        (resident.process != process).then(|| now.since(resident.asked))
    }

    /// Returns true if the report in `request` comes from the real member. Otherwise records the sender as a stray.
    pub(super) fn accepts(
        &self,
        (id, node): (Incarnation, &Node),
        request: &proto::ReportRequest,
        source: Option<IpAddr>,
        now: Time,
    ) -> bool {
        let mut hosts = self.hosts.lock();
        let is_own = match hosts.residents.get_mut(&id) {
            _ if request.is_clone => false,
            Some(resident) if resident.process == request.process => {
                resident.source = source;
                true
            }
            resident => is_successor(resident.copied(), node, request, source, now),
        };
        if !is_own {
            let kind = if request.is_clone {
                StrayKind::Clone
            } else if hosts.alternates((id, node), source, now) {
                StrayKind::Rival
            } else {
                StrayKind::Unconfirmed
            };
            hosts.note(Stray { member: node.name.clone(), source, kind }, now);
        } else if let Some(source) = source {
            hosts.accepted.insert(id, (now, source));
        }
        is_own
    }

    /// Records a refused request to join. The host used the name `member`, but lacks that member's data directory.
    pub(super) fn note_refused(&self, member: &str, source: Option<IpAddr>, kind: StrayKind, now: Time) {
        self.hosts.lock().note(Stray { member: member.to_owned(), source, kind }, now);
    }

    pub(super) fn strays(&self, now: Time) -> Vec<Stray> {
        let hosts = self.hosts.lock();
        let recent = hosts.strays.values().filter(|(at, _)| now.since(*at) < STRAY_MEMORY);
        recent.map(|(_, stray)| stray.clone()).collect()
    }

    /// Forgets the members that have left the cluster.
    pub(super) fn keep_only(&self, members: &[(Incarnation, Node)]) {
        let is_member = |known: &Incarnation| members.iter().any(|(id, _)| id == known);
        let mut hosts = self.hosts.lock();
        hosts.residents.retain(|known, _| is_member(known));
        hosts.accepted.retain(|known, _| is_member(known));
    }

    /// Returns true if another process answered at this member's address while this process was already running. That
    /// answer was given no earlier than `sent - ago`. A restart cannot cause a false positive, because the previous
    /// process exited before this one started. Halving the uptime leaves a safety margin, because `ago` was measured on
    /// another member's clock.
    fn ran_beside(&self, ago: Duration, sent: Time) -> bool {
        ago < sent.since(self.began) / 2
    }
}

/// Decides whether to accept a report from a new process, which has not yet answered at the member's address. The
/// process is accepted if it runs on the member's host. It is also accepted if it is configured with a new address and
/// the old address no longer responds.
fn is_successor(
    resident: Option<Resident>,
    node: &Node,
    request: &proto::ReportRequest,
    source: Option<IpAddr>,
    now: Time,
) -> bool {
    let Some(source) = source else { return true };
    let dialled = node.peer.parse::<SocketAddr>().ok().map(|address| address.ip().to_canonical());
    let known = [dialled, resident.and_then(|resident| resident.source)];
    if known.contains(&Some(source)) || known == [None, None] {
        return true;
    }
    let has_moved = request.member.as_ref().is_some_and(|own| !own.peer.eq_ignore_ascii_case(&node.peer));
    has_moved && resident.is_none_or(|resident| now.since(resident.asked) >= REPORT_TIMEOUT)
}

impl Hosts {
    /// Returns true if reports alternate between two hosts: the member's own host has reported since the last request
    /// from the stray at `source`.
    fn alternates(&self, (id, node): (Incarnation, &Node), source: Option<IpAddr>, now: Time) -> bool {
        let Some((noted, stray)) = self.strays.get(&node.name) else { return false };
        let is_same_stray = stray.source == source && now.since(*noted) < STRAY_MEMORY;
        is_same_stray && self.accepted.get(&id).is_some_and(|(at, own)| at > noted && Some(*own) != source)
    }

    fn note(&mut self, stray: Stray, now: Time) {
        self.strays.retain(|_, (at, _)| now.since(*at) < STRAY_MEMORY);
        let known = self.strays.get(&stray.member).map(|(_, known)| known.kind);
        let (member, source) = (&stray.member, stray.source.map(tracing::field::display));
        match stray.kind {
            kind if known == Some(kind) => {}
            StrayKind::Unconfirmed if known.is_some() => return,
            StrayKind::Namesake if known == Some(StrayKind::Clone) => return,
            StrayKind::Rival if matches!(known, Some(StrayKind::Clone | StrayKind::Namesake)) => return,
            StrayKind::Unconfirmed => {}
            StrayKind::Rival => {
                tracing::warn!(%member, source, "a second host reports in a member's name: stop vipd on that host");
            }
            StrayKind::Clone => {
                tracing::warn!(%member, source, "a second host runs as a clone of a member: stop vipd on that host");
            }
            StrayKind::Namesake => {
                tracing::warn!(%member, source, "a second host asks to join in the name of a running member: refused");
            }
        }
        self.strays.insert(stray.member.clone(), (now, stray));
    }
}

impl Shared {
    /// Handles a response which says that another process has answered at this member's address. `sent` is when this
    /// process sent its report. If both processes ran at the same time, this one is a clone.
    pub(super) fn on_other_answered(&self, ago: Duration, sent: Time) {
        if self.clones.ran_beside(ago, sent) && self.clones.set_clone(true) {
            tracing::error!("{}", self.clone_reason());
            self.update_elections();
        }
    }

    /// Clears the clone flag when a request arrives from the cluster. The request proves that this process is at the
    /// member's address.
    pub(super) fn on_called(&self) {
        if self.clones.set_clone(false) {
            tracing::warn!("the cluster now reaches this host as {}: it takes part again", self.name);
            self.update_elections();
        }
    }

    /// Returns the message that a clone shows in its log and in `status` to explain why it is not a member.
    pub(super) fn clone_reason(&self) -> String {
        let address = self.node(self.me).map_or_default(|node| node.peer);
        format!(
            "this host is a clone of {0}: another host with the same name and data directory has answered at {address}. \
             Stop vipd here (systemctl disable --now vipd), or, if that host is gone for good, run vipctl member replace \
             {0} --peer HOST:PORT on another member",
            self.name
        )
    }
}

#[cfg(test)]
mod tests;
