//! The previous release and this vipd in one group, as while members are upgraded one after the other, and when they go back.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use vip_lab::control::Request;
use vip_lab::load::held::Clients;

use crate::clients::Expect as _;
use crate::lab::{BOUND, Lab, MEMBERS, PATIENT_CHECK, VIP, holds, programs, text, until};
use crate::rolling::owner_last;
use crate::status::others;

/// How many connections are opened at a time.
const CLIENTS: usize = 50;
/// How late the routes take effect during a rolling upgrade.
const LAG_MS: &str = "1500";

/// The previous release, which is the only other version that works in a group with this one.
const PREVIOUS: &str = "0.5";

/// Returns the path at which `cluster/setup.sh released` has put `program` of the previous release.
fn released(program: &str) -> PathBuf {
    let home = std::env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
    let cache = std::env::var_os("XDG_CACHE_HOME").map_or_else(|| home.join(".cache"), PathBuf::from);
    let path = cache.join("vipd/released").join(PREVIOUS).join(program);
    assert!(path.exists(), "{} is missing: ./cluster/setup.sh released", path.display());
    path
}

impl Lab {
    fn running(name: &str, vipd: &Path, options: &[&str]) -> Self {
        let lab = Lab::up_with(name, &[&["--no-vipd"], options].concat());
        lab.ok(&["install", "all", vipd.to_str().unwrap()]);
        lab.ok(&["start", "all", "--only", "vipd"]);
        lab
    }

    fn vip_moves(&self, from: &str, to: &str) {
        // One transfer a second is made.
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

    fn routes_have_taken_effect(&self) {
        until("the routes take effect", BOUND, || {
            let routes = self.ask(&Request::Routes);
            let is_done = routes.as_array().unwrap().iter().all(|r| r["member"] == r["effective_member"]);
            holds(is_done, || routes.to_string())
        });
    }

    /// As docs/UPGRADE.md has it: install, restart, wait.
    fn runs_from_now_on(&self, member: &str, vipd: &Path) {
        self.stops_for(member, vipd);
        self.starts_again(member);
    }

    /// A member that goes back also removes its relay.
    fn stops_for(&self, member: &str, vipd: &Path) {
        self.ok(&["install", member, vipd.to_str().unwrap()]);
        let ended = self.json(&["stop", member, "--only", "vipd"]);
        assert_eq!(ended[0]["exit_code"], 0, "{ended}");
        let newest = programs().join("vipd");
        if vipd != newest {
            self.inside(member, &[newest.to_str().unwrap(), "--remove-relay"]);
        }
    }

    fn starts_again(&self, member: &str) {
        self.ok(&["start", member, "--only", "vipd"]);
        let (code, said) = self.vipctl_json(member, &["in-service", "--all", "--wait", "30s"]);
        assert_eq!(code, 0, "{said}");
    }
}

/// The VIP moves between the versions in both directions at each step.
#[test]
fn members_are_upgraded_and_go_back() {
    let (old, new) = (released("vipd"), programs().join("vipd"));
    let lab = Lab::running("upgrade", &old, &[]);
    let mut owner = lab.relay_is_ready();
    let load = lab.load(&owner);
    for vipd in [new, old] {
        let [second, third, last] = owner_last(&owner)[..] else { panic!() };
        for member in [second, third] {
            lab.runs_from_now_on(member, &vipd);
            // From one version to the other, and back.
            lab.vip_moves(last, member);
            lab.vip_moves(member, last);
        }
        lab.runs_from_now_on(last, &vipd);
        owner = lab.steady();
        assert!(
            others(last).contains(&owner.as_str()),
            "{last} was the last to go, and handed over to {owner}"
        );
    }
    load.end(&lab, &owner).assert_only_what_straddled_a_swap_failed(&lab, "upgrade and back", &owner);
    lab.assert_fenced();
}

/// An earlier move has left connections on a former owner. The routes are late, so each version forwards to the other.
#[test]
fn a_rolling_upgrade_resets_no_connection() {
    let lab = Lab::running("upgradekeeps", &released("vipd"), &PATIENT_CHECK);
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
        lab.runs_from_now_on(member, &programs().join("vipd"));
        held.push(lab.clients(CLIENTS));
    }
    let owner = lab.steady();
    assert_ne!(owner, "az-a", "it was the last to go, and handed over");
    lab.routes_have_taken_effect();
    assert_none_broke(held, "an upgrade");
    load.end(&lab, &owner).assert_none_failed("an upgrade", &owner);
}

/// Each restart moves a zone's table away and back. Connections that are opened meanwhile stay with the substitute,
/// through that member's own upgrade too.
#[test]
fn a_rolling_upgrade_resets_no_connection_with_zonal_routing() {
    let options = [&["--routing", "zonal", "--set", "policy.min_hold_s=2"], &PATIENT_CHECK[..]].concat();
    let lab = Lab::running("upgradezonal", &released("vipd"), &options);
    let client = |member: &str| member.replace("az-", "client-");
    let hold = |member: &str| lab.clients_from(&client(member), &format!("{VIP}:8080"), CLIENTS);
    let serves_in_zones = || MEMBERS.into_iter().for_each(|member| lab.reaches(&client(member), VIP, member));
    serves_in_zones();
    let owner =
        lab.says("az-a", "zonal routing", |s| s.state == "steady" && s.routing == "zonal").owner.unwrap();
    lab.targets_keep_connections(&owner);
    lab.ok(&["ec2", "lag", LAG_MS]);
    let loads = MEMBERS.map(|member| lab.load_from(&client(member), VIP, member));
    let mut held = Vec::from(MEMBERS.map(hold));
    for member in owner_last(&owner) {
        lab.stops_for(member, &programs().join("vipd"));
        until(&format!("another member serves the zone of {member}"), BOUND, || {
            let (_, server) = lab.get(&client(member), &format!("{VIP}:8080"), "/")?;
            holds(server.trim() != member, || server)
        });
        held.push(hold(member));
        lab.starts_again(member);
    }
    serves_in_zones();
    lab.routes_have_taken_effect();
    assert_none_broke(held, "a zonal upgrade");
    for (load, member) in loads.into_iter().zip(MEMBERS) {
        load.end(&lab, member)
            .assert_none_failed(&format!("a zonal upgrade, in the zone of {member}"), member);
    }
}

/// 0.5 hands over to any member that reports fewer proxies down.
#[test]
fn a_disabled_frontend_on_the_previous_version_moves_nothing_to_this_one() {
    let lab = Lab::running(
        "upgradecounts",
        &released("vipd"),
        &[&["--set", "health.http="], &PATIENT_CHECK[..]].concat(),
    );
    let owner = lab.steady();
    for member in others(&owner) {
        lab.runs_from_now_on(member, &programs().join("vipd"));
    }
    let before = lab.status(&owner).unwrap();
    lab.tell_haproxy(&owner, "disable frontend health");
    lab.gauge_is(&owner, "vipd_haproxy_proxies_down", Some("1"));
    lab.nothing_moves(&before);

    // An HAProxy that serves nothing still loses its clients.
    lab.tell_haproxy(&owner, "disable frontend vip");
    lab.client_reaches(&lab.taken_over_from(&owner));
}

#[test]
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
    assert!(vipctl(&["--version"]).starts_with(&format!("vipctl {PREVIOUS}.")));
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

/// Each connection carries one more request first.
fn assert_none_broke(held: Vec<Clients>, what: &str) {
    for (n, clients) in held.into_iter().enumerate() {
        clients.end().unwrap().assert_none_broke(&format!("{what}, group {n} of the connections"));
    }
}
