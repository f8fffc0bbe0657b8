//! Passes the findings that keep clients from being served on to `status`, so that both commands have the same facts.
//!
//! A finding is a *blocker* if [`DoctorFinding::blocks`] is set. Every examination updates the blockers, and they go into the
//! member's report. These checks also run by themselves, so that `status` does not depend on whether somebody has run
//! `doctor`. No blocker moves a client.

use std::sync::Arc;
use std::time::Duration;

use super::{Doctor, network, private_ips};
use vipd_api::proto::Blocker;
use vipd_config::{Config, SourceDestCheck};
use vipd_doctor_checks::finding::{BlockedClients, DoctorFinding};
use vipd_doctor_checks::haproxy;
use vipd_model::route::CloudError;
use vipd_model::{Health, HealthSummary, Vip, cut};
use vipd_node::rpc::admin_handler::AdminHandler;
use vipd_runtime::until;

/// How often the `bind` lines are checked while HAProxy's process stays the same, and how often while they miss a VIP.
const BIND_INTERVAL: Duration = Duration::from_secs(30);
const BLOCKED_BIND_INTERVAL: Duration = Duration::from_secs(2);

/// How often the checks that call EC2 are repeated while they fail.
const BLOCKED_EC2_INTERVAL: Duration = Duration::from_secs(10);

/// How often they are repeated otherwise. Elastic IPs depend on a route that somebody else manages. The other checks concern
/// only the host's own interfaces, which rarely change.
const GATEWAY_INTERVAL: Duration = Duration::from_mins(1);
const INTERFACES_INTERVAL: Duration = Duration::from_mins(10);

/// The limits keep a report small. `doctor` prints all findings in full.
const BLOCKERS_MAX: usize = 4;
const TEXT_MAX: usize = 300;

/// One step that ends every fault of the `bind` lines. `doctor` lists the alternatives.
const BIND_REMEDY: &str =
    "bind a wildcard address in haproxy.cfg there (*:PORT, or :::PORT for IPv6), and reload HAProxy";

/// The checks whose blockers are replaced together.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BlockingCheckGroup {
    Bind,
    Ec2,
}

impl BlockingCheckGroup {
    fn of(blocker: &Blocker) -> Self {
        if blocker.check == haproxy::CHECK { Self::Bind } else { Self::Ec2 }
    }

    fn have_failed(self, blockers: &[Blocker]) -> bool {
        blockers.iter().any(|blocker| Self::of(blocker) == self)
    }
}

impl Doctor {
    /// Keeps the blockers up to date until the process exits.
    pub async fn watch_blockers(self: Arc<Self>, handler: AdminHandler) {
        tokio::join!(self.watch_binds(&handler), self.watch_ec2());
    }

    async fn watch_binds(&self, handler: &AdminHandler) {
        let mut health = self.health.clone();
        let mut blockers = self.blockers.subscribe();
        let state = |checkup: &HealthSummary| (checkup.process, may_listen(checkup));
        loop {
            let seen = state(&health.borrow_and_update());
            self.check_binds(handler).await;
            let is_blocked = BlockingCheckGroup::Bind.have_failed(&blockers.borrow_and_update());
            let pause = if is_blocked { BLOCKED_BIND_INTERVAL } else { BIND_INTERVAL };
            tokio::select! {
                biased;
                () = until(&mut health, Some(pause), |checkup| state(checkup) != seen) => {}
                () = until(&mut blockers, None, |all| BlockingCheckGroup::Bind.have_failed(all) != is_blocked) => {}
            }
        }
    }

    async fn check_binds(&self, handler: &AdminHandler) {
        let config = self.config();
        let root = self.root.clone();
        let mut addresses = config.vip.addresses.clone();
        if !config.vip.elastic_ips.is_empty() {
            let status = handler.status(true).await.unwrap_or_default();
            addresses
                .extend(status.members.iter().filter(|m| m.name == status.seen_by).flat_map(private_ips));
        }
        let Ok(network) = network(&config).await else { return };
        let check =
            move || haproxy::bind_for_ports(&root, &network, &addresses, &config.health.service_ports);
        let findings = tokio::task::spawn_blocking(check).await;
        self.set_blockers(BlockingCheckGroup::Bind, &findings.unwrap_or_default());
    }

    async fn watch_ec2(&self) {
        let mut blockers = self.blockers.subscribe();
        let mut is_denied = false;
        loop {
            let pause =
                ec2_interval(&self.config(), is_denied).map(|all| all.saturating_sub(BLOCKED_EC2_INTERVAL));
            until(&mut blockers, pause, |all| BlockingCheckGroup::Ec2.have_failed(all)).await;
            tokio::time::sleep(BLOCKED_EC2_INTERVAL).await;
            let Some(place) = self.ec2_context.get() else { continue };
            let (seen, _) = self.judge_ec2(place, self.look_at_interfaces(place)).await;
            is_denied = matches!(seen.interface, Some(Err(CloudError::Unauthorized { .. })));
        }
    }

    /// Replaces the blockers of `checks` with those among `findings`.
    pub(super) fn set_blockers(&self, checks: BlockingCheckGroup, findings: &[DoctorFinding]) {
        let config = self.config();
        // An HAProxy that is down has no sockets, and `status` reports it anyway. `health.haproxy_serving = false` is for
        // hosts on which NAT takes the clients to the address that HAProxy binds.
        let is_news = checks == BlockingCheckGroup::Ec2
            || (config.health.haproxy_serving && may_listen(&self.health.borrow()));
        let vips = &config.vip.addresses;
        self.blockers.send_if_modified(|blockers| {
            let mut next: Vec<_> =
                blockers.iter().filter(|old| BlockingCheckGroup::of(old) != checks).cloned().collect();
            if is_news {
                next.extend(findings.iter().filter_map(|finding| blocker(finding, vips)).take(BLOCKERS_MAX));
            }
            next.sort_by(|one, other| one.check.cmp(&other.check));
            std::mem::replace(blockers, next) != *blockers
        });
    }
}

/// The time between two rounds of the checks that call EC2, while they pass. With `aws.source_dest_check = "ignore"` the role
/// may lack the permission on purpose, and each denied call would raise an alert.
pub(super) fn ec2_interval(config: &Config, is_denied: bool) -> Option<Duration> {
    if !config.vip.elastic_ips.is_empty() {
        Some(GATEWAY_INTERVAL)
    } else if is_denied && config.aws.source_dest_check == SourceDestCheck::Ignore {
        None
    } else {
        Some(INTERFACES_INTERVAL)
    }
}

fn may_listen(checkup: &HealthSummary) -> bool {
    !matches!(checkup.health, Health::Unhealthy(_) | Health::Absent(_))
}

pub(super) fn blocker(finding: &DoctorFinding, vips: &[Vip]) -> Option<Blocker> {
    let (vips, elastic_ips) = match finding.blocks? {
        BlockedClients::Address(address) if vips.contains(&address) => (vec![address], false),
        // Any other address is the secondary one of an Elastic IP.
        BlockedClients::Address(_) | BlockedClients::ElasticIps => (Vec::new(), true),
        BlockedClients::Vips => (vips.to_vec(), false),
    };
    Some(Blocker {
        check: finding.check.to_owned(),
        reason: cut(&finding.finding, TEXT_MAX),
        remedy: if finding.check == haproxy::CHECK {
            BIND_REMEDY.to_owned()
        } else {
            cut(&finding.mend, TEXT_MAX)
        },
        vips: vips.iter().map(Vip::to_string).collect(),
        elastic_ips,
    })
}
