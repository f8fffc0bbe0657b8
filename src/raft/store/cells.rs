//! Splits long values into short sled values, called cells, so that they stay in the file that vipd syncs.
//!
//! If a message in sled's log exceeds a quarter of a segment, sled writes it to a separate file and never syncs that
//! file (sled 0.34, `logger.rs` and `blob_io.rs`). One message may hold a whole leaf of the tree: up to 16 keys before
//! the leaf splits, plus up to three from a merged neighbour (`node.rs`). With segments of 64 KiB these 19 cells must
//! fit into 16 332 bytes, so a cell has to stay below 800 bytes.

use sled::Tree;

/// The maximum size of a cell's value. The key takes up to 11 additional bytes.
pub(super) const CELL_BYTES: usize = 512;

fn key(prefix: &[u8], part: u16) -> Vec<u8> {
    let mut key = prefix.to_vec();
    key.extend_from_slice(&part.to_be_bytes());
    key
}

/// Stores `bytes` as cells under `prefix`, which must be unused. The maximum size is 32 MiB, far above the callers' own
/// limits.
pub(super) fn put(tree: &Tree, prefix: &[u8], bytes: &[u8]) -> Result<(), sled::Error> {
    for (part, cell) in (0..=u16::MAX).zip(bytes.chunks(CELL_BYTES)) {
        tree.insert(key(prefix, part), cell)?;
    }
    Ok(())
}

/// Returns the bytes stored under `prefix`, or an empty vector if there are none.
pub(super) fn get(tree: &Tree, prefix: &[u8]) -> Result<Vec<u8>, sled::Error> {
    let mut bytes = Vec::new();
    for cell in tree.scan_prefix(prefix).values() {
        bytes.extend_from_slice(&cell?);
    }
    Ok(bytes)
}

/// Removes the cells of `prefix`.
pub(super) fn remove(tree: &Tree, prefix: &[u8]) -> Result<(), sled::Error> {
    for key in tree.scan_prefix(prefix).keys() {
        tree.remove(key?)?;
    }
    Ok(())
}
