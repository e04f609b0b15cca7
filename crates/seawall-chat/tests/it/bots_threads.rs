//! Threads.

use seawall_chat::storage::{SCHEMA, SET, hk_guild, ops};
use seawall_store::{Batch, Files, Options};
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use crate::bots_support::{Guild, assert_invalid, next};
use crate::gateway_support::{HANG, Process, config};
use crate::rest_support::{Account, host, text};

async fn start(g: &Guild, channel: &str, creator: &Account) -> String {
    let body = json!({ "name": "topic", "type": 11, "auto_archive_duration": 60 });
    text(&g.chat.post(&format!("/channels/{channel}/threads"), &creator.token, body).await.ok()["id"])
}

async fn wait_for_hits(g: &Guild, user: &Account, hits: u64) {
    eventually(&format!("search has {hits} hits"), async || {
        let found =
            g.chat.get(&format!("/guilds/{}/messages/search?content=word", g.f.guild), &user.token).await;
        found.status == 200 && found.json()["total_results"] == hits
    })
    .await;
}

#[tokio::test]
async fn a_thread_has_the_audience_of_its_channel_and_ends_with_it() {
    let g = Guild::new().await;
    let (chat, f, mut person) = (&g.chat, &g.f, g.session(&g.person).await);
    let secret = start(&g, &f.hidden, &f.owner).await;
    let ids = [chat.send(&secret, &f.owner.token, "a").await, chat.send(&secret, &f.owner.token, "b").await];
    chat.post(
        &format!("/channels/{secret}/messages/bulk-delete"),
        &f.owner.token,
        json!({ "messages": ids }),
    )
    .await
    .ok();
    chat.send(&secret, &f.owner.token, "word").await;
    let messages = format!("/channels/{secret}/messages");
    for method in ["GET", "POST"] {
        let response = chat.call(method, &messages, &g.person.token, json!({ "content": "x" })).await;
        assert_eq!(response.code(), (403, Some(50001)));
    }
    let active = format!("/guilds/{}/threads/active", f.guild);
    assert_eq!(chat.get(&active, &g.person.token).await.ok()["threads"], json!([]));
    wait_for_hits(&g, &f.owner, 1).await;
    wait_for_hits(&g, &g.person, 0).await;
    chat.send(&f.general, &f.owner.token, "public").await;
    let seen = person.dispatches_until("MESSAGE_CREATE").await;
    assert!(!format!("{seen:?}").contains(&secret), "{seen:?}");

    chat.delete(&format!("/channels/{}/permissions/{}", f.hidden, f.guild), &f.owner.token).await.ok();
    assert_eq!(next(&mut person, "THREAD_LIST_SYNC").await["threads"][0]["id"], secret);
    chat.send(&secret, &g.person.token, "word").await;
    assert_eq!(next(&mut person, "THREAD_MEMBERS_UPDATE").await["added_members"][0]["user_id"], g.person.id);
    assert_eq!(next(&mut person, "MESSAGE_CREATE").await["channel_id"], secret);
    let deny = json!({ "type": 0, "deny": (1_u64 << 38).to_string() });
    chat.put(&format!("/channels/{}/permissions/{}", f.hidden, f.guild), &f.owner.token, deny).await.ok();
    assert_eq!(
        chat.post(&messages, &g.person.token, json!({ "content": "x" })).await.code(),
        (403, Some(50013))
    );

    chat.delete(&format!("/channels/{}", f.hidden), &f.owner.token).await.ok();
    assert_eq!(chat.get(&messages, &f.owner.token).await.code(), (404, Some(10003)));
    wait_for_hits(&g, &f.owner, 0).await;
    let private =
        chat.post(&format!("/channels/{}/threads", f.general), &f.owner.token, json!({ "name": "x" })).await;
    assert_invalid(&private, "/type");
    assert!(private.text().contains("type=discord.ChannelType.public_thread"), "{}", private.text());
}

#[tokio::test]
async fn threads_are_archived_when_idle_and_reopened_by_a_message_unless_locked() {
    let g = Guild::new().await;
    let (chat, f, mut bot) = (&g.chat, &g.f, g.session(&g.f.member).await);
    let (idle, busy) = (start(&g, &f.general, &g.person).await, start(&g, &f.general, &g.person).await);
    let message = chat.send(&idle, &g.person.token, "hello").await;
    g.pass(40).await;
    chat.send(&busy, &g.person.token, "still here").await;
    g.pass(40).await;
    let update = next(&mut bot, "THREAD_UPDATE").await;
    assert_eq!((&update["id"], &update["thread_metadata"]["archived"]), (&json!(idle), &json!(true)));
    let archived =
        chat.get(&format!("/channels/{}/threads/archived/public", f.general), &g.person.token).await.ok();
    assert_eq!(
        Vec::from_iter(archived["threads"].as_array().unwrap().iter().map(|t| text(&t["id"]))),
        [&*idle]
    );
    let states = chat.get(&format!("/users/@me/guilds/{}/read-states", f.guild), &g.person.token).await.ok();
    let has_state = |id: &str| states.as_array().unwrap().iter().any(|state| state["id"] == id);
    assert_eq!([has_state(&busy), has_state(&idle)], [true, false]);
    let (path, edit) = (format!("/channels/{idle}"), json!({ "content": "x" }));
    let edited = chat.patch(&format!("{path}/messages/{message}"), &g.person.token, edit.clone()).await;
    assert_eq!(edited.code(), (400, Some(50083)));

    chat.send(&idle, &f.member.token, "back").await;
    assert_eq!(next(&mut bot, "THREAD_UPDATE").await["thread_metadata"]["archived"], false);
    let thread = chat.get(&path, &f.member.token).await.ok();
    assert_eq!([&thread["message_count"], &thread["member_count"]], [2, 2]);
    chat.delete(&format!("{path}/thread-members/@me"), &f.member.token).await.ok();
    assert_eq!(
        chat.get(&format!("{path}/thread-members"), &f.owner.token).await.ok()[0]["user_id"],
        g.person.id
    );

    for (user, change, status) in [
        (&f.member, json!({ "name": "mine" }), 403),
        (&f.member, json!({ "archived": true }), 403),
        (&g.person, json!({ "locked": true }), 403),
        (&f.owner, json!({ "parent_id": f.hidden }), 400),
        (&g.person, json!({ "name": "solved" }), 200),
        (&f.owner, json!({ "archived": true, "locked": true }), 200),
        (&g.person, json!({ "archived": false }), 403),
    ] {
        assert_eq!(chat.patch(&path, &user.token, change.clone()).await.status, status, "{change}");
    }
    assert_eq!(
        chat.post(&format!("{path}/messages"), &g.person.token, edit).await.code(),
        (403, Some(160_005))
    );
    let command = g.register(json!({ "name": "say", "description": "text" })).await;
    let invocation = json!({ "type": 2, "channel_id": idle, "data": { "id": command } });
    assert_eq!(g.interact(&g.person, invocation).await.code(), (403, Some(160_005)));
    let own = format!("{path}/messages/{message}");
    assert_eq!(chat.delete(&own, &g.person.token).await.code(), (403, Some(160_005)));
    chat.patch(&path, &f.owner.token, json!({ "archived": false })).await.ok();
    let edited = chat.patch(&own, &g.person.token, json!({ "content": "x" })).await;
    assert_eq!(edited.code(), (403, Some(160_005)));
    chat.delete(&own, &g.person.token).await.ok();
    assert_eq!(chat.delete(&path, &g.person.token).await.code(), (403, Some(50013)));
    chat.delete(&path, &f.owner.token).await.ok();
    assert_eq!(next(&mut bot, "THREAD_DELETE").await["id"], idle);

    // The person started a thread 80 minutes ago.
    let general = format!("/channels/{}", f.general);
    chat.patch(&general, &f.owner.token, json!({ "rate_limit_per_user": 3600 })).await.ok();
    for user in [&g.person, &f.owner, &f.owner] {
        start(&g, &f.general, user).await;
    }
    let second = json!({ "name": "second", "type": 11 });
    let slowed = chat.post(&format!("{general}/threads"), &g.person.token, second).await;
    assert_eq!(slowed.code(), (429, Some(20016)));
}

#[tokio::test]
async fn a_thread_from_a_message_survives_a_kill() {
    let data = tempfile::tempdir().unwrap();
    let process = Process::start(data.path()).await;
    let (ann, ben, guild) = process.seed().await;
    let id = text(&process.send_message(&guild, &ann, "question").await["id"]);
    let message = format!("v10/channels/{}/messages/{id}", guild.channel);
    let (start, name) = (format!("{message}/threads"), json!({ "name": "answers" }));
    assert_eq!(process.call_ok("POST", &start, &ann.token, name.clone()).await["id"], id);
    let thread = format!("v10/channels/{id}");
    process.call_ok("POST", &format!("{thread}/messages"), &ben.token, json!({ "content": "answer" })).await;
    let before = process.call_ok("GET", &thread, &ben.token, Value::Null).await;
    assert_eq!([&before["message_count"], &before["member_count"]], [1, 2]);
    process.kill();

    let process = Process::start(data.path()).await;
    assert_eq!(process.call_ok("GET", &thread, &ben.token, Value::Null).await, before);
    assert_eq!(process.call_ok("GET", &message, &ben.token, Value::Null).await["thread"]["name"], "answers");
    process.send_message(&guild, &ann, "the owner is back").await;
    assert_eq!(process.call("POST", &start, &ann.token, name).await.1["code"], 160_004);
}

#[tokio::test]
async fn rejoining_a_guild_restores_no_thread_membership_after_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let process = Process::start(data.path()).await;
    let (ann, ben, guild) = process.seed().await;
    let cleo = process.create_user("cleo").await;
    process.join(&guild, &cleo).await;
    let start = format!("v10/channels/{}/threads", guild.channel);
    let thread = process.call_ok("POST", &start, &ann.token, json!({ "name": "topic", "type": 11 })).await;
    let members = format!("v10/channels/{}/thread-members", text(&thread["id"]));
    for user in [&ben, &cleo] {
        process.call_ok("PUT", &format!("{members}/@me"), &user.token, Value::Null).await;
    }

    let leave = format!("v10/users/@me/guilds/{}", guild.id);
    process.call_ok("DELETE", &leave, &ben.token, Value::Null).await;
    let kick = format!("v10/guilds/{}/members/{}", guild.id, cleo.id);
    process.call_ok("DELETE", &kick, &ann.token, Value::Null).await;
    for user in [&ben, &cleo] {
        process.join(&guild, user).await;
    }
    process.kill();

    let process = Process::start(data.path()).await;
    let listed = process.call_ok("GET", &members, &ann.token, Value::Null).await;
    let users = listed.as_array().unwrap().iter().map(|member| text(&member["user_id"]));
    assert_eq!(Vec::from_iter(users), [ann.id]);
}

#[tokio::test]
async fn rejoining_restores_no_thread_membership_that_an_earlier_release_kept() {
    let data = tempfile::tempdir().unwrap();
    let process = Process::start(data.path()).await;
    let (ann, ben, guild) = process.seed().await;
    let start = format!("v10/channels/{}/threads", guild.channel);
    let thread = process.call_ok("POST", &start, &ann.token, json!({ "name": "topic", "type": 11 })).await;
    let members = format!("v10/channels/{}/thread-members", text(&thread["id"]));
    process.call_ok("PUT", &format!("{members}/@me"), &ben.token, Value::Null).await;
    process.kill();

    // As 0.2.0 removes a member.
    let clock = host().clock;
    let options =
        Options { data: data.path().into(), clock: clock.clone(), seed: 7, plants: Default::default() };
    let open = move || Files::new(options).open(SET, config().shards, SCHEMA).unwrap();
    let shards = tokio::task::spawn_blocking(open).await.unwrap();
    let guild_id = guild.id.parse().unwrap();
    let leave = Batch::new(hk_guild(guild_id), vec![ops::member_delete(guild_id, ben.id.parse().unwrap())]);
    shards.of(leave.hk).commit(leave, clock.now() + HANG).await.unwrap();

    let process = Process::start(data.path()).await;
    process.join(&guild, &ben).await;
    process.kill();

    let process = Process::start(data.path()).await;
    let listed = process.call_ok("GET", &members, &ann.token, Value::Null).await;
    let users = listed.as_array().unwrap().iter().map(|member| text(&member["user_id"]));
    assert_eq!(Vec::from_iter(users), [ann.id]);
}
