//! Stalls that limit the advised timeout, from the recordings of the members.

use kontiki_client::Client;
use kontiki_client::advice::timeouts::Delays;
use kontiki_client::metrics::Metrics;
use kontiki_stalls::{Cause, Class, Id, Incident, Request, Span};

use crate::connect::stalls::Recordings;

/// Causes that delay heartbeats or syncs. Jobs of several turns do not.
const CAUSES: [Cause; 5] = [
    Cause::Pause,
    Cause::Cpu,
    Cause::LongTurn,
    Cause::Steal,
    Cause::Disk,
];

/// Returns the stalls from the longest down, or `None` if no long delay decides the advice or recordings are missing.
pub(super) fn limiting(
    members: &mut [Client],
    pages: &[(String, Metrics)],
    delays: &Delays,
) -> Option<Vec<Incident>> {
    let (delay_ms, seconds) = (delays.limiting_ms()?, delays.recent.as_ref()?.seconds);
    let recordings = Recordings::fetch(members, (seconds + 1.0) as usize)?;
    let ids = pages.iter().filter_map(|(_, page)| leader_id(page));
    let leaders = Vec::from_iter(ids.map(|id| recordings.timeline.name(id)));
    let stalls = explaining(&recordings, &leaders, delay_ms);
    // A member without a recording may have had the stall.
    (!stalls.is_empty() || recordings.missing.is_empty()).then_some(stalls)
}

/// Returns the stalls that can have caused a delay between the leader and a majority.
fn explaining(recordings: &Recordings, leaders: &[String], delay_ms: f64) -> Vec<Incident> {
    let timeline = &recordings.timeline;
    timeline.incidents_where(recordings.now_us, |stall| {
        // An entry waits for two syncs at most. A longer wait is not among the measured delays.
        let is_measured = stall.cause != Cause::Disk || stall.longest_ms <= 3.0 * delay_ms;
        // Without writes, a leader records a member that is down only after an election timeout.
        let may_be_needed = !recordings.missing.is_empty() && stall.longest_ms <= 2.0 * delay_ms;
        CAUSES.contains(&stall.cause)
            && is_measured
            && stall.longest_ms >= delay_ms / 2.0
            && (leaders.contains(&stall.member)
                || may_be_needed
                || has_delayed_majority(recordings, stall))
    })
}

fn leader_id(page: &Metrics) -> Option<Id> {
    page.member_id()
        .map(Id)
        .filter(|_| page.sum("etcd_server_is_leader") > Some(0.0))
}

/// Returns whether a write would have waited for a follower's stall. It does not wait for a spare follower.
fn has_delayed_majority(recordings: &Recordings, stall: &Incident) -> bool {
    let end_us = recordings.now_us - (stall.age_seconds * 1e6) as i64;
    let begin_us = end_us - (stall.longest_ms * 1e3) as i64;
    let write = Request {
        member: None,
        shard: None,
        class: Class::Write,
        span: Span { begin_us, end_us },
    };
    let timeline = &recordings.timeline;
    let blame = timeline.blame_at(&write, begin_us.midpoint(end_us));
    blame.is_some_and(|blame| timeline.name(blame.member) == stall.member)
}

#[cfg(test)]
mod tests {
    use kontiki_stalls::{Recording, Stall, Timeline};

    use super::*;

    /// Goal: the long wait for the first log file does not hide a later slow sync of the same member.
    #[test]
    fn longer_stall_hides_none() {
        let disk = |begin_us, end_us| Stall::new(Cause::Disk, Span { begin_us, end_us });
        let now_us = 9_000_000;
        let recording = Recording {
            id: Id(1),
            name: "m1".to_owned(),
            now_us,
            stalls: vec![disk(0, 1_200_000), disk(5_000_000, 5_250_000)],
            ..Recording::default()
        };
        let mut timeline = Timeline::default();
        timeline.add(recording, 0);
        let recordings = Recordings {
            timeline,
            now_us,
            seconds: 9,
            missing: Vec::new(),
            lacks_member_list: false,
        };
        let stalls = explaining(&recordings, &["m1".to_owned()], 220.0);
        let lengths_ms = Vec::from_iter(stalls.iter().map(|stall| stall.longest_ms as u64));
        assert_eq!(lengths_ms, [250]);
    }
}
