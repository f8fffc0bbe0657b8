//! The smallest AWS policy that this configuration needs. `vipctl iam-policy` prints it.
//!
//! ReplaceRoute and CreateRoute can be limited to route tables, by ARN or by tag, but not to single routes (Service
//! Authorization Reference, "Actions, resources, and condition keys for Amazon EC2"). So the role can change every
//! route of those tables.

use std::collections::BTreeMap;

use serde::Serialize;

use super::{Config, RoutingMode, SourceDestCheck};
use vipd_model::EniId;

/// The ARN components that may be missing from the configuration. Each `None` becomes a `*`, so the policy still works
/// but is broader than necessary.
#[derive(Clone, Debug, Default)]
pub struct ArnComponents {
    pub region: Option<String>,
    /// The account that owns the route tables.
    pub account: Option<String>,
    /// The account that owns the members' ENIs and the Elastic IPs. In a shared VPC, another account owns the tables.
    pub host_account: Option<String>,
    /// The ENIs of all members, or empty if any ENI is unknown. The policy needs all of them, because the hosts may
    /// share one role.
    pub enis: Vec<EniId>,
}

/// The policies of one cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct IamPolicySet {
    /// The policy for the members' instance role.
    pub instance: GeneratedIamPolicy,
    /// The policy for the role in `aws.assume_role_arn`. `None` if that key is not set, in which case the instance role
    /// makes all calls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub routes: Option<GeneratedIamPolicy>,
}

/// An IAM policy document.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct GeneratedIamPolicy {
    version: &'static str,
    statement: Vec<IamPolicyStatement>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct IamPolicyStatement {
    sid: &'static str,
    effect: &'static str,
    action: Vec<&'static str>,
    resource: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    condition: Option<IamPolicyCondition>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct IamPolicyCondition {
    string_equals: BTreeMap<String, String>,
}

/// The newest version of IAM's policy language.
const LANGUAGE: &str = "2012-10-17";

impl Config {
    /// Returns the least-privilege IAM policies for this configuration. They never allow deleting a route, or
    /// disassociating or releasing an Elastic IP.
    pub fn iam_policies(&self, at: &ArnComponents) -> IamPolicySet {
        let checks = self.aws.source_dest_check != SourceDestCheck::Ignore;
        let is_elastic = !self.vip.elastic_ips.is_empty();
        let is_zonal = self.vip.routing == RoutingMode::Zonal && !self.vip.addresses.is_empty();
        let interfaces = (checks || is_elastic).then_some("ec2:DescribeNetworkInterfaces");
        let addresses = is_elastic.then_some("ec2:DescribeAddresses");
        // Even a cluster with only Elastic IPs reads the route tables, because doctor looks for the route to the internet
        // gateway.
        let tables =
            || ["ec2:DescribeRouteTables"].into_iter().chain(is_zonal.then_some("ec2:DescribeSubnets"));
        let own_changes = || self.fix(at).into_iter().chain(self.associate(at));
        let look = |action| statement("Look", action, vec!["*".to_owned()]);
        match &self.aws.assume_role_arn {
            None => {
                let look = look(interfaces.into_iter().chain(tables()).chain(addresses).collect());
                let rest = self.routes(at).into_iter().chain(own_changes());
                IamPolicySet { instance: policy([look].into_iter().chain(rest).collect()), routes: None }
            }
            // Only the route table permissions go to the assumed role. The instance role keeps the permissions for the
            // ENIs and Elastic IPs, because those resources belong to the instance's account.
            Some(role) => {
                let assume = statement("AssumeRole", vec!["sts:AssumeRole"], vec![role.clone()]);
                let own = interfaces.map(|action| look([action].into_iter().chain(addresses).collect()));
                let instance = [assume].into_iter().chain(own).chain(own_changes());
                let routes = [look(tables().collect())].into_iter().chain(self.routes(at));
                IamPolicySet { instance: policy(instance.collect()), routes: Some(policy(routes.collect())) }
            }
        }
    }

    fn fix(&self, at: &ArnComponents) -> Option<IamPolicyStatement> {
        let action = vec!["ec2:ModifyNetworkInterfaceAttribute"];
        let fixes = self.aws.source_dest_check == SourceDestCheck::Fix;
        fixes.then(|| statement("FixSourceDestCheck", action, self.interfaces(at)))
    }

    /// The statement for moving Elastic IPs. It covers every member's interface, because the leader may choose any of
    /// them.
    fn associate(&self, at: &ArnComponents) -> Option<IamPolicyStatement> {
        let addresses = self.vip.elastic_ips.iter().map(|id| self.own_arn(at, "elastic-ip", id.as_str()));
        let resources = addresses.chain(self.interfaces(at)).collect();
        (!self.vip.elastic_ips.is_empty())
            .then(|| statement("MoveElasticIps", vec!["ec2:AssociateAddress"], resources))
    }

    fn interfaces(&self, at: &ArnComponents) -> Vec<String> {
        let arn = |id: &str| self.own_arn(at, "network-interface", id);
        if at.enis.is_empty() {
            vec![arn("*")]
        } else {
            at.enis.iter().map(|eni| arn(eni.as_str())).collect()
        }
    }

    /// Returns the ARN of a resource in the instance's account. If `aws.assume_role_arn` is set, the ARN uses `*` as
    /// the account ID, because the caller might know only the account that owns the route tables.
    fn own_arn(&self, at: &ArnComponents, kind: &str, id: &str) -> String {
        let account = if self.aws.assume_role_arn.is_some() { None } else { at.host_account.as_ref() };
        self.arn(at, account, kind, id)
    }

    /// The statements for changing routes: one for the listed tables, and one for those with the tag.
    fn routes(&self, at: &ArnComponents) -> Vec<IamPolicyStatement> {
        let aws = &self.aws;
        let assumed = aws.assume_role_arn.as_deref().and_then(|role| role.split(':').nth(4));
        let account = assumed.map(str::to_owned).or_else(|| at.account.clone());
        let arn = |id: &str| self.arn(at, account.as_ref(), "route-table", id);
        let mut action = vec!["ec2:ReplaceRoute"];
        if aws.create_missing {
            action.push("ec2:CreateRoute");
        }
        let mut all = Vec::new();
        if !aws.route_tables.is_empty() {
            let tables = aws.route_tables.iter().map(|table| arn(table.as_str())).collect();
            all.push(statement("Swap", action.clone(), tables));
        }
        if let Some((key, value)) = &aws.route_table_tag {
            let tagged = BTreeMap::from([(format!("aws:ResourceTag/{key}"), value.clone())]);
            let condition = Some(IamPolicyCondition { string_equals: tagged });
            all.push(IamPolicyStatement { condition, ..statement("SwapByTag", action, vec![arn("*")]) });
        }
        all
    }

    fn arn(&self, at: &ArnComponents, account: Option<&String>, kind: &str, id: &str) -> String {
        let region = at.region.as_deref();
        // Prefer the partition from the role's ARN, because a role cannot be assumed across partitions.
        let of_role = self.aws.assume_role_arn.as_deref().and_then(|role| role.split(':').nth(1));
        let partition = of_role.unwrap_or_else(|| partition(region));
        let region = region.unwrap_or("*");
        let account = account.map_or("*", String::as_str);
        format!("arn:{partition}:ec2:{region}:{account}:{kind}/{id}")
    }
}

fn policy(statement: Vec<IamPolicyStatement>) -> GeneratedIamPolicy {
    GeneratedIamPolicy { version: LANGUAGE, statement }
}

fn statement(sid: &'static str, action: Vec<&'static str>, resource: Vec<String>) -> IamPolicyStatement {
    IamPolicyStatement { sid, effect: "Allow", action, resource, condition: None }
}

/// Maps region name prefixes to AWS partitions (from `partitions.json` in the AWS SDKs). More specific prefixes come
/// first.
const PARTITIONS: [(&str, &str); 16] = [
    ("cn-", "aws-cn"),
    ("us-gov-", "aws-us-gov"),
    ("us-iso-", "aws-iso"),
    ("us-isob-", "aws-iso-b"),
    ("eu-isoe-", "aws-iso-e"),
    ("us-isof-", "aws-iso-f"),
    ("eusc-", "aws-eusc"),
    ("us-", "aws"),
    ("eu-", "aws"),
    ("ap-", "aws"),
    ("sa-", "aws"),
    ("ca-", "aws"),
    ("me-", "aws"),
    ("af-", "aws"),
    ("il-", "aws"),
    ("mx-", "aws"),
];

/// Returns the partition of `region`, or `*` if it is unknown. IAM rejects a policy that names the wrong partition, but
/// always accepts `*`.
fn partition(region: Option<&str>) -> &'static str {
    let known = region.and_then(|region| PARTITIONS.iter().find(|(prefix, _)| region.starts_with(prefix)));
    known.map_or("*", |(_, partition)| partition)
}
