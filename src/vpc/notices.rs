//! Reads AWS's notices for this instance from the instance metadata.
//!
//! The paths and formats are documented in the EC2 User Guide ("Spot Instance interruption notices", "EC2 instance
//! rebalance recommendations", "View scheduled events") and in the Auto Scaling User Guide ("Retrieve the target
//! lifecycle state").

use std::time::Duration;

use futures_util::future::join_all;
use jiff::Timestamp;
use serde::Deserialize;
use strum::VariantArray as _;
use tokio::sync::{mpsc, watch};

use super::imds::ImdsNoticeClient;
use vipd_config::ActiveConfig;
use vipd_engine::decide::Event;
use vipd_model::{HostNotice, HostNoticeKind, WallMs};
use vipd_runtime::lasting_fault::FaultLogLimiter;

/// AWS recommends polling at this interval for Spot interruptions, which are announced two minutes in advance.
const READ_INTERVAL: Duration = Duration::from_secs(5);

/// The newest notice of each kind.
type LatestHostNotices = [Option<HostNotice>; HostNoticeKind::VARIANTS.len()];

/// Polls the notices until the process exits. Keeps `problem` set while they cannot be read.
pub async fn watch(
    mut config: watch::Receiver<ActiveConfig>,
    events: mpsc::Sender<Event>,
    problem: watch::Sender<Option<String>>,
) {
    let mut reader = None;
    let mut known = LatestHostNotices::default();
    let mut fault = FaultLogLimiter::default();
    loop {
        let before = known;
        let result = if config.borrow_and_update().config.aws.read_notices {
            let had_token = reader.is_some();
            match read_all(&mut reader, &mut known).await {
                // IMDS may have forgotten the token. Try a new one at once, unless that would delay a notice.
                Err(_) if had_token && known == before => read_all(&mut reader, &mut known).await,
                result => result,
            }
        } else {
            known.fill(None);
            Ok(())
        };
        let error = result.err().map(|error| error.to_string());
        match &error {
            Some(error) if fault.failed(error) => {
                tracing::warn!(%error, "AWS's notices cannot be read, so vipd would not move the clients before this host stops");
            }
            None if fault.ended() => tracing::info!("reading AWS's notices no longer fails"),
            Some(_) | None => {}
        }
        problem.send_replace(error);
        if known != before
            && events.send(Event::HostNotices(known.into_iter().flatten().collect())).await.is_err()
        {
            return;
        }
        let _ = tokio::time::timeout(READ_INTERVAL, config.changed()).await;
    }
}

/// Updates `known`. If a notice cannot be read or parsed, its previous value is kept, and `reader` is dropped with its
/// session token.
async fn read_all(
    reader: &mut Option<ImdsNoticeClient>,
    known: &mut LatestHostNotices,
) -> anyhow::Result<()> {
    let current = reader.take().map_or_else(ImdsNoticeClient::new, Ok)?;
    let responses = join_all(HostNoticeKind::VARIANTS.iter().map(|kind| read(&current, *kind))).await;
    let mut result = Ok(());
    for (notice, response) in known.iter_mut().zip(responses) {
        result = result.and(response.map(|found| *notice = found));
    }
    *reader = result.is_ok().then_some(current);
    result
}

async fn read(reader: &ImdsNoticeClient, kind: HostNoticeKind) -> anyhow::Result<Option<HostNotice>> {
    let path = match kind {
        HostNoticeKind::RebalanceRecommendation => "events/recommendations/rebalance",
        HostNoticeKind::ScheduledEvent => "events/maintenance/scheduled",
        HostNoticeKind::SpotInterruption => "spot/instance-action",
        HostNoticeKind::Termination => "autoscaling/target-lifecycle-state",
    };
    reader.get(path).await?.map_or(Ok(None), |text| parse(kind, &text))
}

#[derive(Deserialize)]
struct SpotRebalanceNotice {
    #[serde(rename = "noticeTime")]
    _notice_time: String,
}

#[derive(Deserialize)]
struct SpotInstanceAction {
    time: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ScheduledMaintenanceEvent {
    state: String,
    /// The earliest start time of the event, in the format `21 Jan 2019 09:00:43 GMT`.
    not_before: String,
}

fn parse(kind: HostNoticeKind, text: &str) -> anyhow::Result<Option<HostNotice>> {
    let at = |time: Timestamp| HostNotice::new(kind, time.as_millisecond().try_into().ok().map(WallMs));
    Ok(match kind {
        HostNoticeKind::RebalanceRecommendation => {
            serde_json::from_str::<SpotRebalanceNotice>(text)?;
            Some(HostNotice::new(kind, None))
        }
        HostNoticeKind::ScheduledEvent => {
            let events: Vec<ScheduledMaintenanceEvent> = serde_json::from_str(text)?;
            let active = events.iter().filter(|event| event.state == "active");
            let starts =
                active.map(|event| jiff::fmt::rfc2822::parse(&event.not_before).map(|at| at.timestamp()));
            starts.collect::<Result<Vec<_>, _>>()?.into_iter().min().map(at)
        }
        HostNoticeKind::SpotInterruption => {
            Some(at(serde_json::from_str::<SpotInstanceAction>(text)?.time.parse()?))
        }
        HostNoticeKind::Termination => match text {
            "Terminated" | "Warmed:Terminated" => Some(HostNotice::new(kind, None)),
            "InService" | "Standby" | "Detached" => None,
            _ if text.starts_with("Warmed:") => None,
            _ => anyhow::bail!("the target lifecycle state is unknown"),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::HostNoticeKind::*;
    use super::*;

    fn events(all: &[(&str, &str)]) -> String {
        let event = |(state, start): &(&str, &str)| serde_json::json!({"NotBefore": start, "Code": "system-reboot", "EventId": "instance-event-0a", "State": state});
        serde_json::Value::from_iter(all.iter().map(event)).to_string()
    }

    #[test]
    fn each_kind_of_notice_is_read() {
        let early = "2 Jan 2027 09:00:43 GMT";
        let late = "21 Jan 2027 09:00:00 GMT";
        for (kind, text, expected) in [
            (
                SpotInterruption,
                r#"{"action": "stop", "time": "2027-01-02T08:22:00Z"}"#,
                Some("Spot interruption at 2027-01-02T08:22:00Z"),
            ),
            (
                RebalanceRecommendation,
                r#"{"noticeTime": "2027-01-02T08:22:00Z"}"#,
                Some("Spot rebalance recommendation"),
            ),
            (Termination, "Terminated", Some("termination by Auto Scaling")),
            (Termination, "InService", None),
            (Termination, "Warmed:Running", None),
            (ScheduledEvent, "[]", None),
            (ScheduledEvent, &events(&[("canceled", early), ("completed", early)]), None),
            (
                ScheduledEvent,
                &events(&[("active", late), ("active", early)]),
                Some("scheduled event at 2027-01-02T09:00:43Z"),
            ),
            (
                ScheduledEvent,
                &events(&[("canceled", early), ("active", late)]),
                Some("scheduled event at 2027-01-21T09:00:00Z"),
            ),
        ] {
            assert_eq!(
                parse(kind, text).unwrap().map(|notice| notice.to_string()).as_deref(),
                expected,
                "{text}"
            );
        }
    }

    /// A malformed response must neither start a notice nor end one.
    #[test]
    fn a_malformed_response_is_an_error() {
        let undated = events(&[("active", "soon")]);
        for text in ["", "<html>", "{}", "null", "[{}]", r#"{"time": "soon"}"#, &undated] {
            for &kind in HostNoticeKind::VARIANTS {
                assert!(parse(kind, text).is_err(), "{kind:?}: {text}");
            }
        }
    }
}
