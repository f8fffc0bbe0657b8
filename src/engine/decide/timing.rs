//! The engine's timing constants, and assertions about how they relate. Configurable timings are in `config/`.

use std::time::Duration;

use super::backoff::Backoff;
pub(super) use vipd_model::CANDIDATE_STAGGER;
use vipd_model::route::{ASSOCIATION_TIMEOUT, READ_DEADLINE};

/// The intervals at which the engine steps when no event arrives. `BUSY_TICK` applies while the engine is waiting for
/// something, `REST_TICK` while nothing is wrong or under way, and `IDLE_TICK` otherwise.
pub(super) const BUSY_TICK: Duration = Duration::from_millis(10);
pub(super) const IDLE_TICK: Duration = Duration::from_millis(100);
pub(super) const REST_TICK: Duration = Duration::from_millis(250);

// Reports between members

/// How often a member sends its report to every other member.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The deadline for delivering a report. A report may therefore already be this old when it arrives.
pub const REPORT_DEADLINE: Duration = Duration::from_millis(500);

/// A member that has not reported for this long counts as unreachable.
pub const REPORT_TIMEOUT: Duration = Duration::from_millis(2_500);

/// When an assignee's report is this old, the leader asks the other members about that member. On a lossy link, appends may
/// get through while reports do not.
pub(super) const REPORT_EXPIRING: Duration = REPORT_TIMEOUT.saturating_sub(REPORT_DEADLINE);

/// How long the leader distrusts a link after a late acknowledgement. A lossy link causes another within that time.
pub(super) const LINK_PROBATION: Duration = Duration::from_secs(10);

const _: () = {
    assert!(ms(REPORT_TIMEOUT) >= 2 * ms(REPORT_INTERVAL) + ms(REPORT_DEADLINE), "one report may get lost");
    assert!(
        ms(REPORT_EXPIRING) + ms(REST_TICK) < ms(REPORT_TIMEOUT),
        "a leader at rest asks the others in time"
    );
};

// Elections and claims

/// A voter must be silent for at least this long to count as absent, because a busy host sometimes stalls for a few
/// hundred milliseconds.
pub(super) const ABSENCE_MIN: Duration = Duration::from_secs(1);

/// A member with a slow disk gets extra time to respond, in proportion to its sync time. The sync time used in that
/// calculation is capped at this value.
pub(super) const TOLERATED_SYNC: Duration = Duration::from_secs(1);

/// How long a member ignores appends from its leader after detecting that the leader's process has exited. If appends
/// still arrive after this time, the leader is alive after all.
pub const DEAD_LEADER_PERIOD: Duration = Duration::from_secs(1);

/// The longest pause after a failed election. It is short, because the pause also delays the first election after the
/// fault has cleared.
pub(super) const ELECTION_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The maximum time to wait for the target of a leadership transfer to take over. The cluster has no leader meanwhile.
pub const LONGEST_TRANSFER: Duration = Duration::from_secs(5);

/// How long a leader may go without a lease before it pauses its appends (`lead/silence.rs`). This is longer than a few slow
/// disk syncs in a row.
pub(super) const LEASELESS_LIMIT: Duration = Duration::from_secs(3);

/// After this many election timeouts without an append, a follower reports that it has no quorum.
pub(super) const LEADER_SILENCE_TIMEOUTS: u32 = 2;

/// After the whole cluster has restarted, the new leader waits this long for a report from the owner. Meanwhile the
/// routes stay where they are.
pub(super) const OWNER_WAIT: Duration = Duration::from_secs(2);

/// After a failover, the previous owner keeps its zone's tables if it acknowledges the new leader within this time. It
/// may have stalled only briefly, and may even have voted for the new leader.
pub(super) const REPLACED_OWNER_WAIT: Duration = Duration::from_millis(20);

/// If a new leader cannot serve clients itself, it waits this long for the previous owner to return. The owner's
/// HAProxy may still be serving, and its vipd restarts within seconds. After this time the owner's host counts as lost.
/// The leader then claims the VIP anyway, because its own health check may be wrong.
pub(super) const OWNER_RESTART_WAIT: Duration = Duration::from_secs(5);

const _: () = {
    assert!(ms(OWNER_WAIT) > ms(REPORT_INTERVAL) + ms(REPORT_DEADLINE), "a running owner reports in time");
};

// The log and the membership

/// How long a proposal may take before it is repeated.
pub(super) const PROPOSAL_WAIT: Duration = Duration::from_secs(1);

/// The backoff after Raft has refused a proposal. The first delay is short because a new leader refuses proposals for
/// just one round trip, until its first append is acknowledged. Without a quorum, the retries slow down to ten per
/// second.
pub(super) const PROPOSAL_RETRY: Backoff =
    Backoff { first: Duration::from_millis(1), longest: Duration::from_millis(100) };

/// A joint membership that lasts this long counts as abandoned. Normally the log entry that completes the change
/// follows after one round trip.
pub(super) const JOINT_MEMBERSHIP_LIMIT: Duration = Duration::from_secs(1);

/// The interval at which the leader checks the membership. The interval restarts after each membership change.
pub(super) const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a member may remain a learner before vipd warns about it. This avoids a warning when an operator adds a
/// member and promotes it right away.
pub(super) const LEARNER_GRACE: Duration = Duration::from_secs(10);

// Moves

/// A handover waits for in-flight EC2 calls for at most the timeout of one attempt plus this margin.
pub(super) const CALL_END_MARGIN: Duration = Duration::from_millis(100);

/// Before its first swaps, a new owner waits up to this long for the VIP to be added to its interface. Adding the
/// address normally takes well under a millisecond, but 160 ms on an overloaded host. Swapping earlier would not help:
/// the new owner cannot serve without the address, whereas the former owner may still be serving.
pub(super) const ADDRESS_WAIT: Duration = Duration::from_secs(1);

/// Replaces [`ADDRESS_WAIT`] if the kernel refuses all the missing addresses, because waiting longer would not help.
pub(super) const REFUSED_ADDRESS_WAIT: Duration = Duration::from_millis(50);

/// After this time a move counts as finished, even if a route table is not in sync yet. In that case `status` reports
/// "degraded", and a second ledger entry is written once all tables are in sync.
pub(super) const MOVE_LIMIT: Duration = Duration::from_secs(5);

/// The minimum time between two moves requested by operators. It keeps a looping script from constantly disrupting
/// clients (FAULTS 67).
pub(super) const TRANSFER_INTERVAL: Duration = Duration::from_secs(1);

/// How long an owner waits after a cancelled handover before it automatically starts another. The wait grows because
/// each attempt appends log entries, which delay the next attempt if the log is slow.
pub(super) const HANDOVER_RETRY: Backoff =
    Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(3) };

/// How long vipd waits for the handover after it receives SIGTERM.
pub const STOP_DEADLINE: Duration = Duration::from_secs(10);

/// How long a stopping member waits before it retries a refused handover.
pub(super) const STOP_RETRY: Duration = Duration::from_millis(100);

/// The owner hands over once a route has been stranded for this long. A route is stranded if it does not lead to a
/// serving member. The limit gives the owner time for three attempts to correct the route. It does not apply if another
/// member has proved that it can do what the owner cannot.
pub(super) const STRANDED_LIMIT: Duration = Duration::from_secs(5);

/// How long a member waits for its next *turn* at owning the VIP (`choice/stuck/turns.rs`) after its first failure.
pub(super) const TURN_WAIT: Duration = Duration::from_secs(10);

/// Replaces [`TURN_WAIT`] after a failed turn, if the next one would move clients that are still being served, or if the
/// member reports that it cannot reach EC2.
pub(super) const COSTLY_TURN_WAIT: Duration = Duration::from_mins(10);

/// A member's strikes (`choice/evidence/strikes.rs`) lapse when it has not failed for twice its wait, and this much more.
pub(super) const STRIKE_PROBATION: Duration = Duration::from_mins(1);

/// The wait for a return doubles from `policy.min_hold_s`, or from this if that setting is zero.
pub(super) const RETURN_WAIT_MIN: Duration = Duration::from_secs(1);

/// No wait grows beyond this.
pub(super) const STRIKE_WAIT_MAX: Duration = Duration::from_hours(1);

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

// Restarts

/// How long the members wait for a vipd that restarts. No health check runs on its host meanwhile.
pub const RESTART_WAIT: Duration = Duration::from_secs(10);

/// How long a restarting member waits for the others to reach its ports and confirm that they wait, and for a move to end.
pub(super) const RESTART_CONFIRMATION: Duration = REPORT_DEADLINE.saturating_mul(2);

// Zonal routing

/// If zonal routing is configured, the cluster's first owner waits up to this long for the first assignment before it
/// changes any route. Waiting avoids changing routes that are already correct. To compute the assignment, the owner
/// needs the members' reports and must read the routes and subnets.
pub(super) const FIRST_ASSIGNMENT_WAIT: Duration = OWNER_WAIT.saturating_add(Duration::from_secs(1));

/// How often the assignment is recomputed even if no member has changed. This picks up changes to the tables or their
/// zones.
pub(super) const ASSIGNMENT_REVIEW_INTERVAL: Duration = Duration::from_millis(250);

/// How long a member is avoided after EC2 has refused to point a route at it. During this time the member is chosen
/// only as a last resort.
pub(super) const TARGET_RETRY: Duration = Duration::from_secs(30);

/// How often the owner reads the subnets from EC2. A configuration reload triggers an immediate read.
pub(super) const ZONE_READ_INTERVAL: Duration = Duration::from_mins(1);

/// The pause after a read of the subnets has failed.
pub(super) const ZONE_RETRY_PAUSE: Duration = Duration::from_secs(5);

const _: () = {
    assert!(ms(FIRST_ASSIGNMENT_WAIT) < ms(MOVE_LIMIT), "the first move waits for the first assignment");
};

// Elastic IPs

/// For this long after a member is declared lost, its silence alone resets no connection and moves no Elastic IP. Its machine
/// may only have paused, as in a live migration, and neither step can be undone. Routes do not wait.
pub const SILENCE_GRACE: Duration = Duration::from_secs(2);

/// For this long after a host's silence, the part of [`SILENCE_GRACE`] that it has used is not available to the next one.
pub(super) const GRACE_MEMORY: Duration = Duration::from_mins(1);

/// The start of a silence that uses no grace if nobody probes the host. The probes would need about as long to notice it.
pub(super) const UNPROBED_ALLOWANCE: Duration = Duration::from_millis(350);

/// How long a member keeps an Elastic IP if its vipd is silent but its HAProxy still answers. There is a limit
/// because no health check runs meanwhile. The limit is long enough for a restart that takes 30 s.
pub(super) const UNATTENDED_LIMIT: Duration = Duration::from_secs(35);

/// How long a member in bad standing keeps an Elastic IP if its health checks have not failed and the probes are
/// inconclusive. The wait is about as long as it would take to move the Elastic IP.
pub(super) const ELASTIC_IP_PATIENCE: Duration = Duration::from_secs(3);

/// Replaces `SERVER_SPREAD` for a backend without any server, in a cluster with Elastic IPs. Templates reach the hosts one by
/// one, and a move would reset the connections of all other backends.
pub const TEMPLATE_SPREAD: Duration = Duration::from_secs(30);

/// In a cluster with Elastic IPs, the spread of a backend is its check interval plus this time, in which vipd reads the result.
pub(super) const READING_DELAY: Duration = Duration::from_secs(1);

/// The longest spread of a backend, and its spread if HAProxy's configuration does not tell the interval.
pub(super) const LONGEST_SPREAD: Duration = Duration::from_mins(1);
pub(super) const UNKNOWN_SPREAD: Duration = Duration::from_secs(5);

/// How long a host delays its shutdown after EC2 shows that its last route has moved away. The host waits even if no
/// packets arrive.
pub(super) const LAST_ROUTE_WAIT: Duration = Duration::from_secs(5);

/// A member hands over its clients ahead of an EC2 scheduled event. The lead time is `relay.limit_s`, in which most open
/// connections end, plus this margin. The margin allows for slow EC2 calls and clock errors.
pub(super) const SCHEDULED_EVENT_MARGIN: Duration = Duration::from_mins(5);

/// How long before a scheduled event the clients stop waiting for a member without a drawback. A Spot interruption gives
/// the same time.
pub(super) const SCHEDULED_EVENT_LAST_CALL: Duration = Duration::from_mins(2);
const _: () = assert!(SCHEDULED_EVENT_LAST_CALL.as_secs() < SCHEDULED_EVENT_MARGIN.as_secs());

/// How long `in-service` waits for the checks of an HAProxy that is reloaded again and again.
pub(super) const RELOADING_LIMIT: Duration = Duration::from_secs(20);

/// That wait starts anew once the checks have caught up for this long, because `vipctl in-service --wait` sees such a pause.
pub(super) const RELOAD_PAUSE: Duration = Duration::from_secs(3);

/// How long an Elastic IP's packets may still arrive at its former member, if no new connection shows that they do. Others
/// have measured three to six seconds.
pub(super) const ELASTIC_IP_LAG: Duration = Duration::from_secs(10);

/// How long after a reload the old HAProxy process may still listen.
pub(super) const RELOAD_OVERLAP: Duration = Duration::from_secs(3);

// Probes of the service ports

/// How often each port is probed while all is well.
pub const PORT_PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout of a port probe. It also serves as the probe interval when a result is needed urgently.
pub const PORT_PROBE_TIMEOUT: Duration = Duration::from_millis(120);

/// After this many probes in a row without an answer, a port counts as closed.
pub const PORT_PROBE_MISSES: u32 = 3;

/// A member's port counts as unreachable only after the members that probe it have found it closed for this long.
pub(super) const UNREACHABLE_LIMIT: Duration = Duration::from_millis(2_500);

/// How long an HAProxy that is asked may take to answer. The default health check allows the same time in a cluster without
/// Elastic IPs. Their longer wait comes from [`SILENCE_GRACE`].
pub const HAPROXY_RESPONSE_TIMEOUT: Duration = Duration::from_millis(350);

/// How long vipd remembers that a member's HAProxy has missed a probe, or that its host was silent.
pub(super) const STALL_MEMORY: Duration = Duration::from_secs(10);

const _: () = {
    assert!(
        ms(HAPROXY_RESPONSE_TIMEOUT) * 2 < 1_000,
        "asking delays the move from a frozen host by less than a second"
    );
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

/// How long an unanswered call may still take effect: EC2 accepts a signature for 15 minutes (AWS SigV4, request
/// expiry). The owner reads the routes more often while any such call may be outstanding.
pub(super) const SIGNATURE_LIFETIME: Duration = Duration::from_mins(15);

/// How far a read may lag behind the true routes (FAULTS 42).
pub(super) const READ_LAG: Duration = Duration::from_secs(15);

/// How long reads may still show the old routes after a move. This is longer than [`READ_LAG`] because a swap may take
/// several attempts, and the lag starts only with the last attempt.
pub(super) const MOVE_READ_LAG: Duration = READ_LAG.saturating_mul(4);

/// After a swap fails, the owner waits up to this long for a read of the routes before it retries. The read may show
/// that the route has to be created, or no longer needs a swap.
pub(super) const READ_WAIT: Duration = Duration::from_secs(1);

/// The backoff between repeated writes of the same target to a route. Writes may repeat because reads lag behind them,
/// or because something else keeps changing the route.
pub(super) const REWRITE_PAUSE: Backoff =
    Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(10) };

/// A route's [`REWRITE_PAUSE`] backoff is reset once the route has not been written for this long.
pub(super) const REWRITE_MEMORY: Duration = Duration::from_mins(1);

/// The sliding window for counting how many times something else has changed a route.
pub(super) const CONTENTION_WINDOW: Duration = Duration::from_mins(1);

/// The interval at which EC2's rate limiter for mutating calls refills one token.
pub(super) const BUDGET_REFILL_INTERVAL: Duration = Duration::from_millis(200);

/// How often a member that does not own the VIP reads the routes. The read shows whether EC2 answers, renews the
/// credentials, and keeps a connection open.
pub(super) const FOLLOWER_READ_INTERVAL: Duration = Duration::from_secs(20);

/// Replaces [`FOLLOWER_READ_INTERVAL`] while EC2 does not answer. The member should notice a recovery soon, because it
/// may be the only one that can take over.
pub(super) const CUT_OFF_READ_INTERVAL: Duration = Duration::from_secs(5);

/// EC2 counts as failing once its errors span this time. A follower needs two reads for that, so it knows within 40 s.
pub(super) const EC2_FAILURE_SPAN: Duration = Duration::from_secs(10);

/// The same for throttling. A follower needs three reads, because two in a row are throttled in many a busy account.
pub(super) const EC2_THROTTLING_SPAN: Duration = Duration::from_secs(30);

/// How long HAProxy has to turn clients away before `status` counts them as harmed. A short burst changes no verdict.
pub(super) const REJECTION_SPAN: Duration = Duration::from_secs(4);

/// How long most requests of a frontend have to fail before the verdict is `unknown`. A deployment is over sooner.
pub(super) const SUSPICION_SPAN: Duration = Duration::from_secs(15);

/// A series of failed requests at a quiet backend is forgotten once it has had no request for this long.
pub(super) const QUIET_SERIES_MEMORY: Duration = Duration::from_mins(10);

/// A request that has not failed within this time counts as a success until it fails, because a TCP connection or a WebSocket may never end.
pub(super) const OPEN_REQUEST_SPAN: Duration = Duration::from_secs(30);

/// How long a queue or a rate limit has to delay clients before `status` warns. Both exist to absorb a burst.
pub(super) const DELAY_SPAN: Duration = Duration::from_secs(10);

/// A backend has stopped turning clients away once its counter has rested for this long. The time bridges a reload, and is
/// too short for one burst to raise an alert, which takes 30 s.
pub(super) const REJECTION_MEMORY: Duration = Duration::from_secs(15);

/// The read intervals right after a claim. They are short because the move is waiting for a read to confirm it. In each
/// pair `(age, interval)`, the interval applies until the claim reaches that age.
pub(super) const FIRST_READS: [(Duration, Duration); 2] = [
    (Duration::from_millis(500), Duration::from_millis(250)),
    (Duration::from_secs(1), Duration::from_millis(500)),
];

/// For this long after a claim, the routes are read at least once per [`FAST_READ_INTERVAL`].
pub(super) const FAST_READ_PERIOD: Duration = Duration::from_secs(15);

/// The interval between reads during [`FAST_READ_PERIOD`], and after a failed read.
pub(super) const FAST_READ_INTERVAL: Duration = Duration::from_secs(1);

/// How long a read may take before its answer counts as lost.
pub(super) const READ_TIMEOUT: Duration = READ_DEADLINE.saturating_add(Duration::from_secs(5));

/// How long a member remembers that EC2 has reported its network interface as missing. A read that shows the interface
/// clears this state sooner. Afterwards the member assumes that the interface exists, and its next swap tests that
/// assumption.
pub(super) const INTERFACE_GONE_PERIOD: Duration = Duration::from_mins(1);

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

/// How often a member sends a DryRun. DryRuns are infrequent because they use up the same EC2 rate limit as the swaps
/// of a move.
pub(super) const DRY_RUN_INTERVAL: Duration = Duration::from_mins(1);

/// Replaces [`DRY_RUN_INTERVAL`] once after a denial has ended, and while the owner waits for proof of a permission.
pub(super) const DENIAL_RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// No DryRun is sent for this long after a move, or after this member starts.
pub(super) const DRY_RUN_QUIET_PERIOD: Duration = Duration::from_secs(10);

// The address on the interface

/// How long to wait for the result of an address change before retrying. Netlink responds within microseconds, and the
/// netlink adapter times out after a second.
pub(super) const ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);

/// The backoff before retrying an address change that had no effect. It doubles each time the kernel returns an error.
pub(super) const ADDRESS_RETRY: Backoff =
    Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(10) };

/// The maximum interval between two refreshes of the address's lifetime. The lifetime counts from the last refresh. If
/// vipd freezes, the address therefore stays for at least `lifetime_s` minus this interval.
pub(super) const REFRESH_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// How long a member counts as unhealthy after the kernel has refused to add the address. The penalty expires so that a
/// repaired host recovers without an operator. It doubles with each further refusal, to keep the VIP from bouncing
/// between two hosts that both refuse it.
pub(super) const REFUSAL_PENALTY: Backoff =
    Backoff { first: Duration::from_mins(10), longest: Duration::from_hours(1) };

/// How long a member keeps the address after the last route has moved away. The host still has to respond to packets
/// that arrived before the move. Without the address, the kernel would drop those responses and leave the clients
/// waiting.
pub const ADDRESS_LINGER: Duration = Duration::from_secs(1);

/// How long a member that has lost the VIP waits for the new owner's report before it reads the routes itself.
pub(super) const RELEASE_READ_DELAY: Duration = Duration::from_secs(1);

/// How long the most recent owner waits for a quorum before it puts the VIP back on its interface anyway. If the member
/// has just restarted, this is enough time to learn of a newer owner.
pub(super) const QUORUM_WAIT: Duration = Duration::from_secs(2);

const _: () = {
    assert!(ms(QUORUM_WAIT) > ms(REPORT_INTERVAL), "a member hears of a newer owner first");
};

// Forwarding

/// How often the relay resends its directions, probes the other members and counts its connections.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Replaces [`PROBE_INTERVAL`] while open connections depend on the probe results. TCP retransmits a lost packet after
/// 200, 600 and 1400 ms, so this interval detects a dead host in time for the second retransmission.
pub(super) const FAST_PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// A response counts for the latest probe unless its timestamp precedes the probe by at least this much. The tolerance
/// is needed because the kernel's timestamps are only accurate to a tick.
pub(super) const PROBE_LATE: Duration = Duration::from_millis(50);

/// The tunnel to a member counts as broken once there has been no response for `PROBE_TIMEOUT` and at least
/// `PROBE_MISSES` probes have gone unanswered. A silence may begin a whole interval after the last response.
pub(super) const PROBE_TIMEOUT: Duration =
    SILENCE_GRACE.saturating_add(PROBE_INTERVAL).saturating_sub(PROBE_LATE);
pub(super) const PROBE_MISSES: u32 = 3;

/// Replaces [`PROBE_TIMEOUT`] for a member that has never answered. It may still be starting.
pub(super) const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a former owner keeps its connections after its HAProxy has stopped responding. HAProxy may only have
/// stalled, since half a second is enough to fail the health check. Waiting is safer than closing the connections,
/// which cannot be undone.
pub(super) const STALL_GRACE: Duration = Duration::from_millis(1_500);

/// How long the removal of an address waits for its connections to be closed. The kernel needs the address to send the
/// resets.
pub const CONNECTION_CLOSE_WAIT: Duration = Duration::from_secs(3);

/// Returns the lifetime that lasts at least `span` in the kernel. Unlike the engine's clock, the kernel's is slewed, and
/// chrony makes it up to a twelfth faster.
pub(super) fn on_slewed_clock(span: Duration) -> Duration {
    span.saturating_add(span / 12)
}

/// How long a former owner keeps its connections while the owner's host does not answer probes.
pub(super) const CUT_OFF_GRACE: Duration = Duration::from_secs(15);

/// The time allowed for a new owner's directions to reach every kernel, even if several messages are lost.
pub(super) const DIRECTIONS_LAG: Duration = Duration::from_secs(1);

/// After startup, a member waits up to this long for its relay to be ready before it offers to take the VIP. Setting up
/// the relay takes about 50 ms.
pub(super) const RELAY_START_WAIT: Duration = Duration::from_secs(3);

/// How long packets may still follow the old route after a move. AWS gives no bound.
pub(super) const ROUTE_LAG_MAX: Duration = Duration::from_mins(2);

const _: () = {
    assert!(ms(PROBE_TIMEOUT) > 2 * ms(PROBE_INTERVAL), "one probe may get lost");
    assert!(ms(CUT_OFF_GRACE) > ms(FIRST_PROBE_TIMEOUT), "connections outlast a slow start of the owner");
};

const fn ms(duration: Duration) -> u128 {
    duration.as_millis()
}
