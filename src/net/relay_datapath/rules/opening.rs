//! Where a new connection goes. The host at which its SYN enters serves it, unless the directions name another member or no
//! program listens for it. A host never passes on a SYN from the tunnel.

use super::super::leg::Leg;
use super::super::sets::{ENTERED, QUEUED_LIFETIME, SEARCHING, STALLED, turn_off, turn_on};
use super::{Table, chain};

impl Table<'_> {
    pub(super) fn opening(&self) -> String {
        let Self { outside, flow, .. } = self;
        let mac = self.rules.mac;
        // An entry in `young` keeps the remaining packets of the handshake on this host. A host that is not searching
        // needs no entry, unless a member runs version 0.3: that member may ask at any time, and asks only once.
        let is_needed = if self.has_older() { String::new() } else { format!("meta protocol @{SEARCHING} ") };
        let note = format!("update @young {{ {flow} timeout {}s }}", QUEUED_LIFETIME.as_secs());
        let opening = format!(
            "iifname {outside} ether daddr != {mac} jump opening_enters\n\
             delete @elsewhere {{ {flow} }}\n\
             {is_needed}delete @offered {{ {flow} }} {note} accept\n\
             ether daddr {mac} {note}\n"
        );
        // With NAT no socket has the packet's address, so only vipd can tell that HAProxy is gone.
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
        // `socket transparent <= 1` matches any socket. A listener on the VIP, or an old socket with the same ports, would
        // also match the rest of the connection, so the connection is noted as another member's.
        let mut offer = format!(
            "delete @young {{ {flow} }}\n\
             socket wildcard 1 goto watch\n\
             socket transparent <= 1 update @elsewhere {{ {flow} }} goto watch\n"
        );
        if self.rules.has_nat {
            offer += "goto watch\n";
        }
        chain("forward_new", &(offers + &self.send_to_new(Leg::Last))) + &chain("offer", &offer)
    }

    /// The chain that forwards a new connection to the spare member if no local program listens for it.
    fn no_listener(&self) -> String {
        let flow = &self.flow;
        let spares = self.each_member(|name, _| {
            format!(
                "meta protocol @spare-{name} delete @young {{ {flow} }} update @elsewhere {{ {flow} }}\n\
                 meta protocol @spare-{name} {}",
                self.send(name, Leg::Last)
            )
        });
        chain("no_listener", &format!("socket transparent <= 1 return\n{spares}"))
    }

    /// The chains that detect stalled forwarding. Probes do not prove that the other member's responses reach the
    /// clients. Only the client's next packet after its SYN proves that, and that packet enters here too. So forwarding
    /// has stalled if SYNs keep coming, and no such packet follows any of them.
    ///
    /// A repeated SYN does not count, so that one connection cannot stop the forwarding of all others. Only ports with a listener
    /// on this host are watched, because a refused connection sends no further packet either.
    fn watch_handshakes(&self) -> String {
        let flow = &self.flow;
        let (patient, waiting) = (turn_on("patient"), turn_on("waiting"));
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
