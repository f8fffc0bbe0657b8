//! The verdicts on members that `status` shows.

use super::world::*;
use crate::decide::*;
use crate::ledger::LedgerCommand;
use vipd_model::*;

#[test]
fn a_verdict_follows_the_report() {
    type Change = fn(&mut PeerReport);
    let cases: [(Change, ClientServingStatus); 12] = [
        (|_| {}, ClientServingStatus::Served),
        (|p| p.port_finding = Some(UnreachablePortFinding::Vetoed), ClientServingStatus::Served),
        (|p| p.port_finding = Some(UnreachablePortFinding::Unanswered), ClientServingStatus::Served),
        (|p| p.port_finding = Some(UnreachablePortFinding::BackingOff), ClientServingStatus::PortClosed),
        (|p| p.port_finding = Some(UnreachablePortFinding::Unconfirmed), ClientServingStatus::PortInDoubt),
        (|p| p.port_finding = Some(UnreachablePortFinding::Reported), ClientServingStatus::PortClosed),
        (|p| p.health = Health::Unhealthy("down".into()), ClientServingStatus::Unhealthy),
        (|p| p.health = Health::Absent("no socket".into()), ClientServingStatus::NoSocket),
        (|p| p.health = Health::Unknown("no access".into()), ClientServingStatus::Unknown),
        (|p| p.has_addresses = false, ClientServingStatus::NoAddress),
        (|p| p.ineligible = Some("no interface".into()), ClientServingStatus::Ineligible),
        (|p| p.is_reachable = false, ClientServingStatus::Silent),
    ];
    let mut w = World::steady();
    for (change, expected) in cases {
        w.peer("b", |p| {
            p.has_addresses = true;
            change(p);
        });
        let members = w.engine.members();
        let b = members.named("b").expect("a member");
        assert_eq!(members.reception(b, route("rtb-1").vip()), expected);
    }
}

/// `status` names it only if no other member reaches EC2.
#[test]
fn a_drained_member_is_the_last_caller() {
    let mut w = World::steady();
    w.apply(Term(2), &LedgerCommand::Drain { member: name("c") });
    w.peer("b", |p| p.is_reachable = false);
    assert_eq!(w.engine.members().drained_ec2_caller(), None, "the owner reaches EC2");
    w.looks_fail(secs(15), &unreachable());
    assert_eq!(w.engine.members().drained_ec2_caller(), Some(&name("c")));
    w.peer("b", |_| {});
    assert_eq!(w.engine.members().drained_ec2_caller(), None, "b reaches EC2");
}

#[test]
fn the_probes_vouch_only_for_an_elastic_ip() {
    type Change = fn(&mut PeerReport);
    let cases: [(Change, bool); 5] = [
        (|p| (p.is_reachable, p.has_exited, p.fails_clients) = (false, true, true), false),
        (|p| (p.is_reachable, p.has_exited, p.are_all_proxies_down) = (false, true, true), false),
        (|p| p.ineligible = Some("the source/dest check is on".into()), true),
        (|p| (p.is_reachable, p.has_exited) = (false, true), true),
        (|p| (p.is_reachable, p.has_exited) = (false, false), false),
    ];
    for (change, can_serve) in cases {
        let mut w = World::steady();
        w.peer("b", change);
        let mut members = w.engine.members();
        for is_open in [false, true] {
            for other in &mut members.others {
                (other.knows_private_ips, other.contact) = (true, PeerConnectivity::default());
                other.contact.ports.open = is_open.then_some(80_u16).into_iter().collect();
            }
            let b = members.named("b").expect("a member");
            assert_eq!(members.reception(b, None) == ClientServingStatus::Served, can_serve && is_open);
            assert_ne!(members.reception(b, route("rtb-1").vip()), ClientServingStatus::Served);
        }
    }
}
