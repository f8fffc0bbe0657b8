//! Detects settings that should be identical on all members but are not (FAULTS 62). Each member includes its settings
//! in its report.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use hyper::Uri;

use crate::problem::{NameList, ProblemKind};
use crate::proto::{self, Problem};
use vipd_config::Config;
use vipd_model::{cut, truncate};

/// The maximum number of differing values shown per setting. A few are enough to show the problem, and a member's
/// configuration may list a thousand.
const NAMED_MAX: usize = 8;

/// How many characters of a value are shown: enough for an id, and for an ordinary tag.
const VALUE_MAX: usize = 100;

/// The settings that must be equal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MustMatchSetting {
    Vips,
    ElasticIps,
    Routing,
    Tables,
    Timings,
    Policy,
    Health,
}

/// A configuration value that some members have and others lack.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SettingDifference {
    pub what: MustMatchSetting,
    value: String,
    with: Vec<String>,
    without: Vec<String>,
    /// The number of further differing values that are omitted because of `NAMED_MAX`.
    more: usize,
}

impl fmt::Display for SettingDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let with = self.with.join(", ");
        let without = self.without.join(", ");
        match self.what {
            MustMatchSetting::Vips => {
                write!(f, "{} is in vip.addresses of {with}, not of {without}", self.value)
            }
            MustMatchSetting::ElasticIps => {
                write!(f, "{} is in vip.elastic_ips of {with}, not of {without}", self.value)
            }
            MustMatchSetting::Routing => write!(
                f,
                "the members' vip.routing differs, so the routing stays as it is: {} on {with}",
                self.value
            ),
            MustMatchSetting::Tables => write!(f, "{} is in [aws] of {with}, not of {without}", self.value),
            MustMatchSetting::Timings => write!(f, "the members' timings differ: {} on {with}", self.value),
            MustMatchSetting::Policy => write!(f, "the members' [policy] differs: {} on {with}", self.value),
            MustMatchSetting::Health => {
                write!(f, "the members' [health] differs: {} on {with}, not on {without}", self.value)
            }
        }?;
        if self.more > 0 { write!(f, "; {} more differ", self.more) } else { Ok(()) }
    }
}

impl SettingDifference {
    /// What an operator must do to remove the difference.
    pub fn remedy(&self, is_set_up_by_init: bool) -> &'static str {
        match self.what {
            _ if is_set_up_by_init => {
                "write the wanted value into group.toml, then run vipctl init and apply.sh"
            }
            MustMatchSetting::Tables
            | MustMatchSetting::Routing
            | MustMatchSetting::Policy
            | MustMatchSetting::Health => {
                "make it the same in every vipd.toml, then systemctl reload vipd there"
            }
            MustMatchSetting::Vips | MustMatchSetting::ElasticIps | MustMatchSetting::Timings => {
                "make it the same in every vipd.toml, then systemctl restart vipd there, the owner last"
            }
        }
    }
}

/// Compares the members' settings and returns the differences. Ignores members that have not sent a report, and
/// the lists of a report that had no room for them.
pub fn differences(members: &[proto::Member]) -> Vec<SettingDifference> {
    let reported: Vec<_> =
        members.iter().filter(|m| !m.configured_vips.is_empty() || m.routing.is_some()).collect();
    let timings = |m: &proto::Member| vec![m.timings.clone()];
    let complete: Vec<_> = reported.iter().copied().filter(|m| !m.settings_cut).collect();
    let mut all = of(MustMatchSetting::Vips, &complete, |m| m.configured_vips.clone());
    all.extend(of(MustMatchSetting::Tables, &complete, |m| {
        [&m.configured_tables[..], &m.configured_table_zones].concat()
    }));
    // A witness needs neither `vip.elastic_ips` nor `vip.routing`.
    let serving: Vec<_> = reported.iter().copied().filter(|m| !m.witness).collect();
    all.extend(of(MustMatchSetting::ElasticIps, &serving, |m| m.configured_elastic_ips.clone()));
    all.extend(of(MustMatchSetting::Routing, &serving, |m| m.routing.iter().cloned().collect()));
    all.extend(of(MustMatchSetting::Timings, &reported, timings));
    all.extend(of(MustMatchSetting::Policy, &reported, |m| policy(m).collect()));
    all
}

/// Returns the differences in `[health]`. They may be intentional, so they do not affect the cluster's state.
pub fn health_differences(members: &[proto::Member]) -> Vec<SettingDifference> {
    let reported: Vec<_> =
        members.iter().filter(|m| !m.witness && !m.settings_cut && !m.configured_health.is_empty()).collect();
    of(MustMatchSetting::Health, &reported, |m| m.configured_health.clone())
}

/// Warns if the members trust different CAs. That is normal only while a CA is being replaced.
pub fn differing_cas(members: &[proto::Member]) -> Option<Problem> {
    let mut by_cas: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for member in members.iter().filter(|member| !member.trusted_cas.is_empty()) {
        by_cas.entry(&member.trusted_cas).or_default().push(&member.name);
    }
    let mut sets: Vec<Vec<&str>> = by_cas.into_values().collect();
    sets.sort_by_key(|names| (Reverse(names.len()), names.first().copied()));
    let (most, others) = sets.split_first()?;
    if others.is_empty() {
        return None;
    }
    let odd = NameList::of(others.concat());
    let summary = format!(
        "{odd} {} other CAs than {}, so a certificate may work on only some of the members",
        odd.pick("trusts", "trust"),
        NameList::of(most)
    );
    let problem = Problem::new(ProblemKind::CasDiffer, summary)
        .of_members(others.concat())
        .with_remedy("put the same CAs into tls.ca on every member; vipctl certs show FILE lists them")
        .with_remark("the difference is expected during the steps of RARE-TASKS.md, \"Replace the CA\"");
    Some(problem)
}

/// Returns the `[health]` settings that a member includes in its report. File paths, host names and addresses are
/// omitted, because they depend on the host. A URL's query string is omitted because it may contain a secret.
pub fn health_settings(config: &Config) -> Vec<String> {
    let health = &config.health;
    let mut all = vec![timings(health.interval, health.timeout, health.fall, health.rise)];
    if health.haproxy_socket.is_some() {
        all.push(format!("haproxy_socket with haproxy_serving = {}", health.haproxy_serving));
    }
    if !health.required_backends.is_empty() {
        let backends: Vec<_> = health.required_backends.iter().collect();
        all.push(truncate(&format!("required_backends = {backends:?}")));
    }
    if let Some(url) = health.http.as_deref().and_then(|url| url.parse::<Uri>().ok()) {
        all.push(truncate(&format!("http = \"http://HOST:{}{}\"", url.port_u16().unwrap_or(80), url.path())));
    }
    let ports = health.tcp.iter().filter_map(|address| address.rsplit(':').next());
    all.extend(ports.map(|port| format!("tcp = \"HOST:{port}\"")));
    if !health.service_ports.is_empty() {
        let ports: Vec<_> = health.service_ports.iter().collect();
        all.push(truncate(&format!("service_ports = {ports:?}")));
    }
    all.extend(health.checks.iter().map(|check| {
        format!(
            "checks.{} with {}",
            check.name,
            timings(check.interval, check.timeout, check.fall, check.rise)
        )
    }));
    all
}

fn timings(interval: Duration, timeout: Duration, fall: u32, rise: u32) -> String {
    let interval = interval.as_millis();
    let timeout = timeout.as_millis();
    format!("interval_ms = {interval}, timeout_ms = {timeout}, fall = {fall}, rise = {rise}")
}

/// Returns one string per `[policy]` key, so that only the keys that differ are reported.
fn policy(m: &proto::Member) -> impl Iterator<Item = String> {
    let failback = m.failback.map(|on| format!("failback = {on}"));
    let min_hold = m.min_hold_s.map(|s| format!("min_hold_s = {s}"));
    let loss = Some(format!("on_quorum_loss = \"{}\"", m.on_quorum_loss));
    [failback, min_hold, loss].into_iter().flatten()
}

fn of(
    what: MustMatchSetting,
    members: &[&proto::Member],
    values: impl Fn(&proto::Member) -> Vec<String>,
) -> Vec<SettingDifference> {
    let mut by_value: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for member in members {
        for value in values(member) {
            by_value.entry(value).or_default().insert(&member.name);
        }
    }
    by_value.retain(|_, has| has.len() < members.len());
    let more = by_value.len().saturating_sub(NAMED_MAX);
    let named = by_value.iter().take(NAMED_MAX);
    let mut all: Vec<_> = named
        .map(|(value, has)| SettingDifference {
            what,
            value: cut(value, VALUE_MAX),
            with: member_names(members, |name| has.contains(name)),
            without: member_names(members, |name| !has.contains(name)),
            more: 0,
        })
        .collect();
    if let Some(last) = all.last_mut() {
        last.more = more;
    }
    all
}

fn member_names(members: &[&proto::Member], is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
    members.iter().filter(|m| is_wanted(m.name.as_str())).map(|m| m.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, vips: &[&str], tables: &[&str], timings: &str) -> proto::Member {
        let list = |of: &[&str]| of.iter().map(|s| (*s).to_owned()).collect();
        proto::Member {
            name: name.into(),
            configured_vips: list(vips),
            configured_tables: list(tables),
            timings: timings.into(),
            ..proto::Member::default()
        }
    }

    #[test]
    fn fault_62_policy_differences_are_listed_by_key() {
        let with = |name: &str, failback, min_hold_s| proto::Member {
            failback,
            min_hold_s,
            on_quorum_loss: "hold".into(),
            ..member(name, &["v"], &["t"], "fast")
        };
        let said =
            |of: [proto::Member; 3]| differences(&of).iter().map(ToString::to_string).collect::<Vec<_>>();
        let like = |name| with(name, Some(false), Some(10));
        assert_eq!(said([like("az-a"), like("az-b"), like("az-c")]), [""; 0]);
        assert_eq!(
            said([like("az-a"), like("az-b"), with("az-c", Some(true), Some(10))]),
            [
                "the members' [policy] differs: failback = false on az-a, az-b",
                "the members' [policy] differs: failback = true on az-c",
            ]
        );
        let released =
            proto::Member { on_quorum_loss: "release".into(), ..with("az-c", Some(false), Some(0)) };
        let words = said([like("az-a"), like("az-b"), released]);
        assert_eq!(words.len(), 4, "{words:?}");
        assert!(words[2].ends_with("on_quorum_loss = \"hold\" on az-a, az-b"), "{words:?}");
    }

    #[test]
    fn health_comparison_ignores_host_addresses() {
        let with = |name: &str, health: &str| {
            let file = format!(
                "cluster = 'edge'\nmember = 'a'\npeer.listen = '10.0.1.10:7400'\ntls.insecure = true\n\
                 members = [{{ name = 'a', peer = '10.0.1.10:7400' }}]\nvip.elastic_ips = ['eipalloc-01']\n[health]\n{health}"
            );
            let config = Config::parse_for_another_host(file.as_bytes(), "vipd.toml").unwrap();
            proto::Member {
                configured_health: health_settings(&config),
                ..member(name, &["v"], &["t"], "fast")
            }
        };
        let members = [
            with("az-a", "haproxy_socket = '/run/a'\nhttp = 'http://10.0.1.10:8404/up?token=a'"),
            with("az-b", "haproxy_socket = '/run/b'\nhttp = 'http://10.0.2.10:8404/up?token=b'"),
            with("az-c", "haproxy_socket = '/run/c'"),
            proto::Member { witness: true, ..with("az-d", "") },
            member("older", &["v"], &["t"], "fast"),
        ];
        let words: Vec<_> = health_differences(&members).iter().map(ToString::to_string).collect();
        assert_eq!(
            words,
            ["the members' [health] differs: http = \"http://HOST:8404/up\" on az-a, az-b, not on az-c"]
        );
        assert_eq!(differences(&members), []);
    }

    #[test]
    fn members_with_other_cas_are_named() {
        let warning = |cas: &[&str]| {
            let member = |(cas, name): (&&str, char)| proto::Member {
                name: name.into(),
                trusted_cas: (*cas).to_owned(),
                ..proto::Member::default()
            };
            differing_cas(&Vec::from_iter(cas.iter().zip('a'..).map(member))).map(|problem| problem.summary)
        };
        assert!(warning(&["old", "new", "new"]).unwrap().starts_with("a trusts other CAs than b and c,"));
        assert_eq!(warning(&["new", "new", ""]), None, "c does not say");
        assert_eq!(warning(&["", ""]), None);
    }

    #[test]
    fn fault_66_the_list_of_differences_is_bounded() {
        let many: Vec<String> = (0..1000).map(|i| format!("t{i:03}")).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        let long = "x".repeat(16_000);
        let differ = [member("az-a", &["v"], &[], &long), member("az-b", &["v"], &many, "fast")];
        let words: Vec<_> = differences(&differ).iter().map(ToString::to_string).collect();
        assert_eq!(words.len(), NAMED_MAX + 2, "{words:#?}");
        assert_eq!(words[0], "t000 is in [aws] of az-b, not of az-a");
        assert_eq!(words[NAMED_MAX - 1], "t007 is in [aws] of az-b, not of az-a; 992 more differ");
        assert!(words.iter().all(|w| w.len() < 500), "{words:#?}");
    }

    #[test]
    fn fault_62_differing_vips_tables_and_timings_are_named() {
        let alike =
            [member("az-a", &["v"], &["t", "u"], "fast"), member("az-b", &["v"], &["u", "t"], "fast")];
        assert_eq!(differences(&alike), []);
        let differ = [
            member("az-a", &["v", "w"], &["t"], "fast"),
            member("az-b", &["v"], &["t", "u"], "fast"),
            member("az-c", &["v"], &["t", "u"], "slow"),
            // az-d has not reported yet.
            member("az-d", &[], &[], ""),
        ];
        let words: Vec<_> = differences(&differ).iter().map(ToString::to_string).collect();
        assert_eq!(
            words,
            [
                "w is in vip.addresses of az-a, not of az-b, az-c",
                "u is in [aws] of az-b, az-c, not of az-a",
                "the members' timings differ: fast on az-a, az-b",
                "the members' timings differ: slow on az-c",
            ]
        );
    }
}
