//! Lifelines in the simulated network. When a process exits, its kernel sends a FIN, and retransmits it if it is lost.
//! A host that is powered off, frozen or cut off sends nothing. The network can also forge a FIN or a reset.

use std::io;
use std::time::Duration;

use futures_util::future::pending;
use tokio::sync::oneshot;
use vipd_raft::{LifelineEnd, OpenLifeline};
use vipd_runtime::simulated::Simulation;

use crate::simulator::network::{Leg, Wires};

/// The interval and the number of attempts for sending a FIN (tcp(7), tcp_orphan_retries).
const RETRANSMIT: Duration = Duration::from_millis(200);
const ATTEMPTS: u32 = 8;

/// One open lifeline.
pub struct Line {
    holder: usize,
    leader: usize,
    end: oneshot::Sender<LifelineEnd>,
}

/// The open lifelines, and counts of those that have ended.
#[derive(Default)]
pub struct Lines {
    held: Vec<Line>,
    /// Lifelines whose holder will never learn that the leader is gone.
    silent: Vec<Line>,
    pub ended: u64,
    pub false_ends: u64,
    pub resets: u64,
}

impl Lines {
    fn take(&mut self, which: impl Fn(&Line) -> bool) -> Vec<Line> {
        self.held.retain(|line| !line.end.is_closed());
        let (taken, kept) = std::mem::take(&mut self.held).into_iter().partition(which);
        self.held = kept;
        taken
    }
}

impl Wires {
    pub(crate) async fn open_lifeline(
        self,
        from: usize,
        to: usize,
        greeting: Vec<u8>,
    ) -> io::Result<OpenLifeline> {
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        if self.endpoint(to).is_none() {
            Simulation::sleep(Duration::from_micros(500)).await;
            return Err(refused());
        }
        travel(self.request_leg(from, to)).await;
        let Some((host, lifelines)) = self.endpoint(to) else { return Err(refused()) };
        let (tx, admitted) = oneshot::channel();
        let wires = self.clone();
        let principal = self.principal(from);
        host.spawn(async move {
            let (end, held) = oneshot::channel();
            let answer =
                lifelines.validate_greeting(&principal, &greeting).map_err(io::Error::other).map(|_| {
                    wires.with_lines(|lines| lines.held.push(Line { holder: from, leader: to, end }));
                    held
                });
            let _ = tx.send(answer);
        });
        let held = admitted.await.map_err(|_| refused())??;
        travel(self.leg(to, from)).await;
        Ok(Box::pin(async move { held.await.unwrap_or(LifelineEnd::Broken) }))
    }

    /// Sends a FIN on each lifeline to `seat`, as its kernel does when the process exits.
    pub fn process_ends(&self, seat: usize) {
        for line in self.with_lines(|lines| lines.take(|line| line.leader == seat)) {
            Simulation::spawn(self.clone().fin(line));
        }
    }

    async fn fin(self, line: Line) {
        for _ in 0..ATTEMPTS {
            if let Leg::After(delay) = self.leg(line.leader, line.holder) {
                Simulation::sleep(delay).await;
                let told = line.end.send(LifelineEnd::Fin).is_ok();
                self.with_lines(|lines| lines.ended += u64::from(told));
                return;
            }
            Simulation::sleep(RETRANSMIT).await;
        }
        self.with_lines(|lines| lines.silent.push(line));
    }

    /// Silences each lifeline to `seat`, whose host has lost power.
    pub fn host_ends(&self, seat: usize) {
        self.with_lines(|lines| {
            let silent = lines.take(|line| line.leader == seat);
            lines.silent.extend(silent);
        });
    }

    /// Sends a forged FIN on each lifeline of `holder`, although the leader is alive.
    pub fn end_falsely(&self, holder: usize) {
        self.with_lines(|lines| {
            for line in lines.take(|line| line.holder == holder) {
                lines.false_ends += u64::from(line.end.send(LifelineEnd::Fin).is_ok());
            }
        });
    }

    /// Resets every lifeline.
    pub fn reset_lifelines(&self) {
        self.with_lines(|lines| {
            for line in lines.take(|_| true) {
                lines.resets += u64::from(line.end.send(LifelineEnd::Broken).is_ok());
            }
        });
    }
}

/// Waits for a message to arrive. Never returns if the message is lost.
async fn travel(leg: Leg) {
    match leg {
        Leg::After(delay) => Simulation::sleep(delay).await,
        Leg::Lost => pending().await,
    }
}
