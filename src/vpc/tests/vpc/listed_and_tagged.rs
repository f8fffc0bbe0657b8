//! With both `route_tables` and `route_table_tag`, one request for the whole VPC replaces two.

use std::time::Duration;

use vipd_config::AwsConfig;
use vipd_vpc::Cloud as _;
use vipd_vpc::ec2::Ec2Client;
use vipd_vpc::http::ANSWER_MAX_BYTES;

use super::fake_http::{Asked, Fake, Reply, status, xml};
use super::reads::{route, table, tables};
use super::{STAMP, config, ec2_with, error, sdk};

const BY_ID: &str = "route-table-id";
const BY_TAG: &str = "tag:vipd";
const BY_VPC: &str = "vpc-id";

fn tagged(id: &str, value: &str) -> String {
    let tags = format!("</routeSet><tagSet><item><key>vipd</key><value>{value}</value></item></tagSet>");
    table(id, "").replace("</routeSet>", &tags)
}

/// Returns a handler for a VPC with the listed table rtb-0a and the tagged table rtb-0t. `whole_vpc` responds to a
/// request for all tables.
fn vpc_handler(whole_vpc: impl Fn() -> Reply) -> impl Fn(&Asked) -> Reply {
    move |asked| match asked.field("Filter.1.Name") {
        BY_ID => tables(&[table("rtb-0a", "")], ""),
        BY_TAG => tables(&[tagged("rtb-0t", "edge")], ""),
        _ => whole_vpc(),
    }
}

fn vpc_with(other: &str) -> Reply {
    tables(&[tagged("rtb-0t", "edge"), other.to_owned(), table("rtb-0a", "")], "")
}

fn with_tag(fake: &Fake) -> AwsConfig {
    AwsConfig {
        route_table_tag: Some(("vipd".to_owned(), "edge".to_owned())),
        attempt_timeout: Duration::from_secs(3),
        ..config(format!("http://{}", fake.addr))
    }
}

/// Reads the routes once. Returns the filters of its requests, and the tables that it found.
async fn read(ec2: &Ec2Client, fake: &Fake) -> (Vec<String>, Vec<String>) {
    let before = fake.asked().len();
    let found = ec2.read_routes(&[], STAMP).await.map_or_default(|observed| observed.tables);
    let asked = fake.asked().into_iter().skip(before);
    let mut filters: Vec<_> = asked.map(|asked| asked.field("Filter.1.Name").to_owned()).collect();
    filters.sort();
    (filters, found.iter().map(ToString::to_string).collect())
}

#[tokio::test]
async fn one_request_replaces_two() {
    let fake = Fake::start(vpc_handler(|| vpc_with(&tagged("rtb-0x", "another")))).await;
    let ec2 = ec2_with(&sdk(), &with_tag(&fake));
    let by_two = ec2.read_routes(&[], STAMP).await.unwrap();
    assert_eq!((by_two.tables.len(), by_two.absent.len()), (2, 1));
    assert_eq!(ec2.read_routes(&[], STAMP).await.unwrap(), by_two);
    let [_, _, third] = &fake.asked()[..] else { panic!("{:?}", fake.asked()) };
    assert_eq!((third.field("Filter.1.Name"), third.field("Filter.1.Value.1")), (BY_VPC, "vpc-1"));

    fake.answer(vpc_handler(|| vpc_with(&tagged("rtb-0x", "edge"))));
    let (filters, found) = read(&ec2, &fake).await;
    assert_eq!(filters, [BY_VPC]);
    assert_eq!(found, ["rtb-0a", "rtb-0t", "rtb-0x"], "a new tag counts at once");
}

#[tokio::test]
async fn a_large_vpc_reverts_to_two_requests() {
    let large: [fn() -> Reply; 4] = [
        || tables(&[table("rtb-0a", "")], "<nextToken>more</nextToken>"),
        || xml(" ".repeat(ANSWER_MAX_BYTES + 1)),
        || Reply::Hang,
        || {
            vpc_with(&table(
                "rtb-0x",
                &route("destinationCidrBlock", "10.1.0.0/16", "", "active").repeat(1_000),
            ))
        },
    ];
    for whole_vpc in large {
        let fake = Fake::start(vpc_handler(whole_vpc)).await;
        let ec2 = ec2_with(&sdk(), &with_tag(&fake));
        read(&ec2, &fake).await;
        let (filters, found) = read(&ec2, &fake).await;
        assert!(filters.contains(&BY_VPC.to_owned()), "{filters:?}");
        assert_eq!(found, ["rtb-0a", "rtb-0t"], "the read that detects the size misses no table");
        assert_eq!(read(&ec2, &fake).await.0, [BY_ID, BY_TAG]);
    }
}

#[tokio::test]
async fn a_throttled_read_makes_no_further_request() {
    let fake = Fake::start(vpc_handler(|| status(503, error("RequestLimitExceeded", "slow down")))).await;
    let ec2 = ec2_with(&sdk(), &with_tag(&fake));
    read(&ec2, &fake).await;
    for _ in 0..2 {
        assert_eq!(read(&ec2, &fake).await, (vec![BY_VPC.to_owned()], vec![]));
    }
}

/// Otherwise vipd would report the table as deleted, although it is a mistake in the configuration.
#[tokio::test]
async fn a_listed_foreign_table_is_still_found() {
    let fake = Fake::start(|asked: &Asked| match asked.field("Filter.1.Name") {
        BY_ID => tables(&[table("rtb-0a", ""), table("rtb-0b", "").replace("vpc-1", "vpc-2")], ""),
        _ => tables(&[], ""),
    })
    .await;
    let ec2 = ec2_with(&sdk(), &with_tag(&fake));
    for _ in 0..2 {
        assert_eq!(read(&ec2, &fake).await.1, ["rtb-0a", "rtb-0b"]);
    }
}

#[tokio::test]
async fn a_single_selector_keeps_its_filter() {
    let fake = Fake::start(vpc_handler(|| vpc_with(""))).await;
    let list = AwsConfig { route_table_tag: None, ..with_tag(&fake) };
    let tag = AwsConfig { route_tables: vec![], ..with_tag(&fake) };
    for (config, filter) in [(list, BY_ID), (tag, BY_TAG)] {
        let ec2 = ec2_with(&sdk(), &config);
        for _ in 0..2 {
            assert_eq!(read(&ec2, &fake).await.0, [filter]);
        }
    }
}
