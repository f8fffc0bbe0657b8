//! What `status` says about hosts that are not where the group expects them: clones, members that have moved, and names
//! that do not resolve.

use std::net::{IpAddr, SocketAddr};

use super::View;
use super::problems::open_port;
use crate::model::truncate;
use crate::proto;
use crate::raft::{Stray, StrayKind};

/// How many unresolved names of one member are shown. A group has few members, and AWS adds three names.
const UNRESOLVED_MAX: usize = 8;

impl View<'_> {
    /// The second hosts that call this member, for its report.
    pub(super) fn second_hosts(&self) -> Vec<proto::SecondHost> {
        let report = |stray: &Stray| proto::SecondHost {
            member: stray.member.clone(),
            source: stray.source.map(|ip| ip.to_string()).unwrap_or_default(),
            is_clone: stray.kind == StrayKind::Clone,
        };
        let is_confirmed = |stray: &&Stray| matches!(stray.kind, StrayKind::Clone | StrayKind::Namesake);
        self.strays.iter().filter(is_confirmed).map(report).collect()
    }

    /// One problem for each member that has a clone.
    pub(super) fn clones(&self, members: &[proto::Member]) -> Vec<String> {
        let problem = |m: &proto::Member| {
            let clone = self.second_hosts_of(m, members).find(|host| host.is_clone)?;
            Some(format!(
                "{0} runs as {1}, a clone from an image or a snapshot: the group ignores it, and knows {1} at {2}; run \
                 systemctl disable --now vipd on the second host",
                in_words(clone),
                m.name,
                m.peer
            ))
        };
        members.iter().filter_map(|m| problem(m).or_else(|| self.rival(m))).collect()
    }

    /// Names a clone that does not know what it is.
    fn rival(&self, m: &proto::Member) -> Option<String> {
        let rival =
            self.strays.iter().find(|stray| stray.member == m.name && stray.kind == StrayKind::Rival)?;
        Some(format!(
            "two hosts report as {0}: the group knows {0} at {1}, so the second host at {2} is a clone from an image or a \
             snapshot; run systemctl disable --now vipd on {2}, even if it leads",
            m.name, m.peer, rival.source?
        ))
    }

    /// One line for each member in whose name another host asks to join. That host has no vote, so it does no harm.
    pub(super) fn namesakes(&self, members: &[proto::Member]) -> Vec<String> {
        let problem = |m: &proto::Member| {
            let namesake = self.second_hosts_of(m, members).find(|host| !host.is_clone)?;
            Some(format!(
                "{0} asks to join as {1}, which is running at {2}: the group refuses it. Stop vipd on the second host, \
                 or, if it is to replace {1}, stop the old one and run vipctl member replace {1} --peer HOST:PORT",
                in_words(namesake),
                m.name,
                m.peer
            ))
        };
        members.iter().filter_map(problem).collect()
    }

    /// A second host does not call its original, so the reports of all members count.
    fn second_hosts_of<'m>(
        &self,
        original: &proto::Member,
        members: &'m [proto::Member],
    ) -> impl Iterator<Item = &'m proto::SecondHost> {
        let current = members.iter().filter(|m| self.reports(&m.name));
        current.flat_map(|m| &m.second_hosts).filter(|host| host.member == original.name)
    }

    /// Says that the address of an unreachable member is the cause, if it is.
    pub(super) fn wrong_address(&self, m: &proto::Member) -> Option<String> {
        let (host, port) = m.peer.rsplit_once(':')?;
        if let Some(failure) = self.unresolved.iter().find(|failure| failure.name == host) {
            return Some(if failure.has_addresses {
                format!(
                    "{} does not answer at its last known address, and {failure}: see whether its host is running, then \
                     getent hosts {host}",
                    m.name
                )
            } else {
                format!(
                    "{} cannot connect to {}: {failure}; check with getent hosts {host}",
                    self.config.member, m.name
                )
            });
        }
        let stray = self
            .strays
            .iter()
            .find(|stray| stray.member == m.name && stray.kind == StrayKind::Unconfirmed)?;
        let source = stray.source.filter(|_| !self.reports(&m.name))?;
        Some(format!(
            "{0} does not answer at {1}, and reports in its name come from {source}. If {0} has moved there: vipctl member \
             replace {0} --peer {2}. If that host is not {0}, stop vipd on it. If both addresses are {0}'s, {3}",
            m.name,
            m.peer,
            SocketAddr::new(source, port.parse().ok()?),
            open_port(&m.peer)
        ))
    }

    /// A warning for each name that does not resolve on a member. Open connections and remembered addresses hide that
    /// until the member restarts.
    pub(super) fn unresolved_names(&self, m: &proto::Member) -> Vec<String> {
        let warning = |failure: &String| {
            format!("on {}, {}: vipd cannot connect to it after a restart", m.name, truncate(failure))
        };
        let current = m.unresolved.iter().filter(|_| self.reports(&m.name));
        current.take(UNRESOLVED_MAX).map(warning).collect()
    }
}

fn in_words(host: &proto::SecondHost) -> String {
    match host.source.parse::<IpAddr>() {
        Ok(source) => format!("a second host at {source}"),
        Err(_) => "a second host".to_owned(),
    }
}
