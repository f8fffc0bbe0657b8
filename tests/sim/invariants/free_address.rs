//! An Elastic IP goes only to the secondary address that its member reserves for it, and never displaces a foreign one.
//! An association with the primary address would release the host's own public address.

use std::time::Duration;

use vipd_model::ObservedRoute;
use vipd_model::route::RouteSwapAction;

use super::{Invariant, Observation};
use crate::simulator::elastic_ips::destination;
use crate::simulator::member::seat_behind;

pub const FREE_ADDRESS: &str = "an Elastic IP goes to a free secondary address";

#[derive(Default)]
pub struct FreeAddress;

impl Invariant for FreeAddress {
    const PROPERTY: &'static str = FREE_ADDRESS;

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        let Observation::Associates { swap, displaces, .. } = seen else { return None };
        let seat = seat_behind(&ObservedRoute::Active(Some(swap.eni.clone())));
        let kept = seat.and_then(|seat| destination(&swap.route, seat).private_ip);
        if kept.map(RouteSwapAction::Associate) != Some(swap.action) {
            return Some(format!("{swap:?}, and the secondary address is {kept:?}"));
        }
        displaces.then(|| format!("{swap:?} displaces a foreign Elastic IP"))
    }
}
