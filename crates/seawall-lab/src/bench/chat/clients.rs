//! Drives all subscriber and publisher connections on one thread, with one epoll instance and one shared
//! buffer.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use rustix::fd::OwnedFd;
use seawall_net::clock::SystemClock;
use seawall_policy::Clock;

use super::handshake::{SubscribeProtocol, Subscribed, encode_frame};
use super::publisher::{PublishEndpoint, Publisher};
use super::scanner::{Scanned, Scanner};
use crate::LabError;

/// Bytes per read. Fits the largest batch a server sends.
const BUFFER: usize = 256 * 1024;
/// Events per `epoll_wait`.
const EVENTS: usize = 256;
/// Subscribers whose message payloads are inspected.
const SAMPLED_SUBSCRIBERS: usize = 32;
/// First epoll token of the publisher's connections.
const PUBLISHER_TOKEN_BASE: u64 = 1 << 32;
const HEARTBEAT_INTERVAL_NANOS: u64 = 15_000_000_000;

#[derive(Debug)]
struct Subscriber {
    stream: TcpStream,
    scanner: Scanner,
    /// Messages received in this round.
    received: u32,
    /// The session's last dispatch sequence number.
    seq: u64,
}

/// Deliveries so far in the current round.
#[derive(Debug, Default, Clone)]
pub(super) struct DeliveryStats {
    /// Per message number, how many subscribers have received it. This is only a count: only sampled
    /// subscribers identify individual messages.
    receipts: Vec<u32>,
    /// Messages that every subscriber has received.
    pub fully_delivered: u32,
    pub deliveries: u64,
    pub bytes: u64,
    /// Nanoseconds from a message's scheduled send time to its arrival at a sampled subscriber.
    pub latencies: Vec<u64>,
    /// Per message number, how often sampled subscribers received it.
    sampled_receipts: Vec<u32>,
}

/// The subscribers and the publisher of one server.
#[derive(Debug)]
pub(super) struct ClientPool {
    epoll: OwnedFd,
    subscribers: Vec<Subscriber>,
    sampled: u32,
    pub publisher: Publisher,
    buffer: Box<[u8]>,
    clock: SystemClock,
    needs_heartbeats: bool,
    last_heartbeat: u64,
    pub stats: DeliveryStats,
}

impl ClientPool {
    /// Connects `count` subscribers using `protocol`, each with a copy of `scanner`, and creates the
    /// publisher.
    pub(super) fn connect(
        protocol: &SubscribeProtocol,
        count: usize,
        scanner: &Scanner,
        endpoint: PublishEndpoint,
    ) -> Result<ClientPool, LabError> {
        let epoll =
            epoll::create(epoll::CreateFlags::CLOEXEC).map_err(LabError::io("create an epoll instance"))?;
        let clock = SystemClock::new();
        let mut pool = ClientPool {
            epoll,
            subscribers: Vec::with_capacity(count),
            sampled: 0,
            publisher: Publisher::new(endpoint),
            buffer: vec![0; BUFFER].into(),
            needs_heartbeats: matches!(protocol, SubscribeProtocol::Session { .. }),
            last_heartbeat: clock.now().0,
            clock,
            stats: DeliveryStats::default(),
        };
        let stride = count.div_ceil(SAMPLED_SUBSCRIBERS).max(1);
        for i in 0..count {
            let scanner = if i % stride == 0 { scanner.clone().with_sampling() } else { scanner.clone() };
            let Subscribed { stream, unread, seq } = protocol.subscribe(i)?;
            register(&pool.epoll, &stream, i as u64)?;
            pool.sampled += u32::from(scanner.is_sampling());
            pool.subscribers.push(Subscriber { stream, scanner, received: 0, seq });
            pool.process(i, &unread)?;
            pool.send_heartbeats()?;
        }
        Ok(pool)
    }

    pub(super) fn len(&self) -> usize {
        self.subscribers.len()
    }

    /// Nanoseconds on this pool's clock.
    pub(super) fn now(&self) -> u64 {
        self.clock.now().0
    }

    /// The clock reading `duration` from now.
    pub(super) fn deadline_after(&self, duration: Duration) -> u64 {
        self.now().saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX))
    }

    /// Resets the statistics and connects the publisher.
    pub(super) fn start_round(&mut self) -> Result<(), LabError> {
        self.stats = DeliveryStats::default();
        for subscriber in &mut self.subscribers {
            subscriber.received = 0;
        }
        self.send_heartbeats()?;
        self.publisher.connect(|connection, stream| {
            register(&self.epoll, stream, PUBLISHER_TOKEN_BASE + connection as u64)
        })
    }

    /// Sends the next message, scheduled for `nanos`.
    pub(super) fn send(&mut self, nanos: u64, length: usize) -> Result<(), LabError> {
        let number = u32::try_from(self.stats.receipts.len()).unwrap_or(u32::MAX);
        self.stats.receipts.push(0);
        self.stats.sampled_receipts.push(0);
        self.publisher.send(nanos, number, length)
    }

    /// Messages sent in this round.
    pub(super) fn sent(&self) -> u32 {
        self.stats.receipts.len() as u32
    }

    /// Messages that all subscribers have received or, without subscribers, that the server has acknowledged.
    pub(super) fn completed(&self, acked_before: u64) -> u32 {
        if self.subscribers.is_empty() {
            (self.publisher.acked() - acked_before) as u32
        } else {
            self.stats.fully_delivered
        }
    }

    /// Waits up to `timeout` for readable sockets and processes them.
    pub(super) fn poll(&mut self, timeout: Duration) -> Result<(), LabError> {
        // Retry a full socket after 1 ms, which is simpler than registering for writability.
        let timeout =
            if self.publisher.has_unsent_bytes() { timeout.min(Duration::from_millis(1)) } else { timeout };
        let timeout = Timespec { tv_sec: timeout.as_secs() as i64, tv_nsec: timeout.subsec_nanos().into() };
        let mut events = Vec::<epoll::Event>::with_capacity(EVENTS);
        match epoll::wait(&self.epoll, spare_capacity(&mut events), Some(&timeout)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(LabError::io("wait for sockets")(error)),
        }
        for event in events {
            let token = event.data.u64();
            if token >= PUBLISHER_TOKEN_BASE {
                self.publisher.read_response((token - PUBLISHER_TOKEN_BASE) as usize, &mut self.buffer)?;
            } else {
                self.read(token as usize)?;
            }
        }
        if self.publisher.has_unsent_bytes() { self.publisher.flush_all() } else { Ok(()) }
    }

    fn read(&mut self, i: usize) -> Result<(), LabError> {
        let count = match self.subscribers[i].stream.read(&mut self.buffer) {
            Ok(0) => return Err(stream_error("unexpected end of stream")),
            Ok(count) => count,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                return Ok(());
            }
            Err(error) => return Err(LabError::io("read from a subscriber's socket")(error)),
        };
        // Move the buffer out so that `process` can borrow `self` mutably.
        let buffer = std::mem::take(&mut self.buffer);
        let result = self.process(i, &buffer[..count]);
        self.buffer = buffer;
        result
    }

    fn process(&mut self, i: usize, bytes: &[u8]) -> Result<(), LabError> {
        let now = self.now();
        let subscriber_count = self.subscribers.len() as u32;
        let Subscriber { stream, scanner, received, seq } = &mut self.subscribers[i];
        let mut scanned = Scanned::default();
        scanner.scan(bytes, &mut scanned).map_err(|error| stream_error(&error.0))?;
        let stats = &mut self.stats;
        stats.bytes += bytes.len() as u64;
        stats.deliveries += u64::from(scanned.messages);
        *seq += u64::from(scanned.messages);
        for _ in 0..scanned.messages {
            let receipts = stats.receipts.get_mut(*received as usize);
            *receipts.ok_or_else(|| stream_error("more messages than were sent"))? += 1;
            *received += 1;
        }
        while stats.receipts.get(stats.fully_delivered as usize) == Some(&subscriber_count) {
            stats.fully_delivered += 1;
        }
        for stamp in scanned.stamps {
            stats.latencies.push(now.saturating_sub(stamp.nanos));
            let count = stats.sampled_receipts.get_mut(stamp.number as usize);
            *count.ok_or_else(|| LabError::parse("a stamp of the current round", format!("{stamp:?}")))? += 1;
        }
        for _ in 0..scanned.pings {
            stream.write_all(&encode_frame(2, b"PONG\r\n")).map_err(LabError::io("reply to a PING"))?;
        }
        Ok(())
    }

    /// Processes incoming data for `duration`.
    pub(super) fn poll_for(&mut self, duration: Duration) -> Result<(), LabError> {
        let deadline = self.deadline_after(duration);
        while self.now() < deadline {
            self.poll(Duration::from_millis(20))?;
        }
        Ok(())
    }

    /// Whether every sampled subscriber received every message exactly once.
    pub(super) fn is_complete(&self) -> bool {
        self.stats.sampled_receipts.iter().all(|count| *count == self.sampled)
    }

    /// Sends a heartbeat on every session if the interval has passed.
    pub(super) fn send_heartbeats(&mut self) -> Result<(), LabError> {
        if !self.needs_heartbeats || self.now() < self.last_heartbeat + HEARTBEAT_INTERVAL_NANOS {
            return Ok(());
        }
        self.last_heartbeat = self.now();
        for i in 0..self.subscribers.len() {
            let Subscriber { stream, seq, .. } = &mut self.subscribers[i];
            let heartbeat = encode_frame(1, format!("{{\"op\":1,\"d\":{seq}}}").as_bytes());
            stream.write_all(&heartbeat).map_err(LabError::io("send a heartbeat"))?;
            // Consume the acknowledgements as they come, so that they neither pile up nor spill into the next
            // round.
            self.poll(Duration::ZERO)?;
        }
        self.poll_for(Duration::from_millis(100))
    }
}

fn stream_error(actual: &str) -> LabError {
    LabError::parse("a subscriber's stream", actual)
}

fn register(epoll: &OwnedFd, stream: &TcpStream, token: u64) -> Result<(), LabError> {
    epoll::add(epoll, stream, epoll::EventData::new_u64(token), epoll::EventFlags::IN)
        .map_err(LabError::io("register a socket with epoll"))
}
