//! Catches the signals that would terminate a command in the middle of its work, such as a drill while a member is drained.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::error::{CliError, CliErrorKind};

/// The signal handlers. A signal that arrives outside [`InterruptSignals::unless_received`] stays pending,
/// and cancels the next call.
pub struct InterruptSignals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
    interrupted: CliError,
}

impl InterruptSignals {
    /// `interrupted` is the error that a signal causes.
    pub fn catch(interrupted: CliError) -> Result<Self, CliError> {
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: listen(SignalKind::hangup())?,
            interrupted,
        })
    }

    pub async fn unless_received<T>(&mut self, work: impl Future<Output = T>) -> Result<T, CliError> {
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

fn listen(kind: SignalKind) -> Result<Signal, CliError> {
    signal(kind).map_err(|error| {
        CliError::new(CliErrorKind::Failed, format!("cannot wait for ^C: {error}"), "try again")
    })
}
