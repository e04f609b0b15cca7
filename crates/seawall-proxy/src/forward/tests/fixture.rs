//! An engine whose handler does what the request's path says, with a backend and clients on real sockets.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Barrier};
use std::task::{Context, Poll};
use std::time::Duration;

use http::{StatusCode, Version};
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use seawall_policy::{Mono, retry};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::content::{Content, Part};
use crate::encoding::{Encoder, Flush};
use crate::handler::{Client, Decision, End, Error, Failure, Limits, Target};
use crate::l4::{Flow, FlowEnd, Rejection};
use crate::{
    Address, Endpoint, Engine, Fields, Frontend, Handler, Listener, Mode, Protocol, Reply, Request, Response,
    Session, Socket,
};

/// Only catches a hang.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event {
    Received,
    Ended(End, u64),
}

pub(super) struct Fixture {
    pub(super) engine: Engine,
    addr: SocketAddr,
    backend: TcpListener,
    events: Mutex<UnboundedReceiver<Event>>,
    freeze: Arc<Barrier>,
    _listener: Listener,
}

impl Fixture {
    /// `parts` are the body of `/file`.
    pub(super) async fn start(parts: Vec<Part>) -> Fixture {
        let backend = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Address::Ip { addr: backend.local_addr().unwrap(), fallback: None };
        let target = Target {
            endpoint: Arc::new(Endpoint::new(address, "backend".to_owned(), Protocol::Http1, None, TIMEOUT)),
            delay: Duration::ZERO,
            connect_timeout: TIMEOUT,
            try_timeout: None,
            number: retry::Attempt::FIRST,
            traceparent: None,
            client: None,
        };
        let (sender, events) = unbounded_channel();
        let freeze = Arc::new(Barrier::new(2));
        let script =
            Script { target, parts, events: sender, freeze: freeze.clone(), path: String::new(), sent: 0 };
        let engine =
            Engine::start(&seawall_testkit::host("proxy"), 1, 100, move |_| script.clone()).await.unwrap();
        engine.set_pipes_max(4);

        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        socket2::SockRef::from(&socket).set_tcp_nodelay(true).unwrap();
        // So that the kernel cannot hide a slow client.
        socket2::SockRef::from(&socket).set_send_buffer_size(128 * 1024).unwrap();
        let addr = socket.local_addr().unwrap();
        let frontend = Frontend {
            name: "test".into(),
            mode: Mode::Http,
            proxy_protocol: false,
            tls: None,
            acme: None,
            head_timeout: TIMEOUT,
            idle_timeout: TIMEOUT,
        };
        let listener = engine.listen(vec![Socket::Tcp(socket)], frontend).await;
        Fixture { engine, addr, backend, events: Mutex::new(events), freeze, _listener: listener }
    }

    pub(super) async fn event(&self) -> Event {
        in_time(self.events.lock().await.recv()).await.unwrap()
    }

    pub(super) async fn send(&self, request: &str) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(128 * 1024).unwrap();
        let mut stream = socket.connect(self.addr).await.unwrap();
        stream.set_nodelay(true).unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        stream
    }

    /// Runs `action` while the engine's only worker is blocked.
    pub(super) async fn while_frozen(&self, action: impl Future<Output = ()>) {
        let _client = self.send("GET /freeze HTTP/1.1\r\nHost: a\r\n\r\n").await;
        self.freeze.wait();
        action.await;
        self.freeze.wait();
    }

    /// Leaves a backend connection in the pool, for `/idempotent` to reuse. Returns the client and the backend.
    pub(super) async fn fill_pool(&self) -> (TcpStream, TcpStream) {
        let mut client = self.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        let mut backend = self.accept().await;
        backend.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
        read_until(&mut client, "\r\n\r\n").await;
        assert_eq!(self.event().await, Event::Ended(End::Complete, 0));
        (client, backend)
    }

    /// The backend's next connection, after its request head.
    pub(super) async fn accept(&self) -> TcpStream {
        let (mut stream, _) = in_time(self.backend.accept()).await.unwrap();
        read_until(&mut stream, "\r\n\r\n").await;
        stream
    }

    /// Lets the backend respond with `body`.
    pub(super) async fn respond(&self, body: &[u8]) {
        let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
        self.accept().await.write_all(&[head.as_bytes(), body].concat()).await.unwrap();
    }

    /// Gets `path`, and takes none of the body until `pause` has ended.
    pub(super) async fn get(&self, version: Version, path: &str, pause: impl Future<Output = ()>) -> Vec<u8> {
        let stream = self.send("").await;
        let request = http::Request::get(format!("http://a{path}")).header("host", "a");
        if version == Version::HTTP_11 {
            let (mut sender, connection) =
                hyper::client::conn::http1::handshake::<_, String>(TokioIo::new(stream)).await.unwrap();
            let reading = async move {
                let response = sender.send_request(request.body(String::new()).unwrap()).await.unwrap();
                pause.await;
                response.into_body().collect().await.unwrap().to_bytes().to_vec()
            };
            return drive(connection, reading).await;
        }

        let (mut sender, connection) = h2::client::handshake(stream).await.unwrap();
        let (response, _upload) = sender.send_request(request.body(()).unwrap(), true).unwrap();
        let reading = async move {
            let mut stream = response.await.unwrap().into_body();
            pause.await;
            let mut body = Vec::new();
            while let Some(data) = stream.data().await.transpose().unwrap() {
                stream.flow_control().release_capacity(data.len()).unwrap();
                body.extend_from_slice(&data);
            }
            body
        };
        drive(connection, reading).await
    }
}

async fn drive<T>(connection: impl Future, reading: impl Future<Output = T>) -> T {
    let background = async {
        connection.await;
        std::future::pending::<T>().await
    };
    tokio::select! {
        output = in_time(reading) => output,
        output = background => output,
    }
}

pub(super) async fn in_time<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.unwrap()
}

pub(super) async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        text.push(char::from(in_time(stream.read_u8()).await.unwrap()));
    }
    text
}

/// Like a compressor, it holds small inputs back until a flush. It ends the body with `!`.
#[derive(Default)]
struct Marker(Vec<u8>);

impl Encoder for Marker {
    fn encode(&mut self, input: &[u8], flush: Flush, output: &mut Vec<u8>) -> io::Result<()> {
        self.0.extend_from_slice(input);
        if flush == Flush::Finish {
            self.0.push(b'!');
        }
        if flush != Flush::None || self.0.len() > 1000 {
            output.append(&mut self.0);
        }
        Ok(())
    }
}

/// The handler, and with a path the session.
#[derive(Clone)]
struct Script {
    target: Target,
    parts: Vec<Part>,
    events: UnboundedSender<Event>,
    freeze: Arc<Barrier>,
    path: String,
    sent: u64,
}

impl Script {
    fn report(&self, event: Event) {
        let _ = self.events.send(event);
    }

    fn marker(&self) -> Option<Box<dyn Encoder>> {
        if self.path.ends_with("/encoded") { Some(Box::<Marker>::default()) } else { None }
    }
}

impl Handler for Script {
    type Session = Script;
    type Flow = NoFlow;

    fn on_request(&self, request: &mut Request, _: &Client, _: bool, _: Mono) -> Decision<Script> {
        let script = Script { path: request.target.clone(), ..self.clone() };
        if script.path.starts_with("/file") {
            return Decision::Serve(Box::new(Content {
                status: StatusCode::OK,
                fields: Fields::default(),
                parts: self.parts.clone(),
                encoder: script.marker(),
                idle_timeout: TIMEOUT,
                on_end: Some(Box::new(move |end, sent, _| script.report(Event::Ended(end, sent)))),
            }));
        }
        if script.path == "/freeze" {
            // The first wait tells the test that the worker is blocked, and the second blocks it.
            self.freeze.wait();
            self.freeze.wait();
            return Decision::Reply(Error::Deadline.problem().into());
        }
        if script.path == "/fetch" {
            return Decision::Await(Box::pin(async move {
                let request = Request { target: "/".to_owned(), ..Request::default() };
                let fetched = crate::fetch(&script.target, &request, 4).await;
                Box::new(fetched.unwrap_or_else(|failure| Reply::from(Error::Upstream(failure).problem())))
            }));
        }
        Decision::Forward(script, Box::new(self.target.clone()))
    }

    fn on_resume(
        &self,
        state: &mut Reply,
        _: &mut Request,
        _: &Client,
        delayed: bool,
        _: Mono,
    ) -> Decision<Script> {
        if delayed { Decision::Reply(state.clone()) } else { Decision::Delay(Duration::ZERO) }
    }

    fn on_invalid(&self, _: StatusCode) {}

    fn on_flow(&self, _: &Client, _: Option<&str>, _: Mono) -> Option<(NoFlow, Target)> {
        None
    }

    fn flow_delay(&self, _: &Client, _: Option<&str>, _: Mono) -> Option<Duration> {
        None
    }

    fn trusts(&self, _: IpAddr) -> bool {
        false
    }

    fn on_rejected(&self, _: &Client, _: Rejection) {}

    fn on_queue_wait(&self, _: Duration) {}
}

impl Session for Script {
    type Attempt = Box<Target>;
    type State = Reply;

    fn limits(&self) -> Limits {
        Limits {
            idle_timeout: TIMEOUT,
            deadline: None,
            idempotent: self.path == "/idempotent",
            body_max: None,
            reads_response: false,
            hold_response: false,
        }
    }

    fn queued_until(&self, _: &Self::Attempt) -> Option<Mono> {
        match self.path.as_str() {
            "/queue/expired" => Some(Mono(0)),
            "/queue/granted" | "/queue/forever" => Some(crate::timer::NEVER),
            _ => None,
        }
    }

    fn poll_slot(&mut self, _: &mut Context<'_>, _: &mut Self::Attempt, _: Mono) -> Poll<()> {
        if self.path == "/queue/granted" { Poll::Ready(()) } else { Poll::Pending }
    }

    fn on_response(
        &mut self,
        _: &mut Self::Attempt,
        _: &Response,
        _: bool,
        _: Mono,
    ) -> Option<Self::Attempt> {
        None
    }

    fn on_failure(&mut self, _: &mut Self::Attempt, _: &Failure, _: bool, _: Mono) -> Option<Self::Attempt> {
        None
    }

    fn hedge_at(&self) -> Option<Mono> {
        None
    }

    fn hedge(&mut self, _: bool, _: Mono) -> Option<Self::Attempt> {
        None
    }

    fn on_relay(&mut self, _: &Self::Attempt, _: &mut Response, _: Mono) {}

    fn encoder(&mut self, _: &mut Response) -> Option<Box<dyn Encoder>> {
        self.marker()
    }

    fn buffer_max(&self) -> u64 {
        self.path.split('/').find_map(|segment| segment.parse::<u64>().ok()).unwrap_or(0)
    }

    fn on_received(&mut self, _: &mut Self::Attempt, _: Mono) {
        self.report(Event::Received);
    }

    fn on_sent(&mut self, bytes: u64) {
        self.sent = bytes;
    }

    fn on_data(&mut self, _: &[u8]) {}

    fn on_stream(&mut self, _: Option<&mut Self::Attempt>, _: Mono) {}

    fn give_up(self, error: &Error, _: Mono) -> Reply {
        error.problem().into()
    }

    fn on_end(self, _: Option<Self::Attempt>, end: End, _: Mono) {
        self.report(Event::Ended(end, self.sent));
    }
}

enum NoFlow {}

impl Flow for NoFlow {
    fn idle_timeout(&self) -> Duration {
        TIMEOUT
    }

    fn on_failure(&mut self, _: &Failure, _: Mono) -> Option<Target> {
        None
    }

    fn on_established(&mut self, _: Mono) {}

    fn on_transfer(&mut self, _: usize, _: usize) {}

    fn should_move(&self, _: Mono) -> bool {
        false
    }

    fn on_end(&mut self, _: FlowEnd, _: Mono) {}
}
