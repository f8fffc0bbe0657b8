//! The one answer each to "does it vote", "is it in service", "may it restart", "is it worse than before", and "who is next".

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use vipd_model::Name;

use crate::status::{ClusterStatus, MemberStanding, MemberStatus};

impl MemberStanding {
    pub fn votes(&self) -> bool {
        self.reachable && self.voter && !self.quarantined
    }

    pub fn why_not_in_service(&self) -> Option<&str> {
        match self.not_in_service.as_deref() {
            _ if !self.reachable => Some("it does not answer"),
            Some("") if self.voter => None,
            Some("") => Some("it does not vote"),
            Some(why) => Some(why),
            None => Some("it has not reported yet"),
        }
    }
}

impl MemberStatus {
    pub fn votes(&self) -> bool {
        self.standing.votes()
    }

    pub fn why_not_in_service(&self) -> Option<&str> {
        self.standing.why_not_in_service()
    }

    pub fn is_in_service(&self) -> bool {
        self.why_not_in_service().is_none()
    }

    fn has_working_haproxy(&self) -> bool {
        self.is_reachable() && !self.haproxy_blamed
    }

    /// Returns true if HAProxy gives the clients all that they expect, although the member may be out of service.
    fn serves_in_full(&self) -> bool {
        let is_broken = self.rejections.as_ref().is_some_and(|verdict| !verdict.broken_by_reload.is_empty());
        let has_all_parts = self.declared_parts().iter().all(|part| part.is_served() || !part.expected);
        self.has_working_haproxy() && has_all_parts && !is_broken
    }

    /// Describes something that `other` has, and this member lacks. `other` is this member before its step, or one that leaves.
    pub fn shortfall_against(&self, other: &Self) -> Option<String> {
        if other.is_in_service() {
            self.why_not_in_service().map(str::to_owned)
        } else {
            self.loss_since(other)
        }
    }

    /// The same for a member that a step has not touched. It may leave the service merely because the step has made another
    /// member better, so that does not count.
    pub fn loss_since(&self, before: &Self) -> Option<String> {
        if before.votes() && !self.votes() {
            return self.why_not_in_service().map(str::to_owned);
        }
        if before.has_working_haproxy() && !self.has_working_haproxy() {
            return Some(format!("its HAProxy fails a check: {}", self.health_reason));
        }
        // A silent member shows the parts of its last report.
        let mut served =
            before.declared_parts().iter().filter(|part| before.is_reachable() && part.is_served());
        let lost = served.find(|part| {
            let mut own = self.declared_parts().iter();
            part.expected && own.any(|own| own.kind == part.kind && own.name == part.name && !own.is_served())
        })?;
        Some(format!("it lacks the {} {}", lost.kind, lost.name))
    }

    /// The members are changed in the order of this key. A member that is out of service comes first, because the change may
    /// repair it, and a mistake costs little there. The owner comes last, because it has the clients.
    pub fn turn(&self, owner: Option<&Name>) -> impl Ord + use<> {
        (self.is_in_service(), owner == Some(&self.name), self.witness, !self.drained)
    }
}

/// Returns a voter whose absence makes it unsafe to restart `name`, because that would cost the majority.
///
/// A cluster of one or two members loses its majority in every restart. It may restart a member while all vote.
pub fn voter_missed_by_restart<'a>(members: &'a [MemberStatus], name: &Name) -> Option<&'a Name> {
    let voters: Vec<&MemberStatus> = members.iter().filter(|member| member.is_voter()).collect();
    let majority = voters.len() / 2 + 1;
    let is_counted = voters.iter().any(|member| member.name == *name && member.votes());
    let has_majority = voters.iter().filter(|member| member.votes()).count() >= majority;
    let (staying, missed): (Vec<&MemberStatus>, _) = voters
        .iter()
        .filter(|member| member.name != *name)
        .partition(|member| member.votes() && !member.stopping);
    if !is_counted || !has_majority || staying.len() >= majority {
        return None;
    }
    missed.first().map(|member| &member.name)
}

/// Why a step must not take a member away now.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AbsenceObjection {
    #[error("the step could cost the majority, because {0} does not vote")]
    Majority(Name),
    #[error("no other member could take over its clients")]
    NoSuccessor,
}

impl ClusterStatus {
    pub fn is_serving_owner(&self, name: &Name) -> bool {
        self.is_owner(name) && self.member(name).is_some_and(MemberStatus::serves_in_full)
    }

    /// Checks that the cluster can do without the member `name` for a while, as during a reboot.
    pub fn check_absence(&self, name: &Name) -> Result<(), AbsenceObjection> {
        if let Some(missed) = voter_missed_by_restart(&self.members, name) {
            return Err(AbsenceObjection::Majority(missed.clone()));
        }
        let Some(leaver) = self.member(name) else { return Ok(()) };
        let mut others = self.members.iter().filter(|other| other.name != *name && !other.witness).peekable();
        let has_nothing_to_lose = leaver.witness || !(leaver.has_working_haproxy() || leaver.is_in_service());
        if has_nothing_to_lose || others.peek().is_none() {
            return Ok(());
        }
        let can_succeed = |other: &MemberStatus| {
            other.votes() && !other.drained && !other.stopping && other.shortfall_against(leaver).is_none()
        };
        if self.has_majority && others.any(can_succeed) { Ok(()) } else { Err(AbsenceObjection::NoSuccessor) }
    }

    /// Returns a warning if a member has gathered more than its share of the Elastic IPs. They never return by themselves,
    /// because each move resets their connections.
    pub fn advice_to_rebalance(&self) -> Option<String> {
        if self.routing != "zonal" {
            return None;
        }
        let able =
            self.members.iter().filter(|member| !member.witness && !member.drained && member.is_in_service());
        let mut counts: BTreeMap<&Name, usize> = able.map(|member| (&member.name, 0)).collect();
        for route in self.vips.iter().filter(|vip| vip.allocation.is_some()).flat_map(|vip| &vip.routes) {
            if let Some((_, count)) =
                counts.iter_mut().find(|(name, _)| Some(name.as_str()) == route.member.as_deref())
            {
                *count += 1;
            }
        }
        let fewest = *counts.values().min()?;
        let (name, most) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        (most > fewest + 1).then(|| {
            format!("{most} Elastic IPs are on {name}. vipctl rebalance spreads them again, and resets the connections of those that move")
        })
    }
}
