//! What the directory wants, and what the hosts report. These are the only inputs of the choice of a step.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use vipctl_common::error::CliError;
use vipctl_hosts::shell::ShellError;
use vipctl_hosts::status::{ClusterStatus, MemberStatus};
use vipd_config::bundle::BlueprintHost;
use vipd_model::Name;

use super::step::ApplyStep;
use crate::init::added::AwsProvisioningState;
use crate::init::departures::HostDeparture;
use crate::init::directory::NewestCertificate;

#[derive(Clone)]
pub(crate) struct WantedCluster {
    pub cluster: Name,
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
pub(crate) struct ClusterObservation {
    pub aws: AwsProvisioningState,
    /// Every wanted host that is not skipped.
    pub hosts: BTreeMap<Name, HostObservation>,
    pub cluster: ClusterPhase,
    /// The hosts that have left `group.toml` in an unfinished change, and still accept a login.
    pub formers: Vec<HostDeparture>,
    /// The steps of this run so far.
    pub done: Vec<ApplyStep>,
}

#[derive(Clone)]
pub(crate) enum HostObservation {
    NoLogin(ShellError),
    /// The host would not take its bundle.
    Refusal(CliError),
    Files(HostDifference),
}

/// How a host differs from its bundle, according to a dry run of `vipctl install`.
#[derive(Clone, Default)]
pub(crate) struct HostDifference {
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
pub(crate) enum ClusterPhase {
    /// No running vipd belongs to a cluster.
    Unformed,
    NoMajority,
    Running(ClusterView),
}

/// The cluster, as its leader sees it.
#[derive(Clone)]
pub(crate) struct ClusterView {
    /// The host that has answered. It takes the commands for the whole cluster.
    pub via: Ipv4Addr,
    pub status: ClusterStatus,
}

impl WantedCluster {
    /// Returns the record that `member` has left `group.toml`.
    pub(crate) fn departure_of(&self, member: &MemberStatus) -> Option<&HostDeparture> {
        self.departures.iter().find(|departure| member.is(&departure.name, departure.address))
    }

    pub(crate) fn has_name(&self, name: &Name) -> bool {
        self.hosts.iter().any(|host| host.name == *name)
    }

    pub(crate) fn revokes(&self, member: &MemberStatus) -> bool {
        self.revoked.contains(&member.certificate_serial)
    }

    /// Returns true if the directory knows a newer certificate than the one that `member` uses.
    pub(crate) fn outdates(&self, member: &MemberStatus) -> bool {
        let (Some(newest), Some(from)) = (self.newest.get(&member.name), &member.certificate_from) else {
            return false;
        };
        *from < newest.from || newest.replaces.contains(&member.certificate_serial)
    }
}

impl ClusterObservation {
    pub(crate) fn view(&self) -> Option<&ClusterView> {
        if let ClusterPhase::Running(view) = &self.cluster { Some(view) } else { None }
    }

    pub(crate) fn members(&self) -> &[MemberStatus] {
        self.view().map_or(&[], |view| &view.status.members)
    }

    /// Returns the member with the name and the address of `host`.
    pub(crate) fn member(&self, host: &BlueprintHost) -> Option<&MemberStatus> {
        self.members().iter().find(|member| member.is(&host.name, host.address))
    }

    pub(crate) fn owner(&self) -> Option<&Name> {
        self.view()?.status.owner.as_ref()
    }

    pub(crate) fn files(&self, host: &BlueprintHost) -> Option<&HostDifference> {
        if let HostObservation::Files(files) = self.hosts.get(&host.name)? { Some(files) } else { None }
    }
}
