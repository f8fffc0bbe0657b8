//! HAProxy runs, but is full or cannot serve.

use std::net::TcpStream;

use crate::harness::clients::Expect as _;
use crate::harness::lab::{Lab, MEMBERS, VIP};
use crate::harness::status::{Status, others};

impl Lab {
    /// Makes every HAProxy answer through a backend with one server. The restarts move the VIP, so this returns the new
    /// owner.
    fn add_backend(&self) -> String {
        for member in MEMBERS {
            let path = self.dir.join(member).join("haproxy.cfg");
            let config = std::fs::read_to_string(&path).unwrap();
            // The line that answers with the member's name becomes part of the backend's server.
            let answer =
                format!("    http-request return status 200 content-type text/plain string \"{member}");
            let proxied = "    default_backend app\nbackend app\n    server one 127.0.0.1:8405\n\
                           frontend server\n    bind 127.0.0.1:8405\n";
            assert!(config.contains(&answer), "{config}");
            std::fs::write(path, config.replace(&answer, &format!("{proxied}{answer}"))).unwrap();
        }
        let first = self.steady();
        for member in others(&first).into_iter().chain([first.as_str()]) {
            self.ok(&["kill", member, "--only", "haproxy"]);
            if member == first {
                self.wait_for_takeover_from(member);
            }
            self.ok(&["start", member, "--only", "haproxy"]);
            self.steady();
        }
        self.steady()
    }
}

fn has_problem_text(status: &Status, words: &str) -> bool {
    status.problems.iter().any(|problem| problem.contains(words))
}

#[test]
fn reaching_maxconn_moves_nothing() {
    let lab = Lab::up_with("rush", &["--set", "health.timeout_ms=600"]);
    let owner = lab.steady();
    let before = lab.status(&owner).unwrap();
    let served = lab.clients(20);
    lab.haproxy_command(&owner, "set maxconn global 20");
    let waiting: Vec<TcpStream> =
        lab.in_namespace("client", || (0..40).map(|_| TcpStream::connect((VIP, 8080)).unwrap()).collect());
    lab.wait_for_status(&owner, "it names the limit", |s| has_problem_text(s, "its global maxconn of 20"));
    lab.gauge_is(&owner, "vipd_haproxy_busy", Some("1"));
    lab.assert_nothing_moves(&before);
    lab.gauge_is(&owner, "vipd_clients_served", Some("0"));
    assert!(lab.screen(&owner).contains("next: raise the limit"));
    served.end().unwrap().assert_none_broke("a rush of clients");
    drop(waiting);
    assert_eq!(lab.steady(), owner);
}

/// The VIP stays if `health.haproxy_serving` is off.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_disabled_frontend_moves_the_vip() {
    let required = ["--set", "health.http=", "--set", r#"health.required_backends=["vip"]"#];
    let lab = Lab::up_with("frontend", &required);
    let first = lab.steady();
    lab.haproxy_command(&first, "disable frontend vip");
    let second = lab.wait_for_takeover_from(&first);
    lab.client_reaches(&second);
    lab.wait_for_status(&second, "it names the frontend", |s| {
        has_problem_text(s, &format!("{first} is unhealthy: frontend vip is disabled"))
    });
    drop(lab);

    let lab =
        Lab::up_with("busyprocess", &[&required[..], &["--set", "health.haproxy_serving=false"]].concat());
    let owner = lab.steady();
    let before = lab.status(&owner).unwrap();
    lab.haproxy_command(&owner, "disable frontend vip");
    lab.assert_nothing_moves(&before);
    assert_eq!(lab.steady(), owner);
}

/// The VIP moves as soon as one member has a server again.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_backend_down_everywhere_moves_nothing() {
    let lab = Lab::up_with("servers", &["--set", "health.http=", "--set", "policy.min_hold_s=0"]);
    let owner = lab.add_backend();
    let before = lab.status(&owner).unwrap();
    let standbys = others(&owner);
    for member in [owner.as_str(), standbys[0], standbys[1]] {
        lab.haproxy_command(member, "disable server app/one");
    }
    lab.wait_for_status(&owner, "it names the backend", |s| {
        let _ = lab.get("client", &format!("{VIP}:8080"), "/");
        s.clients == "unknown" && has_problem_text(s, "cannot serve: backend app has no server that is up")
    });
    lab.gauge_is(&owner, "vipd_haproxy_backends_failing", Some("1"));
    assert_eq!(lab.get("client", &format!("{VIP}:8080"), "/").unwrap().0, 503);
    lab.assert_nothing_moves(&before);

    lab.haproxy_command(standbys[1], "enable server app/one");
    lab.wait_for_routes_to(standbys[1]);
    lab.client_reaches(standbys[1]);
    lab.assert_fenced();
}
