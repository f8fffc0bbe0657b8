//! `vipctl transfer-leader`

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use vipctl_admin_client::VipctlAdminClient;
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::duration;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render::{self, TextStyle, tone};
use vipd_api::proto::{Move, Right, TransferLeaderRequest, TransferLeaderResponse};
use vipd_model::millis;

use crate::{moves, progress};

/// Move the VIP to another member; returns when the route has moved
///
/// Without --to the best healthy member is chosen: by priority, then by lag. The deadline is --timeout plus --wait. The
/// cluster accepts one transfer a second.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl transfer-leader --dry-run
  vipctl transfer-leader --to az-b --wait 30s")]
pub struct TransferLeaderArguments {
    /// The new owner of the VIP
    #[arg(long, value_name = "NAME")]
    to: Option<String>,
    /// A member name given without --to, as in vipctl drain NAME. It is parsed only so that the error can suggest --to
    #[arg(value_name = "NAME", hide = true)]
    bare_name: Option<String>,
    /// How long the routes may take to move: 500ms, 10s, 2m [default: 10s, plus 400ms for each route beyond 40]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    wait: Option<Duration>,
    /// Change nothing; say what would happen, and what EC2 said about the target's permissions
    #[arg(long)]
    dry_run: bool,
    /// Move the VIP even if the cluster is paused, or the target would serve the clients worse
    #[arg(long)]
    force: bool,
}

pub async fn run(
    client: &VipctlAdminClient,
    output: OutputFormat,
    arguments: TransferLeaderArguments,
) -> Result<ExitCode, CliError> {
    if let Some(name) = &arguments.bare_name {
        let cause = format!("unexpected argument '{name}': the new owner is named by --to");
        return Err(CliError::new(CliErrorKind::Usage, cause, format!("vipctl transfer-leader --to {name}")));
    }
    let mut session = client.connect(client.deadline()).await?;
    let wait = arguments.wait.unwrap_or_else(|| progress::wait_for_routes(session.local.as_ref()));
    let request = TransferLeaderRequest {
        to: arguments.to,
        wait_ms: millis(wait),
        dry_run: arguments.dry_run,
        force: arguments.force,
    };
    let deadline = client.deadline() + wait;
    let answer = progress::while_routes_move(client, session.transfer_leader(request, deadline)).await?;
    let last_move = answer.last_move.clone().ok_or_else(|| {
        let next = "see vipctl history -n 1";
        CliError::new(CliErrorKind::Failed, format!("{}: answered without a move", session.endpoint), next)
    })?;
    if arguments.dry_run {
        let TransferLeaderResponse { dry_run, rights, not_asked, warnings, .. } = &answer;
        let page =
            TransferPreviewOutput { last_move: &last_move, dry_run: *dry_run, rights, not_asked, warnings };
        output.print(&page, || preview_text(&page))?;
    } else {
        output.print(&last_move, || moves::whole_move(&last_move))?;
        console::warn(&answer.warnings);
    }
    Ok(ExitCode::SUCCESS)
}

/// The result of a dry run: the move that would happen, and what is known about the target's permissions.
#[derive(Serialize)]
struct TransferPreviewOutput<'a> {
    #[serde(flatten)]
    last_move: &'a Move,
    dry_run: bool,
    rights: &'a [Right],
    not_asked: &'a [String],
    warnings: &'a [String],
}

fn preview_text(page: &TransferPreviewOutput<'_>) -> String {
    let &TransferPreviewOutput { last_move: m, rights, not_asked, warnings, .. } = page;
    let mut text = format!("would move: {}\n", moves::move_in_words(m));
    for right in rights {
        let table = render::clean(&right.route_table);
        let said = if right.allowed {
            format!("{} may change it, EC2 said {} s ago (DryRun)", render::clean(&m.to), right.age_ms / 1000)
        } else {
            tone(TextStyle::Bad, &right.error)
        };
        text.push_str(&format!("  {table}  {said}\n"));
    }
    for table in not_asked {
        text.push_str(&format!("  {}  EC2 was not asked yet\n", render::clean(table)));
    }
    for warning in warnings {
        text.push_str(&format!("  {}", render::warning(warning)));
    }
    text.push_str(&format!("{}\n", tone(TextStyle::Dim, "nothing was changed")));
    text
}
