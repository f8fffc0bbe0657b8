//! Reads and changes EC2 route tables and network interfaces, using aws-sdk-ec2.

mod addresses;
mod inspect;
mod zones;

use std::mem::DropGuard;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aws_config::identity::IdentityCache;
use aws_config::sts::AssumeRoleProvider;
use aws_config::{ConfigLoader, Region, SdkConfig};
use aws_sdk_ec2::Client;
use aws_sdk_ec2::config::retry::RetryConfig;
use aws_sdk_ec2::config::timeout::TimeoutConfig;
use aws_sdk_ec2::config::{SharedCredentialsProvider, SharedHttpClient, StalledStreamProtectionConfig};
use aws_sdk_ec2::error::{ProvideErrorMetadata, SdkError};
use aws_sdk_ec2::operation::RequestId;
use aws_sdk_ec2::operation::describe_route_tables::DescribeRouteTablesOutput;
use aws_sdk_ec2::types::{AttributeBooleanValue, Filter, NetworkInterface, RouteTable};
use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;

use super::call::{Ec2CallInterceptor, Ec2ClockOffset};
use super::credentials::AwsCredentialsCache;
use super::errors::{Ec2CallFailure, Ec2FailureContext, FailedCallEffect};
use super::fence::AttemptFence;
use super::http::{AwsHttpTransport, IDLE_MAX};
use super::offload::FutureOffloader;
use super::own_vpc::OwnVpc;
use super::proxy::HttpProxySelector;
use super::tables::{PAGE_SIZES, RouteTableSelector, of_vpc};
use super::{
    Cloud, CloudError, Ec2RequestStamp, ObservedRoutes, RouteSwap, RouteSwapAction, SubnetZones, SwapOutcome,
    imds, routes, user_agent,
};
use vipd_cloud_traits::inspect::CloudInspector as _;
use vipd_config::AwsConfig;
use vipd_engine::decide::{Gate, Permit};
use vipd_model::route::ASSOCIATION_TIMEOUT;
use vipd_model::route::READ_DEADLINE;
use vipd_model::{AllocationId, EniId, Name, Vip};
use vipd_runtime::clock;
use vipd_runtime::fault;

const DESCRIBE: &str = "DescribeRouteTables";
const DESCRIBE_INTERFACES: &str = "DescribeNetworkInterfaces";

/// The maximum number of pages per read. Even the smallest page size allows 500 tables, and a VPC has at most 200 by
/// default.
const PAGES_MAX: usize = 100;

/// Describes a completed request, for the metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ec2RequestMetrics {
    /// The name of the EC2 action, such as `ReplaceRoute`.
    pub operation: &'static str,
    /// `ok`, `fenced`, or [`CloudError::label`].
    pub outcome: &'static str,
    /// The time from the start of the call until the response or error.
    pub took: Duration,
}

/// A callback that runs on the caller's task after each request completes. It must not block.
pub type Ec2RequestCallback = Arc<dyn Fn(Ec2RequestMetrics) + Send + Sync>;

/// An EC2 client for one region and one set of credentials.
///
/// Reads and swaps use one client with one set of timeouts, so that they share their warm connections. The SDK's
/// retries are disabled.
pub struct Ec2Client {
    /// The client for calls about route tables.
    client: Client,
    /// The client for calls about this member's own interface. It uses the instance's credentials, even if the tables
    /// belong to another account.
    own: Client,
    /// The instance's credentials, and those of the assumed role. Empty if the caller supplied them through `with_config`.
    credentials: Vec<AwsCredentialsCache>,
    cluster: Name,
    member: Name,
    vips: Vec<Vip>,
    elastic_ips: Vec<AllocationId>,
    /// True if vipd assumes a role to access tables in another account. That account may name the zones differently.
    assumes_role: bool,
    tables: Mutex<Arc<RouteTableSelector>>,
    /// The VPC of the managed tables. It is set by the first read that finds a table.
    vpc: OnceLock<String>,
    own_vpc: OwnVpc,
    turn: tokio::sync::Mutex<()>,
    /// The value of `aws.eni`, if configured.
    eni: Option<EniId>,
    /// Whether IMDS may be queried. False if the caller supplied the region and credentials through `with_config`.
    may_ask_imds: bool,
    region: Option<String>,
    endpoint: String,
    network: AwsHttpTransport,
    offload: FutureOffloader,
    timeout: Duration,
    read_deadline: Duration,
    on_request: Ec2RequestCallback,
    clock: Arc<Mutex<Ec2ClockOffset>>,
}

impl Ec2Client {
    /// Creates a client for the region in `config`, falling back to the region from IMDS. Credentials come from the
    /// default AWS provider chain: environment, profile, web identity, container, instance. If `assume_role_arn` is
    /// set, they are used to assume that role. The credentials are not validated until the first request.
    pub async fn connect(
        config: &AwsConfig,
        cluster: &Name,
        member: &Name,
        vips: &[Vip],
    ) -> Result<Ec2Client, imds::ImdsError> {
        Self::connect_with(aws_config::defaults(super::behavior_version()), config, cluster, member, vips)
            .await
    }

    /// Like [`Ec2Client::connect`], but `loader` may name another source of credentials, or another endpoint for STS.
    pub async fn connect_with(
        loader: ConfigLoader,
        config: &AwsConfig,
        cluster: &Name,
        member: &Name,
        vips: &[Vip],
    ) -> Result<Ec2Client, imds::ImdsError> {
        let region = match &config.region {
            Some(region) => region.clone(),
            None => imds::region(None).await?,
        };
        let proxy = Some(config)
            .filter(|c| c.use_proxy)
            .and_then(|_| HttpProxySelector::of_environment())
            .map(Arc::new);
        let network = AwsHttpTransport::new(proxy, config.attempt_timeout);
        let loader = loader.region(Region::new(region)).http_client(network.credentials_client());
        let mut credentials = Vec::new();
        let mut own = loader.identity_cache(IdentityCache::no_cache()).load().await;
        if let Some(source) = own.credentials_provider() {
            let cache = AwsCredentialsCache::new(source, None);
            own = signed_by(&own, &cache);
            credentials.push(cache);
        }
        let mut for_tables = own.clone();
        if let Some(role) = &config.assume_role_arn {
            let source = assume(&own, role, config.assume_role_external_id.as_deref(), cluster, member).await;
            let cache = AwsCredentialsCache::new(source, credentials.first().cloned());
            for_tables = signed_by(&own, &cache);
            credentials.push(cache);
        }
        let http = network.ec2_client();
        let for_tables = for_tables.into_builder().http_client(http.clone()).build();
        let ec2 = Self::new(network, &for_tables, config, cluster, member, vips);
        Ok(Ec2Client { own: client(&own, config, http), credentials, may_ask_imds: true, ..ec2 })
    }

    /// Creates a client with the region, credentials and HTTP client (if any) from `sdk`. The timeout and retry
    /// settings in `sdk` are ignored.
    pub fn with_config(
        sdk: &SdkConfig,
        config: &AwsConfig,
        cluster: &Name,
        member: &Name,
        vips: &[Vip],
    ) -> Ec2Client {
        Self::new(AwsHttpTransport::new(None, config.attempt_timeout), sdk, config, cluster, member, vips)
    }

    fn new(
        network: AwsHttpTransport,
        sdk: &SdkConfig,
        config: &AwsConfig,
        cluster: &Name,
        member: &Name,
        vips: &[Vip],
    ) -> Ec2Client {
        let region = sdk.region().map(ToString::to_string);
        let named = region.as_deref().unwrap_or("no region");
        let client = client(sdk, config, sdk.http_client().unwrap_or_else(|| network.ec2_client()));
        Ec2Client {
            own: client.clone(),
            client,
            credentials: Vec::new(),
            cluster: cluster.clone(),
            member: member.clone(),
            vips: vips.to_vec(),
            elastic_ips: Vec::new(),
            assumes_role: config.assume_role_arn.is_some(),
            tables: Mutex::new(Arc::new(RouteTableSelector::of(config))),
            vpc: OnceLock::new(),
            turn: tokio::sync::Mutex::default(),
            own_vpc: OwnVpc::default(),
            eni: config.eni.clone(),
            may_ask_imds: false,
            endpoint: config.endpoint_url.clone().unwrap_or_else(|| format!("the EC2 endpoint of {named}")),
            region,
            network,
            offload: FutureOffloader::default(),
            timeout: config.attempt_timeout,
            read_deadline: READ_DEADLINE,
            on_request: Arc::new(|_| {}),
            clock: Arc::default(),
        }
    }

    /// Changes which tables are read. Other changes in `config` are ignored.
    pub fn set_tables(&self, config: &AwsConfig) {
        *self.tables.lock() = Arc::new(RouteTableSelector::of(config));
    }

    fn tables_now(&self) -> Arc<RouteTableSelector> {
        Arc::clone(&self.tables.lock())
    }

    /// Sets the callback that runs after each request completes.
    pub fn on_request(mut self, f: Ec2RequestCallback) -> Ec2Client {
        self.on_request = f;
        self
    }

    /// Sets the Elastic IPs that each read includes.
    pub fn with_elastic_ips(mut self, elastic_ips: &[AllocationId]) -> Ec2Client {
        self.elastic_ips = elastic_ips.to_vec();
        self
    }

    /// Sets how long a read of all route tables may take. The default is [`READ_DEADLINE`].
    pub fn read_within(mut self, longest: Duration) -> Ec2Client {
        self.read_deadline = longest;
        self
    }

    /// Makes `n` small concurrent reads (at most 64). This keeps one connection open per read. Waits for all reads to
    /// finish, and then returns the first error, if any.
    pub async fn warm(&self, n: usize, stamp: Ec2RequestStamp) -> Result<(), CloudError> {
        let Some(filter) = self.tables_now().filters().into_iter().next() else {
            return Ok(());
        };
        let [.., smallest] = PAGE_SIZES;
        let reads = (0..n.min(IDLE_MAX)).map(|_| self.page(filter.clone(), smallest, None, stamp));
        let first = join_all(reads).await.into_iter().find_map(Result::err);
        first.map_or(Ok(()), |failure| Err(failure.error))
    }

    /// Resolves the names of the endpoints again, so that a failover does not have to.
    pub async fn refresh_addresses(&self) {
        self.network.resolver.refresh().await;
    }

    /// Returns how many seconds the signature's timestamp was behind EC2's clock, for the last request that got a
    /// response. Returns `None` before the first response. The value is about 0 while calls are accepted, even if this
    /// machine's clock is wrong: the SDK detects the skew from EC2's first response, and then signs with EC2's time.
    pub fn signature_behind(&self) -> Option<i64> {
        self.clock.lock().signature_behind
    }

    /// The VPC of the managed tables. `None` if no managed table exists.
    async fn vpc_of_tables(&self, stamp: Ec2RequestStamp) -> Result<Option<&String>, CloudError> {
        if self.vpc.get().is_none() {
            self.in_time(self.read_by_id_and_tag(&self.tables_now(), stamp)).await?;
        }
        Ok(self.own_vpc.get().or(self.vpc.get()))
    }

    async fn tables_of(&self, vpc: &str, stamp: Ec2RequestStamp) -> Result<Vec<RouteTable>, CloudError> {
        self.in_time(self.read(&self.tables_now(), of_vpc(vpc), stamp)).await
    }

    async fn interface(&self, eni: &EniId, stamp: Ec2RequestStamp) -> Result<NetworkInterface, CloudError> {
        let call = self.call(DESCRIBE_INTERFACES, stamp);
        let request = self.own.describe_network_interfaces().network_interface_ids(eni.as_str());
        let send = request.customize().interceptor(call.clone()).send();
        let output = self.run(&call, send).await?;
        let mut found = output.network_interfaces.into_iter().flatten();
        found.find(|found| found.network_interface_id() == Some(eni.as_str())).ok_or_else(|| {
            CloudError::Garbled { action: call.action, message: format!("the answer does not tell of {eni}") }
        })
    }

    /// Disables the source/dest check on `eni`. No permit is needed, because a member only ever does this to its own
    /// interface (FENCING.md, F-a).
    pub async fn fix_source_dest_check(&self, eni: &EniId, stamp: Ec2RequestStamp) -> Result<(), CloudError> {
        Ok(self.switch_check_off(eni, DryRun::No, stamp).await?)
    }

    async fn switch_check_off(
        &self,
        eni: &EniId,
        dry: DryRun,
        stamp: Ec2RequestStamp,
    ) -> Result<(), Ec2CallFailure> {
        let call = self.call("ModifyNetworkInterfaceAttribute", stamp);
        let off = AttributeBooleanValue::builder().value(false).build();
        let request = self.own.modify_network_interface_attribute().set_dry_run(dry.parameter());
        let request = request.network_interface_id(eni.as_str()).source_dest_check(off);
        let send = request.customize().interceptor(call.clone()).send();
        self.run(&call, send).await.map(drop)
    }

    fn call(&self, action: &'static str, stamp: Ec2RequestStamp) -> Ec2CallInterceptor {
        Ec2CallInterceptor::new(
            action,
            user_agent::suffix(&self.cluster, &self.member, stamp),
            None,
            &self.clock,
        )
    }

    async fn page(
        &self,
        filter: Filter,
        size: i32,
        token: Option<String>,
        stamp: Ec2RequestStamp,
    ) -> Result<DescribeRouteTablesOutput, Ec2CallFailure> {
        let call = self.call(DESCRIBE, stamp);
        let request = self.client.describe_route_tables().filters(filter).max_results(size);
        let request = request.set_next_token(token).customize().interceptor(call.clone());
        let send = async {
            let answer = request.send().await;
            fault!("vpc.parsed");
            answer
        };
        self.run(&call, self.offload.run(send)).await
    }

    /// Awaits `read`, and returns an error if it takes longer than `read_deadline`.
    async fn in_time<T>(&self, read: impl Future<Output = Result<T, CloudError>>) -> Result<T, CloudError> {
        let slow = CloudError::SlowRead { action: DESCRIBE, seconds: self.read_deadline.as_secs() };
        tokio::time::timeout(self.read_deadline, read).await.unwrap_or(Err(slow))
    }

    /// Reads the managed tables with as few requests as possible.
    async fn read_managed(
        &self,
        tables: &RouteTableSelector,
        stamp: Ec2RequestStamp,
    ) -> Result<Vec<RouteTable>, CloudError> {
        if let Some(whole_vpc) = tables.whole_vpc() {
            match self.page(whole_vpc, tables.page_size(), None, stamp).await {
                Ok(page) if next_token(&page).is_none() => {
                    return Ok(tables.select(page.route_tables.unwrap_or_default()));
                }
                Ok(_first_of_several) => tables.note_vpc_too_large(),
                Err(Ec2CallFailure { error: CloudError::Timeout { .. }, .. }) => tables.note_vpc_too_slow(),
                Err(failure) if failure.is_page_too_large() => tables.note_vpc_too_large(),
                Err(failure) => return Err(failure.error),
            }
        }
        self.read_by_id_and_tag(tables, stamp).await
    }

    /// Reads the tables by id and by tag, in parallel. A table that matches both an id and the tag is returned twice.
    async fn read_by_id_and_tag(
        &self,
        tables: &RouteTableSelector,
        stamp: Ec2RequestStamp,
    ) -> Result<Vec<RouteTable>, CloudError> {
        let reads = tables.filters().into_iter().map(|filter| self.read(tables, filter, stamp));
        let found: Vec<RouteTable> = try_join_all(reads).await?.into_iter().flatten().collect();
        let found = self.own_vpc.select(found, &tables.listed, Box::pin(self.ask_own_vpc(stamp))).await;
        tables.note_found(&found);
        if let Some(vpc) = found.iter().find_map(RouteTable::vpc_id) {
            self.vpc.get_or_init(|| vpc.to_owned());
        }
        Ok(found)
    }

    /// Asks EC2 for the VPC of `aws.eni`. Falls back to IMDS, so the IAM role does not have to allow that EC2 call.
    async fn ask_own_vpc(&self, stamp: Ec2RequestStamp) -> Option<String> {
        if let Some(eni) = &self.eni
            && let Ok(facts) = self.eni_facts(eni, stamp).await
        {
            return Some(facts.vpc);
        }
        if !self.may_ask_imds {
            return None;
        }
        tokio::time::timeout(self.timeout, imds::vpc(None, self.eni.as_ref())).await.ok()?.ok()?
    }

    /// Reads all tables that match `filter`, page by page. If a response is too large or times out, starts over with a
    /// smaller page size.
    async fn read(
        &self,
        tables: &RouteTableSelector,
        filter: Filter,
        stamp: Ec2RequestStamp,
    ) -> Result<Vec<RouteTable>, CloudError> {
        loop {
            let size = tables.page_size();
            match self.pages(&filter, size, stamp).await {
                Err(failure) if failure.is_page_too_large() && tables.shrink_pages(size) => {}
                read => return read.map_err(|failure| failure.error),
            }
        }
    }

    async fn pages(
        &self,
        filter: &Filter,
        size: i32,
        stamp: Ec2RequestStamp,
    ) -> Result<Vec<RouteTable>, Ec2CallFailure> {
        let mut tables = Vec::new();
        let mut token = None;
        for _ in 0..PAGES_MAX {
            let page = self.page(filter.clone(), size, token, stamp).await?;
            token = next_token(&page).map(str::to_owned);
            tables.extend(page.route_tables.unwrap_or_default());
            if token.is_none() {
                return Ok(tables);
            }
        }
        let message = format!("more than {PAGES_MAX} pages of route tables");
        Err(Ec2CallFailure::of(CloudError::Garbled { action: DESCRIBE, message }))
    }

    /// Sends the request for `swap`, without retrying. Returns EC2's request id.
    async fn send(
        &self,
        swap: &RouteSwap,
        dry: DryRun,
        call: Ec2CallInterceptor,
    ) -> Result<Option<String>, Ec2CallFailure> {
        let id = swap.route.id();
        let (v4, v6) = match swap.route.vip() {
            Some(vip) if vip.ip().is_ipv4() => (Some(vip.to_string()), None),
            vip => (None, vip.map(|vip| vip.to_string())),
        };
        let dry = dry.parameter();
        match swap.action {
            RouteSwapAction::Replace => {
                let request = self.client.replace_route().route_table_id(id);
                let request = request.set_destination_cidr_block(v4);
                let request = request.set_destination_ipv6_cidr_block(v6).set_dry_run(dry);
                let request = request.network_interface_id(swap.eni.as_str()).customize();
                let output = self.run(&call, request.interceptor(call.clone()).send()).await?;
                Ok(output.request_id().and_then(request_id))
            }
            RouteSwapAction::Create => {
                let request = self.client.create_route().route_table_id(id);
                let request = request.set_destination_cidr_block(v4);
                let request = request.set_destination_ipv6_cidr_block(v6).set_dry_run(dry);
                let request = request.network_interface_id(swap.eni.as_str()).customize();
                let output = self.run(&call, request.interceptor(call.clone()).send()).await?;
                Ok(output.request_id().and_then(request_id))
            }
            // Set AllowReassociation explicitly, because its default depends on the account.
            RouteSwapAction::Associate(private_ip) => {
                let request = self.own.associate_address().allocation_id(id).allow_reassociation(true);
                let request = request.private_ip_address(private_ip.to_string()).set_dry_run(dry);
                let timeouts = TimeoutConfig::builder().connect_timeout(self.timeout);
                let timeouts = timeouts.operation_attempt_timeout(self.timeout_of(&call)).build();
                let request = request.network_interface_id(swap.eni.as_str()).customize();
                let request =
                    request.config_override(aws_sdk_ec2::Config::builder().timeout_config(timeouts));
                let output = self.run(&call, request.interceptor(call.clone()).send()).await?;
                Ok(output.request_id().and_then(request_id))
            }
        }
    }

    fn timeout_of(&self, call: &Ec2CallInterceptor) -> Duration {
        if call.action == RouteSwapAction::ASSOCIATE {
            self.timeout.max(ASSOCIATION_TIMEOUT)
        } else {
            self.timeout
        }
    }

    /// Runs one request to completion, shuts its `AttemptFence` so that no more bytes can leave, and calls `on_request`.
    async fn run<T, E>(
        &self,
        call: &Ec2CallInterceptor,
        send: impl Future<Output = Result<T, SdkError<E>>>,
    ) -> Result<T, Ec2CallFailure>
    where
        E: std::error::Error + ProvideErrorMetadata + 'static,
    {
        // Shut the call's `AttemptFence` on drop, so that no more bytes are sent if the call is cancelled.
        let _shut = DropGuard::new(call, |call| {
            call.shut();
        });
        let started = clock::now();
        let answer = send.await;
        let took = clock::now().since(started);
        let result = answer.map_err(|error| {
            let attempt = Ec2FailureContext {
                action: call.action,
                endpoint: &self.endpoint,
                timeout: self.timeout_of(call),
                signed: call.access_key().is_some(),
                signed_at: call.signed_at(),
                nothing_left: call.shut(),
            };
            let mut failure = attempt.failure(&error);
            self.renew_if_refused(call, &mut failure.error);
            failure
        });
        let outcome = result.as_ref().err().map_or("ok", Ec2CallFailure::label);
        (self.on_request)(Ec2RequestMetrics { operation: call.action, outcome, took });
        result
    }

    /// Asks for new credentials if EC2 has refused those of `call`. A denial counts too, because the instance may have
    /// another role by now. If the last renewal has failed, adds its cause to `error`.
    fn renew_if_refused(&self, call: &Ec2CallInterceptor, error: &mut CloudError) {
        let Some(access_key) = call.access_key() else { return };
        if !matches!(error, CloudError::Credentials { .. } | CloudError::Unauthorized { .. }) {
            return;
        }
        for cache in &self.credentials {
            if let Some(cause) = cache.note_refusal(access_key)
                && let CloudError::Credentials { message } = error
            {
                *message = format!("{message} (the last renewal failed: {cause})");
            }
        }
    }
}

impl Ec2Client {
    /// Lets the thread's other tasks run between two swaps. A move begins with up to fifty, and each takes a while to build and
    /// sign. The clients do not wait for them, but for the address and the forwarding.
    async fn wait_for_turn(&self) {
        let _turn = self.turn.lock().await;
        tokio::task::yield_now().await;
    }
}

impl Cloud for Ec2Client {
    async fn read_routes(
        &self,
        interfaces: &[EniId],
        stamp: Ec2RequestStamp,
    ) -> Result<ObservedRoutes, CloudError> {
        let tables = self.tables_now();
        let (found, elastic_ips) = tokio::join!(
            self.in_time(self.read_managed(&tables, stamp)),
            self.read_elastic_ips(interfaces, stamp)
        );
        let mut observed = routes::observed_routes(&tables.listed, &self.vips, found?)?;
        match elastic_ips {
            Ok(all) => observed.set_elastic_ips(&self.elastic_ips, all),
            Err(error) if self.vips.is_empty() => return Err(error),
            // Still return the routes, because the overlay addresses do not depend on the Elastic IPs.
            Err(error) => observed.elastic_ip_error = Some(error.explain()),
        }
        Ok(observed)
    }

    async fn read_zones(&self, stamp: Ec2RequestStamp) -> Result<SubnetZones, CloudError> {
        self.subnet_zones(stamp).await
    }

    async fn swap(&self, swap: RouteSwap, permit: Permit, gate: Arc<Gate>) -> SwapOutcome {
        self.wait_for_turn().await;
        // Fail early if the gate is closed, to avoid connecting and signing. The decisive check is made when the body
        // is sent.
        if let Err(fenced) = gate.check(&permit, clock::now()) {
            return SwapOutcome::Fenced(fenced);
        }
        let stamp = Ec2RequestStamp { term: permit.term(), epoch: permit.epoch() };
        let tail = user_agent::suffix(&self.cluster, &self.member, stamp);
        let fence = Arc::new(AttemptFence::new(permit, gate));
        let call = Ec2CallInterceptor::new(swap.action.api_name(), tail, Some(fence), &self.clock);
        match self.send(&swap, DryRun::No, call).await {
            Ok(request_id) => SwapOutcome::Done { request_id },
            Err(Ec2CallFailure { error, effect, .. }) => match effect {
                FailedCallEffect::Fenced(fenced) => SwapOutcome::Fenced(fenced),
                FailedCallEffect::Nothing => SwapOutcome::Refused(error),
                FailedCallEffect::Unknown => SwapOutcome::Unknown(error),
            },
        }
    }

    async fn dry_run(&self, swap: RouteSwap, stamp: Ec2RequestStamp) -> Result<(), CloudError> {
        match self.send(&swap, DryRun::Yes, self.call(swap.action.api_name(), stamp)).await {
            Ok(_) => Err(CloudError::DryRunIgnored { action: swap.action.api_name() }),
            Err(failure) if failure.is_dry_run_yes() => Ok(()),
            Err(failure) => Err(failure.error),
        }
    }
}

/// Returns the pagination token for the next page, or `None` on the last page.
fn next_token(page: &DescribeRouteTablesOutput) -> Option<&str> {
    page.next_token().filter(|token| !token.is_empty())
}

/// The maximum length of a request id. EC2's ids are UUIDs, so anything longer is not a real id. Longer values are
/// discarded, because log entries have a size limit.
const REQUEST_ID_MAX: usize = 64;

fn request_id(text: &str) -> Option<String> {
    (text.len() <= REQUEST_ID_MAX).then(|| text.to_owned())
}

#[derive(Clone, Copy)]
enum DryRun {
    Yes,
    No,
}

impl DryRun {
    /// A real request leaves the parameter out.
    fn parameter(self) -> Option<bool> {
        matches!(self, Self::Yes).then_some(true)
    }
}

fn client(sdk: &SdkConfig, config: &AwsConfig, http: SharedHttpClient) -> Client {
    let timeouts = TimeoutConfig::builder()
        .connect_timeout(config.attempt_timeout)
        .operation_attempt_timeout(config.attempt_timeout)
        .build();
    let mut builder = aws_sdk_ec2::config::Builder::from(sdk)
        .retry_config(RetryConfig::disabled())
        .stalled_stream_protection(StalledStreamProtectionConfig::disabled())
        .timeout_config(timeouts)
        .http_client(http);
    if let Some(url) = &config.endpoint_url {
        builder = builder.endpoint_url(url);
    }
    Client::from_conf(builder.build())
}

/// Returns a source of credentials for `role`. It calls STS with the credentials in `own`.
async fn assume(
    own: &SdkConfig,
    role: &str,
    external_id: Option<&str>,
    cluster: &Name,
    member: &Name,
) -> SharedCredentialsProvider {
    // STS requires a session name of 2 to 64 characters.
    let session: String = format!("vipd-{cluster}-{member}").chars().take(64).collect();
    let mut provider = AssumeRoleProvider::builder(role).session_name(session).configure(own);
    if let Some(id) = external_id {
        provider = provider.external_id(id);
    }
    SharedCredentialsProvider::new(provider.build().await)
}

fn signed_by(sdk: &SdkConfig, cache: &AwsCredentialsCache) -> SdkConfig {
    sdk.to_builder().credentials_provider(SharedCredentialsProvider::new(cache.clone())).build()
}
