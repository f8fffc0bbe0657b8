//! Fetches the cluster's status, or one member's own view if the leader does not respond.

use std::process::ExitCode;

use vipd_api::problem;
use vipd_api::proto::{Problem, Status};
use vipctl_common::console::{self, Output};
use vipctl_common::error::{Error, Kind};
use vipctl_admin_client::{Client, Session};

/// The result of a status query, which may be incomplete.
pub(crate) struct View {
    pub status: Status,
    /// The error that prevented fetching the cluster's status. If it is set, `status` is only one member's view.
    pub short: Option<Error>,
}

/// Fetches the cluster's status. If the leader does not respond, falls back to the local view of the connected member. An
/// existing `session` is tried first, and dropped if it fails.
pub(crate) async fn look(client: &Client, session: &mut Option<Session>) -> Result<View, Error> {
    if let Some(mut kept) = session.take()
        && let Ok(status) = kept.status(client.short_deadline()).await
    {
        *session = Some(kept);
        return Ok(View { status, short: None });
    }
    let deadline = client.deadline();
    let mut reached = client.connect(deadline).await?;
    match reached.status(deadline).await {
        Ok(status) => {
            *session = Some(reached);
            Ok(View { status, short: None })
        }
        Err(short) => {
            let Some(mut status) = reached.local.take() else {
                return Err(short);
            };
            let summary = format!("only {}'s own view", status.seen_by);
            status.add_problem(Problem::new(problem::Kind::OwnViewOnly, summary).because(&short.cause));
            Ok(View { status, short: Some(short) })
        }
    }
}

impl View {
    /// Returns the exit code. If the view is incomplete, also prints the reason to standard error. JSON output omits
    /// that message, so that a calling program receives exactly one value.
    pub(crate) fn finish(&self, output: Output) -> ExitCode {
        let no_quorum = || {
            let cause = format!("{} has no majority", self.status.cluster);
            let next = "run vipctl status on another member, to see whether only this one is cut off (RUNBOOK.md, \"No quorum\")";
            Error::new(Kind::NoQuorum, cause, next)
        };
        let lacking = match &self.short {
            Some(short) => Some(short.clone()),
            None => (!self.status.has_quorum()).then(no_quorum),
        };
        let Some(lacking) = lacking else {
            return ExitCode::SUCCESS;
        };
        if output == Output::Table {
            console::report(&lacking, output);
        }
        lacking.kind.exit_code()
    }
}
