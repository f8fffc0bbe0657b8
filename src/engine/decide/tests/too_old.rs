//! A member whose version is too old for the cluster.

use super::world::*;
use crate::decide::*;
use vipd_model::*;

#[test]
fn an_old_member_is_logged_once() {
    let mut w = World::steady();
    for applied in 1..4 {
        w.peer("b", |peer| {
            (peer.too_old_release, peer.applied) = (ReleaseVersion::too_old("0.3.0"), applied)
        });
    }
    assert_eq!(w.stories(|notice| matches!(notice, LogNotice::PeerTooOld(..))), 1);
}
