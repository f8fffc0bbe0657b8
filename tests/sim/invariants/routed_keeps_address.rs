//! A member does not remove its address while a route still leads to it, because that route's clients have no other
//! server. Two kinds of route count:
//!
//! - A route that has really led to the member since it was the owner, whatever the member believes.
//! - A route that leads to the member in its own reads, unless the new owner has since confirmed that all routes have
//!   moved.

use std::time::Duration;

use super::{Invariant, Lost, Observation};

#[derive(Default)]
pub struct RoutedKeepsAddress;

impl Invariant for RoutedKeepsAddress {
    const PROPERTY: &'static str = "whom a route leads to keeps the address";

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        let Observation::AddressLost(lost) = seen else { return None };
        if lost.how != Lost::Removed || lost.is_removed {
            return None;
        }
        if let Some(table) = &lost.has_route_in {
            return Some(format!(
                "{} removes {}, and the route in {table} has never left it",
                lost.name, lost.vip
            ));
        }
        let table = lost.sees_route_in.as_ref()?;
        Some(format!("{} removes {} and sees a route in {table} that leads to it", lost.name, lost.vip))
    }
}
