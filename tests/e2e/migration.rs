//! Runs the commands of docs/MIGRATION.md#with-an-elastic-ip verbatim. az-a and az-b run keepalived, and az-c is the witness.
//!
//! The lab has no systemd, so the test itself starts and stops the services that `systemctl` names. vipd runs with the
//! lab's `vipd.toml`, whose addresses have to match the imported file. The test needs
//! `./cluster/setup.sh keepalived awscli`.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use vip_lab::control::Request;
use vip_lab::spec::LINK;
use vipd_testkit::tool::tool;

use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, programs_dir, text, until};

const PAGE: &str = include_str!("../../docs/MIGRATION.md");

const PAIR: [&str; 2] = ["az-a", "az-b"];
const WITNESS: &str = "az-c";

/// The lab's EC2 lacks these calls. The AWS CLI only checks them against its model of the API.
const ONLY_CHECKED: [&str; 2] = ["create-vpc-endpoint", "assign-private-ip-addresses"];

/// Returns the commands of one section, each with the hosts that its comment names.
fn commands(heading: &str) -> Vec<(String, &'static [&'static str])> {
    let section = PAGE.split_once(&format!("\n### {heading}\n")).unwrap().1.split("\n##").next().unwrap();
    let section = section.replace("\\\n", "");
    let lines = section.lines().filter_map(|line| line.trim_start().strip_prefix("$ "));
    let command = |line: &str| {
        let (command, place) = line.split_once("  # ").unwrap_or((line, ""));
        let hosts: &'static [&'static str] = match place {
            "" => &["client"],
            "on one host" => &["az-a"],
            "on both hosts" => &PAIR,
            "on the witness" => &[WITNESS],
            "on all three" => &MEMBERS,
            _ => panic!("where does this run? {line}"),
        };
        (command.trim().to_owned(), hosts)
    };
    lines.map(command).collect()
}

struct Hosts<'a> {
    lab: &'a Lab,
    keepalived: BTreeMap<&'static str, Child>,
}

impl Hosts<'_> {
    /// Returns the directory that serves as the host's /etc/keepalived and as its working directory.
    fn dir(&self, host: &str) -> PathBuf {
        let dir = self.lab.dir.join(format!("keepalived-{host}"));
        std::fs::create_dir_all(&dir).unwrap();
        dir
    }

    fn command(&self, host: &str, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        let environment = crate::harness::aws_cli::environment(self.lab);
        command.env_clear().envs(environment.iter().map(|pair| pair.split_once('=').unwrap()));
        command.env("VIPCTL_ENDPOINTS", format!("unix:{}/{host}/admin.sock", self.lab.dir.display()));
        command.current_dir(self.dir(host)).stdin(Stdio::null());
        command
    }

    fn configure_keepalived(&self, host: &str, own: &str, peer: &str, priority: u8) {
        let (script, eni) = (self.dir(host).join("master.sh"), crate::harness::status::eni(host));
        let call = format!(
            "aws ec2 associate-address --allocation-id $EIP --network-interface-id {eni} --allow-reassociation"
        );
        std::fs::write(&script, format!("#!/bin/sh\nEIP=eipalloc-01\n{call}\n")).unwrap();
        std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
        let configuration = format!(
            "global_defs {{\n script_user root\n vrrp_version 3\n}}\nvrrp_instance edge {{\n state BACKUP\n nopreempt\n \
             interface {LINK}\n virtual_router_id 51\n priority {priority}\n advert_int 0.5\n unicast_src_ip {own}\n \
             unicast_peer {{\n {peer}\n }}\n virtual_ipaddress {{\n 192.0.2.51/32 dev lo\n }}\n notify_master {}\n}}\n",
            script.display()
        );
        std::fs::write(self.dir(host).join("keepalived.conf"), configuration).unwrap();
    }

    fn start_keepalived(&mut self, host: &'static str) {
        let (dir, mut command) = (self.dir(host), self.command(host, tool("keepalived")));
        let log = std::fs::File::create(dir.join("keepalived.log")).unwrap();
        command
            .args(["--dont-fork", "--log-console", "--vrrp", "--use-file"])
            .arg(dir.join("keepalived.conf"));
        command.arg("--pid").arg(dir.join("keepalived.pid")).arg("--vrrp_pid").arg(dir.join("vrrp.pid"));
        command.stdout(log.try_clone().unwrap()).stderr(log);
        let child = self.lab.in_namespace(host, || command.spawn()).unwrap();
        self.keepalived.insert(host, child);
    }

    fn run_section(&mut self, heading: &str) {
        for (line, hosts) in commands(heading) {
            for host in hosts {
                self.run(host, &line);
            }
        }
    }

    fn run(&mut self, host: &'static str, line: &str) {
        match line {
            "systemctl enable --now keepalived" => self.start_keepalived(host),
            "systemctl disable --now keepalived" => stop(self.keepalived.remove(host).unwrap()),
            "systemctl enable --now vipd" => drop(self.lab.ok(&["start", host, "--only", "vipd"])),
            "systemctl disable --now vipd" => drop(self.lab.ok(&["stop", host, "--only", "vipd"])),
            "vipctl status" => until("the cluster is steady", BOUND + BOUND, || {
                let said = self.shell(host, line)?;
                holds(said.contains("steady"), || said)
            }),
            _ if ONLY_CHECKED.iter().any(|call| line.contains(call)) => {
                self.shell(host, &format!("{line} --generate-cli-skeleton output")).unwrap();
            }
            _ => drop(self.shell(host, line).unwrap()),
        }
    }

    fn shell(&self, host: &str, line: &str) -> Result<String, String> {
        assert!(["aws ", "sed ", "vipctl "].iter().any(|program| line.starts_with(program)), "{line}");
        let line = line
            .replace("/etc/keepalived", &self.dir(host).to_string_lossy())
            .replace("/etc/vipd", &self.lab.dir.join(host).to_string_lossy());
        let script = format!("PATH={}:$PATH; {line}", programs_dir().display());
        let output =
            self.lab.in_namespace(host, || self.command(host, "sh").args(["-ec", &script]).output().unwrap());
        let said = text(&output.stdout);
        holds(output.status.success(), || format!("{line}: {said}{}", text(&output.stderr))).map(|()| said)
    }

    /// Waits until a client on the internet is served through a private address that ends with `ending`. Returns the
    /// host.
    fn wait_for_service_on(&self, ending: &str) -> String {
        until(&format!("the Elastic IP is served on *{ending}"), BOUND + BOUND, || {
            let address = &self.lab.ask(&Request::Addresses)[0];
            let (_, body) = self.lab.get("internet", "203.0.113.10:8080", "/")?;
            let is_there = address["private_ip"].as_str().is_some_and(|ip| ip.ends_with(ending));
            holds(is_there && address["member"] == body.trim(), || address.to_string())?;
            Ok(body.trim().to_owned())
        })
    }
}

fn stop(mut keepalived: Child) {
    let _ = kill_process(Pid::from_child(&keepalived), Signal::TERM);
    let _ = keepalived.wait();
}

impl Drop for Hosts<'_> {
    fn drop(&mut self) {
        std::mem::take(&mut self.keepalived).into_values().for_each(stop);
    }
}

#[test]
#[ignore = "release: it needs keepalived; tests/vipctl covers the import"]
fn a_keepalived_pair_migrates_and_rolls_back() {
    let addresses = ["--no-vipd", "--no-overlay", "--elastic-ips", "1", "--secondary-ips", "az-c=0"];
    let lab = Lab::up_with("migration", &[&addresses[..], &["--set", "members.az-c.witness=true"]].concat());
    lab.ok(&["ec2", "lag", "200", "--table", "eipalloc-01"]);
    let mut hosts = Hosts { lab: &lab, keepalived: BTreeMap::new() };
    hosts.configure_keepalived("az-a", "10.0.1.10", "10.0.2.10", 250);
    hosts.configure_keepalived("az-b", "10.0.2.10", "10.0.1.10", 50);
    for host in PAIR {
        hosts.start_keepalived(host);
    }
    hosts.wait_for_service_on(".10");

    hosts.run_section("Keep a path to EC2");
    hosts.run_section("Prepare the hosts");
    let imported = std::fs::read_to_string(hosts.dir("az-a").join("vipd.toml")).unwrap();
    assert!(
        imported.contains("[vip]\nelastic_ips = [\"eipalloc-01\"]") && !imported.contains("[aws]"),
        "{imported}"
    );

    hosts.run_section("Hand the Elastic IP to vipd");
    let owner = hosts.wait_for_service_on(".11");
    lab.ok(&["kill", &owner, "--only", "haproxy"]);
    until("the other host serves", BOUND, || holds(hosts.wait_for_service_on(".11") != owner, String::new));
    lab.ok(&["start", &owner, "--only", "haproxy"]);

    hosts.run_section("Hand it back to keepalived");
    hosts.wait_for_service_on(".10");
}
