//! `vipctl drill --watch`: runs the drill's clients without moving anything, and shows on one timeline what they saw and
//! what the cluster did.

use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use vipctl_admin_client::VipctlAdminClient;
use vipctl_common::error::CliError;
use vipctl_common::render::{self, TableColumn};
use vipctl_common::signals::InterruptSignals;
use vipd_api::proto::{HistoryRequest, Move};
use vipd_model::WallMs;

use super::clients::{
    DrillConnectionAttempt, DrillConnectionError, DrillConnectionOutcome, DrillConnectionStats,
    DrillFrontend, HELD, HELD_INTERVAL, HeldConnectionEnd,
};
use super::steps::FailoverDrill;
use crate::moves;

/// A connection that takes this long belongs to a gap although it was answered, because its first SYN was probably lost.
const SYN_RETRANSMISSION: Duration = Duration::from_secs(1);

/// Held connections that break within this time of the first one share a row. Each checks its connection at least once a
/// second, so one fault breaks them at slightly different times.
const SAME_BREAK: Duration = Duration::from_millis(1500);

/// A time in which new connections failed or had to retry.
#[derive(Debug, PartialEq, Serialize)]
struct ServiceGap {
    at: String,
    /// From the start of the first such connection to the start of the next one that was answered at once.
    ms: u128,
    /// Whether the gap lasted until the end of the watch.
    is_open: bool,
    failed: u64,
    slow: u64,
}

/// Held connections that broke together, in the same way.
#[derive(Serialize)]
struct BrokenConnections {
    at: String,
    /// `reset`, `hung` or `failed`.
    kind: &'static str,
    connections: u64,
    #[serde(skip)]
    began: Instant,
}

#[derive(Serialize)]
struct DrillWatchOutput {
    service: std::net::SocketAddr,
    watched_ms: u128,
    #[serde(flatten)]
    seen: DrillConnectionStats,
    longest_gap_ms: u128,
    gaps: Vec<ServiceGap>,
    breaks: Vec<BrokenConnections>,
    /// When the service first closed a held connection cleanly.
    first_closed_at: Option<String>,
    /// The moves since the watch began, oldest first.
    moves: Vec<Move>,
    /// Why `moves` may be incomplete.
    moves_unknown: Option<String>,
}

/// Converts the clients' monotonic times to the time of day.
struct WallClockAnchor {
    began: Instant,
    wall: WallMs,
}

impl WallClockAnchor {
    fn start() -> Self {
        Self { began: Instant::now(), wall: vipd_runtime::clock::wall() }
    }

    fn rfc3339(&self, at: Instant) -> String {
        WallMs(self.wall.0 + (at - self.began).as_millis() as u64).rfc3339()
    }
}

pub(super) async fn run(drill: &FailoverDrill<'_>, time: Duration) -> Result<ExitCode, CliError> {
    let (known, _) = history(drill.client).await?;
    let mut signals = InterruptSignals::catch(super::interrupted())?;
    let (stop, stopped) = watch::channel(());
    let clock = WallClockAnchor::start();
    let attempts = tokio::spawn(drill.frontend.clone().open_connections(stopped.clone()));
    let holders: JoinSet<_> =
        (0..HELD).map(|_| keep_one_open(drill.frontend.clone(), stopped.clone())).collect();
    drill.tell(&format!("watching {}; ^C ends the watch early", drill.frontend.address));
    // A signal ends the watch like the end of its time, so the operator still gets the result.
    let _ = signals.unless_received(sleep(time)).await;
    let ended = Instant::now();
    drop(stop);

    let attempts = attempts.await.unwrap_or_default();
    let mut fates: Vec<_> = holders.join_all().await.into_iter().flatten().collect();
    fates.sort_by_key(|(at, _)| *at);
    let gaps = gaps(&attempts, ended, &clock);
    let breaks = breaks(&fates, &clock);
    let first_closed = fates.iter().find(|(_, fate)| matches!(fate, Ok(HeldConnectionEnd::Closed)));
    let first_closed_at = first_closed.map(|(at, _)| clock.rfc3339(*at));
    let mut seen = DrillConnectionStats::default();
    attempts.into_iter().for_each(|attempt| seen.count(DrillConnectionOutcome::New(attempt.result)));
    fates.into_iter().for_each(|(_, fate)| seen.count(DrillConnectionOutcome::Held(fate)));
    let (moves, moves_unknown) = moves_since(drill.client, &known).await;

    let page = DrillWatchOutput {
        service: drill.frontend.address,
        watched_ms: (ended - clock.began).as_millis(),
        longest_gap_ms: gaps.iter().map(|gap| gap.ms).max().unwrap_or(0),
        seen,
        gaps,
        breaks,
        first_closed_at,
        moves,
        moves_unknown,
    };
    drill.output.print(&page, || timeline(&page) + &summary(&page))?;
    Ok(if page.gaps.is_empty() && page.breaks.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Holds a connection, and replaces it whenever it terminates, so that a second fault is measured too. Returns when and
/// how each connection terminated.
async fn keep_one_open(
    frontend: DrillFrontend,
    stopped: watch::Receiver<()>,
) -> Vec<(Instant, Result<HeldConnectionEnd, DrillConnectionError>)> {
    let mut fates = Vec::new();
    while stopped.has_changed().is_ok() {
        // A connect that fails is not recorded, because the gaps show it.
        if let Ok(stream) = frontend.connect().await {
            let fate = frontend.hold_open(stream, stopped.clone()).await;
            fates.push((Instant::now(), fate));
        }
        sleep(HELD_INTERVAL).await;
    }
    fates
}

/// Returns the moves, newest first, and whether the member that listed them has a majority.
async fn history(client: &VipctlAdminClient) -> Result<(Vec<Move>, bool), CliError> {
    let deadline = client.deadline();
    let mut session = client.connect(deadline).await?;
    let moves = session.history(HistoryRequest { limit: 0 }, deadline).await?.moves;
    Ok((moves, session.has_majority()))
}

/// Returns the moves that are not in `known`, and why some may be missing. The fault may have hit the asked member, and
/// that must not cost the clients' figures.
async fn moves_since(client: &VipctlAdminClient, known: &[Move]) -> (Vec<Move>, Option<String>) {
    let is_new = |one: &Move| !known.iter().any(|old| (&old.at, &old.to) == (&one.at, &one.to));
    match history(client).await {
        Ok((moves, has_majority)) => (
            moves.into_iter().rev().filter(is_new).collect(),
            (!has_majority).then(|| "no member with a majority answered".to_owned()),
        ),
        Err(error) => (Vec::new(), Some(error.to_string())),
    }
}

/// `attempts` are in the order of their start.
fn gaps(attempts: &[DrillConnectionAttempt], ended: Instant, clock: &WallClockAnchor) -> Vec<ServiceGap> {
    attempts.split_inclusive(is_prompt).filter_map(|run| gap_in(run, ended, clock)).collect()
}

fn gap_in(run: &[DrillConnectionAttempt], ended: Instant, clock: &WallClockAnchor) -> Option<ServiceGap> {
    // Each run ends with the prompt connection that closes it, except for the last one.
    let next = run.last().filter(|last| is_prompt(last));
    let missed = run.get(..run.len() - usize::from(next.is_some()))?;
    let began = missed.first()?.began;
    let failed = missed.iter().filter(|attempt| attempt.result.is_err()).count() as u64;
    Some(ServiceGap {
        at: clock.rfc3339(began),
        ms: next.map_or(ended, |next| next.began).saturating_duration_since(began).as_millis(),
        is_open: next.is_none(),
        failed,
        slow: missed.len() as u64 - failed,
    })
}

fn is_prompt(attempt: &DrillConnectionAttempt) -> bool {
    matches!(attempt.result, Ok(took) if took < SYN_RETRANSMISSION)
}

/// `fates` are in the order of their time.
fn breaks(
    fates: &[(Instant, Result<HeldConnectionEnd, DrillConnectionError>)],
    clock: &WallClockAnchor,
) -> Vec<BrokenConnections> {
    let mut breaks: Vec<BrokenConnections> = Vec::new();
    for (at, fate) in fates {
        let kind = match fate {
            Ok(_) => continue,
            Err(DrillConnectionError::Reset) => "reset",
            Err(DrillConnectionError::Hung) => "hung",
            Err(DrillConnectionError::Unanswered | DrillConnectionError::Other(_)) => "failed",
        };
        match breaks.iter_mut().rfind(|one| one.kind == kind && *at - one.began < SAME_BREAK) {
            Some(same) => same.connections += 1,
            None => {
                breaks.push(BrokenConnections { at: clock.rfc3339(*at), kind, connections: 1, began: *at })
            }
        }
    }
    breaks
}

fn timeline(page: &DrillWatchOutput) -> String {
    let gaps = page.gaps.iter().map(|gap| {
        let length = format!("{}{} ms", if gap.is_open { "at least " } else { "" }, gap.ms);
        let failed = render::connections(gap.failed);
        let slow = gap.slow;
        (&gap.at, "clients", format!("gap of {length}: {failed} failed, {slow} took a second or more"))
    });
    let breaks = page
        .breaks
        .iter()
        .map(|one| (&one.at, "clients", format!("held connections {}: {}", one.kind, one.connections)));
    let moves = page.moves.iter().map(|one| (&one.at, "vipd", moves::move_in_words(one)));
    let mut events: Vec<_> = gaps.chain(breaks).chain(moves).collect();
    if events.is_empty() {
        return String::new();
    }
    events.sort_by_key(|(at, ..)| WallMs::of_rfc3339(at));
    let rows = events.into_iter().map(|(at, who, what)| vec![moves::time_ms(at), who.to_owned(), what]);
    render::TerminalWidth::of_stdout()
        .table(&["WHEN", "SEEN BY", "WHAT"].map(TableColumn::left), rows.collect())
        + "\n"
}

fn summary(page: &DrillWatchOutput) -> String {
    let DrillConnectionStats {
        new_answered,
        new_failed,
        held_broken,
        held_reset,
        held_hung,
        held_closed,
        ..
    } = page.seen;
    let mut text = format!(
        "watched           {} for {:.1} s\n\
         new connections   {new_answered} answered, {new_failed} failed; the longest gap was {} ms\n\
         held connections  {held_broken} broken: {held_reset} reset, {held_hung} hung; {held_closed} closed by the service\n",
        page.service,
        page.watched_ms as f64 / 1e3,
        page.longest_gap_ms,
    );
    text += &match &page.moves_unknown {
        None => format!("moves             {}\n", page.moves.len()),
        Some(why) => format!("moves             unknown: {}; see vipctl history\n", render::clean(why)),
    };
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_ends_with_a_prompt_response() {
        let clock = WallClockAnchor { began: Instant::now(), wall: WallMs(0) };
        let at = |ms| clock.began + Duration::from_millis(ms);
        // Each value is the time that a connection took in ms, or `None` if it failed. A connection starts every 20 ms.
        let times = [Some(1), None, None, Some(1_020), Some(3), Some(900), None];
        let attempt = |(took, turn): (Option<u64>, u64)| DrillConnectionAttempt {
            began: at(20 * turn),
            result: took.map(Duration::from_millis).ok_or(DrillConnectionError::Unanswered),
        };
        let attempts: Vec<DrillConnectionAttempt> = times.into_iter().zip(0..).map(attempt).collect();
        let expected = [
            ServiceGap { at: "1970-01-01T00:00:00.02Z".into(), ms: 60, is_open: false, failed: 2, slow: 1 },
            ServiceGap { at: "1970-01-01T00:00:00.12Z".into(), ms: 15, is_open: true, failed: 1, slow: 0 },
        ];
        assert_eq!(gaps(&attempts, at(135), &clock), expected);
    }
}
