//! Authorizes a request that another member delegated on behalf of an operator.
//!
//! The delegating member is authenticated by its certificate. The operator is connected only to that member, so we have
//! to trust the member to state the operator's identity. This check therefore does not protect against a member that
//! lies. The log records which member asserted the identity (docs/SECURITY.md).

use vipd_api::proto;
use vipd_raft::{Delegated, Verb};
use vipd_runtime::log_limit::Refusals;
use vipd_transport::conn::roles::{self, Denied};
use vipd_transport::tls::Principal;

/// Returns the gRPC method that an operator calls to make this request. Returns `None` for a request that members send
/// on their own behalf.
fn method(verb: &Verb) -> Option<&'static str> {
    match verb {
        Verb::Status(_) | Verb::RevocationList(_) | Verb::Timeline(_) => None,
        Verb::Examine(_) => Some("/vipd.v1.Admin/Diagnose"),
        Verb::FindConnection(_) => Some("/vipd.v1.Admin/FindConnection"),
        Verb::Transfer(_) => Some("/vipd.v1.Admin/TransferLeader"),
        Verb::Order(_) => Some("/vipd.v1.Admin/Order"),
        Verb::Members(_) => Some("/vipd.v1.Admin/ChangeMembers"),
    }
}

/// Rejects the request unless the operator's role allows it. The access rules are the same as on the operators' port.
/// Mutating requests are logged with the names of the operator and the delegating member.
pub(super) fn admit(delegated: &Delegated, refusals: &Refusals) -> Result<(), Denied> {
    let Some(method) = method(&delegated.verb) else { return Ok(()) };
    let who = &delegated.who.name;
    // Skip the role check if TLS is disabled, because callers then have no certificate to give them a role.
    if delegated.by != Principal::Unproven {
        roles::check_role(who, &delegated.who.role, method).inspect_err(|denied| {
            let why = denied.to_string();
            refusals.log(&delegated.by, format_args!("refused, as a member passes it on: {why:?}"));
        })?;
    }
    if changes(&delegated.verb) {
        let what = method.rsplit('/').next().unwrap_or_default();
        let by = &delegated.by;
        match refusals.count_order() {
            Some(left_out) => {
                tracing::info!(?who, %by, what, left_out, "request by an operator through another member");
            }
            None => tracing::debug!(?who, %by, what, "request by an operator through another member"),
        }
    }
    Ok(())
}

fn changes(verb: &Verb) -> bool {
    match verb {
        Verb::Status(_)
        | Verb::Examine(_)
        | Verb::RevocationList(_)
        | Verb::FindConnection(_)
        | Verb::Timeline(_) => false,
        Verb::Transfer(request) => !request.dry_run,
        Verb::Order(_) => true,
        Verb::Members(request) => request.change() != proto::members_request::Change::List,
    }
}
