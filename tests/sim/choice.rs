//! When an owner stays, and to whom the VIP goes otherwise.

use std::time::Duration;

use rand::RngExt as _;
use vipd_model::{Observed, RouteMap};
use vipd_runtime::simulated::true_now;

use crate::chaos::{Act, What};
use crate::conditions::{ALL_KNOWN, Trouble};
use crate::disk::Unsaved;
use crate::runner::hold;
use crate::seat::{TABLES, eni};
use crate::stories::{Broken, Death, Failover, Notice, PROBES_TAKE, none};
use crate::world::{LOOK_EVERY, Plan, World};

const PAUSED: &str = "in a pause nothing moves";
const STAYS_WITHOUT_EC2: &str = "an owner that needs no call stays without EC2";
const ALONE: &str = "the only member that serves keeps the VIP";
const SILENT: &str = "the VIP is not offered to a lost host";
const FIRST: &str = "followers agree who asks for votes first";
/// The members hear of each other once a second.
const HEARD_OF: Duration = Duration::from_secs(2);

/// How long a member that could leave is watched.
const STAYS: Duration = Duration::from_secs(10);

impl World {
    /// How long the members need to ask EC2 about every table and every Elastic IP.
    pub fn all_known(&self) -> Duration {
        ALL_KNOWN * (TABLES.len() + self.around.setup.elastic_ips) as u32 / TABLES.len() as u32
    }

    /// The group is paused, and the owner's HAProxy fails. The VIP moves when the pause ends.
    pub async fn pauses(&mut self) -> Result<(), Broken> {
        let owner = self.until_home().await?;
        self.act(Act::Order { via: owner, what: What::Pause });
        self.pass(true_now() + HEARD_OF).await;
        self.act(Act::Sick { seat: owner });
        self.pass(true_now() + STAYS).await;
        let paused = self.members().iter().all(|member| member.applied.ledger.paused.is_some());
        if !paused || self.healed() != Ok(owner) {
            return Err((PAUSED, format!("paused: {paused}; {:?} owns", self.healed())));
        }
        self.lift_orders().await?;
        self.until_served().await
    }

    /// EC2 denies the owner a table, or does not answer it. That moves nothing until the owner's HAProxy dies.
    pub async fn owner_lacks_ec2(&mut self) -> Result<(), Broken> {
        let seat = self.until_home().await?;
        let trouble =
            if self.rng.random() { Trouble::Denied { table: 0, seat } } else { Trouble::WithoutEc2 { seat } };
        self.act(Act::Begin(trouble));
        let claims = self.around.referee.claims();
        self.pass(true_now() + self.all_known()).await;
        if self.around.referee.claims() > claims {
            return Err((STAYS_WITHOUT_EC2, format!("{trouble:?} has caused a claim")));
        }
        self.act(Act::Sick { seat });
        self.until_served().await
    }

    /// Only the owner has an HAProxy. Its vipd ends and starts again. EC2 may not answer it, or its peer port may be closed.
    /// The routes stay.
    pub async fn only_one_serves(&mut self) -> Result<(), Broken> {
        let owner = self.until_home().await?;
        for seat in (0..self.seats.len()).filter(|seat| *seat != owner) {
            self.act(Act::Sick { seat });
        }
        match self.rng.random_range(0..4) {
            0 => self.act(Act::Begin(Trouble::ClosedPort { seat: owner })),
            1 => {
                self.act(Act::Begin(Trouble::WithoutEc2 { seat: owner }));
                self.pass(true_now() + self.all_known()).await;
            }
            _ => {}
        }
        self.pass(true_now() + HEARD_OF).await;
        self.seats[owner].kill(&self.around, Unsaved::Kept);
        let down = Duration::from_millis(self.rng.random_range(1..2_000));
        let (start, end) = (true_now() + down, true_now() + STAYS);
        while true_now() < end {
            if true_now() >= start && self.seats[owner].living.is_none() {
                self.act(Act::Start { seat: owner });
            }
            let target = eni(owner);
            let routes = self.around.ec2.routes();
            let left = routes
                .iter()
                .find(|(_, seen)| !matches!(seen, Observed::Active(Some(to)) if to.as_str() == target));
            if let Some((route, seen)) = left {
                return Err((ALONE, format!("{route:?} leads to {seen:?}, {down:?} after vipd had ended")));
            }
            self.pass(true_now() + LOOK_EVERY).await;
        }
        Ok(())
    }

    /// The owner's host loses power, and another member has no HAProxy. The third gets the VIP, whoever is elected. The
    /// lost host's last report still says that it is well.
    pub async fn host_is_lost(&mut self) -> Result<(), Broken> {
        let owner = self.until_home().await?;
        let count = self.seats.len();
        let sick = (owner + self.rng.random_range(1..count)) % count;
        let third = (0..count).find(|seat| ![owner, sick].contains(seat)).expect("a third");
        self.act(Act::Sick { seat: sick });
        self.pass(true_now() + HEARD_OF).await;
        let died = true_now();
        self.seats[owner].crash(&self.around, Unsaved::Lost);
        let target = eni(third);
        let leads_there =
            |seen: &Observed| matches!(seen, Observed::Active(Some(to)) if to.as_str() == target);
        let at_third = |routes: &RouteMap| routes.values().all(leads_there);
        // A member without HAProxy that is elected hands over, which is one election more.
        let probes = if self.around.setup.elastic_ips > 0 { PROBES_TAKE } else { Duration::ZERO };
        let bound = self.failover_bound(2) + probes;
        while !at_third(&self.around.ec2.routes()) {
            if true_now() > died + bound {
                return Err((SILENT, format!("nobody serves after {bound:?}")));
            }
            self.pass(true_now() + LOOK_EVERY).await;
        }
        Ok(())
    }

    /// EC2 denies a table to the follower that would ask for votes first, and the owner's process dies. The other one
    /// asks, and needs no second election.
    pub async fn follower_is_denied(&mut self) -> Result<Failover, Broken> {
        let owner = self.until_home().await?;
        let first = (0..self.seats.len()).find(|seat| *seat != owner).expect("a follower");
        self.act(Act::Begin(Trouble::Denied { table: 0, seat: first }));
        self.pass(true_now() + self.all_known()).await;
        let failover = self.fails_over(Death::Process).await?;
        if failover.elections > 1 { Err((FIRST, format!("{failover:?}"))) } else { Ok(failover) }
    }
}

#[test]
fn an_owner_leaves_only_for_a_reason_and_to_somebody_who_lives() {
    let stories = [
        (Notice::Pauses, 40),
        (Notice::OnlyOneServes, 100),
        (Notice::HostIsLost, 200),
        (Notice::FollowerIsDenied, 40),
        (Notice::OwnerLacksEc2, 10),
    ];
    for (story, seeds) in stories {
        println!("{story:?}");
        hold(seeds, &Plan { faults: none, story, ..Plan::default() });
    }
}
