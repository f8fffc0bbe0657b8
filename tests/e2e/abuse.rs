//! Those who mean harm, against real members. In the clear, where a stranger gets furthest; with TLS as strangers,
//! whose half handshakes are what is left, and with certificates that are let in; on the port for monitors; on
//! the unix socket. Under each a member's memory is bounded, the owner's lease is never near its end, and
//! nothing moves.

mod attack;
mod http2;
mod ward;
mod wire;

use std::time::{Duration, Instant};

use prost::Message as _;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use vipd_api::proto::{AppendRequest, Entry, HelloRequest};
use vipd_raft::lifeline::PREFACE;

use self::attack::{APPEND, Body, HELLO, JOIN, ORDER, Pace, REFLECTION, Reset, Span};
use self::ward::Ward;
use self::wire::{Target, Way};
use crate::lab::Lab;
use crate::machine;
use crate::status::others;

/// How long each attack goes on.
const EACH: Duration = Duration::from_secs(3);

/// What a member may grow by under each. Far above what was measured (docs/internals/HARDENING.md), and far below what
/// it takes where connections or requests that are being received are not bounded.
const GROWTH_MAX_KIB: u64 = 48 * 1024;

/// Descriptors that a member may have more of under each: two ports' unknown connections and known ones of strangers, and
/// what is accepted before the oldest are dropped. A number, whatever the time it takes to close them.
const DESCRIPTORS_MAX: usize = 1_000;

/// Connections of a port of which it is not known yet what they are (`conn/accept.rs`).
const UNKNOWN_MAX: usize = 256;

/// Connections from one address to the monitors' port, and to the unix socket (`rpc/http.rs`, `conn/limits.rs`).
const MONITORS_MAX: usize = 16;
const LOCAL_MAX: usize = 64;

/// Lines of the log in which two ports tell of refusals: ten each, and ten more of the next minute.
const TOLD_MAX: usize = 40;

/// Of each port.
const HALF_HANDSHAKES: usize = 10_000;

/// Of each port, one after the other.
const CLOSED: u64 = 2_000;

/// Of each port: a million in all. And how long they may take, on a machine that has the lab to run as well.
const STREAMS: u64 = 500_000;
const STREAMS_WITHIN: Duration = Duration::from_secs(120);
const MILLION: Span = Span { time: Duration::ZERO, least: STREAMS, bound: STREAMS_WITHIN };

/// Streams that are left open or reset, and streams that the server carries out to their end.
const MANY: Span = Span { time: EACH, least: 5_000, bound: Duration::from_secs(10) };
const MANY_WHOLE: Span = Span { least: 1_000, ..MANY };

/// The beginning of a ClientHello of 512 bytes (RFC 8446, section 4.1.2).
const HALF_HELLO: &[u8] = &[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3];

fn allow_files() {
    let most = getrlimit(Resource::Nofile).maximum.unwrap_or(20_000);
    setrlimit(Resource::Nofile, Rlimit { current: Some(most), maximum: Some(most) }).unwrap();
}

/// What must be left of the owner's lease at any time. Of the slow timings' 2 s: at rest it is 1.76 s, and the thread
/// that heartbeats need is kept from them for three quarters of a second at most.
const LEAST_OF_SLOW: Duration = Duration::from_millis(1_000);

fn half_handshakes(way: &Way, first: &[u8], bear: usize) -> String {
    let (opened, left) = attack::half_handshakes(way, first, HALF_HANDSHAKES, bear, STREAMS_WITHIN);
    assert_eq!(opened, HALF_HANDSHAKES);
    assert!(left <= bear, "{left} are held open");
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
    let frames = attack::slow_headers(target, 100, EACH);
    assert!(frames > 100, "{frames} frames");
    format!("{frames} frames")
}

fn to(target: &Target, path: &'static str) -> Target {
    Target { path, ..target.clone() }
}

fn huge_names(target: &Target, hello: &HelloRequest) -> String {
    let refused = attack::unheard(target, &hello.encode_to_vec(), 3 * EACH);
    // Held at three times their length, as they were, these would be twice what a member may grow by.
    assert!(refused >= 8, "{refused} refusals");
    format!("{refused} refusals")
}

fn warnings(lab: &Lab, member: &str) -> usize {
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
fn fault_66_handshakes_of_tls_cost_bounded_memory_and_move_nothing() {
    machine::whole("it loads the machine");
    allow_files();
    let lab = Lab::up("abusetls");
    let ward = Ward::of(&lab, LEAST_OF_SLOW);
    ward.under("half handshakes of TLS", &ward.owner, &ward.in_the_clear(&ward.owner), |target| {
        half_handshakes(&target.way, HALF_HELLO, UNKNOWN_MAX)
    });
    // Each of these is answered with a signature.
    let hello = wire::client_hello();
    ward.under("whole ClientHellos", &ward.owner, &ward.in_the_clear(&ward.owner), |target| {
        half_handshakes(&target.way, &hello, UNKNOWN_MAX)
    });
    ward.under(
        "whole ClientHellos, closed at once",
        &ward.owner,
        &ward.in_the_clear(&ward.owner),
        |target| {
            let opened = attack::closed(&target.way, &hello, CLOSED, STREAMS_WITHIN);
            assert_eq!(opened, CLOSED);
            format!("{opened} connections")
        },
    );
    ward.nothing_moved();
}

#[test]
#[ignore = "release: it floods a member for a minute or more"]
fn fault_66_what_strangers_send_costs_bounded_memory_and_moves_nothing() {
    machine::whole("it loads the machine");
    allow_files();
    let lab = Lab::up_with("abuse", &["--set", "tls.insecure=true"]);
    let ward = Ward::of(&lab, LEAST_OF_SLOW);
    let ports = ward.in_the_clear(&ward.owner);
    let under = |name: &str, attack: &(dyn Fn(&Target) -> String + Sync)| {
        ward.under(name, &ward.owner, &ports, attack);
    };
    under("a message of 5 GB", &|target| {
        let (sent, refused) = attack::huge(target, EACH);
        assert!(sent > 0 && refused >= 10, "{refused} refused, {sent} bytes sent");
        format!("{refused} refused after {} KiB", sent / 1024)
    });
    // Nearly 4 MiB of what is three times as long in a header.
    let cluster = HelloRequest { cluster: "\n".repeat((4 << 20) - 200), ..HelloRequest::default() };
    ward.under(
        "huge names of a cluster, whose refusals nobody takes",
        &ward.owner,
        &[to(&ports[0], HELLO)],
        |target| huge_names(target, &cluster),
    );
    // Two million entries of two bytes: 150 MB of memory each, were they unpacked.
    let entries = vec![Entry::default(); 2_000_000];
    let append = AppendRequest { entries, ..AppendRequest::default() }.encode_to_vec();
    ward.under("messages that unpack", &ward.owner, &ports[..1], |target| {
        let refused = attack::unheard(target, &append, 3 * EACH);
        assert!(refused >= 8, "{refused} refusals");
        format!("{refused} refusals")
    });
    under("messages that are never whole", &|target| {
        let size = if target.path == APPEND { 4_000_000 } else { 60_000 };
        let sent = attack::hoard(target, size, 32, EACH);
        assert!(sent > 1_000_000, "{sent} bytes were sent");
        format!("{} KiB sent", sent / 1024)
    });
    under("a million streams", &|target| whole_streams(target, Body::None, MILLION));
    under("streams left open", &|target| streams(target, Reset::Never, MILLION));
    under("rapid resets", &|target| streams(target, Reset::AtOnce, MILLION));
    under("slow headers", &slow_headers);
    under("half handshakes", &|target| half_handshakes(&target.way, b"PRI", UNKNOWN_MAX));
    // What is exempt from every bound once it has greeted, and does not greet.
    let lifeline = [&PREFACE[..], &[1, 0]].concat();
    ward.under("lifelines that do not greet", &ward.owner, &ports[..1], |target| {
        half_handshakes(&target.way, &lifeline, UNKNOWN_MAX)
    });
    ward.nothing_moved();
    lab.client_reaches(&ward.owner);
}

/// A viewer's certificate on the operators' port and a member's on the members'.
#[test]
#[ignore = "release: it floods a member for a minute or more"]
fn fault_66_what_certificates_let_in_costs_bounded_memory_and_moves_nothing() {
    machine::whole("it loads the machine");
    allow_files();
    let lab = Lab::up("abusecert");
    let ward = Ward::of(&lab, LEAST_OF_SLOW);
    let follower = others(&ward.owner)[0];
    for member in [ward.owner.as_str(), follower] {
        // Neither the one that is attacked nor the owner.
        let thief = others(&ward.owner).into_iter().find(|other| *other != member).unwrap();
        let ports = ward.with_certificates(member, thief);
        let under = |name: &str, attack: &(dyn Fn(&Target) -> String + Sync)| {
            ward.under(&format!("{name}, with certificates"), member, &ports, attack);
        };
        under("whole streams", &|target| whole_streams(target, Body::Empty, MANY_WHOLE));
        under("rapid resets", &|target| streams(target, Reset::AtOnce, MANY));
        // A follower's ports are the owner's: the rest once.
        if member == ward.owner {
            let member =
                HelloRequest { cluster: "edge".into(), member: "\n".repeat((4 << 20) - 200), incarnation: 1 };
            ward.under(
                "huge names of a member, whose refusals nobody takes",
                &ward.owner,
                &[to(&ports[0], HELLO)],
                |target| huge_names(target, &member),
            );
            // gRPC's own, which repeats it twice in its answer.
            let host = "h".repeat(900_000);
            let list = Some(MessageRequest::ListServices(String::new()));
            let message = ServerReflectionRequest { host, message_request: list }.encode_to_vec();
            let reflection = [to(&ports[1], REFLECTION)];
            ward.under("huge hosts in reflection, unheard", &ward.owner, &reflection, |target| {
                let ended = attack::unheard(target, &message, 3 * EACH);
                assert!(ended >= 8, "{ended} ended");
                format!("{ended} ended")
            });
            let before = warnings(&lab, &ward.owner);
            let refused = [to(&ports[0], JOIN), to(&ports[1], ORDER)];
            ward.under("refused calls", &ward.owner, &refused, |target| {
                whole_streams(target, Body::Empty, MANY_WHOLE)
            });
            let more = warnings(&lab, &ward.owner) - before;
            assert!((1..=TOLD_MAX).contains(&more), "{more} lines of the log");
            under("streams left open", &|target| streams(target, Reset::Never, MANY));
            under("slow headers", &slow_headers);
        }
        under("answers that nobody takes", &|target| {
            let asked = attack::untaken(target, 32, EACH);
            assert!(asked >= 100, "{asked} requests");
            format!("{asked} requests")
        });
    }
    ward.nothing_moved();
    lab.client_reaches(&ward.owner);
}

/// From where they may come: the host itself, and whoever reaches `metrics.listen`.
#[test]
#[ignore = "release: it floods a member for a minute or more"]
fn fault_66_monitors_and_local_processes_cost_bounded_memory_and_move_nothing() {
    machine::whole("it loads the machine");
    allow_files();
    let lab = Lab::up("abuselocal");
    let ward = Ward::of(&lab, LEAST_OF_SLOW);
    let (monitors, socket) = (ward.monitors(), ward.socket());
    let under = |name: &str, target: &Target, attack: &(dyn Fn(&Target) -> String + Sync)| {
        ward.under(name, &ward.owner, std::slice::from_ref(target), attack);
    };
    let sent = |bytes: u64, least: u64| {
        assert!(bytes >= least, "{bytes} bytes were sent");
        format!("{} KiB sent", bytes / 1024)
    };
    under("metrics: slow heads", &monitors, &|t| sent(attack::heads(&t.way, Pace::Slow, 100, EACH), 1_000));
    under("metrics: endless heads", &monitors, &|t| {
        sent(attack::heads(&t.way, Pace::Fast, 100, EACH), 1_000_000)
    });
    under("metrics: answers that nobody reads", &monitors, &|t| {
        sent(attack::unread(&t.way, 100, EACH), 100_000)
    });
    under("metrics: connections", &monitors, &|t| half_handshakes(&t.way, b"GET", MONITORS_MAX));
    under("socket: connections", &socket, &|t| half_handshakes(&t.way, b"PRI", LOCAL_MAX));
    under("socket: whole streams", &socket, &|t| whole_streams(t, Body::Empty, MANY_WHOLE));
    under("socket: streams left open", &socket, &|t| streams(t, Reset::Never, MANY));
    under("socket: rapid resets", &socket, &|t| streams(t, Reset::AtOnce, MANY));
    under("socket: slow headers", &socket, &slow_headers);
    ward.nothing_moved();
}
