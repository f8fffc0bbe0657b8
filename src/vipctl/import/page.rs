//! Generates a `vipd.toml`, with a placeholder for each missing value.

use std::net::{IpAddr, SocketAddr};

use toml_edit::{Array, Value};

use crate::checks::ImportedCheckTimings;
use crate::elastic::ElasticIpReference;
use crate::groups::ImportedCluster;

/// The placeholder for a missing value. `vipd --check` rejects it.
pub(crate) const MARK: &str = "FILL IN";

/// A key, its value and a trailing comment.
struct TomlEntry(&'static str, Value, String);

fn entry(key: &'static str, value: impl Into<Value>, comment: &str) -> TomlEntry {
    TomlEntry(key, value.into(), comment.to_owned())
}

fn array<V: Into<Value>>(values: impl IntoIterator<Item = V>) -> Array {
    values.into_iter().collect()
}

pub(crate) fn page(cluster: &ImportedCluster) -> String {
    let layout = &cluster.layout;
    let mut page = format!(
        "# From {} ({}). Fill in what is marked {MARK}, and check the file with vipd --check --config FILE.\n",
        one_line(&cluster.origin),
        one_line(&cluster.at.to_string()),
    );
    table(
        &mut page,
        "",
        vec![
            entry("cluster", &cluster.name, "the same on every host"),
            match cluster.hosts.own {
                Some(own) => entry("member", host_name(own), "this host's name in the list below"),
                None => entry(
                    "member",
                    MARK,
                    "FILL IN: this host's name in the list below; add it if it is missing",
                ),
            },
        ],
    );
    table(&mut page, "[peer]", vec![listen(cluster, layout.port)]);
    members(&mut page, cluster);
    let has_overlay = !cluster.vips.is_empty() || cluster.elastic_ips.is_empty();
    let addresses = has_overlay.then(|| vips(cluster)).into_iter().chain(elastic_ips(cluster));
    table(&mut page, "[vip]", addresses.collect());
    if has_overlay {
        let create_missing = entry("create_missing", true, "needs ec2:CreateRoute; see vipctl iam-policy");
        table(&mut page, "[aws]", vec![route_tables(cluster), create_missing]);
    }
    table(&mut page, "[health]", health(cluster));
    for check in &cluster.health.external {
        let mut entries = timings(check.timings);
        if let Some(obstacle) = &check.obstacle {
            entries.push(entry("user", MARK, &format!("FILL IN: {obstacle} Then delete this line")));
        }
        table(&mut page, &format!("[health.checks.{}]", check.name), entries);
    }
    table(&mut page, "[policy]", policy(cluster));
    table(&mut page, "[metrics]", vec![listen(cluster, layout.metrics_port)]);
    let file = |name: &str| format!("{}/{name}", layout.folder);
    table(
        &mut page,
        "[tls]",
        vec![
            entry("ca", file("ca.pem"), "made by vipctl certs"),
            entry("cert", file("member.pem"), ""),
            entry("key", file("member.key"), ""),
        ],
    );
    page
}

fn listen(cluster: &ImportedCluster, port: u16) -> TomlEntry {
    match cluster.hosts.own {
        Some(own) => entry("listen", address(own, port), ""),
        None => entry("listen", MARK, &format!("FILL IN: this host's address and port, as 10.0.1.10:{port}")),
    }
}

fn members(page: &mut String, cluster: &ImportedCluster) {
    let hosts = &cluster.hosts;
    let port = cluster.layout.port;
    let mut members: Vec<Vec<TomlEntry>> = Vec::new();
    for host in &hosts.all {
        let mut member = vec![entry("name", host_name(*host), ""), entry("peer", address(*host, port), "")];
        member.extend(if hosts.own == Some(*host) { own_priority(cluster) } else { other_priority(cluster) });
        members.push(member);
    }
    if hosts.own.is_none() && !hosts.may_include_own() {
        members.push(missing_member("this host", port, own_priority(cluster)));
    }
    if members.len() < 2 {
        members.push(missing_member("another host", port, other_priority(cluster)));
    }
    // Add a third member, because a cluster of two loses its majority if either member fails.
    if members.len() < 3 && hosts.may_include_own() {
        let priority =
            priority_to_fill(cluster, "FILL IN: the number in its keepalived.conf, or 0 for a new host");
        members.push(missing_member("this host or, if it is listed above, a third host", port, priority));
    } else if members.len() < 3 {
        let comment = "below keepalived's hosts, so that a new host does not draw the VIP";
        let priority = entry("priority", 0, comment);
        members.push(missing_member(
            "a third host. With witness = true it votes and needs no HAProxy",
            port,
            Some(priority),
        ));
    }
    page.push_str("\n# Copy this list, in this order, into every file.");
    for member in members {
        table(page, "[[members]]", member);
    }
}

fn own_priority(cluster: &ImportedCluster) -> Option<TomlEntry> {
    cluster.priority.map(|n| entry("priority", i64::from(n), "this host's"))
}

fn other_priority(cluster: &ImportedCluster) -> Option<TomlEntry> {
    priority_to_fill(cluster, "FILL IN: the number in that host's keepalived.conf")
}

/// Makes the user fill in the other hosts' priorities. With the default of 100, the hosts could rank differently than
/// in keepalived.
fn priority_to_fill(cluster: &ImportedCluster, comment: &str) -> Option<TomlEntry> {
    cluster.priority.map(|_| entry("priority", MARK, comment))
}

fn missing_member(what: &str, port: u16, priority: Option<TomlEntry>) -> Vec<TomlEntry> {
    let address = format!("FILL IN: its address and port, as 10.0.3.10:{port}");
    let member = [entry("name", MARK, &format!("FILL IN: {what}")), entry("peer", MARK, &address)];
    member.into_iter().chain(priority).collect()
}

fn vips(cluster: &ImportedCluster) -> TomlEntry {
    if cluster.vips.is_empty() {
        let comment = "FILL IN: as 192.168.77.10/32, outside every CIDR of the VPC";
        return entry("addresses", array([MARK]), comment);
    }
    let vips = cluster.vips.iter().map(|ip| format!("{ip}/{}", if ip.is_ipv4() { 32 } else { 128 }));
    entry("addresses", array(vips), "they have to be outside every CIDR of the VPC")
}

fn elastic_ips(cluster: &ImportedCluster) -> Option<TomlEntry> {
    let mut values = Vec::new();
    let mut public_ips = String::new();
    for ip in &cluster.elastic_ips {
        values.push(match ip {
            ElasticIpReference::Allocation(id) => id.to_string(),
            ElasticIpReference::Public(_) | ElasticIpReference::Unknown => MARK.to_owned(),
        });
        if let ElasticIpReference::Public(ip) = ip {
            public_ips.push_str(&format!(" {ip}"));
        }
    }
    let comment = if !public_ips.is_empty() {
        format!("FILL IN: the allocation ids, from aws ec2 describe-addresses --public-ips{public_ips}")
    } else if cluster.elastic_ips.contains(&ElasticIpReference::Unknown) {
        "FILL IN: this cluster's allocation ids, as eipalloc-0a1b2c3d; aws ec2 describe-addresses lists them"
            .to_owned()
    } else {
        "from the notify script: remove those that are not the service's".to_owned()
    };
    (!values.is_empty()).then(|| entry("elastic_ips", array(values), &comment))
}

fn route_tables(cluster: &ImportedCluster) -> TomlEntry {
    if cluster.tables.ids.is_empty() {
        let comment = "FILL IN: the VPC's route tables, as rtb-0a1b2c3d";
        return entry("route_tables", array([MARK]), comment);
    }
    let origin = one_line(&cluster.tables.origin);
    let comment =
        format!("from {origin}: add missing tables, and remove those that it uses only for other routes");
    entry("route_tables", array(&cluster.tables.ids), &comment)
}

fn health(cluster: &ImportedCluster) -> Vec<TomlEntry> {
    let comment = "FILL IN: the path of stats socket in haproxy.cfg, as /run/haproxy/admin.sock";
    let mut entries = vec![entry("haproxy_socket", MARK, comment)];
    let health = &cluster.health;
    entries.extend(health.http.iter().map(|url| entry("http", url, "")));
    if !health.tcp.is_empty() {
        entries.push(entry("tcp", array(&health.tcp), ""));
    }
    let mut shared = health.timings.map_or_default(timings);
    if let Some(TomlEntry(_, _, comment)) = shared.first_mut() {
        comment.push_str("keepalived's four timings also apply to the socket; vipd's defaults are faster");
    }
    entries.extend(shared);
    entries
}

/// The entries for a check's timings. All four are written, because keepalived's defaults differ from vipd's.
fn timings(
    ImportedCheckTimings { interval_ms, timeout_ms, fall, rise }: ImportedCheckTimings,
) -> Vec<TomlEntry> {
    let numbers = [("interval_ms", interval_ms), ("timeout_ms", timeout_ms), ("fall", fall), ("rise", rise)];
    numbers.into_iter().map(|(key, value)| entry(key, i64::try_from(value).unwrap_or(i64::MAX), "")).collect()
}

fn policy(cluster: &ImportedCluster) -> Vec<TomlEntry> {
    let meaning = if cluster.failback {
        "as keepalived without nopreempt: the VIP returns to the preferred host"
    } else {
        "as nopreempt"
    };
    vec![entry("failback", cluster.failback, &format!("{meaning}; the same on every host"))]
}

fn table(page: &mut String, title: &str, entries: Vec<TomlEntry>) {
    if !title.is_empty() {
        page.push_str(&format!("\n{title}\n"));
    }
    for TomlEntry(key, value, comment) in entries {
        let comment = if comment.is_empty() { comment } else { format!("  # {comment}") };
        page.push_str(&format!("{key} = {value}{comment}\n"));
    }
}

/// Makes a name such as `ip-10-0-1-10`, as EC2 does. It is the same in every host's file.
fn host_name(ip: IpAddr) -> String {
    format!("ip-{}", ip.to_string().replace(['.', ':'], "-"))
}

fn address(ip: IpAddr, port: u16) -> String {
    SocketAddr::new(ip, port).to_string()
}

/// Replaces newlines and other control characters with spaces, so that `text` fits in a one-line comment.
fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}
