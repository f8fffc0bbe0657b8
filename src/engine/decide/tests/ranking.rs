//! A table of the states in which an owner hands over at once, for each state of the other member.

use super::world::*;
use crate::decide::*;
use crate::ledger::SwitchoverCause;
use vipd_model::*;

/// The state of a member. The owner has two VIPs and two tables.
#[derive(Clone, Copy, PartialEq, Debug)]
enum State {
    Well,
    Unknown,
    Absent,
    OneVip,
    Unhealthy,
    OneTable,
    CutOff,
    SlowDisk,
    HungDisk,
}

use State::*;

const STATES: [State; 9] = [Well, Unknown, Absent, OneVip, Unhealthy, OneTable, CutOff, SlowDisk, HungDisk];

/// Each row is a state of the owner, and each column a state of the other member, both in the order of `STATES`. The
/// owner leaves with `SwitchoverCause::Health` at `H` and with `SwitchoverCause::Ineligible` at `I`, and stays at a dot.
const LEAVES: [&str; 9] = [
    ".........", // Well
    ".........", // Unknown
    "H....H.H.", // Absent
    "I....I.I.", // OneVip
    "HHHH.HHH.", // Unhealthy
    ".........", // OneTable
    ".........", // CutOff
    ".........", // SlowDisk
    ".........", // HungDisk
];

fn v6() -> Vip {
    "fd00:77::10/128".parse().expect("a vip")
}

fn health(state: State) -> Health {
    match state {
        Unknown => Health::Unknown("permission denied".into()),
        Absent => Health::Absent("no such file".into()),
        Unhealthy => Health::Unhealthy("down".into()),
        _ => Health::Healthy,
    }
}

fn disk(state: State) -> DiskMeasurements {
    match state {
        SlowDisk => DiskMeasurements { sync: ms(500), ..DiskMeasurements::default() },
        HungDisk => DiskMeasurements { pending: secs(10), ..DiskMeasurements::default() },
        _ => DiskMeasurements::default(),
    }
}

fn owner(state: State) -> World {
    let mut w = World::steady_with(|s| s.vips.push(v6())).without_others();
    w.event(Event::Health(health(state).into()));
    w.event(Event::Disk(disk(state)));
    w.event(Event::AddressesBlocked((state == OneVip).then(|| "IPv6 is off".into())));
    if state == OneTable {
        w.deny.insert(table("rtb-1"));
        w.run_by(secs(130), ms(100));
    }
    if state == CutOff {
        w.looks_fail(secs(15), &unreachable());
    }
    w
}

/// Delivers a report in which b has this state, and has just had a response from EC2.
fn report(w: &mut World, state: State) {
    let now = w.now;
    w.peer("b", |p| {
        (p.health, p.disk_problem, p.ec2_reached_at) = (health(state), disk(state).problem(), Some(now));
        match state {
            OneVip => (p.health, p.serves_some, p.refused_vips) = (health(Unhealthy), true, [v6()].into()),
            OneTable => p.denied_resources = [(table("rtb-2"), "not allowed".into())].into(),
            CutOff => p.ec2_problem = Some("no answer".into()),
            _ => {}
        }
    });
}

fn verdict(ours: State, theirs: State) -> char {
    let mut w = owner(ours);
    report(&mut w, theirs);
    w.hands.look = false;
    w.run_by(ms(100), ms(100));
    match w.ledger.handover.as_ref().map(|_| w.cause()) {
        None => '.',
        Some(SwitchoverCause::Health) => 'H',
        Some(SwitchoverCause::Ineligible) => 'I',
        Some(_) => '?',
    }
}

#[test]
fn an_owner_leaves_only_for_better_service() {
    let row = |ours| STATES.map(|theirs| verdict(ours, theirs)).iter().collect::<String>();
    assert_eq!(STATES.map(row), LEAVES);
}

#[test]
fn a_bad_disk_outweighs_priority() {
    for state in [SlowDisk, HungDisk] {
        let mut w = World::steady();
        report(&mut w, state);
        w.unhealthy();
        w.run(ms(50));
        assert_eq!(w.transfers(), [C], "{state:?}");
    }
}

#[test]
fn a_transfer_to_a_hung_disk_is_refused() {
    let mut w = World::steady();
    report(&mut w, HungDisk);
    w.ask(1, Some("b"), TransferMode::Execute);
    assert_eq!(
        w.answers,
        [(RequestId(1), Err(RequestRefusal::Disk(name("b"), DiskProblem::Stalled(secs(10)))))]
    );
}

#[test]
fn a_slow_disk_is_not_in_service() {
    let mut w = World::steady();
    assert_eq!(w.engine.why_not_in_service(true, false), None);
    w.event(Event::Disk(disk(SlowDisk)));
    assert_eq!(w.engine.why_not_in_service(true, false), Some(DiskProblem::Slow(ms(500)).to_string()));
}

#[test]
fn a_slow_target_gets_five_syncs_more() {
    let mut w = World::steady();
    report(&mut w, SlowDisk);
    w.ask(1, Some("b"), TransferMode::Execute);
    w.run(ms(2_850));
    assert_eq!(w.transfers(), [B]);
    w.run(ms(100));
    assert_eq!(w.transfers(), [B, C]);
}
