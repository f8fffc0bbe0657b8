//! Decides which changed settings take effect on a reload, and which need a restart.

use std::sync::Arc;

use super::{AwsConfig, Config, MemberDescription, TlsConfig, VipConfig};
use vipd_model::QuorumLossPolicy;

/// The active configuration, and a record of any changes in the file that could not be applied.
#[derive(Clone, Debug)]
pub struct ActiveConfig {
    pub config: Arc<Config>,
    /// The error from the last reload, if it failed. In that case `config` is still the previous configuration.
    pub refused: Option<String>,
    /// Keys whose new value takes effect only after a restart. `config` has the old value.
    pub restart: Vec<&'static str>,
    /// The error that would prevent vipd from restarting with the files currently on disk, if any.
    pub start_problem: Option<String>,
}

impl ActiveConfig {
    pub fn new(config: Arc<Config>) -> Self {
        Self { config, refused: None, restart: Vec::new(), start_problem: None }
    }

    /// Records that the newest file was refused. The configuration stays unchanged.
    pub fn refuse(&self, why: String) -> Self {
        Self { refused: Some(why), ..self.clone() }
    }

    /// Applies the settings that a running member can change, and lists the other keys that have changed.
    pub fn reload(&self, newer: Config) -> Self {
        let (config, restart) = merge(&self.config, newer);
        Self { config: Arc::new(config), refused: None, restart, start_problem: self.start_problem.clone() }
    }
}

impl Config {
    /// Returns true if a member that restarts with `newer` could go on serving all clients that it has now.
    pub fn is_continued_by(&self, newer: &Self) -> bool {
        self.vip.addresses.iter().all(|vip| newer.vip.addresses.contains(vip))
            && self.vip.elastic_ips.iter().all(|ip| newer.vip.elastic_ips.contains(ip))
            && self.aws.eni == newer.aws.eni
            && self.is_witness() == newer.is_witness()
            && newer.policy.on_quorum_loss == QuorumLossPolicy::Hold
    }
}

/// Returns the configuration after a reload, and the changed keys that need a restart. `newer` is destructured without
/// `..`, so adding a field to `Config` is a compile error until this function handles it.
fn merge(old: &Config, newer: Config) -> (Config, Vec<&'static str>) {
    let mut restart = Vec::new();
    let mut kept = |key: &'static str, same: bool| {
        if !same {
            restart.push(key);
        }
    };
    let Config {
        cluster,
        member,
        data_dir,
        peer_listen,
        admin_listen,
        admin_socket,
        admin_group,
        members,
        vip: VipConfig { addresses, elastic_ips, routing, interface, lifetime_s },
        aws,
        timing,
        health,
        policy,
        relay_limit,
        tls: TlsConfig { ca, cert, key, crl, insecure },
        metrics_listen,
        log,
        is_set_up_by_init,
    } = newer;
    kept("cluster", cluster == old.cluster);
    kept("member", member == old.member);
    kept("data_dir", data_dir == old.data_dir);
    kept("peer.listen", peer_listen == old.peer_listen);
    kept("admin.listen", admin_listen == old.admin_listen);
    kept("admin.socket", admin_socket == old.admin_socket);
    kept("admin.group", admin_group == old.admin_group);
    let own = members.iter().find(|m| m.name == old.member);
    let is_own_same = own.is_some_and(|own| without_display(own) == without_display(&old.own()));
    kept("members", is_own_same);
    kept("vip.addresses", addresses == old.vip.addresses);
    kept("vip.elastic_ips", elastic_ips == old.vip.elastic_ips);
    kept("vip.interface", interface == old.vip.interface);
    kept("vip.lifetime_s", lifetime_s == old.vip.lifetime_s);
    kept("raft", timing == old.timing);
    kept("relay.limit_s", relay_limit == old.relay_limit);
    // A reload rereads the TLS files, but changing their paths needs a restart.
    kept("tls.ca", ca == old.tls.ca);
    kept("tls.cert", cert == old.tls.cert);
    kept("tls.key", key == old.tls.key);
    kept("tls.crl", crl == old.tls.crl);
    kept("tls.insecure", insecure == old.tls.insecure);
    kept("metrics.listen", metrics_listen == old.metrics_listen);
    let config = Config {
        // The running cluster has its own record of the members, so the file's entries for other members matter only at
        // the next start.
        members: if is_own_same { members } else { displayed(&old.members, &members) },
        vip: VipConfig { routing, ..old.vip.clone() },
        aws: merge_aws(&old.aws, aws, &mut kept),
        health,
        policy,
        log,
        is_set_up_by_init,
        ..old.clone()
    };
    (config, restart)
}

/// Merges `[aws]`. Changing the region, credentials, endpoint or timeouts needs a restart, because the pool of warm
/// connections depends on them. Changing the ENI also needs a restart, because existing claims name it as their target.
fn merge_aws(old: &AwsConfig, newer: AwsConfig, kept: &mut impl FnMut(&'static str, bool)) -> AwsConfig {
    let AwsConfig {
        region,
        route_tables,
        route_table_tag,
        table_zones,
        eni,
        private_ips,
        endpoint_url,
        assume_role_arn,
        assume_role_external_id,
        use_proxy,
        create_missing,
        read_notices,
        source_dest_check,
        attempt_timeout,
        reconcile,
        warm_connections,
    } = newer;
    kept("aws.region", region == old.region);
    kept("aws.eni", eni == old.eni);
    kept("aws.endpoint_url", endpoint_url == old.endpoint_url);
    kept("aws.assume_role_arn", assume_role_arn == old.assume_role_arn);
    kept("aws.assume_role_external_id", assume_role_external_id == old.assume_role_external_id);
    kept("aws.use_proxy", use_proxy == old.use_proxy);
    kept("aws.attempt_timeout_ms", attempt_timeout == old.attempt_timeout);
    AwsConfig {
        route_tables,
        route_table_tag,
        table_zones,
        private_ips,
        create_missing,
        read_notices,
        source_dest_check,
        reconcile,
        warm_connections,
        ..old.clone()
    }
}

/// Returns `member` without its zone and admin address. A reload may change both.
fn without_display(member: &MemberDescription) -> MemberDescription {
    MemberDescription { admin: None, zone: None, ..member.clone() }
}

fn displayed(old: &[MemberDescription], newer: &[MemberDescription]) -> Vec<MemberDescription> {
    let mut members = old.to_vec();
    for member in &mut members {
        if let Some(new) = newer.iter().find(|m| m.name == member.name) {
            member.admin.clone_from(&new.admin);
            member.zone.clone_from(&new.zone);
        }
    }
    members
}
