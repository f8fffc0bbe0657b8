//! How a member describes itself. [`Engine::report`] is the only such description: the other members get it, and `status` and
//! the gauges explain it. The choice judges the local member by its core, `own_peer_report`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::{
    Engine, NoServerOutcome, PeerConnectivity, RelayReport, RelayStatus, RequestTally, UnreachablePortFinding,
};
use vipd_model::route::CloudErrorExplanation;
use vipd_model::{
    AllocationId, DeclaredService, DiskMeasurements, DiskProblem, EniId, Health, HostNotice, Incarnation,
    MemberDescription, Name, ReleaseVersion, RolloutPosition, RouteKey, RouteResource, RoutingMode, Time,
    Vip,
};

/// What a member reports. The engine decides by `peer` alone, and the other fields explain it to operators.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MemberReport {
    pub peer: PeerReport,
    pub haproxy: HaproxyReport,
    pub requests: HaproxyRejectionReport,
    pub aws: AwsReport,
    pub forwarding: RelayDetailsReport,
    pub disk: DiskMeasurements,
    /// True if every VIP is on the interface. In a cluster without VIPs, true if the member has an Elastic IP.
    pub has_vip: bool,
}

/// The part of a report by which the engine decides, and whether its sender is still sending reports.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PeerReport {
    pub is_reachable: bool,
    /// True if the peer's process has exited since this report: its lifeline has ended, or its peer port refuses.
    pub has_exited: bool,
    /// When the report arrived.
    pub received_at: Time,
    pub health: Health,
    pub applied: u64,
    /// True if the peer has just started and cannot become the leader yet.
    pub is_quarantined: bool,
    /// Why the peer must not own the VIP; `None` if it is eligible.
    pub ineligible: Option<String>,
    /// Its network interface. Routes point at interfaces, so this id shows which tables the member serves.
    pub eni: Option<EniId>,
    /// True if the peer has all VIPs on its interface, not counting any that its kernel rejects.
    pub has_addresses: bool,
    /// True if the peer's failure affects only some VIPs or proxies, so it can still serve the rest.
    pub serves_some: bool,
    /// How many of the peer's HAProxy frontends and backends are down; `None` if the peer does not monitor them.
    pub proxies_down: Option<u32>,
    /// True if `proxies_down` may be too low, because HAProxy has not checked all its servers yet.
    pub has_unknown_backends: bool,
    /// The required backends that run on backup servers alone.
    pub on_backups: BTreeSet<String>,
    /// See [`vipd_model::BackendStates::others_down`].
    pub other_backends_down: BTreeSet<String>,
    /// True if the peer's HAProxy has no open frontend or no backend server.
    pub are_all_proxies_down: bool,
    /// Whether any of the peer's backends has a working server. See [`vipd_model::BackendStates::has_server`].
    pub has_server: Option<bool>,
    pub declared: DeclaredService,
    /// How far the peer has followed the rollouts of HAProxy's files.
    pub rollout: Option<RolloutPosition>,
    /// True if the peer's HAProxy is at a limit that keeps new clients waiting.
    pub is_full: bool,
    /// True if a backend that matters is down there, or `doctor` knows that the Elastic IPs get no answer. Only the verdict
    /// reads this.
    pub fails_clients: bool,
    /// True if HAProxy's socket is gone, although the probes reach its ports. Only the verdict reads this.
    pub has_socket_moved: bool,
    /// The VIPs that the peer's kernel rejects. Filled in only if the peer can still serve some clients.
    pub refused_vips: BTreeSet<Vip>,
    /// When the peer last got a response from EC2, converted to the local clock.
    pub ec2_reached_at: Option<Time>,
    /// Why the peer cannot reach EC2; `None` if it can.
    pub ec2_problem: Option<String>,
    /// The routes that needed a correction when the peer read them, at the time `ec2_reached_at`. Each comes with the
    /// interface to which it led.
    pub wrong_routes: BTreeMap<RouteKey, Option<EniId>>,
    /// The resources that the peer lacks permission to change, each with the reason.
    pub denied_resources: BTreeMap<RouteResource, String>,
    /// The resources that EC2 lets the peer change, each with the time at which EC2 last said so.
    pub allowed_resources: BTreeMap<RouteResource, Time>,
    /// How the peer describes itself: its incarnation, and the `MemberDescription` settings in its local configuration file.
    pub self_description: Option<(Incarnation, MemberDescription)>,
    /// The peer's release, if it is too old to work in a cluster with this one.
    pub too_old_release: Option<ReleaseVersion>,
    /// The member's relay state; `None` if its relay is switched off.
    pub relay: Option<RelayReport>,
    /// The peer's disk problem; `None` if the disk is healthy.
    pub disk_problem: Option<DiskProblem>,
    /// The members that the peer hears from and considers healthy and eligible to own the VIP.
    pub healthy_peers: BTreeSet<Name>,
    /// The routing mode in the peer's configuration file; `None` if the report names no mode that we know.
    pub routing: Option<RoutingMode>,
    pub zone_id: Option<String>,
    /// The private address on which the peer receives each Elastic IP.
    pub private_ips: BTreeMap<AllocationId, Ipv4Addr>,
    /// True if the peer's vipd is shutting down.
    pub is_stopping: bool,
    /// True if the peer's vipd is about to restart, and keeps its clients (`lead/restart.rs`).
    pub is_restarting: bool,
    /// How long the other members may take to detect a health check failure after this peer has detected it
    /// ([`vipd_model::HealthSummary::spread`]).
    pub failure_spread: Duration,
    /// True if the peer's whole host is shutting down.
    pub is_host_stopping: bool,
    pub leads_without_quorum: bool,
    /// What the peer knows about its connectivity to each other member.
    pub contacts: BTreeMap<Name, PeerConnectivity>,
    /// The addresses at which the peer can be probed.
    pub service_ports: Vec<SocketAddr>,
    /// The finding on the peer's service port, if no other member can connect to that port.
    pub port_finding: Option<UnreachablePortFinding>,
    /// The most urgent AWS notice for the peer's host.
    pub notice: Option<HostNotice>,
}

/// The details of a member's health.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HaproxyReport {
    /// A check of HAProxy itself does not pass.
    pub has_failing_check: bool,
    /// The limit that keeps new clients waiting.
    pub reached_limit: Option<String>,
    /// Why a health check cannot look at HAProxy.
    pub blind_check: Option<String>,
    /// Describes the frontends and backends that do not work.
    pub why_down: Option<String>,
    /// The older and the newer process, while two accept clients.
    pub two_processes: Option<[u32; 2]>,
    /// The service port that no other member reaches.
    pub closed_port: Option<u16>,
    /// The required backends, by the state that HAProxy shows.
    pub backends_up: BTreeSet<String>,
    pub backends_down: BTreeSet<String>,
    pub backends_missing: BTreeSet<String>,
    /// The newest process has not checked the servers of a required backend yet.
    pub has_unchecked_backend: bool,
}

/// What HAProxy's counters say about the clients' requests. `Rejections` in `admin.proto` describes each field.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HaproxyRejectionReport {
    pub stays_full: bool,
    pub delay: Option<String>,
    pub serves_nobody: bool,
    pub idle_without_servers: bool,
    pub failing_backends: u32,
    pub rejecting_backends: Vec<String>,
    pub broken_backends: Vec<String>,
    pub backends_failing_in_a_row: Vec<String>,
    pub failing_frontends: Vec<(String, RequestTally)>,
    pub fails_kept_connections: bool,
    pub broken_by_reload: Option<String>,
    pub reload_untested: bool,
    pub rows_unread: bool,
    pub statistics_too_large: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AwsReport {
    /// Explains [`PeerReport::ineligible`], if the network interface is the reason.
    pub interface_problem: Option<CloudErrorExplanation>,
    /// Explains [`PeerReport::ec2_problem`].
    pub ec2_problem: Option<CloudErrorExplanation>,
    /// The latest error, if EC2 answers only with errors.
    pub failure: Option<CloudErrorExplanation>,
    /// Explains [`PeerReport::denied_resources`], and says when EC2 last denied each resource.
    pub denials: BTreeMap<RouteResource, (CloudErrorExplanation, Time)>,
    /// `vip.elastic_ips`, in the order of the file.
    pub elastic_ips: Vec<AllocationId>,
    /// The clients of an Elastic IP may arrive, also just after it has left.
    pub gets_elastic_ip_clients: bool,
}

/// The details of [`PeerReport::relay`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RelayDetailsReport {
    pub status: RelayStatus,
    /// With zonal routing: the member has counted its connections since it lost its last route.
    pub has_counted_connections: bool,
    /// How long packets kept arriving after EC2 had shown the last move away. `None` until a move with traffic.
    pub route_lag: Option<Duration>,
}

impl Engine {
    /// Describes this member. The engine does not know of the quarantine, so the caller sets [`PeerReport::is_quarantined`].
    pub fn report(&self, now: Time) -> MemberReport {
        let me = &self.settings.me;
        let requests = self.own_requests();
        let allowed = self.permissions().iter().filter(|(_, permission)| permission.denial.is_none());
        let peer = PeerReport {
            received_at: now,
            self_description: Some((
                self.settings.my_incarnation,
                self.settings.reloadable.own_description.clone(),
            )),
            eni: self.settings.eni.clone(),
            zone_id: self.settings.zone_id.clone(),
            routing: Some(self.settings.reloadable.routing),
            private_ips: self.private_ips.known(),
            other_backends_down: self
                .own_proxy_health()
                .map_or_default(|proxies| proxies.others_down.clone()),
            fails_clients: requests.failing_backends > 0,
            ec2_reached_at: self.last_reached_ec2(),
            allowed_resources: allowed
                .map(|(resource, permission)| (resource.clone(), permission.at))
                .collect(),
            wrong_routes: self.wrong_routes(),
            relay: self.relay_report(now),
            leads_without_quorum: self.leads_without_quorum(now),
            healthy_peers: self.healthy_peers(),
            contacts: self.contacts(),
            is_restarting: self.restart.is_some(),
            ..self.own_peer_report()
        };
        let forwarding = RelayDetailsReport {
            status: self.relay_status(now, me),
            has_counted_connections: self.has_counted_connections(),
            route_lag: self.relay.route_lag(),
        };
        let has_vip = match self.settings.vips.as_slice() {
            [] => self.is_assignee(),
            vips => vips.iter().all(|vip| self.addresses().contains(vip)),
        };
        MemberReport {
            peer,
            haproxy: self.own_haproxy(),
            requests,
            aws: self.own_aws(),
            forwarding,
            disk: self.disk.clone(),
            has_vip,
        }
    }

    /// The fields of the report by which the choice judges the local member. Each step needs them several times, so the
    /// other fields are left at their defaults.
    pub(super) fn own_peer_report(&self) -> PeerReport {
        let down = self.health_summary.proxies_down.as_ref();
        let proxies = self.own_proxy_health();
        let denials = self.permissions.denials();
        PeerReport {
            is_reachable: true,
            // `effective_health` covers more than HAProxy's health. For example, a member that cannot add the VIP to its interface
            // is as useless as a member whose HAProxy is dead.
            health: self.effective_health(),
            applied: self.applied,
            // All members know from the ledger who is drained.
            ineligible: self.ineligible_apart_from_drain().map(|why| why.to_string()),
            has_addresses: self.has_all_unrefused_vips(),
            serves_some: self.serves_some_clients(),
            refused_vips: self.refused_vips(),
            ec2_problem: self.why_cut_off_from_ec2().map(ToString::to_string),
            denied_resources: denials
                .map(|(resource, denied)| (resource.clone(), denied.why.to_string()))
                .collect(),
            disk_problem: self.disk.problem(),
            is_stopping: self.is_stopping(),
            is_host_stopping: self.is_host_stopping(),
            notice: self.host_notices.most_urgent(),
            failure_spread: self.failure_spread(),
            proxies_down: down.map(|down| down.count),
            has_unknown_backends: down.is_some_and(|down| down.backends.are_some_unknown),
            on_backups: proxies.map_or_default(|proxies| proxies.on_backups.clone()),
            are_all_proxies_down: proxies.is_some_and(|proxies| proxies.are_all_down),
            has_server: proxies.and_then(|proxies| proxies.has_server),
            declared: self.declared.clone(),
            rollout: self.rollout.clone(),
            is_full: self.health_summary.busy.is_some(),
            has_socket_moved: self.has_socket_moved(),
            service_ports: self.service_ports().to_vec(),
            port_finding: self.closed_port().map(|(_, finding)| finding),
            ..PeerReport::default()
        }
    }

    fn own_haproxy(&self) -> HaproxyReport {
        let why_down = self.why_proxies_fail();
        let backends = self.health_summary.proxies_down.as_ref().map(|down| &down.backends);
        HaproxyReport {
            has_failing_check: self.health_summary.blames_haproxy,
            reached_limit: self.health_summary.busy.clone(),
            blind_check: self.health_summary.blind_check.clone(),
            why_down: (!why_down.is_empty()).then_some(why_down),
            two_processes: self.health_summary.two_processes,
            closed_port: self.closed_port().map(|(port, _)| port),
            backends_up: backends.map_or_default(|all| all.up.clone()),
            backends_down: backends.map_or_default(|all| all.down.clone()),
            backends_missing: backends.map_or_default(|all| all.missing.clone()),
            has_unchecked_backend: backends
                .is_some_and(|all| !all.unchecked.is_empty() || !all.restored.is_empty()),
        }
    }

    fn own_requests(&self) -> HaproxyRejectionReport {
        HaproxyRejectionReport {
            stays_full: self.stays_at_maxconn(),
            delay: self.lasting_delay().map(str::to_owned),
            serves_nobody: self.is_haproxy_useless(),
            idle_without_servers: self.no_server_outcome() == Some(NoServerOutcome::Unknown),
            failing_backends: u32::try_from(self.failing_backends().len()).unwrap_or(u32::MAX),
            rejecting_backends: self.rejecting_backends().cloned().collect(),
            broken_backends: self.broken_backends().cloned().collect(),
            backends_failing_in_a_row: self.backends_failing_in_a_row().cloned().collect(),
            failing_frontends: self.failing_frontends().map(|(name, tally)| (name.clone(), tally)).collect(),
            fails_kept_connections: self.fails_kept_connections(),
            broken_by_reload: self.broken_by_reload().cloned(),
            reload_untested: self.is_reload_untested(),
            rows_unread: self.health_summary.are_rows_unread,
            statistics_too_large: self.health_summary.are_statistics_too_large,
        }
    }

    fn own_aws(&self) -> AwsReport {
        let denials = self.permissions().iter().filter_map(|(resource, permission)| {
            Some((resource.clone(), (permission.denial.as_ref()?.why.clone(), permission.at)))
        });
        AwsReport {
            interface_problem: self.interface_problem().cloned(),
            ec2_problem: self.why_cut_off_from_ec2().cloned(),
            failure: self.ec2_failure().cloned(),
            denials: denials.collect(),
            elastic_ips: self.settings.elastic_ips.clone(),
            gets_elastic_ip_clients: self.gets_elastic_ip_clients(),
        }
    }
}

impl MemberReport {
    /// Explains [`PeerReport::ineligible`].
    pub fn ineligibility(&self) -> CloudErrorExplanation {
        let reason = self.peer.ineligible.as_deref().unwrap_or_default();
        self.aws.interface_problem.clone().unwrap_or_else(|| CloudErrorExplanation::of_text(reason))
    }
}

impl PeerReport {
    /// Returns true if the peer is unhealthy, or has fallen silent without having been told to stop.
    pub(super) fn is_failing(&self) -> bool {
        self.health.is_unhealthy() || (!self.is_reachable && !self.is_stopping && !self.is_restarting)
    }

    /// Returns true if the peer's vipd is stopping, or has stopped or crashed. That explains its silence.
    pub(super) fn is_gone(&self) -> bool {
        self.has_exited || self.is_stopping || self.is_restarting
    }

    /// Returns true if the peer is unhealthy because no other member can connect to its service port.
    pub(super) fn has_closed_port(&self) -> bool {
        self.port_finding == Some(UnreachablePortFinding::Unreachable)
    }

    /// Returns true if the peer serves clients. VIPs that its kernel rejects are ignored.
    pub(super) fn answers_clients(&self) -> bool {
        // An ineligible member does not count as serving, because EC2 may drop its responses to clients.
        self.ineligible.is_none() && self.has_addresses && (self.serves_some || !self.health.is_unhealthy())
    }
}
