//! Reads `vipd.toml` into a checked [`Config`], and the bundles that `vipctl init` makes.
//!
//! Invariant: a `Config` has passed every check, and a refusal names the line and the key.
//!
//! ```text
//!   bytes --raw--> shape (spans kept) --check--> Config --timeline--> what --check prints
//!             |                            |
//!             +--- one Mistake             +--- all Mistakes together ---> ConfigError
//! ```
//!
//! `docs/CONFIGURATION.md` has every key.

#![warn(unreachable_pub)]

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use vipd_model::{AllocationId, EniId, Name, RouteTableId, USUAL_PRIORITY, Vip};
pub use vipd_model::{MemberDescription, QuorumLossPolicy, RoutingMode, UnreachablePortPolicy};

pub mod bundle;
mod check;
mod document;
pub mod file;
mod filter;
pub mod iam;
mod keys;
mod raw;
mod reason;
mod reload;
mod report;
pub mod root;
mod syntax;
mod timeline;
mod warnings;

pub use check::{check_socket_beside, key_exposure, reachable_address, region_of_zone};
pub use document::{ConfigDocument, ConfigKeyChange, toml_value};
pub use filter::{LogFilterError, log_filter};
pub use keys::TomlSource;
pub use reason::ConfigMistakeReason;
pub use reload::ActiveConfig;
pub use report::{ConfigError, ConfigMistake};
pub use syntax::misplaced;

/// The maximum size of a configuration file. For comparison, a file with a thousand route tables takes 30 KiB.
pub const MAX_FILE_BYTES: u64 = file::MAX_BYTES;

/// The environment variable that sets this member's name, so that all members can share one file. It takes precedence
/// over the file's `member`.
pub const MEMBER_ENV: &str = "VIPD_MEMBER";

/// The maximum number of entries in `health.tcp`, and likewise in `health.checks`. vipd needs one connection per entry.
pub const MAX_CHECKS: usize = 16;

/// The user that `vipd-check@.service` runs as. It is the default for `health.checks.NAME.user`.
pub const CHECK_USER: &str = "vipd-check";

/// The settings that come from environment variables.
struct DaemonEnvVars {
    /// The value of `VIPD_MEMBER`. An empty value is treated as unset.
    member: Option<String>,
    /// The default directories for the data (`state`) and for the admin socket (`runtime`).
    state: PathBuf,
    runtime: PathBuf,
}

impl Default for DaemonEnvVars {
    fn default() -> Self {
        Self { member: None, state: "/var/lib/vipd".into(), runtime: "/run/vipd".into() }
    }
}

impl DaemonEnvVars {
    fn read() -> Self {
        let usual = Self::default();
        // Convert lossily, so that a value that is not Unicode is refused later as an invalid name.
        let member = std::env::var_os(MEMBER_ENV).map(|v| v.to_string_lossy().into_owned());
        Self {
            member,
            state: unit_directory("STATE_DIRECTORY").unwrap_or(usual.state),
            runtime: unit_directory("RUNTIME_DIRECTORY").unwrap_or(usual.runtime),
        }
    }
}

/// systemd passes the unit's directories in environment variables, so each instance of vipd@.service gets its
/// own directories. Use the first path of each variable, because a drop-in may append more.
fn unit_directory(variable: &str) -> Option<PathBuf> {
    let paths = std::env::var_os(variable)?;
    std::env::split_paths(&paths).next().filter(|path| path.is_absolute())
}

/// Whether a configuration is meant for this host or for another. The TLS files can be checked only on the host that
/// uses them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ConfigTargetHost {
    This,
    Another,
}

/// The validated configuration of one member. It is created only by [`load`](Config::load) and
/// [`parse`](Config::parse), so its values are consistent with each other.
#[derive(Clone, Debug)]
pub struct Config {
    pub cluster: Name,
    pub member: Name,
    pub data_dir: PathBuf,
    pub peer_listen: SocketAddr,
    pub admin_listen: Option<SocketAddr>,
    pub admin_socket: Option<PathBuf>,
    /// The group of the unix socket. Processes in this group count as operators when they connect to the socket.
    pub admin_group: Option<String>,
    /// All members, including this one, in the order in which the file lists them.
    pub members: Vec<MemberDescription>,
    pub vip: VipConfig,
    pub aws: AwsConfig,
    pub timing: RaftTiming,
    pub health: HealthConfig,
    pub policy: PolicyConfig,
    /// How long a former owner keeps serving its connections after a planned move. Zero disables the relay.
    pub relay_limit: Duration,
    pub tls: TlsConfig,
    pub metrics_listen: Option<SocketAddr>,
    /// The log's filter. `VIPD_LOG` takes precedence over it.
    pub log: Option<String>,
    /// True if `vipctl install` has written the file. It refuses to overwrite edits, so changes belong in `group.toml`.
    pub is_set_up_by_init: bool,
}

impl Config {
    /// This member's own entry in the list of members.
    pub fn own(&self) -> MemberDescription {
        let listed = self.members.iter().find(|m| m.name == self.member);
        // The fallback is never used, because a configuration that does not list this member is refused.
        listed.cloned().unwrap_or_else(|| MemberDescription {
            name: self.member.clone(),
            peer: self.peer_listen.to_string(),
            admin: None,
            zone: None,
            priority: USUAL_PRIORITY,
            witness: false,
        })
    }

    /// The socket on which `vipctl check` reports results: the path of `admin.socket` plus `.check`. `None` without
    /// `admin.socket`, or if that path would be too long.
    pub fn check_socket(&self) -> Option<PathBuf> {
        self.admin_socket.as_deref().and_then(check_socket_beside)
    }

    /// Returns true if this member is a witness, which votes but never owns the VIP.
    pub fn is_witness(&self) -> bool {
        self.own().witness
    }

    /// Reads and checks `path`. The member's name may come from `VIPD_MEMBER`.
    ///
    /// # Errors
    /// The file cannot be read, or is refused: see [`parse`](Config::parse).
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Self::load_for(path, ConfigTargetHost::This)
    }

    /// Like [`load`](Self::load), but does not check the TLS files, because they are on another host.
    ///
    /// # Errors
    /// The same as those of [`load`](Self::load), except for the TLS files.
    pub fn load_for_another_host(path: &Path) -> Result<Self, ConfigError> {
        Self::load_for(path, ConfigTargetHost::Another)
    }

    fn load_for(path: &Path, host: ConfigTargetHost) -> Result<Self, ConfigError> {
        let text = file::read(path).map_err(|source| match source.kind() {
            std::io::ErrorKind::FileTooLarge => ConfigError::TooLong { origin: path.display().to_string() },
            _ => ConfigError::Unreadable { path: path.to_path_buf(), source },
        })?;
        let mut config = Self::parse_for(&text, &path.display().to_string(), DaemonEnvVars::read(), host)?;
        // An adopted host keeps its own file, so only the record of `vipctl install` shows that it gets bundles.
        config.is_set_up_by_init |= path.with_extension("toml.installed").exists();
        Ok(config)
    }

    /// Parses and validates the contents of a configuration file. `origin` is the file name to show in errors.
    /// `env_member` is the value of `VIPD_MEMBER`, where an empty string is treated as unset. The only files that this
    /// function reads are the TLS files.
    ///
    /// # Errors
    /// Parsing stops at the first syntax error, unknown key or wrong type, and reports only that error. If the file
    /// parses, all validation errors are reported in file order, each with its line, column, cause and suggested fix.
    pub fn parse(text: &[u8], origin: &str, env_member: Option<String>) -> Result<Self, ConfigError> {
        let environment = DaemonEnvVars { member: env_member, ..DaemonEnvVars::default() };
        Self::parse_for(text, origin, environment, ConfigTargetHost::This)
    }

    /// Like [`parse`](Self::parse), but does not check the TLS files, because they are on another host.
    pub fn parse_for_another_host(text: &[u8], origin: &str) -> Result<Self, ConfigError> {
        Self::parse_for(text, origin, DaemonEnvVars::default(), ConfigTargetHost::Another)
    }

    fn parse_for(
        text: &[u8],
        origin: &str,
        environment: DaemonEnvVars,
        host: ConfigTargetHost,
    ) -> Result<Self, ConfigError> {
        let text = report::decode(text, origin)?;
        let raw: raw::RawConfig = syntax::parse(&text)?;
        check::check(&raw, text, environment, host)
    }
}

#[derive(Clone, Debug)]
pub struct VipConfig {
    /// The overlay addresses. May be empty only if there is at least one Elastic IP.
    pub addresses: Vec<Vip>,
    pub elastic_ips: Vec<AllocationId>,
    pub routing: RoutingMode,
    pub interface: String,
    /// The lifetime of the addresses in the kernel. Zero means unlimited.
    pub lifetime_s: u32,
}

#[derive(Clone, Debug)]
pub struct AwsConfig {
    pub region: Option<String>,
    pub route_tables: Vec<RouteTableId>,
    /// The tag that selects route tables, as `(key, value)`.
    pub route_table_tag: Option<(String, String)>,
    /// The explicitly configured zones of route tables. A value of `None` means that the table belongs to no zone.
    pub table_zones: BTreeMap<RouteTableId, Option<Name>>,
    pub eni: Option<EniId>,
    /// The private address for each Elastic IP, in the order of `vip.elastic_ips`. If the list is empty, vipd picks
    /// from the interface's secondary addresses.
    pub private_ips: Vec<Ipv4Addr>,
    pub endpoint_url: Option<String>,
    pub assume_role_arn: Option<String>,
    /// The external ID that the role's trust policy requires of callers from another account.
    pub assume_role_external_id: Option<String>,
    /// Whether requests to EC2 and STS use the proxy that is set in the environment variables.
    pub use_proxy: bool,
    pub create_missing: bool,
    /// Whether vipd reads AWS's notices for this host, such as a Spot interruption, from the instance metadata.
    pub read_notices: bool,
    pub source_dest_check: SourceDestCheck,
    pub attempt_timeout: Duration,
    pub reconcile: Duration,
    pub warm_connections: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceDestCheck {
    Verify,
    Fix,
    Ignore,
}

/// Raft's timings, and the durations derived from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTiming {
    pub heartbeat: Duration,
    pub election_min: Duration,
    /// The longest election timeout. It is also the duration of the lease that this member grants.
    pub election_max: Duration,
}

impl RaftTiming {
    /// The lease that this member grants to a leader with each acknowledged append.
    pub fn lease(&self) -> Duration {
        self.election_max
    }

    /// The part of the lease that a leader may use: the lease minus 1 % for drifting clocks, minus the margin
    /// (FENCING.md, F-a). Zero if nothing is left.
    pub fn usable_lease(&self) -> Duration {
        self.lease().saturating_sub(self.lease() / 100).saturating_sub(self.margin())
    }

    /// How long a leader waits for the response to an append. The next heartbeat cannot be sent until that response
    /// arrives, so two round trips have to fit into the usable lease.
    pub fn round_trip_limit(&self) -> Duration {
        self.usable_lease() / 2
    }

    /// How long a member must wait after startup before it votes or campaigns. The actual wait is longer if the store
    /// shows that the member granted a longer lease before it restarted (FENCING.md, hole 2).
    pub fn quarantine(&self) -> Duration {
        self.quarantine_for(self.lease())
    }

    /// The quarantine of a member whose earlier process may have granted a lease of this length.
    pub fn quarantine_for(&self, lease: Duration) -> Duration {
        lease + self.margin()
    }

    /// The worst-case delay until the first vote request if the leader dies without closing its connections.
    pub fn worst_detection(&self) -> Duration {
        self.lease() + self.election_max
    }

    /// The safety margin that the leader leaves unused at the end of a lease. It is 5 % of the lease, but at least 5 ms
    /// (FENCING.md, F-a).
    pub fn margin(&self) -> Duration {
        (self.election_max / 20).max(Duration::from_millis(5))
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HealthConfig {
    pub haproxy_socket: Option<PathBuf>,
    /// If true, vipd also reads from `haproxy_socket` which frontends and backends are down. If false, it verifies only
    /// that HAProxy responds.
    pub haproxy_serving: bool,
    /// The backends and frontends whose failure on one member moves its clients.
    pub required_backends: BTreeSet<String>,
    /// Whether the file sets `required_backends`. An empty list says that no backend is worth a move.
    pub are_backends_given: bool,
    pub http: Option<String>,
    /// The `HOST:PORT` addresses for TCP health checks. All of them must accept connections.
    pub tcp: Vec<String>,
    /// The ports that the members probe on each other. If empty, vipd derives them from HAProxy's configuration.
    pub service_ports: BTreeSet<u16>,
    pub interval: Duration,
    pub timeout: Duration,
    pub fall: u32,
    /// Whether the file sets `fall` explicitly. If it does, the HTTP and TCP checks count a refused connection as one
    /// failure towards `fall`, instead of as proof that the service is dead.
    pub is_fall_given: bool,
    pub rise: u32,
    /// Sorted by name.
    pub checks: Vec<ExternalCheckConfig>,
}

impl HealthConfig {
    /// How long the slowest check can take to show a failure. A run that has just begun may still pass.
    pub fn detection_time(&self) -> Duration {
        let scripts = self.checks.iter().map(|check| (check.interval, check.timeout, check.fall));
        let all = scripts.chain([(self.interval, self.timeout, self.fall)]);
        all.map(|(interval, timeout, fall)| interval + interval.max(timeout) * fall).max().unwrap_or_default()
    }

    pub fn reads_backends(&self) -> bool {
        self.haproxy_socket.is_some() && self.haproxy_serving
    }

    /// Whether any check is configured. Without one, the member always counts as healthy.
    pub fn has_check(&self) -> bool {
        self.haproxy_socket.is_some()
            || self.http.is_some()
            || !self.tcp.is_empty()
            || !self.checks.is_empty()
    }
}

/// `[health.checks.NAME]`: a command that `vipctl check` runs outside vipd.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExternalCheckConfig {
    pub name: String,
    /// The user who may report results, besides root.
    pub user: String,
    pub interval: Duration,
    pub timeout: Duration,
    pub fall: u32,
    pub rise: u32,
}

#[derive(Clone, Copy, Debug)]
pub struct PolicyConfig {
    pub on_quorum_loss: QuorumLossPolicy,
    pub failback: bool,
    pub min_hold: Duration,
    pub on_unreachable: UnreachablePortPolicy,
    /// How long to wait for the remaining client connections to close when the host shuts down.
    pub shutdown_wait: Duration,
}

#[derive(Clone, Debug)]
pub struct TlsConfig {
    pub ca: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    /// The path of the file with the certificate revocation lists (CRLs).
    pub crl: Option<PathBuf>,
    pub insecure: bool,
}
