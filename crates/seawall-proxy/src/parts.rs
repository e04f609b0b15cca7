//! Reads a queue of file ranges and bytes without waiting for the disk on the event loop.
//!
//! A thread hand-over costs more than serving a small file, so a read is first tried with `RWF_NOWAIT`, and goes
//! to the blocking pool only if the data is not in the page cache. A file system without that flag is read directly,
//! unless the handler has marked it as remote.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::unix::fs::FileExt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use rustix::fs::sendfile;
use rustix::io::{Errno, ReadWriteFlags, preadv2};
use seawall_net::tasks::Tasks;
use tokio::io::Interest;
use tokio::task::coop;

use crate::body::PumpError;
use crate::buffer::CAPACITY;
use crate::content::{FileRange, Part};
use crate::http1::connection::{Connection, Encoder};
use crate::stream::Stream;
use crate::turns;

/// A range up to this size is copied, so that it leaves in one write with the head.
const COPIED_MAX: u64 = 16 * 1024;
/// Bytes per `sendfile(2)`, as nginx's `sendfile_max_chunk`.
const SENDFILE_MAX: u64 = 2 << 20;

/// File I/O on the blocking pool.
pub(crate) type Blocking<T> = Pin<Box<dyn Future<Output = io::Result<T>>>>;

/// The operation starts at the first poll, and then finishes even if the future is dropped.
pub(crate) fn blocking<T: Send + 'static>(
    tasks: &Tasks,
    operation: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Blocking<T> {
    let tasks = tasks.clone();
    Box::pin(async move { tasks.blocking(operation).await.map_err(io::Error::other)? })
}

#[derive(Default)]
pub(crate) struct Parts {
    /// A part leaves the queue once all of it has been read.
    pub(crate) queue: VecDeque<Part>,
    reading: Option<Blocking<Vec<u8>>>,
    /// Set by the first cache miss or failure of `sendfile`.
    must_copy: bool,
}

impl Parts {
    pub(crate) fn new(mut parts: Vec<Part>) -> Parts {
        parts.retain(|part| part.size() > 0);
        Parts { queue: parts.into(), reading: None, must_copy: false }
    }

    /// The next piece, which is empty only if the queue is.
    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>, tasks: &Tasks) -> Poll<io::Result<Bytes>> {
        ready!(coop::poll_proceed(cx)).made_progress();
        let data = match self.queue.front_mut() {
            None => Bytes::new(),
            Some(Part::Bytes(bytes)) => bytes.split_to(bytes.len().min(CAPACITY)),
            Some(Part::File(range)) => {
                let data = ready!(poll_range(cx, range, &mut self.reading, tasks))?;
                advance(range, data.len());
                Bytes::from(data)
            }
        };
        self.pop_finished();
        Poll::Ready(Ok(data))
    }

    /// Sends the next piece without copying it, and returns its length. `None` if it must be read instead.
    pub(crate) fn poll_sendfile(
        &mut self,
        cx: &mut Context<'_>,
        to: &mut Connection,
    ) -> Poll<Result<Option<usize>, PumpError>> {
        while let Some(Part::File(range)) = self.queue.front_mut()
            && let Encoder::Length(unsent) = to.encoder
            && matches!(to.stream, Stream::Tcp(_))
            && range.len > COPIED_MAX
            && !(range.is_remote || self.must_copy)
        {
            ready!(to.poll_flush_before_more(cx)).map_err(PumpError::Write)?;
            let Stream::Tcp(socket) = &to.stream else { break };
            ready!(socket.poll_write_ready(cx)).map_err(PumpError::Write)?;

            // `sendfile` has no `RWF_NOWAIT`. Files enter the cache from their start, so the last byte stands for all.
            let max = range.len.min(SENDFILE_MAX);
            if read_nowait(&range.file, &mut [0], range.offset + max - 1) == Err(Errno::AGAIN) {
                self.must_copy = true;
                break;
            }

            let mut offset = range.offset;
            let send = || Ok(sendfile(socket, &*range.file, Some(&mut offset), max as usize)?);
            match socket.try_io(Interest::WRITABLE, send) {
                Ok(len @ 1..) => {
                    advance(range, len);
                    to.encoder = Encoder::Length(unsent.saturating_sub(len as u64));
                    self.pop_finished();
                    turns::spend_budget(cx, len / CAPACITY);
                    return Poll::Ready(Ok(Some(len)));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // Copying shows whether the file or the socket is at fault.
                _ => self.must_copy = true,
            }
        }
        Poll::Ready(Ok(None))
    }

    fn pop_finished(&mut self) {
        if self.queue.front().is_some_and(|part| part.size() == 0) {
            self.queue.pop_front();
        }
    }
}

fn advance(range: &mut FileRange, len: usize) {
    range.offset += len as u64;
    range.len -= len as u64;
}

/// Reads at least one byte from the start of `range`.
fn poll_range(
    cx: &mut Context<'_>,
    range: &FileRange,
    reading: &mut Option<Blocking<Vec<u8>>>,
    tasks: &Tasks,
) -> Poll<io::Result<Vec<u8>>> {
    loop {
        if let Some(read) = reading.as_mut() {
            let result = ready!(read.as_mut().poll(cx));
            *reading = None;
            return Poll::Ready(result);
        }

        let mut data = vec![0; range.len.min(CAPACITY as u64) as usize];
        if let Some(len @ 1..) = read_cached(range, &mut data) {
            data.truncate(len);
            return Poll::Ready(Ok(data));
        }

        let FileRange { file, offset, .. } = range.clone();
        *reading = Some(blocking(tasks, move || file.read_exact_at(&mut data, offset).map(|()| data)));
    }
}

fn read_cached(range: &FileRange, data: &mut [u8]) -> Option<usize> {
    if range.is_remote {
        return None;
    }
    match read_nowait(&range.file, data, range.offset) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => range.file.read_at(data, range.offset).ok(),
        result => result.ok(),
    }
}

fn read_nowait(file: &File, data: &mut [u8], offset: u64) -> Result<usize, Errno> {
    preadv2(file, &mut [IoSliceMut::new(data)], offset, ReadWriteFlags::NOWAIT)
}
