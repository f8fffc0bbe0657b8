//! The option `--untracked`, which ends the connection tracking by opening the service's ports to every address. The
//! operator still means only the clients, so the option must never open a port to the internet.

use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render::words;

use super::discovery::DiscoveredVpc;
use super::exposure::InternetExposure;
use super::setup::ClusterSetup;

/// Refuses `setup` unless its open rules are known to expose nothing. `last` is the configuration of the previous run.
/// `vpc` is an `Err` with the reason if it was not read, and `dir` is quoted for a shell.
pub(super) fn check(
    setup: &ClusterSetup,
    last: Option<&ClusterSetup>,
    vpc: Result<&DiscoveredVpc, &str>,
    dir: &str,
) -> Result<(), CliError> {
    let opened = setup.opened();
    if opened.is_empty() {
        return Ok(());
    }
    let exposure = InternetExposure::read(setup, vpc.map_err(unchecked)?)
        .map_err(|error| unchecked(&error.to_string()))?;
    let exposed = exposure.to(&opened);
    if !exposed.is_empty() {
        let cause = format!(
            "setup.untracked opens port {} to {}, which lets the internet in: {}",
            words(&setup.ports),
            words(&opened.into_iter().collect::<Vec<_>>()),
            exposed.join("; ")
        );
        let next = if last.is_some_and(|last| last.untracked) {
            format!(
                "to close the port, delete untracked from {dir}/group.toml, and run vipctl init --dir {dir}"
            )
        } else {
            "do without untracked, and measure a move with vipctl drill".to_owned()
        };
        return Err(CliError::new(CliErrorKind::Refused, cause, next));
    }
    exposure.subnets_unread.map_or(Ok(()), |error| Err(unchecked(&error.to_string())))
}

fn unchecked(why: &str) -> CliError {
    let cause = format!("setup.untracked needs a check for public addresses, and EC2 was not read: {why}");
    CliError::new(
        CliErrorKind::Refused,
        cause,
        "run this again without --offline, with credentials that may read the VPC",
    )
}
