//! Message rules from Discord's documentation: mentions and flags on edits, pins, slow mode.

use serde_json::{Value, json};

use crate::rest_making::{chat, text, world};
use seawall_testkit::wait::eventually;

const SUPPRESS_EMBEDS: u64 = 1 << 2;
const SUPPRESS_NOTIFICATIONS: u64 = 1 << 12;

#[tokio::test]
async fn allowed_mentions_apply_to_edits() {
    let chat = chat().await;
    let world = world(&chat).await;
    let (me, member) = (&world.owner.token, &world.member.id);
    let path = format!("/channels/{}/messages/{}", world.general, chat.say(&world.general, me, "x").await);
    for (allowed, users, everyone) in [
        (json!({ "parse": [] }), 0, false),
        (json!({ "users": [member] }), 1, false),
        (json!({ "parse": ["everyone"], "users": [] }), 0, true),
        (Value::Null, 1, true),
    ] {
        let body = json!({ "content": format!("@everyone <@{member}>"), "allowed_mentions": allowed });
        let edited = chat.call("PATCH", &path, me, body).await.ok();
        let found = (edited["mentions"].as_array().unwrap().len(), &edited["mention_everyone"]);
        assert_eq!(found, (users, &json!(everyone)), "{allowed}");
    }
}

#[tokio::test]
async fn suppressed_embeds_are_hidden_until_the_flag_is_cleared() {
    let chat = chat().await;
    let world = world(&chat).await;
    let (me, messages) = (&world.owner.token, format!("/channels/{}/messages", world.general));
    let body = json!({ "embeds": [{ "title": "t" }], "flags": SUPPRESS_NOTIFICATIONS });
    let path = format!("{messages}/{}", text(&chat.call("POST", &messages, me, body).await.ok()["id"]));
    for (flags, embeds) in [(SUPPRESS_EMBEDS, 0), (0, 1)] {
        let edited = chat.call("PATCH", &path, me, json!({ "flags": flags })).await.ok();
        for message in [edited, chat.get(&path, me).await.ok()] {
            assert_eq!(message["embeds"].as_array().unwrap().len(), embeds);
            assert_eq!(message["flags"], flags | SUPPRESS_NOTIFICATIONS);
        }
    }
}

#[tokio::test]
async fn pins_are_paged_by_the_time_of_pinning() {
    const PIN_MESSAGES: u64 = 1 << 51;
    let chat = chat().await;
    let world = world(&chat).await;
    world.grant(&chat, &world.member, PIN_MESSAGES).await;
    let (me, pins) = (&world.member.token, format!("/channels/{}/messages/pins", world.general));
    let (older, newer) = (chat.say(&world.general, me, "a").await, chat.say(&world.general, me, "b").await);
    chat.call("PUT", &format!("{pins}/{newer}"), me, Value::Null).await.ok();
    eventually("the two pins have different times", async || {
        for method in ["DELETE", "PUT"] {
            chat.call(method, &format!("{pins}/{older}"), me, Value::Null).await.ok();
        }
        let items = &chat.get(&pins, me).await.ok()["items"];
        items[0]["pinned_at"] != items[1]["pinned_at"]
    })
    .await;
    let first = chat.get(&format!("{pins}?limit=1"), me).await.ok();
    assert_eq!((first["items"].as_array().unwrap().len(), &first["has_more"]), (1, &json!(true)));
    assert_eq!(first["items"][0]["message"]["id"], older);
    let before = text(&first["items"][0]["pinned_at"]).replace('+', "%2B");
    let second = chat.get(&format!("{pins}?limit=1&before={before}"), me).await.ok();
    assert_eq!((&second["items"][0]["message"]["id"], &second["has_more"]), (&json!(newer), &json!(false)));
}

#[tokio::test]
async fn slow_mode_spares_bots_and_bypass_slowmode() {
    const BYPASS_SLOWMODE: u64 = 1 << 52;
    let chat = chat().await;
    let world = world(&chat).await;
    let channel = world.channel(&chat, json!({ "name": "slow", "rate_limit_per_user": 21_600 })).await;
    let human = chat.human("human").await;
    world.join(&chat, &human).await;
    world.grant(&chat, &human, BYPASS_SLOWMODE).await;
    for token in [&world.member.token, &world.member.token, &human.token, &human.token] {
        chat.say(&channel, token, "again").await;
    }
    let history = chat.get(&format!("/channels/{channel}/messages"), &human.token).await.ok();
    assert_eq!(history.as_array().unwrap().len(), 4);
}

#[tokio::test]
async fn there_are_no_burst_reactions() {
    let chat = chat().await;
    let world = world(&chat).await;
    let me = &world.owner.token;
    let message = chat.say(&world.general, me, "x").await;
    let path = format!("/channels/{}/messages/{message}/reactions/%F0%9F%94%A5", world.general);
    chat.call("PUT", &format!("{path}/@me"), me, Value::Null).await.ok();
    assert_eq!(chat.get(&format!("{path}?type=0"), me).await.ok()[0]["id"], world.owner.id);
    assert_eq!(chat.get(&format!("{path}?type=1"), me).await.ok(), json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn search_leaves_out_nsfw_channels_unless_asked() {
    let chat = chat().await;
    let world = world(&chat).await;
    let me = &world.owner.token;
    let nsfw = world.channel(&chat, json!({ "name": "nsfw", "nsfw": true })).await;
    chat.say(&nsfw, me, "found").await;
    let path = format!("/guilds/{}/messages/search?content=found", world.guild);
    eventually("the message is indexed", async || {
        chat.get(&format!("{path}&include_nsfw=true"), me).await.json()["total_results"] == 1
    })
    .await;
    assert_eq!(chat.get(&path, me).await.ok()["total_results"], 0);
}
