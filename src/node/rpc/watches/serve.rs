//! Task that hands responses of the shards and committed changes to the watches of a core, in slices.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use kontiki_engine::base::limits::{
    EDGE_PIECE_PAUSE, WATCH_LEADER_LOOK, WATCH_ROUND_PAUSE, WATCH_SLICE_EVENTS_MAX,
};
use kontiki_engine::shard::event::Answer;
use kontiki_engine::shard::feed::Batch;

use crate::rpc::edge::Edge;

/// Serves the watches of a core, as long as the core lives.
pub async fn serve_watches(edge: Rc<Edge>) {
    let watches = &edge.watches;
    let mut answers: Vec<Answer> = Vec::new();
    // Changes that were taken from the router, with the place where the next slice begins.
    let mut batches: VecDeque<Arc<Batch>> = VecDeque::new();
    let mut place = 0;
    let mut room = WATCH_SLICE_EVENTS_MAX;
    let mut pause: Option<Pin<Box<dyn Future<Output = ()>>>> = None;
    let mut look: Option<Pin<Box<dyn Future<Output = ()>>>> = None;
    let mut notify = edge.clock.sleep(edge.config.watch_notify_interval);
    poll_fn(|cx| {
        loop {
            let mut progressed = false;
            // Answers first: a watch that has caught up is then live for the changes that follow.
            if watches.session.poll_answers(cx, &mut answers).is_ready() {
                for answer in answers.drain(..) {
                    watches.take_answer(&edge, answer);
                }
                progressed = true;
            }
            if let Some(timer) = &mut pause
                && timer.as_mut().poll(cx).is_ready()
            {
                pause = None;
            }
            if pause.is_none()
                && batches.is_empty()
                && let Poll::Ready(changes) = edge.router.poll_changes(cx)
            {
                batches.extend(changes);
                progressed = true;
            }
            if pause.is_none()
                && let Some(batch) = batches.front()
            {
                let rest = watches.distribute(&edge, batch, place, &mut room);
                place = rest.unwrap_or(0);
                if rest.is_none() {
                    batches.pop_front();
                }
                let has_sent = room < WATCH_SLICE_EVENTS_MAX;
                let span = match room {
                    0 => Some(EDGE_PIECE_PAUSE),
                    _ => (has_sent && batches.is_empty()).then_some(WATCH_ROUND_PAUSE),
                };
                if let Some(span) = span {
                    room = WATCH_SLICE_EVENTS_MAX;
                    pause = Some(edge.clock.sleep(span));
                }
                progressed = true;
            }
            let has_opened = watches.opened.poll_rung(cx).is_ready();
            // A question that is refused after its stream has closed holds its place until the next look.
            if look.is_none() && (has_opened || !watches.hub.borrow().refused.is_empty()) {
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
            if notify.as_mut().poll(cx).is_ready() {
                watches.notify(&edge);
                notify = edge.clock.sleep(edge.config.watch_notify_interval);
                progressed = true;
            }
            if !progressed {
                watches
                    .backlog
                    .update(&edge, &watches.hub.borrow(), !batches.is_empty());
                return Poll::<()>::Pending;
            }
        }
    })
    .await;
}
