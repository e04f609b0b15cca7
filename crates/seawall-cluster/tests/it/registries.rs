//! `Registries::forward`, and the cool-down of a failed registry.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method};
use seawall_cluster::discovery::{REMOTE_HEADER, Registries};
use seawall_net::clock::SystemClock;
use seawall_net::host::Host;
use seawall_testkit::clock::ManualClock;
use seawall_testkit::fault::proxy::Proxy;
use seawall_testkit::fault::{Stream, Toxic};
use seawall_testkit::http::receiver::Receiver;
use seawall_testkit::wait::{HANG, eventually};

const ERROR: &str = "500 Internal Server Error";

fn registry(status: &str, body: &str) -> (Receiver, SocketAddr) {
    let receiver = Receiver::start();
    receiver.respond(status, body);
    let addr = receiver.url("").trim_start_matches("http://").parse().unwrap();
    (receiver, addr)
}

fn at(addrs: &[SocketAddr], host: &Host) -> Registries {
    Registries::at(addrs.iter().map(SocketAddr::to_string).collect(), host)
}

async fn forward(registries: &Registries, method: Method) -> Result<String, String> {
    let response = registries.forward(method, "/v1/kv/a", Bytes::new(), HANG).await?;
    Ok(String::from_utf8_lossy(response.body()).into_owned())
}

#[tokio::test]
async fn request_moves_on_only_if_that_is_safe_and_may_help() {
    let (host, (_second, second)) = (seawall_testkit::host("test"), registry("200 OK", "second"));
    let remote_error = format!("{ERROR}\r\n{REMOTE_HEADER}: true");
    for (status, body, after_read, after_write) in [
        ("403 Forbidden", "denied", "denied", "denied"),
        (ERROR, "invalid session", "invalid session", "invalid session"),
        (ERROR, "No cluster leader", "second", "No cluster leader"),
        (&remote_error, "No cluster leader", "No cluster leader", "No cluster leader"),
        ("421 Misdirected Request", "in dc3", "second", "second"),
    ] {
        let (_first, first) = registry(status, body);
        assert_eq!(forward(&at(&[first, second], &host), Method::GET).await.unwrap(), after_read, "{status}");
        assert_eq!(
            forward(&at(&[first, second], &host), Method::PUT).await.unwrap(),
            after_write,
            "{status}"
        );
    }
    let closed = seawall_testkit::free_address().unwrap();
    assert_eq!(forward(&at(&[closed, second], &host), Method::PUT).await.unwrap(), "second");
    assert!(forward(&at(&[closed], &host), Method::GET).await.unwrap_err().contains("cannot connect"));
    let (_leaderless, leaderless) = registry(ERROR, "No cluster leader");
    assert_eq!(forward(&at(&[leaderless, closed], &host), Method::GET).await.unwrap(), "No cluster leader");
}

#[tokio::test]
async fn read_leaves_a_silent_registry_and_a_write_is_not_repeated() {
    let (host, stopped) = (seawall_testkit::host("test"), TcpListener::bind("127.0.0.1:0").unwrap());
    let (receiver, second) = registry("200 OK", "second");
    let both = || at(&[stopped.local_addr().unwrap(), second], &host);
    eventually("the read succeeds", async || forward(&both(), Method::GET).await.is_ok()).await;
    drop(stopped);

    let (first, addr) = registry("200 OK", "first");
    first.hold();
    let (registries, timeout) = (at(&[addr, second], &host), Duration::from_millis(200));
    assert!(registries.forward(Method::PUT, "/v1/kv/a", Bytes::new(), timeout).await.is_err());
    assert!(receiver.requests().iter().all(|request| request.line.starts_with("GET")));
}

/// Responds to the first request of each connection, and closes it after reading the second. Without `stays_up`, it
/// accepts only one connection.
fn breaking_registry(status: &str, body: &str, stays_up: bool) -> SocketAddr {
    let listener = TcpListener::bind(seawall_testkit::free_address().unwrap()).unwrap();
    let addr = listener.local_addr().unwrap();
    let response = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let serve = move |stream: TcpStream| {
        let mut heads = BufReader::new(&stream).lines().map_while(Result::ok).filter(String::is_empty);
        heads.next();
        (&stream).write_all(response.as_bytes()).unwrap();
        heads.next();
    };

    std::thread::spawn(move || {
        let first = listener.accept().unwrap().0;
        let listener = stays_up.then_some(listener);
        serve(first);
        listener.iter().flat_map(TcpListener::incoming).map_while(Result::ok).for_each(serve);
    });
    addr
}

#[tokio::test]
async fn repeated_write_is_not_reported_as_declined() {
    let host = seawall_testkit::host("test");
    for (status, body) in [("200 OK", "false"), ("409 Conflict", "{}")] {
        for stays_up in [true, false] {
            // After a stall, the client may have given up its pooled connection.
            eventually("the outcome is unknown", async || {
                let (_second, second) = registry(status, body);
                let registries = at(&[breaking_registry(status, body, stays_up), second], &host);
                assert_eq!(forward(&registries, Method::PUT).await.unwrap(), body);
                forward(&registries, Method::PUT)
                    .await
                    .is_err_and(|error| error.contains("may have been applied"))
            })
            .await;
        }
    }

    let registries = at(&[breaking_registry("200 OK", "true", true)], &host);
    for _ in 0..2 {
        assert_eq!(forward(&registries, Method::PUT).await.unwrap(), "true");
    }
}

#[tokio::test]
async fn request_carries_only_the_given_credential() {
    let (host, (receiver, addr)) = (seawall_testkit::host("test"), registry("200 OK", ""));
    host.node().tokens.set_configured(Some("own".into()));
    let (own, mut headers) = (at(&[addr], &host), HeaderMap::new());
    headers.insert("x-consul-token", HeaderValue::from_static("theirs"));
    for registries in
        [own.clone(), own.with_token(Some("given")), own.with_token(None), own.with_headers(headers)]
    {
        forward(&registries, Method::PUT).await.unwrap();
    }
    let requests = receiver.requests();
    let tokens =
        requests.iter().map(|r| format!("{}{}", r.header("authorization"), r.header("x-consul-token")));
    assert_eq!(tokens.collect::<Vec<_>>(), ["Bearer own", "Bearer given", "", "theirs"]);
}

#[tokio::test]
async fn failed_registry_is_used_again_after_its_cool_down() {
    let clock = ManualClock::new();
    let host = Host { clock: clock.clone(), ..seawall_testkit::host("test") };
    let ((first, first_addr), (_second, second)) =
        (registry(ERROR, "No cluster leader"), registry("200 OK", "second"));
    // A probe lasts only while a request waits.
    let slow = Proxy::start(second, 1, Arc::new(SystemClock::new())).await.unwrap();
    slow.set(Stream::Down, Toxic::Latency { delay: Duration::from_millis(50), jitter: Duration::ZERO });
    let registries = at(&[first_addr, slow.address()], &host);
    assert_eq!(forward(&registries, Method::GET).await.unwrap(), "second");
    first.respond("200 OK", "first");
    for _ in 0..10 {
        assert_eq!(forward(&registries, Method::GET).await.unwrap(), "second");
    }
    assert_eq!(first.requests().len(), 1, "no request during the cool-down");
    eventually("the first registry is preferred again", async || {
        clock.advance(Duration::from_secs(2));
        forward(&registries, Method::GET).await.unwrap() == "first"
    })
    .await;
}
