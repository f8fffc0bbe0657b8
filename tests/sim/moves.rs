//! Planned moves, and what clients see of them.

use std::time::Duration;

use rand::RngExt as _;
use vipd_model::Routing;
use vipd_runtime::simulated::true_now;

use crate::chaos::{Act, What};
use crate::disk::Unsaved;
use crate::runner::hold_until;
use crate::seat::Seat;
use crate::stories::{Notice, none};
use crate::world::{Plan, World};

const KEPT: &str = "a planned move resets no connection";
const TOLD: &str = "clients of a lost host are told so";
const HEALED: &str = "after healing route = owner = address";
const OWNERS: &str = "an owner's address has no limit";

/// How many moves a run has.
const MOVES: usize = 6;

/// The owner sends a probe each second, and counts a host as gone after three without an answer.
const TOLD_WITHIN: Duration = Duration::from_secs(7);

/// The longest time by which packets follow a route later than EC2's answer.
pub const ROUTE_LAG: Duration = Duration::from_secs(30);

/// Longer than a kernel follows its last directions for new connections.
pub const AWAY: Duration = Duration::from_secs(8);

const HEALS_WITHIN: Duration = Duration::from_secs(15);

/// The members hear of each other once a second.
const HEARD_OF: Duration = Duration::from_secs(2);

/// A plan without faults, in which all moves are asked for.
pub fn plan(relay_limit: Duration) -> Plan {
    Plan {
        faults: none,
        story: Notice::Moves,
        relay_limit,
        route_lag: ROUTE_LAG,
        away: AWAY,
        ..Plan::default()
    }
}

/// Shorter than the run, so that it passes on members that own the VIP again.
pub const SHORT: Duration = Duration::from_secs(4);

/// Longer than the run.
pub const LONG: Duration = Duration::from_secs(60);

impl World {
    /// The VIP moves for every reason that leaves HAProxy running, and daemons restart. Then a former owner's host
    /// dies.
    pub async fn moves(&mut self) -> Result<(), (&'static str, String)> {
        self.pass(true_now() + HEARD_OF).await;
        if self.routing == Routing::Zonal {
            self.rests_at_home().await?;
        }
        self.around.clients.take_seen();
        for _ in 0..MOVES {
            let owner = self.healed().map_err(|e| (HEALED, e))?;
            let count = self.seats.len();
            let other = (owner + self.rng.random_range(1..count)) % count;
            match self.rng.random_range(0..4) {
                0 => self.act(Act::Transfer { via: owner, to: Some(other) }),
                1 => self.act(Act::Order { via: other, what: What::Drain(owner) }),
                2 => self.act(Act::Terminate { seat: owner }),
                _ => {
                    self.act(Act::Transfer { via: other, to: Some(other) });
                    self.act(Act::Terminate { seat: (other + 1) % count });
                }
            }
            let wait = Duration::from_millis(self.rng.random_range(1_000..4_000));
            self.pass(true_now() + wait).await;
            while !self.take_orders_back(other) {
                self.pass(true_now() + Duration::from_millis(100)).await;
            }
            let end = true_now() + HEALS_WITHIN;
            while self.seats.iter().any(Seat::is_stopping) && true_now() < end {
                self.pass(true_now() + Duration::from_millis(100)).await;
            }
            self.until_healed(HEALS_WITHIN).await.map_err(|e| (HEALED, e))?;
            self.pass(true_now() + HEARD_OF).await;
        }
        let expired: u64 = self.seats.iter().map(|seat| seat.interface.expired_on_owner()).sum();
        if expired > 0 {
            return Err((OWNERS, format!("{expired} addresses of owners have expired")));
        }
        let seen = self.around.clients.take_seen();
        let is_kept =
            seen.resets == 0 && seen.failed == 0 && seen.longest_wait.is_zero() && seen.forwarded > 0;
        // At a short limit connections are reset.
        if self.around.relay_limit == LONG && !is_kept {
            return Err((KEPT, format!("{seen:?}")));
        }
        self.former_owner_dies().await
    }

    async fn former_owner_dies(&mut self) -> Result<(), (&'static str, String)> {
        let owner = self.healed().map_err(|e| (HEALED, e))?;
        self.until_packets_follow().await;
        let former = (0..self.seats.len()).find(|s| *s != owner && self.around.clients.are_served_by(*s));
        let Some(seat) = former else { return Ok(()) };
        self.act(Act::Crash { seat, unsaved: Unsaved::Lost, profile: None });
        self.pass(true_now() + TOLD_WITHIN).await;
        if self.around.clients.are_served_by(seat) {
            return Err((TOLD, format!("not within {TOLD_WITHIN:?}")));
        }
        Ok(())
    }
}

#[test]
fn planned_moves_reset_no_connection_and_limits_end() {
    for limit in [LONG, SHORT] {
        println!("limit {limit:?}");
        hold_until(40, &plan(limit), |tally| tally.moves >= tally.seeds * MOVES as u64 / 2);
    }
}
