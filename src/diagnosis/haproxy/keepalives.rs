//! Checks whether HAProxy sends TCP keepalives to the VIP's clients.
//!
//! A security group that tracks connections may drop their packets after a route has changed. Keepalives turn that hang
//! into a reset. A member cannot tell whether its groups track, so the operator declines with `no option clitcpka`.

use super::{LINES_SHOWN, config, is_public};
use crate::finding::{Finding, Level};
use crate::host::Root;

const CHECK: &str = "keepalives";

/// The keepalive settings of one section.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Keepalives {
    /// `None` if no line turns them on or off.
    is_on: Option<bool>,
    /// Without `clitcpka-idle`, Linux sends the first keepalive after two hours.
    has_idle_time: bool,
}

impl Keepalives {
    pub(super) fn line(&mut self, words: &[&str]) {
        match words {
            ["option", "clitcpka" | "tcpka"] => self.is_on = Some(true),
            ["no", "option", "clitcpka"] => self.is_on = Some(false),
            ["clitcpka-idle", _] => self.has_idle_time = true,
            _ => {}
        }
    }

    fn are_missing(self) -> bool {
        self.is_on.is_none_or(|is_on| is_on && !self.has_idle_time)
    }
}

/// Returns `None` if no `bind` line for clients can be read.
pub(crate) fn keepalives(root: &Root) -> Option<Finding> {
    let binds: Vec<_> = config::service_binds(root).into_iter().filter(is_public).collect();
    let missing = binds.iter().filter(|bind| bind.keepalives.are_missing());
    let mut places: Vec<&str> = missing.map(|bind| bind.place.as_str()).collect();
    places.dedup();
    places.truncate(LINES_SHOWN);
    if places.is_empty() {
        return (!binds.is_empty())
            .then(|| Finding::ok(CHECK, "each frontend sends keepalives, or declines them"));
    }
    Some(Finding::new(
        Level::Warn,
        CHECK,
        format!("HAProxy sends no early keepalives to the clients of {}", places.join(", ")),
        "if a security group tracks their connections, these may hang after a move, and are not reset",
        "add these lines to the frontend: option clitcpka, clitcpka-idle 2s, clitcpka-intvl 1s, clitcpka-cnt 3. They also \
         end idle connections in a network outage of 3 s. If nothing is tracked, write: no option clitcpka",
    ))
}
