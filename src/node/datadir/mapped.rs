//! Thread that writes commits through a memory map.
//!
//! Owns the mapping and the file of the segment in use. A store to a mapped page and a sync can both wait for the file
//! system: for a thaw, for a journal that another sync holds, for space. The shard's core must never wait, so all of that
//! happens here. The thread shares the core's CPU, because a wake on the same CPU is cheaper, and has a better priority.

use std::fs::File;
use std::path::PathBuf;
use std::thread::Builder;

use crossbeam::channel::{self, bounded};

use super::segments::PreparedSegment;
use super::workers::raise_own_priority;
use crate::io::fatal::fatal;
use crate::io::mailbox::{Receiver, Sender, mailbox};
use crate::io::mmap::MappedSegment;

enum Job<B> {
    Open(PreparedSegment),
    Commit {
        offset: u64,
        also_at: Option<u64>,
        bytes: B,
    },
}

/// Handle of the thread, which ends when this is dropped.
pub(super) struct MappedLog<B> {
    jobs: channel::Sender<Job<B>>,
    /// One message for each job, with the bytes of a commit.
    done: Receiver<Option<B>>,
}

impl<B: AsRef<[u8]> + Send + 'static> MappedLog<B> {
    pub(super) fn start() -> MappedLog<B> {
        let (jobs, received) = bounded(1);
        let (sender, done) = mailbox(1);
        let thread = Builder::new()
            .name("log".into())
            .spawn(move || write(&received, &sender));
        if let Err(error) = thread {
            fatal(format_args!("cannot start a thread: {error}"));
        }
        MappedLog { jobs, done }
    }

    /// Uses this segment for all later commits.
    pub(super) async fn open(&mut self, segment: PreparedSegment) {
        self.work(Job::Open(segment)).await;
    }

    /// Returns the bytes once they are durable at their offsets.
    pub(super) async fn commit(&mut self, offset: u64, also_at: Option<u64>, bytes: B) -> B {
        let job = Job::Commit {
            offset,
            also_at,
            bytes,
        };
        self.work(job).await.expect("a commit returns its bytes")
    }

    async fn work(&mut self, job: Job<B>) -> Option<B> {
        let sent = self.jobs.try_send(job);
        assert!(sent.is_ok(), "one job at a time");
        let done = self.done.receive().await;
        done.expect("the thread works until this is dropped")
    }
}

struct OpenSegment {
    path: PathBuf,
    file: File,
    map: MappedSegment,
}

fn write<B: AsRef<[u8]>>(jobs: &channel::Receiver<Job<B>>, done: &Sender<Option<B>>) {
    raise_own_priority();
    let mut segment: Option<OpenSegment> = None;
    for job in jobs {
        let bytes = match job {
            Job::Open(prepared) => {
                segment = Some(open(prepared));
                None
            }
            Job::Commit {
                offset,
                also_at,
                bytes,
            } => {
                let segment = segment.as_mut().expect("opened before the first commit");
                for offset in std::iter::once(offset).chain(also_at) {
                    segment.map.copy_in(offset, bytes.as_ref());
                }
                if let Err(error) = segment.file.sync_data() {
                    super::log::stop(&segment.path, "sync", &error);
                }
                Some(bytes)
            }
        };
        // Without a receiver nobody waits any more.
        let _sent = done.send(bytes);
    }
}

fn open(segment: PreparedSegment) -> OpenSegment {
    let PreparedSegment { path, .. } = segment;
    let opened = File::options()
        .read(true)
        .write(true)
        .open(&path)
        .and_then(|file| Ok((MappedSegment::map(&file)?, file)));
    match opened {
        Ok((map, file)) => OpenSegment { path, file, map },
        Err(error) => super::log::stop(&path, "map", &error),
    }
}
