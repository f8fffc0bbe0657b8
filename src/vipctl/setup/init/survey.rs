//! Asks the VPC about a cluster: its security groups, its owner and its lost hosts.

use vipd_config::bundle::BlueprintHost;
use vipd_model::Name;

use super::arguments::InitArguments;
use super::discovery::DiscoveredVpc;
use super::groups::{self, SecurityGroupReview};
use super::script;
use super::setup::ClusterSetup;

/// What the VPC shows of the cluster.
pub(super) struct VpcSurvey {
    pub review: Option<SecurityGroupReview>,
    /// The member that the routes of a running cluster point to. New routes start there.
    pub owner: Option<Name>,
    pub warnings: Vec<String>,
}

/// Reads the VPC, unless `vpc` has it already. Otherwise returns the reason: most clusters can be set up without it.
pub(super) fn read_vpc(
    setup: &ClusterSetup,
    vpc: Option<DiscoveredVpc>,
    arguments: &InitArguments,
) -> Result<DiscoveredVpc, String> {
    match vpc {
        Some(vpc) => Ok(vpc),
        None if arguments.offline => Err("--offline is set".to_owned()),
        None => setup.find_vpc().map_err(|error| error.to_string()),
    }
}

pub(super) fn survey(
    setup: &ClusterSetup,
    vpc: Result<DiscoveredVpc, String>,
    last: Option<&ClusterSetup>,
    arguments: &InitArguments,
    dir: &str,
) -> VpcSurvey {
    let init = format!("vipctl init --dir {dir}");
    let review = needs_review(setup, last, arguments)
        .then(|| groups::review(setup, vpc.as_ref().map_err(Clone::clone), &init));
    let mut warnings = review.as_ref().map_or_default(|review| review.warnings.clone());
    let (Ok(vpc), Some(_)) = (vpc, last) else { return VpcSurvey { review, owner: None, warnings } };
    for BlueprintHost { name, address, is_witness, .. } in &setup.blueprint.hosts {
        if !is_witness && vpc.interface(*address).is_none() {
            warnings.push(format!(
                "EC2 no longer knows the host of {name}, so apply.sh needs --skip {name}. For its successor: {init} {name}=ADDRESS"
            ));
        }
    }
    VpcSurvey { review, owner: setup.owner(&vpc), warnings }
}

/// Returns true if this run should review the security groups. A cluster without VIPs needs no review, because only VIP
/// traffic is forwarded.
fn needs_review(setup: &ClusterSetup, last: Option<&ClusterSetup>, arguments: &InitArguments) -> bool {
    let is_asked = !arguments.ports.is_empty() || !arguments.clients.is_empty() || arguments.untracked;
    let has_news = last.is_none_or(|last| !script::covers(last, setup));
    (is_asked || has_news) && !setup.blueprint.vips.is_empty()
}
