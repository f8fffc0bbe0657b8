//! The application behind HAProxy, and its clients.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::harness::tools::{BOUND, holds, text, until};
use crate::harness::vpc::{Vpc, ip};

/// The address that clients connect to.
pub const SERVICE: &str = "192.168.77.10:80";

/// The address of the application, which runs on a host that is not a member.
pub const APPLICATION: &str = "10.0.9.10:8080";

/// Runs the service behind HAProxy. It responds with the caller's address, which identifies the member that proxied the
/// request.
pub fn run_application(listener: &TcpListener, over: &AtomicBool) {
    while !over.load(Ordering::Relaxed) {
        let Ok((mut stream, from)) = listener.accept() else {
            std::thread::sleep(Duration::from_millis(2));
            continue;
        };
        std::thread::spawn(move || {
            let mut request = [0; 4096];
            let _ = stream.set_nonblocking(false);
            let _ = stream.set_read_timeout(Some(Duration::from_secs(2)));
            if stream.read(&mut request).is_ok() {
                let body = from.ip().to_string();
                let length = body.len();
                let answer =
                    format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}");
                let _ = stream.write_all(answer.as_bytes());
            }
        });
    }
}

/// Sends a request on a new connection every 10 ms, and records the results in `seen`.
pub fn run_client(over: &AtomicBool, seen: &Mutex<Vec<Result<String, String>>>) {
    while !over.load(Ordering::Relaxed) {
        let answer = request_vip();
        seen.lock().unwrap().push(answer);
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Sends one request to the VIP. Returns the address of the member that served it.
fn request_vip() -> Result<String, String> {
    let address: SocketAddr = SERVICE.parse().unwrap();
    let wait = Duration::from_secs(1);
    let exchange = || {
        let mut stream = TcpStream::connect_timeout(&address, wait)?;
        stream.set_read_timeout(Some(wait))?;
        stream.write_all(b"GET / HTTP/1.0\r\nHost: service\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).map(|_| answer)
    };
    let answer = exchange().map_err(|error: std::io::Error| error.to_string())?;
    let (head, body) = answer.split_once("\r\n\r\n").ok_or("no head")?;
    holds(head.contains(" 200 "), || head.to_owned())?;
    Ok(body.to_owned())
}

/// Waits until `member` has served 50 more of the client's requests.
pub fn wait_for_responses(seen: &Mutex<Vec<Result<String, String>>>, member: &str) {
    let before = seen.lock().unwrap().len();
    until(&format!("{member} serves the client"), BOUND, || {
        let seen = seen.lock().unwrap();
        let answered = seen[before..].iter().filter(|answer| answer.as_ref() == Ok(&ip(member))).count();
        holds(answered >= 50, || format!("{answered} of {}", seen.len() - before))
    });
}

pub fn wait_until_served_by(member: &str) {
    until(&format!("the client is served by {member}"), BOUND, || {
        let answer = request_vip()?;
        holds(answer == ip(member), || answer)
    });
}

/// Sets both stop flags when dropped, so that a failed test does not wait for ever for its own threads.
pub struct StopOnDrop<'a>(pub [&'a AtomicBool; 2]);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.iter().for_each(|over| over.store(true, Ordering::Relaxed));
    }
}

pub fn request(vpc: &Vpc, from: &str, address: &str) -> Result<(), String> {
    let output = vpc.run(&["ns", from, "--", "curl", "-fsS", "--noproxy", "*", "-m", "2", address]);
    holds(output.status.success(), || text(&output.stderr))
}

pub fn wait_for_response(vpc: &Vpc, from: &str, address: &str) {
    until(&format!("{address} answers"), BOUND * 2, || request(vpc, from, address));
}
