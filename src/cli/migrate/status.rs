//! `kontiki migrate status`: the phase, the lag, and each fault that stands between the copy and a safe cut-over.

use std::time::Duration;

use kontiki_client::{Client, Retry, TICK, now};
use kontiki_etcd::api::pb::kontiki::{MigrationPhase, MigrationResponse};

use super::cut_over;
use super::history::{self, Sample};
use super::members::{self, Passage};
use super::target::Target;
use crate::changes::stream::read_header;
use crate::connect::flags::Format;
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::print_line;

/// Time in which a copy that lags must advance.
const STALL_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
struct Findings {
    /// Known only if the source has the copy's history.
    source_revision: Option<i64>,
    members: Vec<(String, Passage)>,
    faults: Vec<String>,
}

pub(super) fn run(mut target: Target, mut source: Option<Client>, format: Format) -> Outcome {
    if !matches!(format, Format::Simple | Format::Json) {
        return Err(Failure::unsupported("the output is simple or json"));
    }
    let mut state = target.state()?;
    let mut findings = Findings::default();
    if state.phase() != MigrationPhase::Promoted
        && let Err(fault) = findings.examine(&mut target, source.as_mut(), &state)
    {
        findings.faults.push(fault.to_string());
    }
    if !findings.faults.is_empty() {
        // A cut-over that has ended meanwhile leaves no fault.
        let later = target.state()?;
        if later.phase() == MigrationPhase::Promoted {
            (state, findings) = (later, Findings::default());
        }
    }
    let (text, json) = findings.report(&state);
    if matches!(format, Format::Json) {
        print_line(json.to_string())?;
    } else {
        print_line(text)?;
        if let Some(source) = source.as_mut().filter(|_| !findings.members.is_empty()) {
            members::warn_of_clients(source, &mut target.client);
        }
    }
    match findings.faults.is_empty() {
        true => Ok(()),
        false => Err(Failure::error(findings.faults.join("\n"))),
    }
}

impl Findings {
    /// Returns the fault that prevents further checks.
    fn examine(
        &mut self,
        target: &mut Target,
        mut source: Option<&mut Client>,
        state: &MigrationResponse,
    ) -> Outcome {
        self.faults.append(&mut target.unreachable);
        history::check_stored(state)?;
        if let Err(fault) = cut_over::check_alarms(target) {
            self.faults.push(fault.to_string());
        }
        if state.phase() == MigrationPhase::Holding {
            let text = "the members hold calls: unless a cut-over is running, run `kontiki migrate finish` or `abort`";
            self.faults.push(text.to_owned());
        }
        if let Some(source) = &mut source {
            self.faults.extend(history::bind_source(source, state)?);
            let revision = read_header(source, "")
                .map_err(history::unreadable)?
                .revision;
            if let Some(sample) = Sample::read(target, state)?
                && let Some(reason) = sample.compare(source).map_err(history::unreadable)?
            {
                return Err(history::store(target, &reason));
            }
            self.source_revision = Some(revision);
            let cut_overs = history::cut_overs(source).map_err(history::unreadable)?;
            history::check_only_copy(target, &cut_overs)?;
        }
        if state.phase() == MigrationPhase::Unstarted {
            return Ok(());
        }
        self.members = members::survey(&mut target.client, source, state)?;
        // A standby needs no --migrate-from.
        let is_standby = (self.members.iter()).all(|(_, passage)| *passage == Passage::Rejected);
        for (endpoint, passage) in &self.members {
            if !is_standby && !matches!(passage, Passage::Source(_)) {
                self.faults.push(format!("{endpoint} {passage}"));
            }
        }
        let passed = self.members.iter().filter_map(|member| match member.1 {
            Passage::Source(revision) => revision,
            _ => None,
        });
        let goal = passed
            .chain(self.source_revision)
            .fold(state.whole_from, i64::max);
        check_progress(target, state, goal)
    }

    fn report(&self, state: &MigrationResponse) -> (String, serde_json::Value) {
        let phase = state.phase().as_str_name().to_lowercase();
        let revision = state.header.unwrap_or_default().revision;
        let is_loading = revision < state.whole_from && history::check_stored(state).is_ok();
        let mut json = serde_json::json!({
            "phase": phase,
            "revision": revision,
            "compact_revision": state.compact_revision,
            "loading": is_loading,
            "faults": self.faults,
        });
        let mut text = format!("phase: {phase}\nrevision: {revision}");
        if let Some(source_revision) = self.source_revision {
            let lag = (source_revision - revision).max(0);
            (json["source_revision"], json["lag"]) = (source_revision.into(), lag.into());
            text += &format!("\nsource revision: {source_revision}\nlag: {lag} revisions");
        }
        if is_loading {
            text += &format!("\nloading a snapshot, up to revision {}", state.whole_from);
        }
        for (endpoint, passage) in &self.members {
            text += &format!("\n{endpoint}: {passage}");
        }
        (text, json)
    }
}

/// Fails if a following copy is below the revision `goal`, and does not advance.
fn check_progress(target: &mut Target, state: &MigrationResponse, goal: i64) -> Outcome {
    let revision = |state: &MigrationResponse| state.header.unwrap_or_default().revision;
    let (first, mut retry) = (revision(state), Retry::every(TICK).until(now() + STALL_MAX));
    if state.phase() != MigrationPhase::Following || first >= goal {
        return Ok(());
    }
    while revision(&target.state()?) == first {
        if !retry.wait() {
            return Err(Failure::error(format!(
                "the copy stays at revision {first} of {goal}: check that `kontiki migrate start` runs, and read its output"
            )));
        }
    }
    Ok(())
}
