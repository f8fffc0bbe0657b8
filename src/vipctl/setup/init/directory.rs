//! Finds a cluster's directory, and reads what `init` has left there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use vipctl_common::cluster_dir::has_run_in;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::shell::shell_word;
use vipd_config::bundle::{ClusterBlueprint, InstallBundle};
use vipd_model::Name;
use vipd_transport::tls::AccessRole;

use super::added::{self, AwsProvisioningState};
use super::departures::HostDeparture;
use super::description::{self, ClusterDescriptionFile};
use super::history::InitRunRecord;
use super::pki::ClusterPki;
use super::setup::ClusterSetup;
use super::{files, keys, revisions, script};
use crate::certs::files::{CA_CERT, CRL};

pub(crate) const APPLY_SCRIPT: &str = "apply.sh";
pub(crate) const AWS_SCRIPT: &str = "aws.sh";

/// A directory whose files all come from one complete run of `init`.
pub(crate) struct InitOutputDirectory {
    pub path: PathBuf,
    run: InitRunRecord,
    pki: ClusterPki,
    bundles: BTreeMap<Name, InstallBundle>,
}

/// A member's newest certificate.
#[derive(Clone)]
pub(crate) struct NewestCertificate {
    /// The start of its validity, in RFC 3339.
    pub from: String,
    /// The serial numbers of the earlier ones. They decide among the certificates of one second.
    pub replaces: Vec<String>,
}

impl InitOutputDirectory {
    /// Fails if an edit, a revocation or a pull has changed the directory since the last `init`.
    pub(crate) fn open(dir: &Path) -> Result<Self, CliError> {
        let init = format!("run vipctl init --dir {}", shell_word(&dir.to_string_lossy()));
        let Some(run) = InitRunRecord::read(dir)? else {
            let cause = format!("{} is not a directory of vipctl init", dir.display());
            return Err(CliError::new(CliErrorKind::Usage, cause, format!("name one with --dir, or {init}")));
        };
        let listed = ClusterDescriptionFile::read(dir)?.map(|file| file.setup(&run.setup)).transpose()?;
        if listed.is_none_or(|listed| !description::changes(&run.setup, &listed).is_empty()) {
            return Err(changed(dir, description::FILE, &init));
        }
        if run.departures.is_none() || !script::is_written(dir, &run.setup) {
            return Err(changed(dir, AWS_SCRIPT, &init));
        }
        let ca = files::pem(dir, CA_CERT)?;
        let crl = files::pem(dir, CRL)?;
        let pki = ClusterPki::open(dir, &run.setup.blueprint.cluster)?;
        if let Some(why) = pki.why_list_is_outdated() {
            return Err(CliError::new(
                CliErrorKind::Refused,
                why,
                format!("put ca.key beside ca.pem, and {init}"),
            ));
        }
        let mut bundles = BTreeMap::new();
        for name in run.setup.blueprint.hosts.iter().map(|host| &host.name) {
            let bundle = read_bundle(dir, name).filter(|bundle: &InstallBundle| {
                (&bundle.blueprint, &bundle.ca, &bundle.crl) == (&run.setup.blueprint, &ca, &crl)
                    && bundle.revisions == revisions::read(dir)
                    && bundle.key.is_some() == keys::latest_from_bundle(&pki, name).is_some()
            });
            bundles
                .insert(name.clone(), bundle.ok_or_else(|| changed(dir, &format!("{name}.bundle"), &init))?);
        }
        Ok(Self { path: dir.to_owned(), run, pki, bundles })
    }

    pub(crate) fn blueprint(&self) -> &ClusterBlueprint {
        &self.run.setup.blueprint
    }

    pub(crate) fn aws(&self) -> AwsProvisioningState {
        added::read(&self.path, &self.run.setup)
    }

    /// Returns the earlier configurations that AWS may still serve.
    fn earlier(&self) -> &[ClusterSetup] {
        if self.aws() == AwsProvisioningState::Exact { &[] } else { &self.run.earlier }
    }

    pub(crate) fn has_former_needs(&self) -> bool {
        !self.earlier().is_empty()
    }

    pub(crate) fn departures(&self) -> &[HostDeparture] {
        self.run.departures.as_deref().unwrap_or_default()
    }

    /// Returns the departures of an unfinished change. An older one's address may belong to another instance by now.
    pub(crate) fn recent_departures(&self) -> Vec<HostDeparture> {
        let mut recent = BTreeMap::new();
        for departure in self.departures().iter().filter(|one| !has_host_at(self.blueprint(), one.address)) {
            if self.earlier().iter().any(|setup| has_host_at(&setup.blueprint, departure.address)) {
                recent.insert(departure.address, departure.clone());
            }
        }
        recent.into_values().collect()
    }

    pub(crate) fn revoked_serials(&self) -> BTreeSet<String> {
        self.pki.revoked_serials()
    }

    pub(crate) fn newest_certificates(&self) -> BTreeMap<Name, NewestCertificate> {
        let mut all = BTreeMap::new();
        for name in self.bundles.keys() {
            if let Some((newest, earlier)) = self.pki.certificates(AccessRole::Member, name).split_last() {
                let earlier = earlier.iter().filter(|one| one.lifetime.from <= newest.lifetime.from);
                let replaces = earlier.map(|one| one.serial_text()).collect();
                all.insert(
                    name.clone(),
                    NewestCertificate { from: newest.lifetime.from.rfc3339(), replaces },
                );
            }
        }
        all
    }

    pub(crate) fn keyless(&self) -> Vec<Name> {
        self.bundles.iter().filter(|(_, bundle)| bundle.key.is_none()).map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn can_sign(&self) -> bool {
        self.pki.can_sign()
    }

    /// Returns the bundle of the member `name`, as it was checked.
    pub(crate) fn bundle(&self, name: &Name) -> Vec<u8> {
        self.bundles.get(name).and_then(|bundle| bundle.write().ok()).map_or_default(String::into_bytes)
    }

    /// Does what `vipctl init --renew NAME` does to this directory.
    pub(crate) fn renew(&mut self, name: &Name) -> Result<(), CliError> {
        let pair = self.pki.issue(AccessRole::Member, name, &format!("{name} needs a key"))?;
        if let Some(bundle) = self.bundles.get_mut(name) {
            bundle.cert = Some(pair.cert);
            bundle.key = Some(pair.key);
            bundle.joining_crl = self.pki.joining_list()?;
            files::write_bundle(&self.path, bundle)?;
        }
        self.pki.write_record()
    }

    pub(crate) fn record_certificates(&mut self) -> Result<(), CliError> {
        self.pki.write_record()
    }

    /// Returns a line of the CA's signature, and the file in which every member has it. Returns `None` without TLS.
    pub(crate) fn mark_of_ca(&self) -> Option<(String, String)> {
        let bundle = self.bundles.values().next()?;
        let path = self.blueprint().check(&bundle.member).ok()?.tls.ca?;
        Some((bundle.ca.trim_end().lines().nth_back(2)?.to_owned(), path.display().to_string()))
    }

    /// Returns `tls.crl` of the host at `address`.
    pub(crate) fn path_of_list_at(&self, address: Ipv4Addr) -> String {
        let host = self.blueprint().hosts.iter().find(|host| host.address == address);
        let path = host.and_then(|host| self.blueprint().check(&host.name).ok()?.tls.crl);
        path.map_or_else(|| format!("/etc/vipd/{CRL}"), |path| path.display().to_string())
    }

    /// Returns the path of `file`, quoted for a shell.
    pub(crate) fn word(&self, file: &str) -> String {
        shell_word(&self.path.join(file).to_string_lossy())
    }

    pub(crate) fn init_command(&self) -> String {
        format!("vipctl init --dir {}", shell_word(&self.path.to_string_lossy()))
    }
}

fn changed(dir: &Path, file: &str, next: &str) -> CliError {
    let cause = format!("{} does not match the last complete run of vipctl init", dir.join(file).display());
    CliError::new(CliErrorKind::Usage, cause, next)
}

fn has_host_at(blueprint: &ClusterBlueprint, address: Ipv4Addr) -> bool {
    blueprint.hosts.iter().any(|host| host.address == address)
}

/// Returns the cluster's directory: `named`, or by default a directory named after the cluster. If the default directory is
/// missing, falls back to the current directory, provided that it contains a cluster. `cluster` disables this fallback.
pub(crate) fn find(named: Option<&Path>, cluster: Option<&Name>) -> PathBuf {
    let usual = Path::new(cluster.map_or(files::DEFAULT_CLUSTER, Name::as_str));
    let here = Path::new(".");
    let is_here = has_ca(here) && has_run_in(here) && cluster.is_none() && !usual.exists();
    named.unwrap_or(if is_here { here } else { usual }).to_owned()
}

pub(super) fn has_ca(dir: &Path) -> bool {
    dir.join(CA_CERT).exists()
}

pub(super) fn read_bundle(dir: &Path, name: &Name) -> Option<InstallBundle> {
    InstallBundle::read(&vipd_config::file::read(bundle_path(dir, name)).ok()?).ok()
}

pub(super) fn bundle_path(dir: &Path, name: &Name) -> PathBuf {
    dir.join(format!("{name}.bundle"))
}
