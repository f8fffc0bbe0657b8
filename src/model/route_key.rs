//! Identifiers for the EC2 resources that direct traffic to a member: routes and Elastic IPs.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{AllocationId, ParseError, RouteTableId, Vip};

/// Identifies a route that vipd can point at a member. The association of an Elastic IP counts as a route too.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum RouteKey {
    /// The entry for an overlay address in one route table.
    Overlay {
        table: RouteTableId,
        vip: Vip,
    },
    Elastic {
        allocation: AllocationId,
    },
}

impl RouteKey {
    pub fn resource(&self) -> RouteResource {
        match self {
            Self::Overlay { table, .. } => RouteResource::Table(table.clone()),
            Self::Elastic { allocation } => RouteResource::ElasticIp(allocation.clone()),
        }
    }

    /// The id of the route table or of the allocation.
    pub fn id(&self) -> &str {
        match self {
            Self::Overlay { table, .. } => table.as_str(),
            Self::Elastic { allocation } => allocation.as_str(),
        }
    }

    /// The overlay address; `None` for an Elastic IP.
    pub fn vip(&self) -> Option<Vip> {
        match self {
            Self::Overlay { vip, .. } => Some(*vip),
            Self::Elastic { .. } => None,
        }
    }

    pub fn is_elastic(&self) -> bool {
        matches!(self, Self::Elastic { .. })
    }
}

impl fmt::Display for RouteKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Overlay { table, vip } => write!(f, "{vip} in {table}"),
            Self::Elastic { allocation } => write!(f, "{allocation}"),
        }
    }
}

/// A route table or an Elastic IP. EC2 grants permissions per resource. All of vipd's routes in one resource point to
/// the same member.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum RouteResource {
    Table(RouteTableId),
    ElasticIp(AllocationId),
}

impl RouteResource {
    pub fn as_str(&self) -> &str {
        match self {
            Self::Table(table) => table.as_str(),
            Self::ElasticIp(allocation) => allocation.as_str(),
        }
    }
}

impl FromStr for RouteResource {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        text.parse().map(Self::ElasticIp).or_else(|_| text.parse().map(Self::Table))
    }
}

impl TryFrom<String> for RouteResource {
    type Error = ParseError;

    fn try_from(text: String) -> Result<Self, ParseError> {
        text.parse()
    }
}

impl From<RouteResource> for String {
    fn from(resource: RouteResource) -> String {
        resource.as_str().to_owned()
    }
}

impl fmt::Display for RouteResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
