//! Logs the failures of the calls that the engine repeats until they succeed.

use std::collections::BTreeMap;

use super::log::route_fields;
use vipd_engine::decide::{Engine, Event};
use vipd_model::Vip;
use vipd_model::route::{CloudError, RouteSwap, SwapOutcome};
use vipd_runtime::lasting_fault::FaultLogLimiter;

#[derive(Debug, Default)]
pub(super) struct AdapterFailureLog {
    route_reads: FaultLogLimiter,
    zone_reads: FaultLogLimiter,
    /// One fault for all routes, because they usually fail together. `vipctl routes` has the error of each.
    swaps: FaultLogLimiter,
    addresses: BTreeMap<Vip, FaultLogLimiter>,
}

impl AdapterFailureLog {
    /// Logs the outcome of a call, if `event` has one and it is news.
    pub(super) fn observe(&mut self, event: &Event) {
        match event {
            Event::RoutesRead { result, .. } => {
                log_read_result(&mut self.route_reads, "the route tables", result.as_ref().err())
            }
            Event::ZonesRead(result) => {
                log_read_result(&mut self.zone_reads, "the zones of the route tables", result.as_ref().err());
            }
            Event::Swapped {
                swap,
                outcome: SwapOutcome::Refused(error) | SwapOutcome::Unknown(error),
                ..
            } => {
                self.log_swap_failure(swap, error);
            }
            Event::AddressTried { vip, error } => self.log_address_result(*vip, error.as_deref()),
            Event::AddressTimedOut { vip, error } => self.log_address_result(*vip, Some(error)),
            _ => {}
        }
    }

    /// Logs the end of the failed swaps. It needs no successful swap, because somebody else may correct the routes.
    pub(super) fn log_swap_recovery(&mut self, engine: &Engine) {
        let still_fails = engine.is_owner() && engine.has_route_errors();
        if !still_fails && self.swaps.ended() {
            tracing::info!("no route waits for a failed call of this member any more");
        }
    }

    fn log_swap_failure(&mut self, swap: &RouteSwap, error: &CloudError) {
        if self.swaps.failed(error.into_str()) {
            let (table, vip) = route_fields(&swap.route);
            let failed =
                if swap.route.is_elastic() { "Elastic IP not associated" } else { "route not changed" };
            tracing::warn!(table, vip, %error, "{failed}");
        }
    }

    fn log_address_result(&mut self, vip: Vip, error: Option<&str>) {
        let fault = self.addresses.entry(vip).or_default();
        match error {
            Some(error) if fault.failed(error) => {
                tracing::error!(%vip, %error, "the address could not be changed")
            }
            None if fault.ended() => tracing::info!(%vip, "the address can be changed again"),
            Some(_) | None => {}
        }
    }
}

fn log_read_result(fault: &mut FaultLogLimiter, what: &str, error: Option<&CloudError>) {
    match error {
        Some(error) if fault.failed(error.into_str()) => tracing::warn!(%error, "{what} could not be read"),
        None if fault.ended() => tracing::info!("{what} can be read again"),
        Some(_) | None => {}
    }
}
