//! `vipctl certs issue`

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, ValueEnum};
use serde::Serialize;
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::error::CliError;
use vipctl_common::render;
use vipd_model::Name;
use vipd_transport::tls::{AccessRole, CertificateIdentity};

use super::ca::CertificateAuthority;
use super::files::{CA_CERT, RECORD, days_left, make_key_dir, write_pair};
use super::record::IssuedCertificateRegistry;

/// Issue a certificate and its key
///
/// The files are NAME.pem and NAME.key for a member, and operator-NAME.pem and operator-NAME.key for an operator. A
/// viewer's are named likewise. To renew a certificate, issue it again into another directory (--out), and replace both
/// old files with the new ones. vipd picks them up within five seconds.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl certs issue member az-a --dir pki
  vipctl certs issue operator alice --dir pki --days 30
  vipctl certs issue viewer grafana --dir pki --out /tmp/grafana")]
pub(crate) struct CertsIssueArguments {
    /// The kind of certificate
    #[arg(value_enum)]
    role: CertificateRole,
    /// The holder: a member's name as in vipd.toml, or a person's or program's (a-z, 0-9 and -)
    name: Name,
    /// The directory with ca.pem and ca.key
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// The directory for the certificate and the key [default: the same as --dir]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Validity in days, capped at the CA's expiry [default: the maximum for a member, otherwise 90]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: Option<u32>,
    /// The cluster, if ca.pem does not name it (certs init writes it there)
    #[arg(long, value_name = "NAME")]
    cluster: Option<Name>,
}

#[derive(Clone, Copy, ValueEnum)]
enum CertificateRole {
    /// A member of the cluster, on the peer port
    Member,
    /// An operator, who may run every command
    Operator,
    /// A viewer, who may run status and some other commands that change nothing
    Viewer,
}

#[derive(Serialize)]
struct CertsIssueOutput {
    identity: String,
    role: &'static str,
    name: String,
    cluster: String,
    cert: PathBuf,
    key: PathBuf,
    ca: PathBuf,
    expires: String,
    days: i64,
}

pub(crate) fn run(arguments: &CertsIssueArguments, output: OutputFormat) -> Result<ExitCode, CliError> {
    let role = match arguments.role {
        CertificateRole::Member => AccessRole::Member,
        CertificateRole::Operator => AccessRole::Operator,
        CertificateRole::Viewer => AccessRole::Viewer,
    };
    let ca = CertificateAuthority::read(&arguments.dir)?;
    let cluster = ca.certificate.cluster_of(&arguments.dir, arguments.cluster.as_ref())?;
    let identity = CertificateIdentity { cluster, role, name: arguments.name.clone() };
    let pair = ca.issue(&identity, arguments.days)?;

    let stem = match role {
        AccessRole::Member => identity.name.to_string(),
        AccessRole::Operator | AccessRole::Viewer => format!("{}-{}", role.into_str(), identity.name),
    };
    let out = arguments.out.as_ref().unwrap_or(&arguments.dir);
    make_key_dir(out)?;
    let cert = out.join(format!("{stem}.pem"));
    let key_file = out.join(format!("{stem}.key"));
    write_pair((&key_file, &pair.key), (&cert, &pair.cert))?;
    let record = IssuedCertificateRegistry::read(&arguments.dir, &ca.certificate);
    if let Err(error) = record.and_then(|mut record| record.add(&identity, &pair.cert)) {
        let warning = format!("{error}. Keep {}: revoking this certificate needs the file", cert.display());
        console::complain(&format!("warning: {}\n", render::clean(&warning)));
    }
    let issued = CertsIssueOutput {
        identity: identity.to_string(),
        role: role.into_str(),
        name: identity.name.to_string(),
        cluster: identity.cluster.to_string(),
        cert,
        key: key_file,
        ca: arguments.dir.join(CA_CERT),
        expires: pair.until.rfc3339(),
        days: days_left(pair.until),
    };
    output.print(&issued, || {
        format!(
            "{}  {}, until {}\n{}  its key: for {} alone\n\
             next: if {} is in version control, commit it now. Another copy of the directory cannot revoke this certificate without it\n",
            issued.cert.display(),
            issued.identity,
            issued.expires,
            issued.key.display(),
            issued.name,
            arguments.dir.join(RECORD).display(),
        )
    })?;
    Ok(ExitCode::SUCCESS)
}
