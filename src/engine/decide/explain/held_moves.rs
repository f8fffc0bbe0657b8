//! Lists for the journal every move that the leader wants and does not make.

use std::collections::BTreeMap;

use super::what_if::resume;
use crate::decide::choice::place::reasons::PAUSED;
use crate::decide::{Engine, Stage, Staying};
use vipd_model::{Name, Resource, Time};

impl Engine {
    /// Like [`Self::staying`], but also covers the returns during a pause, and a leader that must not own the VIP.
    pub fn held_moves(&self, now: Time) -> Vec<Staying> {
        if let (Stage::Claiming(_), Some(objections)) = (&self.stage, self.nobody_may_own()) {
            let on = self.ledger.owner().unwrap_or(&self.settings.me);
            return vec![held(on, objections, "no member is allowed to own the VIP")];
        }
        let mut all = self.staying(now);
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
    fn paused_vip(&self) -> Option<Staying> {
        let motive = self.after_order(resume, |facts, owning| {
            facts.vip_motive(&facts.decide_as_owner(&Self::owner_state(owning, Vec::new())))
        })??;
        self.do_clients_follow_owner().then(|| held(&self.settings.me, motive, PAUSED))
    }

    fn paused_resources(&self, listed: &[Staying]) -> Vec<Staying> {
        let Some((next, anyway)) = self.assignment_after(resume).zip(self.assignment_after(|_| {})) else {
            return Vec::new();
        };
        let moving = next.moves.iter().filter(|(resource, _)| !anyway.moves.contains_key(*resource));
        let moving = moving.map(|(resource, why)| (resource, &why.reason));
        let waiting = next
            .staying
            .iter()
            .flat_map(|held| held.resources.iter().map(|resource| (resource, &held.motive)));
        let is_listed =
            |resource: &Resource| listed.iter().any(|clients| clients.resources.contains(resource));
        let mut all: BTreeMap<&Name, Staying> = BTreeMap::new();
        for (resource, motive) in moving.chain(waiting).filter(|(resource, _)| !is_listed(resource)) {
            let Some(on) = self.ledger.assignment.assignees.get(resource) else { continue };
            let clients = all.entry(on).or_insert_with(|| held(on, motive.clone(), PAUSED));
            clients.resources.push(resource.clone());
        }
        all.into_values().collect()
    }
}

fn held(on: &Name, motive: String, why: &str) -> Staying {
    Staying { on: on.clone(), resources: Vec::new(), motive, why: why.to_owned(), has_own_problem: true }
}
