//! After all faults the group has one owner, every route leads to it, and it has the address. With zonal routing, each
//! route leads to its assigned member, and every member has the address.

use std::collections::BTreeSet;

use vipd_model::{ObservedRoute, ObservedRouteMap, RouteKey, RoutingMode, Vip};
use vipd_raft::store::AppliedLedger;

/// The observed state of one running member.
pub struct Member {
    pub name: String,
    pub eni: String,
    pub applied: AppliedLedger,
    pub leads: bool,
    pub is_witness: bool,
    pub addresses: BTreeSet<Vip>,
    /// Whether the member is a former owner within `relay.limit_s` that may believe it still has connections.
    pub serves_former_clients: bool,
}

/// Returns the owner's index in `members` if the group has healed, and otherwise the reason why it has not.
pub fn healed(
    members: &[Member],
    routes: &ObservedRouteMap,
    seats: usize,
    routing: RoutingMode,
) -> Result<usize, String> {
    if members.len() < seats {
        return Err(format!("{} of {seats} members run", members.len()));
    }
    let mut claims = members.iter().map(|m| m.applied.ledger.claim.as_ref());
    let Some(Some(claim)) = claims.next() else { return Err("no claim is known".to_owned()) };
    if claims.any(|c| c != Some(claim)) {
        return Err("the members know different claims".to_owned());
    }
    if !claim.done {
        return Err(format!("the move of epoch {} is not over", claim.epoch));
    }
    let Some(owner) = members.iter().position(|m| m.name == claim.member.as_str()) else {
        return Err(format!("{} owns and does not run", claim.member));
    };
    if !members[owner].leads {
        return Err(format!("{} owns and does not lead", claim.member));
    }
    let (ledger, is_zonal) = (&members[owner].applied.ledger, routing == RoutingMode::Zonal);
    if ledger.assignment.is_zonal != is_zonal {
        return Err(format!("the routing is not {} yet", routing.into_str()));
    }
    if members.iter().any(|m| m.applied.ledger.assignment.version != ledger.assignment.version) {
        return Err("the members know different assignments".to_owned());
    }
    for (route, seen) in routes {
        let name = ledger.assignee_of(&route.resource()).unwrap_or(&claim.member);
        let server = members.iter().find(|m| m.name == name.as_str());
        let right =
            matches!((seen, server), (ObservedRoute::Active(Some(eni)), Some(m)) if eni.as_str() == m.eni);
        if !right {
            return Err(format!("{route} is {seen:?}, its server is {name}"));
        }
    }
    let vips: BTreeSet<Vip> = routes.keys().filter_map(RouteKey::vip).collect();
    for (place, member) in members.iter().enumerate() {
        let serves = place == owner || (is_zonal && !member.is_witness);
        if serves && member.addresses != vips {
            return Err(format!("{} serves without every address", member.name));
        }
        if !serves && !member.addresses.is_empty() && !member.serves_former_clients {
            return Err(format!("{} does not own and has an address", member.name));
        }
    }
    Ok(owner)
}
