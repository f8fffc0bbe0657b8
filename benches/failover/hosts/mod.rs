//! Measures what clients see when a host shuts down with notice, or a firewall closes its service port. Each event gets
//! a new lab for each system. These labs run in parallel, because they are mostly idle.

pub mod tables;

use std::path::PathBuf;
use std::process::Command;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use serde::Serialize;
use vip_lab::clock::boot_ns;
use vip_lab::control::Request;
use vip_lab::load::Report;
use vip_lab::notice::Notice;
use vip_lab::ns;
use vip_lab::spec::{Routing, VIP_PORT};

use crate::bed::{Client, MOVE_TIMEOUT, Site, Testbed, wait_until};
use crate::daemons::Daemons;
use crate::held::{self, Open};
use crate::plan::{COMPARED_SYSTEMS, Fault, Group, HELD, LONG_LAG_MS, SLOW_EC2_MS};
use crate::vipd;

/// How often the client opens a new connection.
const CONNECT_INTERVAL: Duration = Duration::from_millis(20);
/// The pause before the event, which gives the members time to probe each other's ports.
const PAUSE_BEFORE_EVENT: Duration = Duration::from_secs(3);
/// How long after the event the clients close their open connections.
const CONNECTIONS_END: Duration = Duration::from_secs(18);
/// How long the client keeps running after a port was closed.
const PORT_WATCH: Duration = Duration::from_secs(15);
/// How long the client keeps running after the host has left. This is longer than the routes' lag.
const LINGER: Duration = Duration::from_secs(8);
const SPOT_WARNING_S: u32 = 120;

/// An event on the host that serves the client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    Reboot,
    Spot,
    Termination,
    PortClosed,
    PortClosedEverywhere,
    PortClosedForOneMember,
}

impl Event {
    pub const ALL: [Self; 6] = [
        Self::Reboot,
        Self::Spot,
        Self::Termination,
        Self::PortClosed,
        Self::PortClosedEverywhere,
        Self::PortClosedForOneMember,
    ];

    /// Returns the estimated duration of one run.
    pub fn estimated_time(self) -> Duration {
        Duration::from_secs(if self == Self::Spot { 140 } else { 35 })
    }

    pub fn label(self) -> &'static str {
        match self {
            Self::Reboot => "reboot or poweroff",
            Self::Spot => "Spot notice, cut off 2 min later",
            Self::Termination => "terminated by Auto Scaling",
            Self::PortClosed => "its firewall closes the port",
            Self::PortClosedEverywhere => "the port is closed on every host",
            Self::PortClosedForOneMember => "the port is closed for one member",
        }
    }
}

/// The system under test in one of the parallel labs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Lane {
    Single,
    Zonal,
    Keepalived,
}

impl Lane {
    pub const ALL: [Self; 3] = [Self::Single, Self::Zonal, Self::Keepalived];

    pub fn label(self) -> &'static str {
        match self {
            Self::Single => "vipd, single",
            Self::Zonal => "vipd, zonal",
            Self::Keepalived => "keepalived",
        }
    }

    fn group(self) -> Group {
        let [_, tuned, _] = COMPARED_SYSTEMS;
        match self {
            Self::Single => Group::with_zone_clients(Routing::Single),
            Self::Zonal => Group::with_zone_clients(Routing::Zonal),
            Self::Keepalived => Group { system: tuned, ..Group::with_zone_clients(Routing::Single) },
        }
    }
}

/// The result of one event in one lab.
#[derive(Debug, Serialize)]
pub struct Outcome {
    event: Event,
    lane: Lane,
    requests: usize,
    failed: usize,
    /// How long new connections failed. `None` if they were still failing at the end of the run.
    outage_ms: Option<f64>,
    held: usize,
    held_lost: usize,
    route_changes: usize,
}

impl Outcome {
    /// Returns the text for the progress line.
    pub fn summary(&self) -> String {
        let Self { event, lane, requests, failed, held_lost, .. } = self;
        format!(
            "{}, {}: {failed} of {requests} failed, {held_lost} connections lost",
            event.label(),
            lane.label()
        )
    }
}

/// The names and directories of the labs.
pub fn labs(site: &Site) -> [(String, PathBuf); 3] {
    Lane::ALL.map(|lane| site.numbered(lane as u8)).map(|site| (site.name, site.dir))
}

/// Measures `event` with every system.
pub fn measure(site: &Site, event: Event) -> [anyhow::Result<Outcome>; 3] {
    scope(|scope| {
        let threads =
            Lane::ALL.map(|lane| scope.spawn(move || measure_in(&site.numbered(lane as u8), event, lane)));
        threads.map(|thread| thread.join().map_err(|_| anyhow!("a lab's thread panicked"))?)
    })
}

fn measure_in(site: &Site, event: Event, lane: Lane) -> anyhow::Result<Outcome> {
    let group = lane.group();
    let bed = Testbed::up(site, &group)?;
    let mut daemons = crate::start(&bed, &group)?;
    let host = if lane == Lane::Zonal { vipd::wait_until_steady(&bed)? } else { daemons.ready(&bed)? };
    let zone_client = bed.spec.zone_clients.iter().find(|client| client.member == host);
    let client_host = &zone_client.ok_or_else(|| anyhow!("the zone of {host} has no client"))?.name;
    Client::start_on(&bed, client_host, &host)?.end()?;
    bed.slow_down(SLOW_EC2_MS, LONG_LAG_MS)?;
    sleep(PAUSE_BEFORE_EVENT);

    let is_held = !matches!(event, Event::PortClosed | Event::PortClosedEverywhere);
    let open = is_held.then(|| Open::on(&bed, client_host, HELD)).transpose()?;
    let client = Client::spawn(&bed, client_host, CONNECT_INTERVAL)?;
    wait_until("the client's first answers", MOVE_TIMEOUT, || Ok(client.is_answered()))?;
    let since_ns = boot_ns();
    let seen = scope(|scope| {
        let ending = scope.spawn(|| {
            sleep(CONNECTIONS_END);
            open.map(Open::end).transpose()
        });
        Scene { bed: &bed, daemons: daemons.as_mut(), host: &host, lane }.play(event)?;
        ending.join().map_err(|_| anyhow!("a client panicked"))?
    })?;
    let load = client.load.clone();
    let samples = client.end()?;
    let report = Report::new(&load, &samples);
    let is_served = samples.last().is_some_and(|sample| sample.result.is_ok());
    let calls = bed.calls(since_ns)?;
    Ok(Outcome {
        event,
        lane,
        requests: report.requests,
        failed: report.failed,
        outage_ms: is_served.then(|| report.outages.iter().fold(0.0, |sum, outage| sum + outage.ms)),
        held: seen.as_ref().map_or(0, |seen| seen.opened),
        held_lost: seen.as_ref().map_or(0, held::lost),
        route_changes: calls.iter().filter(|call| call.action == "ReplaceRoute" && !call.dry_run).count(),
    })
}

struct Scene<'a> {
    bed: &'a Testbed,
    daemons: &'a mut dyn Daemons,
    host: &'a str,
    lane: Lane,
}

impl Scene<'_> {
    fn play(mut self, event: Event) -> anyhow::Result<()> {
        let (began, members) = (Instant::now(), self.bed.members());
        match event {
            Event::Reboot => self.shut_down()?,
            Event::Spot => {
                self.announce(Notice::Spot)?;
                sleep(Duration::from_secs(SPOT_WARNING_S.into()));
                self.bed.cut(self.host)?;
            }
            // keepalived has no termination hook, so its host shuts down at once.
            Event::Termination if self.lane == Lane::Keepalived => self.shut_down()?,
            Event::Termination => {
                self.announce(Notice::Termination)?;
                vipd::vipctl_on(self.bed, self.host, &["await-termination"])?;
                self.shut_down()?;
            }
            Event::PortClosed => self.close_port(self.host, "")?,
            Event::PortClosedEverywhere => {
                members.iter().try_for_each(|member| self.close_port(member, ""))?
            }
            Event::PortClosedForOneMember => {
                let other = self.bed.spec.zones.iter().find(|zone| zone.member != self.host);
                let other = other.ok_or_else(|| anyhow!("the lab has one member"))?;
                self.close_port(self.host, &format!("ip saddr {}", other.ip))?;
            }
        }
        sleep(PORT_WATCH.saturating_sub(began.elapsed()).max(LINGER));
        Ok(())
    }

    fn announce(&self, notice: Notice) -> anyhow::Result<()> {
        self.bed.ask(&Request::Notice { member: self.host.into(), notice, in_s: SPOT_WARNING_S }).map(drop)
    }

    /// Shuts the host down: stops the daemon first, then kills HAProxy and cuts the network.
    fn shut_down(&mut self) -> anyhow::Result<()> {
        if self.lane != Lane::Keepalived {
            return self.bed.ask(&Request::ShutDown { member: self.host.into() }).map(drop);
        }
        self.daemons.inject(self.bed, Fault::Sigterm, self.host)?;
        self.bed.haproxy(self.host, Request::Kill)?;
        self.bed.cut(self.host)
    }

    /// Drops the packets for the service port that arrive from outside and match `filter`.
    fn close_port(&self, member: &str, filter: &str) -> anyhow::Result<()> {
        let rule = format!("iifname eth0 {filter} tcp dport {VIP_PORT} drop");
        let table =
            format!("table inet host {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}");
        let status = ns::within(&self.bed.spec.namespace(member)?, || {
            Ok(Command::new("nft").arg(&table).status()?)
        })?;
        ensure!(status.success(), "nft refuses the firewall of {member}");
        Ok(())
    }
}
