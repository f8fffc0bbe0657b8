//! Records the results of one lab's clients, and compares two such records.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Mutex;

use super::clients::{Client, Kind, Target};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Nothing has moved yet.
    Rest,
    /// From a planned move until its routes have taken effect.
    Move,
    /// The routes are right, and the former servers still have connections.
    After,
    /// A route leaves its member, and returns within a few seconds.
    Return,
}

type Row = (Phase, Kind, Target);

#[derive(Clone, Default)]
pub struct Tally {
    served: usize,
    clients: usize,
    failures: BTreeSet<String>,
}

#[derive(Default)]
pub struct Record {
    rows: Mutex<BTreeMap<Row, Tally>>,
    /// The faults that the script failed to cause.
    missed: Mutex<Vec<String>>,
}

impl Record {
    pub fn add(&self, phase: Phase, kind: Kind, clients: &[Client]) {
        let mut rows = self.rows.lock().unwrap();
        for client in clients {
            rows.entry((phase, kind, client.target)).or_default().add(client.failure());
        }
    }

    pub fn expect(&self, phase: Phase, has_happened: bool, fault: &str) {
        if !has_happened {
            self.missed
                .lock()
                .unwrap()
                .push(format!("{phase:?}: the test needs {fault}, and that did not happen"));
        }
    }

    pub fn total(&self) -> Tally {
        let rows = self.rows.lock().unwrap();
        let sum = |part: fn(&Tally) -> usize| rows.values().map(part).sum();
        Tally { served: sum(|row| row.served), clients: sum(|row| row.clients), failures: BTreeSet::new() }
    }
}

/// Returns one line for each row that is wrong, and for each fault that did not happen.
pub fn faults(with: &Record, without: &Record) -> Vec<String> {
    let controls = without.rows.lock().unwrap();
    let mut faults = Vec::new();
    for (row @ (phase, kind, target), tally) in with.rows.lock().unwrap().iter() {
        let control = &controls[row];
        let verdict = if *phase == Phase::Rest && !control.is_complete() {
            "the control has failed"
        } else if tally.is_worse_than(control) {
            "forwarding serves fewer"
        } else if kind.must_all_be_served(target.frontend) && !tally.is_complete() {
            "forwarding has to serve all"
        } else {
            continue;
        };
        faults.push(format!("{phase:?}, {kind:?}, {target}: {verdict}: with {tally}, without {control}"));
    }
    for (record, lab) in [(with, "with forwarding"), (without, "without forwarding")] {
        faults.extend(record.missed.lock().unwrap().iter().map(|missed| format!("{missed} {lab}")));
    }
    faults
}

impl Tally {
    fn add(&mut self, failure: Option<&str>) {
        self.clients += 1;
        self.served += usize::from(failure.is_none());
        self.failures.extend(failure.map(str::to_owned));
    }

    fn is_complete(&self) -> bool {
        self.served == self.clients
    }

    /// Compares ratios instead of counts, because a lab repeats [`Phase::Return`] if its route was too slow.
    fn is_worse_than(&self, other: &Self) -> bool {
        self.served * other.clients < other.served * self.clients
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.served, self.clients)?;
        self.failures.iter().try_for_each(|failure| write!(f, " ({failure})"))
    }
}
