//! Planned moves, and what clients see of them.

use std::time::Duration;

use rand::RngExt as _;
use vipd_model::RoutingMode;
use vipd_runtime::simulated::true_now;

use crate::simulator::chaos::{Act, OrderKind, none};
use crate::simulator::disk::Unsaved;
use crate::simulator::ec2::ROUTE_LAG;
use crate::simulator::member::Seat;
use crate::simulator::runner::assert_holds_with_effect;
use crate::simulator::world::{Plan, World};
use crate::stories::Storyline;

const KEPT: &str = "a planned move resets no connection";
const TOLD: &str = "clients of a lost host are told so";
const HEALED: &str = "after healing route = owner = address";
const OWNERS: &str = "an owner's address has no limit";

/// How many moves a run has.
const MOVES: usize = 6;

/// How long the clients of a lost host may wait for their reset. The owner probes each second, and counts a host as
/// gone after three unanswered probes.
const TOLD_WITHIN: Duration = Duration::from_secs(7);

/// The maximum downtime of a daemon. It exceeds the time for which a kernel keeps its directions for new connections.
pub const MAX_DOWNTIME: Duration = Duration::from_secs(8);

const HEALS_WITHIN: Duration = Duration::from_secs(15);

/// Long enough for every member to receive the others' reports, which are sent once a second.
const TWO_REPORT_INTERVALS: Duration = Duration::from_secs(2);

/// A plan without faults, in which operators cause every move.
pub fn plan(relay_limit: Duration) -> Plan {
    Plan {
        faults: none,
        story: Storyline::Moves,
        relay_limit,
        route_lag: ROUTE_LAG,
        max_downtime: MAX_DOWNTIME,
        ..Plan::default()
    }
}

/// A `relay.limit_s` that is shorter than the run, so that it expires on members that own the VIP again.
pub const SHORT_LIMIT: Duration = Duration::from_secs(4);

/// A `relay.limit_s` that does not expire during the moves.
pub const LONG_LIMIT: Duration = Duration::from_mins(1);

impl World {
    /// The VIP moves for every reason that leaves HAProxy running, and daemons restart. Then a former owner's host
    /// dies.
    pub async fn moves(&mut self) -> Result<(), (&'static str, String)> {
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        if self.routing == RoutingMode::Zonal {
            self.rests_at_home().await?;
        }
        self.env.clients.take_stats();
        for _ in 0..MOVES {
            let owner = self.healed().map_err(|e| (HEALED, e))?;
            let count = self.seats.len();
            let other = (owner + self.rng.random_range(1..count)) % count;
            match self.rng.random_range(0..4) {
                0 => self.act(Act::Transfer { via: owner, to: Some(other) }),
                1 => self.act(Act::Order { via: other, what: OrderKind::Drain(owner) }),
                2 => self.act(Act::Terminate { seat: owner }),
                _ => {
                    self.act(Act::Transfer { via: other, to: Some(other) });
                    self.act(Act::Terminate { seat: (other + 1) % count });
                }
            }
            let wait = Duration::from_millis(self.rng.random_range(1_000..4_000));
            self.run_until(true_now() + wait).await;
            while !self.cancel_orders(other) {
                self.run_until(true_now() + Duration::from_millis(100)).await;
            }
            let end = true_now() + HEALS_WITHIN;
            while self.seats.iter().any(Seat::is_stopping) && true_now() < end {
                self.run_until(true_now() + Duration::from_millis(100)).await;
            }
            self.until_healed(HEALS_WITHIN).await.map_err(|e| (HEALED, e))?;
            self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        }
        let expired: u64 = self.seats.iter().map(|seat| seat.interface.expired_on_owner()).sum();
        if expired > 0 {
            return Err((OWNERS, format!("{expired} addresses of owners have expired")));
        }
        let seen = self.env.clients.take_stats();
        let is_kept =
            seen.resets == 0 && seen.failed == 0 && seen.longest_wait.is_zero() && seen.forwarded > 0;
        // Only the long limit promises to keep every connection.
        if self.env.relay_limit == LONG_LIMIT && !is_kept {
            return Err((KEPT, format!("{seen:?}")));
        }
        self.former_owner_dies().await
    }

    async fn former_owner_dies(&mut self) -> Result<(), (&'static str, String)> {
        let owner = self.healed().map_err(|e| (HEALED, e))?;
        self.until_packets_follow().await;
        let former = (0..self.seats.len()).find(|s| *s != owner && self.env.clients.are_served_by(*s));
        let Some(seat) = former else { return Ok(()) };
        self.act(Act::Crash { seat, unsaved: Unsaved::Lost, profile: None });
        self.run_until(true_now() + TOLD_WITHIN).await;
        if self.env.clients.are_served_by(seat) {
            return Err((TOLD, format!("not within {TOLD_WITHIN:?}")));
        }
        Ok(())
    }
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn planned_moves_keep_connections_until_the_limit() {
    for limit in [LONG_LIMIT, SHORT_LIMIT] {
        println!("limit {limit:?}");
        assert_holds_with_effect(40, &plan(limit), |tally| tally.moves >= tally.seeds * MOVES as u64 / 2);
    }
}
