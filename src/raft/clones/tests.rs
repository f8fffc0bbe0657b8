use super::*;

const MEMBER: Incarnation = Incarnation(1);
const PEER: &str = "10.0.1.10:7400";
const HOME: &str = "10.0.1.10";
const ELSEWHERE: &str = "10.0.4.10";

/// Another member's view of az-a, whose process 17 has just answered at `peer`.
struct Observer {
    clones: CloneDetector,
    node: MembershipNode,
    now: Time,
}

impl Observer {
    fn of(peer: &str) -> Self {
        let node = MembershipNode { name: "az-a".into(), peer: peer.into(), ..MembershipNode::default() };
        let observer =
            Self { clones: CloneDetector::new(Time::default()), node, now: Time::from_millis(60_000) };
        observer.clones.note_response(MEMBER, 17, observer.now);
        observer
    }

    fn report(&self, process: u64) -> proto::ReportRequest {
        let member = proto::Member { peer: self.node.peer.clone(), ..Default::default() };
        proto::ReportRequest { member: Some(member), process, ..Default::default() }
    }

    fn accepts(&self, request: &proto::ReportRequest, source: &str) -> bool {
        self.clones.accept_report((MEMBER, &self.node), request, source.parse().ok(), self.now)
    }

    fn reports_a_clone(&self) -> bool {
        self.clones.strays(self.now).iter().any(|stray| stray.kind == StrayHostKind::Clone)
    }
}

#[test]
fn reports_from_another_host_are_ignored() {
    for peer in [PEER, "az-a.example:7400"] {
        let mut observer = Observer::of(peer);
        assert!(observer.accepts(&observer.report(17), HOME));
        assert!(!observer.accepts(&observer.report(42), ELSEWHERE));
        observer.now = observer.now + Duration::from_hours(1);
        assert!(!observer.accepts(&observer.report(42), ELSEWHERE));
        assert!(!observer.reports_a_clone(), "the member may have moved");
    }
}

#[test]
fn a_clone_sharing_the_address_is_reported() {
    let mut observer = Observer::of(PEER);
    assert!(!observer.accepts(&proto::ReportRequest { is_clone: true, ..observer.report(42) }, HOME));
    assert!(observer.accepts(&observer.report(17), HOME));
    assert!(observer.reports_a_clone());
    observer.now = observer.now + STRAY_MEMORY;
    assert!(!observer.reports_a_clone());
}

#[test]
fn alternating_reports_reveal_a_rival() {
    let mut observer = Observer::of(PEER);
    // The original host runs on an older copy of the data directory, so it answers no call.
    observer.clones = CloneDetector::new(Time::default());
    let mut kinds_after = |process, source| {
        observer.now = observer.now + STRAY_MEMORY / 3;
        assert_eq!(observer.accepts(&observer.report(process), source), source == HOME);
        observer.clones.strays(observer.now).iter().map(|stray| stray.kind).collect::<Vec<_>>()
    };
    assert_eq!(kinds_after(17, HOME), []);
    assert_eq!(kinds_after(42, ELSEWHERE), [StrayHostKind::Unconfirmed]);
    assert_eq!(kinds_after(42, ELSEWHERE), [StrayHostKind::Unconfirmed], "the member may have moved");
    assert_eq!(kinds_after(18, HOME), [StrayHostKind::Unconfirmed], "the member may have moved back");
    for _ in 0..3 {
        assert_eq!(kinds_after(42, ELSEWHERE), [StrayHostKind::Rival]);
    }
    assert_eq!(kinds_after(42, ELSEWHERE), [StrayHostKind::Unconfirmed], "the original has stopped");
}

#[test]
fn a_restarted_member_is_accepted_at_once() {
    let observer = Observer::of(PEER);
    assert!(observer.accepts(&observer.report(17), "10.0.1.77"));
    assert!(observer.accepts(&observer.report(18), "10.0.1.77"));
    assert!(observer.accepts(&observer.report(19), HOME));
    assert_eq!(observer.clones.strays(observer.now), []);
}

#[test]
fn a_new_address_is_accepted_after_silence() {
    let mut observer = Observer::of(PEER);
    let member = proto::Member { peer: format!("{ELSEWHERE}:7400"), ..Default::default() };
    let moved = proto::ReportRequest { member: Some(member), ..observer.report(18) };
    assert!(!observer.accepts(&moved, ELSEWHERE));
    observer.now = observer.now + REPORT_TIMEOUT;
    assert!(observer.accepts(&moved, ELSEWHERE));
    assert!(!observer.reports_a_clone());
}

#[test]
fn a_restarted_process_is_not_a_clone() {
    let observer = Observer::of(PEER);
    let restarted = CloneDetector::new(observer.now + Duration::from_millis(1));
    for seconds in [1, 10, 100_000] {
        let sent = observer.now + Duration::from_secs(seconds);
        let ago =
            observer.clones.time_since_other_responded(MEMBER, restarted.own_process_id(), sent).unwrap();
        assert!(!restarted.ran_concurrently(ago, sent), "after {seconds} s");
    }
    assert!(restarted.ran_concurrently(Duration::from_millis(900), observer.now + Duration::from_secs(2)));
    assert_eq!(observer.clones.time_since_other_responded(MEMBER, 17, observer.now), None);
}
