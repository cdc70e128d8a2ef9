//! Names and segments of a continuous backup. The files are included, because the command line does not export them.

#[path = "../../../src/cli/changes/revision.rs"]
#[expect(dead_code, reason = "only the messages are used here")]
pub(crate) mod changes;
#[path = "../../../src/cli/backup/archive/name.rs"]
#[expect(dead_code, reason = "only the parser is used here")]
mod name;
#[path = "../../../src/cli/backup/archive/segment.rs"]
mod segment;

use kontiki_etcd::api::pb::mvccpb::KeyValue;

use self::changes::Revision;
use self::name::Name;
use self::segment::{Form, Segment, seal, unseal};

pub(crate) fn check(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    assert!(Name::parse(&text).is_none_or(|name| name.to_string() == text));
    drop(unseal("name", data.to_vec()));
    for form in [Form::Plain, Form::Zstd] {
        let sealed = seal("name", form, data.to_vec());
        assert_eq!(unseal("name", sealed), Some((form, data.to_vec())));
    }
    if let Some(segment) = Segment::decode(data.to_vec(), 2..=2) {
        let again = prost::Message::encode_to_vec(&segment);
        assert_eq!(Segment::decode(again, 2..=2), Some(segment));
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let change = KeyValue {
        key: "k".into(),
        mod_revision: 2,
        ..KeyValue::default()
    };
    let revision = Revision {
        number: 2,
        changes: vec![change],
        ..Revision::default()
    };
    let segment = Segment {
        revisions: vec![revision],
        ..Segment::default()
    };
    vec![
        prost::Message::encode_to_vec(&segment),
        b"1-shard-0-000000000002-000000000009-77.changes".to_vec(),
        b"1-snapshot-2-shard-0-00003.part".to_vec(),
    ]
}
