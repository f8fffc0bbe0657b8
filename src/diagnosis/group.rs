//! Checks the cluster as a whole: whether another member can take over, and whether the members' settings agree.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::{Finding, Level};
use vipd_api::advice::{NO_QUORUM, held, lingering};
use vipd_api::config_drift::{Setting, differences, differing_cas, health_differences};
use vipd_api::problem::{Kind, Names};
use vipd_api::proto::{self, Problem};
use vipd_api::relay as moves;
use vipd_api::routes::{crossing, is_zonal, no_routes, out_of_sync};
use vipd_api::verdict::Verdict;
use vipd_model::cut;

/// Returns all findings about the cluster. `answered` lists the members that have returned their own findings.
pub fn judge(status: &proto::Status, answered: &BTreeSet<String>) -> Vec<Finding> {
    if voters(status).is_empty() {
        return vec![outside()];
    }
    let mut all = Vec::new();
    all.extend(state_of_cluster(status));
    all.push(majority(status));
    all.push(targets(status));
    all.extend(learners(status));
    all.extend(silent(status, answered));
    all.extend(zones(status));
    all.extend(routes(status));
    all.extend(agree(status));
    all.extend(findings("tls", differing_cas(&status.members)));
    all.extend(relay(status));
    all.extend(findings("relay", moves::broken_paths(&status.members, status.owner.as_deref())));
    all.extend(findings("relay", moves::failing_handshakes(&status.members)));
    all
}

/// Converts a problem from `status` into a finding, by adding a severity level and a description of the consequence.
fn finding(check: &'static str, problem: &Problem) -> Finding {
    let (level, why) = match problem.kind() {
        Kind::NotServed => (Level::Fail, "those clients get no answer"),
        Kind::MaybeNotServed => (Level::Warn, "those clients may get no answer"),
        Kind::NoQuorum => (Level::Fail, "no member can take over if the owner fails"),
        Kind::NoRoutes => (Level::Fail, "the VIP cannot move"),
        Kind::RouteMissing => {
            (Level::Fail, "clients there do not reach the VIP, and a failover does not change that")
        }
        Kind::RouteWrong => (Level::Warn, "clients there reach the wrong member, or none"),
        Kind::RouteContended => {
            (Level::Fail, "clients there get no answer until vipd has corrected the route")
        }
        Kind::TableAbsent => (Level::Warn, "vipd manages no route there"),
        Kind::RouteUnread => (Level::Warn, "a wrong route would go unnoticed"),
        Kind::TooOld => (
            Level::Fail,
            "no packets are forwarded to or from such a member, and it is the last choice as the owner",
        ),
        Kind::Paused => (Level::Warn, "an unhealthy owner keeps the VIP"),
        Kind::MoveWaits => (Level::Warn, "only a failover from a dead owner does not wait"),
        Kind::CasDiffer => {
            (Level::Warn, "a member may accept a retired CA's certificates, or refuse those of a new CA")
        }
        Kind::ListUnverified => (Level::Warn, "whoever has such a certificate can still use it there"),
        Kind::ListsTooLarge => (Level::Warn, "the host may run short of memory"),
        Kind::LearnerLingers => {
            (Level::Warn, "it neither votes nor owns: an add or a replace was not finished")
        }
        Kind::CrossesZones => {
            (Level::Warn, "that traffic is billed, and these clients depend on another zone")
        }
        Kind::TunnelBroken | Kind::ForwardingFails => {
            (Level::Warn, "where forwarding fails, clients wait until EC2 has changed the routes")
        }
        _ => (Level::Warn, "the next failover may be affected"),
    };
    Finding::from_problem(level, check, problem, why)
}

fn findings(check: &'static str, problems: impl IntoIterator<Item = Problem>) -> Vec<Finding> {
    problems.into_iter().map(|problem| finding(check, &problem)).collect()
}

fn learners(status: &proto::Status) -> Vec<Finding> {
    let check = "members";
    findings(check, lingering(status))
}

/// Checks that the tunnel can keep connections open across a planned move. Without the tunnel, each move also makes
/// clients wait until EC2 has changed the routes.
fn relay(status: &proto::Status) -> Option<Finding> {
    let check = "relay";
    let targets: Vec<_> = moves::targets(&status.members).collect();
    if targets.is_empty() {
        return None;
    }
    let lost = targets.iter().filter(|(_, why)| !why.is_empty());
    let lost: Vec<String> = lost.map(|(m, why)| format!("{}: {why}", m.name)).collect();
    if !moves::has_relay(&status.members, status.owner.as_deref()) {
        return Some(Finding::ok(
            check,
            "planned moves reset the open connections: relay.limit_s is 0".to_owned(),
        ));
    }
    if lost.is_empty() {
        // The probes test only the tunnel. They cannot show whether the security groups let client packets through.
        let confirmed = "the tunnel works from the owner to every member; only vipctl drill shows whether the security groups \
                         let open connections survive a move";
        return Some(Finding::ok(check, confirmed.to_owned()));
    }
    Some(Finding::new(
        Level::Warn,
        check,
        format!("planned moves reset the open connections, to {}", lost.join("; to ")),
        "clients have to connect again after a switchover, and wait until EC2 has changed the routes",
        "do what is named for each member, and open the peer port for UDP between the members; an outbound firewall also has \
         to allow the interface vipdPORT; relay.limit_s = 0 for every member switches this off",
    ))
}

/// The finding for a member that belongs to no cluster yet.
pub fn none(waits: &str) -> Finding {
    Finding::new(
        Level::Fail,
        "group",
        format!("this member belongs to no running cluster yet: {waits}"),
        "this member neither votes nor takes over; without any cluster the routes stay as they are",
        "run vipctl status on the others. If a cluster works there, remove the cause that is named here. Otherwise start vipd on \
         every listed member, with the same [[members]] in every file and the peer ports open. After a change of [[members]]: \
         systemctl restart vipd. Leave out a zone that is down, and add it later (vipctl member add)",
    )
}

/// The finding for a running host that is not a member of any cluster.
fn outside() -> Finding {
    Finding::new(
        Level::Fail,
        "group",
        "this host is not a member of the cluster yet",
        "it does not vote and cannot take over",
        "on a host that is a member: vipctl member list. If it shows this host's name and address, this host joins by \
         itself, 10 seconds after its old directory was last heard. If the address differs: vipctl member replace NAME \
         --peer HOST:PORT. If the name is missing: vipctl member add NAME --peer HOST:PORT, then vipctl member promote NAME",
    )
}

/// Reports that the member's region and network interface are unknown, because IMDS has not responded.
pub fn nowhere(waits: &str) -> Finding {
    Finding::new(
        Level::Fail,
        "metadata",
        format!("region and network interface are not known, so that EC2 was not asked: {waits}"),
        "this member takes no part until IMDS answers",
        "curl -X PUT http://169.254.169.254/latest/api/token -H 'X-aws-ec2-metadata-token-ttl-seconds: 60'; or set \
         aws.region and aws.eni, and each member's zone",
    )
}

fn voters(status: &proto::Status) -> Vec<&proto::Member> {
    status.members.iter().filter(|m| m.voter).collect()
}

/// Checks that the cluster would still have a quorum if the owner failed.
fn majority(status: &proto::Status) -> Finding {
    let check = "quorum";
    let voters = voters(status);
    let reached = voters.iter().filter(|m| m.reachable).count();
    let (n, need) = (voters.len(), voters.len() / 2 + 1);
    if reached > need {
        return Finding::ok(check, format!("{reached} of {n} members answer; {need} are a majority"));
    }
    let mend = if n < 3 && reached == n && status.set_up_by_init {
        "add members until there are three, a witness will do: vipctl init ADDRESS, and then apply.sh"
    } else if n < 3 && reached == n {
        "add a third member, a witness will do: start vipd there, then vipctl member add NAME --peer HOST:PORT and vipctl \
         member promote NAME"
    } else {
        "bring back the members that do not answer: systemctl status vipd there"
    };
    Finding::new(
        Level::Fail,
        check,
        match n {
            1 => "one member only".to_owned(),
            2 => "two members only: a majority of two is two".to_owned(),
            _ if reached < need => {
                format!("only {reached} of {n} members answer, and a majority needs {need}")
            }
            _ => {
                let silent = Names::of(voters.iter().filter(|m| !m.reachable).map(|m| &m.name));
                format!(
                    "one more lost member would end the majority: {silent} {} not answer",
                    silent.pick("does", "do")
                )
            }
        },
        "with the loss of the owner the majority is lost: nobody could take over",
        mend,
    )
}

/// Returns a shortened reason why the leader would not hand over to `member`. The full reason is in the member's own
/// findings.
fn unfit(member: &proto::Member) -> Option<String> {
    member.unfit.as_deref().map(|why| cut(why, UNFIT_MAX))
}

const UNFIT_MAX: usize = 160;

/// Checks that the leader considers at least one other member fit to take over.
fn targets(status: &proto::Status) -> Finding {
    let check = "targets";
    let others = || status.members.iter().filter(|m| Some(&m.name) != status.owner.as_ref());
    let mend = "see what each one's own findings say; vipctl undrain NAME for one that is drained";
    if others().next().is_some() && others().all(|m| m.unfit.is_none()) {
        return Finding::new(
            Level::Warn,
            check,
            "who could take over is not known: there is no owner, or it runs an earlier version",
            "the next failover may go to a member that does not serve, or to none",
            "vipctl status; vipctl doctor again once there is an owner with this version",
        );
    }
    let fit: Vec<&proto::Member> = others().filter(|m| m.unfit.as_deref() == Some("")).collect();
    let names: Vec<&str> = fit.iter().map(|m| m.name.as_str()).collect();
    if fit.is_empty() {
        let why: Vec<_> = others().filter_map(unfit).collect();
        let why = if why.is_empty() { "the cluster has one member".to_owned() } else { why.join("; ") };
        return Finding::new(
            Level::Fail,
            check,
            format!("nobody is fit to take over: {why}"),
            "the next failover would go to a member that does not serve, or to none",
            mend,
        );
    }
    let unfit = others().filter(|m| !m.witness).filter_map(unfit);
    let unfit: Vec<_> = unfit.filter(|why| !why.is_empty()).collect();
    if !unfit.is_empty() {
        return Finding::new(
            Level::Warn,
            check,
            format!("fit to take over: {}; not fit: {}", names.join(", "), unfit.join("; ")),
            "the cluster tolerates fewer failures than it was built for",
            mend,
        );
    }
    // A member that lacks the permission for some tables still takes over, but leaves those tables unchanged.
    let denied = |m: &&proto::Member| {
        let tables: Vec<_> =
            m.rights.iter().filter(|right| !right.allowed).map(|right| &right.route_table).collect();
        (!tables.is_empty()).then(|| format!("{} may not change {}", m.name, Names::of(tables)))
    };
    let denied: Vec<_> = fit.iter().filter_map(denied).collect();
    if !denied.is_empty() {
        return Finding::new(
            Level::Warn,
            check,
            format!("fit to take over: {}; but {}", names.join(", "), denied.join("; ")),
            "after a failover to such a member, the clients of that table or Elastic IP do not reach it",
            "see the finding `permission` of those members",
        );
    }
    Finding::ok(check, format!("fit to take over: {}", names.join(", ")))
}

/// Warns about each member that has not returned its findings, because the state of its host is unknown.
fn silent(status: &proto::Status, answered: &BTreeSet<String>) -> Vec<Finding> {
    let silent = status.members.iter().filter(|m| !answered.contains(&m.name));
    let one = |m: &proto::Member| {
        let what = match m.silent_ms {
            Some(ms) => format!("does not answer: silent for {} s", ms / 1000),
            None if m.reachable => "does not answer the doctor".to_owned(),
            None => "does not answer".to_owned(),
        };
        Finding::new(
            Level::Warn,
            "reach",
            format!("{} {what}", m.name),
            "what is wrong with it is not known",
            format!("on {}: systemctl status vipd; vipctl doctor; vipctl --version", m.name),
        )
    };
    silent.map(one).collect()
}

fn zones(status: &proto::Status) -> Option<Finding> {
    let check = "zones";
    let voters = voters(status);
    let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
    for m in voters.iter().filter(|m| !m.zone.is_empty()) {
        *zones.entry(m.zone.as_str()).or_default() += 1;
    }
    // Skip this check with fewer than three voters, because the `quorum` check already fails for such a cluster.
    if voters.len() < 3 || zones.is_empty() {
        return None;
    }
    let majority = voters.len() / 2 + 1;
    Some(match zones.iter().find(|(_, n)| voters.len() - **n < majority) {
        None => {
            Finding::ok(check, format!("the majority survives the loss of any zone ({} zones)", zones.len()))
        }
        Some((zone, n)) => Finding::new(
            Level::Warn,
            check,
            format!("{n} of {} members are in {zone}", voters.len()),
            "the loss of that zone is the loss of the majority: the VIP would stay where it is",
            "put one member into each of three zones; a witness will do",
        ),
    })
}

fn state_of_cluster(status: &proto::Status) -> Vec<Finding> {
    let check = "state";
    // `summary` is the fallback for a status that has no problem of this kind.
    let reported = |kind: Kind, summary: &str| {
        let problem = status.problem_details.iter().find(|problem| problem.kind() == kind);
        finding(check, problem.unwrap_or(&Problem::new(kind, summary)))
    };
    let mut all = Vec::new();
    if Verdict::of(status).are_served() == Some(false) {
        all.push(reported(Kind::NotServed, "a route of the VIP points to no member that serves"));
    }
    if let Some(doubt) = status.problem_details.iter().find(|problem| problem.kind() == Kind::MaybeNotServed)
    {
        let found = finding(check, doubt);
        all.push(if status.outage_suspected { Finding { level: Level::Fail, ..found } } else { found });
    }
    if !status.has_quorum() {
        all.push(reported(Kind::NoQuorum, NO_QUORUM));
    }
    if status.owner.is_none() {
        all.push(Finding::new(
            Level::Fail,
            check,
            "nobody owns the VIP",
            "the routes point to whoever had them last",
            "vipctl status says why",
        ));
    }
    all.extend(findings(check, held(status)));
    if all.is_empty() {
        let owner = status.owner.as_deref().unwrap_or_default();
        all.push(Finding::ok(check, format!("{}, {owner} owns the VIP", status.state)));
    }
    all
}

/// Reports the routes that do not point at their assigned member, according to the leader.
fn routes(status: &proto::Status) -> Vec<Finding> {
    let check = "routes";
    let contended = status.problem_details.iter().filter(|problem| problem.kind() == Kind::RouteContended);
    let mut all =
        findings(check, no_routes(status).into_iter().chain(out_of_sync(status)).chain(contended.cloned()));
    if all.is_empty() {
        let n: usize = status.vips.iter().map(|v| v.routes.len()).sum();
        let assignee = if is_zonal(status) { "the members to which they are assigned" } else { "the owner" };
        all.push(Finding::ok(check, format!("all {n} point to {assignee}")));
    }
    if is_zonal(status) && status.vips.first().is_some_and(|vip| vip.allocation.is_none()) {
        let check = "zonal-routing";
        let crossing = crossing(status, |_| true);
        if crossing.is_empty() {
            all.push(Finding::ok(check, "every table with subnets points to a member in its own zone"));
        }
        all.extend(findings(check, crossing));
    }
    all
}

/// Compares the settings that must be equal on all members (FAULTS 62).
fn agree(status: &proto::Status) -> Vec<Finding> {
    let mut all: Vec<_> = differences(&status.members)
        .into_iter()
        .chain(health_differences(&status.members))
        .map(|d| {
            let (level, why) = match d.what {
                Setting::Routing => (Level::Warn, "the routing changes only when every member asks for it"),
                Setting::Vips | Setting::ElasticIps | Setting::Tables => {
                    (Level::Fail, "after a move some VIP or table would be left where it was")
                }
                Setting::Timings => {
                    (Level::Warn, "the shortest lease counts; a failover takes as long as the longest")
                }
                Setting::Health => {
                    (Level::Warn, "the VIP may move to a member that does not notice the same fault")
                }
                Setting::Policy => (Level::Warn, "the owner's counts: a move changes what the cluster does"),
            };
            Finding::new(level, "configuration", d.to_string(), why, d.remedy(status.set_up_by_init))
        })
        .collect();
    let versions: BTreeSet<&str> =
        status.members.iter().map(|m| m.version.as_str()).filter(|v| !v.is_empty()).collect();
    let too_old = status.problem_details.iter().filter(|problem| problem.kind() == Kind::TooOld);
    let too_old = findings("configuration", too_old.cloned());
    if !too_old.is_empty() {
        all.extend(too_old);
    } else if versions.len() > 1 {
        let versions: Vec<_> = versions.into_iter().collect();
        all.push(Finding::new(
            Level::Warn,
            "configuration",
            format!("the members run different versions: {}", versions.join(", ")),
            "an upgrade stopped half way",
            "upgrade the rest, one member after the other, the owner last",
        ));
    }
    let cut = Names::of(status.members.iter().filter(|m| m.settings_cut).map(|m| &m.name));
    if status.members.iter().any(|m| m.settings_cut) {
        all.push(Finding::new(
            Level::Warn,
            "configuration",
            format!("the VIPs, route tables and [health] of {cut} were not compared, because they do not fit into a report"),
            "a difference in them would go unnoticed",
            "compare the members' vipd.toml by hand, or select the route tables with aws.route_table_tag",
        ));
    }
    if all.is_empty() {
        all.push(Finding::ok(
            "configuration",
            "VIPs, route tables, timings, policy and versions are the same",
        ));
    }
    all
}
