//! Compares what the members say about the clients with what those clients get.
//!
//! No member sees the clients' own path to a host, or when packets follow a route. So the truth is what a client gets
//! from the host that EC2 shows as its route's target.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_api::clients::Clients;
use vipd_runtime::simulated::true_now;

use crate::seat::seat_behind;
use crate::stories::Broken;
use crate::world::World;

pub const TRUTH: &str = "status tells the truth";

const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// How long a verdict may be wrong while `harm.rs` compares the clients, which it does only if no member is isolated. The
/// slowest news is a late call. The owner reads it after 10 seconds, and a report and the gauge each take another one.
const NOTICED_WITHIN: Duration = Duration::from_secs(12);

/// How long a verdict may be wrong at other times, or if the owner does not reach EC2. A changed route may then show only
/// in a follower's next read, after 20 seconds. The alert for an outage fires after 30.
const READ_WITHIN: Duration = Duration::from_secs(25);

#[derive(Debug, Default)]
pub struct WrongVerdicts {
    /// Whether all clients were served at the last look.
    truth: bool,
    /// How much longer each member that has contradicted `truth` may do so, by seat. `unknown` pauses the time.
    time_left: BTreeMap<usize, Duration>,
    next_look: Duration,
}

impl World {
    /// Fails the run if any member's verdict stays wrong for too long. It is scraped once a second.
    pub fn check_verdicts(&mut self) {
        if true_now() < self.wrong_verdicts.next_look {
            return;
        }
        let truth = self.do_shown_routes_serve();
        let owner_reads = || self.permitted().is_none_or(|owner| self.around.ec2.is_reached_by(owner));
        let limit = if self.comparison.is_some() && owner_reads() { NOTICED_WITHIN } else { READ_WITHIN };
        let wrong = &mut self.wrong_verdicts;
        wrong.next_look = true_now() + LOOK_INTERVAL;
        if std::mem::replace(&mut wrong.truth, truth) != truth {
            wrong.time_left.clear();
        }
        for seat in &self.seats {
            let Some(claim) = seat.claims_clients_served() else { continue };
            let left = wrong.time_left.remove(&seat.index).unwrap_or(limit);
            if claim != truth && left.is_zero() {
                let (name, verdict) =
                    (&self.around.names[seat.index], if claim { "served" } else { "not served" });
                self.around
                    .referee
                    .violated(TRUTH, format!("{name} keeps saying that clients are {verdict}"));
            } else if claim != truth {
                wrong.time_left.insert(seat.index, left.saturating_sub(LOOK_INTERVAL));
            }
        }
    }

    /// Fails if the owner's verdict is wrong now. Call it when the group is at rest.
    pub async fn status_tells_the_truth(&mut self) -> Result<(), Broken> {
        let Some(living) = self.permitted().and_then(|owner| self.seats[owner].living.as_ref()) else {
            return Ok(());
        };
        let handler = living.handler.clone();
        let status = living.host.run(async move { handler.status(true).await }).await;
        let Ok(Ok(status)) = status else { return Ok(()) };
        if Clients::of(&status).are_served().is_none_or(|claim| claim == self.do_shown_routes_serve()) {
            return Ok(());
        }
        let routes = self.around.ec2.routes();
        Err((TRUTH, format!("it says {}: {:?}; the routes are {routes:?}", status.clients, status.problems)))
    }

    fn do_shown_routes_serve(&self) -> bool {
        let routes = self.around.ec2.routes();
        routes
            .iter()
            .all(|(route, seen)| seat_behind(seen).is_some_and(|entry| self.is_accepted_behind(route, entry)))
    }
}
