//! Measures the clients' outage after each kind of fault. One invocation compares vipd with keepalived and the AWS CLI.
//!
//! `cargo bench --workspace --bench failover -- [short|full|aws|zones|elastic-ip|hosts|size|busy|traffic|idle] [--runs N] [--out DIR]`, as root.
//!
//! ```text
//!   plan: what is measured      bed: the lab             run: one fault, the client's view
//!   vipd, keepalived: daemons   idle: the cost at rest   tables, aws, plot: what is written
//!   traffic: the rules' cost    yardstick: the cost of the calls alone
//!   zones: zonal routing, step by step                   hosts: notices and closed ports
//!   size: a large cluster                                busy: many open connections
//! ```
//!
//! The benchmark asserts no time limits. `short` shows within a quarter of an hour that everything works. Published
//! figures come from `full` or its parts, on an otherwise idle machine.

mod aws;
mod bed;
mod busy;
mod daemons;
mod held;
mod hosts;
mod idle;
mod keepalived;
mod machine;
mod plan;
mod plot;
mod ranks;
mod results;
mod run;
mod size;
mod tables;
mod traffic;
mod vipd;
mod yardstick;
mod zones;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::{Parser, ValueEnum};
use tokio::signal::unix::{SignalKind, signal};
use vip_lab::clock::{rfc3339, unix_ms};
use vip_lab::lifecycle;
use vip_lab::spec::{Spec, default_dir};

use bed::{Site, Testbed};
use daemons::Daemons;
use plan::{Fault, Group, LAB_START_TIME, Plan, Section, System};
use results::{Case, Results};
use run::Run;

/// The benchmark abandons a lab after more failed runs than this, but keeps its results.
const MAX_FAILED_RUNS: usize = 5;

/// Measures failovers in the lab, of vipd and of keepalived.
#[derive(Parser)]
struct Cli {
    #[arg(value_enum, default_value_t = Form::Short)]
    form: Form,
    /// The number of runs for each fault and setting (full 20, traffic 2, otherwise 3).
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1000))]
    runs: Option<u16>,
    /// Where the JSON files, failover.svg and the tables are written at the end. For full and its parts that is
    /// benches/results, with the tables in PERFORMANCE-TABLES.md. Otherwise, and with --only or --fault, it is the
    /// folder under target that has the results so far.
    #[arg(long)]
    out: Option<PathBuf>,
    /// Measure only the labs whose progress line contains this text, such as "vipd balanced" or "50 tables".
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Measure only these faults.
    #[arg(long, value_enum, value_delimiter = ',')]
    fault: Vec<Fault>,
    /// Measure the vipd and vipctl in this directory, instead of those that were built with the benchmark.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// The lab's name. Labs with different names can run at the same time.
    #[arg(long, default_value = "bench")]
    name: String,
    /// The lab's directory.
    #[arg(long, hide = true)]
    dir: Option<PathBuf>,
    /// The address that a crowd asks, and those that the yardstick calls or at which it answers.
    #[arg(long, hide = true)]
    at: Vec<SocketAddr>,
    /// cargo passes this to every benchmark.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Form {
    /// Under fifteen minutes.
    Short,
    /// About five hours. It includes aws, zones, elastic-ip, hosts, size, busy and traffic.
    Full,
    /// Ten minutes: an EC2 that is slow or down, and routes that take effect late.
    Aws,
    /// Six minutes: zonal routing, with an EC2 that is slow or down.
    Zones,
    /// Three minutes: an Elastic IP and a client on the internet.
    ElasticIp,
    /// Fifteen minutes: hosts that leave with notice, and service ports that a firewall closes.
    Hosts,
    /// Five minutes: a large cluster beside a small one.
    Size,
    /// Five minutes: an HAProxy with many open connections is killed.
    Busy,
    /// Three minutes: wrk against HAProxy, with and without the rules, and through the tunnel.
    Traffic,
    /// Ten minutes: only what the members cost at rest.
    Idle,
    /// The lab's daemon.
    #[value(hide = true)]
    Serve,
    /// Clients of a crowd.
    #[value(hide = true)]
    Hold,
    /// The two ends of the yardstick.
    #[value(hide = true)]
    Ask,
    #[value(hide = true)]
    Answer,
}

impl Cli {
    /// Returns the options that change what is measured, for the command line that is printed above the tables.
    fn options(&self) -> String {
        let only = self.only.iter().map(|only| format!(" --only {only:?}"));
        let faults = self.fault.iter().filter_map(Fault::to_possible_value);
        let faults = faults.map(|fault| format!(" --fault {}", fault.get_name()));
        let programs = self.programs.iter().map(|dir| format!(" --programs {}", dir.display()));
        only.chain(faults).chain(programs).collect()
    }

    fn is_published(&self) -> bool {
        matches!(
            self.form,
            Form::Full
                | Form::Aws
                | Form::Zones
                | Form::ElasticIp
                | Form::Hosts
                | Form::Size
                | Form::Busy
                | Form::Traffic
        ) && self.only.is_none()
            && self.fault.is_empty()
    }
}

fn main() -> anyhow::Result<()> {
    let cli = Cli::parse();
    let dir = cli.dir.clone().unwrap_or_else(|| default_dir(&cli.name));
    let (mut plans, form) = match cli.form {
        Form::Serve => return vip_lab::daemon::run(Spec::load(&dir)?),
        Form::Hold => return held::hold_until_eof(&cli.at),
        Form::Ask => return yardstick::ask(&cli.at),
        Form::Answer => return yardstick::answer(&cli.at),
        Form::Short => (vec![Plan::short()], "short"),
        Form::Full => (Plan::all(), "full"),
        Form::Aws => (vec![Plan::aws()], "aws"),
        Form::Zones => (vec![Plan::zones()], "zones"),
        Form::ElasticIp => (vec![Plan::elastic_ip()], "elastic-ip"),
        Form::Hosts => (vec![Plan::hosts()], "hosts"),
        Form::Size => (vec![Plan::size()], "size"),
        Form::Busy => (vec![Plan::busy()], "busy"),
        Form::Traffic => (vec![Plan::traffic()], "traffic"),
        Form::Idle => (vec![Plan::idle()], "idle"),
    };
    for plan in &mut plans {
        plan.runs = cli.runs.map_or(plan.runs, usize::from);
        plan.select(cli.only.as_deref(), &cli.fault);
    }
    plans.retain(|plan| !plan.is_empty());
    ensure!(!plans.is_empty(), "no lab of the form {form} fits{}", cli.options());
    // Report a missing AWS CLI now, rather than an hour into the benchmark.
    let is_keepalived = |group: &Group| matches!(group.system, System::Keepalived(_));
    if plans.iter().any(|plan| !plan.events.is_empty() || plan.groups.iter().any(is_keepalived)) {
        keepalived::aws()?;
    }
    let scratch = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("failover-{}", cli.name));
    // Use a relative path, because cargo runs the benchmark in the package's root. A path recorded at build time could
    // belong to another checkout.
    let out = cli.out.clone().unwrap_or(if cli.is_published() {
        PathBuf::from("benches/results")
    } else {
        scratch.clone()
    });
    for folder in [&scratch, &out] {
        std::fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
    }
    let site = Site { name: cli.name.clone(), dir, programs: cli.programs.clone() };
    take_down_when_interrupted(&site);
    // Read the commit before writing any results into the checkout, which would mark it as dirty.
    let machine = machine::Machine::inspect(&site)?;
    let planned = plans.iter().map(Plan::estimated_time).sum();
    eprintln!(
        "failover: about {} min, as it goes in {}; ^C takes the lab down",
        minutes(planned),
        scratch.display()
    );
    let mut progress = Progress { begun: Instant::now(), planned, done: Duration::ZERO };
    let mut errors = 0;
    for plan in &plans {
        let bench = Bench {
            site: &site,
            scratch: &scratch,
            plan,
            progress: &mut progress,
            results: Results::new(form, cli.options(), rfc3339(unix_ms() / 1_000), plan, machine.clone()),
            begun: Instant::now(),
            ticks: machine::ticks(),
        };
        let results = bench.measure_all();
        println!("{}", markdown(&results));
        write(&out, &results)?;
        errors += results.errors.len() + results.cases.iter().map(|case| case.errors.len()).sum::<usize>();
    }
    eprintln!("failover: what was written is in {}", out.display());
    ensure!(errors == 0, "{errors} runs or labs went wrong: see \"errors\" in the JSON files");
    Ok(())
}

fn start(bed: &Testbed, group: &Group) -> anyhow::Result<Box<dyn Daemons>> {
    Ok(match group.system {
        System::Vipd(_) => Box::new(vipd::Vipd),
        System::Keepalived(tuning) => Box::new(keepalived::Keepalived::start(bed, tuning)?),
        System::Yardstick => Box::new(yardstick::Yardstick::start(bed)?),
    })
}

/// The state of the benchmark while it runs.
struct Bench<'a> {
    site: &'a Site,
    scratch: &'a Path,
    plan: &'a Plan,
    progress: &'a mut Progress,
    results: Results,
    begun: Instant,
    /// The total and the stolen CPU time before the first lab started.
    ticks: (u64, u64),
}

impl Bench<'_> {
    fn measure_all(mut self) -> Results {
        for group in &self.plan.groups {
            self.measure(group);
        }
        if self.plan.traffic {
            self.measure_traffic();
        }
        for number in 1..=self.plan.runs {
            for script in &self.plan.scripts {
                self.measure_script(script, number);
            }
            for event in &self.plan.events {
                self.measure_event(*event);
            }
        }
        self.results
    }

    fn measure_script(&mut self, script: &zones::Script, number: usize) {
        let what = format!("{script}, run {number}/{}", self.plan.runs);
        let ended = zones::measure(self.site, script, |outcome| {
            self.progress.print(&format!("{what}: {}", outcome.summary()));
            self.results.steps.push(outcome);
        });
        if let Err(error) = ended {
            self.progress.print(&format!("{what}: {error:#}"));
            self.results.errors.push(format!("{what}: {error:#}"));
        }
        self.progress.done += script.estimated_time();
        self.save_results();
    }

    fn measure_event(&mut self, event: hosts::Event) {
        self.progress.done += event.estimated_time();
        for outcome in hosts::measure(self.site, event) {
            match outcome {
                Ok(outcome) => {
                    self.progress.print(&outcome.summary());
                    self.results.hosts.push(outcome);
                }
                Err(error) => {
                    self.progress.print(&format!("{}: {error:#}", event.label()));
                    self.results.errors.push(format!("{}: {error:#}", event.label()));
                }
            }
        }
        self.save_results();
    }

    /// Each run gets new labs, so that a quirk of one lab is not mistaken for a cost of the rules.
    fn measure_traffic(&mut self) {
        for number in 1..=self.plan.runs {
            match traffic::measure(self.site) {
                Ok(series) => self.results.traffic.extend(series),
                Err(error) => {
                    self.progress.print(&format!("traffic: {error:#}"));
                    self.results.errors.push(format!("traffic: {error:#}"));
                }
            }
            self.progress.done += traffic::ESTIMATED_RUN_TIME;
            self.progress.print(&format!("traffic {number}/{}", self.plan.runs));
            self.save_results();
        }
    }

    /// Measures everything in one lab.
    fn measure(&mut self, group: &Group) {
        let first = self.results.cases.len();
        let runs = self.plan.runs_of(group);
        self.results.cases.extend(group.faults.iter().map(|fault| Case::new(group, *fault, runs)));
        if let Err(error) = self.run_lab(group, first) {
            self.record_error(group, &error);
        }
        self.save_results();
    }

    /// Starts the lab and interleaves the runs of its faults, so that a noisy minute affects all faults alike.
    fn run_lab(&mut self, group: &Group, first: usize) -> anyhow::Result<()> {
        let (mut bed, mut daemons) = self.up(group)?;
        self.progress.done += LAB_START_TIME;
        if group.idle {
            self.progress.print(&format!("{group}: watching"));
            let (settle, watch) = (self.plan.settle, self.plan.watch);
            self.results.idle.extend(idle::watch(&bed, daemons.as_mut(), group, settle, watch)?);
            self.progress.done += settle + watch;
        }
        let mut errors = 0;
        for number in 1..=self.plan.runs_of(group) {
            for nth in 0..group.faults.len() {
                if self.run(&bed, daemons.as_mut(), group, first + nth, number) {
                    continue;
                }
                errors += 1;
                ensure!(errors <= MAX_FAILED_RUNS, "given up after {errors} runs that went wrong");
                // Stop the daemons before their lab, and the old lab before the new one, which reuses its name.
                drop(daemons);
                drop(bed);
                (bed, daemons) = self.up(group)?;
            }
            self.save_results();
        }
        drop(daemons);
        drop(bed);
        Ok(())
    }

    /// Starts a lab, and retries once, so that a transient failure does not cost all the measurements of this lab.
    fn up(&mut self, group: &Group) -> anyhow::Result<(Testbed, Box<dyn Daemons>)> {
        let once = || {
            let bed = Testbed::up(self.site, group)?;
            let daemons = start(&bed, group)?;
            anyhow::Ok((bed, daemons))
        };
        let error = match once() {
            Ok(up) => return Ok(up),
            Err(error) => error.context("it did not come up, and is tried again"),
        };
        let again = once();
        self.record_error(group, &error);
        again
    }

    /// Performs one run, and returns true if the lab is still usable. The run's results are kept even if the recovery
    /// afterwards fails.
    fn run(
        &mut self,
        bed: &Testbed,
        daemons: &mut dyn Daemons,
        group: &Group,
        place: usize,
        number: usize,
    ) -> bool {
        let Some(case) = self.results.cases.get_mut(place) else { return false };
        std::thread::sleep(group.rest());
        self.progress.done += group.estimated_run_time(case.fault);
        let what = format!("{} {number}/{}", case.name(), case.planned);
        let (run, error) = match Run::measure(bed, daemons, case.fault, group) {
            Ok(mut run) => {
                let after = run.recover(bed, daemons, case.fault);
                (Some(run), after.err())
            }
            Err(error) => (None, Some(error)),
        };
        if let Some(run) = run {
            let (ms, failed, all) = (run.outage_ms, run.failed, run.requests);
            self.progress.print(&format!("{what}: {ms:.0} ms, {failed} of {all} failed"));
            case.runs.push(run);
        }
        if let Some(error) = &error {
            self.progress.print(&format!("{what}: {error:#}"));
            case.errors.push(format!("run {number}: {error:#}"));
        }
        case.summarize();
        error.is_none()
    }

    fn record_error(&mut self, group: &Group, error: &anyhow::Error) {
        self.progress.print(&format!("{group}: {error:#}"));
        self.results.errors.push(format!("{group}: {error:#}"));
    }

    /// Writes the results so far into the scratch directory, so that an aborted benchmark keeps them. Published files
    /// are replaced only at the end.
    fn save_results(&mut self) {
        self.results.took_s = self.begun.elapsed().as_secs();
        let ((all, stolen), (all_then, stolen_then)) = (machine::ticks(), self.ticks);
        let (part, whole) = (stolen.saturating_sub(stolen_then), all.saturating_sub(all_then));
        self.results.stolen_percent = 100.0 * idle::to_f64(part) / idle::to_f64(whole).max(1.0);
        if let Err(error) = write(self.scratch, &self.results) {
            self.progress.print(&format!("cannot write into {}: {error:#}", self.scratch.display()));
        }
    }
}

fn markdown(results: &Results) -> String {
    match results.section {
        Section::Failover => tables::markdown(results),
        Section::Aws => aws::markdown(results),
        Section::Zones => zones::tables::markdown(results),
        Section::ElasticIp => aws::elastic_ip_markdown(results),
        Section::Hosts => hosts::tables::markdown(results),
        Section::Size => size::markdown(results),
        Section::Busy => busy::markdown(results),
        Section::Traffic => traffic::tables::markdown(results),
    }
}

/// Writes every file of the results.
fn write(out: &Path, results: &Results) -> anyhow::Result<()> {
    results.write(out)?;
    tables::write(out, results.section, &markdown(results))?;
    if results.section == Section::Aws {
        plot::write(out, results)?;
    }
    Ok(())
}

/// The progress of the benchmark, measured in estimated time.
struct Progress {
    begun: Instant,
    planned: Duration,
    done: Duration,
}

impl Progress {
    fn print(&self, text: &str) {
        let share = self.done.as_secs_f64() / self.planned.as_secs_f64().max(1.0);
        let gone = self.begun.elapsed();
        // Use the plan's estimate until enough is done to extrapolate.
        let left = if share > 0.05 { gone.mul_f64((1.0 / share - 1.0).max(0.0)) } else { self.planned };
        eprintln!("[{:3.0} %, {:3} min to go] {text}", share * 100.0, minutes(left));
    }
}

fn minutes(time: Duration) -> u64 {
    time.as_secs().div_ceil(60)
}

/// Takes the labs down after ^C or SIGTERM. This needs its own thread, because the main thread blocks on child
/// processes.
fn take_down_when_interrupted(site: &Site) {
    let mut labs = vec![(site.name.clone(), site.dir.clone())];
    labs.extend(traffic::labs(site));
    labs.extend(hosts::labs(site));
    std::thread::spawn(move || {
        let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return };
        let caught = runtime.block_on(async {
            let (mut interrupt, mut end) =
                (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
            tokio::select! { _ = interrupt.recv() => {}, _ = end.recv() => {} }
            Ok::<_, std::io::Error>(())
        });
        if caught.is_ok() {
            eprintln!("failover: interrupted; taking the lab down");
            for error in labs.iter().flat_map(|(name, dir)| lifecycle::down(name, dir)) {
                eprintln!("failover: {error:#}");
            }
            std::process::exit(130);
        }
    });
}
