//! Every guard of the fence and of the moves, taken out: the simulation must notice, by name. Where one guard stands behind another, each
//! holds alone, and it must notice that both are out.

use std::time::Duration;

use vipd_model::Routing;
use vipd_model::mutant::Mutant;

use crate::chaos;
use crate::conditions::Conditions;
use crate::elastic;
use crate::forwarding::{self, Fault};
use crate::gray::findings;
use crate::harm::NO_HARM;
use crate::invariants::associated_once::ASSOCIATED_ONCE;
use crate::invariants::free_address::FREE_ADDRESS;
use crate::judge::SERVED;
use crate::kernels::LEASED_DIRECTIONS;
use crate::moves;
use crate::needless_moves;
use crate::runner::{After, many};
use crate::seat::Profile;
use crate::stories::{self, Notice};
use crate::truth::TRUTH;
use crate::upkeep;
use crate::world::{Faults, Plan, Report};
use crate::zonal::{self, Story};

/// How many seeds a mutant may take to be caught.
const WITHIN: u64 = 1_000;

/// The same for a race of two milliseconds, which about one seed in a thousand meets.
const WITHIN_RARE: u64 = 10_000;

/// How many seeds each guard of a pair must hold alone at least, and as many as both out together take.
const HOLDS_ALONE: u64 = 60;

/// A guard that is taken out alone, and what is to come of it.
struct Case {
    /// The faults against which the guard stands, and what is to be shown with them.
    faults: Faults,
    story: Notice,
    /// Any, where there is none.
    profile: Option<Profile>,
    /// The property by which it is to be caught: what the guard is there for.
    caught_by: &'static [&'static str],
}

/// Two guards, one behind the other. With the first in, that property holds. So it does with only the second in, unless
/// the first is caught by that property on its own.
struct Pair {
    /// The one that has no other proof.
    second: Mutant,
    first: Mutant,
    faults: Faults,
    profile: Option<Profile>,
    caught_by: &'static [&'static str],
}

const LEASED: &str = "a call leaves inside the lease";
const ONE_PERMIT: &str = "never two open permits";
const CLAIMED: &str = "a call follows its caller's claim and intent";
const PROMISE: &str = "no vote while a promise stands";
const TRANSFERRED: &str = "no call after a transfer began";
const ROUTED: &str = "whom a route leads to keeps the address";
const DEAF: &str = "a leader that has ended is not acknowledged";
const FIT: &str = "no call by a drained or quarantined member";

/// How it is caught alone; `None`: it is the second of a [`Pair`].
fn case(mutant: Mutant) -> Option<Case> {
    let (faults, caught_by): (Faults, &'static [&'static str]) = match mutant {
        Mutant::Drift | Mutant::Margin => (chaos::calls_in_the_air, &[LEASED]),
        Mutant::SendTime => (chaos::calls_in_the_air, &[LEASED, ONE_PERMIT]),
        Mutant::GrantedLength => (chaos::restarts, &[LEASED, ONE_PERMIT]),
        Mutant::QuarantineCampaign => (chaos::restarts, &[PROMISE, FIT]),
        // openraft itself refuses votes for one lease after a start, but knows only the current length.
        Mutant::QuarantineVote | Mutant::LongestLease => (chaos::shortened, &[PROMISE]),
        Mutant::BodyCheck => (chaos::calls_in_the_air, &[LEASED, TRANSFERRED]),
        Mutant::DropInAir => (chaos::calls_in_the_air, &["no attempt outlives its time or its lease"]),
        // Another guard holds the call back, so that nobody owns.
        Mutant::OwnClaim => (stories::none, &["another owns within B"]),
        // `StillIntended` holds most repairs back, but not one that has to wait for its connection.
        Mutant::Intent => (chaos::calls_in_the_air, &[CLAIMED, "after healing route = owner = address"]),
        Mutant::ClosedBeforeTransfer => (chaos::cut_transfers, &[ONE_PERMIT]),
        Mutant::CallsInTheAir => (chaos::calls_in_the_air, &["a transfer waits for the calls in flight"]),
        Mutant::SpentTerm => (chaos::failed_transfers, &[TRANSFERRED, ONE_PERMIT]),
        Mutant::VoteWhileLeading | Mutant::VoteShutsGate => (chaos::short_cuts, &[PROMISE]),
        Mutant::PreVote => (chaos::one_cut_off, &["the faults move nothing"]),
        // An emptied member hears how much its former directory had saved, and takes the new one for an older copy. It
        // starts over with an empty one each time (`raft/reverted.rs`), and never comes back.
        Mutant::TargetIncarnation => (
            chaos::wipes,
            &[
                "one leader in a term",
                "one vote in a term",
                "nothing acknowledged is lost",
                "after healing route = owner = address",
            ],
        ),
        // A vote that is lost: its member may lead the term that it led before, in another life.
        Mutant::AcknowledgedBeforeSaved => (
            chaos::power_failures,
            &[
                "what is acknowledged is saved",
                "one vote in a term",
                "one leader in a term",
                "nothing acknowledged is lost",
                "equal index, equal ledger",
            ],
        ),
        Mutant::VoteOvertakesEntries => (chaos::two_leaders_in_one_save, &["what is acknowledged is saved"]),
        Mutant::ReadBack => (chaos::everything, &["a wrong route is right again within R"]),
        Mutant::Stray => (stories::none, &["a late write is repaired within R"]),
        Mutant::RewriteBackoff => (chaos::calls_in_the_air, &["a route is rewritten once a second at most"]),
        Mutant::ReleaseAddress => (chaos::everything, &["after healing route = owner = address"]),
        Mutant::DrainedLeader => (stories::none, &["a drained leader makes way"]),
        Mutant::OneSawTheEnd | Mutant::ResetIsFin | Mutant::OwnPromise => (chaos::false_ends, &[PROMISE]),
        Mutant::DeafToTheDead => (chaos::false_ends, &[DEAF]),
        Mutant::NoAckToTheDead => (chaos::false_ends_in_saves, &[DEAF]),
        Mutant::JointLease => (chaos::splits, &[LEASED, ONE_PERMIT]),
        Mutant::VoterKnowsItIsIn => (chaos::comes_back, &["the membership can be made whole"]),
        Mutant::GateEpoch | Mutant::NewestClaim | Mutant::StillIntended | Mutant::DrainedClaim => {
            return None;
        }
        Mutant::OlderCopy => (chaos::by_hand, &["an older copy of a disk starts over"]),
        Mutant::AddressWhileRouted => (chaos::everything, &[ROUTED]),
        Mutant::RenewWithoutLease => (stories::none, &["a working owner keeps its address"]),
        Mutant::PresentByAppends => (chaos::deaf_member, &["a change of members keeps the quorum"]),
        Mutant::RenewAtStart => (stories::none, &[upkeep::RENEWED]),
        Mutant::ReadAfterOutdated => (stories::none, &[upkeep::RELEASED]),
        Mutant::NotFoundIsChecked => (stories::none, &[upkeep::CHECKED]),
        Mutant::Silence
        | Mutant::LateVote
        | Mutant::LateAcknowledgement
        | Mutant::ElectionPause
        | Mutant::WaitForTarget
        | Mutant::RetryWithoutRead
        | Mutant::DistrustOldRead
        | Mutant::RepairWithoutLease
        | Mutant::RestoreAddress => unreachable!("{mutant:?} has a plan in `gray_case`"),
        Mutant::SwapRightRoutes
        | Mutant::Spare
        | Mutant::ServeAfterZonal
        | Mutant::AssociateAgain
        | Mutant::DisplaceForeignIp => unreachable!("{mutant:?} has a plan in `routing_case`"),
        Mutant::KeepElasticIp | Mutant::MissedMove | Mutant::NextTarget | Mutant::LateAssociation => {
            unreachable!("{mutant:?} has a plan in `harm_case`")
        }
        Mutant::OwnerKeepsLimit => {
            (stories::none, &["an owner's address has no limit", "a working owner keeps its address"])
        }
        Mutant::ForwardToTheDead => (stories::none, &["clients of a lost host are told so"]),
        Mutant::DirectOthers => (stories::none, &[forwarding::NO_WAIT]),
        Mutant::DirectWithoutLease => (chaos::everything, &[LEASED_DIRECTIONS]),
    };
    // The drift is a hundredth of the lease, so the longest lease shows it best.
    let profile = (mutant == Mutant::Drift).then_some(Profile::Steady);
    Some(Case { faults, story: story(mutant), profile, caught_by })
}

/// The guards against gray failures are caught by the tests of `gray/findings.rs`: the plan, and the properties.
fn gray_case(mutant: Mutant) -> Option<(Plan, &'static [&'static str])> {
    Some(match mutant {
        Mutant::Silence => (findings::slow_leader(), &[SERVED]),
        Mutant::LateVote => (findings::slow_followers(200), &[SERVED]),
        Mutant::LateAcknowledgement => {
            (findings::story_plan(Notice::SlowRoundTrips), &[findings::KEEPS_LEASE])
        }
        Mutant::ElectionPause => (findings::slow_followers(900), &[SERVED]),
        Mutant::WaitForTarget => (findings::slow_target(findings::DISK_KNOWN_AFTER), &[SERVED]),
        Mutant::RetryWithoutRead => (findings::throttled_reads(), &[SERVED]),
        Mutant::DistrustOldRead => (findings::story_plan(Notice::ThereAndBack), &[SERVED, ROUTED]),
        Mutant::RepairWithoutLease => (findings::story_plan(Notice::OwnerIsDeposed), &[findings::NO_REPAIRS]),
        Mutant::RestoreAddress => (findings::story_plan(Notice::OwnerReboots), &[findings::ADDS_ADDRESS]),
        _ => return None,
    })
}

/// The guards of zonal routing and of Elastic IPs are caught by the stories of `zonal.rs` and `elastic.rs`.
fn routing_case(mutant: Mutant) -> Option<(Plan, &'static [&'static str])> {
    Some(match mutant {
        Mutant::SwapRightRoutes => (zonal::plan(Story::LeaderChanges), &[zonal::UNTOUCHED]),
        Mutant::Spare => (zonal::plan(Story::HaproxyIsKilled), &[zonal::SPARED]),
        Mutant::ServeAfterZonal => (zonal::plan(Story::RoutingChanges), &[zonal::SEAMLESS]),
        Mutant::AssociateAgain => (elastic::plan(Notice::AssociationsLag), &[ASSOCIATED_ONCE]),
        Mutant::DisplaceForeignIp => (elastic::plan(Notice::ForeignIp), &[FREE_ADDRESS]),
        _ => return None,
    })
}

/// The guards against needless moves are caught by the stories of `needless_moves.rs`.
fn harm_case(mutant: Mutant) -> Option<(Plan, &'static [&'static str])> {
    use needless_moves::Story;
    let (story, caught_by): (Story, &'static [&'static str]) = match mutant {
        Mutant::KeepElasticIp => (Story::DaemonsRestart, &[NO_HARM]),
        Mutant::MissedMove => (Story::HaproxyDiesBehindCut, &[TRUTH]),
        Mutant::NextTarget => (Story::TargetIsRefused, &[SERVED]),
        Mutant::LateAssociation => (Story::AssociationIsLate, &[SERVED]),
        _ => return None,
    };
    Some((needless_moves::plan(story, Routing::Zonal), caught_by))
}

/// The plan by which a guard is caught alone, and the properties; `None`: it is the second of a [`Pair`].
fn trial(mutant: Mutant) -> Option<(Plan, &'static [&'static str])> {
    if let Some(directed) = gray_case(mutant).or_else(|| routing_case(mutant)).or_else(|| harm_case(mutant)) {
        return Some(directed);
    }
    let Case { faults, story, profile, caught_by } = case(mutant)?;
    // Only where one member takes another's place can the old voters do without any of the new majority.
    let newcomers = usize::from([Mutant::JointLease, Mutant::VoterKnowsItIsIn].contains(&mutant));
    let relay_limit = relay_limit(mutant);
    let away = if story == Notice::Moves { moves::AWAY } else { Plan::default().away };
    // A guard of the fence is provoked by the faults, so its runs can end when the group has healed.
    let is_fence =
        caught_by.iter().all(|property| [LEASED, ONE_PERMIT, CLAIMED, PROMISE, FIT, DEAF].contains(property));
    let story = if is_fence { Notice::HealingOnly } else { story };
    let route_lag = if matches!(story, Notice::Forwarding(_)) { moves::ROUTE_LAG } else { Duration::ZERO };
    let plan = Plan { faults, story, profile, newcomers, relay_limit, route_lag, away, ..Plan::default() };
    Some((Plan { safety: safety(mutant), conditions: conditions(mutant), ..plan }, caught_by))
}

fn story(mutant: Mutant) -> Notice {
    match mutant {
        Mutant::Stray => Notice::LateCall,
        Mutant::PreVote => Notice::Unmoved,
        Mutant::DrainedLeader => Notice::Drained,
        Mutant::OwnerKeepsLimit | Mutant::ForwardToTheDead => Notice::Moves,
        Mutant::DirectOthers => Notice::Forwarding(Fault::DaemonAndHaproxy),
        Mutant::DirectWithoutLease => Notice::HealingOnly,
        Mutant::RenewAtStart => Notice::OwnerRestarts,
        Mutant::ReadAfterOutdated => Notice::ReadsAreOutdated,
        Mutant::NotFoundIsChecked => Notice::TableIsDeleted,
        _ => Notice::Healing,
    }
}

/// What the group is like, and what outlasts the faults.
fn conditions(mutant: Mutant) -> Option<Conditions> {
    let mut conditions = Conditions::none(Plan::default().seats);
    match mutant {
        Mutant::OlderCopy => conditions.restored = Some(1),
        Mutant::RenewWithoutLease => conditions.setup.lifetime_s = 2,
        Mutant::RenewAtStart => conditions.setup.lifetime_s = upkeep::LIFETIME_S,
        _ => return None,
    }
    Some(conditions)
}

fn relay_limit(mutant: Mutant) -> Duration {
    match mutant {
        Mutant::OwnerKeepsLimit => moves::SHORT,
        // Longer than clients would wait.
        Mutant::ForwardToTheDead => moves::LONG,
        Mutant::DirectOthers => moves::LONG,
        Mutant::DirectWithoutLease => moves::LONG,
        _ => Plan::default().relay_limit,
    }
}

/// How long the faults last.
fn safety(mutant: Mutant) -> Duration {
    match mutant {
        // It takes a call that leaves in the last hundredth of a lease.
        Mutant::Drift => Duration::from_secs(36),
        _ => Plan::default().safety,
    }
}

const PAIRS: &[Pair] = &[
    // Only with the shortest lease can an owner lose it and own again within one attempt.
    Pair {
        second: Mutant::GateEpoch,
        first: Mutant::DropInAir,
        faults: chaos::there_and_back,
        profile: Some(Profile::Fast),
        caught_by: &[CLAIMED, "epochs at EC2 do not fall"],
    },
    Pair {
        second: Mutant::NewestClaim,
        first: Mutant::OwnClaim,
        faults: chaos::everything,
        profile: None,
        caught_by: &[CLAIMED],
    },
    Pair {
        second: Mutant::StillIntended,
        first: Mutant::Intent,
        faults: chaos::calls_in_the_air,
        profile: None,
        caught_by: &[CLAIMED],
    },
    Pair {
        second: Mutant::DrainedClaim,
        first: Mutant::DrainedLeader,
        faults: chaos::drains,
        profile: None,
        caught_by: &[FIT],
    },
    Pair {
        second: Mutant::CallsInTheAir,
        first: Mutant::ClosedBeforeTransfer,
        faults: chaos::calls_in_the_air,
        profile: None,
        caught_by: &[TRANSFERRED],
    },
];

/// Whether only one of them was asked for: `cluster/scripts/sim.sh --mutants NAME`.
fn is_asked(mutants: &[Mutant]) -> bool {
    let Ok(only) = std::env::var("VIPD_SIM_MUTANT") else { return true };
    let named = |mutant: &Mutant| format!("{mutant:?}") == only;
    assert!(Mutant::ALL.iter().any(named), "there is no mutant {only}: src/model/mutant.rs lists them");
    mutants.iter().any(named)
}

/// A seed at which a run without this guard is noticed, where a search takes long. A change of the code may move these
/// seeds, which only costs time: `./cluster/scripts/sim.sh --mutants` searches from 0, and prints what belongs here.
fn known_seed(mutant: Mutant) -> u64 {
    match mutant {
        Mutant::Drift => 507,
        Mutant::VoteShutsGate => 121,
        Mutant::Margin => 149,
        Mutant::GrantedLength => 233,
        Mutant::QuarantineCampaign => 108,
        Mutant::CallsInTheAir => 4,
        Mutant::VoterKnowsItIsIn => 115,
        Mutant::DirectWithoutLease => 118,
        _ => 0,
    }
}

/// By which property, one of these or any, a run without these guards is noticed first, and after how many
/// seeds.
fn caught(plan: &Plan, out: &[Mutant], by: &'static [&'static str]) -> (Option<&'static str>, u64) {
    let of_seed = |(seed, report): (&u64, &Report)| {
        let property = report.violations.iter().map(|v| v.property).find(|p| by.is_empty() || by.contains(p));
        property.map(|property| (Some(property), seed + 1))
    };
    let is_from_0 = std::env::var_os("VIPD_SIM_MUTANTS_FROM_0").is_some();
    let mut tally = many(if is_from_0 { 0 } else { known_seed(out[0]) }, 1, plan, out, After::GoOn);
    if tally.failed.iter().find_map(of_seed).is_none() {
        let within = if out == [Mutant::VoteShutsGate] { WITHIN_RARE } else { WITHIN };
        // The default tier searches only briefly. A mutant that needs more gets a `known_seed`.
        let within = if is_from_0 || crate::runner::is_release_tier() { within } else { 20 };
        tally = many(0, crate::setting("VIPD_SIM_WITHIN").unwrap_or(within), plan, out, After::StopAt(by));
    }
    for v in tally.failed.values().flat_map(|r| &r.violations).take(3) {
        println!("    {v:?}");
    }
    // Seeds are counted from 0; several run at once.
    let (first, seeds) = tally.failed.iter().find_map(of_seed).unwrap_or((None, tally.seeds));
    if let Some(property) = first {
        let guarded = many(seeds - 1, 1, plan, &[], After::GoOn);
        let broken = guarded.failed.values().flat_map(|r| &r.violations).find(|v| v.property == property);
        if let Some(broken) = broken {
            println!("    seed {} breaks it with every guard in: {broken:?}", seeds - 1);
            return (None, seeds);
        }
    }
    (first, seeds)
}

#[test]
fn every_quick_mutant_is_caught() {
    are_caught(|mutant| known_seed(mutant) == 0);
}

#[test]
#[ignore = "release: when a known seed has moved, the search takes minutes"]
fn every_mutant_with_a_known_seed_is_caught() {
    are_caught(|mutant| known_seed(mutant) != 0);
}

fn are_caught(is_chosen: fn(Mutant) -> bool) {
    let mut survivors = Vec::new();
    println!("| guard taken out | caught by | seeds |\n|---|---|---|");
    for mutant in Mutant::ALL.iter().filter(|mutant| is_chosen(**mutant) && is_asked(&[**mutant])) {
        let Some((plan, caught_by)) = trial(*mutant) else {
            assert!(PAIRS.iter().any(|pair| pair.second == *mutant), "{mutant:?} is proven by nothing");
            continue;
        };
        let (first, seeds) = caught(&plan, &[*mutant], &[]);
        println!("| `{mutant:?}` | {} | {seeds} |", first.unwrap_or("nothing"));
        if !first.is_some_and(|property| caught_by.contains(&property)) {
            survivors.push(mutant);
        }
    }
    assert!(survivors.is_empty(), "not caught, or not by their own property: {survivors:?}");
}

#[test]
#[ignore = "release: each guard of a pair has to hold alone in many seeds"]
fn every_mutant_behind_another_is_caught_with_it() {
    let mut wrong = Vec::new();
    println!("| guards taken out | caught by | seeds |\n|---|---|---|");
    for pair in PAIRS {
        let Pair { second, first, faults, profile, caught_by } = *pair;
        if !is_asked(&[second, first]) {
            continue;
        }
        // All these properties are about calls, which the faults provoke.
        let plan = Plan { faults, profile, story: Notice::HealingOnly, ..Plan::default() };
        let (by, seeds) = caught(&plan, &[second, first], caught_by);
        println!("| `{second:?}` and `{first:?}` | {} | {seeds} |", by.unwrap_or("nothing"));
        if !by.is_some_and(|property| caught_by.contains(&property)) {
            wrong.push(format!("{second:?} and {first:?} are not caught"));
        }
        // Neither does it alone, so it is the other that holds.
        let is_own_guard = case(first).is_some_and(|case| case.caught_by.contains(&CLAIMED));
        for alone in [second, first].into_iter().filter(|alone| *alone == second || !is_own_guard) {
            let tally = many(0, HOLDS_ALONE.max(seeds), &plan, &[alone], After::GoOn);
            let mut broken = tally.failed.values().flat_map(|r| r.violations.iter().map(|v| (r.seed, v)));
            if let Some((seed, violation)) = broken.find(|(_, v)| caught_by.contains(&v.property)) {
                wrong.push(format!("{alone:?} alone breaks it: seed {seed}, {violation:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
