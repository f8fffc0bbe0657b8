//! `vipctl certs`: a CA and certificates for groups without a PKI. These commands contact no member.

pub(crate) mod ca;
pub(crate) mod files;
pub(crate) mod init;
mod issue;
pub(crate) mod record;
pub(crate) mod revoke;
mod show;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use vipctl_common::console::Output;
use vipctl_common::error::Error;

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
pub struct Arguments {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand)]
enum What {
    Init(init::Arguments),
    Issue(issue::Arguments),
    Revoke(revoke::Arguments),
    Show(show::Arguments),
}

pub fn run(arguments: &Arguments, output: Output) -> Result<ExitCode, Error> {
    match &arguments.what {
        What::Init(arguments) => init::run(arguments, output),
        What::Issue(arguments) => issue::run(arguments, output),
        What::Revoke(arguments) => revoke::run(arguments, output),
        What::Show(arguments) => show::run(arguments, output),
    }
}
