//! `vipctl status --watch`: polls the status.

use std::process::ExitCode;
use std::time::Duration;

use tokio::time::MissedTickBehavior;
use vipctl_admin_client::{AdminSession, VipctlAdminClient};
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render::{LINE_MAX, TerminalWidth, TextStyle, clean, dash, tone};
use vipctl_common::{json, reader};
use vipd_api::problem::ProblemSeverity;
use vipd_api::proto::Status;
use vipd_api::words::HealthState;
use vipd_model::cut;

use super::page;
use crate::fold;
use crate::view::{self, PartialClusterStatus};

// The interval is short enough to show a move in progress, but long enough that ten watchers put negligible load on a
// member.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

/// The kind of output.
enum WatchOutputMode {
    Terminal,
    /// One line for each change.
    Lines,
    /// One JSON value for each change.
    JsonLines,
}

/// Shows the status until the user presses ^C or the output is closed. Both count as success. If the endpoint becomes
/// unreachable, shows the error and retries.
pub(super) async fn run(client: &VipctlAdminClient, output: OutputFormat) -> Result<ExitCode, CliError> {
    reader::while_read(watch(client, output)).await
}

async fn watch(client: &VipctlAdminClient, output: OutputFormat) -> Result<ExitCode, CliError> {
    let screen = match output {
        OutputFormat::Json => WatchOutputMode::JsonLines,
        OutputFormat::Table if console::on_a_terminal() => WatchOutputMode::Terminal,
        OutputFormat::Table => WatchOutputMode::Lines,
    };
    let mut ticks = tokio::time::interval(REFRESH_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let interrupted = tokio::signal::ctrl_c();
    tokio::pin!(interrupted);
    let mut session = None;
    let mut shown = LastPrintedStatus::default();
    loop {
        let look = async {
            ticks.tick().await;
            if let Some(session) = &mut session {
                AdminSession::watch(session);
            }
            view::look(client, &mut session).await
        };
        let look = tokio::select! {
            look = look => look,
            interrupted = &mut interrupted => return match interrupted {
                Ok(()) => Ok(ExitCode::SUCCESS),
                Err(error) => Err(CliError::new(
                    CliErrorKind::Failed,
                    format!("cannot wait for ^C: {error}"),
                    "use vipctl status without --watch",
                )),
            },
        };
        shown.show(&screen, look)?;
    }
}

#[derive(Default)]
struct LastPrintedStatus {
    last: Option<Status>,
    /// The last output, stripped of volatile values such as timers. New output is printed only if this key changes.
    key: String,
}

impl LastPrintedStatus {
    fn show(
        &mut self,
        screen: &WatchOutputMode,
        look: Result<PartialClusterStatus, CliError>,
    ) -> Result<(), CliError> {
        match screen {
            WatchOutputMode::Terminal => {
                let page = self.page(look);
                if self.key.is_empty() {
                    // Clear the screen before the first page. The shell's earlier output stays in the scrollback.
                    console::print_bytes(b"\x1b[2J")?;
                    self.key = "drawn".into();
                }
                console::redraw(&page)
            }
            WatchOutputMode::Lines => {
                let (key, line) = match look {
                    Ok(view) => (line(&lasting(&view.status)), short_line(&view.status)),
                    Err(error) => (error_line(&error), error_line(&error)),
                };
                self.print_if_new(key, &line)
            }
            WatchOutputMode::JsonLines => match look {
                Ok(PartialClusterStatus { status, .. }) => {
                    self.print_if_new(json::line(&lasting(&status))?, &json::line(&status)?)
                }
                Err(error) => self.print_if_new(error.as_json(), &error.as_json()),
            },
        }
    }

    /// Renders the status in `look`. If `look` is an error, renders the error followed by the last known status.
    fn page(&mut self, look: Result<PartialClusterStatus, CliError>) -> String {
        match look {
            Ok(PartialClusterStatus { status, .. }) => {
                let page = page::text(&status);
                self.last = Some(status);
                page
            }
            Err(error) => {
                let known =
                    self.last.as_ref().map(|status| format!("\nlast known:\n\n{}", page::text(status)));
                format!("{}{}", error.in_words(TerminalWidth::of_stdout()), known.unwrap_or_default())
            }
        }
    }

    fn print_if_new(&mut self, key: String, text: &str) -> Result<(), CliError> {
        if key == self.key {
            return Ok(());
        }
        self.key = key;
        console::print(text)
    }
}

fn error_line(error: &CliError) -> String {
    format!("{} {}; next: {}\n", tone(TextStyle::Bad, "error:"), clean(&error.cause), clean(&error.next))
}

/// Returns a copy of `status` without its volatile values, such as timers and round-trip times.
fn lasting(status: &Status) -> Status {
    let mut status = Status { lease_remaining_ms: None, ..status.clone() };
    for member in &mut status.members {
        member.applied = 0;
        member.lag = 0;
        member.connections = None;
        member.cloud_seen_ms = None;
        member.wrong_routes.clear();
        member.round_trip_ms = None;
        member.round_trip_least_ms = None;
        member.disk_sync_ms = None;
        member.disk_pending_ms = None;
        member.disk_free_bytes = None;
        member.learner_for_s = member.learner_for_s.map(|_| 0);
        member.silent_ms = member.silent_ms.map(|_| 0);
        member.rights.iter_mut().for_each(|right| right.age_ms = 0);
        for frontend in member.rejections.iter_mut().flat_map(|all| &mut all.failing_frontends) {
            frontend.requests = 0;
            frontend.failed = 0;
        }
        if let Some(relay) = &mut member.relay {
            relay.ends_in_s = relay.ends_in_s.map(|_| 0);
        }
    }
    status.vips.iter_mut().flat_map(|vip| &mut vip.routes).for_each(|route| route.outdated_read_ms = None);
    status.waiting.iter_mut().for_each(|w| w.left_ms = 0);
    let problems = std::mem::take(&mut status.problem_details);
    status.problems.clear();
    status.warnings.clear();
    for mut problem in problems {
        problem.summary = format!("{} {:?} {:?}", problem.key, problem.members, problem.resources);
        status.add_problem(problem);
    }
    status
}

/// Formats `status` as a one-line summary, followed by any problems.
fn line(status: &Status) -> String {
    let problems: String = status.problems.iter().map(|problem| format!("; {}", clean(problem))).collect();
    format!("{}{problems}\n", summary(status))
}

/// Like [`line`], but in a large cluster it leaves out the advice and repeated problems, and cuts off what does not fit
/// into [`LINE_MAX`].
fn short_line(status: &Status) -> String {
    let whole = line(status);
    if !page::is_large(status) || whole.len() <= LINE_MAX {
        return whole;
    }
    let mut problems = status.problem_details.clone();
    problems.retain(|problem| problem.severity() != ProblemSeverity::Warning);
    let mut line = summary(status);
    for (problem, folded) in fold::alike(&problems, 1, page::likeness) {
        line.push_str(&format!("; {}", clean(&problem.statement())));
        if !folded.is_empty() {
            line.push_str(&format!(" (and {} more like this)", folded.len()));
        }
    }
    format!("{}\n", cut(&line, LINE_MAX - "...".len()))
}

/// For example: `steady owner=az-b leader=az-b term=7 epoch=93 members=3/3 routes=2/2`.
fn summary(status: &Status) -> String {
    let routes = || status.vips.iter().flat_map(|vip| &vip.routes);
    let in_sync = routes().filter(|route| route.in_sync).count();
    let well = status.members.iter().filter(|m| m.reachable && m.health() != HealthState::Unhealthy).count();
    let mut line = format!(
        "{} owner={} leader={} term={} epoch={} members={well}/{} routes={in_sync}/{}",
        page::state(&status.state),
        dash(status.owner.as_deref().unwrap_or_default()),
        dash(status.leader.as_deref().unwrap_or_default()),
        status.term,
        status.epoch,
        status.members.len(),
        routes().count(),
    );
    let drained: Vec<String> = status.members.iter().filter(|m| m.drained).map(|m| clean(&m.name)).collect();
    if !drained.is_empty() {
        line.push_str(&format!(" drained={}", drained.join(",")));
    }
    line
}

#[cfg(test)]
mod tests {
    use vipd_api::problem;
    use vipd_api::proto::{Member, Problem, RelayState, Right, Waiting};

    use super::*;

    /// Builds a status whose volatile values depend on `tick`. Every field is listed, so that adding a field forces a
    /// decision on whether it is volatile.
    fn status_at(tick: u64, health: &str) -> Status {
        Status {
            routing: "single".to_owned(),
            cluster: "edge".to_owned(),
            term: 7,
            leader: Some("az-a".to_owned()),
            owner: Some("az-a".to_owned()),
            state: "steady".to_owned(),
            clients: "served".to_owned(),
            problems: vec![format!("az-b is silent for {tick} s")],
            problem_details: vec![Problem::new(
                problem::ProblemKind::Silent,
                format!("az-b is silent for {tick} s"),
            )],
            outage_suspected: false,
            set_up_by_init: false,
            warnings: Vec::new(),
            changing: false,
            members: vec![member(tick, health)],
            vips: Vec::new(),
            last_move: None,
            seen_by: "az-a".to_owned(),
            epoch: 93,
            route_repairs: 0,
            lease_remaining_ms: Some(tick),
            paused: false,
            paused_since: None,
            waiting: Some(Waiting {
                to: "az-b".to_owned(),
                left_ms: tick,
                reason: "failback".to_owned(),
                remedy: None,
            }),
        }
    }

    fn member(tick: u64, health: &str) -> Member {
        let rights = vec![Right::new(&"rtb-0a", None, tick)];
        Member {
            routing: Some("single".to_owned()),
            zone_id: String::new(),
            configured_elastic_ips: Vec::new(),
            configured_table_zones: Vec::new(),
            configured_health: Vec::new(),
            vip_interface: String::new(),
            private_ips: Vec::new(),
            restarting: false,
            stopping: false,
            name: "az-a".to_owned(),
            zone: "eu-west-1a".to_owned(),
            role: "leader".to_owned(),
            voter: true,
            witness: false,
            drained: false,
            reachable: true,
            health: health.to_owned(),
            health_reason: String::new(),
            eni: "eni-0a".to_owned(),
            peer: "10.0.1.10:7400".to_owned(),
            admin: String::new(),
            applied: tick,
            lag: tick,
            vip_local: true,
            version: "0.1.0".to_owned(),
            priority: 100,
            lease_ms: 300,
            incarnation: "1f".to_owned(),
            not_eligible: String::new(),
            quarantined: false,
            cloud_error: String::new(),
            cloud_error_parts: None,
            not_eligible_parts: None,
            blockers: Vec::new(),
            cloud_seen_ms: Some(tick),
            rights,
            configured_vips: Vec::new(),
            configured_tables: Vec::new(),
            timings: String::new(),
            config_refused: String::new(),
            restart_for: Vec::new(),
            certificate_expires: None,
            certificate_days: None,
            certificate_from: None,
            trusted_cas: String::new(),
            revocation_digest: String::new(),
            unverified_list: None,
            too_many_lists: false,
            ledger_problem: String::new(),
            haproxy_cfg: None,
            timeline_digest: None,
            connections: Some(tick),
            failing_for_ms: None,
            instance_type: String::new(),
            certificate_serial: String::new(),
            gets_elastic_ip_clients: false,
            round_trip_ms: u32::try_from(tick).ok().map(f64::from),
            failback: Some(false),
            min_hold_s: Some(10),
            on_quorum_loss: "hold".to_owned(),
            learner_for_s: Some(tick),
            not_in_service: Some(String::new()),
            round_trip_least_ms: u32::try_from(tick).ok().map(f64::from),
            relay: Some(RelayState { connections: 3, ends_in_s: Some(tick), ..RelayState::default() }),
            resets_connections: None,
            unfit: None,
            serves_some_vips: false,
            refused_vips: Vec::new(),
            has_other_vips: true,
            haproxy_absent: false,
            haproxy_blamed: false,
            haproxy_busy: String::new(),
            proxies_down: Some(0),
            proxies_down_reason: String::new(),
            all_proxies_down: false,
            backends: None,
            healthy_peers: Vec::new(),
            disk_sync_ms: u32::try_from(tick).ok().map(f64::from),
            disk_pending_ms: Some(tick),
            disk_free_bytes: Some(tick),
            leads_without_quorum: false,
            unresolved: Vec::new(),
            second_hosts: Vec::new(),
            silent_ms: Some(tick),
            second_haproxy: None,
            failure_spread_ms: Some(500),
            host_stopping: false,
            wrong_routes: Vec::new(),
            contacts: Vec::new(),
            service_ports: Vec::new(),
            blind_check: String::new(),
            socket_moved: false,
            settings_cut: false,
            declared: None,
            ec2_failure: None,
            rejections: None,
            choices: Vec::new(),
            peer_port_refuses: false,
            closed_port: None,
            notice: None,
            closed_port_verdict: String::new(),
        }
    }

    #[test]
    fn volatile_values_are_not_changes() {
        assert_eq!(lasting(&status_at(1, "healthy")), lasting(&status_at(2, "healthy")));
        assert_ne!(lasting(&status_at(1, "healthy")), lasting(&status_at(2, "unhealthy")));
        assert_eq!(line(&lasting(&status_at(1, "healthy"))), line(&lasting(&status_at(2, "healthy"))));
    }

    #[test]
    fn kind_members_and_reason_identify_a_problem() {
        let key = |kind, summary: &str, member: &str, reason: &str| {
            let mut status = Status::default();
            status.add_problem(Problem::new(kind, summary).of_members([member]).because(reason));
            line(&lasting(&status))
        };
        let first = key(problem::ProblemKind::Silent, "for 9 s", "az-a", "");
        assert_eq!(first, key(problem::ProblemKind::Silent, "for 2 minutes", "az-a", ""));
        assert_ne!(first, key(problem::ProblemKind::Disk, "for 9 s", "az-a", ""));
        assert_ne!(first, key(problem::ProblemKind::Silent, "for 9 s", "az-b", ""));
        assert_ne!(first, key(problem::ProblemKind::Silent, "for 9 s", "az-a", "refused"));
    }

    #[test]
    fn a_large_cluster_has_a_short_line() {
        let line = short_line(&page::tests::cluster(20, 17, |_, _| 0));
        assert!(
            line.len() <= LINE_MAX && line.ends_with("(and 19 more like this); m7 is silent\n"),
            "{line}"
        );
    }
}
