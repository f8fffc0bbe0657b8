//! Stories in which the routed host survives a fault. It forwards the packets, so clients do not wait for EC2.

use std::time::Duration;

use rand::RngExt as _;
use vipd_model::{Health, RoutingMode};
use vipd_runtime::simulated::true_now;

use crate::checks::BrokenProperty;
use crate::simulator::chaos::{Act, none};
use crate::simulator::clients::ClientStats;
use crate::simulator::disk::Unsaved;
use crate::simulator::ec2::{Ec2Quality, ROUTE_LAG, Reach};
use crate::simulator::member::KILLED;
use crate::simulator::runner::assert_holds;
use crate::simulator::world::{Plan, World};
use crate::stories::Storyline;
use crate::stories::planned_moves::LONG_LIMIT;

pub const NO_WAIT: &str = "clients do not wait for EC2";
const KEPT: &str = "connections outlive their owner's daemon";

/// Long enough for every member to receive the others' reports, which are sent once a second.
const TWO_REPORT_INTERVALS: Duration = Duration::from_secs(2);

/// The time after which every member has had enough failed reads to know that it cannot reach EC2.
const OUTAGE_KNOWN: Duration = Duration::from_secs(40);

/// Clients open a connection every 100 ms, so one attempt may fail during the takeover.
const FAILURES_ALLOWED: u64 = 1;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    Haproxy,
    HaproxyWithoutEc2,
    DaemonAndHaproxy,
    DaemonCrashes,
    DaemonFreezes,
    WrongRoute,
}

/// A shorter lag of the routes may be over before the next client connects, so that nothing would be forwarded.
pub const LEAST_LAG: Duration = Duration::from_millis(500);

pub fn plan(fault: Fault) -> Plan {
    Plan {
        faults: none,
        story: Storyline::Forwarding(fault),
        relay_limit: LONG_LIMIT,
        route_lag: ROUTE_LAG,
        ..Plan::default()
    }
}

impl World {
    /// Injects `fault` and judges the clients. The run lasts until packets follow the new routes, because connections
    /// may break at that moment too.
    pub async fn forwards_after(&mut self, fault: Fault) -> Result<(), BrokenProperty> {
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        if self.routing == RoutingMode::Zonal {
            self.rests_at_home().await?;
        }
        self.until_packets_follow().await;
        self.act(Act::Ec2(Ec2Quality { latency_us: (70_000, 80_000), ..Ec2Quality::default() }));
        if fault == Fault::HaproxyWithoutEc2 {
            (0..self.seats.len()).for_each(|seat| self.env.ec2.set_reach(seat, Reach::No));
            let known_for = OUTAGE_KNOWN * self.rng.random_range(0..2);
            self.run_until(true_now() + known_for).await;
        }
        let owner =
            self.permit_holder().ok_or((NO_WAIT, "nobody owns the VIP before the fault".to_owned()))?;
        self.env.clients.take_stats();
        self.inject(fault, owner);
        self.run_until(true_now() + ROUTE_LAG + TWO_REPORT_INTERVALS * 5).await;
        judge(fault, &self.env.clients.take_stats())
    }

    fn inject(&mut self, fault: Fault, owner: usize) {
        if matches!(fault, Fault::DaemonAndHaproxy | Fault::DaemonCrashes) {
            self.seats[owner].kill(&self.env, Unsaved::Kept);
        }
        match fault {
            Fault::Haproxy | Fault::HaproxyWithoutEc2 | Fault::DaemonAndHaproxy => {
                self.seats[owner].set_health(Health::Unhealthy(KILLED.to_owned()));
            }
            Fault::DaemonCrashes => {}
            Fault::DaemonFreezes => self.act(Act::Freeze { seat: owner }),
            Fault::WrongRoute => {
                // Cut all members off from EC2, so that the owner cannot repair the route.
                (0..self.seats.len()).for_each(|seat| self.env.ec2.set_reach(seat, Reach::No));
                self.act(Act::RouteByHand { table: 0, seat: (owner + 1) % self.seats.len() });
            }
        }
    }
}

fn judge(fault: Fault, seen: &ClientStats) -> Result<(), BrokenProperty> {
    let haproxy_lives = matches!(fault, Fault::DaemonCrashes | Fault::DaemonFreezes | Fault::WrongRoute);
    if haproxy_lives && (seen.resets > 0 || !seen.longest_wait.is_zero()) {
        return Err((KEPT, format!("{fault:?}: {seen:?}")));
    }
    if seen.failed > if haproxy_lives { 0 } else { FAILURES_ALLOWED } || seen.forwarded == 0 {
        return Err((NO_WAIT, format!("{fault:?}: {seen:?}")));
    }
    Ok(())
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn forwarding_avoids_the_wait_for_ec2() {
    use Fault::*;
    for fault in [Haproxy, HaproxyWithoutEc2, DaemonAndHaproxy, DaemonCrashes, DaemonFreezes, WrongRoute] {
        println!("{fault:?}");
        assert_holds(20, &plan(fault));
    }
}
