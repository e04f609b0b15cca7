//! Passes the listening sockets to a successor process, for a binary upgrade that refuses no connection.
//!
//! Both processes then hold the same sockets and may both accept. The predecessor stops by closing its
//! descriptors, which leaves the sockets and their queues to the successor.
//!
//! ## Format
//!
//! 1. [`MAGIC`], then [`VERSION`] and the length of the description as big-endian `u32`.
//! 2. The description: a JSON array of [`Listing`]. Unknown fields are ignored.
//! 3. The descriptors in the same order, in SCM_RIGHTS messages of one data byte each.
//!
//! The receiver reads nothing beyond that, so the caller can use the stream for its own messages.

use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use rustix::io::retry_on_intr;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};
use socket2::Socket;

use super::Listeners;
use super::socket::{Protocol, local_addr};
use super::table::Entry;

const MAGIC: [u8; 4] = *b"SWLS";
const VERSION: u32 = 1;
/// Room for about 10,000 listeners.
const DESCRIPTION_BYTES_MAX: u32 = 1 << 20;
/// The kernel's limit, SCM_MAX_FD.
const DESCRIPTORS_PER_MESSAGE_MAX: usize = 253;
const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(DESCRIPTORS_PER_MESSAGE_MAX));
/// For each read and write.
const IO_TIMEOUT: Duration = Duration::from_secs(10);

/// Describes the sockets on one address.
#[derive(Serialize, Deserialize)]
struct Listing {
    protocol: Protocol,
    name: String,
    /// The configured address, whose port may be 0.
    addr: SocketAddr,
    sockets: u16,
}

impl Listeners {
    /// Sends all sockets to a process that calls [`Listeners::inherit_from`]. This process keeps its own.
    ///
    /// `stream` must be in blocking mode; each write times out after 10 s. Success does not mean that the
    /// successor has received the sockets.
    pub fn send_to(&self, stream: &UnixStream) -> io::Result<()> {
        let entries = self.0.table.entries().clone();
        with_timeouts(stream, || send(stream, &entries))
    }

    /// Receives the sockets from [`Listeners::send_to`] and returns their number. Later requests for their
    /// addresses take them instead of binding. After an error, none is kept.
    ///
    /// `stream` must be in blocking mode; each read times out after 10 s.
    pub fn inherit_from(&self, stream: &UnixStream) -> io::Result<usize> {
        let entries = with_timeouts(stream, || receive(stream))?;
        let count = entries.iter().map(|entry| entry.sockets.len()).sum();
        self.0.table.entries().extend(entries);
        Ok(count)
    }

    /// Closes the inherited sockets that no system has requested. Call it once all systems have started:
    /// clients of such a socket would otherwise wait in its queue forever.
    pub fn close_unclaimed(&self) {
        self.0.table.entries().retain(|entry| entry.claim.is_some());
    }
}

fn with_timeouts<T>(stream: &UnixStream, transfer: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let (read, write) = (stream.read_timeout()?, stream.write_timeout()?);
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    let result = transfer();
    stream.set_read_timeout(read)?;
    stream.set_write_timeout(write)?;
    result.map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => {
            io::Error::new(io::ErrorKind::TimedOut, "the socket hand-over timed out")
        }
        io::ErrorKind::UnexpectedEof => {
            io::Error::new(error.kind(), "the predecessor closed the stream before it had sent all sockets")
        }
        _ => error,
    })
}

fn send(mut stream: &UnixStream, entries: &[Entry]) -> io::Result<()> {
    let listing = |entry: &Entry| {
        let sockets = u16::try_from(entry.sockets.len()).map_err(io::Error::other)?;
        Ok(Listing { protocol: entry.protocol, name: entry.name.clone(), addr: entry.requested, sockets })
    };
    let description = serde_json::to_vec(&entries.iter().map(listing).collect::<io::Result<Vec<_>>>()?)?;
    let length = u32::try_from(description.len()).map_err(io::Error::other)?;
    stream.write_all([MAGIC, VERSION.to_be_bytes(), length.to_be_bytes()].as_flattened())?;
    stream.write_all(&description)?;

    let descriptors: Vec<BorrowedFd<'_>> =
        entries.iter().flat_map(|entry| &entry.sockets).map(|socket| socket.as_fd()).collect();
    for batch in descriptors.chunks(DESCRIPTORS_PER_MESSAGE_MAX) {
        let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !control.push(SendAncillaryMessage::ScmRights(batch)) {
            return Err(io::Error::other("the descriptors do not fit in a control message"));
        }
        retry_on_intr(|| sendmsg(stream, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL))?;
    }
    Ok(())
}

fn receive(stream: &UnixStream) -> io::Result<Vec<Entry>> {
    let listings = receive_description(stream)?;
    let expected: usize = listings.iter().map(|listing| usize::from(listing.sockets)).sum();
    let mut descriptors = Vec::new();
    while descriptors.len() < expected {
        descriptors.extend(receive_batch(stream)?);
    }
    let mut sockets = descriptors.into_iter().map(|descriptor| Arc::new(Socket::from(descriptor)));
    let entry = |Listing { protocol, name, addr, sockets: count }| {
        let sockets: Vec<_> = sockets.by_ref().take(usize::from(count)).collect();
        let first = sockets.first().ok_or_else(|| invalid(format!("{name} has no sockets")))?;
        let bound = local_addr(first)?;
        // The exposure rules are applied to `addr`, so the sockets must really be there.
        let is_at_addr = bound.ip() == addr.ip() && [0, bound.port()].contains(&addr.port());
        for socket in &sockets {
            if !is_at_addr || socket.r#type()? != protocol.socket_type() || local_addr(socket)? != bound {
                return Err(invalid(format!("a socket of {name} does not match its description")));
            }
        }
        Ok(Entry { protocol, name, requested: addr, bound, sockets, claim: None })
    };
    listings.into_iter().map(entry).collect()
}

fn receive_description(mut stream: &UnixStream) -> io::Result<Vec<Listing>> {
    let mut header = [[0; 4]; 3];
    stream.read_exact(header.as_flattened_mut())?;
    let [magic, version, length] = header;
    let (version, length) = (u32::from_be_bytes(version), u32::from_be_bytes(length));
    if magic != MAGIC {
        return Err(invalid("the sender is not seawall".into()));
    }
    if version != VERSION {
        return Err(invalid(format!(
            "it has version {version} and this build reads {VERSION}; restart instead"
        )));
    }
    if length > DESCRIPTION_BYTES_MAX {
        return Err(invalid(format!(
            "the description has {length} bytes; the limit is {DESCRIPTION_BYTES_MAX}"
        )));
    }
    let mut description = vec![0; length as usize];
    stream.read_exact(&mut description)?;
    serde_json::from_slice(&description).map_err(|error| invalid(error.to_string()))
}

/// Returns at least one descriptor.
fn receive_batch(stream: &UnixStream) -> io::Result<Vec<OwnedFd>> {
    let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let message = retry_on_intr(|| {
        recvmsg(stream, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)
    })?;
    let mut batch = Vec::new();
    for ancillary in control.drain() {
        if let RecvAncillaryMessage::ScmRights(descriptors) = ancillary {
            batch.extend(descriptors);
        }
    }
    if message.bytes == 0 {
        Err(io::ErrorKind::UnexpectedEof.into())
    } else if message.flags.contains(ReturnFlags::CTRUNC) {
        Err(io::Error::other("cannot receive all sockets; raise the limit on open files (ulimit -n)"))
    } else if batch.is_empty() {
        Err(invalid("a message has no descriptors".into()))
    } else {
        Ok(batch)
    }
}

fn invalid(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid socket hand-over: {reason}"))
}
