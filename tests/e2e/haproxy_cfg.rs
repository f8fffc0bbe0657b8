//! Compares vipd's model of `haproxy.cfg` with what a running HAProxy reports for the same file.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::path::Path;
use std::process::Command;

use vipd_haproxy_cfg::{ParsedHaproxyCfg, ProxyMode};
use vipd_testkit::tool::tool;

use crate::harness::haproxy::Standalone;
use crate::harness::lab::text;

/// No section has a longer name.
const SECTION_NAME_MAX: usize = 32;

/// A row of `show stat`, by the names of its columns.
type Row = BTreeMap<String, String>;

/// What both sides know about a server.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Server {
    is_backup: bool,
    /// `None` for a server without a check.
    fall: Option<u32>,
    tracked: String,
}

/// Returns HAProxy's statistics, and the ports on which it listens.
fn run(text: &str) -> (Vec<Row>, BTreeSet<u16>) {
    let haproxy = Standalone::start(text);
    let mut stream = haproxy.connect();
    stream.write_all(b"show stat\n").unwrap();
    let table = io::read_to_string(stream).unwrap();
    let mut lines =
        table.trim_start_matches("# ").trim_end().lines().map(|line| line.split(',').map(str::to_owned));
    let columns = lines.next().unwrap();
    let rows = lines.map(|cells| columns.clone().zip(cells).collect()).collect();

    let sockets = std::fs::read_to_string(format!("/proc/{}/net/tcp", haproxy.pid())).unwrap();
    let sockets = sockets.lines().map(|line| Vec::from_iter(line.split_whitespace()));
    let listening = sockets.filter(|fields| fields[3] == "0A");
    let ports =
        listening.map(|fields| u16::from_str_radix(fields[1].split_once(':').unwrap().1, 16).unwrap());
    (rows, ports.collect())
}

fn assert_agree(text: &str) {
    let (model, (rows, ports)) = (ParsedHaproxyCfg::parse("haproxy.cfg", text), run(text));
    let modes = |kind: &str| -> BTreeMap<&str, Option<ProxyMode>> {
        let of_kind = rows.iter().filter(|row| row["svname"] == kind);
        of_kind.map(|row| (row["pxname"].as_str(), Some(ProxyMode::parse(&row["mode"])))).collect()
    };
    let frontends =
        model.frontends.iter().map(|frontend| (frontend.name.as_str(), frontend.proxy.settings.mode));
    assert_eq!(BTreeMap::from_iter(frontends), modes("FRONTEND"));
    let backends = model.backends.keys().map(|name| (name, model.backend(name).unwrap().settings.mode));
    assert_eq!(BTreeMap::from_iter(backends), modes("BACKEND"));
    assert_eq!(BTreeSet::from_iter((0..=u16::MAX).filter(|port| model.may_listen_on(*port))), ports);

    for name in model.backends.keys() {
        let reported =
            rows.iter().filter(|row| row["pxname"] == name && row["type"] == "2").map(|row| Server {
                is_backup: row["bck"] == "1",
                fall: row["check_fall"].parse().ok(),
                tracked: row["tracked"].clone(),
            });
        let parsed = model.backend(name).unwrap().servers.iter().map(|server| Server {
            is_backup: server.is_backup.unwrap(),
            fall: server.is_checked.unwrap().then(|| server.fall.unwrap()),
            tracked: server
                .tracked(name)
                .unwrap()
                .map_or_default(|(backend, name)| format!("{backend}/{name}")),
        });
        assert_eq!(BTreeSet::from_iter(parsed), BTreeSet::from_iter(reported), "backend {name}");
    }
}

#[test]
fn the_model_agrees_with_haproxy_on_every_spelling() {
    assert_agree(include_str!("../fuzz/seeds/spellings.cfg"));
}

#[test]
fn the_model_agrees_with_haproxy_on_the_example() {
    let example = include_str!("../../cluster/deploy/haproxy/haproxy.cfg");
    let lines = example.lines().filter(|line| !line.contains("/run/haproxy") && !line.contains("maxconn"));
    assert_agree(&Vec::from_iter(lines).join("\n"));
}

/// Returns the sections that `haproxy` knows. No option lists them, but their names are among the program's strings, and its dump of
/// a file indents every line that begins no section.
fn sections_of(haproxy: &Path) -> BTreeSet<String> {
    let program = std::fs::read(haproxy).unwrap();
    let is_of_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
    let mut candidates = BTreeSet::new();
    for string in program.split(|byte| *byte == 0) {
        // The linker may store a string as the end of a longer one.
        let length = string.iter().rev().take(SECTION_NAME_MAX).take_while(|byte| is_of_name(byte)).count();
        candidates.extend((1..=length).map(|length| &string[string.len() - length..]));
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, [Vec::from_iter(candidates).join(&b'\n'), vec![b'\n']].concat()).unwrap();
    let dump = Command::new(haproxy).args(["-dC0", "-f"]).arg(file.path()).output().unwrap();
    assert!(dump.status.success(), "{}", text(&dump.stderr));
    text(&dump.stdout)
        .lines()
        .filter(|line| !line.starts_with('\t'))
        .map(|line| line.trim().to_owned())
        .collect()
}

#[test]
#[ignore = "release: it needs the newest HAProxy"]
fn the_parser_knows_every_section_of_the_newest_haproxy() {
    let mut sections = sections_of(&tool("newest-haproxy"));
    assert!(["backend", "global", "userlist"].iter().all(|name| sections.contains(*name)), "{sections:?}");
    sections.retain(|name| {
        let model =
            ParsedHaproxyCfg::parse("haproxy.cfg", &format!("backend first\n{name} second\nserver one a:1"));
        !model.backend("first").unwrap().servers.is_empty()
    });
    assert!(sections.is_empty(), "add {sections:?} to OTHER_SECTIONS in src/haproxy-cfg/parser.rs");
}
