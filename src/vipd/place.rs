//! Determines this member's zone and network interface, and connects to the EC2 API in its region.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;

use vipd_cloud_traits::inspect::CloudInspector as _;
use vipd_config::Config;
use vipd_model::Vip;
use vipd_node::metrics::Metrics;
use vipd_node::rpc::status::LocalHostInfo;
use vipd_vpc::ec2::{Ec2Client, Ec2RequestMetrics};
use vipd_vpc::{Ec2RequestStamp, imds};

/// The error for a VIP that lies inside the VPC's address ranges (FAULTS 59). The ranges normally come from IMDS. If
/// the configuration is complete enough to skip IMDS, they come from the route tables.
#[derive(Debug, thiserror::Error)]
#[error(
    "{vip} lies inside the VPC's CIDR {cidr}: EC2 delivers that by itself, and no route can change it; \
     choose an address outside of every CIDR of the VPC"
)]
pub struct VipInsideVpcError {
    vip: Vip,
    cidr: String,
}

/// Determines this member's zone and ENI. Values that are missing from the configuration are fetched from IMDS.
pub async fn who_am_i(config: &Config) -> anyhow::Result<LocalHostInfo> {
    let listed = config.members.iter().find(|m| m.name == config.member);
    let zone = listed.and_then(|m| m.zone.clone());
    let eni = config.aws.eni.clone();
    let zone_id = zone_id(config).await;
    if config.is_witness() || (zone.is_some() && eni.is_some()) {
        return Ok(LocalHostInfo { zone: zone.unwrap_or_default(), zone_id, eni, instance_type: None });
    }
    let identity = match imds::identity(None).await {
        Ok(identity) => identity,
        // Continue without a zone. The member can still serve, though only as a substitute for other members.
        Err(_) if eni.is_some() => {
            return Ok(LocalHostInfo { zone: String::new(), zone_id, eni, instance_type: None });
        }
        Err(error) => return Err(error).context("aws.eni is not in the file and IMDS does not tell it"),
    };
    outside(config, &identity.vpc_cidrs)?;
    let instance_type =
        tokio::time::timeout(OPTIONAL_IMDS_WAIT, imds::instance_type(None)).await.ok().flatten();
    Ok(LocalHostInfo {
        zone: zone.unwrap_or(identity.zone),
        zone_id,
        eni: Some(eni.unwrap_or(identity.eni)),
        instance_type,
    })
}

/// Fetches this member's zone ID from IMDS if `aws.assume_role_arn` is set. In that case the route tables may belong to
/// another account, which may use different names for the same zones.
async fn zone_id(config: &Config) -> Option<String> {
    if config.aws.assume_role_arn.is_none() || config.is_witness() {
        return None;
    }
    tokio::time::timeout(OPTIONAL_IMDS_WAIT, imds::zone_id(None)).await.ok()?.ok()
}

fn outside<'a>(
    config: &Config,
    cidrs: impl IntoIterator<Item = &'a ipnet::IpNet> + Clone,
) -> Result<(), VipInsideVpcError> {
    for vip in &config.vip.addresses {
        if let Some(cidr) = cidrs.clone().into_iter().find(|c| c.contains(&vip.ip())) {
            return Err(VipInsideVpcError { vip: *vip, cidr: cidr.to_string() });
        }
    }
    Ok(())
}

/// The timeout for reading the route tables at startup, regardless of `aws.attempt_timeout_ms`. It is short because the
/// engine starts only after this read, and the member starts no election until then.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails if a VIP lies inside the VPC, according to the `local` routes of the route tables. If the tables cannot be
/// read, startup continues, and the doctor and the log report the problem. A witness skips the check.
pub async fn vips_are_outside(config: &Config, cloud: &Ec2Client) -> anyhow::Result<()> {
    if config.is_witness() {
        return Ok(());
    }
    vipd_runtime::fault!(wait "start.survey");
    let error = match tokio::time::timeout(SURVEY_TIMEOUT, cloud.survey(Ec2RequestStamp::default())).await {
        Ok(Ok(tables)) => return Ok(outside(config, tables.iter().flat_map(|t| &t.local))?),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("EC2 did not answer within {} s", SURVEY_TIMEOUT.as_secs()),
    };
    tracing::warn!(%error, "whether a VIP lies inside the VPC is not known: the tables cannot be read");
    Ok(())
}

/// How long startup waits for an optional value from IMDS.
const OPTIONAL_IMDS_WAIT: Duration = Duration::from_secs(1);

pub async fn connect(config: &Config, metrics: Metrics) -> anyhow::Result<Ec2Client> {
    let mut aws = config.aws.clone();
    if config.is_witness() && aws.region.is_none() {
        let region = tokio::time::timeout(OPTIONAL_IMDS_WAIT, imds::region(None)).await;
        aws.region = Some(region.ok().and_then(Result::ok).unwrap_or_else(|| "none".to_owned()));
    }
    let cloud = Ec2Client::connect(&aws, &config.cluster, &config.member, &config.vip.addresses).await?;
    Ok(cloud.with_elastic_ips(&config.vip.elastic_ips).on_request(Arc::new(move |r: Ec2RequestMetrics| {
        metrics.record_ec2_request(r.operation, r.outcome, r.took)
    })))
}
