//! Writes the log to standard error. A reload may change its filter.

mod queue;

use std::io::{self, Write};

use clap::ValueEnum;
use tracing::{Level, Metadata};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::format::DefaultFields;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, fmt, reload};
use vipd_config::{LogFilterError, log_filter};

pub use self::queue::LogQueue;

#[derive(Clone, Copy, ValueEnum)]
pub enum LogFormat {
    Text,
    Json,
}

/// Default directives that quieten noisy dependencies. openraft logs every message at INFO, and warns repeatedly while
/// a member is down. To see those lines, add `openraft` to the log filter. The filter is appended to these defaults, so
/// it takes precedence.
const QUIETER: &str = "openraft=error,sled=warn";

const USUAL: &str = "info";

const ENV: &str = "VIPD_LOG";

/// A handle for changing the active log filter. The filter comes from `VIPD_LOG` if that is set, otherwise from
/// `log.filter`, and defaults to `info`.
pub struct LogFilterHandle(Box<dyn Fn(EnvFilter) -> Result<(), reload::Error> + Send + Sync>);

impl LogFilterHandle {
    /// Changes the log filter. Does nothing if `VIPD_LOG` is set.
    pub fn set(&self, configured: Option<&str>) -> anyhow::Result<()> {
        if environment()?.is_some() {
            return Ok(());
        }
        Ok((self.0)(wanted(configured)?)?)
    }
}

/// The filter in `VIPD_LOG`. `None` if it is blank.
fn environment() -> Result<Option<String>, LogFilterError> {
    std::env::var(ENV).map_or(Ok(None), |text| log_filter(&text))
}

fn wanted(configured: Option<&str>) -> Result<EnvFilter, LogFilterError> {
    let text = environment()?;
    let text = text.as_deref().or(configured).unwrap_or(USUAL);
    Ok(EnvFilter::builder().parse(format!("{QUIETER},{text}"))?)
}

/// Returns false for the AWS SDK's TRACE events, which must never be logged, regardless of the filter. At that level
/// the SDK logs its IMDS requests and responses. They contain a token that would let any reader of the log obtain the
/// role's credentials.
fn tells_no_secret(of: &Metadata<'_>) -> bool {
    *of.level() < Level::TRACE || !of.target().starts_with("aws_")
}

/// A writer that escapes line breaks, so that each log event stays on one line even if it includes external text.
struct SingleLineWriter<W>(W);

impl<W: Write> Write for SingleLineWriter<W> {
    /// Relies on `tracing_subscriber::fmt` passing a whole event in each call, including the trailing newline.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let line = text.trim_suffix('\n').replace('\n', r"\n").replace('\r', r"\r");
        self.0.write_all((line + "\n").as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Returns a layer that writes each event as a single line. `to` creates the writer.
fn lines<S, W: Write>(
    to: impl Fn() -> W + 'static,
) -> fmt::Layer<S, DefaultFields, fmt::format::Format, impl Fn() -> SingleLineWriter<W>>
where
    S: tracing::Subscriber + for<'a> LookupSpan<'a>,
{
    fmt::layer().with_writer(move || SingleLineWriter(to()))
}

/// Starts the thread that writes to standard error.
pub fn stderr_queue() -> io::Result<LogQueue> {
    LogQueue::start(io::stderr(), |dropped| {
        tracing::warn!(
            "the log works again; {dropped} lines were dropped because standard error did not take them"
        );
    })
}

/// Initializes logging for this process.
pub fn start(
    queue: LogQueue,
    format: LogFormat,
    configured: Option<&str>,
) -> Result<LogFilterHandle, LogFilterError> {
    use io::IsTerminal as _;
    let (filter, handle) = reload::Layer::new(wanted(configured)?);
    let to = tracing_subscriber::registry().with(filter).with(filter_fn(tells_no_secret));
    let line = lines(move || queue.clone());
    match format {
        LogFormat::Text => {
            let plain = !io::stderr().is_terminal() || std::env::var_os("NO_COLOR").is_some();
            to.with(line.with_ansi(!plain).with_target(false)).init();
        }
        LogFormat::Json => to.with(line.json()).init(),
    }
    Ok(LogFilterHandle(Box::new(move |filter| handle.reload(filter))))
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    #[derive(Clone, Default)]
    struct Sink(Arc<Mutex<Vec<u8>>>);

    impl Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn fault_65_an_event_is_always_one_line() {
        let sink = Sink::default();
        let to = sink.clone();
        let plain = lines(move || to.clone()).with_ansi(false).without_time();
        tracing::subscriber::with_default(tracing_subscriber::registry().with(plain), || {
            tracing::warn!(by = %"az-b\r\nERROR forged", "this member cannot join yet: no\n INFO this member owns the VIP");
            tracing::warn!("the next one");
        });
        let said = String::from_utf8(sink.0.lock().unwrap().clone()).unwrap();
        let told: Vec<&str> = said.split(['\n', '\r']).collect();
        assert_eq!(told.len(), 3, "{said}");
        assert!(told[0].ends_with(r"no\n INFO this member owns the VIP by=az-b\r\nERROR forged"), "{said}");
        assert!(told[1].ends_with("the next one") && told[2].is_empty(), "{said}");
    }
}
