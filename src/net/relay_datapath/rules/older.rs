//! Compatibility with version 0.3 during a rolling upgrade.
//!
//! Version 0.3 never returns a packet to its sender. Instead, each holder forwards the packet to the next holder in
//! name order, and the last one keeps it. All hosts use this older search as long as a member running 0.3 may have
//! connections. In addition, version 0.3 sends its messages without a secret, and its probes over UDP.

use super::super::device::Mac;
use super::super::leg::Leg;
use super::super::message::{self, Finding};
use super::super::sets::{HEARD, turn_on};
use super::{Table, chain};

impl Table<'_> {
    pub(super) fn has_older(&self) -> bool {
        self.rules.others.iter().any(|other| other.secret.is_none())
    }

    /// Returns the rules that fall back to the 0.3 search if a member running that version may have the connection.
    pub(super) fn defer_to_older(&self) -> String {
        self.each_member(|name, other| match other.secret {
            Some(_) => String::new(),
            None => ["new", "holds"]
                .map(|role| format!("meta protocol @{role}-{name} goto older_search\n"))
                .concat(),
        })
    }

    /// The chains of version 0.3's search. They are always installed, because another member may keep using that search
    /// until it learns that the upgrade is complete.
    pub(super) fn older_chains(&self) -> String {
        let Self { ttl, too_big, .. } = self;
        let holders = |are_later: bool| {
            self.each_member(|name, _| {
                if (name > self.rules.own.name.as_str()) != are_later {
                    return String::new();
                }
                format!("meta protocol @holds-{name} {}", self.send(name, Leg::OlderSearch))
            })
        };
        let visit = format!(
            "{too_big} goto copy_error\n\
             meta l4proto != tcp accept\n\
             {}\n\
             jump keep_own\n\
             {ttl} {} goto older_holders\n\
             goto older_later_holders\n",
            turn_on("unsure"),
            Leg::OlderFirst
        );
        [
            chain("older_search", &(self.send_to_new(Leg::OlderFirst) + "goto older_holders\n")),
            chain("older_visit", &visit),
            chain("older_holders", &(holders(false) + "goto older_later_holders\n")),
            chain("older_later_holders", &(holders(true) + "goto search_ends\n")),
            if self.has_older() { self.older_messages() } else { String::new() },
        ]
        .concat()
    }

    fn older_messages(&self) -> String {
        let message = format!(
            "udp sport {} goto older_answer\n\
             udp sport < {} update @{HEARD} {{ ether saddr . udp sport }} drop\n\
             goto directions\n",
            message::PROBE,
            message::DIRECTIONS
        );
        let ports = self.each_member(|_, other| {
            format!("ether saddr {} udp dport set {}\n", Mac::of(&other.name), other.address.port())
        });
        let answer =
            self.findings("udp", &[Finding::Address, Finding::Traffic]) + &ports + "goto to_sender\n";
        chain("older_message", &message) + &chain("older_answer", &answer)
    }
}
