//! Fetches the cluster's status, or one member's own view if the leader does not respond.

use std::process::ExitCode;

use vipctl_admin_client::{AdminSession, VipctlAdminClient};
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::error::{CliError, CliErrorKind};
use vipd_api::problem;
use vipd_api::proto::{Problem, Status};

/// The result of a status query, which may be incomplete.
pub(crate) struct PartialClusterStatus {
    pub status: Status,
    /// The error that prevented fetching the cluster's status. If it is set, `status` is only one member's view.
    pub cluster_error: Option<CliError>,
}

/// Fetches the cluster's status. If the leader does not respond, falls back to the local view of the connected member. An
/// existing `session` is tried first, and dropped if it fails.
pub(crate) async fn look(
    client: &VipctlAdminClient,
    session: &mut Option<AdminSession>,
) -> Result<PartialClusterStatus, CliError> {
    if let Some(mut kept) = session.take()
        && let Ok(status) = kept.status(client.short_deadline()).await
    {
        *session = Some(kept);
        return Ok(PartialClusterStatus { status, cluster_error: None });
    }
    let deadline = client.deadline();
    let mut reached = client.connect(deadline).await?;
    match reached.status(deadline).await {
        Ok(status) => {
            *session = Some(reached);
            Ok(PartialClusterStatus { status, cluster_error: None })
        }
        Err(error) => {
            let Some(mut status) = reached.local.take() else {
                return Err(error);
            };
            let summary = format!("only {}'s own view", status.seen_by);
            status
                .add_problem(Problem::new(problem::ProblemKind::OwnViewOnly, summary).because(&error.cause));
            Ok(PartialClusterStatus { status, cluster_error: Some(error) })
        }
    }
}

impl PartialClusterStatus {
    /// Returns the exit code. If the view is incomplete, also prints the reason to standard error. JSON output omits
    /// that message, so that a calling program receives exactly one value.
    pub(crate) fn finish(&self, output: OutputFormat) -> ExitCode {
        let lacking = match &self.cluster_error {
            Some(error) => Some(error.clone()),
            None => (!self.status.has_quorum()).then(|| self.no_quorum_error()),
        };
        let Some(lacking) = lacking else {
            return ExitCode::SUCCESS;
        };
        if output == OutputFormat::Table {
            console::report(&lacking, output);
        }
        lacking.kind.exit_code()
    }

    fn no_quorum_error(&self) -> CliError {
        let cause = format!("{} has no majority", self.status.cluster);
        let next = "run vipctl status on another member, to see whether only this one is cut off (RUNBOOK.md, \"No quorum\")";
        CliError::new(CliErrorKind::NoQuorum, cause, next)
    }
}
