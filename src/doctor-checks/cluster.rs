//! Reports on the cluster as a whole: the problems of `status`, and whether the cluster would tolerate another failure.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::{DoctorFinding, FindingLevel};
use super::problems;
use vipd_api::config_drift::{MustMatchSetting, differences, health_differences};
use vipd_api::problem::{NameList, ProblemKind};
use vipd_api::proto;
use vipd_api::relay;
use vipd_api::routes::{crossing, is_zonal};
use vipd_model::cut;

/// The length to which the reason is cut why a member is not fit. Its problem has the whole reason.
const UNFIT_MAX: usize = 160;

/// `examined` lists the members that have returned their own findings.
pub fn judge(status: &proto::Status, examined: &BTreeSet<String>) -> Vec<proto::Finding> {
    if voters(status).is_empty() {
        return vec![outside().of("")];
    }
    // `settings` and `majority` say more than these two kinds.
    let mut listed: Vec<_> = status.problem_details.iter().collect();
    listed.retain(|problem| !matches!(problem.kind(), ProblemKind::SettingsDiffer | ProblemKind::SmallGroup));
    // `status` expects a table without a zone to cross zones.
    let without_zone = crossing(status, |route| route.zone.is_none());
    let listed = listed.into_iter().chain(&without_zone);
    let mut all: Vec<_> = listed.flat_map(|problem| problems::findings(status, problem, examined)).collect();
    let mut own = vec![majority(status), targets(status)];
    own.extend(status.members.iter().filter(|m| m.reachable && !examined.contains(&m.name)).map(unexamined));
    own.extend(zones(status).into_iter().chain(settings(status)));
    all.extend(own.into_iter().map(|finding| finding.of("")));
    for (check, text) in passed(status) {
        if !all.iter().any(|found| found.check == check) {
            all.push(DoctorFinding::ok(check, text).of(""));
        }
    }
    all
}

/// What each check says if it has found no problem.
fn passed(status: &proto::Status) -> Vec<(&'static str, String)> {
    let owner = status.owner.as_deref();
    let routes: usize = status.vips.iter().map(|vip| vip.routes.len()).sum();
    let assignee = if is_zonal(status) { "the members to which they are assigned" } else { "the owner" };
    let mut all = vec![
        ("routes", format!("all {routes} point to {assignee}")),
        ("configuration", "VIPs, route tables, timings, policy and versions are the same".to_owned()),
    ];
    all.extend(owner.map(|owner| ("state", format!("{}, {owner} owns the VIP", status.state))));
    if is_zonal(status) && status.vips.first().is_some_and(|vip| vip.allocation.is_none()) {
        all.push(("zonal-routing", "every table with subnets points to a member in its own zone".to_owned()));
    }
    if relay::targets(&status.members).next().is_some() {
        let text = if relay::has_relay(&status.members, owner) {
            "the tunnel works from the owner to every member; only vipctl drill shows whether the security groups let open \
             connections survive a move"
        } else {
            "planned moves reset the open connections: relay.limit_s is 0"
        };
        all.push(("relay", text.to_owned()));
    }
    all
}

/// The finding for a member that belongs to no cluster yet.
pub fn none(waits: &str) -> DoctorFinding {
    DoctorFinding::new(
        FindingLevel::Fail,
        "group",
        format!("this member belongs to no running cluster yet: {waits}"),
        "this member neither votes nor takes over; without any cluster the routes stay as they are",
        "run vipctl status on the others. If a cluster works there, remove the cause that is named here. Otherwise start vipd on \
         every listed member, with the same [[members]] in every file and the peer ports open. After a change of [[members]]: \
         systemctl restart vipd. Leave out a zone that is down, and add it later (vipctl member add)",
    )
}

/// The finding for a running host that is not a member of any cluster.
fn outside() -> DoctorFinding {
    DoctorFinding::new(
        FindingLevel::Fail,
        "group",
        "this host is not a member of the cluster yet",
        "it does not vote and cannot take over",
        "on a host that is a member: vipctl member list. If it shows this host's name and address, this host joins by \
         itself, 10 seconds after its old directory was last heard. If the address differs: vipctl member replace NAME \
         --peer HOST:PORT. If the name is missing: vipctl member add NAME --peer HOST:PORT, then vipctl member promote NAME",
    )
}

/// Reports that the member's region and network interface are unknown, because IMDS has not responded.
pub fn nowhere(waits: &str) -> DoctorFinding {
    DoctorFinding::new(
        FindingLevel::Fail,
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
fn majority(status: &proto::Status) -> DoctorFinding {
    let check = "quorum";
    let voters = voters(status);
    let reached = voters.iter().filter(|m| m.reachable).count();
    let n = voters.len();
    let need = voters.len() / 2 + 1;
    if reached > need {
        return DoctorFinding::ok(check, format!("{reached} of {n} members answer; {need} are a majority"));
    }
    let mend = if n < 3 && reached == n && status.set_up_by_init {
        "add members until there are three, a witness will do: vipctl init ADDRESS, and then apply.sh"
    } else if n < 3 && reached == n {
        "add a third member, a witness will do: start vipd there, then vipctl member add NAME --peer HOST:PORT and vipctl \
         member promote NAME"
    } else {
        "bring back the members that do not answer: systemctl status vipd there"
    };
    DoctorFinding::new(
        FindingLevel::Fail,
        check,
        match n {
            1 => "one member only".to_owned(),
            2 => "two members only: a majority of two is two".to_owned(),
            _ if reached < need => {
                format!("only {reached} of {n} members answer, and a majority needs {need}")
            }
            _ => {
                let silent = NameList::of(voters.iter().filter(|m| !m.reachable).map(|m| &m.name));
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

/// Checks that the owner considers at least one other member fit to take over.
fn targets(status: &proto::Status) -> DoctorFinding {
    let check = "targets";
    let mend = "see each member's own findings; vipctl undrain NAME for one that is drained";
    let why = "the next failover would go to a member that does not serve, or to none";
    let Some(owner) = &status.owner else {
        return DoctorFinding::new(
            FindingLevel::Fail,
            "state",
            "nobody owns the VIP",
            "the routes stay as they are",
            "vipctl status says why",
        );
    };
    let others: Vec<_> = status.members.iter().filter(|m| m.name != *owner).collect();
    if !others.is_empty() && others.iter().all(|m| m.unfit.is_none()) {
        return DoctorFinding::new(
            FindingLevel::Warn,
            check,
            format!("who could take over is not known without {owner}"),
            why,
            mend,
        );
    }
    let fit: Vec<_> =
        others.iter().filter(|m| m.unfit.as_deref() == Some("")).map(|m| m.name.as_str()).collect();
    let fit = fit.join(", ");
    if fit.is_empty() {
        let reasons: Vec<_> = others.iter().filter_map(|m| Some(cut(m.unfit.as_ref()?, UNFIT_MAX))).collect();
        let reasons = reasons.join("; ");
        let reasons = if others.is_empty() { "the cluster has one member" } else { &reasons };
        return DoctorFinding::new(
            FindingLevel::Fail,
            check,
            format!("nobody is fit to take over: {reasons}"),
            why,
            mend,
        );
    }
    let drained: Vec<_> = others.iter().filter(|m| m.drained).map(|m| &m.name).collect();
    if drained.is_empty() {
        return DoctorFinding::ok(check, format!("fit to take over: {fit}"));
    }
    let found = format!("fit to take over: {fit}; drained: {}", NameList::of(drained));
    DoctorFinding::new(
        FindingLevel::Warn,
        check,
        found,
        "the cluster tolerates fewer failures than it was built for",
        "when the work on a drained member is done, run vipctl undrain with its name",
    )
}

fn unexamined(member: &proto::Member) -> DoctorFinding {
    let mend = format!("on {}: systemctl status vipd; vipctl doctor; vipctl --version", member.name);
    let found = format!("{} does not answer the doctor", member.name);
    DoctorFinding::new(FindingLevel::Warn, "reach", found, "what is wrong with it is not known", mend)
}

fn zones(status: &proto::Status) -> Option<DoctorFinding> {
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
        None => DoctorFinding::ok(
            check,
            format!("the majority survives the loss of any zone ({} zones)", zones.len()),
        ),
        Some((zone, n)) => DoctorFinding::new(
            FindingLevel::Warn,
            check,
            format!("{n} of {} members are in {zone}", voters.len()),
            "the loss of that zone is the loss of the majority: the VIP would stay where it is",
            "put one member into each of three zones; a witness will do",
        ),
    })
}

/// Compares the settings that must be equal on all members (FAULTS 62).
fn settings(status: &proto::Status) -> Vec<DoctorFinding> {
    let mut all: Vec<_> = differences(&status.members)
        .into_iter()
        .chain(health_differences(&status.members))
        .map(|d| {
            let (level, why) = match d.what {
                MustMatchSetting::Routing => {
                    (FindingLevel::Warn, "the routing changes only when every member asks for it")
                }
                MustMatchSetting::Vips | MustMatchSetting::ElasticIps | MustMatchSetting::Tables => {
                    (FindingLevel::Fail, "after a move some VIP or table would be left where it was")
                }
                MustMatchSetting::Timings => {
                    (FindingLevel::Warn, "the shortest lease counts; a failover takes as long as the longest")
                }
                MustMatchSetting::Health => {
                    (FindingLevel::Warn, "the VIP may move to a member that does not notice the same fault")
                }
                MustMatchSetting::Policy => {
                    (FindingLevel::Warn, "the owner's counts: a move changes what the cluster does")
                }
            };
            DoctorFinding::new(level, "configuration", d.to_string(), why, d.remedy(status.set_up_by_init))
        })
        .collect();
    let versions: BTreeSet<&str> =
        status.members.iter().map(|m| m.version.as_str()).filter(|v| !v.is_empty()).collect();
    if versions.len() > 1
        && !status.problem_details.iter().any(|problem| problem.kind() == ProblemKind::TooOld)
    {
        let versions: Vec<_> = versions.into_iter().collect();
        all.push(DoctorFinding::new(
            FindingLevel::Warn,
            "configuration",
            format!("the members run different versions: {}", versions.join(", ")),
            "an upgrade stopped half way",
            "upgrade the rest, one member after the other, the owner last",
        ));
    }
    let cut = NameList::of(status.members.iter().filter(|m| m.settings_cut).map(|m| &m.name));
    if status.members.iter().any(|m| m.settings_cut) {
        all.push(DoctorFinding::new(
            FindingLevel::Warn,
            "configuration",
            format!("the VIPs, route tables and [health] of {cut} were not compared, because they do not fit into a report"),
            "a difference in them would go unnoticed",
            "compare the members' vipd.toml by hand, or select the route tables with aws.route_table_tag",
        ));
    }
    all
}
