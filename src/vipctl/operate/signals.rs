//! Catches the signals that would terminate a command in the middle of its work, such as a drill while a member is drained.

use tokio::signal::unix::{Signal, SignalKind, signal};
use vipctl_common::error::{Error, Kind};

/// The signal handlers. A signal that arrives outside [`Signals::unless_received`] stays pending, and cancels the next
/// call.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
    interrupted: Error,
}

impl Signals {
    /// `interrupted` is the error that a signal causes.
    pub(crate) fn catch(interrupted: Error) -> Result<Self, Error> {
        let catch = |kind| {
            signal(kind).map_err(|error| {
                Error::new(Kind::Failed, format!("cannot wait for ^C: {error}"), "try again")
            })
        };
        Ok(Self {
            interrupt: catch(SignalKind::interrupt())?,
            terminate: catch(SignalKind::terminate())?,
            hangup: catch(SignalKind::hangup())?,
            interrupted,
        })
    }

    pub(crate) async fn unless_received<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            // Ctrl-C terminates the child processes too. Report the signal, and not their failure.
            biased;
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = self.hangup.recv() => {}
            done = work => return Ok(done),
        }
        Err(self.interrupted.clone())
    }
}
