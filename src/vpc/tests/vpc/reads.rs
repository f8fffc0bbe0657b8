//! Reading routes, interfaces and Elastic IPs; warm connections; and the headers that every request carries.

use std::assert_matches;
use std::sync::Mutex;

use tokio::sync::Barrier;
use vipd_cloud_traits::inspect::CloudInspector as _;
use vipd_cloud_traits::inspect::EniAttributes;
use vipd_config::SourceDestCheck;
use vipd_model::{EniId, ObservedRoute};
use vipd_vpc::CloudError;
use vipd_vpc::ec2::Ec2RequestMetrics;
use vipd_vpc::own_interface::ineligible;

use super::fake_http::{Asked, Reply, status, xml};
use super::*;

#[tokio::test]
async fn every_request_carries_its_term_and_claim() {
    let fake = Fake::start(|asked: &Asked| {
        let action = asked.field("Action");
        xml(format!("<{action}Response><return>true</return></{action}Response>"))
    })
    .await;
    let ec2 = ec2(&fake);
    try_swap(&ec2).await;
    ec2.read_routes(&[], STAMP).await.unwrap();
    ec2.warm(1, STAMP).await.unwrap();
    // A success response to a DryRun means that the endpoint has executed the call.
    let ignored = CloudError::DryRunIgnored { action: "ReplaceRoute" };
    assert_eq!(ec2.dry_run(swap(), STAMP).await, Err(ignored));
    ec2.fix_source_dest_check(&"eni-0a".parse().unwrap(), STAMP).await.unwrap();
    let _ = ec2.eni_facts(&"eni-0a".parse().unwrap(), STAMP).await;
    let asked = fake.asked();
    assert_eq!(asked.len(), 6);
    let tail = format!(" vipd/{} (cluster=edge; member=az-a; term=7; epoch=93)", env!("CARGO_PKG_VERSION"));
    for asked in asked {
        for header in ["user-agent", "x-amz-user-agent"] {
            let agent = asked.header(header);
            assert!(agent.starts_with("aws-sdk-rust/"), "{header}: {agent}");
            assert!(agent.ends_with(&tail), "{header}: {agent}");
            assert_eq!(agent.matches("vipd/").count(), 1, "{header}: {agent}");
        }
    }
}

pub fn table(id: &str, routes: &str) -> String {
    format!(
        "<item><routeTableId>{id}</routeTableId><vpcId>vpc-1</vpcId><routeSet><item>\
         <destinationCidrBlock>10.0.0.0/16</destinationCidrBlock><gatewayId>local</gatewayId>\
         <state>active</state></item>{routes}</routeSet></item>"
    )
}

pub fn route(field: &str, cidr: &str, target: &str, state: &str) -> String {
    format!("<item><{field}>{cidr}</{field}>{target}<state>{state}</state></item>")
}

pub fn tables(tables: &[String], next: &str) -> Reply {
    let tables = tables.concat();
    xml(format!(
        "<DescribeRouteTablesResponse xmlns=\"http://ec2.amazonaws.com/doc/2016-11-15/\">\
         <requestId>r</requestId><routeTableSet>{tables}</routeTableSet>{next}\
         </DescribeRouteTablesResponse>"
    ))
}

#[tokio::test]
async fn a_read_finds_listed_and_tagged_tables() {
    let v4 = "destinationCidrBlock";
    let v6 = "destinationIpv6CidrBlock";
    let ours = "<networkInterfaceId>eni-0a</networkInterfaceId>";
    let theirs = "<networkInterfaceId>eni-0b</networkInterfaceId>";
    let fake = Fake::start(move |asked: &Asked| {
        let zeta = table(
            "rtb-0z",
            &[
                route(v4, "192.168.77.10/32", ours, "active"),
                // The same address, spelled in full.
                route(v6, "fd00:77:0:0:0:0:0:10/128", theirs, "blackhole"),
                route(v4, "192.168.77.11/32", theirs, "active"),
            ]
            .concat(),
        );
        if asked.field("Filter.1.Name") == "route-table-id" {
            assert_eq!(asked.field("Filter.1.Value.1"), "rtb-0z");
            assert_eq!(asked.field("Filter.1.Value.2"), "rtb-0gone");
            return tables(&[zeta], "");
        }
        assert_eq!(asked.field("Filter.1.Name"), "tag:vipd:cluster");
        assert_eq!(asked.field("Filter.1.Value.1"), r"edge\*");
        let gateway = "<gatewayId>igw-1</gatewayId>";
        let alpha = table("rtb-0a", &route(v4, "192.168.77.10/32", gateway, "active"));
        match asked.field("NextToken") {
            "" => tables(&[zeta, table("rtb-0b", "")], "<nextToken>more</nextToken>"),
            "more" => tables(&[alpha], ""),
            other => panic!("{other}"),
        }
    })
    .await;
    let mut config = config(format!("http://{}", fake.addr));
    config.route_tables = vec!["rtb-0z".parse().unwrap(), "rtb-0gone".parse().unwrap()];
    config.route_table_tag = Some(("vipd:cluster".to_owned(), "edge*".to_owned()));
    let observed = ec2_with(&sdk(), &config).read_routes(&[], STAMP).await.unwrap();

    let names: Vec<_> = observed.tables.iter().map(|id| id.as_str()).collect();
    assert_eq!(names, ["rtb-0z", "rtb-0a", "rtb-0b"]);
    let absent: Vec<_> = observed.absent.iter().map(|id| id.as_str()).collect();
    assert_eq!(absent, ["rtb-0gone"]);
    let ours = Some("eni-0a".parse().unwrap());
    let theirs = Some("eni-0b".parse().unwrap());
    let expected = [
        ("rtb-0z", "192.168.77.10/32", ObservedRoute::Active(ours)),
        ("rtb-0z", "fd00:77::10/128", ObservedRoute::Blackhole(theirs)),
        ("rtb-0a", "192.168.77.10/32", ObservedRoute::Active(None)),
        ("rtb-0a", "fd00:77::10/128", ObservedRoute::Missing),
        ("rtb-0b", "192.168.77.10/32", ObservedRoute::Missing),
        ("rtb-0b", "fd00:77::10/128", ObservedRoute::Missing),
    ];
    let expected = expected.into_iter().map(|(table, vip, observed)| {
        (RouteKey::Overlay { table: table.parse().unwrap(), vip: vip.parse().unwrap() }, observed)
    });
    assert_eq!(observed.routes, expected.collect());
}

#[tokio::test]
async fn endless_pages_are_an_error() {
    let fake = Fake::start(|_| tables(&[], "<nextToken>again</nextToken>")).await;
    let look = ec2(&fake).read_routes(&[], STAMP).await;
    assert_matches!(look, Err(CloudError::Garbled { .. }));
    assert_eq!(fake.asked().len(), 100);
}

/// A page of 100 tables fits into a response only if the tables have few routes. A page of five always fits.
#[tokio::test]
async fn fault_46_an_oversized_response_shrinks_the_pages() {
    let fake = Fake::start(|asked: &Asked| match asked.field("MaxResults") {
        "5" => tables(&[table("rtb-0a", ""), table("rtb-0b", "")], ""),
        _ => xml(" ".repeat(vipd_vpc::http::ANSWER_MAX_BYTES + 1)),
    })
    .await;
    let ec2 = ec2(&fake);
    for _ in 0..2 {
        assert_eq!(ec2.read_routes(&[], STAMP).await.unwrap().tables.len(), 2);
    }
    let sizes: Vec<_> = fake.asked().iter().map(|asked| asked.field("MaxResults").to_owned()).collect();
    assert_eq!(sizes, ["100", "25", "5", "5"], "the size that fits is kept");
}

/// In a large VPC, a page of 100 tables may have 8 MiB, and take longer than `aws.attempt_timeout_ms`.
#[tokio::test]
async fn fault_46_a_slow_response_shrinks_the_pages() {
    let late = |reply: Reply| Reply::After(Duration::from_millis(1500), Box::new(reply));
    let fake = Fake::start(move |asked: &Asked| match asked.field("MaxResults") {
        "5" => tables(&[table("rtb-0a", ""), table("rtb-0b", "")], ""),
        _ => late(tables(&[table("rtb-0a", "")], "")),
    })
    .await;
    let mut config = config(format!("http://{}", fake.addr));
    config.attempt_timeout = Duration::from_secs(1);
    let ec2 = ec2_with(&sdk(), &config);
    for _ in 0..2 {
        assert_eq!(ec2.read_routes(&[], STAMP).await.unwrap().tables.len(), 2);
    }
    let sizes: Vec<_> = fake.asked().iter().map(|asked| asked.field("MaxResults").to_owned()).collect();
    assert_eq!(sizes, ["100", "25", "5", "5"], "the size that fits is kept");
    fake.answer(|_| Reply::Hang);
    let slow = ec2.read_routes(&[], STAMP).await.unwrap_err().to_string();
    assert!(slow.ends_with(", or raise aws.attempt_timeout_ms if EC2 is only slow"), "{slow}");
}

/// A read by tag can have many pages, each of which arrives within its own timeout.
#[tokio::test]
async fn all_pages_together_have_a_deadline() {
    let fake = Fake::start(|asked: &Asked| match asked.field("NextToken") {
        "" => tables(&[table("rtb-0a", "")], "<nextToken>more</nextToken>"),
        _ => Reply::Hang,
    })
    .await;
    let ec2 = ec2(&fake).read_within(Duration::from_secs(1));
    let slow = CloudError::SlowRead { action: "DescribeRouteTables", seconds: 1 };
    assert_eq!(ec2.read_routes(&[], STAMP).await, Err(slow.clone()));
    assert_eq!(ec2.survey(STAMP).await, Err(slow));
    assert_eq!(fake.asked().len(), 4);
}

/// EC2 cannot replace a route that a VPN gateway or Route Server propagates.
#[tokio::test]
async fn a_propagated_route_counts_as_missing() {
    let v4 = "destinationCidrBlock";
    let of = |target: &str, origin: &str| {
        let cidr = "192.168.77.10/32";
        format!("<item><{v4}>{cidr}</{v4}>{target}<state>active</state><origin>{origin}</origin></item>")
    };
    let gateway = of("<gatewayId>vgw-0a</gatewayId>", "EnableVgwRoutePropagation");
    let server = of("<networkInterfaceId>eni-0b</networkInterfaceId>", "Advertisement");
    let created = of("<networkInterfaceId>eni-0a</networkInterfaceId>", "CreateRoute");
    let both = [gateway.clone(), created].concat();
    let fake = Fake::start(move |_| {
        tables(&[table("rtb-0a", &gateway), table("rtb-0b", &both), table("rtb-0c", &server)], "")
    })
    .await;
    let mut config = config(format!("http://{}", fake.addr));
    config.route_tables.push("rtb-0c".parse().unwrap());
    let ec2 = ec2_with(&sdk(), &config);
    let observed = ec2.read_routes(&[], STAMP).await.unwrap();
    let key =
        |table: &str| RouteKey::Overlay { table: table.parse().unwrap(), vip: swap().route.vip().unwrap() };
    assert_eq!(observed.routes[&key("rtb-0a")], ObservedRoute::Missing);
    assert_eq!(observed.routes[&key("rtb-0b")], ObservedRoute::Active(Some("eni-0a".parse().unwrap())));
    assert_eq!(observed.routes[&key("rtb-0c")], ObservedRoute::Missing);
    assert_eq!(observed.advertised.len(), 2, "{observed:?}");
    assert!(
        observed.advertised[&key("rtb-0a")].contains("vgw-0a, a virtual private gateway"),
        "{observed:?}"
    );
    assert!(observed.advertised[&key("rtb-0c")].contains("Route Server"), "{observed:?}");
    let advertised: Vec<_> =
        ec2.survey(STAMP).await.unwrap().iter().map(|table| table.advertised.len()).collect();
    assert_eq!(advertised, [1, 0, 1]);
}

/// An unmanaged table keeps its route when the VIP moves, so its subnets lose the VIP.
#[tokio::test]
async fn unmanaged_routes_to_the_vip_are_found() {
    let to = |target: &str| route("destinationCidrBlock", "192.168.77.10/32", target, "active");
    let eni = to("<networkInterfaceId>eni-0b</networkInterfaceId>");
    let gateway = to("<gatewayId>vgw-0a</gatewayId>");
    let range = |range: &str, target: &str| {
        let kind = if target.starts_with("eni-") { "networkInterfaceId" } else { "natGatewayId" };
        route("destinationCidrBlock", range, &format!("<{kind}>{target}</{kind}>"), "active")
    };
    let firewall = to("<gatewayId>vpce-0a</gatewayId>");
    let tagged = table("rtb-0t", &eni).replace(
        "</routeSet>",
        "</routeSet><tagSet><item><key>vipd:cluster</key><value>edge</value></item></tagSet>",
    );
    let associated = |table: String, with: &str| {
        table.replace(
            "</routeSet>",
            &format!("</routeSet><associationSet><item>{with}</item></associationSet>"),
        )
    };
    let subnet = "<subnetId>subnet-0a</subnetId>";
    let all = [
        table("rtb-0a", &eni),
        associated(table("rtb-0j", &range("0.0.0.0/0", "nat-0a")), subnet),
        associated(table("rtb-0k", ""), "<main>true</main>"),
        associated(table("rtb-0l", &firewall), subnet),
        tagged,
        table("rtb-0c", &eni),
        table("rtb-0d", ""),
        table("rtb-0e", &gateway),
        table("rtb-0f", &firewall),
        table("rtb-0g", &(range("0.0.0.0/0", "nat-0a") + &range("192.168.0.0/16", "eni-0a"))),
        table("rtb-0h", &(range("0.0.0.0/0", "eni-0a") + &range("192.168.0.0/16", "tgw-0a"))),
        table("rtb-0i", &range("192.168.77.10/32", "nat-0a")),
    ];
    let fake = Fake::start(move |asked: &Asked| match asked.field("Filter.1.Name") {
        "vpc-id" => tables(&all, ""),
        _ => tables(&all[..1], ""),
    })
    .await;
    let mut config = config(format!("http://{}", fake.addr));
    config.route_table_tag = Some(("vipd:cluster".to_owned(), "edge".to_owned()));
    let ec2 = ec2_with(&sdk(), &config);
    for _ in 0..2 {
        let found = ec2.unmanaged_tables(STAMP).await.unwrap();
        assert_eq!(
            (found.unrouted, found.unrouted_main),
            (vec!["rtb-0j".parse().unwrap()], "rtb-0k".parse().ok())
        );
        let found = found.routes;
        let found: Vec<_> =
            found.iter().map(|r| (r.table.as_str(), &*r.destination, r.target.as_str())).collect();
        let vip = "192.168.77.10/32";
        assert_eq!(
            found,
            [
                ("rtb-0c", vip, "eni-0b"),
                ("rtb-0e", vip, "vgw-0a"),
                ("rtb-0g", "192.168.0.0/16", "eni-0a"),
                ("rtb-0i", vip, "nat-0a")
            ]
        );
    }
    let asked = fake.asked();
    assert_eq!(asked.len(), 4, "the VPC is looked up once");
    assert_eq!((asked[3].field("Filter.1.Name"), asked[3].field("Filter.1.Value.1")), ("vpc-id", "vpc-1"));
}

#[tokio::test]
async fn warm_connections_carry_the_swaps() {
    let fake = Fake::start(|_| Reply::Hang).await;
    let ec2 = ec2(&fake);
    let together = Arc::new(Barrier::new(4));
    let barrier = Arc::clone(&together);
    fake.answer(move |_| Reply::Together(Arc::clone(&barrier), Box::new(tables(&[], ""))));
    ec2.warm(4, STAMP).await.unwrap();
    assert_eq!(fake.connections(), 4);
    fake.answer(move |_| Reply::Together(Arc::clone(&together), Box::new(xml(REPLACED))));
    let swaps = futures_util::future::join_all((0..4).map(|_| try_swap(&ec2))).await;
    assert!(swaps.iter().all(|outcome| matches!(outcome, SwapOutcome::Done { .. })), "{swaps:?}");
    assert_eq!(fake.connections(), 4);
}

#[tokio::test]
async fn each_request_is_reported_once() {
    let fake = Fake::start(|_| xml(REPLACED)).await;
    let seen: Arc<Mutex<Vec<Ec2RequestMetrics>>> = Arc::default();
    let sink = Arc::clone(&seen);
    let ec2 = ec2(&fake).on_request(Arc::new(move |request| sink.lock().unwrap().push(request)));
    try_swap(&ec2).await;
    fake.answer(|_| status(503, error("RequestLimitExceeded", "slow down")));
    try_swap(&ec2).await;
    fake.answer(|_| status(412, error("DryRunOperation", "would have succeeded")));
    ec2.dry_run(swap(), STAMP).await.unwrap();
    assert_eq!(fake.asked()[2].field("DryRun"), "true");
    fake.answer(|_| tables(&[], ""));
    ec2.warm(1, STAMP).await.unwrap();
    let seen: Vec<_> =
        seen.lock().unwrap().iter().map(|request| (request.operation, request.outcome)).collect();
    assert_eq!(
        seen,
        [
            ("ReplaceRoute", "ok"),
            ("ReplaceRoute", "throttled"),
            ("ReplaceRoute", "ok"),
            ("DescribeRouteTables", "ok"),
        ]
    );
}

#[tokio::test]
async fn fault_48_the_source_dest_check_is_read_and_switched_off() {
    let fake = Fake::start(|asked: &Asked| match asked.field("Action") {
        "DescribeNetworkInterfaces" => xml("<DescribeNetworkInterfacesResponse><networkInterfaceSet><item>\
             <networkInterfaceId>eni-0a</networkInterfaceId><vpcId>vpc-1</vpcId>\
             <availabilityZone>eu-west-1a</availabilityZone>\
             <macAddress>0E:11:22:33:44:55</macAddress><attachment><instanceId>i-0a</instanceId></attachment>\
             <sourceDestCheck>true</sourceDestCheck></item></networkInterfaceSet>\
             </DescribeNetworkInterfacesResponse>"),
        _ => xml("<ModifyNetworkInterfaceAttributeResponse><return>true</return>\
             </ModifyNetworkInterfaceAttributeResponse>"),
    })
    .await;
    let ec2 = ec2(&fake);
    let eni = "eni-0a".parse().unwrap();
    let facts = EniAttributes {
        source_dest_check: true,
        attached: true,
        zone: "eu-west-1a".to_owned(),
        vpc: "vpc-1".to_owned(),
        instance: "i-0a".to_owned(),
    };
    assert_eq!(ec2.eni_facts(&eni, STAMP).await, Ok(facts));
    ec2.fix_source_dest_check(&eni, STAMP).await.unwrap();
    let asked = fake.asked();
    assert_eq!(asked[0].field("NetworkInterfaceId.1"), "eni-0a");
    assert_eq!(asked[1].field("NetworkInterfaceId"), "eni-0a");
    assert_eq!(asked[1].field("SourceDestCheck.Value"), "false");
    assert_eq!(asked[1].field("DryRun"), "", "this call is not a DryRun");
    // A DryRun checks the permission. EC2 responds with an error whether or not the call is allowed.
    for (code, allowed) in [("DryRunOperation", true), ("UnauthorizedOperation", false)] {
        let fake = Fake::start(move |_: &Asked| status(412, super::error(code, "words"))).await;
        let ec2 = self::ec2(&fake);
        let result = ec2.dry_run_fix(&eni, STAMP).await;
        assert_eq!(result.is_ok(), allowed, "{code}: {result:?}");
        let asked = fake.asked();
        let field = |name: &str| asked[0].field(name).to_owned();
        assert_eq!((field("DryRun"), field("NetworkInterfaceId")), ("true".into(), "eni-0a".into()));
        assert_eq!(field("SourceDestCheck.Value"), "false");
    }

    fake.answer(|_| status(400, error("InvalidNetworkInterfaceID.NotFound", "no such one")));
    let facts = ec2.eni_facts(&eni, STAMP).await;
    assert_matches!(facts, Err(CloudError::NotFound { .. }));
}

/// EC2 still describes a detached interface, but drops the packets that a route sends to it.
#[tokio::test]
async fn a_detached_interface_is_ineligible() {
    let eni: EniId = "eni-0a".parse().unwrap();
    for (status, allowed) in [("available", false), ("in-use", true)] {
        let fake = Fake::start(move |_: &Asked| {
            xml(format!(
                "<DescribeNetworkInterfacesResponse><networkInterfaceSet><item>\
                 <networkInterfaceId>eni-0a</networkInterfaceId><status>{status}</status>\
                 <sourceDestCheck>false</sourceDestCheck></item></networkInterfaceSet>\
                 </DescribeNetworkInterfacesResponse>"
            ))
        })
        .await;
        let finding = ineligible(&ec2(&fake), &eni, SourceDestCheck::Verify, STAMP).await;
        let why = finding.expect("the interface was read");
        assert_eq!(why.is_none(), allowed, "{status}: {why:?}");
        assert!(allowed || why.is_some_and(|why| why.remedy.contains("attach it")));
    }
}

/// A second request, by allocation id, is needed only if an Elastic IP is on none of the interfaces.
#[tokio::test]
async fn elastic_ips_are_read_by_interface_first() {
    let fake = Fake::start(|asked: &Asked| {
        let ids: &[&str] = match (asked.field("Filter.1.Name"), asked.field("Filter.1.Value.1")) {
            ("network-interface-id", "eni-0a") => &["01", "0f"],
            ("allocation-id", "eipalloc-01") => &["01", "02"],
            other => panic!("the filter is {other:?}"),
        };
        let item = |id| {
            format!("<item><allocationId>eipalloc-{id}</allocationId><publicIp>203.0.113.1</publicIp></item>")
        };
        let items: String = ids.iter().map(item).collect();
        xml(format!(
            "<DescribeAddressesResponse><addressesSet>{items}</addressesSet></DescribeAddressesResponse>"
        ))
    })
    .await;
    let own = ["eipalloc-01", "eipalloc-02"].map(|id| id.parse().unwrap());
    let interfaces = ["eni-0a".parse().unwrap()];
    let read = ec2(&fake).with_elastic_ips(&own[..1]).read_elastic_ips(&interfaces, STAMP).await.unwrap();
    assert_eq!((read.len(), fake.asked().len()), (2, 1));
    let read = ec2(&fake).with_elastic_ips(&own).read_elastic_ips(&interfaces, STAMP).await.unwrap();
    assert_eq!((read.len(), fake.asked().len()), (3, 3));
}
