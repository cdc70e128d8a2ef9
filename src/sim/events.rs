//! Kinds of events that shards were sent. A new kind does not compile until it is listed here, and then a test demands it.

use kontiki_engine::shard::event::Event;

macro_rules! kinds {
    ($($kind:ident,)+) => {
        enum Kind {
            $($kind,)+
        }

        const NAMES: &[&str] = &[$(stringify!($kind),)+];

        fn kind_of(event: &Event<'_>) -> Kind {
            match event {
                $(Event::$kind { .. } => Kind::$kind,)+
            }
        }
    };
}

kinds! {
    Requests,
    Answered,
    CommitDurable,
    SegmentOpened,
    SegmentPrepared,
    SegmentRefused,
    Peer,
    PeerDisconnected,
    PeerSilent,
    PeerStalled,
    KnownMembersStored,
    LevelStored,
    LogRead,
    Tick,
    LogIdle,
    LogDamaged,
    SegmentLost,
    CheckpointDamaged,
    CheckpointBlock,
    CheckpointDurable,
    CheckpointRead,
    CheckpointFailed,
    CheckpointRoom,
    JobDone,
    Continue,
    HandOver,
    Stop,
}

/// Set of kinds of events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventKinds(u64);

impl EventKinds {
    /// Returns the names of the kinds that are not in the set.
    #[must_use]
    pub fn missing(self) -> Vec<&'static str> {
        let places = (0..NAMES.len()).filter(|place| self.0 & (1 << place) == 0);
        places.map(|place| NAMES[place]).collect()
    }

    pub(super) fn insert(&mut self, event: &Event<'_>) {
        self.0 |= 1 << kind_of(event) as u32;
    }

    pub(super) fn extend(&mut self, other: EventKinds) {
        self.0 |= other.0;
    }
}
