//! PURE: what the cluster has agreed on. The Raft log holds [`LedgerCommand`]s. Every member applies them in order to a
//! [`Ledger`], so members with the same applied index have the same ledger.
//!
//! ```text
//!   Handover   a move is planned; the transfer has not begun
//!   Recall     that move was called off before the transfer
//!   Claim      a leader becomes the owner under epoch E, with its first intent
//!   Intent     routes that are about to change under E, with serial n
//!   Outcome    it is known how the calls up to serial n ended
//!   Moved      the move of E has ended: its phases and request ids
//!   Calm       no call of an earlier claim can take effect any more
//!
//!   Assign     the owner assigns route tables and Elastic IPs to members, or ends zonal routing
//!   Confirm    a read shows that these lead to their new members
//!
//!   Drain, Undrain, Pause, Resume    operators' orders, in force until they are taken back, also after restarts
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::assignment::{Assignment, Reassignment, ZonalLayout};
use self::cause::known_cause;
pub use self::cause::{SwitchoverCause, SwitchoverReason};
pub use vipd_model::MoveKind;
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Epoch, Name, RouteKey, RouteResource, Term, WallMs};

mod assignment;
pub mod cause;
#[cfg(test)]
mod tests;

/// How many past moves are kept. At one move per night, this is months of history, and a snapshot stays under 200 KiB.
pub const MOVES_KEPT: usize = 256;

/// The limits on what is stored for each move: the length of the reason, and the number of request ids.
const REASON_CHARS: usize = 300;
pub const REQUEST_IDS_KEPT: usize = 64;

/// The maximum number of removed members that the ledger remembers. The oldest names are dropped first. The limit is
/// ample, because only an operator can remove a member and groups are small.
pub const REMOVED_KEPT: usize = 256;

/// One entry of the log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum LedgerCommand {
    /// `member`, the leader of `term`, becomes the owner and is about to change `routes`.
    Claim {
        member: Name,
        term: Term,
        at: WallMs,
        routes: Vec<RouteKey>,
    },
    /// The owner under `epoch` is about to change `routes`. Within an epoch, `serial` counts up from 1. The claim's own
    /// intent has serial 0.
    Intent {
        epoch: Epoch,
        serial: u64,
        routes: Vec<RouteKey>,
    },
    /// All EC2 calls for the intents up to `serial` have finished. `settled` lists the routes whose outcome is known.
    Outcome {
        epoch: Epoch,
        serial: u64,
        settled: Vec<RouteKey>,
    },
    /// The move that started with the claim `epoch` has finished. If some routes are not in sync yet, a second `Moved`
    /// follows once they are.
    Moved {
        epoch: Epoch,
        phases: MovePhaseDurations,
        total_us: u64,
        in_sync: bool,
        request_ids: Vec<String>,
    },
    /// The leader of `term` is about to transfer its leadership.
    Handover {
        from: Name,
        to: Name,
        term: Term,
        reason: String,
        /// `None` in entries written by versions before 0.3.
        #[serde(default, deserialize_with = "known_cause", skip_serializing_if = "Option::is_none")]
        cause: Option<SwitchoverCause>,
        at: WallMs,
    },
    /// Cancels the `HandoverRecord` that has the same `term` and `at`.
    Recall {
        term: Term,
        at: WallMs,
    },
    /// No call made under an earlier claim can still take effect, because the calls' signatures have expired.
    Calm {
        epoch: Epoch,
    },
    /// `member` must not own the VIP.
    Drain {
        member: Name,
    },
    Undrain {
        member: Name,
    },
    /// The VIP stays where it is, unless the leader dies.
    Pause {
        at: WallMs,
    },
    Resume,
    /// Only stored logs have this entry. No decision depends on it.
    AllUpgraded,
    /// Replaces the current assignment, provided that its version is still `version`. A `layout` of `None` means single
    /// routing.
    Assign {
        epoch: Epoch,
        version: u64,
        at: WallMs,
        layout: Option<ZonalLayout>,
        /// The member that serves each Elastic IP under single routing. Absent before version 0.4.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        elastic_ips: BTreeMap<RouteResource, Name>,
        /// The reasons for the reassignments, keyed by the member that loses resources.
        reasons: BTreeMap<Name, String>,
    },
    /// A read-back has confirmed that `resources` point to their assigned assignees. `version` identifies the assignment.
    Confirm {
        version: u64,
        resources: Vec<RouteResource>,
    },
}

impl fmt::Display for LedgerCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LedgerCommand::Claim { member, term, routes, .. } => {
                write!(f, "claim({member}, term {term}, {} routes)", routes.len())
            }
            LedgerCommand::Intent { epoch, serial, routes } => {
                write!(f, "intent({epoch}.{serial}, {} routes)", routes.len())
            }
            LedgerCommand::Outcome { epoch, serial, .. } => write!(f, "outcome({epoch}.{serial})"),
            LedgerCommand::Moved { epoch, total_us, .. } => write!(f, "moved({epoch}, {total_us} us)"),
            LedgerCommand::Handover { from, to, term, .. } => {
                write!(f, "handover({from} to {to}, term {term})")
            }
            LedgerCommand::Recall { term, .. } => write!(f, "recall(term {term})"),
            LedgerCommand::Calm { epoch } => write!(f, "calm({epoch})"),
            LedgerCommand::Drain { member } => write!(f, "drain({member})"),
            LedgerCommand::Undrain { member } => write!(f, "undrain({member})"),
            LedgerCommand::Pause { .. } => write!(f, "pause"),
            LedgerCommand::Resume => write!(f, "resume"),
            LedgerCommand::AllUpgraded => write!(f, "all-upgraded"),
            LedgerCommand::Assign { epoch, version, .. } => write!(f, "assign({epoch}, after {version})"),
            LedgerCommand::Confirm { version, resources } => {
                write!(f, "confirm({version}, {} resources)", resources.len())
            }
        }
    }
}

/// The state that the members have agreed on.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Ledger {
    /// The newest claim. Its member is the owner.
    pub claim: Option<Claim>,
    /// A move that was announced and not yet made.
    pub handover: Option<HandoverRecord>,
    /// The routes that have an EC2 call with an unknown outcome. Each value is the serial number of the intent that
    /// announced the call. Only calls under the newest claim are listed.
    #[serde(with = "pairs")]
    pub unsettled: BTreeMap<RouteKey, u64>,
    /// True if an EC2 call made under an earlier claim still has an unknown outcome.
    pub stray: bool,
    /// Past moves, oldest first, at most [`MOVES_KEPT`].
    pub moves: VecDeque<MoveRecord>,
    /// The members that operators have drained. Snapshots of older versions lack this field.
    #[serde(default)]
    pub drained: BTreeSet<Name>,
    /// When operators paused the cluster.
    #[serde(default)]
    pub paused: Option<WallMs>,
    /// The names of the members in the latest Raft membership.
    #[serde(rename = "seated", default, skip_serializing_if = "BTreeSet::is_empty")]
    pub members: BTreeSet<Name>,
    /// The names of the last [`REMOVED_KEPT`] removed members, oldest first. Messages from these members are refused,
    /// even if a configuration file still lists them. Snapshots of older versions lack this field.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub removed: VecDeque<Name>,
    /// True once [`LedgerCommand::AllUpgraded`] is applied. It is part of the snapshot, and of the checksum that the members compare.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_upgraded: bool,
    #[serde(default, skip_serializing_if = "Assignment::is_unused")]
    pub assignment: Assignment,
}

/// A claim that was applied.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Claim {
    pub member: Name,
    pub term: Term,
    pub epoch: Epoch,
    pub at: WallMs,
    /// The owner before this claim.
    pub previous: Option<Name>,
    pub kind: MoveKind,
    /// The serial number of the latest intent under this claim.
    pub serial: u64,
    /// True once this claim's move has finished. If there was nothing to move, true after the first read of the routes.
    pub done: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HandoverRecord {
    pub from: Name,
    pub to: Name,
    pub term: Term,
    pub reason: String,
    /// `None` in records written by versions before 0.3. Call [`Self::cause`] instead of reading this field.
    #[serde(
        rename = "cause",
        default,
        deserialize_with = "known_cause",
        skip_serializing_if = "Option::is_none"
    )]
    pub stored_cause: Option<SwitchoverCause>,
    pub at: WallMs,
}

/// The duration of each phase of a move, in microseconds. Each phase starts when the previous one ends, so the phases
/// add up to the duration of the move.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MovePhaseDurations {
    pub detect: Option<u64>,
    pub elect: Option<u64>,
    pub claim: Option<u64>,
    pub address: Option<u64>,
    pub route: Option<u64>,
    pub verify: Option<u64>,
}

/// One move of the VIP. `total_us` is set when the move has ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MoveRecord {
    pub kind: MoveKind,
    pub from: Option<Name>,
    pub to: Name,
    pub term: Term,
    pub epoch: Epoch,
    pub reason: String,
    /// `None` in records written by versions before 0.3. Call [`Self::cause`] instead of reading this field.
    #[serde(
        rename = "cause",
        default,
        deserialize_with = "known_cause",
        skip_serializing_if = "Option::is_none"
    )]
    pub stored_cause: Option<SwitchoverCause>,
    pub at: WallMs,
    pub total_us: Option<u64>,
    /// True once a read-back has confirmed every route. This may happen after the move has finished.
    pub in_sync: bool,
    pub phases: MovePhaseDurations,
    pub request_ids: Vec<String>,
}

impl Ledger {
    /// Replaces the set of members with `now`. Returns true if any member was removed.
    pub fn set_members(&mut self, now: BTreeSet<Name>) -> bool {
        let before = std::mem::replace(&mut self.members, now);
        self.removed.retain(|name| !self.members.contains(name));
        let kept = self.removed.len();
        self.removed.extend(before.into_iter().filter(|name| !self.members.contains(name)));
        let gone = self.removed.len() > kept;
        let surplus = self.removed.len().saturating_sub(REMOVED_KEPT);
        self.removed.drain(..surplus);
        gone
    }

    /// Returns true if no read-back has confirmed all routes since the latest move. A renewed claim is not a move, so
    /// it does not reset this state.
    pub fn is_out_of_sync(&self) -> bool {
        self.claim.is_some() && self.moves.back().is_some_and(|m| !m.in_sync)
    }

    /// Whether the owner has finished its move, and a read has confirmed every route.
    pub fn is_in_sync(&self) -> bool {
        self.claim.as_ref().is_some_and(|claim| claim.done) && !self.is_out_of_sync()
    }

    pub fn owner(&self) -> Option<&Name> {
        self.claim.as_ref().map(|c| &c.member)
    }

    /// Returns the member that `resource` should point to: its assigned assignee, or else the owner.
    pub fn assignee_of(&self, resource: &RouteResource) -> Option<&Name> {
        self.assignment.assignees.get(resource).or(self.owner())
    }

    /// Returns true if a read-back has confirmed that every route points to the owner.
    pub fn owner_has_every_route(&self) -> bool {
        !self.is_out_of_sync() && !self.assignment.is_zonal && self.assignment.unconfirmed.is_empty()
    }

    /// Returns the most recent owner whose routes were all confirmed by a read-back.
    pub fn last_confirmed_owner(&self) -> Option<&Name> {
        self.moves.iter().rev().find(|moved| moved.in_sync).map(|moved| &moved.to)
    }

    /// Returns the members that a route may still point to: the last owner whose routes were all confirmed, and every
    /// later owner. Empty if no recorded move was fully confirmed.
    pub fn possibly_routed_owners(&self) -> impl Iterator<Item = &Name> {
        let last = self.moves.iter().rposition(|moved| moved.in_sync).unwrap_or(self.moves.len());
        self.moves.iter().skip(last).map(|moved| &moved.to)
    }

    pub fn last_move(&self) -> Option<&MoveRecord> {
        self.moves.back()
    }

    /// Applies `command`, whose log entry has the given `index` and `term`. A stale command, for example one made under
    /// an older claim, changes nothing. Whether a command is stale depends on the ledger alone.
    pub fn apply(&mut self, index: u64, term: u64, command: &LedgerCommand) {
        match command {
            LedgerCommand::Claim { member, term: claimed, at, routes } => {
                // Ignore a claim that reached the log after its term had ended. In that case `claimed` differs from
                // `term`, which is the term of the leader that appended the entry (Raft paper, section 5.4.2). Also
                // ignore a duplicate claim, which can occur when commits are slow, so that the epoch does not change.
                let again = self.claim.as_ref().is_some_and(|c| c.member == *member && c.term == *claimed);
                // Ignore a drained member's claim. A newly elected leader may propose a claim without knowing that it
                // is drained, because it has not applied the `Drain` entry yet.
                let drained = self.drained.contains(member) && !mutant::on(Mutant::DrainedClaim);
                if claimed.0 == term && !again && !drained {
                    self.apply_claim(Epoch(index), member, *claimed, *at, routes);
                }
            }
            LedgerCommand::Intent { epoch, serial, routes } => {
                let Some(claim) = self.current_claim_mut(*epoch) else {
                    return;
                };
                claim.serial = claim.serial.max(*serial);
                self.unsettled.extend(routes.iter().map(|r| (r.clone(), *serial)));
            }
            LedgerCommand::Outcome { epoch, serial, settled } => {
                if self.current_claim_mut(*epoch).is_some() {
                    self.unsettled.retain(|route, s| *s > *serial || !settled.contains(route));
                }
            }
            LedgerCommand::Moved { epoch, phases, total_us, in_sync, request_ids } => {
                let Some(claim) = self.current_claim_mut(*epoch) else {
                    return;
                };
                claim.done = true;
                // A renewal adds no entry to `moves`. If its read-back confirmed all routes, mark the last recorded
                // move as in sync.
                if claim.kind == MoveKind::Renewal && *in_sync {
                    self.moves.back_mut().into_iter().for_each(|last| last.in_sync = true);
                }
                if let Some(last) = self.moves.back_mut().filter(|m| m.epoch == *epoch) {
                    last.phases = *phases;
                    last.total_us = Some(*total_us);
                    last.in_sync = *in_sync;
                    last.request_ids = request_ids.iter().take(REQUEST_IDS_KEPT).cloned().collect();
                }
            }
            LedgerCommand::Handover { from, to, term: of, reason, cause, at } => {
                if of.0 == term {
                    self.handover = Some(HandoverRecord {
                        from: from.clone(),
                        to: to.clone(),
                        term: *of,
                        reason: reason.chars().take(REASON_CHARS).collect(),
                        stored_cause: *cause,
                        at: *at,
                    });
                }
            }
            LedgerCommand::Recall { term: of, at } => {
                self.handover.take_if(|h| h.term == *of && h.at == *at);
            }
            LedgerCommand::Calm { epoch } => {
                if self.current_claim_mut(*epoch).is_some() {
                    self.stray = false;
                    self.unsettled.clear();
                }
            }
            LedgerCommand::Drain { member } => {
                self.drained.insert(member.clone());
            }
            LedgerCommand::Undrain { member } => {
                self.drained.remove(member);
            }
            // If the cluster is already paused, keep the original timestamp.
            LedgerCommand::Pause { at } => {
                self.paused.get_or_insert(*at);
            }
            LedgerCommand::Resume => self.paused = None,
            LedgerCommand::AllUpgraded => self.all_upgraded = true,
            LedgerCommand::Assign { epoch, version, at, layout, elastic_ips, reasons } => {
                // Check the version, because a proposal may be repeated, or arrive after a newer one.
                let is_next = *version == self.assignment.version;
                if let Some(claim) = self.claim.as_ref().filter(|claim| claim.epoch == *epoch && is_next) {
                    self.assignment.replace(index, claim, *at, layout.as_ref(), elastic_ips, reasons);
                }
            }
            LedgerCommand::Confirm { version, resources } => {
                if *version == self.assignment.version {
                    self.assignment.unconfirmed.retain(|resource, _| !resources.contains(resource));
                }
            }
        }
    }

    fn current_claim_mut(&mut self, epoch: Epoch) -> Option<&mut Claim> {
        self.claim.as_mut().filter(|c| c.epoch == epoch)
    }

    fn apply_claim(&mut self, epoch: Epoch, member: &Name, term: Term, at: WallMs, routes: &[RouteKey]) {
        let previous = self.claim.as_ref().map(|c| c.member.clone());
        let planned = self.handover.take().filter(|h| {
            h.to == *member && Some(&h.from) == previous.as_ref() && Some(term.0) == h.term.0.checked_add(1)
        });
        let kind = match (&previous, &planned) {
            (None, _) => MoveKind::First,
            (Some(p), _) if p == member => MoveKind::Renewal,
            (Some(_), Some(_)) => MoveKind::Switchover,
            (Some(_), None) => MoveKind::Failover,
        };
        if kind != MoveKind::Renewal {
            let (reason, stored_cause) = match (kind, planned) {
                (MoveKind::First, _) => ("first start of the cluster".to_owned(), None),
                (_, Some(h)) => (h.reason, h.stored_cause),
                (_, None) => ("leader lost".to_owned(), None),
            };
            self.moves.push_back(MoveRecord {
                kind,
                from: previous.clone(),
                to: member.clone(),
                term,
                epoch,
                reason,
                stored_cause,
                at,
                total_us: None,
                in_sync: false,
                phases: MovePhaseDurations::default(),
                request_ids: Vec::new(),
            });
            while self.moves.len() > MOVES_KEPT {
                self.moves.pop_front();
            }
        }
        self.stray |= !self.unsettled.is_empty();
        self.unsettled = routes.iter().map(|r| (r.clone(), 0)).collect();
        self.claim =
            Some(Claim { member: member.clone(), term, epoch, at, previous, kind, serial: 0, done: false });
    }
}

/// Stores a map as a list of pairs, because the keys of a JSON object must be strings.
mod pairs {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use vipd_model::RouteKey;

    pub(super) fn serialize<S: Serializer>(map: &BTreeMap<RouteKey, u64>, s: S) -> Result<S::Ok, S::Error> {
        map.iter().collect::<Vec<_>>().serialize(s)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<BTreeMap<RouteKey, u64>, D::Error> {
        Ok(Vec::<(RouteKey, u64)>::deserialize(d)?.into_iter().collect())
    }
}
