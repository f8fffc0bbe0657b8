//! Runs wrk against the lab's HAProxy to measure the cost of vipd's nftables rules at rest, and the cost of forwarding.
//!
//! Each [`Path`] has its own lab. Two labs are measured alternately in short slices, so that noise affects both alike.
//! wrk and HAProxy share the last core, on which the kernel also processes their packets. The request rate therefore
//! reflects the CPU time of the whole path, and not that of one bottleneck. The daemons run on the first core.

pub mod tables;
mod wrk;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use serde::Serialize;
use serde_json::Value;
use vip_lab::control::Request;
use vip_lab::ec2::lag::LONGEST_LAG_MS;
use vip_lab::ns;
use vip_lab::spec::PEER_PORT;

use crate::bed::{self, Client, Site, Testbed};
use crate::daemons::Daemons as _;
use crate::plan::{Fault, Group, Layout, Profile};
use crate::vipd::{self, Vipd};

/// How often each workload runs on each path before the labs are replaced.
const ROUNDS: usize = 32;
/// The cost of forwarding is far above the noise, so it needs fewer rounds.
const FORWARDED_ROUNDS: usize = 6;
/// The estimated duration of one set of labs.
pub const ESTIMATED_RUN_TIME: Duration = Duration::from_mins(2);
/// The wait before measuring. A new group has just moved the routes, and the hosts stay set up to forward that
/// move's connections for a while.
const SETTLING_TIME: Duration = Duration::from_secs(16);

/// How the client's packets reach HAProxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Path {
    /// Without vipd's rules (`relay.limit_s = 0`).
    SingleWithoutRules,
    Single,
    /// Without vipd's rules (`relay.limit_s = 0`).
    ZonalWithoutRules,
    Zonal,
    /// The former owner forwards the packets, because the new route has not taken effect.
    Forwarded,
}

impl Path {
    const ALL: [Self; 5] =
        [Self::Zonal, Self::ZonalWithoutRules, Self::SingleWithoutRules, Self::Single, Self::Forwarded];

    fn has_rules(self) -> bool {
        !matches!(self, Self::SingleWithoutRules | Self::ZonalWithoutRules)
    }

    fn group(self) -> Group {
        let layout = if matches!(self, Self::Zonal | Self::ZonalWithoutRules) {
            Layout::Zonal
        } else {
            Layout::Overlay
        };
        Group::for_traffic(if self.has_rules() { Profile::Balanced } else { Profile::NoRelay }, layout)
    }

    fn site(self, site: &Site) -> Site {
        site.numbered(self as u8)
    }
}

/// The names and directories of the labs.
pub fn labs(site: &Site) -> [(String, PathBuf); 5] {
    Path::ALL.map(|path| path.site(site)).map(|site| (site.name, site.dir))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Workload {
    OpenConnections,
    /// A new connection for each request.
    NewConnections,
}

impl Workload {
    const ALL: [Self; 2] = [Self::OpenConnections, Self::NewConnections];
}

/// The slices of one workload on one path in one run. Slices with the same index belong to the same round.
#[derive(Debug, Serialize)]
pub struct Series {
    workload: Workload,
    path: Path,
    /// Requests a second.
    rates: Vec<f64>,
    /// Requests a second on the baseline path.
    base_rates: Vec<f64>,
}

/// Measures one set of labs.
pub fn measure(site: &Site) -> anyhow::Result<Vec<Series>> {
    let allowed = sched_getaffinity(None)?;
    let cores: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core)).collect();
    let (first, last) = cores.first().zip(cores.last()).context("this process may use no core")?;
    // The labs' processes inherit the core of this thread.
    let pinned = || {
        pin(None, *first)?;
        measure_on(site, *last)
    };
    std::thread::scope(|scope| scope.spawn(pinned).join()).map_err(|_| anyhow!("the measurement panicked"))?
}

fn measure_on(site: &Site, core: usize) -> anyhow::Result<Vec<Series>> {
    let up = |path| Lab::up(site, path, core).with_context(|| format!("{path:?}"));
    let (zonal, bare_zonal) = (up(Path::Zonal)?, up(Path::ZonalWithoutRules)?);
    let (single, bare_single) = (up(Path::Single)?, up(Path::SingleWithoutRules)?);
    std::thread::sleep(SETTLING_TIME);
    let mut all = compare(&zonal, &bare_zonal, ROUNDS)?;
    all.extend(compare(&single, &bare_single, ROUNDS)?);
    // Measure forwarding last, because the kernel spends time on its recorded connections for a minute afterwards.
    all.extend(compare(&up(Path::Forwarded)?, &single, FORWARDED_ROUNDS)?);
    Ok(all)
}

/// Measures `lab` against `base`. They alternate in going first, so that both pay equally often for cold caches and for
/// the other's deferred work.
fn compare(lab: &Lab, base: &Lab, rounds: usize) -> anyhow::Result<Vec<Series>> {
    let mut all = Vec::new();
    for workload in Workload::ALL {
        let (mut rates, mut base_rates) = (Vec::new(), Vec::new());
        let mut turns = [(lab, &mut rates), (base, &mut base_rates)];
        for _ in 0..rounds {
            for (lab, rates) in &mut turns {
                rates.push(lab.slice(workload).with_context(|| format!("{:?}", lab.path))?);
            }
            turns.reverse();
        }
        all.push(Series { workload, path: lab.path, rates, base_rates });
    }
    [lab, base].iter().try_for_each(|lab| lab.check_path().with_context(|| format!("{:?}", lab.path)))?;
    Ok(all)
}

/// Pins a process to a core. Without `pid`, pins the calling thread.
fn pin(pid: Option<Pid>, core: usize) -> anyhow::Result<()> {
    let mut only = CpuSet::new();
    only.set(core);
    Ok(sched_setaffinity(pid, &only)?)
}

struct Lab {
    path: Path,
    /// The client's route at the start.
    route: Route,
    /// The core of wrk and HAProxy.
    core: usize,
    bed: Testbed,
}

#[derive(Debug, PartialEq, Eq)]
struct Route {
    /// The route's target according to EC2.
    server: String,
    /// The member to which the router sends the packets.
    entry: String,
}

impl Lab {
    fn up(site: &Site, path: Path, core: usize) -> anyhow::Result<Self> {
        let bed = Testbed::up(&path.site(site), &path.group())?;
        let owner = vipd::wait_until_steady(&bed)?;
        if path == Path::Forwarded {
            bed.ask(&Request::Lag { ms: LONGEST_LAG_MS, table: None })?;
            // A member that has just started refuses the move.
            bed::wait_until("a planned move", bed::MOVE_TIMEOUT, || {
                Ok(Vipd.inject(&bed, Fault::Transfer, &owner).is_ok())
            })?;
        }
        if matches!(path, Path::Zonal | Path::ZonalWithoutRules) {
            let is_home = || Ok(Route::of(&bed)?.server == "az-a");
            bed::wait_until("the client's table to reach its zone", bed::MOVE_TIMEOUT, is_home)?;
        }
        let route = Route::of(&bed)?;
        for pid in bed::pids(&bed, &route.server, "haproxy")? {
            pin(Pid::from_raw(pid), core)?;
        }
        Ok(Self { path, route, core, bed })
    }

    /// Checks that the packets still take the intended path. Otherwise the figures would be wrong.
    fn check_path(&self) -> anyhow::Result<()> {
        let route = Route::of(&self.bed)?;
        ensure!(route == self.route, "the route has changed from {:?} to {route:?}", self.route);
        ensure!((route.entry != route.server) == (self.path == Path::Forwarded), "the route is {route:?}");
        Client::start(&self.bed, &route.server)?.end()?;
        let tables = ns::within(&self.bed.spec.namespace(&route.server)?, || ns::nft_list("tables"))?;
        let has_rules = tables.to_string().contains(&format!("\"vipd_{PEER_PORT}\""));
        ensure!(has_rules == self.path.has_rules(), "{} has these tables: {tables}", route.server);
        Ok(())
    }

    fn slice(&self, workload: Workload) -> anyhow::Result<f64> {
        ns::within(&self.bed.spec.namespace("client")?, || {
            pin(None, self.core)?;
            wrk::rate(self.bed.address()?, workload)
        })
    }
}

impl Route {
    /// Reads the client's route, which is in the first table.
    fn of(bed: &Testbed) -> anyhow::Result<Self> {
        let routes = bed.ask(&Request::Routes)?;
        let member =
            |pointer| routes.pointer(pointer).and_then(Value::as_str).context("the client has no route");
        Ok(Self { server: member("/0/member")?.into(), entry: member("/0/effective_member")?.into() })
    }
}
