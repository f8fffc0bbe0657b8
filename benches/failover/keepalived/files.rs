//! Writes one member's keepalived.conf, health check and notify script.

use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use vip_lab::spec::{EC2_ADDRESS, EC2_PORT, LINK, REGION, Spec, Zone};

use crate::plan::Tuning;

pub const CONFIG: &str = "keepalived.conf";
/// This file contains the last state that the notify script received: master, backup or fault.
pub const STATE: &str = "keepalived.state";
/// The script that changes the routes. Its process has the same name.
pub const NOTIFY: &str = "notify.sh";
/// This file contains 1 if the member must give up the master role.
pub const DRAIN: &str = "drain";
/// This file contains 1 if HAProxy is not running.
pub const HAPROXY_DOWN: &str = "haproxy.down";

pub fn write(spec: &Spec, zone: &Zone, tuning: Tuning, aws: &Path) -> anyhow::Result<()> {
    let dir = spec.member_dir(zone);
    // keepalived counts a missing file as a failure.
    fs::write(dir.join(DRAIN), "0")?;
    fs::write(dir.join(HAPROXY_DOWN), "0")?;
    write_script(&dir.join("check.sh"), &check_script(tuning))?;
    write_script(&dir.join(NOTIFY), &notify_script(spec, zone, aws))?;
    Ok(fs::write(dir.join(CONFIG), config(spec, zone, tuning))?)
}

fn write_script(path: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(path, text)?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o755))?)
}

/// Returns the health check script, which detects an HAProxy that is running but does not respond.
fn check_script(tuning: Tuning) -> String {
    let timeout = match tuning {
        Tuning::Default => "1",
        Tuning::Tuned => "0.5",
    };
    format!("#!/bin/sh\nexec curl -fsS -o /dev/null -m {timeout} http://127.0.0.1:8404/healthz\n")
}

/// Returns the notify script. The AWS CLI gets its credentials from IMDS.
fn notify_script(spec: &Spec, zone: &Zone, aws: &Path) -> String {
    let ec2 = format!("{} --endpoint-url http://{EC2_ADDRESS}:{EC2_PORT} ec2", aws.display());
    let calls = match spec.elastic_ips.first().zip(zone.secondary_ips.first()) {
        Some((elastic_ip, private_ip)) => move_elastic_ip(&ec2, &elastic_ip.allocation, zone, *private_ip),
        None => replace_routes(&ec2, spec, zone),
    };
    format!(
        r#"#!/bin/sh
echo "$1" >{dir}/{STATE}
[ "$1" = master ] || exit 0
export AWS_CONFIG_FILE=/dev/null AWS_SHARED_CREDENTIALS_FILE=/dev/null AWS_DEFAULT_REGION={REGION}
exec >>{dir}/notify.log 2>&1
{calls}"#,
        dir = spec.member_dir(zone).display(),
    )
}

/// The script runs one call per core at a time, because a call consists mostly of the CLI's startup. More parallel
/// calls would delay the first table without speeding up the last.
fn replace_routes(ec2: &str, spec: &Spec, zone: &Zone) -> String {
    let tables: Vec<_> = spec.tables.iter().map(|table| table.id.as_str()).collect();
    format!(
        r#"printf '%s\n' {tables} | xargs -P "$(nproc)" -I '{{}}' {ec2} replace-route \
    --route-table-id '{{}}' --destination-cidr-block {vip} --network-interface-id {eni}
"#,
        tables = tables.join(" "),
        vip = spec.vips.join(" "),
        eni = zone.eni,
    )
}

/// Returns the customary script for an Elastic IP: look up the association, disassociate the address, and associate it
/// again.
fn move_elastic_ip(ec2: &str, allocation: &str, zone: &Zone, private_ip: Ipv4Addr) -> String {
    format!(
        r#"old=$({ec2} describe-addresses --allocation-ids {allocation} --query 'Addresses[0].AssociationId' --output text)
[ "$old" = None ] || {ec2} disassociate-address --association-id "$old"
{ec2} associate-address --allocation-id {allocation} --network-interface-id {eni} --private-ip-address {private_ip}
"#,
        eni = zone.eni,
    )
}

/// Returns keepalived.conf. The priorities are high, because a backup waits for (256 - priority)/256 of an interval
/// after the master's last advert. They are 20 apart, so that two backups do not both become master.
fn config(spec: &Spec, zone: &Zone, tuning: Tuning) -> String {
    let dir = spec.member_dir(zone);
    let dir = dir.display();
    let place = spec.zones.iter().position(|z| z.member == zone.member).unwrap_or(0);
    let priority = 254 - 20 * place;
    let peers: String = spec
        .zones
        .iter()
        .filter(|z| z.member != zone.member)
        .map(|z| format!("        {}\n", z.ip))
        .collect();
    let (version, advert_int, fall) = match tuning {
        Tuning::Default => (2, "1", 2),
        Tuning::Tuned => (3, "0.1", 1),
    };
    format!(
        r#"global_defs {{
    script_user root
    enable_script_security
    vrrp_version {version}
}}

vrrp_script haproxy_answers {{
    script {dir}/check.sh
    interval 1
    timeout 2
    fall {fall}
    rise 2
}}

track_file drain {{
    file {dir}/{DRAIN}
    weight 0
}}

track_file haproxy_down {{
    file {dir}/{HAPROXY_DOWN}
    weight 0
}}

vrrp_instance vip {{
    state BACKUP
    nopreempt
    interface {LINK}
    virtual_router_id 51
    priority {priority}
    advert_int {advert_int}
    unicast_src_ip {ip}
    unicast_peer {{
{peers}    }}
    # The VIP is on every member's loopback; VRRP wants an address of its own.
    virtual_ipaddress {{
        192.0.2.51/32 dev lo
    }}
    track_script {{
        haproxy_answers
    }}
    track_file {{
        drain
        haproxy_down
    }}
    notify_master "{dir}/{NOTIFY} master"
    notify_backup "{dir}/{NOTIFY} backup"
    notify_fault "{dir}/{NOTIFY} fault"
}}
"#,
        ip = zone.ip,
    )
}
