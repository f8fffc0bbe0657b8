//! Whether this member can change a route at all: EC2 answers it (FAULTS 26), and its network interface exists (FAULTS
//! 41). If not, it hands over to a member that can. If there is none, the VIP stays.

use super::Engine;
use super::timing::INTERFACE_GONE_PERIOD;
use crate::model::route::{CloudError, ObservedRoutes};
use crate::model::{EniId, Observed, Time};

/// How many reads in a row must fail before EC2 counts as lost. There is no hurry as long as the routes are right.
const FAILED_READS: u32 = 3;

/// The state that this member derives from its own calls.
#[derive(Debug, Default)]
pub(super) struct Reach {
    /// When EC2 last answered a read.
    seen: Option<Time>,
    lost: Option<Lost>,
    /// Whether the newest read showed a route to this member while it was the owner. Cleared when another member owns
    /// the VIP.
    is_led_to: bool,
    no_interface: Option<(Time, String)>,
}

#[derive(Debug)]
struct Lost {
    /// When the first of the failed reads began.
    since: Time,
    reads: u32,
    why: String,
}

impl Reach {
    pub(super) fn answered(&mut self, now: Time) {
        self.seen = Some(now);
        self.lost = None;
    }

    pub(super) fn failed(&mut self, asked: Time, error: &CloudError) {
        if !error.is_own() {
            // EC2 itself has answered, so this member reaches it.
            self.lost = None;
            return;
        }
        let (since, reads) = self.lost.as_ref().map_or((asked, 0), |l| (l.since, l.reads));
        self.lost = Some(Lost { since, reads: reads.saturating_add(1), why: error.to_string() });
    }

    /// Whether reads have failed, but not yet enough of them in a row for EC2 to count as lost.
    pub(super) fn is_uncertain(&self) -> bool {
        self.lost.as_ref().is_some_and(|l| l.reads < FAILED_READS)
    }

    /// Since when and why this member cannot reach EC2; `None` if it can.
    fn cut_off(&self) -> Option<&Lost> {
        self.lost.as_ref().filter(|l| l.reads >= FAILED_READS)
    }

    /// When this member lost EC2; `None` if it reaches EC2.
    pub(super) fn lost_at(&self) -> Option<Time> {
        self.cut_off().map(|lost| lost.since)
    }

    /// EC2 does not know the interface, or a route to it is a black hole.
    pub(super) fn interface_gone(&mut self, now: Time, eni: &EniId, why: &str) {
        self.no_interface = Some((now, format!("its network interface {eni} is gone: {why}")));
    }

    pub(super) fn interface_read(&mut self) {
        self.no_interface = None;
    }

    pub(super) fn no_interface(&self) -> Option<&str> {
        self.no_interface.as_ref().map(|(_, why)| why.as_str())
    }

    pub(super) fn is_led_to(&self) -> bool {
        self.is_led_to
    }

    /// Another member owns the VIP.
    pub(super) fn lost_the_vip(&mut self) {
        self.is_led_to = false;
    }

    pub(super) fn on_observed(&mut self, now: Time, eni: &EniId, observed: &ObservedRoutes, owns: bool) {
        let dead = Observed::Blackhole(Some(eni.clone()));
        let live = Observed::Active(Some(eni.clone()));
        let is_led_to = observed.routes.values().any(|o| *o == live);
        if let Some((route, _)) = observed.routes.iter().find(|(_, o)| **o == dead) {
            self.interface_gone(now, eni, &format!("the route in {} is a black hole", route.id()));
        } else if is_led_to {
            self.no_interface = None;
        }
        self.is_led_to = is_led_to && owns;
        self.no_interface.take_if(|(at, _)| now.since(*at) >= INTERFACE_GONE_PERIOD);
    }
}

impl Engine {
    /// Why this member cannot reach EC2; `None` if it can, as far as is known.
    pub fn cut_off(&self) -> Option<&str> {
        self.reach.cut_off().map(|lost| lost.why.as_str())
    }

    /// When EC2 last answered this member.
    pub fn reached(&self) -> Option<Time> {
        self.reach.seen
    }
}
