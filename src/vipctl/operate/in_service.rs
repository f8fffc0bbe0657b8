//! `vipctl in-service`

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tokio::time::{Instant, sleep, sleep_until};
use vipctl_admin_client::VipctlAdminClient;
use vipctl_admin_client::gate::{self, InServiceQuery};
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::duration;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render::clean;
use vipd_api::advice::REFUSED_FILE;
use vipd_api::proto::Member;

/// Succeed once the asked member votes, has caught up, can serve everything declared and could start again
///
/// Run it after replacing or upgrading a host, before you move on to the next host. Until it succeeds, the cluster must
/// not lose another member. If the member is not in service, the command prints the reason and exits 4. /in-service on
/// the metrics port gives the same result.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl in-service
  vipctl in-service --wait 5m && aws autoscaling complete-lifecycle-action ...
  vipctl in-service --all --wait 5m
  systemctl reload haproxy && vipctl in-service --reloaded --all --wait 1m")]
pub struct InServiceArguments {
    /// Every member of the cluster. This also fails if drains leave only one member that may own the VIP
    #[arg(long)]
    all: bool,
    /// Ask only whether the member votes, even if it cannot serve
    #[arg(long)]
    votes: bool,
    /// Also wait until the asked member's HAProxy is newer than its files, and has shown that it still serves its clients.
    /// Exits 2 if vipd does not know those files, or may not read them
    #[arg(long)]
    reloaded: bool,
    /// How long to keep retrying, including the time for vipd to start: 500ms, 30s, 5m
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    wait: Option<Duration>,
}

#[derive(Serialize)]
struct InServiceOutput<'a> {
    in_service: Vec<&'a str>,
    /// Those of them that take no clients until an operator undrains them.
    drained: Vec<&'a str>,
}

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long the news of a reload may take to reach the asked member. `systemctl reload` may return a second before the
/// new process runs. The next health check then sees the new process id, and the report leaves at once.
const NEWS_DELAY: Duration = Duration::from_millis(1_500);

/// How long a reloaded HAProxy is given to show whether it still serves its clients, and passes its checks. The limit
/// matters only with a rare check, or if a tool keeps reloading.
const TRIAL_MAX: Duration = Duration::from_secs(10);

pub async fn run(
    client: &VipctlAdminClient,
    output: OutputFormat,
    arguments: &InServiceArguments,
) -> Result<ExitCode, CliError> {
    let until = Instant::now() + arguments.wait.unwrap_or_default();
    let mut trial_ends = Instant::now();
    if arguments.reloaded {
        let detection = retry(until, async || check_files(client).await).await?;
        trial_ends = Instant::now() + NEWS_DELAY + TRIAL_MAX;
        sleep(detection.min(TRIAL_MAX)).await;
    }
    let question = InServiceQuery { all: arguments.all, votes: arguments.votes };
    let informed_at = Instant::now() + NEWS_DELAY;
    let members = loop {
        let is_informed = arguments.votes || Instant::now() >= informed_at;
        let members = retry(until, async || gate::ask(client, question).await).await?;
        if !is_informed && !members.iter().all(|member| member.witness) {
            // The answer may describe the HAProxy process from before a reload.
            sleep_until(informed_at).await;
        } else if Instant::now() < trial_ends && members.iter().any(is_on_trial) {
            sleep(POLL_INTERVAL).await;
        } else {
            break members;
        }
    };
    match output {
        OutputFormat::Table => {
            let shown: Vec<String> = members
                .iter()
                .map(|m| if m.drained { format!("{} (drained)", m.name) } else { m.name.clone() })
                .collect();
            console::print(&format!("in service: {}\n", clean(&shown.join(", "))))?;
        }
        OutputFormat::Json => {
            let in_service = members.iter().map(|member| member.name.as_str()).collect();
            let drained =
                members.iter().filter(|member| member.drained).map(|member| member.name.as_str()).collect();
            console::print_json(&InServiceOutput { in_service, drained })?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Repeats `attempt` until it succeeds, until it fails for good, or until the time is up.
async fn retry<T>(until: Instant, attempt: impl AsyncFn() -> Result<T, CliError>) -> Result<T, CliError> {
    loop {
        match attempt().await {
            Err(error) if error.kind != CliErrorKind::Usage && Instant::now() + POLL_INTERVAL <= until => {
                sleep(POLL_INTERVAL).await
            }
            result => return result,
        }
    }
}

/// Fails unless HAProxy runs its files. Returns how long its health checks and agent checks can take to show a failure.
async fn check_files(client: &VipctlAdminClient) -> Result<Duration, CliError> {
    let deadline = client.deadline();
    let files = client.connect_to_first(deadline).await?.haproxy_files(deadline).await?;
    if files.problem.is_empty() {
        Ok(Duration::from_millis(files.detection_ms))
    } else {
        Err(CliError::new(CliErrorKind::Refused, format!("not in service: {}", files.problem), REFUSED_FILE))
    }
}

fn is_on_trial(member: &Member) -> bool {
    member.rejections.as_ref().is_some_and(|requests| requests.reload_untested)
}
