//! A full HAProxy is healthy, and a frozen one is not, even if it was full.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;

const MAXCONN: usize = 8;

/// How long a verdict must stay unchanged. This is three times the 2 x 500 ms after which timeouts would change it.
const STABLE_PERIOD: Duration = Duration::from_secs(3);

async fn wait_for_checkup(
    checkups: &mut watch::Receiver<HealthSummary>,
    is: impl Fn(&HealthSummary) -> bool,
) -> HealthSummary {
    let seen = timeout(BOUND, checkups.wait_for(is)).await.map(|seen| seen.unwrap().clone());
    assert!(seen.is_ok(), "{:?}", *checkups.borrow());
    seen.unwrap()
}

/// Connects twice as many clients as the frontend accepts. Each sends part of a request, so HAProxy waits for the rest.
fn saturate(haproxy: &Haproxy) -> Vec<TcpStream> {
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
#[ignore = "test.sh: it needs HAProxy"]
async fn a_full_haproxy_is_healthy_until_frozen() {
    for has_socket in [true, false] {
        let haproxy = small_haproxy();
        let socket = haproxy.socket();
        let mut checkups =
            vipd_health::spawn(&config(has_socket.then_some(&*socket), Some(haproxy.url("/healthz"))));
        wait_for_checkup(&mut checkups, |c| c.health == Health::Healthy).await;
        let _clients = saturate(&haproxy);
        let busy = wait_for_checkup(&mut checkups, |c| c.busy.is_some()).await.busy.unwrap();
        let named = if has_socket { "frontend f has reached its maxconn of 8" } else { "maxconn" };
        let is_unhealthy =
            timeout(STABLE_PERIOD, checkups.wait_for(|c| c.health != Health::Healthy)).await.is_ok();
        assert!(!is_unhealthy && busy.contains("maxconn"), "{busy}: {:?}", *checkups.borrow());
        assert!(
            checkups.borrow().busy.as_ref().is_some_and(|why| why.contains(named)),
            "{:?}",
            *checkups.borrow()
        );

        haproxy.signal(Signal::STOP);
        let frozen = wait_for_checkup(&mut checkups, |c| c.health.is_unhealthy()).await;
        assert_eq!(frozen.spread, Duration::ZERO, "no other member shares this failure");
        wait_for_checkup(&mut checkups, |c| c.is_frozen).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "test.sh: it needs HAProxy"]
async fn an_initially_full_haproxy_is_healthy() {
    let haproxy = small_haproxy();
    let clients = saturate(&haproxy);
    let mut checkups = vipd_health::spawn(&config(Some(&haproxy.socket()), Some(haproxy.url("/healthz"))));
    wait_for_checkup(&mut checkups, |c| c.health == Health::Healthy && c.busy.is_some()).await;
    assert!(timeout(STABLE_PERIOD, checkups.wait_for(|c| c.health != Health::Healthy)).await.is_err());
    drop(clients);
    wait_for_checkup(&mut checkups, |c| c.health == Health::Healthy && c.busy.is_none()).await;
}

/// Other members may get the same bad HTTP status a little later. A dead HAProxy affects only this host.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "test.sh: it needs HAProxy"]
async fn only_a_bad_status_may_be_shared() {
    let mut haproxy = Haproxy::start(&[]);
    let mut checkups = vipd_health::spawn(&config(Some(&haproxy.socket()), Some(haproxy.url("/other"))));
    let rejected = wait_for_checkup(&mut checkups, |c| c.health.is_unhealthy()).await;
    assert_eq!(rejected.spread, Duration::from_millis(600));
    haproxy.kill();
    wait_for_checkup(&mut checkups, |c| c.health.is_unhealthy() && c.spread.is_zero()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "test.sh: it needs HAProxy"]
async fn an_open_port_hides_no_freeze() {
    let haproxy = Haproxy::start(&[]);
    let tcp = vec![format!("127.0.0.1:{}", haproxy.port)];
    let mut shown = spawn(&HealthConfig { tcp, ..config(Some(&haproxy.socket()), None) });
    healthy(&mut shown).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    haproxy.signal(Signal::STOP);
    // The timeouts take one second. If the passing TCP check could override the socket, five more would pass.
    assert!(timeout(Duration::from_secs(5), unhealthy(&mut shown)).await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "test.sh: it needs HAProxy"]
async fn counting_proxies_waits_for_server_checks() {
    // HAProxy's check of this server hangs until the listener is dropped: the kernel accepts it, but nothing responds.
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap();
    let haproxy = Haproxy::start_with(
        &[],
        &format!("backend app\n  option httpchk\n  server one {address} check inter 60s\n"),
    );
    let mut checkups = vipd_health::spawn(&config(Some(&haproxy.socket()), None));
    wait_for_checkup(&mut checkups, |c| c.health == Health::Healthy).await;
    let is_known =
        |c: &HealthSummary| c.proxies_down.as_ref().is_some_and(|down| !down.backends.are_some_unknown);
    assert!(timeout(Duration::from_millis(1_500), checkups.wait_for(is_known)).await.is_err());
    drop(server);
    let down = wait_for_checkup(&mut checkups, is_known).await.proxies_down.unwrap();
    assert_eq!(down.why, "backend app has no server that is up");
}

/// Starts an HTTP server, and returns its URL and a flag. Once the flag is set, the server ignores new connections, but
/// still responds on the old ones.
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

/// New connections get no response. Only the runtime socket shows that a full HAProxy is not the cause.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "test.sh: it needs HAProxy"]
async fn an_idle_haproxy_is_never_busy() {
    let haproxy = Haproxy::start(&[]);
    let (url, is_closed) = server_that_stops_accepting();
    let mut with_socket = vipd_health::spawn(&config(Some(&haproxy.socket()), Some(url.clone())));
    let mut without = vipd_health::spawn(&config(None, Some(url)));
    wait_for_checkup(&mut without, |c| c.health == Health::Healthy).await;
    wait_for_checkup(&mut with_socket, |c| c.health == Health::Healthy && c.proxies_down.is_some()).await;
    is_closed.store(true, Ordering::Relaxed);
    let failed = wait_for_checkup(&mut with_socket, |c| c.health.is_unhealthy()).await;
    assert!(failed.busy.is_none() && !failed.is_frozen, "open connections still work: {failed:?}");
    wait_for_checkup(&mut without, |c| c.busy.is_some()).await;
}

/// The old count stays until the new worker has checked its servers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "test.sh: it needs HAProxy"]
async fn a_reload_keeps_the_proxy_count() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap();
    let mut haproxy =
        Haproxy::start_with(&["-W"], &format!("backend app\n  server one {address} disabled\n"));
    let mut checkups = vipd_health::spawn(&config(Some(&haproxy.socket()), None));
    let count = |c: &HealthSummary| c.proxies_down.as_ref().map(|down| down.count);
    wait_for_checkup(&mut checkups, |c| count(c) == Some(1)).await;

    // The new server check never completes: the kernel accepts its connection, but nothing responds.
    let (file, before) = (haproxy.dir.path().join("haproxy.cfg"), haproxy.worker());
    let checked =
        std::fs::read_to_string(&file).unwrap().replace(" disabled", " check inter 60s\n  option httpchk");
    std::fs::write(file, checked).unwrap();
    let mut asked = None;
    until("a new worker answers", || {
        // Repeat the signal, because a master process that is still starting loses it.
        if asked.is_none_or(|at: Instant| at.elapsed() > Duration::from_secs(2)) {
            haproxy.signal(Signal::USR2);
            asked = Some(Instant::now());
        }
        haproxy.worker().is_some_and(|worker| Some(worker) != before)
    });
    assert!(timeout(STABLE_PERIOD, checkups.wait_for(|c| count(c) != Some(1))).await.is_err());

    haproxy.end();
    wait_for_checkup(&mut checkups, |c| count(c).is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "test.sh: it needs HAProxy"]
async fn a_second_haproxy_process_is_reported() {
    let mut haproxy = Haproxy::start(&[]);
    let mut checkups = vipd_health::spawn(&config(Some(&haproxy.socket()), None));
    wait_for_checkup(&mut checkups, |c| c.health == Health::Healthy).await;
    let first = Haproxy {
        dir: tempfile::tempdir().unwrap(),
        port: haproxy.port,
        child: haproxy.child.take(),
        flags: &[],
    };
    haproxy.run();
    let ids = [&first, &haproxy].map(|process| process.child.as_ref().unwrap().id());
    wait_for_checkup(&mut checkups, |c| c.two_processes == Some(ids)).await;
    drop(first);
    let after = wait_for_checkup(&mut checkups, |c| c.two_processes.is_none()).await;
    assert_eq!(after.health, Health::Healthy);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "test.sh: it needs HAProxy"]
async fn the_socket_tells_a_freeze_from_an_exit() {
    for (signal, is_frozen) in [(Signal::STOP, true), (Signal::USR1, false), (Signal::KILL, false)] {
        let haproxy = Haproxy::start(&[]);
        let mut checkups = vipd_health::spawn(&config(Some(&haproxy.socket()), None));
        wait_for_checkup(&mut checkups, |c| c.health == Health::Healthy).await;
        haproxy.signal(signal);
        let failed = wait_for_checkup(&mut checkups, |c| c.health.is_unhealthy()).await;
        assert_eq!(failed.is_frozen, is_frozen, "{failed:?}");
    }
}
