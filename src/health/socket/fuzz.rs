//! The entry point of the `haproxy` fuzz target (`crate::fuzz`).

use tokio::time::Instant;

use super::{Answer, understand};
use crate::Target;
use crate::proxies::Reader;
use crate::stat;
use crate::traffic::Meter;

/// The maximum number of prefixes that are parsed, to imitate a response that arrives in parts.
const PREFIXES_MAX: usize = 64;

/// Parses `data` as a response and as a URL. Once a prefix of the response is classified, further bytes must not change
/// the result.
pub fn haproxy(data: &[u8]) {
    let mut known = Answer::Partial;
    for cut in (0..data.len().min(PREFIXES_MAX)).chain([data.len()]) {
        let heard = understand(data.get(..cut).unwrap_or(data));
        if known != Answer::Partial {
            assert_eq!(heard, known, "after {cut} bytes");
        }
        known = heard;
    }
    let text = String::from_utf8_lossy(data);
    if let Some((info, proxies)) = stat::split(&text) {
        let servers = text.split_once("\n\n").and_then(|(_, table)| stat::servers(table));
        let mut reader = Reader::new(["app".to_owned()].into(), Meter::default());
        drop(reader.interpret(Instant::now(), &info, proxies, servers.as_deref()));
    }
    if let Ok(url) = std::str::from_utf8(data) {
        drop(url.parse::<Target>());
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
