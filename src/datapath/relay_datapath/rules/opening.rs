//! The rules that decide which member serves a new connection. By default, the host that receives the SYN serves it.
//! The host forwards the SYN if the directions name another member, or if nothing is listening locally. A SYN that
//! arrived through the tunnel is never forwarded again.

use super::super::leg::TunnelLeg;
use super::super::sets::{ENTERED, QUEUED_LIFETIME, SEARCHING, STALLED, turn_off, turn_on};
use super::{NftTableGenerator, chain};

impl NftTableGenerator<'_> {
    pub(super) fn opening(&self) -> String {
        let Self { outside, flow, .. } = self;
        let mac = self.rules.mac;
        // The set `young` lists the handshakes that this host is serving, so that their remaining packets are not
        // forwarded. A SYN that came directly from a client is recorded only while the host is searching.
        let note = format!("update @young {{ {flow} timeout {}s }}", QUEUED_LIFETIME.as_secs());
        let opening = format!(
            "iifname {outside} ether daddr != {mac} jump opening_enters\n\
             delete @elsewhere {{ {flow} }}\n\
             meta protocol @{SEARCHING} delete @offered {{ {flow} }} {note} accept\n\
             ether daddr {mac} {note}\n"
        );
        // If the host uses NAT, do not check for a listener, because no socket ever matches the packet's destination.
        // The kernel then cannot tell that HAProxy is gone, so only vipd can detect it.
        let unanswered = if self.rules.has_nat { "" } else { "goto no_listener\n" };
        let enters =
            format!("{}\nmeta protocol @{SEARCHING} jump forward_new\n{unanswered}", turn_on(ENTERED));
        chain("opening", &opening)
            + &chain("opening_enters", &enters)
            + &self.forward_new()
            + &self.no_listener()
            + &self.watch_handshakes()
    }

    fn forward_new(&self) -> String {
        let flow = &self.flow;
        let offers = self.each_member(|name, _| format!("meta protocol @new-{name} jump offer\n"));
        // A connection that we forward may still match a local socket: either a listener bound to the VIP, or an old
        // socket with the same ports. Its later packets would then be mistaken for local traffic. To prevent that,
        // record the connection in the set `elsewhere`. `socket transparent <= 1` matches any socket.
        let mut offer = format!(
            "delete @young {{ {flow} }}\n\
             socket wildcard 1 goto watch\n\
             socket transparent <= 1 update @elsewhere {{ {flow} }} goto watch\n"
        );
        if self.rules.has_nat {
            offer += "goto watch\n";
        }
        chain("forward_new", &(offers + &self.send_to_new(TunnelLeg::Last))) + &chain("offer", &offer)
    }

    /// The chain that forwards a new connection to the spare member if no local program listens for it.
    fn no_listener(&self) -> String {
        let flow = &self.flow;
        let spares = self.each_member(|name, _| {
            format!(
                "meta protocol @spare-{name} delete @young {{ {flow} }} update @elsewhere {{ {flow} }}\n\
                 meta protocol @spare-{name} {}",
                self.send(name, TunnelLeg::Last)
            )
        });
        chain("no_listener", &format!("socket transparent <= 1 return\n{spares}"))
    }

    /// Returns the chains that detect stalled forwarding. A member may answer probes even though its responses do not
    /// reach the clients. Only the client's ACK proves that a response arrived, and that ACK passes through this host
    /// just as the SYN did. Forwarding therefore counts as stalled if SYNs keep arriving and none is followed by an
    /// ACK.
    ///
    /// Retransmitted SYNs are ignored, so that a single connection cannot stop the forwarding of all others. A refused
    /// connection also produces no ACK, and would look like a stall. The rules therefore watch only ports that have a
    /// local listener, unless the host uses NAT.
    fn watch_handshakes(&self) -> String {
        let flow = &self.flow;
        let patient = turn_on("patient");
        let waiting = turn_on("waiting");
        let watch = format!(
            "{flow} @offered update @offered {{ {flow} }} return\n\
             update @offered {{ {flow} }}\n\
             meta protocol @patient return\n\
             meta protocol @waiting {} return\n\
             {patient} {waiting}\n",
            turn_on(STALLED)
        );
        let completed =
            format!("delete @offered {{ {flow} }} {patient} {} {}\n", turn_off("waiting"), turn_off(STALLED));
        chain("watch", &watch) + &chain("completed", &completed)
    }
}
