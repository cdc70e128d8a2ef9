//! Small file systems for tests: in an image file, mounted until dropped. They need root.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::crash::report;

/// Mounted ext4 file system in a file.
pub(crate) struct SmallDisk {
    /// The mount point.
    pub(crate) path: PathBuf,
    /// Loop device that `umount` does not detach.
    device: Option<String>,
}

impl SmallDisk {
    /// Mounts a file system on a loop device.
    pub(crate) fn mount(home: &Path, size_bytes: u64) -> SmallDisk {
        SmallDisk::on_image(home, size_bytes).expect("the right to mount")
    }

    /// Mounts a file system on a partition of a loop device. The kernel gives such a partition the major number 259,
    /// like those of `md0p1` and of NVMe disks.
    pub(crate) fn mount_partition(home: &Path, size_bytes: u64) -> SmallDisk {
        SmallDisk::on_partition(home, size_bytes).expect("the right to mount")
    }

    fn on_image(home: &Path, size_bytes: u64) -> Result<SmallDisk, String> {
        let (image, path) = prepare(home, size_bytes)?;
        succeed(
            Command::new("mkfs.ext4")
                .args(["-q", "-m", "0"])
                .arg(&image),
        )?;
        let mount = succeed(
            Command::new("mount")
                .args(["-o", "loop"])
                .arg(&image)
                .arg(&path),
        );
        mount.map(|_| SmallDisk { path, device: None })
    }

    fn on_partition(home: &Path, size_bytes: u64) -> Result<SmallDisk, String> {
        const SECTOR_BYTES: u64 = 512;
        const FIRST_SECTOR: u64 = 2_048;
        let (image, path) = prepare(home, size_bytes)?;
        let device = succeed(
            Command::new("losetup")
                .args(["-f", "--show", "-P"])
                .arg(&image),
        )?;
        let device = device.trim().to_owned();
        let partition = format!("{device}p1");
        let sectors = (size_bytes / SECTOR_BYTES - FIRST_SECTOR).to_string();
        // From here on, dropping the disk detaches the device.
        let disk = SmallDisk {
            path,
            device: Some(device.clone()),
        };
        succeed(Command::new("addpart").args([&device, "1", &FIRST_SECTOR.to_string(), &sectors]))?;
        succeed(Command::new("mkfs.ext4").args(["-q", "-m", "0", &partition]))?;
        succeed(Command::new("mount").arg(&partition).arg(&disk.path))?;
        Ok(disk)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let mut ended = succeed(Command::new("umount").arg(&self.path));
        if let Some(device) = &self.device {
            ended = ended.and(succeed(Command::new("losetup").args(["-d", device])));
        }
        if let Err(error) = ended {
            report(&format!("{} stays mounted: {error}", self.path.display()));
        }
    }
}

/// Creates the image and the mount point.
fn prepare(home: &Path, size_bytes: u64) -> Result<(PathBuf, PathBuf), String> {
    let (image, path) = (home.join("disk.img"), home.join("disk"));
    File::create(&image)
        .and_then(|file| file.set_len(size_bytes))
        .and_then(|()| fs::create_dir(&path))
        .map_err(|error| error.to_string())?;
    Ok((image, path))
}

/// Runs a command and returns its output.
fn succeed(command: &mut Command) -> Result<String, String> {
    let output = command
        .output()
        .map_err(|error| format!("{command:?}: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    Err(format!("{command:?}: {}, {error}", output.status))
}
