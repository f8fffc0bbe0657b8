//! Chooses the next step from what is wanted and what is seen. It does no IO. [`StepPlanner::next_change`] has the rules, in order.

#![allow(clippy::result_large_err, reason = "a run ends at its first obstacle")]

use vipctl_common::error::CliErrorCode;
use vipctl_hosts::rules::voter_missed_by_restart;
use vipctl_hosts::status::MemberStatus;
use vipd_config::bundle::BlueprintHost;

use super::obstacle::ApplyObstacle;
use super::state::{ClusterObservation, ClusterPhase, HostDifference, HostObservation, WantedCluster};
use super::step::ApplyStep;
use crate::init::added::AwsProvisioningState;

type StepChoice = Result<Option<ApplyStep>, ApplyObstacle>;

/// Returns the next step, or `None` if everything is in force.
pub(crate) fn next(wanted: &WantedCluster, seen: &ClusterObservation) -> StepChoice {
    let plan = StepPlanner { wanted, seen };
    let Some(step) = plan.choose()? else { return Ok(None) };
    // A host checks by itself whether its bundle would undo something. AWS and the list of members cannot.
    if let Some((host, _)) = plan.present().find(|(_, files)| files.are_newer)
        && !matches!(
            step,
            ApplyStep::Install(_) | ApplyStep::InstallList(_) | ApplyStep::Await(_) | ApplyStep::AwaitVote(_)
        )
    {
        return Err(ApplyObstacle::Outdated(host.clone()));
    }
    if seen.done.iter().filter(|done| **done == step).count() >= step.attempts() {
        return Err(ApplyObstacle::NoEffect(step));
    }
    Ok(Some(step))
}

struct StepPlanner<'a> {
    wanted: &'a WantedCluster,
    seen: &'a ClusterObservation,
}

impl StepPlanner<'_> {
    /// The revocation list normally comes last, because it must lock no running member out. But a revocation must not wait for
    /// what may never end. So the list comes first if the change is held up, and if a host lacks nothing else.
    fn choose(&self) -> StepChoice {
        let change = self.next_change();
        let is_held_up = match &change {
            // This operator may have no access to AWS, and a host may never get well.
            Ok(Some(step)) => matches!(
                step,
                ApplyStep::Renew(_) | ApplyStep::Prepare | ApplyStep::Await(_) | ApplyStep::Prune
            ),
            Ok(None) => true,
            // A member that this copy of the directory does not know shows that the copy may be outdated.
            Err(_) => self.check_members().is_ok(),
        };
        match self.install_list() {
            Some(list) if is_held_up => Ok(Some(list)),
            _ => change,
        }
    }

    /// The first rule that applies wins.
    fn next_change(&self) -> StepChoice {
        // 1. Stop if a host refuses its bundle, or if the cluster has a member that the directory does not know.
        self.check_hosts()?;
        self.check_members()?;
        // 2. Issue a key that a host needs and this copy of the directory lacks. Prepare AWS.
        if let Some(step) = self.renew().or_else(|| self.prepare()) {
            return Ok(Some(step));
        }
        // 3. Without a majority, do only what cannot harm.
        if self.seen.view().is_none() {
            return Ok(self.gain_majority());
        }
        // 4. End a drain whose removal was taken back.
        if let Some(step) = self.undrain() {
            return Ok(Some(step));
        }
        // 5. Start the members that are down, and let the new hosts join.
        if let Some(step) = self.join()? {
            return Ok(Some(step));
        }
        // 6. Wait until every member that has its files is in service. So a wrong setting stops at the first host.
        if let Some(step) = self.gate() {
            return Ok(Some(step));
        }
        // 7. Install the next member.
        if let Some(step) = self.install()? {
            return Ok(Some(step));
        }
        // 8. Drain and remove a member that leaves. The others have the new revision by then, so an outdated copy cannot add
        //    it again.
        if let Some(step) = self.remove()? {
            return Ok(Some(step));
        }
        // 9. Stop vipd on the hosts that have left, and prune AWS.
        if let Some(step) = self.stop().or_else(|| self.prune()) {
            return Ok(Some(step));
        }
        self.check_keys().map(|()| None)
    }

    fn check_hosts(&self) -> Result<(), ApplyObstacle> {
        for host in &self.wanted.hosts {
            match self.seen.hosts.get(&host.name) {
                Some(HostObservation::NoLogin(why)) => {
                    return Err(ApplyObstacle::NoLogin(host.clone(), why.clone()));
                }
                Some(HostObservation::Refusal(error)) if !self.gets_key(host) => {
                    return Err(ApplyObstacle::Refusal(host.clone(), error.clone()));
                }
                None if self.must_take_part(host) => {
                    return Err(ApplyObstacle::CannotSkip(host.name.clone()));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns true if the cluster cannot get its members without `host`. A cluster whose members are all stopped looks
    /// like a new one until one of them runs.
    fn must_take_part(&self, host: &BlueprintHost) -> bool {
        match &self.seen.cluster {
            ClusterPhase::Unformed => self.present().all(|(_, files)| files.is_fresh || files.is_running),
            ClusterPhase::NoMajority => self.seen.hosts.is_empty(),
            ClusterPhase::Running(_) => !self.seen.member(host).is_some_and(|member| member.is_voter()),
        }
    }

    fn check_members(&self) -> Result<(), ApplyObstacle> {
        let WantedCluster { hosts, peer_port, .. } = self.wanted;
        for member in self.seen.members() {
            let peer = member.socket_address();
            let heir = hosts.iter().find(|host| peer.is_some_and(|peer| *peer.ip() == host.address));
            if peer.is_some_and(|peer| peer.port() != *peer_port)
                || heir.is_some_and(|heir| heir.name != member.name)
            {
                return Err(ApplyObstacle::Renamed(member.clone()));
            }
        }
        for member in self.leavers() {
            // A certificate that the departure has not revoked means that a colleague has renewed it, or added the host again.
            let is_recorded = self.wanted.departure_of(member).is_some_and(|departure| {
                let has_certificate = member.is_reachable() && !member.certificate_serial.is_empty();
                departure.serials.is_empty() || !has_certificate || self.wanted.revokes(member)
            });
            if !is_recorded {
                return Err(ApplyObstacle::Stranger(member.clone()));
            }
        }
        if self.seen.view().is_some() && hosts.iter().all(|host| self.seen.member(host).is_none()) {
            return Err(ApplyObstacle::NobodyStays);
        }
        for member in self.leavers().filter(|member| member.is_reachable()) {
            // A host that has only got another address reports under the old one, where nobody accepts a login.
            let is_at_old_address = self.seen.formers.iter().any(|old| member.is(&old.name, old.address));
            if self
                .present()
                .any(|(host, files)| host.name == member.name && (is_at_old_address || !files.is_running))
            {
                return Err(ApplyObstacle::NamesakeRuns(member.clone()));
            }
        }
        Ok(())
    }

    fn renew(&self) -> Option<ApplyStep> {
        self.wanted
            .hosts
            .iter()
            .find(|host| self.gets_key(host))
            .map(|host| ApplyStep::Renew(host.name.clone()))
    }

    /// Returns true if `host` needs a key that this copy lacks, as a colleague's clone does, and the copy can issue one.
    fn gets_key(&self, host: &BlueprintHost) -> bool {
        let member = self.seen.member(host);
        let is_outdated = member.is_some_and(|member| self.wanted.outdates(member));
        let needs_key = match self.seen.hosts.get(&host.name) {
            Some(HostObservation::Files(_)) => is_outdated,
            // If a member votes with its newest key and refuses the bundle, the bundle is at fault.
            Some(HostObservation::Refusal(error)) => {
                error.code == Some(CliErrorCode::NeedsKey)
                    && (is_outdated || !member.is_some_and(MemberStatus::votes))
            }
            Some(HostObservation::NoLogin(_)) | None => false,
        };
        needs_key && self.wanted.can_sign && self.wanted.keyless.contains(&host.name)
    }

    fn prepare(&self) -> Option<ApplyStep> {
        let has_new_instance =
            self.present().any(|(_, files)| files.is_fresh) && !self.seen.done.contains(&ApplyStep::Prepare);
        (self.seen.aws == AwsProvisioningState::Unprepared || has_new_instance).then_some(ApplyStep::Prepare)
    }

    /// A new cluster forms once every host runs. In a cluster that has lost its majority no gate works, so a host gets its
    /// bundle only if its vipd is stopped, or if the bundle brings a key.
    fn gain_majority(&self) -> Option<ApplyStep> {
        let is_unformed = matches!(self.seen.cluster, ClusterPhase::Unformed);
        let may_install = |files: &HostDifference| {
            if is_unformed {
                return !files.is_running || files.differ;
            }
            !files.is_fresh && (!files.is_running || (files.lack_key && !files.need_restart))
        };
        let due = self.present().filter(|(_, files)| may_install(files));
        if let Some((host, _)) = due.min_by_key(|(_, files)| (files.is_fresh, files.is_running)) {
            return Some(ApplyStep::Install(host.clone()));
        }
        self.present()
            .min_by_key(|(_, files)| files.is_fresh)
            .map(|(host, _)| ApplyStep::AwaitVote(host.clone()))
    }

    /// A member that returns to `group.toml` still uses a certificate that its departure has revoked. That tells the drain
    /// of a removal from a later one by the operator, so this step comes before the member's new key.
    fn undrain(&self) -> Option<ApplyStep> {
        let mut staying = self.wanted.hosts.iter().filter_map(|host| self.seen.member(host));
        let was_leaving = |member: &MemberStatus| {
            self.wanted
                .departure_of(member)
                .is_some_and(|left| left.serials.contains(&member.certificate_serial))
        };
        staying
            .find(|member| member.drained && was_leaving(member))
            .map(|member| ApplyStep::Undrain(member.name.clone()))
    }

    /// A host that does not vote serves nobody, so its installation needs no gate.
    fn join(&self) -> StepChoice {
        let outside = self.present().map(|(host, _)| (host, self.seen.member(host)));
        let outside = outside.filter(|(_, member)| !member.is_some_and(MemberStatus::votes));
        let rank = |host, member: Option<&MemberStatus>| {
            (!self.is_due(host), member.is_some_and(|member| member.is_voter()))
        };
        let Some((host, member)) = outside.min_by_key(|&(host, member)| rank(host, member)) else {
            return Ok(None);
        };
        let host = host.clone();
        Ok(Some(match member {
            _ if self.is_due(&host) => ApplyStep::Install(host),
            _ if self.seen.owner().is_some_and(|owner| !self.wanted.has_name(owner)) => {
                return self.hand_over();
            }
            Some(member) if member.is_voter() => ApplyStep::Await(host),
            Some(_) => ApplyStep::Promote(host.name),
            None if self.leavers().any(|member| member.name == host.name) => ApplyStep::Replace(host),
            None => ApplyStep::Add(host),
        }))
    }

    /// A host without data admits only the members of its own file, so one of those has to lead before it can join.
    fn hand_over(&self) -> StepChoice {
        let candidates =
            self.staying().filter(|(_, member)| member.votes() && !member.witness && !member.drained);
        match candidates.min_by_key(|(host, member)| (!member.is_in_service(), !self.is_due(host))) {
            Some((to, member)) if member.is_in_service() => Ok(Some(ApplyStep::HandOver(to.name.clone()))),
            // The change may be what brings that member back into service.
            Some((to, _)) if self.is_due(to) => {
                self.check_restart(to).map(|()| Some(ApplyStep::Install(to.clone())))
            }
            Some((to, _)) => Ok(Some(ApplyStep::Await(to.clone()))),
            None => Err(ApplyObstacle::NobodyStays),
        }
    }

    fn gate(&self) -> Option<ApplyStep> {
        let is_behind = |host: &BlueprintHost, member: &MemberStatus| {
            !member.is_in_service()
                || (self.wanted.outdates(member) && !self.wanted.keyless.contains(&host.name))
        };
        let mut installed = self.staying().filter(|(host, _)| !self.is_due(host));
        installed
            .find(|(host, member)| is_behind(host, member))
            .map(|(host, _)| ApplyStep::Await(host.clone()))
    }

    /// Of two members that are otherwise equal, one with a revoked certificate comes first, because the list waits for it.
    fn install(&self) -> StepChoice {
        let due = self.staying().filter(|(host, _)| self.is_due(host));
        let rank = |member: &MemberStatus| (member.turn(self.seen.owner()), !self.wanted.revokes(member));
        let Some((host, _)) = due.min_by_key(|(_, member)| rank(member)) else { return Ok(None) };
        match (self.check_restart(host), self.leavers().find(|member| !member.votes())) {
            (Err(_), Some(leaver)) => Ok(Some(ApplyStep::Remove(leaver.name.clone()))),
            (checked, _) => checked.map(|()| Some(ApplyStep::Install(host.clone()))),
        }
    }

    fn check_restart(&self, host: &BlueprintHost) -> Result<(), ApplyObstacle> {
        match voter_missed_by_restart(self.seen.members(), &host.name) {
            Some(silent) if self.seen.files(host).is_some_and(|files| files.need_restart) => {
                Err(ApplyObstacle::RestartUnsafe { host: host.name.clone(), silent: silent.clone() })
            }
            _ => Ok(()),
        }
    }

    fn remove(&self) -> StepChoice {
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
            return Err(ApplyObstacle::StillNeeded { leaver: leaver.name.clone(), weak: weak.name.clone() });
        }
        // Only the drain's own result shows that the last connection has ended.
        let drain = ApplyStep::Drain(leaver.name.clone());
        let may_serve = leaver.votes() && !leaver.witness && !self.seen.done.contains(&drain);
        Ok(Some(if may_serve { drain } else { ApplyStep::Remove(leaver.name.clone()) }))
    }

    /// A vipd that is stopped already would start again at the next boot.
    fn stop(&self) -> Option<ApplyStep> {
        self.seen.formers.iter().cloned().map(ApplyStep::Stop).find(|step| !self.seen.done.contains(step))
    }

    /// A list spreads from one member to all, and ends the connections of the certificates on it.
    fn install_list(&self) -> Option<ApplyStep> {
        if self.seen.members().iter().any(|member| member.is_reachable() && self.wanted.revokes(member)) {
            return None;
        }
        let lacks_list = |host: &BlueprintHost| self.seen.files(host).is_some_and(|files| files.lack_list);
        let due =
            self.staying().filter(|(host, member)| member.votes() && lacks_list(host) && !self.is_due(host));
        due.min_by_key(|(_, member)| self.is_owner(member))
            .map(|(host, _)| ApplyStep::InstallList(host.clone()))
    }

    fn prune(&self) -> Option<ApplyStep> {
        (self.seen.aws == AwsProvisioningState::Unpruned).then_some(ApplyStep::Prune)
    }

    /// No step is left, so this copy cannot supply what is still missing.
    fn check_keys(&self) -> Result<(), ApplyObstacle> {
        if let Some((host, _)) = self.staying().find(|(_, member)| self.wanted.outdates(member)) {
            return Err(ApplyObstacle::NoKey(host.name.clone()));
        }
        let user =
            self.seen.members().iter().find(|member| member.is_reachable() && self.wanted.revokes(member));
        match user {
            Some(user) => Err(ApplyObstacle::LocksOut(user.name.clone())),
            None => Ok(()),
        }
    }

    /// The wanted hosts that would take their bundles.
    fn present(&self) -> impl Iterator<Item = (&BlueprintHost, &HostDifference)> {
        self.wanted.hosts.iter().filter_map(|host| Some((host, self.seen.files(host)?)))
    }

    /// Those of them that are members.
    fn staying(&self) -> impl Iterator<Item = (&BlueprintHost, &MemberStatus)> {
        self.present().filter_map(|(host, _)| Some((host, self.seen.member(host)?)))
    }

    /// The members that `group.toml` lacks, or has at another address.
    fn leavers(&self) -> impl Iterator<Item = &MemberStatus> {
        let is_wanted =
            |member: &MemberStatus| self.wanted.hosts.iter().any(|host| member.is(&host.name, host.address));
        self.seen.members().iter().filter(move |member| !is_wanted(member))
    }

    /// Returns true if `host` needs its bundle for more than the revocation list.
    fn is_due(&self, host: &BlueprintHost) -> bool {
        self.seen.files(host).is_some_and(|files| files.differ || !files.is_running)
            || self.seen.member(host).is_some_and(MemberStatus::lags_its_file)
    }

    fn is_owner(&self, member: &MemberStatus) -> bool {
        self.seen.owner() == Some(&member.name)
    }
}
