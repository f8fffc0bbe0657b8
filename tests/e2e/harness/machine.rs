//! Shares the machine between the tests, so that no test fails because another one has taken the processor.
//!
//! A test takes one slot with its first lab. A test that needs more calls [`half`] or [`whole`] in its first line. It
//! keeps its slots until its thread exits.

use std::cell::OnceCell;
use std::io::Write as _;
use std::sync::LazyLock;
use std::time::Instant;

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::harness::lab::block_on;

/// A lab with a client and a waiting test takes up to half a core.
const SLOTS_PER_CORE: u32 = 2;

static SLOTS: LazyLock<u32> = LazyLock::new(|| {
    SLOTS_PER_CORE * std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32)
});

/// The semaphore serves its queue in order, so a test that waits for the whole machine is not overtaken.
static FREE: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(*SLOTS as usize));

thread_local! {
    static TAKEN: OnceCell<SemaphorePermit<'static>> = const { OnceCell::new() };
}

/// Waits for one slot, unless the test already has slots.
pub fn one_slot() {
    // Only the test's own thread has a name. The threads that it spawns use its slots.
    if std::thread::current().name().is_some() && TAKEN.with(|taken| taken.get().is_none()) {
        take(1);
    }
}

/// Waits for half of the slots, so at most two such tests run at once. `_reason` only documents the call.
pub fn half(_reason: &str) {
    take(*SLOTS / 2);
}

/// Waits until no other test runs. A test needs this if it loads the machine, or fails after a stall of half a second.
pub fn whole(_reason: &str) {
    take(*SLOTS);
}

fn take(slots: u32) {
    assert!(TAKEN.with(|taken| taken.get().is_none()), "ask for the machine before the first lab");
    let start = Instant::now();
    let permit = block_on(FREE.acquire_many(slots)).unwrap();
    TAKEN.with(|taken| taken.set(permit).unwrap());
    // cluster/test.sh subtracts this wait from the test's time.
    let (seconds, test) = (start.elapsed().as_secs(), std::thread::current());
    if seconds > 0 {
        let line = format!("queued: {} for {seconds} s\n", test.name().unwrap_or_default());
        let _ = std::io::stderr().write_all(line.as_bytes());
    }
}
