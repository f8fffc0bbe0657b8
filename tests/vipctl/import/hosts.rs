//! Members, VIPs, priorities and preemption.

use super::*;

/// Imports one instance. Its first setting is in line 2.
async fn instance(settings: &str) -> Imported {
    Imported::from(&format!("vrrp_instance A {{\n{settings}\n}}\n")).await
}

#[tokio::test]
async fn a_vip_in_a_hosts_subnet_is_refused() {
    for (host, vip, is_refused) in [
        ("10.0.1.10", "10.0.1.12", true),
        ("10.0.1.10", "10.0.1.12/32", true),
        ("10.0.1.10", "10.0.1.200/24", true),
        ("10.0.1.10", "10.0.1.16", false),
        ("fd00:1::10", "fd00:1::ffff:12", true),
        ("fd00:1::10", "fd00:1:0:1::12", false),
    ] {
        let imported = instance(&format!("virtual_ipaddress {{ {vip} }}\nunicast_peer {{ {host} }}")).await;
        assert_eq!(imported.says(2, "lies in the subnet"), is_refused, "{vip}");
        assert_eq!(imported.pages()[0].contains("addresses = [\"FILL IN\"]"), is_refused, "{vip}");
    }
}

#[tokio::test]
async fn a_second_interface_needs_aws_eni() {
    for (settings, is_reported) in [
        ("interface eth1", true),
        ("interface ens6", true),
        ("virtual_ipaddress { 192.168.77.10 dev eth1 label eth1:1 }", true),
        ("interface eth0", false),
        ("virtual_ipaddress { 192.168.77.10 dev ens5 }", false),
        ("virtual_ipaddress { 192.168.77.10 dev lo }", false),
    ] {
        assert_eq!(instance(settings).await.says(2, "set aws.eni"), is_reported, "{settings}");
    }
}

#[tokio::test]
async fn a_host_may_have_a_prefix() {
    let imported = instance("unicast_src_ip 10.0.1.10/32\nunicast_peer {\n10.0.2.10/24\n}").await;
    let config = imported.config();
    assert_eq!(config.peer_listen.to_string(), "10.0.1.10:7400");
    assert_eq!(config.members[1].peer, "10.0.2.10:7400");
}

#[tokio::test]
async fn no_host_outranks_this_one_by_default() {
    let imported = instance("priority 50\nunicast_src_ip 10.0.1.10\nunicast_peer { 10.0.2.10 }").await;
    let page = &imported.pages()[0];
    let priorities = page.lines().filter_map(|line| line.strip_prefix("priority = ")?.split("  #").next());
    assert_eq!(priorities.collect::<Vec<_>>(), ["50", "\"FILL IN\"", "0"]);
}

#[tokio::test]
async fn three_peers_may_include_this_host() {
    let imported = instance("priority 50\nunicast_peer {\n10.0.1.10\n10.0.2.10\n10.0.3.10\n}").await;
    assert_eq!(imported.config().members.len(), 3);
    assert!(
        imported.pages()[0].contains("member = \"FILL IN\"") && imported.says(2, "which member is this host")
    );
}

#[tokio::test]
async fn nopreempt_applies_as_in_keepalived() {
    for (beside, is_ignored) in [("state BACKUP", false), ("state MASTER", true), ("priority 255", true)] {
        let imported = instance(&format!("nopreempt\n{beside}")).await;
        assert_eq!(imported.config().policy.failback, is_ignored, "{beside}");
        assert_eq!(imported.says(2, "keepalived ignores it"), is_ignored, "{beside}");
    }
}

#[tokio::test]
async fn a_vip_assigned_by_script_is_refused() {
    for (calls, is_refused) in [
        ("assign-private-ip-addresses", true),
        ("attach-network-interface", true),
        ("attach-network-interface; aws ec2 replace-route", false),
    ] {
        let settings = format!("virtual_ipaddress {{ 10.0.1.11/32 }}\nnotify_master \"aws ec2 {calls}\"");
        let imported = instance(&settings).await;
        assert_eq!(imported.says(2, "inside the VPC"), is_refused, "{calls}");
        assert_eq!(imported.pages()[0].contains("addresses = [\"FILL IN\"]"), is_refused, "{calls}");
    }
}
