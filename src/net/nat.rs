//! Finds the TCP ports that this host's destination NAT may lead elsewhere.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::process::Command;

/// `nft` needs some tenths of a second for the rules of a container host.
const LISTING_TIMEOUT: Duration = Duration::from_secs(5);

/// The tables of legacy iptables, whose rules `nft` does not list, each with the kernel module of its NAT.
const LEGACY_TABLES: [(&str, &str); 2] = [
    ("/proc/net/ip_tables_names", "/sys/module/iptable_nat"),
    ("/proc/net/ip6_tables_names", "/sys/module/ip6table_nat"),
];

/// How `nft` prints a destination NAT, also one that iptables has added. The JSON of `nft` does not do: for such a
/// rule, older versions print only `{"xt": null}`, where their text has the target and the port.
const STATEMENTS: [&str; 6] =
    ["redirect to ", "dnat to ", "dnat ip to ", "dnat ip6 to ", "target \"dnat\"", "target \"redirect\""];

/// Returns those of `ports` that a rule may translate. That is all of them if the rules cannot be read.
pub(crate) async fn redirected(mut ports: BTreeSet<u16>) -> BTreeSet<u16> {
    if let Some(rules) = rules().await {
        ports.retain(|port| rules.lines().any(|rule| may_translate(rule, *port)));
    }
    ports
}

async fn rules() -> Option<String> {
    for (tables, module) in LEGACY_TABLES {
        if has_legacy_nat(tokio::fs::read_to_string(tables).await, Path::new(module)) {
            return None;
        }
    }
    let listing = Command::new("nft").args(["--terse", "list", "ruleset"]).kill_on_drop(true).output();
    let output = tokio::time::timeout(LISTING_TIMEOUT, listing).await.ok()?.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).to_lowercase())
}

/// Only root may list the tables. Others have to go by the kernel's module.
fn has_legacy_nat(tables: io::Result<String>, module: &Path) -> bool {
    match tables {
        Ok(names) => names.lines().any(|name| name == "nat"),
        Err(_) => module.exists(),
    }
}

/// A rule that takes its ports from a named set or a map may translate any port.
fn may_translate(rule: &str, port: u16) -> bool {
    if !STATEMENTS.iter().any(|statement| rule.contains(statement)) || rule.contains("udp dport") {
        return false;
    }
    let Some((_, rest)) = rule.split_once("dport ") else { return true };
    let list = match rest.strip_prefix('{') {
        Some(set) => set.split('}').next(),
        None => rest.split(' ').next(),
    };
    list.unwrap_or_default().split(',').any(|range| may_have(range.trim(), port))
}

fn may_have(range: &str, port: u16) -> bool {
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    first.parse().ok().zip(last.parse().ok()).is_none_or(|(first, last)| (first..=last).contains(&port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_legacy_tables_may_have_nat() {
        let denied = || Err(io::ErrorKind::PermissionDenied.into());
        let loaded = Path::new("/");
        let absent = Path::new("/sys/module/absent");
        assert!(has_legacy_nat(denied(), loaded) && !has_legacy_nat(denied(), absent));
        assert!(has_legacy_nat(Ok("filter\nnat\n".into()), absent));
        assert!(!has_legacy_nat(Ok("filter\n".into()), loaded));
    }

    #[test]
    fn only_a_rule_for_the_port_translates_it() {
        for (rule, translates) in [
            ("tcp dport 443 counter packets 0 bytes 0 redirect to :8443", true),
            ("ip daddr 192.168.77.10 tcp dport { 80, 400-500 } dnat ip to 172.17.0.2", true),
            ("meta l4proto tcp tcp dport 443 xt target \"dnat\"", true),
            ("ip daddr 192.168.77.10 dnat to 10.0.1.10", true),
            ("tcp dport @web redirect to :8443", true),
            ("tcp dport 80 dnat to 172.17.0.2:443", false),
            ("udp dport 443 redirect to :8443", false),
            ("ct status dnat accept", false),
            ("ip saddr 172.17.0.0/16 masquerade", false),
        ] {
            assert_eq!(may_translate(rule, 443), translates, "{rule}");
        }
    }
}
