//! Named places where a test can make something go wrong. They exist only in a build with the feature `fault-points`.
//! Without it, [`fault!`] is empty, and no name is in the program.
//!
//! ```text
//!   a test          writes an action into $VIPD_FAULTS/NAME: "pause", "delay:200", "error", ...
//!                   With "@3" it happens at the third hit only.
//!   fault!("NAME")  reads that file at each hit, does the action, and adds a line to $VIPD_FAULTS/hits (JSON)
//! ```
//!
//! | action | does |
//! |---|---|
//! | `pause` | waits until the file is gone; the rest of the process goes on |
//! | `delay:MS` | waits for that time; the rest of the process goes on |
//! | `stall`, `stall:MS` | the same, but blocks the thread, as in a process that stands still |
//! | `error`, `error:ERRNO` | fails with EIO, or with that error |
//! | `panic`, `abort` | ends the process in that way |
//!
//! `pause` and `delay` need `fault!(wait "...")`, and `error` needs `fault!(..., error(e) => ...)`. An unsupported
//! action terminates the process, so that no test wrongly assumes that its fault was injected.

/// A place where a test can make something go wrong.
///
/// ```ignore
/// fault!("store.fsync.before", error(e) => return Err(e));   // sync code: stall, error, panic, abort
/// fault!(wait "loop.event");                                 // async code: pause and delay too
/// fault!(wait "serve.append", error(e) => return Err(internal(e)));
/// ```
#[cfg(feature = "fault-points")]
#[macro_export]
macro_rules! fault {
    (wait $name:literal) => {
        $crate::fault::done($name, $crate::fault::wait($name).await)
    };
    (wait $name:literal, error($e:ident) => $then:expr) => {
        if let Some($e) = $crate::fault::wait($name).await {
            $then
        }
    };
    ($name:literal) => {
        $crate::fault::done($name, $crate::fault::block($name))
    };
    ($name:literal, error($e:ident) => $then:expr) => {
        if let Some($e) = $crate::fault::block($name) {
            $then
        }
    };
}

/// A place where a test could make something go wrong. It is empty in this build.
#[cfg(not(feature = "fault-points"))]
#[macro_export]
macro_rules! fault {
    ($($anything:tt)*) => {};
}

#[cfg(feature = "fault-points")]
pub use armed::{block, done, wait};

#[cfg(feature = "fault-points")]
mod armed {
    #![allow(clippy::panic, reason = "a fault that is asked for")]

    use std::collections::BTreeMap;
    use std::io::{self, Write as _};
    use std::path::PathBuf;
    use std::sync::LazyLock;
    use std::time::Duration;

    use parking_lot::Mutex;

    use crate as runtime;
    use crate::clock;

    /// How often a waiting place checks whether it may continue.
    const POLL_INTERVAL: Duration = Duration::from_millis(2);
    /// The longest wait, in case a test forgets to release a place. No test needs more.
    const PATIENCE: Duration = Duration::from_mins(5);

    static DIR: LazyLock<Option<PathBuf>> = LazyLock::new(|| std::env::var_os("VIPD_FAULTS").map(Into::into));
    /// How often each armed place was hit since it was armed.
    static HITS: Mutex<BTreeMap<&str, u64>> = Mutex::new(BTreeMap::new());

    #[derive(Clone, Copy)]
    enum InjectedFault {
        Pause,
        Delay(Duration),
        Stall,
        StallFor(Duration),
        Error(i32),
        Panic,
        Abort,
    }

    /// The action for this hit of the place, if there is one.
    fn armed(name: &'static str) -> Option<InjectedFault> {
        let text = std::fs::read_to_string(DIR.as_ref()?.join(name)).ok();
        let mut hits = HITS.lock();
        let Some(text) = text else {
            hits.remove(name);
            return None;
        };
        let count = hits.entry(name).or_default();
        *count += 1;
        let (words, at) = match text.trim().split_once('@') {
            Some((words, at)) => (words, at.parse().ok()),
            None => (text.trim(), Some(*count)),
        };
        let (word, number) = match words.split_once(':') {
            Some((word, number)) => (word, number.parse::<u32>().ok()),
            None => (words, None),
        };
        let ms = |ms: u32| Duration::from_millis(ms.into());
        let action = match (word, number) {
            ("pause", None) => InjectedFault::Pause,
            ("delay", Some(n)) => InjectedFault::Delay(ms(n)),
            ("stall", None) => InjectedFault::Stall,
            ("stall", Some(n)) => InjectedFault::StallFor(ms(n)),
            ("error", None) => InjectedFault::Error(rustix::io::Errno::IO.raw_os_error()),
            ("error", Some(n)) => InjectedFault::Error(i32::try_from(n).unwrap_or(i32::MAX)),
            ("panic", None) => InjectedFault::Panic,
            ("abort", None) => InjectedFault::Abort,
            _ => wrong(name, &format!("cannot do {words:?}")),
        };
        if at.unwrap_or_else(|| wrong(name, &format!("{text:?} names no hit"))) != *count {
            return None;
        }
        note(name, words, *count, "hit");
        Some(action)
    }

    fn is_armed(name: &str) -> bool {
        DIR.as_ref().is_some_and(|dir| dir.join(name).exists())
    }

    fn note(name: &str, action: &str, hit: u64, what: &str) {
        let Some(dir) = DIR.as_ref() else { return };
        // The lab compares this time with its own, so it has to come from a clock that processes share.
        let pid = std::process::id();
        let at = clock::KernelClock::Boottime.read();
        let line = format!(
            "{{\"point\":\"{name}\",\"action\":\"{action}\",\"hit\":{hit},\"what\":\"{what}\",\
             \"pid\":{pid},\"at_boot_ns\":{at}}}\n"
        );
        let file = std::fs::File::options().create(true).append(true).open(dir.join("hits"));
        if file.and_then(|mut f| f.write_all(line.as_bytes())).is_err() {
            wrong(name, "the hit cannot be recorded");
        }
    }

    fn wrong(name: &str, why: &str) -> ! {
        eprintln!("fault point {name}: {why}");
        std::process::abort()
    }

    fn at_once(name: &str, action: InjectedFault) -> Option<io::Error> {
        match action {
            InjectedFault::Stall => {
                let until = clock::now() + PATIENCE;
                while is_armed(name) && clock::now() < until {
                    std::thread::sleep(POLL_INTERVAL);
                }
                note(name, "stall", 0, "over");
                None
            }
            InjectedFault::StallFor(time) => {
                std::thread::sleep(time);
                note(name, "stall", 0, "over");
                None
            }
            InjectedFault::Error(errno) => Some(io::Error::from_raw_os_error(errno)),
            InjectedFault::Panic => panic!("fault point {name}"),
            InjectedFault::Abort => std::process::abort(),
            InjectedFault::Pause | InjectedFault::Delay(_) => wrong(name, "it can stall, not pause or delay"),
        }
    }

    /// For sync code. Returns the error with which the place has to fail, if any.
    pub fn block(name: &'static str) -> Option<io::Error> {
        armed(name).and_then(|action| at_once(name, action))
    }

    /// For async code. Returns the error with which the place has to fail, if any.
    pub async fn wait(name: &'static str) -> Option<io::Error> {
        match armed(name)? {
            InjectedFault::Pause => {
                let until = clock::now() + PATIENCE;
                while is_armed(name) && clock::now() < until {
                    runtime::sleep(POLL_INTERVAL).await;
                }
                note(name, "pause", 0, "over");
                None
            }
            InjectedFault::Delay(time) => {
                runtime::sleep(time).await;
                note(name, "delay", 0, "over");
                None
            }
            other => at_once(name, other),
        }
    }

    /// For a place that cannot fail.
    pub fn done(name: &str, error: Option<io::Error>) {
        if error.is_some() {
            wrong(name, "it has no way to fail");
        }
    }
}
