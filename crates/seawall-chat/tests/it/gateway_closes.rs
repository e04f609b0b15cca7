//! Tests each way that a connection closes, and that other clients are unaffected.

use std::time::Duration;

use seawall_chat::Config;
use seawall_testkit::http::request;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tempfile::tempdir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_tungstenite::tungstenite::Message;

use crate::gateway_support::{ALL_INTENTS, Client, HANG, Process, TestUser, config};

const JSON: &str = "?v=10&encoding=json";

#[tokio::test]
async fn each_client_error_gets_its_close_code() {
    let server = Process::standalone(config()).await;
    let (ann, ben) = (server.create_user("ann").await, server.create_user("ben").await);
    let guild = server.create_guild(&ann).await;
    let mut other = server.session(&ann, ALL_INTENTS).await;

    let deep = format!(r#"{{"op":2,"d":{}{}}}"#, "[".repeat(1900), "]".repeat(1900));
    let identify = |d: Value| Message::text(json!({"op": 2, "d": d}).to_string());
    let token = &ben.token;
    for (code, message) in [
        (4001, Message::text(r#"{"op":99,"d":null}"#)),
        (4002, Message::text("no json")),
        (4002, Message::text(deep)),
        (4002, Message::binary(vec![1, 2, 3])),
        (4002, Message::text(format!(r#"{{"op":1,"d":null,"x":"{}"}}"#, "x".repeat(4096)))),
        (4002, identify(json!({"token": token}))),
        (4003, Message::text(r#"{"op":3,"d":{"status":"online"}}"#)),
        (4003, Message::text(r#"{"op":8,"d":{"guild_id":"1","query":"","limit":0}}"#)),
        (4004, identify(json!({"token": "nobody's", "intents": 0}))),
        (4004, identify(json!({"token": format!("{token}x"), "intents": 0}))),
        (4010, identify(json!({"token": token, "intents": 0, "shard": [2, 2]}))),
        (4013, identify(json!({"token": token, "intents": 1_u64 << 40}))),
    ] {
        let mut client = Client::connect(server.addr, JSON).await;
        client.send_raw(message.clone()).await;
        assert_eq!(client.wait_closed().await, code, "{message:?}");
    }
    for query in ["?v=8", "?v=10&encoding=etf", "?v=10&compress=lz4"] {
        assert_eq!(Client::connect_raw(server.addr, query).await.wait_closed().await, 4012, "{query}");
    }
    for op in [2, 6] {
        let mut twice = server.session(&ben, ALL_INTENTS).await;
        twice.send(op, json!({"token": ben.token, "intents": 0})).await;
        assert_eq!(twice.wait_closed().await, 4005);
    }

    server.send_message(&guild, &ann, "still here").await;
    assert_eq!(other.next_content().await, "still here");
    let closes = r#"seawall_chat_closes_total{code="4002"}"#;
    eventually("the closes are counted", async || server.metric(closes) >= 5).await;
}

#[tokio::test]
async fn token_reset_closes_sessions_on_all_gateways() {
    let data = tempdir().unwrap();
    let (server, second) = (Process::start(data.path()).await, Process::start(data.path()).await);
    let (ann, ben) = (server.create_user("ann").await, server.create_user("ben").await);
    let mut old = [server.session(&ben, ALL_INTENTS).await, second.session(&ben, ALL_INTENTS).await];
    let mut other = server.session(&ann, ALL_INTENTS).await;
    let resuming = server.session(&ben, ALL_INTENTS).await;
    let reset = server.call_ok("POST", &format!("admin/users/{}/token", ben.id), "", Value::Null).await;
    for client in &mut old {
        assert_eq!(client.wait_closed().await, 4004);
    }
    let mut resuming = resuming.resume(second.addr, &ben).await;
    assert_eq!(resuming.wait_closed().await, 4004);
    other.heartbeat().await;
    let renewed = TestUser { token: reset["token"].as_str().unwrap().to_owned(), ..ben };
    server.session(&renewed, ALL_INTENTS).await.heartbeat().await;
}

#[tokio::test]
async fn privileged_intents_can_be_disabled() {
    let server = Process::standalone(Config { privileged_intents: false, ..config() }).await;
    let ann = server.create_user("ann").await;
    for (intents, code) in [(1 << 1, 4014), (1 << 8, 4014), (1 << 15, 4014)] {
        let mut client = Client::connect(server.addr, JSON).await;
        client.send(2, json!({"token": ann.token, "intents": intents})).await;
        assert_eq!(client.wait_closed().await, code);
    }
    server.session(&ann, 1).await;
}

#[tokio::test]
async fn more_than_120_events_per_minute_closes_4008() {
    let server = Process::standalone(config()).await;
    let ann = server.create_user("ann").await;
    let mut client = server.session(&ann, 0).await;
    for _ in 0..119 {
        client.send(1, Value::Null).await;
        assert_eq!(client.next().await["op"], 11);
    }
    client.send(1, Value::Null).await;
    assert_eq!(client.wait_closed().await, 4008);
}

#[tokio::test]
async fn heartbeat_timeout_closes_4000_before_and_after_identify() {
    let quick = Config { heartbeat_interval: Duration::from_secs(4), ..config() };
    let server = Process::standalone(quick).await;
    let ann = server.create_user("ann").await;
    // The oldest connection, so it would be closed first if heartbeats did not count.
    let mut heartbeating = server.session(&ann, 0).await;
    let mut silent = Client::connect(server.addr, JSON).await;
    let mut session = server.session(&ann, 0).await;
    let mut closed = std::pin::pin!(async { (silent.wait_closed().await, session.wait_closed().await) });
    let codes = loop {
        heartbeating.heartbeat().await;
        // Far more often than required, so that a stall does not use up the 6 s timeout.
        if let Ok(codes) = tokio::time::timeout(Duration::from_millis(500), &mut closed).await {
            break codes;
        }
    };
    assert_eq!(codes, (4000, 4000));
    heartbeating.heartbeat().await;
}

#[tokio::test]
async fn malformed_frames_get_websocket_close_codes() {
    let server = Process::standalone(config()).await;
    for (frame, code) in [
        // An unmasked frame, a reserved bit, a reserved opcode, invalid UTF-8.
        (&[0x81, 2, b'{', b'}'][..], 1002_u16),
        (&[0xc1, 0x80, 0, 0, 0, 0], 1002),
        (&[0x83, 0x80, 0, 0, 0, 0], 1002),
        (&[0x81, 0x81, 0, 0, 0, 0, 0xff], 1007),
    ] {
        let mut socket = Client::connect(server.addr, JSON).await.into_socket();
        socket.write_all(frame).await.unwrap();
        let mut response = Vec::new();
        tokio::time::timeout(HANG, socket.read_to_end(&mut response)).await.unwrap().unwrap();
        assert_eq!(&response[..1], [0x88], "{frame:x?}");
        assert_eq!(u16::from_be_bytes([response[2], response[3]]), code, "{frame:x?}");
    }
}

#[tokio::test]
async fn only_normal_close_codes_end_the_session() {
    let server = Process::standalone(config()).await;
    let ann = server.create_user("ann").await;
    for (code, is_resumable) in [(1000, false), (1001, false), (4000, true), (3999, true)] {
        let mut client = server.session(&ann, ALL_INTENTS).await;
        assert_eq!(client.close(code).await, code);
        let mut again = client.resume(server.addr, &ann).await;
        let response = again.next().await;
        if is_resumable {
            assert_eq!(response["t"], "RESUMED", "{code}");
        } else {
            assert_eq!((&response["op"], &response["d"]), (&json!(9), &json!(false)), "{code}");
        }
    }
}

#[tokio::test]
async fn port_serves_gateway_on_any_path_and_http() {
    let server = Process::standalone(config()).await;
    let ann = server.create_user("ann").await;
    for query in ["?v=10", "/", "/?v=9&encoding=json", "g/3?v=10", ""] {
        let mut client = Client::connect(server.addr, query).await;
        client.send(1, Value::Null).await;
        assert_eq!(client.next().await["op"], 11, "{query}");
        client.identify(&ann, 0).await;
    }
    let ready = request(server.addr, "GET", "/-/ready", "", b"").await;
    assert!(ready.status == 200 && ready.text().contains("\"ready\":true"), "{ready:?}");
    let (status, gateway) = server.call("GET", "v10/gateway", "", Value::Null).await;
    assert_eq!((status, &gateway["url"]), (200, &json!(format!("ws://{}", server.addr))));
}

#[tokio::test]
async fn identify_rate_limit_sends_invalid_session() {
    let server = Process::standalone(Config { identify_max: 2, ..config() }).await;
    let (ann, ben) = (server.create_user("ann").await, server.create_user("ben").await);
    for _ in 0..2 {
        server.session(&ann, 0).await;
    }
    let mut third = Client::connect(server.addr, JSON).await;
    third.send(2, json!({"token": ann.token, "intents": 0})).await;
    assert_eq!(third.next().await["op"], 9);
    server.session(&ben, 0).await;
    tokio::time::sleep(Duration::from_secs(6)).await;
    third.identify(&ann, 0).await;
}

#[tokio::test]
async fn leaving_a_guild_stops_its_events() {
    let server = Process::standalone(config()).await;
    let (ann, ben, guild) = server.seed().await;
    let mut client = server.session(&ben, ALL_INTENTS).await;
    let path = format!("v10/users/@me/guilds/{}", guild.id);
    let (status, _) = server.call("DELETE", &path, &ben.token, Value::Null).await;
    assert_eq!(status, 204);
    server.send_message(&guild, &ann, "secret").await;
    let received = client.dispatches_until("GUILD_DELETE").await;
    assert_eq!(received.last().unwrap().1, json!({"id": guild.id}));
    assert!(client.heartbeat().await.is_empty());
}
