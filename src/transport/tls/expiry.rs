//! Warns before a certificate expires, and when a revocation list is overdue.
//!
//! ```text
//!   30 days left --> ExpiresSoon{30} --7--> ExpiresSoon{7} --1--> ExpiresSoon{1} --0--> Expired
//!   before its begin: NotYetValid      a list past its next update: ListOverdue
//!   each is logged when it begins, and then once a day while it lasts
//! ```
//!
//! If a certificate is valid for less than 90 days, the thresholds are fractions of its lifetime. This keeps a newly
//! issued one-day certificate from triggering a warning.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::TlsCredentials;
use vipd_model::{Time, WallMs};
use vipd_runtime::clock;

/// The warning thresholds, as `(days, n)`. A warning is due once the time left is below both `days` and 1/n of the
/// lifetime. The first threshold matches automatic renewal tools, which renew when a third of the lifetime is left
/// (cert-manager, "renewBefore"; certbot, 30 of 90 days).
const WARNINGS: [(i64, i64); 3] = [(30, 3), (7, 12), (1, 90)];

/// How often expiry is checked. A warning can be delayed by up to this interval.
const CHECK_INTERVAL: Duration = Duration::from_hours(1);

/// The minimum time before a warning is repeated, even if the wall clock or the revocation lists change in between.
const WARNING_INTERVAL: Duration = Duration::from_hours(24);

const STALE: &str = "tls.crl should have been renewed: what it names is refused as before, and what was revoked since \
    is not known here; put the CA's new list there (vipctl certs revoke), reload";

/// The time during which a certificate is valid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CertificateLifetime {
    pub from: WallMs,
    pub until: WallMs,
}

impl CertificateLifetime {
    /// Returns the length of the validity period, in seconds.
    pub fn seconds(self) -> i64 {
        seconds(self.from, self.until)
    }

    /// Seconds until the certificate expires. Negative if it has expired.
    pub fn seconds_left(self, now: WallMs) -> i64 {
        seconds(now, self.until)
    }

    /// Returns the most urgent warning threshold that the certificate has crossed, identified by its `days` value in
    /// `WARNINGS` (30, 7 or 1). Returns `None` if no warning is due yet.
    pub fn warning(self, now: WallMs) -> Option<i64> {
        let whole = self.seconds();
        let left = self.seconds_left(now);
        WARNINGS
            .into_iter()
            .rev()
            .find(|(days, part)| left < (days * 86_400).min(whole / part))
            .map(|(days, _)| days)
    }

    /// Returns the log message that advises renewing the certificate of member `name`.
    pub fn renewal(self, name: &str, now: WallMs) -> String {
        format!("the certificate of {name} {}: {}", self.ending(now), Self::how_to_renew(name))
    }

    pub fn how_to_renew(name: &str) -> String {
        format!(
            "issue a new one in the directory of the CA (vipctl certs issue member {name} --out NEW), put it in the place \
             of the old one, then systemctl reload vipd"
        )
    }

    /// Describes the time until expiry, for use in all messages: `ends in 24 days`, `ends in 5 hours` or `has expired`.
    pub fn ending(self, now: WallMs) -> String {
        match self.seconds_left(now) {
            ..0 => "has expired".to_owned(),
            s if s >= 2 * 86_400 => ends_in(s / 86_400, "day"),
            s if s >= 2 * 3600 => ends_in(s / 3600, "hour"),
            s => ends_in(s / 60, "minute"),
        }
    }
}

fn ends_in(n: i64, unit: &str) -> String {
    format!("ends in {n} {unit}{}", if n == 1 { "" } else { "s" })
}

fn seconds(from: WallMs, to: WallMs) -> i64 {
    let ms = |wall: WallMs| i64::try_from(wall.0).unwrap_or(i64::MAX);
    ms(to).saturating_sub(ms(from)).div_euclid(1000)
}

/// A reason to warn an operator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TlsExpiryWarning {
    /// The certificate is not valid yet, or the local clock is behind.
    NotYetValid,
    /// The certificate expires soon. `days` identifies the warning threshold that it has crossed.
    ExpiresSoon {
        days: i64,
    },
    Expired,
    /// The `nextUpdate` time of a revocation list has passed.
    ListOverdue,
}

/// Returns the warnings that apply to a certificate and its revocation lists at time `now`.
pub fn expiry_warnings(
    lifetime: CertificateLifetime,
    now: WallMs,
    list_overdue: bool,
) -> Vec<TlsExpiryWarning> {
    let of_certificate = match lifetime.warning(now) {
        _ if now < lifetime.from => Some(TlsExpiryWarning::NotYetValid),
        Some(_) if lifetime.seconds_left(now) < 0 => Some(TlsExpiryWarning::Expired),
        Some(days) => Some(TlsExpiryWarning::ExpiresSoon { days }),
        None => None,
    };
    of_certificate.into_iter().chain(list_overdue.then_some(TlsExpiryWarning::ListOverdue)).collect()
}

/// When each warning was last logged.
#[derive(Debug, Default)]
pub struct LoggedTlsWarnings(BTreeMap<TlsExpiryWarning, Time>);

impl LoggedTlsWarnings {
    /// The warnings to log now: those that were not logged within the last day.
    pub fn due(&mut self, worries: Vec<TlsExpiryWarning>, now: Time) -> Vec<TlsExpiryWarning> {
        self.0.retain(|_, at| now.since(*at) < WARNING_INTERVAL);
        let new: Vec<TlsExpiryWarning> =
            worries.into_iter().filter(|worry| !self.0.contains_key(worry)).collect();
        self.0.extend(new.iter().map(|worry| (*worry, now)));
        new
    }
}

impl TlsCredentials {
    pub fn lifetime(&self) -> CertificateLifetime {
        let (from, until) = self.validity();
        CertificateLifetime { from, until }
    }

    /// Logs each [`TlsExpiryWarning`] when it is due, until the process exits.
    pub async fn warn_as_it_ages(self: Arc<Self>) {
        let mut told = LoggedTlsWarnings::default();
        loop {
            for worry in told.due(self.expiry_warnings(), clock::now()) {
                match worry {
                    TlsExpiryWarning::Expired => tracing::error!("{}", self.words(worry)),
                    TlsExpiryWarning::NotYetValid
                    | TlsExpiryWarning::ExpiresSoon { .. }
                    | TlsExpiryWarning::ListOverdue => {
                        tracing::warn!("{}", self.words(worry));
                    }
                }
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    fn expiry_warnings(&self) -> Vec<TlsExpiryWarning> {
        let now = clock::wall();
        expiry_warnings(self.lifetime(), now, self.next_list().is_some_and(|at| now >= at))
    }

    /// Returns the messages of the current warnings about the certificate and the revocation lists.
    pub fn warnings(&self) -> Vec<String> {
        self.expiry_warnings().into_iter().map(|worry| self.words(worry)).chain(self.list_doubts()).collect()
    }

    fn words(&self, worry: TlsExpiryWarning) -> String {
        let identity = self.identity();
        match worry {
            TlsExpiryWarning::NotYetValid => format!(
                "the certificate of {identity} is not valid yet, or this clock is behind: others refuse it until it is"
            ),
            TlsExpiryWarning::Expired | TlsExpiryWarning::ExpiresSoon { .. } => {
                self.lifetime().renewal(identity.name.as_str(), clock::wall())
            }
            TlsExpiryWarning::ListOverdue => STALE.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3600;
    const DAY: i64 = 24 * HOUR;
    const MS: u64 = 1000;

    fn at(hour: i64) -> Time {
        Time::from_millis(u64::try_from(hour * HOUR * 1000).expect("not before the start"))
    }

    /// Returns a lifetime of `whole` seconds, and the time at which `left` seconds of it remain.
    fn lifetime_and_now(whole: i64, left: i64) -> (CertificateLifetime, WallMs) {
        let begin = 1_000_000_000;
        let wall = |s: i64| WallMs(u64::try_from(s).expect("after 1970") * MS);
        (CertificateLifetime { from: wall(begin), until: wall(begin + whole) }, wall(begin + whole - left))
    }

    fn worries_with(left: i64, list_overdue: bool) -> Vec<TlsExpiryWarning> {
        let (lifetime, now) = lifetime_and_now(90 * DAY, left);
        expiry_warnings(lifetime, now, list_overdue)
    }

    /// Steps hour by hour from `left` days before the expiry to two days after it. Returns the hours at which each
    /// warning was logged.
    fn warning_hours(left: i64) -> BTreeMap<TlsExpiryWarning, Vec<i64>> {
        let (mut told, mut all) =
            (LoggedTlsWarnings::default(), BTreeMap::<TlsExpiryWarning, Vec<i64>>::new());
        for hour in 0..(left + 2) * 24 {
            for worry in told.due(worries_with(left * DAY - hour * HOUR, false), at(hour)) {
                all.entry(worry).or_default().push(hour);
            }
        }
        all
    }

    #[test]
    fn fault_63_each_warning_repeats_daily() {
        let all = warning_hours(40);
        let begin = |days: i64| (40 - days) * 24 + 1;
        let daily = |from: i64, times: i64| (0..times).map(|day| from + day * 24).collect::<Vec<_>>();
        let expected = [
            (TlsExpiryWarning::ExpiresSoon { days: 30 }, daily(begin(30), 23)),
            (TlsExpiryWarning::ExpiresSoon { days: 7 }, daily(begin(7), 6)),
            (TlsExpiryWarning::ExpiresSoon { days: 1 }, daily(begin(1), 1)),
            (TlsExpiryWarning::Expired, daily(begin(0), 2)),
        ];
        assert_eq!(all, expected.into());
    }

    #[test]
    fn thresholds_scale_for_short_certificates() {
        let warned = |whole: i64, left: i64| {
            let (lifetime, now) = lifetime_and_now(whole, left);
            lifetime.warning(now)
        };
        for (whole, left, days) in [
            // A one-day certificate is checked when new, at the usual renewal time, after a missed renewal, and around
            // its expiry.
            (DAY, DAY, None),
            (DAY, 8 * HOUR, None),
            (DAY, 8 * HOUR - 1, Some(30)),
            (DAY, 2 * HOUR - 1, Some(7)),
            (DAY, 10 * 60, Some(1)),
            (DAY, -1, Some(1)),
            (30 * DAY, 11 * DAY, None),
            (30 * DAY, 9 * DAY, Some(30)),
            // For a long-lived certificate, only the remaining days count.
            (90 * DAY, 30 * DAY, None),
            (90 * DAY, 30 * DAY - 1, Some(30)),
            (3650 * DAY, 31 * DAY, None),
            (3650 * DAY, 7 * DAY - 1, Some(7)),
            (3650 * DAY, DAY - 1, Some(1)),
        ] {
            assert_eq!(warned(whole, left), days, "{left} s of {whole} s");
        }
    }

    #[test]
    fn the_remaining_time_uses_a_fitting_unit() {
        let said = |left: i64| {
            let (lifetime, now) = lifetime_and_now(90 * DAY, left);
            lifetime.ending(now)
        };
        assert_eq!(said(25 * DAY - 1), "ends in 24 days");
        assert_eq!(said(2 * DAY - 1), "ends in 47 hours");
        assert_eq!(said(119), "ends in 1 minute");
        assert_eq!(said(-1), "has expired");
    }

    #[test]
    fn a_jumping_clock_adds_no_warnings() {
        let mut told = LoggedTlsWarnings::default();
        let mut count = 0;
        for hour in 0..48 {
            let left = if hour % 2 == 0 { 7 * DAY + 1 } else { 7 * DAY - 1 };
            count += told.due(worries_with(left, false), at(hour)).len();
        }
        assert_eq!(count, 4, "two warnings on each of two days");
    }

    #[test]
    fn an_overdue_list_warns_separately() {
        let mut told = LoggedTlsWarnings::default();
        assert_eq!(told.due(worries_with(40 * DAY, true), at(1)), [TlsExpiryWarning::ListOverdue]);
        let both = worries_with(6 * DAY, true);
        assert_eq!(both, [TlsExpiryWarning::ExpiresSoon { days: 7 }, TlsExpiryWarning::ListOverdue]);
        assert_eq!(
            told.due(both, at(2)),
            [TlsExpiryWarning::ExpiresSoon { days: 7 }],
            "the list's warning was logged an hour ago"
        );
        assert_eq!(worries_with(90 * DAY + 5, false), [TlsExpiryWarning::NotYetValid]);
        assert_eq!(worries_with(40 * DAY, false), []);
    }
}
