//! Limits the size of a report. The receiver refuses a longer one and takes its sender for silent, so the sender shortens it.

use prost::Message as _;

use vipd_api::proto;
use vipd_model::{SHORTENED_PORTS, truncate};

/// The maximum size of a report. It is limited because the receiver stores the report and includes it in every status
/// response. A report that covers 200 route tables (EC2's quota for a VPC) takes 11 KiB.
pub const REPORT_MAX_BYTES: usize = 16 * 1024;

/// How many list entries a report may have. The size limit alone is not enough, because an empty entry takes 3 bytes on
/// the wire but 64 in memory.
const LIST_ENTRIES_MAX: usize = 1024;

/// The error for a report that exceeds the size limits. vipd itself never sends such a report.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "a report of {bytes} bytes and {parts} parts: an honest one has {REPORT_MAX_BYTES} and {LIST_ENTRIES_MAX} at most"
)]
pub(crate) struct ReportSizeError {
    bytes: usize,
    parts: usize,
}

pub(super) fn check_size(report: &proto::Member) -> Result<(), ReportSizeError> {
    let lists = [
        &report.configured_vips,
        &report.configured_tables,
        &report.restart_for,
        &report.healthy_peers,
        &report.unresolved,
        &report.configured_elastic_ips,
        &report.configured_table_zones,
        &report.configured_health,
        &report.private_ips,
        &report.service_ports,
    ];
    let unreached = report.relay.as_ref().map_or(0, |relay| relay.unreached.len());
    let backends = report.backends.as_ref().map_or(0, |of| {
        of.up.len() + of.down.len() + of.missing.len() + of.on_backups.len() + of.others_down.len()
    });
    let rejections = (report.rejections.as_ref())
        .map_or(0, |of| of.failing_frontends.len() + of.turning_away.len() + of.broken.len());
    let parts = report.rights.len()
        + backends
        + rejections
        + report
            .haproxy_cfg
            .iter()
            .flat_map(|cfg| &cfg.rollout)
            .map(|rollout| rollout.files.len())
            .sum::<usize>()
        + report.choices.len()
        + report.declared.as_ref().map_or(0, |declared| declared.parts.len() + declared.more_ports.len())
        + report.blockers.iter().map(|blocker| 1 + blocker.vips.len()).sum::<usize>()
        + report.second_hosts.len()
        + report.contacts.len()
        + report.wrong_routes.len()
        + unreached
        + lists.map(Vec::len).iter().sum::<usize>();
    let bytes = report.encoded_len();
    if bytes > REPORT_MAX_BYTES || parts > LIST_ENTRIES_MAX {
        Err(ReportSizeError { bytes, parts })
    } else {
        Ok(())
    }
}

/// Shrinks this member's report to fit the size limits. What the other members need least goes first. Names and addresses are
/// kept.
pub fn truncate_report(mut mine: proto::Member) -> proto::Member {
    let steps = [
        drop_server_counts,
        drop_explanations,
        drop_repeats,
        drop_connections,
        drop_other_backends,
        drop_later_errors,
        cut_ports,
        cut_texts,
        drop_details,
        cut_settings,
        drop_the_rest,
    ];
    for shorten in steps {
        if fits(&mine) {
            break;
        }
        shorten(&mut mine);
    }
    mine
}

fn fits(report: &proto::Member) -> bool {
    check_size(report).is_ok()
}

/// These only improve another member's journal and advice.
fn drop_explanations(mine: &mut proto::Member) {
    mine.choices.clear();
    if let Some(cfg) = &mut mine.haproxy_cfg {
        cfg.changed.clear();
        cfg.rollout.iter_mut().for_each(|rollout| rollout.files.clear());
    }
    if let Some(rejections) = &mut mine.rejections {
        (rejections.turning_away, rejections.broken) = Default::default();
    }
}

fn drop_repeats(mine: &mut proto::Member) {
    // The parts repeat an error's text, and only the cause is needed to group it with the first error.
    for parts in mine.rights.iter_mut().skip(1).filter_map(|right| right.error_parts.as_mut()) {
        (parts.reason, parts.remedy) = Default::default();
    }
    // The members read the same facts from `declared`.
    if let Some(backends) = &mut mine.backends {
        (backends.up, backends.down, backends.missing) = Default::default();
    }
}

/// Only `status` shows this figure and the next ones, so they must not displace anything by which a member decides.
fn drop_connections(mine: &mut proto::Member) {
    mine.connections = None;
}

fn drop_server_counts(mine: &mut proto::Member) {
    for part in mine.declared.iter_mut().flat_map(|declared| &mut declared.parts) {
        part.servers_up = None;
        part.servers = None;
    }
}

/// Without these names, another member may only wait for a quicker check than it should.
fn drop_other_backends(mine: &mut proto::Member) {
    if let Some(backends) = &mut mine.backends {
        backends.others_down.clear();
    }
}

fn cut_ports(mine: &mut proto::Member) {
    for group in mine.declared.iter_mut().flat_map(|declared| &mut declared.more_ports) {
        group.ports.truncate(SHORTENED_PORTS);
    }
}

/// Starts with the last route table. An error is dropped whole, because a truncated line of an IAM policy is useless.
fn drop_later_errors(mine: &mut proto::Member) {
    for at in (1..mine.rights.len()).rev() {
        if fits(mine) {
            return;
        }
        if let Some(right) = mine.rights.get_mut(at) {
            (right.error, right.error_parts) = Default::default();
        }
    }
}

fn cut_texts(mine: &mut proto::Member) {
    mine.cloud_error_parts = None;
    mine.not_eligible_parts = None;
    mine.rights.iter_mut().for_each(|right| right.error_parts = None);
    let texts = [
        &mut mine.zone,
        &mut mine.health_reason,
        &mut mine.blind_check,
        &mut mine.not_eligible,
        &mut mine.cloud_error,
        &mut mine.config_refused,
        &mut mine.ledger_problem,
        &mut mine.proxies_down_reason,
    ];
    let errors = mine.rights.iter_mut().map(|right| &mut right.error);
    for text in texts.into_iter().chain(&mut mine.not_in_service).chain(errors) {
        *text = truncate(text);
    }
}

fn drop_details(mine: &mut proto::Member) {
    while !fits(mine)
        && (mine.unresolved.pop().is_some()
            || mine.rights.pop().is_some()
            || mine.blockers.pop().is_some()
            || mine.ec2_failure.take().is_some()
            || mine.restart_for.pop().is_some())
    {}
}

fn cut_settings(mine: &mut proto::Member) {
    mine.settings_cut = true;
    while !fits(mine)
        && (mine.configured_health.pop().is_some()
            || mine.configured_table_zones.pop().is_some()
            || mine.configured_tables.pop().is_some()
            || mine.configured_vips.pop().is_some())
    {}
}

fn drop_the_rest(mine: &mut proto::Member) {
    while !fits(mine)
        && (mine.backends.as_mut().is_some_and(|backends| backends.on_backups.pop().is_some())
            || mine.second_hosts.pop().is_some()
            || mine.declared.take().is_some()
            || mine.refused_vips.pop().is_some())
    {}
}

#[cfg(test)]
mod tests {
    use super::super::MemberReportExchange;
    use super::*;

    #[test]
    fn fault_66_sent_and_received_reports_are_bounded() {
        let member = |change: &dyn Fn(&mut proto::Member)| {
            let mut member = proto::Member { name: "az-b".into(), ..proto::Member::default() };
            change(&mut member);
            member
        };
        let right = |text: usize| proto::Right { error: "x".repeat(text), ..proto::Right::default() };
        let long = [
            member(&|m| m.health_reason = "x".repeat(REPORT_MAX_BYTES)),
            member(&|m| m.rights = vec![right(0); 4000]),
            member(&|m| m.rights = vec![right(300); 200]),
            member(&|m| m.configured_tables = vec!["x".repeat(300); 200]),
            member(&|m| m.restart_for = vec![String::new(); 4000]),
        ];
        for member in long {
            let reports = MemberReportExchange::default();
            let refused = reports.exchange(member.clone()).unwrap_err().to_string();
            assert!(refused.contains("an honest one has 16384"), "{refused}");
            assert!(reports.watch_received().borrow().is_empty());
            reports.set_own_report(member, |_, _| false);
            let mine = reports.exchange(proto::Member::default()).unwrap();
            assert_eq!((check_size(&mine), mine.name.as_str()), (Ok(()), "az-b"));
        }
        // A report with as many route tables as a VPC can have is not truncated.
        let table = |i: u32| format!("rtb-0123456789abc{i:04x}");
        let rights =
            (0..200).map(|i| proto::Right { route_table: table(i), allowed: true, ..Default::default() });
        let honest = member(&|m| {
            m.rights = rights.clone().collect();
            m.configured_tables = (0..200).map(table).collect();
            m.config_refused = "x".repeat(2000);
        });
        let reports = MemberReportExchange::default();
        reports.set_own_report(honest.clone(), |_, _| false);
        assert_eq!(reports.exchange(honest.clone()).unwrap(), honest, "the report is not truncated");
    }

    /// Each error ends with the line to add to the role's policy, so an error must be kept whole or left out. `status`
    /// shows the first error.
    #[test]
    fn fault_38_truncation_keeps_policy_lines_whole() {
        let denied = |i: u32| {
            let table = format!("rtb-0123456789abc{i:04x}");
            let line =
                format!(r#"{{"Effect": "Allow", "Action": "ec2:ReplaceRoute", "Resource": "{table}"}}"#);
            let error = format!("{}; add to the policy: {line}", "x".repeat(500));
            proto::Right { route_table: table, error, ..proto::Right::default() }
        };
        let rights: Vec<_> = (0..60).map(denied).collect();
        let mine = truncate_report(proto::Member { name: "az-b".into(), rights, ..proto::Member::default() });
        assert_eq!((check_size(&mine), mine.rights.len()), (Ok(()), 60));
        let (whole, left_out): (Vec<_>, Vec<_>) = mine.rights.iter().partition(|r| !r.error.is_empty());
        assert!(whole.len() > 20 && whole.iter().all(|r| r.error.ends_with("\"}")), "{:?}", whole.last());
        assert!(left_out.iter().all(|r| !r.allowed && !r.route_table.is_empty()));
        assert!(!mine.rights[0].error.is_empty());
    }

    #[test]
    fn later_errors_give_way_to_the_ports() {
        let ports = proto::DeclaredPorts { ports: (1..=2000).collect(), ..proto::DeclaredPorts::default() };
        let declared = Some(proto::Declared { more_ports: vec![ports], ..proto::Declared::default() });
        let rights = vec![proto::Right { error: "x".repeat(500), ..proto::Right::default() }; 20];
        let own = proto::Member { declared: declared.clone(), rights, ..proto::Member::default() };
        assert!(!fits(&own));
        let sent = truncate_report(own);
        assert_eq!((check_size(&sent), sent.declared), (Ok(()), declared));
    }
}
