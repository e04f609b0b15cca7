//! TCP, TLS and gRPC targets, and HTTP servers with odd habits.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use seawall_net::probe::Io;
use seawall_net::tls::{Certificate, Certificates, ServerOptions, TicketKeys, server_config};
use seawall_registry::Config;
use seawall_registry::checks::ChecksConfig;
use seawall_testkit::free_address;
use seawall_testkit::tls::{Authority, Issued};
use seawall_testkit::wait::eventually;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::{register, wait_for};
use crate::harness::{registry, registry_with};

type Handler = Arc<dyn Fn(Box<dyn Io>) -> BoxFuture<'static, ()> + Send + Sync>;

async fn serve(identity: Option<&Issued>, handler: Handler) -> SocketAddr {
    let (host, listener) = (seawall_testkit::host("target"), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let acceptor = identity.map(|Issued { cert, key }| {
        let certificates = Arc::new(Certificates::default());
        certificates.replace(vec![Certificate::load(cert, key).unwrap()]);
        let (tickets, alpn) = (TicketKeys::random(host.clock.clone()), vec![b"h2".to_vec()]);
        TlsAcceptor::from(
            server_config(&ServerOptions { certificates, tickets, client_auth: None, alpn }).unwrap(),
        )
    });
    let addr = listener.local_addr().unwrap();
    host.tasks.clone().connection("target", async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (acceptor, handler) = (acceptor.clone(), handler.clone());
            host.tasks.connection("target", async move {
                let Some(acceptor) = acceptor else { return handler(Box::new(stream)).await };
                if let Ok(stream) = acceptor.accept(stream).await {
                    handler(Box::new(stream)).await;
                }
            });
        }
    });
    addr
}

/// Responds without waiting for a request, and never closes first.
fn canned(response: impl Fn() -> String + Send + Sync + 'static) -> Handler {
    Arc::new(move |mut stream| {
        let response = response();
        Box::pin(async move {
            drop(stream.write_all(response.as_bytes()).await);
            drop(stream.flush().await);
            drop(tokio::io::copy(&mut stream, &mut tokio::io::sink()).await);
        })
    })
}

/// Serves every service except `down`.
fn grpc() -> Handler {
    Arc::new(|stream| {
        Box::pin(async move {
            let mut connection = h2::server::handshake(stream).await.unwrap();
            let (mut request, mut respond) = connection.accept().await.unwrap().unwrap();
            let call = async move {
                let is_down = request.body_mut().data().await.unwrap().unwrap().ends_with(b"down");
                let mut sender = respond.send_response(http::Response::new(()), false).unwrap();
                sender.send_data(Bytes::from(vec![0, 0, 0, 0, 2, 8, 1 + u8::from(is_down)]), false).unwrap();
                let status = (http::HeaderName::from_static("grpc-status"), 0.into());
                sender.send_trailers([status].into_iter().collect()).unwrap();
            };
            drop(tokio::join!(call, connection.accept()));
        })
    })
}

#[tokio::test]
async fn tcp_grpc_and_tls_targets_are_judged() {
    let ca = Authority::new();
    let checks = ChecksConfig { ca_file: ca.ca_file().into(), ..ChecksConfig::default() };
    let (r, identity) =
        (registry_with(Config { checks, ..Config::default() }).await, ca.issue(&["app.test"]));
    let ok = canned(|| "HTTP/1.1 204 No Content\r\n\r\n".into());
    let (plain, tls) = (serve(None, ok.clone()).await, serve(Some(&identity), ok).await);
    let (rpc, rpc_tls) = (serve(None, grpc()).await, serve(Some(&identity), grpc()).await);
    let (https, closed) = (format!("https://{tls}/"), free_address().unwrap());
    let cases = [
        (json!({"TCP": format!("localhost:{}", plain.port())}), "passing", "TCP connect localhost:"),
        (json!({"TCP": format!("LOCALHOST:{}", plain.port())}), "passing", "Success"),
        (json!({"TCP": format!("[::]:{}", plain.port())}), "passing", "Success"),
        (json!({"TCP": format!("0.0.0.0:{}", plain.port())}), "passing", "Success"),
        (json!({"TCP": format!(":{}", plain.port())}), "passing", "Success"),
        (json!({"TCP": closed}), "critical", "connect: connection refused"),
        (json!({"TCP": tls, "TCPUseTLS": true, "TLSServerName": "app.test"}), "passing", "TCP+TLS connect"),
        (json!({"TCP": plain, "TCPUseTLS": true, "TLSSkipVerify": true}), "critical", "tls: "),
        (json!({"HTTP": https, "TLSServerName": "app.test"}), "passing", "204"),
        (json!({"HTTP": https, "TLSSkipVerify": true}), "passing", "204"),
        (json!({"HTTP": https}), "critical", "certificate"),
        (json!({"GRPC": rpc}), "passing", "success"),
        (json!({"GRPC": format!("{rpc}/down")}), "critical", "NOT_SERVING"),
        (
            json!({"GRPC": format!("{rpc_tls}/a"), "GRPCUseTLS": true, "TLSSkipVerify": true}),
            "passing",
            "/a: success",
        ),
    ];
    for (id, (check, ..)) in cases.iter().enumerate() {
        register(&r, &id.to_string(), check.clone()).await;
    }
    for (id, (_, status, text)) in cases.iter().enumerate() {
        wait_for(&r, &id.to_string(), status, text).await;
    }
}

#[tokio::test]
async fn http_responses_are_read_within_bounds() {
    let (r, ok) = (registry().await, "HTTP/1.1 200 OK\r\n");
    let chunked = format!("{ok}Transfer-Encoding: chunked\r\n\r\n2;x\r\nab\r\n1\r\nc\r\n0\r\n\r\n");
    let cases = [
        (format!("HTTP/1.1 100 Continue\r\n\r\n{chunked}"), "passing", "200 OK Output: abc"),
        (format!("{ok}Content-Length: 9\r\n\r\nstalls"), "passing", "Output: stalls"),
        (format!("{ok}\r\n{}", "é".repeat(100_000)), "passing", "ééé"),
        (format!("{ok}{}", "A: b\r\n".repeat(100_000)), "critical", "invalid HTTP response"),
        ("SSH-2.0-OpenSSH\r\n".to_owned(), "critical", "invalid HTTP response"),
        (String::new(), "critical", "context deadline exceeded"),
    ];
    for (id, (response, ..)) in cases.iter().cloned().enumerate() {
        let timeout = if response.is_empty() { "100ms" } else { "30s" };
        let addr = serve(None, canned(move || response.clone())).await;
        register(&r, &id.to_string(), json!({"HTTP": format!("http://{addr}"), "Timeout": timeout})).await;
    }
    for (id, (_, status, text)) in cases.iter().enumerate() {
        assert!(wait_for(&r, &id.to_string(), status, text).await["Output"].as_str().unwrap().len() < 4200);
    }
}

#[tokio::test]
async fn changing_output_is_not_written_on_every_run() {
    let (r, runs) = (registry().await, Arc::new(AtomicU64::new(0)));
    let counter = runs.clone();
    let numbered = move || {
        format!("HTTP/1.1 200 {}\r\nContent-Length: 0\r\n\r\n", counter.fetch_add(1, Ordering::SeqCst))
    };
    register(&r, "a", json!({"HTTP": format!("http://{}", serve(None, canned(numbered)).await)})).await;
    let before = r.metric("commands_total");
    eventually("the fifth run begins", async || runs.load(Ordering::SeqCst) >= 5).await;
    // The status, and the first change of the output.
    assert!(r.metric("commands_total") - before <= 2);
}
