//! Derives HAProxy's command line and environment from haproxy.service, its drop-ins and its files of variables.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::doubt::{HaproxyCfgUncertainty, closed_part};
use crate::words::EnvironmentVariables;
use vipd_config::file;
use vipd_config::root::FilesystemRoot;

const NAME: &str = "haproxy.service";

/// The directories in which systemd looks for units.
const DIRECTORIES: [&str; 5] = [
    "etc/systemd/system",
    "run/systemd/system",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
];

/// systemd creates a link `invocation:UNIT` here when a unit starts, and removes it when the unit stops. A reload leaves it alone.
const INVOCATIONS: &str = "run/systemd/units";

/// A file of variables that was written this soon after the unit's start counts as the work of an `ExecStartPre`.
const PREPARATION_MAX: Duration = Duration::from_secs(5);

/// Where the packages keep HAProxy's variables. They are read if the unit does not tell.
const USUAL_VARIABLE_FILES: [&str; 2] = ["etc/default/haproxy", "etc/sysconfig/haproxy"];

pub(crate) struct HaproxySystemdUnit {
    /// The words of `ExecStart`, with the values of their variables.
    pub command: Vec<String>,
    pub variables: EnvironmentVariables,
    pub doubt: Option<HaproxyCfgUncertainty>,
}

impl HaproxySystemdUnit {
    pub(crate) fn read(root: &FilesystemRoot) -> Self {
        let path = DIRECTORIES.iter().map(|dir| format!("{dir}/{NAME}")).find(|file| root.exists(file));
        let mut sources = UnitFileReader { root, closed: Vec::new(), unread: Vec::new(), newest: None };
        let text = sources.unit(path.as_deref());
        let is_text_complete = sources.closed.is_empty();
        let command = values(&text, "ExecStart").pop().unwrap_or_default();
        let is_haproxy = starts_haproxy(command);
        let mut variable_files = values(&text, "EnvironmentFile");
        if !is_haproxy {
            variable_files.splice(..0, USUAL_VARIABLE_FILES);
        }
        let mut variables = EnvironmentVariables::new();
        for line in values(&text, "Environment") {
            // The assignments are either quoted (`"A=b c" "D=e"`) or unquoted (`A=b D=e`).
            let is_quoted = line.contains('"');
            let assignments = line.split(|c: char| if is_quoted { c == '"' } else { c.is_whitespace() });
            variables.extend(assignments.filter_map(assignment));
        }
        let preparation =
            if values(&text, "ExecStartPre").is_empty() { Duration::ZERO } else { PREPARATION_MAX };
        for file in variable_files {
            let text = sources.variables(file.trim_start_matches('-').trim_start_matches('/'), preparation);
            variables.extend(text.lines().filter(|line| !is_comment(line)).filter_map(assignment));
        }
        let mut command = words(command, &variables);
        if !is_haproxy {
            // A shell splits the values of variables. A `--` ends the wrapper's own options, and names no files.
            let split = command.iter().flat_map(|word| word.split_whitespace());
            command = split.filter(|word| *word != "--").map(str::to_owned).collect();
        }
        // A container's engine may be given `-f` too, with a path that is not this host's.
        let is_known = is_haproxy && !has_other_files(&text, &command);
        let doubt = if is_text_complete && !is_known {
            Some(HaproxyCfgUncertainty::Guessed)
        } else {
            sources.doubt(path.as_deref())
        };
        Self { command, variables, doubt }
    }
}

/// Reads the files that make up the unit, and notes what speaks against the result.
struct UnitFileReader<'a> {
    root: &'a FilesystemRoot,
    closed: Vec<String>,
    unread: Vec<String>,
    /// The most recently written file among those that set arguments or variables.
    newest: Option<(SystemTime, String)>,
}

impl UnitFileReader<'_> {
    /// Returns the text of the unit, followed by its drop-ins.
    fn unit(&mut self, path: Option<&str>) -> String {
        let directories = DIRECTORIES.map(|dir| format!("{dir}/{NAME}.d"));
        let closed = directories.iter().filter(|dir| self.root.exists(dir) && !self.root.can_list(dir));
        self.closed.extend(closed.map(|dir| FilesystemRoot::shown(dir)));
        let mut unit = String::new();
        for file in path.map(str::to_owned).into_iter().chain(self.root.merged(&directories, ".conf")) {
            let Some((text, written)) = self.read(&file) else { continue };
            let lines: Vec<&str> = text.lines().filter(|line| !is_comment(line)).map(str::trim).collect();
            if lines.iter().any(|line| line.starts_with("Environment") || line.starts_with("ExecStart=")) {
                self.note_change(&file, written);
            }
            // A backslash continues a line.
            unit += &lines.join("\n").replace("\\\n", " ");
            unit.push('\n');
        }
        unit
    }

    /// The file is in force if it was written within `preparation` after the unit's start.
    fn variables(&mut self, path: &str, preparation: Duration) -> String {
        if path.contains(['*', '?', '[', '%']) {
            self.unread.push(FilesystemRoot::shown(path));
        }
        let Some((text, written)) = self.read(path) else { return String::new() };
        // A file in /run is usually written by the unit itself, just after its start.
        if !path.starts_with("run/") {
            self.note_change(path, written - preparation);
        }
        text
    }

    /// Returns the text and when it was written. A missing file is no fault, because the units name optional ones.
    fn read(&mut self, path: &str) -> Option<(String, SystemTime)> {
        match read_file(self.root, path) {
            Ok(read) => return Some(read),
            Err(error) => match error.kind() {
                ErrorKind::NotFound => {}
                ErrorKind::PermissionDenied => self.closed.push(closed_part(self.root, path)),
                _ => self.unread.push(FilesystemRoot::shown(path)),
            },
        }
        None
    }

    fn note_change(&mut self, path: &str, written: SystemTime) {
        self.newest = self.newest.take().max(Some((written, FilesystemRoot::shown(path))));
    }

    fn doubt(self, unit: Option<&str>) -> Option<HaproxyCfgUncertainty> {
        if !self.closed.is_empty() {
            return Some(HaproxyCfgUncertainty::Closed(self.closed));
        }
        if !self.unread.is_empty() {
            return Some(HaproxyCfgUncertainty::Unread(self.unread));
        }
        if !self.root.exists(INVOCATIONS) {
            return None;
        }
        // haproxy.service may be an alias of the unit that runs.
        let target = unit.and_then(|path| self.root.link(path)).unwrap_or_default();
        let name = target.file_name().and_then(|name| name.to_str()).unwrap_or(NAME);
        let Some(started) = self.root.link_changed(&format!("{INVOCATIONS}/invocation:{name}")) else {
            return Some(HaproxyCfgUncertainty::UnitStopped);
        };
        let (written, path) = self.newest?;
        (written > started).then_some(HaproxyCfgUncertainty::UnitChanged(path))
    }
}

fn read_file(root: &FilesystemRoot, path: &str) -> io::Result<(String, SystemTime)> {
    let opened = root.open(path)?;
    let text = file::decode(&file::read_at_most(&opened, file::MAX_BYTES)?).into_owned();
    Ok((text, opened.metadata()?.modified()?))
}

fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with(['#', ';'])
}

/// Returns the values of a setting. An empty one deletes those before it.
fn values<'a>(unit: &'a str, key: &str) -> Vec<&'a str> {
    let mut values = Vec::new();
    for (name, value) in unit.lines().filter_map(|line| line.split_once('=')) {
        match value.trim() {
            _ if name.trim() != key => {}
            "" => values.clear(),
            value => values.push(value),
        }
    }
    values
}

fn assignment(text: &str) -> Option<(String, String)> {
    let (name, value) = text.split_once('=')?;
    Some((name.trim().to_owned(), unquoted(value.trim()).to_owned()))
}

fn unquoted(text: &str) -> &str {
    text.trim_matches(['"', '\''])
}

/// Any other program may give HAProxy further files, or other files under the same paths.
fn starts_haproxy(command: &str) -> bool {
    let path = unquoted(command.split_whitespace().next().unwrap_or_default());
    let program = path.trim_start_matches(['-', '@', ':', '+', '!']).rsplit('/').next().unwrap_or_default();
    // Some packages append the version, as in `haproxy28` or `haproxy-3.0`.
    program.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.' || c == '-') == "haproxy"
}

/// Returns true if systemd mounts something else at a path of `command`.
fn has_other_files(unit: &str, command: &[String]) -> bool {
    if ["RootDirectory", "RootImage"].iter().any(|key| !values(unit, key).is_empty()) {
        return true;
    }
    let mounts = [values(unit, "BindPaths"), values(unit, "BindReadOnlyPaths")].concat();
    let mounts = mounts.iter().flat_map(|list| list.split_whitespace());
    let mut targets = mounts.filter_map(|mount| mount.split(':').nth(1));
    targets.any(|target| command.iter().any(|word| Path::new(word).starts_with(target)))
}

/// Splits `command` into words, and replaces `$NAME` as a word of its own, and `${NAME}` anywhere (systemd.service(5)).
fn words(command: &str, variables: &EnvironmentVariables) -> Vec<String> {
    let mut words = Vec::new();
    for word in command.split_whitespace().map(unquoted) {
        if let Some(name) = word.strip_prefix('$').filter(|name| !name.starts_with('{')) {
            let value = variables.get(name).map_or("", String::as_str);
            words.extend(value.split_whitespace().map(|word| unquoted(word).to_owned()));
            continue;
        }
        let mut parts = word.split("${");
        let mut expanded = parts.next().unwrap_or_default().to_owned();
        for (name, rest) in parts.filter_map(|part| part.split_once('}')) {
            expanded.extend([variables.get(name).map_or("", String::as_str), rest]);
        }
        words.push(expanded);
    }
    words
}
