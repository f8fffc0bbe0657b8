//! Writes the files in a cluster's directory.
//!
//! | file | made |
//! |---|---|
//! | `ca.pem`, `ca.key`, `crl.pem` | once; `vipctl certs` uses them too. The list grows when a host leaves |
//! | `group.toml` | once. The operator edits it, and options add to it |
//! | `.gitignore` | once. Each run adds the lines that it lacks |
//! | `aws.sh`, `aws-undo.sh`, `NAME.bundle`, `revisions`, `state/` | by each run |
//! | `operator.pem`, `operator.key` | if they are missing, revoked, or past half of their lifetime |
//! | `issued/` | by each run, and kept, because revoking a certificate needs its file |
//! | `aws.added` | by `aws.sh` |

use std::collections::BTreeMap;
use std::path::Path;

use vipd_config::bundle::Bundle;
use vipd_model::{Name, WallMs};
use vipd_transport::tls::{Identity, Role, describe, revoked};

use super::history::{self, History};
use super::setup::Setup;
use super::{DEFAULT_CLUSTER, description, revisions, script};
use crate::certs::files::{CA_CERT, CRL, ISSUED, make_dir};
use crate::certs::issue::{self, Ca, Pair};
use crate::certs::{init, revoke};
use crate::error::{Error, Kind};
use crate::new_file::replace;

const OPERATOR_CERT: &str = "operator.pem";
const OPERATOR_KEY: &str = "operator.key";

/// Returns the cluster's name. If `dir` has a CA, the name comes from the CA. Otherwise it is `asked`, or the default.
pub(super) fn cluster(dir: &Path, asked: Option<&Name>) -> Result<Name, Error> {
    if has_ca(dir) {
        return Ca::read(dir)?.cluster_of(dir, asked);
    }
    if history::has_run_in(dir) {
        let cause = format!("{} has a cluster, but not its CA", dir.display());
        return Err(Error::new(
            Kind::Refused,
            cause,
            "put ca.pem and ca.key back; for a new cluster, name another --dir",
        ));
    }
    name(asked.map_or(DEFAULT_CLUSTER, Name::as_str))
}

pub(super) fn has_ca(dir: &Path) -> bool {
    dir.join(CA_CERT).exists()
}

/// Returns the CA in `dir`. Creates the CA and its revocation list if they are missing.
pub(super) fn ca(dir: &Path, cluster: &Name) -> Result<Ca, Error> {
    // The keys are ignored before they exist, so that no interrupted run can leave one exposed.
    ignore_secrets(dir)?;
    if !has_ca(dir) {
        init::create(dir, cluster, init::CA_DAYS)?;
    }
    let ca = Ca::read(dir)?;
    if !dir.join(CRL).exists() {
        replace(&dir.join(CRL), revoke::empty_list(&ca)?.as_bytes(), 0o644, None)?;
    }
    Ok(ca)
}

/// Writes the cluster's files, except for the run history, which `History::write` saves. `description` is the text of
/// `group.toml`.
pub(super) fn write(
    dir: &Path,
    ca: &Ca,
    joining: &[Name],
    setup: &Setup,
    description: &str,
    history: &History,
    owner: Option<&Name>,
) -> Result<(), Error> {
    let blueprint = &setup.blueprint;
    let text_of =
        |file| issue::read(&dir.join(file)).map(|bytes| vipd_config::file::decode(&bytes).into_owned());
    let joining_crl = revoke::list_without_members(ca, dir)?;
    let put = |file: &str, text: &str, mode| replace(&dir.join(file), text.as_bytes(), mode, None);
    let issue = |role: Role, name: &Name| -> Result<Pair, Error> {
        let identity = Identity { cluster: blueprint.cluster.clone(), role, name: name.clone() };
        let pair = ca.issue(&identity, None)?;
        issue::keep_copy(dir, &identity, &pair).map(|()| pair)
    };
    // Resolve symlinks first. `group.toml` may be a link into a repository, and must not be replaced by a regular file.
    let path = dir.join(description::FILE);
    let path = path.canonicalize().unwrap_or(path);
    if vipd_config::file::read_to_string(&path).ok().as_deref() != Some(description) {
        replace(&path, description.as_bytes(), 0o644, None)?;
    }
    let earlier = history.earlier();
    let first = history.first.as_ref().filter(|first| *first != blueprint);
    let revisions = revisions::update(dir, history.last.as_ref().map(|run| &run.setup.blueprint), blueprint)?;
    for host in &blueprint.hosts {
        let Pair { cert, key, .. } = issue(Role::Member, &host.name)?;
        let earlier = first.filter(|first| first.host(&host.name).is_some()).cloned();
        let (member, blueprint, revisions) = (host.name.clone(), blueprint.clone(), revisions.clone());
        let bundle = Bundle {
            member,
            blueprint,
            earlier,
            revisions,
            ca: text_of(CA_CERT)?,
            crl: text_of(CRL)?,
            joining_crl: joining_crl.clone().filter(|_| joining.contains(&host.name)),
            cert,
            key,
        };
        put(&format!("{}.bundle", host.name), &bundle.write().map_err(|error| bug(&error))?, 0o600)?;
    }
    for host in earlier
        .iter()
        .flat_map(|setup| &setup.blueprint.hosts)
        .filter(|host| blueprint.host(&host.name).is_none())
    {
        // Ignore errors, because an earlier run may already have deleted the bundle.
        let _ = std::fs::remove_file(dir.join(format!("{}.bundle", host.name)));
    }
    if blueprint.has_admin_port && !has_fresh_operator(dir) {
        let pair = issue(Role::Operator, &name("admin")?)?;
        put(OPERATOR_KEY, &pair.key, 0o600)?;
        put(OPERATOR_CERT, &pair.cert, 0o644)?;
    }
    put("aws-undo.sh", &script::undo(setup, &earlier)?, 0o755)?;
    put("aws.sh", &script::prepare(setup, &earlier, owner)?, 0o755)
}

/// Makes git ignore the files that contain a key, and the certificate that is useless without its key.
fn ignore_secrets(dir: &Path) -> Result<(), Error> {
    let path = dir.join(".gitignore");
    let before = vipd_config::file::read(&path).unwrap_or_default();
    let text = String::from_utf8_lossy(&before);
    let mut missing = vec!["*.key", "*.bundle", OPERATOR_CERT];
    missing.retain(|pattern| !text.lines().any(|line| line.trim() == *pattern));
    if missing.is_empty() {
        return Ok(());
    }
    make_dir(dir)?;
    let separator = if before.is_empty() { "" } else { "\n" };
    let added =
        format!("{separator}# Never commit a key. Each bundle contains one.\n{}\n", missing.join("\n"));
    replace(&path, &[&before, added.as_bytes()].concat(), 0o644, None)
}

/// Returns true if the operator's certificate is from the present CA, is not revoked, and has over half of its lifetime
/// left. Each new one would be one more key that opens the cluster.
fn has_fresh_operator(dir: &Path) -> bool {
    let read = |file: &str| vipd_config::file::read(dir.join(file)).unwrap_or_default();
    let first = |file: &str| describe(&read(file)).ok()?.into_iter().next();
    let Some((leaf, ca)) = first(OPERATOR_CERT).zip(first(CA_CERT)) else { return false };
    let is_revoked =
        revoked(&read(CRL)).unwrap_or_default().iter().any(|one| one.serial == leaf.serial_bytes);
    let is_fresh = vipd_runtime::clock::wall().0 < leaf.from.0.midpoint(leaf.until.0);
    leaf.issuer == ca.subject && is_fresh && !is_revoked && dir.join(OPERATOR_KEY).exists()
}

/// Returns the time of the latest certificate revocation for each member.
pub(super) fn revocations(dir: &Path) -> BTreeMap<Name, WallMs> {
    let list = revoked(&vipd_config::file::read(dir.join(CRL)).unwrap_or_default()).unwrap_or_default();
    let revocation = |path: &Path| {
        let leaf = describe(&vipd_config::file::read(path).ok()?).ok()?.into_iter().next()?;
        let member = leaf.uris.first()?.rsplit_once("/member/")?.1.parse().ok()?;
        Some((member, list.iter().find(|one| one.serial == leaf.serial_bytes)?.at))
    };
    let issued = dir.join(ISSUED).read_dir().into_iter().flatten().flatten();
    let mut all: Vec<(Name, WallMs)> = issued.filter_map(|file| revocation(&file.path())).collect();
    all.sort();
    all.into_iter().collect()
}

fn name(text: &str) -> Result<Name, Error> {
    text.parse().map_err(|error| bug(&error))
}

pub(super) fn bug(error: &dyn std::error::Error) -> Error {
    Error::new(Kind::Failed, error.to_string(), "report this, it is a bug of vipctl")
}
