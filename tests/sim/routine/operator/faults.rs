//! Injects bad files, ordinary faults and notices from AWS, and checks that each takes effect.

use std::time::Duration;

use vipd_model::{Health, HostNoticeKind};
use vipd_node::rpc::admin_handler::AdminHandler;

use super::{Operator, REBOOT, ensure, secs};
use crate::checks::BrokenProperty;
use crate::routine::cells::{Fault, Flaw, Notice, OWNER};
use crate::routine::observer::Benefit;
use crate::simulator::chaos::Act;
use crate::simulator::haproxy::{API, APP, Backend};
use crate::simulator::member::KILLED;
use crate::simulator::ports::Binding;

const STALL: Duration = secs(2);

/// How long a host runs after its notice. AWS gives two minutes, but open connections need most of that time to finish.
const NOTICE_PERIOD: Duration = secs(10);

impl Operator<'_> {
    pub(super) async fn inject(&mut self, fault: Fault) -> Result<(), BrokenProperty> {
        self.world.env.referee.log(&format!("{fault:?} on seat {OWNER}"));
        match fault {
            Fault::Stall => {
                self.world.act(Act::Freeze { seat: OWNER });
                self.wait(STALL).await;
                ensure(self.world.permit_holder() != Some(OWNER), "the lease has outlasted the stall")?;
                self.world.act(Act::Thaw { seat: OWNER });
            }
            Fault::HaproxyCrash => {
                self.world.seats[OWNER].set_health(Health::Unhealthy(KILLED.to_owned()));
                self.world.env.clients.close_sockets_on(OWNER);
                self.wait(REBOOT).await;
                self.ensure_lacks(OWNER, Benefit::Connection)?;
                self.world.act(Act::Well { seat: OWNER });
            }
            Fault::PowerLoss => {
                self.cut_power(OWNER);
                self.wait(REBOOT).await;
                self.ensure_lacks(OWNER, Benefit::Connection)?;
                self.world.act(Act::Start { seat: OWNER });
            }
            Fault::RequiredBackend => self.reload_with(Flaw::BackendDown, OWNER)?,
            Fault::EmptyBackend => {
                self.reload_with(Flaw::BackendEmpty, OWNER)?;
                self.wait(self.cell.template_wait()).await;
            }
            Fault::UndeclaredBackend => self.fail_api(OWNER)?,
            Fault::PortLoss => self.reload_with(Flaw::PortMissing, OWNER)?,
            Fault::ShortExit => {
                self.world.seats[OWNER].set_health(Health::Unhealthy(KILLED.to_owned()));
                self.world.env.clients.close_sockets_on(OWNER);
                self.wait(Duration::from_millis(700)).await;
                self.world.act(Act::Well { seat: OWNER });
            }
            Fault::HaproxyStalls => self.keep_stalling().await,
            Fault::SharedDeploy => self.deploy().await,
            Fault::LostRule => {
                self.world.seats[OWNER].backends.has_lost_rules = true;
                self.world.seats[OWNER].reload_haproxy();
                self.wait(secs(10)).await;
                self.expect_closed_gate("az-a fails every request").await;
            }
        }
        Ok(())
    }

    /// The health check gets a response between the stalls, so it keeps passing. The clients never get through.
    async fn keep_stalling(&mut self) {
        self.world.seats[OWNER].interface.set_stalled(true);
        self.wait(secs(14)).await;
        self.world.seats[OWNER].interface.set_stalled(false);
    }

    /// The members' checks are almost one interval apart.
    async fn deploy(&mut self) {
        let lag = self.world.env.firewalls.check_interval() - Duration::from_millis(100);
        let standbys: Vec<usize> = self.standbys().collect();
        for (seats, is_up) in [(&[OWNER][..], false), (&standbys, false), (&standbys, true), (&[OWNER], true)]
        {
            for seat in seats {
                self.world.seats[*seat].change_backends(|backends| backends.set(APP, is_up));
            }
            self.wait(lag).await;
        }
    }

    pub(super) async fn give_notice(&mut self, notice: Notice) -> Result<(), BrokenProperty> {
        let (kind, lead_time) = match notice {
            Notice::Spot => (HostNoticeKind::SpotInterruption, Some(secs(120))),
            Notice::Termination => (HostNoticeKind::Termination, None),
            // The last two minutes begin while vipd already has the notice.
            Notice::NearEvent => (HostNoticeKind::ScheduledEvent, Some(secs(122))),
            Notice::DistantEvent => (HostNoticeKind::ScheduledEvent, Some(secs(600))),
        };
        self.world.env.referee.log(&format!("{notice:?} on seat {OWNER}"));
        self.world.seats[OWNER].give_notice(kind, lead_time);
        self.wait(NOTICE_PERIOD).await;
        let shows_notice = |asked: AdminHandler| async move {
            asked.status(false).await.is_ok_and(|status| status.members.iter().any(|m| m.notice.is_some()))
        };
        ensure(self.call(shows_notice).await, "the notice has not reached vipd")?;
        if self.cell.terminates_haproxy(OWNER) {
            self.cut_power(OWNER);
        }
        Ok(())
    }

    /// Gives the running host at `seat` a flaw.
    pub(super) fn reload_with(&mut self, flaw: Flaw, seat: usize) -> Result<(), BrokenProperty> {
        ensure(self.world.benefits_at(seat).contains(&flaw.cost()), "the flaw takes nothing away")?;
        self.install(flaw, seat);
        self.world.seats[seat].reload_haproxy();
        self.ensure_lacks(seat, flaw.cost())
    }

    pub(super) fn install(&mut self, flaw: Flaw, seat: usize) {
        self.world.env.referee.log(&format!("seat {seat} {flaw}"));
        let (firewalls, backends) = (&self.world.env.firewalls, &mut self.world.seats[seat].backends);
        match flaw {
            Flaw::PortMissing => firewalls.set_second_port(seat, false),
            Flaw::BackendMissing => backends.remove(APP),
            Flaw::BackendDown => backends.set(APP, false),
            Flaw::BackendEmpty => backends.replace(APP, Backend::Empty),
            Flaw::WrongBind => firewalls.set_binding(seat, Binding::Host),
            Flaw::NoFrontend => firewalls.set_binding(seat, Binding::Nothing),
        }
    }

    pub(super) fn fail_api(&mut self, seat: usize) -> Result<(), BrokenProperty> {
        self.world.seats[seat].change_backends(|backends| backends.set(API, false));
        self.ensure_lacks(seat, Benefit::Api)
    }

    pub(super) fn ensure_lacks(&self, seat: usize, benefit: Benefit) -> Result<(), BrokenProperty> {
        ensure(
            !self.world.benefits_at(seat).contains(&benefit),
            &format!("seat {seat} still offers {benefit:?}"),
        )
    }
}
