//! The one rule, as a table: for which other member does an owner leave at once?

use super::world::*;
use crate::decide::*;
use crate::ledger::Cause;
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

/// A row for each state of the owner, and a column for each state of the other member, both in the order of `STATES`.
/// `H` and `I` are the causes health and not eligible. With `.` the owner stays.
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

fn disk(state: State) -> Disk {
    match state {
        SlowDisk => Disk { sync: ms(500), ..Disk::default() },
        HungDisk => Disk { pending: secs(10), ..Disk::default() },
        _ => Disk::default(),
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

/// b reports this state, and that EC2 has just answered it.
fn report(w: &mut World, state: State) {
    let now = w.now;
    w.peer("b", |p| {
        (p.health, p.disk, p.reached) = (health(state), disk(state).problem(), Some(now));
        match state {
            OneVip => (p.health, p.serves_some, p.refused) = (health(Unhealthy), true, [v6()].into()),
            OneTable => p.denied = [(table("rtb-2"), "not allowed".into())].into(),
            CutOff => p.cut_off = Some("no answer".into()),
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
        Some(Cause::Health) => 'H',
        Some(Cause::Ineligible) => 'I',
        Some(_) => '?',
    }
}

#[test]
fn an_owner_leaves_only_for_a_member_that_serves_better() {
    let row = |ours| STATES.map(|theirs| verdict(ours, theirs)).iter().collect::<String>();
    assert_eq!(STATES.map(row), LEAVES);
}

#[test]
fn a_member_with_a_sick_disk_ranks_below_a_lower_priority() {
    for state in [SlowDisk, HungDisk] {
        let mut w = World::steady();
        report(&mut w, state);
        w.unhealthy();
        w.run(ms(50));
        assert_eq!(w.transfers(), [C], "{state:?}");
    }
}

#[test]
fn an_operator_cannot_name_a_member_whose_disk_hangs() {
    let mut w = World::steady();
    report(&mut w, HungDisk);
    w.ask(1, Some("b"), TransferMode::Do);
    assert_eq!(w.answers, [(RequestId(1), Err(Refusal::Disk(name("b"), DiskProblem::Stalled(secs(10)))))]);
}

#[test]
fn a_member_with_a_sick_disk_is_not_in_service() {
    let mut w = World::steady();
    assert_eq!(w.engine.not_in_service(true, false), None);
    w.event(Event::Disk(disk(SlowDisk)));
    assert_eq!(w.engine.not_in_service(true, false), Some(DiskProblem::Slow(ms(500)).to_string()));
}

#[test]
fn a_leader_gives_a_target_with_a_slow_disk_five_syncs_more() {
    let mut w = World::steady();
    report(&mut w, SlowDisk);
    w.ask(1, Some("b"), TransferMode::Do);
    w.run(ms(2_850));
    assert_eq!(w.transfers(), [B]);
    w.run(ms(100));
    assert_eq!(w.transfers(), [B, C]);
}
