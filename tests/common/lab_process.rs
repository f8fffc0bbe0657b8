//! How a test starts a lab, so that the lab does not suffer from whatever else the machine does.

use std::path::{Path, PathBuf};
use std::process::Command;

/// A lab's directory, on a tmpfs. Raft waits for each sync, and a sync to a disk that a compiler writes to can take half a
/// second. The store's own tests use a disk.
pub fn lab_directory(name: &str) -> PathBuf {
    Path::new("/dev/shm").join(name)
}

/// `program` with priority over the tests, as the systemd unit gives it to vipd. Its children inherit the priority.
pub fn with_priority(program: &Path) -> Command {
    let mut command = Command::new("nice");
    command.args(["-n", "-10"]).arg(program);
    command
}
