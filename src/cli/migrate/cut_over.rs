//! The end of a migration: `finish` and `abort`. The engine's `migration` module says why at most one side is writable.

use std::io::IsTerminal as _;
use std::time::Duration;

use kontiki_client::{Client, now};
use kontiki_engine::shard::event::{MigrationRefusal, MigrationStep};
use kontiki_etcd::api::pb::etcdserverpb::alarm_request::AlarmAction;
use kontiki_etcd::api::pb::etcdserverpb::{AlarmRequest, AlarmType};
use kontiki_etcd::api::pb::kontiki::{MigrationPhase, MigrationResponse};
use kontiki_runtime::io::random::random_u64;

use super::copier::Copier;
use super::members::{self, Passage};
use super::target::Target;
use super::{check_no_v2_keys, history, may_have_v2_keys, note};
use crate::changes::stream::read_header;
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::output::print_error;
use crate::terminal::{print, print_line, read_line};

/// Time of a round of catching up that no further round needs to shorten.
const ROUND_TIME_SHORT: Duration = Duration::from_millis(250);
/// Time for which calls are held, in rounds. The cut-over repeats a round, and makes fewer calls than that beside it.
const HELD_ROUNDS: u32 = 2;
/// Rounds that are too slow and no faster than an earlier one, before `finish` gives up.
const SLOW_ROUNDS_MAX: usize = 3;

const FINISH_WARNING: &str = "\
This raises a CORRUPT alarm at the source, which stops its writes and fails its health probes. It cannot be undone once
the new cluster serves. Clients that still use the source's endpoints will get errors for writes and stale data for
reads, so move them all first.";
const FORCE_WARNING: &str = "\
This lets the new cluster serve without stopping the source. Revisions that were not copied are lost. If the source
comes back, both clusters accept writes.";
const ROOT_PASSWORD: &str = "\
If the new members have --root-password-file, the cut-over changes root's password to the one in that file.";
const STILL_SERVES: &str =
    "the source still serves: finish without --force, so that no write is lost";
const STOP_SOURCE: &str = "\
Stop the source now: it still serves stale reads, and `alarm disarm` would let it accept writes again.
Remove --migrate-from from the members at their next restart.";

const LATE_V2_KEYS: &str = "\
the source may have keys of the v2 API, which a migration does not copy: copy them with `kontiki ctl copy-v2`, and only
then stop the source. `kontiki migrate finish --without-v2` prints the last steps";

/// Checks of `finish` that its flags have left on.
#[derive(Clone, Copy)]
pub(super) struct Checks {
    pub(super) hashes: bool,
    pub(super) v2: bool,
}

pub(super) fn finish(
    mut target: Target,
    mut source: Client,
    is_confirmed: bool,
    checks: Checks,
    hold_max: Duration,
) -> Outcome {
    let is_repeated = target.state()?.phase() == MigrationPhase::Promoted;
    promote(target, &mut source, is_confirmed, checks, hold_max)?;
    // The first v2 key may have been written since the first check. Clients must not wait for this one.
    match checks.v2.then(|| may_have_v2_keys(&mut source)) {
        Some(Ok(true)) => return Err(Failure::error(LATE_V2_KEYS)),
        Some(Err(error)) if !is_repeated => {
            return Err(Failure::error(format!(
                "cannot check the source for keys of the v2 API: {error}. Run `kontiki migrate finish` again before you stop it"
            )));
        }
        // The operator may have stopped the source already.
        Some(Err(error)) => print_error(format!(
            "Warning: cannot check the source for keys of the v2 API: {error}"
        )),
        None => print_line(
            "First copy the keys of the v2 API that you need, with `kontiki ctl copy-v2`.",
        )?,
        Some(Ok(false)) => {}
    }
    print_line(STOP_SOURCE)
}

/// Succeeds once the new cluster serves, also through an earlier command.
fn promote(
    mut target: Target,
    source: &mut Client,
    is_confirmed: bool,
    checks: Checks,
    hold_max: Duration,
) -> Outcome {
    let Some(state) = unfinished_state(&mut target)? else {
        return Ok(());
    };
    history::bind_source(source, &state)?;
    let members = members::survey(&mut target.client, Some(source), &state)?;
    if let Err(error) = members::check_none_elsewhere(&members) {
        // After another command's promotion, the members respond themselves.
        return unfinished_state(&mut target)?.map_or(Ok(()), |_| Err(error));
    }
    if state.phase() == MigrationPhase::Following {
        if checks.v2 {
            check_no_v2_keys(source)?;
        }
        members::warn_of_clients(source, &mut target.client);
    }
    confirm(FINISH_WARNING, is_confirmed)?;
    if state.phase() == MigrationPhase::Holding {
        target.alarm_id = state.alarm_id;
    }
    let mut copier = Copier::new(source.fork(), target, false);
    let prepared = prepare(&mut copier, checks.hashes, hold_max);
    let error = match prepared.and_then(|()| cut(&mut copier)) {
        Ok(revision) => {
            return print_line(format!(
                "The new cluster serves, after revision {revision} of the source.\n{ROOT_PASSWORD}"
            ));
        }
        Err(error) => error,
    };
    let (state, own) = (copier.target.state(), copier.target.alarm_id);
    match state.map(|state| (state.phase(), state.alarm_id == own)) {
        Ok((MigrationPhase::Promoted, _)) => print_finished(),
        _ if own == 0 => Err(error),
        Ok((MigrationPhase::Holding, true)) | Err(_) => Err(Failure::error(format!(
            "{error}\nThe members may still hold calls: run `kontiki migrate finish` again, or `kontiki migrate abort`"
        ))),
        Ok(_) => {
            // An abort may have cleared the alarm before this command raised it.
            source.call(&alarm(AlarmAction::Deactivate, own))?;
            Err(error)
        }
    }
}

/// Does all that can be done while clients write. Fails if the rest would take longer than `hold_max`.
fn prepare(copier: &mut Copier, checks_hashes: bool, hold_max: Duration) -> Outcome {
    copier.check_only_copy()?;
    let is_held = copier.target.alarm_id != 0;
    // Calls are held only after a comparison, and would wait for a second one.
    if checks_hashes && !is_held {
        copier.compare_hashes()?;
    }
    copier.catch_up()?;
    // Clients wait for what the source has written during the last round, so that round must be short.
    let (mut shortest, mut slow_count) = (Duration::MAX, 0);
    while slow_count < SLOW_ROUNDS_MAX {
        let begun = now();
        copier.copy_users()?;
        copier.copy_leases()?;
        copier.copy_floor()?;
        copier.catch_up()?;
        let took = now().since(begun);
        let fits = is_held || HELD_ROUNDS * took <= hold_max;
        if fits && (took <= ROUND_TIME_SHORT || took >= shortest) {
            return Ok(());
        }
        slow_count += usize::from(took >= shortest);
        shortest = shortest.min(took);
    }
    Err(Failure::error(format!(
        "the cut-over would hold calls for more than {hold_max:?}, because a round of catching up takes {shortest:.2?} \
         or more. No call was held. Run this command nearer to the source or under less load, or raise --max-hold"
    )))
}

/// Returns the source's last revision.
fn cut(copier: &mut Copier) -> Outcome<i64> {
    note("Holding calls");
    copier.hurry();
    let begun = now();
    let alarm_id = hold(&mut copier.target)?.alarm_id;
    note("Stopping the source's writes");
    copier.call(&alarm(AlarmAction::Activate, alarm_id))?;
    let revision = copier.catch_up()?;
    copier.copy_users()?;
    copier.copy_leases()?;
    copier.copy_floor()?;
    // Each cut-over raises its alarm before this check. So of two at once, at least one sees the other.
    let is_stopped = copier.check_only_copy()?;
    if !is_stopped || copier.source_revision()? != revision {
        return Err(Failure::error(
            "the source accepts writes again: check what has disarmed its CORRUPT alarm",
        ));
    }
    note("Promoting");
    copier
        .target
        .step(&MigrationStep::Promote { alarm_id, revision })?;
    note(&format!("Calls were held for {:.2?}", now().since(begun)));
    Ok(revision)
}

/// Returns the state with the alarm of this cut-over, or with that of an interrupted one.
fn hold(target: &mut Target) -> Outcome<MigrationResponse> {
    let alarm_id = random_u64().map_err(Failure::error)?.max(1);
    // Set first, because the step may take effect although it fails.
    target.alarm_id = alarm_id;
    target.step(&MigrationStep::Hold { alarm_id })?;
    let state = target.state()?;
    if state.phase() != MigrationPhase::Holding {
        return Err(Failure::error(MigrationRefusal::OtherAlarm));
    }
    target.alarm_id = state.alarm_id;
    Ok(state)
}

/// Promotes the copy as it is, if it is whole and the source is gone.
pub(super) fn force(mut target: Target, source: Option<Client>, is_confirmed: bool) -> Outcome {
    let Some(state) = unfinished_state(&mut target)? else {
        return print_line(STOP_SOURCE);
    };
    if state.header.unwrap_or_default().revision < state.whole_from {
        return Err(Failure::error(MigrationRefusal::Partial));
    }
    check_alarms(&mut target)?;
    if let Some(mut source) = source {
        history::bind_source(&mut source, &state)?;
        match read_header(&mut source, "") {
            Ok(_) => return Err(Failure::error(STILL_SERVES)),
            Err(error) if error.is_transient() => {}
            // Any other error, such as a rejected login, comes from a source that runs.
            Err(error) => {
                return Err(Failure::error(format!(
                    "the source still responds: {error}. If only a proxy in front of it is left, omit --from"
                )));
            }
        }
    }
    let members = members::survey(&mut target.client, None, &state)?;
    members::check_none_elsewhere(&members)?;
    let passes = |(_, passage): &&(String, Passage)| matches!(passage, Passage::Source(_));
    if let Some((endpoint, passage)) = members.iter().find(passes) {
        return Err(Failure::error(format!(
            "{endpoint} {passage}, so {STILL_SERVES}"
        )));
    }
    confirm(FORCE_WARNING, is_confirmed)?;
    let state = hold(&mut target)?;
    let (alarm_id, revision) = (state.alarm_id, state.header.unwrap_or_default().revision);
    target.step(&MigrationStep::Promote { alarm_id, revision })?;
    print_line(format!(
        "The new cluster serves, after revision {revision} of the source. Later revisions are lost.\n\
         {ROOT_PASSWORD}\nMake sure that the source never serves again."
    ))
}

pub(super) fn abort(mut target: Target, mut source: Client) -> Outcome {
    target.step(&MigrationStep::Abort)?;
    clear_alarm(&mut source, &target.state()?).map_err(|error| {
        Failure::error(format!(
            "the migration is aborted, but the source may still reject writes: {error}\nRun `kontiki migrate abort` again"
        ))
    })?;
    print_line(
        "The migration is aborted. The members still pass clients through: move the clients back before you stop them.",
    )
}

/// Lets the source accept writes again, if the alarm of `state` can no longer lead to a promotion.
pub(super) fn clear_alarm(source: &mut Client, state: &MigrationResponse) -> Outcome {
    let is_void = matches!(
        state.phase(),
        MigrationPhase::Following | MigrationPhase::Aborted
    );
    if is_void && state.alarm_id != 0 {
        history::bind_source(source, state)?;
        source.call(&alarm(AlarmAction::Deactivate, state.alarm_id))?;
    }
    Ok(())
}

/// Fails if an alarm of the new cluster stops the copy.
pub(super) fn check_alarms(target: &mut Target) -> Outcome {
    let request = AlarmRequest {
        action: AlarmAction::Get.into(),
        ..AlarmRequest::default()
    };
    match target.call(&request)?.alarms.first() {
        None => Ok(()),
        Some(raised) => Err(Failure::error(format!(
            "the new cluster has the alarm {}, which stops the copy: fix its cause, and run `kontiki ctl --local alarm \
             disarm`",
            raised.alarm().as_str_name()
        ))),
    }
}

/// Returns `None` if the new cluster serves already.
fn unfinished_state(target: &mut Target) -> Outcome<Option<MigrationResponse>> {
    let state = target.state()?;
    history::check_stored(&state)?;
    match state.phase() {
        MigrationPhase::Unstarted => Err(Failure::error(MigrationRefusal::Unstarted)),
        MigrationPhase::Aborted => Err(Failure::error(MigrationRefusal::Aborted)),
        MigrationPhase::Promoted => print_finished().map(|()| None),
        MigrationPhase::Following | MigrationPhase::Holding => Ok(Some(state)),
    }
}

fn print_finished() -> Outcome {
    print_line(format!("The new cluster serves.\n{ROOT_PASSWORD}"))
}

fn alarm(action: AlarmAction, alarm_id: u64) -> AlarmRequest {
    AlarmRequest {
        action: action.into(),
        member_id: alarm_id,
        alarm: AlarmType::Corrupt.into(),
    }
}

fn confirm(warning: &str, is_confirmed: bool) -> Outcome {
    if is_confirmed {
        return Ok(());
    }
    let warning = format!("{warning}\n{ROOT_PASSWORD}");
    if !std::io::stdin().is_terminal() {
        return Err(Failure::error(format!("{warning}\nAdd --yes to confirm")));
    }
    print(format!("{warning}\nContinue? [y/N] "))?;
    matches!(read_line()?.to_ascii_lowercase().as_slice(), b"y" | b"yes")
        .then_some(())
        .ok_or_else(|| Failure::error("not confirmed; nothing was changed"))
}
