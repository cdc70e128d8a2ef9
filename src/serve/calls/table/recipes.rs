//! Calls that are recipes, such as locks and hashes. The core runs them; here their messages are sent, and their memory is counted.

use std::rc::Rc;

use kontiki_etcd::api::method::{Method, Recipe};
use kontiki_etcd::api::status;

use super::{CALLS_FULL, Calls, Sink};
use crate::budget::Share;
use crate::calls::call::{Body, RecipeCall, State};
use crate::calls::recipes::{CallPlace, Recipes};
use crate::calls::watches::Output;
use crate::limits::{EDGE_CALL_BYTES, RECIPE_BYTES};

impl<S: Sink> Calls<S> {
    pub(super) fn begin_recipe(&mut self, slot: u32, recipe: Recipe) {
        self.has_written |= !matches!(
            recipe,
            Recipe::Leader(_)
                | Recipe::Observe(_)
                | Recipe::Usage(_)
                | Recipe::Hash(_)
                | Recipe::Snapshot(_)
        );
        let needs_shard = match recipe {
            Recipe::Snapshot(request) => !request.is_of_all_shards,
            _ => matches!(recipe, Recipe::Hash(_)),
        };
        if needs_shard && self.omits_shard(slot) {
            return self.end(slot, &status::NO_SHARD_NAMED);
        }
        let call = &self.calls[slot as usize];
        // The keys of the recipe repeat the name from the message.
        let recipe_bytes = RECIPE_BYTES + 4 * (call.held.1 - EDGE_CALL_BYTES);
        let place = CallPlace {
            inbox: Rc::clone(&self.inbox),
            slot,
            shard: call.shard,
            needs_leader: call.needs_leader,
            source: self.source(slot),
        };
        // Those that wait leave room for those that release.
        let share = if recipe.may_wait() {
            Share::Watches
        } else {
            Share::Calls
        };
        if !self.has_room(share, recipe_bytes) {
            return self.refuse(slot, CALLS_FULL);
        }
        let Some(recipe) = Recipes::begin(&self.edge, place, call.caller.clone(), recipe) else {
            return self.refuse(slot, "too many calls wait for locks and elections");
        };
        self.calls[slot as usize].state = State::Recipe(Box::new(RecipeCall {
            recipe,
            body: Body::default(),
            recipe_held: (share, recipe_bytes),
            is_cancelled: false,
        }));
        self.hold_recipe(slot);
    }

    /// Gets a message of a recipe ready to be sent. Returns false if there is none, or if the call has ended.
    pub(super) fn take_recipe_message(&mut self, slot: u32) -> bool {
        let State::Recipe(call) = &mut self.calls[slot as usize].state else {
            return false;
        };
        if call.is_cancelled {
            if call.recipe.has_ended() {
                self.remove(slot);
            }
            return false;
        }
        if !call.body.frame.is_empty() {
            return true;
        }
        match call.recipe.take() {
            Output::Frame(frame) => {
                call.body.frame = frame;
                return true;
            }
            Output::End(status) => self.end(slot, &status),
            Output::Nothing => self.hold_recipe(slot),
        }
        false
    }

    /// Handles the client's end of a call. The call keeps its slot until its recipe has cleaned up.
    pub(super) fn cancel_recipe(&mut self, slot: u32) {
        let State::Recipe(call) = &mut self.calls[slot as usize].state else {
            return;
        };
        if call.recipe.has_ended() {
            self.remove(slot);
        } else {
            call.is_cancelled = true;
            call.recipe.end(status::STOPPED);
        }
    }

    /// Counts what a recipe holds.
    pub(super) fn hold_recipe(&mut self, slot: u32) {
        let is_snapshot = self.calls[slot as usize].method == Method::Snapshot;
        if let State::Recipe(call) = &self.calls[slot as usize].state {
            // A snapshot books its messages in its own share.
            let queued = if is_snapshot {
                0
            } else {
                call.recipe.held_bytes()
            };
            let unsent = queued + call.body.held_bytes();
            let (share, recipe_bytes) = call.recipe_held;
            self.hold(slot, share, recipe_bytes + unsent);
        }
    }
}
