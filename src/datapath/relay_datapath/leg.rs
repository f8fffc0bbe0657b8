//! A *leg* labels one hop through the tunnel, so that the receiver knows why the packet was sent. The leg is encoded in
//! the TTL. Clients cannot forge it, because they do not control the TTL of a forwarded packet.

use std::fmt;
use std::ops::RangeInclusive;

/// Each discriminant is the packet's TTL on arrival. The values are high so that the packet survives further hops, for
/// example when NAT routes it on to a container.
///
/// nftables' `dup` statement decrements the TTL. Unless a rule sets the TTL, a forwarded packet therefore arrives with
/// the next lower value: `AskNew` becomes `BackFromNew`, `Probe` becomes `Answer`, and so on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TunnelLeg {
    /// The receiver keeps the packet, whether or not it has the connection.
    Last = 200,
    AskNew = 199,
    BackFromNew = 198,
    AskLikely = 197,
    BackFromLikely = 196,
    AskHolder = 195,
    BackFromHolder = 194,
    /// A probe that vipd sends to its own kernel, which then forwards it like a client's packet.
    OwnProbe = 193,
    Probe = 192,
    Answer = 191,
}

impl TunnelLeg {
    /// The range of TTLs that the legs use. It extends one below the lowest leg, because routing may decrement the TTL
    /// once more.
    pub(super) const TTLS: RangeInclusive<u8> = Self::Answer as u8 - 1..=Self::Last as u8;

    pub(super) const fn ttl_before_dup(self) -> u8 {
        self as u8 + 1
    }
}

const _: () = {
    assert!(TunnelLeg::BackFromNew.ttl_before_dup() == TunnelLeg::AskNew as u8);
    assert!(TunnelLeg::BackFromLikely.ttl_before_dup() == TunnelLeg::AskLikely as u8);
    assert!(TunnelLeg::BackFromHolder.ttl_before_dup() == TunnelLeg::AskHolder as u8);
    assert!(TunnelLeg::Probe.ttl_before_dup() == TunnelLeg::OwnProbe as u8);
    assert!(TunnelLeg::Answer.ttl_before_dup() == TunnelLeg::Probe as u8);
};

impl fmt::Display for TunnelLeg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (*self as u8).fmt(f)
    }
}
