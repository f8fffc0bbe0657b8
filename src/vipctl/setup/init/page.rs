//! What `vipctl init` prints: the cluster, what has changed, the warnings and the next command.

use std::path::Path;

use serde::Serialize;
use vipctl_common::render::{self, words};
use vipd_config::ConfigKeyChange;
use vipd_model::{Name, RoutingMode};

use super::groups::SecurityGroupReview;
use super::keys::KeyIssuanceNotice;
use super::setup::{ClusterSetup, RouteTableHomeZone};
use crate::certs::record::IssuedCertificate;

#[derive(Serialize)]
pub(super) struct InitOutput<'a> {
    pub dir: &'a Path,
    #[serde(flatten)]
    pub setup: &'a ClusterSetup,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub security_groups: Option<&'a SecurityGroupReview>,
    /// The lines for `haproxy.cfg` that admit only the clients. Set if the security groups no longer do that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub haproxy_filter: Option<String>,
    /// The configuration keys that have changed since the last run.
    pub changes: Vec<ConfigKeyChange>,
    /// The keys that this run has issued.
    pub issued: &'a [KeyIssuanceNotice],
    /// The members whose bundles have no key, so that their hosts keep their own.
    pub keyless: Vec<Name>,
    /// The members whose former hosts' certificates this run has revoked.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub revoked: Vec<Name>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub revoked_certificates: Vec<RevokedCertificate>,
    pub warnings: Vec<String>,
    /// The commands to run, which is only `apply`.
    pub next: [&'a str; 1],
    /// The command that puts the directory in force.
    pub apply: &'a str,
    #[serde(skip)]
    pub is_repetition: bool,
}

#[derive(Serialize)]
pub(super) struct RevokedCertificate {
    member: Name,
    serial: String,
    valid_from: String,
}

impl RevokedCertificate {
    pub(super) fn all_of((member, revoked): &(Name, Vec<IssuedCertificate>)) -> impl Iterator<Item = Self> {
        revoked.iter().map(|certificate| Self {
            member: member.clone(),
            serial: certificate.serial_text(),
            valid_from: certificate.lifetime.from.rfc3339(),
        })
    }
}

impl InitOutput<'_> {
    pub(super) fn text(&self) -> String {
        summary(self) + &instructions(self)
    }
}

fn summary(page: &InitOutput<'_>) -> String {
    let InitOutput { dir, setup, security_groups, haproxy_filter, changes, warnings, .. } = page;
    let blueprint = &setup.blueprint;
    let facts = [
        ("cluster", blueprint.cluster.to_string()),
        ("VIP", words(&blueprint.vips)),
        ("Elastic IPs", words(&blueprint.elastic_ips)),
        ("route tables", words(&blueprint.route_tables)),
        ("routing", if blueprint.is_zonal { RoutingMode::Zonal.into_str() } else { "" }.to_owned()),
    ];
    let facts = facts.into_iter().filter(|(_, value)| !value.is_empty());
    let mut lines: Vec<String> = facts.map(|(label, value)| format!("{label:14}{value}")).collect();
    for (table, RouteTableHomeZone { zone, member }) in &setup.homes {
        lines.push(format!("{:14}{table} is in {}, with {member}", "", render::clean(zone)));
    }
    for host in &blueprint.hosts {
        let role = if host.is_witness { "witness" } else { "member" };
        lines.push(format!("{role:14}{} at {}", host.name, host.address));
    }
    if let Some(tracks) = security_groups.and_then(|review| review.tracks_clients) {
        let verb = if tracks { "track" } else { "do not track" };
        lines.push(format!("{:14}the security groups {verb} the clients' connections", "tracking"));
    }
    if let Some(allows) = security_groups.and_then(|review| review.allows_forwarding) {
        let verb = if allows { "allow" } else { "do not allow" };
        lines.push(format!("{:14}the outbound rules {verb} it", "forwarding"));
    }
    let dir = render::clean(&dir.to_string_lossy());
    lines.extend(
        changes.iter().map(|change| format!("{:14}{}", "changed", render::clean(&change.to_string()))),
    );
    lines.extend(key_lines(page));
    lines.push(format!("\n{dir}/group.toml describes the cluster. Keep {dir} safe and off the members."));
    lines.extend(warnings.iter().map(|warning| format!("warning: {}", render::clean(warning))));
    if let Some(offer) = security_groups.and_then(|review| review.offer.as_ref()) {
        lines.push(format!("\noptional, to end the tracking; {}:", offer.caution));
        lines.extend(offer.commands.iter().map(|command| format!("  {}", render::clean(command))));
    }
    if let Some(filter) = haproxy_filter {
        lines.push(
            "\naws.sh opens the ports to everybody. First add this filter to each frontend that serves a port in dst_port.\n\
             If init has printed one before, replace that one, and keep your own changes to it:"
                .to_owned(),
        );
        lines.extend(filter.lines().map(|line| format!("  {line}")));
        lines.push(
            "Behind an internet-facing Network Load Balancer, only the filter keeps the internet out.\n\
             If the hosts run containers, adapt the filter: docs/REQUIREMENTS.md, \"Security groups\"."
                .to_owned(),
        );
    }
    lines.join("\n") + "\n"
}

fn key_lines(page: &InitOutput<'_>) -> Vec<String> {
    let mut lines = Vec::new();
    for RevokedCertificate { member, serial, valid_from } in &page.revoked_certificates {
        lines.push(format!(
            "{:14}the certificate of {member}, valid from {valid_from}, serial {serial}",
            "revoked"
        ));
    }
    for name in &page.revoked {
        if !page.revoked_certificates.iter().any(|certificate| certificate.member == *name) {
            lines.push(format!("{:14}every known certificate of {name}, before this run", "revoked"));
        }
    }
    if !page.revoked.is_empty() {
        lines.push(format!("{:14}apply.sh puts that in force", ""));
    }
    for KeyIssuanceNotice { role, name, reason } in page.issued {
        lines.push(format!("{:14}for the {role} {name}, because {}", "new key", reason.text()));
    }
    if !page.keyless.is_empty() {
        let names = words(&page.keyless);
        lines.push(format!("{:14}for {names}: each host keeps its own", "no key"));
    }
    lines
}

fn instructions(page: &InitOutput<'_>) -> String {
    let repetition = "Nothing has changed since the last run. For new certificates, add --renew.\n";
    format!(
        "{}\nnext, put this in force; with --dry-run, the command only prints its steps:\n  {}\n",
        if page.is_repetition { repetition } else { "" },
        render::clean(page.apply)
    )
}
