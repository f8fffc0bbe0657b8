//! What a member shows of itself: its report to the other members, the answers to health checks, and the gauges.

use std::time::Duration;

use super::Driver;
use crate::clock;
use crate::decide::Role;
use crate::model::{DiskProblem, Routing};
use crate::net::Interface;
use crate::rpc::http::Readiness;
use crate::rpc::status::clients::Clients;
use crate::rpc::status::relay::{forwarding, has_relay, targets};
use crate::tls::Lifetime;
use crate::vpc::Cloud;

impl<C: Cloud, N: Interface> Driver<C, N> {
    /// Updates the report to the other members, the answers to health checks, and the gauges.
    pub(super) fn publish(&self) {
        self.adapters.group.reports().set(self.view().me());
        let d = &self.engine;
        let has_leader = self.view().has_quorum();
        let owns = d.owns(clock::now());
        let readiness = Readiness {
            ready: has_leader,
            owner: owns,
            server: d.is_server(),
            not_in_service: self.view().not_in_service(),
        };
        self.readiness.send_if_modified(|old| {
            let is_new = *old != readiness;
            *old = readiness;
            is_new
        });
        let m = &self.adapters.metrics;
        m.term.set(i64::try_from(d.raft().term.0).unwrap_or(i64::MAX));
        m.is_leader.set(i64::from(d.raft().role == Role::Leader));
        m.is_owner.set(i64::from(owns));
        m.is_server.set(i64::from(d.is_server()));
        m.is_zonal.set(i64::from(d.routing() == Routing::Zonal));
        m.lifelines.set(i64::try_from(self.adapters.group.lifelines()).unwrap_or(i64::MAX));
        m.has_leader.set(i64::from(has_leader));
        m.serving(!d.health().is_unhealthy(), !d.health().is_unknown(), d.ineligible().is_none());
        m.haproxy_busy.set(i64::from(d.checkup().busy.is_some()));
        m.proxies_down.set(d.checkup().proxies_down.as_ref().map_or(0, |down| down.count.into()));
        m.is_witness.set(i64::from(self.adapters.config.config.is_witness()));
        m.paused.set(i64::from(d.ledger().paused.is_some()));
        m.config_refused.set(i64::from(self.adapters.config.refused.is_some()));
        m.cannot_restart.set(i64::from(self.adapters.config.start_problem.is_some()));
        let left = d.open_permit().map_or(Duration::ZERO, |p| p.deadline().since(clock::now()));
        m.lease_remaining.set(left.as_secs_f64());
        m.lease_lowest.set(self.lease_low.lowest().unwrap_or_default().as_secs_f64());
        let stamp = self.stamp();
        self.adapters.stamp.send_if_modified(|old| std::mem::replace(old, stamp) != stamp);
    }

    /// Updates the gauges by member and by route once a second, because they need the whole status.
    pub(super) fn publish_status(&mut self) {
        let now = clock::now();
        if now.since(self.status_published) < Duration::from_secs(1) {
            return;
        }
        self.status_published = now;
        self.log_waiting_move(now);
        self.measure_move();
        self.publish_certificates();
        let status = self.view().status();
        self.log_silence(&status.members);
        // No scrape can come in between: the same thread serves /metrics, and nothing is awaited here.
        self.adapters.metrics.clear_status();
        if let Some(are_served) = Clients::of(&status).are_served() {
            self.adapters.metrics.clients_served(are_served);
        }
        self.publish_disk();
        for member in &status.members {
            self.adapters.metrics.peer_lag(&member.name, member.lag);
            if let Some(relay) = member.relay.as_ref().filter(|_| self.engine.is_owner()) {
                let left = relay.ends_in_s.unwrap_or_default();
                self.adapters.metrics.relayed(&member.name, relay.connections, left);
                self.adapters.metrics.traffic(&member.name, relay.has_traffic, forwarding(member).is_some());
                if let Some(ms) = relay.route_lag_ms {
                    self.adapters.metrics.route_lag(&member.name, Duration::from_millis(ms));
                }
            }
        }
        if has_relay(&status.members, status.owner.as_deref()) {
            for (member, why) in targets(&status.members) {
                self.adapters.metrics.move_resets(&member.name, !why.is_empty());
            }
        }
        let learners = status.members.iter().filter_map(|member| member.learner_for_s);
        let longest = learners.max().unwrap_or_default();
        self.adapters.metrics.learner_for.set(i64::try_from(longest).unwrap_or(i64::MAX));
        for vip in &status.vips {
            for route in &vip.routes {
                self.adapters.metrics.route_in_sync(&vip.address, &route.route_table, route.in_sync);
                if let Some(member) = route.member.as_ref().filter(|_| self.engine.is_owner()) {
                    let zone = route.zone.as_deref().unwrap_or_default();
                    self.adapters.metrics.route_server(&route.route_table, zone, member);
                    if route.zone.is_some() {
                        self.adapters.metrics.served_abroad(
                            &route.route_table,
                            zone,
                            route.crosses_zones.is_some(),
                        );
                    }
                }
            }
        }
    }

    #[allow(clippy::cast_precision_loss, reason = "a certificate is valid for less than 2^52 seconds")]
    fn publish_certificates(&self) {
        let Some(credentials) = &self.adapters.credentials else { return };
        let seconds = |of: Lifetime| (of.seconds() as f64, of.seconds_left(clock::wall()) as f64);
        let (whole, left) = seconds(credentials.lifetime());
        self.adapters.metrics.certificate(whole, left);
        if let Some((whole, left)) = credentials.ca_lifetime().map(seconds) {
            self.adapters.metrics.ca(whole, left);
        }
    }

    fn publish_disk(&self) {
        let (disk, metrics) = (self.engine.disk(), &self.adapters.metrics);
        metrics.disk_sync.set(disk.sync.as_secs_f64());
        if let Some(free) = disk.free_bytes {
            metrics.disk_free(free);
        }
        let problem = disk.problem();
        metrics.disk_problem("slow", matches!(problem, Some(DiskProblem::Slow(_))));
        metrics.disk_problem("full", matches!(problem, Some(DiskProblem::Full(_))));
        metrics.disk_problem("stalled", matches!(problem, Some(DiskProblem::Stalled(_))));
    }
}
