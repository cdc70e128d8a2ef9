//! Destinations of results: the summary on stdout, and the files.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::experiment::{Found, Outcome};
use crate::flags::Failure;
use crate::output::{note, write_to};
use crate::report::{Report, csv, hlog, pairs, runs};
use crate::result::{ResultFile, RunResult, write_whole};

/// Files of any result in the directory of `--out`.
const OUT_FILES: [&str; 5] = [
    "summary.txt",
    "report.html",
    "raw.csv",
    "result.json",
    "raw.json",
];

/// Flags for the files of every result.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Results")]
pub(super) struct Outputs {
    /// Prints the whole report, as in summary.txt, instead of one screen.
    #[arg(long)]
    verbose: bool,
    /// Writes summary.txt, report.html, raw.csv and result.json into this directory. The JSON of failover and
    /// slow-follower is raw.json. Earlier results move into its subdirectory earlier-1, earlier-2, ...
    #[arg(long, value_name = "DIRECTORY")]
    pub(super) out: Option<PathBuf>,
    /// Writes the result as JSON, for `kontiki-load report`.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Writes one self-contained HTML page.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Writes one CSV row for each operation of each run, or for each trial, election or phase.
    #[arg(long, value_name = "FILE")]
    csv: Option<PathBuf>,
}

/// Flags for the files of runs, which have time series.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct RunOutputs {
    #[command(flatten)]
    pub(super) files: Outputs,
    /// Writes one CSV row for each second of each operation.
    #[arg(long, value_name = "FILE")]
    pub(super) csv_intervals: Option<PathBuf>,
    /// Writes an HdrHistogram interval log. Further runs get -2, -3, ... in the name.
    #[arg(long, value_name = "FILE")]
    pub(super) hlog: Option<PathBuf>,
}

/// Content of a file, made only if it is written.
type Content<'a> = &'a dyn Fn() -> String;

impl Outputs {
    /// Checks before a run that its files can be written.
    pub(super) fn prepare(&self) -> Result<(), Failure> {
        self.make_directory()?;
        let summary = self.out.as_ref().map(|out| out.join("summary.txt"));
        check_writable(&[&summary, &self.json, &self.html, &self.csv])
    }

    /// Writes the files into `directory`, unless a flag names any.
    pub(super) fn keep_in(&mut self, directory: &str) {
        if self.json.is_none() && self.html.is_none() && self.csv.is_none() {
            self.out.get_or_insert(directory.into());
        }
    }

    /// Creates the directory of `--out`.
    fn make_directory(&self) -> Result<(), Failure> {
        let Some(directory) = &self.out else {
            return Ok(());
        };
        let made = std::fs::create_dir_all(directory);
        made.map_err(|error| format!("{}: {error}", directory.display()).into())
    }

    /// Moves the earlier results of `--out`, and the `further` files, into a new subdirectory.
    pub(super) fn set_aside(&self, further: &[String]) -> Result<(), Failure> {
        let Some(out) = &self.out else {
            return Ok(());
        };
        let names = OUT_FILES
            .into_iter()
            .chain(further.iter().map(String::as_str));
        let earlier = Vec::from_iter(names.filter(|name| out.join(name).is_file()));
        if earlier.is_empty() {
            return Ok(());
        }
        let mut places = (1_u64..).map(|number| out.join(format!("earlier-{number}")));
        let aside = places
            .find(|place| !place.exists())
            .expect("the numbers do not end");
        let rename = |name| std::fs::rename(out.join(name), aside.join(name));
        let moved =
            std::fs::create_dir(&aside).and_then(|()| earlier.into_iter().try_for_each(rename));
        let aside = aside.display();
        moved.map_err(|error| {
            format!("cannot move the earlier results to {aside}: {error}; use another --out")
        })?;
        note(format_args!("Moved the earlier results to {aside}"));
        Ok(())
    }

    /// Returns the outputs for a failed experiment. If no file keeps its violations, all of them are printed.
    pub(super) fn after_failure(&self) -> Outputs {
        let is_kept = self.out.is_some() || self.json.is_some() || self.html.is_some();
        Outputs {
            verbose: self.verbose || !is_kept,
            ..self.clone()
        }
    }

    /// Prints the report of an experiment, and writes the requested files.
    pub(super) fn deliver<F: Found>(&self, outcome: &Outcome<F>) -> Result<(), Failure> {
        let json = || serde_json::to_string_pretty(outcome).expect("maps have text keys only");
        let printed = self.write(
            io::stdout(),
            &outcome.report(),
            (F::JSON_FILE, &json),
            &|| outcome.found.csv(),
        )?;
        Ok(printed?)
    }

    /// Prints a report, and writes the files even if that fails. The inner result is that of the printing.
    fn write(
        &self,
        mut to: impl Write,
        report: &Report,
        (json_file, json): (&str, Content<'_>),
        csv: Content<'_>,
    ) -> Result<io::Result<()>, Failure> {
        let text = report.to_text();
        let printed = match self.verbose {
            true => write_to(&mut to, &text),
            false => write_to(&mut to, &report.to_summary()),
        };
        self.make_directory()?;
        self.set_aside(&[])?;
        let files: [(&Option<PathBuf>, &str, Content<'_>); 4] = [
            (&None, "summary.txt", &|| text.clone()),
            (&self.json, json_file, json),
            (&self.csv, "raw.csv", csv),
            (&self.html, "report.html", &|| report.to_html()),
        ];
        for (named, name, content) in files {
            let kept = self.out.as_ref().map(|directory| directory.join(name));
            for path in named.iter().chain(&kept) {
                write_whole(path, content().as_bytes())?;
            }
        }
        Ok(printed.and_then(|()| write_to(&mut to, &self.hint())))
    }

    /// Returns the last line of a summary, which says where the rest is.
    fn hint(&self) -> String {
        let kept = self.out.as_ref().map(|out| out.join("report.html"));
        match kept.as_ref().or(self.html.as_ref()) {
            _ if self.verbose => String::new(),
            Some(page) => format!("\nDetails and charts: {}\n", page.display()),
            None => "\nFor details use --verbose, for charts --html FILE.\n".to_owned(),
        }
    }
}

impl RunOutputs {
    /// Checks before a run that its files can be written.
    pub(super) fn prepare(&self) -> Result<(), Failure> {
        self.files.prepare()?;
        check_writable(&[&self.csv_intervals, &self.hlog])
    }

    /// Fails if an output would replace the result file `input`. If the JSON `is_rewritten` unchanged, it may do so.
    pub(super) fn protect(&self, input: &Path, is_rewritten: bool) -> Result<(), Failure> {
        let files = &self.files;
        files.make_directory()?;
        let kept = files.out.as_ref().map(|out| out.join("result.json"));
        let json = [&files.json, &kept].into_iter().filter(|_| !is_rewritten);
        let others = [&files.html, &files.csv, &self.csv_intervals, &self.hlog];
        json.chain(others)
            .flatten()
            .try_for_each(|output| check_distinct(input, output))
    }

    /// Prints the report of these runs beside the `saved` ones, and writes the files. JSON and CSV have only the new runs.
    pub(super) fn deliver(&self, runs: Vec<RunResult>, saved: &[RunResult]) -> Result<(), Failure> {
        let mut file = ResultFile::new(runs);
        file.figures = pairs::figures(&file.runs);
        let (runs, json) = (&file.runs, || file.to_json());
        let printed = self.files.write(
            io::stdout(),
            &runs::report_beside(runs, saved),
            ("result.json", &json),
            &|| csv::operations(runs),
        )?;
        if let Some(path) = &self.csv_intervals {
            write_whole(path, csv::intervals(runs).as_bytes())?;
        }
        if let Some(path) = &self.hlog {
            for (index, run) in runs.iter().enumerate() {
                write_whole(&numbered(path, index), &hlog::log(run)?)?;
            }
        }
        Ok(printed?)
    }
}

/// Fails if both paths lead to the same file.
pub(super) fn check_distinct(input: &Path, output: &Path) -> Result<(), Failure> {
    match (input.canonicalize(), output.canonicalize()) {
        (Ok(read), Ok(written)) if read == written => Err(format!(
            "the output would overwrite the saved result {}; write it to another path",
            input.display()
        )
        .into()),
        _ => Ok(()),
    }
}

fn check_writable(paths: &[&Option<PathBuf>]) -> Result<(), Failure> {
    for path in paths.iter().copied().flatten() {
        let beside = path.with_added_extension("part");
        let written = match path.is_dir() {
            true => Err(io::ErrorKind::IsADirectory.into()),
            false => std::fs::write(&beside, "").and_then(|()| std::fs::remove_file(&beside)),
        };
        written.map_err(|error| {
            format!(
                "cannot write {}: {error}; name a file in a writable directory",
                path.display()
            )
        })?;
    }
    Ok(())
}

/// Returns `a.hlog`, `a-2.hlog`, `a-3.hlog`, ...
fn numbered(path: &Path, index: usize) -> PathBuf {
    if index == 0 {
        return path.to_owned();
    }
    let mut name = path.file_stem().unwrap_or_default().to_owned();
    name.push(format!("-{}", index + 1));
    let extension = path.extension().unwrap_or_default();
    path.with_file_name(name).with_added_extension(extension)
}

#[cfg(test)]
mod tests {
    use super::*;

    // Goal: logs of several runs stand beside each other.
    #[test]
    fn numbered_names() {
        let check = |path: &str, index: usize, expected: &str| {
            assert_eq!(numbered(Path::new(path), index), Path::new(expected));
        };
        check("d/a.hlog", 0, "d/a.hlog");
        check("d/a.hlog", 1, "d/a-2.hlog");
        check("a", 9, "a-10");
    }

    // Goal: the evidence of a failure is never cut without a file that has it.
    #[test]
    fn failures_are_printed_or_kept() {
        let mut outputs = Outputs::default();
        assert!(outputs.after_failure().verbose);
        outputs.json = Some("kept.json".into());
        assert!(!outputs.after_failure().verbose);
    }

    // Goal: a directory of kept results holds what can be read back, and nothing is left half written.
    #[test]
    fn kept_results() {
        let directory = tempfile::tempdir().expect("a directory");
        let out = directory.path().join("new/one");
        let files = Outputs {
            out: Some(out.clone()),
            html: Some(directory.path().join("page.html")),
            ..Outputs::default()
        };
        let outputs = RunOutputs {
            files,
            ..RunOutputs::default()
        };
        outputs.deliver(Vec::new(), &[]).expect("written");
        let read = ResultFile::read(&out.join("result.json")).expect("read");
        assert_eq!(read, ResultFile::new(Vec::new()));
        let mut names: Vec<_> = std::fs::read_dir(&out)
            .expect("listed")
            .map(|entry| entry.expect("an entry").file_name())
            .collect();
        names.sort();
        assert_eq!(
            names,
            ["raw.csv", "report.html", "result.json", "summary.txt"]
        );
        let page = std::fs::read_to_string(directory.path().join("page.html"));
        assert!(page.expect("written").starts_with("<!DOCTYPE html>"));
    }

    // Goal: files are written even without a reader for the output. A missing reader is no failure, but an output that
    // cannot be written is.
    #[test]
    fn kept_though_not_printed() {
        let directory = tempfile::tempdir().expect("a directory");
        let json = directory.path().join("named.json");
        let deliver = |to: &mut dyn Write| {
            let outputs = Outputs {
                out: Some(directory.path().to_owned()),
                json: Some(json.clone()),
                ..Outputs::default()
            };
            let delivered = outputs
                .write(
                    to,
                    &runs::report(&[]),
                    ("raw.json", &String::new),
                    &String::new,
                )
                .expect("written");
            for path in [&json, &directory.path().join("summary.txt")] {
                std::fs::remove_file(path).expect("written");
            }
            delivered
        };
        deliver(&mut io::sink()).expect("printed");
        let (reader, mut writer) = io::pipe().expect("a pipe");
        drop(reader);
        deliver(&mut writer).expect("no failure");
        let mut full = std::fs::File::options();
        let mut full = full.write(true).open("/dev/full").expect("every Linux");
        deliver(&mut full).expect_err("no space");
    }
}
