//! Reports certificates that expire soon, or whose expiry has ended the majority.

use super::members::ObservedMember;
use vipd_api::problem::{NameList, ProblemKind};
use vipd_api::proto::Problem;
use vipd_runtime::clock;
use vipd_transport::tls::CertificateLifetime;

/// Warns of a certificate that expires soon, relative to its lifetime. `ca` is the lifetime of the local member's CA.
pub(super) fn expiry_warning(
    member: &ObservedMember<'_>,
    ca: Option<CertificateLifetime>,
    is_set_up_by_init: bool,
) -> Option<Problem> {
    let lifetime = member.certificate()?;
    let now = clock::wall();
    lifetime.warning(now)?;
    let summary = format!("the certificate of {} {}", member.name, lifetime.ending(now));
    let remedy = if ca.is_some_and(|ca| ca.warning(now).is_some()) {
        "replace the CA, because no certificate outlasts it (RARE-TASKS.md, \"Replace the CA\")".to_owned()
    } else if is_set_up_by_init {
        format!("run vipctl init --renew {}, and then apply.sh", member.name)
    } else {
        CertificateLifetime::how_to_renew(&member.name)
    };
    Some(Problem::new(ProblemKind::CertificateExpires, summary).with_remedy(remedy))
}

/// Blames the lack of a majority, which `result` describes, on the certificates of `who`.
pub(super) fn expired_certificates(result: &str, who: &NameList) -> Problem {
    let noun = who.pick("certificate", "certificates");
    let verb = who.pick("has", "have");
    Problem::new(ProblemKind::NoQuorum, format!("{result}; the {noun} of {who} {verb} expired"))
        .with_remedy("replace the certificates (RUNBOOK.md, \"All certificates have expired\")")
        .with_remark("do not restart vipd, because it does not start with an expired certificate")
}
