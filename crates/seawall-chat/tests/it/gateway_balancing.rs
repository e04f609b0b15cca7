//! What a gateway does for a balancer and its clients: advertised URLs, draining, and reconnect storms.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{SinkExt, StreamExt};
use seawall_chat::Config;
use seawall_chat::gateway::HandshakeRates;
use seawall_policy::placement::hash;
use seawall_testkit::http::request;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{Error, Message};

use crate::gateway_support::{Client, HANG, Process, TestUser, config};

/// GUILDS, GUILD_MESSAGES and MESSAGE_CONTENT.
const INTENTS: u64 = 1 | 1 << 9 | 1 << 15;
const QUEUED: &str = "seawall_chat_handshakes_queued";

type Headers<'a> = &'a [(&'static str, &'a str)];

async fn upgrade(addr: SocketAddr, headers: Headers<'_>) -> Result<WebSocketStream<TcpStream>, Error> {
    let mut request = format!("ws://{addr}/g/0?v=10").into_client_request().unwrap();
    request.headers_mut().extend(headers.iter().map(|(name, value)| {
        (http::HeaderName::from_static(name), http::HeaderValue::from_str(value).unwrap())
    }));
    Ok(tokio_tungstenite::client_async(request, TcpStream::connect(addr).await.unwrap()).await?.0)
}

async fn next(socket: &mut WebSocketStream<TcpStream>) -> Message {
    timeout(HANG, socket.next()).await.unwrap().unwrap().unwrap()
}

/// Returns the socket and READY's `resume_gateway_url`.
async fn identify(
    addr: SocketAddr,
    user: &TestUser,
    headers: Headers<'_>,
) -> (WebSocketStream<TcpStream>, Value) {
    let mut socket = upgrade(addr, headers).await.unwrap();
    next(&mut socket).await;
    let identify = json!({"op": 2, "d": {"token": user.token, "intents": 0, "properties": {}}});
    socket.send(Message::text(identify.to_string())).await.unwrap();
    let ready: Value = serde_json::from_slice(&next(&mut socket).await.into_data()).unwrap();
    (socket, ready["d"]["resume_gateway_url"].clone())
}

#[tokio::test]
async fn advertised_url_is_the_proxys_and_names_the_gateway_behind_the_balancer() {
    let (https, balancer) = (("x-forwarded-proto", "https"), ("x-seawall-attempt", "1"));
    let host = |host| ("x-forwarded-host", host);
    // The configured URL, the request's headers, the advertised URL, and whether the resume URL names the gateway.
    let cases: [(&str, Headers<'_>, &str, bool); 9] = [
        ("", &[], "", false),
        ("", &[https, host("a.test")], "wss://a.test", false),
        ("", &[https, host("a.test:8443, b.test"), balancer], "wss://a.test:8443", true),
        ("", &[https, host("a.test"), ("x-forwarded-prefix", "/chat"), balancer], "wss://a.test/chat", true),
        ("", &[https, host("a.test/x"), balancer], "", false),
        ("", &[https, host("a.test"), ("x-forwarded-prefix", ".b.test")], "", false),
        ("wss://set.test", &[https, host("a.test")], "wss://set.test", false),
        ("wss://set.test", &[https, host("a.test"), balancer], "wss://set.test", true),
        ("wss://set.test/ws", &[https, host("a.test"), balancer], "wss://set.test/ws", false),
    ];
    for cases in cases.chunk_by(|a, b| a.0 == b.0) {
        let server = Process::standalone(Config { gateway_url: cases[0].0.to_owned(), ..config() }).await;
        let ann = server.create_user("ann").await;
        for (_, headers, url, is_sticky) in cases {
            let url = if url.is_empty() { format!("ws://{}", server.addr) } else { (*url).to_owned() };
            let mut fields = format!("authorization: Bot {}\r\n", ann.token);
            fields.extend(headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
            for path in ["/api/v10/gateway", "/api/v10/gateway/bot"] {
                assert_eq!(
                    request(server.addr, "GET", path, &fields, b"").await.json()["url"],
                    url,
                    "{headers:?}"
                );
            }
            let id = hash::of(server.addr.to_string().as_bytes());
            let expected = if *is_sticky { format!("{url}/g/{id:016x}") } else { url };
            assert_eq!(identify(server.addr, &ann, headers).await.1, expected, "{headers:?}");
        }
    }
}

#[tokio::test]
async fn draining_gateway_accepts_no_client_and_keeps_later_waves_alive() {
    let server = Process::standalone(config()).await;
    let ann = server.create_user("ann").await;
    let mut sockets = join_all([(); 3].map(|()| identify(server.addr, &ann, &[]))).await;
    server.stop(Duration::from_secs(300));
    // After its first second, the port does not respond at all.
    if let Ok(upgraded) = timeout(Duration::from_secs(1), upgrade(server.addr, &[])).await {
        assert!(upgraded.is_err(), "a draining gateway accepted a client");
    }
    let mut pongs = 0;
    for (socket, _) in &mut sockets {
        let reconnect = loop {
            match next(socket).await {
                Message::Pong(_) => pongs += 1,
                other => break other,
            }
        };
        assert!(reconnect.to_text().unwrap().contains(r#""op":7"#), "{reconnect}");
    }
    assert!(pongs > 0);
}

#[tokio::test]
async fn storm_of_resumes_loses_no_session_and_no_message() {
    let server = Process::standalone(config()).await;
    let (ann, ben, guild) = server.seed().await;
    let clients = join_all((0..100).map(|_| server.session(&ben, INTENTS))).await;
    server.send_message(&guild, &ann, "before").await;
    let resumed = join_all(clients.into_iter().map(|client| client.resume(server.addr, &ben)));
    let (clients, _) = tokio::join!(resumed, server.send_message(&guild, &ann, "during"));
    server.send_message(&guild, &ann, "after").await;
    for mut client in clients {
        for content in ["before", "during", "after"] {
            assert_eq!(client.next_content().await, content);
        }
    }
}

#[tokio::test]
async fn queued_handshakes_get_heartbeat_acks_and_leave_with_their_clients() {
    let handshakes = HandshakeRates { resumes_per_second: Some(1), identifies_per_second: Some(1) };
    let server = Process::standalone(Config { handshakes, ..config() }).await;
    let (ann, ben, guild) = server.seed().await;
    let mut live = server.session(&ben, INTENTS).await;
    let resume = json!({"token": ben.token, "session_id": "0".repeat(32), "seq": 1});
    for (op, payload) in [(6, resume), (2, json!({"token": ben.token, "intents": 0, "properties": {}}))] {
        // More than leave the queue before this test times out.
        let mut clients = join_all((0..200).map(|_| Client::connect(server.addr, "?v=10"))).await;
        let mut last = clients.pop().unwrap();
        for client in &mut clients {
            client.send(op, payload.clone()).await;
        }
        eventually("handshakes queue", async || server.metric(QUEUED) >= 100).await;
        last.send(op, payload).await;
        assert_eq!(last.heartbeat().await, [] as [Value; 0]);
        server.send_message(&guild, &ann, "live").await;
        assert_eq!(live.next_content().await, "live");
        drop((clients, last));
        eventually("the queue is empty", async || server.metric(QUEUED) == 0).await;
    }
}
