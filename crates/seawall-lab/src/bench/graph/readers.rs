//! The load of the rows that read: one loop over all connections, the same for us and for Redis.
//!
//! It has to be faster than the server. One that runs out of requests falls asleep, and being woken counts as its CPU
//! time: 3 µs on top of 7 for a server that does nothing but answer. So there is no runtime here, and no timer for each
//! request.

use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use seawall_policy::{Clock, Rng};

use super::play::{Table, Tally};
use super::row::Row;
use super::side::{Side, Who};
use super::wire::{ANSWER_WITHIN, whole, wrong};
use super::world::Scale;
use super::{ours, redis};
use crate::LabError;

/// Bytes that the answers to one request may have together; the longest have 3.4 kB.
const ANSWERS_MAX: usize = 16 << 10;

/// What must come back for a request.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Wanted {
    pub answers: usize,
    /// How each of them begins.
    pub begin: &'static [u8],
    /// The answer names edges of this list, whose data Redis has to be asked for next.
    pub data_of: Option<u64>,
}

/// One client, with one request under way.
struct Reader {
    stream: TcpStream,
    rng: Rng,
    wanted: Wanted,
    /// The beginning of an answer whose end has not come.
    partial: Vec<u8>,
    /// When its operation began, in nanoseconds.
    began: u64,
    /// Operations it has done.
    done: u64,
}

/// The clients of one side for one turn.
pub(super) struct Readers {
    poll: Poll,
    all: Vec<Reader>,
}

impl Readers {
    /// Returns when the server has answered each of them once, so that accepting them is not measured.
    pub(super) fn connect(side: &Side, table: &Table<'_>) -> io::Result<Readers> {
        let (poll, mut all) = (Poll::new()?, Vec::new());
        for i in 0..side.clients.len() {
            let mut stream = greeted(side.address())?;
            poll.registry().register(&mut stream, Token(i), Interest::READABLE)?;
            let (rng, wanted) = (table.rng(i), Wanted::default());
            all.push(Reader { stream, rng, wanted, partial: Vec::new(), began: 0, done: 0 });
        }
        Ok(Readers { poll, all })
    }

    /// Asks until the table's time is over.
    pub(super) fn play(
        &mut self,
        side: &Side,
        row: Row,
        scale: Scale,
        table: &Table<'_>,
    ) -> Result<Tally, LabError> {
        let ask = if side.who == Who::Ours { ours::ask } else { redis::ask };
        let (mut tally, over) = (Tally::default(), table.over());
        let (mut room, mut out) = (vec![0; ANSWERS_MAX], Vec::new());
        for reader in &mut self.all {
            reader.began = table.clock.now().0;
            reader.wanted = ask(&mut out, row, scale, &mut reader.rng);
            reader.send(&mut out)?;
        }
        let (mut events, mut busy) = (Events::with_capacity(self.all.len()), self.all.len());
        while busy > 0 {
            self.wait(&mut events).map_err(LabError::io("wait for an answer"))?;
            for event in &events {
                let reader = &mut self.all[event.token().0];
                if reader.hear(&mut room, &mut out, (side.name, row))? {
                    reader.done += 1;
                    if reader.done.is_multiple_of(side.times()) {
                        let now = table.clock.now().0;
                        tally.count(std::mem::replace(&mut reader.began, now), now);
                    }
                    if reader.began >= over && reader.done >= side.times() {
                        busy -= 1;
                        continue;
                    }
                    reader.wanted = ask(&mut out, row, scale, &mut reader.rng);
                }
                reader.send(&mut out)?;
            }
        }
        Ok(tally)
    }

    fn wait(&mut self, events: &mut Events) -> io::Result<()> {
        match self.poll.poll(events, Some(ANSWER_WITHIN)) {
            Ok(()) if events.is_empty() => Err(ErrorKind::TimedOut.into()),
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(()),
            done => done,
        }
    }
}

impl Reader {
    /// Looks at what has arrived; whether its operation is done. A second request that belongs to it goes into `out`.
    fn hear(
        &mut self,
        room: &mut [u8],
        out: &mut Vec<u8>,
        (side, row): (&str, Row),
    ) -> Result<bool, LabError> {
        let kept = self.partial.len();
        room[..kept].copy_from_slice(&self.partial);
        let read = match self.stream.read(&mut room[kept..]) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            read => read,
        };
        let mut rest = &room[..kept + read.map_err(LabError::io("read an answer"))?];
        while let Some(length) = whole(rest) {
            let answer;
            (answer, rest) = rest.split_at(length);
            if self.wanted.answers == 0 || !answer.starts_with(self.wanted.begin) {
                return Err(wrong(side, row.name(), answer, &String::from_utf8_lossy(self.wanted.begin)));
            }
            self.wanted.answers -= 1;
            if let Some(list) = self.wanted.data_of {
                self.wanted = redis::ask_for_data(out, list, answer);
            }
        }
        rest.clone_into(&mut self.partial);
        Ok(self.wanted.answers == 0)
    }

    /// The socket has room: all that was sent before is answered.
    fn send(&mut self, out: &mut Vec<u8>) -> Result<(), LabError> {
        self.stream.write_all(out).map_err(LabError::io("send a request"))?;
        out.clear();
        Ok(())
    }
}

fn greeted(address: SocketAddr) -> io::Result<TcpStream> {
    let mut stream = std::net::TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(ANSWER_WITHIN))?;
    stream.write_all(b"PING\r\n")?;
    stream.read_exact(&mut [0; b"+PONG\r\n".len()])?;
    stream.set_nonblocking(true)?;
    Ok(TcpStream::from_std(stream))
}
