//! Defines which roles may call each method. Every request is checked against this table before it reaches a service.
//! Nobody may call a method that is missing from the table.

use crate::tls::{AccessRole, CallerPrincipal};

use AccessRole::{Member, Operator, Viewer};

/// Every gRPC method that vipd serves, and the roles that may call it.
pub const TABLE: &[(&str, &[AccessRole])] = &[
    ("/vipd.v1.Admin/GetStatus", &[Operator, Viewer]),
    ("/vipd.v1.Admin/GetHistory", &[Operator, Viewer]),
    ("/vipd.v1.Admin/ChangeMembers", &[Operator]),
    ("/vipd.v1.Admin/TransferLeader", &[Operator]),
    ("/vipd.v1.Admin/Order", &[Operator]),
    ("/vipd.v1.Admin/GetIamPolicies", &[Operator, Viewer]),
    ("/vipd.v1.Admin/CheckHaproxyFiles", &[Operator, Viewer]),
    ("/vipd.v1.Admin/FindConnection", &[Operator]),
    // Diagnose is read-only, but viewers may not call it. Its EC2 requests count against the API rate limit, which
    // could delay the next move.
    ("/vipd.v1.Admin/Diagnose", &[Operator]),
    ("/vipd.v1.Peer/Hello", &[Member]),
    ("/vipd.v1.Peer/Form", &[Member]),
    ("/vipd.v1.Peer/Join", &[Member]),
    ("/vipd.v1.Peer/Append", &[Member]),
    ("/vipd.v1.Peer/Vote", &[Member]),
    ("/vipd.v1.Peer/PreVote", &[Member]),
    ("/vipd.v1.Peer/Snapshot", &[Member]),
    ("/vipd.v1.Peer/Transfer", &[Member]),
    ("/vipd.v1.Peer/Report", &[Member]),
    ("/vipd.v1.Peer/Forward", &[Member]),
    ("/grpc.health.v1.Health/Check", &[Operator, Viewer]),
    ("/grpc.health.v1.Health/Watch", &[Operator, Viewer]),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", &[Operator, Viewer]),
];

/// Why a request is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AuthorizationError {
    #[error("nobody may call {0}")]
    NoSuchMethod(String),
    #[error("{who} may not call {method}: that is for {roles}")]
    Role { who: String, method: &'static str, roles: String },
    #[error("the caller is not known")]
    Unknown,
}

/// Checks a request that another member has delegated. `role` is the original caller's role, as reported by the
/// delegating member. An empty role is refused. Without TLS, `rpc/delegated.rs` skips this check.
pub fn check_role(who: &str, role: &str, method: &'static str) -> Result<(), AuthorizationError> {
    let roles = TABLE.iter().find(|(listed, _)| *listed == method).map_or_default(|(_, roles)| *roles);
    if roles.iter().any(|listed| listed.into_str() == role) {
        return Ok(());
    }
    Err(denied(if who.is_empty() { "nobody" } else { who }, method, roles))
}

fn denied(who: &str, method: &'static str, roles: &[AccessRole]) -> AuthorizationError {
    let roles: Vec<&str> = roles.iter().map(|r| r.into_str()).collect();
    AuthorizationError::Role { who: who.to_owned(), method, roles: roles.join(" and ") }
}

/// Checks that `principal` may call the method at `path`, and returns the roles that the method allows. With
/// `tls.insecure`, TCP callers have no role, and anyone who can reach the port may call every method in `TABLE`.
pub fn check(
    principal: Option<&CallerPrincipal>,
    path: &str,
) -> Result<&'static [AccessRole], AuthorizationError> {
    let listed = TABLE.iter().find(|(method, _)| *method == path);
    let (method, roles) =
        *listed.ok_or_else(|| AuthorizationError::NoSuchMethod(path.chars().take(200).collect()))?;
    let principal = principal.ok_or(AuthorizationError::Unknown)?;
    match principal.role() {
        Some(role) if !roles.contains(&role) => Err(denied(&principal.to_string(), method, roles)),
        Some(_) | None => Ok(roles),
    }
}

/// Whether only operators may call the method. Such calls are logged.
pub fn is_for_operators(roles: &[AccessRole]) -> bool {
    roles == [Operator]
}
