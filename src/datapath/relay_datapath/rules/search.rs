//! How a packet finds the member that has its socket.
//!
//! The host that receives the packet from the client leads the search. It *asks* the members one at a time by
//! forwarding the packet to them. Each member either keeps the packet or sends it back. The search therefore does not
//! depend on the other members' directions, and asking a member never resets the connection. A *holder* is a member
//! that may have open connections.
//!
//! 1. The member that takes new connections is asked first, followed by the likely holders. Each keeps the packet if it
//!    has the connection.
//! 2. Each holder is asked, and keeps the packet if it has the connection or a [trace](NftTableGenerator::keep_trace) of it.
//! 3. If nobody keeps the packet, it goes to the member that takes new connections. That member's kernel either
//!    completes the handshake or resets the connection.
//!
//! A packet cannot loop, because each hop advances either to a later [`TunnelLeg`] or to a later member in name order.
//!
//! A host is *at rest* while its `SEARCHING` switch is off. A host at rest lets a packet of an unknown connection reach
//! its kernel. The rules [suppress the kernel's reset](super::responses), and search when the client retransmits.

use super::super::device::MacAddress;
use super::super::leg::TunnelLeg;
use super::super::sets::{ENTERED, FOLLOWING, SEARCHING, turn_on};
use super::{NftTableGenerator, any_of, chain};

impl NftTableGenerator<'_> {
    pub(super) fn search(&self, vips: &str) -> String {
        [self.sort(vips), self.lead(), self.answer_others(), self.keep_own(), self.copy_error()].concat()
    }

    /// Returns the chains that classify a packet for a VIP, and decide whether to search for its connection.
    fn sort(&self, vips: &str) -> String {
        let Self { ip, ttl, too_big, later_fragment, outside, flow, .. } = self;
        // The first rule handles IP fragments, so it matches only if the kernel has not reassembled them.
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
        // The second rule handles a local client that still has a connection to a former owner. Packets sent from the
        // VIP or from a container are not forwarded, because another member could not respond to them.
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
            self.send_to_new(TunnelLeg::Last)
        );
        let from_tunnel = format!(
            "{ttl} vmap {{ {} : goto asked, {} : goto asked, {} : goto asked, {} : goto ask_likely, \
             {} : goto ask_next_likely, {} : goto ask_next_holder }}\n\
             goto stay\n",
            TunnelLeg::AskNew,
            TunnelLeg::AskLikely,
            TunnelLeg::AskHolder,
            TunnelLeg::BackFromNew,
            TunnelLeg::BackFromLikely,
            TunnelLeg::BackFromHolder,
        );
        chain("vip", &vip)
            + &chain("enters", &enters)
            + &chain("datagram", &datagram)
            + &chain("from_tunnel", &from_tunnel)
    }

    /// Returns the chains that lead a search. They run on the host that received the packet from the client.
    fn lead(&self) -> String {
        let flow = &self.flow;
        let search = format!(
            "{flow} @offered jump completed\njump keep_own\n{}goto ask_likely\n",
            self.send_to_new(TunnelLeg::AskNew)
        );
        // Record the connection in `elsewhere`, so that its packets are still forwarded after `SEARCHING` turns off.
        // Otherwise forwarding would resume only after this kernel had tried to reset the connection.
        let note = format!("update @elsewhere {{ {flow} }}\n");
        let (likely, next_likely) = self.round("likely", TunnelLeg::AskLikely);
        let (holders, next_holder) = self.round("holds", TunnelLeg::AskHolder);
        // Check for a local socket again, because an earlier packet may have completed the handshake during this
        // search.
        let end = format!(
            "socket wildcard 0 fib daddr type local goto stay\njump stay_if_trace\n{}goto stay\n",
            self.send_to_new(TunnelLeg::Last)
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

    /// Returns two lists of rules for one round of the search. The first list sends the packet to the first member
    /// whose `switch` is on. The second list handles a returned packet, and sends it to the next such member.
    ///
    /// The `AskLikely` round skips the member that takes new connections, because that member has just been asked. The
    /// `AskHolder` round skips nobody, because a move during the search may have changed which member takes new
    /// connections.
    fn round(&self, switch: &str, leg: TunnelLeg) -> (String, String) {
        let mut first = String::new();
        let mut next = String::new();
        let mut earlier = Vec::new();
        for other in &self.rules.others {
            let name = other.name.as_str();
            let skip = if leg == TunnelLeg::AskLikely {
                format!("meta protocol != @new-{name} ")
            } else {
                String::new()
            };
            let ask = format!("meta protocol @{switch}-{name} {skip}{}", self.send(name, leg));
            if !earlier.is_empty() {
                next += &format!("ether saddr {} {ask}", any_of(&earlier));
            }
            first += &ask;
            earlier.push(MacAddress::of(&other.name).to_string());
        }
        (first, next)
    }

    /// Returns the chains that handle a packet from another member's search. If this host keeps the packet by mistake,
    /// the `unsure` switch suppresses the resulting reset.
    fn answer_others(&self) -> String {
        let Self { ttl, flow, .. } = self;
        let asked = format!(
            "{}\njump keep_own\n{ttl} {} {flow} != @elsewhere jump keep_trace\ngoto to_sender\n",
            turn_on("unsure"),
            TunnelLeg::AskHolder
        );
        chain("asked", &asked) + &chain("keep_trace", &self.keep_trace("accept"))
    }

    /// Returns the chain that accepts a packet if its connection is on this host.
    ///
    /// `socket wildcard 0` also matches a listener that is bound to the VIP, so another member's packet may be accepted
    /// by mistake. The mistake corrects itself: the rules suppress the kernel's reset and add the connection to
    /// `elsewhere`. A FIN or RST is accepted even if the host has only a [trace](NftTableGenerator::keep_trace) of its connection.
    /// Otherwise closing any connection would trigger a search.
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

    /// Returns rules that apply `verdict` if this host has a *trace* of the connection: an unfinished handshake, or a
    /// socket in TIME-WAIT.
    ///
    /// nftables cannot tell these two states apart. A socket in TIME-WAIT can be misleading, because the client may
    /// have reused its port for a new connection to another member. A trace is therefore considered only after the
    /// likely holders have been asked. `socket transparent` matches every socket, while `socket wildcard` matches only
    /// listeners and open connections.
    fn keep_trace(&self, verdict: &str) -> String {
        format!(
            "fib daddr type != local return\n\
             {} @cookies {verdict}\n\
             socket wildcard <= 1 return\n\
             socket transparent <= 1 {verdict}\n",
            self.flow
        )
    }

    /// Returns the chain that copies an ICMP "too big" error to every member that may have open connections. The error
    /// could be meant for any of them.
    fn copy_error(&self) -> String {
        let copies = self.each_member(|name, other| {
            let ttl = self.ttl;
            let leg = TunnelLeg::Last.ttl_before_dup();
            let gateway = self.gateway(other);
            format!("meta protocol @holds-{name} {ttl} set {leg} dup to {gateway}\n")
        });
        chain("copy_error", &copies)
    }
}
