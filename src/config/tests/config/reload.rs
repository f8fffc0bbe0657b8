//! Which changes a reload applies, and which ones it reports as needing a restart.

use std::collections::BTreeSet;
use std::sync::Arc;

use vipd_config::{ActiveConfig, QuorumLossPolicy};

use super::*;

fn in_force(text: &str) -> ActiveConfig {
    ActiveConfig::new(Arc::new(parse(text).unwrap_or_else(|e| panic!("{}", shown(&e)))))
}

fn reloaded(change: impl FnOnce(String) -> String) -> ActiveConfig {
    let before = CONTRACT.replace("insecure = false", "insecure = true");
    let after = change(before.clone());
    reloaded_from(&before, &after)
}

fn reloaded_from(before: &str, after: &str) -> ActiveConfig {
    assert_ne!(before, after, "nothing was changed");
    in_force(before).reload(parse(after).unwrap_or_else(|e| panic!("{}", shown(&e))))
}

#[test]
fn reloadable_keys_need_no_restart() {
    let now = reloaded(|text| {
        text.replace("\"rtb-0b\"]", "\"rtb-0c\"]")
            .replace("vipd:cluster=edge", "vipd:cluster=core")
            .replace("create_missing     = false", "create_missing = true")
            .replace("reconcile_s        = 10", "reconcile_s = 20")
            .replace("warm_connections   = 8", "warm_connections = 4")
            .replace("fall = 2", "fall = 5")
            .replace("on_quorum_loss = \"hold\"", "on_quorum_loss = \"release\"")
            .replace("failback       = false", "failback = true")
            .replace("zone     = \"eu-west-1a\"", "zone = \"eu-west-1b\"")
            + "\n[log]\nfilter = \"debug\"\n"
    });
    assert_eq!(now.restart, [""; 0]);
    let c = &now.config;
    assert_eq!(c.aws.route_tables[1].as_str(), "rtb-0c");
    assert_eq!(c.aws.route_table_tag.as_ref().map(|t| t.1.as_str()), Some("core"));
    assert_eq!((c.aws.create_missing, c.aws.reconcile.as_secs(), c.aws.warm_connections), (true, 20, 4));
    assert_eq!(
        (c.health.fall, c.policy.on_quorum_loss, c.policy.failback),
        (5, QuorumLossPolicy::Release, true)
    );
    assert_eq!((c.members[0].zone.as_deref(), c.log.as_deref()), (Some("eu-west-1b"), Some("debug")));
}

#[test]
fn restart_only_keys_are_reported_not_applied() {
    let dir = tempfile::tempdir().unwrap();
    let files = |ends: &[&str]| ends.iter().for_each(|end| fs::write(dir.path().join(end), "-----").unwrap());
    let with_files = tls_files(dir.path(), 0o600);
    files(&["new-ca.pem", "new-az-a.pem", "new.crl"]);
    fs::copy(dir.path().join("az-a.key"), dir.path().join("new-az-a.key")).unwrap();
    let crl = format!("crl = \"{}\"", dir.path().join("new.crl").display());
    let another = "[[members]]\nname = \"az-b\"\npeer = \"10.0.2.10:7400\"\n\n[vip]\n";
    let before = with_files.replacen("[vip]\n", another, 1);
    let rows = [
        ("member", "member   = \"az-a\"", "member = \"az-b\""),
        ("admin.group", "[admin]\n", "[admin]\ngroup = \"vipd-ops\"\n"),
        ("tls.ca", "/ca.pem", "/new-ca.pem"),
        ("tls.cert", "/az-a.pem", "/new-az-a.pem"),
        ("tls.key", "/az-a.key", "/new-az-a.key"),
        ("tls.crl", "insecure = false", &crl),
        ("cluster", "cluster  = \"edge\"", "cluster = \"core\""),
        ("data_dir", "/var/lib/vipd", "/var/lib/other"),
        ("peer.listen", "listen = \"10.0.1.10:7400\"", "listen = \"10.0.1.10:7500\""),
        ("admin.listen", "listen = \"10.0.1.10:7401\"", "listen = \"10.0.1.10:7501\""),
        ("admin.socket", "/run/vipd/admin.sock", "/run/vipd/other.sock"),
        ("members", "priority = 100", "priority = 200"),
        ("vip.addresses", "192.168.77.10/32", "192.168.77.11/32"),
        ("vip.elastic_ips", "lifetime_s = 0", "lifetime_s = 0\nelastic_ips = [\"eipalloc-0a\"]"),
        ("vip.interface", "interface  = \"lo\"", "interface = \"eth1\""),
        ("vip.lifetime_s", "lifetime_s = 0", "lifetime_s = 9"),
        ("relay.limit_s", "limit_s = 600", "limit_s = 0"),
        ("aws.region", "region             = \"eu-west-1\"", "region = \"eu-west-2\""),
        ("aws.eni", "eni-0a", "eni-0b"),
        ("aws.endpoint_url", "10.0.0.2:5000", "10.0.0.2:5001"),
        ("aws.assume_role_arn", "role/routes", "role/others"),
        ("aws.assume_role_external_id", "\"vipd-edge\"", "\"vipd-core\""),
        ("aws.use_proxy", "use_proxy          = true", "use_proxy = false"),
        ("aws.attempt_timeout_ms", "attempt_timeout_ms = 1000", "attempt_timeout_ms = 900"),
        ("raft", "heartbeat_ms = 30", "heartbeat_ms = 31"),
        ("metrics.listen", "127.0.0.1:9407", "127.0.0.1:9408"),
    ];
    let old_config = format!("{:?}", in_force(&before).config);
    for (key, from, to) in rows {
        let now = reloaded_from(&before, &before.replacen(from, to, 1));
        assert_eq!(now.restart, [key]);
        assert_eq!(format!("{:?}", now.config), old_config, "{key}");
    }
    // `insecure = true` drops the TLS files, so their keys count as changed too.
    let now = reloaded_from(&before, &before.replace("insecure = false", "insecure = true"));
    assert_eq!(now.restart, ["tls.ca", "tls.cert", "tls.key", "tls.insecure"]);
    assert_eq!(format!("{:?}", now.config), old_config);

    let keys_in_source = include_str!("../../reload.rs").split("kept(\"").skip(1);
    let keys_in_source: BTreeSet<&str> = keys_in_source.filter_map(|rest| rest.split('"').next()).collect();
    let seen: BTreeSet<&str> = rows.iter().map(|(key, ..)| *key).chain(["tls.insecure"]).collect();
    assert_eq!(seen, keys_in_source, "every key that needs a restart must have a row");
}

#[test]
fn listing_another_member_needs_no_restart() {
    let another = "[[members]]\nname = \"az-x\"\npeer = \"10.0.8.10:7400\"\n\n[vip]";
    let longer = LEAST.replacen("[vip]", another, 1);
    for (before, after, is_listed) in [(LEAST, longer.as_str(), true), (&longer, LEAST, false)] {
        let now = reloaded_from(before, after);
        assert_eq!(now.restart, [""; 0]);
        assert_eq!(now.config.members.iter().any(|m| m.name.as_str() == "az-x"), is_listed);
    }
}

#[test]
fn a_refused_reload_keeps_the_old_configuration() {
    let before = in_force(LEAST);
    let refused = before.refuse("line 3".to_owned());
    assert_eq!(refused.refused.as_deref(), Some("line 3"));
    assert!(Arc::ptr_eq(&before.config, &refused.config));
    let good = refused.reload(parse(LEAST).unwrap_or_else(|e| panic!("{}", shown(&e))));
    assert_eq!((good.refused, good.restart), (None, vec![]));
}
