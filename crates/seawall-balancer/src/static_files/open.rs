//! Opens and reads files without leaving a root directory.
//!
//! The kernel enforces the boundary as it opens the file, so replacing a directory with a link meanwhile does not get
//! past it. The root is resolved each time, because deployments switch it with a link or a rename.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, IoSliceMut, Read};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat, openat2};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

/// A file up to this size is sent in one write with its head, which is cheaper than `sendfile`.
const MEMORY_BYTES_MAX: u64 = 16 * 1024;
/// Without `NONBLOCK`, opening a named pipe would wait for a writer.
const READ: OFlags = OFlags::RDONLY.union(OFlags::NONBLOCK).union(OFlags::NOCTTY).union(OFlags::CLOEXEC);
const TRAVERSE: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// A file system's type, as `statfs(2)` numbers it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct FileSystem(pub(super) u32);

impl FileSystem {
    pub(super) const UNKNOWN: FileSystem = FileSystem(0);
    /// tmpfs, ext4, XFS, Btrfs, F2FS, ZFS and OverlayFS.
    const LOCAL: [u32; 7] =
        [0x0102_1994, 0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x2fc1_2fc1, 0x794c_7630];

    pub(super) fn of(path: &Path) -> FileSystem {
        rustix::fs::statfs(path).map_or(Self::UNKNOWN, |status| FileSystem(status.f_type as u32))
    }

    /// Others, such as NFS and FUSE, may wait for a server even to open a cached file.
    fn is_local(self) -> bool {
        Self::LOCAL.contains(&self.0)
    }
}

pub(super) enum Body {
    Memory(Bytes),
    Disk { file: Arc<File>, length: u64, is_remote: bool },
}

impl Body {
    pub(super) fn length(&self) -> u64 {
        match self {
            Body::Memory(bytes) => bytes.len() as u64,
            Body::Disk { length, .. } => *length,
        }
    }
}

pub(super) struct Root<'a> {
    pub(super) path: &'a Path,
    pub(super) file_system: FileSystem,
    /// If false, whatever the kernel has not cached is an error.
    pub(super) may_block: bool,
}

impl Root<'_> {
    /// Opens `path`, in which `/` is the root. `None` if it does not exist or leads outside.
    pub(super) fn open(&self, path: &[u8]) -> io::Result<Option<(File, Metadata)>> {
        if !self.may_block && !self.file_system.is_local() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let Some(path) = relative(path) else { return Ok(None) };

        let opened = match self.open_beneath(path) {
            Ok(fd) => Ok(fd),
            Err(Errno::NOENT | Errno::NOTDIR) => return Ok(None),
            Err(_) if self.may_block => self.open_stepwise(path),
            Err(error) => return Err(error.into()),
        };
        let file = match opened {
            Ok(fd) => File::from(fd),
            Err(error) if is_missing(&error) => return Ok(None),
            Err(error) => return Err(error),
        };

        let metadata = file.metadata()?;
        Ok(Some((file, metadata)))
    }

    fn open_beneath(&self, path: &Path) -> Result<OwnedFd, Errno> {
        let cached = if self.may_block { ResolveFlags::empty() } else { ResolveFlags::CACHED };

        // Without links and dot segments a path cannot leave the root, and one system call does.
        let direct =
            openat2(CWD, self.path.join(path), READ, Mode::empty(), cached | ResolveFlags::NO_SYMLINKS);
        if !matches!(direct, Err(Errno::LOOP)) {
            return direct;
        }

        let root = openat2(CWD, self.path, TRAVERSE, Mode::empty(), cached)?;
        openat2(root, path, READ, Mode::empty(), cached | ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS)
    }

    /// For kernels without `openat2`, and for absolute links, which it refuses even if they end under the root.
    /// Resolves the links first, and then opens each component without following any.
    fn open_stepwise(&self, path: &Path) -> io::Result<OwnedFd> {
        let root = self.path.canonicalize()?;
        let target = root.join(path).canonicalize()?;
        let mut components = target.strip_prefix(&root).map_err(|_| Errno::NOENT)?.iter();
        let name = components.next_back().unwrap_or(OsStr::new("."));

        let mut directory = openat(CWD, root.as_path(), TRAVERSE, Mode::empty())?;
        for component in components {
            directory = openat(&directory, component, TRAVERSE | OFlags::NOFOLLOW, Mode::empty())?;
        }
        Ok(openat(&directory, name, READ | OFlags::NOFOLLOW, Mode::empty())?)
    }

    /// Reads a small file, and leaves a large one to the engine.
    pub(super) fn body(&self, file: File, length: u64) -> io::Result<Body> {
        if length > MEMORY_BYTES_MAX {
            return Ok(Body::Disk { file: Arc::new(file), length, is_remote: !self.file_system.is_local() });
        }

        let mut bytes = Vec::with_capacity(length as usize);
        if self.may_block {
            file.take(length).read_to_end(&mut bytes)?;
        } else {
            bytes.resize(length as usize, 0);
            let result = preadv2(&file, &mut [IoSliceMut::new(&mut bytes)], 0, ReadWriteFlags::NOWAIT);
            let read = match result {
                // tmpfs and OverlayFS refuse the flag. A container would otherwise need a thread for every request.
                Err(Errno::OPNOTSUPP) => file.read_at(&mut bytes, 0)?,
                result => result?,
            };
            if read < bytes.len() {
                return Err(io::ErrorKind::WouldBlock.into());
            }
        }
        Ok(Body::Memory(bytes.into()))
    }
}

/// `path` without its leading slashes. Refuses dot segments, which a rewrite can form from a path that had none.
fn relative(path: &[u8]) -> Option<&Path> {
    if path.contains(&0) || path.split(|byte| *byte == b'/').any(|segment| matches!(segment, b"." | b"..")) {
        return None;
    }
    let start = path.iter().position(|byte| *byte != b'/');
    Some(start.map_or(Path::new("."), |start| Path::new(OsStr::from_bytes(&path[start..]))))
}

/// `NXIO` is the error for a socket.
fn is_missing(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::NOENT | Errno::NOTDIR | Errno::NAMETOOLONG | Errno::LOOP | Errno::NXIO)
    )
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_are_followed_only_under_the_root_with_and_without_openat2() {
        let dir = tempfile::tempdir().unwrap();
        let www = dir.path().join("www");
        let private = dir.path().join("www-private");
        for directory in [www.join("sub"), private.clone()] {
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join("file"), "").unwrap();
        }

        let root = Root { path: &www, file_system: FileSystem::UNKNOWN, may_block: true };
        for (link, target, is_served) in [
            ("relative", "sub".into(), true),
            ("absolute", www.join("sub"), true),
            ("relative-out", "../www-private".into(), false),
            ("absolute-out", private, false),
            ("chain", "relative-out".into(), false),
            ("cycle", "cycle".into(), false),
        ] {
            symlink(target, www.join(link)).unwrap();
            let path = format!("{link}/file");
            assert_eq!(root.open(path.as_bytes()).unwrap().is_some(), is_served, "{link}");
            assert_eq!(root.open_stepwise(Path::new(&path)).is_ok(), is_served, "{link}");
        }
        assert!(root.open(b"/../www-private/file").unwrap().is_none());
    }
}
