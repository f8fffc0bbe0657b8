//! The entry point of the `haproxy` fuzz target (`crate::fuzz`).

use tokio::time::Instant;

use super::{SocketResponseKind, understand};
use crate::HttpCheckTarget;
use crate::proxies::StatsInterpreter;
use crate::servers::ServerStatsParser;
use crate::stat::{self, StatsOverviewParser};
use crate::traffic::TrafficMeter;

/// The maximum number of prefixes that are parsed, to imitate a response that arrives in parts.
const PREFIXES_MAX: usize = 64;

/// Parses `data` as a response and as a URL. Once a prefix of the response is classified, further bytes must not change
/// the result.
pub fn haproxy(data: &[u8]) {
    let mut known = SocketResponseKind::Partial;
    for cut in (0..data.len().min(PREFIXES_MAX)).chain([data.len()]) {
        let heard = understand(data.get(..cut).unwrap_or(data));
        if known != SocketResponseKind::Partial {
            assert_eq!(heard, known, "after {cut} bytes");
        }
        known = heard;
    }
    if let Some(overview) = stat::parse([data], StatsOverviewParser::default()) {
        let now = Instant::now();
        let text = String::from_utf8_lossy(data);
        let table = text.split_once("\n\n").map(|(_, table)| table);
        let servers = stat::parse(table, ServerStatsParser::new(now, &overview));
        let mut reader = StatsInterpreter::new(["app".to_owned()].into(), TrafficMeter::default());
        reader.measure(now, &overview, servers.as_ref());
        drop(reader.interpret(now, overview, servers.as_ref()));
    }
    if let Ok(url) = std::str::from_utf8(data) {
        drop(url.parse::<HttpCheckTarget>());
    }
}

/// Returns the target, the name and the bytes of each seed.
pub fn seeds() -> Vec<(&'static str, &'static str, Vec<u8>)> {
    let serves = "\n> \n> Name: HAProxy\nPid: 7\nStopping: 0\nnode: a\n\n> ";
    vec![
        ("haproxy", "serves", serves.into()),
        ("haproxy", "stopping", serves.replace(": 0", ": 1").into()),
        ("haproxy", "unknown-command", "Unknown command.\n\n> ".into()),
        ("haproxy", "url", "http://[::1]:8404/healthz?a=b".into()),
    ]
}
