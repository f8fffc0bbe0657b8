//! Tests outages that vipd can only suspect, and the first advice that the status gives for them.

use super::clients::{active, standby};
use super::*;

const UNREACHABLE: CloudError = CloudError::Timeout { action: "DescribeRouteTables", ms: 1000 };

impl Scene {
    /// Returns a scene in which az-a follows az-b, and az-b has taken over the route.
    fn following_az_b() -> Self {
        let mut scene = Self::of_three();
        scene.follow_az_b();
        scene.receive_report("az-b", proto::Member { vip_local: true, ..standby("az-b") });
        scene.record_move_to("az-b", true);
        scene
    }

    /// az-b is lost, and two moves have not changed the route. az-a has the claim, and its read fails with `error`.
    fn after_unfinished_moves(error: CloudError) -> Self {
        let mut scene = Self::following_az_b();
        scene.silence("az-b");
        scene.record_move_to("az-c", false);
        scene.record_move_to("az-a", false);
        scene.complete_read(Err(error));
        scene
    }

    fn lead(&mut self) {
        let leading =
            RaftView { role: RaftRole::Leader, leader: Some(Incarnation(1)), ..self.engine.raft().clone() };
        self.step(Event::Raft(leading));
        self.renew_lease();
    }

    fn record_move_to(&mut self, name: &str, in_sync: bool) {
        self.change_ledger(|ledger| {
            let claim = ledger.claim.as_mut().unwrap();
            let from = Some(std::mem::replace(&mut claim.member, name.parse().unwrap()));
            claim.epoch = Epoch(claim.epoch.0 + 1);
            ledger.moves.push_back(MoveRecord {
                kind: MoveKind::Failover,
                from,
                to: claim.member.clone(),
                term: claim.term,
                epoch: claim.epoch,
                reason: String::new(),
                at: WallMs(0),
                phases: MovePhaseDurations::default(),
                request_ids: Vec::new(),
                total_us: None,
                stored_cause: None,
                in_sync,
            });
        });
    }

    /// Returns whether an outage is suspected, and the first problem.
    fn suspicion(&self) -> (bool, String) {
        (self.view().status().outage_suspected, self.first_problem("unknown"))
    }
}

#[test]
fn a_lone_survivor_advises_a_rescue() {
    let mut scene = Scene::following_az_b();
    scene.read_routes(&[active("eni-0b")]);
    ["az-b", "az-c"].into_iter().for_each(|name| scene.silence(name));
    let (is_suspected, line) = scene.suspicion();
    let expected = "points to az-b, which is silent; if clients get no answer, run vipctl rescue on az-a";
    assert!(
        is_suspected && line.starts_with("clients are probably not served") && line.contains(expected),
        "{line}"
    );
    scene.step(Event::Health(Health::Unhealthy("refused".into()).into()));
    assert!(scene.suspicion().1.contains("silent; start one of the lost hosts"), "no member could serve");
}

#[test]
fn a_responding_haproxy_clears_the_suspicion() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[active("eni-0b")]);
    scene.renew_lease();
    scene.silence("az-b");
    for (haproxy_answers, is_suspected) in [(true, false), (false, true)] {
        let contact = proto::Contact {
            member: "az-b".into(),
            open_ports: vec![80],
            haproxy_answers: Some(haproxy_answers),
            ..proto::Contact::default()
        };
        scene.receive_report("az-c", proto::Member { contacts: vec![contact], ..standby("az-c") });
        assert_eq!(scene.suspicion().0, is_suspected, "{}", scene.suspicion().1);
    }
}

#[test]
fn unread_routes_keep_their_last_confirmed_server() {
    let mut scene = Scene::after_unfinished_moves(UNREACHABLE);
    assert!(!scene.follower_view().status().outage_suspected, "a follower does not see the swaps");
    scene.lead();
    let (is_suspected, line) = scene.suspicion();
    assert!(is_suspected && line.contains("points to az-b, which is silent"), "{line}");
}

#[test]
fn advice_for_init_groups_edits_no_host() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[ObservedRoute::Missing]);
    scene.renew_lease();
    scene.receive_report(
        "az-b",
        proto::Member { configured_vips: vec!["192.168.77.99/32".into()], ..standby("az-b") },
    );
    scene.silence("az-c");
    let by_hand = ["every vipd.toml", "vipctl member replace az-c"];
    let by_init = ["group.toml", "vipctl init az-c=ADDRESS", "run aws.sh"];
    for is_set_up_by_init in [false, true] {
        scene.config.is_set_up_by_init = is_set_up_by_init;
        let all = scene.view().status().problems.join("\n");
        assert!(by_init.iter().all(|words| all.contains(words) == is_set_up_by_init), "{all}");
        assert!(by_hand.iter().all(|words| all.contains(words) != is_set_up_by_init), "{all}");
    }
}

#[test]
fn a_failing_ec2_rules_out_a_rescue() {
    for (error, is_advised) in [(UNREACHABLE, true), (unavailable(), false)] {
        let mut scene = Scene::following_az_b();
        scene.read_routes(&[active("eni-0b")]);
        ["az-b", "az-c"].into_iter().for_each(|name| scene.silence(name));
        scene.complete_read(Err(error));
        let line = scene.suspicion().1;
        assert_eq!(line.contains("vipctl rescue"), is_advised, "{line}");
    }
}

#[test]
fn a_rescue_does_not_come_first_while_ec2_throttles() {
    let throttled = CloudError::Throttled { action: "DescribeRouteTables" };
    let alone = |error| {
        let mut scene = Scene::following_az_b();
        scene.read_routes(&[active("eni-0b")]);
        ["az-b", "az-c"].into_iter().for_each(|name| scene.silence(name));
        scene.complete_read(Err(error));
        scene
    };
    let with_majority = |error| {
        let mut scene = Scene::after_unfinished_moves(error);
        scene.lead();
        scene
    };
    for scene_with in [alone, with_majority] {
        for (error, is_first) in [(UNREACHABLE, true), (throttled.clone(), false)] {
            let scene = scene_with(error);
            let outage = scene.view().status().problem_details.remove(0);
            assert_eq!(outage.remedy.contains("vipctl rescue"), is_first, "{outage:#?}");
            assert!(outage.line().contains("vipctl rescue"), "{outage:#?}");
        }
    }
}
