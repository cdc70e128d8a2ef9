//! Lets a task skip its polls of sources that have not woken it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

/// Records the wakes of a group of sources, such as mailboxes that are nearly always empty.
#[derive(Default)]
pub struct WakeFlag(Option<(Arc<Flag>, Waker)>);

struct Flag {
    is_set: AtomicBool,
    task: Waker,
}

impl WakeFlag {
    /// Returns the context for the sources if any of them may be ready. The caller must poll each until it is pending.
    #[inline]
    pub fn take(&mut self, cx: &Context<'_>) -> Option<Context<'_>> {
        self.0.take_if(|(flag, _)| !flag.task.will_wake(cx.waker()));
        let (flag, waker) = self.0.get_or_insert_with(|| {
            let flag = Arc::new(Flag {
                is_set: AtomicBool::new(true),
                task: cx.waker().clone(),
            });
            (Arc::clone(&flag), flag.into())
        });
        let is_set =
            flag.is_set.load(Ordering::Relaxed) && flag.is_set.swap(false, Ordering::Acquire);
        is_set.then(|| Context::from_waker(waker))
    }
}

impl Wake for Flag {
    fn wake(self: Arc<Flag>) {
        self.is_set.swap(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use super::*;
    use crate::io::executor::{Queue, on_each_backend, spawn_local};

    /// Goal: sources are polled once in each new task and once after a wake, which reaches that task.
    #[test]
    fn polls_after_a_wake() {
        on_each_backend(async || {
            let mut flag = WakeFlag::default();
            for _ in 0..2 {
                let task = async move {
                    let mut is_first = true;
                    poll_fn(|cx| {
                        let source = flag.take(cx).expect("due").waker().clone();
                        assert!(flag.take(cx).is_none());
                        if !std::mem::take(&mut is_first) {
                            return Poll::Ready(());
                        }
                        std::thread::spawn(|| source.wake());
                        Poll::Pending
                    })
                    .await;
                    flag
                };
                flag = spawn_local(Queue::Shard, task).await;
            }
        });
    }
}
