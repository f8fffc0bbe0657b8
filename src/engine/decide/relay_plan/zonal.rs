//! The relay's plan for zonal routing. Whenever possible, a connection is served by the host at which it arrives.
//!
//! - A host that should not serve passes new connections to a substitute. Healthy hosts are told their substitute too
//!   (`RelayDirections::spare`), so that the kernel can fall back without vipd as soon as HAProxy stops listening.
//! - Connections survive any route change, because every member that has the address may keep its connections without a
//!   time limit. After a move has brought another member's clients to a host, the host starts *searching*: it offers
//!   every packet that has no local socket to the other members. At all other times the host is *at rest*.
//! - Each member gives directions to its own kernel, because it is the first to notice a change in its own health. If a
//!   member's vipd is silent, the owner sends directions to that member's kernel instead.

use std::collections::BTreeSet;

use super::{ClientSocketAction, RelayDirections, RelayInputs, RelayPlan, RelayPlanner, are_linked};
use crate::decide::choice::evidence::standing::{MemberStanding, StandingRecord};
use crate::decide::timing::DIRECTIONS_LAG;
use crate::decide::{PeerReport, RaftRole};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Name, Time};

impl RelayPlanner {
    pub(super) fn follow_zones(&mut self, s: &RelayInputs<'_>) -> RelayPlan {
        let is_assigned = s.owner == Some(s.me) || s.ledger.assignment.has_member(s.me);
        self.unassigned_since = (!is_assigned).then(|| self.unassigned_since.unwrap_or(s.now));
        self.note_routes(s);
        let members = s.raft.members().map(|(_, member)| &member.name);
        let holders: BTreeSet<Name> =
            members.filter(|name| self.may_hold_connections(s, name)).cloned().collect();
        self.note_predecessors(s);
        let (own, others) = self.for_each_host(s, |relay, host| relay.zonal_directions(s, host, &holders));
        // If a host's vipd is silent, its kernel gets directions from the leader. Without a leader it gets none.
        let is_led = s.claim.is_some() || (s.raft.role != RaftRole::Leader && s.raft.leader.is_some());
        let followed = others.iter().filter(|(host, _)| !is_vipd_silent(s, host) || is_led);
        let followed = followed.map(|(host, directions)| (host, directions)).chain([(s.me, &own)]);
        self.substitutes =
            followed.filter_map(|(host, of)| Some((host.clone(), of.new_connections_to.clone()?))).collect();
        // The owner keeps directing a host's kernel for `DIRECTIONS_LAG` after a switch to zonal routing, or after the
        // host's vipd starts responding again. This gives that vipd time to catch up before it directs the kernel
        // itself.
        let is_recent = |at: Time| s.now.since(at) < DIRECTIONS_LAG;
        self.last_silent.retain(|_, at| is_recent(*at));
        // After a new claim, also send directions to each host that has no route table assigned. Its vipd may have been
        // silent under the previous owner, in which case its kernel may still be forwarding to that owner.
        let is_new_claim = s.claim.is_some() && s.claim != self.plan.claim;
        let silent =
            others.iter().map(|(host, _)| host).chain([s.me]).filter(|host| {
                is_vipd_silent(s, host) || (is_new_claim && !s.ledger.assignment.has_table(host))
            });
        self.last_silent.extend(silent.map(|host| (host.clone(), s.now)));
        let hosts = [(s.me.clone(), own.clone())].into_iter().chain(others);
        let (directed_hosts, released) = match s.claim {
            Some(_) => hosts.partition(|(host, _)| {
                self.zonal_since.is_some_and(is_recent) || self.last_silent.contains_key(host)
            }),
            None => (Vec::new(), Vec::new()),
        };
        RelayPlan {
            socket_action: self.zonal_socket_action(s, &own),
            directions: own,
            claim: s.claim,
            directed_hosts,
            // Return control of a kernel to its own vipd only if that vipd reports to us. A vipd that does not report may
            // be cut off and have an outdated plan.
            released_hosts: released
                .into_iter()
                .map(|(host, _)| host)
                .filter(|host| is_informed(s, host))
                .collect(),
            outlasts_vipd: true,
        }
    }

    fn zonal_directions(
        &self,
        s: &RelayInputs<'_>,
        host: &Name,
        holders: &BTreeSet<Name>,
    ) -> RelayDirections {
        let substitute = self.substitute(s, host, holders);
        let recent = || self.predecessors.recent(s.now, host);
        RelayDirections {
            new_connections_to: substitute.filter(|substitute| gives_way(s, host, substitute)).cloned(),
            spare: if mutant::on(Mutant::Spare) { None } else { substitute.cloned() },
            holders: holders.clone(),
            // Ask the spare before bystanders, whose sockets in TIME-WAIT would swallow the packets of a reused port.
            likely_holders: recent()
                .chain(self.predecessors.newest(host))
                .chain(substitute)
                .cloned()
                .collect(),
            // Turn the search on even if the predecessor is dead. No member has its connections any more, so the search
            // resets them at once. Without a search, the resets would be delayed.
            has_moved: recent().any(|member| !self.is_idle(s, member)),
        }
    }

    /// Records which members have served each host's clients. Clients pass from one member to another in three cases: a
    /// table is reassigned, a host forwards to its substitute, or a new owner takes over the unassigned tables.
    fn note_predecessors(&mut self, s: &RelayInputs<'_>) {
        self.predecessors.follow(s.now, s.ledger);
        for (host, substitute) in &self.substitutes {
            self.predecessors.note(host, substitute, s.now);
        }
        if let Some(owner) = s.owner {
            self.former_owners
                .iter()
                .for_each(|(member, former)| self.predecessors.note(owner, member, former.since));
        }
    }

    /// Returns true if we know that `member` has no open connections and receives no client traffic.
    fn is_idle(&self, s: &RelayInputs<'_>, member: &Name) -> bool {
        if member == s.me {
            return self.has_no_connections() && !self.view.has_traffic;
        }
        let report =
            s.peers.get(member).filter(|peer| peer.is_reachable).and_then(|peer| peer.relay.as_ref());
        report.is_some_and(|report| report.is_idle)
            && self.view.state_of(member).is_some_and(|state| !state.has_traffic)
    }

    /// Whether this member is counting its connections, and has found none.
    pub(in crate::decide) fn has_no_connections(&self) -> bool {
        self.view
            .connections
            .zip(self.counting_since)
            .is_some_and(|((at, count), since)| at >= since && count == 0)
    }

    /// Picks the best member to take over the clients of `host`. To spread the load, a tie goes to the member whose
    /// name comes next after `host`.
    fn substitute<'a>(
        &self,
        s: &RelayInputs<'_>,
        host: &Name,
        holders: &'a BTreeSet<Name>,
    ) -> Option<&'a Name> {
        let assignment = &s.ledger.assignment;
        // As a last resort, accept a member whose vipd is silent, because its HAProxy is probably still running.
        let is_able = |name: &&Name| s.standings.of(name).is_assignable() || has_served(s, name);
        // Among members with the same `MemberStanding`, prefer the one that has taken over the routes of `host`, then any
        // member with routes. A member without routes comes last, because it may have lost them through a failure that
        // we have not seen yet.
        holders
            .iter()
            .filter(|name| *name != host)
            .filter(is_able)
            .filter(|name| (*name == s.me || self.reaches(s.peers, name)) && are_linked(s, host, name))
            .min_by_key(|name| {
                (
                    s.standings.for_clients_of(host, name),
                    !inherits_routes(s, name, host),
                    !assignment.has_member(name),
                    *name < host,
                )
            })
    }

    fn zonal_socket_action(&self, s: &RelayInputs<'_>, directions: &RelayDirections) -> ClientSocketAction {
        if self.has_haproxy_stayed_frozen(s.now) && directions.new_connections_to.is_some() {
            ClientSocketAction::Close
        } else if self.unassigned_since.is_some() || self.predecessors.is_recent(s.now, s.me) {
            ClientSocketAction::Count
        } else {
            ClientSocketAction::Ignore
        }
    }

    /// Returns the number of connections left on this host after it has lost its routes. Returns `None` if this member
    /// is the owner, still has routes assigned, or has not counted its connections since losing them.
    pub(in crate::decide) fn zonal_connections(&self) -> Option<usize> {
        let (at, count) = self.view.connections?;
        (at >= self.unassigned_since?).then_some(count)
    }
}

fn inherits_routes(s: &RelayInputs<'_>, name: &Name, host: &Name) -> bool {
    let mut resources = s.ledger.assignment.unconfirmed.iter().filter(|(_, former)| former.contains(host));
    resources.any(|(resource, _)| s.ledger.assignee_of(resource) == Some(name))
}

fn has_served(s: &RelayInputs<'_>, name: &Name) -> bool {
    s.peers.get(name).is_some_and(PeerReport::answers_clients) && !s.ledger.drained.contains(name)
}

fn is_informed(s: &RelayInputs<'_>, host: &Name) -> bool {
    host == s.me || s.peers.get(host).is_some_and(|peer| peer.is_reachable)
}

fn is_vipd_silent(s: &RelayInputs<'_>, host: &Name) -> bool {
    s.standings.get(host).is_some_and(|record| record.lost_since.is_some())
}

/// Returns true if `host` should forward new connections to `substitute`. If `host` is the local host and cannot serve,
/// any substitute is good enough.
fn gives_way(s: &RelayInputs<'_>, host: &Name, substitute: &Name) -> bool {
    // While the cluster is paused, a host with routes keeps serving new connections even if its health checks fail.
    let has_routes = s.owner == Some(host) || s.ledger.assignment.has_member(host);
    if s.ledger.paused.is_some()
        && has_routes
        && s.standings.get(host).is_some_and(StandingRecord::stays_in_pause)
    {
        return false;
    }
    s.standings.should_yield(host, substitute)
        || (host == s.me && s.standings.of(host) == MemberStanding::NotServing && !s.serves)
}
