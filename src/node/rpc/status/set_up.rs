//! Completes the engine's report with what only the node knows: the member's file, its certificate, its place in the
//! cluster and the figures of its service. No decision reads these fields, so they stay text.

use super::View;
use crate::report::{self, texts};
use vipd_api::config_drift::health_settings;
use vipd_api::proto;
use vipd_api::words::MemberRole;
use vipd_config::Config;
use vipd_engine::decide::Role;
use vipd_model::{Name, millis};
use vipd_runtime::clock;
use vipd_transport::tls::Credentials;

impl View<'_> {
    /// The message that this member sends about itself.
    pub fn me(&self) -> proto::Member {
        let config = self.config;
        let raft = self.engine.raft();
        let certificate = self.credentials.map(Credentials::lifetime);
        let table_zones = (config.aws.table_zones.iter())
            .map(|(table, zone)| format!("{table} = {}", zone.as_ref().map_or("none", Name::as_str)));
        let mut own = self.engine.report(self.now);
        own.peer.quarantined = self.quarantined;
        let me = proto::Member {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            role: self.role().into(),
            voter: raft.is_voter(&config.member) && raft.removed.is_none(),
            drained: self.is_drained(&config.member),
            reachable: true,
            not_in_service: Some(self.not_in_service().unwrap_or_default()),
            ledger_problem: self.ledger_problem.clone().unwrap_or_default(),
            blockers: self.blockers.borrow().clone(),
            haproxy_cfg: self.haproxy_cfg.borrow().clone(),
            second_hosts: self.second_hosts(),
            unresolved: texts(&self.unresolved),

            config_refused: self.refused.unwrap_or_default().to_owned(),
            restart_for: texts(self.restart),
            configured_vips: texts(&config.vip.addresses),
            configured_tables: self.configured_tables(),
            configured_table_zones: table_zones.collect(),
            configured_health: health_settings(config),
            vip_interface: config.vip.interface.clone(),
            timings: timings(config),
            lease_ms: millis(config.timing.lease()),
            failback: Some(config.policy.failback),
            min_hold_s: Some(config.policy.min_hold.as_secs()),
            on_quorum_loss: config.policy.on_quorum_loss.to_string(),

            certificate_expires: certificate.map(|of| of.until.rfc3339()),
            certificate_days: certificate.map(|of| of.seconds_left(clock::wall()).div_euclid(86_400)),
            certificate_from: certificate.map(|of| of.from.rfc3339()),
            certificate_serial: self.credentials.map_or_default(Credentials::serial),
            trusted_cas: self.credentials.map_or_default(Credentials::trusted_cas),
            revocation_digest: self.credentials.map_or_default(Credentials::lists_digest),
            unverified_list: self.unverified_list(),
            too_many_lists: self.credentials.is_some_and(Credentials::keeps_too_many_lists),
            ..report::write(&own)
        };
        match &*self.counts.borrow() {
            Some(counts) => report::with_counts(me, counts),
            None => me,
        }
    }

    fn role(&self) -> MemberRole {
        let raft = self.engine.raft();
        match raft.role {
            _ if raft.removed.is_some() => MemberRole::Removed,
            Role::Leader => MemberRole::Leader,
            Role::Candidate => MemberRole::Candidate,
            Role::Follower if raft.is_voter(&self.config.member) => MemberRole::Follower,
            Role::Follower | Role::Learner => MemberRole::Learner,
        }
    }

    pub(super) fn configured_tables(&self) -> Vec<String> {
        let aws = &self.config.aws;
        let tag = aws.route_table_tag.iter().map(|(key, value)| format!("tag {key}={value}"));
        aws.route_tables.iter().map(ToString::to_string).chain(tag).collect()
    }
}

fn timings(config: &Config) -> String {
    let t = &config.timing;
    let [heartbeat, least, most] = [t.heartbeat, t.election_min, t.election_max].map(millis);
    format!("heartbeat {heartbeat} ms, election {least} to {most} ms")
}
