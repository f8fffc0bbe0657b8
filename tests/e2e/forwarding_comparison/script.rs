//! The sequence of moves and clients that each lab of a comparison runs.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use super::clients::{CLIENTS, Client, KEEPALIVE_WAIT, Kind, ask, judge_keepalives, visit};
use super::record::{Phase, Record};
use super::scene::{HOSTS, Scene};

/// The pause between two requests of a long connection.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);
/// The queues must still overflow after they have been full for this long.
const QUEUE_TIME: Duration = Duration::from_millis(5_500);
/// A waiting client repeats its request after about 6 s, and again after about 13 s.
const OVERFLOW_TIMEOUT: Duration = Duration::from_secs(10);
const OVERFLOW_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A route has to return within this time after a connection was closed. The script tries several times, because the
/// machine may be busy.
const RETURN_TIME: Duration = Duration::from_secs(5);
const RETURN_TRIES: u16 = 4;

/// The host whose routes leave and return. Its zone has one member in every layout, so they return to that one.
const RETURNING_HOST: &str = "client-c";

pub fn play(scene: &Scene) -> Record {
    let script = Script { scene, record: Record::default() };
    script.play();
    script.record
}

struct Script<'a> {
    scene: &'a Scene,
    record: Record,
}

impl Script<'_> {
    fn play(&self) {
        let [mut long, mut keepalive] = [Kind::Long, Kind::Keepalive].map(|kind| self.open(kind));
        let [mut idle_at_rest, mut idle_in_move, mut idle_after] =
            [Kind::Idle; 3].map(|kind| self.open(kind));

        self.keep_busy_during(Phase::Rest, Kind::Long, &mut long, || self.new_clients(Phase::Rest, || ()));
        self.ask(Phase::Rest, Kind::Idle, &mut idle_at_rest);

        let mut from_move = self
            .keep_busy_during(Phase::Move, Kind::Long, &mut long, || self.planned_move(&mut idle_in_move));

        keepalive.iter_mut().for_each(Client::start_keepalives);
        let verdict = Instant::now() + KEEPALIVE_WAIT;
        for phase in [Phase::After, Phase::Return] {
            let events =
                || if phase == Phase::After { self.new_clients(phase, || ()) } else { self.route_returns() };
            self.keep_busy_during(phase, Kind::Long, &mut long, || {
                self.keep_busy_during(phase, Kind::LongFromMove, &mut from_move, events);
            });
        }

        // The keepalive clients can be judged only after both keepalives were due.
        sleep(verdict.saturating_duration_since(Instant::now()));
        judge_keepalives(&mut keepalive);
        scope(|scope| {
            scope.spawn(|| self.ask(Phase::After, Kind::Idle, &mut idle_after));
            self.ask(Phase::After, Kind::Keepalive, &mut keepalive);
        });
    }

    /// Makes a planned move whose routes take effect only after the queues have been full. Returns the connections that
    /// were opened meanwhile.
    fn planned_move(&self, idle: &mut [Client]) -> Vec<Client> {
        let (scene, hosts) = (self.scene, self.scene.moving_hosts());
        scene.hold_routes(true);
        scope(|scope| {
            // These clients connect at the instant of the move.
            scope.spawn(|| self.visit(Phase::Move, Kind::Short));
            let former: Vec<String> = hosts.iter().map(|host| scene.move_away(host)).collect();
            scope.spawn(|| self.ask(Phase::Move, Kind::Idle, idle));
            let opened = scope.spawn(|| self.open(Kind::LongFromMove));
            self.new_clients(Phase::Move, || {
                for (host, former) in hosts.iter().zip(&former) {
                    scene.wait_for_entry(host, |entry| entry == former);
                }
                scene.hold_routes(false);
                for (host, former) in hosts.iter().zip(&former) {
                    scene.wait_for_entry(host, |entry| entry != former);
                }
            });
            opened.join().unwrap()
        })
    }

    /// Runs all kinds of new clients at once. `then` runs when the queues are released, while some clients still wait.
    fn new_clients(&self, phase: Phase, then: impl FnOnce()) {
        let (scene, host) = (self.scene, HOSTS[0]);
        let server = scene.server(host);
        let counters = [(host, "IpFragCreates"), (host, "Ip6FragCreates"), (&server, "IpReasmOKs")];
        let before = counters.map(|(host, name)| scene.counter(host, name));
        // Without forwarding, the new server gets no packet before the routes have taken effect.
        let reaches_server = scene.forwards || phase != Phase::Move;
        let blockers = scene.block_queues();
        scope(|scope| {
            for kind in [Kind::Short, Kind::Reused, Kind::Fragmented, Kind::Queued] {
                scope.spawn(move || self.visit(phase, kind));
            }
            sleep(QUEUE_TIME);
            if reaches_server {
                let fault = format!("a queue of {server} that still overflows after {QUEUE_TIME:?}");
                self.record.expect(phase, self.overflows(&server), &fault);
            }
            drop(blockers);
            then();
        });
        for ((host, name), before) in counters.into_iter().zip(before) {
            let has_risen = scene.counter(host, name) > before;
            self.record.expect(phase, has_risen || !reaches_server, &format!("a rise of {name} on {host}"));
        }
        scene.wait_for_free_queues();
    }

    /// Waits until the member drops a packet because an accept queue is full.
    fn overflows(&self, member: &str) -> bool {
        let count = || self.scene.counter(member, "TcpExtListenOverflows");
        let (before, begun) = (count(), Instant::now());
        while count() == before {
            if begun.elapsed() > OVERFLOW_TIMEOUT {
                return false;
            }
            sleep(OVERFLOW_POLL_INTERVAL);
        }
        true
    }

    fn route_returns(&self) {
        let was_quick = (0..RETURN_TRIES).any(|attempt| self.leave_and_return(attempt) < RETURN_TIME);
        self.record.expect(Phase::Return, was_quick, &format!("a route that returns within {RETURN_TIME:?}"));
    }

    /// Moves a route away and back while two ports of each target are reused. Both ports connect to the first member,
    /// and then to the second. After the return, one port opens a new connection, and the other keeps using its
    /// connection to the second member. Returns how long the route was away.
    fn leave_and_return(&self, attempt: u16) -> Duration {
        let (scene, closed, kept) = (self.scene, 1 + 2 * attempt, 2 + 2 * attempt);
        let reuse = |set: u16| {
            let clients = scene
                .for_each_target(|target| vec![Client::once(target, Kind::Reused, target.own_port(set))]);
            self.record.add(Phase::Return, Kind::Reused, &clients);
        };
        let begun = Instant::now();
        reuse(closed);
        reuse(kept);
        let first = scene.move_away(RETURNING_HOST);
        scene.wait_for_entry(RETURNING_HOST, |entry| entry != first);
        reuse(closed);
        let mut open =
            scene.for_each_target(|t| vec![Client::connect(t, Kind::LongReused, t.own_port(kept))]);
        ask(&mut open);
        scene.move_back(&first);
        scene.wait_for_entry(RETURNING_HOST, |entry| entry == first);
        let took = begun.elapsed();
        scope(|scope| {
            scope.spawn(|| reuse(closed));
            self.ask(Phase::Return, Kind::LongReused, &mut open);
        });
        took
    }

    /// Opens connections, and sends one request on each.
    fn open(&self, kind: Kind) -> Vec<Client> {
        let mut clients = self
            .scene
            .for_each_target(|target| (0..CLIENTS).map(|_| Client::connect(target, kind, 0)).collect());
        ask(&mut clients);
        clients
    }

    fn visit(&self, phase: Phase, kind: Kind) {
        self.record.add(phase, kind, &self.scene.for_each_target(|target| visit(target, kind)));
    }

    fn ask(&self, phase: Phase, kind: Kind, clients: &mut [Client]) {
        ask(clients);
        self.record.add(phase, kind, clients);
    }

    /// Keeps the connections busy while `events` runs, and counts those that carry one more request after it.
    fn keep_busy_during<T>(
        &self,
        phase: Phase,
        kind: Kind,
        clients: &mut [Client],
        events: impl FnOnce() -> T,
    ) -> T {
        scope(|scope| {
            // The channel closes when `events` returns or panics.
            let (_running, ended) = mpsc::channel::<()>();
            scope.spawn(move || {
                while ended.recv_timeout(REQUEST_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    ask(clients);
                }
                self.ask(phase, kind, clients);
            });
            events()
        })
    }
}
