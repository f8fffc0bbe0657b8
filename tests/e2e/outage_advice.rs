//! In each total outage, `status` says at once that clients are affected, and its first advice ends the outage.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair, SanType};

use crate::harness::aws_cli::{run_as_operator, run_recovery_commands};
use crate::harness::elastic_ips::ELASTIC_IPS;
use crate::harness::lab::{BOUND, LONG_CHECK_TIMEOUT, Lab, MEMBERS, VIP, holds, text, until};
use crate::harness::status::others;

const LONGER_THAN_A_TURN: Duration = Duration::from_secs(7);

/// The lab options for a fight over the routes: frequent reads, and a spare host.
const FIGHT_OPTIONS: [&str; 4] = ["--set", "aws.reconcile_s=1", "--members", "4"];

/// An interface that belongs to no member.
const FOREIGN_ENI: &str = "eni-0d";

/// The prefix of the name of the lab that has zonal routing and an Elastic IP.
const ZONAL: &str = "zonalnight";

/// Causes an outage in a steady cluster with this owner, checks the advice, and ends the outage. Returns the next
/// owner.
type Outage = fn(&Lab, &str) -> String;

impl Lab {
    /// Starts a lab whose HAProxys answer 503 while the required backend `app` is down. A second backend is always up.
    fn with_application(name: &str, options: &[&str]) -> Self {
        let required = ["--no-vipd", "--set", "health.required_backends=[\"app\"]"];
        let lab = Self::up_with(name, &[&required, options].concat());
        for member in MEMBERS {
            let refusal =
                "http-request return status 503 if { nbsrv(app) eq 0 }\n    http-request return status 200";
            lab.edit_haproxy_cfg(member, "http-request return status 200", refusal);
        }
        let backends = "backend app\n server one 127.0.0.1:8404\nbackend acme\n server one 127.0.0.1:8888\n";
        lab.start_with_frontends(backends, |_| {});
        lab
    }

    /// Removes the fourth member, so that [`FOREIGN_ENI`] belongs to a host outside the cluster.
    fn without_fourth_member(self) -> Self {
        self.wait_for_status("az-a", "steady", |status| status.state == "steady" && status.owner.is_some());
        until("az-d is removed", BOUND, || {
            let output = self.vipctl("az-a", &["member", "remove", "az-d"]);
            holds(output.status.success(), || text(&output.stdout))
        });
        self.ok(&["kill", "az-d", "--only", "vipd"]);
        self.ok(&["kill", "az-d", "--only", "haproxy"]);
        self
    }

    fn edit_haproxy_cfg(&self, member: &str, old: &str, new: &str) {
        let path = self.dir.join(member).join("haproxy.cfg");
        std::fs::write(&path, std::fs::read_to_string(&path).unwrap().replacen(old, new, 1)).unwrap();
    }

    fn restart_haproxy(&self, member: &str) {
        ["kill", "start"].into_iter().for_each(|verb| drop(self.ok(&[verb, member, "--only", "haproxy"])));
    }

    /// Checks that the VIP's client is served. With zonal routing, checks every zone's client and the Elastic IP's
    /// client.
    fn clients_are_served(&self) -> Result<(), String> {
        let zonal = [("client-a", VIP), ("client-b", VIP), ("client-c", VIP), ("internet", ELASTIC_IPS[0])];
        let clients = if self.name.starts_with(ZONAL) { &zonal[..] } else { &[("client", VIP)] };
        clients.iter().try_for_each(|(client, address)| {
            let (status, _) = self
                .get(client, &format!("{address}:8080"), "/")
                .map_err(|why| format!("{client}: {why}"))?;
            holds(status == 200, || format!("{client} gets {status}"))
        })
    }

    /// Waits until `member` reports the outage and its first advice contains `advice`. Returns the first problem.
    fn wait_for_advice(&self, member: &str, advice: &str) -> String {
        let problem = until(&format!("{member} advises: {advice}"), BOUND * 4, || {
            let screen = text(&self.run(&["vipctl", member, "--", "status"]).stdout);
            let [headline, problem, next] = screen.lines().take(3).collect::<Vec<_>>()[..] else {
                return Err(screen);
            };
            let says_outage = headline.contains("not-served")
                && ["nobody serves the VIP", "clients are probably not served"]
                    .iter()
                    .any(|words| problem.contains(words));
            let is_advised = next.strip_prefix("    next: ").is_some_and(|step| step.contains(advice));
            holds(says_outage && is_advised, || screen.clone()).map(|()| problem.to_owned())
        });
        until("this is an outage", BOUND, || holds(self.clients_are_served().is_err(), || problem.clone()));
        until("doctor begins with the outage", BOUND * 2, || {
            let (code, page) = self.vipctl_json(member, &["doctor"]);
            let first = &page["findings"][0];
            let is_outage = first["level"] == "fail" && first["why"].to_string().contains("get no answer");
            holds(code == 1 && is_outage, || format!("{code}: {first}"))
        });
        problem
    }

    /// Checks that the outage is over. Then heals all cuts, waits until the cluster is steady, and returns the owner.
    fn wait_for_recovery(&self) -> String {
        until("the advice has ended the outage", BOUND * 2, || self.clients_are_served());
        self.ok(&["heal", "all"]);
        until("the cluster is steady", BOUND * 4, || {
            let status = self.status("az-a")?;
            let is_calm = status.state == "steady"
                && status.clients == "served"
                && status.members.iter().all(|m| !m.quarantined);
            match status.owner {
                Some(owner) if is_calm => Ok(owner),
                _ => Err(format!("{:?}", status.problems)),
            }
        })
    }
}

fn haproxy_is_down_everywhere(lab: &Lab, owner: &str) -> String {
    for member in others(owner).into_iter().chain([owner]) {
        lab.ok(&["kill", member, "--only", "haproxy"]);
        lab.wait_for_status(owner, "it is unhealthy", |status| status.has_problem("unhealthy", member));
    }
    let problem = lab.wait_for_advice(owner, "systemctl restart haproxy there");
    assert!(problem.contains(&format!("{owner}, which is unhealthy: HAProxy is not running")), "{problem}");
    lab.ok(&["start", owner, "--only", "haproxy"]);
    until("the advice has ended the outage", BOUND, || lab.clients_are_served());
    others(owner).into_iter().for_each(|member| drop(lab.ok(&["start", member, "--only", "haproxy"])));
    lab.wait_for_recovery()
}

fn a_firewall_closes_the_port_everywhere(lab: &Lab, owner: &str) -> String {
    lab.wait_for_all_probes();
    MEMBERS.into_iter().for_each(|member| lab.drop_arriving(member, "tcp dport 8080"));
    lab.wait_for_advice(owner, "firewall");
    MEMBERS.into_iter().for_each(|member| drop(lab.exec_in(member, &["nft", "delete table inet host"])));
    lab.wait_for_recovery()
}

fn two_zones_are_lost(lab: &Lab, owner: &str) -> String {
    let [lost, survivor] = others(owner)[..] else { panic!("three members") };
    [lost, owner].into_iter().for_each(|member| drop(lab.ok(&["cut", member])));
    lab.wait_for_advice(survivor, &format!("run vipctl rescue on {survivor}"));
    lab.gauge_is(survivor, "vipd_outage_suspected", Some("1"));
    run_recovery_commands(lab, survivor);
    lab.wait_for_recovery()
}

fn a_zone_and_its_nat_gateway_are_lost(lab: &Lab, owner: &str) -> String {
    others(owner).into_iter().for_each(|member| drop(lab.ok(&["cut", member, "--from", "ec2"])));
    lab.ok(&["cut", owner]);
    let asked = others(owner)[0];
    let epoch = lab
        .wait_for_status(asked, "a new owner", |s| s.owner.as_deref().is_some_and(|new| new != owner))
        .epoch;
    // An operator is slower than the cluster, so the script names an owner that has lost its turn by the time it runs.
    let script = until("rescue prints a script", BOUND, || {
        let output = lab.run(&["vipctl", asked, "--", "rescue"]);
        holds(output.status.success(), || text(&output.stderr)).map(|()| text(&output.stdout))
    });
    until("another member has had its turn", BOUND * 2, || {
        let status = lab.status(asked)?;
        holds(status.epoch > epoch, || format!("{:?}", status.problems))
    });
    lab.wait_for_advice(asked, "run vipctl rescue on any member");
    run_as_operator(lab, asked, &script);
    until("the advice has ended the outage", BOUND, || lab.clients_are_served());
    let since = Instant::now();
    while since.elapsed() < LONGER_THAN_A_TURN {
        assert_eq!(lab.clients_are_served().err(), None, "the rescue lasts");
        std::thread::sleep(Duration::from_millis(200));
    }
    lab.wait_for_recovery()
}

/// This outage leaves the cluster broken, so it has to come last.
fn the_role_is_denied_and_the_owner_is_lost(lab: &Lab, owner: &str) -> String {
    others(owner)
        .into_iter()
        .for_each(|member| drop(lab.ok(&["ec2", "deny", "ReplaceRoute", "--member", member])));
    lab.ok(&["cut", owner]);
    let asked = others(owner)[0];
    lab.wait_for_advice(asked, "run vipctl rescue on any member");
    run_recovery_commands(lab, asked);
    until("the advice has ended the outage", BOUND * 2, || lab.clients_are_served());
    asked.to_owned()
}

fn haproxy_is_frozen_everywhere(lab: &Lab, owner: &str) -> String {
    for member in others(owner).into_iter().chain([owner]) {
        lab.ok(&["freeze", member, "--only", "haproxy"]);
        lab.wait_for_status(owner, "it is unhealthy", |status| status.has_problem("unhealthy", member));
    }
    lab.wait_for_advice(owner, "systemctl restart haproxy there");
    lab.restart_haproxy(owner);
    until("the advice has ended the outage", BOUND * 2, || lab.clients_are_served());
    others(owner).into_iter().for_each(|member| lab.restart_haproxy(member));
    lab.wait_for_recovery()
}

fn the_source_check_is_on_everywhere(lab: &Lab, owner: &str) -> String {
    let switch = |to| MEMBERS.map(|member| lab.ok(&["ec2", "eni", member, "--source-dest-check", to]));
    switch("on");
    lab.wait_for_advice(owner, "--no-source-dest-check");
    let screen = text(&lab.run(&["vipctl", owner, "--", "status"]).stdout);
    assert_eq!(screen.matches("modify-network-interface-attribute").count(), 1, "{screen}");
    switch("off");
    lab.vipctl(owner, &["doctor"]);
    lab.wait_for_recovery()
}

fn a_bind_line_misses_the_vip(lab: &Lab, owner: &str) -> String {
    let own =
        format!("bind 10.0.{}.10:8080", MEMBERS.iter().position(|member| *member == owner).unwrap() + 1);
    // The pause keeps the clients in place during the restart, as a reload would.
    lab.ok(&["vipctl", owner, "--", "pause"]);
    lab.edit_haproxy_cfg(owner, "bind *:8080", &own);
    lab.restart_haproxy(owner);
    lab.wait_for_status(owner, "it has noticed", |status| status.has_problem("cannot-answer", owner));
    lab.ok(&["vipctl", owner, "--", "resume"]);
    let problem = lab.wait_for_advice(others(owner)[0], &format!("vipctl drain {owner}"));
    assert!(problem.contains("nobody listens for"), "{problem}");
    lab.ok(&["vipctl", owner, "--", "drain", owner]);
    until("the advice has ended the outage", BOUND, || lab.clients_are_served());
    lab.edit_haproxy_cfg(owner, &own, "bind *:8080");
    lab.restart_haproxy(owner);
    lab.ok(&["vipctl", owner, "--", "undrain", owner]);
    lab.wait_for_recovery()
}

fn the_application_is_down(lab: &Lab, owner: &str) -> String {
    // A backend that is not required causes only a warning.
    lab.haproxy_command(owner, "disable server acme/one");
    lab.wait_for_status(owner, "it names the backend", |status| {
        status.warnings.concat().contains("backend acme")
    });
    lab.haproxy_command(owner, "enable server acme/one");
    MEMBERS.into_iter().for_each(|member| lab.haproxy_command(member, "disable server app/one"));
    let problem = lab.wait_for_advice(owner, "bring that backend or frontend up again");
    assert!(problem.contains("backend app"), "{problem}");
    MEMBERS.into_iter().for_each(|member| lab.haproxy_command(member, "enable server app/one"));
    lab.wait_for_recovery()
}

fn a_script_fights_for_the_routes(lab: &Lab, owner: &str) -> String {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        // The script also ends by itself, so that a failed assertion cannot hang the test.
        scope.spawn(|| {
            for _ in (0..90).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                for (table, _) in lab.routes() {
                    lab.ok(&["ec2", "set-route", "--table", &table, "--eni", FOREIGN_ENI]);
                }
                std::thread::sleep(Duration::from_secs(1));
            }
        });
        lab.wait_for_advice(owner, "stop the program that keeps changing the route");
        for _ in 0..5 {
            assert_ne!(lab.status(others(owner)[0]).unwrap().clients, "served");
            assert_eq!(lab.vipctl_json(owner, &["doctor"]).0, 1);
        }
        is_over.store(true, Ordering::Relaxed);
    });
    until("vipd has forgotten the fight", BOUND * 8, || {
        let status = lab.status(owner)?;
        holds(status.state == "steady", || format!("{:?}", status.problems))
    });
    lab.wait_for_recovery()
}

/// The clients are still served, but the cluster could not fail over.
fn the_certificates_have_expired(lab: &Lab, owner: &str) -> String {
    let cluster = lab.vipctl_json(owner, &["status"]).1["cluster"].as_str().unwrap().to_owned();
    MEMBERS.into_iter().for_each(|member| issue_certificate(lab, &cluster, member, 12));
    until("the first problem names the certificates", BOUND * 4, || {
        // A connection outlasts its certificate by up to an hour.
        for member in MEMBERS {
            lab.run(&["ns", member, "--", "ss", "-K", "( dport = :7400 or sport = :7400 )"]);
        }
        let screen = text(&lab.run(&["vipctl", owner, "--", "status"]).stdout);
        let next = screen.lines().find_map(|line| line.strip_prefix("    next: ")).unwrap_or_default();
        let is_silent = screen.contains("not answer");
        holds(is_silent && next.contains("replace the certificates") && !screen.contains("bootstrap"), || {
            screen.clone()
        })
    });
    MEMBERS.into_iter().for_each(|member| issue_certificate(lab, &cluster, member, 86_400));
    lab.wait_for_recovery()
}

fn issue_certificate(lab: &Lab, cluster: &str, member: &str, valid_for_s: i64) {
    let read = |path: &str| std::fs::read_to_string(lab.dir.join(path)).unwrap();
    let key = |path: &str| KeyPair::from_pem(&read(path)).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&read("pki/ca.pem"), key("pki/ca.key")).unwrap();
    let mut params = CertificateParams::default();
    params.subject_alt_names =
        vec![SanType::URI(format!("spiffe://{cluster}/member/{member}").try_into().unwrap())];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let now = time::OffsetDateTime::now_utc();
    (params.not_before, params.not_after) =
        (now - time::Duration::hours(1), now + time::Duration::seconds(valid_for_s));
    let certificate = params.signed_by(&key(&format!("{member}/{member}.key")), &issuer).unwrap();
    std::fs::write(lab.dir.join(format!("{member}/{member}.pem")), certificate.pem()).unwrap();
}

const SERVICE_OUTAGES: [Outage; 4] = [
    haproxy_is_frozen_everywhere,
    a_bind_line_misses_the_vip,
    the_application_is_down,
    the_source_check_is_on_everywhere,
];

const SLOW_OUTAGES: [Outage; 2] = [a_script_fights_for_the_routes, the_certificates_have_expired];

const HOST_OUTAGES: [Outage; 5] = [
    haproxy_is_down_everywhere,
    a_firewall_closes_the_port_everywhere,
    two_zones_are_lost,
    a_zone_and_its_nat_gateway_are_lost,
    the_role_is_denied_and_the_owner_is_lost,
];

fn run_outages(lab: &Lab, outages: &[Outage]) {
    outages.iter().fold(lab.wait_for_recovery(), |owner, outage| outage(lab, &owner));
}

#[test]
#[ignore = "release: it causes many outages in a row"]
fn the_first_advice_ends_host_outages() {
    run_outages(&Lab::up_with("badnight", &LONG_CHECK_TIMEOUT), &HOST_OUTAGES);
}

#[test]
#[ignore = "release: it causes many outages in a row"]
fn the_first_advice_ends_service_outages() {
    run_outages(&Lab::with_application("appnight", &[]), &SERVICE_OUTAGES);
}

#[test]
#[ignore = "release: a fight and an expiry take a minute each"]
fn the_first_advice_ends_slow_outages() {
    run_outages(
        &Lab::up_with("slownight", &[&FIGHT_OPTIONS[..], &LONG_CHECK_TIMEOUT].concat())
            .without_fourth_member(),
        &SLOW_OUTAGES,
    );
}

#[test]
#[ignore = "release: it runs every outage in turn"]
fn the_first_advice_ends_zonal_outages() {
    let options =
        [&["--routing", "zonal", "--elastic-ips", "1", "--set", "policy.min_hold_s=2"][..], &FIGHT_OPTIONS]
            .concat();
    let lab = Lab::with_application(ZONAL, &options);
    lab.ok(&["start", "az-d", "--only", "vipd"]);
    run_outages(&lab.without_fourth_member(), &[&SERVICE_OUTAGES[..], &SLOW_OUTAGES, &HOST_OUTAGES].concat());
}
