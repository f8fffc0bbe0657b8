//! Tests whether the status considers clients served, and which cause its problems (the `!` lines) name.

use std::sync::Arc;

use super::*;

const THROTTLED: CloudError = CloudError::Throttled { action: "DescribeRouteTables" };

pub(super) fn standby(name: &str) -> proto::Member {
    let eni = name.replace("az-", "eni-0");
    proto::Member { name: name.into(), health: "healthy".into(), eni, ..proto::Member::default() }
}

pub(super) fn active(eni: &str) -> ObservedRoute {
    ObservedRoute::Active(Some(eni.parse().unwrap()))
}

impl Scene {
    /// Returns a scene in which az-a has the claim and the address, and the others are healthy. No route has been read.
    pub(super) fn of_three() -> Self {
        let mut scene = Self::with_eni(Some("eni-0a".parse().unwrap()));
        scene.become_owner();
        scene.step(Event::Addresses(scene.config.vip.addresses.iter().copied().collect()));
        for name in ["az-b", "az-c"] {
            scene.receive_report(name, standby(name));
        }
        scene
    }

    /// Delivers a read with one route table for each target. The read advances the time, so the lease expires.
    pub(super) fn read_routes(&mut self, targets: &[ObservedRoute]) {
        let vip = self.config.vip.addresses[0];
        let tables = ["rtb-0a", "rtb-0b"].into_iter().take(targets.len());
        let tables: Vec<RouteTableId> = tables.map(|id| id.parse().unwrap()).collect();
        let keys = tables.iter().map(|table| RouteKey::Overlay { table: table.clone(), vip });
        let routes = keys.zip(targets.iter().cloned()).collect();
        self.complete_read(Ok(ObservedRoutes { routes, tables, ..ObservedRoutes::default() }));
    }

    pub(super) fn renew_lease(&mut self) {
        for from in [2, 3].map(Incarnation) {
            let granted = Duration::from_millis(200);
            self.step(Event::Acknowledged { from, term: Term(1), sent: self.now, granted });
        }
    }

    pub(super) fn change_ledger(&mut self, change: impl FnOnce(&mut Ledger)) {
        let mut ledger = self.engine.ledger().clone();
        change(&mut ledger);
        self.step(Event::Applied {
            ledger: Arc::new(ledger),
            index: self.engine.report(self.now).peer.applied + 1,
        });
    }

    pub(super) fn silence(&mut self, name: &str) {
        let name: Name = name.parse().unwrap();
        let peer = PeerReport { is_reachable: false, ..self.engine.peers()[&name].clone() };
        self.step(Event::PeerReported(name, peer));
    }

    pub(super) fn follow_az_b(&mut self) {
        let view =
            RaftView { role: RaftRole::Follower, leader: Some(Incarnation(2)), ..self.engine.raft().clone() };
        self.step(Event::Raft(view));
    }

    pub(super) fn follower_view(&self) -> StatusInputs<'_> {
        StatusInputs { last_leader_contact: Some(self.now), ..self.view() }
    }

    /// Asserts that the status has the given value for `clients`, and returns its first problem.
    #[track_caller]
    pub(super) fn first_problem(&self, clients: &str) -> String {
        let status = self.view().status();
        assert_eq!(status.clients, clients, "{:#?}", status.problems);
        status.problems.first().cloned().unwrap_or_default()
    }
}

#[test]
fn an_order_blocking_failover_is_named_first() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[active("eni-0a")]);
    scene.renew_lease();
    assert_eq!(scene.first_problem("served"), "");
    scene.change_ledger(|ledger| ledger.paused = Some(WallMs(1)));
    scene.step(Event::Health(Health::Unhealthy("http check: refused".into()).into()));
    assert_eq!(
        scene.first_problem("not-served"),
        "nobody serves the VIP: 192.168.77.10/32 in rtb-0a points to az-a, which is unhealthy: http check: refused; \
         az-b could serve, but the cluster is paused: vipctl resume"
    );
    let name: Name = "az-b".parse().unwrap();
    scene.step(Event::PeerReported(
        name.clone(),
        PeerReport { is_quarantined: true, ..scene.engine.peers()[&name].clone() },
    ));
    assert!(scene.first_problem("not-served").contains("az-c could serve"), "the engine would refuse az-b");
    scene.change_ledger(|ledger| ledger.drained = ["az-b", "az-c"].map(|n| n.parse().unwrap()).into());
    assert!(scene.first_problem("not-served").ends_with("vipctl undrain az-b && vipctl resume"));
    for name in ["az-b", "az-c"] {
        scene.receive_report(name, proto::Member { health: "unhealthy".into(), ..standby(name) });
    }
    assert!(
        scene
            .first_problem("not-served")
            .ends_with("restart haproxy there; no other member can serve, so a move would not help")
    );
    scene.step(Event::Health(Health::Unknown("runtime socket: full".into()).into()));
    assert!(!scene.first_problem("unknown").contains("nobody serves"));
    scene.step(Event::Health(Health::Absent("runtime socket: refused".into()).into()));
    assert!(scene.first_problem("unknown").contains("az-a, where HAProxy may not be running"));
}

#[test]
fn a_missing_address_outranks_a_lost_quorum() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[active("eni-0a")]);
    assert!(scene.first_problem("served").starts_with("no majority"));
    scene.step(Event::Addresses([].into()));
    let line = scene.first_problem("not-served");
    assert!(line.starts_with("nobody serves the VIP: "), "{line}");
    assert!(line.contains("ip address add 192.168.77.10/32 dev lo"));
    assert!(scene.view().status().problems[1].starts_with("no majority"));
    scene.config.policy.on_quorum_loss = QuorumLossPolicy::Release;
    assert!(!scene.first_problem("not-served").contains("ip address add"));
}

#[test]
fn the_advice_adds_an_ipv6_vip_as_deprecated() {
    let file = FILE.replace("192.168.77.10/32", "fd00:77::10/128");
    let mut scene = Scene::configured(&file, Some("eni-0a".parse().unwrap()));
    scene.become_owner();
    scene.read_routes(&[active("eni-0a")]);
    scene.step(Event::Addresses([].into()));
    let line = scene.first_problem("not-served");
    assert!(line.contains("ip address add fd00:77::10/128 dev lo nodad preferred_lft 0"), "{line}");
}

#[test]
fn a_missing_route_is_a_partial_outage() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[active("eni-0a"), ObservedRoute::Missing]);
    scene.renew_lease();
    let line = scene.first_problem("partly-served");
    assert!(line.starts_with("nobody serves the VIP on 1 of 2 routes: 192.168.77.10/32 in rtb-0b"), "{line}");
}

#[test]
fn a_route_is_judged_by_its_target() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[active("eni-0b")]);
    scene.renew_lease();
    assert!(scene.first_problem("not-served").contains("az-b, which lacks the address"));
    scene.receive_report("az-b", proto::Member { vip_local: true, ..standby("az-b") });
    assert!(scene.first_problem("served").contains("points to eni-0b"));
    scene.silence("az-b");
    assert!(scene.first_problem("unknown").starts_with("clients are probably not served: "));
    scene.read_routes(&[active("eni-0f")]);
    scene.renew_lease();
    assert!(scene.first_problem("unknown").contains("points to eni-0f, which is no member"));
}

#[test]
fn the_remedy_names_the_targets_interface() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[active("eni-0b")]);
    for (reported, expected) in [("ens5", "dev ens5"), ("", "dev lo"), ("$(id)", "dev lo")] {
        scene.receive_report("az-b", proto::Member { vip_interface: reported.into(), ..standby("az-b") });
        let line = scene.first_problem("not-served");
        assert!(line.contains(expected), "{line}");
    }
}

#[test]
fn an_outdated_read_is_no_outage() {
    let mut scene = Scene::of_three();
    scene.follow_az_b();
    scene.read_routes(&[active("eni-0a")]);
    scene.step(Event::Addresses([].into()));
    scene.receive_report("az-b", proto::Member { vip_local: true, ..standby("az-b") });
    let member: Name = "az-b".parse().unwrap();
    let claim = Claim { member, epoch: Epoch(2), ..scene.engine.ledger().claim.clone().unwrap() };
    scene.change_ledger(|ledger| ledger.claim = Some(Claim { done: false, ..claim.clone() }));
    assert_eq!(scene.follower_view().status().clients, "unknown");
    scene.change_ledger(|ledger| ledger.claim = Some(claim));
    assert_eq!(scene.follower_view().status().clients, "served");
    scene.complete_read(Err(THROTTLED));
    assert_eq!(scene.follower_view().status().vips[0].routes[0].state, "unknown");
}

/// The members still report, so the status must not advise founding a new cluster or opening a port.
#[test]
fn a_slow_majority_is_diagnosed_as_slow() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[active("eni-0a")]);
    scene.silence("az-c");
    let all_lines = |scene: &Scene| scene.view().status().problems.join("\n");
    assert!(all_lines(&scene).contains("open its peer port"), "{}", all_lines(&scene));
    let (round_trip_ms, round_trip_least_ms) = (Some(140.0), Some(120.0));
    let far = proto::Member { round_trip_ms, round_trip_least_ms, ..standby("az-b") };
    let (disk_sync_ms, disk_pending_ms) = (Some(1.0), Some(5000));
    let hung = proto::Member { round_trip_ms, disk_sync_ms, disk_pending_ms, ..standby("az-b") };
    for (report, cause) in [(far, "takes 120 ms"), (hung, "az-b answers late, because its disk hangs")] {
        scene.receive_report("az-b", report);
        assert!(scene.first_problem("served").contains(cause), "{}", all_lines(&scene));
        assert!(!all_lines(&scene).contains("new cluster") && !all_lines(&scene).contains("open its"));
    }
}

#[test]
fn a_slow_disk_degrades_the_group() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[active("eni-0a")]);
    scene.renew_lease();
    assert_eq!(scene.view().status().state, "steady", "members of version 0.2 report no disk");
    scene.receive_report("az-c", proto::Member { disk_sync_ms: Some(250.0), ..standby("az-c") });
    assert_eq!(scene.view().status().state, "degraded");
    assert!(scene.first_problem("served").starts_with("az-c endangers the next failover: its disk is slow"));
    scene.silence("az-c");
    assert!(!scene.view().status().problems.join("\n").contains("disk"));
}

#[test]
fn a_follower_adopts_the_leaders_lost_quorum() {
    let mut scene = Scene::of_three();
    assert!(!scene.view().own_report().leads_without_quorum, "a new leader gets time");
    scene.read_routes(&[active("eni-0a")]);
    assert!(scene.view().own_report().leads_without_quorum);
    scene.follow_az_b();
    assert!(scene.follower_view().has_quorum());
    scene.receive_report("az-b", proto::Member { leads_without_quorum: true, ..standby("az-b") });
    assert!(!scene.follower_view().has_quorum());
}

/// Returns a scene in which az-a follows az-b. az-a's last read shows a route to az-a, whose HAProxy has died since.
fn failed_follower() -> Scene {
    let mut scene = Scene::of_three();
    scene.follow_az_b();
    scene.read_routes(&[active("eni-0a")]);
    scene.step(Event::Health(Health::Unhealthy("http check: refused".into()).into()));
    assert_eq!(scene.follower_view().status().clients, "not-served");
    scene
}

#[test]
fn a_lagging_member_claims_no_outage() {
    let mut scene = failed_follower();
    scene.receive_report(
        "az-b",
        proto::Member { applied: scene.view().own_report().applied + 1, ..standby("az-b") },
    );
    assert_eq!(scene.follower_view().status().clients, "unknown");
    scene.change_ledger(|_| {});
    assert_eq!(scene.follower_view().status().clients, "not-served");
}

#[test]
fn an_isolated_member_only_suspects_an_outage() {
    let mut scene = failed_follower();
    scene.complete_read(Err(THROTTLED));
    assert_eq!(scene.view().status().clients, "not-served", "the others' reports would show a move");
    ["az-b", "az-c"].into_iter().for_each(|name| scene.silence(name));
    let line = scene.first_problem("unknown");
    assert!(line.starts_with("clients get no answer, unless az-a has missed a move: "), "{line}");
    scene.read_routes(&[active("eni-0a")]);
    assert_eq!(scene.view().status().clients, "not-served", "EC2 would show a move");
}

#[test]
fn a_leader_with_a_quorum_never_lags() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[active("eni-0a")]);
    scene.renew_lease();
    scene.receive_report("az-b", proto::Member { applied: u64::MAX, ..standby("az-b") });
    assert_eq!(scene.view().status().clients, "served");
}

/// Returns a scene in which az-a follows az-b, and az-b has just taken over the route.
fn after_move_to_az_b() -> Scene {
    let mut scene = Scene::of_three();
    scene.follow_az_b();
    scene.receive_report("az-b", proto::Member { vip_local: true, ..standby("az-b") });
    scene.read_routes(&[active("eni-0c")]);
    scene.now = scene.now + Duration::from_secs(10);
    let claim = scene.engine.ledger().claim.clone().unwrap();
    scene.change_ledger(|ledger| {
        ledger.claim = Some(Claim { member: "az-b".parse().unwrap(), epoch: Epoch(2), ..claim })
    });
    assert_eq!(scene.follower_view().status().clients, "served");
    scene
}

#[test]
fn a_follower_doubts_reads_after_a_move() {
    for is_confirmed in [true, false] {
        let mut scene = after_move_to_az_b();
        scene.change_ledger(|ledger| ledger.claim.as_mut().unwrap().done = is_confirmed);
        let outdated = scene.engine.observed().unwrap().clone();
        scene.complete_read_after(Duration::from_secs(10), Ok(outdated.clone()));
        assert_eq!(scene.follower_view().status().clients, "unknown");
        scene.complete_read(Ok(outdated));
        assert_eq!(scene.follower_view().status().clients, "not-served");
    }
}

fn az_b_sees_route_at(target: &str) -> proto::Member {
    let wrong = proto::WrongRoute {
        resource: "rtb-0a".into(),
        address: "192.168.77.10/32".into(),
        target: target.into(),
    };
    proto::Member { vip_local: true, wrong_routes: vec![wrong], ..standby("az-b") }
}

#[test]
fn a_follower_heeds_the_owners_route_report() {
    let mut scene = after_move_to_az_b();
    for (target, clients) in [("eni-0c", "unknown"), ("", "unknown"), ("eni-0b", "served")] {
        scene.receive_report("az-b", az_b_sees_route_at(target));
        assert_eq!(scene.follower_view().status().clients, clients, "{target}");
    }
}

#[test]
fn a_throttled_owner_heeds_route_reports() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[active("eni-0a")]);
    scene.receive_report("az-b", az_b_sees_route_at("eni-0c"));
    assert_eq!(scene.view().status().clients, "served");
    scene.complete_read(Err(THROTTLED));
    assert_eq!(scene.view().status().clients, "unknown");
}

#[test]
fn a_deleted_table_only_degrades_the_group() {
    let mut scene = Scene::of_three();
    scene.complete_read(Ok(ObservedRoutes {
        absent: ["rtb-0a".parse().unwrap()].into(),
        ..ObservedRoutes::default()
    }));
    scene.renew_lease();
    let line = scene.first_problem("unknown");
    assert!(line.contains("the route table does not exist"), "{line}");
    assert_eq!(scene.view().status().state, "degraded");
}

#[test]
fn a_witness_heeds_a_followers_route_report() {
    let mut scene = after_move_to_az_b();
    let wrong_routes = az_b_sees_route_at("eni-0c").wrong_routes;
    scene.receive_report("az-c", proto::Member { wrong_routes, ..standby("az-c") });
    assert_eq!(scene.follower_view().status().clients, "served");
    let mut view = scene.engine.raft().clone();
    view.nodes.get_mut(&Incarnation(1)).unwrap().witness = true;
    scene.step(Event::Raft(view));
    assert_eq!(scene.follower_view().status().clients, "unknown");
}

#[test]
fn only_the_owner_reports_a_deleted_route() {
    let (mut owner, mut follower) = (Scene::of_three(), after_move_to_az_b());
    owner.read_routes(&[ObservedRoute::Missing]);
    follower.read_routes(&[ObservedRoute::Missing]);
    assert_eq!(owner.view().own_report().wrong_routes, az_b_sees_route_at("").wrong_routes);
    assert_eq!(follower.follower_view().status().clients, "not-served");
    assert_eq!(follower.follower_view().own_report().wrong_routes, []);
}

#[test]
fn an_outdated_read_shows_its_age() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[active("eni-0a")]);
    let mut status = scene.view().status();
    let route = &mut status.vips[0].routes[0];
    (route.in_sync, route.outdated_read_ms) = (false, Some(12_300));
    let summary = &vipd_api::routes::out_of_sync(&status)[0].summary;
    assert!(summary.ends_with("pointed to eni-0a (active) 12 s ago, before the last move"), "{summary}");
}

#[test]
fn a_route_is_overdue_half_a_minute_after_its_first_move() {
    use vipd_engine::ledger::LedgerCommand;
    use vipd_model::Term;
    let is_overdue = |scene: &Scene| scene.view().status().vips[0].routes[0].is_overdue;
    let mut scene = Scene::of_three();
    scene.read_routes(&[active("eni-0a")]);
    assert!(!is_overdue(&scene));
    scene.read_routes(&[active("eni-0b")]);
    assert!(!is_overdue(&scene), "vipd is about to correct it");
    let mut ledger = scene.engine.ledger().clone();
    let claim = LedgerCommand::Claim {
        member: "az-c".parse().unwrap(),
        term: Term(9),
        at: clock::wall(),
        routes: Vec::new(),
    };
    ledger.apply(9, 9, &claim);
    let moved = ledger.moves.back().unwrap().clone();
    scene.step(Event::Applied { ledger: ledger.clone().into(), index: 9 });
    assert!(!scene.view().status().vips[0].routes[0].in_sync && !is_overdue(&scene));
    ledger.moves.back_mut().unwrap().at.0 -= 31_000;
    ledger.moves.push_back(moved);
    scene.step(Event::Applied { ledger: ledger.into(), index: 10 });
    assert!(is_overdue(&scene), "the next owner's turn does not restart the wait");

    let mut observed = ObservedRoutes::clone(scene.engine.observed().unwrap());
    observed.absent.insert("rtb-0f".parse().unwrap());
    scene.complete_read(Ok(observed));
    assert!(!is_overdue(&scene), "the earlier move has only missed a deleted table");
}
