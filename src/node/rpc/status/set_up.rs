//! Completes the engine's report with what only the node knows: the member's file, its certificate, its place in the
//! cluster and the figures of its service. No decision reads these fields, so they stay text.

use super::StatusInputs;
use crate::report::{self, to_strings};
use vipd_api::config_drift::health_settings;
use vipd_api::proto;
use vipd_api::words::MemberRole;
use vipd_config::Config;
use vipd_engine::decide::RaftRole;
use vipd_model::{Name, millis};
use vipd_runtime::clock;
use vipd_transport::tls::TlsCredentials;

const INSTANCE_TYPE_MAX: usize = 32;

impl StatusInputs<'_> {
    /// The message that this member sends about itself.
    pub fn own_report(&self) -> proto::Member {
        let config = self.config;
        let raft = self.engine.raft();
        let certificate = self.credentials.map(TlsCredentials::lifetime);
        let table_zones = (config.aws.table_zones.iter())
            .map(|(table, zone)| format!("{table} = {}", zone.as_ref().map_or("none", Name::as_str)));
        let mut own = self.engine.report(self.now);
        own.peer.is_quarantined = self.is_quarantined;
        let me = proto::Member {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            role: self.role().into(),
            voter: raft.is_voter(&config.member) && raft.removal_index.is_none(),
            drained: self.is_drained(&config.member),
            reachable: true,
            not_in_service: Some(self.not_in_service().unwrap_or_default()),
            ledger_problem: self.ledger_problem.clone().unwrap_or_default(),
            blockers: self.blockers.borrow().clone(),
            haproxy_cfg: self.haproxy_cfg.borrow().clone(),
            instance_type: self
                .local_host
                .instance_type
                .as_ref()
                .map_or_default(|name| vipd_model::cut(name, INSTANCE_TYPE_MAX)),
            second_hosts: self.second_hosts(),
            unresolved: to_strings(&self.unresolved_names),

            config_refused: self.config_error.unwrap_or_default().to_owned(),
            restart_for: to_strings(self.keys_needing_restart),
            configured_vips: to_strings(&config.vip.addresses),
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
            certificate_serial: self.credentials.map_or_default(TlsCredentials::serial),
            trusted_cas: self.credentials.map_or_default(TlsCredentials::trusted_cas),
            revocation_digest: self.credentials.map_or_default(TlsCredentials::lists_digest),
            unverified_list: self.unverified_list(),
            too_many_lists: self.credentials.is_some_and(TlsCredentials::keeps_too_many_lists),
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
            _ if raft.removal_index.is_some() => MemberRole::Removed,
            RaftRole::Leader => MemberRole::Leader,
            RaftRole::Candidate => MemberRole::Candidate,
            RaftRole::Follower if raft.is_voter(&self.config.member) => MemberRole::Follower,
            RaftRole::Follower | RaftRole::Learner => MemberRole::Learner,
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
