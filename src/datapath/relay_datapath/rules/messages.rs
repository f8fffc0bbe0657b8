//! The rules for vipd's own messages ([`message`]). They apply directions, answer probes, and record the answers to
//! this host's probes.

use super::super::IpFamily;
use super::super::device::MacAddress;
use super::super::leg::TunnelLeg;
use super::super::message::{self, RelayProbeFlag};
use super::super::sets::{ENTERED, HEARD, SEARCHING, STALLED, turn_off, turn_on};
use super::{NftTableGenerator, chain};

/// The positions of the secrets in a message. The offsets are in bits from the start of the UDP or TCP header.
const SECRET_IN_DIRECTIONS: &str = "@th,64,128";
const SECRET_OF_RECEIVER: &str = "@th,160,128";
const SECRET_OF_PROBER: &str = "@th,288,128";

impl NftTableGenerator<'_> {
    pub(super) fn messages(&self) -> String {
        let message = format!("{}goto directions\ndrop\n", self.has_secret(SECRET_IN_DIRECTIONS));
        chain("message", &message) + &self.directions() + &self.probes()
    }

    fn directions(&self) -> String {
        let by_owner = message::BY_OWNER;
        let at_rest = message::AT_REST;
        let no_holders = message::NO_HOLDERS;
        let subjects = self.each_member(|name, other| {
            format!("ether saddr {} goto about-{name}\n", MacAddress::of(&other.name))
        });
        let directions = format!(
            "udp sport {} {} drop\n\
             udp sport & {by_owner} != 0 {}\n\
             udp sport & {by_owner} == 0 meta protocol @directed drop\n\
             udp sport & {at_rest} != 0 {}\n\
             udp sport & {no_holders} != 0 {}\n\
             {subjects}drop\n",
            message::RELEASE,
            turn_off("directed"),
            turn_on("directed"),
            turn_off(SEARCHING),
            turn_off("unsure"),
        );
        chain("directions", &directions) + &self.each_member(|name, _| self.about(name))
    }

    /// Returns the chain that sets the switches for the member `name`. The `new` switch is set last, because the other
    /// switches must be on before any new connection is forwarded.
    fn about(&self, name: &str) -> String {
        let likely = message::ANY_LIKELY;
        let at_rest = message::AT_REST;
        let holds = likely | message::HOLDS;
        let mut rules = format!(
            "udp sport & {holds} != 0 {}\nudp sport & {holds} != 0 udp sport & {at_rest} == 0 {}\n",
            turn_on("unsure"),
            turn_on(SEARCHING)
        );
        for (role, bits) in [("holds", holds), ("likely", likely), ("spare", message::SPARE)] {
            let switch = format!("{role}-{name}");
            rules += &format!("udp sport & {bits} != 0 {}\n", turn_on(&switch));
            rules += &format!("udp sport & {bits} == 0 {}\n", turn_off(&switch));
        }
        let new = message::NEW;
        let any_new = message::NEW | message::NEW_ELSEWHERE;
        let switch = format!("new-{name}");
        let others_off = self.each_member(|other, _| {
            if other == name { String::new() } else { format!(" {}", turn_off(&format!("new-{other}"))) }
        });
        rules += &format!("udp sport & {new} != 0 {}{others_off}\n", turn_on(&switch));
        rules += &format!("udp sport & {any_new} == 0 {}\ndrop\n", turn_off(&switch));
        chain(&format!("about-{name}"), &rules)
    }

    /// The chains that forward and answer probes, and record the answers. vipd puts the target member's MAC address in
    /// the source field of a probe, so that `to_sender` forwards the probe to that member.
    fn probes(&self) -> String {
        let ttl = self.ttl;
        let is_own = self.has_secret(SECRET_OF_PROBER);
        let is_for_me = self.has_secret(SECRET_OF_RECEIVER);
        let probe = format!(
            "{ttl} {} {is_own}goto to_sender\n\
             {ttl} {} {is_for_me}goto answer\n\
             {ttl} {} {is_own}update @{HEARD} {{ ether saddr . tcp sport }}\n\
             drop\n",
            TunnelLeg::OwnProbe,
            TunnelLeg::Probe,
            TunnelLeg::Answer
        );
        chain("probe", &probe) + &chain("answer", &(self.findings() + "goto to_sender\n"))
    }

    /// Returns the rules that encode this host's state in the source port of an answer. There is one rule for each
    /// combination of flags, and the last matching rule wins.
    fn findings(&self) -> String {
        // Rewrite the destination to a VIP from this member's own configuration. While a VIP is being added or removed,
        // the probe may be addressed to a VIP that is not configured here.
        let own_vip =
            self.rules.vips.iter().map(|vip| vip.ip()).find(|vip| IpFamily::of(*vip) == self.family);
        let mut rules = own_vip.map_or_default(|vip| format!("{} daddr set {vip}\n", self.ip));
        for bits in 0..1 << RelayProbeFlag::ALL.len() {
            let conditions: String = RelayProbeFlag::ALL
                .into_iter()
                .filter(|flag| bits & *flag as u16 != 0)
                .map(flag_condition)
                .collect();
            rules += &format!("{conditions}tcp sport set {}\n", message::FIRST_ANSWER + bits);
        }
        rules
    }

    /// Returns an expression that matches if the packet's `field` equals this host's secret.
    fn has_secret(&self, field: &str) -> String {
        format!("{field} 0x{} ", self.rules.secret.to_hex())
    }
}

fn flag_condition(flag: RelayProbeFlag) -> String {
    match flag {
        RelayProbeFlag::Address => "fib daddr type local ".to_owned(),
        RelayProbeFlag::Traffic => format!("meta protocol @{ENTERED} "),
        RelayProbeFlag::Stall => format!("meta protocol @{STALLED} "),
    }
}
