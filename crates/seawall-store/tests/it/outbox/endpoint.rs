//! The outbox's HTTP client.

use std::sync::Arc;

use bytes::Bytes;
use http::Request;
use seawall_net::host::Host;
use seawall_net::listeners::{Exposure, Listeners};
use seawall_net::node::Node;
use seawall_net::tls::{self, Certificate, Certificates, ServerOptions, TicketKeys};
use seawall_policy::Wall;
use seawall_store::outbox::{Endpoint, Failure};
use seawall_testkit::host;
use seawall_testkit::http::receiver::Receiver;
use seawall_testkit::tls::Authority;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

async fn post(endpoint: &Endpoint) -> Result<Bytes, String> {
    let response = endpoint.send(Request::post("/in").body(Bytes::new()).unwrap()).await;
    let checked = response.and_then(|response| Failure::check_status(&response, Wall(0)).map(|()| response));
    checked.map(http::Response::into_body).map_err(|failure| failure.to_string())
}

#[tokio::test]
async fn redirects_are_not_followed_and_large_bodies_not_read() {
    let (receiver, elsewhere) = (Receiver::start(), Receiver::start());
    let endpoint = Endpoint::new(&receiver.url(""), None, &host("test")).unwrap();
    receiver.respond(&format!("307 Temporary Redirect\r\nlocation: {}", elsewhere.url("/")), "");
    assert_eq!(post(&endpoint).await.unwrap_err(), "status 307; redirects are not followed");
    assert_eq!(elsewhere.requests(), []);
    for (body, read) in [("ok".to_owned(), "ok"), ("x".repeat(1 << 20), "")] {
        receiver.respond("200 OK", &body);
        assert_eq!(post(&endpoint).await.unwrap(), read);
    }
}

#[tokio::test]
async fn https_checks_the_name_and_reads_a_changed_ca_file() {
    let (host, ca, other_ca) = (host("test"), Authority::new(), Authority::new());
    let (issued, certificates) = (ca.issue(&["localhost"]), Arc::new(Certificates::default()));
    certificates.replace(vec![Certificate::load(&issued.cert, &issued.key).unwrap()]);
    let tickets = TicketKeys::random(host.clock.clone());
    let options = ServerOptions { certificates, tickets, client_auth: None, alpn: Vec::new() };
    let acceptor = TlsAcceptor::from(tls::server_config(&options).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    host.tasks.critical("receiver", async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            assert_ne!(stream.read(&mut [0; 1024]).await.unwrap(), 0);
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok").await.unwrap();
            stream.shutdown().await.unwrap();
        }
    });
    let endpoint = |name: &str| {
        Endpoint::new(&format!("https://{name}:{port}"), Some(other_ca.ca_file().to_owned()), &host).unwrap()
    };
    let by_name = endpoint("localhost");
    assert!(post(&by_name).await.is_err());
    std::fs::copy(ca.ca_file(), other_ca.ca_file()).unwrap();
    // The first lookup of a name may time out on a stalled machine.
    seawall_testkit::wait::eventually("it is trusted", async || post(&by_name).await == Ok("ok".into()))
        .await;
    let error = post(&endpoint("127.0.0.1")).await.unwrap_err();
    assert!(error.contains("not valid for"), "{error}");
}

#[tokio::test]
async fn public_only_refuses_a_name_that_resolves_to_loopback() {
    let receiver = Receiver::start();
    let url = receiver.url("").replace("127.0.0.1", "localhost");
    let endpoint = Endpoint::new(&url, None, &host("test")).unwrap().public_only();
    // The first lookup of a name may time out on a stalled machine.
    let is_refused = async || post(&endpoint).await == Err("the host has a private address".to_owned());
    seawall_testkit::wait::eventually("it is refused", is_refused).await;
    assert_eq!(receiver.requests(), []);
}

#[tokio::test]
async fn isolated_process_sends_nothing() {
    let mut node = Node::default();
    node.is_isolated = true;
    let host = Host { listeners: Listeners::for_node(Exposure::default(), node), ..host("test") };

    let receiver = Receiver::start();
    let endpoint = Endpoint::new(&receiver.url(""), None, &host).unwrap();
    assert_eq!(post(&endpoint).await.unwrap_err(), "a copy of a backup sends nothing");
    assert_eq!(receiver.requests(), []);
}
