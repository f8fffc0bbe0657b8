//! Checks the lab's EC2 against the published model of EC2's API. The model comes with moto, which
//! `./cluster/setup.sh moto` installs.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use vip_lab::clock::boot_ns;
use vip_lab::ec2::api::ACTIONS;
use vip_lab::ec2::calls::Calls;
use vip_lab::ec2::http::Ec2;
use vip_lab::ec2::state::State;
use vip_lab::ec2::state::netlink::Fib;
use vip_lab::serve;
use vip_lab::spec::Spec;
use vipd_testkit::tool::tool;

/// One example of each call that vipd or an operator makes. `MaxResults=5` forces a second page.
const REQUESTS: &[&str] = &[
    "Action=DescribeRouteTables&MaxResults=5",
    "Action=DescribeRouteTables&Filter.1.Name=vpc-id&Filter.1.Value.1=vpc-0lab",
    "Action=DescribeNetworkInterfaces&NetworkInterfaceId.1=eni-0a",
    "Action=DescribeVpcs",
    "Action=DescribeSubnets",
    "Action=DescribeSubnets&MaxResults=5",
    "Action=ReplaceRoute&RouteTableId=rtb-0a&DestinationCidrBlock=192.168.77.10/32&NetworkInterfaceId=eni-0b",
    "Action=DeleteRoute&RouteTableId=rtb-0a&DestinationCidrBlock=192.168.77.10/32",
    "Action=CreateRoute&RouteTableId=rtb-0a&DestinationCidrBlock=192.168.77.10/32&NetworkInterfaceId=eni-0b",
    "Action=CreateRoute&RouteTableId=rtb-0a&DestinationIpv6CidrBlock=fd00:77::10/128&NetworkInterfaceId=eni-0b",
    "Action=ModifyNetworkInterfaceAttribute&NetworkInterfaceId=eni-0a&SourceDestCheck.Value=false",
    "Action=AssociateAddress&AllocationId=eipalloc-01&NetworkInterfaceId=eni-0a&PrivateIpAddress=10.0.1.11&AllowReassociation=true",
    "Action=AssociateAddress&AllocationId=eipalloc-02&InstanceId=i-0b",
    "Action=DescribeAddresses",
    "Action=DescribeNetworkInterfaces",
    "Action=DisassociateAddress&AssociationId=eipassoc-00000001",
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: it needs moto"]
async fn the_api_matches_the_published_model() {
    let mut spec = Spec::new("vip", Path::new("/run/x"), 3, 12).unwrap();
    spec.add_zone_clients();
    spec.set_elastic_ips(2).unwrap();
    let mut state = State::new(spec, Fib::Absent, boot_ns()).await.unwrap();
    state.propagate("rtb-0b", "192.168.77.10/32", Some("vgw-0a1b".into())).unwrap();
    state.propagate("rtb-0c", "192.168.77.10/32", Some("eni-0c".into())).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}/", listener.local_addr().unwrap());
    let router = Ec2::new(state, Calls::new(None).unwrap()).router();
    tokio::spawn(serve::http(listener, serve::Options::default(), router));

    let actions: BTreeMap<_, _> = ACTIONS.into_iter().collect();
    let given = serde_json::json!({"endpoint": endpoint, "actions": actions, "requests": REQUESTS});
    let checked = tokio::task::spawn_blocking(move || {
        let mut command = Command::new(tool("moto-python"));
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/model.py"));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(given.to_string().as_bytes()).unwrap();
        child.wait_with_output().unwrap()
    });
    let output = checked.await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}
