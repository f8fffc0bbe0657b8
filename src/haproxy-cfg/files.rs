//! Reads the files of this host's HAProxy, and keeps the result until one of them changes.
//!
//! All of that runs without vipd's real-time priority, because a large file would keep the processor from HAProxy.

use std::collections::VecDeque;
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;

use crate::Config;
use crate::launch::{self, Launch};
use crate::parser::Parser;
use vipd_config::file::Version;
use vipd_config::root::Root;
use vipd_model::CheckIntervals;
use vipd_runtime::background;

/// The maximum number of HAProxy's configuration files, and their total size. Generators write some megabytes.
pub const FILES_MAX: usize = 10_000;
pub const BYTES_MAX: u64 = 64 << 20;

/// How many HAProxys on one host keep their parsed configuration.
const RECENT_MAX: usize = 4;

/// The maximum number of HAProxy processes whose files are read. Each reload may leave one.
const HAPROXYS_MAX: usize = 16;

/// The unit raises the priority of all threads once vipd is ready. A parser that is running then lowers its own again after
/// this many lines.
const LINES_PER_PRIORITY_CHECK: usize = 10_000;

#[derive(Default)]
pub struct Files {
    pub config: Config,
    pub check_intervals: CheckIntervals,
    /// The files that were not read.
    pub unread: Vec<String>,
    /// No file was read, because they exceed a limit. A part of them would lead to wrong conclusions.
    pub is_too_large: bool,
}

/// A result, with all that it depends on.
type Recent = (Launch, Vec<Option<Version>>, Arc<Files>);

/// The latest results, the newest last.
static RECENT: Mutex<VecDeque<Recent>> = Mutex::new(VecDeque::new());

/// Reads the files of the newest HAProxy.
pub fn read(root: &Root) -> Arc<Files> {
    background::run(|| read_once(root, launch::find(root))).unwrap_or_default()
}

/// Reads the files of the HAProxy that has the runtime socket `socket`, because a host may run several.
pub fn read_beside(root: &Root, socket: Option<&Path>) -> Arc<Files> {
    background::run(|| read_once(root, launch_beside(root, socket))).unwrap_or_default()
}

/// Returns which of that HAProxy's files and directories has changed last, and when. Returns `None` if vipd sees none of them.
pub fn last_change(root: &Root, socket: Option<&Path>) -> Option<(SystemTime, String)> {
    let find = || {
        let launch = launch_beside(root, socket);
        // These may be the package's files, beside an HAProxy that runs others.
        let read = read_once(root, launch.clone());
        if read.unread.is_empty() && !has_socket(root, &read.config, socket) {
            return None;
        }
        let Launch { files, arguments, .. } = launch;
        arguments.iter().chain(&files).filter_map(|path| Some((root.changed(path)?, Root::shown(path)))).max()
    };
    background::run(find).ok()?
}

fn launch_beside(root: &Root, socket: Option<&Path>) -> Launch {
    let mut launches = launch::find_all(root).take(HAPROXYS_MAX);
    let found = launches.find(|launch| has_socket(root, &read_once(root, launch.clone()).config, socket));
    found.unwrap_or_else(|| launch::find(root))
}

/// Two paths may name one socket, as `/var/run` is a link to `/run`.
fn has_socket(root: &Root, config: &Config, socket: Option<&Path>) -> bool {
    let Some(socket) = socket.and_then(Path::to_str) else { return false };
    let inode = |path: &str| root.version(path.trim_start_matches('/'));
    config
        .sockets
        .iter()
        .any(|path| path == socket || (inode(path).is_some() && inode(path) == inode(socket)))
}

/// Parses the files, unless they are unchanged. Callers wait for each other, so that a large file is parsed only once.
fn read_once(root: &Root, launch: Launch) -> Arc<Files> {
    let versions: Vec<_> = launch.files.iter().take(FILES_MAX).map(|file| root.version(file)).collect();
    let mut recent = RECENT.lock();
    if let Some((.., files)) = recent.iter().find(|(known, of, _)| *known == launch && *of == versions) {
        return Arc::clone(files);
    }
    // The former result goes first, so that the new one can reuse its memory.
    recent.retain(|(known, ..)| known.arguments != launch.arguments);
    let bytes: u64 = versions.iter().flatten().map(|version| version.bytes).sum();
    let files = Arc::new(parse(root, &launch, bytes > BYTES_MAX || launch.files.len() > FILES_MAX));
    // A file that exists but was not read may be readable the next time.
    let missing = versions.iter().filter(|version| version.is_none()).count();
    let is_final = files.is_too_large || files.unread.len() == missing;
    if is_final && versions.iter().flatten().all(|version| version.is_settled()) {
        if recent.len() == RECENT_MAX {
            recent.pop_front();
        }
        recent.push_back((launch, versions, Arc::clone(&files)));
    }
    files
}

fn parse(root: &Root, launch: &Launch, is_too_large: bool) -> Files {
    let mut parser = Parser::new(launch.variables.clone());
    let mut unread = Vec::new();
    for file in &launch.files {
        if is_too_large || parse_file(&mut parser, root, file).is_err() {
            parser.skip_file();
            unread.push(Root::shown(file));
        }
    }
    let config = parser.finish();
    Files { check_intervals: config.check_intervals(), config, unread, is_too_large }
}

fn parse_file(parser: &mut Parser, root: &Root, file: &str) -> io::Result<()> {
    let shown = Root::shown(file);
    for (index, line) in BufReader::new(root.open(file)?.take(BYTES_MAX)).split(b'\n').enumerate() {
        if index % LINES_PER_PRIORITY_CHECK == 0 {
            background::lower_priority();
        }
        parser.line(&shown, index + 1, &String::from_utf8_lossy(&line?));
    }
    Ok(())
}
