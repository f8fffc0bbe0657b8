//! Checks the fence in every order of events, within bounds (docs/internals/FENCING.md#5-the-model).
//!
//! `./cluster/scripts/sim.sh --fence` runs it.

#![allow(clippy::expect_used, clippy::indexing_slicing, reason = "tests")]

mod model;

use stateright::{Checker, HasDiscoveries, Model, Property};
use vipd_model::Epoch;
use vipd_model::mutant::{self, Mutant};

use model::{Bounds, Message, SEATS, Seat, Step, World};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ONE_PERMIT: &str = "never two open permits";
const CLAIMED: &str = "no permit without a committed claim";
const RISING: &str = "no call with a lower epoch after a higher one";
const MOVES: &str = "another member owns the VIP in the last term";

/// The drift is the limit that FENCING.md states, and the slewing is chrony's default limit.
const CALM: Bounds = Bounds {
    terms: 3,
    ticks: 2,
    ticks_per_lease: 1,
    crashes: 0,
    transfers: 0,
    false_ends: 0,
    drift_percent: 6,
    slew_ppm: 83_333,
};
const CRASH: Bounds = Bounds { crashes: 1, ..CALM };
const TRANSFER: Bounds = Bounds { transfers: 1, ..CALM };
const FALSE_END: Bounds = Bounds { false_ends: 1, ..CALM };

struct Fence {
    bounds: Bounds,
    start: World,
    /// The guards that are disabled.
    without: Vec<Mutant>,
}

impl Fence {
    fn new(bounds: Bounds) -> Self {
        Self { bounds, start: World::start(), without: Vec::new() }
    }

    /// The members whose calls can leave now, with the epochs of those calls.
    fn calls(&self, world: &World) -> Vec<(Seat, Epoch)> {
        SEATS
            .into_iter()
            .flat_map(|seat| world.calls(&self.bounds, seat).map(move |epoch| (seat, epoch)))
            .collect()
    }
}

impl Model for Fence {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![self.start.clone()]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        world.steps(steps);
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        // Mutants are thread-local and the checker starts its own threads, so set them at each step.
        mutant::set(&self.without);
        world.after(&self.bounds, step).filter(|next| next != world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_PERMIT, |fence: &Self, world: &World| {
                fence.calls(world).array_windows().all(|[one, next]| one.0 == next.0)
            }),
            Property::always(CLAIMED, |fence: &Self, world: &World| {
                fence.calls(world).iter().all(|(_, epoch)| world.committed.contains(epoch))
            }),
            Property::always(RISING, |fence: &Self, world: &World| {
                fence.calls(world).iter().all(|(_, epoch)| *epoch >= world.highest_call)
            }),
            Property::sometimes(MOVES, |fence: &Self, world: &World| {
                fence.calls(world).iter().any(|(seat, epoch)| *seat != 0 && epoch.0 == fence.bounds.terms)
            }),
        ]
    }
}

fn name(seat: Seat) -> char {
    ['a', 'b', 'c'][seat]
}

fn in_words(step: &Step) -> String {
    let (seat, words) = match *step {
        Step::Tick => return "time passes".to_owned(),
        Step::Campaign(seat) => (seat, "campaigns".to_owned()),
        Step::TakeOver(seat) => (seat, "campaigns as the target of the transfer".to_owned()),
        Step::LearnTerm(seat) => (seat, "learns of a higher term".to_owned()),
        Step::ApplyClaim(seat) => (seat, "applies its claim".to_owned()),
        Step::Transfer { from, to } => (from, format!("transfers the leadership to {}", name(to))),
        Step::Restart(seat) => (seat, "crashes and restarts".to_owned()),
        Step::SeeEnd(seat) => (seat, "takes its leader for dead".to_owned()),
        Step::Receive(seat, message) => (
            seat,
            match message {
                Message::Heartbeat { from, term, .. } => {
                    format!("acknowledges {}'s heartbeat of term {term}", name(from))
                }
                Message::Acknowledgement { from, .. } => format!("gets {}'s acknowledgement", name(from)),
                Message::VoteRequest { from, term, .. } => format!("votes for {} in term {term}", name(from)),
                Message::Vote { term, .. } => format!("wins term {term}"),
                Message::Transfer { from, .. } => format!("hears of {}'s transfer", name(from)),
            },
        ),
    };
    format!("{} {words}", name(seat))
}

/// Describes the steps by which the checker broke `property`, up to the first state in which it is broken.
fn story(checker: &impl Checker<Fence>, property: &'static str) -> Option<String> {
    let (fence, path) = (checker.model(), checker.discovery(property)?.into_vec());
    let holds = fence.property(property).condition;
    let steps =
        path.iter().take_while(|(world, _)| holds(fence, world)).filter_map(|(_, step)| step.as_ref());
    let lines: Vec<String> = steps.map(in_words).collect();
    Some(format!("\"{property}\" is broken. a leads term 1, and then:\n  {}", lines.join("\n  ")))
}

fn assert_holds(bounds: Bounds) {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let builder = Fence::new(bounds).checker().threads(threads);
    // Search depth first, because the frontier of a breadth-first search would fill the memory.
    let checker = builder.finish_when(HasDiscoveries::AnyFailures).spawn_dfs().join();
    println!("{bounds:?}: {} states", checker.unique_state_count());
    for property in [ONE_PERMIT, CLAIMED, RISING] {
        let story = story(&checker, property);
        assert!(story.is_none(), "{}", story.unwrap_or_default());
    }
    checker.assert_properties();
}

/// Asserts that some order of events breaks `property`, and prints a short one.
fn assert_breaks(bounds: Bounds, without: &[Mutant], property: &'static str) {
    mutant::set(without);
    let builder = Fence { without: without.to_vec(), ..Fence::new(bounds) }.checker();
    let checker = builder.finish_when(HasDiscoveries::AnyOf([property].into())).spawn_bfs().join();
    let story = story(&checker, property);
    assert!(story.is_some(), "\"{property}\" holds without {without:?}, in {bounds:?}");
    println!("Without {without:?}, at {} % drift, {}", bounds.drift_percent, story.unwrap_or_default());
}

#[test]
fn the_fence_holds_within_small_bounds() {
    for (terms, ticks, fault) in [
        (3, 1, CRASH),
        (3, 0, TRANSFER),
        (3, 1, FALSE_END),
        (2, 2, CRASH),
        (2, 2, TRANSFER),
        // The mistaken member hears the leader again, and goes through its quarantine.
        (2, 5, FALSE_END),
    ] {
        assert_holds(Bounds { terms, ticks, ..fault });
    }
}

#[test]
#[ignore = "release: it visits many millions of states"]
fn the_fence_holds_within_large_bounds() {
    let renewed = |fault| Bounds { ticks_per_lease: 2, ..fault };
    for (terms, ticks, fault) in [
        (3, 2, CRASH),
        (3, 1, TRANSFER),
        (3, 2, FALSE_END),
        (3, 2, renewed(CALM)),
        (2, 3, renewed(CRASH)),
        (2, 3, renewed(TRANSFER)),
        (2, 3, renewed(FALSE_END)),
        (2, 1, Bounds { transfers: 2, ..CALM }),
        (2, 1, Bounds { crashes: 1, transfers: 1, false_ends: 1, ..CALM }),
    ] {
        assert_holds(Bounds { terms, ticks, ..fault });
    }
}

#[test]
fn an_owner_is_replaced_once_promises_end() {
    for (case, fault, ticks, is_replaced) in [
        ("the promises stand", CALM, 0, false),
        ("the promises expire", CALM, 1, true),
        ("the owner transfers the leadership", TRANSFER, 0, true),
        ("the owner's process dies", CRASH, 0, true),
    ] {
        let bounds = Bounds { terms: 2, ticks, ..fault };
        let fence = Fence { start: World::established(&bounds), ..Fence::new(bounds) };
        assert_eq!(fence.checker().spawn_bfs().join().discovery(MOVES).is_some(), is_replaced, "{case}");
    }
}

#[test]
fn each_guard_is_needed() {
    let short = |bounds| Bounds { terms: 2, ticks: 1, ..bounds };
    for (guard, bounds, property) in [
        (Mutant::Drift, short(CALM), ONE_PERMIT),
        (Mutant::Margin, short(CALM), ONE_PERMIT),
        (Mutant::SlewedClock, Bounds { drift_percent: 0, ..short(CALM) }, ONE_PERMIT),
        (Mutant::SendTime, short(CALM), ONE_PERMIT),
        (Mutant::OwnPromise, short(CALM), ONE_PERMIT),
        (Mutant::VoteShutsGate, short(CALM), ONE_PERMIT),
        (Mutant::NewestClaim, short(CALM), CLAIMED),
        (Mutant::GateEpoch, Bounds { ticks: 0, ..CALM }, RISING),
        (Mutant::QuarantineVote, short(CRASH), ONE_PERMIT),
        (Mutant::QuarantineCampaign, short(CRASH), ONE_PERMIT),
        (Mutant::ClosedBeforeTransfer, short(TRANSFER), ONE_PERMIT),
        (Mutant::SpentTerm, short(TRANSFER), ONE_PERMIT),
        (Mutant::OneSawTheEnd, short(FALSE_END), ONE_PERMIT),
    ] {
        assert_breaks(bounds, &[guard], property);
    }
}

#[test]
fn the_stated_limits_are_tight() {
    assert_breaks(Bounds { terms: 2, drift_percent: 7, ..CALM }, &[], ONE_PERMIT);
    assert_breaks(Bounds { terms: 2, ticks: 0, false_ends: 2, ..CALM }, &[], ONE_PERMIT);
}
