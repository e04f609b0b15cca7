//! HTTP upgrades and WebSockets, tested with tungstenite and with raw bytes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use bytes::{Bytes, BytesMut};
use futures_util::{SinkExt, StreamExt};
use http::StatusCode;
use seawall_net::admission::Admission;
use seawall_net::exchange::{Exchange, Finish, Head, InlineResponse, Next, Step, Upgraded, Upstream};
use seawall_net::host::{Drained, Host};
use seawall_net::listeners::Purpose;
use seawall_net::problem::Problem;
use seawall_net::server::{Limits, Server};
use seawall_net::tasks::Tasks;
use seawall_net::ws::{self, Decoder, Event, Opcode, ProtocolError};
use seawall_policy::Mono;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async};

use crate::{HANG, host};

/// `/echo` echoes messages and `/held` passes the connection to the test. `/any` is `/held` without handshake
/// checks.
struct UpgradeExchange {
    tasks: Tasks,
    upgrades: mpsc::UnboundedSender<Upgraded>,
}

impl Exchange for UpgradeExchange {
    type Held = std::convert::Infallible;
    fn on_head(&self, head: &Head<'_>, _: Mono, out: &mut InlineResponse) -> Next<Self::Held> {
        if !matches!(head.path, "/echo" | "/held" | "/any" | "/panic") {
            return Next::Refuse(Problem::new(StatusCode::NOT_FOUND, "not_found", "no such path"));
        }
        if head.path != "/any"
            && let Err(problem) = ws::accept(head, out)
        {
            return Next::Refuse(problem);
        }
        let (tasks, upgrades) = (self.tasks.clone(), self.upgrades.clone());
        match head.path {
            "/echo" => Next::Upgrade(Box::new(move |u| tasks.clone().connection("echo", echo(u, tasks)))),
            "/panic" => Next::Upgrade(Box::new(|_| panic!("injected panic"))),
            _ => Next::Upgrade(Box::new(move |u| upgrades.send(u).unwrap())),
        }
    }
    fn on_upstream(&self, held: &mut Self::Held, _: Upstream<'_>, _: Mono) -> Step {
        match *held {}
    }
    fn on_end(&self, held: Self::Held, _: Finish, _: Mono) {
        match held {}
    }
}

/// Reads like the chat gateway: arbitrary pieces, a small buffer, and a custom close code.
async fn echo(upgraded: Upgraded, tasks: Tasks) {
    let Upgraded { mut stream, unread, connected: _connected, .. } = upgraded;
    let mut decoder = Decoder::default();
    let mut early = BytesMut::from(unread);
    let (mut out, mut is_last) = respond(&mut decoder, &mut early);
    loop {
        stream.write_all(&out).await.unwrap();
        if is_last {
            return;
        }
        let mut buffer = [0; 1000];
        let n = tokio::select! {
            n = stream.read(&mut buffer) => n.unwrap_or(0),
            _ = tasks.stopping() => {
                out.clear();
                ws::close_frame(1001, "going away", &mut out);
                stream.write_all(&out).await.unwrap();
                return;
            }
        };
        if n == 0 {
            return;
        }
        (out, is_last) = respond(&mut decoder, &mut buffer[..n]);
    }
}

/// Returns the bytes to write, and whether to close afterwards.
fn respond(decoder: &mut Decoder, bytes: &mut [u8]) -> (Vec<u8>, bool) {
    let mut out = Vec::new();
    let mut write_frame = |opcode, payload: &[u8]| {
        ws::header(opcode, payload.len(), &mut out);
        out.extend_from_slice(payload);
    };
    let mut events = decoder.feed(bytes);
    while let Some(event) = events.next() {
        match event {
            Ok(Event::Text(text)) => write_frame(Opcode::Text, text.as_bytes()),
            Ok(Event::Binary(bytes)) => write_frame(Opcode::Binary, bytes),
            Ok(Event::Ping(bytes)) => write_frame(Opcode::Pong, bytes),
            Ok(Event::Pong(_)) => {}
            Ok(Event::Close { code: None, .. }) => {
                write_frame(Opcode::Close, b"");
                return (out, true);
            }
            Ok(Event::Close { code: Some(code), reason }) => {
                ws::close_frame(code, reason, &mut out);
                return (out, true);
            }
            Err(error) => {
                let code =
                    if matches!(error, ProtocolError::TooLong { .. }) { 4002 } else { error.close_code() };
                ws::close_frame(code, &error.to_string(), &mut out);
                return (out, true);
            }
        }
    }
    (out, false)
}

struct TestServer {
    addr: SocketAddr,
    host: Host,
    admission: Arc<Admission>,
    upgrades: mpsc::UnboundedReceiver<Upgraded>,
    drained: oneshot::Receiver<Drained>,
}

impl TestServer {
    fn start(connections_max: usize) -> TestServer {
        let host = host();
        let (upgrades, upgrades_rx) = mpsc::unbounded_channel();
        let local = SocketAddr::from(([127, 0, 0, 1], 0));
        let bound = host.listeners.tcp("test.listen", local, Purpose::Api).unwrap();
        let addr = bound.addr;
        let admission = Admission::new(1, &host.metrics);
        let server = Server {
            exchange: Arc::new(UpgradeExchange { tasks: host.tasks.clone(), upgrades }),
            general: Router::new(),
            admission: admission.clone(),
            limits: Limits { connections_max, ..Limits::default() },
            ops: None,
        };
        let (drained_tx, drained) = oneshot::channel();
        let server_host = host.clone();
        host.tasks.critical("http", async move {
            // Few tests wait for it.
            let _ = drained_tx.send(server.serve(bound, &server_host).await);
        });
        TestServer { addr, host, admission, upgrades: upgrades_rx, drained }
    }

    async fn connect(&self, path: &str) -> WebSocketStream<TcpStream> {
        let stream = TcpStream::connect(self.addr).await.unwrap();
        client_async(format!("ws://test{path}"), stream).await.unwrap().0
    }

    /// Connects and sends these bytes.
    async fn send_raw(&self, bytes: &[u8]) -> TcpStream {
        let mut peer = TcpStream::connect(self.addr).await.unwrap();
        peer.write_all(bytes).await.unwrap();
        peer
    }

    /// Sends an upgrade request and reads the response head.
    async fn upgrade(&self, path: &str) -> TcpStream {
        let mut peer = self.send_raw(&upgrade_request(path)).await;
        read_head(&mut peer).await;
        peer
    }

    async fn next_upgrade(&mut self) -> Upgraded {
        timeout(HANG, self.upgrades.recv()).await.expect("no connection was upgraded").unwrap()
    }
}

fn upgrade_request(path: &str) -> Vec<u8> {
    format!(
        "GET {path} HTTP/1.1\r\nHost: test\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"
    )
    .into_bytes()
}

/// A short client text frame with an all-zero mask.
fn text(text: &str) -> Vec<u8> {
    [&[0x81, 0x80 | text.len() as u8, 0, 0, 0, 0], text.as_bytes()].concat()
}

async fn read_head(peer: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(timeout(HANG, peer.read_u8()).await.expect("no response").unwrap());
    }
    String::from_utf8(head).unwrap()
}

async fn read_exactly(peer: &mut TcpStream, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    timeout(HANG, peer.read_exact(&mut bytes)).await.expect("no response").unwrap();
    bytes
}

async fn next(peer: &mut WebSocketStream<TcpStream>) -> Option<Result<Message, Error>> {
    timeout(HANG, peer.next()).await.expect("the server hangs")
}

#[tokio::test]
async fn interoperates_with_tungstenite() {
    let server = TestServer::start(10);
    let mut peer = server.connect("/echo").await;
    for len in [0, 1, 125, 126, 127, 1000, 4096] {
        for message in [Message::text("x".repeat(len)), Message::binary(vec![0xfe; len])] {
            peer.send(message.clone()).await.unwrap();
            assert_eq!(next(&mut peer).await.unwrap().unwrap(), message);
        }
    }
    peer.send(Message::Ping(Bytes::from_static(b"there?"))).await.unwrap();
    assert_eq!(next(&mut peer).await.unwrap().unwrap(), Message::Pong(Bytes::from_static(b"there?")));
    let bye = CloseFrame { code: 4000.into(), reason: "auf Wiedersehen, 漢".into() };
    peer.close(Some(bye.clone())).await.unwrap();
    assert_eq!(next(&mut peer).await.unwrap().unwrap(), Message::Close(Some(bye)));
    assert!(next(&mut peer).await.is_none());
}

#[tokio::test]
async fn oversized_message_closes_with_the_application_code() {
    let server = TestServer::start(10);
    let mut peer = server.connect("/echo").await;
    peer.send(Message::text("x".repeat(4097))).await.unwrap();
    let Some(Ok(Message::Close(Some(frame)))) = next(&mut peer).await else { panic!("no close frame") };
    assert_eq!(u16::from(frame.code), 4002);
}

#[tokio::test]
async fn upgrade_responds_101_with_headers_and_no_body() {
    let mut server = TestServer::start(10);
    let mut peer = server.send_raw(&upgrade_request("/held")).await;
    let response = read_head(&mut peer).await.to_lowercase();
    assert!(response.starts_with("http/1.1 101 switching protocols\r\n"), "{response}");
    for line in
        ["upgrade: websocket", "connection: upgrade", "sec-websocket-accept: s3pplmbitxaq9kygzzhzrbk+xoo="]
    {
        assert!(response.contains(&format!("\r\n{line}\r\n")), "{response}");
    }
    assert!(!response.contains("content-length") && !response.contains("transfer-encoding"), "{response}");
    let mut upgraded = server.next_upgrade().await;
    assert_eq!((upgraded.peer, upgraded.unread.len()), (peer.local_addr().unwrap(), 0));
    upgraded.stream.write_all(b"raw").await.unwrap();
    assert_eq!(read_exactly(&mut peer, 3).await, b"raw");
}

#[tokio::test]
async fn bytes_sent_with_the_head_are_preserved() {
    let mut server = TestServer::start(10);
    // A whole frame, a partial frame, and more than the server reads at once.
    for early in [text("early"), text("early")[..4].to_vec(), text(&"x".repeat(100)).repeat(600)] {
        let (first, second) = early.split_at(early.len() / 2);
        let mut peer = server.send_raw(&[&upgrade_request("/held"), first].concat()).await;
        peer.write_all(second).await.unwrap();
        let mut upgraded = server.next_upgrade().await;
        let mut received = upgraded.unread.to_vec();
        assert!(!received.is_empty());
        let rest = read_exactly(&mut upgraded.stream, early.len() - received.len()).await;
        received.extend(rest);
        assert!(received == early, "{} bytes differ", early.len());
    }
    let mut peer = server.send_raw(&[upgrade_request("/echo"), text("early"), text("la")].concat()).await;
    read_head(&mut peer).await;
    assert_eq!(read_exactly(&mut peer, 11).await, b"\x81\x05early\x81\x02la");
}

#[tokio::test]
async fn connection_can_upgrade_after_other_requests() {
    let mut server = TestServer::start(10);
    let old = b"GET /echo HTTP/1.1\r\nHost: test\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 8\r\n\r\n";
    let mut peer = server.send_raw(old).await;
    let rejected = read_head(&mut peer).await;
    assert!(rejected.starts_with("HTTP/1.1 426 "), "{rejected}");
    assert!(rejected.contains("sec-websocket-version: 13\r\n"), "{rejected}");
    let len = rejected.split_once("content-length: ").unwrap().1.split_once("\r\n").unwrap().0;
    read_exactly(&mut peer, len.parse().unwrap()).await;
    peer.write_all(&upgrade_request("/held")).await.unwrap();
    assert!(read_head(&mut peer).await.starts_with("HTTP/1.1 101 "));
    server.next_upgrade().await;
}

#[tokio::test]
async fn invalid_upgrade_request_gets_400() {
    let mut server = TestServer::start(10);
    for request in [
        "GET /any HTTP/1.0\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n",
        "GET /any HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n",
        "POST /any HTTP/1.1\r\nHost: a\r\nUpgrade: x\r\nConnection: Upgrade\r\nContent-Length: 3\r\n\r\nabc",
        "POST /any HTTP/1.1\r\nHost: a\r\nUpgrade: x\r\nConnection: Upgrade\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    ] {
        let mut peer = server.send_raw(request.as_bytes()).await;
        let response = read_head(&mut peer).await;
        assert!(response.contains(" 400 "), "{request}{response}");
    }
    assert!(server.upgrades.try_recv().is_err());
    assert_eq!(server.admission.in_flight(), 0);
}

#[tokio::test]
async fn upgrade_releases_the_permit_and_http_task() {
    let mut server = TestServer::start(10);
    // There is only one admission permit, so leaking it would fail the next upgrade.
    let mut peers = Vec::new();
    for _ in 0..3 {
        let peer = server.upgrade("/held").await;
        peers.push((peer, server.next_upgrade().await));
        assert_eq!(server.admission.in_flight(), 0);
    }
    while server.host.tasks.connections() > 0 {
        tokio::task::yield_now().await;
    }
    for (peer, upgraded) in &mut peers {
        peer.write_all(b"x").await.unwrap();
        assert_eq!(read_exactly(&mut upgraded.stream, 1).await, b"x");
    }
    assert_eq!(server.host.tasks.connection_panics(), 0);
}

#[tokio::test]
async fn upgraded_connection_counts_until_dropped() {
    let mut server = TestServer::start(1);
    let _first = server.upgrade("/held").await;
    let upgraded = server.next_upgrade().await;
    let mut second = server.send_raw(b"GET /none HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let result = timeout(Duration::from_millis(100), second.read_u8()).await;
    assert!(result.is_err(), "a second connection was served despite the limit of one");
    drop(upgraded);
    assert!(read_head(&mut second).await.starts_with("HTTP/1.1 404 "));
}

#[tokio::test]
async fn upgrade_callback_panic_closes_only_its_connection() {
    let server = TestServer::start(1);
    let mut peer = server.upgrade("/panic").await;
    assert_eq!(timeout(HANG, peer.read(&mut [0; 1])).await.expect("the connection stayed open").unwrap(), 0);
    let mut next = server.connect("/echo").await;
    next.send(Message::text("still here")).await.unwrap();
    assert!(timeout(HANG, next.next()).await.expect("the permit leaked").unwrap().is_ok());
    while server.host.tasks.connection_panics() < 1 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn drain_waits_for_upgraded_connections_to_close() {
    let server = TestServer::start(10);
    let mut peer = server.connect("/echo").await;
    peer.send(Message::text("hello")).await.unwrap();
    next(&mut peer).await.unwrap().unwrap();
    server.host.tasks.stop(HANG);
    let Some(Ok(Message::Close(Some(frame)))) = next(&mut peer).await else { panic!("no close frame") };
    assert_eq!(u16::from(frame.code), 1001);
    assert_eq!(timeout(HANG / 2, server.drained).await.expect("draining did not finish").unwrap().left, 0);
}

#[tokio::test]
async fn drain_times_out_and_counts_remaining_connections() {
    let mut server = TestServer::start(10);
    let _peer = server.upgrade("/held").await;
    let upgraded = server.next_upgrade().await;
    server.host.tasks.stop(Duration::from_millis(200));
    assert_eq!(timeout(HANG, server.drained).await.expect("draining did not finish").unwrap().left, 1);
    drop(upgraded);
}
