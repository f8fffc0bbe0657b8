//! Checks the verdict at the end of a cell: `status` has the word that VIPCTL.md gives for what the clients get.
//!
//! [`Operator::is_invisible`] lists the exceptions, and so does LIMITS.md, "What vipd cannot see".

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_api::proto::Status;
use vipd_api::verdict::Verdict;
use vipd_model::RouteKey;
use vipd_node::rpc::admin_handler::AdminHandler;
use vipd_runtime::simulated::true_now;

use super::{Operator, secs};
use crate::routine::cells::{Action, Change, State, THIRD};
use crate::routine::observer::Benefit;
use crate::simulator::ec2::spare_route;
use crate::simulator::haproxy::{API, APP};
use crate::simulator::member::seat_behind;

/// How long the verdict may be wrong. A backend's counter has to rise for 4 s, and a report takes another second.
const VERDICT_TIMEOUT: Duration = secs(10);

impl Operator<'_> {
    /// Returns the first status with the right verdict, or else describes the wrong one. Time passes meanwhile, so the
    /// observer must have ended.
    pub(super) async fn right_verdict(&mut self) -> Result<Status, String> {
        let end = true_now() + VERDICT_TIMEOUT;
        loop {
            let ask = |asked: AdminHandler| async move { asked.status(false).await };
            let status =
                self.call(ask).await.map_err(|failure| format!("status fails: {}", failure.0.cause))?;
            let (said, due) = (Verdict::of(&status), self.due_verdict());
            if said == due {
                return Ok(status);
            }
            if true_now() >= end {
                let (lacking, problems) = (self.lacking(), status.problems);
                return Err(format!(
                    "status says {said:?} instead of {due:?}, as the clients lack {lacking:?}: {problems:?}"
                ));
            }
            for seat in BTreeSet::from_iter(self.servers_of_clients().into_values().flatten()) {
                self.world.seats[seat].change_backends(|backends| {
                    backends.request(APP);
                    backends.request(API);
                });
            }
            self.wait(secs(1)).await;
        }
    }

    /// vipd does not connect to the VIP. So it can only suspect an outage behind a route to a stranger or a `bind` line that
    /// misses the VIP, and an owner without EC2 does not even see the stranger.
    fn due_verdict(&self) -> Verdict {
        let (world, lacking) = (&*self.world, self.lacking());
        let is_unserved = |key: &RouteKey| lacking[key].contains(&Benefit::Connection);
        let unserved: Vec<Option<usize>> = self
            .servers_of_clients()
            .into_iter()
            .filter(|(key, _)| is_unserved(key))
            .map(|(_, seat)| seat)
            .collect();
        let is_unbound =
            |seat: usize| world.seats[seat].serves() && !world.env.firewalls.binding(seat).covers_clients();
        let strangers = usize::from(
            lacking.contains_key(&spare_route()) && seat_behind(&world.env.ec2.spare_target()).is_none(),
        );
        let suspected = strangers + unserved.iter().flatten().filter(|seat| is_unbound(**seat)).count();
        let is_owner_blind = world.permit_holder().is_some_and(|owner| !world.env.ec2.is_reached_by(owner));
        let mut servers = self.servers_of_clients().into_values().flatten();
        let has_lost_rules = servers.any(|seat| world.seats[seat].backends.has_lost_rules);
        if lacking.values().all(BTreeSet::is_empty) {
            if has_lost_rules { Verdict::Unknown } else { Verdict::Served }
        } else if unserved.len() == 1 && strangers == 1 && is_owner_blind {
            Verdict::Unknown
        } else if suspected > 0 && suspected == unserved.len() {
            Verdict::ProbablyNotServed
        } else if unserved.len() == lacking.len() {
            Verdict::NotServed
        } else {
            Verdict::PartlyServed
        }
    }

    /// What the clients of each route ask for and do not get, as far as vipd can see that.
    fn lacking(&self) -> BTreeMap<RouteKey, BTreeSet<Benefit>> {
        let mut wanted = self.wanted_benefits();
        wanted.retain(|benefit| !self.is_invisible(*benefit));
        self.benefits_of_clients().into_iter().map(|(key, got)| (key, &wanted - &got)).collect()
    }

    pub(super) fn benefits_of_clients(&self) -> BTreeMap<RouteKey, BTreeSet<Benefit>> {
        let benefits = |server: Option<usize>| server.map_or_default(|seat| self.world.benefits_at(seat));
        self.servers_of_clients().into_iter().map(|(key, server)| (key, benefits(server))).collect()
    }

    /// Returns true if vipd cannot see that clients lack `benefit`.
    pub(super) fn is_invisible(&self, benefit: Benefit) -> bool {
        match benefit {
            // The server passes its checks, and fails only the requests.
            Benefit::NoCanary => true,
            // A backup can be a real server.
            Benefit::RealServers => true,
            // The old files may serve as well as the new ones.
            Benefit::CurrentFiles => true,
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
        if self.world.seats.iter().any(|seat| self.world.env.firewalls.ports_of(seat.index).len() > 1) {
            wanted.insert(Benefit::SecondPort);
        }
        wanted
    }

    /// The host that accepts the clients of each managed route. `None` stands for clients that reach no host.
    pub(super) fn servers_of_clients(&self) -> BTreeMap<RouteKey, Option<usize>> {
        let (world, ec2) = (&*self.world, &self.world.env.ec2);
        let spare = world.seats[THIRD].keys.lists_spare_table.then(|| (spare_route(), ec2.spare_target()));
        let routes = ec2.effective_routes().into_iter().chain(spare);
        let server = |key: &RouteKey, seen| world.end_of_path(key, seat_behind(&seen)?);
        routes.map(|(key, seen)| (key.clone(), server(&key, seen))).collect()
    }
}
