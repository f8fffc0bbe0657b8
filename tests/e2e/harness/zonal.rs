//! Labs with zonal routing, in which each zone has a client and a route table.

use vip_lab::control::Request;
use vip_lab::load::held::Clients;

use crate::harness::lab::{BOUND, Lab, MEMBERS, VIP, holds, until};
use crate::harness::status::Status;

/// How many connections each zone's client holds.
pub const HELD: usize = 30;

pub const SHORT_HOLD: [&str; 2] = ["--set", "policy.min_hold_s=2"];

pub fn client(member: &str) -> String {
    member.replace("az-", "client-")
}

pub fn table(member: &str) -> String {
    member.replace("az-", "rtb-0")
}

impl Lab {
    /// Starts a lab with zonal routing, and waits until it is at rest. Returns the lab and its owner.
    pub fn zonal(name: &str, options: &[&str]) -> (Self, String) {
        let lab = Self::up_with(name, &[&["--routing", "zonal"], &SHORT_HOLD[..], options].concat());
        let owner = lab.wait_for_zonal_service();
        (lab, owner)
    }

    pub fn wait_for_zonal_service(&self) -> String {
        MEMBERS.into_iter().for_each(|member| self.zone_reaches(member, member));
        let is_ready = |s: &Status| {
            let is_linked = s
                .members
                .iter()
                .all(|m| !m.quarantined && m.resets_connections.as_deref().is_none_or(str::is_empty));
            s.state == "steady" && s.routing == "zonal" && s.warnings.is_empty() && is_linked
        };
        self.wait_for_status("az-a", "zonal routing is at rest", is_ready).owner.unwrap()
    }

    pub fn zone_reaches(&self, zone: &str, server: &str) {
        self.reaches(&client(zone), VIP, server);
    }

    pub fn hold_connections_from(&self, zone: &str) -> Clients {
        self.clients_from(&client(zone), &format!("{VIP}:8080"), HELD)
    }

    /// Waits until the packets of a zone enter at a member that is `wanted`.
    pub fn wait_for_entry_at(&self, zone: &str, wanted: impl Fn(&str) -> bool) {
        until(&format!("the packets of {zone} follow the route"), BOUND, || {
            let routes = self.ask(&Request::Routes);
            let route =
                routes.as_array().unwrap().iter().find(|route| route["table"] == table(zone)).unwrap();
            holds(wanted(route["effective_member"].as_str().unwrap()), || route.to_string())
        });
    }
}
