//! Runs fence each other, as vipd's leaders do. A run takes an id above every id that it finds, and leaves it on the hosts. From
//! then on they refuse every command of an earlier run (`session.sh`).

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render;
use vipd_runtime::clock;

use crate::host::{Host, HostDescription, QUERY_LIMIT};
use crate::shell::{HostCommand, ShellError};

/// How long a run waits for the command of another one.
const BUSY_WAIT: Duration = Duration::from_mins(1);

/// How long a run waits for the end of a `rollout haproxy`. Its operator's machine may have gone to sleep.
const FILES_WAIT: Duration = Duration::from_mins(3);

const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The name of each run that changes HAProxy's files begins with this.
pub const HAPROXY_ROLLOUT: &str = "vipctl rollout haproxy";

/// An id is a time in milliseconds, times this, plus a random number below this. The time orders two runs even if they have
/// no host in common. The random number keeps two runs apart that have found the same ids.
const IDS_PER_MILLISECOND: u64 = 1_000_000;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RunIdentity {
    pub id: u64,
    /// The command, and who has started it. It is a single line.
    pub name: String,
}

/// Returns the user and the machine that run this vipctl.
pub fn operator_name() -> String {
    let user = ["SUDO_USER", "USER"].into_iter().find_map(|variable| std::env::var(variable).ok());
    let user = user.unwrap_or_else(|| format!("uid {}", rustix::process::getuid().as_raw()));
    let machine = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    render::clean(&format!("{user}@{}", machine.trim()))
}

/// Waits until no command of another run is running. This changes nothing, so that run goes on. `on_wait` learns once of a wait.
pub async fn wait_until_idle(
    hosts: &[Rc<Host>],
    on_wait: impl FnOnce(&str),
) -> Result<Vec<HostDescription>, CliError> {
    let deadline = Instant::now() + BUSY_WAIT;
    let mut on_wait = Some(on_wait);
    loop {
        let found = describe_all(hosts).await?;
        let Some((host, busy)) = hosts.iter().zip(&found).find(|(_, description)| description.is_busy) else {
            return Ok(found);
        };
        let error = busy_error(host, busy);
        if Instant::now() >= deadline {
            return Err(error);
        }
        if let Some(on_wait) = on_wait.take() {
            on_wait(&format!("waiting for {error}"));
        }
        sleep(BUSY_POLL_INTERVAL).await;
    }
}

pub(crate) fn busy_error(host: &Host, busy: &HostDescription) -> CliError {
    let error = ShellError::Busy(format!("{} ({})", busy.step, busy.latest_run.name));
    let Some(group) = busy.process_group else {
        return host.error(CliErrorKind::Refused, &error, error.advice(&host.address));
    };
    let kill = host.line(&["kill".to_owned(), "--".to_owned(), format!("-{group}")]);
    let next =
        format!("wait for that command, and run this one again. If it will never end by itself: {kill}");
    host.error(CliErrorKind::Refused, error, next)
}

/// Lets a `rollout haproxy` that is under way end first. A run that took it over would cancel its way back, and only another
/// `rollout haproxy` can deal with its files. `say` learns of a wait, and of files that stay unfinished.
pub async fn yield_to_haproxy_rollout(hosts: &[Rc<Host>], mut say: impl FnMut(&str)) -> Result<(), CliError> {
    let deadline = Instant::now() + FILES_WAIT;
    let mut found = describe_all(hosts).await?;
    if let Some(rollout) = haproxy_rollout_under_way(&found) {
        say(&format!("waiting up to {} s for the end of {rollout}", FILES_WAIT.as_secs()));
    }
    while let Some(rollout) = haproxy_rollout_under_way(&found) {
        if Instant::now() >= deadline {
            say(&format!("warning: this run takes over from {rollout}, which will not go back"));
            break;
        }
        sleep(BUSY_POLL_INTERVAL).await;
        found = describe_all(hosts).await?;
    }
    if let Some((host, _)) = hosts.iter().zip(&found).find(|(_, found)| found.has_unfinished_files) {
        say(&format!(
            "warning: {} has the files of an unfinished rollout. Run that rollout again, or {HAPROXY_ROLLOUT} --undo",
            host.name
        ));
    }
    Ok(())
}

fn haproxy_rollout_under_way(found: &[HostDescription]) -> Option<&str> {
    let logged_in = found.iter().filter(|host| host.is_logged_in);
    logged_in.map(|host| host.latest_run.name.as_str()).find(|name| name.starts_with(HAPROXY_ROLLOUT))
}

/// Begins a run of `command` on `hosts`, which [`wait_until_idle`] has described as `found`. Returns their descriptions from then,
/// when no other run can change them any more.
pub async fn begin(
    hosts: &[Rc<Host>],
    found: &[HostDescription],
    command: &str,
) -> Result<Vec<HostDescription>, CliError> {
    let now = clock::wall();
    let latest = found.iter().map(|host| host.latest_run.id / IDS_PER_MILLISECOND).max().unwrap_or_default();
    let random = getrandom::u64().map_err(CliError::bug)? % IDS_PER_MILLISECOND;
    let id = now.0.max(latest + 1).saturating_mul(IDS_PER_MILLISECOND).saturating_add(random);
    let run = RunIdentity { id, name: format!("{command} by {} at {}", operator_name(), now.rfc3339()) };
    hosts.iter().for_each(|host| host.join_run(&run));
    let claim = HostCommand::change("", ["true"]).repeatable();
    let claims = join_all(hosts.iter().map(|host| host.run(&claim, QUERY_LIMIT))).await;
    for (host, claim) in hosts.iter().zip(claims) {
        let output = claim?;
        if !output.is_ok() {
            let cause = format!("the run cannot leave its id there: {}", output.complaint());
            return Err(host.error(
                CliErrorKind::Failed,
                cause,
                "make room in /run, and run the command again",
            ));
        }
    }
    describe_all(hosts).await
}

/// Fails if a later run has taken one of the hosts over, or if one does not answer.
pub async fn describe_all(hosts: &[Rc<Host>]) -> Result<Vec<HostDescription>, CliError> {
    try_join_all(hosts.iter().map(|host| host.describe())).await
}
