//! A member whose data directory was replaced by an older copy. The other members remember how much it had saved.

use vipd_api::proto::{AppendRequest, Envelope, LogId, RaftVote};

use super::{LEASE, Member, membership_append, restarted};

/// Returns a heartbeat from the leader of term 4. `known` is how much the leader remembers this member to have saved.
fn heartbeat(m: &Member, known: u64) -> AppendRequest {
    AppendRequest {
        envelope: Some(Envelope { known, ..m.envelope() }),
        vote: Some(RaftVote { term: 4, voted_for: 99, committed: true }),
        prev_log_id: Some(LogId { term: 4, index: 0 }),
        ..AppendRequest::default()
    }
}

#[tokio::test]
async fn hole_9_a_reverted_member_stops_taking_part() {
    let mut m = restarted().await;
    m.wait_for_quarantine().await;
    let saved = m
        .client
        .append(membership_append(&m, 0, &[98, 99, m.me.0]))
        .await
        .expect("an answer")
        .into_inner()
        .saved;
    assert!(saved > 0);
    let answer = m.client.append(heartbeat(&m, saved)).await.expect("it has what it had").into_inner();
    assert!(answer.granted_ms > 0 && answer.saved >= saved);

    // An old copy sees this: the leader remembers more than the member has saved.
    let refused = m.client.append(heartbeat(&m, answer.saved + 100)).await.expect_err("an append");
    assert!(refused.message().contains("older copy"), "{refused}");
    // From then on, the member refuses appends and votes, whatever the caller remembers.
    assert!(m.client.append(heartbeat(&m, 0)).await.is_err());
    let mut asked = m.vote(m.envelope());
    asked.leadership_transfer = true;
    for refused in [m.client.pre_vote(asked.clone()).await, m.client.vote(asked).await] {
        let refused = refused.expect_err("a vote");
        assert!(refused.message().contains("older copy"), "{refused}");
    }
    // The member also stops campaigning. Without the guard, it would campaign after the longest election timeout.
    let before = m.group.view();
    tokio::time::sleep(LEASE * 2).await;
    assert_eq!((m.group.view().term, m.group.view().campaigned_at), (before.term, before.campaigned_at));
}
