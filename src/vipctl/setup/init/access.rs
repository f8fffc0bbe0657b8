//! Lets the directory of `vipctl init` stand in for `--endpoint`, `--ca`, `--cert` and `--key`.

use std::path::{Path, PathBuf};

use vipctl_admin_client::{DEFAULT_ENDPOINT, GlobalArguments};
use vipd_config::bundle::ClusterBlueprint;

use super::directory;
use super::history::InitRunRecord;
use super::keys::{OPERATOR_CERT, OPERATOR_KEY};
use crate::certs::files::CA_CERT;

/// A member's host has one of these beside its socket, also while vipd is stopped. `/etc/vipd/vipd.toml` proves nothing,
/// because the package puts it on the operator's machine too.
const SIGNS_OF_MEMBER: [&str; 2] = ["/etc/vipd/member.pem", "/var/lib/vipd"];

/// The directory beside which vipctl runs.
pub struct ClusterConnectionDefaults {
    dir: PathBuf,
    pub blueprint: ClusterBlueprint,
}

impl ClusterConnectionDefaults {
    /// Returns `None` on a member's host, where a command that names no endpoint must never reach another member.
    pub fn find() -> Option<Self> {
        let mut signs = SIGNS_OF_MEMBER.into_iter().chain(DEFAULT_ENDPOINT.strip_prefix("unix:"));
        if signs.any(|path| Path::new(path).symlink_metadata().is_ok()) {
            return None;
        }
        let dir = directory::find(None, None);
        let blueprint = InitRunRecord::read(&dir).ok()??.setup.blueprint;
        Some(Self { dir, blueprint })
    }

    /// Sets the endpoints, and each file that the user has not named. If the directory gives no access, changes nothing, and
    /// returns what the user can do.
    pub fn fill(&self, global: &mut GlobalArguments) -> Result<(), String> {
        let endpoints = self.endpoints();
        if endpoints.is_empty() {
            return Err(format!(
                "the members of {} have no admin port, so run vipctl on a member's host, or open the port with vipctl init \
                 --operators CIDR and apply.sh",
                self.blueprint.cluster
            ));
        }
        if global.cert.is_none() {
            let key = self.dir.join(OPERATOR_KEY);
            if !key.exists() {
                return Err(format!(
                    "{} is missing, so name your own certificate with --cert and --key",
                    key.display()
                ));
            }
            global.cert = Some(self.dir.join(OPERATOR_CERT));
            global.key = Some(key);
        }
        global.ca.get_or_insert_with(|| self.dir.join(CA_CERT));
        global.endpoints = endpoints;
        Ok(())
    }

    fn endpoints(&self) -> Vec<String> {
        let mut endpoints = Vec::new();
        for host in &self.blueprint.hosts {
            if let Ok(config) = self.blueprint.check(&host.name)
                && let Some(listen) = config.admin_listen
            {
                endpoints.push(format!("https://{}:{}", host.address, listen.port()));
            }
        }
        endpoints
    }
}
