//! Stories about when an owner keeps the VIP, and which member gets it otherwise.

use std::time::Duration;

use rand::RngExt as _;
use vipd_engine::decide::timing::SILENCE_GRACE;
use vipd_model::ObservedRoute;
use vipd_runtime::simulated::true_now;

use crate::checks::BrokenProperty;
use crate::simulator::chaos::{Act, OrderKind, none};
use crate::simulator::conditions::{PERMISSIONS_KNOWN_AFTER, Trouble};
use crate::simulator::disk::Unsaved;
use crate::simulator::failover::{Death, Failover, PROBES_TAKE};
use crate::simulator::member::{TABLES, eni};
use crate::simulator::runner::assert_holds;
use crate::simulator::world::{CHECK_INTERVAL, Plan, World};
use crate::stories::Storyline;

const PAUSED: &str = "in a pause nothing moves";
const STAYS_WITHOUT_EC2: &str = "an owner that needs no call stays without EC2";
const ALONE: &str = "the only member that serves keeps the VIP";
const SILENT: &str = "the VIP is not offered to a lost host";
const FIRST: &str = "followers agree who asks for votes first";
/// Long enough for every member to receive the others' reports, which are sent once a second.
const TWO_REPORT_INTERVALS: Duration = Duration::from_secs(2);

/// How long a story watches that the VIP stays with its owner.
const OBSERVATION_TIME: Duration = Duration::from_secs(10);

impl World {
    /// How long the members need to ask EC2 about every table and every Elastic IP.
    pub fn permission_check_time(&self) -> Duration {
        PERMISSIONS_KNOWN_AFTER * (TABLES.len() + self.env.setup.elastic_ips) as u32 / TABLES.len() as u32
    }

    /// The group is paused, and the owner's HAProxy fails. The VIP moves when the pause ends.
    pub async fn pauses(&mut self) -> Result<(), BrokenProperty> {
        let owner = self.until_home().await?;
        self.act(Act::Order { via: owner, what: OrderKind::Pause });
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        self.act(Act::Sick { seat: owner });
        self.run_until(true_now() + OBSERVATION_TIME).await;
        let paused = self.members().iter().all(|member| member.applied.ledger.paused.is_some());
        if !paused || self.healed() != Ok(owner) {
            return Err((PAUSED, format!("paused: {paused}; {:?} owns", self.healed())));
        }
        self.until_orders_cancelled().await?;
        self.until_served().await
    }

    /// EC2 denies the owner a table, or does not respond to it. Nothing moves until the owner's HAProxy dies.
    pub async fn owner_lacks_ec2(&mut self) -> Result<(), BrokenProperty> {
        let seat = self.until_home().await?;
        let trouble =
            if self.rng.random() { Trouble::Denied { table: 0, seat } } else { Trouble::WithoutEc2 { seat } };
        self.act(Act::Begin(trouble));
        let claims = self.env.referee.claims();
        self.run_until(true_now() + self.permission_check_time()).await;
        if self.env.referee.claims() > claims {
            return Err((STAYS_WITHOUT_EC2, format!("{trouble:?} has caused a claim")));
        }
        self.act(Act::Sick { seat });
        self.until_served().await
    }

    /// Only the owner has a working HAProxy, and its vipd restarts. The routes must stay, even if the owner cannot
    /// reach EC2 or its peer port is closed.
    pub async fn only_one_serves(&mut self) -> Result<(), BrokenProperty> {
        let owner = self.until_home().await?;
        for seat in (0..self.seats.len()).filter(|seat| *seat != owner) {
            self.act(Act::Sick { seat });
        }
        match self.rng.random_range(0..4) {
            0 => self.act(Act::Begin(Trouble::ClosedPort { seat: owner })),
            1 => {
                self.act(Act::Begin(Trouble::WithoutEc2 { seat: owner }));
                self.run_until(true_now() + self.permission_check_time()).await;
            }
            _ => {}
        }
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        self.seats[owner].kill(&self.env, Unsaved::Kept);
        let down = Duration::from_millis(self.rng.random_range(1..2_000));
        let (start, end) = (true_now() + down, true_now() + OBSERVATION_TIME);
        while true_now() < end {
            if true_now() >= start && self.seats[owner].process.is_none() {
                self.act(Act::Start { seat: owner });
            }
            let target = eni(owner);
            let routes = self.env.ec2.routes();
            let left = routes
                .iter()
                .find(|(_, seen)| !matches!(seen, ObservedRoute::Active(Some(to)) if to.as_str() == target));
            if let Some((route, seen)) = left {
                return Err((ALONE, format!("{route:?} leads to {seen:?}, {down:?} after vipd had ended")));
            }
            self.run_until(true_now() + CHECK_INTERVAL).await;
        }
        Ok(())
    }

    /// The owner's host loses power, and another member has no HAProxy. The third member must get the VIP, whichever is
    /// elected, although the lost host's last report says that it is healthy.
    pub async fn host_is_lost(&mut self) -> Result<(), BrokenProperty> {
        let owner = self.until_home().await?;
        let count = self.seats.len();
        let sick = (owner + self.rng.random_range(1..count)) % count;
        let third = (0..count).find(|seat| ![owner, sick].contains(seat)).expect("a third");
        self.act(Act::Sick { seat: sick });
        self.run_until(true_now() + TWO_REPORT_INTERVALS).await;
        let died = true_now();
        self.seats[owner].crash(&self.env, Unsaved::Lost);
        let target = eni(third);
        let leads_there =
            |seen: &ObservedRoute| matches!(seen, ObservedRoute::Active(Some(to)) if to.as_str() == target);
        // Allow two elections, because the member without HAProxy has to hand over if it wins the first.
        let failover = self.failover_bound(2);
        while !self.env.ec2.routes().values().all(leads_there) {
            for (route, seen) in self.env.ec2.routes() {
                let bound = failover + (PROBES_TAKE + SILENCE_GRACE) * u32::from(route.is_elastic());
                if !leads_there(&seen) && true_now() > died + bound {
                    return Err((SILENT, format!("nobody serves {route:?} after {bound:?}")));
                }
            }
            self.run_until(true_now() + CHECK_INTERVAL).await;
        }
        Ok(())
    }

    /// EC2 denies a table to the follower that would campaign first, and the owner's process dies. The other follower
    /// must campaign instead, so that one election is enough.
    pub async fn follower_is_denied(&mut self) -> Result<Failover, BrokenProperty> {
        let owner = self.until_home().await?;
        let first = (0..self.seats.len()).find(|seat| *seat != owner).expect("a follower");
        self.act(Act::Begin(Trouble::Denied { table: 0, seat: first }));
        self.run_until(true_now() + self.permission_check_time()).await;
        let failover = self.fails_over(Death::Process).await?;
        if failover.elections > 1 { Err((FIRST, format!("{failover:?}"))) } else { Ok(failover) }
    }
}

/// When the VIP does move, it goes to a running member.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn the_vip_moves_only_when_needed() {
    let stories = [
        (Storyline::Pauses, 40),
        (Storyline::OnlyOneServes, 100),
        (Storyline::HostIsLost, 200),
        (Storyline::FollowerIsDenied, 40),
        (Storyline::OwnerLacksEc2, 10),
    ];
    for (story, seeds) in stories {
        println!("{story:?}");
        assert_holds(seeds, &Plan { faults: none, story, ..Plan::default() });
    }
}
