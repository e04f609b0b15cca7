//! A port that reads simple requests itself must look like one that leaves everything to hyper.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::routing::{get, post};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::StatusCode;
use http::header::LOCATION;
use proptest::prelude::*;
use proptest::sample::select;
use seawall_net::admission::Admission;
use seawall_net::exchange::{Exchange, Finish, Head, InlineResponse, Next, Step, Upstream};
use seawall_net::host::{End, Host};
use seawall_net::listeners::Purpose;
use seawall_net::server::{Limits, Server};
use seawall_policy::Mono;
use seawall_testkit::http::exchange;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::{HANG, host};

const FAST: &str = "GET /fast HTTP/1.1\r\nHost: a\r\n\r\n";
const ECHO: &str = "POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi";
/// More than a socket's buffers hold.
const LARGE: usize = 16 << 20;

/// Requests that keep the connection open.
const OPEN: &[&str] = &[
    FAST,
    "GET /fast?a=b HTTP/1.1\r\nHost: a\r\nConnection: Keep-Alive\r\nX: 1\r\nx: 2\r\nEmpty:\r\n\r\n",
    "\r\nGET http://b/fast HTTP/1.1\nHost: a\n\n",
    "HEAD /fast HTTP/1.1\r\nHost: a\r\n\r\n",
    "GET /fast HTTP/1.0\r\nConnection: keep-alive\r\n\r\n",
    "GET /fast HTTP/1.1\r\n\r\n",
    "GET /fast HTTP/1.1\r\nHost: a\r\nx-seawall-priority: urgent\r\n\r\n",
    "GET /fast HTTP/1.1\r\nHost: a\r\nUpgrade: h2c\r\n\r\n",
    "GET /text HTTP/1.1\r\nHost: a\r\n\r\n",
    "GET /empty HTTP/1.1\r\nHost: a\r\n\r\n",
    "GET /stream HTTP/1.1\r\nHost: a\r\n\r\n",
    "GET /unknown HTTP/1.1\r\nHost: a\r\n\r\n",
    // Bodies that look like requests.
    "POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 31\r\n\r\nGET /fast HTTP/1.1\r\nHost: a\r\n\r\n",
    "GET /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 31\r\n\r\nGET /fast HTTP/1.1\r\nHost: a\r\n\r\n",
    "GET /echo HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1f\r\nGET /fast HTTP/1.1\r\nHost: a\r\n\r\n\r\n0\r\n\r\n",
];
/// Requests after which nothing is served.
const CLOSING: &[&str] = &[
    "",
    "GET /fast HTTP/1.1\r\nHost: a\r\nConnection: keep-alive, close\r\n\r\n",
    "GET /close HTTP/1.1\r\nHost: a\r\n\r\n",
    "GET /fast HTTP/1.0\r\n\r\n",
];

/// Responds to `/fast` with what it was given, and echoes the bytes that came with an `/upgrade`.
#[derive(Default)]
struct Mirror {
    is_mostly_inline: bool,
    requests: AtomicUsize,
}

impl Exchange for Mirror {
    type Held = Infallible;
    fn is_mostly_inline(&self) -> bool {
        self.is_mostly_inline
    }
    fn on_head(&self, head: &Head<'_>, _: Mono, out: &mut InlineResponse) -> Next<Infallible> {
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        if head.path == "/upgrade" {
            return Next::Upgrade(Box::new(|new| assert!(new.stream.try_write(&new.unread).is_ok())));
        }
        if head.path != "/fast" {
            return Next::General;
        }
        out.status = StatusCode::FOUND;
        out.header(LOCATION, number.into());
        out.body = format!("{} {:?} {:?}.", head.host, head.query, head.headers).into();
        Next::Replied
    }
    fn on_upstream(&self, held: &mut Infallible, _: Upstream<'_>, _: Mono) -> Step {
        match *held {}
    }
    fn on_end(&self, held: Infallible, _: Finish, _: Mono) {
        match held {}
    }
}

fn start(is_mostly_inline: bool, limits: Limits, extra: Router) -> (SocketAddr, Host) {
    let host = host();
    let bound = host.listeners.tcp("test.listen", ([127, 0, 0, 1], 0).into(), Purpose::Api).unwrap();
    let chunks = || {
        stream::iter(["a", "b"]).then(async |chunk| {
            tokio::task::yield_now().await;
            Ok::<_, Infallible>(chunk)
        })
    };
    let general = extra
        .route("/text", get("text"))
        .route("/empty", get(StatusCode::NO_CONTENT))
        .route("/stream", get(async move || Body::from_stream(chunks())))
        .route("/large", get(async || vec![b'~'; LARGE]))
        .route("/close", get([("connection", "close")]))
        .route("/echo", post(async |body: Bytes| body).get(async |body: Bytes| body));
    let exchange = Arc::new(Mirror { is_mostly_inline, ..Mirror::default() });
    let server = Server { exchange, general, admission: Admission::new(8, &host.metrics), limits, ops: None };
    let (addr, own) = (bound.addr, host.clone());
    host.tasks.critical("http", async move {
        let drained = server.serve(bound, &own).await;
        own.tasks.finish(End::Stopped(drained));
    });
    (addr, host)
}

/// Sends `input` in pieces. Returns the responses without dates, with the lines of each head sorted.
async fn transcript(
    is_mostly_inline: bool,
    half_close: bool,
    input: &str,
    piece_len: usize,
) -> Vec<Vec<String>> {
    let (addr, _host) = start(
        is_mostly_inline,
        Limits { half_close, head_timeout: HANG, ..Limits::default() },
        Router::new(),
    );
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let (mut reader, mut writer) = stream.split();
    let writing = async {
        for piece in input.as_bytes().chunks(piece_len) {
            drop(writer.write_all(piece).await);
            tokio::task::yield_now().await;
        }
        if half_close {
            drop(writer.shutdown().await);
        }
    };
    let mut output = Vec::new();
    drop(timeout(HANG, async { tokio::join!(writing, reader.read_to_end(&mut output)) }).await.unwrap());
    let lines = |part: &str| {
        let undated = part.lines().map(|line| if line.starts_with("date: ") { "date" } else { line });
        let mut lines: Vec<String> = undated.map(str::to_owned).collect();
        lines.sort();
        lines
    };
    String::from_utf8(output).unwrap().split("\r\n\r\n").map(lines).collect()
}

proptest! {
    #[test]
    fn fuzz_responses_equal_those_of_hyper(
        requests in proptest::collection::vec(select(OPEN), 1..12),
        last in select(CLOSING),
        half_close in any::<bool>(),
        piece_len in prop_oneof![1..200_usize, Just(FAST.len()), Just(usize::MAX)],
    ) {
        // Without a closing request, the client has to end the connection.
        let half_close = half_close || last.is_empty();
        let input = requests.concat() + last;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let expected = runtime.block_on(transcript(false, half_close, &input, usize::MAX));
        prop_assert!(expected.len() > requests.len());
        prop_assert_eq!(runtime.block_on(transcript(true, half_close, &input, piece_len)), expected);
    }
}

/// Reads until the output ends with `end`.
async fn call(stream: &mut TcpStream, request: &str, end: &str) -> String {
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut output = Vec::new();
    while !output.ends_with(end.as_bytes()) {
        assert!(timeout(HANG, stream.read_buf(&mut output)).await.unwrap().unwrap() > 0, "{output:?}");
    }
    String::from_utf8(output).unwrap()
}

/// hyper's parse errors have a JSON body only on its first request, which shows that it had returned the connection.
#[tokio::test]
async fn connection_leaves_hyper_after_the_next_simple_request() {
    for (is_mostly_inline, half_close, has_json) in
        [(true, true, true), (true, false, true), (false, true, false)]
    {
        let (addr, _host) =
            start(is_mostly_inline, Limits { half_close, ..Limits::default() }, Router::new());
        let mut stream = TcpStream::connect(addr).await.unwrap();
        call(&mut stream, ECHO, "hi").await;
        call(&mut stream, FAST, "}.").await;
        let response = call(
            &mut stream,
            "GET /fast HTTP/1.1\r\nHost : a\r\n\r\n",
            if has_json { "}" } else { "\r\n\r\n" },
        )
        .await;
        assert!(response.starts_with("HTTP/1.1 400 "), "{response}");
        assert_eq!(response.contains("bad_request"), has_json, "{response}");
    }
}

#[tokio::test]
async fn large_response_is_complete_before_the_next_one() {
    let (addr, _host) = start(true, Limits::default(), Router::new());
    let input = format!("GET /large HTTP/1.1\r\nHost: a\r\n\r\n{FAST}");
    let output = String::from_utf8(exchange(addr, input.as_bytes(), true).await).unwrap();
    let (first, last) = (output.find('~').unwrap(), output.rfind('~').unwrap());
    assert_eq!(last + 1 - first, LARGE);
    assert!(output[last..].starts_with("~HTTP/1.1 302 Found\r\n"));
}

#[tokio::test]
async fn large_response_is_complete_before_hyper_returns_the_connection() {
    let (addr, _host) = start(true, Limits { half_close: false, ..Limits::default() }, Router::new());
    let mut stream = TcpStream::connect(addr).await.unwrap();
    let input = format!("{ECHO}GET /large HTTP/1.1\r\nHost: a\r\n\r\n");

    let first = call(&mut stream, &input, "~").await;
    let output = first + &call(&mut stream, ECHO, "\r\n\r\nhi").await;
    assert_eq!(output.rfind('~').unwrap() + 1 - output.find('~').unwrap(), LARGE);
}

#[tokio::test]
async fn upgrade_after_a_simple_request_keeps_the_bytes_behind_it() {
    let (addr, _host) = start(true, Limits::default(), Router::new());
    let input = format!("{FAST}GET /upgrade HTTP/1.1\r\nHost: a\r\nUpgrade: echo\r\n\r\nearly");
    let output = String::from_utf8(exchange(addr, input.as_bytes(), false).await).unwrap();
    assert!(output.contains("}.HTTP/1.1 101 ") && output.ends_with("\r\n\r\nearly"), "{output}");
}

#[tokio::test]
async fn idle_connection_is_closed() {
    let limits = Limits { head_timeout: Duration::from_millis(200), ..Limits::default() };
    let (addr, _host) = start(true, limits, Router::new());
    // Each returns only once the server has closed the connection.
    for input in ["", FAST, "GET /stream HTTP/1.1\r\nHost: a\r\n\r\n"] {
        exchange(addr, input.as_bytes(), false).await;
    }
}

#[tokio::test]
async fn drain_closes_idle_connections_and_announces_the_close_of_busy_ones() {
    let (entered, release) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (own_entered, own_release) = (entered.clone(), release.clone());
    let wait = async move || {
        own_entered.notify_one();
        own_release.notified().await;
        "done"
    };
    let limits = Limits { head_timeout: 2 * HANG, ..Limits::default() };
    let (addr, host) = start(true, limits, Router::new().route("/wait", get(wait)));
    let mut idle = TcpStream::connect(addr).await.unwrap();
    call(&mut idle, FAST, "}.").await;
    let stop = async {
        entered.notified().await;
        host.tasks.stop(2 * HANG);
        assert_eq!(timeout(HANG, idle.read(&mut [0])).await.unwrap().unwrap(), 0);
        release.notify_one();
    };
    let (output, ()) = tokio::join!(exchange(addr, b"GET /wait HTTP/1.1\r\nHost: a\r\n\r\n", false), stop);
    let output = String::from_utf8(output).unwrap();
    assert!(output.contains("connection: close\r\n") && output.ends_with("done"), "{output}");
    let end = timeout(HANG, host.tasks.ended()).await.unwrap();
    assert!(matches!(end, End::Stopped(drained) if drained.left == 0), "{end:?}");
}

/// A port without `half_close` whose `/wait` reports its start and its end, and responds once it is released.
fn start_waiting() -> (SocketAddr, Host, [Arc<Notify>; 3]) {
    struct NotifyOnDrop(Arc<Notify>);
    impl Drop for NotifyOnDrop {
        fn drop(&mut self) {
            self.0.notify_one();
        }
    }
    let signals: [Arc<Notify>; 3] = Default::default();
    let [entered, release, ended] = signals.clone();
    let wait = async move || {
        let _ended = NotifyOnDrop(ended);
        entered.notify_one();
        release.notified().await;
        "done"
    };
    let limits = Limits { half_close: false, head_timeout: 2 * HANG, ..Limits::default() };
    let (addr, host) = start(true, limits, Router::new().route("/wait", get(wait)));
    (addr, host, signals)
}

#[tokio::test]
async fn waiting_request_is_cancelled_when_its_client_disconnects() {
    let (addr, _host, [entered, _, ended]) = start_waiting();
    for is_lent_to_hyper in [false, true] {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        if is_lent_to_hyper {
            call(&mut stream, ECHO, "hi").await;
        }
        stream.write_all(b"GET /wait HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
        entered.notified().await;
        drop(stream);
        timeout(HANG, ended.notified()).await.unwrap();
    }
}

#[tokio::test]
async fn request_sent_behind_a_waiting_one_is_served_whole() {
    let (addr, _host, [entered, release, _]) = start_waiting();
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(b"GET /wait HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    entered.notified().await;
    stream.write_all(FAST.as_bytes()).await.unwrap();
    // Another connection's round trip lets the server notice those bytes first.
    call(&mut TcpStream::connect(addr).await.unwrap(), FAST, "}.").await;
    release.notify_one();
    let output = call(&mut stream, "", "}.").await;
    assert!(output.contains("\r\n\r\ndoneHTTP/1.1 302 Found\r\n"), "{output}");
}
