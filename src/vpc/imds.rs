//! Queries the instance metadata service (IMDSv2) for settings that are not specified in `vipd.toml`.

use std::net::Ipv4Addr;
use std::time::Duration;

use aws_config::imds::Client;
use aws_config::imds::client::error::ImdsError as SdkImdsError;
use aws_config::provider_config::ProviderConfig;

use super::dns::CachingDnsResolver;
use super::errors::short_causes;
use super::http::http_client;
use ipnet::IpNet;
use vipd_model::{EniId, ParseError};

/// The connect timeout and the read timeout. One second is generous, because IMDS is on the same host.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of one attempt, which includes fetching a token and then the value.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The overall timeout of a read. It covers both attempts and the pause between them.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Retry once, because IMDS may throttle a request.
const ATTEMPTS: u32 = 2;

/// The size limit for a list of CIDR ranges. A VPC has at most 50 IPv4 and 50 IPv6 ranges (Amazon VPC User Guide,
/// "Quotas"), and one range takes at most 44 bytes.
const RANGES_MAX_BYTES: usize = 4096;
/// The size limit for a response that is a single word, such as the region. These values are shown to users and sent to
/// other members.
const ANSWER_MAX_BYTES: usize = 1024;

/// The region, zone and network of this instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InstanceIdentity {
    pub region: String,
    pub zone: String,
    /// The primary network interface.
    pub eni: EniId,
    /// The VPC's IPv4 and IPv6 CIDR ranges. A VIP must be outside all of them.
    pub vpc_cidrs: Vec<IpNet>,
}

/// Why a value could not be read from IMDS. The message names the configuration key that the user can set instead.
#[derive(Debug, thiserror::Error)]
pub enum ImdsError {
    #[error(
        "cannot read {what} from the instance metadata service: {message}; set {key}, or switch \
         IMDSv2 on (in a container with a hop limit of 2)"
    )]
    Read { what: &'static str, key: &'static str, message: String },
    #[error("the instance metadata service's {what} is unusable: {source}; set {key}")]
    Eni { what: &'static str, key: &'static str, source: ParseError },
    #[error(
        "the instance metadata service's {what} is unusable: \"{text}\" is not a range of addresses; set {key}"
    )]
    Cidr { what: &'static str, key: &'static str, text: String },
}

/// A value to read from IMDS. `key` is the setting in `vipd.toml` that the user can set to avoid the request.
#[derive(Clone, Copy)]
struct ImdsQuery {
    what: &'static str,
    key: &'static str,
    max_bytes: usize,
}

impl ImdsQuery {
    fn failed(self, message: impl Into<String>) -> ImdsError {
        ImdsError::Read { what: self.what, key: self.key, message: message.into() }
    }
}

const REGION: ImdsQuery = ImdsQuery { what: "the region", key: "aws.region", max_bytes: ANSWER_MAX_BYTES };
const ZONE: ImdsQuery =
    ImdsQuery { what: "the zone", key: "this member's zone in [[members]]", max_bytes: ANSWER_MAX_BYTES };
/// The error message also suggests setting `aws.region`. A configuration without `aws.eni` often lacks that key too, so
/// the request for the region would fail next.
const ENI: ImdsQuery = ImdsQuery {
    what: "the network interface",
    key: "aws.eni (and aws.region, where the file has none)",
    max_bytes: ANSWER_MAX_BYTES,
};
/// The VPC's ranges have no configuration key of their own. vipd reads them only when it also needs the interface or
/// the zone from IMDS, so the error suggests configuring the interface and the zone.
const CIDRS: ImdsQuery = ImdsQuery {
    what: "the VPC's ranges",
    key: "aws.eni, and this member's zone in [[members]]",
    max_bytes: RANGES_MAX_BYTES,
};

const ADDRESSES: ImdsQuery =
    ImdsQuery { what: "the interface's addresses", key: "aws.private_ips", max_bytes: RANGES_MAX_BYTES };

/// Notices have a higher size limit, because one response may list several scheduled events.
const NOTICES: ImdsQuery =
    ImdsQuery { what: "a notice", key: "aws.read_notices = false", max_bytes: 16 * 1024 };

const INTERFACES: &str = "/latest/meta-data/network/interfaces/macs";

/// Reads this instance's region, zone, primary network interface and VPC ranges. `endpoint` overrides the address of
/// IMDS, even if `AWS_EC2_METADATA_SERVICE_ENDPOINT` is set. Makes six requests of at most 5 s each.
pub async fn identity(endpoint: Option<&str>) -> Result<InstanceIdentity, ImdsError> {
    let client = client(endpoint, ENI)?;
    // Read the interface first, so that the error suggests setting `aws.eni` if IMDS is unreachable. Without that
    // setting, vipd can learn the interface only from IMDS.
    let interface = interface_path(&client).await?;
    let of_mac = |leaf: &str| format!("{interface}/{leaf}");
    let eni = ask(&client, of_mac("interface-id"), ENI).await?;
    let eni = eni.parse().map_err(|source| ImdsError::Eni { what: ENI.what, key: ENI.key, source })?;
    let region = ask(&client, "/latest/meta-data/placement/region".to_owned(), REGION).await?;
    let zone = "/latest/meta-data/placement/availability-zone".to_owned();
    let zone = ask(&client, zone, ZONE).await?;
    let v4 = ask(&client, of_mac("vpc-ipv4-cidr-blocks"), CIDRS).await?;
    // IMDS returns 404 if the VPC has no IPv6 ranges.
    let v6 = if_any(&client, of_mac("vpc-ipv6-cidr-blocks"), CIDRS).await?.unwrap_or_default();
    let vpc_cidrs =
        v4.split_whitespace().chain(v6.split_whitespace()).map(parse_cidr).collect::<Result<_, _>>()?;
    Ok(InstanceIdentity { region, zone, eni, vpc_cidrs })
}

fn parse_cidr(text: &str) -> Result<IpNet, ImdsError> {
    text.parse().map_err(|_| ImdsError::Cidr { what: CIDRS.what, key: CIDRS.key, text: text.to_owned() })
}

/// Reads the VPC id of the primary network interface. Returns `None` if `eni` is a different interface, because that
/// interface may be in a different VPC.
pub async fn vpc(endpoint: Option<&str>, eni: Option<&EniId>) -> Result<Option<String>, ImdsError> {
    let client = client(endpoint, ENI)?;
    let interface = interface_path(&client).await?;
    if let Some(eni) = eni
        && ask(&client, format!("{interface}/interface-id"), ENI).await? != eni.as_str()
    {
        return Ok(None);
    }
    ask(&client, format!("{interface}/vpc-id"), ENI).await.map(Some)
}

/// Reads the private IPv4 addresses of `eni`, the primary one first. Empty if the instance has no such interface.
pub async fn private_ips(endpoint: Option<&str>, eni: &EniId) -> Result<Vec<Ipv4Addr>, ImdsError> {
    let client = client(endpoint, ADDRESSES)?;
    let macs = ask(&client, format!("{INTERFACES}/"), ADDRESSES).await?;
    for mac in macs.split_whitespace().map(|mac| mac.trim_end_matches('/')).filter(|mac| is_mac(mac)) {
        if ask(&client, format!("{INTERFACES}/{mac}/interface-id"), ADDRESSES).await? == eni.as_str() {
            let addresses = ask(&client, format!("{INTERFACES}/{mac}/local-ipv4s"), ADDRESSES).await?;
            return Ok(addresses.split_whitespace().filter_map(|ip| ip.parse().ok()).collect());
        }
    }
    Ok(Vec::new())
}

/// Returns `None` if IMDS does not tell it, because nothing depends on it.
pub async fn instance_type(endpoint: Option<&str>) -> Option<String> {
    ask(&client(endpoint, ZONE).ok()?, "/latest/meta-data/instance-type".to_owned(), ZONE).await.ok()
}

/// Reads the id of this instance's zone, such as `euw1-az1`.
pub async fn zone_id(endpoint: Option<&str>) -> Result<String, ImdsError> {
    ask(&client(endpoint, ZONE)?, "/latest/meta-data/placement/availability-zone-id".to_owned(), ZONE).await
}

/// An IMDS client for polling AWS's notices. It reuses its session token across requests.
pub(super) struct ImdsNoticeClient(Client);

impl ImdsNoticeClient {
    pub(super) fn new() -> Result<Self, ImdsError> {
        client(None, NOTICES).map(Self)
    }

    /// Reads the metadata at the path `item`. Returns `None` if it does not exist.
    pub(super) async fn get(&self, item: &str) -> Result<Option<String>, ImdsError> {
        if_any(&self.0, format!("/latest/meta-data/{item}"), NOTICES).await
    }
}

/// Returns the IMDS path of the instance's primary network interface.
async fn interface_path(client: &Client) -> Result<String, ImdsError> {
    let mac = ask(client, "/latest/meta-data/mac".to_owned(), ENI).await?;
    if !is_mac(&mac) {
        return Err(ENI.failed("its MAC address is none"));
    }
    Ok(format!("{INTERFACES}/{mac}"))
}

/// Returns true if `text` is a MAC address like `0e:11:22:33:44:55`. The check is needed because the address goes into
/// a request path, and the SDK panics on an invalid URI.
fn is_mac(text: &str) -> bool {
    let pair = |part: &str| part.len() == 2 && part.chars().all(|c| c.is_ascii_hexdigit());
    text.split(':').count() == 6 && text.split(':').all(pair)
}

/// Reads only the region.
pub async fn region(endpoint: Option<&str>) -> Result<String, ImdsError> {
    let client = client(endpoint, REGION)?;
    ask(&client, "/latest/meta-data/placement/region".to_owned(), REGION).await
}

fn client(endpoint: Option<&str>, question: ImdsQuery) -> Result<Client, ImdsError> {
    let config = ProviderConfig::without_region()
        .with_behavior_version(Some(super::behavior_version()))
        .with_http_client(http_client(&CachingDnsResolver::default()));
    let builder = Client::builder()
        .configure(&config)
        .max_attempts(ATTEMPTS)
        .connect_timeout(STEP_TIMEOUT)
        .read_timeout(STEP_TIMEOUT)
        .operation_attempt_timeout(ATTEMPT_TIMEOUT)
        .operation_timeout(READ_TIMEOUT);
    let builder = match endpoint {
        None => builder,
        Some(url) => builder.endpoint(url).map_err(|error| question.failed(format!("{url}: {error}")))?,
    };
    Ok(builder.build())
}

async fn ask(client: &Client, path: String, question: ImdsQuery) -> Result<String, ImdsError> {
    let answer = if_any(client, path, question).await?;
    answer.filter(|text| !text.is_empty()).ok_or_else(|| question.failed("it knows none"))
}

/// Reads `path` from IMDS. Returns `None` on a 404 response.
async fn if_any(client: &Client, path: String, question: ImdsQuery) -> Result<Option<String>, ImdsError> {
    match client.get(path).await {
        Ok(text) if text.as_ref().len() > question.max_bytes => {
            Err(question.failed(format!("an answer of {} bytes is none", text.as_ref().len())))
        }
        Ok(text) => Ok(Some(text.as_ref().trim().to_owned())),
        Err(SdkImdsError::ErrorResponse(answer)) if answer.response().status().as_u16() == 404 => Ok(None),
        // Show only the status, because the error's own text contains the whole response.
        Err(SdkImdsError::ErrorResponse(answer)) => {
            Err(question.failed(format!("HTTP status {}", answer.response().status().as_u16())))
        }
        Err(error) => Err(question.failed(short_causes(&error))),
    }
}
