//! Forwarding, tested with an exchange that tries backends in order and records its callbacks.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::routing::post;
use bytes::Bytes;
use http::StatusCode;
use seawall_net::admission::Admission;
use seawall_net::exchange::{Exchange, Finish, Head, InlineResponse, Next, Step, Target, Upstream};
use seawall_net::host::Host;
use seawall_net::listeners::Purpose;
use seawall_net::problem::Problem;
use seawall_net::server::{Limits, Server};
use seawall_policy::Mono;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::client::{OK, backend, close_after_head, read_head};
use crate::{HANG, host};

/// Tries each backend in order, whether or not the request is replayable.
struct SequentialBackends {
    backends: Vec<SocketAddr>,
    keep_body: bool,
    events: Arc<Mutex<Vec<String>>>,
}

impl SequentialBackends {
    fn target(&self, index: usize) -> Target {
        let respond = 2 * HANG;
        Target { addr: self.backends[index], connect: respond, respond, keep_body: self.keep_body }
    }
}

impl Exchange for SequentialBackends {
    type Held = usize;

    fn on_head(&self, head: &Head<'_>, _: Mono, _: &mut InlineResponse) -> Next<usize> {
        if head.path == "/general" { Next::General } else { Next::Forward(self.target(0), 0) }
    }

    fn on_upstream(&self, index: &mut usize, event: Upstream<'_>, _: Mono) -> Step {
        let (entry, step) = match event {
            Upstream::Head { status, .. } => (format!("head {}", status.as_u16()), Step::Go),
            Upstream::Failed { outcome, reached, replayable } => {
                *index += 1;
                let step = if *index < self.backends.len() {
                    Step::Retry(self.target(*index), Duration::ZERO)
                } else {
                    Step::Give(Problem::new(StatusCode::BAD_GATEWAY, "gave_up", "no backends left"))
                };
                (format!("{} reached={reached} replayable={replayable}", outcome.as_str()), step)
            }
        };
        self.events.lock().unwrap().push(entry);
        step
    }

    fn on_end(&self, _: usize, finish: Finish, _: Mono) {
        self.events.lock().unwrap().push(format!("end {finish:?}"));
    }
}

struct Proxy {
    addr: SocketAddr,
    events: Arc<Mutex<Vec<String>>>,
    admission: Arc<Admission>,
    _host: Host,
}

impl Proxy {
    fn start(backends: &[SocketAddr], keep_body: bool, deadline: Duration) -> Proxy {
        let host = host();
        let listen = SocketAddr::from(([127, 0, 0, 1], 0));
        let bound = host.listeners.tcp("test.listen", listen, Purpose::Proxy).unwrap();
        let addr = bound.addr;
        let events = Arc::new(Mutex::new(Vec::new()));
        let admission = Admission::new(64, &host.metrics);
        let exchange = SequentialBackends { backends: backends.to_vec(), keep_body, events: events.clone() };
        let server = Server {
            exchange: Arc::new(exchange),
            general: Router::new().route("/general", post(async |body: Bytes| body)),
            admission: admission.clone(),
            limits: Limits { deadline, ..Limits::default() },
            ops: None,
        };
        let server_host = host.clone();
        host.tasks.critical("http", async move {
            let _ = server.serve(bound, &server_host).await;
        });
        Proxy { addr, events, admission, _host: host }
    }

    /// Sends bytes, keeps the connection open, and returns everything received until the server closes it.
    async fn send_raw(&self, bytes: &[u8]) -> String {
        let mut peer = TcpStream::connect(self.addr).await.unwrap();
        peer.write_all(bytes).await.unwrap();
        let mut received = Vec::new();
        timeout(HANG, peer.read_to_end(&mut received)).await.expect("the server hangs").unwrap();
        String::from_utf8_lossy(&received).into_owned()
    }

    fn events(&self) -> Vec<String> {
        self.events.lock().unwrap().clone()
    }
}

async fn delayed_backend(delay: Duration) -> SocketAddr {
    let serve = move |mut s: TcpStream| async move {
        while read_head(&mut s).await {
            tokio::time::sleep(delay).await;
            drop(s.write_all(OK).await);
        }
    };
    backend(serve).await.0
}

#[tokio::test]
async fn client_deadline_is_not_a_backend_failure() {
    let slow = delayed_backend(2 * HANG).await;
    let proxy = Proxy::start(&[slow, slow], true, 2 * HANG);
    let request = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nx-seawall-deadline-ms: 50\r\n\r\n";
    let response = proxy.send_raw(request.as_bytes()).await;
    assert!(response.starts_with("HTTP/1.1 504") && response.contains("deadline_exceeded"), "{response}");
    assert_eq!(proxy.events(), ["end Abandoned"]);
}

#[tokio::test]
async fn stalled_or_broken_upload_is_a_client_error() {
    let hanging = delayed_backend(HANG).await;
    let half = b"POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 100000\r\n\r\nhalf";
    let proxy = Proxy::start(&[hanging, hanging], true, Duration::from_millis(300));
    let response = proxy.send_raw(half).await;
    assert!(response.starts_with("HTTP/1.1 408") && response.contains("request_timeout"), "{response}");

    let proxy = Proxy::start(&[hanging, hanging], true, HANG);
    let mut peer = TcpStream::connect(proxy.addr).await.unwrap();
    peer.write_all(half).await.unwrap();
    tokio::time::sleep(Duration::from_millis(100)).await;
    peer.shutdown().await.unwrap();
    let mut response = String::new();
    timeout(HANG, peer.read_to_string(&mut response)).await.expect("the server hangs").unwrap();
    assert!(response.starts_with("HTTP/1.1 400") && response.contains("incomplete_body"), "{response}");
    assert_eq!(proxy.events(), ["end Abandoned"]);
}

#[tokio::test]
async fn consumed_body_is_never_resent() {
    let (failing, _) = backend(|mut s| async move {
        read_head(&mut s).await;
        drop(s.read_exact(&mut [0; 5]).await);
    })
    .await;
    let (second, accepted) = backend(close_after_head).await;
    let proxy = Proxy::start(&[failing, second], false, HANG);
    let request = b"POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 5\r\n\r\nhello";
    assert!(proxy.send_raw(request).await.starts_with("HTTP/1.1 502"));
    assert_eq!(proxy.events(), ["unreachable reached=true replayable=false", "end Abandoned"]);
    assert_eq!(accepted.load(std::sync::atomic::Ordering::SeqCst), 0);
}

#[tokio::test]
async fn streamed_body_is_retried_after_connect_failure() {
    let (echo, _) = backend(|mut s| async move {
        read_head(&mut s).await;
        let mut body = vec![0; 100_000];
        s.read_exact(&mut body).await.unwrap();
        s.write_all(OK).await.unwrap();
    })
    .await;
    let proxy = Proxy::start(&[seawall_testkit::free_address().unwrap(), echo], true, HANG);
    let mut request =
        b"POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 100000\r\n\r\n".to_vec();
    request.resize(request.len() + 100_000, b'x');
    assert!(proxy.send_raw(&request).await.ends_with("ok"));
    assert_eq!(proxy.events(), ["unreachable reached=false replayable=true", "head 200", "end Done(200)"]);
}

#[tokio::test]
async fn slow_request_body_releases_its_permit() {
    let proxy = Proxy::start(&[], true, Duration::from_millis(300));
    let mut peer = TcpStream::connect(proxy.addr).await.unwrap();
    peer.write_all(b"POST /general HTTP/1.1\r\nHost: a\r\nContent-Length: 1000\r\n\r\n").await.unwrap();
    let mut sent = 0;
    let trickle = async {
        while peer.write_all(b"x").await.is_ok() && sent < 500 {
            sent += 1;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let released = async {
        while proxy.admission.in_flight() == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        while proxy.admission.in_flight() > 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        // After a stall both are ready, because the close also ends the writes.
        biased;
        () = released => {}
        () = trickle => panic!("the server did not time out the slow body"),
    }
}

#[tokio::test]
async fn content_resembling_a_parse_error_is_unchanged() {
    const LOOKALIKE: &str = "HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n";
    // The response is too large to be buffered, and its last chunk arrives separately.
    let (upstream, _) = backend(|mut s| async move {
        read_head(&mut s).await;
        let length = 20_000 + LOOKALIKE.len();
        let begin = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{}", "x".repeat(20_000));
        s.write_all(begin.as_bytes()).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
        s.write_all(LOOKALIKE.as_bytes()).await.unwrap();
    })
    .await;
    let proxy = Proxy::start(&[upstream], true, HANG);
    let response = proxy.send_raw(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await;
    let tail = &response[response.len().saturating_sub(300)..];
    assert!(response.ends_with(&format!("x{LOOKALIKE}")), "{tail}");
}
