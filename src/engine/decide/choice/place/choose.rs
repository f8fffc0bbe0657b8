//! Decides whether clients leave a member, and where they go. [`choose`] is a pure function, and is the same for the VIP, a
//! route table and an Elastic IP.
//!
//! The numbers are those of the rules in HOW-IT-WORKS.md and CHOICE-RULES.md.
//!
//! | step | rules | here |
//! |---|---|---|
//! | Clients need a motive to leave: a failure, a departure, a notice, a loss or a return. | 1, 2, 5 | [`Source::motives`] |
//! | A lost member counts as down. Trouble with EC2 is no motive. | 6, 7 | [`Source::service`], [`Motive`] |
//! | A pause or a doubt keeps them, and so does an Elastic IP whose HAProxy answers. | 4 | [`Keep`] |
//! | The motive sets limits for the target. | 1, 2, 5 | [`Source::limits`] |
//! | Clients that are being served wait for a member that has just failed. | 5, 8 | [`Source::wait_for`] |
//! | They go to the best of the remaining members. | 3 | [`Rank`], and then the caller's `tie` |
//!
//! What differs between the VIP and a resource comes in as data:
//!
//! | | the VIP | a route table or an Elastic IP |
//! |---|---|---|
//! | ties (rule 3) | priority, in `vip.rs` | zone and load, in `assignment.rs` |
//! | who stays on a silent member (rule 4) | `elected.rs` | `possible_assignee.rs` |
//! | who is a [`Home`] (rule 5) | `owner.rs` | `assignees.rs` |
//!
//! `evidence/losses.rs` says for both where clients would regain a declared part (rule 5).

use std::cmp::Reverse;
use std::time::Duration;

use super::passed_over::{Demerit, PassedOver, Tie};
use crate::decide::choice::evidence::drawbacks::Drawback;
use crate::decide::choice::evidence::members::Departure;
use crate::decide::choice::evidence::service::Service;
use vipd_model::{Name, NoticeUrgency};

/// Decides what happens to the clients of `source`. `offers` are the other members. Among equal offers, the one with the
/// lowest `tie` wins.
pub(crate) fn choose<'a, T: Tie>(
    source: &Source,
    offers: &[Offer<'a>],
    tie: impl Fn(&Name) -> T,
) -> Decision<'a> {
    let decisions = source.motives(offers).map(|motive| decide(source, motive, offers, &tie));
    decisions.min_by_key(Decision::precedence).unwrap_or(Decision::Stay(Stay::NoMotive))
}

fn decide<'a, T: Tie>(
    source: &Source,
    motive: Motive,
    offers: &[Offer<'a>],
    tie: impl Fn(&Name) -> T,
) -> Decision<'a> {
    if let (Some(keep), Motive::Failure | Motive::Departure) = (source.keep, motive) {
        return Decision::Stay(Stay::Kept { motive, keep });
    }
    let limits = source.limits(motive);
    let considered = || offers.iter().filter(|offer| offer.is_meant_by(motive));
    let acceptable = || considered().filter(|offer| limits.objection_to(offer).is_none());
    let is_lasting = |offer: &Offer<'_>| !acceptable().any(|other| offer.would_pass_clients_to(other));
    let lasting = acceptable().filter(|offer| is_lasting(offer));
    let best = lasting.min_by_key(|offer| (source.rank(offer, motive), tie(offer.name)));
    let Some(&to) = best else {
        let objections = considered().filter_map(|offer| Some((*offer, limits.objection_to(offer)?)));
        return Decision::Stay(Stay::NoTarget { motive, objections: objections.collect() });
    };
    let demerit = |offer: &Offer<'_>| match limits.objection_to(offer) {
        _ if !offer.is_meant_by(motive) => Demerit::NotMeant,
        Some(objection) => Demerit::Objection(objection),
        None if !is_lasting(offer) => Demerit::Objection(Objection::Notice),
        None => (source.rank(offer, motive).behind(&source.rank(&to, motive)))
            .unwrap_or_else(|| Demerit::Tie(tie(offer.name).behind(&tie(to.name)))),
    };
    let others = offers.iter().filter(|offer| offer.name != to.name);
    let passed_over = others.map(|offer| (*offer, demerit(offer))).collect();
    match source.wait_for(&to, motive) {
        Duration::ZERO => Decision::Move { to, motive, passed_over },
        left => Decision::Wait { to, motive, left, passed_over },
    }
}

/// The member that has the clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source {
    /// What its clients get. That is nothing if the member is lost (rule 6, `evidence/standing.rs`).
    pub service: Service,
    pub departure: Option<Departure>,
    pub notice: NoticeUrgency,
    pub obstacle: Obstacle,
    pub keep: Option<Keep>,
}

impl Source {
    /// A source that serves the clients like `service`, and about which nothing else is known.
    pub(crate) const fn serving(service: Service) -> Self {
        Self { service, departure: None, notice: NoticeUrgency::Stays, obstacle: Obstacle::None, keep: None }
    }

    /// This source, if it were told to give up its clients now.
    pub(crate) fn leaving(self, departure: Departure) -> Self {
        Self { departure: Some(departure), keep: None, ..self }
    }

    fn motives(&self, offers: &[Offer<'_>]) -> impl Iterator<Item = Motive> {
        let all = [
            (Motive::Failure, self.service.worst_replacement().is_some()),
            (Motive::Refusal, self.obstacle == Obstacle::Refused),
            (Motive::Departure, self.departure.is_some()),
            (Motive::Notice, self.notice.is_leaving()),
            (Motive::Loss, offers.iter().any(|offer| offer.is_meant_by(Motive::Loss))),
            (Motive::Return, offers.iter().any(|offer| offer.is_meant_by(Motive::Return))),
        ];
        all.into_iter().filter_map(|(motive, applies)| applies.then_some(motive))
    }

    /// The worst offer that is still worth a move. The less the clients have to lose, the less they ask.
    fn limits(&self, motive: Motive) -> Limits {
        let no_loss = Limits {
            service: self.service.worst_match(),
            drawback: Drawback::HARMLESS,
            is_denied: false,
            ..Limits::ANY
        };
        match motive {
            // Rule 1. Clients that are partly served do not trade one expected part for another.
            Motive::Failure => Limits {
                service: self.service.worst_replacement().unwrap_or(Service::Healthy),
                drawback: if self.service.is_up() { Drawback::TOLERABLE } else { Drawback::WORST },
                obstacle: if self.service == Service::Down { Obstacle::Refused } else { self.obstacle },
                ..Limits::ANY
            },
            Motive::Refusal => Limits { obstacle: Obstacle::LastResort, ..Limits::ANY },
            // Rule 2.
            Motive::Departure if self.departure == Some(Departure::Planned) && self.service.is_up() => {
                no_loss
            }
            Motive::Departure => Limits::ANY,
            // The target's host has to stay up longer. With minutes left, a mere difference is better than an outage.
            Motive::Notice => Limits {
                obstacle: Obstacle::None,
                drawback: if self.notice.has_only_minutes_left() {
                    Drawback::TOLERABLE
                } else {
                    Drawback::HARMLESS
                },
                notice: if self.notice == NoticeUrgency::Imminent {
                    NoticeUrgency::Beginning
                } else {
                    NoticeUrgency::Stays
                },
                ..no_loss
            },
            // Rule 5. A declared part outweighs any mere difference.
            Motive::Loss => Limits { drawback: Drawback::TOLERABLE, ..self.limits(Motive::Return) },
            // Rule 5. Nothing forces a return, so nothing may speak against it.
            Motive::Return => Limits {
                obstacle: Obstacle::None,
                service: self.service,
                notice: NoticeUrgency::Stays,
                ..no_loss
            },
        }
    }

    fn rank(&self, offer: &Offer<'_>, motive: Motive) -> Rank {
        let home = if motive == Motive::Return { offer.home } else { None };
        Rank {
            priority: Reverse(home.map(|home| home.priority)),
            is_incomplete: self.service == Service::Partial && offer.drawback.lacks_expected_part(),
            wait: self.wait_for(offer, motive),
            obstacle: offer.obstacle,
            service: offer.drawback.lowers(offer.service),
            costs_parts: offer.drawback > Drawback::TOLERABLE,
            is_denied: offer.is_denied,
            drawback: offer.drawback,
            notice: offer.notice,
            has_just_failed: !offer.hold.is_zero(),
        }
    }

    /// Rules 5 and 8: how long the clients wait before they go to `offer`. A wait never prolongs an outage.
    fn wait_for(&self, offer: &Offer<'_>, motive: Motive) -> Duration {
        match motive {
            Motive::Failure if self.service.is_up() => offer.hold,
            Motive::Notice if !self.notice.has_only_minutes_left() => offer.hold,
            Motive::Loss => offer.regain_wait.unwrap_or_default(),
            Motive::Return => offer.home.map_or_default(|home| home.wait),
            Motive::Failure | Motive::Refusal | Motive::Departure | Motive::Notice => Duration::ZERO,
        }
    }
}

impl Service {
    /// Rule 1: the worst grade for which clients leave a member with this one, or `None` if they stay. A doubt moves nobody,
    /// and only clients that get nothing go to a member that is not known to serve in full.
    fn worst_replacement(self) -> Option<Self> {
        match self {
            Service::Healthy | Service::Unknown => None,
            Service::Partial | Service::Absent => Some(Service::Healthy),
            Service::Down => Some(Service::Absent),
        }
    }

    pub fn gives_way_to(self, other: Self) -> bool {
        self.worst_replacement().is_some_and(|worst| other <= worst)
    }
}

/// What the clients would get from another member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Offer<'a> {
    pub name: &'a Name,
    pub obstacle: Obstacle,
    pub service: Service,
    pub drawback: Drawback,
    /// The member would become the owner, and lacks a permission that the present one has.
    pub is_denied: bool,
    pub notice: NoticeUrgency,
    /// The rest of its waiting time, if the member has just failed. `evidence/strikes.rs` doubles that time (rule 8).
    pub hold: Duration,
    pub home: Option<Home>,
    /// Set if the clients would regain a declared part there: how much longer the member has to serve it first.
    pub regain_wait: Option<Duration>,
}

impl Offer<'_> {
    /// Some motives draw the clients to a certain member. The others only drive them away.
    fn is_meant_by(&self, motive: Motive) -> bool {
        match motive {
            Motive::Loss => self.regain_wait.is_some(),
            Motive::Return => self.home.is_some(),
            Motive::Failure | Motive::Refusal | Motive::Departure | Motive::Notice => true,
        }
    }

    /// Returns true if a notice from AWS would move the clients on from this member to `other` at once.
    fn would_pass_clients_to(&self, other: &Self) -> bool {
        let source = Source { notice: self.notice, ..Source::serving(self.service) };
        self.notice.is_leaving()
            && source.limits(Motive::Notice).objection_to(other).is_none()
            && source.wait_for(other, Motive::Notice).is_zero()
    }
}

/// Rule 3. The fields are compared in order, and lower is better.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    priority: Reverse<Option<u32>>,
    /// Clients that are partly served rather wait for a member that has everything.
    is_incomplete: bool,
    wait: Duration,
    obstacle: Obstacle,
    service: Service,
    costs_parts: bool,
    is_denied: bool,
    drawback: Drawback,
    notice: NoticeUrgency,
    has_just_failed: bool,
}

impl Rank {
    /// The first field that puts this rank behind `best`, or `None` if they are equal.
    fn behind(&self, best: &Self) -> Option<Demerit> {
        let drawback = if self.drawback > Drawback::HARMLESS {
            Demerit::Objection(Objection::Drawback)
        } else {
            Demerit::Tie("it has fewer backends down, so it may have forgotten a server's maintenance")
        };
        let differences = [
            (self.priority != best.priority, Demerit::Tie("it has a lower priority")),
            (self.is_incomplete != best.is_incomplete, Demerit::Objection(Objection::Drawback)),
            (self.wait != best.wait, Demerit::Wait),
            (self.obstacle != best.obstacle, Demerit::Objection(Objection::Obstacle)),
            (self.service != best.service, Demerit::Objection(Objection::Service)),
            (self.costs_parts != best.costs_parts, Demerit::Objection(Objection::Drawback)),
            (self.is_denied != best.is_denied, Demerit::Objection(Objection::Denial)),
            (self.drawback != best.drawback, drawback),
            (self.notice != best.notice, Demerit::Objection(Objection::Notice)),
            (self.has_just_failed != best.has_just_failed, Demerit::Wait),
        ];
        differences.into_iter().find_map(|(differs, demerit)| differs.then_some(demerit))
    }
}

/// Marks a member to which the clients return (rule 5).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Home {
    /// The clients wait for the home with the highest priority, so that they move only once.
    pub priority: u32,
    /// How much longer the member has to stay healthy first.
    pub wait: Duration,
}

/// What stands between the clients and a member, whatever its health. Variants are ordered from mildest to most severe.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Obstacle {
    None,
    /// The move might not work, for example because the member cannot use EC2.
    LastResort,
    /// EC2 has refused to point the resource at this member, so other members are tried first.
    Refused,
    /// The member gets no clients, but may keep those that it has.
    Barred,
}

/// Why clients should leave their member. The member's own trouble with EC2 is no such reason (rule 7). If that trouble
/// leaves a route wrong, `stuck/turns.rs` lets another member try.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Motive {
    /// Rule 1: the member fails.
    Failure,
    /// EC2 refuses to point the resource at the member, so its clients never arrive.
    Refusal,
    /// Rule 2: the member is drained or stopping, or an operator asks for the move.
    Departure,
    /// Rule 2: AWS is going to take the member's host down.
    Notice,
    /// Rule 5: a move that no operator asked for has cost the clients a declared part.
    Loss,
    /// Rule 5: the clients belong on another member.
    Return,
}

/// Why a member keeps its clients in spite of a failure or a departure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Keep {
    /// The callers do not set this for a member that is lost or stopping, or for a move that an operator forces.
    Paused,
    /// The member might not have failed, or all members might have.
    InDoubt,
    /// Rule 4: the member's HAProxy probably still serves an Elastic IP, whose move would reset every connection.
    /// `Facts::keeps_elastic_ips` in `possible_assignee.rs` limits the time.
    ElasticIp,
    /// The owner has got its turn only to move routes between other members, and has not finished.
    Calling,
}

/// The worst value that is acceptable in each part of an [`Offer`].
#[derive(Clone, Copy)]
struct Limits {
    obstacle: Obstacle,
    service: Service,
    drawback: Drawback,
    is_denied: bool,
    notice: NoticeUrgency,
}

impl Limits {
    const ANY: Self = Self {
        obstacle: Obstacle::Refused,
        service: Service::Down,
        drawback: Drawback::WORST,
        is_denied: true,
        notice: NoticeUrgency::Imminent,
    };

    fn objection_to(&self, offer: &Offer<'_>) -> Option<Objection> {
        if offer.obstacle == Obstacle::Barred {
            Some(Objection::Obstacle)
        } else if offer.service > self.service {
            Some(Objection::Service)
        } else if offer.obstacle > self.obstacle {
            Some(Objection::Obstacle)
        } else if offer.is_denied && !self.is_denied {
            Some(Objection::Denial)
        } else if offer.drawback > self.drawback {
            Some(Objection::Drawback)
        } else {
            (offer.notice > self.notice).then_some(Objection::Notice)
        }
    }
}

/// The part of an [`Offer`] that rules it out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Objection {
    Obstacle,
    Service,
    Denial,
    Drawback,
    Notice,
}

#[derive(Clone, Debug)]
pub(crate) enum Decision<'a> {
    Move { to: Offer<'a>, motive: Motive, passed_over: PassedOver<'a> },
    Wait { to: Offer<'a>, motive: Motive, left: Duration, passed_over: PassedOver<'a> },
    Stay(Stay<'a>),
}

/// Why the clients stay. `reasons.rs` puts it into words.
#[derive(Clone, Debug)]
pub(crate) enum Stay<'a> {
    NoMotive,
    Kept { motive: Motive, keep: Keep },
    NoTarget { motive: Motive, objections: Vec<(Offer<'a>, Objection)> },
}

impl<'a> Stay<'a> {
    pub(crate) fn objections(&self) -> &[(Offer<'a>, Objection)] {
        match self {
            Self::NoTarget { objections, .. } => objections,
            Self::NoMotive | Self::Kept { .. } => &[],
        }
    }
}

impl<'a> Decision<'a> {
    /// The member to which the clients go at once.
    pub(crate) fn moves_to(&self) -> Option<&'a Name> {
        match self {
            Self::Move { to, .. } => Some(to.name),
            Self::Wait { .. } | Self::Stay(_) => None,
        }
    }

    /// The member to which the clients go, now or after a wait.
    pub(crate) fn target(&self) -> Result<Offer<'a>, &Stay<'a>> {
        match self {
            Self::Move { to, .. } | Self::Wait { to, .. } => Ok(*to),
            Self::Stay(stay) => Err(stay),
        }
    }

    /// Why the clients leave, or would like to.
    pub(crate) fn motive(&self) -> Option<Motive> {
        match self {
            Self::Move { motive, .. }
            | Self::Wait { motive, .. }
            | Self::Stay(Stay::Kept { motive, .. } | Stay::NoTarget { motive, .. }) => Some(*motive),
            Self::Stay(Stay::NoMotive) => None,
        }
    }

    pub(crate) fn is_paused(&self) -> bool {
        matches!(self, Self::Stay(Stay::Kept { keep: Keep::Paused, .. }))
    }

    /// Of several motives, the one that moves the clients soonest decides. If none moves them, an operator who has ordered
    /// a departure wants to know what stops that.
    pub(super) fn precedence(&self) -> (Duration, bool) {
        match self {
            Self::Move { .. } => (Duration::ZERO, false),
            Self::Wait { left, .. } => (*left, false),
            Self::Stay(stay) => {
                (Duration::MAX, !matches!(stay, Stay::NoTarget { motive: Motive::Departure, .. }))
            }
        }
    }
}
