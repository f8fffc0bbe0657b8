//! Who serves what. Every decision here is a function of [`Facts`], which the engine collects (`decide/facts.rs`).
//!
//! | question | answered by |
//! |---|---|
//! | What is known of each member? | [`members`], and over time [`standing`] |
//! | Do clients reach the local member? | [`reachability`] |
//! | Is one member better than another? | [`capability`] |
//! | Who may own the VIP next, and in which order? | [`candidates`] |
//! | Does the owner hand over? | [`leaving`], with [`turns`] and [`failback`] |
//! | Does a new leader claim the VIP? | [`elected`] |
//! | Which member serves each table and Elastic IP? | [`assignment`], with the cost of a move in [`servers`] |
//! | Does a route lead to no member that serves? | [`stranded`] |
//! | When did each member lose the VIP, and how often did its turns or failbacks fail? | [`past_owners`] |
//! | Who serves the clients until EC2 has moved a route? | the relay, in `decide/relay_plan/` |
//!
//! The *owner* is the leader with a claim. It alone calls EC2. A route leads to the owner, unless it is assigned to a member.
//! `decide/assigning.rs` collects the state of each resource, and proposes the result to the ledger.

pub(super) mod assignment;
pub(super) mod candidates;
pub(super) mod capability;
pub(super) mod elected;
pub(super) mod failback;
pub(super) mod leaving;
pub(super) mod members;
pub(super) mod past_owners;
pub(super) mod reachability;
pub(super) mod servers;
pub(super) mod standing;
pub(super) mod stranded;
pub(super) mod turns;

use self::capability::Access;
use self::members::Members;
use self::past_owners::PastOwners;
use super::permissions::Permissions;
use super::{RaftView, Settings};
use crate::ledger::Ledger;
use crate::model::{Health, Ineligible, Name, Time};
use crate::mutant::{self, Mutant};

/// All that the choice depends on.
pub struct Facts<'a> {
    pub now: Time,
    pub settings: &'a Settings,
    pub raft: &'a RaftView,
    pub ledger: &'a Ledger,
    pub members: Members<'a>,
    pub past_owners: &'a PastOwners,
    pub local: Local<'a>,
}

/// What the local member knows of itself beyond its report.
pub struct Local<'a> {
    /// Why it must not own the VIP. A drain counts here.
    pub ineligible: Option<Ineligible>,
    /// The verdict of the health checks alone.
    pub health: &'a Health,
    /// Whether its failing check is too new to tell if the other members share the failure.
    pub may_share_failure: bool,
    /// Why its kernel refuses a VIP.
    pub address_problem: Option<String>,
    /// Whether clients' packets reach it without a call to EC2.
    pub has_routes: bool,
    /// Since when it has not reached EC2.
    pub ec2_lost_at: Option<Time>,
    /// Whether its newest read of the routes got no answer.
    pub do_reads_fail: bool,
    pub permissions: &'a Permissions,
    /// The tables that it could change if it reached EC2.
    pub permitted: Access,
    /// Whether the policy may have been corrected since EC2 last denied it a table.
    pub doubts_denial: bool,
}

impl Facts<'_> {
    fn me(&self) -> &Name {
        &self.settings.me
    }

    fn is_owner(&self) -> bool {
        self.ledger.owner() == Some(self.me())
    }

    /// Whether `name` serves an Elastic IP with single routing.
    fn has_elastic_ips(&self, name: &Name) -> bool {
        !self.ledger.assignment.is_zonal && self.ledger.assignment.has_server(name)
    }

    /// Whether an operator's pause holds the VIP where it is.
    pub fn is_paused(&self) -> bool {
        self.ledger.paused.is_some() && !mutant::on(Mutant::StayInPause)
    }
}
