//! Files of checkpoints: writing, removal, and reads for followers on a background thread; loading at the start.
//!
//! A file gets the name of a checkpoint when all of it is durable: it is written under another name, synced and
//! renamed, and the directory is synced. Each step is written past the page cache and synced on its own, so that
//! syncs of the log never wait for a whole checkpoint. A failure loses nothing, because the log still has all entries.
//! It is reported, and the shard tries again. The older checkpoint is kept until the new one was read back.

mod check;
mod load;
mod reserve;
mod shared;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use crossbeam::channel::Receiver;
use kontiki_engine::base::Index;
use kontiki_engine::base::limits::{
    CHECKPOINT_BLOCKS_WAITING_MAX, CHECKPOINT_RESERVE_HEADROOM_BYTES,
};
use kontiki_engine::checkpoint::{Block, CheckpointId, Source};
use kontiki_engine::frame::PageBuffer;
use kontiki_engine::shard::event::{CheckpointEffect, CheckpointRead};
use rustix::fs::{Advice, fadvise};

pub use self::check::damaged_checkpoint;
pub use self::load::{FileError, Loaded, Unusable, checkpoints_in, load_newest};
use self::reserve::UNFINISHED;
pub use self::shared::PacedFile;
use self::shared::lock_to_reuse;
use super::directory::{
    DirectoryError, is_out_of_space, may_exist, rename_durably, sync_directory,
};
use super::presence;
use super::{bulk, pace};
use kontiki_runtime::io::background::{NotTaken, RequestThread};
use kontiki_runtime::io::{heap, mailbox};

/// Size of the request queue: the blocks, and the requests around them.
const REQUESTS_MAX: usize = 2 * CHECKPOINT_BLOCKS_WAITING_MAX;
/// Response of the thread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckpointResponse {
    /// The oldest unreported block is written, or gathered for the next write.
    Written,
    /// The checkpoint is complete and durable.
    Durable(CheckpointId),
    /// The checkpoint cannot be written. The thread drops the rest of it.
    Failed,
    /// Size of the reserve for the next checkpoint.
    Reserved(u64),
    /// A part of a checkpoint.
    Read {
        /// The request.
        read: CheckpointRead,
        /// The bytes; none if they cannot be read.
        bytes: Bytes,
    },
}

#[derive(Debug)]
enum Request {
    Reserve(u64),
    Effect(CheckpointEffect),
}

/// Handle of the thread. Dropping it ends the thread after the queued requests.
#[derive(Debug)]
pub struct CheckpointThread(RequestThread<Request>);

impl CheckpointThread {
    /// Starts the thread for the checkpoints in `directory`.
    ///
    /// # Errors
    /// The kernel refuses the thread.
    pub fn start(
        directory: PathBuf,
        answers: mailbox::Sender<CheckpointResponse>,
    ) -> io::Result<CheckpointThread> {
        let worker = Worker {
            directory,
            answers,
            writing: None,
            open_error: None,
            reading: None,
            size_bytes_min: 0,
            needed_bytes: 0,
            failure_reported: false,
        };
        RequestThread::start("checkpoint", REQUESTS_MAX, |requests| worker.run(requests))
            .map(CheckpointThread)
    }

    /// Reserves `size_bytes` for the next checkpoint, or the available space if that is less.
    ///
    /// # Errors
    /// [`NotTaken`].
    pub fn reserve(&self, size_bytes: u64) -> Result<(), NotTaken> {
        self.0.request(Request::Reserve(size_bytes))
    }

    /// Performs an effect of the shard. Beginning a checkpoint drops an unfinished one.
    ///
    /// # Errors
    /// [`NotTaken`].
    pub fn perform(&self, effect: CheckpointEffect) -> Result<(), NotTaken> {
        self.0.request(Request::Effect(effect))
    }
}

/// Writes a checkpoint that did not come from this member's log, durably. Blocks until it is written.
///
/// # Errors
/// The disk fails or is full.
pub fn store_received(
    directory: &Path,
    index: Index,
    blocks: impl Iterator<Item = Block>,
) -> io::Result<()> {
    let unfinished = directory.join(UNFINISHED);
    let mut writing = Unfinished::new(reserve::open(&unfinished)?);
    for block in blocks {
        writing.write(&block)?;
    }
    writing.finish()?;
    let name = CheckpointId::file_name(index, Source::Member);
    rename_durably(&unfinished, &directory.join(name))
}

struct Worker {
    directory: PathBuf,
    answers: mailbox::Sender<CheckpointResponse>,
    writing: Option<Unfinished>,
    /// Error of the last beginning. It is the response to the first block: the shard begins no other checkpoint while a block is
    /// open, so it cannot take the error for that of a later checkpoint.
    open_error: Option<io::Error>,
    /// File of the last read.
    reading: Option<(Index, File)>,
    /// Least size of the next reserve: more than the part of the last checkpoint that fitted on a full disk.
    size_bytes_min: u64,
    /// Size of the last request for a reserve, without its headroom.
    needed_bytes: u64,
    /// Whether a failure was logged since the last checkpoint that succeeded.
    failure_reported: bool,
}

struct Unfinished {
    file: File,
    /// Bytes of all blocks, written or not.
    size_bytes: u64,
    /// The last blocks, gathered for one write.
    unwritten: PageBuffer,
}

impl Worker {
    fn run(mut self, requests: &Receiver<Request>) {
        for request in requests {
            let answer = match request {
                Request::Reserve(size_bytes) => Some(self.reserve(size_bytes)),
                Request::Effect(effect) => self.perform(effect),
            };
            if let Some(answer) = answer
                && !self.answers.send_waiting(answer)
            {
                return;
            }
        }
    }

    fn perform(&mut self, effect: CheckpointEffect) -> Option<CheckpointResponse> {
        match effect {
            CheckpointEffect::Block(block) => return self.write(&block),
            CheckpointEffect::Finish(id, source) => return self.finish(id, source),
            CheckpointEffect::Read(read) => return Some(self.read(read)),
            // The path may lead to a new directory, such as that of a restore.
            CheckpointEffect::Begin(_) if presence::is_directory_deleted(&self.directory) => {
                (self.writing, self.open_error) = (None, Some(io::ErrorKind::NotFound.into()));
            }
            CheckpointEffect::Begin(id) => self.begin(id),
            CheckpointEffect::Settle(id) => self.settle(id),
            CheckpointEffect::RemoveBefore(index) => {
                self.reading.take_if(|(reading, _)| *reading < index);
                self.remove_before(index);
            }
            CheckpointEffect::Free(state) => {
                drop(state);
                heap::release_free_pages();
            }
        }
        None
    }

    fn unfinished(&self) -> PathBuf {
        self.directory.join(UNFINISHED)
    }

    fn reserve(&mut self, size_bytes: u64) -> CheckpointResponse {
        let needed = size_bytes.saturating_sub(2 * CHECKPOINT_RESERVE_HEADROOM_BYTES);
        let before = std::mem::replace(&mut self.needed_bytes, needed);
        if needed < before {
            // The checkpoint that did not fit was that of a larger state.
            let scaled = u128::from(self.size_bytes_min) * u128::from(needed) / u128::from(before);
            self.size_bytes_min = scaled as u64;
        }
        if self.writing.is_some() {
            // The reserve is in use. The core requests it again afterwards.
            return CheckpointResponse::Reserved(size_bytes);
        }
        let wanted = size_bytes.max(self.size_bytes_min);
        let held = reserve::allocate(&self.unfinished(), wanted).unwrap_or_else(|error| {
            let directory = self.directory.display();
            tracing::debug!(%error, "{directory}: cannot reserve disk space for a checkpoint");
            // The disk is not full.
            wanted
        });
        // A smaller reserve was too small for the last checkpoint.
        let is_enough = held >= self.size_bytes_min;
        CheckpointResponse::Reserved(if is_enough { held } else { 0 })
    }

    fn begin(&mut self, id: CheckpointId) {
        tracing::debug!(index = %id.index, "checkpoint begun");
        (self.writing, self.open_error) = match reserve::open(&self.unfinished()) {
            Ok(file) => (Some(Unfinished::new(file)), None),
            Err(error) => (None, Some(error)),
        };
    }

    fn write(&mut self, block: &Block) -> Option<CheckpointResponse> {
        if let Some(error) = self.open_error.take() {
            return Some(self.fail(&error));
        }
        // Blocks that were sent before the failure was known are dropped.
        let writing = self.writing.as_mut()?;
        match writing.write(block) {
            Ok(()) => Some(CheckpointResponse::Written),
            Err(error) => Some(self.fail(&error)),
        }
    }

    fn finish(&mut self, id: CheckpointId, source: Source) -> Option<CheckpointResponse> {
        let mut writing = self.writing.take()?;
        let path = self.named(id.index, source);
        let named = writing
            .finish()
            .and_then(|()| std::fs::rename(self.unfinished(), &path))
            .and_then(|()| self.remove_other(id.index, source))
            .and_then(|()| File::open(&self.directory)?.sync_all());
        match named {
            Ok(()) => {
                tracing::info!(index = %id.index, term = %id.term, ?source, "saved snapshot: checkpoint durable");
                self.size_bytes_min = 0;
                self.failure_reported = false;
                presence::note_checkpoint(&self.directory, false);
                Some(CheckpointResponse::Durable(id))
            }
            Err(error) => {
                self.writing = Some(writing);
                Some(self.fail(&error))
            }
        }
    }

    /// Removes the file of the same index and the other source, which the new checkpoint replaces.
    fn remove_other(&self, index: Index, source: Source) -> io::Result<()> {
        let other = match source {
            Source::Log => Source::Member,
            Source::Member => Source::Log,
        };
        match std::fs::remove_file(self.named(index, other)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Renames a received checkpoint. After a failure it keeps a name that promises less about the log.
    fn settle(&self, id: CheckpointId) {
        let received = self.named(id.index, Source::Member);
        if let Err(error) = rename_durably(&received, &self.named(id.index, Source::Log)) {
            let directory = self.directory.display();
            tracing::debug!(%error, index = %id.index, "{directory}: cannot rename a checkpoint");
        }
    }

    fn named(&self, index: Index, source: Source) -> PathBuf {
        let name = CheckpointId::file_name(index, source);
        self.directory.join(name)
    }

    fn fail(&mut self, error: &io::Error) -> CheckpointResponse {
        if !std::mem::replace(&mut self.failure_reported, true) {
            tracing::warn!(
                "{}: cannot write a checkpoint, trying again until it succeeds; the log grows meanwhile: {error}",
                self.directory.display()
            );
        }
        let written_bytes = self.writing.take().map_or(0, |writing| writing.size_bytes);
        if is_out_of_space(error) {
            self.size_bytes_min = written_bytes + written_bytes / 4;
        } else {
            // Other errors may come from damaged blocks of the file, so the next checkpoint gets a new one.
            let _ = std::fs::remove_file(self.unfinished());
        }
        presence::note_checkpoint(&self.directory, true);
        CheckpointResponse::Failed
    }

    fn read(&mut self, read: CheckpointRead) -> CheckpointResponse {
        let bytes = self.read_part(&read).unwrap_or_else(|error| {
            let directory = self.directory.display();
            let index = read.id.index;
            // The shard reports the failure, and its remedy.
            tracing::debug!(%error, %index, "{directory}: cannot read a checkpoint");
            self.reading = None;
            Bytes::new()
        });
        CheckpointResponse::Read { read, bytes }
    }

    fn read_part(&mut self, read: &CheckpointRead) -> io::Result<Bytes> {
        let index = read.id.index;
        let open = self.reading.take().filter(|(reading, _)| *reading == index);
        let (_, file) = match open {
            Some(open) => self.reading.insert(open),
            None => {
                let file = match File::open(self.named(index, Source::Log)) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {
                        File::open(self.named(index, Source::Member))?
                    }
                    opened => opened?,
                };
                self.reading.insert((index, file))
            }
        };
        let mut bytes = PageBuffer::new();
        bytes.resize(read.size_bytes(), 0);
        let length = bulk::read_direct(file, &mut bytes, read.offset())?;
        Ok(Bytes::from_owner(bytes).slice(..length))
    }

    /// Removes the checkpoints below `index`. The newest of them becomes the reserve if there is none. A failure only
    /// costs space, and the next checkpoint tries again.
    fn remove_before(&self, index: Index) {
        let unfinished = self.unfinished();
        let remove = || -> Result<(), DirectoryError> {
            for (found, _, path) in checkpoints_in(&self.directory)? {
                if found >= index {
                    continue;
                }
                let needs_reserve = self.writing.is_none() && !may_exist(&unfinished);
                let locked = lock_to_reuse(&path);
                let removed = match &locked {
                    Some(file) if needs_reserve && reserve::is_usable(file) => {
                        std::fs::rename(&path, &unfinished)
                    }
                    Some(_) => bulk::unlink(&path)
                        .and_then(|file| file.map_or(Ok(()), |file| bulk::shrink(&file, 0))),
                    None => std::fs::remove_file(&path),
                };
                if let Err(error) = removed {
                    tracing::warn!(
                        "{}: cannot remove an old checkpoint, which takes disk space until the next one: {error}",
                        path.display()
                    );
                }
            }
            sync_directory(&self.directory)
        };
        if let Err(error) = remove() {
            tracing::warn!(
                "cannot remove old checkpoints, which take disk space until the next one: {error}"
            );
        }
    }
}

impl Unfinished {
    fn new(file: File) -> Unfinished {
        Unfinished {
            file,
            size_bytes: 0,
            unwritten: PageBuffer::new(),
        }
    }

    fn write(&mut self, block: &Block) -> io::Result<()> {
        assert_eq!(block.offset(), self.size_bytes, "blocks come in order");
        self.unwritten.extend_from_slice(&block.bytes);
        self.size_bytes += block.bytes.len() as u64;
        if self.unwritten.len() >= pace::step_bytes() {
            self.sync()?;
        }
        Ok(())
    }

    /// Cuts off the rest of the reserve, makes everything durable, and reads it back.
    fn finish(&mut self) -> io::Result<()> {
        self.sync()?;
        bulk::shrink(&self.file, self.size_bytes)?;
        self.file.sync_all()?;
        if check::is_sound(&self.file)? {
            Ok(())
        } else {
            Err(io::Error::other(
                "read-back verification failed: the disk returned different data than was written",
            ))
        }
    }

    fn sync(&mut self) -> io::Result<()> {
        let offset = self.size_bytes - self.unwritten.len() as u64;
        pace::step(self.unwritten.len(), || {
            bulk::write_direct(&self.file, &self.unwritten, offset)?;
            self.file.sync_data()
        })?;
        self.unwritten.clear();
        // The file is not read before the next start.
        Ok(fadvise(&self.file, 0, None, Advice::DontNeed)?)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use kontiki_engine::base::{ClusterId, MemberId, ShardId, Term};
    use kontiki_engine::checkpoint::{Origin, Writer};
    use kontiki_engine::keyspace::Keyspace;
    use kontiki_engine::keyspace::steps::Steps;
    use kontiki_engine::keyspace::walk::state::StateWalk;
    use kontiki_engine::keyspace::write::apply::ApplyJob;
    use kontiki_engine::shard::held::Held;

    use super::*;
    use crate::directory::files_in;
    use kontiki_runtime::io::executor;

    const CLUSTER: ClusterId = ClusterId(3);
    const SHARD: ShardId = ShardId(0);

    fn id(index: u64) -> CheckpointId {
        CheckpointId {
            index: Index(index),
            term: Term(2),
        }
    }

    /// Returns the blocks of an empty keyspace at `index`.
    fn blocks(index: u64) -> Vec<Block> {
        let mut keyspace = Keyspace::new();
        for index in 1..=index {
            let applied = ApplyJob::replay(&mut keyspace, Index(index)).run(
                &mut keyspace,
                &[],
                &mut Steps::new(1),
            );
            assert!(applied.is_some());
        }
        keyspace.commit(Index(index));
        let walk = StateWalk::new(&mut keyspace);
        let origin = Origin {
            cluster: CLUSTER,
            shard: SHARD,
            term: Term(2),
            mark: walk.mark(),
        };
        let mut writer = Writer::new(origin, walk, &[]);
        let mut blocks = Vec::new();
        while !writer.is_done() {
            blocks.extend(writer.next_block(&mut keyspace, &mut Steps::new(10)));
        }
        blocks
    }

    fn start(directory: &Path) -> (CheckpointThread, mailbox::Receiver<CheckpointResponse>) {
        let (answers, received) = mailbox::mailbox(1);
        let thread = CheckpointThread::start(directory.to_owned(), answers);
        (thread.expect("a thread"), received)
    }

    fn take(thread: &CheckpointThread, index: u64, source: Source) {
        thread
            .perform(CheckpointEffect::Begin(id(index)))
            .expect("room");
        for block in blocks(index) {
            thread
                .perform(CheckpointEffect::Block(block))
                .expect("room");
        }
        thread
            .perform(CheckpointEffect::Finish(id(index), source))
            .expect("room");
    }

    fn names(directory: &Path) -> Vec<String> {
        let name = |path: PathBuf| path.file_name().expect("a name").to_string_lossy().into();
        let files = files_in(directory).expect("listed");
        files.into_iter().map(name).collect()
    }

    fn load_index(directory: &Path) -> (Option<Index>, usize) {
        let loaded = load_newest(directory, CLUSTER, SHARD, &Held::default()).expect("listed");
        let index = loaded.restored.map(|restored| restored.origin.mark.index);
        (index, loaded.unusable.len())
    }

    /// Goal: a complete checkpoint has its name and is readable, older ones are removed on request, and an unfinished
    /// one of an earlier run is reused.
    #[test]
    fn taken_and_removed() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().to_owned();
        std::thread::spawn(move || {
            executor::run(async move {
                // From an earlier run, and longer than the next checkpoint.
                std::fs::write(path.join(UNFINISHED), vec![7; 200_000]).expect("written");
                let (thread, mut answers) = start(&path);
                for (index, source) in [(3, Source::Member), (9, Source::Log)] {
                    take(&thread, index, source);
                    assert_eq!(answers.receive().await, Some(CheckpointResponse::Written));
                    let durable = CheckpointResponse::Durable(id(index));
                    assert_eq!(answers.receive().await, Some(durable));
                }
                for (index, expected) in [(3, blocks(3)[0].bytes.clone()), (4, Bytes::new())] {
                    let read = CheckpointRead {
                        to: MemberId(2),
                        id: id(index),
                        first_block: 0,
                        block_count: 4,
                    };
                    thread.perform(CheckpointEffect::Read(read)).expect("room");
                    let bytes = expected;
                    let expected = CheckpointResponse::Read { read, bytes };
                    assert_eq!(answers.receive().await, Some(expected));
                }
                let name = |index, source| CheckpointId::file_name(Index(index), source);
                let newest = name(9, Source::Log);
                let received = [newest.clone(), name(3, Source::Member)];
                assert_eq!(names(&path), received);
                assert_eq!(load_index(&path), (Some(Index(9)), 0));
                thread
                    .perform(CheckpointEffect::Settle(id(3)))
                    .expect("room");
                // Requests are handled in order.
                take(&thread, 9, Source::Member);
                assert_eq!(answers.receive().await, Some(CheckpointResponse::Written));
                let durable = CheckpointResponse::Durable(id(9));
                assert_eq!(answers.receive().await, Some(durable));
                let settled = [name(3, Source::Log), name(9, Source::Member)];
                assert_eq!(names(&path), settled);
                let loaded = load_newest(&path, CLUSTER, SHARD, &Held::default()).expect("listed");
                assert_eq!((loaded.source, loaded.led_to), (Source::Member, Index(3)));
                thread
                    .perform(CheckpointEffect::RemoveBefore(Index(9)))
                    .expect("room");
                thread.reserve(300_000).expect("room");
                let reserved = CheckpointResponse::Reserved(300_000);
                assert_eq!(answers.receive().await, Some(reserved));
                drop(thread);
                assert_eq!(names(&path), [&settled[1], UNFINISHED]);
                let reserve = path.join(UNFINISHED).metadata().expect("there").len();
                assert_eq!(reserve, 300_000);
            })
            .expect("a ring");
        })
        .join()
        .expect("the test passes");
    }

    /// Goal: a failed checkpoint is reported once, the rest of it is dropped, and the next one succeeds. A checkpoint that was given
    /// up before its first block is not reported.
    #[test]
    fn failure_is_reported() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().join("later");
        std::thread::spawn(move || {
            executor::run(async move {
                let (thread, mut answers) = start(&path);
                thread
                    .perform(CheckpointEffect::Begin(id(2)))
                    .expect("room");
                take(&thread, 3, Source::Log);
                assert_eq!(answers.receive().await, Some(CheckpointResponse::Failed));
                std::fs::create_dir(&path).expect("made");
                take(&thread, 4, Source::Log);
                assert_eq!(answers.receive().await, Some(CheckpointResponse::Written));
                let durable = CheckpointResponse::Durable(id(4));
                assert_eq!(answers.receive().await, Some(durable));
            })
            .expect("a ring");
        })
        .join()
        .expect("the test passes");
    }

    /// Goal: damaged, cut, renamed and foreign files are reported, and the newest intact one is used.
    #[test]
    fn unusable_files() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path();
        let write = |name: Index, bytes: &[u8]| {
            let name = CheckpointId::file_name(name, Source::Log);
            std::fs::write(path.join(name), bytes).expect("written");
        };
        assert_eq!(load_index(path), (None, 0));
        let good = blocks(5)[0].bytes.to_vec();
        write(Index(5), &good);
        assert_eq!(damaged_checkpoint(path), None);
        write(Index(6), &good);
        write(Index(7), &blocks(7)[0].bytes[1..]);
        write(Index(8), &[]);
        let mut bad = blocks(9)[0].bytes.to_vec();
        bad[40] ^= 1;
        write(Index(9), &bad);
        assert_eq!(damaged_checkpoint(path), Some(Index(9)));
        let loaded = load_newest(path, CLUSTER, SHARD, &Held::default()).expect("listed");
        let indexes: Vec<Index> = loaded.unusable.iter().map(|file| file.index).collect();
        assert_eq!(indexes, [9, 8, 7, 6].map(Index));
        assert_eq!(load_index(path), (Some(Index(5)), 4));
        let foreign = load_newest(path, ClusterId(4), SHARD, &Held::default()).expect("listed");
        assert!(foreign.restored.is_none());
        assert_eq!(foreign.unusable.len(), 5);
    }

    /// Goal: after a checkpoint without room, the reserve follows a state that shrinks. An emptied member once refused puts for good.
    #[test]
    fn reserve_stayed_large_after_a_full_disk() {
        let root = tempfile::tempdir().expect("a directory");
        let mut worker = Worker {
            directory: root.path().to_owned(),
            answers: mailbox::mailbox(1).0,
            writing: None,
            open_error: None,
            reading: None,
            size_bytes_min: 80_000,
            needed_bytes: 0,
            failure_reported: true,
        };
        for (needed, least) in [(40_000, 80_000), (4_000, 8_000)] {
            let requested = needed + 2 * CHECKPOINT_RESERVE_HEADROOM_BYTES;
            assert_eq!(
                worker.reserve(requested),
                CheckpointResponse::Reserved(requested)
            );
            assert_eq!(worker.size_bytes_min, least);
        }
    }
}
