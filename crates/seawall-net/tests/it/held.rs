//! Connections that a port holds between two of its servers.

use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use http::StatusCode;
use seawall_net::admission::Admission;
use seawall_net::host::Host;
use seawall_net::listeners::{Bound, Purpose};
use seawall_net::server::{Limits, Server};
use seawall_testkit::wait::eventually;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use crate::{FastPath, HANG, TestServer, host};

const WRITE: &[u8] = b"POST /release HTTP/1.1\r\nHost: a\r\n\r\n";

fn bind(host: &Host) -> Bound {
    host.listeners.tcp("test.listen", SocketAddr::from(([127, 0, 0, 1], 0)), Purpose::Api).unwrap()
}

fn send(addr: SocketAddr, request: &[u8]) -> std::net::TcpStream {
    let mut client = std::net::TcpStream::connect(addr).unwrap();
    client.write_all(request).unwrap();
    client
}

/// Holds the port until `request` has a response, and returns that.
async fn hold_until_response(host: &Host, bound: Bound, request: &[u8]) -> String {
    let client = send(bound.addr, request);
    client.set_nonblocking(true).unwrap();
    let mut client = tokio::net::TcpStream::from_std(client).unwrap();

    let holder = Server {
        exchange: Arc::new(FastPath),
        general: Router::new().fallback(async || StatusCode::SERVICE_UNAVAILABLE),
        admission: Admission::new(8, &host.metrics),
        limits: Limits::default(),
        ops: None,
    };
    let mut response = String::new();
    let read = tokio::select! {
        never = holder.hold(&bound, host) => match never {},
        read = timeout(HANG, client.read_to_string(&mut response)) => read,
    };
    read.unwrap().unwrap();
    response
}

#[tokio::test]
async fn write_that_is_reset_while_held_is_not_started() {
    let host = host();
    let bound = bind(&host);
    let reset = send(bound.addr, WRITE);
    let closed = send(bound.addr, WRITE);
    // Connections are accepted in order, so both writes are held when the probe has its response.
    hold_until_response(&host, bound, b"GET /-/ready HTTP/1.1\r\nHost: a\r\n\r\n").await;

    socket2::SockRef::from(&reset).set_linger(Some(Duration::ZERO)).unwrap();
    drop(reset);
    drop(closed);

    let next = TestServer::on_host(host, Limits::default(), |host| Admission::new(8, &host.metrics));
    eventually("the second write is applied", async || next.release.available_permits() > 0).await;
    assert!(next.get("/slow").await.ends_with("slow"));
    assert_eq!(next.release.available_permits(), 1);
}

#[tokio::test]
async fn write_whose_hold_expires_gets_503() {
    let host = host();
    let response = hold_until_response(&host, bind(&host), WRITE).await;
    assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
}
