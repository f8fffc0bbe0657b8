//! Writes the files in a cluster's directory.
//!
//! | file | made |
//! |---|---|
//! | `ca.pem`, `ca.key`, `crl.pem` | once; `vipctl certs` uses them too. The list grows when a host leaves |
//! | `group.toml` | once. The operator edits it, and options add to it |
//! | `.gitignore` | once. Each run adds the lines that it lacks |
//! | `apply.sh`, `aws.sh`, `aws-undo.sh`, `NAME.bundle`, `issued.list`, `revisions`, `state/` | by each run |
//! | `operator.pem`, `operator.key` | if they are missing, revoked, or past half of their lifetime |
//! | `issued/` | with each new certificate |
//! | `aws.added` | by `aws.sh` |

use std::path::Path;

use vipd_cli::cluster_dir::has_run_in;
use vipd_cli::error::{Error, Kind};
use vipd_cli::new_file::replace;
use vipd_config::bundle::{Blueprint, Bundle};
use vipd_model::Name;

use super::directory::{bundle_path, has_ca, read_bundle};
use super::history::History;
use super::keys::{Keys, OPERATOR_CERT};
use super::pki::Pki;
use super::setup::Setup;
use super::{apply, description, revisions, script};
use crate::certs::ca::{self, CaCertificate};
use crate::certs::files::{CA_CERT, CRL, make_dir};
use crate::certs::init;

pub(super) const DEFAULT_CLUSTER: &str = "edge";

/// Returns the cluster's name. If `dir` has a CA, the name comes from the CA. Otherwise it is `asked`, or the default.
pub(super) fn cluster(dir: &Path, asked: Option<&Name>) -> Result<Name, Error> {
    if has_ca(dir) {
        return CaCertificate::read(dir)?.cluster_of(dir, asked);
    }
    if has_run_in(dir) {
        let cause = format!("{} has a cluster, but not its CA", dir.display());
        return Err(Error::new(
            Kind::Refused,
            cause,
            "put ca.pem back; for a new cluster, name another --dir",
        ));
    }
    asked.map_or(DEFAULT_CLUSTER, Name::as_str).parse().map_err(Error::bug)
}

/// Returns the CA in `dir`. Creates the CA if it is missing.
pub(super) fn pki<'a>(dir: &'a Path, cluster: &Name) -> Result<Pki<'a>, Error> {
    // The keys are ignored before they exist, so that no interrupted run can leave one exposed.
    ignore_secrets(dir)?;
    if !has_ca(dir) {
        init::create(dir, cluster, init::CA_DAYS)?;
    }
    Pki::open(dir, cluster)
}

/// Writes `text` to `group.toml`, unless the file has it already.
pub(super) fn write_description(dir: &Path, text: &str) -> Result<(), Error> {
    // Resolve symlinks first. `group.toml` may be a link into a repository, and must not be replaced by a regular file.
    let path = dir.join(description::FILE);
    let path = path.canonicalize().unwrap_or(path);
    if vipd_config::file::read_to_string(&path).ok().as_deref() == Some(text) {
        return Ok(());
    }
    replace(&path, text.as_bytes(), 0o644, None)
}

/// Writes a bundle for each host, and deletes those of former hosts. `joining` are the hosts that may not have joined yet.
pub(super) fn write_bundles(
    pki: &Pki<'_>,
    blueprint: &Blueprint,
    keys: &Keys,
    joining: &[Name],
    history: &History,
) -> Result<(), Error> {
    let dir = pki.dir;
    let text_of =
        |file| ca::read(&dir.join(file)).map(|bytes| vipd_config::file::decode(&bytes).into_owned());
    let first = history.first.as_ref().filter(|first| *first != blueprint);
    let revisions = revisions::update(dir, history.last.as_ref().map(|run| &run.setup.blueprint), blueprint)?;
    for host in &blueprint.hosts {
        let pair = keys.bundled.get(&host.name);
        let bundle = Bundle {
            member: host.name.clone(),
            blueprint: blueprint.clone(),
            earlier: first.filter(|first| first.host(&host.name).is_some()).cloned(),
            revisions: revisions.clone(),
            ca: text_of(CA_CERT)?,
            crl: text_of(CRL)?,
            joining_crl: if joining.contains(&host.name) { joining_list(pki, &host.name)? } else { None },
            cert: pair.map(|pair| pair.cert.clone()),
            key: pair.map(|pair| pair.key.clone()),
        };
        let text = bundle.write().map_err(Error::bug)?;
        replace(&bundle_path(dir, &host.name), text.as_bytes(), 0o600, None)?;
    }
    let earlier = history.earlier().into_iter().flat_map(|setup| &setup.blueprint.hosts);
    for host in earlier.filter(|host| blueprint.host(&host.name).is_none()) {
        // Ignore errors, because an earlier run may already have deleted the bundle.
        let _ = std::fs::remove_file(bundle_path(dir, &host.name));
    }
    Ok(())
}

/// Without `ca.key`, the host keeps the list that it got together with its key.
fn joining_list(pki: &Pki<'_>, name: &Name) -> Result<Option<String>, Error> {
    if pki.can_sign() {
        return pki.joining_list();
    }
    Ok(read_bundle(pki.dir, name).and_then(|bundle| bundle.joining_crl))
}

pub(super) fn write_aws_scripts(
    dir: &Path,
    setup: &Setup,
    history: &History,
    owner: Option<&Name>,
) -> Result<(), Error> {
    let earlier = history.earlier();
    replace(&dir.join("aws-undo.sh"), script::undo(setup, &earlier)?.as_bytes(), 0o755, None)?;
    replace(&dir.join("aws.sh"), script::prepare(setup, &earlier, owner)?.as_bytes(), 0o755, None)
}

/// Makes git ignore the files that contain a key, and those that are useless without them.
fn ignore_secrets(dir: &Path) -> Result<(), Error> {
    let path = dir.join(".gitignore");
    let before = vipd_config::file::read(&path).unwrap_or_default();
    let text = String::from_utf8_lossy(&before);
    let mut missing = vec!["*.key", "*.bundle", OPERATOR_CERT, apply::FILE];
    missing.retain(|pattern| !text.lines().any(|line| line.trim() == *pattern));
    if missing.is_empty() {
        return Ok(());
    }
    make_dir(dir)?;
    let separator = if before.is_empty() { "" } else { "\n" };
    let added = format!(
        "{separator}# Never commit a key. A bundle may contain one, and apply.sh needs the bundles.\n{}\n",
        missing.join("\n")
    );
    replace(&path, &[&before, added.as_bytes()].concat(), 0o644, None)
}
