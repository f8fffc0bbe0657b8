//! Plays one cell: prepares the cluster, creates the state, and performs the action as an operator would.

mod advice;
mod faults;
mod rollouts;
mod verdict;

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::oneshot;
use vipd_api::proto::order_request::Order as Command;
use vipd_api::proto::{OrderRequest, TransferLeaderRequest};
use vipd_engine::decide::StopScope;
use vipd_model::Health;
use vipd_node::rpc::admin_handler::AdminHandler;
use vipd_runtime::simulated::true_now;

use super::blocks::Topic;
use super::cells::{Action, Cell, Change, Flaw, OWNER, Order, SLOW_CHECK, STANDBY, State, THIRD};
use super::observer::{Harm, Observer};
use crate::checks::BrokenProperty;
use crate::simulator::chaos::Act;
use crate::simulator::disk::{DiskTrouble, Unsaved};
use crate::simulator::ec2::spare_route;
use crate::simulator::haproxy::{API, APP, Backend, CANARY};
use crate::simulator::member::{Seat, seat_behind};
use crate::simulator::ports::{Binding, SECOND_PORT, Source};
use crate::simulator::world::World;

pub const AS_PLANNED: &str = "the cell is played as planned";

/// The backend that a rollout adds or removes.
const REPORTS: &str = "reports";

const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long an operator takes between two hosts, or two commands. It exceeds the time in which vipd compares the
/// members.
const STEP: Duration = secs(5);

/// The downtime of vipd in a restart, and of a host in a reboot.
const RESTART: Duration = secs(2);
const REBOOT: Duration = secs(10);

/// How long the clients are watched after the action. It exceeds `policy.min_hold_s`, for which a move might wait.
const AFTERMATH: Duration = secs(13);

/// How much longer clients may take to regain a declared part. Their member may have to be healthy for twice
/// `policy.min_hold_s`.
const RETURN_TIMEOUT: Duration = secs(15);

/// How long the members need to learn of a state. A member checks its first permission 10 s after a move.
const LEARNING: Duration = secs(12);

/// How long the members need to learn of a lost path to EC2. A standby reads every 20 s, and three reads have to fail.
const LEARNING_OF_EC2: Duration = secs(26);

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Fails the cell if a state or a fault has not taken effect, because the cell would pass for the wrong reason.
fn ensure(is_as_planned: bool, otherwise: &str) -> Result<(), BrokenProperty> {
    if is_as_planned { Ok(()) } else { Err((AS_PLANNED, otherwise.to_owned())) }
}

impl World {
    pub async fn routine(&mut self, cell: Cell) -> Result<(), BrokenProperty> {
        let mut operator = Operator { world: self, cell, observer: None, next_request: Duration::ZERO };
        operator.prepare().await?;
        if !cell.state.upsets_clients() {
            operator.observer = Some(Observer::begin(operator.world, cell));
        }
        operator.bring_state_about().await?;
        operator
            .observer
            .get_or_insert_with(|| Observer::begin(operator.world, cell))
            .on_action(operator.world);
        operator.act().await?;
        operator.wait(AFTERMATH).await;
        operator.await_return().await;
        operator.check_new_table()?;
        let mut outcome = operator.observer.take().expect("an observer").end(operator.world);
        match operator.right_verdict().await {
            Ok(status) => operator.try_advice(&status, &mut outcome).await,
            Err(words) => outcome.note(Harm::WrongVerdict, words),
        }
        self.routine = Some(outcome);
        Ok(())
    }
}

struct Operator<'a> {
    world: &'a mut World,
    cell: Cell,
    observer: Option<Observer>,
    next_request: Duration,
}

impl Operator<'_> {
    /// Gives every host the same HAProxy, with whatever the cell is going to remove, and makes az-a the owner.
    async fn prepare(&mut self) -> Result<(), BrokenProperty> {
        for seat in 0..self.world.seats.len() {
            self.world.seats[seat].change_backends(|backends| {
                backends.replace(
                    APP,
                    if self.cell.state == State::Redirects { Backend::Redirects } else { Backend::Up },
                );
                backends.set(API, true);
                backends.set(CANARY, false);
            });
            if self.cell.topic != Topic::Routine {
                self.declare_service(seat);
            }
            if self.cell.state == State::PortMissing && seat != STANDBY {
                self.change(Change::AddPort, seat);
            }
            match self.cell.action {
                Action::Rollout(Change::RemovePort, _) if self.cell.state != State::PortMissing => {
                    self.change(Change::AddPort, seat);
                }
                Action::Rollout(Change::RemoveBackend, _) => self.change(Change::AddBackend, seat),
                Action::Rollout(Change::RemoveTable, _) => self.change(Change::AddTable, seat),
                _ => {}
            }
        }
        self.wait(secs(2)).await;
        if self.world.permit_holder() != Some(OWNER) && !self.transfer(Some(OWNER)).await {
            return Err((AS_PLANNED, "az-a does not become the owner".to_owned()));
        }
        self.world.until_packets_follow().await;
        Ok(())
    }

    /// Makes `APP` a required backend and binds both ports, unless the state needs other ports.
    fn declare_service(&mut self, seat: usize) {
        let state = self.cell.state;
        self.world.seats[seat].edit_config(|keys| {
            keys.required_backends.insert(APP.to_owned());
            if state == State::UndeclaredPort {
                keys.service_ports.clear();
            }
        });
        if state == State::PortMissingOnVip {
            self.world.env.firewalls.set_binding(seat, Binding::Vip);
        }
        if !matches!(state, State::UndeclaredPort | State::NewPort) {
            self.change(Change::AddPort, seat);
        }
    }

    async fn bring_state_about(&mut self) -> Result<(), BrokenProperty> {
        let world = &mut *self.world;
        match self.cell.state {
            State::Well | State::PortMissing | State::Restarted | State::Redirects => {}
            State::Restarting(_) | State::NotBack(_) => {}
            State::Paused => ensure(self.order(Command::Pause, OWNER).await, "the pause is refused")?,
            State::HasPredecessor => {
                ensure(self.transfer(Some(STANDBY)).await, "az-b does not become the owner")?;
                self.wait(STEP).await;
                ensure(self.transfer(Some(OWNER)).await, "az-a does not become the owner again")?;
            }
            State::NoHaproxy => world.seats[STANDBY].set_health(Health::Absent("no such socket".to_owned())),
            State::PortClosed | State::PortReported => {
                world.env.firewalls.close(STANDBY, [Source::Clients, Source::Member(0), Source::Member(2)]);
            }
            State::BackendMore(seat) => {
                world.seats[seat].change_backends(|backends| backends.set(API, false))
            }
            State::BackendFewer(seat) => self.change(Change::Reload, seat),
            State::NoEc2(seat) => world.env.ec2.cut_off_until_healed(seat),
            State::Denied(seat) => world.env.ec2.deny(&world.route(0, seat).resource(), seat),
            State::Full(seat) => world.seats[seat].fill_haproxy(),
            State::SlowDisk(seat) => {
                world.seats[seat].disk.set_trouble(Some(DiskTrouble::Slow(Duration::from_millis(150))));
            }
            State::Drained => ensure(self.order(Command::Drain, STANDBY).await, "az-b cannot be drained")?,
            State::BadStandby(flaw) => self.reload_with(flaw, STANDBY)?,
            State::BadStandbys(flaw) => self.standbys().try_for_each(|seat| self.reload_with(flaw, seat))?,
            State::PortMissingOnVip => self.reload_with(Flaw::PortMissing, STANDBY)?,
            State::UndeclaredPort | State::NewPort => self.change(Change::AddPort, OWNER),
            State::StandbysLackApi => self.standbys().try_for_each(|seat| self.fail_api(seat))?,
            State::StandbysFull => self.standbys().for_each(|seat| self.world.seats[seat].fill_haproxy()),
            State::NewTableDenied => {
                for seat in Order::OwnerLast.hosts() {
                    self.change(Change::AddDeniedTable, seat);
                }
            }
            State::EmptyEverywhere => {
                for seat in Order::OwnerFirst.hosts() {
                    self.reload_with(Flaw::BackendEmpty, seat)?;
                    self.wait(secs(1)).await;
                }
            }
            State::ProbesShutOut => {
                for seat in Order::OwnerLast.hosts() {
                    self.world.env.firewalls.close_port(seat, SECOND_PORT, (0..3).map(Source::Member));
                    self.wait(STEP).await;
                }
            }
            State::SlowChecks => {
                world.env.firewalls.set_check_interval(SLOW_CHECK);
                world.seats.iter_mut().for_each(Seat::reload_haproxy);
            }
            State::OnBackups(seat) => self.lose_real_servers(seat),
            State::StandbysOnBackups => self.standbys().for_each(|seat| self.lose_real_servers(seat)),
            State::Outdated(seat) => {
                world.seats.iter_mut().filter(|host| host.index != seat).for_each(Seat::get_rollout)
            }
            State::StandbysOutdated => world.seats[OWNER].get_rollout(),
            State::Separated => {
                self.fail_api(OWNER)?;
                self.wait(STEP).await;
                self.restart(OWNER, StopScope::Daemon).await?;
            }
        }
        if matches!(self.cell.state, State::PortClosed | State::PortReported | State::NoHaproxy) {
            // The state itself has ended the connections of the standby's own clients.
            self.wait(STEP).await;
            self.world.env.clients.begin_again();
        }
        self.wait(if matches!(self.cell.state, State::NoEc2(_)) { LEARNING_OF_EC2 } else { LEARNING }).await;
        self.wait(self.wait_on_empty_standby()).await;
        if self.cell.state == State::Restarted {
            self.restart(STANDBY, StopScope::Daemon).await?;
            self.wait(CHECK_INTERVAL).await;
        }
        self.check_state()?;
        if let State::Restarting(seat) | State::NotBack(seat) = self.cell.state {
            self.stop(seat, StopScope::Restart).await?;
        }
        if let State::Restarting(seat) = self.cell.state {
            self.world.schedule.add(true_now() + RESTART, Act::Start { seat });
        }
        Ok(())
    }

    fn lose_real_servers(&mut self, seat: usize) {
        self.world.seats[seat].change_backends(|backends| backends.replace(APP, Backend::OnBackups));
    }

    /// How much longer clients stay on a standby, if its required backend is empty.
    fn wait_on_empty_standby(&self) -> Duration {
        match self.cell.state {
            State::BadStandby(Flaw::BackendEmpty) | State::BadStandbys(Flaw::BackendEmpty) => {
                self.cell.template_wait()
            }
            _ => Duration::ZERO,
        }
    }

    fn standbys(&self) -> impl Iterator<Item = usize> + use<> {
        self.cell.servers(Order::OwnerFirst).skip(1)
    }

    fn check_state(&self) -> Result<(), BrokenProperty> {
        let ec2 = &self.world.env.ec2;
        match self.cell.state {
            State::NewTableDenied => ensure(ec2.faults().denied > 0, "nobody has tried the new table"),
            State::Separated => {
                let is_separated = ec2.routes().iter().all(|(key, seen)| {
                    seat_behind(seen) == Some(if key.is_elastic() { OWNER } else { STANDBY })
                });
                ensure(is_separated, "the VIP is not on az-b, or the Elastic IP is not on az-a")
            }
            _ if self.cell.topic == Topic::Routine => Ok(()),
            _ => ensure(self.world.permit_holder() == Some(OWNER), "az-a is no longer the owner"),
        }
    }

    async fn act(&mut self) -> Result<(), BrokenProperty> {
        let mut is_accepted = true;
        match self.cell.action {
            Action::None => {}
            Action::Transfer(to) => is_accepted = self.transfer(to).await,
            Action::Drain(seat) => {
                is_accepted = self.order(Command::Drain, seat).await;
                self.wait(STEP).await;
                if self.cell.state != State::Drained || seat != STANDBY {
                    is_accepted &= self.order(Command::Undrain, seat).await;
                }
            }
            Action::Pause => {
                is_accepted = self.order(Command::Pause, OWNER).await;
                self.wait(STEP).await;
                is_accepted &= self.order(Command::Resume, OWNER).await;
            }
            Action::Restart(seat) => self.restart(seat, StopScope::Restart).await?,
            Action::RestartAll(order) => self.restart_all(order, StopScope::Restart).await?,
            Action::Stop(seat) => self.restart(seat, StopScope::Daemon).await?,
            Action::Kill(seat) => {
                self.world.act(Act::Crash { seat, unsaved: Unsaved::Kept, profile: None });
                self.start_after(RESTART, seat).await;
            }
            Action::StopAll(order) => self.restart_all(order, StopScope::Daemon).await?,
            Action::Reboot(seat) => {
                self.shut_down(seat).await?;
                self.start_after(REBOOT, seat).await;
            }
            Action::Rollout(change, order) => self.roll_out(change, order).await,
            Action::NewImage(flaw, order) => is_accepted = self.roll_out_image(flaw, order).await?,
            Action::Fault(fault) => self.inject(fault).await?,
            Action::Notice(notice) => self.give_notice(notice).await?,
        }
        self.observer.iter_mut().for_each(|observer| observer.outcome.is_refused = !is_accepted);
        Ok(())
    }

    fn change(&mut self, change: Change, seat: usize) {
        self.world.env.referee.log(&format!("{change:?} on seat {seat}"));
        let (env, host) = (&self.world.env, &mut self.world.seats[seat]);
        match change {
            Change::Reload => host.backends.set(CANARY, true),
            Change::AddPort | Change::RemovePort => {
                env.firewalls.set_second_port(seat, change == Change::AddPort);
            }
            Change::AddBackend => host.backends.set(REPORTS, false),
            Change::RemoveBackend => host.backends.remove(REPORTS),
            Change::AddRequiredBackend => host.backends.set(REPORTS, true),
            Change::RemoveRequiredBackend => host.backends.remove(APP),
            Change::AddTable => host.list_spare_table(&env.ec2, true),
            Change::AddDeniedTable => {
                (0..env.founders).for_each(|member| env.ec2.deny(&spare_route().resource(), member));
                host.list_spare_table(&env.ec2, true);
            }
            Change::RemoveTable => host.list_spare_table(&env.ec2, false),
        }
        if !matches!(change, Change::AddTable | Change::AddDeniedTable | Change::RemoveTable) {
            host.reload_haproxy();
        }
    }

    /// Checks that a member has tried the new table. A cluster that ignored it would move nothing, and pass for the
    /// wrong reason.
    fn check_new_table(&self) -> Result<(), BrokenProperty> {
        let ec2 = &self.world.env.ec2;
        let has_been_tried = match self.cell.action {
            Action::Rollout(Change::AddTable, _) => seat_behind(&ec2.spare_target()).is_some(),
            Action::Rollout(Change::AddDeniedTable, _) => ec2.faults().denied > 0,
            _ => true,
        };
        ensure(has_been_tried, "nobody has tried the new table")
    }

    /// Gives clients that still lack a declared part the time to regain it.
    async fn await_return(&mut self) {
        let end = true_now() + RETURN_TIMEOUT + self.wait_on_empty_standby();
        while true_now() < end
            && self.observer.iter().any(|observer| observer.stranded_clients(self.world).is_some())
        {
            self.wait(STEP).await;
        }
    }

    async fn wait(&mut self, time: Duration) {
        let end = true_now() + time;
        while true_now() < end {
            self.world.run_until(end.min(true_now() + CHECK_INTERVAL)).await;
            self.observer.iter_mut().for_each(|observer| observer.check(self.world));
            self.send_requests();
        }
    }

    /// The clients send requests every second, most of them for `APP`. Only requests tell an empty backend from one that
    /// redirects, so such a backend counts them too.
    fn send_requests(&mut self) {
        if true_now() < self.next_request {
            return;
        }
        self.next_request = true_now() + secs(1);
        let is_serverless =
            |seat: &Seat| matches!(seat.backends.get(APP), Some(Backend::Empty | Backend::Redirects));
        let has_serverless = self.world.seats.iter().any(is_serverless);
        for seat in BTreeSet::from_iter(self.servers_of_clients().into_values().flatten()) {
            self.world.seats[seat].change_backends(|backends| {
                backends.count_at_frontend(APP, 4);
                backends.count_at_frontend(API, 1);
                if has_serverless {
                    backends.request(APP);
                }
            });
        }
    }

    async fn restart(&mut self, seat: usize, what: StopScope) -> Result<(), BrokenProperty> {
        self.stop(seat, what).await?;
        self.start_after(RESTART, seat).await;
        Ok(())
    }

    async fn shut_down(&mut self, seat: usize) -> Result<(), BrokenProperty> {
        self.stop(seat, StopScope::Host).await?;
        self.cut_power(seat);
        Ok(())
    }

    fn cut_power(&mut self, seat: usize) {
        self.world.schedule.cancel_start(seat);
        self.world.act(Act::Crash { seat, unsaved: Unsaved::Lost, profile: None });
    }

    async fn stop(&mut self, seat: usize, what: StopScope) -> Result<(), BrokenProperty> {
        self.world.seats[seat].stop(what);
        let end = true_now() + secs(45);
        while self.world.seats[seat].process.is_some() {
            if true_now() > end {
                return Err((AS_PLANNED, format!("vipd does not exit on seat {seat}")));
            }
            self.wait(CHECK_INTERVAL).await;
        }
        // Cancel the automatic restart that the world has scheduled.
        self.world.schedule.cancel_start(seat);
        Ok(())
    }

    async fn start_after(&mut self, time: Duration, seat: usize) {
        self.wait(time).await;
        self.world.act(Act::Start { seat });
    }

    async fn transfer(&mut self, to: Option<usize>) -> bool {
        let to = to.map(|seat| self.world.env.names[seat].clone());
        let request = TransferLeaderRequest { to, ..TransferLeaderRequest::default() };
        self.call(|member| async move { member.transfer(request).await.is_ok() }).await
    }

    async fn order(&mut self, command: Command, seat: usize) -> bool {
        let names_member = matches!(command, Command::Drain | Command::Undrain);
        let member = if names_member { self.world.env.names[seat].clone() } else { String::new() };
        let request = OrderRequest { order: command.into(), member, ..OrderRequest::default() };
        self.call(|member| async move { member.order(request).await.is_ok() }).await
    }

    /// Runs a command on az-c, whose vipd is up whenever the operator gives one.
    async fn call<F>(&mut self, command: impl FnOnce(AdminHandler) -> F) -> F::Output
    where
        F: Future<Output: 'static> + Send + 'static,
    {
        let process = self.world.seats[THIRD].process.as_ref().expect("vipd runs on az-c");
        let (response, (done, mut result)) = (command(process.handler.clone()), oneshot::channel());
        process.host.spawn(async move {
            let _ = done.send(response.await);
        });
        loop {
            self.wait(CHECK_INTERVAL).await;
            if let Ok(output) = result.try_recv() {
                return output;
            }
        }
    }
}
