//! Reports problems with the members' hosts in `status`: cloned hosts, members whose address has changed, and host
//! names that do not resolve.

use std::net::{IpAddr, SocketAddr};

use super::StatusInputs;
use super::members::ObservedMember;
use super::problems::open_port_remedy;
use vipd_api::problem::{NameList, ProblemKind, per_member};
use vipd_api::proto::{Problem, SecondHost};
use vipd_raft::{StrayHost, StrayHostKind};
use vipd_runtime::HostPort;

impl StatusInputs<'_> {
    /// Returns the duplicate hosts that the local member has seen, for its report. A duplicate host connects to us
    /// under a member name that belongs to another host.
    pub(super) fn second_hosts(&self) -> Vec<SecondHost> {
        self.strays.iter().filter(|stray| is_confirmed(stray)).map(to_second_host).collect()
    }

    pub(super) fn host_problems(&self, members: &[ObservedMember<'_>]) -> Vec<Problem> {
        let mut all =
            per_member(members, |m, _| self.clone_problem(m, members).or_else(|| self.rival_problem(m)));
        all.extend(per_member(members, |m, _| self.namesake_problem(m, members)));
        all.extend(per_member(members, |m, who| self.unresolved_names(m, who)));
        all
    }

    fn clone_problem(&self, m: &ObservedMember<'_>, members: &[ObservedMember<'_>]) -> Option<Problem> {
        let clone = self.second_hosts_of(m, members).find(|host| host.is_clone)?;
        let summary = format!(
            "{0} runs as {1}, a clone from an image or a snapshot: the cluster ignores it, and knows {1} at {2}",
            describe_second_host(clone),
            m.name,
            m.description.peer
        );
        Some(
            Problem::new(ProblemKind::ClonedHost, summary)
                .with_remedy("run systemctl disable --now vipd on the second host"),
        )
    }

    /// Reports a host that was cloned from `m` and still believes that it is the real member.
    fn rival_problem(&self, m: &ObservedMember<'_>) -> Option<Problem> {
        let rival =
            self.strays.iter().find(|stray| stray.member == m.name && stray.kind == StrayHostKind::Rival)?;
        let source = rival.source?;
        let summary = format!(
            "two hosts report as {0}: the cluster knows {0} at {1}, so the second host at {source} is a clone from an image \
             or a snapshot",
            m.name, m.description.peer
        );
        let remedy = format!("run systemctl disable --now vipd on {source}, even if it is the owner");
        Some(Problem::new(ProblemKind::ClonedHost, summary).with_remedy(remedy))
    }

    /// Reports a second host that is trying to join under the name of `m`. That host has no vote, so it does no harm.
    fn namesake_problem(&self, m: &ObservedMember<'_>, members: &[ObservedMember<'_>]) -> Option<Problem> {
        let namesake = self.second_hosts_of(m, members).find(|host| !host.is_clone)?;
        let name = &m.name;
        let summary = format!(
            "{} asks to join as {name}, which is running at {}: the cluster refuses it",
            describe_second_host(namesake),
            m.description.peer
        );
        Some(Problem::new(ProblemKind::Namesake, summary).with_remedy("stop vipd on the second host").with_remark(format!(
            "if it is to replace {name}, stop the old one instead, and run vipctl member replace {name} --peer HOST:PORT"
        )))
    }

    /// Returns the other hosts that use the name of `original`. Searches the reports of all members, because those
    /// hosts never connect to `original` itself.
    fn second_hosts_of<'m>(
        &self,
        original: &ObservedMember<'_>,
        members: &'m [ObservedMember<'m>],
    ) -> impl Iterator<Item = &'m SecondHost> {
        let current = members.iter().filter(|m| self.is_reporting(&m.name));
        current.flat_map(|m| &m.wire.second_hosts).filter(|host| host.member == original.name)
    }

    /// Returns a problem if a wrong or unresolved address explains why `m` is unreachable.
    pub(super) fn wrong_address(&self, m: &ObservedMember<'_>) -> Option<Problem> {
        let HostPort { host, port } = HostPort::parse(&m.description.peer)?;
        if let Some(failure) = self.unresolved_names.iter().find(|failure| failure.name == host) {
            let (summary, first) = if failure.has_addresses {
                let summary = format!("{} does not answer at its last known address, and {failure}", m.name);
                (summary, "see whether its host is running, then")
            } else {
                (format!("{} cannot connect to {}: {failure}", self.config.member, m.name), "check with")
            };
            return Some(
                Problem::new(ProblemKind::WrongAddress, summary)
                    .with_remedy(format!("{first} getent hosts {host}")),
            );
        }
        let stray = self
            .strays
            .iter()
            .find(|stray| stray.member == m.name && stray.kind == StrayHostKind::Unconfirmed)?;
        if self.is_reporting(&m.name) {
            return None;
        }
        let source = stray.source?;
        let name = &m.name;
        let summary = format!(
            "{name} does not answer at {}, and reports in its name come from {source}",
            m.description.peer
        );
        let address = SocketAddr::new(source, port);
        Some(
            Problem::new(ProblemKind::WrongAddress, summary)
                .with_remedy(format!(
                    "if {name} has moved there: vipctl member replace {name} --peer {address}"
                ))
                .with_remark(format!("if that host is not {name}, stop vipd on it"))
                .with_remark(format!(
                    "if both addresses are {name}'s, {}",
                    open_port_remedy(&m.description.peer)
                )),
        )
    }

    /// Reports the host names that `m` cannot resolve. Open connections and cached addresses mask the DNS failure until
    /// `m` restarts.
    fn unresolved_names(&self, m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
        (self.is_reporting(&m.name) && !m.wire.unresolved.is_empty()).then(|| {
            let summary =
                format!("after a restart, vipd on {who} could not connect to every host that it needs");
            Problem::new(ProblemKind::NameUnresolved, summary)
                .because(&m.wire.unresolved.join("; "))
                .with_remedy("getent hosts NAME there")
        })
    }
}

fn is_confirmed(stray: &StrayHost) -> bool {
    matches!(stray.kind, StrayHostKind::Clone | StrayHostKind::Namesake)
}

fn to_second_host(stray: &StrayHost) -> SecondHost {
    SecondHost {
        member: stray.member.clone(),
        source: stray.source.map_or_default(|ip| ip.to_string()),
        is_clone: stray.kind == StrayHostKind::Clone,
    }
}

fn describe_second_host(host: &SecondHost) -> String {
    match host.source.parse::<IpAddr>() {
        Ok(source) => format!("a second host at {source}"),
        Err(_) => "a second host".to_owned(),
    }
}
