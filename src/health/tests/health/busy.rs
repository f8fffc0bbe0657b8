//! A full HAProxy is healthy, and a frozen one is not, even if it was full.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;

const MAXCONN: usize = 8;

/// Several times the 2 x 500 ms in which timeouts would make the verdict.
const RUSH: Duration = Duration::from_secs(3);

async fn checkup(checkups: &mut watch::Receiver<Checkup>, is: impl Fn(&Checkup) -> bool) -> Checkup {
    let seen = timeout(BOUND, checkups.wait_for(is)).await.map(|seen| seen.unwrap().clone());
    assert!(seen.is_ok(), "{:?}", *checkups.borrow());
    seen.unwrap()
}

/// Twice as many clients as the frontend accepts. Each has begun a request, and HAProxy waits for the rest.
fn rush(haproxy: &Haproxy) -> Vec<TcpStream> {
    let connect = |_| {
        let mut client = TcpStream::connect(("127.0.0.1", haproxy.port)).unwrap();
        client.write_all(b"GET / HTTP/1.1\r\n").unwrap();
        client
    };
    (0..2 * MAXCONN).map(connect).collect()
}

fn small_haproxy() -> Haproxy {
    Haproxy::start_with(&[], &format!("  maxconn {MAXCONN}\n  backlog 1000\n  timeout client 60s\n"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_haproxy_stays_healthy_until_it_freezes() {
    for has_socket in [true, false] {
        let haproxy = small_haproxy();
        let socket = haproxy.socket();
        let mut checkups =
            vipd_health::spawn(&config(has_socket.then_some(&*socket), Some(haproxy.url("/healthz"))));
        checkup(&mut checkups, |c| c.health == Health::Healthy).await;
        let _clients = rush(&haproxy);
        let busy = checkup(&mut checkups, |c| c.busy.is_some()).await.busy.unwrap();
        let named = if has_socket { "frontend f has reached its maxconn of 8" } else { "maxconn" };
        let is_unhealthy = timeout(RUSH, checkups.wait_for(|c| c.health != Health::Healthy)).await.is_ok();
        assert!(!is_unhealthy && busy.contains("maxconn"), "{busy}: {:?}", *checkups.borrow());
        assert!(
            checkups.borrow().busy.as_ref().is_some_and(|why| why.contains(named)),
            "{:?}",
            *checkups.borrow()
        );

        haproxy.signal(Signal::STOP);
        let frozen = checkup(&mut checkups, |c| c.health.is_unhealthy()).await;
        assert_eq!(frozen.spread, Duration::ZERO, "no other member shares this failure");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_haproxy_that_is_full_before_the_first_probe_is_healthy() {
    let haproxy = small_haproxy();
    let clients = rush(&haproxy);
    let mut checkups = vipd_health::spawn(&config(Some(&haproxy.socket()), Some(haproxy.url("/healthz"))));
    checkup(&mut checkups, |c| c.health == Health::Healthy && c.busy.is_some()).await;
    assert!(timeout(RUSH, checkups.wait_for(|c| c.health != Health::Healthy)).await.is_err());
    drop(clients);
    checkup(&mut checkups, |c| c.health == Health::Healthy && c.busy.is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_status_may_be_shared_and_a_death_is_not() {
    let mut haproxy = Haproxy::start(&[]);
    let mut checkups = vipd_health::spawn(&config(Some(&haproxy.socket()), Some(haproxy.url("/other"))));
    let rejected = checkup(&mut checkups, |c| c.health.is_unhealthy()).await;
    assert_eq!(rejected.spread, Duration::from_millis(600));
    haproxy.kill();
    checkup(&mut checkups, |c| c.health.is_unhealthy() && c.spread.is_zero()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_port_does_not_hide_a_frozen_haproxy() {
    let haproxy = Haproxy::start(&[]);
    let tcp = vec![format!("127.0.0.1:{}", haproxy.port)];
    let mut shown = spawn(&HealthConfig { tcp, ..config(Some(&haproxy.socket()), None) });
    healthy(&mut shown).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    haproxy.signal(Signal::STOP);
    // The timeouts take one second. A check that outweighed the socket would add five.
    assert!(timeout(Duration::from_secs(5), unhealthy(&mut shown)).await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proxies_are_not_counted_before_the_first_check_of_every_server() {
    // The kernel accepts the check's connection, and nobody answers until the listener is dropped.
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap();
    let haproxy = Haproxy::start_with(
        &[],
        &format!("backend app\n  option httpchk\n  server one {address} check inter 60s\n"),
    );
    let mut checkups = vipd_health::spawn(&config(Some(&haproxy.socket()), None));
    checkup(&mut checkups, |c| c.health == Health::Healthy).await;
    assert!(
        timeout(Duration::from_millis(1_500), checkups.wait_for(|c| c.proxies_down.is_some())).await.is_err()
    );
    drop(server);
    let down = checkup(&mut checkups, |c| c.proxies_down.is_some()).await.proxies_down.unwrap();
    assert_eq!(down.why, "backend app has no server");
}

/// An HTTP server that answers on every connection that it has accepted. It accepts none once the flag is set.
fn server_that_stops_accepting() -> (String, Arc<AtomicBool>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let is_closed = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_closed);
    std::thread::spawn(move || {
        let mut unanswered = Vec::new();
        for mut stream in listener.incoming().flatten() {
            if flag.load(Ordering::Relaxed) {
                unanswered.push(stream);
                continue;
            }
            std::thread::spawn(move || {
                while stream.read(&mut [0; 1024]).is_ok_and(|bytes| bytes > 0) {
                    let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n");
                }
            });
        }
    });
    (url, is_closed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_haproxy_that_gets_no_new_connection_is_not_full() {
    let haproxy = Haproxy::start(&[]);
    let (url, is_closed) = server_that_stops_accepting();
    let mut with_socket = vipd_health::spawn(&config(Some(&haproxy.socket()), Some(url.clone())));
    let mut without = vipd_health::spawn(&config(None, Some(url)));
    checkup(&mut without, |c| c.health == Health::Healthy).await;
    checkup(&mut with_socket, |c| c.health == Health::Healthy && c.proxies_down.is_some()).await;
    is_closed.store(true, Ordering::Relaxed);
    let failed = checkup(&mut with_socket, |c| c.health.is_unhealthy()).await;
    assert!(failed.busy.is_none() && !failed.is_haproxy_lost(), "open connections still work: {failed:?}");
    checkup(&mut without, |c| c.busy.is_some()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reload_keeps_the_count_until_the_servers_are_checked() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap();
    let mut haproxy =
        Haproxy::start_with(&["-W"], &format!("backend app\n  server one {address} disabled\n"));
    let mut checkups = vipd_health::spawn(&config(Some(&haproxy.socket()), None));
    let count = |c: &Checkup| c.proxies_down.as_ref().map(|down| down.count);
    checkup(&mut checkups, |c| count(c) == Some(1)).await;

    // The kernel accepts the server check's connection, and nobody answers, so that check does not end.
    let (file, before) = (haproxy.dir.path().join("haproxy.cfg"), haproxy.worker());
    let checked =
        std::fs::read_to_string(&file).unwrap().replace(" disabled", " check inter 60s\n  option httpchk");
    std::fs::write(file, checked).unwrap();
    let mut asked = None;
    until("a new worker answers", || {
        // A master that is still starting loses the signal.
        if asked.is_none_or(|at: Instant| at.elapsed() > Duration::from_secs(2)) {
            haproxy.signal(Signal::USR2);
            asked = Some(Instant::now());
        }
        haproxy.worker().is_some_and(|worker| Some(worker) != before)
    });
    assert!(timeout(RUSH, checkups.wait_for(|c| count(c) != Some(1))).await.is_err());

    haproxy.end();
    checkup(&mut checkups, |c| count(c).is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_haproxy_is_named_until_the_first_one_exits() {
    let mut haproxy = Haproxy::start(&[]);
    let mut checkups = vipd_health::spawn(&config(Some(&haproxy.socket()), None));
    checkup(&mut checkups, |c| c.health == Health::Healthy).await;
    let first = Haproxy {
        dir: tempfile::tempdir().unwrap(),
        port: haproxy.port,
        child: haproxy.child.take(),
        flags: &[],
    };
    haproxy.run();
    let ids = [&first, &haproxy].map(|process| process.child.as_ref().unwrap().id());
    checkup(&mut checkups, |c| c.two_processes == Some(ids)).await;
    drop(first);
    let after = checkup(&mut checkups, |c| c.two_processes.is_none()).await;
    assert_eq!(after.health, Health::Healthy);
}
