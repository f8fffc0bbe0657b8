//! Controls vipd-faults, the build of vipd with fault points (src/runtime/fault.rs). A file in `MEMBER/faults` arms a
//! point, and the member records each hit in `MEMBER/faults/hits`.

use std::path::{Path, PathBuf};

use serde::Deserialize;
use vip_lab::control::Request;

use crate::harness::lab::{BOUND, Lab, holds, programs_dir, until};

/// The record of one hit of an armed fault point.
#[derive(Clone, Debug, Deserialize)]
pub struct Hit {
    pub point: String,
    pub at_boot_ns: u64,
}

/// Returns the path of vipd-faults, and asserts that the program is up to date. Cargo does not rebuild it for this
/// test, so this checks the sources that cargo's dependency file lists.
pub fn vipd_faults() -> PathBuf {
    let make = "cargo build --workspace --features vipd/fault-points --bin vipd-faults";
    let program = programs_dir().join("vipd-faults");
    let modified = |path: &Path| std::fs::metadata(path).and_then(|m| m.modified());
    let built = modified(&program).unwrap_or_else(|_| panic!("{} is missing: {make}", program.display()));
    let parts = std::fs::read_to_string(program.with_extension("d")).unwrap();
    let sources: Vec<_> = parts.split_whitespace().skip(1).map(Path::new).collect();
    assert!(sources.len() > 40, "{parts}");
    for source in sources {
        assert!(modified(source).unwrap() <= built, "{} is newer than vipd-faults: {make}", source.display());
    }
    program
}

impl Lab {
    /// Like [`Lab::up`], but the members run vipd-faults.
    pub fn up_with_fault_points(name: &str) -> Self {
        Self::up_with(name, &["--vipd", vipd_faults().to_str().unwrap()])
    }

    fn faults_dir(&self, member: &str) -> PathBuf {
        self.dir.join(member).join("faults")
    }

    /// Makes the member perform `action` when it reaches `point`.
    pub fn arm(&self, member: &str, point: &str, action: &str) {
        let (dir, draft) = (self.faults_dir(member), self.faults_dir(member).join(".draft"));
        std::fs::write(&draft, action).unwrap();
        std::fs::rename(draft, dir.join(point)).unwrap();
    }

    /// Disarms the point. A task that waits there continues.
    pub fn disarm(&self, member: &str, point: &str) {
        std::fs::remove_file(self.faults_dir(member).join(point)).unwrap();
    }

    pub fn hits(&self, member: &str, point: &str) -> Vec<Hit> {
        let text = std::fs::read_to_string(self.faults_dir(member).join("hits")).unwrap_or_default();
        let all = text.lines().map(|line| serde_json::from_str::<Hit>(line).unwrap());
        all.filter(|hit| hit.point == point).collect()
    }

    /// Waits for the `n`th record of a hit at `point`, counted from 1, and returns it.
    pub fn wait_for_hit(&self, member: &str, point: &str, n: usize) -> Hit {
        until(&format!("{member} comes to {point}"), BOUND, || {
            let hits = self.hits(member, point);
            hits.get(n - 1).cloned().ok_or_else(|| format!("{hits:?}"))
        })
    }

    /// Waits until a signal has terminated the member's vipd, and returns the signal's number.
    pub fn wait_for_exit_signal(&self, member: &str) -> u64 {
        until(&format!("the vipd of {member} ends"), BOUND, || {
            let status = self.ask(&Request::Status);
            let mut all = status["processes"].as_array().unwrap().iter();
            let vipd = all.find(|p| p["member"] == member && p["process"] == "vipd").unwrap();
            holds(vipd["running"] == false, || vipd.to_string())?;
            vipd["exit"]["signal"].as_u64().ok_or_else(|| vipd.to_string())
        })
    }
}
