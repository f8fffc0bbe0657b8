//! Requests that one member sends to another, either on an operator's behalf or on its own.

use super::Verb;
use vipd_transport::tls::Principal;

/// A request that another member delegated.
#[derive(Clone, Debug)]
pub struct Delegated {
    pub verb: Verb,
    /// The delegating member, as identified by its certificate.
    pub by: Principal,
    /// The operator's identity, as reported by the delegating member.
    pub who: Who,
}

/// The operator for whom a request is delegated. Both fields are empty if the member sends the request on its own
/// behalf.
#[derive(Clone, Default, Debug)]
pub struct Who {
    pub name: String,
    /// The operator's role, as returned by `tls::Role::label`.
    pub role: String,
}

/// Why a delegated request has no answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Unanswered {
    /// No other member has received the request, so nothing was done.
    NotSent,
    /// The request was sent to the named member, which did not answer but may have carried it out.
    Unknown(String),
}

impl From<&Principal> for Who {
    fn from(principal: &Principal) -> Self {
        let role = principal.role().map_or_default(|role| role.into_str());
        Self { name: principal.to_string(), role: role.to_owned() }
    }
}
