//! The log's targets, as users know them from filters and from JSON logs.
//!
//! `tracing` names a target after its crate, such as `vipd_node::driver`. Users see `vipd::driver`, so that their filters
//! do not depend on how the code is divided.

use std::fmt;

use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// Each module path in the code, and its name for users.
const NAMES: [(&str, &str); 13] = [
    ("vipd_datapath::addresses", "vipd::net::addresses"),
    ("vipd_datapath::blocked", "vipd::net::blocked"),
    ("vipd_datapath::probes", "vipd::probes"),
    ("vipd_datapath::relay_datapath", "vipd::net::relay_datapath"),
    ("vipd_datapath::watcher", "vipd::net::watcher"),
    ("vipd_doctor", "vipd::doctor"),
    ("vipd_health", "vipd::health"),
    ("vipd_net", "vipd::net"),
    ("vipd_node::", "vipd::"),
    ("vipd_raft", "vipd::raft"),
    ("vipd_runtime::", "vipd::"),
    ("vipd_transport::", "vipd::"),
    ("vipd_vpc", "vipd::vpc"),
];

fn name_for_users(target: &str) -> Option<String> {
    NAMES.iter().find_map(|(path, name)| Some(format!("{name}{}", target.strip_prefix(path)?)))
}

/// Adds to `filter` the same directives for the module paths in the code.
pub fn with_module_paths(filter: &str) -> String {
    let mut directives: Vec<(&str, &str)> =
        filter.split(',').map(|text| text.split_at(text.find(['[', '=']).unwrap_or(text.len()))).collect();
    directives.retain(|(target, _)| target.starts_with("vipd:"));
    // Of two directives for the same path the later one applies, so the more specific one has to come last.
    directives.sort_by_key(|(target, _)| target.len());
    let mut all = vec![filter.to_owned()];
    for (target, rest) in directives {
        for (path, name) in NAMES {
            if let Some(inner) = target.strip_prefix(name) {
                all.push(format!("{path}{inner}{rest}"));
            } else if name.starts_with(target) {
                all.push(format!("{path}{rest}"));
            }
        }
    }
    all.join(",")
}

/// Writes JSON events with the target that users know.
pub struct Renamed<F>(pub F);

impl<S, N, F> FormatEvent<S, N> for Renamed<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut to: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let target = event.metadata().target();
        let Some(name) = name_for_users(target) else { return self.0.format_event(context, to, event) };
        let mut line = String::new();
        self.0.format_event(context, Writer::new(&mut line), event)?;
        // No message can contain this text, because JSON escapes its quotation marks.
        to.write_str(&line.replace(&format!(r#""target":"{target}""#), &format!(r#""target":"{name}""#)))
    }
}
