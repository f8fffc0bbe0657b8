//! All results, as they are written to the JSON file of each section.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::bail;
use serde::Serialize;
use vip_lab::load::Spread;

use crate::idle::Idle;
use crate::machine::Machine;
use crate::plan::{COMPARED_SYSTEMS, CROWD, Fault, Group, Plan, Section, System, TABLES};
use crate::run::Run;
use crate::traffic::Series;
use crate::zones::Outcome;

/// The results of one section of the benchmark.
#[derive(Debug, Serialize)]
pub struct Results {
    pub form: &'static str,
    pub at: String,
    /// The options that select labs, faults and programs.
    pub options: String,
    #[serde(skip)]
    pub section: Section,
    pub took_s: u64,
    /// The percentage of CPU time that the hypervisor stole during the benchmark.
    pub stolen_percent: f64,
    /// The requested number of runs. `Case::planned` may be higher.
    pub runs: usize,
    pub machine: Machine,
    pub cases: Vec<Case>,
    pub idle: Vec<Idle>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<Outcome>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub traffic: Vec<Series>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<crate::hosts::Outcome>,
    /// The errors of labs that failed to start or were abandoned.
    pub errors: Vec<String>,
}

/// The runs of one fault under one setting.
#[derive(Debug, Serialize)]
pub struct Case {
    pub system: &'static str,
    pub setting: &'static str,
    pub ec2_delay_ms: u64,
    pub route_lag_ms: u64,
    pub tables: usize,
    /// How many idle connections the owner's HAProxy had, in the section for those.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub busy_with: Option<usize>,
    pub fault: Fault,
    pub planned: usize,
    pub outage_ms: Option<Spread>,
    pub failed: Option<Spread>,
    pub all_tables_ms: Option<Spread>,
    pub phases_ms: BTreeMap<String, Spread>,
    pub open_broken: usize,
    /// The number of held connections over all runs, and how many of them were lost.
    pub held: (usize, usize),
    pub runs: Vec<Run>,
    /// The errors of runs that failed, or after which the lab did not recover.
    pub errors: Vec<String>,
    /// The number of runs after which the benchmark had to restart the daemons.
    pub mended: usize,
    #[serde(skip)]
    pub kept_by: System,
    /// How many connections each run had open.
    #[serde(skip)]
    crowd: usize,
    #[serde(skip)]
    lab: String,
}

impl Case {
    pub fn new(group: &Group, fault: Fault, planned: usize) -> Self {
        Self {
            system: group.system.name(),
            setting: group.system.setting(),
            ec2_delay_ms: group.ec2_delay_ms,
            route_lag_ms: group.route_lag_ms,
            tables: group.tables,
            fault,
            planned,
            outage_ms: None,
            failed: None,
            all_tables_ms: None,
            phases_ms: BTreeMap::new(),
            open_broken: 0,
            held: (0, 0),
            runs: Vec::new(),
            errors: Vec::new(),
            mended: 0,
            kept_by: group.system,
            busy_with: group.layout.idle_connections(),
            crowd: group.held,
            lab: group.to_string(),
        }
    }

    /// Computes the figures for all runs so far.
    pub fn summarize(&mut self) {
        let runs = &self.runs;
        self.outage_ms = Spread::of(runs.iter().map(|run| run.outage_ms));
        self.failed =
            Spread::of(runs.iter().map(|run| f64::from(u32::try_from(run.failed).unwrap_or(u32::MAX))));
        let last_table = |run: &Run| if run.to.is_some() { run.all_tables_ms } else { Some(f64::INFINITY) };
        self.all_tables_ms = Spread::of(runs.iter().filter_map(last_table));
        self.mended = runs.iter().filter(|run| run.mended).count();
        self.open_broken = runs.iter().map(|run| run.open_broken).sum();
        let held = || runs.iter().filter_map(|run| run.held.as_ref());
        self.held = (held().map(|held| held.open).sum(), held().map(|held| held.lost).sum());
        for phase in PHASES {
            let spread = Spread::of(runs.iter().filter_map(|run| run.phases_ms.get(phase).copied()));
            self.phases_ms.extend(spread.map(|s| (phase.to_owned(), s)));
        }
    }

    fn is_base(&self) -> bool {
        !self.is_crowded() && (self.ec2_delay_ms, self.tables) == (0, TABLES)
    }

    pub fn is_crowded(&self) -> bool {
        self.crowd == CROWD
    }

    /// Returns a description of the lab and the fault.
    pub fn name(&self) -> String {
        format!("{}: {}", self.lab, self.fault.label())
    }
}

/// The phases of a move, in order.
pub const PHASES: [&str; 6] = ["detect", "elect", "claim", "address", "route", "verify"];

impl Results {
    pub fn new(form: &'static str, options: String, at: String, plan: &Plan, machine: Machine) -> Self {
        Self {
            form,
            at,
            options,
            section: plan.section,
            took_s: 0,
            stolen_percent: 0.0,
            runs: plan.runs,
            machine,
            cases: Vec::new(),
            idle: Vec::new(),
            steps: Vec::new(),
            traffic: Vec::new(),
            hosts: Vec::new(),
            errors: Vec::new(),
        }
    }

    /// Writes the JSON file, with one line for each key, and for each element of a list.
    pub fn write(&self, out: &Path) -> anyhow::Result<()> {
        let serde_json::Value::Object(mut keys) = serde_json::to_value(self)? else { bail!("not an object") };
        keys.values_mut().for_each(round);
        let lines = keys.iter().map(|(key, value)| match value {
            serde_json::Value::Array(list) if !list.is_empty() => {
                let elements: Vec<String> = list.iter().map(|element| format!("\n  {element}")).collect();
                format!("\"{key}\": [{}]", elements.join(","))
            }
            value => format!("\"{key}\": {value}"),
        });
        let text = format!("{{\n{}\n}}\n", lines.collect::<Vec<_>>().join(",\n"));
        replace(&out.join(format!("{}.json", self.section.name())), text.as_bytes())
    }

    /// Returns the baseline case of this system and fault: no EC2 delay, and three tables.
    pub fn base(&self, system: System, fault: Fault) -> Option<&Case> {
        self.cases.iter().find(|c| c.kept_by == system && c.fault == fault && c.is_base())
    }

    /// The cases in which a setting is varied.
    pub fn varied(&self) -> impl Iterator<Item = &Case> {
        let is_compared = |case: &Case| COMPARED_SYSTEMS.contains(&case.kept_by) && case.is_base();
        self.cases.iter().filter(move |case| !case.is_crowded() && !is_compared(case))
    }
}

/// Rounds every number to three decimals, which is a microsecond for times in milliseconds.
fn round(value: &mut serde_json::Value) {
    match value {
        serde_json::Value::Number(number) if number.is_f64() => {
            let rounded = number.as_f64().map(|exact| (exact * 1e3).round() / 1e3);
            *value = rounded.into();
        }
        serde_json::Value::Array(list) => list.iter_mut().for_each(round),
        serde_json::Value::Object(keys) => keys.values_mut().for_each(round),
        _ => {}
    }
}

/// Replaces a file atomically.
pub fn replace(path: &Path, text: &[u8]) -> anyhow::Result<()> {
    let part = path.with_extension("part");
    std::fs::write(&part, text)?;
    Ok(std::fs::rename(&part, path)?)
}
