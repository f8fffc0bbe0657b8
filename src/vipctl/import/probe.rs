//! Recognizes commands that are equivalent to a built-in check. A command with any unrecognized word becomes an
//! external check instead, so that its behaviour is preserved.

use std::net::IpAddr;

use vipctl_common::keepalived::split_command;

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum RecognizedScriptCheck {
    /// Tests only that HAProxy's process exists.
    Haproxy,
    /// Sends signal 0 to test whether a process exists. This requires the privileges of the process's owner. The value
    /// is an equivalent `pgrep` command, which needs no privileges.
    Signal(Vec<String>),
    /// Requests a page, and fails on a status of 400 or more.
    Http(String, ScriptProbeTarget),
    /// Requests a page, and passes on any status.
    AnyStatus,
    /// Connects to a port.
    Tcp(ScriptProbeTarget),
    Other,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) struct ScriptProbeTarget {
    pub host: String,
    pub port: u16,
    /// The command's own time limit.
    pub limit_ms: Option<u64>,
}

pub(crate) fn recognize(words: &[String]) -> RecognizedScriptCheck {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let Some((program, arguments)) = without_redirections(&words).split_first() else {
        return RecognizedScriptCheck::Other;
    };
    if let Some(path) = program.strip_prefix("</dev/tcp/")
        && arguments.is_empty()
    {
        let target = path.split_once('/').and_then(|(host, port)| target(host, port, None));
        return target.map_or(RecognizedScriptCheck::Other, RecognizedScriptCheck::Tcp);
    }
    let found = match (system_program(program), arguments) {
        ("sh" | "bash", ["-c", text]) => split_command(text).ok().map(|words| recognize(&words)),
        ("curl", _) => curl(arguments),
        ("nc" | "ncat" | "netcat", _) => netcat(arguments).map(RecognizedScriptCheck::Tcp),
        (program, _) => process(program, arguments),
    };
    found.unwrap_or(RecognizedScriptCheck::Other)
}

/// Strips a system directory such as `/usr/bin/` from `path`. Other paths are returned unchanged, because a program
/// elsewhere may not be the standard tool of that name.
fn system_program(path: &str) -> &str {
    ["/usr/bin/", "/bin/", "/usr/sbin/", "/sbin/"]
        .iter()
        .find_map(|dir| path.strip_prefix(dir))
        .unwrap_or(path)
}

/// Strips trailing redirections that discard output, such as `>/dev/null`.
fn without_redirections<'a>(words: &'a [&'a str]) -> &'a [&'a str] {
    match words {
        [rest @ .., ">" | "1>" | "2>" | "&>", "/dev/null"]
        | [rest @ .., ">/dev/null" | "1>/dev/null" | "2>/dev/null" | "&>/dev/null" | "2>&1"] => {
            without_redirections(rest)
        }
        _ => words,
    }
}

fn process(program: &str, arguments: &[&str]) -> Option<RecognizedScriptCheck> {
    let is_quiet = |word: &&str| ["-q", "--quiet"].contains(word);
    let arguments: Vec<&str> = arguments.iter().copied().filter(|word| !is_quiet(word)).collect();
    let pgrep =
        |words: &[&str]| RecognizedScriptCheck::Signal(words.iter().map(ToString::to_string).collect());
    match (program, arguments.as_slice()) {
        ("pidof", ["haproxy" | "/usr/sbin/haproxy"] | ["-s", "haproxy"])
        | ("pgrep", ["haproxy"] | ["-x", "haproxy"])
        | ("killall" | "pkill", ["-0", "haproxy"] | ["-0", "-x", "haproxy"])
        | ("ps", ["-C", "haproxy"])
        | ("systemctl", ["is-active" | "status", "haproxy" | "haproxy.service"])
        | ("service", ["haproxy", "status"]) => Some(RecognizedScriptCheck::Haproxy),
        ("kill", ["-0", pid @ ..]) if is_haproxy_pid(&pid.join(" ")) => Some(RecognizedScriptCheck::Haproxy),
        ("killall", ["-0", name]) | ("pkill", ["-0", "-x", name]) if is_plain_name(name) => {
            Some(pgrep(&["pgrep", "-x", name]))
        }
        ("pkill", ["-0", name]) if is_plain_name(name) => Some(pgrep(&["pgrep", name])),
        _ => None,
    }
}

/// Only short, plain names are converted, because pgrep treats the name as a regular expression, and matches
/// only the first 15 characters of a process name.
fn is_plain_name(name: &str) -> bool {
    name.len() <= 15
        && !name.starts_with('-')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
}

/// Whether `text` is a shell substitution that reads HAProxy's pid file, such as `$(cat /run/haproxy.pid)`.
fn is_haproxy_pid(text: &str) -> bool {
    let command =
        text.strip_circumfix("$(", ")").or_else(|| text.strip_circumfix("`", "`")).unwrap_or_default();
    match command.split_whitespace().collect::<Vec<_>>().as_slice() {
        [program, path] => system_program(program) == "cat" && path.ends_with("/haproxy.pid"),
        _ => false,
    }
}

fn curl(arguments: &[&str]) -> Option<RecognizedScriptCheck> {
    let mut url = None;
    let mut fails = false;
    let mut limit_ms = None;
    for (option, value) in options(arguments, "om", &["--output", "--max-time"])? {
        match option.as_str() {
            "-f" | "--fail" => fails = true,
            "-s" | "--silent" | "-S" | "--show-error" | "-k" | "--insecure" => {}
            "-o" | "--output" if value == "/dev/null" => {}
            "-m" | "--max-time" => limit_ms = Some(milliseconds(value).filter(|ms| *ms > 0)?),
            "" if url.is_none() => url = Some(value),
            _ => return None,
        }
    }
    let url = url?;
    if !fails {
        return Some(RecognizedScriptCheck::AnyStatus);
    }
    // Reject URLs with characters that curl or a shell would treat specially.
    if !url.chars().all(|c| c.is_ascii_alphanumeric() || ":/._-~?=%,+".contains(c)) {
        return None;
    }
    let authority = url.strip_prefix("http://")?.split(['/', '?']).next()?;
    let (host, port) = authority.split_once(':').unwrap_or((authority, "80"));
    Some(RecognizedScriptCheck::Http(url.to_owned(), target(host, port, limit_ms)?))
}

fn netcat(arguments: &[&str]) -> Option<ScriptProbeTarget> {
    let mut operands = Vec::new();
    let mut only_connects = false;
    let mut limit_ms = None;
    for (option, value) in options(arguments, "w", &[])? {
        match option.as_str() {
            "-z" => only_connects = true,
            "-v" | "-n" => {}
            "-w" => limit_ms = Some(milliseconds(value).filter(|ms| *ms > 0)?),
            "" => operands.push(value),
            _ => return None,
        }
    }
    match operands.as_slice() {
        [host, port] if only_connects => target(host, port, limit_ms),
        _ => None,
    }
}

/// Parses `arguments` into `(option, value)` pairs, as getopt does. For a positional argument, `option` is empty.
/// `short` and `long` list the options that take a value.
fn options<'a>(arguments: &[&'a str], short: &str, long: &[&str]) -> Option<Vec<(String, &'a str)>> {
    let mut found = Vec::new();
    let mut arguments = arguments.iter().copied();
    while let Some(word) = arguments.next() {
        if word.starts_with("--") {
            found.push((word.to_owned(), if long.contains(&word) { arguments.next()? } else { "" }));
        } else if let Some(letters) = word.strip_prefix('-').filter(|letters| !letters.is_empty()) {
            let (flags, rest) =
                letters.split_at(letters.find(|c| short.contains(c)).unwrap_or(letters.len()));
            found.extend(flags.chars().map(|flag| (format!("-{flag}"), "")));
            if let Some((option, value)) = rest.split_at_checked(1) {
                found.push((format!("-{option}"), if value.is_empty() { arguments.next()? } else { value }));
            }
        } else {
            found.push((String::new(), word));
        }
    }
    Some(found)
}

fn target(host: &str, port: &str, limit_ms: Option<u64>) -> Option<ScriptProbeTarget> {
    let is_host =
        host.parse::<IpAddr>().map_or_else(|_| host.split('.').all(is_dns_label), |ip| !ip.is_unspecified());
    let port = port.parse().ok().filter(|number| *number != 0 && !port.starts_with('+'))?;
    is_host.then(|| ScriptProbeTarget { host: host.to_ascii_lowercase(), port, limit_ms })
}

fn is_dns_label(label: &str) -> bool {
    label.len() < 64
        && label.starts_with(|c: char| c.is_ascii_alphabetic())
        && !label.ends_with('-')
        && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

/// Parses a number of seconds, such as `1` or `0.2`, into milliseconds.
pub(crate) fn milliseconds(seconds: &str) -> Option<u64> {
    if !seconds.chars().all(|c| c.is_ascii_digit() || c == '.') {
        return None;
    }
    let (whole, fraction) = seconds.split_once('.').unwrap_or((seconds, ""));
    if seconds.is_empty() || fraction.contains('.') {
        return None;
    }
    format!("{whole}{fraction:0<3.3}").parse().ok()
}
