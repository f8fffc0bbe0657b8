//! Compares `doctor`'s opinion of the page that clients get without a server with what the `curl` line of docs/HAPROXY.md shows.

use std::process::Command;

use vipd_config::root::FilesystemRoot;
use vipd_config::{Config, HealthConfig};
use vipd_doctor_checks::haproxy::lacking_settings;

use crate::harness::haproxy::Standalone;
use crate::harness::lab::text;
use crate::harness::manual::blocks;

/// A semicolon ends a line. The backend `sorry` comes last, and may be followed by more sections.
const TEMPLATE: &str = "global; maxconn 100
    defaults; mode http; timeout connect 1s; timeout client 9s; timeout server 9s; DEFAULTS
    frontend service; bind :80; acl none_up nbsrv(application) eq 0; FRONTEND; default_backend application
    frontend page; bind 127.0.0.1:81; no option httpclose; http-request return status 503
    backend application; BACKEND; server one 127.0.0.1:1 disabled
    backend sorry; SORRY";

const ERROR_FILES: [(&str, &str); 3] = [
    ("closing", "HTTP/1.1 503 None\r\nContent-Length: 4\r\nConnection: close\r\n\r\nnone"),
    ("endless", "HTTP/1.0 503 None\n\nContent-Length: 4"),
    ("keeping", "HTTP/1.0 503 None\r\nContent-Length: 17\r\n\r\nConnection: close"),
];

const CLOSING: &str = "http-error status 503 hdr Connection close";
const TO_SORRY: &str = "use_backend sorry if none_up";

/// The lines for `defaults`, the frontend, the backend, and the backend `sorry`.
type Form = [&'static str; 4];

const CLOSING_FORMS: &[Form] = &[
    [CLOSING, "", "", ""],
    ["", CLOSING, "", ""],
    ["", "", CLOSING, ""],
    [CLOSING, "errorloc 503 /sorry", "errorloc 404 /sorry", ""],
    ["errorfile 503 DIR/closing", "", "", ""],
    ["errorfile 503 DIR/endless", "", "", ""],
    ["errorfiles pages", "", "", "http-errors pages; errorfile 503 DIR/closing"],
    [CLOSING, "", "errorfiles pages", "http-errors pages; errorfile 404 DIR/keeping"],
    ["option httpclose", "", "option http-server-close", ""],
    ["", "", "http-after-response set-header Connection close", ""],
    ["", "http-request return status 503 hdr Connection close if none_up", "", ""],
    ["", "http-request return status 503 errorfile DIR/closing if none_up", "", ""],
    [CLOSING, "http-request set-header Degraded yes if none_up", "", ""],
    [CLOSING, TO_SORRY, "", ""],
    ["", TO_SORRY, "", "http-request return status 503 hdr Connection close"],
    ["", TO_SORRY, "", "http-response set-header Connection close; server page 127.0.0.1:81"],
    [CLOSING, "use_backend application if !none_up", "", ""],
];

const KEEPING_FORMS: &[Form] = &[
    ["", "", "", ""],
    [CLOSING, "", "errorloc 503 /sorry", ""],
    [CLOSING, "", "errorloc303 503 /sorry", ""],
    [CLOSING, "", "http-error content-type text/plain string sorry status 503", ""],
    [CLOSING, "", "errorfile 503 DIR/keeping", ""],
    [CLOSING, "", "errorfiles pages 503", "http-errors pages; errorfile 503 DIR/keeping"],
    ["errorfiles pages", "", "", "http-errors pages; errorfile 404 DIR/closing"],
    ["option httpclose", "option http-keep-alive", "", ""],
    ["", "", "option httpclose", ""],
    ["", "", "http-response set-header Connection close", ""],
    ["", "http-after-response set-header Connection close if { status 413 }", "", ""],
    [CLOSING, "http-request return status 503 if none_up", "", ""],
    [CLOSING, "http-request redirect location /sorry if none_up", "", ""],
    [CLOSING, "", "redirect location /sorry if { nbsrv eq 0 }", ""],
    [CLOSING, "http-request deny deny_status 503 content-type text/plain string sorry if none_up", "", ""],
    ["", "http-request return status 503 hdr Connection close if none_up { path_beg /api }", "", ""],
    [
        CLOSING,
        "use_backend sorry unless { srv_is_up(application/one) }",
        "",
        "http-request return status 503",
    ],
    [CLOSING, TO_SORRY, "", "http-response set-header Connection close; http-request return status 503"],
    [CLOSING, TO_SORRY, "", "option httpclose; server page 127.0.0.1:81"],
];

fn health() -> HealthConfig {
    let example = include_str!("../../cluster/deploy/examples/az-a.toml");
    Config::parse_for_another_host(example.as_bytes(), "az-a.toml").unwrap().health
}

/// Returns whether the manual's `curl` line shows a closed connection, and what `doctor` lacks.
fn examine([defaults, frontend, backend, sorry]: Form) -> (bool, String) {
    let dir = tempfile::tempdir().unwrap();
    let config = TEMPLATE.replace("DEFAULTS", defaults).replace("FRONTEND", frontend);
    let config = config.replace("BACKEND", backend).replace("SORRY", sorry).replace(';', "\n");
    for (name, content) in ERROR_FILES {
        std::fs::write(dir.path().join(name), content).unwrap();
    }
    std::fs::create_dir_all(dir.path().join("etc/haproxy")).unwrap();
    std::fs::write(dir.path().join("etc/haproxy/haproxy.cfg"), config.replace("DIR", "")).unwrap();
    let lacking =
        lacking_settings(&FilesystemRoot::new(dir.path()), &health()).map_or_default(|found| found.finding);

    let haproxy = Standalone::start(&config.replace("DIR", dir.path().to_str().unwrap()));
    let (line, expected) = blocks("Test the page", "console")[0].split_once('\n').unwrap();
    let mut shell = Command::new("nsenter");
    shell.args([
        "--net",
        "--target",
        &haproxy.pid().to_string(),
        "sh",
        "-c",
        line.strip_prefix("$ ").unwrap(),
    ]);
    let output = shell.env("no_proxy", "*").output().unwrap();
    assert!(output.status.success(), "{config}\n{}", text(&output.stderr));
    let closes = text(&output.stdout) == expected;
    assert!(closes || text(&output.stdout).ends_with(" 0\n"), "{config}\n{}", text(&output.stdout));
    (closes, lacking)
}

#[test]
fn doctor_accepts_a_page_that_closes() {
    for form in CLOSING_FORMS {
        let (closes, lacking) = examine(*form);
        assert!(closes && !lacking.contains("Connection: close"), "{form:?} closes: {closes}; {lacking}");
    }
}

#[test]
fn doctor_names_a_page_that_keeps_its_clients() {
    for form in KEEPING_FORMS {
        let (closes, lacking) = examine(*form);
        assert!(!closes && lacking.contains("Connection: close"), "{form:?} closes: {closes}; {lacking}");
    }
}
