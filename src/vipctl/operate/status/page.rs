//! Renders the status as text. `vipctl routes` prints a part of it.

use std::collections::BTreeSet;
use std::time::Duration;

use vipctl_common::render::{self, TableColumn, TerminalWidth, TextStyle, clean, dash, tone};
use vipd_api::advice::CHANGES_GO_THROUGH_INIT;
use vipd_api::problem::{self, NameList, ProblemSeverity, per_resource};
use vipd_api::proto::{Member, Move, Problem, Route, Status, VipRoutes};
use vipd_api::relay::forwarding;
use vipd_api::routes::is_zonal;
use vipd_api::verdict::Verdict;
use vipd_api::words::{ClusterState, HealthState, MemberRole, RouteState};
use vipd_model::cut;

use super::service;
use crate::{fold, moves};

/// When the status lists problems, the reason for the last move is truncated to this many characters.
const BRIEF_REASON_MAX: usize = 80;

/// The maximum number of rows in the table of routes. A status with more routes than this is folded.
const ROUTE_ROWS_MAX: usize = 16;

/// A folded status lists up to this many similar problems, because folding them would save no line.
const ALIKE_MAX: usize = 2;

/// Returns true if the cluster has too many routes to mention each one.
pub(super) fn is_large(status: &Status) -> bool {
    routes(status).count() > ROUTE_ROWS_MAX
}

fn routes(status: &Status) -> impl Iterator<Item = (&VipRoutes, &Route)> {
    status.vips.iter().flat_map(|vip| vip.routes.iter().map(move |route| (vip, route)))
}

/// Renders the whole status as human-readable text.
pub(super) fn text(status: &Status) -> String {
    let width = TerminalWidth::of_stdout();
    let problems = status.problem_details.clone();
    let mut page = width.paragraph("", &headline(status, width));
    page.push_str(&problem_lines(&problems, is_large(status), width));
    if status.set_up_by_init && problems.iter().any(|problem| problem.kind().concerns_settings()) {
        page.push_str(
            &width.paragraph(&format!("  {} ", tone(TextStyle::Dim, "note:")), CHANGES_GO_THROUGH_INIT),
        );
    }
    page.push('\n');
    page.push_str(&member_table(status, &problems, width));
    page.push_str(&service::table(status, width));
    page.push_str(&policy(status));
    if status.vips.iter().any(|vip| !vip.routes.is_empty()) {
        page.push('\n');
        page.push_str(&if is_large(status) {
            folded_route_table(status, width)
        } else {
            route_table(status)
        });
        page.push_str(&route_errors(status, &problems));
    }
    if let Some(last) = &status.last_move {
        // If there are problems, abbreviate the move to leave room for them. `vipctl history` shows it in full.
        let has_room = status.problems.is_empty();
        let reason = if has_room { last.reason.clone() } else { cut(&last.reason, BRIEF_REASON_MAX) };
        let words = moves::move_in_words(&Move { reason, ..last.clone() });
        page.push('\n');
        let at = tone(TextStyle::Dim, &moves::time_ms(&last.at));
        page.push_str(&width.paragraph("last move  ", &format!("{at}  {words}")));
    }
    render::wrap_long_lines(&page)
}

/// Renders each problem as a paragraph, followed by its remedy and its remarks. A cause and its advice appear only once.
fn problem_lines(problems: &[Problem], folds: bool, width: TerminalWidth) -> String {
    let mut shown: Vec<(&Problem, String)> = Vec::new();
    for problem in problems {
        if !problem.repeats_cause {
            shown.push((problem, advice_lines(problem, width)));
        } else if !shown.iter().any(|(earlier, _)| covers(earlier, problem)) {
            shown.push((problem, String::new()));
        }
    }
    let shown =
        fold::alike(&shown, if folds { ALIKE_MAX } else { usize::MAX }, |(problem, _)| likeness(problem));
    let mut lines = String::new();
    for (at, ((problem, advice), folded)) in shown.iter().enumerate() {
        let mark = match problem.severity() {
            ProblemSeverity::Error | ProblemSeverity::Notice => tone(TextStyle::Warn, "!"),
            ProblemSeverity::Warning => tone(TextStyle::Dim, "warning:"),
        };
        let text = if problem.repeats_cause {
            format!("{} (same cause)", problem.summary)
        } else {
            problem.statement()
        };
        lines.push_str(&width.paragraph(&format!("  {mark} "), &clean(&fold::lists(&text))));
        if !folded.is_empty() {
            let more =
                fold::more_like(&problem.summary, folded.iter().map(|(other, _)| other.summary.as_str()));
            lines.push_str(&width.paragraph("    ", &tone(TextStyle::Dim, &more)));
        }
        // Neighbours share their advice, but the first step has to be on top.
        if at == 0 || shown.get(at + 1).is_none_or(|((_, next), _)| next != advice) {
            lines.push_str(advice);
        }
    }
    lines
}

/// Returns a key that is equal for problems that say the same of different routes.
pub(super) fn likeness(problem: &Problem) -> impl PartialEq {
    let cause =
        if problem.cause.is_empty() { fold::wording(&problem.reason) } else { vec![problem.cause.as_str()] };
    (&problem.key, &problem.members, fold::wording(&problem.summary), cause)
}

fn advice_lines(problem: &Problem, width: TerminalWidth) -> String {
    let line = |label: String, text: &str| width.paragraph(&format!("    {label} "), &clean(text));
    let remedy = Some(problem.full_remedy()).filter(|remedy| !remedy.is_empty());
    let next = remedy.map(|remedy| line(tone(TextStyle::Bold, "next:"), &remedy));
    let remarks =
        problem.full_remarks().into_iter().map(|remark| line(tone(TextStyle::Dim, "note:"), &remark));
    next.into_iter().chain(remarks).collect()
}

/// Returns true if every member and resource listed in `later` is also listed in `earlier`.
fn covers(earlier: &Problem, later: &Problem) -> bool {
    later.members.iter().all(|name| earlier.members.contains(name))
        && later.resources.iter().all(|id| earlier.resources.contains(id))
}

/// Renders the first line of the status. If the line would wrap, the epoch, the term and the leader are dropped in that
/// order until it fits. This lets the problems start on the second line.
fn headline(status: &Status, width: TerminalWidth) -> String {
    let details = [
        labelled("leader", status.leader.as_deref()),
        labelled("term", Some(&status.term.to_string())),
        labelled("epoch", Some(&status.epoch.to_string())),
    ];
    let mut parts = vec![
        format!("{}  {}", tone(TextStyle::Bold, &status.cluster), state(&status.state)),
        labelled("owner", status.owner.as_deref()),
    ];
    parts.extend_from_slice(&details);
    if !status.clients.is_empty() {
        let verdict = Verdict::of(status);
        let clients = match verdict {
            Verdict::Served => tone(TextStyle::Good, verdict.into_str()),
            Verdict::Unknown => tone(TextStyle::Warn, verdict.into_str()),
            _ => tone(TextStyle::Bad, verdict.into_str()),
        };
        parts.insert(1, format!("{} {clients}", tone(TextStyle::Dim, "clients")));
    }
    if is_zonal(status) {
        parts.push(labelled("routing", Some(&status.routing)));
    }
    if status.route_repairs > 0 {
        parts.push(labelled("repairs", Some(&status.route_repairs.to_string())));
    }
    if !status.seen_by.is_empty() {
        parts.push(labelled("seen by", Some(&status.seen_by)));
    }
    for detail in details.iter().rev() {
        if !width.fits(&parts.join("   ")) {
            parts.retain(|part| part != detail);
        }
    }
    parts.join("   ")
}

fn labelled(word: &str, name: Option<&str>) -> String {
    match name {
        Some(name) => format!("{} {}", tone(TextStyle::Dim, word), clean(name)),
        None => format!("{} {}", tone(TextStyle::Dim, word), tone(TextStyle::Bad, "none")),
    }
}

/// Returns the cluster's `state`, coloured by severity.
pub(super) fn state(state: &str) -> String {
    let colour = match ClusterState::of(state) {
        ClusterState::Steady => TextStyle::Good,
        ClusterState::NoQuorum => TextStyle::Bad,
        ClusterState::Moving | ClusterState::Paused | ClusterState::Degraded => TextStyle::Warn,
    };
    tone(colour, state)
}

fn member_table(status: &Status, problems: &[Problem], width: TerminalWidth) -> String {
    let mut columns = vec![
        TableColumn::left("MEMBER"),
        TableColumn::left("ZONE"),
        TableColumn::left("ROLE"),
        TableColumn::left("HEALTH"),
        TableColumn::left("REACHED"),
        TableColumn::left("VIP"),
        TableColumn::right("LAG"),
        TableColumn::right("PRIO"),
        TableColumn::left("ENI"),
        TableColumn::left("VERSION"),
    ];
    let mut rows: Vec<_> = status.members.iter().map(|m| member_row(status, m)).collect();
    if status.members.iter().any(|m| m.haproxy_checksum().is_some()) {
        columns.push(TableColumn::left("HAPROXY.CFG"));
        for (row, member) in rows.iter_mut().zip(&status.members) {
            row.push(dash(member.haproxy_checksum().unwrap_or_default()));
        }
    }
    let mut table = render::table(&columns, rows);
    for member in &status.members {
        for note in notes(member, problems) {
            table.push_str(
                &width.paragraph(&format!("  {}: ", clean(&member.name)), &tone(TextStyle::Warn, &note)),
            );
        }
    }
    table
}

/// Renders the owner's policy, because that is the policy in effect. Differences between the members' policies are
/// reported separately, as a problem.
fn policy(status: &Status) -> String {
    let owner = status.members.iter().find(|m| Some(&m.name) == status.owner.as_ref());
    let Some((m, failback, min_hold_s)) = owner.and_then(|m| Some((m, m.failback?, m.min_hold_s?))) else {
        return String::new();
    };
    let said = format!("failback {failback}, min_hold_s {min_hold_s}, on_quorum_loss {}", m.on_quorum_loss);
    format!("\n{}  {}\n", tone(TextStyle::Dim, "policy"), clean(&said))
}

fn member_row(status: &Status, m: &Member) -> Vec<String> {
    let owner = status.owner.as_ref() == Some(&m.name);
    let health = match m.health() {
        _ if m.silent_ms.is_some() => tone(TextStyle::Bad, "silent"),
        HealthState::Healthy => tone(TextStyle::Good, &m.health),
        HealthState::Unhealthy => tone(TextStyle::Bad, &m.health),
        HealthState::Unknown => tone(TextStyle::Dim, &m.health),
    };
    let reached = if m.reachable { "yes".into() } else { tone(TextStyle::Bad, "no") };
    let vip = match (m.vip_local, owner) {
        _ if m.silent_ms.is_some() => "?".into(),
        (true, _) if is_zonal(status) => tone(TextStyle::Good, "yes"),
        (false, _) if is_zonal(status) => "-".into(),
        (true, true) => tone(TextStyle::Good, "yes"),
        // Highlight a non-owner that has the address, and an owner that lacks it. Both states should be temporary.
        (true, false) => tone(TextStyle::Warn, "yes"),
        (false, true) => tone(TextStyle::Bad, "no"),
        (false, false) => "-".into(),
    };
    vec![
        if owner { tone(TextStyle::Bold, &m.name) } else { dash(&m.name) },
        dash(&m.zone),
        if m.role() == MemberRole::Leader { tone(TextStyle::Bold, &m.role) } else { dash(&m.role) },
        health,
        reached,
        vip,
        m.lag.to_string(),
        m.priority.to_string(),
        dash(&m.eni),
        dash(&m.version),
    ]
}

/// Returns the notes about member `m` that are printed below the table. Omits anything that `problems` already reports.
fn notes(m: &Member, problems: &[Problem]) -> Vec<String> {
    let mut notes = Vec::new();
    if m.witness {
        notes.push("witness: votes, never owns".to_owned());
    }
    if m.drained {
        notes.push("drained".to_owned());
    }
    if let Some(relay) = m.relay.as_ref().filter(|relay| relay.connections > 0) {
        let left = relay.ends_in_s.map_or_default(|s| format!("; what is left in {s} s is reset"));
        let connections = render::connections(relay.connections);
        notes.push(format!("still serves {connections} from before a move{left}"));
        notes.extend(relay.keep_with.as_ref().map(|command| {
            format!("{command} saves them, but starts the same countdown for the present owner's connections")
        }));
    }
    if let Some(to) = forwarding(m) {
        notes.push(format!("clients' packets enter here, and are forwarded to {to}"));
    }
    // Show how long packets kept following the old route. Values below 100 ms are within the measurement error, so they
    // are omitted.
    if let Some(ms) = m.relay.as_ref().and_then(|relay| relay.route_lag_ms).filter(|ms| *ms >= 100) {
        let lag = Duration::from_millis(ms).as_secs_f64();
        notes.push(format!("after its last move, packets followed the old route for {lag:.1} s"));
    }
    if m.quarantined && m.reachable {
        notes.push("has just started: cannot become the owner yet".to_owned());
    }
    if let Some(ms) = m.silent_ms
        && !has_problem(m, problems, &[problem::ProblemKind::Silent])
    {
        notes.push(format!("silent for {} s", ms / 1000));
    }
    let has_reason = has_problem(
        m,
        problems,
        &[problem::ProblemKind::Unhealthy, problem::ProblemKind::HealthUnknown, problem::ProblemKind::Silent],
    );
    if !m.health_reason.is_empty() && !has_reason && m.silent_ms.is_none() {
        notes.push(m.health_reason.clone());
    }
    if !m.not_eligible.is_empty()
        && !m.witness
        && !m.drained
        && !has_problem(m, problems, &[problem::ProblemKind::NotEligible])
    {
        notes.push(format!("is not allowed to become the owner: {}", m.not_eligible));
    }
    notes
}

fn has_problem(m: &Member, problems: &[Problem], kinds: &[problem::ProblemKind]) -> bool {
    problems.iter().any(|problem| kinds.contains(&problem.kind()) && problem.members.contains(&m.name))
}

/// Renders a table with one row per route and per Elastic IP.
pub(crate) fn route_table(status: &Status) -> String {
    if routes(status).next().is_none() {
        return "no routes known\n".into();
    }
    render::table(&route_columns(status), routes(status).map(|(vip, route)| route_row(status, vip, route)))
}

fn route_row(status: &Status, vip: &VipRoutes, route: &Route) -> Vec<String> {
    [vec![clean(&vip.address), clean(&route.route_table)], route_cells(status, route)].concat()
}

/// Renders a table in which equal routes share a row. Routes that are out of sync come first, because the table may be
/// cut off.
fn folded_route_table(status: &Status, width: TerminalWidth) -> String {
    let mut groups =
        fold::groups(routes(status), |(vip, route)| (vip.allocation.is_some(), route_cells(status, route)));
    groups.sort_by_key(|group| group.iter().all(|(_, route)| route.in_sync));
    let left_out: usize = groups.iter().skip(ROUTE_ROWS_MAX).map(Vec::len).sum();
    let mut columns = route_columns(status);
    columns.push(TableColumn::right("ROUTES"));
    let table = render::table(
        &columns,
        groups.iter().take(ROUTE_ROWS_MAX).map(|group| folded_route_row(status, group)),
    );
    let more = if left_out > 0 { format!(", and {left_out} more are not shown") } else { String::new() };
    let note = format!("equal routes share a row{more}; vipctl routes lists all {}", routes(status).count());
    table + &width.paragraph("  ", &tone(TextStyle::Dim, &note))
}

fn folded_route_row(status: &Status, group: &[(&VipRoutes, &Route)]) -> Vec<String> {
    let mut row = vec![
        first_and_count(group.iter().map(|(vip, _)| &vip.address)),
        first_and_count(group.iter().map(|(_, route)| &route.route_table)),
    ];
    row.extend(group.iter().take(1).flat_map(|(_, route)| route_cells(status, route)));
    row.push(group.len().to_string());
    row
}

/// Formats the distinct `names` as in `rtb-0a and 16 more`.
fn first_and_count<'a>(mut names: impl Iterator<Item = &'a String>) -> String {
    let Some(first) = names.next() else { return String::new() };
    match names.filter(|name| *name != first).collect::<BTreeSet<_>>().len() {
        0 => clean(first),
        more => format!("{} and {more} more", clean(first)),
    }
}

fn route_columns(status: &Status) -> Vec<TableColumn> {
    let heads = ["VIP", "ROUTE TABLE", "TARGET", "MEMBER", "STATE", "IN SYNC"];
    heads.into_iter().chain(is_zonal(status).then_some("ZONE")).map(TableColumn::left).collect()
}

/// Returns the cells of a route's row, from `TARGET` on.
fn route_cells(status: &Status, route: &Route) -> Vec<String> {
    let target = route.target.as_deref().unwrap_or_default();
    let member = status.members.iter().find(|m| m.eni == target && !target.is_empty());
    let member = member.map_or("-".into(), |m| clean(&m.name));
    let route_state = match route.state() {
        RouteState::Active => TextStyle::Good,
        RouteState::Unknown => TextStyle::Dim,
        RouteState::Blackhole | RouteState::Missing => TextStyle::Bad,
    };
    let private_ip = route.private_ip.as_ref().map_or_default(|ip| format!(" {}", clean(ip)));
    let zone_tone = if route.crosses_zones.is_some() { TextStyle::Warn } else { TextStyle::Good };
    let zone = route.zone.as_ref().map_or("-".into(), |zone| tone(zone_tone, zone));
    let cells = [
        dash(target) + &private_ip,
        match &route.member {
            Some(assignee) if !route.in_sync && is_zonal(status) => {
                format!("{member}, assigned to {}", clean(assignee))
            }
            _ => member,
        },
        tone(route_state, &route.state),
        if route.in_sync { tone(TextStyle::Good, "yes") } else { tone(TextStyle::Bad, "no") },
    ];
    cells.into_iter().chain(is_zonal(status).then_some(zone)).collect()
}

/// Renders the routes' errors, which are listed below the table. Omits those that `problems` already reports.
pub(crate) fn route_errors(status: &Status, problems: &[Problem]) -> String {
    let mut seen = BTreeSet::new();
    let failing = routes(status)
        .map(|(_, route)| route)
        .filter(|route| !route.error.is_empty() && !is_named_by_problem(route, problems))
        // Name a table once, even if the routes of several VIPs fail there.
        .filter(|&route| seen.insert((&route.route_table, &route.error)));
    let mut lines = String::new();
    let errors =
        per_resource(failing, |route| &route.route_table, |route, tables| Some(route_error(route, tables)));
    for error in errors {
        if !problems.iter().any(|problem| problem.shares_cause_with(&error)) {
            lines.push_str(&TerminalWidth::of_stdout().paragraph("  ", &tone(TextStyle::Bad, &error.line())));
        }
    }
    lines
}

fn route_error(route: &Route, tables: &NameList) -> Problem {
    Problem::new(problem::ProblemKind::Other, tables.to_string()).because_of(&route.explain_error())
}

fn is_named_by_problem(route: &Route, problems: &[Problem]) -> bool {
    !route.in_sync && problems.iter().any(|p| p.resources.contains(&route.route_table))
}

#[cfg(test)]
pub(crate) mod tests {
    use vipd_api::problem::ProblemKind;

    use super::*;

    /// Returns the lines between the headline and the tables, without colours.
    fn lines(status: &Status) -> Vec<String> {
        text(status).lines().skip(1).map(clean).take_while(|line| !line.is_empty()).collect()
    }

    #[test]
    fn causes_and_remedies_are_shown_once() {
        let unhealthy = |kind, summary: &str, members: &[&str]| {
            Problem::new(kind, summary).because("refused").with_remedy("start it").of_members(members)
        };
        let disk = |summary: &str| Problem::new(ProblemKind::Disk, summary).with_remedy("df");
        let mut status = Status::default();
        for problem in [
            unhealthy(ProblemKind::NotServed, "nobody serves", &["a"]),
            unhealthy(ProblemKind::Unhealthy, "a is unhealthy", &["a"]),
            unhealthy(ProblemKind::Unhealthy, "b is unhealthy", &["b"]),
            disk("a is full"),
            disk("b is full"),
            Problem::new(ProblemKind::SmallGroup, "two voters"),
        ] {
            status.add_problem(problem);
        }
        let expected = [
            "  ! nobody serves: refused",
            "    next: start it",
            "  ! b is unhealthy (same cause)",
            "  ! a is full",
            "  ! b is full",
            "    next: df",
            "  warning: two voters",
        ];
        assert_eq!(lines(&status), expected);
    }

    /// Returns a zonal cluster of eight members. `target` gives the member to which the route of a VIP in a table
    /// points. The table's own member is `table % 8`.
    pub(crate) fn cluster(vips: usize, tables: usize, target: fn(usize, usize) -> usize) -> Status {
        let route = |vip, table| Route {
            route_table: format!("rtb-{table:017}"),
            target: Some(format!("eni-{:017}", target(vip, table) % 8)),
            member: Some(format!("m{}", table % 8)),
            zone: Some(format!("eu-west-{}", table % 3)),
            state: RouteState::Active.into(),
            in_sync: target(vip, table) % 8 == table % 8,
            ..Route::default()
        };
        let vip = |vip| VipRoutes {
            address: format!("192.168.77.{}/32", 10 + vip),
            routes: (0..tables).map(|table| route(vip, table)).collect(),
            ..VipRoutes::default()
        };
        let member = |n| Member { name: format!("m{n}"), eni: format!("eni-{n:017}"), ..Member::default() };
        let mut status = Status {
            routing: "zonal".into(),
            members: (0..8).map(member).collect(),
            vips: (0..vips).map(vip).collect(),
            ..Status::default()
        };
        vipd_api::routes::out_of_sync(&status).into_iter().for_each(|problem| status.add_problem(problem));
        status.add_problem(Problem::new(ProblemKind::Silent, "m7 is silent"));
        status
    }

    #[test]
    fn a_large_status_stays_short() {
        let targets: [fn(usize, usize) -> usize; 3] =
            [|_, table| table, |_, _| 0, |vip, table| vip + 3 * table];
        for (vips, tables) in [(20, 17), (1, 350)] {
            for target in targets {
                let status = cluster(vips, tables, target);
                let page = text(&status);
                assert!(page.lines().count() <= 40, "{page}");
                assert!(page.lines().all(|line| clean(line).len() <= render::LINE_MAX), "{page}");
                assert!(page.contains("m7 is silent"), "{page}");
                assert!(page.contains(&format!("vipctl routes lists all {}", vips * tables)), "{page}");
                assert_eq!(route_table(&status).lines().count(), 1 + vips * tables);
            }
        }
    }

    #[test]
    fn a_single_wrong_route_has_the_first_row() {
        let status = cluster(20, 17, |vip, table| table + usize::from((vip, table) == (19, 16)));
        let table = folded_route_table(&status, TerminalWidth::of_stdout());
        let rows: Vec<String> = table.lines().skip(1).map(clean).collect();
        assert!(
            rows[0].starts_with("192.168.77.29/32  ") && rows[0].contains("m1, assigned to m0"),
            "{table}"
        );
        assert!(rows[1].starts_with("192.168.77.10/32 and 19 more") && rows[1].ends_with(" 20"), "{table}");
    }

    #[test]
    fn a_known_checksum_gets_a_column() {
        let mut status = cluster(1, 1, |_, table| table);
        assert!(!text(&status).contains("HAPROXY.CFG"));
        status.members[1].haproxy_cfg =
            Some(vipd_api::proto::HaproxyCfg { checksum: "5e1f09ab".into(), ..Default::default() });
        let table = member_table(&status, &[], TerminalWidth::of_stdout());
        let last =
            table.lines().take(3).map(|line| clean(line).split_whitespace().last().unwrap().to_owned());
        assert_eq!(Vec::from_iter(last), ["HAPROXY.CFG", "-", "5e1f09ab"], "{table}");
    }

    #[test]
    fn a_small_status_is_not_folded() {
        let page = text(&cluster(4, 4, |_, _| 7));
        assert_eq!(
            (page.matches("points to").count(), page.matches("assigned to").count()),
            (4, 16),
            "{page}"
        );
    }
}
