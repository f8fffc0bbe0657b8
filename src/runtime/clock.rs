//! The only module that reads the time.

#[cfg(not(vipd_sim))]
use std::time::SystemTime;

use vipd_model::{Time, WallMs};

/// The time on `CLOCK_BOOTTIME`, which keeps running while the machine is suspended (clock_gettime(2)). This ensures
/// that a suspend cannot make this member's lease last longer than the other members expect.
#[cfg(not(vipd_sim))]
pub fn now() -> Time {
    let t = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let secs = u64::try_from(t.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(t.tv_nsec).unwrap_or(0);
    Time::from_nanos(secs.saturating_mul(1_000_000_000).saturating_add(nanos))
}

/// Returns the wall-clock time. This clock can jump, so it is never used for leases or fencing timeouts.
#[cfg(not(vipd_sim))]
#[allow(clippy::disallowed_methods, reason = "the one reader of time")]
pub fn wall() -> WallMs {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    WallMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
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
    crate::simulated::Host::with_current(|host| host.wall()).unwrap_or(WallMs(0))
}

#[cfg(all(test, not(vipd_sim)))]
mod tests {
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
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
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
