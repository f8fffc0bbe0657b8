//! What a rollout reads from the JSON of `vipctl status`.

use serde::Deserialize;
use vipd_model::Name;

#[derive(Clone, Deserialize)]
pub(super) struct Status {
    pub cluster: String,
    pub owner: Option<Name>,
    pub members: Vec<Member>,
}

#[derive(Clone, Deserialize)]
pub(super) struct Member {
    pub name: Name,
    pub peer: String,
    pub incarnation: String,
    pub version: String,
    pub voter: bool,
    pub witness: bool,
    pub reachable: bool,
    pub drained: bool,
    pub quarantined: bool,
    pub not_in_service: Option<String>,
    pub backends: Option<Backends>,
    pub rejections: Option<Rejections>,
}

#[derive(Clone, Default, Deserialize)]
pub(super) struct Backends {
    pub has_server: Option<bool>,
    pub some_unknown: bool,
    pub required_unchecked: bool,
    pub others_down: Vec<String>,
}

#[derive(Clone, Deserialize)]
pub(super) struct Rejections {
    pub broken_by_reload: String,
}

impl Status {
    pub(super) fn member(&self, name: &Name) -> Option<&Member> {
        self.members.iter().find(|member| member.name == *name)
    }

    pub(super) fn is_owner(&self, name: &Name) -> bool {
        self.owner.as_ref() == Some(name)
    }

    pub(super) fn is_drained(&self, name: &Name) -> bool {
        self.member(name).is_some_and(|member| member.drained)
    }

    pub(super) fn backends(&self, name: &Name) -> Backends {
        self.member(name).and_then(|member| member.backends.clone()).unwrap_or_default()
    }

    pub(super) fn is_broken_by_reload(&self, name: &Name) -> bool {
        let rejections = self.member(name).and_then(|member| member.rejections.as_ref());
        rejections.is_some_and(|rejections| !rejections.broken_by_reload.is_empty())
    }

    /// Returns true if a member other than `name` could take its clients.
    pub(super) fn has_successor_of(&self, name: &Name) -> bool {
        let mut others = self.members.iter().filter(|member| member.name != *name && !member.witness);
        others.any(|member| {
            member.reachable && !member.drained && member.not_in_service.as_deref().is_none_or(str::is_empty)
        })
    }

    /// Returns a voter that is down, if the cluster therefore cannot tolerate the loss of another one.
    pub(super) fn missed_voter(&self) -> Option<&Name> {
        let voters = Vec::from_iter(self.members.iter().filter(|member| member.voter));
        let running = voters.iter().filter(|member| member.votes()).count();
        if running.saturating_sub(1) > voters.len() / 2 {
            return None;
        }
        voters.into_iter().find(|member| !member.votes()).map(|member| &member.name)
    }
}

impl Member {
    fn votes(&self) -> bool {
        self.reachable && !self.quarantined
    }

    /// Returns the host in `peer`.
    pub(super) fn address(&self) -> &str {
        self.peer.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']))
    }
}
