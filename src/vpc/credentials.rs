//! Caches AWS credentials. Every request is signed with those that were fetched last, and the SDK caches none.
//!
//! A background task fetches new ones long before they expire, and after EC2 has refused them. A request waits for that task
//! only until the first credentials arrive, so a slow source delays no failover. A request's timeout cancels no fetch.
//!
//! A failed fetch leaves the last credentials in use, even after they have expired. Only AWS knows whether they still work: it
//! extends those of an instance while the instance metadata fails.

use std::time::{Duration, SystemTime};

use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::future;
use aws_sdk_ec2::config::{Credentials, ProvideCredentials, SharedCredentialsProvider};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::errors::short;
use vipd_model::route::NEEDS_LOGIN;
use vipd_runtime::{causes, clock};

/// The timeout of one fetch. It is needed because a `credential_process` may hang.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);

/// Credentials are refreshed after a sixth of their remaining life, within these limits. The instance metadata has new ones
/// every hour, and each is good for six.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(10);
const REFRESH_INTERVAL_MAX: Duration = Duration::from_mins(30);

/// The refresh interval of credentials that have no expiry. A `credential_process` may rotate such keys.
const KEY_REFRESH_INTERVAL: Duration = Duration::from_mins(10);

/// The shortest time between two fetches that refusals cause. A role that lacks a permission is refused again and again.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);

/// The credentials of one source. The background task exits when the last clone is dropped.
#[derive(Clone, Debug)]
pub(super) struct AwsCredentialsCache {
    fetched: watch::Receiver<FetchedAwsCredentials>,
    /// Asks the task for a fetch.
    demand: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct FetchedAwsCredentials {
    /// The result of the last fetch that succeeded.
    credentials: Option<Credentials>,
    /// Why the last fetch failed, if it did.
    failure: Option<String>,
}

impl AwsCredentialsCache {
    /// Creates an empty cache, which fetches nothing before the first request. `signer` has the credentials with which
    /// `source` calls STS, if it does.
    pub(super) fn new(source: SharedCredentialsProvider, signer: Option<AwsCredentialsCache>) -> Self {
        let (publish, fetched) = watch::channel(FetchedAwsCredentials::default());
        let (demand, demanded) = watch::channel(());
        let task = AwsCredentialsRefresher { source, signer, publish, demanded, cause: String::new() };
        tokio::spawn(task.run());
        Self { fetched, demand }
    }

    /// Fetches new credentials soon, if the refused request was signed with the present ones. Returns why the last fetch
    /// failed, if that is the reason why the request had no newer ones.
    pub(super) fn note_refusal(&self, access_key: &str) -> Option<String> {
        let fetched = self.fetched.borrow();
        if fetched.credentials.as_ref()?.access_key_id() != access_key {
            return None;
        }
        self.demand.send_replace(());
        fetched.failure.clone()
    }

    async fn credentials(&self) -> Result<Credentials, CredentialsError> {
        let mut fetched = self.fetched.clone();
        if let Some(credentials) = &fetched.borrow().credentials {
            return Ok(credentials.clone());
        }
        self.demand.send_replace(());
        // Report an earlier failure without waiting. A fetch may take longer than a request's timeout, which would hide the cause.
        let has_ended =
            |fetched: &FetchedAwsCredentials| fetched.credentials.is_some() || fetched.failure.is_some();
        let fetched = fetched.wait_for(has_ended).await.map_err(CredentialsError::provider_error)?;
        match &fetched.credentials {
            Some(credentials) => Ok(credentials.clone()),
            None => Err(CredentialsError::provider_error(fetched.failure.clone().unwrap_or_default())),
        }
    }
}

impl ProvideCredentials for AwsCredentialsCache {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::new(self.credentials())
    }
}

/// The background task of a [`AwsCredentialsCache`]. It makes one fetch at a time.
struct AwsCredentialsRefresher {
    source: SharedCredentialsProvider,
    signer: Option<AwsCredentialsCache>,
    publish: watch::Sender<FetchedAwsCredentials>,
    demanded: watch::Receiver<()>,
    /// The cause of an earlier failure. It is kept because the SDK reports the details of a broken AWS profile only on
    /// the first failure.
    cause: String,
}

impl AwsCredentialsRefresher {
    async fn run(mut self) {
        let mut pause_end = Instant::now();
        loop {
            let interval = self.publish.borrow().credentials.as_ref().map(refresh_interval);
            let demand = async {
                sleep_until(pause_end).await;
                self.demanded.changed().await
            };
            tokio::select! {
                () = sleep(interval.unwrap_or_default()), if interval.is_some() => {}
                demand = demand => match demand {
                    Ok(()) if interval.is_some() => pause_end = Instant::now() + REFUSAL_PAUSE,
                    // Without any credentials, no request can succeed before a fetch does.
                    Ok(()) => {}
                    Err(_cache_is_dropped) => return,
                },
            }
            self.refresh().await;
        }
    }

    async fn refresh(&mut self) {
        let result = match timeout(FETCH_TIMEOUT, self.source.provide_credentials()).await {
            // The text must not be truncated yet, because the SDK puts the last provider's error at its very end.
            Ok(result) => result.map_err(|error| in_words(&causes::describe(&error), &mut self.cause)),
            Err(_) => Err(format!("no credentials within {} s", FETCH_TIMEOUT.as_secs())),
        };
        // This fetch has also served the demands that arrived while it ran.
        self.demanded.mark_unchanged();
        match result {
            Ok(credentials) => {
                self.publish
                    .send_replace(FetchedAwsCredentials { credentials: Some(credentials), failure: None });
            }
            Err(failure) => {
                // STS may have refused the credentials of a former role.
                if let Some(signer) = &self.signer {
                    signer.demand.send_replace(());
                }
                self.publish.send_modify(|fetched| fetched.failure = Some(failure));
            }
        }
    }
}

fn refresh_interval(credentials: &Credentials) -> Duration {
    let Some(expiry) = credentials.expiry() else { return KEY_REFRESH_INTERVAL };
    let left = expiry.duration_since(wall_time()).unwrap_or_default();
    (left / 6).clamp(REFRESH_INTERVAL_MIN, REFRESH_INTERVAL_MAX)
}

fn wall_time() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(clock::wall().0)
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
    use std::sync::{Arc, Mutex};

    use futures_util::FutureExt as _;

    use super::*;

    /// How long the source takes for each response. The tests' clock is paused, so `sleep` takes no real time.
    const DELAY: Duration = Duration::from_secs(1);
    const SIX_HOURS: Duration = Duration::from_hours(6);

    #[derive(Clone, Copy, Debug)]
    enum Response {
        /// Credentials with this lifetime. Their access key is `KEY1` for the first request, and so on.
        Valid(Duration),
        Error,
        Never,
    }

    #[derive(Clone, Debug)]
    struct Source {
        requests: Arc<AtomicU32>,
        response: Arc<Mutex<Response>>,
    }

    impl Source {
        fn respond(&self, response: Response) {
            *self.response.lock().unwrap() = response;
        }

        fn requests(&self) -> u32 {
            self.requests.load(Ordering::Relaxed)
        }
    }

    impl ProvideCredentials for Source {
        fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
        where
            Self: 'a,
        {
            let key = format!("KEY{}", self.requests.fetch_add(1, Ordering::Relaxed) + 1);
            let response = *self.response.lock().unwrap();
            future::ProvideCredentials::new(async move {
                sleep(DELAY).await;
                match response {
                    Response::Valid(life) => {
                        Ok(Credentials::new(key, "secret", None, Some(wall_time() + life), "test"))
                    }
                    Response::Error => Err(CredentialsError::provider_error("no role")),
                    Response::Never => std::future::pending().await,
                }
            })
        }
    }

    fn empty(response: Response) -> (AwsCredentialsCache, Source) {
        let source = Source { requests: Arc::default(), response: Arc::new(Mutex::new(response)) };
        (AwsCredentialsCache::new(SharedCredentialsProvider::new(source.clone()), None), source)
    }

    async fn filled(life: Duration) -> (AwsCredentialsCache, Source) {
        let (cache, source) = empty(Response::Valid(life));
        cache.credentials().await.unwrap();
        (cache, source)
    }

    /// Returns the access key that a request gets without any wait.
    fn key(cache: &AwsCredentialsCache) -> String {
        cache.credentials().now_or_never().expect("no wait").unwrap().access_key_id().to_owned()
    }

    #[tokio::test(start_paused = true)]
    async fn requests_get_the_refreshed_credentials() {
        let (cache, _) = filled(SIX_HOURS).await;
        sleep(REFRESH_INTERVAL_MAX - DELAY).await;
        assert_eq!(key(&cache), "KEY1");
        sleep(DELAY * 3).await;
        assert_eq!(key(&cache), "KEY2");
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_cause_fetches_at_a_limited_rate() {
        let (cache, source) = filled(SIX_HOURS).await;
        cache.note_refusal("KEY1");
        sleep(DELAY * 2).await;
        assert_eq!(key(&cache), "KEY2", "the first refusal waits for no pause");
        for _ in 0..600 {
            cache.note_refusal(&key(&cache));
            sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(source.requests(), 2 + 6);
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_of_other_credentials_causes_no_fetch() {
        let (cache, source) = filled(SIX_HOURS).await;
        cache.note_refusal("KEY0");
        sleep(REFUSAL_PAUSE * 2).await;
        assert_eq!(source.requests(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn expired_credentials_outlast_an_outage_of_their_source() {
        for (outage, cause) in [(Response::Error, "no role"), (Response::Never, "no credentials within 30 s")]
        {
            let (cache, source) = filled(Duration::ZERO).await;
            source.respond(outage);
            for _ in 0..100 {
                sleep(DELAY).await;
                assert_eq!(key(&cache), "KEY1");
            }
            assert!(cache.note_refusal("KEY1").unwrap().contains(cause));
            source.respond(Response::Valid(SIX_HOURS));
            sleep(FETCH_TIMEOUT + REFRESH_INTERVAL_MIN + DELAY).await;
            assert_ne!(key(&cache), "KEY1");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_fetch_outlives_its_cancelled_request() {
        let (cache, source) = empty(Response::Valid(SIX_HOURS));
        for _ in 0..3 {
            assert!(timeout(DELAY / 4, cache.credentials()).await.is_err());
        }
        sleep(REFUSAL_PAUSE * 2).await;
        assert_eq!((key(&cache).as_str(), source.requests()), ("KEY1", 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_failure_reaches_the_next_request() {
        let (cache, source) = empty(Response::Error);
        assert!(timeout(DELAY / 4, cache.credentials()).await.is_err());
        sleep(DELAY).await;
        source.respond(Response::Valid(SIX_HOURS));
        let error = cache.credentials().now_or_never().unwrap().unwrap_err();
        assert!(causes::describe(&error).contains("no role"), "{error:?}");
        sleep(DELAY * 2).await;
        assert_eq!(key(&cache), "KEY2");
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
