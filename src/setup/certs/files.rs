//! Helpers for all `certs` commands: they compute dates, and write a key together with its certificate.

use std::path::Path;

use rcgen::CertificateParams;
use time::OffsetDateTime;
use vipd_cli::error::{Error, Kind};
use vipd_cli::new_file::{create, exists};
use vipd_model::WallMs;

/// The file names of the CA's certificate and key.
pub(crate) const CA_CERT: &str = "ca.pem";
pub(crate) const CA_KEY: &str = "ca.key";

/// The file name of the revocation list, in the CA's directory.
pub(crate) const CRL: &str = "crl.pem";

/// The subdirectory of the CA's directory that holds a copy of each issued certificate.
pub(crate) const ISSUED: &str = "issued";

/// The file name of the record of the issued certificates, in the CA's directory.
pub(crate) const RECORD: &str = "issued.list";

/// Certificates are backdated by one hour, because a member's clock may be behind this host's.
const BACKDATED_MS: u64 = 3_600_000;

pub(crate) const DAY_MS: u64 = 86_400_000;

/// A time in the form that `rcgen` needs.
pub(crate) fn moment(at: WallMs) -> OffsetDateTime {
    let seconds = i64::try_from(at.0 / 1000).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

/// Returns the number of whole days left before `until`, or a negative number if that time has been reached. One
/// millisecond is subtracted before rounding down. Otherwise a new 90-day certificate would show either 90 or 89 days,
/// depending on whether the clock had advanced since it was issued.
pub(crate) fn days_left(until: WallMs) -> i64 {
    let now = vipd_runtime::clock::wall().0;
    let ms = i64::try_from(until.0.abs_diff(now)).unwrap_or(i64::MAX);
    let signed = if until.0 >= now { ms } else { -ms };
    (signed - 1).div_euclid(i64::try_from(DAY_MS).unwrap_or(i64::MAX))
}

/// Makes the certificate valid for `days` from now, at most until `latest`. Returns the expiry time, rounded down to
/// whole seconds as in X.509.
pub(crate) fn valid_for(params: &mut CertificateParams, days: u32, latest: WallMs) -> WallMs {
    let now = vipd_runtime::clock::wall();
    let until = now.0.saturating_add(u64::from(days) * DAY_MS) / 1000 * 1000;
    let until = WallMs(until).min(latest);
    params.not_before = moment(WallMs(now.0.saturating_sub(BACKDATED_MS)));
    params.not_after = moment(until);
    until
}

/// Wraps an rcgen error. The message reports a bug in vipctl, because names are validated before they reach rcgen.
pub(crate) fn failed(error: &rcgen::Error) -> Error {
    Error::bug(format!("the certificate cannot be made: {error}"))
}

/// Writes both a key and its certificate, or neither. Fails if either file exists, because an overwritten key cannot be
/// recovered, and every member that relies on it would need a new key.
pub(crate) fn write_pair(key: (&Path, &str), cert: (&Path, &str)) -> Result<(), Error> {
    for (path, _) in [key, cert] {
        if path.symlink_metadata().is_ok() {
            return Err(exists(path));
        }
    }
    create(key.0, key.1, 0o600)?;
    create(cert.0, cert.1, 0o644).inspect_err(|_| {
        // Deleting the key is safe: this run has just created it, and its certificate was not written.
        let _ = std::fs::remove_file(key.0);
    })
}

/// Creates a directory for keys. Only the current user can access the directory.
pub(crate) fn make_dir(dir: &Path) -> Result<(), Error> {
    use std::os::unix::fs::DirBuilderExt as _;
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.map_err(|error| {
        let cause = format!("{} cannot be made: {error}", dir.display());
        Error::new(Kind::Failed, cause, "name another place: --dir DIR, --out DIR")
    })
}
