//! Notification levels and mutes, thread followers, being away, and the inbox of mentions.

use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use crate::gateway_support::{Process, TestGuild, TestUser, config};
use crate::push::{count, direct, metric, with_webhook};
use crate::rest_support::text;

fn settings_path(guild: &str) -> String {
    format!("v10/users/@me/guilds/{guild}/settings")
}

fn only(channel: &str, setting: Value) -> Value {
    json!({"channel_overrides": Value::from_iter([(channel, setting)])})
}

/// Starts a thread from a new message of `author`.
async fn start_thread(chat: &Process, guild: &TestGuild, author: &TestUser, starter: &TestUser) -> TestGuild {
    let root = text(&chat.send_message(guild, author, "a question").await["id"]);
    let path = format!("v10/channels/{}/messages/{root}/threads", guild.channel);
    chat.call_ok("POST", &path, &starter.token, json!({"name": "answers"})).await;
    TestGuild { id: guild.id.clone(), channel: root }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn levels_mutes_and_followed_threads_select_what_is_pushed() {
    // Each kind is sent this many times, so that a sum tells which kinds notified.
    const PLAIN: u64 = 1;
    const IN_THREAD: u64 = 2;
    const MENTION: u64 = 4;

    let (chat, receiver, _data) = with_webhook().await;
    let (ann, ben, guild) = chat.seed().await;
    let thread = start_thread(&chat, &guild, &ben, &ann).await;
    // The collector now has cached that the guild has no settings.
    chat.send_message(&thread, &ann, "an answer").await;
    eventually("the author of the question is notified", async || count(&receiver, &ben) == 1).await;

    let level = |level: u8| json!({"message_notifications": level});
    let muted_until = |end: &str| json!({"muted": true, "mute_config": {"end_time": end}});
    let cases = [
        (vec![], false, MENTION),
        (vec![], true, MENTION + IN_THREAD),
        (vec![level(0)], false, MENTION + PLAIN),
        (vec![level(2)], true, 0),
        (vec![level(2), only(&guild.channel, level(0))], true, MENTION + IN_THREAD + PLAIN),
        (vec![only(&thread.channel, level(1))], true, MENTION),
        (vec![level(0), only(&guild.channel, json!({"muted": true}))], true, 0),
        (vec![muted_until("2999-01-01T00:00:00Z")], false, 0),
        (vec![muted_until("2020-01-01T00:00:00Z")], false, MENTION),
    ];
    let mut expected = vec![(ben, 1 + MENTION + IN_THREAD)];
    for (n, (changes, follows, sum)) in cases.into_iter().enumerate() {
        let user = chat.create_user(&format!("user{n}")).await;
        chat.join(&guild, &user).await;
        for change in changes {
            chat.call_ok("PATCH", &settings_path(&guild.id), &user.token, change).await;
        }
        if follows {
            let path = format!("v10/channels/{}/thread-members/@me", thread.channel);
            chat.call_ok("PUT", &path, &user.token, Value::Null).await;
        }
        expected.push((user, sum));
    }

    for (channel, content, times) in
        [(&guild, "plain", PLAIN), (&thread, "plain", IN_THREAD), (&guild, "@everyone", MENTION)]
    {
        for _ in 0..times {
            chat.send_message(channel, &ann, content).await;
        }
    }
    for (n, (user, sum)) in expected.iter().enumerate() {
        eventually(&format!("user {n} has {sum}"), async || count(&receiver, user) == *sum).await;
    }
    assert_eq!(metric(&chat, "messages"), expected.iter().map(|(_, sum)| sum).sum::<u64>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_that_is_away_is_pushed_what_is_unread_and_not_muted() {
    let (chat, receiver, _data) = with_webhook().await;
    let (ann, ben, _) = chat.seed().await;
    let channel = direct(&chat, &ann, &ben).await;
    let mut session = chat.session(&ben, 0).await;

    let read = text(&chat.send_message(&channel, &ann, "read").await["id"]);
    chat.call_ok(
        "POST",
        &format!("v10/channels/{}/messages/{read}/ack", channel.channel),
        &ben.token,
        json!({}),
    )
    .await;
    session.send(3, json!({"status": "online", "afk": true})).await;
    eventually("the read message is dropped", async || metric(&chat, "seen") == 1).await;

    chat.call_ok("PATCH", &settings_path("@me"), &ann.token, only(&channel.channel, json!({"muted": true})))
        .await;
    chat.send_message(&channel, &ben, "muted").await;
    for sent in 1..=2 {
        chat.send_message(&channel, &ann, "it was ||the butler||").await;
        eventually("it is pushed despite heartbeats", async || {
            session.paced_heartbeat().await;
            count(&receiver, &ben) == sent
        })
        .await;
    }
    assert_eq!(count(&receiver, &ann), 0);
    assert_eq!(receiver.requests()[0].json()["data"]["message"]["preview"], "it was [spoiler]");
}

async fn check_inbox(chat: &Process, ann: &TestUser, ben: &TestUser, guild: &TestGuild) {
    let get = async |path: &str| {
        chat.call_ok("GET", &format!("v10/users/@me/{path}"), &ben.token, Value::Null).await
    };
    let inbox = async |query: &str| {
        let messages = get(&format!("mentions?{query}")).await;
        Vec::from_iter(messages.as_array().unwrap().iter().map(|message| text(&message["id"])))
    };
    let say = async |channel: &TestGuild, content: &str| {
        text(&chat.send_message(channel, ann, content).await["id"])
    };

    let other = chat.create_guild(ann).await;
    chat.join(&other, ben).await;
    let thread = start_thread(chat, guild, ann, ann).await;
    let old = say(&thread, &format!("<@{}>", ben.id)).await;
    let new = say(&other, "@everyone").await;
    say(guild, &format!("`@everyone` <@{}>", ann.id)).await;
    chat.call_ok("PATCH", &format!("v10/channels/{}", thread.channel), &ann.token, json!({"archived": true}))
        .await;

    assert_eq!(inbox("").await, [&*new, &*old]);
    assert_eq!(inbox("limit=1").await, [&*new]);
    for query in [format!("before={new}"), format!("guild_id={}", guild.id), "everyone=false".to_owned()] {
        assert_eq!(inbox(&query).await, [&*old], "{query}");
    }
    let states = format!("guilds/{}/read-states?with_archived=true", guild.id);
    let archived = get(&states).await[1].clone();
    assert_eq!(archived["mention_ids"], json!([old]));
    assert_eq!(archived["thread"]["name"], "answers");

    let overwrite = format!("v10/channels/{}/permissions/{}", guild.channel, ben.id);
    chat.call_ok("PUT", &overwrite, &ann.token, json!({"type": 1, "deny": "1024"})).await;
    assert_eq!(inbox("").await, [&*new]);
    assert_eq!(get(&states).await, json!([]));
}

async fn check_settings(chat: &Process, ben: &TestUser, guild: &TestGuild) {
    let path = settings_path(&guild.id);
    let get = async || chat.call_ok("GET", &path, &ben.token, Value::Null).await;
    let mut session = chat.session(ben, 0).await;
    let defaults = get().await;
    let mute = json!({"muted": true});

    for (body, status) in [
        (json!({"message_notifications": 4}), 400),
        (json!({"suppress_roles": true}), 400),
        (json!({"muted": true, "mute_config": {"end_time": "soon"}}), 400),
        (only("x", mute.clone()), 400),
        (only("1", mute.clone()), 404),
    ] {
        assert_eq!(chat.call("PATCH", &path, &ben.token, body.clone()).await.0, status, "{body}");
    }
    let saved = chat.call_ok("PATCH", &settings_path("@me"), &ben.token, mute.clone()).await;
    assert_eq!(session.next_dispatch("USER_GUILD_SETTINGS_UPDATE").await, saved);
    assert_eq!(get().await, defaults);

    let patch = |body| chat.call_ok("PATCH", &path, &ben.token, body);
    tokio::join!(patch(mute.clone()), patch(only(&guild.channel, mute.clone())));
    let both = get().await;
    assert_eq!([&both["muted"], &both["channel_overrides"][0]["muted"]], [true, true]);
    assert_eq!(session.next_dispatch("USER_GUILD_SETTINGS_UPDATE").await["guild_id"], guild.id);

    chat.call_ok("DELETE", &format!("v10/users/@me/guilds/{}", guild.id), &ben.token, Value::Null).await;
    chat.join(guild, ben).await;
    assert_eq!(get().await, defaults);
}

async fn check_settings_and_inbox(url: Option<&str>) {
    let data = tempfile::tempdir().unwrap();
    let chat = Process::start_on(data.path(), config(), url).await;
    let (ann, ben, guild) = chat.seed().await;
    check_settings(&chat, &ben, &guild).await;
    check_inbox(&chat, &ann, &ben, &guild).await;
}

#[tokio::test]
async fn settings_and_inbox_on_sqlite() {
    check_settings_and_inbox(None).await;
}

#[tokio::test]
async fn settings_and_inbox_on_postgresql() {
    needs!(POSTGRES);
    let postgres = Cluster::start_new(&[]).await.unwrap();
    check_settings_and_inbox(Some(&postgres.url())).await;
}
