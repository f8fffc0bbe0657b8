//! The figures that `status` shows of a member's service. They change all the time, so no decision may read them.

use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ConnectionAndServerCounts {
    /// The clients' open connections.
    pub connections: u64,
    /// The servers of the required backends. A backend is absent until HAProxy has checked its servers.
    pub backends: BTreeMap<String, ServerCount>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ServerCount {
    /// The servers that take requests, including backups.
    pub up: u32,
    /// `None` until the servers have been counted.
    pub total: Option<u32>,
}
