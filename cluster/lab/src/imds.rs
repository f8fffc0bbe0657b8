//! Emulates IMDSv2, the instance metadata service with session tokens. A request's source address identifies the
//! instance.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use axum::Router;
use axum::extract::{ConnectInfo, Request, State as Shared};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use tokio::sync::{Mutex, watch};

use crate::clock::{boot_ns, rfc3339, unix_ms};
use crate::ec2::addresses::PublicIps;
use crate::notice::Notice;
use crate::spec::{ACCOUNT, Spec, VPC_CIDR, VPC_CIDR_V6, VPC_ID, Zone};

/// How many tokens are kept. Each member needs a handful, and the oldest are dropped first.
const MAX_TOKENS: usize = 1024;
/// The role of every instance.
const ROLE: &str = "vipd";
const TTL: &str = "x-aws-ec2-metadata-token-ttl-seconds";
const TOKEN: &str = "x-aws-ec2-metadata-token";
/// A session token goes on with the Unix time at which it expires.
const SESSION_TOKEN: &str = "lab-session-token-";

/// Returns true if a request is signed with credentials that this service has issued, and that have expired.
pub fn has_expired(headers: &HeaderMap) -> bool {
    let token = headers.get("x-amz-security-token").and_then(|value| value.to_str().ok());
    let end = token.and_then(|token| token.strip_prefix(SESSION_TOKEN)?.parse::<u64>().ok());
    end.is_some_and(|end| end < unix_ms() / 1_000)
}

pub struct Imds {
    spec: Spec,
    public_ips: watch::Receiver<PublicIps>,
    /// If this is off, every request gets 503. (`vip-lab cut MEMBER --from imds` makes the service unreachable.)
    pub on: AtomicBool,
    /// If this is off, the role's path returns 404, as on an instance without an instance profile.
    pub credentials: AtomicBool,
    /// How long the next credentials last.
    pub lifetime_s: AtomicU64,
    issued: parking_lot::Mutex<Vec<Issued>>,
    /// Each member's notice, and the announced time of the interruption.
    notices: parking_lot::Mutex<BTreeMap<String, (Notice, u64)>>,
    tokens: Mutex<VecDeque<Token>>,
    next: AtomicU64,
}

/// A record of credentials that were issued to a member.
#[derive(Clone, Debug, serde::Serialize)]
pub struct Issued {
    member: String,
    at_boot_ns: u64,
    lifetime_s: u64,
}

struct Token {
    text: String,
    source: std::net::IpAddr,
    ends_ns: u64,
}

impl Imds {
    /// Creates a service that is switched on and has credentials.
    pub fn new(spec: Spec, public_ips: watch::Receiver<PublicIps>) -> Arc<Self> {
        Arc::new(Self {
            spec,
            public_ips,
            on: AtomicBool::new(true),
            credentials: AtomicBool::new(true),
            lifetime_s: AtomicU64::new(3_600),
            issued: parking_lot::Mutex::default(),
            notices: parking_lot::Mutex::default(),
            tokens: Mutex::default(),
            next: AtomicU64::new(boot_ns()),
        })
    }

    /// Returns the service's router. It needs `ConnectInfo<SocketAddr>`.
    pub fn router(self: Arc<Self>) -> Router {
        Router::new().fallback(serve).with_state(self)
    }

    /// Returns the credentials that were issued so far, the oldest first.
    pub fn issued(&self) -> Vec<Issued> {
        self.issued.lock().clone()
    }

    /// Shows `notice` to the member in `zone` from now on.
    pub fn announce(&self, zone: &Zone, notice: Notice, in_s: u32) {
        let at = unix_ms() / 1_000 + u64::from(in_s);
        self.notices.lock().insert(zone.member.clone(), (notice, at));
    }

    fn notice(&self, zone: &Zone, path: &str) -> Option<String> {
        let notices = self.notices.lock();
        let (notice, at) = notices.get(&zone.member).copied().unwrap_or_default();
        notice.metadata(path, at)
    }

    async fn issue(&self, headers: &HeaderMap, source: SocketAddr) -> (StatusCode, String) {
        let ttl = headers.get(TTL).and_then(|v| v.to_str().ok()).and_then(|v| v.parse::<u64>().ok());
        let Some(ttl) = ttl.filter(|ttl| (1..=21_600).contains(ttl)) else {
            return (StatusCode::BAD_REQUEST, String::new());
        };
        // A PUT that came through a proxy is refused, as on EC2.
        if headers.contains_key("x-forwarded-for") {
            return (StatusCode::FORBIDDEN, String::new());
        }
        let text = format!("AQAEALab{:024x}==", self.next.fetch_add(1, Ordering::Relaxed));
        let mut tokens = self.tokens.lock().await;
        if tokens.len() >= MAX_TOKENS {
            tokens.pop_front();
        }
        let ends_ns = boot_ns().saturating_add(ttl.saturating_mul(1_000_000_000));
        tokens.push_back(Token { text: text.clone(), source: source.ip(), ends_ns });
        (StatusCode::OK, text)
    }

    async fn has_valid_token(&self, headers: &HeaderMap, source: SocketAddr) -> bool {
        let Some(token) = headers.get(TOKEN).and_then(|v| v.to_str().ok()) else { return false };
        let now_ns = boot_ns();
        self.tokens
            .lock()
            .await
            .iter()
            .any(|t| t.text == token && t.source == source.ip() && now_ns < t.ends_ns)
    }

    fn metadata(&self, zone: &Zone, path: &str) -> Option<String> {
        let interface = format!("network/interfaces/macs/{}/", zone.mac);
        let text = match path {
            "placement/region" => self.spec.region.clone(),
            "placement/availability-zone" => zone.zone.clone(),
            "placement/availability-zone-id" => self.spec.zone_id(zone),
            "mac" => zone.mac.clone(),
            "instance-id" => zone.instance.clone(),
            "instance-type" => "c7g.large".into(),
            "local-ipv4" => zone.ip.to_string(),
            "public-ipv4" => self.public_ips.borrow().get(&zone.ip)?.to_string(),
            "local-hostname" | "hostname" => {
                format!("ip-{}.{}.compute.internal", zone.ip.to_string().replace('.', "-"), self.spec.region)
            }
            "services/domain" if self.spec.partition() == "aws-cn" => "amazonaws.com.cn".into(),
            "services/domain" => "amazonaws.com".into(),
            "services/partition" => self.spec.partition().into(),
            "network/interfaces/macs" | "network/interfaces/macs/" => format!("{}/", zone.mac),
            "iam/info" if self.credentials.load(Ordering::Relaxed) => {
                let arn = format!("arn:{}:iam::{ACCOUNT}:instance-profile/{ROLE}", self.spec.partition());
                serde_json::json!({"Code": "Success", "LastUpdated": time_from_now(0), "InstanceProfileArn": arn, "InstanceProfileId": "AIPALAB"}).to_string()
            }
            "iam/security-credentials" | "iam/security-credentials/"
                if self.credentials.load(Ordering::Relaxed) =>
            {
                ROLE.into()
            }
            "iam/security-credentials/vipd" if self.credentials.load(Ordering::Relaxed) => {
                let lifetime_s = self.lifetime_s.load(Ordering::Relaxed);
                let issued = Issued { member: zone.member.clone(), at_boot_ns: boot_ns(), lifetime_s };
                self.issued.lock().push(issued);
                let token = format!("{SESSION_TOKEN}{}", (unix_ms() / 1_000).saturating_add(lifetime_s));
                serde_json::json!({
                    "Code": "Success", "LastUpdated": time_from_now(0), "Type": "AWS-HMAC",
                    "AccessKeyId": format!("ASIALAB{}", zone.letter.to_uppercase()),
                    "SecretAccessKey": "lab-secret", "Token": token, "Expiration": time_from_now(lifetime_s),
                })
                .to_string()
            }
            other => return of_interface(zone, &self.public_ips.borrow(), other.strip_prefix(&interface)?),
        };
        Some(text)
    }
}

fn of_interface(zone: &Zone, public_ips: &PublicIps, key: &str) -> Option<String> {
    let public: Vec<_> =
        zone.private_ips().filter_map(|ip| public_ips.get(&ip)).map(ToString::to_string).collect();
    let text: &str = match key {
        "" => {
            let public = if public.is_empty() { "" } else { "public-ipv4s\n" };
            return Some(format!(
                "device-number\ninterface-id\nlocal-ipv4s\nmac\nowner-id\n{public}subnet-id\nsubnet-ipv4-cidr-block\n\
                 vpc-id\nvpc-ipv4-cidr-block\nvpc-ipv4-cidr-blocks\nvpc-ipv6-cidr-blocks"
            ));
        }
        "interface-id" => &zone.eni,
        "device-number" => "0",
        "mac" => &zone.mac,
        "owner-id" => ACCOUNT,
        "subnet-id" => &zone.subnet,
        "subnet-ipv4-cidr-block" => &zone.cidr,
        "vpc-id" => VPC_ID,
        "vpc-ipv4-cidr-block" | "vpc-ipv4-cidr-blocks" => VPC_CIDR,
        "vpc-ipv6-cidr-blocks" => VPC_CIDR_V6,
        "local-ipv4s" => &zone.private_ips().map(|ip| ip.to_string()).collect::<Vec<_>>().join("\n"),
        "public-ipv4s" if !public.is_empty() => &public.join("\n"),
        _ => return None,
    };
    Some(text.into())
}

fn time_from_now(ahead_s: u64) -> String {
    rfc3339(unix_ms() / 1_000 + ahead_s)
}

/// Returns the HTML page that IMDS sends with every error.
fn error_page(status: StatusCode) -> String {
    let title = format!("{} - {}", status.as_u16(), status.canonical_reason().unwrap_or_default());
    format!(
        r#"<?xml version="1.0" encoding="iso-8859-1"?>
<!DOCTYPE html PUBLIC "-//W3C//DTD XHTML 1.0 Transitional//EN"
 "http://www.w3.org/TR/xhtml1/DTD/xhtml1-transitional.dtd">
<html xmlns="http://www.w3.org/1999/xhtml" xml:lang="en" lang="en">
 <head>
  <title>{title}</title>
 </head>
 <body>
  <h1>{title}</h1>
 </body>
</html>
"#
    )
}

/// Handles a request. A response with a token repeats the TTL header, because the SDKs reject a token without it.
async fn serve(imds: Shared<Arc<Imds>>, source: ConnectInfo<SocketAddr>, request: Request) -> Response {
    let ttl = request.headers().get(TTL).cloned();
    let token = request.method() == Method::PUT;
    let (status, text) = answer(imds, source, request).await;
    let (kind, text) =
        if status.is_success() { ("text/plain", text) } else { ("text/html", error_page(status)) };
    let mut response = (status, [(header::CONTENT_TYPE, kind)], text).into_response();
    if let Some(ttl) = ttl
        && token
        && response.status() == StatusCode::OK
    {
        response.headers_mut().insert(TTL, ttl);
    }
    response
}

async fn answer(
    Shared(imds): Shared<Arc<Imds>>,
    ConnectInfo(source): ConnectInfo<SocketAddr>,
    request: Request,
) -> (StatusCode, String) {
    if !imds.on.load(Ordering::Relaxed) {
        return (StatusCode::SERVICE_UNAVAILABLE, String::new());
    }
    let Some(zone) = imds.spec.member_at(source.ip()) else { return (StatusCode::NOT_FOUND, String::new()) };
    let path = request.uri().path();
    if request.method() == Method::PUT && path == "/latest/api/token" {
        return imds.issue(request.headers(), source).await;
    }
    if request.method() != Method::GET {
        return (StatusCode::METHOD_NOT_ALLOWED, String::new());
    }
    if !imds.has_valid_token(request.headers(), source).await {
        return (StatusCode::UNAUTHORIZED, String::new());
    }
    if path == "/latest/dynamic/instance-identity/document" {
        let document = serde_json::json!({"region": imds.spec.region, "availabilityZone": zone.zone, "instanceId": zone.instance,
            "privateIp": zone.ip, "accountId": ACCOUNT, "version": "2017-09-30"});
        return (StatusCode::OK, document.to_string());
    }
    match path
        .strip_prefix("/latest/meta-data/")
        .and_then(|path| imds.metadata(zone, path).or_else(|| imds.notice(zone, path)))
    {
        Some(text) => (StatusCode::OK, text),
        None => (StatusCode::NOT_FOUND, String::new()),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn metadata_reflects_a_china_region() {
        let mut spec = Spec::new("vip", Path::new("/run/x"), 3, 3).unwrap();
        spec.move_to("cn-north-1");
        let imds = Imds::new(spec, watch::channel(PublicIps::new()).1);
        let read = |path: &str| imds.metadata(&imds.spec.zones[1], path).unwrap();
        assert_eq!(read("placement/region"), "cn-north-1");
        assert_eq!(read("placement/availability-zone"), "cn-north-1b");
        assert_eq!(read("placement/availability-zone-id"), "cnn1-az2");
        assert_eq!(
            (read("services/partition").as_str(), read("services/domain").as_str()),
            ("aws-cn", "amazonaws.com.cn")
        );
        assert!(read("iam/info").contains("arn:aws-cn:iam::"));
        let of_interface =
            |key: &str| read(&format!("network/interfaces/macs/{}/{key}", imds.spec.zones[1].mac));
        assert_eq!(of_interface("vpc-ipv6-cidr-blocks"), VPC_CIDR_V6, "as DescribeRouteTables has it");
        assert!(of_interface("").lines().any(|key| key == "vpc-ipv6-cidr-blocks"));
        assert!(error_page(StatusCode::NOT_FOUND).contains("<title>404 - Not Found</title>"));
    }
}
