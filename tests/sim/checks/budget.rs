//! The fault budget: what vipd promises depends on how many faults there are at a time (docs/internals/SIMULATION.md).

use std::collections::BTreeMap;
use std::time::Duration;

/// How many faults a run has at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Class {
    /// Clients wait no longer than the manual says, and are never worse off than if vipd did nothing.
    One,
    /// Clients are served within [`SERVED_WITHIN`], if a majority, EC2 and a healthy member allow it.
    /// After that, the routes stop changing.
    Two,
    /// The fence holds, no stored data is lost, and service returns after the repair.
    Many,
}

pub const SERVED_WITHIN: Duration = Duration::from_mins(1);

/// One component of a run's trouble, with its name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Part {
    /// A fault of one member or one link.
    Fault(&'static str),
    /// One member's calls to EC2 fail.
    Calls(&'static str),
    /// Routine work, or trouble with EC2's API that affects all members.
    Circumstance(&'static str),
}

/// The faults of a run. `names` lists them without the circumstances.
#[derive(Debug)]
pub struct Faults {
    pub class: Class,
    pub names: Vec<&'static str>,
    pub has_circumstance: bool,
}

impl Faults {
    /// Classifies `parts` for a group with this number of `members`:
    ///
    /// - Each part is one fault. The same part on every member has one cause, and counts once.
    /// - Beside a single fault, one circumstance is free.
    pub fn count(parts: impl IntoIterator<Item = Part>, members: usize) -> Self {
        let mut times = BTreeMap::new();
        parts.into_iter().for_each(|part| *times.entry(part).or_insert(0) += 1);
        let (mut faults, mut circumstances, mut names) = (0, 0, Vec::new());
        for (part, times) in times {
            match part {
                Part::Circumstance(_) => circumstances += 1,
                Part::Calls(_) if times >= members => circumstances += 1,
                Part::Fault(name) | Part::Calls(name) => {
                    faults += if times >= members { 1 } else { times };
                    names.push(name);
                }
            }
        }
        let class = match (faults, circumstances) {
            (0 | 1, 0 | 1) => Class::One,
            (2, 0) | (0 | 1, 2) => Class::Two,
            _ => Class::Many,
        };
        Self { class, names, has_circumstance: circumstances > 0 }
    }
}

#[test]
fn faults_are_counted_by_their_causes() {
    let (lost, slow) = (Part::Fault("host lost"), Part::Fault("slow disk"));
    let (no_ec2, pause) = (Part::Calls("no path to EC2"), Part::Circumstance("pause"));
    let cases: [(&[Part], Class); 8] = [
        (&[lost], Class::One),
        (&[lost, pause], Class::One),
        (&[lost, no_ec2, no_ec2, no_ec2], Class::One),
        (&[lost, no_ec2], Class::Two),
        (&[lost, slow, slow, slow], Class::Two),
        (&[lost, pause, no_ec2, no_ec2, no_ec2], Class::Two),
        (&[lost, slow, slow], Class::Many),
        (&[lost, slow, pause], Class::Many),
    ];
    for (parts, class) in cases {
        assert_eq!(Faults::count(parts.iter().copied(), 3).class, class, "{parts:?}");
    }
}
