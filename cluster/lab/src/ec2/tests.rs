//! Tests the EC2 endpoint over a loopback socket, without a router.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::calls::{Call, Calls};
use super::faults::{Because, Effect, Garbage, Rule};
use super::http::Ec2;
use super::state::State;
use super::state::netlink::Fib;
use crate::clock::boot_ns;
use crate::serve;
use crate::spec::Spec;

const VIP: &str = "DestinationCidrBlock=192.168.77.10%2F32";

async fn endpoint() -> (Arc<Ec2>, SocketAddr) {
    endpoint_with(3).await
}

async fn endpoint_with(tables: usize) -> (Arc<Ec2>, SocketAddr) {
    let spec = Spec::new("vip", Path::new("/run/x"), 3, tables).unwrap();
    let state = State::new(spec, Fib::Absent, boot_ns()).await.unwrap();
    let ec2 = Ec2::new(state, Calls::new(None).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(serve::http(listener, serve::Options::default(), ec2.clone().router()));
    (ec2, address)
}

/// Returns status and body, or `None` if nothing arrives within 300 ms.
async fn post(address: SocketAddr, form: &str) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let length = form.len();
    let head = format!(
        "POST / HTTP/1.1\r\nHost: ec2\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{form}"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    timeout(Duration::from_millis(300), stream.read_to_end(&mut answer)).await.ok()?.unwrap();
    let answer = String::from_utf8_lossy_owned(answer);
    let status = answer.split(' ').nth(1).unwrap().parse().unwrap();
    Some((status, answer.split_once("\r\n\r\n").unwrap().1.into()))
}

fn replace_route(table: &str, eni: &str) -> String {
    format!("Action=ReplaceRoute&Version=2016-11-15&RouteTableId={table}&{VIP}&NetworkInterfaceId={eni}")
}

async fn target(ec2: &Ec2) -> String {
    ec2.state.lock().await.entries(u64::MAX)[0].target.clone()
}

async fn last(ec2: &Ec2) -> Call {
    ec2.calls.lock().await.since(0).last().unwrap().clone()
}

#[tokio::test]
async fn refusals_use_ec2s_error_codes() {
    let (_, at) = endpoint().await;
    let cases = [
        (replace_route("rtb-zz", "eni-0b"), 400, "InvalidRouteTableID.NotFound"),
        (replace_route("rtb-0a", "eni-zz"), 400, "InvalidNetworkInterfaceID.NotFound"),
        (replace_route("rtb-0a", "eni-0b").replace("77.10", "77.11"), 400, "InvalidParameterValue"),
        (replace_route("rtb-0a", "eni-0b").replace("%2F32", "%2F99"), 400, "InvalidParameterValue"),
        (replace_route("rtb-0a", "eni-0b").replace("Replace", "Create"), 400, "RouteAlreadyExists"),
        (replace_route("rtb-0a", "eni-0b") + "&DryRun=true", 412, "DryRunOperation"),
        (replace_route("rtb-zz", "eni-0b") + "&DryRun=true", 400, "InvalidRouteTableID.NotFound"),
        (format!("Action=ReplaceRoute&{VIP}&NetworkInterfaceId=eni-0b"), 400, "MissingParameter"),
        (
            format!("Action=DeleteRoute&RouteTableId=rtb-0a&{}", VIP.replace("77.10", "77.11")),
            400,
            "InvalidRoute.NotFound",
        ),
        ("Action=DeleteVpc&VpcId=vpc-0lab".into(), 400, "InvalidAction"),
        (replace_route("rtb-0a", "eni-0b") + "&Force=true", 400, "UnknownParameter"),
        ("Action=DescribeRouteTables&MaxResults=4".into(), 400, "InvalidParameterValue"),
        ("Action=DescribeRouteTables&NextToken=x".into(), 400, "InvalidParameterValue"),
        (
            "Action=DescribeRouteTables&MaxResults=5&RouteTableId.1=rtb-0a".into(),
            400,
            "InvalidParameterCombination",
        ),
        ("Action=DescribeRouteTables&RouteTableId.1=rtb-zz".into(), 400, "InvalidRouteTableID.NotFound"),
        (
            "Action=DescribeRouteTables&Filter.1.Name=nonsense&Filter.1.Value.1=x".into(),
            400,
            "InvalidParameterValue",
        ),
        ("Version=2016-11-15".into(), 400, "MissingAction"),
    ];
    for (form, status, code) in cases {
        let (got, body) = post(at, &form).await.unwrap();
        assert_eq!((got, body.contains(&format!("<Code>{code}</Code>"))), (status, true), "{form}: {body}");
    }
}

#[tokio::test]
async fn reads_show_earlier_changes() {
    let (ec2, at) = endpoint().await;
    let (status, body) = post(at, &replace_route("rtb-0a", "eni-0b")).await.unwrap();
    assert!(
        status == 200
            && body.contains("<ReplaceRouteResponse xmlns=\"http://ec2.amazonaws.com/doc/2016-11-15/\">"),
        "{body}"
    );
    let (_, body) = post(at, "Action=DescribeRouteTables&RouteTableId.1=rtb-0a").await.unwrap();
    assert_eq!(body.matches("<routeTableId>rtb-0a</routeTableId><vpcId>").count(), 1);
    assert!(
        body.contains(
            "<destinationCidrBlock>192.168.77.10/32</destinationCidrBlock><instanceId>i-0b</instanceId>"
        ),
        "{body}"
    );
    let ask = "Action=DescribeRouteTables&Filter.1.Name=tag%3Avipd%3Acluster&Filter.1.Value.1=";
    assert_eq!(post(at, &format!("{ask}edge")).await.unwrap().1.matches("<propagatingVgwSet>").count(), 3);
    assert_eq!(post(at, &format!("{ask}other")).await.unwrap().1.matches("<propagatingVgwSet>").count(), 0);
    ec2.state.lock().await.tag("rtb-0b", "vipd:own", Some("yes".into())).unwrap();
    let ask = "Action=DescribeRouteTables&Filter.1.Name=tag%3Avipd%3Aown&Filter.1.Value.1=yes";
    let (_, body) = post(at, ask).await.unwrap();
    assert_eq!(body.matches("<propagatingVgwSet>").count(), 1);
    assert!(
        body.contains("<item><key>vipd:own</key><value>yes</value></item>") && body.contains("rtb-0b"),
        "{body}"
    );
    ec2.state.lock().await.tag("rtb-0b", "vipd:own", None).unwrap();
    assert!(!post(at, ask).await.unwrap().1.contains("rtb-0b"));
    assert!(ec2.state.lock().await.tag("rtb-0b", "vipd:own", None).is_err(), "it has none");
    let create = "Action=CreateRoute&RouteTableId=rtb-0c&DestinationIpv6CidrBlock=fd00%3A77%3A%3A10%2F128&NetworkInterfaceId=eni-0c";
    assert_eq!(post(at, create).await.unwrap().0, 200);
    let (_, body) = post(at, "Action=DescribeRouteTables&RouteTableId.1=rtb-0c").await.unwrap();
    assert!(body.contains("<destinationIpv6CidrBlock>fd00:77::10/128</destinationIpv6CidrBlock>"), "{body}");
    ec2.state.lock().await.set_gone("eni-0b", true).await.unwrap();
    let (_, body) = post(at, "Action=DescribeRouteTables&RouteTableId.1=rtb-0a").await.unwrap();
    assert!(
        body.contains("<networkInterfaceId>eni-0b</networkInterfaceId><state>blackhole</state>"),
        "{body}"
    );
}

#[tokio::test]
async fn tables_come_in_pages() {
    let (_, at) = endpoint_with(12).await;
    let (mut token, mut sizes) = (String::new(), Vec::new());
    loop {
        let ask = format!("Action=DescribeRouteTables&MaxResults=5&NextToken={token}");
        let (_, body) = post(at, &ask).await.unwrap();
        sizes.push(body.matches("<propagatingVgwSet>").count());
        let Some((_, rest)) = body.split_once("<nextToken>") else { break };
        token = rest.split('<').next().unwrap().into();
    }
    assert_eq!(sizes, [5, 5, 2]);
}

/// CreateRoute succeeds instead, and the table then shows both routes.
#[tokio::test]
async fn a_propagated_route_cannot_be_replaced() {
    let (ec2, at) = endpoint().await;
    let vip = "192.168.77.10/32";
    let delete = format!("Action=DeleteRoute&RouteTableId=rtb-0a&{VIP}");
    assert_eq!(post(at, &delete).await.unwrap().0, 200);
    ec2.state.lock().await.propagate("rtb-0a", vip, Some("vgw-0a1b".into())).unwrap();
    let (status, body) = post(at, &replace_route("rtb-0a", "eni-0b")).await.unwrap();
    assert!(status == 400 && body.contains("Use CreateRoute instead"), "{body}");
    assert_eq!(
        post(at, &replace_route("rtb-0a", "eni-0b").replace("Replace", "Create")).await.unwrap().0,
        200
    );
    let (_, body) = post(at, "Action=DescribeRouteTables&RouteTableId.1=rtb-0a").await.unwrap();
    assert_eq!(body.matches(&format!("<destinationCidrBlock>{vip}")).count(), 2);
    assert!(
        body.contains(
            "<gatewayId>vgw-0a1b</gatewayId><state>active</state><origin>EnableVgwRoutePropagation"
        ),
        "{body}"
    );
    assert!(body.contains("<propagatingVgwSet><item><gatewayId>vgw-0a1b"), "{body}");
}

#[tokio::test]
async fn reads_can_lag() {
    let (ec2, at) = endpoint().await;
    post(at, &replace_route("rtb-0a", "eni-0b")).await.unwrap();
    ec2.faults.lock().await.add(Rule::always(Effect::ReadLag { ms: 60_000 })).unwrap();
    let (_, body) = post(at, "Action=DescribeRouteTables&RouteTableId.1=rtb-0a").await.unwrap();
    assert!(body.contains("eni-0a") && !body.contains("eni-0b"), "{body}");
    assert_eq!(target(&ec2).await, "eni-0b");
}

#[tokio::test]
async fn an_unanswered_call_may_take_effect() {
    let (ec2, at) = endpoint().await;
    let once = |effect| Rule { times: Some(1), ..Rule::always(effect) };
    ec2.faults.lock().await.add(once(Effect::Lost)).unwrap();
    assert_eq!(post(at, &replace_route("rtb-0a", "eni-0b")).await, None);
    assert_eq!(target(&ec2).await, "eni-0b");
    assert_eq!((last(&ec2).await.outcome.as_str(), last(&ec2).await.answered_boot_ns), ("ok", None));
    ec2.faults.lock().await.add(once(Effect::Hang)).unwrap();
    assert_eq!(post(at, &replace_route("rtb-0a", "eni-0c")).await, None);
    assert_eq!((target(&ec2).await.as_str(), last(&ec2).await.outcome.as_str()), ("eni-0b", "hung"));
    // The caller gives up after 300 ms, but the call is still executed.
    ec2.faults.lock().await.add(once(Effect::Late { ms: 400 })).unwrap();
    assert_eq!(post(at, &replace_route("rtb-0a", "eni-0c")).await, None);
    assert_eq!(target(&ec2).await, "eni-0b");
    let late = async {
        while target(&ec2).await != "eni-0c" {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(10), late).await.unwrap();
    let call = last(&ec2).await;
    assert!(call.executed_boot_ns.unwrap() - call.received_boot_ns >= 400_000_000);
}

#[tokio::test]
async fn answers_can_be_refusals_or_garbage() {
    let (ec2, at) = endpoint().await;
    ec2.faults.lock().await.add(Rule::always(Effect::Throttle)).unwrap();
    assert_eq!(post(at, &replace_route("rtb-0a", "eni-0b")).await.unwrap().0, 503);
    ec2.faults.lock().await.clear(Some("throttle"));
    let deny =
        Rule { table: Some("rtb-0b".into()), ..Rule::always(Effect::Deny { because: Because::Endpoint }) };
    ec2.faults.lock().await.add(deny).unwrap();
    let (status, body) = post(at, &replace_route("rtb-0b", "eni-0b")).await.unwrap();
    assert!(
        status == 403 && body.contains("because no VPC endpoint policy allows the ec2:ReplaceRoute"),
        "{body}"
    );
    assert_eq!(post(at, &replace_route("rtb-0a", "eni-0b")).await.unwrap().0, 200);
    ec2.faults.lock().await.clear(None);
    ec2.faults.lock().await.add(Rule::always(Effect::Garbage { what: Garbage::Html })).unwrap();
    let (status, body) = post(at, &replace_route("rtb-0a", "eni-0c")).await.unwrap();
    assert!(status == 200 && body.starts_with("<html>"), "{body}");
    assert_eq!(target(&ec2).await, "eni-0c");
}

#[tokio::test]
async fn a_truncated_body_is_logged() {
    let (ec2, at) = endpoint().await;
    let mut stream = TcpStream::connect(at).await.unwrap();
    stream
        .write_all(b"POST / HTTP/1.1\r\nHost: ec2\r\nContent-Length: 100\r\n\r\nAction=Repl")
        .await
        .unwrap();
    drop(stream);
    let logged = async {
        while ec2.calls.lock().await.since(0).is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(10), logged).await.unwrap();
    assert_eq!(last(&ec2).await.outcome, "incomplete");
}
