//! Validates individual values. Each error gives the value's location, the cause and a suggested fix.

use std::net::{IpAddr, SocketAddr};
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use toml::Spanned;

use crate::raw::{TomlInteger, TomlString};
use crate::reason::ConfigMistakeReason;
use crate::report::{ConfigMistake, ConfigText, ErrorSpan};
use vipd_model::ParseError;
use vipd_runtime::HostPort;

/// `sun_path` holds 108 bytes, including the terminating NUL (unix(7)).
const MAX_SOCKET_PATH_BYTES: usize = 107;

/// Validates values and collects the errors.
pub(super) struct ConfigChecker {
    text: ConfigText,
    mistakes: Vec<ConfigMistake>,
}

impl ConfigChecker {
    pub(super) fn new(text: ConfigText) -> Self {
        Self { text, mistakes: Vec::new() }
    }

    pub(super) fn into_mistakes(self) -> Vec<ConfigMistake> {
        self.mistakes
    }

    /// Records a mistake. `places` are the spans to highlight, starting with the invalid value.
    pub(super) fn refuse(&mut self, reason: ConfigMistakeReason, places: Vec<ErrorSpan>) {
        self.mistakes.push(ConfigMistake::new(&self.text, reason, places));
    }

    /// Returns `value`, or records a mistake if it is missing. The mistake points at `within`, the span of the
    /// enclosing table.
    pub(super) fn required<'a, T>(
        &mut self,
        value: &'a Option<Spanned<T>>,
        key: &'static str,
        example: &'static str,
        within: Option<Range<usize>>,
    ) -> Option<&'a Spanned<T>> {
        if value.is_none() {
            let places = within.map(|span| (span, "missing in this table")).into_iter().collect();
            self.refuse(ConfigMistakeReason::Missing { key, example }, places);
        }
        value.as_ref()
    }

    pub(super) fn parsed<T: FromStr<Err = ParseError>>(
        &mut self,
        key: &'static str,
        value: &Spanned<String>,
    ) -> Option<T> {
        match value.get_ref().parse() {
            Ok(parsed) => Some(parsed),
            Err(source) => {
                self.refuse(ConfigMistakeReason::Parse { key, source }, vec![(value.span(), "this value")]);
                None
            }
        }
    }

    /// Returns `value` if it is within `range`, and `default` otherwise. An out-of-range value is recorded as a
    /// mistake.
    pub(super) fn number(
        &mut self,
        key: &'static str,
        value: &TomlInteger,
        default: u64,
        range: RangeInclusive<u64>,
    ) -> u64 {
        let Some(value) = value else { return default };
        let number = *value.get_ref();
        if let Ok(number) = u64::try_from(number)
            && range.contains(&number)
        {
            return number;
        }
        let reason =
            ConfigMistakeReason::Range { key, value: number, min: *range.start(), max: *range.end() };
        self.refuse(reason, vec![(value.span(), "out of range")]);
        default
    }

    pub(super) fn choice<T: Copy>(
        &mut self,
        key: &'static str,
        value: &TomlString,
        names: &'static str,
        choices: &[(&'static str, T)],
    ) -> Option<T> {
        let value = value.as_ref()?;
        let chosen = choices.iter().find(|(name, _)| name == value.get_ref());
        if chosen.is_none() {
            let reason = ConfigMistakeReason::Choice { key, value: value.get_ref().clone(), choices: names };
            self.refuse(reason, vec![(value.span(), "no such choice")]);
        }
        chosen.map(|(_, choice)| *choice)
    }

    pub(super) fn listen(&mut self, key: &'static str, value: &Spanned<String>) -> Option<SocketAddr> {
        let address = value.get_ref().parse().ok();
        if address.is_none() {
            let reason = ConfigMistakeReason::NotListen { key, value: value.get_ref().clone() };
            self.refuse(reason, vec![(value.span(), "not IP:PORT")]);
        }
        address
    }

    /// Validates a `HOST:PORT` to connect to. If the host is an IP address, it is converted to its canonical form.
    pub(super) fn host_port(&mut self, key: &'static str, value: &Spanned<String>) -> Option<String> {
        let reachable = reachable_address(value.get_ref());
        if reachable.is_none() {
            let reason = ConfigMistakeReason::NotHostPort { key, value: value.get_ref().clone() };
            self.refuse(reason, vec![(value.span(), "not HOST:PORT")]);
        }
        reachable
    }

    /// Like [`host_port`](Self::host_port), but the error message is worded for a service on this host.
    pub(super) fn local_host_port(&mut self, key: &'static str, value: &Spanned<String>) -> Option<String> {
        let reachable = reachable_address(value.get_ref());
        if reachable.is_none() {
            let reason = ConfigMistakeReason::NotLocalHostPort { key, value: value.get_ref().clone() };
            self.refuse(reason, vec![(value.span(), "not HOST:PORT")]);
        }
        reachable
    }

    pub(super) fn path(&mut self, key: &'static str, value: &TomlString) -> Option<PathBuf> {
        let value = value.as_ref()?;
        let text = value.get_ref();
        if text.is_empty() {
            self.refuse(ConfigMistakeReason::Empty { key }, vec![(value.span(), "empty")]);
            return None;
        }
        if text.contains('\0') {
            self.refuse(ConfigMistakeReason::ZeroByte { key }, vec![(value.span(), "not a path")]);
            return None;
        }
        Some(text.into())
    }

    /// Validates a Unix group name by the rules of groupadd(8). Whether the group exists on this host is checked only
    /// when vipd starts.
    pub(super) fn group(&mut self, key: &'static str, value: &Spanned<String>) -> Option<String> {
        let text = value.get_ref();
        let first = |c: char| c.is_ascii_alphabetic() || c == '_';
        let further = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
        if (1..=32).contains(&text.len()) && text.starts_with(first) && text.chars().all(further) {
            return Some(text.clone());
        }
        self.refuse(
            ConfigMistakeReason::Group { key, value: text.clone() },
            vec![(value.span(), "not the name of a group")],
        );
        None
    }

    pub(super) fn socket_path(&mut self, key: &'static str, value: &Spanned<String>) -> Option<PathBuf> {
        let bytes = value.get_ref().len();
        if bytes > MAX_SOCKET_PATH_BYTES {
            let reason = ConfigMistakeReason::SocketPath { key, bytes, max: MAX_SOCKET_PATH_BYTES };
            self.refuse(reason, vec![(value.span(), "too long")]);
            return None;
        }
        self.path(key, &Some(value.clone()))
    }

    /// Parses the path of HAProxy's runtime socket. The prefix `unix@` is optional, as in the `stats socket` line of
    /// haproxy.cfg.
    pub(super) fn haproxy_socket(&mut self, value: &Spanned<String>) -> Option<PathBuf> {
        let text = value.get_ref();
        let path = without_scheme(text);
        if let Some((why, next)) = no_haproxy_socket(path) {
            let reason = ConfigMistakeReason::HaproxySocket { value: text.clone(), why, next };
            self.refuse(reason, vec![(value.span(), "not a path")]);
            return None;
        }
        self.socket_path("health.haproxy_socket", &Spanned::new(value.span(), path.to_owned()))
    }

    /// Validates a URL, which must start with one of `schemes`. The schemes include the separator, as in `http://`.
    pub(super) fn url(
        &mut self,
        value: &Spanned<String>,
        schemes: &[&str],
        refusal: impl FnOnce(String) -> ConfigMistakeReason,
    ) -> Option<String> {
        let text = value.get_ref();
        if schemes.iter().any(|scheme| text.starts_with(scheme)) && is_usable_url(text) {
            return Some(text.clone());
        }
        self.refuse(refusal(text.clone()), vec![(value.span(), "this URL")]);
        None
    }
}

/// The path of the socket for `vipctl check`, derived from the admin socket's path. `None` if it would be too long.
pub fn check_socket_beside(admin: &Path) -> Option<PathBuf> {
    Some(admin.with_added_extension("check")).filter(|path| path.as_os_str().len() <= MAX_SOCKET_PATH_BYTES)
}

/// Strips the scheme prefix from the path of a Unix socket, such as HAProxy's `unix@` or vipctl's `unix:`.
pub(super) fn without_scheme(text: &str) -> &str {
    let text = text.trim();
    let rest = UNIX_SCHEMES.iter().find_map(|scheme| text.strip_prefix(scheme));
    rest.filter(|rest| rest.starts_with('/')).unwrap_or(text)
}

const UNIX_SCHEMES: [&str; 5] = ["unix://", "unix:", "unix@", "uxst@", "stream+unix@"];

/// Checks whether `path` is usable as the path of HAProxy's runtime socket. If not, returns the reason and a suggested
/// fix.
fn no_haproxy_socket(path: &str) -> Option<(&'static str, String)> {
    let example = "/run/haproxy/admin.sock";
    // Detect `stats socket` options that were copied from haproxy.cfg along with the path.
    let option =
        |word: &str| ["mode", "level", "user", "group", "uid", "gid", "expose-fd", "process"].contains(&word);
    let mut words = path.split([' ', '\t', ',']).filter(|word| !word.is_empty());
    if let (Some(first), Some(second)) = (words.next(), words.next())
        && option(second)
    {
        let next = format!("write the path alone: haproxy_socket = \"{}\"", without_scheme(first));
        return Some(("options of the `stats socket` line follow the path", next));
    }
    if path.ends_with('/') {
        return Some((
            "it is a directory",
            format!("write the path of the socket in it, for instance \"{example}\""),
        ));
    }
    if path.contains(",/") {
        let first = path.split(',').next().unwrap_or(path);
        return Some(("it names more than one", format!("write one of them: haproxy_socket = \"{first}\"")));
    }
    if path.is_empty() || path.starts_with('/') {
        return None;
    }
    let add = format!(
        "add `stats socket {example} mode 660 level user` to the section global of haproxy.cfg, and write haproxy_socket \
         = \"{example}\""
    );
    let is_relative = UNIX_SCHEMES.iter().any(|scheme| path.starts_with(scheme));
    if !is_relative && (path.contains('@') || path.contains(':')) {
        return Some(("vipd asks HAProxy by a Unix socket with a path only", add));
    }
    Some((
        "the path is relative, so vipd would resolve it against its own working directory",
        format!("write the whole path, as `stats socket` has it in haproxy.cfg, for instance \"{example}\""),
    ))
}

/// Parses `text` as a `host:port` to connect to. Returns `None` if it is malformed or unusable, such as a wildcard
/// address.
pub fn reachable_address(text: &str) -> Option<String> {
    match text.parse::<SocketAddr>() {
        Ok(a) => (!a.ip().is_unspecified() && !a.ip().is_multicast() && a.port() != 0).then(|| a.to_string()),
        Err(_) => {
            let HostPort { host, port } = HostPort::parse(text)?;
            (is_dns_name(&host) && port != 0).then(|| text.to_owned())
        }
    }
}

/// Returns true if `host` is a valid host name (RFC 1123, section 2.1). A name whose last label is all digits is
/// rejected as a mistyped IPv4 address.
fn is_dns_name(host: &str) -> bool {
    let last = host.rsplit('.').next().unwrap_or(host);
    host.len() <= 253 && host.split('.').all(is_dns_label) && !last.chars().all(|c| c.is_ascii_digit())
}

fn is_dns_label(label: &str) -> bool {
    (1..=63).contains(&label.len())
        && !label.starts_with('-')
        && !label.ends_with('-')
        && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_')
}

fn is_usable_url(text: &str) -> bool {
    let Some(HostPort { host, port }) = HostPort::of_url(text) else { return false };
    (host.parse::<IpAddr>().is_ok() || is_dns_name(&host))
        && port != 0
        && text.chars().all(|c| c.is_ascii_graphic())
}
