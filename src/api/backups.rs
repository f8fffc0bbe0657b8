//! Warns an operator who forces clients from a backend's active servers to its backups. Without force, that drawback refuses
//! the command.

use std::collections::{BTreeMap, BTreeSet};

use super::problem::NameList;
use super::routes::key;
use crate::proto;
use vipd_model::RouteKey;

/// Returns a warning if a required backend runs on backup servers on the member `to`, but not on `from`.
pub fn on_move(status: &proto::Status, from: &str, to: &str) -> Option<String> {
    let worse = &backends_on_backups(status, to)? - &backends_on_backups(status, from).unwrap_or_default();
    let names = NameList::of(&worse);
    (!worse.is_empty()).then(|| {
        let subject = names.pick("backend", "backends");
        let run = names.pick("runs", "run");
        format!("{subject} {names} {run} on backup servers alone on {to}, but not on {from}")
    })
}

fn backends_on_backups<'a>(status: &'a proto::Status, name: &str) -> Option<BTreeSet<&'a String>> {
    let backends = status.members.iter().find(|m| m.name == name)?.backends.as_ref()?;
    Some(backends.on_backups.iter().collect())
}

/// The warnings for the routes that have got another member between two statuses.
pub fn on_moves(before: &proto::Status, after: &proto::Status) -> Vec<String> {
    let former = assignees(before);
    let present = assignees(after);
    let moved = former.iter().filter_map(|(route, from)| Some((*from, *present.get(route)?)));
    let moves: BTreeSet<_> = moved.collect();
    moves.into_iter().filter_map(|(from, to)| on_move(before, from, to)).collect()
}

fn assignees(status: &proto::Status) -> BTreeMap<RouteKey, &str> {
    let routes = status.vips.iter().flat_map(|vip| vip.routes.iter().map(move |route| (vip, route)));
    routes.filter_map(|(vip, route)| Some((key(vip, route)?, route.member.as_deref()?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The backend `db` runs on backups on az-b and az-c.
    fn with_route_at(assignee: &str) -> proto::Status {
        let member = |name: &str| {
            let on_backups = Vec::from_iter((name != "az-a").then(|| "db".to_owned()));
            let backends = Some(proto::Backends { on_backups, ..proto::Backends::default() });
            proto::Member { name: name.into(), backends, ..proto::Member::default() }
        };
        let route = proto::Route {
            route_table: "rtb-0a".into(),
            member: Some(assignee.into()),
            ..Default::default()
        };
        let vip = proto::VipRoutes {
            address: "192.168.77.10/32".into(),
            routes: vec![route],
            ..Default::default()
        };
        proto::Status {
            members: ["az-a", "az-b", "az-c"].map(member).into(),
            vips: vec![vip],
            ..Default::default()
        }
    }

    #[test]
    fn only_a_move_onto_backups_gets_a_warning() {
        let warnings = |from, to| on_moves(&with_route_at(from), &with_route_at(to));
        assert_eq!(
            warnings("az-a", "az-b"),
            ["backend db runs on backup servers alone on az-b, but not on az-a"]
        );
        for (from, to) in [("az-b", "az-a"), ("az-b", "az-c"), ("az-b", "az-b")] {
            assert_eq!(warnings(from, to), [""; 0], "{from} to {to}");
        }
    }
}
