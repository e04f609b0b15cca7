//! hyper as an independent reader of what the proxy sends. It shares httparse with the proxy, but not the
//! framing rules or the chunk decoder.
//!
//! A second message follows each one, and hyper reads it intact only if it agrees on where the first ends.

use std::cell::RefCell;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use http::{Method, Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{client, server};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// All I/O is in memory, so a future that is pending for this long waits for bytes that never come.
const POLLS_MAX: usize = 10_000;

/// Polls both futures, without a runtime, until `main` is done.
fn run<T>(main: impl Future<Output = T>, background: impl Future) -> T {
    let (mut main, mut background, mut is_done) = (pin!(main), pin!(background), false);
    let cx = &mut Context::from_waker(Waker::noop());
    for _ in 0..POLLS_MAX {
        if let Poll::Ready(output) = main.as_mut().poll(cx) {
            return output;
        }
        is_done = is_done || background.as_mut().poll(cx).is_ready();
    }
    panic!("hyper waits for more of the message");
}

async fn collect(body: Incoming) -> Vec<u8> {
    body.collect().await.expect("hyper accepts the body").to_bytes().to_vec()
}

/// Reads `wire` as exactly one request.
pub(super) fn request(wire: &[u8]) -> Request<Vec<u8>> {
    let input = [wire, b"DELETE /next HTTP/1.1\r\nHost: a\r\n\r\n"].concat();
    let requests = RefCell::new(Vec::new());
    let service = service_fn(|request: Request<Incoming>| async {
        let (head, body) = request.into_parts();
        let body = collect(body).await;
        requests.borrow_mut().push(Request::from_parts(head, body));
        Ok::<_, hyper::Error>(Response::new(String::new()))
    });
    let io = TokioIo::new(tokio::io::join(&input[..], tokio::io::sink()));
    let connection = server::conn::http1::Builder::new().half_close(true).serve_connection(io, service);
    run(connection, async {}).expect("hyper accepts the request");
    let [first, next] = <[_; 2]>::try_from(requests.take()).expect("hyper reads two requests");
    assert_eq!((next.method(), next.uri().path()), (&Method::DELETE, "/next"));
    first
}

/// Reads `wire` as exactly one final response.
pub(super) fn response(method: &Method, wire: &[u8]) -> Response<Vec<u8>> {
    const NEXT: &[u8] = b"HTTP/1.1 299 Next\r\nContent-Length: 0\r\n\r\n";
    let (near, mut far) = tokio::io::duplex(wire.len() + 1024);
    let handshake = client::conn::http1::handshake(TokioIo::new(near));
    let (mut sender, connection) = run(handshake, async {}).expect("a handshake does no I/O");
    let mut exchange = async |wire: &[u8]| {
        let mut request = Request::new(String::new());
        *request.method_mut() = method.clone();
        sender.ready().await.expect("hyper keeps the connection open");
        let response = sender.send_request(request);
        assert_ne!(far.read(&mut [0; 1024]).await.expect("the pipe is open"), 0);
        far.write_all(wire).await.expect("the pipe is open");
        let (head, body) = response.await.expect("hyper accepts the response").into_parts();
        Response::from_parts(head, collect(body).await)
    };
    let (first, next) = run(async { (exchange(wire).await, exchange(NEXT).await) }, connection);
    assert_eq!(next.status(), 299);
    first
}
