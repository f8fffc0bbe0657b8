//! Compares the least-privilege IAM policies with the expected files, `tests/config/iam/*.json`.

use std::path::Path;

use serde_json::Value;
use vipd_config::Config;
use vipd_config::iam::{ArnComponents, IamPolicySet};

const ROLE: &str = "assume_role_arn = \"arn:aws:iam::210987654321:role/routes\"";

/// Returns the policies for a configuration whose `[aws]` table has the lines `aws`.
fn policies(aws: &str, at: &ArnComponents) -> IamPolicySet {
    let text = format!(
        "cluster = \"edge\"\nmember = \"az-a\"\n[peer]\nlisten = \"10.0.1.10:7400\"\n[[members]]\nname = \"az-a\"\n\
         peer = \"10.0.1.10:7400\"\n[vip]\naddresses = [\"192.168.77.10/32\"]\n[tls]\ninsecure = true\n[aws]\n{aws}\n"
    );
    Config::parse(text.as_bytes(), "vipd.toml", None).unwrap().iam_policies(at)
}

fn known_whereabouts() -> ArnComponents {
    ArnComponents {
        region: Some("eu-west-1".to_owned()),
        account: Some("123456789012".to_owned()),
        host_account: Some("123456789012".to_owned()),
        enis: vec!["eni-0a".parse().unwrap(), "eni-0b".parse().unwrap()],
    }
}

fn read_file(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

#[test]
fn policies_match_the_expected_files() {
    let tables = "route_tables = [\"rtb-0a\", \"rtb-0b\"]";
    let tag = "route_table_tag = \"vipd:cluster=edge\"";
    let nowhere = ArnComponents::default;
    for (name, aws, at) in [
        ("tables", tables.to_owned(), known_whereabouts()),
        ("tag", tag.to_owned(), known_whereabouts()),
        ("both-create", format!("{tables}\n{tag}\ncreate_missing = true"), known_whereabouts()),
        ("fix", format!("{tables}\nsource_dest_check = \"fix\""), known_whereabouts()),
        ("fix-unknown", format!("{tables}\nsource_dest_check = \"fix\""), nowhere()),
        ("ignore", format!("{tables}\nsource_dest_check = \"ignore\""), known_whereabouts()),
        ("role-fix", format!("{tables}\n{ROLE}\nsource_dest_check = \"fix\""), known_whereabouts()),
        (
            "role-ignore",
            format!("{tag}\n{ROLE}\nsource_dest_check = \"ignore\"\ncreate_missing = true"),
            known_whereabouts(),
        ),
    ] {
        let all = policies(&aws, &at);
        let text = match all.routes {
            None => serde_json::to_string_pretty(&all.instance).unwrap(),
            Some(_) => serde_json::to_string_pretty(&all).unwrap(),
        };
        assert_eq!(format!("{text}\n"), read_file(&format!("tests/config/iam/{name}.json")), "{name}");
        assert!(!text.contains("DeleteRoute"), "{name}");
        let _: Value = serde_json::from_str(&text).unwrap();
    }
}

#[test]
fn the_partition_follows_the_region() {
    let of = |region: &str| {
        let at = ArnComponents { region: Some(region.to_owned()), ..known_whereabouts() };
        serde_json::to_string(&policies("route_tables = [\"rtb-0a\"]", &at)).unwrap()
    };
    assert!(of("cn-north-1").contains("arn:aws-cn:ec2:cn-north-1:"));
    assert!(of("us-gov-west-1").contains("arn:aws-us-gov:ec2:us-gov-west-1:"));
}

/// The shipped policy equals the output of `vipctl iam-policy` for the example configuration.
#[test]
fn the_shipped_policy_matches_the_example() {
    // Remove `[tls]`: its certificates do not exist on this machine, and do not affect the policy.
    let text = read_file("../../cluster/deploy/examples/az-a.toml");
    let (before, _) = text.split_once("[tls]").unwrap();
    let text = format!("{before}[tls]\ninsecure = true\n");
    let config = Config::parse(text.as_bytes(), "az-a.toml", None).unwrap();
    let at = ArnComponents { enis: vec![], ..known_whereabouts() };
    let text = serde_json::to_string_pretty(&config.iam_policies(&at).instance).unwrap();
    assert_eq!(format!("{text}\n"), read_file("../../cluster/deploy/iam/policy.json"));
}

/// IAM refuses a policy that names the wrong partition, but accepts `*`. An unknown region therefore gets `*`.
#[test]
fn every_region_maps_to_a_partition() {
    let partition = |aws: &str, region: Option<&str>| {
        let at = ArnComponents { region: region.map(str::to_owned), ..ArnComponents::default() };
        let policies = policies(aws, &at);
        let text = serde_json::to_string(policies.routes.as_ref().unwrap_or(&policies.instance)).unwrap();
        text.split("arn:").nth(1).and_then(|arn| arn.split(':').next()).unwrap().to_owned()
    };
    let tables = "route_tables = [\"rtb-0a\"]";
    for (region, expected) in [
        ("eu-west-1", "aws"),
        ("us-east-2", "aws"),
        ("mx-central-1", "aws"),
        ("cn-north-1", "aws-cn"),
        ("us-gov-west-1", "aws-us-gov"),
        ("eusc-de-east-1", "aws-eusc"),
        ("us-iso-east-1", "aws-iso"),
        ("us-isob-east-1", "aws-iso-b"),
        ("eu-isoe-west-1", "aws-iso-e"),
        ("us-isof-south-1", "aws-iso-f"),
        ("xx-new-1", "*"),
    ] {
        assert_eq!(partition(tables, Some(region)), expected, "{region}");
    }
    assert_eq!(partition(tables, None), "*");
    let role = format!("{tables}\n{}", ROLE.replace("arn:aws:", "arn:aws-cn:"));
    assert_eq!(partition(&role, None), "aws-cn", "the partition comes from the role");
}
