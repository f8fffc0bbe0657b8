//! Reads the files of this host's HAProxy, and keeps the result until one of them changes.
//!
//! All of that runs without vipd's real-time priority, because a large file would keep the processor from HAProxy.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _};
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::SystemTime;

use parking_lot::Mutex;

use crate::ParsedHaproxyCfg;
use crate::digest::{HaproxyCfgDigest, HaproxyCfgHasher};
use crate::doubt::{HaproxyCfgUncertainty, closed_part};
use crate::launch::{self, HaproxyInvocation};
use crate::parser::HaproxyCfgParser;
use crate::words::CfgLine;
use vipd_config::file::FileVersion;
use vipd_config::root::FilesystemRoot;
use vipd_model::BackendCheckIntervals;
use vipd_runtime::background::{self, BackgroundWorker};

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

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

#[derive(Default)]
pub struct HaproxyCfgFiles {
    pub config: ParsedHaproxyCfg,
    pub check_intervals: BackendCheckIntervals,
    /// `None` unless all files were read.
    pub digest: Option<HaproxyCfgDigest>,
    /// The files that were not read.
    pub unread: Vec<String>,
    /// Those of them that vipd may not open, without their leading slash.
    denied: Vec<String>,
    /// No file was read, because they exceed a limit. A part of them would lead to wrong conclusions.
    is_too_large: bool,
    /// A read has failed that may succeed the next time, even if no file changes.
    has_passing_error: bool,
}

/// The files that vipd knows HAProxy is started with. Only a file that is missing or no ordinary file may be unread.
pub struct ConfirmedCfgFiles {
    pub files: Arc<HaproxyCfgFiles>,
    pub names_socket: bool,
    /// Which of the files and directories has changed last, and when.
    pub last_change: Option<(SystemTime, String)>,
}

/// Smaller files take too little memory to be worth a lasting thread.
const LARGE_BYTES: u64 = 64 << 10;

/// A result, with all that it depends on.
type CfgCacheEntry = (HaproxyInvocation, Vec<Option<FileVersion>>, Arc<HaproxyCfgFiles>);

/// The latest results, the newest last.
static RECENT: Mutex<VecDeque<CfgCacheEntry>> = Mutex::new(VecDeque::new());

/// Reads the files of the newest HAProxy.
pub fn read(root: &FilesystemRoot) -> Arc<HaproxyCfgFiles> {
    background::run(|| read_once(root, launch::find(root))).unwrap_or_default()
}

/// Reads the files of the HAProxy that has the runtime socket `socket`, because a host may run several.
pub fn read_beside(root: &FilesystemRoot, socket: Option<&Path>) -> Arc<HaproxyCfgFiles> {
    background::run(|| read_once(root, launch_beside(root, socket))).unwrap_or_default()
}

/// Like [`read_beside`], but fails unless vipd knows that HAProxy is started with these files, and may read them all.
pub fn inspect(
    root: &FilesystemRoot,
    socket: Option<&Path>,
) -> Result<ConfirmedCfgFiles, HaproxyCfgUncertainty> {
    // A host that has no thread to spare is no reason to give up on the gate.
    background::run(|| inspect_on_this_thread(root, socket))
        .unwrap_or_else(|_| inspect_on_this_thread(root, socket))
}

fn inspect_on_this_thread(
    root: &FilesystemRoot,
    socket: Option<&Path>,
) -> Result<ConfirmedCfgFiles, HaproxyCfgUncertainty> {
    let launch = launch_beside(root, socket);
    let files = read_once(root, launch.clone());
    if let Some(doubt) = doubt(root, &launch, &files) {
        return Err(doubt);
    }
    let paths = launch.arguments.iter().chain(&launch.files);
    let last_change =
        paths.filter_map(|path| Some((changed(root, path)?, FilesystemRoot::shown(path)))).max();
    Ok(ConfirmedCfgFiles { names_socket: has_socket(root, &files.config, socket), last_change, files })
}

/// Returns the doubt that vipd would have under its unit, which hides HAProxy's process. This bypasses the kept results, because
/// the calling thread may have other permissions than the one that has read them.
pub fn doubt_under_unit(root: &FilesystemRoot) -> Option<HaproxyCfgUncertainty> {
    let launch = launch::of_unit(root);
    let files = parse(root, &launch, &versions(root, &launch));
    doubt(root, &launch, &files)
        .or_else(|| (!files.unread.is_empty()).then_some(HaproxyCfgUncertainty::Unread(files.unread)))
}

fn doubt(
    root: &FilesystemRoot,
    launch: &HaproxyInvocation,
    files: &HaproxyCfgFiles,
) -> Option<HaproxyCfgUncertainty> {
    let mut closed: BTreeSet<String> = files.denied.iter().map(|file| closed_part(root, file)).collect();
    match &launch.doubt {
        // Name all that is closed at once, so that one command mends it.
        Some(HaproxyCfgUncertainty::Closed(of_unit)) => closed.extend(of_unit.iter().cloned()),
        Some(doubt) => return Some(doubt.clone()),
        None if files.is_too_large => return Some(HaproxyCfgUncertainty::TooLarge),
        None => {}
    }
    (!closed.is_empty()).then(|| HaproxyCfgUncertainty::Closed(closed.into_iter().collect()))
}

/// A missing file may have been deleted as late as its directory has changed.
fn changed(root: &FilesystemRoot, path: &str) -> Option<SystemTime> {
    root.changed(path).or_else(|| root.changed(Path::new(path).parent()?.to_str()?))
}

fn launch_beside(root: &FilesystemRoot, socket: Option<&Path>) -> HaproxyInvocation {
    let mut launches = launch::find_all(root).take(HAPROXYS_MAX);
    let found = launches.find(|launch| has_socket(root, &read_once(root, launch.clone()).config, socket));
    found.unwrap_or_else(|| launch::find(root))
}

/// Two paths may name one socket, as `/var/run` is a link to `/run`.
fn has_socket(root: &FilesystemRoot, config: &ParsedHaproxyCfg, socket: Option<&Path>) -> bool {
    let Some(socket) = socket.and_then(Path::to_str) else { return false };
    let inode = |path: &str| root.version(path.trim_start_matches('/'));
    config
        .sockets
        .iter()
        .any(|path| path == socket || (inode(path).is_some() && inode(path) == inode(socket)))
}

/// Parses the files, unless they are unchanged. Callers wait for each other, so that a large file is parsed only once.
fn read_once(root: &FilesystemRoot, launch: HaproxyInvocation) -> Arc<HaproxyCfgFiles> {
    let versions = versions(root, &launch);
    let mut recent = RECENT.lock();
    if let Some((.., files)) = recent.iter().find(|(known, of, _)| *known == launch && *of == versions) {
        return Arc::clone(files);
    }
    // The former result goes first, so that the new one can reuse its memory.
    recent.retain(|(known, ..)| known.arguments != launch.arguments);
    let files = Arc::new(parse_on_worker(root, &launch, &versions));
    if !files.has_passing_error && versions.iter().flatten().all(|version| version.is_settled()) {
        if recent.len() == RECENT_MAX {
            recent.pop_front();
        }
        recent.push_back((launch, versions, Arc::clone(&files)));
    }
    files
}

fn versions(root: &FilesystemRoot, launch: &HaproxyInvocation) -> Vec<Option<FileVersion>> {
    launch.files.iter().take(FILES_MAX).map(|file| root.version(file)).collect()
}

fn total_bytes(versions: &[Option<FileVersion>]) -> u64 {
    versions.iter().flatten().map(|version| version.bytes).sum()
}

/// Parses large files always on the same thread, so that each result reuses the memory of the one before.
fn parse_on_worker(
    root: &FilesystemRoot,
    launch: &HaproxyInvocation,
    versions: &[Option<FileVersion>],
) -> HaproxyCfgFiles {
    static WORKER: LazyLock<BackgroundWorker> = LazyLock::new(BackgroundWorker::default);
    if total_bytes(versions) >= LARGE_BYTES {
        let root = root.clone();
        let launch = launch.clone();
        let versions = versions.to_vec();
        if let Some(files) = WORKER.run_blocking(move || parse(&root, &launch, &versions)) {
            return files;
        }
    }
    parse(root, launch, versions)
}

fn parse(
    root: &FilesystemRoot,
    launch: &HaproxyInvocation,
    versions: &[Option<FileVersion>],
) -> HaproxyCfgFiles {
    if total_bytes(versions) > BYTES_MAX || launch.files.len() > FILES_MAX {
        let unread = launch.files.iter().map(|file| FilesystemRoot::shown(file)).collect();
        return HaproxyCfgFiles { unread, is_too_large: true, ..HaproxyCfgFiles::default() };
    }
    let mut parser = HaproxyCfgParser::new(launch.variables.clone());
    launch.master_sockets.iter().for_each(|address| parser.add_control_addresses(address));
    let mut hasher = HaproxyCfgHasher::new();
    let mut files = HaproxyCfgFiles::default();
    for file in &launch.files {
        let Err(error) = parse_file(&mut parser, &mut hasher, root, file) else { continue };
        parser.skip_file();
        files.unread.push(FilesystemRoot::shown(file));
        match error.kind() {
            ErrorKind::NotFound => {}
            ErrorKind::PermissionDenied => files.denied.push(file.clone()),
            _ => files.has_passing_error = true,
        }
    }
    let config = parser.finish();
    let digest = files.unread.is_empty().then(|| hasher.finish());
    HaproxyCfgFiles { check_intervals: config.check_intervals(), config, digest, ..files }
}

fn parse_file(
    parser: &mut HaproxyCfgParser,
    hasher: &mut HaproxyCfgHasher,
    root: &FilesystemRoot,
    file: &str,
) -> io::Result<()> {
    let shown = FilesystemRoot::shown(file);
    let mut reader = BufReader::new(root.open(file)?.take(BYTES_MAX));
    let mut bytes = Vec::new();
    let mut number = 0;
    while reader.read_until(b'\n', &mut bytes)? > 0 {
        if number % LINES_PER_PRIORITY_CHECK == 0 {
            background::lower_priority();
        }
        number += 1;
        let text = String::from_utf8_lossy(bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&bytes));
        let line = CfgLine::split(&text);
        hasher.line(&line);
        parser.line(&shown, number, &line);
        bytes.clear();
    }
    Ok(())
}
