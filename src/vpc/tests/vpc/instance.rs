//! Reading this instance's identity from a fake IMDS.

use vipd_vpc::imds;

use super::fake_http::{Asked, Fake, Reply, status};

fn imds_reply(asked: &Asked) -> Reply {
    if asked.method == "PUT" {
        let ttl = ("x-aws-ec2-metadata-token-ttl-seconds".to_owned(), "21600".to_owned());
        return Reply::Full(200, vec![ttl], "token".to_owned());
    }
    if asked.header("x-aws-ec2-metadata-token") != "token" {
        return status(401, "");
    }
    let of_mac = "/latest/meta-data/network/interfaces/macs/0e:11:22:33:44:55";
    match asked.path.strip_prefix(of_mac).unwrap_or(&asked.path) {
        "/latest/meta-data/placement/region" => status(200, "eu-west-1"),
        "/latest/meta-data/placement/availability-zone" => status(200, "eu-west-1a"),
        "/latest/meta-data/mac" => status(200, "0e:11:22:33:44:55"),
        "/interface-id" => status(200, "eni-0a"),
        "/vpc-id" => status(200, "vpc-1"),
        "/vpc-ipv4-cidr-blocks" => status(200, "10.0.0.0/16\n100.64.0.0/16"),
        _ => status(404, "not found"),
    }
}

#[tokio::test]
async fn the_identity_is_read_from_imds() {
    let fake = Fake::start(imds_reply).await;
    let url = format!("http://{}", fake.addr);
    let identity = imds::identity(Some(&url)).await.unwrap();
    assert_eq!(identity.region, "eu-west-1");
    assert_eq!(identity.zone, "eu-west-1a");
    assert_eq!(identity.eni.as_str(), "eni-0a");
    let ranges: Vec<_> = identity.vpc_cidrs.iter().map(ToString::to_string).collect();
    assert_eq!(ranges, ["10.0.0.0/16", "100.64.0.0/16"]);
}

/// A secondary interface may be in another VPC. With the wrong VPC, the member's own tables would be left unmanaged.
#[tokio::test]
async fn only_the_primary_interface_gets_a_vpc() {
    let fake = Fake::start(imds_reply).await;
    let url = format!("http://{}", fake.addr);
    for (eni, expected) in [(None, Some("vpc-1")), (Some("eni-0a"), Some("vpc-1")), (Some("eni-0b"), None)] {
        let eni = eni.map(|id| id.parse().unwrap());
        assert_eq!(imds::vpc(Some(&url), eni.as_ref()).await.unwrap().as_deref(), expected, "{eni:?}");
    }
}

#[tokio::test]
async fn fault_44_an_imds_failure_names_the_key() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    drop(listener);
    let text = imds::region(Some(&url)).await.unwrap_err().to_string();
    assert!(text.contains("aws.region"), "{text}");

    let fake = Fake::start(|asked: &Asked| match asked.path.as_str() {
        "/latest/meta-data/mac" => status(200, "0e:11:22:33:44:55"),
        path if path.ends_with("/interface-id") => status(200, "<html>"),
        _ => imds_reply(asked),
    })
    .await;
    let url = format!("http://{}", fake.addr);
    let text = imds::identity(Some(&url)).await.unwrap_err().to_string();
    assert!(text.contains("aws.eni"), "{text}");
}

/// Metadata needs a limit, because vipd displays it and sends the zone to every other member.
#[tokio::test]
async fn fault_46_long_metadata_is_refused() {
    let fake = Fake::start(|asked: &Asked| match asked.path.as_str() {
        "/latest/meta-data/placement/availability-zone" => status(200, "a".repeat(1025)),
        _ => imds_reply(asked),
    })
    .await;
    let url = format!("http://{}", fake.addr);
    let text = imds::identity(Some(&url)).await.unwrap_err().to_string();
    assert!(text.contains("1025 bytes") && text.contains("zone") && text.len() < 300, "{text}");
}

/// The MAC address becomes part of a path. The SDK panics if a path is not a valid URI, and a panic terminates vipd.
#[tokio::test]
async fn fault_46_an_invalid_mac_address_is_refused() {
    for mac in
        ["0e:11:22:33:44", "0e:11:22:33:44:55:66", "0e:11 22:33:44:55", "0e:11:22:33:44:\u{fc}", "<html>"]
    {
        let fake = Fake::start(move |asked: &Asked| match asked.path.as_str() {
            "/latest/meta-data/mac" => status(200, mac),
            _ => imds_reply(asked),
        })
        .await;
        let url = format!("http://{}", fake.addr);
        let text = imds::identity(Some(&url)).await.unwrap_err().to_string();
        assert!(text.contains("MAC address") && text.contains("aws.eni"), "{mac}: {text}");
    }
}

/// The token becomes a header, and the SDK panics if a header is invalid.
#[tokio::test]
async fn fault_46_an_invalid_token_is_refused() {
    for token in ["to\nken", "t\u{fc}ken", "to ken"] {
        let fake = Fake::start(move |asked: &Asked| match (asked.method.as_str(), imds_reply(asked)) {
            ("PUT", Reply::Full(status, headers, _)) => Reply::Full(status, headers, token.to_owned()),
            (_, reply) => reply,
        })
        .await;
        let url = format!("http://{}", fake.addr);
        let text = imds::identity(Some(&url)).await.unwrap_err().to_string();
        assert!(text.contains("is no Token") && text.contains("aws.eni"), "{token}: {text}");
    }
}

/// The error should name `aws.eni`. The file often has `aws.region` already, but by default it has no interface.
#[tokio::test]
async fn fault_44_the_interface_is_read_first() {
    let fake = Fake::start(|_: &Asked| status(503, "")).await;
    let text = imds::identity(Some(&format!("http://{}", fake.addr))).await.unwrap_err().to_string();
    assert!(text.contains("; set aws.eni"), "{text}");
}

/// The error must not suggest `vip.addresses`: that key is always set, and changing it would not help.
#[tokio::test]
async fn fault_44_missing_ranges_name_the_right_keys() {
    let fake = Fake::start(|asked: &Asked| match asked.path.ends_with("/vpc-ipv4-cidr-blocks") {
        true => status(503, ""),
        false => imds_reply(asked),
    })
    .await;
    let text = imds::identity(Some(&format!("http://{}", fake.addr))).await.unwrap_err().to_string();
    assert!(text.contains("; set aws.eni, and this member's zone"), "{text}");
}

/// EC2's quota is 50 IPv6 ranges per VPC.
#[tokio::test]
async fn fault_46_a_vpc_with_many_ranges_is_read() {
    let ranges: Vec<_> = (0..50).map(|n| format!("2a05:d018:{:x}:ab00::/56", 0x1000 + n)).collect();
    let text = ranges.join("\n");
    let fake = Fake::start(move |asked: &Asked| match asked.path.ends_with("/vpc-ipv6-cidr-blocks") {
        true => status(200, text.clone()),
        false => imds_reply(asked),
    })
    .await;
    let identity = imds::identity(Some(&format!("http://{}", fake.addr))).await.unwrap();
    let read: Vec<_> = identity.vpc_cidrs.iter().map(ToString::to_string).collect();
    assert_eq!(read[2..], ranges, "they follow the two IPv4 ranges");
}
