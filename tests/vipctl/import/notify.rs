//! The advice for notify scripts, and what vipctl finds in them.

use super::*;

/// Imports an instance that has `line` as line 2.
async fn instance(line: &str) -> Imported {
    Imported::from(&format!("vrrp_instance A {{\n{line}\nvirtual_ipaddress {{ 192.168.77.10 }}\n}}\n")).await
}

const ROUTE: &str = "aws ec2 replace-route --route-table-id rtb-0a1b2c3d --destination-cidr-block";

#[tokio::test]
async fn a_scripts_other_actions_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let inner = put(&dir, "inner.py", "ec2.attach_network_interface(NetworkInterfaceId=eni)\n");
    let settings = put(&dir, "settings", "CIDR=10.9.0.0/16\n");
    for (script, finding) in [
        (format!("{ROUTE} 192.168.77.10/32"), None),
        ("# aws ec2 associate-address\necho start haproxy; systemctl reload haproxy".to_owned(), None),
        ("/etc/keepalived/cron stop".to_owned(), None),
        (format!("{ROUTE} 192.168.77.10/32; aws ec2 disassociate-address"), Some("moves an Elastic IP")),
        (r#"X="$(grep " # " f)"; aws ec2 associate-address"#.to_owned(), Some("moves an Elastic IP")),
        (format!("python3 {inner}"), Some("does not move a network interface")),
        ("aws ec2 assign-private-ip-addresses".to_owned(), Some("does not move a secondary private address")),
        ("aws ec2 attach-network-interface".to_owned(), Some("does not move a network interface")),
        ("grab -f \"eni-0a1b2c3d\"".to_owned(), Some("does not move a network interface")),
        ("python3 -m takeover \"$ENI_ID\"".to_owned(), Some("does not move a network interface")),
        ("takeover --network-interface \"$1\"".to_owned(), Some("does not move a network interface")),
        (format!("{ROUTE} 192.168.77.10/32 --network-interface-id eni-0a1b2c3d"), None),
        ("aws ec2 associate-address --network-interface-id eni-0a".to_owned(), None),
        ("logger denied, listening".to_owned(), None),
        (format!("CIDR=${{1:-0.0.0.0/0}}\n{ROUTE} $CIDR"), Some("names 0.0.0.0/0")),
        ("[ $3 = MASTER ] && systemctl start haproxy.service".to_owned(), Some("starts or stops HAProxy")),
        (format!("source {settings}\n{ROUTE} $CIDR"), Some("names 10.9.0.0/16")),
        ("${DIR}/move.sh".to_owned(), Some("runs ${DIR}/move.sh: vipctl cannot read it")),
        ("UNIT=haproxy\nservice $UNIT stop".to_owned(), Some("starts or stops HAProxy")),
        ("/etc/init.d/haproxy $1".to_owned(), Some("starts or stops HAProxy")),
        ("/usr/sbin/haproxy -f /etc/haproxy/haproxy.cfg -D".to_owned(), Some("starts or stops HAProxy")),
        ("case $3 in MASTER) sudo haproxy -D -f a.cfg;; esac".to_owned(), Some("starts or stops HAProxy")),
        ("haproxy -sf `pidof haproxy` -f a.cfg".to_owned(), Some("starts or stops HAProxy")),
        ("haproxy -c -f a.cfg; pgrep -f haproxy".to_owned(), None),
        (". /nowhere/more.sh".to_owned(), Some("runs /nowhere/more.sh: vipctl cannot read it")),
    ] {
        let path = put(&dir, "notify", format!("#!/bin/sh\n{script}\n"));
        for command in [path.clone(), format!("\"/bin/sh {path}\"")] {
            let listed = instance(&format!("notify_master {command}")).await.listed(2);
            assert_eq!(listed.len(), 1 + usize::from(finding.is_some()), "{script}: {listed:?}");
            assert!(finding.is_none_or(|words| listed[1].contains(words)), "{script}: {listed:?}");
        }
    }
}

#[tokio::test]
async fn vipd_replaces_only_its_own_route() {
    for (destination, is_replaced) in [("192.168.77.10/32", true), ("0.0.0.0/0", false)] {
        let imported = instance(&format!("notify_master \"/usr/bin/{ROUTE} {destination}\"")).await;
        assert_eq!(imported.says(2, "vipd changes the routes of vip.addresses itself"), is_replaced);
        assert_eq!(imported.says(2, "and not this one"), !is_replaced);
        assert_eq!(imported.says(2, "remove from aws.route_tables"), !is_replaced);
    }
}

#[tokio::test]
async fn notify_lines_lose_no_word() {
    for (rest, words) in [
        ("/bin/n blue 7", "blue 7: keepalived reads the words behind a command as its user"),
        ("/bin/n postgres", "no longer as postgres"),
        ("'/bin/n blue'", r#"VIPCTL_NOTIFY_MASTER="/bin/n blue""#),
        ("\"touch now\"", r#"VIPCTL_NOTIFY_MASTER="/usr/bin/env touch now""#),
        ("\"/bin/n '{a} $b'\"", r#"VIPCTL_NOTIFY_MASTER="/bin/n '{a} \$b'""#),
        ("bin/n", "needs the program's full path"),
        ("\"/bin/n >> /tmp/log\"", "passes no command to a shell"),
    ] {
        let imported = instance(&format!("notify_master {rest}")).await;
        assert!(imported.says(2, words), "{rest}: {:?}", imported.listed(2));
    }
}

#[tokio::test]
async fn a_cluster_has_one_script_per_event() {
    let text = "vrrp_sync_group G {\n group {\n A\n B\n }\n notify /bin/g\n notify_fault /bin/f\n}\n\
                vrrp_instance A {\n notify /bin/a\n notify_master /bin/m\n notify_master /bin/n\n}\n\
                vrrp_instance B {\n notify /bin/b\n}\n";
    let imported = Imported::from(text).await;
    assert!([7, 10, 11].iter().all(|line| imported.says(*line, "into /etc/vipd/notify.conf")));
    assert!(imported.says(10, "VIPCTL_NOTIFY_INSTANCE=\"A\""));
    assert!(imported.says(12, "keepalived ignores it"));
    // A second value would replace the first. Also, `vipctl follow` refuses to report for both an instance and a sync
    // group.
    assert!([6, 15].iter().all(|line| imported.says(*line, "call both from one script")));
}
