//! `vpc::ec2` and `vpc::imds` against a server on loopback. F-a, F-b: docs/internals/FENCING.md; the
//! numbers in the names: FAULTS.md.

mod answers;
mod by_proxy;
mod connections;
mod credentials;
mod fake_http;
mod fence;
mod instance;
mod listed_and_tagged;
mod mutated;
mod other_vpc;
mod reads;
mod signature;

use std::sync::Arc;
use std::time::Duration;

use aws_config::{Region, SdkConfig};
use aws_sdk_ec2::config::{Credentials, SharedCredentialsProvider};

use fake_http::Fake;
use vipd_config::{AwsConfig, SourceDestCheck};
use vipd_engine::decide::{Gate, Permit};
use vipd_model::{Epoch, RouteKey, Term, Time};
use vipd_runtime::clock;
use vipd_vpc::ec2::Ec2Client;
use vipd_vpc::{Cloud, Ec2RequestStamp, RouteSwap, RouteSwapAction, SwapOutcome};

const REPLACED: &str = "<ReplaceRouteResponse xmlns=\"http://ec2.amazonaws.com/doc/2016-11-15/\">\
    <requestId>req-1</requestId><return>true</return></ReplaceRouteResponse>";
const STAMP: Ec2RequestStamp = Ec2RequestStamp { term: Term(7), epoch: Epoch(93) };

fn config(url: String) -> AwsConfig {
    AwsConfig {
        region: Some("eu-west-1".to_owned()),
        route_tables: vec!["rtb-0a".parse().unwrap(), "rtb-0b".parse().unwrap()],
        route_table_tag: None,
        table_zones: Default::default(),
        private_ips: Vec::new(),
        eni: None,
        endpoint_url: Some(url),
        assume_role_arn: None,
        assume_role_external_id: None,
        use_proxy: false,
        read_notices: false,
        create_missing: false,
        source_dest_check: SourceDestCheck::Verify,
        // Far more than loopback needs: only tests of timeouts set less.
        attempt_timeout: Duration::from_secs(10),
        reconcile: Duration::from_secs(10),
        warm_connections: 8,
    }
}

fn sdk() -> SdkConfig {
    let credentials = Credentials::new("AKIDEXAMPLE", "secret", None, None, "test");
    SdkConfig::builder()
        .behavior_version(vipd_vpc::behavior_version())
        .region(Region::new("eu-west-1"))
        .credentials_provider(SharedCredentialsProvider::new(credentials))
        .build()
}

fn ec2_with(sdk: &SdkConfig, config: &AwsConfig) -> Ec2Client {
    let vips = ["192.168.77.10/32".parse().unwrap(), "fd00:77::10/128".parse().unwrap()];
    Ec2Client::with_config(sdk, config, &"edge".parse().unwrap(), &"az-a".parse().unwrap(), &vips)
}

fn ec2(fake: &Fake) -> Ec2Client {
    ec2_with(&sdk(), &config(format!("http://{}", fake.addr)))
}

fn swap() -> RouteSwap {
    let route =
        RouteKey::Overlay { table: "rtb-0a".parse().unwrap(), vip: "192.168.77.10/32".parse().unwrap() };
    RouteSwap { route, eni: "eni-0a".parse().unwrap(), action: RouteSwapAction::Replace }
}

fn far() -> Time {
    clock::now() + Duration::from_secs(3600)
}

/// A permit, and a gate that is open for it.
fn open() -> (Permit, Arc<Gate>) {
    let permit = Permit::for_tests(Term(7), Epoch(93), far());
    let gate = Arc::new(Gate::new(Duration::from_millis(5)));
    gate.set(Some(permit));
    (permit, gate)
}

async fn try_swap(ec2: &Ec2Client) -> SwapOutcome {
    let (permit, gate) = open();
    ec2.swap(swap(), permit, gate).await
}

fn error(code: &str, message: &str) -> String {
    format!(
        "<Response><Errors><Error><Code>{code}</Code><Message>{message}</Message></Error></Errors>\
         <RequestID>req-2</RequestID></Response>"
    )
}
