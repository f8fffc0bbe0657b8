//! Says why a move has passed a member over. [`choose`](super::choose::choose) records that with its decision, and this file
//! puts it into words for the journal.

use super::choose::{MoveDecision, OfferObjection, StayReason, TargetOffer};
use crate::decide::RequestRefusal;
use crate::decide::choice::PlacementFacts;
use crate::decide::choice::eligible::objections::HandoverPurpose;
use crate::decide::choice::evidence::members::MemberState;
use vipd_model::Name;

/// Every offer that was not chosen.
pub(crate) type PassedOverOffers<'a> = Vec<(TargetOffer<'a>, PassOverReason)>;

/// What puts an offer behind the chosen one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PassOverReason {
    /// The clients belong on another member.
    BelongElsewhere,
    /// This part of the offer is unacceptable, or worse than that of the chosen one.
    Objection(OfferObjection),
    /// The member has not been healthy for long enough.
    NotHealthyLongEnough,
    /// The choice sees nothing against the member. The words say what has decided instead.
    TieBreak(&'static str),
}

/// Orders members that would serve the clients equally well. The lowest value wins.
pub(crate) trait TieBreaker: Ord {
    /// Says what puts this value behind `best`, as in "it has a lower priority".
    fn behind(&self, best: &Self) -> &'static str;
}

/// What decides between members that do not differ in anything.
pub(crate) const NAME_SORTS_LATER: &str = "its name sorts later";

impl TieBreaker for () {
    fn behind(&self, _best: &Self) -> &'static str {
        NAME_SORTS_LATER
    }
}

/// Each criterion is a number, and the words for a member whose number is higher.
impl<const N: usize> TieBreaker for [(usize, &'static str); N] {
    fn behind(&self, best: &Self) -> &'static str {
        self.iter()
            .zip(best)
            .find(|(own, best)| own != best)
            .map_or(NAME_SORTS_LATER, |((_, words), _)| words)
    }
}

impl PassOverReason {
    /// `objection` explains an objection, which depends on what is to move.
    pub(super) fn in_words(
        self,
        name: &Name,
        objection: impl Fn(OfferObjection) -> RequestRefusal,
    ) -> String {
        match self {
            Self::BelongElsewhere => format!("{name} is not where these clients belong"),
            Self::Objection(part) => objection(part).to_string(),
            Self::NotHealthyLongEnough => {
                format!("{name} has not been healthy for long enough (policy.min_hold_s)")
            }
            Self::TieBreak(words) => format!("{name} is acceptable too, but {words}"),
        }
    }
}

/// The member that gets the VIP.
#[derive(Debug)]
pub(crate) struct PickedOwner {
    pub name: Name,
    /// One sentence for each other member, except the local one.
    pub passed_over: Vec<String>,
}

impl PlacementFacts<'_> {
    /// Returns the target of `decision`. `left_out` says why a member has made no offer.
    pub(crate) fn pick<'d, 's>(
        &self,
        decision: &'d MoveDecision<'s>,
        filter: &HandoverPurpose,
        left_out: impl Fn(&MemberState<'_>) -> String,
    ) -> Result<PickedOwner, &'d StayReason<'s>> {
        let (to, passed_over) = match decision {
            MoveDecision::Move { to, passed_over, .. } | MoveDecision::Wait { to, passed_over, .. } => {
                (to, passed_over)
            }
            MoveDecision::Stay(stay) => return Err(stay),
        };
        Ok(self.pick_outright(to.name, |member| self.why_passed_over(member, passed_over, filter, &left_out)))
    }

    fn why_passed_over(
        &self,
        member: &MemberState<'_>,
        passed_over: &[(TargetOffer<'_>, PassOverReason)],
        filter: &HandoverPurpose,
        left_out: impl Fn(&MemberState<'_>) -> String,
    ) -> String {
        let Some((offer, reason)) = passed_over.iter().find(|(offer, _)| offer.name == member.name()) else {
            let refusal = self.refusal_of(member, filter);
            return refusal.map_or_else(|| left_out(member), |refusal| refusal.to_string());
        };
        reason.in_words(offer.name, |objection| self.explain_for_vip(offer, objection, filter))
    }

    /// Like [`Self::pick`], for a decision in which every other member has made an offer.
    pub(crate) fn pick_among_all<'d, 's>(
        &self,
        decision: &'d MoveDecision<'s>,
        filter: &HandoverPurpose,
    ) -> Result<PickedOwner, &'d StayReason<'s>> {
        self.pick(decision, filter, |_| String::new())
    }

    /// Returns `name`, which gets the VIP without a comparison. `why_not` has the sentence for any other member.
    pub(crate) fn pick_outright(
        &self,
        name: &Name,
        why_not: impl Fn(&MemberState<'_>) -> String,
    ) -> PickedOwner {
        let others = self.members.others.iter().filter(|member| member.name() != name);
        PickedOwner { name: name.clone(), passed_over: others.map(why_not).collect() }
    }
}
