//! Sets up a working cluster by following only docs/INSTALL.md. The three hosts are booted
//! containers in the lab's VPC, with the package's own unit and example.
//!
//! The hosts differ from real ones in these ways:
//!
//! - They share this machine's kernel, and boot without firmware or their own network setup.
//! - The lab provides EC2, IMDS and the role's credentials, so the example also gets `endpoint_url`.
//! - `vip-lab ec2` stands in for the administrator's `aws ec2` commands.
//! - dpkg installs the package, because apt has no network.
//! - HAProxy's maxconn is smaller, as in `deb.rs`.
//!
//! The only other edits are those that every user makes: the route tables, the application servers, and the operators'
//! port, which is off by default.

use std::io::{BufRead as _, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use serde_json::Value;

use crate::harness::auto_scaling::{boot, wait_for_termination_hook};
use crate::harness::booted::Booted;
use crate::harness::cluster::install_haproxy;
use crate::harness::package::package;
use crate::harness::tools::{BOUND, holds, ok, text, until};
use crate::harness::traffic::{
    APPLICATION, SERVICE, StopOnDrop, run_application, run_client, wait_for_responses, wait_until_served_by,
};
use crate::harness::vpc::{MEMBERS, Vpc, ip, letter};

const TABLES: [&str; 3] = ["rtb-0a", "rtb-0b", "rtb-0c"];

/// The administrator's machine. It is the host `client`, with the vipctl from the package.
struct Admin<'a> {
    vpc: &'a Vpc,
    dir: PathBuf,
}

impl<'a> Admin<'a> {
    fn new(vpc: &'a Vpc) -> Self {
        let dir = vpc.dir.join("admin");
        ok(Command::new("dpkg-deb").arg("--extract").arg(package()).arg(&dir));
        Self { vpc, dir }
    }

    fn vipctl(&self, arguments: &[&str]) -> Output {
        let program = self.dir.join("usr/bin/vipctl").display().to_string();
        let shell = "cd \"$0\" && exec \"$@\"";
        let dir = self.dir.display().to_string();
        self.vpc.run(&[&["ns", "client", "--", "sh", "-c", shell, &dir, &program], arguments].concat())
    }

    fn ok(&self, arguments: &[&str]) -> String {
        let output = self.vipctl(arguments);
        assert!(output.status.success(), "vipctl {arguments:?}: {}", text(&output.stderr));
        text(&output.stdout)
    }

    /// Runs a command against `member` over the network, with alice's certificate. Returns the exit code and the JSON.
    fn call(&self, member: &str, verb: &[&str]) -> (Option<i32>, Value) {
        let endpoint = format!("https://{}:7401", ip(member));
        let who =
            ["--ca", "pki/ca.pem", "--cert", "pki/operator-alice.pem", "--key", "pki/operator-alice.key"];
        let output = self.vipctl(&[&["-o", "json", "--endpoint", &endpoint], &who[..], verb].concat());
        let page = serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|e| panic!("{verb:?}: {e}: {}{}", text(&output.stdout), text(&output.stderr)));
        (output.status.code(), page)
    }

    fn copy(&self, file: &str, host: &Booted, to: &str) {
        host.put(to, &std::fs::read(self.dir.join("pki").join(file)).unwrap());
    }
}

/// Follows docs/INSTALL.md.
fn install(admin: &Admin<'_>, host: &Booted, member: &str) {
    host.put("/root/vipd.deb", &std::fs::read(package()).unwrap());
    host.ok(&["dpkg", "--install", "/root/vipd.deb"]);
    install_haproxy(host);
    host.ok(&["cp", &format!("/usr/share/doc/vipd/examples/{member}.toml"), "/etc/vipd/vipd.toml"]);
    // A user would make these changes in an editor.
    host.ok(&["sed", "-i", "-E", &example_edits(), "/etc/vipd/vipd.toml"]);
    for file in ["ca.pem", &format!("{member}.pem"), &format!("{member}.key")] {
        admin.copy(file, host, &format!("/root/{file}"));
    }
    host.ok(&["install", "-m", "0644", "/root/ca.pem", "/etc/vipd/ca.pem"]);
    host.ok(&["install", "-m", "0644", &format!("/root/{member}.pem"), "/etc/vipd/member.pem"]);
    let key = format!("/root/{member}.key");
    host.ok(&["install", "-m", "0640", "-g", "vipd-tls", &key, "/etc/vipd/member.key"]);
    host.ok(&["rm", &key]);
    assert!(host.ok(&["vipd", "--check"]).contains(member));
    let policy = host.ok(&["vipctl", "iam-policy", "--config", "/etc/vipd/vipd.toml"]);
    assert!(policy.contains("ec2:ReplaceRoute") && policy.contains("route-table/rtb-0b"), "{policy}");
}

/// Boots a new instance with the lost member's network interface. Its image has HAProxy and vipd.
fn boot_replacement(vpc: &Vpc, admin: &Admin<'_>, member: &str) -> Booted {
    vpc.ok(&["ns", member, "--", "ip", "address", "flush", "dev", "lo", "scope", "global"]);
    let host = vpc.host(member);
    host.put("/root/vipd.deb", &std::fs::read(package()).unwrap());
    host.ok(&["dpkg", "--install", "/root/vipd.deb"]);
    install_haproxy(&host);
    let example =
        host.ok(&["sed", "-E", &example_edits(), &format!("/usr/share/doc/vipd/examples/{member}.toml")]);
    let pki = |file: &str| std::fs::read_to_string(admin.dir.join("pki").join(file)).unwrap();
    let pair = pki(&format!("{member}.pem")) + &pki(&format!("{member}.key"));
    boot(&host, &example, &pki("ca.pem"), &pair);
    host
}

/// Returns a sed script that edits the example. It sets the route tables and the operators' port, as a user would, and
/// adds the lab's EC2 endpoint.
fn example_edits() -> String {
    let tables = TABLES.join("\", \"");
    let endpoint = "endpoint_url = \"http://10.0.0.2:5000\"";
    format!("s|^route_tables.*|route_tables = [\"{tables}\"]\\n{endpoint}|; s|^# listen|listen|")
}

/// Asserts that other users cannot read the key. If only root can read it, vipd fails to start and systemd does not
/// retry.
fn assert_key_permissions(host: &Booted) {
    let key = "/etc/vipd/member.key";
    let refused = host.run(&["setpriv", "--reuid", "65534", "--clear-groups", "cat", key]);
    assert!(!refused.status.success(), "others read the key");
    host.ok(&["chgrp", "root", key]);
    assert!(!host.run(&["systemctl", "start", "vipd"]).status.success());
    let shown = (host.show("vipd", "ExecMainStatus"), host.show("vipd", "NRestarts"));
    assert_eq!(shown, ("2".into(), "0".into()));
    host.ok(&["chgrp", "vipd-tls", key]);
}

/// Renews a member's certificate as docs/INSTALL.md describes. A reload picks up the new certificate and key.
fn renew(admin: &Admin<'_>, host: &Booted, member: &str) {
    admin.ok(&["certs", "issue", "member", member, "--dir", "pki", "--out", "pki/new"]);
    admin.copy(&format!("new/{member}.pem"), host, "/root/new.pem");
    admin.copy(&format!("new/{member}.key"), host, "/root/new.key");
    host.ok(&["install", "-m", "0644", "/root/new.pem", "/etc/vipd/member.pem"]);
    host.ok(&["install", "-m", "0640", "-g", "vipd-tls", "/root/new.key", "/etc/vipd/member.key"]);
    host.ok(&["systemctl", "reload", "vipd"]);
    until("the certificate is reloaded", BOUND, || {
        holds(host.journal().contains("the configuration was reloaded"), || host.journal())
    });
}

fn failed_findings(page: &Value) -> Vec<&Value> {
    page["findings"].as_array().unwrap().iter().filter(|f| f["level"] == "fail").collect()
}

/// Does what an administrator does with `aws ec2 modify-network-interface-attribute` and `create-route`.
fn prepare_aws(vpc: &Vpc) {
    for member in MEMBERS {
        vpc.ok(&["ec2", "eni", member, "--source-dest-check", "off"]);
    }
    for table in TABLES {
        vpc.ok(&["ec2", "set-route", "--table", table, "--eni", "eni-0a"]);
    }
}

fn start_all(hosts: &[Booted]) {
    hosts[0].ok(&["systemctl", "enable", "--now", "vipd"]);
    // While the first member is alone, doctor reports only one failure: the missing members.
    until("doctor says who is missing", BOUND, || {
        let output = hosts[0].run(&["vipctl", "-o", "json", "doctor"]);
        let page: Value = serde_json::from_slice(&output.stdout).map_err(|_| text(&output.stderr))?;
        let failing = failed_findings(&page);
        let named =
            |f: &&Value| f["finding"].as_str().unwrap().contains("az-b (10.0.2.10:7400) does not answer");
        holds(output.status.code() == Some(1) && failing.len() == 1 && failing.iter().all(named), || {
            page.to_string()
        })
    });
    for host in &hosts[1..] {
        host.ok(&["systemctl", "enable", "--now", "vipd"]);
    }
}

#[test]
#[ignore = "release: it boots four hosts; `init_and_install` covers the README's commands"]
fn the_manual_steps_set_up_a_cluster() {
    let vpc = Vpc::up("walk");
    prepare_aws(&vpc);
    let mut hosts: Vec<_> = std::thread::scope(|scope| {
        let vpc = &vpc;
        let boot = |member| scope.spawn(move || vpc.host(member));
        MEMBERS.map(boot).into_iter().map(|host| host.join().unwrap()).collect()
    });
    let admin = Admin::new(&vpc);
    admin.ok(&["certs", "init", "--cluster", "edge", "--dir", "pki"]);
    for member in MEMBERS {
        admin.ok(&["certs", "issue", "member", member, "--dir", "pki"]);
    }
    admin.ok(&["certs", "issue", "operator", "alice", "--dir", "pki"]);

    let (app_over, client_over) = (AtomicBool::new(false), AtomicBool::new(false));
    let listener = vpc.on_client(|| TcpListener::bind(APPLICATION).unwrap());
    listener.set_nonblocking(true).unwrap();
    std::thread::scope(|scope| {
        let _ends = StopOnDrop([&app_over, &client_over]);
        scope.spawn(|| run_application(&listener, &app_over));
        for (host, member) in hosts.iter().zip(MEMBERS) {
            install(&admin, host, member);
        }
        assert_key_permissions(&hosts[0]);
        start_all(&hosts);
        let first = wait_until_healthy(&vpc, &admin);
        vpc.on_client(|| wait_until_served_by(&first));

        let mut second = String::new();
        // An operator moves the VIP over the network, while the client keeps sending requests.
        let seen = Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            let _ends = StopOnDrop([&client_over, &client_over]);
            scope.spawn(|| vpc.on_client(|| run_client(&client_over, &seen)));
            wait_for_responses(&seen, &first);
            second = transfer(&vpc, &admin, &first);
            wait_for_responses(&seen, &second);
        });
        let seen = seen.into_inner().unwrap();
        let failed: Vec<_> = seen.iter().filter(|answer| answer.is_err()).collect();
        assert!(seen.len() > 100 && failed.is_empty(), "of {}: {failed:?}", seen.len());

        let place = |member: &str| MEMBERS.iter().position(|m| *m == member).unwrap();
        renew(&admin, &hosts[place(&second)], &second);
        // Stopping the unit hands the VIP over. After a new start, the member rejoins and the VIP stays where it is.
        hosts[place(&second)].ok(&["systemctl", "stop", "vipd"]);
        let next = wait_for_new_owner(&vpc, &admin, &second, "switchover");
        hosts[place(&second)].ok(&["systemctl", "start", "vipd"]);
        let third = wait_until_healthy(&vpc, &admin);
        assert_eq!(third, next, "the log of {next}: {}", hosts[place(&next)].journal());
        // The owner's host loses its power.
        drop(hosts.remove(place(&third)));
        wait_for_new_owner(&vpc, &admin, &third, "failover");
        hosts.insert(place(&third), boot_replacement(&vpc, &admin, &third));
        until("three members vote, and clients are served", BOUND, || {
            let status = admin.call(&third, &["status"]).1;
            let votes = status["members"].as_array().unwrap().iter().filter(|m| m["voter"] == true).count();
            let well = status["state"] == "steady" && votes == 3;
            holds(well, || status.to_string())
        });
        hosts_leave(&vpc, &admin, &mut hosts, &third);
    });
}

/// Auto Scaling terminates `replaced` while it serves, and then the next owner reboots. Routes lag by four seconds.
fn hosts_leave(vpc: &Vpc, admin: &Admin<'_>, hosts: &mut [Booted], replaced: &str) {
    let place = |member: &str| MEMBERS.iter().position(|m| *m == member).unwrap();
    until("the new host owns the VIP", BOUND * 2, || {
        let (_, moved) = admin.call(replaced, &["transfer-leader", "--to", replaced]);
        vpc.routes_are_on(replaced).map_err(|_| moved.to_string())
    });
    vpc.on_client(|| wait_until_served_by(replaced));
    vpc.ok(&["ec2", "lag", "4000"]);
    let (over, seen) = (AtomicBool::new(false), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        let _ends = StopOnDrop([&over, &over]);
        scope.spawn(|| vpc.on_client(|| run_client(&over, &seen)));
        wait_for_responses(&seen, replaced);
        vpc.ok(&["notice", replaced, "termination"]);
        wait_for_termination_hook(&hosts[place(replaced)]);
        // Make the host act as if terminated: it serves no clients and is unhealthy. It still votes, so that the
        // cluster can lose another member.
        vpc.ok(&["cut", replaced, "--from", "client"]);
        hosts[place(replaced)].ok(&["systemctl", "stop", "haproxy"]);
        let next = wait_for_new_owner(vpc, admin, replaced, "switchover");
        wait_for_responses(&seen, &next);

        let connection = vpc.on_client(|| TcpStream::connect(SERVICE).unwrap());
        scope.spawn(|| assert_stays_open(connection, Duration::from_secs(8)));
        hosts[place(&next)].shut_down(BOUND * 3);
        vpc.ok(&["cut", &next]);
        wait_for_responses(&seen, MEMBERS.into_iter().find(|m| *m != replaced && *m != next).unwrap());
    });
    let seen = seen.into_inner().unwrap();
    let failed: Vec<_> = seen.iter().filter(|answer| answer.is_err()).collect();
    assert!(failed.is_empty(), "of {}: {failed:?}\n{}", seen.len(), admin.call(replaced, &["history"]).1);
}

/// Sends requests on one connection for `time`, and asserts that all succeed.
fn assert_stays_open(connection: TcpStream, time: Duration) {
    connection.set_read_timeout(Some(BOUND)).unwrap();
    let (mut lines, pause) = (BufReader::new(&connection).lines(), Duration::from_millis(250));
    for _ in 0..time.as_millis() / pause.as_millis() {
        (&connection).write_all(b"GET / HTTP/1.1\r\nHost: service\r\n\r\n").unwrap();
        let status = lines.find(|line| line.as_ref().map_or(true, |line| line.contains("HTTP/1.1 ")));
        assert!(status.unwrap().unwrap().contains("HTTP/1.1 200"));
        std::thread::sleep(pause);
    }
}

/// Waits until a move of this `kind` from `old` has completed: the new owner has the routes and serves the client.
/// Returns the new owner.
fn wait_for_new_owner(vpc: &Vpc, admin: &Admin<'_>, old: &str, kind: &str) -> String {
    let ask = MEMBERS.into_iter().find(|m| *m != old).unwrap();
    let owner = until("another host owns", BOUND + BOUND, || {
        let status = admin.call(ask, &["status"]).1;
        let moved = &status["last_move"];
        let owner = status["owner"].as_str().unwrap_or_default().to_owned();
        let all = moved["from"] == old && moved["to"] == owner.as_str() && moved["kind"] == kind;
        holds(all, || status.to_string())?;
        vpc.routes_are_on(&owner).map(|()| owner)
    });
    vpc.on_client(|| wait_until_served_by(&owner));
    owner
}

/// Waits until the cluster is steady, every route points to the owner, and no check of doctor fails. Returns the owner.
fn wait_until_healthy(vpc: &Vpc, admin: &Admin<'_>) -> String {
    let owner = until("the cluster is steady", BOUND + BOUND, || {
        let (code, status) = admin.call("az-b", &["status"]);
        let well = code == Some(0) && status["state"] == "steady";
        holds(well, || status.to_string()).map(|()| status["owner"].as_str().unwrap().to_owned())
    });
    vpc.routes_are_on(&owner).unwrap();
    let (code, routes) = admin.call("az-c", &["routes"]);
    let in_sync = |r: &Value| r["in_sync"] == true && r["target"] == format!("eni-0{}", letter(&owner));
    assert!(code == Some(0) && routes[0]["routes"].as_array().unwrap().iter().all(in_sync), "{routes}");
    // A member checks its permission for only one table a minute, and never around a move. doctor checks all tables.
    let page = until("doctor knows of every table", BOUND * 4, || {
        let (code, page) = admin.call("az-c", &["doctor"]);
        let open = |f: &Value| f["check"] == "permission" && f["level"] != "ok";
        let known = !page["findings"].as_array().unwrap().iter().any(open);
        holds(code == Some(0) && known, || page.to_string()).map(|()| page)
    });
    assert_eq!((failed_findings(&page), &page["verdict"] == "fail"), (vec![], false));
    owner
}

fn transfer(vpc: &Vpc, admin: &Admin<'_>, first: &str) -> String {
    let second = MEMBERS.into_iter().find(|m| *m != first).unwrap();
    // Send the request to the third member, so that it has to be forwarded to the leader.
    let ask = MEMBERS.into_iter().find(|m| *m != first && *m != second).unwrap();
    until("the relay works in the package's unit", BOUND, || {
        let (_, would) = admin.call(ask, &["transfer-leader", "--to", second, "--dry-run"]);
        holds(would["warnings"].as_array().is_some_and(Vec::is_empty), || would.to_string())
    });
    let (code, moved) = admin.call(ask, &["transfer-leader", "--to", second]);
    assert_eq!((code, &moved["kind"]), (Some(0), &"switchover".into()), "{moved}");
    assert_eq!((&moved["from"], &moved["to"]), (&first.into(), &second.into()), "{moved}");
    vpc.routes_are_on(second).unwrap();
    second.to_owned()
}
