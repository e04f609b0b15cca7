//! What the built-in load generators share: an HTTP/1.1 request that checks its response, and a closed loop.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::try_join_all;
use seawall_net::clock::SystemClock;
use seawall_policy::Clock;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::bench::wrk::{Errors, Summary};

const HEAD_BYTES_MAX: usize = 4096;
/// How long a closed loop may run past its duration; only guards against hangs.
const OVERRUN_MAX: Duration = Duration::from_secs(30);

pub(super) async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Sends a GET and fails unless the response is a 200 with exactly `body`. Returns the response's size.
pub(super) async fn get(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    host: &str,
    path: &str,
    body: &[u8],
) -> io::Result<usize> {
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n").as_bytes()).await?;
    stream.flush().await?;
    let mut response = Vec::with_capacity(HEAD_BYTES_MAX);
    let head_bytes = loop {
        if let Some(end) = memchr::memmem::find(&response, b"\r\n\r\n") {
            break end + 4;
        }
        if response.len() >= HEAD_BYTES_MAX || stream.read_buf(&mut response).await? == 0 {
            return Err(io::Error::other("an incomplete response head"));
        }
    };
    let head = String::from_utf8_lossy(&response[..head_bytes]).to_ascii_lowercase();
    if !head.starts_with("http/1.1 200") || !head.contains(&format!("\ncontent-length: {}\r", body.len())) {
        return Err(io::Error::other(format!("the response head {head:?}")));
    }
    let received = response.len();
    response.resize(received.max(head_bytes + body.len()), 0);
    stream.read_exact(&mut response[received..]).await?;
    if response[head_bytes..] != *body {
        return Err(io::Error::other("a different body"));
    }
    Ok(response.len())
}

/// Runs `clients` clients that each `connect` and then repeat `operation`, which returns the bytes it received.
/// The first error ends the round.
pub(super) async fn closed_loop<C>(
    clients: u32,
    duration: Duration,
    connect: impl AsyncFn() -> io::Result<C>,
    operation: impl AsyncFn(&mut C) -> io::Result<usize>,
) -> io::Result<Summary> {
    let clock = SystemClock::new();
    let start = clock.now().0;
    let elapsed = || Duration::from_nanos(clock.now().0 - start);
    let client = async || {
        let mut connection = connect().await?;
        let (mut bytes, mut latencies) = (0, Vec::new());
        while elapsed() < duration {
            let before = elapsed();
            bytes += operation(&mut connection).await? as u64;
            latencies.push(elapsed() - before);
        }
        io::Result::Ok((bytes, latencies))
    };
    let all = try_join_all((0..clients).map(|_| client()));
    let results = tokio::time::timeout(duration + OVERRUN_MAX, all).await??;
    let (elapsed, bytes) = (elapsed(), results.iter().map(|(bytes, _)| bytes).sum());
    let mut latencies: Vec<_> = results.into_iter().flat_map(|(_, latencies)| latencies).collect();
    latencies.sort_unstable();
    let percentile =
        |percent: usize| latencies.get(latencies.len() * percent / 100).copied().unwrap_or_default();
    let (p50, p99) = (percentile(50), percentile(99));
    Ok(Summary { requests: latencies.len() as u64, bytes, elapsed, p50, p99, errors: Errors::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn get_accepts_only_the_expected_response() {
        for (response, is_accepted) in [
            ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok", true),
            ("HTTP/1.1 502 Bad Gateway\r\nContent-Length: 2\r\n\r\nok", false),
            ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nno", false),
            ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\no", false),
            ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok!", false),
            ("HTTP/1.1 200 OK\r\nContent-Length: 20\r\n\r\nok", false),
            ("HTTP/1.1 200 OK\r\n", false),
        ] {
            let mut stream = tokio::io::join(response.as_bytes(), tokio::io::sink());
            assert_eq!(get(&mut stream, "a", "/", b"ok").await.is_ok(), is_accepted, "{response:?}");
        }
    }
}
