//! Faults that leave the routed host alive. Clients do not wait for EC2 then, however slow it is.

use std::time::Duration;

use rand::RngExt as _;
use vipd_model::{Health, Routing};
use vipd_runtime::simulated::true_now;

use crate::chaos::Act;
use crate::clients::Seen;
use crate::disk::Unsaved;
use crate::ec2::{Ec2Weather, Reach};
use crate::moves::{LONG, ROUTE_LAG};
use crate::runner::hold;
use crate::seat::KILLED;
use crate::stories::{Broken, Notice, none};
use crate::world::{Plan, World};

pub const NO_WAIT: &str = "clients do not wait for EC2";
const KEPT: &str = "connections outlive their owner's daemon";

/// The members hear of each other once a second.
const HEARD_OF: Duration = Duration::from_secs(2);

/// By then each member has failed to read the routes often enough to know that it does not reach EC2.
const OUTAGE_KNOWN: Duration = Duration::from_secs(40);

/// Clients open a connection every 100 ms. One attempt may fall into the takeover.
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

pub fn plan(fault: Fault) -> Plan {
    Plan {
        faults: none,
        story: Notice::Forwarding(fault),
        relay_limit: LONG,
        route_lag: ROUTE_LAG,
        ..Plan::default()
    }
}

impl World {
    /// The run lasts until packets follow the new routes, because connections may break at that moment too.
    pub async fn forwards_after(&mut self, fault: Fault) -> Result<(), Broken> {
        self.pass(true_now() + HEARD_OF).await;
        if self.routing == Routing::Zonal {
            self.rests_at_home().await?;
        }
        self.until_packets_follow().await;
        self.act(Act::Ec2(Ec2Weather { latency_us: (70_000, 80_000), ..Ec2Weather::default() }));
        if fault == Fault::HaproxyWithoutEc2 {
            (0..self.seats.len()).for_each(|seat| self.around.ec2.reach(seat, Reach::No));
            let known_for = OUTAGE_KNOWN * self.rng.random_range(0..2);
            self.pass(true_now() + known_for).await;
        }
        let owner = self.permitted().ok_or((NO_WAIT, "nobody owns the VIP before the fault".to_owned()))?;
        self.around.clients.take_seen();
        self.inject(fault, owner);
        self.pass(true_now() + ROUTE_LAG + HEARD_OF * 5).await;
        judge(fault, &self.around.clients.take_seen())
    }

    fn inject(&mut self, fault: Fault, owner: usize) {
        if matches!(fault, Fault::DaemonAndHaproxy | Fault::DaemonCrashes) {
            self.seats[owner].kill(&self.around, Unsaved::Kept);
        }
        match fault {
            Fault::Haproxy | Fault::HaproxyWithoutEc2 | Fault::DaemonAndHaproxy => {
                self.seats[owner].set_health(Health::Unhealthy(KILLED.to_owned()));
            }
            Fault::DaemonCrashes => {}
            Fault::DaemonFreezes => self.act(Act::Freeze { seat: owner }),
            Fault::WrongRoute => {
                // The owner cannot repair it.
                (0..self.seats.len()).for_each(|seat| self.around.ec2.reach(seat, Reach::No));
                self.act(Act::RouteByHand { table: 0, seat: (owner + 1) % self.seats.len() });
            }
        }
    }
}

fn judge(fault: Fault, seen: &Seen) -> Result<(), Broken> {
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
fn clients_do_not_wait_for_ec2_while_the_routed_host_lives() {
    use Fault::*;
    for fault in [Haproxy, HaproxyWithoutEc2, DaemonAndHaproxy, DaemonCrashes, DaemonFreezes, WrongRoute] {
        println!("{fault:?}");
        hold(20, &plan(fault));
    }
}
