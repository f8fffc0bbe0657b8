//! Chooses the next step from what is wanted and what is seen. It does no IO. The first rule that applies wins:
//!
//! 1. Stop if a host refuses its bundle, or if the cluster has a member that the directory does not know.
//! 2. Issue a key that a host needs and this copy of the directory lacks. Prepare AWS.
//! 3. Without a majority, do only what cannot harm.
//! 4. End a drain whose removal was taken back. Start the members that are down. Let the new hosts join.
//! 5. Wait until every member that has its files is in service. So a wrong setting stops at the first host.
//! 6. Install the next member, the owner last.
//! 7. Drain and remove a member that leaves. The others have the new revision by then, so an outdated copy cannot add it again.
//! 8. Install the revocation list, which now locks nobody out. Prune AWS.
//!
//! If the list locks nobody out anyway, and a host lacks nothing else, it comes before any step that can wait for long, or fail.

#![allow(clippy::result_large_err, reason = "a run ends at its first obstacle")]

use vipd_config::bundle::BlueprintHost;
use vipd_model::Name;

use super::obstacle::Obstacle;
use super::state::{Cluster, Files, Member, Seen, Sight, Wanted};
use super::step::Step;
use crate::init::added::AwsProvisioningState;

type Choice = Result<Option<Step>, Obstacle>;

/// Returns the next step, or `None` if everything is in force.
pub(super) fn next(wanted: &Wanted, seen: &Seen) -> Choice {
    let plan = Plan { wanted, seen };
    let Some(step) = plan.choose()? else { return Ok(None) };
    // A host checks by itself whether its bundle would undo something. AWS and the list of members cannot.
    if let Some((host, _)) = plan.present().find(|(_, files)| files.are_newer)
        && !matches!(step, Step::Install(_) | Step::InstallList(_) | Step::Await(_) | Step::AwaitVote(_))
    {
        return Err(Obstacle::Outdated(host.clone()));
    }
    if seen.done.iter().filter(|done| **done == step).count() >= step.attempts() {
        return Err(Obstacle::NoEffect(step));
    }
    Ok(Some(step))
}

struct Plan<'a> {
    wanted: &'a Wanted,
    seen: &'a Seen,
}

impl Plan<'_> {
    fn choose(&self) -> Choice {
        if let Err(obstacle) = self.check_hosts() {
            // A revocation must not wait for a host that is down either.
            let may_revoke = self.seen.view().is_some() && self.check_members().is_ok();
            return if may_revoke && let Some(step) = self.install_list() {
                Ok(Some(step))
            } else {
                Err(obstacle)
            };
        }
        self.check_members()?;
        if let Some(step) = self.renew().or_else(|| self.prepare()) {
            // A revocation must not wait for AWS either, to which this operator may have no access.
            return Ok(self.install_list().or(Some(step)));
        }
        if self.seen.view().is_none() {
            return Ok(self.gain_majority());
        }
        if let Some(step) = self.undrain() {
            return Ok(Some(step));
        }
        for rule in [Self::join, Self::gate, Self::install, Self::remove] {
            match rule(self) {
                Ok(None) => {}
                // A revocation must not wait for a host that may never get well.
                Ok(Some(Step::Await(_))) | Err(_) if let Some(step) = self.install_list() => {
                    return Ok(Some(step));
                }
                choice => return choice,
            }
        }
        match self.stop().or_else(|| self.install_list()).or_else(|| self.prune()) {
            Some(step) => Ok(Some(step)),
            None => self.check_keys().map(|()| None),
        }
    }

    fn check_hosts(&self) -> Result<(), Obstacle> {
        for host in &self.wanted.hosts {
            match self.seen.hosts.get(&host.name) {
                Some(Sight::NoLogin(why)) => return Err(Obstacle::NoLogin(host.clone(), why.clone())),
                Some(Sight::Refusal { error, .. }) if !self.gets_key(host) => {
                    return Err(Obstacle::Refusal(host.clone(), error.clone()));
                }
                None if self.must_take_part(host) => return Err(Obstacle::CannotSkip(host.name.clone())),
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns true if the cluster cannot get its members without `host`. A cluster whose members are all stopped looks
    /// like a new one until one of them runs.
    fn must_take_part(&self, host: &BlueprintHost) -> bool {
        match &self.seen.cluster {
            Cluster::Unformed => self.present().all(|(_, files)| files.is_fresh || files.is_running),
            Cluster::NoMajority => self.seen.hosts.is_empty(),
            Cluster::Running(_) => !self.seen.member(host).is_some_and(|member| member.voter),
        }
    }

    fn check_members(&self) -> Result<(), Obstacle> {
        let Wanted { hosts, peer_port, .. } = self.wanted;
        for member in self.seen.members() {
            let peer = member.socket_address();
            let heir = hosts.iter().find(|host| peer.is_some_and(|peer| *peer.ip() == host.address));
            if peer.is_some_and(|peer| peer.port() != *peer_port)
                || heir.is_some_and(|heir| heir.name != member.name)
            {
                return Err(Obstacle::Renamed(member.clone()));
            }
        }
        for member in self.leavers() {
            // A certificate that the departure has not revoked means that a colleague has renewed it, or added the host again.
            let is_recorded = self.wanted.departure_of(member).is_some_and(|departure| {
                let has_certificate = member.reachable && !member.certificate_serial.is_empty();
                departure.serials.is_empty() || !has_certificate || self.wanted.revokes(member)
            });
            if !is_recorded {
                return Err(Obstacle::Stranger(member.clone()));
            }
        }
        if self.seen.view().is_some() && hosts.iter().all(|host| self.seen.member(host).is_none()) {
            return Err(Obstacle::NobodyStays);
        }
        for member in self.leavers().filter(|member| member.reachable) {
            // A host that has only got another address reports under the old one, where nobody accepts a login.
            let is_at_old_address = self.seen.formers.iter().any(|old| member.is(&old.name, old.address));
            if self
                .present()
                .any(|(host, files)| host.name == member.name && (is_at_old_address || !files.is_running))
            {
                return Err(Obstacle::NamesakeRuns(member.clone()));
            }
        }
        Ok(())
    }

    fn renew(&self) -> Option<Step> {
        self.wanted.hosts.iter().find(|host| self.gets_key(host)).map(|host| Step::Renew(host.name.clone()))
    }

    /// Returns true if `host` needs a key that this copy lacks, as a colleague's clone does, and the copy can issue one.
    fn gets_key(&self, host: &BlueprintHost) -> bool {
        let member = self.seen.member(host);
        let is_outdated = member.is_some_and(|member| self.wanted.outdates(member));
        let needs_key = match self.seen.hosts.get(&host.name) {
            Some(Sight::Files(_)) => is_outdated,
            // If a member votes with its newest key and refuses the bundle, the bundle is at fault.
            Some(Sight::Refusal { needs_key, .. }) => {
                *needs_key && (is_outdated || !member.is_some_and(Member::votes))
            }
            Some(Sight::NoLogin(_)) | None => false,
        };
        needs_key && self.wanted.can_sign && self.wanted.keyless.contains(&host.name)
    }

    fn prepare(&self) -> Option<Step> {
        let has_new_instance =
            self.present().any(|(_, files)| files.is_fresh) && !self.seen.done.contains(&Step::Prepare);
        (self.seen.aws == AwsProvisioningState::Unprepared || has_new_instance).then_some(Step::Prepare)
    }

    /// A new cluster forms once every host runs. In a cluster that has lost its majority no gate works, so a host gets its
    /// bundle only if its vipd is stopped, or if the bundle brings a key.
    fn gain_majority(&self) -> Option<Step> {
        let is_unformed = matches!(self.seen.cluster, Cluster::Unformed);
        let may_install = |files: &Files| {
            if is_unformed {
                return !files.is_running || files.differ;
            }
            !files.is_fresh && (!files.is_running || (files.lack_key && !files.need_restart))
        };
        let due = self.present().filter(|(_, files)| may_install(files));
        if let Some((host, _)) = due.min_by_key(|(_, files)| (files.is_fresh, files.is_running)) {
            return Some(Step::Install(host.clone()));
        }
        self.present().min_by_key(|(_, files)| files.is_fresh).map(|(host, _)| Step::AwaitVote(host.clone()))
    }

    /// A member that returns to `group.toml` still uses a certificate that its departure has revoked. That tells the drain
    /// of a removal from a later one by the operator, so this step comes before the member's new key.
    fn undrain(&self) -> Option<Step> {
        let mut staying = self.wanted.hosts.iter().filter_map(|host| self.seen.member(host));
        let was_leaving = |member: &Member| {
            self.wanted
                .departure_of(member)
                .is_some_and(|left| left.serials.contains(&member.certificate_serial))
        };
        staying
            .find(|member| member.drained && was_leaving(member))
            .map(|member| Step::Undrain(member.name.clone()))
    }

    /// A host that does not vote serves nobody, so its installation needs no gate.
    fn join(&self) -> Choice {
        let outside = self.present().map(|(host, _)| (host, self.seen.member(host)));
        let outside = outside.filter(|(_, member)| !member.is_some_and(Member::votes));
        let rank =
            |host, member: Option<&Member>| (!self.is_due(host), member.is_some_and(|member| member.voter));
        let Some((host, member)) = outside.min_by_key(|&(host, member)| rank(host, member)) else {
            return Ok(None);
        };
        let host = host.clone();
        Ok(Some(match member {
            _ if self.is_due(&host) => Step::Install(host),
            _ if self.owner().is_some_and(|owner| !self.wanted.has_name(owner)) => return self.hand_over(),
            Some(member) if member.voter => Step::Await(host),
            Some(_) => Step::Promote(host.name),
            None if self.leavers().any(|member| member.name == host.name) => Step::Replace(host),
            None => Step::Add(host),
        }))
    }

    /// A host without data admits only the members of its own file, so one of those has to lead before it can join.
    fn hand_over(&self) -> Choice {
        let candidates =
            self.staying().filter(|(_, member)| member.votes() && !member.witness && !member.drained);
        match candidates.min_by_key(|(host, member)| (!member.is_in_service(), !self.is_due(host))) {
            Some((to, member)) if member.is_in_service() => Ok(Some(Step::HandOver(to.name.clone()))),
            // The change may be what brings that member back into service.
            Some((to, _)) if self.is_due(to) => {
                self.check_restart(to).map(|()| Some(Step::Install(to.clone())))
            }
            Some((to, _)) => Ok(Some(Step::Await(to.clone()))),
            None => Err(Obstacle::NobodyStays),
        }
    }

    fn gate(&self) -> Choice {
        let is_behind = |host: &BlueprintHost, member: &Member| {
            !member.is_in_service()
                || (self.wanted.outdates(member) && !self.wanted.keyless.contains(&host.name))
        };
        let mut installed = self.staying().filter(|(host, _)| !self.is_due(host));
        Ok(installed
            .find(|(host, member)| is_behind(host, member))
            .map(|(host, _)| Step::Await(host.clone())))
    }

    /// A member that is out of service comes first, because a wrong setting costs nothing there.
    fn install(&self) -> Choice {
        let due = self.staying().filter(|(host, _)| self.is_due(host));
        let rank =
            |member: &Member| (self.is_owner(member), member.is_in_service(), !self.wanted.revokes(member));
        let Some((host, _)) = due.min_by_key(|(_, member)| rank(member)) else { return Ok(None) };
        match (self.check_restart(host), self.leavers().find(|member| !member.votes())) {
            (Err(_), Some(leaver)) => Ok(Some(Step::Remove(leaver.name.clone()))),
            (checked, _) => checked.map(|()| Some(Step::Install(host.clone()))),
        }
    }

    fn check_restart(&self, host: &BlueprintHost) -> Result<(), Obstacle> {
        match self.seen.members().iter().find(|member| !member.votes()) {
            Some(silent) if self.seen.files(host).is_some_and(|files| files.need_restart) => {
                Err(Obstacle::RestartUnsafe { host: host.name.clone(), silent: silent.name.clone() })
            }
            _ => Ok(()),
        }
    }

    fn remove(&self) -> Choice {
        let Some(leaver) =
            self.leavers().min_by_key(|member| (member.is_in_service(), self.is_owner(member)))
        else {
            return Ok(None);
        };
        // The gate has passed, so only a skipped member can be out of service.
        let mut staying = self.wanted.hosts.iter().filter_map(|host| self.seen.member(host));
        if leaver.is_in_service()
            && let Some(weak) = staying.find(|member| !member.is_in_service())
        {
            return Err(Obstacle::StillNeeded { leaver: leaver.name.clone(), weak: weak.name.clone() });
        }
        // Only the drain's own result shows that the last connection has ended.
        let drain = Step::Drain(leaver.name.clone());
        let may_serve = leaver.votes() && !leaver.witness && !self.seen.done.contains(&drain);
        Ok(Some(if may_serve { drain } else { Step::Remove(leaver.name.clone()) }))
    }

    /// A vipd that is stopped already would start again at the next boot.
    fn stop(&self) -> Option<Step> {
        self.seen.formers.iter().cloned().map(Step::Stop).find(|step| !self.seen.done.contains(step))
    }

    /// A list spreads from one member to all, and ends the connections of the certificates on it.
    fn install_list(&self) -> Option<Step> {
        if self.seen.members().iter().any(|member| member.reachable && self.wanted.revokes(member)) {
            return None;
        }
        let lacks_list = |host: &BlueprintHost| self.seen.files(host).is_some_and(|files| files.lack_list);
        let due =
            self.staying().filter(|(host, member)| member.votes() && lacks_list(host) && !self.is_due(host));
        due.min_by_key(|(_, member)| self.is_owner(member)).map(|(host, _)| Step::InstallList(host.clone()))
    }

    fn prune(&self) -> Option<Step> {
        (self.seen.aws == AwsProvisioningState::Unpruned).then_some(Step::Prune)
    }

    /// No step is left, so this copy cannot supply what is still missing.
    fn check_keys(&self) -> Result<(), Obstacle> {
        if let Some((host, _)) = self.staying().find(|(_, member)| self.wanted.outdates(member)) {
            return Err(Obstacle::NoKey(host.name.clone()));
        }
        let user = self.seen.members().iter().find(|member| member.reachable && self.wanted.revokes(member));
        match user {
            Some(user) => Err(Obstacle::LocksOut(user.name.clone())),
            None => Ok(()),
        }
    }

    /// The wanted hosts that would take their bundles.
    fn present(&self) -> impl Iterator<Item = (&BlueprintHost, &Files)> {
        self.wanted.hosts.iter().filter_map(|host| Some((host, self.seen.files(host)?)))
    }

    /// Those of them that are members.
    fn staying(&self) -> impl Iterator<Item = (&BlueprintHost, &Member)> {
        self.present().filter_map(|(host, _)| Some((host, self.seen.member(host)?)))
    }

    /// The members that `group.toml` lacks, or has at another address.
    fn leavers(&self) -> impl Iterator<Item = &Member> {
        let is_wanted =
            |member: &Member| self.wanted.hosts.iter().any(|host| member.is(&host.name, host.address));
        self.seen.members().iter().filter(move |member| !is_wanted(member))
    }

    /// Returns true if `host` needs its bundle for more than the revocation list.
    fn is_due(&self, host: &BlueprintHost) -> bool {
        self.seen.files(host).is_some_and(|files| files.differ || !files.is_running)
            || self.seen.member(host).is_some_and(Member::lags_its_file)
    }

    fn owner(&self) -> Option<&Name> {
        self.seen.view()?.owner.as_ref()
    }

    fn is_owner(&self, member: &Member) -> bool {
        self.owner() == Some(&member.name)
    }
}
