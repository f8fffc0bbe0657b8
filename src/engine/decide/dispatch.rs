//! Dispatches each event to the parts of the engine that handle it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::choice::evidence::strikes::LedgerChange;
use super::fence::lease::Lease;
use super::lead::claiming::ClaimingStage;
use super::lead::restart::RestartPhase;
use super::lead::stop::ShutdownState;
use super::operator::membership::MembershipStep;
use super::swaps::plan::in_sync;
use super::{
    ControlRequest, Effect, Engine, Event, LogNotice, OwnershipStage, PeerReport, RaftRole, RaftView,
    ReloadableSettings, RequestedAction, StepTime, StopScope, TransferMode,
};
use crate::ledger::Ledger;
use vipd_model::route::{CloudError, ObservedRoutes};
use vipd_model::{Name, Time};

impl Engine {
    pub(super) fn dispatch(&mut self, now: StepTime, event: Event, out: &mut Vec<Effect>) {
        match event {
            Event::Tick => {}
            Event::Raft(view) => self.on_raft_changed(now, view),
            Event::Acknowledged { from, term, sent, granted } => {
                if term == self.raft.term {
                    self.past_leaders.on_acknowledged(from);
                    self.transfers.on_response_from(from);
                }
                self.lease.acknowledge(term, from, sent, granted);
            }
            Event::Applied { ledger, index } => self.on_applied(now, ledger, index, out),
            Event::ProposalFailed(command) => self.proposal_failed(now, &command),
            Event::Health(checkup) => {
                self.rejections.on_health_summary(now.time, &checkup);
                self.frontend_responses.on_checkup(now.time, &checkup, self.has_kept_connections());
                self.new_haproxy_process.on_checkup(now.time, &checkup, self.lacks_first_checks());
                self.health_summary = checkup;
            }
            Event::Disk(disk) => self.disk = disk,
            Event::Rollout(position) => self.rollout = position,
            Event::Addresses(present) => {
                self.addresses.on_present(present, &self.address_inputs(now), &self.settings, out)
            }
            Event::AddressTried { vip, error } => self.addresses.on_tried(now, vip, error),
            Event::AddressTimedOut { vip, error } => self.addresses.on_timed_out(now, vip, error),
            Event::AddressesBlocked(why) => self.addresses.on_blocked(why),
            Event::Relay(view) => self.relay.on_view(view, out),
            Event::PeerReported(name, peer) => self.on_peer_report(now, name, peer, out),
            Event::Ineligible(why) => {
                // This event comes from a fresh check of the network interface, so it overrides what we inferred from
                // earlier swaps and reads.
                self.ec2_access.on_interface_checked();
                self.eni_problem = why;
            }
            Event::InterfaceGone(gone) => self.missing_interface_error = gone,
            Event::PrivateIps(found) => self.private_ips.on_found(found, &self.settings.elastic_ips),
            Event::PortsProbed(view) => self.contacts.on_probed(view),
            Event::StopSignaled(what) => self.on_stop_signal(now.time, what),
            Event::HostNotices(all) => self.host_notices.on_read(all),
            Event::ZonesRead(result) => self.zones.on_read(now.time, result),
            Event::ConfigReloaded(reloadable) => self.on_configured(now, reloadable),
            Event::RoutesRead { asked, result } => self.on_routes_read(now, asked, result, out),
            Event::Swapped { swap, epoch, outcome } => self.on_swapped(now, swap, epoch, outcome),
            Event::DryRunEnded { swap, result } => self.permissions.on_dry_run_ended(now, &swap, result, out),
            Event::LeaderDied { term } => self.on_leader_died(term, out),
            Event::Requested(request) => self.on_requested(now, &request, out),
            Event::MembersChanged(outcome) => self.membership_tracker.on_ended(now, outcome, out),
        }
    }

    /// A stop outranks a restart, whichever signal comes first.
    pub(super) fn on_stop_signal(&mut self, now: Time, what: StopScope) {
        if what > StopScope::Restart {
            self.restart = None;
            self.shutdown = Some(ShutdownState::on_signal(self.shutdown, now, what));
        } else if self.shutdown.is_none() {
            self.restart.get_or_insert(RestartPhase::Announced(now));
        }
    }

    fn on_applied(&mut self, now: StepTime, ledger: Arc<Ledger>, index: u64, out: &mut Vec<Effect>) {
        // After a start, the member applies its own log again, or gets a snapshot. Neither changes anything in the cluster.
        let known_until = match self.first_log_end {
            Some(end) if self.ledger.claim.is_some() => end,
            _ => u64::MAX,
        };
        if index > known_until
            && (&ledger.drained, ledger.paused) != (&self.ledger.drained, self.ledger.paused)
        {
            let drained = ledger.drained.clone();
            let paused = ledger.paused.is_some();
            out.push(Effect::Notify(LogNotice::OrdersChanged { drained, paused }));
        }
        self.raft.last_index = self.raft.last_index.max(index);
        self.routes.on_applied(now.time, &self.ledger, &ledger);
        let failing = self.failing_members();
        self.strikes.on_applied(&LedgerChange {
            now: now.time,
            term: self.raft.term,
            min_hold: self.settings.reloadable.min_hold,
            known: &self.ledger,
            newer: &ledger,
            failing,
        });
        self.service_losses = self.service_losses.after_moves(
            &self.facts(),
            &self.standings,
            &ledger,
            self.managed_resources(),
        );
        self.relay.on_applied(now, &ledger, self.settings.relay_limit);
        let routing = self.routing();
        self.ledger = ledger;
        self.applied = index;
        if self.routing() != routing && self.ledger.assignment.version > known_until {
            out.push(Effect::Notify(LogNotice::RoutingChanged(self.routing())));
        }
    }

    fn on_raft_changed(&mut self, now: StepTime, view: RaftView) {
        self.first_log_end = self.first_log_end.or((view.last_index > 0).then_some(view.last_index));
        let before = std::mem::replace(&mut self.raft, view);
        if before.membership_version != self.raft.membership_version {
            self.membership_tracker.on_membership_changed(now);
            self.transfers.forget_removed(&self.raft);
            self.strikes.forget_removed(&self.raft);
        }
        self.addresses.on_term(self.raft.term);
        self.past_leaders.on_raft_changed(&before, &self.raft, now.time, &self.settings);
        if let Some(leader) = self.raft.leader {
            self.transfers.on_response_from(leader);
        }
        if self.raft.role != RaftRole::Leader {
            self.stage = OwnershipStage::Idle;
            self.routes.set_contended(BTreeMap::new());
            self.lease = Lease::default();
        } else if before.role != RaftRole::Leader || before.term != self.raft.term {
            self.lease = Lease::begin(self.raft.term, now.time);
            self.stage = if self.transfers.were_triggered_in(self.raft.term) {
                OwnershipStage::Transferred { since: now.time }
            } else {
                OwnershipStage::Claiming(ClaimingStage::begin(now, &self.raft))
            };
        }
    }

    /// Starts the requested operation, or responds immediately with a refusal.
    pub(super) fn on_requested(&mut self, now: StepTime, request: &ControlRequest, out: &mut Vec<Effect>) {
        let begun = match &request.action {
            RequestedAction::Transfer { to, mode: TransferMode::DryRun, .. } => {
                self.dry_run_transfer(now, request, to.as_ref(), out)
            }
            RequestedAction::Transfer { to, reason, mode: TransferMode::Execute, initiator } => {
                self.on_transfer_requested(now, request, to.as_ref(), reason, *initiator, out)
            }
            RequestedAction::Order(directive) => self
                .check_order(now.time, request, directive)
                .map(|()| self.orders.add(now, request, directive)),
            RequestedAction::Rebalance => self.on_rebalance_requested(now, request, out),
            RequestedAction::Members(change) => {
                self.check_membership_request(now, request, change).map(|next| match next {
                    MembershipStep::Change(change) => {
                        out.push(self.membership_tracker.begin(change, Some(request.id)))
                    }
                    MembershipStep::HandOver(transfer) => self.on_requested(now, &transfer, out),
                })
            }
        };
        if let Err(refusal) = begun {
            out.push(Effect::Respond(request.id, Err(refusal)));
        }
    }

    /// Applies reloaded settings. Restarts any read of the routes that is in progress, because the set of tables may
    /// have changed.
    fn on_configured(&mut self, now: StepTime, reloadable: ReloadableSettings) {
        self.settings.reloadable = reloadable;
        self.routes.restart_read(now.time);
        self.zones.read_again();
    }

    /// Stores the report of another member. If the owner newly reports that it cannot reach EC2, this member reads the
    /// routes at once. The read tests our own connectivity, because the owner needs to know which members can still
    /// reach EC2.
    fn on_peer_report(&mut self, now: StepTime, name: Name, mut peer: PeerReport, out: &mut Vec<Effect>) {
        let known = self.peers.get(&name).and_then(|before| before.too_old_release);
        if let Some(release) = peer.too_old_release.filter(|release| Some(*release) != known) {
            out.push(Effect::Notify(LogNotice::PeerTooOld(name.clone(), release)));
        }
        if let Some(at) = peer.ec2_reached_at {
            self.ec2_access.on_peer_reached_ec2(at);
        }
        let was_cut_off = self.peers.get(&name).is_some_and(|p| p.ec2_problem.is_some());
        if peer.ec2_problem.is_some() && !was_cut_off && self.ledger.owner() == Some(&name) {
            self.routes.read_by(now.time);
        }
        if peer.announces_restart(self.peers.get(&name)) {
            self.peer_restarts.forget(&name);
        }
        if let Some(before) = self.peers.get(&name) {
            peer.declared.fill_in(&before.declared);
            // A vipd that has just started may not have discovered HAProxy's ports yet. Keep probing the ports from its
            // previous report, in case that vipd exits again.
            if (peer.is_quarantined || peer.is_restarting || self.peer_restarts.is_waiting_for(&name))
                && peer.service_ports.is_empty()
            {
                peer.service_ports.clone_from(&before.service_ports);
            }
        }
        self.peers.insert(name, peer);
    }

    fn on_routes_read(
        &mut self,
        now: StepTime,
        asked: Time,
        result: Result<ObservedRoutes, CloudError>,
        out: &mut Vec<Effect>,
    ) {
        if !self.routes.end_read(asked) {
            return;
        }
        match result {
            Ok(observed) => self.on_observed(now, asked, observed, out),
            Err(error) => {
                self.ec2_access.on_read_failed(asked, &error);
                self.routes.on_read_failed(&error);
            }
        }
        self.routes.plan_next_read(asked, self.read_interval(now));
    }

    fn on_observed(&mut self, now: StepTime, asked: Time, observed: ObservedRoutes, out: &mut Vec<Effect>) {
        self.ec2_access.on_read_succeeded(now.time);
        if let Some(eni) = &self.settings.eni {
            self.ec2_access.on_observed(now.time, eni, &observed);
        }
        self.routes.on_observed(asked, observed.clone());
        let fixes = self.fixes(&observed);
        self.routes.set_wrong_routes(&observed, &fixes, self.is_owner());
        let all_right = in_sync(&fixes, &observed);
        if self.has_table_with_unread_subnets() {
            self.zones.read_again();
        }
        let managed = self.managed_resources();
        self.permissions.retain(&managed);
        self.routes.note_existing(&observed, &managed);
        self.stage = match std::mem::replace(&mut self.stage, OwnershipStage::Idle) {
            OwnershipStage::Owning(mut owning) => {
                self.correct_routes(now, asked, &mut owning, fixes, all_right, out);
                OwnershipStage::Owning(owning)
            }
            other @ (OwnershipStage::Idle
            | OwnershipStage::Claiming(_)
            | OwnershipStage::HandingOver(_)
            | OwnershipStage::Transferred { .. }) => other,
        };
    }
}
