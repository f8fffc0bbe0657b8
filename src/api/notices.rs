//! Converts AWS's instance notices, such as Spot interruptions, for use in member reports and in `status`.

use super::problem::{Kind, Names};
use crate::proto::{self, Problem};
use vipd_model::{HostNotice, WallMs};

pub fn report(notice: HostNotice) -> proto::HostNotice {
    proto::HostNotice {
        kind: notice.kind.into_str().to_owned(),
        time: notice.time.map(WallMs::rfc3339),
        near: notice.is_near,
        beginning: notice.is_beginning,
    }
}

/// Returns the notice in a member's report. Returns `None` if there is none, or if this version does not know its kind.
pub fn read_notice(member: &proto::Member) -> Option<HostNotice> {
    let notice = member.notice.as_ref()?;
    let time = notice.time.as_deref().and_then(WallMs::of_rfc3339);
    Some(HostNotice {
        kind: notice.kind.parse().ok()?,
        time,
        is_near: notice.near,
        is_beginning: notice.beginning,
    })
}

pub fn problem(member: &proto::Member, who: &Names) -> Option<Problem> {
    let notice = read_notice(member).filter(|_| member.reachable)?;
    let consequence = if notice.urgency().is_leaving() {
        who.pick(
            "so its clients go to a member that stays longer",
            "so their clients go to a member that stays longer",
        )
    } else {
        "which moves no clients yet"
    };
    let summary = format!("{who} {} a notice from AWS, {consequence}", who.pick("has", "have"));
    Some(
        Problem::new(Kind::HostNotice, summary)
            .because(&notice.to_string())
            .with_remedy("keep the other members running until the host is back or replaced"),
    )
}
