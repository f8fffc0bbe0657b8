//! `vipctl status`, and the view that other commands print parts of.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use vipd::proto::{Member, Status};
use vipd::rpc::status::clients::Clients;
use vipd::rpc::status::relay::forwarding;
use vipd::rpc::status::routes::is_zonal;
use vipd::rpc::words::{GroupState, HealthState, MemberRole, RouteState};

use crate::client::{Client, Session};
use crate::error::{Error, Kind};
use crate::render::{self, Column, Tone, clean, dash, tone};
use crate::{Output, watch};

/// Show the members, the owner, the routes and the last move
///
/// States: no-quorum, moving, paused, degraded, steady. It always prints what is known. Without a quorum that is the
/// asked member's own view, and the exit code is 3. With -o json it then prints nothing else.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl status
  vipctl status --watch
  vipctl status -o json | jq -r .owner")]
pub struct Arguments {
    /// Show the status twice a second: redraw a terminal, or print one line per change into a pipe. ^C ends it
    #[arg(long, short)]
    watch: bool,
}

/// The known status, and why it may be incomplete.
pub struct View {
    pub status: Status,
    /// Why this is only one member's view.
    pub short: Option<Error>,
}

pub async fn run(client: &Client, output: Output, arguments: &Arguments) -> Result<ExitCode, Error> {
    if arguments.watch {
        return watch::run(client, output).await;
    }
    let view = look(client, &mut None).await?;
    match output {
        Output::Table => render::print(&page(&view.status))?,
        Output::Json => render::print(&render::json(&view.status)?)?,
    }
    Ok(view.finish(output))
}

/// The group's view. If the leader does not answer, the view of the member that was reached. A `session` from before is
/// tried first, and dropped if it fails.
pub async fn look(client: &Client, session: &mut Option<Session>) -> Result<View, Error> {
    if let Some(mut kept) = session.take()
        && let Ok(status) = kept.status(client.short_deadline()).await
    {
        *session = Some(kept);
        return Ok(View { status, short: None });
    }
    let deadline = client.deadline();
    let mut reached = client.connect(deadline).await?;
    match reached.status(deadline).await {
        Ok(status) => {
            *session = Some(reached);
            Ok(View { status, short: None })
        }
        Err(short) => {
            let Some(mut status) = reached.local.take() else {
                return Err(short);
            };
            status.problems.push(format!("only {}'s own view: {short}", status.seen_by));
            Ok(View { status, short: Some(short) })
        }
    }
}

impl View {
    /// Says on standard error why the view is incomplete, and returns the exit code. With JSON only the view is
    /// printed, so that a program reads one value.
    pub fn finish(&self, output: Output) -> ExitCode {
        let no_quorum = || {
            let cause = format!("{} has no quorum", self.status.cluster);
            let next = "run vipctl status on the other members: if a group works there, only this one is cut off; otherwise \
                        bring members back until a majority runs; vipd keeps the routes as they are";
            Error::new(Kind::NoQuorum, cause, next)
        };
        let lacking = match &self.short {
            Some(short) => Some(short.clone()),
            None => (!self.status.has_quorum()).then(no_quorum),
        };
        let Some(lacking) = lacking else {
            return ExitCode::SUCCESS;
        };
        if output == Output::Table {
            lacking.report(output);
        }
        lacking.kind.exit_code()
    }
}

/// The whole status, for people.
pub fn page(status: &Status) -> String {
    let mut page = headline(status);
    for problem in &status.problems {
        page.push_str(&format!("  {} {}\n", tone(Tone::Warn, "!"), clean(problem)));
    }
    for warning in &status.warnings {
        page.push_str(&format!("  {} {}\n", tone(Tone::Dim, "warning:"), clean(warning)));
    }
    page.push('\n');
    page.push_str(&member_table(status));
    page.push_str(&policy(status));
    if status.vips.iter().any(|vip| !vip.routes.is_empty()) {
        page.push('\n');
        page.push_str(&route_table(status));
    }
    if let Some(last) = &status.last_move {
        let at = tone(Tone::Dim, &last.at);
        page.push_str(&format!("\nlast move  {at}  {}\n", render::move_in_words(last)));
        page.push_str(&render::waterfall(last));
    }
    page
}

fn headline(status: &Status) -> String {
    let named = |word: &str, name: Option<&str>| match name {
        Some(name) => format!("{} {}", tone(Tone::Dim, word), clean(name)),
        None => format!("{} {}", tone(Tone::Dim, word), tone(Tone::Bad, "none")),
    };
    let mut parts = vec![
        format!("{}  {}", tone(Tone::Bold, &status.cluster), state(&status.state)),
        named("owner", status.owner.as_deref()),
        named("leader", status.leader.as_deref()),
        named("term", Some(&status.term.to_string())),
        named("epoch", Some(&status.epoch.to_string())),
    ];
    // A member of version 0.2 does not say whether clients are served.
    if !status.clients.is_empty() {
        let colour = match Clients::of(status).are_served() {
            Some(true) => Tone::Good,
            Some(false) => Tone::Bad,
            None => Tone::Warn,
        };
        parts.insert(1, format!("{} {}", tone(Tone::Dim, "clients"), tone(colour, &status.clients)));
    }
    if is_zonal(status) {
        parts.push(named("routing", Some(&status.routing)));
    }
    if status.route_repairs > 0 {
        parts.push(named("repairs", Some(&status.route_repairs.to_string())));
    }
    if !status.seen_by.is_empty() {
        parts.push(named("seen by", Some(&status.seen_by)));
    }
    format!("{}\n", parts.join("   "))
}

/// A group's state in its colour.
pub fn state(state: &str) -> String {
    let colour = match GroupState::of(state) {
        GroupState::Steady => Tone::Good,
        GroupState::NoQuorum => Tone::Bad,
        GroupState::Moving | GroupState::Paused | GroupState::Degraded => Tone::Warn,
    };
    tone(colour, state)
}

fn member_table(status: &Status) -> String {
    let columns = [
        Column::left("MEMBER"),
        Column::left("ZONE"),
        Column::left("ROLE"),
        Column::left("HEALTH"),
        Column::left("REACHED"),
        Column::left("VIP"),
        Column::right("LAG"),
        Column::right("PRIO"),
        Column::left("ENI"),
        Column::left("VERSION"),
    ];
    let mut table = render::table(&columns, status.members.iter().map(|m| member_row(status, m)));
    for member in &status.members {
        for note in notes(member) {
            table.push_str(&format!("  {}: {}\n", clean(&member.name), tone(Tone::Warn, &note)));
        }
    }
    table
}

/// The owner's policy, which is in force. If the members' policies differ, a problem says so.
fn policy(status: &Status) -> String {
    let owner = status.members.iter().find(|m| Some(&m.name) == status.owner.as_ref());
    let Some((m, failback, min_hold_s)) = owner.and_then(|m| Some((m, m.failback?, m.min_hold_s?))) else {
        return String::new();
    };
    let said = format!("failback {failback}, min_hold_s {min_hold_s}, on_quorum_loss {}", m.on_quorum_loss);
    format!("\n{}  {}\n", tone(Tone::Dim, "policy"), clean(&said))
}

fn member_row(status: &Status, m: &Member) -> Vec<String> {
    let owner = status.owner.as_ref() == Some(&m.name);
    let health = match m.health() {
        HealthState::Healthy => Tone::Good,
        HealthState::Unhealthy => Tone::Bad,
        HealthState::Unknown => Tone::Dim,
    };
    let reached = if m.reachable { "yes".into() } else { tone(Tone::Bad, "no") };
    let vip = match (m.vip_local, owner) {
        (true, _) if is_zonal(status) => tone(Tone::Good, "yes"),
        (false, _) if is_zonal(status) => "-".into(),
        (true, true) => tone(Tone::Good, "yes"),
        // Highlight an address without the claim, or a claim without the address, because neither state should last.
        (true, false) => tone(Tone::Warn, "yes"),
        (false, true) => tone(Tone::Bad, "no"),
        (false, false) => "-".into(),
    };
    vec![
        if owner { tone(Tone::Bold, &m.name) } else { dash(&m.name) },
        dash(&m.zone),
        if m.role() == MemberRole::Leader { tone(Tone::Bold, &m.role) } else { dash(&m.role) },
        tone(health, &m.health),
        reached,
        vip,
        m.lag.to_string(),
        m.priority.to_string(),
        dash(&m.eni),
        dash(&m.version),
    ]
}

/// Notes that do not fit into a column.
fn notes(m: &Member) -> Vec<String> {
    let mut notes = Vec::new();
    if m.witness {
        notes.push("witness: votes, never owns".to_owned());
    }
    if m.drained {
        notes.push("drained".to_owned());
    }
    if let Some(relay) = m.relay.as_ref().filter(|relay| relay.connections > 0) {
        let left = relay.ends_in_s.map_or(String::new(), |s| format!(", for {s} s at most"));
        let connections = render::connections(relay.connections);
        notes.push(format!("still serves {connections} from before a move{left}"));
    }
    if let Some(to) = forwarding(m) {
        notes.push(format!("clients' packets enter here, and are forwarded to {to}"));
    }
    // A shorter lag is within the error of the measurement.
    if let Some(ms) = m.relay.as_ref().and_then(|relay| relay.route_lag_ms).filter(|ms| *ms >= 100) {
        let lag = Duration::from_millis(ms).as_secs_f64();
        notes.push(format!("after its last move, packets followed the old route for {lag:.1} s"));
    }
    if m.quarantined && m.reachable {
        notes.push("has just started: takes no leadership yet".to_owned());
    }
    if !m.health_reason.is_empty() {
        notes.push(m.health_reason.clone());
    }
    if !m.not_eligible.is_empty() && !m.witness && !m.drained {
        notes.push(format!("may not own: {}", m.not_eligible));
    }
    notes
}

/// Every VIP in every route table, and every Elastic IP, for people.
pub fn route_table(status: &Status) -> String {
    let mut columns = vec![
        Column::left("VIP"),
        Column::left("ROUTE TABLE"),
        Column::left("TARGET"),
        Column::left("MEMBER"),
        Column::left("STATE"),
        Column::left("IN SYNC"),
    ];
    if is_zonal(status) {
        columns.push(Column::left("ZONE"));
    }
    let member_of = |eni: &str| {
        let member = status.members.iter().find(|m| m.eni == eni && !eni.is_empty());
        member.map_or("-".into(), |m| clean(&m.name))
    };
    let routes = || status.vips.iter().flat_map(|vip| vip.routes.iter().map(move |r| (vip, r)));
    if routes().next().is_none() {
        return "no routes known\n".into();
    }
    let rows = routes().map(|(vip, route)| {
        let target = route.target.as_deref().unwrap_or_default();
        let route_state = match route.state() {
            RouteState::Active => Tone::Good,
            RouteState::Unknown => Tone::Dim,
            RouteState::Blackhole | RouteState::Missing => Tone::Bad,
        };
        let private_ip = route.private_ip.as_ref().map_or(String::new(), |ip| format!(" {}", clean(ip)));
        let zone_tone = if route.crosses_zones.is_some() { Tone::Warn } else { Tone::Good };
        let zone = route.zone.as_ref().map_or("-".into(), |zone| tone(zone_tone, zone));
        let cells = [
            clean(&vip.address),
            clean(&route.route_table),
            dash(target) + &private_ip,
            match route.member.as_ref().filter(|_| !route.in_sync && is_zonal(status)) {
                Some(server) => format!("{}, assigned to {}", member_of(target), clean(server)),
                None => member_of(target),
            },
            tone(route_state, &route.state),
            if route.in_sync { tone(Tone::Good, "yes") } else { tone(Tone::Bad, "no") },
        ];
        cells.into_iter().chain(is_zonal(status).then_some(zone)).collect()
    });
    let mut table = render::table(&columns, rows);
    for (_, route) in routes().filter(|(_, route)| !route.error.is_empty()) {
        let error = tone(Tone::Bad, &route.error);
        table.push_str(&format!("  {}: {error}\n", clean(&route.route_table)));
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd::proto::Waiting;

    fn member(name: &str, role: &str) -> Member {
        Member {
            name: name.into(),
            role: role.into(),
            voter: role != "learner",
            reachable: true,
            health: "healthy".into(),
            ..Member::default()
        }
    }

    /// The page as a terminal without colours shows it.
    fn plain(status: &Status) -> Vec<String> {
        page(status).lines().map(clean).collect()
    }

    /// The texts that `rpc/status.rs` makes from `waiting` and `learner_for_s`.
    const WAITS: &str = "the VIP waits 8 s on az-a (policy.min_hold_s) before it goes back to az-b: az-a is unhealthy; \
                         vipctl transfer-leader --to az-b moves it now";
    const LINGERS: &str = "az-c is a learner for 75 s, and no change is under way: vipctl member promote az-c, or vipctl \
                           member remove az-c";

    #[test]
    fn a_move_that_waits_is_a_problem_in_any_state_and_said_once() {
        let waiting = Waiting { to: "az-b".into(), left_ms: 7_400, reason: "az-a is unhealthy".into() };
        let status = Status {
            cluster: "edge".into(),
            state: "steady".into(),
            owner: Some("az-a".into()),
            problems: vec![WAITS.into()],
            members: vec![member("az-a", "leader"), member("az-b", "follower")],
            waiting: Some(waiting),
            ..Status::default()
        };
        let page = plain(&status);
        assert_eq!(page[0], "edge  steady   owner az-a   leader none   term 0   epoch 0");
        assert_eq!(page[1..3], [format!("  ! {WAITS}"), String::new()]);
        assert_eq!(page.iter().filter(|line| line.contains("az-b moves it now")).count(), 1, "{page:#?}");
    }

    #[test]
    fn a_learner_that_lingers_is_a_warning_and_no_problem() {
        let learner = Member { learner_for_s: Some(75), ..member("az-c", "learner") };
        let status = Status {
            cluster: "edge".into(),
            state: "steady".into(),
            warnings: vec![LINGERS.into()],
            members: vec![member("az-a", "leader"), learner],
            ..Status::default()
        };
        let page = plain(&status);
        assert_eq!(page[1..3], [format!("  warning: {LINGERS}"), String::new()]);
        assert!(page[5].starts_with("az-c    -     learner  healthy  yes"), "{page:#?}");
        assert_eq!(page.iter().filter(|line| line.contains("75 s")).count(), 1, "{page:#?}");
    }
}
