//! `vipctl install`: puts a bundle's files on this host, and starts vipd.
//!
//! All checks run before any file is changed, except for the checks that need a running vipd. If a later step fails,
//! the old files are restored.

mod changes;
mod host;
mod installed;
mod key;
mod revision;
mod revocations;
mod running;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::{duration, render};
use vipd_config::bundle::{self, BundleError, InstallBundle};
use vipd_config::{Config, ConfigDocument, ConfigKeyChange};
use vipd_net::survey::HostNetworkSnapshot;
use vipd_transport::tls::{TlsCredentials, TlsFilePaths, describe};

use self::changes::FileChange;
pub(crate) use self::host::output_of;
pub(crate) use self::installed::{CONFIGURATION, RECORD};
use self::installed::{InstalledConfig, SOCKET_KEY};
use self::revocations::RevocationListUpdate;
use self::running::RunningDaemon;

/// The path and text of a systemd drop-in for witnesses. It removes `haproxy` from the unit's supplementary groups,
/// because that Unix group may not exist on a witness.
const WITNESS_DROP_IN: (&str, &str) = (
    "/etc/systemd/system/vipd.service.d/witness.conf",
    "[Service]\nSupplementaryGroups=\nSupplementaryGroups=vipd-tls\n",
);

/// Install a bundle of vipctl init on this host, and start vipd
///
/// Run it as root. It checks that the bundle is for this host and that HAProxy is ready, and changes nothing otherwise.
/// Without --replace-all, a member that runs keeps running, and keeps its vipd.toml. If the bundle has no key, the host
/// keeps its own.
#[derive(Args)]
#[command(after_help = "\
Examples:
  ssh 10.0.1.10 sudo vipctl install - < edge/az-a.bundle
  ssh 10.0.1.10 sudo vipctl install --replace-all --dry-run - < edge/az-a.bundle
  vipctl install --replace az-a.bundle && rm az-a.bundle")]
pub struct InstallArguments {
    /// The bundle, or - for standard input. It may contain the member's key
    #[arg(value_name = "BUNDLE")]
    bundle: PathBuf,
    /// Replace the member's certificate and key, and an older revocation list
    #[arg(long)]
    replace: bool,
    /// Replace vipd.toml and the CA too, and keep copies. It restarts vipd only if a reload is not enough
    #[arg(long)]
    replace_all: bool,
    /// Proceed even if local edits on this host would be lost
    #[arg(long, requires = "replace_all")]
    discard_edits: bool,
    /// Proceed even if the bundle does not know this host's last change, and so undoes it
    #[arg(long, requires = "replace_all")]
    roll_back: bool,
    /// Check everything and show what would change, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Wait this long until a restart keeps the majority, and for this member to be in service afterwards: 30s, 2m
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    wait: Option<Duration>,
    /// HAProxy's runtime socket [default: as before, or found in HAProxy's configuration]
    #[arg(long, value_name = "PATH")]
    haproxy_socket: Option<String>,
}

#[derive(Serialize, Default)]
struct InstallOutput {
    member: String,
    dry_run: bool,
    /// The keys that change in the existing `vipd.toml`.
    changes: Vec<ConfigKeyChange>,
    /// The local edits that the installation discards.
    discarded: Vec<ConfigKeyChange>,
    written: Vec<PathBuf>,
    /// `start`, `reload` or `restart`.
    action: &'static str,
    /// Whether this host has a change that the bundle does not know.
    outdated: bool,
    warnings: Vec<String>,
}

/// The changes that an installation will make. The summary for the user is kept separately, in `InstallOutput`.
struct InstallPlan {
    config: Config,
    files: Vec<FileChange>,
    /// Whether applying the files requires a restart rather than a reload.
    needs_restart: bool,
}

pub async fn run(arguments: &InstallArguments, output: OutputFormat) -> Result<ExitCode, CliError> {
    let bundle = read(&arguments.bundle)?;
    let network = host::check(&bundle).await?;
    let installed = InstalledConfig::read(&bundle, arguments.replace_all)?;
    let mut page = InstallOutput {
        member: bundle.member.to_string(),
        dry_run: arguments.dry_run,
        ..InstallOutput::default()
    };
    let unit = host::unit();
    let was_running = unit == host::SystemdUnitState::Running;
    let running =
        RunningDaemon::find(installed.as_ref().and_then(|installed| installed.config.as_ref())).await;
    let mut plan = match &installed {
        Some(installed @ InstalledConfig { config: Some(config), .. }) if !arguments.replace_all => {
            keep_configuration(&bundle, installed, config, arguments, &mut page)?
        }
        _ => {
            refuse_losing_a_ca(&bundle, installed.as_ref(), running.as_ref())?;
            let plan =
                write_configuration(&bundle, installed.as_ref(), arguments, &network, &mut page).await?;
            // vipd defers reloads until it has joined a cluster. Until then, only a restart applies changed files.
            let is_stale = running.as_ref().map_or(!plan.files.is_empty(), RunningDaemon::awaits_restart);
            InstallPlan { needs_restart: plan.needs_restart || is_stale, ..plan }
        }
    };
    let mut revision = None;
    if installed.as_ref().is_none_or(|installed| arguments.replace_all || installed.has_settings_of(&bundle))
    {
        let is_forced = arguments.roll_back || installed.is_none();
        revision = revision::follow(&bundle, is_forced);
    }
    page.warnings.extend(host::undeclared_backends(&bundle, &plan.config.health).await);
    page.outdated = installed.is_some() && !revision::knows_last_change(&bundle);
    let verb = if was_running && !plan.needs_restart { "reload" } else { "restart" };
    page.action = if was_running { verb } else { "start" };
    if !arguments.dry_run {
        page.warnings.extend(revocations::hold_back(
            &bundle,
            &plan.config,
            running.as_ref(),
            &mut plan.files,
        ));
    }
    page.written = plan.files.iter().chain(&revision).map(|change| change.path.clone()).collect();
    if !arguments.dry_run {
        if let (Some(running), Some(limit), "restart") = (&running, arguments.wait, verb) {
            running.wait_until_restart_is_safe(&bundle.member, limit).await?;
        }
        changes::apply(&plan.files, || host::activate(verb)).inspect_err(|_| host::restore(unit))?;
        // The revision comes last. After an interruption, it shows `apply` that vipd may not have loaded the other files.
        changes::apply(revision.as_slice(), || Ok(()))?;
    }
    // Print text now, but JSON only after the wait. JSON output must be a single value, and that value is an error if
    // the wait fails.
    if output == OutputFormat::Table {
        console::print(&summary(&page))?;
    }
    if let Some(limit) = arguments.wait
        && !arguments.dry_run
    {
        running::wait_until_in_service(&plan.config, limit).await?;
    }
    match output {
        OutputFormat::Json => console::print_json(&page)?,
        OutputFormat::Table if installed.is_none() && !arguments.dry_run => {
            console::print("When all members are installed, check the cluster: vipctl doctor\n")?;
        }
        OutputFormat::Table => {}
    }
    Ok(ExitCode::SUCCESS)
}

/// Plans new TLS files for a member that keeps its `vipd.toml`.
fn keep_configuration(
    bundle: &InstallBundle,
    installed: &InstalledConfig,
    config: &Config,
    arguments: &InstallArguments,
    page: &mut InstallOutput,
) -> Result<InstallPlan, CliError> {
    let mut files = tls_files(bundle, config, true, &mut page.warnings)?;
    files.retain(|change| !change.is_done());
    refuse_overwriting(&files, arguments)?;
    let wanted = bundle.blueprint.document(&bundle.member, installed.haproxy_socket());
    let keys: Vec<String> = installed.changes_to(&wanted).into_iter().map(|change| change.key).collect();
    if keys.is_empty() {
        files.extend(Some(FileChange::public(RECORD, &text_of(&wanted))).filter(|record| !record.is_done()));
    } else {
        page.warnings.push(format!(
            "{CONFIGURATION} was kept, although it differs from the bundle in {}: to replace it, add --replace-all",
            keys.join(", ")
        ));
    }
    Ok(InstallPlan { config: config.clone(), files, needs_restart: false })
}

/// Plans a full installation, including `vipd.toml`. Fails if a local edit would be lost, unless `--discard-edits` is
/// set.
async fn write_configuration(
    bundle: &InstallBundle,
    installed: Option<&InstalledConfig>,
    arguments: &InstallArguments,
    network: &HostNetworkSnapshot,
    page: &mut InstallOutput,
) -> Result<InstallPlan, CliError> {
    let document = document_for_this_host(bundle, installed, arguments, network, &mut page.warnings).await?;
    let text = text_of(&document);
    let config = Config::parse_for_another_host(text.as_bytes(), "the new vipd.toml")
        .map_err(|error| unusable(error.to_string()))?;
    check_tls_paths(&config, installed.and_then(|installed| installed.config.as_ref()))?;

    let mut files = vec![FileChange::public(CONFIGURATION, &text)];
    if config.is_witness() && host::group_id("haproxy").is_none() {
        files.push(FileChange::public(WITNESS_DROP_IN.0, WITNESS_DROP_IN.1));
    }
    if !config.tls.insecure {
        files.extend(tls_files(bundle, &config, false, &mut page.warnings)?);
    }
    files.retain(|change| !change.is_done());
    refuse_overwriting(&files, arguments)?;

    let is_written = |path: &&Path| files.iter().any(|change| change.path == *path);
    let ca = config.tls.ca.as_deref().filter(is_written);
    let configuration = Some(Path::new(CONFIGURATION)).filter(is_written);
    // Write the backups first, so that nothing is lost even if the installation is interrupted.
    let mut copies: Vec<FileChange> = ca.and_then(|ca| FileChange::copy_of(ca, ".old")).into_iter().collect();
    if let Some(installed) = installed {
        if !arguments.roll_back {
            revision::refuse_outdated(bundle, &installed.rollout_changes(&document))?;
        }
        page.changes = installed.changes_to(&document);
        page.discarded = installed.edits_lost(&document, arguments.discard_edits)?;
        copies.extend(configuration.and_then(|path| FileChange::copy_of(path, &installed.suffix_of_copy())));
    }
    let needs_restart =
        ca.is_some() || installed.is_none_or(|installed| installed.needs_restart_for(&config));
    let record = Some(FileChange::public(RECORD, &text)).filter(|record| !record.is_done());
    Ok(InstallPlan { files: copies.into_iter().chain(files).chain(record).collect(), config, needs_restart })
}

fn text_of(document: &ConfigDocument) -> String {
    format!("{}\n{document}", bundle::HEADER)
}

fn refuse_overwriting(files: &[FileChange], arguments: &InstallArguments) -> Result<(), CliError> {
    let is_allowed = arguments.replace || arguments.replace_all;
    let Some(change) = files.iter().find(|change| change.overwrites() && !is_allowed) else { return Ok(()) };
    let cause = format!("{} exists, and differs from the bundle's", change.path.display());
    let next = "to renew this member's certificate, add --replace. To change its configuration too, add --replace-all";
    Err(CliError::new(CliErrorKind::Refused, cause, next))
}

/// Fails if a member that votes would lose a CA. That would cut the member off, or bring a replaced CA back.
fn refuse_losing_a_ca(
    bundle: &InstallBundle,
    installed: Option<&InstalledConfig>,
    running: Option<&RunningDaemon>,
) -> Result<(), CliError> {
    let path = installed.and_then(|installed| installed.config.as_ref()?.tls.ca.as_ref());
    let Some(path) = path.filter(|_| running.is_some_and(RunningDaemon::is_voter)) else { return Ok(()) };
    let bundled = describe(bundle.ca.as_bytes()).unwrap_or_default();
    let trusted = describe(&vipd_config::file::read(path).unwrap_or_default()).unwrap_or_default();
    let Some(lost) = trusted.iter().find(|ca| !bundled.iter().any(|kept| kept.public_key == ca.public_key))
    else {
        return Ok(());
    };
    Err(CliError::new(
        CliErrorKind::Refused,
        format!(
            "{} has the CA {}, and the bundle would take it away from a running member",
            path.display(),
            lost.subject
        ),
        "get the newest copy of the cluster's directory, or append that CA to its ca.pem. If this host has missed a new \
         CA, stop its vipd first. Nothing was changed",
    ))
}

/// Validates the TLS paths in `config`, so that a bundle cannot make root overwrite arbitrary files. Each path must be
/// in `/etc/vipd` and have a TLS extension such as `.pem`. Paths that `installed` already uses are also allowed.
fn check_tls_paths(config: &Config, installed: Option<&Config>) -> Result<(), CliError> {
    let known = installed.map_or_default(tls_paths);
    let Some(path) =
        tls_paths(config).into_iter().find(|path| !is_usual_tls_path(path) && !known.contains(path))
    else {
        return Ok(());
    };
    let cause = format!("the bundle names {} in [tls], and vipctl writes no such file", path.display());
    Err(CliError::new(
        CliErrorKind::Refused,
        cause,
        "in group.toml, name a .pem, .key, .crt or .crl file in /etc/vipd",
    ))
}

fn tls_paths(config: &Config) -> Vec<PathBuf> {
    let tls = config.tls.clone();
    [tls.ca, tls.cert, tls.key, tls.crl].into_iter().flatten().collect()
}

fn is_usual_tls_path(path: &Path) -> bool {
    path.parent() == Some(Path::new("/etc/vipd"))
        && path.extension().is_some_and(|end| ["pem", "key", "crt", "crl"].iter().any(|usual| end == *usual))
}

fn read(path: &Path) -> Result<InstallBundle, CliError> {
    let (name, read) = if path == Path::new("-") {
        ("standard input".to_owned(), vipd_config::file::read_at_most(std::io::stdin(), bundle::MAX_BYTES))
    } else {
        (path.display().to_string(), vipd_config::file::read(path))
    };
    let bytes = read.map_err(|error| unusable(format!("{name} cannot be read: {error}")))?;
    InstallBundle::read(&bytes).map_err(|error| {
        let cause = format!("{name} is refused: {error}");
        let upgrade = format!(
            "upgrade this host's package from {} to the version that has made the bundle",
            env!("CARGO_PKG_VERSION")
        );
        match error {
            BundleError::TooNew(_) => CliError::new(CliErrorKind::Usage, cause, upgrade),
            // The checksum is right, so a later version may have written a key of vipd.toml that this one lacks.
            BundleError::Invalid { .. } | BundleError::Blueprint(_) => CliError::new(
                CliErrorKind::Usage,
                cause,
                format!("if this vipctl is too old, {upgrade}. Otherwise run vipctl init again"),
            ),
            _ => unusable(cause),
        }
    })
}

fn unusable(cause: String) -> CliError {
    CliError::new(
        CliErrorKind::Usage,
        cause,
        "take this host's NAME.bundle from the directory of vipctl init, or run that again",
    )
}

/// Checks HAProxy, and returns the bundle's configuration with the path of this host's HAProxy socket filled in.
async fn document_for_this_host(
    bundle: &InstallBundle,
    installed: Option<&InstalledConfig>,
    arguments: &InstallArguments,
    network: &HostNetworkSnapshot,
    warnings: &mut Vec<String>,
) -> Result<ConfigDocument, CliError> {
    let InstallBundle { blueprint, member, .. } = bundle;
    let config = blueprint.check(member).map_err(|error| unusable(error.to_string()))?;
    let mut document = blueprint.document(member, installed.and_then(InstalledConfig::haproxy_socket));
    if config.is_witness() {
        return Ok(document);
    }
    warnings.extend(host::check_haproxy(network, &config.vip.addresses)?);
    if !config.vip.elastic_ips.is_empty() {
        warnings.extend(host::missing_wildcard(network));
    }
    let named = arguments.haproxy_socket.as_deref().or_else(|| document.get(SOCKET_KEY)?.as_str());
    let path = named.map(|named| named.trim_prefix("unix@"));
    let found = host::haproxy_socket(path).await?;
    let socket = named.map_or(found, str::to_owned);
    document.set(SOCKET_KEY, socket);
    Ok(document)
}

/// Returns the TLS files to write, after checking that they are consistent with each other. A member that keeps its
/// configuration also keeps its CA, because a different CA would cut the member off from its cluster.
fn tls_files(
    bundle: &InstallBundle,
    config: &Config,
    keeps_ca: bool,
    warnings: &mut Vec<String>,
) -> Result<Vec<FileChange>, CliError> {
    let files = TlsFilePaths::of(&config.tls).ok_or_else(|| {
        CliError::new(
            CliErrorKind::Refused,
            format!("{CONFIGURATION} has TLS switched off"),
            "add --replace-all, on all members",
        )
    })?;
    let mut changes = key::changes(bundle, config, &files, warnings)?;
    let keeps_key = changes.iter().all(|change| change.path != files.cert);
    if !keeps_ca || !files.ca.exists() {
        changes.push(FileChange::public(&files.ca, &bundle.ca));
    }
    let has_same_ca = keeps_ca || FileChange::public(&files.ca, &bundle.ca).is_done();
    match &files.crl {
        Some(path) if has_same_ca && path.exists() => {
            let RevocationListUpdate { text, warning } = revocations::update(config, path, &bundle.crl);
            changes.extend(text.map(|text| FileChange::public(path, &text)));
            warnings.extend(warning);
        }
        Some(path) => changes.push(FileChange::public(path, &bundle.crl)),
        None => warnings.push(format!(
            "{CONFIGURATION} has no tls.crl, so this member learns of a revocation only from a member that has one"
        )),
    }
    let stage = changes::StagedFiles::new(&changes)?;
    let TlsFilePaths { ca, cert, key, crl } = files;
    let staged = TlsFilePaths {
        ca: stage.of(ca),
        cert: stage.of(cert),
        key: stage.of(key),
        crl: crl.map(|crl| stage.of(crl)),
    };
    TlsCredentials::of_member(staged, &config.cluster, &config.member).map_err(|error| {
        let why = stage.unstaged(&error.to_string());
        if keeps_key {
            key::needs_new(bundle, format!("this host's certificate cannot be used with the bundle: {why}"))
        } else {
            unusable(format!("the bundle's certificate cannot be used here: {why}"))
        }
    })?;
    Ok(changes)
}

fn summary(page: &InstallOutput) -> String {
    let [change, discard, write] = if page.dry_run {
        ["would change", "would discard", "would write"]
    } else {
        ["changed", "discarded", "wrote"]
    };
    let mut lines: Vec<String> = page.changes.iter().map(|key| format!("{change} {key}")).collect();
    lines.extend(page.discarded.iter().map(|edit| format!("{discard} the edit {edit}")));
    lines.extend(page.written.iter().map(|path| format!("{write} {}", path.display())));
    lines.extend(page.warnings.iter().map(|warning| format!("warning: {warning}")));
    let InstallOutput { member, action, .. } = page;
    lines.push(if page.dry_run {
        format!("would {action} vipd as {member}. Nothing was changed")
    } else {
        format!("{action}ed vipd as {member}")
    });
    lines.iter().map(|line| render::clean(line) + "\n").collect()
}
