//! Kills an HAProxy that has many open connections. The kernel closes those before the sockets that a health check uses, so
//! the death shows later the more there are.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use anyhow::ensure;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use vip_lab::ns;
use vip_lab::spec::{Spec, VIP_PORT};

use crate::aws::range;
use crate::bed::{Testbed, wrap_haproxy};
use crate::plan::{COMPARED_SYSTEMS, SHORT_LAG_MS, SLOW_EC2_MS};
use crate::results::Results;
use crate::tables::{self, table};

/// The numbers of open connections that are measured.
pub const CONNECTIONS: [usize; 3] = [0, 1_000, 10_000];

/// The room for the measuring client beside the open connections.
const SPARE_CONNECTIONS: usize = 2_000;

/// Lets the lab's HAProxy accept so many `connections`. It needs only one file for each, because it answers by itself.
pub fn enlarge(spec: &mut Spec, connections: usize) -> anyhow::Result<()> {
    let maxconn = connections + SPARE_CONNECTIONS;
    wrap_haproxy(
        spec,
        &format!(r"sed -i 's/^    maxconn 4000$/    maxconn  {maxconn}\n    no strict-limits/' haproxy.cfg"),
    )
}

/// Opens `count` connections to the VIP, each of which has carried one request. They stay idle, so that they cost the lab's
/// cores nothing but what the dying HAProxy spends on them.
pub fn open_connections(bed: &Testbed, count: usize) -> anyhow::Result<Vec<TcpStream>> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let vip = SocketAddr::new(bed.address()?, VIP_PORT);
    let open = |_| {
        let mut stream = TcpStream::connect(vip)?;
        stream.write_all(b"GET / HTTP/1.1\r\nhost: vip\r\n\r\n")?;
        ensure!(stream.read(&mut [0; 512])? > 0, "HAProxy has closed a connection");
        Ok(stream)
    };
    ns::within(&bed.spec.namespace(bed.client_host())?, || (0..count).map(open).collect())
}

pub fn markdown(results: &Results) -> String {
    let [vipd, tuned, _] = COMPARED_SYSTEMS;
    let mut rows = Vec::new();
    for connections in CONNECTIONS {
        let outages = |system| {
            let of_size = results.cases.iter().filter(|case| case.busy_with == Some(connections));
            let runs = of_size.filter(|case| case.kept_by == system).flat_map(|case| &case.runs);
            range(runs.map(|run| run.outage_ms))
        };
        rows.push(vec![connections.to_string(), outages(vipd), outages(tuned)]);
    }
    let legend = format!(
        "**HAProxy is killed on the owner. EC2 answers after {SLOW_EC2_MS} ms, and a route takes effect {} s later.** Median (least\n\
         to most) of {} runs.\n",
        SHORT_LAG_MS / 1_000,
        results.runs
    );
    let outages = table(&["open connections", "vipd: no answer ms", "keepalived: no answer ms"], &rows);
    let mut parts = vec![tables::machine(results), legend, outages, tables::failed(results)];
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}
