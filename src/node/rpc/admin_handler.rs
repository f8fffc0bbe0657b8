//! Handles operators' requests by passing them to the local driver or delegating them to the leader.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};

use super::delegated;
use super::recent::ResponseCache;
use crate::metrics::Gauge;
use vipd_api::backups;
use vipd_api::proto;
use vipd_api::routes;
use vipd_api::words::AdminFailureKind;
use vipd_api::words::REASSIGNMENT;
use vipd_config::reachable_address;
use vipd_engine::decide::{
    ControlResponse, MembershipRequest, MoveInitiator, OperatorOrder, PausedMovePolicy, RequestRefusal,
    RequestedAction, TransferMode,
};
use vipd_engine::ledger::SwitchoverReason;
use vipd_model::{Epoch, MemberDescription, Name, USUAL_PRIORITY, cut, truncate};
use vipd_raft::{self as raft, Consensus, DelegationError, OperatorIdentity};
use vipd_runtime as runtime;
use vipd_runtime::log_limit::RequestLogLimiter;
use vipd_transport::tls::{CallerPrincipal, TlsCredentials};

/// Requests to the driver.
pub enum DriverQuery {
    Status(oneshot::Sender<proto::Status>),
    Gauges(oneshot::Sender<Vec<Gauge>>),
    History(usize, oneshot::Sender<proto::History>),
    /// Merges another member's timeline into ours, and returns the result.
    Timeline(proto::Timeline, oneshot::Sender<proto::Timeline>),
    Request {
        operator: String,
        action: RequestedAction,
        pause_policy: PausedMovePolicy,
        is_forced: bool,
        wait: Duration,
        reply: oneshot::Sender<Result<ControlResponse, RequestRefusal>>,
    },
}

/// An operator's request that failed.
#[derive(Clone, PartialEq, Debug)]
pub struct AdminFailure(pub proto::Failure);

impl AdminFailure {
    fn new(kind: AdminFailureKind, cause: impl Into<String>, next: impl Into<String>) -> Self {
        Self(proto::Failure { kind: kind.into(), cause: cause.into(), next: next.into() })
    }

    /// The failure returned while this member is not in a running cluster yet. `waits` describes what it is waiting for.
    fn starting(waits: Option<String>) -> Self {
        let Some(waits) = waits.filter(|waits| !waits.is_empty()) else {
            let cause = "vipd is still starting, so this member belongs to no running cluster yet";
            return Self::new(AdminFailureKind::NoQuorum, cause, "try again in a few seconds");
        };
        Self::new(
            AdminFailureKind::NoQuorum,
            format!("this member belongs to no running cluster yet: {waits}"),
            "run vipctl doctor on this host, which examines this member and says what to do",
        )
    }

    fn unsupported(what: &str) -> Self {
        let next = "compare vipctl --version with the version that vipctl status shows";
        Self::new(AdminFailureKind::Usage, format!("this vipd does not know that {what}"), next)
    }

    fn stopping() -> Self {
        Self::new(AdminFailureKind::Failed, "this member is stopping", "ask another member")
    }

    /// The failure returned if the leader did not respond to a delegated change, so that the outcome is unknown.
    fn unknown_outcome(leader: &str) -> Self {
        Self::new(
            AdminFailureKind::Failed,
            format!("{leader}, the owner, did not answer in time, so the outcome is unknown"),
            "see vipctl history -n 1 and vipctl status before you ask again",
        )
    }

    fn no_leader() -> Self {
        Self::new(
            AdminFailureKind::NoQuorum,
            "no owner answers",
            "see which members run (vipctl status) and whether they reach each other; a majority is needed",
        )
    }
}

impl From<&RequestRefusal> for AdminFailure {
    fn from(refusal: &RequestRefusal) -> Self {
        let kind = match refusal {
            RequestRefusal::NoQuorum => AdminFailureKind::NoQuorum,
            other if other.is_precondition() => AdminFailureKind::Refused,
            _ => AdminFailureKind::Failed,
        };
        Self::new(kind, refusal.to_string(), refusal.remedy())
    }
}

impl From<AdminFailure> for tonic::Status {
    fn from(failure: AdminFailure) -> Self {
        let code = match failure.0.kind() {
            AdminFailureKind::Usage => tonic::Code::InvalidArgument,
            AdminFailureKind::Refused => tonic::Code::FailedPrecondition,
            AdminFailureKind::NoQuorum => tonic::Code::Aborted,
            AdminFailureKind::Failed => tonic::Code::Internal,
        };
        tonic::Status::with_details(code, failure.0.cause.clone(), failure.0.encode_to_vec().into())
    }
}

/// How long to wait for the leader's view of the cluster, before this member answers with its own view.
const LEADER_TIMEOUT: Duration = Duration::from_millis(1000);

/// How long to wait for the next leader, if the last one may be handing over.
const HANDOVER_WAIT: Duration = Duration::from_millis(250);

/// The timeout for a member's self-examination. It allows for three rounds of EC2 calls at one second each, plus the
/// checks of local files.
const EXAMINATION_TIMEOUT: Duration = Duration::from_millis(3500);

/// How long a request waits for a switchover if it does not set `wait_ms`.
const DEFAULT_REQUEST_WAIT: Duration = Duration::from_secs(10);
/// The upper limit for a request's `wait_ms`. vipctl enforces the same limit.
const REQUEST_WAIT_MAX: Duration = Duration::from_hours(1);

/// The length of the longest login that is shown in full. The user id has to stay visible beside it.
const LOGIN_MAX: usize = 64;

fn request_wait(wait_ms: u64) -> Duration {
    match wait_ms {
        0 => DEFAULT_REQUEST_WAIT,
        ms => Duration::from_millis(ms).min(REQUEST_WAIT_MAX),
    }
}

fn parse_member_name(text: &str) -> Result<Name, AdminFailure> {
    text.parse().map_err(|e| {
        AdminFailure::new(
            AdminFailureKind::Refused,
            format!("no member is named that: {e}"),
            "vipctl status lists the members",
        )
    })
}

fn parse_order(request: &proto::OrderRequest) -> Result<RequestedAction, AdminFailure> {
    use proto::order_request::Order;
    match request.order() {
        Order::Drain => Ok(RequestedAction::Order(OperatorOrder::Drain(parse_member_name(&request.member)?))),
        Order::Undrain => {
            Ok(RequestedAction::Order(OperatorOrder::Undrain(parse_member_name(&request.member)?)))
        }
        Order::Pause => Ok(RequestedAction::Order(OperatorOrder::Pause)),
        Order::Resume => Ok(RequestedAction::Order(OperatorOrder::Resume)),
        Order::Rebalance => Ok(RequestedAction::Rebalance),
        Order::Unspecified => Err(AdminFailure::unsupported("order")),
    }
}

/// Why a member cannot tell whether HAProxy runs its files, and how to change that.
pub struct HaproxyFilesError {
    pub why: String,
    pub remedy: String,
}

impl HaproxyFilesError {
    pub fn new(why: &str, remedy: &str) -> Self {
        Self { why: why.to_owned(), remedy: remedy.to_owned() }
    }
}

/// Runs diagnostic checks on this member and its environment. Implemented by the `doctor` module.
pub trait MemberDoctor: Send + Sync + 'static {
    /// The smallest AWS policies that this member's configuration needs. `status` is this member's own view.
    fn iam_policies(&self, status: proto::Status) -> BoxFuture<'_, proto::IamPolicies>;

    /// Checks for problems that would break a failover to this member. `status` is this member's own view.
    fn examine(&self, status: proto::Status) -> BoxFuture<'_, Vec<proto::Finding>>;

    /// Describes what this member is waiting for, if it is not in a cluster yet.
    fn waits(&self) -> String;

    /// Examines this member when it is not in a cluster. The diagnosis includes what the member is waiting for.
    fn examine_alone(&self) -> BoxFuture<'_, proto::Diagnosis>;

    /// Tells whether HAProxy is newer than its files.
    fn haproxy_files(&self) -> BoxFuture<'_, Result<proto::HaproxyFiles, HaproxyFilesError>>;

    /// Lists the ports on which this member would answer clients.
    fn service_ports(&self) -> BoxFuture<'_, proto::ServicePorts>;

    /// Builds the diagnosis from the status of the whole cluster and from the members' examinations, which are keyed by
    /// name.
    fn diagnose(
        &self,
        status: &proto::Status,
        examined: BTreeMap<String, proto::Findings>,
    ) -> proto::Diagnosis;

    /// Returns the warnings for `status` that only this member knows about.
    fn local_warnings(&self) -> Vec<proto::Problem>;
}

/// Validates the new member in a request. `next` is the correct usage of the command, which is included in any error.
fn parse_new_member(
    newcomer: Option<&proto::Newcomer>,
    next: &str,
) -> Result<MemberDescription, AdminFailure> {
    let usage = |cause: String| AdminFailure::new(AdminFailureKind::Usage, cause, next);
    let n = newcomer.ok_or_else(|| usage("no new member is named".to_owned()))?;
    Ok(MemberDescription {
        name: n.name.parse().map_err(|e: vipd_model::ParseError| usage(e.to_string()))?,
        peer: parse_member_address("peer", &n.peer, next)?,
        admin: n.admin.as_deref().map(|text| parse_member_address("admin", text, next)).transpose()?,
        zone: None,
        priority: n.priority.unwrap_or(USUAL_PRIORITY),
        witness: n.witness,
    })
}

fn parse_member_address(key: &str, text: &str, next: &str) -> Result<String, AdminFailure> {
    reachable_address(text).ok_or_else(|| {
        let cause = format!("{key} \"{}\" is not a HOST:PORT that others can reach", truncate(text));
        AdminFailure::new(AdminFailureKind::Usage, cause, next)
    })
}

/// Parses the membership change in `request`. Returns `None` if the request only lists the members.
fn parse_member_change(request: &proto::MembersRequest) -> Result<Option<MembershipRequest>, AdminFailure> {
    use proto::members_request::Change;
    Ok(Some(match request.change() {
        Change::List => return Ok(None),
        Change::Add => {
            let next = "vipctl member add NAME --peer HOST:PORT";
            MembershipRequest::Add(parse_new_member(request.newcomer.as_ref(), next)?)
        }
        Change::Promote => MembershipRequest::Promote(parse_member_name(&request.member)?),
        Change::Remove => MembershipRequest::Remove(parse_member_name(&request.member)?),
        Change::Replace => {
            let next = "vipctl member replace OLD NEW --peer HOST:PORT";
            let old = parse_member_name(&request.member)?;
            let new = parse_new_member(request.newcomer.as_ref(), next)?;
            MembershipRequest::Replace { old, new }
        }
        Change::Unspecified => return Err(AdminFailure::unsupported("change of the members")),
    }))
}

/// Returns the latest result of each permission check by member `name`, and the tables that it has not checked yet.
fn permission_checks(status: proto::Status, name: &Name) -> (Vec<proto::Right>, Vec<String>) {
    let member = status.members.into_iter().find(|m| m.name == name.as_str()).unwrap_or_default();
    let asked = |table: &String| member.rights.iter().any(|right| right.route_table == *table);
    // Take the first overlay address and all Elastic IPs. The other overlay addresses use the same tables as the first.
    let vips = status.vips.into_iter().enumerate().filter(|(at, vip)| *at == 0 || vip.allocation.is_some());
    let not_asked =
        vips.flat_map(|(_, vip)| vip.routes).map(|r| r.route_table).filter(|table| !asked(table)).collect();
    (member.rights, not_asked)
}

/// Returns a warning if a planned move to the member `to` would reset the open connections.
fn reset_warning(status: &proto::Status, to: &str) -> Option<String> {
    let member = status.members.iter().find(|m| m.name == to)?;
    let why = member.resets_connections.as_deref().filter(|why| !why.is_empty())?;
    Some(format!("the open connections are reset: {why}"))
}

/// Passes requests to the driver or to the leader. Cheap to clone.
#[derive(Clone)]
pub struct AdminHandler {
    queries: mpsc::Sender<DriverQuery>,
    consensus: tokio::sync::watch::Receiver<Option<Consensus>>,
    examiner: Arc<OnceLock<Arc<dyn MemberDoctor>>>,
    /// What vipd's start waits for, such as a port. There is no `examiner` meanwhile.
    start_wait: tokio::sync::watch::Sender<Option<String>>,
    /// The source of the revocation lists that other members ask for. `None` without TLS.
    credentials: Option<Arc<TlsCredentials>>,
    /// The caller's identity, which is sent along with requests to other members.
    caller: Arc<OperatorIdentity>,
    /// Rate-limits the log messages about requests delegated by other members.
    refusal_log: Arc<RequestLogLimiter>,
    recent_status: Arc<ResponseCache<Result<proto::Status, AdminFailure>>>,
}

impl AdminHandler {
    pub fn new(
        queries: mpsc::Sender<DriverQuery>,
        consensus: tokio::sync::watch::Receiver<Option<Consensus>>,
    ) -> Self {
        Self {
            queries,
            consensus,
            examiner: Arc::default(),
            start_wait: tokio::sync::watch::Sender::default(),
            credentials: None,
            caller: Arc::default(),
            refusal_log: Arc::default(),
            recent_status: Arc::default(),
        }
    }

    pub fn with_credentials(self, credentials: Option<Arc<TlsCredentials>>) -> Self {
        Self { credentials, ..self }
    }

    /// Returns a copy of this handler that acts on behalf of `principal`. Delegated requests carry that identity. `login` is what the caller
    /// says about itself. It is used only on the local socket, where sudo gives every operator the same user id.
    pub fn on_behalf_of(&self, principal: Option<&CallerPrincipal>, login: Option<&str>) -> Self {
        let mut who = principal.map_or_default(OperatorIdentity::from);
        if let (Some(CallerPrincipal::Local { uid, .. }), Some(login)) = (principal, login) {
            who.name = format!("{} (uid {uid})", cut(login, LOGIN_MAX));
        }
        Self { caller: Arc::new(who), ..self.clone() }
    }

    /// Sets the `MemberDoctor` for this member. Only the first call has an effect.
    pub fn set_examiner(&self, examiner: Arc<dyn MemberDoctor>) {
        let _ = self.examiner.set(examiner);
    }

    fn examiner(&self) -> Result<&dyn MemberDoctor, AdminFailure> {
        self.examiner.get().map(AsRef::as_ref).ok_or_else(|| self.starting_failure())
    }

    pub fn set_start_wait(&self, why: Option<String>) {
        self.start_wait.send_replace(why);
    }

    fn starting_failure(&self) -> AdminFailure {
        if let Some(why) = self.start_wait.borrow().as_ref() {
            let next = "if that lasts, correct vipd.toml and run systemctl restart vipd";
            return AdminFailure::new(
                AdminFailureKind::NoQuorum,
                format!("vipd is starting, and {why}"),
                next,
            );
        }
        AdminFailure::starting(self.examiner.get().map(|examiner| examiner.waits()))
    }

    /// Asks every member to examine itself, and then checks the cluster as a whole. Without a cluster, this member examines
    /// only itself.
    pub async fn diagnose(&self) -> Result<proto::Diagnosis, AdminFailure> {
        let consensus = self.consensus.borrow().clone();
        let Some(consensus) = consensus else { return Ok(self.examiner()?.examine_alone().await) };
        let verb = raft::DelegatedCommand::Examine(proto::ExamineRequest {});
        let (mine, answers) = tokio::join!(self.examine(), self.ask_others(&consensus, verb));
        let status = self.status(false).await?;
        let others = answers.into_iter().filter_map(|answer| match answer {
            raft::DelegatedResponse::Findings(findings) => Some(findings),
            _ => None,
        });
        let examined = others.chain([mine?]).map(|findings| (findings.member.clone(), findings)).collect();
        Ok(self.examiner()?.diagnose(&status, examined))
    }

    /// Sends `verb` to all other members at once, and returns the answers that arrive in time.
    async fn ask_others(
        &self,
        consensus: &Consensus,
        verb: raft::DelegatedCommand,
    ) -> Vec<raft::DelegatedResponse> {
        let others = consensus.other_member_names();
        let calls = others
            .iter()
            .map(|name| consensus.send_to_member(name, verb.clone(), &self.caller, EXAMINATION_TIMEOUT));
        join_all(calls).await.into_iter().flatten().collect()
    }

    async fn examine(&self) -> Result<proto::Findings, AdminFailure> {
        let status = self.query_driver(DriverQuery::Status).await?;
        let examiner = self.examiner()?;
        let (findings, service_ports) =
            tokio::join!(examiner.examine(status.clone()), examiner.service_ports());
        let service_ports = Some(service_ports);
        Ok(proto::Findings { member: status.seen_by, findings, service_ports })
    }

    pub async fn haproxy_files(&self) -> Result<proto::HaproxyFiles, AdminFailure> {
        self.examiner()?.haproxy_files().await.map_err(|HaproxyFilesError { why, remedy }| {
            let cause = format!("vipd cannot tell whether HAProxy runs its files: {why}");
            let next =
                format!("{remedy}. Until then, wait ten seconds after a reload, and leave out --reloaded");
            AdminFailure::new(AdminFailureKind::Usage, cause, next)
        })
    }

    pub async fn iam_policies(&self) -> Result<proto::IamPolicies, AdminFailure> {
        let status = self.query_driver(DriverQuery::Status).await?;
        Ok(self.examiner()?.iam_policies(status).await)
    }

    async fn query_driver<T>(
        &self,
        query: impl FnOnce(oneshot::Sender<T>) -> DriverQuery,
    ) -> Result<T, AdminFailure> {
        if self.consensus.borrow().is_none() {
            return Err(self.starting_failure());
        }
        let (tx, rx) = oneshot::channel();
        self.queries.send(query(tx)).await.map_err(|_| AdminFailure::stopping())?;
        rx.await.map_err(|_| AdminFailure::stopping())
    }

    /// Reads this member's gauges. Returns those of a member without a cluster while it starts or stops.
    pub async fn gauges(&self) -> Vec<Gauge> {
        self.query_driver(DriverQuery::Gauges)
            .await
            .unwrap_or_else(|_| crate::driver::gauges::at_start().collect())
    }

    /// Sends a request to this member's engine. With `force`, the VIP may move even if the cluster is paused, and
    /// even to a member that would serve the clients worse.
    async fn request_from_engine(
        &self,
        action: RequestedAction,
        force: bool,
        wait_ms: u64,
    ) -> Result<ControlResponse, LocalAdminRequestError> {
        let pause_policy = if force { PausedMovePolicy::Move } else { PausedMovePolicy::Refuse };
        let wait = request_wait(wait_ms);
        let operator = self.caller.name.clone();
        let answer = self
            .query_driver(|reply| DriverQuery::Request {
                operator,
                action,
                pause_policy,
                is_forced: force,
                wait,
                reply,
            })
            .await?;
        match answer {
            Ok(answer) => Ok(answer),
            Err(RequestRefusal::NotLeader) => Err(LocalAdminRequestError::NotLeader),
            Err(refusal) => Err(LocalAdminRequestError::Failed(AdminFailure::from(&refusal))),
        }
    }

    /// Delegates a request to the leader, and returns its answer.
    async fn delegate(
        &self,
        verb: raft::DelegatedCommand,
        deadline: Duration,
    ) -> Result<raft::DelegatedResponse, AdminFailure> {
        let consensus = self.consensus.borrow().clone().ok_or_else(|| self.starting_failure())?;
        match consensus.delegate(verb, &self.caller, deadline).await {
            Ok(raft::DelegatedResponse::Failure(failure)) => Err(AdminFailure(failure)),
            Ok(answer) => Ok(answer),
            Err(DelegationError::NotSent) => Err(AdminFailure::no_leader()),
            Err(DelegationError::OutcomeUnknown(leader)) => Err(AdminFailure::unknown_outcome(&leader)),
        }
    }

    /// Returns the leader's view of the cluster. Returns this member's own view instead if `local` is true, or if the
    /// leader does not respond.
    pub async fn status(&self, local: bool) -> Result<proto::Status, AdminFailure> {
        let mut status = self.leader_or_local_status(local).await?;
        for warning in self.examiner.get().map_or_default(|examiner| examiner.local_warnings()) {
            status.add_problem(warning);
        }
        Ok(status)
    }

    /// Like [`Self::status`], but it may be a moment old.
    pub async fn shared_status(&self) -> Result<proto::Status, AdminFailure> {
        self.recent_status.get_or_refresh(self.status(false)).await
    }

    async fn leader_or_local_status(&self, local: bool) -> Result<proto::Status, AdminFailure> {
        if !local {
            let verb = raft::DelegatedCommand::Status(proto::StatusRequest { local: true, shared: false });
            if let Ok(raft::DelegatedResponse::Status(status)) = self.delegate(verb, LEADER_TIMEOUT).await {
                return Ok(status);
            }
        }
        self.query_driver(DriverQuery::Status).await
    }

    pub async fn history(&self, limit: u32) -> Result<proto::History, AdminFailure> {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        self.query_driver(|tx| DriverQuery::History(limit, tx)).await
    }

    /// Performs a switchover. If this member is not the leader, delegates the request to the leader.
    pub async fn transfer(
        &self,
        request: proto::TransferLeaderRequest,
    ) -> Result<proto::TransferLeaderResponse, AdminFailure> {
        match self.transfer_locally(&request).await {
            Err(LocalAdminRequestError::NotLeader) => {}
            result => return result.map_err(AdminFailure::from),
        }
        let deadline = request_wait(request.wait_ms) + LEADER_TIMEOUT;
        match self.delegate(raft::DelegatedCommand::Transfer(request), deadline).await? {
            raft::DelegatedResponse::Transfer(response) => Ok(response),
            _ => Err(AdminFailure::no_leader()),
        }
    }

    /// Applies an operator's order, such as a drain or a pause. The order is durable once the leader has written it to
    /// the log. The leadership may move while a drain waits for the routes. Repeating an order does no harm, so the next
    /// leader is then asked.
    pub async fn order(&self, request: proto::OrderRequest) -> Result<proto::StandingOrders, AdminFailure> {
        match self.order_at_leader(request.clone()).await {
            Err(failure) if failure == AdminFailure::no_leader() => {
                runtime::sleep(HANDOVER_WAIT).await;
                self.order_at_leader(request).await
            }
            result => result,
        }
    }

    async fn order_at_leader(
        &self,
        request: proto::OrderRequest,
    ) -> Result<proto::StandingOrders, AdminFailure> {
        match self.order_locally(&request).await {
            Err(LocalAdminRequestError::NotLeader) => {}
            result => return result.map_err(AdminFailure::from),
        }
        let deadline = request_wait(request.wait_ms) + LEADER_TIMEOUT;
        match self.delegate(raft::DelegatedCommand::Order(request), deadline).await? {
            raft::DelegatedResponse::Orders(response) => Ok(response),
            _ => Err(AdminFailure::no_leader()),
        }
    }

    /// Applies the requested membership change, if any, and returns the list of members.
    pub async fn members(&self, request: proto::MembersRequest) -> Result<proto::Members, AdminFailure> {
        self.members_for(request, AdminRequestOrigin::Operator).await
    }

    async fn members_for(
        &self,
        request: proto::MembersRequest,
        asked: AdminRequestOrigin,
    ) -> Result<proto::Members, AdminFailure> {
        let moved = match (self.members_locally(&request).await, asked) {
            (Ok(MembersRequestOutcome::Done(members)), _) => return Ok(members),
            // This member is the one being removed, and was the owner. It has now handed over the VIP, so delegate the
            // removal itself to the new leader.
            (Ok(MembersRequestOutcome::HandedOver(moved)), _) => moved,
            (Err(LocalAdminRequestError::NotLeader), AdminRequestOrigin::Operator) => None,
            (Err(undone), _) => return Err(undone.into()),
        };
        let deadline = request_wait(request.wait_ms) + LEADER_TIMEOUT;
        match self.delegate(raft::DelegatedCommand::Members(request), deadline).await? {
            raft::DelegatedResponse::Members(members) => {
                Ok(proto::Members { last_move: moved.or(members.last_move.clone()), ..members })
            }
            _ => Err(AdminFailure::no_leader()),
        }
    }

    async fn members_locally(
        &self,
        request: &proto::MembersRequest,
    ) -> Result<MembersRequestOutcome, LocalAdminRequestError> {
        if let Some(change) = parse_member_change(request)? {
            match self
                .request_from_engine(RequestedAction::Members(change), request.force, request.wait_ms)
                .await?
            {
                ControlResponse::Moved(epoch) => {
                    return Ok(MembersRequestOutcome::HandedOver(self.find_move(epoch).await?));
                }
                ControlResponse::Applied | ControlResponse::TransferPreview { .. } => {}
            }
        }
        let status = self.status(request.change() != proto::members_request::Change::List).await?;
        Ok(MembersRequestOutcome::Done(proto::Members {
            members: status.members,
            changing: status.changing,
            warnings: status.warnings,
            last_move: None,
        }))
    }

    async fn order_locally(
        &self,
        request: &proto::OrderRequest,
    ) -> Result<proto::StandingOrders, LocalAdminRequestError> {
        let what = parse_order(request)?;
        // Read the status before the move. Only the owner knows whether a move resets connections, and afterwards this
        // member is no longer the owner.
        let before = self.query_driver(DriverQuery::Status).await?;
        let last_move = match self.request_from_engine(what, request.force, request.wait_ms).await? {
            ControlResponse::Moved(epoch) => self.find_move(epoch).await?,
            ControlResponse::Applied | ControlResponse::TransferPreview { .. } => None,
        };
        let status = self.query_driver(DriverQuery::Status).await?;
        let is_drain = request.order() == proto::order_request::Order::Drain;
        let elastic = if is_drain { routes::elastic_ips_move(&before, &request.member) } else { None };
        let resets = last_move.iter().filter_map(|made| reset_warning(&before, &made.to));
        let warnings = resets.chain(elastic).chain(backups::on_moves(&before, &status)).collect();
        Ok(proto::StandingOrders {
            drained: status.members.into_iter().filter(|m| m.drained).map(|m| m.name).collect(),
            paused: status.paused,
            paused_since: status.paused_since,
            warnings,
            last_move,
        })
    }

    async fn find_move(&self, epoch: Epoch) -> Result<Option<proto::Move>, AdminFailure> {
        Ok(self.history(0).await?.moves.into_iter().find(|m| m.epoch == epoch.0 && m.kind != REASSIGNMENT))
    }

    async fn transfer_locally(
        &self,
        request: &proto::TransferLeaderRequest,
    ) -> Result<proto::TransferLeaderResponse, LocalAdminRequestError> {
        let what = RequestedAction::Transfer {
            to: request.to.as_deref().map(parse_member_name).transpose()?,
            reason: SwitchoverReason::by_operator(),
            mode: if request.dry_run { TransferMode::DryRun } else { TransferMode::Execute },
            initiator: MoveInitiator::Operator,
        };
        let before = self.query_driver(DriverQuery::Status).await?;
        match self.request_from_engine(what, request.force, request.wait_ms).await? {
            ControlResponse::Moved(epoch) => {
                let last_move = self.find_move(epoch).await?;
                let warnings = backups::on_moves(&before, &self.query_driver(DriverQuery::Status).await?);
                Ok(proto::TransferLeaderResponse { last_move, warnings, ..Default::default() })
            }
            // The engine never returns `Applied` for a transfer request.
            ControlResponse::Applied => Ok(proto::TransferLeaderResponse::default()),
            ControlResponse::TransferPreview { from, to } => {
                let would = proto::Move {
                    kind: "switchover".to_owned(),
                    from: from.map(|n| n.to_string()),
                    to: to.to_string(),
                    reason: SwitchoverReason::by_operator().text,
                    ..proto::Move::default()
                };
                let status = before;
                // With zonal routing, changing the owner moves no client, so do not warn about that.
                let owner = if routes::is_zonal(&status) { None } else { status.owner.as_deref() };
                let elastic = owner.and_then(|owner| routes::elastic_ips_move(&status, owner));
                let backups = owner.and_then(|owner| backups::on_move(&status, owner, to.as_str()));
                let warnings =
                    reset_warning(&status, to.as_str()).into_iter().chain(elastic).chain(backups).collect();
                let (rights, not_asked) = permission_checks(status, &to);
                let last_move = Some(would);
                Ok(proto::TransferLeaderResponse { last_move, dry_run: true, rights, not_asked, warnings })
            }
        }
    }

    /// Answers a request that another member delegated. If this member is not the leader, the request fails and is not
    /// delegated again.
    pub async fn answer_delegated(&self, delegated: raft::DelegatedRequest) -> raft::DelegatedResponse {
        if let Err(denied) = delegated::authorize(&delegated, &self.refusal_log) {
            return raft::DelegatedResponse::Failure(proto::Failure::from(&denied));
        }
        // Keep the original caller's identity, in case this member has to delegate the rest of the request to a new
        // leader.
        let handler = Self { caller: Arc::new(delegated.operator), ..self.clone() };
        handler
            .carry_out(delegated.command)
            .await
            .unwrap_or_else(|failure| raft::DelegatedResponse::Failure(failure.0))
    }

    async fn carry_out(&self, verb: raft::DelegatedCommand) -> Result<raft::DelegatedResponse, AdminFailure> {
        use raft::{DelegatedCommand, DelegatedResponse};
        Ok(match verb {
            DelegatedCommand::Status(_) => DelegatedResponse::Status(self.status(true).await?),
            DelegatedCommand::Examine(_) => DelegatedResponse::Findings(self.examine().await?),
            DelegatedCommand::FindConnection(wanted) => {
                DelegatedResponse::ConnectionHolder(self.find_own_connection(&wanted).await?)
            }
            DelegatedCommand::RevocationList(request) => {
                let lists = self.credentials.as_ref().map(|credentials| credentials.answer(&request));
                DelegatedResponse::RevocationList(lists.unwrap_or_default())
            }
            DelegatedCommand::Timeline(theirs) => DelegatedResponse::Timeline(
                self.query_driver(|reply| DriverQuery::Timeline(theirs, reply)).await?,
            ),
            DelegatedCommand::Transfer(request) => {
                DelegatedResponse::Transfer(self.transfer_locally(&request).await?)
            }
            DelegatedCommand::Order(request) => {
                DelegatedResponse::Orders(self.order_locally(&request).await?)
            }
            DelegatedCommand::Members(request) => {
                DelegatedResponse::Members(self.members_for(request, AdminRequestOrigin::Member).await?)
            }
        })
    }
}

mod connections;
#[cfg(debug_assertions)]
pub mod fuzz;

/// The sender of a request. If this member is not the leader, it delegates operators' requests to the leader, and
/// refuses requests from other members.
enum AdminRequestOrigin {
    Operator,
    Member,
}

enum MembersRequestOutcome {
    Done(proto::Members),
    HandedOver(Option<proto::Move>),
}

enum LocalAdminRequestError {
    NotLeader,
    Failed(AdminFailure),
}

impl From<AdminFailure> for LocalAdminRequestError {
    fn from(failure: AdminFailure) -> Self {
        LocalAdminRequestError::Failed(failure)
    }
}

impl From<LocalAdminRequestError> for AdminFailure {
    fn from(undone: LocalAdminRequestError) -> Self {
        match undone {
            LocalAdminRequestError::NotLeader => AdminFailure::no_leader(),
            LocalAdminRequestError::Failed(failure) => failure,
        }
    }
}
