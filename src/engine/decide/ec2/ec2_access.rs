//! Tracks whether this member can change routes at all. For that, it must be able to reach EC2 (FAULTS 26), and its
//! network interface must exist (FAULTS 41). An owner that cannot change routes keeps the VIP until a route needs a change.

use crate::decide::Engine;
use crate::decide::timing::{EC2_FAILURE_SPAN, EC2_THROTTLING_SPAN, INTERFACE_GONE_PERIOD, REPORT_DEADLINE};
use vipd_model::route::{CloudError, CloudErrorExplanation, ObservedRoutes};
use vipd_model::{EniId, ObservedRoute, Time};

/// The number of consecutive failed reads after which EC2 counts as unreachable. Detection need not be fast while the
/// routes are correct.
const CUT_OFF_AFTER_READS: u32 = 3;

/// What this member's own EC2 calls have shown about its connectivity and its network interface.
#[derive(Debug, Default)]
pub(crate) struct Ec2Access {
    /// When a read from EC2 last succeeded.
    last_reached_at: Option<Time>,
    connectivity_loss: Option<Ec2ConnectivityLoss>,
    error_streak: Option<Ec2ErrorStreak>,
    no_interface: Option<(Time, String)>,
}

#[derive(Debug)]
struct Ec2ConnectivityLoss {
    /// When the first and the latest of the failed reads began.
    since: Time,
    latest: Time,
    /// When EC2 first answered another member after `since`.
    peer_reached_at: Option<Time>,
    failed_reads: u32,
    why: CloudErrorExplanation,
}

/// The errors that EC2 itself has returned since the last successful read.
#[derive(Debug)]
struct Ec2ErrorStreak {
    /// When the first and the latest of those reads began.
    since: Time,
    latest: Time,
    is_throttled: bool,
    why: CloudErrorExplanation,
}

impl Ec2Access {
    pub(crate) fn on_read_succeeded(&mut self, now: Time) {
        self.last_reached_at = Some(now);
        self.connectivity_loss = None;
        self.error_streak = None;
    }

    pub(crate) fn on_read_failed(&mut self, asked: Time, error: &CloudError) {
        if !error.is_own() {
            // The error came from EC2 itself, which proves that EC2 is reachable.
            self.connectivity_loss = None;
            let since = self.error_streak.as_ref().map_or(asked, |errors| errors.since);
            let is_throttled = matches!(error, CloudError::Throttled { .. });
            self.error_streak =
                Some(Ec2ErrorStreak { since, latest: asked, is_throttled, why: error.explain() });
            return;
        }
        let first = Ec2ConnectivityLoss {
            since: asked,
            latest: asked,
            peer_reached_at: None,
            failed_reads: 0,
            why: CloudErrorExplanation::default(),
        };
        let lost = self.connectivity_loss.get_or_insert(first);
        (lost.latest, lost.failed_reads, lost.why) =
            (asked, lost.failed_reads.saturating_add(1), error.explain());
    }

    /// Notes that EC2 has answered another member, at about the time `at`.
    pub(crate) fn on_peer_reached_ec2(&mut self, at: Time) {
        // The report was under way for a while, so the member's read may be that much older than it seems.
        if let Some(lost) = self.connectivity_loss.as_mut().filter(|lost| at > lost.since + REPORT_DEADLINE) {
            lost.peer_reached_at.get_or_insert(at);
        }
    }

    /// Returns true if the latest read failed, but fewer than `CUT_OFF_AFTER_READS` have failed in a row.
    pub(crate) fn is_uncertain(&self) -> bool {
        self.connectivity_loss.as_ref().is_some_and(|l| l.failed_reads < CUT_OFF_AFTER_READS)
    }

    /// Returns the details of the failure if this member cannot reach EC2.
    fn cut_off(&self) -> Option<&Ec2ConnectivityLoss> {
        self.connectivity_loss.as_ref().filter(|l| l.failed_reads >= CUT_OFF_AFTER_READS)
    }

    /// Returns when this member lost access to EC2, if another member has reached EC2 between two of its failures.
    pub(crate) fn lost_alone_at(&self) -> Option<Time> {
        let lost = self.cut_off()?;
        (lost.peer_reached_at? <= lost.latest).then_some(lost.since)
    }

    /// Marks the network interface as gone. Called when EC2 cannot find the interface, or when a route to the interface
    /// is in the `blackhole` state.
    pub(crate) fn on_interface_gone(&mut self, now: Time, eni: &EniId, why: &str) {
        self.no_interface = Some((now, format!("its network interface {eni} is gone: {why}")));
    }

    pub(crate) fn on_interface_checked(&mut self) {
        self.no_interface = None;
    }

    pub(crate) fn no_interface(&self) -> Option<&str> {
        self.no_interface.as_ref().map(|(_, why)| why.as_str())
    }

    pub(crate) fn on_observed(&mut self, now: Time, eni: &EniId, observed: &ObservedRoutes) {
        let dead = ObservedRoute::Blackhole(Some(eni.clone()));
        let live = ObservedRoute::Active(Some(eni.clone()));
        let is_led_to = observed.routes.values().any(|o| *o == live);
        if let Some((route, _)) = observed.routes.iter().find(|(_, o)| **o == dead) {
            self.on_interface_gone(now, eni, &format!("the route in {} is a black hole", route.id()));
        } else if is_led_to {
            self.no_interface = None;
        }
        self.no_interface.take_if(|(at, _)| now.since(*at) >= INTERFACE_GONE_PERIOD);
    }
}

impl Engine {
    /// Why this member cannot reach EC2; `None` if it can, as far as is known.
    pub(crate) fn why_cut_off_from_ec2(&self) -> Option<&CloudErrorExplanation> {
        self.ec2_access.cut_off().map(|lost| &lost.why)
    }

    /// The latest error, if EC2 answers this member only with errors. No decision reads this, because another member would
    /// get the same errors.
    pub(crate) fn ec2_failure(&self) -> Option<&CloudErrorExplanation> {
        let errors = self.ec2_access.error_streak.as_ref()?;
        let span = if errors.is_throttled { EC2_THROTTLING_SPAN } else { EC2_FAILURE_SPAN };
        (errors.latest.since(errors.since) >= span).then_some(&errors.why)
    }

    /// Returns when this member last read from EC2 successfully.
    pub(crate) fn last_reached_ec2(&self) -> Option<Time> {
        self.ec2_access.last_reached_at
    }
}
