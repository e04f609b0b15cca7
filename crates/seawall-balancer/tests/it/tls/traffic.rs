//! What passes through an `https` listener, and what is sent to it.

use std::net::TcpListener;

use seawall_testkit::free_address;
use seawall_testkit::http::blocking::Connection;
use seawall_testkit::needs;
use seawall_testkit::tls::Authority;
use tokio_tungstenite::tungstenite::{self, Message};

use super::tools::{curl, text};
use super::{connect, site};
use crate::backend::{Backend, Behavior};
use crate::fixture::Fixture;

#[test]
fn alpn_selects_the_http_version() {
    needs!(CURL);
    let (ca, backend) = (Authority::new(), Backend::start(Behavior::Respond));
    let fixture = Fixture::from_toml(&site(backend.addr, &[&ca.issue(&["a.test"])], ""));
    for (options, expected) in [
        (&["--http2"][..], "2"),
        (&["--http2", "--tls-max", "1.2"], "2"),
        (&["--http1.1"], "1.1"),
        (&["--http1.0"], "1.1"),
        (&["--no-alpn"], "1.1"),
    ] {
        let args = [options, &["-w", " %{http_version}"]].concat();
        let output = curl(fixture.listener(0), ca.ca_file(), "a.test", "/", &args);
        assert_eq!(output, Ok(format!("{} {expected}", backend.addr.port())), "{options:?}");
        assert!(backend.pop_request().head.contains("x-forwarded-proto: https"));
    }
}

#[test]
fn large_bodies_pass_both_ways() {
    needs!(CURL);
    let body: String = (0..400_000).map(|i| format!("{i:07} ")).collect();
    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let (ca, backend) = (Authority::new(), Backend::start(Behavior::Raw(response)));
    let fixture = Fixture::from_toml(&site(backend.addr, &[&ca.issue(&["a.test"])], ""));
    let upload = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&upload, &body).unwrap();
    // A further balancer in front has TLS on its backend side too.
    let front = |protocol: &str| {
        let (inner, ca_file) = (fixture.listener(0), ca.ca_file());
        let config = site(inner, &[&ca.issue(&["a.test"])], "");
        Fixture::from_toml(&format!(
            "connect_timeout = '30s'
             {}
             [pool.inner]
             backends = ['{inner}']
             protocol = '{protocol}'
             tls = {{ ca_file = {ca_file:?}, server_name = 'a.test' }}",
            config.replace(&format!("backends = ['{inner}']"), "pool = 'inner'")
        ))
    };
    for (version, front) in [("--http1.1", front("http2")), ("--http2", front("http1"))] {
        let args = [version, "-H", "Expect:", "-T", text(upload.path())];
        let received = curl(front.listener(0), ca.ca_file(), "a.test", "/file", &args).unwrap();
        assert!(received == body, "{version}: received {} bytes", received.len());
        assert!(backend.pop_request().body == body.as_bytes(), "{version}");
    }
}

#[test]
fn websocket_echoes_over_tls() {
    let (ca, echo) = (Authority::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let fixture = Fixture::from_toml(&site(echo.local_addr().unwrap(), &[&ca.issue(&["a.test"])], ""));
    let server = std::thread::spawn(move || {
        // Health checks connect too.
        let mut socket =
            echo.incoming().find_map(|stream| tungstenite::accept(stream.unwrap()).ok()).unwrap();
        while let Ok(message @ Message::Binary(_)) = socket.read() {
            socket.send(message).unwrap();
        }
    });
    let (mut socket, _) = tungstenite::client("ws://a.test/", connect(fixture.listener(0), &ca)).unwrap();
    for len in [1, 20_000, 2_000_000] {
        let message = Message::binary((0..len).map(|i| (i % 251) as u8).collect::<Vec<_>>());
        socket.send(message.clone()).unwrap();
        assert!(socket.read().unwrap() == message, "{len}");
    }
    drop(socket);
    server.join().unwrap();
}

#[test]
fn plain_http_is_redirected_or_told_to_use_https() {
    let (ca, backend, https) = (Authority::new(), Backend::start(Behavior::Respond), free_address().unwrap());
    let config = site(backend.addr, &[&ca.issue(&["a.test"])], "").replace("127.0.0.1:0", &https.to_string());
    let plain = "[[listener]]\nname = 'plain'\nlisten = '127.0.0.1:0'\nredirect_to_https = true";
    let fixture = Fixture::from_toml(&format!("{config}\n{plain}"));
    let post = |addr| {
        Connection::open(addr).unwrap().with_host("a.test:80").call("POST", "/p?q=1", "", b"x").unwrap()
    };

    let redirect = post(fixture.listener(1));
    let location = format!("https://a.test:{}/p?q=1", https.port());
    assert_eq!((redirect.status, redirect.header("location")), (308, Some(location.as_str())));

    let refusal = post(https);
    assert_eq!(refusal.status, 400);
    assert!(refusal.into_text().ends_with("use an https:// URL\n"));
    assert_eq!(backend.requests(), 0);
}
