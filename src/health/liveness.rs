//! Tells a frozen HAProxy from every other failure of a check, because only a freeze justifies closing connections.

use super::BuiltInCheck;
use super::judge::HealthProbeResult;

/// What the latest probe of one check shows about HAProxy's process. The strongest evidence comes last, and wins. The
/// runtime socket outranks the HTTP check, whose URL may depend on another program.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum HaproxyLiveness {
    Unknown,
    HttpHangs,
    SocketResponds,
    SocketHangs,
}

impl HaproxyLiveness {
    pub(super) fn of(check: &BuiltInCheck, probe: &HealthProbeResult) -> Self {
        match (check, probe) {
            (BuiltInCheck::Socket(_), HealthProbeResult::Stalled(_)) => Self::SocketHangs,
            (BuiltInCheck::Socket(_), HealthProbeResult::Passed) => Self::SocketResponds,
            (BuiltInCheck::Http(_), HealthProbeResult::TimedOut(_)) => Self::HttpHangs,
            // A TCP check never reaches the process, because the kernel handles the handshake.
            (BuiltInCheck::Socket(_) | BuiltInCheck::Http(_) | BuiltInCheck::Tcp(_), _) => Self::Unknown,
        }
    }

    pub(super) fn is_frozen(self) -> bool {
        matches!(self, Self::HttpHangs | Self::SocketHangs)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::time::Duration;

    use tokio::sync::watch;

    use super::HaproxyLiveness;
    use crate::board::{HealthBoard, HealthBoardEntry};
    use crate::external::together;
    use crate::http::HttpCheck;
    use crate::judge::{HealthJudge, HealthProbeResult};
    use crate::socket::RuntimeSocketCheck;
    use crate::tcp::TcpCheck;
    use crate::{BUSY_MAX, BuiltInCheck};
    use vipd_model::HealthSummary;

    #[derive(PartialEq, Eq, Debug)]
    enum Connections {
        Survive,
        SurviveIfSocketResponds,
        AreClosed,
    }

    /// The table of expectations. `None` is an external check. No row has a wildcard, so a new kind of check or of
    /// failure does not compile without its row.
    fn expected(check: Option<&BuiltInCheck>, probe: &HealthProbeResult) -> Connections {
        use BuiltInCheck::{Http, Socket, Tcp};
        use HealthProbeResult::{
            Absent, Busy, Failed, Mute, Passed, Refused, Rejected, Silent, Stalled, TimedOut,
        };
        match (check, probe) {
            (Some(Socket(_)), Stalled(_)) => Connections::AreClosed,
            (Some(Http(_)), TimedOut(_)) => Connections::SurviveIfSocketResponds,
            (Some(Http(_) | Tcp(_)) | None, Stalled(_)) => Connections::Survive,
            (Some(Socket(_) | Tcp(_)) | None, TimedOut(_)) => Connections::Survive,
            (
                Some(Socket(_) | Http(_) | Tcp(_)) | None,
                Passed | Failed(_) | Rejected(_) | Busy(_) | Absent(_) | Refused(_) | Silent(_) | Mute(_),
            ) => Connections::Survive,
        }
    }

    fn judge(probe: &HealthProbeResult) -> HealthJudge {
        let mut judge = HealthJudge::new(1, 1);
        judge.note(HealthProbeResult::Passed);
        judge.note(probe.clone());
        judge
    }

    /// Combines the latest probes of several checks as the daemon does.
    fn checkup(probes: &[(Option<&BuiltInCheck>, &HealthProbeResult)]) -> HealthSummary {
        let mut entries: Vec<HealthBoardEntry> = Vec::new();
        let mut external = BTreeMap::new();
        for &(check, probe) in probes {
            if let Some(check) = check {
                let assessment = check.assessment(&judge(probe), BUSY_MAX);
                entries.push(HealthBoardEntry {
                    assessment,
                    spread: Duration::ZERO,
                    busy: None,
                    liveness: HaproxyLiveness::of(check, probe),
                    has_lost_socket: false,
                    holds_connection: false,
                });
            } else {
                external.insert("disk".to_owned(), HealthSummary::from(judge(probe).assessment()));
            }
        }
        let (tx, rx) = watch::channel(HealthSummary::default());
        let board = HealthBoard::new(
            Arc::new(tx),
            entries.iter().map(|entry| entry.assessment.clone()).collect(),
            false,
        );
        for (place, entry) in entries.into_iter().enumerate() {
            board.show(place, entry);
        }
        together(&rx.borrow(), &external)
    }

    #[test]
    fn connections_survive_every_failure_but_a_freeze() {
        let socket = BuiltInCheck::Socket(RuntimeSocketCheck::new("admin.sock".into(), Duration::ZERO));
        let http = BuiltInCheck::Http(HttpCheck::new("http://localhost/", Duration::ZERO, false));
        let tcp = BuiltInCheck::Tcp(TcpCheck::new("localhost:80", Duration::ZERO, false));
        let failures: [fn(String) -> HealthProbeResult; 9] = [
            HealthProbeResult::Failed,
            HealthProbeResult::TimedOut,
            HealthProbeResult::Stalled,
            HealthProbeResult::Rejected,
            HealthProbeResult::Busy,
            HealthProbeResult::Absent,
            HealthProbeResult::Refused,
            HealthProbeResult::Silent,
            HealthProbeResult::Mute,
        ];
        for (kind, check) in
            [("socket", Some(&socket)), ("http", Some(&http)), ("tcp", Some(&tcp)), ("external", None)]
        {
            for probe in failures.map(|failure| failure(kind.to_owned())) {
                let found =
                    if checkup(&[(check, &probe), (Some(&socket), &HealthProbeResult::Passed)]).is_frozen {
                        Connections::AreClosed
                    } else if checkup(&[(check, &probe)]).is_frozen {
                        Connections::SurviveIfSocketResponds
                    } else {
                        Connections::Survive
                    };
                assert_eq!(found, expected(check, &probe), "{probe:?}");
            }
        }
    }
}
