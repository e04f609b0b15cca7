//! Mock backends with scripted behaviour, on raw sockets with one thread per connection.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

/// How a backend handles each request.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Behavior {
    /// 200 with its own port as the body.
    Respond,
    /// Sends these exact bytes and keeps the connection open.
    Raw(String),
    /// 200 with a chunked body of this length.
    Chunked(usize),
    /// Like `Respond`, after a delay.
    Slow(Duration),
    /// A complete 502 response.
    BadGateway,
    /// A complete 503 response.
    Unavailable,
    /// Reads the request and closes without responding.
    Close,
    /// Leaves the request unread, so that closing resets the connection.
    Reset,
    /// Declares this content length, sends half of it and closes.
    Truncated(usize),
    /// Declares 1 GiB and sends it slowly until the peer disconnects.
    Trickle,
    /// Reads the request and never responds.
    Hang,
}

#[derive(Default)]
pub(crate) struct ReceivedRequest {
    /// The request line and headers, as received.
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

pub(crate) struct Backend {
    pub(crate) addr: SocketAddr,
    state: Arc<State>,
    accept_thread: Option<JoinHandle<()>>,
}

struct State {
    behavior: Mutex<Behavior>,
    ready: AtomicBool,
    stopped: AtomicBool,
    received: Mutex<Vec<ReceivedRequest>>,
    /// Connections that carried a request other than a health check.
    connections_used: AtomicUsize,
    open: Mutex<HashMap<SocketAddr, TcpStream>>,
    port: u16,
}

impl Backend {
    /// The port is reserved, so no other test takes it after [`Backend::kill`].
    pub(crate) fn start(behavior: Behavior) -> Backend {
        Backend::start_at(seawall_testkit::free_address().unwrap(), behavior)
    }

    pub(crate) fn start_at(addr: SocketAddr, behavior: Behavior) -> Backend {
        let listener = TcpListener::bind(addr).unwrap();
        let addr = listener.local_addr().unwrap();
        let state = Arc::new(State {
            behavior: Mutex::new(behavior),
            ready: AtomicBool::new(true),
            stopped: AtomicBool::new(false),
            received: Mutex::default(),
            connections_used: AtomicUsize::new(0),
            open: Mutex::default(),
            port: addr.port(),
        });
        let accept_thread = {
            let state = state.clone();
            std::thread::spawn(move || accept(&listener, &state))
        };
        Backend { addr, state, accept_thread: Some(accept_thread) }
    }

    /// Requests received, excluding health checks.
    pub(crate) fn requests(&self) -> usize {
        self.state.received.lock().unwrap().len()
    }

    pub(crate) fn pop_request(&self) -> ReceivedRequest {
        self.state.received.lock().unwrap().pop().expect("a request")
    }

    pub(crate) fn connections_used(&self) -> usize {
        self.state.connections_used.load(Ordering::SeqCst)
    }

    pub(crate) fn set_behavior(&self, behavior: Behavior) {
        *self.state.behavior.lock().unwrap() = behavior;
    }

    pub(crate) fn set_ready(&self, ready: bool) {
        self.state.ready.store(ready, Ordering::SeqCst);
    }

    /// Simulates a crash: closes the listener and all open connections.
    pub(crate) fn kill(&mut self) {
        let Some(accept_thread) = self.accept_thread.take() else { return };
        self.state.stopped.store(true, Ordering::SeqCst);
        // Wake the accept thread.
        drop(TcpStream::connect(self.addr));
        accept_thread.join().unwrap();
        for (_, stream) in self.state.open.lock().unwrap().drain() {
            drop(stream.shutdown(Shutdown::Both));
        }
    }
}

impl Drop for Backend {
    fn drop(&mut self) {
        self.kill();
    }
}

fn accept(listener: &TcpListener, state: &Arc<State>) {
    for stream in listener.incoming() {
        let Ok(stream) = stream else { continue };
        // Hold the lock that `kill` takes, so that it cannot miss a connection.
        let mut open = state.open.lock().unwrap();
        if state.stopped.load(Ordering::SeqCst) {
            return;
        }
        let Ok(peer) = stream.peer_addr() else { continue };
        open.insert(peer, stream.try_clone().unwrap());
        drop(open);
        let state = state.clone();
        std::thread::spawn(move || {
            drop(serve(&stream, &state));
            // Drop the cloned handle, so that dropping `stream` closes the socket.
            state.open.lock().unwrap().remove(&peer);
        });
    }
}

fn serve(mut stream: &TcpStream, state: &State) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let mut reader = BufReader::new(stream.try_clone()?);
    let mut used = false;
    loop {
        if *state.behavior.lock().unwrap() == Behavior::Reset {
            // Health checks still get a response. Every request head arrives in one write.
            let mut start = [0; 6];
            if stream.peek(&mut start)? == 0 {
                return Ok(());
            }
            if &start != b"GET /-" {
                state.received.lock().unwrap().push(ReceivedRequest::default());
                return Ok(());
            }
        }
        let Some(request) = read_request(&mut reader)? else { return Ok(()) };
        if request.head.starts_with("GET /-/ready ") && request.head.contains("health-check") {
            let status = if state.ready.load(Ordering::SeqCst) { "200 OK" } else { "503 Not Ready" };
            write!(stream, "HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n")?;
            continue;
        }
        if !std::mem::replace(&mut used, true) {
            state.connections_used.fetch_add(1, Ordering::SeqCst);
        }
        let is_head = request.head.starts_with("HEAD ");
        state.received.lock().unwrap().push(request);
        let behavior = state.behavior.lock().unwrap().clone();
        if !respond(stream, &behavior, is_head, state.port)? {
            return stream.shutdown(Shutdown::Both);
        }
    }
}

/// Performs the behaviour and returns whether to keep the connection open.
fn respond(mut stream: &TcpStream, behavior: &Behavior, is_head: bool, port: u16) -> std::io::Result<bool> {
    let response = |status: &str, body: &str| {
        let len = body.len();
        let body = if is_head { "" } else { body };
        format!("HTTP/1.1 {status}\r\ncontent-length: {len}\r\nx-port: {port}\r\n\r\n{body}")
    };
    match behavior {
        Behavior::Respond => stream.write_all(response("200 OK", &port.to_string()).as_bytes())?,
        Behavior::Raw(text) => stream.write_all(text.as_bytes())?,
        Behavior::Slow(delay) => {
            std::thread::sleep(*delay);
            stream.write_all(response("200 OK", &port.to_string()).as_bytes())?;
        }
        Behavior::BadGateway => stream.write_all(response("502 Bad Gateway", "theirs").as_bytes())?,
        Behavior::Unavailable => {
            stream.write_all(response("503 Service Unavailable", "theirs").as_bytes())?
        }
        Behavior::Chunked(len) => {
            stream.write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")?;
            let mut remaining = *len;
            while remaining > 0 {
                let n = remaining.min(10_000);
                write!(stream, "{n:x}\r\n{}\r\n", "x".repeat(n))?;
                remaining -= n;
            }
            stream.write_all(b"0\r\n\r\n")?;
        }
        Behavior::Close | Behavior::Reset => return Ok(false),
        Behavior::Truncated(len) => {
            write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {len}\r\n\r\n{}", "x".repeat(len / 2))?;
            return Ok(false);
        }
        Behavior::Trickle => {
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 1073741824\r\n\r\n")?;
            loop {
                stream.write_all(&[b'x'; 1024])?;
                std::thread::sleep(Duration::from_millis(5));
            }
        }
        Behavior::Hang => {
            // Block until the peer disconnects.
            let mut rest = [0; 1];
            drop(stream.read(&mut rest));
            return Ok(false);
        }
    }
    Ok(true)
}

/// Reads one request with a fixed-length or chunked body; `None` at EOF.
fn read_request(reader: &mut BufReader<TcpStream>) -> std::io::Result<Option<ReceivedRequest>> {
    let mut head = String::new();
    loop {
        let before = head.len();
        if reader.read_line(&mut head)? == 0 {
            return Ok(None);
        }
        if &head[before..] == "\r\n" {
            break;
        }
    }
    let lower = head.to_ascii_lowercase();
    let mut body = Vec::new();
    if let Some(at) = lower.find("content-length: ") {
        let len = lower[at + 16..].lines().next().unwrap().trim().parse().unwrap();
        body.resize(len, 0);
        reader.read_exact(&mut body)?;
    } else if lower.contains("transfer-encoding: chunked") {
        loop {
            let mut size = String::new();
            reader.read_line(&mut size)?;
            let size = usize::from_str_radix(size.trim(), 16).unwrap();
            let mut chunk = vec![0; size + 2];
            reader.read_exact(&mut chunk)?;
            if size == 0 {
                break;
            }
            body.extend_from_slice(&chunk[..size]);
        }
    }
    Ok(Some(ReceivedRequest { head, body }))
}
