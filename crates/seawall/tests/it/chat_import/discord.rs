//! DiscordChatExporter's JSON, downloads, and an interrupted import.

use std::process::Stdio;

use seawall_chat::model::extended;
use seawall_testkit::http::receiver::Receiver;
use serde_json::{Value, json};

use super::{Member, column, import, write_directory};
use crate::chat_server::ChatServer;
use crate::harness::{assert_exit, eventually};

const NAMES: [&str; 3] = ["alice", "bob", "carol"];

pub(super) fn user(index: usize) -> Value {
    let name = NAMES[index];
    json!({"id": (index + 1).to_string(), "name": name, "nickname": name.to_uppercase(), "discriminator": "0000"})
}

fn snowflake(number: u64) -> String {
    ((1 << 60) + (number << 22)).to_string()
}

pub(super) fn message(number: u64, author: usize, fields: Value) -> Value {
    let plain = json!({"id": snowflake(number), "type": "Default", "author": user(author), "content": format!("note {number}")});
    extended(&plain, fields)
}

pub(super) fn with_file(number: u64, url: &str) -> Value {
    message(number, 0, json!({"attachments": [{"url": url, "fileName": "notes.txt", "fileSizeBytes": 5}]}))
}

pub(super) fn channel(id: u64, kind: &str, name: &str, parent: u64, messages: &[Value]) -> String {
    let channel = json!({"id": snowflake(id), "type": kind, "name": name, "categoryId": snowflake(parent), "category": "Deck"});
    json!({"guild": {"id": "7", "name": "Harbour"}, "channel": channel, "messages": messages}).to_string()
}

pub(super) fn general(messages: &[Value]) -> String {
    channel(1, "GuildTextChat", "general", 0, messages)
}

#[test]
fn channels_are_private_unless_named() {
    let chat = ChatServer::start(&[]);
    let reply = json!({
        "type": "Reply", "reference": {"messageId": snowflake(10)}, "content": "@BOB, not @BOBBY", "mentions": [user(1)],
        "reactions": [{"emoji": {"name": "⚓"}, "count": 1, "users": [user(0)]}],
    });
    let by_bob = |number| [message(number, 1, Value::Null)];
    let files = [
        // Read before the message that it starts from.
        ("a thread.json", channel(10, "GuildPublicThread", "plans", 1, &by_bob(20))),
        ("general [part 2].json", general(&[message(11, 2, reply)])),
        ("general.json", general(&[with_file(10, r"general.json_Files\notes-1A2B.txt")])),
        ("general.json_Files/notes-1A2B.txt", "hello".to_owned()),
        ("general.json_Files/posted-3C4D.json", general(&by_bob(50))),
        ("mods.json", channel(2, "GuildTextChat", "mods", 0, &by_bob(30))),
        ("ticket.json", channel(3, "GuildPrivateThread", "ticket", 1, &by_bob(40))),
    ];
    let totals = import(&chat, write_directory(&chat, "discord", &files), &["--public", "general"]);
    assert_eq!(totals["messages"], 5, "{totals}");

    let [bob, carol] = ["bob", "carol"].map(|name| Member::new(&chat, name, &totals));
    assert_eq!(bob.channel_names(), ["Deck", "general", "mods", "ticket"]);
    assert_eq!(carol.channel_names(), ["Deck", "general"]);
    assert_eq!(carol.channel("general")["permission_overwrites"], json!([]));

    let history = carol.history(&carol.channel("general"));
    assert_eq!(carol.first_file(&history[0]), "hello");
    assert_eq!(history[0]["thread"]["name"], "plans");
    assert_eq!(column(&carol.history(&history[0]["thread"]), "content"), ["note 20"]);
    assert_eq!(history[1]["content"], format!("<@{}>, not @BOBBY", bob.id()));
    assert_eq!(history[1]["referenced_message"]["content"], "note 10");
    assert_eq!(history[1]["reactions"][0]["emoji"]["name"], "⚓");
}

#[test]
fn forum_posts_and_notices_lead_to_their_threads() {
    let chat = ChatServer::start(&[]);
    let notice = json!({"type": "ThreadCreated", "reference": {"channelId": snowflake(20)}});
    let by_bob = |number| message(number, 1, Value::Null);
    let files = [
        ("general.json", general(&[message(20, 0, notice)])),
        ("plans.json", channel(20, "GuildPublicThread", "plans", 1, &[by_bob(21)])),
        ("post.json", channel(30, "GuildPublicThread", "Leak", 1, &[by_bob(30), by_bob(31)])),
    ];
    let totals = import(&chat, write_directory(&chat, "discord", &files), &[]);

    let bob = Member::new(&chat, "bob", &totals);
    let history = bob.history(&bob.channel("general"));
    assert_eq!(column(&history, "content"), ["note 20", "**Leak**\nnote 30"]);
    assert_eq!(column(&bob.history(&history[0]["thread"]), "content"), ["note 21"]);
    assert_eq!(column(&bob.history(&history[1]["thread"]), "content"), ["note 31"]);
}

#[test]
fn killed_import_continues_and_downloads_only_from_allowed_origins() {
    let chat = ChatServer::start(&[]);
    let allowed = Receiver::start();
    let other = Receiver::start();
    let mut messages = Vec::from_iter((10..260).map(|number| message(number, 0, Value::Null)));
    messages.extend([with_file(300, &other.url("/a")), with_file(301, &allowed.url("/b?t=xoxe-secret"))]);
    let directory = write_directory(&chat, "discord", &[("general.json", general(&messages))]);
    let origin = allowed.url("");
    let command = ["import", &directory, "--owner", "alice", "--download-from", &origin];

    allowed.hold();
    let mut first = chat.command(None, &command).stderr(Stdio::null()).spawn().unwrap();
    eventually("the second batch waits for its file", || !allowed.requests().is_empty());
    first.kill().unwrap();
    first.wait().unwrap();

    allowed.respond(&format!("302 Found\r\nlocation: {}", other.url("/c")), "");
    let stderr = assert_exit(&chat.run(None, &command), 1, &["2 messages are left out", "302"]);
    assert!(!stderr.contains("xoxe"), "{stderr}");

    allowed.respond("200 OK", "hello");
    let totals = import(&chat, &directory, &["--download-from", &origin, "--skip-missing-files"]);
    assert!(totals["messages"] == 2 && totals["existing"] == 250, "{totals}");
    assert!(other.requests().is_empty());

    let alice = Member::new(&chat, "alice", &totals);
    let newest = alice.history(&alice.channel("general"));
    assert_eq!(newest[48]["content"], "note 300\n(file not imported: notes.txt)");
    assert_eq!(alice.first_file(&newest[49]), "hello");
}
