//! Lists for the journal every move that the leader wants and does not make.

use std::collections::BTreeMap;

use super::what_if::resume;
use crate::decide::choice::place::reasons::PAUSED_REASON;
use crate::decide::{Engine, OwnershipStage, StayingClients};
use vipd_model::{Name, RouteResource, Time};

impl Engine {
    /// Like [`Self::staying_clients`], but also covers the returns during a pause, and a leader that must not own the VIP.
    pub fn held_moves(&self, now: Time) -> Vec<StayingClients> {
        if let (OwnershipStage::Claiming(_), Some(objections)) = (&self.stage, self.why_nobody_may_own()) {
            let on = self.ledger.owner().unwrap_or(&self.settings.me);
            return vec![staying_on(on, objections, "no member is allowed to own the VIP")];
        }
        let mut all = self.staying_clients(now);
        if self.ledger.paused.is_some() {
            let is_vip_listed = all.iter().any(|clients| clients.resources.is_empty());
            let resources = self.paused_resources(&all);
            if !is_vip_listed {
                all.extend(self.paused_vip());
            }
            all.extend(resources);
        }
        all
    }

    /// A pause takes away the motive for a return, so this asks what the choice would want without the pause.
    fn paused_vip(&self) -> Option<StayingClients> {
        let motive = self.after_order(resume, |facts, owning| {
            facts.vip_motive(&facts.decide_as_owner(&Self::owner_observations(owning, Vec::new())))
        })??;
        self.do_clients_follow_owner().then(|| staying_on(&self.settings.me, motive, PAUSED_REASON))
    }

    fn paused_resources(&self, listed: &[StayingClients]) -> Vec<StayingClients> {
        let Some((next, anyway)) = self.assignment_after(resume).zip(self.assignment_after(|_| {})) else {
            return Vec::new();
        };
        let moving = next.moves.iter().filter(|(resource, _)| !anyway.moves.contains_key(*resource));
        let moving = moving.map(|(resource, why)| (resource, &why.reason));
        let waiting = next
            .staying
            .iter()
            .flat_map(|held| held.resources.iter().map(|resource| (resource, &held.motive)));
        let mut all: BTreeMap<&Name, StayingClients> = BTreeMap::new();
        for (resource, motive) in moving.chain(waiting).filter(|(resource, _)| !is_listed(listed, resource)) {
            let Some(on) = self.ledger.assignment.assignees.get(resource) else { continue };
            let clients = all.entry(on).or_insert_with(|| staying_on(on, motive.clone(), PAUSED_REASON));
            clients.resources.push(resource.clone());
        }
        all.into_values().collect()
    }
}

fn is_listed(listed: &[StayingClients], resource: &RouteResource) -> bool {
    listed.iter().any(|clients| clients.resources.contains(resource))
}

fn staying_on(on: &Name, motive: String, why: &str) -> StayingClients {
    StayingClients {
        member: on.clone(),
        resources: Vec::new(),
        motive,
        why: why.to_owned(),
        is_reported_elsewhere: true,
    }
}
