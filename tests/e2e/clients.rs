//! Clients that keep their connections (`vip_lab::load::held`), and what each test expects of them.

use std::time::Duration;

use vip_lab::load::held::{Clients, Plan, Seen};

use crate::lab::{Lab, VIP, measured};

/// How often each connection carries a request.
const EVERY: Duration = Duration::from_millis(250);

impl Lab {
    /// Opens so many connections to the VIP; returns when each has carried a request.
    pub fn clients(&self, count: usize) -> Clients {
        self.clients_at(&format!("{VIP}:8080"), count)
    }

    pub fn clients_at(&self, address: &str, count: usize) -> Clients {
        self.clients_from("client", address, count)
    }

    pub fn clients_from(&self, host: &str, address: &str, count: usize) -> Clients {
        let namespace = format!("{}-{host}", self.name);
        let plan = Plan { target: address.parse().unwrap(), count, every: EVERY };
        Clients::open(move || vip_lab::ns::enter(&namespace), plan).unwrap()
    }
}

/// A lost packet is sent again after 200 ms, and the first one of a connection after a second.
const SLOWEST: Duration = Duration::from_secs(2);

/// What a test expects of its clients.
pub trait Expect {
    fn assert_none_broke(&self, what: &str);
    fn assert_all_were_told(&self, what: &str);
    fn assert_those_that_send_were_told(&self, what: &str);
}

impl Expect for Seen {
    fn assert_none_broke(&self, what: &str) {
        let Self { opened, broken, hung, slowest, .. } = self;
        let lost: usize = broken.values().sum();
        measured(&format!(
            "{what}: {lost} of {opened} connections broke, the slowest answer took {slowest:?}"
        ));
        assert!(lost == 0 && *hung == 0 && *slowest < SLOWEST, "{what}: {self:?}");
    }

    /// The member that had the connections is gone: each client gets a reset or an end, and none waits.
    fn assert_all_were_told(&self, what: &str) {
        self.assert_those_that_send_were_told(what);
        assert_eq!(self.untold, 0, "{what}: {self:?}");
    }

    /// Nobody could send a reset unasked, so each client gets one in answer to its next packet.
    fn assert_those_that_send_were_told(&self, what: &str) {
        assert!(self.broken.values().sum::<usize>() == self.opened && self.hung == 0, "{what}: {self:?}");
    }
}
