//! `vipctl init` generates all the files that a cluster needs. It runs on the operator's machine.
//!
//! ```text
//!   group.toml, arguments, EC2 --completion--> ClusterSetup --files--> CA, bundles, aws.sh, apply.sh
//!                                                |
//!                    the last run --history--> what has changed, and which hosts leave
//! ```

pub mod access;
pub(crate) mod added;
mod arguments;
mod cidr;
mod completion;
pub(crate) mod departures;
mod description;
pub(crate) mod directory;
mod discovery;
mod elastic;
mod exposure;
mod fault;
mod files;
mod filter;
mod groups;
mod history;
mod keys;
mod page;
mod pki;
mod revisions;
mod rules;
mod script;
mod setup;
mod survey;
mod takeover;
mod untracked;
mod zonal;

use std::path::Path;
use std::process::ExitCode;

use vipctl_common::console::OutputFormat;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::shell::shell_word;

use self::completion::DiscoveredClusterSetup;
use self::departures::HostDepartures;
use self::description::ClusterDescriptionFile;
use self::directory::{APPLY_SCRIPT, has_ca};
use self::filter::HaproxyClientFilter;
use self::history::InitHistory;
use self::keys::{ProvisionedKeys, RequestedKeyRenewals};
use self::page::{InitOutput, RevokedCertificate};
use self::setup::ClusterSetup;
use self::survey::{VpcSurvey, read_vpc, survey};

pub use self::arguments::InitArguments;

pub fn run(arguments: &InitArguments, output: OutputFormat) -> Result<ExitCode, CliError> {
    let dir = &directory::find(arguments.dir.as_deref(), arguments.cluster.as_ref());
    let dir_word = &shell_word(&dir.to_string_lossy());
    let mut history = InitHistory::read(dir)?;
    let UpdatedClusterDescription {
        completed: DiscoveredClusterSetup { setup, vpc, mut warnings },
        text,
        listed,
    } = describe(dir, &history, arguments)?;
    let renewals = RequestedKeyRenewals::new(arguments.renew.as_deref(), dir, &setup.blueprint)?;
    history.compare(dir, listed.as_ref(), &setup);
    departures::check(dir, &history, &setup.blueprint)?;
    let last = history.last.as_ref().map(|run| &run.setup);
    let vpc = read_vpc(&setup, vpc, arguments);
    untracked::check(&setup, last, vpc.as_ref().map_err(String::as_str), dir_word)?;
    let filter = vpc.as_ref().map_or_default(|vpc| HaproxyClientFilter::read(&setup, vpc, dir));
    let VpcSurvey { review, owner, warnings: of_vpc } = survey(&setup, vpc, last, arguments, dir_word);
    warnings.extend([of_vpc, filter.warnings, script::warnings(&setup)].concat());

    // Each file is written before any file that relies on it, so that the same command can repeat an interrupted run.
    let mut pki = files::pki(dir, &setup.blueprint.cluster, &text)?;
    let departures = HostDepartures::revoke(&mut pki, &history, &setup.blueprint, dir_word)?;
    let keys = ProvisionedKeys::provide(&mut pki, &setup.blueprint, &history, &renewals)?;
    warnings.extend([departures.warnings, keys.warnings.clone(), pki.overlooked(dir_word)].concat());
    warnings.extend(pki.list_warning.take());
    let changes = last.map_or_default(|last| description::changes(last, &setup));
    let run = history.next(setup, departures.all);
    added::update(dir, &run.setup, history.provided.as_ref())?;
    files::write_description(dir, &text)?;
    let revisions = revisions::update(dir, &run.setup)?;
    let has_new_list = files::has_new_list(dir, &run.setup.blueprint)?;
    files::write_bundles(&pki, &run, &keys, history.first.as_ref(), &revisions)?;
    pki.write_record()?;
    files::write_scripts(dir, &run, owner.as_ref())?;
    history.write(dir, &run)?;

    let apply = format!("sh {}", shell_word(&dir.join(APPLY_SCRIPT).to_string_lossy()));
    let page = InitOutput {
        dir,
        setup: &run.setup,
        security_groups: review.as_ref(),
        haproxy_filter: (!filter.lines.is_empty()).then(|| filter.lines.join("\n")),
        is_repetition: changes.is_empty()
            && keys.issued.is_empty()
            && history.last.is_some()
            && !has_new_list,
        changes,
        issued: &keys.issued,
        keyless: keys.keyless(&run.setup.blueprint),
        revoked_certificates: departures.revoked.iter().flat_map(RevokedCertificate::all_of).collect(),
        revoked: departures.revoked.into_iter().map(|(name, _)| name).collect(),
        warnings,
        next: [&apply],
        apply: &apply,
    };
    output.print(&page, || page.text())?;
    Ok(ExitCode::SUCCESS)
}

struct UpdatedClusterDescription {
    completed: DiscoveredClusterSetup,
    /// The new text of `group.toml`.
    text: String,
    /// The cluster as the files have described it, without the arguments. `None` if there is no `group.toml`.
    listed: Option<ClusterSetup>,
}

/// Builds the cluster's configuration from the files in `dir`, the arguments and EC2.
fn describe(
    dir: &Path,
    history: &InitHistory,
    arguments: &InitArguments,
) -> Result<UpdatedClusterDescription, CliError> {
    let file = ClusterDescriptionFile::read(dir)?;
    let in_file = if has_ca(dir) { None } else { file.as_ref().and_then(ClusterDescriptionFile::cluster) };
    let named = arguments.cluster.clone().or(in_file);
    let cluster = files::cluster(dir, named.as_ref())?;
    if history.is_adopted && file.is_none() {
        check_adoption(dir, arguments)?;
    }
    let last = history.last.as_ref().map(|run| &run.setup);
    let known = last.cloned().unwrap_or_else(|| ClusterSetup::empty(cluster));
    let read = file.as_ref().map(|file| file.setup(&known)).transpose()?;
    let edited = read.clone().unwrap_or(known);
    let listed = file.is_some().then(|| edited.clone());
    let mut completed = edited.complete(last, arguments, file.as_ref())?;
    if last.is_none() && !history.is_adopted {
        completed.setup.add_defaults_of_new_cluster();
    }
    let text = match file.zip(read) {
        Some((file, read)) => file.updated(&read, &completed.setup),
        None => description::text(&completed.setup),
    };
    Ok(UpdatedClusterDescription { completed, text, listed })
}

/// Checks that the arguments specify the routes or Elastic IPs explicitly. This is required when `init` adopts a
/// running cluster, because guessed routes would not match that cluster's configuration.
fn check_adoption(dir: &Path, arguments: &InitArguments) -> Result<(), CliError> {
    let names_addresses = match (arguments.vips.is_empty(), arguments.route_tables.is_empty()) {
        (false, false) => true,
        (true, true) => !arguments.elastic_ips.is_empty(),
        (true, false) | (false, true) => false,
    };
    if names_addresses {
        return Ok(());
    }
    let cause = format!("{} has the CA of a cluster that vipctl init has not made", dir.display());
    Err(CliError::new(
        CliErrorKind::Usage,
        cause,
        "name each NAME=ADDRESS, --vip, --route-table and --elastic-ip of its vipd.toml",
    ))
}
