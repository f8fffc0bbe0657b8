//! Describes a lab: its zones, route tables, addresses and names. It is kept in `<dir>/lab.json`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};

/// The number of the kernel routing table for the first EC2 route table.
const FIRST_KERNEL_TABLE: u32 = 1001;
/// The address of the EC2 endpoint, on the router's loopback.
pub const EC2_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);
/// The port of the EC2 endpoint.
pub const EC2_PORT: u16 = 5000;
/// The address of IMDS, as on a real instance.
pub const IMDS_ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 169, 254);
/// The port of HAProxy's frontend.
pub const VIP_PORT: u16 = 8080;
/// The port on which members talk to each other: Raft over TCP, and the tunnel over UDP.
pub const PEER_PORT: u16 = 7400;
/// The VPC's CIDR, routed locally in every route table.
pub const VPC_CIDR: &str = "10.0.0.0/16";
/// The VPC's IPv6 CIDR, routed locally in every route table.
pub const VPC_CIDR_V6: &str = "2001:db8:0:100::/56";
/// The VPC's id.
pub const VPC_ID: &str = "vpc-0lab";
/// The account that owns everything.
pub const ACCOUNT: &str = "123456789012";
/// The default region.
pub const REGION: &str = "eu-west-1";
/// The port of the router's HTTP proxy, which forwards only to EC2.
pub const PROXY_PORT: u16 = 3128;
/// The name of the network interface in each member's and client's namespace.
pub const LINK: &str = "eth0";
/// The default MTU of the VPC's links.
pub const MTU: u16 = 1500;
/// The allocation id of an Elastic IP that vipd does not manage.
pub const OTHER_ALLOCATION: &str = "eipalloc-0other";
/// The maximum number of secondary addresses of an ENI: twice the maximum number of Elastic IPs.
const MAX_SECONDARY_IPS: usize = 8;
/// The number of `client`'s subnet. The members' subnets have the numbers 1 to 8.
const CLIENT_SUBNET: u8 = 9;
/// The number of `client-a`'s subnet. Those of the other zones' clients follow.
const FIRST_ZONE_CLIENT_SUBNET: u8 = 11;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Spec {
    /// Prefix of the namespaces.
    pub name: String,
    /// The directory for state, logs, sockets and configurations.
    pub dir: PathBuf,
    /// vipd's cluster name.
    pub cluster: String,
    /// The region, such as `eu-west-1`.
    pub region: String,
    /// The members. Each has a zone of its own, unless `share_zones` was called.
    pub zones: Vec<Zone>,
    /// The route tables, in the order in which vipd's configuration lists them.
    pub tables: Vec<Table>,
    /// The overlay addresses as CIDRs.
    pub vips: Vec<String>,
    /// The initial target of each table's VIP routes. With `None`, the tables start without such routes.
    pub initial_route: Option<String>,
    /// How vipd is run.
    pub vipd: Vipd,
    /// The HAProxy program.
    pub haproxy: PathBuf,
    /// Either one client for each zone, or empty. The host `client` always exists, and is not listed here.
    #[serde(default)]
    pub zone_clients: Vec<Client>,
    /// The value of vipd's `vip.routing`. `None` omits the key.
    #[serde(default)]
    pub routing: Option<Routing>,
    /// The Elastic IPs that vipd manages. If there are any, the lab also has the host `internet` and
    /// [`OTHER_ALLOCATION`].
    #[serde(default)]
    pub elastic_ips: Vec<ElasticIp>,
    /// The MTU of the VPC's links.
    pub mtu: u16,
}

/// An Elastic IP. It is not associated at the start.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ElasticIp {
    /// The allocation id, such as `eipalloc-01`.
    pub allocation: String,
    /// The public address, such as `203.0.113.10`.
    pub public_ip: Ipv4Addr,
}

/// How vipd assigns route tables to members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Routing {
    /// All tables lead to one member.
    Single,
    /// Each zone's tables lead to that zone's member.
    Zonal,
}

/// A client in the VPC, with a subnet of its own.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Client {
    /// The host's name, such as `client` or `client-a`.
    pub name: String,
    /// The member in the client's zone: `az-a`.
    pub member: String,
    /// The network namespace, such as `vip-client-a`.
    pub ns: String,
    /// The router's end of the veth: `to-client-a`.
    pub port: String,
    /// The subnet's id, such as `subnet-0a-clients`.
    pub subnet: String,
    /// The subnet's CIDR, such as `10.0.11.0/24`.
    pub cidr: String,
    /// The client's address, such as `10.0.11.10`.
    pub ip: Ipv4Addr,
    /// The router's address in the subnet, such as `10.0.11.1`.
    pub gateway: Ipv4Addr,
    /// The client's IPv6 address, such as `2001:db8:0:10b::10`.
    pub ip_v6: Ipv6Addr,
    /// The router's IPv6 address in the subnet, such as `2001:db8:0:10b::1`.
    pub gateway_v6: Ipv6Addr,
    /// The MAC address of the client's `eth0`.
    pub mac: String,
}

/// A zone with its subnet, member, instance and ENI.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Zone {
    /// The member's name, such as `az-a`.
    pub member: String,
    /// The member's short name, such as `a`.
    pub letter: String,
    /// The availability zone, such as `eu-west-1a`.
    pub zone: String,
    /// The network namespace, such as `vip-a`.
    pub ns: String,
    /// The router's end of the veth: `to-a`.
    pub port: String,
    /// The ENI's id, such as `eni-0a`.
    pub eni: String,
    /// The instance id, such as `i-0a`.
    pub instance: String,
    /// The subnet's id, such as `subnet-0a`.
    pub subnet: String,
    /// The subnet's CIDR, such as `10.0.1.0/24`.
    pub cidr: String,
    /// The member's primary address, such as `10.0.1.10`.
    pub ip: Ipv4Addr,
    /// The router's address in the subnet, such as `10.0.1.1`.
    pub gateway: Ipv4Addr,
    /// The member's IPv6 address, such as `2001:db8:0:101::10`.
    pub ip_v6: Ipv6Addr,
    /// The router's IPv6 address in the subnet, such as `2001:db8:0:101::1`.
    pub gateway_v6: Ipv6Addr,
    /// The MAC address of the member's `eth0`.
    pub mac: String,
    /// The ENI's secondary addresses: `10.0.1.11` and so on. The lab does not configure them on the host.
    #[serde(default)]
    pub secondary_ips: Vec<Ipv4Addr>,
}

/// An EC2 route table and the kernel table that follows it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Table {
    /// The route table's id, such as `rtb-0a`.
    pub id: String,
    /// Number of the kernel's table in the router.
    pub kernel: u32,
    /// Router ports whose traffic uses this table.
    pub ports: Vec<String>,
    /// The subnets that are associated with this table.
    pub subnets: Vec<String>,
}

/// How vipd is configured and run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Vipd {
    /// False with `--no-vipd`.
    pub enabled: bool,
    /// The path of the vipd binary.
    pub path: PathBuf,
    /// `[raft] profile`.
    pub profile: Option<String>,
    /// `[raft] heartbeat_ms`.
    pub heartbeat_ms: Option<u64>,
    /// `[raft] election_ms`.
    pub election_ms: Option<(u64, u64)>,
    /// Whether the lab's EC2 uses HTTPS.
    #[serde(default)]
    pub ec2_tls: bool,
    /// The lab's EC2 closes a connection that has been idle for this long. By default it never does.
    pub ec2_idle_timeout: Option<Duration>,
    /// An `[aws] endpoint_url` that overrides the lab's endpoint.
    pub endpoint_url: Option<String>,
    /// The `[aws] eni` of each listed member, which overrides the ENI from IMDS.
    pub enis: Vec<(String, String)>,
    /// The `[aws] route_tables` to use instead of the lab's tables, unless this is empty.
    pub route_tables: Vec<String>,
    /// Further settings, each as `[MEMBER:]section.key=value`.
    pub sets: Vec<String>,
    /// The value of HTTP_PROXY and HTTPS_PROXY in vipd's environment.
    pub proxy: Option<String>,
    /// Whether glibc's `malloc` writes to each allocation at once, so that unused capacity is resident too.
    #[serde(default)]
    pub touches_allocations: bool,
}

impl Spec {
    /// A lab of `zones` zones (1 to 8, letters a to h) and `tables` route tables (1 to 250).
    pub fn new(name: &str, dir: &Path, zones: usize, tables: usize) -> anyhow::Result<Self> {
        if name.is_empty() || name.len() > 24 || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
        {
            bail!("the lab's name must be 1 to 24 letters, digits or '-', not {name:?}");
        }
        if let Some(other) = name.strip_suffix("-client") {
            bail!("the lab's name must not end in -client: its namespaces would be those of the lab {other}");
        }
        if !(1..=8).contains(&zones) {
            bail!("--zones and --members must be 1 to 8, not {zones}");
        }
        if !(1..=250).contains(&tables) {
            bail!("--tables must be 1 to 250, not {tables}");
        }
        // HAProxy binds PATH.PID.tmp, and a unix socket's path has at most 107 bytes.
        if dir.as_os_str().len() > 70 {
            bail!(
                "the lab's directory must be at most 70 bytes long, since unix sockets live in it: {}",
                dir.display()
            );
        }
        let zones: Vec<Zone> =
            (1u8..).zip('a'..='h').take(zones).map(|(n, letter)| Zone::new(name, n, letter)).collect();
        let mut list: Vec<Table> = (0u32..).take(tables).map(Table::new).collect();
        let count = list.len();
        if let Some(first) = list.first_mut() {
            first.ports.push("to-client".into());
            first.subnets.push("subnet-0client".into());
        }
        for (i, zone) in zones.iter().enumerate() {
            if let Some(table) = list.get_mut(i % count) {
                table.ports.push(zone.port.clone());
                table.subnets.push(zone.subnet.clone());
            }
        }
        Ok(Self {
            name: name.into(),
            dir: dir.into(),
            cluster: "edge".into(),
            region: REGION.into(),
            initial_route: zones.first().map(|z| z.eni.clone()),
            zones,
            tables: list,
            vips: vec!["192.168.77.10/32".into()],
            vipd: Vipd::default(),
            haproxy: "haproxy".into(),
            zone_clients: Vec::new(),
            routing: None,
            elastic_ips: Vec::new(),
            mtu: MTU,
        })
    }

    /// Keeps only the first `count` zones, and distributes the other members over them round-robin. With three zones,
    /// az-d shares az-a's zone.
    pub fn share_zones(&mut self, count: usize) -> anyhow::Result<()> {
        if !(1..=self.zones.len()).contains(&count) {
            bail!("--zones must be 1 to {}, the number of members, not {count}", self.zones.len());
        }
        for n in count..self.zones.len() {
            self.zones[n].zone = self.zones[n % count].zone.clone();
        }
        Ok(())
    }

    /// Gives each zone a client, whose subnet uses the route table of the zone's member. A second call does nothing.
    pub fn add_zone_clients(&mut self) {
        if !self.zone_clients.is_empty() {
            return;
        }
        for (n, zone) in (FIRST_ZONE_CLIENT_SUBNET..).zip(&self.zones) {
            let (name, subnet) = (format!("client-{}", zone.letter), format!("{}-clients", zone.subnet));
            let client = Client::new(&self.name, &name, &zone.member, &subnet, n);
            if let Some(table) = self.tables.iter_mut().find(|table| table.subnets.contains(&zone.subnet)) {
                table.ports.push(client.port.clone());
                table.subnets.push(subnet);
            }
            self.zone_clients.push(client);
        }
    }

    /// Sets vipd's `vip.routing`. Zonal routing also adds the zones' clients.
    pub fn set_routing(&mut self, routing: Routing) {
        self.routing = Some(routing);
        if routing == Routing::Zonal {
            self.add_zone_clients();
        }
    }

    /// Gives vipd `count` Elastic IPs (1 to 4), and each ENI as many secondary addresses.
    pub fn set_elastic_ips(&mut self, count: usize) -> anyhow::Result<()> {
        if !(1..=4).contains(&count) {
            bail!("--elastic-ips must be 1 to 4, not {count}");
        }
        let elastic_ip = |n: u8| ElasticIp {
            allocation: format!("eipalloc-0{n}"),
            public_ip: Ipv4Addr::new(203, 0, 113, 9 + n),
        };
        self.elastic_ips = (1..).take(count).map(elastic_ip).collect();
        self.zones.iter_mut().for_each(|zone| zone.set_secondary_ips(count));
        Ok(())
    }

    /// Overrides the number of secondary addresses (0 to 8) of one member's ENI. Call it after `set_elastic_ips`.
    pub fn set_secondary_ips(&mut self, member: &str, count: usize) -> anyhow::Result<()> {
        if count > MAX_SECONDARY_IPS {
            bail!("--secondary-ips must be 0 to {MAX_SECONDARY_IPS}, not {count}");
        }
        let member = self.zone(member)?.member.clone();
        self.zones
            .iter_mut()
            .filter(|zone| zone.member == member)
            .for_each(|zone| zone.set_secondary_ips(count));
        Ok(())
    }

    /// Removes the VIPs and their routes. vipd then gets no route tables, and every ENI starts with its source/dest
    /// check on.
    pub fn remove_overlay(&mut self) {
        self.vips.clear();
        self.initial_route = None;
    }

    /// Whether the VPC has an internet gateway, with the host `internet` behind it.
    pub fn has_internet(&self) -> bool {
        !self.elastic_ips.is_empty()
    }

    /// Returns every Elastic IP of the account: those that vipd manages, and one that it does not.
    pub fn allocations(&self) -> Vec<ElasticIp> {
        let other =
            ElasticIp { allocation: OTHER_ALLOCATION.into(), public_ip: Ipv4Addr::new(203, 0, 113, 99) };
        self.elastic_ips.iter().cloned().chain(self.has_internet().then_some(other)).collect()
    }

    /// Every client in the VPC: `client`, which is in the first zone, and the zones' clients.
    pub fn clients(&self) -> Vec<Client> {
        let first = Client::new(&self.name, "client", "az-a", "subnet-0client", CLIENT_SUBNET);
        std::iter::once(first).chain(self.zone_clients.iter().cloned()).collect()
    }

    /// Reads `<dir>/lab.json`.
    pub fn load(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join("lab.json");
        let text = std::fs::read_to_string(&path)
            .with_context(|| format!("no lab in {} (vip-lab up makes one)", dir.display()))?;
        serde_json::from_str(&text).with_context(|| format!("{} is not a lab's state", path.display()))
    }

    /// Writes `<dir>/lab.json`.
    pub fn save(&self) -> anyhow::Result<()> {
        let (path, new) = (self.dir.join("lab.json"), self.dir.join("lab.json.new"));
        // Replace the file atomically, because another command may be reading it.
        std::fs::write(&new, serde_json::to_vec_pretty(self)?)
            .and_then(|()| std::fs::rename(&new, &path))
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// The zone of a member named as `az-a`, `a` or `eni-0a`.
    pub fn zone(&self, member: &str) -> anyhow::Result<&Zone> {
        self.zones
            .iter()
            .find(|z| z.member == member || z.letter == member || z.eni == member)
            .with_context(|| format!("no member {member:?} in the lab; it has {}", self.member_list()))
    }

    /// The member whose instance has this address.
    pub fn member_at(&self, ip: IpAddr) -> Option<&Zone> {
        self.zones.iter().find(|z| IpAddr::V4(z.ip) == ip)
    }

    /// The namespace of a member, `client`, a zone's client (`client-a`), `internet` or `router`.
    pub fn namespace(&self, who: &str) -> anyhow::Result<String> {
        match who {
            "router" | "client" => Ok(format!("{}-{who}", self.name)),
            "internet" if self.has_internet() => Ok(format!("{}-{who}", self.name)),
            "internet" => bail!("the lab has no internet; vip-lab up --elastic-ips 1 adds it"),
            client if client.starts_with("client-") => {
                let found = self.zone_clients.iter().find(|c| c.name == client).map(|c| c.ns.clone());
                found.with_context(|| {
                    format!("the lab has no {client}; vip-lab up --zone-clients gives each zone one")
                })
            }
            member => Ok(self.zone(member)?.ns.clone()),
        }
    }

    /// Every namespace, the router's first.
    pub fn namespaces(&self) -> Vec<String> {
        let mut all = vec![format!("{}-router", self.name)];
        all.extend(self.clients().into_iter().map(|client| client.ns));
        all.extend(self.zones.iter().map(|z| z.ns.clone()));
        all.extend(self.namespace("internet").ok());
        all
    }

    /// The first VIP without its prefix length.
    pub fn vip_ip(&self) -> &str {
        self.vips.first().and_then(|v| v.split('/').next()).unwrap_or("192.168.77.10")
    }

    /// Whether a VIP is an IPv6 address. HAProxy then binds both families.
    pub fn has_v6(&self) -> bool {
        self.vips.iter().any(|v| v.contains(':'))
    }

    /// The socket on which the daemon accepts commands.
    pub fn control_socket(&self) -> PathBuf {
        self.dir.join("control.sock")
    }

    /// Puts the zones into another region.
    pub fn move_to(&mut self, region: &str) {
        for zone in &mut self.zones {
            zone.zone = zone.zone.replace(&self.region, region);
        }
        self.region = region.to_owned();
    }

    /// The id of a zone, which is the same in all accounts: `euw1-az1` for `eu-west-1a`.
    pub fn zone_id(&self, zone: &Zone) -> String {
        let words =
            [("north", "n"), ("south", "s"), ("east", "e"), ("west", "w"), ("central", "c"), ("gov", "g")];
        let region =
            words.iter().fold(self.region.clone(), |region, (word, short)| region.replace(word, short));
        let number = self.zones.iter().take_while(|other| other.zone != zone.zone).count() + 1;
        format!("{}-az{number}", region.replace('-', ""))
    }

    /// The partition of the region, as ARNs name it.
    pub fn partition(&self) -> &'static str {
        match self.region.as_str() {
            cn if cn.starts_with("cn-") => "aws-cn",
            gov if gov.starts_with("us-gov-") => "aws-us-gov",
            eu if eu.starts_with("eusc-") => "aws-eusc",
            _ => "aws",
        }
    }

    /// A member's own directory.
    pub fn member_dir(&self, zone: &Zone) -> PathBuf {
        self.dir.join(&zone.member)
    }

    /// The CA's directory. It also has an operator's and a viewer's certificate.
    pub fn pki_dir(&self) -> PathBuf {
        self.dir.join("pki")
    }

    /// Returns true if the members run without TLS (`--set tls.insecure=true`).
    pub fn is_insecure(&self) -> bool {
        self.vipd.sets.iter().any(|set| set.replace(' ', "") == "tls.insecure=true")
    }

    fn member_list(&self) -> String {
        self.zones.iter().map(|z| z.member.as_str()).collect::<Vec<_>>().join(", ")
    }
}

impl Zone {
    fn new(lab: &str, n: u8, letter: char) -> Self {
        Self {
            member: format!("az-{letter}"),
            letter: letter.to_string(),
            zone: format!("{REGION}{letter}"),
            ns: format!("{lab}-{letter}"),
            port: format!("to-{letter}"),
            eni: format!("eni-0{letter}"),
            instance: format!("i-0{letter}"),
            subnet: format!("subnet-0{letter}"),
            cidr: format!("10.0.{n}.0/24"),
            ip: Ipv4Addr::new(10, 0, n, 10),
            gateway: Ipv4Addr::new(10, 0, n, 1),
            ip_v6: subnet_v6(n, 0x10),
            gateway_v6: subnet_v6(n, 1),
            mac: format!("02:00:0a:00:{n:02x}:0a"),
            secondary_ips: Vec::new(),
        }
    }

    /// The ENI's IPv4 addresses, the primary one first.
    pub fn private_ips(&self) -> impl Iterator<Item = Ipv4Addr> {
        std::iter::once(self.ip).chain(self.secondary_ips.iter().copied())
    }

    fn set_secondary_ips(&mut self, count: usize) {
        self.secondary_ips = (self.ip.to_bits() + 1..).take(count).map(Ipv4Addr::from_bits).collect();
    }
}

impl Client {
    fn new(lab: &str, name: &str, member: &str, subnet: &str, n: u8) -> Self {
        Self {
            name: name.into(),
            member: member.into(),
            ns: format!("{lab}-{name}"),
            port: format!("to-{name}"),
            subnet: subnet.into(),
            cidr: format!("10.0.{n}.0/24"),
            ip: Ipv4Addr::new(10, 0, n, 10),
            gateway: Ipv4Addr::new(10, 0, n, 1),
            ip_v6: subnet_v6(n, 0x10),
            gateway_v6: subnet_v6(n, 1),
            mac: format!("02:00:0a:00:{n:02x}:0a"),
        }
    }
}

/// An address of the `n`th subnet.
pub fn subnet_v6(n: u8, host: u16) -> Ipv6Addr {
    Ipv6Addr::new(0x2001, 0xdb8, 0, 0x100 | u16::from(n), 0, 0, 0, host)
}

impl Table {
    fn new(index: u32) -> Self {
        let id = match index {
            0 => "rtb-0a".into(),
            1 => "rtb-0b".into(),
            2 => "rtb-0c".into(),
            more => format!("rtb-{more:03}"),
        };
        Self { id, kernel: FIRST_KERNEL_TABLE + index, ports: Vec::new(), subnets: Vec::new() }
    }
}

/// Returns `/run/vip-lab/NAME`, or a directory in `$XDG_RUNTIME_DIR` if `/run` is not writable.
pub fn default_dir(name: &str) -> PathBuf {
    let run = Path::new("/run");
    if rustix::fs::access(run, rustix::fs::Access::WRITE_OK).is_ok() {
        return run.join("vip-lab").join(name);
    }
    let base = std::env::var_os("XDG_RUNTIME_DIR").map_or_else(std::env::temp_dir, PathBuf::from);
    base.join("vip-lab").join(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subnets_get_tables_round_robin() {
        let spec = Spec::new("vip", Path::new("/run/x"), 3, 2).unwrap();
        assert_eq!(spec.tables[0].ports, ["to-client", "to-a", "to-c"]);
        assert_eq!(spec.tables[1].ports, ["to-b"]);
        assert_eq!(spec.zones[2].ip, Ipv4Addr::new(10, 0, 3, 10));
        let many = Spec::new("vip", Path::new("/run/x"), 3, 5).unwrap();
        let ids: Vec<_> = many.tables.iter().map(|t| t.id.as_str()).collect();
        assert_eq!(ids, ["rtb-0a", "rtb-0b", "rtb-0c", "rtb-003", "rtb-004"]);
    }

    #[test]
    fn members_have_short_names() {
        let spec = Spec::new("vip", Path::new("/run/x"), 3, 3).unwrap();
        assert_eq!(spec.zone("b").unwrap().member, "az-b");
        assert_eq!(spec.zone("az-c").unwrap().eni, "eni-0c");
        assert!(spec.zone("az-d").unwrap_err().to_string().contains("az-a, az-b, az-c"));
    }
}
