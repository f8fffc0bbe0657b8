//! Reads the members' status and the routes in EC2, and waits for them to change.

use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::Value;
use vip_lab::control::Request;
use vipd_api::proto::StatusRequest;
use vipd_api::proto::admin_client::AdminClient;

use crate::harness::lab::{BOUND, Lab, MEMBERS, block_on, holds, text, until};

/// A healthy cluster responds within milliseconds.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// A difference between the members counts after three seconds, so the tests watch for longer.
const WATCH_TIME: Duration = Duration::from_secs(5);

const SCREEN_ROWS: usize = 40;
const SCREEN_COLUMNS: usize = 100;

/// The fields of `vipctl status -o json` that the tests use.
#[derive(Debug, Deserialize)]
pub struct Status {
    pub term: u64,
    pub epoch: u64,
    pub leader: Option<String>,
    pub owner: Option<String>,
    pub state: String,
    pub clients: String,
    pub routing: String,
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
    pub problem_details: Vec<Problem>,
    pub changing: bool,
    pub members: Vec<Member>,
    pub vips: Vec<Vip>,
    pub route_repairs: u64,
    pub paused: bool,
    pub last_move: Option<Value>,
}

#[derive(Debug, Deserialize)]
pub struct Problem {
    pub key: String,
    pub members: Vec<String>,
}

#[derive(Debug, Deserialize)]
pub struct Member {
    pub name: String,
    pub role: String,
    pub voter: bool,
    pub drained: bool,
    pub witness: bool,
    pub reachable: bool,
    pub priority: u32,
    pub lease_ms: u64,
    pub lag: u64,
    pub health: String,
    pub health_reason: String,
    pub haproxy_busy: String,
    pub quarantined: bool,
    pub vip_local: bool,
    pub incarnation: String,
    /// The address at which operators reach the member.
    pub admin: String,
    pub relay: Option<Relay>,
    pub resets_connections: Option<String>,
    pub certificate_days: Option<i64>,
}

#[derive(Debug, Deserialize)]
pub struct Relay {
    pub problem: String,
    pub connections: usize,
    pub ends_in_s: Option<u64>,
    pub keep_with: Option<String>,
    pub has_traffic: bool,
    pub forwards_to: Option<String>,
    pub route_lag_ms: Option<u64>,
}

#[derive(Debug, Deserialize)]
pub struct Vip {
    pub routes: Vec<Route>,
}

#[derive(Debug, Deserialize)]
pub struct Route {
    pub route_table: String,
    pub in_sync: bool,
    pub error: String,
}

impl Status {
    /// Whether a problem with this key names the member.
    pub fn has_problem(&self, key: &str, member: &str) -> bool {
        self.problem_details
            .iter()
            .any(|problem| problem.key == key && problem.members.iter().any(|m| m == member))
    }

    pub fn member(&self, name: &str) -> &Member {
        self.members.iter().find(|m| m.name == name).unwrap()
    }

    pub fn route(&self, table: &str) -> &Route {
        self.vips[0].routes.iter().find(|r| r.route_table == table).unwrap()
    }
}

/// Returns the member's ENI in the lab, such as `eni-0a`.
pub fn eni(member: &str) -> String {
    format!("eni-0{}", member.trim_start_matches("az-"))
}

impl Lab {
    /// Runs vipctl with JSON output against the member's socket.
    pub fn vipctl(&self, member: &str, arguments: &[&str]) -> Output {
        self.run(&[&["vipctl", member, "--", "-o", "json"], arguments].concat())
    }

    /// Runs vipctl, and returns its exit code and the JSON that it printed.
    pub fn vipctl_json(&self, member: &str, arguments: &[&str]) -> (i32, Value) {
        let output = self.vipctl(member, arguments);
        let json = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| {
            panic!("vipctl {arguments:?}: {error} in {:?}, {}", text(&output.stdout), text(&output.stderr))
        });
        (output.status.code().unwrap(), json)
    }

    /// Returns what `vipctl status -o json` prints. Waits call this often, so it uses gRPC directly. It starts vipctl
    /// only if the member cannot get the cluster's status, and vipctl then shows the member's own view.
    pub fn status(&self, member: &str) -> Result<Status, String> {
        let socket = format!("unix:{}", self.dir.join(member).join("admin.sock").display());
        let response = block_on(async {
            let mut admin = AdminClient::connect(socket).await.map_err(|error| format!("{error:?}"))?;
            let response = tokio::time::timeout(
                STATUS_TIMEOUT,
                admin.get_status(StatusRequest { local: false, shared: false }),
            );
            Ok::<_, String>(response.await.ok().and_then(Result::ok))
        })?;
        if let Some(status) = response {
            return Ok(serde_json::from_value(serde_json::to_value(status.into_inner()).unwrap()).unwrap());
        }
        let output = self.vipctl(member, &["status", "--timeout", "2s"]);
        serde_json::from_slice(&output.stdout).map_err(|_| text(&output.stdout))
    }

    /// Waits until the status that `member` reports satisfies `ready`, and returns that status.
    pub fn wait_for_status(
        &self,
        member: &str,
        what: &str,
        mut ready: impl FnMut(&Status) -> bool,
    ) -> Status {
        until(&format!("{member} says: {what}"), BOUND, || {
            let status = self.status(member)?;
            if ready(&status) { Ok(status) } else { Err(format!("{status:?}")) }
        })
    }

    /// Waits until the cluster is steady and no member is quarantined. Asserts that the routes point to the owner, and
    /// returns the owner.
    pub fn steady(&self) -> String {
        let status = self.wait_for_status("az-a", "steady", |s| {
            s.state == "steady" && s.members.iter().all(|m| !m.quarantined)
        });
        let owner = status.owner.clone().unwrap();
        assert_eq!(status.leader.as_ref(), Some(&owner), "the leader owns: {status:?}");
        assert!(self.routes_point_to(&owner).is_ok(), "steady, but {:?}", self.routes());
        owner
    }

    /// Waits until a member other than `old` is the owner, has the routes and serves the client. Returns that member.
    pub fn wait_for_takeover_from(&self, old: &str) -> String {
        let asked = others(old)[0];
        // Check the routes too, because a member that has just started may still name an earlier owner.
        let new = |o: &str| o != old && self.routes_point_to(o).is_ok();
        let moved = |s: &Status| s.state != "moving" && s.owner.as_deref().is_some_and(new);
        let owner =
            self.wait_for_status(asked, "another member owns, and has the routes", moved).owner.unwrap();
        self.client_reaches(&owner);
        owner
    }

    /// Returns the table and the target ENI of each route.
    pub fn routes(&self) -> Vec<(String, Option<String>)> {
        let routes = self.ask(&Request::Routes);
        let route =
            |r: &Value| (r["table"].as_str().unwrap().to_owned(), r["target"].as_str().map(str::to_owned));
        routes.as_array().unwrap().iter().map(route).collect()
    }

    pub fn routes_point_to(&self, member: &str) -> Result<(), String> {
        let routes = self.routes();
        let eni = eni(member);
        let all = routes.len() == 3 && routes.iter().all(|(_, target)| target.as_ref() == Some(&eni));
        holds(all, || format!("{routes:?}"))
    }

    pub fn wait_for_routes_to(&self, member: &str) {
        until(&format!("every route table points at {member}"), BOUND, || self.routes_point_to(member));
    }

    /// Returns the members whose hosts have the VIP.
    pub fn members_with_address(&self) -> Vec<&'static str> {
        MEMBERS.into_iter().filter(|m| self.has_address(m)).collect()
    }

    pub fn wait_for_service(&self) {
        let (code, said) = self.vipctl_json("az-a", &["in-service", "--all", "--wait", "30s"]);
        assert_eq!(code, 0, "{said}");
    }

    pub fn wait_until_in_service(&self, member: &str) {
        self.wait_for_status(member, "it answers", |_| true);
        self.ok(&["vipctl", member, "--", "in-service", "--wait", "20s"]);
    }

    /// Asserts for some seconds that no member has claimed the VIP since `before`.
    pub fn assert_nothing_moves(&self, before: &Status) {
        let (owner, begun) = (before.owner.as_deref().unwrap(), Instant::now());
        until("the watch ends", BOUND + WATCH_TIME, || {
            let status = self.status(owner)?;
            assert_eq!(status.epoch, before.epoch, "{status:?}");
            holds(begun.elapsed() >= WATCH_TIME, || "not yet".into())
        });
        self.routes_point_to(owner).unwrap();
    }

    /// Returns what `vipctl status` prints on a terminal, including standard error. Asserts that it fits one screen.
    pub fn screen(&self, member: &str) -> String {
        let vipctl = self.command(&["vipctl", member, "--", "status"]);
        let words = std::iter::once(vipctl.get_program()).chain(vipctl.get_args());
        let words: Vec<_> = words.map(|word| format!("'{}'", word.display())).collect();
        let line = format!("stty cols {SCREEN_COLUMNS}; exec {}", words.join(" "));
        let mut script = Command::new("script");
        script.args(["--quiet", "--command", &line, "/dev/null"]).env("NO_COLOR", "1").stdin(Stdio::null());
        let screen = text(&script.output().unwrap().stdout).replace('\r', "");
        let fits = screen.lines().count() <= SCREEN_ROWS
            && screen.lines().all(|row| row.chars().count() <= SCREEN_COLUMNS);
        assert!(fits, "{screen}");
        screen
    }
}

/// The two other members.
pub fn others(member: &str) -> Vec<&'static str> {
    MEMBERS.into_iter().filter(|m| *m != member).collect()
}
