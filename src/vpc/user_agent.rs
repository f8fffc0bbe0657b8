//! The suffix of every request's User-Agent header. It records in CloudTrail the term and epoch in which the request
//! was made.

use crate::Ec2RequestStamp;
use vipd_model::Name;

/// Returns a suffix like ` vipd/VERSION (cluster=edge; member=az-a; term=7; epoch=93)`, including the leading space.
pub(super) fn suffix(cluster: &Name, member: &Name, stamp: Ec2RequestStamp) -> String {
    format!(
        " vipd/{} (cluster={cluster}; member={member}; term={}; epoch={})",
        env!("CARGO_PKG_VERSION"),
        stamp.term,
        stamp.epoch,
    )
}
