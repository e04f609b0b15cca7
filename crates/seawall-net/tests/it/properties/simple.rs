//! The parser for simple HTTP requests: whatever it accepts, hyper must read in the same way.

use std::cell::RefCell;
use std::future::ready;
use std::pin::pin;
use std::task::{Context, Waker};

use bytes::Bytes;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use seawall_net::server::parse_simple;

/// hyper reads this intact only if it agrees that the request before it has no body and keeps the connection open.
const NEXT: &[u8] = b"DELETE /next HTTP/1.1\r\nHost: a\r\n\r\n";
/// All I/O is in memory, so a connection that is pending for this long is stuck.
const POLLS_MAX: usize = 1000;

pub(super) fn request(input: &[u8]) {
    let mut ours = Request::default();
    let Some(len) = parse_simple(&Bytes::copy_from_slice(input), &mut ours) else { return };

    let requests = read_with_hyper(&[&input[..len], NEXT].concat());
    let [theirs, next] = &requests[..] else { panic!("hyper reads {requests:?}") };
    assert_eq!(ours.method(), theirs.method());
    assert_eq!(ours.uri(), theirs.uri());
    assert_eq!(ours.version(), theirs.version());
    assert_eq!(ours.headers(), theirs.headers());
    assert_eq!(next.method().as_str(), "DELETE");
}

fn read_with_hyper(input: &[u8]) -> Vec<Request<()>> {
    let requests = RefCell::new(Vec::new());
    let service = service_fn(|request: Request<Incoming>| {
        requests.borrow_mut().push(request.map(drop));
        ready(Ok::<_, hyper::Error>(Response::new(String::new())))
    });

    let io = TokioIo::new(tokio::io::join(input, tokio::io::sink()));
    let connection = http1::Builder::new().half_close(true).serve_connection(io, service);
    let mut connection = pin!(connection);
    let mut cx = Context::from_waker(Waker::noop());
    assert!((0..POLLS_MAX).any(|_| connection.as_mut().poll(&mut cx).is_ready()));
    requests.take()
}
