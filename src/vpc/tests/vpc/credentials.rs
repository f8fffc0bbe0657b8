//! The credentials with which calls are signed. The instance metadata, STS and EC2 are fakes, which verify each signature.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::assert_matches;
use std::time::{Duration, Instant};

use aws_config::imds::credentials::ImdsCredentialsProvider;
use aws_config::provider_config::ProviderConfig;

use vipd_vpc::dns::CachingDnsResolver;
use vipd_vpc::ec2::Ec2Client;
use vipd_vpc::http::http_client;
use vipd_vpc::{SwapOutcome, behavior_version};

use super::fake_http::{Asked, Fake, Reply, status, xml};
use super::signature::{secret_of, signer, token_of};
use super::{REPLACED, config, error, try_swap};

const EXPIRY: &str = "2100-01-01T00:00:00Z";

/// The instance metadata of a host with `role`. The role's name is also its access key.
fn metadata_of(role: &'static str) -> impl Fn(&Asked) -> Reply {
    move |asked| match asked.path.strip_prefix("/latest/meta-data/iam/security-credentials/") {
        None => {
            let ttl = ("x-aws-ec2-metadata-token-ttl-seconds".to_owned(), "21600".to_owned());
            Reply::Full(200, vec![ttl], "token".to_owned())
        }
        Some("") => status(200, role),
        Some(_) => {
            let credentials = serde_json::json!({
                "Code": "Success", "AccessKeyId": role, "SecretAccessKey": secret_of(role), "Token": token_of(role),
                "Expiration": EXPIRY,
            });
            status(200, credentials.to_string())
        }
    }
}

/// An EC2 that accepts only `access_key`, and refuses everything else with `code`.
fn ec2_for(access_key: &'static str, code: &'static str) -> impl Fn(&Asked) -> Reply {
    move |asked| match signer(asked, "ec2") == Some(access_key) {
        true => xml(REPLACED),
        false => status(403, error(code, "refused")),
    }
}

/// An STS that issues the access key `session`, but only to `role`.
fn sts_for(role: &'static str, session: &'static str) -> impl Fn(&Asked) -> Reply {
    move |asked| {
        if signer(asked, "sts") != Some(role) {
            let denial =
                "<Code>AccessDenied</Code><Message>not authorized to perform: sts:AssumeRole</Message>";
            return status(403, format!("<ErrorResponse><Error>{denial}</Error></ErrorResponse>"));
        }
        xml(format!(
            "<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>{session}</AccessKeyId>\
             <SecretAccessKey>{}</SecretAccessKey><SessionToken>{}</SessionToken><Expiration>{EXPIRY}</Expiration>\
             </Credentials></AssumeRoleResult></AssumeRoleResponse>",
            secret_of(session),
            token_of(session)
        ))
    }
}

struct Aws {
    metadata: Fake,
    sts: Fake,
    ec2: Fake,
    client: Ec2Client,
}

impl Aws {
    /// Starts a host with the role `OLD`, and makes its first call.
    async fn start(assumed_role: Option<&str>) -> Self {
        let metadata = Fake::start(metadata_of("OLD")).await;
        let sts = Fake::start(sts_for("OLD", "SESSION1")).await;
        let ec2 = Fake::start(ec2_for(assumed_role.map_or("OLD", |_| "SESSION1"), "AuthFailure")).await;

        let provider = ProviderConfig::without_region()
            .with_http_client(http_client(&CachingDnsResolver::default()))
            .with_behavior_version(Some(behavior_version()));
        let imds = aws_config::imds::Client::builder().configure(&provider);
        let imds = imds.endpoint(format!("http://{}", metadata.addr)).unwrap().build();
        let source = ImdsCredentialsProvider::builder().configure(&provider).imds_client(imds).build();
        let loader = aws_config::defaults(behavior_version()).credentials_provider(source);
        let loader = loader.endpoint_url(format!("http://{}", sts.addr));
        let mut config = config(format!("http://{}", ec2.addr));
        config.assume_role_arn = assumed_role.map(str::to_owned);
        let (cluster, member) = ("edge".parse().unwrap(), "az-a".parse().unwrap());
        let client = Ec2Client::connect_with(loader, &config, &cluster, &member, &[]).await.unwrap();

        let first = try_swap(&client).await;
        assert_matches!(first, SwapOutcome::Done { .. });
        Self { metadata, sts, ec2, client }
    }

    /// Repeats a route change, as the engine does, until its outcome is the expected one.
    async fn swap_until(&self, is_expected: impl Fn(&SwapOutcome) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(30);
        let mut retries = tokio::time::interval(Duration::from_millis(20));
        loop {
            retries.tick().await;
            let outcome = try_swap(&self.client).await;
            if is_expected(&outcome) {
                return;
            }
            assert!(Instant::now() < deadline, "{outcome:?}");
        }
    }
}

fn is_done(outcome: &SwapOutcome) -> bool {
    matches!(outcome, SwapOutcome::Done { .. })
}

/// vipd edits the headers and wraps the body, and either could break the signature.
#[tokio::test]
async fn a_route_change_has_a_valid_signature() {
    let aws = Aws::start(None).await;
    let mut asked = aws.ec2.asked().remove(0);
    assert_eq!(signer(&asked, "ec2"), Some("OLD"));
    asked.body.push(b'0');
    assert_eq!(signer(&asked, "ec2"), None, "the check has to notice a change");
}

/// The former role was deleted, has expired credentials, or has lost its policy.
#[tokio::test]
async fn a_new_role_is_used_after_a_refusal() {
    for code in ["AuthFailure", "RequestExpired", "UnauthorizedOperation"] {
        let aws = Aws::start(None).await;
        aws.metadata.answer(metadata_of("NEW"));
        aws.ec2.answer(ec2_for("NEW", code));
        aws.swap_until(is_done).await;
    }
}

#[tokio::test]
async fn refusals_do_not_flood_the_metadata() {
    for (code, fetches) in [("UnauthorizedOperation", 2), ("RequestLimitExceeded", 1)] {
        let aws = Aws::start(None).await;
        aws.ec2.answer(ec2_for("NOBODY", code));
        aws.swap_until(|_| aws.ec2.asked().len() > 20).await;
        let asked = aws.metadata.asked();
        assert_eq!(asked.iter().filter(|asked| asked.path.ends_with("/OLD")).count(), fetches, "{code}");
    }
}

#[tokio::test]
async fn a_refusal_during_a_metadata_outage_keeps_the_credentials() {
    let outages: [fn(&Asked) -> Reply; 2] = [|_| Reply::Hang, |_| status(404, "")];
    for outage in outages {
        let aws = Aws::start(None).await;
        let before = aws.metadata.asked().len();
        aws.metadata.answer(outage);
        aws.ec2.answer(ec2_for("NOBODY", "AuthFailure"));
        assert!(!is_done(&try_swap(&aws.client).await));
        aws.metadata.wait(|metadata| metadata.asked().len() > before).await;
        aws.ec2.answer(ec2_for("OLD", "AuthFailure"));
        assert!(is_done(&try_swap(&aws.client).await));
    }
}

/// The other account has revoked the session, and trusts only the instance's new role.
#[tokio::test]
async fn a_new_role_assumes_the_other_accounts_role() {
    let aws = Aws::start(Some("arn:aws:iam::210987654321:role/routes")).await;
    aws.metadata.answer(metadata_of("NEW"));
    aws.sts.answer(sts_for("NEW", "SESSION2"));
    aws.ec2.answer(ec2_for("SESSION2", "RequestExpired"));
    aws.swap_until(
        |outcome| matches!(outcome, SwapOutcome::Refused(error) if error.to_string().contains("trust policy")),
    )
    .await;
    aws.swap_until(is_done).await;
}
