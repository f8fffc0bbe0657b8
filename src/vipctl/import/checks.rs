//! Converts the scripts, processes and files that a cluster tracks into health checks.
//!
//! A command is converted to a built-in check only if [`probe`] recognizes it as equivalent. Everything else becomes an
//! external check, with a script that the user installs.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use vipctl_common::keepalived::split_command;
use vipctl_common::shell::in_shell;
use vipd_config::{CHECK_USER, MAX_CHECKS};

use crate::account::ImportCoverageTracker;
use crate::blocks::KeepalivedStatement;
use crate::context::ImportContext;
use crate::effects::{ScannedScripts, ScriptSideEffect, addresses_in};
use crate::instances::entries;
use crate::probe::{self, RecognizedScriptCheck, ScriptProbeTarget};
use crate::{command, trackers};

/// The valid ranges for durations and counts in `[health.checks.NAME]`, and the maximum duration in `[health]`.
const TIME_MS: RangeInclusive<u64> = 10..=86_400_000;
const COUNT: RangeInclusive<u64> = 1..=100;
const BUILT_IN_MAX_MS: u64 = 60_000;

/// The maximum length of a check's base name. This leaves room for a suffix such as `-2` within vipd's limit of 63
/// characters.
const NAME_MAX: usize = 60;

/// keepalived's default interval. It is also the default timeout.
const INTERVAL_MS: u64 = 1000;

/// The timings for checks that replace keepalived's process and file trackers. Those trackers never time out, so the
/// timeout here is generous enough for a busy host.
const TRACKER: ImportedCheckTimings =
    ImportedCheckTimings { interval_ms: INTERVAL_MS, timeout_ms: 5000, fall: 1, rise: 1 };

const SOCKET: &str = "health.haproxy_socket takes its place. It also notices an HAProxy that serves nothing, unless you \
                      set health.haproxy_serving = false. If [health] has the timings of an HTTP or TCP check, the \
                      socket shares them, and notices a frozen HAProxy only after fall times interval_ms: delete \
                      them to get vipd's fast defaults";
const UNPRINTABLE: &str = "it has characters that vipctl cannot print: remove them, and import again";

/// The settings for a cluster's `[health]` table, except `haproxy_socket`.
#[derive(Default)]
pub(crate) struct ImportedHealthChecks {
    pub http: Option<String>,
    pub tcp: Vec<String>,
    /// The timings shared by the `http` and `tcp` checks.
    pub timings: Option<ImportedCheckTimings>,
    pub external: Vec<ImportedExternalCheck>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct ImportedCheckTimings {
    pub interval_ms: u64,
    pub timeout_ms: u64,
    pub fall: u64,
    pub rise: u64,
}

/// An external check, written as a `[health.checks.NAME]` table.
pub(crate) struct ImportedExternalCheck {
    pub name: String,
    /// The command for `/bin/sh`, as a single line of printable characters.
    pub command: String,
    pub timings: ImportedCheckTimings,
    /// Set if the command needs privileges that its unit does not have. The value explains the problem, and what to do.
    pub obstacle: Option<String>,
}

#[derive(Clone, Copy)]
enum KeepalivedCheckKind {
    Script,
    Process,
    File,
}

/// For each kind of tracker: the keyword that references it, and the keywords that define it.
const KINDS: [(KeepalivedCheckKind, &str, &[&str]); 3] = [
    (KeepalivedCheckKind::Script, "track_script", &["vrrp_script"]),
    (KeepalivedCheckKind::Process, "track_process", &["vrrp_track_process"]),
    (KeepalivedCheckKind::File, "track_file", &["track_file", "vrrp_track_file"]),
];

/// A script, process or file that the cluster tracks, with its `weight` and `reverse` settings.
#[derive(Clone, Copy)]
struct KeepalivedTrackedCheck<'a> {
    block: &'a KeepalivedStatement,
    weight: i64,
    is_reversed: bool,
}

/// The reason why a tracked script, process or file is not converted to a check.
type UnconvertedReason = String;

struct HealthCheckConverter<'a> {
    context: &'a ImportContext<'a>,
    prefix: &'a str,
    account: &'a mut ImportCoverageTracker,
    health: ImportedHealthChecks,
}

/// Converts everything that the cluster tracks. The names of its external checks begin with `prefix`.
pub(crate) fn health(
    context: &ImportContext<'_>,
    prefix: &str,
    account: &mut ImportCoverageTracker,
) -> ImportedHealthChecks {
    let mut converter =
        HealthCheckConverter { context, prefix, account, health: ImportedHealthChecks::default() };
    // Cache the conversions, because several instances of a sync group often track the same block.
    let mut converted = BTreeMap::new();
    for (kind, list, keywords) in KINDS {
        for block in context.blocks {
            for entry in entries(block, &[list], converter.account) {
                let Some(tracked) = converter.tracked(kind, keywords, entry) else { continue };
                // For a tracked file, include the weight's sign in the cache key, because the generated command depends
                // on it.
                let sign = matches!(kind, KeepalivedCheckKind::File).then_some(tracked.weight.signum());
                let key = (tracked.block.id, tracked.is_reversed, sign);
                if let Err(why) = converted.entry(key).or_insert_with(|| converter.convert(kind, tracked)) {
                    converter.account.leave_out(entry, why);
                }
            }
        }
    }
    converter.health
}

impl<'a> HealthCheckConverter<'a> {
    /// Reads an entry such as `chk_nginx weight 2 reverse`, and finds the block that it names.
    fn tracked(
        &mut self,
        kind: KeepalivedCheckKind,
        keywords: &[&str],
        entry: &KeepalivedStatement,
    ) -> Option<KeepalivedTrackedCheck<'a>> {
        let mut blocks = self
            .context
            .file
            .iter()
            .filter(|block| keywords.contains(&block.keyword()) && block.word(1) == entry.keyword());
        let Some(block) = blocks.next() else {
            self.account.leave_out(entry, &format!("there is no such {}", keywords.join(" or ")));
            return None;
        };
        blocks.for_each(|again| self.account.leave_out(again, "an earlier block has the same name"));
        self.account.take(entry, 1);

        let mut tracked = KeepalivedTrackedCheck {
            block,
            weight: i64::from(matches!(kind, KeepalivedCheckKind::File)),
            is_reversed: false,
        };
        let of_entry = (entry.word(1) == "weight").then(|| entry.word(2).parse().ok()).flatten();
        let invalid = "a weight is a whole number";
        if let Some((weight, line)) =
            self.account.setting(block, "weight", invalid, |s| s.word(1).parse().ok())
        {
            self.weigh(&mut tracked, weight, line, 2);
        }
        if let Some(weight) = of_entry {
            self.weigh(&mut tracked, weight, entry, 3);
        }
        Some(tracked)
    }

    /// Sets the weight of `tracked`. Also reads an optional `reverse` or `noreverse` at word index `next` of
    /// `statement`.
    fn weigh(
        &mut self,
        tracked: &mut KeepalivedTrackedCheck<'_>,
        weight: i64,
        statement: &KeepalivedStatement,
        next: usize,
    ) {
        tracked.weight = weight;
        let has_direction = ["reverse", "noreverse"].contains(&statement.word(next));
        if has_direction {
            tracked.is_reversed = statement.word(next) == "reverse";
        }
        self.account.take(statement, next + usize::from(has_direction));
        if weight != 0 {
            let why = "vipd has no weights: where keepalived lowered a host's priority, the member is unhealthy. If the \
                       check only marks the preferred host, no other host could take the VIP: remove the check from \
                       vipd.toml, and use priority";
            self.account.remark(statement, statement.shown(), why);
        }
    }

    fn convert(
        &mut self,
        kind: KeepalivedCheckKind,
        tracked: KeepalivedTrackedCheck<'_>,
    ) -> Result<(), UnconvertedReason> {
        let result = match kind {
            KeepalivedCheckKind::Script => self.script(tracked),
            KeepalivedCheckKind::Process => self.process(tracked),
            KeepalivedCheckKind::File => self.file(tracked),
        };
        match &result {
            Ok(()) => self.account.take(tracked.block, 2),
            Err(why) => self.account.leave_out(tracked.block, why),
        }
        result
    }

    fn script(&mut self, tracked: KeepalivedTrackedCheck<'_>) -> Result<(), UnconvertedReason> {
        let line = self.required(tracked.block, "script")?;
        let text = line.word(1);
        let words =
            split_command(text).map_err(|error| format!("vipctl cannot read its command: {error}"))?;
        let probe = match probe::recognize(&words) {
            RecognizedScriptCheck::Haproxy if tracked.is_reversed => {
                RecognizedScriptCheck::Signal(["pgrep", "-x", "haproxy"].map(String::from).into())
            }
            RecognizedScriptCheck::Haproxy => return Err(SOCKET.to_owned()),
            probe => probe,
        };
        self.account.take(line, line.words.len());
        if line.words.len() > 2 {
            let why = "keepalived ignores words behind the command, and so does the check. To pass them as arguments, \
                       put quotes around the whole command";
            self.account.remark(line, line.words_from(2).join(" "), why);
        }
        let timings = self.timings(tracked.block);
        let is_built_in = !tracked.is_reversed && self.built_in(&probe, timings)?;
        let scripts = ScannedScripts::read(line, &words);
        self.remark_on_addresses(line, &scripts.text());
        if is_built_in {
            return Ok(());
        }
        let (command, note) = for_shell(&probe, text, &words);
        let command = if tracked.is_reversed { format!("! {command}") } else { format!("exec {command}") };
        let user = tracked.block.all(&["user"]).pop().map_or(self.context.script_user(), |user| user.word(1));
        let effects = match probe {
            RecognizedScriptCheck::Signal(_) => Vec::new(),
            _ => scripts.effects(self.context.vips).into_iter().chain(scripts.privileges()).collect(),
        };
        let obstacle = effects.iter().find_map(ScriptSideEffect::obstacle);
        self.external(tracked, line, command, timings, obstacle, &format!(", no longer as {user}{note}"))?;
        if searches_command_lines(text) {
            let why = "it searches command lines, and that of vipctl check contains the check's name: make sure that the \
                       check fails while the process is stopped";
            self.account.remark(line, line.shown(), why);
        }
        for effect in effects {
            self.account.remark(line, format!("script {}", effect.summary()), &effect.advice());
        }
        Ok(())
    }

    /// Warns about each VIP or host address in a check's `text`. With these addresses, a member may end up checking
    /// another host instead of its own.
    fn remark_on_addresses(&mut self, line: &KeepalivedStatement, text: &str) {
        for ip in addresses_in(text) {
            let why = if self.context.vips.contains(&ip) {
                "this is a VIP: a check that connects to it tests the owner, on every member. Use 127.0.0.1"
            } else if self.context.hosts.contains(&ip) {
                "this is one host's address: a copy of the check on another host still tests that host. Use \
                 127.0.0.1, or each host's own address"
            } else {
                continue;
            };
            self.account.remark(line, format!("{} names {ip}", line.keyword()), why);
        }
    }

    /// Converts a probe into `health.http` or `health.tcp` if its timings can be preserved. Returns whether it was
    /// converted.
    fn built_in(
        &mut self,
        probe: &RecognizedScriptCheck,
        timings: ImportedCheckTimings,
    ) -> Result<bool, UnconvertedReason> {
        let (RecognizedScriptCheck::Http(_, target) | RecognizedScriptCheck::Tcp(target)) = probe else {
            return Ok(false);
        };
        let ScriptProbeTarget { host, port, limit_ms } = target;
        let ip = host.parse::<IpAddr>().ok();
        if ip.is_some_and(|ip| self.context.vips.contains(&ip)) {
            let why = "it connects to the VIP, so every member would check the owner: use 127.0.0.1, and import again";
            return Err(why.to_owned());
        }
        let timings = ImportedCheckTimings {
            timeout_ms: timings.timeout_ms.min(limit_ms.unwrap_or(u64::MAX)),
            ..timings
        };
        let health = &mut self.health;
        if timings.interval_ms.max(timings.timeout_ms) > BUILT_IN_MAX_MS
            || health.timings.is_some_and(|shared| shared != timings)
        {
            return Ok(false);
        }
        let address = match ip {
            Some(ip) => SocketAddr::new(ip, *port).to_string(),
            None => format!("{host}:{port}"),
        };
        match probe {
            RecognizedScriptCheck::Http(url, _) if health.http.is_none() => health.http = Some(url.clone()),
            RecognizedScriptCheck::Tcp(_) if health.tcp.contains(&address) => {}
            RecognizedScriptCheck::Tcp(_) if health.tcp.len() < MAX_CHECKS => health.tcp.push(address),
            _ => return Ok(false),
        }
        health.timings = Some(timings);
        Ok(true)
    }

    fn process(&mut self, tracked: KeepalivedTrackedCheck<'_>) -> Result<(), UnconvertedReason> {
        let block = tracked.block;
        let line = self.required(block, "process")?;
        let conditions = block.all(&["quorum", "quorum_max", "param_match", "full_command"]);
        if line.words_from(1) == ["haproxy"] && conditions.is_empty() && !tracked.is_reversed {
            return Err(SOCKET.to_owned());
        }
        let command = trackers::process(block, line, tracked.is_reversed, self.account);
        self.remark_on_addresses(line, &line.words_from(1).join(" "));
        self.external(tracked, line, command, TRACKER, None, ", and looks for the process once a second")
    }

    fn file(&mut self, tracked: KeepalivedTrackedCheck<'_>) -> Result<(), UnconvertedReason> {
        let line = self.required(tracked.block, "file")?;
        let (command, passes) = trackers::file(line.word(1), tracked.weight, tracked.is_reversed);
        let note = format!(
            ", and passes while the number in the file {passes}. For maintenance, vipctl drain needs no file"
        );
        self.external(tracked, line, command, TRACKER, None, &note)
    }

    /// Adds an external check, and reports that the user has to install it. `note` is appended to the report's sentence
    /// "The check runs as the unprivileged user ...".
    fn external(
        &mut self,
        tracked: KeepalivedTrackedCheck<'_>,
        line: &KeepalivedStatement,
        command: String,
        timings: ImportedCheckTimings,
        obstacle: Option<String>,
        note: &str,
    ) -> Result<(), UnconvertedReason> {
        if !command::is_printable(&command) {
            return Err(UNPRINTABLE.to_owned());
        }
        if self.health.external.len() >= MAX_CHECKS {
            return Err(format!(
                "a member has at most {MAX_CHECKS} external checks: combine several in one script"
            ));
        }
        let name = self.unique(tracked.block.word(1));
        let why = format!(
            "vipd runs no commands: install /etc/vipd/checks/{name} and enable vipd-check@{name}. The check runs as \
             the unprivileged user {CHECK_USER}{note}"
        );
        self.account.leave_out(line, &why);
        self.health.external.push(ImportedExternalCheck { name, command, timings, obstacle });
        Ok(())
    }

    fn required<'s>(
        &mut self,
        block: &'s KeepalivedStatement,
        keyword: &str,
    ) -> Result<&'s KeepalivedStatement, UnconvertedReason> {
        let has_value = |statement: &KeepalivedStatement| (!statement.word(1).is_empty()).then_some(());
        let found = self.account.setting(block, keyword, "it has no value", has_value);
        found.map(|((), statement)| statement).ok_or_else(|| format!("it names no {keyword}"))
    }

    /// Converts a script's timings. As in keepalived, `timeout` defaults to the interval.
    fn timings(&mut self, block: &KeepalivedStatement) -> ImportedCheckTimings {
        let count: fn(&str) -> _ = |text| text.parse().ok();
        let mut number = |keyword, parse: fn(&str) -> Option<u64>, range: RangeInclusive<u64>, unit| {
            let invalid = "this is not a number, so keepalived's default applies";
            let (given, line) = self.account.setting(block, keyword, invalid, |line| parse(line.word(1)))?;
            let nearest = given.clamp(*range.start(), *range.end());
            if nearest == given {
                self.account.take(line, 2);
            } else {
                self.account
                    .leave_out(line, &format!("the nearest value that vipd accepts is {nearest}{unit}"));
            }
            Some(nearest)
        };
        let interval_ms = number("interval", time_ms, TIME_MS, " ms").unwrap_or(INTERVAL_MS);
        ImportedCheckTimings {
            interval_ms,
            timeout_ms: number("timeout", time_ms, TIME_MS, " ms").unwrap_or(interval_ms),
            fall: number("fall", count, COUNT, "").unwrap_or(1),
            rise: number("rise", count, COUNT, "").unwrap_or(1),
        }
    }

    /// Derives a unique check name from `title`. The name is valid in a TOML key, a path and a systemd unit name.
    fn unique(&self, title: &str) -> String {
        let plain = title.chars().map(|c| if c.is_ascii_alphanumeric() || c == '-' { c } else { '_' });
        let name: String = self.prefix.chars().chain(plain).take(NAME_MAX).collect();
        let name = match name.trim_start_matches('-') {
            "" => "check",
            name => name,
        };
        let is_free = |name: &String| self.health.external.iter().all(|check| check.name != *name);
        let numbered = (2..).map(|n| format!("{name}-{n}"));
        std::iter::once(name.to_owned()).chain(numbered).find(is_free).unwrap_or_default()
    }
}

fn time_ms(text: &str) -> Option<u64> {
    probe::milliseconds(text).map(|ms| if ms == 0 { INTERVAL_MS } else { ms })
}

/// Whether `command` runs `pgrep -f`, or pipes the output of `ps`.
fn searches_command_lines(command: &str) -> bool {
    let words: Vec<&str> = command.split([' ', '/', '\'', '"', '|']).collect();
    let is_full = |word: &&str| word.starts_with('-') && word.contains('f');
    (words.contains(&"pgrep") && words.iter().any(is_full))
        || (words.contains(&"ps") && command.contains('|'))
}

/// Returns the command quoted for a shell, and a note for the report if the conversion needs an explanation.
fn for_shell(probe: &RecognizedScriptCheck, text: &str, words: &[String]) -> (String, &'static str) {
    match probe {
        RecognizedScriptCheck::Signal(pgrep) => {
            (in_shell(pgrep), ". It uses pgrep, because signal 0 needs privileges")
        }
        _ if command::needs_shell(text) => (
            in_shell(&["/bin/bash", "-c", text]),
            ". It passes the command to a shell, as keepalived 1 did and keepalived 2 does not",
        ),
        RecognizedScriptCheck::AnyStatus => {
            (in_shell(words), ". curl without -f passes on any status, and health.http does not")
        }
        _ if command::has_shell_characters(text) => (
            in_shell(words),
            ". As in keepalived 2, no shell reads the command: if you rely on one, remove the quotes",
        ),
        _ => (in_shell(words), ""),
    }
}
