//! The table of routine work: set-ups, crossed with states of the members and with actions of an operator or faults.
//!
//! `cells.rs` defines the three dimensions, and `blocks.rs` crosses them. `operator.rs` plays one cell, and `observer.rs`
//! judges it by what the clients get. `outcomes.txt` has the results, so that a changed rule shows as a diff.

mod blocks;
mod cells;
mod observer;
mod operator;
mod outcomes;
mod sample;

use parking_lot::Mutex;

use crate::checks::referee::Transcript;
use crate::simulator::world::run;
use observer::Harm;
use outcomes::Outcomes;

pub use cells::Cell;
pub use observer::Outcome;
pub use operator::AS_PLANNED;

/// Every cell runs with this seed, so that a new row or column changes no other cell.
const SEED: u64 = 1;

/// The large sample has one cell in this many. The number is a prime, so the sample covers every column of the large blocks.
const SAMPLE_STEP: usize = 23;

/// Returns the cell with this name.
pub fn cell(name: &str) -> Cell {
    Cell::all().find(|cell| cell.to_string() == name).expect(name)
}

fn play(cell: Cell, transcript: Transcript) -> Outcome {
    let report = run(SEED, &cell.plan(), transcript);
    report.transcript.iter().for_each(|line| println!("{line}"));
    let mut outcome = report.routine.unwrap_or_default();
    if let Some(first) = report.violations.first() {
        outcome.note(Harm::Violation, format!("{}: {}", first.property, first.words));
    }
    outcome
}

/// Plays the cells on all cores, and returns them in the order of the table.
fn play_all(cells: impl Iterator<Item = Cell> + Send) -> Vec<(Cell, Outcome)> {
    let (queue, played) = (Mutex::new(cells.enumerate()), Mutex::new(Vec::new()));
    let next = || queue.lock().next();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some((place, cell)) = next() {
                    let outcome = play(cell, Transcript::None);
                    played.lock().push((place, cell, outcome));
                }
            });
        }
    });
    let mut played = played.into_inner();
    played.sort_by_key(|(place, ..)| *place);
    played.into_iter().map(|(_, cell, outcome)| (cell, outcome)).collect()
}

/// Fails if a cell harms clients, unless the manual states that limit.
fn assert_clean(played: &[(Cell, Outcome)]) {
    let unexcused = |(cell, outcome): &(Cell, Outcome)| {
        let harms = outcome.harms.iter().filter(|(harm, _)| cell.limit(**harm).is_none());
        let words: Vec<&str> = harms.map(|(_, words)| words.as_str()).collect();
        (!words.is_empty()).then(|| format!("{cell}: {}", words.join("; ")))
    };
    let lines: Vec<String> = played.iter().filter_map(unexcused).collect();
    assert!(
        lines.is_empty(),
        "{} of {} cells harm clients:\n{}\nreplay: ./cluster/scripts/sim.sh --routine 'CELL'",
        lines.len(),
        played.len(),
        lines.join("\n")
    );
}

#[test]
#[ignore = "release: it takes many runs; sim.sh --stories runs it too"]
fn a_sample_of_the_table_holds() {
    assert_sample_holds(Cell::all().step_by(SAMPLE_STEP));
}

#[test]
fn a_small_sample_of_the_table_holds() {
    assert_sample_holds(sample::cells());
}

fn assert_sample_holds(cells: impl Iterator<Item = Cell> + Send) {
    let played = play_all(cells);
    assert_clean(&played);
    Outcomes::read().assert_stored(&played);
}

#[test]
#[ignore = "release: the default tier runs a sample"]
fn the_whole_table_holds() {
    let played = play_all(Cell::all());
    Outcomes::default().assert_stored(&played);
    assert_clean(&played);
}

#[test]
#[ignore = "by hand: plays the cells whose name contains a text: ./cluster/scripts/sim.sh --routine TEXT"]
fn replay() {
    let text = std::env::var("VIPD_SIM_CELL").expect("VIPD_SIM_CELL");
    let is_selected = |cell: &Cell| text.split('|').any(|part| cell.to_string().contains(part));
    let cells: Vec<Cell> = match Cell::all().find(|cell| cell.to_string() == text) {
        Some(cell) => vec![cell],
        None => Cell::all().filter(is_selected).collect(),
    };
    let played = match cells[..] {
        [] => panic!(
            "no cell has {text:?} in its name; a name reads \"{}\"",
            Cell::all().next().expect("a cell")
        ),
        [cell] => vec![(cell, play(cell, Transcript::Lines))],
        _ => play_all(cells.into_iter()),
    };
    let stored = Outcomes::read();
    println!("now   stored");
    for (cell, outcome) in &played {
        println!("{:5} {:6} {cell}", outcome.mark(), stored.mark(*cell));
    }
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        stored.assert_stored(&played);
    }
    assert_clean(&played);
}
