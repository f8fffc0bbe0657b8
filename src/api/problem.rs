//! The `Problem` type shared by `status`, `doctor` and `--watch`. A problem has a kind, the affected members and
//! resources, a cause and a remedy.

use std::fmt;

use strum::VariantArray as _;

use crate::proto::{self, Problem};
use crate::words::words;
use vipd_model::route::CloudErrorExplanation;

words! {
    /// The kinds of problem, in the order in which `status` lists them. Current outages come first, followed by risks
    /// to the next failover. Do not rename them: scripts read them from each problem's `key` in the JSON.
    #[derive(PartialOrd, Ord, strum::VariantArray)]
    ProblemKind {
        NotServed,
        MaybeNotServed,
        Removed,
        NotAMember,
        NoQuorum,
        ZonesUnreadable,
        NoRoutes,
        RouteMissing,
        RouteWrong,
        NoEligibleOwner,
        TooOld,
        PortClosed,
        WrongAddress,
        Silent,
        LedgerDiffers,
        NotAcknowledging,
        Unhealthy,
        HealthUnknown,
        CheckBlind,
        NotEligible,
        CannotAnswer,
        Ec2Unreachable,
        PermissionDenied,
        SecondHaproxy,
        HaproxyCannotServe,
        HaproxyBusy,
        Disk,
        RouteContended,
        SettingsDiffer,
        RouteUnread,
        ClonedHost,
        ForwardingFails,
        Paused,
        UnmanagedTable,
        MoveWaits,
        ConfigRefused,
        RestartNeeded,
        Namesake,
        SlowLink,
        CertificateExpires,
        OwnViewOnly,
        ClientsStay,
        HostNotice,
        ProxiesDown,
        FrontendFails,
        HaproxyDelays,
        BackendUnchecked,
        BackupsOnly,
        TableAbsent,
        CasDiffer,
        ListUnverified,
        ListsTooLarge,
        SmallGroup,
        CrossesZones,
        LearnerLingers,
        NameUnresolved,
        MoveResets,
        TunnelBroken,
        ProbesFail,
        PortUnbound,
        NoMetrics,
        NoticesUnread,
        HaproxyCfgUnloaded,
        HaproxyCfgDiffers,
        HaproxyOutdated,
        #[default] Other
    }
}

words! {
    /// An error makes the cluster `degraded`, but a notice does not. Errors and notices are both listed in `problems`,
    /// and are printed with a leading `!`.
    ProblemSeverity { Error, Warning, #[default] Notice }
}

impl ProblemKind {
    /// Returns true if the remedy is a change of the settings or of the members.
    pub fn concerns_settings(self) -> bool {
        matches!(
            self,
            Self::SettingsDiffer
                | Self::ConfigRefused
                | Self::RestartNeeded
                | Self::WrongAddress
                | Self::NoRoutes
                | Self::TableAbsent
                | Self::SmallGroup
                | Self::UnmanagedTable
                | Self::PortUnbound
                | Self::BackendUnchecked
        )
    }

    /// The kinds that make the cluster `degraded`.
    pub fn errors() -> impl Iterator<Item = Self> {
        Self::VARIANTS.iter().copied().filter(|kind| kind.severity() == ProblemSeverity::Error)
    }

    fn severity(self) -> ProblemSeverity {
        match self {
            Self::Paused
            | Self::UnmanagedTable
            | Self::MoveWaits
            | Self::ConfigRefused
            | Self::RestartNeeded
            | Self::Namesake
            | Self::SlowLink
            | Self::CertificateExpires
            | Self::OwnViewOnly
            | Self::Other => ProblemSeverity::Notice,
            Self::ClientsStay
            | Self::HostNotice
            | Self::ProxiesDown
            | Self::FrontendFails
            | Self::HaproxyDelays
            | Self::BackendUnchecked
            | Self::BackupsOnly
            | Self::TableAbsent
            | Self::CasDiffer
            | Self::ListUnverified
            | Self::ListsTooLarge
            | Self::SmallGroup
            | Self::CrossesZones
            | Self::LearnerLingers
            | Self::NameUnresolved
            | Self::MoveResets
            | Self::TunnelBroken
            | Self::ProbesFail
            | Self::PortUnbound
            | Self::NoMetrics
            | Self::NoticesUnread
            | Self::HaproxyCfgUnloaded
            | Self::HaproxyCfgDiffers
            | Self::HaproxyOutdated => ProblemSeverity::Warning,
            _ => ProblemSeverity::Error,
        }
    }
}

/// The maximum length of text quoted in a problem, in bytes. It has room for EC2's message (`WORDS_MAX`), an ARN and an
/// error code.
const QUOTE_MAX: usize = 700;

/// The maximum number of members or tables that a message lists by name. For the rest, it shows only a count.
const NAMED_MAX: usize = 8;

impl Problem {
    pub fn new(kind: ProblemKind, summary: impl Into<String>) -> Self {
        Self {
            key: kind.into(),
            severity: kind.severity().into(),
            summary: summary.into(),
            ..Self::default()
        }
    }

    /// Sets the problem's reason, which is text quoted from a health check, a member or a service.
    pub fn because(self, reason: &str) -> Self {
        Self { cause: String::new(), reason: quote(reason), ..self }
    }

    /// Sets the problem's cause and reason from `error`. If `error` has a remedy, that replaces the problem's.
    pub fn because_of(self, error: &CloudErrorExplanation) -> Self {
        let cause = quote(&error.cause);
        if error.remedy.is_empty() {
            // A long report has only the whole text, whose advice is at the end.
            return Self { cause, reason: shorten(&error.reason, 2 * QUOTE_MAX), ..self };
        }
        Self { cause, reason: quote(&error.reason), remedy: quote(&error.remedy), ..self }
    }

    pub fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..self }
    }

    /// Makes `step` the remedy. An earlier remedy becomes the first remark.
    pub fn first(mut self, step: &str) -> Self {
        let earlier = std::mem::replace(&mut self.remedy, step.to_owned());
        self.remarks.splice(..0, Some(earlier).filter(|earlier| !earlier.is_empty()));
        self
    }

    /// Makes `step` the remedy if there is none, and otherwise the last remark.
    pub fn then(self, step: &str) -> Self {
        if self.remedy.is_empty() { self.with_remedy(step) } else { self.with_remark(step) }
    }

    pub fn with_remark(mut self, remark: impl Into<String>) -> Self {
        self.remarks.push(remark.into());
        self
    }

    /// Gives this problem the cause and the advice of `other`.
    pub fn like(self, Self { cause, reason, remedy, remarks, .. }: Self) -> Self {
        Self { cause, reason, remedy, remarks, ..self }
    }

    pub fn of_members(self, members: impl IntoIterator<Item = impl ToString>) -> Self {
        Self { members: NameList::of(members).0, ..self }
    }

    /// Sets the affected resources. The problem's reason and remedy should refer to the first resource.
    pub fn of_resources(self, resources: impl IntoIterator<Item = impl ToString>) -> Self {
        Self { resources: NameList::of(resources).0, ..self }
    }

    pub fn kind(&self) -> ProblemKind {
        ProblemKind::of(&self.key)
    }

    pub fn severity(&self) -> ProblemSeverity {
        ProblemSeverity::of(&self.severity)
    }

    /// Formats the problem as `summary: reason`.
    pub fn statement(&self) -> String {
        joined(&self.summary, ": ", &self.reason)
    }

    pub fn full_remedy(&self) -> String {
        self.for_all_resources(&self.remedy)
    }

    pub fn full_remarks(&self) -> Vec<String> {
        self.remarks.iter().map(|remark| self.for_all_resources(remark)).collect()
    }

    /// Appends "likewise for ..." if `advice` mentions the first resource but omits others.
    fn for_all_resources(&self, advice: &str) -> String {
        match self.resources.as_slice() {
            [first, others @ ..]
                if others.iter().any(|id| !advice.contains(id)) && advice.contains(first) =>
            {
                format!("{advice}; likewise for {}", NameList::of(others))
            }
            _ => advice.to_owned(),
        }
    }

    /// Formats the statement, the remedy and the remarks as one line, for the `problems` and `warnings` fields of a status.
    pub fn line(&self) -> String {
        let advice = [self.full_remedy()].into_iter().chain(self.full_remarks());
        advice.fold(self.statement(), |line, part| joined(&line, "; ", &part))
    }

    /// Identifies the problem's cause. Empty if the problem quotes no reason.
    fn cause_id(&self) -> &str {
        if self.cause.is_empty() { &self.reason } else { &self.cause }
    }

    pub fn shares_cause_with(&self, other: &Self) -> bool {
        !self.cause_id().is_empty() && self.cause_id() == other.cause_id()
    }

    fn can_share_a_line(&self, other: &Self) -> bool {
        let has_same_words =
            (&self.reason, &self.remedy, &self.remarks) == (&other.reason, &other.remedy, &other.remarks);
        (&self.key, &self.summary) == (&other.key, &other.summary)
            && (has_same_words || self.shares_cause_with(other))
    }
}

fn joined(first: &str, separator: &str, second: &str) -> String {
    if second.is_empty() { first.to_owned() } else { format!("{first}{separator}{second}") }
}

fn quote(text: &str) -> String {
    shorten(text, QUOTE_MAX)
}

fn shorten(text: &str, bytes: usize) -> String {
    match text.split_at(text.floor_char_boundary(bytes)) {
        (all, "") => all.to_owned(),
        (start, _) => format!("{start}..."),
    }
}

/// A list of member names or table ids, displayed as `az-a, az-b and az-c`.
#[derive(Default, Debug)]
pub struct NameList(Vec<String>);

impl NameList {
    pub fn of(names: impl IntoIterator<Item = impl ToString>) -> Self {
        Self(names.into_iter().map(|name| name.to_string()).collect())
    }

    /// Picks the singular or the plural, according to the number of names.
    pub fn pick<'w>(&self, one: &'w str, several: &'w str) -> &'w str {
        if self.are_several() { several } else { one }
    }

    pub fn are_several(&self) -> bool {
        self.0.len() > 1
    }

    /// Returns true if the list is displayed with "and N more".
    pub fn are_too_many(&self) -> bool {
        self.0.len() > NAMED_MAX
    }
}

impl fmt::Display for NameList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((named, more)) = self.0.split_at_checked(NAMED_MAX).filter(|(_, more)| !more.is_empty()) {
            return write!(f, "{} and {} more", named.join(", "), more.len());
        }
        match self.0.as_slice() {
            [] => Ok(()),
            [only] => f.write_str(only),
            [first @ .., last] => write!(f, "{} and {last}", first.join(", ")),
        }
    }
}

/// Lists up to `max` items with commas, and counts the rest: `80, 443 and 2 more`.
pub fn first_few(items: impl ExactSizeIterator<Item = impl ToString>, max: usize) -> String {
    let more = items.len().saturating_sub(max);
    let named = NameList::of(items.take(max)).0.join(", ");
    if more > 0 { format!("{named} and {more} more") } else { named }
}

/// A member, in any form that has its name.
pub trait NamedMember {
    fn name(&self) -> &str;
}

impl NamedMember for proto::Member {
    fn name(&self) -> &str {
        &self.name
    }
}

/// Runs `detect` on each member, and merges the problems that differ only in the member's name.
pub fn per_member<'a, M: NamedMember + 'a>(
    members: impl IntoIterator<Item = &'a M>,
    detect: impl Fn(&M, &NameList) -> Option<Problem>,
) -> Vec<Problem> {
    let found = per_cause(members, M::name, detect);
    found.into_iter().map(|(problem, who)| problem.of_members(who.0)).collect()
}

/// Like `per_member`, but for route tables and Elastic IPs. `id_of` returns the id of a resource.
pub fn per_resource<'a, T>(
    resources: impl IntoIterator<Item = &'a T>,
    id_of: impl Fn(&T) -> &str,
    detect: impl Fn(&T, &NameList) -> Option<Problem>,
) -> Vec<Problem>
where
    T: 'a,
{
    let detect = |resource: &T, ids: &NameList| Some(detect(resource, ids)?.of_resources([id_of(resource)]));
    let found = per_cause(resources, &id_of, detect);
    found.into_iter().map(|(problem, ids)| problem.of_resources(ids.0)).collect()
}

fn per_cause<'a, T: 'a>(
    subjects: impl IntoIterator<Item = &'a T>,
    name_of: impl Fn(&T) -> &str,
    detect: impl Fn(&T, &NameList) -> Option<Problem>,
) -> Vec<(Problem, NameList)> {
    let mut causes: Vec<(Problem, &T, NameList)> = Vec::new();
    for subject in subjects {
        let Some(nameless) = detect(subject, &NameList::default()) else { continue };
        let name = name_of(subject);
        match causes.iter_mut().find(|(cause, ..)| cause.can_share_a_line(&nameless)) {
            Some((.., names)) => names.0.push(name.to_owned()),
            None => causes.push((nameless, subject, NameList::of([name]))),
        }
    }
    causes.into_iter().filter_map(|(_, first, names)| Some((detect(first, &names)?, names))).collect()
}

impl proto::Status {
    /// Appends `problem`, unless the status already contains it.
    pub fn add_problem(&mut self, mut problem: Problem) {
        problem.repeats_cause =
            self.problem_details.iter().any(|earlier| earlier.shares_cause_with(&problem));
        let lines = match problem.severity() {
            ProblemSeverity::Error | ProblemSeverity::Notice => &mut self.problems,
            ProblemSeverity::Warning => &mut self.warnings,
        };
        let line = problem.line();
        if !lines.contains(&line) {
            lines.push(line);
            self.problem_details.push(problem);
        }
    }
}
