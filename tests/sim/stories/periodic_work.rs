//! Stories about each member's periodic work: renewing its address, reading the routes, and checking its permissions.

use std::time::Duration;

use rand::RngExt as _;
use vipd_runtime::simulated::true_now;

use crate::checks::BrokenProperty;
use crate::simulator::chaos::Act;
use crate::simulator::conditions::{Conditions, Trouble};
use crate::simulator::disk::Unsaved;
use crate::simulator::ec2::Ec2Quality;
use crate::simulator::member::TABLES;
use crate::simulator::runner::assert_holds;
use crate::simulator::world::{Plan, World};
use crate::stories::Storyline;
use crate::stories::gray_failures::story_plan;
use crate::stories::routing_modes::assert_holds_in_each_mode;

/// As docs/RUNBOOK.md promises.
const PERMISSION_NOTICED_WITHIN: Duration = Duration::from_mins(2);

const NOTICED: &str = "a new permission is noticed";
pub const RENEWED: &str = "an owner that restarts keeps its address";
pub const RELEASED: &str = "a former owner soon removes its address";
pub const CHECKED: &str = "a deleted table keeps no other from being checked";

/// `vip.lifetime_s` of an owner that restarts. vipd renews an address after a third of it.
pub const LIFETIME_S: u32 = 3;

/// The maximum age of the routes in EC2's responses.
const READ_LAG_MS: u64 = 4_000;

/// A former owner trusts no read until 15 s after its own last swap, because an earlier one may not show that swap.
const SWAPS_SHOWN_AFTER: Duration = Duration::from_secs(16);

/// This covers the read lag, the next read and `ADDRESS_LINGER`. It is too short for a follower's regular read after 20
/// s.
const RELEASES_WITHIN: Duration = Duration::from_secs(10);

impl World {
    /// The group has no quorum, and the owner's vipd restarts again and again, each time before a renewal is due.
    pub async fn owner_restarts(&mut self) -> Result<(), BrokenProperty> {
        let owner = self.healed().map_err(|e| (RENEWED, e))?;
        let lifetime = self.env.setup.lifetime().expect("this story needs vip.lifetime_s");
        for seat in self.seats.iter_mut().filter(|seat| seat.index != owner) {
            seat.kill(&self.env, Unsaved::Kept);
        }
        let end = true_now() + lifetime * 3;
        while true_now() < end {
            self.seats[owner].kill(&self.env, Unsaved::Kept);
            self.act(Act::Start { seat: owner });
            let uptime = self.rng.random_range(lifetime / 6..lifetime / 4);
            self.run_until(true_now() + uptime).await;
            if self.seats[owner].interface.present().is_empty() {
                return Err((RENEWED, format!("{} has lost the address", self.env.names[owner])));
            }
        }
        Ok(())
    }

    /// The VIP moves while EC2 answers with routes of a random age. A listed table is deleted, so the new owner
    /// never reports that all routes have moved, and the former owner depends on its own reads.
    pub async fn reads_are_outdated(&mut self) -> Result<(), BrokenProperty> {
        let owner = self.healed().map_err(|e| (RELEASED, e))?;
        self.env.ec2.delete(TABLES[0]);
        self.run_until(true_now() + SWAPS_SHOWN_AFTER).await;
        self.act(Act::Ec2(Ec2Quality { lag_ms: READ_LAG_MS, ..Ec2Quality::default() }));
        self.act(Act::Transfer { via: owner, to: None });
        self.run_until(true_now() + RELEASES_WITHIN).await;
        if !self.seats[owner].interface.present().is_empty() {
            return Err((RELEASED, format!("{} still has the address", self.env.names[owner])));
        }
        let faults = self.env.ec2.faults();
        assert!(faults.stale_reads > 0 && faults.not_found > 0, "a fault did not happen: {faults:?}");
        self.until_served().await
    }

    /// The first table is deleted, and EC2 denies the last one to a follower. Only the follower's DryRun can show that.
    pub async fn table_is_deleted(&mut self) -> Result<(), BrokenProperty> {
        let owner = self.healed().map_err(|e| (CHECKED, e))?;
        let follower = (owner + 1) % self.seats.len();
        self.env.ec2.delete(TABLES[0]);
        self.act(Act::Begin(Trouble::Denied { table: TABLES.len() - 1, seat: follower }));
        self.run_until(true_now() + self.permission_check_time()).await;
        let faults = self.env.ec2.faults();
        assert!(faults.not_found > 0, "nobody asked about the deleted table");
        if faults.denied > 0 {
            return Ok(());
        }
        Err((CHECKED, format!("the denied table was not checked within {:?}", self.permission_check_time())))
    }

    /// Waits until no member reports a denial that has ended.
    pub async fn until_denials_are_forgotten(&mut self) -> Result<(), BrokenProperty> {
        let end = true_now() + PERMISSION_NOTICED_WITHIN;
        while self.conditions.has_denial() && self.owner_reports_a_denial().await {
            if true_now() >= end {
                return Err((NOTICED, format!("not within {PERMISSION_NOTICED_WITHIN:?}")));
            }
            self.run_until(true_now() + Duration::from_secs(1)).await;
        }
        Ok(())
    }

    async fn owner_reports_a_denial(&self) -> bool {
        let Some(process) = self.owner().and_then(|seat| self.seats[seat].process.as_ref()) else {
            return false;
        };
        let handler = process.handler.clone();
        let status = process.host.run(async move { handler.status(true).await }).await;
        let status = status.expect("a task that ends").expect("a member that runs answers");
        status.members.iter().flat_map(|member| &member.rights).any(|right| !right.allowed)
    }
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_restarting_owner_keeps_its_address() {
    let mut conditions = Conditions::none(Plan::default().seats);
    conditions.setup.lifetime_s = LIFETIME_S;
    let plan = Plan { conditions: Some(conditions), ..story_plan(Storyline::OwnerRestarts) };
    assert_holds(40, &plan);
    assert_holds_in_each_mode(&[plan]);
}

/// This story is for single routing, because with zonal routing every member keeps the address.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn an_address_is_released_despite_stale_reads() {
    assert_holds(100, &story_plan(Storyline::ReadsAreOutdated));
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_deleted_table_blocks_no_permission_check() {
    let plan = story_plan(Storyline::TableIsDeleted);
    assert_holds(4, &plan);
    assert_holds_in_each_mode(&[plan]);
}
