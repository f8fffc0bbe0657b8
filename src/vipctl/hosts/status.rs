//! What `apply` and `rollout` read from the JSON of `vipctl status`, which may be that of the previous release.

use std::net::{Ipv4Addr, SocketAddrV4};

use serde::{Deserialize, Serialize};
use vipctl_common::error::CliError;
use vipd_model::Name;

#[derive(Clone, Debug, Deserialize)]
pub struct ClusterStatus {
    pub cluster: Name,
    /// Without a majority, this is only one member's own view.
    #[serde(skip)]
    pub has_majority: bool,
    pub owner: Option<Name>,
    pub members: Vec<MemberStatus>,
    #[serde(default)]
    pub routing: String,
    #[serde(default)]
    pub vips: Vec<VipStatus>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct MemberStatus {
    pub name: Name,
    pub peer: String,
    pub incarnation: String,
    pub version: String,
    pub witness: bool,
    pub drained: bool,
    /// Its vipd is about to stop, or its host is shutting down.
    pub stopping: bool,
    #[serde(flatten)]
    pub standing: MemberStanding,
    /// A check of HAProxy itself does not pass. The member's health says less, because it depends on the other members too.
    pub haproxy_blamed: bool,
    pub health_reason: String,
    pub declared: Option<DeclaredParts>,
    pub backends: Option<BackendChecks>,
    pub rejections: Option<ReloadVerdict>,
    pub certificate_serial: String,
    pub certificate_from: Option<String>,
    pub config_refused: String,
    pub restart_for: Vec<String>,
}

/// The facts that decide whether a member votes, and whether it is in service.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct MemberStanding {
    pub reachable: bool,
    pub voter: bool,
    pub quarantined: bool,
    /// The member's own word. It is empty if the member is in service, and `None` before its first report.
    pub not_in_service: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct DeclaredParts {
    pub parts: Vec<DeclaredPart>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct DeclaredPart {
    pub kind: String,
    pub name: String,
    pub state: String,
    pub expected: bool,
}

#[derive(Clone, Debug, Deserialize)]
pub struct BackendChecks {
    /// Some backend still waits for the first checks of its servers.
    pub some_unknown: bool,
    pub required_unchecked: bool,
}

#[derive(Clone, Debug, Deserialize)]
pub struct ReloadVerdict {
    /// A frontend that has worked before HAProxy's last reload, and now fails most requests. Empty if there is none.
    pub broken_by_reload: String,
}

#[derive(Clone, Debug, Deserialize)]
pub struct VipStatus {
    /// Set for an Elastic IP.
    pub allocation: Option<String>,
    pub routes: Vec<RouteStatus>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct RouteStatus {
    pub member: Option<String>,
}

impl ClusterStatus {
    /// Reads a status that has arrived over gRPC.
    pub fn of_message(message: &impl Serialize, has_majority: bool) -> Result<Self, CliError> {
        let status = serde_json::to_value(message).and_then(Self::deserialize).map_err(CliError::bug)?;
        Ok(Self { has_majority, ..status })
    }

    /// The status of a cluster in which no vipd answers.
    pub fn silent(cluster: Name, members: impl IntoIterator<Item = MemberStatus>) -> Self {
        let silence = |member: MemberStatus| MemberStatus::silent(member.name, member.peer, member.witness);
        let members = members.into_iter().map(silence).collect();
        Self { cluster, has_majority: false, owner: None, members, routing: String::new(), vips: Vec::new() }
    }

    pub fn member(&self, name: &Name) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.name == *name)
    }

    /// Marks the members whose hosts are shutting down. Their vipd learns of that only when it is its own turn to stop.
    pub fn mark_stopping(&mut self, is_shutting_down: impl Fn(&Name) -> bool) {
        self.members.iter_mut().for_each(|member| member.stopping |= is_shutting_down(&member.name));
    }

    pub fn has_clients(&self, name: &Name) -> bool {
        let mut routes = self.vips.iter().flat_map(|vip| &vip.routes);
        self.is_owner(name) || routes.any(|route| route.member.as_deref() == Some(name.as_str()))
    }

    pub fn is_owner(&self, name: &Name) -> bool {
        self.owner.as_ref() == Some(name)
    }
}

impl MemberStatus {
    /// A voter that has never reported.
    pub fn silent(name: Name, peer: String, witness: bool) -> Self {
        Self {
            name,
            peer,
            witness,
            incarnation: String::new(),
            version: String::new(),
            drained: false,
            stopping: false,
            standing: MemberStanding { voter: true, ..MemberStanding::default() },
            haproxy_blamed: false,
            health_reason: String::new(),
            declared: None,
            backends: None,
            rejections: None,
            certificate_serial: String::new(),
            certificate_from: None,
            config_refused: String::new(),
            restart_for: Vec::new(),
        }
    }

    /// A cluster that `init` has taken over may know a member by a DNS name. Then only the member's name counts.
    pub fn is(&self, name: &Name, address: Ipv4Addr) -> bool {
        self.name == *name && self.socket_address().is_none_or(|peer| *peer.ip() == address)
    }

    pub fn socket_address(&self) -> Option<SocketAddrV4> {
        self.peer.parse().ok()
    }

    /// Returns the host in `peer`.
    pub fn address(&self) -> &str {
        self.peer.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']))
    }

    pub fn is_reachable(&self) -> bool {
        self.standing.reachable
    }

    pub fn is_voter(&self) -> bool {
        self.standing.voter
    }

    /// Returns true if vipd does not run with the `vipd.toml` that its host has.
    pub fn lags_its_file(&self) -> bool {
        self.is_reachable() && !(self.config_refused.is_empty() && self.restart_for.is_empty())
    }

    pub fn frontend_broken_by_reload(&self) -> Option<&str> {
        Some(self.rejections.as_ref()?.broken_by_reload.as_str()).filter(|name| !name.is_empty())
    }

    pub fn declared_parts(&self) -> &[DeclaredPart] {
        self.declared.as_ref().map_or(&[], |declared| &declared.parts)
    }
}

impl DeclaredPart {
    pub fn is_served(&self) -> bool {
        self.state == "served"
    }
}
