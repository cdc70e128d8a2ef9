//! Log lines as etcd writes them: one JSON object with level, ts, caller and msg, or columns for people.
//!
//! Owns the process-wide subscriber and the thread that writes lines. Cores format their lines and put them into a
//! bounded queue. When it is full, lines are dropped and counted, and no core waits. Must not be used for every request,
//! because formatting allocates.

pub(crate) mod audit;
mod file;
mod rotation;

use std::fmt::{self, Write as _};
use std::io::{self, IsTerminal as _, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kontiki_runtime::io::fatal::FATAL_TARGET;
use signal_hook::consts::{SIGHUP, SIGUSR1, SIGUSR2};
use signal_hook::iterator::Signals;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::registry::LookupSpan;

use crate::config::{LogFormat, LogLevel, LogOutput, LogSettings, Notice};
use file::LogFile;

/// Longest wait for the queued lines at an exit.
const FINISH_TIME_MAX: Duration = Duration::from_millis(1_500);
/// Permissions of a new file, before the umask.
const FILE_MODE: u32 = 0o666;
/// Log lines that wait for the thread that writes them; further ones are dropped and counted.
const LOG_LINES_QUEUED_MAX: usize = 8_192;
/// Bytes of one value in a log line; what is longer is cut. A line has at most 32 values.
const LOG_VALUE_BYTES_MAX: usize = 4 * 1_024;

/// Set between SIGUSR1 and SIGUSR2.
static IS_DEBUG: AtomicBool = AtomicBool::new(false);

/// Reason why logging does not start.
#[derive(Debug, thiserror::Error)]
pub enum LoggingError {
    /// A file of `--log-outputs` cannot be opened.
    #[error("--log-outputs: cannot open {path}: {source}")]
    Open {
        /// The file.
        path: String,
        /// The system's error.
        source: io::Error,
    },
    /// The kernel refuses the handlers or their thread.
    #[error("cannot install the handlers of SIGHUP, SIGUSR1 and SIGUSR2: {0}")]
    Signals(io::Error),
    /// The process has a subscriber already.
    #[error("logging was started twice")]
    Twice,
}

/// Handle of the writing thread. Dropping it writes the queued lines.
#[must_use = "dropping it ends the writing of log lines"]
pub struct Logging {
    thread: Arc<WritingThread>,
    lost: ErrorCounter,
}

impl Logging {
    /// Returns the number of lines that were dropped because the queue was full.
    #[must_use]
    pub fn lost_lines(&self) -> usize {
        self.lost.dropped_lines()
    }
}

impl Drop for Logging {
    fn drop(&mut self) {
        let lost = self.lost_lines();
        // Lines after a fatal one are dropped on purpose.
        if self.thread.finish() && lost > 0 {
            // Directly, because the queue was full. A failure cannot be reported anywhere.
            let _ = writeln!(
                io::stderr(),
                "kontiki: {lost} log lines were dropped, the outputs were too slow"
            );
        }
    }
}

struct WritingThread(Mutex<Option<WorkerGuard>>);

impl WritingThread {
    /// Ends the thread after the queued lines, and waits for that a limited time. The lock makes a second caller wait too.
    /// Returns whether the thread was running.
    fn finish(&self) -> bool {
        let end = |mut thread: MutexGuard<'_, Option<_>>| thread.take().map(drop_in_time).is_some();
        self.0.lock().is_ok_and(end)
    }
}

/// Drops the guard on another thread. With a full queue it prints to standard output, which may block for ever.
fn drop_in_time(guard: WorkerGuard) {
    let (sender, dropped) = std::sync::mpsc::sync_channel::<()>(0);
    // If the thread cannot start, both are dropped here.
    let _thread = std::thread::Builder::new().spawn(move || drop((guard, sender)));
    let _ended = dropped.recv_timeout(FINISH_TIME_MAX);
}

/// Starts logging for the whole process.
pub fn start(settings: &LogSettings) -> Result<Logging, LoggingError> {
    let (layer, logging) = layer(settings, Outputs::open(settings)?);
    let subscriber = tracing_subscriber::registry().with(layer);
    tracing::subscriber::set_global_default(subscriber).map_err(|_| LoggingError::Twice)?;
    follow_signals(settings).map_err(LoggingError::Signals)?;
    Ok(logging)
}

/// Lets SIGUSR1 switch to the level debug, and SIGUSR2 back to `--log-level`. SIGHUP reopens the files.
fn follow_signals(settings: &LogSettings) -> io::Result<()> {
    let mut outputs = settings.outputs.iter().chain(&settings.audit);
    let has_file = outputs.any(|output| matches!(output, LogOutput::File(_)));
    // A member that logs only to its terminal exits when that is closed.
    let hangup = (has_file || !io::stderr().is_terminal()).then_some(SIGHUP);
    let mut signals = Signals::new([SIGUSR1, SIGUSR2].into_iter().chain(hangup))?;
    let follow = move || {
        for signal in signals.forever() {
            if signal == SIGHUP {
                LogFile::reopen_all();
                tracing::info!("reopened the log files after SIGHUP");
                continue;
            }
            let is_debug = signal == SIGUSR1;
            IS_DEBUG.store(is_debug, Ordering::Relaxed);
            tracing::callsite::rebuild_interest_cache();
            tracing::info!(is_debug, "log level changed");
        }
    };
    std::thread::Builder::new()
        .name("log-level".into())
        .spawn(follow)
        .map(drop)
}

/// Logs the remarks of the configuration.
pub fn log_notices(notices: &[Notice]) {
    for notice in notices {
        // The name of this field is [`JSON_FIELDS`].
        let json_fields = JsonFields(&notice.fields);
        match notice.level {
            LogLevel::Debug => tracing::debug!(%json_fields, "{}", notice.message),
            LogLevel::Info => tracing::info!(%json_fields, "{}", notice.message),
            LogLevel::Warn => tracing::warn!(%json_fields, "{}", notice.message),
            LogLevel::Error => tracing::error!(%json_fields, "{}", notice.message),
        }
    }
}

/// Field that holds others as the inside of a JSON object, because `tracing` needs names at compile time.
const JSON_FIELDS: &str = "json_fields";

/// Formats names and values as the inside of a JSON object.
struct JsonFields<'a>(&'a [(&'static str, String)]);

impl fmt::Display for JsonFields<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, (name, value)) in self.0.iter().enumerate() {
            let comma = if position == 0 { "" } else { "," };
            let mut text = Cut::default();
            // An error means that the value was cut.
            let _ = text.write_str(value);
            write!(f, "{comma}\"{name}\":{}", quoted(&text.0))?;
        }
        Ok(())
    }
}

fn layer(settings: &LogSettings, outputs: impl Write + Send + 'static) -> (LineLayer, Logging) {
    let (writer, thread) = NonBlockingBuilder::default()
        .buffered_lines_limit(LOG_LINES_QUEUED_MAX)
        .lossy(true)
        .thread_name("log")
        .finish(outputs);
    let thread = Arc::new(WritingThread(Mutex::new(Some(thread))));
    let lost = writer.error_counter();
    let level = match settings.level {
        LogLevel::Debug => Level::DEBUG,
        LogLevel::Info => Level::INFO,
        LogLevel::Warn => Level::WARN,
        LogLevel::Error => Level::ERROR,
    };
    (
        LineLayer {
            level,
            format: settings.format,
            writer,
            thread: Arc::clone(&thread),
        },
        Logging { thread, lost },
    )
}

/// Outputs of the writing thread. Each gets every line.
struct Outputs(Vec<Box<dyn Write + Send>>);

impl Outputs {
    fn open(settings: &LogSettings) -> Result<Outputs, LoggingError> {
        let open = |output: &LogOutput| -> Result<Box<dyn Write + Send>, LoggingError> {
            Ok(match output {
                LogOutput::Stderr => Box::new(io::stderr()),
                LogOutput::Stdout => Box::new(io::stdout()),
                LogOutput::File(path) => {
                    let failed = |source| LoggingError::Open {
                        path: path.display().to_string(),
                        source,
                    };
                    Box::new(LogFile::open(FILE_MODE, path, settings.rotation).map_err(failed)?)
                }
            })
        };
        settings
            .outputs
            .iter()
            .map(open)
            .collect::<Result<_, _>>()
            .map(Outputs)
    }
}

impl Write for Outputs {
    /// Writes the whole line to every output, even if one fails.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut result = Ok(line.len());
        for output in &mut self.0 {
            if let Err(error) = output.write_all(line) {
                result = Err(error);
            }
        }
        result
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.iter_mut().try_for_each(Write::flush)
    }
}

/// Turns events into lines.
struct LineLayer {
    level: Level,
    format: LogFormat,
    writer: NonBlocking,
    thread: Arc<WritingThread>,
}

impl LineLayer {
    fn level(&self) -> Level {
        if IS_DEBUG.load(Ordering::Relaxed) {
            Level::DEBUG
        } else {
            self.level
        }
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for LineLayer {
    /// Drops lines of libraries below a warning, because they describe every HTTP/2 frame.
    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        let ours = metadata.target().starts_with("kontiki");
        *metadata.level() <= self.level() && (ours || *metadata.level() <= Level::WARN)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::from_level(self.level()))
    }

    /// Keeps the fields of a span, such as the number of a shard, for the lines inside it.
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut values = Values::default();
        attributes.record(&mut values);
        if let Some(span) = context.span(id) {
            span.extensions_mut().replace(values);
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let values = context
            .event_span(event)
            .and_then(|span| span.extensions().get::<Values>().cloned());
        let line = line(
            event,
            values.unwrap_or_default(),
            self.format,
            jiff::Timestamp::now(),
        );
        // Never fails; a full queue counts the line as lost.
        let _ = self.writer.clone().write_all(line.as_bytes());
        if event.metadata().target() == FATAL_TARGET {
            // The process may exit without running destructors.
            self.thread.finish();
        }
    }
}

/// Formats `event` as a line with its end.
fn line(event: &Event<'_>, mut values: Values, format: LogFormat, now: jiff::Timestamp) -> String {
    let metadata = event.metadata();
    let level = match *metadata.level() {
        Level::TRACE | Level::DEBUG => "debug",
        Level::INFO => "info",
        Level::WARN => "warn",
        Level::ERROR if metadata.target() == FATAL_TARGET => "fatal",
        Level::ERROR => "error",
    };
    let time = now.strftime("%Y-%m-%dT%H:%M:%S%.6fZ");
    let caller = Caller(metadata);
    event.record(&mut values);
    let Values { message, fields } = values;
    match format {
        LogFormat::Json => {
            let message = quoted(&message);
            let comma = if fields.is_empty() { "" } else { "," };
            format!(
                "{{\"level\":\"{level}\",\"ts\":\"{time}\",\"caller\":\"{caller}\",\"msg\":{message}{comma}{fields}}}\n"
            )
        }
        LogFormat::Console => {
            let one_line = message.replace(['\n', '\r'], " ");
            let fields = if fields.is_empty() {
                fields
            } else {
                format!("\t{{{fields}}}")
            };
            format!("{time}\t{level}\t{caller}\t{one_line}{fields}\n")
        }
    }
}

/// Source of an event, as `dir/file.rs:line`.
struct Caller<'a>(&'a Metadata<'static>);

impl fmt::Display for Caller<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = self.0.file().unwrap_or("unknown");
        let start = file
            .rmatch_indices('/')
            .nth(1)
            .map_or(0, |(slash, _)| slash + 1);
        write!(f, "{}:{}", &file[start..], self.0.line().unwrap_or(0))
    }
}

/// Values of an event.
#[derive(Clone, Default)]
struct Values {
    /// Value of `message`.
    message: String,
    /// All other values, as the inside of a JSON object.
    fields: String,
}

impl Values {
    fn add(&mut self, field: &Field, json: impl fmt::Display) {
        let comma = if self.fields.is_empty() { "" } else { "," };
        // A second key of the same name would make the object ambiguous.
        let suffix = if matches!(field.name(), "level" | "ts" | "caller" | "msg") {
            "_"
        } else {
            ""
        };
        let _ = write!(self.fields, "{comma}\"{}{suffix}\":{json}", field.name());
    }
}

impl Visit for Values {
    fn record_f64(&mut self, field: &Field, value: f64) {
        if value.is_finite() {
            self.add(field, value)
        } else {
            self.add(field, quoted(&value.to_string()))
        }
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == JSON_FIELDS {
            let comma = if self.fields.is_empty() { "" } else { "," };
            let _ = write!(self.fields, "{comma}{value:?}");
            return;
        }
        let mut text = Cut::default();
        // An error means that the value was cut.
        let _ = write!(text, "{value:?}");
        if field.name() == "message" {
            self.message = text.0
        } else {
            self.add(field, quoted(&text.0))
        }
    }
}

/// Text of at most [`LOG_VALUE_BYTES_MAX`]. Writing more is an error.
#[derive(Default)]
struct Cut(String);

impl fmt::Write for Cut {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let room = LOG_VALUE_BYTES_MAX - self.0.len();
        if text.len() <= room {
            self.0.push_str(text);
            return Ok(());
        }
        self.0.push_str(&text[..text.floor_char_boundary(room)]);
        Err(fmt::Error)
    }
}

/// Returns `text` as a JSON string.
fn quoted(text: &str) -> String {
    serde_json::to_string(text).expect("every string has a JSON form")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Output in memory.
    #[derive(Clone, Default)]
    struct Shared(Arc<Mutex<Vec<u8>>>);

    impl Write for Shared {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0
                .lock()
                .expect("no test panics while it writes")
                .write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Returns the lines that `log` writes.
    fn lines(level: LogLevel, format: LogFormat, log: impl FnOnce()) -> Vec<String> {
        let output = Shared::default();
        let settings = LogSettings {
            level,
            format,
            outputs: vec![LogOutput::Stderr],
            rotation: None,
            audit: None,
            audits_reads: false,
        };
        let (layer, logging) = layer(&settings, output.clone());
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), log);
        drop(logging);
        let bytes = output
            .0
            .lock()
            .expect("no test panics while it writes")
            .clone();
        String::from_utf8(bytes)
            .expect("lines are text")
            .lines()
            .map(ToOwned::to_owned)
            .collect()
    }

    /// Goal: a line has etcd's keys first, a parsable time, the place, and typed fields.
    #[test]
    fn json_lines() {
        let lines = lines(LogLevel::Info, LogFormat::Json, || {
            tracing::info!(
                count = 3,
                ready = true,
                path = "a\"b\nc",
                level = "x",
                "ready to serve client requests"
            );
        });
        let [line] = lines.as_slice() else {
            panic!("{lines:?}")
        };
        let value: serde_json::Value = serde_json::from_str(line).expect(line);
        assert!(
            line.starts_with("{\"level\":\"info\",\"ts\":\"20"),
            "{line}"
        );
        assert_eq!(value["msg"], "ready to serve client requests");
        assert_eq!(
            (&value["count"], &value["ready"]),
            (&3.into(), &true.into())
        );
        assert_eq!(
            (&value["path"], &value["level_"]),
            (&"a\"b\nc".into(), &"x".into())
        );
        let caller = value["caller"].as_str().expect("a text");
        assert!(caller.starts_with("node/logging.rs:"), "{caller}");
        let time = value["ts"].as_str().expect("a text");
        assert_eq!(time.len(), "2026-01-02T03:04:05.678901Z".len(), "{time}");
        assert!(time.parse::<jiff::Timestamp>().is_ok(), "{time}");
    }

    /// Goal: less severe lines are dropped, and libraries only warn.
    #[test]
    fn levels() {
        let log = || {
            tracing::debug!("one");
            tracing::info!("two");
            tracing::error!("three");
            tracing::info!(target: "h2::codec", "four");
            tracing::warn!(target: "h2::codec", "five");
        };
        assert_eq!(lines(LogLevel::Debug, LogFormat::Json, log).len(), 4);
        assert_eq!(lines(LogLevel::Info, LogFormat::Json, log).len(), 3);
        assert_eq!(lines(LogLevel::Error, LogFormat::Json, log).len(), 1);
    }

    /// Goal: columns for people, one line per event whatever the message holds.
    #[test]
    fn console_lines() {
        let lines = lines(LogLevel::Info, LogFormat::Console, || {
            tracing::warn!(a = 1, "x\ny")
        });
        let [line] = lines.as_slice() else {
            panic!("{lines:?}")
        };
        let columns: Vec<&str> = line.split('\t').collect();
        assert_eq!(
            (columns[1], columns[3], columns[4]),
            ("warn", "x y", "{\"a\":1}")
        );
    }

    /// Goal: a huge value costs a bounded line, cut between characters.
    #[test]
    fn long_values_are_cut() {
        let long = "ä".repeat(LOG_VALUE_BYTES_MAX);
        let lines = lines(
            LogLevel::Info,
            LogFormat::Json,
            || tracing::info!(long = ?long, "m"),
        );
        assert!(
            lines[0].len() < LOG_VALUE_BYTES_MAX + 200,
            "{}",
            lines[0].len()
        );
        assert!(serde_json::from_str::<serde_json::Value>(&lines[0]).is_ok());
    }

    /// Goal: the fields of a notice were one text, where etcd has a key for each.
    #[test]
    fn notices_have_a_key_for_each_field() {
        let long = "x".repeat(LOG_VALUE_BYTES_MAX + 1);
        let fields = vec![
            ("environment-variable", "ETCD_\"A".to_owned()),
            ("reason", long),
        ];
        let notice = Notice {
            level: LogLevel::Warn,
            message: "no effect",
            fields,
        };
        let lines = lines(LogLevel::Info, LogFormat::Json, || log_notices(&[notice]));
        let value: serde_json::Value = serde_json::from_str(&lines[0]).expect(&lines[0]);
        assert_eq!(value["environment-variable"], "ETCD_\"A");
        let reason = value["reason"].as_str().expect("a text");
        assert_eq!(reason.len(), LOG_VALUE_BYTES_MAX);
    }
}
