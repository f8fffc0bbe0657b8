//! The driver's sources of events.

use std::collections::BTreeSet;

use futures_util::stream::{self, BoxStream, SelectAll, StreamExt as _};
use tokio::sync::{mpsc, watch};

use crate::rpc::admin_handler::DriverQuery;
use vipd_api::proto::HaproxyCfg;
use vipd_config::ActiveConfig;
use vipd_engine::decide::{Event, PortProbeView, RelayView, StopScope};
use vipd_model::{HealthSummary, RolloutPosition, Vip};
use vipd_raft::store::AppliedLedger;
use vipd_raft::{Consensus, ReceivedReports};

/// The sources of events.
pub struct DriverInputs {
    pub events: mpsc::Receiver<Event>,
    pub queries: mpsc::Receiver<DriverQuery>,
    pub health: watch::Receiver<HealthSummary>,
    pub present_addresses: watch::Receiver<BTreeSet<Vip>>,
    /// Whether `vip.interface` exists.
    pub has_interface: watch::Receiver<bool>,
    /// The relay task's latest observations. The channel is closed if no relay task is running.
    pub relay: watch::Receiver<RelayView>,
    /// The latest results of the service port probes.
    pub probes: watch::Receiver<PortProbeView>,
    /// The configuration after each reload.
    pub config: watch::Receiver<ActiveConfig>,
    /// Set when the process has to exit.
    pub stop: watch::Receiver<Option<StopScope>>,
}

/// The new value of a watched source.
pub(super) enum DriverInputUpdate {
    Applied(AppliedLedger),
    Addresses(BTreeSet<Vip>),
    Interface(bool),
    Config(ActiveConfig),
    Relay(RelayView),
    Health(Box<HealthSummary>),
    Probes(PortProbeView),
    Rollout(Option<RolloutPosition>),
    Stop(Option<StopScope>),
    Reports(ReceivedReports),
}

pub(super) type DriverInputUpdateStream = SelectAll<BoxStream<'static, DriverInputUpdate>>;

impl DriverInputs {
    /// Merges the watched sources into one stream, in the order in which they change. The stream polls only the sources
    /// that have changed, so the driver does not poll them all again after every heartbeat response. The first items
    /// are the current values of the ledger, the interface, the health and HAProxy's files.
    pub(super) fn updates(
        &self,
        consensus: &Consensus,
        haproxy_cfg: watch::Receiver<Option<HaproxyCfg>>,
    ) -> DriverInputUpdateStream {
        stream::select_all([
            current_and_changes(consensus.applied(), DriverInputUpdate::Applied),
            changes(self.present_addresses.clone(), DriverInputUpdate::Addresses),
            current_and_changes(self.has_interface.clone(), DriverInputUpdate::Interface),
            changes(self.config.clone(), DriverInputUpdate::Config),
            changes(self.relay.clone(), DriverInputUpdate::Relay),
            current_and_changes(self.health.clone(), |checkup| DriverInputUpdate::Health(Box::new(checkup))),
            changes(self.probes.clone(), DriverInputUpdate::Probes),
            current_and_changes(haproxy_cfg, |cfg| {
                DriverInputUpdate::Rollout(cfg.and_then(|cfg| cfg.rollout_position()))
            }),
            changes(self.stop.clone(), DriverInputUpdate::Stop),
            changes(consensus.reports().watch_received(), DriverInputUpdate::Reports),
        ])
    }
}

/// Returns a stream that yields the current value of `source`, and then each new value.
fn current_and_changes<T>(
    mut source: watch::Receiver<T>,
    wrap: fn(T) -> DriverInputUpdate,
) -> BoxStream<'static, DriverInputUpdate>
where
    T: Clone + Send + Sync + 'static,
{
    source.mark_changed();
    changes(source, wrap)
}

fn changes<T>(
    source: watch::Receiver<T>,
    wrap: fn(T) -> DriverInputUpdate,
) -> BoxStream<'static, DriverInputUpdate>
where
    T: Clone + Send + Sync + 'static,
{
    stream::unfold(source, move |mut source: watch::Receiver<T>| async move {
        source.changed().await.ok()?;
        let value = source.borrow_and_update().clone();
        Some((wrap(value), source))
    })
    .boxed()
}
