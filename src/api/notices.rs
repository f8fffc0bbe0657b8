//! Converts AWS's instance notices, such as Spot interruptions, for the members' reports.

use crate::proto;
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
