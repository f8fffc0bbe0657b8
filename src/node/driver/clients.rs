//! Watches what the clients get, for the journal and the timeline.

use std::time::Duration;

use super::Driver;
use crate::rpc::status::Judgement;
use crate::timeline::{Failure, Sight};
use vipd_api::proto::Problem;
use vipd_api::verdict::Verdict;
use vipd_cloud::Cloud;
use vipd_datapath::Interface;
use vipd_engine::decide::{Now, Role};
use vipd_model::Time;
use vipd_runtime::clock;

/// How often the clients are judged while all is well.
const CALM_INTERVAL: Duration = Duration::from_secs(1);

/// The interval during a move or an outage. A follower checks this often whether it has to judge.
const QUICK_INTERVAL: Duration = Duration::from_millis(200);

/// An older silence of a member says nothing about the beginning of an outage, because HAProxy serves without vipd.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// HAProxy's counters are read once a second, so they show a failure this late on average.
const READING_LAG: Duration = Duration::from_millis(500);

impl<C: Cloud, N: Interface> Driver<C, N> {
    pub(super) fn watch_clients(&mut self, now: Time) {
        if now < self.clients_due {
            return;
        }
        let has_majority = self.view().has_quorum();
        let is_leader = self.engine.raft().role == Role::Leader;
        let judges = is_leader || !has_majority;
        let judgement = judges.then(|| self.view().judgement());
        self.log_verdict(now, judgement.as_ref().map(|judgement| judgement.verdict));
        let failure = judgement.and_then(|judgement| self.failure(now, judgement));
        let is_calm = judges && failure.is_none() && self.engine.ledger().is_in_sync();
        self.clients_due = now + if is_calm { CALM_INTERVAL } else { QUICK_INTERVAL };
        let sight = Sight { has_majority, is_leader, failure };
        self.outages.observe(Now { time: now, wall: clock::wall() }, sight, &self.adapters.timeline);
    }

    fn failure(&self, now: Time, Judgement { verdict, outage }: Judgement) -> Option<Failure> {
        let problem = outage.filter(|_| verdict > Verdict::Unknown)?;
        let own_failures = if self.engine.is_assignee() { self.engine.requests_fail_since() } else { None };
        let own_failures = own_failures.map(|reading| reading.before(READING_LAG));
        let first_sign = own_failures.into_iter().chain(self.last_news(now, &problem)).min().unwrap_or(now);
        Some(Failure { verdict, problem, first_sign })
    }

    /// When the other member that has `problem` was last heard. It has either reported the problem then, or fallen silent.
    fn last_news(&self, now: Time, problem: &Problem) -> Option<Time> {
        let member = problem.members.first()?.parse().ok()?;
        let report = self.heard.get(&member).map(|(at, _)| *at);
        let last = report.or(self.exits.get(&member).map(|exit| exit.at))?;
        // A lost leader's last heartbeat is more exact than its last report.
        let last = last.max(self.adapters.consensus.heard().unwrap_or(last));
        (now.since(last) < SILENCE_MAX).then_some(last)
    }
}
