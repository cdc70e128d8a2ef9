//! Binding statements of a member, for the checker of pledges: votes and acknowledgements as they leave, changes of its
//! log, and its memory at each start.

use kontiki_engine::raft::{AppendResult, Body, Matched, Message, Standing};
use kontiki_engine::shard::event::PeerMessage;

use super::Verdict;
use super::pledges::{Directory, Remembered};
use crate::cluster::Cluster;
use crate::member::member_id;

impl Cluster {
    /// Checks a message that leaves a member.
    pub(crate) fn pledge(&mut self, from: usize, to: usize, message: &PeerMessage) -> Verdict {
        let PeerMessage::Raft { message, .. } = message else {
            return Ok(());
        };
        let directory = self.directory(from);
        let Message { term, body, .. } = message;
        let matched = match body {
            Body::VoteRequest(request) if !request.pre => {
                return self.pledges.votes(directory, *term, directory.0);
            }
            Body::VoteResponse(response) if response.granted && !response.pre => {
                return self.pledges.votes(directory, response.term, member_id(to));
            }
            Body::AppendResponse(response) if response.standing == Standing::Whole => {
                match response.result {
                    AppendResult::Accepted(matched) => matched,
                    AppendResult::Rejected { .. } => return Ok(()),
                }
            }
            Body::HeartbeatResponse(response) if response.standing == Standing::Whole => {
                response.matched
            }
            &Body::DurableNotice(durable) => {
                self.statistics.durable_notices += 1;
                Matched {
                    durable,
                    verified: durable,
                }
            }
            _ => return Ok(()),
        };
        self.pledges.acknowledges(directory, matched.durable);
        Ok(())
    }

    /// Shows the checker the end of a member's log.
    pub(crate) fn look_for_cuts(&mut self, number: usize) {
        let directory = self.directory(number);
        if let Some(process) = &self.members[number].process {
            let raft = process.shard.raft();
            let log = raft.log();
            let held = |index| log.term_at(index);
            self.pledges.log(directory, log.last(), raft.commit(), held);
        }
    }

    /// Checks a member's memory at its start.
    pub(crate) fn recall(&mut self, number: usize) -> Verdict {
        let directory = self.directory(number);
        let member = &self.members[number];
        let Some(process) = &member.process else {
            return Ok(());
        };
        if let Some(rebuild) = &member.known.rebuild {
            self.pledges.void(directory, rebuild.every_voter);
        }
        let raft = process.shard.raft();
        let hard_state = raft.hard_state();
        let found = Remembered {
            term: hard_state.term,
            vote: hard_state.vote,
            last_index: raft.last_index(),
            base: raft.log().base(),
        };
        self.pledges.remembers(directory, found)
    }

    pub(crate) fn directory(&self, number: usize) -> Directory {
        (member_id(number), self.members[number].incarnation())
    }
}
