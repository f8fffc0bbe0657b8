//! Tracks the memory, file descriptors and disk space of one vipd during a run, to detect leaks.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Context;

/// The minimum number of readings for a verdict. With fewer, the medians depend too much on which faults were drawn.
const READINGS_MIN: usize = 60;
const MEMORY: &str = "memory in KiB";
/// Each resource, and by how much its median may rise from the first half of the run to the second.
const RESOURCES: [(&str, u64); 3] = [(MEMORY, 1_500), ("descriptors", 4), ("disk in KiB", 2_000)];

#[derive(Default)]
pub(super) struct Usage {
    /// One reading per episode. Its values are in the order of [`RESOURCES`].
    readings: Vec<[u64; 3]>,
    /// Whether vipd's history was full before the first reading. Otherwise memory is not judged.
    pub is_warmed_up: bool,
}

/// The median of one resource in each half of the run.
pub(super) struct Trend {
    pub name: &'static str,
    pub halves: [u64; 2],
    /// `None` if the run was too short to tell.
    pub is_flat: Option<bool>,
}

impl Usage {
    /// Takes a reading of the vipd that belongs to `member_dir`.
    pub(super) fn read(&mut self, member_dir: &Path) -> anyhow::Result<()> {
        let pid = fs::read_to_string(member_dir.join("vipd.pid")).context("vipd has exited")?;
        let process = Path::new("/proc").join(pid.trim());
        let status = fs::read_to_string(process.join("status"))?;
        // Count only anonymous memory. The binary's pages are loaded when a fault first needs them, and cannot leak.
        let resident = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB"));
        let memory = resident.context("vipd has exited")?.trim().parse()?;
        let descriptors = fs::read_dir(process.join("fd"))?.count() as u64;
        self.readings.push([memory, descriptors, disk_kib(&member_dir.join("data"))]);
        Ok(())
    }

    pub(super) fn trends(&self) -> impl Iterator<Item = Trend> {
        let (first, second) = self.readings.split_at(self.readings.len().div_ceil(2));
        RESOURCES.into_iter().enumerate().map(move |(index, (name, slack))| {
            let halves = [first, second].map(|half| median(half.iter().map(|one| one[index]).collect()));
            let is_flat = halves[1] <= halves[0] + slack;
            let can_tell = self.readings.len() >= READINGS_MIN && (self.is_warmed_up || name != MEMORY);
            Trend { name, halves, is_flat: can_tell.then_some(is_flat) }
        })
    }
}

fn median(mut values: Vec<u64>) -> u64 {
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or(0)
}

/// Returns the disk usage of `path`. Ignores errors, because files may disappear during the scan.
fn disk_kib(path: &Path) -> u64 {
    let below: u64 =
        fs::read_dir(path).into_iter().flatten().flatten().map(|entry| disk_kib(&entry.path())).sum();
    below + path.metadata().map_or(0, |file| file.blocks() / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_runs_report_leaks() {
        let verdicts = |count, is_warmed_up| {
            let readings = (0..count).map(|n| [30_000 + n * 40, 40 + n / 8, 500 + n % 10 * 100]).collect();
            Usage { readings, is_warmed_up }.trends().map(|trend| trend.is_flat).collect::<Vec<_>>()
        };
        assert_eq!(verdicts(100, true), [Some(false), Some(false), Some(true)]);
        assert_eq!(verdicts(100, false), [None, Some(false), Some(true)]);
        assert_eq!(verdicts(10, true), [None; 3]);
    }
}
