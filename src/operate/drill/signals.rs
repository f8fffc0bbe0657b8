//! Catches the signals that would terminate a drill while a member is drained, or before it has printed what it watched.

use tokio::signal::unix::{Signal, SignalKind, signal};
use vipd_cli::error::{Error, Kind};

/// The signal handlers. A signal that arrives outside [`Signals::unless_received`] stays pending, and cancels the next
/// call.
pub(super) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
}

impl Signals {
    pub(super) fn catch() -> Result<Self, Error> {
        let catch = |kind| {
            signal(kind).map_err(|error| {
                Error::new(Kind::Failed, format!("cannot wait for ^C: {error}"), "try again")
            })
        };
        Ok(Self {
            interrupt: catch(SignalKind::interrupt())?,
            terminate: catch(SignalKind::terminate())?,
            hangup: catch(SignalKind::hangup())?,
        })
    }

    pub(super) async fn unless_received<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            done = work => return Ok(done),
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = self.hangup.recv() => {}
        }
        Err(Error::new(
            Kind::Failed,
            "the drill was interrupted",
            "vipctl routes shows where the clients are served",
        ))
    }
}
