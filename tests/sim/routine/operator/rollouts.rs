//! Changes one host after another, and judges `vipctl in-service --all`, the gate between two hosts.

use std::time::Duration;

use vipd_node::rpc::admin_handler::AdminHandler;
use vipd_runtime::simulated::true_now;

use vipd_engine::decide::StopScope;

use super::{Operator, REBOOT, REPORTS, STEP, secs};
use crate::checks::BrokenProperty;
use crate::routine::cells::{Change, Flaw, Order};
use crate::routine::observer::Harm;
use crate::simulator::haproxy::APP;
use crate::simulator::member::EditableKeys;
use crate::simulator::ports::SECOND_PORT;

/// The gate's `--wait`. It exceeds `policy.min_hold_s`, and the time in which the probes judge a port.
const GATE_TIMEOUT: Duration = secs(15);

/// How long an operator takes to change and reload one `vipd.toml`.
const EDIT_TIME: Duration = Duration::from_millis(500);

impl Operator<'_> {
    pub(super) async fn roll_out(&mut self, change: Change, order: Order) {
        self.announce(change, order).await;
        for seat in order.hosts() {
            self.change(change, seat);
            self.wait(STEP).await;
            self.expect_open_gate().await;
        }
    }

    /// Changes the declared names on all members, before any HAProxy changes. A removal needs that order, and an
    /// addition has to tolerate it.
    async fn announce(&mut self, change: Change, order: Order) {
        let edit: fn(&mut EditableKeys) = match change {
            Change::RemovePort => |keys| keys.service_ports.retain(|port| *port != SECOND_PORT),
            Change::RemoveRequiredBackend => |keys| keys.required_backends.retain(|name| name != APP),
            Change::AddRequiredBackend => |keys| keys.required_backends.extend([REPORTS.to_owned()]),
            _ => return,
        };
        for seat in order.hosts() {
            self.world.seats[seat].edit_config(edit);
            self.wait(EDIT_TIME).await;
        }
    }

    pub(super) async fn restart_all(&mut self, order: Order, what: StopScope) -> Result<(), BrokenProperty> {
        for seat in order.hosts() {
            if self.cell.state.is_sound() {
                self.expect_open_gate().await;
            } else {
                // The operator knows of the state, and goes on even if the gate fails.
                let _ = self.await_gate(STEP).await;
            }
            self.restart(seat, what).await?;
        }
        self.expect_open_gate().await;
        Ok(())
    }

    /// Returns false if the gate has stopped the rollout.
    pub(super) async fn roll_out_image(
        &mut self,
        flaw: Option<Flaw>,
        order: Order,
    ) -> Result<bool, BrokenProperty> {
        self.expect_open_gate().await;
        for seat in self.cell.servers(order) {
            self.shut_down(seat).await?;
            let Some(flaw) = flaw else {
                self.start_after(REBOOT, seat).await;
                self.expect_open_gate().await;
                continue;
            };
            self.install(flaw, seat);
            self.start_after(REBOOT, seat).await;
            self.ensure_lacks(seat, flaw.cost())?;
            if self.await_gate(GATE_TIMEOUT).await.is_err() {
                return Ok(false);
            }
            self.note_wrong_gate(&format!("passes, although seat {seat} {flaw}"));
        }
        Ok(true)
    }

    /// Demands that the gate passes, unless the cell's state is a reason to fail.
    async fn expect_open_gate(&mut self) {
        if self.cell.state.is_sound()
            && let Err(why) = self.await_gate(GATE_TIMEOUT).await
        {
            self.note_wrong_gate(&format!("stops a sound rollout: {why}"));
        }
    }

    pub(super) async fn expect_closed_gate(&mut self, why: &str) {
        if self.await_gate(GATE_TIMEOUT).await.is_ok() {
            self.note_wrong_gate(&format!("passes, although {why}"));
        }
    }

    fn note_wrong_gate(&mut self, predicate: &str) {
        if let Some(observer) = &mut self.observer {
            observer.outcome.note(Harm::WrongGate, format!("at {:.2?} in-service {predicate}", true_now()));
        }
    }

    /// Works like `vipctl in-service --all --wait`.
    async fn await_gate(&mut self, timeout: Duration) -> Result<(), String> {
        let end = true_now() + timeout;
        loop {
            let result = self.call(check_all_in_service).await;
            if result.is_ok() || true_now() >= end {
                self.world.env.referee.log(&format!("in-service --all: {result:?}"));
                return result;
            }
        }
    }
}

async fn check_all_in_service(asked: AdminHandler) -> Result<(), String> {
    let members = asked.status(false).await.map_or_default(|status| status.members);
    if members.len() != 3 {
        return Err(format!("the status has {} members", members.len()));
    }
    match members.iter().find(|m| !m.reachable || m.not_in_service.as_deref() != Some("")) {
        Some(member) => Err(format!("{}: {:?}", member.name, member.not_in_service)),
        None => Ok(()),
    }
}
