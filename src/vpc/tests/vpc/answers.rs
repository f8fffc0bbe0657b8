//! EC2's responses to a swap, and the outcome that vipd derives from each.

use std::assert_matches;

use aws_config::profile::ProfileFileCredentialsProvider;
use aws_config::provider_config::ProviderConfig;
use aws_smithy_types::DateTime;
use aws_smithy_types::date_time::Format;
use vipd_cloud_traits::inspect::CloudInspector as _;
use vipd_model::RouteKey;
use vipd_vpc::CloudError;
use vipd_vpc::dns::CachingDnsResolver;
use vipd_vpc::http::http_client;

use super::fake_http::{Reply, status, xml};
use super::*;

#[tokio::test]
async fn a_swap_sends_the_right_fields() {
    let fake = Fake::start(|_| xml(REPLACED)).await;
    let ec2 = ec2(&fake);
    let (permit, gate) = open();
    let done = SwapOutcome::Done { request_id: Some("req-1".to_owned()) };
    assert_eq!(ec2.swap(swap(), permit, gate.clone()).await, done);
    let asked = fake.asked();
    assert_eq!(asked.len(), 1);
    assert_eq!(asked[0].field("Action"), "ReplaceRoute");
    assert_eq!(asked[0].field("RouteTableId"), "rtb-0a");
    assert_eq!(asked[0].field("DestinationCidrBlock"), "192.168.77.10/32");
    assert_eq!(asked[0].field("NetworkInterfaceId"), "eni-0a");
    assert_eq!(asked[0].field("DryRun"), "");

    fake.answer(|_| xml("<CreateRouteResponse><return>true</return></CreateRouteResponse>"));
    let mut create = swap();
    create.action = RouteSwapAction::Create;
    create.route =
        RouteKey::Overlay { table: "rtb-0a".parse().unwrap(), vip: "fd00:77::10/128".parse().unwrap() };
    assert_eq!(ec2.swap(create, permit, gate).await, done);
    let asked = fake.asked();
    assert_eq!(asked[1].field("Action"), "CreateRoute");
    assert_eq!(asked[1].field("DestinationIpv6CidrBlock"), "fd00:77::10/128");
    assert_eq!(asked[1].field("DestinationCidrBlock"), "");
}

#[tokio::test]
async fn ec2_errors_become_refusals() {
    let fake = Fake::start(|_| Reply::Hang).await;
    let ec2 = ec2(&fake);
    let action = "ReplaceRoute";
    let text = "some text".to_owned();
    for (http, code, said, expected) in [
        (503, "RequestLimitExceeded", "some text", CloudError::Throttled { action }),
        (503, "EC2ThrottledException", "some text", CloudError::Throttled { action }),
        (
            403,
            "UnauthorizedOperation",
            "some text Encoded authorization failure message: abc",
            CloudError::Unauthorized { action, resource: "*".to_owned(), message: text.clone() },
        ),
        (
            400,
            "InvalidRoute.NotFound",
            "some text",
            CloudError::NotFound { action, code: "InvalidRoute.NotFound".to_owned(), message: text.clone() },
        ),
        (
            400,
            "InvalidParameterValue",
            "There is no route defined for '192.168.77.10/32' in the route table.",
            CloudError::NotFound {
                action,
                code: "InvalidParameterValue".to_owned(),
                message: "There is no route defined for '192.168.77.10/32' in the route table.".to_owned(),
            },
        ),
        // EC2 also returns this code for expired temporary credentials.
        (
            400,
            "RequestExpired",
            "some text",
            CloudError::Credentials { message: format!("{action}: RequestExpired: {text}") },
        ),
        (
            401,
            "AuthFailure",
            "some text",
            CloudError::Credentials { message: format!("{action}: AuthFailure: {text}") },
        ),
        (
            400,
            "RouteAlreadyExists",
            "some text",
            CloudError::Other { action, code: "RouteAlreadyExists".to_owned(), message: text },
        ),
    ] {
        let body = error(code, said);
        fake.answer(move |_| status(http, body.clone()));
        assert_eq!(try_swap(&ec2).await, SwapOutcome::Refused(expected), "{code}");
    }
    // Each swap made one request, without retries.
    assert_eq!(fake.asked().len(), 8);
}

#[tokio::test]
async fn fault_38_a_denial_suggests_a_policy() {
    let arn = "arn:aws:ec2:eu-west-1:123456789012:route-table/rtb-0a";
    let message = format!(
        "You are not authorized to perform this operation. User: arn:aws:sts::123456789012:assumed-role/vipd/i-0a \
         is not authorized to perform: ec2:ReplaceRoute on resource: {arn} because no identity-based policy allows \
         the ec2:ReplaceRoute action. Encoded authorization failure message: abc"
    );
    let body = error("UnauthorizedOperation", &message);
    let fake = Fake::start(move |_| status(403, body.clone())).await;
    let SwapOutcome::Refused(error) = try_swap(&ec2(&fake)).await else { panic!("EC2 said no") };
    assert_matches!(&error, CloudError::Unauthorized { resource, .. } if resource == arn);
    let text = error.to_string();
    assert!(text.contains("not allowed to call ec2:ReplaceRoute on"), "{text}");
    let line = format!(r#"{{"Effect": "Allow", "Action": "ec2:ReplaceRoute", "Resource": "{arn}"}}"#);
    assert!(text.contains(&line), "{text}");
    assert!(!text.contains("Encoded"), "{text}");
    assert!(text.contains("add to the policy of the role vipd in account 123456789012"), "{text}");
}

/// EC2 gives the reason at the end of a long sentence.
#[tokio::test]
async fn fault_38_a_long_denial_keeps_its_reason() {
    let (role, session) = ("r".repeat(64), "s".repeat(64));
    let arn = "arn:aws-us-gov:ec2:us-gov-west-1:123456789012:route-table/rtb-0123456789abcdef0";
    let message = format!(
        "You are not authorized to perform this operation. User: \
         arn:aws-us-gov:sts::123456789012:assumed-role/{role}/{session} is not authorized to perform: \
         ec2:ReplaceRoute on resource: {arn} with an explicit deny in a service control policy"
    );
    let body = error("UnauthorizedOperation", &message);
    let fake = Fake::start(move |_| status(403, body.clone())).await;
    let SwapOutcome::Refused(error) = try_swap(&ec2(&fake)).await else { panic!("EC2 said no") };
    let text = error.to_string();
    assert!(text.contains("manages the AWS organization") && !text.contains("\"Effect\""), "{text}");
}

#[tokio::test]
async fn fault_35_a_throttled_table_stops_no_other() {
    let fake = Fake::start(|asked: &fake_http::Asked| match asked.field("RouteTableId") {
        "rtb-0a" => status(503, error("RequestLimitExceeded", "slow down")),
        _ => xml(REPLACED),
    })
    .await;
    let ec2 = ec2(&fake);
    let (permit, gate) = open();
    let mut other = swap();
    other.route = RouteKey::Overlay { table: "rtb-0b".parse().unwrap(), vip: other.route.vip().unwrap() };
    let (throttled, done) = tokio::join!(try_swap(&ec2), ec2.swap(other, permit, gate));
    let action = "ReplaceRoute";
    assert_eq!(throttled, SwapOutcome::Refused(CloudError::Throttled { action }));
    assert_matches!(done, SwapOutcome::Done { .. });
    assert_eq!(fake.asked().len(), 2, "the SDK must not retry");
}

#[tokio::test]
async fn fault_22_clock_skew_explains_a_refused_signature() {
    for code in ["AuthFailure", "RequestExpired"] {
        let fake = Fake::start(move |_| {
            let date = ("date".to_owned(), "Sun, 06 Nov 1994 08:49:37 GMT".to_owned());
            Reply::Full(401, vec![date], error(code, "not able to validate"))
        })
        .await;
        let clock = CloudError::Clock { action: "ReplaceRoute", code: code.to_owned() };
        assert_eq!(try_swap(&ec2(&fake)).await, SwapOutcome::Refused(clock));
    }
}

/// After the first response, the SDK signs with EC2's time. The local clock therefore cannot explain a later refusal.
#[tokio::test]
async fn fault_22_corrected_skew_is_not_blamed() {
    const AHEAD_S: i64 = 600;
    let fake = Fake::start(|_| {
        let now = i64::try_from(clock::wall().0 / 1000).unwrap();
        let date = DateTime::from_secs(now + AHEAD_S).fmt(Format::HttpDate).unwrap();
        Reply::Full(401, vec![("date".to_owned(), date)], error("AuthFailure", "not able to validate"))
    })
    .await;
    let ec2 = ec2(&fake);
    assert_eq!((ec2.clock_ahead(), ec2.signature_behind()), (None, None));
    let first = try_swap(&ec2).await;
    assert_matches!(first, SwapOutcome::Refused(CloudError::Clock { .. }));
    let about = |seconds: Option<i64>, expected: i64| (seconds.unwrap() - expected).abs() < 60;
    assert!(about(ec2.signature_behind(), AHEAD_S), "{:?}", ec2.signature_behind());
    let second = try_swap(&ec2).await;
    assert_matches!(second, SwapOutcome::Refused(CloudError::Credentials { .. }));
    assert!(about(ec2.signature_behind(), 0), "{:?}", ec2.signature_behind());
    assert!(about(ec2.clock_ahead(), AHEAD_S), "{:?}", ec2.clock_ahead());
}

#[tokio::test]
async fn fault_36_a_server_error_leaves_the_outcome_open() {
    let fake = Fake::start(|_| status(500, error("InternalError", "oops"))).await;
    let other = CloudError::Other {
        action: "ReplaceRoute",
        code: "InternalError".to_owned(),
        message: "oops".to_owned(),
    };
    assert_eq!(try_swap(&ec2(&fake)).await, SwapOutcome::Unknown(other));
    assert_eq!(fake.asked().len(), 1);
}

#[tokio::test]
async fn fault_37_a_lost_answer_leaves_the_outcome_open() {
    let fake = Fake::start(|_| Reply::Close).await;
    let outcome = try_swap(&ec2(&fake)).await;
    let SwapOutcome::Unknown(CloudError::Unreachable { action: "ReplaceRoute", .. }) = outcome else {
        panic!("{outcome:?}");
    };
    assert_eq!(fake.asked().len(), 1);
}

#[tokio::test]
async fn a_refused_connection_names_the_endpoint() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    drop(listener);
    let ec2 = ec2_with(&sdk(), &config(format!("http://{addr}")));
    let outcome = try_swap(&ec2).await;
    let SwapOutcome::Refused(error @ CloudError::Unreachable { .. }) = &outcome else {
        panic!("{outcome:?}");
    };
    let text = error.to_string();
    assert!(text.contains(&addr.to_string()) && text.contains("refused"), "{text}");
}

#[tokio::test]
async fn connect_sends_no_request() {
    let fake = Fake::start(|_| Reply::Hang).await;
    let mut config = config(format!("http://{}", fake.addr));
    for role in [None, Some("arn:aws:iam::123456789012:role/routes".to_owned())] {
        config.assume_role_arn = role;
        let (cluster, member) = ("edge".parse().unwrap(), "az-a".parse().unwrap());
        Ec2Client::connect(&config, &cluster, &member, &[]).await.unwrap();
    }
    assert_eq!(fake.connections(), 0);
}

#[tokio::test]
async fn fault_44_missing_credentials_are_reported() {
    let fake = Fake::start(|_| xml(REPLACED)).await;
    let none = ProfileFileCredentialsProvider::builder()
        .configure(
            &ProviderConfig::without_region().with_http_client(http_client(&CachingDnsResolver::default())),
        )
        .profile_name("no-such-profile")
        .build();
    let sdk = sdk().into_builder().credentials_provider(SharedCredentialsProvider::new(none)).build();
    let ec2 = ec2_with(&sdk, &config(format!("http://{}", fake.addr)));
    let outcome = try_swap(&ec2).await;
    let SwapOutcome::Refused(CloudError::Credentials { message }) = &outcome else {
        panic!("{outcome:?}");
    };
    assert!(message.contains("credential provider"), "{message}");
    assert_matches!(ec2.read_routes(&[], STAMP).await, Err(CloudError::Credentials { .. }));
    assert_eq!(fake.connections(), 0);
}

#[tokio::test]
async fn fault_46_an_html_response_is_garbled() {
    let html = "<html><body>Sign in to the hotel's network</body></html>";
    for http in [200, 403, 503] {
        let fake = Fake::start(move |_| status(http, html)).await;
        let ec2 = ec2(&fake);
        let outcome = try_swap(&ec2).await;
        let SwapOutcome::Unknown(CloudError::Garbled { .. }) = outcome else {
            panic!("{http}: {outcome:?}");
        };
        let look = ec2.read_routes(&[], STAMP).await;
        assert_matches!(look, Err(CloudError::Garbled { .. }), "{http}");
    }
}

#[tokio::test]
async fn fault_46_invalid_xml_is_garbled() {
    for body in ["", "\u{0}\u{1}\u{2}", "<ReplaceRoute", "<DescribeRouteTablesResponse><a></b>"] {
        let fake = Fake::start(move |_| xml(body)).await;
        let ec2 = ec2(&fake);
        let outcome = try_swap(&ec2).await;
        assert_matches!(outcome, SwapOutcome::Unknown(CloudError::Garbled { .. }));
        let look = ec2.read_routes(&[], STAMP).await;
        assert_matches!(look, Err(CloudError::Garbled { .. }), "{body:?}");
    }
}

#[tokio::test]
async fn fault_46_an_endless_response_is_cut_off() {
    let fake = Fake::start(|_| Reply::Endless).await;
    let ec2 = ec2(&fake);
    let outcome = try_swap(&ec2).await;
    let SwapOutcome::Unknown(CloudError::Garbled { message, .. }) = &outcome else {
        panic!("{outcome:?}");
    };
    assert!(message.contains("length limit"), "{message}");
    let look = ec2.read_routes(&[], STAMP).await;
    assert_matches!(look, Err(CloudError::Garbled { .. }));
}

/// The request id is stored in the Raft log with the move. An oversized entry would keep the move from completing.
#[tokio::test]
async fn fault_46_a_long_request_id_is_dropped() {
    for (length, kept) in [(64, true), (65, false), (100_000, false)] {
        let fake = Fake::start(move |_| {
            let id = ("x-amzn-requestid".to_owned(), "r".repeat(length));
            Reply::Full(200, vec![id], REPLACED.to_owned())
        })
        .await;
        let SwapOutcome::Done { request_id } = try_swap(&ec2(&fake)).await else { panic!("{length}") };
        assert_eq!(request_id.is_some(), kept, "{length}");
    }
}
