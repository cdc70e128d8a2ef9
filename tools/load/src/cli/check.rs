//! `kontiki-load check`.

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::flags::Failure;
use crate::history::{Checker, Close, RecordReader, Report};
use crate::output::print;

/// Command line of `kontiki-load check`.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Arguments {
    /// Records of one run, checked together. One of them must contain the initial state.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Prints every entry, in the order of the files, instead of checking them.
    #[arg(long)]
    print: bool,
}

/// Judges the records. A violation means exit code 1, and so does a history that is incomplete or empty.
pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let (mut checker, mut incomplete) = (Checker::new(), None);
    for path in &arguments.files {
        let close = read(path, &mut checker, arguments.print)
            .map_err(|failure| format!("{}: {failure}", path.display()))?;
        if close == Close::Open {
            incomplete = Some(path);
        }
    }
    let mut code = ExitCode::SUCCESS;
    if !arguments.print {
        let report = checker.check()?;
        print(&summary(&report))?;
        if !report.is_clean() {
            code = ExitCode::FAILURE;
        } else if report.operations == 0 && incomplete.is_none() {
            return Err(
                "the records have no operation to check; record a load with --record".into(),
            );
        }
    }
    incomplete.map_or(Ok(code), |path| {
        Err(format!(
            "{} is truncated, or its writer was killed, so lost writes cannot be found; copy or record it again",
            path.display()
        )
        .into())
    })
}

fn read(path: &Path, checker: &mut Checker, shown: bool) -> Result<Close, Failure> {
    let mut record = RecordReader::new(BufReader::new(File::open(path)?))?;
    if !shown {
        return Ok(record.give_to(checker)?);
    }
    while let Some(entry) = record.read()? {
        print(&format!("{entry:?}\n"))?;
    }
    Ok(record.close().unwrap_or(Close::Open))
}

/// Formats the violations and counts of a judged history.
fn summary(report: &Report) -> String {
    let mut lines: Vec<String> = report.violations.iter().map(ToString::to_string).collect();
    let shown = report.violations.len() as u64;
    if report.violation_count > shown {
        lines.push(format!("... and {} more", report.violation_count - shown));
    }
    let unknown = format!(
        "{}, {} of them found in the history",
        report.unknown_writes, report.unknown_settled
    );
    let counts = [
        ("operations", report.operations.to_string()),
        ("acknowledged writes", report.writes.to_string()),
        ("unanswered writes", unknown),
        ("watch notices", report.watch_notices.to_string()),
        ("watch events judged", report.watch_events.to_string()),
        ("newest revision", report.revision.to_string()),
        (
            "unsettled revisions",
            report.revisions_unsettled.to_string(),
        ),
        ("not judged", report.unjudged.to_string()),
        ("violations", report.violation_count.to_string()),
    ];
    lines.extend(counts.map(|(name, count)| format!("{name:<21}{count}")));
    lines.push(String::new());
    lines.join("\n")
}
