//! Clients that write without a pause while members come, go and fail.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use kontiki_harness::client::{Client, block_on};
use tokio::task::JoinSet;

use crate::cluster::group::{Group, eventually, get, put};

const WRITERS: usize = 4;
/// For one put. After it the writer asks another member.
const PUT_TIME_MAX: Duration = Duration::from_secs(5);
/// Between two attempts to reach any member.
const PAUSE: Duration = Duration::from_millis(5);

/// Writers on a thread of their own, and what was acknowledged to them: keys and revisions.
pub(crate) struct Writers {
    state: Arc<State>,
    thread: JoinHandle<()>,
}

#[derive(Default)]
struct State {
    members: Mutex<Vec<SocketAddr>>,
    acknowledged: Mutex<Vec<(String, i64)>>,
    stop: AtomicBool,
}

impl Writers {
    /// Begins to write through all running members.
    pub(crate) fn start(group: &Group) -> Writers {
        let state = Arc::new(State::default());
        let of_thread = Arc::clone(&state);
        let writers = Writers {
            state,
            thread: std::thread::spawn(move || {
                block_on(async {
                    let mut writers = JoinSet::new();
                    for writer in 0..WRITERS {
                        writers.spawn_local(write(Arc::clone(&of_thread), writer));
                    }
                    while let Some(ended) = writers.join_next().await {
                        ended.expect("a writer does not panic");
                    }
                });
            }),
        };
        writers.follow(group);
        writers
    }

    /// Writes through those members from now on that run now.
    pub(crate) fn follow(&self, group: &Group) {
        let running = group.running();
        let running = running.map(|(member, _)| group.options[member].client_address());
        *lock(&self.state.members) = running.collect();
    }

    /// Waits until more puts are acknowledged.
    pub(crate) fn wait_for_more(&self, count: usize) {
        let acknowledged = || lock(&self.state.acknowledged).len();
        let goal = acknowledged() + count;
        eventually(|| acknowledged() >= goal);
    }

    /// Stops, and checks that every member that runs has every acknowledged put.
    pub(crate) fn stop_and_check(self, group: &Group) {
        self.state.stop.store(true, Ordering::Release);
        self.thread.join().expect("the writers end");
        let acknowledged = std::mem::take(&mut *lock(&self.state.acknowledged));
        assert!(!acknowledged.is_empty());
        block_on(async {
            for (member, _) in group.running() {
                let client = group.client(member).await;
                for (key, revision) in &acknowledged {
                    let found = get(&client, key).await.expect("an answer");
                    assert_eq!(found, Some((key.clone(), *revision)), "on m{}", member + 1);
                }
            }
        });
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn write(state: Arc<State>, writer: usize) {
    let mut number = 0;
    let mut turn = writer;
    let stopped = || state.stop.load(Ordering::Acquire);
    while !stopped() {
        turn += 1;
        let member = {
            let members = lock(&state.members);
            members.get(turn % members.len().max(1)).copied()
        };
        let client = match member {
            Some(member) => Client::connect(member).await.ok(),
            None => None,
        };
        let Some(client) = client else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        while !stopped() {
            number += 1;
            let key = format!("{writer}/{number}");
            let putting = tokio::time::timeout(PUT_TIME_MAX, put(&client, &key, &key));
            let Ok(Ok(revision)) = putting.await else {
                // Whether it was written is not known.
                break;
            };
            lock(&state.acknowledged).push((key, revision));
        }
    }
}
