//! The outcome of an operator's request that a follower delegates to a leader that does not respond.

use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use vipd_api::proto::TransferLeaderRequest;
use vipd_raft::{DelegatedCommand, DelegationError, OperatorIdentity};

use super::lifeline::{BOUND, Follower};
use super::until;

#[tokio::test]
async fn only_a_sent_request_has_an_unknown_outcome() {
    let f = Follower::start().await;
    until("it follows its leader", || f.member.group.view().leader.is_some()).await;
    let transfer = || DelegatedCommand::Transfer(TransferLeaderRequest::default());
    let (group, leader) = (f.member.group.clone(), f.leader);
    let accepting = tokio::spawn(async move {
        loop {
            let (mut stream, _) = leader.accept().await.expect("a connection");
            // The leader reads every request and never responds.
            tokio::spawn(async move { while stream.read(&mut [0; 512]).await.is_ok_and(|n| n > 0) {} });
        }
    });
    let answer = group.delegate(transfer(), &OperatorIdentity::default(), Duration::from_millis(500)).await;
    assert_eq!(
        answer.err(),
        Some(DelegationError::OutcomeUnknown("az-b".to_owned())),
        "it may have moved the VIP"
    );

    // Close the leader's port.
    accepting.abort();
    let _ = accepting.await;
    let refused = async {
        while group.delegate(transfer(), &OperatorIdentity::default(), Duration::from_millis(500)).await.err()
            != Some(DelegationError::NotSent)
        {}
    };
    tokio::time::timeout(BOUND, refused).await.expect("without a connection nothing was sent");
}
