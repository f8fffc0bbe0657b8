//! What the directory wants, and what the hosts report. These are the only inputs of the choice of a step.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use serde::Deserialize;
use vipctl_common::error::CliError;
use vipctl_common::remote::SshError;
use vipd_config::bundle::BlueprintHost;
use vipd_model::Name;

use super::step::Step;
use crate::init::added::AwsProvisioningState;
use crate::init::departures::HostDeparture;
use crate::init::directory::NewestCertificate;

#[derive(Clone)]
pub(super) struct Wanted {
    pub hosts: Vec<BlueprintHost>,
    pub peer_port: u16,
    pub departures: Vec<HostDeparture>,
    /// The serial numbers on the directory's revocation list.
    pub revoked: BTreeSet<String>,
    /// A member has no entry if the directory knows no certificate of it.
    pub newest: BTreeMap<Name, NewestCertificate>,
    /// The members whose bundles have no key.
    pub keyless: Vec<Name>,
    pub can_sign: bool,
    /// Whether AWS may have something that only an earlier configuration needs.
    pub has_former_needs: bool,
    pub skipped: Vec<Name>,
}

#[derive(Clone)]
pub(super) struct Seen {
    pub aws: AwsProvisioningState,
    /// Every wanted host that is not skipped.
    pub hosts: BTreeMap<Name, Sight>,
    pub cluster: Cluster,
    /// The hosts that have left `group.toml` in an unfinished change, and still accept a login.
    pub formers: Vec<HostDeparture>,
    /// The steps of this run so far.
    pub done: Vec<Step>,
}

#[derive(Clone)]
pub(super) enum Sight {
    NoLogin(SshError),
    /// The host would not take its bundle.
    Refusal {
        error: CliError,
        needs_key: bool,
    },
    Files(Files),
}

/// How a host differs from its bundle, according to a dry run of `vipctl install`.
#[derive(Clone, Default)]
pub(super) struct Files {
    pub is_running: bool,
    /// The host has never been installed, so AWS may not be prepared for its instance.
    pub is_fresh: bool,
    /// A file other than the revocation list differs.
    pub differ: bool,
    pub lack_key: bool,
    pub lack_list: bool,
    pub need_restart: bool,
    /// `init` is taking the host over. Its `vipd.toml` has every setting of `group.toml` and more, so that file stays.
    pub keep_configuration: bool,
    /// The host has a change that this copy of the directory does not know.
    pub are_newer: bool,
    pub warnings: Vec<String>,
}

#[derive(Clone)]
pub(super) enum Cluster {
    /// No running vipd belongs to a cluster.
    Unformed,
    NoMajority,
    Running(View),
}

/// The cluster, as its leader sees it.
#[derive(Clone)]
pub(super) struct View {
    /// The host that has answered. It takes the commands for the whole cluster.
    pub via: Ipv4Addr,
    pub owner: Option<Name>,
    pub members: Vec<Member>,
}

/// A member in the JSON of `vipctl status`.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Member {
    pub name: Name,
    pub peer: String,
    pub voter: bool,
    pub witness: bool,
    pub drained: bool,
    pub reachable: bool,
    pub not_in_service: Option<String>,
    pub certificate_serial: String,
    pub certificate_from: Option<String>,
    pub config_refused: String,
    pub restart_for: Vec<String>,
}

impl Wanted {
    /// Returns the record that `member` has left `group.toml`.
    pub(super) fn departure_of(&self, member: &Member) -> Option<&HostDeparture> {
        self.departures.iter().find(|departure| member.is(&departure.name, departure.address))
    }

    pub(super) fn has_name(&self, name: &Name) -> bool {
        self.hosts.iter().any(|host| host.name == *name)
    }

    pub(super) fn revokes(&self, member: &Member) -> bool {
        self.revoked.contains(&member.certificate_serial)
    }

    /// Returns true if the directory knows a newer certificate than the one that `member` uses.
    pub(super) fn outdates(&self, member: &Member) -> bool {
        let (Some(newest), Some(from)) = (self.newest.get(&member.name), &member.certificate_from) else {
            return false;
        };
        *from < newest.from || newest.replaces.contains(&member.certificate_serial)
    }
}

impl Seen {
    pub(super) fn view(&self) -> Option<&View> {
        if let Cluster::Running(view) = &self.cluster { Some(view) } else { None }
    }

    pub(super) fn members(&self) -> &[Member] {
        self.view().map_or(&[], |view| &view.members)
    }

    /// Returns the member with the name and the address of `host`.
    pub(super) fn member(&self, host: &BlueprintHost) -> Option<&Member> {
        self.members().iter().find(|member| member.is(&host.name, host.address))
    }

    pub(super) fn files(&self, host: &BlueprintHost) -> Option<&Files> {
        if let Sight::Files(files) = self.hosts.get(&host.name)? { Some(files) } else { None }
    }
}

impl Member {
    /// A cluster that `init` has taken over may know a member by a DNS name. Then only the member's name counts.
    pub(super) fn is(&self, name: &Name, address: Ipv4Addr) -> bool {
        self.name == *name && self.socket_address().is_none_or(|peer| *peer.ip() == address)
    }

    pub(super) fn socket_address(&self) -> Option<SocketAddrV4> {
        self.peer.parse().ok()
    }

    pub(super) fn votes(&self) -> bool {
        self.voter && self.reachable
    }

    /// Returns why the member is not in service.
    pub(super) fn lack(&self) -> Option<&str> {
        match self.not_in_service.as_deref() {
            _ if !self.reachable => Some("it does not answer"),
            _ if !self.voter => Some("it does not vote"),
            None => Some("it has not reported yet"),
            Some("") => None,
            Some(why) => Some(why),
        }
    }

    pub(super) fn is_in_service(&self) -> bool {
        self.lack().is_none()
    }

    /// Returns true if vipd does not run with the `vipd.toml` that its host has.
    pub(super) fn lags_its_file(&self) -> bool {
        self.reachable && !(self.config_refused.is_empty() && self.restart_for.is_empty())
    }
}
