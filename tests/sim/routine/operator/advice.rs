//! Tries the advice at the end of a cell. If clients are not served, and the first advice is a command of `vipctl`, vipd has to
//! accept that command, and the clients have to be better off, unless the advice calls itself a trial.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_api::advice::TRIAL;
use vipd_api::proto::order_request::Order;
use vipd_api::proto::{self, OrderRequest, Status, TransferLeaderRequest};
use vipd_api::rescue;
use vipd_api::routes::key;
use vipd_api::verdict::Verdict;
use vipd_api::words::AdminFailureKind;
use vipd_model::RouteKey;
use vipd_node::rpc::admin_handler::{AdminFailure, AdminHandler};
use vipd_runtime::simulated::true_now;

use super::{Operator, secs};
use crate::routine::cells::{Action, Change};
use crate::routine::observer::{Benefit, Harm, Outcome};

/// How long the clients may take to gain from the command. Packets follow a route within 3 s.
const RELIEF_TIMEOUT: Duration = secs(7);

type Benefits = BTreeMap<RouteKey, BTreeSet<Benefit>>;

impl Operator<'_> {
    pub(super) async fn try_advice(&mut self, status: &Status, outcome: &mut Outcome) {
        let Some(first) = status.problem_details.first() else { return };
        let remedy = &first.remedy;
        if Verdict::of(status) == Verdict::Served || commands(remedy).is_empty() {
            return;
        }
        outcome.has_tried_advice = true;
        self.world.env.referee.log(&format!("the operator follows the advice: {remedy}"));
        if let Err(words) = self.follow(remedy, status).await {
            outcome.note(Harm::BadAdvice, format!("the advice is \"{remedy}\", but {words}"));
        }
    }

    async fn follow(&mut self, remedy: &str, status: &Status) -> Result<(), String> {
        let (before, is_forced) = (self.benefits_of_clients(), remedy.contains("--force"));
        for line in commands(remedy) {
            if line.starts_with("rescue") {
                self.rescue(status)?;
                continue;
            }
            let words = line.split(' ').map(str::to_owned).collect();
            match self.call(|member| run(member, words, is_forced)).await {
                // The drain is in force, but waits in vain for the route table that EC2 denies.
                Err(failure) if failure.kind() == AdminFailureKind::Failed && self.has_denied_table() => {}
                Err(failure) => return Err(format!("vipd answers: {}", failure.cause)),
                Ok(()) => {}
            }
        }
        // A trial promises no relief.
        if remedy.starts_with(TRIAL) {
            return Ok(());
        }
        let end = true_now() + RELIEF_TIMEOUT;
        loop {
            let after = self.benefits_of_clients();
            if self.are_better_off(&before, &after, is_forced) {
                return Ok(());
            }
            if true_now() >= end {
                return Err(format!("the clients get {after:?} instead of {before:?}"));
            }
            self.wait(secs(1)).await;
        }
    }

    /// Stands in for `vipctl rescue` and its script, which points each wrong route to its member.
    fn rescue(&self, status: &Status) -> Result<(), String> {
        if !rescue::is_owner_blocked(status) {
            return Err("vipctl rescue refuses".to_owned());
        }
        for vip in &status.vips {
            for route in vip.routes.iter().filter(|route| !route.in_sync) {
                let server = status.members.iter().find(|m| Some(&m.name) == route.member.as_ref());
                let eni = server.and_then(|server| server.eni.parse().ok()).ok_or("a route has no member")?;
                self.world.env.ec2.set(&key(vip, route).ok_or("a route has no key")?, &eni);
            }
        }
        Ok(())
    }

    fn has_denied_table(&self) -> bool {
        matches!(self.cell.action, Action::Rollout(Change::AddDeniedTable, _))
    }

    /// Some clients have gained, and none has lost. A forced command may trade something undeclared for something declared,
    /// because its advice names that price.
    fn are_better_off(&self, before: &Benefits, after: &Benefits, is_forced: bool) -> bool {
        let is_declared =
            |benefit: &Benefit| self.world.is_declared(*benefit) && !self.is_invisible(*benefit);
        let has_paid_off = |(key, had): (&RouteKey, &BTreeSet<Benefit>)| {
            let (lost, gained) = (had - &after[key], &after[key] - had);
            lost.is_empty() || (is_forced && !lost.iter().any(is_declared) && gained.iter().any(is_declared))
        };
        before != after && before.iter().all(has_paid_off)
    }
}

/// The arguments of each command of `vipctl` in `remedy` that changes something.
fn commands(remedy: &str) -> Vec<&str> {
    let lines = remedy.split("vipctl ").skip(1).filter_map(|rest| rest.split([',', ';', ':', '&']).next());
    lines.map(str::trim).filter(|line| !line.starts_with("doctor")).collect()
}

async fn run(member: AdminHandler, words: Vec<String>, force: bool) -> Result<(), proto::Failure> {
    let order = |order: Order, name: &str| {
        member.order(OrderRequest {
            order: order.into(),
            member: name.to_owned(),
            force,
            ..OrderRequest::default()
        })
    };
    let answer = match Vec::from_iter(words.iter().map(String::as_str))[..] {
        ["drain", name] | ["drain", name, "--force"] => order(Order::Drain, name).await.map(drop),
        ["undrain", name] => order(Order::Undrain, name).await.map(drop),
        ["resume"] => order(Order::Resume, "").await.map(drop),
        ["transfer-leader", "--to", name] | ["transfer-leader", "--to", name, "--force"] => {
            let request = TransferLeaderRequest {
                to: Some(name.to_owned()),
                force,
                ..TransferLeaderRequest::default()
            };
            member.transfer(request).await.map(drop)
        }
        _ => {
            let cause = format!("the table cannot run vipctl {words:?}");
            return Err(proto::Failure { kind: AdminFailureKind::Usage.into(), cause, next: String::new() });
        }
    };
    answer.map_err(|AdminFailure(failure)| failure)
}
