//! Reads what earlier runs have left in a cluster's directory.

use std::path::{Path, PathBuf};

use vipd_config::bundle::Bundle;
use vipd_model::Name;

use crate::certs::files::CA_CERT;

pub(super) fn has_ca(dir: &Path) -> bool {
    dir.join(CA_CERT).exists()
}

pub(super) fn read_bundle(dir: &Path, name: &Name) -> Option<Bundle> {
    Bundle::read(&vipd_config::file::read(bundle_path(dir, name)).ok()?).ok()
}

pub(super) fn bundle_path(dir: &Path, name: &Name) -> PathBuf {
    dir.join(format!("{name}.bundle"))
}
