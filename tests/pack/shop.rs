//! Runs the manual's example from the text of SETUP.md and WEEKLY.md, on booted hosts over OpenSSH, while a client sends
//! HTTPS requests. The host in zone d is the server app-1, the database, and the ACME CA.

use std::net::TcpListener;
use std::process::Command;
use std::sync::atomic::AtomicBool;

use serde_json::Value;
use vipd_testkit::tool::tool;

use crate::harness::booted::Booted;
use crate::harness::cluster::{RELAXED_TIMEOUTS, with_package};
use crate::harness::operator::{Operator, documented_command, init_and_apply};
use crate::harness::tools::{BOUND, holds, ok, read, text, until};
use crate::harness::traffic::{APPLICATION, StopOnDrop, run_application};
use crate::harness::vpc::{MEMBERS, Vpc, ip};

const SETUP: &str = "docs/SETUP.md";
const WEEKLY: &str = "docs/WEEKLY.md";
const ACME: &str = "Get the certificate from ACME";

/// Serves the port in its argument. A request for `/slow` is still running when a careless deploy restarts the server.
const SERVER: &str = r#"
import http.server, os, sys, time
class Shop(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(3 if self.path == "/slow" else 0)
        self.send_response(404 if self.path == "/healthz" and os.path.exists("/run/shop-out") else 200)
        self.send_header("Content-Length", "5")
        self.end_headers()
        self.wfile.write(b"app-1")
    def log_message(self, *_): pass
http.server.ThreadingHTTPServer(("", int(sys.argv[1])), Shop).serve_forever()
"#;

/// Starts an ACME CA that finds every name at the VIP.
const PEBBLE: &str = r#"
cd /srv; chmod +x pebble pebble-challtestsrv
echo '{"pebble": {"listenAddress": ":14000", "managementListenAddress": ":15000", "certificate": "/srv/tls.pem",
    "privateKey": "/srv/tls.pem", "httpPort": 80, "tlsPort": 443}}' >pebble.json
systemd-run ./pebble-challtestsrv -defaultIPv4 192.168.77.10 -defaultIPv6 '' -http01 '' -https01 '' -tlsalpn01 ''
systemd-run -E PEBBLE_VA_NOSLEEP=1 -E PEBBLE_WFE_NONCEREJECT=0 -E PEBBLE_AUTHZREUSE=0 \
    ./pebble -config /srv/pebble.json -dnsserver 127.0.0.1:8053
"#;

/// Makes certbot use that CA, keep its files in the operator's directory, and ask no question.
const CERTBOT_OPTIONS: &str = "--server https://10.0.4.10:14000/dir --no-verify-ssl --config-dir ~/letsencrypt \
    --work-dir ~/letsencrypt --logs-dir ~/letsencrypt --non-interactive --agree-tos --register-unsafely-without-email";

/// Writes a line for each response into `seen`, and the trace of each failure into `failed`. It runs until the
/// file `enough` exists.
const CLIENT: &str = r#"
request() {
    if said=$(curl -fsSv --trace-time -m 20 https://shop.example.com/slow 2>&1); then echo >>seen; else echo "$said" >>failed; fi
}
touch failed
until [ -e enough ]; do request & sleep 0.3; done; wait
"#;

/// Returns the first block in `language` below a heading of a page.
fn recipe(page: &str, heading: &str, language: &str) -> String {
    let page = read(page);
    let (_, section) = page.split_once(&format!("# {heading}\n")).unwrap();
    section.split_once(&format!("```{language}\n")).unwrap().1.split_once("```").unwrap().0.to_owned()
}

fn haproxy_cfg() -> String {
    recipe(SETUP, "1. Start HAProxy", "haproxy")
}

/// Returns a self-signed certificate for the shop, and the same with its key.
fn certificate(subject: &str) -> (String, String) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut parameters = rcgen::CertificateParams::new(["shop.example.com".to_owned()]).unwrap();
    parameters.distinguished_name.push(rcgen::DnType::CommonName, subject);
    let certificate = parameters.self_signed(&key).unwrap().pem();
    (certificate.clone(), certificate + &key.serialize_pem())
}

/// Makes a new certificate in `file`, which the operator's curl trusts from now on.
fn issue(operator: &Operator<'_>, file: &str) {
    let (certificate, with_key) = certificate(file);
    operator.put(file, &with_key);
    operator.put("newest.crt", &certificate);
    operator.ok("cat newest.crt >>trusted.pem");
}

/// Asserts that every HAProxy presents the first certificate in the operator's `file`.
#[track_caller]
fn assert_presented(operator: &Operator<'_>, file: &str) {
    let expected = pem::parse(operator.ok(&format!("cat {file}"))).unwrap();
    for address in MEMBERS.map(ip) {
        let request = format!(
            "curl -fsS -o /dev/null -w '%{{certs}}' --connect-to ::{address}: https://shop.example.com/"
        );
        assert_eq!(pem::parse(operator.ok(&request)).unwrap(), expected, "{address}");
    }
}

/// Returns the responses to the next 30 requests that begin.
fn next_responses(operator: &Operator<'_>) -> String {
    operator.ok("for request in $(seq 30); do curl -fsS https://shop.example.com/; echo; done")
}

fn start_servers(host: &Booted) {
    host.put("/srv/shop.py", SERVER.as_bytes());
    for (unit, port) in [("shop", "8080"), ("postgresql-stand-in", "5432"), ("patroni-stand-in", "8008")] {
        host.ok(&["systemd-run", "--unit", unit, "/usr/bin/python3", "/srv/shop.py", port]);
    }
}

fn set_up(operator: &Operator<'_>) {
    // Nothing listens at db-2's address, so it fails its check as a replica would.
    let file = haproxy_cfg()
        .replace("maxconn 20000", "maxconn 200")
        .replace("10.0.1.20", "10.0.4.10")
        .replace("10.0.2.20:8080", APPLICATION)
        .replace("10.0.3.20:8080", APPLICATION)
        .replace("10.0.1.30", "10.0.4.10")
        .replace("10.0.2.30", "10.0.9.10");
    operator.put("haproxy.cfg", &file);
    issue(operator, "shop.pem");
    operator.ok(r#"sed -i /RequestTTY/d config; mkdir answers
        printf 'cacert = %s/trusted.pem\nresolve = shop.example.com:443:192.168.77.10\n' "$HOME" >.curlrc"#);

    operator.ok(&recipe(SETUP, "1. Start HAProxy", "sh"));
    operator.ok(&documented_command(SETUP, "vipctl init"));
    let settings = operator.ok("cat edge/group.toml");
    operator.put("edge/group.toml", &settings.replace("[health]\n", RELAXED_TIMEOUTS));
    init_and_apply(operator, "");
    until("the shop answers", BOUND, || {
        let output = operator.run(&documented_command(SETUP, "curl"));
        holds(output.status.success(), || text(&output.stderr))
    });
    assert_eq!(operator.ok("curl -fsS http://192.168.77.10:5432/"), "app-1");
    let redirect = "curl -s -w '%{redirect_url}' --connect-to ::192.168.77.10: http://shop.example.com/cart";
    assert_eq!(operator.ok(redirect), "https://shop.example.com/cart");
    assert!(operator.ok(&documented_command(SETUP, "ssh")).contains("clients served"));
}

fn doctor_has_no_advice_for_haproxy(operator: &Operator<'_>) {
    let page: Value = serde_json::from_slice(&operator.run("vipctl doctor -o json").stdout).unwrap();
    let findings = page["findings"].as_array().unwrap().iter();
    let findings: Vec<_> =
        findings.filter(|found| found["check"].as_str().unwrap().starts_with("haproxy")).collect();
    assert!(!findings.is_empty() && findings.iter().all(|found| found["level"] == "ok"), "{findings:#?}");
}

fn a_certificate_comes_and_goes(operator: &Operator<'_>) {
    issue(operator, "shop.pem.new");
    operator.ok(&documented_command(WEEKLY, "vipctl rollout haproxy --with"));
    assert_presented(operator, "shop.pem.new");
    operator.ok(&documented_command(WEEKLY, "vipctl rollout haproxy --undo"));
    assert_presented(operator, "shop.pem");
}

/// The rollout in the middle reloads every HAProxy, and brings the lines for ACME.
fn a_deploy_outlasts_a_reload(operator: &Operator<'_>, server: &Booted) {
    let script = recipe(WEEKLY, "Deploy the shop", "sh");
    let (take_out, deploy) = script.split_at(script.find("systemctl restart").unwrap());
    assert!(next_responses(operator).contains("app-1"));
    server.ok(&["sh", "-ec", take_out]);
    assert!(!next_responses(operator).contains("app-1"));
    assert!(operator.ok("vipctl status").contains("2 of 3"));

    let added = recipe(WEEKLY, ACME, "haproxy");
    let last_lines =
        "    http-request redirect scheme https unless { ssl_fc }\n    default_backend application\n";
    let file = operator.ok("cat haproxy.cfg").replace(last_lines, added.split_once("...\n").unwrap().1);
    operator.put("haproxy.cfg", &file);
    operator.ok(&documented_command(WEEKLY, "vipctl rollout haproxy haproxy.cfg"));
    assert!(!next_responses(operator).contains("app-1"));

    let before = server.main_pid("shop");
    server.ok(&["sh", "-ec", deploy]);
    assert_ne!(server.main_pid("shop"), before);
    assert!(next_responses(operator).contains("app-1"));
}

fn acme_renews_the_certificate(operator: &Operator<'_>, hosts: &[Booted], authority: &Booted) {
    for program in ["pebble", "pebble-challtestsrv"] {
        authority.put(&format!("/srv/{program}"), &std::fs::read(tool(program)).unwrap());
    }
    authority.put("/srv/tls.pem", certificate("pebble").1.as_bytes());
    authority.ok(&["sh", "-ec", PEBBLE]);
    operator.ok("curl -fsSk --retry 30 --retry-delay 1 --retry-all-errors -o root.crt https://10.0.4.10:15000/roots/0");
    operator.put_program(
        "certbot",
        &format!("#!/bin/sh\nexec {} \"$@\" {CERTBOT_OPTIONS}\n", tool("certbot").display()),
    );
    let at_home =
        |text: String| text.replace("/srv/shop", "$HOME").replace("/etc/letsencrypt", "$HOME/letsencrypt");
    operator.put_program("renewed.sh", &at_home(recipe(WEEKLY, ACME, "sh")));
    let live = "letsencrypt/live/shop.example.com/fullchain.pem";

    // The clients do not trust this CA yet, so the hook has to fail, and leave the old certificate.
    operator.ok(&at_home(documented_command(WEEKLY, "certbot")));
    assert_ne!(operator.ok("head -3 shop.pem"), operator.ok(&format!("head -3 {live}")));
    assert_presented(operator, "shop.pem");
    operator.ok("cat root.crt >>trusted.pem; renewed.sh");
    assert_presented(operator, live);

    let workers =
        || hosts.iter().map(|host| host.ok(&["pgrep", "--newest", "-x", "haproxy"])).collect::<Vec<_>>();
    let before = workers();
    operator.ok("renewed.sh");
    assert_eq!(workers(), before, "the daily run has reloaded HAProxy");

    let first = operator.ok(&format!("cat {live}"));
    operator.ok("vipctl transfer-leader; certbot renew --force-renewal --no-random-sleep-on-renew");
    assert_ne!(operator.ok(&format!("cat {live}")), first);
    assert_presented(operator, live);
}

/// Ends the client, also if the test fails.
struct EndClient<'a>(&'a Operator<'a>);

impl Drop for EndClient<'_> {
    fn drop(&mut self) {
        self.0.put("enough", "");
    }
}

#[test]
#[ignore = "release: it boots four hosts, and orders certificates"]
fn the_shops_recipes_fail_no_request() {
    let vpc = Vpc::up_with("shop", &["--zones", "4"]);
    let hosts = MEMBERS.map(|member| with_package(vpc.host(member)));
    let server = vpc.host("az-d");
    start_servers(&server);
    let operator = Operator::new(&vpc, &hosts);
    operator.use_openssh(&hosts);
    let over = AtomicBool::new(false);
    let listener = vpc.on_client(|| TcpListener::bind(APPLICATION).unwrap());
    listener.set_nonblocking(true).unwrap();
    std::thread::scope(|scope| {
        let _stops = StopOnDrop([&over, &over]);
        scope.spawn(|| run_application(&listener, &over));
        set_up(&operator);
        std::thread::scope(|scope| {
            let _ends = EndClient(&operator);
            scope.spawn(|| operator.ok(CLIENT));
            operator.ok(&documented_command(SETUP, "vipctl drill"));
            a_certificate_comes_and_goes(&operator);
            a_deploy_outlasts_a_reload(&operator, &server);
            acme_renews_the_certificate(&operator, &hosts, &server);
            doctor_has_no_advice_for_haproxy(&operator);
        });
    });
    let failed = operator.ok("cat failed");
    assert!(failed.is_empty(), "{failed}");
    assert!(operator.ok("cat seen").lines().count() > 100);
}

#[test]
#[ignore = "test.sh: it needs HAProxy"]
fn haproxy_accepts_the_shops_file_without_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("shop.pem"), certificate("shop").1).unwrap();
    std::fs::write(dir.path().join("haproxy.cfg"), haproxy_cfg().replace("/etc/haproxy/", "")).unwrap();
    ok(Command::new(tool("haproxy")).args(["-c", "-dW", "-f", "haproxy.cfg"]).current_dir(dir.path()));
}
