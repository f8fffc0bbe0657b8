//! The entry point of the `ec2` fuzz target (`crate::fuzz`). An arbitrary status and body pass through the client's
//! size limit, the SDK's deserialiser and this adapter's error handling. No connection is made; the tests in
//! `src/vpc/tests/vpc` cover connections.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a fuzz target must panic if a response is misinterpreted"
)]

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use aws_config::{Region, SdkConfig};
use aws_sdk_ec2::config::{
    Credentials, HttpClient, RuntimeComponents, SharedCredentialsProvider, SharedHttpClient,
};
use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, HttpConnectorSettings, SharedHttpConnector,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use aws_smithy_runtime_api::http::StatusCode;
use aws_smithy_types::body::SdkBody;
use http_body_util::BodyExt as _;

use super::ec2::Ec2Client;
use super::http::bounded;
use super::{Cloud, CloudError, Ec2RequestStamp, GateRefusalReason, RouteSwap, RouteSwapAction, SwapOutcome};
use vipd_cloud_traits::inspect::CloudInspector as _;
use vipd_config::{AwsConfig, SourceDestCheck};
use vipd_engine::decide::{Gate, Permit};
use vipd_model::{Epoch, RouteKey, Term, Vip};
use vipd_runtime::clock;

/// The maximum length of an error text that is built from a response.
const TEXT_MAX: usize = 2000;

const STAMP: Ec2RequestStamp = Ec2RequestStamp { term: Term(7), epoch: Epoch(93) };

/// An HTTP client that returns the same response to every request.
#[derive(Clone, Debug)]
struct FixedResponse {
    status: u16,
    body: Vec<u8>,
}

impl HttpConnector for FixedResponse {
    fn call(&self, mut request: HttpRequest) -> HttpConnectorFuture {
        // hyper accepts only three-digit status codes (RFC 9110, section 15).
        let status = StatusCode::try_from(self.status).expect("100 to 999");
        let answer = HttpResponse::new(status, SdkBody::from(self.body.clone()));
        let sent = mem::replace(request.body_mut(), SdkBody::taken());
        HttpConnectorFuture::new(async move {
            // Consume the request's body, because a response counts only if the request was sent.
            sent.collect().await.map_err(|e| ConnectorError::other(e, None))?;
            Ok(answer)
        })
    }
}

impl HttpClient for FixedResponse {
    fn http_connector(&self, _: &HttpConnectorSettings, _: &RuntimeComponents) -> SharedHttpConnector {
        SharedHttpConnector::new(self.clone())
    }
}

impl FixedResponse {
    fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).trim().to_owned()
    }

    fn ec2(&self) -> Ec2Client {
        let credentials = Credentials::new("AKIDEXAMPLE", "secret", None, None, "test");
        let sdk = SdkConfig::builder()
            .behavior_version(super::behavior_version())
            .region(Region::new("eu-west-1"))
            .credentials_provider(SharedCredentialsProvider::new(credentials))
            .http_client(bounded(SharedHttpClient::new(self.clone())))
            .build();
        let config = AwsConfig {
            region: Some("eu-west-1".to_owned()),
            route_tables: vec!["rtb-0a".parse().unwrap(), "rtb-0b".parse().unwrap()],
            route_table_tag: None,
            table_zones: Default::default(),
            private_ips: Vec::new(),
            eni: None,
            endpoint_url: Some("http://10.0.0.2:5000".to_owned()),
            assume_role_arn: None,
            assume_role_external_id: None,
            use_proxy: false,
            read_notices: false,
            create_missing: false,
            source_dest_check: SourceDestCheck::Verify,
            attempt_timeout: Duration::from_secs(10),
            reconcile: Duration::from_secs(10),
            warm_connections: 8,
        };
        Ec2Client::with_config(&sdk, &config, &"edge".parse().unwrap(), &"az-a".parse().unwrap(), &vips())
    }
}

fn vips() -> [Vip; 2] {
    ["192.168.77.10/32".parse().unwrap(), "fd00:77::10/128".parse().unwrap()]
}

fn swap(verb: RouteSwapAction) -> RouteSwap {
    let route = RouteKey::Overlay { table: "rtb-0a".parse().unwrap(), vip: vips()[0] };
    RouteSwap { route, eni: "eni-0a".parse().unwrap(), action: verb }
}

/// The first byte chooses the request, the next two are the status, and the rest is the body.
pub fn ec2(data: &[u8]) {
    let Some((&[question, high, low], body)) = data.split_first_chunk::<3>() else { return };
    let status = u16::from_be_bytes([high, low]) % 900 + 100;
    let response = FixedResponse { status, body: body.to_vec() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let ec2 = response.ec2();
        let eni = "eni-0a".parse().unwrap();
        match question % 7 {
            0 => check_swap(&response, &ec2, RouteSwapAction::Replace).await,
            1 => check_swap(&response, &ec2, RouteSwapAction::Create).await,
            2 => check_read(&ec2).await,
            3 => assert_short(ec2.eni_facts(&eni, STAMP).await.err().as_ref()),
            4 => assert_short(ec2.fix_source_dest_check(&eni, STAMP).await.err().as_ref()),
            5 => assert_short(ec2.survey(STAMP).await.err().as_ref()),
            _ => check_dry_run(&response, &ec2).await,
        }
    });
}

/// Checks the outcome of a swap. `Done` needs a complete success response, and `Refused` needs a 4xx status or
/// throttling. After any other response, the swap may have taken effect.
async fn check_swap(response: &FixedResponse, ec2: &Ec2Client, verb: RouteSwapAction) {
    let permit = Permit::for_tests(Term(7), Epoch(93), clock::now() + Duration::from_hours(1));
    let gate = Arc::new(Gate::new(Duration::from_millis(5)));
    gate.set(Some(permit));
    let root = if verb == RouteSwapAction::Replace { "ReplaceRouteResponse" } else { "CreateRouteResponse" };
    match ec2.swap(swap(verb), permit, gate).await {
        SwapOutcome::Done { request_id } => {
            let text = response.text();
            assert!((200..300).contains(&response.status), "{} for a success: {text}", response.status);
            assert!(text.contains(&format!("<{root}")) && text.ends_with(&format!("</{root}>")), "{text}");
            assert!(request_id.as_ref().is_none_or(|id| id.len() <= 64), "{request_id:?}");
        }
        SwapOutcome::Refused(error) => {
            let throttled = matches!(error, CloudError::Throttled { .. });
            assert!(
                (400..500).contains(&response.status) || throttled,
                "{} for a refusal: {error}",
                response.status
            );
            assert_short(Some(&error));
        }
        SwapOutcome::Unknown(error) => assert_short(Some(&error)),
        // The lease lasts an hour.
        SwapOutcome::Fenced(
            fenced @ (GateRefusalReason::Closed
            | GateRefusalReason::Superseded
            | GateRefusalReason::LeaseOver),
        ) => {
            panic!("{fenced}: the gate is open")
        }
    }
}

async fn check_read(ec2: &Ec2Client) {
    match ec2.read_routes(&[], STAMP).await {
        Ok(observed) => {
            assert_eq!(
                observed.routes.len(),
                observed.tables.len() * vips().len(),
                "each table, each VIP: {observed:?}"
            );
        }
        Err(error) => assert_short(Some(&error)),
    }
}

async fn check_dry_run(response: &FixedResponse, ec2: &Ec2Client) {
    match ec2.dry_run(swap(RouteSwapAction::Replace), STAMP).await {
        Ok(()) => assert!(response.text().contains("DryRunOperation"), "{}", response.text()),
        Err(error) => assert_short(Some(&error)),
    }
}

/// Asserts that the error's text is short, because it goes into logs and reports.
fn assert_short(error: Option<&CloudError>) {
    let text = error.map_or_default(ToString::to_string);
    assert!(text.len() < TEXT_MAX, "{text}");
}

const TABLES: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
    <DescribeRouteTablesResponse xmlns=\"http://ec2.amazonaws.com/doc/2016-11-15/\"><requestId>r</requestId>\
    <routeTableSet><item><routeTableId>rtb-0a</routeTableId><vpcId>vpc-1</vpcId><ownerId>123456789012</ownerId>\
    <routeSet><item><destinationCidrBlock>10.0.0.0/16</destinationCidrBlock><gatewayId>local</gatewayId>\
    <state>active</state></item><item><destinationCidrBlock>192.168.77.10/32</destinationCidrBlock>\
    <networkInterfaceId>eni-0b</networkInterfaceId><state>active</state></item><item>\
    <destinationIpv6CidrBlock>fd00:77::10/128</destinationIpv6CidrBlock><networkInterfaceId>eni-0b\
    </networkInterfaceId><state>blackhole</state></item></routeSet></item><item><routeTableId>rtb-0b</routeTableId>\
    <routeSet/></item></routeTableSet></DescribeRouteTablesResponse>";

const PAGED: &str = "<DescribeRouteTablesResponse><routeTableSet/><nextToken>more</nextToken>\
    </DescribeRouteTablesResponse>";

const INTERFACES: &str = "<DescribeNetworkInterfacesResponse xmlns=\"http://ec2.amazonaws.com/doc/2016-11-15/\">\
    <requestId>r</requestId><networkInterfaceSet><item><networkInterfaceId>eni-0a</networkInterfaceId>\
    <availabilityZone>eu-west-1a</availabilityZone><sourceDestCheck>true</sourceDestCheck><vpcId>vpc-1</vpcId>\
    </item></networkInterfaceSet></DescribeNetworkInterfacesResponse>";

fn success_body(action: &str) -> String {
    let space = "xmlns=\"http://ec2.amazonaws.com/doc/2016-11-15/\"";
    format!("<{action}Response {space}><requestId>r</requestId><return>true</return></{action}Response>")
}

fn error_body(code: &str, message: &str) -> String {
    format!(
        "<Response><Errors><Error><Code>{code}</Code><Message>{message}</Message></Error></Errors>\
         <RequestID>req-2</RequestID></Response>"
    )
}

/// Returns the target, the name and the bytes of each seed.
pub fn seeds() -> Vec<(&'static str, &'static str, Vec<u8>)> {
    let denied = "You are not authorized to perform: ec2:ReplaceRoute on resource: \
                  arn:aws:ec2:eu-west-1:123456789012:route-table/rtb-0a because no policy allows it. Encoded \
                  authorization failure message: abc";
    let absent = "There is no route defined for '192.168.77.10/32' in the route table.";
    let answers: [(&str, u8, u16, String); 12] = [
        ("replaced", 0, 200, success_body("ReplaceRoute")),
        ("created", 1, 200, success_body("CreateRoute")),
        ("tables", 2, 200, TABLES.to_owned()),
        ("pages-without-end", 2, 200, PAGED.to_owned()),
        ("interface", 3, 200, INTERFACES.to_owned()),
        ("modified", 4, 200, success_body("ModifyNetworkInterfaceAttribute")),
        ("survey", 5, 200, TABLES.to_owned()),
        ("would-replace", 6, 412, error_body("DryRunOperation", "Request would have succeeded")),
        ("denied", 0, 403, error_body("UnauthorizedOperation", denied)),
        ("throttled", 0, 503, error_body("RequestLimitExceeded", "Request limit exceeded.")),
        ("no-route", 0, 400, error_body("InvalidParameterValue", absent)),
        ("html", 0, 200, "<!DOCTYPE html><html><body>Please sign in</body></html>".to_owned()),
    ];
    let bytes = |question: u8, status: u16, body: String| {
        [&[question], (status - 100).to_be_bytes().as_slice(), body.as_bytes()].concat()
    };
    answers.map(|(name, question, status, body)| ("ec2", name, bytes(question, status, body))).to_vec()
}
