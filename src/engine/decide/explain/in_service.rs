//! Whether this member is in service: it votes, has caught up with the leader, and can serve everything declared.
//!
//! A rolling upgrade or replacement waits for this state before it moves on to the next host. Until then the cluster
//! cannot afford to lose another member.

use crate::decide::{Engine, RaftRole};
use vipd_model::Health;

impl Engine {
    /// Returns why this member is not in service, or `None` if it is in service. The text is meant to be printed after
    /// the prefix `NAME: `.
    ///
    /// A drained member is in service, because it could take the VIP over as soon as an operator undrains it.
    pub fn why_not_in_service(&self, hears_quorum: bool, is_quarantined: bool) -> Option<String> {
        self.why_cannot_vote(hears_quorum, is_quarantined).or_else(|| self.why_cannot_serve())
    }

    fn why_cannot_vote(&self, hears_quorum: bool, is_quarantined: bool) -> Option<String> {
        let votes = |voters: &std::collections::BTreeSet<_>| voters.contains(&self.settings.my_incarnation);
        if self.raft.removal_index.is_some() {
            Some("the cluster has removed it".to_owned())
        } else if self.raft.voter_sets.is_empty() || !self.raft.voter_sets.iter().all(votes) {
            // The incarnation has to match, not only the name: the cluster may still have a voter of this name
            // whose data directory is gone.
            Some("it does not vote yet".to_owned())
        } else if !hears_quorum {
            Some("it has no contact with a majority".to_owned())
        } else if let Some(problem) = self.disk.problem() {
            Some(problem.to_string())
        } else if is_quarantined {
            Some("it has just started, and votes in a moment".to_owned())
        } else {
            self.why_log_lags()
        }
    }

    /// Why this member has not caught up with the log; `None` if it has. The lag is measured against the leader's
    /// report, because the local log does not show which entries are missing.
    fn why_log_lags(&self) -> Option<String> {
        if self.raft.role == RaftRole::Leader {
            return None;
        }
        let Some(leader) = self.raft.leader_name().and_then(|name| self.peers.get(name)) else {
            return Some("it has not heard yet how long the owner's log is".to_owned());
        };
        let lag = leader.applied.saturating_sub(self.applied);
        (lag > crate::decide::choice::eligible::objections::MAX_LOG_LAG)
            .then(|| format!("it lags {lag} log entries"))
    }

    fn why_cannot_serve(&self) -> Option<String> {
        if self.is_witness(&self.settings.me) {
            return None;
        }
        if self.health_summary.are_rows_unread
            && let Some(why) = &self.health_summary.blind_check
        {
            return Some(format!("a health check cannot look at HAProxy: {why}"));
        }
        if let Some(why) = self.why_awaiting_first_checks() {
            return Some(why);
        }
        // A lost part can make the member unhealthy too, but only this reason says how to retire the part.
        if !self.health().is_unhealthy()
            && let Some(why) = self.describe_lost_part()
        {
            return Some(why);
        }
        match self.effective_health() {
            Health::Unhealthy(why) => return Some(format!("it is unhealthy: {why}")),
            Health::Unknown(why) | Health::Absent(why) => {
                return Some(format!("its health is not known: {why}"));
            }
            Health::Healthy | Health::NotChecked => {}
        }
        // The member turns unhealthy only after a wait, which a rollout must not overtake.
        if self.proxy_shortfall.has_begun() {
            return Some(format!("it serves less than another member: {}", self.why_proxies_fail()));
        }
        if let Some(frontend) = self.broken_by_reload() {
            return Some(format!(
                "its frontend {frontend} worked before HAProxy's last reload, and now fails most requests"
            ));
        }
        if let Some(why) = self.ineligible_apart_from_drain() {
            return Some(format!("it is not allowed to become the owner: {why}"));
        }
        if let Some(unseen) = self.declared.iter().find(|entry| entry.is_expected && !entry.state.works()) {
            return Some(format!("it has not seen {unseen} work yet"));
        }
        // A drain of the next host would be refused meanwhile.
        if let Some(port) = self.port_reachability.unjudged_port() {
            return Some(format!("the other members have not reached its port {port} yet"));
        }
        match (self.why_cut_off_from_ec2(), self.ec2_failure()) {
            (Some(why), _) => Some(format!("it does not reach EC2: {why}")),
            (None, Some(why)) => Some(format!("EC2 answers it only with errors: {why}")),
            (None, None) => {
                self.last_reached_ec2().is_none().then(|| "EC2 has not answered it yet".to_owned())
            }
        }
    }

    fn describe_lost_part(&self) -> Option<String> {
        let lost = self.declared.lost().next()?;
        Some(format!(
            "it lacks {lost}, which the cluster used to serve; if that is intended, {}",
            lost.part.how_to_retire()
        ))
    }
}
