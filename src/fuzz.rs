//! One function for each fuzz target of `tests/fuzz/`. Ordinary tests call them too, with every input of
//! `tests/fuzz/corpus/`. No shipped program contains this module.
//!
//! A target takes bytes as they would come from outside. It panics wherever vipd would panic. It also panics if vipd
//! accepts a value that it then cannot pass on.

use vipd_config::Config;
use vipd_config::bundle::{self, InstallBundle};
use vipd_engine::ledger::Ledger;
use vipd_health as health;
use vipd_net as net;
use vipd_node::rpc;
use vipd_raft as raft;
use vipd_transport::tls::CertificateIdentity;
use vipd_vpc as vpc;

/// A target's name, as in `tests/fuzz/fuzz_targets/`, and its function.
pub type Target = (&'static str, fn(&[u8]));

pub const TARGETS: &[Target] = &[
    ("peer", peer),
    ("operator", operator),
    ("log", log),
    ("snapshot", snapshot),
    ("stored", stored),
    ("config", config),
    ("bundle", bundle),
    ("haproxy", haproxy),
    ("haproxy_cfg", haproxy_cfg),
    ("netlink", netlink),
    ("certificate", certificate),
    ("ec2", ec2),
];

/// Fuzzes a message from another member. The first byte selects the kind, and the rest is its protobuf.
pub fn peer(data: &[u8]) {
    match raft::fuzz::peer(data) {
        Some(raft::fuzz::Said::Report(member)) => drop(vipd_api::report::read_health(&member)),
        Some(raft::fuzz::Said::Forward(verb)) => rpc::admin_handler::fuzz::verb(&verb),
        None => {}
    }
}

/// Fuzzes an operator's request. The input has the same form as for [`peer`].
pub fn operator(data: &[u8]) {
    rpc::admin_handler::fuzz::operator(data);
}

/// Fuzzes an append, and applies its entries to a ledger.
pub fn log(data: &[u8]) {
    format_moves(&raft::fuzz::log(data));
}

/// Fuzzes a snapshot, both as a leader sends it and as the store keeps it.
pub fn snapshot(data: &[u8]) {
    format_moves(&raft::fuzz::snapshot(data));
}

/// Fuzzes the data that the store reads: records, the head and the mark. The input is tried both with its own checksum
/// and with a correct one.
pub fn stored(data: &[u8]) {
    raft::store::fuzz::stored(data);
}

/// Fuzzes the parser of `vipd.toml`.
pub fn config(data: &[u8]) {
    match Config::parse(data, "vipd.toml", None) {
        Ok(config) => {
            assert!(!config.timeline().to_string().is_empty());
            drop(config.warnings());
        }
        Err(error) => {
            let line = error.to_string();
            assert!(!line.is_empty());
            drop(format!("{:?}", miette::Report::new(error)));
        }
    }
}

/// Fuzzes a bundle from `vipctl init`. The input is tried both unchanged and with a correct checksum. An accepted
/// bundle must yield a configuration that has only the bundle's values.
pub fn bundle(data: &[u8]) {
    let sealed = bundle::seal(&String::from_utf8_lossy(data));
    for read in [data, sealed.as_bytes()].into_iter().filter_map(|bytes| InstallBundle::read(bytes).ok()) {
        assert!(
            read.write()
                .is_ok_and(|text| InstallBundle::read(text.as_bytes()).is_ok_and(|again| again == read))
        );
        let InstallBundle { blueprint, member, .. } = &read;
        let has_more_keys =
            !blueprint.settings.is_empty() || blueprint.hosts.iter().any(|host| !host.only.is_empty());
        assert!(blueprint.check(member).is_ok_and(|config| {
            let values = (config.member, config.members.len(), config.vip.addresses.len());
            values == (member.clone(), blueprint.hosts.len(), blueprint.vips.len())
                && (has_more_keys || config.health.checks.is_empty())
        }));
    }
}

/// Fuzzes a response from HAProxy's runtime socket.
pub fn haproxy(data: &[u8]) {
    health::fuzz::haproxy(data);
}

/// Fuzzes the parser of `haproxy.cfg`, and what is derived from its sections.
pub fn haproxy_cfg(data: &[u8]) {
    let config = vipd_haproxy_cfg::ParsedHaproxyCfg::parse("haproxy.cfg", &String::from_utf8_lossy(data));
    assert!(config.services().all(|frontend| !frontend.binds.is_empty()));
    assert!(config.check_intervals().failure.keys().all(|name| config.backend(name).is_some()));
}

/// Fuzzes a netlink response from the kernel.
pub fn netlink(data: &[u8]) {
    net::fuzz::netlink(data);
}

/// Fuzzes the parser of identities. The input is tried both as a certificate and as a bare URI.
pub fn certificate(data: &[u8]) {
    let text = std::str::from_utf8(data).unwrap_or_default();
    for identity in [CertificateIdentity::of_certificate(data), text.parse()].into_iter().flatten() {
        assert_eq!(identity.to_string().parse(), Ok(identity));
    }
}

/// Fuzzes a response from EC2.
pub fn ec2(data: &[u8]) {
    vpc::fuzz::ec2(data);
}

/// Checks that every past move can be shown.
fn format_moves(ledger: &Ledger) {
    for each in &ledger.moves {
        drop(rpc::status::move_to_proto(each));
    }
}

#[cfg(test)]
mod tests;
