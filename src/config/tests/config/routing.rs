//! Zonal routing and Elastic IPs: the valid settings, and the IAM policy that they need.

use serde_json::{Value, json};
use vipd_config::iam::ArnComponents;
use vipd_config::{ActiveConfig, Config, RoutingMode};

const OVERLAY: &str = "addresses = [\"192.168.77.10/32\"]";
const TABLES: &str = "[aws]\nroute_tables = [\"rtb-0a\"]";
const ELASTIC: &str = "elastic_ips = [\"eipalloc-01\"]";

/// Parses a configuration that ends with `[vip]` and then `rest`.
fn parse(rest: &str) -> Result<Config, String> {
    let text = format!(
        "cluster = \"edge\"\nmember = \"a\"\n[peer]\nlisten = \"10.0.1.10:7400\"\n[[members]]\nname = \"a\"\n\
         peer = \"10.0.1.10:7400\"\n[tls]\ninsecure = true\n[vip]\n{rest}\n"
    );
    Config::parse(text.as_bytes(), "vipd.toml", None).map_err(|error| error.to_string())
}

#[test]
fn each_mistake_is_named() {
    let many: Vec<String> = (0..17).map(|n| format!("eipalloc-{n}")).collect();
    for (rest, words) in [
        (format!("{OVERLAY}\nrouting = \"zones\"\n{TABLES}"), "not one of single, zonal"),
        (
            format!("{OVERLAY}\nrouting = \"zonal\"\n{TABLES}\n[policy]\non_quorum_loss = \"release\""),
            "contradicts",
        ),
        (
            format!("{OVERLAY}\n{TABLES}\ntable_zones = {{ rtb-0b = \"eu-west-1a\" }}"),
            "not in aws.route_tables",
        ),
        (format!("{OVERLAY}\n{TABLES}\ntable_zones = {{ rtb-0a = \"EU\" }}"), "aws.table_zones"),
        ("elastic_ips = [\"203.0.113.10\"]".to_owned(), "allocation id"),
        ("elastic_ips = [\"eipalloc-01\", \"eipalloc-01\"]".to_owned(), "twice"),
        (format!("elastic_ips = {many:?}"), "more than 16"),
        (format!("elastic_ips = []\n{TABLES}"), "vip.addresses is missing"),
        (format!("{ELASTIC}\n{TABLES}"), "no address to route"),
        (format!("{ELASTIC}\n[aws]\nprivate_ips = [\"10.0.1.11/32\"]"), "not an IPv4 address"),
        (format!("{ELASTIC}\n[aws]\nprivate_ips = [\"10.0.1.11\", \"10.0.1.12\"]"), "has 2 entries"),
    ] {
        let error = parse(&rest).expect_err(&rest);
        assert!(error.contains(words), "{rest}: {error}");
    }
}

#[test]
fn routing_reloads_but_elastic_ips_do_not() {
    let before = ActiveConfig::new(parse(&format!("{OVERLAY}\n{TABLES}")).unwrap().into());
    let after =
        before.reload(parse(&format!("{OVERLAY}\n{ELASTIC}\nrouting = \"zonal\"\n{TABLES}")).unwrap());
    assert_eq!((after.config.vip.routing, after.restart), (RoutingMode::Zonal, vec!["vip.elastic_ips"]));
}

#[test]
fn elastic_ips_alone_need_no_route_changes() {
    let at = ArnComponents {
        region: Some("eu-west-1".to_owned()),
        account: Some("123456789012".to_owned()),
        host_account: Some("123456789012".to_owned()),
        enis: vec!["eni-0a".parse().unwrap()],
    };
    let policy: Value = serde_json::to_value(parse(ELASTIC).unwrap().iam_policies(&at).instance).unwrap();
    let arn = |resource: &str| format!("arn:aws:ec2:eu-west-1:123456789012:{resource}");
    let reads = ["ec2:DescribeNetworkInterfaces", "ec2:DescribeRouteTables", "ec2:DescribeAddresses"];
    let resources = [arn("elastic-ip/eipalloc-01"), arn("network-interface/eni-0a")];
    let expected = json!([
        { "Sid": "Look", "Effect": "Allow", "Action": reads, "Resource": ["*"] },
        { "Sid": "MoveElasticIps", "Effect": "Allow", "Action": ["ec2:AssociateAddress"], "Resource": resources },
    ]);
    assert_eq!(policy["Statement"], expected);
}
