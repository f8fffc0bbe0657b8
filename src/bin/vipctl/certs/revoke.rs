//! `vipctl certs revoke`

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use serde::Serialize;
use vipd::model::WallMs;
use vipd::tls::{Revoked, describe, revoked};

use super::files::{CRL, DAY_MS, failed, moment};
use super::issue::Ca;
use crate::Output;
use crate::error::{Error, Kind};
use crate::{new_file, render};

/// When a list says that it should be replaced. vipd still uses an older one.
const NEXT_DAYS: u64 = 365;

/// Revoke certificates: writes crl.pem, for tls.crl of every member
///
/// Certificates that are already in the list stay there. Copy the list to each member and reload vipd. A revoked
/// certificate is then refused, and its open connections are closed within an hour. An operator who has lost a
/// certificate needs a new one.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl certs revoke pki/operator-alice.pem --dir pki
  vipctl certs revoke old/az-b.pem old/az-c.pem --dir pki")]
pub struct Arguments {
    /// The certificates to revoke, as they were issued. Without any, the list is only signed again, or created
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The directory with ca.pem and ca.key, where crl.pem is written
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

#[derive(Serialize)]
struct List {
    crl: PathBuf,
    cluster: Option<String>,
    revoked: Vec<String>,
    certificates: usize,
}

pub fn run(arguments: &Arguments, output: Output) -> Result<ExitCode, Error> {
    let ca = Ca::read(&arguments.dir)?;
    let path = arguments.dir.join(CRL);
    let now = vipd::clock::wall();
    let mut all = already(&path)?;
    let mut named = Vec::new();
    for file in &arguments.files {
        let unfit = |why: String| {
            let cause = format!("{}: {why}", file.display());
            Error::new(Kind::Usage, cause, "name the certificate's file, as certs issue wrote it")
        };
        let pem = std::fs::read(file).map_err(|e| unfit(format!("it cannot be read: {e}")))?;
        let described = describe(&pem).map_err(|e| unfit(e.to_string()))?;
        let Some(leaf) = described.iter().find(|certificate| !certificate.is_ca) else {
            let cause =
                format!("{} is a CA's certificate, which a revocation list cannot revoke", file.display());
            let next = "make a new CA (vipctl certs init), issue new certificates, and remove the old CA from every tls.ca";
            return Err(Error::new(Kind::Usage, cause, next));
        };
        if leaf.issuer != ca.subject {
            return Err(unfit(format!("it was issued by {}, not by the CA {}", leaf.issuer, ca.subject)));
        }
        named.push(leaf.uris.first().cloned().unwrap_or_else(|| leaf.subject.clone()));
        if all.iter().all(|one| one.serial != leaf.serial_bytes) {
            all.push(Revoked { serial: leaf.serial_bytes.clone(), at: now });
        }
    }
    let certificates = all.len();
    write_list(&ca, &path, all, WallMs(now.0.saturating_add(NEXT_DAYS * DAY_MS)))?;
    let list = List { crl: path, cluster: ca.cluster.map(|c| c.to_string()), revoked: named, certificates };
    match output {
        Output::Json => render::print(&render::json(&list)?)?,
        Output::Table => {
            let file = list.crl.display();
            let taken = list.revoked.iter().map(|who| format!("{file}  takes back {who}\n"));
            let all = format!("{file}  {} in all: copy it to tls.crl of every member\n", list.certificates);
            render::print(&taken.chain([all]).collect::<String>())?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn entry(one: Revoked) -> RevokedCertParams {
    RevokedCertParams {
        serial_number: SerialNumber::from(one.serial),
        revocation_time: moment(one.at),
        reason_code: None,
        invalidity_date: None,
    }
}

/// The certificates that the list already revokes. None of them may be lost.
fn already(path: &Path) -> Result<Vec<Revoked>, Error> {
    let refused = |why: String, next| Error::new(Kind::Refused, format!("{}: {why}", path.display()), next);
    let broken = "restore the list from a backup: without it, members would accept its certificates again; move the file away \
                  only if it never was a revocation list";
    match std::fs::read(path) {
        Ok(pem) => revoked(&pem).map_err(|error| refused(error.to_string(), broken)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(refused(error.to_string(), "let this user read the file; do not move it away")),
    }
}

/// Signs a list that should be replaced at `until`, and puts it in the place of the old one.
pub fn write_list(ca: &Ca, path: &Path, all: Vec<Revoked>, until: WallMs) -> Result<(), Error> {
    let now = vipd::clock::wall();
    let list = CertificateRevocationListParams {
        this_update: moment(now),
        next_update: moment(until),
        // The number must only grow (RFC 5280, section 5.2.3).
        crl_number: SerialNumber::from(now.0),
        issuing_distribution_point: None,
        revoked_certs: all.into_iter().map(entry).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let list = list.signed_by(&ca.issuer).and_then(|list| list.pem()).map_err(|e| failed(&e))?;
    new_file::replace(path, list.as_bytes(), 0o644, None)
}
