//! A member whose host has a notice from AWS.

use super::world::*;
use crate::decide::*;
use crate::ledger::{LedgerCommand, SwitchoverCause};
use vipd_model::HostNoticeKind::*;
use vipd_model::*;

pub(super) fn notice(kind: HostNoticeKind) -> HostNotice {
    HostNotice::new(kind, None)
}

impl World {
    pub(super) fn gets_notice(&mut self, notice: HostNotice) {
        self.event(Event::HostNotices(vec![notice]));
        self.run(ms(100));
    }
}

#[test]
fn a_notice_needs_a_target_that_stays_longer() {
    let due = HostNotice { is_near: true, ..notice(ScheduledEvent) };
    // Each case has the notices of the owner, b and c, and then the next owner. b has a higher priority than c.
    for (own, of_b, of_c, next) in [
        (SpotInterruption, None, None, Some(B)),
        (Termination, Some(notice(RebalanceRecommendation)), None, Some(B)),
        (Termination, Some(notice(Termination)), Some(due), Some(C)),
        (SpotInterruption, Some(notice(Termination)), Some(notice(SpotInterruption)), None),
        (RebalanceRecommendation, None, None, None),
    ] {
        let mut w = World::steady();
        w.peer("b", |peer| peer.notice = of_b);
        w.peer("c", |peer| peer.notice = of_c);
        w.gets_notice(notice(own));
        assert_eq!(w.transfers().first().copied(), next, "{own:?}, {of_b:?}, {of_c:?}");
        assert!(next.is_none() || w.cause() == SwitchoverCause::Notice);
    }
}

/// That member would hand the VIP straight back.
#[test]
fn a_notice_avoids_a_target_without_haproxy() {
    let mut w = World::steady();
    w.peer("b", |peer| peer.health = Health::Absent("no socket".into()));
    w.peer("c", |peer| peer.is_reachable = false);
    w.gets_notice(notice(SpotInterruption));
    assert_eq!(w.transfers(), []);
}

#[test]
fn a_scheduled_event_moves_the_vip_in_time() {
    for is_cancelled in [false, true] {
        let mut w = World::steady();
        let lead = w.settings.relay_limit + secs(300);
        let start = WallMs(w.wall().0 + vipd_model::millis(lead + secs(2)));
        w.gets_notice(HostNotice::new(ScheduledEvent, Some(start)));
        w.run(ms(1_800));
        assert_eq!(w.transfers(), []);
        if is_cancelled {
            w.event(Event::HostNotices(Vec::new()));
        }
        w.run(ms(200));
        assert_eq!(w.transfers().is_empty(), is_cancelled);
    }
}

#[test]
fn a_notice_overrides_a_pause() {
    let mut w = World::steady();
    w.apply(w.view.term, &LedgerCommand::Pause { at: WallMs(0) });
    w.gets_notice(notice(Termination));
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn a_member_with_a_notice_stays_eligible() {
    let mut w = World::steady().without_others();
    w.peer("c", |peer| peer.notice = Some(notice(SpotInterruption)));
    w.unhealthy();
    w.run(ms(50));
    assert_eq!(w.transfers(), [C]);
}

#[test]
fn a_near_notice_prevents_a_failback() {
    let mut w = World::steady_with(|setup| setup.reloadable.failback = true).without_others();
    w.raft(|view| view.nodes.get_mut(&B).expect("b").priority = 1_000);
    w.peer("b", |peer| peer.notice = Some(notice(SpotInterruption)));
    w.run(secs(15));
    assert_eq!(w.transfers(), []);
    w.peer("b", |peer| peer.notice = Some(notice(RebalanceRecommendation)));
    w.until(|w| w.transfers() == [B]);
}

#[test]
fn an_unconfirmed_port_blocks_no_notice() {
    let mut w = World::steady();
    for member in ["b", "c"] {
        w.peer(member, |peer| peer.port_finding = Some(UnreachablePortFinding::Unconfirmed));
    }
    w.gets_notice(notice(Termination));
    assert_eq!(w.transfers(), [B]);
}
