//! Disables each guard of the fence and of the moves, and checks that the expected property then breaks. If two guards
//! back each other up, the property must hold with either one, and break without both.

use std::time::Duration;

use vipd_model::RoutingMode;
use vipd_model::mutant::Mutant;

use crate::checks::harm::NO_HARM;
use crate::checks::judge::SERVED;
use crate::checks::verdicts::TRUTH;
use crate::invariants::associated_once::ASSOCIATED_ONCE;
use crate::invariants::free_address::FREE_ADDRESS;
use crate::invariants::no_storm::NO_STORM;
use crate::routine;
use crate::simulator::chaos;
use crate::simulator::conditions::Conditions;
use crate::simulator::ec2::ROUTE_LAG;
use crate::simulator::kernels::LEASED_DIRECTIONS;
use crate::simulator::member::Profile;
use crate::simulator::runner::{OnViolation, is_release_tier, run_seeds};
use crate::simulator::world::{Clocks, Faults, Plan, Report};
use crate::stories::forwarding::{self, Fault};
use crate::stories::restored_backups::{self, SAME_LEDGERS, Third};
use crate::stories::zonal::{self, Story};
use crate::stories::{
    Storyline, elastic_ips, gray_failures, needless_moves, periodic_work, planned_moves, silent_hosts,
    stale_reads,
};

/// How many seeds it may take to catch a mutant.
const MAX_SEEDS: u64 = 1_000;

/// The limit for a race of two milliseconds, which only about one seed in a thousand hits.
const MAX_SEEDS_RARE: u64 = 10_000;

/// The minimum number of seeds in which each guard of a pair must hold alone. If catching the pair took more seeds,
/// that number applies.
const MIN_SEEDS_ALONE: u64 = 60;

/// How to catch a mutant that disables a single guard.
struct Case {
    /// The faults that the guard protects against.
    faults: Faults,
    story: Storyline,
    /// With `None`, each seed draws a profile.
    profile: Option<Profile>,
    /// The properties that the guard protects. One of them must catch the mutant.
    caught_by: &'static [&'static str],
}

/// Two guards that back each other up. The property holds while `first` is enabled. It also holds with only `second`
/// enabled, unless that property catches the mutant `first` on its own.
struct Pair {
    /// The backup guard, which usually cannot be caught on its own.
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

/// Returns how to catch `mutant` on its own, or `None` if it is caught only as the second of a [`Pair`].
fn case(mutant: Mutant) -> Option<Case> {
    let (faults, caught_by): (Faults, &'static [&'static str]) = match mutant {
        Mutant::Drift | Mutant::Margin => (chaos::calls_in_flight, &[LEASED]),
        Mutant::SlewedClock => (chaos::brief_partitions, &[PROMISE, LEASED, ONE_PERMIT]),
        Mutant::EarlyTimer => {
            (chaos::power_failures, &["another owns within B", "after healing route = owner = address"])
        }
        Mutant::SendTime => (chaos::calls_in_flight, &[LEASED, ONE_PERMIT]),
        Mutant::GrantedLength => (chaos::restarts, &[LEASED, ONE_PERMIT]),
        Mutant::QuarantineCampaign => (chaos::restarts, &[PROMISE, FIT]),
        // openraft itself refuses votes for one lease after a start, but knows only the current length.
        Mutant::QuarantineVote | Mutant::LongestLease => (chaos::shortened_leases, &[PROMISE]),
        Mutant::BodyCheck => (chaos::calls_in_flight, &[LEASED, TRANSFERRED]),
        Mutant::DropInAir => (chaos::calls_in_flight, &["no attempt outlives its time or its lease"]),
        // Another guard blocks the call, so the failover never completes.
        Mutant::OwnClaim => (chaos::none, &["another owns within B"]),
        // `StillIntended` blocks most repairs, but not one that has to wait for its connection.
        Mutant::Intent => (chaos::calls_in_flight, &[CLAIMED, "after healing route = owner = address"]),
        Mutant::ClosedBeforeTransfer => (chaos::cut_transfers, &[ONE_PERMIT]),
        Mutant::CallsInTheAir => (chaos::calls_in_flight, &["a transfer waits for the calls in flight"]),
        Mutant::SpentTerm => (chaos::failed_transfers, &[TRANSFERRED, ONE_PERMIT]),
        Mutant::VoteWhileLeading | Mutant::VoteShutsGate => (chaos::brief_partitions, &[PROMISE]),
        Mutant::PreVote => (chaos::one_cut_off, &["the faults move nothing"]),
        // A wiped member learns how much its former directory had saved, and mistakes the new directory for an older
        // copy. It starts over with an empty directory each time (`raft/reverted.rs`), and so never rejoins.
        Mutant::TargetIncarnation => (
            chaos::wipes,
            &[
                "one leader in a term",
                "one vote in a term",
                "nothing acknowledged is lost",
                "after healing route = owner = address",
            ],
        ),
        // A member that loses its saved vote may lead the same term again after a restart.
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
        Mutant::ReadBack => (chaos::all_faults, &["a wrong route is right again within R"]),
        Mutant::Stray => (chaos::none, &["a late write is repaired within R"]),
        Mutant::RewriteBackoff => (chaos::calls_in_flight, &[NO_STORM]),
        Mutant::ReleaseAddress => (chaos::all_faults, &["after healing route = owner = address"]),
        Mutant::DrainedLeader => (chaos::none, &["a drained leader makes way"]),
        Mutant::OneSawTheEnd | Mutant::ResetIsFin | Mutant::OwnPromise => (chaos::false_ends, &[PROMISE]),
        Mutant::DeafToTheDead => (chaos::false_ends, &[DEAF]),
        Mutant::NoAckToTheDead => (chaos::false_ends_in_saves, &[DEAF]),
        Mutant::JointLease => (chaos::partitions_with_newcomer, &[LEASED, ONE_PERMIT]),
        Mutant::VoterKnowsItIsIn => (chaos::removed_member_returns, &["the membership can be made whole"]),
        Mutant::GateEpoch | Mutant::NewestClaim | Mutant::StillIntended | Mutant::DrainedClaim => {
            return None;
        }
        Mutant::OlderCopy => (chaos::manual_route_changes, &["an older copy of a disk starts over"]),
        Mutant::AddressWhileRouted => (chaos::all_faults, &[ROUTED]),
        Mutant::RenewWithoutLease => (chaos::none, &["a working owner keeps its address"]),
        Mutant::PresentByAppends => (chaos::closed_peer_port, &["a change of members keeps the quorum"]),
        Mutant::RenewAtStart => (chaos::none, &[periodic_work::RENEWED]),
        Mutant::ReadAfterOutdated => (chaos::none, &[periodic_work::RELEASED]),
        Mutant::NotFoundIsChecked => (chaos::none, &[periodic_work::CHECKED]),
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
        | Mutant::DisplaceForeignIp
        | Mutant::SharedGrace
        | Mutant::KeepInherited
        | Mutant::Diverged
        | Mutant::CancelOnTrustedRead => unreachable!("{mutant:?} has a plan in `routing_case`"),
        Mutant::KeepElasticIp | Mutant::MissedMove | Mutant::NextTarget | Mutant::LateAssociation => {
            unreachable!("{mutant:?} has a plan in `harm_case`")
        }
        Mutant::CheckInterval
        | Mutant::AwaitOwner
        | Mutant::AwaitAssignee
        | Mutant::AwaitClosedPorts
        | Mutant::OnBackups
        | Mutant::Outdated => {
            unreachable!("{mutant:?} has a cell in `routine_case`")
        }
        Mutant::OwnerKeepsLimit => {
            (chaos::none, &["an owner's address has no limit", "a working owner keeps its address"])
        }
        Mutant::ForwardToTheDead => (chaos::none, &["clients of a lost host are told so"]),
        Mutant::DirectOthers => (chaos::none, &[forwarding::NO_WAIT]),
        Mutant::DirectWithoutLease => (chaos::all_faults, &[LEASED_DIRECTIONS]),
    };
    // The drift is a hundredth of the lease, so the longest lease shows it best.
    let profile = (mutant == Mutant::Drift).then_some(Profile::Steady);
    Some(Case { faults, story: story(mutant), profile, caught_by })
}

/// The plan and the properties for a guard against gray failures. The plans come from `gray_failures.rs`.
fn gray_case(mutant: Mutant) -> Option<(Plan, &'static [&'static str])> {
    Some(match mutant {
        Mutant::Silence => (gray_failures::slow_leader(), &[SERVED]),
        Mutant::LateVote => (gray_failures::slow_followers(200), &[SERVED]),
        Mutant::LateAcknowledgement => {
            (gray_failures::story_plan(Storyline::SlowRoundTrips), &[gray_failures::KEEPS_LEASE])
        }
        Mutant::ElectionPause => (gray_failures::slow_followers(900), &[SERVED]),
        Mutant::WaitForTarget => (gray_failures::slow_target(gray_failures::DISK_KNOWN_AFTER), &[SERVED]),
        Mutant::RetryWithoutRead => (gray_failures::throttled_reads(), &[SERVED]),
        Mutant::DistrustOldRead => (gray_failures::story_plan(Storyline::ThereAndBack), &[SERVED, ROUTED]),
        Mutant::RepairWithoutLease => {
            (gray_failures::story_plan(Storyline::OwnerIsDeposed), &[gray_failures::NO_REPAIRS])
        }
        Mutant::RestoreAddress => {
            (gray_failures::story_plan(Storyline::OwnerReboots), &[gray_failures::ADDS_ADDRESS])
        }
        _ => return None,
    })
}

/// The guards of zonal routing and of Elastic IPs are caught by the stories of those features.
fn routing_case(mutant: Mutant) -> Option<(Plan, &'static [&'static str])> {
    Some(match mutant {
        Mutant::SwapRightRoutes => (zonal::plan(Story::LeaderChanges), &[zonal::UNTOUCHED]),
        Mutant::Spare => (zonal::plan(Story::HaproxyIsKilled), &[zonal::SPARED]),
        Mutant::ServeAfterZonal => (zonal::plan(Story::RoutingChanges), &[zonal::SEAMLESS]),
        Mutant::AssociateAgain => (elastic_ips::plan(Storyline::AssociationsLag), &[ASSOCIATED_ONCE]),
        Mutant::DisplaceForeignIp => (elastic_ips::plan(Storyline::ForeignIp), &[FREE_ADDRESS]),
        Mutant::SharedGrace => (silent_hosts::plan(Storyline::LinkFlaps, RoutingMode::Zonal), &[SERVED]),
        Mutant::Diverged => (restored_backups::plan(Third::IsDown), &[SAME_LEDGERS]),
        Mutant::KeepInherited => (stale_reads::inherited_move(), &[NO_HARM]),
        Mutant::CancelOnTrustedRead => (stale_reads::slow_disks(), &[NO_STORM]),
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
    Some((needless_moves::plan(story, RoutingMode::Zonal), caught_by))
}

/// The guards for routine work and ordinary faults are caught by a cell of the table.
fn routine_case(mutant: Mutant) -> Option<(Plan, &'static [&'static str])> {
    let cell = routine::cell(match mutant {
        Mutant::CheckInterval => {
            "slow checks: an Elastic IP / a required backend stops for all / the servers are checked every six seconds"
        }
        Mutant::AwaitOwner => "single routing / restart vipd on az-a / all is well",
        Mutant::AwaitAssignee => "zonal routing / restart vipd on az-b / all is well",
        Mutant::AwaitClosedPorts => {
            "restarts: single routing / HAProxy crashes on az-a / az-a restarts a vipd that does not come back"
        }
        Mutant::OnBackups => "backups: single routing / drain and undrain az-a / az-b runs on backup servers",
        Mutant::Outdated => "outdated: single routing / drain and undrain az-a / az-b has missed a rollout",
        _ => return None,
    });
    Some((Plan { story: Storyline::HarmlessRoutine(cell), ..cell.plan() }, &[NO_HARM]))
}

/// The plan and the properties that catch `mutant` on its own, or `None` if it is caught only as the second of a
/// [`Pair`].
fn trial(mutant: Mutant) -> Option<(Plan, &'static [&'static str])> {
    if let Some(directed) =
        [gray_case, routing_case, harm_case, routine_case].iter().find_map(|case| case(mutant))
    {
        return Some(directed);
    }
    let Case { faults, story, profile, caught_by } = case(mutant)?;
    // These mutants need a replacement, because only then can the old and the new voters form disjoint majorities.
    let newcomers = usize::from([Mutant::JointLease, Mutant::VoterKnowsItIsIn].contains(&mutant));
    let relay_limit = relay_limit(mutant);
    let max_downtime =
        if story == Storyline::Moves { planned_moves::MAX_DOWNTIME } else { Plan::default().max_downtime };
    // A guard of the fence is provoked by the faults, so its runs can end when the group has healed.
    let is_fence =
        caught_by.iter().all(|property| [LEASED, ONE_PERMIT, CLAIMED, PROMISE, FIT, DEAF].contains(property));
    let story = if is_fence { Storyline::HealingOnly } else { story };
    let route_lag = if matches!(story, Storyline::Forwarding(_)) { ROUTE_LAG } else { Duration::ZERO };
    let clocks =
        if matches!(mutant, Mutant::SlewedClock | Mutant::EarlyTimer) { Clocks::Slewed } else { Clocks::Off };
    let plan = Plan {
        faults,
        story,
        profile,
        clocks,
        newcomers,
        relay_limit,
        route_lag,
        max_downtime,
        ..Plan::default()
    };
    Some((Plan { fault_duration: fault_duration(mutant), conditions: conditions(mutant), ..plan }, caught_by))
}

fn story(mutant: Mutant) -> Storyline {
    match mutant {
        Mutant::Stray => Storyline::LateCall,
        Mutant::PreVote => Storyline::Unmoved,
        Mutant::DrainedLeader => Storyline::Drained,
        Mutant::OwnerKeepsLimit | Mutant::ForwardToTheDead => Storyline::Moves,
        Mutant::DirectOthers => Storyline::Forwarding(Fault::DaemonAndHaproxy),
        Mutant::DirectWithoutLease => Storyline::HealingOnly,
        Mutant::RenewAtStart => Storyline::OwnerRestarts,
        Mutant::ReadAfterOutdated => Storyline::ReadsAreOutdated,
        Mutant::NotFoundIsChecked => Storyline::TableIsDeleted,
        _ => Storyline::Healing,
    }
}

/// The setup and the lasting troubles that `mutant` needs, if any.
fn conditions(mutant: Mutant) -> Option<Conditions> {
    let mut conditions = Conditions::none(Plan::default().seats);
    match mutant {
        Mutant::OlderCopy => conditions.restored = Some(1),
        Mutant::RenewWithoutLease => conditions.setup.lifetime_s = 2,
        Mutant::RenewAtStart => conditions.setup.lifetime_s = periodic_work::LIFETIME_S,
        _ => return None,
    }
    Some(conditions)
}

fn relay_limit(mutant: Mutant) -> Duration {
    match mutant {
        Mutant::OwnerKeepsLimit => planned_moves::SHORT_LIMIT,
        // The limit must be longer than clients would wait for their reset.
        Mutant::ForwardToTheDead => planned_moves::LONG_LIMIT,
        Mutant::DirectOthers => planned_moves::LONG_LIMIT,
        Mutant::DirectWithoutLease => planned_moves::LONG_LIMIT,
        _ => Plan::default().relay_limit,
    }
}

/// How long the faults last.
fn fault_duration(mutant: Mutant) -> Duration {
    match mutant {
        // Catching this mutant needs a call that is sent in the last hundredth of a lease.
        Mutant::Drift => Duration::from_secs(36),
        _ => Plan::default().fault_duration,
    }
}

const PAIRS: &[Pair] = &[
    // Only the shortest lease lets an owner lose the VIP and regain it within one attempt.
    Pair {
        second: Mutant::GateEpoch,
        first: Mutant::DropInAir,
        faults: chaos::lease_lost_and_regained,
        profile: Some(Profile::Fast),
        caught_by: &[CLAIMED, "epochs at EC2 do not fall"],
    },
    Pair {
        second: Mutant::NewestClaim,
        first: Mutant::OwnClaim,
        faults: chaos::all_faults,
        profile: None,
        caught_by: &[CLAIMED],
    },
    Pair {
        second: Mutant::StillIntended,
        first: Mutant::Intent,
        faults: chaos::calls_in_flight,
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
        faults: chaos::calls_in_flight,
        profile: None,
        caught_by: &[TRANSFERRED],
    },
];

/// Returns false if `cluster/scripts/sim.sh --mutants NAME` names a mutant other than these.
fn is_selected(mutants: &[Mutant]) -> bool {
    let Ok(only) = std::env::var("VIPD_SIM_MUTANT") else { return true };
    let named = |mutant: &Mutant| format!("{mutant:?}") == only;
    assert!(Mutant::ALL.iter().any(named), "there is no mutant {only}: src/model/mutant.rs lists them");
    mutants.iter().any(named)
}

/// A seed that catches `mutant`, for those that take long to find. A change of the code may invalidate these seeds,
/// which only costs time. `./cluster/scripts/sim.sh --mutants` searches from 0, and its output gives the new values.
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

/// Runs `plan` without the guards in `out`. Returns the first property in `by` that breaks, and how many seeds that
/// took. If `by` is empty, any property counts.
fn find_violation(plan: &Plan, out: &[Mutant], by: &'static [&'static str]) -> (Option<&'static str>, u64) {
    let of_seed = |(seed, report): (&u64, &Report)| {
        let property = report.violations.iter().map(|v| v.property).find(|p| by.is_empty() || by.contains(p));
        property.map(|property| (Some(property), seed + 1))
    };
    let is_from_0 = std::env::var_os("VIPD_SIM_MUTANTS_FROM_0").is_some();
    let mut tally =
        run_seeds(if is_from_0 { 0 } else { known_seed(out[0]) }, 1, plan, out, OnViolation::Continue);
    if tally.failed.iter().find_map(of_seed).is_none() {
        let within = if out == [Mutant::VoteShutsGate] { MAX_SEEDS_RARE } else { MAX_SEEDS };
        // `sim.sh --stories` searches only briefly. A mutant that needs more gets a `known_seed`.
        let within = if is_from_0 || is_release_tier() { within } else { 20 };
        tally = run_seeds(
            0,
            crate::env_number("VIPD_SIM_WITHIN").unwrap_or(within),
            plan,
            out,
            OnViolation::StopAt(by),
        );
    }
    for v in tally.failed.values().flat_map(|r| &r.violations).take(3) {
        println!("    {v:?}");
    }
    // Several seeds run at once, so use the lowest one that failed. Seeds start at 0.
    let (first, seeds) = tally.failed.iter().find_map(of_seed).unwrap_or((None, tally.seeds));
    if let Some(property) = first {
        let guarded = run_seeds(seeds - 1, 1, plan, &[], OnViolation::Continue);
        let broken = guarded.failed.values().flat_map(|r| &r.violations).find(|v| v.property == property);
        if let Some(broken) = broken {
            println!("    seed {} breaks it with every guard in: {broken:?}", seeds - 1);
            return (None, seeds);
        }
    }
    (first, seeds)
}

#[test]
#[ignore = "release: it takes many runs; sim.sh --stories runs it too"]
fn every_quick_mutant_is_caught() {
    assert_caught(|mutant| known_seed(mutant) == 0);
}

#[test]
#[ignore = "release: when a known seed has moved, the search takes minutes"]
fn every_mutant_with_a_known_seed_is_caught() {
    assert_caught(|mutant| known_seed(mutant) != 0);
}

fn assert_caught(is_chosen: fn(Mutant) -> bool) {
    let mut survivors = Vec::new();
    println!("| guard taken out | caught by | seeds |\n|---|---|---|");
    for mutant in Mutant::ALL.iter().filter(|mutant| is_chosen(**mutant) && is_selected(&[**mutant])) {
        let Some((plan, caught_by)) = trial(*mutant) else {
            assert!(PAIRS.iter().any(|pair| pair.second == *mutant), "{mutant:?} is proven by nothing");
            continue;
        };
        let (first, seeds) = find_violation(&plan, &[*mutant], &[]);
        println!("| `{mutant:?}` | {} | {seeds} |", first.unwrap_or("nothing"));
        if !first.is_some_and(|property| caught_by.contains(&property)) {
            survivors.push(mutant);
        }
    }
    assert!(survivors.is_empty(), "not caught, or not by their own property: {survivors:?}");
}

#[test]
#[ignore = "release: each guard of a pair has to hold alone in many seeds"]
fn every_pair_of_mutants_is_caught() {
    let mut wrong = Vec::new();
    println!("| guards taken out | caught by | seeds |\n|---|---|---|");
    for pair in PAIRS {
        let Pair { second, first, faults, profile, caught_by } = *pair;
        if !is_selected(&[second, first]) {
            continue;
        }
        // All these properties are about calls, which the faults provoke.
        let plan = Plan { faults, profile, story: Storyline::HealingOnly, ..Plan::default() };
        let (by, seeds) = find_violation(&plan, &[second, first], caught_by);
        println!("| `{second:?}` and `{first:?}` | {} | {seeds} |", by.unwrap_or("nothing"));
        if !by.is_some_and(|property| caught_by.contains(&property)) {
            wrong.push(format!("{second:?} and {first:?} are not caught"));
        }
        // Neither mutant may break the property alone, which shows that the other guard protects it.
        let is_own_guard = case(first).is_some_and(|case| case.caught_by.contains(&CLAIMED));
        for alone in [second, first].into_iter().filter(|alone| *alone == second || !is_own_guard) {
            let tally = run_seeds(0, MIN_SEEDS_ALONE.max(seeds), &plan, &[alone], OnViolation::Continue);
            let mut broken = tally.failed.values().flat_map(|r| r.violations.iter().map(|v| (r.seed, v)));
            if let Some((seed, violation)) = broken.find(|(_, v)| caught_by.contains(&v.property)) {
                wrong.push(format!("{alone:?} alone breaks it: seed {seed}, {violation:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
