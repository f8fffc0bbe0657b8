//! `vipctl history`

use std::process::ExitCode;

use clap::Args;
use vipd_api::proto::{HistoryRequest, Move, Status};
use vipd_cli::console::Output;
use vipd_cli::error::Error;
use vipd_cli::render::{self, Column, Tone, clean, dash, tone};
use vipd_client::Client;

use crate::moves::{self, ms};

/// Show past moves, newest first, with the duration of each phase
///
/// The moves come from the asked member's copy of the log. The first line names that member. If it has no majority, a
/// second line warns that newer moves may be missing. With -o json only the list is printed. If there are many moves
/// and many route tables, the older moves are shown without EC2's request ids. The field request_ids_left_out counts
/// the omitted ids.
///
/// With zonal routing, a reassignment is listed whenever route tables or Elastic IPs go to another member.
///
/// The new owner times each move, starting from the old owner's last message. In a switchover, the old owner sends that
/// message only after it has judged HAProxy's health and finished its own EC2 calls.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl history -n 3
  vipctl history -n 0 -o json | jq '.[] | [.at, .kind, .total_ms] | @tsv' -r")]
pub struct Arguments {
    /// How many moves to show; 0 shows all that the cluster keeps
    #[arg(short = 'n', long = "limit", value_name = "N", default_value_t = 10)]
    limit: u32,
}

pub async fn run(client: &Client, output: Output, arguments: &Arguments) -> Result<ExitCode, Error> {
    let deadline = client.deadline();
    let mut session = client.connect(deadline).await?;
    let request = HistoryRequest { limit: arguments.limit };
    let mut moves = session.history(request, deadline).await?.moves;
    for m in &mut moves {
        m.at = moves::time_ms(&m.at);
    }
    output.print(&moves, || seen_by(session.local.as_ref()) + &page(&moves))?;
    Ok(ExitCode::SUCCESS)
}

/// Returns a header showing which member supplied the history. The header warns if the member has no quorum, because
/// the member's copy of the log may then lack newer moves.
fn seen_by(member: Option<&Status>) -> String {
    let Some(member) = member else { return String::new() };
    let name = clean(&member.seen_by);
    let mut line = format!("{}   {} {name}\n", tone(Tone::Bold, &member.cluster), tone(Tone::Dim, "seen by"));
    if !member.has_quorum() {
        let why = "it has no majority: newer moves may be missing; ask another member: --endpoint URL";
        line.push_str(&format!("  {} {why}\n", tone(Tone::Warn, "!")));
    }
    line + "\n"
}

fn page(moves: &[Move]) -> String {
    if moves.is_empty() {
        return "no moves yet\n".into();
    }
    let columns = [
        Column::left("WHEN"),
        Column::left("KIND"),
        Column::left("FROM"),
        Column::left("TO"),
        Column::right("TERM"),
        Column::right("TOTAL"),
        Column::left("REASON"),
    ];
    let rows = moves.iter().map(|m| {
        vec![
            dash(&m.at),
            moves::move_kind(m),
            dash(m.from.as_deref().unwrap_or_default()),
            dash(&m.to),
            m.term.to_string(),
            m.total_ms.map_or_else(|| "-".into(), ms),
            dash(&m.reason),
        ]
    });
    let width = render::Width::of_stdout();
    let mut page = width.table(&columns, rows.collect());
    for m in moves {
        page.push('\n');
        page.push_str(&width.paragraph(&format!("{}  ", tone(Tone::Dim, &m.at)), &moves::move_in_words(m)));
        page.push_str(&moves::waterfall(m));
        if !m.request_ids.is_empty() {
            let ids = tone(Tone::Dim, &m.request_ids.join(" "));
            page.push_str(&width.paragraph(&format!("  {} ", tone(Tone::Dim, "EC2 requests")), &ids));
        }
        if m.request_ids_left_out != 0 {
            let left_out = format!("{} left out: the new owner's log has them", m.request_ids_left_out);
            page.push_str(&format!("  {} {left_out}\n", tone(Tone::Dim, "EC2 requests")));
        }
    }
    page
}
