//! The bare ring: a reference server with only the gateway's frame encoding, its ring buffer and a cursor per
//! subscriber.
//!
//! It has no sessions, visibility checks, journal or store, so it shows the cost of moving the bytes alone.
//! It runs on a thread of this process pinned to the server core; the kernel accounts for that thread's CPU
//! time separately.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::fd::OwnedFd;
use seawall_chat::event::EventKind;
use seawall_chat::gateway::entry::{Entry, EntryBody, Recipients};
use seawall_chat::gateway::frame::{Codec, Compression, Slot, write_dispatch};
use seawall_chat::gateway::ring::{Batch, Ring};
use seawall_chat::id::Id;

use crate::LabError;
use crate::bench::cpu;
use seawall_testkit::servers::program::pin_current_thread;

/// Same as in the chat service.
const ENTRIES_MAX: usize = 65_536;
const BYTES_MAX: usize = 64 << 20;
/// Bytes per write, as in the chat service.
const WRITE_BYTES: usize = 128 * 1024;
/// Entries read from the ring at once, as in the chat service.
const BATCH_ENTRIES_MAX: usize = 1024;
/// Bytes per read.
const READ_BYTES: usize = 256 * 1024;
/// Events per `epoll_wait`.
const EVENTS: usize = 256;
/// Epoll tokens of the two listening sockets. A connection's token is its index.
const SUBSCRIBER_TOKEN: u64 = u64::MAX - 1;
const PUBLISHER_TOKEN: u64 = u64::MAX;

/// The running server. Dropping it stops its thread.
#[derive(Debug)]
pub(super) struct RingServer {
    /// Where subscribers connect.
    pub subscribers: SocketAddr,
    /// Where the publisher connects.
    pub publishers: SocketAddr,
    thread_id: Arc<AtomicU32>,
    stopping: Arc<AtomicBool>,
    handle: Option<JoinHandle<()>>,
}

impl RingServer {
    pub(super) fn start(core: Option<u32>) -> Result<RingServer, LabError> {
        let mut server = Server::new()?;
        let address =
            |socket: &TcpListener| socket.local_addr().map_err(LabError::io("get the local address"));
        let (subscribers, publishers) = (address(&server.subscribers)?, address(&server.publishers)?);
        let (thread_id, stopping) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicBool::new(false)));
        let (id_slot, stop) = (thread_id.clone(), stopping.clone());
        let handle = std::thread::Builder::new()
            .name("ring".to_owned())
            .spawn(move || {
                pin_current_thread(core);
                id_slot.store(cpu::current_thread_id().unwrap_or(0), Ordering::Release);
                while !stop.load(Ordering::Relaxed) {
                    // The subscribers see their connections close and report the error.
                    if server.poll().is_err() {
                        return;
                    }
                }
            })
            .map_err(LabError::io("start a thread"))?;
        Ok(RingServer { subscribers, publishers, thread_id, stopping, handle: Some(handle) })
    }

    /// The server's kernel thread id, or `None` before the thread has started.
    pub(super) fn thread_id(&self) -> Option<u32> {
        Some(self.thread_id.load(Ordering::Acquire)).filter(|thread_id| *thread_id != 0)
    }
}

impl Drop for RingServer {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Relaxed);
        if let Some(handle) = self.handle.take() {
            let _ = handle.join();
        }
    }
}

/// One subscriber.
struct Peer {
    stream: TcpStream,
    is_open: bool,
    /// The last entry sent to it.
    cursor: u64,
    /// Bytes left over from a write to a full socket.
    unsent: Vec<u8>,
    codec: Codec,
}

struct Server {
    epoll: OwnedFd,
    subscribers: TcpListener,
    publishers: TcpListener,
    peers: Vec<Peer>,
    publisher: Option<TcpStream>,
    incoming: Vec<u8>,
    buffer: Box<[u8]>,
    scratch: Vec<u8>,
    ring: Ring,
}

impl Server {
    fn new() -> Result<Server, LabError> {
        let bind = || {
            let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
            socket.set_nonblocking(true).map(|()| socket)
        };
        let server = Server {
            epoll: epoll::create(epoll::CreateFlags::CLOEXEC)
                .map_err(LabError::io("create an epoll instance"))?,
            subscribers: bind().map_err(LabError::io("listen"))?,
            publishers: bind().map_err(LabError::io("listen"))?,
            peers: Vec::new(),
            publisher: None,
            incoming: Vec::new(),
            buffer: vec![0; READ_BYTES].into(),
            scratch: Vec::with_capacity(2 * WRITE_BYTES),
            ring: Ring::new(0, ENTRIES_MAX, BYTES_MAX),
        };
        for (socket, token) in
            [(&server.subscribers, SUBSCRIBER_TOKEN), (&server.publishers, PUBLISHER_TOKEN)]
        {
            epoll::add(&server.epoll, socket, EventData::new_u64(token), EventFlags::IN)
                .map_err(LabError::io("register a socket with epoll"))?;
        }
        Ok(server)
    }

    /// Waits for socket events and handles them.
    fn poll(&mut self) -> io::Result<()> {
        let timeout = Timespec { tv_sec: 0, tv_nsec: Duration::from_millis(50).as_nanos() as i64 };
        let mut events = Vec::<epoll::Event>::with_capacity(EVENTS);
        epoll::wait(&self.epoll, spare_capacity(&mut events), Some(&timeout))?;
        let before = self.ring.head();
        for event in events {
            // Copy the fields, because the event is a packed struct.
            let (token, flags) = (event.data.u64(), event.flags);
            match token {
                SUBSCRIBER_TOKEN => self.accept()?,
                PUBLISHER_TOKEN => self.read_published()?,
                peer if flags.contains(EventFlags::OUT) => self.resume_write(peer as usize)?,
                peer => self.upgrade(peer as usize),
            }
        }
        if self.ring.head() > before {
            self.flush(before)?;
        }
        Ok(())
    }

    fn accept(&mut self) -> io::Result<()> {
        while let Some((stream, _)) = unless_would_block(self.subscribers.accept())? {
            stream.set_nonblocking(true)?;
            stream.set_nodelay(true)?;
            let token = EventData::new_u64(self.peers.len() as u64);
            epoll::add(&self.epoll, &stream, token, EventFlags::IN)?;
            let codec = Codec::new(Compression::None);
            self.peers.push(Peer { stream, is_open: false, cursor: 0, unsent: Vec::new(), codec });
        }
        Ok(())
    }

    /// Accepts any request as a WebSocket upgrade. The accept key matches the fixed key that our subscribers
    /// send.
    fn upgrade(&mut self, peer: usize) {
        let Some(peer) = self.peers.get_mut(peer) else { return };
        let count = peer.stream.read(&mut self.buffer).unwrap_or(0);
        if count == 0 {
            // Closed. Deregister it, or level-triggered epoll would report it forever.
            let _ = epoll::delete(&self.epoll, &peer.stream);
            peer.is_open = false;
        } else if !peer.is_open {
            let response =
                b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n";
            peer.is_open = peer.stream.write_all(response).is_ok();
            peer.cursor = self.ring.head();
        }
    }

    /// Reads published messages and appends each to the ring.
    fn read_published(&mut self) -> io::Result<()> {
        if self.publisher.is_none() {
            let Some((stream, _)) = unless_would_block(self.publishers.accept())? else { return Ok(()) };
            stream.set_nonblocking(true)?;
            // The connection shares its listening socket's token.
            epoll::add(&self.epoll, &stream, EventData::new_u64(PUBLISHER_TOKEN), EventFlags::IN)?;
            self.publisher = Some(stream);
        }
        let Some(stream) = &mut self.publisher else { return Ok(()) };
        match unless_would_block(stream.read(&mut self.buffer))? {
            Some(0) => {
                epoll::delete(&self.epoll, &*stream)?;
                self.publisher = None;
            }
            Some(count) => self.incoming.extend_from_slice(&self.buffer[..count]),
            None => {}
        }
        while let Some((length, rest)) = self.incoming.split_first_chunk() {
            let length = u32::from_be_bytes(*length) as usize;
            let Some(text) = rest.get(..length) else { break };
            let d = [b"{\"content\":\"", text, b"\"}"].concat().into();
            let (to, author, mentions) = (Recipients::Guild(Id(1)), None, Box::default());
            let payload =
                EntryBody::Dispatch { origin: None, to, t: EventKind::MessageCreate, author, mentions, d };
            let slot = Slot::new(Entry { lsn: self.ring.head() + 1, body: payload });
            self.ring.push([Arc::new(slot)]);
            self.incoming.drain(..4 + length);
        }
        Ok(())
    }

    /// Sends new entries to every subscriber.
    fn flush(&mut self, before: u64) -> io::Result<()> {
        let newest = self.ring.after(before, BATCH_ENTRIES_MAX).ok();
        (0..self.peers.len()).try_for_each(|peer| self.flush_one(peer, newest.as_ref()))
    }

    fn flush_one(&mut self, token: usize, newest: Option<&Batch>) -> io::Result<()> {
        let Server { peers, ring, scratch, epoll, .. } = self;
        let peer = &mut peers[token];
        while peer.is_open && peer.unsent.is_empty() && peer.cursor < ring.head() {
            scratch.clear();
            let fetched;
            let slots =
                match newest.and_then(|batch| batch.after(peer.cursor)).filter(|slots| !slots.is_empty()) {
                    Some(slots) => slots,
                    None => {
                        fetched = ring
                            .after(peer.cursor, BATCH_ENTRIES_MAX)
                            .map_err(|_| io::Error::other("subscriber fell behind the ring"))?;
                        fetched.after(peer.cursor).unwrap_or_default()
                    }
                };
            for slot in slots {
                peer.cursor += 1;
                write_dispatch(scratch, slot, peer.cursor, true, &mut peer.codec);
                if scratch.len() >= WRITE_BYTES {
                    break;
                }
            }
            let count = unless_would_block(peer.stream.write(scratch))?.unwrap_or(0);
            if count < scratch.len() {
                peer.unsent = scratch[count..].to_vec();
                set_interest(epoll, peer, token, EventFlags::IN | EventFlags::OUT)?;
            }
        }
        Ok(())
    }

    /// Continues writing to a socket that has become writable.
    fn resume_write(&mut self, token: usize) -> io::Result<()> {
        let Some(peer) = self.peers.get_mut(token) else { return Ok(()) };
        let count = unless_would_block(peer.stream.write(&peer.unsent))?.unwrap_or(0);
        peer.unsent.drain(..count);
        if peer.unsent.is_empty() {
            peer.unsent = Vec::new();
            set_interest(&self.epoll, peer, token, EventFlags::IN)?;
            self.flush_one(token, None)?;
        }
        Ok(())
    }
}

fn set_interest(epoll: &OwnedFd, peer: &Peer, token: usize, flags: EventFlags) -> io::Result<()> {
    epoll::modify(epoll, &peer.stream, EventData::new_u64(token as u64), flags)?;
    Ok(())
}

/// Maps `WouldBlock` and `Interrupted` from a non-blocking socket to `None`.
fn unless_would_block<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(None),
        Err(error) => Err(error),
    }
}
