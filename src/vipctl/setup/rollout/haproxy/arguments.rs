//! The command line of `vipctl rollout haproxy`.

use std::path::PathBuf;

use clap::Args;
use vipctl_common::error::{CliError, CliErrorKind};

use super::losses::HaproxyLossWatch;
use super::{HaproxyRollout, files};
use crate::rollout::RolloutOptions;

/// Check, install and reload HAProxy's files, and go back on every host if one is worse than before
///
/// Every host's HAProxy checks the files together first. A new file that no HAProxy reads is refused, because its path is
/// probably wrong. Each file keeps the owner, mode and SELinux label of the one that it replaces, and only HAProxy's master can read
/// a key at a new place. A host that has the files already is reloaded too. A witness is left out.
///
/// The old haproxy.cfg stays beside the new one, with .old appended. The previous versions of all files stay in the directory
/// .rollout beside each, which only root can read. With --dry-run, the command shows what would change in the files, except in those
/// with a key.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl rollout haproxy haproxy.cfg --with office.lst --dry-run
  vipctl rollout haproxy --with certs/shop.pem --try 'curl -fsS --connect-to ::$ADDRESS: https://shop.example.com/'
  vipctl rollout haproxy --undo")]
pub(crate) struct HaproxyArguments {
    /// The new haproxy.cfg, on this machine
    #[arg(required_unless_present_any = ["further", "undo"])]
    file: Option<PathBuf>,
    /// Further files, such as a certificate, a map or a list. PATH is its place on the hosts, absolute or below the directory of
    /// haproxy.cfg. Without it, certs/shop.pem becomes /etc/haproxy/certs/shop.pem
    #[arg(long = "with", value_name = "FILE[=PATH]", num_args = 1..)]
    further: Vec<String>,
    /// A request that has to succeed after each host's reload. A shell runs it on this machine, with the host's ADDRESS and the
    /// name MEMBER as variables
    #[arg(long = "try", value_name = "COMMAND")]
    request: Option<String>,
    /// Go on although this backend loses its servers, or this frontend fails its requests, as with a maintenance page
    #[arg(long, value_name = "NAME")]
    accept_loss: Vec<String>,
    /// Go on although every host has another haproxy.cfg. With --undo, pass over the rollouts that have left no change
    #[arg(long)]
    pub force: bool,
    /// Bring back the files from before the last rollout, first on the hosts with clients
    #[arg(long, conflicts_with_all = ["file", "further", "request", "accept_loss"])]
    pub undo: bool,
    #[command(flatten)]
    pub(in crate::rollout) options: RolloutOptions,
}

impl HaproxyArguments {
    pub(crate) fn action(&self) -> Result<HaproxyRollout, CliError> {
        if self.request.as_ref().is_some_and(|request| request.trim().is_empty()) {
            return Err(CliError::new(
                CliErrorKind::Usage,
                "--try has no command",
                "give it one, or leave it out",
            ));
        }
        Ok(HaproxyRollout {
            request: self.request.clone(),
            losses: HaproxyLossWatch::new(self.accept_loss.clone()),
            overwrites: self.force,
            ..HaproxyRollout::new(&files::read(self.file.as_deref(), &self.further)?)
        })
    }
}
