//! A client and some members on one link, each in its own network namespace.

use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Runtime;
use tokio::time::timeout;
use vipd_datapath::relay_datapath::{self, KernelRelay, RelayPeer};
use vipd_model::{TunnelSecret, Vip};

/// The environment variable that tells a test that it already runs inside the new namespaces.
const INSIDE_VARIABLE: &str = "VIPD_TEST_RELAY";

/// The longest time that `eventually` waits.
pub const BOUND: Duration = Duration::from_secs(20);

/// How long a test waits before it concludes that a packet will not arrive. TCP retransmits after 0.2 s.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);

/// The port of the server that stands in for HAProxy.
pub const PORT: u16 = 8080;

/// The request after which a server closes the connection.
pub const CLOSE: &[u8] = b"close";

/// The peer port of all members.
pub const PEER_PORT: u16 = 7400;

/// Runs `body` in new network and mount namespaces. To do so, starts the test `name` again under `unshare` and the
/// command `wrapper`.
pub fn isolated_with(wrapper: &[&str], name: &str, body: impl FnOnce()) {
    if std::env::var_os(INSIDE_VARIABLE).is_some() {
        return body();
    }
    let namespaces = if rustix::process::geteuid().is_root() { "-mn" } else { "-rmn" };
    let output = Command::new("unshare")
        .args([namespaces, "sh", "-c", "mount -t tmpfs tmpfs /run && ip link set lo up && exec \"$@\"", "sh"])
        .args(wrapper)
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", name, "--nocapture"])
        .env(INSIDE_VARIABLE, "1")
        .output()
        .expect("these tests need unshare (util-linux) and ip (iproute2)");
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && out.contains("1 passed"), "{out}\n{err}");
}

pub fn isolated(name: &str, body: impl FnOnce()) {
    isolated_with(&[], name, body);
}

pub fn vips() -> [Vip; 2] {
    ["192.168.77.10/32".parse().unwrap(), "fd00:77::10/128".parse().unwrap()]
}

pub fn settings(member: &str, address: SocketAddr) -> relay_datapath::RelayHostSettings {
    relay_datapath::RelayHostSettings {
        cluster: "edge".parse().unwrap(),
        member: member.parse().unwrap(),
        address,
        secret: TunnelSecret::new([member.as_bytes()[0]; 16]),
        vips: vips().to_vec(),
        interface: "lo".to_owned(),
        haproxy_ports: || Some(vec![PORT..=PORT]),
    }
}

/// A host, with a runtime whose threads run in the host's network namespace.
pub struct Host {
    pub name: &'static str,
    number: u8,
    runtime: Runtime,
}

impl Host {
    fn new(name: &'static str, number: u8) -> Self {
        sh(&format!(
            "ip netns add {name}
             ip link add v{name} type veth peer name eth0 netns {name}
             ip link set v{name} master br0 up
             ip -n {name} link set lo up
             ip netns exec {name} sh -c 'echo 0 > /proc/sys/net/ipv6/conf/eth0/accept_dad'
             ip -n {name} link set eth0 up
             ip -n {name} addr add 10.0.0.{number}/24 dev eth0
             ip -n {name} addr add fd00:1::{number}/64 dev eth0 nodad"
        ));
        let enter = move || {
            let namespace = std::fs::File::open(format!("/run/netns/{name}")).unwrap();
            let fd = std::os::fd::AsFd::as_fd(&namespace);
            move_into_link_name_space(fd, Some(LinkNameSpaceType::Network)).unwrap();
        };
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).on_thread_start(enter).enable_all().build().unwrap();
        Self { name, number, runtime }
    }

    /// Runs `work` on this host.
    pub fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        self.runtime.block_on(self.runtime.spawn(work)).unwrap()
    }

    /// Runs `work` on this host in the background.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(work);
    }

    /// Runs a shell script on this host, and returns its output.
    pub fn sh(&self, script: &str) -> String {
        let script = script.to_owned();
        self.run(async move { sh(&script) })
    }

    pub fn address(&self, v6: bool) -> IpAddr {
        let text = if v6 { format!("fd00:1::{}", self.number) } else { format!("10.0.0.{}", self.number) };
        text.parse().unwrap()
    }

    pub fn peer(&self, v6: bool) -> RelayPeer {
        let relay_datapath::RelayHostSettings { member, address, secret, .. } = self.settings(v6);
        RelayPeer { name: member, address, secret: Some(secret) }
    }

    pub fn relay(&self, v6: bool) -> KernelRelay {
        KernelRelay::new(self.settings(v6))
    }

    pub fn settings(&self, v6: bool) -> relay_datapath::RelayHostSettings {
        settings(self.name, (self.address(v6), PEER_PORT).into())
    }

    /// Connects to `ip` from the source port `port`. If `port` is 0, the kernel chooses one.
    pub fn connect(&self, ip: IpAddr, port: u16) -> io::Result<TcpStream> {
        self.run(async move {
            let any = if ip.is_ipv4() { "0.0.0.0" } else { "::" };
            let socket = if ip.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            socket.set_reuseaddr(true)?;
            socket.bind(SocketAddr::new(any.parse().unwrap(), port))?;
            timeout(SILENCE_TIMEOUT, socket.connect((ip, PORT).into())).await?
        })
    }

    /// Sends `bytes` bytes and reads the same number. Returns the name of the host that responded.
    pub fn exchange(&self, stream: TcpStream, bytes: usize) -> (TcpStream, io::Result<String>) {
        self.exchange_within(SILENCE_TIMEOUT * 3, stream, bytes)
    }

    pub fn exchange_within(
        &self,
        limit: Duration,
        mut stream: TcpStream,
        bytes: usize,
    ) -> (TcpStream, io::Result<String>) {
        self.run(async move {
            let (mut read, mut write) = stream.split();
            let (request, mut answer) = (vec![0; bytes], vec![0; bytes]);
            let both = async { tokio::try_join!(write.write_all(&request), read.read_exact(&mut answer)) };
            let outcome = match timeout(limit, both).await {
                Ok(outcome) => outcome.map(|_| BTreeSet::from_iter(answer)),
                Err(elapsed) => Err(elapsed.into()),
            };
            (stream, outcome.map(|seen| seen.into_iter().map(char::from).collect()))
        })
    }
}

/// A client and the members. Each member has both VIPs and runs a server.
pub struct Network {
    pub client: Host,
    pub members: Vec<Host>,
}

impl Network {
    /// Creates a network whose servers listen on every address.
    pub fn new(members: &[&'static str]) -> Self {
        Self::listening_on(&["::".parse().unwrap()], members)
    }

    pub fn listening_on(addresses: &[IpAddr], members: &[&'static str]) -> Self {
        sh("mkdir -p /run/netns; ip link add br0 type bridge; ip link set br0 up");
        let client = Host::new("client", 1);
        let members: Vec<Host> =
            members.iter().zip(2..).map(|(name, number)| Host::new(name, number)).collect();
        for member in &members {
            // Use a strict reverse path filter, as Red Hat does. The gateway makes eth0 an external interface.
            member.sh("echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter
                 echo 1 > /proc/sys/net/ipv4/conf/default/rp_filter
                 ip route add default via 10.0.0.1; ip -6 route add default via fd00:1::1
                 ip addr add 192.168.77.10 dev lo; ip addr add fd00:77::10 dev lo nodad");
            let name = member.name;
            for ip in addresses.iter().copied() {
                member.run(async move {
                    let socket =
                        if ip.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }.unwrap();
                    socket.bind(SocketAddr::new(ip, PORT)).unwrap();
                    // With the usual backlog of 128, the kernel drops a SYN if a busy machine delays the server by 20
                    // ms.
                    tokio::spawn(serve(socket.listen(4096).unwrap(), name));
                });
            }
        }
        Self { client, members }
    }

    /// Carries the tunnel's frames through `wire.py` until the result is dropped. On the plain bridge, the kernel drops
    /// a packet at its fourth hop through an IPv4 tunnel.
    pub fn allow_any_number_of_hops(&self) -> Wire {
        let ports: Vec<String> = self.members.iter().map(|member| format!("v{}", member.name)).collect();
        let mut wire = Command::new("python3");
        wire.args(["-c", include_str!("wire.py"), "br0"])
            .args(&ports)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut wire = wire.spawn().unwrap();
        wire.stdout.as_mut().unwrap().read_exact(&mut [0; "ready\n".len()]).unwrap();
        for (member, port) in self.members.iter().zip(ports) {
            // Turn checksum offload off. Otherwise `wire.py` would copy frames with unfinished checksums.
            member
                .run(async { vip_lab::card::set_feature("eth0", "tx-checksum-ip-generic", false) })
                .unwrap();
            sh(&format!(
                "nft 'table netdev wire {{ chain {port} {{ type filter hook ingress device {port} priority 0;
                 meta protocol ip udp dport {PEER_PORT} drop; }}; }}'"
            ));
        }
        Wire(wire)
    }

    /// Returns each host's neighbours and counters, which show where a packet was lost.
    pub fn describe(&self) -> String {
        let describe = |host: &Host| format!("--- {}\n{}", host.name, host.sh("ip neigh; nstat -as"));
        std::iter::once(&self.client).chain(&self.members).map(describe).collect()
    }

    /// Points the client's routes for both VIPs to `member`, as the route tables would.
    pub fn route_to(&self, member: &Host) {
        let (v4, v6) = (member.address(false), member.address(true));
        self.client.sh(&format!(
            "ip route replace 192.168.77.10 via {v4}; ip -6 route replace fd00:77::10 via {v6}"
        ));
    }
}

/// The process of `wire.py`.
pub struct Wire(Child);

impl Wire {
    /// Keeps the tunnel's packets in flight while `meanwhile` runs.
    pub fn hold(&self, meanwhile: impl FnOnce()) {
        sh(&format!("kill -STOP {}", self.0.id()));
        meanwhile();
        self.release();
    }

    fn release(&self) {
        sh(&format!("kill -CONT {}", self.0.id()));
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        self.release();
        // `wait` closes the script's standard input, which makes it exit.
        let _ = self.0.wait();
    }
}

/// Answers each byte with the first letter of the host's name.
async fn serve(listener: TcpListener, name: &'static str) {
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        tokio::spawn(async move {
            let mut bytes = vec![0; 1 << 16];
            while let Ok(read @ 1..) = stream.read(&mut bytes).await {
                if bytes[..read] == *CLOSE || stream.write_all(&vec![name.as_bytes()[0]; read]).await.is_err()
                {
                    break;
                }
            }
        });
    }
}

/// Waits until `holds` returns true. Panics after [`BOUND`].
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < BOUND, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

pub fn sh(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}
