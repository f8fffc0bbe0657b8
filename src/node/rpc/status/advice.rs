//! Asks the engine which command of `vipctl` would help, and puts the answer into words. `status` judges no command itself.

use super::View;
use super::clients::{JudgedRoute, Target};
use super::harm;
use vipd_api::proto::{self, Problem};
use vipd_api::routes::key;
use vipd_engine::decide::{Advice, Force, Hold, Step, WayOut};
use vipd_model::Name;

pub(super) const NO_ALTERNATIVE: &str = "no other member can serve, so a move would not help";

impl View<'_> {
    /// The members on which the clients of a route would be served in full. `problems` are those of the members.
    pub(super) fn refuges(
        &self,
        members: &[proto::Member],
        problems: &[Problem],
        judged: &JudgedRoute<'_>,
    ) -> Vec<Name> {
        let would_fail = |member: &proto::Member| {
            let may_recur =
                matches!(&judged.target, Target::Harmed(server, harm) if harm.may_recur(server, member));
            may_recur || harm::worst(problems, member, judged.vip).is_some()
        };
        let is_spared = |name: &Name| members.iter().any(|m| m.name == name.as_str() && !would_fail(m));
        self.engine.refuges(is_spared)
    }

    /// `None` if only another member can tell.
    pub(super) fn way_out(
        &self,
        judged: &JudgedRoute<'_>,
        server: &proto::Member,
        refuges: &[Name],
    ) -> Option<WayOut> {
        self.engine.way_out(self.now, &key(judged.vip, judged.route)?.resource(), &server.name, refuges)
    }

    /// The command that makes a waiting move to `to` now. Empty if the owner would refuse every command.
    pub(super) fn end_of_wait(&self, to: &Name) -> String {
        let advice = self.engine.transfer_advice(self.now, to);
        advice.map(|advice| command(&advice, " moves it now")).unwrap_or_default()
    }
}

/// The command line, followed by `effect` and by what `--force` overrides.
pub(super) fn command(Advice { steps, force }: &Advice, effect: &str) -> String {
    let option = if *force == Force::NotNeeded { "" } else { " --force" };
    let line = |step: &Step| match step {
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

/// Returns the step that lets the engine move the clients, if an operator's order holds them.
pub(super) fn release_step(hold: &Hold) -> Option<String> {
    match hold {
        Hold::Pause { target } => {
            Some(format!("{target} could serve, but the cluster is paused: vipctl resume"))
        }
        Hold::Drain { target } => Some(undrain_step(target)),
        Hold::NoTarget => None,
    }
}

pub(super) fn undrain_step(name: &Name) -> String {
    format!("{name} could serve, but an operator has drained it: vipctl undrain {name}")
}
