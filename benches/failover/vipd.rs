//! Controls vipd through the lab's daemon and vipctl.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use vip_lab::control::{Program, Request, Target};
use vip_lab::ns;
use vip_lab::spec::Zone;

use crate::bed::{self, Testbed, wait_until};
use crate::daemons::Daemons;
use crate::plan::Fault;

/// A group that is not steady after this time is stuck.
const STEADY_TIMEOUT: Duration = Duration::from_secs(30);
/// An owner exits within 10 s of SIGTERM, so this leaves a margin.
const STOP_WAIT_MS: u64 = 15_000;

/// The address of a member's metrics in the lab's configuration.
const METRICS_ADDRESS: &str = "127.0.0.1:9407";

pub struct Vipd;

impl Daemons for Vipd {
    fn ready(&mut self, bed: &Testbed) -> anyhow::Result<String> {
        let owner = wait_until_steady(bed)?;
        ensure!(bed.routed_to()?.as_ref() == Some(&owner), "the routes do not name the owner {owner}");
        wait_until("the routes to take effect", STEADY_TIMEOUT, || {
            Ok(bed.effective_member()?.as_ref() == Some(&owner))
        })?;
        Ok(owner)
    }

    fn inject(&mut self, bed: &Testbed, fault: Fault, owner: &str) -> anyhow::Result<()> {
        match fault {
            Fault::OwnerKilled => {
                bed.ask(&Request::Kill(Target { member: owner.into(), only: None })).map(drop)
            }
            Fault::HaproxyKilled | Fault::Ec2Down => bed.haproxy(owner, Request::Kill),
            Fault::DaemonKilled => bed.control_program(owner, Program::Vipd, Request::Kill),
            Fault::HaproxyFrozen => bed.haproxy(owner, Request::Freeze),
            Fault::ZoneCut => bed.cut(owner),
            Fault::OwnerFrozen => bed.control_program(owner, Program::Vipd, Request::Freeze),
            Fault::HostFrozen => {
                bed.ask(&Request::Freeze(Target { member: owner.into(), only: None })).map(drop)
            }
            Fault::Transfer | Fault::BareTransfer => {
                vipctl(bed, &["transfer-leader", "--wait", "10s"]).map(drop)
            }
            Fault::Sigterm => stop(bed, owner, false),
            Fault::Restart => {
                stop(bed, owner, true)?;
                bed.control_program(owner, Program::Vipd, Request::Start)
            }
        }
    }

    fn restore_daemon(&mut self, bed: &Testbed, fault: Fault, owner: &str) -> anyhow::Result<()> {
        match fault {
            Fault::OwnerKilled | Fault::DaemonKilled | Fault::Sigterm => {
                bed.control_program(owner, Program::Vipd, Request::Start)
            }
            Fault::OwnerFrozen | Fault::HostFrozen => {
                bed.control_program(owner, Program::Vipd, Request::Continue)
            }
            Fault::HaproxyKilled
            | Fault::Ec2Down
            | Fault::HaproxyFrozen
            | Fault::ZoneCut
            | Fault::Restart
            | Fault::Transfer
            | Fault::BareTransfer => Ok(()),
        }
    }

    fn pids(&self, bed: &Testbed, member: &str) -> anyhow::Result<Vec<i32>> {
        bed::pids(bed, member, "vipd")
    }

    fn phases_ms(&self, bed: &Testbed, from: &str, to: &str) -> anyhow::Result<BTreeMap<String, f64>> {
        let status = vipctl(bed, &["status"])?;
        let end = |key: &str| status.pointer(key).and_then(Value::as_str);
        if (end("/last_move/from"), end("/last_move/to")) != (Some(from), Some(to)) {
            return Ok(BTreeMap::new());
        }
        let phases = status.pointer("/last_move/phases_ms").and_then(Value::as_object);
        let known = phases.into_iter().flatten().filter_map(|(k, v)| Some((k.clone(), v.as_f64()?)));
        Ok(known.collect())
    }

    fn lowest_lease_ms(&self, bed: &Testbed, owner: &str) -> anyhow::Result<Option<f64>> {
        let ask = || {
            let mut stream = TcpStream::connect(METRICS_ADDRESS)?;
            stream.set_read_timeout(Some(Duration::from_secs(10)))?;
            stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
            std::io::read_to_string(stream)
        };
        let metrics = ns::within(&bed.spec.namespace(owner)?, || Ok(ask()))??;
        // A member that has lost the VIP reports 0, like one whose lease has run out.
        let seconds = metrics.lines().find_map(|line| line.strip_prefix("vipd_lease_lowest_seconds "));
        let seconds: f64 = seconds.context("the metrics lack vipd_lease_lowest_seconds")?.trim().parse()?;
        Ok(Some(seconds * 1_000.0))
    }

    fn restarts(&self) -> usize {
        0
    }
}

fn stop(bed: &Testbed, member: &str, for_restart: bool) -> anyhow::Result<()> {
    let target = Target { member: member.into(), only: Some(Program::Vipd) };
    bed.ask(&Request::Stop { target, wait_ms: STOP_WAIT_MS, for_restart }).map(drop)
}

/// Waits until the group is steady, and returns the owner.
pub fn wait_until_steady(bed: &Testbed) -> anyhow::Result<String> {
    let mut last = Value::Null;
    let waited = wait_until("a steady group", STEADY_TIMEOUT, || {
        last = vipctl(bed, &["status"]).unwrap_or_else(|e| Value::String(format!("{e:#}")));
        Ok(is_ready(&last))
    });
    waited.with_context(|| last.to_string())?;
    Ok(last.get("owner").and_then(Value::as_str).context("nobody owns the VIP")?.to_owned())
}

/// Returns true if the group is steady, every member is a reachable and healthy voter, every route is in sync, and the
/// last move has finished.
fn is_ready(status: &Value) -> bool {
    let all = |path: &str, key: &str| {
        let list = status.pointer(path).and_then(Value::as_array);
        list.is_some_and(|l| {
            !l.is_empty() && l.iter().all(|item| item.get(key).and_then(Value::as_bool) == Some(true))
        })
    };
    status.get("state").and_then(Value::as_str) == Some("steady")
        && all("/members", "reachable")
        && all("/members", "voter")
        && status.pointer("/members").and_then(Value::as_array).is_some_and(|members| {
            members.iter().all(|m| m.get("health").and_then(Value::as_str) == Some("healthy"))
        })
        && all("/vips/0/routes", "in_sync")
        && status.pointer("/last_move/total_ms").is_some_and(Value::is_number)
}

/// Runs vipctl against the first member that responds.
pub fn vipctl(bed: &Testbed, args: &[&str]) -> anyhow::Result<Value> {
    ask(bed, &bed.spec.zones, args)
}

pub fn vipctl_on(bed: &Testbed, member: &str, args: &[&str]) -> anyhow::Result<Value> {
    ask(bed, std::slice::from_ref(bed.spec.zone(member)?), args)
}

fn ask(bed: &Testbed, zones: &[Zone], args: &[&str]) -> anyhow::Result<Value> {
    let mut command = Command::new(bed.spec.vipd.path.with_file_name("vipctl"));
    for zone in zones {
        let socket = bed.spec.member_dir(zone).join("admin.sock");
        command.arg("--endpoint").arg(format!("unix:{}", socket.display()));
    }
    let output = command.args(["-o", "json"]).args(args).stdin(Stdio::null()).output()?;
    let printed =
        || String::from_utf8_lossy(if output.stdout.is_empty() { &output.stderr } else { &output.stdout });
    // Without a quorum `status` still prints what is known, and exits with 3.
    ensure!(output.status.success() || args == ["status"], "vipctl {}: {}", args.join(" "), printed());
    serde_json::from_slice(&output.stdout).with_context(|| printed().into_owned())
}
