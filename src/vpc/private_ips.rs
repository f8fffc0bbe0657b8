//! Reads the private addresses of this member's interface.

use super::ec2::Ec2Client;
use super::{Ec2RequestStamp, imds};
use vipd_cloud_traits::inspect::CloudInspector as _;
use vipd_cloud_traits::private_ips::AssignedPrivateIps;
use vipd_model::EniId;

/// Reads the addresses of `eni` from the instance metadata, which works without EC2's API. Falls back to EC2.
pub async fn read(
    cloud: &Ec2Client,
    eni: &EniId,
    stamp: Ec2RequestStamp,
) -> Result<AssignedPrivateIps, String> {
    if let Ok(addresses) = imds::private_ips(None, eni).await
        && let Some((primary, secondary)) = addresses.split_first()
    {
        return Ok(AssignedPrivateIps { primary: *primary, secondary: secondary.to_vec() });
    }
    match cloud.interface_addresses(eni, stamp).await {
        Ok(found) => Ok(AssignedPrivateIps { primary: found.primary, secondary: found.secondary }),
        Err(error) => {
            Err(format!("the instance metadata do not list the addresses of {eni}, nor does EC2: {error}"))
        }
    }
}
