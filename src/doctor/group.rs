//! Checks the group as a whole: whether another member can take over, and whether the members' settings agree.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::{Finding, Level};
use crate::model::route::create_command;
use crate::proto;
use crate::rpc::config_drift::{Setting, differences};
use crate::rpc::status::clients::Clients;
use crate::rpc::status::relay as moves;
use crate::rpc::status::routes::{in_words, is_zonal};
use crate::rpc::words::RouteState;

/// All findings about the group. `answered` names the members that have examined themselves.
pub fn judge(status: &proto::Status, answered: &BTreeSet<String>) -> Vec<Finding> {
    if voters(status).is_empty() {
        return vec![outside()];
    }
    let mut all = Vec::new();
    all.extend(standing(status));
    all.push(majority(status));
    all.push(targets(status));
    all.extend(status.members.iter().filter_map(lingering));
    all.extend(silent(status, answered));
    all.extend(zones(status));
    all.extend(routes(status));
    all.extend(agree(status));
    all.extend(relay(status));
    all
}

/// Whether planned moves keep the open connections. If not, clients also wait for EC2 in each move.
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
        return Some(Finding::ok(check, "planned moves keep the open connections".to_owned()));
    }
    Some(Finding::new(
        Level::Warn,
        check,
        format!("planned moves reset the open connections, to {}", lost.join("; to ")),
        "clients have to connect again after a switchover, and wait until EC2 has changed the routes",
        "do what is named for each member, and open the peer port for UDP between the members; an outbound firewall also has \
         to allow the interface vipdPORT; relay.limit_s = 0 in every file switches this off",
    ))
}

/// The finding for a member that belongs to no group yet.
pub fn none(waits: &str) -> Finding {
    Finding::new(
        Level::Fail,
        "group",
        format!("this member belongs to no running group yet: {waits}"),
        "this member neither votes nor takes over; without any group the routes stay as they are",
        "run vipctl status on the others. If a group works there, remove the cause that is named here. Otherwise start vipd on \
         every listed member, with the same [[members]] in every file and the peer ports open. After a change of [[members]]: \
         systemctl restart vipd. Leave out a zone that is down, and add it later (vipctl member add)",
    )
}

/// The finding for a running host that is not a member of any group.
fn outside() -> Finding {
    Finding::new(
        Level::Fail,
        "group",
        "this host is not a member of the group yet",
        "it does not vote and cannot take over",
        "on a host that is a member: vipctl member list. If it shows this host's name and address, this host joins by \
         itself, 10 seconds after its old directory was last heard. If the address differs: vipctl member replace NAME \
         --peer HOST:PORT. If the name is missing: vipctl member add NAME --peer HOST:PORT, then vipctl member promote NAME",
    )
}

/// The finding for a member that does not know where it runs, because IMDS has not answered.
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

/// Whether a majority is left if the owner is lost.
fn majority(status: &proto::Status) -> Finding {
    let check = "quorum";
    let voters = voters(status);
    let reached = voters.iter().filter(|m| m.reachable).count();
    let (n, need) = (voters.len(), voters.len() / 2 + 1);
    if reached > need {
        return Finding::ok(check, format!("{reached} of {n} members answer; {need} are a majority"));
    }
    let mend = if n < 3 && reached == n {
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
            _ => format!("{reached} of {n} members answer, and {need} are a majority"),
        },
        "with the loss of the owner the majority is lost: nobody could take over",
        mend,
    )
}

/// Whether another member could take over, as the leader judges it.
fn targets(status: &proto::Status) -> Finding {
    let check = "targets";
    let others = || status.members.iter().filter(|m| Some(&m.name) != status.owner.as_ref());
    let mend = "see what each one's own findings say; vipctl undrain NAME for one that is drained";
    if others().next().is_some() && others().all(|m| m.unfit.is_none()) {
        return Finding::new(
            Level::Warn,
            check,
            "who could take over is not known: no leader says it, or one of an earlier version",
            "the next failover may go to a member that does not serve, or to none",
            "vipctl status; vipctl doctor again once there is a leader of this version",
        );
    }
    let fit: Vec<&proto::Member> = others().filter(|m| m.unfit.as_deref() == Some("")).collect();
    let names: Vec<&str> = fit.iter().map(|m| m.name.as_str()).collect();
    if fit.is_empty() {
        let why: Vec<_> = others().filter_map(|m| m.unfit.clone()).collect();
        let why = if why.is_empty() { "the group has one member".to_owned() } else { why.join("; ") };
        return Finding::new(
            Level::Fail,
            check,
            format!("nobody is fit to take over: {why}"),
            "the next failover would go to a member that does not serve, or to none",
            mend,
        );
    }
    let unfit = others().filter(|m| !m.witness).filter_map(|m| m.unfit.clone());
    let unfit: Vec<_> = unfit.filter(|why| !why.is_empty()).collect();
    if !unfit.is_empty() {
        return Finding::new(
            Level::Warn,
            check,
            format!("fit to take over: {}; not fit: {}", names.join(", "), unfit.join("; ")),
            "fewer failures are survived than the group was built for",
            mend,
        );
    }
    // Such a member takes over, and leaves the tables that EC2 denies it as they are.
    let denied = |m: &&proto::Member| {
        let right = m.rights.iter().find(|right| !right.allowed)?;
        Some(format!("{} may not change {}: {}", m.name, right.route_table, right.error))
    };
    let denied: Vec<_> = fit.iter().filter_map(denied).collect();
    if !denied.is_empty() {
        return Finding::new(
            Level::Warn,
            check,
            format!("fit to take over: {}; but {}", names.join(", "), denied.join("; ")),
            "after a failover to such a member, the clients of that table or Elastic IP do not reach it",
            "add what is named to the role's policy; vipctl iam-policy prints all of it",
        );
    }
    Finding::ok(check, format!("fit to take over: {}", names.join(", ")))
}

fn lingering(m: &proto::Member) -> Option<Finding> {
    let age = m.learner_for_s?;
    Some(Finding::new(
        Level::Warn,
        "members",
        format!("{} is a learner for {age} s, and no change is under way", m.name),
        "it neither votes nor owns: an add or a replace was not carried to its end",
        format!(
            "vipctl member promote {}, the same replace again, or vipctl member remove {}",
            m.name, m.name
        ),
    ))
}

/// Members that have not examined themselves. The state of their hosts is not known.
fn silent(status: &proto::Status, answered: &BTreeSet<String>) -> Vec<Finding> {
    let silent = status.members.iter().filter(|m| !answered.contains(&m.name));
    let one = |m: &proto::Member| {
        let what = if m.reachable { "does not answer the doctor" } else { "does not answer" };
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
    // With fewer voters, the finding about the quorum says enough.
    if voters.len() < 3 || zones.is_empty() {
        return None;
    }
    let majority = voters.len() / 2 + 1;
    Some(match zones.iter().find(|(_, n)| **n >= majority) {
        None => Finding::ok(check, format!("no zone holds a majority ({} zones)", zones.len())),
        Some((zone, n)) => Finding::new(
            Level::Warn,
            check,
            format!("{n} of {} members are in {zone}", voters.len()),
            "the loss of that zone is the loss of the quorum: the VIP would stay where it is",
            "put one member into each of three zones; a witness will do",
        ),
    })
}

fn standing(status: &proto::Status) -> Vec<Finding> {
    let check = "state";
    let mut all = Vec::new();
    if Clients::of(status).are_served() == Some(false) {
        all.push(Finding::new(
            Level::Fail,
            check,
            "a route of the VIP leads to nobody who serves",
            "its clients get no answer",
            "vipctl status names the cause and the next step in its first line with a !",
        ));
    }
    if !status.has_quorum() {
        all.push(Finding::new(
            Level::Fail,
            check,
            "no quorum acknowledges a leader",
            "nothing is called and nothing moves",
            "vipctl status; bring members back until a majority runs",
        ));
    }
    if status.owner.is_none() {
        all.push(Finding::new(
            Level::Fail,
            check,
            "nobody owns the VIP",
            "the routes point at whoever had them last",
            "vipctl status says why",
        ));
    }
    if let Some(since) = &status.paused_since {
        all.push(Finding::new(
            Level::Warn,
            check,
            format!("paused since {since}"),
            "an unhealthy owner keeps the VIP; a failover from a dead one still happens",
            "vipctl resume",
        ));
    }
    if let Some(w) = &status.waiting {
        all.push(Finding::new(
            Level::Warn,
            check,
            format!("the VIP waits {} s before it goes back to {}: {}", w.left_ms.div_ceil(1000), w.to, w.reason),
            "policy.min_hold_s keeps it from going back and forth; a failover from a dead owner does not wait",
            format!("vipctl transfer-leader --to {} moves it now", w.to),
        ));
    }
    if all.is_empty() {
        let owner = status.owner.as_deref().unwrap_or_default();
        all.push(Finding::ok(check, format!("{}, {owner} owns the VIP", status.state)));
    }
    all
}

/// The routes that do not point at their member, as the leader sees them.
fn routes(status: &proto::Status) -> Vec<Finding> {
    let check = "routes";
    let mut all = Vec::new();
    for vip in &status.vips {
        for route in vip.routes.iter().filter(|r| !r.in_sync) {
            let (table, address) = (&route.route_table, &vip.address);
            // An Elastic IP that is not associated needs no operator.
            let missing = route.state() == RouteState::Missing && vip.allocation.is_none();
            let server = route.member.as_ref().or(status.owner.as_ref());
            let eni = status.members.iter().find(|m| Some(&m.name) == server).map(|m| m.eni.as_str());
            let eni = eni.filter(|eni| !eni.is_empty()).unwrap_or("ENI");
            all.push(Finding::new(
                if missing { Level::Fail } else { Level::Warn },
                check,
                format!(
                    "{} points at {} ({})",
                    in_words(vip, route),
                    route.target.as_deref().unwrap_or("nothing"),
                    route.state
                ),
                if missing {
                    "that table's subnets do not reach the VIP, and a failover does not change that"
                        .to_owned()
                } else if route.error.is_empty() && (vip.allocation.is_some() || is_zonal(status)) {
                    format!(
                        "its clients reach another member than {}, or none",
                        server.map_or("its server", String::as_str)
                    )
                } else if route.error.is_empty() {
                    "that table's subnets reach another member than the owner, or none".to_owned()
                } else {
                    route.error.clone()
                },
                if missing {
                    format!("{}; or aws.create_missing = true", create_command(table, address, eni))
                } else {
                    "vipctl routes; the owner corrects it as soon as EC2 allows".to_owned()
                },
            ));
        }
    }
    let n: usize = status.vips.iter().map(|v| v.routes.len()).sum();
    if n == 0 {
        all.push(Finding::new(
            Level::Fail,
            check,
            "no route is managed",
            "the VIP cannot move",
            "check aws.route_tables and aws.route_table_tag",
        ));
    } else if all.is_empty() {
        let server = if is_zonal(status) { "the members to which they are assigned" } else { "the owner" };
        all.push(Finding::ok(check, format!("all {n} point at {server}")));
    }
    all.extend(crossings(status));
    all
}

/// With zonal routing, the tables whose clients cross zones. Every overlay address has the same tables.
fn crossings(status: &proto::Status) -> Vec<Finding> {
    let check = "zonal-routing";
    let Some(vip) = status.vips.first().filter(|vip| vip.allocation.is_none() && is_zonal(status)) else {
        return Vec::new();
    };
    let crossing = |route: &proto::Route| {
        let (table, why, member) =
            (&route.route_table, route.crosses_zones.as_ref()?, route.member.as_ref()?);
        let mend = match &route.zone {
            Some(zone) => format!("bring a member in {zone} into service; vipctl status shows what keeps it"),
            None => {
                format!("give each zone its own route table, or name the zone of {table} in aws.table_zones")
            }
        };
        let finding = if route.in_sync {
            format!("{table} leads to {member}, so its clients cross zones: {why}")
        } else {
            format!("{table} has yet to move to {member} in another zone: {why}")
        };
        Some(Finding::new(
            Level::Warn,
            check,
            finding,
            "that traffic is billed, and these clients depend on another zone",
            mend,
        ))
    };
    let all: Vec<Finding> = vip.routes.iter().filter_map(crossing).collect();
    if all.is_empty() {
        vec![Finding::ok(check, "every table with subnets leads to a member in its own zone")]
    } else {
        all
    }
}

/// Settings that must be equal on all members (FAULTS 62).
fn agree(status: &proto::Status) -> Vec<Finding> {
    let mut all: Vec<_> = differences(&status.members)
        .into_iter()
        .map(|d| {
            let (level, why) = match d.what {
                Setting::Routing => (Level::Warn, "the routing changes only when every member asks for it"),
                Setting::Vips | Setting::ElasticIps | Setting::Tables => {
                    (Level::Fail, "after a move some VIP or table would be left where it was")
                }
                Setting::Timings => {
                    (Level::Warn, "the shortest lease counts; a failover takes as long as the longest")
                }
                Setting::Policy => (Level::Warn, "the owner's counts: a move changes what the group does"),
            };
            Finding::new(
                level,
                "configuration",
                d.to_string(),
                why,
                "make the files of all members alike; then systemctl reload or restart vipd, the owner last",
            )
        })
        .collect();
    let versions: BTreeSet<&str> =
        status.members.iter().map(|m| m.version.as_str()).filter(|v| !v.is_empty()).collect();
    if versions.len() > 1 {
        let versions: Vec<_> = versions.into_iter().collect();
        all.push(Finding::new(
            Level::Warn,
            "configuration",
            format!("the members run different versions: {}", versions.join(", ")),
            "an upgrade stopped half way",
            "upgrade the rest, one member after the other, the owner last",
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
