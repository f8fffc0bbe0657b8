//! Tries the advice at the end of a cell. If clients are not served, and the first advice is a command of `vipctl`, vipd has to
//! accept that command, and the clients have to be better off.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_api::clients::Clients;
use vipd_api::proto::order_request::Order;
use vipd_api::proto::{OrderRequest, Status, TransferLeaderRequest};
use vipd_model::RouteKey;
use vipd_node::rpc::admin_handler::{AdminHandler, Failure};
use vipd_runtime::simulated::true_now;

use super::{Operator, secs};
use crate::routine::observer::{Benefit, Harm, Outcome};

/// How long the clients may take to gain from the command. Packets follow a route within 3 s.
const RELIEF_TIMEOUT: Duration = secs(7);

type Benefits = BTreeMap<RouteKey, BTreeSet<Benefit>>;

impl Operator<'_> {
    pub(super) async fn try_advice(&mut self, status: &Status, outcome: &mut Outcome) {
        let outage = status.problem_details.first().filter(|_| Clients::of(status) != Clients::Served);
        let Some(line) = outage.and_then(|outage| command_line(&outage.remedy)) else { return };
        outcome.has_tried_advice = true;
        self.world.env.referee.log(&format!("the operator runs the advice: vipctl {line}"));
        if let Err(words) = self.follow(line).await {
            outcome.note(Harm::BadAdvice, format!("vipctl {line} is advised, but {words}"));
        }
    }

    async fn follow(&mut self, line: &str) -> Result<(), String> {
        let (before, is_forced) = (self.benefits_of_clients(), line.contains("--force"));
        let words = line.split(' ').map(str::to_owned).collect();
        self.call(|member| run(member, words, is_forced)).await?;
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

/// The arguments of the command of `vipctl` in `remedy`, if that command changes something.
fn command_line(remedy: &str) -> Option<&str> {
    let line = remedy.split_once("vipctl ")?.1.split([',', ';', ':']).next()?;
    (!line.starts_with("doctor")).then_some(line)
}

async fn run(member: AdminHandler, words: Vec<String>, force: bool) -> Result<(), String> {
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
        _ => return Err("the table cannot run it".to_owned()),
    };
    answer.map_err(|Failure(failure)| format!("vipd answers: {}", failure.cause))
}
