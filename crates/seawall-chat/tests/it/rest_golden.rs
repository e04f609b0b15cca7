//! Golden tests of whole responses: strict deserializers need every field, and no extra ones.

use serde_json::{Value, json};

use crate::rest_support::{Chat, Fixture, golden, setup, text};

const EVERYONE: &str = "1071698660929";

fn user(name: &str) -> Value {
    json!({
        "id": "<id>", "username": name, "discriminator": "0", "global_name": null, "avatar": null, "bot": true,
        "public_flags": 0, "flags": 0, "primary_guild": null,
    })
}

fn current_user(name: &str) -> Value {
    json!({
        "id": "<id>", "username": name, "discriminator": "0", "global_name": null, "avatar": null, "bot": true,
        "mfa_enabled": false, "locale": "en-US", "verified": true, "email": null, "flags": 0, "public_flags": 0,
    })
}

fn member(name: &str) -> Value {
    json!({
        "user": user(name), "nick": null, "roles": [], "joined_at": "<time>", "deaf": false, "mute": false, "flags": 0,
        "pending": false, "communication_disabled_until": null, "avatar": null, "banner": null, "premium_since": null,
    })
}

fn role(name: &str, position: i64) -> Value {
    json!({
        "id": "<id>", "name": name, "color": 0,
        "colors": { "primary_color": 0, "secondary_color": null, "tertiary_color": null },
        "hoist": false, "icon": null, "unicode_emoji": null, "position": position, "permissions": EVERYONE,
        "managed": false, "mentionable": false, "flags": 0,
    })
}

fn channel(name: &str, position: i64) -> Value {
    json!({
        "id": "<id>", "type": 0, "guild_id": "<id>", "name": name, "topic": null, "position": position,
        "parent_id": null, "nsfw": false, "rate_limit_per_user": 0, "permission_overwrites": [],
        "last_message_id": null, "flags": 0,
    })
}

fn hidden(guild: &str) -> Value {
    let mut hidden = channel("hidden", 1);
    hidden["permission_overwrites"] = json!([{ "id": guild, "type": 0, "allow": "0", "deny": "1024" }]);
    hidden
}

fn guild(fixture: &Fixture, name: &str) -> Value {
    let guild = json!({
        "id": fixture.guild, "name": name, "icon": null, "splash": null, "discovery_splash": null,
        "owner_id": fixture.owner.id, "afk_channel_id": null, "afk_timeout": 300, "verification_level": 0,
        "default_message_notifications": 0, "explicit_content_filter": 0, "roles": [role("@everyone", 0)],
        "emojis": [], "features": [], "mfa_level": 0, "application_id": null, "system_channel_id": fixture.general,
        "system_channel_flags": 0, "rules_channel_id": null, "vanity_url_code": null, "description": null,
        "banner": null, "premium_tier": 0, "premium_subscription_count": 0, "preferred_locale": "en-US",
        "public_updates_channel_id": null, "nsfw_level": 0, "premium_progress_bar_enabled": false, "stickers": [],
        "safety_alerts_channel_id": null, "incidents_data": null, "max_presences": null, "max_members": 100_000,
    });
    let unused = json!({
        "home_header": null, "region": "deprecated", "nsfw": false, "widget_enabled": false,
        "widget_channel_id": null, "max_video_channel_users": 0, "max_stage_video_channel_users": 0,
    });
    seawall_chat::model::extended(&guild, unused)
}

fn message(content: &str, author: &str) -> Value {
    json!({
        "id": "<id>", "channel_id": "<id>", "author": user(author), "content": content, "timestamp": "<time>",
        "edited_timestamp": null, "tts": false, "mention_everyone": false, "mentions": [], "mention_roles": [],
        "attachments": [], "embeds": [], "components": [], "pinned": false, "type": 0, "flags": 0,
    })
}

async fn get(chat: &Chat, path: &str, token: &str) -> Value {
    let response = chat.get(path, token).await;
    assert_eq!(response.status, 200, "{path}: {response:?}");
    response.json()
}

#[tokio::test]
async fn user_and_application_match_golden() {
    let (chat, fixture) = setup().await;
    let token = &fixture.owner.token;
    golden(&get(&chat, "/users/@me", token).await, &current_user("owner"));
    golden(&get(&chat, &format!("/users/{}", fixture.member.id), token).await, &user("member"));
    let application = json!({
        "id": fixture.owner.id, "name": "owner", "icon": null, "description": "", "summary": "", "bot_public": false,
        "bot_require_code_grant": false, "verify_key": "", "owner": user("owner"), "team": null, "flags": 282_624,
        "bot": user("owner"), "rpc_origins": [], "approximate_guild_count": 1, "approximate_user_install_count": 0,
        "approximate_user_authorization_count": 0, "type": null, "redirect_uris": [], "eligible_oauth2_scopes": [],
        "interactions_endpoint_url": null, "role_connections_verification_url": null, "explicit_content_filter": 0,
        "flags_new": "282624",
    });
    for path in ["/applications/@me", "/oauth2/applications/@me"] {
        golden(&get(&chat, path, token).await, &application);
    }
    let bot = json!({
        "url": format!("ws://{}", chat.addr), "shards": 1,
        "session_start_limit": { "total": 1000, "remaining": 1000, "reset_after": 0, "max_concurrency": 16 },
    });
    golden(&get(&chat, "/gateway/bot", token).await, &bot);
    let (g, id) = (&fixture.guild, &fixture.owner.id);
    for path in [
        "/voice/regions".to_owned(),
        "/soundboard-default-sounds".to_owned(),
        format!("/applications/{id}/commands"),
        format!("/applications/{id}/guilds/{g}/commands"),
        format!("/guilds/{g}/emojis"),
        format!("/guilds/{g}/stickers"),
    ] {
        golden(&get(&chat, &path, token).await, &json!([]));
    }
    let threads = json!({ "threads": [], "members": [], "has_more": false });
    golden(&get(&chat, &format!("/guilds/{g}/threads/active"), token).await, &threads);

    let changed = chat.patch("/users/@me", token, json!({ "global_name": "The Owner" })).await.ok();
    let mut expected = current_user("owner");
    expected["global_name"] = json!("The Owner");
    golden(&changed, &expected);
    golden(&get(&chat, "/users/@me", token).await, &expected);
    let reverted =
        chat.patch("/users/@me", token, json!({ "global_name": null, "username": "owner2" })).await.ok();
    golden(&reverted, &current_user("owner2"));
}

#[tokio::test]
async fn guilds_match_golden() {
    let (chat, fixture) = setup().await;
    let token = &fixture.owner.token;
    let path = format!("/guilds/{}", fixture.guild);
    golden(&get(&chat, &path, token).await, &guild(&fixture, "guild"));
    let mut counted = guild(&fixture, "guild");
    counted["approximate_member_count"] = json!(2);
    counted["approximate_presence_count"] = json!(0);
    golden(&get(&chat, &format!("{path}?with_counts=true"), token).await, &counted);
    let change = json!({ "name": "renamed", "description": "of what" });
    let mut renamed = guild(&fixture, "renamed");
    renamed["description"] = json!("of what");
    golden(&chat.patch(&path, token, change).await.ok(), &renamed);
    golden(&get(&chat, &path, token).await, &renamed);

    let partial_guilds = |owner: bool, permissions: &str| {
        json!([{
            "id": fixture.guild, "name": "renamed", "icon": null, "banner": null, "owner": owner,
            "permissions": permissions, "features": [],
        }])
    };
    golden(&get(&chat, "/users/@me/guilds", token).await, &partial_guilds(true, "9223372036854775807"));
    golden(&get(&chat, "/users/@me/guilds", &fixture.member.token).await, &partial_guilds(false, EVERYONE));
    golden(&get(&chat, "/users/@me/guilds", &fixture.outsider.token).await, &json!([]));

    let created = chat.post("/guilds", token, json!({ "name": "second", "region": "x" })).await;
    assert_eq!(created.status, 201);
    let created = created.ok();
    let mut expected = guild(&fixture, "second");
    for key in ["id", "system_channel_id"] {
        expected[key] = json!("<id>");
    }
    let mut self_member = member("owner");
    self_member["user"] = created["members"][0]["user"].clone();
    let more = json!({
        "joined_at": "<time>", "large": false, "unavailable": false, "member_count": 1, "voice_states": [],
        "members": [self_member], "channels": [channel("general", 0)], "threads": [], "presences": [],
        "stage_instances": [], "guild_scheduled_events": [], "soundboard_sounds": [],
    });
    expected.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    golden(&created, &expected);
    let second = text(&created["id"]);
    let page = |query: &str| format!("/users/@me/guilds?{query}");
    let ids = async |query: String| {
        let page = get(&chat, &query, token).await;
        page.as_array().unwrap().iter().map(|g| text(&g["id"])).collect::<Vec<_>>()
    };
    let (first, second) = (fixture.guild.clone(), second);
    assert_eq!(ids(page("")).await, [first.clone(), second.clone()]);
    assert_eq!(ids(page("limit=1")).await, std::slice::from_ref(&first));
    assert_eq!(ids(page(&format!("after={first}"))).await, std::slice::from_ref(&second));
    assert_eq!(ids(page(&format!("before={second}"))).await, std::slice::from_ref(&first));
    assert_eq!(chat.delete(&format!("/guilds/{second}"), token).await.status, 204);
    assert_eq!(ids(page("")).await, [first]);
    assert_eq!(chat.get(&format!("/guilds/{second}"), token).await.code(), (404, Some(10004)));
}

#[tokio::test]
async fn channels_and_direct_messages_match_golden() {
    let (chat, fixture) = setup().await;
    let token = &fixture.owner.token;
    let (g, c) = (&fixture.guild, &fixture.general);
    golden(&get(&chat, &format!("/channels/{c}"), token).await, &channel("general", 0));
    let all = json!([channel("general", 0), hidden(g)]);
    golden(&get(&chat, &format!("/guilds/{g}/channels"), token).await, &all);

    let body = json!({ "name": "topics", "topic": "all", "type": 0, "nsfw": true, "rate_limit_per_user": 5, "position": 7 });
    let created = chat.post(&format!("/guilds/{g}/channels"), token, body).await;
    assert_eq!(created.status, 201);
    let created = created.ok();
    let mut expected = channel("topics", 7);
    for (key, value) in [("topic", json!("all")), ("nsfw", json!(true)), ("rate_limit_per_user", json!(5))] {
        expected[key] = value;
    }
    golden(&created, &expected);
    let path = format!("/channels/{}", text(&created["id"]));
    expected["topic"] = Value::Null;
    expected["name"] = json!("renamed");
    let change = json!({ "name": "renamed", "topic": null });
    golden(&chat.patch(&path, token, change).await.ok(), &expected);
    let overwrite = json!({ "type": "member", "allow": "2048", "deny": null });
    let overwrite_path = format!("{path}/permissions/{}", fixture.member.id);
    assert_eq!(chat.put(&overwrite_path, token, overwrite).await.status, 204);
    expected["permission_overwrites"] =
        json!([{ "id": fixture.member.id, "type": 1, "allow": "2048", "deny": "0" }]);
    golden(&get(&chat, &path, token).await, &expected);
    assert_eq!(chat.delete(&overwrite_path, token).await.status, 204);
    expected["permission_overwrites"] = json!([]);
    let order =
        json!([{ "id": text(&created["id"]), "position": 3 }, { "id": c, "position": 4, "parent_id": null }]);
    assert_eq!(chat.patch(&format!("/guilds/{g}/channels"), token, order).await.status, 204);
    expected["position"] = json!(3);
    golden(&chat.delete(&path, token).await.ok(), &expected);
    assert_eq!(chat.get(&path, token).await.code(), (404, Some(10003)));
    golden(&get(&chat, &format!("/channels/{c}"), token).await, &channel("general", 4));

    let mut person = user("person");
    person["bot"] = json!(false);
    let direct = json!({
        "id": fixture.direct, "type": 1, "last_message_id": null, "flags": 0, "recipients": [person],
    });
    let member_token = &fixture.member.token;
    golden(&get(&chat, &format!("/channels/{}", fixture.direct), member_token).await, &direct);
    golden(&get(&chat, "/users/@me/channels", member_token).await, &json!([direct]));
    let found = chat.admin_get("/users?username=person").await.ok();
    let again = json!({ "recipient_id": found[0]["id"] });
    golden(&chat.post("/users/@me/channels", member_token, again).await.ok(), &direct);
    golden(&chat.delete(&format!("/channels/{}", fixture.direct), member_token).await.ok(), &direct);
}

#[tokio::test]
async fn members_and_roles_match_golden() {
    let (chat, fixture) = setup().await;
    let token = &fixture.owner.token;
    let g = &fixture.guild;
    let path = format!("/guilds/{g}/members/{}", fixture.member.id);
    golden(&get(&chat, &path, token).await, &member("member"));
    golden(&get(&chat, &format!("/users/@me/guilds/{g}/member"), token).await, &member("owner"));
    let list = format!("/guilds/{g}/members");
    golden(
        &get(&chat, &format!("{list}?limit=1000"), token).await,
        &json!([member("owner"), member("member")]),
    );
    golden(&get(&chat, &list, token).await, &json!([member("owner")]));
    let after = format!("{list}?limit=5&after={}", fixture.owner.id);
    golden(&get(&chat, &after, token).await, &json!([member("member")]));
    golden(&get(&chat, &format!("{list}/search?query=MEM&limit=5"), token).await, &json!([member("member")]));

    let roles = format!("/guilds/{g}/roles");
    golden(&get(&chat, &roles, token).await, &json!([role("@everyone", 0)]));
    let body = json!({ "name": "red", "colors": { "primary_color": 0xFF_0000 }, "permissions": "1024", "hoist": true });
    let created = chat.post(&roles, token, body).await.ok();
    let mut red = role("red", 1);
    red["color"] = json!(0xFF_0000);
    red["colors"]["primary_color"] = json!(0xFF_0000);
    red["permissions"] = json!("1024");
    red["hoist"] = json!(true);
    golden(&created, &red);
    let id = text(&created["id"]);
    red["name"] = json!("crimson");
    let crimson = chat.patch(&format!("{roles}/{id}"), token, json!({ "name": "crimson" })).await.ok();
    golden(&crimson, &red);
    golden(&get(&chat, &format!("{roles}/{id}"), token).await, &red);
    red["position"] = json!(2);
    let moved = chat.patch(&roles, token, json!([{ "id": id, "position": 2 }])).await.ok();
    golden(&moved, &json!([role("@everyone", 0), red]));

    let role_path = format!("{path}/roles/{id}");
    assert_eq!(chat.put(&role_path, token, Value::Null).await.status, 204);
    let mut expected = member("member");
    expected["roles"] = json!([id]);
    golden(&get(&chat, &path, token).await, &expected);
    assert_eq!(chat.delete(&role_path, token).await.status, 204);
    let both = json!({ "nick": "Mem", "roles": [id] });
    expected["nick"] = json!("Mem");
    golden(&chat.patch(&path, token, both).await.ok(), &expected);
    let member_token = &fixture.member.token;
    expected["nick"] = Value::Null;
    let cleared = chat.patch(&format!("{list}/@me"), member_token, json!({ "nick": "" })).await.ok();
    golden(&cleared, &expected);
    assert_eq!(chat.delete(&format!("{roles}/{id}"), token).await.status, 204);
    golden(&get(&chat, &path, token).await, &member("member"));
    assert_eq!(chat.delete(&path, token).await.status, 204);
    golden(&get(&chat, &format!("{list}?limit=9"), token).await, &json!([member("owner")]));
}

#[tokio::test]
async fn invites_match_golden() {
    let (chat, fixture) = setup().await;
    let token = &fixture.owner.token;
    let (g, c) = (&fixture.guild, &fixture.general);
    let created =
        chat.post(&format!("/channels/{c}/invites"), token, json!({ "max_age": 3600, "max_uses": 5 })).await;
    assert_eq!(created.status, 200);
    let created = created.ok();
    let partial = json!({
        "type": 0, "code": "<any>", "guild_id": g, "channel_id": c, "inviter": user("owner"), "expires_at": "<time>",
        "guild": {
            "id": g, "name": "guild", "icon": null, "splash": null, "banner": null, "description": null,
            "features": [], "verification_level": 0, "vanity_url_code": null, "nsfw_level": 0, "nsfw": false,
            "premium_subscription_count": 0,
        },
        "channel": { "id": c, "name": "general", "type": 0 },
        "approximate_member_count": 2,
    });
    let full = |uses: u32| {
        let mut full = partial.clone();
        full["uses"] = json!(uses);
        for (key, value) in [("max_uses", json!(5)), ("max_age", json!(3600)), ("temporary", json!(false))] {
            full[key] = value;
        }
        full["created_at"] = json!("<time>");
        full
    };
    golden(&created, &full(0));
    let code = text(&created["code"]);
    let path = format!("/invites/{code}");
    golden(&get(&chat, &path, &fixture.outsider.token).await, &partial);
    golden(&get(&chat, &format!("/guilds/{g}/invites"), token).await, &json!([full(0)]));
    golden(&get(&chat, &format!("/channels/{c}/invites"), token).await, &json!([full(0)]));
    let mut three = partial.clone();
    three["approximate_member_count"] = json!(3);
    let joined = chat.post(&path, &fixture.outsider.token, Value::Null).await.ok();
    assert_eq!(joined["code"], code.as_str());
    golden(&get(&chat, &path, token).await, &three);
    let mut used = full(1);
    used["approximate_member_count"] = json!(3);
    golden(&get(&chat, &format!("/guilds/{g}/invites"), token).await, &json!([used]));
    golden(&chat.delete(&path, token).await.ok(), &three);
    assert_eq!(chat.get(&path, token).await.code(), (404, Some(10006)));
    let permanent = chat.post(&format!("/channels/{c}/invites"), token, json!({ "max_age": 0 })).await.ok();
    assert_eq!(permanent["expires_at"], Value::Null);
    assert_eq!(chat.delete(&format!("/users/@me/guilds/{g}"), &fixture.outsider.token).await.status, 204);
    assert_eq!(chat.get(&format!("/guilds/{g}"), &fixture.outsider.token).await.code(), (404, Some(10004)));
}

#[tokio::test]
async fn messages_reactions_and_pins_match_golden() {
    let (chat, fixture) = setup().await;
    let token = &fixture.owner.token;
    let c = &fixture.general;
    let path = format!("/channels/{c}/messages");
    let body = json!({
        "content": format!("hi <@{}>", fixture.member.id), "nonce": "abc",
        "embeds": [{ "title": "t", "fields": [{ "name": "n", "value": "v" }] }],
    });
    let sent = chat.post(&path, token, body).await;
    assert_eq!(sent.status, 200);
    let sent = sent.ok();
    let mut expected = message(&format!("hi <@{}>", fixture.member.id), "owner");
    expected["nonce"] = json!("abc");
    expected["mentions"] = json!([user("member")]);
    let fields = json!([{ "name": "n", "value": "v", "inline": false }]);
    expected["embeds"] = json!([{ "type": "rich", "title": "t", "fields": fields }]);
    golden(&sent, &expected);
    let first = text(&sent["id"]);
    let message_path = format!("{path}/{first}");
    let stored = get(&chat, &message_path, token).await;
    // The nonce is only for the sender, and history need not keep it.
    if stored.get("nonce").is_none() {
        expected.as_object_mut().unwrap().remove("nonce");
    }
    golden(&stored, &expected);

    let reply = json!({ "content": "re", "message_reference": { "message_id": first, "channel_id": c, "guild_id": fixture.guild } });
    let replied = chat.post(&path, &fixture.member.token, reply).await.ok();
    let mut expected_reply = message("re", "member");
    expected_reply["type"] = json!(19);
    expected_reply["mentions"] = json!([user("owner")]);
    expected_reply["message_reference"] =
        json!({ "type": 0, "message_id": first, "channel_id": c, "guild_id": fixture.guild });
    expected_reply["referenced_message"] = expected.clone();
    if replied["referenced_message"].get("nonce").is_some() {
        expected_reply["referenced_message"]["nonce"] = json!("abc");
    }
    golden(&replied, &expected_reply);

    let react = format!("{message_path}/reactions/%F0%9F%94%A5");
    assert_eq!(chat.put(&format!("{react}/@me"), &fixture.member.token, Value::Null).await.status, 204);
    assert_eq!(chat.put(&format!("{react}/@me"), &fixture.member.token, Value::Null).await.status, 204);
    let mut with_reaction = expected.clone();
    let reaction = |mine: bool| {
        json!([{
            "count": 1, "me": mine, "emoji": { "id": null, "name": "🔥" }, "me_burst": false,
            "count_details": { "burst": 0, "normal": 1 }, "burst_colors": [],
        }])
    };
    with_reaction["reactions"] = reaction(false);
    golden(&get(&chat, &message_path, token).await, &with_reaction);
    with_reaction["reactions"] = reaction(true);
    golden(&get(&chat, &message_path, &fixture.member.token).await, &with_reaction);
    golden(&get(&chat, &react, token).await, &json!([user("member")]));
    golden(&get(&chat, &format!("{react}?after={}", fixture.member.id), token).await, &json!([]));
    assert_eq!(chat.delete(&format!("{react}/@me"), &fixture.member.token).await.status, 204);
    golden(&get(&chat, &message_path, token).await, &expected);

    let pin = format!("/channels/{c}/messages/pins/{first}");
    assert_eq!(chat.put(&pin, token, Value::Null).await.status, 204);
    expected["pinned"] = json!(true);
    golden(&get(&chat, &format!("/channels/{c}/pins"), token).await, &json!([expected]));
    let page = json!({ "items": [{ "pinned_at": "<time>", "message": expected }], "has_more": false });
    golden(&get(&chat, &format!("/channels/{c}/messages/pins"), token).await, &page);
    assert_eq!(chat.delete(&format!("/channels/{c}/pins/{first}"), token).await.status, 204);
    golden(&get(&chat, &format!("/channels/{c}/pins"), token).await, &json!([]));

    let edit = chat.patch(&message_path, token, json!({ "content": "changed", "embeds": null })).await.ok();
    let mut changed = message("changed", "owner");
    changed["edited_timestamp"] = json!("<time>");
    if edit.get("nonce").is_some() {
        changed["nonce"] = json!("abc");
    }
    golden(&edit, &changed);
    assert_eq!(chat.delete(&message_path, token).await.status, 204);
    assert_eq!(chat.get(&message_path, token).await.code(), (404, Some(10008)));
    let orphan = get(&chat, &format!("{path}/{}", text(&replied["id"])), token).await;
    assert_eq!(orphan.get("referenced_message"), Some(&Value::Null), "null marks a deleted target: {orphan}");
}
