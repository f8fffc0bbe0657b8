//! Finds the command that ends an outage, for `status`. A command is advised only if the code that judges operators'
//! requests would accept it now, and if the choice would then take the clients to a member that serves them.

use super::choice::evidence::members::MemberState;
use super::what_if::resume;
use super::{Directive, Engine, Hold, Refusal, Request, RequestId, Requested, WhilePaused};
use vipd_model::{Name, Resource, Time};

/// How an operator gets clients off a member on which vipd leaves them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WayOut {
    Command(Advice),
    /// Only drained members would serve the clients, and this is one of them.
    Undrain(Name),
    /// `target` would serve the clients, but no command takes them there now.
    Refused {
        target: Name,
        why: String,
    },
    /// No other member would serve the clients.
    Nowhere,
}

/// Commands that the owner would accept now. There is one, unless a drain alone would pass the clients to another bad member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Advice {
    pub steps: Vec<Step>,
    pub force: Force,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    Drain(Name),
    TransferTo(Name),
}

/// Whether a command needs `--force`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Force {
    NotNeeded,
    OverridesPause,
    /// The clients lose something, which the words name.
    Costs(String),
}

impl Force {
    fn severity(&self) -> u8 {
        match self {
            Self::NotNeeded => 0,
            Self::OverridesPause => 1,
            Self::Costs(_) => 2,
        }
    }
}

impl Engine {
    /// What holds the clients of `resource` on a member that fails. Only the owner knows.
    pub fn hold(&self, resource: &Resource) -> Option<Hold> {
        let (assignment, is_paused) = (&self.ledger.assignment, self.ledger.paused.is_some());
        let of_vip = self.is_owner().then(|| self.facts().hold_of_vip())?;
        let (hold, stays_in_pause) = match assignment.servers.get(resource) {
            None => (of_vip, true),
            Some(server) => {
                let own = self.assignment_after(resume)?.holds.remove(resource);
                let stays_in_pause = self.standings.get(server).is_some_and(|record| record.stays_in_pause());
                // With single routing, an Elastic IP reaches another member by following the VIP.
                let needs_vip = own == Some(Hold::NoTarget) && self.follows_vip(resource) && of_vip.is_some();
                if needs_vip { (of_vip, true) } else { (own, stays_in_pause) }
            }
        };
        hold.filter(|hold| (is_paused && stays_in_pause) || !matches!(hold, Hold::Pause { .. }))
    }

    /// The members that would serve every client, drained or not. `is_spared` is false for a member on
    /// which the clients would meet a fault that only `status` knows of.
    pub fn refuges(&self, is_spared: impl Fn(&Name) -> bool) -> Vec<Name> {
        let members = self.members();
        let is_refuge = |member: &&MemberState<'_>| members.could_serve(member) && is_spared(member.name());
        let mut refuges: Vec<Name> =
            members.iter().filter(is_refuge).map(|member| member.name().clone()).collect();
        refuges.sort();
        refuges
    }

    /// Finds the cheapest command that takes the clients of `resource` from `server` to one of `refuges`. Returns `None` unless
    /// this member is the owner, and wants the clients on `server`.
    pub fn way_out(&self, now: Time, resource: &Resource, server: &str, refuges: &[Name]) -> Option<WayOut> {
        let server =
            self.ledger.server_of(resource).filter(|name| self.is_owner() && name.as_str() == server)?;
        let others = refuges.iter().filter(|name| *name != server);
        let (drained, undrained): (Vec<&Name>, Vec<&Name>) =
            others.partition(|name| self.ledger.drained.contains(*name));
        let Some(&target) = undrained.first() else {
            return Some(drained.first().map_or(WayOut::Nowhere, |&name| WayOut::Undrain(name.clone())));
        };
        let drains = self.drains_off(now, resource, server, &undrained);
        let transfers = undrained.iter().filter(|to| self.can_follow_vip(resource, to));
        let transfers = transfers.filter_map(|to| self.transfer_advice(now, to));
        // The drain wins a tie, because it leaves the target to the choice.
        let accepted = drains.clone().into_iter().chain(transfers);
        Some(match accepted.min_by_key(|advice| advice.force.severity()) {
            Some(advice) => WayOut::Command(advice),
            None => WayOut::Refused { target: target.clone(), why: drains.err().unwrap_or_default() },
        })
    }

    /// The command that moves the VIP to `to` now, if the owner would accept one.
    pub fn transfer_advice(&self, now: Time, to: &Name) -> Option<Advice> {
        let step = Step::TransferTo(to.clone());
        let force = self.force_for(now, &step).ok()?;
        Some(Advice { steps: vec![step], force: self.priced(force, &self.settings.me, to) })
    }

    /// The drains that take `resource` from `server` to one of `refuges`, or else why there are none. No command names the
    /// target of a zone's table, so each other member that would get the table has to be drained too.
    fn drains_off(
        &self,
        now: Time,
        resource: &Resource,
        server: &Name,
        refuges: &[&Name],
    ) -> Result<Advice, String> {
        let (mut drained, mut force, mut next) = (Vec::new(), Force::NotNeeded, server.clone());
        while !refuges.contains(&&next) {
            if !drained.is_empty() && self.follows_vip(resource) {
                return Err(format!("a drain would take them to {next}, which does not serve them either"));
            }
            let needed =
                self.force_for(now, &Step::Drain(next.clone())).map_err(|refusal| refusal.without_quote())?;
            force = std::cmp::max_by_key(needed, force, Force::severity);
            drained.push(next);
            next = (self.server_after_drains(now, &drained, &force, resource))
                .ok_or("a drain would leave them where they are")?;
        }
        Ok(Advice {
            steps: drained.into_iter().map(Step::Drain).collect(),
            force: self.priced(force, server, &next),
        })
    }

    /// Judges `step` as if an operator had requested it, first without `--force` and then with it.
    fn force_for(&self, now: Time, step: &Step) -> Result<Force, Refusal> {
        let judge = |force: &Force| match step {
            Step::Drain(name) => self.check_order(now, &request(now, force), &Directive::Drain(name.clone())),
            Step::TransferTo(name) => self.target(now, Some(name), &request(now, force)).map(drop),
        };
        if judge(&Force::NotNeeded).is_ok() {
            return Ok(Force::NotNeeded);
        }
        let force = match judge(&Force::OverridesPause) {
            Ok(()) => Force::OverridesPause,
            Err(Refusal::NobodyFit(objections)) => Force::Costs(objections),
            Err(refusal) => Force::Costs(refusal.without_quote()),
        };
        judge(&force).map(|()| force)
    }

    /// A refusal lists the objections to every member. The operator needs only that to the member which gets the clients.
    fn priced(&self, force: Force, from: &Name, to: &Name) -> Force {
        let members = self.members();
        let loss = members.get(to).zip(members.get(from)).and_then(|(to, from)| members.why_worse(to, from));
        match (force, loss) {
            (Force::Costs(_), Some(loss)) => Force::Costs(Refusal::Worse(to.clone(), loss).to_string()),
            (force, _) => force,
        }
    }

    /// The member that would serve `resource` after these drains. `None` if it would stay on a drained member.
    fn server_after_drains(
        &self,
        now: Time,
        drained: &[Name],
        force: &Force,
        resource: &Resource,
    ) -> Option<Name> {
        if self.follows_vip(resource) && drained.contains(&self.settings.me) {
            let next_owner = self.target(now, None, &request(now, force)).ok()?.name;
            return self.can_follow_vip(resource, &next_owner).then_some(next_owner);
        }
        let mut next = self.assignment_after(|ledger| ledger.drained.extend(drained.iter().cloned()))?;
        next.servers.remove(resource).filter(|server| !drained.contains(server))
    }

    /// Returns true if a requested move of the VIP takes `resource` along.
    fn follows_vip(&self, resource: &Resource) -> bool {
        !self.ledger.assignment.is_zonal || !self.ledger.assignment.servers.contains_key(resource)
    }

    fn can_follow_vip(&self, resource: &Resource, to: &Name) -> bool {
        self.follows_vip(resource)
            && (matches!(resource, Resource::Table(_)) || self.can_receive_elastic_ips(to))
    }
}

/// A request with just the options that `force` stands for. `--force` sets both of them, and the checks read nothing else.
fn request(now: Time, force: &Force) -> Request {
    Request {
        id: RequestId(0),
        what: Requested::Rebalance,
        while_paused: if *force == Force::NotNeeded { WhilePaused::Refuse } else { WhilePaused::Move },
        is_forced: matches!(force, Force::Costs(_)),
        deadline: now,
    }
}
