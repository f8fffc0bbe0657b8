//! The relay's part of the process: it is started with the group, and leaves nothing behind that is not needed.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;

use vipd::config::Config;
use vipd::decide::{Gate, RelayPlan, RelayView};
use vipd::net::relay::{KernelRelay, Peer, Relay as _};
use vipd::raft::Group;
use vipd::relay::{self, Task};

/// How long vipd waits for the kernel when it exits.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long after a failure this member's own name is resolved again.
const RESOLVE_PAUSE: Duration = Duration::from_secs(5);

/// What the driver needs of the relay, and what is left to do at shutdown.
pub struct Started {
    pub plan: watch::Sender<RelayPlan>,
    pub view: watch::Receiver<RelayView>,
    pub rest: Rest,
}

#[derive(Clone)]
pub struct Rest {
    kernel: Arc<OnceLock<KernelRelay>>,
    plan: watch::Receiver<RelayPlan>,
}

/// Starts the relay's task, unless the file or the member's part in the group says that it has none.
pub fn start(config: &Config, group: &Group, gate: &Arc<Gate>) -> Started {
    let (plan, planned) = watch::channel(RelayPlan::default());
    let (found, view) = watch::channel(RelayView::default());
    let rest = Rest { kernel: Arc::default(), plan: planned.clone() };
    let own = config.own();
    let (name, listen, vips) = (own.name.clone(), config.peer_listen, config.vip.addresses.clone());
    let (cluster, interface) = (config.cluster.clone(), config.vip.interface.clone());
    let kernel = move |address| KernelRelay::new(cluster, Peer { name, address }, vips, interface);
    if own.witness || config.relay_limit.is_zero() {
        let _ = rest.kernel.set(kernel(listen));
        let old = rest.clone();
        tokio::spawn(async move { old.close().await });
        return Started { plan, view, rest };
    }
    let (group, gate, made) = (group.clone(), Arc::clone(gate), Arc::clone(&rest.kernel));
    tokio::spawn(async move {
        let address =
            if listen.ip().is_unspecified() { own_address(&own.peer, &found).await } else { listen };
        let kernel = made.get_or_init(|| kernel(address)).clone();
        Task { me: own.name, address, group, gate, kernel, plan: planned, view: found }.run().await;
    });
    Started { plan, view, rest }
}

/// The address of this member's `host:port`, as soon as a name server has it.
async fn own_address(host: &str, found: &watch::Sender<RelayView>) -> SocketAddr {
    loop {
        if let Some(address) = relay::resolve_own(host).await {
            found.send_modify(|view| view.problem = None);
            return address;
        }
        let problem = format!("its own address {host} cannot be resolved");
        if found.borrow().problem.as_ref() != Some(&problem) {
            tracing::warn!(%problem, "planned moves reset connections: the relay cannot be set up");
            found.send_modify(|view| view.problem = Some(problem));
        }
        tokio::time::sleep(RESOLVE_PAUSE).await;
    }
}

/// `vipd --remove-relay`
pub fn remove_all() -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let removed = runtime.map_err(anyhow::Error::from);
    match removed.and_then(|runtime| Ok(runtime.block_on(vipd::net::relay::remove_all())?)) {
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

impl Rest {
    /// Removes the relay from the kernel, unless clients may still need it.
    pub async fn end(self) {
        let is_needed = self.plan.borrow().outlasts_vipd;
        if !is_needed {
            self.close().await;
        }
    }

    async fn close(&self) {
        let Some(kernel) = self.kernel.get() else { return };
        match tokio::time::timeout(CLOSE_TIMEOUT, kernel.close()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::debug!(%error, "the relay's rules could not be removed"),
            Err(_) => tracing::debug!("the relay's rules were not removed in time"),
        }
    }
}
