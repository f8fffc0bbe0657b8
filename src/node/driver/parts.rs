//! Logs what changes in this member's service: the state of each declared part, and how many proxies are down.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use vipd_api::problem::Names;
use vipd_engine::decide::Engine;
use vipd_model::{Declared, Part, PartState, ProxiesDown, Time};
use vipd_runtime::change_log::{Change, ChangeLog};

#[derive(Debug, Default)]
pub(super) struct Parts {
    /// A part that is not declared has no state.
    states: BTreeMap<Part, ChangeLog<Option<PartState>>>,
    proxies_down: ChangeLog<u32>,
}

/// Parts that have changed alike share a line.
#[derive(PartialEq, Debug)]
struct Line {
    parts: Vec<Part>,
    from: Option<PartState>,
    to: Option<PartState>,
    left_out: Option<NonZeroU32>,
}

impl Parts {
    pub(super) fn log_changes(&mut self, now: Time, engine: &Engine) {
        if let Some(down) = &engine.checkup().proxies_down {
            self.log_proxies(now, down);
        }
        for Line { parts, from, to, left_out } in self.due_lines(now, engine.declared()) {
            let is_lacking = to.is_some_and(PartState::is_lacking);
            let (parts, from, to) = (Names::of(&parts).to_string(), word(from), word(to));
            if is_lacking {
                tracing::warn!(parts, %from, %to, left_out, "a declared part has changed");
            } else {
                tracing::info!(parts, %from, %to, left_out, "a declared part has changed");
            }
        }
    }

    fn log_proxies(&mut self, now: Time, down: &ProxiesDown) {
        let Some(Change { left_out, .. }) = self.proxies_down.observe(now, &down.count) else { return };
        if down.count > 0 {
            tracing::warn!(why = %down.why, left_out, "HAProxy cannot serve every client");
        } else {
            tracing::info!(left_out, "every frontend and backend of HAProxy is up");
        }
    }

    fn due_lines(&mut self, now: Time, declared: &Declared) -> Vec<Line> {
        // A part's first line is its first known state.
        for entry in declared.iter().filter(|entry| entry.state != PartState::Unknown) {
            self.states.entry(entry.part.clone()).or_default();
        }
        let mut lines: Vec<Line> = Vec::new();
        for (part, log) in &mut self.states {
            let to = declared.get(part).map(|entry| entry.state);
            let Some(Change { from, left_out }) = log.observe(now, &to) else { continue };
            match lines.iter_mut().find(|line| (line.from, line.to, line.left_out) == (from, to, left_out)) {
                Some(line) => line.parts.push(part.clone()),
                None => lines.push(Line { parts: vec![part.clone()], from, to, left_out }),
            }
        }
        self.states.retain(|_, log| !log.is_unused());
        lines
    }
}

fn word(state: Option<PartState>) -> &'static str {
    state.map_or("none", PartState::into_str)
}

#[cfg(test)]
mod tests {
    use vipd_model::{DeclaredPart, Lack};

    use super::*;

    const UNBOUND: PartState = PartState::Lacking(Lack::Unbound);

    fn ports(states: impl IntoIterator<Item = PartState>) -> Declared {
        let entry = |(port, state)| DeclaredPart::new(Part::Port(port), state);
        (1..).zip(states).map(entry).collect()
    }

    fn lines(parts: &mut Parts, second: u64, declared: &Declared) -> Vec<String> {
        let in_words =
            |line: Line| format!("{}: {} to {}", Names::of(line.parts), word(line.from), word(line.to));
        parts.due_lines(Time::from_millis(second * 1000), declared).into_iter().map(in_words).collect()
    }

    #[test]
    fn parts_that_change_alike_share_a_line() {
        let mut parts = Parts::default();
        assert!(lines(&mut parts, 0, &ports([PartState::Unknown; 100])).is_empty());
        assert_eq!(lines(&mut parts, 1, &ports([PartState::Served; 100])).len(), 1);
        assert!(lines(&mut parts, 2, &ports([PartState::Served; 100])).is_empty());
        let changed = lines(&mut parts, 3, &ports([PartState::Served, UNBOUND]));
        assert_eq!(changed[0], "port 2: served to unbound");
        assert!(changed.len() == 2 && changed[1].ends_with("and 90 more: served to none"), "{changed:?}");
    }

    #[test]
    fn a_flapping_part_does_not_hide_another() {
        let mut parts = Parts::default();
        let flapping = |second: u64| if second.is_multiple_of(2) { PartState::Served } else { UNBOUND };
        let logged = (0..50)
            .flat_map(|second| lines(&mut parts, second, &ports([flapping(second), PartState::Served])));
        assert_eq!(logged.count(), 6);
        assert_eq!(lines(&mut parts, 50, &ports([UNBOUND, UNBOUND])), ["port 2: served to unbound"]);
    }
}
