//! All the errors that a configuration file can have. `Display` gives the cause, and miette's `help` suggests a fix.

use std::io;
use std::net::{IpAddr, SocketAddr};

use miette::Diagnostic;

use super::filter::LogFilterError;
use vipd_model::ParseError;

/// Why a file is refused.
#[derive(Debug, thiserror::Error, Diagnostic)]
pub enum ConfigMistakeReason {
    // Errors in the file's encoding, syntax or structure.
    #[error("a character is damaged, or is not UTF-8")]
    #[diagnostic(help(
        "save the file as UTF-8; if an old Windows program wrote it: iconv -f WINDOWS-1252 -t UTF-8 FILE > FILE.new"
    ))]
    NotUtf8,
    #[error("not TOML: {message}")]
    #[diagnostic(help("correct this line; https://toml.io/en/v1.0.0 has the rules, texts stand in quotes"))]
    Syntax { message: String },
    #[error("{what}")]
    #[diagnostic(help("{command}"))]
    Pasted { what: &'static str, command: &'static str },
    #[error("the table {header} is in the file twice")]
    #[diagnostic(help("move the keys below this line into the first {header}, and delete this line"))]
    TableTwice { header: String },
    #[error("{word} is not a value in TOML")]
    #[diagnostic(help("write {meant}, without quotes"))]
    NotAFlag { word: String, meant: bool },
    #[error("unknown key {key}")]
    #[diagnostic(help("{hint}the keys of this table are {known}"))]
    UnknownKey { key: String, hint: String, known: String },
    #[error("{message}")]
    #[diagnostic(help("give the value the type that docs/CONFIGURATION.md says"))]
    WrongType { message: String },

    // Errors in individual values.
    #[error("{key} is missing")]
    #[diagnostic(help("add it, for instance: {example}"))]
    Missing { key: &'static str, example: &'static str },
    #[error("{key} is empty")]
    #[diagnostic(help("give it a value, or leave the key out if it is optional"))]
    Empty { key: &'static str },
    #[error("{key} = {value} is outside {min} to {max}")]
    #[diagnostic(help("choose a number from {min} to {max}"))]
    Range { key: &'static str, value: i64, min: u64, max: u64 },
    #[error("{key} = \"{value}\" is not one of {choices}")]
    #[diagnostic(help("choose one of {choices}"))]
    Choice { key: &'static str, value: String, choices: &'static str },
    #[error("{key}: {source}")]
    #[diagnostic(help("{}", after(source)))]
    Parse { key: &'static str, source: ParseError },
    #[error("aws.region = \"{zone}\" is an availability zone, not a region")]
    #[diagnostic(help("write region = \"{region}\""))]
    Zone { zone: String, region: String },
    #[error("{key} = \"{value}\" is not an address and a port to listen on")]
    #[diagnostic(help("write IP:PORT, for instance \"10.0.1.10:7400\" or \"[fd00::10]:7400\""))]
    NotListen { key: &'static str, value: String },
    #[error("{key} = \"{value}\" is not a host and a port that others can reach")]
    #[diagnostic(help(
        "write HOST:PORT, for instance \"10.0.1.10:7400\"; neither 0.0.0.0 nor port 0 can be reached"
    ))]
    NotHostPort { key: &'static str, value: String },
    #[error("{key} = \"{value}\" is not {wanted} URL")]
    #[diagnostic(help("write it as in {example}"))]
    NotUrl { key: &'static str, value: String, wanted: &'static str, example: &'static str },
    #[error("{key} is {bytes} bytes long, a Unix socket's path has at most {max}")]
    #[diagnostic(help("choose a shorter path: the kernel's sun_path ends there (unix(7))"))]
    SocketPath { key: &'static str, bytes: usize, max: usize },
    #[error("health.haproxy_socket = \"{value}\" is not the path of a Unix socket: {why}")]
    #[diagnostic(help("{next}"))]
    HaproxySocket { value: String, why: &'static str, next: String },
    #[error("{key} holds a zero byte, no path does")]
    #[diagnostic(help("remove the \\u0000"))]
    ZeroByte { key: &'static str },
    #[error("{key} = \"{value}\" is not the name of a group")]
    #[diagnostic(help("name a group of this host, for instance \"vipd\" (groupadd --system vipd)"))]
    Group { key: &'static str, value: String },
    #[error("vip.interface = \"{value}\" is not the name of an interface")]
    #[diagnostic(help(
        "use 1 to 15 bytes without / and blanks, as `ip link` shows them; \"lo\" is the default"
    ))]
    Interface { value: String },
    #[error("aws.route_table_tag = \"{value}\" is not KEY=VALUE")]
    #[diagnostic(help(
        "write the tag's key, an equals sign and its value, for instance \"vipd:cluster=edge\""
    ))]
    Tag { value: String },
    #[error("aws.assume_role_arn = \"{value}\" is not a role's ARN")]
    #[diagnostic(help("write it as IAM shows it, for instance \"arn:aws:iam::123456789012:role/routes\""))]
    RoleArn { value: String },

    #[error("aws.assume_role_external_id = \"{value}\" is not an external ID")]
    #[diagnostic(help("copy it from the role's trust policy: 2 to 1224 letters, digits or _+=,.@:/-"))]
    ExternalId { value: String },

    #[error("aws.assume_role_external_id is set, and aws.assume_role_arn is not")]
    #[diagnostic(help("name the role in aws.assume_role_arn, or remove the external ID"))]
    ExternalIdAlone,

    #[error("log.filter = \"{value}\" is not a filter: {source}")]
    #[diagnostic(help("write for instance \"info\" or \"info,vipd=debug\""))]
    LogFilter { value: String, source: LogFilterError },

    // Errors in the health checks.
    #[error("{key} = {value:?} is not a host and a port to connect to")]
    #[diagnostic(help(
        "write HOST:PORT, for instance \"127.0.0.1:443\" or \"[::1]:443\"; for a service that listens on all addresses, use 127.0.0.1"
    ))]
    NotLocalHostPort { key: &'static str, value: String },
    #[error("{value:?} is not a name for a check")]
    #[diagnostic(help("use 1 to 63 letters, digits, _ and -, for instance [health.checks.nginx]"))]
    CheckName { value: String },
    #[error("health.checks.NAME.user = {value:?} is not the name of a user")]
    #[diagnostic(help("name the user that runs vipctl check, or leave the key out for \"vipd-check\""))]
    CheckUser { value: String },
    #[error(
        "health.checks needs admin.socket, with a path of at most 101 bytes: vipctl check reports beside it"
    )]
    #[diagnostic(help("give admin.socket a short path, or leave that key out"))]
    CheckWithoutSocket,
    #[error("{key} has more than {max} entries")]
    #[diagnostic(help("combine several checks in one script, and run it with vipctl check"))]
    TooManyChecks { key: &'static str, max: usize },
    #[error("health.required_backends has {value:?}, which is not the name of a backend")]
    #[diagnostic(help(
        "write each name as it follows `backend`, `listen` or `frontend` in haproxy.cfg: 1 to 100 letters, digits, -, _, . and :"
    ))]
    BackendName { value: String },
    #[error("health.required_backends has more than {max} names")]
    #[diagnostic(help(
        "name only the backends for which a move is worth its cost, or test the others on the page of health.http"
    ))]
    TooManyBackends { max: usize },

    // Errors in the cluster's members and their addresses.
    #[error("this member, \"{member}\", is not among [[members]]: {names}")]
    #[diagnostic(help(
        "set member (or VIPD_MEMBER) to one of these names, or add a [[members]] entry on every member"
    ))]
    NotAMember { member: String, names: String },
    #[error("{what} \"{value}\" is listed twice")]
    #[diagnostic(help("remove one of the two, or correct it"))]
    Twice { what: &'static str, value: String },
    #[error("the file lists {0} members, and the limit is {max}", max = vipd_model::MEMBERS_MAX)]
    #[diagnostic(help("list fewer members, or split them into two clusters"))]
    TooManyMembers(usize),
    #[error("every member is a witness: nobody could own the VIP")]
    #[diagnostic(help("set witness = false for at least one member that runs HAProxy"))]
    OnlyWitnesses,
    #[error("{second} = \"{value}\" is taken by {first} already")]
    #[diagnostic(help("give each listener a port of its own"))]
    SharedListen { first: &'static str, second: &'static str, value: String },
    #[error("{key} = \"{value}\" is the VIP {vip}, which moves from member to member")]
    #[diagnostic(help("use the member's own address there, one of its interface's"))]
    OnTheVip { key: &'static str, value: String, vip: String },

    // Errors in the AWS settings.
    #[error("no route tables: neither aws.route_tables nor aws.route_table_tag is given")]
    #[diagnostic(help(
        "list them, route_tables = [\"rtb-0a\", \"rtb-0b\"], or name a tag that they carry, route_table_tag = \"vipd:cluster=edge\""
    ))]
    NoRouteTables,
    #[error("{tables} route tables times {vips} VIPs are {} routes, and vipd supports at most {max}", tables * vips)]
    #[diagnostic(help(
        "divide the VIPs or the tables among several clusters (another cluster name, data directory and port each)"
    ))]
    TooManyRoutes { tables: usize, vips: usize, max: usize },
    #[error("route tables are named, but vip.addresses has no address to route")]
    #[diagnostic(help(
        "add the overlay address to vip.addresses; a cluster with Elastic IPs only needs no route tables"
    ))]
    TablesWithoutVip,
    #[error("aws.table_zones names {table}, which is not in aws.route_tables")]
    #[diagnostic(help("correct the id, or add the table to aws.route_tables"))]
    ZoneOfUnlistedTable { table: String },
    #[error(
        "policy.on_quorum_loss = \"release\" contradicts vip.routing = \"zonal\", where every member serves without a majority"
    )]
    #[diagnostic(help(
        "remove policy.on_quorum_loss; if only one HAProxy may ever serve, use routing = \"single\""
    ))]
    ZonalRelease,
    #[error("vip.elastic_ips has more than {max} entries")]
    #[diagnostic(help("divide the Elastic IPs among several clusters"))]
    TooManyElasticIps { max: usize },
    #[error("aws.private_ips has {value:?}, which is not an IPv4 address")]
    #[diagnostic(help(
        "write a secondary address of this host's interface without a prefix length, for instance \"10.0.1.11\""
    ))]
    PrivateIp { value: String },
    #[error("aws.private_ips has {private_ips} entries, and vip.elastic_ips has {elastic_ips}")]
    #[diagnostic(help(
        "name one secondary address for each Elastic IP, in the same order; or remove aws.private_ips, and vipd finds them"
    ))]
    PrivateIpCount { private_ips: usize, elastic_ips: usize },

    // Errors in the Raft timings.
    #[error("raft.election_ms has {count} numbers, not two")]
    #[diagnostic(help("write [least, most], for instance [100, 200]"))]
    ElectionCount { count: usize },
    #[error("raft: election min < election max does not hold: {min} ms < {max} ms")]
    #[diagnostic(help(
        "let the two differ, best by a factor of two: members that wait equally long split the vote"
    ))]
    ElectionOrder { min: u64, max: u64 },
    #[error("raft: 2 x heartbeat < election min does not hold: 2 x {heartbeat} ms = {} ms < {min} ms", 2 * heartbeat)]
    #[diagnostic(help("one lost heartbeat must not start an election: take heartbeat_ms < {}, or an election_ms that starts above {}", min.div_ceil(2), 2 * heartbeat))]
    HeartbeatElection { heartbeat: u64, min: u64 },
    #[error("raft: 2 x heartbeat < lease - 1 % - margin does not hold: 2 x {heartbeat} ms = {} ms < {lease} - {drift:.2} - {margin:.2} = {left:.2} ms", 2 * heartbeat)]
    #[diagnostic(help(
        "the lease is the second number of election_ms: raise it, or lower heartbeat_ms, so that one lost heartbeat does not end the lease"
    ))]
    LeaseTooShort { heartbeat: u64, lease: u64, drift: f64, margin: f64, left: f64 },

    // Errors in the TLS settings.
    #[error("there is no [tls], which the members need for authentication and encryption")]
    #[diagnostic(help(
        "add [tls] with ca, cert and key; for a trial on a closed network add [tls] with insecure = true"
    ))]
    NoTls,
    #[error("{key}: {path} cannot be read: {source}")]
    #[diagnostic(help("put the PEM file there, and let the user that runs vipd read it"))]
    TlsFile { key: &'static str, path: String, source: io::Error },
    #[error("{key}: {path} is not a file")]
    #[diagnostic(help("name the PEM file itself"))]
    TlsNotAFile { key: &'static str, path: String },
    #[error("tls.key: {path} has mode {mode:04o}: {who}")]
    #[diagnostic(help(
        "chmod 0640 {path} if vipd reads it as its group, as the package does (vipd-tls), or else chmod 0600; replace the key if \
         others could have read it"
    ))]
    TlsKeyMode { path: String, mode: u32, who: &'static str },
}

fn after(error: &ParseError) -> String {
    let next = match error {
        ParseError::Name(_) => "use a short lower-case name, for instance \"az-a\"",
        ParseError::RouteTable(_) => "copy the id from `aws ec2 describe-route-tables`",
        ParseError::Eni(_) => "copy the id from `aws ec2 describe-network-interfaces`",
        ParseError::Allocation(_) => {
            "copy the AllocationId from `aws ec2 describe-addresses`, not the address"
        }
        ParseError::Vip(text) => return as_vip(text),
        ParseError::HostBits(_) | ParseError::Network(_) => {
            "write one address, /32 or /128; list further ones beside it"
        }
        ParseError::Reserved(..) => {
            "choose a unicast address outside the VPC's CIDRs, for instance \"192.168.77.10/32\""
        }
    };
    next.to_owned()
}

/// Returns a hint on how to write `text` as a VIP. `text` may include a port, for example if it was copied from a
/// `bind` line of haproxy.cfg.
fn as_vip(text: &str) -> String {
    let bare = text.trim_matches(|c: char| c.is_whitespace() || c == '"' || c == '\'');
    let bare = bare.strip_prefix("ipv4@").or_else(|| bare.strip_prefix("ipv6@")).unwrap_or(bare);
    let socket = bare.parse::<SocketAddr>().map(|at| at.ip());
    let ip = socket.or_else(|_| bare.split('/').next().unwrap_or_default().parse::<IpAddr>());
    match ip {
        Ok(ip) if !ip.is_unspecified() => {
            format!(
                "write \"{ip}/{}\": the address alone, without a port",
                if ip.is_ipv4() { 32 } else { 128 }
            )
        }
        Ok(_) | Err(_) => "write ADDRESS/32 for IPv4, ADDRESS/128 for IPv6".to_owned(),
    }
}
