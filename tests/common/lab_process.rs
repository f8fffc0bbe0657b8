//! Starts labs so that other load on the machine does not disturb them.

use std::path::{Path, PathBuf};
use std::process::Command;

const NICENESS: i32 = -10;

/// Returns a lab's directory, which is on a tmpfs. Raft waits for each sync, and a sync can take half a second on a
/// disk that a compiler is writing to. The store's own tests use a disk.
pub fn lab_directory(name: &str) -> PathBuf {
    Path::new("/dev/shm").join(name)
}

/// Returns a command that runs `program` at a higher priority than the tests, as the systemd unit raises vipd's. Child
/// processes inherit the priority.
pub fn with_priority(program: &Path) -> Command {
    let mut command = Command::new("nice");
    command.args(["-n", &NICENESS.to_string()]).arg(program);
    command
}

/// Gives the calling thread the same priority. A client needs it, or the times that it measures would include its own wait
/// for the processor.
pub fn raise_thread_priority() -> std::io::Result<()> {
    Ok(rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICENESS)?)
}
