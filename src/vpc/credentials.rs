//! Fetches credentials in the background, so that a request's timeout does not cancel the fetch.
//!
//! By default, the SDK fetches credentials as part of a request, so a timeout cancels the fetch and the next request
//! starts from scratch. With a short `aws.attempt_timeout_ms`, a fetch that has to connect to STS or run a
//! `credential_process` would never complete.
//!
//! While the instance metadata fails, a request uses the instance's last credentials instead of waiting for a slow renewal.
//! AWS might refuse them once they have expired, so they are refreshed long before that.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::future;
use aws_sdk_ec2::config::{Credentials, ProvideCredentials, SharedCredentialsProvider};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use tokio::task::AbortHandle;

use super::errors::{short, whole_chain};
use vipd_model::route::NEEDS_LOGIN;
use vipd_runtime::clock;

/// The timeout of one fetch. It is needed because a `credential_process` may hang. After a timeout, the next request
/// starts a new fetch.
const FETCH_MAX: Duration = Duration::from_secs(30);

/// How long a request waits for the renewal that it has begun, if it could use the last credentials. The instance metadata
/// responds within milliseconds, but the SDK retries a failure for seconds. The wait is half of the lowest
/// `aws.attempt_timeout_ms`.
const RENEWAL_WAIT: Duration = Duration::from_millis(25);

/// The instance's credentials are refreshed after a sixth of their remaining life, within these limits. The metadata has new
/// ones every hour, and each is good for six.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(10);
const REFRESH_INTERVAL_MAX: Duration = Duration::from_secs(30 * 60);

type Fetch = Shared<BoxFuture<'static, Result<Credentials, String>>>;

/// Fetches credentials from `source` in a separate task, one fetch at a time.
#[derive(Debug)]
pub(super) struct Fetched {
    source: SharedCredentialsProvider,
    /// The fetch in progress, or a finished fetch whose result nobody has collected yet.
    current: Mutex<Option<Fetch>>,
    /// The cause of an earlier failure. It is kept because the SDK reports the details of a broken AWS profile only on
    /// the first failure.
    cause: Arc<Mutex<String>>,
    refreshing: AbortHandle,
}

impl Drop for Fetched {
    fn drop(&mut self) {
        self.refreshing.abort();
    }
}

fn wall_time() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(clock::wall().0)
}

/// Keeps the credentials fresh that the instance's provider falls back on. The SDK itself asks only shortly before they expire.
async fn refresh(source: SharedCredentialsProvider) {
    let last = || source.as_ref().fallback_on_interrupt();
    loop {
        let left = last().and_then(|last| last.expiry()?.duration_since(wall_time()).ok());
        tokio::time::sleep((left.unwrap_or_default() / 6).clamp(REFRESH_INTERVAL_MIN, REFRESH_INTERVAL_MAX))
            .await;
        if last().is_some() {
            // A request reports a failure when it matters.
            let _ = tokio::time::timeout(FETCH_MAX, source.provide_credentials()).await;
        }
    }
}

impl Fetched {
    pub(super) fn shared(source: SharedCredentialsProvider) -> SharedCredentialsProvider {
        let refreshing = tokio::spawn(refresh(source.clone())).abort_handle();
        SharedCredentialsProvider::new(Self {
            source,
            current: Mutex::default(),
            cause: Arc::default(),
            refreshing,
        })
    }

    fn begin(&self) -> Fetch {
        let (source, cause) = (self.source.clone(), Arc::clone(&self.cause));
        let task = tokio::spawn(async move {
            let Ok(result) = tokio::time::timeout(FETCH_MAX, source.provide_credentials()).await else {
                return Err(format!("no credentials within {} s", FETCH_MAX.as_secs()));
            };
            result.map_err(|error| {
                in_words(&whole_chain(&error), &mut cause.lock().unwrap_or_else(PoisonError::into_inner))
            })
        });
        task.map(|ended| ended.unwrap_or_else(|error| Err(error.to_string()))).boxed().shared()
    }

    async fn fetch(&self) -> Result<Credentials, CredentialsError> {
        let (wait, fetch) = {
            let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
            let wait = if current.is_none() { RENEWAL_WAIT } else { Duration::ZERO };
            (wait, current.get_or_insert_with(|| self.begin()).clone())
        };
        if let Some(last) = self.last()
            && tokio::time::timeout(wait, fetch.clone()).await.is_err()
        {
            return Ok(last);
        }
        let result = fetch.clone().await;
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        current.take_if(|now| now.ptr_eq(&fetch));
        result.or_else(|why| self.last().ok_or_else(|| CredentialsError::provider_error(why)))
    }

    /// Returns the credentials that stay usable while a renewal fails. Only the instance's provider has such ones.
    fn last(&self) -> Option<Credentials> {
        // `SharedCredentialsProvider` does not pass this call on, so ask the provider inside it.
        self.source.as_ref().fallback_on_interrupt()
    }
}

impl ProvideCredentials for Fetched {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::new(self.fetch())
    }
}

/// Rewords the SDK's error for a user of vipd. The result is saved in `cause` and reused later, because the SDK
/// explains an initialization error only once.
fn in_words(text: &str, cause: &mut String) -> String {
    if text.contains("initialization error already taken") && !cause.is_empty() {
        return cause.clone();
    }
    let by = |how: &str| format!("the AWS profile gets its credentials by {how}, {NEEDS_LOGIN}");
    // If the profile needs an aws-config feature that is not compiled into vipd, the SDK's error names that feature.
    let text = match text.split_once("feature(s) enabled: ") {
        Some((_, feature)) if feature.starts_with("sso") => by("SSO"),
        Some((_, feature)) if feature.starts_with("credentials-login") => by("`aws login`"),
        // The default chain lists each provider's error. Show the one for the instance role, which most hosts use.
        Some(_) | None => match text.rsplit_once("Ec2InstanceMetadata: ") {
            Some((_, why)) => format!(
                "none in the environment, in a profile or from a container, and the instance metadata has none: {}",
                short(why.trim_start_matches("the credential provider was not enabled: "))
            ),
            None => short(text),
        },
    };
    cause.clone_from(&text);
    text
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::sync::Notify;

    use super::*;

    /// The state of a credentials source that responds only when `go` is notified, and counts its requests.
    #[derive(Debug, Default)]
    struct Slow {
        asked: AtomicU32,
        go: Notify,
        last: Option<Credentials>,
    }

    #[derive(Debug)]
    struct Source(Arc<Slow>);

    impl ProvideCredentials for Source {
        fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
        where
            Self: 'a,
        {
            self.0.asked.fetch_add(1, Ordering::Relaxed);
            future::ProvideCredentials::new(async {
                self.0.go.notified().await;
                Ok(Credentials::new("AKID", "secret", None, None, "test"))
            })
        }

        fn fallback_on_interrupt(&self) -> Option<Credentials> {
            self.0.last.clone()
        }
    }

    #[tokio::test]
    async fn the_last_credentials_bridge_a_slow_renewal() {
        let last = Some(Credentials::new("LAST", "secret", None, None, "test"));
        let slow = Arc::new(Slow { last, ..Slow::default() });
        let fetched = Fetched::shared(SharedCredentialsProvider::new(Source(Arc::clone(&slow))));
        for _ in 0..2 {
            let credentials = tokio::time::timeout(FETCH_MAX / 2, fetched.provide_credentials()).await;
            assert_eq!(credentials.unwrap().unwrap().access_key_id(), "LAST");
        }
        slow.go.notify_one();
        tokio::task::yield_now().await;
        assert_eq!(fetched.provide_credentials().await.unwrap().access_key_id(), "AKID");
        assert_eq!(slow.asked.load(Ordering::Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_instances_credentials_are_refreshed_within_an_hour() {
        let six_hours = Some(wall_time() + Duration::from_secs(6 * 3600));
        for (last, fetches) in
            [(Some(Credentials::new("LAST", "secret", None, six_hours, "test")), 1), (None, 0)]
        {
            let slow = Arc::new(Slow { last, ..Slow::default() });
            let _fetched = Fetched::shared(SharedCredentialsProvider::new(Source(Arc::clone(&slow))));
            tokio::time::sleep(Duration::from_secs(3599)).await;
            assert_eq!(slow.asked.load(Ordering::Relaxed), fetches);
        }
    }

    #[tokio::test]
    async fn a_fetch_outlives_its_cancelled_request() {
        let slow = Arc::new(Slow::default());
        let fetched = Fetched::shared(SharedCredentialsProvider::new(Source(Arc::clone(&slow))));
        for _ in 0..3 {
            assert!(fetched.provide_credentials().now_or_never().is_none(), "given up at once");
            tokio::task::yield_now().await;
        }
        slow.go.notify_one();
        fetched.provide_credentials().await.unwrap();
        assert_eq!(slow.asked.load(Ordering::Relaxed), 1);
        slow.go.notify_one();
        fetched.provide_credentials().await.unwrap();
        assert_eq!(slow.asked.load(Ordering::Relaxed), 2, "a collected result is not cached");
    }

    #[test]
    fn the_cause_is_named_each_time() {
        let mut cause = String::new();
        let first = "ProfileFile provider could not be built: This behavior requires following cargo feature(s) enabled: sso. ";
        let taken = "unexpected credentials error: profile file credentials provider initialization error already taken";
        for text in [first, taken, taken] {
            assert!(in_words(text, &mut cause).contains("credentials by SSO"), "{cause}");
        }
        assert_eq!(in_words("no role", &mut cause), "no role");
        let chain = "no credentials found in chain. Attempted:\n  Environment: the credential provider was not enabled\n  \
                     Ec2InstanceMetadata: the credential provider was not enabled: received 404 from IMDS";
        let said = in_words(chain, &mut cause);
        assert!(said.ends_with("the instance metadata has none: received 404 from IMDS"), "{said}");
    }
}
