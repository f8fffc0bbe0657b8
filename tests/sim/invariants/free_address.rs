//! An Elastic IP goes only to the secondary address that its member keeps for it, and displaces no foreign one there.
//! On the primary address it would release the host's own public address.

use std::time::Duration;

use vipd_model::Observed;
use vipd_model::route::Verb;

use super::{Invariant, Seen};
use crate::elastic::destination;
use crate::seat::seat_behind;

pub const FREE_ADDRESS: &str = "an Elastic IP goes to a free secondary address";

#[derive(Default)]
pub struct FreeAddress;

impl Invariant for FreeAddress {
    const PROPERTY: &'static str = FREE_ADDRESS;

    fn see(&mut self, _: Duration, seen: &Seen<'_>) -> Option<String> {
        let Seen::Associates { swap, displaces, .. } = seen else { return None };
        let seat = seat_behind(&Observed::Active(Some(swap.eni.clone())));
        let kept = seat.and_then(|seat| destination(&swap.route, seat).private_ip);
        if kept.map(Verb::Associate) != Some(swap.verb) {
            return Some(format!("{swap:?}, and the secondary address is {kept:?}"));
        }
        displaces.then(|| format!("{swap:?} displaces a foreign Elastic IP"))
    }
}
