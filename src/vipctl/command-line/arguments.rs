//! The root of vipctl's command line, which lists every command.

use clap::{Parser, Subcommand};
use vipctl_admin_client::Global;
use vipctl_operate::{
    await_termination, check, doctor, drain, drill, follow, history, in_service, member, order, report,
    rescue, rollout, routes, status, transfer_leader,
};
use vipctl_setup::{apply, certs, iam_policy, init, install};

use crate::{completion, manual};

const EXIT_CODES: &str = "\
Exit codes:
  0  done
  1  failed
  2  wrong usage or configuration
  3  no owner or no majority, or a member that answered fell silent
  4  refused, a precondition does not hold
  5  no endpoint reached
  6  status knows of an outage, or suspects one

Errors go to standard error as `error: CAUSE` and `next: NEXT`, with -o json to standard output as
{\"error\":{\"kind\",\"cause\",\"next\"}}.

Example:
  vipctl --endpoint https://10.0.1.10:7401 --endpoint https://10.0.2.10:7401 \\
         --ca ca.pem --cert me.pem --key me.key status";

/// Inspect and operate a vipd cluster, which keeps a VIP on a healthy HAProxy
#[derive(Parser)]
#[command(name = "vipctl", version, long_version = vipd_api::LONG_VERSION, after_help = EXIT_CODES)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub verb: Verb,
    /// Neither `--endpoint` nor its variable is given.
    #[arg(skip)]
    pub has_default_endpoint: bool,
}

#[derive(Subcommand)]
pub(crate) enum Verb {
    Status(status::Arguments),
    Routes(routes::Arguments),
    TransferLeader(transfer_leader::Arguments),
    Drain(drain::Arguments),
    Undrain(order::Undrain),
    Pause(order::Pause),
    Resume(order::Resume),
    Rebalance(order::Rebalance),
    History(history::Arguments),
    Drill(drill::Arguments),
    Init(Box<init::Arguments>),
    Apply(apply::Arguments),
    Rollout(rollout::Arguments),
    Install(install::Arguments),
    Certs(certs::Arguments),
    Doctor(doctor::Arguments),
    Report(report::Arguments),
    Rescue(rescue::Arguments),
    IamPolicy(iam_policy::Arguments),
    InService(in_service::Arguments),
    AwaitTermination(await_termination::Arguments),
    Member(member::Arguments),
    Check(check::Arguments),
    Follow(follow::Arguments),
    Import(vipctl_import::Arguments),
    Completion(completion::Arguments),
    #[command(hide = true)]
    Manual(manual::Arguments),
}

impl Verb {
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
                | Self::Report(_)
                | Self::Check(_)
                | Self::Follow(_)
                | Self::AwaitTermination(_)
        )
    }
}
