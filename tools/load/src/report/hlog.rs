//! Series of a run as an HdrHistogram interval log, for other HdrHistogram tools.
//!
//! Each line is one second of one operation, tagged with the name of the operation. Values are nanoseconds; the maximum
//! in the line is in milliseconds, as those tools expect. Seconds count from the start of the measured part, which is
//! in the header.

use std::io;
use std::time::Duration;

use hdrhistogram::serialization::V2DeflateSerializer;
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};

use crate::result::RunResult;

/// Nanoseconds in the unit of the maximum.
const NS_PER_MS: f64 = 1e6;

pub fn log(run: &RunResult) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    let mut serializer = V2DeflateSerializer::new();
    let measured = run.measured_from();
    let about = format!(
        "[Logged with kontiki-load {}: {}; values in nanoseconds, maxima in milliseconds]",
        run.generator_version, run.label
    );
    // Line ends would end a comment.
    let printable = |text: &str| text.replace(char::is_control, " ");
    let mut builder = IntervalLogWriterBuilder::new();
    builder
        // The Java tools recognise the format by this line.
        .add_comment("[Histogram log format version 1.3]")
        .add_comment(&printable(&about))
        .with_start_time(measured)
        .with_base_time(measured)
        .with_max_value_divisor(NS_PER_MS);
    if let Some(reason) = &run.partial {
        builder.add_comment(&printable(&format!("[Partial result: {reason}]")));
    }
    let mut writer = builder.begin_log_with(&mut text, &mut serializer)?;
    writer.write_comment(
        "\"StartTimestamp\",\"Interval_Length\",\"Interval_Max\",\"Interval_Compressed_Histogram\"",
    )?;
    // Readers need ascending times, so the lines of all operations are merged.
    let mut lines = Vec::new();
    for done in &run.operations {
        lines.extend(done.series.iter().map(|interval| (&done.name, interval)));
    }
    lines.sort_by_key(|(_, interval)| interval.second);
    for (name, interval) in lines {
        // Commas and blanks end a tag.
        let name = name.replace(|c: char| c == ',' || c == ' ' || c.is_control(), "-");
        let latency = interval.latency.unpack();
        writer
            .write_histogram(
                latency.histogram(),
                Duration::from_secs(u64::from(interval.second)),
                interval.length,
                Tag::new(&name),
            )
            .map_err(|error| io::Error::other(format!("{error:?}")))?;
    }
    Ok(text)
}
