//! Renders the table of the service: a column for each member, with its connections and the servers of each required backend.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use vipctl_common::render::{self, TableColumn, TerminalWidth, TextStyle, clean, tone};
use vipd_api::proto::{DeclaredPart, Member, Status};
use vipd_model::{ServicePartFault, ServicePartState};

use crate::fold;

/// The maximum number of rows for backends. A table with more backends than this is folded.
const BACKEND_ROWS_MAX: usize = 8;

/// A longer name loses its middle, because generated names often differ only at their end.
const NAME_MAX: usize = 41;

/// What one member says of one backend.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum BackendStatusCell {
    /// The member does not require the backend.
    Undeclared,
    Unknown,
    /// The backend works, but the member does not count its servers.
    Up,
    Servers {
        up: u64,
        total: Option<u64>,
    },
    Lacking(ServicePartFault),
}

/// How urgently an operator has to see a cell.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum BackendSeverity {
    None,
    SomeServersDown,
    Lost,
}

struct BackendStatusRow {
    label: String,
    cells: Vec<BackendStatusCell>,
}

/// Returns the table after an empty line, or nothing if no member has anything to show.
pub(super) fn table(status: &Status, width: TerminalWidth) -> String {
    let members: Vec<&Member> = status.members.iter().filter(|member| !member.witness).collect();
    let names: BTreeSet<&str> = members.iter().flat_map(|m| backends(m)).map(|part| &*part.name).collect();
    let mut lines: Vec<(String, Vec<String>)> = Vec::new();
    if members.iter().any(|member| member.connections.is_some()) {
        lines.push(("connections".to_owned(), members.iter().map(|member| connections(member)).collect()));
    }
    let rows = names.iter().map(|name| BackendStatusRow::of(name, &members)).collect();
    let (rows, note) = if names.len() > BACKEND_ROWS_MAX { folded(rows) } else { (rows, None) };
    lines.extend(
        rows.into_iter().map(|row| (row.label, row.cells.into_iter().map(BackendStatusCell::text).collect())),
    );
    if lines.is_empty() {
        return String::new();
    }
    let note = note.map_or_default(|note| width.paragraph("  ", &tone(TextStyle::Dim, &note)));
    fitted(&members, &lines, width) + &note
}

fn backends(member: &Member) -> impl Iterator<Item = &DeclaredPart> {
    member.declared.iter().flat_map(|declared| &declared.parts).filter(|part| part.is_backend())
}

fn connections(member: &Member) -> String {
    match member.connections {
        Some(count) if member.silent_ms.is_none() => count.to_string(),
        Some(_) | None => BackendStatusCell::Unknown.text(),
    }
}

/// Divides the members among as few tables as the terminal's width allows.
fn fitted(members: &[&Member], lines: &[(String, Vec<String>)], width: TerminalWidth) -> String {
    let mut tables = String::new();
    for per_table in (1..=members.len()).rev() {
        tables.clear();
        for (place, part) in members.chunks(per_table).enumerate() {
            let mut columns = vec![TableColumn::left("SERVICE")];
            columns.extend(part.iter().map(|member| TableColumn::of_member(&member.name)));
            let rows = lines.iter().map(|(label, cells)| {
                let cells = cells.iter().skip(place * per_table).take(per_table);
                std::iter::once(label).chain(cells).cloned().collect()
            });
            tables.push('\n');
            tables.push_str(&render::table(&columns, rows));
        }
        if tables.lines().all(|line| width.fits(line)) {
            break;
        }
    }
    tables
}

/// Puts the backends that lack servers first, and lets equal ones share a row. One more row adds up all others. Also returns the
/// note that explains this.
fn folded(rows: Vec<BackendStatusRow>) -> (Vec<BackendStatusRow>, Option<String>) {
    let all = rows.len();
    let (complete, troubled): (Vec<BackendStatusRow>, Vec<BackendStatusRow>) =
        rows.into_iter().partition(|row| row.concern() == BackendSeverity::None);
    let mut groups = fold::groups(troubled, |row| row.cells.clone());
    groups.sort_by_key(|group| Reverse(group.first().map(BackendStatusRow::concern)));
    let room = BACKEND_ROWS_MAX - usize::from(!complete.is_empty());
    let left_out: usize = groups.iter().skip(room).map(Vec::len).sum();
    let mut shown: Vec<BackendStatusRow> =
        groups.into_iter().take(room).filter_map(BackendStatusRow::for_equal).collect();
    shown.extend(BackendStatusRow::sum(
        complete,
        if shown.is_empty() { "backends" } else { "other backends" },
    ));
    let more = if left_out > 0 { format!("{left_out} more backends lack servers; ") } else { String::new() };
    (shown, Some(format!("{more}vipctl status -o json lists all {all} backends")))
}

impl BackendStatusRow {
    fn of(name: &str, members: &[&Member]) -> Self {
        let cells = members.iter().map(|member| BackendStatusCell::of(member, name)).collect();
        Self { label: format!("backend {}", shortened(name)), cells }
    }

    fn concern(&self) -> BackendSeverity {
        self.cells.iter().map(|cell| cell.concern()).max().unwrap_or(BackendSeverity::None)
    }

    fn for_equal(rows: Vec<Self>) -> Option<Self> {
        let more = rows.len().checked_sub(1)?;
        let first = rows.into_iter().next()?;
        Some(if more == 0 {
            first
        } else {
            Self { label: format!("{} and {more} more", first.label), ..first }
        })
    }

    fn sum(rows: Vec<Self>, noun: &str) -> Option<Self> {
        let count = rows.len();
        rows.into_iter().reduce(|sum, row| Self {
            label: format!("{count} {noun}"),
            cells: sum.cells.into_iter().zip(row.cells).map(|(one, other)| one.plus(other)).collect(),
        })
    }
}

fn shortened(name: &str) -> String {
    let name: Vec<char> = clean(name).chars().collect();
    if name.len() <= NAME_MAX {
        return name.into_iter().collect();
    }
    let kept = (NAME_MAX - "...".len()) / 2;
    let start: String = name.iter().take(kept).collect();
    let end: String = name.iter().skip(name.len() - kept).collect();
    format!("{start}...{end}")
}

impl BackendStatusCell {
    fn of(member: &Member, name: &str) -> Self {
        // A silent member's report is outdated, and a member whose HAProxy is dead repeats the last states that it has read.
        let is_blind = member.haproxy_blamed && member.proxies_down.is_none();
        if member.silent_ms.is_some() || member.declared.is_none() || is_blind {
            return Self::Unknown;
        }
        let Some(part) = backends(member).find(|part| part.name == name) else { return Self::Undeclared };
        let total = part.servers.map(u64::from);
        match (part.state(), part.servers_up) {
            (ServicePartState::Lacking(ServicePartFault::Down), Some(0)) if total > Some(0) => {
                Self::Servers { up: 0, total }
            }
            (ServicePartState::Lacking(lack), _) => Self::Lacking(lack),
            (ServicePartState::Unknown, _) => Self::Unknown,
            (_, Some(up)) => Self::Servers { up: up.into(), total },
            (_, None) => Self::Up,
        }
    }

    fn concern(self) -> BackendSeverity {
        match self {
            Self::Lacking(_) | Self::Servers { up: 0, total: Some(1..) } => BackendSeverity::Lost,
            Self::Servers { up, total: Some(total) } if up < total => BackendSeverity::SomeServersDown,
            Self::Undeclared | Self::Unknown | Self::Up | Self::Servers { .. } => BackendSeverity::None,
        }
    }

    /// Adds up two cells of no concern.
    fn plus(self, other: Self) -> Self {
        match (self, other) {
            (Self::Unknown, _) | (_, Self::Unknown) => Self::Unknown,
            (Self::Servers { up, total }, Self::Servers { up: more_up, total: more }) => {
                Self::Servers { up: up + more_up, total: total.zip(more).map(|(total, more)| total + more) }
            }
            (Self::Servers { .. }, _) | (_, Self::Undeclared) => self,
            _ => other,
        }
    }

    fn text(self) -> String {
        let text = match self {
            Self::Undeclared => "-".to_owned(),
            Self::Unknown => "?".to_owned(),
            Self::Up => "up".to_owned(),
            Self::Servers { up, total: Some(total) } => format!("{up} of {total}"),
            Self::Servers { up, total: None } => format!("{up} up"),
            Self::Lacking(lack) => lack.into_str().to_owned(),
        };
        match self.concern() {
            BackendSeverity::None => text,
            BackendSeverity::SomeServersDown => tone(TextStyle::Warn, &text),
            BackendSeverity::Lost => tone(TextStyle::Bad, &text),
        }
    }
}

#[cfg(test)]
mod tests {
    use vipd_api::proto::Declared;

    use super::*;

    fn backend(name: &str, up: u32, total: u32) -> DeclaredPart {
        DeclaredPart {
            kind: "backend".into(),
            name: name.into(),
            state: if up > 0 { "served" } else { "down" }.into(),
            servers_up: Some(up),
            servers: Some(total),
            ..DeclaredPart::default()
        }
    }

    fn member(name: &str, parts: Vec<DeclaredPart>) -> Member {
        let declared = Some(Declared { parts, ..Declared::default() });
        Member { name: name.into(), connections: Some(12), declared, ..Member::default() }
    }

    fn lines(members: Vec<Member>, columns: usize) -> Vec<String> {
        let table = table(&Status { members, ..Status::default() }, TerminalWidth::of_columns(columns));
        table.lines().skip(1).map(clean).collect()
    }

    #[test]
    fn each_member_shows_only_what_it_knows() {
        let parts = || vec![backend("api", 2, 3), backend("db", 0, 2)];
        let uncounted = |part| DeclaredPart { servers_up: None, servers: None, ..part };
        let members = vec![
            member("az-a", parts()),
            Member { connections: None, ..member("older", parts().into_iter().map(uncounted).collect()) },
            Member { silent_ms: Some(9000), ..member("silent", parts()) },
            Member { connections: None, haproxy_blamed: true, ..member("dead", parts()) },
            member("new", vec![DeclaredPart { servers: None, ..backend("api", 4, 0) }]),
            Member { witness: true, ..member("witness", parts()) },
        ];
        let expected = [
            "SERVICE        az-a  older  silent  dead   new",
            "connections      12      ?       ?     ?    12",
            "backend api  2 of 3     up       ?     ?  4 up",
            "backend db   0 of 2   down       ?     ?     -",
        ];
        assert_eq!(lines(members, 80), expected);
    }

    #[test]
    fn a_large_site_shows_the_worst_backends_first() {
        let site = |changed: &[(usize, u32)]| {
            let mut parts: Vec<_> = (0..200).map(|n| backend(&format!("b{n:03}"), 20, 20)).collect();
            for (place, up) in changed {
                parts[*place] = backend(&parts[*place].name, *up, 20);
            }
            lines(vec![member("az-a", parts)], 80).split_off(2)
        };
        let note = "  vipctl status -o json lists all 200 backends";
        assert_eq!(site(&[]), ["200 backends  4000 of 4000", note]);
        let expected = [
            "backend b199                  0 of 20",
            "backend b003 and 1 more      19 of 20",
            "197 other backends       3940 of 3940",
            note,
        ];
        assert_eq!(site(&[(3, 19), (7, 19), (199, 0)]), expected);
        let many = site(&Vec::from_iter((0..20).zip((0..20).rev())));
        assert_eq!(many.len(), BACKEND_ROWS_MAX + 1);
        assert!(many[0].ends_with(" 0 of 20") && many[8].contains("13 more backends lack"), "{many:#?}");
    }

    #[test]
    fn long_names_fit_a_narrow_terminal() {
        let name = format!("start\x1b[2J\n{}-end", "\u{e4}".repeat(5000));
        let members = (0..5).map(|n| member(&format!("haproxy-eu-west-{n}"), vec![backend(&name, n, 9)]));
        let members: Vec<Member> = members.collect();
        let raw =
            table(&Status { members: members.clone(), ..Status::default() }, TerminalWidth::of_columns(90));
        assert!(!raw.contains('\x1b'), "{raw}");
        let lines = lines(members, 90);
        assert!(lines.iter().all(|line| line.chars().count() <= 90), "{lines:#?}");
        let rows: Vec<_> = lines.iter().filter(|line| line.starts_with("backend start")).collect();
        assert!(rows.len() == 3 && rows[2].contains("-end ") && rows[2].ends_with("4 of 9"), "{lines:#?}");
    }
}
