//! The thread that writes the audit log. It takes the lines of all cores in batches, and marks where lines are missing.
//!
//! An output that blocks or fails costs lines, and never a request.

use std::io::{self, Write};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam::channel::{Receiver, bounded};
use jiff::Timestamp;
use kontiki_host::clock;
use kontiki_host::permission;
use kontiki_runtime::io::background::spawn_background;
use kontiki_serve::observe::audit::{AuditEntry, AuditLog};

use super::file::LogFile;
use crate::config::{LogOutput, LogSettings};

/// Size above which a batch is written.
const BATCH_BYTES: usize = 64 << 10;
/// Time in which lines gather. Without it, each line would cost its core a system call to wake the thread.
const GATHER_TIME: Duration = Duration::from_millis(10);
/// Time after which the mark of a gap is written again, if no line has come.
const RETRY_TIME: Duration = Duration::from_secs(1);
/// Time for which a stopping member waits for the last lines.
const STOP_TIME_MAX: Duration = Duration::from_secs(10);
/// Permissions of a new file. Its keys are not for all users of the machine.
const FILE_MODE: u32 = 0o600;

/// Reason why the audit log does not start.
#[derive(Debug, thiserror::Error)]
pub enum AuditError {
    #[error(
        "--audit-log: cannot open {path}: {source}. Name a writable file in an existing directory"
    )]
    Open { path: String, source: io::Error },
    #[error("--audit-log: cannot start a thread: {0}")]
    Thread(io::Error),
}

/// Handle of the thread. Dropping it writes the queued lines.
pub(crate) struct AuditThread {
    pub(crate) log: Arc<AuditLog>,
    thread: JoinHandle<()>,
    /// Closes when the thread ends. A join would have no time limit.
    stopped: Receiver<()>,
}

impl AuditThread {
    /// Starts the thread, if the settings name an audit log.
    pub(crate) fn start(settings: &LogSettings) -> Result<Option<AuditThread>, AuditError> {
        let output: Box<dyn Write + Send> = match &settings.audit {
            None => return Ok(None),
            Some(LogOutput::Stdout) => Box::new(io::stdout()),
            Some(LogOutput::Stderr) => Box::new(io::stderr()),
            Some(LogOutput::File(path)) => {
                let file = LogFile::open(FILE_MODE, path, settings.rotation);
                Box::new(file.map_err(|source| AuditError::Open {
                    path: path.display().to_string(),
                    source: permission::explain(path, source),
                })?)
            }
        };
        let (log, entries) = AuditLog::new(settings.audits_reads);
        let (log, (stop, stopped)) = (Arc::new(log), bounded(0));
        let own = Arc::clone(&log);
        let write = move || {
            Writer::new(output).run(&own, &entries);
            drop(stop);
        };
        let thread = spawn_background("audit", write).map_err(AuditError::Thread)?;
        Ok(Some(AuditThread {
            log,
            thread,
            stopped,
        }))
    }
}

impl Drop for AuditThread {
    fn drop(&mut self) {
        self.log.push(AuditEntry::Stop);
        self.thread.thread().unpark();
        let waited = self.stopped.recv_timeout(STOP_TIME_MAX);
        if waited.is_err_and(|error| error.is_timeout()) {
            tracing::warn!("the output of --audit-log blocks; its last lines are lost");
        }
    }
}

struct Writer {
    output: Box<dyn Write + Send>,
    batch: Vec<u8>,
    /// Lines in the batch, and dropped lines that its marks report.
    batch_lines: u64,
    batch_dropped: u64,
    /// Dropped lines that have no mark yet.
    unmarked: u64,
    is_failing: bool,
    /// Second of the last line, and its text.
    second: (u64, String),
}

impl Writer {
    fn new(output: Box<dyn Write + Send>) -> Writer {
        Writer {
            output,
            batch: Vec::new(),
            batch_lines: 0,
            batch_dropped: 0,
            unmarked: 0,
            is_failing: false,
            second: (u64::MAX, String::new()),
        }
    }

    fn run(mut self, log: &AuditLog, entries: &Receiver<AuditEntry>) {
        let mut is_stopping = false;
        // Lines of the batch. They count as queued until it is written, so that a shutdown waits for them.
        let mut lines = Vec::new();
        while !is_stopping {
            let first = match self.unmarked {
                0 => entries.recv().ok(),
                _ => entries.recv_timeout(RETRY_TIME).ok(),
            };
            // A stop ends the pause early.
            std::thread::park_timeout(GATHER_TIME);
            for entry in first.into_iter().chain(entries.try_iter()) {
                match entry {
                    AuditEntry::Line(line) => {
                        self.mark_gap();
                        self.begin_line(line.time);
                        line.append_to(&mut self.batch);
                        self.batch.extend_from_slice(b"}\n");
                        self.batch_lines += 1;
                        lines.push(line);
                    }
                    AuditEntry::Gap(lines) => self.unmarked += lines,
                    AuditEntry::Stop => is_stopping = true,
                }
                if self.batch.len() >= BATCH_BYTES {
                    self.write_batch();
                    lines.drain(..).for_each(|line| log.release(&line));
                }
            }
            self.unmarked += log.take_unreported();
            self.mark_gap();
            self.write_batch();
            lines.drain(..).for_each(|line| log.release(&line));
        }
        if self.unmarked > 0 {
            tracing::warn!(lines = self.unmarked, "the audit log lacks its last lines");
        }
    }

    fn mark_gap(&mut self) {
        let lines = std::mem::take(&mut self.unmarked);
        if lines > 0 {
            self.begin_line(clock::wall());
            let rest = format!(",\"kind\":\"dropped\",\"lines\":{lines}}}\n");
            self.batch.extend_from_slice(rest.as_bytes());
            self.batch_dropped += lines;
        }
    }

    fn begin_line(&mut self, time: Duration) {
        if self.second.0 != time.as_secs() {
            let second = Timestamp::from_second(time.as_secs().cast_signed()).unwrap_or_default();
            self.second = (time.as_secs(), second.strftime("%FT%T").to_string());
        }
        let (second, micros) = (&self.second.1, time.subsec_micros());
        write!(self.batch, "{{\"ts\":\"{second}.{micros:06}Z\"").expect("a vector takes all bytes");
    }

    fn write_batch(&mut self) {
        if self.batch.is_empty() {
            return;
        }
        let written = self.output.write_all(&self.batch);
        let written = written.and_then(|()| self.output.flush());
        match &written {
            Ok(()) if self.is_failing => tracing::info!("the audit log is writable again"),
            Ok(()) => {}
            Err(error) => {
                if !self.is_failing {
                    tracing::error!(
                        %error,
                        "cannot write the audit log; requests continue without their lines. Check its directory, and the free space of its disk"
                    );
                }
                AuditLog::count_dropped(self.batch_lines);
                self.unmarked += self.batch_lines + self.batch_dropped;
            }
        }
        self.is_failing = written.is_err();
        self.batch.clear();
        (self.batch_lines, self.batch_dropped) = (0, 0);
    }
}
