//! `route_table_tag` also matches the tables of other VPCs in the region.

use vipd_cloud_traits::inspect::CloudInspector as _;
use vipd_config::AwsConfig;
use vipd_vpc::Cloud as _;
use vipd_vpc::ec2::Ec2Client;

use super::fake_http::{Asked, Fake, Reply, status, xml};
use super::reads::{table, tables};
use super::{STAMP, config, ec2_with, error, sdk};

const DESCRIBE_ENI: &str = "DescribeNetworkInterfaces";

fn eni_in_vpc_1() -> Reply {
    xml("<DescribeNetworkInterfacesResponse><networkInterfaceSet><item>\
         <networkInterfaceId>eni-0a</networkInterfaceId><vpcId>vpc-1</vpcId><sourceDestCheck>false</sourceDestCheck>\
         </item></networkInterfaceSet></DescribeNetworkInterfacesResponse>")
}

/// Starts a fake EC2 in which the tag matches rtb-0s of vpc-2 first, and then rtb-0t of vpc-1.
async fn two_vpcs(eni: fn() -> Reply) -> (Fake, Ec2Client) {
    let fake = Fake::start(move |asked: &Asked| match asked.field("Action") {
        DESCRIBE_ENI => eni(),
        _ => tables(&[table("rtb-0s", "").replace("vpc-1", "vpc-2"), table("rtb-0t", "")], ""),
    })
    .await;
    let config = AwsConfig {
        route_tables: vec![],
        route_table_tag: Some(("vipd".to_owned(), "edge".to_owned())),
        eni: "eni-0a".parse().ok(),
        ..config(format!("http://{}", fake.addr))
    };
    (fake, ec2_with(&sdk(), &config))
}

fn eni_requests(fake: &Fake) -> usize {
    fake.asked().iter().filter(|asked| asked.field("Action") == DESCRIBE_ENI).count()
}

#[tokio::test]
async fn a_tagged_foreign_table_is_never_managed() {
    let (fake, ec2) = two_vpcs(eni_in_vpc_1).await;
    let (observed, surveyed) = tokio::join!(ec2.read_routes(&[], STAMP), ec2.survey(STAMP));
    assert_eq!(observed.unwrap().tables, ["rtb-0t".parse().unwrap()]);
    assert_eq!(surveyed.unwrap().iter().map(|table| table.id.as_str()).collect::<Vec<_>>(), ["rtb-0t"]);
    assert_eq!(ec2.foreign_tables(), [("rtb-0s".parse().unwrap(), "vpc-2".to_owned())].into());
    assert_eq!(eni_requests(&fake), 1);

    ec2.unmanaged_tables(STAMP).await.unwrap();
    assert_eq!(fake.asked().last().unwrap().field("Filter.1.Value.1"), "vpc-1");
}

#[tokio::test]
async fn an_unknown_vpc_keeps_all_tables() {
    let (fake, ec2) = two_vpcs(|| status(403, error("UnauthorizedOperation", "no"))).await;
    for _ in 0..2 {
        assert_eq!(ec2.read_routes(&[], STAMP).await.unwrap().tables.len(), 2);
    }
    assert_eq!(eni_requests(&fake), 1, "the denied call is not repeated for every read");
}
