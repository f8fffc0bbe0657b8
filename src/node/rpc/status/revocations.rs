//! Reports the members that admit a revoked certificate, or keep too many revocation lists.

use super::StatusInputs;
use super::members::ObservedMember;
use vipd_api::problem::{NameList, ProblemKind, per_member};
use vipd_api::proto::{self, Problem};
use vipd_transport::tls::{KEPT_MAX_MIB, KEPT_WARNING_MIB};

impl StatusInputs<'_> {
    /// Returns a list that another member uses and the local member cannot verify, for the local member's report.
    pub(super) fn unverified_list(&self) -> Option<proto::UnverifiedList> {
        let credentials = self.credentials?;
        self.wire_reports.iter().find_map(|(member, (_, report))| {
            let issuer = credentials.unverified_issuer(member, report)?;
            Some(proto::UnverifiedList { member: member.to_string(), issuer })
        })
    }
}

pub(super) fn problems(members: &[ObservedMember<'_>]) -> Vec<Problem> {
    let mut all = per_member(members, unverified_list_problem);
    all.extend(per_member(members, list_size_problem));
    all
}

fn unverified_list_problem(member: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    let proto::UnverifiedList { member: user, issuer } = member.wire.unverified_list.as_ref()?;
    let summary = format!(
        "{who} still {} certificates that {user} refuses, because {} cannot verify a revocation list of the CA \"{issuer}\"",
        who.pick("admits", "admit"),
        who.pick("it", "they"),
    );
    let remedy =
        format!("append that CA's lists to tls.crl on {who}, and give its future lists to every member");
    Some(Problem::new(ProblemKind::ListUnverified, summary).with_remedy(remedy))
}

fn list_size_problem(member: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    if !member.wire.too_many_lists {
        return None;
    }
    let summary = format!(
        "the revocation lists on {who} take more than {KEPT_WARNING_MIB} MiB, and the limit is {KEPT_MAX_MIB} MiB"
    );
    let problem = Problem::new(ProblemKind::ListsTooLarge, summary)
        .with_remedy("give the cluster a CA with shorter lists (PKI.md, \"What a member keeps\")")
        .with_remark("no revocation is forgotten, but vipd takes more and more memory");
    Some(problem)
}
