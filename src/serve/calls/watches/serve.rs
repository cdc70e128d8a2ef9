//! Task that hands responses of the shards and committed changes to the watches of a core, in slices.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

use kontiki_engine::shard::event::Answer;
use kontiki_runtime::io::executor::note_heavy_work;

use super::round::{Batches, Slice};
use crate::calls::edge::Edge;
use crate::limits::{EDGE_PIECE_PAUSE, WATCH_LEADER_LOOK, WATCH_ROUND_PAUSE};

/// Serves the watches of a core, as long as the core lives.
pub async fn serve_watches(edge: Rc<Edge>) {
    let watches = &edge.watches;
    let mut answers: Vec<Answer> = Vec::new();
    let mut batches = Batches::default();
    let mut pause: Option<Pin<Box<dyn Future<Output = ()>>>> = None;
    let mut sweep_pause: Option<Pin<Box<dyn Future<Output = ()>>>> = None;
    let mut look: Option<Pin<Box<dyn Future<Output = ()>>>> = None;
    let mut notify: Option<Pin<Box<dyn Future<Output = ()>>>> = None;
    poll_fn(|cx| {
        let mut slice = Slice::default();
        loop {
            let mut progressed = false;
            // Answers first: a watch that has caught up is then live for the changes that follow.
            if watches.session.poll_answers(cx, &mut answers).is_ready() {
                for answer in answers.drain(..) {
                    watches.take_answer(&edge, answer);
                }
                progressed = true;
            }
            pause.take_if(|timer| timer.as_mut().poll(cx).is_ready());
            if pause.is_none()
                && batches.queue.is_empty()
                && let Poll::Ready(changes) = edge.router.poll_changes(cx)
            {
                batches.queue.extend(changes);
                progressed = true;
            }
            let has_batches = pause.is_none() && !batches.queue.is_empty();
            if has_batches && watches.demand.is_held(watches.core) {
                pause = Some(edge.clock.sleep(WATCH_ROUND_PAUSE));
                progressed = true;
            } else if has_batches {
                watches.distribute(&edge, &mut batches, &mut slice);
                let span = match slice.is_spent() {
                    true => {
                        note_heavy_work();
                        Some(EDGE_PIECE_PAUSE)
                    }
                    false => {
                        (slice.has_sent && batches.queue.is_empty()).then_some(WATCH_ROUND_PAUSE)
                    }
                };
                if let Some(span) = span {
                    slice = Slice::default();
                    pause = Some(edge.clock.sleep(span));
                }
                progressed = true;
            }
            sweep_pause.take_if(|timer| timer.as_mut().poll(cx).is_ready());
            if sweep_pause.is_none() && watches.sweep(&edge) {
                sweep_pause = Some(edge.clock.sleep(EDGE_PIECE_PAUSE));
                progressed = true;
            }
            let has_changed = watches.changed.poll_rung(cx).is_ready();
            progressed |= has_changed;
            // A question that is refused after its stream has closed holds its place until the next look.
            if look.is_none() && (has_changed || !watches.hub.borrow().refused.is_empty()) {
                look = Some(edge.clock.sleep(WATCH_LEADER_LOOK));
            }
            if look
                .as_mut()
                .is_some_and(|look| look.as_mut().poll(cx).is_ready())
            {
                look = watches
                    .look(&edge)
                    .then(|| edge.clock.sleep(WATCH_LEADER_LOOK));
                progressed = true;
            }
            if notify.is_none() && look.is_some() {
                notify = Some(edge.clock.sleep(edge.config.watch_notify_interval));
            }
            if notify
                .take_if(|timer| timer.as_mut().poll(cx).is_ready())
                .is_some()
            {
                watches.begin_notifying(&edge);
                progressed = true;
            }
            if !progressed {
                watches.settle(&edge);
                watches
                    .backlog
                    .update(&edge, &watches.hub.borrow(), !batches.queue.is_empty());
                return Poll::<()>::Pending;
            }
        }
    })
    .await;
}
