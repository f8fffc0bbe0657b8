//! The gate between the steps of a rolling change: it tells whether members are in service.

use tokio::time::Instant;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_hosts::status::MemberStanding;
use vipd_api::advice::{GO_BACK, IF_MAINTENANCE};
use vipd_api::problem::NameList;
use vipd_api::proto::{Member, Status};

use crate::client::{AdminSession, VipctlAdminClient};

/// What the gate is asked. By default, whether the contacted member is in service.
#[derive(Clone, Copy, Default)]
pub struct InServiceQuery {
    /// Ask about every member of the cluster.
    pub all: bool,
    /// Ask only whether the members vote.
    pub votes: bool,
}

/// Checks that the members selected by `question` are in service, and returns them. Fails if any of them is not.
pub async fn ask(client: &VipctlAdminClient, question: InServiceQuery) -> Result<Vec<Member>, CliError> {
    let InServiceQuery { all, votes } = question;
    let deadline = client.deadline();
    let mut session = client.connect_to_first(deadline).await?;
    let status = if all { session.status(deadline).await? } else { own_view(&mut session, deadline).await? };
    let asked = |m: &&Member| all || m.name == status.seen_by;
    let members: Vec<&Member> = status.members.iter().filter(asked).collect();
    let lacks = |member| if votes { lacks_a_vote(member, &status) } else { lacks(member) };
    let lacking: Vec<String> =
        members.iter().filter_map(|m| Some(format!("{}: {}", m.name, lacks(m)?))).collect();
    if members.is_empty() || !lacking.is_empty() {
        let cause = format!("not in service: {}", lacking.join("; "));
        if members
            .iter()
            .flat_map(|member| &member.rejections)
            .any(|requests| !requests.broken_by_reload.is_empty())
            && !votes
        {
            return Err(CliError::new(CliErrorKind::Refused, cause, format!("{GO_BACK}; {IF_MAINTENANCE}")));
        }
        let next = "repair it, or give it more time with --wait, before you replace or upgrade another host; vipctl status shows more";
        return Err(CliError::new(CliErrorKind::Refused, cause, next));
    }
    if all && !votes {
        check_drains(&members)?;
    }
    Ok(members.into_iter().cloned().collect())
}

/// A drained member is in service, but takes no clients when the next host goes down.
fn check_drains(members: &[&Member]) -> Result<(), CliError> {
    let serving = members.iter().filter(|member| !member.witness);
    let (drained, left): (Vec<&&Member>, Vec<&&Member>) = serving.partition(|member| member.drained);
    let Some(first) = drained.first() else { return Ok(()) };
    if left.len() > 1 {
        return Ok(());
    }
    let names = NameList::of(drained.iter().map(|member| &member.name));
    let cause =
        format!("not in service: {names} {} drained, so no member could take over", names.pick("is", "are"));
    Err(CliError::new(CliErrorKind::Refused, cause, format!("vipctl undrain {}", first.name)))
}

/// Returns the member's local status. If the member has no status yet, the error explains why.
pub async fn own_view(session: &mut AdminSession, deadline: Instant) -> Result<Status, CliError> {
    if let Some(status) = session.local.take() {
        return Ok(status);
    }
    session.status(deadline).await.map_err(|error| match error.kind {
        // Here `NoQuorum` means that the member has not joined a cluster yet.
        CliErrorKind::NoQuorum => {
            CliError { kind: CliErrorKind::Refused, cause: format!("not in service: {error}"), ..error }
        }
        _ => error,
    })
}

fn standing(member: &Member) -> MemberStanding {
    let Member { reachable, voter, quarantined, .. } = *member;
    MemberStanding { reachable, voter, quarantined, not_in_service: member.not_in_service.clone() }
}

fn lacks(member: &Member) -> Option<String> {
    standing(member).why_not_in_service().map(str::to_owned)
}

fn lacks_a_vote(member: &Member, status: &Status) -> Option<String> {
    let votes = standing(member).votes() && status.has_quorum();
    (!votes).then(|| lacks(member).unwrap_or_else(|| "it hears no majority".to_owned()))
}
