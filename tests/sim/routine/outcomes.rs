//! Writes and reads `outcomes.txt`.

use std::collections::{BTreeMap, BTreeSet};

use expect_test::{ExpectFile, expect_file};

use super::blocks::Block;
use super::cells::{Cell, State};
use super::observer::Outcome;

const LEGEND: &str = "\
The table of routine work. To write it anew: UPDATE_EXPECT=1 ./cluster/scripts/sim.sh --routine

az-a is the owner at first, and az-b would be the next one. A witness is az-c.

  .  nothing has moved
  2  a route table has moved that often
  e  an Elastic IP has moved
  r  the command was refused, or in-service has stopped the rollout
  a  clients are not served at the end, and the cell has run the advice of status. Its moves are not counted
  !  the cell is not clean; the end of this file says why
";

const COLUMN_WIDTH: usize = 4;

/// The mark of a cell that has never been played.
const UNPLAYED: &str = "?";

fn file() -> ExpectFile {
    expect_file!["outcomes.txt"]
}

/// The contents of the file. Both maps are keyed by the name of a cell.
#[derive(Default)]
pub struct Outcomes {
    marks: BTreeMap<String, String>,
    /// Why a cell is not clean.
    reasons: BTreeMap<String, BTreeSet<String>>,
}

impl Outcomes {
    pub fn read() -> Self {
        let (text, mut outcomes) = (file().data(), Self::default());
        let mut states = Vec::new();
        for paragraph in text.split("\n\n") {
            let mut lines = paragraph.lines().map(split_label);
            if paragraph.starts_with("  A  ") {
                states = lines.map(|(_, state)| state).collect();
                continue;
            }
            let Some((heading, _)) = lines.next() else { continue };
            for (label, marks) in lines {
                if marks.is_empty() {
                    outcomes.reasons.entry(label.to_owned()).or_default().insert(heading.to_owned());
                }
                for (state, mark) in states.iter().zip(marks.split_whitespace()) {
                    outcomes.marks.insert(format!("{heading} / {label} / {state}"), mark.to_owned());
                }
            }
        }
        outcomes
    }

    pub fn mark(&self, cell: Cell) -> &str {
        self.marks.get(&cell.to_string()).map_or(UNPLAYED, String::as_str)
    }

    /// Fails unless the file has the outcomes of `played`. With `UPDATE_EXPECT` it writes them, and keeps all others.
    pub fn assert_stored(mut self, played: &[(Cell, Outcome)]) {
        for (cell, outcome) in played {
            let reasons = outcome.harms.keys().map(|harm| cell.limit(*harm).unwrap_or("No reason is known."));
            self.reasons.insert(cell.to_string(), reasons.map(str::to_owned).collect());
            self.marks.insert(cell.to_string(), outcome.mark());
        }
        file().assert_eq(&self.render());
    }

    fn render(&self) -> String {
        let mut text = LEGEND.to_owned();
        for blocks in Block::all().chunk_by(|one, next| one.states == next.states) {
            text += &render_columns(&blocks[0].states);
            text.extend(blocks.iter().map(|block| self.render_block(block)));
        }
        let mut limits: BTreeMap<&String, Vec<Cell>> = BTreeMap::new();
        for cell in Cell::all() {
            for reason in self.reasons.get(&cell.to_string()).into_iter().flatten() {
                limits.entry(reason).or_default().push(cell);
            }
        }
        for (reason, cells) in limits {
            text += &format!("\n{reason}\n");
            text.extend(cells.iter().map(|cell| format!("  {cell}\n")));
        }
        text
    }

    fn render_block(&self, block: &Block) -> String {
        let letters: Vec<String> = ('A'..='Z').take(block.states.len()).map(String::from).collect();
        let mut rows = vec![(block.topic.title(block.cluster), letters)];
        for action in &block.actions {
            let marks = block.row(*action).map(|cell| self.mark(cell).to_owned());
            rows.push((format!("  {action}"), marks.collect()));
        }
        let width = rows.iter().map(|(label, _)| label.len()).max().unwrap_or_default();
        let mut text = "\n".to_owned();
        for (label, marks) in rows {
            let marks: Vec<String> =
                marks.iter().map(|mark| format!("{mark:<0$}", COLUMN_WIDTH - 1)).collect();
            text += &format!("{label:<width$}  {}\n", marks.join(" ").trim_end());
        }
        text
    }
}

fn render_columns(states: &[State]) -> String {
    let mut text = "\nThe columns:\n\n".to_owned();
    text.extend(('A'..='Z').zip(states).map(|(letter, state)| format!("  {letter}  {state}\n")));
    text
}

/// Splits a line at the two spaces that end its label.
fn split_label(line: &str) -> (&str, &str) {
    let line = line.trim();
    line.split_once("  ").unwrap_or((line, ""))
}
