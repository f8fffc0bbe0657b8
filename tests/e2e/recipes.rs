//! Runs the recipes of the manual, as its pages have them, on the HAProxy of every member.
//!
//! The test plays the servers. Each member has its own on 127.0.0.1, so they can fail for one member alone.

mod database;

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rcgen::{CertificateParams, KeyPair, date_time_ymd};

use crate::harness::haproxy::MasterWorker;
use crate::harness::lab::{BOUND, LONG_CHECK_TIMEOUT, Lab, MEMBERS, VIP, holds, programs_dir, text, until};
use crate::harness::manual::{blocks, section};
use crate::harness::status::others;

const EXAMPLE: &str = include_str!("../../cluster/deploy/haproxy/haproxy.cfg");

const BASICS: &str = "What haproxy.cfg needs";
const FAILED_SERVERS: &str = "When a member's servers fail";
const RELOAD: &str = "Reload by hand";
const CHANGES: &str = "Add, rename or retire a port or a backend";

/// No timeout may end a connection in place of a recipe. `fastinter` only shortens the tests.
const DEFAULTS: &str = "global
    nbthread 1
    maxconn 1000
defaults
    mode http
    timeout connect 2s
    timeout client 1h
    timeout server 1h
    default-server fastinter 100ms
";

/// The name of each server, its address on the page, and its address in the lab.
const SERVERS: [(&str, &str, &str); 3] = [
    ("blue", "10.0.1.20:8080", "127.0.0.1:9020"),
    ("green", "10.0.1.21:8080", "127.0.0.1:9021"),
    ("sorry", "127.0.0.1:8081", "127.0.0.1:9022"),
];

const BLUE_SERVER: &str = "    server blue 10.0.1.20:8080 check\n";

/// A server that hangs has to fail three checks of two seconds, and vipd then waits three seconds.
const MOVE_BOUND: Duration = Duration::from_secs(40);

fn recipe(heading: &str) -> &'static str {
    blocks(heading, "haproxy")[0]
}

/// Returns the sentences in which the page's table says how to add `part`, and how to retire it.
fn steps(part: &str) -> [Vec<&'static str>; 2] {
    let row = section(CHANGES).lines().find(|line| line.starts_with(&format!("| {part} |"))).unwrap();
    [2, 3]
        .map(|column| row.split('|').nth(column).unwrap().trim().trim_end_matches('.').split(". ").collect())
}

fn replaced(text: &str, old: &str, new: &str) -> String {
    assert!(text.contains(old), "{old:?} is not in {text}");
    text.replace(old, new)
}

/// Joins the sections of the same name, as a reader does who copies several recipes into one file.
fn merge(text: &str) -> String {
    let mut sections: Vec<(&str, String)> = Vec::new();
    let mut current = 0;
    for line in text.lines().filter(|line| !line.is_empty()) {
        if !line.starts_with(' ') {
            current = sections.iter().position(|(header, _)| *header == line).unwrap_or(sections.len());
            if current < sections.len() {
                continue;
            }
            sections.push((line, String::new()));
        }
        sections[current].1.extend([line, "\n"]);
    }
    sections.into_iter().map(|(_, lines)| lines).collect()
}

/// Writes the page's first block and `recipes` to the member's `haproxy.cfg`, with the lab's addresses.
fn write_config(lab: &Lab, member: &str, recipes: &str) {
    let dir = lab.dir.join(member);
    let mut config = merge(&[DEFAULTS, recipe(BASICS), recipes].concat());
    for (_, documented, real) in SERVERS {
        config = config.replace(documented, real);
    }
    config = replaced(&config, "/run/haproxy/admin.sock", dir.join("haproxy.sock").to_str().unwrap());
    std::fs::write(dir.join("haproxy.cfg"), replaced(&config, "bind *:80\n", "bind *:8080\n")).unwrap();
}

#[derive(Clone, Copy)]
enum Fault {
    Hangs,
    Closes,
    /// It goes on serving, as a database does that is not the primary.
    FailsChecks,
}

/// The faulty servers, by member and name.
type Faults = Arc<Mutex<BTreeMap<(String, &'static str), Fault>>>;

/// Reads the head of a request or a response.
fn read_head(reader: &mut BufReader<TcpStream>) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}

/// Responds to `/server` with the names of the member and the server. Other paths get the member's name, as the lab's
/// clients expect.
fn serve(stream: TcpStream, member: &str, server: &'static str, faults: &Faults) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let head = read_head(&mut reader)?;
        let fault = faults.lock().unwrap().get(&(member.to_owned(), server)).copied();
        match fault {
            Some(Fault::Hangs) => continue,
            Some(Fault::Closes) => return Ok(()),
            Some(Fault::FailsChecks) if !head.starts_with("GET /server ") => return Ok(()),
            Some(Fault::FailsChecks) | None => {}
        }
        let body = if head.starts_with("GET /server ") {
            format!("{member} {server}")
        } else {
            format!("{member}\n")
        };
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        reader.get_mut().write_all(response.as_bytes())?;
        if head.contains(" HTTP/1.0\r\n") && !head.contains("keep-alive") {
            return Ok(());
        }
    }
}

fn start_servers(lab: &Lab, member: &'static str, faults: &Faults) {
    for (server, _, address) in SERVERS {
        let listener = lab.in_namespace(member, || TcpListener::bind(address).unwrap());
        let faults = Arc::clone(faults);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let faults = Arc::clone(&faults);
                std::thread::spawn(move || serve(stream, member, server, &faults));
            }
        });
    }
}

/// Starts a lab without vipd. The page's file has no health frontend, so vipd will check only the socket.
fn lab(name: &str) -> Lab {
    let settings =
        ["health.http=", "health.service_ports=[8080]", r#"health.required_backends=["application"]"#];
    let mut options = vec!["--no-vipd"];
    options.extend(settings.into_iter().flat_map(|setting| ["--set", setting]));
    Lab::up_with(name, &[&options[..], &LONG_CHECK_TIMEOUT[..]].concat())
}

/// A cluster whose HAProxys run the page's recipes.
struct Site<'a> {
    lab: &'a Lab,
    haproxys: BTreeMap<&'static str, MasterWorker<'a>>,
    faults: Faults,
    first_owner: String,
}

impl<'a> Site<'a> {
    fn start(lab: &'a Lab, recipes: &str) -> Self {
        let (faults, mut haproxys) = (Faults::default(), BTreeMap::new());
        for member in MEMBERS {
            start_servers(lab, member, &faults);
            write_config(lab, member, recipes);
            haproxys.insert(member, MasterWorker::start_through(lab, member, &[]));
        }
        for member in MEMBERS {
            lab.ok(&["start", member, "--only", "vipd"]);
        }
        lab.ok(&["vipctl", "az-a", "--", "in-service", "--all", "--wait", "30s"]);
        let first_owner = lab.steady();
        // Otherwise the move itself might reset the connections that a recipe has to close.
        lab.wait_until_moves_keep_connections(&first_owner);
        Self { lab, haproxys, faults, first_owner }
    }

    fn reload(&self, member: &str, recipes: &str) {
        write_config(self.lab, member, recipes);
        self.haproxys[member].reload();
    }

    /// Reloads one HAProxy after the other, and asserts each time that all members are in service.
    fn roll_out(&self, recipes: &str) {
        for member in MEMBERS {
            self.reload(member, recipes);
            self.assert_in_service();
        }
    }

    /// Changes a setting of one vipd after the other.
    fn declare(&self, setting: &str) {
        self.lab.configure(&[setting]);
        for member in MEMBERS {
            self.lab.reload(member);
            self.assert_in_service();
        }
    }

    fn assert_in_service(&self) {
        self.lab.ok(&["vipctl", &self.first_owner, "--", "in-service", "--all", "--wait", "20s"]);
    }

    fn fail(&self, member: &str, server: &'static str, fault: Fault) {
        self.faults.lock().unwrap().insert((member.to_owned(), server), fault);
    }

    /// Runs `work` under load. Asserts that no request fails, that nothing moves, and that nothing pages afterwards.
    fn assert_harmless(&self, what: &str, work: impl FnOnce()) {
        let (lab, owner) = (self.lab, self.first_owner.as_str());
        let before = lab.status(owner).unwrap();
        let load = lab.load(owner);
        work();
        lab.assert_nothing_moves(&before);
        load.end(lab, owner).assert_none_failed(what, owner);
        assert_eq!(lab.status(owner).unwrap().clients, "served");
    }

    /// Returns the names of the member and the server that answer a new connection to this port of the VIP.
    fn answer(&self, port: u16) -> Result<String, String> {
        let (code, body) = self.lab.get("client", &format!("{VIP}:{port}"), "/server")?;
        holds(code == 200, || format!("the status is {code}")).map(|()| body)
    }

    fn wait_for_answer(&self, port: u16, server: &str) {
        until(&format!("{server} answers on port {port}"), BOUND, || {
            let answer = self.answer(port)?;
            holds(answer == format!("{} {server}", self.first_owner), || answer)
        });
    }

    /// Waits until new connections are served by another member than the first owner.
    fn wait_for_move(&self) {
        until("another member serves", MOVE_BOUND, || {
            let answer = self.answer(8080)?;
            holds(!answer.starts_with(&self.first_owner) && answer.ends_with("blue"), || answer)
        });
    }

    fn connect(&self) -> Connection {
        self.connect_to(8080)
    }

    /// Opens a connection to this port of the VIP, and gets one response from the first owner.
    fn connect_to(&self, port: u16) -> Connection {
        let stream = self.lab.in_namespace("client", || TcpStream::connect((VIP, port)).unwrap());
        stream.set_read_timeout(Some(BOUND)).unwrap();
        let mut connection = Connection(BufReader::new(stream));
        assert_eq!(connection.get(), (200, format!("{} blue", self.first_owner)));
        connection
    }
}

/// An HTTP connection that its client keeps for as long as HAProxy does.
struct Connection(BufReader<TcpStream>);

impl Connection {
    fn send(&mut self) {
        self.0.get_mut().write_all(b"GET /server HTTP/1.1\r\nHost: shop\r\n\r\n").unwrap();
    }

    /// Returns the status code and the body.
    fn get(&mut self) -> (u16, String) {
        self.send();
        let head = read_head(&mut self.0).unwrap().to_ascii_lowercase();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
        let mut body = vec![0; length.parse().unwrap()];
        self.0.read_exact(&mut body).unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), text(&body))
    }

    fn is_closed_within(&mut self, bound: Duration) -> bool {
        self.0.get_ref().set_read_timeout(Some(bound)).unwrap();
        match self.0.read_to_end(&mut Vec::new()) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => false,
            Err(error) if error.kind() != ErrorKind::ConnectionReset => panic!("{error}"),
            _ => true,
        }
    }
}

/// Lets the owner's server hang, and waits for the move. Returns a connection that has been idle meanwhile, and one that
/// has sent a request to that server.
fn hang_and_move(site: &Site<'_>) -> (Connection, Connection) {
    let (idle, mut waiting) = (site.connect(), site.connect());
    site.fail(&site.first_owner, "blue", Fault::Hangs);
    waiting.send();
    site.wait_for_move();
    (idle, waiting)
}

#[test]
fn open_connections_leave_a_failed_server() {
    let lab = lab("rcpfail");
    let site = Site::start(&lab, recipe(FAILED_SERVERS));
    let (mut idle, mut waiting) = hang_and_move(&site);
    assert!(waiting.is_closed_within(BOUND), "the request still waits for the failed server");
    assert_eq!(idle.get().0, 503);
    assert!(idle.is_closed_within(BOUND), "the client would go on getting 503");
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn open_connections_leave_a_failed_server_in_tcp_mode() {
    let lab = lab("rcptcp");
    let tcp = "frontend service\n    mode tcp\nbackend application\n    mode tcp\n";
    let site = Site::start(&lab, &[recipe(FAILED_SERVERS), tcp].concat());
    let (mut idle, mut waiting) = hang_and_move(&site);
    assert!(waiting.is_closed_within(BOUND), "the request still waits for the failed server");
    assert!(idle.is_closed_within(BOUND), "the idle connection still leads to the failed server");
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn open_connections_stay_without_the_settings() {
    let lab = lab("rcpstay");
    let without = replaced(recipe(FAILED_SERVERS), " hdr Connection close", "");
    let site = Site::start(&lab, &replaced(&without, " on-marked-down shutdown-sessions", ""));
    let (mut idle, mut waiting) = hang_and_move(&site);
    assert!(!waiting.is_closed_within(Duration::from_secs(1)));
    assert_eq!([idle.get().0, idle.get().0], [503, 503]);
    until("status admits that", BOUND * 2, || {
        idle.get();
        let (_, status) = lab.vipctl_json(&site.first_owner, &["status"]);
        let is_said = status["clients"] == "unknown" && status.to_string().contains("kept after a move");
        holds(is_said, || status.to_string())
    });
}

#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn http2_connections_leave_a_failed_server() {
    let lab = lab("rcphttp2");
    let certificate = write_certificate(&lab, 2999);
    let tls =
        format!("frontend service\n    bind *:443 ssl crt {} alpn h2,http/1.1\n", certificate.display());
    let with = [recipe(FAILED_SERVERS), &tls].concat();
    let site = Site::start(&lab, &with);
    let owner = site.first_owner.as_str();
    let connections_for_three_requests = || {
        let curl = "curl -sk --noproxy '*' -o /dev/null -w '%{num_connects}' 'https://127.0.0.1/[1-3]'; true";
        lab.exec_in(owner, &["sh", "-c", curl]).matches(['1', '2']).count()
    };
    assert_eq!(connections_for_three_requests(), 1);
    site.fail(owner, "blue", Fault::Closes);
    site.wait_for_move();
    assert_eq!(connections_for_three_requests(), 3);

    let rule = with.lines().find(|line| line.contains("fc_http_major")).unwrap();
    site.reload(owner, &replaced(&replaced(&with, rule, ""), "8080 check", "8080 disabled"));
    until("the connection stays without the rule", BOUND, || {
        holds(connections_for_three_requests() == 1, String::new)
    });
}

#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn only_later_servers_lose_their_connections_in_maintenance() {
    let lab = lab("rcporder");
    let admin = "global\n    stats socket ipv4@127.0.0.1:9999 level admin\n";
    let above = [recipe(FAILED_SERVERS), admin].concat();
    let line = above.lines().find(|line| line.contains("default-server")).unwrap();
    let below = format!("{}backend application\n{line}\n", replaced(&above, line, ""));
    let site = Site::start(&lab, &above);
    let owner = site.first_owner.as_str();
    lab.ok(&["vipctl", owner, "--", "pause"]);
    for (recipes, is_cut) in [(&above, true), (&below, false)] {
        site.faults.lock().unwrap().clear();
        site.reload(owner, &replaced(recipes, "8080 check", "8080 check inter 1m"));
        site.assert_in_service();
        let mut waiting = site.connect();
        site.fail(owner, "blue", Fault::Hangs);
        waiting.send();
        assert!(!waiting.is_closed_within(Duration::from_millis(500)));
        let mut socket = lab.in_namespace(owner, || TcpStream::connect("127.0.0.1:9999").unwrap());
        socket.write_all(b"disable server application/app-1\n").unwrap();
        assert_eq!(waiting.is_closed_within(Duration::from_secs(3)), is_cut);
    }
}

#[test]
fn the_example_has_the_settings_of_the_page() {
    let example = replaced(EXAMPLE, "admin.sock user haproxy", "admin.sock");
    let lines = [BASICS, FAILED_SERVERS].into_iter().flat_map(|heading| recipe(heading).lines());
    for line in lines.filter(|line| !line.trim().starts_with("server ")) {
        assert!(example.lines().any(|has| has == line), "the example lacks {line:?}");
    }
}

#[test]
#[ignore = "release: it waits 30 seconds for the keepalives"]
fn keepalives_turn_a_hang_into_a_reset() {
    let lab = lab("rcpalive");
    let site = Site::start(&lab, recipe(FAILED_SERVERS));
    let (mut cut_off, mut sound) = (site.connect(), site.connect());
    let port = cut_off.0.get_ref().local_addr().unwrap().port();
    lab.drop_arriving(&site.first_owner, &format!("ip daddr {VIP} tcp sport {port}"));
    // The kernel's timers for such times can be an eighth late.
    assert!(cut_off.is_closed_within(Duration::from_secs(30) + BOUND), "the connection still hangs");
    assert_eq!(sound.get().0, 200);
}

/// Runs a command line of the page on `member`. The shell commands in `systemctl` play that program.
fn run_on(lab: &Lab, member: &str, line: &str, systemctl: &str) {
    let script = format!(
        r#"lab() {{ "$LAB" --name "$NAME" --dir "$DIR" "$@"; }}
        vipctl() {{ lab vipctl {member} -- "$@"; }}
        systemctl() {{ {systemctl}; }}
        {}"#,
        line.trim_start().strip_prefix("$ ").unwrap().replace("az-a", member)
    );
    let mut shell = Command::new("bash");
    shell.env("LAB", programs_dir().join("vip-lab")).env("NAME", &lab.name).env("DIR", &lab.dir);
    let output = shell.args(["-c", &script]).output().unwrap();
    assert!(output.status.success(), "{line}{}{}", text(&output.stdout), text(&output.stderr));
}

fn reload_by_hand() -> &'static str {
    blocks(RELOAD, "console").into_iter().find(|block| block.contains("in-service --reloaded")).unwrap()
}

/// Plays `systemctl reload haproxy`, which does not wait for the new process.
fn reload_command(member: &str) -> String {
    format!(r#"[ "$*" = "reload haproxy" ] && kill -USR2 "$(cat "$DIR/{member}/master.pid")""#)
}

#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn a_reload_fails_no_request() {
    let lab = lab("rcpreload");
    let site = Site::start(&lab, recipe(FAILED_SERVERS));
    let owner = site.first_owner.as_str();
    write_config(&lab, owner, &replaced(recipe(FAILED_SERVERS), SERVERS[0].1, SERVERS[1].1));
    let reload = reload_command(owner);
    site.assert_harmless("a reload", || run_on(&lab, owner, reload_by_hand(), &reload));
    site.wait_for_answer(8080, "green");
}

/// `haproxy -c` accepts the file, but another program has its new port.
#[test]
fn the_gate_stops_at_a_refused_file() {
    let lab = lab("rcprefused");
    let sound = recipe(FAILED_SERVERS);
    let site = Site::start(&lab, sound);
    let standby = others(&site.first_owner)[0];
    let _taken = lab.in_namespace(standby, || TcpListener::bind("0.0.0.0:9100").unwrap());
    write_config(&lab, standby, &format!("{sound}frontend stats\n    bind *:9100\n    stats enable\n"));
    site.haproxys[standby].signal_reload();
    let (code, said) = lab.vipctl_json(standby, &["in-service", "--reloaded", "--all", "--wait", "3s"]);
    assert!(code == 4 && said.to_string().contains("HAProxy does not run its files"), "{said}");
    let doctor_warns =
        || lab.vipctl_json(&site.first_owner, &["doctor"]).1.to_string().contains("haproxy-files");
    assert!(doctor_warns());
    lab.gauge_is(standby, "vipd_haproxy_cfg_loaded", Some("0"));
    let warnings = [
        format!("HAProxy on {standby} does not run its files"),
        format!("{standby} has another haproxy.cfg"),
    ];
    lab.wait_for_status(&site.first_owner, "both warnings, and nothing else", |status| {
        warnings.iter().all(|warning| status.warnings.concat().contains(warning))
            && (status.state.as_str(), status.clients.as_str()) == ("steady", "served")
    });
    site.assert_in_service();

    write_config(&lab, standby, sound);
    run_on(&lab, standby, reload_by_hand(), &reload_command(standby));
    assert!(!doctor_warns());
    lab.gauge_is(standby, "vipd_haproxy_cfg_loaded", Some("1"));
    lab.wait_for_status(&site.first_owner, "no warning", |status| status.warnings.is_empty());
}

/// No command prompts the member to look at its files.
#[test]
#[ignore = "release: it waits for the members' next look at their files"]
fn status_notices_a_file_that_was_not_reloaded() {
    let lab = lab("rcpstale");
    let sound = recipe(FAILED_SERVERS);
    let site = Site::start(&lab, sound);
    let standby = others(&site.first_owner)[0];
    std::fs::write(lab.dir.join(standby).join("haproxy.cfg"), "").unwrap();
    until("status warns", Duration::from_secs(30) + BOUND, || {
        let warnings = lab.status(&site.first_owner)?.warnings.concat();
        holds(warnings.contains("does not run its files"), || warnings)
    });
    assert_eq!(lab.steady(), site.first_owner);
}

#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn the_gate_and_status_blame_a_reload_that_fails_the_clients() {
    let lab = lab("rcpblame");
    let sound = recipe(FAILED_SERVERS);
    let site = Site::start(&lab, sound);
    let owner = site.first_owner.as_str();
    let load = lab.load(owner);
    site.assert_in_service();
    write_config(&lab, owner, &format!("{sound}frontend service\n    http-request return status 500\n"));
    site.haproxys[owner].signal_reload();
    let (code, said) = lab.vipctl_json(owner, &["in-service", "--reloaded", "--all", "--wait", "5s"]);
    assert!(code == 4 && said.to_string().contains("go back to the old haproxy.cfg"), "{said}");
    assert_eq!(site.answer(8080), Err("the status is 500".to_owned()));
    let (_, status) = lab.vipctl_json(owner, &["status"]);
    assert!(status["clients"] == "unknown" && status.to_string().contains("maintenance page"), "{status}");
    drop(load);
}

/// The new process shows its predecessor's result for as long as its own first check hangs.
#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn the_gate_waits_for_the_first_check_behind_a_state_file() {
    let lab = lab("rcpstate");
    let file = lab.dir.join("servers.state");
    std::fs::write(&file, "1\n").unwrap();
    let restoring = format!(
        "{}global\n    server-state-file {}\ndefaults\n    load-server-state-from-file global\n    timeout check 30s\n",
        replaced(recipe(FAILED_SERVERS), "8080 check", "8080 check inter 1s"),
        file.display()
    );
    let site = Site::start(&lab, &restoring);
    let standby = others(&site.first_owner)[0];
    let save_and_reload = || {
        let mut socket = UnixStream::connect(lab.dir.join(standby).join("haproxy.sock")).unwrap();
        socket.write_all(b"show servers state\n").unwrap();
        std::fs::write(&file, io::read_to_string(socket).unwrap()).unwrap();
        site.reload(standby, &restoring);
        lab.vipctl_json(standby, &["in-service", "--reloaded", "--wait", "8s"])
    };
    assert_eq!(save_and_reload().0, 0);
    site.fail(standby, "blue", Fault::Hangs);
    let (code, said) = save_and_reload();
    assert!(code == 4 && said.to_string().contains("backend application"), "{said}");
}

/// The server passes its own check long before HAProxy first asks the agent.
#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn the_gate_waits_for_the_first_answer_of_an_agent() {
    let lab = lab("rcpagent");
    let sound = recipe(FAILED_SERVERS);
    let site = Site::start(&lab, sound);
    let standby = others(&site.first_owner)[0];
    let agent = lab.in_namespace(standby, || TcpListener::bind("127.0.0.1:9777").unwrap());
    std::thread::spawn(move || {
        agent.incoming().flatten().for_each(|mut asker| drop(asker.write_all(b"down\n")))
    });
    site.reload(
        standby,
        &replaced(sound, "8080 check", "8080 check agent-check agent-port 9777 agent-inter 10s"),
    );
    let (code, said) = lab.vipctl_json(standby, &["in-service", "--reloaded", "--wait", "3s"]);
    assert!(code == 4 && said.to_string().contains("backend application"), "{said}");
}

/// The server accepts connections and never answers, so its first check takes two seconds to fail.
#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn the_gate_stops_a_broken_reload_at_once() {
    let lab = lab("rcpgate");
    let sound = recipe(FAILED_SERVERS);
    let site = Site::start(&lab, sound);
    let (owner, standby) = (site.first_owner.as_str(), others(&site.first_owner)[0]);
    wait_until_expected(&site, "application");
    site.fail(standby, "green", Fault::Hangs);
    for _ in 0..3 {
        site.reload(standby, &replaced(sound, SERVERS[0].1, SERVERS[1].1));
        let (code, said) = lab.vipctl_json(owner, &["in-service", "--all", "--wait", "5s"]);
        assert!(code == 4 && said.to_string().contains("backend application"), "{said}");
        site.reload(standby, sound);
        site.assert_in_service();
    }
}

#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn the_gate_stops_a_broken_restart_at_once() {
    let lab = lab("rcpgaterst");
    let sound = recipe(FAILED_SERVERS);
    let mut site = Site::start(&lab, sound);
    let standby = others(&site.first_owner)[0];
    wait_until_expected(&site, "application");
    site.fail(standby, "green", Fault::Hangs);
    write_config(&lab, standby, &replaced(sound, SERVERS[0].1, SERVERS[1].1));
    let _restarted = site.haproxys.remove(standby).unwrap().restart();
    let (code, said) = lab.vipctl_json(&site.first_owner, &["in-service", "--all", "--wait", "5s"]);
    assert!(code == 4 && said.to_string().contains("backend application"), "{said}");
}

#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn a_restart_after_a_drain_fails_no_request() {
    let lab = Lab::up_with("rcprestart", &LONG_CHECK_TIMEOUT);
    let owner = lab.steady();
    lab.wait_until_moves_keep_connections(&owner);
    let load = lab.load(&owner);
    let [drain, _, undrain] = Vec::from_iter(blocks("Restart by hand", "console")[0].lines())[..] else {
        panic!()
    };
    run_on(&lab, &owner, drain, "false");
    lab.ok(&["kill", &owner, "--only", "haproxy"]);
    lab.ok(&["start", &owner, "--only", "haproxy"]);
    run_on(&lab, &owner, undrain, "false");
    let next = lab.steady();
    load.end(&lab, &next).assert_none_failed("a restart of HAProxy", &next);
}

/// Waits until every member expects the part. From then on, `in-service` fails if the part disappears.
fn wait_until_expected(site: &Site<'_>, name: &str) {
    until(&format!("every member expects {name}"), BOUND * 2, || {
        let (_, status) = site.lab.vipctl_json(&site.first_owner, &["status"]);
        let members = status["members"].as_array().into_iter().flatten();
        let parts = members.filter_map(|member| member["declared"]["parts"].as_array()).flatten();
        let count = parts.filter(|part| part["name"] == name && part["expected"] == true).count();
        holds(count == MEMBERS.len(), || status.to_string())
    });
}

#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn adding_and_retiring_a_port_is_harmless() {
    let lab = lab("rcpport");
    let before = recipe(FAILED_SERVERS);
    let site = Site::start(&lab, before);
    let close_firewalls =
        || MEMBERS.into_iter().for_each(|member| lab.drop_arriving(member, "tcp dport 8443"));
    let follow = |step: &str| match step {
        "Add the `bind` line" => site.roll_out(&format!("{before}frontend service\n    bind *:8443\n")),
        // apply.sh opens the security groups before it changes the members, and closes them afterwards.
        "Declare the port" => {
            for member in MEMBERS {
                lab.exec_in(member, &["nft", "delete table inet host"]);
            }
            site.declare("health.service_ports=[8080,8443]");
        }
        "Take the port out of `group.toml`" => {
            site.declare("health.service_ports=[8080]");
            close_firewalls();
        }
        "Remove the `bind` line" => site.roll_out(before),
        _ => panic!("the test does not know the step {step:?}"),
    };
    close_firewalls();
    let [add, retire] = steps("a port");
    site.assert_harmless("a port that comes and goes", || {
        add.into_iter().for_each(follow);
        site.wait_for_answer(8443, "blue");
        wait_until_expected(&site, "8443");
        retire.into_iter().for_each(follow);
    });
    assert!(site.answer(8443).is_err());
}

#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn renaming_a_backend_is_harmless() {
    let lab = lab("rcprename");
    let old = format!("backend application\n{BLUE_SERVER}");
    let new = "backend shop\n    server green 10.0.1.21:8080 check\n";
    let switch = "frontend service\n    default_backend shop\n";
    let site = Site::start(&lab, &old);
    let follow = |step: &str| match step {
        "Add the section, with its servers" => site.roll_out(&format!("{old}{new}")),
        "Declare the backend" => {
            site.declare(r#"health.required_backends=["application","shop"]"#);
        }
        "Take the name out of `group.toml`" => site.declare(r#"health.required_backends=["shop"]"#),
        "Remove the section, or put its servers into maintenance" => {
            site.roll_out(&format!("{}{new}{switch}", replaced(&old, " check", " check disabled")));
            site.roll_out(&format!("{new}{switch}"));
        }
        _ => panic!("the test does not know the step {step:?}"),
    };
    let [add, retire] = steps("a backend");
    site.assert_harmless("a backend that is renamed", || {
        add.into_iter().for_each(follow);
        wait_until_expected(&site, "shop");
        site.roll_out(&format!("{old}{new}{switch}"));
        retire.into_iter().for_each(follow);
    });
    site.wait_for_answer(8080, "green");
}

#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn a_switch_from_blue_to_green_is_harmless() {
    let lab = lab("rcpgreen");
    let blue = recipe("Blue and green");
    let site = Site::start(&lab, blue);
    site.wait_for_answer(8080, "blue");
    let green = replaced(&replaced(blue, " disabled", ""), "20:8080 check", "20:8080 check disabled");
    site.assert_harmless("a switch from blue to green", || {
        site.roll_out(&green);
        MEMBERS.into_iter().for_each(|member| site.fail(member, "blue", Fault::Closes));
    });
    site.wait_for_answer(8080, "green");
    site.assert_in_service();
}

#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn a_placeholder_reveals_an_empty_backend() {
    let lab = lab("rcpempty");
    let empty = recipe("Generated files");
    let site = Site::start(&lab, &format!("{empty}{BLUE_SERVER}"));
    let owner = site.first_owner.as_str();
    site.wait_for_answer(8080, "blue");
    wait_until_expected(&site, "application");
    site.reload(owner, empty);
    site.wait_for_move();

    others(owner).into_iter().for_each(|member| site.reload(member, empty));
    assert!(site.answer(8080).is_err());
    until("in-service names every member", BOUND * 2, || {
        let (code, page) = lab.vipctl_json(owner, &["in-service", "--all"]);
        let said = page.to_string();
        let is_named = |member: &&str| said.contains(&format!("{member}: it "));
        holds(code == 4 && MEMBERS.iter().all(is_named), || page.to_string())
    });
}

#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn a_sorry_page_holds_no_client() {
    let lab = lab("rcpsorry");
    let site = Site::start(&lab, &[recipe(FAILED_SERVERS), recipe("A \"sorry\" page")].concat());
    let mut idle = site.connect();
    site.fail(&site.first_owner, "blue", Fault::Closes);
    site.wait_for_move();
    assert_eq!(idle.get().1, format!("{} sorry", site.first_owner));
    assert!(idle.is_closed_within(BOUND), "the client would go on getting the page");
}

#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn a_replica_does_not_hold_the_vip() {
    let lab = lab("rcpreplica");
    let tcp = ["frontend service", "backend application", "backend sorry"]
        .map(|of| format!("{of}\n    mode tcp\n"));
    let site =
        Site::start(&lab, &[recipe(FAILED_SERVERS), recipe("A \"sorry\" page"), &tcp.concat()].concat());
    let owner = site.first_owner.as_str();
    site.fail(owner, "blue", Fault::Closes);
    site.wait_for_move();
    assert_eq!(lab.get(owner, "127.0.0.1:8080", "/server"), Ok((200, format!("{owner} sorry"))));
}

/// A `vipctl check` in a member's network namespace.
struct Checker(Child);

impl Checker {
    fn start(lab: &Lab, member: &str, script: &Path) -> Self {
        let mut command = Command::new(programs_dir().join("vipctl"));
        command.arg(format!("--endpoint=unix:{}", lab.dir.join(member).join("admin.sock").display()));
        command.args(["check", "--"]).arg(script).stdout(Stdio::null()).stderr(Stdio::null());
        Self(lab.in_namespace(member, || command.spawn()).unwrap())
    }
}

impl Drop for Checker {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Writes a self-signed certificate that expires in this year, with its key.
fn write_certificate(lab: &Lab, year: i32) -> PathBuf {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(["shop.example.com".to_owned()]).unwrap();
    params.not_after = date_time_ymd(year, 1, 1);
    let path = lab.dir.join(format!("{year}.pem"));
    std::fs::write(&path, params.self_signed(&key).unwrap().pem() + &key.serialize_pem()).unwrap();
    path
}

/// Both tiers have `openssl`, because `ca-certificates` depends on it.
#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn clients_avoid_an_expired_certificate() {
    let lab = lab("rcpcert");
    let (valid, expired) = (write_certificate(&lab, 2999), write_certificate(&lab, 2001));
    let with = |certificate: &Path| {
        let bind = format!("frontend service\n    bind *:443 ssl crt {}\n", certificate.display());
        [recipe(FAILED_SERVERS), &bind].concat()
    };
    let script = lab.dir.join("certificate");
    std::fs::write(&script, blocks("A standby's certificate", "sh")[0]).unwrap();
    std::fs::set_permissions(&script, Permissions::from_mode(0o755)).unwrap();
    lab.configure(&["health.checks.certificate={ timeout_ms = 5000 }"]);
    let _checkers = MEMBERS.map(|member| Checker::start(&lab, member, &script));
    let site = Site::start(&lab, &with(&valid));
    let owner = site.first_owner.as_str();

    let (stale, sound) = (others(owner)[0], others(owner)[1]);
    site.reload(stale, &with(&expired));
    until("only the member with the expired certificate is unhealthy", BOUND * 2, || {
        let status = lab.status(owner)?;
        let is_found = status.member(stale).health_reason.contains("Certificate will expire");
        holds(is_found && status.member(sound).health == "healthy", || format!("{status:?}"))
    });
    site.fail(owner, "blue", Fault::Closes);
    site.wait_for_move();
    lab.client_reaches(sound);
    let (address, trusted) = (format!("{VIP}:443"), valid.to_str().unwrap());
    let client = ["openssl", "s_client", "-verify_return_error", "-CAfile", trusted, "-connect", &address];
    lab.exec_in("client", &client);
}
