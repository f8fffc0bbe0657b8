//! Reports the results of the health checks, and warns about failures that the configured checks would miss.

use super::finding::{Finding, Level};
use super::host::Root;
use vipd_api::advice::READ_ROWS;
use vipd_api::advice::{PROXIES_MAY_DIFFER, two_haproxys};
use vipd_api::problem::Names;
use vipd_api::proto;
use vipd_api::report::read_declared;
use vipd_api::words::HealthState;
use vipd_config::HealthConfig;
use vipd_model::{Checkup, Health, Lack, Name, Part, ProxiesDown};

const CHECK: &str = "haproxy";
const BACKENDS_CHECK: &str = "backends";
const DECLARED_CHECK: &str = "declared";

const SET_SOCKET: &str = "set health.haproxy_socket to the path of a `stats socket` line in haproxy.cfg";
const OPEN_SOCKET: &str = "see that the checks in [health] are right, and that vipd may open the socket";

/// Reports the member's health. `checkup` holds the health check results, and `me` shows whether the kernel has refused
/// to add the VIP.
pub fn judge(config: &HealthConfig, me: &proto::Member, checkup: &Checkup) -> Finding {
    if let Health::Unhealthy(why) = &checkup.health {
        let found = format!("unhealthy: {why}");
        if me.socket_moved {
            let why = "the service ports still answer, but vipd would not notice that HAProxy dies";
            return Finding::new(Level::Fail, CHECK, found, why, SET_SOCKET);
        }
        return Finding::new(Level::Fail, CHECK, found, "it would not serve the VIP", repair(config));
    }
    let is_only_of_proxies = me.serves_some_vips && me.refused_vips.is_empty();
    if me.health() == HealthState::Unhealthy && !is_only_of_proxies {
        let why = "this host cannot carry the VIP";
        return Finding::new(Level::Fail, "address", me.health_reason.clone(), why, "remove the named cause");
    }
    if let Some(down) = checkup.proxies_down.as_ref().filter(|down| down.count > 0) {
        return proxies_down(down, me.rejections.as_ref().map_or(down.is_total, |own| own.serves_nobody));
    }
    if let Some(limit) = &checkup.busy {
        return Finding::new(
            Level::Warn,
            CHECK,
            format!("busy: {limit}"),
            "new clients wait. The VIP does not move for that, because another member would get the same clients",
            "raise that limit in haproxy.cfg on every member; then systemctl reload-or-restart haproxy",
        );
    }
    match &checkup.health {
        Health::Unknown(why) | Health::Absent(why) => Finding::new(
            Level::Warn,
            CHECK,
            format!("not known: {why}"),
            match checkup.health {
                Health::Absent(_) => "the VIP leaves this member if another one is healthy",
                _ => "such an owner keeps the VIP, and such a member is the second choice for it",
            },
            OPEN_SOCKET,
        ),
        _ if checkup.blind_check.is_some() => Finding::ok(CHECK, "healthy by its other checks".to_owned()),
        _ if !me.proxies_down_reason.is_empty() => {
            let why = "requests that need that backend fail on this member";
            Finding::new(Level::Warn, CHECK, me.proxies_down_reason.clone(), why, "repair its servers")
        }
        _ => healthy(config, checkup),
    }
}

pub fn blind_check(checkup: &Checkup) -> Option<Finding> {
    let found = format!("a check cannot look at HAProxy: {}", checkup.blind_check.as_ref()?);
    Some(Finding::new(
        Level::Warn,
        CHECK,
        found,
        "what only this check would notice moves no client",
        if checkup.are_rows_unread { READ_ROWS } else { OPEN_SOCKET },
    ))
}

/// Names the declared parts that do not exist on the member `me`. Other findings report those that are down or closed.
pub fn absent_parts(me: &proto::Member) -> Vec<Finding> {
    let declared = read_declared(me);
    let finding = |lack| {
        let parts: Vec<&Part> = declared.lacking_for(lack).filter(|part| !part.is_address()).collect();
        Some(Finding::new(
            Level::Warn,
            DECLARED_CHECK,
            format!("it lacks {} ({lack})", Names::of(&parts)),
            "clients do not get that here; if the name or the number is wrong, the intended part is not watched",
            format!(
                "correct haproxy.cfg or [health]; if it is not needed, {}",
                parts.first()?.how_to_retire()
            ),
        ))
    };
    [Lack::Unbound, Lack::BoundElsewhere, Lack::Missing, Lack::Empty]
        .into_iter()
        .filter_map(finding)
        .collect()
}

fn proxies_down(down: &ProxiesDown, serves_nobody: bool) -> Finding {
    let repair = "enable the frontends and repair the servers (`show stat` on HAProxy's runtime socket lists their states)";
    let (level, why) = match (serves_nobody, down.backends.down.is_empty()) {
        (true, _) => (Level::Fail, "HAProxy runs, but would serve no client on this member"),
        (false, false) => {
            (Level::Warn, "a required backend is down, so the clients go to a member on which it works")
        }
        (false, true) => {
            let why = "requests that need those proxies fail on this member. That moves no client, because \
                       health.required_backends does not name them";
            return Finding::new(Level::Warn, CHECK, down.why.clone(), why, repair);
        }
    };
    Finding::new(level, CHECK, down.why.clone(), why, format!("{repair}; {PROXIES_MAY_DIFFER}"))
}

/// Asks the operator to set `health.required_backends`. `working` has the backends that work now.
pub fn undeclared_backends(working: &[String]) -> Finding {
    // Never propose an empty list, which would end the warning.
    let names = if working.is_empty() { r#"["NAME"]"#.to_owned() } else { format!("{working:?}") };
    Finding::new(
        Level::Warn,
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

pub fn second_process(member: &Name, checkup: &Checkup) -> Option<Finding> {
    let problem = two_haproxys(checkup.two_processes?, &Names::of([member]));
    let why =
        "the older process serves some of the clients with its old configuration, which vipd does not check";
    Some(Finding::from_problem(Level::Warn, CHECK, &problem, why))
}

fn repair(config: &HealthConfig) -> String {
    let units: String = config.checks.iter().map(|check| format!(" vipd-check@{}", check.name)).collect();
    format!("systemctl status haproxy{units}; haproxy -c -f /etc/haproxy/haproxy.cfg")
}

fn healthy(config: &HealthConfig, checkup: &Checkup) -> Finding {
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
    if others.is_empty() && checkup.proxies_down.is_none() {
        return Finding::new(
            Level::Warn,
            CHECK,
            "HAProxy's process answers; whether it serves clients is not checked",
            "an owner whose frontends are disabled, or whose servers are all down, keeps the VIP",
            "set health.http, or delete health.haproxy_serving = false if the file has it",
        );
    }
    Finding::ok(
        CHECK,
        format!("healthy, checked through {}", socket.chain(others).collect::<Vec<_>>().join(" and ")),
    )
}

/// Reports that `health.haproxy_socket` does not exist. This is a separate finding because the member still looks
/// healthy without the socket, as long as another check passes.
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
        format!("systemctl status haproxy; {SET_SOCKET}"),
    ))
}
