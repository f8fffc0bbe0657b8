//! `vipctl iam-policy`

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, ValueEnum};
use serde::Deserialize;
use vipctl_admin_client::{GlobalArguments, VipctlAdminClient};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::{console, json, render};
use vipd_api::config_drift::{MustMatchSetting, SettingDifference, differences};
use vipd_api::proto::{IamPolicies, Status};
use vipd_config::iam::{ArnComponents, IamPolicySet};
use vipd_config::{Config, region_of_zone};

/// Print the smallest AWS policy for this configuration, as JSON
///
/// By default a running member generates the policy, because it knows the region, account and ENIs. With --config the
/// policy is generated from a file, and any value not given in the file or as an option becomes `*`. The ENIs become
/// `*` with --config, or while any member's ENI is unknown. IAM can limit ReplaceRoute to route tables, by ARN or by
/// tag, but not to single routes. So whoever has the role can change any route of those tables. The policy never
/// contains DeleteRoute.
///
/// With aws.assume_role_arn there are two roles. Then an object with both policies is printed, or one policy with
/// --role.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl iam-policy > policy.json
  vipctl iam-policy --config vipd.toml --region eu-west-1 --account 123456789012
  aws iam put-role-policy --role-name vipd --policy-name vipd --policy-document file://policy.json")]
pub struct IamPolicyArguments {
    /// Make it from this file, without asking a member
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The region of the route tables, if the file does not name it
    #[arg(long, requires = "config", value_parser = region)]
    region: Option<String>,
    /// The account of the route tables and the hosts. Leave it out in a shared VPC
    #[arg(long, value_name = "ID", requires = "config", value_parser = account)]
    account: Option<String>,
    /// Print only the policy of this role
    #[arg(long, value_enum)]
    role: Option<IamRoleKind>,
}

/// Parses a region, which must be spelled as in an ARN. A policy with any other spelling would match nothing.
pub(crate) fn region(text: &str) -> Result<String, String> {
    if let Some(region) = region_of_zone(text) {
        return Err(format!("that is an availability zone; write {region}"));
    }
    let fits = |ch: char| ch.is_ascii_lowercase() || ch.is_ascii_digit() || ch == '-';
    if text.is_empty() || !text.chars().all(fits) {
        return Err("write it as AWS does, for instance eu-west-1".to_owned());
    }
    Ok(text.to_owned())
}

/// Parses an account id. Hyphens and spaces are ignored, because the AWS console shows the id in groups of four digits.
fn account(text: &str) -> Result<String, String> {
    let digits = text.replace(['-', ' '], "");
    if digits.len() != 12 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return Err("an AWS account has 12 digits; aws sts get-caller-identity prints them".to_owned());
    }
    Ok(digits)
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum IamRoleKind {
    /// The role of the members' instances
    Instance,
    /// The role in aws.assume_role_arn
    Routes,
}

pub async fn run(global: &GlobalArguments, arguments: IamPolicyArguments) -> Result<ExitCode, CliError> {
    let policies = match &arguments.config {
        Some(_) => of_file(&arguments)?,
        None => {
            let client = VipctlAdminClient::new(global)?;
            let deadline = client.deadline();
            let mut session = client.connect(deadline).await?;
            let policies = session.iam_policies(deadline).await?;
            console::complain(&caveats(session.local.as_ref(), &policies));
            policies
        }
    };
    let text = match (arguments.role, policies.routes) {
        (Some(IamRoleKind::Routes), None) => {
            let cause = "aws.assume_role_arn is not set: there is one role only";
            return Err(CliError::new(CliErrorKind::Refused, cause, "leave --role away"));
        }
        (Some(IamRoleKind::Routes), Some(routes)) => routes,
        (Some(IamRoleKind::Instance), _) | (None, None) => policies.instance,
        (None, Some(routes)) => {
            let inside = |text: &str| text.replace('\n', "\n  ");
            format!(
                "{{\n  \"instance\": {},\n  \"routes\": {}\n}}",
                inside(&policies.instance),
                inside(&routes)
            )
        }
    };
    console::print_bytes(format!("{text}\n").as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// Returns warnings if `policies` may be incomplete. `status` is the local status of the member that generated them.
fn caveats(status: Option<&Status>, policies: &IamPolicies) -> String {
    let Some(status) = status else { return String::new() };
    let warnings = differences(&status.members).into_iter().filter(affects_policy);
    let mut lines: Vec<String> = warnings
        .map(|difference| format!("warning: the policy may not fit every member: {difference}"))
        .collect();
    let dir = Path::new("/etc/vipd");
    if file_of(dir, &status.cluster).is_none() {
        lines.push(
            "note: this policy is for the configuration in force; before a reload, add --config FILE"
                .to_owned(),
        );
    } else if let Some(file) = file_with_another_policy(dir, &status.cluster, policies) {
        let file = file.display();
        lines.push(format!(
            "warning: this policy is for the configuration in force, and {file} needs another one: add --config {file}"
        ));
    }
    lines.iter().map(|line| render::clean(line) + "\n").collect()
}

fn affects_policy(difference: &SettingDifference) -> bool {
    matches!(difference.what, MustMatchSetting::Tables | MustMatchSetting::ElasticIps)
}

/// Finds and loads the `vipd.toml` for `cluster`. Searches `dir` and its immediate subdirectories.
fn file_of(dir: &Path, cluster: &str) -> Option<(PathBuf, Config)> {
    let of_groups = dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    [dir.to_owned()].into_iter().chain(of_groups).find_map(|dir| {
        let file = dir.join("vipd.toml");
        let config = Config::load_for_another_host(&file).ok()?;
        (config.cluster.as_str() == cluster).then_some((file, config))
    })
}

/// Looks for the cluster's `vipd.toml` under `dir`, and derives the IAM policies from it. Returns the file's path if
/// those policies differ from `in_force`.
fn file_with_another_policy(dir: &Path, cluster: &str, in_force: &IamPolicies) -> Option<PathBuf> {
    let (file, config) = file_of(dir, cluster)?;
    let of_file = texts(&config.iam_policies(&ArnComponents::default())).ok()?;
    let essence = |policies| grants(policies).into_iter().map(IamGrant::anywhere).collect::<BTreeSet<_>>();
    (essence(&of_file) != essence(in_force)).then_some(file)
}

/// A single permission in a policy: one action on one resource.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IamGrant {
    action: String,
    resource: String,
    condition: IamCondition,
}

type IamCondition = BTreeMap<String, BTreeMap<String, String>>;

impl IamGrant {
    /// Returns the action, the resource and any condition as JSON, separated by spaces.
    pub(crate) fn line(&self) -> String {
        let Self { action, resource, condition } = self;
        if condition.is_empty() {
            return format!("{action} {resource}");
        }
        format!("{action} {resource} {}", serde_json::json!(condition))
    }

    /// Strips the region, account and interface id from the resource's ARN. Only a running member knows these values,
    /// so they must be ignored when comparing its live policy with a policy derived from a file.
    fn anywhere(self) -> Self {
        let resource = self.resource.rsplit(':').next().unwrap_or_default();
        let resource =
            if resource.starts_with("network-interface/") { "network-interface" } else { resource };
        Self { resource: resource.to_owned(), ..self }
    }
}

pub(crate) fn grants(policies: &IamPolicies) -> BTreeSet<IamGrant> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct IamPolicyDocument {
        statement: Vec<IamStatement>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct IamStatement {
        action: Vec<String>,
        resource: Vec<String>,
        #[serde(default)]
        condition: IamCondition,
    }
    let texts = [&policies.instance].into_iter().chain(&policies.routes);
    let policies = texts.filter_map(|text| serde_json::from_str::<IamPolicyDocument>(text).ok());
    let mut grants = BTreeSet::new();
    for IamStatement { action, resource, condition } in policies.flat_map(|policy| policy.statement) {
        for action in action {
            let grant =
                |resource| IamGrant { action: action.clone(), resource, condition: condition.clone() };
            grants.extend(resource.iter().cloned().map(grant));
        }
    }
    grants
}

fn of_file(arguments: &IamPolicyArguments) -> Result<IamPolicies, CliError> {
    let path = arguments.config.clone().unwrap_or_default();
    let config = Config::load_for_another_host(&path).map_err(|error| {
        let next = format!("vipd --check --config {} says more", path.display());
        CliError::new(CliErrorKind::Usage, error.to_string(), next)
    })?;
    let at = ArnComponents {
        region: arguments.region.clone().or_else(|| config.aws.region.clone()),
        account: arguments.account.clone(),
        host_account: arguments.account.clone(),
        // Leave the ENIs unspecified. The role needs the ENIs of all members, but the file names at most one of them.
        enis: Vec::new(),
    };
    texts(&config.iam_policies(&at))
}

pub(crate) fn texts(all: &IamPolicySet) -> Result<IamPolicies, CliError> {
    let text = |policy| json::pretty(policy).map(|text| text.trim_end().to_owned());
    Ok(IamPolicies { instance: text(&all.instance)?, routes: all.routes.as_ref().map(text).transpose()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_needing_another_policy_are_named() {
        let dir = tempfile::tempdir().unwrap();
        let text = "cluster = 'edge'\nmember = 'a'\ntls.insecure = true\npeer.listen = '10.0.1.10:7400'
            members = [{ name = 'a', peer = '10.0.1.10:7400' }]\nvip.addresses = ['192.168.77.10/32']
            [aws]\nsource_dest_check = 'fix'\nroute_tables = ['rtb-0a']\n";
        let at = ArnComponents {
            region: Some("eu-west-1".into()),
            account: Some("111111111111".into()),
            host_account: Some("222222222222".into()),
            enis: vec!["eni-0a".parse().unwrap(), "eni-0b".parse().unwrap()],
        };
        let config = Config::parse_for_another_host(text.as_bytes(), "vipd.toml").unwrap();
        let in_force = texts(&config.iam_policies(&at)).unwrap();
        let file = dir.path().join("blue/vipd.toml");
        std::fs::create_dir(dir.path().join("blue")).unwrap();
        for (edit, differs) in [
            ("", false),
            ("reconcile_s = 7", false),
            ("route_table_tag = 'a=b'", true),
            ("create_missing = true", true),
        ] {
            std::fs::write(&file, format!("{text}{edit}")).unwrap();
            let named = file_with_another_policy(dir.path(), "edge", &in_force);
            assert_eq!(named, differs.then(|| file.clone()), "{edit}");
            assert_eq!(file_with_another_policy(dir.path(), "core", &in_force), None);
        }
    }
}
