//! Changes and reloads the members' configuration.

use rustix::process::{Signal, kill_process};

use crate::harness::lab::{BOUND, Lab, holds, until};

/// The log messages of a successful reload and of a refused one.
pub const RELOAD_MESSAGES: [&str; 2] =
    ["the configuration was reloaded", "the old configuration stays in force"];

/// The file of a member that runs alone. `DIR` stands for its data directory.
pub const VALID_CONFIG: &str = r#"cluster = "edge"
member = "az-a"
data_dir = "DIR"

[peer]
listen = "127.0.0.1:7400"

[[members]]
name = "az-a"
peer = "127.0.0.1:7400"

[vip]
addresses = ["192.168.77.10/32"]
interface = "lo"

[aws]
region = "eu-west-1"
route_tables = ["rtb-0a"]
eni = "eni-0a"

[tls]
insecure = true
"#;

impl Lab {
    pub fn reload_count(&self, member: &str) -> usize {
        let log = self.vipd_log(member);
        RELOAD_MESSAGES.iter().map(|words| log.matches(words).count()).sum()
    }

    pub fn send_sighup(&self, member: &str) {
        kill_process(self.pid(member), Signal::HUP).unwrap();
    }

    /// Sends SIGHUP, and waits until the member has reloaded or refused its configuration.
    pub fn reload(&self, member: &str) {
        let before = self.reload_count(member);
        self.send_sighup(member);
        until(&format!("{member} has reloaded"), BOUND, || {
            holds(self.reload_count(member) == before + 1, || self.vipd_log(member))
        });
    }

    pub fn configure(&self, sets: &[&str]) {
        let sets = sets.iter().flat_map(|s| ["--set", s]);
        self.ok(&["config"].into_iter().chain(sets).collect::<Vec<_>>());
    }
}
