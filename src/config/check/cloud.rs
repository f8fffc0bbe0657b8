//! Checks `[vip]` and `[aws]`.

use std::collections::BTreeMap;
use std::time::Duration;

use toml::Spanned;

use super::values::ConfigChecker;
use super::{DuplicateValueCheck, elastic, inner};
use crate::raw::{self, RawConfig, TomlString, TomlTable};
use crate::reason::ConfigMistakeReason;
use crate::{AwsConfig, RoutingMode, SourceDestCheck, VipConfig};
use vipd_model::route::ROUTES_MAX;
use vipd_model::{EniId, Name, RouteTableId, Vip};

pub(super) fn vip(c: &mut ConfigChecker, table: &TomlTable<raw::RawVipConfig>) -> Option<VipConfig> {
    let at = table.as_ref().map(Spanned::span);
    let raw = inner(table);
    let interface = interface(c, raw.map_or(&None, |v| &v.interface));
    let lifetime_s = raw.map_or(&None, |v| &v.lifetime_s);
    // The minimum is 2 s, because the kernel counts in whole seconds and a lifetime of 1 s could expire before it is
    // renewed. The maximum is an hour, which is enough for anyone who wants the address to expire.
    let lifetime_s = match lifetime_s {
        Some(zero) if *zero.get_ref() == 0 => 0,
        value => c.number("vip.lifetime_s", value, 0, 2..=3600),
    };
    let example = "[vip] with addresses = [\"192.168.77.10/32\"]";
    let elastic_ips = elastic::allocations(c, raw.map_or(&None, |v| &v.elastic_ips));
    let choices = [RoutingMode::Single, RoutingMode::Zonal].map(|routing| (routing.into_str(), routing));
    let routing = c.choice("vip.routing", raw.map_or(&None, |v| &v.routing), "single, zonal", &choices);
    let list = raw.map_or(&None, |v| &v.addresses);
    if !raw.is_some_and(|v| is_filled(&v.elastic_ips)) {
        let list = c.required(list, "vip.addresses", example, at)?;
        if list.get_ref().is_empty() {
            c.refuse(ConfigMistakeReason::Empty { key: "vip.addresses" }, vec![(list.span(), "no VIP")]);
            return None;
        }
    }
    let mut seen = DuplicateValueCheck::new("the VIP");
    let mut addresses = Vec::new();
    for value in list.iter().flat_map(|list| list.get_ref()) {
        if let Some(vip) = c.parsed::<Vip>("vip.addresses", value) {
            seen.add(c, vip.to_string(), value.span());
            addresses.push(vip);
        }
    }
    let lifetime_s = u32::try_from(lifetime_s).unwrap_or(0);
    Some(VipConfig { addresses, elastic_ips, routing: routing.unwrap_or_default(), interface, lifetime_s })
}

/// Returns true unless the group uses only Elastic IPs.
pub(super) fn has_overlay(raw: &RawConfig) -> bool {
    inner(&raw.vip).is_none_or(|vip| is_filled(&vip.addresses) || !is_filled(&vip.elastic_ips))
}

fn is_filled(list: &raw::TomlStringList) -> bool {
    list.as_ref().is_some_and(|list| !list.get_ref().is_empty())
}

/// Checks the name of the interface. The limit is 15 bytes, because `IFNAMSIZ` (16) includes the terminating NUL. The
/// kernel also rejects slashes, whitespace, and the names `.` and `..` (`dev_valid_name`).
fn interface(c: &mut ConfigChecker, value: &TomlString) -> String {
    let Some(value) = value else { return "lo".to_owned() };
    let name = value.get_ref();
    let odd = |ch: char| ch == '/' || ch == ':' || ch.is_whitespace() || ch.is_control();
    if !(1..=15).contains(&name.len()) || name.contains(odd) || name == "." || name == ".." {
        let reason = ConfigMistakeReason::Interface { value: name.clone() };
        c.refuse(reason, vec![(value.span(), "this name")]);
    }
    name.clone()
}

/// The region of an availability zone or a Local Zone: `us-west-2` for `us-west-2a` and `us-west-2-lax-1a`. `None` if
/// `text` is not a zone.
pub fn region_of_zone(text: &str) -> Option<&str> {
    let number = text.match_indices('-').map(|(at, _)| at + 1).find(|at| {
        text.get(*at..).is_some_and(|rest| rest.starts_with(|first: char| first.is_ascii_digit()))
    })?;
    let rest = text.get(number..)?.trim_start_matches(|digit: char| digit.is_ascii_digit());
    if rest.is_empty() { None } else { text.strip_suffix(rest) }
}

pub(super) fn aws(
    c: &mut ConfigChecker,
    table: &TomlTable<raw::RawAwsConfig>,
    has_overlay: bool,
) -> Option<AwsConfig> {
    if has_overlay && table.is_none() {
        c.refuse(ConfigMistakeReason::NoRouteTables, vec![]);
        return None;
    }
    let defaults = raw::RawAwsConfig::default();
    let raw = inner(table).unwrap_or(&defaults);
    let route_tables = route_tables(c, raw);
    let route_table_tag = raw.route_table_tag.as_ref().and_then(|v| tag(c, v));
    let has_tables = is_filled(&raw.route_tables) || raw.route_table_tag.is_some();
    if has_tables && !has_overlay {
        let place =
            raw.route_table_tag.as_ref().map(Spanned::span).or(raw.route_tables.as_ref().map(Spanned::span));
        c.refuse(
            ConfigMistakeReason::TablesWithoutVip,
            place.map(|span| (span, "for which address?")).into_iter().collect(),
        );
    }
    if !has_tables && has_overlay {
        let place = raw.route_tables.as_ref().map(|list| (list.span(), "empty"));
        let place = place.or(table.as_ref().map(|t| (t.span(), "missing in this table")));
        c.refuse(ConfigMistakeReason::NoRouteTables, place.into_iter().collect());
    }
    let region: Option<Name> = raw.region.as_ref().and_then(|v| c.parsed("aws.region", v));
    if let (Some(value), None) = (&raw.region, &raw.endpoint_url)
        && let Some(region) = region_of_zone(value.get_ref())
    {
        let reason = ConfigMistakeReason::Zone { zone: value.get_ref().clone(), region: region.to_owned() };
        c.refuse(reason, vec![(value.span(), "this zone")]);
    }
    let endpoint_url = raw.endpoint_url.as_ref().and_then(|v| {
        c.url(v, &["http://", "https://"], |value| ConfigMistakeReason::NotUrl {
            key: "aws.endpoint_url",
            value,
            wanted: "an http or https",
            example: "\"https://ec2.eu-west-1.amazonaws.com\" or \"http://10.0.0.2:5000\"",
        })
    });
    let choices = [
        ("verify", SourceDestCheck::Verify),
        ("fix", SourceDestCheck::Fix),
        ("ignore", SourceDestCheck::Ignore),
    ];
    let check = &raw.source_dest_check;
    let check = c.choice("aws.source_dest_check", check, "verify, fix, ignore", &choices);
    // With a timeout below 50 ms, every swap would time out. A timeout above a minute would hide a dead endpoint.
    let timeout_ms = c.number("aws.attempt_timeout_ms", &raw.attempt_timeout_ms, 1000, 50..=60_000);
    let reconcile_s = c.number("aws.reconcile_s", &raw.reconcile_s, 10, 1..=3600);
    // Allow at most 50 connections. More would never be used, because EC2 limits a burst to 50 changes.
    let warm = c.number("aws.warm_connections", &raw.warm_connections, 0, 0..=50);
    Some(AwsConfig {
        region: region.map(String::from),
        route_tables,
        route_table_tag,
        table_zones: table_zones(c, raw),
        private_ips: elastic::private_ips(c, &raw.private_ips),
        eni: raw.eni.as_ref().and_then(|v| c.parsed::<EniId>("aws.eni", v)),
        endpoint_url,
        assume_role_arn: raw.assume_role_arn.as_ref().and_then(|v| role_arn(c, v)),
        assume_role_external_id: external_id(c, raw),
        use_proxy: raw.use_proxy.as_ref().is_none_or(|v| *v.get_ref()),
        create_missing: raw.create_missing.as_ref().is_some_and(|v| *v.get_ref()),
        read_notices: raw.read_notices.as_ref().is_none_or(|v| *v.get_ref()),
        // Ignore EC2's source/destination check if the group has only Elastic IPs. That check drops packets for overlay
        // addresses, but not for Elastic IPs.
        source_dest_check: if has_overlay {
            check.unwrap_or(SourceDestCheck::Verify)
        } else {
            SourceDestCheck::Ignore
        },
        attempt_timeout: Duration::from_millis(timeout_ms),
        reconcile: Duration::from_secs(reconcile_s),
        warm_connections: usize::try_from(warm).unwrap_or(0),
    })
}

/// Checks that the number of routes (listed tables times VIPs) is within vipd's limit. Tables that are selected by tag
/// are counted in `doctor-service/ec2.rs` instead, because only EC2 knows how many there are.
pub(super) fn routes(c: &mut ConfigChecker, raw: &RawConfig, vip: &VipConfig, aws: &AwsConfig) {
    let tables = aws.route_tables.len();
    let vips = vip.addresses.len();
    let max = ROUTES_MAX.saturating_sub(vip.elastic_ips.len());
    if tables * vips > max {
        let list = inner(&raw.aws).and_then(|aws| aws.route_tables.as_ref());
        let places = list.map(|list| (list.span(), "these, each with every VIP")).into_iter().collect();
        c.refuse(ConfigMistakeReason::TooManyRoutes { tables, vips, max }, places);
    }
}

fn route_tables(c: &mut ConfigChecker, raw: &raw::RawAwsConfig) -> Vec<RouteTableId> {
    let mut seen = DuplicateValueCheck::new("the route table");
    let mut tables = Vec::new();
    for value in raw.route_tables.iter().flat_map(|list| list.get_ref()) {
        if let Some(id) = c.parsed::<RouteTableId>("aws.route_tables", value) {
            seen.add(c, id.to_string(), value.span());
            tables.push(id);
        }
    }
    tables
}

/// Checks `aws.table_zones`. Each key must be in `aws.route_tables`, unless tables are also found by a tag.
fn table_zones(c: &mut ConfigChecker, raw: &raw::RawAwsConfig) -> BTreeMap<RouteTableId, Option<Name>> {
    let mut zones = BTreeMap::new();
    for (table, zone) in &raw.table_zones {
        let id = c.parsed::<RouteTableId>("aws.table_zones", table);
        let name = c.parsed::<Name>("aws.table_zones", zone);
        let (Some(id), Some(name)) = (id, name) else { continue };
        if !is_listed(raw, table) && raw.route_table_tag.is_none() {
            c.refuse(
                ConfigMistakeReason::ZoneOfUnlistedTable { table: id.to_string() },
                vec![(table.span(), "this table")],
            );
        }
        zones.insert(id, Some(name).filter(|name| name.as_str() != "none"));
    }
    zones
}

fn is_listed(raw: &raw::RawAwsConfig, table: &Spanned<String>) -> bool {
    raw.route_tables.iter().flat_map(|list| list.get_ref()).any(|id| id.get_ref() == table.get_ref())
}

/// Parses `KEY=VALUE`, splitting at the first equals sign. The key may contain colons (`vipd:cluster`), and the value
/// may contain any character.
fn tag(c: &mut ConfigChecker, value: &Spanned<String>) -> Option<(String, String)> {
    // EC2 limits the length of a tag's key and value, counted in characters (EC2 User Guide, "Tag restrictions").
    let fits = |k: &str, v: &str| (1..=128).contains(&k.chars().count()) && v.chars().count() <= 256;
    let tag = value.get_ref().split_once('=').filter(|(k, v)| fits(k, v));
    if tag.is_none() {
        let reason = ConfigMistakeReason::Tag { value: value.get_ref().clone() };
        c.refuse(reason, vec![(value.span(), "not KEY=VALUE")]);
    }
    tag.map(|(k, v)| (k.to_owned(), v.to_owned()))
}

/// Checks that `value` has the form `arn:PARTITION:iam::ACCOUNT:role/NAME`.
fn role_arn(c: &mut ConfigChecker, value: &Spanned<String>) -> Option<String> {
    let text = value.get_ref();
    let parts: Vec<&str> = text.splitn(6, ':').collect();
    let role = match parts.as_slice() {
        ["arn", partition, "iam", "", account, resource] => {
            !partition.is_empty()
                && account.len() == 12
                && account.chars().all(|ch| ch.is_ascii_digit())
                && resource.strip_prefix("role/").is_some_and(|name| !name.is_empty())
        }
        _ => false,
    };
    if !role {
        let reason = ConfigMistakeReason::RoleArn { value: text.clone() };
        c.refuse(reason, vec![(value.span(), "not a role")]);
    }
    role.then(|| text.clone())
}

/// Checks the external id against the format that STS accepts (AssumeRole, ExternalId).
fn external_id(c: &mut ConfigChecker, raw: &raw::RawAwsConfig) -> Option<String> {
    let value = raw.assume_role_external_id.as_ref()?;
    let text = value.get_ref();
    let fits = |ch: char| ch.is_ascii_alphanumeric() || "_+=,.@:/-".contains(ch);
    if !(2..=1224).contains(&text.len()) || !text.chars().all(fits) {
        let reason = ConfigMistakeReason::ExternalId { value: text.clone() };
        c.refuse(reason, vec![(value.span(), "this id")]);
        return None;
    }
    if raw.assume_role_arn.is_none() {
        c.refuse(ConfigMistakeReason::ExternalIdAlone, vec![(value.span(), "for which role?")]);
    }
    Some(text.clone())
}
