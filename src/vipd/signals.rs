//! The signals that stop vipd: SIGTERM, SIGINT for a restart, and SIGPWR if the host is shutting down.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::Context as _;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use vipd_engine::decide::StopScope;
use vipd_node::rpc::http::MemberReadiness;

const POWER: SignalKind = SignalKind::from_raw(rustix::process::Signal::POWER.as_raw());

/// How long after its start a member may delay the host's shutdown in order to rejoin the cluster. That is enough for
/// a start whose call to EC2 times out, and for an election.
const REJOIN_WAIT: Duration = Duration::from_secs(5);

/// How long to wait for tokio to deliver a signal that the process has already received.
const SIGNAL_DELIVERY: Duration = Duration::from_millis(10);

pub struct StopSignals {
    power: Signal,
    terminate: Signal,
    interrupt: Signal,
    /// SIGPWR has arrived, and [`Self::received`] has not returned it yet.
    is_shutdown_pending: bool,
    rejoin_wait: Option<ShutdownRejoinWait>,
}

struct ShutdownRejoinWait {
    readiness: watch::Receiver<MemberReadiness>,
    deadline: Instant,
}

impl StopSignals {
    pub fn new() -> anyhow::Result<Self> {
        Ok(Self {
            power: signal(POWER).context("cannot wait for SIGPWR")?,
            terminate: signal(SignalKind::terminate()).context("cannot wait for SIGTERM")?,
            interrupt: signal(SignalKind::interrupt()).context("cannot wait for SIGINT")?,
            is_shutdown_pending: false,
            rejoin_wait: None,
        })
    }

    /// Makes a shutdown of the host wait until this member is in service. After a restart, routes still lead to this
    /// host, and the member can hand them over only when it has a majority and the others' reports again.
    pub fn defer_shutdown_until_in_service(&mut self, readiness: watch::Receiver<MemberReadiness>) {
        self.rejoin_wait = Some(ShutdownRejoinWait { readiness, deadline: Instant::now() + REJOIN_WAIT });
    }

    /// Waits for the next signal. No signal is lost if the future is dropped.
    pub async fn received(&mut self) -> StopScope {
        if !self.is_shutdown_pending {
            let what = tokio::select! {
                biased;
                _ = self.power.recv() => StopScope::Host,
                _ = self.terminate.recv() => StopScope::Daemon,
                _ = self.interrupt.recv() => StopScope::Restart,
            };
            if what != StopScope::Host {
                // A member that stops does not get into service any more.
                self.rejoin_wait = None;
                return what;
            }
            self.is_shutdown_pending = true;
        }
        if let Some(ShutdownRejoinWait { readiness, deadline }) = &mut self.rejoin_wait {
            let _ = timeout_at(*deadline, readiness.wait_for(|member| member.not_in_service.is_none())).await;
        }
        self.is_shutdown_pending = false;
        StopScope::Host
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
        self.rejoin_wait = None;
        Ok(timeout(SIGNAL_DELIVERY, self.received()).await.ok())
    }
}
