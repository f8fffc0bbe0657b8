//! The problems and remedies that `status` and `doctor` both show.

use super::problem::{NameList, ProblemKind, per_member};
use crate::proto::{self, Problem};
use vipd_model::{DiskProblem, ReleaseVersion, UPGRADE_ADVICE};

/// The message for a lost quorum when `policy.on_quorum_loss` has its default value.
pub const NO_QUORUM: &str = "no majority: the routes stay as they are, and the VIP cannot fail over";

/// The advice shown when a member is unhealthy because it lacks a backend that works on another member.
pub const PROXIES_MAY_DIFFER: &str = "if that is intended, take the name out of health.required_backends, or set \
                                      health.haproxy_serving = false on every member";

/// Begins a remedy of which vipd cannot tell whether it helps.
pub const TRIAL: &str = "as a trial: ";

/// The remedy if HAProxy passes its checks, but its frontends and backends cannot be read.
pub const READ_ROWS: &str = "compare `ls /proc/PID/fd | wc -l` of HAProxy with its limit in /proc/PID/limits, and raise \
                             that; `ss -xp` shows who holds connections to the socket";

/// How the text in `systemctl status` begins if the host lacks something that vipd needs.
pub const CANNOT_START: &str = "cannot start: ";

/// The remedy if HAProxy's statistics exceed vipd's limit.
pub const FEWER_SERVERS: &str =
    "give HAProxy fewer servers, or set health.haproxy_serving = false on every member";

/// The remedy if a reload has not replaced HAProxy's process.
pub const REFUSED_FILE: &str = "read in journalctl -u haproxy whether HAProxy has refused the file; if so, go back to the old \
                                haproxy.cfg, and reload again";

/// The remedy if a frontend fails since a reload.
pub const GO_BACK: &str = "go back to the old haproxy.cfg: vipctl rollout haproxy --undo, or copy it back on that host and reload HAProxy";
pub const IF_MAINTENANCE: &str =
    "if the 5xx is a maintenance page, go on with vipctl in-service --all --votes for as long as it is shown";

/// The note below the advice of `status` and `doctor` in a cluster that `vipctl init` has set up.
pub const CHANGES_GO_THROUGH_INIT: &str =
    "change settings and members in group.toml, and run vipctl init; do not edit vipd.toml on the hosts";

/// Returns the remedy for a slow, full or stalled disk.
pub fn disk_remedy(problem: DiskProblem) -> &'static str {
    match problem {
        DiskProblem::Slow(_) => {
            "give the volume of data_dir more IOPS, or stop what else uses it (iostat -x 1 on that host)"
        }
        DiskProblem::Full(_) => "free some space on the volume of data_dir (df -h on that host)",
        DiskProblem::Stalled(_) => {
            "check the volume of data_dir (journalctl -k on that host), and replace the host if it does not recover"
        }
    }
}

/// Reports whether a pause or `policy.min_hold_s` is preventing the VIP from moving.
pub fn held(status: &proto::Status) -> Vec<Problem> {
    let paused = status.paused_since.as_ref().map(|since| {
        Problem::new(
            ProblemKind::Paused,
            format!("paused since {since}: the VIP moves only if its owner dies or stops"),
        )
        .with_remedy("vipctl resume")
    });
    let waits = status.waiting.as_ref().map(|proto::Waiting { to, left_ms, reason, remedy }| {
        let left = left_ms.div_ceil(1000);
        let on = &status.seen_by;
        let summary =
            format!("the VIP waits {left} s on {on} (policy.min_hold_s) before it goes back to {to}");
        let remedy =
            remedy.clone().unwrap_or_else(|| format!("vipctl transfer-leader --to {to} moves it now"));
        Problem::new(ProblemKind::MoveWaits, summary).because(reason).of_members([on, to]).with_remedy(remedy)
    });
    paused.into_iter().chain(waits).collect()
}

/// Reports members that are stuck as learners because a membership change did not finish.
pub fn lingering(status: &proto::Status) -> Vec<Problem> {
    per_member(&status.members, |m, _| {
        let name = &m.name;
        let summary = format!("{name} is a learner for {} s, and no change is under way", m.learner_for_s?);
        let problem = Problem::new(ProblemKind::LearnerLingers, summary)
            .with_remedy(format!("vipctl member promote {name}"));
        Some(problem.with_remark(format!(
            "after an interrupted vipctl member replace, repeat that instead. To give up: vipctl member remove {name}"
        )))
    })
}

/// Builds the problem for a host on which two HAProxy processes are accepting clients. The older process usually has an
/// outdated configuration.
pub fn two_haproxys([older, newer]: [u32; 2], who: &NameList) -> Problem {
    let summary = format!(
        "two HAProxy processes share the clients on {who}: process {older} was not stopped when process {newer} started"
    );
    let remedy = format!("kill -USR1 {older} there stops the older one once its connections have ended");
    Problem::new(ProblemKind::SecondHaproxy, summary).with_remedy(remedy)
}

/// Reports the members whose version does not work in a cluster with this one.
pub fn too_old(members: &[proto::Member]) -> Vec<Problem> {
    per_member(members, |m, who| {
        let summary = format!(
            "{who} {} vipd {}, but vipd {} works only beside {} or newer, so moves may reset the open connections",
            who.pick("runs", "run"),
            ReleaseVersion::too_old(&m.version)?,
            env!("CARGO_PKG_VERSION"),
            ReleaseVersion::PREVIOUS
        );
        Some(Problem::new(ProblemKind::TooOld, summary).with_remedy(UPGRADE_ADVICE))
    })
}

/// Says what stays off for a member whose report has no list of its declared parts, if another member declares any.
pub fn without_declared_parts(members: &[proto::Member]) -> Vec<Problem> {
    let is_declared = members.iter().any(|m| m.declared.as_ref().is_some_and(|list| !list.parts.is_empty()));
    per_member(members, |m, who| {
        let has_reported = !m.version.is_empty();
        (is_declared && has_reported && m.declared.is_none() && !m.witness).then(|| {
            let summary = format!("in-service and returns ignore the declared ports and backends of {who}");
            Problem::new(ProblemKind::BackendUnchecked, summary)
                .because("the report does not list them")
                .with_remedy("declare fewer parts, so that their list fits into a report")
        })
    })
}
