//! `vipctl init`, with a stand-in for the AWS CLI.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::os::unix::fs::PermissionsExt as _;

use serde_json::json;
use tempfile::TempDir;
use vipd::bundle::Bundle;

use super::*;

const HOSTS: [&str; 3] = ["10.0.1.10", "10.0.2.10", "10.0.3.10"];
const OFFLINE: [&str; 5] = ["--offline", "--vip", "192.168.77.10", "--route-table", "rtb-0a"];

/// The operator's machine. Its only program is `aws`, once `has_vpcs` was called.
struct Machine(TempDir);

impl Machine {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Each VPC has the hosts in these zones, and a route table with `routed` beside the local route.
    fn has_vpcs(self, vpcs: &[&str], zones: &str, routed: &str) -> Self {
        let interface = |vpc, (host, zone)| json!({"PrivateIpAddress": host, "AvailabilityZone": format!("eu-west-1{zone}"), "VpcId": vpc});
        let interfaces: Value = vpcs
            .iter()
            .flat_map(|vpc| HOSTS.iter().zip(zones.chars()).map(move |host| interface(vpc, host)))
            .collect();
        let routes = json!([{"DestinationCidrBlock": "10.0.0.0/16", "GatewayId": "local"}, {"DestinationCidrBlock": routed}]);
        let table =
            |id, association| json!({"RouteTableId": id, "Routes": routes, "Associations": [association]});
        let tables =
            json!([table("rtb-0a", json!({"Main": true})), table("rtb-0b", json!({"GatewayId": "igw-1"}))]);
        let script =
            format!("#!/bin/sh\ncase $2 in *-tables) echo '{tables}' ;; *) echo '{interfaces}' ;; esac\n");
        // This process must not have the file open while another test forks, or it could not be executed.
        let mut write = std::process::Command::new("sh");
        write.args(["-c", "printf %s \"$0\" >aws && chmod +x aws", &script]).current_dir(self.0.path());
        assert!(write.status().unwrap().success());
        self
    }

    async fn init(&self, arguments: &[&[&str]]) -> (i32, Value) {
        let mut init = command(&[], &[&["-o", "json", "init"], &arguments.concat()[..]].concat());
        let output = init.env("PATH", self.0.path()).current_dir(self.0.path()).output().await.unwrap();
        (code(output.status), json(&output))
    }

    async fn refusal(&self, arguments: &[&[&str]]) -> String {
        let (code, page) = self.init(arguments).await;
        assert!(code != 0 && !self.0.path().join("edge").exists(), "{page}");
        page["error"].to_string()
    }

    fn bundle(&self, member: &str) -> Bundle {
        let path = self.0.path().join(format!("edge/{member}.bundle"));
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        Bundle::read(&std::fs::read(path).unwrap()).unwrap()
    }
}

#[tokio::test]
async fn init_says_what_is_missing_and_writes_nothing() {
    let machine = Machine::new();
    assert!(machine.refusal(&[&HOSTS[..2], &OFFLINE]).await.contains("--witness"));
    assert!(machine.refusal(&[&HOSTS]).await.contains("--offline"));
    assert!(machine.refusal(&[&HOSTS, &OFFLINE[..3]]).await.contains("--route-table"));
    assert!(machine.refusal(&[&HOSTS, &OFFLINE, &["--port", "80"]]).await.contains("--clients"));
    assert!(machine.refusal(&[&HOSTS, &HOSTS[..1], &OFFLINE]).await.contains("vipd would refuse"));
    assert!(machine.refusal(&[&["lb.example.com"]]).await.contains("private IPv4 address"));
    let machine = machine.has_vpcs(&["vpc-1", "vpc-2"], "abc", "0.0.0.0/0");
    assert!(machine.refusal(&[&HOSTS]).await.contains("--vpc"));
    let machine = machine.has_vpcs(&["vpc-1"], "abc", "0.0.0.0/0");
    assert!(machine.refusal(&[&HOSTS, &["--vip", "10.0.7.7"]]).await.contains("inside the VPC"));
    assert!(machine.refusal(&[&HOSTS, &["10.0.4.10"]]).await.contains("10.0.4.10"));
}

#[tokio::test]
async fn init_proposes_a_free_vip_and_warns_of_a_zone_with_the_majority() {
    let machine = Machine::new().has_vpcs(&["vpc-1"], "aab", "192.168.0.0/16");
    let (_, page) = machine.init(&[&HOSTS, &["--port", "443"]]).await;
    let group = &page["group"];
    assert_eq!(
        (&group["vips"], &group["route_tables"]),
        (&json!(["172.29.77.10/32"]), &json!(["rtb-0a"])),
        "{page}"
    );
    assert_eq!(page["warnings"], json!(["the loss of eu-west-1a would leave the group without a majority"]));
    assert_eq!(machine.bundle("az-a-2").group.hosts[1].address.to_string(), HOSTS[1]);
}

#[tokio::test]
async fn another_run_renews_the_certificates_or_adds_a_member() {
    let machine = Machine::new();
    assert_eq!(machine.init(&[&HOSTS[..2], &["--witness", HOSTS[2]], &OFFLINE]).await.0, 0);
    let first = machine.bundle("host-1");
    let ca_key = std::fs::read_to_string(machine.0.path().join("edge/ca.key")).unwrap();
    assert!(!first.write().unwrap().contains(ca_key.lines().nth(2).unwrap()));

    let (_, page) = machine.init(&[]).await;
    assert_eq!(page["next"][0], "ssh 10.0.1.10 sudo vipctl install --replace - < edge/host-1.bundle");
    let renewed = machine.bundle("host-1");
    assert!(renewed.key != first.key && (&renewed.ca, &renewed.group) == (&first.ca, &first.group));

    let (_, page) = machine.init(&[&["lb-4=10.0.4.10", "--offline"]]).await;
    assert_eq!(page["next"][2], "ssh 10.0.1.10 sudo vipctl member add lb-4 --peer 10.0.4.10:7400");
    assert_eq!(machine.bundle("lb-4").group.hosts.len(), 4);
    assert_eq!(std::fs::read_dir(machine.0.path().join("edge/issued")).unwrap().count(), 3 + 3 + 4);
    let (_, page) = machine.init(&[&["--operators", "10.0.9.0/24"]]).await;
    assert_eq!(page["next"][1], "ssh 10.0.1.10 sudo vipctl install --replace-all - < edge/host-1.bundle");
    assert_eq!(page["next"][2], "ssh 10.0.1.10 sudo vipctl in-service --all --wait 2m");
    assert_eq!(machine.init(&[&["lb-4=10.0.5.10", "--offline"]]).await.0, 4);
    assert_eq!(machine.init(&[&["--cluster", "other", "--dir", "edge"]]).await.0, 4);
}

#[tokio::test]
async fn a_group_that_was_installed_by_hand_only_gets_new_certificates() {
    let machine = Machine::new().has_vpcs(&["vpc-1"], "abc", "0.0.0.0/0");
    let dir = machine.0.path().join("pki").display().to_string();
    assert!(vipctl(&[], &["certs", "init", "--cluster", "old", "--dir", &dir]).await.status.success());
    assert!(machine.refusal(&[&HOSTS, &["--dir", "pki"]]).await.contains("--route-table"));
    let (_, page) = machine.init(&[&HOSTS, &["--dir", "pki"], &OFFLINE[1..]]).await;
    assert_eq!(page["next"][0], "ssh 10.0.1.10 sudo vipctl install --replace - < pki/az-a.bundle");
    assert_eq!(page["group"]["cluster"], "old");
}
