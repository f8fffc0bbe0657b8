//! `vipctl history`

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use vipctl_admin_client::VipctlAdminClient;
use vipctl_common::console::OutputFormat;
use vipctl_common::error::CliError;
use vipctl_common::render::{self, TableColumn, TerminalWidth, TextStyle, clean, dash, tone};
use vipd_api::proto::{
    ClusterEvent, History, HistoryRequest, Move, OperatorRequest, Outage, OutageCause, Reset, Status,
};
use vipd_api::verdict::Verdict;

use crate::moves::{self, ms};

/// Show the outages, moves, changes, absent members and operators' requests, newest first
///
/// Every member tells the same story. The first line names the asked member. If it has no majority, a second line warns
/// that newer entries may be missing. The moves come from the Raft log. The other entries are kept in the members'
/// memory, and a line below the table says since when they are complete.
///
/// With -o json only the list of the moves is printed, unless you add --timeline. If there are many moves and many route
/// tables, the older moves are shown without EC2's request ids. The field request_ids_left_out counts the omitted ids.
///
/// With zonal routing, a reassignment is listed whenever route tables or Elastic IPs go to another member.
///
/// The new owner times each move, starting from the old owner's last message. In a switchover, the old owner sends that
/// message only after it has judged HAProxy's health and finished its own EC2 calls.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl history -n 3 --details
  vipctl history -n 0 -o json | jq '.[] | [.at, .kind, .total_ms] | @tsv' -r
  vipctl history -n 0 -o json --timeline | jq '[.outages[].total_ms] | add'")]
pub struct HistoryArguments {
    /// How many entries of each kind to show. Only outages go further back than the moves. 0 shows all that the cluster keeps
    #[arg(short = 'n', long = "limit", value_name = "N", default_value_t = 10)]
    limit: u32,
    /// With -o json, print an object with the lists moves, outages, events, resets and requests
    #[arg(long)]
    timeline: bool,
    /// Also show the phases of each move, and the ids of its requests to EC2
    #[arg(long)]
    details: bool,
}

pub async fn run(
    client: &VipctlAdminClient,
    output: OutputFormat,
    arguments: &HistoryArguments,
) -> Result<ExitCode, CliError> {
    let deadline = client.deadline();
    let mut session = client.connect(deadline).await?;
    let request = HistoryRequest { limit: arguments.limit };
    let mut history = session.history(request, deadline).await?;
    for m in &mut history.moves {
        m.at = moves::time_ms(&m.at);
    }
    let text = || seen_by(session.local.as_ref()) + &page(&history, arguments.details);
    if arguments.timeline {
        output.print(&history, text)?;
    } else {
        output.print(&history.moves, text)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns a header showing which member supplied the history. The header warns if the member has no quorum, because
/// the member's copy of the log may then lack newer moves.
fn seen_by(member: Option<&Status>) -> String {
    let Some(member) = member else { return String::new() };
    let name = clean(&member.seen_by);
    let mut line =
        format!("{}   {} {name}\n", tone(TextStyle::Bold, &member.cluster), tone(TextStyle::Dim, "seen by"));
    if !member.has_quorum() {
        let why = "it has no majority: newer moves may be missing; ask another member: --endpoint URL";
        line.push_str(&format!("  {} {why}\n", tone(TextStyle::Warn, "!")));
    }
    line + "\n"
}

fn page(history: &History, with_details: bool) -> String {
    let width = TerminalWidth::of_stdout();
    let mut page = table(history, width);
    let left_out = history.entries_left_out.saturating_add(history.moves_left_out);
    if left_out > 0 {
        page.push_str(&format!("older entries left out: {left_out}; vipctl history -n 0 shows all\n"));
    }
    let known = match history.outages_known_since.as_deref().filter(|since| *since != history.known_since()) {
        Some(since) => {
            format!("outages are known since {since}, and the other entries since {}", history.known_since())
        }
        None => format!("outages and the other entries are known since {}", history.known_since()),
    };
    page.push_str(&width.paragraph("", &tone(TextStyle::Dim, &known)));
    for outage in history.outages.iter().filter(|outage| outage.causes.len() > 1) {
        page.push_str(&format!("\n{}  the causes of this outage\n", tone(TextStyle::Dim, &outage.at)));
        for cause in &outage.causes {
            page.push_str(
                &width.paragraph(&format!("  {} ", tone(TextStyle::Dim, &cause.at)), &in_words(cause)),
            );
        }
    }
    if with_details {
        page.extend(history.moves.iter().map(|m| details(m, width)));
    }
    page
}

fn table(history: &History, width: TerminalWidth) -> String {
    let mut rows: Vec<Vec<String>> = history.moves.iter().map(move_row).collect();
    rows.extend(history.outages.iter().map(outage_row));
    rows.extend(history.events.iter().map(event_row));
    rows.extend(history.resets.iter().map(reset_row));
    rows.extend(history.requests.iter().map(request_row));
    if rows.is_empty() {
        return "no moves yet\n".into();
    }
    let columns = [
        TableColumn::left("WHEN"),
        TableColumn::left("KIND"),
        TableColumn::left("FROM"),
        TableColumn::left("TO"),
        TableColumn::right("TERM"),
        TableColumn::right("TOTAL"),
        TableColumn::left("REASON"),
    ];
    // The times sort as text.
    rows.sort_by(|one, other| other.first().cmp(&one.first()));
    width.table(&columns, rows)
}

fn move_row(m: &Move) -> Vec<String> {
    vec![
        dash(&m.at),
        moves::move_kind(m),
        dash(m.from.as_deref().unwrap_or_default()),
        dash(&m.to),
        m.term.to_string(),
        m.total_ms.map_or_else(|| "-".into(), ms),
        dash(&move_reason(m)),
    ]
}

fn move_reason(m: &Move) -> String {
    match m.phases_ms.as_ref().and_then(|phases| phases.detect).filter(|_| m.waited_for_majority) {
        Some(waited_ms) => {
            format!("{}, and the move waited {:.0} s for a majority", m.reason, waited_ms / 1000.0)
        }
        None => m.reason.clone(),
    }
}

/// Says how long something has lasted.
fn length(total_ms: Option<u64>) -> String {
    let Some(seconds) = total_ms.map(|ms| Duration::from_millis(ms).as_secs_f64().round() as u64) else {
        return "goes on".to_owned();
    };
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7200 => format!("{} min {} s", seconds / 60, seconds % 60),
        _ => format!("{} h {} min", seconds / 3600, seconds / 60 % 60),
    }
}

/// The row of an entry that is no move.
fn row(at: &str, kind: String, reason: &str) -> Vec<String> {
    vec![dash(at), kind, dash(""), dash(""), dash(""), dash(""), dash(reason)]
}

fn outage_row(outage: &Outage) -> Vec<String> {
    let cause = outage.causes.first().map_or_default(in_words);
    let effect = match outage.verdict.parse() {
        Ok(Verdict::PartlyServed) => "; some clients were served",
        Ok(Verdict::ProbablyNotServed) => "; clients were probably not served",
        _ => "",
    };
    let more = if outage.causes.len() > 1 { " (more below)" } else { "" };
    row(
        &outage.at,
        tone(TextStyle::Bad, "outage"),
        &format!("{}: {cause}{effect}{more}", length(outage.total_ms)),
    )
}

fn event_row(event: &ClusterEvent) -> Vec<String> {
    let ClusterEvent { at, kind, description, operator, .. } = event;
    let words = match kind.as_str() {
        "change" if operator.is_empty() => description.clone(),
        "change" => format!("{description}, by {operator}"),
        "member" if event.until.is_some() => {
            format!("{}: {description}; that is over", length(event.total_ms))
        }
        _ => format!("{}: {description}", length(event.total_ms)),
    };
    row(at, clean(kind), &words)
}

fn in_words(cause: &OutageCause) -> String {
    if cause.has_majority {
        clean(&cause.cause)
    } else {
        clean(&format!("{} (seen by {}, without a majority)", cause.cause, cause.seen_by))
    }
}

fn reset_row(Reset { at, member, connections, reason }: &Reset) -> Vec<String> {
    let connections = render::connections(*connections);
    row(at, tone(TextStyle::Warn, "reset"), &format!("{connections} reset on {member}: {reason}"))
}

fn request_row(OperatorRequest { at, operator, command }: &OperatorRequest) -> Vec<String> {
    row(at, "request".to_owned(), &format!("{command}, by {operator}"))
}

/// The phases of a move, and its calls to EC2.
fn details(m: &Move, width: TerminalWidth) -> String {
    let mut text = "\n".to_owned();
    text.push_str(&width.paragraph(&format!("{}  ", tone(TextStyle::Dim, &m.at)), &moves::move_in_words(m)));
    text.push_str(&moves::waterfall(m));
    if !m.request_ids.is_empty() {
        let ids = tone(TextStyle::Dim, &m.request_ids.join(" "));
        text.push_str(&width.paragraph(&format!("  {} ", tone(TextStyle::Dim, "EC2 requests")), &ids));
    }
    if m.request_ids_left_out != 0 {
        let left_out = format!("{} left out: the new owner's log has them", m.request_ids_left_out);
        text.push_str(&format!("  {} {left_out}\n", tone(TextStyle::Dim, "EC2 requests")));
    }
    text
}
