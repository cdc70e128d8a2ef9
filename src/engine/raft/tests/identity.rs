//! Messages from data directories that replace others.

use super::*;
use crate::base::limits::RAFT_MEMBERS_MAX;

/// Goal: a leader elected from another directory than the one stored here is followed, because the entry that names its
/// directory comes from that leader. It gets no vote. Once the group has committed a directory, messages from others
/// are ignored.
#[test]
fn leader_of_another_directory() {
    let other_directory = |body| Message {
        term: Term(5),
        incarnation: Incarnation(99),
        body,
    };
    let heartbeat = Body::Heartbeat(Heartbeat {
        commit: Index(0),
        sent: Instant(0),
        context: None,
        digest: None,
    });
    let question = Body::VoteRequest(VoteRequest {
        pre: false,
        term: Term(5),
        last: Position {
            term: Term(4),
            index: Index(9),
        },
        transfer: false,
    });
    let check = |committed: Option<u128>, body: Body, expected: Option<MemberId>| {
        let mut config = config(&[ME, LEADER, OTHER]);
        let committed = committed.map(|incarnation| (LEADER, Incarnation(incarnation)));
        config.memberships[0].1.incarnations.extend(committed);
        let mut raft = Raft::new(config, HardState::default(), LogTerms::default(), Index(0));
        let mut outputs = Vec::new();
        raft.step(LEADER, other_directory(body), Instant(1), &mut outputs);
        assert_eq!(raft.leader(), expected, "{committed:?}: {outputs:?}");
        let heard = expected.is_some();
        assert_eq!(raft.term() == Term(5), heard, "{committed:?}: {outputs:?}");
        // Forwarded requests and checkpoints are accepted like its heartbeats.
        assert_eq!(
            raft.accepts_from(LEADER, Incarnation(99)),
            heard,
            "{committed:?}"
        );
        // Its connection was accepted before, if it claimed to be committed.
        let known = committed.map(|(_, incarnation)| incarnation);
        let lets_in = known.is_none_or(|known| known == Incarnation(99));
        let peer_incarnations = raft.peer_incarnations();
        assert_eq!(
            peer_incarnations.admit(LEADER, Incarnation(99), true),
            lets_in
        );
        assert_eq!(
            peer_incarnations.admit(LEADER, Incarnation(99), false),
            known.is_some() && lets_in
        );
        // The acceptance ends with the term.
        if known.is_none() {
            let newer = Message {
                term: Term(6),
                incarnation: Incarnation(OTHER.0.into()),
                body: Body::NewerTerm,
            };
            raft.step(OTHER, newer, Instant(2), &mut outputs);
            assert!(!raft.accepts_from(LEADER, Incarnation(99)));
        }
    };
    check(None, heartbeat.clone(), Some(LEADER));
    check(Some(8), heartbeat.clone(), None);
    check(Some(99), heartbeat, Some(LEADER));
    check(None, question, None);
}

/// Goal: a confirmed member exits only if most other voters know another directory, and only while its log does not name
/// its own. An entry that may not be committed yet, as after a start, is enough.
#[test]
fn refused_though_its_log_names_it() {
    let check = |named_at: Option<u64>, commit: u64, last: u64, expected: &[Output]| {
        let mut config = config(&[ME, LEADER, OTHER]);
        if let Some(at) = named_at {
            let named = config.memberships[0].1.after(&Change::Incarnation(ME, OWN));
            config
                .memberships
                .push((Index(at), named.expect("a change")));
        }
        let mut terms = LogTerms::default();
        for _ in 0..last {
            terms.append(Term(1), 10);
        }
        let recovered = HardState {
            term: Term(1),
            vote: None,
            commit: Index(commit),
        };
        let mut raft = Raft::new(config, recovered, terms, Index(last));
        let mut rejected_by = |from: MemberId| {
            let refused = Message {
                term: Term(0),
                incarnation: Incarnation(from.0.into()),
                body: Body::IdentityRejected { incarnation: OWN },
            };
            outputs(|out| raft.step(from, refused, Instant(1), out))
        };
        assert_eq!([rejected_by(OTHER), rejected_by(OTHER)], [[], []]);
        let seen = rejected_by(LEADER);
        assert_eq!(seen, expected, "{named_at:?} of {last}, {commit} committed");
        // An entry that may still be cut off allows no claim to be committed.
        let committed = named_at.is_some_and(|at| at <= commit);
        assert_eq!(raft.peer_incarnations().own_committed, committed);
    };
    check(None, 3, 3, &[Output::IncarnationRejected]);
    check(Some(2), 3, 3, &[]);
    check(Some(2), 1, 3, &[]);
}

/// Creates a member that starts with one entry, and does not know whether it is committed.
fn with_one_entry(config: Config) -> Raft {
    let mut terms = LogTerms::default();
    terms.append(Term(1), 10);
    let recovered = HardState {
        term: Term(1),
        ..HardState::default()
    };
    Raft::new(config, recovered, terms, Index(1))
}

/// Goal: a member whose log removes it, without proof that this is committed, still has the directory that the group
/// has committed.
#[test]
fn refused_while_it_is_removed() {
    let mut config = config(&[ME, LEADER, OTHER]);
    config.memberships[0].1.incarnations.insert(ME, OWN);
    let removed = config.memberships[0].1.after(&Change::Remove(ME));
    config
        .memberships
        .push((Index(1), removed.expect("a change")));
    let mut raft = with_one_entry(config);
    let refused = Body::IdentityRejected { incarnation: OWN };
    assert_eq!(say(&mut raft, OTHER, refused, Instant(1)), []);
}

/// Goal: an empty directory that met a member's lost directory first accepts the right one as soon as any member names
/// it, and drops the confirmation of the lost one.
#[test]
fn met_the_lost_directory_first() {
    let [lost, right] = [Incarnation(88), Incarnation(LEADER.0.into())];
    let mut config = config(&[ME, LEADER, OTHER, MemberId(10), MemberId(11)]);
    config.confirmed = false;
    config.incarnations.insert(LEADER, lost);
    let mut raft = Raft::new(config, HardState::default(), LogTerms::default(), Index(0));
    let confirms = |raft: &mut Raft, from: MemberId, by: Incarnation, committed: &[_]| {
        let voters = Voters {
            changed_at: Index(5),
            ids: [ME, LEADER, OTHER, MemberId(10), MemberId(11)].into(),
            committed: committed.into(),
        };
        let message = Message {
            term: Term(0),
            incarnation: by,
            body: Body::IdentityConfirmed {
                incarnation: OWN,
                voters,
            },
        };
        outputs(|out| raft.step(from, message, Instant(1), out))
    };
    let of_other = Incarnation(OTHER.0.into());
    assert_eq!(confirms(&mut raft, LEADER, lost, &[]), []);
    let learn = Output::LearnIncarnation {
        member: LEADER,
        incarnation: right,
    };
    let committed = [(LEADER, right), (OTHER, of_other)];
    assert_eq!(confirms(&mut raft, OTHER, of_other, &committed), [learn]);
    // The first incarnation is written to disk too late to count.
    raft.incarnation_durable(LEADER, lost);
    assert!(!raft.accepts_from(LEADER, right));
    raft.incarnation_durable(LEADER, right);
    assert!(raft.accepts_from(LEADER, right));
    assert!(!raft.accepts_from(LEADER, lost));
    assert_eq!(
        confirms(&mut raft, MemberId(10), Incarnation(10), &committed),
        []
    );
    let seen = confirms(&mut raft, LEADER, right, &committed);
    assert_eq!(seen, [Output::IdentityConfirmed]);
}

/// Goal: a member with a confirmed directory and without a leader keeps asking while a voter's stored directory may be
/// a lost one, and accepts the right one as soon as a member names it. Reports by invented senders, or of more
/// directories than possible, change nothing.
#[test]
fn learns_of_a_lost_directory_later() {
    let [lost, right] = [Incarnation(88), Incarnation(LEADER.0.into())];
    let late = Instant(0) + Duration::from_secs(3);
    let member = |committed: Option<Incarnation>| {
        let mut config = config(&[ME, LEADER, OTHER]);
        config.incarnations.insert(LEADER, lost);
        for id in [LEADER, OTHER] {
            let of = committed.map(|right| match id {
                LEADER => right,
                _ => Incarnation(id.0.into()),
            });
            let in_force = &mut config.memberships[0].1.incarnations;
            in_force.extend(of.map(|of| (id, of)));
        }
        let mut raft = Raft::new(config, HardState::default(), LogTerms::default(), Index(0));
        raft.tick(Instant(0), &mut Vec::new());
        raft
    };
    let asks = |raft: &mut Raft, now: Instant| {
        let is_question = |output: &Output| {
            matches!(output, Output::Send { to: OTHER, message }
                if message.body == Body::IdentityRequest)
        };
        outputs(|out| raft.tick(now, out)).iter().any(is_question)
    };
    assert!(
        !asks(&mut member(Some(right)), late),
        "all incarnations are committed"
    );
    let mut raft = member(None);
    assert!(!asks(&mut raft, Instant(0) + Duration::from_secs(1)));
    assert!(asks(&mut raft, late));

    let says = |raft: &mut Raft, from: MemberId, committed: Vec<(MemberId, Incarnation)>| {
        let voters = Voters {
            changed_at: Index(5),
            ids: [ME, LEADER, OTHER].into(),
            committed,
        };
        let body = Body::IdentityConfirmed {
            incarnation: OWN,
            voters,
        };
        let said = say(raft, from, body, late);
        if let [
            Output::LearnIncarnation {
                member,
                incarnation,
            },
        ] = said[..]
        {
            raft.incarnation_durable(member, incarnation);
        }
        said
    };
    let invented = MemberId(55);
    let learn = |member, incarnation| Output::LearnIncarnation {
        member,
        incarnation,
    };
    let known = learn(invented, Incarnation(invented.0.into()));
    assert_eq!(says(&mut raft, invented, Vec::new()), [known]);
    assert_eq!(says(&mut raft, invented, vec![(LEADER, right)]), []);
    let too_many = vec![(LEADER, right); RAFT_MEMBERS_MAX + 1];
    assert_eq!(says(&mut raft, OTHER, too_many), []);
    assert!(!raft.accepts_from(LEADER, right));
    let reported_voters = says(&mut raft, OTHER, vec![(LEADER, right)]);
    assert_eq!(reported_voters, [learn(LEADER, right)]);
    assert!(raft.accepts_from(LEADER, right) && !raft.accepts_from(LEADER, lost));
}

/// Goal: an uncommitted entry that names a lost directory holds up no election either: once a member has named the
/// committed one, and that is stored, its messages are accepted.
#[test]
fn learns_of_a_lost_directory_that_an_entry_names() {
    let [lost, right] = [Incarnation(88), Incarnation(LEADER.0.into())];
    let late = Instant(0) + Duration::from_secs(3);
    let check = |stored: Option<Incarnation>| {
        let mut config = config(&[ME, LEADER, OTHER]);
        config.incarnations.remove(&LEADER);
        config.incarnations.extend(stored.map(|of| (LEADER, of)));
        let committed = &mut config.memberships[0].1;
        // Only the leader's incarnation is in doubt.
        committed
            .incarnations
            .insert(OTHER, Incarnation(OTHER.0.into()));
        let mut named = committed.clone();
        named.incarnations.insert(LEADER, lost);
        config.memberships.push((Index(1), named));
        let mut raft = with_one_entry(config);
        raft.tick(Instant(0), &mut Vec::new());
        assert!(raft.accepts_from(LEADER, lost) && !raft.accepts_from(LEADER, right));
        let asked = outputs(|out| raft.tick(late, out));
        let asks = |output: &Output| {
            matches!(output, Output::Send { to: OTHER, message }
                if message.body == Body::IdentityRequest)
        };
        assert!(asked.iter().any(asks), "{stored:?}: {asked:?}");

        let body = Body::IdentityConfirmed {
            incarnation: OWN,
            voters: Voters {
                changed_at: Index(1),
                ids: [ME, LEADER, OTHER].into(),
                committed: vec![(LEADER, right)],
            },
        };
        let before = (raft.peer_incarnations(), raft.peer_incarnations_version());
        let seen = outputs(|out| raft.step(OTHER, of(OTHER, 1, body), late, out));
        // Connections follow the version.
        assert_ne!(raft.peer_incarnations(), before.0, "{stored:?}");
        assert_ne!(raft.peer_incarnations_version(), before.1, "{stored:?}");
        let learnt = seen.contains(&Output::LearnIncarnation {
            member: LEADER,
            incarnation: right,
        });
        assert_eq!(learnt, stored != Some(right), "{stored:?}: {seen:?}");
        assert_eq!(raft.accepts_from(LEADER, right), stored == Some(right));
        raft.incarnation_durable(LEADER, right);
        assert!(raft.accepts_from(LEADER, right) && !raft.accepts_from(LEADER, lost));
        let peer_incarnations = raft.peer_incarnations();
        assert!(
            peer_incarnations.admit(LEADER, right, false)
                && !peer_incarnations.admit(LEADER, lost, false)
        );
        assert_eq!(peer_incarnations.stored.get(&LEADER), Some(&right));
    };
    check(Some(lost));
    check(Some(right));
    check(None);
}

/// Goal: an impossible message about the log or the leader is dropped with a notice, and changes nothing, if the group
/// has not committed the sender's directory.
#[test]
fn lies_of_an_invented_directory() {
    let invented = MemberId(55);
    let now = Instant(1);
    // Entries 1 to 3 are of term 2, and the second is committed. The leader of term 3 has sent the fourth.
    let follower = |released: u64| {
        let mut terms = LogTerms::default();
        for _ in 0..3 {
            terms.append(Term(2), 10);
        }
        let recovered = HardState {
            term: Term(2),
            vote: None,
            commit: Index(2),
        };
        let mut config = config(&[ME, LEADER, OTHER]);
        let of_invented = Incarnation(invented.0.into());
        config.incarnations.insert(invented, of_invented);
        config.memberships[0]
            .1
            .incarnations
            .insert(LEADER, Incarnation(LEADER.0.into()));
        let mut raft = Raft::new(config, recovered, terms, Index(3));
        let append = append_of((2, 3), &[3], 2);
        outputs(|out| raft.step(LEADER, of(LEADER, 3, append), now, out));
        assert_eq!((raft.leader(), raft.last_index()), (Some(LEADER), Index(4)));
        raft.log_released(Index(released));
        raft
    };
    let check = |released: u64, term: u64, body: Body, is_forged: bool| {
        let mut raft = follower(released);
        let before = (raft.term(), raft.leader(), raft.log().clone());
        let message = of(invented, term, body.clone());
        let seen = outputs(|out| raft.step(invented, message, now, out));
        let refused = Output::PeerRejected {
            member: invented,
            incarnation: Incarnation(invented.0.into()),
            why: PeerError::Forged,
        };
        assert_eq!(seen == [refused], is_forged, "{body:?}: {seen:?}");
        let after = (raft.term(), raft.leader(), raft.log().clone());
        assert_eq!(before == after, is_forged, "{body:?}");
    };
    let heartbeat = Body::Heartbeat(Heartbeat {
        commit: Index(0),
        sent: now,
        context: None,
        digest: None,
    });
    // Another member leads in this term; in a later term any member may.
    check(0, 3, heartbeat.clone(), true);
    check(0, 3, append_of((3, 4), &[3], 0), true);
    check(0, 4, heartbeat, false);
    // An entry at or before the commit index is replaced, and then only later ones.
    check(0, 4, append_of((2, 1), &[4], 0), true);
    check(0, 4, append_of((1, 2), &[4], 0), true);
    check(0, 4, append_of((2, 2), &[4], 0), false);
    // The same for entries that were released since.
    check(2, 4, append_of((1, 1), &[1, 1, 1, 1], 0), true);
    check(2, 4, append_of((1, 1), &[2, 4], 0), false);

    // An invented sender leads first, in a later term. The real leader is followed all the same.
    let mut raft = follower(0);
    for (from, prev, entries) in [(invented, (3, 4), &[4, 4]), (LEADER, (3, 4), &[3, 5])] {
        let message = of(from, 5, append_of(prev, entries, 0));
        raft.step(from, message, now, &mut Vec::new());
        assert_eq!(raft.leader(), Some(from));
    }
    let end = Position {
        term: Term(5),
        index: Index(6),
    };
    assert_eq!(raft.log().last(), end);
}

fn of(member: MemberId, term: u64, body: Body) -> Message {
    Message {
        term: Term(term),
        incarnation: Incarnation(member.0.into()),
        body,
    }
}

/// Returns an append of entries with these terms after the position `prev`.
fn append_of(prev: (u64, u64), terms: &[u64], commit: u64) -> Body {
    let mut entries = Entries::default();
    for &term in terms {
        entries.push(Term(term), 10);
    }
    Body::Append(Append {
        prev: Position {
            term: Term(prev.0),
            index: Index(prev.1),
        },
        entries,
        commit: Index(commit),
        probe: true,
    })
}

/// Goal: a member that knows its peers only from the log stores one of them, and only once.
#[test]
fn one_peer_is_stored() {
    let mut config = config(&[ME, LEADER]);
    config.memberships[0].1.incarnations = std::mem::take(&mut config.incarnations);
    let mut raft = Raft::new(config, HardState::default(), LogTerms::default(), Index(0));
    let stored = Output::LearnIncarnation {
        member: LEADER,
        incarnation: Incarnation(LEADER.0.into()),
    };
    assert!(outputs(|outputs| raft.tick(Instant(1), outputs)).contains(&stored));
    assert!(!outputs(|outputs| raft.tick(Instant(2), outputs)).contains(&stored));
}
