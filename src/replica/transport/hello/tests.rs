//! The layout of greetings, and who is wanted.

use kontiki_engine::raft::PeerIncarnations;

use super::*;

const OWN: Own = Own {
    cluster: ClusterId(0x1122_3344_5566_7788),
    member: MemberId(7),
    incarnation: Incarnation(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10),
    shard: ShardId(2),
    history: HistoryId {
        restored_from: 0,
        founding: 0,
    },
    committed: false,
    level: FeatureLevel::NEWEST,
    versions: (1, 3),
};
const OTHER: Own = Own {
    member: MemberId(8),
    incarnation: Incarnation(88),
    versions: (2, 4),
    ..OWN
};

const RESTORED: Own = Own {
    history: HistoryId {
        restored_from: 10,
        founding: 11,
    },
    ..OTHER
};

fn hello(from: Own) -> Hello {
    Hello {
        from,
        wanted: OWN.member,
        path: Path::Ordered,
        rank: 0,
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Goal: the layout of both messages is frozen, byte for byte, for every version of the protocol.
#[test]
fn golden_bytes() {
    let both = concat!(
        "02000000",
        "8877665544332211",
        "0700000000000000",
        "0900000000000000",
        "100f0e0d0c0b0a090807060504030201",
        "0001000000000000000000000000000000000000"
    );
    let from = Own {
        level: FeatureLevel(1),
        ..OWN
    };
    let hello = Hello {
        from,
        wanted: MemberId(9),
        path: Path::Bulk,
        rank: 0,
    };
    let bytes = hex(&hello.to_bytes());
    assert_eq!(bytes[..16], hex(b"KTKHELLO"));
    assert_eq!(bytes[16..152], format!("01030300{both}"));
    assert_eq!(bytes[152..], *"fc23a1bd");
    let reply = |verdict| {
        let reply = Reply { from, verdict };
        hex(&reply.to_bytes(MemberId(9)))
    };
    assert_eq!(reply(Ok(1))[..16], hex(b"KTKREPLY"));
    assert_eq!(reply(Ok(1))[16..152], format!("01030100{both}"));
    let refusals = Refusal::ALL.map(|refusal| reply(Err(refusal))[16..24].to_owned());
    let expected = [1, 2, 3, 5, 6, 7, 8, 9, 10].map(|n| format!("010300{n:02x}"));
    assert_eq!(refusals, expected);
    let committed = Own {
        committed: true,
        ..from
    };
    let hello = Hello {
        from: committed,
        ..hello
    };
    assert_eq!(hex(&hello.to_bytes())[112..116], *"0101");
    let ranked = Hello {
        rank: 0x0302,
        ..hello
    };
    assert_eq!(hex(&ranked.to_bytes())[116..120], *"0203");
    assert_eq!(Hello::parse(&ranked.to_bytes()), Ok(Some(ranked)));
    let hello = Hello {
        from: RESTORED,
        ..hello
    };
    assert_eq!(
        hex(&hello.to_bytes())[120..152],
        *"0a000000000000000b00000000000000"
    );
    assert_eq!(Hello::parse(&hello.to_bytes()), Ok(Some(hello)));
}

/// Goal: what is written is read, at once or in pieces, and no flipped bit goes unnoticed.
#[test]
fn there_and_back() {
    let committed = Own {
        committed: true,
        ..OTHER
    };
    let told = hello(committed);
    assert_eq!(Hello::parse(&told.to_bytes()), Ok(Some(told)));
    let hello = hello(OTHER);
    let bytes = hello.to_bytes();
    for count in 0..HELLO_BYTES {
        assert_eq!(Hello::parse(&bytes[..count]), Ok(None));
    }
    assert_eq!(Hello::parse(&bytes), Ok(Some(hello)));
    for bit in 0..HELLO_BYTES * 8 {
        let mut bad = bytes;
        bad[bit / 8] ^= 1 << (bit % 8);
        assert!(Hello::parse(&bad).is_err(), "bit {bit}");
    }
    for verdict in [Ok(3), Err(Refusal::OldBuild), Err(Refusal::TooMany)] {
        let reply = Reply { from: OWN, verdict };
        assert_eq!(Reply::parse(&reply.to_bytes(MemberId(1))), Ok(Some(reply)));
    }
}

/// Goal: a path without a meaning is damage, even when the checksum holds; a reason without one is that of a later
/// version.
#[test]
fn no_meaning() {
    let forged = |mut bytes: [u8; HELLO_BYTES], offset: usize| {
        bytes[offset] = 99;
        sealed(bytes)
    };
    let bytes = forged(hello(OTHER).to_bytes(), PATH_OR_CHOSEN_OFFSET);
    assert_eq!(Hello::parse(&bytes), Err(HelloError::Damaged));
    let reply = Reply {
        from: OWN,
        verdict: Ok(1),
    };
    let bytes = forged(reply.to_bytes(MemberId(1)), REFUSAL_OFFSET);
    let later = Reply {
        verdict: Err(Refusal::Unknown),
        ..reply
    };
    assert_eq!(Reply::parse(&bytes), Ok(Some(later)));
}

/// Goal: what speaks another protocol is recognised by its first bytes.
#[test]
fn foreign() {
    let check = |bytes: &[u8], expected: Foreign| {
        assert_eq!(Hello::parse(bytes), Err(HelloError::Foreign(expected)));
    };
    check(b"GET /raft/stream/message/1 HTTP/1.1\r\n", Foreign::Http);
    check(b"PRI * HTTP/2.0\r\n", Foreign::Http);
    check(b"\x16\x03\x01\x02\x00", Foreign::Tls);
    check(b"\0\x01", Foreign::Bytes(vec![0, 1]));
    check(b"KTKREPLY", Foreign::Bytes(b"KTKREPLY".to_vec()));
}

#[track_caller]
fn check(from: Own, wanted: MemberId, expected: Result<u8, Refusal>) {
    let admission = Admission {
        peer_incarnations: PeerIncarnations {
            stored: [(OTHER.member, OTHER.incarnation)].into(),
            ..PeerIncarnations::default()
        },
        ..Admission::default()
    };
    let hello = Hello {
        wanted,
        ..hello(from)
    };
    assert_eq!(hello.judge(&OWN, &admission), expected);
    // The other side of the same meeting comes to the same.
    let reply = Reply {
        from,
        verdict: hello.judge(&OWN, &admission),
    };
    if wanted == OWN.member {
        assert_eq!(reply.judge(&OWN, OTHER.member, &admission), expected);
    }
}

/// Goal: each reason not to want a connection, on both sides.
#[test]
fn refusals() {
    check(OTHER, OWN.member, Ok(3));
    check(OTHER, MemberId(9), Err(Refusal::OtherMember));
    let cluster = Own {
        cluster: ClusterId(1),
        ..OTHER
    };
    check(cluster, OWN.member, Err(Refusal::OtherCluster));
    let same = Own {
        member: OWN.member,
        ..OTHER
    };
    check(same, OWN.member, Err(Refusal::SameMember));
    let copied = Own {
        incarnation: Incarnation(89),
        ..OTHER
    };
    check(copied, OWN.member, Err(Refusal::OtherIncarnation));
    check(RESTORED, OWN.member, Err(Refusal::OtherHistory));
    let of_other_history = Reply {
        from: OWN,
        verdict: Err(Refusal::OtherIncarnation),
    };
    let restored = Admission {
        history: RESTORED.history,
        ..Admission::default()
    };
    assert_eq!(
        of_other_history.judge(&RESTORED, OWN.member, &restored),
        Err(Refusal::OtherHistory)
    );
    let committed = Own {
        committed: true,
        ..copied
    };
    check(committed, OWN.member, Ok(3));
    let old = Own {
        level: FeatureLevel(FeatureLevel::OLDEST_BUILD.0 - 1),
        ..OTHER
    };
    check(old, OWN.member, Err(Refusal::OldBuild));
    // The reason with the remedy counts, whatever the old build says about this one.
    for verdict in [Ok(3), Err(Refusal::NoCommonVersion)] {
        let judged = Reply { from: old, verdict }.judge(&OWN, old.member, &Admission::default());
        assert_eq!(judged, Err(Refusal::OldBuild));
    }
    let shard = Own {
        shard: ShardId(3),
        ..OTHER
    };
    check(shard, OWN.member, Err(Refusal::OtherShard));
    for (versions, expected) in [
        ((1, 1), Ok(1)),
        ((3, 9), Ok(3)),
        ((4, 9), Err(Refusal::NoCommonVersion)),
        ((0, 0), Err(Refusal::NoCommonVersion)),
        ((3, 2), Err(Refusal::NoCommonVersion)),
    ] {
        check(Own { versions, ..OTHER }, OWN.member, expected);
    }
    let reply = Reply {
        from: OTHER,
        verdict: Ok(4),
    };
    assert_eq!(
        reply.judge(&OWN, OTHER.member, &Admission::default()),
        Err(Refusal::NoCommonVersion)
    );
    assert_eq!(
        reply.judge(&OWN, MemberId(5), &Admission::default()),
        Err(Refusal::OtherMember)
    );
}
