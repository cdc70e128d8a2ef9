//! Performs the effects of a shard. Commits, messages and mail are only queued, and leave at the end of the turn.

use kontiki_datadir::log::LogJob;
use kontiki_datadir::presence::{self, NeededFile};
use kontiki_engine::base::Instant;
use kontiki_engine::shard::event::{Answer, CheckpointEffect, LogEffect, Notice, Refusal};
use kontiki_runtime::io::fatal::fatal;
use kontiki_runtime::io::mailbox::SendError;

use super::{LogBytes, Mail, ShardCore, Turns};

impl ShardCore {
    /// Tells the scrub and the check for deleted files which files the shard needs. Must precede the removal of a file.
    #[cold]
    pub(super) fn publish_files(&self) {
        let sealed = self.shard.log().sealed_segments();
        let segments = sealed
            .iter()
            .map(|it| NeededFile::Segment(it.summary.sequence));
        let checkpoint = self
            .shard
            .last_checkpoint()
            .map(|last| NeededFile::Checkpoint {
                index: last.id.index,
                size_bytes: last.size_bytes,
            });
        presence::watch_files(self.shard.id(), segments.chain(checkpoint).collect());
        self.scrubbed.sealed.replace(sealed);
    }
}

impl Turns {
    /// Performs the effects of one event.
    pub(super) fn perform(&mut self, now: Instant) {
        self.timing.note_effects(&self.effects, now);
        if !self.effects.log.is_empty() {
            self.perform_log();
        }
        if self.effects.has_rare() {
            self.perform_rare();
        }
        if !self.effects.messages.is_empty() {
            self.group.send(&mut self.effects);
        }
        if !self.effects.answers.is_empty() {
            self.route_answers();
        }
    }

    fn perform_log(&mut self) {
        let mut effects = std::mem::take(&mut self.effects.log);
        for effect in effects.drain(..) {
            match effect {
                LogEffect::Commit(commit) => self.submit(LogBytes::Commit(commit).into_job()),
                LogEffect::OpenSegment(opening) => {
                    let spare = self
                        .spare
                        .take()
                        .expect("the shard opens prepared segments only");
                    self.submit(LogJob::Open(spare));
                    self.submit(LogBytes::Opening(opening).into_job());
                }
                LogEffect::PrepareSegment(sequence) => {
                    // First, so that the disk thread can reuse one of them.
                    self.give_up_segments();
                    let path = self.core.log_directory.join(sequence.file_name());
                    if let Err(error) = self.core.disk.prepare(sequence.0, path) {
                        fatal(error);
                    }
                }
                LogEffect::Recycle(sequence) => {
                    let path = self.core.log_directory.join(sequence.file_name());
                    self.needless.push_back(path);
                }
            }
        }
        self.effects.log = effects;
    }

    #[cold]
    fn perform_rare(&mut self) {
        for effect in std::mem::take(&mut self.effects.checkpoint) {
            if let CheckpointEffect::Settle(_) | CheckpointEffect::RemoveBefore(_) = effect {
                self.core.publish_files();
            }
            if let Err(error) = self.core.checkpoints.perform(effect) {
                fatal(error);
            }
        }
        for job in self.effects.jobs.drain(..) {
            self.workers.start(job);
        }
        for notice in self.effects.notices.drain(..) {
            match notice {
                Notice::TransferBegins { .. }
                | Notice::Reloading { .. }
                | Notice::Installed { .. }
                | Notice::DiskHasRoom
                | Notice::PreferredLeader(_)
                | Notice::Compacting { .. }
                | Notice::SteppedDown(_) => {
                    tracing::info!("{notice}");
                }
                Notice::TransferAbandoned { .. }
                | Notice::Unreadable { .. }
                | Notice::LogUnreadable { .. }
                | Notice::SyncStalled { .. }
                | Notice::PeerRejected { .. }
                | Notice::FollowerLostEntries { .. }
                | Notice::DiskFull
                | Notice::MemoryFull { .. }
                | Notice::FollowersFull { .. }
                | Notice::AboveBudget { .. }
                | Notice::NearLimit { .. }
                | Notice::LargerLeader(_)
                | Notice::FitLeader(_)
                | Notice::CursorsEnded
                | Notice::BlockRefused { .. }
                | Notice::Refused { .. } => tracing::warn!("{notice}"),
                Notice::Diverged(_) | Notice::RebuildFailed(_) | Notice::EntriesLost(_) => {
                    tracing::error!("{notice}")
                }
            }
        }
        self.group.perform(&mut self.effects, &self.core.shard);
        for question in self.effects.questions.drain(..) {
            let ticket = self.session.ticket(question.number);
            if self
                .session
                .submit(question.to, question.with_ticket(ticket))
                .is_err()
            {
                self.gathered
                    .answers
                    .push(Answer::refused(ticket, Refusal::TooManyRequests));
            }
        }
    }

    /// Delivers the responses for this core, and gathers the others for [`Self::mail_answers`].
    fn route_answers(&mut self) {
        let own = self.core.core.0;
        if self
            .effects
            .answers
            .iter()
            .all(|answer| answer.ticket.core == own)
        {
            self.local_answer_count += self.effects.answers.len();
            self.core.router.deliver(self.effects.answers.drain(..));
            return;
        }
        let mut answers = std::mem::take(&mut self.effects.answers);
        for answer in answers.extract_if(.., |answer| answer.ticket.core != own) {
            let core = answer.ticket.core as usize;
            if self.outgoing.len() <= core {
                self.outgoing.resize_with(core + 1, Vec::new);
            }
            self.outgoing[core].push(answer);
        }
        self.local_answer_count += answers.len();
        self.core.router.deliver(answers.drain(..));
        self.effects.answers = answers;
    }

    /// Passes segments to recycle to the disk thread, oldest first. Segments beyond its queue wait for the next turn.
    pub(super) fn give_up_segments(&mut self) {
        if self.needless.is_empty() {
            return;
        }
        self.core.publish_files();
        while let Some(path) = self.needless.front() {
            if self.core.disk.recycle(path.clone()).is_err() {
                return;
            }
            self.needless.pop_front();
        }
    }

    fn submit(&self, job: LogJob<LogBytes>) {
        let submitted = self.core.writer.submit(job);
        assert!(submitted.is_ok(), "one commit is in flight at a time");
    }

    /// Sends each core its responses as one batch. A core with a full mailbox gets them together with those of the next
    /// turn.
    pub(super) fn mail_answers(&mut self) {
        for (answers, core) in self.outgoing.iter_mut().zip(&self.core.cores) {
            let Some(core) = core else { continue };
            if answers.is_empty() {
                continue;
            }
            let sent = core.send(Mail::Answers(std::mem::take(answers)));
            if let Err(SendError::Full(Mail::Answers(back))) = sent {
                *answers = back;
            }
        }
        while self.outgoing.pop_if(|answers| answers.is_empty()).is_some() {}
    }
}
