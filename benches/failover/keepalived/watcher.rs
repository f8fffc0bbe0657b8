//! Tells keepalived at once that HAProxy's process has exited.
//!
//! On a real host, keepalived's `track_process` does this with the kernel's process events. Those reach only the
//! initial network namespace, so the lab's members never get them. This watcher replaces them: it holds a connection to
//! HAProxy's runtime socket, and updates a track file within a millisecond when that connection closes.

use std::fs;
use std::io::Read as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// How often the watcher checks whether it must stop, and whether HAProxy is back.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The watcher of one member's HAProxy. Dropping it stops the thread.
pub struct Watcher {
    should_stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Watcher {
    pub fn start(socket: PathBuf, file: PathBuf) -> Self {
        let should_stop = Arc::new(AtomicBool::new(false));
        let thread_should_stop = should_stop.clone();
        let thread = std::thread::spawn(move || {
            while !thread_should_stop.load(Ordering::Relaxed) {
                watch(&socket, &file, &thread_should_stop);
            }
        });
        Self { should_stop, thread: Some(thread) }
    }
}

/// Watches HAProxy for the lifetime of one connection. HAProxy closes an idle connection after ten seconds.
fn watch(socket: &Path, file: &Path, should_stop: &AtomicBool) {
    let Ok(mut stream) = UnixStream::connect(socket) else {
        write_if_changed(file, "1");
        std::thread::sleep(POLL_INTERVAL);
        return;
    };
    write_if_changed(file, "0");
    if stream.set_read_timeout(Some(POLL_INTERVAL)).is_err() {
        return;
    }
    while !should_stop.load(Ordering::Relaxed) {
        match stream.read(&mut [0; 64]) {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            Err(_) => return,
        }
    }
}

/// Skips an unchanged value, because keepalived reads the file after each write.
fn write_if_changed(file: &Path, value: &str) {
    if fs::read_to_string(file).is_ok_and(|old| old == value) {
        return;
    }
    if let Err(error) = fs::write(file, value) {
        eprintln!("failover: cannot write {}: {error}", file.display());
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
