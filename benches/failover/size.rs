//! Compares the outage of a large cluster with that of a small one.

use vip_lab::spec::Spec;

use crate::aws::range;
use crate::bed::{Site, wrap_haproxy};
use crate::plan::{SLOW_EC2_MS, TABLES};
use crate::results::Results;
use crate::tables::{self, table};

const MEMBERS: usize = 8;
pub const LARGE_TABLES: usize = 17;
const VIPS: usize = 20;
const PORTS: usize = 100;
const BACKENDS: usize = 200;
const SERVERS_PER_BACKEND: usize = 10;

/// Describes the lab of the large cluster.
pub fn large_spec(site: &Site) -> anyhow::Result<Spec> {
    let mut spec = Spec::new(&site.name, &site.dir, MEMBERS, LARGE_TABLES)?;
    spec.share_zones(3)?;
    spec.vips = (10..10 + VIPS).map(|host| format!("192.168.77.{host}/32")).collect();
    let last_port = 8080 + PORTS - 1;
    let edit = format!(
        r#"if ! grep -q customer haproxy.cfg; then
    sed -i 's/^    bind .:8080$/    bind *:8080-{last_port}/' haproxy.cfg
    for backend in $(seq {BACKENDS}); do
        echo "backend customer-$backend"
        seq -f '    server s%g 127.0.0.1:8404' {SERVERS_PER_BACKEND}
    done >>haproxy.cfg
fi"#
    );
    wrap_haproxy(&mut spec, &edit)?;
    Ok(spec)
}

/// The settings that declare the large cluster's ports, and as many of its backends as vipd accepts.
pub fn large_settings() -> [String; 2] {
    let ports: Vec<usize> = (8080..8080 + PORTS).collect();
    let backends: Vec<String> = (1..=64).map(|number| format!("customer-{number}")).collect();
    [format!("health.service_ports={ports:?}"), format!("health.required_backends={backends:?}")]
}

pub fn markdown(results: &Results) -> String {
    let mut rows = Vec::new();
    for case in &results.cases {
        let cluster = if case.tables == LARGE_TABLES {
            format!("{MEMBERS} members, {} routes, {PORTS} ports, {BACKENDS} backends", LARGE_TABLES * VIPS)
        } else {
            format!("3 members, {TABLES} routes, 1 port")
        };
        rows.push(vec![cluster, range(case.runs.iter().map(|run| run.outage_ms))]);
    }
    let legend = format!(
        "**HAProxy is killed on the owner, and EC2 answers after {SLOW_EC2_MS} ms.** Median (least to most) of {} runs.\n",
        results.runs
    );
    let outages = table(&["cluster", "no answer ms"], &rows);
    let mut parts = vec![tables::machine(results), legend, outages, tables::failed(results)];
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}
