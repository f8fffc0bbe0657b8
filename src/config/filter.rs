//! Parses the log filter, and accepts common aliases for the level names.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{ParseError, Targets};

/// The error for an invalid log filter.
#[derive(Debug, thiserror::Error)]
pub enum LogFilterError {
    #[error("{0}")]
    Syntax(#[from] ParseError),
    #[error(
        "it would log nothing of vipd, not even errors, since \"{0}\" is not a level: the levels are error, warn, info, \
         debug, trace and off"
    )]
    Silent(String),
}

/// Maps the level names of syslog, Python and HAProxy to their `tracing` equivalents.
const LEVELS: [(&str, &str); 9] = [
    ("warning", "warn"),
    ("err", "error"),
    ("crit", "error"),
    ("critical", "error"),
    ("alert", "error"),
    ("emerg", "error"),
    ("fatal", "error"),
    ("notice", "info"),
    ("informational", "info"),
];

/// Converts `text` to the syntax of `tracing_subscriber`. Returns `None` if `text` is blank.
///
/// `tracing_subscriber` treats a misspelt level as the name of a module, and silences all other modules. To catch such
/// typos, this function rejects a filter that would hide vipd's own errors, unless the filter explicitly uses the level
/// `off`.
///
/// # Errors
/// The text is not a filter, or it would silence vipd by mistake.
pub fn log_filter(text: &str) -> Result<Option<String>, LogFilterError> {
    let parts: Vec<String> = text.split(',').map(|part| with_known_level(part.trim())).collect();
    let parts: Vec<String> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    let filter = parts.join(",");
    if filter.is_empty() {
        return Ok(None);
    }
    EnvFilter::builder().parse(&filter)?;
    let is_off =
        parts.iter().any(|part| part.rsplit('=').next().is_some_and(|l| l.eq_ignore_ascii_case("off")));
    // This check is skipped for span filters (`[span{field=value}]`), because `Targets` cannot parse them.
    let drops_errors = filter
        .parse::<Targets>()
        .is_ok_and(|targets| !targets.would_enable("vipd_node::driver", &tracing::Level::ERROR));
    if drops_errors && !is_off {
        return Err(LogFilterError::Silent(parts.into_iter().next().unwrap_or_default()));
    }
    Ok(Some(filter))
}

/// Replaces the level at the end of a directive (`LEVEL`, `TARGET=LEVEL`) by the name that `tracing` uses.
fn with_known_level(part: &str) -> String {
    let (before, level) = part.rfind('=').map_or(("", part), |at| part.split_at(at + 1));
    let known = LEVELS.iter().find(|(name, _)| name.eq_ignore_ascii_case(level));
    format!("{before}{}", known.map_or(level, |(_, ours)| ours))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A mistyped filter must be refused, because it could silence the log.
    #[test]
    fn a_filter_is_normalized_or_refused() {
        for (text, filter) in [
            ("warn", Some("warn")),
            ("warning", Some("warn")),
            ("Warning", Some("warn")),
            ("info,vipd=debug", Some("info,vipd=debug")),
            (" info , vipd_raft=notice ", Some("info,vipd_raft=info")),
            ("vipd=debug", Some("vipd=debug")),
            ("vipd_node", Some("vipd_node")),
            ("off", Some("off")),
            ("vipd=off", Some("vipd=off")),
            ("", None),
            (" , ", None),
        ] {
            assert_eq!(log_filter(text).expect(text).as_deref(), filter, "{text:?}");
        }
        for text in ["verbose", "vpid=debug", "openraft=debug", "info=loud"] {
            assert!(log_filter(text).is_err(), "{text:?}");
        }
        let error = log_filter("verbose").expect_err("no level").to_string();
        assert!(
            error.contains("\"verbose\" is not a level") && error.contains("error, warn, info"),
            "{error}"
        );
    }
}
