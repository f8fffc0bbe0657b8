//! Renders the output of `vipd --check`, which lists the timeouts and failover times derived from the configuration.

use std::fmt::Write;
use std::time::Duration;

use super::{Config, QuorumLossPolicy};
use vipd_model::CANDIDATE_STAGGER;

/// How long it takes to correct a wrong route, excluding one round trip to EC2. FENCING.md calls this time R (see F-c).
const REPAIR_TIME: Duration = Duration::from_secs(2);

enum TimingTableLine {
    Heading(&'static str),
    /// A name, a duration, and a note on how the duration is derived.
    Row(&'static str, String, String),
}
use TimingTableLine::{Heading, Row};

impl Config {
    /// Renders the derived durations as aligned text, one per line, with a final newline. Round trips and fsyncs are
    /// shown as counts, because their duration depends on the network and the disk.
    pub fn timeline(&self) -> String {
        let mut lines = self.raft_lines();
        lines.extend(self.failover_lines());
        lines.extend(self.health_lines());
        lines.extend(self.repair_lines());
        lines.extend(self.quorum_lines());
        let mut out = format!("timeline of {} in {}\n", self.member, self.cluster);
        for line in lines {
            // Writing to a String cannot fail.
            let _ = match line {
                Heading(text) => writeln!(out, "\n{text}"),
                Row(name, length, note) => {
                    writeln!(out, "{}", format!("  {name:<26}{length:>10}   {note}").trim_end())
                }
            };
        }
        out
    }

    fn raft_lines(&self) -> Vec<TimingTableLine> {
        let t = &self.timing;
        vec![
            Heading("raft"),
            row("heartbeat", t.heartbeat, "from the owner to every member"),
            row("election timeout, least", t.election_min, "drawn again for each election"),
            row("election timeout, most", t.election_max, ""),
            row("lease", t.lease(), "granted by this member: its longest election timeout"),
            row("margin", t.margin(), "a twentieth of the lease, at least 5 ms"),
            row("usable lease", t.usable_lease(), "lease - 1 % - margin: route calls start within it"),
            row(
                "longest round trip",
                t.round_trip_limit(),
                "half the usable lease: a slower member does not count",
            ),
            row(
                "quarantine after start",
                t.quarantine(),
                "lease + margin, or the longest lease ever granted: no vote, no campaign",
            ),
        ]
    }

    fn failover_lines(&self) -> Vec<TimingTableLine> {
        let detect = self.timing.worst_detection();
        let attempt = self.aws.attempt_timeout;
        vec![
            Heading("failover from a daemon that died on a running host"),
            count("detect", "its lifelines end, seen by a majority: no lease is waited for"),
            row(
                "next candidate",
                CANDIDATE_STAGGER,
                "after the previous candidate, if that one does not win",
            ),
            count("then", "as below"),
            Heading("failover from a dead host or zone, at worst"),
            row("detect", detect, "lease + longest election timeout"),
            count("elect", "2 round trips + 2 fsyncs: the vote, the term's first entry"),
            count("claim", "1 round trip + 1 fsync"),
            row("route", attempt, "one attempt, every table in parallel: aws.attempt_timeout_ms"),
            row("worst failover", detect + attempt, "plus 3 round trips and 3 fsyncs"),
        ]
    }

    fn health_lines(&self) -> Vec<TimingTableLine> {
        let h = &self.health;
        let mut lines = vec![Heading("health")];
        if h.haproxy_socket.is_some() || (h.http.is_some() && !h.is_fall_given) {
            let note = "by the end of a held connection, and no new one";
            lines.push(Row("HAProxy dead", "~15 ms".into(), note.into()));
        }
        if h.http.is_some() || h.haproxy_socket.is_some() {
            let name = if h.http.is_some() { "HTTP check failing" } else { "socket silent" };
            let note = format!("health.interval_ms + health.timeout_ms x {}", h.fall);
            lines.push(row(name, h.interval + h.timeout * h.fall, &note));
        }
        if !h.tcp.is_empty() {
            let note = format!("health.interval_ms + health.timeout_ms x {}", h.fall);
            lines.push(row("TCP check failing", h.interval + h.timeout * h.fall, &note));
        }
        for check in &h.checks {
            let note = format!("{}: at worst, if its command hangs {} times", check.name, check.fall);
            let worst = check.interval.max(check.timeout) * (check.fall - 1) + check.interval + check.timeout;
            lines.push(row("external check failing", worst, &note));
        }
        if !h.has_check() {
            lines.push(count("no check", "this member always counts as healthy"));
        }
        lines
    }

    fn repair_lines(&self) -> Vec<TimingTableLine> {
        vec![
            Heading("a wrong route is corrected, while a majority is running"),
            row("R", REPAIR_TIME, "plus one EC2 round trip, once visible, after a claim"),
            row(
                "later",
                self.aws.reconcile + REPAIR_TIME,
                "aws.reconcile_s + R, plus one EC2 round trip, once visible",
            ),
        ]
    }

    fn quorum_lines(&self) -> Vec<TimingTableLine> {
        let mut lines = vec![Heading("majority lost")];
        lines.push(match self.policy.on_quorum_loss {
            QuorumLossPolicy::Hold => count("address", "stays: policy.on_quorum_loss = hold"),
            QuorumLossPolicy::Release => row(
                "address removed",
                self.timing.worst_detection(),
                "lease + longest election timeout; the routes stay",
            ),
        });
        if self.vip.lifetime_s > 0 {
            let most = Duration::from_secs(u64::from(self.vip.lifetime_s) + 1);
            let note = "at most, by the kernel: vip.lifetime_s + 1 s";
            lines.push(row("address gone, vipd frozen", most, note));
        }
        lines
    }
}

fn row(name: &'static str, length: Duration, note: &str) -> TimingTableLine {
    Row(name, ms(length), note.to_owned())
}

/// Returns a row that has a note but no duration.
fn count(name: &'static str, note: &str) -> TimingTableLine {
    Row(name, "-".to_owned(), note.to_owned())
}

/// Formats `d` in milliseconds, omitting the decimals if they are zero.
fn ms(d: Duration) -> String {
    let whole = d.as_millis();
    match d.subsec_micros() % 1000 {
        0 => format!("{whole} ms"),
        micros => format!("{whole}.{} ms", format!("{micros:03}").trim_end_matches('0')),
    }
}
