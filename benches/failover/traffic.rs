//! Measures what vipd's rules cost ordinary traffic, and what forwarding costs.
//!
//! Three labs are up at once, one for each `Path`. They take turns in slices of some milliseconds, so that noise
//! affects all three alike.
//!
//! One thread holds both ends of each connection. The kernel carries a packet through the whole lab within the
//! sender's system call, so that thread's processor time is the kernel's time for the traffic, without the time of the
//! daemons. A kernel with `CONFIG_IRQ_TIME_ACCOUNTING` leaves the receiving half out; the rates still include it.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;
use serde_json::Value;
use vip_lab::control::Request;
use vip_lab::ec2::lag::LONGEST_LAG_MS;
use vip_lab::ns;

use crate::bed::{Bed, PATIENCE, Site, until};
use crate::daemons::Daemons as _;
use crate::plan::{Fault, Group, Profile};
use crate::vipd::Vipd;

/// How often each workload runs on each path before the labs are replaced.
const ROUNDS: usize = 30;
/// How long one set of labs takes, for the estimate.
pub const RUN_TAKES: Duration = Duration::from_secs(25);
/// The port of the listener on the owner.
const PORT: u16 = 9100;
/// The size of a request and of its response.
const MESSAGE_BYTES: usize = 100;
/// The size of one write of a bulk transfer. It fits into the sockets' buffers, so the thread cannot block itself.
pub const BLOCK_BYTES: usize = 64 * 1024;
/// A packet that is lost is sent again within a second. A longer wait means that the path does not work.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(3);

/// How the client's packets reach the owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Path {
    /// Directly, with `relay.limit_s = 0`.
    WithoutRules,
    /// Directly, with vipd's defaults.
    Direct,
    /// Through the former owner, because the route has not taken effect.
    Forwarded,
}

impl Path {
    const ALL: [Self; 3] = [Self::WithoutRules, Self::Direct, Self::Forwarded];

    fn site(self, site: &Site) -> Site {
        let name = format!("{}{}", site.name, self as u8);
        Site { dir: site.dir.with_file_name(&name), name, programs: site.programs.clone() }
    }
}

/// The names and directories of the three labs.
pub fn labs(site: &Site) -> [(String, PathBuf); 3] {
    Path::ALL.map(|path| path.site(site)).map(|site| (site.name, site.dir))
}

/// A kind of traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Workload {
    /// A request and its response on an open connection.
    RoundTrip,
    /// A block from the client.
    Upload,
    /// A block to the client.
    Download,
    /// A new connection with one round trip. The server closes it.
    Connection,
}

impl Workload {
    pub const ALL: [Self; 4] = [Self::RoundTrip, Self::Upload, Self::Download, Self::Connection];

    /// How many operations make a slice of about 25 ms.
    fn operations(self) -> u32 {
        match self {
            Self::RoundTrip => 2_000,
            Self::Upload | Self::Download => 800,
            Self::Connection => 300,
        }
    }
}

/// All slices of one workload on one path. Slices of different paths with the same index ran one after the other.
#[derive(Debug, Serialize)]
pub struct Series {
    pub workload: Workload,
    pub path: Path,
    /// The processor time of one operation.
    pub cpu_us: Vec<f64>,
    /// Operations a second.
    pub rate: Vec<f64>,
}

/// The measurements so far.
#[derive(Debug, Default, Serialize)]
pub struct Traffic {
    #[serde(rename = "traffic")]
    pub series: Vec<Series>,
    /// How many nftables rules the owner had on each path.
    pub rules: Vec<(Path, usize)>,
    /// Paths that have failed. They are not tried again, so that the slices of the others stay paired.
    #[serde(skip)]
    failed: Vec<Path>,
}

impl Traffic {
    /// Measures one set of labs, and returns the errors of the paths that failed.
    pub fn measure(&mut self, site: &Site) -> Vec<anyhow::Error> {
        let mut errors = Vec::new();
        let mut labs = Vec::new();
        self.rules.clear();
        for path in Path::ALL {
            if self.failed.contains(&path) {
                continue;
            }
            match Lab::up(site, path) {
                Ok(lab) => {
                    self.rules.push((path, lab.rules));
                    labs.push(lab);
                }
                Err(error) => errors.push(self.give_up(path, error)),
            }
        }
        for _ in 0..ROUNDS {
            for workload in Workload::ALL {
                labs.retain(|lab| match lab.slice(workload) {
                    Ok(slice) => {
                        self.add(workload, lab.path, slice);
                        true
                    }
                    Err(error) => {
                        errors.push(self.give_up(lab.path, error.context(format!("{workload:?}"))));
                        false
                    }
                });
            }
            // No path may always be the first, which finds the caches cold.
            let by = labs.len().min(1);
            labs.rotate_left(by);
        }
        for lab in labs {
            if let Err(error) = lab.check_path() {
                errors.push(self.give_up(lab.path, error));
            }
        }
        errors
    }

    pub fn of(&self, workload: Workload, path: Path) -> Option<&Series> {
        self.series.iter().find(|series| (series.workload, series.path) == (workload, path))
    }

    fn add(&mut self, workload: Workload, path: Path, Slice { cpu_us, rate }: Slice) {
        match self.series.iter_mut().find(|series| (series.workload, series.path) == (workload, path)) {
            Some(series) => {
                series.cpu_us.push(cpu_us);
                series.rate.push(rate);
            }
            None => self.series.push(Series { workload, path, cpu_us: vec![cpu_us], rate: vec![rate] }),
        }
    }

    fn give_up(&mut self, path: Path, error: anyhow::Error) -> anyhow::Error {
        self.failed.push(path);
        self.series.retain(|series| series.path != path);
        error.context(format!("traffic, {path:?}"))
    }
}

struct Slice {
    cpu_us: f64,
    rate: f64,
}

/// A lab with a listener on the owner alone, so every answer proves that the packets have reached the owner.
struct Lab {
    path: Path,
    address: SocketAddr,
    listener: TcpListener,
    /// The member to which the router sends the client's packets.
    entry: String,
    owner: String,
    rules: usize,
    bed: Bed,
}

impl Lab {
    fn up(site: &Site, path: Path) -> anyhow::Result<Self> {
        let profile = if path == Path::WithoutRules { Profile::NoRelay } else { Profile::Balanced };
        let bed = Bed::up(&path.site(site), &Group::for_traffic(profile))?;
        let entry = Vipd.ready(&bed)?;
        let mut owner = entry.clone();
        if path == Path::Forwarded {
            bed.ask(&Request::Lag { ms: LONGEST_LAG_MS, table: None })?;
            Vipd.inflict(&bed, Fault::Transfer, &entry)?;
            owner = bed.routed_to()?.filter(|new| *new != entry).context("the VIP has not moved")?;
        }
        let address = SocketAddr::new(bed.spec.vip_ip().parse()?, PORT);
        let (listener, rules) = ns::within(&bed.spec.namespace(&owner)?, || {
            // HAProxy binds every address too.
            Ok((TcpListener::bind(SocketAddr::from(([0, 0, 0, 0], PORT)))?, count_rules()?))
        })?;
        set_socket_timeout(&listener, Timeout::Recv, Some(SOCKET_TIMEOUT))?;
        let lab = Self { path, address, listener, entry, owner, rules, bed };
        // In a new group, a host forwards only after the owner has answered a probe. Until then it serves by itself.
        let client = lab.bed.spec.namespace("client")?;
        until("the path to the owner", PATIENCE, || ns::within(&client, || Ok(lab.connect().is_ok())))?;
        Ok(lab)
    }

    /// Fails if the VIP has moved meanwhile, because the figures would then belong to another path.
    fn check_path(&self) -> anyhow::Result<()> {
        ensure!(self.bed.routed_to()?.as_ref() == Some(&self.owner), "{} has lost the VIP", self.owner);
        ensure!(self.bed.entry()?.as_ref() == Some(&self.entry), "packets no longer enter at {}", self.entry);
        Ok(())
    }

    fn slice(&self, workload: Workload) -> anyhow::Result<Slice> {
        ns::within(&self.bed.spec.namespace("client")?, || {
            let mut block = vec![0; BLOCK_BYTES];
            let open = self.connect()?;
            let mut operate = || match workload {
                Workload::RoundTrip => open.round_trip(),
                Workload::Upload => pass(&open.client, &open.server, &mut block),
                Workload::Download => pass(&open.server, &open.client, &mut block),
                Workload::Connection => self.connect()?.round_trip(),
            };
            let count = workload.operations();
            // The first operations open the congestion window and warm the caches.
            (0..count / 10).try_for_each(|_| operate())?;
            let (begun, cpu_before) = (Instant::now(), thread_cpu()?);
            (0..count).try_for_each(|_| operate())?;
            let (took, cpu) = (begun.elapsed(), thread_cpu()?.saturating_sub(cpu_before));
            let count = f64::from(count);
            Ok(Slice { cpu_us: cpu.as_secs_f64() * 1e6 / count, rate: count / took.as_secs_f64() })
        })
    }

    fn connect(&self) -> std::io::Result<Connection> {
        let client = TcpStream::connect_timeout(&self.address, SOCKET_TIMEOUT)?;
        let (server, _) = self.listener.accept()?;
        for end in [&client, &server] {
            end.set_nodelay(true)?;
            end.set_read_timeout(Some(SOCKET_TIMEOUT))?;
            end.set_write_timeout(Some(SOCKET_TIMEOUT))?;
        }
        Ok(Connection { server, client })
    }
}

/// Both ends of a connection. The server's end is dropped first, so the client keeps no port in TIME-WAIT.
struct Connection {
    server: TcpStream,
    client: TcpStream,
}

impl Connection {
    fn round_trip(&self) -> std::io::Result<()> {
        let mut message = [0; MESSAGE_BYTES];
        pass(&self.client, &self.server, &mut message)?;
        pass(&self.server, &self.client, &mut message)
    }
}

fn pass(mut from: &TcpStream, mut to: &TcpStream, bytes: &mut [u8]) -> std::io::Result<()> {
    from.write_all(bytes)?;
    to.read_exact(bytes)
}

fn thread_cpu() -> anyhow::Result<Duration> {
    Ok(clock_gettime(ClockId::ThreadCPUTime).try_into()?)
}

/// The nftables rules in the calling thread's namespace.
fn count_rules() -> anyhow::Result<usize> {
    let output =
        Command::new("nft").args(["--json", "list", "ruleset"]).output().context("cannot run nft")?;
    let ruleset: Value = serde_json::from_slice(&output.stdout).context("nft has not listed the rules")?;
    let objects = ruleset.get("nftables").and_then(Value::as_array).into_iter().flatten();
    Ok(objects.filter(|object| object.get("rule").is_some()).count())
}
