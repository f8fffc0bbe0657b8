//! Why a run stops, and its last words: what is not in force, and what to do. Each command can be typed as it stands.

use std::net::Ipv4Addr;

use vipctl_common::error::{CliError, CliErrorCode, CliErrorKind};
use vipctl_common::render::words;
use vipctl_hosts::shell::ShellError;
use vipctl_hosts::ssh;
use vipctl_hosts::status::MemberStatus;
use vipd_config::bundle::BlueprintHost;
use vipd_model::Name;

use super::hosts::ApplyHosts;
use super::state::{ClusterObservation, ClusterPhase, HostObservation, WantedCluster};
use super::step::{ApplyStep, HostCall};
use crate::certs::files::{CA_KEY, CRL, RECORD};
use crate::init::added::AwsProvisioningState;
use crate::init::directory::{APPLY_SCRIPT, InitOutputDirectory};

#[derive(Debug)]
pub(crate) enum ApplyObstacle {
    NoLogin(BlueprintHost, ShellError),
    Refusal(BlueprintHost, CliError),
    /// The host has a change that this copy of the directory does not know.
    Outdated(BlueprintHost),
    CannotSkip(Name),
    /// `group.toml` has another port for the member, or another name for its address.
    Renamed(MemberStatus),
    /// The directory neither wants the member nor records its leaving.
    Stranger(MemberStatus),
    NobodyStays,
    /// The member's successor has the same name, so the two cannot be members at once.
    NamesakeRuns(MemberStatus),
    RestartUnsafe {
        host: Name,
        silent: Name,
    },
    StillNeeded {
        leaver: Name,
        weak: Name,
    },
    /// The member lacks its newest key, and this copy can neither supply nor replace it.
    NoKey(Name),
    /// The member runs with a revoked certificate, and gets no new one in this run.
    LocksOut(Name),
    /// The step has succeeded, but the hosts do not show its result.
    NoEffect(ApplyStep),
}

impl ApplyObstacle {
    /// Returns false if this copy of the directory may be outdated, or if the advice has that command already.
    fn allows_forced_list(&self) -> bool {
        let may_be_outdated = matches!(self, Self::Outdated(_) | Self::Stranger(_) | Self::Refusal(..));
        let has_command = matches!(self, Self::LocksOut(_) | Self::NoEffect(ApplyStep::InstallList(_)));
        !may_be_outdated && !has_command
    }
}

pub(crate) struct ApplyAdvice<'a> {
    pub wanted: &'a WantedCluster,
    pub seen: &'a ClusterObservation,
    pub hosts: &'a ApplyHosts,
    pub directory: &'a InitOutputDirectory,
}

impl ApplyAdvice<'_> {
    pub(crate) fn explain(&self, obstacle: &ApplyObstacle) -> CliError {
        let again = self.again();
        let redo = format!("{} && {again}", self.directory.init_command());
        let pull = format!("get the newest copy of the directory, make your change there, and run {redo}");
        let (cause, mut next) = match obstacle {
            ApplyObstacle::NoLogin(host, why) => {
                (format!("{} at {}: {why}", host.name, host.address), self.login(host, why))
            }
            ApplyObstacle::Refusal(host, error) => {
                (format!("{}: {error}", host.name), self.refusal(host, &error.next, error.code.as_ref()))
            }
            ApplyObstacle::Outdated(host) => (
                format!("{} has a change that this copy of the directory does not know", host.name),
                self.refusal(
                    host,
                    &format!("{pull}. To go back on purpose, add --roll-back"),
                    Some(&CliErrorCode::OutdatedBundle),
                ),
            ),
            ApplyObstacle::CannotSkip(name) => (
                format!(
                    "{name} cannot be skipped, because the hosts that answer have no cluster in which it votes"
                ),
                format!("start that host and leave its --skip out, or correct group.toml and run {redo}"),
            ),
            ApplyObstacle::Renamed(MemberStatus { name, peer, .. }) => (
                format!("the cluster knows {peer} as {name}, and neither that name nor the port can change"),
                format!("write {name} and {peer} into group.toml again, and run {redo}"),
            ),
            ApplyObstacle::Stranger(MemberStatus { name, peer, .. }) => (
                format!(
                    "{name} at {peer} is a member, and this copy of the directory does not know it or its certificate"
                ),
                format!(
                    "{pull}. If {name} is to leave all the same, run {} && {again}",
                    self.order(&format!("member remove {name}"))
                ),
            ),
            ApplyObstacle::NobodyStays => (
                "no member stays that could own the VIP while the new hosts join".to_owned(),
                format!(
                    "keep one running member with HAProxy in group.toml, undrained, until they have joined. Then run {redo}"
                ),
            ),
            ApplyObstacle::NamesakeRuns(member @ MemberStatus { name, peer, .. }) => (
                format!("{name} still runs at {peer}, so its successor cannot join under that name"),
                format!(
                    "give the successor another name in group.toml, so that it is in service first. Or run {} && {} && {again}",
                    self.order(&format!("drain {name} --until-idle")),
                    self.line(&HostCall::stop(
                        member.socket_address().map_or(Ipv4Addr::UNSPECIFIED, |peer| *peer.ip())
                    ))
                ),
            ),
            ApplyObstacle::RestartUnsafe { host, silent } => (
                format!(
                    "the change restarts vipd on {host}, which could cost the majority while {silent} does not vote"
                ),
                format!("bring {silent} back or replace it, and run {}", self.command(&[])),
            ),
            ApplyObstacle::StillNeeded { leaver, weak } => (
                format!("{leaver} is not given up while {weak} is out of service"),
                format!("repair {weak} or replace it, and run {}", self.command(&[])),
            ),
            ApplyObstacle::NoKey(name) => (
                format!(
                    "{name} lacks its newest key, and this copy of the directory has neither that key nor {CA_KEY}"
                ),
                format!("put the CA's key at {}, and run {again}", self.directory.word(CA_KEY)),
            ),
            ApplyObstacle::LocksOut(name) => (
                format!("{name} runs with a revoked certificate, so the revocation list would lock it out"),
                format!(
                    "run {} once {name} can get a new key. To lock it out now, run {}",
                    self.command(&[]),
                    self.force_list(self.via())
                ),
            ),
            ApplyObstacle::NoEffect(step @ ApplyStep::InstallList(_)) => (
                format!("the step \"{step}\" has had no effect"),
                format!("run {}", self.force_list(self.via())),
            ),
            ApplyObstacle::NoEffect(step) => (
                format!("the step \"{step}\" has had no effect"),
                format!("heed the warnings above, and run {again}"),
            ),
        };
        if obstacle.allows_forced_list() {
            next += &self.advice_to_force_list();
        }
        let kind = if matches!(obstacle, ApplyObstacle::CannotSkip(_)) {
            CliErrorKind::Usage
        } else {
            CliErrorKind::Failed
        };
        CliError::new(kind, cause + &self.not_in_force(), next)
    }

    /// The error for a step that has failed. `line` is its command.
    pub(crate) fn failure(&self, step: &ApplyStep, line: &str, why: &str) -> CliError {
        let again = self.again();
        let mut next = match step {
            ApplyStep::AwaitVote(_) => {
                format!("start the members that are down, or see RUNBOOK.md, \"No quorum\". Then run {again}")
            }
            ApplyStep::HandOver(_) | ApplyStep::Drain(_) | ApplyStep::Remove(_) => {
                format!(
                    "correct the cause, and run {again}. If the message advises --force, that is: {line} --force"
                )
            }
            _ => format!("correct the cause, and run {again}"),
        };
        if !matches!(step, ApplyStep::InstallList(_)) {
            next += &self.advice_to_force_list();
        }
        let cause = format!("the step \"{step}\" has failed: {why}{}", self.not_in_force());
        CliError::new(CliErrorKind::Failed, cause, next)
    }

    /// Returns a sentence to append to an advice, if a running host still lacks the revocation list.
    fn advice_to_force_list(&self) -> String {
        let Self { wanted, seen, .. } = self;
        let lacks_list =
            |host: &&BlueprintHost| seen.files(host).is_some_and(|files| files.lack_list && files.is_running);
        let Some(host) = wanted.hosts.iter().find(lacks_list) else { return String::new() };
        let user = seen.members().iter().find(|member| member.is_reachable() && wanted.revokes(member));
        let price = match user {
            Some(user) => format!(". That locks {} out, which can cost the majority", user.name),
            None if seen.view().is_none() => {
                ". That also locks out every member whose certificate is revoked".to_owned()
            }
            None => String::new(),
        };
        format!(
            ". If a revocation cannot wait, install the list by hand{price}: {}",
            self.force_list(host.address)
        )
    }

    fn login(&self, host: &BlueprintHost, why: &ShellError) -> String {
        let is_silent =
            self.seen.member(host).is_some_and(|member| member.is_voter() && !member.is_reachable());
        match why {
            ShellError::Lost(_) | ShellError::TimedOut(_) => format!("run {}", self.again()),
            ShellError::NoLogin(_) if is_silent => {
                format!("if {} is down, run {}", host.name, self.without(host))
            }
            _ => format!("{}. Then run {}", why.advice(&host.address.to_string()), self.again()),
        }
    }

    /// Adds the whole command to an advice of `vipctl install`. `apply` never passes one of these options on, because each loses
    /// something or concerns one host.
    fn refusal(&self, host: &BlueprintHost, next: &str, code: Option<&CliErrorCode>) -> String {
        let again = self.again();
        let with_option = |option: &str, value: &str| {
            let install = self.line(&HostCall::install(host, &format!("--replace-all {option} {value}")));
            format!("{next}. The command with {option} is: {install} && {again}")
        };
        match code {
            Some(CliErrorCode::HasEdits) => with_option("--discard-edits", ""),
            Some(CliErrorCode::OutdatedBundle) => with_option("--roll-back", ""),
            Some(CliErrorCode::NeedsSocket(path)) => with_option("--haproxy-socket", path),
            Some(CliErrorCode::NeedsKey) => format!(
                "put the CA's key at {}, and run {} --renew {} && {again}",
                self.directory.word(CA_KEY),
                self.directory.init_command(),
                host.name
            ),
            None if self.seen.member(host).is_some() => {
                format!("{next}. Then run {again}. To go on without that host, run {}", self.without(host))
            }
            None => format!("{next}. Then run {again}"),
        }
    }

    /// Returns a sentence to append to a cause, or nothing.
    fn not_in_force(&self) -> String {
        let Self { wanted, seen, .. } = self;
        let mut parts = Vec::new();
        let mut name = |what: &str, is_meant: &dyn Fn(&BlueprintHost) -> bool| {
            let names = Vec::from_iter(
                wanted.hosts.iter().filter(|host| is_meant(host)).map(|host| host.name.as_str()),
            );
            if !names.is_empty() {
                parts.push(format!("{what} {}", names.join(", ")));
            }
        };
        name("whatever is due on", &|host| {
            matches!(
                seen.hosts.get(&host.name),
                Some(HostObservation::NoLogin(_) | HostObservation::Refusal(_))
            )
        });
        name("the change on", &|host| {
            seen.files(host).is_some_and(|files| files.differ || !files.is_running)
        });
        name("the newest certificate of", &|host| {
            seen.member(host).is_some_and(|member| wanted.outdates(member))
        });
        name("the revocation list on", &|host| {
            seen.files(host).is_some_and(|files| files.lack_list && !files.is_fresh)
        });
        name("the membership of", &|host| {
            seen.view().is_some() && !seen.member(host).is_some_and(|member| member.is_voter())
        });
        let leavers = seen.members().iter().filter(|member| !wanted.has_name(&member.name));
        let recorded = leavers.filter(|member| wanted.departure_of(member).is_some());
        parts.extend(recorded.map(|member| format!("the removal of {}", member.name)));
        parts.extend((seen.aws != AwsProvisioningState::Exact).then(|| "the change of AWS".to_owned()));
        let mut text =
            if parts.is_empty() { String::new() } else { format!(". Not in force: {}", parts.join("; ")) };
        for member in seen.members() {
            text.extend(
                member.why_not_in_service().map(|why| format!(". {} is not in service: {why}", member.name)),
            );
        }
        if matches!(seen.cluster, ClusterPhase::NoMajority) {
            text += ". The cluster has no majority";
        }
        text
    }

    /// What the operator should know at the end of any run. A host that was installed has printed its own warnings.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let Self { wanted, seen, .. } = self;
        let mut warnings = Vec::new();
        for host in &wanted.hosts {
            let name = &host.name;
            let Some(files) = seen.files(host) else { continue };
            if !seen.done.iter().any(
                |step| matches!(step, ApplyStep::Install(one) | ApplyStep::InstallList(one) if one == host),
            ) {
                warnings.extend(files.warnings.iter().map(|warning| format!("{name}: {warning}")));
            }
            if files.keep_configuration {
                let list = self.line(&HostCall::install(host, "--replace-all --dry-run"));
                warnings.push(format!(
                    "{name} keeps settings that group.toml lacks. Add those that this lists: {list}"
                ));
            }
            if seen.member(host).is_some_and(|member| member.drained) {
                warnings.push(format!(
                    "{name} is drained, and takes no clients until: {}",
                    self.order(&format!("undrain {name}"))
                ));
            }
        }
        warnings.extend(seen.view().and_then(|view| view.status.advice_to_rebalance()));
        for former in self.hosts.unreached_formers() {
            let stop = self.line(&HostCall::stop(former.address));
            warnings.push(format!(
                "the former host of {} does not answer. Terminate it, or run {stop}",
                former.name
            ));
        }
        if seen.done.iter().any(|step| matches!(step, ApplyStep::Renew(_))) {
            warnings
                .push(format!("a new key is recorded in {}: commit that file", self.directory.word(RECORD)));
        }
        warnings
    }

    /// The last line of a run that has met no obstacle.
    pub(crate) fn conclusion(&self, is_dry_run: bool) -> String {
        let skipped = words(&self.wanted.skipped);
        match (is_dry_run, skipped.is_empty()) {
            (true, _) if self.seen.done.is_empty() => "# No step is needed.\n".to_owned(),
            (true, _) => {
                "# Nothing was changed. A real run looks again after each step, so its steps can differ.\n"
                    .to_owned()
            }
            (false, true) => {
                "All steps are done: every member is in service, and has all that the directory says.\n"
                    .to_owned()
            }
            (false, false) => {
                format!(
                    "The steps are done, except on {skipped}. When a skipped host is back, run {}\n",
                    self.command(&[])
                )
            }
        }
    }

    fn force_list(&self, address: Ipv4Addr) -> String {
        let path = self.directory.path_of_list_at(address);
        let copy = self.line(&HostCall::new(address, &format!("tee {path}")));
        let reload = self.line(&HostCall::new(address, "systemctl reload vipd"));
        format!("{copy} < {} && {reload} && {}", self.directory.word(CRL), self.again())
    }

    fn order(&self, words: &str) -> String {
        self.line(&HostCall::new(self.via(), &format!("vipctl {words}")))
    }

    fn via(&self) -> Ipv4Addr {
        self.seen.view().map_or(Ipv4Addr::UNSPECIFIED, |view| view.via)
    }

    fn line(&self, call: &HostCall) -> String {
        self.hosts.line_of(call, self.directory)
    }

    fn again(&self) -> String {
        self.command(&self.wanted.skipped)
    }

    fn without(&self, host: &BlueprintHost) -> String {
        self.command(&[&self.wanted.skipped[..], std::slice::from_ref(&host.name)].concat())
    }

    fn command(&self, skipped: &[Name]) -> String {
        let options = String::from_iter(skipped.iter().map(|name| format!(" --skip {name}")));
        ssh::with_variable(&format!("sh {}{options}", self.directory.word(APPLY_SCRIPT)))
    }
}

/// Returns a warning for each member that leaves with a certificate that the directory does not revoke. `init` revokes only
/// the certificates that its copy of the directory knows, whereas the cluster knows which one the host has used.
pub(crate) fn keys_that_stay_valid(wanted: &WantedCluster, seen: &ClusterObservation) -> Vec<String> {
    let mut warnings = Vec::new();
    for member @ MemberStatus { name, peer, certificate_serial: serial, .. } in seen.members() {
        let stays = wanted.hosts.iter().any(|host| member.is(&host.name, host.address));
        if !stays && wanted.departure_of(member).is_some() && !serial.is_empty() && !wanted.revokes(member) {
            warnings.push(format!(
                "the key of {name} at {peer} stays valid, because this copy of the directory does not know its certificate \
                 {serial}. Revoke it in a copy that has that serial in {RECORD}, or replace the CA"
            ));
        }
    }
    warnings
}
