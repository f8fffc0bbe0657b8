//! Clients that keep their connections open (`vip_lab::load::held`), and assertions about them.

use std::time::Duration;

use vip_lab::load::held::{Clients, Plan, Seen};
use vipd_testkit::lab_process::raise_thread_priority;

use crate::harness::lab::{Lab, VIP, print_measurement};

/// How often each connection sends a request.
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);

/// In this time each client sends several requests after the last move.
pub const SETTLE_TIME: Duration = Duration::from_millis(1_500);

impl Lab {
    /// Opens `count` connections to the VIP, and returns when each has carried a request.
    pub fn clients(&self, count: usize) -> Clients {
        self.clients_at(&format!("{VIP}:8080"), count)
    }

    pub fn clients_at(&self, address: &str, count: usize) -> Clients {
        self.clients_from("client", address, count)
    }

    pub fn clients_from(&self, host: &str, address: &str, count: usize) -> Clients {
        let namespace = format!("{}-{host}", self.name);
        let plan = Plan { target: address.parse().unwrap(), count, every: REQUEST_INTERVAL };
        let enter = move || {
            raise_thread_priority()?;
            vip_lab::ns::enter(&namespace)
        };
        Clients::open(enter, plan).unwrap()
    }
}

/// The limit allows for a retransmission, which takes 200 ms, or a second for a connection's first packet.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(2);

/// Assertions about what the clients saw.
pub trait Expect {
    fn assert_none_broke(&self, what: &str);
    fn assert_all_were_closed(&self, what: &str);
    fn assert_senders_were_reset(&self, what: &str);
}

impl Expect for Seen {
    fn assert_none_broke(&self, what: &str) {
        let Self { opened, broken, hung, slowest, .. } = self;
        let lost: usize = broken.values().sum();
        print_measurement(&format!(
            "{what}: {lost} of {opened} connections broke, the slowest answer took {slowest:?}"
        ));
        assert!(lost == 0 && *hung == 0 && *slowest < RESPONSE_TIME_MAX, "{what}: {self:?}");
    }

    /// Asserts that every connection was reset or closed, even that of a silent client, and that no client hung.
    fn assert_all_were_closed(&self, what: &str) {
        self.assert_senders_were_reset(what);
        assert_eq!(self.untold, 0, "{what}: {self:?}");
    }

    /// Asserts that every connection broke and none hung. A silent client may get its reset only when it sends again.
    fn assert_senders_were_reset(&self, what: &str) {
        assert!(self.broken.values().sum::<usize>() == self.opened && self.hung == 0, "{what}: {self:?}");
    }
}

pub fn end_later(clients: Clients) -> Seen {
    std::thread::sleep(SETTLE_TIME);
    clients.end().unwrap()
}
