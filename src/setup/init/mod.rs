//! `vipctl init` generates all the files that a cluster needs. It runs on the operator's machine.
//!
//! ```text
//!   group.toml, arguments, EC2 --completion--> Setup --files--> CA, bundles, aws.sh
//!                                                |
//!                     earlier runs --history--> steps, apply.sh
//! ```

mod apply;
mod arguments;
mod cidr;
mod completion;
mod departures;
mod description;
mod directory;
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
mod progress;
mod revisions;
mod rules;
mod script;
mod setup;
mod step;
mod steps;
mod survey;
mod untracked;
mod zonal;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use vipd_cli::cluster_dir::has_run_in;
use vipd_cli::console::{self, Output};
use vipd_cli::error::{Error, Kind};
use vipd_cli::shell::shell_word;
use vipd_model::Name;

use self::apply::Rollout;
use self::completion::Completed;
use self::description::Description;
use self::directory::has_ca;
use self::filter::Filter;
use self::history::{History, Run};
use self::keys::{Keys, Renewals};
use self::page::{Page, RevokedCertificate};
use self::setup::Setup;
use self::step::Step;
use self::steps::Planner;
use self::survey::{Survey, read_vpc, survey};

pub use self::arguments::Arguments;

pub fn run(arguments: &Arguments, output: Output) -> Result<ExitCode, Error> {
    let dir = &dir_of(arguments);
    let dir_word = &shell_word(&dir.to_string_lossy());
    let mut history = History::read(dir)?;
    let Described { completed: Completed { setup, vpc, mut warnings }, text, listed } =
        describe(dir, &history, arguments)?;
    let renewals = Renewals::new(arguments.renew.as_deref(), dir, &setup.blueprint)?;
    history.adopt_if_it_grows(dir, listed.as_ref(), &setup);
    if let Some(listed) = &listed {
        history.note_lost(&listed.blueprint, &setup.blueprint);
    }
    let (last, done) = (history.last.as_ref(), history.done.as_ref());
    if let Some(done) = done {
        steps::check(&done.setup.blueprint, &setup.blueprint)?;
    }
    let vpc = read_vpc(&setup, vpc, arguments);
    untracked::check(&setup, last.map(|run| &run.setup), vpc.as_ref().map_err(String::as_str), dir_word)?;
    let filter = vpc.as_ref().map_or_default(|vpc| Filter::read(&setup, vpc, dir));
    let Survey { review, owner, gone } = survey(&setup, vpc, last.map(|run| &run.setup), arguments, dir_word);
    warnings.extend(review.iter().flat_map(|review| review.warnings.clone()));
    warnings.extend(filter.warnings);
    warnings.extend(script::warnings(&setup));

    let mut pki = files::pki(dir, &setup.blueprint.cluster)?;
    let departures = last.map(|last| departures::revoke(&mut pki, last, &setup.blueprint)).transpose()?;
    let (revoked, unknown): (Vec<_>, Vec<_>) =
        departures.into_iter().flatten().partition(|departure| departure.is_known);
    warnings.extend(unknown.iter().map(|departure| departure.warning(dir_word)));
    let keys = Keys::provide(&mut pki, &setup.blueprint, &history, &renewals)?;
    warnings.extend(keys.warnings.iter().cloned());

    let run = Run::new(&pki, setup);
    let blueprint = &run.setup.blueprint;
    let planner = Planner { history: &history, owner: owner.as_ref(), gone: &gone };
    let (next, next_if_done) = (planner.between(done, &run), planner.between(last, &run));
    let unfinished = history.reminders(&next);
    if let Some(done) = done {
        warnings.extend(planner.warnings(&done.setup.blueprint, blueprint, &next));
    }
    pki.write_record()?;
    files::write_description(dir, &text)?;
    files::write_bundles(&pki, blueprint, &keys, &departures::joining(&next, &unfinished), &history)?;
    files::write_aws_scripts(dir, &run.setup, &history, owner.as_ref())?;
    history.write(dir, &run, &next)?;
    let staying = done.map_or_default(|done| planner.staying(done, &run));
    Rollout {
        blueprint,
        staying: &staying,
        revocations: &run.revocations,
        gone: &gone,
        unfinished: &unfinished,
        next: &next,
    }
    .write(dir)?;

    let commands = |steps: &[Step]| steps.iter().map(|step| step.command(dir_word)).collect();
    let changes =
        |last: &Run| description::document(&last.setup).changes_to(&description::document(&run.setup));
    let page = Page {
        dir,
        setup: &run.setup,
        security_groups: review.as_ref(),
        haproxy_filter: (!filter.lines.is_empty()).then(|| filter.lines.join("\n")),
        changes: last.map_or_default(changes),
        issued: &keys.issued,
        keyless: keys.keyless(blueprint),
        revoked_certificates: revoked.iter().flat_map(RevokedCertificate::all_of).collect(),
        revoked: revoked.into_iter().map(|departure| departure.host.name).collect(),
        warnings,
        if_unfinished: commands(&unfinished),
        next: commands(&next),
        next_if_done: (next_if_done != next).then(|| commands(&next_if_done)),
        apply: format!("sh {dir_word}/{}", apply::FILE),
        is_repetition: keys.issued.is_empty()
            && last.zip(done).is_some_and(|(last, done)| run.repeats(last) && run.repeats(done)),
    };
    match output {
        Output::Json => console::print_json(&page)?,
        Output::Table => console::print(&page.text())?,
    }
    Ok(ExitCode::SUCCESS)
}

struct Described {
    completed: Completed,
    /// The new text of `group.toml`.
    text: String,
    /// The cluster as the files have described it, without the arguments. `None` if there is no `group.toml`.
    listed: Option<Setup>,
}

/// Builds the cluster's configuration from the files in `dir`, the arguments and EC2.
fn describe(dir: &Path, history: &History, arguments: &Arguments) -> Result<Described, Error> {
    let file = Description::read(dir)?;
    let in_file = if has_ca(dir) { None } else { file.as_ref().and_then(Description::cluster) };
    let named = arguments.cluster.clone().or(in_file);
    let cluster = files::cluster(dir, named.as_ref())?;
    if history.is_adopted && file.is_none() {
        check_adoption(dir, arguments)?;
    }
    let last = history.last.as_ref().map(|run| &run.setup);
    let known = last.cloned().unwrap_or_else(|| Setup::empty(cluster));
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
    Ok(Described { completed, text, listed })
}

/// Returns the cluster's directory: `--dir`, or by default a directory named after the cluster. If the default directory is
/// missing, falls back to the current directory, provided that it contains a cluster. `--cluster` disables this fallback.
fn dir_of(arguments: &Arguments) -> PathBuf {
    let usual = PathBuf::from(arguments.cluster.as_ref().map_or(files::DEFAULT_CLUSTER, Name::as_str));
    let here = Path::new(".");
    let holds_cluster = has_ca(here) && has_run_in(here);
    let is_here = holds_cluster && arguments.cluster.is_none() && !usual.exists();
    arguments.dir.clone().unwrap_or(if is_here { here.to_owned() } else { usual })
}

/// Checks that the arguments specify the routes or Elastic IPs explicitly. This is required when `init` adopts a
/// running cluster, because guessed routes would not match that cluster's configuration.
fn check_adoption(dir: &Path, arguments: &Arguments) -> Result<(), Error> {
    let names_addresses = match (arguments.vips.is_empty(), arguments.route_tables.is_empty()) {
        (false, false) => true,
        (true, true) => !arguments.elastic_ips.is_empty(),
        (true, false) | (false, true) => false,
    };
    if names_addresses {
        return Ok(());
    }
    let cause = format!("{} has the CA of a cluster that vipctl init has not made", dir.display());
    Err(Error::new(
        Kind::Usage,
        cause,
        "name each NAME=ADDRESS, --vip, --route-table and --elastic-ip of its vipd.toml",
    ))
}
