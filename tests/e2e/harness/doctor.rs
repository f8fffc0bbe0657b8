//! Runs `vipctl doctor`, and selects its findings.

use serde_json::Value;

use crate::harness::lab::Lab;

impl Lab {
    /// Runs `vipctl doctor`, and returns its exit code and its findings.
    pub fn doctor(&self, asked: &str) -> (i32, Vec<Value>) {
        let (code, page) = self.vipctl_json(asked, &["doctor"]);
        (code, page["findings"].as_array().unwrap_or_else(|| panic!("{page}")).clone())
    }
}

/// Returns the findings of one member and check that are not ok.
pub fn not_ok<'a>(found: &'a [Value], member: &str, check: &str) -> Vec<&'a Value> {
    let fits = |f: &&Value| f["member"] == member && f["check"] == check && f["level"] != "ok";
    found.iter().filter(fits).collect()
}

pub fn failed_findings(found: &[Value]) -> Vec<&Value> {
    found.iter().filter(|f| f["level"] == "fail").collect()
}
