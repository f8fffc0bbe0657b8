//! `vipctl init --untracked`.

use serde_json::{Value, json};

use super::{HOSTS, Machine, OFFLINE, rule};

pub(super) const UNTRACKED: [&str; 2] = ["--port=80", "--untracked"];

/// Returns a machine with a VPC whose security groups track connections, and in which no host has a public address.
pub(super) fn private_vpc() -> Machine {
    let machine = Machine::new().with_vpcs(&["vpc-1"], "abd", "0.0.0.0/0");
    machine.set_rules(&[], &[rule("-1", 0, 0, "0.0.0.0/0"), rule("-1", 0, 0, "::/0")], &[]);
    machine.set_answer("describe-subnets", &json!([subnet("MapPublicIpOnLaunch", false)]));
    machine.set_answer(
        "describe-addresses",
        &json!([{"AllocationId": "eipalloc-01", "PublicIp": "203.0.113.10"}]),
    );
    machine
}

fn subnet(attribute: &str, value: bool) -> Value {
    json!({"SubnetId": "subnet-a", "AvailabilityZone": "eu-west-1a", attribute: value})
}

pub(super) fn add_neighbour(machine: &Machine, attribute: &str, value: &Value) {
    let neighbour = json!({"NetworkInterfaceId": "eni-0f", "PrivateIpAddress": "10.0.1.99",
        "AvailabilityZone": "eu-west-1a", "VpcId": "vpc-1", attribute: value});
    machine.set_answer("neighbours", &json!([neighbour]));
}

fn add_public_neighbour(machine: &Machine) {
    add_neighbour(machine, "PrivateIpAddresses", &json!([{"Association": {"PublicIp": "198.51.100.9"}}]));
}

/// `apply` runs `aws.sh` whenever this line has changed.
fn needs_id(machine: &Machine) -> String {
    machine.script().lines().find(|line| line.starts_with("needs_id=")).unwrap().to_owned()
}

fn delete_the_key(machine: &Machine) {
    let path = machine.0.path().join("edge/group.toml");
    let text = std::fs::read_to_string(&path).unwrap();
    assert!(text.contains("untracked = true\n"), "{text}");
    std::fs::write(path, text.replace("untracked = true\n", "")).unwrap();
}

#[tokio::test]
async fn untracked_is_offered_but_not_default() {
    let machine = private_vpc();
    let (_, page) = machine.init(&[&HOSTS, &["--port=80"]]).await;
    assert_eq!(page["security_groups"]["offer"]["commands"], json!(["vipctl init --dir edge --untracked"]));
    assert!(page["haproxy_filter"].is_null() && machine.script().contains("\nuntracked=''\n"), "{page}");

    let tracked = needs_id(&machine);
    let (code, page) = machine.init(&[&["--untracked"]]).await;
    assert_ne!(needs_id(&machine), tracked);
    assert!(code == 0 && page["security_groups"]["tracks_clients"] == false, "{page}");
    assert!(machine.script().contains("\nclients=10.0.0.0/16\nuntracked=0.0.0.0/0\n"));
}

#[tokio::test]
async fn a_neighbour_needs_no_ipv4_address() {
    let machine = private_vpc();
    let neighbour = json!({"NetworkInterfaceId": "eni-0f", "AvailabilityZone": "eu-west-1a", "VpcId": "vpc-1",
        "Ipv6Addresses": [{"Ipv6Address": "2001:db8::9"}]});
    machine.set_answer("neighbours", &json!([neighbour]));
    let (code, page) = machine.init(&[&HOSTS, &UNTRACKED]).await;
    assert!(code == 0 && page["security_groups"]["tracks_clients"] == false, "{page}");
}

#[tokio::test]
async fn a_public_address_is_refused() {
    let public_member = Machine::new().with_vpcs(&["vpc-1"], "abc", "0.0.0.0/0");
    assert!(public_member.refusal(&[&HOSTS, &UNTRACKED]).await.contains("az-c has a public address"));

    let machine = private_vpc();
    let refusal =
        machine.refusal(&[&HOSTS, &UNTRACKED, &["--vip=192.168.77.10", "--elastic-ip=eipalloc-01"]]).await;
    assert!(refusal.contains("the members get Elastic IPs"), "{refusal}");

    machine.set_answer("describe-subnets", &json!([subnet("MapPublicIpOnLaunch", true)]));
    let refusal = machine.refusal(&[&HOSTS, &UNTRACKED]).await;
    assert!(refusal.contains("az-a would get a public address from subnet-a"), "{refusal}");

    add_public_neighbour(&machine);
    assert!(machine.refusal(&[&HOSTS, &UNTRACKED]).await.contains("eni-0f has a public address"));
    add_neighbour(&machine, "Association", &json!({"PublicIp": "198.51.100.9"}));
    assert!(machine.refusal(&[&HOSTS, &UNTRACKED]).await.contains("eni-0f has a public address"));
}

#[tokio::test]
async fn witness_security_groups_are_checked_too() {
    let machine = private_vpc();
    let script = machine.0.path().join("aws");
    let own_group =
        |text: String| text.replace(r#"{"GroupId":"sg-1"},{"GroupId":"sg-d"}"#, r#"{"GroupId":"sg-d"}"#);
    machine.write_aws(&own_group(std::fs::read_to_string(script).unwrap()));
    machine.init(&[&HOSTS[..2], &["--witness", HOSTS[2]], &UNTRACKED]).await;
    let calls = std::fs::read_to_string(machine.0.path().join("calls")).unwrap();
    assert!(calls.contains("NetworkInterfaces --filters Name=group-id,Values=sg-1,sg-d"), "{calls}");
}

#[tokio::test]
async fn ipv6_addresses_matter_only_for_ipv6_vips() {
    let machine = private_vpc();
    let ipv6: [&[&str]; 3] = [&HOSTS, &UNTRACKED, &["--vip=fd00:77::10", "--clients=2001:db8::/56"]];
    machine.set_answer("describe-subnets", &json!([subnet("AssignIpv6AddressOnCreation", true)]));
    assert!(machine.refusal(&ipv6).await.contains("az-a would get an IPv6 address from subnet-a"));
    add_neighbour(&machine, "Ipv6Addresses", &json!([{"Ipv6Address": "2001:db8::9"}]));
    assert!(machine.refusal(&ipv6).await.contains("eni-0f has an IPv6 address"));
    assert_eq!(machine.init(&[&HOSTS, &UNTRACKED]).await.0, 0);
}

#[tokio::test]
async fn untracked_is_refused_without_the_check() {
    let machine = private_vpc();
    let refusal = machine.refusal(&[&HOSTS, &UNTRACKED, &OFFLINE, &["--clients=10.0.0.0/16"]]).await;
    assert!(refusal.contains("EC2 was not read: --offline"), "{refusal}");
    assert!(machine.refusal(&[&HOSTS, &["--untracked"]]).await.contains("no VIP or no port"));
    std::fs::remove_file(machine.0.path().join("describe-subnets")).unwrap();
    assert!(machine.refusal(&[&HOSTS, &UNTRACKED]).await.contains("describe-subnets failed"));
}

#[tokio::test]
async fn every_later_run_checks_again() {
    let machine = private_vpc();
    assert_eq!(machine.init(&[&HOSTS, &UNTRACKED]).await.0, 0);
    add_public_neighbour(&machine);
    let (code, page) = machine.init(&[]).await;
    assert!(code == 4 && page.to_string().contains("delete untracked from edge/group.toml"), "{page}");

    let untracked = needs_id(&machine);
    delete_the_key(&machine);
    let (code, page) = machine.init(&[]).await;
    assert!(code == 0 && needs_id(&machine) != untracked, "{page}");
}

/// `aws.sh` has to remove the untracked rule before the hosts get an Elastic IP.
#[tokio::test]
async fn the_rule_goes_before_an_elastic_ip() {
    let machine = private_vpc();
    let elastic_ip: [&[&str]; 1] = [&["--elastic-ip=eipalloc-01"]];
    assert_eq!(machine.init(&[&HOSTS, &UNTRACKED]).await.0, 0);
    assert_eq!(machine.init(&elastic_ip).await.0, 4);

    delete_the_key(&machine);
    let (code, page) = machine.init_without_steps(&elastic_ip).await;
    assert!(
        code == 0 && !machine.read("edge/aws.added").contains(&needs_id(&machine)["needs_id=".len()..]),
        "{page}"
    );
    assert!(machine.script().contains("\nuntracked=''\n"));
}

#[tokio::test]
async fn a_managed_neighbour_is_seen_and_an_older_cli_still_works() {
    let option = "--include-managed-resources";
    for answer in [
        format!("case $* in *{option}*) ;; *) echo []; exit ;; esac"),
        format!("case $* in *{option}*) echo 'Unknown options: {option}' >&2; exit 252 ;; esac"),
    ] {
        let machine = private_vpc();
        add_public_neighbour(&machine);
        std::fs::write(
            machine.0.path().join("neighbours"),
            format!("{answer}\n{}", machine.read("neighbours")),
        )
        .unwrap();
        assert!(
            machine.refusal(&[&HOSTS, &UNTRACKED]).await.contains("eni-0f has a public address"),
            "{answer}"
        );
    }
}
