//! Compares desired routes with observed ones: which are wrong, and which call corrects each.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::timing::{BUDGET_REFILL_INTERVAL, CONTENTION_WINDOW, REWRITE_MEMORY, REWRITE_PAUSE};
use crate::model::route::{Destination, ObservedRoutes, Swap, Verb};
use crate::model::{AllocationId, EniId, Observed, RouteKey, RouteTableId, Time, Vip};
use crate::mutant::{self, Mutant};

/// The action for one route.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fix {
    /// The route is right.
    None,
    /// One call corrects it.
    Swap(Swap),
    /// Only an operator can correct it. Either it is missing and vipd may not create it, or its Elastic IP does not
    /// exist or would displace a foreign one.
    Missing,
    /// It is not known where the route leads, or where it is to lead.
    Undecided,
}

/// The action for each VIP in every table of `observed`, and then for each Elastic IP. A listed table that does not
/// exist has no entry, because nothing can be done about it.
pub fn plan(
    observed: &ObservedRoutes,
    vips: &[Vip],
    elastic_ips: &[AllocationId],
    create: bool,
    destination: impl Fn(&RouteKey) -> Option<Destination>,
) -> Vec<(RouteKey, Fix)> {
    let fix = |route: &RouteKey| match destination(route) {
        None => Fix::Undecided,
        Some(_) if observed.error_of(route).is_some() => Fix::Undecided,
        Some(destination) if observed.leads_to(route, &destination) => Fix::None,
        Some(_) if !create && is_missing(observed, route) => Fix::Missing,
        Some(destination) => swap(Some(observed), route, destination, create).map_or(Fix::Missing, Fix::Swap),
    };
    let with_fix = |route| {
        let fix = fix(&route);
        (route, fix)
    };
    routes(&observed.tables, vips, elastic_ips).map(with_fix).collect()
}

/// Every route, in the order in which they are swapped.
pub(super) fn routes<'a>(
    tables: &'a [RouteTableId],
    vips: &'a [Vip],
    elastic_ips: &'a [AllocationId],
) -> impl Iterator<Item = RouteKey> + 'a {
    let overlay =
        tables.iter().flat_map(|t| vips.iter().map(|vip| RouteKey::Overlay { table: t.clone(), vip: *vip }));
    overlay.chain(elastic_ips.iter().map(|ip| RouteKey::Elastic { allocation: ip.clone() }))
}

/// The call that points `route` at `destination`, by the newest read. An Elastic IP is associated only after a read has
/// shown that this displaces no foreign one.
pub(super) fn swap(
    observed: Option<&ObservedRoutes>,
    route: &RouteKey,
    destination: Destination,
    create: bool,
) -> Option<Swap> {
    let verb = match destination.private_ip {
        Some(private_ip) => {
            let is_possible = is_free(observed?, &destination)
                && observed?.elastic_ips.keys().any(|id| id.as_str() == route.id());
            is_possible.then_some(Verb::Associate(private_ip))?
        }
        None if create && observed.is_some_and(|observed| is_missing(observed, route)) => Verb::Create,
        None => Verb::Replace,
    };
    Some(Swap { route: route.clone(), eni: destination.eni, verb })
}

/// Whether an association with `destination` would displace no foreign Elastic IP.
pub(super) fn is_free(observed: &ObservedRoutes, destination: &Destination) -> bool {
    observed.foreign_ip_on(destination).is_none() || mutant::on(Mutant::DisplaceForeignIp)
}

/// Whether a table lacks this entry.
pub(super) fn is_missing(observed: &ObservedRoutes, route: &RouteKey) -> bool {
    !route.is_elastic() && observed.routes.get(route) == Some(&Observed::Missing)
}

/// Whether every route of `fixes` is right and no listed table is absent. If no table was found, nothing is right.
pub fn in_sync(fixes: &[(RouteKey, Fix)], observed: &ObservedRoutes) -> bool {
    observed.absent.is_empty() && !fixes.is_empty() && fixes.iter().all(|(_, fix)| *fix == Fix::None)
}

/// Limits how often a route is pointed at the same interface. A swap to another interface is no rewrite, and does not wait.
#[derive(Debug, Default)]
pub struct RewriteBackoff(BTreeMap<RouteKey, Step>);

#[derive(Debug)]
struct Step {
    eni: EniId,
    not_before: Time,
    wait: Duration,
    last: Time,
}

impl RewriteBackoff {
    /// Whether `swap` may be sent at `now`.
    pub fn allows(&self, swap: &Swap, now: Time) -> bool {
        self.repeated_by(swap).is_none_or(|step| now >= step.not_before) || mutant::on(Mutant::RewriteBackoff)
    }

    fn repeated_by(&self, swap: &Swap) -> Option<&Step> {
        self.0.get(&swap.route).filter(|step| step.eni == swap.eni)
    }

    /// EC2 asks for fewer calls, so `route` waits up to half as long again. The extra time differs between tables, so
    /// that they do not all retry at once.
    pub fn throttled(&mut self, route: &RouteKey) {
        if let Some(step) = self.0.get_mut(route) {
            let of = |sum: u32, byte: u8| (sum ^ u32::from(byte)).wrapping_mul(0x0100_0193);
            let spread = route.id().bytes().fold(0x811c_9dc5, of) % 64;
            step.not_before = step.not_before + step.wait * spread / 128;
        }
    }

    /// EC2 refused to write `route`, because it was created or deleted after the last read. Nothing was written, so the
    /// next read may correct it at once. A second refusal waits.
    pub fn refused_as_outdated(&mut self, route: &RouteKey) {
        if let Some(step) = self.0.get_mut(route).filter(|step| step.wait == REWRITE_PAUSE.first) {
            step.not_before = step.last;
        }
    }

    /// Notes that `swap` is being sent at `now`.
    pub fn wrote(&mut self, swap: &Swap, now: Time) {
        let wait = match self.repeated_by(swap) {
            Some(s) if now.since(s.last) < REWRITE_MEMORY => REWRITE_PAUSE.next(s.wait),
            Some(_) | None => REWRITE_PAUSE.first,
        };
        self.0.insert(
            swap.route.clone(),
            Step { eni: swap.eni.clone(), not_before: now + wait, wait, last: now },
        );
    }
}

/// Counts how often something else changed each route (FAULTS 43).
#[derive(Debug, Default)]
pub struct Contention(BTreeMap<RouteKey, Changes>);

#[derive(Debug, Default)]
struct Changes {
    is_right: bool,
    /// The newest changes, at most [`Contention::KEPT`].
    at: VecDeque<Time>,
}

impl Contention {
    /// This many changes within [`CONTENTION_WINDOW`] are not an accident.
    pub const MANY: usize = 5;
    const KEPT: usize = 16;

    /// A read showed `route` as it should be.
    pub fn right(&mut self, route: &RouteKey) {
        self.0.entry(route.clone()).or_default().is_right = true;
    }

    /// The route has another server now, so it is wrong by nobody's fault.
    pub fn expect_change(&mut self, route: &RouteKey) {
        self.0.entry(route.clone()).or_default().is_right = false;
    }

    /// A read showed `route` wrong. Only the first such read after a right one counts as a change. Returns
    /// true if this change makes it a contended route.
    pub fn wrong(&mut self, route: &RouteKey, now: Time) -> bool {
        let Some(changes) = self.0.get_mut(route).filter(|c| c.is_right) else { return false };
        changes.is_right = false;
        let before = changes.within(now);
        changes.at.push_back(now);
        if changes.at.len() > Self::KEPT {
            changes.at.pop_front();
        }
        before < Self::MANY && changes.within(now) >= Self::MANY
    }

    /// The contended routes, with the number of changes within the last minute.
    pub fn contended(&self, now: Time) -> BTreeMap<RouteKey, usize> {
        let counts = self.0.iter().map(|(route, changes)| (route.clone(), changes.within(now)));
        counts.filter(|(_, times)| *times >= Self::MANY).collect()
    }
}

impl Changes {
    fn within(&self, now: Time) -> usize {
        self.at.iter().filter(|at| now.since(**at) < CONTENTION_WINDOW).count()
    }
}

/// EC2's budget for calls that change something: 50 at once, then 5 a second, for each account, region and action (EC2
/// API throttling page).
#[derive(Debug)]
pub struct Budget {
    tokens: u32,
    refilled: Time,
}

impl Budget {
    pub const BURST: u32 = 50;

    /// Starts with the whole burst.
    pub fn full(now: Time) -> Self {
        Self { tokens: Self::BURST, refilled: now }
    }

    /// Takes one call from the budget. False if none is left.
    pub fn take(&mut self, now: Time) -> bool {
        while self.tokens < Self::BURST && now.since(self.refilled) >= BUDGET_REFILL_INTERVAL {
            self.tokens += 1;
            self.refilled = self.refilled + BUDGET_REFILL_INTERVAL;
        }
        if self.tokens == Self::BURST {
            self.refilled = now;
        }
        let left = self.tokens > 0;
        self.tokens -= u32::from(left);
        left
    }
}
