//! Checks the verdict at the end of a cell: `status` says `served` exactly if the clients get everything that they ask for.
//!
//! [`Operator::is_invisible`] lists the exceptions, and so does RUNBOOK.md, "What vipd cannot see".

use std::collections::BTreeSet;
use std::time::Duration;

use vipd_api::clients::Clients;
use vipd_node::rpc::admin_handler::AdminHandler;
use vipd_runtime::simulated::true_now;

use super::{Operator, secs};
use crate::ec2::spare_route;
use crate::routine::cells::{Action, Change, State, THIRD};
use crate::routine::observer::{API, APP, Benefit};
use crate::seat::seat_behind;

/// How long the verdict may be wrong. A backend's counter has to rise for 4 s, and a report takes another second.
const VERDICT_TIMEOUT: Duration = secs(10);

impl Operator<'_> {
    /// Describes the verdict if it stays wrong. Time passes meanwhile, so the observer must have ended.
    pub(super) async fn wrong_verdict(&mut self) -> Option<String> {
        let end = true_now() + VERDICT_TIMEOUT;
        loop {
            let words = self.contradiction().await?;
            if true_now() >= end {
                return Some(words);
            }
            for seat in self.servers_of_clients().into_iter().flatten() {
                self.world.seats[seat].change_backends(|backends| {
                    backends.request(APP);
                    backends.request(API);
                });
            }
            self.wait(secs(1)).await;
        }
    }

    async fn contradiction(&mut self) -> Option<String> {
        let ask = |asked: AdminHandler| async move { asked.status(false).await.unwrap_or_default() };
        let status = self.call(ask).await;
        let mut lacking: BTreeSet<Benefit> = BTreeSet::new();
        for server in self.servers_of_clients() {
            let got = server.map(|seat| self.world.benefits_at(seat)).unwrap_or_default();
            lacking.extend(&self.wanted_benefits() - &got);
        }
        lacking.retain(|benefit| !self.is_invisible(*benefit));
        let is_right = (Clients::of(&status) == Clients::Served) == lacking.is_empty();
        (!is_right).then(|| {
            format!(
                "status says {:?}, and the clients lack {lacking:?}: {:?}",
                status.clients, status.problems
            )
        })
    }

    /// Returns true if vipd cannot see that clients lack `benefit`.
    fn is_invisible(&self, benefit: Benefit) -> bool {
        match benefit {
            // The server passes its checks, and fails only the requests.
            Benefit::NoCanary => true,
            // The port is not declared, or has never worked on every member.
            Benefit::SecondPort => {
                matches!(self.cell.state, State::UndeclaredPort | State::NewPort | State::PortMissing)
            }
            Benefit::Connection | Benefit::App | Benefit::Api | Benefit::FreeSlot => false,
        }
    }

    /// Clients ask for nothing that the operator has retired, or has never offered.
    fn wanted_benefits(&self) -> BTreeSet<Benefit> {
        let mut wanted =
            BTreeSet::from([Benefit::Connection, Benefit::Api, Benefit::NoCanary, Benefit::FreeSlot]);
        if !matches!(self.cell.action, Action::Rollout(Change::RemoveRequiredBackend, _)) {
            wanted.insert(Benefit::App);
        }
        if self.world.seats.iter().any(|seat| self.world.env.firewalls.ports_of(seat.index).count() > 1) {
            wanted.insert(Benefit::SecondPort);
        }
        wanted
    }

    /// The hosts that accept the clients of the managed routes. `None` stands for clients that reach no host.
    fn servers_of_clients(&self) -> BTreeSet<Option<usize>> {
        let (world, ec2) = (&*self.world, &self.world.env.ec2);
        let spare = world.seats[THIRD].keys.lists_spare_table.then(|| (spare_route(), ec2.spare_target()));
        let routes = ec2.effective_routes().into_iter().chain(spare);
        routes.map(|(key, seen)| world.end_of_path(&key, seat_behind(&seen)?)).collect()
    }
}
