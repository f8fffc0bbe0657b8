//! Knows how many servers each required backend has. A backend's row shows only those that are up, and the servers' rows
//! are too many to read every second.
//!
//! A total comes for free whenever the routine reading includes the servers, as it does for a new process. Afterwards only DNS or
//! a command on the runtime socket changes it. So a backend is counted again only while its total differs from the servers
//! that are up, and less and less often.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;

use super::ServiceCountsSample;
use crate::query;
use crate::stat::{ServerStats, SocketResponseParser, StatsCsvParser};
use vipd_model::ServerCount;
use vipd_runtime::background::BackgroundWorker;

/// The pause between two counts doubles from the first of these to the second. It starts over once no count has been needed for
/// as long as the second.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_mins(10);

#[derive(Default)]
pub(super) struct ServerTotalsCache {
    known: BTreeMap<String, u32>,
    /// When the last pause ends, and its length.
    pause: Option<(Instant, Duration)>,
}

impl ServerTotalsCache {
    /// Takes the totals that `sample` has, and asks HAProxy for those that are in doubt.
    pub(super) async fn update(&mut self, socket: &Path, sample: &ServiceCountsSample) {
        let due = self.take_due(Instant::now(), sample);
        if due.is_empty() {
            return;
        }
        let commands: Vec<String> = due.iter().map(|(_, id)| format!("show stat {id} 4 -1")).collect();
        let commands = format!("{}\n", commands.join("; "));
        let counted = query::ask(socket, commands.as_bytes(), &BackgroundWorker::default(), || {
            ServerTotalsParser::new(due)
        })
        .await;
        self.known.extend(counted.parsed.unwrap_or_default());
    }

    /// Returns the name and the id of each backend that has to be counted now.
    fn take_due(&mut self, now: Instant, sample: &ServiceCountsSample) -> Vec<(String, u64)> {
        self.known.retain(|name, _| sample.backends.contains_key(name));
        let mut in_doubt = Vec::new();
        for (name, backend) in &sample.backends {
            if let Some(total) = backend.servers.total {
                self.known.insert(name.clone(), total);
            } else if self.known.get(name) != Some(&backend.servers.up) {
                in_doubt.push((name.clone(), backend.id));
            }
        }
        if in_doubt.is_empty() {
            return in_doubt;
        }
        let pause = match self.pause {
            Some((end, _)) if now < end => return Vec::new(),
            Some((end, last)) if now < end + PAUSE_MAX => PAUSE_MAX.min(2 * last),
            Some(_) | None => PAUSE_MIN,
        };
        self.pause = Some((now + pause, pause));
        in_doubt
    }

    /// Adds the totals to the backends of `sample`. A total below the servers that are up is outdated.
    pub(super) fn complete(&self, sample: &ServiceCountsSample) -> BTreeMap<String, ServerCount> {
        let mut counts = BTreeMap::new();
        for (name, backend) in &sample.backends {
            let up = backend.servers.up;
            let total = self.known.get(name).copied().filter(|total| *total >= up);
            counts.insert(name.clone(), ServerCount { up, total });
        }
        counts
    }
}

/// Parses one table for each of the backends that were asked for. A table that is cut off counts for nothing.
struct ServerTotalsParser {
    /// The backends whose tables have not ended yet.
    asked: VecDeque<String>,
    table: StatsCsvParser<{ ServerStats::COLUMNS.len() }>,
    count: u32,
    totals: Vec<(String, u32)>,
}

impl ServerTotalsParser {
    fn new(asked: Vec<(String, u64)>) -> Self {
        let asked = asked.into_iter().map(|(name, _)| name).collect();
        Self { asked, table: StatsCsvParser::new(ServerStats::COLUMNS), count: 0, totals: Vec::new() }
    }
}

impl SocketResponseParser for ServerTotalsParser {
    type Output = Vec<(String, u32)>;

    fn on_line(&mut self, line: &str) {
        if let Some(server) = self.table.row(line).map(ServerStats::of_row) {
            // After a reload, the number of a backend may select another one.
            let is_asked = self.asked.front().is_some_and(|name| name == server.backend);
            self.count += u32::from(is_asked && !server.is_unresolved);
        } else if line.is_empty() {
            if let Some(name) = self.asked.pop_front()
                && self.table.is_complete()
            {
                self.totals.push((name, self.count));
            }
            self.table = StatsCsvParser::new(ServerStats::COLUMNS);
            self.count = 0;
        }
    }

    fn finish(self) -> Option<Self::Output> {
        Some(self.totals)
    }
}

#[cfg(test)]
mod tests {
    use super::super::BackendServerCount;
    use super::*;

    fn sample(up: u32, total: Option<u32>) -> ServiceCountsSample {
        let backend = BackendServerCount { id: 4, servers: ServerCount { up, total } };
        ServiceCountsSample {
            backends: [("shop".to_owned(), backend)].into(),
            ..ServiceCountsSample::default()
        }
    }

    /// Returns the seconds of one hour at which HAProxy is asked. The backend has three servers.
    fn asked_at(sample_at: impl Fn(u64) -> ServiceCountsSample) -> Vec<u64> {
        let mut totals = ServerTotalsCache::default();
        let start = Instant::now();
        let mut seconds = Vec::new();
        for second in 0..3600 {
            for (name, _) in totals.take_due(start + Duration::from_secs(second), &sample_at(second)) {
                totals.known.insert(name, 3);
                seconds.push(second);
            }
        }
        seconds
    }

    #[test]
    fn a_complete_backend_is_counted_once_at_most() {
        assert_eq!(asked_at(|_| sample(3, None)), [0]);
        assert!(asked_at(|second| sample(3, (second < 120).then_some(3))).is_empty());
    }

    #[test]
    fn a_lost_or_flapping_server_is_counted_ever_more_rarely() {
        let lost = asked_at(|_| sample(2, None));
        assert_eq!(lost, [0, 5, 15, 35, 75, 155, 315, 635, 1235, 1835, 2435, 3035]);
        assert_eq!(asked_at(|second| sample(2 + u32::from(second % 2 == 0), None)).len(), lost.len());
    }

    #[test]
    fn a_change_after_a_quiet_time_is_counted_at_once() {
        let is_down = |second| second < 200 || (2000..2010).contains(&second);
        let asked = asked_at(|second| sample(3 - u32::from(is_down(second)), None));
        assert_eq!(asked, [0, 5, 15, 35, 75, 155, 2000, 2005]);
    }

    #[test]
    fn an_outdated_total_is_not_shown() {
        let totals = ServerTotalsCache { known: [("shop".to_owned(), 3)].into(), pause: None };
        let total = |up| totals.complete(&sample(up, None))["shop"].total;
        assert_eq!([total(2), total(3), total(4)], [Some(3), Some(3), None]);
    }

    #[test]
    fn every_server_with_an_address_counts() {
        let head = "# pxname,svname,status\n";
        let shop = "shop,a,UP\nshop,b,DOWN\nshop,c,MAINT\nshop,d,MAINT (resolution)\n";
        let answer = format!("{head}{shop}\n{head}\n{head}mail,a,UP\n");
        let asked = ["shop", "empty", "mail"].map(|name| (name.to_owned(), 0));
        let totals = crate::stat::parse([answer], ServerTotalsParser::new(asked.into())).unwrap();
        assert_eq!(totals, [("shop".to_owned(), 3), ("empty".to_owned(), 0)]);
    }
}
