//! Decides when `vipctl rescue` is the way out of an outage. `status` recommends the command by these rules, and the
//! command refuses by them.

use crate::proto::{Member, Status};
use crate::words::HealthState;

/// The advice for a cluster that has a majority, but cannot change a route.
pub const WITH_MAJORITY: &str =
    "run vipctl rescue on any member: it prints the commands that change the routes from your own machine";

/// The remark for a cluster that cannot change a route because EC2 throttles the account.
pub const WHILE_THROTTLED: &str =
    "vipctl rescue prints commands for your own machine, but they count against the same limit";

/// The advice for a cluster without a majority.
pub fn without_majority(survivor: &str) -> String {
    format!("run vipctl rescue on {survivor}: it prints the commands that let {survivor} serve the clients")
}

/// The advice for an owner that gives up its address because it has no majority. A rescue cannot help it.
pub fn keep_the_address(is_set_up_by_init: bool) -> &'static str {
    if is_set_up_by_init {
        "set policy.on_quorum_loss to \"hold\" in group.toml, run vipctl init, and install that host's bundle without --wait"
    } else {
        "set policy.on_quorum_loss to \"hold\" in that host's /etc/vipd/vipd.toml, and run systemctl reload vipd there"
    }
}

/// Returns true if the routes may be pointed at `member` by hand.
pub fn can_serve(member: &Member) -> bool {
    !member.witness && !member.eni.is_empty() && member.health() != HealthState::Unhealthy
}

/// Returns true if the owner lacks a path to EC2 or a permission, or fails to correct a route for another reason.
pub fn is_owner_blocked(status: &Status) -> bool {
    let Some(owner) = status.members.iter().find(|m| Some(&m.name) == status.owner.as_ref()) else {
        return false;
    };
    let mut routes = status.vips.iter().flat_map(|vip| &vip.routes);
    !owner.cloud_error.is_empty()
        || owner.rights.iter().any(|right| !right.allowed)
        || routes.any(|route| !route.in_sync && !route.is_absent && !route.error.is_empty())
}
