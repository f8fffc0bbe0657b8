//! One step of the engine: the event, then the passes, in an order that matters.
//!
//! This file and `dispatch.rs` only connect the parts. A part changes nothing but its own state, and learns about the rest
//! from arguments that a `&self` method of the engine has computed.

use super::relay::Situation;
use super::standing::Standings;
use super::timing::DEPARTURE_READ_DELAY;
use super::zones::Zones;
use super::{Answer, Effect, Engine, Event, Now, Stage};
use crate::model::{Routing, Time};

impl Engine {
    /// Processes one event and returns the actions that follow from it.
    pub fn step(&mut self, now: Now, event: Event) -> Vec<Effect> {
        let mut out = Vec::new();
        self.now = now.time;
        // Learn: the event, then the judgements of members that all decisions below read. A standing depends on whether a
        // failure may be shared.
        self.dispatch(now, event, &mut out);
        self.differences = self.next_differences(now.time);
        self.judge_standings(now.time);
        // Lead. Orders come first, because a drain starts a handover that the stage continues in the same step.
        self.follow_orders(now, &mut out);
        match std::mem::replace(&mut self.stage, Stage::Idle) {
            Stage::Idle => self.stage = Stage::Idle,
            Stage::Claiming(claiming) => self.stage = self.claim_or_yield(now, claiming, &mut out),
            Stage::Owning(owning) => self.stage = self.own(now, owning, &mut out),
            Stage::HandingOver(handover) => self.stage = self.continue_handover(now, handover, &mut out),
            Stage::Transferred { since } => self.stage = self.wait_for_next_leader(now, since, &mut out),
        }
        // These passes read the stage, so they follow it. They do not depend on each other.
        self.let_others_elect(now.time, &mut out);
        self.forget_failed_turns();
        self.maintain_members(now.time, &mut out);
        self.report_move_ended(&mut out);
        self.watch(now, &mut out);
        // Serve. The relay needs to know whether routes still lead here, and the address stays while the relay needs it.
        self.lease_end = self.lease_deadline().or(self.lease_end);
        if self.addresses.depart(self.next_departure(now.time)) {
            self.routes.read_by(now.time + DEPARTURE_READ_DELAY);
        }
        self.follow_relay(now.time, &mut out);
        self.addresses.keep(now, &self.address_situation(now), &self.settings, &mut out);
        // Ask EC2. This comes last, because every pass above may make a read due.
        self.schedule_read(now, &mut out);
        self.schedule_zone_read(now.time, &mut out);
        self.schedule_dry_run(now.time, &mut out);
        // The permit is computed last, and its effect is put first, because the swaps of this step need the gate open.
        let permit = self.permit(now.time);
        if permit != self.published {
            self.published = permit;
            out.insert(0, Effect::Gate(permit));
        }
        out
    }

    /// Only zonal routing needs the standings. A member that asks for it judges them before the routing changes.
    fn judge_standings(&mut self, now: Time) {
        if self.routing() == Routing::Single && self.settings.routing == Routing::Single {
            self.standings = Standings::default();
            return;
        }
        self.standings.on_lease(now, self.lease_deadline());
        self.standings.set(self.next_records(now));
    }

    fn follow_orders(&mut self, now: Now, out: &mut Vec<Effect>) {
        for (request, directive) in
            self.orders.follow(now.time, self.raft.role, &self.ledger, &self.settings.me, out)
        {
            match self.transfer_after(now, &request, &directive) {
                Ok(Some(transfer)) => self.on_requested(now, &transfer, out),
                Ok(None) => out.push(Effect::Answer(request.id, Ok(Answer::Kept))),
                Err(refusal) => out.push(Effect::Answer(request.id, Err(refusal))),
            }
        }
    }

    fn let_others_elect(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.may_block_election(now) {
            self.silence.on_blocking(now, self.raft.term, self.settings.election_max, out);
        } else {
            self.silence.reset();
        }
    }

    /// Followers do this too, because any of them may own the VIP next.
    fn forget_failed_turns(&mut self) {
        if self.past_owners.has_failed_turns() && self.are_all_served() {
            self.past_owners.on_all_served();
        }
    }

    fn maintain_members(&mut self, now: Time, out: &mut Vec<Effect>) {
        let leads = matches!(self.stage, Stage::Owning(_) | Stage::Claiming(_));
        if leads && self.changing.take_check(now) && self.has_lease(now) {
            match self.due_change(now) {
                Some(change) => out.push(self.changing.begin(change, None)),
                None => out.extend(self.due_undrain().map(Effect::Propose)),
            }
        }
    }

    fn follow_relay(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.settings.relay_limit.is_zero() {
            return;
        }
        let situation = Situation {
            now,
            ledger: &self.ledger,
            standings: &self.standings,
            me: &self.settings.me,
            owner: self.ledger.owner(),
            claim: self.permit(now).map(|permit| permit.epoch()),
            raft: &self.raft,
            peers: &self.peers,
            has_address: !self.addresses.is_empty(),
            serves: !self.serves_nobody() && self.has_other_vips(),
            is_haproxy_lost: self.checkup.is_haproxy_lost(),
            unrouted_since: self.unrouted_since(),
        };
        self.relay.follow(&situation, out);
    }

    fn schedule_read(&mut self, now: Now, out: &mut Vec<Effect>) {
        let commit_wait = self.commit_wait();
        if let Stage::Owning(owning) = &mut self.stage {
            owning.drop_lost_intent(now, commit_wait);
        }
        // A witness never owns the VIP, so nobody needs its view of the routes. It may have no AWS role at all.
        if !self.is_witness(&self.settings.me) {
            self.routes.read_if_due(now.time, self.settings.attempt_timeout, out);
        }
    }

    fn schedule_zone_read(&mut self, now: Time, out: &mut Vec<Effect>) {
        if !self.is_owner() || self.settings.routing == Routing::Single {
            self.zones = Zones::default();
        } else if self.is_zone_read_due(now) {
            let tables = self.tables_needing_subnets().collect();
            out.extend(self.zones.read(now, tables));
        }
    }

    fn schedule_dry_run(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.may_move() {
            self.permissions.on_move(now);
        }
        if let Some(dry_run) = self.due_dry_run(now) {
            out.push(self.permissions.send(now, dry_run));
        }
    }
}
