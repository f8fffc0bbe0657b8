//! An outage that vipd can only suspect, and the first advice for it.

use super::clients::{active, standby};
use super::*;

const UNREACHABLE: CloudError = CloudError::Timeout { action: "DescribeRouteTables", ms: 1000 };

impl Scene {
    /// az-a follows az-b, which has moved the route to itself.
    fn following_az_b() -> Self {
        let mut scene = Self::of_three();
        scene.follow_az_b();
        scene.say("az-b", proto::Member { vip_local: true, ..standby("az-b") });
        scene.moves_to("az-b", true);
        scene
    }

    fn moves_to(&mut self, name: &str, in_sync: bool) {
        self.change_ledger(|ledger| {
            let claim = ledger.claim.as_mut().unwrap();
            let from = Some(std::mem::replace(&mut claim.member, name.parse().unwrap()));
            claim.epoch = Epoch(claim.epoch.0 + 1);
            ledger.moves.push_back(Move {
                kind: Kind::Failover,
                from,
                to: claim.member.clone(),
                term: claim.term,
                epoch: claim.epoch,
                reason: String::new(),
                at: WallMs(0),
                phases: Phases::default(),
                request_ids: Vec::new(),
                total_us: None,
                stored_cause: None,
                in_sync,
            });
        });
    }

    /// Returns whether an outage is suspected, and the first problem.
    fn suspicion(&self) -> (bool, String) {
        (self.view().status().outage_suspected, self.first_line("unknown"))
    }
}

#[test]
fn a_survivor_without_a_majority_advises_a_rescue_first() {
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
fn a_silent_member_whose_haproxy_answers_is_no_suspected_outage() {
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
        scene.say("az-c", proto::Member { contacts: vec![contact], ..standby("az-c") });
        assert_eq!(scene.suspicion().0, is_suspected, "{}", scene.suspicion().1);
    }
}

#[test]
fn an_unread_route_is_presumed_at_its_last_confirmed_server() {
    let mut scene = Scene::following_az_b();
    scene.silence("az-b");
    scene.moves_to("az-c", false);
    scene.moves_to("az-a", false);
    scene.read(Err(UNREACHABLE));
    assert!(!scene.follower_view().status().outage_suspected, "a follower does not see the swaps");
    let leading =
        RaftView { role: Role::Leader, leader: Some(Incarnation(1)), ..scene.engine.raft().clone() };
    scene.step(Event::Raft(leading));
    scene.renew_lease();
    let (is_suspected, line) = scene.suspicion();
    assert!(is_suspected && line.contains("points to az-b, which is silent"), "{line}");
}

#[test]
fn the_advice_for_a_group_of_init_edits_no_host() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[Observed::Missing]);
    scene.renew_lease();
    scene.say("az-b", proto::Member { configured_vips: vec!["192.168.77.99/32".into()], ..standby("az-b") });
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
