//! Writes and reads `outcomes.txt`.

use std::collections::{BTreeMap, BTreeSet};

use super::cells::{Cell, STATES};
use super::observer::Outcome;

const STORED: &str = include_str!("outcomes.txt");

const LEGEND: &str = "\
The table of routine work. To write it anew: UPDATE_EXPECT=1 ./cluster/scripts/sim.sh --routine

az-a is the owner at first, and az-b would be the next one. A witness is az-c.

  .  nothing has moved
  2  a route table has moved that often
  e  an Elastic IP has moved
  r  the command was refused
  !  the cell is not clean; the end of this file says why

The columns:

";

/// The width of a row's label, and of a cell.
const LABEL: usize = 34;
const WIDTH: usize = 4;

fn letter(column: usize) -> char {
    char::from(b'A' + column as u8)
}

fn row(label: &str, marks: impl Iterator<Item = String>) -> String {
    let marks: Vec<String> = marks.map(|mark| format!("{mark:<0$}", WIDTH - 1)).collect();
    format!("{label:<LABEL$}{}", marks.join(" ")).trim_end().to_owned() + "\n"
}

/// `played` must have every cell, in the order of [`Cell::all`].
pub fn render(played: &[(Cell, Outcome)]) -> String {
    let mut text = LEGEND.to_owned();
    text.extend(STATES.iter().enumerate().map(|(column, state)| format!("  {}  {state}\n", letter(column))));
    for block in played.chunk_by(|(one, _), (next, _)| one.cluster == next.cluster) {
        text += "\n";
        text += &row(block[0].0.cluster.name, (0..STATES.len()).map(|column| letter(column).to_string()));
        for cells in block.chunks(STATES.len()) {
            text +=
                &row(&format!("  {}", cells[0].0.action), cells.iter().map(|(_, outcome)| outcome.mark()));
        }
    }
    let mut limits: BTreeMap<&str, Vec<Cell>> = BTreeMap::new();
    for (cell, outcome) in played {
        let reasons: BTreeSet<&str> =
            outcome.harms.keys().map(|harm| cell.limit(*harm).unwrap_or("No reason is known.")).collect();
        reasons.into_iter().for_each(|reason| limits.entry(reason).or_default().push(*cell));
    }
    for (reason, cells) in limits {
        text += &format!("\n{reason}\n");
        text.extend(cells.iter().map(|cell| format!("  {cell}\n")));
    }
    text
}

pub fn stored_mark(cell: Cell) -> Option<&'static str> {
    let label = |line: &'static str| line.get(..LABEL).unwrap_or_default().trim();
    let mut block = STORED.lines().skip_while(|line| label(line) != cell.cluster.name);
    let row = block.find(|line| label(line) == cell.action.to_string())?;
    row[LABEL..].split_whitespace().nth(STATES.iter().position(|state| *state == cell.state)?)
}
