//! Logs what changes in this member's service: the state of each declared part, and how many proxies are down.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use vipd_api::problem::NameList;
use vipd_engine::decide::Engine;
use vipd_model::{DeclaredService, DownProxiesSummary, ServicePart, ServicePartState, Time};
use vipd_runtime::change_log::{ChangeLogLimiter, LoggableChange};

#[derive(Debug, Default)]
pub(super) struct ServiceChangeLog {
    /// A part that is not declared has no state.
    states: BTreeMap<ServicePart, ChangeLogLimiter<Option<ServicePartState>>>,
    proxies_down: ChangeLogLimiter<u32>,
}

/// Parts that have changed alike share a line.
#[derive(PartialEq, Debug)]
struct ServiceChangeLogLine {
    parts: Vec<ServicePart>,
    from: Option<ServicePartState>,
    to: Option<ServicePartState>,
    left_out: Option<NonZeroU32>,
}

impl ServiceChangeLog {
    pub(super) fn log_changes(&mut self, now: Time, engine: &Engine) {
        if let Some(down) = &engine.health_summary().proxies_down {
            self.log_proxies(now, down);
        }
        for ServiceChangeLogLine { parts, from, to, left_out } in self.due_lines(now, engine.declared()) {
            let is_lacking = to.is_some_and(ServicePartState::is_lacking);
            let parts = NameList::of(&parts).to_string();
            let from = state_label(from);
            let to = state_label(to);
            if is_lacking {
                tracing::warn!(parts, %from, %to, left_out, "a declared part has changed");
            } else {
                tracing::info!(parts, %from, %to, left_out, "a declared part has changed");
            }
        }
    }

    fn log_proxies(&mut self, now: Time, down: &DownProxiesSummary) {
        let Some(LoggableChange { left_out, .. }) = self.proxies_down.observe(now, &down.count) else {
            return;
        };
        if down.count > 0 {
            tracing::warn!(why = %down.why, left_out, "HAProxy cannot serve every client");
        } else {
            tracing::info!(left_out, "every frontend and backend of HAProxy is up");
        }
    }

    fn due_lines(&mut self, now: Time, declared: &DeclaredService) -> Vec<ServiceChangeLogLine> {
        // A part's first line is its first known state.
        for entry in declared.iter().filter(|entry| entry.state != ServicePartState::Unknown) {
            self.states.entry(entry.part.clone()).or_default();
        }
        let mut lines: Vec<ServiceChangeLogLine> = Vec::new();
        for (part, log) in &mut self.states {
            let to = declared.get(part).map(|entry| entry.state);
            let Some(LoggableChange { from, left_out }) = log.observe(now, &to) else { continue };
            match lines.iter_mut().find(|line| (line.from, line.to, line.left_out) == (from, to, left_out)) {
                Some(line) => line.parts.push(part.clone()),
                None => lines.push(ServiceChangeLogLine { parts: vec![part.clone()], from, to, left_out }),
            }
        }
        self.states.retain(|_, log| !log.is_unused());
        lines
    }
}

fn state_label(state: Option<ServicePartState>) -> &'static str {
    state.map_or("none", ServicePartState::into_str)
}

#[cfg(test)]
mod tests {
    use vipd_model::{DeclaredServicePart, ServicePartFault};

    use super::*;

    const UNBOUND: ServicePartState = ServicePartState::Lacking(ServicePartFault::Unbound);

    fn ports(states: impl IntoIterator<Item = ServicePartState>) -> DeclaredService {
        let entry = |(port, state)| DeclaredServicePart::new(ServicePart::Port(port), state);
        (1..).zip(states).map(entry).collect()
    }

    fn lines(parts: &mut ServiceChangeLog, second: u64, declared: &DeclaredService) -> Vec<String> {
        let in_words = |line: ServiceChangeLogLine| {
            format!("{}: {} to {}", NameList::of(line.parts), state_label(line.from), state_label(line.to))
        };
        parts.due_lines(Time::from_millis(second * 1000), declared).into_iter().map(in_words).collect()
    }

    #[test]
    fn parts_that_change_alike_share_a_line() {
        let mut parts = ServiceChangeLog::default();
        assert!(lines(&mut parts, 0, &ports([ServicePartState::Unknown; 100])).is_empty());
        assert_eq!(lines(&mut parts, 1, &ports([ServicePartState::Served; 100])).len(), 1);
        assert!(lines(&mut parts, 2, &ports([ServicePartState::Served; 100])).is_empty());
        let changed = lines(&mut parts, 3, &ports([ServicePartState::Served, UNBOUND]));
        assert_eq!(changed[0], "port 2: served to unbound");
        assert!(changed.len() == 2 && changed[1].ends_with("and 90 more: served to none"), "{changed:?}");
    }

    #[test]
    fn a_flapping_part_does_not_hide_another() {
        let mut parts = ServiceChangeLog::default();
        let flapping =
            |second: u64| if second.is_multiple_of(2) { ServicePartState::Served } else { UNBOUND };
        let logged = (0..50).flat_map(|second| {
            lines(&mut parts, second, &ports([flapping(second), ServicePartState::Served]))
        });
        assert_eq!(logged.count(), 6);
        assert_eq!(lines(&mut parts, 50, &ports([UNBOUND, UNBOUND])), ["port 2: served to unbound"]);
    }
}
