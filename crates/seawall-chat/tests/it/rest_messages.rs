//! Message rules from Discord's documentation: mentions and flags on edits, pins, slow mode.

use serde_json::{Value, json};

use crate::rest_support::{setup, text};
use seawall_testkit::wait::eventually;

const SUPPRESS_EMBEDS: u64 = 1 << 2;
const SUPPRESS_NOTIFICATIONS: u64 = 1 << 12;

#[tokio::test]
async fn allowed_mentions_apply_to_edits() {
    let (chat, fixture) = setup().await;
    let (token, member) = (&fixture.owner.token, &fixture.member.id);
    let path =
        format!("/channels/{}/messages/{}", fixture.general, chat.send(&fixture.general, token, "x").await);
    for (allowed, users, everyone) in [
        (json!({ "parse": [] }), 0, false),
        (json!({ "users": [member] }), 1, false),
        (json!({ "parse": ["everyone"], "users": [] }), 0, true),
        (Value::Null, 1, true),
    ] {
        let body = json!({ "content": format!("@everyone <@{member}>"), "allowed_mentions": allowed });
        let edited = chat.patch(&path, token, body).await.ok();
        let actual = (edited["mentions"].as_array().unwrap().len(), &edited["mention_everyone"]);
        assert_eq!(actual, (users, &json!(everyone)), "{allowed}");
    }
}

#[tokio::test]
async fn suppressed_embeds_are_hidden_until_the_flag_is_cleared() {
    let (chat, fixture) = setup().await;
    let (token, messages) = (&fixture.owner.token, format!("/channels/{}/messages", fixture.general));
    let body = json!({ "embeds": [{ "title": "t" }], "flags": SUPPRESS_NOTIFICATIONS });
    let path = format!("{messages}/{}", text(&chat.post(&messages, token, body).await.ok()["id"]));
    for (flags, embeds) in [(SUPPRESS_EMBEDS, 0), (0, 1)] {
        let edited = chat.patch(&path, token, json!({ "flags": flags })).await.ok();
        for message in [edited, chat.get(&path, token).await.ok()] {
            assert_eq!(message["embeds"].as_array().unwrap().len(), embeds);
            assert_eq!(message["flags"], flags | SUPPRESS_NOTIFICATIONS);
        }
    }
}

#[tokio::test]
async fn pins_are_paged_by_pin_time() {
    const PIN_MESSAGES: u64 = 1 << 51;
    let (chat, fixture) = setup().await;
    fixture.grant(&chat, &fixture.member, PIN_MESSAGES).await;
    let (token, pins) = (&fixture.member.token, format!("/channels/{}/messages/pins", fixture.general));
    let (older, newer) =
        (chat.send(&fixture.general, token, "a").await, chat.send(&fixture.general, token, "b").await);
    chat.put(&format!("{pins}/{newer}"), token, Value::Null).await.ok();
    eventually("the two pins have different times", async || {
        for method in ["DELETE", "PUT"] {
            chat.call(method, &format!("{pins}/{older}"), token, Value::Null).await.ok();
        }
        let items = &chat.get(&pins, token).await.ok()["items"];
        items[0]["pinned_at"] != items[1]["pinned_at"]
    })
    .await;
    let first = chat.get(&format!("{pins}?limit=1"), token).await.ok();
    assert_eq!((first["items"].as_array().unwrap().len(), &first["has_more"]), (1, &json!(true)));
    assert_eq!(first["items"][0]["message"]["id"], older);
    let before = text(&first["items"][0]["pinned_at"]).replace('+', "%2B");
    let second = chat.get(&format!("{pins}?limit=1&before={before}"), token).await.ok();
    assert_eq!((&second["items"][0]["message"]["id"], &second["has_more"]), (&json!(newer), &json!(false)));
}

#[tokio::test]
async fn slow_mode_exempts_bots_and_bypass_slowmode() {
    const BYPASS_SLOWMODE: u64 = 1 << 52;
    let (chat, fixture) = setup().await;
    let channel = fixture.channel(&chat, json!({ "name": "slow", "rate_limit_per_user": 21_600 })).await;
    let human = chat.human("human").await;
    fixture.join(&chat, &human).await;
    fixture.grant(&chat, &human, BYPASS_SLOWMODE).await;
    for token in [&fixture.member.token, &fixture.member.token, &human.token, &human.token] {
        chat.send(&channel, token, "again").await;
    }
    let history = chat.get(&format!("/channels/{channel}/messages"), &human.token).await.ok();
    assert_eq!(history.as_array().unwrap().len(), 4);
}

#[tokio::test]
async fn burst_reaction_list_is_empty() {
    let (chat, fixture) = setup().await;
    let token = &fixture.owner.token;
    let message = chat.send(&fixture.general, token, "x").await;
    let path = format!("/channels/{}/messages/{message}/reactions/%F0%9F%94%A5", fixture.general);
    chat.put(&format!("{path}/@me"), token, Value::Null).await.ok();
    assert_eq!(chat.get(&format!("{path}?type=0"), token).await.ok()[0]["id"], fixture.owner.id);
    assert_eq!(chat.get(&format!("{path}?type=1"), token).await.ok(), json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn search_excludes_nsfw_channels_by_default() {
    let (chat, fixture) = setup().await;
    let token = &fixture.owner.token;
    let nsfw = fixture.channel(&chat, json!({ "name": "nsfw", "nsfw": true })).await;
    chat.send(&nsfw, token, "found").await;
    let path = format!("/guilds/{}/messages/search?content=found", fixture.guild);
    eventually("the message is indexed", async || {
        chat.get(&format!("{path}&include_nsfw=true"), token).await.json()["total_results"] == 1
    })
    .await;
    assert_eq!(chat.get(&path, token).await.ok()["total_results"], 0);
}
