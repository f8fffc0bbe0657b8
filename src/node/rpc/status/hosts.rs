//! Reports problems with the members' hosts in `status`: cloned hosts, members whose address has changed, and host
//! names that do not resolve.

use std::net::{IpAddr, SocketAddr};

use super::View;
use super::members::Seen;
use super::problems::open_port;
use vipd_api::problem::{Kind, Names, per_member};
use vipd_api::proto::{Problem, SecondHost};
use vipd_raft::{Stray, StrayKind};
use vipd_runtime::HostPort;

impl View<'_> {
    /// Returns the duplicate hosts that the local member has seen, for its report. A duplicate host connects to us
    /// under a member name that belongs to another host.
    pub(super) fn second_hosts(&self) -> Vec<SecondHost> {
        let report = |stray: &Stray| SecondHost {
            member: stray.member.clone(),
            source: stray.source.map_or_default(|ip| ip.to_string()),
            is_clone: stray.kind == StrayKind::Clone,
        };
        let is_confirmed = |stray: &&Stray| matches!(stray.kind, StrayKind::Clone | StrayKind::Namesake);
        self.strays.iter().filter(is_confirmed).map(report).collect()
    }

    pub(super) fn host_problems(&self, members: &[Seen<'_>]) -> Vec<Problem> {
        let mut all = per_member(members, |m, _| self.clone_of(m, members).or_else(|| self.rival(m)));
        all.extend(per_member(members, |m, _| self.namesake(m, members)));
        all.extend(per_member(members, |m, who| self.unresolved_names(m, who)));
        all
    }

    fn clone_of(&self, m: &Seen<'_>, members: &[Seen<'_>]) -> Option<Problem> {
        let clone = self.second_hosts_of(m, members).find(|host| host.is_clone)?;
        let summary = format!(
            "{0} runs as {1}, a clone from an image or a snapshot: the cluster ignores it, and knows {1} at {2}",
            in_words(clone),
            m.name,
            m.agreed.peer
        );
        Some(
            Problem::new(Kind::ClonedHost, summary)
                .with_remedy("run systemctl disable --now vipd on the second host"),
        )
    }

    /// Reports a host that was cloned from `m` and still believes that it is the real member.
    fn rival(&self, m: &Seen<'_>) -> Option<Problem> {
        let rival =
            self.strays.iter().find(|stray| stray.member == m.name && stray.kind == StrayKind::Rival)?;
        let source = rival.source?;
        let summary = format!(
            "two hosts report as {0}: the cluster knows {0} at {1}, so the second host at {source} is a clone from an image \
             or a snapshot",
            m.name, m.agreed.peer
        );
        let remedy = format!("run systemctl disable --now vipd on {source}, even if it is the owner");
        Some(Problem::new(Kind::ClonedHost, summary).with_remedy(remedy))
    }

    /// Reports a second host that is trying to join under the name of `m`. That host has no vote, so it does no harm.
    fn namesake(&self, m: &Seen<'_>, members: &[Seen<'_>]) -> Option<Problem> {
        let namesake = self.second_hosts_of(m, members).find(|host| !host.is_clone)?;
        let name = &m.name;
        let summary = format!(
            "{} asks to join as {name}, which is running at {}: the cluster refuses it",
            in_words(namesake),
            m.agreed.peer
        );
        Some(Problem::new(Kind::Namesake, summary).with_remedy("stop vipd on the second host").with_remark(format!(
            "if it is to replace {name}, stop the old one instead, and run vipctl member replace {name} --peer HOST:PORT"
        )))
    }

    /// Returns the other hosts that use the name of `original`. Searches the reports of all members, because those
    /// hosts never connect to `original` itself.
    fn second_hosts_of<'m>(
        &self,
        original: &Seen<'_>,
        members: &'m [Seen<'m>],
    ) -> impl Iterator<Item = &'m SecondHost> {
        let current = members.iter().filter(|m| self.reports(&m.name));
        current.flat_map(|m| &m.wire.second_hosts).filter(|host| host.member == original.name)
    }

    /// Returns a problem if a wrong or unresolved address explains why `m` is unreachable.
    pub(super) fn wrong_address(&self, m: &Seen<'_>) -> Option<Problem> {
        let HostPort { host, port } = HostPort::parse(&m.agreed.peer)?;
        if let Some(failure) = self.unresolved.iter().find(|failure| failure.name == host) {
            let (summary, first) = if failure.has_addresses {
                let summary = format!("{} does not answer at its last known address, and {failure}", m.name);
                (summary, "see whether its host is running, then")
            } else {
                (format!("{} cannot connect to {}: {failure}", self.config.member, m.name), "check with")
            };
            return Some(
                Problem::new(Kind::WrongAddress, summary).with_remedy(format!("{first} getent hosts {host}")),
            );
        }
        let stray = self
            .strays
            .iter()
            .find(|stray| stray.member == m.name && stray.kind == StrayKind::Unconfirmed)?;
        if self.reports(&m.name) {
            return None;
        }
        let source = stray.source?;
        let name = &m.name;
        let summary = format!(
            "{name} does not answer at {}, and reports in its name come from {source}",
            m.agreed.peer
        );
        let address = SocketAddr::new(source, port);
        Some(
            Problem::new(Kind::WrongAddress, summary)
                .with_remedy(format!(
                    "if {name} has moved there: vipctl member replace {name} --peer {address}"
                ))
                .with_remark(format!("if that host is not {name}, stop vipd on it"))
                .with_remark(format!("if both addresses are {name}'s, {}", open_port(&m.agreed.peer))),
        )
    }

    /// Reports the host names that `m` cannot resolve. Open connections and cached addresses mask the DNS failure until
    /// `m` restarts.
    fn unresolved_names(&self, m: &Seen<'_>, who: &Names) -> Option<Problem> {
        (self.reports(&m.name) && !m.wire.unresolved.is_empty()).then(|| {
            let summary =
                format!("after a restart, vipd on {who} could not connect to every host that it needs");
            Problem::new(Kind::NameUnresolved, summary)
                .because(&m.wire.unresolved.join("; "))
                .with_remedy("getent hosts NAME there")
        })
    }
}

fn in_words(host: &SecondHost) -> String {
    match host.source.parse::<IpAddr>() {
        Ok(source) => format!("a second host at {source}"),
        Err(_) => "a second host".to_owned(),
    }
}
