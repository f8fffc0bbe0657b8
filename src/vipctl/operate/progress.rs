//! Shows on standard error what a command is waiting for.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use vipctl_admin_client::VipctlAdminClient;
use vipctl_common::console;
use vipd_api::proto::Status;

use crate::view;

/// The interval between progress lines when the output is a file or a pipe.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// A usual move is over before the first look at the routes.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);

/// The default of `--wait`, and the number of routes that it covers.
const USUAL_WAIT: Duration = Duration::from_secs(10);
const USUAL_ROUTES: usize = 40;

/// EC2's rate limit allows five changes a second. The rest is a margin for the other calls of the account.
const WAIT_PER_ROUTE: Duration = Duration::from_millis(400);

/// `T` tells the kinds of line apart.
pub(crate) struct ProgressPrinter<T> {
    is_terminal: bool,
    told: Option<(T, Instant)>,
}

impl<T: Copy + PartialEq> ProgressPrinter<T> {
    pub(crate) fn new() -> Self {
        Self { is_terminal: console::errors_on_a_terminal(), told: None }
    }

    /// Prints progress. On a terminal each line overwrites the previous one. In a file or pipe, a line is printed only
    /// when `kind` changes, or after `PROGRESS_INTERVAL`.
    pub(crate) fn tell(&mut self, kind: T, line: &str) {
        let is_known = self.told.is_some_and(|(told, at)| told == kind && at.elapsed() < PROGRESS_INTERVAL);
        if !self.is_terminal && is_known {
            return;
        }
        self.told = Some((kind, Instant::now()));
        // Turn off the terminal's line wrapping, because a wrapped line could not be overwritten.
        let line =
            if self.is_terminal { format!("\r\x1b[K\x1b[?7l{line}\x1b[?7h") } else { format!("{line}\n") };
        console::complain(&line);
    }

    pub(crate) fn end(&self) {
        if self.is_terminal && self.told.is_some() {
            console::complain("\r\x1b[K");
        }
    }
}

/// The default of `--wait` for a move in the cluster of `status`.
pub(crate) fn wait_for_routes(status: Option<&Status>) -> Duration {
    let routes = status.iter().flat_map(|status| &status.vips).flat_map(|vip| &vip.routes).count();
    let beyond = u32::try_from(routes.saturating_sub(USUAL_ROUTES)).unwrap_or(u32::MAX);
    USUAL_WAIT + WAIT_PER_ROUTE * beyond
}

/// Awaits `request`, and shows meanwhile how many routes have yet to move.
pub(crate) async fn while_routes_move<T>(client: &VipctlAdminClient, request: impl Future<Output = T>) -> T {
    let mut progress = ProgressPrinter::new();
    let answer = tokio::select! {
        answer = request => answer,
        never = show_routes(client, &mut progress) => match never {},
    };
    progress.end();
    answer
}

async fn show_routes(
    client: &VipctlAdminClient,
    progress: &mut ProgressPrinter<()>,
) -> std::convert::Infallible {
    let mut session = None;
    loop {
        sleep(LOOK_INTERVAL).await;
        let Ok(view) = view::look(client, &mut session).await else { continue };
        let routes: Vec<_> = view.status.vips.iter().flat_map(|vip| &vip.routes).collect();
        let left = routes.iter().filter(|route| !route.in_sync).count();
        if left > 0 {
            progress.tell((), &format!("waiting for EC2 to change {left} of {} routes", routes.len()));
        }
    }
}

#[cfg(test)]
mod tests {
    use vipd_api::proto::{Route, VipRoutes};

    use super::*;

    #[test]
    fn the_default_wait_covers_the_rate_limit() {
        let wait = |routes| {
            let vips = vec![VipRoutes { routes: vec![Route::default(); routes], ..VipRoutes::default() }];
            wait_for_routes(Some(&Status { vips, ..Status::default() })).as_secs()
        };
        assert_eq!([3, 40, 100, 350].map(wait), [10, 10, 34, 134]);
    }
}
