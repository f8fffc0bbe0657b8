//! What a rollout reads from the JSON of `vipctl status`. Version 0.11 has each of these fields.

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

    /// Returns a voter that is down, if the cluster therefore cannot tolerate the loss of another one.
    pub(super) fn missed_voter(&self) -> Option<&Name> {
        let voters = Vec::from_iter(self.members.iter().filter(|member| member.voter));
        let running = voters.iter().filter(|member| member.reachable).count();
        if running.saturating_sub(1) > voters.len() / 2 {
            return None;
        }
        voters.into_iter().find(|member| !member.reachable).map(|member| &member.name)
    }
}

impl Member {
    /// Returns the host in `peer`.
    pub(super) fn address(&self) -> &str {
        self.peer.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']))
    }
}
