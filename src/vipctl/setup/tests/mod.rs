//! The property tests of `apply` and `rollout`. A failure names its seed, and prints that seed's story.
//!
//! This file plays random changes, faults, interruptions and clones against a model, and checks every step that `plan::next`
//! chooses. `overlapping_runs.rs` lets several runs of both commands loose on the same model.

mod host_model;
mod model;
mod overlapping_runs;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::net::Ipv4Addr;

use vipd_config::bundle::BlueprintHost;
use vipd_model::Name;
use vipd_testkit::random::Random;

use self::model::{Copy, Machine, Settings, World};
use crate::apply::obstacle::ApplyObstacle;
use crate::apply::state::ClusterPhase;
use crate::apply::step::ApplyStep;
use crate::apply::{forecast, plan};
use crate::init::added::AwsProvisioningState;

const SEEDS: u64 = 400;
const ROUNDS: usize = 12;

/// No change of the model needs nearly as many.
const STEPS_MAX: usize = 100;

#[allow(clippy::large_enum_variant, reason = "a run has only one, and patterns cannot look into a box")]
enum End {
    InForce,
    Stopped(ApplyObstacle),
    Failed,
    Interrupted,
}

struct Story {
    random: Random,
    world: World,
    copy: Copy,
    /// The copies of colleagues who have not pulled.
    outdated: Vec<Copy>,
    /// The revision that has removed each running member.
    removals: BTreeMap<Ipv4Addr, u32>,
    launched: u8,
    steps: Vec<ApplyStep>,
    log: Vec<String>,
}

impl Drop for Story {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log.join("\n"));
        }
    }
}

impl Story {
    fn new(seed: u64) -> Self {
        let copy = Copy {
            hosts: Vec::new(),
            settings: Settings::default(),
            revisions: Vec::new(),
            certificates: Vec::new(),
            revoked: BTreeSet::new(),
            departures: Vec::new(),
            keys: BTreeSet::new(),
            can_sign: true,
            aws: AwsProvisioningState::Unprepared,
            has_former_needs: false,
        };
        let mut story = Self {
            random: Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1),
            world: World::default(),
            copy,
            outdated: Vec::new(),
            removals: BTreeMap::new(),
            launched: 0,
            steps: Vec::new(),
            log: vec![format!("seed {seed}")],
        };
        let hosts = Vec::from([story.launch(), story.launch(), story.launch()]);
        story.copy.init(hosts, Settings::default(), &mut story.world);
        story
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.random.below(count) == 0
    }

    fn launch(&mut self) -> BlueprintHost {
        self.launched += 1;
        let address = Ipv4Addr::new(10, 0, self.launched, 10);
        let cannot_serve = self.one_in(8);
        self.world.machines.insert(address, Machine { cannot_serve, ..Machine::default() });
        let name = format!("m{}", self.launched).parse().unwrap();
        let (entry, only) = Default::default();
        BlueprintHost { name, address, is_witness: false, entry, only }
    }

    /// Returns true if a fault of one host leaves the majority.
    fn tolerates_a_fault(&self) -> bool {
        self.world.nodes.iter().all(|node| self.world.answers(&node.host))
            && self.world.machines.values().all(|machine| !machine.is_down)
    }

    /// Edits `group.toml` or revokes a certificate, and runs `init`.
    fn change(&mut self) {
        let (mut hosts, mut settings) = (self.copy.hosts.clone(), self.copy.settings);
        let before = Copy { can_sign: false, ..self.copy.clone() };
        let at = self.random.below(hosts.len());
        match self.random.below(12) {
            0 => (settings.reloaded, settings.are_wrong) = (self.world.tick(), self.one_in(2)),
            1 => (settings.restarted, settings.are_wrong) = (self.world.tick(), false),
            2 => self.copy.issue(&hosts[at].name, self.world.tick()),
            3 => self.copy.revoked.extend(self.copy.serials(&hosts[at].name)),
            4 => drop(self.copy.revoked.insert(self.world.tick())),
            5 if hosts.len() < 5 => hosts.push(self.launch()),
            6 if hosts.len() > 3 => drop(hosts.remove(at)),
            7 | 8 => hosts[at] = self.launch(),
            9 => {
                if self.tolerates_a_fault() && !self.one_in(4) {
                    self.world.machines.remove(&hosts[at].address);
                }
                hosts[at].address = self.launch().address;
            }
            _ if let Some(last) = self.outdated.last() => {
                (hosts, settings) = (last.hosts.clone(), last.settings)
            }
            _ => {}
        }
        self.log.push(format!(
            "init {:?}",
            Vec::from_iter(hosts.iter().map(|host| format!("{}={}", host.name, host.address)))
        ));
        self.copy.init(hosts, settings, &mut self.world);
        self.outdated.push(before);
        self.world.form();
    }

    fn fault(&mut self) {
        let address = self.copy.hosts[self.random.below(self.copy.hosts.len())].address;
        if !self.tolerates_a_fault() || !self.world.machines.contains_key(&address) {
            return self.world.machines.values_mut().for_each(|machine| machine.is_down = false);
        }
        let kind = self.random.below(4);
        self.log.push(format!(
            "{address} is {}",
            ["down", "stopped", "rebuilt", "stopped with all others"][kind]
        ));
        let machine = self.world.machine(address);
        match kind {
            0 => machine.is_down = true,
            1 => machine.is_running = false,
            2 => *machine = Machine::default(),
            _ => self.world.machines.values_mut().for_each(|machine| machine.is_running = false),
        }
    }

    /// A colleague goes on in a fresh clone. `git commit -a` may have left `aws.added` out.
    fn hand_over(&mut self) {
        self.log.push("clone".to_owned());
        self.copy.keys.clear();
        self.copy.can_sign = !self.one_in(3);
        if self.one_in(3) {
            self.copy.aws = AwsProvisioningState::Unprepared;
        }
    }

    /// Runs `apply` in `copy`, for `limit` steps at most.
    fn apply(&mut self, copy: &mut Copy, skipped: &[Name], limit: usize) -> End {
        self.world.form();
        self.log.push(format!("apply revision {:?}, skipping {skipped:?}", copy.revisions.last()));
        let mut done = Vec::new();
        while done.len() < limit {
            let seen = self.world.look(copy, skipped, &done);
            // Nothing tells this from a first set-up: each host of the cluster is stopped, or unknown to this copy.
            let is_hidden = matches!(seen.cluster, ClusterPhase::Unformed) && !self.world.nodes.is_empty();
            if is_hidden
                && copy.hosts.iter().all(|host| {
                    self.world.machines.get(&host.address).is_none_or(|machine| !machine.has_data)
                })
            {
                return End::Stopped(ApplyObstacle::NobodyStays);
            }
            let step = match plan::next(&copy.wanted(skipped), &seen) {
                Ok(Some(step)) => step,
                Ok(None) => {
                    self.assert_in_force(copy, skipped);
                    return End::InForce;
                }
                Err(obstacle) => return End::Stopped(obstacle),
            };
            self.log.push(format!("  {step}"));
            self.assert_allowed(&step, copy, skipped);
            let before = self.world.clone();
            let has_succeeded = self.world.take(&step, step.waits(&seen), copy);
            assert!(self.world.has_majority() || !before.has_majority(), "the majority is lost");
            for node in self.world.nodes.iter().filter(|node| before.answers(&node.host)) {
                assert!(self.world.answers(&node.host), "{} is locked out or stopped", node.host.name);
            }
            done.push(step.clone());
            self.steps.push(step);
            if !has_succeeded {
                return End::Failed;
            }
        }
        assert!(limit < STEPS_MAX, "the run does not end");
        End::Interrupted
    }

    fn assert_allowed(&mut self, step: &ApplyStep, copy: &Copy, skipped: &[Name]) {
        let world = &self.world;
        match step {
            ApplyStep::Install(host) if world.answers(host) => {
                let others =
                    copy.hosts.iter().filter(|other| *other != host && !skipped.contains(&other.name));
                let others = Vec::from_iter(others.filter_map(|other| world.daemon(other.address)));
                let is_owner = world.owner.as_ref() == Some(host);
                assert!(
                    !is_owner
                        || !world.is_in_service(host)
                        || others.iter().all(|own| own.settings == copy.settings),
                    "an owner in service is not the last"
                );
                let is_known_wrong = copy.settings.are_wrong
                    && others.iter().any(|own| Some(&own.revision) == copy.revisions.last());
                assert!(
                    !is_known_wrong || !world.is_in_service(host),
                    "a wrong setting reaches a second member"
                );
            }
            ApplyStep::InstallList(_) => {
                let mut running = world.nodes.iter().filter(|node| world.answers(&node.host));
                let is_revoked = |host: &BlueprintHost| {
                    copy.revoked.contains(&world.daemon(host.address).unwrap().certificate)
                };
                assert!(
                    !running.any(|node| is_revoked(&node.host)),
                    "the list comes before the last new key"
                );
            }
            ApplyStep::Drain(name) | ApplyStep::Remove(name) => {
                let node = world.nodes.iter().find(|node| node.host.name == *name).unwrap();
                let host = &node.host;
                assert!(
                    copy.departures.iter().any(|left| left.address == host.address),
                    "no record of the leaving"
                );
                if world.is_in_service(host) {
                    assert!(
                        copy.hosts.iter().all(|host| world.is_in_service(host)),
                        "a healthy host is given up"
                    );
                    assert!(
                        node.is_drained || matches!(step, ApplyStep::Drain(_)),
                        "a member leaves without a drain"
                    );
                    self.removals.insert(host.address, *copy.revisions.last().unwrap());
                }
            }
            ApplyStep::Add(host) if let Some(revision) = self.removals.get(&host.address) => {
                assert!(copy.revisions.contains(revision), "an outdated copy undoes a removal");
            }
            _ => {}
        }
    }

    fn assert_in_force(&self, copy: &Copy, skipped: &[Name]) {
        let world = &self.world;
        assert_eq!((world.nodes.len(), copy.aws), (copy.hosts.len(), AwsProvisioningState::Exact));
        assert!(world.revoked.is_superset(&copy.revoked), "a revocation is not in force");
        for host in &copy.hosts {
            let node = world.node(host).unwrap();
            assert!(node.votes && !node.is_drained, "{} does not vote, or stays drained", host.name);
            if !skipped.contains(&host.name) {
                assert!(world.is_in_service(host), "{} is out of service", host.name);
                let files = world.daemon(host.address).unwrap();
                assert!(
                    files.settings == copy.settings
                        && files.members == copy.hosts
                        && files.list.is_superset(&copy.revoked)
                );
                assert!(
                    files.certificate >= copy.serials(&host.name).pop().unwrap(),
                    "{} has an old key",
                    host.name
                );
            }
        }
    }

    fn apply_newest(&mut self, skipped: &[Name], limit: usize) -> End {
        let mut copy = self.copy.clone();
        let end = self.apply(&mut copy, skipped, limit);
        self.copy = copy;
        end
    }

    fn play_round(&mut self) {
        match self.random.below(8) {
            0 => self.fault(),
            1 => self.hand_over(),
            2 if !self.outdated.is_empty() && !self.world.nodes.is_empty() => {
                let mut copy = self.outdated[self.random.below(self.outdated.len())].clone();
                self.apply(&mut copy, &[], STEPS_MAX);
            }
            _ => self.change(),
        }
        let hosts = self.copy.hosts.clone();
        let is_down = |host: &&BlueprintHost| {
            self.world.machines.get(&host.address).is_none_or(|machine| machine.is_down)
        };
        let mut skipped = Vec::from_iter(hosts.iter().find(is_down).map(|host| host.name.clone()));
        if skipped.is_empty() && self.one_in(8) {
            skipped.push(hosts[self.random.below(hosts.len())].name.clone());
        }
        let limit = if self.one_in(2) { self.random.below(9) } else { STEPS_MAX };
        self.apply_newest(&skipped, limit);
    }

    /// Ends every fault that an operator has to mend.
    fn heal(&mut self) {
        for host in &self.copy.hosts {
            self.world.machines.entry(host.address).or_default();
        }
        for machine in self.world.machines.values_mut() {
            (machine.is_down, machine.cannot_serve) = (false, false);
        }
        for node in self.world.nodes.iter().filter(|node| !self.copy.hosts.contains(&node.host)) {
            self.world
                .machines
                .entry(node.host.address)
                .and_modify(|machine| machine.is_running = machine.installed.is_some());
        }
        self.copy.can_sign = true;
        let settings = Settings { are_wrong: false, ..self.copy.settings };
        self.copy.init(self.copy.hosts.clone(), settings, &mut self.world);
    }
}

#[test]
fn every_run_is_safe_and_exit_code_0_is_true() {
    let (mut kinds, mut finished) = (Vec::new(), 0);
    for seed in 1..=SEEDS {
        let mut story = Story::new(seed);
        (0..ROUNDS).for_each(|_| story.play_round());
        story.heal();
        match story.apply_newest(&[], STEPS_MAX) {
            End::InForce => finished += 1,
            // These ask the operator to change `group.toml`, or to stop a host.
            End::Stopped(
                ApplyObstacle::NamesakeRuns(_)
                | ApplyObstacle::NobodyStays
                | ApplyObstacle::RestartUnsafe { .. },
            ) => {}
            End::Stopped(obstacle) => panic!("the change cannot be finished: {obstacle:?}"),
            End::Failed | End::Interrupted => panic!("the last step fails without a fault"),
        }
        for kind in story.steps.iter().map(discriminant) {
            if !kinds.contains(&kind) {
                kinds.push(kind);
            }
        }
    }
    assert!(finished > SEEDS / 2, "only {finished} stories end in the wanted state");
    assert_eq!(kinds.len(), 15, "some kind of step is never taken");
}

/// A new owner after a drain changes only the order.
#[test]
fn a_dry_run_foresees_the_changes_of_the_real_run() {
    let changes = |steps: &[ApplyStep]| {
        let is_change = |step: &&ApplyStep| {
            !matches!(step, ApplyStep::Await(_) | ApplyStep::AwaitVote(_) | ApplyStep::InstallList(_))
        };
        BTreeSet::from_iter(steps.iter().filter(is_change).map(ApplyStep::to_string))
    };
    for seed in 1..=SEEDS / 4 {
        let mut story = Story::new(seed);
        for _ in 0..4 {
            story.heal();
            let (mut wanted, mut seen) = (story.copy.wanted(&[]), story.world.look(&story.copy, &[], &[]));
            while let Ok(Some(step)) = plan::next(&wanted, &seen) {
                forecast::take(step, &mut wanted, &mut seen);
            }
            story.steps.clear();
            let end = story.apply_newest(&[], STEPS_MAX);
            assert_eq!(changes(&seen.done), changes(&story.steps));
            if !matches!(end, End::InForce) {
                break;
            }
            story.change();
        }
    }
}

#[test]
fn a_member_that_the_directory_does_not_know_stops_the_run() {
    let mut story = Story::new(1);
    story.heal();
    story.apply_newest(&[], STEPS_MAX);
    let mut outdated = story.copy.clone();
    let hosts = [story.copy.hosts.clone(), vec![story.launch()]].concat();
    story.copy.init(hosts, Settings::default(), &mut story.world);
    // AWS is prepared, and the new host is installed and added.
    story.apply_newest(&[], 3);
    assert!(matches!(story.apply(&mut outdated, &[], STEPS_MAX), End::Stopped(ApplyObstacle::Stranger(_))));
}

/// The hosts get the revision of a change that concerns only AWS, although none of their settings changes.
#[test]
fn an_outdated_copy_leaves_aws_alone() {
    let mut story = Story::new(1);
    story.heal();
    let mut outdated = story.copy.clone();
    story.copy.revisions.push(story.world.tick());
    story.apply_newest(&[], STEPS_MAX);
    assert!(matches!(story.apply(&mut outdated, &[], STEPS_MAX), End::Stopped(ApplyObstacle::Outdated(_))));
}
