//! Fetches the recordings of a cluster's members.

use kontiki_client::{Client, in_parallel, now};
use kontiki_etcd::api::pb::etcdserverpb::MemberListRequest;
use kontiki_runtime::io::stalls::micros;
use kontiki_stalls::{Id, Recording, Timeline};

/// Recordings on the clock of this process.
pub(crate) struct Recordings {
    pub(crate) timeline: Timeline,
    pub(crate) now_us: i64,
    /// Time since the beginning of the oldest recording.
    pub(crate) seconds: i64,
    /// Names of the members without a recording.
    pub(crate) missing: Vec<String>,
    /// Set if the endpoint did not list the members, so that more may be missing.
    pub(crate) lacks_member_list: bool,
}

impl Recordings {
    /// Reads the cluster of the first endpoint with a recording, through these endpoints or else its client URLs.
    pub(crate) fn fetch(endpoints: &mut [Client], seconds: usize) -> Option<Recordings> {
        let found = in_parallel(endpoints.iter_mut(), |member| fetch(member, seconds));
        let client = &mut endpoints[found.iter().position(Option::is_some)?];
        let mut found: Vec<_> = found.into_iter().flatten().collect();
        let list = client.call(&MemberListRequest {
            linearizable: false,
        });
        let members = list.map(|list| list.members).unwrap_or_default();
        // Without the permission to list the members, all endpoints count.
        found.retain(|(of, _)| {
            members.is_empty() || members.iter().any(|member| of.id == Id(member.id))
        });
        let lacks = |found: &[(Recording, i64)], id| found.iter().all(|(of, _)| of.id != Id(id));
        let others = members.iter().filter(|member| lacks(&found, member.id));
        let others = in_parallel(others, |member| {
            member.client_ur_ls.chunks(1).find_map(|url| {
                let mut other = client.for_endpoints(url).ok()?;
                // A frozen member costs only the dial timeout.
                other.connect(other.deadline()).ok()?;
                // The URL may be for another network, and lead elsewhere from here.
                fetch(&other, seconds).filter(|(recording, _)| recording.id == Id(member.id))
            })
        });
        found.extend(others.into_iter().flatten());
        let mut all = Recordings {
            timeline: Timeline::default(),
            now_us: micros(now()),
            seconds: 0,
            missing: Vec::new(),
            lacks_member_list: members.is_empty(),
        };
        for member in members.iter().filter(|member| lacks(&found, member.id)) {
            all.timeline.set_name(Id(member.id), &member.name);
            all.missing.push(all.timeline.name(Id(member.id)));
        }
        for (recording, offset_us) in found {
            let since_us = recording.since_us.saturating_add(offset_us);
            let span_us = all.now_us.saturating_sub(since_us);
            all.seconds = all.seconds.max(span_us / 1_000_000);
            all.timeline.add(recording, offset_us);
        }
        Some(all)
    }
}

/// Returns a member's recording with the offset of its clock.
fn fetch(member: &Client, seconds: usize) -> Option<(Recording, i64)> {
    Recording::fetch(seconds as u64, |path| {
        let (_, body) = member.page(path).ok()?;
        let received_us = micros(now());
        let recording: Recording = serde_json::from_str(&body).ok()?;
        let offset_us = recording.offset_us(received_us);
        Some((recording, offset_us))
    })
}
