//! `vipctl install`: puts a bundle's files on this host, and starts vipd.
//!
//! Every check that needs no running vipd comes before the first change. If a later step fails, the files are put back.

mod changes;
mod host;

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use vipd::bundle::{self, Bundle};
use vipd::config::Config;
use vipd::tls::{Credentials, Files, describe_lists};

use self::changes::Change;
use crate::error::{Error, Kind};
use crate::{Output, render};

const CONFIGURATION: &str = "/etc/vipd/vipd.toml";

/// A witness has no HAProxy, and so not the group that the unit names.
const WITNESS_DROP_IN: (&str, &str) = (
    "/etc/systemd/system/vipd.service.d/witness.conf",
    "[Service]\nSupplementaryGroups=\nSupplementaryGroups=vipd-tls\n",
);

/// Install a bundle of vipctl init on this host, and start vipd
///
/// Run it as root. It checks that the bundle is for this host and that HAProxy is ready, and changes nothing otherwise.
/// A member that runs keeps running, and keeps its vipd.toml.
#[derive(Args)]
#[command(after_help = "\
Examples:
  ssh 10.0.1.10 sudo vipctl install - < edge/az-a.bundle
  vipctl install --replace az-a.bundle && rm az-a.bundle")]
pub struct Arguments {
    /// The bundle, or - for standard input. It contains the member's key
    #[arg(value_name = "BUNDLE")]
    bundle: PathBuf,
    /// Replace the member's certificate and key, and an older revocation list
    #[arg(long)]
    replace: bool,
    /// Replace vipd.toml and the CA too, and restart vipd. Your changes to the file are lost
    #[arg(long)]
    replace_all: bool,
    /// HAProxy's runtime socket [default: found in HAProxy's configuration]
    #[arg(long, value_name = "PATH")]
    haproxy_socket: Option<String>,
}

#[derive(Serialize)]
struct Page {
    member: String,
    written: Vec<PathBuf>,
    warnings: Vec<String>,
}

pub async fn run(arguments: &Arguments, output: Output) -> Result<ExitCode, Error> {
    let bundle = read(&arguments.bundle)?;
    let network = host::check(&bundle).await?;
    let mut warnings = Vec::new();
    let mut changes = Vec::new();
    let kept = installed_configuration(&bundle, arguments.replace_all)?;
    let is_kept = kept.is_some();
    let wanted = bundle.group.check(&bundle.member).map_err(|error| unusable(error.to_string()))?;
    warnings.extend(kept.as_ref().and_then(|kept| difference(kept, &wanted)));
    let config = kept.unwrap_or(wanted);
    if !is_kept {
        changes.extend(configuration_files(&bundle, &config, arguments, &network, &mut warnings).await?);
    }
    changes.extend(tls_files(&bundle, &config, is_kept, &mut warnings)?);
    changes.retain(|change| !change.is_done());
    if let Some(change) =
        changes.iter().find(|change| change.overwrites() && !arguments.replace && !arguments.replace_all)
    {
        let cause = format!("{} exists, and differs from the bundle's", change.path.display());
        return Err(Error::new(Kind::Refused, cause, "to renew this member's certificate, add --replace"));
    }
    // A new configuration needs a restart. A reload applies neither new members nor new addresses, and applies nothing
    // before the group is founded.
    let was_running = host::vipd_runs();
    let verb = if was_running && (is_kept || changes.is_empty()) { "reload" } else { "restart" };
    changes::apply(&changes, || host::activate(verb)).inspect_err(|_| host::restore(was_running))?;

    let written = changes.into_iter().map(|change| change.path).collect();
    let page = Page { member: bundle.member.to_string(), written, warnings };
    render::print(&if output == Output::Json { render::json(&page)? } else { summary(&page) })?;
    Ok(ExitCode::SUCCESS)
}

fn read(path: &Path) -> Result<Bundle, Error> {
    let limit = bundle::MAX_BYTES + 1;
    let mut bytes = Vec::new();
    let (name, read) = if path == Path::new("-") {
        ("standard input".to_owned(), std::io::stdin().take(limit).read_to_end(&mut bytes))
    } else {
        (
            path.display().to_string(),
            std::fs::File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes)),
        )
    };
    read.map_err(|error| unusable(format!("{name} cannot be read: {error}")))?;
    Bundle::read(&bytes).map_err(|error| unusable(format!("{name} is refused: {error}")))
}

fn unusable(cause: String) -> Error {
    Error::new(
        Kind::Usage,
        cause,
        "take this host's NAME.bundle from the directory of vipctl init, or run that again",
    )
}

/// The configuration to keep. `None` if it is to be replaced, is missing, or has only the package's comments.
fn installed_configuration(bundle: &Bundle, is_replaced: bool) -> Result<Option<Config>, Error> {
    let path = Path::new(CONFIGURATION);
    // The TLS files do not count, because they may have expired.
    let config = match Config::load_for_another_host(path) {
        Ok(config) => config,
        Err(_) if is_replaced || changes::is_blank(path) => return Ok(None),
        Err(error) => {
            return Err(Error::new(Kind::Refused, error.to_string(), "correct it, or add --replace-all"));
        }
    };
    let (cluster, member) = (&bundle.group.cluster, &bundle.member);
    if (&config.cluster, &config.member) != (cluster, member) {
        let cause = format!(
            "this host is {} of {}, and the bundle is for {member} of {cluster}",
            config.member, config.cluster
        );
        let next = format!(
            "to give that member up, remove it from its group, stop vipd, and delete {CONFIGURATION} and the contents of {}",
            config.data_dir.display()
        );
        return Err(Error::new(Kind::Refused, cause, next));
    }
    Ok((!is_replaced).then_some(config))
}

fn difference(kept: &Config, wanted: &Config) -> Option<String> {
    let peers = |config: &Config| config.members.iter().map(|member| member.peer.clone()).collect::<Vec<_>>();
    let keys = [
        ("[[members]]", peers(kept) != peers(wanted)),
        ("vip.addresses", kept.vip.addresses != wanted.vip.addresses),
        ("vip.elastic_ips", kept.vip.elastic_ips != wanted.vip.elastic_ips),
        ("vip.routing", kept.vip.routing != wanted.vip.routing),
        ("aws.route_tables", kept.aws.route_tables != wanted.aws.route_tables),
        ("admin.listen", kept.admin_listen.is_none() && wanted.admin_listen.is_some()),
    ];
    let keys: Vec<&str> = keys.into_iter().filter_map(|(key, differs)| differs.then_some(key)).collect();
    (!keys.is_empty()).then(|| {
        format!(
            "{CONFIGURATION} was kept, although it differs from the bundle in {}: edit it, or add --replace-all",
            keys.join(", ")
        )
    })
}

async fn configuration_files(
    bundle: &Bundle,
    config: &Config,
    arguments: &Arguments,
    network: &vipd::net::survey::Network,
    warnings: &mut Vec<String>,
) -> Result<Vec<Change>, Error> {
    let mut changes = Vec::new();
    let socket = if config.is_witness() {
        changes.extend(
            host::group_id("haproxy").is_none().then(|| Change::public(WITNESS_DROP_IN.0, WITNESS_DROP_IN.1)),
        );
        None
    } else {
        warnings.extend(host::check_service(network, &config.vip.addresses)?);
        if !config.vip.elastic_ips.is_empty() {
            warnings.extend(host::missing_wildcard(network));
        }
        Some(host::haproxy_socket(arguments.haproxy_socket.as_deref()).await?)
    };
    changes
        .push(Change::public(CONFIGURATION, &bundle.group.configuration(&bundle.member, socket.as_deref())));
    Ok(changes)
}

/// The TLS files, if they fit together. A member that keeps its configuration keeps its CA too: with another one it
/// would be cut off from its group.
fn tls_files(
    bundle: &Bundle,
    config: &Config,
    keeps_ca: bool,
    warnings: &mut Vec<String>,
) -> Result<Vec<Change>, Error> {
    let files = Files::of(&config.tls).ok_or_else(|| {
        Error::new(
            Kind::Refused,
            format!("{CONFIGURATION} has TLS switched off"),
            "add --replace-all, on all members",
        )
    })?;
    let mut changes = vec![
        Change::public(&files.cert, &bundle.cert),
        Change::key(&files.key, &bundle.key, host::key_group()?),
    ];
    if !keeps_ca || !files.ca.exists() {
        changes.push(Change::public(&files.ca, &bundle.ca));
    }
    let has_same_ca = keeps_ca || Change::public(&files.ca, &bundle.ca).is_done();
    match &files.crl {
        Some(path) if has_same_ca && revokes_more(path, &bundle.crl) => {
            warnings.push(format!(
                "{} was kept, because it revokes a certificate that the bundle's list does not",
                path.display()
            ));
        }
        Some(path) => changes.push(Change::public(path, &bundle.crl)),
        None => {
            warnings.push(format!("{CONFIGURATION} has no tls.crl, so no certificate can be revoked here"))
        }
    }
    let stage = changes::Stage::new(&changes)?;
    let Files { ca, cert, key, crl } = files;
    let staged = Files {
        ca: stage.of(ca),
        cert: stage.of(cert),
        key: stage.of(key),
        crl: crl.map(|crl| stage.of(crl)),
    };
    Credentials::of_member(staged, &config.cluster, &config.member).map_err(|error| {
        unusable(format!(
            "the bundle's certificate cannot be used here: {}",
            stage.unstaged(&error.to_string())
        ))
    })?;
    Ok(changes)
}

/// Whether the installed list revokes a certificate that the bundle's does not. An old bundle must not undo that
/// revocation.
fn revokes_more(installed: &Path, bundled: &str) -> bool {
    let serials = |pem: &[u8]| -> Vec<String> {
        describe_lists(pem).unwrap_or_default().into_iter().flat_map(|list| list.serials).collect()
    };
    let bundled = serials(bundled.as_bytes());
    serials(&std::fs::read(installed).unwrap_or_default()).iter().any(|serial| !bundled.contains(serial))
}

fn summary(page: &Page) -> String {
    let written = page.written.iter().map(|path| format!("wrote {}", path.display()));
    let warnings = page.warnings.iter().map(|warning| format!("warning: {warning}"));
    let end = format!("vipd runs as {}. When all members run, check the group: vipctl doctor", page.member);
    written.chain(warnings).chain([end]).map(|line| render::clean(&line) + "\n").collect()
}
