//! Labs with Elastic IPs.

use crate::harness::lab::Lab;
use crate::harness::status::Status;

pub const ELASTIC_IPS: [&str; 3] = ["203.0.113.10", "203.0.113.11", "203.0.113.12"];

impl Lab {
    /// Starts a lab with one Elastic IP and no overlay address. Returns the lab and its owner, once the owner answers.
    pub fn with_elastic_ip(name: &str, options: &[&str]) -> (Self, String) {
        let lab = Self::up_with(name, &[&["--elastic-ips", "1", "--no-overlay"], options].concat());
        let is_claimed = |s: &Status| s.state != "moving" && s.vips[0].routes[0].in_sync;
        let owner = lab.wait_for_status("az-a", "the Elastic IP is associated", is_claimed).owner.unwrap();
        lab.reaches("internet", ELASTIC_IPS[0], &owner);
        (lab, owner)
    }
}
