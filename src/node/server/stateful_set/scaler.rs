//! Rounds of a running member, on the upkeep thread.
//!
//! The leader makes at most one change in a round. The shard checks that change again, as it does for a client. A
//! member without a leader looks for proof of its own removal, because all peers that it knows may have been replaced.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kontiki_datadir::directory::{DataDirectory, DirectoryError};
use kontiki_datadir::identity::Identity;
use kontiki_datadir::marks::Mark;
use kontiki_datadir::removed;
use kontiki_engine::base::{MemberId, ShardId};
use kontiki_engine::shard::event::{
    Member, MembershipRefusal, MembershipRequest, ReadRequest, Refusal, Response,
};
use kontiki_engine::shard::figures::Figures;
use kontiki_runtime::io::random::random_u64;
use kontiki_runtime::tls::Tls;

use super::plan::{self, Leader, Listed, Own, Pod, Role, Step};
use super::survey::Survey;
use super::volume;
use crate::config::{Config, REPLICAS_MAX, StatefulSet};
use crate::server::setting_file;
use crate::server::upkeep::{
    PAUSE_BUSY, PAUSE_SETTLED, PAUSE_WAITING, RootShard, RoundError, Warning,
};

/// Entries that a learner may lack at its promotion. Writes may wait until the new voter has them.
const PROMOTION_LAG_MAX: u64 = 4_096;

pub(in crate::server) struct Scaler {
    set: StatefulSet,
    tls: Arc<Tls>,
    own: Own,
    data_directory: PathBuf,
    log_directory: PathBuf,
    /// Survey of the previous round, if this member was the leader then.
    earlier: Vec<Pod>,
    warning: Warning,
}

impl Scaler {
    pub(in crate::server) fn new(
        config: &Config,
        directory: &DataDirectory,
        identity: &Identity,
        tls: Option<&Arc<Tls>>,
    ) -> Result<Option<Scaler>, DirectoryError> {
        let Some((set, tls)) = config.initial.stateful_set.clone().zip(tls.cloned()) else {
            return Ok(None);
        };
        Ok(Some(Scaler {
            set,
            tls,
            own: volume::own(directory, identity)?,
            data_directory: directory.path().to_owned(),
            log_directory: directory.log_path(ShardId::ROOT),
            earlier: Vec::new(),
            warning: Warning::default(),
        }))
    }

    /// Runs one round. Returns the time until the next one.
    pub(in crate::server) async fn round(
        &mut self,
        shard: &mut RootShard,
        figures: &Figures,
    ) -> Duration {
        let earlier = std::mem::take(&mut self.earlier);
        if figures.status.leader == MemberId(0) {
            let survey = Survey::take(&self.set, &self.tls, REPLICAS_MAX).await;
            if plan::is_removed(self.own, &survey.pods) {
                removed::end(&self.log_directory);
            }
        }
        if figures.status.leader != self.own.id {
            return PAUSE_SETTLED;
        }
        match self.lead(shard, figures, &earlier).await {
            Ok(pause) => {
                self.warning.clear();
                pause
            }
            Err(error) => {
                self.warning
                    .log(format!("the members differ from the wanted pods: {error}"));
                PAUSE_WAITING
            }
        }
    }

    async fn lead(
        &mut self,
        shard: &mut RootShard,
        figures: &Figures,
        earlier: &[Pod],
    ) -> Result<Duration, RoundError> {
        // A pod that joined now would accept clients without a login.
        if Mark::PASSWORD_DUE.is_set(&self.data_directory)? {
            return Ok(PAUSE_WAITING);
        }
        let Response::MemberList(members) = shard.ask(ReadRequest::MemberList).await? else {
            unreachable!("the response to a request has its kind");
        };
        let members = members.iter().map(|member| self.describe(member, figures));
        let leader = Leader {
            own: self.own,
            replicas: setting_file::replicas(&self.set.replicas_file)?,
            members: members.collect(),
        };
        let ordinals = leader.members.iter().filter_map(|(one, _)| one.ordinal);
        let count = ordinals.fold(leader.replicas, |count, ordinal| count.max(ordinal + 1));
        let survey = Survey::take(&self.set, &self.tls, count).await;
        self.earlier.clone_from(&survey.pods);
        let (request, id, done) = match plan::next_step(&leader, earlier, &survey.pods) {
            Step::Settled => return Ok(PAUSE_SETTLED),
            Step::Wait(obstacle) => return Err(RoundError::Obstacle(survey.explain(obstacle))),
            Step::Add(ordinal) => {
                let id = MemberId(random_u64()?.max(1));
                let request = MembershipRequest::Add {
                    id,
                    peer_urls: vec![self.set.peer_url(ordinal)],
                    is_learner: true,
                };
                (request, id, "added a learner for a waiting pod")
            }
            Step::Promote(id) => (MembershipRequest::Promote(id), id, "promoted a learner"),
            Step::RemoveLost(id) => (
                MembershipRequest::Remove(id),
                id,
                "removed a member whose pod has lost its data",
            ),
            Step::RemoveUnwanted(id) => (
                MembershipRequest::Remove(id),
                id,
                "removed a member whose pod has stopped and is beyond --replicas-file",
            ),
        };
        match shard.ask(request).await {
            Ok(_) => tracing::info!(member = %id, replicas = leader.replicas, "{done}"),
            Err(Refusal::Membership(MembershipRefusal::LearnerNotReady)) => {
                return Ok(PAUSE_WAITING);
            }
            Err(error) => return Err(error.into()),
        }
        Ok(PAUSE_BUSY)
    }

    fn describe(&self, member: &Member, figures: &Figures) -> (Listed, Role) {
        let listed = Listed {
            id: member.id,
            ordinal: self.set.ordinal_of(&member.peer_urls),
            has_started: !member.name.is_empty(),
        };
        let mut lags = figures.members.iter();
        let lag = lags.find_map(|&(id, lag)| lag.filter(|_| id == member.id));
        let is_in_sync = listed.has_started && lag.is_some_and(|lag| lag <= PROMOTION_LAG_MAX);
        match member.is_learner {
            true => (listed, Role::Learner { is_in_sync }),
            false => (listed, Role::Voter),
        }
    }
}
