//! Tests what each degradation level disables and keeps, and that shed events are absent from replays too.

use std::time::Duration;

use seawall_chat::Config;
use seawall_net::listener_config::ListenerConfig;
use seawall_policy::shed::{self, Shares, Step};
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::gateway_support::{ALL_INTENTS, Client, Process, TestUser, config};
use crate::rest_support::{chat, fixture};

const PRESENCES_SHED: &str = r#"seawall_chat_events_shed_total{event="PRESENCE_UPDATE"}"#;

async fn set_level(server: &Process, level: Value) -> Value {
    server.call_ok("PUT", "admin/ladder", "", json!({ "level": level })).await
}

async fn set_presence(client: &mut Client, status: &str) {
    client.send(3, json!({"since": null, "status": status, "afk": false, "activities": []})).await;
    client.heartbeat().await;
}

fn is_event_for(event: &(String, Value), t: &str, user: &TestUser) -> bool {
    event.0 == t && (event.1["user_id"] == user.id || event.1["user"]["id"] == user.id)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn levels_restrict_search_and_history_but_never_sending() {
    let chat = chat().await;
    let fixture = fixture(&chat).await;
    let me = &fixture.owner.token;
    for n in 0..30 {
        chat.send(&fixture.general, me, &format!("before {n}")).await;
    }
    let search = format!("/guilds/{}/messages/search?content=x", fixture.guild);
    let history = format!("/channels/{}/messages", fixture.general);
    let (not_indexed, busy) = ((202, Some(110_000)), (503, Some(130_000)));
    for (level, search_result, page_max) in
        [(1, not_indexed, 30), (2, busy, 30), (3, busy, 25), (4, busy, 25)]
    {
        let report = chat.admin("PUT", "/ladder", json!({ "level": level })).await.ok();
        assert_eq!((&report["level"], &report["pinned"]), (&json!(level), &json!(level)), "{report}");
        eventually("the level has changed", async || {
            let response = chat.get(&search, me).await;
            (response.status, response.json()["code"].as_u64()) == search_result
        })
        .await;
        let page = chat.get(&format!("{history}?limit=30"), me).await.ok();
        assert_eq!(page.as_array().unwrap().len(), page_max, "level {level}");
        assert_eq!(chat.get(&format!("{history}?limit=7"), me).await.ok().as_array().unwrap().len(), 7);
        let message = chat.send(&fixture.general, me, &format!("in tier {level}")).await;
        let newest = chat.get(&format!("{history}?limit=1"), me).await.ok();
        assert_eq!(newest[0]["id"], message.as_str(), "a new message is readable at once");
        let ready = chat.raw("GET", "/-/ready", "", b"").await;
        assert!(ready.status == 200 && ready.text().contains("degraded: level 1, high load"), "{ready:?}");
        let level_line = format!("seawall_chat_ladder_level {level}\n");
        assert!(chat.raw("GET", "/metrics", "", b"").await.text().contains(&level_line));
    }
    let report = chat.admin("PUT", "/ladder", json!({ "level": null })).await.ok();
    assert_eq!((&report["level"], &report["pinned"]), (&json!(0), &Value::Null));
    assert_eq!(chat.admin("GET", "/ladder", Value::Null).await.ok(), report);
    let page = chat.get(&format!("{history}?limit=40"), me).await.ok();
    assert_eq!(page.as_array().unwrap().len(), 34);
    eventually("the level has changed", async || chat.get(&search, me).await.status == 200).await;
    assert!(chat.raw("GET", "/-/ready", "", b"").await.text().contains(r#""state":"ready""#));
    for invalid in [json!({}), json!({ "level": 5 }), json!({ "level": -1 }), json!({ "level": "x" })] {
        let response = chat.admin("PUT", "/ladder", invalid.clone()).await;
        assert_eq!(response.code(), (400, Some(50035)), "{invalid}");
    }
}

#[tokio::test]
async fn degradation_endpoint_pins_levels_for_operators_only() {
    let chat = chat().await;
    let send = async |method, headers, body: &str| {
        chat.raw(method, "/-/degradation", headers, body.as_bytes()).await
    };
    let pinned = send("PUT", "", r#"{"level":2}"#).await.ok();
    assert_eq!((&pinned["level"], &pinned["pinned"]), (&json!(2), &json!(2)), "{pinned}");
    let ladder = chat.admin("GET", "/ladder", Value::Null).await.ok();
    assert!(ladder["rungs"][1]["why"].is_string(), "{ladder}");
    assert_eq!(pinned["levels"][1]["reason"], ladder["rungs"][1]["why"]);
    for (method, headers, body, status, code) in [
        ("GET", "X-Forwarded-For: 127.0.0.1\r\n", "", 403, "operators_only"),
        ("PUT", "X-Forwarded-For: 127.0.0.1\r\n", r#"{"level":0}"#, 403, "operators_only"),
        ("PUT", "", r#"{"level":5}"#, 400, "bad_request"),
        ("PUT", "", r#"{"level":0,"shard":0}"#, 400, "bad_request"),
        ("PUT", "", "{}", 400, "bad_body"),
        ("POST", "", "", 405, "method_not_allowed"),
    ] {
        let response = send(method, headers, body).await;
        let actual = (response.status, response.json()["error"]["code"].take());
        assert_eq!(actual, (status, json!(code)), "{method} {body}");
    }
    assert_eq!(send("GET", "", "").await.ok(), pinned);
    assert_eq!(send("PUT", "", r#"{"level":null}"#).await.ok()["pinned"], Value::Null);
}

#[tokio::test]
async fn level_1_delays_typing_only() {
    let server = Process::standalone(config()).await;
    let (ann, ben, guild) = server.seed().await;
    let mut recipient = server.session(&ann, ALL_INTENTS).await;
    let mut sender = server.session(&ben, ALL_INTENTS).await;
    set_level(&server, json!(1)).await;
    let start = Instant::now();
    server.start_typing(&guild, &ben).await;
    recipient.next_dispatch("TYPING_START").await;
    assert!(start.elapsed() >= Duration::from_millis(250));
    set_presence(&mut sender, "dnd").await;
    while recipient.next_dispatch("PRESENCE_UPDATE").await["status"] != "dnd" {}
    // A new message cancels its author's delayed typing event.
    server.start_typing(&guild, &ben).await;
    server.send_message(&guild, &ben, "spoken").await;
    assert_eq!(recipient.next_content().await, "spoken");
    tokio::time::sleep(Duration::from_millis(400)).await;
    assert!(recipient.heartbeat().await.iter().all(|received| received["t"] != "TYPING_START"));
}

#[tokio::test]
async fn level_2_delays_reactions_up_to_a_second() {
    let server = Process::standalone(config()).await;
    let (ann, ben, guild) = server.seed().await;
    let mut recipient = server.session(&ann, ALL_INTENTS).await;
    let mut resuming = server.session(&ann, ALL_INTENTS).await;
    let message = server.send_message(&guild, &ben, "react to this").await;
    recipient.next_dispatch("MESSAGE_CREATE").await;
    resuming.next_dispatch("MESSAGE_CREATE").await;
    let path =
        format!("v10/channels/{}/messages/{}/reactions", guild.channel, message["id"].as_str().unwrap());
    let react = async |method, emoji: &str| {
        server.call_ok(method, &format!("{path}/{emoji}/@me"), &ben.token, Value::Null).await
    };
    // At level 0 a reaction is sent without waiting for another event.
    react("PUT", "%F0%9F%91%8D").await;
    recipient.next_dispatch("MESSAGE_REACTION_ADD").await;
    resuming.next_dispatch("MESSAGE_REACTION_ADD").await;

    set_level(&server, json!(2)).await;
    // Reactions arrive delayed and in order even if nothing follows. A presence update of the new sessions
    // would flush them early, so this may need several attempts.
    let mut attempts = 0;
    loop {
        let start = Instant::now();
        react("DELETE", "%F0%9F%91%8D").await;
        react("PUT", "%F0%9F%91%8D").await;
        recipient.next_dispatch("MESSAGE_REACTION_REMOVE").await;
        let delay = start.elapsed();
        assert_eq!(recipient.next_dispatch("MESSAGE_REACTION_ADD").await["emoji"]["name"], "\u{1f44d}");
        if delay >= Duration::from_secs(1) {
            break;
        }
        attempts += 1;
        assert!(attempts < 10, "the reaction was not delayed: it arrived after {delay:?}");
    }
    // A delayed reaction is already in the log, so a resume replays it.
    react("PUT", "%F0%9F%91%8E").await;
    let mut resumed = resuming.resume(server.addr, &ann).await;
    let replayed = resumed.dispatches_until("RESUMED").await;
    let last = replayed.iter().rfind(|(t, _)| t.contains("REACTION")).unwrap();
    assert_eq!((last.0.as_str(), &last.1["emoji"]["name"]), ("MESSAGE_REACTION_ADD", &json!("\u{1f44e}")));
    recipient.next_dispatch("MESSAGE_REACTION_ADD").await;

    // The next event flushes a delayed reaction.
    react("DELETE", "%F0%9F%91%8E").await;
    server.send_message(&guild, &ben, "next").await;
    let received = recipient.dispatches_until("MESSAGE_CREATE").await;
    assert!(received.iter().any(|(t, _)| t == "MESSAGE_REACTION_REMOVE"), "{received:?}");
    // A reaction that is pending when the level drops is still delivered.
    react("PUT", "%F0%9F%91%8E").await;
    set_level(&server, json!(0)).await;
    recipient.next_dispatch("MESSAGE_REACTION_ADD").await;
    react("DELETE", "%F0%9F%91%8E").await;
    recipient.next_dispatch("MESSAGE_REACTION_REMOVE").await;
}

#[tokio::test]
async fn level_3_withholds_presences_but_not_messages() {
    let server = Process::standalone(config()).await;
    let (ann, ben, guild) = server.seed().await;
    let mut recipient = server.session(&ann, ALL_INTENTS).await;
    let mut sender = server.session(&ben, ALL_INTENTS).await;
    set_presence(&mut sender, "online").await;
    while recipient.next_dispatch("PRESENCE_UPDATE").await["user"]["id"] != ben.id {}
    set_level(&server, json!(3)).await;
    recipient.heartbeat().await;
    for status in ["dnd", "idle"] {
        let before = server.metric(PRESENCES_SHED);
        set_presence(&mut sender, status).await;
        eventually("the presence is withheld", async || server.metric(PRESENCES_SHED) > before).await;
    }
    server.send_message(&guild, &ben, "heard all the same").await;
    let received = recipient.dispatches_until("MESSAGE_CREATE").await;
    assert!(!received.iter().any(|event| is_event_for(event, "PRESENCE_UPDATE", &ben)), "{received:?}");
    set_level(&server, json!(0)).await;
    loop {
        let d = recipient.next_dispatch("PRESENCE_UPDATE").await;
        if d["user"]["id"] == ben.id {
            assert_eq!(d["status"], "idle", "only the current presence is sent");
            return;
        }
    }
}

#[tokio::test]
async fn level_4_accepts_messages_and_dispatches_them_later() {
    let server = Process::standalone(config()).await;
    let (ann, ben, guild) = server.seed().await;
    let mut connected = server.session(&ann, ALL_INTENTS).await;
    let mut resuming = server.session(&ann, ALL_INTENTS).await;
    server.send_message(&guild, &ben, "before").await;
    connected.next_dispatch("MESSAGE_CREATE").await;
    resuming.next_dispatch("MESSAGE_CREATE").await;
    set_level(&server, json!(4)).await;
    connected.heartbeat().await;
    for n in 0..20 {
        server.send_message(&guild, &ben, &format!("{n}")).await;
    }
    let path = format!("v10/channels/{}/messages?limit=20", guild.channel);
    let (status, history) = server.call("GET", &path, &ann.token, Value::Null).await;
    assert_eq!((status, history.as_array().unwrap().len()), (200, 20));
    tokio::time::sleep(Duration::from_millis(300)).await;
    // A heartbeat is acknowledged but flushes nothing.
    assert_eq!((connected.heartbeat().await, connected.heartbeat().await), (vec![], vec![]));
    let mut resuming = resuming.resume(server.addr, &ann).await;
    assert_eq!(resuming.heartbeat().await, [] as [Value; 0]);
    let mut new = server.session(&ann, ALL_INTENTS).await;
    set_level(&server, json!(0)).await;
    server.send_message(&guild, &ben, "after").await;
    for client in [&mut connected, &mut resuming] {
        for n in 0..20 {
            assert_eq!(client.next_content().await, format!("{n}"));
        }
        assert_eq!(client.next_content().await, "after");
    }
    assert_eq!(new.next_content().await, "after");
}

#[tokio::test]
async fn shed_events_are_absent_from_replays() {
    // Drop half of all presences, at any load.
    let half = Step { drop: Shares { p1: 0.5, ..Shares::default() }, ..Step::default() };
    let shed = shed::Policy { steps: vec![half], ..shed::Policy::priority_default() };
    let listener = ListenerConfig { shed, ..config().listener };
    let server = Process::standalone(Config { listener, ..config() }).await;
    let (ann, ben, guild) = server.seed().await;
    let mut recipient = server.session(&ann, ALL_INTENTS).await;
    let resuming = server.session(&ann, ALL_INTENTS).await;
    let mut sender = server.session(&ben, ALL_INTENTS).await;
    // The owner merges the changes that arrive during a stall, so ten may be too few.
    for n in (0..50).take_while(|n| *n < 10 || server.metric(PRESENCES_SHED) < 3) {
        set_presence(&mut sender, if n % 2 == 0 { "dnd" } else { "idle" }).await;
        tokio::time::sleep(Duration::from_millis(150)).await;
    }
    server.send_message(&guild, &ben, "the end").await;
    let live = recipient.dispatches_until("MESSAGE_CREATE").await;
    let dropped = server.metric(PRESENCES_SHED);
    assert!(dropped >= 3, "only {dropped} presences were dropped");
    let mut replayed = resuming.resume(server.addr, &ann).await;
    let replay = replayed.dispatches_until("MESSAGE_CREATE").await;
    let bens_events = |all: Vec<(String, Value)>| {
        all.into_iter().filter(|e| e.1["user"]["id"] == ben.id || e.0 == "MESSAGE_CREATE").collect::<Vec<_>>()
    };
    assert_eq!(bens_events(replay), bens_events(live));
}
