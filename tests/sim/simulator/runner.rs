//! Runs many seeds on all cores, and sums up their reports.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use vipd_model::mutant::{self, Mutant};

use crate::checks::losses::Losses;
use crate::checks::referee::{Transcript, Violation};
use crate::simulator::chaos::KINDS;
use crate::simulator::failover::{Death, Failover};
use crate::simulator::world::{Plan, Report, run};

/// The combined results of many runs.
#[derive(Default)]
pub struct Tally {
    pub seeds: u64,
    pub faults: BTreeMap<&'static str, u64>,
    pub calls: u64,
    pub claims: u64,
    pub moves: u64,
    /// Messages that overtook another while the network was degraded.
    pub overtook: u64,
    /// The number of entries that the referee replayed, and how often it had to resume from a member's ledger.
    pub replayed: (u64, u64),
    /// The number of saves that failed.
    pub failed_saves: u64,
    /// The number of calls that were dropped when a lease ended, according to the members' metrics.
    pub dropped: u64,
    /// The durations of the failovers, by the way in which the owner was lost.
    pub failovers: BTreeMap<Death, Vec<Duration>>,
    /// The number of failovers, by the number of elections that they took.
    pub elections: BTreeMap<u32, u64>,
    pub healings: Vec<Duration>,
    /// The times from the last fault until the clients were served, in runs with a lasting trouble.
    pub served: Vec<Duration>,
    pub losses: Losses,
    /// The runs with a violation, by seed.
    pub failed: BTreeMap<u64, Report>,
}

/// Whether to run further seeds after a violation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnViolation {
    Continue,
    /// Stop at a violation of one of these properties, or of any property if the list is empty.
    StopAt(&'static [&'static str]),
}

impl OnViolation {
    fn stops(self, violations: &[Violation]) -> bool {
        match self {
            OnViolation::Continue => false,
            OnViolation::StopAt(wanted) => {
                violations.iter().any(|v| wanted.is_empty() || wanted.contains(&v.property))
            }
        }
    }
}

/// How many seeds a story gets outside the release tier, unless its fault needs more.
const FEW_SEEDS: u64 = 2;

/// `cluster/test.sh release` sets the variable.
pub fn is_release_tier() -> bool {
    std::env::var_os("VIPD_TIER").is_some_and(|tier| tier == "release")
}

/// Whether an environment variable chooses the seeds.
pub fn are_seeds_chosen() -> bool {
    ["VIPD_SIM_SEED", "VIPD_SIM_SEEDS", "VIPD_SIM_FROM"]
        .into_iter()
        .any(|name| crate::env_number(name).is_some())
}

/// How many of a story's `seeds` this tier runs.
pub fn seeds_in_this_tier(seeds: u64) -> u64 {
    if is_release_tier() { seeds } else { seeds.min(FEW_SEEDS) }
}

/// Checks that the plan breaks no property. The release tier runs all `seeds`.
pub fn assert_holds(seeds: u64, plan: &Plan) {
    assert_holds_with_effect(seeds, plan, |_| true);
}

/// Like [`assert_holds`], but also checks that the plan's fault took effect. The default tier doubles its seeds until
/// it does.
pub fn assert_holds_with_effect(seeds: u64, plan: &Plan, took_effect: impl Fn(&Tally) -> bool) {
    let chosen = crate::env_number("VIPD_SIM_SEEDS");
    let (mut count, most) = chosen.map_or((seeds_in_this_tier(seeds), seeds), |chosen| (chosen, chosen));
    loop {
        let tally = assert_all_seeds_hold(count, plan);
        if took_effect(&tally) {
            return;
        }
        assert!(count < most, "the fault did not take effect often enough: {tally}");
        count = most.min(2 * count);
    }
}

/// Checks that the plan breaks no property in any of the seeds, whatever the tier.
pub fn assert_all_seeds_hold(seeds: u64, plan: &Plan) -> Tally {
    let tally = run_seeds(0, seeds, plan, &[], OnViolation::Continue);
    assert!(tally.failed.is_empty(), "{tally}");
    tally
}

/// Runs the seeds `from..from + count` with one plan, and with `guards_out` disabled.
pub fn run_seeds(from: u64, count: u64, plan: &Plan, guards_out: &[Mutant], after: OnViolation) -> Tally {
    run_seeds_with(from, count, &|_| plan.clone(), guards_out, after)
}

/// Like [`run_seeds`], but `plan` gives each seed its own plan.
pub fn run_seeds_with(
    from: u64,
    count: u64,
    plan: &(dyn Fn(u64) -> Plan + Sync),
    guards_out: &[Mutant],
    after: OnViolation,
) -> Tally {
    run_seed_sequence(from..from + count, plan, guards_out, after)
}

/// Runs all `seeds`. If `cluster/scripts/sim.sh --seed N TEST` names a seed, runs only that one and prints its
/// transcript.
pub fn run_seed_sequence(
    seeds: impl Iterator<Item = u64> + Send,
    plan: &(dyn Fn(u64) -> Plan + Sync),
    guards_out: &[Mutant],
    after: OnViolation,
) -> Tally {
    if let Some(seed) = crate::env_number("VIPD_SIM_SEED") {
        mutant::set(guards_out);
        let report = run(seed, &plan(seed), Transcript::Lines);
        report.transcript.iter().for_each(|line| println!("{line}"));
        let mut tally = Tally::default();
        tally.add(report);
        return tally;
    }
    let seeds = Mutex::new(seeds);
    let stop = AtomicBool::new(false);
    let tally = Mutex::new(Tally::default());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let progress = std::io::stderr().is_terminal();
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                mutant::set(guards_out);
                while !stop.load(Ordering::Relaxed) {
                    let Some(seed) = seeds.lock().next() else { return };
                    let report = run(seed, &plan(seed), Transcript::None);
                    if after == OnViolation::Continue
                        && let Some(first) = report.violations.first()
                    {
                        println!("failed: seed {seed}: {}", first.property);
                    }
                    if after.stops(&report.violations) {
                        stop.store(true, Ordering::Relaxed);
                    }
                    let mut tally = tally.lock();
                    tally.add(report);
                    if progress && tally.seeds % 100 == 0 {
                        let (done, bad) = (tally.seeds, tally.failed.len());
                        let _ = write!(std::io::stderr(), "\r{done} seeds, {bad} with a violation ");
                    }
                }
            });
        }
    });
    let tally = tally.into_inner();
    if progress && tally.seeds >= 100 {
        eprintln!();
    }
    tally
}

impl Tally {
    fn add(&mut self, report: Report) {
        self.seeds += 1;
        self.calls += report.calls;
        self.claims += report.claims;
        self.moves += report.moves;
        self.overtook += report.message_counts.overtook;
        self.replayed.0 += report.replayed.0;
        self.replayed.1 += report.replayed.1;
        self.failed_saves += report.failed_saves;
        self.dropped += report.dropped;
        if let Some(Failover { death, took, elections }) = report.failover {
            self.failovers.entry(death).or_default().push(took);
            // Do not count the extra election that follows when a witness wins and hands over.
            let more = u32::from(report.has_witness && elections > 1);
            *self.elections.entry(elections - more).or_default() += 1;
        }
        self.served.extend(report.served);
        self.losses.extend(&report.losses);
        self.healings.extend(report.healing);
        let (message_counts, ec2) = (report.message_counts, report.ec2);
        let counted = [
            ("message lost", message_counts.lost),
            ("message doubled", message_counts.doubled),
            ("message late, overtaken", message_counts.late),
            ("message into a cut", message_counts.cut),
            ("message of no member refused", message_counts.refused),
            ("snapshot taken over", report.snapshots.0),
            ("start from a snapshot", report.snapshots.1),
            ("save that took long", report.slow_saves),
            ("lifeline ends", message_counts.ended),
            ("lifeline ends falsely", message_counts.ended_falsely),
            ("lifeline reset", message_counts.reset),
            ("EC2 refuses", ec2.refused),
            ("EC2 fails after the deed", ec2.failed_after),
            ("EC2's answer lost", ec2.answers_lost),
            ("EC2 executes late", ec2.late),
            ("late write turns a route away", ec2.misled),
            ("EC2 is slow", ec2.slow),
            ("EC2 throttles", ec2.throttled),
            ("EC2 shows old routes", ec2.stale_reads),
            ("call stopped by the fence", ec2.fenced),
            ("call dropped with its lease", ec2.dropped),
            ("EC2 denies a table", ec2.denied),
            ("read of many pages", ec2.long_reads),
            ("request to a closed port", message_counts.to_closed_port),
        ];
        for (kind, count) in counted.into_iter().chain(report.faults.iter().map(|(k, n)| (*k, *n))) {
            *self.faults.entry(kind).or_default() += count;
        }
        if !report.violations.is_empty() {
            self.failed.insert(report.seed, report);
        }
    }

    pub fn has_happened(&self, kind: &str) -> bool {
        self.count(kind) > 0
    }

    /// How often this kind of fault happened, in all seeds together.
    pub fn count(&self, kind: &str) -> u64 {
        self.faults.get(kind).copied().unwrap_or_default()
    }

    /// Whether this kind of fault happened more than once for each seed, on average.
    pub fn is_frequent(&self, kind: &str) -> bool {
        self.count(kind) > self.seeds
    }

    /// Kinds of fault that never happened.
    pub fn missing(&self) -> Vec<&'static str> {
        let counted = self.faults.iter().filter(|(_, n)| **n == 0).map(|(kind, _)| *kind);
        let never = KINDS.iter().copied().filter(|kind| !self.faults.contains_key(kind));
        counted.chain(never).collect()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let violations: usize = self.failed.values().map(|r| r.violations.len()).sum();
        writeln!(f, "seeds       {:>9}", self.seeds)?;
        writeln!(f, "violations  {violations:>9}")?;
        writeln!(f, "EC2 calls   {:>9}", self.calls)?;
        writeln!(f, "claims      {:>9}", self.claims)?;
        writeln!(f, "moves       {:>9}", self.moves)?;
        writeln!(f, "overtook    {:>9}", self.overtook)?;
        writeln!(f, "replayed    {:>9} entries, taken up again {}", self.replayed.0, self.replayed.1)?;
        writeln!(f, "failed      {:>9} saves", self.failed_saves)?;
        let healings = ("the end of all faults to route = owner = address", &self.healings);
        let failovers = self.failovers.iter().map(|(death, took)| (death.label(), took));
        let served = ("the last fault to clients served, with something still wrong", &self.served);
        for (what, took) in [healings, served].into_iter().chain(failovers) {
            let mut took = took.clone();
            took.sort_unstable();
            let at = |part: usize| took.get(took.len() * part / 100).or(took.last());
            if let (Some(median), Some(most), Some(max)) = (at(50), at(99), took.last()) {
                writeln!(f, "{what}: median {median:.0?}, 99 of 100 within {most:.0?}, at most {max:.0?}")?;
            }
        }
        for (elections, count) in &self.elections {
            writeln!(f, "failovers that took {elections} elections: {count}")?;
        }
        write!(f, "{}", self.losses)?;
        writeln!(f, "faults")?;
        for (kind, count) in &self.faults {
            writeln!(f, "  {kind:<28}{count:>9}")?;
        }
        for (seed, report) in
            self.failed.iter().take(crate::env_number("VIPD_SIM_SHOWN").unwrap_or(10) as usize)
        {
            for v in report.violations.iter().take(3) {
                writeln!(f, "seed {seed} at {:?}: {}: {}", v.at, v.property, v.words)?;
            }
        }
        if let Some(seed) = self.failed.keys().next() {
            writeln!(
                f,
                "replay: ./cluster/scripts/sim.sh --seed {seed}, and the test's name for a story, a mutant or the search"
            )?;
        }
        Ok(())
    }
}
