//! Checks the timings in `[raft]`, including the constraints between them that the lease depends on.

use std::time::Duration;

use super::values::ConfigChecker;
use crate::RaftTiming;
use crate::raw;
use crate::reason::ConfigMistakeReason;
use crate::report::ErrorSpan;

/// The heartbeat interval, the minimum election timeout and the maximum election timeout, in milliseconds.
type RaftTimingProfile = (u64, u64, u64);
const PROFILES: [(&str, RaftTimingProfile); 3] =
    [("steady", (50, 150, 300)), ("balanced", (30, 100, 200)), ("fast", (20, 60, 120))];
const BALANCED: RaftTimingProfile = (30, 100, 200);

/// The upper limit for election timeouts: one minute. The lease lasts as long as the maximum election timeout, so this
/// limit also bounds the failover delay and the quarantine after startup.
const MAX_ELECTION_MS: u64 = 60_000;

/// Returns the Raft timings, or `None` if the heartbeat interval, the election timeouts and the lease are inconsistent.
pub(super) fn timing(c: &mut ConfigChecker, raft: Option<&raw::RawRaftConfig>) -> Option<RaftTiming> {
    let profile = raft.map_or(&None, |r| &r.profile);
    let profile = c.choice("raft.profile", profile, "steady, balanced, fast", &PROFILES);
    let (heartbeat, min, max) = profile.unwrap_or(BALANCED);
    // Require at least 5 ms. With a shorter interval, a busy host would regularly send its heartbeats late.
    let heartbeat_ms = raft.map_or(&None, |r| &r.heartbeat_ms);
    let heartbeat = c.number("raft.heartbeat_ms", heartbeat_ms, heartbeat, 5..=MAX_ELECTION_MS);
    let (min, max) = election(c, raft, (min, max))?;
    let places = places(raft);
    let timing = RaftTiming {
        heartbeat: Duration::from_millis(heartbeat),
        election_min: Duration::from_millis(min),
        election_max: Duration::from_millis(max),
    };
    let mut holds = true;
    if min >= max {
        c.refuse(ConfigMistakeReason::ElectionOrder { min, max }, places.clone());
        holds = false;
    }
    // A follower must be able to miss one heartbeat without campaigning (Raft paper, section 5.6:
    // broadcast time << election timeout).
    if 2 * heartbeat >= min {
        c.refuse(ConfigMistakeReason::HeartbeatElection { heartbeat, min }, places.clone());
        holds = false;
    }
    // The leader must be able to miss one acknowledgement without losing its permit (FENCING.md, F-a).
    if timing.heartbeat * 2 >= timing.usable_lease() {
        let ms = |d: Duration| d.as_secs_f64() * 1000.0;
        let reason = ConfigMistakeReason::LeaseTooShort {
            heartbeat,
            lease: max,
            drift: ms(timing.lease() / 100),
            margin: ms(timing.margin()),
            left: ms(timing.usable_lease()),
        };
        c.refuse(reason, places);
        holds = false;
    }
    holds.then_some(timing)
}

/// Returns the election timeouts from `raft.election_ms`, or `profile` if that key is not set.
fn election(
    c: &mut ConfigChecker,
    raft: Option<&raw::RawRaftConfig>,
    profile: (u64, u64),
) -> Option<(u64, u64)> {
    let Some(list) = raft.and_then(|r| r.election_ms.as_ref()) else { return Some(profile) };
    let [min, max] = list.get_ref().as_slice() else {
        let reason = ConfigMistakeReason::ElectionCount { count: list.get_ref().len() };
        c.refuse(reason, vec![(list.span(), "not [least, most]")]);
        return None;
    };
    let min = election_timeout_ms(c, min);
    let max = election_timeout_ms(c, max);
    Some((min?, max?))
}

fn election_timeout_ms(c: &mut ConfigChecker, value: &toml::Spanned<i64>) -> Option<u64> {
    let number = u64::try_from(*value.get_ref()).ok();
    let number = number.filter(|n| (1..=MAX_ELECTION_MS).contains(n));
    if number.is_none() {
        // Call `number` only to report the usual range error. Its default does not matter, because the file is
        // refused.
        c.number("raft.election_ms", &Some(value.clone()), 0, 1..=MAX_ELECTION_MS);
    }
    number
}

/// Returns the spans of the timing keys in `[raft]`, for highlighting in an error.
fn places(raft: Option<&raw::RawRaftConfig>) -> Vec<ErrorSpan> {
    let Some(raft) = raft else { return vec![] };
    let mut places: Vec<ErrorSpan> = Vec::new();
    places.extend(raft.heartbeat_ms.as_ref().map(|v| (v.span(), "heartbeat")));
    places.extend(raft.election_ms.as_ref().map(|v| (v.span(), "election min and max")));
    places.extend(raft.profile.as_ref().map(|v| (v.span(), "the profile for what is not given")));
    places
}
