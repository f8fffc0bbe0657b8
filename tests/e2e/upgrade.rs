//! The previous release and this version run in one cluster, as they do during a rolling upgrade or downgrade.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use vip_lab::control::Request;
use vip_lab::load::held::Clients;
use vipd_model::ReleaseVersion;

use crate::harness::clients::Expect as _;
use crate::harness::lab::{
    BOUND, LONG_CHECK_TIMEOUT, Lab, MEMBERS, VIP, holds, programs_dir, released, text, until,
};
use crate::harness::moves::owner_last;
use crate::harness::status::others;

/// How many connections are opened at a time.
const CLIENTS: usize = 50;
/// How late the routes take effect during a rolling upgrade.
const LAG_MS: &str = "1500";

impl Lab {
    fn up_with_program(name: &str, vipd: &Path, options: &[&str]) -> Self {
        let lab = Lab::up_with(name, &[&["--no-vipd"], options].concat());
        lab.ok(&["install", "all", vipd.to_str().unwrap()]);
        lab.ok(&["start", "all", "--only", "vipd"]);
        lab
    }

    fn assert_transfer(&self, from: &str, to: &str) {
        // Retry, because the cluster allows only one transfer a second.
        let moved = until(&format!("the VIP moves to {to}"), BOUND, || {
            let (code, answer) = self.vipctl_json(to, &["transfer-leader", "--to", to]);
            let too_soon =
                answer["error"]["cause"].as_str().is_some_and(|c| c.contains("one transfer a second"));
            assert!(code == 0 || (code == 4 && too_soon), "{answer}");
            if code == 0 { Ok(answer) } else { Err(answer.to_string()) }
        });
        assert_eq!(moved["from"], from, "{moved}");
        assert_eq!(moved["to"], to, "{moved}");
        self.client_reaches(to);
    }

    fn wait_for_effective_routes(&self) {
        until("the routes take effect", BOUND, || {
            let routes = self.ask(&Request::Routes);
            let is_done = routes.as_array().unwrap().iter().all(|r| r["member"] == r["effective_member"]);
            holds(is_done, || routes.to_string())
        });
    }

    /// Follows docs/INSTALL.md: installs `vipd`, restarts the member, and waits until it is in service.
    fn restart_with(&self, member: &str, vipd: &Path) {
        self.wait_for_all_probes();
        self.install_and_stop(member, vipd);
        self.start_and_wait(member);
    }

    /// Installs `vipd`, and stops the member with the signal of this version's unit.
    fn install_and_stop(&self, member: &str, vipd: &Path) {
        self.ok(&["install", member, vipd.to_str().unwrap()]);
        let ended = self.json(&["stop", member, "--only", "vipd", "--for-restart"]);
        assert_eq!(ended[0]["exit_code"], 0, "{ended}");
    }

    fn start_and_wait(&self, member: &str) {
        self.ok(&["start", member, "--only", "vipd"]);
        let (code, said) = self.vipctl_json(member, &["in-service", "--all", "--wait", "30s"]);
        assert_eq!(code, 0, "{said}");
    }
}

/// The VIP moves between the versions in both directions at each step.
#[test]
#[ignore = "release: it needs the previous release"]
fn members_upgrade_and_downgrade() {
    let (old, new) = (released("vipd"), programs_dir().join("vipd"));
    let lab = Lab::up_with_program("upgrade", &old, &[]);
    let owner = lab.relay_is_ready();
    let load = lab.load(&owner);
    for vipd in [new, old] {
        let [second, third, last] = owner_last(&owner)[..] else { panic!() };
        for member in [second, third] {
            lab.restart_with(member, &vipd);
            // Move the VIP from one version to the other, and back.
            lab.assert_transfer(last, member);
            lab.assert_transfer(member, last);
        }
        lab.restart_with(last, &vipd);
        assert_eq!(lab.steady(), last, "the restart of the owner has moved the VIP");
    }
    load.end(&lab, &owner).assert_resets_only_at_swaps(&lab, "upgrade and back", &owner);
    lab.assert_fenced();
}

/// az-b runs this version, takes the list from the previous release, and keeps it through a downgrade.
#[test]
#[ignore = "release: it needs the previous release"]
fn a_revocation_comes_from_the_previous_release() {
    let lab = Lab::up_with_program("upgradelist", &released("vipd"), &[]);
    lab.steady();
    lab.restart_with("az-b", &programs_dir().join("vipd"));
    lab.revoke_operator_at("az-a");
    until("az-b has the list", BOUND, || lab.refuses_operator("az-b"));
    lab.wait_for_service();
    lab.ok(&["stop", "az-a", "--only", "vipd"]);
    lab.install_and_stop("az-b", &released("vipd"));
    lab.ok(&["stop", "az-c", "--only", "vipd"]);
    lab.ok(&["start", "az-b", "--only", "vipd"]);
    until("az-b refuses the operator after a downgrade", BOUND, || lab.refuses_operator("az-b"));
}

/// az-b runs this version, and passes its list on to the previous release. az-c keeps that list through its upgrade.
#[test]
#[ignore = "release: it needs the previous release"]
fn a_revocation_reaches_the_previous_release() {
    let lab = Lab::up_with_program("upgradegives", &released("vipd"), &[]);
    lab.steady();
    lab.restart_with("az-b", &programs_dir().join("vipd"));
    lab.revoke_operator_at("az-b");
    until("az-c has the list", BOUND, || lab.refuses_operator("az-c"));
    lab.wait_for_service();
    lab.ok(&["stop", "all", "--only", "vipd"]);
    lab.ok(&["install", "az-c", programs_dir().join("vipd").to_str().unwrap()]);
    lab.ok(&["start", "az-c", "--only", "vipd"]);
    until("az-c refuses the operator after its upgrade", BOUND, || lab.refuses_operator("az-c"));
}

/// An earlier move has left connections on a former owner. The routes are late, so each version forwards to the other.
#[test]
#[ignore = "release: it needs the previous release"]
fn a_rolling_upgrade_resets_no_connection() {
    let lab = Lab::up_with_program("upgradekeeps", &released("vipd"), &LONG_CHECK_TIMEOUT);
    if lab.relay_is_ready() != "az-c" {
        lab.move_to("az-c");
    }
    let earlier = lab.clients(CLIENTS);
    lab.relay_is_ready();
    lab.move_to("az-a");
    lab.ok(&["ec2", "lag", LAG_MS]);
    let mut held = vec![earlier, lab.clients(CLIENTS)];
    let load = lab.load("az-a");
    for member in owner_last("az-a") {
        lab.restart_with(member, &programs_dir().join("vipd"));
        held.push(lab.clients(CLIENTS));
    }
    let owner = lab.steady();
    assert_eq!(owner, "az-a", "the restart of the owner has moved the VIP");
    lab.wait_for_effective_routes();
    assert_none_broke(held, "an upgrade");
    load.end(&lab, &owner).assert_none_failed("an upgrade", &owner);
}

/// az-a runs this version. It is first the owner, and then the former owner whose connections reach `relay.limit_s`.
#[test]
#[ignore = "release: it needs the previous release"]
fn the_relay_limit_holds_across_versions() {
    let limit = Duration::from_secs(4);
    let options = [&["--set", "relay.limit_s=4"], &LONG_CHECK_TIMEOUT[..]].concat();
    let lab = Lab::up_with_program("upgradelimit", &released("vipd"), &options);
    lab.steady();
    lab.restart_with("az-a", &programs_dir().join("vipd"));
    for (former, owner) in [("az-b", "az-a"), ("az-a", "az-c")] {
        if lab.relay_is_ready() != former {
            lab.move_to(former);
        }
        let clients = lab.clients(CLIENTS);
        lab.relay_is_ready();
        lab.move_to(owner);
        std::thread::sleep(limit * 2);
        lab.wait_for_address_removal(former);
        clients.end().unwrap().assert_all_were_closed(&format!("the limit of {former}"));
        lab.client_reaches(owner);
    }
}

/// Each zone stays with its member, whose HAProxy also accepts connections while no vipd runs there.
#[test]
#[ignore = "release: it needs the previous release"]
fn a_zonal_upgrade_resets_no_connection() {
    let options = [&["--routing", "zonal", "--set", "policy.min_hold_s=2"], &LONG_CHECK_TIMEOUT[..]].concat();
    let lab = Lab::up_with_program("upgradezonal", &released("vipd"), &options);
    let client = |member: &str| member.replace("az-", "client-");
    let hold = |member: &str| lab.clients_from(&client(member), &format!("{VIP}:8080"), CLIENTS);
    let serves_in_zones = || MEMBERS.into_iter().for_each(|member| lab.reaches(&client(member), VIP, member));
    serves_in_zones();
    let owner = lab
        .wait_for_status("az-a", "zonal routing", |s| s.state == "steady" && s.routing == "zonal")
        .owner
        .unwrap();
    lab.wait_until_moves_keep_connections(&owner);
    lab.ok(&["ec2", "lag", LAG_MS]);
    let loads = MEMBERS.map(|member| lab.load_from(&client(member), VIP, member));
    let mut held = Vec::from(MEMBERS.map(hold));
    for member in owner_last(&owner) {
        lab.wait_for_all_probes();
        lab.install_and_stop(member, &programs_dir().join("vipd"));
        lab.reaches(&client(member), VIP, member);
        held.push(hold(member));
        lab.start_and_wait(member);
    }
    serves_in_zones();
    lab.wait_for_effective_routes();
    assert_none_broke(held, "a zonal upgrade");
    for (load, member) in loads.into_iter().zip(MEMBERS) {
        load.end(&lab, member)
            .assert_none_failed(&format!("a zonal upgrade, in the zone of {member}"), member);
    }
}

#[test]
#[ignore = "release: it needs the previous release"]
fn declared_parts_work_across_versions() {
    let declared =
        ["--set", "health.service_ports=[8080,8443]", "--set", r#"health.required_backends=["vip"]"#];
    let options = [&["--no-vipd"], &declared[..], &LONG_CHECK_TIMEOUT[..]].concat();
    let lab = Lab::up_with("upgradeparts", &options);
    lab.ok(&["install", "all", released("vipd").to_str().unwrap()]);
    lab.start_with_frontends("frontend second\n bind *:8443\n http-request return status 200\n", |_| {});
    let old = lab.steady();
    let (new, before) = (others(&old)[0], lab.status(&old).unwrap());
    lab.restart_with(new, &programs_dir().join("vipd"));
    lab.assert_nothing_moves(&before);

    lab.assert_transfer(&old, new);
    let before = lab.wait_for_status(new, "it has no warning about the older members", |s| {
        s.state == "steady" && MEMBERS.into_iter().all(|m| !s.has_problem("backend-unchecked", m))
    });
    lab.haproxy_command(new, "disable frontend second");
    lab.gauge_is(new, "vipd_haproxy_proxies_down", Some("1"));
    lab.assert_nothing_moves(&before);

    // Both versions report their required backends, so the failure of one still moves the clients.
    lab.haproxy_command(new, "disable frontend vip");
    lab.wait_for_takeover_from(new);
}

#[test]
#[ignore = "release: it needs the previous release"]
fn a_disabled_frontend_moves_nothing_across_versions() {
    let lab = Lab::up_with_program(
        "upgradecounts",
        &released("vipd"),
        &[&["--set", "health.http="], &LONG_CHECK_TIMEOUT[..]].concat(),
    );
    let owner = lab.steady();
    for member in others(&owner) {
        lab.restart_with(member, &programs_dir().join("vipd"));
    }
    let before = lab.status(&owner).unwrap();
    lab.haproxy_command(&owner, "disable frontend health");
    lab.gauge_is(&owner, "vipd_haproxy_proxies_down", Some("1"));
    lab.assert_nothing_moves(&before);

    // An HAProxy that serves nothing still loses its clients.
    lab.haproxy_command(&owner, "disable frontend vip");
    lab.client_reaches(&lab.wait_for_takeover_from(&owner));
}

#[test]
#[ignore = "release: it needs the previous release"]
fn the_previous_vipctl_drives_this_version() {
    let lab = Lab::up("oldvipctl");
    let owner = lab.relay_is_ready();
    let (asked, target) = (others(&owner)[0], others(&owner)[1]);
    let endpoint = format!("unix:{}", lab.dir.join(asked).join("admin.sock").display());
    let vipctl = |arguments: &[&str]| {
        let mut command = Command::new(released("vipctl"));
        let output = command.args(["--endpoint", &endpoint]).args(arguments).output().unwrap();
        assert!(output.status.success(), "vipctl {arguments:?}: {output:?}");
        text(&output.stdout)
    };
    assert!(vipctl(&["--version"]).starts_with(&format!("vipctl {}.", ReleaseVersion::PREVIOUS)));
    vipctl(&["in-service", "--all", "--wait", "30s"]);
    vipctl(&["transfer-leader", "--to", target]);
    lab.client_reaches(target);
    vipctl(&["drain", &owner]);
    let status: Value = serde_json::from_str(&vipctl(&["-o", "json", "status"])).unwrap();
    let drained = status["members"].as_array().unwrap().iter().find(|member| member["drained"] == true);
    assert!(status["owner"] == target && drained.is_some_and(|member| member["name"] == owner), "{status}");
    vipctl(&["undrain", &owner]);
    assert!(vipctl(&["status"]).contains(env!("CARGO_PKG_VERSION")));
    assert!(vipctl(&["history"]).contains(target));
    assert!(vipctl(&["member", "list"]).contains(asked));
}

/// Sends one more request on each connection, and asserts that none broke.
fn assert_none_broke(held: Vec<Clients>, what: &str) {
    for (n, clients) in held.into_iter().enumerate() {
        clients.end().unwrap().assert_none_broke(&format!("{what}, group {n} of the connections"));
    }
}
