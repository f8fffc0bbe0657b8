//! The fence for one attempt to change a route. It checks the permit each time request bytes are about to be sent.

use std::sync::Arc;

use parking_lot::Mutex;

use vipd_engine::decide::{Gate, Permit};
use vipd_model::mutant::{self, Mutant};
use vipd_runtime::clock;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Checks the permit before each part of a request is sent, and records whether anything was sent. The fence closes
/// permanently when the attempt ends, so that nothing is sent after the attempt's timeout (FENCING.md, F-b).
#[derive(Debug)]
pub struct AttemptFence {
    permit: Permit,
    gate: Arc<Gate>,
    stage: Mutex<AttemptProgress>,
}

#[derive(Debug, Default)]
struct AttemptProgress {
    /// A part of the body was passed to the HTTP client.
    has_sent: bool,
    /// The attempt has ended, so no more bytes may be sent.
    has_ended: bool,
}

/// The error returned if the HTTP client polls the request body after the attempt has ended.
#[derive(Debug, thiserror::Error)]
#[error("the attempt is over")]
pub struct AttemptEndedError;

impl AttemptFence {
    pub fn new(permit: Permit, gate: Arc<Gate>) -> Self {
        Self { permit, gate, stage: Mutex::default() }
    }

    /// Checks whether more bytes may be passed to the HTTP client. On an error, the caller must not send them.
    pub fn pass(&self) -> Result<(), BoxError> {
        let mut stage = self.stage.lock();
        if stage.has_ended {
            return Err(AttemptEndedError.into());
        }
        if !mutant::on(Mutant::BodyCheck) {
            self.gate.check(&self.permit, clock::now())?;
        }
        stage.has_sent = true;
        Ok(())
    }

    /// Ends the attempt, so that no more bytes can be sent. Returns true if nothing was sent at all.
    pub fn shut(&self) -> bool {
        let mut stage = self.stage.lock();
        stage.has_ended = true;
        !stage.has_sent
    }
}
