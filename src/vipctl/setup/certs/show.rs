//! `vipctl certs show`

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use vipctl_common::console::OutputFormat;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render::{self, TableColumn, TextStyle, clean, dash, tone};
use vipd_transport::tls::{
    CertificateDetails, CertificateIdentity, CertificateLifetime, CrlDetails, describe, describe_lists,
};

use super::files::days_left;

/// Show whose certificates these are, who issued them, and how long they are valid
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl certs show /etc/vipd/*.pem
  vipctl certs show -o json /etc/vipd/az-a.pem | jq -e '.[0].days > 7'")]
pub(super) struct CertsShowArguments {
    /// PEM files. Each may contain several certificates, or revocation lists
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
}

#[derive(Serialize)]
struct CertificateOutput {
    file: PathBuf,
    identity: Option<String>,
    role: Option<&'static str>,
    name: Option<String>,
    cluster: Option<String>,
    ca: bool,
    subject: String,
    issuer: String,
    serial: String,
    not_before: String,
    expires: String,
    days: i64,
    /// Whether a member would warn about this certificate's expiry.
    #[serde(skip)]
    is_due: bool,
}

#[derive(Serialize)]
struct RevocationListOutput {
    file: PathBuf,
    issuer: String,
    /// The serial numbers of the revoked certificates.
    revoked: Vec<String>,
    not_before: String,
    /// The time of the list's next update, if the list specifies one.
    expires: Option<String>,
    days: Option<i64>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum CertsShowOutput {
    Certificate(CertificateOutput),
    List(RevocationListOutput),
}

pub(super) fn run(arguments: &CertsShowArguments, output: OutputFormat) -> Result<ExitCode, CliError> {
    let mut all = Vec::new();
    for file in &arguments.files {
        all.extend(read(file)?);
    }
    output.print(&all, || table(&all))?;
    Ok(ExitCode::SUCCESS)
}

fn read(file: &Path) -> Result<Vec<CertsShowOutput>, CliError> {
    let next = "name a file with certificates in PEM";
    let bytes = vipd_config::file::read(file).map_err(|error| {
        CliError::new(CliErrorKind::Usage, format!("cannot read {}: {error}", file.display()), next)
    })?;
    match (describe(&bytes), describe_lists(&bytes)) {
        (Ok(all), _) => Ok(all
            .into_iter()
            .map(|one| CertsShowOutput::Certificate(certificate_output(file, one)))
            .collect()),
        (Err(_), Ok(lists)) => {
            Ok(lists.into_iter().map(|list| CertsShowOutput::List(list_output(file, list))).collect())
        }
        (Err(error), Err(_)) => {
            Err(CliError::new(CliErrorKind::Failed, format!("{} {error}", file.display()), next))
        }
    }
}

fn list_output(file: &Path, list: CrlDetails) -> RevocationListOutput {
    RevocationListOutput {
        file: file.to_owned(),
        issuer: list.issuer,
        revoked: list.serials,
        not_before: list.from.rfc3339(),
        expires: list.until.map(|until| until.rfc3339()),
        days: list.until.map(days_left),
    }
}

fn certificate_output(file: &Path, described: CertificateDetails) -> CertificateOutput {
    let identity: Option<CertificateIdentity> = match described.uris.as_slice() {
        [uri] => uri.parse().ok(),
        _ => None,
    };
    let days = days_left(described.until);
    let lifetime = CertificateLifetime { from: described.from, until: described.until };
    CertificateOutput {
        file: file.to_owned(),
        role: identity.as_ref().map(|i| i.role.into_str()),
        name: identity.as_ref().map(|i| i.name.to_string()),
        cluster: match &identity {
            Some(identity) => Some(identity.cluster.to_string()),
            None => described.uris.iter().find_map(|u| u.strip_prefix("spiffe://")).map(str::to_owned),
        },
        identity: identity.map(|i| i.to_string()),
        ca: described.is_ca,
        subject: described.subject,
        issuer: described.issuer,
        serial: described.serial,
        not_before: described.from.rfc3339(),
        expires: described.until.rfc3339(),
        days,
        is_due: lifetime.warning(vipd_runtime::clock::wall()).is_some(),
    }
}

fn table(all: &[CertsShowOutput]) -> String {
    let columns = [
        TableColumn::left("FILE"),
        TableColumn::left("WHO"),
        TableColumn::left("ISSUED BY"),
        TableColumn::left("EXPIRES"),
        TableColumn::right("DAYS"),
    ];
    let rows = all.iter().map(|item| match item {
        CertsShowOutput::Certificate(certificate) => certificate_row(certificate),
        CertsShowOutput::List(list) => list_row(list),
    });
    render::table(&columns, rows)
}

fn list_row(list: &RevocationListOutput) -> Vec<String> {
    let left = |days: i64| tone(if days < 0 { TextStyle::Warn } else { TextStyle::Good }, &days.to_string());
    vec![
        clean(&list.file.display().to_string()),
        format!("revocation list, {} revoked", list.revoked.len()),
        clean(&list.issuer),
        dash(list.expires.as_deref().unwrap_or_default()),
        list.days.map_or_else(|| dash(""), left),
    ]
}

fn certificate_row(c: &CertificateOutput) -> Vec<String> {
    let who = match &c.identity {
        Some(identity) => clean(identity),
        None if c.ca => format!("the CA of {}", dash(c.cluster.as_deref().unwrap_or_default())),
        None => tone(TextStyle::Bad, "nobody of a cluster"),
    };
    let left = match c.days {
        d if d < 0 => TextStyle::Bad,
        _ if c.is_due => TextStyle::Warn,
        _ => TextStyle::Good,
    };
    vec![
        clean(&c.file.display().to_string()),
        who,
        clean(&c.issuer),
        clean(&c.expires),
        tone(left, &c.days.to_string()),
    ]
}
