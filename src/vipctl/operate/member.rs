//! `vipctl member`

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use vipctl_admin_client::VipctlAdminClient;
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::duration;
use vipctl_common::error::CliError;
use vipctl_common::render::{self, TableColumn, TextStyle, dash, tone};
use vipd_api::proto::members_request::Change;
use vipd_api::proto::{Member, Members, MembersRequest, Newcomer, Status};
use vipd_api::words::MemberRole;
use vipd_model::millis;

use crate::moves;

/// List, add, promote, remove and replace members
#[derive(Args)]
#[command(after_help = "\
A member that was wiped comes back by itself under its old name and address: nothing is to be done here.

Examples:
  vipctl member list
  vipctl member add az-d --peer 10.0.4.10:7400 && vipctl member promote az-d
  vipctl member replace az-c az-d --peer 10.0.4.10:7400
  vipctl member remove az-c")]
pub struct MemberArguments {
    #[command(subcommand)]
    verb: MemberCommand,
}

#[derive(Subcommand)]
enum MemberCommand {
    /// List the members, and show which of them vote
    #[command(after_help = "Example:\n  vipctl member list -o json | jq '.members[] | select(.voter)'")]
    List,
    /// Add a new member as a learner: it receives the log and does not vote
    ///
    /// Start the new member's vipd before or while this command runs. Its vipd.toml must list all members, including
    /// itself. The command returns when the new member has the log. It is refused (exit 4) if another member has this
    /// name or address, or if the new member does not appear within --wait.
    #[command(after_help = "Example:\n  vipctl member add az-d --peer 10.0.4.10:7400 --wait 1m")]
    Add {
        /// The new member, as its own vipd.toml names it
        #[arg(value_name = "NAME")]
        member: String,
        #[command(flatten)]
        newcomer: NewMemberArguments,
        /// How long it may take, in addition to --timeout: 500ms, 10s, 2m
        #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration::parse)]
        wait: Duration,
    },
    /// Make a learner a voter
    ///
    /// Refused (exit 4) if the learner does not answer or lags, or if the cluster would lose its majority.
    #[command(after_help = "Example:\n  vipctl member promote az-d")]
    Promote {
        /// The learner, as vipctl member list names it
        #[arg(value_name = "NAME")]
        member: String,
        /// How long it may take, in addition to --timeout: 500ms, 10s, 2m
        #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration::parse)]
        wait: Duration,
    },
    /// Take a member out of the cluster, dead or alive
    ///
    /// An owner hands over first. Refused (exit 4) if the remaining voters that answer are not a majority. The removed
    /// member's vipd reports that it was removed, and does no harm. Stop it.
    ///
    /// Connections that the member still serves are reset. To let them end first, drain it with --until-idle.
    #[command(after_help = "\
Examples:
  vipctl member remove az-c
  vipctl drain az-c --until-idle && vipctl member remove az-c")]
    Remove {
        /// The member, as vipctl member list names it
        #[arg(value_name = "NAME")]
        member: String,
        /// Succeed without a change if the cluster has no such member
        #[arg(long)]
        if_present: bool,
        /// Hand over even if the cluster is paused, or the other members would serve the clients worse
        #[arg(long)]
        force: bool,
        /// How long to wait, in addition to --timeout: 500ms, 10s, 2m
        #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration::parse)]
        wait: Duration,
    },
    /// Replace an old member with a new one, in a single change
    ///
    /// This is add, promote and remove together, but the number of voters never changes. Without NEW the member keeps
    /// its name and gets another address. Its old process must not run any more.
    ///
    /// Connections that the old member still serves are reset. To let them end first, drain it with --until-idle.
    #[command(after_help = "\
Examples:
  vipctl member replace az-c az-d --peer 10.0.4.10:7400
  vipctl drain az-c --until-idle && vipctl member replace az-c az-d --peer 10.0.4.10:7400
  vipctl member replace az-c --peer 10.0.3.11:7400")]
    Replace {
        /// The member to replace, as vipctl member list names it
        #[arg(value_name = "OLD")]
        old: String,
        /// The new member, as its own vipd.toml names it. Without it, OLD comes back at another address
        #[arg(value_name = "NEW")]
        new: Option<String>,
        #[command(flatten)]
        newcomer: NewMemberArguments,
        /// If the cluster has no member OLD, add the new member and promote it
        #[arg(long)]
        or_add: bool,
        /// Hand over even if the cluster is paused, or the other members would serve the clients worse
        #[arg(long)]
        force: bool,
        /// How long it may take, in addition to --timeout: 500ms, 10s, 2m
        #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration::parse)]
        wait: Duration,
    },
}

/// The initial settings of a new member. They apply until the member reports the settings from its own `vipd.toml`.
#[derive(Args)]
struct NewMemberArguments {
    /// The address at which the other members reach it
    #[arg(long, value_name = "HOST:PORT")]
    peer: String,
    /// The address at which operators reach it
    #[arg(long, value_name = "HOST:PORT")]
    admin: Option<String>,
    /// The member votes, and never owns the VIP
    #[arg(long)]
    witness: bool,
    /// Its priority as the target of a move; the highest is preferred, 100 is the default
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=1000))]
    priority: Option<u32>,
}

impl NewMemberArguments {
    fn named(self, name: String) -> Newcomer {
        let NewMemberArguments { peer, admin, witness, priority } = self;
        Newcomer { name, peer, admin, witness, priority }
    }
}

pub async fn run(
    client: &VipctlAdminClient,
    output: OutputFormat,
    arguments: MemberArguments,
) -> Result<ExitCode, CliError> {
    let (request, wait, words) = match arguments.verb {
        MemberCommand::List => return list(client, output).await,
        MemberCommand::Remove { member, if_present: true, .. } if !is_present(client, &member).await? => {
            return nothing_to_do(client, output, &member).await;
        }
        MemberCommand::Replace { old, new, newcomer, or_add: true, wait, .. }
            if !is_present(client, &old).await? =>
        {
            let name = new.unwrap_or(old);
            if !is_present(client, &name).await? {
                let newcomer = Some(newcomer.named(name.clone()));
                change(client, MembersRequest { newcomer, ..request_for(Change::Add, String::new()) }, wait)
                    .await?;
            }
            (request_for(Change::Promote, name.clone()), wait, format!("{name} is added, and votes"))
        }
        MemberCommand::Add { member, newcomer, wait } => {
            let words = format!(
                "{member} gets the log, as a learner: vipctl member promote {member} makes it a voter"
            );
            let newcomer = Some(newcomer.named(member));
            (MembersRequest { newcomer, ..request_for(Change::Add, String::new()) }, wait, words)
        }
        MemberCommand::Promote { member, wait } => {
            let words = format!("{member} votes");
            (request_for(Change::Promote, member), wait, words)
        }
        MemberCommand::Remove { member, force, wait, .. } => {
            let words = format!("{member} is out of the cluster: stop its vipd");
            (MembersRequest { force, ..request_for(Change::Remove, member) }, wait, words)
        }
        MemberCommand::Replace { old, new, newcomer, force, wait, .. } => {
            let words = match &new {
                Some(new) if *new != old => format!("{new} is in the place of {old}: stop the vipd of {old}"),
                Some(_) | None => format!("{old} is at {}", newcomer.peer),
            };
            let newcomer = Some(newcomer.named(new.unwrap_or_else(|| old.clone())));
            (MembersRequest { newcomer, force, ..request_for(Change::Replace, old) }, wait, words)
        }
    };
    let members = change(client, request, wait).await?;
    output.print(&members, || {
        let moved = members.last_move.as_ref().map_or_default(moves::whole_move);
        format!("{moved}{}\n{}", tone(TextStyle::Good, &words), warnings(&members))
    })?;
    Ok(ExitCode::SUCCESS)
}

fn request_for(change: Change, member: String) -> MembersRequest {
    MembersRequest { change: change.into(), member, ..MembersRequest::default() }
}

/// Makes one change, and warns if it has reset connections.
async fn change(
    client: &VipctlAdminClient,
    request: MembersRequest,
    wait: Duration,
) -> Result<Members, CliError> {
    let mut session = client.connect(client.deadline()).await?;
    let is_removal = match request.change() {
        Change::Remove => true,
        Change::Replace => request.newcomer.as_ref().is_some_and(|newcomer| newcomer.name != request.member),
        _ => false,
    };
    let before = if is_removal { session.own_status(client.deadline()).await.ok() } else { None };
    let reset = before.and_then(|status| resets(&status, &request.member));
    let wait_ms = millis(wait);
    let deadline = client.deadline() + wait;
    let members = session.change_members(MembersRequest { wait_ms, ..request }, deadline).await?;
    if let Some(warning) = reset {
        console::complain(&format!("warning: {}\n", render::clean(&warning)));
    }
    Ok(members)
}

/// Returns true if the cluster has a member `name`.
pub(crate) async fn is_present(client: &VipctlAdminClient, name: &str) -> Result<bool, CliError> {
    let deadline = client.deadline();
    let status = client.connect(deadline).await?.status(deadline).await?;
    // Without a quorum the list may be old. The change itself then reports the missing quorum.
    Ok(!status.has_quorum()
        || status.members.iter().any(|m| m.name == name && m.role() != MemberRole::Removed))
}

/// Ends a command with `--if-present` for a member that is absent. JSON output is the list of the members.
pub(crate) async fn nothing_to_do(
    client: &VipctlAdminClient,
    output: OutputFormat,
    name: &str,
) -> Result<ExitCode, CliError> {
    if output == OutputFormat::Json {
        return list(client, output).await;
    }
    console::print(&format!("{} is not a member, so nothing was changed\n", render::clean(name)))?;
    Ok(ExitCode::SUCCESS)
}

/// Returns a warning if removing `member` would reset open connections. They are reset because members do not forward
/// packets to a host that has left the cluster.
fn resets(status: &Status, member: &str) -> Option<String> {
    let serves = |m: &Member| m.name == member && m.relay.as_ref().is_some_and(|relay| relay.connections > 0);
    let mut routes = status.vips.iter().flat_map(|vip| &vip.routes);
    let has_routes = routes.any(|route| route.member.as_deref() == Some(member));
    let is_serving =
        has_routes || status.owner.as_deref() == Some(member) || status.members.iter().any(serves);
    is_serving.then(|| {
        format!(
            "the open connections of {member} are reset; next time, vipctl drain {member} --until-idle lets them end before"
        )
    })
}

async fn list(client: &VipctlAdminClient, output: OutputFormat) -> Result<ExitCode, CliError> {
    let deadline = client.deadline();
    let mut session = client.connect(deadline).await?;
    let request = MembersRequest { change: Change::List.into(), ..MembersRequest::default() };
    let members = session.members(request, deadline).await?;
    if session.local.as_ref().is_some_and(|own| !own.has_quorum()) {
        let why = "this member has no majority: the list may be old; ask another member: --endpoint URL";
        console::complain(&format!("warning: {why}\n"));
    }
    output.print(&members, || page(&members))?;
    Ok(ExitCode::SUCCESS)
}

const COLUMNS: &[TableColumn] = &[
    TableColumn::left("NAME"),
    TableColumn::left("IN THE CLUSTER"),
    TableColumn::right("PRIORITY"),
    TableColumn::left("ZONE"),
    TableColumn::left("PEER"),
    TableColumn::left("ADMIN"),
    TableColumn::right("LAG"),
    TableColumn::left("DIRECTORY"),
];

fn page(members: &Members) -> String {
    let changing = if members.changing {
        format!(
            "  {} a change of the voters is half done: keep every host until the owner has completed it\n",
            tone(TextStyle::Warn, "!")
        )
    } else {
        String::new()
    };
    let table = render::table(COLUMNS, members.members.iter().map(row));
    format!("{table}{changing}{}", warnings(members))
}

fn warnings(members: &Members) -> String {
    members.warnings.iter().map(|warning| render::warning(warning)).collect()
}

fn row(m: &Member) -> Vec<String> {
    let part = match (m.role(), m.voter, m.witness) {
        (MemberRole::Removed, _, _) => tone(TextStyle::Bad, "removed"),
        (_, true, true) => "witness".to_owned(),
        (_, true, false) => "voter".to_owned(),
        (_, false, _) => tone(TextStyle::Warn, "learner"),
    };
    let lag = if m.reachable { m.lag.to_string() } else { tone(TextStyle::Bad, "silent") };
    let priority = m.priority.to_string();
    let texts = [&m.zone, &m.peer, &m.admin].map(|text| dash(text));
    let [zone, peer, admin] = texts;
    vec![tone(TextStyle::Bold, &m.name), part, priority, zone, peer, admin, lag, dash(&m.incarnation)]
}
