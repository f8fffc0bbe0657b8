//! Why the VIP moves on purpose. The ledger keeps the reason as a sentence for people, and the metrics read the cause
//! back from that sentence. Both directions are in this file.

use crate::ledger::{Kind, Move};
use crate::model::Name;

/// The cause of a switchover.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// HAProxy on the owner is unhealthy.
    Health,
    /// The owner's vipd is being stopped.
    Stop,
    Drain,
    Failback,
    /// The owner cannot reach EC2.
    Ec2,
    /// The owner must not own the VIP, because of its interface or its source/dest check, or because it is a witness.
    Ineligible,
    /// EC2 does not allow the owner to change every route.
    Permission,
    /// Routes have led to nobody who serves for some seconds, and the owner could not change that.
    Unserved,
    /// The owner is leaving the group.
    Membership,
    /// An operator asked for it.
    Operator,
}

/// Two reasons of `Engine::ineligible`: an operator drained the owner, or it leaves the group.
pub(super) const DRAINED: &str = "it is drained";
pub(super) const LEAVES_GROUP: &str = "it leaves the group";

const FAILBACK: &str = "failback: ";

/// The stored reason of `vipctl transfer-leader`.
pub const ASKED: &str = "asked by an operator";

impl Cause {
    pub const ALL: [Cause; 10] = [
        Cause::Health,
        Cause::Stop,
        Cause::Drain,
        Cause::Failback,
        Cause::Ec2,
        Cause::Ineligible,
        Cause::Permission,
        Cause::Unserved,
        Cause::Membership,
        Cause::Operator,
    ];

    /// The label in metrics.
    pub fn label(self) -> &'static str {
        match self {
            Cause::Health => "health",
            Cause::Stop => "stop",
            Cause::Drain => "drain",
            Cause::Failback => "failback",
            Cause::Ec2 => "ec2",
            Cause::Ineligible => "not-eligible",
            Cause::Permission => "permission",
            Cause::Unserved => "unserved",
            Cause::Membership => "membership",
            Cause::Operator => "operator",
        }
    }

    /// The reason that the ledger keeps when `owner` gives the VIP away. `why` has the details, if there are any.
    pub fn words(self, owner: &Name, why: &str) -> String {
        match self {
            Cause::Health => format!("HAProxy on {owner} is unhealthy: {why}"),
            Cause::Stop => format!("{owner} is stopping"),
            Cause::Drain => format!("{owner} is drained"),
            Cause::Failback => format!("{FAILBACK}{why}"),
            Cause::Ec2 => format!("{owner} does not reach EC2: {why}"),
            Cause::Ineligible => format!("{owner} may not own: {why}"),
            Cause::Permission => format!("{owner} may not change every route: {why}"),
            Cause::Unserved => format!("clients are not served by {owner}: {why}"),
            Cause::Membership => format!("{owner} leaves the group"),
            Cause::Operator => ASKED.to_owned(),
        }
    }

    /// The cause of the switchover by which `owner` gave the VIP away. A reason that vipd does not write itself is an
    /// operator's.
    pub fn of(owner: &Name, reason: &str) -> Self {
        let starts = |cause: Cause| reason.starts_with(&cause.words(owner, ""));
        let is = |cause: Cause| reason == cause.words(owner, "");
        // If no other member could own the VIP at the time of the drain or removal, it moves later, with this reason.
        let late = |why: &str| reason == Cause::Ineligible.words(owner, why);
        if is(Cause::Stop) {
            return Cause::Stop;
        }
        if is(Cause::Drain) || late(DRAINED) {
            return Cause::Drain;
        }
        if is(Cause::Membership) || late(LEAVES_GROUP) {
            return Cause::Membership;
        }
        let with_details = [
            Cause::Health,
            Cause::Failback,
            Cause::Ec2,
            Cause::Ineligible,
            Cause::Permission,
            Cause::Unserved,
        ];
        with_details.into_iter().find(|cause| starts(*cause)).unwrap_or(Cause::Operator)
    }

    /// The cause of a move; `None` if it was no switchover.
    pub(super) fn of_move(moved: &Move) -> Option<Self> {
        let from = moved.from.as_ref().filter(|_| moved.kind == Kind::Switchover)?;
        Some(Self::of(from, &moved.reason))
    }
}

/// The label under which a move is counted. There are few, whatever text comes from people and HAProxy.
pub fn label(moved: &Move) -> &'static str {
    match (moved.kind, &moved.from) {
        (Kind::First, _) => FIRST,
        (Kind::Failover, _) => LOST,
        (Kind::Renewal, _) => "renewal",
        (Kind::Switchover, Some(from)) => Cause::of(from, &moved.reason).label(),
        (Kind::Switchover, None) => Cause::Operator.label(),
    }
}

const FIRST: &str = "first-start";
const LOST: &str = "leader-lost";

/// Every kind of move that is counted, with its [`label`]. A renewal moves nothing.
pub fn counted() -> Vec<(&'static str, &'static str)> {
    let switchovers = Cause::ALL.map(|cause| (Kind::Switchover.label(), cause.label()));
    [(Kind::First.label(), FIRST), (Kind::Failover.label(), LOST)].into_iter().chain(switchovers).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        text.parse().expect("a name")
    }

    #[test]
    fn each_cause_is_read_out_of_its_own_words() {
        let labels: std::collections::BTreeSet<_> = Cause::ALL.iter().map(|c| c.label()).collect();
        assert_eq!(labels.len(), Cause::ALL.len());
        // Text from HAProxy or EC2 and the names of members are not taken for the cause.
        for owner in ["a", "haproxy", "failback"].map(name) {
            let others: Vec<String> = Cause::ALL.iter().map(|c| c.words(&owner, "x")).collect();
            for cause in Cause::ALL {
                for why in others.iter().map(String::as_str).chain(["", DRAINED, "b has priority 200"]) {
                    let late = cause == Cause::Ineligible && why == DRAINED;
                    let expected = if late { Cause::Drain } else { cause };
                    assert_eq!(Cause::of(&owner, &cause.words(&owner, why)), expected, "{owner}: {why}");
                }
            }
        }
        assert_eq!(
            Cause::of(&name("a"), &Cause::Ineligible.words(&name("a"), LEAVES_GROUP)),
            Cause::Membership
        );
        // The stop of another member is not this owner's, so the text counts as an operator's.
        assert_eq!(Cause::of(&name("a"), "b is stopping"), Cause::Operator);
    }
}
