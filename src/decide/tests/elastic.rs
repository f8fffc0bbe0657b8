//! An owner with one Elastic IP and no overlay address.

use std::net::Ipv4Addr;

use super::world::*;
use crate::decide::*;
use crate::model::route::{Destination, ElasticIp};
use crate::model::*;

const SECONDARY: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 11);

fn own() -> AllocationId {
    table("eipalloc-1")
}

impl World {
    /// b has owned the Elastic IP, and this member is elected.
    fn elastic() -> Self {
        let mut w =
            Self::with(|setup| (setup.vips, setup.tables, setup.elastic_ips) = (vec![], vec![], vec![own()]));
        w.event(Event::PrivateIps(Ok(vec![SECONDARY])));
        w.associate(own(), "eni-b", Ipv4Addr::new(10, 0, 2, 11));
        w.claimed_long_ago_by("b", 1);
        w.apply(Term(1), &crate::ledger::Command::AllUpgraded);
        w.run(secs(1));
        w.lead(2);
        w
    }

    fn associate(&mut self, allocation: AllocationId, to: &str, private_ip: Ipv4Addr) {
        let association = Some(Destination { eni: eni(to), private_ip: Some(private_ip) });
        let mut all = self.cloud.elastic_ips.clone();
        all.insert(allocation, ElasticIp { public_ip: Ipv4Addr::new(203, 0, 113, 10), association });
        self.cloud.set_elastic_ips(&[own()], all);
    }

    fn associations(&self) -> usize {
        self.told(is_swap).len()
    }
}

#[test]
fn a_right_association_is_not_written_again() {
    let mut w = World::elastic();
    w.associate(own(), "eni-a", SECONDARY);
    w.run(secs(19));
    assert!(w.associations() == 0 && w.ledger.is_in_sync());
}

#[test]
fn an_association_is_not_repeated_while_reads_may_lag() {
    let mut w = World::elastic();
    w.hands.fresh = false;
    w = w.without_others();
    w.run(secs(14));
    assert_eq!(w.associations(), 1);
    w.run(secs(3));
    assert_eq!(w.associations(), 2);
}

#[test]
fn an_elastic_ip_on_the_primary_address_moves_to_the_secondary_one() {
    let mut w = World::elastic();
    w.associate(own(), "eni-a", Ipv4Addr::new(10, 0, 1, 10));
    w.run(secs(1));
    assert_eq!(
        w.cloud.elastic_ips[&own()].association.as_ref().and_then(|to| to.private_ip),
        Some(SECONDARY)
    );
}

#[test]
fn a_foreign_elastic_ip_is_not_displaced_even_if_it_has_just_come() {
    let mut w = World::elastic().without_others();
    w.associate(table("eipalloc-2"), "eni-a", SECONDARY);
    w.run(secs(19));
    assert_eq!(w.associations(), 0);
    assert!(w.engine.ineligible().is_some_and(|why| why.to_string().contains("eipalloc-2")));
}

#[test]
fn an_elastic_ip_moves_while_reads_fail() {
    let mut w = World::elastic();
    w.looks_fail(ms(1_500), &unreachable());
    assert_eq!(w.associations(), 1);
}

#[test]
fn a_handover_waits_for_a_slow_association() {
    let mut w = World::elastic();
    w.hands.swap = false;
    w.run(ms(200));
    assert_eq!(w.air.len(), 1);
    w.log.clear();
    w.event(Event::PrivateIps(Err("it has 0 of 1".into())));
    w.run(secs(3));
    assert_eq!(w.transfers(), []);
    w.run(secs(2));
    assert!(!w.transfers().is_empty());
}

#[test]
fn a_member_that_has_never_read_the_elastic_ips_says_so() {
    let mut w = World::with(|setup| setup.elastic_ips = vec![own()]);
    w.cloud.elastic_ip_error = Some("denied".into());
    w.event(Event::PrivateIps(Ok(vec![SECONDARY])));
    w.run(secs(21));
    assert!(w.engine.fitness().is_unhealthy() && w.engine.serves_some());
}

#[test]
fn a_member_with_too_few_addresses_does_not_claim() {
    let mut w = World::elastic();
    w.log.clear();
    w.event(Event::PrivateIps(Err("it has 0 of 1".into())));
    w.run(secs(2));
    assert_eq!((w.associations(), w.transfers().first()), (0, Some(&B)));
}

#[test]
fn elastic_ips_wait_for_an_older_member() {
    let mut w = World::with(|setup| setup.elastic_ips = vec![own()]);
    w.event(Event::PrivateIps(Ok(vec![SECONDARY])));
    w.associate(own(), "eni-b", Ipv4Addr::new(10, 0, 2, 11));
    w.peer("b", |peer| peer.routing = Some(Routing::Single));
    w.lead(1);
    w.run(secs(5));
    let is_elastic = |effect: &Effect| matches!(effect, Effect::Swap(swap, _) if swap.route.is_elastic());
    assert_eq!((w.engine.upgrade_waits_for(), w.told(is_elastic).len()), (vec![&name("c")], 0));
    w.peer("c", |peer| peer.routing = Some(Routing::Single));
    w.run(ms(100));
    assert_eq!(w.told(is_elastic).len(), 1);
}
