//! Sends the owner's calls to EC2, and takes their outcomes.

use super::OwningStage;
use crate::decide::swaps::record::EndedSwapCall;
use crate::decide::timing::{ADDRESS_WAIT, REFUSED_ADDRESS_WAIT, SIGNATURE_LIFETIME};
use crate::decide::{Effect, Engine, OwnershipStage, StepTime};
use crate::ledger::{LedgerCommand, REQUEST_IDS_KEPT};
use vipd_model::mutant::{self, Mutant};
use vipd_model::route::{CloudError, CloudErrorExplanation, ROUTES_MAX, RouteSwap, SwapOutcome};
use vipd_model::{Epoch, ObservedRoute};

impl Engine {
    /// Retries the swaps that EC2 has not accepted, without waiting for a read. EC2 throttles reads and changes
    /// separately, so a swap may succeed while reads fail. Retrying is safe, because a swap is idempotent.
    /// While reads fail, also repeats contradicted swaps, and takes a misplaced Elastic IP back from a failed member.
    pub(super) fn repeat_failed_swaps(&self, now: StepTime, o: &mut OwningStage, out: &mut Vec<Effect>) {
        if !self.has_lease(now.time)
            || self.needs_first_assignment(&o.assigner)
            || mutant::on(Mutant::RetryWithoutRead)
        {
            return;
        }
        o.swaps.reclaim(|route, shown| {
            self.read_error_of(route).is_some() && !self.may_elastic_ip_stay_at(shown)
        });
        let due = o.swaps.overdue(now.time, |route| self.read_error_of(route).is_some());
        let due = due.filter(|route| !self.is_new_elastic_ip(route, o));
        let swaps = due.filter_map(|route| self.swap_to_assignee(route));
        let swaps = swaps.filter(|swap| o.swaps.may_propose(swap, now.time)).take(ROUTES_MAX).collect();
        self.propose_swaps(now, o, swaps, out);
    }

    fn may_elastic_ip_stay_at(&self, shown: &ObservedRoute) -> bool {
        match shown {
            ObservedRoute::Active(Some(eni)) => {
                self.member_behind(eni).is_some_and(|at| self.may_keep_elastic_ip(at))
            }
            _ => false,
        }
    }

    /// Proposes an intent: the log entry that announces `swaps`. It must be committed before the swaps are sent.
    pub(super) fn propose_swaps(
        &self,
        now: StepTime,
        o: &mut OwningStage,
        swaps: Vec<RouteSwap>,
        out: &mut Vec<Effect>,
    ) {
        if swaps.is_empty() {
            return;
        }
        let serial = self.ledger.claim.as_ref().map_or(0, |c| c.serial) + 1;
        if !mutant::on(Mutant::Intent) {
            let routes = swaps.iter().map(|s| s.route.clone()).collect();
            out.push(Effect::Propose(LedgerCommand::Intent { epoch: o.epoch, serial, routes }));
        }
        o.swaps.on_proposed(now.time, serial, swaps);
    }

    /// Emits the swaps whose intent has been applied, with a fresh permit and within EC2's rate limit. After a new
    /// claim, swaps are held back until the VIP is on the interface or a timeout expires.
    pub(super) fn send_swaps(&self, now: StepTime, o: &mut OwningStage, out: &mut Vec<Effect>) {
        let is_refused = self.address_problem().is_some()
            && (!self.serves_some_clients() || self.has_all_unrefused_vips());
        let patience = if is_refused { REFUSED_ADDRESS_WAIT } else { ADDRESS_WAIT };
        if o.move_times.address_added_at.is_none() && now.time.since(o.since) < patience {
            return;
        }
        let Some(permit) = self.permit_for(o.epoch, now.time) else { return };
        let sent = o.swaps.send(now.time, &self.ledger.unsettled);
        out.extend(sent.into_iter().map(|swap| Effect::Swap(swap, permit)));
    }

    pub(in crate::decide) fn on_swapped(
        &mut self,
        now: StepTime,
        swap: RouteSwap,
        epoch: Epoch,
        outcome: SwapOutcome,
    ) {
        if matches!(outcome, SwapOutcome::Done { .. } | SwapOutcome::Unknown(_)) {
            self.routes.on_swap_ended(now.time);
        }
        let is_for_assignee =
            self.destination(&swap.route, self.assignee_of(&swap.route)).is_none_or(|to| to.eni == swap.eni);
        let is_for_me = self.settings.eni.as_ref() == Some(&swap.eni);
        let target = self.member_behind(&swap.eni).cloned();
        let shown = self.observed().and_then(|observed| observed.routes.get(&swap.route)).cloned();
        let o = match &mut self.stage {
            OwnershipStage::Owning(o) => o,
            OwnershipStage::HandingOver(h) => &mut h.owning,
            OwnershipStage::Idle | OwnershipStage::Claiming(_) | OwnershipStage::Transferred { .. } => return,
        };
        if o.epoch != epoch || !o.swaps.record(&swap.route).is_in_flight() {
            return;
        }
        let RouteSwap { route, eni, .. } = swap;
        let resource = route.resource();
        o.swaps.on_ended(
            now.time,
            &route,
            EndedSwapCall { eni: eni.clone(), is_for_assignee, observed_target: shown },
            &outcome,
        );
        o.assigner.review_again();
        match (&outcome, target) {
            (SwapOutcome::Done { .. }, Some(target)) => o.refused_targets.clear(resource.clone(), target),
            (SwapOutcome::Refused(error), Some(target)) => {
                o.refused_targets.on_refused(now.time, resource.clone(), target, error)
            }
            _ => {}
        }
        match outcome {
            SwapOutcome::Done { request_id } => {
                // Cap the number of request ids. The ledger would discard the excess, and a long list might not fit
                // into the log entry.
                let room = REQUEST_IDS_KEPT.saturating_sub(o.request_ids.len());
                o.request_ids.extend(request_id.into_iter().take(room));
                self.permissions.record_allowed(now.time, &resource);
                self.routes.clear_error(&route);
            }
            SwapOutcome::Refused(error) => {
                match &error {
                    _ if error.is_wrong_action() => {}
                    CloudError::NotFound { code, .. }
                        if is_for_me && code.starts_with("InvalidNetworkInterfaceID") =>
                    {
                        self.ec2_access.on_interface_gone(now.time, &eni, code);
                    }
                    // Do not record a denial if we tried to associate an Elastic IP with another member. IAM policies
                    // also restrict the target interface, so the cause may be that member's interface and not our own
                    // access.
                    CloudError::Unauthorized { .. } if is_for_me || !route.is_elastic() => {
                        self.permissions.record_denied(now.time, &resource, error.explain());
                    }
                    _ => {}
                }
                self.routes.set_error(route, error.explain());
            }
            SwapOutcome::Fenced(why) => {
                self.routes.set_error(route, CloudErrorExplanation::of_text(why.to_string()));
            }
            SwapOutcome::Unknown(error) => {
                o.unknown_calls_expire_at = now.time + SIGNATURE_LIFETIME;
                self.routes.set_error(route, error.explain());
            }
        }
        if o.swaps.under_way().next().is_none() {
            if o.move_times.routed_at.is_none() {
                o.move_times.routed_at = Some(now.time);
            }
            // Read the routes back now. A read that started before the swap finished may not show its result.
            self.routes.read_again(now.time);
        }
    }
}
