//! Notify scripts that associate an Elastic IP.

use super::*;

const CALL: &str = "aws ec2 associate-address --instance-id $(curl -s http://169.254.169.254/id)";

/// Imports a pair of hosts whose `event` runs the script with one argument. The event is in line 2, and the VIP in line
/// 3.
async fn import_pair(event: &str, script: &str) -> Imported {
    let dir = tempfile::tempdir().unwrap();
    let path = put(&dir, "master.sh", format!("#!/bin/sh\n{script}\n"));
    Imported::from(&format!(
        "vrrp_instance A {{\n{event} \"{path} eipalloc-0f\"\nvirtual_ipaddress {{ 192.168.77.10 }}\n\
         unicast_src_ip 10.0.1.10\nunicast_peer {{ 10.0.2.10 }}\n}}\n"
    ))
    .await
}

fn elastic_ips_value(page: &str) -> &str {
    page.lines().find_map(|line| line.strip_prefix("elastic_ips = ")).unwrap_or("none")
}

#[tokio::test]
async fn the_allocations_are_found_through_variables() {
    let (one, two) = (r#"["eipalloc-01"]"#, r#"["eipalloc-01", "eipalloc-02"]"#);
    let by_address = r#"["FILL IN"]  # FILL IN: the allocation ids, from aws ec2 describe-addresses --public-ips 203.0.113.10"#;
    for (script, value) in [
        (format!("{CALL} --allocation-id eipalloc-01"), one),
        (
            format!(
                "OLD=eipalloc-09\r\nexport A='eipalloc-01' # eipalloc-08\r\n{CALL} \\\r\n --allocation-id=\"${{A}}\""
            ),
            one,
        ),
        (
            format!(
                "A=${{ID:-eipalloc-01}}; B=$A; A=$B\n{CALL} --allocation-id $B || die \"no associate-address today\""
            ),
            one,
        ),
        (
            format!(
                "ALL=(eipalloc-01 eipalloc-02)\nfor a in \"${{ALL[@]}}\"; do {CALL} --allocation-id $a; done"
            ),
            two,
        ),
        (format!("{CALL} --allocation-id eipalloc-01 && {CALL} --allocation-id eipalloc-02"), two),
        (format!("{CALL} --allocation-id $1"), r#"["eipalloc-0f"]"#),
        ("A=eipalloc-01\n/opt/aws/bin/ec2-associate-address -a $A -n $ENI".to_owned(), one),
        (
            "ec2.associate_address(\n  AllocationId='eipalloc-01')".to_owned(),
            r#"["eipalloc-01", "eipalloc-0f"]"#,
        ),
        ("EIP=203.0.113.10\nec2-associate-address $EIP -i $ID".to_owned(), by_address),
        (
            format!(
                "EIP=203.0.113.10\naws ec2 disassociate-address --public-ip $EIP\n{CALL} --public-ip $EIP"
            ),
            by_address,
        ),
        (
            format!(
                "E=203.0.113.10\nA=$(aws ec2 describe-addresses --public-ips $E)\n{CALL} --allocation-id $A"
            ),
            by_address,
        ),
        (
            "echo aws ec2 associate-address; aws ec2 disassociate-address --public-ip 203.0.113.10"
                .to_owned(),
            "none",
        ),
    ] {
        let page = &import_pair("notify_master", &script).await.pages()[0];
        assert!(elastic_ips_value(page).starts_with(value), "{script}: {}", elastic_ips_value(page));
    }
}

#[tokio::test]
async fn an_elastic_ip_replaces_script_and_vip() {
    let imported = import_pair("notify", &format!("{CALL} --allocation-id eipalloc-01")).await;
    let config = imported.config();
    assert!(config.vip.addresses.is_empty() && config.aws.route_tables.is_empty());
    assert!(imported.says(2, "vip.elastic_ips replaces") && imported.says(3, "clients use the Elastic IP"));
    let needs = imported.report["files"][0]["needs"].to_string();
    assert!(
        needs.contains("--secondary-private-ip-address-count 1") && needs.contains("witness = true"),
        "{needs}"
    );
}

#[tokio::test]
async fn a_routed_vip_stays_beside_the_elastic_ip() {
    let script =
        format!("{CALL} --allocation-id eipalloc-01\naws ec2 replace-route --route-table-id rtb-0a1b2c3d");
    let config = import_pair("notify_master", &script).await.config();
    assert_eq!(
        (config.vip.addresses.len(), config.vip.elastic_ips.len(), config.aws.route_tables.len()),
        (1, 1, 1)
    );
}

#[tokio::test]
async fn a_backups_elastic_ip_is_only_reported() {
    let imported = import_pair("notify_backup", &format!("{CALL} --allocation-id eipalloc-01")).await;
    assert!(elastic_ips_value(&imported.pages()[0]) == "none" && imported.says(2, "moves an Elastic IP"));
}

#[tokio::test]
async fn an_unclear_allocation_becomes_a_placeholder() {
    let instance = |name, id| {
        format!(
            "vrrp_instance {name} {{\nnotify_master \"/usr/bin/aws ec2 associate-address --allocation-id {id}\"\n}}\n"
        )
    };
    let text = [
        instance("A", "eipalloc-01"),
        instance("B", "eipalloc-02"),
        instance("C", "eipalloc-02"),
        instance("D", ""),
    ];
    let imported = Imported::from(&text.concat()).await;
    let is_marked: Vec<bool> =
        imported.pages().iter().map(|page| elastic_ips_value(page).starts_with("[\"FILL IN\"]")).collect();
    assert_eq!(is_marked, [false, true, true, true]);
    assert!(imported.says(2, "vipd moves the addresses of vip.elastic_ips itself"));
}
