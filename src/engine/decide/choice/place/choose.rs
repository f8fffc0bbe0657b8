//! Decides whether clients leave a member, and where they go. [`choose`] is a pure function, and is the same for the VIP, a
//! route table and an Elastic IP.
//!
//! The numbers are those of the rules in MOVES.md and CHOICE-RULES.md.
//!
//! | step | rules | here |
//! |---|---|---|
//! | Clients need a motive to leave: a failure, a departure, a notice, a loss or a return. | 1, 2, 5 | [`CurrentClientHolder::motives`] |
//! | A lost member counts as down. Trouble with EC2 is no motive. | 6, 7 | [`CurrentClientHolder::grade`], [`MoveMotive`] |
//! | A pause or a doubt keeps them, and so does an Elastic IP whose HAProxy answers. | 4 | [`MoveVetoReason`] |
//! | The motive sets limits for the target. | 1, 2, 5 | [`CurrentClientHolder::limits`] |
//! | Clients that are being served wait for a member that has just failed. | 5, 8 | [`CurrentClientHolder::wait_before_move`] |
//! | They go to the best of the remaining members. | 3 | [`TargetOfferRank`], and then the caller's `tie` |
//!
//! What differs between the VIP and a resource comes in as data:
//!
//! | | the VIP | a route table or an Elastic IP |
//! |---|---|---|
//! | ties (rule 3) | priority, in `vip.rs` | zone and load, in `assignment.rs` |
//! | who stays on a silent member (rule 4) | `elected.rs` | `possible_assignee.rs` |
//! | who is a [`FailbackTarget`] (rule 5) | `owner.rs` | `assignees.rs` |
//!
//! `evidence/losses.rs` says for both where clients would regain a declared part (rule 5).

use std::cmp::Reverse;
use std::time::Duration;

use super::passed_over::{PassOverReason, PassedOverOffers, TieBreaker};
use crate::decide::choice::evidence::drawbacks::TargetDrawback;
use crate::decide::choice::evidence::members::DepartureKind;
use crate::decide::choice::evidence::service::ServiceGrade;
use vipd_model::{HostNoticeUrgency, Name};

/// Decides what happens to the clients of `source`. `offers` are the other members. Among equal offers, the one with the
/// lowest `tie` wins.
pub(crate) fn choose<'a, T: TieBreaker>(
    source: &CurrentClientHolder,
    offers: &[TargetOffer<'a>],
    tie: impl Fn(&Name) -> T,
) -> MoveDecision<'a> {
    let decisions = source.motives(offers).map(|motive| decide(source, motive, offers, &tie));
    decisions.min_by_key(MoveDecision::precedence).unwrap_or(MoveDecision::Stay(StayReason::NoMotive))
}

fn decide<'a, T: TieBreaker>(
    source: &CurrentClientHolder,
    motive: MoveMotive,
    offers: &[TargetOffer<'a>],
    tie: impl Fn(&Name) -> T,
) -> MoveDecision<'a> {
    if let (Some(keep_reason), MoveMotive::Failure | MoveMotive::Departure) = (source.keep_reason, motive) {
        return MoveDecision::Stay(StayReason::Kept { motive, keep_reason });
    }
    let comparison = TargetOfferComparison { source, motive, limits: source.limits(motive), offers };
    let lasting = comparison.acceptable().filter(|offer| comparison.is_lasting(offer));
    let best = lasting.min_by_key(|offer| (source.rank(offer, motive), tie(offer.name)));
    let Some(&to) = best else {
        let objections = comparison
            .candidates()
            .filter_map(|offer| Some((*offer, comparison.limits.objection_to(offer)?)));
        return MoveDecision::Stay(StayReason::NoTarget { motive, objections: objections.collect() });
    };
    let others = offers.iter().filter(|offer| offer.name != to.name);
    let passed_over = others.map(|offer| (*offer, comparison.why_passed_over(offer, &to, &tie))).collect();
    match source.wait_before_move(&to, motive) {
        Duration::ZERO => MoveDecision::Move { to, motive, passed_over },
        remaining => MoveDecision::Wait { to, motive, remaining, passed_over },
    }
}

/// The offers, judged by the limits of one motive.
struct TargetOfferComparison<'s, 'a> {
    source: &'s CurrentClientHolder,
    motive: MoveMotive,
    limits: TargetOfferLimits,
    offers: &'s [TargetOffer<'a>],
}

impl<'a> TargetOfferComparison<'_, 'a> {
    fn candidates(&self) -> impl Iterator<Item = &TargetOffer<'a>> {
        self.offers.iter().filter(move |offer| offer.is_candidate_for(self.motive))
    }

    fn acceptable(&self) -> impl Iterator<Item = &TargetOffer<'a>> {
        self.candidates().filter(move |offer| self.limits.objection_to(offer).is_none())
    }

    /// Returns false if the clients would at once move on from `offer` to another acceptable member.
    fn is_lasting(&self, offer: &TargetOffer<'a>) -> bool {
        !self.acceptable().any(|other| offer.would_pass_clients_to(other))
    }

    fn why_passed_over<T: TieBreaker>(
        &self,
        offer: &TargetOffer<'a>,
        best: &TargetOffer<'a>,
        tie: impl Fn(&Name) -> T,
    ) -> PassOverReason {
        if !offer.is_candidate_for(self.motive) {
            return PassOverReason::BelongElsewhere;
        }
        if let Some(objection) = self.limits.objection_to(offer) {
            return PassOverReason::Objection(objection);
        }
        if !self.is_lasting(offer) {
            return PassOverReason::Objection(OfferObjection::HostNotice);
        }
        let rank = self.source.rank(offer, self.motive);
        let best_rank = self.source.rank(best, self.motive);
        rank.why_behind(&best_rank)
            .unwrap_or_else(|| PassOverReason::TieBreak(tie(offer.name).behind(&tie(best.name))))
    }
}

/// The member that has the clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CurrentClientHolder {
    /// What its clients get. That is nothing if the member is lost (rule 6, `evidence/standing.rs`).
    pub grade: ServiceGrade,
    pub departure: Option<DepartureKind>,
    pub notice: HostNoticeUrgency,
    pub obstacle: MoveObstacle,
    pub keep_reason: Option<MoveVetoReason>,
}

impl CurrentClientHolder {
    /// A source that serves the clients like `grade`, and about which nothing else is known.
    pub(crate) const fn with_grade(grade: ServiceGrade) -> Self {
        Self {
            grade,
            departure: None,
            notice: HostNoticeUrgency::Stays,
            obstacle: MoveObstacle::None,
            keep_reason: None,
        }
    }

    /// This source, if it were told to give up its clients now.
    pub(crate) fn with_departure(self, departure: DepartureKind) -> Self {
        Self { departure: Some(departure), keep_reason: None, ..self }
    }

    fn motives(&self, offers: &[TargetOffer<'_>]) -> impl Iterator<Item = MoveMotive> {
        let all = [
            (MoveMotive::Failure, self.grade.worst_replacement().is_some()),
            (MoveMotive::Ec2Refusal, self.obstacle == MoveObstacle::RefusedByEc2),
            (MoveMotive::Departure, self.departure.is_some()),
            (MoveMotive::HostNotice, self.notice.is_leaving()),
            (
                MoveMotive::ServiceLoss,
                offers.iter().any(|offer| offer.is_candidate_for(MoveMotive::ServiceLoss)),
            ),
            (MoveMotive::Return, offers.iter().any(|offer| offer.is_candidate_for(MoveMotive::Return))),
        ];
        all.into_iter().filter_map(|(motive, applies)| applies.then_some(motive))
    }

    /// The worst offer that is still worth a move. The worse the current service, the worse a target may be.
    fn limits(&self, motive: MoveMotive) -> TargetOfferLimits {
        let no_loss = TargetOfferLimits {
            grade: self.grade.worst_equivalent(),
            drawback: TargetDrawback::HARMLESS,
            may_lack_permission: false,
            ..TargetOfferLimits::ANY_UNBARRED
        };
        match motive {
            // Rule 1. Clients that are partly served do not trade one expected part for another.
            MoveMotive::Failure => TargetOfferLimits {
                grade: self.grade.worst_replacement().unwrap_or(ServiceGrade::Healthy),
                drawback: if self.grade.is_up() { TargetDrawback::TOLERABLE } else { TargetDrawback::WORST },
                obstacle: if self.grade == ServiceGrade::Down {
                    MoveObstacle::RefusedByEc2
                } else {
                    self.obstacle
                },
                ..TargetOfferLimits::ANY_UNBARRED
            },
            MoveMotive::Ec2Refusal => {
                TargetOfferLimits { obstacle: MoveObstacle::LastResort, ..TargetOfferLimits::ANY_UNBARRED }
            }
            // Rule 2.
            MoveMotive::Departure if self.departure == Some(DepartureKind::Planned) && self.grade.is_up() => {
                no_loss
            }
            MoveMotive::Departure => TargetOfferLimits::ANY_UNBARRED,
            // The target's host has to stay up longer. With minutes left, a tolerable drawback is better than an outage.
            MoveMotive::HostNotice => TargetOfferLimits {
                obstacle: MoveObstacle::None,
                drawback: if self.notice.has_only_minutes_left() {
                    TargetDrawback::TOLERABLE
                } else {
                    TargetDrawback::HARMLESS
                },
                notice: if self.notice == HostNoticeUrgency::Imminent {
                    HostNoticeUrgency::Beginning
                } else {
                    HostNoticeUrgency::Stays
                },
                ..no_loss
            },
            // Rule 5. A declared part outweighs any tolerable drawback.
            MoveMotive::ServiceLoss => {
                TargetOfferLimits { drawback: TargetDrawback::TOLERABLE, ..self.limits(MoveMotive::Return) }
            }
            // Rule 5. Nothing forces a return, so nothing may speak against it.
            MoveMotive::Return => TargetOfferLimits {
                obstacle: MoveObstacle::None,
                grade: self.grade,
                notice: HostNoticeUrgency::Stays,
                ..no_loss
            },
        }
    }

    fn rank(&self, offer: &TargetOffer<'_>, motive: MoveMotive) -> TargetOfferRank {
        let target = if motive == MoveMotive::Return { offer.return_target } else { None };
        TargetOfferRank {
            priority: Reverse(target.map(|target| target.priority)),
            lacks_expected_part: self.grade == ServiceGrade::Partial && offer.drawback.lacks_expected_part(),
            wait: self.wait_before_move(offer, motive),
            obstacle: offer.obstacle,
            grade: offer.drawback.effective_grade(offer.grade),
            has_intolerable_drawback: offer.drawback > TargetDrawback::TOLERABLE,
            lacks_permission: offer.lacks_permission,
            drawback: offer.drawback,
            notice: offer.notice,
            has_just_failed: !offer.hold_left.is_zero(),
        }
    }

    /// Rules 5 and 8: how long the clients wait before they go to `offer`. A wait never prolongs an outage.
    fn wait_before_move(&self, offer: &TargetOffer<'_>, motive: MoveMotive) -> Duration {
        match motive {
            MoveMotive::Failure if self.grade.is_up() => offer.hold_left,
            MoveMotive::HostNotice if !self.notice.has_only_minutes_left() => offer.hold_left,
            MoveMotive::ServiceLoss => offer.regain_wait.unwrap_or_default(),
            MoveMotive::Return => offer.return_target.map_or_default(|target| target.wait),
            MoveMotive::Failure | MoveMotive::Ec2Refusal | MoveMotive::Departure | MoveMotive::HostNotice => {
                Duration::ZERO
            }
        }
    }
}

impl ServiceGrade {
    /// Rule 1: the worst grade for which clients leave a member with this one, or `None` if they stay. A doubt moves nobody,
    /// and only clients that get nothing go to a member that is not known to serve in full.
    fn worst_replacement(self) -> Option<Self> {
        match self {
            ServiceGrade::Healthy | ServiceGrade::Unknown => None,
            ServiceGrade::Partial | ServiceGrade::Absent => Some(ServiceGrade::Healthy),
            ServiceGrade::Down => Some(ServiceGrade::Absent),
        }
    }

    pub fn yields_to(self, other: Self) -> bool {
        self.worst_replacement().is_some_and(|worst| other <= worst)
    }
}

/// What the clients would get from another member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TargetOffer<'a> {
    pub name: &'a Name,
    pub obstacle: MoveObstacle,
    pub grade: ServiceGrade,
    pub drawback: TargetDrawback,
    /// The member would become the owner, and lacks a permission that the present one has.
    pub lacks_permission: bool,
    pub notice: HostNoticeUrgency,
    /// The rest of its waiting time, if the member has just failed. `evidence/strikes.rs` doubles that time (rule 8).
    pub hold_left: Duration,
    pub return_target: Option<FailbackTarget>,
    /// Set if the clients would regain a declared part there: how much longer the member has to serve it first.
    pub regain_wait: Option<Duration>,
}

impl TargetOffer<'_> {
    /// Some motives draw the clients to a certain member. The others only drive them away.
    fn is_candidate_for(&self, motive: MoveMotive) -> bool {
        match motive {
            MoveMotive::ServiceLoss => self.regain_wait.is_some(),
            MoveMotive::Return => self.return_target.is_some(),
            MoveMotive::Failure | MoveMotive::Ec2Refusal | MoveMotive::Departure | MoveMotive::HostNotice => {
                true
            }
        }
    }

    /// Returns true if a notice from AWS would move the clients on from this member to `other` at once.
    fn would_pass_clients_to(&self, other: &Self) -> bool {
        let source =
            CurrentClientHolder { notice: self.notice, ..CurrentClientHolder::with_grade(self.grade) };
        self.notice.is_leaving()
            && source.limits(MoveMotive::HostNotice).objection_to(other).is_none()
            && source.wait_before_move(other, MoveMotive::HostNotice).is_zero()
    }
}

/// Rule 3. The fields are compared in order, and lower is better.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct TargetOfferRank {
    priority: Reverse<Option<u32>>,
    /// Clients that are partly served rather wait for a member that has everything.
    lacks_expected_part: bool,
    wait: Duration,
    obstacle: MoveObstacle,
    grade: ServiceGrade,
    has_intolerable_drawback: bool,
    lacks_permission: bool,
    drawback: TargetDrawback,
    notice: HostNoticeUrgency,
    has_just_failed: bool,
}

impl TargetOfferRank {
    /// The first field that puts this rank behind `best`, or `None` if they are equal.
    fn why_behind(&self, best: &Self) -> Option<PassOverReason> {
        let drawback = if self.drawback > TargetDrawback::HARMLESS {
            PassOverReason::Objection(OfferObjection::Drawback)
        } else if self.drawback == TargetDrawback::OutdatedToo {
            PassOverReason::TieBreak("it has missed a rollout of HAProxy's files")
        } else {
            PassOverReason::TieBreak(
                "it has fewer backends down, so it may have forgotten a server's maintenance",
            )
        };
        let differences = [
            (self.priority != best.priority, PassOverReason::TieBreak("it has a lower priority")),
            (
                self.lacks_expected_part != best.lacks_expected_part,
                PassOverReason::Objection(OfferObjection::Drawback),
            ),
            (self.wait != best.wait, PassOverReason::NotHealthyLongEnough),
            (self.obstacle != best.obstacle, PassOverReason::Objection(OfferObjection::Obstacle)),
            (self.grade != best.grade, PassOverReason::Objection(OfferObjection::Grade)),
            (
                self.has_intolerable_drawback != best.has_intolerable_drawback,
                PassOverReason::Objection(OfferObjection::Drawback),
            ),
            (
                self.lacks_permission != best.lacks_permission,
                PassOverReason::Objection(OfferObjection::MissingPermission),
            ),
            (self.drawback != best.drawback, drawback),
            (self.notice != best.notice, PassOverReason::Objection(OfferObjection::HostNotice)),
            (self.has_just_failed != best.has_just_failed, PassOverReason::NotHealthyLongEnough),
        ];
        differences.into_iter().find_map(|(differs, reason)| differs.then_some(reason))
    }
}

/// Marks a member to which the clients return (rule 5).
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailbackTarget {
    /// The clients wait for the return target with the highest priority, so that they move only once.
    pub priority: u32,
    /// How much longer the member has to stay healthy first.
    pub wait: Duration,
}

/// What stands between the clients and a member, whatever its health. Variants are ordered from mildest to most severe.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum MoveObstacle {
    None,
    /// The move might not work, for example because the member cannot use EC2.
    LastResort,
    /// EC2 has refused to point the resource at this member, so other members are tried first.
    RefusedByEc2,
    /// The member gets no clients, but may keep those that it has.
    Barred,
}

/// Why clients should leave their member. The member's own trouble with EC2 is no such reason (rule 7). If that trouble
/// leaves a route wrong, `stuck/turns.rs` lets another member try.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MoveMotive {
    /// Rule 1: the member fails.
    Failure,
    /// EC2 refuses to point the resource at the member, so its clients never arrive.
    Ec2Refusal,
    /// Rule 2: the member is drained or stopping, or an operator asks for the move.
    Departure,
    /// Rule 2: AWS is going to take the member's host down.
    HostNotice,
    /// Rule 5: a move that no operator asked for has cost the clients a declared part.
    ServiceLoss,
    /// Rule 5: the clients belong on another member.
    Return,
}

/// Why a member keeps its clients in spite of a failure or a departure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MoveVetoReason {
    /// The callers do not set this for a member that is lost or stopping, or for a move that an operator forces.
    Paused,
    /// The member might not have failed, or all members might have.
    FailureInDoubt,
    /// Rule 4: the member's HAProxy probably still serves an Elastic IP, whose move would reset every connection.
    /// `PlacementFacts::keeps_elastic_ips` in `possible_assignee.rs` limits the time.
    ElasticIpStillServed,
    /// The owner has got its turn only to move routes between other members, and has not finished.
    MovingRoutesForOthers,
}

/// The worst value that is acceptable in each part of a [`TargetOffer`].
#[derive(Clone, Copy)]
struct TargetOfferLimits {
    obstacle: MoveObstacle,
    grade: ServiceGrade,
    drawback: TargetDrawback,
    may_lack_permission: bool,
    notice: HostNoticeUrgency,
}

impl TargetOfferLimits {
    const ANY_UNBARRED: Self = Self {
        obstacle: MoveObstacle::RefusedByEc2,
        grade: ServiceGrade::Down,
        drawback: TargetDrawback::WORST,
        may_lack_permission: true,
        notice: HostNoticeUrgency::Imminent,
    };

    fn objection_to(&self, offer: &TargetOffer<'_>) -> Option<OfferObjection> {
        if offer.obstacle == MoveObstacle::Barred {
            Some(OfferObjection::Obstacle)
        } else if offer.grade > self.grade {
            Some(OfferObjection::Grade)
        } else if offer.obstacle > self.obstacle {
            Some(OfferObjection::Obstacle)
        } else if offer.lacks_permission && !self.may_lack_permission {
            Some(OfferObjection::MissingPermission)
        } else if offer.drawback > self.drawback {
            Some(OfferObjection::Drawback)
        } else {
            (offer.notice > self.notice).then_some(OfferObjection::HostNotice)
        }
    }
}

/// The part of a [`TargetOffer`] that rules it out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OfferObjection {
    Obstacle,
    Grade,
    MissingPermission,
    Drawback,
    HostNotice,
}

#[derive(Clone, Debug)]
pub(crate) enum MoveDecision<'a> {
    Move { to: TargetOffer<'a>, motive: MoveMotive, passed_over: PassedOverOffers<'a> },
    Wait { to: TargetOffer<'a>, motive: MoveMotive, remaining: Duration, passed_over: PassedOverOffers<'a> },
    Stay(StayReason<'a>),
}

/// Why the clients stay. `reasons.rs` puts it into words.
#[derive(Clone, Debug)]
pub(crate) enum StayReason<'a> {
    NoMotive,
    Kept { motive: MoveMotive, keep_reason: MoveVetoReason },
    NoTarget { motive: MoveMotive, objections: Vec<(TargetOffer<'a>, OfferObjection)> },
}

impl<'a> StayReason<'a> {
    pub(crate) fn objections(&self) -> &[(TargetOffer<'a>, OfferObjection)] {
        match self {
            Self::NoTarget { objections, .. } => objections,
            Self::NoMotive | Self::Kept { .. } => &[],
        }
    }
}

impl<'a> MoveDecision<'a> {
    /// The member to which the clients go at once.
    pub(crate) fn immediate_target(&self) -> Option<&'a Name> {
        match self {
            Self::Move { to, .. } => Some(to.name),
            Self::Wait { .. } | Self::Stay(_) => None,
        }
    }

    /// The member to which the clients go, now or after a wait.
    pub(crate) fn target(&self) -> Result<TargetOffer<'a>, &StayReason<'a>> {
        match self {
            Self::Move { to, .. } | Self::Wait { to, .. } => Ok(*to),
            Self::Stay(stay) => Err(stay),
        }
    }

    /// Why the clients leave, or would like to.
    pub(crate) fn motive(&self) -> Option<MoveMotive> {
        match self {
            Self::Move { motive, .. }
            | Self::Wait { motive, .. }
            | Self::Stay(StayReason::Kept { motive, .. } | StayReason::NoTarget { motive, .. }) => {
                Some(*motive)
            }
            Self::Stay(StayReason::NoMotive) => None,
        }
    }

    pub(crate) fn is_paused(&self) -> bool {
        matches!(self, Self::Stay(StayReason::Kept { keep_reason: MoveVetoReason::Paused, .. }))
    }

    /// Of several motives, the one that moves the clients soonest decides. If none moves them, an operator who has ordered
    /// a departure wants to know what stops that.
    pub(super) fn precedence(&self) -> (Duration, bool) {
        match self {
            Self::Move { .. } => (Duration::ZERO, false),
            Self::Wait { remaining, .. } => (*remaining, false),
            // `false` sorts first.
            Self::Stay(StayReason::NoTarget { motive: MoveMotive::Departure, .. }) => (Duration::MAX, false),
            Self::Stay(_) => (Duration::MAX, true),
        }
    }
}
