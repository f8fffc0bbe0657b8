//! The rules for outgoing packets whose source is a VIP.
//!
//! When the kernel receives a packet for an unknown connection, it sends a reset. If another member may have that
//! connection, the rules suppress the reset and add the connection to the set `elsewhere`. The client's retransmission
//! then starts a [search](super::search). A reset is allowed only after that search has failed.

use super::super::IpFamily;
use super::super::device::MaxSegmentSizes;
use super::super::sets::{RETRY_LIFETIME, SEARCHING, turn_on};
use super::{NftTableGenerator, chain};

impl NftTableGenerator<'_> {
    pub(super) fn responses(&self, vips: &str) -> String {
        let ip = self.ip;
        let flow = format!("{ip} daddr . tcp dport . {ip} saddr . tcp sport");
        // Suppress only resets without the ACK flag. A program that aborts a connection sends RST with ACK, which must
        // get through. Setting the window to 1 marks a reset as approved, so that it passes `filters::guard_resets`.
        // `settling` comes after `suppress`, because it records no connection, so the retransmission would be lost too.
        let response = format!(
            "tcp flags & (syn | ack) == (syn | ack) goto handshake\n\
             tcp flags != rst accept\n\
             meta protocol @unsure jump suppress\n\
             meta protocol @{SEARCHING} jump suppress\n\
             meta protocol @settling drop\n\
             tcp window set 1\n"
        );
        // If the set `elsewhere` is full, the `update` rule fails. The last rule then turns on `SEARCHING`, which
        // enables the search for all connections.
        let suppress = format!(
            "{ip} daddr {vips} return\n\
             {flow} @unclaimed return\n\
             update @elsewhere {{ {flow} timeout {}s }} drop\n\
             {} drop\n",
            RETRY_LIFETIME.as_secs(),
            turn_on(SEARCHING),
        );
        chain("response", &response)
            + &chain("suppress", &suppress)
            + &self.handshake(&flow)
            + &self.for_local_client()
    }

    /// Returns a rule that adds an unknown connection to the set `elsewhere` as soon as one of its packets arrives.
    /// Normally the connection is added when the kernel tries to reset it. But if a firewall drops the packet first,
    /// there is no reset, and a search would never start.
    pub(super) fn note_unknown(&self, vips: &str) -> String {
        let Self { ip, flow, .. } = self;
        format!(
            "ct state new {ip} daddr {vips} tcp flags & (syn | rst) == 0 ether daddr != {} meta protocol @unsure \
             {flow} != @unclaimed {flow} != @elsewhere update @elsewhere {{ {flow} timeout {}s }}\n",
            self.rules.mac,
            RETRY_LIFETIME.as_secs()
        )
    }

    /// Returns the chain for outgoing SYN-ACKs. It clamps the MSS to leave room for the tunnel's headers. If the
    /// SYN-ACK carries a SYN cookie, the chain also adds the connection to the set `cookies`. Such a SYN-ACK is
    /// recognizable because it belongs to no socket.
    fn handshake(&self, flow: &str) -> String {
        let MaxSegmentSizes { v4, v6 } = self.rules.segments;
        let segment = if self.family == IpFamily::V4 { v4 } else { v6 };
        // Skip NAT connections. A container's SYN-ACK has no socket on this host, so it would be mistaken for a SYN
        // cookie.
        let translated = if self.rules.has_nat { "ct status dnat accept\n" } else { "" };
        let rules = format!(
            "tcp option maxseg size set {segment}\n\
             meta skuid >= 0 accept\n\
             {translated}update @cookies {{ {flow} }}\n"
        );
        chain("handshake", &rules)
    }

    /// Returns the chain that delivers a former owner's responses to a client on this host. The responses have the VIP
    /// as their source, which is now a local address. The IPv4 stack drops such packets if they arrive from outside, so
    /// the chain reinjects them through the loopback interface.
    fn for_local_client(&self) -> String {
        if self.family != IpFamily::V4 {
            return String::new();
        }
        let rule = format!(
            "meta protocol @unsure iifname {} tcp flags & syn == 0 fib saddr type local fib daddr type local \
             dup to 127.0.0.1 drop\n",
            self.outside
        );
        chain("for_local_client", &rule)
    }
}
