//! What `status` says about hosts that are not where the group expects them: clones, members that have moved, and names
//! that do not resolve.

use std::net::{IpAddr, SocketAddr};

use super::View;
use super::problems::open_port;
use crate::model::truncate;
use crate::proto;
use crate::raft::Stray;

/// How many unresolved names of one member are shown. A group has few members, and AWS adds three names.
const UNRESOLVED_MAX: usize = 8;

impl View<'_> {
    /// The clones that call this member, for its report.
    pub(super) fn own_clone_reports(&self) -> Vec<proto::SecondHost> {
        let report = |stray: &Stray| proto::SecondHost {
            member: stray.member.clone(),
            source: stray.source.map(|ip| ip.to_string()).unwrap_or_default(),
        };
        self.strays.iter().filter(|stray| stray.is_clone).map(report).collect()
    }

    /// One problem for each member in whose name a second host runs. A clone does not call its original, so the reports
    /// of all members count.
    pub(super) fn clones(&self, members: &[proto::Member]) -> Vec<String> {
        let reported = || members.iter().filter(|m| self.reports(&m.name)).flat_map(|m| &m.clones);
        let problem = |member: &proto::Member| {
            let clone = reported().find(|clone| clone.member == member.name)?;
            let source = clone.source.parse::<IpAddr>().map(|ip| format!(" at {ip}")).unwrap_or_default();
            Some(format!(
                "a second host{source} runs as {0}, probably a clone from an image or a snapshot: the group ignores it, \
                 and knows {0} at {1}; run systemctl disable --now vipd on the second host",
                member.name, member.peer
            ))
        };
        members.iter().filter_map(problem).collect()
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
        let stray = self.strays.iter().find(|stray| stray.member == m.name && !stray.is_clone)?;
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
