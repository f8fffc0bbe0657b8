//! The root of vipctl's command line, which lists every command.

use clap::{Parser, Subcommand};
use vipctl_admin_client::GlobalArguments;
use vipctl_operate::{
    await_termination, check, doctor, drain, drill, follow, history, in_service, member, order, report,
    rescue, routes, status, transfer_leader,
};
use vipctl_setup::{apply, certs, host_haproxy, iam_policy, init, install, rollout};

use crate::{completion, manual};

const EXIT_CODES: &str = "\
Exit codes:
  0  The command has succeeded.
  1  The command has failed, or its outcome is unknown. For doctor and drill, a check or a
     connection has failed. For apply and rollout, the change is not in force.
  2  The command line or the configuration is wrong. For check, the command or the check does
     not exist.
  3  There is no owner or no majority, or the member has stopped answering. In the last case,
     look whether your change was made. status and routes still print what the member knows.
  4  vipd has refused the command, or in-service has failed. For rollout, a check has failed
     before any host was changed. For check, the user may not report, or a checker runs already.
  5  No endpoint could be reached.
  6  status knows of an outage, or suspects one.

If the reader of a pipe exits, status --watch and follow exit with 0. Every other command runs to
its end.

Errors go to standard error as `error: CAUSE` and `next: NEXT`, with -o json to standard output as
{\"error\":{\"kind\",\"cause\",\"next\"}}.

Example:
  vipctl --endpoint https://10.0.1.10:7401 --endpoint https://10.0.2.10:7401 \\
         --ca ca.pem --cert me.pem --key me.key status";

/// Inspect and operate a vipd cluster, which keeps a VIP on a healthy HAProxy
#[derive(Parser)]
#[command(name = "vipctl", version, long_version = vipd_api::LONG_VERSION, after_help = EXIT_CODES)]
pub(crate) struct VipctlArguments {
    #[command(flatten)]
    pub global: GlobalArguments,
    #[command(subcommand)]
    pub verb: VipctlCommand,
    /// Neither `--endpoint` nor its variable is given.
    #[arg(skip)]
    pub has_default_endpoint: bool,
}

#[derive(Subcommand)]
pub(crate) enum VipctlCommand {
    Status(status::StatusArguments),
    Routes(routes::RoutesArguments),
    TransferLeader(transfer_leader::TransferLeaderArguments),
    Drain(drain::DrainArguments),
    Undrain(order::UndrainArguments),
    Pause(order::PauseArguments),
    Resume(order::ResumeArguments),
    Rebalance(order::RebalanceArguments),
    History(history::HistoryArguments),
    Drill(drill::DrillArguments),
    Init(Box<init::InitArguments>),
    Apply(apply::ApplyArguments),
    Rollout(rollout::RolloutArguments),
    Install(install::InstallArguments),
    Certs(certs::CertsArguments),
    Doctor(doctor::DoctorArguments),
    Report(report::BugReportArguments),
    Rescue(rescue::RescueArguments),
    IamPolicy(iam_policy::IamPolicyArguments),
    InService(in_service::InServiceArguments),
    AwaitTermination(await_termination::AwaitTerminationArguments),
    Member(member::MemberArguments),
    Check(check::CheckArguments),
    Follow(follow::FollowArguments),
    Import(vipctl_import::ImportArguments),
    Completion(completion::CompletionArguments),
    #[command(hide = true)]
    Manual(manual::ManPageArguments),
    #[command(hide = true)]
    HostHaproxy(host_haproxy::HostHaproxyArguments),
}

impl VipctlCommand {
    /// Returns false for a command that asks no member, or that is only about this host's.
    pub(crate) fn can_ask_any_member(&self) -> bool {
        !matches!(
            self,
            Self::Init(_)
                | Self::Apply(_)
                | Self::Install(_)
                | Self::Certs(_)
                | Self::Import(_)
                | Self::Completion(_)
                | Self::Manual(_)
                | Self::HostHaproxy(_)
                | Self::Report(_)
                | Self::Check(_)
                | Self::Follow(_)
                | Self::AwaitTermination(_)
        )
    }
}
