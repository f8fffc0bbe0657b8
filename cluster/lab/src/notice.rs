//! AWS's notices for an instance, as the instance metadata shows them.

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::clock::rfc3339;

const SPOT: &str = "spot/instance-action";
const REBALANCE: &str = "events/recommendations/rebalance";
const SCHEDULED: &str = "events/maintenance/scheduled";
const LIFECYCLE: &str = "autoscaling/target-lifecycle-state";

/// What AWS announces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Notice {
    /// Nothing.
    #[default]
    None,
    /// A Spot interruption.
    Spot,
    /// A rebalance recommendation.
    Rebalance,
    /// A scheduled reboot.
    Scheduled,
    /// A scheduled reboot that was cancelled.
    Cancelled,
    /// Auto Scaling terminates the instance.
    Termination,
    /// Every path of a notice answers with a page of HTML.
    Malformed,
}

impl Notice {
    /// Returns the metadata at `path`, if that is the path of a notice. `at` is the announced time, in seconds since
    /// 1970.
    pub fn metadata(self, path: &str, at: u64) -> Option<String> {
        let event = |state| {
            json!([{"NotBefore": event_time(at), "NotAfter": event_time(at + 7_200), "Code": "system-reboot",
                "Description": "scheduled reboot", "EventId": "instance-event-0a", "State": state}])
        };
        Some(match (self, path) {
            (Self::Malformed, SPOT | REBALANCE | SCHEDULED | LIFECYCLE) => "<html></html>".into(),
            (Self::Spot, SPOT) => json!({"action": "terminate", "time": rfc3339(at)}).to_string(),
            (Self::Rebalance, REBALANCE) => json!({"noticeTime": rfc3339(at)}).to_string(),
            (Self::Scheduled, SCHEDULED) => event("active").to_string(),
            (Self::Cancelled, SCHEDULED) => event("canceled").to_string(),
            (_, SCHEDULED) => "[]".into(),
            (Self::Termination, LIFECYCLE) => "Terminated".into(),
            (_, LIFECYCLE) => "InService".into(),
            _ => return None,
        })
    }
}

/// Formats a time as scheduled events do: `2 Jan 2027 09:00:43 GMT`.
fn event_time(unix_seconds: u64) -> String {
    let text = rfc3339(unix_seconds);
    let month = text[5..7].parse::<usize>().unwrap_or(1) - 1;
    let name = &"JanFebMarAprMayJunJulAugSepOctNovDec"[3 * month..][..3];
    format!("{} {name} {} {} GMT", text[8..10].trim_start_matches('0'), &text[..4], &text[11..19])
}

#[cfg(test)]
mod tests {
    #[test]
    fn events_use_their_own_time_format() {
        assert_eq!(super::event_time(1_795_341_600), "22 Nov 2026 10:00:00 GMT");
        assert_eq!(super::event_time(0), "1 Jan 1970 00:00:00 GMT");
    }
}
