//! Forwarding works behind the real firewalld and the real ufw, with their default rules and only the documented ports
//! open.
//!
//! `./cluster/setup.sh firewalls` unpacks both programs. They are never installed, and run only in a member's network
//! namespace, with mounts of their own.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use vip_lab::control::Request;
use vip_lab::load::held::Clients;
use vipd_testkit::tool::tool;

use crate::harness::clients::{Expect as _, end_later};
use crate::harness::lab::{BOUND, Lab, MEMBERS, VIP, holds, print_measurement, text, until};
use crate::harness::machine;
use crate::harness::status::others;

const SERVICES: [&str; 2] = ["192.168.77.10:8080", "[fd00:77::10]:8080"];

/// How many connections stay open to each VIP.
const CLIENTS: usize = 25;

/// The pause between two new connections to one VIP.
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);

/// A port that no firewall opens.
const CLOSED_PORT: u16 = 8081;

/// Runs a command with the unpacked programs (`$1`) mounted over the machine's, and with a member's own files (`$2`).
const WITH_OWN_MOUNTS: &str = r#"
    programs=$1 own=$2
    shift 2
    for dir in usr etc; do mount -t overlay overlay -o "lowerdir=$programs/$dir:/$dir" "/$dir"; done
    for dir in etc/firewalld etc/ufw var/log run; do mount --bind "$own/$dir" "/$dir"; done
    exec env -i PATH=/usr/sbin:/usr/bin "$@"
"#;

/// A private system bus for firewalld and `firewall-cmd`.
const BUS_CONFIG: &str = r#"<busconfig>
  <listen>unix:path=/run/dbus/system_bus_socket</listen>
  <policy context="default"><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy>
</busconfig>"#;

#[test]
#[ignore = "release: it needs firewalld and ufw"]
fn firewalld_breaks_no_connection() {
    machine::whole("it loads the machine");
    move_and_reload_behind(Program::Firewalld);
}

#[test]
#[ignore = "release: it needs firewalld and ufw"]
fn ufw_breaks_no_connection() {
    machine::whole("it loads the machine");
    move_and_reload_behind(Program::Ufw);
}

#[derive(Clone, Copy, Debug)]
enum Program {
    Firewalld,
    Ufw,
}

fn move_and_reload_behind(program: Program) {
    let name = format!("{program:?}").to_lowercase();
    let lab = Lab::up_with(&name, &["--no-vipd", "--vip", &format!("{VIP}/32"), "--vip", "fd00:77::10/128"]);
    let firewalls = map_concurrently(MEMBERS, |member| Firewall::start(&lab, member, program));
    lab.ok(&["start", "all", "--only", "vipd"]);
    let first = lab.settled_owner();
    lab.wait_until_moves_keep_connections(&first);
    lab.assert_packets_enter_at(&first);
    let to = others(&first)[0];
    lab.ok(&["ec2", "lag", "600000"]);

    // Until the routes take effect, `first` forwards the new connections. After that, `to` forwards the old ones.
    let check = |what: &str, entry: &str, owner: &str, step: &(dyn Fn() + Sync)| {
        let failures = failed_requests_during(&lab, || {
            step();
            lab.both_vips_answer_from(owner);
        });
        assert!(failures.is_empty(), "{name}, {what}: {failures:?}");
        lab.assert_packets_enter_at(entry);
    };
    // Reloads the firewalls, and returns the owner. `ufw reload` also drops the packets of the HTTP health check, so
    // the owner may hand over.
    let reload = || {
        for firewall in firewalls.iter().filter(|firewall| [&first, to].contains(&firewall.member)) {
            firewall.reload_resets_no_request();
        }
        let owner = lab.settled_owner();
        print_measurement(&format!("{name}: after the reloads, {owner} owns the VIP that was moved to {to}"));
        lab.both_vips_answer_from(&owner);
        owner
    };
    lab.both_vips_answer_from(&first);
    let (through_move, old) = (lab.clients_of_both_vips(), lab.clients_of_both_vips());
    check("a planned move", &first, to, &|| lab.transfer_to(to));
    let new = lab.clients_of_both_vips();
    assert_none_broke(through_move, &format!("{name}, a planned move"));
    let owner = reload();

    let through_change = lab.clients_of_both_vips();
    check("the routes take effect", &owner, &owner, &|| drop(lab.ok(&["ec2", "lag", "0"])));
    assert_none_broke(through_change, &format!("{name}, the routes take effect"));
    let owner = reload();

    check("after the reloads", &owner, &owner, &|| ());
    // A reload may delay these connections, so only their survival is asserted.
    for (server, clients) in [(&*first, old), (to, new)] {
        for seen in map_concurrently(clients, end_later) {
            print_measurement(&format!(
                "{name}, reloads: the slowest answer of {server} took {:?}",
                seen.slowest
            ));
            assert!(seen.broken.is_empty() && seen.hung == 0, "{name}, reloads: {seen:?}");
            assert_eq!(seen.served_by, [(server.to_owned(), CLIENTS)].into());
        }
    }
    map_concurrently(firewalls.each_ref(), |firewall| assert_eq!(firewall.closed_port_answers(), [false; 2]));
    lab.assert_fenced();
}

impl Lab {
    /// Waits until the cluster is steady, and returns the owner. [`Lab::steady`] works only with one VIP.
    fn settled_owner(&self) -> String {
        self.wait_for_status("az-a", "steady", |s| s.state == "steady" && !s.changing).owner.unwrap()
    }

    fn clients_of_both_vips(&self) -> [Clients; 2] {
        SERVICES.map(|service| self.clients_at(service, CLIENTS))
    }

    /// Waits for many responses, so that concurrent requests have time to see the same state.
    fn both_vips_answer_from(&self, member: &str) {
        for service in SERVICES.repeat(25) {
            self.client_reaches_at(service.trim_end_matches(":8080"), member);
        }
    }

    fn assert_packets_enter_at(&self, member: &str) {
        let routes = self.ask(&Request::Routes);
        assert!(
            routes.as_array().unwrap().iter().all(|route| route["effective_member"] == member),
            "{routes}"
        );
    }
}

fn assert_none_broke(clients: [Clients; 2], what: &str) {
    for (service, seen) in SERVICES.into_iter().zip(map_concurrently(clients, end_later)) {
        seen.assert_none_broke(&format!("{what}, {service}"));
    }
}

/// Opens one connection after another to each VIP while `work` runs. Returns the errors.
fn failed_requests_during(lab: &Lab, work: impl FnOnce() + Send) -> Vec<String> {
    std::thread::scope(|scope| {
        let work = scope.spawn(work);
        let failures = map_concurrently(SERVICES, |service| {
            let mut failures = Vec::new();
            while !work.is_finished() {
                failures
                    .extend(lab.get("client", service, "/").err().map(|error| format!("{service}: {error}")));
                std::thread::sleep(REQUEST_INTERVAL);
            }
            failures
        });
        failures.concat()
    })
}

/// Like `map`, but runs each item on its own thread.
fn map_concurrently<T: Send, R: Send, const N: usize>(items: [T; N], work: impl Fn(T) -> R + Sync) -> [R; N] {
    let work = &work;
    std::thread::scope(|scope| {
        items.map(|item| scope.spawn(move || work(item))).map(|thread| thread.join().unwrap())
    })
}

/// One member's firewall.
struct Firewall<'a> {
    lab: &'a Lab,
    member: &'a str,
    program: Program,
    /// The member's own /etc/firewalld, /etc/ufw, /var/log and /run.
    dir: PathBuf,
    daemons: Vec<Child>,
}

impl<'a> Firewall<'a> {
    /// Starts the firewall, opens the ports as an operator would, and proves that another port is blocked.
    fn start(lab: &'a Lab, member: &'a str, program: Program) -> Self {
        let dir = lab.dir.join(member).join("firewall");
        for part in ["run/dbus", "var/log"] {
            std::fs::create_dir_all(dir.join(part)).unwrap();
        }
        assert!(
            Command::new("cp")
                .arg("-a")
                .arg(tool("firewalls").join("etc"))
                .arg(&dir)
                .status()
                .unwrap()
                .success()
        );
        let mut firewall = Self { lab, member, program, dir, daemons: Vec::new() };
        until("the port answers without a firewall", BOUND, || {
            let answers = firewall.closed_port_answers();
            holds(answers == [true; 2], || format!("{answers:?}"))
        });
        match program {
            Program::Firewalld => firewall.start_firewalld(),
            Program::Ufw => firewall.start_ufw(),
        }
        assert_eq!(firewall.closed_port_answers(), [false; 2], "{program:?} is not in force on {member}");
        firewall
    }

    fn start_firewalld(&mut self) {
        std::fs::write(self.dir.join("run/bus.conf"), BUS_CONFIG).unwrap();
        self.spawn("dbus-daemon --nofork --nosyslog --config-file /run/bus.conf");
        let socket = self.dir.join("run/dbus/system_bus_socket");
        until("the bus listens", BOUND, || holds(socket.exists(), || "it has no socket".into()));
        self.spawn("firewalld --nofork --nopid --log-target console");
        // Three Python daemons start at once.
        until("firewalld runs", BOUND * 3, || self.try_run("firewall-cmd --state"));
        self.run("firewall-cmd --permanent --add-port=7400/tcp --add-port=7400/udp --add-port=8080/tcp");
        self.run("firewall-cmd --reload");
        let rules = self.run("nft list table inet firewalld");
        assert!(rules.contains("fib saddr . mark . iif oif missing drop"), "IPv6_rpfilter is off: {rules}");
    }

    fn start_ufw(&self) {
        // Without a protocol, the rule opens TCP and UDP.
        self.run("ufw allow in on eth0 to any port 7400");
        self.run("ufw allow in on eth0 to any port 8080 proto tcp");
        self.run("ufw --force enable");
    }

    /// Reloads the firewall, and asserts that requests fail only by timeouts. Both programs drop packets while they
    /// reload, even without vipd. firewalld drops those of new connections, which include the tunnel's. ufw drops all,
    /// because it deletes its rules before it lifts its policy.
    fn reload_resets_no_request(&self) {
        let command = match self.program {
            Program::Firewalld => "firewall-cmd --reload",
            Program::Ufw => "ufw reload",
        };
        let failures = failed_requests_during(self.lab, || drop(self.run(command)));
        // A read that times out reports EAGAIN.
        let is_timeout =
            |failure: &String| failure.contains("timed out") || failure.contains("temporarily unavailable");
        assert!(failures.iter().all(is_timeout), "{command} on {}: {failures:?}", self.member);
    }

    /// Whether the client reaches a listener on [`CLOSED_PORT`], over IPv4 and over IPv6.
    fn closed_port_answers(&self) -> [bool; 2] {
        let zone = 1 + MEMBERS.iter().position(|member| *member == self.member).unwrap();
        map_concurrently([format!("10.0.{zone}.10"), format!("2001:db8:0:10{zone}::10")], |ip| {
            let address = SocketAddr::new(ip.parse().unwrap(), CLOSED_PORT);
            let _listener = self.lab.in_namespace(self.member, || TcpListener::bind(address)).unwrap();
            self.lab
                .in_namespace("client", || TcpStream::connect_timeout(&address, Duration::from_secs(1)))
                .is_ok()
        })
    }

    fn run(&self, line: &str) -> String {
        self.try_run(line).unwrap_or_else(|why| panic!("{line} on {}: {why}", self.member))
    }

    fn try_run(&self, line: &str) -> Result<String, String> {
        let output = self.command(line).output().unwrap();
        let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
        holds(output.status.success(), || format!("{stdout}{stderr}")).map(|()| stdout)
    }

    fn spawn(&mut self, line: &str) {
        let log =
            std::fs::File::create(self.dir.join(format!("{}.log", line.split(' ').next().unwrap()))).unwrap();
        let daemon = self.command(line).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        self.daemons.push(daemon);
    }

    /// Builds a command in the member's namespaces. Each wrapper execs the next, so the child process is the command
    /// itself.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.lab.namespace(self.member)));
        command.args(["unshare", "--mount", "--propagation", "private", "sh", "-ec", WITH_OWN_MOUNTS, "sh"]);
        command.arg(tool("firewalls")).arg(&self.dir).args(line.split(' ')).stdin(Stdio::null());
        command
    }
}

impl Drop for Firewall<'_> {
    fn drop(&mut self) {
        for daemon in self.daemons.iter_mut().rev() {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
    }
}
