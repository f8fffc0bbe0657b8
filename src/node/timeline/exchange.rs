//! Brings the timeline to every member. Each report has a digest of it, and two members whose digests differ send each other
//! their copies. So a member that has restarted gets the whole story back, and a lost host takes nothing with it.

use std::time::Duration;

use futures_util::future::join_all;

use super::EventTimeline;
use vipd_engine::decide::timing::{REPORT_INTERVAL, REPORT_TIMEOUT};
use vipd_model::Name;
use vipd_raft::{Consensus, DelegatedCommand, DelegatedResponse, OperatorIdentity};
use vipd_runtime::{self as runtime, clock};

/// The timeout of one exchange. It is short, because an exit may be waiting for it.
const EXCHANGE_TIMEOUT: Duration = Duration::from_millis(250);

/// Runs until the process exits.
pub async fn run(timeline: EventTimeline, consensus: Consensus) {
    let mut own = timeline.entries.subscribe();
    let mut reports = consensus.reports().watch_received();
    loop {
        if exchange_now(&timeline, &consensus).await {
            // The next reports show whether the digests still differ.
            runtime::sleep(REPORT_INTERVAL).await;
            continue;
        }
        tokio::select! {
            Ok(()) = own.changed() => {}
            Ok(()) = reports.changed() => {}
            else => return,
        }
    }
}

/// Exchanges the timeline with each member that reports another one. Returns false if there is no such member.
pub async fn exchange_now(timeline: &EventTimeline, consensus: &Consensus) -> bool {
    let members = differing_members(timeline, consensus);
    join_all(members.iter().map(|member| exchange(timeline, consensus, member))).await;
    !members.is_empty()
}

fn differing_members(timeline: &EventTimeline, consensus: &Consensus) -> Vec<Name> {
    let own = timeline.digest();
    let mut members = Vec::new();
    for (member, (at, report)) in consensus.reports().watch_received().borrow().iter() {
        let differs = report.timeline_digest.is_some_and(|theirs| theirs != own);
        if differs && clock::now().since(*at) < REPORT_TIMEOUT {
            members.push(member.clone());
        }
    }
    members
}

async fn exchange(timeline: &EventTimeline, consensus: &Consensus, member: &Name) {
    let request = DelegatedCommand::Timeline(timeline.to_proto());
    if let Ok(DelegatedResponse::Timeline(theirs)) =
        consensus.send_to_member(member, request, &OperatorIdentity::default(), EXCHANGE_TIMEOUT).await
    {
        timeline.merge(theirs);
    }
}
