//! One line of a diagnosis.

use vipd_api::proto;
use vipd_model::Vip;

/// How serious a finding is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum FindingLevel {
    Ok,
    /// Something is wrong or could not be verified, but the next failover may still succeed.
    Warn,
    /// The next failover would fail. The problem may be limited to failovers to this member.
    Fail,
}

/// The clients that get no answer from a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BlockedClients {
    /// Those of one VIP, or of the Elastic IP that arrives at this secondary address.
    Address(Vip),
    Vips,
    ElasticIps,
}

/// The result of one check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DoctorFinding {
    pub check: &'static str,
    pub level: FindingLevel,
    /// The state that was found.
    pub finding: String,
    /// Why the finding matters. Empty if the check passed.
    pub why: String,
    /// The command or configuration line that fixes the problem. Empty if the check passed.
    pub mend: String,
    /// Set if clients get no answer from this member, for a reason that `status` learns only from this finding.
    pub blocks: Option<BlockedClients>,
}

impl DoctorFinding {
    pub fn ok(check: &'static str, finding: impl Into<String>) -> Self {
        let why = String::new();
        let mend = String::new();
        Self { check, level: FindingLevel::Ok, finding: finding.into(), why, mend, blocks: None }
    }

    pub fn new(
        level: FindingLevel,
        check: &'static str,
        finding: impl Into<String>,
        why: impl Into<String>,
        mend: impl Into<String>,
    ) -> Self {
        Self { check, level, finding: finding.into(), why: why.into(), mend: mend.into(), blocks: None }
    }

    /// Marks a failure because of which `clients` get no answer. A warning is not certain enough for that.
    pub fn blocking(self, clients: BlockedClients) -> Self {
        Self { blocks: (self.level == FindingLevel::Fail).then_some(clients), ..self }
    }

    /// Converts a problem from `status` into a finding with the same wording. `why` describes the consequence.
    pub fn from_problem(
        level: FindingLevel,
        check: &'static str,
        problem: &proto::Problem,
        why: &str,
    ) -> Self {
        let remedy = Some(problem.full_remedy()).filter(|remedy| !remedy.is_empty());
        let mend = remedy
            .unwrap_or_else(|| "run vipctl status if this lasts for more than a few seconds".to_owned());
        let why = [why.to_owned()].into_iter().chain(problem.full_remarks()).collect::<Vec<_>>().join("; ");
        Self::new(level, check, problem.statement(), why, mend)
    }

    pub fn of(self, member: &str) -> proto::Finding {
        proto::Finding {
            member: member.to_owned(),
            check: self.check.to_owned(),
            level: self.level.into_str().to_owned(),
            finding: self.finding,
            why: self.why,
            mend: self.mend,
        }
    }
}
