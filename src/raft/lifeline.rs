//! Lifelines: silent connections that close when the process at the other end exits (docs/decisions/0019).
//!
//! ```text
//!   follower: keep() --preface, envelope, term--> leader: Lifelines::hold()   duplicates the descriptor, leaks it
//!                    <--one byte-----------------
//!                    <--...silence...------------ nothing but the end of the process closes it: FIN
//!   FIN --> Promise::see_end, openraft's lease off --> Event::LeaderDied --> decide --> Group::campaign
//! ```
//!
//! A FIN is the only evidence. A reset, an error or a message proves nothing. A living leader that has to give up a
//! lifeline closes it by a reset.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::{BoxFuture, pending};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::TransferLeaderRequest;
use prost::Message as _;
use rustix::net::sockopt;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::oneshot;

use super::types::{Node, Vote};
use super::{Shared, quarantine};
use crate::clock;
use crate::decide::Event;
use crate::model::{Incarnation, Term, Time};
use crate::mutant::{self, Mutant};
use crate::proto;
use crate::runtime;
use crate::tls::{Principal, Wire};

/// The first bytes of a lifeline. They are as long as HTTP/2's preface, and no other protocol begins with them.
pub const PREFACE: [u8; 24] = *b"LIFELINE vipd/1\r\n\r\nFIN\r\n";

/// The leader's only byte. It says that the leader holds the other end.
const HELD: u8 = 6;

/// The idle time before TCP sends keepalive probes. A lifeline is silent, so without probes a host that lost its power
/// would count as connected for ever. Followers renew their lifelines before this time has passed, so the probes cannot
/// close a needed lifeline during a network outage.
const KEEPALIVE_IDLE_TIME: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const PROBES: u32 = 3;

/// The longest greeting: the name of a cluster, and fifty bytes.
const GREETING_MAX: usize = 512;

/// How long the greeting and its answer may take.
const OPENING_TIMEOUT: Duration = Duration::from_secs(1);

/// The most lifelines that a leader holds for one incarnation: the one in use, its replacement, and two whose close
/// never arrived. Beyond that, the oldest is reset. A follower does not mistake a reset for the leader's exit.
const HELD_MAX: usize = 4;

/// The pause after a lifeline could not be opened, or broke.
const REOPEN_PAUSE: Duration = Duration::from_millis(200);

/// The pause before a refused pre-vote is repeated. The voter may not have read the FIN on its own lifeline yet.
const PRE_VOTE_PAUSE: Duration = Duration::from_millis(5);

/// How long to ask for votes after the leader has exited. Any later election waits for the leases to expire.
const CAMPAIGN_PERIOD: Duration = Duration::from_millis(100);

/// How a lifeline ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// The process at the other end has exited, as far as this end can tell.
    Fin,
    /// Anything else. It says nothing about the other process.
    Broken,
}

/// A lifeline that is held. It resolves when the lifeline ends. Dropping it closes the lifeline.
pub type Held = BoxFuture<'static, End>;

/// Sends the greeting on a new connection and waits for the leader's byte. From then on the lifeline is held.
pub async fn grasp(mut wire: Wire, greeting: Vec<u8>) -> io::Result<Held> {
    let length = u16::try_from(greeting.len()).map_err(io::Error::other)?;
    let words = [&PREFACE[..], &length.to_be_bytes(), &greeting].concat();
    wire.write_all(&words).await?;
    wire.flush().await?;
    if wire.read_u8().await? != HELD {
        return Err(io::Error::other("the other end does not hold lifelines"));
    }
    Ok(Box::pin(async move {
        let mut byte = [0];
        let read = wire.read(&mut byte).await;
        match read {
            // The leader never sends anything more.
            Ok(1..) => End::Broken,
            Ok(0) | Err(_) => {
                if wire.is_fin(&read) {
                    End::Fin
                } else {
                    End::Broken
                }
            }
        }
    }))
}

/// The leader's side of the lifelines that other members hold.
#[derive(Clone)]
pub struct Lifelines(pub(super) Arc<Shared>);

/// A lifeline with a valid greeting, which is not held yet.
#[derive(Debug)]
pub struct Greeted {
    wire: Wire,
    from: Incarnation,
}

/// Why a lifeline is not held.
#[derive(Debug, thiserror::Error)]
pub enum Unheld {
    #[error("the greeting cannot be read: {0}")]
    Garbled(#[from] prost::DecodeError),
    #[error("{}", .0.message())]
    Stranger(Box<tonic::Status>),
    #[error("{0} is not in this group")]
    NotMember(Incarnation),
    #[error("this member does not lead term {0}")]
    NotLeader(Term),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Lifelines {
    /// The peer addresses from both the Raft membership and the configuration file, except those of removed members.
    pub fn addresses(&self) -> BTreeSet<String> {
        let members = self.0.nodes().into_values().map(|node| node.peer);
        let removed = &self.0.applied.borrow().ledger.removed;
        let listed = self.0.members.iter().filter(|m| !removed.contains(&m.name));
        members.chain(listed.map(|m| m.peer.clone())).collect()
    }

    /// The sender of a greeting, if it may hold a lifeline to this member. It must be another member of this group, and
    /// the greeting must name the term that this member leads.
    pub fn admit(&self, principal: &Principal, greeting: &[u8]) -> Result<Incarnation, Unheld> {
        let greeting = proto::LifelineGreeting::decode(greeting)?;
        let raft = self.0.admit(principal, greeting.envelope.as_ref());
        let raft = raft.map_err(|status| Unheld::Stranger(Box::new(status)))?;
        let from = Incarnation(greeting.envelope.map_or(0, |e| e.from));
        if from == self.0.me || !self.0.nodes().contains_key(&from) {
            return Err(Unheld::NotMember(from));
        }
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let leads = metrics.state == ServerState::Leader && metrics.vote.leader_id.term == greeting.term;
        if leads { Ok(from) } else { Err(Unheld::NotLeader(Term(greeting.term))) }
    }

    /// Reads and checks the greeting on `wire`, after the preface. Until then the sender is a stranger, and its
    /// connection may be dropped. Dropping it is safe: the sender takes a FIN for the exit of this process only after
    /// it has received the byte `HELD`.
    pub async fn greet(&self, mut wire: Wire, principal: &Principal) -> Option<Greeted> {
        match runtime::timeout(OPENING_TIMEOUT, self.greeted(&mut wire, principal)).await {
            Ok(Ok(from)) => return Some(Greeted { wire, from }),
            Ok(Err(why)) => tracing::debug!(%why, "a lifeline was refused"),
            Err(_) => tracing::debug!("a lifeline's greeting did not arrive in time"),
        }
        None
    }

    /// Holds one lifeline until its other end is gone.
    pub async fn hold(self, greeted: Greeted) {
        let Greeted { mut wire, from } = greeted;
        // The descriptor is duplicated before the first byte is sent. From then on this end closes by a reset only.
        let kept = match wire.tcp().as_fd().try_clone_to_owned() {
            Ok(kept) => Kept(ManuallyDrop::new(kept)),
            Err(error) => return tracing::warn!(%error, "a lifeline cannot be held"),
        };
        if let Err(error) = probe(&kept) {
            tracing::warn!(%error, "a lifeline is not probed: it counts until this process exits if the other host dies");
        }
        match runtime::timeout(OPENING_TIMEOUT, say_held(&mut wire)).await {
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
                if ended && self.leads() && !self.0.lifelines.holds(from) {
                    self.0.forget(from);
                }
            }
            Ok(Err(error)) => tracing::debug!(%from, %error, "a lifeline broke before it was held"),
            Err(_) => tracing::debug!(%from, "a lifeline was not accepted in time"),
        }
        kept.reset();
    }

    fn leads(&self) -> bool {
        let metrics = self.0.raft.get().map(|raft| raft.server_metrics());
        metrics.is_some_and(|metrics| metrics.borrow_watched().state == ServerState::Leader)
    }

    async fn greeted(&self, wire: &mut Wire, principal: &Principal) -> Result<Incarnation, Unheld> {
        let length = usize::from(wire.read_u16().await?);
        if length > GREETING_MAX {
            return Err(Unheld::Io(io::Error::other("it is too long")));
        }
        let mut greeting = vec![0; length];
        wire.read_exact(&mut greeting).await?;
        self.admit(principal, &greeting)
    }
}

async fn say_held(wire: &mut Wire) -> io::Result<()> {
    fault!(wait "lifeline.admitted", error(e) => return Err(e));
    wire.write_all(&[HELD]).await?;
    wire.flush().await
}

/// A second descriptor of a connection (close-on-exec). If it is dropped, it stays open until the process exits. So the
/// other end reads no FIN before that, whatever happens to the task or to the whole runtime.
struct Kept(ManuallyDrop<OwnedFd>);

/// Makes the kernel check whether the other end still exists.
fn probe(line: &Kept) -> io::Result<()> {
    let Kept(fd) = line;
    sockopt::set_tcp_keepidle(&**fd, KEEPALIVE_IDLE_TIME)?;
    sockopt::set_tcp_keepintvl(&**fd, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(&**fd, PROBES)?;
    Ok(sockopt::set_socket_keepalive(&**fd, true)?)
}

impl Kept {
    /// Closes the connection by a reset, once no other descriptor of it is open.
    fn reset(self) {
        let fd = ManuallyDrop::into_inner(self.0);
        // With a linger time of zero, close(2) sends a reset and never a FIN (socket(7), tcp(7)).
        match sockopt::set_socket_linger(&fd, Some(Duration::ZERO)) {
            Ok(()) => drop(fd),
            // It is better to lose a descriptor than to send a false FIN.
            Err(_) => std::mem::forget(fd),
        }
    }
}

/// The lifelines to and from this member.
#[derive(Default)]
pub(super) struct Registry {
    /// The lifelines that other members hold to this member, by incarnation, the oldest first.
    others: Mutex<BTreeMap<Incarnation, VecDeque<oneshot::Sender<()>>>>,
    /// Whether this member holds a lifeline to its leader.
    has_own: AtomicBool,
}

impl Registry {
    /// Adds a lifeline of `from`. The future resolves when that lifeline has to be given up.
    fn add(&self, from: Incarnation) -> impl Future<Output = ()> + Send + use<> {
        let (give_up, given_up) = oneshot::channel();
        let mut all = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, lines| {
            lines.retain(|line| !line.is_closed());
            !lines.is_empty()
        });
        let lines = all.entry(from).or_default();
        lines.push_back(give_up);
        if lines.len() > HELD_MAX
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

    /// Whether `of` holds a lifeline.
    fn holds(&self, of: Incarnation) -> bool {
        let all = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(&of).is_some_and(|lines| lines.iter().any(|line| !line.is_closed()))
    }

    fn note_own(&self, held: bool) {
        self.has_own.store(held, Ordering::Relaxed);
    }

    /// The number of lifelines.
    pub(super) fn count(&self) -> usize {
        let all = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        let of_others = all.values().flatten().filter(|line| !line.is_closed()).count();
        of_others + usize::from(self.has_own.load(Ordering::Relaxed))
    }
}

/// The leader that this member follows.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Followed {
    term: Term,
    leader: Incarnation,
    node: Node,
}

/// The one lifeline of a follower.
struct Line {
    term: Term,
    renew: Time,
    /// When this lifeline is closed, even if no replacement could be opened.
    ends: Time,
    end: Held,
}

/// Holds a lifeline to the current leader, until the process exits.
pub(super) async fn keep(shared: Arc<Shared>) {
    let Some(raft) = shared.raft.get().cloned() else { return };
    let mut changes = raft.server_metrics();
    let mut line: Option<Line> = None;
    let mut not_before = (Term(0), clock::now());
    loop {
        let followed = shared.followed();
        // Close a lifeline at its maximum age, even without a replacement. Closing it says nothing about the leader.
        // The maximum age needs no timer, because each attempt to renew the lifeline wakes this loop.
        if followed.is_none() || line.as_ref().is_some_and(|line| clock::now() >= line.ends) {
            line = None;
        }
        let held = line.as_ref().map(|line| (line.term, line.renew));
        let due = followed.as_ref().map(|f| due(f.term, held, not_before));
        shared.lifelines.note_own(line.is_some());
        tokio::select! {
            biased;
            end = ended(&mut line) => {
                not_before = lost(&shared, &mut line, end).await;
                continue;
            }
            changed = changes.changed() => if changed.is_err() { return } else { continue },
            () = shared.clones.changed() => continue,
            () = runtime::sleep(due.unwrap_or_default().since(clock::now())), if due.is_some() => {}
        }
        let Some(followed) = followed else { continue };
        // Do not cancel a connection attempt when something changes, because the leader would conclude that this
        // process has exited. The old lifeline is closed after the new one is open, and is watched until then.
        tokio::select! {
            biased;
            end = ended(&mut line) => not_before = lost(&shared, &mut line, end).await,
            opened = open(&shared, &followed) => {
                not_before = (followed.term, clock::now() + REOPEN_PAUSE);
                if let Some(end) = opened {
                    let (now, renewal) = (clock::now(), shared.links.renewal);
                    let (renew, ends) = (now + renewal.lifeline, now + renewal.ends);
                    line = Some(Line { term: followed.term, renew, ends, end });
                }
            }
        }
    }
}

/// When to open a lifeline to the leader of `term`. A new leader gets one at once.
///
/// `held` is the term of the current lifeline, and the time to renew that lifeline. `not_before` is the term of the
/// last attempt, or of the last lifeline that ended, and the earliest time for another attempt in that term.
fn due(term: Term, held: Option<(Term, Time)>, not_before: (Term, Time)) -> Time {
    let of_term = |it: &(Term, Time)| it.0 == term;
    let wait = Some(not_before).filter(of_term).map_or(Time::default(), |(_, until)| until);
    held.filter(of_term).map_or(wait, |(_, renew)| renew.max(wait))
}

/// Handles the end of a lifeline, where a FIN means that the leader has exited. Returns when the next lifeline may be
/// opened.
async fn lost(shared: &Arc<Shared>, line: &mut Option<Line>, end: End) -> (Term, Time) {
    let term = line.take().map_or(Term(0), |l| l.term);
    let not_before = (term, clock::now() + REOPEN_PAUSE);
    if end == End::Fin || mutant::on(Mutant::ResetIsFin) {
        shared.leader_ended(term).await;
    } else {
        tracing::debug!(%term, "the lifeline to the leader broke");
    }
    not_before
}

async fn ended(line: &mut Option<Line>) -> End {
    match line {
        Some(line) => (&mut line.end).await,
        None => pending().await,
    }
}

async fn open(shared: &Shared, followed: &Followed) -> Option<Held> {
    let Followed { term, leader, node } = followed;
    fault!(wait "lifeline.open");
    let greeting = proto::LifelineGreeting { envelope: Some(shared.envelope(*leader)), term: term.0 };
    let opening = shared.links.lifeline(&node.name, &node.peer, greeting.encode_to_vec());
    match runtime::timeout(OPENING_TIMEOUT, opening).await {
        Ok(Ok(held)) => return Some(held),
        Ok(Err(error)) => tracing::debug!(leader = %node.name, %error, "no lifeline to the leader"),
        Err(_) => tracing::debug!(leader = %node.name, "no lifeline to the leader in time"),
    }
    None
}

impl Shared {
    fn followed(&self) -> Option<Followed> {
        let metrics = self.raft.get()?.server_metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader.filter(|l| *l != self.me.0 && metrics.vote.committed)?;
        let (_, node) = metrics.membership_config.nodes().find(|(id, _)| **id == leader)?;
        let term = Term(metrics.vote.leader_id.term);
        // A clone opens no lifeline. If it held one, the leader would not notice when the original's process exits.
        if self.promise().knows_end_of(term) || self.clones.is_clone() {
            return None;
        }
        Some(Followed { term, leader: Incarnation(leader), node: node.clone() })
    }

    /// The lifeline of `term` has read a FIN. If this member follows that leader and is not in quarantine, openraft's
    /// lease is switched off, and the engine gets an event.
    async fn leader_ended(&self, term: Term) {
        let Some(raft) = self.raft.get() else { return };
        let Some(leader) = self.followed().filter(|f| f.term == term).map(|f| f.leader) else { return };
        let now = clock::now();
        if now < self.quarantine.until() || !self.promise().see_end(term, now) {
            return;
        }
        fault!(wait "lifeline.ended");
        tracing::warn!(%term, %leader, "the leader's process has exited");
        self.forget(leader);
        // Address a transfer to the dead leader itself. Its only effect is that openraft permanently drops the lease of
        // this vote (openraft raft_core.rs, HandleTransferLeader). A transfer to this member would make it campaign
        // unconditionally.
        let vote = Vote::new_committed(term.0, leader.0);
        let request = TransferLeaderRequest::new(vote, leader.0, None);
        if let Err(error) = raft.handle_transfer_leader(request).await {
            return tracing::warn!(%error, "openraft did not process the leader's end");
        }
        let _ = self.events.send(Event::LeaderDied { term }).await;
    }

    /// Drops the last report of `whom`, whose process has exited, so that nothing is handed over to that member.
    fn forget(&self, whom: Incarnation) {
        if let Some(node) = self.nodes().get(&whom) {
            self.reports.forget(&node.name);
        }
    }

    /// Puts this member into quarantine, as after a start, because it has heard a leader that it believed dead. For a
    /// lease and its margin it gives no vote and no pre-vote, and does not campaign.
    pub(super) fn was_wrong(self: &Arc<Self>, term: Term) {
        let Some(raft) = self.raft.get() else { return };
        tracing::warn!(%term, "the leader is running: only its lifeline has ended");
        raft.runtime_config().elect(false);
        let until = self.quarantine.begin();
        runtime::spawn(quarantine::end(Arc::clone(self), until));
    }

    /// Asks for votes after the delay `after`, and retries while they are refused, for [`CAMPAIGN_PERIOD`] at most. Stops early
    /// if this member may not campaign, its vote has changed, or it no longer believes that the leader of `term` has
    /// exited.
    pub(super) async fn campaign(&self, term: Term, after: Duration) {
        runtime::sleep(after).await;
        let Some(raft) = self.raft.get() else { return };
        let until = clock::now() + CAMPAIGN_PERIOD;
        loop {
            // This goes through openraft's own queue, so a vote that is being saved is seen after it is saved.
            let vote = raft.with_raft_state(|state| *state.vote_ref()).await;
            let still = vote.is_ok_and(|v| v.committed && v.leader_id.term == term.0);
            let now = clock::now();
            let barred = now < self.quarantine.until()
                || self.inclusion.removed_at().is_some()
                || self.copies.is_reverted();
            if !still || now >= until || barred || self.promise().ended_term(now) != term {
                return;
            }
            fault!(wait "lifeline.campaign");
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
    fn a_term_waits_after_what_failed_in_it_and_a_new_leader_is_held_at_once() {
        let [now, again, renew] = [100, 300, 45_000].map(Time::from_millis);
        let of = |term| (Term(term), again);
        assert_eq!(due(Term(7), None, of(7)), again, "it failed, or broke");
        assert!(due(Term(8), None, of(7)) <= now, "the leader of term 7 has ended");
        assert_eq!(due(Term(7), Some((Term(7), renew)), of(7)), renew);
        assert_eq!(due(Term(7), Some((Term(7), now)), of(7)), again, "its renewal failed");
        assert!(due(Term(8), Some((Term(7), renew)), of(7)) <= now, "what is held is the old one's");
    }
}
