//! Reports what the health checks say, and what they cannot see.

use super::finding::{Finding, Level};
use super::host::Root;
use crate::config::HealthConfig;
use crate::proto;

const CHECK: &str = "haproxy";

/// `checks_fail` says whether a health check fails. A member is also unhealthy if its kernel refuses the VIP.
pub fn judge(config: &HealthConfig, me: &proto::Member, checks_fail: bool) -> Finding {
    match me.health.as_str() {
        "unhealthy" if checks_fail => Finding::new(
            Level::Fail,
            CHECK,
            format!("unhealthy: {}", me.health_reason),
            "it would not serve the VIP",
            repair(config),
        ),
        "unhealthy" => Finding::new(
            Level::Fail,
            "address",
            me.health_reason.clone(),
            "this host cannot carry the VIP",
            "remove the named cause",
        ),
        "healthy" => healthy(config),
        _ => Finding::new(
            Level::Warn,
            CHECK,
            format!("not known: {}", me.health_reason),
            "such an owner keeps the VIP, and such a member is the second choice for it",
            "see that the checks in [health] are right, and that vipd may open the socket",
        ),
    }
}

fn repair(config: &HealthConfig) -> String {
    let units: String = config.checks.iter().map(|check| format!(" vipd-check@{}", check.name)).collect();
    format!("systemctl status haproxy{units}; haproxy -c -f /etc/haproxy/haproxy.cfg")
}

fn healthy(config: &HealthConfig) -> Finding {
    if !config.has_check() {
        return Finding::new(
            Level::Warn,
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
    if others.is_empty() && !config.haproxy_serving {
        return Finding::new(
            Level::Warn,
            CHECK,
            "HAProxy's process answers; whether it serves clients is not checked",
            "an owner whose frontends are disabled, or whose servers are all down, keeps the VIP",
            "delete health.haproxy_serving = false, or set health.http",
        );
    }
    Finding::ok(
        CHECK,
        format!("healthy, asked by {}", socket.chain(others).collect::<Vec<_>>().join(" and ")),
    )
}

/// The finding if `health.haproxy_socket` does not exist. The member's health does not show that while another check
/// passes.
pub fn missing_socket(root: &Root, config: &HealthConfig) -> Option<Finding> {
    let path = config.haproxy_socket.as_ref().filter(|path| root.lacks(path))?;
    let (level, why) = if config.http.is_some() || !config.tcp.is_empty() || !config.checks.is_empty() {
        (Level::Warn, "only the other health checks would notice that HAProxy has died")
    } else {
        (
            Level::Fail,
            "either HAProxy does not run here, or the path is wrong and vipd would not notice its death",
        )
    };
    Some(Finding::new(
        level,
        CHECK,
        format!("health.haproxy_socket {} does not exist", path.display()),
        why,
        "systemctl status haproxy; set health.haproxy_socket to the path of a `stats socket` line in haproxy.cfg",
    ))
}
