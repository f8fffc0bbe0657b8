//! The hosts of the model as a run sees them: through logins that can break. It does what `session.sh`, `package.sh` and the
//! hosts' `vipctl` do, and notes if a step costs the majority.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::Duration;

use async_trait::async_trait;
use serde_json::{Value, json};
use tokio::time::sleep;
use vipctl_hosts::fence::RunIdentity;
use vipctl_hosts::shell::{CommandOutput, HostCommand, HostConnector, HostShell, ShellError};
use vipd_config::bundle::BlueprintHost;
use vipd_model::MAIN_FILE;
use vipd_testkit::random::Random;

use super::model::{Copy, Settings, World};
use crate::apply::step::ApplyStep;
use crate::host_haproxy::{FileDigest, FileReport, FilesReport, HaproxyFileSet, ProxyReading, ServiceReport};

/// A file with this word has no working server. A package with it does not start.
pub(super) const BAD: &str = "bad";

/// What the runs change on a host.
#[derive(Clone, Default)]
pub(super) struct HostContent {
    pub file: String,
    pub loaded_file: String,
    pub package: String,
    pub running_package: String,
    pub commands: BTreeSet<String>,
    pub settings: Settings,
}

#[derive(Default)]
struct HostState {
    content: HostContent,
    /// The file from before the unfinished rollout.
    old_file: Option<String>,
    worker: u32,
    boot: u32,
    is_shutting_down: bool,
    has_drain_mark: bool,
    latest_run: RunIdentity,
    is_locked: bool,
}

pub(super) struct HostModel {
    pub world: World,
    pub random: Random,
    /// One command in so many loses its connection. 0 means never.
    pub loss_odds: usize,
    /// The hosts' contents at the moment when each run began.
    pub at_beginnings: Vec<Vec<HostContent>>,
    /// The steps of `apply`, by the number in their command.
    pub steps: Vec<(ApplyStep, Copy)>,
    /// What a step has done wrong. A panic in a host's own task would go unnoticed.
    pub harm: Option<String>,
    hosts: BTreeMap<Ipv4Addr, HostState>,
    begun: BTreeSet<u64>,
}

#[derive(Clone)]
pub(super) struct SharedModel(pub Rc<RefCell<HostModel>>);

struct ModelShell {
    model: SharedModel,
    host: BlueprintHost,
    boot: u32,
}

impl HostModel {
    pub(super) fn new(world: World, random: Random) -> Self {
        let hosts = world.nodes.iter().map(|node| (node.host.address, HostState::default())).collect();
        Self {
            world,
            random,
            loss_odds: 0,
            at_beginnings: Vec::new(),
            steps: Vec::new(),
            harm: None,
            hosts,
            begun: BTreeSet::new(),
        }
    }

    pub(super) fn contents(&self) -> Vec<HostContent> {
        let settings = |address| self.world.machines[address].installed.as_ref().unwrap().settings;
        self.hosts
            .iter()
            .map(|(address, host)| HostContent { settings: settings(address), ..host.content.clone() })
            .collect()
    }

    fn state(&mut self, host: &BlueprintHost) -> &mut HostState {
        self.hosts.get_mut(&host.address).unwrap()
    }

    fn loses_connection(&mut self) -> bool {
        self.loss_odds > 0 && self.random.below(self.loss_odds) == 0
    }

    fn set_running(&mut self, host: &BlueprintHost, is_running: bool) {
        let content = &mut self.state(host).content;
        content.running_package.clone_from(&content.package);
        self.world.machine(host.address).is_running =
            is_running && !self.state(host).content.package.contains(BAD);
        self.world.settle();
        if !self.world.has_majority() {
            self.harm = Some(format!("stopping {} has cost the majority", host.name));
        }
    }

    fn reload(&mut self, host: &BlueprintHost) {
        let state = self.state(host);
        state.worker += 1;
        state.content.loaded_file.clone_from(&state.content.file);
        self.world.machine(host.address).cannot_serve = self.state(host).content.file.contains(BAD);
    }

    fn status(&self, host: &BlueprintHost) -> CommandOutput {
        if !self.world.answers(host) {
            return CommandOutput {
                code: 5,
                ..printed(json!({"error": {"kind": "unreachable", "cause": "", "next": ""}}))
            };
        }
        let members = self.world.nodes.iter().map(|node| {
            let member = self.world.report(node);
            json!({
                "name": member.name, "peer": member.peer, "incarnation": "", "version": "", "witness": false,
                "drained": member.drained, "stopping": false, "reachable": member.is_reachable(), "voter": true,
                "quarantined": false, "not_in_service": member.standing.not_in_service, "haproxy_blamed": false, "health_reason": "",
                "certificate_serial": "", "config_refused": "", "restart_for": [],
            })
        });
        let owner = self.world.owner.as_ref().map(|owner| &owner.name);
        printed(json!({"cluster": "edge", "owner": owner, "members": members.collect::<Vec<_>>()}))
    }

    fn describe(&mut self, host: &BlueprintHost) -> CommandOutput {
        let state = self.state(host);
        let mut stdout = format!("run={}\nboot={}\n", state.latest_run.id, state.boot);
        for (is_so, line) in [
            (state.is_locked, "busy=yes\n"),
            (state.is_shutting_down, "shutdown=begun\n"),
            (state.has_drain_mark, "drained_at=0\n"),
        ] {
            stdout += if is_so { line } else { "" };
        }
        CommandOutput { stdout, ..CommandOutput::default() }
    }

    fn haproxy_step(&mut self, host: &BlueprintHost, step: &str, input: Option<&[u8]>) -> Value {
        let state = self.state(host);
        match step {
            "check" => return json!({"is_accepted": true, "messages": []}),
            "files" => return json!(state.files_report()),
            "install" => {
                let new =
                    String::from_utf8(HaproxyFileSet::decode(input.unwrap()).unwrap().0[MAIN_FILE].clone())
                        .unwrap();
                if new != state.content.file {
                    let old = std::mem::replace(&mut state.content.file, new);
                    state.old_file.get_or_insert(old);
                }
            }
            "restore" => state.content.file = state.old_file.take().unwrap_or(state.content.file.clone()),
            "finish" | "record" => state.old_file = None,
            "reload" => self.reload(host),
            "service" => {}
            other => panic!("{other} is no step"),
        }
        json!(self.state(host).service_report())
    }
}

impl HostState {
    fn files_report(&self) -> FilesReport {
        let file =
            FileReport { path: MAIN_FILE.into(), digest: Some(FileDigest::of(self.content.file.as_bytes())) };
        FilesReport {
            files: [(MAIN_FILE.to_owned(), file)].into(),
            unfinished: self.old_file.iter().map(|_| MAIN_FILE.to_owned()).collect(),
            is_unfinished_recent: self.old_file.is_some(),
            ..FilesReport::default()
        }
    }

    fn service_report(&self) -> ServiceReport {
        let backends = [("shop".to_owned(), !self.content.loaded_file.contains(BAD))].into();
        ServiceReport {
            invocation: self.boot.to_string(),
            processes: [(self.worker, 0)].into(),
            master: None,
            proxies: Some(ProxyReading { pid: self.worker.into(), backends, ..ProxyReading::default() }),
        }
    }
}

fn printed(json: Value) -> CommandOutput {
    CommandOutput { stdout: json.to_string(), ..CommandOutput::default() }
}

#[async_trait(?Send)]
impl HostConnector for SharedModel {
    async fn log_in(&self, address: &str) -> Result<Box<dyn HostShell>, ShellError> {
        self.pause(1_000).await;
        let mut model = self.0.borrow_mut();
        let host = model
            .world
            .nodes
            .iter()
            .find(|node| node.host.address.to_string() == address)
            .unwrap()
            .host
            .clone();
        if model.world.machine(host.address).is_down {
            return Err(ShellError::NoLogin("no route to host".to_owned()));
        }
        Ok(Box::new(ModelShell { model: self.clone(), boot: model.state(&host).boot, host }))
    }

    fn line(&self, _: &str, words: &[String]) -> String {
        words.join(" ")
    }
}

#[async_trait(?Send)]
impl HostShell for ModelShell {
    async fn run(
        &mut self,
        command: &HostCommand,
        run: Option<&RunIdentity>,
    ) -> Result<CommandOutput, ShellError> {
        let lost = || Err(ShellError::Lost("broken pipe".to_owned()));
        self.model.pause(100).await;
        if self.model.with(|model| model.loses_connection() || model.state(&self.host).boot != self.boot) {
            return lost();
        }
        // The command goes on if the connection breaks, or if vipctl is killed.
        let fenced = self.model.clone().run_fenced(self.host.clone(), command.clone(), run.cloned());
        let running = tokio::task::spawn_local(fenced);
        if self.model.with(HostModel::loses_connection) {
            return lost();
        }
        running.await.unwrap()
    }
}

impl SharedModel {
    pub(super) fn with<T>(&self, work: impl FnOnce(&mut HostModel) -> T) -> T {
        work(&mut self.0.borrow_mut())
    }

    pub(super) async fn pause(&self, most_ms: usize) {
        sleep(Duration::from_millis(self.with(|model| model.random.below(most_ms)) as u64)).await;
    }

    async fn run_fenced(
        self,
        host: BlueprintHost,
        command: HostCommand,
        run: Option<RunIdentity>,
    ) -> Result<CommandOutput, ShellError> {
        let Some(run) = run else { return Ok(self.execute(&host, &command).await) };
        let is_change = command.change.is_some();
        loop {
            let (latest, is_locked) =
                self.with(|model| (model.state(&host).latest_run.clone(), model.state(&host).is_locked));
            if latest.id > run.id {
                return Err(ShellError::TakenOver(latest.name));
            } else if !is_change {
                return Ok(self.execute(&host, &command).await);
            } else if !is_locked {
                break;
            }
            sleep(Duration::from_millis(50)).await;
        }
        self.with(|model| {
            if model.begun.insert(run.id) {
                model.at_beginnings.push(model.contents());
            }
            model.state(&host).latest_run = run;
            model.state(&host).is_locked = true;
        });
        let output = self.execute(&host, &command).await;
        self.with(|model| model.state(&host).is_locked = false);
        Ok(output)
    }

    async fn execute(&self, host: &BlueprintHost, command: &HostCommand) -> CommandOutput {
        let words: Vec<&str> = command.words.iter().map(String::as_str).collect();
        let input = command.input.as_deref();
        let mut is_ok = true;
        match words[..] {
            ["true"] | ["vipctl", "in-service" | "transfer-leader" | "history", ..] => {}
            ["cat", _] => {
                return CommandOutput { stdout: "cluster = 'edge'".to_owned(), ..CommandOutput::default() };
            }
            ["describe"] => return self.with(|model| model.describe(host)),
            ["vipctl", "status", ..] => return self.with(|model| model.status(host)),
            ["vipctl", _, _, "host-haproxy", step, ..] => {
                return printed(self.with(|model| model.haproxy_step(host, step, input)));
            }
            [function @ ("mark_drain" | "unmark_drain")] => {
                self.with(|model| model.state(host).has_drain_mark = function == "mark_drain");
            }
            ["vipctl", order @ ("drain" | "undrain"), ..] => self.with(|model| {
                model.world.named(&host.name).is_drained = order == "drain";
                model.world.settle();
                if model.world.owner.is_none() {
                    model.harm = Some("every member is drained".to_owned());
                }
            }),
            ["sh", "-c", "--", line] => self.patch_and_reboot(host, line).await,
            ["sh", "-c", _, "package.sh", step, _] => is_ok = self.package_step(host, step, input).await,
            ["apply", number] => is_ok = self.apply_step(host, number.parse().unwrap()).await,
            _ => panic!("{words:?} is no command"),
        }
        CommandOutput { code: i32::from(!is_ok), ..printed(json!({})) }
    }

    /// `systemctl reboot` returns while the member still votes.
    async fn patch_and_reboot(&self, host: &BlueprintHost, line: &str) {
        self.pause(20_000).await;
        self.with(|model| {
            model.state(host).content.commands.insert(line.to_owned());
            model.state(host).is_shutting_down = true;
        });
        let (model, host) = (self.clone(), host.clone());
        tokio::task::spawn_local(async move {
            model.pause(20_000).await;
            model.with(|model| {
                model.state(&host).boot += 1;
                model.world.machine(host.address).is_down = true;
                model.set_running(&host, false);
            });
            model.pause(40_000).await;
            model.with(|model| {
                model.state(&host).is_shutting_down = false;
                model.world.machine(host.address).is_down = false;
                model.reload(&host);
            });
            model.pause(5_000).await;
            model.with(|model| model.set_running(&host, true));
        });
    }

    async fn restart(&self, host: &BlueprintHost) {
        self.with(|model| model.set_running(host, false));
        self.pause(5_000).await;
        self.with(|model| model.set_running(host, true));
    }

    async fn package_step(&self, host: &BlueprintHost, step: &str, input: Option<&[u8]>) -> bool {
        match step {
            "check" => return true,
            "install" => {
                self.pause(10_000).await;
                self.with(|model| {
                    model.state(host).content.package = String::from_utf8(input.unwrap().to_vec()).unwrap()
                });
                return true;
            }
            "restart" => self.restart(host).await,
            _ => {}
        }
        self.with(|model| {
            let content = model.state(host).content.clone();
            model.world.answers(host) && content.running_package == content.package
        })
    }

    async fn apply_step(&self, host: &BlueprintHost, number: usize) -> bool {
        let (step, mut copy) = self.with(|model| model.steps[number].clone());
        if matches!(step, ApplyStep::Install(_)) {
            self.restart(host).await;
        } else {
            self.pause(10_000).await;
        }
        self.with(|model| model.world.take(&step, true, &mut copy))
    }
}
