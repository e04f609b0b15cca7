//! Tests that sessions resume after disconnects, restarts and moves between gateways.

use std::ops::Range;
use std::time::Duration;

use seawall_chat::Config;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tempfile::tempdir;
use tokio_tungstenite::tungstenite::Message;

use crate::gateway_support::{ALL_INTENTS, Client, Process, TestGuild, TestUser, config};

/// All intents except presences, whose timing is unpredictable.
const NO_PRESENCES: u64 = ALL_INTENTS & !(1 << 8);

async fn send_messages(server: &Process, guild: &TestGuild, ann: &TestUser, numbers: Range<usize>) {
    for n in numbers {
        server.send_message(guild, ann, &n.to_string()).await;
    }
}

/// Expects these messages exactly once and in order, and one RESUMED. The most recent messages may follow it.
async fn expect_replay(client: &mut Client, numbers: Range<usize>) {
    let (mut received, mut resumed) = (Vec::new(), 0);
    while resumed == 0 || received.len() < numbers.len() {
        let payload = client.next().await;
        assert_ne!(payload["op"], 9, "the session is invalid");
        resumed += usize::from(payload["t"] == "RESUMED");
        if payload["t"] == "MESSAGE_CREATE" {
            received.push(payload["d"]["content"].clone());
        }
    }
    assert_eq!(received, numbers.map(|n| json!(n.to_string())).collect::<Vec<_>>());
    assert!(client.heartbeat().await.is_empty(), "no duplicates");
    assert_eq!(resumed, 1);
}

async fn expect_invalid_session(client: &mut Client) {
    let response = client.next().await;
    assert_eq!((&response["op"], &response["d"]), (&json!(9), &json!(false)), "{response}");
}

/// The gateway counts a resume after it has sent the replay.
async fn expect_resumes(server: &Process, outcome: &str, count: u64) {
    let series = format!(r#"seawall_chat_resumes_total{{outcome="{outcome}"}}"#);
    eventually(&format!("{series} is {count}"), async || server.metric(&series) == count).await;
}

#[tokio::test]
async fn resume_after_disconnect_delivers_exactly_once() {
    let server = Process::standalone(config()).await;
    let (ann, ben, guild) = server.seed().await;
    let mut client = server.session(&ben, NO_PRESENCES).await;
    send_messages(&server, &guild, &ann, 0..5).await;
    for n in 0..3 {
        assert_eq!(client.next_content().await, n.to_string());
    }
    // The client has read three messages, and the others are in flight when it disconnects.
    send_messages(&server, &guild, &ann, 5..8).await;
    let mut client = client.resume(server.addr, &ben).await;
    expect_replay(&mut client, 3..8).await;
    send_messages(&server, &guild, &ann, 8..9).await;
    assert_eq!(client.next_content().await, "8");
    client.heartbeat().await;
    let mut client = client.resume(server.addr, &ben).await;
    expect_replay(&mut client, 0..0).await;
    expect_resumes(&server, "memory", 2).await;
}

#[tokio::test]
async fn resume_after_kill_and_restart_delivers_exactly_once() {
    let data = tempdir().unwrap();
    let mut server = Process::start(data.path()).await;
    let (ann, ben, guild) = server.seed().await;
    let mut client = server.session(&ben, NO_PRESENCES).await;
    let mut sent = 0;
    for _ in 0..3 {
        send_messages(&server, &guild, &ann, sent..sent + 6).await;
        for n in sent..sent + 3 {
            assert_eq!(client.next_content().await, n.to_string());
        }
        server.kill();
        server = Process::start(data.path()).await;
        client = client.resume(server.addr, &ben).await;
        expect_replay(&mut client, sent + 3..sent + 6).await;
        sent += 6;
        expect_resumes(&server, "adopted", 1).await;
    }
    send_messages(&server, &guild, &ann, sent..sent + 1).await;
    assert_eq!(client.next_content().await, sent.to_string());
}

#[tokio::test]
async fn messages_sent_while_the_gateway_is_down_are_replayed() {
    let data = tempdir().unwrap();
    let (server, other) = (Process::start(data.path()).await, Process::start(data.path()).await);
    let (ann, ben, guild) = server.seed().await;
    let client = server.session(&ben, NO_PRESENCES).await;
    server.kill();
    // The other process takes over the lease.
    send_messages(&other, &guild, &ann, 0..4).await;
    other.kill();
    let restarted = Process::start(data.path()).await;
    let mut client = client.resume(restarted.addr, &ben).await;
    expect_replay(&mut client, 0..4).await;
}

#[tokio::test]
async fn session_moves_between_gateways() {
    let data = tempdir().unwrap();
    let (server, second) = (Process::start(data.path()).await, Process::start(data.path()).await);
    let (ann, ben, guild) = server.seed().await;
    let mut client = server.session(&ben, NO_PRESENCES).await;
    send_messages(&second, &guild, &ann, 0..4).await;
    assert_eq!(client.next_content().await, "0");
    let mut client = client.resume(second.addr, &ben).await;
    expect_replay(&mut client, 1..4).await;
    send_messages(&server, &guild, &ann, 4..6).await;
    assert_eq!(client.next_content().await, "4");
    let sessions = async || server.call_ok("GET", "admin/sessions", "", Value::Null).await;
    eventually("the old process keeps nothing", async || sessions().await == json!([])).await;
    // Move the session back.
    let mut client = client.resume(server.addr, &ben).await;
    expect_replay(&mut client, 5..6).await;
}

#[tokio::test]
async fn session_is_invalid_after_a_kill_without_journal() {
    let data = tempdir().unwrap();
    let server = Process::start_with(data.path(), config(), &["no-journal"]).await;
    let (_, ben, _) = server.seed().await;
    let client = server.session(&ben, NO_PRESENCES).await;
    server.kill();
    let server = Process::start(data.path()).await;
    let mut client = client.resume(server.addr, &ben).await;
    expect_invalid_session(&mut client).await;
    client.seq = 0;
    client.identify(&ben, NO_PRESENCES).await;
}

#[tokio::test]
async fn overlapping_view_changes_in_the_gap_invalidate_the_session() {
    let data = tempdir().unwrap();
    let (server, other) = (Process::start(data.path()).await, Process::start(data.path()).await);
    let (ann, ben, guild) = server.seed().await;
    let client = server.session(&ben, NO_PRESENCES).await;
    server.kill();
    let path = format!("v10/channels/{}/permissions/{}", guild.channel, guild.id);
    for deny in ["1024", "0"] {
        other.call_ok("PUT", &path, &ann.token, json!({"type": 0, "deny": deny, "allow": "0"})).await;
    }
    let mut client = client.resume(other.addr, &ben).await;
    expect_invalid_session(&mut client).await;
}

#[tokio::test]
async fn forged_resume_requests_are_rejected() {
    let server = Process::standalone(config()).await;
    let (ann, ben, guild) = server.seed().await;
    let mut client = server.session(&ben, NO_PRESENCES).await;
    client.heartbeat().await;
    let (session, last_seq) = (client.session.clone(), client.seq);
    let unknown_id = "0".repeat(32);
    for (token, id, seq) in [
        (ann.token.as_str(), session.as_str(), json!(last_seq)),
        ("nobody's", &session, json!(last_seq)),
        (&ben.token, &unknown_id, json!(last_seq)),
        (&ben.token, "../../../etc", json!(last_seq)),
        (&ben.token, "", json!(last_seq)),
        (&ben.token, &session, json!(last_seq + 1)),
        (&ben.token, &session, json!(u64::MAX)),
        (&ben.token, &session, json!(1)),
        (&ben.token, &session, json!(0)),
        (&ben.token, &session, Value::Null),
    ] {
        let mut forger = Client::connect(server.addr, "?v=10").await;
        forger.send(6, json!({"token": token, "session_id": id, "seq": seq})).await;
        expect_invalid_session(&mut forger).await;
    }
    send_messages(&server, &guild, &ann, 0..1).await;
    assert_eq!(client.next_content().await, "0");
}

#[tokio::test]
async fn slow_consumer_is_disconnected_and_resumes_from_journal() {
    let small = Config { ring_entries: 1024, ring_bytes: 1 << 20, ..config() };
    let server = Process::standalone(small).await;
    let (ann, ben, guild) = server.seed().await;
    let slow = Client::with_small_buffer(server.addr, &ben, NO_PRESENCES).await;
    let mut fast = server.session(&ben, NO_PRESENCES).await;
    let content = "\u{1f30a}".repeat(2000);
    let mut sent = 0;
    while server.metric("seawall_chat_fallen_total") == 0 {
        server.send_message(&guild, &ann, &content).await;
        fast.next_dispatch("MESSAGE_CREATE").await;
        sent += 1;
        assert!(sent < 4000, "the slow consumer was never disconnected");
    }
    let mut slow = slow.resume(server.addr, &ben).await;
    let caught_up = slow.dispatches_until("RESUMED").await;
    assert_eq!(caught_up.iter().filter(|(t, _)| t == "MESSAGE_CREATE").count(), sent);
    expect_resumes(&server, "journal", 1).await;
    send_messages(&server, &guild, &ann, 0..1).await;
    assert_eq!(slow.next_content().await, "0");
}

#[tokio::test]
async fn client_too_far_behind_gets_invalid_session() {
    let server = Process::standalone(config()).await;
    let (ann, ben, guild) = server.seed().await;
    let client = server.session(&ben, NO_PRESENCES).await;
    let mut fast = server.session(&ben, NO_PRESENCES).await;
    for _ in 0..110 {
        // Cheap entries, many at a time.
        for _ in 0..50 {
            server.start_typing(&guild, &ann).await;
        }
        for _ in 0..50 {
            fast.next_dispatch("TYPING_START").await;
        }
    }
    drop(fast);
    let mut client = client.resume(server.addr, &ben).await;
    expect_invalid_session(&mut client).await;
}

#[tokio::test]
async fn kicked_connection_resumes_but_kicked_session_does_not() {
    let server = Process::standalone(config()).await;
    let (ann, ben, guild) = server.seed().await;
    let mut client = server.session(&ben, NO_PRESENCES).await;
    let kick = async |client: &Client, mode: &str| {
        let path = format!("admin/sessions/{}/kick", client.session);
        server.call("POST", &path, "", json!({"how": mode})).await.0
    };
    assert_eq!(kick(&client, "tcp").await, 204);
    assert_eq!(client.wait_closed().await, 0);
    send_messages(&server, &guild, &ann, 0..2).await;
    let mut client = client.resume(server.addr, &ben).await;
    expect_replay(&mut client, 0..2).await;
    assert_eq!(kick(&client, "reconnect").await, 204);
    assert_eq!(client.next().await["op"], 7);
    assert_eq!(client.wait_closed().await, 4000);
    let mut client = client.resume(server.addr, &ben).await;
    expect_replay(&mut client, 0..0).await;
    assert_eq!(kick(&client, "invalid").await, 204);
    expect_invalid_session(&mut client).await;
    assert_eq!(client.wait_closed().await, 4000);
    let mut client = client.resume(server.addr, &ben).await;
    expect_invalid_session(&mut client).await;
    assert_eq!(kick(&client, "tcp").await, 404);
}

#[tokio::test]
async fn session_expires_after_its_ttl() {
    let server = Process::standalone(Config { session_ttl: Duration::from_secs(1), ..config() }).await;
    let (_, ben, _) = server.seed().await;
    let mut client = server.session(&ben, NO_PRESENCES).await;
    client.send_raw(Message::Close(None)).await;
    client.wait_closed().await;
    eventually("the session expires", async || server.metric("seawall_chat_sessions") == 0).await;
    let mut client = client.resume(server.addr, &ben).await;
    expect_invalid_session(&mut client).await;
    assert_eq!(server.metric("seawall_chat_sessions"), 0);
}

#[tokio::test]
async fn draining_gateway_asks_clients_to_reconnect() {
    let data = tempdir().unwrap();
    let (server, second) = (Process::start(data.path()).await, Process::start(data.path()).await);
    let (ann, ben, guild) = server.seed().await;
    let mut client = server.session(&ben, NO_PRESENCES).await;
    server.stop(Duration::from_secs(3));
    assert_eq!(client.next().await["op"], 7);
    assert_eq!(client.wait_closed().await, 4000);
    send_messages(&second, &guild, &ann, 0..3).await;
    let mut client = client.resume(second.addr, &ben).await;
    expect_replay(&mut client, 0..3).await;
}

#[tokio::test]
async fn resume_replaces_a_live_connection() {
    let server = Process::standalone(config()).await;
    let (ann, ben, guild) = server.seed().await;
    let mut old = server.session(&ben, NO_PRESENCES).await;
    let mut new = Client::connect(server.addr, "?v=10").await;
    new.seq = old.seq;
    new.send(6, json!({"token": ben.token, "session_id": old.session, "seq": old.seq})).await;
    expect_replay(&mut new, 0..0).await;
    assert_eq!(old.wait_closed().await, 4000);
    send_messages(&server, &guild, &ann, 0..1).await;
    assert_eq!(new.next_content().await, "0");
}
