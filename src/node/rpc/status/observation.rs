//! What the timeline learns from one look at the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::clients::{JudgedRoute, JudgedRouteTarget};
use super::members::ObservedMember;
use super::{ServiceVerdictDetails, StatusInputs};
use crate::timeline::{MemberAbsence, RouteShare};
use vipd_api::problem::NameList;
use vipd_api::proto::Problem;
use vipd_api::verdict::Verdict;
use vipd_model::Name;

pub(crate) struct ClusterObservation {
    pub verdict: Verdict,
    /// Why clients fail, with the cause first.
    pub cause: Option<String>,
    /// The members at which they fail.
    pub failing_members: BTreeSet<Name>,
    pub absent: BTreeMap<Name, MemberAbsence>,
    /// The routes that lead to this member, if it answers their clients.
    pub answered_routes: Option<RouteShare>,
}

impl StatusInputs<'_> {
    /// This costs less than the whole status.
    pub(crate) fn observe(&self) -> ClusterObservation {
        let members = self.members();
        let vips = self.vip_routes();
        let problems = self.member_problems(&members);
        let routes = self.judge_routes(&members, &vips, &problems);
        let ServiceVerdictDetails { verdict, outage } = self.judge(&members, &routes, &problems);
        let (cause, failing_members) = match outage.filter(|_| verdict > Verdict::Unknown) {
            Some(outage) => (
                Some(cause_first(&outage, &members, &problems)),
                routes.iter().filter_map(JudgedRoute::failing_member).collect(),
            ),
            None => failing_frontends(&routes),
        };
        let judged = members.iter().filter(|_| !self.is_outside_cluster());
        let absent =
            judged.filter_map(|member| Some((member.description.name.clone(), self.absence(member)?)));
        ClusterObservation {
            verdict,
            cause,
            failing_members,
            absent: absent.collect(),
            answered_routes: self.answered_routes(&routes),
        }
    }

    fn absence(&self, member: &ObservedMember<'_>) -> Option<MemberAbsence> {
        if self.is_reporting(&member.name) {
            // Without a majority, no member is in service.
            let why =
                member.wire.not_in_service.as_ref().filter(|why| !why.is_empty() && self.has_quorum())?;
            let state = if member.peer.is_host_stopping {
                "was shut down".to_owned()
            } else {
                format!("is out of service: {why}")
            };
            return Some(MemberAbsence { state, lasted: Duration::ZERO });
        }
        let state = match self.engine.peers().get(&member.description.name) {
            Some(last) if last.is_host_stopping => "was shut down",
            Some(last) if last.is_stopping || last.is_restarting => "had its vipd stopped",
            Some(_) | None => "is silent",
        };
        Some(MemberAbsence { state: state.to_owned(), lasted: member.silent_for.unwrap_or_default() })
    }

    fn answered_routes(&self, routes: &[JudgedRoute<'_>]) -> Option<RouteShare> {
        let own = routes
            .iter()
            .filter_map(target_of)
            .filter(|member| member.description.name == self.config.member);
        let share =
            RouteShare { routes: own.count().try_into().ok()?, all_routes: routes.len().try_into().ok()? };
        (share.routes > 0 && self.engine.answers_clients()).then_some(share)
    }
}

fn target_of<'a>(route: &JudgedRoute<'a>) -> Option<&'a ObservedMember<'a>> {
    if let JudgedRouteTarget::Member(member, _) = route.target { Some(member) } else { None }
}

/// The outage's own summary begins with the verdict and the routes, which say less than a member's reason.
fn cause_first(outage: &Problem, members: &[ObservedMember<'_>], problems: &[Problem]) -> String {
    let Some(shared) = problems.iter().find(|problem| {
        !problem.reason.is_empty()
            && problem.reason == outage.reason
            && outage.members.iter().all(|name| problem.members.contains(name))
    }) else {
        let statement = outage.statement();
        return statement.split_once(": ").map_or(statement.as_str(), |(_verdict, cause)| cause).to_owned();
    };
    let mut serving = members.iter().filter(|member| !member.description.witness);
    if shared.members.len() > 1 && serving.all(|member| shared.members.contains(&member.name)) {
        format!("{}, on every member", outage.reason)
    } else {
        format!("{}, on {}", outage.reason, NameList::of(&outage.members))
    }
}

/// This makes the verdict only `unknown`, because a scanner on a quiet site looks the same. But it is the commonest outage.
fn failing_frontends(routes: &[JudgedRoute<'_>]) -> (Option<String>, BTreeSet<Name>) {
    let mut frontends = BTreeSet::new();
    let mut failing = BTreeSet::new();
    for member in routes.iter().filter_map(target_of) {
        let requests = &member.requests;
        for frontend in
            requests.failing_frontends.iter().map(|(name, _)| name).chain(&requests.broken_by_reload)
        {
            frontends.insert(frontend);
            failing.insert(member.description.name.clone());
        }
    }
    let cause = format!(
        "most requests to frontend {} get a 5xx or no response, on {}, whose health checks pass",
        NameList::of(frontends),
        NameList::of(&failing)
    );
    ((!failing.is_empty()).then_some(cause), failing)
}
