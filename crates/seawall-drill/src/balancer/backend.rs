//! An HTTP/1.1 and WebSocket backend on loopback that can be told to fail.
//!
//! It writes its responses by hand, because an HTTP library would refuse to send a wrong length. `GET
//! /TOKEN/N` returns the token N times, a request with a body gets that body back, and WebSocket messages are
//! echoed.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use seawall_rig::fault::process::POLL_INTERVAL;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::Role;

/// Only a killed or frozen backend fails this probe, so it does not hide the other faults.
pub(crate) const PROBE_PATH: &str = "/healthz";

/// Concurrent connections; further ones wait in the listen backlog.
const CONNECTIONS_MAX: usize = 1_024;
const HEAD_BYTES_MAX: u64 = 8_192;
/// Bounds a request body, and the repetitions of a token.
const LENGTH_MAX: usize = 1 << 16;

/// Longer than any attempt timeout in a drill.
const SLOW: Duration = Duration::from_secs(2);

/// How a backend treats requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Healthy,
    /// Its port and all its connections are closed, as after SIGKILL.
    Killed,
    /// It accepts connections but does not respond, as after SIGSTOP.
    Frozen,
    /// It responds after [`SLOW`].
    Slow,
    /// It sends half of the body, then resets the connection.
    Resetting,
    /// It sends half of the body, then closes the connection.
    Truncating,
    /// It sends half of the body, then waits for the next request.
    Stalling,
    /// It sends a second response after the declared length, which a careless proxy gives to the next client.
    Overrunning,
}

/// A limit on throughput: `workers` requests at a time, each taking `service_time`. The rest queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Capacity {
    pub(crate) workers: usize,
    pub(crate) service_time: Duration,
}

impl Capacity {
    pub(crate) const UNLIMITED: Capacity =
        Capacity { workers: CONNECTIONS_MAX, service_time: Duration::ZERO };
}

/// A running backend. Dropping it closes the port and every connection.
pub(crate) struct Backend {
    pub(crate) address: SocketAddr,
    state: Arc<State>,
    accepting: JoinSet<()>,
}

struct State {
    mode: watch::Sender<Mode>,
    requests: AtomicU64,
    workers: Semaphore,
    service_time: Duration,
}

impl Backend {
    pub(crate) async fn start(address: SocketAddr, capacity: Capacity) -> io::Result<Backend> {
        let state = Arc::new(State {
            mode: watch::Sender::new(Mode::Killed),
            requests: AtomicU64::new(0),
            workers: Semaphore::new(capacity.workers),
            service_time: capacity.service_time,
        });
        let mut backend = Backend { address, state, accepting: JoinSet::new() };
        backend.set(Mode::Healthy).await?;
        Ok(backend)
    }

    /// Changes the mode, for open connections too. Fails if a killed backend cannot get its port back.
    pub(crate) async fn set(&mut self, mode: Mode) -> io::Result<()> {
        self.state.mode.send_replace(mode);
        if mode == Mode::Killed {
            self.accepting.shutdown().await;
        } else if self.accepting.is_empty() {
            self.accepting.spawn(accept(TcpListener::bind(self.address).await?, self.state.clone()));
        }
        Ok(())
    }

    /// Requests received so far, without probes.
    pub(crate) fn requests(&self) -> u64 {
        self.state.requests.load(Ordering::Relaxed)
    }
}

async fn accept(listener: TcpListener, state: Arc<State>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => drop(connections.spawn(serve(stream, state.clone()))),
                // Probably out of file descriptors; retrying at once would spin.
                Err(_) => sleep(POLL_INTERVAL).await,
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Serves one connection. An error only ends it: the clients report what follows from that.
async fn serve(stream: TcpStream, state: Arc<State>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut stream = BufReader::new(stream);
    let mut modes = state.mode.subscribe();
    loop {
        let head = read_head(&mut stream).await?;
        let path = head.split(' ').nth(1).unwrap_or_default();
        let is_probe = path == PROBE_PATH;
        state.requests.fetch_add(u64::from(!is_probe), Ordering::Relaxed);
        let mode = *modes.wait_for(|mode| *mode != Mode::Frozen).await.map_err(io::Error::other)?;
        if is_probe {
            stream.write_all(&response(b"")).await?;
            continue;
        }
        if let Some(key) = header(&head, "sec-websocket-key") {
            return echo(stream, key).await;
        }
        let mut body = vec![0; header(&head, "content-length").map_or(Ok(0), parse_length)?];
        stream.read_exact(&mut body).await?;
        if let Some((token, times)) = path.trim_start_matches('/').split_once('/').filter(|_| body.is_empty())
        {
            body = token.repeat(parse_length(times)?).into_bytes();
        }
        if !state.service_time.is_zero() {
            let _worker = state.workers.acquire().await;
            sleep(state.service_time).await;
        }

        let mut bytes = response(&body);
        match mode {
            Mode::Healthy | Mode::Killed | Mode::Frozen => {}
            Mode::Slow => sleep(SLOW).await,
            Mode::Resetting | Mode::Truncating | Mode::Stalling => {
                bytes.truncate(bytes.len() - body.len() / 2)
            }
            Mode::Overrunning => bytes.extend(response(&body)),
        }
        stream.write_all(&bytes).await?;
        match mode {
            Mode::Resetting => return stream.get_ref().set_zero_linger(),
            Mode::Truncating => return Ok(()),
            _ => {}
        }
    }
}

async fn read_head(stream: &mut BufReader<TcpStream>) -> io::Result<String> {
    let (mut head, mut limited) = (String::new(), stream.take(HEAD_BYTES_MAX));
    while !head.ends_with("\r\n\r\n") {
        if limited.read_line(&mut head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = head.lines().filter_map(|line| line.split_once(':'));
    fields.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

fn parse_length(text: &str) -> io::Result<usize> {
    text.parse().ok().filter(|length| *length <= LENGTH_MAX).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn response(body: &[u8]) -> Vec<u8> {
    [format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", body.len()).as_bytes(), body].concat()
}

async fn echo(mut stream: BufReader<TcpStream>, key: &str) -> io::Result<()> {
    let head = format!(
        "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
         sec-websocket-accept: {}\r\n\r\n",
        derive_accept_key(key.as_bytes())
    );
    stream.write_all(head.as_bytes()).await?;
    let mut socket = WebSocketStream::from_raw_socket(stream, Role::Server, None).await;
    while let Some(Ok(message)) = socket.next().await {
        socket.send(message).await.map_err(io::Error::other)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use seawall_rig::fault::process::free_port;

    #[tokio::test]
    async fn each_mode_sends_what_it_describes() {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port().unwrap()));
        let mut backend = Backend::start(address, Capacity::UNLIMITED).await.unwrap();
        let head = "HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\n";
        for (mode, expected) in [
            (Mode::Healthy, Ok(format!("{head}abab"))),
            (Mode::Killed, Err(io::ErrorKind::ConnectionRefused)),
            (Mode::Resetting, Err(io::ErrorKind::ConnectionReset)),
            (Mode::Truncating, Ok(format!("{head}ab"))),
            (Mode::Overrunning, Ok(format!("{head}abab{head}abab"))),
        ] {
            backend.set(mode).await.unwrap();
            let exchange = async {
                let (mut stream, mut received) = (TcpStream::connect(address).await?, String::new());
                stream.write_all(b"GET /ab/2 HTTP/1.1\r\n\r\n").await?;
                if mode != Mode::Resetting {
                    stream.shutdown().await?;
                }
                stream.read_to_string(&mut received).await?;
                io::Result::Ok(received)
            };
            assert_eq!(exchange.await.map_err(|error| error.kind()), expected, "{mode:?}");
        }
    }
}
