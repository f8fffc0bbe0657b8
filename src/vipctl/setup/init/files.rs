//! Writes the files in a cluster's directory.
//!
//! | file | made |
//! |---|---|
//! | `ca.pem`, `ca.key`, `crl.pem` | once; `vipctl certs` uses them too. The list is signed again when `issued.list` has more revocations |
//! | `group.toml` | once. The operator edits it, and options add to it |
//! | `.gitignore`, `.gitattributes` | once. Each run adds the lines that they lack |
//! | `apply.sh`, `aws.sh`, `aws-undo.sh`, `NAME.bundle`, `issued.list`, `revisions`, `state/` | by each run |
//! | `operator.pem`, `operator.key` | if they are missing, revoked, or past half of their lifetime |
//! | `issued/` | with each new certificate |
//! | `aws.added` | by `aws.sh` |

use std::path::Path;

use vipctl_common::cluster_dir::has_run_in;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::new_file::replace;
use vipctl_common::shell::shell_word;
use vipd_config::bundle::{ClusterBlueprint, InstallBundle};
use vipd_model::Name;

use super::directory::{APPLY_SCRIPT, AWS_SCRIPT, bundle_path, has_ca, read_bundle};
use super::history::InitRunRecord;
use super::keys::ProvisionedKeys;
use super::pki::ClusterPki;
use super::{description, script};
use crate::certs::ca::{self, CaCertificate};
use crate::certs::files::{CA_CERT, CRL, add_lines, ignore_secrets, make_dir};
use crate::certs::init;

pub(super) const DEFAULT_CLUSTER: &str = "edge";

const MERGED_BY_LINES: [&str; 4] =
    ["issued.list merge=union", "crl.pem merge=union", "revisions merge=union", "aws.added merge=union"];

/// Returns the cluster's name. If `dir` has a CA, the name comes from the CA. Otherwise it is `asked`, or the default.
pub(super) fn cluster(dir: &Path, asked: Option<&Name>) -> Result<Name, CliError> {
    if has_ca(dir) {
        return CaCertificate::read(dir)?.cluster_of(dir, asked);
    }
    if has_run_in(dir) {
        let cause = format!("{} has a cluster, but not its CA", dir.display());
        return Err(CliError::new(
            CliErrorKind::Refused,
            cause,
            "put ca.pem back; for a new cluster, name another --dir",
        ));
    }
    asked.map_or(DEFAULT_CLUSTER, Name::as_str).parse().map_err(CliError::bug)
}

/// Returns the CA in `dir`. Creates the CA if it is missing. `description` is the text of `group.toml`.
pub(super) fn pki(dir: &Path, cluster: &Name, description: &str) -> Result<ClusterPki, CliError> {
    make_dir(dir)?;
    // The keys are ignored before they exist, so that no interrupted run can leave one exposed.
    ignore_secrets(dir)?;
    add_lines(
        &dir.join(".gitattributes"),
        "# A shell cannot read a script with CRLF.",
        &["* text=auto eol=lf"],
    )?;
    add_lines(
        &dir.join(".gitattributes"),
        "# A merge keeps the lines of both sides. vipctl init then signs crl.pem again.",
        &MERGED_BY_LINES,
    )?;
    if !has_ca(dir) {
        // A CA without this file would pass for that of a running cluster.
        write_description(dir, description)?;
        init::create(dir, cluster, init::CA_DAYS)?;
    }
    let mut pki = ClusterPki::open(dir, cluster)?;
    pki.update_list()?;
    Ok(pki)
}

/// Writes `text` to `group.toml`, unless the file has it already.
pub(super) fn write_description(dir: &Path, text: &str) -> Result<(), CliError> {
    // Resolve symlinks first. `group.toml` may be a link into a repository, and must not be replaced by a regular file.
    let path = dir.join(description::FILE);
    let path = path.canonicalize().unwrap_or(path);
    if vipd_config::file::read_to_string(&path).ok().as_deref() == Some(text) {
        return Ok(());
    }
    replace(&path, text.as_bytes(), 0o644, None)
}

/// Returns true if a bundle has another revocation list than the directory.
pub(super) fn has_new_list(dir: &Path, blueprint: &ClusterBlueprint) -> Result<bool, CliError> {
    let list = pem(dir, CRL)?;
    Ok(blueprint
        .hosts
        .iter()
        .filter_map(|host| read_bundle(dir, &host.name))
        .any(|bundle| bundle.crl != list))
}

/// Writes a bundle for each host, and deletes those of former hosts. `first` is the oldest known configuration.
pub(super) fn write_bundles(
    pki: &ClusterPki,
    run: &InitRunRecord,
    keys: &ProvisionedKeys,
    first: Option<&ClusterBlueprint>,
    revisions: &[u32],
) -> Result<(), CliError> {
    let dir = &pki.dir;
    let blueprint = &run.setup.blueprint;
    let ca = pem(dir, CA_CERT)?;
    let crl = pem(dir, CRL)?;
    let first = first.filter(|first| *first != blueprint);
    for host in &blueprint.hosts {
        let pair = keys.bundled.get(&host.name);
        let bundle = InstallBundle {
            member: host.name.clone(),
            blueprint: blueprint.clone(),
            earlier: first.filter(|first| first.host(&host.name).is_some()).cloned(),
            revisions: revisions.to_vec(),
            ca: ca.clone(),
            crl: crl.clone(),
            // A bundle without a key cannot start a new host.
            joining_crl: if pair.is_some() { joining_list(pki, &host.name, &crl)? } else { None },
            cert: pair.map(|pair| pair.cert.clone()),
            key: pair.map(|pair| pair.key.clone()),
        };
        write_bundle(dir, &bundle)?;
    }
    for former in run.departures.iter().flatten().filter(|former| blueprint.host(&former.name).is_none()) {
        // Ignore errors, because an earlier run may already have deleted the bundle.
        let _ = std::fs::remove_file(bundle_path(dir, &former.name));
    }
    Ok(())
}

pub(super) fn write_bundle(dir: &Path, bundle: &InstallBundle) -> Result<(), CliError> {
    replace(&bundle_path(dir, &bundle.member), bundle.write().map_err(CliError::bug)?.as_bytes(), 0o600, None)
}

/// Reads a PEM file of `dir`. The hosts compare bytes, so the line ends must not depend on the checkout.
pub(super) fn pem(dir: &Path, file: &str) -> Result<String, CliError> {
    Ok(vipd_config::file::decode(&ca::read(&dir.join(file))?).replace('\r', ""))
}

/// Without `ca.key`, a new host starts with the list that it got together with its key.
fn joining_list(pki: &ClusterPki, name: &Name, crl: &str) -> Result<Option<String>, CliError> {
    if pki.can_sign() {
        return pki.joining_list();
    }
    Ok(read_bundle(&pki.dir, name).map(|old| old.joining_crl.unwrap_or(old.crl)).filter(|list| list != crl))
}

pub(super) fn write_scripts(dir: &Path, run: &InitRunRecord, owner: Option<&Name>) -> Result<(), CliError> {
    let own = std::env::current_exe().unwrap_or_default();
    let apply = format!(
        "#!/bin/sh\n\
         # Puts this directory in force. For the options, add --help.\n\
         vipctl={}\n\
         [ -x \"$vipctl\" ] || vipctl=vipctl\n\
         exec \"$vipctl\" apply --dir=\"$(dirname -- \"$0\")\" \"$@\"\n",
        shell_word(&own.to_string_lossy())
    );
    let undo = script::undo(&run.setup, &run.earlier)?;
    let prepare = script::prepare(&run.setup, &run.earlier, owner)?;
    for (file, text) in [("aws-undo.sh", undo), (AWS_SCRIPT, prepare), (APPLY_SCRIPT, apply)] {
        replace(&dir.join(file), text.as_bytes(), 0o755, None)?;
    }
    Ok(())
}
