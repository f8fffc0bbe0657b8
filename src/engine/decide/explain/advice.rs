//! Finds the command that ends an outage, for `status`. A command is advised only if the code that judges operators'
//! requests would accept it now, and if the choice would then take the clients to a member that serves them.

use super::what_if::resume;
use crate::decide::choice::PlacementFacts;
use crate::decide::choice::evidence::standing::MemberStandings;
use crate::decide::{
    ControlRequest, Engine, MoveBlocker, OperatorOrder, PausedMovePolicy, RequestId, RequestRefusal,
    RequestedAction,
};
use crate::ledger::Ledger;
use vipd_model::{Name, RouteResource, Time};

/// How an operator gets clients off a member on which vipd leaves them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MoveAdvice {
    Command(CommandAdvice),
    /// `target` would serve the clients, but no command takes them there now.
    Refused {
        target: Name,
        why: String,
    },
    /// No other member would serve the clients.
    NoTarget,
}

/// Commands that the owner would accept now. There is one, unless a drain alone would pass the clients to another bad member,
/// or only a drained member would serve them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommandAdvice {
    pub commands: Vec<AdvisedCommand>,
    pub force: ForceRequirement,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AdvisedCommand {
    Undrain(Name),
    Drain(Name),
    TransferTo(Name),
}

/// Whether a command needs `--force`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ForceRequirement {
    NotNeeded,
    OverridesPause,
    /// The clients lose something, which the words name.
    AcceptsLoss(String),
}

impl ForceRequirement {
    fn severity(&self) -> u8 {
        match self {
            Self::NotNeeded => 0,
            Self::OverridesPause => 1,
            Self::AcceptsLoss(_) => 2,
        }
    }
}

impl Engine {
    /// What holds the clients of `resource` on a member that fails. Only the owner knows.
    pub fn move_blocker(&self, resource: &RouteResource) -> Option<MoveBlocker> {
        let assignment = &self.ledger.assignment;
        let is_paused = self.ledger.paused.is_some();
        let of_vip = self.is_owner().then(|| self.facts().vip_blocker())?;
        let (hold, stays_in_pause) = match assignment.assignees.get(resource) {
            None => (of_vip, true),
            Some(assignee) => {
                let own = self.assignment_after(resume)?.blockers.remove(resource);
                let stays_in_pause =
                    self.standings.get(assignee).is_some_and(|record| record.stays_in_pause());
                // With single routing, an Elastic IP reaches another member by following the VIP.
                let needs_vip =
                    own == Some(MoveBlocker::NoTarget) && self.follows_vip(resource) && of_vip.is_some();
                if needs_vip { (of_vip, true) } else { (own, stays_in_pause) }
            }
        };
        match (hold?, is_paused && stays_in_pause) {
            (MoveBlocker::Pause { .. }, false) => None,
            (MoveBlocker::Drain { target }, true) => Some(MoveBlocker::DrainAndPause { target }),
            (hold, _) => Some(hold),
        }
    }

    /// The members that would serve every client as far as the engine knows, drained or not.
    pub fn alternative_members(&self) -> Vec<Name> {
        let members = self.members();
        members
            .iter()
            .filter(|member| members.could_serve(member))
            .map(|member| member.name().clone())
            .collect()
    }

    /// Finds the cheapest command that takes the clients of `resource` from `assignee` to one of `refuges`. Returns `None` unless
    /// this member is the owner, and wants the clients on `assignee`.
    pub fn move_advice(
        &self,
        now: Time,
        resource: &RouteResource,
        assignee: &str,
        refuges: &[Name],
    ) -> Option<MoveAdvice> {
        let assignee =
            self.ledger.assignee_of(resource).filter(|name| self.is_owner() && name.as_str() == assignee)?;
        let others = refuges.iter().filter(|name| *name != assignee);
        let (drained, undrained): (Vec<&Name>, Vec<&Name>) =
            others.partition(|name| self.ledger.drained.contains(*name));
        let adviser = |undrained| CommandAdviser { engine: self, now, undrained };
        Some(match drained.first() {
            Some(&name) if undrained.is_empty() => {
                adviser(Some(name)).move_advice(resource, assignee, &[name])
            }
            _ => adviser(None).move_advice(resource, assignee, &undrained),
        })
    }

    /// The command that moves the VIP to `to` now, if the owner would accept one.
    pub fn transfer_advice(&self, now: Time, to: &Name) -> Option<CommandAdvice> {
        CommandAdviser { engine: self, now, undrained: None }.transfer(to)
    }

    /// A refusal lists the objections to every member. The operator needs only that to the member which gets the clients.
    fn with_specific_loss(&self, force: ForceRequirement, from: &Name, to: &Name) -> ForceRequirement {
        let members = self.members();
        let loss = members.get(to).zip(members.get(from)).and_then(|(to, from)| members.why_worse(to, from));
        match (force, loss) {
            (ForceRequirement::AcceptsLoss(_), Some(loss)) => {
                ForceRequirement::AcceptsLoss(RequestRefusal::WouldServeWorse(to.clone(), loss).to_string())
            }
            (force, _) => force,
        }
    }

    /// Returns true if a requested move of the VIP takes `resource` along.
    fn follows_vip(&self, resource: &RouteResource) -> bool {
        !self.ledger.assignment.is_zonal || !self.ledger.assignment.assignees.contains_key(resource)
    }

    fn can_follow_vip(&self, resource: &RouteResource, to: &Name) -> bool {
        self.follows_vip(resource)
            && (matches!(resource, RouteResource::Table(_)) || self.can_receive_elastic_ips(to))
    }
}

/// Judges commands as the owner would, possibly after an undrain.
struct CommandAdviser<'a> {
    engine: &'a Engine,
    now: Time,
    undrained: Option<&'a Name>,
}

impl CommandAdviser<'_> {
    fn move_advice(&self, resource: &RouteResource, assignee: &Name, refuges: &[&Name]) -> MoveAdvice {
        let Some(&target) = refuges.first() else { return MoveAdvice::NoTarget };
        // A zone's table returns to its member by itself.
        if self.undrained.is_some() && self.assigned_after(&[], resource).as_ref() == Some(target) {
            return MoveAdvice::Command(self.advice([], ForceRequirement::NotNeeded));
        }
        let drains = self.drain_advice(resource, assignee, refuges);
        let transfers = refuges.iter().filter(|to| self.engine.can_follow_vip(resource, to));
        // The drain wins a tie, because it leaves the target to the choice.
        let accepted = drains.clone().into_iter().chain(transfers.filter_map(|to| self.transfer(to)));
        match accepted.min_by_key(|advice| advice.force.severity()) {
            Some(advice) => MoveAdvice::Command(advice),
            None => MoveAdvice::Refused { target: target.clone(), why: drains.err().unwrap_or_default() },
        }
    }

    fn advice(
        &self,
        steps: impl IntoIterator<Item = AdvisedCommand>,
        force: ForceRequirement,
    ) -> CommandAdvice {
        CommandAdvice {
            commands: self.undrained.cloned().map(AdvisedCommand::Undrain).into_iter().chain(steps).collect(),
            force,
        }
    }

    fn transfer(&self, to: &Name) -> Option<CommandAdvice> {
        let force = required_force(|force| self.successor(Some(to), force).map(drop)).ok()?;
        let force = self.engine.with_specific_loss(force, &self.engine.settings.me, to);
        Some(self.advice([AdvisedCommand::TransferTo(to.clone())], force))
    }

    /// The drains that take `resource` from `assignee` to one of `refuges`, or else why there are none. No command names the
    /// target of a zone's table, so each other member that would get the table has to be drained too.
    fn drain_advice(
        &self,
        resource: &RouteResource,
        assignee: &Name,
        refuges: &[&Name],
    ) -> Result<CommandAdvice, String> {
        let mut drained = Vec::new();
        let mut force = ForceRequirement::NotNeeded;
        let mut next = assignee.clone();
        while !refuges.contains(&&next) {
            if !drained.is_empty() && self.engine.follows_vip(resource) {
                return Err(format!("a drain would take them to {next}, which does not serve them either"));
            }
            let needed = required_force(|force| self.check_drain(&next, force))
                .map_err(|refusal| refusal.without_quote())?;
            force = std::cmp::max_by_key(needed, force, ForceRequirement::severity);
            drained.push(next);
            next = (self.assignee_after_drains(&drained, &force, resource))
                .ok_or("a drain would leave them where they are")?;
        }
        Ok(self.advice(
            drained.into_iter().map(AdvisedCommand::Drain),
            self.engine.with_specific_loss(force, assignee, &next),
        ))
    }

    /// The member that would serve `resource` after these drains. `None` if it would stay on a drained member.
    fn assignee_after_drains(
        &self,
        drained: &[Name],
        force: &ForceRequirement,
        resource: &RouteResource,
    ) -> Option<Name> {
        if self.engine.follows_vip(resource) && drained.contains(&self.engine.settings.me) {
            let next_owner = self.successor(None, force).ok()?;
            return self.engine.can_follow_vip(resource, &next_owner).then_some(next_owner);
        }
        self.assigned_after(drained, resource).filter(|assignee| !drained.contains(assignee))
    }

    fn assigned_after(&self, drained: &[Name], resource: &RouteResource) -> Option<Name> {
        self.engine
            .assignment_after(|ledger: &mut Ledger| {
                self.undrain(ledger);
                ledger.drained.extend(drained.iter().cloned());
            })?
            .assignees
            .remove(resource)
    }

    fn successor(&self, to: Option<&Name>, force: &ForceRequirement) -> Result<Name, RequestRefusal> {
        let request = request(self.now, force);
        self.judge(|facts, _| self.engine.transfer_target_among(facts, self.now, to, &request))
            .map(|successor| successor.name)
    }

    fn check_drain(&self, name: &Name, force: &ForceRequirement) -> Result<(), RequestRefusal> {
        let request = request(self.now, force);
        let drain = OperatorOrder::Drain(name.clone());
        self.judge(|facts, standings| {
            self.engine.check_order_among(facts, standings, self.now, &request, &drain)
        })
    }

    /// Runs the owner's `check` of a request on the facts that the undrain would leave.
    fn judge<T>(
        &self,
        check: impl FnOnce(&PlacementFacts<'_>, &MemberStandings) -> Result<T, RequestRefusal>,
    ) -> Result<T, RequestRefusal> {
        let engine = self.engine;
        if self.undrained.is_none() {
            return check(&engine.facts(), &engine.standings);
        }
        let verdict = engine.after_order(
            |ledger| self.undrain(ledger),
            |facts, _| check(facts, &engine.standings.next(facts, engine.lease_deadline())),
        );
        verdict.unwrap_or(Err(RequestRefusal::NotLeader))
    }

    fn undrain(&self, ledger: &mut Ledger) {
        ledger.drained.retain(|name| Some(name) != self.undrained);
    }
}

/// Finds the option with which `judge` accepts a command: first without `--force`, and then with it.
fn required_force(
    judge: impl Fn(&ForceRequirement) -> Result<(), RequestRefusal>,
) -> Result<ForceRequirement, RequestRefusal> {
    if judge(&ForceRequirement::NotNeeded).is_ok() {
        return Ok(ForceRequirement::NotNeeded);
    }
    let force = match judge(&ForceRequirement::OverridesPause) {
        Ok(()) => ForceRequirement::OverridesPause,
        Err(RequestRefusal::NoFitMember(objections)) => ForceRequirement::AcceptsLoss(objections),
        Err(refusal) => ForceRequirement::AcceptsLoss(refusal.without_quote()),
    };
    judge(&force).map(|()| force)
}

/// A request with just the options that `force` stands for. `--force` sets both of them, and the checks read nothing else.
fn request(now: Time, force: &ForceRequirement) -> ControlRequest {
    ControlRequest {
        id: RequestId(0),
        action: RequestedAction::Rebalance,
        pause_policy: if *force == ForceRequirement::NotNeeded {
            PausedMovePolicy::Refuse
        } else {
            PausedMovePolicy::Move
        },
        is_forced: matches!(force, ForceRequirement::AcceptsLoss(_)),
        deadline: now,
    }
}
