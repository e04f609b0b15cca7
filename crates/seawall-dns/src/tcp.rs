//! Serves DNS over TCP. A connection's queries are answered as they finish, in any order (RFC 7766).

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use seawall_net::tasks::Tasks;
use seawall_net::telemetry::Counter;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::QUERY_BYTES_MAX;

/// Queries in flight on one connection. Further ones stay unread.
const PIPELINE_MAX: usize = 16;
/// Time limit for a whole query to arrive after the last response, and for a response to be sent.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failure to accept, which usually means that no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// What a connection beyond the limit causes.
#[derive(Clone)]
pub enum WhenFull {
    /// It is closed and counted.
    Reject(Counter),
    /// The oldest one is closed, so that idle connections cannot lock clients out.
    CloseOldest,
}

pub(crate) struct TcpServer {
    pub listener: TcpListener,
    pub tasks: Tasks,
    pub connections_max: usize,
    pub when_full: WhenFull,
}

impl TcpServer {
    /// Never returns. Dropping the future closes each connection after the queries that have arrived.
    pub(crate) async fn run<R, F>(self, respond: R)
    where
        R: Fn(BytesMut, IpAddr) -> Option<F> + Clone + Send + 'static,
        F: Future<Output = Vec<u8>> + Send + 'static,
    {
        // Dropping a sender closes its connection.
        let mut open = VecDeque::<watch::Sender<()>>::new();
        loop {
            let Ok((stream, client)) = self.listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };

            open.retain(|connection| !connection.is_closed());
            if open.len() >= self.connections_max {
                if let WhenFull::Reject(rejected) = &self.when_full {
                    rejected.inc();
                    continue;
                }
                open.pop_front();
            }

            let (close, closed) = watch::channel(());
            open.push_back(close);
            let respond = respond.clone();
            self.tasks.connection("dns connection", async move {
                drop(serve(stream, client.ip(), closed, respond).await);
            });
        }
    }
}

async fn serve<F: Future<Output = Vec<u8>>>(
    mut stream: TcpStream,
    client: IpAddr,
    mut closed: watch::Receiver<()>,
    respond: impl Fn(BytesMut, IpAddr) -> Option<F>,
) -> io::Result<()> {
    let mut input = BytesMut::new();
    let mut pending = FuturesUnordered::<F>::new();
    let mut is_reading = true;
    let mut idle = pin!(sleep(IDLE_TIMEOUT));
    loop {
        while pending.len() < PIPELINE_MAX
            && let Some(message) = take_message(&mut input).transpose()
        {
            if let Some(response) = message.ok().and_then(|message| respond(message, client)) {
                pending.push(response);
            } else {
                input.clear();
                is_reading = false;
            }
        }
        if !is_reading && pending.is_empty() {
            return Ok(());
        }

        tokio::select! {
            Some(response) = pending.next() => {
                send(&mut stream, response, &mut closed).await?;
                idle.set(sleep(IDLE_TIMEOUT));
            }
            read = stream.read_buf(&mut input), if is_reading && pending.len() < PIPELINE_MAX => {
                is_reading = read? > 0;
            }
            () = &mut idle, if pending.is_empty() => return Ok(()),
            _ = closed.changed(), if is_reading => {
                input.reserve(2 + QUERY_BYTES_MAX);
                drop(stream.try_read_buf(&mut input));
                is_reading = false;
            }
        }
    }
}

/// A closed connection no longer counts towards the limit, so it does not wait for a client that is not reading.
async fn send(stream: &mut TcpStream, response: Vec<u8>, closed: &mut watch::Receiver<()>) -> io::Result<()> {
    let len = (response.len() as u16).to_be_bytes();
    let mut frame = Buf::chain(&len[..], &response[..]);
    tokio::select! {
        biased;
        written = timeout(IDLE_TIMEOUT, stream.write_all_buf(&mut frame)) => written?,
        _ = closed.changed() => Err(io::ErrorKind::ConnectionAborted.into()),
    }
}

/// Removes the first message from `input`, if it is complete.
fn take_message(input: &mut BytesMut) -> io::Result<Option<BytesMut>> {
    let Some(len) = input.first_chunk().map(|len| usize::from(u16::from_be_bytes(*len))) else {
        return Ok(None);
    };
    if len > QUERY_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    Ok((input.len() >= 2 + len).then(|| {
        input.advance(2);
        input.split_to(len)
    }))
}
