//! Removes the addresses that an earlier configuration has left on this host. They would go on answering, without a
//! failover.
//!
//! The kernel does not say who added an address, so the data directory has a line `VIP INTERFACE` for each one that vipd
//! manages. The package's `prerm` reads that file too.

use std::io::{self, Write as _};
use std::path::Path;

use vipd::config::Config;
use vipd::model::Vip;
use vipd::net::Addresses;

const FILE: &str = "addresses";

/// Removes what the file lists and the configuration does not, and updates the file. A failure does not stop vipd.
pub async fn remove(config: &Config) {
    let path = config.data_dir.join(FILE);
    let before = tokio::fs::read_to_string(&path).await.unwrap_or_default();
    let mut managed: Vec<(Vip, &str)> =
        config.vip.addresses.iter().map(|vip| (*vip, config.vip.interface.as_str())).collect();
    let left: Vec<_> = before.lines().filter_map(entry).filter(|entry| !managed.contains(entry)).collect();
    for (vip, interface) in left {
        match Addresses::remove_from(interface, vip).await {
            Ok(true) => tracing::info!(%vip, interface, "address removed: it has left the configuration"),
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%error, "a former VIP stays on this host: ip address del {vip} dev {interface}");
                // The next start tries again.
                managed.push((vip, interface));
            }
        }
    }
    let text: String = managed.iter().map(|(vip, interface)| format!("{vip} {interface}\n")).collect();
    if text == before {
        return;
    }
    let directory = config.data_dir.clone();
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || write(&directory, &text)).await {
        let path = path.display();
        tracing::warn!(%error, "{path} cannot be written, so a VIP that leaves the configuration will stay on this host");
    }
}

fn entry(line: &str) -> Option<(Vip, &str)> {
    let (vip, interface) = line.split_once(' ')?;
    Some((vip.parse().ok()?, interface))
}

/// Replaces the file atomically. No fsync is needed, because a crash of the host removes the addresses too.
fn write(directory: &Path, text: &str) -> io::Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(text.as_bytes())?;
    file.persist(directory.join(FILE))?;
    Ok(())
}
