//! The parts of `vipctl -o json` that `demo` and `chaos` read.

use std::fmt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use serde_json::Value;

use crate::spec::Spec;

/// Runs vipctl against the first member that responds.
pub(crate) struct Vipctl {
    /// The vipctl binary, which is in the same directory as vipd.
    pub program: PathBuf,
    endpoints: Vec<String>,
}

/// vipctl has rejected its arguments.
#[derive(Debug, thiserror::Error)]
#[error("vipctl is called wrongly: {0}")]
pub(crate) struct Misuse(String);

impl Vipctl {
    /// Uses the sockets of all members as endpoints.
    pub(crate) fn new(spec: &Spec) -> Self {
        let socket = |zone| format!("unix:{}", spec.member_dir(zone).join("admin.sock").display());
        Self {
            program: spec.vipd.path.with_file_name("vipctl"),
            endpoints: spec.zones.iter().map(socket).collect(),
        }
    }

    /// Runs a command and returns its JSON output. This needs no timeout, because vipctl has its own (`--timeout`,
    /// `--wait`).
    pub(crate) fn json(&self, verb: &[&str]) -> anyhow::Result<Value> {
        let mut command = Command::new(&self.program);
        for endpoint in &self.endpoints {
            command.args(["--endpoint", endpoint]);
        }
        let output = command
            .args(["-o", "json"])
            .args(verb)
            .stdin(Stdio::null())
            .output()
            .context("cannot run vipctl")?;
        let text = String::from_utf8_lossy(&output.stdout);
        // Without a quorum `status` still prints what is known, and exits with 3.
        match serde_json::from_str::<Value>(&text) {
            Ok(value) if value.get("error").is_none() => Ok(value),
            Ok(value) if value["error"]["kind"] == "usage" => Err(Misuse(value.to_string()).into()),
            Ok(value) => {
                bail!("vipctl {}: {}", verb.join(" "), value.pointer("/error/cause").unwrap_or(&value))
            }
            Err(_) => bail!(
                "vipctl {} ({}): {}",
                verb.join(" "),
                output.status,
                String::from_utf8_lossy(&output.stderr).trim()
            ),
        }
    }
}

/// The string at `key`, or `-`.
pub(crate) fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value.get(key).and_then(Value::as_str).unwrap_or("-")
}

/// Returns the execution time and the term of a route change in the call log. Returns `None` for any other call.
pub(crate) fn swap(call: &Value) -> Option<(u64, u64)> {
    let swaps = matches!(text(call, "action"), "ReplaceRoute" | "CreateRoute");
    let real = call.get("dry_run").and_then(Value::as_bool) == Some(false);
    let number = |key: &str| call.get(key).and_then(Value::as_u64);
    if swaps && real { Some((number("executed_boot_ns")?, number("term")?)) } else { None }
}

/// The fields of `vipctl status` that `demo` and `chaos` need.
#[derive(Clone, Debug)]
pub(crate) struct Status {
    pub term: u64,
    pub owner: Option<String>,
    pub state: String,
    pub problems: String,
    pub last_move: Option<Move>,
    in_sync: Vec<bool>,
}

#[derive(Clone, Debug)]
pub(crate) struct Move {
    pub kind: String,
    pub to: String,
    pub reason: String,
    pub done: bool,
    /// The phases that took place, in order, in milliseconds.
    pub phases: Vec<(&'static str, f64)>,
}

impl Status {
    /// Parses a status. Missing fields get empty values.
    pub(crate) fn read(value: &Value) -> Self {
        let array = |path: &str| value.pointer(path).and_then(Value::as_array).cloned().unwrap_or_default();
        let routes = array("/vips")
            .into_iter()
            .flat_map(|vip| vip.get("routes").and_then(Value::as_array).cloned().unwrap_or_default());
        let problems: Vec<String> =
            array("/problems").iter().filter_map(|p| p.as_str().map(str::to_owned)).collect();
        Self {
            term: value.get("term").and_then(Value::as_u64).unwrap_or(0),
            owner: value.get("owner").and_then(Value::as_str).map(str::to_owned),
            state: text(value, "state").into(),
            problems: problems.join("; "),
            last_move: value.get("last_move").and_then(Move::read),
            in_sync: routes.map(|r| r.get("in_sync").and_then(Value::as_bool).unwrap_or(false)).collect(),
        }
    }

    /// Returns true if the last move has finished, and led to the current owner.
    pub(crate) fn has_finished_move(&self) -> bool {
        self.last_move.as_ref().is_some_and(|m| m.done && Some(&m.to) == self.owner.as_ref())
    }

    /// Returns true if vipd reports every route as in sync.
    pub(crate) fn routes_agree(&self) -> bool {
        !self.in_sync.is_empty() && self.in_sync.iter().all(|in_sync| *in_sync)
    }

    /// Returns true if the group is steady, and every route is in sync.
    pub(crate) fn settled(&self) -> bool {
        self.state == "steady" && self.routes_agree()
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let owner = self.owner.as_deref().unwrap_or("nobody");
        write!(f, "{}, owner {owner}, term {}", self.state, self.term)?;
        if self.problems.is_empty() { Ok(()) } else { write!(f, " ({})", self.problems) }
    }
}

impl Move {
    /// Parses a move. Returns `None` if the move names no new owner.
    pub(crate) fn read(value: &Value) -> Option<Self> {
        let phases = value.get("phases_ms");
        let phase = |name: &'static str| Some((name, phases?.get(name)?.as_f64()?));
        Some(Self {
            kind: text(value, "kind").into(),
            to: value.get("to")?.as_str()?.into(),
            reason: value.get("reason").and_then(Value::as_str).unwrap_or_default().into(),
            done: value.get("total_ms").is_some_and(Value::is_number),
            phases: ["detect", "elect", "claim", "address", "route", "verify"]
                .into_iter()
                .filter_map(phase)
                .collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_status_is_parsed() {
        let status = Status::read(
            &json!({"cluster":"edge","term":7,"leader":"az-b","owner":"az-b","state":"steady",
            "vips":[{"address":"192.168.77.10/32","owner":"az-b","routes":[
                {"route_table":"rtb-0a","target":"eni-0b","state":"active","in_sync":true}]}],
            "last_move":{"kind":"failover","from":"az-a","to":"az-b","term":7,"reason":"leader lost","at":"2026-11-22T10:00:00Z",
                "total_ms":212,"phases_ms":{"detect":170,"elect":4,"claim":3,"address":null,"route":30,"verify":4}}}),
        );
        assert!(status.settled() && status.has_finished_move());
        let made = status.last_move.unwrap();
        let names: Vec<_> = made.phases.iter().map(|(name, _)| *name).collect();
        assert_eq!(names, ["detect", "elect", "claim", "route", "verify"]);
        let nothing = Status::read(&json!({"state":"no-quorum","owner":null,"last_move":null}));
        assert!(!nothing.settled() && !nothing.has_finished_move());
        assert_eq!(nothing.to_string(), "no-quorum, owner nobody, term 0");
    }

    #[test]
    fn only_executed_route_changes_count() {
        let call = |action: &str, dry: bool, at: Value| json!({"action":action,"dry_run":dry,"executed_boot_ns":at,"term":4});
        assert_eq!(swap(&call("ReplaceRoute", false, json!(9))), Some((9, 4)));
        assert_eq!(swap(&call("ReplaceRoute", true, json!(9))), None);
        assert_eq!(swap(&call("ReplaceRoute", false, Value::Null)), None);
        assert_eq!(swap(&call("DescribeRouteTables", false, json!(9))), None);
    }
}
