//! `chaos` injects overlapping random faults into real processes, and checks the clients' results and EC2's call log.
//!
//! A run is a series of episodes. In each one:
//!
//! - clients are served within [a limit](Episode::recovery_limit) whenever that is possible;
//! - no request fails and no connection is lost if all faults are harmless, or spare the only member that has clients;
//! - no connection is lost if a host pauses briefly, and all other faults are harmless. An Elastic IP may still leave a host
//!   that was silent in the last minute too;
//! - no member asks EC2 for a change after the owner of a newer claim has.

mod clients;
pub mod episode;
mod fence;
mod inject;
mod usage;

use std::collections::BTreeMap;
use std::path::Path;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use serde_json::Value;

use crate::clock::boot_ns;
use crate::control::{Request, ask};
use crate::ec2::calls::Call;
use crate::interrupt::SignalHandler;
use crate::lifecycle;
use crate::spec::{Spec, Zone};
use crate::vipctl::{Status, Vipctl};
use clients::{Client, Outcome};
use episode::{Address, Episode, Fault, Kind};
use fence::Fence;
use inject::Injection;
use usage::Usage;

/// After a member's port was closed, the member backs off for about this long before it gives up its clients again
/// (docs/HAPROXY.md).
const PORT_BACKOFF_PERIOD: Duration = Duration::from_mins(5);
/// For this long, a host's silence shortens the time for which its Elastic IPs tolerate the next one (MOVES.md).
const GRACE_MEMORY: Duration = Duration::from_mins(1);
/// How long the group may take to become steady again. This covers the backoff after a member's second failure.
const STEADY_LIMIT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Runs of at least this length begin with a warm-up, and also check vipd's memory use.
const LONG_RUN: Duration = Duration::from_hours(1);
/// This many moves fill vipd's history of 256 moves, and cause two snapshots of the full history.
const WARM_UP_MOVES: u32 = 520;
/// vipd accepts one transfer a second.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(1);

/// Which episodes to play.
pub struct Plan {
    pub seed: u64,
    pub first: u64,
    /// The member that is made the owner before the first episode.
    pub owner: Option<String>,
    /// No new episode begins after this time. The first episode always runs.
    pub lasting: Duration,
    /// Replaces each episode's own [`Episode::hold`].
    pub hold: Option<Duration>,
}

/// Returns `Ok(false)` if vipd has broken a promise. The lab is taken down in any case.
pub fn run(spec: &Spec, program: &Path, plan: &Plan) -> anyhow::Result<bool> {
    ensure!(spec.zones.len() >= 3, "chaos needs three members or more, because fewer tolerate no fault");
    let signals = SignalHandler::default();
    signals.watch(spec);
    let is_good = signals.up(spec, program).and_then(|()| Run::new(spec).play(plan));
    signals.park_if_interrupted();
    for error in lifecycle::down(&spec.name, &spec.dir) {
        eprintln!("vip-lab: {error:#}");
    }
    is_good
}

struct Run<'a> {
    spec: &'a Spec,
    vipctl: Vipctl,
    /// The last member, whose vipd runs throughout. Faults freeze it instead of terminating it, so that leaks
    /// accumulate.
    long_lived: &'a Zone,
    usage: Usage,
    fence: Fence,
    /// EC2's calls before this time have been checked.
    checked_ns: u64,
    port_closed_at: BTreeMap<String, Instant>,
    silent_at: BTreeMap<String, Instant>,
    /// The number of episodes in which clients had to be served during the faults.
    judged: u64,
}

impl<'a> Run<'a> {
    fn new(spec: &'a Spec) -> Self {
        let (vipctl, long_lived) = (Vipctl::new(spec), &spec.zones[spec.zones.len() - 1]);
        Self {
            spec,
            vipctl,
            long_lived,
            usage: Usage::default(),
            fence: Fence::default(),
            checked_ns: 0,
            port_closed_at: BTreeMap::new(),
            silent_at: BTreeMap::new(),
            judged: 0,
        }
    }

    fn play(mut self, plan: &Plan) -> anyhow::Result<bool> {
        let (seed, mut number) = (plan.seed, plan.first);
        println!("seed {seed}; the logs are in {}", self.spec.dir.display());
        let mut owner = retry(STEADY_LIMIT, || self.steady_owner()).context("the group does not form")?;
        if plan.lasting >= LONG_RUN {
            owner = self.warm_up().context("the warm-up has failed")?;
        }
        if let Some(wanted) = plan.owner.as_ref().filter(|wanted| **wanted != owner) {
            retry(STEADY_LIMIT, || self.vipctl.json(&["transfer-leader", "--to", wanted]))?;
            owner = retry(STEADY_LIMIT, || self.steady_owner())?;
        }
        let (began, first_owner) = (Instant::now(), owner.clone());
        while number == plan.first || began.elapsed() < plan.lasting {
            let mut episode = Episode::draw(seed, number, self.spec.zones.len());
            episode.hold = plan.hold.unwrap_or(episode.hold);
            println!("{number:>4}  {owner} owns; {episode}");
            match self.play_episode(&episode, &owner) {
                Ok(next) => owner = next,
                Err(error) => {
                    println!("FAILED: {error:#}");
                    println!(
                        "Replay it with the same options and: --seed {seed} --from {number} --owner {owner} --minutes 0"
                    );
                    println!(
                        "If the episodes before it matter: --seed {seed} --from {} --owner {first_owner} --minutes {}",
                        plan.first,
                        began.elapsed().as_secs() / 60 + 2
                    );
                    return Ok(false);
                }
            }
            number += 1;
        }
        println!(
            "{} episodes, {} with service due during the faults; {} changes in EC2, none after a newer claim",
            number - plan.first,
            self.judged,
            self.fence.changes
        );
        Ok(self.check_usage())
    }

    /// Moves the VIP until vipd's history and log have their full size, because their growth would look like a leak.
    /// Returns the owner.
    fn warm_up(&mut self) -> anyhow::Result<String> {
        println!("warm-up: {WARM_UP_MOVES} planned moves, one a second");
        for _ in 0..WARM_UP_MOVES {
            let began = Instant::now();
            retry(STEADY_LIMIT, || self.vipctl.json(&["transfer-leader"]))?;
            self.check_calls()?;
            sleep(TRANSFER_INTERVAL.saturating_sub(began.elapsed()));
        }
        self.usage.is_warmed_up = true;
        retry(STEADY_LIMIT, || self.steady_owner())
    }

    /// Prints the trend of each resource. Returns false if one grows.
    fn check_usage(&self) -> bool {
        let mut is_good = true;
        for trend in self.usage.trends() {
            let ([first, second], member) = (trend.halves, &self.long_lived.member);
            let verdict =
                trend.is_flat.map_or("too short to judge", |flat| if flat { "flat" } else { "GROWS" });
            println!(
                "{member}, {}: a median of {first} in the first half, {second} in the second: {verdict}",
                trend.name
            );
            is_good &= trend.is_flat != Some(false);
        }
        is_good
    }

    /// Returns the owner after the episode.
    fn play_episode(&mut self, episode: &Episode, owner: &str) -> anyhow::Result<String> {
        let clients = clients::start(self.spec)?;
        let spares_all_clients = episode.spares_the_owner() && self.owner_has_all_clients()?;
        let closed = self.members_hit(episode, owner, |kind| kind == Kind::PortClosed);
        let may_back_off =
            episode.keeps_a_port_closed() && is_recent(&self.port_closed_at, &closed, PORT_BACKOFF_PERIOD);
        let silent = self.members_hit(episode, owner, |kind| episode.may_silence_host(kind));
        let has_full_grace = !is_recent(&self.silent_at, &silent, GRACE_MEMORY);
        let is_service_due = spares_all_clients || (episode.allows_service() && !may_back_off);
        self.judged += u64::from(is_service_due);
        let served = self.run_faults(episode, owner, &clients, is_service_due);
        // A stale call is reported first, because it may be the cause of an outage.
        self.check_calls().and(served)?;
        self.port_closed_at.extend(closed.into_iter().map(|member| (member, Instant::now())));
        let next = retry(STEADY_LIMIT, || self.steady_owner())
            .context("the group is not steady after the faults")?;
        self.silent_at.extend(silent.into_iter().map(|member| (member, Instant::now())));
        let outcomes = scope(|scope| {
            let threads: Vec<_> = clients.into_iter().map(|client| scope.spawn(|| client.end())).collect();
            threads.into_iter().map(join_thread).collect::<anyhow::Result<Vec<_>>>()
        })?;
        self.check_calls()?;
        check_outcomes(&outcomes, |address| spares_all_clients || episode.is_harmless(address))?;
        let must_keep =
            |address| episode.keeps_connections(address) && (has_full_grace || address == Address::Overlay);
        if let Some(one) = outcomes.iter().find(|one| one.lost > 0 && must_keep(one.address)) {
            bail!("a short pause has cost {} connections of {}", one.lost, one.name);
        }
        self.usage.read(&self.spec.member_dir(self.long_lived))?;
        Ok(next)
    }

    /// Begins and ends the faults. Checks that clients are served afterwards, and also during the faults if
    /// `is_service_due`.
    fn run_faults(
        &self,
        episode: &Episode,
        owner: &str,
        clients: &[Client],
        is_service_due: bool,
    ) -> anyhow::Result<()> {
        let are_served = |since_ns| {
            let waited = Duration::from_nanos(boot_ns() - since_ns);
            retry(episode.recovery_limit().saturating_sub(waited), || {
                clients.iter().try_for_each(|client| client.is_served(since_ns))
            })
        };
        scope(|scope| {
            let start = |fault: &Fault| {
                let (fault, injection) = (*fault, self.injection(fault, owner));
                if injection.kind != fault.kind {
                    println!(
                        "      {:?} in place of {:?} for {}",
                        injection.kind, fault.kind, injection.member
                    );
                }
                scope.spawn(move || {
                    sleep(fault.at);
                    injection.begin()?;
                    let Some(lasts) = fault.lasts else { return Ok(()) };
                    sleep(lasts);
                    injection.end()
                })
            };
            episode.faults.iter().map(start).collect::<Vec<_>>().into_iter().try_for_each(join_thread)
        })?;
        let since_ns = boot_ns();
        sleep(episode.hold);
        if is_service_due {
            are_served(since_ns).context("clients are not served, although they could be")?;
        }
        let mut lasting: Vec<_> = episode.lasting().collect();
        lasting.sort_by_key(|fault| fault.kind == Kind::Drain);
        lasting.into_iter().try_for_each(|fault| self.injection(fault, owner).end())?;
        are_served(boot_ns()).context("clients are not served after the faults")
    }

    fn members_hit(&self, episode: &Episode, owner: &str, is_wanted: impl Fn(Kind) -> bool) -> Vec<String> {
        let faults = episode.faults.iter().filter(|fault| is_wanted(fault.kind));
        faults.map(|fault| self.injection(fault, owner).member.to_owned()).collect()
    }

    fn injection(&self, fault: &Fault, owner: &str) -> Injection<'a> {
        let zones = &self.spec.zones;
        let first = zones.iter().position(|zone| zone.member == owner).unwrap_or(0);
        let member = &zones[(first + fault.seat) % zones.len()].member;
        let kind = match fault.kind {
            kind if *member != self.long_lived.member => kind,
            Kind::VipdKilled | Kind::VipdStopped => Kind::VipdFrozen,
            Kind::HostCrashes | Kind::HostShutsDown => Kind::ZoneCutOff,
            kind => kind,
        };
        Injection { spec: self.spec, kind, member }
    }

    /// Returns the owner. Fails unless every member is in service, and every change in EC2 has taken effect.
    fn steady_owner(&self) -> anyhow::Result<String> {
        self.vipctl.json(&["in-service", "--all"])?;
        let status = Status::read(&self.vipctl.json(&["status"])?);
        ensure!(status.settled(), "{status}");
        for route in self.routes()? {
            let has_followed = route["member"] == route["effective_member"] && route["pending"] != true;
            ensure!(has_followed, "packets have not followed: {route}");
        }
        status.owner.context("nobody owns the VIP")
    }

    /// Returns true if the routing is single, and every route and Elastic IP points to the owner.
    fn owner_has_all_clients(&self) -> anyhow::Result<bool> {
        let status = self.vipctl.json(&["status"])?;
        let routes = self.routes()?;
        Ok(status["routing"] == "single" && routes.iter().all(|route| route["member"] == status["owner"]))
    }

    /// Returns the routes and the Elastic IPs from the lab's EC2.
    fn routes(&self) -> anyhow::Result<Vec<Value>> {
        let list =
            |request| anyhow::Ok(ask(&self.spec.dir, &request)?.as_array().cloned().unwrap_or_default());
        Ok([list(Request::Routes)?, list(Request::Addresses)?].concat())
    }

    fn check_calls(&mut self) -> anyhow::Result<()> {
        let calls = ask(&self.spec.dir, &Request::Calls { since_ns: self.checked_ns })?;
        for call in serde_json::from_value::<Vec<Call>>(calls)? {
            self.checked_ns = self.checked_ns.max(call.received_boot_ns + 1);
            self.fence.check(&call)?;
        }
        Ok(())
    }
}

/// Prints the clients' results. Fails if a request failed or a connection was lost although the faults were harmless.
fn check_outcomes(outcomes: &[Outcome], are_harmless: impl Fn(Address) -> bool) -> anyhow::Result<()> {
    let hurt: Vec<_> = outcomes.iter().filter(|one| one.short.failed + one.lost > 0).collect();
    if hurt.is_empty() {
        println!(
            "      none of {} requests failed",
            outcomes.iter().map(|one| one.short.requests).sum::<usize>()
        );
    }
    for Outcome { name, short, lost, .. } in &hurt {
        let (failed, requests) = (short.failed, short.requests);
        let how = if failed == 0 {
            String::new()
        } else {
            format!(" in {:.0} ms ({})", short.outage_ms, short.kinds())
        };
        println!("      {name}: {failed} of {requests} requests failed{how}, {lost} long connections lost");
    }
    match hurt.iter().find(|one| are_harmless(one.address)) {
        Some(one) => Err(anyhow!("harmless faults have hurt {}", one.name)),
        None => Ok(()),
    }
}

/// Returns true if the time of one of `members` lies within the last `period`.
fn is_recent(times: &BTreeMap<String, Instant>, members: &[String], period: Duration) -> bool {
    members.iter().filter_map(|member| times.get(member)).any(|at| at.elapsed() < period)
}

fn retry<T>(limit: Duration, attempt: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < limit => sleep(POLL_INTERVAL),
            result => return result.with_context(|| format!("after {} s", limit.as_secs())),
        }
    }
}

fn join_thread<T>(thread: std::thread::ScopedJoinHandle<'_, anyhow::Result<T>>) -> anyhow::Result<T> {
    thread.join().map_err(|_| anyhow!("a thread panicked"))?
}
