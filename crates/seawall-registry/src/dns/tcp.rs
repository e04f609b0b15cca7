//! Serves DNS over TCP. A connection's queries are answered as they finish, in any order (RFC 7766).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use seawall_net::tasks::Tasks;
use seawall_policy::inflight::Limit;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::message::{QUERY_BYTES_MAX, Request, Transport};
use super::responder::Responder;

const CONNECTIONS_MAX: usize = 512;
/// Queries in flight on one connection. Further ones stay unread.
const PIPELINE_MAX: usize = 16;
/// For a whole query to arrive after the last response, and for a response to be sent.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// After a failure to accept, which usually means that no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(super) fn start(
    listeners: Vec<std::net::TcpListener>,
    responder: &Arc<Responder>,
    tasks: &Tasks,
) -> io::Result<()> {
    for listener in listeners {
        let (listener, responder, own_tasks) =
            (TcpListener::from_std(listener)?, responder.clone(), tasks.clone());
        tasks.critical("registry dns connections", async move {
            tokio::select! {
                _ = own_tasks.stopping() => {}
                () = accept(&listener, &responder, &own_tasks) => {}
            }
        });
    }
    Ok(())
}

async fn accept(listener: &TcpListener, responder: &Arc<Responder>, tasks: &Tasks) {
    let connections = Limit::new(CONNECTIONS_MAX);
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Ok(permit) = connections.try_acquire_owned() else {
            responder.metrics.connections_rejected.inc();
            continue;
        };
        let (responder, own_tasks) = (responder.clone(), tasks.clone());
        tasks.connection("registry dns connection", async move {
            drop((serve(stream, &responder, &own_tasks).await, permit));
        });
    }
}

async fn serve(mut stream: TcpStream, responder: &Arc<Responder>, tasks: &Tasks) -> io::Result<()> {
    let (mut input, mut pending, mut is_reading) = (BytesMut::new(), FuturesUnordered::new(), true);
    let (mut idle, mut stopping) = (std::pin::pin!(sleep(IDLE_TIMEOUT)), std::pin::pin!(tasks.stopping()));
    loop {
        while pending.len() < PIPELINE_MAX
            && let Some(message) = take_message(&mut input)?
        {
            let request = Request::decode(&message, Transport::Tcp).ok_or(io::ErrorKind::InvalidData)?;
            pending.push(async move {
                responder.in_time(responder.clone().respond(request.clone()), &request).await
            });
        }
        if !is_reading && pending.is_empty() {
            return Ok(());
        }
        tokio::select! {
            Some(response) = pending.next() => {
                let frame = [&(response.len() as u16).to_be_bytes()[..], &response].concat();
                timeout(IDLE_TIMEOUT, stream.write_all(&frame)).await??;
                idle.set(sleep(IDLE_TIMEOUT));
            }
            read = stream.read_buf(&mut input), if is_reading && pending.len() < PIPELINE_MAX => {
                is_reading = read? > 0;
            }
            () = &mut idle, if pending.is_empty() => return Ok(()),
            _ = &mut stopping, if is_reading => is_reading = false,
        }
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
