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
use super::head::FORMAT_VERSION;

/// The mark has two slots, both within one disk sector. They are written alternately, so a torn write to one slot
/// leaves the other intact.
const SLOT_BYTES: usize = 64;
/// The magic bytes that precede the format version. Every future format must keep this layout.
const MAGIC: [u8; 4] = *b"vipd";
const USED_BYTES: usize = 36;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct SaveProgressMark {
    pub incarnation: u64,
    /// The value of `StoreHead::change_count` when the last save began.
    pub begun_change: u64,
    /// The highest value of `StoreHead::change_count` that this member may have reported as saved.
    pub saved_change: u64,
}

/// The result of reading the mark file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SaveMarkContents {
    /// Nothing was written yet.
    Empty,
    Valid(SaveProgressMark),
    NewerFormat(u32),
    Unreadable,
}

#[derive(Debug)]
pub(super) struct SaveMarkFile {
    file: File,
    current: SaveProgressMark,
    writes: u64,
}

impl SaveProgressMark {
    fn encode(&self) -> Vec<u8> {
        let mut slot = MAGIC.to_vec();
        slot.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        for number in [self.incarnation, self.begun_change, self.saved_change] {
            slot.extend_from_slice(&number.to_le_bytes());
        }
        slot.extend_from_slice(&crc32(0, &slot).to_le_bytes());
        slot
    }

    fn decode(slot: &[u8]) -> SaveMarkContents {
        let mut rest = slot.get(..USED_BYTES).unwrap_or(slot);
        if rest.iter().all(|byte| *byte == 0) {
            return SaveMarkContents::Empty;
        }
        let sealed = rest;
        let (Some(magic), Some(format)) = (take(&mut rest), take(&mut rest)) else {
            return SaveMarkContents::Unreadable;
        };
        if magic != MAGIC {
            return SaveMarkContents::Unreadable;
        }
        let format = u32::from_le_bytes(format);
        if format > FORMAT_VERSION {
            return SaveMarkContents::NewerFormat(format);
        }
        let numbers = (take(&mut rest), take(&mut rest), take(&mut rest), take(&mut rest));
        let (Some(incarnation), Some(begun), Some(saved), Some(crc)) = numbers else {
            return SaveMarkContents::Unreadable;
        };
        if sealed.get(..USED_BYTES - 4).map(|bytes| crc32(0, bytes)) != Some(u32::from_le_bytes(crc)) {
            return SaveMarkContents::Unreadable;
        }
        SaveMarkContents::Valid(Self {
            incarnation: u64::from_le_bytes(incarnation),
            begun_change: u64::from_le_bytes(begun),
            saved_change: u64::from_le_bytes(saved),
        })
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

/// Returns the more recently written of the two slots.
fn pick_newer(one: SaveMarkContents, other: SaveMarkContents) -> SaveMarkContents {
    match (one, other) {
        (SaveMarkContents::NewerFormat(format), _) | (_, SaveMarkContents::NewerFormat(format)) => {
            SaveMarkContents::NewerFormat(format)
        }
        (SaveMarkContents::Valid(a), SaveMarkContents::Valid(b)) => {
            SaveMarkContents::Valid(if (b.saved_change, b.begun_change) > (a.saved_change, a.begun_change) {
                b
            } else {
                a
            })
        }
        (SaveMarkContents::Valid(marked), SaveMarkContents::Empty | SaveMarkContents::Unreadable)
        | (SaveMarkContents::Empty | SaveMarkContents::Unreadable, SaveMarkContents::Valid(marked)) => {
            SaveMarkContents::Valid(marked)
        }
        (SaveMarkContents::Empty, SaveMarkContents::Empty) => SaveMarkContents::Empty,
        (SaveMarkContents::Unreadable, SaveMarkContents::Empty | SaveMarkContents::Unreadable)
        | (SaveMarkContents::Empty, SaveMarkContents::Unreadable) => SaveMarkContents::Unreadable,
    }
}

impl SaveMarkFile {
    /// Opens the mark in `dir`, or creates an empty one.
    pub(super) fn open(dir: &Path) -> io::Result<(Self, SaveMarkContents)> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(dir.join("mark"))?;
        let mut bytes = Vec::new();
        (&file).take(2 * SLOT_BYTES as u64).read_to_end(&mut bytes)?;
        let (one, other) = bytes.split_at(bytes.len().min(SLOT_BYTES));
        let found = pick_newer(SaveProgressMark::decode(one), SaveProgressMark::decode(other));
        let current = match found {
            SaveMarkContents::Valid(current) => current,
            SaveMarkContents::Empty | SaveMarkContents::NewerFormat(_) | SaveMarkContents::Unreadable => {
                SaveProgressMark::default()
            }
        };
        Ok((Self { file, current, writes: 0 }, found))
    }

    /// Resets the mark for a new `incarnation`, and syncs it to disk.
    pub(super) fn reset(&mut self, incarnation: u64) -> io::Result<()> {
        self.current = SaveProgressMark { incarnation, begun_change: 0, saved_change: 0 };
        self.write()?;
        self.write()?;
        self.file.sync_all()
    }

    /// Records the start of a save that covers all changes up to number `change`.
    pub(super) fn begin_save(&mut self, change: u64) -> io::Result<()> {
        self.current.begun_change = change;
        self.write()
    }

    /// Records that all changes up to number `change` are saved.
    pub(super) fn finish_save(&mut self, change: u64) -> io::Result<()> {
        self.current.saved_change = change;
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
        self.file.write_all_at(&self.current.encode(), slot)
    }
}

/// The entry point of the fuzz target. Decodes `bytes` as two slots, then decodes the first slot again with a corrected
/// checksum.
#[cfg(debug_assertions)]
pub(super) fn fuzz(bytes: &[u8]) {
    let (one, other) = bytes.split_at(bytes.len().min(SLOT_BYTES));
    let _: SaveMarkContents = pick_newer(SaveProgressMark::decode(one), SaveProgressMark::decode(other));
    let mut sealed = one.get(..USED_BYTES - 4).unwrap_or(one).to_vec();
    sealed.extend_from_slice(&crc32(0, &sealed).to_le_bytes());
    if let SaveMarkContents::Valid(marked) = SaveProgressMark::decode(&sealed) {
        assert_eq!(SaveProgressMark::decode(&marked.encode()), SaveMarkContents::Valid(marked));
    }
}

/// Returns an example mark file with both slots filled, in the layout that `SaveMarkFile::write` produces.
#[cfg(any(test, debug_assertions))]
pub(super) fn example() -> Vec<u8> {
    let mut slots = SaveProgressMark { incarnation: 99, begun_change: 812, saved_change: 811 }.encode();
    slots.resize(SLOT_BYTES, 0);
    slots.extend(SaveProgressMark { incarnation: 99, begun_change: 812, saved_change: 812 }.encode());
    slots
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reread(dir: &Path) -> SaveMarkContents {
        SaveMarkFile::open(dir).unwrap().1
    }

    #[test]
    fn the_latest_intact_slot_counts() {
        let dir = tempfile::tempdir().unwrap();
        let (mut mark, found) = SaveMarkFile::open(dir.path()).unwrap();
        assert_eq!(found, SaveMarkContents::Empty);
        mark.reset(7).unwrap();
        mark.begin_save(1).unwrap();
        mark.finish_save(1).unwrap();
        mark.begin_save(2).unwrap();
        let begun = SaveProgressMark { incarnation: 7, begun_change: 2, saved_change: 1 };
        assert_eq!(reread(dir.path()), SaveMarkContents::Valid(begun));
        let path = dir.path().join("mark");
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[10] ^= 1;
        std::fs::write(&path, &bytes).unwrap();
        let saved = SaveProgressMark { incarnation: 7, begun_change: 1, saved_change: 1 };
        assert_eq!(reread(dir.path()), SaveMarkContents::Valid(saved));
        bytes[SLOT_BYTES + 10] ^= 1;
        std::fs::write(&path, &bytes).unwrap();
        assert_eq!(reread(dir.path()), SaveMarkContents::Unreadable);
    }

    #[test]
    fn fault_20_a_newer_format_is_always_recognized() {
        let dir = tempfile::tempdir().unwrap();
        let mut slot = MAGIC.to_vec();
        slot.extend_from_slice(&9_u32.to_le_bytes());
        slot.push(1);
        std::fs::write(dir.path().join("mark"), &slot).unwrap();
        assert_eq!(reread(dir.path()), SaveMarkContents::NewerFormat(9));
    }
}
