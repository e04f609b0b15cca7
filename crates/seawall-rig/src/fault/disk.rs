//! A small loopback disk that can simulate a full disk (ENOSPC) and fsync failures.
//!
//! Device-mapper may be missing, so this uses only what every Linux has: an ext4 image file on tmpfs. When
//! the ext4 is full, writes fail. When the tmpfs is full, ext4 accepts a write but the following fsync fails;
//! the data may be lost, and the next fsync does not report it. Failing disks behave the same way.
//!
//! Mounting requires root.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate, major, minor};
use rustix::io::Errno;

/// Size of the disk.
const BYTES: u64 = 64 << 20;
/// Size of the tmpfs: larger than the image, so that nothing fails until a fault is injected.
const TMPFS_BYTES: u64 = BYTES + (16 << 20);
/// Free space is consumed in chunks that halve from this size down to one block.
const CHUNK: u64 = 16 << 20;
const BLOCK: u64 = 4 << 10;

/// A mounted disk, unmounted and discarded on drop.
#[derive(Debug)]
pub struct Disk {
    /// Mount point of the ext4.
    path: PathBuf,
    /// Mount point of the tmpfs that holds the image.
    backing_dir: PathBuf,
}

impl Disk {
    /// Creates `dir` and mounts an empty disk in it.
    ///
    /// # Errors
    /// Without root or without loop devices.
    pub fn mount(dir: &Path) -> io::Result<Disk> {
        let disk = Disk { path: dir.join("disk"), backing_dir: dir.join("below") };
        fs::create_dir_all(&disk.path)?;
        fs::create_dir_all(&disk.backing_dir)?;
        let size = format!("size={TMPFS_BYTES}");
        let options = ["-t", "tmpfs", "-o", &size, "drill"].map(OsStr::new);
        run("mount", &[&options[..], &[disk.backing_dir.as_ref()]].concat())?;
        let image = disk.backing_dir.join("image");
        File::create(&image)?.set_len(BYTES)?;
        // Without a journal, a failed write loses only its own data rather than the whole file system. Blocks
        // are page-sized, because the loop device would report a partial write of an unaligned block as
        // complete.
        let options = ["-q", "-b", "4096", "-m", "0", "-O", "^has_journal"].map(OsStr::new);
        run("mkfs.ext4", &[&options[..], &[image.as_ref()]].concat())?;
        // `nodelalloc`: a failed write must not leave reserved space, which some kernels can then neither
        // fill nor read.
        run("mount", &["-o".as_ref(), "loop,nodelalloc".as_ref(), image.as_ref(), disk.path.as_ref()])?;
        // The loop device reports success if only the start of a request was written, so an fsync could
        // succeed and lose data. Limit requests to one block, which is written atomically.
        let device = fs::metadata(&disk.path)?.dev();
        let max_sectors_path =
            format!("/sys/dev/block/{}:{}/queue/max_sectors_kb", major(device), minor(device));
        fs::write(max_sectors_path, (BLOCK >> 10).to_string())?;
        Ok(disk)
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Fills the disk, so that writes fail.
    ///
    /// # Errors
    /// On any file system error other than ENOSPC.
    pub fn fill(&self) -> io::Result<()> {
        exhaust(&self.path.join(BALLAST))
    }

    /// Fills the backing tmpfs, so that writes succeed but fsync fails.
    ///
    /// # Errors
    /// As [`Disk::fill`].
    pub fn fail_syncs(&self) -> io::Result<()> {
        exhaust(&self.backing_dir.join(BALLAST))
    }

    /// Frees the space again and drops the page cache, so that reads return what actually reached the disk.
    pub fn repair(&self) -> io::Result<()> {
        for dir in [&self.path, &self.backing_dir] {
            match fs::remove_file(dir.join(BALLAST)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        drop_page_cache(&self.path)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        for dir in [&self.path, &self.backing_dir] {
            // Unmount lazily, since a process may still have files open. This fails if the mount never
            // happened.
            let _ = run("umount", &["-l".as_ref(), dir.as_ref()]);
        }
    }
}

const BALLAST: &str = "ballast";

/// Allocates all free space to the file `ballast`.
fn exhaust(ballast: &Path) -> io::Result<()> {
    let file = File::create(ballast)?;
    let (mut allocated, mut chunk) = (0, CHUNK);
    while chunk >= BLOCK {
        match fallocate(&file, FallocateFlags::empty(), allocated, chunk) {
            Ok(()) => allocated += chunk,
            Err(Errno::NOSPC) => chunk /= 2,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Needed because Linux keeps pages whose writeback failed and marks them clean.
fn drop_page_cache(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            drop_page_cache(&path)?;
        } else {
            fadvise(File::open(path)?, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}

fn run(program: &str, args: &[&OsStr]) -> io::Result<()> {
    let output = Command::new(program).args(args).output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim())))
}
