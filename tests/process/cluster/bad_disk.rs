//! ext4 on a device with bad sectors. Needs root.
//!
//! The device is a loop device on a file that a thread serves through FUSE. So errors take the kernel's real paths: direct
//! reads, the page cache, and faults of a mapping. `linux/fuse.h` has the layouts of the messages.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::cluster::group::scratch_directory;

pub(super) const PAGE: u64 = 4_096;
const SIZE_BYTES: u64 = 2 << 30;
const WRITE_BYTES_MAX: u32 = 128 << 10;
/// Shorter than a member's pause before its second read.
const OUTAGE: Duration = Duration::from_millis(900);
/// Longer than that pause.
const LONG_OUTAGE: Duration = Duration::from_secs(2);

const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const INIT: u32 = 26;

/// Behaviour of an unreadable block.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// At a write, the device maps it to a good one.
    Remapped,
    /// A write fails too.
    Permanent,
    /// Ends [`OUTAGE`] after the first failed read, whose time the device notes here.
    Brief(Option<Instant>),
    /// From the first read of the block on, all reads of the device fail. Writes still succeed.
    AllReads { has_begun: bool },
    /// From the first read of the block on, all reads and writes of the device fail for [`LONG_OUTAGE`].
    Everything(Option<Instant>),
    /// The block is readable, and a read of it ends all faults.
    EndsOthers,
}

impl Fault {
    /// Notes an access to the block, and returns whether it fails.
    fn fails_block(&mut self) -> bool {
        match self {
            Fault::Remapped | Fault::Permanent => true,
            Fault::Brief(first) => first.get_or_insert_with(Instant::now).elapsed() < OUTAGE,
            Fault::AllReads { has_begun } => {
                *has_begun = true;
                true
            }
            Fault::Everything(first) => {
                first.get_or_insert_with(Instant::now).elapsed() < LONG_OUTAGE
            }
            Fault::EndsOthers => false,
        }
    }

    /// Returns whether an access to any other block fails.
    fn fails_device(self, opcode: u32) -> bool {
        match self {
            Fault::AllReads { has_begun } => has_begun && opcode == READ,
            Fault::Everything(Some(first)) => first.elapsed() < LONG_OUTAGE,
            _ => false,
        }
    }
}

type Faults = Mutex<BTreeMap<u64, Fault>>;

/// File system that is mounted until it is dropped.
pub(super) struct BadDisk {
    pub(super) path: PathBuf,
    device: PathBuf,
    faults: Arc<Faults>,
    _home: tempfile::TempDir,
}

impl BadDisk {
    pub(super) fn mount() -> BadDisk {
        let home = tempfile::tempdir_in(scratch_directory()).expect("a directory");
        let (device, path) = (home.path().join("device"), home.path().join("disk"));
        std::fs::create_dir(&path).expect("made");
        let image = File::create_new(&device).expect("made");
        image.set_len(SIZE_BYTES).expect("grown");
        run(Command::new("mkfs.ext4")
            .args(["-q", "-b4096"])
            .arg(&device));
        let fuse = File::options().read(true).write(true).open("/dev/fuse");
        let fuse = fuse.expect("a kernel with FUSE");
        // The served file covers the image.
        let options = "-ofd=0,rootmode=100000,user_id=0,group_id=0,allow_other";
        run(Command::new("mount")
            .args(["-inc", "-tfuse", options, "bad-disk"])
            .arg(&device)
            .stdin(fuse.try_clone().expect("a descriptor")));
        let disk = BadDisk {
            path,
            device,
            faults: Arc::default(),
            _home: home,
        };
        let faults = Arc::clone(&disk.faults);
        std::thread::spawn(move || serve(fuse, &image, &faults));
        disk.mount_ext4();
        disk
    }

    fn mount_ext4(&self) {
        run(Command::new("mount")
            .args(["-text4", "-oloop"])
            .args([&self.device, &self.path]));
    }

    /// Ends all faults. Mounts the file system again, because ext4 may turn read-only in an outage.
    pub(super) fn repair(&self) {
        self.faults.lock().expect("no panic").clear();
        run(Command::new("umount").arg(&self.path));
        // Other tests' mount namespaces may have copies of the mount, which keep the damaged file system alive. Removing
        // the mount point detaches them.
        std::fs::remove_dir(&self.path).expect("removed");
        std::fs::create_dir(&self.path).expect("made");
        self.mount_ext4();
    }

    /// Makes a page of a file unreadable, and drops the file from the page cache.
    pub(super) fn break_page(&self, file: &Path, page: u64, fault: Fault) {
        let extents = run(Command::new("filefrag").args(["-se", "-b4096"]).arg(file));
        let block = extents.lines().find_map(|line| {
            let fields = line
                .split([':', '.', ' '])
                .filter(|field| !field.is_empty());
            match Vec::<u64>::from_iter(fields.map_while(|field| field.parse().ok()))[..] {
                [_, first, last, block, ..] if (first..=last).contains(&page) => {
                    Some(block + page - first)
                }
                _ => None,
            }
        });
        self.faults
            .lock()
            .expect("no panic")
            .insert(block.expect(&extents), fault);
        let file = File::open(file).expect("opened");
        rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).expect("dropped");
    }

    /// Returns the number of timed faults that have failed a read.
    pub(super) fn outage_count(&self) -> usize {
        let faults = self.faults.lock().expect("no panic");
        faults
            .values()
            .filter(|fault| matches!(fault, Fault::Brief(Some(_)) | Fault::Everything(Some(_))))
            .count()
    }
}

impl Drop for BadDisk {
    fn drop(&mut self) {
        // The loop device may hold its file for another moment.
        let unmounted = Command::new("umount")
            .arg("--lazy")
            .args([&self.path, &self.device])
            .status();
        assert!(unmounted.is_ok_and(|status| status.success()) || std::thread::panicking());
    }
}

fn run(command: &mut Command) -> String {
    let output = command.output().expect("it runs");
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Responds to the kernel until the file is unmounted.
fn serve(mut fuse: File, image: &File, faults: &Faults) {
    let mut request = vec![0; 2 * WRITE_BYTES_MAX as usize];
    while let Ok(length) = fuse.read(&mut request) {
        let (header, body) = request[..length].split_at(40);
        let (error, body) = match respond(word(header, 1), body, image, faults) {
            Ok(body) => (0, body),
            Err(code) => (-code, Vec::new()),
        };
        let begin = words(&[16 + body.len() as u32, error.cast_unsigned()]);
        // Some requests expect no response.
        let _ = fuse.write_all(&[&begin, &header[8..16], &body].concat());
    }
}

fn respond(opcode: u32, body: &[u8], image: &File, faults: &Faults) -> Result<Vec<u8>, i32> {
    match opcode {
        // Version 7.22, with large writes.
        INIT => Ok(words(&[7, 22, 0, 1 << 5, 0, WRITE_BYTES_MAX])),
        GETATTR => {
            let mut all = [0; 26];
            // Seconds of validity, inode, size, mode and links.
            (all[0], all[4], all[6], all[19], all[20]) =
                (3_600, 1, SIZE_BYTES as u32, 0o100_600, 1);
            Ok(words(&all))
        }
        // Without a page cache.
        OPEN => Ok(words(&[0, 0, 1, 0])),
        READ | WRITE => {
            let (offset, size) = (u64::from(word(body, 2)), word(body, 4));
            let blocks = offset / PAGE..(offset + u64::from(size)).div_ceil(PAGE);
            let mut faults = faults.lock().expect("no panic");
            if opcode == WRITE {
                faults.retain(|block, fault| *fault == Fault::Permanent || !blocks.contains(block));
            }
            if faults
                .range(blocks.clone())
                .any(|(_, fault)| *fault == Fault::EndsOthers)
            {
                faults.clear();
            }
            if faults
                .range_mut(blocks)
                .any(|(_, fault)| fault.fails_block())
                || faults.values().any(|fault| fault.fails_device(opcode))
            {
                return Err(libc::EIO);
            }
            let done = if opcode == WRITE {
                image
                    .write_all_at(&body[40..], offset)
                    .map(|()| words(&[size, 0]))
            } else {
                let mut bytes = vec![0; size as usize];
                image.read_at(&mut bytes, offset).map(|_| bytes)
            };
            done.map_err(|_| libc::EIO)
        }
        _ => Err(libc::ENOSYS),
    }
}

fn word(bytes: &[u8], index: usize) -> u32 {
    u32::from_le_bytes(bytes.as_chunks().0[index])
}

fn words(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}
