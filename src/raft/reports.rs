//! Each member reports its state to the others, once a second and when it changes.

mod size;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

pub use self::size::{REPORT_MAX_BYTES, truncate_report};
use self::size::{ReportSizeError, check_size};
use super::SharedRaftState;
use super::reverted::OLDER_COPY_REASON;
use super::secrets::TunnelSecrets;
use super::types::MembershipNode;
use vipd_api::proto;
use vipd_engine::decide::timing::{REPORT_DEADLINE, REPORT_INTERVAL};
use vipd_model::{Incarnation, Name, Time, TunnelSecret};
use vipd_runtime as runtime;
use vipd_runtime::clock;
use vipd_runtime::fault;

/// Each member's latest report and its arrival time. The report includes the measured round-trip time to that member.
pub type ReceivedReports = BTreeMap<Name, (Time, Arc<proto::Member>)>;

/// How many slow round trips in a row count as a slow network. A single one may come from a paused process or a lost
/// packet.
const RECENT_ROUND_TRIPS: usize = 3;

fn missed_members(report: &proto::Member) -> impl Iterator<Item = &String> {
    report.contacts.iter().filter(|contact| contact.missed).map(|contact| &contact.member)
}

/// Holds this member's own report, and the latest report from each other member.
#[derive(Debug, Default)]
pub struct MemberReportExchange {
    /// The most recent round-trip times to each member, in milliseconds.
    recent_round_trips: Mutex<BTreeMap<Name, VecDeque<f64>>>,
    own_report: Mutex<proto::Member>,
    changed: Notify,
    received: watch::Sender<ReceivedReports>,
    pub secrets: TunnelSecrets,
}

impl MemberReportExchange {
    /// Replaces this member's report. The report is sent at once if `is_news` holds for the old one and the new one.
    pub fn set_own_report(&self, mine: proto::Member, is_news: fn(&proto::Member, &proto::Member) -> bool) {
        let mine = truncate_report(mine);
        let mut old = self.own_report.lock();
        if is_news(&old, &mine) {
            self.changed.notify_one();
        }
        *old = mine;
    }

    /// Sends this member's report without waiting for the next round.
    pub fn send_now(&self) {
        self.changed.notify_one();
    }

    /// Sends this member's tunnel secret to the other members. Call it once the relay rules are installed, because
    /// the other members use the secret at once.
    pub fn publish_secret(&self, secret: TunnelSecret) {
        self.secrets.publish(secret);
        self.changed.notify_one();
    }

    /// Returns a receiver for the other members' latest reports.
    pub fn watch_received(&self) -> watch::Receiver<ReceivedReports> {
        self.received.subscribe()
    }

    /// Returns the disk sync time that the member `name` last reported, or zero if it is unknown.
    pub(super) fn disk_sync_time(&self, name: &str) -> Duration {
        let heard = self.received.borrow();
        let report = heard.iter().find(|(member, _)| member.as_str() == name);
        let millis = report.and_then(|(_, (_, report))| report.disk_sync_ms).unwrap_or_default();
        Duration::try_from_secs_f64(millis / 1000.0).unwrap_or_default()
    }

    /// Waits until a report from the member `name` has arrived, or until the timeout `patience` expires.
    pub(super) async fn wait_for_report(&self, name: &Name, patience: Duration) {
        self.changed.notify_one();
        let mut heard = self.watch_received();
        let _ = runtime::timeout(patience, heard.wait_for(|heard| heard.contains_key(name))).await;
    }

    pub(super) fn exchange(&self, theirs: proto::Member) -> Result<proto::Member, ReportSizeError> {
        self.store_report(theirs, None)?;
        Ok(self.own_report())
    }

    pub(super) fn own_report(&self) -> proto::Member {
        self.own_report.lock().clone()
    }

    /// Stores a member's report. The caller must have verified the sender. If the report arrived as the response to our
    /// request, `took` is the round-trip time.
    fn store_report(&self, mut theirs: proto::Member, took: Option<Duration>) -> Result<(), ReportSizeError> {
        check_size(&theirs)?;
        let Ok(name) = theirs.name.parse::<Name>() else { return Ok(()) };
        let least = took.map(|took| self.record_round_trip(&name, took));
        self.received.send_modify(|heard| {
            let mut arrived = clock::now();
            // If another report from the same member arrived while our request was in flight, prefer it to this
            // response, because it may be newer. No change is lost, since the member reports again after each change.
            let is_overtaken = |at: Time| took.is_some_and(|took| arrived.since(at) < took);
            if let Some((at, newer)) = heard.get(&name).filter(|(at, _)| is_overtaken(*at)) {
                arrived = *at;
                theirs = proto::Member::clone(newer);
            }
            let known = heard.get(&name).map(|(_, member)| member);
            // If the sender has just lost contact with a third member, exchange reports at once. The sender needs to
            // know whether we can still reach that member.
            if missed_members(&theirs)
                .any(|name| known.is_none_or(|known| missed_members(known).all(|old| old != name)))
            {
                self.changed.notify_one();
            }
            theirs.peer_port_refuses = false;
            let before = known.and_then(|member| member.round_trip_ms);
            theirs.round_trip_least_ms =
                least.unwrap_or_else(|| known.and_then(|member| member.round_trip_least_ms));
            theirs.round_trip_ms = took.map_or(before, |took| Some(smooth_round_trip(before, took)));
            heard.insert(name, (arrived, Arc::new(theirs)));
        });
        Ok(())
    }
}

impl MemberReportExchange {
    /// Records a round trip. Returns the shortest of the last `RECENT_ROUND_TRIPS` round trips, once there are that many.
    fn record_round_trip(&self, name: &Name, took: Duration) -> Option<f64> {
        let mut recent = self.recent_round_trips.lock();
        let of_this = recent.entry(name.clone()).or_default();
        of_this.push_back(millis(took));
        if of_this.len() > RECENT_ROUND_TRIPS {
            of_this.pop_front();
        }
        if of_this.len() < RECENT_ROUND_TRIPS {
            return None;
        }
        of_this.iter().copied().reduce(f64::min)
    }

    /// Clears a member's round-trip time after a failed request. Otherwise `status` would conclude that the member's
    /// peer port is open. A refused connection is noted until the member's next report.
    fn on_unanswered(&self, name: &str, is_refused: bool) {
        self.received.send_if_modified(|heard| {
            let report = heard.values_mut().find(|(_, member)| member.name == name);
            report.is_some_and(|(_, member)| {
                let member = Arc::make_mut(member);
                let was_refused = std::mem::replace(&mut member.peer_port_refuses, is_refused);
                member.round_trip_ms.take().is_some() || was_refused != is_refused
            })
        });
    }

    pub(super) fn has_announced_exit(&self, name: &str) -> bool {
        let received = self.received.borrow();
        received
            .iter()
            .any(|(member, (_, report))| member.as_str() == name && (report.restarting || report.stopping))
    }

    /// Drops the report of a member whose process has exited. The member counts as silent until its next report. If it
    /// is in fact still running, that report arrives within a second.
    pub(super) fn forget(&self, name: &str) {
        self.retain(|member| member.as_str() != name);
    }

    /// Drops the reports of members that have left the cluster.
    fn retain_members(&self, members: &[(Incarnation, MembershipNode)]) {
        self.retain(|name| members.iter().any(|(_, node)| node.name == name.as_str()));
    }

    fn retain(&self, stays: impl Fn(&Name) -> bool) {
        self.received.send_if_modified(|heard| {
            let before = heard.len();
            heard.retain(|member, _| stays(member));
            heard.len() != before
        });
        self.recent_round_trips.lock().retain(|member, _| stays(member));
    }
}

/// The average round trip in milliseconds, smoothed as TCP does it (RFC 6298, section 2).
fn smooth_round_trip(before: Option<f64>, took: Duration) -> f64 {
    let took = millis(took);
    let smooth = before.map_or(took, |before| before + (took - before) / 8.0);
    (smooth * 1000.0).round() / 1000.0
}

/// Converts `took` to milliseconds, rounded to the nearest microsecond.
fn millis(took: Duration) -> f64 {
    (took.as_secs_f64() * 1_000_000.0).round() / 1000.0
}

/// Reports to every other member of the cluster until the process exits. An unresponsive member does not delay the
/// reports to the others.
pub(super) async fn run(shared: Arc<SharedRaftState>) {
    let mut calls = FuturesUnordered::new();
    let mut due = BTreeMap::new();
    let mut called = BTreeSet::new();
    let mut next_round = clock::now() + REPORT_INTERVAL;
    loop {
        tokio::select! {
            biased;
            Some(id) = calls.next() => drop(called.remove(&id)),
            _ = runtime::timeout(next_round.since(clock::now()), shared.reports.changed.notified()) => {
                fault!(wait "report.send");
                let others = shared.other_nodes();
                shared.reports.retain_members(&others);
                shared.clone_detector.retain_members(&others);
                due = others.into_iter().collect();
                next_round = clock::now() + REPORT_INTERVAL;
            }
        }
        for (id, node) in due.extract_if(.., |id, _| called.insert(*id)) {
            calls.push(report_to(&shared, id, node));
        }
    }
}

async fn report_to(shared: &SharedRaftState, id: Incarnation, node: MembershipNode) -> Incarnation {
    let membership = shared.own_membership.included_at();
    let mut member = shared.reports.own_report();
    if shared.rollback_detector.is_rolled_back() {
        OLDER_COPY_REASON.clone_into(&mut member.not_eligible);
    }
    let own_certificate = certificate_id(&member);
    let request = proto::ReportRequest {
        envelope: Some(shared.envelope(id)),
        member: Some(member),
        membership,
        process: shared.clone_detector.own_process_id(),
        is_clone: shared.clone_detector.is_clone(),
        tunnel_secret: shared.reports.secrets.encode_own(),
    };
    let before = shared.position_if_following(id);
    let asked = clock::now();
    let answer = shared
        .connections
        .call(&node.name, &node.peer, REPORT_DEADLINE, |mut c| async move { c.report(request).await })
        .await;
    if let Ok(answer) = &answer {
        shared.check_for_rollback(answer.known);
        if let Some((before, leader)) = before.zip(answer.leader) {
            shared.compare_with_leader(before, &leader);
        }
        if let Some(ago) = answer.other_answered_ms {
            shared.on_other_process_responded(Duration::from_millis(ago), asked);
        }
    }
    match answer {
        Ok(proto::ReportResponse { removed_at: Some(at), .. }) => shared.on_removal_reported(at),
        Ok(proto::ReportResponse {
            member: Some(theirs),
            membership,
            members,
            process,
            tunnel_secret,
            ..
        }) if theirs.name == node.name => {
            shared.connections.note_certificates(&node.peer, [own_certificate, certificate_id(&theirs)]);
            shared.clone_detector.note_response(id, process, asked);
            shared.store_roster(id, membership, &members);
            shared.reports.secrets.learn(&node.name, tunnel_secret.as_deref());
            if let Err(error) = shared.reports.store_report(theirs, Some(clock::now().since(asked))) {
                shared.log_limiter.log(&node.name, format_args!("its report is refused: {error}"));
            }
        }
        Ok(_) => {}
        Err(error) => {
            tracing::debug!(member = %node.name, %error, "report not delivered");
            shared.reports.on_unanswered(&node.name, error.is_refused());
        }
    }
    id
}

/// Identifies a member's certificate. A new CA may use a serial number again.
fn certificate_id(report: &proto::Member) -> (String, Option<String>) {
    (report.certificate_serial.clone(), report.certificate_from.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_response_replaces_no_newer_report() {
        let report = |stopping| proto::Member { name: "az-b".into(), stopping, ..proto::Member::default() };
        for (took, is_replaced) in [(Duration::from_mins(1), false), (Duration::ZERO, true)] {
            let reports = MemberReportExchange::default();
            reports.exchange(report(true)).unwrap();
            reports.store_report(report(false), Some(took)).unwrap();
            let (_, kept) = reports.watch_received().borrow().values().next().cloned().unwrap();
            assert_eq!((kept.stopping, kept.round_trip_ms), (!is_replaced, Some(millis(took))));
        }
    }

    /// A process that stalls for half a second delays only one round trip, which must not look like a slow network.
    #[test]
    fn fault_29_one_slow_round_trip_is_ignored() {
        let reports = MemberReportExchange::default();
        let name: Name = "az-b".parse().unwrap();
        let took = |ms: u64| {
            let theirs = proto::Member { name: name.to_string(), ..proto::Member::default() };
            reports.store_report(theirs.clone(), Some(Duration::from_millis(ms))).unwrap();
            // An unsolicited report has no round-trip time, and must not change the measurement.
            reports.store_report(theirs, None).unwrap();
            let (_, member) = reports.watch_received().borrow().get(&name).cloned().unwrap();
            (member.round_trip_ms.unwrap(), member.round_trip_least_ms)
        };
        assert_eq!(took(500), (500.0, None));
        assert_eq!(took(1).1, None);
        assert_eq!(took(2).1, Some(1.0));
        let (smooth, least) = took(500);
        assert!(smooth > 30.0 && least == Some(1.0), "{smooth} {least:?}");
        assert_eq!((took(80).1, took(90).1), (Some(2.0), Some(80.0)), "three in a row");
        assert_eq!(took(3).1, Some(3.0));
        reports.forget("az-b");
        assert_eq!(took(70), (70.0, None), "another process");
    }
}
