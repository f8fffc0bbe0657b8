//! Waits for a condition, so that a test needs no fixed sleep.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// The polling interval of [`until`] grows from this value to [`LONGEST_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(200);

/// The polling interval after a check that has started a program. Such checks take processor time from the members.
const PAUSE_AFTER_PROGRAM: Duration = Duration::from_millis(500);

thread_local! {
    static HAS_STARTED_PROGRAM: Cell<bool> = const { Cell::new(false) };
}

/// Polls `ready` until it returns `Ok`. Panics with its last error once `bound` has passed.
pub fn until<T>(what: &str, bound: Duration, mut ready: impl FnMut() -> Result<T, String>) -> T {
    let start = Instant::now();
    loop {
        HAS_STARTED_PROGRAM.set(false);
        match ready() {
            Ok(value) => return value,
            Err(why) if start.elapsed() > bound => panic!("{what}: not within {bound:?}: {why}"),
            Err(_) if HAS_STARTED_PROGRAM.get() => std::thread::sleep(PAUSE_AFTER_PROGRAM),
            Err(_) => std::thread::sleep((start.elapsed() / 4).clamp(FIRST_PAUSE, LONGEST_PAUSE)),
        }
    }
}

/// Turns a condition into a result for [`until`]. `words` builds the error.
pub fn holds(condition: bool, words: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(words()) }
}

/// Tells [`until`] that the current check starts a program, and so should be repeated less often.
pub fn note_program_start() {
    HAS_STARTED_PROGRAM.set(true);
}
