//! Parses the responses to HAProxy's commands `show info` and `show stat` (management guide, section 9).

/// The maximum length of a proxy's name in a reason.
const NAME_MAX: usize = 48;

/// Splits the responses to `show info` and `show stat`. Returns `None` unless both end with an empty line, because a
/// truncated response could be missing some proxies.
pub(super) fn split(answer: &str) -> Option<(Info<'_>, Vec<Proxy<'_>>)> {
    let (info, rest) = answer.split_once("\n\n")?;
    let (table, _) = rest.split_once("\n\n")?;
    Some((Info(info), rows(table, Proxy::COLUMNS)?.filter_map(Proxy::of_row).collect()))
}

pub(super) fn servers(table: &str) -> Option<Vec<Server<'_>>> {
    Some(rows(table, Server::COLUMNS)?.map(Server::of_row).collect())
}

/// Returns the cells of the named columns. Splitting at commas is safe, because these columns come before any column that
/// may contain a comma.
fn rows<'a, const N: usize>(table: &'a str, names: [&str; N]) -> Option<impl Iterator<Item = [&'a str; N]>> {
    let mut lines = table.lines();
    let header = lines.next()?.strip_prefix("# ")?;
    let mut places = [0; N];
    for (place, name) in places.iter_mut().zip(names) {
        *place = header.split(',').position(|column| column == name)?;
    }
    let width = places.iter().max()? + 1;
    Some(lines.map(move |line| {
        let cells: Vec<&str> = line.split(',').take(width).collect();
        places.map(|place| cells.get(place).copied().unwrap_or_default())
    }))
}

/// The response to `show info`.
pub(super) struct Info<'a>(pub &'a str);

impl Info<'_> {
    /// Returns HAProxy's PID. Returns `None` if `nbproc` is above 1, because several processes then share the socket by
    /// design.
    pub(super) fn process(&self) -> Option<u32> {
        u32::try_from(self.number("Pid")).ok().filter(|pid| *pid > 0 && self.number("Nbproc") <= 1)
    }

    /// Returns the value of the field `name`, or 0 if this version of HAProxy does not report it.
    pub(super) fn number(&self, name: &str) -> u64 {
        let value = self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        value.and_then(|value| value.parse().ok()).unwrap_or_default()
    }
}

#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub used: u64,
    /// 0 if there is no limit.
    pub limit: u64,
}

impl Usage {
    /// The limit, if at least `percent` of it are used.
    pub(super) fn reached(self, percent: u64) -> Option<u64> {
        let is_reached = self.used.saturating_mul(100) >= self.limit.saturating_mul(percent);
        (self.limit > 0 && is_reached).then_some(self.limit)
    }
}

/// A frontend or a backend. A `listen` section appears as both a frontend and a backend.
pub(super) struct Proxy<'a> {
    pub name: &'a str,
    pub is_frontend: bool,
    /// The proxy is down, stopped or paused. HAProxy reports a backend without any server as `UP`.
    pub is_down: bool,
    /// HAProxy's rules skip this backend.
    pub is_unpublished: bool,
    /// The proxy is a backend with servers, whether they work or not.
    pub has_servers: bool,
    /// Only backup servers take requests.
    pub is_on_backups: bool,
    pub sessions: Usage,
    pub rate: Usage,
    pub queued: u64,
    pub requests: u64,
    pub turned_away: u64,
}

impl<'a> Proxy<'a> {
    pub(super) const COLUMNS: [&'static str; 12] = [
        "pxname", "svname", "status", "scur", "slim", "rate", "rate_lim", "qcur", "act", "bck", "econ",
        "stot",
    ];

    fn of_row([name, kind, status, numbers @ ..]: [&'a str; 12]) -> Option<Self> {
        let [sessions, sessions_limit, rate, rate_limit, queued, active, backups, turned_away, requests] =
            numbers.map(|cell| cell.parse::<u64>().unwrap_or_default());
        let without_mark = status.strip_suffix(" (UNPUB)");
        let is_down = matches!(without_mark.unwrap_or(status), "DOWN" | "STOP" | "PAUSED");
        matches!(kind, "FRONTEND" | "BACKEND").then_some(Self {
            name,
            is_frontend: kind == "FRONTEND",
            is_down,
            is_unpublished: without_mark.is_some(),
            has_servers: kind == "BACKEND" && (active > 0 || backups > 0 || is_down),
            is_on_backups: active == 0 && backups > 0,
            sessions: Usage { used: sessions, limit: sessions_limit },
            rate: Usage { used: rate, limit: rate_limit },
            queued,
            requests,
            turned_away,
        })
    }

    pub(super) fn works(&self) -> bool {
        !self.is_down && !self.is_unpublished
    }

    pub(super) fn shown_name(&self) -> String {
        self.name.chars().filter(char::is_ascii_graphic).take(NAME_MAX).collect()
    }
}

pub(super) struct Server<'a> {
    pub backend: &'a str,
    pub name: &'a str,
    /// The backend and the name of the server whose state this one follows (`track`).
    pub tracked: Option<(&'a str, &'a str)>,
    /// A server of weight 0 is up too, although its backend may count as down.
    pub is_up: bool,
    pub is_backup: bool,
    /// The server is waiting for the result of its first check. HAProxy shows it as up meanwhile.
    pub is_unchecked: bool,
    /// The server has no address from DNS.
    pub is_unresolved: bool,
}

impl<'a> Server<'a> {
    pub(super) const COLUMNS: [&'static str; 6] =
        ["pxname", "status", "bck", "check_status", "svname", "tracked"];

    fn of_row([backend, status, backup, check, name, tracked]: [&'a str; 6]) -> Self {
        Self {
            backend,
            name,
            tracked: tracked.split_once('/'),
            is_up: status.starts_with("UP") || status == "no check",
            is_backup: backup == "1",
            // The asterisk marks a check that is running.
            is_unchecked: matches!(check, "INI" | "* INI"),
            is_unresolved: status == "MAINT (resolution)",
        }
    }
}
