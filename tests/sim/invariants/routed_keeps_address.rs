//! A member does not remove its address while a route that led to it as the owner still truly does, whatever the member
//! believes. Nor does it while it sees any other route lead to it, unless the new owner has since read back that every
//! route has moved. The clients behind such a route have nobody else.

use std::time::Duration;

use super::{Invariant, Lost, Seen};

#[derive(Default)]
pub struct RoutedKeepsAddress;

impl Invariant for RoutedKeepsAddress {
    const PROPERTY: &'static str = "whom a route leads to keeps the address";

    fn see(&mut self, _: Duration, seen: &Seen<'_>) -> Option<String> {
        let Seen::AddressLost(lost) = seen else { return None };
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
