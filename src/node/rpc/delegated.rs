//! Authorizes a request that another member delegated on behalf of an operator.
//!
//! The delegating member is authenticated by its certificate. The operator is connected only to that member, so we have
//! to trust the member to state the operator's identity. This check therefore does not protect against a member that
//! lies. The log records which member asserted the identity (docs/SECURITY.md).

use vipd_api::proto;
use vipd_raft::{DelegatedCommand, DelegatedRequest};
use vipd_runtime::log_limit::RequestLogLimiter;
use vipd_transport::conn::roles::{self, AuthorizationError};
use vipd_transport::tls::CallerPrincipal;

/// Returns the gRPC method that an operator calls to make this request. Returns `None` for a request that members send
/// on their own behalf.
fn grpc_method(verb: &DelegatedCommand) -> Option<&'static str> {
    match verb {
        DelegatedCommand::Status(_) | DelegatedCommand::RevocationList(_) | DelegatedCommand::Timeline(_) => {
            None
        }
        DelegatedCommand::Examine(_) => Some("/vipd.v1.Admin/Diagnose"),
        DelegatedCommand::FindConnection(_) => Some("/vipd.v1.Admin/FindConnection"),
        DelegatedCommand::Transfer(_) => Some("/vipd.v1.Admin/TransferLeader"),
        DelegatedCommand::Order(_) => Some("/vipd.v1.Admin/Order"),
        DelegatedCommand::Members(_) => Some("/vipd.v1.Admin/ChangeMembers"),
    }
}

/// Rejects the request unless the operator's role allows it. The access rules are the same as on the operators' port.
/// Mutating requests are logged with the names of the operator and the delegating member.
pub(super) fn authorize(
    delegated: &DelegatedRequest,
    refusals: &RequestLogLimiter,
) -> Result<(), AuthorizationError> {
    let Some(method) = grpc_method(&delegated.command) else { return Ok(()) };
    let who = &delegated.operator.name;
    // Skip the role check if TLS is disabled, because callers then have no certificate to give them a role.
    if delegated.sender != CallerPrincipal::Unproven {
        roles::check_role(who, &delegated.operator.role, method).inspect_err(|denied| {
            let why = denied.to_string();
            refusals.log(&delegated.sender, format_args!("refused, as a member passes it on: {why:?}"));
        })?;
    }
    if is_mutating(&delegated.command) {
        let what = method.rsplit('/').next().unwrap_or_default();
        let by = &delegated.sender;
        match refusals.count_order() {
            Some(left_out) => {
                tracing::info!(?who, %by, what, left_out, "request by an operator through another member");
            }
            None => tracing::debug!(?who, %by, what, "request by an operator through another member"),
        }
    }
    Ok(())
}

fn is_mutating(verb: &DelegatedCommand) -> bool {
    match verb {
        DelegatedCommand::Status(_)
        | DelegatedCommand::Examine(_)
        | DelegatedCommand::RevocationList(_)
        | DelegatedCommand::FindConnection(_)
        | DelegatedCommand::Timeline(_) => false,
        DelegatedCommand::Transfer(request) => !request.dry_run,
        DelegatedCommand::Order(_) => true,
        DelegatedCommand::Members(request) => request.change() != proto::members_request::Change::List,
    }
}
