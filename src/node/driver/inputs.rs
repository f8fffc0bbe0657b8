//! The driver's sources of events.

use std::collections::BTreeSet;

use futures_util::stream::{self, BoxStream, SelectAll, StreamExt as _};
use tokio::sync::{mpsc, watch};

use crate::rpc::admin_handler::Query;
use vipd_config::InForce;
use vipd_engine::decide::{Event, ProbeView, RelayView, Stop};
use vipd_model::{Checkup, Vip};
use vipd_raft::store::Applied;
use vipd_raft::{Consensus, Heard};

/// The sources of events.
pub struct Inputs {
    pub events: mpsc::Receiver<Event>,
    pub queries: mpsc::Receiver<Query>,
    pub health: watch::Receiver<Checkup>,
    pub present: watch::Receiver<BTreeSet<Vip>>,
    /// Whether `vip.interface` exists.
    pub interface: watch::Receiver<bool>,
    /// The relay task's latest observations. The channel is closed if no relay task is running.
    pub relay: watch::Receiver<RelayView>,
    /// The latest results of the service port probes.
    pub probes: watch::Receiver<ProbeView>,
    /// The configuration after each reload.
    pub config: watch::Receiver<InForce>,
    /// Set when the process has to exit.
    pub stop: watch::Receiver<Option<Stop>>,
}

/// The new value of a watched source.
pub(super) enum Update {
    Applied(Applied),
    Present(BTreeSet<Vip>),
    Interface(bool),
    Config(InForce),
    Relay(RelayView),
    Health(Box<Checkup>),
    Probes(ProbeView),
    Stop(Option<Stop>),
    Heard(Heard),
}

pub(super) type Updates = SelectAll<BoxStream<'static, Update>>;

impl Inputs {
    /// Merges the watched sources into one stream, in the order in which they change. The stream polls only the sources
    /// that have changed, so the driver does not poll them all again after every heartbeat response. The first items
    /// are the current values of the ledger, the interface and the health.
    pub(super) fn updates(&self, consensus: &Consensus) -> Updates {
        stream::select_all([
            values(consensus.applied(), Update::Applied),
            changes(self.present.clone(), Update::Present),
            values(self.interface.clone(), Update::Interface),
            changes(self.config.clone(), Update::Config),
            changes(self.relay.clone(), Update::Relay),
            values(self.health.clone(), |checkup| Update::Health(Box::new(checkup))),
            changes(self.probes.clone(), Update::Probes),
            changes(self.stop.clone(), Update::Stop),
            changes(consensus.reports().heard(), Update::Heard),
        ])
    }
}

/// Returns a stream that yields the current value of `source`, and then each new value.
fn values<T>(mut source: watch::Receiver<T>, wrap: fn(T) -> Update) -> BoxStream<'static, Update>
where
    T: Clone + Send + Sync + 'static,
{
    source.mark_changed();
    changes(source, wrap)
}

fn changes<T>(source: watch::Receiver<T>, wrap: fn(T) -> Update) -> BoxStream<'static, Update>
where
    T: Clone + Send + Sync + 'static,
{
    let next = move |mut source: watch::Receiver<T>| async move {
        source.changed().await.ok()?;
        let value = source.borrow_and_update().clone();
        Some((wrap(value), source))
    };
    stream::unfold(source, next).boxed()
}
