//! Prevents a stale leader from making changes in EC2 (FENCING.md). Each voter makes a [`promise`] not to vote for
//! anyone else. Promises from a quorum form the leader's [`lease`], and a [`permit`] can only be created from a lease.
//! [`voter`] has the conditions for a vote and a campaign, and [`leader`] those for a permit.

pub(super) mod leader;
pub(super) mod lease;
pub(super) mod permit;
pub(super) mod promise;
pub(super) mod voter;
