//! Generates `aws.sh` and `aws-undo.sh`. Each consists of the cluster's variables, followed by fixed scripts from this
//! source directory.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;

use vipctl_common::error::CliError;
use vipctl_common::render::words;
use vipctl_common::shell::shell_word;
use vipd_config::Config;
use vipd_config::bundle::{ADMIN_PORT, BlueprintHost, ClusterBlueprint};
use vipd_config::iam::{ArnComponents, IamPolicySet};
use vipd_model::{Name, Vip};

use super::directory::AWS_SCRIPT;
use super::setup::{ClusterSetup, add, aws_name};
use crate::iam_policy::{self, IamGrant};

/// IAM's limit on the total size of a role's inline policies, in characters. White space does not count.
const INLINE_POLICY_MAX: usize = 10_240;

/// Returns the text of `aws.sh`. The script's IAM policy also covers the `earlier` configurations, until the script is
/// run with `--prune`. New routes initially point to `owner`.
pub(super) fn prepare(
    setup: &ClusterSetup,
    earlier: &[ClusterSetup],
    owner: Option<&Name>,
) -> Result<String, CliError> {
    let blueprint = &setup.blueprint;
    let mut hosts: Vec<&BlueprintHost> = blueprint.hosts.iter().collect();
    hosts.sort_by_key(|host| Some(&host.name) != owner);
    let homes = setup
        .homes
        .iter()
        .filter_map(|(table, home)| Some(format!("{table}={}", blueprint.host(&home.member)?.address)));
    let config = configuration(setup)?;
    let exact = MemberIamPermissions::of(setup, &config)?;
    let mut wider = MemberIamPermissions::of(setup, &widened(&config, earlier))?;
    if wider.policy == exact.policy {
        wider = MemberIamPermissions::default();
    }
    let named_interfaces =
        blueprint.hosts.iter().filter_map(|host| blueprint.check(&host.name).ok()?.aws.eni);
    let variables = [
        ("name", aws_name(blueprint)),
        ("needs_id", id(setup).to_string()),
        ("vpc", setup.vpc.clone().unwrap_or_default()),
        ("hosts", addresses(&hosts, false)),
        ("witnesses", addresses(&hosts, true)),
        ("former_hosts", words(&former_hosts(blueprint, earlier, false))),
        ("former_witnesses", words(&former_hosts(blueprint, earlier, true))),
        ("named_interfaces", words(&named_interfaces.collect::<Vec<_>>())),
        ("accept_sharing", if setup.accept_sharing { "yes" } else { "" }.to_owned()),
        ("vips", words(&blueprint.vips)),
        ("former_vips", words(&former_vips(blueprint, earlier))),
        ("creating_tag", creating_tag(&config)),
        ("tables", words(&blueprint.route_tables)),
        ("has_tag", if config.aws.route_table_tag.is_some() { "yes" } else { "" }.to_owned()),
        ("homes", words(&homes.collect::<Vec<_>>())),
        ("elastic_ips", words(&blueprint.elastic_ips)),
        ("ports", words(&setup.ports)),
        ("clients", words(&setup.clients)),
        ("untracked", words(&setup.opened().into_iter().collect::<Vec<_>>())),
        ("operators", words(&setup.operators)),
        ("peer_port", blueprint.peer_port().to_string()),
        ("admin_port", admin_port(&config).to_string()),
        ("grants_until_pruned", wider.grants),
        ("policy_until_pruned", wider.policy),
        ("policy", exact.policy),
        ("grants", exact.grants),
    ];
    let purpose = "# Usage: sh aws.sh [--prune]\n\
                   # Prepares AWS for a vipd cluster, and lists in aws.added what it has added. You can run it again.\n\
                   # It deletes only former rules of untracked. With --prune it removes all that it has added and the cluster no longer needs.";
    let parts = [include_str!("aws-common.sh"), include_str!("aws-sharing.sh"), include_str!("aws.sh")];
    Ok(format!("{}\n{}", head(setup, purpose, &variables), parts.join("\n")))
}

fn addresses(hosts: &[&BlueprintHost], are_witnesses: bool) -> String {
    let meant = hosts.iter().filter(|host| host.is_witness == are_witnesses);
    words(&meant.map(|host| host.address).collect::<Vec<_>>())
}

/// Returns the text of `aws-undo.sh`.
pub(super) fn undo(setup: &ClusterSetup, earlier: &[ClusterSetup]) -> Result<String, CliError> {
    let variables = [
        ("vips", words(&[setup.blueprint.vips.clone(), former_vips(&setup.blueprint, earlier)].concat())),
        ("creating_tag", creating_tag(&configuration(setup)?)),
    ];
    let purpose = "# Usage: sh aws-undo.sh [--yes | --dry-run]\n\
                   # Removes from AWS what aws.sh has added, as aws.added lists it. Stop vipd on all hosts first.\n\
                   # It prints the list and asks. With --yes it does not ask, and with --dry-run it only prints the list.";
    let parts = [include_str!("aws-common.sh"), include_str!("aws-undo.sh")];
    Ok(format!("{}\n{}", head(setup, purpose, &variables), parts.join("\n")))
}

fn head(setup: &ClusterSetup, purpose: &str, variables: &[(&str, String)]) -> String {
    let region = setup.region.as_deref().map(shell_word);
    let region = region.map(|region| format!("export AWS_REGION={region} AWS_DEFAULT_REGION={region}\n"));
    let profile =
        setup.profile.as_deref().map(|profile| format!("export AWS_PROFILE={}\n", shell_word(profile)));
    let variables = variables.iter().map(|(name, value)| format!("{name}={}\n", shell_word(value)));
    let lines: Vec<String> = region.into_iter().chain(profile).chain(variables).collect();
    format!("#!/bin/sh\n{purpose}\nset -euf\n\n{}", lines.concat())
}

/// Returns the addresses of the hosts, or of the witnesses, that only the `earlier` configurations have.
fn former_hosts(
    blueprint: &ClusterBlueprint,
    earlier: &[ClusterSetup],
    are_witnesses: bool,
) -> Vec<Ipv4Addr> {
    let mut addresses = BTreeSet::new();
    for old in earlier.iter().flat_map(|setup| &setup.blueprint.hosts) {
        if old.is_witness == are_witnesses && !blueprint.hosts.iter().any(|host| host.address == old.address)
        {
            addresses.insert(old.address);
        }
    }
    addresses.into_iter().collect()
}

fn former_vips(blueprint: &ClusterBlueprint, earlier: &[ClusterSetup]) -> Vec<Vip> {
    let all: BTreeSet<Vip> = earlier.iter().flat_map(|setup| &setup.blueprint.vips).copied().collect();
    all.into_iter().filter(|vip| !blueprint.vips.contains(vip)).collect()
}

/// Returns the tag of the tables in which vipd creates the routes by itself, as `KEY=VALUE`. Empty if there are none.
fn creating_tag(config: &Config) -> String {
    match &config.aws.route_table_tag {
        Some((key, value)) if config.aws.create_missing => format!("{key}={value}"),
        _ => String::new(),
    }
}

/// What the members' role needs. `MEMBER` stands for each member's interface. `aws.sh` looks those up whenever it runs,
/// so that the policy follows a replaced host.
#[derive(Default)]
struct MemberIamPermissions {
    policy: String,
    /// The same permissions, one in each line, which a shell can compare.
    grants: String,
}

impl MemberIamPermissions {
    fn of(setup: &ClusterSetup, config: &Config) -> Result<Self, CliError> {
        let mut texts = iam_policy::texts(&IamPolicySet { routes: None, ..policies(setup, config) })?;
        texts.instance = texts.instance.replace("network-interface/*", "network-interface/MEMBER");
        let lines: Vec<String> = iam_policy::grants(&texts).iter().map(IamGrant::line).collect();
        Ok(Self { policy: texts.instance, grants: lines.join("\n") })
    }
}

/// Returns the configuration of the first member that is not a witness. Any such member will do, because they all need
/// the same IAM policy.
fn configuration(setup: &ClusterSetup) -> Result<Config, CliError> {
    let blueprint = &setup.blueprint;
    let first =
        blueprint.hosts.iter().find(|host| !host.is_witness).map_or(&blueprint.cluster, |host| &host.name);
    blueprint.check(first).map_err(CliError::bug)
}

fn admin_port(config: &Config) -> u16 {
    config.admin_listen.map_or(ADMIN_PORT, |address| address.port())
}

fn policies(setup: &ClusterSetup, config: &Config) -> IamPolicySet {
    config.iam_policies(&ArnComponents {
        region: setup.region.clone(),
        account: setup.account.clone(),
        host_account: setup.host_account.clone().or_else(|| setup.account.clone()),
        enis: Vec::new(),
    })
}

/// Returns `config` plus the route tables and Elastic IPs of the `earlier` configurations. Hosts keep managing those
/// resources until they are reinstalled.
fn widened(config: &Config, earlier: &[ClusterSetup]) -> Config {
    let mut wide = config.clone();
    for old in earlier.iter().filter_map(|setup| configuration(setup).ok()) {
        add(&mut wide.aws.route_tables, &old.aws.route_tables);
        add(&mut wide.vip.elastic_ips, &old.vip.elastic_ips);
        wide.aws.route_table_tag = wide.aws.route_table_tag.or(old.aws.route_table_tag);
    }
    wide
}

/// Returns true if the `aws.sh` generated for `one` also provides everything that `other` needs.
pub(super) fn covers(one: &ClusterSetup, other: &ClusterSetup) -> bool {
    needs(other).is_subset(&needs(one))
}

/// Identifies what `setup` needs of AWS.
pub(super) fn id(setup: &ClusterSetup) -> u32 {
    let lines: Vec<String> = needs(setup).into_iter().collect();
    crc32fast::hash(lines.join("\n").as_bytes())
}

/// Returns true if `dir` has the `aws.sh` for `setup`, with line ends that a shell can read.
pub(super) fn is_written(dir: &Path, setup: &ClusterSetup) -> bool {
    let script = vipd_config::file::read_to_string(dir.join(AWS_SCRIPT)).unwrap_or_default();
    script.contains(&format!("\nneeds_id={}\n", id(setup)))
}

/// Returns the items that `aws.sh` has to set up. The permissions name the route tables and the Elastic IPs.
fn needs(setup: &ClusterSetup) -> BTreeSet<String> {
    let blueprint = &setup.blueprint;
    let mut needs: BTreeSet<String> = blueprint.hosts.iter().map(host_need).collect();
    needs.insert(format!("peers {}", blueprint.peer_port()));
    needs.extend(blueprint.vips.iter().map(|vip| format!("vip {vip}")));
    let interfaces = blueprint.hosts.iter().filter_map(|host| blueprint.check(&host.name).ok()?.aws.eni);
    needs.extend(interfaces.map(|eni| format!("interface {eni}")));
    needs.extend(setup.ports.iter().map(|port| format!("port {port}")));
    needs.extend(setup.admitted().iter().map(|network| format!("clients {network}")));
    if let Ok(config) = configuration(setup) {
        needs.extend(setup.operators.iter().map(|cidr| format!("operators {cidr} {}", admin_port(&config))));
        let policies = iam_policy::texts(&policies(setup, &config)).unwrap_or_default();
        needs.extend(iam_policy::grants(&policies).iter().map(IamGrant::line));
    }
    needs
}

fn host_need(host: &BlueprintHost) -> String {
    format!("{} {}", if host.is_witness { "witness" } else { "host" }, host.address)
}

/// Returns a warning for each thing that `aws.sh` cannot set up for this cluster.
pub(super) fn warnings(setup: &ClusterSetup) -> Vec<String> {
    let Ok(config) = configuration(setup) else { return Vec::new() };
    let mut warnings = Vec::new();
    let size = serde_json::to_string(&policies(setup, &config).instance).map_or(0, |text| text.len());
    if size > INLINE_POLICY_MAX {
        warnings.push(format!(
            "the policy has {size} characters, and IAM allows a role {INLINE_POLICY_MAX} inline, so aws.sh will fail: in \
             group.toml, list fewer tables or select them by aws.route_table_tag"
        ));
    }
    if config.aws.route_table_tag.is_some() && !config.aws.create_missing {
        warnings.push(
            "aws.sh creates no route in the tables of aws.route_table_tag: create them yourself, or set aws.create_missing"
                .to_owned(),
        );
    }
    if let Some(role) = &config.aws.assume_role_arn {
        warnings
            .push(format!("aws.sh leaves {role} alone. vipctl iam-policy --role routes prints its policy"));
    }
    warnings
}
