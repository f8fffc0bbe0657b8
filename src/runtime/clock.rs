//! The only module that reads the time.

use std::sync::atomic::{AtomicI64, Ordering};
#[cfg(not(vipd_sim))]
use std::time::SystemTime;

use vipd_model::mutant::{self, Mutant};
use vipd_model::{Time, WallMs};

/// The clocks of clock_gettime(2) from which a [`LeaseClock`] is made.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KernelClock {
    /// `CLOCK_MONOTONIC_RAW` runs at the hardware's rate, and stops during a suspension.
    Raw,
    /// `CLOCK_MONOTONIC` is slewed by the time service, and stops during a suspension. Timers run on it.
    Monotonic,
    /// `CLOCK_BOOTTIME` is `CLOCK_MONOTONIC` plus the time that the machine was suspended.
    Boottime,
}

/// The clock that measures leases and promises (FENCING.md, "The clock"). It is not slewed, because chrony changes a
/// clock's rate by more than the lease tolerates. It counts a suspension, because the other members' promises expire
/// meanwhile. The kernel has no clock with both properties, so this one adds the suspended time to the raw clock.
///
/// Each method takes `read`, which returns a kernel clock's time in nanoseconds.
#[derive(Debug)]
pub struct LeaseClock {
    /// Makes this clock start at `CLOCK_BOOTTIME`. In a time namespace, the sum could otherwise be negative.
    offset: i64,
    /// The highest result of [`suspended_at_least`] so far.
    suspended: AtomicI64,
}

impl LeaseClock {
    pub fn new(read: impl Fn(KernelClock) -> i64) -> Self {
        let raw = read(KernelClock::Raw);
        let offset = read(KernelClock::Monotonic).saturating_sub(raw);
        Self { offset, suspended: AtomicI64::new(suspended_at_least(&read)) }
    }

    /// Returns the time, which never goes backwards.
    #[inline]
    pub fn now(&self, read: impl Fn(KernelClock) -> i64) -> Time {
        let nanos = if mutant::on(Mutant::SlewedClock) {
            read(KernelClock::Boottime)
        } else {
            // The suspended time never falls, so the highest lower bound is the best one.
            let bound = suspended_at_least(&read);
            let suspended = self.suspended.fetch_max(bound, Ordering::Relaxed).max(bound);
            // Read the raw clock last, so that it covers any delay that has lowered the bound.
            read(KernelClock::Raw).saturating_add(self.offset).saturating_add(suspended)
        };
        Time::from_nanos(u64::try_from(nanos).unwrap_or(0))
    }
}

/// Returns a lower bound of the time that the machine has been suspended. The order of the two reads matters: if the
/// thread is preempted between them, the result is too low, and never too high.
#[inline]
fn suspended_at_least(read: impl Fn(KernelClock) -> i64) -> i64 {
    let boottime = read(KernelClock::Boottime);
    boottime.saturating_sub(read(KernelClock::Monotonic))
}

/// Returns the time on this process's [`LeaseClock`].
#[cfg(not(vipd_sim))]
pub fn now() -> Time {
    static CLOCK: std::sync::LazyLock<LeaseClock> =
        std::sync::LazyLock::new(|| LeaseClock::new(KernelClock::read));
    CLOCK.now(KernelClock::read)
}

#[cfg(not(vipd_sim))]
impl KernelClock {
    /// Returns this clock's time in nanoseconds.
    pub(crate) fn read(self) -> i64 {
        use rustix::time::ClockId;

        let time = rustix::time::clock_gettime(match self {
            Self::Raw => ClockId::MonotonicRaw,
            Self::Monotonic => ClockId::Monotonic,
            Self::Boottime => ClockId::Boottime,
        });
        time.tv_sec.saturating_mul(1_000_000_000).saturating_add(time.tv_nsec)
    }
}

/// Returns the wall-clock time. This clock can jump, so it is never used for leases or fencing timeouts.
#[cfg(not(vipd_sim))]
#[allow(clippy::disallowed_methods, reason = "the one reader of time")]
pub fn wall() -> WallMs {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    WallMs(vipd_model::millis(since))
}

/// Returns the time on the current simulated member's clock. If called outside a simulated member, returns the
/// simulation's true time.
#[cfg(vipd_sim)]
pub fn now() -> Time {
    crate::simulated::now()
}

/// Returns the wall-clock time of the current simulated member.
#[cfg(vipd_sim)]
pub fn wall() -> WallMs {
    crate::simulated::SimulatedHost::with_current(|host| host.wall()).unwrap_or(WallMs(0))
}

#[cfg(all(test, not(vipd_sim)))]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use super::{KernelClock, LeaseClock};

    const SECOND: i64 = 1_000_000_000;

    /// A kernel's clocks, which advance only when the test says so.
    #[derive(Default)]
    struct Kernel {
        raw: Cell<i64>,
        monotonic: Cell<i64>,
        suspended: Cell<i64>,
        slew_percent: i64,
    }

    impl Kernel {
        fn run(&self, nanos: i64) {
            self.raw.update(|raw| raw + nanos);
            self.monotonic.update(|monotonic| monotonic + nanos * (100 + self.slew_percent) / 100);
        }

        fn suspend(&self, nanos: i64) {
            self.suspended.update(|suspended| suspended + nanos);
        }

        fn read(&self, clock: KernelClock) -> i64 {
            match clock {
                KernelClock::Raw => self.raw.get(),
                KernelClock::Monotonic => self.monotonic.get(),
                KernelClock::Boottime => self.monotonic.get() + self.suspended.get(),
            }
        }

        fn true_time(&self) -> u64 {
            (self.raw.get() + self.suspended.get()).unsigned_abs()
        }
    }

    #[test]
    fn fault_23_the_clock_ignores_slewing() {
        for slew_percent in [-8, 8] {
            let kernel = Kernel { slew_percent, ..Kernel::default() };
            let read = |id| kernel.read(id);
            kernel.run(100 * SECOND);
            let clock = LeaseClock::new(read);
            let began = clock.now(read);
            kernel.run(10 * SECOND);
            assert_eq!(clock.now(read).since(began), Duration::from_secs(10));
            kernel.suspend(30 * SECOND);
            assert_eq!(clock.now(read).since(began), Duration::from_secs(40));
        }
    }

    #[test]
    fn an_interrupted_reading_leaves_no_error() {
        let interruptions: [fn(&Kernel, i64); 2] = [Kernel::run, Kernel::suspend];
        for interrupt in interruptions {
            for interrupted_read in 0..3 {
                let kernel = Kernel { slew_percent: 8, ..Kernel::default() };
                let read = |id| kernel.read(id);
                let clock = LeaseClock::new(read);
                kernel.suspend(30 * SECOND);
                let before = clock.now(read).as_nanos();

                let reads = Cell::new(0);
                let interrupted = clock.now(|id| {
                    if reads.replace(reads.get() + 1) == interrupted_read {
                        interrupt(&kernel, SECOND);
                    }
                    kernel.read(id)
                });
                assert!(kernel.true_time() > before, "no read was interrupted");
                assert!([before, kernel.true_time()].contains(&interrupted.as_nanos()), "{interrupted:?}");
                assert_eq!(clock.now(read).as_nanos(), kernel.true_time());
            }
        }
    }

    /// A time namespace can put `CLOCK_BOOTTIME` behind `CLOCK_MONOTONIC`, and the raw clock below zero.
    #[test]
    fn the_clock_runs_in_any_time_namespace() {
        let kernel = Kernel::default();
        let read = |id| kernel.read(id);
        kernel.raw.set(-5 * SECOND);
        kernel.monotonic.set(2 * SECOND);
        kernel.suspended.set(-2 * SECOND);
        let clock = LeaseClock::new(read);
        kernel.run(SECOND);
        assert_eq!(clock.now(read), vipd_model::Time::from_millis(1_000));
    }

    /// The child's time namespace shifts only CLOCK_BOOTTIME, as a suspension does.
    #[test]
    #[ignore = "test.sh: it needs root or user namespaces"]
    fn fault_24_the_clock_counts_suspended_time() {
        const SUSPENDED_S: u64 = 1_000_000;
        let before = super::now();
        let output = std::process::Command::new("unshare")
            .args(["-rT", "--boottime", &SUSPENDED_S.to_string()])
            .arg(std::env::current_exe().unwrap())
            .args(["clock::tests::print_clock_child", "--exact", "--ignored", "--nocapture"])
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        let told = text.lines().find_map(|line| line.strip_prefix("NOW "));
        let told: u64 = told.unwrap_or_else(|| panic!("{output:?}")).parse().unwrap();
        let ahead_s = (told - before.as_nanos()) / 1_000_000_000;
        assert!((SUSPENDED_S..SUSPENDED_S + 60).contains(&ahead_s), "{ahead_s}");
    }

    #[test]
    #[ignore = "run by fault_24_the_clock_counts_suspended_time"]
    fn print_clock_child() {
        println!("\nNOW {}", super::now().as_nanos());
    }
}
