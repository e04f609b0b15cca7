//! Tests of retention policies and account deletion, as REST and gateway clients see them.

use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::Host;
use seawall_testkit::clock::TestClock;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use crate::gateway_support::{ALL_INTENTS, Client, TestUser};
use crate::rest_support::{Account, Chat, Fixture, fixture, host, no_limits, setup, start, text};

const DAY: Duration = Duration::from_secs(86_400);
const ALMOST_A_DAY: Duration = Duration::from_secs(86_400 - 1800);
/// Long enough for a policy to be due again, and too short to be taken for a wrong clock.
const NEXT_SWEEP: Duration = Duration::from_secs(5400);
const THUMBS_UP: &str = "%F0%9F%91%8D";

async fn setup_with_clock() -> (Chat, Fixture, Arc<TestClock>) {
    let clock = TestClock::new();
    let chat = start(no_limits(), Host { clock: clock.clone(), ..host() }).await;
    let fixture = fixture(&chat).await;
    fixture.allow_direct(&chat).await;
    (chat, fixture, clock)
}

async fn session(chat: &Chat, account: &Account) -> Client {
    let user = TestUser { id: account.id.clone(), token: account.token.clone() };
    Client::identified(chat.addr, &user, ALL_INTENTS).await
}

/// Waits until a channel has exactly these messages, oldest first.
async fn wait_for_history(chat: &Chat, channel: &str, reader: &Account, expected: &[&str]) {
    eventually(&format!("the history is {expected:?}"), async || {
        let page = chat.get(&format!("/channels/{channel}/messages?limit=100"), &reader.token).await.ok();
        page.as_array().unwrap().iter().rev().map(|m| text(&m["content"])).eq(expected.iter().copied())
    })
    .await;
}

async fn wait_for_hits(chat: &Chat, f: &Fixture, word: &str, hits: u64) {
    eventually(&format!("search finds {word} {hits} times"), async || {
        let found =
            chat.get(&format!("/guilds/{}/messages/search?content={word}", f.guild), &f.owner.token).await;
        found.status == 200 && found.json()["total_results"] == hits
    })
    .await;
}

async fn set_days(chat: &Chat, path: &str, caller: &Account, days: Value) {
    let body = json!({ "days": days });
    assert_eq!(chat.put(path, &caller.token, body.clone()).await.ok(), body);
    assert_eq!(chat.get(path, &caller.token).await.ok(), body);
}

async fn wait_until_erased(chat: &Chat, user: &Account) {
    let path = format!("/deletions/{}", user.id);
    eventually("the account is erased", async || chat.admin_get(&path).await.ok()["state"] == "done").await;
}

#[tokio::test]
async fn expired_messages_leave_history_pins_replies_search_and_clients() {
    let (chat, f, clock) = setup_with_clock().await;
    let (owner, messages) = (&f.owner.token, format!("/channels/{}/messages", f.general));
    let mut old = Vec::new();
    for _ in 0..102 {
        old.push(chat.send(&f.general, &f.member.token, "ancient").await);
    }
    chat.put(&format!("{messages}/{}/reactions/{THUMBS_UP}/@me", old[0]), owner, Value::Null).await.ok();
    chat.put(&format!("/channels/{}/pins/{}", f.general, old[0]), owner, Value::Null).await.ok();
    chat.send(&f.direct, &f.member.token, "private").await;
    wait_for_hits(&chat, &f, "ancient", 102).await;
    clock.advance_wall(DAY * 2);
    let reply = json!({ "content": "reply", "message_reference": { "message_id": old[0] } });
    let reply = text(&chat.post(&messages, owner, reply).await.ok()["id"]);
    clock.advance_wall(DAY * 6 + ALMOST_A_DAY);

    let mut client = session(&chat, &f.member).await;
    let policy = format!("/guilds/{}/retention", f.guild);
    assert_eq!(chat.get(&policy, &f.member.token).await.ok(), json!({ "days": null }));
    set_days(&chat, &policy, &f.owner, 7.into()).await;
    assert_eq!(client.next_dispatch("MESSAGE_DELETE_BULK").await["ids"], json!(old[..100]));
    assert_eq!(client.next_dispatch("CHANNEL_PINS_UPDATE").await["last_pin_timestamp"], Value::Null);
    assert_eq!(client.next_dispatch("MESSAGE_DELETE_BULK").await["ids"], json!(old[100..]));
    wait_for_history(&chat, &f.general, &f.owner, &["reply"]).await;
    wait_for_hits(&chat, &f, "ancient", 0).await;
    assert_eq!(chat.get(&format!("/channels/{}/pins", f.general), owner).await.ok(), json!([]));
    let reply = chat.get(&format!("{messages}/{reply}"), owner).await.ok();
    assert_eq!(
        (&reply["referenced_message"], &reply["message_reference"]["message_id"]),
        (&Value::Null, &json!(old[0]))
    );
    wait_for_history(&chat, &f.direct, &f.member, &["private"]).await;

    // The policy stays in force. Setting any other one wakes the job, which would otherwise take a minute.
    chat.send(&f.general, owner, "recent").await;
    clock.advance_wall(NEXT_SWEEP);
    set_days(&chat, "/users/@me/retention", &f.outsider, Value::Null).await;
    wait_for_history(&chat, &f.general, &f.owner, &["recent"]).await;
}

#[tokio::test]
async fn shortest_policy_wins_and_an_accounts_follows_it_into_dms_and_former_guilds() {
    let (chat, f, clock) = setup_with_clock().await;
    for (age, wait) in [("old", DAY * 20), ("middle", DAY * 9), ("new", DAY * 4 + ALMOST_A_DAY)] {
        chat.send(&f.general, &f.owner.token, &format!("owner {age}")).await;
        chat.send(&f.general, &f.member.token, &format!("member {age}")).await;
        chat.send(&f.direct, &f.member.token, age).await;
        clock.advance_wall(wait);
    }
    chat.delete(&format!("/users/@me/guilds/{}", f.guild), &f.member.token).await.ok();
    let mut client = session(&chat, &f.member).await;
    set_days(&chat, "/users/@me/retention", &f.owner, 100.into()).await;
    set_days(&chat, "/users/@me/retention", &f.member, 5.into()).await;
    chat.admin("PUT", &format!("/guilds/{}/retention", f.guild), json!({ "days": 20 })).await.ok();
    wait_for_history(&chat, &f.general, &f.owner, &["owner middle", "owner new", "member new"]).await;
    wait_for_history(&chat, &f.direct, &f.member, &["new"]).await;
    assert_eq!(client.next_dispatch("MESSAGE_DELETE").await["channel_id"], f.direct);

    // A later sweep continues where this one ended.
    clock.advance_wall(NEXT_SWEEP);
    set_days(&chat, "/users/@me/retention", &f.outsider, Value::Null).await;
    wait_for_history(&chat, &f.general, &f.owner, &["owner middle", "owner new"]).await;
}

#[tokio::test]
async fn policies_wait_while_the_clock_is_ahead_and_apply_after_its_correction() {
    const OWN_POLICY: &str = "/users/@me/retention";
    let (chat, f, clock) = setup_with_clock().await;
    let marker = async || {
        let body = json!({ "name": "marker" });
        let guild = text(&chat.post("/guilds", &f.outsider.token, body.clone()).await.ok()["id"]);
        let path = format!("/guilds/{guild}/channels");
        let channel = text(&chat.post(&path, &f.outsider.token, body).await.ok()["id"]);
        chat.send(&channel, &f.outsider.token, "marker").await;
        (guild, channel)
    };
    let (other_guild, guild_marker) = marker().await;
    let (_, account_marker) = marker().await;

    chat.send(&f.general, &f.owner.token, "young").await;
    chat.send(&f.direct, &f.member.token, "young").await;
    clock.advance_wall(ALMOST_A_DAY);
    set_days(&chat, &format!("/guilds/{}/retention", f.guild), &f.owner, 1.into()).await;
    set_days(&chat, OWN_POLICY, &f.member, 1.into()).await;

    // A new policy queues behind those that are due, so each job has seen them once its marker is gone.
    clock.advance_wall(DAY * 46);
    set_days(&chat, &format!("/guilds/{other_guild}/retention"), &f.outsider, 2.into()).await;
    wait_for_history(&chat, &guild_marker, &f.outsider, &[]).await;
    set_days(&chat, OWN_POLICY, &f.outsider, 2.into()).await;
    wait_for_history(&chat, &account_marker, &f.outsider, &[]).await;
    for channel in [&f.general, &f.direct] {
        wait_for_history(&chat, channel, &f.member, &["young"]).await;
    }
    let log = chat.get(&format!("/guilds/{}/audit-logs", f.guild), &f.owner.token).await.ok();
    assert!(!log["audit_log_entries"].as_array().unwrap().is_empty());

    clock.rewind_wall((DAY * 46).saturating_sub(NEXT_SWEEP));
    set_days(&chat, OWN_POLICY, &f.owner, Value::Null).await;
    for channel in [&f.general, &f.direct] {
        wait_for_history(&chat, channel, &f.member, &[]).await;
    }
}

#[tokio::test]
async fn invalid_or_unauthorized_requests_change_nothing() {
    let (chat, f) = setup().await;
    let policy = format!("/guilds/{}/retention", f.guild);
    for body in [
        json!({}),
        json!({ "days": 0 }),
        json!({ "days": -1 }),
        json!({ "days": "soon" }),
        json!({ "days": 36_501 }),
    ] {
        assert_eq!(
            chat.put(&policy, &f.owner.token, body.clone()).await.code(),
            (400, Some(50035)),
            "{body}"
        );
    }
    // MANAGE_GUILD and MANAGE_MESSAGES.
    f.grant(&chat, &f.member, 1 << 5 | 1 << 13).await;
    assert_eq!(chat.put(&policy, &f.member.token, json!({ "days": 1 })).await.code(), (403, Some(50013)));
    assert_eq!(chat.admin_get(&policy).await.ok(), json!({ "days": null }));
    assert_eq!(chat.admin_get("/guilds/5/retention").await.code(), (404, Some(10004)));
    assert_eq!(
        chat.admin("PUT", "/users/5/retention", json!({ "days": 1 })).await.code(),
        (404, Some(10013))
    );
    assert_eq!(chat.admin("DELETE", "/users/5", Value::Null).await.code(), (404, Some(10013)));
    let with_password = chat.post("/users/@me/delete", &f.member.token, json!({ "password": "x" })).await;
    assert_eq!(with_password.code(), (400, Some(50035)));
    assert_eq!(chat.admin_get("/deletions").await.ok(), json!([]));
}

#[tokio::test]
async fn deleted_account_is_erased_and_what_others_wrote_stays() {
    let (chat, f) = setup().await;
    let (friend, messages) = (chat.human("friend").await, format!("/channels/{}/messages", f.general));
    f.join(&chat, &friend).await;
    let direct =
        chat.post("/users/@me/channels", &friend.token, json!({ "recipient_id": f.member.id })).await.ok();
    let direct = text(&direct["id"]);
    let question =
        format!("/channels/{direct}/messages/{}", chat.send(&direct, &friend.token, "question").await);
    chat.put(&format!("{question}/reactions/{THUMBS_UP}/@me"), &f.member.token, Value::Null).await.ok();
    chat.send(&direct, &f.member.token, "answer").await;
    chat.send(&f.general, &f.member.token, "secret").await;
    let kept = chat.send(&f.general, &f.owner.token, &format!("hello <@{}>", f.member.id)).await;
    for user in [&f.owner, &f.member] {
        chat.put(&format!("{messages}/{kept}/reactions/{THUMBS_UP}/@me"), &user.token, Value::Null)
            .await
            .ok();
    }
    wait_for_hits(&chat, &f, "secret", 1).await;
    let mut own = session(&chat, &f.member).await;
    let (mut owners, mut friends) = (session(&chat, &f.owner).await, session(&chat, &friend).await);

    assert_eq!(chat.post("/users/@me/delete", &f.member.token, json!({})).await.status, 204);
    assert_eq!(chat.get("/users/@me/guilds", &f.member.token).await.status, 401);
    assert_eq!(own.wait_closed().await, 4004);
    assert_eq!(friends.next_dispatch("CHANNEL_UPDATE").await["id"], direct);
    assert_eq!(owners.next_dispatch("GUILD_MEMBER_REMOVE").await["user"]["id"], f.member.id);
    owners.next_dispatch("MESSAGE_DELETE").await;
    assert_eq!(owners.next_dispatch("MESSAGE_UPDATE").await["mentions"], json!([]));
    assert_eq!(owners.next_dispatch("MESSAGE_REACTION_REMOVE").await["user_id"], f.member.id);
    wait_until_erased(&chat, &f.member).await;
    wait_for_hits(&chat, &f, "secret", 0).await;
    let history = chat.get(&messages, &f.owner.token).await.ok();
    assert_eq!((history.as_array().unwrap().len(), &history[0]["reactions"][0]["count"]), (1, &json!(1)));
    let directs = chat.get("/users/@me/channels", &friend.token).await.ok();
    assert_eq!(directs[0]["recipients"][0]["username"], "Deleted User");
    wait_for_history(&chat, &direct, &friend, &["question"]).await;
    assert_eq!(chat.get(&question, &friend.token).await.ok()["reactions"], Value::Null);
    let again = chat.admin("DELETE", &format!("/users/{}", f.member.id), Value::Null).await.ok();
    assert_eq!((&again["state"], &again["messages"]), (&json!("done"), &json!(2)));
    assert_ne!(chat.user("member").await.id, f.member.id, "the name is free");
}

#[tokio::test]
async fn guild_owner_is_deleted_only_if_the_operator_transfers_its_guilds() {
    let (chat, f) = setup().await;
    let alone = text(&chat.post("/guilds", &f.owner.token, json!({ "name": "alone" })).await.ok()["id"]);
    f.join(&chat, &f.outsider).await;
    f.grant(&chat, &f.outsider, 0).await;
    let path = format!("/users/{}", f.owner.id);
    assert_eq!(chat.post("/users/@me/delete", &f.owner.token, json!({})).await.code(), (400, Some(40011)));
    assert_eq!(chat.admin("DELETE", &path, Value::Null).await.code(), (400, Some(40011)));
    chat.admin("DELETE", &format!("{path}?transfer_guilds=true"), Value::Null).await.ok();
    wait_until_erased(&chat, &f.owner).await;
    eventually("the member with a role owns the guild, and the other guild is gone", async || {
        let guild = chat.get(&format!("/guilds/{}?with_counts=true", f.guild), &f.member.token).await.ok();
        let is_gone = chat.admin_get(&format!("/guilds/{alone}/retention")).await.status == 404;
        guild["owner_id"] == f.outsider.id && guild["approximate_member_count"] == 2 && is_gone
    })
    .await;
}
