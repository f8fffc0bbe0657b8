//! Implements `vipctl doctor`, which examines a member and its environment for anything that would break the next
//! failover.
//!
//! ```text
//!   vipctl doctor --> AdminHandler --MemberDoctor--> Doctor --> host, agents, haproxy   files below a root directory
//!                          |                                  --> ec2                     CloudInspector, with DryRuns
//!                          |                                  --> elastic                 CloudInspector
//!                          |                                  --> cluster                 the problems of `status`
//!                          |                                  --> service_ports           the probes, from that status
//!                          '--Forward--> every other member examines itself
//!   vipctl doctor --> stopped, if vipd does not answer
//! ```
//!
//! The EC2 checks first collect all responses, and then evaluate them without further IO. Files are read relative to a
//! root directory, which tests can replace.

#![warn(unreachable_pub)]

mod blockers;
pub mod ec2;
pub mod elastic;
mod haproxy_cfg;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};

use self::blockers::BlockingCheckGroup;
use vipd_api::problem::ProblemKind;
use vipd_api::proto;
use vipd_api::report;
use vipd_api::words::ClusterState;
use vipd_cloud_traits::inspect::{CloudInspector, UnmanagedRouteTables};
use vipd_config::iam::{ArnComponents, IamPolicySet};
use vipd_config::{ActiveConfig, Config, SourceDestCheck};
use vipd_doctor_checks::finding::{DoctorFinding, FindingLevel};
use vipd_doctor_checks::host::FilesystemRoot;
use vipd_doctor_checks::{address, cluster, disk, health, host, of_the_host, own_ports, service_ports};
use vipd_engine::decide::Event;
use vipd_model::route::{CloudError, Ec2RequestStamp, RouteSwap, RouteSwapAction};
use vipd_model::{ClusterId, EniId, HealthSummary, RouteKey, RouteResource, RouteTableId, Time, Vip, millis};
use vipd_net::survey::{self, HostNetworkSnapshot};
use vipd_node::rpc::admin_handler::{HaproxyFilesError, MemberDoctor};
use vipd_runtime::clock;

/// The maximum number of tables that one examination checks with a DryRun. The limit leaves about half of EC2's burst
/// of 50 calls unused, even if seven members are examined at once. Tables beyond the limit keep their earlier result,
/// or count as unknown (docs/internals/decisions/0026).
const DRY_RUNS_MAX: usize = 4;

/// The minimum time between two rounds of DryRuns. If `vipctl doctor` runs again sooner, it reuses the last results.
const DRY_RUN_PAUSE: Duration = Duration::from_secs(15);

/// How long DryRuns are suspended after a claim: the time for the move to end, plus ten seconds.
const QUIET_PERIOD: Duration = Duration::from_secs(15);

/// The total time that one examination waits for EC2, regardless of `aws.attempt_timeout_ms`. After a timeout, the
/// findings collected so far are still reported. The member that requested the examination uses a timeout that is half
/// a second longer (`rpc/admin_handler.rs`).
const EC2_TIMEOUT: Duration = Duration::from_secs(3);

/// Examines one member.
pub struct Doctor {
    /// The configuration that is in force.
    pub in_force: watch::Receiver<ActiveConfig>,
    /// Set once this member has learned its region and network interface, normally from IMDS.
    pub ec2_context: OnceLock<Ec2Context>,
    pub health: watch::Receiver<HealthSummary>,
    /// Describes what this member is waiting for before it can join a cluster.
    pub waits: watch::Receiver<String>,
    pub root: FilesystemRoot,
    /// The current term and claim epoch, which are attached to EC2 requests.
    pub stamp: watch::Receiver<Ec2RequestStamp>,
    /// Passes the results of DryRuns to the engine.
    pub events: mpsc::Sender<Event>,
    /// When the last DryRuns were sent. If the endpoint ignores the DryRun flag, this is set to `Time::MAX`, which
    /// disables further DryRuns.
    pub last_dry_runs: Mutex<Option<Time>>,
    /// The VIP and interface of each kernel rule that vipd has installed to prevent routing loops.
    pub loop_rules: watch::Receiver<Vec<(Vip, String)>>,
    /// Why vipd does not listen on its metrics port.
    pub metrics_problem: watch::Receiver<Option<String>>,
    /// Why AWS's notices for this host cannot be read.
    pub notices_problem: watch::Sender<Option<String>>,
    /// The findings that go into this member's report (`blockers.rs`).
    pub blockers: watch::Sender<Vec<proto::Blocker>>,
    /// What this member's report says of HAProxy's files (`haproxy_cfg.rs`).
    pub haproxy_cfg: watch::Sender<Option<proto::HaproxyCfg>>,
    /// The key of their checksum. Set once this member has found its cluster.
    pub cluster_id: OnceLock<ClusterId>,
    /// Makes the daemon read its interface at once, so that it knows what an examination has seen.
    pub read_interface: Arc<Notify>,
}

/// The EC2 client for this member's region, and the member's network interface.
pub struct Ec2Context {
    pub cloud: Arc<dyn CloudInspector>,
    pub eni: Option<EniId>,
}

/// The value of `Status::state` while this member belongs to no cluster.
const ALONE: &str = "alone";

/// The results of the DryRuns that only `vipctl doctor` sends. The engine does not check these permissions.
#[derive(Default)]
struct DoctorDryRunResults {
    /// The result of CreateRoute for each table.
    created: Vec<(RouteTableId, Result<(), CloudError>)>,
    /// The result of ModifyNetworkInterfaceAttribute. Set only if vipd is configured to turn the source/dest check off.
    fix: Option<Result<(), CloudError>>,
}

impl Doctor {
    fn config(&self) -> Arc<Config> {
        Arc::clone(&self.in_force.borrow().config)
    }

    fn stamp(&self) -> Ec2RequestStamp {
        *self.stamp.borrow()
    }

    fn unread_notices(&self) -> Option<proto::Problem> {
        let me = &self.config().member;
        let why = self.notices_problem.borrow().clone()?;
        let problem =
            proto::Problem::new(ProblemKind::NoticesUnread, format!("{me} cannot read AWS's notices"));
        let remedy = "let vipd reach the instance metadata service, or set aws.read_notices = false";
        Some(problem.because(&why).of_members([me]).with_remedy(remedy))
    }

    async fn policies(&self, status: proto::Status) -> IamPolicySet {
        let tables = match self.ec2_context.get() {
            Some(place) => {
                let survey = tokio::time::timeout(EC2_TIMEOUT, place.cloud.survey(self.stamp())).await;
                survey.ok().and_then(Result::ok).unwrap_or_default()
            }
            None => Vec::new(),
        };
        // Any table's account will do, because all of a cluster's tables belong to the same VPC.
        let account = tables.into_iter().map(|t| t.owner).find(|owner| !owner.is_empty());
        let host_account = self.host_account().await;
        // Restrict the policy to the members' interfaces only if all of them are known. An incomplete list would make
        // EC2 deny the calls for the omitted interfaces.
        let is_complete = status.members.iter().all(|member| member.witness || !member.eni.is_empty());
        let enis = if is_complete {
            status.members.iter().filter_map(|m| m.eni.parse().ok()).collect()
        } else {
            Vec::new()
        };
        let region = self.ec2_context.get().and_then(|place| place.cloud.region()).map(str::to_owned);
        self.config().iam_policies(&ArnComponents { region, account, host_account, enis })
    }

    /// Returns the AWS account that owns this member's interface. Skips the lookup unless the IAM policy refers to an
    /// interface.
    async fn host_account(&self) -> Option<String> {
        let config = self.config();
        if config.vip.elastic_ips.is_empty() && config.aws.source_dest_check != SourceDestCheck::Fix {
            return None;
        }
        let Ec2Context { cloud, eni } = self.ec2_context.get()?;
        let read = cloud.interface_addresses(eni.as_ref()?, self.stamp());
        let interface = tokio::time::timeout(EC2_TIMEOUT, read).await.ok()?.ok()?;
        Some(interface.account).filter(|id| !id.is_empty())
    }

    /// Runs the EC2 checks and logs the failures. This reveals a wrong region, VPC or table at startup, rather than
    /// during the first failover (FAULTS 47).
    pub async fn tell_of_ec2(&self) {
        let Some(place) = self.ec2_context.get() else { return };
        let (_, findings) = self.judge_ec2(place, self.observe_ec2(place, &[])).await;
        for found in findings {
            if found.level == FindingLevel::Fail {
                tracing::error!(check = found.check, why = %found.why, fix = %found.mend, "{}", found.finding);
            }
        }
    }

    /// Judges the result of `observe_ec2` and the Elastic IPs, and updates the blockers. A failed read proves no repair,
    /// so it leaves the blockers as they are.
    async fn judge_ec2(
        &self,
        place: &Ec2Context,
        look: impl Future<Output = ec2::Ec2SetupObservation>,
    ) -> (ec2::Ec2SetupObservation, Vec<DoctorFinding>) {
        let config = self.config();
        let read_elastic_ips = async {
            if config.vip.elastic_ips.is_empty() {
                return None;
            }
            let eni = place.eni.as_ref()?;
            Some(elastic::read(&config, &*place.cloud, eni, self.stamp()).await)
        };
        let (seen, of_elastic_ips) = tokio::join!(look, read_elastic_ips);
        let mut findings = ec2::judge(&config, &seen);
        findings.extend(of_elastic_ips.iter().flat_map(|seen| elastic::judge(&config, seen)));
        let are_elastic_ips_read =
            of_elastic_ips.is_none_or(|seen| seen.elastic_ips.is_ok() && seen.default_route.is_ok());
        if matches!(seen.interface, Some(Ok(_))) && are_elastic_ips_read {
            self.set_blockers(BlockingCheckGroup::Ec2, &findings);
        }
        (seen, findings)
    }

    async fn observe_ec2(&self, place: &Ec2Context, members: &[proto::Member]) -> ec2::Ec2SetupObservation {
        let cloud = &place.cloud;
        let stamp = self.stamp();
        let (tables, unmanaged, seen) =
            tokio::join!(cloud.survey(stamp), cloud.unmanaged_tables(stamp), self.look_at_interfaces(place));
        ec2::Ec2SetupObservation {
            tables,
            unmanaged,
            members: members.iter().map(|m| m.eni.clone()).collect(),
            foreign: cloud.foreign_tables(),
            reached: cloud.reached(),
            clock_ahead: cloud.clock_ahead(),
            ..seen
        }
    }

    /// Like [`Self::observe_ec2`], but reads no route table.
    async fn look_at_interfaces(&self, place: &Ec2Context) -> ec2::Ec2SetupObservation {
        let stamp = self.stamp();
        let interface = async {
            let eni = place.eni.as_ref()?;
            let facts = place.cloud.eni_facts(eni, stamp).await;
            let instance = facts.as_ref().map_or_default(|facts| facts.instance.as_str());
            let all = if instance.is_empty() {
                Vec::new()
            } else {
                place.cloud.enis_of(instance, stamp).await.unwrap_or_default()
            };
            Some((facts, all))
        };
        let (interface, enis) = interface.await.unzip();
        let answers_by = host::outside(&self.root).into_iter().next().and_then(|name| {
            let mac = self.root.read(&format!("sys/class/net/{name}/address"))?.trim().to_ascii_lowercase();
            enis.unwrap_or_default().into_iter().find(|eni| eni.mac == mac).map(|eni| (name, eni))
        });
        ec2::Ec2SetupObservation {
            region: place.cloud.region().map(str::to_owned),
            eni: place.eni.clone(),
            tables: Ok(Vec::new()),
            members: Vec::new(),
            unmanaged: Ok(UnmanagedRouteTables::default()),
            foreign: place.cloud.foreign_tables(),
            interface,
            answers_by,
            reached: place.cloud.reached(),
            clock_ahead: place.cloud.clock_ahead(),
            time_service: host::time_service(&self.root),
        }
    }

    /// Makes DryRuns for up to `DRY_RUNS_MAX` resources: first the unchecked ones, then the denied ones, then those
    /// with the oldest result. `me` holds the earlier results, and is updated with the new ones.
    async fn dry_run(
        &self,
        place: &Ec2Context,
        status: &proto::Status,
        me: &mut proto::Member,
        resources: &[RouteResource],
    ) -> DoctorDryRunResults {
        let mut results = DoctorDryRunResults::default();
        let Some(eni) = &place.eni else { return results };
        if !self.may_dry_run(status) {
            return results;
        }
        let config = self.config();
        let mut order: Vec<_> = resources.to_vec();
        order.sort_by_key(|id| std::cmp::Reverse(dry_run_age_ms(me, id)));
        order.truncate(DRY_RUNS_MAX);
        let swaps: Vec<RouteSwap> =
            order.iter().flat_map(|resource| swaps(&config, me, eni, resource)).collect();
        let asked = swaps.into_iter().map(|swap| async move {
            let result = place.cloud.dry_run_swap(swap.clone(), self.stamp()).await;
            (swap, result)
        });
        let fix = async {
            let fixes = config.aws.source_dest_check == SourceDestCheck::Fix;
            if fixes { Some(place.cloud.dry_run_fix(eni, self.stamp()).await) } else { None }
        };
        let (asked, fix) = tokio::join!(join_all(asked), fix);
        results.fix = fix;
        for (swap, result) in asked {
            let table = swap.route.resource();
            if let (RouteSwapAction::Create, RouteResource::Table(table)) = (swap.action, &table) {
                results.created.push((table.clone(), result));
                continue;
            }
            if matches!(result, Err(CloudError::DryRunIgnored { .. })) {
                *self.last_dry_runs.lock() = Some(Time::MAX);
            }
            if let Some(right) = right(&table, &result) {
                me.rights.retain(|old| old.route_table != table.as_str());
                me.rights.push(right);
            }
            // Pass the result to the engine only if this member is in a cluster. Otherwise the event would stay queued
            // until the member joins, and would be stale by then.
            if status.state != ALONE {
                let _ = self.events.send(Event::DryRunEnded { swap, result }).await;
            }
        }
        results
    }

    /// Whether DryRuns may be made now. They are rate-limited, and suspended during and shortly after a move, because
    /// the move needs EC2's request budget.
    fn may_dry_run(&self, status: &proto::Status) -> bool {
        let claimed = status.last_move.as_ref().and_then(|m| m.at.parse::<jiff::Timestamp>().ok());
        let claimed = claimed.and_then(|at| u64::try_from(at.as_millisecond()).ok());
        if claimed.is_some_and(|at| clock::wall().0.saturating_sub(at) < millis(QUIET_PERIOD)) {
            return false;
        }
        if status.state() == ClusterState::Moving || !status.has_quorum() {
            return false;
        }
        let now = clock::now();
        let mut last = self.last_dry_runs.lock();
        // If `last` is `Time::MAX`, this condition is always true, so DryRuns stay disabled.
        if last.is_some_and(|at| now.since(at) < DRY_RUN_PAUSE) {
            return false;
        }
        *last = Some(now);
        true
    }

    async fn findings(&self, status: proto::Status) -> Vec<DoctorFinding> {
        let config = self.config();
        let name = config.member.as_str();
        let mut me = status.members.iter().find(|m| m.name == name).cloned().unwrap_or_default();
        let rules = self.loop_rules.borrow().clone();
        let witness = me.witness;
        let private_ips = private_ips(&me);
        let of_host = async {
            let network = network(&config).await;
            let mut all =
                of_the_host(self.root.clone(), network, Arc::clone(&config), witness, rules, private_ips)
                    .await;
            self.set_blockers(BlockingCheckGroup::Bind, &all);
            all.extend(self.metrics_problem.borrow().clone().map(own_ports::metrics));
            let why = "vipd would not move the clients before AWS stops this host";
            all.extend(
                self.unread_notices()
                    .map(|unread| DoctorFinding::from_problem(FindingLevel::Warn, "notices", &unread, why)),
            );
            all
        };
        let of_disk = disk::judge(&me);
        if me.witness {
            return of_host.await.into_iter().chain(of_disk).collect();
        }
        let mut health_findings: Vec<_> =
            health::checks(&config.health, &self.health.borrow()).into_iter().collect();
        health_findings.extend(of_disk);
        health_findings.extend(address(&status, &me));
        // Run the host checks and the EC2 checks concurrently, because either may be slow and the requesting member has
        // a timeout.
        let proposal = vipd_health::propose_backends(&config.health);
        let (mut all, proposal, (loaded, _), of_ec2) =
            tokio::join!(of_host, proposal, self.loaded(), self.of_ec2_in_time(&status, &mut me));
        all.extend(health_findings);
        all.extend(loaded.finding());
        all.extend(proposal.as_deref().map(health::undeclared_backends));
        all.extend(of_ec2);
        all
    }

    async fn of_ec2_in_time(&self, status: &proto::Status, me: &mut proto::Member) -> Vec<DoctorFinding> {
        let Some(place) = self.ec2_context.get() else { return vec![cluster::nowhere(&self.waits.borrow())] };
        let mut all = Vec::new();
        let asked = self.of_ec2(place, status, me, &mut all);
        if tokio::time::timeout(EC2_TIMEOUT, asked).await.is_err() {
            all.push(ec2::silent(EC2_TIMEOUT));
        }
        all
    }

    /// Runs the EC2 checks. Findings are appended to `all` as they become available, so that they survive a timeout.
    async fn of_ec2(
        &self,
        place: &Ec2Context,
        status: &proto::Status,
        me: &mut proto::Member,
        all: &mut Vec<DoctorFinding>,
    ) {
        self.read_interface.notify_one();
        let (seen, findings) = self.judge_ec2(place, self.observe_ec2(place, &status.members)).await;
        all.extend(findings);
        if let Ok(tables) = &seen.tables {
            let tables: Vec<_> = tables.iter().map(|t| RouteResource::Table(t.id.clone())).collect();
            let elastic_ips: Vec<_> =
                self.config().vip.elastic_ips.iter().cloned().map(RouteResource::ElasticIp).collect();
            let results = self.dry_run(place, status, me, &[&tables[..], &elastic_ips].concat()).await;
            all.extend(ec2::permissions(&tables, &me.rights, &results.created));
            all.extend(ec2::permissions(&elastic_ips, &me.rights, &[]));
            all.extend(results.fix.and_then(|result| ec2::may_fix(&seen, &result)));
        }
    }

    /// The status of a member that belongs to no cluster yet.
    fn alone(&self) -> proto::Status {
        let config = self.config();
        let (health, health_reason) = {
            let health = self.health.borrow();
            let (word, reason) = report::health(&health.health);
            (word.into(), reason.to_owned())
        };
        let name = config.member.to_string();
        let witness = config.is_witness();
        let me =
            proto::Member { name: name.clone(), witness, health, health_reason, ..proto::Member::default() };
        proto::Status {
            cluster: config.cluster.to_string(),
            state: ALONE.to_owned(),
            seen_by: name,
            members: vec![me],
            ..proto::Status::default()
        }
    }
}

/// Returns the age of the last DryRun for `id`. A resource without a result counts as the oldest, and a denied one as
/// the next oldest.
fn dry_run_age_ms(me: &proto::Member, id: &RouteResource) -> u64 {
    let right = me.rights.iter().find(|r| r.route_table == id.as_str());
    right.map_or(u64::MAX, |r| if r.allowed { r.age_ms } else { u64::MAX - 1 })
}

/// Lists this host's interfaces and listening sockets, excluding vipd's own sockets.
async fn network(config: &Config) -> io::Result<HostNetworkSnapshot> {
    let own = own_ports::addresses(config);
    let mut network = survey::network().await?;
    network.listeners.retain(|listener| !own.contains(&listener.address));
    Ok(network)
}

/// Returns the private addresses that the Elastic IPs map to on `member`. HAProxy must listen on these, just as it must
/// on a VIP.
fn private_ips(member: &proto::Member) -> Vec<Vip> {
    member.private_ips.iter().filter_map(|ip| format!("{ip}/32").parse().ok()).collect()
}

/// The EC2 calls that would point `resource` at the member `me`.
fn swaps(config: &Config, me: &proto::Member, eni: &EniId, resource: &RouteResource) -> Vec<RouteSwap> {
    let swap = |route, action| RouteSwap { route, eni: eni.clone(), action };
    match resource {
        RouteResource::Table(table) => {
            let actions = [
                Some(RouteSwapAction::Replace),
                config.aws.create_missing.then_some(RouteSwapAction::Create),
            ];
            let route =
                config.vip.addresses.first().map(|vip| RouteKey::Overlay { table: table.clone(), vip: *vip });
            actions.into_iter().filter_map(|action| Some(swap(route.clone()?, action?))).collect()
        }
        RouteResource::ElasticIp(allocation) => {
            let own = config.vip.elastic_ips.iter().zip(&me.private_ips).filter(|(id, _)| *id == allocation);
            let route = || RouteKey::Elastic { allocation: allocation.clone() };
            own.filter_map(|(_, ip)| Some(swap(route(), RouteSwapAction::Associate(ip.parse().ok()?))))
                .collect()
        }
    }
}

/// Converts the result of a DryRun into a permission record. Returns `None` for errors unrelated to permissions.
fn right(table: &RouteResource, result: &Result<(), CloudError>) -> Option<proto::Right> {
    let denied = match result {
        Ok(()) => None,
        Err(error @ CloudError::Unauthorized { .. }) => Some(error.explain()),
        Err(_) => return None,
    };
    Some(proto::Right::new(table, denied.as_ref(), 0))
}

impl MemberDoctor for Doctor {
    fn iam_policies(&self, status: proto::Status) -> BoxFuture<'_, proto::IamPolicies> {
        Box::pin(async move {
            let all = self.policies(status).await;
            let text = |policy| serde_json::to_string_pretty(policy).unwrap_or_default();
            proto::IamPolicies { instance: text(&all.instance), routes: all.routes.as_ref().map(text) }
        })
    }

    fn examine(&self, status: proto::Status) -> BoxFuture<'_, Vec<proto::Finding>> {
        Box::pin(async move {
            let config = self.config();
            let name = config.member.as_str();
            self.findings(status).await.into_iter().map(|finding| finding.of(name)).collect()
        })
    }

    fn waits(&self) -> String {
        self.waits.borrow().clone()
    }

    fn examine_alone(&self) -> BoxFuture<'_, proto::Diagnosis> {
        Box::pin(async move {
            let status = self.alone();
            let cluster = status.cluster.clone();
            let mine = self.examine(status).await;
            let failing = health::failing(&self.health.borrow())
                .map(|finding| finding.of(self.config().member.as_str()));
            let findings =
                std::iter::once(cluster::none(&self.waits()).of("")).chain(mine).chain(failing).collect();
            proto::Diagnosis { cluster, findings, set_up_by_init: self.config().is_set_up_by_init }
        })
    }

    fn haproxy_files(&self) -> BoxFuture<'_, Result<proto::HaproxyFiles, HaproxyFilesError>> {
        Box::pin(self.vouch_for_files())
    }

    fn service_ports(&self) -> BoxFuture<'_, proto::ServicePorts> {
        Box::pin(async move {
            let root = self.root.clone();
            let config = self.config();
            // Ignore an error here, because this member's examination already reports it.
            let network = network(&config).await.unwrap_or_default();
            let list = move || service_ports::describe(&root, &network, &config);
            tokio::task::spawn_blocking(list).await.unwrap_or_default()
        })
    }

    fn diagnose(
        &self,
        status: &proto::Status,
        examined: BTreeMap<String, proto::Findings>,
    ) -> proto::Diagnosis {
        let mut findings = cluster::judge(status, &examined.keys().cloned().collect());
        for (name, own) in &examined {
            findings.extend(own.findings.iter().cloned());
            let Some(member) = status.members.iter().find(|m| m.name == *name) else { continue };
            let of_ports = service_ports::judge(member, status, &examined);
            findings.extend(of_ports.into_iter().map(|finding| finding.of(name)));
        }
        health::ask_for_backends_once(&mut findings, status.owner.as_deref());
        health::drop_praise_of_troubled(&mut findings);
        proto::Diagnosis { cluster: status.cluster.clone(), findings, set_up_by_init: status.set_up_by_init }
    }

    fn local_warnings(&self) -> Vec<proto::Problem> {
        let me = &self.config().member;
        let no_metrics = self.metrics_problem.borrow().as_deref().map(|why| {
            proto::Problem::new(ProblemKind::NoMetrics, format!("{me} serves no metrics"))
                .because(why)
                .of_members([me])
        });
        no_metrics.into_iter().chain(self.unread_notices()).collect()
    }
}
