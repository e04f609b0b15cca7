//! Holds the part of a response that a slow client has not taken yet: in memory, then in an unlinked file.
//!
//! The file consists of blocks, each reused once the client has it. A response above the limit therefore keeps
//! flowing at the client's pace, where a file that must be emptied first would let the backend time out. At any
//! limit, and after a failed write, the spool only stops taking data.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker, ready};

use bytes::{Bytes, BytesMut};

use crate::body::{Frame, Source};
use crate::buffer::CAPACITY;
use crate::content::{FileRange, Part};
use crate::fields::Fields;
use crate::parts::{self, Blocking, Parts};
use crate::worker::Worker;

/// Data that stays in memory, and the unit in which more is written.
const BLOCK: usize = 128 * 1024;
/// Spools per worker, which bounds their memory and file descriptors.
const SPOOLS_MAX: usize = 1024;
const DEFAULT_BYTES_MAX: u64 = 1 << 30;

/// The disk space that all workers' spools share.
#[derive(Debug)]
pub(crate) struct Space {
    dir: Mutex<PathBuf>,
    used: AtomicU64,
    max: AtomicU64,
}

impl Default for Space {
    fn default() -> Space {
        Space {
            dir: Mutex::new(std::env::temp_dir()),
            used: AtomicU64::new(0),
            max: AtomicU64::new(DEFAULT_BYTES_MAX),
        }
    }
}

impl Space {
    pub(crate) fn configure(&self, dir: PathBuf, max: u64) {
        *self.dir.lock().unwrap_or_else(PoisonError::into_inner) = dir;
        self.max.store(max, Ordering::Relaxed);
    }

    fn dir(&self) -> PathBuf {
        self.dir.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn reserve(&self, bytes: u64) -> bool {
        let fits = self.used.fetch_add(bytes, Ordering::Relaxed) + bytes <= self.max.load(Ordering::Relaxed);
        if !fits {
            self.release(bytes);
        }
        fits
    }

    fn release(&self, bytes: u64) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// A block on its way to the file.
struct Write {
    data: Bytes,
    offset: u64,
    done: Blocking<Arc<File>>,
}

/// A queue of body bytes: the oldest are in `stored`, then come `writing` and `newest`.
pub(crate) struct Spool<'a> {
    worker: &'a Worker,
    _permit: Rc<()>,
    max: u64,
    stored: Parts,
    writing: Option<Write>,
    newest: BytesMut,
    /// The data of the last frame.
    current: Bytes,
    trailers: Option<Box<Fields>>,
    is_complete: bool,
    file: Option<Arc<File>>,
    /// The offsets of all blocks, least recently written first. The last ones are those in `stored`.
    blocks: VecDeque<u64>,
    has_failed: bool,
}

impl<'a> Spool<'a> {
    pub(crate) fn is_available(worker: &Worker) -> bool {
        Rc::strong_count(&worker.spools) <= SPOOLS_MAX
    }

    /// A spool that holds `max` bytes and one frame.
    pub(crate) fn new(worker: &'a Worker, max: u64) -> Spool<'a> {
        Spool {
            worker,
            _permit: worker.spools.clone(),
            max,
            stored: Parts::default(),
            writing: None,
            newest: BytesMut::new(),
            current: Bytes::new(),
            trailers: None,
            is_complete: false,
            file: None,
            blocks: VecDeque::new(),
            has_failed: false,
        }
    }

    /// Ready when there is room for a frame. Taking frames out makes room without waking the task.
    pub(crate) fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.poll_written(cx));
            if (self.stored.queue.len() * BLOCK + self.newest.len()) as u64 >= self.max {
                return Poll::Pending;
            }
            if self.newest.len() < BLOCK {
                return Poll::Ready(());
            }
            let Some(offset) = self.allocate() else { return Poll::Pending };
            self.start_write(offset);
        }
    }

    pub(crate) fn push(&mut self, frame: Frame<'_>) {
        self.newest.extend_from_slice(frame.data);
        self.is_complete = frame.is_last;
        self.trailers = frame.trailers;
    }

    /// The offset of a free block.
    fn allocate(&mut self) -> Option<u64> {
        if self.has_failed {
            return None;
        }
        let offset = if self.blocks.len() > self.stored.queue.len() {
            self.blocks.pop_front()?
        } else {
            self.worker.connections.spool_space.reserve(BLOCK as u64).then_some(self.file_len())?
        };
        self.blocks.push_back(offset);
        Some(offset)
    }

    fn file_len(&self) -> u64 {
        self.blocks.len() as u64 * BLOCK as u64
    }

    fn start_write(&mut self, offset: u64) {
        let data = self.newest.split_to(BLOCK).freeze();
        let block = data.clone();
        let file = self.file.clone();
        let shared = self.worker.connections.clone();
        let done = parts::blocking(&self.worker.tasks, move || {
            let file = match file {
                Some(file) => file,
                None => Arc::new(tempfile::tempfile_in(shared.spool_space.dir())?),
            };
            file.write_all_at(&block, offset)?;
            Ok(file)
        });
        self.writing = Some(Write { data, offset, done });
    }

    fn poll_written(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(write) = &mut self.writing else { return Poll::Ready(()) };
        let part = match ready!(write.done.as_mut().poll(cx)) {
            Ok(file) => {
                self.file = Some(file.clone());
                Part::File(FileRange { file, offset: write.offset, len: BLOCK as u64, is_remote: false })
            }
            Err(error) => {
                if self.worker.may_warn() {
                    let dir = self.worker.connections.spool_space.dir();
                    tracing::warn!(dir = %dir.display(), %error, "cannot buffer a response in a temporary file");
                }
                self.has_failed = true;
                Part::Bytes(write.data.clone())
            }
        };
        self.stored.queue.push_back(part);
        self.writing = None;
        Poll::Ready(())
    }
}

impl Source for Spool<'_> {
    /// [`Spool::push`] does not wake the task.
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Frame<'_>>> {
        if self.stored.queue.is_empty() {
            ready!(self.poll_written(cx));
        }
        self.current = if !self.stored.queue.is_empty() {
            ready!(self.stored.poll_read(cx, &self.worker.tasks))?
        } else if !self.newest.is_empty() {
            let len = self.newest.len().min(CAPACITY);
            self.newest.split_to(len).freeze()
        } else if self.is_complete {
            return Poll::Ready(Ok(Frame::last(&[], self.trailers.take())));
        } else {
            return Poll::Pending;
        };
        Poll::Ready(Ok(Frame { data: &self.current, is_last: false, trailers: None }))
    }

    fn release(&mut self) {
        self.current = Bytes::new();
    }
}

impl Drop for Spool<'_> {
    fn drop(&mut self) {
        self.worker.connections.spool_space.release(self.file_len());
        self.stored.queue.clear();
        self.writing = None;

        // Closing the file frees its blocks, which takes long for a large one.
        let Some(file) = self.file.take() else { return };
        let mut closing = parts::blocking(&self.worker.tasks, move || {
            drop(file);
            Ok(())
        });
        let _ = closing.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    }
}
