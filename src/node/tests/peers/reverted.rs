//! A member whose data directory was replaced by an older copy of itself. Others remember what it had saved.

use vipd_api::proto::{AppendRequest, Envelope, LogId, RaftVote};

use super::{LEASE, Member, members_are, restarted};

/// As the leader of term 4, with what it remembers of this directory.
fn heartbeat(m: &Member, known: u64) -> AppendRequest {
    AppendRequest {
        envelope: Some(Envelope { known, ..m.envelope() }),
        vote: Some(RaftVote { term: 4, voted_for: 99, committed: true }),
        prev_log_id: Some(LogId { term: 4, index: 0 }),
        ..AppendRequest::default()
    }
}

#[tokio::test]
async fn hole_9_a_member_that_lost_saved_changes_neither_acknowledges_nor_votes() {
    let mut m = restarted().await;
    m.wait_for_quarantine().await;
    let saved =
        m.client.append(members_are(&m, 0, &[98, 99, m.me.0])).await.expect("an answer").into_inner().saved;
    assert!(saved > 0);
    let answer = m.client.append(heartbeat(&m, saved)).await.expect("it has what it had").into_inner();
    assert!(answer.granted_ms > 0 && answer.saved >= saved);

    // More than it has: this is what a leader says to an old copy.
    let refused = m.client.append(heartbeat(&m, answer.saved + 100)).await.expect_err("an append");
    assert!(refused.message().contains("older copy"), "{refused}");
    // From then on it takes no part, whoever asks, and whatever that one remembers.
    assert!(m.client.append(heartbeat(&m, 0)).await.is_err());
    let mut asked = m.vote(m.envelope());
    asked.leadership_transfer = true;
    for refused in [m.client.pre_vote(asked.clone()).await, m.client.vote(asked).await] {
        let refused = refused.expect_err("a vote");
        assert!(refused.message().contains("older copy"), "{refused}");
    }
    // It campaigns no more either. Without the guard it would, after the longest election timeout.
    let before = m.group.view();
    tokio::time::sleep(LEASE * 2).await;
    assert_eq!((m.group.view().term, m.group.view().campaigned), (before.term, before.campaigned));
}
