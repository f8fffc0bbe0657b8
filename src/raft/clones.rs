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

use super::SharedRaftState;
use super::types::MembershipNode;
use vipd_api::proto;
use vipd_engine::decide::timing::REPORT_TIMEOUT;
use vipd_model::{Incarnation, Time};

/// How long a stray host stays listed after its last request. A clone that restarts with an empty directory
/// (`reverted.rs`) is silent for 3 s before it asks to join, and should stay listed during that gap.
const STRAY_MEMORY: Duration = Duration::from_secs(6);

/// A host that claims to be a member but is not at that member's address. Its reports are ignored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StrayHost {
    pub member: String,
    /// The source address of its requests.
    pub source: Option<IpAddr>,
    pub kind: StrayHostKind,
}

/// What is known about a [`StrayHost`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StrayHostKind {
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
pub(super) struct CloneDetector {
    /// When this process began, in nanoseconds since the host booted. It also serves as the id of the process.
    process_started_at: Time,
    is_clone: AtomicBool,
    /// Wakes the task that holds the lifeline when `is_clone` has changed.
    changed: Notify,
    hosts: Mutex<CloneDetectorState>,
}

#[derive(Default)]
struct CloneDetectorState {
    responders: BTreeMap<Incarnation, RespondingProcess>,
    /// The stray hosts, keyed by the member name that they use. Each entry includes the time of the host's last
    /// request.
    strays: BTreeMap<String, (Time, StrayHost)>,
    /// The arrival time and source address of each member's last accepted report.
    accepted_reports: BTreeMap<Incarnation, (Time, IpAddr)>,
}

/// The process that most recently answered a request sent to a member's address.
#[derive(Clone, Copy)]
struct RespondingProcess {
    process: u64,
    /// The send time of the last request that `process` answered.
    request_sent_at: Time,
    /// The source address of the reports from the member's host. It can differ from the dialled address if the host is
    /// behind NAT or has several addresses.
    source: Option<IpAddr>,
}

impl CloneDetector {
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

    pub(super) fn new(process_started_at: Time) -> Self {
        Self {
            process_started_at,
            is_clone: AtomicBool::new(false),
            changed: Notify::new(),
            hosts: Mutex::default(),
        }
    }

    pub(super) fn own_process_id(&self) -> u64 {
        self.process_started_at.as_nanos()
    }

    pub(super) fn is_clone(&self) -> bool {
        self.is_clone.load(Ordering::Relaxed)
    }

    /// Records that `process` answered a request at the address of `member`.
    pub(super) fn note_response(&self, member: Incarnation, process: u64, request_sent_at: Time) {
        let mut hosts = self.hosts.lock();
        let source = hosts.responders.get(&member).and_then(|resident| resident.source);
        hosts.responders.insert(member, RespondingProcess { process, request_sent_at, source });
    }

    /// Returns when we sent the last report that `member` has answered.
    pub(super) fn last_answered_report_at(&self, member: Incarnation) -> Option<Time> {
        self.hosts.lock().responders.get(&member).map(|resident| resident.request_sent_at)
    }

    /// Returns `Some` if the last response from the address of `member` did not come from `process`. The value is the
    /// time since we sent the request that the other process answered.
    pub(super) fn time_since_other_responded(
        &self,
        member: Incarnation,
        process: u64,
        now: Time,
    ) -> Option<Duration> {
        let resident = *self.hosts.lock().responders.get(&member)?;
        (resident.process != process).then(|| now.since(resident.request_sent_at))
    }

    /// Returns true if the report in `request` comes from the real member. Otherwise records the sender as a stray.
    pub(super) fn accept_report(
        &self,
        (id, node): (Incarnation, &MembershipNode),
        request: &proto::ReportRequest,
        source: Option<IpAddr>,
        now: Time,
    ) -> bool {
        let mut hosts = self.hosts.lock();
        let is_own = match hosts.responders.get_mut(&id) {
            _ if request.is_clone => false,
            Some(resident) if resident.process == request.process => {
                resident.source = source;
                true
            }
            resident => is_successor(resident.copied(), node, request, source, now),
        };
        if !is_own {
            let kind = if request.is_clone {
                StrayHostKind::Clone
            } else if hosts.do_reports_alternate((id, node), source, now) {
                StrayHostKind::Rival
            } else {
                StrayHostKind::Unconfirmed
            };
            hosts.note_stray(StrayHost { member: node.name.clone(), source, kind }, now);
        } else if let Some(source) = source {
            hosts.accepted_reports.insert(id, (now, source));
        }
        is_own
    }

    /// Records a refused request to join. The host used the name `member`, but lacks that member's data directory.
    pub(super) fn note_refused_join(
        &self,
        member: &str,
        source: Option<IpAddr>,
        kind: StrayHostKind,
        now: Time,
    ) {
        self.hosts.lock().note_stray(StrayHost { member: member.to_owned(), source, kind }, now);
    }

    pub(super) fn strays(&self, now: Time) -> Vec<StrayHost> {
        let hosts = self.hosts.lock();
        let recent = hosts.strays.values().filter(|(at, _)| now.since(*at) < STRAY_MEMORY);
        recent.map(|(_, stray)| stray.clone()).collect()
    }

    /// Forgets the members that have left the cluster.
    pub(super) fn retain_members(&self, members: &[(Incarnation, MembershipNode)]) {
        let is_member = |known: &Incarnation| members.iter().any(|(id, _)| id == known);
        let mut hosts = self.hosts.lock();
        hosts.responders.retain(|known, _| is_member(known));
        hosts.accepted_reports.retain(|known, _| is_member(known));
    }

    /// Returns true if another process answered at this member's address while this process was already running. That
    /// answer was given no earlier than `sent - ago`. A restart cannot cause a false positive, because the previous
    /// process exited before this one started. Halving the uptime leaves a safety margin, because `ago` was measured on
    /// another member's clock.
    fn ran_concurrently(&self, ago: Duration, sent: Time) -> bool {
        ago < sent.since(self.process_started_at) / 2
    }
}

/// Decides whether to accept a report from a new process, which has not yet answered at the member's address. The
/// process is accepted if it runs on the member's host. It is also accepted if it is configured with a new address and
/// the old address no longer responds.
fn is_successor(
    resident: Option<RespondingProcess>,
    node: &MembershipNode,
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
    has_moved && resident.is_none_or(|resident| now.since(resident.request_sent_at) >= REPORT_TIMEOUT)
}

impl CloneDetectorState {
    /// Returns true if reports alternate between two hosts: the member's own host has reported since the last request
    /// from the stray at `source`.
    fn do_reports_alternate(
        &self,
        (id, node): (Incarnation, &MembershipNode),
        source: Option<IpAddr>,
        now: Time,
    ) -> bool {
        let Some((noted, stray)) = self.strays.get(&node.name) else { return false };
        let is_same_stray = stray.source == source && now.since(*noted) < STRAY_MEMORY;
        is_same_stray
            && self.accepted_reports.get(&id).is_some_and(|(at, own)| at > noted && Some(*own) != source)
    }

    fn note_stray(&mut self, stray: StrayHost, now: Time) {
        self.strays.retain(|_, (at, _)| now.since(*at) < STRAY_MEMORY);
        let known = self.strays.get(&stray.member).map(|(_, known)| known.kind);
        let member = &stray.member;
        let source = stray.source.map(tracing::field::display);
        match stray.kind {
            kind if known == Some(kind) => {}
            StrayHostKind::Unconfirmed if known.is_some() => return,
            StrayHostKind::Namesake if known == Some(StrayHostKind::Clone) => return,
            StrayHostKind::Rival if matches!(known, Some(StrayHostKind::Clone | StrayHostKind::Namesake)) => {
                return;
            }
            StrayHostKind::Unconfirmed => {}
            StrayHostKind::Rival => {
                tracing::warn!(%member, source, "a second host reports in a member's name: stop vipd on that host");
            }
            StrayHostKind::Clone => {
                tracing::warn!(%member, source, "a second host runs as a clone of a member: stop vipd on that host");
            }
            StrayHostKind::Namesake => {
                tracing::warn!(%member, source, "a second host asks to join in the name of a running member: refused");
            }
        }
        self.strays.insert(stray.member.clone(), (now, stray));
    }
}

impl SharedRaftState {
    /// Handles a response which says that another process has answered at this member's address. `sent` is when this
    /// process sent its report. If both processes ran at the same time, this one is a clone.
    pub(super) fn on_other_process_responded(&self, ago: Duration, sent: Time) {
        if self.clone_detector.ran_concurrently(ago, sent) && self.clone_detector.set_clone(true) {
            tracing::error!("{}", self.clone_reason());
            self.update_elections();
        }
    }

    /// Clears the clone flag when a request arrives from the cluster. The request proves that this process is at the
    /// member's address.
    pub(super) fn on_request_received(&self) {
        if self.clone_detector.set_clone(false) {
            tracing::warn!("the cluster now reaches this host as {}: it takes part again", self.name);
            self.update_elections();
        }
    }

    /// Returns the message that a clone shows in its log and in `status` to explain why it is not a member.
    pub(super) fn clone_reason(&self) -> String {
        let address = self.node(self.incarnation).map_or_default(|node| node.peer);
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
