//! Validates the configuration's values, both individually and against each other. All errors are reported at once.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::raw::{RawConfig, TomlTable};
use super::reason::ConfigMistakeReason;
use super::report::{ConfigError, ConfigText};
use super::{
    Config, ConfigTargetHost, DaemonEnvVars, MEMBER_ENV, MemberDescription, PolicyConfig, QuorumLossPolicy,
    RoutingMode, UnreachablePortPolicy, VipConfig,
};
pub use cloud::region_of_zone;
pub use tls::key_exposure;
use values::ConfigChecker;
pub use values::{check_socket_beside, reachable_address};
use vipd_model::{Name, USUAL_PRIORITY, Vip};
use vipd_runtime::HostPort;

mod cloud;
mod elastic;
mod health;
mod timing;
mod tls;
mod values;

/// Validates `raw`, and returns either a [`Config`] or all mistakes found. `VIPD_MEMBER` takes precedence over the
/// file's `member`.
pub(super) fn check(
    raw: &RawConfig,
    text: ConfigText,
    environment: DaemonEnvVars,
    host: ConfigTargetHost,
) -> Result<Config, ConfigError> {
    let is_set_up_by_init = text.as_str().starts_with(crate::bundle::SIGNATURE);
    let mut c = ConfigChecker::new(text);
    let config = assemble(&mut c, raw, environment, host, is_set_up_by_init);
    match (config, c.into_mistakes()) {
        (Some(config), mistakes) if mistakes.is_empty() => Ok(config),
        (_, mistakes) => Err(ConfigError::new(mistakes)),
    }
}

/// Runs every check, even if an earlier one has failed.
fn assemble(
    c: &mut ConfigChecker,
    raw: &RawConfig,
    environment: DaemonEnvVars,
    host: ConfigTargetHost,
    is_set_up_by_init: bool,
) -> Option<Config> {
    let DaemonEnvVars { member: env_member, state, runtime } = environment;
    let cluster = c.required(&raw.cluster, "cluster", "cluster = \"edge\"", None);
    let cluster: Option<Name> = cluster.and_then(|v| c.parsed("cluster", v));
    let data_dir = c.path("data_dir", &raw.data_dir);
    let members = members(c, raw);
    let member = this_member(c, raw, env_member.filter(|name| !name.is_empty()));
    let listens = listens(c, raw);
    let admin_socket = admin_socket(c, raw, &runtime);
    let admin_group =
        inner(&raw.admin).and_then(|admin| admin.group.as_ref()).and_then(|v| c.group("admin.group", v));
    let vip = cloud::vip(c, &raw.vip);
    let has_overlay = cloud::has_overlay(raw);
    let aws = cloud::aws(c, &raw.aws, has_overlay);
    if let (Some(vip), Some(aws)) = (&vip, &aws) {
        cloud::routes(c, raw, vip, aws);
        elastic::enough_private_ips(c, raw, vip);
    }
    let timing = timing::timing(c, inner(&raw.raft));
    let check_socket = admin_socket.as_deref().and_then(check_socket_beside);
    let health = health::health(c, inner(&raw.health), check_socket.is_some(), vip.as_ref());
    let policy = policy(c, raw);
    zonal_holds(c, raw, vip.as_ref(), policy);
    let limit = inner(&raw.relay).map_or(&None, |relay| &relay.limit_s);
    // Allow at most one day. An operator who needs to keep connections for longer can drain the member and wait.
    let relay_limit = c.number("relay.limit_s", limit, 600, 0..=86_400);
    let tls = tls::tls(c, &raw.tls, host);
    let log = log_filter(c, raw);
    if let Some(vip) = &vip {
        not_on_a_vip(c, raw, &vip.addresses);
    }
    Some(Config {
        cluster: cluster?,
        member: member?,
        data_dir: data_dir.unwrap_or(state),
        peer_listen: listens.peer?,
        admin_listen: listens.admin,
        admin_socket,
        admin_group,
        members: members?,
        vip: vip?,
        aws: aws?,
        timing: timing?,
        health,
        policy,
        // Disable the relay if the group has only Elastic IPs, because it can forward packets only for overlay
        // addresses.
        relay_limit: std::time::Duration::from_secs(if has_overlay { relay_limit } else { 0 }),
        tls: tls?,
        metrics_listen: listens.metrics,
        log,
        is_set_up_by_init,
    })
}

pub(super) fn inner<T>(table: &TomlTable<T>) -> Option<&T> {
    table.as_ref().map(toml::Spanned::get_ref)
}

/// Rejects duplicate values. The error points at both occurrences.
struct DuplicateValueCheck {
    what: &'static str,
    seen: BTreeMap<String, Range<usize>>,
}

impl DuplicateValueCheck {
    fn new(what: &'static str) -> Self {
        Self { what, seen: BTreeMap::new() }
    }

    fn add(&mut self, c: &mut ConfigChecker, value: String, span: Range<usize>) {
        if let Some(first) = self.seen.get(&value) {
            let places = vec![(span, "here again"), (first.clone(), "first here")];
            c.refuse(ConfigMistakeReason::Twice { what: self.what, value }, places);
        } else {
            self.seen.insert(value, span);
        }
    }
}

fn members(c: &mut ConfigChecker, raw: &RawConfig) -> Option<Vec<MemberDescription>> {
    const EXAMPLE: &str = "[[members]] with name = \"az-a\" and peer = \"10.0.1.10:7400\"";
    if raw.members.is_empty() {
        c.refuse(ConfigMistakeReason::Missing { key: "[[members]]", example: EXAMPLE }, vec![]);
        return None;
    }
    let mut names = DuplicateValueCheck::new("the member name");
    let mut peers = DuplicateValueCheck::new("the peer address");
    let mut members = Vec::new();
    for entry in &raw.members {
        let m = entry.get_ref();
        let at = Some(entry.span());
        let name = c.required(&m.name, "members.name", "name = \"az-a\"", at.clone());
        let name: Option<Name> = name.and_then(|v| {
            names.add(c, v.get_ref().clone(), v.span());
            c.parsed("members.name", v)
        });
        let peer = c.required(&m.peer, "members.peer", "peer = \"10.0.1.10:7400\"", at);
        let peer = peer.and_then(|v| {
            let peer = c.host_port("members.peer", v)?;
            peers.add(c, peer.to_ascii_lowercase(), v.span());
            Some(peer)
        });
        let admin = m.admin.as_ref().and_then(|v| c.host_port("members.admin", v));
        let zone: Option<Name> = m.zone.as_ref().and_then(|v| c.parsed("members.zone", v));
        let priority = c.number("members.priority", &m.priority, u64::from(USUAL_PRIORITY), 0..=1000);
        if let (Some(name), Some(peer)) = (name, peer) {
            members.push(MemberDescription {
                name,
                peer,
                admin,
                zone: zone.map(String::from),
                priority: u32::try_from(priority).unwrap_or(USUAL_PRIORITY),
                witness: m.witness.as_ref().is_some_and(|w| *w.get_ref()),
            });
        }
    }
    if let Some(beyond) = raw.members.get(vipd_model::MEMBERS_MAX) {
        c.refuse(
            ConfigMistakeReason::TooManyMembers(raw.members.len()),
            vec![(beyond.span(), "one too many")],
        );
    }
    let witnesses = raw.members.iter().filter_map(|m| m.get_ref().witness.as_ref());
    let witnesses: Vec<_> = witnesses.filter(|w| *w.get_ref()).map(|w| (w.span(), "witness")).collect();
    if witnesses.len() == raw.members.len() {
        c.refuse(ConfigMistakeReason::OnlyWitnesses, witnesses);
    }
    Some(members)
}

fn this_member(c: &mut ConfigChecker, raw: &RawConfig, env_member: Option<String>) -> Option<Name> {
    let (name, places) = if let Some(name) = env_member {
        match name.parse::<Name>() {
            Ok(name) => (name, vec![]),
            Err(source) => {
                c.refuse(ConfigMistakeReason::Parse { key: MEMBER_ENV, source }, vec![]);
                return None;
            }
        }
    } else {
        let example = "member = \"az-a\" (or VIPD_MEMBER=az-a in the environment)";
        let value = c.required(&raw.member, "member", example, None)?;
        (c.parsed::<Name>("member", value)?, vec![(value.span(), "not in the list")])
    };
    let names = raw.members.iter().filter_map(|m| m.get_ref().name.as_ref());
    let names: Vec<&str> = names.map(|n| n.get_ref().as_str()).collect();
    // If `[[members]]` has no names at all, that mistake has already been reported. Do not add a second one.
    if !names.is_empty() && !names.contains(&name.as_str()) {
        let reason = ConfigMistakeReason::NotAMember { member: name.to_string(), names: names.join(", ") };
        c.refuse(reason, places);
        return None;
    }
    Some(name)
}

struct ListenAddresses {
    peer: Option<SocketAddr>,
    admin: Option<SocketAddr>,
    metrics: Option<SocketAddr>,
}

fn listens(c: &mut ConfigChecker, raw: &RawConfig) -> ListenAddresses {
    let at = raw.peer.as_ref().map(toml::Spanned::span);
    let listen = inner(&raw.peer).map_or(&None, |p| &p.listen);
    let peer = c.required(listen, "peer.listen", "[peer] with listen = \"10.0.1.10:7400\"", at);
    let listeners = [
        ("peer.listen", peer),
        ("admin.listen", inner(&raw.admin).and_then(|t| t.listen.as_ref())),
        ("metrics.listen", inner(&raw.metrics).and_then(|t| t.listen.as_ref())),
    ];
    let mut seen: Vec<(&'static str, SocketAddr, Range<usize>)> = Vec::new();
    let [peer, admin, metrics] = listeners.map(|(key, value)| {
        let value = value?;
        let address = c.listen(key, value)?;
        if let Some((first, _, there)) = seen.iter().find(|(_, other, _)| clash(*other, address)) {
            let places = vec![(value.span(), "cannot listen here too"), (there.clone(), "taken")];
            let value = value.get_ref().clone();
            c.refuse(ConfigMistakeReason::SharedListen { first, second: key, value }, places);
        }
        seen.push((key, address, value.span()));
        Some(address)
    });
    ListenAddresses { peer, admin, metrics }
}

/// Returns true if binding both `a` and `b` would fail with EADDRINUSE. Port 0 never clashes, because the kernel picks
/// a free port.
fn clash(a: SocketAddr, b: SocketAddr) -> bool {
    let everywhere = a.ip().is_unspecified() || b.ip().is_unspecified();
    a.port() != 0 && a.port() == b.port() && (a.ip() == b.ip() || everywhere)
}

fn admin_socket(c: &mut ConfigChecker, raw: &RawConfig, runtime: &Path) -> Option<PathBuf> {
    match inner(&raw.admin).and_then(|admin| admin.socket.as_ref()) {
        None => Some(runtime.join("admin.sock")),
        // An empty path means that there is no socket.
        Some(path) if path.get_ref().is_empty() => None,
        Some(path) => {
            // Accept the prefixes `unix:` and `unix@`, which vipctl's `--endpoint` and HAProxy use.
            let plain = values::without_scheme(path.get_ref()).to_owned();
            c.socket_path("admin.socket", &toml::Spanned::new(path.span(), plain))
        }
    }
}

fn policy(c: &mut ConfigChecker, raw: &RawConfig) -> PolicyConfig {
    let policy = inner(&raw.policy);
    let choices = [("hold", QuorumLossPolicy::Hold), ("release", QuorumLossPolicy::Release)];
    let on_quorum_loss = policy.map_or(&None, |p| &p.on_quorum_loss);
    // Allow at most one day. An operator can use `vipctl pause` to keep the VIP in place for longer.
    let min_hold = policy.map_or(&None, |p| &p.min_hold_s);
    let min_hold = c.number("policy.min_hold_s", min_hold, 10, 0..=86_400);
    let reactions = [
        ("move", UnreachablePortPolicy::Move),
        ("report", UnreachablePortPolicy::Report),
        ("off", UnreachablePortPolicy::Off),
    ];
    let on_unreachable = policy.map_or(&None, |p| &p.on_unreachable);
    // Allow at most one minute, so that the wait fits within the systemd unit's `TimeoutStopSec`.
    let shutdown_wait =
        c.number("policy.shutdown_wait_s", policy.map_or(&None, |p| &p.shutdown_wait_s), 30, 0..=60);
    PolicyConfig {
        on_unreachable: c
            .choice("policy.on_unreachable", on_unreachable, "move, report, off", &reactions)
            .unwrap_or(UnreachablePortPolicy::Move),
        shutdown_wait: std::time::Duration::from_secs(shutdown_wait),
        on_quorum_loss: c
            .choice("policy.on_quorum_loss", on_quorum_loss, "hold, release", &choices)
            .unwrap_or(QuorumLossPolicy::Hold),
        failback: policy.and_then(|p| p.failback.as_ref()).is_some_and(|f| *f.get_ref()),
        min_hold: std::time::Duration::from_secs(min_hold),
    }
}

fn zonal_holds(c: &mut ConfigChecker, raw: &RawConfig, vip: Option<&VipConfig>, policy: PolicyConfig) {
    if vip.is_some_and(|vip| vip.routing == RoutingMode::Zonal)
        && policy.on_quorum_loss == QuorumLossPolicy::Release
    {
        let place = inner(&raw.policy).and_then(|policy| policy.on_quorum_loss.as_ref());
        c.refuse(
            ConfigMistakeReason::ZonalRelease,
            place.map(|value| (value.span(), "not with zonal routing")).into_iter().collect(),
        );
    }
}

fn log_filter(c: &mut ConfigChecker, raw: &RawConfig) -> Option<String> {
    let filter = inner(&raw.log)?.filter.as_ref()?;
    match super::log_filter(filter.get_ref()) {
        Ok(understood) => understood,
        Err(source) => {
            let value = filter.get_ref().clone();
            c.refuse(ConfigMistakeReason::LogFilter { value, source }, vec![(filter.span(), "this filter")]);
            None
        }
    }
}

/// Rejects a VIP in settings that must refer to one particular member. A connection to the VIP from a standby would
/// either fail or reach the owner. For example, a standby's health check of the VIP would test the owner's HAProxy.
fn not_on_a_vip(c: &mut ConfigChecker, raw: &RawConfig, vips: &[Vip]) {
    let mut places = vec![
        ("peer.listen", inner(&raw.peer).and_then(|t| t.listen.as_ref())),
        ("admin.listen", inner(&raw.admin).and_then(|t| t.listen.as_ref())),
        ("metrics.listen", inner(&raw.metrics).and_then(|t| t.listen.as_ref())),
        ("health.http", inner(&raw.health).and_then(|t| t.http.as_ref())),
    ];
    let tcp = inner(&raw.health).map_or_default(super::raw::RawHealthConfig::tcp_addresses);
    places.extend(tcp.iter().map(|address| ("health.tcp", Some(address))));
    for member in &raw.members {
        places.push(("members.peer", member.get_ref().peer.as_ref()));
        places.push(("members.admin", member.get_ref().admin.as_ref()));
    }
    for (key, value) in places {
        let Some(value) = value else { continue };
        let text = value.get_ref();
        let Some(address) = HostPort::of_url(text).or_else(|| HostPort::parse(text)) else { continue };
        let ip = address.host.parse::<IpAddr>();
        if let Some(vip) = vips.iter().find(|vip| ip == Ok(vip.ip())) {
            let reason = ConfigMistakeReason::OnTheVip { key, value: text.clone(), vip: vip.to_string() };
            c.refuse(reason, vec![(value.span(), "this is the VIP")]);
        }
    }
}
