//! Timeouts, ban reasons, role management and names.

use std::time::{SystemTime, UNIX_EPOCH};

use seawall_chat::model::iso;
use seawall_policy::Wall;
use serde_json::{Value, json};

use crate::rest_bodies::field_errors;
use crate::rest_support::{Account, ApiResponse, Chat, Fixture, setup, text};

const ADMINISTRATOR: u64 = 1 << 3;
const BAN_MEMBERS: u64 = 1 << 2;
const MANAGE_ROLES: u64 = 1 << 28;
const MODERATE_MEMBERS: u64 = 1 << 40;
const FORBIDDEN: (u16, Option<u64>) = (403, Some(50013));

fn in_days(days: i64) -> Value {
    let now = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap();
    json!(iso(Wall(now + days * 86_400_000)))
}

async fn time_out(
    chat: &Chat,
    fixture: &Fixture,
    by: &Account,
    target: &Account,
    until: &Value,
) -> ApiResponse {
    let path = format!("/guilds/{}/members/{}", fixture.guild, target.id);
    chat.patch(&path, &by.token, json!({ "communication_disabled_until": until })).await
}

#[tokio::test]
async fn timed_out_member_can_only_read() {
    let (chat, fixture) = setup().await;
    let (owner, member, guild) = (&fixture.owner, &fixture.member, &fixture.guild);
    fixture.grant(&chat, member, BAN_MEMBERS).await;
    let channel = format!("/channels/{}", fixture.general);
    let message = format!("{channel}/messages/{}", chat.send(&fixture.general, &member.token, "mine").await);
    let reaction = format!("{message}/reactions/%F0%9F%94%A5/@me");
    chat.put(&reaction, &owner.token, Value::Null).await.ok();
    let actions = [
        ("POST", format!("{channel}/messages"), json!({ "content": "x" })),
        ("PATCH", message.clone(), json!({ "content": "x" })),
        ("PUT", reaction, Value::Null),
        ("POST", format!("{channel}/typing"), Value::Null),
        ("POST", format!("{channel}/invites"), json!({})),
        ("PATCH", format!("/guilds/{guild}/members/@me"), json!({ "nick": "x" })),
        ("GET", format!("/guilds/{guild}/bans"), Value::Null),
    ];
    // An expired timeout is a timestamp in the past.
    for (until, is_active) in
        [(in_days(1), true), (in_days(-1), false), (in_days(2), true), (Value::Null, false)]
    {
        let updated = time_out(&chat, &fixture, owner, member, &until).await.ok();
        assert_eq!(updated.get("communication_disabled_until"), Some(&until));
        for (method, path, body) in &actions {
            let response = chat.call(method, path, &member.token, body.clone()).await;
            assert!(
                if is_active { response.code() == FORBIDDEN } else { response.status < 300 },
                "{path} {response:?}"
            );
        }
        chat.get(&message, &member.token).await.ok();
    }
}

#[tokio::test]
async fn timeout_survives_leaving_and_rejoining() {
    let (chat, fixture) = setup().await;
    let (member, until) = (&fixture.member, in_days(1));
    time_out(&chat, &fixture, &fixture.owner, member, &until).await.ok();
    let invites = format!("/channels/{}/invites", fixture.general);
    let invite = chat.post(&invites, &fixture.owner.token, json!({})).await.ok();
    chat.delete(&format!("/users/@me/guilds/{}", fixture.guild), &member.token).await.ok();
    chat.post(&format!("/invites/{}", text(&invite["code"])), &member.token, Value::Null).await.ok();
    let messages = format!("/channels/{}/messages", fixture.general);
    assert_eq!(chat.post(&messages, &member.token, json!({ "content": "x" })).await.code(), FORBIDDEN);
}

#[tokio::test]
async fn timeout_needs_moderate_members_and_exempts_administrators() {
    let (chat, fixture) = setup().await;
    let (owner, moderator, target, until) = (&fixture.owner, &fixture.member, &fixture.outsider, in_days(1));
    fixture.join(&chat, target).await;
    assert_eq!(time_out(&chat, &fixture, moderator, target, &until).await.code(), FORBIDDEN);
    fixture.grant(&chat, moderator, MODERATE_MEMBERS).await;
    time_out(&chat, &fixture, moderator, target, &until).await.ok();
    assert_eq!(time_out(&chat, &fixture, target, target, &Value::Null).await.code(), FORBIDDEN);
    assert_eq!(time_out(&chat, &fixture, moderator, owner, &until).await.code(), FORBIDDEN);
    for invalid in [in_days(29), json!("tomorrow"), json!(5)] {
        let response = time_out(&chat, &fixture, moderator, target, &invalid).await;
        assert_eq!(field_errors(&response)[0].0, "communication_disabled_until");
    }
    fixture.grant(&chat, target, ADMINISTRATOR).await;
    chat.send(&fixture.general, &target.token, "exempt").await;
    assert_eq!(time_out(&chat, &fixture, owner, target, &in_days(2)).await.code(), FORBIDDEN);
}

#[tokio::test]
async fn ban_stores_audit_log_reason() {
    let (chat, fixture) = setup().await;
    let (owner, bans) = (&fixture.owner.token, format!("/guilds/{}/bans", fixture.guild));
    let path = format!("{bans}/{}", fixture.member.id);
    let ban = async |reason: &str| {
        let headers = format!("Authorization: Bot {owner}\r\nX-Audit-Log-Reason: {reason}\r\n");
        chat.raw("PUT", &format!("/api/v10{path}"), &headers, b"").await
    };
    for invalid in ["x".repeat(513).as_str(), "%FF", "a%00b"] {
        assert_eq!(field_errors(&ban(invalid).await)[0].0, "reason");
    }
    assert_eq!(ban("spam%20%F0%9F%94%A5+more").await.status, 204);
    assert_eq!(chat.get(&path, owner).await.ok()["reason"], "spam 🔥+more");
    assert_eq!(chat.get(&bans, owner).await.ok()[0]["reason"], "spam 🔥+more");
}

#[tokio::test]
async fn role_lists_may_include_unchanged_roles() {
    let (chat, fixture) = setup().await;
    let (guild, member) = (&fixture.guild, &fixture.member.token);
    let roles = format!("/guilds/{guild}/roles");
    let top = fixture.grant(&chat, &fixture.member, MANAGE_ROLES).await;
    let low = fixture.grant(&chat, &fixture.owner, 0).await;
    chat.patch(&roles, &fixture.owner.token, json!([{ "id": top, "position": 5 }])).await.ok();
    let position = async || chat.get(&format!("{roles}/{low}"), member).await.ok()["position"].clone();

    let rejected = json!([{ "id": low, "position": 2 }, { "id": top, "position": 6 }]);
    assert_eq!(chat.patch(&roles, member, rejected).await.code(), FORBIDDEN);
    assert_eq!(position().await, 1, "a rejected request changes nothing");
    // discord.js sends every role, in both requests.
    let all =
        json!([{ "id": guild, "position": 0 }, { "id": low, "position": 2 }, { "id": top, "position": 5 }]);
    chat.patch(&roles, member, all).await.ok();
    assert_eq!(position().await, 2);
    let path = format!("/guilds/{guild}/members/{}", fixture.member.id);
    let updated = chat.patch(&path, member, json!({ "roles": [guild, top, low] })).await.ok();
    assert_eq!(updated["roles"], json!([top, low]));
}

#[tokio::test]
async fn manager_reorders_only_lower_roles_that_share_a_position() {
    let (chat, fixture) = setup().await;
    let roles = format!("/guilds/{}/roles", fixture.guild);
    let top = fixture.grant(&chat, &fixture.owner, 0).await;
    let own = fixture.grant(&chat, &fixture.member, MANAGE_ROLES).await;
    let older = fixture.grant(&chat, &fixture.owner, 0).await;
    let newer = fixture.grant(&chat, &fixture.owner, 0).await;

    for (positions, status) in [
        ([3, 4, 2, 1], 403),
        ([4, 2, 3, 1], 403),
        ([1, 4, 3, 2], 403),
        ([9, 8, 1, 2], 403),
        ([4, 3, 1, 2], 200),
    ] {
        let pairs = [&top, &own, &older, &newer].into_iter().zip(positions);
        let body = pairs.map(|(id, position)| json!({ "id": id, "position": position })).collect();
        assert_eq!(chat.patch(&roles, &fixture.member.token, body).await.status, status, "{positions:?}");
    }
    assert_eq!(chat.get(&format!("{roles}/{newer}"), &fixture.member.token).await.ok()["position"], 2);
}

#[tokio::test]
async fn names_follow_discords_rules() {
    let (chat, fixture) = setup().await;
    let token = &fixture.owner.token;
    for name in ["everyone", "Here", " here ", "a@b", "a#b", "a:b", "a```b", "a\u{200B}b", " a ", "   "] {
        let body = json!({ "username": name });
        assert_eq!(
            field_errors(&chat.patch("/users/@me", token, body.clone()).await)[0].0,
            "username",
            "{name}"
        );
        assert_eq!(field_errors(&chat.admin("POST", "/users", body).await)[0].0, "username", "{name}");
    }
    let rename =
        async |token: &str, name: &str| chat.patch("/users/@me", token, json!({ "username": name })).await;
    assert_eq!(field_errors(&rename(token, "MyDiscordBot").await)[0].0, "username");
    assert_eq!(rename(token, "  two   words ").await.ok()["username"], "two words");
    // The operator may use the word, and a name that a user already has stays valid.
    rename(&chat.user("discord-bridge").await.token, "discord-bridge").await.ok();
    let path = format!("/guilds/{}", fixture.guild);
    let nick = chat.patch(&format!("{path}/members/@me"), token, json!({ "nick": " a  b " })).await.ok();
    assert_eq!(nick["nick"], "a b");
    assert_eq!(field_errors(&chat.patch(&path, token, json!({ "name": " x " })).await)[0].0, "name");
}
