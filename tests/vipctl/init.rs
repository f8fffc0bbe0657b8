//! `vipctl init`, with a stand-in for the AWS CLI.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::os::unix::fs::PermissionsExt as _;

use serde_json::json;
use tempfile::TempDir;
use vipd_config::bundle::InstallBundle;

use super::*;

mod apply;
mod changes;
mod departures;
mod directory;
mod filter;
mod hosts;
mod keys;
mod merges;
mod record;
mod rollout;
mod sharing;
mod undo;
mod untracked;

const HOSTS: [&str; 3] = ["10.0.1.10", "10.0.2.10", "10.0.3.10"];
const OFFLINE: [&str; 5] = ["--offline", "--vip", "192.168.77.10", "--route-table", "rtb-0a"];
const TABLE_ACCOUNT: &str = "111111111111";
const HOST_ACCOUNT: &str = "222222222222";

/// The operator's machine. Its PATH is empty until `with_vpcs` adds a stand-in for `aws`.
struct Machine(TempDir);

impl Machine {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Makes `aws` describe these VPCs. Each VPC is shared between two accounts. It has the hosts in `zones`, one
    /// letter per host, and route tables with a route for `routed` beside the local route.
    ///
    /// Each host has the security groups `sg-1` and `sg-ZONE`, which track no connections. A host in zone c also has a
    /// public address.
    fn with_vpcs(self, vpcs: &[&str], zones: &str, routed: &str) -> Self {
        let interface = |vpc, (host, zone)| json!({"NetworkInterfaceId": format!("eni-0{zone}"), "PrivateIpAddress": host, "AvailabilityZone": format!("eu-west-1{zone}"), "VpcId": vpc, "SubnetId": format!("subnet-{zone}"), "Attachment": {"InstanceId": format!("i-0{zone}"), "DeviceIndex": 0}, "OwnerId": HOST_ACCOUNT, "Groups": [{"GroupId": "sg-1"}, {"GroupId": format!("sg-{zone}")}], "PrivateIpAddresses": [if zone == 'c' { json!({"Association": {"PublicIp": "198.51.100.3"}}) } else { json!({}) }]});
        let interfaces: Value = vpcs
            .iter()
            .flat_map(|vpc| HOSTS.iter().zip(zones.chars()).map(move |host| interface(vpc, host)))
            .collect();
        let routes = json!([{"DestinationCidrBlock": "10.0.0.0/16", "GatewayId": "local"}, {"DestinationCidrBlock": routed, "NetworkInterfaceId": "eni-0a"}]);
        let table = |id, association| json!({"RouteTableId": id, "OwnerId": TABLE_ACCOUNT, "Routes": routes, "Associations": [association]});
        let tables =
            json!([table("rtb-0a", json!({"Main": true})), table("rtb-0b", json!({"GatewayId": "igw-1"}))]);
        let script = format!(
            "#!/bin/sh\necho \"$*\" >>calls\ncase $* in *-interfaces*group-id*) [ ! -e neighbours ] || {{ . ./neighbours; exit; }} ;; esac\ncase $2 in *-tables) echo '{tables}' ;; *-interfaces) echo '{interfaces}' ;; *) . ./$2 ;; esac\n"
        );
        self.write_aws(&script);
        self.set_rules(&[rule("-1", 0, 0, "0.0.0.0/0")], &[rule("-1", 0, 0, "0.0.0.0/0")], &[]);
        self
    }

    fn write_aws(&self, script: &str) {
        // Let a shell write the file. If this process had it open while another test forks, executing it would fail.
        let mut write = std::process::Command::new("sh");
        write.args(["-c", "printf %s \"$0\" >aws && chmod +x aws", script]).current_dir(self.0.path());
        assert!(write.status().unwrap().success());
    }

    /// Sets the rules of `sg-1`, and the outbound rules of `sg-a`.
    fn set_rules(&self, inbound: &[Value], outbound: &[Value], outbound_in_a: &[Value]) {
        let groups = json!([
            {"GroupId": "sg-1", "IpPermissions": inbound, "IpPermissionsEgress": outbound},
            {"GroupId": "sg-a", "IpPermissionsEgress": outbound_in_a},
            {"GroupId": "sg-b"},
            {"GroupId": "sg-c"},
            {"GroupId": "sg-d"},
        ]);
        self.set_answer("describe-security-groups", &groups);
    }

    /// Makes `aws ec2 COMMAND` print `answer`. A command without an answer fails.
    fn set_answer(&self, command: &str, answer: &Value) {
        std::fs::write(self.0.path().join(command), format!("echo '{answer}'\n")).unwrap();
    }

    /// Runs `init`, and records that AWS has what it needs, as `aws.sh --prune` does.
    async fn init(&self, arguments: &[&[&str]]) -> (i32, Value) {
        let result = self.init_without_steps(arguments).await;
        let dir = self.0.path().join("edge");
        if let Ok(script) = std::fs::read_to_string(dir.join("aws.sh")) {
            let id = script.lines().find_map(|line| line.strip_prefix("needs_id=")).unwrap();
            let added = std::fs::read_to_string(dir.join("aws.added")).unwrap_or_default();
            let kept = added.lines().filter(|line| !line.starts_with("vpc-pr")).flat_map(|line| [line, "\n"]);
            std::fs::write(dir.join("aws.added"), format!("{}vpc-pruned {id}\n", String::from_iter(kept)))
                .unwrap();
        }
        result
    }

    async fn init_without_steps(&self, arguments: &[&[&str]]) -> (i32, Value) {
        let mut init = command(&[], &[&["-o", "json", "init"], &arguments.concat()[..]].concat());
        let output = init.env("PATH", self.0.path()).current_dir(self.0.path()).output().await.unwrap();
        (code(output.status), json(&output))
    }

    /// Asserts that `init` fails without creating the cluster's directory, and returns its error.
    async fn refusal(&self, arguments: &[&[&str]]) -> String {
        let (code, page) = self.init(arguments).await;
        assert!(code != 0 && !self.0.path().join("edge").exists(), "{page}");
        page["error"].to_string()
    }

    fn configuration(&self, member: &str) -> vipd_config::Config {
        let bundle = self.bundle(member);
        bundle.blueprint.check(&bundle.member).unwrap()
    }

    fn script(&self) -> String {
        std::fs::read_to_string(self.0.path().join("edge/aws.sh")).unwrap()
    }

    fn bundle(&self, member: &str) -> InstallBundle {
        let path = self.0.path().join(format!("edge/{member}.bundle"));
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        InstallBundle::read(&std::fs::read(path).unwrap()).unwrap()
    }
}

/// Returns a security group rule. `peer` is a network or another security group.
fn rule(protocol: &str, from: u16, to: u16, peer: &str) -> Value {
    let (list, key) = match peer {
        _ if peer.contains(':') => ("Ipv6Ranges", "CidrIpv6"),
        _ if peer.contains('/') => ("IpRanges", "CidrIp"),
        _ => ("UserIdGroupPairs", "GroupId"),
    };
    json!({"IpProtocol": protocol, "FromPort": from, "ToPort": to, list: [{key: peer}]})
}

#[tokio::test]
async fn init_refuses_incomplete_arguments() {
    let machine = Machine::new();
    assert!(machine.refusal(&[&HOSTS[..2], &OFFLINE]).await.contains("--witness"));
    assert!(machine.refusal(&[&HOSTS]).await.contains("--offline"));
    assert!(machine.refusal(&[&HOSTS, &OFFLINE[..3]]).await.contains("--route-table"));
    let without_clients = machine.refusal(&[&HOSTS, &OFFLINE, &["--port", "80"]]).await;
    assert!(
        without_clients.contains("--clients") && !without_clients.contains("Elastic IP"),
        "{without_clients}"
    );
    assert!(machine.refusal(&[&HOSTS, &HOSTS[..1], &OFFLINE]).await.contains("vipd would refuse"));
    assert!(machine.refusal(&[&["lb.example.com"]]).await.contains("private IPv4 address"));
    let machine = machine.with_vpcs(&["vpc-1", "vpc-2"], "abc", "0.0.0.0/0");
    assert!(machine.refusal(&[&HOSTS]).await.contains("--vpc"));
    let machine = machine.with_vpcs(&["vpc-1"], "abc", "0.0.0.0/0");
    assert!(machine.refusal(&[&HOSTS, &["--vip", "10.0.7.7"]]).await.contains("inside the VPC"));
    assert!(machine.refusal(&[&HOSTS, &["10.0.4.10"]]).await.contains("10.0.4.10"));
    assert!(machine.refusal(&[&HOSTS, &["--route-table", "rtb-0f"]]).await.contains("no route table rtb-0f"));
    assert!(machine.refusal(&[&["i-0a", "i-0b", "i-0f"]]).await.contains("no instance i-0f"));
}

/// `init` also warns if one zone has the majority.
#[tokio::test]
async fn init_proposes_a_free_vip() {
    let machine = Machine::new().with_vpcs(&["vpc-1"], "aab", "192.168.0.0/16");
    let (_, page) = machine.init(&[&HOSTS, &["--port", "443"]]).await;
    let group = &page["group"];
    assert_eq!(
        (&group["vips"], &group["route_tables"]),
        (&json!(["172.29.77.10/32"]), &json!(["rtb-0a"])),
        "{page}"
    );
    assert_eq!(
        page["warnings"],
        json!(["the loss of eu-west-1a would leave the cluster without a majority"])
    );
    assert_eq!(machine.bundle("az-a-2").blueprint.hosts[1].address.to_string(), HOSTS[1]);
}

#[tokio::test]
async fn a_rerun_keeps_the_keys_or_adds_members() {
    let machine = Machine::new();
    assert_eq!(machine.init(&[&HOSTS[..2], &["--witness", HOSTS[2]], &OFFLINE]).await.0, 0);
    let first = machine.bundle("host-1");
    let ca_key = std::fs::read_to_string(machine.0.path().join("edge/ca.key")).unwrap();
    assert!(!first.write().unwrap().contains(ca_key.lines().nth(2).unwrap()));

    let (_, page) = machine.init(&[]).await;
    assert_eq!(page["next"], json!(["sh edge/apply.sh"]));
    assert!(first.key.is_some() && machine.bundle("host-1") == first);

    let (_, page) = machine.init(&[&["lb-4=10.0.4.10", "--offline"]]).await;
    assert_eq!(page["issued"], json!([{"role": "member", "name": "lb-4", "reason": "new"}]));
    assert_eq!(machine.bundle("lb-4").blueprint.hosts.len(), 4);
    assert_eq!(std::fs::read_dir(machine.0.path().join("edge/issued")).unwrap().count(), 3 + 1);
    let (_, page) = machine.init(&[&["--operators", "10.0.9.0/24"]]).await;
    assert_eq!(page["changes"][0]["key"], "setup.operators");
    assert_eq!(machine.init(&[&["lb-5=10.0.4.10", "--offline"]]).await.0, 4);
    assert_eq!(machine.init(&[&["--cluster", "other", "--dir", "edge"]]).await.0, 4);
}

#[tokio::test]
async fn a_manual_cluster_only_gets_new_certificates() {
    let machine = Machine::new().with_vpcs(&["vpc-1"], "abc", "0.0.0.0/0");
    let dir = machine.0.path().join("pki").display().to_string();
    assert!(vipctl(&[], &["certs", "init", "--cluster", "old", "--dir", &dir]).await.status.success());
    assert!(machine.refusal(&[&HOSTS, &["--dir", "pki"]]).await.contains("--route-table"));
    let (_, page) = machine.init(&[&HOSTS, &["--dir", "pki"], &OFFLINE[1..]]).await;
    assert!(
        machine.read("pki/aws.added").starts_with("vpc-pruned "),
        "a running cluster needs nothing of AWS"
    );
    assert_eq!(page["group"]["cluster"], "old");
    assert!(!machine.read("pki/group.toml").contains("create_missing"), "its role lacks that permission");
}

#[tokio::test]
async fn only_a_new_cluster_gets_create_missing() {
    let machine = Machine::with_group().await;
    assert!(machine.configuration("az-a").aws.create_missing && machine.script().contains("ec2:CreateRoute"));
    machine.edit_and_init("create_missing = true\n", "").await;
    for forget in [":", "rm -r edge/state"] {
        machine.shell(forget);
        assert_eq!(machine.init(&[&["--offline"]]).await.0, 0);
        assert!(
            !machine.configuration("az-a").aws.create_missing && !machine.script().contains("CreateRoute")
        );
    }
}

fn warnings_about_aws(page: &Value) -> Vec<&str> {
    page["warnings"].as_array().unwrap().iter().filter_map(Value::as_str).collect()
}

#[tokio::test]
async fn zonal_routing_reports_cross_zone_tables() {
    let machine = Machine::new().with_vpcs(&["vpc-1"], "abc", "0.0.0.0/0");
    let zonal: &[&str] = &["--routing", "zonal", "--port", "80"];
    assert!(machine.refusal(&[&HOSTS, &["--routing", "local"]]).await.contains("single or zonal"));
    let (code, page) = machine.init(&[&HOSTS, zonal]).await;
    assert!(code == 0 && page["warnings"].to_string().contains("zones are not known"), "{page}");
    for (zones, words) in
        [("ab", "are in eu-west-1a and eu-west-1b"), ("d", "no member in eu-west-1d"), ("b", "[]")]
    {
        let subnet = |zone| json!({"SubnetId": format!("subnet-{zone}"), "AvailabilityZone": format!("eu-west-1{zone}")});
        machine.set_answer("describe-subnets", &zones.chars().map(subnet).collect());
        let (_, page) = machine.init(&[zonal]).await;
        assert!(page["warnings"].to_string().contains(words), "{page}");
    }

    let (_, page) = machine.init(&[]).await;
    assert_eq!(page["homes"], json!({"rtb-0a": {"zone": "eu-west-1b", "member": "az-b"}}));
    assert_eq!(machine.configuration("az-a").vip.routing.into_str(), "zonal");
    assert!(
        machine.script().contains("ec2:DescribeSubnets") && machine.script().contains("rtb-0a=10.0.2.10")
    );
    let (_, page) = machine.init(&[&["--routing", "single"]]).await;
    assert!(page["homes"].is_null() && page["changes"][0]["key"] == "vip.routing", "{page}");
    assert_eq!(machine.configuration("az-a").vip.routing.into_str(), "single");
}

#[tokio::test]
async fn elastic_ips_need_no_vip() {
    let machine = Machine::new().with_vpcs(&["vpc-1"], "abc", "0.0.0.0/0");
    let address = |id, eni, ip| json!({"AllocationId": id, "PublicIp": "203.0.113.10", "NetworkInterfaceId": eni, "PrivateIpAddress": ip});
    let addresses = [
        address("eipalloc-01", "eni-0a", "10.0.1.10"),
        address("eipalloc-02", "eni-0f", "10.0.1.99"),
        address("eipalloc-03", "eni-0a", "10.0.1.11"),
    ];
    machine.set_answer("describe-addresses", &json!(addresses));
    let three =
        ["--elastic-ip=eipalloc-01", "--elastic-ip=eipalloc-02", "--elastic-ip=eipalloc-03", "--port=443"];
    assert!(machine.refusal(&[&HOSTS, &["--elastic-ip", "203.0.113.10"]]).await.contains("eipalloc-"));
    assert!(
        machine
            .refusal(&[&HOSTS, &["--elastic-ip", "eipalloc-04"]])
            .await
            .contains("eipalloc-04 does not exist")
    );
    assert!(machine.refusal(&[&HOSTS, &three]).await.contains("--clients 0.0.0.0/0"));

    let (_, page) = machine.init(&[&HOSTS, &three, &["--clients", "0.0.0.0/0"]]).await;
    assert_eq!(page["warnings"].as_array().map(Vec::len), Some(2), "{page}");
    let (primary, foreign) = (&page["warnings"][0], &page["warnings"][1]);
    assert!(
        primary.to_string().contains("primary address 10.0.1.10") && foreign.to_string().contains("eni-0f")
    );
    for again in [&[][..], &["lb-4=10.0.4.10", "--offline"]] {
        assert_eq!(machine.init(&[again]).await.0, 0);
        let config = machine.configuration("az-a");
        assert!(config.vip.addresses.is_empty() && config.aws.route_tables.is_empty());
        assert_eq!(config.vip.elastic_ips.len(), 3);
        assert!(
            machine.script().contains("elastic-ip/eipalloc-03") && !machine.script().contains("ReplaceRoute")
        );
    }
}

#[tokio::test]
async fn an_added_elastic_ip_opens_no_port() {
    let machine = Machine::new();
    let options = ["--elastic-ip", "eipalloc-01", "--port", "80", "--clients", "10.0.0.0/16"];
    let (_, page) = machine.init(&[&HOSTS, &OFFLINE, &options]).await;
    assert!(page["warnings"][0].to_string().contains("--clients 0.0.0.0/0"), "{page}");
    let vip = machine.configuration("host-1").vip;
    assert_eq!((vip.addresses.len(), vip.elastic_ips.len()), (1, 1));
    assert!(machine.script().contains("\nclients=10.0.0.0/16\n"));
}

#[tokio::test]
async fn init_considers_all_security_groups() {
    let machine = Machine::new().with_vpcs(&["vpc-1"], "abc", "0.0.0.0/0");
    machine.set_answer("neighbours", &json!([]));
    let all = || vec![rule("-1", 0, 0, "0.0.0.0/0")];
    let web = || vec![rule("tcp", 80, 443, "0.0.0.0/0")];
    let tunnel = || rule("udp", 7400, 7400, "sg-1");
    let halves = ["10.0.0.0/17", "10.0.128.0/17"].map(|half| rule("6", 1024, 65535, half));
    // Each case has the inbound rules, the outbound rules and the extra outbound rules in zone a. Then come the
    // expected results: whether clients are tracked, whether forwarding is allowed, and words of the last warning.
    let cases = [
        (web(), all(), vec![], false, true, ""),
        (web(), vec![rule("tcp", 0, 65535, "0.0.0.0/0"), tunnel()], vec![], false, true, ""),
        (vec![], all(), vec![], true, true, "az-a, az-b, az-c track"),
        (vec![rule("tcp", 80, 80, "0.0.0.0/0")], all(), vec![], true, true, "may hang"),
        (
            vec![rule("udp", 80, 443, "0.0.0.0/0"), rule("tcp", 80, 443, "::/0")],
            all(),
            vec![],
            true,
            true,
            "may hang",
        ),
        (web(), [&halves[..], &[tunnel()]].concat(), all(), true, true, "of az-b, az-c track"),
        (
            web(),
            vec![halves[0].clone(), tunnel()],
            all(),
            true,
            false,
            "from az-b, az-c: add an outbound rule for TCP",
        ),
        (
            web(),
            vec![rule("tcp", 443, 443, "0.0.0.0/0"), tunnel()],
            vec![],
            true,
            false,
            "65535 to 10.0.0.0/16",
        ),
        (web(), vec![rule("tcp", 0, 65535, "0.0.0.0/0")], all(), false, false, "az-b, az-c cannot forward"),
    ];
    for (inbound, outbound, outbound_in_a, is_tracked, is_allowed, words) in cases {
        machine.set_rules(&inbound, &outbound, &outbound_in_a);
        let (code, page) = machine.init(&[&HOSTS, &["--port", "80", "--port", "443"]]).await;
        let review = &page["security_groups"];
        assert!(
            code == 0 && review["tracks_clients"] == is_tracked && review["allows_forwarding"] == is_allowed,
            "{words}: {page}"
        );
        let last = warnings_about_aws(&page).pop().unwrap_or_default();
        assert!(last.contains(words) && last.is_empty() == words.is_empty(), "{words}: {page}");
        assert_eq!(review["offer"].is_object(), is_tracked, "{page}");
        assert!(machine.script().contains("\nclients=10.0.0.0/16\n"));
    }
}

#[tokio::test]
async fn the_offer_covers_both_ip_versions() {
    let machine = Machine::new().with_vpcs(&["vpc-1"], "abd", "0.0.0.0/0");
    machine.set_rules(&[], &[rule("-1", 0, 0, "0.0.0.0/0")], &[]);
    let (_, page) = machine.init(&[&HOSTS, &["--port=80", "--vip=192.168.77.10", "--vip=fd00:77::10"]]).await;
    let offer = &page["security_groups"]["offer"];
    let commands = json!([
        "vipctl init --dir edge --untracked",
        "aws ec2 authorize-security-group-egress --region eu-west-1 --group-id sg-1 --ip-permissions \
         'IpProtocol=-1,Ipv6Ranges=[{CidrIpv6=::/0}]'",
    ]);
    assert_eq!(offer["commands"], commands, "{page}");
}

#[tokio::test]
async fn a_public_neighbour_prevents_the_offer() {
    let machine = Machine::new().with_vpcs(&["vpc-1"], "abc", "0.0.0.0/0");
    machine.set_rules(&[], &[rule("-1", 0, 0, "0.0.0.0/0")], &[]);
    let neighbour = |id, address| json!({"NetworkInterfaceId": id, "PrivateIpAddress": "10.0.1.99", "AvailabilityZone": "eu-west-1a", "VpcId": "vpc-1", "PrivateIpAddresses": [address]});
    let public = json!({"Association": {"PublicIp": "198.51.100.9"}});
    machine.set_answer("neighbours", &json!([neighbour("eni-0d", public), neighbour("eni-0e", json!({}))]));
    let (_, page) = machine.init(&[&HOSTS, &["--port=80"]]).await;
    assert!(page["security_groups"]["offer"].is_null(), "{page}");
    let warning = "ending the tracking would let the internet in: eni-0d has a public address";
    assert!(page["warnings"].as_array().unwrap().contains(&json!(warning)), "{page}");
}

#[tokio::test]
async fn init_promises_nothing_about_unread_rules() {
    let machine = Machine::new().with_vpcs(&["vpc-1"], "abc", "0.0.0.0/0");
    let (_, page) = machine.init(&[&HOSTS]).await;
    assert!(page["security_groups"]["tracks_clients"].is_null(), "no port is known: {page}");
    std::fs::remove_file(machine.0.path().join("describe-security-groups")).unwrap();
    for (option, why) in [("--port=80", "describe-security-groups failed"), ("--offline", "--offline")] {
        let (code, page) = machine.init(&[&["--port=80", option]]).await;
        let (review, warning) = (&page["security_groups"], page["warnings"][0].to_string());
        assert!(
            code == 0 && review["tracks_clients"].is_null() && review["allows_forwarding"].is_null(),
            "{page}"
        );
        assert!(warning.contains(why) && warning.contains("probably track"), "{page}");
    }
    let (_, renewal) = machine.init(&[]).await;
    assert!(renewal["security_groups"].is_null() && warnings_about_aws(&renewal).is_empty(), "{renewal}");
}

#[tokio::test]
async fn a_shared_vpcs_policy_names_both_accounts() {
    let machine = Machine::new().with_vpcs(&["vpc-1"], "abc", "0.0.0.0/0");
    machine.set_answer(
        "describe-addresses",
        &json!([{"AllocationId": "eipalloc-01", "PublicIp": "203.0.113.10"}]),
    );
    for arguments in [&[&HOSTS[..], &["--vip=192.168.77.10", "--elastic-ip=eipalloc-01"]][..], &[]] {
        assert_eq!(machine.init(arguments).await.0, 0);
        for (account, kind) in [
            (TABLE_ACCOUNT, "route-table"),
            (HOST_ACCOUNT, "elastic-ip"),
            (HOST_ACCOUNT, "network-interface"),
        ] {
            assert!(machine.script().contains(&format!(":{account}:{kind}/")), "{}", machine.script());
        }
    }
}
