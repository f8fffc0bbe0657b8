//! A report arrives as the engine has made it. `random_report` names every field, so a new one does not compile until it is
//! tested here.

use std::collections::BTreeSet;
use std::str::FromStr;

use prost::Message as _;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use strum::VariantArray as _;

use super::*;
use vipd_engine::decide::UnreachablePortFinding;
use vipd_model::route::CloudErrorExplanation;
use vipd_model::{
    DeclaredServicePart, DiskMeasurements, HostNotice, HostNoticeKind, RoutingMode, ServicePart,
    ServicePartFault, ServicePartState, WallMs,
};

const NOW: Time = Time::from_millis(1_000_000);

#[test]
fn a_report_survives_the_wire() {
    for seed in 0..500 {
        let sent = random_report(&mut Dice(SmallRng::seed_from_u64(seed)));
        let wire = proto::Member::decode(write(&sent).encode_to_vec().as_slice()).unwrap();
        assert_eq!(read(&wire, NOW, true), sent, "seed {seed}");
    }
}

#[test]
fn an_empty_message_claims_nothing() {
    let MemberReport { peer, .. } = read(&proto::Member::default(), Time::default(), false);
    assert_eq!(peer, PeerReport { health: Health::Unknown(String::new()), ..PeerReport::default() });
}

#[test]
fn long_lists_of_proxies_are_cut() {
    let names: Vec<String> = (0..1000).map(|i| format!("{i:0500}")).collect();
    let requests = HaproxyRejectionReport {
        rejecting_backends: names.clone(),
        broken_backends: names.clone(),
        backends_failing_in_a_row: names.clone(),
        failing_frontends: names.into_iter().map(|name| (name, RequestTally::default())).collect(),
        ..HaproxyRejectionReport::default()
    };
    assert!(write_requests(&requests).encoded_len() < vipd_raft::REPORT_MAX_BYTES / 3);
}

struct Dice(SmallRng);

impl Dice {
    fn flag(&mut self) -> bool {
        self.0.random()
    }

    fn number(&mut self) -> u16 {
        self.0.random_range(1..1000)
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.0.random_range(..choices.len())].clone()
    }

    fn maybe<T>(&mut self, make: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.flag().then(|| make(self))
    }

    fn few<T, C: FromIterator<T>>(&mut self, mut make: impl FnMut(&mut Self) -> T) -> C {
        (0..self.0.random_range(0..=REPORTED_FRONTENDS_MAX)).map(|_| make(self)).collect()
    }

    /// Parses `pattern`, with a number in the place of its `#`.
    fn like<T: FromStr<Err: std::fmt::Debug>>(&mut self, pattern: &str) -> T {
        pattern.replace('#', &self.0.random::<u8>().to_string()).parse().unwrap()
    }

    fn text(&mut self) -> String {
        self.like("text #")
    }

    fn name(&mut self) -> Name {
        self.like("az-#")
    }

    fn span(&mut self) -> Duration {
        Duration::from_millis(u64::from(self.number()) * 3)
    }

    fn past(&mut self) -> Time {
        NOW.before(self.span())
    }

    fn explanation(&mut self) -> CloudErrorExplanation {
        CloudErrorExplanation { cause: self.text(), reason: self.text(), remedy: self.text() }
    }
}

fn random_report(dice: &mut Dice) -> MemberReport {
    let proxies_down = dice.maybe(|dice| dice.number().into());
    let reads_backends = proxies_down.is_some();
    let backends = |dice: &mut Dice| if reads_backends { dice.few(Dice::text) } else { BTreeSet::new() };
    let haproxy = HaproxyReport {
        has_failing_check: dice.flag(),
        reached_limit: dice.maybe(Dice::text),
        blind_check: dice.maybe(Dice::text),
        why_down: dice.maybe(Dice::text),
        two_processes: dice.maybe(|dice| [dice.number().into(), dice.number().into()]),
        closed_port: dice.maybe(Dice::number),
        backends_up: backends(dice),
        backends_down: backends(dice),
        backends_missing: backends(dice),
        has_unchecked_backend: reads_backends && dice.flag(),
    };
    let requests = random_requests(dice);
    let aws = AwsReport {
        interface_problem: dice.maybe(Dice::explanation),
        ec2_problem: dice.maybe(Dice::explanation),
        failure: dice.maybe(Dice::explanation),
        denials: dice.few(|dice| (dice.like("rtb-0d#"), (dice.explanation(), dice.past()))),
        elastic_ips: dice.few(|dice| dice.like("eipalloc-#")),
        gets_elastic_ip_clients: dice.flag(),
    };
    let forwarding = dice.maybe(random_forwarding);
    let disk = DiskMeasurements {
        sync: dice.span(),
        pending: dice.span(),
        free_bytes: dice.maybe(|dice| dice.number().into()),
    };
    let has_vip = dice.flag();
    let why = dice.text();
    let peer = PeerReport {
        // The receiver sets these four.
        is_reachable: true,
        has_exited: false,
        received_at: NOW,
        too_old_release: None,
        // It travels in the member's set-up.
        rollout: None,
        health: dice.pick(&[
            Health::Healthy,
            Health::Unhealthy(why.clone()),
            Health::Unknown(why.clone()),
            Health::Absent(why),
        ]),
        applied: dice.number().into(),
        is_quarantined: dice.flag(),
        ineligible: aws.interface_problem.as_ref().map(ToString::to_string).or(dice.maybe(Dice::text)),
        eni: dice.maybe(|dice| dice.like("eni-#")),
        has_addresses: has_vip || dice.flag(),
        serves_some: dice.flag(),
        proxies_down,
        has_unknown_backends: reads_backends && dice.flag(),
        on_backups: backends(dice),
        other_backends_down: backends(dice),
        are_all_proxies_down: dice.flag(),
        has_server: if reads_backends { dice.maybe(Dice::flag) } else { None },
        declared: dice.few(random_part),
        is_full: haproxy.reached_limit.is_some(),
        fails_clients: requests.failing_backends > 0,
        has_socket_moved: dice.flag(),
        refused_vips: dice.few(|dice| dice.like("192.168.77.#/32")),
        ec2_reached_at: dice.maybe(Dice::past),
        ec2_problem: aws.ec2_problem.as_ref().map(ToString::to_string),
        wrong_routes: dice.few(random_wrong_route),
        denied_resources: aws
            .denials
            .iter()
            .map(|(resource, (why, _))| (resource.clone(), why.to_string()))
            .collect(),
        allowed_resources: dice.few(|dice| (dice.like("rtb-0a#"), dice.past())),
        self_description: Some((Incarnation(dice.0.random()), random_member(dice))),
        relay: forwarding.as_ref().map(|forwarding| RelayReport {
            problem: dice.maybe(Dice::text),
            open_connections: forwarding
                .status
                .remaining_connections
                .map_or(0, |(connections, _)| connections),
            unreached: dice.few(Dice::name),
            is_idle: dice.flag(),
        }),
        disk_problem: disk.problem(),
        healthy_peers: dice.few(Dice::name),
        routing: dice.pick(&[None, Some(RoutingMode::Single), Some(RoutingMode::Zonal)]),
        zone_id: dice.maybe(Dice::text),
        private_ips: aws.elastic_ips.iter().map(|ip| (ip.clone(), dice.like("10.0.1.#"))).collect(),
        is_restarting: dice.flag(),
        is_stopping: dice.flag(),
        failure_spread: dice.span(),
        is_host_stopping: dice.flag(),
        leads_without_quorum: dice.flag(),
        contacts: dice.few(|dice| (dice.name(), random_contact(dice))),
        service_ports: dice.few(|dice| dice.like("10.0.1.#:443")),
        port_finding: dice.pick(&[
            None,
            Some(UnreachablePortFinding::Unreachable),
            Some(UnreachablePortFinding::BackingOff),
        ]),
        notice: dice.maybe(random_notice),
    };
    MemberReport { peer, haproxy, requests, aws, forwarding: forwarding.unwrap_or_default(), disk, has_vip }
}

fn random_requests(dice: &mut Dice) -> HaproxyRejectionReport {
    HaproxyRejectionReport {
        stays_full: dice.flag(),
        delay: dice.maybe(Dice::text),
        serves_nobody: dice.flag(),
        idle_without_servers: dice.flag(),
        failing_backends: dice.pick(&[0, 1, 70]),
        rejecting_backends: dice.few(Dice::text),
        broken_backends: dice.few(Dice::text),
        backends_failing_in_a_row: dice.few(Dice::text),
        failing_frontends: dice
            .few(|dice| (dice.text(), RequestTally { total: 1000, answered: dice.number().into() })),
        fails_kept_connections: dice.flag(),
        broken_by_reload: dice.maybe(Dice::text),
        reload_untested: dice.flag(),
        rows_unread: dice.flag(),
        statistics_too_large: dice.flag(),
    }
}

fn random_forwarding(dice: &mut Dice) -> RelayDetailsReport {
    let until = dice.maybe(|dice| NOW + Duration::from_secs(dice.number().into()));
    let status = RelayStatus {
        remaining_connections: dice.maybe(|dice| (dice.number().into(), until)),
        has_traffic: dice.flag(),
        forwards_to: dice.maybe(Dice::name),
        is_stalled: dice.flag(),
    };
    RelayDetailsReport { status, has_counted_connections: dice.flag(), route_lag: dice.maybe(Dice::span) }
}

fn random_member(dice: &mut Dice) -> MemberDescription {
    MemberDescription {
        name: dice.name(),
        peer: dice.text(),
        admin: dice.maybe(Dice::text),
        zone: dice.maybe(Dice::text),
        priority: dice.number().into(),
        witness: dice.flag(),
    }
}

fn random_part(dice: &mut Dice) -> DeclaredServicePart {
    let parts = [
        ServicePart::Port(dice.number()),
        ServicePart::Backend(dice.text()),
        ServicePart::Vip(dice.like("192.168.77.#/32")),
        ServicePart::ElasticIps,
    ];
    let states = [
        ServicePartState::Unknown,
        ServicePartState::Served,
        ServicePartState::HostOnly,
        ServicePartState::Lacking(ServicePartFault::Down),
    ];
    DeclaredServicePart {
        part: dice.pick(&parts),
        state: dice.pick(&states),
        is_expected: dice.flag(),
        has_servers: dice.maybe(Dice::flag),
    }
}

fn random_wrong_route(dice: &mut Dice) -> (RouteKey, Option<EniId>) {
    let overlay = RouteKey::Overlay { table: dice.like("rtb-#"), vip: dice.like("fd00:77::#/128") };
    let elastic = RouteKey::Elastic { allocation: dice.like("eipalloc-#") };
    (dice.pick(&[overlay, elastic]), dice.maybe(|dice| dice.like("eni-#")))
}

fn random_contact(dice: &mut Dice) -> PeerConnectivity {
    PeerConnectivity {
        is_restart_awaited: dice.flag(),
        is_missed: dice.flag(),
        serves: dice.maybe(Dice::flag),
        has_failed: dice.flag(),
        ports: ProbedPorts {
            open: dice.few(Dice::number),
            closed: dice.few(Dice::number),
            unanswered: dice.few(Dice::number),
        },
        haproxy_answers: dice.maybe(Dice::flag),
    }
}

fn random_notice(dice: &mut Dice) -> HostNotice {
    HostNotice {
        kind: dice.pick(HostNoticeKind::VARIANTS),
        time: dice.maybe(|dice| WallMs(dice.number().into())),
        is_near: dice.flag(),
        is_beginning: dice.flag(),
    }
}
