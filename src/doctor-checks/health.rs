//! Warns of failures that the configured health checks would miss. `status` reports those that they find.

use std::collections::BTreeSet;

use super::finding::{DoctorFinding, FindingLevel};
use super::host::FilesystemRoot;
use vipd_api::proto;
use vipd_config::HealthConfig;
use vipd_model::{Health, HealthSummary};

pub(crate) const CHECK: &str = "haproxy";
const BACKENDS_CHECK: &str = "backends";

const SET_SOCKET: &str = "set health.haproxy_socket to the path of a `stats socket` line in haproxy.cfg";

/// Reports failing checks for a member without a cluster, which has no status.
pub fn failing(checkup: &HealthSummary) -> Option<DoctorFinding> {
    let (level, found) = match &checkup.health {
        Health::Unhealthy(why) => (FindingLevel::Fail, format!("unhealthy: {why}")),
        Health::Unknown(why) | Health::Absent(why) => (FindingLevel::Warn, format!("not known: {why}")),
        Health::Healthy | Health::NotChecked => return None,
    };
    let mend = "systemctl status haproxy; if HAProxy works, check the settings of [health]";
    Some(DoctorFinding::new(level, CHECK, found, "this member may serve no client", mend))
}

/// An HAProxy with a problem is not listed as healthy too, even if it passes its checks.
pub fn drop_praise_of_troubled(findings: &mut Vec<proto::Finding>) {
    let is_ok = |found: &proto::Finding| found.level == FindingLevel::Ok.into_str();
    let complaints = findings.iter().filter(|found| found.check == CHECK && !is_ok(found));
    let troubled: BTreeSet<String> = complaints.map(|found| found.member.clone()).collect();
    findings.retain(|found| found.check != CHECK || !is_ok(found) || !troubled.contains(&found.member));
}

/// Asks the operator to set `health.required_backends`. `working` has the backends that work now.
pub fn undeclared_backends(working: &[String]) -> DoctorFinding {
    // Never propose an empty list, which would end the warning.
    let names = if working.is_empty() { r#"["NAME"]"#.to_owned() } else { format!("{working:?}") };
    DoctorFinding::new(
        FindingLevel::Warn,
        BACKENDS_CHECK,
        "HAProxy has several backends, and health.required_backends is not set",
        "a member that loses its path to one backend keeps its clients",
        format!(
            "add required_backends = {names} to [health] for all members. Keep only the names that are worth a move. A \
             backend that is sometimes stopped, such as the idle one of blue and green, does not belong in the list. An empty \
             list ends this warning"
        ),
    )
}

/// Keeps only one member's warning of [`undeclared_backends`], because one decision settles them all. Prefers that of the
/// owner, whose backends the clients use now.
pub fn ask_for_backends_once(findings: &mut Vec<proto::Finding>, owner: Option<&str>) {
    let warnings = findings.iter().filter(|found| found.check == BACKENDS_CHECK);
    let kept = warnings.min_by_key(|found| Some(found.member.as_str()) != owner).cloned();
    findings.retain(|found| found.check != BACKENDS_CHECK);
    findings.extend(kept);
}

/// Says what the checks cover, if they pass.
pub fn checks(config: &HealthConfig, checkup: &HealthSummary) -> Option<DoctorFinding> {
    matches!(checkup.health, Health::Healthy | Health::NotChecked).then(|| coverage(config))
}

fn coverage(config: &HealthConfig) -> DoctorFinding {
    if !config.has_check() {
        return DoctorFinding::new(
            FindingLevel::Warn,
            CHECK,
            "HAProxy is not checked",
            "an owner whose HAProxy is dead keeps the VIP",
            "set health.haproxy_socket, health.http or both",
        );
    }
    let socket = config.haproxy_socket.iter().map(|path| format!("its runtime socket {}", path.display()));
    let others = (config.http.iter().map(|url| format!("GET {url}")))
        .chain(config.tcp.iter().map(|address| format!("a connection to {address}")))
        .chain(config.checks.iter().map(|check| format!("the external check {}", check.name)));
    let others: Vec<_> = others.collect();
    if others.is_empty() && !config.reads_backends() {
        return DoctorFinding::new(
            FindingLevel::Warn,
            CHECK,
            "HAProxy's process answers; whether it serves clients is not checked",
            "an owner whose frontends are disabled, or whose servers are all down, keeps the VIP",
            "set health.http, or delete health.haproxy_serving = false if the file has it",
        );
    }
    DoctorFinding::ok(
        CHECK,
        format!("healthy, checked through {}", socket.chain(others).collect::<Vec<_>>().join(" and ")),
    )
}

/// Reports that `health.haproxy_socket` does not exist. This is a separate finding because the member still looks
/// healthy without the socket, as long as another check passes.
pub fn missing_socket(root: &FilesystemRoot, config: &HealthConfig) -> Option<DoctorFinding> {
    let path = config.haproxy_socket.as_ref().filter(|path| root.lacks(path))?;
    let (level, why) = if config.http.is_some() || !config.tcp.is_empty() || !config.checks.is_empty() {
        (FindingLevel::Warn, "only the other health checks would notice that HAProxy has died")
    } else {
        (
            FindingLevel::Fail,
            "either HAProxy does not run here, or the path is wrong and vipd would not notice its death",
        )
    };
    Some(DoctorFinding::new(
        level,
        CHECK,
        format!("health.haproxy_socket {} does not exist", path.display()),
        why,
        format!("systemctl status haproxy; {SET_SOCKET}"),
    ))
}
