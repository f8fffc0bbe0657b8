//! Tests the status and the history, including their size limits, which must hold whatever other members report.

mod causes;
mod clients;
mod doubts;
mod harms;
mod largest_file;
mod way_out;

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message as _;

use super::certificates::expiry_warning;
use super::history::HISTORY_MAX_BYTES;
use super::members::DENIAL_MAX;
use super::problems::open_port_remedy;
use super::*;
use vipd_engine::decide::{Event, MemberSettings, PeerReport, RaftView, ReloadableSettings, StepTime};
use vipd_engine::ledger::{
    Claim, Ledger, MOVES_KEPT, MoveKind, MovePhaseDurations, MoveRecord, REQUEST_IDS_KEPT,
};
use vipd_model::route::{CloudError, ObservedRoutes, ROUTES_MAX};
use vipd_model::{Epoch, Health, Incarnation, ObservedRoute, QuorumLossPolicy, RouteKey, RouteTableId, Term};
use vipd_raft::REPORT_MAX_BYTES;
use vipd_raft::fuzz::{Said, peer};
use vipd_runtime::clock;

pub(super) const FILE: &str = r#"
cluster = "edge"
member = "az-a"
data_dir = "/nonexistent"
[peer]
listen = "127.0.0.1:7400"
[[members]]
name = "az-a"
peer = "127.0.0.1:7400"
[[members]]
name = "az-b"
peer = "127.0.0.1:1"
[[members]]
name = "az-c"
peer = "127.0.0.1:2"
[vip]
addresses = ["192.168.77.10/32"]
[aws]
route_tables = ["rtb-0a"]
[tls]
insecure = true
"#;

fn unavailable() -> CloudError {
    CloudError::Other {
        action: "DescribeRouteTables",
        code: "Unavailable".into(),
        message: "overloaded".into(),
    }
}

/// Returns true if another member would accept the report.
fn is_accepted(report: &proto::Member) -> bool {
    let (envelope, member) = (Some(proto::Envelope::default()), Some(report.clone()));
    let message = proto::ReportRequest { envelope, member, ..Default::default() }.encode_to_vec();
    matches!(peer(&[&[13], &message[..]].concat()), Some(Said::Report(_)))
}

/// The state from which az-a builds its status. At first az-a is the leader, but not the owner.
struct Scene {
    local_host: LocalHostInfo,
    config: Config,
    engine: Engine,
    now: Time,
    heard: ReceivedReports,
    reports: BTreeMap<Name, ReceivedReport>,
    exits: BTreeMap<Name, LastMemberExit>,
    unmanaged: watch::Receiver<Vec<UnmanagedRoute>>,
    blockers: watch::Receiver<Vec<proto::Blocker>>,
    haproxy_cfg: watch::Receiver<Option<proto::HaproxyCfg>>,
    counts: watch::Receiver<Option<ConnectionAndServerCounts>>,
}

impl Scene {
    fn new() -> Self {
        Self::with_eni(None)
    }

    fn with_eni(eni: Option<EniId>) -> Self {
        Self::configured(FILE, eni)
    }

    fn configured(file: &str, eni: Option<EniId>) -> Self {
        let config = Config::parse(file.as_bytes(), "test", None).unwrap();
        let settings = MemberSettings {
            elastic_ips: Vec::new(),
            zone_id: None,
            me: config.member.clone(),
            my_incarnation: Incarnation(1),
            vips: config.vip.addresses.clone(),
            eni: eni.clone(),
            margin: config.timing.margin(),
            election_max: config.timing.election_max,
            attempt_timeout: Duration::from_secs(1),
            address_lifetime: None,
            relay_limit: std::time::Duration::ZERO,
            reloadable: ReloadableSettings {
                routing: Default::default(),
                table_zones: BTreeMap::new(),
                own_description: config.own().clone(),
                tables: config.aws.route_tables.clone(),
                create_missing: false,
                reconcile_interval: Duration::from_secs(10),
                on_unreachable: vipd_model::UnreachablePortPolicy::Move,
                service_ports: Default::default(),
                required_backends: Default::default(),
                shutdown_wait: std::time::Duration::ZERO,
                on_quorum_loss: QuorumLossPolicy::Hold,
                failback: false,
                min_hold: Duration::ZERO,
            },
        };
        let now = Time::from_millis(100_000);
        let engine = Engine::new(settings, StepTime { time: now, wall: WallMs(0) });
        let local_host = LocalHostInfo { zone: String::new(), zone_id: None, eni, instance_type: None };
        let (heard, unmanaged) = (ReceivedReports::new(), watch::channel(Vec::new()).1);
        let mut scene = Self {
            local_host,
            config,
            engine,
            now,
            heard,
            reports: BTreeMap::new(),
            exits: BTreeMap::new(),
            unmanaged,
            blockers: watch::channel(Vec::new()).1,
            haproxy_cfg: watch::channel(None).1,
            counts: watch::channel(None).1,
        };
        scene.form_group();
        scene
    }

    /// Forms a group of the configured members, with az-a as the leader.
    fn form_group(&mut self) {
        let ids = || (1..).map(Incarnation).zip(&self.config.members);
        let view = RaftView {
            role: RaftRole::Leader,
            term: Term(1),
            leader: Some(Incarnation(1)),
            voter_sets: vec![ids().map(|(id, _)| id).collect()],
            nodes: ids().map(|(id, m)| (id, m.clone())).collect(),
            membership_version: 1,
            ..RaftView::default()
        };
        self.step(Event::Raft(view));
    }

    /// Applies a claim that makes az-a the owner.
    fn become_owner(&mut self) {
        let claim = Claim {
            member: self.config.member.clone(),
            term: Term(1),
            epoch: Epoch(1),
            at: WallMs(0),
            previous: None,
            kind: MoveKind::First,
            serial: 0,
            done: true,
        };
        let ledger = std::sync::Arc::new(Ledger { claim: Some(claim), ..Ledger::default() });
        self.step(Event::Applied { ledger, index: 1 });
    }

    /// Advances the time until the engine reads the routes, and delivers `result` as EC2's response.
    fn complete_read(&mut self, result: Result<ObservedRoutes, CloudError>) {
        self.complete_read_after(Duration::from_mins(1), result);
    }

    fn complete_read_after(&mut self, wait: Duration, result: Result<ObservedRoutes, CloudError>) {
        self.now = self.now + wait;
        self.step(Event::Tick);
        let asked = self.engine.read_started_at().expect("a read");
        self.step(Event::RoutesRead { asked, result });
    }

    fn step(&mut self, event: Event) {
        self.engine.step(StepTime { time: self.now, wall: WallMs(0) }, event);
    }

    /// Delivers another member's report.
    fn receive_report(&mut self, name: &str, says: proto::Member) {
        let report = ReceivedReport::new(says.into(), self.now, true);
        let name: Name = name.parse().unwrap();
        self.step(Event::PeerReported(name.clone(), report.peer.clone()));
        self.reports.insert(name, report);
    }

    fn view(&self) -> StatusInputs<'_> {
        StatusInputs {
            config: &self.config,
            config_error: None,
            start_problem: None,
            keys_needing_restart: &[],
            local_host: &self.local_host,
            engine: &self.engine,
            wire_reports: &self.heard,
            reports: &self.reports,
            exits: &self.exits,
            last_leader_contact: None,
            is_quarantined: false,
            join_refusal: String::new(),
            ledger_problem: None,
            strays: Vec::new(),
            lost_data: [].into(),
            unresolved_names: Vec::new(),
            now: self.now,
            credentials: None,
            unmanaged_routes: &self.unmanaged,
            blockers: &self.blockers,
            haproxy_cfg: &self.haproxy_cfg,
            counts: &self.counts,
        }
    }
}

/// The maximum size of the status of three members, one of which sends a forged report.
const STATUS_MAX_BYTES: usize = 32 * 1024;

#[test]
fn fault_66_no_report_can_inflate_the_status() {
    let text = |bytes: usize| "x".repeat(bytes);
    let list = |n: usize| (0..n).map(|i| format!("{i:011}")).collect::<Vec<_>>();
    let base = || proto::Member {
        name: "az-b".into(),
        health: "unhealthy".into(),
        certificate_days: Some(1),
        configured_vips: vec!["v".into()],
        ..proto::Member::default()
    };
    let most = REPORT_MAX_BYTES - 100;
    let with = |change: &dyn Fn(&mut proto::Member)| {
        let mut member = base();
        change(&mut member);
        assert!(is_accepted(&member), "{} bytes", member.encoded_len());
        assert!(member.encoded_len() > REPORT_MAX_BYTES * 3 / 4, "the report is close to the size limit");
        member
    };
    let all = [
        ("VIPs", with(&|m| m.configured_vips = list(1020))),
        ("route tables", with(&|m| m.configured_tables = list(1020))),
        (
            "a few long tables",
            with(&|m| m.configured_tables = (0..16).map(|i| format!("{i:0990}")).collect()),
        ),
        ("timings", with(&|m| m.timings = text(most))),
        ("a policy", with(&|m| (m.on_quorum_loss, m.min_hold_s) = (text(most), Some(1)))),
        ("its health", with(&|m| m.health_reason = text(most))),
        ("its word for that", with(&|m| m.health = text(most))),
        (
            "a denial",
            with(&|m| {
                m.health = "healthy".into();
                m.rights = vec![proto::Right { error: text(most), ..proto::Right::default() }];
            }),
        ),
        ("its file", with(&|m| m.config_refused = text(most))),
        (
            "a file of HAProxy",
            with(&|m| {
                m.haproxy_cfg = Some(proto::HaproxyCfg {
                    loaded: Some(false),
                    changed: text(most),
                    ..Default::default()
                });
            }),
        ),
        ("what takes a restart", with(&|m| m.restart_for = list(1020))),
        ("a certificate's end", with(&|m| m.certificate_expires = Some(text(most)))),
        (
            "some of each",
            with(&|m| {
                m.health_reason = "\u{1f980}".repeat(400);
                m.config_refused = "\u{1f980}".repeat(400);
                m.certificate_expires = Some("\u{1f980}".repeat(400));
                m.timings = "\u{1f980}".repeat(400);
                m.restart_for = vec!["\u{1f980}".repeat(400)];
                m.configured_tables = (0..8).map(|i| format!("{i}{}", text(900))).collect();
            }),
        ),
    ];
    for (what, lies) in all {
        let mut scene = Scene::new();
        scene.receive_report(
            "az-c",
            proto::Member { configured_vips: vec!["w".into()], min_hold_s: Some(0), ..base() },
        );
        scene.receive_report("az-b", lies);
        let status = scene.view().status();
        let (bytes, problems) = (status.encoded_len(), status.problems.len());
        println!("{what}: a status of {bytes} bytes, {problems} problems");
        assert!(problems > 3, "{:#?}", status.problems);
        assert!(bytes <= STATUS_MAX_BYTES, "{what}: {bytes} bytes, {problems} problems");
    }
}

/// The maximum bytes that one route adds to a status: in sync, out of sync, and out of sync with the longest denial.
const ROUTE_MAX_BYTES: [usize; 3] = [96, 192, 1792];

#[test]
fn fault_66_each_route_adds_a_bounded_size() {
    let own: EniId = "eni-0123456789abcdef0".parse().unwrap();
    let other: EniId = "eni-0123456789abcdef1".parse().unwrap();
    let tables = |n: usize| (0..n).map(|i| format!("rtb-{i:017x}").parse::<RouteTableId>().unwrap());
    // EC2's text is cut at 400 characters, and an ARN in it is repeated (`vpc/errors.rs`).
    let resource = format!("arn:aws:ec2:ap-southeast-1:123456789012:route-table/rtb-{:017x}", 0);
    let denied = CloudError::Unauthorized { action: "ReplaceRoute", resource, message: "m".repeat(400) };
    assert!(denied.to_string().len() <= DENIAL_MAX, "truncation would cut off the policy line at the end");
    let status = |n: usize, eni: &EniId, then: Option<&CloudError>| {
        let mut scene = Scene::with_eni(Some(own.clone()));
        scene.config.aws.route_tables = tables(n).collect();
        scene.step(Event::ConfigReloaded(crate::driver::reloadable_settings(
            &scene.config,
            &scene.local_host,
        )));
        scene.become_owner();
        let vip = scene.config.vip.addresses[0];
        scene.step(Event::Addresses([vip].into()));
        let routes = tables(n)
            .map(|table| (RouteKey::Overlay { table, vip }, ObservedRoute::Active(Some(eni.clone()))))
            .collect();
        let observed = ObservedRoutes { routes, tables: tables(n).collect(), ..ObservedRoutes::default() };
        for result in [Ok(observed)].into_iter().chain(then.map(|error| Err(error.clone()))) {
            scene.complete_read(result);
        }
        scene.view().status()
    };
    for ((eni, then), most) in
        [(&own, None), (&other, None), (&other, Some(&denied))].into_iter().zip(ROUTE_MAX_BYTES)
    {
        let (one, all) = (status(1, eni, then), status(ROUTES_MAX, eni, then));
        let (bytes, each) =
            (all.encoded_len(), (all.encoded_len() - one.encoded_len()).div_ceil(ROUTES_MAX - 1));
        println!("{ROUTES_MAX} routes: a status of {bytes} bytes, {each} bytes each");
        let routes = &all.vips[0].routes;
        assert!(routes.len() == ROUTES_MAX && routes.iter().all(|r| r.in_sync == (*eni == own)));
        assert!(routes.iter().all(|r| then.is_none_or(|error| r.error == error.to_string())));
        let named =
            |r: &proto::Route| all.problem_details.iter().any(|p| p.resources.contains(&r.route_table));
        assert!(routes.iter().all(|r| named(r) != r.in_sync), "{:#?}", all.problems);
        assert!(each <= most, "{each} bytes each");
    }
}

#[test]
fn fault_66_history_drops_old_request_ids_first() {
    let a_move = |i: u64, ids: usize, reason: usize| MoveRecord {
        stored_cause: None,
        kind: MoveKind::Switchover,
        from: Some("az-a".parse().unwrap()),
        to: "az-b".parse().unwrap(),
        term: Term(i),
        epoch: Epoch(i),
        reason: "r".repeat(reason),
        at: WallMs(1_764_000_000_000),
        total_us: Some(352_123),
        in_sync: true,
        phases: MovePhaseDurations {
            detect: Some(1),
            elect: Some(1),
            claim: Some(1),
            address: Some(1),
            ..MovePhaseDurations::default()
        },
        request_ids: vec!["59dbff89-35bd-4eac-99ed-be587EXAMPLE".to_owned(); ids],
    };
    let shown = |ids: usize, reason: usize| {
        let mut scene = Scene::new();
        let moves = (0..MOVES_KEPT as u64).map(|i| a_move(i, ids, reason)).collect();
        let ledger = std::sync::Arc::new(Ledger { moves, ..Ledger::default() });
        scene.step(Event::Applied { ledger, index: 1 });
        let history = proto::History { moves: scene.view().moves(usize::MAX), ..Default::default() };
        println!("{ids} request ids: {} moves, {} bytes", history.moves.len(), history.encoded_len());
        assert!(history.encoded_len() <= HISTORY_MAX_BYTES, "{} bytes", history.encoded_len());
        assert_eq!(history.moves[0].epoch, MOVES_KEPT as u64 - 1, "the newest first");
        history.moves
    };
    // With two route tables nothing is left out.
    let two = shown(4, 40);
    assert!(two.len() == MOVES_KEPT && two.iter().all(|m| m.request_ids.len() == 4));
    assert!(two.iter().all(|m| m.request_ids_left_out == 0));
    let full = shown(REQUEST_IDS_KEPT, 100);
    let with = full.iter().filter(|m| m.request_ids.len() == REQUEST_IDS_KEPT).count();
    assert_eq!(full.len(), MOVES_KEPT, "every move is there");
    assert!(with > 20 && full[..with].iter().all(|m| !m.request_ids.is_empty()), "{with} with request ids");
    assert!(full[with..].iter().all(|m| m.request_ids.is_empty()));
    let left_out = |m: &proto::Move| m.request_ids_left_out as usize;
    assert!(
        full.iter().all(|m| m.request_ids.len() + left_out(m) == REQUEST_IDS_KEPT),
        "omitted ids are counted"
    );
    // Forged moves may have very long reasons. Then whole moves are left out.
    let forged = shown(REQUEST_IDS_KEPT, 8_000);
    assert!(forged.len() < 20);
}

#[test]
fn the_first_problem_names_the_next_step() {
    let mut scene = Scene::new();
    let first = |scene: &Scene| scene.view().status().problems[0].clone();
    let next = "; start vipd on az-b and az-c, or the host if it is off; if vipd runs there, check TCP 7400 between the members; RUNBOOK.md";
    assert!(first(&scene).contains(next), "{}", first(&scene));
    // The status must not advise replacing the others, because az-a itself may be the partitioned member.
    let all = scene.view().status().problems;
    assert!(!all.iter().any(|problem| problem.contains("member replace")), "{all:#?}");
    assert!(first(&scene).starts_with("no majority: the routes stay as they are"));
    scene.config.policy.on_quorum_loss = QuorumLossPolicy::Release;
    assert!(first(&scene).contains("the owner removes the VIP"), "{}", first(&scene));
    for name in ["az-b", "az-c"] {
        let member = proto::Member { health: "healthy".into(), ..proto::Member::default() };
        scene.receive_report(name, member);
    }
    assert!(
        first(&scene).ends_with(
            "vipctl doctor says what is in the way; keep this cluster, because its members are running"
        ),
        "{}",
        first(&scene)
    );
    let refused = "the cluster knows az-a at 10.0.1.10, this host is 10.0.4.10: vipctl member replace az-a";
    let view = StatusInputs { join_refusal: refused.to_owned(), ..scene.view() };
    assert!(view.status().problems[0].starts_with(refused));
}

/// A host that has not joined yet receives no reports, so it must not report the others as faulty.
#[test]
fn an_unjoined_host_blames_no_member() {
    let mut scene = Scene::new();
    let reason = "the cluster has no member az-a: vipctl member add az-a --peer HOST:PORT adds it".to_owned();
    let told = StatusInputs { join_refusal: reason.clone(), ..scene.view() }.status().problems;
    assert_eq!(told[0], format!("{reason}; until then this host is not a member"));
    assert!(!told.iter().any(|p| p.contains("systemctl restart vipd there")), "{told:#?}");
    scene.step(Event::Raft(RaftView::default()));
    let silent = scene.view().status().problems;
    assert!(silent[0].starts_with("az-a is not a member of the cluster yet"), "{silent:#?}");
    assert!(!silent.iter().any(|p| p.contains("systemctl")), "{silent:#?}");
}

/// az-a is the owner, but the route points to az-b. Only az-c is unhealthy.
#[test]
fn a_wrong_route_outranks_an_unhealthy_standby() {
    let mut scene = Scene::new();
    scene.local_host.eni = Some("eni-0a".parse().unwrap());
    scene.become_owner();
    scene.receive_report("az-b", proto::Member { health: "healthy".into(), ..proto::Member::default() });
    let unhealthy = proto::Member { health: "unhealthy".into(), ..proto::Member::default() };
    scene.receive_report("az-c", unhealthy);
    let first = |scene: &Scene| {
        let mut all = scene.view().status().problem_details.into_iter();
        all.find(|problem| problem.kind() > vipd_api::problem::ProblemKind::NoQuorum).unwrap().line()
    };
    assert!(!first(&scene).contains("rtb-0a"), "not read yet: {}", first(&scene));
    let route = RouteKey::Overlay { table: "rtb-0a".parse().unwrap(), vip: scene.config.vip.addresses[0] };
    let routes = [(route, ObservedRoute::Active(Some("eni-0b".parse().unwrap())))].into();
    scene.complete_read(Ok(ObservedRoutes {
        routes,
        tables: vec!["rtb-0a".parse().unwrap()],
        ..Default::default()
    }));
    assert!(first(&scene).contains("in rtb-0a points to eni-0b"), "{}", first(&scene));
}

#[test]
fn fault_86_the_port_advice_supports_ipv6() {
    for (peer, command) in [
        ("[fd00::1]:7400", "(nc -zv fd00::1 7400 from another member shows whether it is)"),
        ("10.0.2.10:7400", "(nc -zv 10.0.2.10 7400 from another member shows whether it is)"),
    ] {
        let said = open_port_remedy(peer);
        assert!(said.ends_with(command) && said.contains(&format!("peer port {peer} ")), "{said}");
    }
}

/// The reasons come from the check by which the leader chooses a successor. The doctor shows them too.
#[test]
fn the_leader_reports_unfit_members() {
    let mut scene = Scene::new();
    for name in ["az-b", "az-c"] {
        scene.receive_report(name, proto::Member { health: "healthy".into(), ..proto::Member::default() });
    }
    let name: Name = "az-c".parse().unwrap();
    let peer = PeerReport { is_quarantined: true, ..scene.engine.peers()[&name].clone() };
    scene.step(Event::PeerReported(name, peer));
    let unfit: Vec<_> = scene.view().status().members.into_iter().map(|m| m.unfit).collect();
    let started = "az-c has just started and cannot become the owner yet";
    assert_eq!(unfit, [None, Some(String::new()), Some(started.to_owned())]);
}

/// The warning depends on the remaining share of the lifetime. Otherwise a one-day certificate would always cause one.
#[test]
fn expiry_warnings_scale_with_the_lifetime() {
    const HOUR: i64 = 3600;
    let now = i64::try_from(clock::wall().0 / 1000).unwrap();
    let at = |s: i64| WallMs(u64::try_from(s * 1000).unwrap()).rfc3339();
    let said = |whole: Option<i64>, left: i64| {
        let member = proto::Member {
            name: "az-b".into(),
            certificate_from: whole.map(|whole| at(now + left - whole)),
            certificate_expires: Some(at(now + left)),
            ..proto::Member::default()
        };
        let mut scene = Scene::new();
        scene.receive_report("az-b", member);
        expiry_warning(&scene.view().members()[1], None, false).map(|problem| problem.line())
    };
    assert_eq!(said(Some(24 * HOUR), 23 * HOUR), None);
    let missed = said(Some(24 * HOUR), 7 * HOUR).unwrap();
    assert!(
        missed.contains("ends in 6 hours") && missed.contains("vipctl certs issue member az-b"),
        "{missed}"
    );
    assert!(said(None, 29 * 24 * HOUR).is_some(), "a certificate whose start is unknown");
    assert_eq!(said(None, 31 * 24 * HOUR), None);

    let member = proto::Member { certificate_expires: Some(at(now + HOUR)), ..proto::Member::default() };
    let mut scene = Scene::new();
    scene.receive_report("az-b", member);
    let member = scene.view().members().remove(1);
    let remedy = |ca| expiry_warning(&member, ca, true).unwrap().remedy;
    assert!(remedy(None).starts_with("run vipctl init --renew az-b"));
    assert!(remedy(member.certificate()).starts_with("replace the CA"));
}

#[test]
fn an_unresolved_name_is_the_cause() {
    let mut scene = Scene::new();
    scene.config.members[1].peer = "az-b.example:7400".to_owned();
    scene.form_group();
    let of_c = "the name proxy.example does not resolve".to_owned();
    scene.receive_report("az-c", proto::Member { unresolved: vec![of_c], ..Default::default() });
    let unresolved =
        vec![DnsLookupError { name: "az-b.example".into(), cause: "unknown".into(), has_addresses: false }];
    let proto::Status { problems, warnings, .. } =
        StatusInputs { unresolved_names: unresolved, ..scene.view() }.status();
    let cause = "az-a cannot connect to az-b: the name az-b.example does not resolve";
    assert!(problems.iter().any(|p| p.starts_with(cause)), "{problems:?}");
    assert!(
        warnings.iter().any(|w| w.contains("on az-c") && w.contains("the name proxy.example")),
        "{warnings:?}"
    );
}

#[test]
fn a_moved_member_is_not_a_clone() {
    let scene = Scene::new();
    let strays = vec![StrayHost {
        member: "az-b".into(),
        source: "10.0.4.10".parse().ok(),
        kind: vipd_raft::StrayHostKind::Unconfirmed,
    }];
    let problems = StatusInputs { strays, ..scene.view() }.status().problems.join("\n");
    assert!(problems.contains("vipctl member replace az-b --peer 10.0.4.10:1"), "{problems}");
    assert!(!problems.contains("clone"), "{problems}");
}

#[test]
fn a_rival_host_is_named() {
    let scene = Scene::new();
    let strays = vec![StrayHost {
        member: "az-c".into(),
        source: "10.0.4.10".parse().ok(),
        kind: vipd_raft::StrayHostKind::Rival,
    }];
    let problems = StatusInputs { strays, ..scene.view() }.status().problems.join("\n");
    assert!(problems.contains("two hosts report as az-c"), "{problems}");
    assert!(problems.contains("systemctl disable --now vipd on 10.0.4.10"), "{problems}");
    assert!(!problems.contains("asks to join"), "{problems}");
}
