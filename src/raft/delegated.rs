//! Requests that one member sends to another, either on an operator's behalf or on its own.

use super::DelegatedCommand;
use vipd_transport::tls::CallerPrincipal;

/// A request that another member delegated.
#[derive(Clone, Debug)]
pub struct DelegatedRequest {
    pub command: DelegatedCommand,
    /// The delegating member, as identified by its certificate.
    pub sender: CallerPrincipal,
    /// The operator's identity, as reported by the delegating member.
    pub operator: OperatorIdentity,
}

/// The operator for whom a request is delegated. Both fields are empty if the member sends the request on its own
/// behalf.
#[derive(Clone, Default, Debug)]
pub struct OperatorIdentity {
    pub name: String,
    /// The operator's role, as the name of an `AccessRole`.
    pub role: String,
}

/// Why a delegated request has no answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DelegationError {
    /// No other member has received the request, so nothing was done.
    NotSent,
    /// The request was sent to the named member, which did not answer but may have carried it out.
    OutcomeUnknown(String),
}

impl From<&CallerPrincipal> for OperatorIdentity {
    fn from(principal: &CallerPrincipal) -> Self {
        let role = principal.role().map_or_default(|role| role.into_str());
        Self { name: principal.to_string(), role: role.to_owned() }
    }
}
