//! Why the engine refuses a request, and what the operator can do about it.

use vipd_model::{DiskProblem, Name};

/// Why a request was refused or failed. The message names the cause, and [`remedy`](Refusal::next) tells the user what to
/// do.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RequestRefusal {
    #[error("this member is not the owner")]
    NotLeader,
    #[error("no member is named {0}")]
    UnknownMember(Name),
    #[error("{0} owns the VIP already")]
    AlreadyOwner(Name),
    #[error("{0} is a witness: it votes, it never owns")]
    Witness(Name),
    #[error("{0} is not a voter of the cluster")]
    NotVoter(Name),
    #[error("{0} does not answer")]
    Unreachable(Name),
    #[error("{0} reports, but acknowledges nothing that the owner sends")]
    NotAcknowledging(Name),
    #[error("{0} cannot be elected: {1}")]
    Disk(Name, DiskProblem),
    #[error("{0} is unhealthy: {1}")]
    Unhealthy(Name, String),
    #[error("the health of {0} is unknown: {1}")]
    HealthUnknown(Name, String),
    #[error("{0} cannot take the clients: {1}")]
    CannotTakeClients(Name, &'static str),
    #[error("{0} would serve the clients worse: {1}")]
    WouldServeWorse(Name, String),
    #[error("{0} is not allowed to become the owner: {1}")]
    Ineligible(Name, String),
    #[error("{0} may not change every route: {1}")]
    PermissionDenied(Name, String),
    #[error("{0} does not reach EC2, and could not change a route: {1}")]
    Ec2Unreachable(Name, String),
    #[error("{0} is drained")]
    Drained(Name),
    #[error("{0} is stopping")]
    Stopping(Name),
    #[error("{0} lags by {1} log entries")]
    Lagging(Name, u64),
    #[error("{0} has just started and cannot become the owner yet")]
    Quarantined(Name),
    #[error("no other member can become the owner: {0}")]
    NoEligibleMember(String),
    /// Like `NoEligibleMember`, but a forced move would find a target.
    #[error("no other member is fit to take the clients: {0}")]
    NoFitMember(String),
    #[error("a move to {0} is under way")]
    MoveInProgress(Name),
    /// Holds the number of milliseconds until the next transfer is allowed.
    #[error("at most one transfer a second is allowed: repeat the request in {0} ms")]
    TooSoon(u64),
    #[error("the new owner has not claimed the VIP yet")]
    NoClaim,
    #[error("the owner has no contact with a majority")]
    NoQuorum,
    #[error("the cluster is paused")]
    Paused,
    #[error("{0} orders are already waiting for the log")]
    TooManyOrders(usize),
    /// The handover was cancelled before the transfer was triggered, so the owner is unchanged.
    #[error("the transfer was called off: {0}; {1} stays the owner")]
    HandoverCancelled(&'static str, Name),
    /// The request timed out. A triggered transfer cannot be cancelled, so the Raft election determines the next owner.
    #[error("the move to {0} did not end in time; the owner is {1}")]
    MoveTimedOut(Name, String),
    #[error("another member has won the election: {0} owns the VIP, not {1}")]
    OtherMemberElected(Name, Name),
    #[error("the VIP moved to {0}, but EC2 does not show every route there")]
    NotInSync(Name),
    #[error("{0} is drained, but it still owns the VIP: {1}")]
    StillOwns(Name, String),
    #[error("{0} is drained, but routes still point to it")]
    StillServes(Name),
    #[error("{0} was undrained before its routes had moved away, so it still serves")]
    Undrained(Name),
    #[error("the order was not committed in time, but may still take effect")]
    NotCommitted,
    #[error("{0} is a member already")]
    AlreadyMember(Name),
    #[error("{1} is at {0} already")]
    AddressInUse(String, Name),
    #[error("{0} is a voter already")]
    AlreadyVoter(Name),
    #[error("{0} is still running: two members cannot have the same name")]
    StillRunning(Name),
    #[error("{0}")]
    LosesQuorum(String),
    #[error("{0} is the only voter")]
    LastVoter(Name),
    #[error(
        "{0} still has the VIP, although another member was elected: no other member can become the owner"
    )]
    OwnerHasNoSuccessor(Name),
    #[error("the membership has {0} data directories, which is the maximum")]
    TooManyMembers(usize),
    #[error("another change of the members is under way")]
    ChangeInProgress,
    #[error("{0} is not ready at {1}: {2}")]
    NotReadyAtAddress(Name, String, String),
    #[error("at {0} answers {1}, not {2}")]
    OtherMemberAtAddress(String, String, Name),
    #[error("the change of the members did not finish: {0}")]
    ChangeUnfinished(String),
}

impl RequestRefusal {
    /// The message without the words that it quotes from the member or from EC2.
    pub(crate) fn without_quote(&self) -> String {
        match self {
            RequestRefusal::Unhealthy(name, _) => format!("{name} is unhealthy"),
            RequestRefusal::HealthUnknown(name, _) => format!("the health of {name} is unknown"),
            RequestRefusal::Ineligible(name, _) => format!("{name} is not allowed to become the owner"),
            RequestRefusal::PermissionDenied(name, _) => format!("{name} may not change every route"),
            RequestRefusal::Ec2Unreachable(name, _) => format!("{name} does not reach EC2"),
            _ => self.to_string(),
        }
    }

    /// Returns true if the request failed a precondition, which means that nothing was changed.
    pub fn is_precondition(&self) -> bool {
        match self {
            RequestRefusal::NotLeader
            | RequestRefusal::UnknownMember(_)
            | RequestRefusal::AlreadyOwner(_)
            | RequestRefusal::Witness(_)
            | RequestRefusal::NotVoter(_)
            | RequestRefusal::Unreachable(_)
            | RequestRefusal::NotAcknowledging(_)
            | RequestRefusal::Disk(..)
            | RequestRefusal::Unhealthy(..)
            | RequestRefusal::HealthUnknown(..)
            | RequestRefusal::CannotTakeClients(..)
            | RequestRefusal::WouldServeWorse(..)
            | RequestRefusal::Ineligible(..)
            | RequestRefusal::PermissionDenied(..)
            | RequestRefusal::Ec2Unreachable(..)
            | RequestRefusal::Drained(_)
            | RequestRefusal::Stopping(_)
            | RequestRefusal::Lagging(..)
            | RequestRefusal::Quarantined(_)
            | RequestRefusal::Paused
            | RequestRefusal::TooManyOrders(_)
            | RequestRefusal::NoEligibleMember(_)
            | RequestRefusal::NoFitMember(_)
            | RequestRefusal::MoveInProgress(_)
            | RequestRefusal::TooSoon(_)
            | RequestRefusal::NoClaim
            | RequestRefusal::AlreadyMember(_)
            | RequestRefusal::AddressInUse(..)
            | RequestRefusal::AlreadyVoter(_)
            | RequestRefusal::StillRunning(_)
            | RequestRefusal::LosesQuorum(_)
            | RequestRefusal::LastVoter(_)
            | RequestRefusal::OwnerHasNoSuccessor(_)
            | RequestRefusal::TooManyMembers(_)
            | RequestRefusal::ChangeInProgress
            | RequestRefusal::NotReadyAtAddress(..)
            | RequestRefusal::OtherMemberAtAddress(..)
            | RequestRefusal::NoQuorum => true,
            RequestRefusal::HandoverCancelled(..)
            | RequestRefusal::MoveTimedOut(..)
            | RequestRefusal::OtherMemberElected(..)
            | RequestRefusal::StillOwns(..)
            | RequestRefusal::StillServes(_)
            | RequestRefusal::Undrained(_)
            | RequestRefusal::NotCommitted
            | RequestRefusal::ChangeUnfinished(_)
            | RequestRefusal::NotInSync(_) => false,
        }
    }

    /// Returns advice on what the user should do next.
    pub fn remedy(&self) -> &'static str {
        match self {
            RequestRefusal::NotLeader | RequestRefusal::NoClaim => {
                "wait for the election to end and ask again; vipctl status shows the owner"
            }
            RequestRefusal::NoQuorum => {
                "see which members run (vipctl status) and whether they reach each other; a majority is needed"
            }
            RequestRefusal::UnknownMember(_) => "vipctl status lists the members",
            RequestRefusal::AlreadyOwner(_) => "name another member with --to, or omit --to for the best one",
            RequestRefusal::Witness(_) => "name a member that is not a witness; vipctl status lists them",
            RequestRefusal::NotVoter(_) => "wait until it has joined; vipctl status shows the voters",
            RequestRefusal::Unreachable(_) => {
                "see whether its vipd runs and the peer port is open between the zones"
            }
            RequestRefusal::NotAcknowledging(_) => {
                "vipctl status names the cause: a slow link, a sick disk, or a peer port that is closed to the other members"
            }
            RequestRefusal::Disk(..) => "repair the volume of its data_dir, or choose another member",
            RequestRefusal::Unhealthy(..) => "repair HAProxy there, or name another member with --to",
            RequestRefusal::WouldServeWorse(..) => {
                "repair that member, or choose another one with --to; --force moves the clients anyway"
            }
            RequestRefusal::NoFitMember(_) => "repair one of those members; --force moves the clients anyway",
            RequestRefusal::Ineligible(..) => "fix the named problem, or choose another member with --to",
            RequestRefusal::PermissionDenied(..) => {
                "do what the end of the message says, or choose another member with --to; vipctl iam-policy prints all that the role needs, and --force moves the VIP anyway"
            }
            RequestRefusal::Ec2Unreachable(..) => {
                "check its path to EC2 (vipctl doctor: security groups, NAT or VPC endpoint, DNS, credentials), or choose another member with --to"
            }
            RequestRefusal::Drained(_) => "run vipctl undrain NAME first, or choose another member with --to",
            RequestRefusal::Stopping(_) => "wait until it is back, or choose another member with --to",
            RequestRefusal::Paused => "vipctl resume ends the pause; --force moves the VIP anyway",
            RequestRefusal::TooManyOrders(_) => "ask again in a moment",
            RequestRefusal::StillOwns(..) => {
                "it hands over as soon as another member can become the owner; vipctl undrain NAME takes it back"
            }
            RequestRefusal::StillServes(_) => {
                "vipctl routes shows which have not moved, and why; vipctl undrain NAME cancels the drain"
            }
            RequestRefusal::Undrained(_) => "find out who ran vipctl undrain before you drain it again",
            RequestRefusal::NotCommitted => "vipctl status shows whether it is in force; you may repeat it",
            RequestRefusal::Lagging(..) => "wait until it has caught up; vipctl status shows the lag",
            RequestRefusal::Quarantined(_) => "wait for one lease (vipd --check shows it) and ask again",
            RequestRefusal::NoEligibleMember(_)
            | RequestRefusal::HealthUnknown(..)
            | RequestRefusal::CannotTakeClients(..) => "vipctl status shows what is wrong with each member",
            RequestRefusal::TooSoon(_) => "vipctl status shows where the VIP is; ask again after that time",
            RequestRefusal::MoveInProgress(_) => "wait for it to end; vipctl status --watch shows it",
            RequestRefusal::HandoverCancelled(..) => "look at the owner's journal, then ask again",
            RequestRefusal::MoveTimedOut(..) | RequestRefusal::OtherMemberElected(..) => {
                "vipctl status shows where the VIP is; ask again if need be"
            }
            RequestRefusal::NotInSync(_) => "vipctl routes shows what is not in sync, and why",
            RequestRefusal::AlreadyMember(_) => "vipctl member list shows the members; choose another name",
            RequestRefusal::AddressInUse(..) => "give the new member an address of its own",
            RequestRefusal::AlreadyVoter(_) => "nothing is left to do; vipctl member list shows the voters",
            RequestRefusal::StillRunning(_) => {
                "stop the old one first, or give the new one another name; if it is the same one at a new address, write that address into its file and restart its vipd first"
            }
            RequestRefusal::LosesQuorum(_) => {
                "bring a member back first (vipctl status), or add one and promote it"
            }
            RequestRefusal::LastVoter(_) => "add another member and promote it first",
            RequestRefusal::OwnerHasNoSuccessor(_) => {
                "see why no other member can become the owner (vipctl status), or add one that can"
            }
            RequestRefusal::TooManyMembers(_) => "vipctl member list shows them; remove what is not needed",
            RequestRefusal::ChangeInProgress => "wait for it to end (vipctl member list) and ask again",
            RequestRefusal::NotReadyAtAddress(..) => {
                "start vipd there with this cluster's members in its file, then ask again, or allow more --wait"
            }
            RequestRefusal::OtherMemberAtAddress(..) => {
                "compare the address with the file of the member that you mean; if its host was in another cluster that has ended, empty its data_dir first"
            }
            RequestRefusal::ChangeUnfinished(_) => {
                "vipctl member list shows the members; keep every host until it shows no change under way, and then you may repeat the request"
            }
        }
    }
}
