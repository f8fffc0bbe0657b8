//! The function that decides every move, with one test for each rule of CHOICE-RULES.md. The other members are b and c, and b wins a
//! tie.

use super::world::*;
use crate::decide::choice::evidence::drawbacks::TargetDrawback;
use crate::decide::choice::evidence::members::DepartureKind;
use crate::decide::choice::evidence::service::ServiceGrade::{self, *};
use crate::decide::choice::place::choose::*;
use vipd_model::HostNoticeUrgency::{Beginning, Due, Imminent, Stays};

type Change = fn(&mut TargetOffer<'_>);

const FIT: Change = |_| {};
const BARRED: Change = |offer| offer.obstacle = MoveObstacle::Barred;
const LAST_RESORT: Change = |offer| offer.obstacle = MoveObstacle::LastResort;
const UNKNOWN: Change = |offer| offer.grade = Unknown;
const AT_MAXCONN: Change = |offer| offer.drawback = TargetDrawback::AtMaxconn;
const LACKS_PORT: Change = |offer| offer.drawback = TargetDrawback::MissingPort(443);
const DENIED: Change = |offer| offer.lacks_permission = true;
const LOSES_PART: Change = |offer| offer.drawback = TargetDrawback::LosesParts(1);
const NOTICE: Change = |offer| offer.notice = Due;
const JUST_FAILED: Change = |offer| offer.hold_left = secs(7);
const HOME: Change = |offer| offer.return_target = Some(FailbackTarget { priority: 1, wait: secs(0) });

/// Describes the decision for the clients of `source`. b and c start as flawless offers, to which `of_b` and `of_c` are
/// applied.
fn decision(source: CurrentClientHolder, of_b: &[Change], of_c: &[Change]) -> String {
    let names = [name("b"), name("c")];
    let offer = |name, changes: &[Change]| {
        let (obstacle, drawback) = (MoveObstacle::None, TargetDrawback::None);
        let mut offer = TargetOffer {
            name,
            obstacle,
            grade: Healthy,
            drawback,
            notice: Stays,
            hold_left: secs(0),
            return_target: None,
            lacks_permission: false,
            regain_wait: None,
        };
        changes.iter().for_each(|change| change(&mut offer));
        offer
    };
    match choose(&source, &[offer(&names[0], of_b), offer(&names[1], of_c)], |_| ()) {
        MoveDecision::Move { to, motive, .. } => format!("{} for {motive:?}", to.name),
        MoveDecision::Wait { to, remaining, .. } => format!("{} in {remaining:?}", to.name),
        MoveDecision::Stay(StayReason::NoTarget { objections, .. }) => {
            format!("{:?}", objections.iter().map(|(_, objection)| objection).collect::<Vec<_>>())
        }
        MoveDecision::Stay(StayReason::Kept { keep_reason, .. }) => format!("Kept({keep_reason:?})"),
        MoveDecision::Stay(stay) => format!("{stay:?}"),
    }
}

fn serving(service: ServiceGrade) -> CurrentClientHolder {
    CurrentClientHolder::with_grade(service)
}

#[test]
fn clients_leave_a_failing_member() {
    for (service, other, expected) in [
        (Healthy, FIT, "NoMotive"),
        (Unknown, FIT, "NoMotive"),
        (Partial, AT_MAXCONN, "b for Failure"),
        (Partial, UNKNOWN, "[Grade, Obstacle]"),
        (Partial, LAST_RESORT, "[Obstacle, Obstacle]"),
        (Partial, LACKS_PORT, "b for Failure"),
        (Partial, LOSES_PART, "[Drawback, Obstacle]"),
        (Absent, LOSES_PART, "b for Failure"),
        (Absent, UNKNOWN, "[Grade, Obstacle]"),
        (Down, |offer| offer.grade = Absent, "b for Failure"),
        (Down, |offer| offer.grade = Down, "[Grade, Obstacle]"),
        (Down, LAST_RESORT, "b for Failure"),
    ] {
        assert_eq!(decision(serving(service), &[other], &[BARRED]), expected, "{service:?}");
    }
}

#[test]
fn a_planned_departure_accepts_no_loss() {
    let [planned, forced] =
        [DepartureKind::Planned, DepartureKind::Forced].map(|how| serving(Healthy).with_departure(how));
    let partial: Change = |offer| offer.grade = Partial;
    assert_eq!(decision(planned, &[UNKNOWN], &[BARRED]), "b for Departure");
    assert_eq!(decision(planned, &[partial], &[AT_MAXCONN]), "[Grade, Drawback]");
    assert_eq!(decision(forced, &[partial], &[AT_MAXCONN]), "c for Departure");
    assert_eq!(decision(forced, &[BARRED], &[BARRED]), "[Obstacle, Obstacle]");
}

#[test]
fn a_refusal_names_what_stops_the_departure() {
    let source = serving(Partial).with_departure(DepartureKind::Planned);
    assert_eq!(decision(source, &[UNKNOWN, AT_MAXCONN], &[BARRED]), "[Drawback, Obstacle]");
}

#[test]
fn an_imminent_notice_lowers_the_demands() {
    for (other, when_due, when_imminent) in [
        (FIT, "b for HostNotice", "b for HostNotice"),
        (NOTICE, "[HostNotice, Obstacle]", "b for HostNotice"),
        (AT_MAXCONN, "[Drawback, Obstacle]", "b for HostNotice"),
        (JUST_FAILED, "b in 7s", "b for HostNotice"),
        (LACKS_PORT, "[Drawback, Obstacle]", "b for HostNotice"),
        (LOSES_PART, "[Drawback, Obstacle]", "[Drawback, Obstacle]"),
        (DENIED, "[MissingPermission, Obstacle]", "[MissingPermission, Obstacle]"),
        (LAST_RESORT, "[Obstacle, Obstacle]", "[Obstacle, Obstacle]"),
    ] {
        let decide =
            |notice| decision(CurrentClientHolder { notice, ..serving(Healthy) }, &[other], &[BARRED]);
        assert_eq!([decide(Due), decide(Imminent)], [when_due, when_imminent]);
    }
}

#[test]
fn the_best_offer_wins() {
    let worst_first =
        [LAST_RESORT, LOSES_PART, LACKS_PORT, UNKNOWN, DENIED, AT_MAXCONN, NOTICE, JUST_FAILED, FIT];
    for pair in worst_first.windows(2) {
        assert_eq!(decision(serving(Down), &pair[..1], &pair[1..]), "c for Failure");
    }
}

/// A member with a notice would soon have to pass the clients on.
#[test]
fn clients_skip_a_member_with_a_notice() {
    assert_eq!(decision(serving(Down), &[NOTICE], &[UNKNOWN]), "c for Failure");
    assert_eq!(decision(serving(Down), &[NOTICE], &[UNKNOWN, JUST_FAILED]), "b for Failure");
}

#[test]
fn a_notice_moves_even_kept_clients() {
    let paused = |source| CurrentClientHolder { keep_reason: Some(MoveVetoReason::Paused), ..source };
    assert_eq!(decision(paused(serving(Down)), &[], &[]), "Kept(Paused)");
    assert_eq!(
        decision(paused(serving(Healthy).with_departure(DepartureKind::Forced)), &[], &[]),
        "Kept(Paused)"
    );
    assert_eq!(
        decision(paused(CurrentClientHolder { notice: Due, ..serving(Healthy) }), &[], &[]),
        "b for HostNotice"
    );
}

#[test]
fn clients_return_only_to_a_flawless_home() {
    for (flaw, expected) in [
        (FIT, "c for Return"),
        (UNKNOWN, "[Grade]"),
        (AT_MAXCONN, "[Drawback]"),
        (NOTICE, "[HostNotice]"),
        (LAST_RESORT, "[Obstacle]"),
    ] {
        assert_eq!(decision(serving(Healthy), &[], &[HOME, flaw]), expected);
    }
}

#[test]
fn clients_wait_for_the_best_home() {
    let best: Change = |offer| offer.return_target = Some(FailbackTarget { priority: 2, wait: secs(3) });
    assert_eq!(decision(serving(Healthy), &[HOME], &[best]), "c in 3s");
}

#[test]
fn only_served_clients_wait() {
    assert_eq!(decision(serving(Partial), &[JUST_FAILED], &[BARRED]), "b in 7s");
    assert_eq!(decision(serving(Partial), &[JUST_FAILED], &[AT_MAXCONN]), "c for Failure");
    assert_eq!(decision(serving(Down), &[JUST_FAILED], &[BARRED]), "b for Failure");
}

/// Two hosts with the same event reach its last minutes a moment apart.
#[test]
fn a_scheduled_event_is_not_left_for_another() {
    let source = CurrentClientHolder { notice: Beginning, ..serving(Healthy) };
    assert_eq!(decision(source, &[NOTICE], &[BARRED]), "[HostNotice, Obstacle]");
}

#[test]
fn a_lost_part_outweighs_a_difference() {
    let former: Change = |offer| offer.regain_wait = Some(secs(0));
    for (flaw, expected) in
        [(LACKS_PORT, "c for ServiceLoss"), (LOSES_PART, "[Drawback]"), (NOTICE, "[HostNotice]")]
    {
        assert_eq!(decision(serving(Healthy), &[], &[former, flaw]), expected);
    }
}

#[test]
fn served_clients_wait_for_a_complete_member() {
    let incomplete: Change = |offer| offer.drawback = TargetDrawback::LacksSameParts(1);
    assert_eq!(decision(serving(Partial), &[incomplete], &[JUST_FAILED]), "c in 7s");
}
