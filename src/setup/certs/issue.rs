//! `vipctl certs issue`

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, ValueEnum};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair, KeyUsagePurpose, SanType};
use serde::Serialize;
use vipd_cli::console::{self, Output};
use vipd_cli::error::{Error, Kind};
use vipd_cli::render;
use vipd_model::{Name, WallMs};
use vipd_transport::tls::{Identity, Lifetime, Role, certificates, describe, private_key};

use super::files::{CA_CERT, CA_KEY, days_left, failed, make_dir, valid_for, write_pair};
use super::record::Record;

/// A handshake with P-384 takes twice as long, and a new owner has several during a failover.
pub(super) const KEY_ALGORITHM: &rcgen::SignatureAlgorithm = &rcgen::PKCS_ECDSA_P256_SHA256;

/// The default lifetime of an operator's or viewer's certificate. The lifetime is short because people leave the team,
/// and because failovers do not depend on these certificates.
const PERSON_DAYS: u32 = 90;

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
pub(crate) struct Arguments {
    /// The kind of certificate
    #[arg(value_enum)]
    role: Which,
    /// The holder: a member's name as in vipd.toml, or a person's or program's (a-z, 0-9 and -)
    #[arg(value_parser = name)]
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
    #[arg(long, value_name = "NAME", value_parser = name)]
    cluster: Option<Name>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Which {
    /// A member of the cluster, on the peer port
    Member,
    /// An operator, who may run every command
    Operator,
    /// A viewer, who may run status and some other commands that change nothing
    Viewer,
}

#[derive(Serialize)]
struct Issued {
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

/// Parses a name for clap.
pub(crate) fn name(text: &str) -> Result<Name, String> {
    text.parse().map_err(|e: vipd_model::ParseError| e.to_string())
}

pub(crate) fn run(arguments: &Arguments, output: Output) -> Result<ExitCode, Error> {
    let role = match arguments.role {
        Which::Member => Role::Member,
        Which::Operator => Role::Operator,
        Which::Viewer => Role::Viewer,
    };
    let ca = Ca::read(&arguments.dir)?;
    let cluster = ca.certificate.cluster_of(&arguments.dir, arguments.cluster.as_ref())?;
    let identity = Identity { cluster, role, name: arguments.name.clone() };
    let pair = ca.issue(&identity, arguments.days)?;

    let stem = match role {
        Role::Member => identity.name.to_string(),
        Role::Operator | Role::Viewer => format!("{}-{}", role.into_str(), identity.name),
    };
    let out = arguments.out.as_ref().unwrap_or(&arguments.dir);
    make_dir(out)?;
    let (cert, key_file) = (out.join(format!("{stem}.pem")), out.join(format!("{stem}.key")));
    write_pair((&key_file, &pair.key), (&cert, &pair.cert))?;
    let record = Record::read(&arguments.dir, &ca.certificate);
    if let Err(error) = record.and_then(|mut record| record.add(&identity, &pair.cert)) {
        let warning = format!("{error}. Keep {}: revoking this certificate needs the file", cert.display());
        console::complain(&format!("warning: {}\n", render::clean(&warning)));
    }
    let issued = Issued {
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
    match output {
        Output::Json => console::print_json(&issued)?,
        Output::Table => console::print(&format!(
            "{}  {}, until {}\n{}  its key: for {} alone\n",
            issued.cert.display(),
            issued.identity,
            issued.expires,
            issued.key.display(),
            issued.name,
        ))?,
    }
    Ok(ExitCode::SUCCESS)
}

/// A CA's certificate, which is all that a directory without `ca.key` has.
pub(crate) struct CaCertificate {
    /// The cluster name in the CA's certificate. `certs init` includes this name, but other CAs may lack it.
    pub cluster: Option<Name>,
    pub subject: String,
    pub lifetime: Lifetime,
    pem: Vec<u8>,
}

/// A CA with its key, loaded from its directory.
pub(crate) struct Ca {
    pub certificate: CaCertificate,
    pub issuer: Issuer<'static, KeyPair>,
}

/// A certificate and its key, in PEM.
pub(crate) struct Pair {
    pub cert: String,
    pub key: String,
    pub until: WallMs,
}

impl CaCertificate {
    pub(crate) fn read(dir: &Path) -> Result<Self, Error> {
        let cert_file = dir.join(CA_CERT);
        let pem = read(&cert_file)?;
        let described = describe(&pem).map_err(|e| unfit(dir, &e))?;
        let described = described.first().filter(|d| d.is_ca).ok_or_else(|| unfit(dir, &"it is not a CA"))?;
        if days_left(described.until) < 0 {
            return Err(Error::new(
                Kind::Refused,
                format!("{}: the CA expired on {}", cert_file.display(), described.until.rfc3339()),
                "make a new one (vipctl certs init) and put both into every tls.ca while certificates are exchanged",
            ));
        }
        let cluster =
            described.uris.iter().find_map(|uri| uri.strip_prefix("spiffe://")?.parse::<Name>().ok());
        let lifetime = Lifetime { from: described.from, until: described.until };
        Ok(Self { cluster, subject: described.subject.clone(), lifetime, pem })
    }

    /// Returns the cluster name for new certificates, taken from the CA or from `asked`. Fails if the two conflict, or
    /// if neither provides a name.
    pub(crate) fn cluster_of(&self, dir: &Path, asked: Option<&Name>) -> Result<Name, Error> {
        let file = dir.join(CA_CERT);
        match (&self.cluster, asked) {
            (Some(named), Some(asked)) if named != asked => {
                let cause = format!("{} is the CA of {named}, not of {asked}", file.display());
                Err(Error::new(Kind::Refused, cause, "name the CA of that cluster: --dir DIR"))
            }
            (Some(cluster), _) | (None, Some(cluster)) => Ok(cluster.clone()),
            (None, None) => {
                let cause = format!("{} names no cluster", file.display());
                Err(Error::new(Kind::Usage, cause, "add --cluster NAME, as in vipd.toml"))
            }
        }
    }
}

fn unfit(dir: &Path, why: &dyn std::fmt::Display) -> Error {
    let cause = format!("{}: {why}", dir.join(CA_CERT).display());
    Error::new(Kind::Usage, cause, "name the CA's directory: --dir DIR")
}

impl Ca {
    pub(crate) fn read(dir: &Path) -> Result<Self, Error> {
        let certificate = CaCertificate::read(dir)?;
        let key_file = dir.join(CA_KEY);
        let no_key = |why: String| {
            let cause = format!("{} is not a usable key: {why}", key_file.display());
            Error::new(Kind::Usage, cause, "put the key of ca.pem there")
        };
        if key_file.try_exists().is_ok_and(|exists| !exists) {
            let cause = format!("{} is missing, so nothing can be signed", key_file.display());
            let next = "get ca.key from whoever made the CA, and put it there: it is kept out of git";
            return Err(Error::new(Kind::Usage, cause, next));
        }
        let key = private_key(&read(&key_file)?).map_err(|e| no_key(format!("it {e}")))?;
        let key = KeyPair::try_from(&key).map_err(|e| no_key(e.to_string()))?;
        let described = describe(&certificate.pem).map_err(|e| unfit(dir, &e))?;
        if !described
            .iter()
            .any(|ca| ca.subject == certificate.subject && ca.public_key == key.public_key_raw())
        {
            return Err(no_key("it belongs to another CA".to_owned()));
        }
        // Use the file's first certificate, which is the one that was checked above.
        let cert = certificates(&certificate.pem).map_err(|e| unfit(dir, &e))?.swap_remove(0);
        let issuer = Issuer::from_ca_cert_der(&cert, key).map_err(|e| unfit(dir, &e))?;
        Ok(Self { certificate, issuer })
    }

    pub(crate) fn issue(&self, identity: &Identity, days: Option<u32>) -> Result<Pair, Error> {
        let role = identity.role;
        let days = days.unwrap_or(if role == Role::Member { u32::MAX } else { PERSON_DAYS });
        let mut params = CertificateParams::default();
        params.distinguished_name.remove(DnType::CommonName);
        params.distinguished_name.push(DnType::CommonName, format!("{}/{}", role.into_str(), identity.name));
        params.subject_alt_names =
            vec![SanType::URI(identity.to_string().as_str().try_into().map_err(|e| failed(&e))?)];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // Only members get ServerAuth. Otherwise an operator could impersonate a member to other operators.
        params.extended_key_usages = match role {
            Role::Member => vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            Role::Operator | Role::Viewer => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        params.use_authority_key_identifier_extension = true;
        let until = valid_for(&mut params, days, self.certificate.lifetime.until);
        let key = KeyPair::generate_for(KEY_ALGORITHM).map_err(|e| failed(&e))?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(|e| failed(&e))?;
        Ok(Pair { cert: certificate.pem(), key: key.serialize_pem(), until })
    }
}

/// Reads a PEM file in the CA's directory.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, Error> {
    vipd_config::file::read(path).map_err(|error| {
        let cause = format!("cannot read {}: {error}", path.display());
        Error::new(
            Kind::Usage,
            cause,
            "name the directory of the CA: --dir DIR; a new CA (vipctl certs init) is for a new cluster",
        )
    })
}
