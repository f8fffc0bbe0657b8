//! Floods real members in the lab: without TLS, with unfinished TLS handshakes, with valid certificates, on the metrics
//! port and on the unix socket. In each case the member's memory stays bounded, the owner's lease does not come close
//! to expiring, and nothing moves.

mod attack;
mod http2;
mod ward;
mod wire;

use std::time::{Duration, Instant};

use self::attack::{APPEND, Body, HELLO, JOIN, ORDER, Pace, REFLECTION, Reset, Span};
use self::ward::Observer;
use self::wire::{Target, Way};
use prost::Message as _;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use vipd_api::proto::{AppendRequest, Entry, HelloRequest};
use vipd_raft::lifeline::PREFACE;

use crate::harness::lab::Lab;
use crate::harness::machine;
use crate::harness::status::others;

/// How long each attack lasts.
const ATTACK_TIME: Duration = Duration::from_secs(3);

/// How much a member's memory may grow during one attack. This is far above the measured growth
/// (docs/internals/HARDENING.md), and far below the growth without limits on connections and incoming requests.
const GROWTH_MAX_KIB: u64 = 48 * 1024;

/// How many more file descriptors a member may hold during one attack. This covers the unidentified connections and
/// those of non-members on two ports, plus those that are accepted before the oldest are dropped. The limit applies
/// however long it takes to close them.
const DESCRIPTORS_MAX: usize = 1_000;

/// The limit on unidentified connections for each port (`conn/accept.rs`).
const UNKNOWN_MAX: usize = 256;

/// The limits on connections from one address to the metrics port, and on those to the unix socket (`rpc/http.rs`,
/// `conn/limits.rs`).
const MONITORS_MAX: usize = 16;
const LOCAL_MAX: usize = 64;

/// The limit on log lines about refusals: ten a minute for each of two ports, and an attack may span two minutes.
const REFUSAL_LINES_MAX: usize = 40;

/// How many unfinished handshakes each port gets.
const HALF_HANDSHAKES: usize = 10_000;

/// How many connections are opened and closed at once, one after the other, on each port.
const CLOSED_CONNECTIONS: u64 = 2_000;

/// Each of the two ports gets this many streams, a million in all. The timeout allows for a machine that also runs the
/// lab.
const STREAMS: u64 = 500_000;
const FLOOD_TIMEOUT: Duration = Duration::from_mins(2);
const MILLION: Span = Span { time: Duration::ZERO, least: STREAMS, bound: FLOOD_TIMEOUT };

/// `MANY` applies to streams that are left open or reset, and `MANY_WHOLE` to streams that the server completes.
const MANY: Span = Span { time: ATTACK_TIME, least: 5_000, bound: Duration::from_secs(10) };
const MANY_WHOLE: Span = Span { least: 1_000, ..MANY };

/// The beginning of a ClientHello of 512 bytes (RFC 8446, section 4.1.2).
const HALF_HELLO: &[u8] = &[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3];

fn raise_open_file_limit() {
    let most = getrlimit(Resource::Nofile).maximum.unwrap_or(20_000);
    setrlimit(Resource::Nofile, Rlimit { current: Some(most), maximum: Some(most) }).unwrap();
}

/// The owner's lease must always have this much time left. With the slow timings a lease lasts 2 s, and at least 1.76 s
/// are left at rest. So an attack may delay the heartbeats by about 0.75 s.
const LEASE_LEFT_MIN: Duration = Duration::from_millis(1_000);

fn half_handshakes(way: &Way, first: &[u8], limit: usize) -> String {
    let (opened, left) = attack::half_handshakes(way, first, HALF_HANDSHAKES, limit, FLOOD_TIMEOUT);
    assert_eq!(opened, HALF_HANDSHAKES);
    assert!(left <= limit, "{left} are held open");
    format!("{opened} opened")
}

fn streams(target: &Target, reset: Reset, span: Span) -> String {
    let begun = Instant::now();
    let (opened, met, connections) = attack::streams(target, reset, span);
    assert!(met >= span.least, "of {opened} streams the server has met {met}");
    let took = begun.elapsed().as_secs_f64();
    format!("{opened} streams, {met} of them met, on {connections} connections in {took:.0} s")
}

fn slow_headers(target: &Target) -> String {
    let frames = attack::slow_headers(target, 100, ATTACK_TIME);
    assert!(frames > 100, "{frames} frames");
    format!("{frames} frames")
}

fn with_path(target: &Target, path: &'static str) -> Target {
    Target { path, ..target.clone() }
}

fn huge_names(target: &Target, hello: &HelloRequest) -> String {
    let refused = attack::unheard(target, &hello.encode_to_vec(), 3 * ATTACK_TIME);
    // If the member held eight such names at three times their length, it would grow by twice the limit.
    assert!(refused >= 8, "{refused} refusals");
    format!("{refused} refusals")
}

fn count_warnings(lab: &Lab, member: &str) -> usize {
    lab.vipd_log(member).lines().filter(|line| line.contains(" WARN ")).count()
}

fn whole_streams(target: &Target, body: Body, span: Span) -> String {
    let begun = Instant::now();
    let ended = attack::whole_streams(target, body, span);
    assert!(ended >= span.least, "{ended} streams");
    format!("{ended} streams to their end in {:.0} s", begun.elapsed().as_secs_f64())
}

#[test]
#[ignore = "release: it floods a member for a minute or more"]
fn fault_66_tls_handshakes_use_bounded_memory() {
    machine::whole("it loads the machine");
    raise_open_file_limit();
    let lab = Lab::up("abusetls");
    let observer = Observer::start(&lab, LEASE_LEFT_MIN);
    observer.run_attack(
        "half handshakes of TLS",
        &observer.owner,
        &observer.plaintext_ports(&observer.owner),
        |target| half_handshakes(&target.way, HALF_HELLO, UNKNOWN_MAX),
    );
    // The server has to compute a signature for each complete ClientHello.
    let hello = wire::client_hello();
    observer.run_attack(
        "whole ClientHellos",
        &observer.owner,
        &observer.plaintext_ports(&observer.owner),
        |target| half_handshakes(&target.way, &hello, UNKNOWN_MAX),
    );
    observer.run_attack(
        "whole ClientHellos, closed at once",
        &observer.owner,
        &observer.plaintext_ports(&observer.owner),
        |target| {
            let opened = attack::closed(&target.way, &hello, CLOSED_CONNECTIONS, FLOOD_TIMEOUT);
            assert_eq!(opened, CLOSED_CONNECTIONS);
            format!("{opened} connections")
        },
    );
    observer.assert_nothing_moved();
}

#[test]
#[ignore = "release: it floods a member for a minute or more"]
fn fault_66_plaintext_floods_use_bounded_memory() {
    machine::whole("it loads the machine");
    raise_open_file_limit();
    let lab = Lab::up_with("abuse", &["--set", "tls.insecure=true"]);
    let observer = Observer::start(&lab, LEASE_LEFT_MIN);
    let ports = observer.plaintext_ports(&observer.owner);
    let under = |name: &str, attack: &(dyn Fn(&Target) -> String + Sync)| {
        observer.run_attack(name, &observer.owner, &ports, attack);
    };
    under("a message of 5 GB", &|target| {
        let (sent, refused) = attack::huge(target, ATTACK_TIME);
        assert!(sent > 0 && refused >= 10, "{refused} refused, {sent} bytes sent");
        format!("{refused} refused after {} KiB", sent / 1024)
    });
    // The name has nearly 4 MiB, and escaping it for a header would triple that.
    let cluster = HelloRequest { cluster: "\n".repeat((4 << 20) - 200), ..HelloRequest::default() };
    observer.run_attack(
        "huge names of a cluster, whose refusals nobody takes",
        &observer.owner,
        &[with_path(&ports[0], HELLO)],
        |target| huge_names(target, &cluster),
    );
    // Each message has two million entries of two bytes, and would take 150 MB if it were decoded.
    let entries = vec![Entry::default(); 2_000_000];
    let append = AppendRequest { entries, ..AppendRequest::default() }.encode_to_vec();
    observer.run_attack("messages that unpack", &observer.owner, &ports[..1], |target| {
        let refused = attack::unheard(target, &append, 3 * ATTACK_TIME);
        assert!(refused >= 8, "{refused} refusals");
        format!("{refused} refusals")
    });
    under("messages that are never whole", &|target| {
        let size = if target.path == APPEND { 4_000_000 } else { 60_000 };
        let sent = attack::hoard(target, size, 32, ATTACK_TIME);
        assert!(sent > 1_000_000, "{sent} bytes were sent");
        format!("{} KiB sent", sent / 1024)
    });
    under("a million streams", &|target| whole_streams(target, Body::None, MILLION));
    under("streams left open", &|target| streams(target, Reset::Never, MILLION));
    under("rapid resets", &|target| streams(target, Reset::AtOnce, MILLION));
    under("slow headers", &slow_headers);
    under("half handshakes", &|target| half_handshakes(&target.way, b"PRI", UNKNOWN_MAX));
    // A lifeline is exempt from all limits once it has sent its greeting. These connections never send one.
    let lifeline = [&PREFACE[..], &[1, 0]].concat();
    observer.run_attack("lifelines that do not greet", &observer.owner, &ports[..1], |target| {
        half_handshakes(&target.way, &lifeline, UNKNOWN_MAX)
    });
    observer.assert_nothing_moved();
    lab.client_reaches(&observer.owner);
}

/// Uses a viewer's certificate on the operators' port, and a member's certificate on the members' port.
#[test]
#[ignore = "release: it floods a member for a minute or more"]
fn fault_66_authenticated_floods_use_bounded_memory() {
    machine::whole("it loads the machine");
    raise_open_file_limit();
    let lab = Lab::up("abusecert");
    let observer = Observer::start(&lab, LEASE_LEFT_MIN);
    let follower = others(&observer.owner)[0];
    for member in [observer.owner.as_str(), follower] {
        // The certificate belongs to neither the attacked member nor the owner.
        let thief = others(&observer.owner).into_iter().find(|other| *other != member).unwrap();
        let ports = observer.tls_ports(member, thief);
        let under = |name: &str, attack: &(dyn Fn(&Target) -> String + Sync)| {
            observer.run_attack(&format!("{name}, with certificates"), member, &ports, attack);
        };
        under("whole streams", &|target| whole_streams(target, Body::Empty, MANY_WHOLE));
        under("rapid resets", &|target| streams(target, Reset::AtOnce, MANY));
        // A follower's ports work like the owner's, so the following attacks run only against the owner.
        if member == observer.owner {
            let member =
                HelloRequest { cluster: "edge".into(), member: "\n".repeat((4 << 20) - 200), incarnation: 1 };
            observer.run_attack(
                "huge names of a member, whose refusals nobody takes",
                &observer.owner,
                &[with_path(&ports[0], HELLO)],
                |target| huge_names(target, &member),
            );
            // gRPC's reflection service repeats the host twice in its response.
            let host = "h".repeat(900_000);
            let list = Some(MessageRequest::ListServices(String::new()));
            let message = ServerReflectionRequest { host, message_request: list }.encode_to_vec();
            let reflection = [with_path(&ports[1], REFLECTION)];
            observer.run_attack(
                "huge hosts in reflection, unheard",
                &observer.owner,
                &reflection,
                |target| {
                    let ended = attack::unheard(target, &message, 3 * ATTACK_TIME);
                    assert!(ended >= 8, "{ended} ended");
                    format!("{ended} ended")
                },
            );
            let before = count_warnings(&lab, &observer.owner);
            let refused = [with_path(&ports[0], JOIN), with_path(&ports[1], ORDER)];
            observer.run_attack("refused calls", &observer.owner, &refused, |target| {
                whole_streams(target, Body::Empty, MANY_WHOLE)
            });
            let more = count_warnings(&lab, &observer.owner) - before;
            assert!((1..=REFUSAL_LINES_MAX).contains(&more), "{more} lines of the log");
            under("streams left open", &|target| streams(target, Reset::Never, MANY));
            under("slow headers", &slow_headers);
        }
        under("answers that nobody takes", &|target| {
            let asked = attack::untaken(target, 32, ATTACK_TIME);
            assert!(asked >= 100, "{asked} requests");
            format!("{asked} requests")
        });
    }
    observer.assert_nothing_moved();
    lab.client_reaches(&observer.owner);
}

/// The host itself can reach the unix socket and the metrics port, and so can whoever reaches `metrics.listen`.
#[test]
#[ignore = "release: it floods a member for a minute or more"]
fn fault_66_local_floods_use_bounded_memory() {
    machine::whole("it loads the machine");
    raise_open_file_limit();
    let lab = Lab::up("abuselocal");
    let observer = Observer::start(&lab, LEASE_LEFT_MIN);
    let (monitors, socket) = (observer.metrics_port(), observer.socket());
    let under = |name: &str, target: &Target, attack: &(dyn Fn(&Target) -> String + Sync)| {
        observer.run_attack(name, &observer.owner, std::slice::from_ref(target), attack);
    };
    let sent = |bytes: u64, least: u64| {
        assert!(bytes >= least, "{bytes} bytes were sent");
        format!("{} KiB sent", bytes / 1024)
    };
    under("metrics: slow heads", &monitors, &|t| {
        sent(attack::heads(&t.way, Pace::Slow, 100, ATTACK_TIME), 1_000)
    });
    under("metrics: endless heads", &monitors, &|t| {
        sent(attack::heads(&t.way, Pace::Fast, 100, ATTACK_TIME), 1_000_000)
    });
    under("metrics: answers that nobody reads", &monitors, &|t| {
        sent(attack::unread(&t.way, 100, ATTACK_TIME), 100_000)
    });
    under("metrics: connections", &monitors, &|t| half_handshakes(&t.way, b"GET", MONITORS_MAX));
    under("socket: connections", &socket, &|t| half_handshakes(&t.way, b"PRI", LOCAL_MAX));
    under("socket: whole streams", &socket, &|t| whole_streams(t, Body::Empty, MANY_WHOLE));
    under("socket: streams left open", &socket, &|t| streams(t, Reset::Never, MANY));
    under("socket: rapid resets", &socket, &|t| streams(t, Reset::AtOnce, MANY));
    under("socket: slow headers", &socket, &slow_headers);
    observer.assert_nothing_moved();
}
