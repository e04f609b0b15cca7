//! Slack's export, repeated imports, and the round trip through `chat export`.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, json};

use super::{Files, Member, column, import, write_directory, write_zip};
use crate::chat_server::{ChatServer, string};
use crate::harness::{assert_contains, assert_exit, eventually, json_of};

const ROOT: &str = "1700000000.000200";

fn said(user: &str, text: &str) -> String {
    json!([{"user": user, "ts": "1700000500.000100", "text": text}]).to_string()
}

fn workspace() -> Files {
    let users = json!([
        {"id": "U1", "team_id": "T1", "name": "alice"},
        {"id": "U2", "name": "bob", "profile": {"display_name": "", "real_name": "Bob B."}},
        {"id": "U3", "name": "carol"},
        {"id": "U4", "name": "guest", "is_restricted": true},
        {"id": "U5", "name": "gone", "deleted": true},
    ]);
    let channels = json!([{"id": "C1", "name": "general", "members": null, "pins": [{"id": "1700000000.000300"}]}, {"id": "C2", "name": "café", "is_general": true, "members": ["U4"]}]);
    let day = json!([
        {"user": "U2", "ts": "1700000000.000100", "subtype": "channel_join", "text": "joined"},
        {"user": "U2", "ts": ROOT, "thread_ts": ROOT, "text": "*tide* <@U3> :tada:", "pinned_to": ["C1"],
         "edited": {"ts": "1700000060.000000"},
         "reactions": [{"name": "+1", "users": ["U1", "U3"], "count": 2}, {"name": "ours", "users": ["U1"], "count": 1}]},
        {"user": "U5", "ts": "1700000000.000300", "text": "chart\0",
         "files": [{"id": "F1", "name": "marée.txt"}, {"id": "F2", "mode": "tombstone"}]},
        {"username": "CI", "ts": "1700000002.000100", "subtype": "bot_message",
         "attachments": [{"title": "Built", "text": "log ".repeat(2000), "fields": [{"value": "<@U3> :female-pilot:"}]}]},
        {"user": "U2", "ts": "soon", "text": "no time"},
        {"user": "U2", "ts": "3400000000.000000", "text": "not yet"},
    ]);
    let reply = json!([{"user": "U3", "ts": "1700090000.000100", "thread_ts": ROOT, "text": "high tide"}]);

    vec![
        ("users.json", users.to_string()),
        ("channels.json", channels.to_string()),
        ("groups.json", json!([{"id": "G1", "name": "secret", "members": ["U2", "U5"]}]).to_string()),
        (
            "dms.json",
            json!([{"id": "D1", "members": ["U2", "U3"]}, {"id": "D2", "members": ["U1", "U5"]}]).to_string(),
        ),
        ("general/2023-11-14.json", day.to_string()),
        ("general/2023-11-15.json", reply.to_string()),
        (
            "café/2014-05-13.json",
            json!([{"user": "U4", "ts": "1400000000.000002", "text": "2*3*4"}]).to_string(),
        ),
        ("secret/2023-11-14.json", said("U2", "hidden tide")),
        ("D1/2023-11-14.json", said("U3", "psst")),
        ("D2/2023-11-14.json", said("U5", "farewell")),
        ("mpims.json", json!([{"id": "G2", "name": "mpdm-1", "members": ["U1", "U2", "U4"]}]).to_string()),
        ("mpdm-1/2023-11-14.json", said("U2", "lunch?")),
        ("unlisted/2023-11-14.json", said("U2", "whose?")),
        ("__uploads/F1/marée.txt", "low at six".to_owned()),
    ]
}

fn assert_history(chat: &ChatServer, totals: &Value) {
    let carol = Member::new(chat, "carol", totals);
    let general = carol.channel("general");
    let history = carol.history(&general);
    assert_eq!(column(&history, "content"), [format!("**tide** <@{}> 🎉", carol.id()).as_str(), "chart", ""]);
    for (pointer, expected) in [
        ("/0/author/global_name", json!("Bob B.")),
        ("/0/timestamp", json!("2023-11-14T22:13:20.000000+00:00")),
        ("/0/edited_timestamp", json!("2023-11-14T22:14:20.000000+00:00")),
        ("/0/pinned", json!(true)),
        ("/0/reactions/0/emoji/name", json!("👍")),
        ("/0/reactions/0/count", json!(2)),
        ("/0/thread/message_count", json!(1)),
        ("/1/attachments/0/filename", json!("marée.txt")),
        ("/1/pinned", json!(true)),
        ("/2/embeds/0/fields/0/value", json!(format!("<@{}> 👩‍✈️", carol.id()))),
        ("/2/embeds/0/description", json!(format!("{:.4095}…", "log ".repeat(2000)))),
        ("/2/author/username", json!("CI")),
        ("/2/embeds/0/title", json!("Built")),
        ("/2/id", general["last_message_id"].clone()),
    ] {
        assert_eq!(history.pointer(pointer), Some(&expected), "{pointer}");
    }

    assert_eq!(column(&carol.history(&history[0]["thread"]), "content"), ["high tide"]);
    assert_eq!(carol.first_file(&history[1]), "low at six");
    assert_eq!(carol.history(&carol.channel("café"))[0]["content"], r"[2014-05-13 16:53 UTC] 2\*3\*4");
    assert_eq!(column(&carol.history(&carol.get("/users/@me/channels")[0]), "content"), ["psst"]);
}

fn assert_access(chat: &ChatServer, totals: &Value) {
    let [bob, carol, guest] = ["bob", "carol", "guest"].map(|name| Member::new(chat, name, totals));
    assert_eq!(bob.channel_names(), ["café", "general", "secret"]);
    assert_eq!(carol.channel_names(), ["café", "general"]);
    assert_eq!(guest.channel_names(), ["café"]);
    assert_eq!(carol.history(&bob.channel("secret"))["code"], 50001);
    assert_exit(&chat.run(None, &["user", "token", "gone"]), 1, &["deactivated"]);

    let shared = guest.channel("café");
    assert!(shared["position"].as_i64() < carol.channel("general")["position"].as_i64());
    let invite = ["invite", "create", shared["id"].as_str().unwrap()];
    assert_exit(&chat.run(Some(&guest.token), &invite), 1, &["50013"]);
    chat.run_ok(Some(&carol.token), &invite);

    let group = guest.get("/users/@me/channels")[0].take();
    assert_eq!(column(&group["recipients"], "username").len(), 2);
    assert_eq!(column(&guest.history(&group), "content"), ["lunch?"]);
    assert_eq!(carol.history(&group)["code"], 10003);

    eventually("the messages are indexed", || bob.hits("tide") == 3);
    assert_eq!(carol.hits("tide"), 2);
    assert_eq!(bob.get("/users/@me/read-states")[0]["mention_count"], 0);
}

#[test]
fn workspace_survives_an_import_an_export_and_an_import_into_postgres() {
    needs!(POSTGRES);
    let chat = ChatServer::start(&["--set", "chat.shards=2"]);
    let archive = write_zip(&chat, "Harbour Slack export 2023.zip", &workspace());
    let planned = import(&chat, &archive, &["--dry-run"]);
    assert!(chat.json(None, &["user", "list"]).is_empty());

    let totals = import(&chat, &archive, &[]);
    for (field, count) in [("messages", 9), ("files", 1), ("channels", 6), ("accounts", 5)] {
        assert!(totals[field] == count && planned[field] == count, "{field}: {totals} {planned}");
    }
    assert_eq!(planned["skipped"], totals["skipped"]);
    let reasons = [
        "system notice",
        "custom emoji",
        "has deleted",
        "malformed",
        "future",
        "before 2015",
        "listed conversation",
    ];
    assert_contains(&totals["skipped"].to_string(), &reasons);
    assert_history(&chat, &totals);
    assert_access(&chat, &totals);

    let directory = chat.up.site.dir.join("exported");
    chat.run_ok(
        None,
        &["export", &string(&totals["guild_id"]), directory.to_str().unwrap(), "--direct-messages"],
    );

    let onto_itself = import(&chat, &directory, &["--match-names", "--dry-run"]);
    assert_eq!(onto_itself["skipped"], json!({"DM that was exported from this server": 2}));

    let postgres = seawall_drill::block_on(Cluster::start_new(&[])).unwrap().unwrap();
    let other = ChatServer::start(&["--set", &format!("store.url={}", postgres.url())]);
    let copied = import(&other, &directory, &[]);
    assert_eq!(copied["skipped"], json!({}));
    assert_history(&other, &copied);
    assert_access(&other, &copied);
}

#[test]
fn later_runs_add_only_what_is_new_and_restore_nothing() {
    let chat = ChatServer::start(&[]);
    let directory = write_directory(&chat, "slack", &workspace());
    let totals = import(&chat, &directory, &[]);

    let [alice, carol] = ["alice", "carol"].map(|name| Member::new(&chat, name, &totals));
    let general = alice.channel("general");
    let messages = format!("/channels/{}/messages", string(&general["id"]));
    alice.call("DELETE", &format!("{messages}/{}", string(&alice.history(&general)[1]["id"])));
    alice.call("DELETE", &format!("/channels/{}", string(&alice.channel("secret")["id"])));
    alice.call("DELETE", &format!("/guilds/{}/members/{}", alice.guild, carol.id()));
    chat.run_ok(None, &["user", "delete", "guest", "--yes", "--wait"]);

    let again = import(&chat, &directory, &[]);
    assert!(["messages", "files", "channels", "accounts"].iter().all(|field| again[field] == 0), "{again}");
    assert_eq!(column(&alice.history(&general), "id").len(), 2);
    assert_eq!(carol.get("/users/@me/guilds"), json!([]));

    // A session sees the next live message, and not the imported one before it.
    let mut tail = chat.command(
        Some(&alice.token),
        &["--json", "tail", "--channel", &string(&general["id"]), "--count", "1"],
    );
    let mut tail = tail.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stderr = BufReader::new(tail.stderr.take().unwrap()).lines();
    assert_eq!(stderr.next().unwrap().unwrap(), "connected as alice");
    write_directory(&chat, "slack", &[("general/2023-11-16.json", said("U2", "later"))]);
    assert_eq!(import(&chat, &directory, &[])["messages"], 1);
    assert_eq!(alice.history(&general)[2]["content"], "later");
    chat.run_ok(Some(&alice.token), &["send", &string(&general["id"]), "live"]);
    assert_eq!(json_of(&tail.wait_with_output().unwrap())["d"]["content"], "live");

    let now_private = json!([{"id": "C1", "name": "general", "is_private": true}]).to_string();
    write_directory(&chat, "slack", &[("channels.json", now_private)]);
    assert_contains(&import(&chat, &directory, &[]).to_string(), &["private in the export and public here"]);

    alice.call("DELETE", &format!("/guilds/{}", alice.guild));
    assert_ne!(import(&chat, &directory, &[])["guild_id"], totals["guild_id"]);
}

#[test]
fn existing_account_gets_an_authors_history_only_on_request() {
    let chat = ChatServer::start(&[]);
    chat.user("alice");
    chat.user("bob");
    chat.run_ok(None, &["bot", "create", "carol"]);
    let directory = write_directory(&chat, "slack", &workspace());
    assert_exit(
        &chat.run(None, &["import", &directory, "--owner", "alice"]),
        1,
        &["alice (U1), bob (U2)", "--match-names"],
    );

    assert_exit(&chat.run(None, &["import", &directory, "--match-names"]), 1, &["exist: carol (U3)"]);

    let options = ["--match-names", "--user", "bob=robert", "--user", "U3=caroline"];
    let for_former_member = ["import", &directory, "--owner", "gone"];
    let refused = chat.run(None, &[for_former_member.as_slice(), options.as_slice()].concat());
    assert_exit(&refused, 2, &["deactivated"]);

    let totals = import(&chat, &directory, &options);
    assert_eq!(totals["accounts"], 4);
    assert_eq!(Member::new(&chat, "bob", &totals).get("/users/@me/guilds"), json!([]));
    assert_eq!(Member::new(&chat, "robert", &totals).channel_names(), ["café", "general", "secret"]);
}
