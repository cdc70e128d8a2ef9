//! Trials of failovers on one cluster.

use std::fs::File;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use super::check::check;
use super::follower_puts::FollowerPuts;
use super::probe::Probed;
use super::read_back::{Digest, read_back};
use super::stream::{CLIENTS_FROM, RECORDS_MAX, Stream, StreamSpec};
use super::subject::Subject;
use super::{Change, ClientView, EXAMPLES_MAX, Fault, Spec, Trial, report, upgrade};
use crate::cluster::{ClusterOptions, Program};
use crate::experiment::check_stop;
use crate::flags::Failure;
use crate::history::{Operation, RecordBuffer, Request};
use crate::output::note;
use crate::progress::Progress;
use crate::run::{RecordClock, whole_ns};

/// Interval of checks of the stream's records, which have exact times.
const LOOK_INTERVAL: Duration = Duration::from_millis(2);
/// Longest time until each endpoint acknowledges a put, before the fault and after its end.
const SERVE_TIME_MAX: Duration = Duration::from_secs(30);

/// Cluster with the state of its trials. All times are those of `clock`.
pub(super) struct Trials<'a> {
    pub(super) spec: &'a Spec,
    pub(super) cluster: Subject<'a>,
    pub(super) members: Vec<Probed>,
    /// Prefix of all keys of these trials.
    prefix: String,
    pub(super) clock: RecordClock,
    /// Record of all operations, if a history is checked.
    pub(super) record: Option<RecordBuffer<File>>,
    /// Time of the last recovery.
    pub(super) healed_ns: u64,
    /// Set if a trial had more operations than are kept.
    pub(super) overflowed: bool,
    /// Direction and program of each trial of an upgrade.
    pub(super) replacements: Vec<(Change, PathBuf)>,
    random: fastrand::Rng,
    pub(super) progress: &'a mut Progress,
    stop: &'a AtomicBool,
}

struct FaultTimes {
    at_ns: u64,
    /// Only later requests show a recovery. On a busy machine, a member serves for a while after SIGSTOP.
    in_effect_ns: u64,
    healing_ns: u64,
}

impl<'a> Trials<'a> {
    pub(super) fn new(
        spec: &'a Spec,
        cluster: Subject<'a>,
        progress: &'a mut Progress,
        stop: &'a AtomicBool,
    ) -> Trials<'a> {
        Trials {
            spec,
            members: cluster.members(),
            prefix: cluster.new_prefix(),
            cluster,
            clock: RecordClock::start(),
            record: None,
            healed_ns: 0,
            overflowed: false,
            replacements: Vec::new(),
            random: fastrand::Rng::with_seed(spec.setup.seed),
            progress,
            stop,
        }
    }

    /// Runs all trials. After an error `trials` has the complete ones.
    pub(super) fn run(&mut self, trials: &mut Vec<Trial>) -> Result<(), Failure> {
        let mut digests = Vec::new();
        for (number, fault) in (1..=self.spec.trials()).zip(self.spec.faults().iter().cycle()) {
            check_stop(self.stop)?;
            if let Some(running) = self.cluster.running() {
                running.check_quota()?;
            }
            let mut trial = Trial {
                number,
                fault: *fault,
                ..Trial::default()
            };
            digests.push(self.run_one(&mut trial)?);
            self.progress
                .step(self.spec.trial_time(), report::progress(&trial));
            if !trials.push_mut(trial).recovered() {
                if let Subject::Running(..) = self.cluster {
                    return Err(
                        "the other members did not recover in time, so no further fault was caused"
                            .into(),
                    );
                }
                // Otherwise the next trial would measure the rest of this recovery.
                self.cluster.wait_agreed()?;
            }
        }
        for (trial, digest) in trials.iter_mut().zip(&digests) {
            self.read_again(trial, digest)?;
        }
        Ok(())
    }

    /// Returns the prefix of a trial, or of a phase of a sweep.
    pub(super) fn prefix(&self, part: impl std::fmt::Display) -> String {
        format!("{}{part}/", self.prefix)
    }

    /// Starts the stream of a trial, or of a phase of a sweep.
    pub(super) fn start_stream(&self, prefix: &str) -> Result<Stream, Failure> {
        self.cluster.log_in()?;
        Ok(Stream::start(StreamSpec {
            members: self.members.clone(),
            prefix: prefix.to_owned(),
            clock: self.clock,
            interval: self.spec.interval,
            patience: self.spec.timeout,
            in_flight: self.spec.in_flight(),
            value_bytes: self.spec.setup.value_size,
            records_max: RECORDS_MAX,
        })?)
    }

    /// Reads all keys with a prefix, and records the reads.
    pub(super) fn read_back(
        &mut self,
        members: &[Probed],
        prefix: &str,
    ) -> Result<Vec<Operation>, Failure> {
        let pages = read_back(members, prefix, &self.clock)?;
        self.keep(&pages);
        Ok(pages)
    }

    fn keep(&mut self, operations: &[Operation]) {
        if let Some(record) = &mut self.record {
            operations.iter().for_each(|each| record.operation(each));
        }
    }

    fn run_one(&mut self, trial: &mut Trial) -> Result<Digest, Failure> {
        let prefix = self.prefix(trial.number);
        let stream = self.start_stream(&prefix)?;
        let seen = self.fail_and_heal(trial, &stream);
        let Some(operations) = stream.finish() else {
            self.overflowed = true;
            return Err(format!(
                "a trial exceeds {RECORDS_MAX} operations: lower --in-flight, --before or --after"
            )
            .into());
        };
        // Record the puts of a failed trial too, because they may have taken effect.
        self.keep(&operations);
        let FaultTimes {
            at_ns,
            in_effect_ns,
            healing_ns,
        } = seen?;
        self.healed_ns = self.clock.now_ns();
        let mut members = self.members.clone();
        // Read through another member in each trial.
        members.rotate_left(trial.number as usize % self.members.len());
        let pages = self.read_back(&members, &prefix)?;
        check(&operations, &pages, trial);
        let first = |puts: bool| {
            let after = acknowledged(&operations, puts).filter(|each| each.invoked >= in_effect_ns);
            after.map(|each| each.returned - at_ns).min()
        };
        trial.first_put_ns = first(true).filter(|ns| *ns <= whole_ns(self.spec.recovery_max));
        trial.first_read_ns = first(false);
        let earliest_ns = at_ns - trial.command_ns.unwrap_or(0);
        trial.longest_gap_ns = longest_gap_ns(&operations, earliest_ns, healing_ns);
        let views =
            self.members.iter().enumerate().map(|(member, probed)| {
                ClientView::of(&operations, member, &probed.name, earliest_ns)
            });
        trial.clients = views.collect();
        Ok(Digest::new(&pages))
    }

    /// Causes the fault under load, measures the recovery, and ends the fault.
    fn fail_and_heal(&mut self, trial: &mut Trial, stream: &Stream) -> Result<FaultTimes, Failure> {
        let (spec, clock, cluster) = (self.spec, self.clock, &mut self.cluster);
        let everywhere: Vec<usize> = (0..self.members.len()).collect();
        let served = |members: &[usize], since_ns, time_max| {
            wait_served(stream, &clock, members, since_ns, time_max)
        };
        let silent = |when| {
            format!("not every endpoint acknowledged a put within {SERVE_TIME_MAX:?} {when}")
        };
        served(&everywhere, 0, SERVE_TIME_MAX).ok_or_else(|| silent("before the fault"))?;
        // The fault must not always hit the same moment between heartbeats.
        std::thread::sleep(spec.before.mul_f64(1.0 + self.random.f64()));
        // There may have been a spurious election.
        let status = cluster.wait_agreed()?;
        let leader = status.leader().expect("members that agree have a leader");
        let replacement = self.replacements.get(trial.number as usize - 1);
        let mut candidates = everywhere.clone();
        if let Some((_, program)) = replacement {
            let options = &cluster.local()?.members.options;
            candidates.retain(|member| options[*member].program != *program);
        }
        let member = spec.victim.choose(leader, &candidates, &mut self.random);
        (trial.member, trial.led) = (member, member == leader);
        let mut others = everywhere.clone();
        others.remove(member);
        let asked = spec.follower_puts && trial.fault == Fault::Kill && trial.led;
        let prepared = asked.then(|| FollowerPuts::prepare(stream, others.clone()));
        let prepared = prepared.transpose()?;

        cluster.prepare_fault(member, trial.fault)?;
        let is_running = matches!(cluster, Subject::Running(..));
        if is_running {
            cluster.check_policy()?;
            // A login takes time, and a second fault would cost the quorum.
            served(&everywhere, clock.now_ns(), SERVE_TIME_MAX)
                .ok_or_else(|| silent("before the fault"))?;
            if cluster.wait_agreed()?.leader() != Some(leader) {
                return Err("the leader changed just before the fault; raise --before, or the election timeout".into());
            }
            check_stop(self.stop)?;
        }
        let before_ns = clock.now_ns();
        cluster.fail(member, trial.fault)?;
        let at_ns = clock.now_ns();
        trial.command_ns = is_running.then_some(at_ns - before_ns);
        let sending = prepared.map(|puts| puts.begin(Instant::now()));
        let mut in_effect_ns = at_ns;
        if let (Fault::Stop, Subject::Local(cluster)) = (trial.fault, &*cluster) {
            cluster.wait_stopped(member)?;
            in_effect_ns = clock.now_ns();
        }
        let mut all_served_ns = served(&others, in_effect_ns, spec.recovery_max);
        if matches!(trial.fault, Fault::Kill | Fault::Terminate)
            && let Subject::Local(cluster) = cluster
        {
            cluster.wait_ended(member)?;
        }
        // After SIGTERM the member may serve and lead for a while. The other members must serve after its end.
        if trial.fault == Fault::Terminate
            && served(&others, clock.now_ns(), spec.recovery_max).is_none()
        {
            all_served_ns = None;
        }
        trial.all_endpoints_ns = all_served_ns.map(|ns| ns - at_ns);
        if let Some(thread) = sending {
            trial.follower_puts = thread.join().expect("putting does not panic");
        }
        std::thread::sleep(spec.after);

        if let Some((change, program)) = replacement {
            trial.change = Some(*change);
            cluster.local()?.members.options[member]
                .program
                .clone_from(program);
        }
        let healing_ns = clock.now_ns();
        cluster.heal(member)?;
        (trial.term_before, trial.term_after) = (status.term(), cluster.wait_agreed()?.term());
        trial.heal_ns = clock.now_ns() - healing_ns;
        if is_running && trial.led && trial.term_after == trial.term_before {
            return Err(format!(
                "member {:?} still leads after its fault; check that the command fails this member",
                self.members[member].name
            )
            .into());
        }
        cluster.log_in()?;
        served(&everywhere, healing_ns, SERVE_TIME_MAX).ok_or_else(|| silent("after the fault"))?;
        cluster.check_policy()?;
        Ok(FaultTimes {
            at_ns,
            in_effect_ns,
            healing_ns,
        })
    }

    /// Reads the puts of a trial once more, through every member. A later restart or checkpoint may have lost them,
    /// perhaps in one member only.
    fn read_again(&mut self, trial: &mut Trial, digest: &Digest) -> Result<(), Failure> {
        // Several members may have lost the same puts.
        let mut lost_max = 0;
        self.cluster.log_in()?;
        for (member, probed) in (1..).zip(self.members.clone()) {
            check_stop(self.stop)?;
            let pages = self.read_back(&[probed], &self.prefix(trial.number))?;
            let Some((lost, what)) = digest.lost(&pages) else {
                continue;
            };
            lost_max = lost_max.max(lost);
            let words = format!(
                "trial {}, at the end through member {member}: {what}",
                trial.number
            );
            if !self.spec.setup.quiet {
                note(&words);
            }
            trial.examples.push(words);
            trial.examples.truncate(EXAMPLES_MAX);
        }
        trial.lost += lost_max;
        Ok(())
    }
}

/// Returns direction and program of each trial of an upgrade.
pub(super) fn replacements(
    spec: &Spec,
    options: &ClusterOptions,
) -> Result<Vec<(Change, PathBuf)>, Failure> {
    let mut replacements = Vec::new();
    if let Some(newer) = &spec.upgrade_to {
        Program::find(options.program.kind, Some(newer))?;
        for change in upgrade::changes(options.members) {
            replacements.push(match change {
                Change::Upgrade => (change, newer.clone()),
                Change::Downgrade => (change, options.program.path.clone()),
            });
        }
    }
    Ok(replacements)
}

/// Returns the successful puts, or the successful reads.
fn acknowledged<'a>(
    operations: impl IntoIterator<Item = &'a Operation>,
    puts: bool,
) -> impl Iterator<Item = &'a Operation> {
    let succeeded = operations
        .into_iter()
        .filter(|each| each.revision().is_some());
    succeeded.filter(move |each| matches!(each.request, Request::Put(_)) == puts)
}

/// Returns when each of `members` had acknowledged a put sent after `since_ns`; `None` after waiting for `time_max`.
fn wait_served(
    stream: &Stream,
    clock: &RecordClock,
    members: &[usize],
    since_ns: u64,
    time_max: Duration,
) -> Option<u64> {
    let until_ns = clock.now_ns() + whole_ns(time_max);
    let mut missing = members.to_vec();
    let mut looked_at = 0;
    while clock.now_ns() <= until_ns && !stream.is_full() {
        std::thread::sleep(LOOK_INTERVAL);
        // Records are in the order of their ends.
        let records = stream.records();
        for put in acknowledged(&records[looked_at..], true).filter(|put| put.invoked >= since_ns) {
            missing.retain(|member| CLIENTS_FROM + *member as u32 != put.client);
            if missing.is_empty() {
                return Some(put.returned);
            }
        }
        looked_at = records.len();
    }
    None
}

/// Returns the longest time between two acknowledgements of puts, from the last one before `from_ns` until `to_ns`;
/// `None` if there is none after `from_ns`.
pub(super) fn longest_gap_ns<'a>(
    operations: impl IntoIterator<Item = &'a Operation>,
    from_ns: u64,
    to_ns: u64,
) -> Option<u64> {
    let puts = acknowledged(operations, true);
    let mut times: Vec<u64> = puts.map(|put| put.returned).collect();
    times.sort_unstable();
    let first = times.partition_point(|at| *at < from_ns).saturating_sub(1);
    let last = times.partition_point(|at| *at <= to_ns);
    let pairs = times[first..last.max(first)].windows(2);
    pairs.map(|pair| pair[1] - pair[0]).max()
}

#[cfg(test)]
mod tests {
    use super::super::check::tests::put;
    use super::*;

    /// Goal: the gap counts from the last answer before the fault, over all endpoints, up to the given end.
    #[test]
    fn gaps() {
        let check = |answers: &[u64], from: u64, to: u64, expected: Option<u64>| {
            let puts: Vec<_> = answers
                .iter()
                .map(|at| put("a", (0, *at), Some(1)))
                .collect();
            assert_eq!(longest_gap_ns(&puts, from, to), expected, "{answers:?}");
        };
        check(&[0, 10, 11, 50, 60], 12, 60, Some(39));
        check(&[60, 50, 11, 10, 0], 12, 60, Some(39));
        check(&[0, 10, 20], 12, 15, None);
        check(&[], 1, 2, None);
    }
}
