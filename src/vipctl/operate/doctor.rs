//! `vipctl doctor`

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use vipctl_admin_client::{DEFAULT_ENDPOINT, GlobalArguments, VipctlAdminClient};
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render::{self, TableColumn, TerminalWidth, TextStyle, clean, tone};
use vipd_api::advice::CHANGES_GO_THROUGH_INIT;
use vipd_api::proto::{Diagnosis, Finding};
use vipd_doctor_checks::finding::FindingLevel;
use vipd_doctor_checks::stopped;

use crate::fold;

/// The configuration file of the vipd that listens on the default endpoint.
const DEFAULT_CONFIG: &str = "/etc/vipd/vipd.toml";

/// If a member has more similar findings than this, for example one for each VIP, only the first is printed.
const ALIKE_MAX: usize = 8;

/// Look for known causes of a failed failover
///
/// Each member examines itself: its EC2 permissions (by DryRun), the source/dest check, the route tables, the VIP's
/// address, the clock, sysctls, HAProxy's bind lines, network agents, and its scheduling priority. Each member also
/// connects to the others' service ports, to detect a host firewall. The cluster as a whole is checked too.
///
/// Each finding has a level. ok: all is well. warn: something is wrong or could not be verified. fail: the next
/// failover would fail, at least if that member is its target, or clients are not served now. The exit code is 1 if any finding has the level fail.
///
/// DryRuns are limited, because they use up EC2 request capacity that failovers need. Each member checks at most four
/// tables every 15 seconds, and none close to a move. Older results are shown with their age.
///
/// If this host's vipd does not answer, vipctl examines its configuration and the host, and exits with 5.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl doctor
  vipctl doctor --all
  vipctl doctor -o json | jq '.findings[] | select(.level != \"ok\")'")]
pub struct DoctorArguments {
    /// Also list the checks that passed. Piped output always includes them
    #[arg(long)]
    all: bool,
    /// The file to examine if vipd does not answer. For root and the default endpoint it is /etc/vipd/vipd.toml
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

#[derive(Serialize)]
struct DoctorOutput<'a> {
    cluster: &'a str,
    /// The most severe level among the findings.
    verdict: &'a str,
    findings: &'a [Finding],
    /// The connection error, if vipd was unreachable.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a CliError>,
}

pub async fn run(global: &GlobalArguments, arguments: &DoctorArguments) -> Result<ExitCode, CliError> {
    let client = VipctlAdminClient::new(global)?;
    let deadline = client.deadline();
    // Only root can safely assume that an unreachable vipd is stopped. Other users may simply lack permission to
    // open its socket.
    let is_local_root = global.endpoints == [DEFAULT_ENDPOINT] && rustix::process::geteuid().is_root();
    let default_config = is_local_root.then_some(Path::new(DEFAULT_CONFIG));
    let (diagnosis, error) =
        match (client.connect(deadline).await, arguments.config.as_deref().or(default_config)) {
            (Ok(mut session), _) => (session.diagnose(deadline).await?, None),
            (Err(error), Some(config)) if error.kind == CliErrorKind::Unreachable => {
                match stopped::examine(config).await {
                    Some(diagnosis) => (diagnosis, Some(error)),
                    None => return Err(error),
                }
            }
            (Err(error), _) => return Err(error),
        };
    match global.output {
        OutputFormat::Table => {
            console::print(&in_words(&diagnosis, arguments.all || !console::on_a_terminal()))?;
            error.iter().for_each(|error| console::report(error, OutputFormat::Table));
        }
        OutputFormat::Json => {
            let verdict = verdict(&diagnosis);
            let error = error.as_ref();
            let Diagnosis { cluster, findings, .. } = &diagnosis;
            console::print_json(&DoctorOutput { cluster, verdict, findings, error })?;
        }
    }
    Ok(match error {
        Some(error) => error.kind.exit_code(),
        None if count(&diagnosis, FindingLevel::Fail) > 0 => ExitCode::FAILURE,
        None => ExitCode::SUCCESS,
    })
}

fn count(diagnosis: &Diagnosis, level: FindingLevel) -> usize {
    of_level(diagnosis, level).count()
}

fn of_level(diagnosis: &Diagnosis, level: FindingLevel) -> impl Iterator<Item = &Finding> {
    diagnosis.findings.iter().filter(move |f| f.level == level.into_str())
}

fn verdict(diagnosis: &Diagnosis) -> &'static str {
    [FindingLevel::Fail, FindingLevel::Warn]
        .into_iter()
        .find(|level| count(diagnosis, *level) > 0)
        .unwrap_or(FindingLevel::Ok)
        .into_str()
}

/// Merges identical findings from several members. Returns each finding with the names of the members that report it.
fn together<'a>(findings: impl Iterator<Item = &'a Finding>) -> Vec<(&'a Finding, String)> {
    let mut all: Vec<(&Finding, String)> = Vec::new();
    for f in findings {
        let who = if f.member.is_empty() { "the cluster" } else { &f.member };
        let same = |g: &Finding| (&g.check, &g.finding, &g.mend) == (&f.check, &f.finding, &f.mend);
        match all.iter_mut().find(|(g, _)| same(g)) {
            Some((_, names)) => names.push_str(&format!(", {who}")),
            None => all.push((f, who.to_owned())),
        }
    }
    all
}

/// Returns a key that is equal for findings that say the same of different addresses or route tables.
fn likeness(f: &Finding) -> impl PartialEq {
    (&f.check, [&f.finding, &f.why, &f.mend].map(|text| fold::wording(text)))
}

/// Formats the diagnosis as text. Problems come first, each with an explanation and a fix. If `lists_passed` is set,
/// the checks that passed follow, one per line.
fn in_words(diagnosis: &Diagnosis, lists_passed: bool) -> String {
    let width = TerminalWidth::of_stdout();
    let [fail, warn, ok] =
        [FindingLevel::Fail, FindingLevel::Warn, FindingLevel::Ok].map(|level| count(diagnosis, level));
    let mut text =
        format!("{}  {fail} fail, {warn} warn, {ok} ok", tone(TextStyle::Bold, &diagnosis.cluster));
    if ok > 0 && !lists_passed {
        text.push_str(&format!(" {}", tone(TextStyle::Dim, "(--all lists them)")));
    }
    text.push('\n');
    for (level, colour) in [(FindingLevel::Fail, TextStyle::Bad), (FindingLevel::Warn, TextStyle::Warn)] {
        let findings = together(of_level(diagnosis, level));
        for ((f, who), folded) in fold::alike(&findings, ALIKE_MAX, |(f, who)| (who, likeness(f))) {
            let found = clean(&format!("{who}  {}: {}", f.check, fold::lists(&f.finding)));
            text.push('\n');
            text.push_str(&width.paragraph(&format!("{}  ", tone(colour, level.into_str())), &found));
            for (label, words) in [("why ", &f.why), ("fix ", &f.mend)] {
                text.push_str(
                    &width.paragraph(&format!("      {} ", tone(TextStyle::Dim, label)), &clean(words)),
                );
            }
            if !folded.is_empty() {
                let more = fold::more_like(&f.finding, folded.iter().map(|(f, _)| f.finding.as_str()));
                let more = format!("{more}; vipctl doctor -o json has the fix for each");
                text.push_str(&width.paragraph("      ", &tone(TextStyle::Dim, &more)));
            }
        }
    }
    if diagnosis.set_up_by_init && fail + warn > 0 {
        text.push('\n');
        text.push_str(
            &width.paragraph(&format!("{} ", tone(TextStyle::Dim, "note:")), CHANGES_GO_THROUGH_INIT),
        );
    }
    if ok > 0 && lists_passed {
        text.push('\n');
        text.push_str(&passed(diagnosis, width));
    }
    render::wrap_long_lines(&text)
}

fn passed(diagnosis: &Diagnosis, width: TerminalWidth) -> String {
    let findings: Vec<&Finding> = of_level(diagnosis, FindingLevel::Ok).collect();
    let mut rows = Vec::new();
    for (f, folded) in fold::alike(&findings, ALIKE_MAX, |f| (&f.member, likeness(f))) {
        let mut found = clean(&fold::lists(&f.finding));
        if !folded.is_empty() {
            found.push_str(&format!(" (and {} more like this)", folded.len()));
        }
        rows.push(vec![tone(TextStyle::Good, "ok"), render::dash(&f.member), clean(&f.check), found]);
    }
    let columns = [
        TableColumn::left(""),
        TableColumn::left("MEMBER"),
        TableColumn::left("CHECK"),
        TableColumn::left("FINDING"),
    ];
    width.table(&columns, rows)
}
