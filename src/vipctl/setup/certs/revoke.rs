//! `vipctl certs revoke`

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use serde::Serialize;
use vipctl_common::cluster_dir::has_run_in;
use vipctl_common::console::OutputFormat;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render;
use vipctl_common::shell::shell_word;
use vipd_runtime::clock::wall;
use vipd_transport::tls::{CrlEntry, describe};

use super::ca::CertificateAuthority;
use super::files::{CRL, days_left, failed, moment};
use super::record::{IssuedCertificate, IssuedCertificateRegistry};
use super::revocation_list::RevocationListFile;

const ROLES: [&str; 3] = ["member", "operator", "viewer"];

/// Revoke certificates: writes crl.pem, for the members' tls.crl
///
/// Name a holder to revoke all certificates that the holder has got so far, also from a colleague's copy of the directory.
/// Earlier revocations stay in the list. A member that loads the list rejects the revoked certificates, closes their open
/// connections at once, and passes the list on to the other members. A holder who still needs access needs a new certificate.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl certs revoke operator alice --dir edge
  vipctl certs revoke member az-c --dir edge
  vipctl certs revoke old/az-b.pem old/az-c.pem --dir pki")]
pub(crate) struct CertsRevokeArguments {
    /// A role (member, operator or viewer) and a name, or certificate files. If omitted, the list is only created or
    /// re-signed
    #[arg(value_name = "ROLE NAME | FILE")]
    files: Vec<PathBuf>,
    /// The directory with ca.pem and ca.key, where crl.pem is written
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

#[derive(Serialize)]
struct CertsRevokeOutput {
    crl: PathBuf,
    cluster: Option<String>,
    revoked: Vec<String>,
    certificates: usize,
    warnings: Vec<String>,
}

pub(crate) fn run(arguments: &CertsRevokeArguments, output: OutputFormat) -> Result<ExitCode, CliError> {
    let dir = &arguments.dir;
    let ca = CertificateAuthority::read(dir)?;
    let mut record = IssuedCertificateRegistry::read(dir, &ca.certificate)?;
    let mut file = RevocationListFile::read(dir, &record)?;
    let leaves = match &arguments.files[..] {
        [role, name] if ROLES.iter().any(|known| role.as_os_str() == *known) && !role.is_file() => {
            let holder = format!("{} {}", role.display(), name.display());
            let leaves = of_holder(&record, &holder, dir)?;
            record.revoke_holder(&holder);
            leaves
        }
        files => files.iter().map(|file| of_file(&ca, file)).collect::<Result<_, _>>()?,
    };
    let warning_of_loss = file.warning_of_loss();
    record.revoke_certificates(&leaves);
    file.sign(&ca, &mut record)?;
    let all = file.entries();
    let overlooked: BTreeSet<String> = record
        .certificates()
        .iter()
        .filter(|one| is_overlooked(one, &leaves, all))
        .filter_map(IssuedCertificate::holder)
        .collect();
    let dir_word = shell_word(&dir.to_string_lossy());
    let list = CertsRevokeOutput {
        crl: dir.join(CRL),
        cluster: ca.certificate.cluster.as_ref().map(ToString::to_string),
        revoked: leaves.iter().map(|leaf| leaf.identity.clone()).collect(),
        certificates: all.len(),
        warnings: overlooked
            .iter()
            .map(|holder| overlooked_warning(holder, &dir_word))
            .chain(warning_of_loss)
            .collect(),
    };
    output.print(&list, || summary(&list, &leaves, dir))?;
    Ok(ExitCode::SUCCESS)
}

fn overlooked_warning(holder: &str, dir_word: &str) -> String {
    format!("{holder} has other certificates that stay valid: vipctl certs revoke {holder} --dir {dir_word}")
}

/// Returns true if `one` stays valid, although `leaves` has another certificate of its holder.
fn is_overlooked(one: &IssuedCertificate, leaves: &[IssuedCertificate], all: &[CrlEntry]) -> bool {
    let is_valid = !one.is_among(all) && days_left(one.lifetime.until) >= 0;
    is_valid && leaves.iter().any(|leaf| leaf.identity == one.identity)
}

fn summary(list: &CertsRevokeOutput, leaves: &[IssuedCertificate], dir: &Path) -> String {
    let holders: BTreeSet<&String> = list.revoked.iter().collect();
    let mut lines = Vec::new();
    for who in holders {
        let own: Vec<_> = leaves.iter().filter(|leaf| leaf.identity == *who).collect();
        lines.push(format!("revoked {} of {who}", own.len()));
        lines.extend(own.iter().map(|leaf| {
            let from = leaf.lifetime.from.rfc3339();
            let until = leaf.lifetime.until.rfc3339();
            format!("  valid from {from} until {until}, serial {}", leaf.serial_text())
        }));
    }
    lines.extend(list.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines.push(format!("certificates in {}: {}", list.crl.display(), list.certificates));
    if has_run_in(dir) {
        let dir = shell_word(&dir.to_string_lossy());
        lines.push(format!("next: vipctl init --dir {dir} && sh {dir}/apply.sh"));
        if list.revoked.iter().any(|identity| identity.contains("/member/")) {
            lines.push(
                "That sends the member's host a new key. If an intruder may be there, follow SECURITY.md, \"If a member's key is stolen\""
                    .to_owned(),
            );
        }
    } else {
        lines.push("next: copy the list to tls.crl of a running member".to_owned());
    }
    lines.iter().map(|line| render::clean(line) + "\n").collect()
}

fn of_holder(
    record: &IssuedCertificateRegistry,
    wanted: &str,
    dir: &Path,
) -> Result<Vec<IssuedCertificate>, CliError> {
    let found = record.of(wanted);
    if !found.is_empty() {
        return Ok(found.into_iter().cloned().collect());
    }
    let holders: BTreeSet<String> =
        record.certificates().iter().filter_map(IssuedCertificate::holder).collect();
    let cause = format!("{} has no certificate of {wanted}", dir.display());
    let holders: Vec<String> = holders.into_iter().collect();
    let next = format!("name the certificate's file, or another holder: {}", holders.join(", "));
    Err(CliError::new(CliErrorKind::Usage, cause, next))
}

fn of_file(ca: &CertificateAuthority, file: &Path) -> Result<IssuedCertificate, CliError> {
    let pem =
        vipd_config::file::read(file).map_err(|e| unfit_file(file, &format!("it cannot be read: {e}")))?;
    let described = describe(&pem).map_err(|e| unfit_file(file, &e.to_string()))?;
    let Some(leaf) = described.into_iter().find(|certificate| !certificate.is_ca) else {
        let cause =
            format!("{} is a CA's certificate, which a revocation list cannot revoke", file.display());
        let next = "make a new CA (vipctl certs init), issue new certificates, and remove the old CA from every tls.ca";
        return Err(CliError::new(CliErrorKind::Usage, cause, next));
    };
    if leaf.issuer != ca.certificate.subject {
        return Err(unfit_file(
            file,
            &format!("it was issued by {}, not by the CA {}", leaf.issuer, ca.certificate.subject),
        ));
    }
    Ok(IssuedCertificate::of(&leaf))
}

fn unfit_file(file: &Path, why: &str) -> CliError {
    let cause = format!("{}: {why}", file.display());
    CliError::new(
        CliErrorKind::Usage,
        cause,
        "name a role and a name, or the certificate's file as certs issue wrote it",
    )
}

fn entry(one: CrlEntry) -> RevokedCertParams {
    RevokedCertParams {
        serial_number: SerialNumber::from(one.serial),
        revocation_time: moment(one.at),
        reason_code: None,
        invalidity_date: None,
    }
}

/// Signs a list without entries. Its number is low, so that a member which has a later list does not keep this one too.
pub(crate) fn empty_list(ca: &CertificateAuthority) -> Result<String, CliError> {
    sign(ca, 1, Vec::new())
}

/// Signs a list with the entries of `all` that are not the members'. Returns `None` if `all` has none of a member. The
/// result has the lowest number, so that a member drops it as soon as it has the whole list.
pub(crate) fn list_without_members(
    ca: &CertificateAuthority,
    record: &IssuedCertificateRegistry,
    all: &[CrlEntry],
) -> Result<Option<String>, CliError> {
    let mut members = record.certificates().to_vec();
    members.retain(|leaf| leaf.holder().is_some_and(|holder| holder.starts_with("member ")));
    let (of_members, others): (Vec<_>, Vec<_>) =
        all.iter().cloned().partition(|one| members.iter().any(|leaf| leaf.serial == one.serial));
    if of_members.is_empty() { Ok(None) } else { sign(ca, 0, others).map(Some) }
}

pub(crate) fn sign(ca: &CertificateAuthority, number: u64, all: Vec<CrlEntry>) -> Result<String, CliError> {
    let list = CertificateRevocationListParams {
        this_update: moment(wall()),
        next_update: moment(ca.certificate.lifetime.until),
        crl_number: SerialNumber::from(number),
        issuing_distribution_point: None,
        revoked_certs: all.into_iter().map(entry).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    list.signed_by(&ca.issuer).and_then(|list| list.pem()).map_err(|e| failed(&e))
}
