//! `vipctl certs`: a CA and certificates for groups without a PKI. These commands contact no member.

pub(crate) mod ca;
pub(crate) mod files;
pub(crate) mod init;
mod issue;
pub(crate) mod record;
pub(crate) mod revocation_list;
pub(crate) mod revoke;
mod show;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use vipctl_common::console::OutputFormat;
use vipctl_common::error::CliError;

/// Make a CA and certificates for members, operators and viewers, and show what they contain
///
/// A certificate identifies its holder by a URI of the form spiffe://CLUSTER/ROLE/NAME. The role is member, operator or
/// viewer. A member may speak Raft on the peer port, an operator may run every command, and a viewer may run only
/// read-only commands. Never store ca.key on a member: whoever has the key can impersonate anybody.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl certs init --cluster edge --dir pki
  vipctl certs issue member az-a --dir pki
  vipctl certs issue operator alice --dir pki
  vipctl certs revoke operator alice --dir pki
  vipctl certs show pki/*.pem")]
pub struct CertsArguments {
    #[command(subcommand)]
    what: CertsCommand,
}

#[derive(Subcommand)]
enum CertsCommand {
    Init(init::CertsInitArguments),
    Issue(issue::CertsIssueArguments),
    Revoke(revoke::CertsRevokeArguments),
    Show(show::CertsShowArguments),
}

pub fn run(arguments: &CertsArguments, output: OutputFormat) -> Result<ExitCode, CliError> {
    match &arguments.what {
        CertsCommand::Init(arguments) => init::run(arguments, output),
        CertsCommand::Issue(arguments) => issue::run(arguments, output),
        CertsCommand::Revoke(arguments) => revoke::run(arguments, output),
        CertsCommand::Show(arguments) => show::run(arguments, output),
    }
}
