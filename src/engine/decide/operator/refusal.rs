//! Why the engine refuses a request, and what the operator can do about it.

use vipd_model::{DiskProblem, Name};

/// Why a request was refused or failed. The message names the cause, and [`next`](Refusal::next) tells the user what to
/// do.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    #[error("this member is not the owner")]
    NotLeader,
    #[error("no member is named {0}")]
    Unknown(Name),
    #[error("{0} owns the VIP already")]
    Itself(Name),
    #[error("{0} is a witness: it votes, it never owns")]
    Witness(Name),
    #[error("{0} is not a voter of the cluster")]
    NotVoter(Name),
    #[error("{0} does not answer")]
    Unreachable(Name),
    #[error("{0} reports, but acknowledges nothing that the owner sends")]
    Deaf(Name),
    #[error("{0} cannot be elected: {1}")]
    Disk(Name, DiskProblem),
    #[error("{0} is unhealthy: {1}")]
    Unhealthy(Name, String),
    #[error("the health of {0} is unknown: {1}")]
    HealthUnknown(Name, String),
    #[error("{0} cannot take the clients: {1}")]
    NoTarget(Name, &'static str),
    #[error("{0} would serve the clients worse: {1}")]
    Worse(Name, String),
    #[error("{0} is not allowed to become the owner: {1}")]
    Ineligible(Name, String),
    #[error("{0} may not change every route: {1}")]
    Denied(Name, String),
    #[error("{0} does not reach EC2, and could not change a route: {1}")]
    CutOff(Name, String),
    #[error("{0} is drained")]
    Drained(Name),
    #[error("{0} is stopping")]
    Stopping(Name),
    #[error("{0} lags by {1} log entries")]
    Lagging(Name, u64),
    #[error("{0} has just started and cannot become the owner yet")]
    Quarantined(Name),
    #[error("no other member can become the owner: {0}")]
    Nobody(String),
    /// Like `Nobody`, but a forced move would find a target.
    #[error("no other member is fit to take the clients: {0}")]
    NobodyFit(String),
    #[error("a move to {0} is under way")]
    UnderWay(Name),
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
    TooMany(usize),
    /// The handover was cancelled before the transfer was triggered, so the owner is unchanged.
    #[error("the transfer was called off: {0}; {1} stays the owner")]
    CalledOff(&'static str, Name),
    /// The request timed out. A triggered transfer cannot be cancelled, so the Raft election determines the next owner.
    #[error("the move to {0} did not end in time; the owner is {1}")]
    NotInTime(Name, String),
    #[error("another member has won the election: {0} owns the VIP, not {1}")]
    Elsewhere(Name, Name),
    #[error("the VIP moved to {0}, but EC2 does not show every route there")]
    NotInSync(Name),
    #[error("{0} is drained, but it still owns the VIP: {1}")]
    StillOwns(Name, String),
    #[error("{0} is drained, but routes still point to it")]
    StillServes(Name),
    #[error("{0} was undrained before its routes had moved away, so it still serves")]
    Undrained(Name),
    #[error("the order was not committed in time, but may still take effect")]
    NotLogged,
    #[error("{0} is a member already")]
    Member(Name),
    #[error("{1} is at {0} already")]
    SameAddress(String, Name),
    #[error("{0} is a voter already")]
    Votes(Name),
    #[error("{0} is still running: two members cannot have the same name")]
    Lives(Name),
    #[error("{0}")]
    LosesQuorum(String),
    #[error("{0} is the only voter")]
    LastVoter(Name),
    #[error(
        "{0} still has the VIP, although another member was elected: no other member can become the owner"
    )]
    Owns(Name),
    #[error("the membership has {0} data directories, which is the maximum")]
    Crowded(usize),
    #[error("another change of the members is under way")]
    Changing,
    #[error("{0} is not ready at {1}: {2}")]
    NotThere(Name, String, String),
    #[error("at {0} answers {1}, not {2}")]
    AnotherThere(String, String, Name),
    #[error("the change of the members did not finish: {0}")]
    Unchanged(String),
}

impl Refusal {
    /// The message without the words that it quotes from the member or from EC2.
    pub(crate) fn without_quote(&self) -> String {
        match self {
            Refusal::Unhealthy(name, _) => format!("{name} is unhealthy"),
            Refusal::HealthUnknown(name, _) => format!("the health of {name} is unknown"),
            Refusal::Ineligible(name, _) => format!("{name} is not allowed to become the owner"),
            Refusal::Denied(name, _) => format!("{name} may not change every route"),
            Refusal::CutOff(name, _) => format!("{name} does not reach EC2"),
            _ => self.to_string(),
        }
    }

    /// Returns true if the request failed a precondition, which means that nothing was changed.
    pub fn is_precondition(&self) -> bool {
        match self {
            Refusal::NotLeader
            | Refusal::Unknown(_)
            | Refusal::Itself(_)
            | Refusal::Witness(_)
            | Refusal::NotVoter(_)
            | Refusal::Unreachable(_)
            | Refusal::Deaf(_)
            | Refusal::Disk(..)
            | Refusal::Unhealthy(..)
            | Refusal::HealthUnknown(..)
            | Refusal::NoTarget(..)
            | Refusal::Worse(..)
            | Refusal::Ineligible(..)
            | Refusal::Denied(..)
            | Refusal::CutOff(..)
            | Refusal::Drained(_)
            | Refusal::Stopping(_)
            | Refusal::Lagging(..)
            | Refusal::Quarantined(_)
            | Refusal::Paused
            | Refusal::TooMany(_)
            | Refusal::Nobody(_)
            | Refusal::NobodyFit(_)
            | Refusal::UnderWay(_)
            | Refusal::TooSoon(_)
            | Refusal::NoClaim
            | Refusal::Member(_)
            | Refusal::SameAddress(..)
            | Refusal::Votes(_)
            | Refusal::Lives(_)
            | Refusal::LosesQuorum(_)
            | Refusal::LastVoter(_)
            | Refusal::Owns(_)
            | Refusal::Crowded(_)
            | Refusal::Changing
            | Refusal::NotThere(..)
            | Refusal::AnotherThere(..)
            | Refusal::NoQuorum => true,
            Refusal::CalledOff(..)
            | Refusal::NotInTime(..)
            | Refusal::Elsewhere(..)
            | Refusal::StillOwns(..)
            | Refusal::StillServes(_)
            | Refusal::Undrained(_)
            | Refusal::NotLogged
            | Refusal::Unchanged(_)
            | Refusal::NotInSync(_) => false,
        }
    }

    /// Returns advice on what the user should do next.
    pub fn next(&self) -> &'static str {
        match self {
            Refusal::NotLeader | Refusal::NoClaim => {
                "wait for the election to end and ask again; vipctl status shows the owner"
            }
            Refusal::NoQuorum => {
                "see which members run (vipctl status) and whether they reach each other; a majority is needed"
            }
            Refusal::Unknown(_) => "vipctl status lists the members",
            Refusal::Itself(_) => "name another member with --to, or omit --to for the best one",
            Refusal::Witness(_) => "name a member that is not a witness; vipctl status lists them",
            Refusal::NotVoter(_) => "wait until it has joined; vipctl status shows the voters",
            Refusal::Unreachable(_) => {
                "see whether its vipd runs and the peer port is open between the zones"
            }
            Refusal::Deaf(_) => {
                "vipctl status names the cause: a slow link, a sick disk, or a peer port that is closed to the other members"
            }
            Refusal::Disk(..) => "repair the volume of its data_dir, or choose another member",
            Refusal::Unhealthy(..) => "repair HAProxy there, or name another member with --to",
            Refusal::Worse(..) => {
                "repair that member, or choose another one with --to; --force moves the clients anyway"
            }
            Refusal::NobodyFit(_) => "repair one of those members; --force moves the clients anyway",
            Refusal::Ineligible(..) => "fix the named problem, or choose another member with --to",
            Refusal::Denied(..) => {
                "do what the end of the message says, or choose another member with --to; vipctl iam-policy prints all that the role needs, and --force moves the VIP anyway"
            }
            Refusal::CutOff(..) => {
                "check its path to EC2 (vipctl doctor: security groups, NAT or VPC endpoint, DNS, credentials), or choose another member with --to"
            }
            Refusal::Drained(_) => "run vipctl undrain NAME first, or choose another member with --to",
            Refusal::Stopping(_) => "wait until it is back, or choose another member with --to",
            Refusal::Paused => "vipctl resume ends the pause; --force moves the VIP anyway",
            Refusal::TooMany(_) => "ask again in a moment",
            Refusal::StillOwns(..) => {
                "it hands over as soon as another member can become the owner; vipctl undrain NAME takes it back"
            }
            Refusal::StillServes(_) => {
                "vipctl routes shows which have not moved, and why; vipctl undrain NAME cancels the drain"
            }
            Refusal::Undrained(_) => "find out who ran vipctl undrain before you drain it again",
            Refusal::NotLogged => "vipctl status shows whether it is in force; you may repeat it",
            Refusal::Lagging(..) => "wait until it has caught up; vipctl status shows the lag",
            Refusal::Quarantined(_) => "wait for one lease (vipd --check shows it) and ask again",
            Refusal::Nobody(_) | Refusal::HealthUnknown(..) | Refusal::NoTarget(..) => {
                "vipctl status shows what is wrong with each member"
            }
            Refusal::TooSoon(_) => "vipctl status shows where the VIP is; ask again after that time",
            Refusal::UnderWay(_) => "wait for it to end; vipctl status --watch shows it",
            Refusal::CalledOff(..) => "look at the owner's journal, then ask again",
            Refusal::NotInTime(..) | Refusal::Elsewhere(..) => {
                "vipctl status shows where the VIP is; ask again if need be"
            }
            Refusal::NotInSync(_) => "vipctl routes shows what is not in sync, and why",
            Refusal::Member(_) => "vipctl member list shows the members; choose another name",
            Refusal::SameAddress(..) => "give the new member an address of its own",
            Refusal::Votes(_) => "nothing is left to do; vipctl member list shows the voters",
            Refusal::Lives(_) => {
                "stop the old one first, or give the new one another name; if it is the same one at a new address, write that address into its file and restart its vipd first"
            }
            Refusal::LosesQuorum(_) => "bring a member back first (vipctl status), or add one and promote it",
            Refusal::LastVoter(_) => "add another member and promote it first",
            Refusal::Owns(_) => {
                "see why no other member can become the owner (vipctl status), or add one that can"
            }
            Refusal::Crowded(_) => "vipctl member list shows them; remove what is not needed",
            Refusal::Changing => "wait for it to end (vipctl member list) and ask again",
            Refusal::NotThere(..) => {
                "start vipd there with this cluster's members in its file, then ask again, or allow more --wait"
            }
            Refusal::AnotherThere(..) => {
                "compare the address with the file of the member that you mean; if its host was in another cluster that has ended, empty its data_dir first"
            }
            Refusal::Unchanged(_) => {
                "vipctl member list shows the members; keep every host until it shows no change under way, and then you may repeat the request"
            }
        }
    }
}
