//! The lines of `status` that begin with `!`: what is wrong, and what to do about it.

use super::routes::in_words;
use super::{DENIAL_MAX, View, read_disk};
use crate::clock;
use crate::config::OnQuorumLoss;
use crate::model::{DiskProblem, Name, WallMs, cut, truncate};
use crate::proto;
use crate::rpc::config_drift::differences;
use crate::rpc::words::{HealthState, RouteState};
use crate::tls::Lifetime;

impl View<'_> {
    /// Says why this member is not part of a working group, if it is not.
    pub(super) fn standing(&self, members: &[proto::Member]) -> Option<String> {
        if let Some(at) = self.engine.raft().removed {
            return Some(format!(
                "the group has removed {} (log entry {at}): it neither votes nor owns; stop vipd here: systemctl \
                 disable --now vipd",
                self.config.member
            ));
        }
        if self.is_outside() {
            return Some(self.outside());
        }
        (!self.has_quorum()).then(|| self.no_quorum(members))
    }

    fn no_quorum(&self, members: &[proto::Member]) -> String {
        let names = |are_reporting: bool| {
            let chosen = members.iter().filter(|m| self.reports(&m.name) == are_reporting);
            chosen.map(|m| m.name.as_str()).collect::<Vec<_>>().join(" and ")
        };
        let next = if self.is_majority(|name| self.reports(name.as_str())) {
            let cause = members.iter().find_map(|m| self.too_far(m).or_else(|| self.vote_blocked(m)));
            let cause = cause.unwrap_or_else(|| "vipctl doctor says what is in the way".to_owned());
            format!("a majority is running ({}), so keep this group; {cause}", names(true))
        } else {
            format!(
                "run vipctl status on {}: if a group works there, only {} is cut off; otherwise start vipd there, or, if \
                 those hosts are lost for good, found a new group (RECOVERY.md, \"A majority is lost for good\")",
                names(false),
                self.config.member
            )
        };
        let address = match self.config.policy.on_quorum_loss {
            OnQuorumLoss::Hold => "nothing is removed",
            OnQuorumLoss::Release => "an owner removes the VIP (policy.on_quorum_loss)",
        };
        format!("no quorum acknowledges a leader: nothing is called, and {address}; {next}")
    }

    /// What is wrong, the worst first: what keeps clients from the VIP now, then what the next failover would meet.
    pub(super) fn problems(&self, members: &[proto::Member], vips: &[proto::VipRoutes]) -> Vec<String> {
        let owner = self.engine.ledger().owner().map(Name::as_str);
        let (unread, wrong) = self.routes_out_of_sync(vips);
        let mut problems = self.routing_problems();
        problems.extend(wrong);
        if let Some(why) = self.engine.nobody_may_own() {
            problems.push(format!("no member may own, so the last claim stands: {}", truncate(&why)));
        }
        let (owners, others): (Vec<_>, Vec<_>) = members.iter().partition(|m| Some(m.name.as_str()) == owner);
        problems.extend(owners.into_iter().chain(others).filter_map(|m| self.trouble(m)));
        problems.extend(members.iter().filter_map(limited_haproxy));
        problems.extend(members.iter().filter_map(|m| self.sick_disk(m)));
        for (route, times) in self.engine.contended() {
            let action = if route.is_elastic() { "AssociateAddress" } else { "ReplaceRoute" };
            problems.push(format!(
                "{route} was changed by someone else {times} times within a minute: vipd corrects it less and \
                 less often; CloudTrail names who, a few minutes later: aws cloudtrail lookup-events --start-time $(date -ud \
                 '-20 min' +%FT%TZ) --lookup-attributes AttributeKey=EventName,AttributeValue={action} --query \
                 \"Events[? ! contains(CloudTrailEvent, ' vipd/')].CloudTrailEvent\""
            ));
        }
        problems.extend(differences(members).iter().map(|d| format!("{d}; {}", d.remedy())));
        problems.extend(unread);
        problems
    }

    /// The routes that have not been read, and those that are missing or lead elsewhere.
    fn routes_out_of_sync(&self, vips: &[proto::VipRoutes]) -> (Vec<String>, Vec<String>) {
        if vips.iter().all(|v| v.routes.is_empty()) {
            let why =
                self.engine.read_error().unwrap_or("no route table was found: check aws.route_table_tag");
            return (vec![], vec![format!("no route is managed: {why}")]);
        }
        let said = |vip: &proto::VipRoutes, route: &proto::Route| {
            let why = if route.error.is_empty() { String::new() } else { format!(": {}", route.error) };
            let target = route.target.as_deref().unwrap_or("nothing");
            format!("{} points at {target} ({}){why}", in_words(vip, route), route.state)
        };
        let routes = vips.iter().flat_map(|vip| vip.routes.iter().map(move |route| (vip, route)));
        let (unread, wrong): (Vec<_>, Vec<_>) = routes
            .filter(|(_, route)| !route.in_sync)
            .partition(|(_, route)| route.state() == RouteState::Unknown);
        let all = |routes: Vec<(&proto::VipRoutes, &proto::Route)>| {
            routes.into_iter().map(|(vip, route)| said(vip, route)).collect()
        };
        (all(unread), all(wrong))
    }

    /// What is wrong with a member, and what to do there.
    fn trouble(&self, m: &proto::Member) -> Option<String> {
        let may_not_own = || format!("{} may not own: {}", m.name, cut(&m.not_eligible, DENIAL_MAX));
        if !m.reachable && self.is_outside() {
            return None;
        }
        if !m.reachable
            && let Some(problem) = self.wrong_address(m)
        {
            return Some(problem);
        }
        if !m.reachable && self.reports(&m.name) {
            if !m.not_eligible.is_empty() {
                return Some(may_not_own());
            }
            return Some(self.not_acknowledging(m));
        }
        if !m.reachable && !self.has_quorum() {
            // Do not advise replacing the host. This member may be the one that is cut off, and a replaced host loses
            // its vote.
            return Some(format!(
                "{} does not answer; leave it as it is if its vipctl status shows a group",
                m.name
            ));
        }
        if !m.reachable {
            return Some(format!(
                "{0} does not answer: systemctl restart vipd there. If the host is lost, a new one at the same address joins \
                 by itself; at another address: vipctl member replace {0} --peer HOST:PORT",
                m.name
            ));
        }
        if m.health() != HealthState::Healthy && !m.witness {
            let reason = truncate(&m.health_reason);
            let look = if m.haproxy_blamed { "; systemctl status haproxy there says more" } else { "" };
            return Some(format!("{} is {}: {reason}{look}", m.name, truncate(&m.health)));
        }
        if !m.not_eligible.is_empty() && !m.witness {
            return Some(may_not_own());
        }
        if !m.cloud_error.is_empty() {
            return Some(format!("{} does not reach EC2: {}", m.name, cut(&m.cloud_error, DENIAL_MAX)));
        }
        let denied = m.rights.iter().find(|right| !right.allowed)?;
        Some(format!("{} owns only where no other can: {}", m.name, cut(&denied.error, DENIAL_MAX)))
    }
    /// Names a member whose reports arrive although it acknowledges nothing, with the most likely cause.
    fn not_acknowledging(&self, m: &proto::Member) -> String {
        // A member that answers this member's reports has an open peer port.
        let next = match m.round_trip_ms {
            None => open_port(&m.peer),
            Some(round_trip) => self.vote_blocked(m).or_else(|| self.too_far(m)).unwrap_or_else(|| {
                format!(
                    "its peer port answers within {round_trip:.0} ms; look for lost packets, and for a host that is \
                     short of CPU (journalctl -u vipd there)"
                )
            }),
        };
        format!(
            "{} reports, but acknowledges nothing that the leader sends, so that it does not count for the quorum: {next}",
            m.name
        )
    }

    /// The problem of a member's disk. The last report of a silent member says nothing about the present.
    fn disk_problem(&self, m: &proto::Member) -> Option<DiskProblem> {
        read_disk(m)?.problem().filter(|_| self.reports(&m.name))
    }

    fn sick_disk(&self, m: &proto::Member) -> Option<String> {
        let problem = self.disk_problem(m)?;
        Some(format!("{} endangers the next failover: {problem}; {}", m.name, disk_remedy(problem)))
    }

    /// Names a disk that delays a member's votes and acknowledgements. A full one does not.
    fn vote_blocked(&self, m: &proto::Member) -> Option<String> {
        let problem = self.disk_problem(m).filter(|problem| !matches!(problem, DiskProblem::Full(_)))?;
        Some(format!("look at {}, because {problem}", m.name))
    }

    /// openraft waits one heartbeat for the answer to an append. A slower member acknowledges nothing, so it forms no
    /// quorum with this one.
    pub(super) fn too_far(&self, m: &proto::Member) -> Option<String> {
        let (round_trip, waits) =
            (m.round_trip_least_ms?, self.config.timing.heartbeat.as_secs_f64() * 1000.0);
        (round_trip >= waits).then(|| {
            format!(
                "a round trip from {} to {} takes {round_trip:.0} ms, and the timings wait {waits:.0} ms for an \
                 answer: repair the network, or raise raft.heartbeat_ms and raft.election_ms above it",
                self.config.member, m.name
            )
        })
    }

    /// Says that this host is not a member yet, and how it can become one.
    fn outside(&self) -> String {
        if self.not_taken_in.is_empty() {
            return format!(
                "{0} is not a member of the group yet, and no leader has answered it: vipctl status on another member says \
                 whether there is one, and vipctl member add {0} --peer HOST:PORT there takes this host in",
                self.config.member
            );
        }
        format!("{}; until then this host is not a member", self.not_taken_in)
    }
}

/// The next step for a peer port that the leader does not reach.
pub(super) fn open_port(peer: &str) -> String {
    let (host, port) = peer.rsplit_once(':').unwrap_or((peer, ""));
    let host = host.trim_start_matches('[').trim_end_matches(']');
    format!(
        "open its peer port {peer} to the other members (nc -zv {host} {port} from another member shows whether it is)"
    )
}

/// The next step for a sick disk.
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

/// Whether a problem says what to type.
pub(super) fn names_a_command(problem: &str) -> bool {
    [
        "vipctl ",
        "systemctl ",
        "aws ec2 ",
        "aws cloudtrail ",
        "nc ",
        "ip address ",
        "journalctl ",
        "iostat ",
        "df ",
        "getent ",
    ]
    .iter()
    .any(|tool| problem.contains(tool))
}

/// Says that the VIP will move, and what it waits for.
pub(super) fn held(w: &proto::Waiting, me: &Name) -> String {
    let left = w.left_ms.div_ceil(1000);
    format!(
        "the VIP waits {left} s on {me} (policy.min_hold_s) before it goes back to {}: {}; vipctl transfer-leader --to {} \
         moves it now",
        w.to,
        truncate(&w.reason),
        w.to
    )
}

/// Names a member that an unfinished change has left as a learner.
pub(super) fn lingers(m: &proto::Member) -> Option<String> {
    let age = m.learner_for_s?;
    Some(format!(
        "{} is a learner for {age} s, and no change is under way: vipctl member promote {}, or vipctl member remove {}",
        m.name, m.name, m.name
    ))
}

/// Problems with a member's file. The member goes on with its old configuration.
pub(super) fn of_its_file(m: &proto::Member) -> Vec<String> {
    let mut said = Vec::new();
    if !m.config_refused.is_empty() {
        said.push(format!(
            "{} goes on with its old configuration: {}; correct the file there, then systemctl reload vipd",
            m.name,
            truncate(&m.config_refused)
        ));
    }
    if !m.restart_for.is_empty() {
        said.push(format!(
            "{}: what its file says of {} takes a restart: systemctl restart vipd there, on the owner last",
            m.name,
            truncate(&m.restart_for.join(", "))
        ));
    }
    said
}

/// Warns of a certificate that expires soon, relative to its lifetime.
pub(super) fn expiry(m: &proto::Member) -> Option<String> {
    let at = |text: &str| {
        let ms = text.parse::<jiff::Timestamp>().ok()?.as_millisecond();
        u64::try_from(ms).ok().map(WallMs)
    };
    let until = at(m.certificate_expires.as_deref()?)?;
    // Earlier versions do not report the start of the validity, so their certificates count as long-lived.
    let from = m.certificate_from.as_deref().and_then(at).unwrap_or(WallMs(0));
    let (lifetime, now) = (Lifetime { from, until }, clock::wall());
    lifetime.warning(now).map(|_| lifetime.renewal(&m.name, now))
}

/// What keeps clients from an HAProxy that counts as healthy.
fn limited_haproxy(m: &proto::Member) -> Option<String> {
    if !m.reachable || m.health() != HealthState::Healthy {
        None
    } else if m.all_proxies_down {
        let why = truncate(&m.proxies_down_reason);
        Some(format!(
            "HAProxy on {} runs, but cannot serve: {why}; its log says more. If that is intended, set health.haproxy_serving = false",
            m.name
        ))
    } else if !m.haproxy_busy.is_empty() {
        Some(format!(
            "HAProxy on {} is busy, so new clients wait: {}; a move of the VIP would not help, so raise the limit in \
             haproxy.cfg",
            m.name,
            truncate(&m.haproxy_busy)
        ))
    } else {
        None
    }
}
