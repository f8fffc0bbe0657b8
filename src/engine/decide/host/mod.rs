//! Whether this member's host can serve clients, and when it holds the VIPs. The results can move clients.

pub(super) mod address;
pub(super) mod declared;
pub(super) mod host_notices;
pub(super) mod own_sockets;
pub(super) mod rejections;
pub(super) mod relay_status;
pub(super) mod shared_failure;
pub(super) mod streak;
