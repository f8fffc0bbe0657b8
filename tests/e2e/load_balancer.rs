//! Runs the haproxy.cfg of docs/MIGRATION.md on every member of a cluster with zonal routing.
//!
//! The test plays the VPC's resolver and the application's servers, both in the router's namespace.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::harness::haproxy::MasterWorker;
use crate::harness::lab::{BOUND, LONG_CHECK_TIMEOUT, Lab, MEMBERS, VIP, holds, text, until};
use crate::harness::status::others;

const PAGE: &str = include_str!("../../docs/MIGRATION.md");

const RESOLVER: &str = "10.0.0.2";

/// The first server of each zone, in the order of `MEMBERS`.
const FIRST_SERVERS: [Ipv4Addr; 3] =
    [Ipv4Addr::new(10, 0, 0, 21), Ipv4Addr::new(10, 0, 0, 22), Ipv4Addr::new(10, 0, 0, 23)];

/// A server that is not in DNS at first.
const NEW_SERVER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 24);

struct Server {
    /// The member in the server's zone.
    zone: &'static str,
    address: Ipv4Addr,
    is_healthy: bool,
}

/// The servers that DNS currently returns.
type Servers = Arc<Mutex<Vec<Server>>>;

/// Returns the page's blocks of HAProxy configuration, with a lower `maxconn` that needs few open files.
fn documented_blocks() -> Vec<String> {
    let blocks = PAGE.split("```haproxy\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    blocks.map(|block| block.replace("maxconn 20000", "maxconn 1000")).collect()
}

/// Answers a query for `app.…` with all servers, and one for `app-a.…` with those of that zone.
fn dns_response(query: &[u8], servers: &[Server]) -> Vec<u8> {
    const HEADER: usize = 12;
    const TYPE_A_CLASS_IN: [u8; 4] = [0, 1, 0, 1];
    let name = &query[HEADER..];
    let label = text(&name[1..=usize::from(name[0])]);
    let name_length = name.iter().position(|byte| *byte == 0).unwrap() + 1;
    let question = &name[..name_length + TYPE_A_CLASS_IN.len()];
    let is_asked = |server: &Server| {
        question.ends_with(&TYPE_A_CLASS_IN)
            && (label == "app" || label == server.zone.replace("az-", "app-"))
    };
    let found: Vec<&Server> = servers.iter().filter(|server| is_asked(server)).collect();
    let count = u8::try_from(found.len()).unwrap();
    let mut response = vec![query[0], query[1], 0x81, 0x80, 0, 1, 0, count, 0, 0, 0, 0];
    response.extend_from_slice(question);
    for server in found {
        // The record has a pointer to the question's name, the type, the class, a TTL of one second, and the address's
        // length.
        response.extend_from_slice(&[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4]);
        response.extend_from_slice(&server.address.octets());
    }
    response
}

/// Responds to `/server` with the server's address. Other paths get the name of the member that has connected, as the
/// lab's clients expect.
fn respond(mut stream: &TcpStream, servers: &Servers) -> std::io::Result<()> {
    let mut head = String::new();
    let mut reader = BufReader::new(stream);
    while reader.read_line(&mut head)? > "\r\n".len() {}
    let (IpAddr::V4(address), IpAddr::V4(haproxy)) = (stream.local_addr()?.ip(), stream.peer_addr()?.ip())
    else {
        panic!("the listener has IPv4 only")
    };
    let is_sick =
        servers.lock().unwrap().iter().any(|server| server.address == address && !server.is_healthy);
    let (status, body) = match head.split(' ').nth(1) {
        Some("/healthz") if is_sick => ("503 Service Unavailable", String::new()),
        Some("/server") => ("200 OK", address.to_string()),
        _ => ("200 OK", MEMBERS[usize::from(haproxy.octets()[2]) - 1].to_owned()),
    };
    stream.write_all(format!("HTTP/1.0 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes())
}

/// Starts the resolver, and one server in each zone.
fn start_application(lab: &Lab) -> Servers {
    for address in FIRST_SERVERS.into_iter().chain([NEW_SERVER]) {
        lab.exec_in("router", &["ip", "address", "add", &format!("{address}/32"), "dev", "lo"]);
    }
    let first = MEMBERS.into_iter().zip(FIRST_SERVERS);
    let first: Vec<Server> =
        first.map(|(zone, address)| Server { zone, address, is_healthy: true }).collect();
    let servers: Servers = Arc::new(Mutex::new(first));

    let resolver = lab.in_namespace("router", || UdpSocket::bind((RESOLVER, 53)).unwrap());
    let named = Arc::clone(&servers);
    std::thread::spawn(move || {
        let mut query = [0_u8; 512];
        while let Ok((length, asker)) = resolver.recv_from(&mut query) {
            let response = dns_response(&query[..length], &named.lock().unwrap());
            let _ = resolver.send_to(&response, asker);
        }
    });

    let listener = lab.in_namespace("router", || TcpListener::bind("0.0.0.0:8080").unwrap());
    let checked = Arc::clone(&servers);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let checked = Arc::clone(&checked);
            std::thread::spawn(move || respond(&stream, &checked));
        }
    });
    servers
}

/// Replaces the member's HAProxy with one that runs the page's configuration, on the lab's port and socket.
fn start_haproxy<'a>(lab: &'a Lab, member: &'a str) -> MasterWorker<'a> {
    let dir = lab.dir.join(member);
    let config = documented_blocks()[0]
        .replace("/run/haproxy/admin.sock", dir.join("haproxy.sock").to_str().unwrap())
        .replace("level user", "level admin")
        .replace("bind *:80\n", "bind *:8080\n");
    std::fs::write(dir.join("haproxy.cfg"), config).unwrap();
    let resolv_conf = dir.join("resolv.conf");
    std::fs::write(&resolv_conf, format!("nameserver {RESOLVER}\n")).unwrap();
    let zone = member.replace("az-", "ZONE=");
    // Only HAProxy's own mount namespace gets the file.
    let script = format!("mount --bind '{}' /etc/resolv.conf && exec \"$@\"", resolv_conf.display());
    let wrapper = ["env", zone.as_str(), "unshare", "--mount", "sh", "-c", script.as_str(), "sh"];
    let haproxy = MasterWorker::start_through(lab, member, &wrapper);
    lab.zone_reaches(member, member);
    haproxy
}

/// Starts the page's HAProxy on every member, and waits until each zone's client gets the server of its own zone.
fn start_haproxys(lab: &Lab) -> Vec<MasterWorker<'_>> {
    let haproxys: Vec<MasterWorker<'_>> =
        MEMBERS.into_iter().map(|member| start_haproxy(lab, member)).collect();
    for member in MEMBERS {
        lab.wait_for_entry_at(member, |entered| entered == member);
    }
    lab.wait_for_status("az-a", "steady", |status| status.state == "steady");
    until("each zone uses its own server", BOUND, || {
        // Clear the stick tables. Another member has served the clients during the restarts, and they stick to its
        // server.
        for member in MEMBERS {
            ask_haproxy(lab, member, "clear table application");
        }
        for (zone, own) in MEMBERS.into_iter().zip(FIRST_SERVERS) {
            let server = server_of(lab, zone)?;
            holds(server == own, || format!("the client of {zone} gets {server}"))?;
        }
        Ok(())
    });
    haproxys
}

fn ask_haproxy(lab: &Lab, member: &str, command: &str) -> String {
    let mut socket = UnixStream::connect(lab.dir.join(member).join("haproxy.sock")).unwrap();
    socket.write_all(format!("{command}\n").as_bytes()).unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    response
}

/// Requests `path` from the VIP as the client in this zone, and returns the body.
fn get(lab: &Lab, zone: &str, path: &str) -> Result<String, String> {
    lab.get(&zone.replace("az-", "client-"), &format!("{VIP}:8080"), path).map(|(_, body)| body)
}

fn server_of(lab: &Lab, zone: &str) -> Result<Ipv4Addr, String> {
    let body = get(lab, zone, "/server")?;
    body.parse::<Ipv4Addr>().map_err(|error| format!("{body:?}: {error}"))
}

/// The page's file has no health frontend, so vipd checks only the socket.
fn zonal_lab(name: &str) -> Lab {
    Lab::zonal(name, &[LONG_CHECK_TIMEOUT, ["--set", "health.http="]].concat()).0
}

/// HAProxy prefers the servers in its own zone.
#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn servers_follow_dns_and_zones() {
    let lab = zonal_lab("lbdns");
    let servers = start_application(&lab);
    let _haproxys = start_haproxys(&lab);
    let swaps = lab.swaps().len();

    servers.lock().unwrap()[0].address = NEW_SERVER;
    until("az-a uses the server that DNS names now", BOUND * 2, || {
        // A client that connects during the change may stick to a server of another zone.
        ask_haproxy(&lab, "az-a", "clear table application");
        let server = server_of(&lab, "az-a")?;
        holds(server == NEW_SERVER, || format!("{server} responds"))
    });

    // HAProxy marks the server as down after three failed checks, two seconds apart.
    servers.lock().unwrap()[2].is_healthy = false;
    until("az-c uses a server of another zone", BOUND * 2, || {
        let server = server_of(&lab, "az-c")?;
        holds(server != FIRST_SERVERS[2], || format!("{server} responds"))
    });
    assert_eq!(get(&lab, "az-c", "/").unwrap(), "az-c");
    assert_eq!(lab.swaps().len(), swaps, "a change of the servers has moved a route");
}

#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn a_client_keeps_its_server_after_a_drain() {
    let lab = zonal_lab("lbstick");
    start_application(&lab);
    let _haproxys = start_haproxys(&lab);
    let entry = format!("server_key={}:8080", FIRST_SERVERS[0]);
    for member in others("az-a") {
        until(&format!("{member} has the entry of az-a's client"), BOUND * 2, || {
            // Each request renews the entry, so that az-a sends it again.
            server_of(&lab, "az-a")?;
            let table = ask_haproxy(&lab, member, "show table application");
            holds(table.contains(&entry), || table.clone())
        });
    }

    let (code, drained) = lab.vipctl_json("az-b", &["drain", "az-a"]);
    assert_eq!(code, 0, "{drained}");
    until("another member serves the zone of az-a", BOUND, || {
        let member = get(&lab, "az-a", "/")?;
        holds(member != "az-a", || "az-a serves it".into())
    });
    assert_eq!(server_of(&lab, "az-a").unwrap(), FIRST_SERVERS[0]);
}

#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn frequent_reloads_fail_no_request() {
    let lab = zonal_lab("lbreload");
    start_application(&lab);
    let haproxys = start_haproxys(&lab);
    let swaps = lab.swaps().len();
    let load = lab.load_from("client-b", VIP, "az-b");
    for _ in 0..8 {
        let begun = Instant::now();
        haproxys[1].reload();
        until("a second has passed since the reload", BOUND, || {
            let status = lab.status("az-b")?;
            assert_eq!(status.member("az-b").health, "healthy", "{status:?}");
            holds(begun.elapsed() >= Duration::from_secs(1), || "not yet".into())
        });
    }
    load.end(&lab, "az-b").assert_none_failed("eight reloads", "az-b");
    assert_eq!(lab.swaps().len(), swaps, "a reload has moved a route");
}
