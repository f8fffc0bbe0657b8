//! Takes the lab of `demo` or `chaos` down after ^C.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::signal::unix::{SignalKind, signal};

use crate::lifecycle;
use crate::spec::Spec;

/// The exit code after SIGINT, as in shells.
const SIGINT_EXIT_CODE: i32 = 130;

/// Takes the lab down after a signal, and exits the process. If the lab is still starting, the handler waits until it
/// is up.
#[derive(Clone, Default)]
pub(crate) struct SignalHandler {
    has_signal: Arc<AtomicBool>,
    /// This lock is held while the lab starts, because a half-built lab cannot be taken down.
    coming_up: Arc<Mutex<()>>,
}

impl SignalHandler {
    /// Starts a thread that waits for signals. The main thread cannot do that, because it may be blocked on a child
    /// process.
    pub(crate) fn watch(&self, spec: &Spec) {
        let (name, dir, this) = (spec.name.clone(), spec.dir.clone(), self.clone());
        std::thread::spawn(move || {
            let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
                return;
            };
            let caught = runtime.block_on(async {
                let (mut interrupt, mut end) =
                    (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
                let mut hangup = signal(SignalKind::hangup())?;
                tokio::select! { _ = interrupt.recv() => {}, _ = end.recv() => {}, _ = hangup.recv() => {} }
                Ok::<_, std::io::Error>(())
            });
            if caught.is_ok() {
                this.has_signal.store(true, Ordering::SeqCst);
                eprintln!("\ninterrupted; taking the lab down");
                let _guard = this.coming_up.lock();
                for error in lifecycle::down(&name, &dir) {
                    eprintln!("vip-lab: {error:#}");
                }
                std::process::exit(SIGINT_EXIT_CODE);
            }
        });
    }

    /// Starts the lab. The handler defers a signal until this has finished.
    pub(crate) fn up(&self, spec: &Spec, program: &Path) -> anyhow::Result<()> {
        let _coming_up = self.coming_up.lock();
        lifecycle::up(spec, program).map(drop)
    }

    /// Blocks the main thread for good if a signal has arrived. It would otherwise report the errors that the teardown
    /// causes.
    pub(crate) fn park_if_interrupted(&self) {
        while self.has_signal.load(Ordering::SeqCst) {
            std::thread::park();
        }
    }
}
