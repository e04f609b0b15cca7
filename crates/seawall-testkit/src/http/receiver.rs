//! An HTTP server on loopback that records requests, for testing what sends them. Its methods panic on failure.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

use serde_json::Value;

use crate::wait::eventually;

/// Responds with 204 until told otherwise. Dropping it closes its port.
#[derive(Debug)]
pub struct Receiver {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    requests: Vec<Received>,
    /// `None` holds requests.
    response: Option<String>,
    is_closed: bool,
}

/// A recorded request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Received {
    /// The method and the target: `POST /path`.
    pub line: String,
    headers: Vec<(String, String)>,
    pub body: String,
    /// The body, for one that is not text.
    pub bytes: Vec<u8>,
}

impl Received {
    /// The value of the header with this lower-case name, or an empty string.
    #[must_use]
    pub fn header(&self, name: &str) -> &str {
        self.headers.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).expect("the body is JSON")
    }
}

impl Receiver {
    /// Listens on a free port.
    #[must_use]
    pub fn start() -> Receiver {
        Receiver::start_at(SocketAddr::from(([127, 0, 0, 1], 0)))
    }

    /// Listens on an address from [`crate::free_address`], where connections were refused until now.
    #[must_use]
    pub fn start_at(address: SocketAddr) -> Receiver {
        let listener = TcpListener::bind(address).expect("the address is free");
        let receiver =
            Receiver { address: listener.local_addr().expect("it is bound"), shared: Arc::default() };
        receiver.respond("204 No Content", "");
        let shared = receiver.shared.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| !shared.lock().is_closed) {
                let shared = shared.clone();
                thread::spawn(move || shared.serve(stream));
            }
        });
        receiver
    }

    #[must_use]
    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    /// Sets the response, also for held requests. `status` is like `200 OK`, and header lines may follow it.
    pub fn respond(&self, status: &str, body: &str) {
        let response = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        self.shared.lock().response = Some(response);
        self.shared.changed.notify_all();
    }

    /// Records further requests, but leaves them waiting for [`Receiver::respond`].
    pub fn hold(&self) {
        self.shared.lock().response = None;
    }

    #[must_use]
    pub fn requests(&self) -> Vec<Received> {
        self.shared.lock().requests.clone()
    }

    /// Waits for at least `count` requests in all, and returns all.
    pub async fn wait_for(&self, count: usize) -> Vec<Received> {
        eventually(&format!("{count} requests arrive"), async || self.shared.lock().requests.len() >= count)
            .await;
        self.requests()
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.shared.lock().is_closed = true;
        self.shared.changed.notify_all();
        // Wakes the accepting thread.
        drop(TcpStream::connect(self.address));
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn serve(&self, stream: TcpStream) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        loop {
            let request = read_request(&mut stream)?;
            let mut state = self.lock();
            state.requests.push(request);
            let state = self.changed.wait_while(state, |state| state.response.is_none() && !state.is_closed);
            let state = state.unwrap_or_else(PoisonError::into_inner);
            let Some(response) = state.response.clone().filter(|_| !state.is_closed) else { return Ok(()) };
            drop(state);
            stream.get_mut().write_all(response.as_bytes())?;
        }
    }
}

fn read_request(stream: &mut BufReader<TcpStream>) -> io::Result<Received> {
    let mut lines = stream.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let line = lines.next().ok_or(io::ErrorKind::UnexpectedEof)?.trim_end_matches(" HTTP/1.1").to_owned();
    let header =
        |line: String| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned()));
    let request = Received {
        line,
        headers: lines.filter_map(header).collect(),
        body: String::new(),
        bytes: Vec::new(),
    };
    let mut body = vec![0; request.header("content-length").parse().unwrap_or(0)];
    stream.read_exact(&mut body)?;
    Ok(Received { body: String::from_utf8_lossy(&body).into_owned(), bytes: body, ..request })
}
