//! Users and roles for the watch of a backup, which asks for them with the filter [`watch::USERS`].
//!
//! No event reaches the client before the users that were in force at its commit. A batch has only their version, so a
//! live watch that lacks this version reads from the shard. The users have password hashes, so each version is sent only
//! if the caller has the role root in that version.

use kontiki_engine::keyspace::auth::{AuthTable, Principal};
use kontiki_engine::shard::event::Changes;
use kontiki_engine::shard::watch::State;
use kontiki_etcd::api::pb::Message as _;
use kontiki_etcd::api::pb::etcdserverpb::WatchResponse;
use kontiki_etcd::api::pb::mvccpb::{Event, KeyValue};
use kontiki_etcd::api::watch::{self, WatchRefusal};
use kontiki_etcd::backup::auth::Rows;

use super::Watches;
use super::hub::{Hub, Watch};
use crate::calls::edge::Edge;

pub(super) struct SentUsers {
    /// User that has created the watch.
    caller: Option<Principal>,
    /// Version that the client has; zero for none.
    version: u64,
}

impl SentUsers {
    /// `first` is the shard's response to the creation of the watch.
    pub(super) fn new(first: &Changes) -> Box<SentUsers> {
        let caller = first.user.clone();
        Box::new(SentUsers { caller, version: 0 })
    }
}

impl Watch {
    /// Returns whether the client wants the users, and may lack this version.
    pub(super) fn lacks_users(&self, version: Option<u64>) -> bool {
        let lacks = |sent: &SentUsers| version.is_none_or(|version| version > sent.version);
        self.users.as_deref().is_some_and(lacks)
    }

    /// Returns the users that must be sent before these changes.
    pub(super) fn unsent_users<'a>(&self, changes: &'a Changes) -> Option<&'a AuthTable> {
        let table = changes.auth.as_deref();
        // The users of a large revision are sent between its measurement and its first piece.
        let is_between = !self.cursor.is_measuring() && !self.cursor.is_sending();
        table.filter(|table| is_between && self.lacks_users(Some(table.version())))
    }
}

impl Watches {
    /// Sends the users of a shard's response, if the client lacks them. Returns false if it has ended the watch instead.
    pub(super) fn send_users(
        &self,
        edge: &Edge,
        hub: &mut Hub,
        number: u32,
        changes: &Changes,
    ) -> bool {
        let watch = hub
            .watches
            .get_mut(&number)
            .expect("the caller has found it");
        let (Some(table), Some(sent)) = (watch.unsent_users(changes), &mut watch.users) else {
            return true;
        };
        if let Err(error) = table.check_root(sent.caller.as_ref()) {
            self.cancel_because(edge, hub, number, WatchRefusal::Auth(error).to_string());
            return false;
        }
        sent.version = table.version();
        let (stream, header) = (watch.stream, hub.sources[watch.shard.place()].header);
        let response = response(watch.id, table);
        hub.respond(edge, header, stream, response);
        true
    }

    /// Sends the users of a read for progress to a stream's first watch, if there is room. So they arrive without writes.
    pub(super) fn send_idle_users(
        &self,
        edge: &Edge,
        hub: &mut Hub,
        stream: u32,
        changes: &Changes,
    ) {
        if let Some(stream) = hub.streams.get(&stream)
            && let Some(&number) = stream.watches.values().next()
            && let Some(watch) = hub.watches.get(&number)
            && let Some(table) = watch.unsent_users(changes)
            && (table.is_enabled() || !stream.needs_login(edge))
            && watch.cursor.state() == State::Live
            && !stream.is_full(edge)
            && hub.memory.has_room(edge, table.size_bytes())
        {
            self.send_users(edge, hub, number, changes);
        }
    }
}

fn response(watch_id: i64, table: &AuthTable) -> WatchResponse {
    let event = Event {
        r#type: watch::USERS,
        kv: Some(KeyValue {
            version: table.version().cast_signed(),
            value: Rows::of(table).encode_to_vec().into(),
            ..KeyValue::default()
        }),
        prev_kv: None,
    };
    WatchResponse {
        watch_id,
        events: vec![event],
        ..WatchResponse::default()
    }
}
