//! `vipctl certs init`

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, KeyUsagePurpose, SanType};
use serde::Serialize;
use vipctl_common::console::OutputFormat;
use vipctl_common::error::CliError;
use vipd_model::{Name, WallMs};

use super::ca::KEY_ALGORITHM;
use super::files::{CA_CERT, CA_KEY, days_left, failed, make_key_dir, valid_for, write_pair};

pub(crate) const CA_DAYS: u32 = 3650;

/// Make a CA for one cluster: ca.pem for every member and operator, and ca.key, which no member may have
#[derive(Args)]
#[command(after_help = "Example:\n  vipctl certs init --cluster edge --dir pki")]
pub(crate) struct CertsInitArguments {
    /// The cluster, as in vipd.toml
    #[arg(long, value_name = "NAME")]
    cluster: Name,
    /// The directory for the two files. If it does not exist, it is made for your user only
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// How many days the CA is valid
    #[arg(long, default_value_t = CA_DAYS, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
}

#[derive(Serialize)]
struct CertsInitOutput {
    cluster: String,
    ca: PathBuf,
    key: PathBuf,
    expires: String,
    days: i64,
}

/// Writes a new CA into `dir`, and returns its expiry time.
pub(crate) fn create(dir: &Path, cluster: &Name, days: u32) -> Result<WallMs, CliError> {
    let mut params = CertificateParams::default();
    params.distinguished_name.remove(DnType::CommonName);
    // The name must be unique, because a revocation list identifies its CA by name alone, and a cluster has two CAs
    // during a rotation. The name includes the date for readability. It also includes the last bytes of the public key,
    // to distinguish two CAs created on the same day.
    let key = KeyPair::generate_for(KEY_ALGORITHM).map_err(|e| failed(&e))?;
    let today: String = vipd_runtime::clock::wall().rfc3339().chars().take(10).collect();
    let mark: String = key.public_key_raw().iter().rev().take(4).map(|byte| format!("{byte:02x}")).collect();
    let name = format!("vipd CA of {} ({today}, {mark})", cluster);
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    // `issue` reads the cluster from this URI. SPIFFE uses the same form for a signing certificate.
    let uri = format!("spiffe://{}", cluster);
    params.subject_alt_names = vec![SanType::URI(uri.as_str().try_into().map_err(|e| failed(&e))?)];
    let until = valid_for(&mut params, days, WallMs(u64::MAX));
    let certificate = params.self_signed(&key).map_err(|e| failed(&e))?;

    make_key_dir(dir)?;
    let ca = dir.join(CA_CERT);
    let ca_key = dir.join(CA_KEY);
    write_pair((&ca_key, &key.serialize_pem()), (&ca, &certificate.pem()))?;
    Ok(until)
}

pub(crate) fn run(arguments: &CertsInitArguments, output: OutputFormat) -> Result<ExitCode, CliError> {
    let until = create(&arguments.dir, &arguments.cluster, arguments.days)?;
    let ca = arguments.dir.join(CA_CERT);
    let ca_key = arguments.dir.join(CA_KEY);
    let made = CertsInitOutput {
        cluster: arguments.cluster.to_string(),
        expires: until.rfc3339(),
        days: days_left(until),
        ca,
        key: ca_key,
    };
    output.print(&made, || {
        format!(
            "{}  the CA of cluster {}, until {}: for every member and operator\n{}  its key: keep it on no member\n",
            made.ca.display(),
            made.cluster,
            made.expires,
            made.key.display(),
        )
    })?;
    Ok(ExitCode::SUCCESS)
}
