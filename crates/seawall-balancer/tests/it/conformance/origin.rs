//! A backend that records the requests it receives and responds with scripted bytes.

use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use super::table;
use super::wire::Message;

/// The path of the request that follows a case. It is served only if the case ended where it should.
pub(super) const CANARY: &str = "/canary";

pub(super) struct Origin {
    pub(super) addr: SocketAddr,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    script: Mutex<Option<(Vec<u8>, bool)>>,
    requests: Mutex<Vec<Message>>,
    heads: AtomicUsize,
    connections: AtomicUsize,
}

/// Serves each connection to a new port on its own thread, until the test process ends.
pub(super) fn listen(serve: impl Fn(TcpStream) -> Option<()> + Clone + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(stream));
        }
    });
    addr
}

impl Origin {
    pub(super) fn start() -> Origin {
        let state = Arc::new(State::default());
        let shared = state.clone();
        Origin { addr: listen(move |stream| shared.serve(&stream)), state }
    }

    /// Sets the response to every request but the canary. It may end in `$CLOSE`.
    pub(super) fn respond_with(&self, script: &str) {
        let response = table::bytes(script.trim_end_matches("$CLOSE"));
        *self.state.script.lock().unwrap() = Some((response, script.ends_with("$CLOSE")));
    }

    /// The complete requests since the last call, without canaries.
    pub(super) fn take_requests(&self) -> Vec<Message> {
        std::mem::take(&mut self.state.requests.lock().unwrap())
    }

    pub(super) fn heads(&self) -> usize {
        self.state.heads.load(Ordering::SeqCst)
    }

    pub(super) fn connections(&self) -> usize {
        self.state.connections.load(Ordering::SeqCst)
    }
}

impl State {
    fn serve(&self, mut stream: &TcpStream) -> Option<()> {
        self.connections.fetch_add(1, Ordering::SeqCst);
        let mut input = BufReader::new(stream);
        loop {
            let head = Message::read_head(&mut input)?;
            self.heads.fetch_add(1, Ordering::SeqCst);
            let request = head.read_body(&mut input)?;
            let is_last = request.field("connection").is_some_and(|options| options == "close");
            let (response, closes) = if (&*request.word(0), &*request.word(1)) == ("GET", CANARY) {
                (table::bytes("$OKCanary: 1|Content-Length: 0||"), false)
            } else {
                self.requests.lock().unwrap().push(request);
                let script = self.script.lock().unwrap().clone();
                script.unwrap_or_else(|| (table::bytes("$OKContent-Length: 0||"), false))
            };
            stream.write_all(&response).ok().filter(|()| !closes && !is_last)?;
        }
    }
}
