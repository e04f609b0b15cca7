use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::admission::Admission;
use seawall_net::exchange::RouterOnly;
use seawall_net::host::{Drained, End, Failpoints, Running, State};
use seawall_net::listeners::{Exposure, Listeners, Purpose};
use seawall_net::ops::Ops;
use seawall_net::server::{Limits, Server};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::host;

#[tokio::test]
async fn running_system_stops_on_request() {
    let host = host();
    let (_state, state_rx) = watch::channel(State::Ready);
    let tasks = host.tasks.clone();
    host.tasks.critical("work", async move {
        tasks.stopping().await;
        tasks.finish(End::Stopped(Drained { left: 0 }));
    });
    let running = Running::new(Vec::new(), state_rx, &host.tasks);
    running.stop(Duration::from_secs(1));
    assert!(matches!(running.ended().await, End::Stopped(Drained { left: 0 })));
}

#[tokio::test]
async fn writes_on_an_exposed_address_require_a_token() {
    let mut host = host();
    let tokens = ["s3cret".to_owned()].into();
    host.listeners = Listeners::new(Exposure { insecure: true, tokens });
    let anywhere = SocketAddr::from(([0, 0, 0, 0], 0));
    let bound = host.listeners.tcp("test.listen", anywhere, Purpose::Api).unwrap();
    let addr = SocketAddr::from(([127, 0, 0, 1], bound.addr.port()));
    let (_state, state_rx) = watch::channel(State::Ready);
    let server = Server {
        exchange: Arc::new(RouterOnly),
        general: axum::Router::new().fallback(async || "in"),
        admission: Admission::new(8, &host.metrics),
        limits: Limits::default(),
        ops: Some(Ops::new("test", state_rx, &host)),
    };
    let server_host = host.clone();
    host.tasks.critical("http", async move {
        let _ = server.serve(bound, &server_host).await;
    });
    for (request, status) in [
        ("GET / HTTP/1.1\r\nHost: a\r\n\r\n", "200"),
        ("PUT / HTTP/1.1\r\nHost: a\r\n\r\n", "401"),
        ("PUT / HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer wrong\r\n\r\n", "401"),
        ("PUT / HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer s3cret\r\n\r\n", "200"),
        ("PUT /?a=b&token=s3cr%65t HTTP/1.1\r\nHost: a\r\n\r\n", "200"),
        ("PUT /?token=wrong HTTP/1.1\r\nHost: a\r\n\r\n", "401"),
        ("PUT / HTTP/1.1\r\nHost: a\r\nX-Consul-Token: s3cret\r\n\r\n", "200"),
        ("PUT / HTTP/1.1\r\nHost: a\r\nAuthorization: Basic YTpi\r\nX-Consul-Token: s3cret\r\n\r\n", "200"),
    ] {
        let mut peer = TcpStream::connect(addr).await.unwrap();
        peer.write_all(request.as_bytes()).await.unwrap();
        peer.shutdown().await.unwrap();
        let mut response = String::new();
        peer.read_to_string(&mut response).await.unwrap();
        assert_eq!(&response[9..12], status, "{request}");
        assert_eq!(response.contains("www-authenticate: Bearer"), status == "401", "{response}");
    }
}

#[test]
fn unknown_failpoint_is_rejected() {
    assert!(Failpoints::new(&["panic".to_owned()]).unwrap().has("panic"));
    assert!(Failpoints::new(&["flood".to_owned()]).unwrap_err().contains("flood"));
}
