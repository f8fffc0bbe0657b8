//! The part of `status` that shows the actual and the desired target of each route and Elastic IP.

use std::time::Duration;

use super::StatusInputs;
use vipd_api::errors;
use vipd_api::problem::{ProblemKind, per_resource};
use vipd_api::proto::{self, Problem};
use vipd_api::routes::no_routes;
use vipd_api::words::RouteState;
use vipd_model::route::{CloudErrorExplanation, RouteDestination};
use vipd_model::{AllocationId, Name, ObservedRoute, RouteKey, Vip, millis};
use vipd_runtime::clock;

/// How long a move may leave a route out of sync. The alerts about routes wait as long.
const MOVE_GRACE_PERIOD: Duration = Duration::from_secs(30);

impl StatusInputs<'_> {
    /// Returns the routes of every VIP. Overlay addresses come first, followed by Elastic IPs.
    pub(super) fn vip_routes(&self) -> Vec<proto::VipRoutes> {
        let owner = self.engine.ledger().owner().map(ToString::to_string);
        let tables = self.engine.managed_tables();
        let overlay = self.config.vip.addresses.iter().map(|vip: &Vip| proto::VipRoutes {
            address: vip.to_string(),
            owner: owner.clone(),
            routes: tables
                .iter()
                .map(|table| self.route(&RouteKey::Overlay { table: table.clone(), vip: *vip }))
                .collect(),
            allocation: None,
        });
        let elastic = self
            .config
            .vip
            .elastic_ips
            .iter()
            .map(|allocation| self.elastic_ip_routes(allocation, owner.clone()));
        overlay.chain(elastic).collect()
    }

    fn elastic_ip_routes(&self, allocation: &AllocationId, owner: Option<String>) -> proto::VipRoutes {
        let found = self.engine.observed().and_then(|observed| observed.elastic_ips.get(allocation));
        let route = self.route(&RouteKey::Elastic { allocation: allocation.clone() });
        let private_ip = if route.target.is_some() {
            found.and_then(|ip| ip.association.as_ref()?.private_ip)
        } else {
            None
        };
        proto::VipRoutes {
            address: found.map_or_else(|| allocation.to_string(), |ip| format!("{}/32", ip.public_ip)),
            owner,
            routes: vec![proto::Route { private_ip: private_ip.map(|ip| ip.to_string()), ..route }],
            allocation: Some(allocation.to_string()),
        }
    }

    fn route(&self, key: &RouteKey) -> proto::Route {
        let observed = self.engine.observed();
        let ledger = self.engine.ledger();
        let is_absent = observed.is_some_and(|observed| observed.is_absent(key));
        let (state, target) = match observed.and_then(|observed| observed.routes.get(key)) {
            Some(ObservedRoute::Active(eni)) => (RouteState::Active, eni.as_ref()),
            Some(ObservedRoute::Blackhole(eni)) => (RouteState::Blackhole, eni.as_ref()),
            Some(ObservedRoute::Missing) => (RouteState::Missing, None),
            None if is_absent => (RouteState::Missing, None),
            None => (RouteState::Unknown, None),
        };
        let assignee = ledger.assignee_of(&key.resource());
        let wanted = assignee.and_then(|assignee| self.destination(key, assignee));
        let was_in_sync =
            observed.zip(wanted).is_some_and(|(observed, wanted)| observed.leads_to(key, &wanted));
        // Our data is stale if reads are failing, and none has succeeded since the latest move. Show the route as unknown
        // then, unless it was in sync and no swap has failed.
        let is_stale = self.engine.read_error().is_some() && !self.engine.is_observed_current();
        let is_outdated = is_stale && (!was_in_sync || self.engine.route_error(key).is_some());
        let in_sync = was_in_sync && !is_outdated;
        let (state, target) = if is_outdated { (RouteState::Unknown, None) } else { (state, target) };
        let error = self.route_error(key, is_absent);
        let table = match key {
            RouteKey::Overlay { table, .. } => Some(table),
            RouteKey::Elastic { .. } => None,
        };
        proto::Route {
            route_table: key.id().to_owned(),
            target: target.map(ToString::to_string),
            state: state.into(),
            in_sync,
            error: errors::text(error.as_ref()),
            error_parts: errors::parts(error.as_ref()),
            member: assignee.map(ToString::to_string),
            zone: table.and_then(|table| ledger.assignment.zones.get(table)).map(ToString::to_string),
            crosses_zones: table.and_then(|table| self.engine.why_traffic_crosses_zones(table)),
            private_ip: None,
            is_absent,
            is_overdue: !in_sync && self.is_overdue(key),
            // The owner reads the routes again within moments of a move.
            outdated_read_ms: if self.engine.is_owner() {
                None
            } else {
                self.engine.outdated_read().map(|at| millis(self.now.since(at)))
            },
        }
    }

    /// A move has [`MOVE_GRACE_PERIOD`], also if several owners try it in turn. Without a move, vipd corrects a route at once, unless
    /// EC2 refuses.
    fn is_overdue(&self, key: &RouteKey) -> bool {
        let ledger = self.engine.ledger();
        // While a table is absent, every move ends out of sync, so the earlier ones say nothing about this route.
        let is_table_absent = self.engine.observed().is_some_and(|observed| !observed.absent.is_empty());
        let tries = ledger.moves.iter().rev().take(if is_table_absent { 1 } else { usize::MAX });
        let first_try = tries.take_while(|moved| !moved.in_sync).last().map(|moved| moved.at);
        let is_reassigned = ledger.assignment.unconfirmed.contains_key(&key.resource());
        let reassigned = ledger.assignment.history.back().filter(|_| is_reassigned).map(|entry| entry.at);
        match reassigned.max(first_try) {
            Some(at) => clock::wall().0.abs_diff(at.0) >= millis(MOVE_GRACE_PERIOD),
            None => self.engine.route_error(key).is_some(),
        }
    }

    fn route_error(&self, key: &RouteKey, is_absent: bool) -> Option<CloudErrorExplanation> {
        if let Some(error) = self.engine.route_error(key).or(self.engine.read_error_of(key)) {
            return Some(error.clone());
        }
        if let Some(member) = self.engine.pending_assignee(key) {
            return Some(CloudErrorExplanation::of_text(format!(
                "{member} serves the address, so vipd assigns it to {member} once a later read confirms that"
            )));
        }
        let (what, setting) = if key.is_elastic() {
            ("Elastic IP", "vip.elastic_ips")
        } else {
            ("route table", "aws.route_tables")
        };
        let reason = format!("the {what} does not exist in this region and account");
        is_absent.then(|| CloudErrorExplanation::new(reason, format!("correct {setting} or aws.region")))
    }

    /// Returns the destination that would route `key` to `member`. The ENI comes from the member's newest report.
    fn destination(&self, key: &RouteKey, member: &Name) -> Option<RouteDestination> {
        let private_ip = match key {
            RouteKey::Overlay { .. } => None,
            RouteKey::Elastic { allocation } => Some(self.engine.private_ip(member, allocation)?),
        };
        Some(RouteDestination { eni: self.eni_of(member)?.parse().ok()?, private_ip })
    }

    /// Returns the problems that prevent vipd from managing the routes as configured.
    pub(super) fn routing_problems(&self, status: &proto::Status) -> Vec<Problem> {
        let mut all = Vec::new();
        all.extend(self.engine.zone_error().map(|error| {
            let summary = "the zones of the route tables cannot be read, so a table without a known one points to the owner";
            Problem::new(ProblemKind::ZonesUnreadable, summary).because_of(error)
        }));
        all.extend(no_routes(status).map(|problem| match self.engine.read_error() {
            Some(error) => problem.because_of(error),
            None => problem,
        }));
        all.extend(per_resource(self.engine.contended().keys(), RouteKey::id, |route, ids| {
            let (subject, action) = match route {
                RouteKey::Overlay { vip, .. } => (format!("{vip} in {ids}"), "ReplaceRoute"),
                RouteKey::Elastic { .. } => (format!("the association of {ids}"), "AssociateAddress"),
            };
            let times = self.engine.contended().get(route)?;
            let summary = format!(
                "{subject} was changed by someone else {times} times within a minute, so vipd corrects it less and less often"
            );
            Some(Problem::new(ProblemKind::RouteContended, summary).with_remedy(format!(
                "ask CloudTrail who does that: aws cloudtrail lookup-events --start-time $(date -ud '-20 min' \
                 +%FT%TZ) --lookup-attributes AttributeKey=EventName,AttributeValue={action} --query \
                 \"Events[? ! contains(CloudTrailEvent, ' vipd/')].CloudTrailEvent\""
            )).with_remark("a call appears in CloudTrail after a few minutes"))
        }));
        all
    }
}
