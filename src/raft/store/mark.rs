//! The mark: a file with the number of the last change that this member has reported as saved.
//!
//! The mark is written after each save and before the save is acknowledged. This write is not synced. If the process is
//! killed, the mark is exact. After a power failure it may be some seconds old. Either way, if the database's change
//! counter is below the mark, the database has lost data that other members rely on. The mark also stores the format
//! version, so that vipd can refuse a newer data directory before sled opens it.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use super::crc::crc32;
use super::head::FORMAT;

/// The mark has two slots, both within one disk sector. They are written alternately, so a torn write to one slot
/// leaves the other intact.
const SLOT_BYTES: usize = 64;
/// The magic bytes that precede the format version. Every future format must keep this layout.
const MAGIC: [u8; 4] = *b"vipd";
const USED_BYTES: usize = 36;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Marked {
    pub incarnation: u64,
    /// The value of `Head::change` when the last save began.
    pub begun: u64,
    /// The highest value of `Head::change` that this member may have reported as saved.
    pub saved: u64,
}

/// The result of reading the mark file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Found {
    /// Nothing was written yet.
    Nothing,
    Marked(Marked),
    Newer(u32),
    Unreadable,
}

#[derive(Debug)]
pub(super) struct Mark {
    file: File,
    marked: Marked,
    writes: u64,
}

impl Marked {
    fn encode(&self) -> Vec<u8> {
        let mut slot = MAGIC.to_vec();
        slot.extend_from_slice(&FORMAT.to_le_bytes());
        for number in [self.incarnation, self.begun, self.saved] {
            slot.extend_from_slice(&number.to_le_bytes());
        }
        slot.extend_from_slice(&crc32(0, &slot).to_le_bytes());
        slot
    }

    fn decode(slot: &[u8]) -> Found {
        let mut rest = slot.get(..USED_BYTES).unwrap_or(slot);
        if rest.iter().all(|byte| *byte == 0) {
            return Found::Nothing;
        }
        let sealed = rest;
        let (Some(magic), Some(format)) = (take(&mut rest), take(&mut rest)) else {
            return Found::Unreadable;
        };
        if magic != MAGIC {
            return Found::Unreadable;
        }
        let format = u32::from_le_bytes(format);
        if format > FORMAT {
            return Found::Newer(format);
        }
        let numbers = (take(&mut rest), take(&mut rest), take(&mut rest), take(&mut rest));
        let (Some(incarnation), Some(begun), Some(saved), Some(crc)) = numbers else {
            return Found::Unreadable;
        };
        if sealed.get(..USED_BYTES - 4).map(|bytes| crc32(0, bytes)) != Some(u32::from_le_bytes(crc)) {
            return Found::Unreadable;
        }
        Found::Marked(Self {
            incarnation: u64::from_le_bytes(incarnation),
            begun: u64::from_le_bytes(begun),
            saved: u64::from_le_bytes(saved),
        })
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

/// Returns the more recently written of the two slots.
fn later(one: Found, other: Found) -> Found {
    match (one, other) {
        (Found::Newer(format), _) | (_, Found::Newer(format)) => Found::Newer(format),
        (Found::Marked(a), Found::Marked(b)) => {
            Found::Marked(if (b.saved, b.begun) > (a.saved, a.begun) { b } else { a })
        }
        (Found::Marked(marked), Found::Nothing | Found::Unreadable)
        | (Found::Nothing | Found::Unreadable, Found::Marked(marked)) => Found::Marked(marked),
        (Found::Nothing, Found::Nothing) => Found::Nothing,
        (Found::Unreadable, Found::Nothing | Found::Unreadable) | (Found::Nothing, Found::Unreadable) => {
            Found::Unreadable
        }
    }
}

impl Mark {
    /// Opens the mark in `dir`, or creates an empty one.
    pub(super) fn open(dir: &Path) -> io::Result<(Self, Found)> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(dir.join("mark"))?;
        let mut bytes = Vec::new();
        (&file).take(2 * SLOT_BYTES as u64).read_to_end(&mut bytes)?;
        let (one, other) = bytes.split_at(bytes.len().min(SLOT_BYTES));
        let found = later(Marked::decode(one), Marked::decode(other));
        let marked = match found {
            Found::Marked(marked) => marked,
            Found::Nothing | Found::Newer(_) | Found::Unreadable => Marked::default(),
        };
        Ok((Self { file, marked, writes: 0 }, found))
    }

    /// Resets the mark for a new `incarnation`, and syncs it to disk.
    pub(super) fn reset(&mut self, incarnation: u64) -> io::Result<()> {
        self.marked = Marked { incarnation, begun: 0, saved: 0 };
        self.write()?;
        self.write()?;
        self.file.sync_all()
    }

    /// Records the start of a save that covers all changes up to number `change`.
    pub(super) fn begin(&mut self, change: u64) -> io::Result<()> {
        self.marked.begun = change;
        self.write()
    }

    /// Records that all changes up to number `change` are saved.
    pub(super) fn saved(&mut self, change: u64) -> io::Result<()> {
        self.marked.saved = change;
        self.write()
    }

    /// Rewrites the mark unchanged, and syncs it. This tests the disk without using additional space.
    pub(super) fn rewrite(&mut self) -> io::Result<()> {
        self.write()?;
        self.file.sync_data()
    }

    fn write(&mut self) -> io::Result<()> {
        let slot = (self.writes % 2) * SLOT_BYTES as u64;
        self.writes = self.writes.wrapping_add(1);
        self.file.write_all_at(&self.marked.encode(), slot)
    }
}

/// The entry point of the fuzz target. Decodes `bytes` as two slots, then decodes the first slot again with a corrected
/// checksum.
#[cfg(debug_assertions)]
pub(super) fn fuzz(bytes: &[u8]) {
    let (one, other) = bytes.split_at(bytes.len().min(SLOT_BYTES));
    let _: Found = later(Marked::decode(one), Marked::decode(other));
    let mut sealed = one.get(..USED_BYTES - 4).unwrap_or(one).to_vec();
    sealed.extend_from_slice(&crc32(0, &sealed).to_le_bytes());
    if let Found::Marked(marked) = Marked::decode(&sealed) {
        assert_eq!(Marked::decode(&marked.encode()), Found::Marked(marked));
    }
}

/// Returns an example mark file with both slots filled, in the layout that `Mark::write` produces.
#[cfg(any(test, debug_assertions))]
pub(super) fn example() -> Vec<u8> {
    let mut slots = Marked { incarnation: 99, begun: 812, saved: 811 }.encode();
    slots.resize(SLOT_BYTES, 0);
    slots.extend(Marked { incarnation: 99, begun: 812, saved: 812 }.encode());
    slots
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reread(dir: &Path) -> Found {
        Mark::open(dir).unwrap().1
    }

    #[test]
    fn the_latest_intact_slot_counts() {
        let dir = tempfile::tempdir().unwrap();
        let (mut mark, found) = Mark::open(dir.path()).unwrap();
        assert_eq!(found, Found::Nothing);
        mark.reset(7).unwrap();
        mark.begin(1).unwrap();
        mark.saved(1).unwrap();
        mark.begin(2).unwrap();
        let begun = Marked { incarnation: 7, begun: 2, saved: 1 };
        assert_eq!(reread(dir.path()), Found::Marked(begun));
        let path = dir.path().join("mark");
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[10] ^= 1;
        std::fs::write(&path, &bytes).unwrap();
        let saved = Marked { incarnation: 7, begun: 1, saved: 1 };
        assert_eq!(reread(dir.path()), Found::Marked(saved));
        bytes[SLOT_BYTES + 10] ^= 1;
        std::fs::write(&path, &bytes).unwrap();
        assert_eq!(reread(dir.path()), Found::Unreadable);
    }

    #[test]
    fn fault_20_a_newer_format_is_always_recognized() {
        let dir = tempfile::tempdir().unwrap();
        let mut slot = MAGIC.to_vec();
        slot.extend_from_slice(&9_u32.to_le_bytes());
        slot.push(1);
        std::fs::write(dir.path().join("mark"), &slot).unwrap();
        assert_eq!(reread(dir.path()), Found::Newer(9));
    }
}
