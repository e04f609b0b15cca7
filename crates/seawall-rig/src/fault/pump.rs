//! Copies the bytes of one proxied connection, applying the current faults.
//!
//! Each direction reads into a short queue and writes from it, so a delayed chunk does not hold up the next
//! read and latency does not limit throughput. A full queue applies backpressure to the sender, like a real
//! link. Changing the faults interrupts every wait.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use seawall_policy::{Clock, Mono, Rng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};

use super::toxic::{Effect, Stream};

/// Bytes read at once.
const CHUNK_BYTES: usize = 16 * 1024;

/// Chunks queued per direction: at most 1 MiB at 16 KiB each.
const CHUNKS_MAX: usize = 64;

/// Faults of both streams.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Effects {
    pub(super) up: Effect,
    pub(super) down: Effect,
}

impl Effects {
    fn stream(&self, stream: Stream) -> &Effect {
        match stream {
            Stream::Up => &self.up,
            Stream::Down => &self.down,
        }
    }

    pub(super) fn stream_mut(&mut self, stream: Stream) -> &mut Effect {
        match stream {
            Stream::Up => &mut self.up,
            Stream::Down => &mut self.down,
        }
    }
}

/// How to end a connection before both sides have finished.
enum Abort {
    /// Close it normally (FIN).
    Close,
    /// Reset it (RST).
    Reset,
}

/// A chunk, or the end of the stream, and when it was read.
struct Item {
    read_at: Mono,
    data: Option<Bytes>,
}

struct Direction {
    stream: Stream,
    effects: watch::Receiver<Effects>,
    clock: Arc<dyn Clock>,
    rng: Rng,
    /// Bytes forwarded since the connection was opened.
    forwarded: u64,
}

/// Proxies one connection until it ends.
pub(super) async fn connection(
    mut client: TcpStream,
    mut server: TcpStream,
    effects: watch::Receiver<Effects>,
    clock: Arc<dyn Clock>,
    rng: &mut Rng,
) {
    // Nagle's algorithm would add an unwanted delay.
    let _ = client.set_nodelay(true).and_then(|()| server.set_nodelay(true));
    let mut direction = |stream| Direction {
        stream,
        effects: effects.clone(),
        clock: clock.clone(),
        rng: Rng::new(rng.next_u64()),
        forwarded: 0,
    };
    let (up, down) = (direction(Stream::Up), direction(Stream::Down));
    let abort = {
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();
        let both =
            async { tokio::try_join!(up.pump(from_client, to_server), down.pump(from_server, to_client)) };
        tokio::select! {
            end = both => end.err(),
            abort = scheduled_abort(effects, clock.as_ref()) => Some(abort),
        }
    };
    if let Some(Abort::Reset) = abort {
        reset(&client);
        reset(&server);
    }
}

/// Sets a zero linger time, so that closing sends RST instead of FIN.
pub(super) fn reset(stream: &TcpStream) {
    let _ = rustix::net::sockopt::set_socket_linger(stream, Some(Duration::ZERO));
}

/// Waits until a `Timeout` or `ResetPeer` fault ends the connection.
async fn scheduled_abort(mut effects: watch::Receiver<Effects>, clock: &dyn Clock) -> Abort {
    let opened_at = clock.now();
    let mut set_at = opened_at;
    let mut previous = None;
    loop {
        let current = *effects.borrow_and_update();
        let reset = current.up.reset.into_iter().chain(current.down.reset).min();
        let close =
            current.up.timeout.into_iter().chain(current.down.timeout).filter(|after| !after.is_zero()).min();
        if previous.replace((reset, close)).is_some_and(|before| before != (reset, close)) {
            set_at = clock.now();
        }
        let (after, abort) = match (reset, close) {
            (Some(reset), close) if close.is_none_or(|close| reset <= close) => (reset, Abort::Reset),
            (_, Some(close)) => (close, Abort::Close),
            _ => (Duration::MAX, Abort::Close),
        };
        tokio::select! {
            () = sleep_until(clock, set_at + after) => return abort,
            changed = effects.changed() => if changed.is_err() { return Abort::Close },
        }
    }
}

async fn sleep_until(clock: &dyn Clock, due: Mono) {
    tokio::time::sleep(due.since(clock.now())).await;
}

impl Direction {
    /// Copies one direction. Returns `Ok` on a clean end of stream, after which the other direction may
    /// continue.
    async fn pump(self, from: ReadHalf<'_>, to: WriteHalf<'_>) -> Result<(), Abort> {
        let (queue, queued) = mpsc::channel(CHUNKS_MAX);
        let clock = self.clock.clone();
        tokio::try_join!(read(from, queue, clock), self.write(queued, to)).map(|_| ())
    }

    async fn write(mut self, mut queued: mpsc::Receiver<Item>, mut to: WriteHalf<'_>) -> Result<(), Abort> {
        while let Some(item) = queued.recv().await {
            self.wait(&item).await?;
            let Some(data) = item.data else {
                let close_delay = self.effects.borrow().stream(self.stream).slow_close;
                self.pause(close_delay).await?;
                break;
            };
            self.deliver(&data, &mut to).await?;
        }
        to.shutdown().await.map_err(|_| Abort::Reset)
    }

    /// Waits until the chunk is due and the link is not cut. A black hole discards data at once but withholds
    /// the end of the stream, which the peer would notice.
    async fn wait(&mut self, item: &Item) -> Result<(), Abort> {
        let jitter_sample = self.rng.unit();
        loop {
            let effect = *self.effects.borrow_and_update().stream(self.stream);
            let hold = effect.cut || (effect.timeout.is_some() && item.data.is_none());
            let due = item.read_at + effect.delay(jitter_sample);
            if !hold && self.clock.now() >= due {
                return Ok(());
            }
            tokio::select! {
                () = sleep_until(self.clock.as_ref(), due), if !hold => {}
                changed = self.effects.changed() => changed.map_err(|_| Abort::Close)?,
            }
        }
    }

    /// Forwards a chunk, split and paced as the faults require.
    async fn deliver(&mut self, data: &[u8], to: &mut WriteHalf<'_>) -> Result<(), Abort> {
        let mut remaining = data;
        while !remaining.is_empty() {
            let effect = *self.effects.borrow_and_update().stream(self.stream);
            if effect.cut {
                self.effects.changed().await.map_err(|_| Abort::Close)?;
                continue;
            }
            if effect.timeout.is_some() {
                return Ok(());
            }
            let size = effect.write_size(remaining.len(), self.forwarded, &mut self.rng);
            let (piece, rest) = remaining.split_at(size);
            to.write_all(piece).await.map_err(|_| Abort::Reset)?;
            self.forwarded += size as u64;
            if effect.limit.is_some_and(|limit| self.forwarded >= limit) {
                return Err(Abort::Close);
            }
            remaining = rest;
            self.pause(effect.pause(size)).await?;
        }
        Ok(())
    }

    /// Sleeps for `pause`, or until the faults change.
    async fn pause(&mut self, pause: Duration) -> Result<(), Abort> {
        if pause.is_zero() {
            return Ok(());
        }
        tokio::select! {
            () = tokio::time::sleep(pause) => Ok(()),
            changed = self.effects.changed() => changed.map_err(|_| Abort::Close),
        }
    }
}

async fn read(mut from: ReadHalf<'_>, queue: mpsc::Sender<Item>, clock: Arc<dyn Clock>) -> Result<(), Abort> {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let data = match from.read(&mut buffer).await {
            Ok(0) => None,
            Ok(n) => Some(Bytes::copy_from_slice(&buffer[..n])),
            // Propagate a reset to the other side.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return Err(Abort::Reset),
            Err(_) => return Err(Abort::Close),
        };
        let last = data.is_none();
        let sent = queue.send(Item { read_at: clock.now(), data }).await;
        if last || sent.is_err() {
            return Ok(());
        }
    }
}
