//! Parses the responses to HAProxy's commands `show info` and `show stat` (management guide, section 9).

/// The maximum length of a proxy's name in a reason.
const NAME_MAX: usize = 48;

/// Takes a response line by line.
pub(super) trait SocketResponseParser {
    type Output: Send + 'static;

    fn on_line(&mut self, line: &str);

    /// Returns `None` unless the response has ended with an empty line, because a truncated one could be missing some rows.
    fn finish(self) -> Option<Self::Output>;
}

/// Passes each complete line of a response to `parser`. A chunk may end anywhere.
pub(super) fn parse<P: SocketResponseParser>(
    chunks: impl IntoIterator<Item: AsRef<[u8]>>,
    mut parser: P,
) -> Option<P::Output> {
    let mut pending = Vec::new();
    for chunk in chunks {
        let chunk = chunk.as_ref();
        let (lines, rest) =
            chunk.split_at(chunk.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1));
        if !lines.is_empty() {
            pending.extend_from_slice(lines);
            String::from_utf8_lossy(&pending).lines().for_each(|line| parser.on_line(line));
            pending.clear();
        }
        pending.extend_from_slice(rest);
    }
    parser.finish()
}

/// Collects the response to `show info`.
#[derive(Default)]
pub(super) struct ShowInfoParser {
    text: String,
    is_complete: bool,
}

impl SocketResponseParser for ShowInfoParser {
    type Output = String;

    fn on_line(&mut self, line: &str) {
        self.is_complete |= line.is_empty();
        if !self.is_complete {
            self.text.extend([line, "\n"]);
        }
    }

    fn finish(self) -> Option<String> {
        self.is_complete.then_some(self.text)
    }
}

/// What a running process says about itself, its frontends and its backends.
#[derive(Clone)]
pub(super) struct StatsOverview {
    pub info: String,
    pub proxies: Vec<ProxyStats>,
}

impl StatsOverview {
    /// Both commands need only the `user` privilege level. The arguments of `show stat` select frontends and backends, but
    /// not servers (management guide, section 9.3).
    pub(super) const COMMANDS: &[u8] = b"show info; show stat -1 3 -1\n";

    pub(super) fn info(&self) -> ShowInfoResponse<'_> {
        ShowInfoResponse(&self.info)
    }

    pub(super) fn backends(&self) -> impl Iterator<Item = &ProxyStats> {
        self.proxies.iter().filter(|proxy| !proxy.is_frontend)
    }
}

/// Parses the responses to `show info` and `show stat`. A process that is stopping has no overview.
pub(super) struct StatsOverviewParser {
    info: ShowInfoParser,
    table: StatsCsvParser<{ ProxyStats::COLUMNS.len() }>,
    proxies: Vec<ProxyStats>,
}

impl Default for StatsOverviewParser {
    fn default() -> Self {
        Self {
            info: ShowInfoParser::default(),
            table: StatsCsvParser::new(ProxyStats::COLUMNS),
            proxies: Vec::new(),
        }
    }
}

impl SocketResponseParser for StatsOverviewParser {
    type Output = StatsOverview;

    fn on_line(&mut self, line: &str) {
        if self.info.is_complete {
            self.proxies.extend(self.table.row(line).and_then(ProxyStats::of_row));
        } else {
            self.info.on_line(line);
        }
    }

    fn finish(self) -> Option<StatsOverview> {
        let overview = StatsOverview { info: self.info.finish()?, proxies: self.proxies };
        (self.table.is_complete() && overview.info().number("Stopping") == 0).then_some(overview)
    }
}

/// Picks `N` columns from the lines of a response to `show stat`.
pub(super) enum StatsCsvParser<const N: usize> {
    /// The next line is the header, and these are the names of the columns.
    Header([&'static str; N]),
    /// The columns are among the first `width` of a row.
    Rows {
        places: [Option<usize>; N],
        width: usize,
    },
    Complete,
    Invalid,
}

impl<const N: usize> StatsCsvParser<N> {
    pub(super) fn new(columns: [&'static str; N]) -> Self {
        Self::Header(columns)
    }

    pub(super) fn is_complete(&self) -> bool {
        matches!(self, Self::Complete)
    }

    /// Takes the next line, and returns its cells if it is a row. Splitting at commas is safe, because only a server's `last_chk`
    /// may have a comma, and vipd reads no later column of a server. The cells of a column that HAProxy lacks are empty.
    pub(super) fn row<'a>(&mut self, line: &'a str) -> Option<[&'a str; N]> {
        match self {
            Self::Header(columns) => *self = Self::after_header(line, *columns).unwrap_or(Self::Invalid),
            Self::Rows { .. } if line.is_empty() => *self = Self::Complete,
            Self::Rows { places, width } => {
                let cells: Vec<&str> = line.split(',').take(*width).collect();
                return Some(
                    places.map(|place| place.and_then(|place| cells.get(place)).copied().unwrap_or_default()),
                );
            }
            Self::Complete | Self::Invalid => {}
        }
        None
    }

    fn after_header(line: &str, columns: [&str; N]) -> Option<Self> {
        let header = line.strip_prefix("# ")?;
        let place = |name| header.split(',').position(|column| column == name);
        place("pxname").and(place("svname")).and(place("status"))?;
        let places = columns.map(place);
        Some(Self::Rows { places, width: places.iter().flatten().max()? + 1 })
    }
}

fn number(cell: &str) -> u64 {
    cell.parse().unwrap_or_default()
}

pub(super) fn sum(counts: impl IntoIterator<Item = u64>) -> u64 {
    counts.into_iter().fold(0, u64::saturating_add)
}

/// The response to `show info`.
pub(super) struct ShowInfoResponse<'a>(pub &'a str);

impl ShowInfoResponse<'_> {
    /// Returns HAProxy's PID. Returns `None` if `nbproc` is above 1, because several processes then share the socket by
    /// design.
    pub(super) fn process(&self) -> Option<u32> {
        u32::try_from(self.number("Pid")).ok().filter(|pid| *pid > 0 && self.number("Nbproc") <= 1)
    }

    /// The seconds for which the process has run.
    pub(super) fn uptime(&self) -> u64 {
        self.number("Uptime_sec")
    }

    /// Returns the value of the field `name`, or 0 if this version of HAProxy does not report it.
    pub(super) fn number(&self, name: &str) -> u64 {
        self.text(name).map_or_default(number)
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

#[derive(Clone, Copy)]
pub(super) struct HaproxyLimitUsage {
    pub used: u64,
    /// 0 if there is no limit.
    pub limit: u64,
}

impl HaproxyLimitUsage {
    /// The limit, if at least `percent` of it are used.
    pub(super) fn reached(self, percent: u64) -> Option<u64> {
        let is_reached = self.used.saturating_mul(100) >= self.limit.saturating_mul(percent);
        (self.limit > 0 && is_reached).then_some(self.limit)
    }
}

/// A frontend or a backend. A `listen` section appears as both a frontend and a backend.
#[derive(Clone)]
pub(super) struct ProxyStats {
    pub name: String,
    /// The number by which `show stat` selects this proxy.
    pub id: u64,
    pub is_frontend: bool,
    /// The proxy is down, stopped or paused. HAProxy reports a backend without any server as `UP`.
    pub is_down: bool,
    /// HAProxy's rules skip this backend.
    pub is_unpublished: bool,
    /// The proxy is a backend with servers, whether they work or not.
    pub has_servers: bool,
    /// Only backup servers take requests.
    pub is_on_backups: bool,
    /// The active and backup servers that take requests.
    pub servers_up: u64,
    pub sessions: HaproxyLimitUsage,
    pub rate: HaproxyLimitUsage,
    pub queued: u64,
    /// Some of the backend's last thousand requests have waited in a queue, which may have been a server's own.
    pub has_queued_lately: bool,
    pub is_http: bool,
    pub counts: ProxyCounters,
}

impl ProxyStats {
    #[rustfmt::skip]
    pub(super) const COLUMNS: [&'static str; 29] = [
        "pxname", "svname", "status", "scur", "slim", "rate", "rate_lim", "qcur", "act", "bck",
        "econ", "stot", "req_tot", "hrsp_1xx", "hrsp_2xx", "hrsp_3xx", "hrsp_4xx", "hrsp_5xx", "hrsp_other",
        "ereq", "dreq", "dcon", "dses", "intercepted", "cli_abrt", "bout",
        "qtime", "mode", "iid",
    ];

    fn of_row([name, kind, status, numbers @ .., queue_time, mode, id]: [&str; 29]) -> Option<Self> {
        let [sessions, sessions_limit, rate, rate_limit, queued, active, backups, counts @ ..] =
            numbers.map(number);
        let without_mark = status.strip_suffix(" (UNPUB)");
        let is_down = matches!(without_mark.unwrap_or(status), "DOWN" | "STOP" | "PAUSED");
        matches!(kind, "FRONTEND" | "BACKEND").then(|| Self {
            name: name.to_owned(),
            id: number(id),
            is_frontend: kind == "FRONTEND",
            is_down,
            is_unpublished: without_mark.is_some(),
            has_servers: kind == "BACKEND" && (active > 0 || backups > 0 || is_down),
            is_on_backups: active == 0 && backups > 0,
            servers_up: sum([active, backups]),
            sessions: HaproxyLimitUsage { used: sessions, limit: sessions_limit },
            rate: HaproxyLimitUsage { used: rate, limit: rate_limit },
            queued,
            has_queued_lately: number(queue_time) > 0,
            is_http: mode == "http",
            counts: ProxyCounters::of_cells(counts),
        })
    }

    pub(super) fn works(&self) -> bool {
        !self.is_down && !self.is_unpublished
    }

    /// Returns true if the proxy is a backend with a server that is up, and whose weight is not 0.
    pub(super) fn has_usable_server(&self) -> bool {
        self.has_servers && !self.is_down
    }

    pub(super) fn shown_name(&self) -> String {
        shown(&self.name)
    }
}

/// Returns `name` in a form that is safe in a reason.
pub(super) fn shown(name: &str) -> String {
    name.chars().filter(char::is_ascii_graphic).take(NAME_MAX).collect()
}

/// The counters of a frontend or a backend. HAProxy counts a request when it arrives, and its response when that ends.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct ProxyCounters {
    /// The requests that have reached no server.
    pub turned_away: u64,
    /// A frontend's connections, or a backend's requests.
    pub sessions: u64,
    pub http_requests: u64,
    /// The responses with a status below 400.
    pub successes: u64,
    pub client_errors: u64,
    pub server_errors: u64,
    /// The requests that have ended without a response.
    pub unanswered: u64,
    /// What was no valid request, such as an empty connection. HAProxy counts it as a request, and as a client error too.
    pub invalid: u64,
    /// This includes what `tcp-request content` has rejected, which is not among `http_requests`.
    pub denied_requests: u64,
    pub denied_connections: u64,
    /// The requests that a frontend has answered itself.
    pub intercepted: u64,
    /// The clients that have given up.
    pub aborts: u64,
    pub bytes_out: u64,
}

impl ProxyCounters {
    fn of_cells([turned_away, sessions, http_requests, cells @ ..]: [u64; 16]) -> Self {
        let [of_100, of_200, of_300, client_errors, of_500, other, cells @ ..] = cells;
        let [invalid, denied_requests, dcon, dses, intercepted, aborts, bytes_out] = cells;
        Self {
            turned_away,
            sessions,
            http_requests,
            successes: sum([of_100, of_200, of_300]),
            client_errors,
            server_errors: of_500,
            unanswered: other,
            invalid,
            denied_requests,
            denied_connections: sum([dcon, dses]),
            intercepted,
            aborts,
            bytes_out,
        }
    }

    /// Returns the growth of each counter. A counter that was cleared has not grown.
    pub(super) fn since(self, before: Self) -> Self {
        let growth = |count: fn(&Self) -> u64| count(&self).saturating_sub(count(&before));
        Self {
            turned_away: growth(|of| of.turned_away),
            sessions: growth(|of| of.sessions),
            http_requests: growth(|of| of.http_requests),
            successes: growth(|of| of.successes),
            client_errors: growth(|of| of.client_errors),
            server_errors: growth(|of| of.server_errors),
            unanswered: growth(|of| of.unanswered),
            invalid: growth(|of| of.invalid),
            denied_requests: growth(|of| of.denied_requests),
            denied_connections: growth(|of| of.denied_connections),
            intercepted: growth(|of| of.intercepted),
            aborts: growth(|of| of.aborts),
            bytes_out: growth(|of| of.bytes_out),
        }
    }

    /// The HTTP requests that have no complete response yet.
    pub(super) fn unfinished(self) -> u64 {
        self.http_requests.saturating_sub(sum([
            self.successes,
            self.client_errors,
            self.server_errors,
            self.unanswered,
        ]))
    }
}

/// Where the result of a server's latest check comes from. A `server-state-file` has no code, duration or description.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CheckResultOrigin {
    ThisProcess,
    /// A check of HTTP would have left a code or a description.
    StateFile,
    /// A quick handshake leaves no trace.
    Unknown,
}

pub(super) struct ServerStats<'a> {
    pub backend: &'a str,
    pub name: &'a str,
    /// The backend and the name of the server whose state this one follows (`track`).
    pub tracked: Option<(&'a str, &'a str)>,
    /// A server of weight 0 is up too, although its backend may count as down.
    pub is_up: bool,
    pub is_backup: bool,
    /// The server is waiting for the result of its first check. HAProxy shows it as up meanwhile.
    pub is_unchecked: bool,
    pub is_being_checked: bool,
    pub result: CheckResultOrigin,
    /// The server has failed its latest check, but not yet enough checks to be down.
    pub is_falling: bool,
    /// The seconds since the server's state has last changed.
    pub unchanged_for: u64,
    /// The server has no address from DNS.
    pub is_unresolved: bool,
    /// Requests that stick to this server wait for it. The backend's row does not show them.
    pub has_queue: bool,
    /// The responses with a status below 400. Unlike a proxy, a server counts one as soon as it begins.
    pub successes: u64,
}

impl<'a> ServerStats<'a> {
    #[rustfmt::skip]
    pub(super) const COLUMNS: [&'static str; 14] = [
        "pxname", "status", "bck", "check_status", "svname", "tracked", "qcur", "lastchg",
        "check_code", "check_duration", "last_chk", "hrsp_1xx", "hrsp_2xx", "hrsp_3xx",
    ];

    pub(super) fn of_row([backend, status, backup, check, name, tracked, cells @ ..]: [&'a str; 14]) -> Self {
        let [queued, last_change, code, duration, description, successes @ ..] = cells;
        // The asterisk marks a check that is running.
        let result = check.trim_start_matches("* ");
        Self {
            backend,
            name,
            tracked: tracked.split_once('/'),
            is_up: status.starts_with("UP") || status == "no check",
            is_backup: backup == "1",
            is_unchecked: result == "INI",
            is_being_checked: result != check,
            result: if number(code) > 0 || number(duration) > 0 || !description.is_empty() {
                CheckResultOrigin::ThisProcess
            } else if result.starts_with("L7OK") {
                CheckResultOrigin::StateFile
            } else {
                CheckResultOrigin::Unknown
            },
            is_falling: status.starts_with("UP") && status.contains('/'),
            unchanged_for: number(last_change),
            is_unresolved: status == "MAINT (resolution)",
            has_queue: number(queued) > 0,
            successes: sum(successes.map(number)),
        }
    }
}
