//! Lifelines: silent connections that close when the process at the other end exits (docs/internals/decisions/0019).
//!
//! ```text
//!   follower                                       leader
//!   maintain_lifeline --preface, envelope, term--> LifelineAcceptor::hold duplicates the descriptor, leaks it
//!                     <--one byte-----------------
//!                     <--...silence...------------ nothing but the end of the process closes it: FIN
//!   FIN --> record_leader_death, openraft's lease off --> Event::LeaderDied --> decide --> Consensus::campaign
//! ```
//!
//! Only a FIN counts as evidence that the process has exited. A reset, an error or a message proves nothing. A running
//! leader therefore always closes a lifeline with a reset.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, pending};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::TransferLeaderRequest;
use parking_lot::Mutex;
use prost::Message as _;
use rustix::net::sockopt;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::oneshot;

use super::types::{MembershipNode, Vote};
use super::{SharedRaftState, quarantine};
use vipd_api::proto;
use vipd_engine::decide::Event;
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Incarnation, Term, Time};
use vipd_runtime as runtime;
use vipd_runtime::clock;
pub use vipd_transport::conn::detect::LIFELINE as PREFACE;
use vipd_transport::tls::{CallerPrincipal, MaybeTlsStream};

/// The only byte that the leader sends on a lifeline. It confirms that the leader has accepted the lifeline.
const CONFIRMATION_BYTE: u8 = 6;

/// The idle time before TCP sends keepalive probes. A lifeline is silent, so without probes a host that lost its power
/// would count as connected for ever. Followers replace their lifelines before the probes start. So probes lost in a
/// network outage do not close a lifeline that is still in use.
const KEEPALIVE_IDLE_TIME: Duration = Duration::from_mins(1);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// The maximum size of a greeting. A real greeting takes about fifty bytes plus the cluster name.
const GREETING_MAX: usize = 512;

/// How long the greeting and its answer may take.
const OPENING_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum number of lifelines that a leader holds for one incarnation. This allows for the current lifeline, its
/// replacement, and two stale ones whose FIN was lost. If another one arrives, the leader resets the oldest. A follower
/// does not mistake a reset for the leader's exit.
const LIFELINES_PER_FOLLOWER_MAX: usize = 4;

/// The delay before reconnecting after a lifeline has broken or failed to open.
const REOPEN_PAUSE: Duration = Duration::from_millis(200);

/// How much later the lifelines to a new leader are opened, for each of its followers.
const HANDSHAKE_ALLOWANCE: Duration = Duration::from_millis(25);

/// The delay before retrying a refused pre-vote. A retry can succeed, because the voter may simply not have seen the
/// leader's FIN yet.
const PRE_VOTE_PAUSE: Duration = Duration::from_millis(5);

/// How long to keep requesting votes after the leader has exited. If nobody wins in this time, the next election has to
/// wait until the leases expire.
const CAMPAIGN_PERIOD: Duration = Duration::from_millis(100);

/// How a lifeline ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LifelineEnd {
    /// The process at the other end has exited, as far as this end can tell.
    Fin,
    /// The lifeline ended without a FIN, so the other process may still be running.
    Broken,
}

/// An established lifeline, as a future that resolves when the connection ends. Dropping it closes the lifeline.
pub type OpenLifeline = BoxFuture<'static, LifelineEnd>;

/// Establishes a lifeline on a new connection: sends `greeting` and waits for the leader to confirm with `CONFIRMATION_BYTE`.
pub async fn establish(mut wire: MaybeTlsStream, greeting: Vec<u8>) -> io::Result<OpenLifeline> {
    let length = u16::try_from(greeting.len()).map_err(io::Error::other)?;
    let words = [&PREFACE[..], &length.to_be_bytes(), &greeting].concat();
    wire.write_all(&words).await?;
    wire.flush().await?;
    if wire.read_u8().await? != CONFIRMATION_BYTE {
        return Err(io::Error::other("the other end does not hold lifelines"));
    }
    Ok(Box::pin(async move {
        let mut byte = [0];
        let read = wire.read(&mut byte).await;
        match read {
            // Any data is a protocol error, because the leader sends nothing after `CONFIRMATION_BYTE`.
            Ok(1..) => LifelineEnd::Broken,
            Ok(0) | Err(_) => {
                if wire.is_fin(&read) {
                    LifelineEnd::Fin
                } else {
                    LifelineEnd::Broken
                }
            }
        }
    }))
}

/// Accepts the followers' lifelines on the leader, and keeps them open.
#[derive(Clone)]
pub struct LifelineAcceptor(pub(super) Arc<SharedRaftState>);

/// An incoming lifeline whose greeting is valid, but which the leader has not confirmed yet.
#[derive(Debug)]
pub struct UnconfirmedLifeline {
    wire: MaybeTlsStream,
    from: Incarnation,
}

/// Why an incoming lifeline was refused.
#[derive(Debug, thiserror::Error)]
pub enum LifelineRefusal {
    #[error("the greeting cannot be read: {0}")]
    MalformedGreeting(#[from] prost::DecodeError),
    #[error("{}", .0.message())]
    SenderRefused(Box<tonic::Status>),
    #[error("{0} is not in this cluster")]
    NotMember(Incarnation),
    #[error("this member does not lead term {0}")]
    NotLeader(Term),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl LifelineAcceptor {
    /// The peer addresses from both the Raft membership and the configuration file, except those of removed members.
    pub fn peer_addresses(&self) -> BTreeSet<String> {
        let members = self.0.nodes().into_values().map(|node| node.peer);
        let removed = &self.0.applied.borrow().ledger.removed;
        let listed = self.0.configured_members.iter().filter(|m| !removed.contains(&m.name));
        members.chain(listed.map(|m| m.peer.clone())).collect()
    }

    /// Validates a lifeline greeting and returns its sender. The sender must be another member of this cluster, and this
    /// member must be the leader of the term in the greeting.
    pub fn validate_greeting(
        &self,
        principal: &CallerPrincipal,
        greeting: &[u8],
    ) -> Result<Incarnation, LifelineRefusal> {
        let greeting = proto::LifelineGreeting::decode(greeting)?;
        let raft = self.0.admit(principal, greeting.envelope.as_ref());
        let raft = raft.map_err(|status| LifelineRefusal::SenderRefused(Box::new(status)))?;
        let from = Incarnation(greeting.envelope.map_or(0, |e| e.from));
        if from == self.0.incarnation || !self.0.nodes().contains_key(&from) {
            return Err(LifelineRefusal::NotMember(from));
        }
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let leads = metrics.state == ServerState::Leader && metrics.vote.leader_id.term == greeting.term;
        if leads { Ok(from) } else { Err(LifelineRefusal::NotLeader(Term(greeting.term))) }
    }

    /// Reads and validates the greeting that follows the preface on `wire`. Until the greeting is validated, the sender
    /// is untrusted and its connection may be dropped. Dropping it is safe: the sender has not received `CONFIRMATION_BYTE` yet, so
    /// it does not interpret the FIN as this process exiting.
    pub async fn accept_greeting(
        &self,
        mut wire: MaybeTlsStream,
        principal: &CallerPrincipal,
    ) -> Option<UnconfirmedLifeline> {
        match runtime::timeout(OPENING_TIMEOUT, self.read_greeting(&mut wire, principal)).await {
            Ok(Ok(from)) => return Some(UnconfirmedLifeline { wire, from }),
            Ok(Err(why)) => tracing::debug!(%why, "a lifeline was refused"),
            Err(_) => tracing::debug!("a lifeline's greeting did not arrive in time"),
        }
        None
    }

    /// Confirms a follower's lifeline, and keeps it open until the follower disconnects or the lifeline is evicted.
    pub async fn hold(self, greeted: UnconfirmedLifeline) {
        let UnconfirmedLifeline { mut wire, from } = greeted;
        // Duplicate the descriptor before sending `CONFIRMATION_BYTE`. From then on, this end sends a FIN only if the process exits.
        let kept = match wire.tcp().as_fd().try_clone_to_owned() {
            Ok(kept) => LifelineSocketKeeper(ManuallyDrop::new(kept)),
            Err(error) => return tracing::warn!(%error, "a lifeline cannot be held"),
        };
        if let Err(error) = enable_keepalive(&kept) {
            tracing::warn!(%error, "a lifeline is not probed: it counts until this process exits if the other host dies");
        }
        match runtime::timeout(OPENING_TIMEOUT, send_confirmation(&mut wire)).await {
            Ok(Ok(())) => {
                tracing::debug!(%from, "holds a lifeline");
                let ours = self.0.lifelines.add(from);
                let mut byte = [0];
                let ended = tokio::select! {
                    // The follower has closed the lifeline, has died, or has sent something.
                    read = wire.read(&mut byte) => wire.is_fin(&read),
                    () = ours => false,
                };
                // A FIN means that the follower's process has exited, with two exceptions. The follower may have
                // renewed its lifeline, in which case the new one is already open. Or it may follow another leader, in
                // which case this member no longer leads.
                if ended && self.is_leader() && !self.0.lifelines.has_lifeline_from(from) {
                    self.0.forget_report_of(from);
                }
            }
            Ok(Err(error)) => tracing::debug!(%from, %error, "a lifeline broke before it was held"),
            Err(_) => tracing::debug!(%from, "a lifeline was not accepted in time"),
        }
        kept.reset();
    }

    fn is_leader(&self) -> bool {
        let metrics = self.0.raft.get().map(|raft| raft.server_metrics());
        metrics.is_some_and(|metrics| metrics.borrow_watched().state == ServerState::Leader)
    }

    async fn read_greeting(
        &self,
        wire: &mut MaybeTlsStream,
        principal: &CallerPrincipal,
    ) -> Result<Incarnation, LifelineRefusal> {
        let length = usize::from(wire.read_u16().await?);
        if length > GREETING_MAX {
            return Err(LifelineRefusal::Io(io::Error::other("it is too long")));
        }
        let mut greeting = vec![0; length];
        wire.read_exact(&mut greeting).await?;
        self.validate_greeting(principal, &greeting)
    }
}

async fn send_confirmation(wire: &mut MaybeTlsStream) -> io::Result<()> {
    wire.write_all(&[CONFIRMATION_BYTE]).await?;
    wire.flush().await
}

/// A duplicate descriptor of a connection (close-on-exec). Dropping this value leaks the descriptor on purpose. The
/// peer therefore sees no FIN until this process exits, whatever happens to the task or to the whole runtime.
struct LifelineSocketKeeper(ManuallyDrop<OwnedFd>);

/// Enables TCP keepalive, so that the kernel detects a dead peer.
fn enable_keepalive(line: &LifelineSocketKeeper) -> io::Result<()> {
    let LifelineSocketKeeper(fd) = line;
    sockopt::set_tcp_keepidle(&**fd, KEEPALIVE_IDLE_TIME)?;
    sockopt::set_tcp_keepintvl(&**fd, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(&**fd, KEEPALIVE_PROBES)?;
    Ok(sockopt::set_socket_keepalive(&**fd, true)?)
}

impl LifelineSocketKeeper {
    /// Closes this descriptor, and makes the kernel reset the connection when its last descriptor is closed.
    fn reset(self) {
        let fd = ManuallyDrop::into_inner(self.0);
        // With a linger time of zero, close(2) sends a reset and never a FIN (socket(7), tcp(7)).
        match sockopt::set_socket_linger(&fd, Some(Duration::ZERO)) {
            Ok(()) => drop(fd),
            // Leak the descriptor. Closing it would send a FIN, which the follower would mistake for our exit.
            Err(_) => std::mem::forget(fd),
        }
    }
}

/// The lifelines to and from this member.
#[derive(Default)]
pub(super) struct LifelineRegistry {
    /// The incoming lifelines, grouped by the follower's incarnation. Each queue has the oldest lifeline first.
    incoming: Mutex<BTreeMap<Incarnation, VecDeque<oneshot::Sender<()>>>>,
    /// Whether this member holds a lifeline to its leader.
    has_outgoing: AtomicBool,
}

impl LifelineRegistry {
    /// Registers a lifeline opened by the member `from`. The returned future resolves if the lifeline is evicted
    /// because that member has more than `LIFELINES_PER_FOLLOWER_MAX` lifelines.
    fn add(&self, from: Incarnation) -> impl Future<Output = ()> + Send + use<> {
        let (give_up, given_up) = oneshot::channel();
        let mut all = self.incoming.lock();
        all.retain(|_, lines| {
            lines.retain(|line| !line.is_closed());
            !lines.is_empty()
        });
        let lines = all.entry(from).or_default();
        lines.push_back(give_up);
        if lines.len() > LIFELINES_PER_FOLLOWER_MAX
            && let Some(oldest) = lines.pop_front()
        {
            let _ = oldest.send(());
        }
        async move {
            if given_up.await.is_err() {
                pending().await
            }
        }
    }

    /// Returns true if the given incarnation has an open lifeline to this member.
    fn has_lifeline_from(&self, of: Incarnation) -> bool {
        let all = self.incoming.lock();
        all.get(&of).is_some_and(|lines| lines.iter().any(|line| !line.is_closed()))
    }

    fn set_has_outgoing(&self, held: bool) {
        self.has_outgoing.store(held, Ordering::Relaxed);
    }

    /// The number of lifelines.
    pub(super) fn count(&self) -> usize {
        let all = self.incoming.lock();
        let of_others = all.values().flatten().filter(|line| !line.is_closed()).count();
        of_others + usize::from(self.has_outgoing.load(Ordering::Relaxed))
    }
}

/// The leader that this member follows.
#[derive(Clone, PartialEq, Eq, Debug)]
struct FollowedLeader {
    term: Term,
    leader: Incarnation,
    node: MembershipNode,
}

/// A follower's lifeline to its leader.
struct LifelineToLeader {
    term: Term,
    renew_at: Time,
    /// When this lifeline is closed, even if no replacement could be opened.
    close_at: Time,
    connection: OpenLifeline,
}

/// Holds a lifeline to the current leader, until the process exits.
pub(super) async fn maintain_lifeline(shared: Arc<SharedRaftState>) {
    let Some(raft) = shared.raft.get().cloned() else { return };
    let mut changes = raft.server_metrics();
    let mut line: Option<LifelineToLeader> = None;
    let mut not_before = (Term(0), clock::now());
    loop {
        let followed = shared.followed_leader();
        // Keep the lifeline during an election. The last leader may not have stepped down yet, and would tell all members that
        // this one has exited. In a large cluster their reports about that would delay the handover.
        let is_needed = followed.is_some() || shared.leader().is_none();
        // Close a lifeline at its maximum age, even without a replacement. Closing it ourselves is not treated as a
        // sign that the leader has exited.
        line.take_if(|line| !is_needed || clock::now() >= line.close_at);
        if let Some(followed) = followed.as_ref().filter(|followed| followed.term != not_before.0) {
            not_before = (followed.term, clock::now() + first_open_delay(shared.nodes().len()));
        }
        let held = line.as_ref().map(|line| (line.term, line.renew_at));
        let due = match &followed {
            Some(followed) => Some(next_open_time(followed.term, held, not_before)),
            None => line.as_ref().map(|line| line.close_at),
        };
        shared.lifelines.set_has_outgoing(line.is_some() && followed.is_some());
        tokio::select! {
            biased;
            end = wait_for_end(&mut line) => {
                not_before = on_lifeline_ended(&shared, &mut line, end).await;
                continue;
            }
            changed = changes.changed() => if changed.is_err() { return } else { continue },
            () = shared.clone_detector.changed() => continue,
            () = runtime::sleep(due.unwrap_or_default().since(clock::now())), if due.is_some() => {}
        }
        let Some(followed) = followed else { continue };
        // Do not cancel the connection attempt when Raft's state changes. The leader would see a FIN and conclude that
        // this process has exited. Keep watching the old lifeline, and close it only once the new one is open.
        tokio::select! {
            biased;
            end = wait_for_end(&mut line) => not_before = on_lifeline_ended(&shared, &mut line, end).await,
            opened = open(&shared, &followed) => {
                not_before = (followed.term, clock::now() + REOPEN_PAUSE);
                if let Some(connection) = opened {
                    let now = clock::now();
                    let renewal = shared.connections.renewal;
                    let renew_at = now + renewal.lifeline;
                    let close_at = now + renewal.max_age;
                    line = Some(LifelineToLeader { term: followed.term, renew_at, close_at, connection });
                }
            }
        }
    }
}

/// The clients wait for a new leader's claim, which must not wait for the TLS handshakes of the lifelines.
fn first_open_delay(members: usize) -> Duration {
    HANDSHAKE_ALLOWANCE * u32::try_from(members.saturating_sub(1)).unwrap_or_default().min(8)
}

/// Returns when to open the next lifeline to the leader of `term`.
///
/// `held` contains the current lifeline's term and renewal time. `not_before` contains the term of the last attempted
/// or lost lifeline, and the earliest time to retry. Each pair is ignored if its term differs from `term`.
fn next_open_time(term: Term, held: Option<(Term, Time)>, not_before: (Term, Time)) -> Time {
    let of_term = |it: &(Term, Time)| it.0 == term;
    let wait = Some(not_before).filter(of_term).map_or_default(|(_, until)| until);
    held.filter(of_term).map_or(wait, |(_, renew)| renew.max(wait))
}

/// Handles the end of a lifeline. A FIN means that the leader has exited. Returns the lifeline's term and the earliest
/// time to reconnect.
async fn on_lifeline_ended(
    shared: &Arc<SharedRaftState>,
    line: &mut Option<LifelineToLeader>,
    end: LifelineEnd,
) -> (Term, Time) {
    let term = line.take().map_or(Term(0), |l| l.term);
    let not_before = (term, clock::now() + REOPEN_PAUSE);
    if end == LifelineEnd::Fin || mutant::on(Mutant::ResetIsFin) {
        shared.on_leader_exited(term).await;
    } else {
        tracing::debug!(%term, "the lifeline to the leader broke");
    }
    not_before
}

async fn wait_for_end(line: &mut Option<LifelineToLeader>) -> LifelineEnd {
    match line {
        Some(line) => (&mut line.connection).await,
        None => pending().await,
    }
}

async fn open(shared: &SharedRaftState, followed: &FollowedLeader) -> Option<OpenLifeline> {
    let FollowedLeader { term, leader, node } = followed;
    let greeting = proto::LifelineGreeting { envelope: Some(shared.envelope(*leader)), term: term.0 };
    let opening = shared.connections.open_lifeline(&node.name, &node.peer, greeting.encode_to_vec());
    match runtime::timeout(OPENING_TIMEOUT, opening).await {
        Ok(Ok(held)) => return Some(held),
        Ok(Err(error)) => tracing::debug!(leader = %node.name, %error, "no lifeline to the leader"),
        Err(_) => tracing::debug!(leader = %node.name, "no lifeline to the leader in time"),
    }
    None
}

impl SharedRaftState {
    fn followed_leader(&self) -> Option<FollowedLeader> {
        let metrics = self.raft.get()?.server_metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader.filter(|l| *l != self.incarnation.0 && metrics.vote.committed)?;
        let (_, node) = metrics.membership_config.nodes().find(|(id, _)| **id == leader)?;
        let term = Term(metrics.vote.leader_id.term);
        // A clone must not open a lifeline. The leader would take it for the real member's, and so would not notice
        // when the real member exits.
        if self.promise.lock().has_declared_dead(term) || self.clone_detector.is_clone() {
            return None;
        }
        Some(FollowedLeader { term, leader: Incarnation(leader), node: node.clone() })
    }

    /// Handles a FIN on the lifeline to the leader of `term`: cancels openraft's lease and sends `Event::LeaderDied`.
    /// Does nothing if this member is in quarantine or no longer follows that leader.
    async fn on_leader_exited(&self, term: Term) {
        let Some(raft) = self.raft.get() else { return };
        let Some(leader) = self.followed_leader().filter(|f| f.term == term).map(|f| f.leader) else {
            return;
        };
        let now = clock::now();
        if now < self.quarantine.until() || !self.promise.lock().record_leader_death(term, now) {
            return;
        }
        if self.nodes().get(&leader).is_some_and(|node| self.reports.has_announced_exit(&node.name)) {
            tracing::info!(%term, %leader, "the owner's vipd has exited, as it had announced");
        } else {
            tracing::warn!(%term, %leader, "the owner's vipd has exited");
        }
        self.forget_report_of(leader);
        // Cancel openraft's lease by faking a transfer from the dead leader to itself. The only effect is that openraft
        // permanently drops that leader's lease (openraft raft_core.rs, HandleTransferLeader). Naming this member as
        // the target would instead make it campaign unconditionally.
        let vote = Vote::new_committed(term.0, leader.0);
        let request = TransferLeaderRequest::new(vote, leader.0, None);
        if let Err(error) = raft.handle_transfer_leader(request).await {
            return tracing::warn!(%error, "openraft did not process the leader's end");
        }
        let _ = self.events.send(Event::LeaderDied { term }).await;
    }

    /// Drops the last report of a member whose process has exited, so that nothing is handed over to that member.
    fn forget_report_of(&self, whom: Incarnation) {
        if let Some(node) = self.nodes().get(&whom) {
            self.reports.forget(&node.name);
        }
    }

    /// Quarantines this member because a leader that it believed dead has turned out to be alive. As in the quarantine
    /// at startup, the member grants no votes or pre-votes and does not campaign. The quarantine lasts for one lease
    /// plus the margin.
    pub(super) fn on_false_leader_death(self: &Arc<Self>, term: Term) {
        let Some(raft) = self.raft.get() else { return };
        tracing::warn!(%term, "the owner's vipd is running: only a connection to it has ended");
        raft.runtime_config().elect(false);
        let until = self.quarantine.begin();
        runtime::spawn(quarantine::enable_elections_after(Arc::clone(self), until));
    }

    /// Sleeps for the duration `after`, then requests votes repeatedly for up to [`CAMPAIGN_PERIOD`]. Gives up early if
    /// this member may not campaign, its vote has changed, or it no longer believes that the leader of `term` has
    /// exited.
    pub(super) async fn campaign(&self, term: Term, after: Duration) {
        runtime::sleep(after).await;
        let Some(raft) = self.raft.get() else { return };
        let until = clock::now() + CAMPAIGN_PERIOD;
        loop {
            // Read the vote through openraft's queue. If a vote is being saved, the read returns after that save.
            let vote = raft.with_raft_state(|state| *state.vote_ref()).await;
            let still = vote.is_ok_and(|v| v.committed && v.leader_id.term == term.0);
            let now = clock::now();
            let barred = now < self.quarantine.until()
                || self.own_membership.removed_at().is_some()
                || !self.rollback_detector.may_campaign();
            if !still || now >= until || barred || self.promise.lock().dead_leader_term(now) != term {
                return;
            }
            if raft.trigger().elect(true).await.is_err() {
                return;
            }
            runtime::sleep(PRE_VOTE_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_wait_only_within_a_term() {
        let [now, again, renew] = [100, 300, 45_000].map(Time::from_millis);
        let of = |term| (Term(term), again);
        assert_eq!(next_open_time(Term(7), None, of(7)), again, "the lifeline failed or broke");
        assert!(next_open_time(Term(8), None, of(7)) <= now, "the leader of term 7 has exited");
        assert_eq!(next_open_time(Term(7), Some((Term(7), renew)), of(7)), renew);
        assert_eq!(next_open_time(Term(7), Some((Term(7), now)), of(7)), again, "the renewal failed");
        assert!(
            next_open_time(Term(8), Some((Term(7), renew)), of(7)) <= now,
            "the open lifeline leads to the old leader"
        );
    }
}
