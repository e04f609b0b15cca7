//! Timeouts, ban reasons, role management and names.

use std::time::{SystemTime, UNIX_EPOCH};

use seawall_chat::model::iso;
use seawall_policy::Wall;
use serde_json::{Value, json};

use crate::rest_bodies::wrong;
use crate::rest_making::{Answer, Chat, Person, World, chat, text, world};

const ADMINISTRATOR: u64 = 1 << 3;
const BAN_MEMBERS: u64 = 1 << 2;
const MANAGE_ROLES: u64 = 1 << 28;
const MODERATE_MEMBERS: u64 = 1 << 40;
const FORBIDDEN: (u16, Option<u64>) = (403, Some(50013));

fn in_days(days: i64) -> Value {
    let now = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap();
    json!(iso(Wall(now + days * 86_400_000)))
}

async fn time_out(chat: &Chat, world: &World, by: &Person, target: &Person, until: &Value) -> Answer {
    let path = format!("/guilds/{}/members/{}", world.guild, target.id);
    chat.call("PATCH", &path, &by.token, json!({ "communication_disabled_until": until })).await
}

#[tokio::test]
async fn a_timed_out_member_can_only_read() {
    let chat = chat().await;
    let world = world(&chat).await;
    let (owner, member, guild) = (&world.owner, &world.member, &world.guild);
    world.grant(&chat, member, BAN_MEMBERS).await;
    let channel = format!("/channels/{}", world.general);
    let message = format!("{channel}/messages/{}", chat.say(&world.general, &member.token, "mine").await);
    let reaction = format!("{message}/reactions/%F0%9F%94%A5/@me");
    chat.call("PUT", &reaction, &owner.token, Value::Null).await.ok();
    let actions = [
        ("POST", format!("{channel}/messages"), json!({ "content": "x" })),
        ("PATCH", message.clone(), json!({ "content": "x" })),
        ("PUT", reaction, Value::Null),
        ("POST", format!("{channel}/typing"), Value::Null),
        ("POST", format!("{channel}/invites"), json!({})),
        ("PATCH", format!("/guilds/{guild}/members/@me"), json!({ "nick": "x" })),
        ("GET", format!("/guilds/{guild}/bans"), Value::Null),
    ];
    // A time in the past is what an expired timeout leaves behind.
    for (until, is_active) in
        [(in_days(1), true), (in_days(-1), false), (in_days(2), true), (Value::Null, false)]
    {
        let updated = time_out(&chat, &world, owner, member, &until).await.ok();
        assert_eq!(updated.get("communication_disabled_until"), Some(&until));
        for (method, path, body) in &actions {
            let answer = chat.call(method, path, &member.token, body.clone()).await;
            assert!(
                if is_active { answer.code() == FORBIDDEN } else { answer.status < 300 },
                "{path} {answer:?}"
            );
        }
        chat.get(&message, &member.token).await.ok();
    }
}

#[tokio::test]
async fn a_timeout_outlasts_leaving_and_joining_again() {
    let chat = chat().await;
    let world = world(&chat).await;
    let (member, until) = (&world.member, in_days(1));
    time_out(&chat, &world, &world.owner, member, &until).await.ok();
    let invites = format!("/channels/{}/invites", world.general);
    let invite = chat.call("POST", &invites, &world.owner.token, json!({})).await.ok();
    chat.call("DELETE", &format!("/users/@me/guilds/{}", world.guild), &member.token, Value::Null).await.ok();
    chat.call("POST", &format!("/invites/{}", text(&invite["code"])), &member.token, Value::Null).await.ok();
    let messages = format!("/channels/{}/messages", world.general);
    assert_eq!(
        chat.call("POST", &messages, &member.token, json!({ "content": "x" })).await.code(),
        FORBIDDEN
    );
}

#[tokio::test]
async fn a_timeout_needs_moderate_members_and_spares_administrators() {
    let chat = chat().await;
    let world = world(&chat).await;
    let (owner, moderator, target, until) = (&world.owner, &world.member, &world.outsider, in_days(1));
    world.join(&chat, target).await;
    assert_eq!(time_out(&chat, &world, moderator, target, &until).await.code(), FORBIDDEN);
    world.grant(&chat, moderator, MODERATE_MEMBERS).await;
    time_out(&chat, &world, moderator, target, &until).await.ok();
    assert_eq!(time_out(&chat, &world, target, target, &Value::Null).await.code(), FORBIDDEN);
    assert_eq!(time_out(&chat, &world, moderator, owner, &until).await.code(), FORBIDDEN);
    for invalid in [in_days(29), json!("tomorrow"), json!(5)] {
        let answer = time_out(&chat, &world, moderator, target, &invalid).await;
        assert_eq!(wrong(&answer)[0].0, "communication_disabled_until");
    }
    world.grant(&chat, target, ADMINISTRATOR).await;
    chat.say(&world.general, &target.token, "exempt").await;
    assert_eq!(time_out(&chat, &world, owner, target, &in_days(2)).await.code(), FORBIDDEN);
}

#[tokio::test]
async fn a_ban_keeps_its_reason() {
    let chat = chat().await;
    let world = world(&chat).await;
    let (owner, bans) = (&world.owner.token, format!("/guilds/{}/bans", world.guild));
    let path = format!("{bans}/{}", world.member.id);
    let ban = async |reason: &str| {
        let headers = format!("Authorization: Bot {owner}\r\nX-Audit-Log-Reason: {reason}\r\n");
        chat.raw("PUT", &format!("/api/v10{path}"), &headers, b"").await
    };
    for invalid in ["x".repeat(513).as_str(), "%FF", "a%00b"] {
        assert_eq!(wrong(&ban(invalid).await)[0].0, "reason");
    }
    assert_eq!(ban("spam%20%F0%9F%94%A5+more").await.status, 204);
    assert_eq!(chat.get(&path, owner).await.ok()["reason"], "spam 🔥+more");
    assert_eq!(chat.get(&bans, owner).await.ok()[0]["reason"], "spam 🔥+more");
}

#[tokio::test]
async fn role_lists_may_name_roles_that_do_not_change() {
    let chat = chat().await;
    let world = world(&chat).await;
    let (guild, member) = (&world.guild, &world.member.token);
    let roles = format!("/guilds/{guild}/roles");
    let top = world.grant(&chat, &world.member, MANAGE_ROLES).await;
    let low = world.grant(&chat, &world.owner, 0).await;
    chat.call("PATCH", &roles, &world.owner.token, json!([{ "id": top, "position": 5 }])).await.ok();
    let position = async || chat.get(&format!("{roles}/{low}"), member).await.ok()["position"].clone();

    let refused = json!([{ "id": low, "position": 2 }, { "id": top, "position": 6 }]);
    assert_eq!(chat.call("PATCH", &roles, member, refused).await.code(), FORBIDDEN);
    assert_eq!(position().await, 1, "nothing of a refused request is applied");
    // discord.js sends every role, in both requests.
    let all =
        json!([{ "id": guild, "position": 0 }, { "id": low, "position": 2 }, { "id": top, "position": 5 }]);
    chat.call("PATCH", &roles, member, all).await.ok();
    assert_eq!(position().await, 2);
    let path = format!("/guilds/{guild}/members/{}", world.member.id);
    let updated = chat.call("PATCH", &path, member, json!({ "roles": [guild, top, low] })).await.ok();
    assert_eq!(updated["roles"], json!([top, low]));
}

#[tokio::test]
async fn names_follow_discords_rules() {
    let chat = chat().await;
    let world = world(&chat).await;
    let me = &world.owner.token;
    for name in ["everyone", "Here", " here ", "a@b", "a#b", "a:b", "a```b", "a\u{200B}b", " a ", "   "] {
        let body = json!({ "username": name });
        assert_eq!(
            wrong(&chat.call("PATCH", "/users/@me", me, body.clone()).await)[0].0,
            "username",
            "{name}"
        );
        assert_eq!(wrong(&chat.admin("POST", "/users", body).await)[0].0, "username", "{name}");
    }
    let rename = async |token: &str, name: &str| {
        chat.call("PATCH", "/users/@me", token, json!({ "username": name })).await
    };
    assert_eq!(wrong(&rename(me, "MyDiscordBot").await)[0].0, "username");
    assert_eq!(rename(me, "  two   words ").await.ok()["username"], "two words");
    // The operator may use the word, and a name that a user already has stays valid.
    rename(&chat.user("discord-bridge").await.token, "discord-bridge").await.ok();
    let path = format!("/guilds/{}", world.guild);
    let nick = chat.call("PATCH", &format!("{path}/members/@me"), me, json!({ "nick": " a  b " })).await.ok();
    assert_eq!(nick["nick"], "a b");
    assert_eq!(wrong(&chat.call("PATCH", &path, me, json!({ "name": " x " })).await)[0].0, "name");
}
