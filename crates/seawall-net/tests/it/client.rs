use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use seawall_net::client::{Client, Payload};
use seawall_policy::Outcome;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::{HANG, host};

/// Starts a backend that handles each connection with `serve`, and counts connections.
pub(crate) async fn backend<F>(
    serve: impl Fn(TcpStream) -> F + Send + Sync + 'static,
) -> (SocketAddr, Arc<AtomicUsize>)
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let accepted = Arc::new(AtomicUsize::new(0));
    let count = accepted.clone();
    let tasks = host().tasks;
    let spawner = tasks.clone();
    tasks.critical("backend", async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            count.fetch_add(1, Ordering::SeqCst);
            spawner.connection("backend", serve(stream));
        }
    });
    (addr, accepted)
}

/// Reads one request head. Returns false if the peer has closed.
pub(crate) async fn read_head(stream: &mut TcpStream) -> bool {
    let mut received = Vec::new();
    while !received.ends_with(b"\r\n\r\n") {
        let Ok(byte) = stream.read_u8().await else { return false };
        received.push(byte);
    }
    true
}

pub(crate) async fn close_after_head(mut stream: TcpStream) {
    read_head(&mut stream).await;
}

pub(crate) const OK: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

fn request() -> Request<Bytes> {
    Request::get("/").header("host", "test").body(Bytes::new()).unwrap()
}

fn client() -> Client {
    let host = host();
    Client::new(host.clock.clone(), host.tasks.clone())
}

#[tokio::test]
async fn connection_is_reused_after_a_complete_response() {
    let (addr, accepted) = backend(|mut s| async move {
        while read_head(&mut s).await {
            s.write_all(OK).await.unwrap();
        }
    })
    .await;
    let client = client();
    for _ in 0..5 {
        let response = client.call(addr, request(), HANG, 100).await.unwrap();
        assert_eq!(response.body().as_ref(), b"ok");
    }
    assert_eq!(accepted.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn dead_pooled_connection_is_replaced_transparently() {
    let (addr, accepted) = backend(|mut s| async move {
        read_head(&mut s).await;
        s.write_all(OK).await.unwrap();
        // Close without notice, as a restarting server does.
    })
    .await;
    let client = client();
    for _ in 0..3 {
        client.call(addr, request(), HANG, 100).await.unwrap();
    }
    assert_eq!(accepted.load(Ordering::SeqCst), 3);
}

#[tokio::test]
async fn failure_on_a_new_connection_is_not_retried() {
    let (addr, accepted) = backend(close_after_head).await;
    let error = client().call(addr, request(), HANG, 100).await.unwrap_err();
    assert_eq!((error.outcome, error.reached), (Outcome::Unreachable, true));
    assert_eq!(accepted.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn refused_connection_is_reported_as_not_reached() {
    let addr = seawall_testkit::free_address().unwrap();
    let error = client().call(addr, request(), HANG, 100).await.unwrap_err();
    assert_eq!((error.outcome, error.reached), (Outcome::Unreachable, false));
}

#[tokio::test]
async fn sent_request_counts_as_reached_when_its_retry_cannot_connect() {
    for (write, is_repeatable) in [
        (Request::put("/"), true),
        (Request::post("/").header("idempotency-key", "k"), true),
        (Request::post("/"), false),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let crash_on_second_request = async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            drop(listener);
            assert!(read_head(&mut stream).await);
            stream.write_all(OK).await.unwrap();
            assert!(read_head(&mut stream).await);
        };

        let client = client();
        let write = write.header("host", "test").body(Bytes::new()).unwrap();
        let calls = async {
            client.call(addr, request(), HANG, 100).await.unwrap();
            client.call(addr, write, HANG, 100).await.unwrap_err()
        };

        let (error, ()) = tokio::join!(calls, crash_on_second_request);
        assert!(error.reached, "{error}");
        assert_eq!(error.may_fail_over, is_repeatable, "{error}");
    }
}

#[tokio::test]
async fn silent_backend_times_out() {
    let (addr, _) = backend(|mut s| async move {
        read_head(&mut s).await;
        std::future::pending::<()>().await;
    })
    .await;
    let error = client().call(addr, request(), Duration::from_millis(100), 100).await.unwrap_err();
    assert_eq!((error.outcome, error.reached), (Outcome::Timeout, true));
}

#[tokio::test]
async fn oversized_response_is_an_error() {
    let (addr, _) = backend(|mut s| async move {
        read_head(&mut s).await;
        s.write_all(OK).await.unwrap();
        std::future::pending::<()>().await;
    })
    .await;
    assert!(client().call(addr, request(), HANG, 1).await.is_err());
}

#[tokio::test]
async fn connection_with_unread_response_is_not_reused() {
    let (addr, accepted) = backend(|mut s| async move {
        while read_head(&mut s).await {
            s.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nab").await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
            s.write_all(b"cd").await.unwrap();
        }
    })
    .await;
    let client = client();
    let (head, _) = request().into_parts();
    let mut payload = Payload::Kept(Bytes::new());
    let response = client.send(addr, head.clone(), &mut payload, HANG, HANG).await.unwrap();
    drop(response);
    tokio::time::sleep(Duration::from_millis(100)).await;
    drop(client.send(addr, head, &mut payload, HANG, HANG).await.unwrap());
    assert_eq!(accepted.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn connect_error_keeps_its_cause() {
    let closed = seawall_testkit::free_address().unwrap();
    let error = client().call(closed, request(), HANG, 100).await.unwrap_err();
    let cause = std::error::Error::source(&error).and_then(|e| e.downcast_ref::<std::io::Error>());
    assert_eq!(cause.map(std::io::Error::kind), Some(std::io::ErrorKind::ConnectionRefused));
}
