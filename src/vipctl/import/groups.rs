//! Converts keepalived's instances into vipd's groups. Each group becomes one `vipd.toml`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use vipd_config::bundle::METRICS_PORT;

use crate::account::ImportCoverageTracker;
use crate::blocks::KeepalivedStatement;
use crate::checks::{self, ImportedHealthChecks};
use crate::context::ImportContext;
use crate::elastic::{ElasticIpReference, ScriptElasticIpUsage};
use crate::instances::{self, VrrpHosts};
use crate::line::SourceLocation;
use crate::notify::{self, ImportedRouteTables};

/// The peer port of the first group. The port increases by 10 for each additional group on the host.
const PORT: u16 = 7400;
const PORTS_EACH: usize = 10;

/// The maximum number of groups. Beyond this, the groups' ports would collide with the metrics ports.
pub(crate) const GROUPS_MAX: usize = 200;

/// The maximum length of a group name. The unit `vipd@NAME` derives a user name from the group name, and Linux limits
/// user names to 31 characters.
const NAME_MAX: usize = 21;

/// A vipd group, with the settings that could be derived from keepalived's configuration.
pub(crate) struct ImportedCluster {
    pub name: String,
    /// The keepalived block that this group was converted from, such as `vrrp_instance VI_1`.
    pub origin: String,
    pub at: SourceLocation,
    pub layout: ClusterDirectoryAndPorts,
    pub hosts: VrrpHosts,
    pub vips: Vec<IpAddr>,
    pub elastic_ips: Vec<ElasticIpReference>,
    pub priority: Option<u32>,
    pub failback: bool,
    pub health: ImportedHealthChecks,
    pub tables: ImportedRouteTables,
}

/// The directory and the port of a group.
pub(crate) struct ClusterDirectoryAndPorts {
    /// The configuration directory: `/etc/vipd`, or `/etc/vipd/NAME` if the host has several groups.
    pub folder: String,
    pub port: u16,
    pub metrics_port: u16,
    /// True if the host has several groups. Each group then runs as `vipd@NAME`.
    pub is_named: bool,
}

/// The blocks that make up one group.
pub(crate) struct VrrpInstanceGroup<'a> {
    instances: Vec<&'a KeepalivedStatement>,
    /// The `vrrp_sync_group` block, or the `vrrp_instance` block if the instance is not in a sync group.
    head: &'a KeepalivedStatement,
}

/// Returns one [`VrrpInstanceGroup`] for each `vrrp_sync_group`, and one for each instance that is not in a sync group.
pub(crate) fn partition<'a>(
    file: &'a [KeepalivedStatement],
    account: &mut ImportCoverageTracker,
) -> Vec<VrrpInstanceGroup<'a>> {
    let all = |keyword| file.iter().filter(move |block| block.keyword() == keyword);
    // Mark `global_defs` itself as converted, so that the report lists each setting in it with its own reason.
    all("global_defs").for_each(|block| account.take(block, 1));
    let mut alone = Vec::new();
    let mut names = BTreeSet::new();
    for instance in all("vrrp_instance") {
        if names.insert(instance.word(1)) {
            account.take(instance, 2);
            alone.push(instance);
        } else {
            account.leave_out(instance, "keepalived ignores it: an earlier instance has the same name");
        }
    }
    let mut parts = Vec::new();
    for head in all("vrrp_sync_group") {
        let instances = synchronized(head, &mut alone, account);
        if instances.is_empty() {
            account.leave_out(head, "it has no instance");
        } else {
            account.take(head, 2);
            parts.push(VrrpInstanceGroup { instances, head });
        }
    }
    parts.extend(alone.into_iter().map(|head| VrrpInstanceGroup { instances: vec![head], head }));
    parts.sort_by_key(|part| part.instances.first().map(|instance| instance.at.clone()));
    parts
}

/// Removes the instances of a sync group from `alone`, and returns them.
fn synchronized<'a>(
    group: &KeepalivedStatement,
    alone: &mut Vec<&'a KeepalivedStatement>,
    account: &mut ImportCoverageTracker,
) -> Vec<&'a KeepalivedStatement> {
    let mut instances = Vec::new();
    for list in group.all(&["group"]) {
        account.take(list, 1);
        for entry in list.inside() {
            account.take(entry, entry.words.len());
            for name in &entry.words {
                match alone.iter().position(|instance| instance.word(1) == name) {
                    Some(at) => instances.push(alone.remove(at)),
                    None => {
                        let why = "there is no such vrrp_instance, or another vrrp_sync_group has it";
                        account.remark(entry, name, why);
                    }
                }
            }
        }
    }
    instances
}

pub(crate) fn convert(
    parts: &[VrrpInstanceGroup<'_>],
    file: &[KeepalivedStatement],
    account: &mut ImportCoverageTracker,
) -> Vec<ImportedCluster> {
    let mut groups: Vec<ImportedCluster> = Vec::new();
    for (VrrpInstanceGroup { instances, head }, port) in parts.iter().zip((PORT..).step_by(PORTS_EACH)) {
        let name = unique(head.word(1), &groups);
        let hosts = instances::hosts(instances, account);
        instances::second_interfaces(instances, account);
        let of_others: Vec<_> = groups.iter().flat_map(|group| group.vips.iter().copied()).collect();
        let mut blocks = instances.clone();
        blocks.extend((head.keyword() == "vrrp_sync_group").then_some(head));
        let elastic = ScriptElasticIpUsage::find(&blocks);
        let vips = instances::vips(instances, &hosts, &elastic, &of_others, account);
        let context = ImportContext { file, blocks: &blocks, vips: &vips, hosts: &hosts.seen };
        // Prefix each check with its group's name, because all groups of a host share /etc/vipd/checks.
        let (folder, check_prefix) = match parts.len() {
            1 => ("/etc/vipd".to_owned(), String::new()),
            _ => (format!("/etc/vipd/{name}"), format!("{name}_")),
        };
        groups.push(ImportedCluster {
            origin: format!("{} {}", head.keyword(), head.word(1)),
            at: instances.first().unwrap_or(head).at.clone(),
            priority: instances::priority(instances, &hosts, account),
            failback: instances::failback(instances, account),
            health: checks::health(&context, &check_prefix, account),
            tables: notify::advise(&context, &elastic, &folder, account),
            layout: ClusterDirectoryAndPorts {
                folder,
                port,
                metrics_port: METRICS_PORT + (port - PORT),
                is_named: parts.len() > 1,
            },
            name,
            hosts,
            vips,
            elastic_ips: elastic.ips,
        });
    }
    forget_shared_allocations(&mut groups);
    groups
}

/// Marks an Elastic IP as unknown if it was found for several groups. Otherwise the groups would compete for it. Such
/// duplicates occur when several instances share a script that selects the address by instance name.
fn forget_shared_allocations(groups: &mut [ImportedCluster]) {
    let all: Vec<ElasticIpReference> = groups.iter().flat_map(|group| group.elastic_ips.clone()).collect();
    for ip in groups.iter_mut().flat_map(|group| &mut group.elastic_ips) {
        if all.iter().filter(|other| **other == *ip).count() > 1 {
            *ip = ElasticIpReference::Unknown;
        }
    }
    groups.iter_mut().for_each(|group| group.elastic_ips.dedup());
}

/// Makes a name that vipd accepts: lower case letters, digits and hyphens.
fn unique(title: &str, groups: &[ImportedCluster]) -> String {
    let plain: String =
        title.chars().map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' }).collect();
    let plain = plain.trim_matches('-');
    let plain = if plain.is_empty() { "vip" } else { plain };
    let taken = |name: &String| groups.iter().any(|group| group.name == *name);
    let numbered = (2..).map(|n| with_suffix(plain, &format!("-{n}")));
    std::iter::once(with_suffix(plain, "")).chain(numbered).find(|name| !taken(name)).unwrap_or_default()
}

fn with_suffix(plain: &str, end: &str) -> String {
    let start: String = plain.chars().take(NAME_MAX - end.len()).collect();
    format!("{}{end}", start.trim_end_matches('-'))
}
