//! Scans the scripts that a command runs. It looks for actions that vipd does not replace, and for actions that would
//! interfere with vipd.
//!
//! The scan only matches words, and never executes a script. It recognizes EC2 calls by their CLI and SDK names.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;

use crate::blocks::KeepalivedStatement;
use vipd_config::CHECK_USER;

/// The maximum size of a script. A larger file is assumed to be a binary or data, and is not scanned.
const SCRIPT_MAX_BYTES: u64 = 256 * 1024;

/// The maximum number of files to scan for one command. A limit is needed because scripts may call other scripts.
const FILES_MAX: usize = 32;

/// The characters that separate simple commands in a shell script.
const COMMAND_ENDS: [char; 6] = ['\n', ';', '|', '&', '(', ')'];

const SCRIPT_ENDINGS: [&str; 5] = [".sh", ".bash", ".py", ".rb", ".pl"];

const INTERFACE: &str = "a network interface";

/// EC2 and Route 53 API calls, each with the resource that it moves. The names are in lower case, without `-` and `_`.
const MOVES: [(&[&str], &str); 4] = [
    (&["assignprivateipaddresses", "assignipv6addresses"], "a secondary private address"),
    (&["attachnetworkinterface", "detachnetworkinterface"], INTERFACE),
    (&["replaceroutetableassociation", "associateroutetable"], "a subnet to another route table"),
    (&["changeresourcerecordsets"], "a DNS record"),
];

/// Programs that open raw sockets. They usually get the right from a file capability or a setuid bit, and the unit of a
/// check disables both.
const RAW_SOCKET_PROGRAMS: [&str; 10] = [
    "arping",
    "check_dhcp",
    "check_fping",
    "check_icmp",
    "check_ping",
    "fping",
    "fping6",
    "ping",
    "ping4",
    "ping6",
];

/// The addresses and the command-line clients of the instance metadata service.
const METADATA: [&str; 4] = ["169.254.169.254", "fd00:ec2::254", "ec2metadata", "ec2-metadata"];

pub(crate) enum ScriptSideEffect {
    Moves(&'static str),
    /// The script names a network interface, but makes no call that vipctl knows. It probably has another program move the interface.
    NamesInterface,
    /// Associates or disassociates an Elastic IP.
    ElasticIp,
    /// The script changes routes, and mentions a destination other than a VIP. The value is that destination.
    OtherRoute(String),
    ControlsHaproxy,
    ControlsKeepalived,
    /// The script sends signal 0 to test whether a process exists.
    Signals,
    /// The script does something that requires root. The value describes it.
    NeedsRoot(&'static str),
    /// The script runs this one of the `RAW_SOCKET_PROGRAMS`.
    NeedsRawSocket(&'static str),
    ReadsMetadata,
    /// The script runs a file that could not be scanned. The value is the file's path.
    Unknown(String),
}

impl ScriptSideEffect {
    /// Describes the effect as a verb phrase, such as "moves an Elastic IP".
    pub(crate) fn summary(&self) -> String {
        match self {
            Self::Moves(what) => format!("moves {what}"),
            Self::NamesInterface => "names a network interface".to_owned(),
            Self::ElasticIp => "moves an Elastic IP".to_owned(),
            Self::OtherRoute(destination) => format!("changes routes, and names {destination}"),
            Self::ControlsHaproxy => "starts or stops HAProxy".to_owned(),
            Self::ControlsKeepalived => "starts or stops keepalived".to_owned(),
            Self::Signals => "sends signal 0".to_owned(),
            Self::NeedsRoot(what) => format!("uses {what}"),
            Self::NeedsRawSocket(program) => format!("runs {program}"),
            Self::ReadsMetadata => "needs the instance metadata".to_owned(),
            Self::Unknown(path) => format!("runs {path}"),
        }
    }

    /// If the effect fails in the unit of a check, returns the reason and the next step.
    pub(crate) fn obstacle(&self) -> Option<String> {
        const ALLOW: &str = "Allow it (docs/HAPROXY.md#scripts), or rewrite the check.";
        let summary = self.summary();
        match self {
            Self::Signals => {
                Some(format!("this {summary}, which fails for the user {CHECK_USER}. Use pgrep."))
            }
            Self::NeedsRoot(_) => {
                Some(format!("this {summary}, which fails for the user {CHECK_USER}. Rewrite the check."))
            }
            Self::NeedsRawSocket(_) => Some(format!(
                "this {summary}, which may need CAP_NET_RAW. The check's unit forbids that. {ALLOW}"
            )),
            Self::ReadsMetadata => Some(format!("this {summary}. The check's unit forbids that. {ALLOW}")),
            Self::Moves(_)
            | Self::NamesInterface
            | Self::ElasticIp
            | Self::OtherRoute(_)
            | Self::ControlsHaproxy
            | Self::ControlsKeepalived
            | Self::Unknown(_) => None,
        }
    }

    pub(crate) fn advice(&self) -> String {
        const KEEP_RUNNING: &str = "take that out, and keep HAProxy running on every host: vipd does not hand the VIP \
                                    to a member whose HAProxy is stopped, and a restart makes the owner give it up";
        const KEEP: &str = "vipctl follow can go on running that call, but neither retries it nor keeps two hosts from \
                            making it";
        match self {
            Self::Moves(what) => format!("vipd does not move {what}, only routes and Elastic IPs. {KEEP}"),
            Self::NamesInterface => {
                format!("check whether the script moves it, because {}", Self::Moves(INTERFACE).advice())
            }
            Self::ElasticIp => format!(
                "if clients use this Elastic IP, list it in vip.elastic_ips and take the call out, or the script and vipd \
                 undo each other's changes. Otherwise {KEEP}"
            ),
            Self::OtherRoute(_) => format!(
                "vipd changes only the routes of vip.addresses, and not this one. If it is the VIP, add it there. \
                 Otherwise remove from aws.route_tables each table that the script uses only for this destination, or \
                 vipd routes the VIP there too. {KEEP}"
            ),
            Self::ControlsHaproxy => KEEP_RUNNING.to_owned(),
            Self::ControlsKeepalived => {
                "take that out: it has no effect on vipd. A check has to fail by its exit code".to_owned()
            }
            Self::Signals => {
                "an unprivileged user may not signal the processes of others: use pgrep".to_owned()
            }
            Self::NeedsRoot(_) => {
                "that needs root, so the check would fail on every member: rewrite it for an unprivileged user. A check \
                 needs no lock, because its runs never overlap"
                    .to_owned()
            }
            Self::NeedsRawSocket(_) => {
                "on many systems that needs the capability CAP_NET_RAW, which the unit vipd-check@ forbids, so the check \
                 would fail on every member: add CapabilityBoundingSet=CAP_NET_RAW and AmbientCapabilities=CAP_NET_RAW to \
                 the check's unit"
                    .to_owned()
            }
            Self::ReadsMetadata => {
                "the unit vipd-check@ blocks the metadata's address, because it serves the credentials of vipd's role, so the check \
                 would fail on every member: do without the metadata, or add IPAddressDeny= to the check's unit"
                    .to_owned()
            }
            Self::Unknown(_) => {
                "vipctl cannot read it as a script, so check what it moves: vipd moves the routes of \
                                 its VIPs and the addresses of vip.elastic_ips, but no secondary private address or network \
                                 interface"
                    .to_owned()
            }
        }
    }
}

/// A command, and the scripts that it runs.
pub(crate) struct ScannedScripts {
    /// `(origin, text)` for the command and for each script. The scripts' comment lines are stripped, and continued
    /// lines are joined.
    texts: Vec<(String, String)>,
    /// The programs and scripts that could not be read.
    pub unread: Vec<String>,
}

impl ScannedScripts {
    /// Reads the files mentioned in the command in `line`. Then recursively reads any scripts that they run or source.
    pub(crate) fn read(line: &KeepalivedStatement, words: &[String]) -> Self {
        let command = line.words_from(1).join(" ");
        let program = words.first().filter(|path| path.starts_with('/'));
        let mut waiting: VecDeque<String> =
            program.cloned().into_iter().chain(files_in(&command, true)).collect();
        let mut scripts = Self { texts: vec![(line.at.to_string(), command)], unread: Vec::new() };
        let mut opened = Vec::new();
        while let Some(path) = waiting.pop_front() {
            if opened.contains(&path) {
                continue;
            }
            opened.push(path.clone());
            match text_of(&path) {
                Some(text) if opened.len() <= FILES_MAX => {
                    let files = text.lines().flat_map(|line| files_in(line, is_source(line)));
                    // Skip the script's own name, which may appear in a usage message, for example.
                    waiting.extend(files.filter(|file| !path.ends_with(file)).take(FILES_MAX));
                    scripts.texts.push((path, text));
                }
                _ if is_script(&path) || (Some(&path) == program && !is_tool(&path)) => {
                    scripts.unread.push(path)
                }
                _ => {}
            }
        }
        scripts
    }

    pub(crate) fn text(&self) -> String {
        self.texts.iter().map(|(_, text)| text.as_str()).collect::<Vec<_>>().join("\n")
    }

    pub(crate) fn effects(&self, vips: &[IpAddr]) -> Vec<ScriptSideEffect> {
        let text = self.text();
        let mut effects: Vec<ScriptSideEffect> = Vec::new();
        effects
            .extend(calls(&text, &["associateaddress", "eipalloc"]).then_some(ScriptSideEffect::ElasticIp));
        let moves = MOVES.iter().filter(|(names, _)| calls(&text, names));
        effects.extend(moves.map(|(_, what)| ScriptSideEffect::Moves(what)));
        if self.changes_routes() {
            effects.extend(other_destinations(&text, vips).map(ScriptSideEffect::OtherRoute));
        } else if effects.is_empty() && names_interface(&text) {
            effects.push(ScriptSideEffect::NamesInterface);
        }
        let controls_haproxy = controls(&text, "haproxy") || text.split(COMMAND_ENDS).any(runs_haproxy);
        effects.extend(controls_haproxy.then_some(ScriptSideEffect::ControlsHaproxy));
        effects.extend(controls(&text, "keepalived").then_some(ScriptSideEffect::ControlsKeepalived));
        effects
            .extend(commands(&text).any(|words| sends_signal_0(&words)).then_some(ScriptSideEffect::Signals));
        effects
    }

    pub(crate) fn changes_routes(&self) -> bool {
        calls(&self.text(), &["replaceroute", "createroute"])
    }

    /// Returns true if the scripts assign a private address or attach a network interface. Unlike a route change, this
    /// works only for addresses inside the VPC.
    pub(crate) fn moves_private_address(&self) -> bool {
        calls(&self.text(), &["assignprivateipaddresses", "assignipv6addresses", "attachnetworkinterface"])
    }

    /// Returns the actions in the scripts that the unit of a check does not allow.
    pub(crate) fn privileges(&self) -> Vec<ScriptSideEffect> {
        // Only this scan skips trailing comments, because its findings keep the imported file from loading. The other
        // scans must not miss a route table or a call behind a `#` that merely looks like a comment.
        let text = self.text().lines().map(without_trailing_comment).collect::<Vec<_>>().join("\n");
        let uses: BTreeSet<&str> = text.lines().flat_map(privileges_in).collect();
        let raw_sockets = RAW_SOCKET_PROGRAMS.into_iter().filter(|program| runs(&text, program));
        let mut effects: Vec<ScriptSideEffect> = uses.into_iter().map(ScriptSideEffect::NeedsRoot).collect();
        effects.extend(raw_sockets.map(ScriptSideEffect::NeedsRawSocket));
        effects.extend(reads_metadata(&text).then_some(ScriptSideEffect::ReadsMetadata));
        effects
    }

    /// Returns each route table id in the scripts, and where it was found. An id is `rtb-` followed by at least eight
    /// hexadecimal digits.
    pub(crate) fn route_tables(&self) -> impl Iterator<Item = (String, &str)> {
        self.texts.iter().flat_map(|(origin, text)| {
            let ids = text.split("rtb-").skip(1).map(|rest| {
                rest.chars().take_while(char::is_ascii_hexdigit).collect::<String>().to_ascii_lowercase()
            });
            ids.filter(|digits| digits.len() >= 8).map(|digits| (format!("rtb-{digits}"), origin.as_str()))
        })
    }
}

/// Returns true if `text` contains one of `names`, ignoring case, `-` and `_`. `names` must already be in lower case,
/// without `-` and `_`.
fn calls(text: &str, names: &[&str]) -> bool {
    let letters = text.to_ascii_lowercase().replace(['-', '_'], "");
    names.iter().any(|name| letters.contains(name))
}

/// Returns true if `text` has the id of a network interface, or a name for one, such as `$ENI_ID` or `--network-interface`.
fn names_interface(text: &str) -> bool {
    calls(text, &["networkinterface"]) || words_of(text, "").any(|word| word.eq_ignore_ascii_case("eni"))
}

/// Returns the networks and prefix lists in the text, apart from the VIPs.
fn other_destinations(text: &str, vips: &[IpAddr]) -> impl Iterator<Item = String> {
    // Extract VALUE from a shell default of the form `${NAME:-VALUE}`.
    let words = words_of(text, ".:/-").map(|word| word.rsplit(":-").next().unwrap_or(word));
    words.filter(move |word| is_other_destination(word, vips)).map(str::to_owned)
}

fn is_other_destination(word: &str, vips: &[IpAddr]) -> bool {
    match word.split_once('/') {
        Some((ip, prefix)) => prefix.parse::<u8>().is_ok() && ip.parse().is_ok_and(|ip| !vips.contains(&ip)),
        None => word.strip_prefix("pl-").is_some_and(|id| id.len() >= 8),
    }
}

/// Returns true if a command in the text starts or stops the unit.
fn controls(text: &str, unit: &str) -> bool {
    let is_unit = |word: &str| word.trim_suffix(".service") == unit;
    let is_in_variable =
        text.split('=').skip(1).any(|value| words_of(value, "._-/").next().is_some_and(is_unit));
    text.split(['\n', ';', '|', '&']).any(|command| {
        let words = base_names(command);
        let has = |names: &[&str]| words.iter().any(|word| names.contains(word));
        let has_variable = words.iter().any(|word| word.starts_with('$'));
        let is_managed = has(&["systemctl", "service"]) || command.contains("/init.d/");
        let names_it =
            words.iter().any(|word| is_unit(word)) || (is_in_variable && is_managed && has_variable);
        let acts =
            has(&["start", "stop", "restart", "kill", "killall", "pkill"]) || (is_managed && has_variable);
        names_it && acts && !has(&["echo", "logger", "-0", "status", "is-active", "reload"])
    })
}

/// Returns true if the command starts the `haproxy` binary. A configuration check with `-c` does not count.
fn runs_haproxy(command: &str) -> bool {
    let call = from_program(command);
    call.first() == Some(&"haproxy") && call.contains(&"-f") && !call.contains(&"-c")
}

/// Returns true if the text runs `program` with an argument, or names its file, as in `PING=/bin/ping`. The mere word does
/// not count, because of `redis-cli ping` and `curl http://localhost/ping`.
fn runs(text: &str, program: &str) -> bool {
    let files = ["/bin", "/sbin"].map(|dir| format!("{dir}/{program}"));
    let is_call = |words: &[&str]| matches!(words, [first, _, ..] if *first == program);
    let mut commands = text.split(COMMAND_ENDS).flat_map(|command| command.split('`'));
    commands.any(|command| is_call(&from_program(command)))
        || words_of(text, "._-/").any(|word| files.iter().any(|file| word.ends_with(file)))
}

/// Returns the command's words from its program on. It skips assignments, the shell's keywords, and wrappers such as
/// `timeout 5`.
fn from_program(command: &str) -> Vec<&str> {
    const KEYWORDS: [&str; 7] = ["if", "elif", "then", "else", "while", "until", "do"];
    const WRAPPERS: [&str; 9] = ["exec", "command", "sudo", "nohup", "nice", "env", "timeout", "sh", "bash"];
    let mut follows_timeout = false;
    let words = command.split_whitespace().filter(|word| !word.contains('=')).flat_map(base_names);
    let from_program = words.skip_while(|word: &&str| {
        // The limit may be a variable. Any other variable is the program itself, as in `$REDIS_CLI ping`.
        let is_limit = std::mem::replace(&mut follows_timeout, *word == "timeout");
        is_limit
            || KEYWORDS.contains(word)
            || WRAPPERS.contains(word)
            || word.starts_with(|c: char| c == '-' || c.is_ascii_digit())
    });
    from_program.collect()
}

/// The AWS CLI gets its credentials from the instance metadata.
fn reads_metadata(text: &str) -> bool {
    let mut lines = text.lines().filter(|line| !line.to_ascii_lowercase().contains("no_proxy="));
    runs(text, "aws") || lines.any(|line| METADATA.iter().any(|word| line.contains(word)))
}

/// Describes the operations in `line` that require root. Without root, they fail or print nothing.
fn privileges_in(line: &str) -> Vec<&'static str> {
    let mut found = Vec::new();
    for words in commands(line) {
        let has = |names: &[&str]| words.iter().any(|word| names.contains(word));
        if has(&["echo", "logger"]) {
            continue;
        }
        found.extend(
            (has(&["netstat", "ss"]) && words.iter().any(|word| is_process_option(word)))
                .then_some("the processes of sockets (-p)"),
        );
        found.extend(has(&["lsof", "fuser"]).then_some("the open files of other users"));
        found.extend(has(&["sudo", "su", "runuser"]).then_some("another user's rights"));
        found
            .extend(has(&["iptables", "ip6tables", "nft", "ipvsadm"]).then_some("the kernel's packet rules"));
        found.extend((has(&["flock"]) && !line.contains("/tmp/")).then_some("a lock file outside /tmp"));
    }
    found.extend(line.split('>').skip(1).any(is_system_path).then_some("a system directory for its output"));
    found
}

fn is_system_path(target: &str) -> bool {
    let path = target.trim_start_matches([' ', '"', '\'']);
    ["/run/", "/var/", "/etc/"].iter().any(|dir| path.starts_with(dir)) && !path.starts_with("/var/tmp/")
}

fn is_process_option(word: &str) -> bool {
    word.starts_with('-') && (!word.starts_with("--") && word.contains('p') || word.starts_with("--pro"))
}

fn sends_signal_0(words: &[&str]) -> bool {
    words.iter().any(|word| ["kill", "killall", "pkill"].contains(word))
        && words.windows(2).any(|pair| matches!(pair, [_, "-0" | "-s0"] | ["-s" | "-n" | "--signal", "0"]))
}

/// Returns the words of each simple command in the text.
fn commands(text: &str) -> impl Iterator<Item = Vec<&str>> {
    text.split(COMMAND_ENDS).map(base_names)
}

/// Splits `command` into words, and reduces each path to its base name.
fn base_names(command: &str) -> Vec<&str> {
    words_of(command, "._-$/").filter_map(|path| path.rsplit('/').next()).collect()
}

/// Returns the IP addresses in `text`, including addresses in a URL or in `ADDRESS:PORT`.
pub(crate) fn addresses_in(text: &str) -> BTreeSet<IpAddr> {
    let words = words_of(text, ".:").flat_map(|word| word.split(':').chain([word]));
    words.filter_map(|word| word.parse().ok()).collect()
}

/// Splits `text` into words. A word consists of ASCII letters, digits and the characters in `signs`.
pub(crate) fn words_of<'a>(text: &'a str, signs: &'static str) -> impl Iterator<Item = &'a str> {
    text.split(move |c: char| !c.is_ascii_alphanumeric() && !signs.contains(c))
        .filter(|word| !word.is_empty())
}

/// Returns the script names in `text`. If `has_any_file` is set, also returns every absolute path.
fn files_in(text: &str, has_any_file: bool) -> impl Iterator<Item = String> {
    let is_file = move |word: &&str| is_script(word) || (has_any_file && word.starts_with('/'));
    words_of(text, "/._-+@:${}").filter(is_file).map(str::to_owned)
}

fn is_source(line: &str) -> bool {
    matches!(line.split_whitespace().next(), Some("source" | "."))
}

fn is_script(path: &str) -> bool {
    SCRIPT_ENDINGS.iter().any(|ending| path.ends_with(ending))
}

/// Returns true if `path` is the AWS CLI or a system utility. These programs need no scan, because their arguments show
/// what they do.
fn is_tool(path: &str) -> bool {
    path.ends_with("/aws")
        || ["/bin/", "/sbin/", "/usr/bin/", "/usr/sbin/"].iter().any(|dir| path.starts_with(dir))
}

fn text_of(path: &str) -> Option<String> {
    // Skip relative paths, because keepalived may resolve them from a different working directory.
    if !path.starts_with('/') {
        return None;
    }
    let found = std::fs::metadata(path).ok()?;
    // Skip empty files too. Files in /proc report a size of zero, and reading some of them would never finish.
    if !found.is_file() || !(1..=SCRIPT_MAX_BYTES).contains(&found.len()) {
        return None;
    }
    let text = vipd_config::file::read_to_string(path).ok()?;
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    (!text.contains('\0')).then(|| lines.collect::<Vec<_>>().join("\n").replace("\\\n", " "))
}

/// Strips a comment that starts at an unquoted `#` between blanks. Without the blanks it might be code, such as Ruby's
/// `#{name}`.
fn without_trailing_comment(line: &str) -> &str {
    let mut quote = None;
    let mut characters = line.char_indices();
    while let Some((at, c)) = characters.next() {
        match (quote, c) {
            (None, ' ' | '\t') if line[at + 1..].starts_with("# ") => return &line[..at],
            (None | Some('"'), '\\') => _ = characters.next(),
            (None, '"' | '\'') => quote = Some(c),
            (Some(open), _) if open == c => quote = None,
            _ => {}
        }
    }
    line
}
