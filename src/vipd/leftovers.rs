//! Removes the addresses that an earlier configuration has left on this host. Otherwise the host would keep answering
//! on addresses that can no longer fail over.
//!
//! The kernel does not record who added an address. vipd therefore lists its addresses in a file in the data directory,
//! one `VIP INTERFACE` line each. The package's `prerm` script reads that file too.

use std::io;
use std::path::PathBuf;

use vipd_config::{Config, file};
use vipd_datapath::KernelVipInterface;
use vipd_model::Vip;
use vipd_node::timeline::EventTimeline;

const FILE: &str = "addresses";

/// Removes the addresses that are listed in `FILE` but no longer configured, and updates `FILE`. If only
/// `vip.interface` has changed, an address moves there. A failure does not stop vipd.
pub async fn remove(config: &Config, addresses: &KernelVipInterface, timeline: &EventTimeline) {
    let path = config.data_dir.join(FILE);
    let before = tokio::fs::read_to_string(&path).await.unwrap_or_default();
    let mut managed: Vec<(Vip, &str)> =
        config.vip.addresses.iter().map(|vip| (*vip, config.vip.interface.as_str())).collect();
    let left: Vec<_> = before.lines().filter_map(entry).filter(|entry| !managed.contains(entry)).collect();
    for (vip, interface) in left {
        let removed = if config.vip.addresses.contains(&vip) {
            addresses.take_from(interface, vip).await
        } else {
            let on_reset = timeline.on_reset(format!("{vip} has left the configuration"));
            KernelVipInterface::remove_from(interface, vip, on_reset).await
        };
        match removed {
            Ok(true) => tracing::info!(%vip, interface, "address removed: it has left the configuration"),
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%error, "a former VIP stays on this host: ip address del {vip} dev {interface}");
                // Keep the entry in the file, so that vipd retries the removal at its next start.
                managed.push((vip, interface));
            }
        }
    }
    let text: String = managed.iter().map(|(vip, interface)| format!("{vip} {interface}\n")).collect();
    if text == before {
        return;
    }
    if let Err(error) = write(path.clone(), text).await {
        let path = path.display();
        tracing::warn!(%error, "{path} cannot be written, so a VIP that leaves the configuration will stay on this host");
    }
}

fn entry(line: &str) -> Option<(Vip, &str)> {
    let (vip, interface) = line.split_once(' ')?;
    Some((vip.parse().ok()?, interface))
}

/// Replaces a file atomically.
pub async fn write(path: PathBuf, text: String) -> io::Result<()> {
    tokio::task::spawn_blocking(move || file::replace(&path, text.as_bytes())).await?
}
