//! End of a run: the faults end, the cluster must serve again, and its members must agree.

use super::{Promise, Verdict, broken};
use crate::clients::workload::Workload;
use crate::cluster::{Cluster, Phase};
use crate::member::{member_id, member_number};
use crate::trace::What;

impl Cluster {
    pub(crate) fn calm(&mut self) -> Verdict {
        self.phase = Phase::Calm { since: self.now };
        self.line(0, What::Calm);
        self.meet_all();
        self.mend();
        for number in self.present() {
            self.relieve(number);
        }
        self.plan_calm_hang();
        Ok(())
    }

    /// Asks every member for the whole store, once no other request is under way.
    pub(crate) fn last_reads(&mut self) -> Verdict {
        self.all_answered()?;
        self.note_last_changes();
        for number in self.serving() {
            self.ask(number, Workload::everything(), "everything", true)?;
        }
        Ok(())
    }

    fn all_answered(&self) -> Verdict {
        self.operator_is_answered()?;
        if let Some((operation, asked)) = self.asked.first_key_value() {
            return Err(broken(
                Promise::Liveness,
                format_args!(
                    "request {operation} at member {} was never answered",
                    asked.member
                ),
            ));
        }
        Ok(())
    }

    pub(crate) fn finish(&mut self) -> Verdict {
        self.line(0, What::Over);
        self.all_answered()?;
        self.members_are_equal()?;
        self.is_upgraded()?;
        for number in self.present() {
            self.gone_if_removed(number)?;
        }
        self.v2_is_complete()?;
        self.watches_are_complete()
    }

    /// Checks that all members have committed their whole logs, up to the same index, with the same users and roles. The
    /// keys were compared at each commit.
    fn members_are_equal(&self) -> Verdict {
        let committed = self.replicas.committed_index();
        let mut first_auth = None;
        for number in self.serving() {
            let shard = self.members[number]
                .process
                .as_ref()
                .map(|process| &process.shard);
            let reached = shard.map(|shard| {
                [
                    shard.keyspace().committed_index(),
                    shard.raft().last_index(),
                ]
            });
            if reached != Some([committed; 2]) {
                return Err(broken(
                    Promise::Liveness,
                    format_args!("member {number} ends at {reached:?}, the cluster at {committed}"),
                ));
            }
            let auth = shard.map(|shard| shard.cluster().auth());
            if *first_auth.get_or_insert(auth) != auth {
                return Err(broken(
                    Promise::OneHistory,
                    format_args!("member {number} ends with other users or roles: {auth:?}"),
                ));
            }
        }
        Ok(())
    }

    /// Checks that a removed member has learned of its removal, if it knows a member that could tell.
    fn gone_if_removed(&self, number: usize) -> Verdict {
        let Some(process) = &self.members[number].process else {
            return Ok(());
        };
        let known = process.shard.raft().membership().members();
        let told = known.into_iter().any(|id| self.group.contains(id));
        if told && self.group.is_removed(member_id(number)) {
            return Err(broken(
                Promise::Liveness,
                format_args!("member {number} was removed and does not know it"),
            ));
        }
        Ok(())
    }

    /// Returns the members of the cluster, as committed.
    pub(crate) fn serving(&self) -> Vec<usize> {
        let members = self.group.newest().iter();
        members.map(|member| member_number(member.id)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kontiki_engine::base::LeaseId;
    use kontiki_engine::shard::event::LeaseRequest;

    use super::*;
    use crate::cluster::{DRAIN_TIME, Next};

    /// Goal: no lease expires in the last moments of a run, when its entry might not reach all members any more.
    #[test]
    fn no_lease_expires_at_the_end() {
        let id = LeaseId(1);
        let has_lease = |cluster: &Cluster| {
            let mut processes = cluster.members.iter().flat_map(|member| &member.process);
            processes.all(|process| process.shard.keyspace().committed_leases().contains(&id))
        };
        let [mut control, mut cluster] = [(); 2].map(|()| {
            let mut cluster = Cluster::scripted(3);
            cluster.run_for(Duration::from_secs(10));
            cluster.plan_in(Duration::ZERO, Next::Watchers);
            let grant = LeaseRequest::Grant {
                id,
                ttl_seconds: 10,
            };
            assert_eq!(cluster.ask(0, grant.into(), "grant", true), Ok(()));
            cluster.run_until(has_lease);
            cluster
        });
        control.run_until(|cluster| !has_lease(cluster));
        let until_drain = control.now.since(cluster.now) - DRAIN_TIME / 2;
        let until_quiet = until_drain - 3 * cluster.conditions.patience;
        assert_eq!(cluster.run_to_end(until_quiet), Ok(()));
        assert!(cluster.now > control.now);
        assert!(has_lease(&cluster));
    }
}
