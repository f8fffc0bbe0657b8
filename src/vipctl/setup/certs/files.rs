//! Helpers for all `certs` commands: they compute dates, and write a key together with its certificate.

use std::path::Path;

use rcgen::CertificateParams;
use time::OffsetDateTime;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::new_file::{create, exists, replace};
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
pub(super) const BACKDATED_MS: u64 = 3_600_000;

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
pub(crate) fn failed(error: &rcgen::Error) -> CliError {
    CliError::bug(format!("the certificate cannot be made: {error}"))
}

/// Writes both a key and its certificate, or neither. Fails if either file exists, because an overwritten key cannot be
/// recovered, and every member that relies on it would need a new key.
pub(crate) fn write_pair(key: (&Path, &str), cert: (&Path, &str)) -> Result<(), CliError> {
    // The certificate waits under this name until the key is whole. So the file shows that an interrupted run has left the
    // key, which nobody has used.
    let waiting = cert.0.with_added_extension("new");
    if waiting.exists() && !cert.0.exists() {
        let _ = std::fs::remove_file(key.0);
    }
    for (path, _) in [key, cert] {
        if path.symlink_metadata().is_ok() {
            return Err(exists(path));
        }
    }
    replace(&waiting, cert.1.as_bytes(), 0o644, None)?;
    create(key.0, key.1, 0o600).inspect_err(|_| drop(std::fs::remove_file(&waiting)))?;
    std::fs::rename(&waiting, cert.0).map_err(|error| {
        CliError::new(
            CliErrorKind::Failed,
            format!("{} cannot be written: {error}", cert.0.display()),
            "run the command again",
        )
    })
}

/// Creates a directory for keys, and makes git ignore them. A directory with other files is the user's, and stays as it is.
pub(crate) fn make_key_dir(dir: &Path) -> Result<(), CliError> {
    make_dir(dir)?;
    let mut files = dir.read_dir().into_iter().flatten().flatten();
    if files.all(|file| file.file_name().as_encoded_bytes().starts_with(b".tmp")) {
        ignore_secrets(dir)
    } else {
        Ok(())
    }
}

/// Makes git ignore the files that contain a key, and those that are useless without them. An interrupted write leaves a
/// temporary file behind.
pub(crate) fn ignore_secrets(dir: &Path) -> Result<(), CliError> {
    let comment =
        "# Never commit a key. A bundle or a temporary file may contain one, and apply.sh needs the bundles.";
    add_lines(&dir.join(".gitignore"), comment, &["*.key", "*.bundle", ".tmp*", "operator.pem", "apply.sh"])
}

/// Appends those of `lines` that the file at `path` lacks, below `comment`.
pub(crate) fn add_lines(path: &Path, comment: &str, lines: &[&str]) -> Result<(), CliError> {
    let before = vipd_config::file::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&before);
    let missing: Vec<&str> =
        lines.iter().copied().filter(|wanted| !text.lines().any(|line| line.trim() == *wanted)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let separator = if before.is_empty() { "" } else { "\n" };
    let added = format!("{separator}{comment}\n{}\n", missing.join("\n"));
    replace(path, &[&before, added.as_bytes()].concat(), 0o644, None)
}

/// Creates a directory that only the current user can access.
pub(crate) fn make_dir(dir: &Path) -> Result<(), CliError> {
    use std::os::unix::fs::DirBuilderExt as _;
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.map_err(|error| {
        let cause = format!("{} cannot be made: {error}", dir.display());
        CliError::new(CliErrorKind::Failed, cause, "name another place: --dir DIR, --out DIR")
    })
}
