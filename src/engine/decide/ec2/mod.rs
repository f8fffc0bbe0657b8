//! What this member knows of EC2: where the routes lead, and whether it can change them. `swaps/` makes the changes.

pub(super) mod ec2_access;
pub(super) mod elastic;
pub(super) mod inherited;
pub(super) mod permissions;
pub(super) mod routes;
pub(super) mod zones;
