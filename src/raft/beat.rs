//! The clocks for heartbeats and for election timeouts, in place of openraft's single one.
//!
//! openraft would tick five times per heartbeat on every member, and check at each tick whether anything is due. That
//! would be most of what an idle member costs (docs/decisions/0031). Here a leader wakes once per heartbeat. An
//! election timeout needs openraft's ticks, so they run only on a member that has heard no leader for a while.

use std::sync::Arc;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;

use super::Shared;
use super::types::Raft;
use crate::clock;
use crate::config::Timing;
use crate::model::Time;
use crate::runtime;

/// The next action, in place of openraft's clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Beat {
    /// Send a heartbeat.
    Send,
    /// Sleep until then, because no timeout can expire earlier.
    Rest(Time),
    /// Let openraft tick, because a timeout may expire.
    Tick,
}

/// Chooses the next action. A voter needs no ticks until `election_min` after it last heard a leader, because it never
/// campaigns earlier. If it has granted a lease, it campaigns later still.
fn beat(leads: bool, heard: Time, now: Time, timing: &Timing) -> Beat {
    let rest = heard + timing.election_min;
    match () {
        () if leads => Beat::Send,
        () if now < rest => Beat::Rest(rest),
        () => Beat::Tick,
    }
}

/// Runs until Raft has stopped.
pub(super) async fn run(shared: Arc<Shared>, raft: Raft, timing: Timing) {
    let mut changes = raft.server_metrics();
    loop {
        let leads = changes.borrow_watched().state == ServerState::Leader;
        let now = clock::now();
        let beat = beat(leads, shared.contacts.last_heard(), now, &timing);
        raft.runtime_config().tick(beat == Beat::Tick);
        let nap = match beat {
            Beat::Send => {
                if raft.trigger().heartbeat().await.is_err() {
                    return;
                }
                timing.heartbeat
            }
            Beat::Rest(until) => until.since(now),
            // Check again later, so that the ticks stop if a leader has been heard meanwhile.
            Beat::Tick => timing.election_min,
        };
        // Wake on a change of state too, so that a new leader sends its first heartbeat at once.
        if let Ok(Err(_)) = runtime::timeout(nap, changes.changed()).await {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn openraft_ticks_only_where_no_leader_was_heard_for_an_election_timeout() {
        let ms = Duration::from_millis;
        let timing = Timing { heartbeat: ms(30), election_min: ms(100), election_max: ms(200) };
        let (never, heard) = (Time::default(), Time::from_millis(5_000));
        assert_eq!(beat(true, never, heard, &timing), Beat::Send);
        assert_eq!(beat(false, never, heard, &timing), Beat::Tick);
        assert_eq!(beat(false, heard, heard, &timing), Beat::Rest(heard + ms(100)));
        assert_eq!(beat(false, heard, heard + ms(99), &timing), Beat::Rest(heard + ms(100)));
        assert_eq!(beat(false, heard, heard + ms(100), &timing), Beat::Tick);
    }
}
