//! `vipctl in-service`

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tokio::time::{Instant, sleep, sleep_until};
use vipd_api::advice::{GO_BACK, IF_MAINTENANCE, REFUSED_FILE};
use vipd_api::problem::Names;
use vipd_api::proto::{Member, Status};

use crate::client::{Client, Session};
use crate::error::{Error, Kind};
use crate::render::{self, clean};
use crate::{Output, duration};

/// Succeed once the asked member votes, has caught up, can serve everything declared and could start again
///
/// Run it after replacing or upgrading a host, before you move on to the next host. Until it succeeds, the cluster must
/// not lose another member. If the member is not in service, the command prints the reason and exits 4. /in-service on
/// the metrics port gives the same result.
#[derive(Args, Default)]
#[command(after_help = "\
Examples:
  vipctl in-service
  vipctl in-service --wait 5m && aws autoscaling complete-lifecycle-action ...
  vipctl in-service --all --wait 5m
  systemctl reload haproxy && vipctl in-service --reloaded --all --wait 1m")]
pub(crate) struct Arguments {
    /// Every member of the cluster. This also fails if drains leave only one member that may own the VIP
    #[arg(long)]
    pub all: bool,
    /// Ask only whether the member votes, even if it cannot serve
    #[arg(long)]
    pub votes: bool,
    /// Also wait until the asked member's HAProxy is newer than its files, and has shown that it still serves its clients
    #[arg(long)]
    pub reloaded: bool,
    /// How long to keep retrying, including the time for vipd to start: 500ms, 30s, 5m
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub wait: Option<Duration>,
}

#[derive(Serialize)]
struct Page<'a> {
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

pub(crate) async fn run(client: &Client, output: Output, arguments: &Arguments) -> Result<ExitCode, Error> {
    let until = Instant::now() + arguments.wait.unwrap_or_default();
    let mut trial_ends = Instant::now();
    if arguments.reloaded {
        let detection = retry(until, async || check_files(client).await).await?;
        trial_ends = Instant::now() + NEWS_DELAY + TRIAL_MAX;
        sleep(detection.min(TRIAL_MAX)).await;
    }
    let informed_at = Instant::now() + NEWS_DELAY;
    let members = loop {
        let is_informed = arguments.votes || Instant::now() >= informed_at;
        let members = retry(until, async || ask(client, arguments).await).await?;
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
        Output::Table => {
            let shown = members
                .iter()
                .map(|m| if m.drained { format!("{} (drained)", m.name) } else { m.name.clone() });
            render::print(&format!("in service: {}\n", clean(&Vec::from_iter(shown).join(", "))))?;
        }
        Output::Json => {
            let in_service = members.iter().map(|member| member.name.as_str()).collect();
            let drained =
                members.iter().filter(|member| member.drained).map(|member| member.name.as_str()).collect();
            render::print(&render::json(&Page { in_service, drained })?)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Repeats `attempt` until it succeeds, until it fails for good, or until the time is up.
async fn retry<T>(until: Instant, attempt: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    loop {
        match attempt().await {
            Err(error) if error.kind != Kind::Usage && Instant::now() + POLL_INTERVAL <= until => {
                sleep(POLL_INTERVAL).await
            }
            result => return result,
        }
    }
}

/// Fails unless HAProxy runs its files. Returns how long its health checks and agent checks can take to show a failure.
async fn check_files(client: &Client) -> Result<Duration, Error> {
    let deadline = client.deadline();
    let files = client.connect_to_first(deadline).await?.haproxy_files(deadline).await?;
    if files.problem.is_empty() {
        Ok(Duration::from_millis(files.detection_ms))
    } else {
        Err(Error::new(Kind::Refused, format!("not in service: {}", files.problem), REFUSED_FILE))
    }
}

fn is_on_trial(member: &Member) -> bool {
    member.rejections.as_ref().is_some_and(|requests| requests.reload_untested)
}

/// Checks that the members selected by `arguments` are in service, and returns them. Fails if any of them is not.
pub(crate) async fn ask(client: &Client, arguments: &Arguments) -> Result<Vec<Member>, Error> {
    let all = arguments.all;
    let deadline = client.deadline();
    let mut session = client.connect_to_first(deadline).await?;
    let status = if all { session.status(deadline).await? } else { own_view(&mut session, deadline).await? };
    let asked = |m: &&Member| all || m.name == status.seen_by;
    let members: Vec<&Member> = status.members.iter().filter(asked).collect();
    let lacks = |member| if arguments.votes { lacks_a_vote(member, &status) } else { lacks(member) };
    let lacking: Vec<String> =
        members.iter().filter_map(|m| Some(format!("{}: {}", m.name, lacks(m)?))).collect();
    if members.is_empty() || !lacking.is_empty() {
        let cause = format!("not in service: {}", lacking.join("; "));
        if members
            .iter()
            .flat_map(|member| &member.rejections)
            .any(|requests| !requests.broken_by_reload.is_empty())
            && !arguments.votes
        {
            return Err(Error::new(Kind::Refused, cause, format!("{GO_BACK}; {IF_MAINTENANCE}")));
        }
        let next = "repair it, or wait for it with --wait 5m, before you replace or upgrade another host; vipctl status shows more";
        return Err(Error::new(Kind::Refused, cause, next));
    }
    if all && !arguments.votes {
        check_drains(&members)?;
    }
    Ok(members.into_iter().cloned().collect())
}

/// A drained member is in service, but takes no clients when the next host goes down.
fn check_drains(members: &[&Member]) -> Result<(), Error> {
    let serving = members.iter().filter(|member| !member.witness);
    let (drained, left): (Vec<&&Member>, Vec<&&Member>) = serving.partition(|member| member.drained);
    let Some(first) = drained.first() else { return Ok(()) };
    if left.len() > 1 {
        return Ok(());
    }
    let names = Names::of(drained.iter().map(|member| &member.name));
    let cause =
        format!("not in service: {names} {} drained, so no member could take over", names.pick("is", "are"));
    Err(Error::new(Kind::Refused, cause, format!("vipctl undrain {}", first.name)))
}

/// Returns the member's local status. If the member has no status yet, the error explains why.
pub(crate) async fn own_view(session: &mut Session, deadline: Instant) -> Result<Status, Error> {
    if let Some(status) = session.local.take() {
        return Ok(status);
    }
    session.status(deadline).await.map_err(|error| match error.kind {
        // Here `NoQuorum` means that the member has not joined a cluster yet.
        Kind::NoQuorum => Error { kind: Kind::Refused, cause: format!("not in service: {error}"), ..error },
        _ => error,
    })
}

fn lacks(member: &Member) -> Option<String> {
    if !member.reachable {
        return Some("it does not answer".to_owned());
    }
    Some(member.not_in_service().to_owned()).filter(|why| !why.is_empty())
}

fn lacks_a_vote(member: &Member, status: &Status) -> Option<String> {
    let votes = member.reachable && member.voter && !member.quarantined && status.has_quorum();
    (!votes).then(|| lacks(member).unwrap_or_else(|| "it hears no majority".to_owned()))
}
