//! Compares what the members say about the clients with what those clients get.
//!
//! No member can see the clients' own path to a host, or when packets begin to follow a route. The reference is
//! therefore what a client would get from the host that EC2 shows as the route's target.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_api::verdict::Verdict;
use vipd_runtime::simulated::true_now;

use crate::checks::BrokenProperty;
use crate::simulator::member::{Seat, seat_behind};
use crate::simulator::world::World;

pub const TRUTH: &str = "status tells the truth";

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long a verdict may be wrong while `harm.rs` compares the clients, which it does only if no member is isolated.
/// The owner needs up to 10 s to read the effect of a late call, plus a second each for the report and the gauge.
const NOTICED_WITHIN: Duration = Duration::from_secs(12);

/// How long a verdict may be wrong at other times, or if the owner does not reach EC2. A changed route may then show
/// only in a follower's next read, after 20 seconds. The alert for an outage fires after 30.
const READ_WITHIN: Duration = Duration::from_secs(25);

#[derive(Debug, Default)]
pub struct WrongVerdicts {
    /// Whether all clients were served at the last check.
    truth: bool,
    /// How much longer each member may contradict `truth`, by seat. The countdown pauses while its verdict is
    /// `unknown`.
    time_left: BTreeMap<usize, Duration>,
    next_check: Duration,
}

impl World {
    /// Fails the run if any member's verdict stays wrong for too long. The verdicts are scraped once a second.
    pub fn check_verdicts(&mut self) {
        if true_now() < self.wrong_verdicts.next_check {
            return;
        }
        // The verdict learns of a wrong `bind` line from the doctor, which is not simulated.
        if self.seats.iter().any(|seat| !self.env.firewalls.binding(seat.index).covers_clients()) {
            return;
        }
        let truth = self.do_shown_routes_serve();
        let owner_reads = || self.permit_holder().is_none_or(|owner| self.env.ec2.is_reached_by(owner));
        let limit = if self.comparison.is_some() && owner_reads() { NOTICED_WITHIN } else { READ_WITHIN };
        let is_excused = self.may_claim(!truth);
        let wrong = &mut self.wrong_verdicts;
        wrong.next_check = true_now() + CHECK_INTERVAL;
        if std::mem::replace(&mut wrong.truth, truth) != truth || is_excused {
            wrong.time_left.clear();
        }
        for seat in &self.seats {
            let Some(claim) = seat.claims_clients_served() else { continue };
            let left = wrong.time_left.remove(&seat.index).unwrap_or(limit);
            if claim != truth && left.is_zero() {
                let (name, verdict) =
                    (&self.env.names[seat.index], if claim { "served" } else { "not served" });
                self.env.referee.violated(TRUTH, format!("{name} keeps saying that clients are {verdict}"));
            } else if claim != truth {
                wrong.time_left.insert(seat.index, left.saturating_sub(CHECK_INTERVAL));
            }
        }
    }

    /// Fails if the owner's verdict is wrong now. Call it when the group is at rest.
    pub async fn status_tells_the_truth(&mut self) -> Result<(), BrokenProperty> {
        let Some(process) = self.permit_holder().and_then(|owner| self.seats[owner].process.as_ref()) else {
            return Ok(());
        };
        let handler = process.handler.clone();
        let status = process.host.run(async move { handler.status(true).await }).await;
        let Ok(Ok(status)) = status else { return Ok(()) };
        if Verdict::of(&status)
            .are_served()
            .is_none_or(|claim| claim == self.do_shown_routes_serve() || self.may_claim(claim))
        {
            return Ok(());
        }
        let routes = self.env.ec2.routes();
        Err((TRUTH, format!("it says {}: {:?}; the routes are {routes:?}", status.clients, status.problems)))
    }

    /// Returns true if the verdict `is_served` is acceptable, whether or not the routes lead to hosts that accept clients.
    fn may_claim(&self, is_served: bool) -> bool {
        if !is_served {
            // `routine/operator/verdict.rs` judges these cases exactly.
            return self.seats.iter().any(|seat| self.serves_only_partly(seat));
        }
        // While a member's vipd is down, only the probes judge its Elastic IP. They miss an HAProxy that hangs.
        let is_unattended =
            |seat: &Seat| seat.has_power && seat.process.is_none() && seat.interface.has_listener();
        self.env.ec2.routes().iter().all(|(route, seen)| {
            seat_behind(seen).is_some_and(|entry| {
                self.is_accepted_behind(route, entry)
                    || (route.is_elastic() && is_unattended(&self.seats[entry]))
            })
        })
    }

    fn serves_only_partly(&self, seat: &Seat) -> bool {
        let ports = |seat: &Seat| self.env.firewalls.ports_of(seat.index).len();
        seat.interface.is_full()
            || seat.backends.has_turned_clients_away()
            || seat.keys.required_backends.iter().any(|name| !seat.backends.is_up(name))
            || self.seats.iter().any(|other| ports(other) > ports(seat))
    }

    fn do_shown_routes_serve(&self) -> bool {
        let routes = self.env.ec2.routes();
        routes
            .iter()
            .all(|(route, seen)| seat_behind(seen).is_some_and(|entry| self.is_accepted_behind(route, entry)))
    }
}
