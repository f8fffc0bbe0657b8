//! Waits for the members' probes of each other's ports, and drops packets to those ports.

use crate::harness::lab::{BOUND, Lab, holds, until};

impl Lab {
    /// Waits until every member has reached the service port of every other one.
    pub fn wait_for_all_probes(&self) {
        until("all probes are answered", BOUND, || {
            let (_, status) = self.vipctl_json("az-a", &["status"]);
            holds(contacts(&status).filter(|contact| contact["open_ports"][0] == 8080).count() == 6, || {
                status.to_string()
            })
        });
    }

    pub fn drop_arriving(&self, member: &str, packets: &str) {
        let chain = format!(
            "chain input {{ type filter hook input priority 0; iifname eth0 {packets} counter drop; }}"
        );
        self.exec_in(member, &["nft", &format!("table inet host {{ {chain}; }}")]);
    }

    /// Returns how many packets the rule of [`drop_arriving`](Self::drop_arriving) has dropped.
    pub fn dropped_by(&self, member: &str) -> u64 {
        let rules = self.exec_in(member, &["nft", "list table inet host"]);
        rules.split_once("counter packets ").unwrap().1.split(' ').next().unwrap().parse().unwrap()
    }
}

/// Returns what each member in `status` knows about each other member.
fn contacts(status: &serde_json::Value) -> impl Iterator<Item = &serde_json::Value> {
    let members = status["members"].as_array().into_iter().flatten();
    members.flat_map(|member| member["contacts"].as_array().into_iter().flatten())
}
