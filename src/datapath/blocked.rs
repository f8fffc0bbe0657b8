//! Whether the kernel would accept the VIPs. A host with IPv6 switched off refuses every IPv6 address, so it must not
//! own an IPv6 VIP.

use std::time::Duration;

use tokio::sync::mpsc;

use vipd_engine::decide::Event;
use vipd_model::Vip;

/// How often `disable_ipv6` is polled. Each poll reads one small file in /proc, which hardly ever changes while vipd
/// runs.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// Watches whether the kernel would refuse the IPv6 VIPs, and sends an event with the reason on every change.
pub async fn watch_ipv6(interface: String, vips: Vec<Vip>, events: mpsc::Sender<Event>) {
    let mut reported = None;
    loop {
        // A missing interface is reported separately (`KernelVipInterface::watch_interface`).
        let blocked =
            if exists(&interface) { blocked(&vips, &interface, &switches(&interface)) } else { None };
        if blocked != reported {
            if events.send(Event::AddressesBlocked(blocked.clone())).await.is_err() {
                return;
            }
            reported = blocked;
        }
        tokio::time::sleep(READ_INTERVAL).await;
    }
}

/// Whether the interface exists. Checks its IPv4 settings in /proc, which are present even without IPv6.
fn exists(interface: &str) -> bool {
    std::fs::exists(format!("/proc/sys/net/ipv4/conf/{interface}")).unwrap_or(true)
}

/// Reads the interface's `disable_ipv6` sysctl. Returns `None` if the kernel has no IPv6 support.
fn switches(interface: &str) -> Option<String> {
    std::fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{interface}/disable_ipv6")).ok()
}

fn blocked(vips: &[Vip], interface: &str, switch: &Option<String>) -> Option<String> {
    let vip = vips.iter().find(|vip| vip.ip().is_ipv6())?;
    match switch.as_deref().map(str::trim) {
        Some("0") => None,
        Some(_) => Some(format!(
            "IPv6 is switched off on {interface}, so that {vip} cannot be set: sysctl -w \
             net.ipv6.conf.{interface}.disable_ipv6=0, and the same in /etc/sysctl.d"
        )),
        None => Some(format!(
            "the kernel has no IPv6 for {interface}, so that {vip} cannot be set: remove ipv6.disable=1 from its command line"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disabled_ipv6_blocks_only_ipv6_vips() {
        let v4: Vip = "192.168.77.10/32".parse().unwrap();
        let v6: Vip = "fd00:77::10/128".parse().unwrap();
        let switch = |text: &str| Some(text.to_owned());
        assert_eq!(blocked(&[v4], "lo", &switch("1\n")), None);
        assert_eq!(blocked(&[v4, v6], "lo", &switch("0\n")), None);
        let off = blocked(&[v4, v6], "lo", &switch("1\n")).unwrap();
        assert!(off.contains("fd00:77::10/128") && off.contains("net.ipv6.conf.lo.disable_ipv6=0"), "{off}");
        assert!(blocked(&[v6], "lo", &None).unwrap().contains("ipv6.disable=1"));
        assert!(exists("lo") && !exists("vip-gone"), "a missing interface says nothing about IPv6");
    }
}
