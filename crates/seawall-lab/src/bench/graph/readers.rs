//! Load generator for the read microbenchmarks: one event loop over all connections, used for both our side
//! and Redis.
//!
//! It must be faster than the server. A server that runs out of requests sleeps, and the wake-up counts as
//! its CPU time: 3 µs on top of 7 for a trivial server. That is why there is no async runtime and no
//! per-request timer here.

use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use seawall_policy::{Clock, Rng};

use super::dataset::Scale;
use super::microbench::Microbench;
use super::rounds::{RoundContext, Tally};
use super::side::{Side, SideKind};
use super::transport::{RESPONSE_TIMEOUT, resp_end, wrong_response};
use super::{redis, seawall};
use crate::LabError;

/// Limit on the total size of one request's replies. The largest are 3.4 kB.
const RESPONSES_BYTES_MAX: usize = 16 << 10;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ExpectedReplies {
    pub responses: usize,
    /// The prefix of each reply.
    pub prefix: &'static [u8],
    /// If set, the reply lists edges of this list, whose data must be fetched from Redis next.
    pub data_of: Option<u64>,
}

/// One client, with one request in flight.
struct Reader {
    stream: TcpStream,
    rng: Rng,
    expected: ExpectedReplies,
    /// The start of an incomplete reply.
    partial: Vec<u8>,
    /// When the current operation started, in nanoseconds.
    sent_at: u64,
    completed: u64,
}

/// One side's clients for one slice of a round.
pub(super) struct Readers {
    poll: Poll,
    readers: Vec<Reader>,
}

impl Readers {
    /// Connects and waits for one reply per connection, so that accepting connections is not measured.
    pub(super) fn connect(side: &Side, context: &RoundContext<'_>) -> io::Result<Readers> {
        let (poll, mut readers) = (Poll::new()?, Vec::new());
        for i in 0..side.clients.len() {
            let mut stream = connect_and_ping(side.address())?;
            poll.registry().register(&mut stream, Token(i), Interest::READABLE)?;
            let (rng, expected) = (context.rng(i), ExpectedReplies::default());
            readers.push(Reader { stream, rng, expected, partial: Vec::new(), sent_at: 0, completed: 0 });
        }
        Ok(Readers { poll, readers })
    }

    /// Sends requests until the context's deadline.
    pub(super) fn run(
        &mut self,
        side: &Side,
        microbench: Microbench,
        scale: Scale,
        context: &RoundContext<'_>,
    ) -> Result<Tally, LabError> {
        let encode =
            if side.kind == SideKind::Ours { seawall::encode_request } else { redis::encode_request };
        let (mut tally, deadline) = (Tally::default(), context.deadline());
        let (mut buffer, mut out) = (vec![0; RESPONSES_BYTES_MAX], Vec::new());
        for reader in &mut self.readers {
            reader.sent_at = context.clock.now().0;
            reader.expected = encode(&mut out, microbench, scale, &mut reader.rng);
            reader.send(&mut out)?;
        }
        let (mut events, mut busy) = (Events::with_capacity(self.readers.len()), self.readers.len());
        while busy > 0 {
            self.wait(&mut events).map_err(LabError::io("wait for a reply"))?;
            for event in &events {
                let reader = &mut self.readers[event.token().0];
                if reader.read_replies(&mut buffer, &mut out, (side.name, microbench))? {
                    reader.completed += 1;
                    if reader.completed.is_multiple_of(side.repeats()) {
                        let now = context.clock.now().0;
                        tally.record(std::mem::replace(&mut reader.sent_at, now), now);
                    }
                    if reader.sent_at >= deadline && reader.completed >= side.repeats() {
                        busy -= 1;
                        continue;
                    }
                    reader.expected = encode(&mut out, microbench, scale, &mut reader.rng);
                }
                reader.send(&mut out)?;
            }
        }
        Ok(tally)
    }

    fn wait(&mut self, events: &mut Events) -> io::Result<()> {
        match self.poll.poll(events, Some(RESPONSE_TIMEOUT)) {
            Ok(()) if events.is_empty() => Err(ErrorKind::TimedOut.into()),
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(()),
            result => result,
        }
    }
}

impl Reader {
    /// Reads available replies and returns whether the operation is complete. Any follow-up request is
    /// appended to `out`.
    fn read_replies(
        &mut self,
        buffer: &mut [u8],
        out: &mut Vec<u8>,
        (side, microbench): (&str, Microbench),
    ) -> Result<bool, LabError> {
        let partial_len = self.partial.len();
        buffer[..partial_len].copy_from_slice(&self.partial);
        let read = match self.stream.read(&mut buffer[partial_len..]) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            read => read,
        };
        let mut rest = &buffer[..partial_len + read.map_err(LabError::io("read a reply"))?];
        while let Some(length) = resp_end(rest) {
            let response;
            (response, rest) = rest.split_at(length);
            if self.expected.responses == 0 || !response.starts_with(self.expected.prefix) {
                let expected = String::from_utf8_lossy(self.expected.prefix);
                return Err(wrong_response(side, microbench.name(), response, &expected));
            }
            self.expected.responses -= 1;
            if let Some(list) = self.expected.data_of {
                self.expected = redis::encode_data_request(out, list, response);
            }
        }
        rest.clone_into(&mut self.partial);
        Ok(self.expected.responses == 0)
    }

    /// The socket cannot be full, because every earlier request has had its reply.
    fn send(&mut self, out: &mut Vec<u8>) -> Result<(), LabError> {
        self.stream.write_all(out).map_err(LabError::io("send a request"))?;
        out.clear();
        Ok(())
    }
}

fn connect_and_ping(address: SocketAddr) -> io::Result<TcpStream> {
    let mut stream = std::net::TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.write_all(b"PING\r\n")?;
    stream.read_exact(&mut [0; b"+PONG\r\n".len()])?;
    stream.set_nonblocking(true)?;
    Ok(TcpStream::from_std(stream))
}
