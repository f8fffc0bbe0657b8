//! The signals that stop vipd: SIGTERM, SIGINT for a restart, and SIGPWR if the host is shutting down.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::FutureExt as _;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use vipd_engine::decide::StopScope;

use super::wait::is_under_systemd;

const POWER: SignalKind = SignalKind::from_raw(rustix::process::Signal::POWER.as_raw());

/// How long to wait for tokio to deliver a signal that the process has already received.
const SIGNAL_DELIVERY: Duration = Duration::from_millis(10);

pub struct StopSignals {
    power: Signal,
    terminate: Signal,
    interrupt: Signal,
    /// The task that ends the start, while it runs.
    start: Option<JoinHandle<()>>,
}

impl StopSignals {
    pub fn new() -> anyhow::Result<Self> {
        Ok(Self {
            power: signal(POWER).context("cannot wait for SIGPWR")?,
            terminate: signal(SignalKind::terminate()).context("cannot wait for SIGTERM")?,
            interrupt: signal(SignalKind::interrupt()).context("cannot wait for SIGINT")?,
            start: None,
        })
    }

    /// Holds every signal back until the task `start` has ended. After a restart, routes still lead to this host, and the
    /// member can hand them over only when it has a majority and the others' reports again.
    pub fn defer_until(&mut self, start: JoinHandle<()>) {
        self.start = Some(start);
    }

    /// Waits for the next signal. No signal is lost if the future is dropped.
    pub async fn received(&mut self) -> StopScope {
        if let Some(start) = &mut self.start {
            let _ = start.await;
            self.start = None;
            // systemd skips ExecStop= while a unit starts, so no SIGPWR would tell of a shutdown. A plain stop then hands
            // over despite drawbacks, and takes longer. But a shutdown that is taken for a stop would cut the clients off.
            if is_under_systemd() && self.terminate.recv().now_or_never().is_some() {
                return StopScope::Host;
            }
        }
        tokio::select! {
            biased;
            _ = self.power.recv() => StopScope::Host,
            _ = self.terminate.recv() => StopScope::Daemon,
            _ = self.interrupt.recv() => StopScope::Restart,
        }
    }

    /// Runs a startup phase. A stop signal cancels the phase, whatever it is waiting for.
    pub async fn unless_stopped<T>(&mut self, phase: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = self.received() => None,
            result = phase => Some(result),
        }
    }

    /// Returns the signal that is still pending, if any. Every later one exits the process at once.
    pub async fn finish(mut self) -> anyhow::Result<Option<StopScope>> {
        for signal in [POWER, SignalKind::terminate(), SignalKind::interrupt()] {
            let always = Arc::new(AtomicBool::new(true));
            signal_hook::flag::register_conditional_shutdown(signal.as_raw_value(), 0, always)
                .context("cannot handle a stop signal")?;
        }
        self.start = None;
        Ok(timeout(SIGNAL_DELIVERY, self.received()).await.ok())
    }
}
