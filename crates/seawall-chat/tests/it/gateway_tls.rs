//! The gateway on a TLS port.

use futures_util::StreamExt;
use seawall_chat::Config;
use seawall_testkit::http::encode;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::gateway_support::{ALL_INTENTS, Client, HANG, Process, config};

const NO_PRESENCES: u64 = ALL_INTENTS & !(1 << 8);

async fn connect(server: &Process, query: &str) -> Client {
    let stream = server.host.node().connector().connect(server.addr).await.unwrap();
    let mut client = Client::from_stream(stream, server.addr, query).await;
    assert_eq!(client.next().await["op"], 10);
    client
}

#[tokio::test]
async fn session_receives_messages_and_ends_with_close_notify() {
    let server = Process::with_tls(config()).await;
    let (ann, ben, guild) = server.seed().await;
    let gateway = server.call_ok("GET", "v10/gateway", "", Value::Null).await;
    assert_eq!(gateway["url"], format!("wss://{}", server.addr));
    for query in ["?v=10", "?v=10&compress=zlib-stream"] {
        let mut client = connect(&server, query).await;
        let ready = client.identify(&ben, NO_PRESENCES).await;
        assert!(ready["resume_gateway_url"].as_str().unwrap().starts_with("wss://"), "{ready}");
        server.send_message(&guild, &ann, "hello").await;
        assert_eq!(client.next_content().await, "hello");
        client.heartbeat().await;
        assert_eq!(client.close(1000).await, 1000);
        // rustls reports an end of stream without `close_notify` as an error.
        timeout(HANG, client.into_stream().read_to_end(&mut Vec::new())).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn frames_in_the_record_of_the_upgrade_request_are_handled() {
    let server = Process::with_tls(config()).await;
    let headers = "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    let mut bytes = encode("GET", "/?v=10", headers, b"");
    // More than the HTTP server reads at once, so the TLS session holds the rest.
    for _ in 0..4 {
        // A text frame of 3,840 bytes with a zero mask.
        bytes.extend([0x81, 0xfe, 0x0f, 0x00, 0, 0, 0, 0]);
        bytes.extend(format!("{:3840}", r#"{"op":1,"d":null}"#).bytes());
    }
    let mut stream = server.host.node().connector().connect(server.addr).await.unwrap();
    stream.write_all(&bytes).await.unwrap();
    stream.flush().await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    let mut socket = WebSocketStream::from_raw_socket(stream, Role::Client, None).await;
    for op in [10, 11, 11, 11, 11] {
        let message = timeout(HANG, socket.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(serde_json::from_str::<Value>(message.to_text().unwrap()).unwrap()["op"], op);
    }
}

#[tokio::test]
async fn slow_consumer_is_disconnected_and_resumes_without_loss() {
    let server = Process::with_tls(Config { ring_entries: 1024, ring_bytes: 1 << 20, ..config() }).await;
    let (ann, ben, guild) = server.seed().await;
    let (mut slow, mut fast) = (connect(&server, "?v=10").await, connect(&server, "?v=10").await);
    for client in [&mut slow, &mut fast] {
        client.identify(&ben, NO_PRESENCES).await;
        client.next_dispatch("GUILD_CREATE").await;
    }
    let (content, mut sent) = ("\u{1f30a}".repeat(2000), 0);
    while server.metric("seawall_chat_fallen_total") == 0 {
        server.send_message(&guild, &ann, &content).await;
        assert_eq!(fast.next_content().await, content);
        sent += 1;
        assert!(sent < 4000, "the slow consumer was never disconnected");
    }
    let mut resumed = connect(&server, "?v=10").await;
    resumed.seq = slow.seq;
    resumed.send(6, json!({"token": ben.token, "session_id": slow.session, "seq": slow.seq})).await;
    for _ in 0..sent {
        assert_eq!(resumed.next_content().await, content);
    }
    server.send_message(&guild, &ann, "last").await;
    assert_eq!(resumed.next_content().await, "last");
}
