//! A deterministic in-memory disk for simulations and tests, with the worst-case crash behaviour of a real
//! one.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use seawall_policy::Rng;

use super::{Disk, File, SECTOR};

/// An in-memory disk. Clones share it, so a crashed node can reopen whatever survived.
#[derive(Debug, Clone, Default)]
pub struct MemoryDisk {
    state: Arc<Mutex<State>>,
}

/// An open file of a [`MemoryDisk`].
#[derive(Debug)]
pub struct MemoryFile {
    disk: MemoryDisk,
    content: SharedContent,
}

type SharedContent = Arc<Mutex<Content>>;

#[derive(Debug, Default)]
struct State {
    /// The current directory entries.
    names: BTreeMap<String, SharedContent>,
    /// The entries after a worst-case crash.
    durable: BTreeMap<String, SharedContent>,
    /// Directory changes since the last sync.
    changes: Vec<Change>,
    /// How many syncs still succeed before one fails.
    sync_fails_after: Option<u32>,
    read_fails_after: Option<u32>,
    free_bytes: Option<u64>,
}

/// One atomic directory change: a create, a removal, or both (a rename).
#[derive(Debug)]
struct Change {
    added: Option<(String, SharedContent)>,
    removed: Option<String>,
}

#[derive(Debug, Default)]
struct Content {
    /// The current content.
    bytes: Vec<u8>,
    /// The content after a worst-case crash.
    durable: Vec<u8>,
    /// Writes since the last sync, in order, as offset and data.
    unsynced: Vec<(usize, Vec<u8>)>,
}

impl MemoryDisk {
    /// An empty disk.
    #[must_use]
    pub fn new() -> MemoryDisk {
        MemoryDisk::default()
    }

    /// Simulates a power failure: each unsynced sector and directory change may or may not survive. Drop open
    /// files first.
    pub fn crash(&self, rng: &mut Rng) {
        let state = &mut *self.state();
        for change in std::mem::take(&mut state.changes) {
            if rng.below(2) == 0 {
                change.apply(&mut state.durable);
            }
        }
        state.names = state.durable.clone();
        state.names.values().for_each(|file| lock(file).crash(rng));
    }

    /// Makes one sync fail, after `after` more have succeeded. The data of a failed file sync is lost in the
    /// next crash, and later syncs succeed without it.
    pub fn fail_sync(&self, after: u32) {
        self.state().sync_fails_after = Some(after);
    }

    /// Makes one read fail, after `after` more have succeeded.
    pub fn fail_read(&self, after: u32) {
        self.state().read_fails_after = Some(after);
    }

    /// Sets the free space in bytes; `None` is unlimited. A write that exceeds it writes what fits and fails.
    pub fn set_free_space(&self, bytes: Option<u64>) {
        self.state().free_bytes = bytes;
    }

    /// Permanently flips one bit of a file. Returns false if there is no such bit.
    #[must_use]
    pub fn flip(&self, name: &str, bit: u64) -> bool {
        let state = self.state();
        let Some(mut file) = state.names.get(name).map(lock) else { return false };
        let (at, mask) = ((bit / 8) as usize, 1 << (bit % 8));
        let Content { bytes, durable, .. } = &mut *file;
        for byte in [bytes.get_mut(at), durable.get_mut(at)].into_iter().flatten() {
            *byte ^= mask;
        }
        at < bytes.len()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self, change: Change) {
        let state = &mut *self.state();
        change.apply(&mut state.names);
        state.changes.push(change);
    }

    fn find(&self, name: &str) -> io::Result<SharedContent> {
        self.state().names.get(name).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

fn lock(content: &SharedContent) -> MutexGuard<'_, Content> {
    content.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Counts down, and fails once at zero.
fn fail(after: &mut Option<u32>) -> io::Result<()> {
    let Some(remaining) = after.take() else { return Ok(()) };
    *after = remaining.checked_sub(1);
    after.map(drop).ok_or_else(|| io::Error::other("injected in-memory disk failure"))
}

impl Change {
    fn apply(&self, names: &mut BTreeMap<String, SharedContent>) {
        if let Some(removed) = &self.removed {
            names.remove(removed);
        }
        names.extend(self.added.clone());
    }
}

impl Content {
    /// A sector is written as it was at one moment, so a prefix of the writes to it survives.
    fn crash(&mut self, rng: &mut Rng) {
        let pieces = self.unsynced.len();
        // Ranges from all sectors lost or stale to all present, so that complete writes also survive often
        // enough.
        let survival = rng.below(5);
        let mut surviving = BTreeMap::new();
        for (piece, (offset, bytes)) in self.unsynced.drain(..).enumerate() {
            for (offset, part) in sectors(offset, &bytes) {
                let surviving = surviving.entry(offset / SECTOR).or_insert_with(|| {
                    if rng.below(4) < survival { pieces } else { rng.below(pieces as u64) as usize }
                });
                if piece < *surviving {
                    put(&mut self.durable, offset, part);
                }
            }
        }
        self.bytes = self.durable.clone();
    }
}

/// Overwrites `into` at `offset`, zero-filling any gap.
fn put(into: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    into.resize(into.len().max(end), 0);
    into[offset..end].copy_from_slice(bytes);
}

/// Splits a write at sector boundaries, with the offset of each part.
fn sectors(mut offset: usize, mut bytes: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    std::iter::from_fn(move || {
        let (part, rest) = bytes.split_at(bytes.len().min(SECTOR - offset % SECTOR));
        let at = offset;
        (offset, bytes) = (offset + part.len(), rest);
        (!part.is_empty()).then_some((at, part))
    })
}

impl Disk for MemoryDisk {
    type File = MemoryFile;

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.state().names.keys().cloned().collect())
    }

    fn create(&self, name: &str) -> io::Result<MemoryFile> {
        let content = SharedContent::default();
        self.change(Change { added: Some((name.to_owned(), content.clone())), removed: None });
        Ok(MemoryFile { disk: self.clone(), content })
    }

    fn open(&self, name: &str) -> io::Result<MemoryFile> {
        Ok(MemoryFile { disk: self.clone(), content: self.find(name)? })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let added = Some((to.to_owned(), self.find(from)?));
        self.change(Change { added, removed: Some(from.to_owned()) });
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.find(name)?;
        self.change(Change { added: None, removed: Some(name.to_owned()) });
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let state = &mut *self.state();
        fail(&mut state.sync_fails_after)?;
        state.changes.clear();
        state.durable = state.names.clone();
        Ok(())
    }

    fn path(&self, name: &str) -> PathBuf {
        PathBuf::from("memory").join(name)
    }
}

impl File for MemoryFile {
    fn size(&self) -> io::Result<u64> {
        Ok(lock(&self.content).bytes.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        fail(&mut self.disk.state().read_fails_after)?;
        let content = lock(&self.content);
        let available = content.bytes.get(offset as usize..).and_then(|rest| rest.get(..buffer.len()));
        buffer.copy_from_slice(available.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut fits = bytes.len();
        if let Some(free_bytes) = &mut self.disk.state().free_bytes {
            fits = fits.min(usize::try_from(*free_bytes).unwrap_or(usize::MAX));
            *free_bytes -= fits as u64;
        }
        let content = &mut *lock(&self.content);
        put(&mut content.bytes, offset as usize, &bytes[..fits]);
        content.unsynced.push((offset as usize, bytes[..fits].to_vec()));
        if fits < bytes.len() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn sync(&self) -> io::Result<()> {
        let result = fail(&mut self.disk.state().sync_fails_after);
        let content = &mut *lock(&self.content);
        for (offset, bytes) in content.unsynced.drain(..) {
            if result.is_ok() {
                put(&mut content.durable, offset, &bytes);
            }
        }
        result
    }
}

#[doc(hidden)]
#[deprecated = "use `MemoryDisk`"]
pub type Memory = MemoryDisk;
