//! Emulates the part of EC2 that vipd calls, with injectable faults and a log of every call.
//!
//! ```text
//!   request -> http (receive, log) -> faults (what goes wrong?) -> api (parse, check) -> state -> lag -> kernel
//! ```
//!
//! Responses and error codes follow EC2's API reference, version 2016-11-15.

mod address_api;
pub mod addresses;
pub mod api;
pub mod calls;
pub mod faults;
pub mod http;
pub mod lag;
pub mod params;
pub mod state;
mod subnets;
pub mod xml;

#[cfg(test)]
mod tests;

use thiserror::Error;

use faults::Because;

/// Why EC2 refuses a call.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Refusal {
    /// The table is unknown.
    #[error("The routeTable ID '{0}' does not exist")]
    NoTable(String),
    /// The route for ReplaceRoute does not exist. The reference lists InvalidRoute.NotFound, but the real EC2 returns
    /// InvalidParameterValue (measured by moto's authors, getmoto/moto pull request 6425).
    #[error("There is no route defined for '{0}' in the route table. Use CreateRoute instead.")]
    NoRoute(String),
    /// The route for DeleteRoute does not exist.
    #[error("no route with destination-cidr-block {destination} in route table {table}")]
    NothingToDelete {
        /// The route table's id, such as `rtb-0a`.
        table: String,
        /// The route's destination, such as `192.168.77.10/32`.
        destination: String,
    },
    /// The ENI is unknown, or was deleted.
    #[error("The networkInterface ID '{0}' does not exist")]
    NoEni(String),
    /// The subnet is unknown.
    #[error("The subnet ID '{0}' does not exist")]
    NoSubnet(String),
    /// The instance is unknown.
    #[error("The instance ID '{0}' does not exist")]
    NoInstance(String),
    /// The Elastic IP is unknown.
    #[error("The allocation ID '{0}' does not exist")]
    NoAllocation(String),
    /// The association is unknown, or has ended.
    #[error("The association ID '{0}' does not exist")]
    NoAssociation(String),
    /// The Elastic IP is associated elsewhere, and the call does not allow reassociation.
    #[error("resource {allocation} is already associated with associate-id {association}")]
    AlreadyAssociated {
        /// The allocation id, such as `eipalloc-01`.
        allocation: String,
        /// The id of its association.
        association: String,
    },
    /// The VPC has no internet gateway.
    #[error("Network {} is not attached to any internet gateway", crate::spec::VPC_ID)]
    NoGateway,
    /// The route for CreateRoute already exists.
    #[error("The route identified by {0} already exists.")]
    RouteExists(String),
    /// A parameter is missing.
    #[error("The request must contain the parameter {0}")]
    Missing(&'static str),
    /// The action itself is missing.
    #[error("The request must contain the parameter Action")]
    NoAction,
    /// The action has no such parameter.
    #[error("The parameter {0} is not recognized")]
    Unknown(String),
    /// A parameter has a wrong value.
    #[error("{0}")]
    BadValue(String),
    /// Two parameters conflict.
    #[error("{0}")]
    BadCombination(&'static str),
    /// The lab does not implement the action.
    #[error("The action {0} is not valid for this web service.")]
    BadAction(String),
    /// A DryRun that would have succeeded.
    #[error("Request would have succeeded, but DryRun flag is set.")]
    DryRun,
    /// The caller has exceeded the rate limit.
    #[error("Request limit exceeded.")]
    Throttled,
    /// A policy denies the call.
    #[error(
        "You are not authorized to perform this operation. User: {user} is not authorized to perform: ec2:{action} on resource: {resource} {}. Encoded authorization failure message: x1y2z3",
        reason(.because, .action)
    )]
    Denied {
        /// The action, such as `ReplaceRoute`.
        action: String,
        /// The ARN of the table, Elastic IP or ENI, or `*`.
        resource: String,
        /// The caller's ARN.
        user: String,
        /// The kind of policy that denies the call.
        because: Because,
    },
    /// An injected fault returns this error code.
    #[error("The lab was told to answer {0}.")]
    Injected(String),
    /// The kernel refused the change.
    #[error("An internal error has occurred: {0}")]
    Internal(String),
}

fn reason(because: &Because, action: &str) -> String {
    because.words(action)
}

impl Refusal {
    /// EC2's error code.
    pub fn code(&self) -> &str {
        match self {
            Self::NoTable(_) => "InvalidRouteTableID.NotFound",
            Self::NoRoute(_) | Self::BadValue(_) => "InvalidParameterValue",
            Self::NoAction => "MissingAction",
            Self::Unknown(_) => "UnknownParameter",
            Self::BadCombination(_) => "InvalidParameterCombination",
            Self::NothingToDelete { .. } => "InvalidRoute.NotFound",
            Self::NoEni(_) => "InvalidNetworkInterfaceID.NotFound",
            Self::NoSubnet(_) => "InvalidSubnetID.NotFound",
            Self::NoInstance(_) => "InvalidInstanceID.NotFound",
            Self::NoAllocation(_) => "InvalidAllocationID.NotFound",
            Self::NoAssociation(_) => "InvalidAssociationID.NotFound",
            Self::AlreadyAssociated { .. } => "Resource.AlreadyAssociated",
            Self::NoGateway => "Gateway.NotAttached",
            Self::RouteExists(_) => "RouteAlreadyExists",
            Self::Missing(_) => "MissingParameter",
            Self::BadAction(_) => "InvalidAction",
            Self::DryRun => "DryRunOperation",
            Self::Throttled => "RequestLimitExceeded",
            Self::Denied { .. } => "UnauthorizedOperation",
            Self::Injected(code) => code,
            Self::Internal(_) => "InternalError",
        }
    }

    /// EC2's HTTP status for the code.
    pub fn status(&self) -> u16 {
        match self.code() {
            "DryRunOperation" => 412,
            "UnauthorizedOperation" => 403,
            "AuthFailure" => 401,
            "RequestLimitExceeded" | "Unavailable" | "ServiceUnavailable" => 503,
            "InternalError" | "InternalFailure" => 500,
            _ => 400,
        }
    }
}
