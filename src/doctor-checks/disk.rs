//! Checks the disk that holds the data directory, using the member's own measurements.

use super::finding::{DoctorFinding, FindingLevel};
use vipd_api::advice::disk_remedy;
use vipd_api::proto;
use vipd_api::report::read_disk;
use vipd_model::DiskProblem;

/// Returns `None` if there are no measurements, which is the case until the member joins a cluster.
pub fn judge(me: &proto::Member) -> Option<DoctorFinding> {
    let check = "disk";
    let disk = read_disk(me)?;
    let Some(problem) = disk.problem() else {
        let free = disk.free_bytes.map_or_default(|free| format!(", {} MiB are free", free >> 20));
        return Some(DoctorFinding::ok(check, format!("a sync takes {} ms{free}", disk.sync.as_millis())));
    };
    let (level, why) = match problem {
        DiskProblem::Slow(_) => (FindingLevel::Warn, "every election and every move waits for these syncs"),
        DiskProblem::Full(_) => {
            (FindingLevel::Fail, "vipd exits when the space that it has reserved is used up")
        }
        DiskProblem::Stalled(_) => (FindingLevel::Fail, "this member can neither vote nor take over"),
    };
    Some(DoctorFinding::new(level, check, problem.to_string(), why, disk_remedy(problem)))
}
