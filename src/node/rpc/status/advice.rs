//! Asks the engine which command of `vipctl` would help, and puts the answer into words. `status` judges no command itself.

use super::StatusInputs;
use super::clients::{JudgedRoute, JudgedRouteTarget};
use super::harm::{self, ImpactRecurrence};
use super::members::ObservedMember;
use vipd_api::advice::TRIAL;
use vipd_api::proto::Problem;
use vipd_api::routes::key;
use vipd_engine::decide::{AdvisedCommand, CommandAdvice, ForceRequirement, MoveAdvice, MoveBlocker};
use vipd_model::{Health, Name};

pub(super) const NO_ALTERNATIVE: &str = "no other member can serve, so a move would not help";

/// The members to which the clients of a route could go.
#[derive(Debug, Default)]
pub(super) struct MoveTargetCandidates {
    /// These would serve the clients in full.
    pub certain: Vec<Name>,
    /// vipd has no proof either way for these.
    pub possible: Vec<Name>,
}

impl MoveTargetCandidates {
    pub(super) fn is_empty(&self) -> bool {
        self.certain.is_empty() && self.possible.is_empty()
    }
}

impl StatusInputs<'_> {
    /// `problems` are those of the members.
    pub(super) fn alternative_members(
        &self,
        members: &[ObservedMember<'_>],
        problems: &[Problem],
        judged: &JudgedRoute<'_>,
    ) -> MoveTargetCandidates {
        let could_serve = self.engine.alternative_members();
        let mut refuges = MoveTargetCandidates::default();
        let assignee = match &judged.target {
            JudgedRouteTarget::Member(assignee, _)
            | JudgedRouteTarget::PresumedMember(assignee, _)
            | JudgedRouteTarget::ImpairedMember(assignee, _) => Some(*assignee),
            _ => None,
        };
        // Backends that are all down do not rule a member out if the clients do without them already.
        let needs_no_backend = assignee.is_some_and(serves_without_backends);
        for member in
            members.iter().filter(|member| assignee.is_none_or(|assignee| assignee.name != member.name))
        {
            let name = member.description.name.clone();
            let recurs = match &judged.target {
                _ if harm::worst_impact(problems, member, judged.vip).is_some() => ImpactRecurrence::Yes,
                JudgedRouteTarget::ImpairedMember(assignee, harm) => harm.recurrence(assignee, member),
                _ => ImpactRecurrence::No,
            };
            match (recurs, could_serve.contains(&name)) {
                (ImpactRecurrence::No, true) => refuges.certain.push(name),
                (ImpactRecurrence::Perhaps, true) => refuges.possible.push(name),
                (ImpactRecurrence::No | ImpactRecurrence::Perhaps, false)
                    if may_serve_unconfirmed(member, needs_no_backend) =>
                {
                    refuges.possible.push(name)
                }
                _ => {}
            }
        }
        refuges.certain.sort();
        refuges.possible.sort();
        refuges
    }

    /// `None` if only another member can tell.
    pub(super) fn outage_remedy(
        &self,
        judged: &JudgedRoute<'_>,
        assignee: &ObservedMember<'_>,
        refuges: &[Name],
    ) -> Option<MoveAdvice> {
        self.engine.move_advice(self.now, &key(judged.vip, judged.route)?.resource(), &assignee.name, refuges)
    }

    /// The command that returns the VIP to the former owner `to`, which then keeps its open connections. `None` if that would
    /// overrule a drain or a pause, serve the clients worse, or reset the connections of an Elastic IP.
    pub(super) fn move_back_command(&self, to: &Name) -> Option<String> {
        let assignment = &self.engine.ledger().assignment;
        if !self.engine.is_owner() || assignment.may_have_elastic_ip(&self.config.member) {
            return None;
        }
        let advice = self.engine.transfer_advice(self.now, to)?;
        (advice.force == ForceRequirement::NotNeeded
            && advice.commands == [AdvisedCommand::TransferTo(to.clone())])
        .then(|| command_line(&advice, ""))
    }

    /// The command that makes a waiting move to `to` now. Empty if the owner would refuse every command.
    pub(super) fn move_now_command(&self, to: &Name) -> String {
        let advice = self.engine.transfer_advice(self.now, to);
        advice.map_or_default(|advice| command_line(&advice, " moves it now"))
    }
}

/// Returns true for a member that may serve clients, although its checks or its backends do not show that.
fn may_serve_unconfirmed(member: &ObservedMember<'_>, needs_no_backend: bool) -> bool {
    let may_own = member.is_reachable
        && member.is_voter
        && !member.description.witness
        && member.peer.ineligible.is_none();
    may_own
        && match member.health {
            Health::Unknown(_) => true,
            Health::Healthy | Health::NotChecked => needs_no_backend && serves_without_backends(member),
            Health::Unhealthy(_) | Health::Absent(_) => false,
        }
}

fn serves_without_backends(member: &ObservedMember<'_>) -> bool {
    member.peer.are_all_proxies_down && !member.requests.serves_nobody
}

/// The command line, followed by `effect` and by what `--force` overrides.
pub(super) fn command_line(CommandAdvice { commands, force }: &CommandAdvice, effect: &str) -> String {
    let option = if *force == ForceRequirement::NotNeeded { "" } else { " --force" };
    let lines: Vec<_> = commands.iter().map(|step| format_command(step, option)).collect();
    let line = lines.join(" && ");
    match force {
        ForceRequirement::NotNeeded => format!("{line}{effect}"),
        ForceRequirement::OverridesPause => format!("{line}{effect}, in spite of the pause"),
        ForceRequirement::AcceptsLoss(price) => format!("{line}{effect}, at a price: {price}"),
    }
}

fn format_command(step: &AdvisedCommand, option: &str) -> String {
    match step {
        AdvisedCommand::Undrain(name) => format!("vipctl undrain {name}"),
        AdvisedCommand::Drain(name) => format!("vipctl drain {name}{option}"),
        AdvisedCommand::TransferTo(name) => format!("vipctl transfer-leader --to {name}{option}"),
    }
}

/// Words a command that may or may not help. `moves_elastic_ip` is true if trying it has a price.
pub(super) fn trial_advice(advice: &CommandAdvice, moves_elastic_ip: bool) -> [String; 2] {
    let price = if moves_elastic_ip { ", which resets the connections of an Elastic IP" } else { "" };
    let undo = advice.commands.iter().filter_map(undo_command).collect::<Vec<_>>().join(" && ");
    let doubt = "vipd cannot tell whether the other members fail in the same way";
    [
        format!("{TRIAL}{}", command_line(advice, price)),
        if undo.is_empty() { doubt.to_owned() } else { format!("{doubt}; if they do: {undo}") },
    ]
}

fn undo_command(step: &AdvisedCommand) -> Option<String> {
    match step {
        AdvisedCommand::Drain(name) => Some(format!("vipctl undrain {name}")),
        AdvisedCommand::Undrain(_) | AdvisedCommand::TransferTo(_) => None,
    }
}

/// Returns the step that lets the engine move the clients, if an operator's order holds them.
pub(super) fn release_step(hold: &MoveBlocker) -> Option<String> {
    match hold {
        MoveBlocker::Pause { target } => {
            Some(format!("{target} could serve, but the cluster is paused: vipctl resume"))
        }
        MoveBlocker::Drain { target } => Some(undrain_step(target)),
        MoveBlocker::DrainAndPause { target } => Some(format!("{} && vipctl resume", undrain_step(target))),
        MoveBlocker::NoTarget => None,
    }
}

fn undrain_step(name: &Name) -> String {
    format!("{name} could serve, but an operator has drained it: vipctl undrain {name}")
}
