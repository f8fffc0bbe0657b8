//! Moves the VIP, and waits until a move would keep the connections.

use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, until};

impl Lab {
    /// Transfers the VIP to `to`, and asserts that the routes point there.
    pub fn move_to(&self, to: &str) {
        self.transfer_to(to);
        self.routes_point_to(to).unwrap();
    }

    /// Transfers the VIP to `to`, and retries while that is refused as too early. The cluster allows one transfer a
    /// second (FAULTS 67), and a member that has just started cannot lead.
    pub fn transfer_to(&self, to: &str) {
        until(&format!("the VIP moves to {to}"), BOUND, || {
            let (code, answer) = self.vipctl_json(to, &["transfer-leader", "--to", to]);
            let passes = ["one transfer a second", "has just started"];
            let too_soon =
                answer["error"]["cause"].as_str().is_some_and(|c| passes.iter().any(|p| c.contains(p)));
            assert!(code == 0 || (code == 4 && too_soon), "{answer}");
            holds(code == 0, || answer.to_string())
        });
    }

    /// Waits until `member` has set up its relay. A new cluster is steady before that, and refuses a move to the
    /// member.
    pub fn wait_until_accepts_moves(&self, owner: &str, member: &str) {
        self.wait_for_status(owner, &format!("{member} accepts a move"), |s| !s.member(member).quarantined);
    }

    /// Waits until the cluster is steady and a move to any member would keep the connections. Returns the owner.
    pub fn relay_is_ready(&self) -> String {
        let owner = self.steady();
        self.wait_until_moves_keep_connections(&owner);
        self.wait_for_status(&owner, "every member accepts a move", |s| {
            s.members.iter().all(|m| !m.reachable || !m.quarantined)
        });
        self.wait_for_status(&owner, "every host forwards to the owner", |s| {
            let mut relays = s.members.iter().filter(|m| m.name != owner).filter_map(|m| m.relay.as_ref());
            relays.all(|relay| relay.forwards_to.as_ref() == Some(&owner))
        });
        owner
    }

    pub fn wait_until_moves_keep_connections(&self, owner: &str) {
        self.wait_for_status(owner, "every target keeps connections", |s| {
            let targets = s.members.iter().filter(|m| m.name != owner);
            targets.map(|m| m.resets_connections.as_deref()).all(|why| why == Some(""))
        });
    }

    /// Waits until `asked` reports that `member` still serves this many connections.
    pub fn wait_for_relayed_connections(&self, asked: &str, member: &str, connections: usize) {
        self.wait_for_status(asked, &format!("{member} still serves {connections}"), |s| {
            s.member(member).relay.as_ref().is_some_and(|relay| relay.connections == connections)
        });
    }

    /// Sets how many milliseconds a change of each table needs to take effect. The first table is the client's.
    pub fn set_route_lags(&self, lags_ms: &[u64; 3]) {
        for (table, lag) in ["rtb-0a", "rtb-0b", "rtb-0c"].into_iter().zip(lags_ms) {
            self.ok(&["ec2", "lag", &lag.to_string(), "--table", table]);
        }
    }
}

/// Returns the members with the owner last, as the runbook recommends.
pub fn owner_last(owner: &str) -> Vec<&'static str> {
    let mut order = MEMBERS.to_vec();
    order.sort_by_key(|m| *m == owner);
    order
}
