//! `systemctl restart vipd` on booted hosts, under load.

use std::time::Duration;

use serde_json::Value;
use vip_lab::load::held::{Clients, Plan};

use crate::harness::booted::Booted;
use crate::harness::cluster::under_load;
use crate::harness::operator::edit_and_apply;
use crate::harness::tools::{BOUND, holds, text, until};
use crate::harness::traffic::SERVICE;

const RELAY_LIMIT: Duration = Duration::from_secs(5);

fn status(host: &Booted) -> Value {
    serde_json::from_str(&text(&host.run(&["vipctl", "status", "-o", "json"]).stdout)).unwrap()
}

fn wait_until_all_serve(host: &Booted) {
    host.ok(&["vipctl", "in-service", "--all", "--wait", "1m"]);
}

/// The security groups track connections, so a move would break the pool at once.
#[test]
#[ignore = "release: it boots four hosts"]
fn restarts_keep_a_pool_beyond_the_relay_limit() {
    under_load("restart", "10.0.3.10", |operator, hosts| {
        // The new limit needs a restart too.
        edit_and_apply(operator, &format!("$ a [relay]\\nlimit_s = {}", RELAY_LIMIT.as_secs()));
        assert_eq!(status(&hosts[1])["owner"], "az-a");
        // Some clients of the pool are silent for longer than the example's timeouts.
        let patient = "sed -i -E 's/(timeout (client|http-)[a-z-]*) .*/\\1 10m/' /etc/haproxy/haproxy.cfg";
        hosts[0].ok(&[
            "sh",
            "-ec",
            &format!("{patient}; systemctl reload haproxy; vipctl in-service --reloaded --wait 1m"),
        ]);
        operator.vpc.ok(&["security-groups", "track"]);
        let client = operator.vpc.namespace("client");
        let plan = Plan { target: SERVICE.parse().unwrap(), count: 10, every: Duration::from_millis(250) };
        let pool = Clients::open(move || vip_lab::ns::enter(&client), plan).unwrap();
        let last_move = status(&hosts[1])["last_move"].clone();
        let restart = |host: &Booted| drop(host.ok(&["systemctl", "restart", "vipd"]));
        let twice = [0, 0];
        let owner_last = [2, 1, 0];
        let owner_first = [0, 1, 2];
        for round in [&twice[..], &owner_last, &owner_first] {
            round.iter().for_each(|place| restart(&hosts[*place]));
            wait_until_all_serve(&hosts[1]);
        }
        for _ in 0..3 {
            std::thread::scope(|scope| {
                hosts[..3].iter().for_each(|host| drop(scope.spawn(|| restart(host))))
            });
            wait_until_all_serve(&hosts[1]);
        }
        std::thread::sleep(RELAY_LIMIT * 2);
        let seen = pool.end().unwrap();
        assert!(seen.broken.is_empty() && seen.hung == 0, "{seen:?}");
        assert_eq!(status(&hosts[1])["last_move"], last_move);
    });
}

#[test]
#[ignore = "release: it boots four hosts"]
fn a_restart_together_with_haproxy_hands_over() {
    under_load("together", "10.0.3.10", |_, hosts| {
        hosts[0].ok(&["sh", "-ec", "vipctl in-service --all --wait 1m; systemctl restart vipd haproxy"]);
        assert_eq!(status(&hosts[1])["last_move"]["reason"], "az-a is stopping");
    });
}

#[test]
#[ignore = "release: it boots four hosts"]
fn a_stop_or_a_reboot_after_a_restart_fails_no_request() {
    under_load("thenstop", "10.0.3.10", |operator, hosts| {
        operator.vpc.ok(&["ec2", "lag", "2000"]);
        let restart_and_wait_for_vipd = "old=$(systemctl show -P MainPID vipd); systemctl restart --no-block vipd
            until [ $(systemctl show -P MainPID vipd) != $old ] && systemctl show -P StatusText vipd | grep -q ^starting; do :; done";
        for script in [
            "systemctl restart vipd; systemctl stop vipd; systemctl stop haproxy".to_owned(),
            // systemd skips ExecStop= now, so vipd learns nothing of HAProxy's stop.
            format!("{restart_and_wait_for_vipd}; systemctl stop vipd haproxy"),
        ] {
            wait_until_all_serve(&hosts[1]);
            hosts[0].ok(&["sh", "-ec", &script]);
            hosts[0].ok(&["systemctl", "start", "haproxy", "vipd"]);
            wait_until_all_serve(&hosts[1]);
            hosts[1].ok(&["vipctl", "transfer-leader", "--to", "az-a"]);
        }
        wait_until_all_serve(&hosts[1]);
        hosts[0].allow_reboots();
        let before = hosts[0].init();
        hosts[0].run(&["sh", "-ec", &format!("{restart_and_wait_for_vipd}; systemctl reboot")]);
        until("az-a has rebooted", BOUND * 6, || holds(![0, before].contains(&hosts[0].init()), String::new));
        assert_eq!(status(&hosts[1])["last_move"]["reason"], "az-a is stopping");
    });
}

#[test]
#[ignore = "release: it boots four hosts"]
fn a_restart_with_a_refused_file_fails_no_request() {
    under_load("refused", "10.0.3.10", |_, hosts| {
        hosts[0].ok(&["sh", "-ec", "vipctl in-service --all --wait 1m; echo nonsense >>/etc/vipd/vipd.toml"]);
        assert!(!hosts[0].run(&["systemctl", "restart", "vipd"]).status.success());
        assert_eq!(status(&hosts[1])["owner"], "az-a", "the others wait");
        until("another member takes over", BOUND * 2, || {
            let status = status(&hosts[1]);
            holds(status["owner"] != "az-a" && status["last_move"]["total_ms"].is_number(), || {
                status.to_string()
            })
        });
    });
}
