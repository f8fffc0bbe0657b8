//! Switches that each remove one safety guard, so that the simulation can prove that it detects the resulting bug. The
//! test build `vipd-faults` removes the guard that `VIPD_MUTANT` names. In every other build all guards are in force,
//! and this module does nothing.

/// Declares [`Mutant`] and [`Mutant::ALL`] from one list, so that the simulation cannot skip a mutant.
macro_rules! mutants {
    ($($(#[$comment:meta])* $name:ident,)*) => {
        /// A guard that can be removed. Each comment says what happens without it. F-a to F-c and the numbered holes
        /// are in FENCING.md.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Mutant {
            $($(#[$comment])* $name,)*
        }

        impl Mutant {
            pub const ALL: &[Mutant] = &[$(Mutant::$name),*];
        }
    };
}

mutants! {
    /// A promise counts in full, as if all clocks ran at the same rate (F-a).
    Drift,
    /// Bytes leave until the very end of the lease (F-a).
    Margin,
    /// A promise counts from when its answer arrived, not from when the append was sent (hole 4).
    SendTime,
    /// The leader assumes its own lease length for each promise, not the length that the voter granted (hole 3).
    GrantedLength,
    /// A member votes as soon as it has started (hole 2).
    QuarantineVote,
    /// A member campaigns as soon as it has started (hole 2).
    QuarantineCampaign,
    /// The quarantine ignores longer leases that were granted before the start (hole 3).
    LongestLease,
    /// Bytes leave without a check at the gate (hole 5).
    BodyCheck,
    /// A call continues after its lease has ended (F-b).
    DropInAir,
    /// The gate accepts a permit of an earlier claim.
    GateEpoch,
    /// A new leader treats any claim in the ledger as its own.
    OwnClaim,
    /// A permit is created for a claim that is not this leader's newest.
    NewestClaim,
    /// A swap does not wait for its intent to be committed.
    Intent,
    /// A swap is handed out although no intent covers its route any more.
    StillIntended,
    /// The gate stays open through a transfer (hole 7).
    ClosedBeforeTransfer,
    /// A transfer does not wait for the calls in flight (hole 7).
    CallsInTheAir,
    /// After the trigger the permit can open again in the same term, if the lease still lasts (hole 7).
    SpentTerm,
    /// A leader with an open permit votes like any other member.
    VoteWhileLeading,
    /// A vote does not close the gate for earlier terms.
    VoteShutsGate,
    /// A pre-vote is always granted (hole 6).
    PreVote,
    /// A message for another incarnation is accepted (hole 9).
    TargetIncarnation,
    /// Data is acknowledged before it is saved (hole 8).
    AcknowledgedBeforeSaved,
    /// A committed vote does not wait for earlier entries that are not saved yet (hole 8).
    VoteOvertakesEntries,
    /// The routes are read once after a claim, and not again (F-c).
    ReadBack,
    /// Calls of an earlier claim with an unknown outcome are forgotten (F-c).
    Stray,
    /// A route is rewritten each time that a read shows it wrong.
    RewriteBackoff,
    /// A member keeps its address when another one owns the VIP.
    ReleaseAddress,
    /// A drained leader claims the VIP.
    DrainedLeader,
    /// The claim of a drained member counts.
    DrainedClaim,
    /// A vote is released early although only one of the two members has seen the leader exit.
    OneSawTheEnd,
    /// A reset of a lifeline counts as the leader's exit.
    ResetIsFin,
    /// A member still accepts and acknowledges appends of a leader that has exited. This one guard is checked in two
    /// places.
    DeafToTheDead,
    /// Only the second check of `DeafToTheDead` is removed: an append that arrived before the leader exited is still
    /// acknowledged afterwards.
    NoAckToTheDead,
    /// A voter ignores its own promise, and relies on openraft's lease alone. That lease is off once the leader was
    /// believed to have exited.
    OwnPromise,
    /// While members change, the lease rests on the newer set of voters alone (hole 9).
    JointLease,
    /// A new member votes although it lacks the log entry that added it (hole 9). Neither vipd nor openraft waits for it.
    VoterKnowsItIsIn,
    /// A member takes part although its data directory was restored from an older copy (hole 9).
    OlderCopy,
    /// A member keeps a ledger that contradicts the leader's log.
    Diverged,
    /// A member that does not own the VIP removes its address, although it sees a route that leads to it.
    AddressWhileRouted,
    /// An owner without a lease does not renew its address's kernel lifetime.
    RenewWithoutLease,
    /// A process that has just started does not renew its address's kernel lifetime at once.
    RenewAtStart,
    /// A former owner waits for its next regular read when EC2 shows older routes again.
    ReadAfterOutdated,
    /// A member counts as present because it reports, even if it acknowledges no appends.
    PresentByAppends,
    /// A table that EC2 does not find stays the next one to check, so no other table is checked.
    NotFoundIsChecked,
    /// A former owner that becomes the owner again leaves the relay's time limit on its address.
    OwnerKeepsLimit,
    /// The owner forwards packets to a former owner that does not answer its clients.
    ForwardToTheDead,
    /// The owner directs only its own kernel, so a host whose vipd is dead forwards nothing.
    DirectOthers,
    /// An owner that was frozen directs the kernels after its lease has ended.
    DirectWithoutLease,
    /// A leader without a lease goes on sending heartbeats, so the others elect nobody.
    Silence,
    /// A vote counts only if it arrives within the shortest election timeout.
    LateVote,
    /// The response to an append counts only if it arrives within one heartbeat.
    LateAcknowledgement,
    /// A member starts the next election as soon as its vote is saved.
    ElectionPause,
    /// The voters do not wait for the target of a transfer whose disk is slow.
    WaitForTarget,
    /// A swap that failed is repeated only after a successful read.
    RetryWithoutRead,
    /// The new owner and the former one both trust a read that may still show the routes from before the last move.
    DistrustOldRead,
    /// An owner without a lease counts and plans repairs.
    RepairWithoutLease,
    /// Without a quorum, the last owner does not add its address again after a restart of its host.
    RestoreAddress,
    /// A new owner swaps the tables that are assigned to other members, although they are right.
    SwapRightRoutes,
    /// A kernel does not forward a new connection when no local program listens for it.
    Spare,
    /// When zonal routing ends, the other members give up their connections.
    ServeAfterZonal,
    /// An Elastic IP is associated again because a read lags.
    AssociateAgain,
    /// An Elastic IP is associated with an address that has a foreign one.
    DisplaceForeignIp,
    /// An Elastic IP leaves a member whose vipd is silent or stops, although its HAProxy serves.
    KeepElasticIp,
    /// The members elect another owner while the owner restarts.
    AwaitOwner,
    /// A member loses its route tables while it restarts.
    AwaitAssignee,
    /// The members wait for a restart although the service ports no longer answer.
    AwaitClosedPorts,
    /// `status` judges the clients although the member may have missed a move.
    MissedMove,
    /// A resource stays assigned to a member that EC2 refuses as the target.
    NextTarget,
    /// Every read that contradicts an accepted association is taken for lag.
    LateAssociation,
    /// Each silence of a host gets the whole grace, so a flapping link keeps its Elastic IP.
    SharedGrace,
    /// A read that may be out of date cancels a move, so an Elastic IP can go back and forth for ever.
    CancelOnTrustedRead,
    /// Leases and promises are measured on a clock that the time service slews (F-a).
    SlewedClock,
    /// A sleep ends early on a clock that is slewed forwards, so elections stay off after a quarantine.
    EarlyTimer,
    /// Clients leave for a required backend after three seconds, however rarely the other members check it.
    CheckInterval,
    /// A required backend that runs on backup servers alone is no drawback.
    OnBackups,
    /// A missed rollout of HAProxy's files is no drawback.
    Outdated,
    /// An Elastic IP leaves the member that the previous owner's move has just reached, if that member's vipd is away.
    KeepInherited,
}

/// Whether this guard is removed.
#[cfg(not(any(vipd_sim, feature = "fault-points")))]
#[inline]
pub const fn on(_: Mutant) -> bool {
    false
}

/// Whether this guard is removed.
#[cfg(all(feature = "fault-points", not(vipd_sim)))]
pub fn on(mutant: Mutant) -> bool {
    static REMOVED: std::sync::LazyLock<Option<Mutant>> = std::sync::LazyLock::new(|| {
        let name = std::env::var("VIPD_MUTANT").ok()?;
        Mutant::ALL.iter().copied().find(|mutant| format!("{mutant:?}") == name)
    });
    *REMOVED == Some(mutant)
}

#[cfg(vipd_sim)]
pub use switch::{on, set};

#[cfg(vipd_sim)]
mod switch {
    use std::cell::Cell;

    use super::Mutant;

    thread_local! {
        static OUT: Cell<u128> = const { Cell::new(0) };
    }

    const fn bit(mutant: Mutant) -> u128 {
        1 << mutant as u32
    }

    /// Whether this guard is removed on this thread.
    pub fn on(mutant: Mutant) -> bool {
        OUT.get() & bit(mutant) != 0
    }

    /// Removes these guards on this thread, and restores all others.
    pub fn set(mutants: &[Mutant]) {
        OUT.set(mutants.iter().fold(0, |out, mutant| out | bit(*mutant)));
    }
}
