//! Starts a lab with a spare member, and runs `vipctl member`.

use serde_json::Value;

use crate::harness::lab::{Lab, MEMBERS};
use crate::harness::status::Status;

impl Lab {
    pub fn up_with_a_newcomer(name: &str, more: &[&str]) -> Self {
        let options = newcomer_options(more);
        Self::up_with(name, &options.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Runs `vipctl member ...`, and returns its exit code and JSON.
    pub fn member_command(&self, asked: &str, arguments: &[&str]) -> (i32, Value) {
        self.vipctl_json(asked, &[&["member"], arguments].concat())
    }

    /// Runs `vipctl member ...`, asserts that it succeeds, and returns its JSON.
    pub fn member_command_ok(&self, asked: &str, arguments: &[&str]) -> Value {
        let (code, answer) = self.member_command(asked, arguments);
        assert_eq!(code, 0, "member {arguments:?}: {answer}");
        answer
    }

    /// Runs `vipctl member ...`, and asserts that it is refused with this cause.
    pub fn assert_member_command_refused(&self, asked: &str, arguments: &[&str], cause: &str) {
        let (code, answer) = self.member_command(asked, arguments);
        let said = answer["error"]["cause"].as_str().unwrap_or_default();
        assert_eq!(code, 4, "member {arguments:?}: {answer}");
        assert!(said.contains(cause), "member {arguments:?}: {answer}");
        assert!(!answer["error"]["next"].as_str().unwrap_or_default().is_empty(), "{answer}");
    }

    /// Waits until `member` reports exactly these voters.
    pub fn wait_for_voters(&self, member: &str, names: &[&str]) -> Status {
        self.wait_for_status(member, &format!("the voters are {names:?}"), |s| {
            voters(s) == names && !s.changing
        })
    }
}

/// Returns the options for a lab of four zones, in which only the fourth member's own configuration lists that member.
fn newcomer_options(more: &[&str]) -> Vec<String> {
    let mut options: Vec<String> = ["--zones", "4"].map(str::to_owned).into();
    for member in MEMBERS {
        for key in ["name", "peer", "admin", "zone"] {
            options.extend(["--set".to_owned(), format!("{member}:members.az-d.{key}=")]);
        }
    }
    options.extend(more.iter().map(|o| (*o).to_owned()));
    options
}

pub fn voters(status: &Status) -> Vec<&str> {
    status.members.iter().filter(|m| m.voter).map(|m| m.name.as_str()).collect()
}
