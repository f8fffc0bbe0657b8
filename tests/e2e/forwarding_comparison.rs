//! Forwarding is never worse than no forwarding.
//!
//! Two labs differ only in `relay.limit_s`, and the same clients run the same [`script`] in both. A *row* of the
//! results counts one kind of client in one phase, from one zone to one VIP and frontend. No row may serve fewer
//! clients with forwarding.
//!
//! Each test runs all [`VARIANTS`]. `VIPD_COMPARE=2` selects the variant with that index.

mod clients;
mod fragments;
mod record;
mod scene;
mod script;

use std::ops::Range;

use vip_lab::spec::Routing;

use crate::harness::lab::print_measurement;
use crate::harness::machine;
use scene::{Layout, Scene, Setup};

const SMALL: Layout = Layout { members: 3, mtu: 1500 };
/// Two of the three zones have two members.
const LARGE: Layout = Layout { members: 5, mtu: 9001 };

/// Each variant is a layout, and whether the hosts use NAT. NAT needs separate labs, because a host that tracks
/// connections reassembles fragments before it does anything else.
const VARIANTS: [(Layout, bool); 4] = [(SMALL, false), (LARGE, true), (LARGE, false), (SMALL, true)];

#[test]
#[ignore = "release: it runs two labs for minutes"]
fn forwarding_serves_no_fewer_with_single_routing() {
    machine::whole("it loads the machine");
    variants().for_each(|variant| compare(Routing::Single, variant));
}

#[test]
#[ignore = "release: it runs two labs for minutes"]
fn forwarding_serves_no_fewer_with_zonal_routing() {
    machine::whole("it loads the machine");
    variants().for_each(|variant| compare(Routing::Zonal, variant));
}

fn compare(routing: Routing, variant: usize) {
    let (layout, has_nat) = VARIANTS[variant];
    let setup = Setup { routing, has_nat, layout };
    let test = std::thread::current().name().unwrap_or("forwarding_comparison::").to_owned();
    let replay =
        format!("to replay: VIPD_COMPARE={variant} cargo test --workspace --test e2e {test} -- --ignored");
    eprintln!("{setup}; {replay}");
    // The lab with forwarding stays up until after the assertion, so that a failure keeps its logs.
    let (_scene, with, without) = std::thread::scope(|scope| {
        let without = scope.spawn(|| script::play(&Scene::up(setup, false)));
        let scene = Scene::up(setup, true);
        let with = script::play(&scene);
        (scene, with, without.join().unwrap())
    });
    print_measurement(&format!(
        "{setup}: served with forwarding {}, without {}",
        with.total(),
        without.total()
    ));
    let faults = record::faults(&with, &without);
    assert!(faults.is_empty(), "{setup}:\n{}\n{replay}", faults.join("\n"));
}

fn variants() -> Range<usize> {
    let chosen = std::env::var("VIPD_COMPARE").unwrap_or_else(|_| "all".into());
    match chosen.parse() {
        Ok(variant) if variant < VARIANTS.len() => variant..variant + 1,
        _ if chosen == "all" => 0..VARIANTS.len(),
        _ => panic!("VIPD_COMPARE has to be all or a number below {}, not {chosen:?}", VARIANTS.len()),
    }
}
