//! Finds the TCP ports that this host's destination NAT may lead elsewhere.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::process::Command;

/// `nft` needs some tenths of a second for the rules of a container host.
const LISTING_TIMEOUT: Duration = Duration::from_secs(5);

/// The tables of legacy iptables, whose rules `nft` does not list.
const LEGACY_TABLES: [&str; 2] = ["/proc/net/ip_tables_names", "/proc/net/ip6_tables_names"];

/// How `nft` prints a destination NAT, also one that iptables has added.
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
    for path in LEGACY_TABLES {
        if tokio::fs::read_to_string(path).await.is_ok_and(|names| names.lines().any(|name| name == "nat")) {
            return None;
        }
    }
    let listing = Command::new("nft").args(["--terse", "list", "ruleset"]).kill_on_drop(true).output();
    let output = tokio::time::timeout(LISTING_TIMEOUT, listing).await.ok()?.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).to_lowercase())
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
