//! Compares a read of EC2 with the assignment, and corrects the routes that differ.

use std::collections::BTreeSet;

use super::OwningStage;
use crate::decide::swaps::plan::RouteFix;
use crate::decide::swaps::record::{CONTENTION_THRESHOLD, RouteSwapRecord};
use crate::decide::{Effect, Engine, LogNotice, StepTime};
use vipd_model::mutant::{self, Mutant};
use vipd_model::route::{CloudErrorExplanation, ROUTES_MAX, RouteSwap, create_command};
use vipd_model::{ObservedRoute, RouteKey, Time};

impl Engine {
    /// Compares the result of a read with the desired routes, and proposes swaps for the routes that differ. `asked` is
    /// when the read started.
    pub(in crate::decide) fn correct_routes(
        &mut self,
        now: StepTime,
        asked: Time,
        o: &mut OwningStage,
        fixes: Vec<(RouteKey, RouteFix)>,
        all_right: bool,
        out: &mut Vec<Effect>,
    ) {
        let open: BTreeSet<&RouteKey> = fixes
            .iter()
            .filter(|(route, fix)| may_need_swap(o, route, fix, asked, now.time))
            .map(|(route, _)| route)
            .collect();
        o.swaps.close_all_except(&open);
        o.has_to_correct = o.swaps.is_busy() || !open.is_empty();
        o.in_sync = all_right && !o.has_to_correct;
        if o.in_sync && o.move_times.verified_at.is_none() {
            o.move_times.verified_at = Some(now.time);
        }
        // Do not repair routes without a lease. Another member may own the VIP by now, and the routes should then lead
        // to it.
        let may_repair = self.has_lease(now.time) || mutant::on(Mutant::RepairWithoutLease);
        o.assigner.review_again();
        let mut swaps = Vec::new();
        for (route, fix) in fixes {
            if route.is_elastic()
                && matches!(fix, RouteFix::Swap(_))
                && !o.swaps.record(&route).outdates_read(asked)
            {
                let shown = self.observed().and_then(|observed| observed.routes.get(&route));
                o.swaps.record_mut(&route).on_misplaced(shown.cloned());
            }
            match fix {
                RouteFix::None if o.swaps.distrusts_read_of(&route, now.time) => {}
                RouteFix::None if o.swaps.record(&route).is_urgent() => {}
                RouteFix::None => {
                    self.routes.clear_error(&route);
                    o.swaps.record_mut(&route).on_read_right();
                    if !o.refused_targets.is_empty() {
                        o.refused_targets.clear(route.resource(), self.assignee_of(&route).clone());
                    }
                }
                RouteFix::NeedsOperator => {
                    let explanation = self.how_to_correct(&route);
                    let words = explanation.to_string();
                    if self.routes.set_error(route.clone(), explanation) {
                        out.push(Effect::Notify(LogNotice::RouteMissing { route, words }));
                    }
                }
                // The assignment follows the Elastic IP instead.
                RouteFix::Swap(_) if self.substitute_assignee(&route, o).is_some() => {}
                RouteFix::Swap(swap) if may_repair && !o.swaps.record(&route).outdates_read(asked) => {
                    o.swaps.record_mut(&route).on_read_wrong(asked);
                    if self.may_be_associated(now.time, &swap, o.swaps.record(&route)) {
                        continue;
                    }
                    if o.swaps.may_propose(&swap, now.time) {
                        swaps.push(swap);
                    }
                    if o.swaps.record_mut(&route).count_change(now.time) {
                        out.push(Effect::Notify(LogNotice::RouteContended {
                            route,
                            times: CONTENTION_THRESHOLD,
                        }));
                    }
                }
                RouteFix::Swap(_) | RouteFix::Undecided => {}
            }
        }
        self.routes.set_contended(o.swaps.contended(now.time));
        self.repair_routes(now, o, swaps, out);
    }

    /// Returns true if `swap` should be skipped because EC2 has recently accepted the same association. The read may
    /// just be stale, and AWS may bill each repeated association. However, returns false if the read shows the Elastic
    /// IP on neither its old target nor a serving member. In that case a delayed call has overwritten our association,
    /// so we must repeat it.
    fn may_be_associated(&self, now: Time, swap: &RouteSwap, record: &RouteSwapRecord) -> bool {
        let shown = self.observed().and_then(|observed| observed.routes.get(&swap.route));
        swap.route.is_elastic()
            && record.has_just_pointed_at(&swap.eni, now)
            && (record.is_previous_target(shown)
                || self.is_served_at(shown)
                || mutant::on(Mutant::LateAssociation))
            && !mutant::on(Mutant::AssociateAgain)
    }

    /// Returns true if an Elastic IP is associated with a serving member. `shown` is the association that was read from
    /// EC2.
    pub(in crate::decide) fn is_served_at(&self, shown: Option<&ObservedRoute>) -> bool {
        let Some(ObservedRoute::Active(Some(eni))) = shown else { return false };
        let facts = self.facts();
        let member = self.member_behind(eni).and_then(|name| facts.members.get(name));
        member.is_some_and(|member| member.is_acknowledging && member.grade_for(None).is_up())
    }

    /// Proposes swaps for the routes that a read found to be wrong. If a route had been correct before, its swap counts
    /// as a repair.
    fn repair_routes(
        &mut self,
        now: StepTime,
        o: &mut OwningStage,
        mut swaps: Vec<RouteSwap>,
        out: &mut Vec<Effect>,
    ) {
        // Limit the swaps so that the intent fits into one log entry. The next read picks up the remaining routes.
        swaps.truncate(ROUTES_MAX);
        for swap in swaps.iter().filter(|s| o.swaps.record(&s.route).was_right()) {
            self.routes.count_repair();
            out.push(Effect::Notify(LogNotice::Repair { swap: swap.clone() }));
        }
        self.propose_swaps(now, o, swaps, out);
    }

    /// Returns instructions for the operator to fix a route that vipd cannot correct.
    fn how_to_correct(&self, route: &RouteKey) -> CloudErrorExplanation {
        let assignee = self.assignee_of(route);
        let destination = self.destination(route, self.assignee_of(route));
        let RouteKey::Overlay { table, vip } = route else {
            return match self
                .observed()
                .zip(destination)
                .and_then(|(observed, to)| observed.foreign_ip_on(&to))
            {
                Some(foreign) => CloudErrorExplanation::new(
                    format!("it would displace {foreign} on {assignee}"),
                    "assign another secondary address there",
                ),
                None => CloudErrorExplanation::new(
                    "the Elastic IP does not exist in this region and account",
                    "correct vip.elastic_ips",
                ),
            };
        };
        let eni = destination.as_ref().map_or("ENI", |to| to.eni.as_str());
        let command = create_command(table.as_str(), &vip.to_string(), eni);
        let advertiser = self.observed().and_then(|observed| observed.advertised.get(route));
        let why = advertiser.map_or(String::new(), |by| {
            format!(": the VIP is only advertised there, by {by}, and EC2 does not replace such a route")
        });
        let remedy = format!("create it with {command}, or set aws.create_missing = true");
        CloudErrorExplanation::new(format!("the route is missing{why}"), remedy)
    }
}

fn may_need_swap(o: &OwningStage, route: &RouteKey, fix: &RouteFix, asked: Time, now: Time) -> bool {
    match fix {
        RouteFix::Swap(_) | RouteFix::Undecided => true,
        RouteFix::None => o.swaps.record(route).outdates_read(asked) || o.swaps.distrusts_read_of(route, now),
        RouteFix::NeedsOperator => false,
    }
}
