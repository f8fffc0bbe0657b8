//! The parts that both demos share: a running lab, its clients, and the output.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::bail;
use serde_json::Value;
use tokio::sync::watch;

use super::paint::Paint;
use crate::control::{Request, ask};
use crate::interrupt::SignalHandler;
use crate::load::{self, Plan, Report, Samples};
use crate::spec::Spec;
use crate::topology::{Part, Way};
use crate::vipctl::{Status, Vipctl};

/// How often the client opens a new connection.
const CONNECT_INTERVAL: Duration = Duration::from_millis(5);
/// The traffic's maximum duration. The demo finishes earlier.
const TRAFFIC_LIFETIME: Duration = Duration::from_secs(110);
/// How long a step may wait. A failover takes a fraction of a second, and a member's return takes a few seconds.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(15);

/// A running lab.
pub(super) struct Stage<'a> {
    pub spec: &'a Spec,
    pub paint: Paint,
    pub vipctl: Vipctl,
    begun: Instant,
}

/// The traffic of one client. Dropping it stops the client.
pub(super) struct Traffic {
    plan: Plan,
    samples: Samples,
    _stop: watch::Sender<bool>,
}

/// The failures that a step tolerates.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Expect {
    /// A short outage is acceptable.
    ShortOutage,
    /// No new connection may fail. An open connection may break if the immediate retry succeeds.
    NoFailedConnection,
}

impl<'a> Stage<'a> {
    /// Prints the headline and brings the lab up.
    pub(super) fn up(
        spec: &'a Spec,
        program: &Path,
        paint: Paint,
        signals: &SignalHandler,
        headline: &str,
    ) -> anyhow::Result<Self> {
        let begun = Instant::now();
        let vipctl = Vipctl::new(spec);
        if !vipctl.program.exists() {
            bail!("{} is not there; build it (cargo build --workspace)", vipctl.program.display());
        }
        println!("{}", paint.bold(headline));
        println!();
        signals.up(spec, program)?;
        Ok(Self { spec, paint, vipctl, begun })
    }

    /// How long the demo has run.
    pub(super) fn seconds(&self) -> f64 {
        self.begun.elapsed().as_secs_f64()
    }

    /// Drops all packets of a member.
    pub(super) fn cut_off(&self, member: &str) -> anyhow::Result<()> {
        let parts = vec![Part::Members, Part::Ec2, Part::Imds, Part::Client];
        self.ask(&Request::Cut {
            member: member.into(),
            parts,
            ways: vec![Way::In, Way::Out],
            percent: 100,
        })?;
        Ok(())
    }

    /// Polls the group's status until it satisfies `wanted`.
    pub(super) fn wait(&self, what: &str, wanted: impl Fn(&Status) -> bool) -> anyhow::Result<Status> {
        let begun = Instant::now();
        let mut last: anyhow::Result<Status>;
        loop {
            last = self.vipctl.json(&["status"]).map(|value| Status::read(&value));
            match last {
                Ok(status) if wanted(&status) => return Ok(status),
                Ok(_) | Err(_) if begun.elapsed() < STEP_TIMEOUT => {
                    std::thread::sleep(Duration::from_millis(50))
                }
                Ok(status) => {
                    bail!("waited {} s for {what}; the group says: {status}", STEP_TIMEOUT.as_secs())
                }
                Err(error) => {
                    return Err(error.context(format!("waited {} s for {what}", STEP_TIMEOUT.as_secs())));
                }
            }
        }
    }

    /// Summarizes a client's report in one line.
    pub(super) fn client(&self, report: &Report, expect: Expect) -> String {
        if report.failed == 0 {
            return format!(
                "none of {} requests failed; the slowest took {:.1} ms",
                report.requests, report.slowest_ok_ms
            );
        }
        let open = match report.open_connections_broken {
            0 => String::new(),
            broken => format!(
                "; {broken} open ones broke, {} of them answered at once on a second try",
                report.retried_ok
            ),
        };
        let outage = match expect {
            Expect::ShortOutage => {
                format!("outage {}, ", self.paint.bold(&format!("{:.0} ms", report.outage_ms)))
            }
            Expect::NoFailedConnection => String::new(),
        };
        format!("{outage}{} of {} requests failed: {}{open}", report.failed, report.requests, report.kinds())
    }

    /// Prints whether a step did what it should.
    pub(super) fn judge(&self, wrong: &[String]) {
        if wrong.is_empty() {
            println!("  {}", self.paint.good("as it should"));
        }
        for text in wrong {
            println!("  {}", self.paint.bad(&format!("not as it should: {text}")));
        }
    }

    /// Prints whether all steps did what they should.
    pub(super) fn conclude(&self, good: bool) {
        let text = match good {
            true => self.paint.good(&format!("Every step did what it should, in {:.0} s.", self.seconds())),
            false => self.paint.bad("Not every step did what it should."),
        };
        println!("{text}");
    }

    pub(super) fn ask(&self, request: &Request) -> anyhow::Result<Value> {
        ask(&self.spec.dir, request)
    }

    pub(super) fn title(&self, number: u8, text: &str) {
        println!();
        println!("{}", self.paint.bold(&format!("{number} {text}")));
    }

    pub(super) fn line(&self, label: &str, text: &str) {
        println!("  {}{text}", self.paint.dim(&format!("{label:<9}")));
    }
}

impl Traffic {
    /// Starts requests to the first VIP from the host `from`.
    pub(super) fn start(spec: &Spec, from: &str) -> anyhow::Result<Self> {
        let (stop, stopped) = watch::channel(false);
        let traffic = Self {
            plan: Plan::new(spec, CONNECT_INTERVAL, TRAFFIC_LIFETIME)?,
            samples: Samples::default(),
            _stop: stop,
        };
        let (ns, plan, samples) = (spec.namespace(from)?, traffic.plan.clone(), traffic.samples.clone());
        std::thread::spawn(move || {
            if let Err(error) = load::run(&ns, &plan, &samples, None, stopped) {
                eprintln!("load: {error:#}");
            }
        });
        Ok(traffic)
    }

    /// Reports on the requests that began at `since` or later.
    pub(super) fn report(&self, since: u64) -> Report {
        let all: Vec<_> = self.samples.all().into_iter().filter(|s| s.start_ns >= since).collect();
        Report::new(&self.plan, &all)
    }
}
