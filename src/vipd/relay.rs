//! Starts the relay once this member has a cluster. At shutdown, removes it from the kernel unless clients still need it.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context as _;
use tokio::sync::watch;

use vipd_config::Config;
use vipd_datapath::relay_datapath::{KernelRelay, RelayDatapath as _, RelayError, RelayHostSettings};
use vipd_doctor_checks::haproxy;
use vipd_doctor_checks::host::FilesystemRoot;
use vipd_engine::decide::{Gate, RelayPlan, RelayView};
use vipd_model::TunnelSecret;
use vipd_node::relay_task::{self, RelayTask, TunnelSecretFile};
use vipd_raft::Consensus;

/// How long vipd waits at exit for the relay to be removed from the kernel.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay before retrying a failed DNS lookup of this member's own name.
const RESOLVE_PAUSE: Duration = Duration::from_secs(5);

/// The driver's channels to the relay, and a handle for the cleanup at shutdown.
pub struct RelayHandles {
    pub plan: watch::Sender<RelayPlan>,
    pub view: watch::Receiver<RelayView>,
    pub cleanup: RelayCleanup,
}

#[derive(Clone)]
pub struct RelayCleanup {
    kernel: Arc<OnceLock<KernelRelay>>,
    plan: watch::Receiver<RelayPlan>,
}

/// Starts the relay's task, unless this member is a witness or the relay is disabled.
pub fn start(config: &Config, consensus: &Consensus, gate: &Arc<Gate>) -> anyhow::Result<RelayHandles> {
    let (plan, planned) = watch::channel(RelayPlan::default());
    let (found, view) = watch::channel(RelayView::default());
    let cleanup = RelayCleanup { kernel: Arc::default(), plan: planned.clone() };
    let own = config.own();
    let secret = load_secrets(config, consensus)?;
    let mut host = RelayHostSettings {
        cluster: config.cluster.clone(),
        member: own.name.clone(),
        address: config.peer_listen,
        secret,
        vips: config.vip.addresses.clone(),
        interface: config.vip.interface.clone(),
        haproxy_ports: || haproxy::ports(&FilesystemRoot::new("/")),
    };
    if own.witness || config.relay_limit.is_zero() {
        // Publish a tunnel secret even though this member runs no relay. The other members start checking secrets only
        // after every member has published one.
        consensus.reports().publish_secret(secret);
        let kernel = cleanup.kernel.get_or_init(|| KernelRelay::new(host)).clone();
        tokio::spawn(async move { remove(kernel.close()).await });
        return Ok(RelayHandles { plan, view, cleanup });
    }
    let consensus = consensus.clone();
    let gate = Arc::clone(gate);
    let made = Arc::clone(&cleanup.kernel);
    tokio::spawn(async move {
        if host.address.ip().is_unspecified() {
            host.address = own_address(&own.peer, &found).await;
        }
        let address = host.address;
        let kernel = made.get_or_init(|| KernelRelay::new(host)).clone();
        RelayTask { me: own.name, address, secret, consensus, gate, kernel, plan: planned, view: found }
            .run()
            .await;
    });
    Ok(RelayHandles { plan, view, cleanup })
}

/// Loads the tunnel secrets from the data directory, and starts a task that saves later changes. Returns this member's
/// own secret.
fn load_secrets(config: &Config, consensus: &Consensus) -> anyhow::Result<TunnelSecret> {
    let file =
        TunnelSecretFile::open(&config.data_dir, &config.member).context("drawing the tunnel's secret")?;
    let own = file.own;
    let secrets = &consensus.reports().secrets;
    secrets.restore(file.others.clone());
    tokio::spawn(file.keep_saved(secrets.watch()));
    Ok(own)
}

/// Resolves this member's `host:port`, retrying until the lookup succeeds.
async fn own_address(host: &str, found: &watch::Sender<RelayView>) -> SocketAddr {
    loop {
        if let Some(address) = relay_task::resolve_own(host).await {
            found.send_modify(|view| view.problem = None);
            return address;
        }
        let problem = format!("its own address {host} cannot be resolved");
        if found.borrow().problem.as_ref() != Some(&problem) {
            tracing::warn!(%problem, "planned moves reset connections: forwarding cannot be set up");
            found.send_modify(|view| view.problem = Some(problem));
        }
        tokio::time::sleep(RESOLVE_PAUSE).await;
    }
}

/// `vipd --remove-relay`
pub fn remove_all() -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let removed = runtime.map_err(anyhow::Error::from);
    match removed.and_then(|runtime| Ok(runtime.block_on(vipd_datapath::relay_datapath::remove_all())?)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!(
                "error: what forwards connections is still in the kernel: {error}\nnext: run this as root, or see `ip link show \
                 type vxlan` and `nft list tables`, and delete what is named vipd and a port"
            );
            ExitCode::FAILURE
        }
    }
}

impl RelayCleanup {
    /// Removes the relay from the kernel, unless clients may still need it.
    pub async fn end(self) {
        let plan = self.plan.borrow().clone();
        if let Some(kernel) = self.kernel.get() {
            remove(relay_task::close_unless_needed(kernel, &plan)).await;
        }
    }
}

async fn remove(removal: impl Future<Output = Result<(), RelayError>>) {
    match tokio::time::timeout(CLOSE_TIMEOUT, removal).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "the forwarding rules could not be removed"),
        Err(_) => tracing::debug!("the forwarding rules were not removed in time"),
    }
}
