//! The engine's timings, and the relations between them. Those that operators set are in `config/`.

use std::time::Duration;

use super::backoff::Backoff;
pub(super) use crate::model::CANDIDATE_STAGGER;
use crate::model::route::{ASSOCIATION_TIMEOUT, READ_DEADLINE};

/// How often the engine takes a step without an event: while it waits for something, and at rest.
pub(super) const BUSY_TICK: Duration = Duration::from_millis(10);
pub(super) const IDLE_TICK: Duration = Duration::from_millis(100);

// Reports between members

/// How often a member reports to each other one.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// How long a report may take to arrive. So a fact in a report may be that much older than it seems.
pub const REPORT_DEADLINE: Duration = Duration::from_millis(500);

/// A member that has not reported for this long counts as unreachable.
pub const REPORT_TIMEOUT: Duration = Duration::from_millis(2_500);

const _: () = {
    assert!(ms(REPORT_TIMEOUT) >= 2 * ms(REPORT_INTERVAL) + ms(REPORT_DEADLINE), "one report may get lost");
};

// Elections and claims

/// The shortest silence after which a voter counts as absent. A busy host sometimes stalls for some hundred milliseconds.
pub(super) const ABSENCE_MIN: Duration = Duration::from_secs(1);

/// The longest sync for which a member with a slow disk gets extra time.
pub(super) const TOLERATED_SYNC: Duration = Duration::from_secs(1);

/// How long a member ignores its leader after it has seen that leader's process end. A leader that still sends afterwards
/// is alive.
pub const DEAD_LEADER_PERIOD: Duration = Duration::from_secs(1);

/// The longest pause after a failed election. It is short, because the pause also delays the first election after the
/// fault has cleared.
pub(super) const ELECTION_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The longest wait for the target of a transfer. The group has no leader meanwhile.
pub const LONGEST_TRANSFER: Duration = Duration::from_secs(5);

/// How long a leader may lack a lease before it falls silent. A voter of version 0.3 acknowledges nothing while it syncs
/// an entry, so this time has to outlast a few slow syncs in a row.
pub(super) const LEASELESS_LIMIT: Duration = Duration::from_secs(3);

/// After this many election timeouts without an append, a follower reports that it has no quorum.
pub(super) const LEADER_SILENCE_TIMEOUTS: u32 = 2;

/// How long the leader of a group that has restarted waits for a report from the owner. Meanwhile the routes stay where
/// they are.
pub(super) const OWNER_WAIT: Duration = Duration::from_secs(2);

/// After a failover, the replaced owner keeps its zone's tables if it acknowledges the new leader within this time. The
/// replaced owner may only have stalled, and even have voted for this leader.
pub(super) const REPLACED_OWNER_WAIT: Duration = Duration::from_millis(20);

/// How long a leader that could serve no client waits for the previous owner to return. The owner's HAProxy may still
/// be serving, and its vipd restarts within seconds. After this time the owner's host counts as lost. This leader then
/// claims the VIP all the same, because its own health check may be wrong.
pub(super) const OWNER_RESTART_WAIT: Duration = Duration::from_secs(5);

const _: () = {
    assert!(ms(OWNER_WAIT) > ms(REPORT_INTERVAL) + ms(REPORT_DEADLINE), "a running owner reports in time");
};

// The log and the membership

/// How long a proposal may take before it is repeated.
pub(super) const PROPOSAL_WAIT: Duration = Duration::from_secs(1);

/// The pause after the log has refused a proposal. A new leader's log accepts nothing until its first append is
/// acknowledged, which takes a round trip. Without a quorum, the proposal is repeated ten times a second.
pub(super) const PROPOSAL_RETRY: Backoff =
    Backoff { first: Duration::from_millis(1), longest: Duration::from_millis(100) };

/// After this time a joint membership counts as abandoned: its two entries are normally a round trip apart.
pub(super) const JOINT_MEMBERSHIP_LIMIT: Duration = Duration::from_secs(1);

/// The pause after a change of the membership, and between two checks of it.
pub(super) const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Only a learner that is older than this is reported. An operator who adds a member and promotes it at once gets no
/// warning.
pub(super) const LEARNER_GRACE: Duration = Duration::from_secs(10);

// Moves

/// How much longer than one attempt a handover waits for the calls in flight.
pub(super) const CALL_END_MARGIN: Duration = Duration::from_millis(100);

/// How long the first swaps wait for the address. Adding it takes well under a millisecond, and 160 ms on a host that is
/// overloaded. A member without the address serves nobody, and the former owner may still serve until the routes move.
pub(super) const ADDRESS_WAIT: Duration = Duration::from_secs(1);

/// Replaces [`ADDRESS_WAIT`] if the kernel refuses all the missing addresses, because waiting longer would not help.
pub(super) const REFUSED_ADDRESS_WAIT: Duration = Duration::from_millis(50);

/// After this time a move counts as ended, even if a route table does not show it yet; `status` then says degraded.
/// When all tables show it, the ledger gets a second entry.
pub(super) const MOVE_LIMIT: Duration = Duration::from_secs(5);

/// The shortest time between two moves that operators ask for. A script that repeats itself must not disturb clients
/// all the time (FAULTS 67).
pub(super) const TRANSFER_INTERVAL: Duration = Duration::from_secs(1);

/// How long an owner waits after a handover was called off, before it starts another one by itself. The pause grows,
/// because each attempt adds entries to a log that may be slow, and those delay the next attempt.
pub(super) const HANDOVER_RETRY: Backoff =
    Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(3) };

/// How long SIGTERM waits for the handover.
pub const STOP_DEADLINE: Duration = Duration::from_secs(10);

/// How long a member that stops waits after a refused handover, before it requests the next one.
pub(super) const STOP_RETRY: Duration = Duration::from_millis(100);

/// How long a route may be stranded (lead to no member that serves) before the owner hands over. The owner makes three
/// attempts in this time.
pub(super) const STRANDED_LIMIT: Duration = Duration::from_secs(5);

/// How long a member waits after a failed turn (`choice/turns.rs`), if another turn is worth trying: either no client
/// is served, so a move costs nothing, or there is evidence that the member can help.
pub(super) const FREE_TURN_RETRY: Backoff =
    Backoff { first: Duration::from_secs(10), longest: Duration::from_secs(3_600) };

/// Replaces [`FREE_TURN_RETRY`] if nothing suggests that the member can help, and one of these holds: the move would
/// disturb clients that are served, or the member reports that it cannot reach EC2.
pub(super) const COSTLY_TURN_RETRY: Backoff = Backoff { first: Duration::from_secs(600), ..FREE_TURN_RETRY };

/// If a member gets its routes back and loses them again within this time, the return counts as failed, unless an
/// operator took the routes away.
pub(super) const PROBATION: Duration = Duration::from_secs(60);

/// The least wait after a failback that failed. `policy.min_hold_s` may be zero, and doubling that would not help.
pub(super) const FAILBACK_RETRY: Duration = Duration::from_secs(2);

/// The longest wait after a failback that failed, unless `policy.min_hold_s` is longer.
pub(super) const FAILBACK_RETRY_LONGEST: Duration = Duration::from_secs(3_600);

const _: () = {
    assert!(ms(ASSOCIATION_TIMEOUT) < ms(MOVE_LIMIT), "a slow association ends within its move");
    assert!(
        ms(ASSOCIATION_TIMEOUT) + ms(MOVE_LIMIT) < ms(STOP_DEADLINE),
        "a stopping owner waits for its call"
    );
    assert!(
        ms(READ_WAIT) + ms(ASSOCIATION_TIMEOUT) <= ms(STRANDED_LIMIT),
        "an owner does not give way during its first call"
    );
    assert!(ms(ADDRESS_WAIT) < ms(MOVE_LIMIT), "a move swaps before it ends");
    assert!(ms(MOVE_LIMIT) + ms(PROPOSAL_WAIT) < ms(STOP_DEADLINE), "a stopping owner sees its move end");
};

// Zonal routing

/// How long the first owner of a group that wants zonal routing leaves the routes alone. They may be right already, and
/// the assignment needs the members' reports and one read.
pub(super) const FIRST_ASSIGNMENT_WAIT: Duration = OWNER_WAIT.saturating_add(Duration::from_secs(1));

/// How often the assignment is recomputed even if no member has changed. The tables or their zones may have changed.
pub(super) const ASSIGNMENT_REVIEW_INTERVAL: Duration = Duration::from_millis(250);

/// How long a target that EC2 has refused is the last choice.
pub(super) const TARGET_RETRY: Duration = Duration::from_secs(30);

/// How often the owner reads the subnets. A reload reads them at once.
pub(super) const ZONE_READ_INTERVAL: Duration = Duration::from_secs(60);

/// The pause after a read of the subnets has failed.
pub(super) const ZONE_RETRY_PAUSE: Duration = Duration::from_secs(5);

const _: () = {
    assert!(ms(FIRST_ASSIGNMENT_WAIT) < ms(MOVE_LIMIT), "the first move waits for the first assignment");
};

// Elastic IPs

/// How long an Elastic IP stays with a member whose vipd is silent, while its service port answers. The time is limited
/// because nobody checks the member's HAProxy meanwhile. It covers a restart of 30 s.
pub(super) const UNATTENDED_LIMIT: Duration = Duration::from_secs(35);

/// How long an unfit member keeps an Elastic IP if its health checks do not fail and the probes are inconclusive.
/// Moving the Elastic IP would take just as long.
pub(super) const ELASTIC_IP_PATIENCE: Duration = Duration::from_secs(3);

/// How long packets may still arrive at the former member after EC2 shows the new association.
pub const ASSOCIATION_LAG: Duration = Duration::from_secs(8);

/// How long a host that shuts down stays after EC2 shows its last route elsewhere, even if no packet enters meanwhile.
pub(super) const LAST_ROUTE_WAIT: Duration = Duration::from_secs(5);

/// A member gives its clients away this long before a scheduled event, plus `relay.limit_s`. The margin covers a slow EC2 and
/// a wrong clock.
pub(super) const SCHEDULED_EVENT_MARGIN: Duration = Duration::from_secs(300);

// Probes of the service ports

/// How often each port is probed while all is well.
pub const PORT_PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a probe waits for its answer. It is also the interval while a verdict is urgent.
pub const PORT_PROBE_TIMEOUT: Duration = Duration::from_millis(120);

/// After this many probes in a row without an answer, a port counts as closed.
pub const PORT_PROBE_MISSES: u32 = 3;

/// How long the observers have to agree that a member's port is closed.
pub(super) const UNREACHABLE_LIMIT: Duration = Duration::from_millis(2_500);

/// A member may take over the clients of an unreachable member, and then become unreachable itself. If that happens
/// within this time, we assume that the fault moves with the clients.
pub(super) const FOLLOWING_FAULT_PERIOD: Duration = Duration::from_secs(600);

const _: () = {
    assert!(
        ms(PORT_PROBE_TIMEOUT) * 3 < 500,
        "the probes delay the move from a lost host by less than half a second"
    );
    assert!(
        ms(UNREACHABLE_LIMIT) > 2 * ms(PORT_PROBE_INTERVAL),
        "a port that is closed everywhere is noticed everywhere first"
    );
};

// Reads and swaps

/// How long an earlier call may still take effect: EC2 accepts a signature for 15 minutes (AWS SigV4, request expiry).
/// While there may be such a call, the routes are read often.
pub(super) const SIGNATURE_LIFETIME: Duration = Duration::from_secs(15 * 60);

/// How far a read may lag behind the true routes (FAULTS 42).
pub(super) const READ_LAG: Duration = Duration::from_secs(15);

/// How long reads may still show the old routes after a move. The swaps may take several attempts, and reads lag behind
/// the last one.
pub(super) const MOVE_READ_LAG: Duration = READ_LAG.saturating_mul(4);

/// How long a failed swap waits for a read before it is repeated without one. A read may show that the route has to be
/// created, or needs no swap.
pub(super) const READ_WAIT: Duration = Duration::from_secs(1);

/// The pause between two writes of one route to the same target. Reads may lag behind writes, and something else may
/// keep changing the route.
pub(super) const REWRITE_PAUSE: Backoff =
    Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(10) };

/// A route that was left alone for this long starts again with the first pause.
pub(super) const REWRITE_MEMORY: Duration = Duration::from_secs(60);

/// The time within which changes of a route by somebody else are counted.
pub(super) const CONTENTION_WINDOW: Duration = Duration::from_secs(60);

/// How often EC2's budget for changes grows by one call.
pub(super) const BUDGET_REFILL_INTERVAL: Duration = Duration::from_millis(200);

/// How often a member that does not own the VIP reads the routes. The read shows whether EC2 answers, renews the
/// credentials, and keeps a connection open.
pub(super) const FOLLOWER_READ_INTERVAL: Duration = Duration::from_secs(20);

/// Replaces [`FOLLOWER_READ_INTERVAL`] while EC2 does not answer. The member should notice a recovery soon, because it
/// may be the only one that can take over.
pub(super) const CUT_OFF_READ_INTERVAL: Duration = Duration::from_secs(5);

/// The first reads after a claim come sooner, because they end the move. Each pair is an age of the claim, and the
/// interval between reads until that age.
pub(super) const FIRST_READS: [(Duration, Duration); 2] = [
    (Duration::from_millis(500), Duration::from_millis(250)),
    (Duration::from_secs(1), Duration::from_millis(500)),
];

/// How long after a claim the routes are read often.
pub(super) const FAST_READ_PERIOD: Duration = Duration::from_secs(15);

/// The interval of these frequent reads, and the pause after a read that failed.
pub(super) const FAST_READ_INTERVAL: Duration = Duration::from_secs(1);

/// How long a read may take before its answer counts as lost.
pub(super) const READ_TIMEOUT: Duration = READ_DEADLINE.saturating_add(Duration::from_secs(5));

/// How long an interface counts as gone, unless a read shows it sooner. After this time we assume that it exists, and
/// the next swap tests that.
pub(super) const INTERFACE_GONE_PERIOD: Duration = Duration::from_secs(60);

const _: () = {
    assert!(ms(FAST_READ_PERIOD) >= ms(READ_LAG), "reads are frequent for as long as they may lag");
    assert!(ms(FIRST_READS[1].1) < ms(FAST_READ_INTERVAL), "reads slow down as a claim ages");
    assert!(ms(REWRITE_MEMORY) > ms(REWRITE_PAUSE.longest), "a pause does not reset the back-off");
    assert!(
        ms(STRANDED_LIMIT) > 3 * ms(REWRITE_PAUSE.first),
        "an owner makes three attempts before it gives way"
    );
};

// DryRuns

/// How often a member sends a DryRun. It counts against the account's budget of changes, which a move needs.
pub(super) const DRY_RUN_INTERVAL: Duration = Duration::from_secs(60);

/// How soon a denial is checked again if the policy may have been corrected since. Also the pause between the
/// checks of tables that EC2 denies to the owner.
pub(super) const DENIAL_RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The delay between the owner's report of a denial and this member's check of that table. A change of policy
/// takes some seconds to reach all members, and the owner trusts only answers from after its denial.
pub(super) const POLICY_LAG: Duration = Duration::from_secs(5);

/// The time after a move, or after the start of this member, in which no DryRun is sent.
pub(super) const DRY_RUN_QUIET_PERIOD: Duration = Duration::from_secs(10);

const _: () = {
    assert!(ms(POLICY_LAG) > ms(REPORT_DEADLINE), "the owner trusts the answer to that check");
};

// The address on the interface

/// How long an attempt to change an address may stay unanswered before the next one. netlink answers within microseconds,
/// and its adapter gives up after a second.
pub(super) const ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause after an attempt that changed nothing. It doubles each time the kernel refuses.
pub(super) const ADDRESS_RETRY: Backoff =
    Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(10) };

/// How long a member counts as unhealthy after the kernel refused the address. Then it may try again, so a host that
/// was repaired needs no operator. The time doubles with each further refusal. Otherwise the VIP would go back and forth
/// between two hosts that both refuse it.
pub(super) const REFUSAL_PENALTY: Backoff =
    Backoff { first: Duration::from_secs(600), longest: Duration::from_secs(3_600) };

/// How long a member keeps the address after the last route has moved away. The host still has to answer packets that
/// arrived before the move. The kernel drops answers from an address that is gone, and the client would wait in vain.
pub const ADDRESS_LINGER: Duration = Duration::from_secs(1);

/// How long a member that has lost the VIP waits for the new owner's report before it reads the routes itself.
pub(super) const RELEASE_READ_DELAY: Duration = Duration::from_secs(1);

/// How long the last owner waits for a quorum before it restores its address without one. A member that has just
/// started learns of a newer owner within this time.
pub(super) const QUORUM_WAIT: Duration = Duration::from_secs(2);

const _: () = {
    assert!(ms(QUORUM_WAIT) > ms(REPORT_INTERVAL), "a member hears of a newer owner first");
};

// Forwarding

/// How often the relay repeats its directions, probes and counts.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Replaces [`PROBE_INTERVAL`] for the probes while connections depend on their result. TCP repeats a lost packet after
/// 200, 600 and 1400 ms, so a lost host is detected by the second retransmission.
pub(super) const FAST_PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// An answer that is this much older than the newest probe belongs to an earlier probe. The tolerance is needed because
/// the kernel's timestamps are only accurate to a tick.
pub(super) const PROBE_LATE: Duration = Duration::from_millis(50);

/// After this time and this many probes without an answer, the tunnel to a member counts as broken.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_millis(2_500);
pub(super) const PROBE_MISSES: u32 = 3;

/// Replaces [`PROBE_TIMEOUT`] for a member that has never answered. It may still be starting.
pub(super) const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// After a failover, the lost owner's kernel must answer a probe within this time. Otherwise its host counts as gone,
/// and its clients get their resets.
pub(super) const FAILOVER_PROBE_WAIT: Duration = Duration::from_millis(250);

/// How long a former owner keeps its connections after its HAProxy has stopped answering. HAProxy may only have
/// stalled: half a second is enough to fail the check, and closing a connection cannot be undone.
pub(super) const STALL_GRACE: Duration = Duration::from_millis(1_500);

/// The longest time for which the address stays after [`STALL_GRACE`], while the connections are being closed.
pub(super) const CLOSE_WAIT: Duration = Duration::from_secs(3);

/// How long a former owner keeps its connections while the owner's host does not answer probes.
pub(super) const CUT_OFF_GRACE: Duration = Duration::from_secs(15);

/// How long a new owner's directions take to reach every kernel, if several messages get lost.
pub(super) const DIRECTIONS_LAG: Duration = Duration::from_secs(1);

/// How long a member that has just started waits for its relay before it offers to take the VIP. The set-up takes about
/// 50 ms.
pub(super) const RELAY_START_WAIT: Duration = Duration::from_secs(3);

/// How long packets may still follow the old route after a move. AWS gives no bound.
pub(super) const ROUTE_LAG_MAX: Duration = Duration::from_secs(120);

const _: () = {
    assert!(ms(PROBE_TIMEOUT) > 2 * ms(PROBE_INTERVAL), "one probe may get lost");
    assert!(ms(CUT_OFF_GRACE) > ms(FIRST_PROBE_TIMEOUT), "connections outlast a slow start of the owner");
};

const fn ms(duration: Duration) -> u128 {
    duration.as_millis()
}
