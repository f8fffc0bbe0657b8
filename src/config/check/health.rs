//! Checks `[health]` and `[health.checks.NAME]`.

use std::collections::BTreeSet;
use std::time::Duration;

use toml::Spanned;

use super::DuplicateValueCheck;
use super::values::ConfigChecker;
use crate::raw;
use crate::reason::ConfigMistakeReason;
use crate::{CHECK_USER, ExternalCheckConfig, HealthConfig, MAX_CHECKS, VipConfig};
use vipd_model::REQUIRED_BACKENDS_MAX;

/// The default interval and timeout. The median time to detect a frozen HAProxy is half an interval plus two timeouts:
/// 400 ms. A busy HAProxy has 350 ms to answer, so a stall of 200 ms is tolerated.
const INTERVAL_MS: u64 = 100;
const TIMEOUT_MS: u64 = 175;

/// The default timeout if the cluster has Elastic IPs, whose move resets every connection. HAProxy may then stall for 1.5 s,
/// as long as its whole machine may pause.
const ELASTIC_IP_TIMEOUT_MS: u64 = 750;

/// External checks have a longer default interval and timeout, because each run starts a new process. Starting a
/// process takes far longer than sending a request on an open connection.
const EXTERNAL_INTERVAL_MS: u64 = 1000;
const EXTERNAL_TIMEOUT_MS: u64 = 2000;

/// The maximum interval and timeout of an external check: one day. The limit is high because some scripts, such as
/// certificate or disk checks, rarely need to run.
const MAX_EXTERNAL_MS: u64 = 86_400_000;

/// Checks `[health]`. `has_socket` is true if vipd has a socket on which external checks can report their results.
pub(super) fn health(
    c: &mut ConfigChecker,
    health: Option<&raw::RawHealthConfig>,
    has_socket: bool,
    vip: Option<&VipConfig>,
) -> HealthConfig {
    // Allow at most a minute. A slower health check would be useless for HAProxy.
    let interval = health.map_or(&None, |h| &h.interval_ms);
    let interval = c.number("health.interval_ms", interval, INTERVAL_MS, 1..=60_000);
    let timeout = health.map_or(&None, |h| &h.timeout_ms);
    let has_elastic_ips = vip.is_some_and(|vip| !vip.elastic_ips.is_empty());
    let default_timeout = if has_elastic_ips { ELASTIC_IP_TIMEOUT_MS } else { TIMEOUT_MS };
    let timeout = c.number("health.timeout_ms", timeout, default_timeout, 1..=60_000);
    let given_fall = health.map_or(&None, |h| &h.fall);
    let socket = health.and_then(|h| h.haproxy_socket.as_ref());
    let serving = health.and_then(|h| h.haproxy_serving.as_ref());
    let http = health.and_then(|h| h.http.as_ref());
    HealthConfig {
        haproxy_socket: socket.and_then(|v| c.haproxy_socket(v)),
        haproxy_serving: serving.is_none_or(|flag| *flag.get_ref()),
        required_backends: health.map_or_default(|h| required_backends(c, h)),
        are_backends_given: health.is_some_and(|h| h.required_backends.is_some()),
        http: http.and_then(|v| {
            c.url(v, &["http://"], |value| ConfigMistakeReason::NotUrl {
                key: "health.http",
                value,
                wanted: "a plain http",
                example: "\"http://127.0.0.1:8404/healthz\"; the check does not speak TLS: for https, use \
                          [health.checks.NAME] and vipctl check -- curl",
            })
        }),
        tcp: health.map_or_default(|h| tcp(c, h)),
        service_ports: health.map_or_default(|h| service_ports(c, h)),
        interval: Duration::from_millis(interval),
        timeout: Duration::from_millis(timeout),
        fall: count(c, "health.fall", given_fall),
        is_fall_given: given_fall.is_some(),
        rise: count(c, "health.rise", health.map_or(&None, |h| &h.rise)),
        checks: health.map_or_default(|h| external_checks(c, h, has_socket)),
    }
}

/// Validates a `rise` or `fall` count.
fn count(c: &mut ConfigChecker, key: &'static str, value: &raw::TomlInteger) -> u32 {
    u32::try_from(c.number(key, value, 2, 1..=100)).unwrap_or(2)
}

fn tcp(c: &mut ConfigChecker, health: &raw::RawHealthConfig) -> Vec<String> {
    let given = health.tcp_addresses();
    if let Some(tcp) = &health.tcp
        && given.is_empty()
    {
        c.refuse(ConfigMistakeReason::Empty { key: "health.tcp" }, vec![(tcp.span(), "empty")]);
    }
    refuse_excess(c, "health.tcp", given.iter());
    let mut unique = DuplicateValueCheck::new("the address");
    let mut addresses = Vec::new();
    for value in given {
        if let Some(address) = c.local_host_port("health.tcp", &value) {
            unique.add(c, address.to_ascii_lowercase(), value.span());
            addresses.push(address);
        }
    }
    addresses
}

fn service_ports(c: &mut ConfigChecker, health: &raw::RawHealthConfig) -> BTreeSet<u16> {
    const KEY: &str = "health.service_ports";
    let Some(given) = &health.service_ports else { return BTreeSet::new() };
    if given.get_ref().is_empty() {
        c.refuse(ConfigMistakeReason::Empty { key: KEY }, vec![(given.span(), "empty")]);
    }
    let port =
        |value: &Spanned<i64>| c.number(KEY, &Some(value.clone()), 1, 1..=u16::MAX.into()).try_into().ok();
    given.get_ref().iter().filter_map(port).collect()
}

fn required_backends(c: &mut ConfigChecker, health: &raw::RawHealthConfig) -> BTreeSet<String> {
    let names = health.required_backends.as_ref().map_or_default(|given| given.get_ref().as_slice());
    if let Some(excess) = names.get(REQUIRED_BACKENDS_MAX) {
        c.refuse(
            ConfigMistakeReason::TooManyBackends { max: REQUIRED_BACKENDS_MAX },
            vec![(excess.span(), "one too many")],
        );
    }
    // HAProxy allows the same characters in the name of a proxy (configuration manual, section 4).
    for name in names.iter().filter(|name| !is_word(name.get_ref(), 100, &['-', '_', '.', ':'])) {
        c.refuse(
            ConfigMistakeReason::BackendName { value: name.get_ref().clone() },
            vec![(name.span(), "this name")],
        );
    }
    names.iter().map(|name| name.get_ref().clone()).collect()
}

fn external_checks(
    c: &mut ConfigChecker,
    health: &raw::RawHealthConfig,
    has_socket: bool,
) -> Vec<ExternalCheckConfig> {
    if let Some(name) = health.checks.keys().next()
        && !has_socket
    {
        c.refuse(ConfigMistakeReason::CheckWithoutSocket, vec![(name.span(), "this check")]);
    }
    refuse_excess(c, "health.checks", health.checks.keys());
    health.checks.iter().map(|(name, check)| external_check(c, name, check)).collect()
}

fn external_check(
    c: &mut ConfigChecker,
    name: &Spanned<String>,
    check: &raw::RawCheckConfig,
) -> ExternalCheckConfig {
    if !is_word(name.get_ref(), 63, &['_', '-']) {
        c.refuse(
            ConfigMistakeReason::CheckName { value: name.get_ref().clone() },
            vec![(name.span(), "this name")],
        );
    }
    if let Some(user) = &check.user
        && !is_word(user.get_ref(), 32, &['_', '-', '.'])
    {
        c.refuse(
            ConfigMistakeReason::CheckUser { value: user.get_ref().clone() },
            vec![(user.span(), "this user")],
        );
    }
    // Require at least 10 ms. With a shorter interval, `vipctl check` would spend all its time starting processes.
    let mut time =
        |key, value, default| Duration::from_millis(c.number(key, value, default, 10..=MAX_EXTERNAL_MS));
    ExternalCheckConfig {
        name: name.get_ref().clone(),
        user: check.user.as_ref().map_or(CHECK_USER, |user| user.get_ref()).to_owned(),
        interval: time("health.checks.NAME.interval_ms", &check.interval_ms, EXTERNAL_INTERVAL_MS),
        timeout: time("health.checks.NAME.timeout_ms", &check.timeout_ms, EXTERNAL_TIMEOUT_MS),
        fall: count(c, "health.checks.NAME.fall", &check.fall),
        rise: count(c, "health.checks.NAME.rise", &check.rise),
    }
}

/// Returns true if `text` has 1 to `max` characters, each of which is an ASCII letter, a digit, or listed in `signs`.
fn is_word(text: &str, max: usize, signs: &[char]) -> bool {
    (1..=max).contains(&text.len()) && text.chars().all(|c| c.is_ascii_alphanumeric() || signs.contains(&c))
}

fn refuse_excess<'a>(
    c: &mut ConfigChecker,
    key: &'static str,
    mut all: impl Iterator<Item = &'a Spanned<String>>,
) {
    if let Some(excess) = all.nth(MAX_CHECKS) {
        c.refuse(
            ConfigMistakeReason::TooManyChecks { key, max: MAX_CHECKS },
            vec![(excess.span(), "one too many")],
        );
    }
}
