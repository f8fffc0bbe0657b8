//! Asks the engine which command of `vipctl` would help, and puts the answer into words. `status` judges no command itself.

use super::View;
use super::clients::{JudgedRoute, Target};
use super::harm::{self, Recurs};
use super::members::Seen;
use vipd_api::advice::TRIAL;
use vipd_api::proto::Problem;
use vipd_api::routes::key;
use vipd_engine::decide::{Advice, Force, Hold, Step, WayOut};
use vipd_model::{Health, Name};

pub(super) const NO_ALTERNATIVE: &str = "no other member can serve, so a move would not help";

/// The members to which the clients of a route could go.
#[derive(Debug, Default)]
pub(super) struct Refuges {
    /// These would serve the clients in full.
    pub sure: Vec<Name>,
    /// vipd has no proof either way for these.
    pub possible: Vec<Name>,
}

impl Refuges {
    pub(super) fn are_none(&self) -> bool {
        self.sure.is_empty() && self.possible.is_empty()
    }
}

impl View<'_> {
    /// `problems` are those of the members.
    pub(super) fn refuges(
        &self,
        members: &[Seen<'_>],
        problems: &[Problem],
        judged: &JudgedRoute<'_>,
    ) -> Refuges {
        let (could_serve, mut refuges) = (self.engine.refuges(), Refuges::default());
        let assignee = match &judged.target {
            Target::Member(assignee, _) | Target::Presumed(assignee, _) | Target::Harmed(assignee, _) => {
                Some(*assignee)
            }
            _ => None,
        };
        // Backends that are all down do not rule a member out if the clients do without them already.
        let needs_no_backend = assignee.is_some_and(lives_without_backends);
        for member in
            members.iter().filter(|member| assignee.is_none_or(|assignee| assignee.name != member.name))
        {
            let name = member.agreed.name.clone();
            let recurs = match &judged.target {
                _ if harm::worst(problems, member, judged.vip).is_some() => Recurs::Yes,
                Target::Harmed(assignee, harm) => harm.recurs(assignee, member),
                _ => Recurs::No,
            };
            match (recurs, could_serve.contains(&name)) {
                (Recurs::No, true) => refuges.sure.push(name),
                (Recurs::Perhaps, true) => refuges.possible.push(name),
                (Recurs::No | Recurs::Perhaps, false) if is_unjudged(member, needs_no_backend) => {
                    refuges.possible.push(name)
                }
                _ => {}
            }
        }
        refuges.sure.sort();
        refuges.possible.sort();
        refuges
    }

    /// `None` if only another member can tell.
    pub(super) fn way_out(
        &self,
        judged: &JudgedRoute<'_>,
        assignee: &Seen<'_>,
        refuges: &[Name],
    ) -> Option<WayOut> {
        self.engine.way_out(self.now, &key(judged.vip, judged.route)?.resource(), &assignee.name, refuges)
    }

    /// The command that returns the VIP to the former owner `to`, which then keeps its open connections. `None` if that would
    /// overrule a drain or a pause, serve the clients worse, or reset the connections of an Elastic IP.
    pub(super) fn way_back(&self, to: &Name) -> Option<String> {
        let assignment = &self.engine.ledger().assignment;
        if !self.engine.is_owner() || assignment.may_have_elastic_ip(&self.config.member) {
            return None;
        }
        let advice = self.engine.transfer_advice(self.now, to)?;
        (advice.force == Force::NotNeeded && advice.steps == [Step::TransferTo(to.clone())])
            .then(|| command(&advice, ""))
    }

    /// The command that makes a waiting move to `to` now. Empty if the owner would refuse every command.
    pub(super) fn end_of_wait(&self, to: &Name) -> String {
        let advice = self.engine.transfer_advice(self.now, to);
        advice.map_or_default(|advice| command(&advice, " moves it now"))
    }
}

/// Returns true for a member that may serve clients, although its checks or its backends do not show that.
fn is_unjudged(member: &Seen<'_>, needs_no_backend: bool) -> bool {
    let may_own =
        member.is_reachable && member.is_voter && !member.agreed.witness && member.peer.ineligible.is_none();
    may_own
        && match member.health {
            Health::Unknown(_) => true,
            Health::Healthy | Health::NotChecked => needs_no_backend && lives_without_backends(member),
            Health::Unhealthy(_) | Health::Absent(_) => false,
        }
}

fn lives_without_backends(member: &Seen<'_>) -> bool {
    member.peer.are_all_proxies_down && !member.requests.serves_nobody
}

/// The command line, followed by `effect` and by what `--force` overrides.
pub(super) fn command(Advice { steps, force }: &Advice, effect: &str) -> String {
    let option = if *force == Force::NotNeeded { "" } else { " --force" };
    let line = |step: &Step| match step {
        Step::Undrain(name) => format!("vipctl undrain {name}"),
        Step::Drain(name) => format!("vipctl drain {name}{option}"),
        Step::TransferTo(name) => format!("vipctl transfer-leader --to {name}{option}"),
    };
    let line = Vec::from_iter(steps.iter().map(line)).join(" && ");
    match force {
        Force::NotNeeded => format!("{line}{effect}"),
        Force::OverridesPause => format!("{line}{effect}, in spite of the pause"),
        Force::Costs(price) => format!("{line}{effect}, at a price: {price}"),
    }
}

/// Words a command that may or may not help. `moves_elastic_ip` is true if trying it has a price.
pub(super) fn trial(advice: &Advice, moves_elastic_ip: bool) -> [String; 2] {
    let price = if moves_elastic_ip { ", which resets the connections of an Elastic IP" } else { "" };
    let undo = |step: &Step| match step {
        Step::Drain(name) => Some(format!("vipctl undrain {name}")),
        Step::Undrain(_) | Step::TransferTo(_) => None,
    };
    let undo = Vec::from_iter(advice.steps.iter().filter_map(undo)).join(" && ");
    let doubt = "vipd cannot tell whether the other members fail in the same way";
    [
        format!("{TRIAL}{}", command(advice, price)),
        if undo.is_empty() { doubt.to_owned() } else { format!("{doubt}; if they do: {undo}") },
    ]
}

/// Returns the step that lets the engine move the clients, if an operator's order holds them.
pub(super) fn release_step(hold: &Hold) -> Option<String> {
    match hold {
        Hold::Pause { target } => {
            Some(format!("{target} could serve, but the cluster is paused: vipctl resume"))
        }
        Hold::Drain { target } => Some(undrain_step(target)),
        Hold::DrainAndPause { target } => Some(format!("{} && vipctl resume", undrain_step(target))),
        Hold::NoTarget => None,
    }
}

fn undrain_step(name: &Name) -> String {
    format!("{name} could serve, but an operator has drained it: vipctl undrain {name}")
}
