//! How a packet finds the member that has its socket.
//!
//! The host at which the packet enters leads the search. It asks one member after the other, and an asked member either keeps
//! the packet or sends it back. So the other members' directions play no part, and none of them resets the connection.
//!
//! 1. The member that takes new connections, and then the likely holders, keep the packet if they have the connection.
//! 2. Each holder is asked, and keeps the packet if it has the connection or a [trace](Table::keep_trace) of it.
//! 3. The packet ends where a new connection would go. That kernel completes the handshake, or resets the connection.
//!
//! Each step leads to a later [`Leg`] or to a member whose name sorts later, so a packet cannot loop.
//!
//! A host is *at rest* while its switch `SEARCHING` is off. It then starts to search for a connection only after its
//! kernel has tried to [reset](super::responses) that connection.

use super::super::device::Mac;
use super::super::leg::Leg;
use super::super::sets::{ENTERED, FOLLOWING, SEARCHING, turn_on};
use super::{Table, any_of, chain};

impl Table<'_> {
    pub(super) fn search(&self, vips: &str) -> String {
        [self.sort(vips), self.lead(), self.answer_others(), self.keep_own(), self.copy_error()].concat()
    }

    /// Decides whether a packet for a VIP is searched for.
    fn sort(&self, vips: &str) -> String {
        let Self { ip, ttl, too_big, later_fragment, outside, flow, .. } = self;
        // The first rule matches only on a kernel that does not reassemble.
        let vip = format!(
            "{later_fragment} goto datagram\n\
             tcp flags & (syn | ack) == syn goto opening\n\
             ether daddr {} goto from_tunnel\n\
             {too_big} goto copy_error\n\
             meta l4proto != tcp goto datagram\n\
             meta protocol @{SEARCHING} goto enters\n\
             {flow} @elsewhere {} goto enters\n",
            self.rules.mac,
            turn_on(FOLLOWING),
        );
        // The second rule is for a local program that is connected to a former owner. Packets from the VIP itself and from
        // containers stay, because another member could not answer them.
        let enters = format!(
            "iifname {outside} {} goto search\n\
             iifname \"lo\" {ip} saddr != {vips} goto search\n\
             {flow} @elsewhere goto stay\n",
            turn_on(ENTERED)
        );
        let datagram = format!(
            "ether daddr {} accept\niifname != {outside} accept\nmeta protocol @{SEARCHING} {}\n{}",
            self.rules.mac,
            turn_on(ENTERED),
            self.send_to_new(Leg::Last)
        );
        let from_tunnel = format!(
            "{ttl} vmap {{ {} : goto asked, {} : goto asked, {} : goto asked, {} : goto ask_likely, \
             {} : goto ask_next_likely, {} : goto ask_next_holder, {} : goto older_visit, {} : goto older_visit }}\n\
             goto stay\n",
            Leg::AskNew,
            Leg::AskLikely,
            Leg::AskHolder,
            Leg::BackFromNew,
            Leg::BackFromLikely,
            Leg::BackFromHolder,
            Leg::OlderFirst,
            Leg::OlderSearch,
        );
        chain("vip", &vip)
            + &chain("enters", &enters)
            + &chain("datagram", &datagram)
            + &chain("from_tunnel", &from_tunnel)
    }

    /// The steps of the host at which the packet has entered.
    fn lead(&self) -> String {
        let flow = &self.flow;
        let search = format!(
            "{flow} @offered jump completed\njump keep_own\n{}{}goto ask_likely\n",
            self.defer_to_older(),
            self.send_to_new(Leg::AskNew)
        );
        // The entry in `elsewhere` outlasts the general search, so a connection that is in use never needs a reset to
        // be found.
        let note = format!("update @elsewhere {{ {flow} }}\n");
        let (likely, next_likely) = self.round("likely", Leg::AskLikely);
        let (holders, next_holder) = self.round("holds", Leg::AskHolder);
        // An earlier packet may have completed the handshake meanwhile.
        let end = format!(
            "socket wildcard 0 fib daddr type local goto stay\njump stay_if_trace\n{}goto stay\n",
            self.send_to_new(Leg::Last)
        );
        [
            chain("search", &search),
            chain("ask_likely", &format!("{note}{likely}goto ask_holders\n")),
            chain("ask_next_likely", &format!("{next_likely}goto ask_holders\n")),
            chain("ask_holders", &format!("{holders}goto search_ends\n")),
            chain("ask_next_holder", &format!("{next_holder}goto search_ends\n")),
            chain("search_ends", &end),
            chain("stay_if_trace", &self.keep_trace("goto stay")),
            chain(
                "stay",
                &format!("delete @elsewhere {{ {flow} }} update @unclaimed {{ {flow} }}\naccept\n"),
            ),
        ]
        .concat()
    }

    /// Returns two lists of rules for one round of the search. One asks the first member whose `switch` is on. The
    /// other handles a packet that a member has sent back, and asks the next member whose `switch` is on.
    ///
    /// The first round skips the member that takes new connections, which has just been asked. The second round skips nobody,
    /// because a move may have given that role to another member while the packet was on its way.
    fn round(&self, switch: &str, leg: Leg) -> (String, String) {
        let (mut first, mut next, mut earlier) = (String::new(), String::new(), Vec::new());
        for other in &self.rules.others {
            let name = other.name.as_str();
            let skip =
                if leg == Leg::AskLikely { format!("meta protocol != @new-{name} ") } else { String::new() };
            let ask = format!("meta protocol @{switch}-{name} {skip}{}", self.send(name, leg));
            if !earlier.is_empty() {
                next += &format!("ether saddr {} {ask}", any_of(&earlier));
            }
            first += &ask;
            earlier.push(Mac::of(&other.name).to_string());
        }
        (first, next)
    }

    /// The steps of a host that is asked about a packet. If the host keeps the packet by mistake, the switch `unsure`
    /// suppresses the resulting reset.
    fn answer_others(&self) -> String {
        let Self { ttl, flow, .. } = self;
        let asked = format!(
            "{}\njump keep_own\n{ttl} {} {flow} != @elsewhere jump keep_trace\ngoto to_sender\n",
            turn_on("unsure"),
            Leg::AskHolder
        );
        chain("asked", &asked) + &chain("keep_trace", &self.keep_trace("accept"))
    }

    /// Keeps a packet of a connection that this host has.
    ///
    /// `socket wildcard 0` also matches a listener that is bound to the VIP. The kernel then tries to reset the
    /// connection, and the suppressed reset adds the connection to `elsewhere`. A FIN or RST is kept even if the host
    /// has only a trace of its connection. Otherwise every connection would end with a search.
    fn keep_own(&self) -> String {
        let flow = &self.flow;
        let translated = if self.rules.has_nat { "ct status dnat accept\n" } else { "" };
        let rules = format!(
            "{flow} @elsewhere update @elsewhere {{ {flow} }} return\n\
             socket wildcard 0 fib daddr type local delete @young {{ {flow} }} accept\n\
             {flow} @young accept\n\
             {translated}tcp flags & (fin | rst) != 0 goto keep_trace\n"
        );
        chain("keep_own", &rules)
    }

    /// Gives the verdict if this host has a *trace* of the connection: an unfinished handshake, or a socket in TIME-WAIT.
    ///
    /// nftables cannot tell these two apart, and the client may have reused the port of a closed connection for one on another
    /// member. So a trace counts only after the likely holders were asked. `socket transparent` matches every socket, and
    /// `socket wildcard` only listeners and open connections.
    fn keep_trace(&self, verdict: &str) -> String {
        format!(
            "fib daddr type != local return\n\
             {} @cookies {verdict}\n\
             socket wildcard <= 1 return\n\
             socket transparent <= 1 {verdict}\n",
            self.flow
        )
    }

    /// Every holder gets a copy of the ICMP error "too big", because any of them may have its connection.
    fn copy_error(&self) -> String {
        let copies = self.each_member(|name, other| {
            let (ttl, leg, gateway) = (self.ttl, Leg::Last.ttl_before_dup(), self.gateway(other));
            format!("meta protocol @holds-{name} {ttl} set {leg} dup to {gateway}\n")
        });
        chain("copy_error", &copies)
    }
}
