//! Finds the limits at which HAProxy delays clients.

use std::collections::BTreeSet;

use super::servers::ServerStatsTable;
use super::stat::{HaproxyLimitUsage, ProxyStats, ShowInfoResponse};
use vipd_model::ExhaustedConnectionLimit;

/// A limit counts as reached when its usage is at least this percentage. The value is below 100 because even a full
/// HAProxy briefly has a free slot whenever a client disconnects.
const REACHED_PERCENT: u64 = 95;

/// The fields of `show info` with the usage and the limit, and the name of the setting.
const GLOBAL_LIMITS: [[&str; 3]; 2] =
    [["CurrConns", "Maxconn", "maxconn"], ["CurrSslConns", "MaxSslConns", "maxsslconn"]];
const GLOBAL_RATES: [[&str; 3]; 3] = [
    ["ConnRate", "ConnRateLimit", "maxconnrate"],
    ["SessRate", "SessRateLimit", "maxsessrate"],
    ["SslRate", "SslRateLimit", "maxsslrate"],
];

/// The reason why HAProxy is delaying clients. The string names the HAProxy limit that has been reached.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum HaproxyOverload {
    /// HAProxy or a frontend has reached its `maxconn`.
    Full(String),
    /// A rate limit or a backend's queue delays clients. In some deployments this is normal.
    Throttled(String),
}

/// Describes the first limit that is reached.
pub(super) fn load(info: &ShowInfoResponse<'_>, proxies: &[ProxyStats]) -> Option<HaproxyOverload> {
    let full = global(info, &GLOBAL_LIMITS, REACHED_PERCENT)
        .or_else(|| frontend(proxies, |proxy| proxy.sessions, "maxconn"));
    full.map(HaproxyOverload::Full).or_else(|| throttle(info, proxies).map(HaproxyOverload::Throttled))
}

/// Describes the first rate limit or queue that delays clients. A single server's queue is no [`HaproxyOverload`], because it does not
/// excuse a health check that times out.
pub(super) fn delay(
    info: &ShowInfoResponse<'_>,
    proxies: &[ProxyStats],
    servers: Option<&ServerStatsTable>,
) -> Option<String> {
    throttle(info, proxies)
        .or_else(|| Some(format!("{} has reached its maxconn", servers?.first_queue.as_ref()?)))
}

fn throttle(info: &ShowInfoResponse<'_>, proxies: &[ProxyStats]) -> Option<String> {
    global(info, &GLOBAL_RATES, REACHED_PERCENT)
        .or_else(|| frontend(proxies, |proxy| proxy.rate, "rate-limit"))
        .or_else(|| backend_queue(proxies))
}

fn backend_queue(proxies: &[ProxyStats]) -> Option<String> {
    let backend = proxies.iter().find(|proxy| proxy.queued > 0)?;
    Some(format!("the servers of backend {} have reached their maxconn", backend.shown_name()))
}

fn frontend(
    proxies: &[ProxyStats],
    usage: fn(&ProxyStats) -> HaproxyLimitUsage,
    setting: &str,
) -> Option<String> {
    let mut frontends = proxies.iter().filter(|proxy| proxy.is_frontend);
    let (proxy, limit) = frontends.find_map(|proxy| Some((proxy, usage(proxy).reached(REACHED_PERCENT)?)))?;
    Some(format!("frontend {} has reached its {setting} of {limit}", proxy.shown_name()))
}

/// The limits on connections that are used up completely.
pub(super) fn used_up(
    info: &ShowInfoResponse<'_>,
    proxies: &[ProxyStats],
) -> BTreeSet<ExhaustedConnectionLimit> {
    let full = proxies.iter().filter(|proxy| proxy.is_frontend && proxy.sessions.reached(100).is_some());
    let frontends = full.map(|proxy| ExhaustedConnectionLimit::Frontend(proxy.name.clone()));
    frontends.chain(global(info, &GLOBAL_LIMITS, 100).map(|_| ExhaustedConnectionLimit::Anywhere)).collect()
}

fn global(info: &ShowInfoResponse<'_>, limits: &[[&str; 3]], percent: u64) -> Option<String> {
    limits.iter().find_map(|[used, limit, setting]| {
        let limit =
            HaproxyLimitUsage { used: info.number(used), limit: info.number(limit) }.reached(percent)?;
        Some(format!("it has reached its global {setting} of {limit}"))
    })
}
