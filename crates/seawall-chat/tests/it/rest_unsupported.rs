//! A documented field or parameter that is not implemented is rejected by name, but its default value is
//! accepted.

use serde_json::{Value, json};

use crate::rest_bodies::field_errors;
use crate::rest_support::{setup, text};

const IMAGE: &str = "data:image/png;base64,AAAA";

#[tokio::test]
async fn unimplemented_fields_accept_only_their_defaults() {
    let (chat, fixture) = setup().await;
    let (token, g, c) = (&fixture.owner.token, &fixture.guild, &fixture.general);
    let role = fixture.grant(&chat, &fixture.member, 0).await;
    // For each field: an unsupported value, then the default.
    let channel = json!({
        "bitrate": [96_000, 64_000], "user_limit": [5, 0], "rtc_region": ["eu", null], "video_quality_mode": [2, 1],
        "default_auto_archive_duration": [60, 1440], "default_thread_rate_limit_per_user": [5, 0],
        "default_reaction_emoji": [{ "emoji_name": "🔥" }, null], "available_tags": [[{ "name": "t" }], []],
        "default_sort_order": [1, null], "default_forum_layout": [1, 0], "flags": [1 << 21, 0],
    });
    let icons = json!({ "icon": [IMAGE, null], "unicode_emoji": ["🔥", null] });
    let table = [
        (
            "POST",
            format!("/channels/{c}/messages"),
            json!({ "content": "x" }),
            json!({
                "tts": [true, false], "poll": [{ "question": { "text": "?" } }, null], "sticker_ids": [["1"], []],
                "shared_client_theme": [{ "base_mix": 1 }, null], "flags": [1 << 13, 0],
            }),
        ),
        ("PATCH", "/users/@me".to_owned(), json!({}), json!({ "banner": [IMAGE, null] })),
        (
            "POST",
            "/guilds".to_owned(),
            json!({ "name": "new" }),
            json!({ "icon": [IMAGE, null], "roles": [[{}], []] }),
        ),
        (
            "PATCH",
            format!("/guilds/{g}"),
            json!({}),
            json!({
                "region": ["eu", null], "verification_level": [2, 0], "default_message_notifications": [1, 0],
                "explicit_content_filter": [1, 0], "afk_channel_id": [c, null], "afk_timeout": [60, 300],
                "icon": [IMAGE, null], "splash": [IMAGE, null], "discovery_splash": [IMAGE, null],
                "banner": [IMAGE, null], "system_channel_flags": [1, 0], "rules_channel_id": [c, null],
                "public_updates_channel_id": [c, null], "preferred_locale": ["de", "en-US"],
                "features": [["INVITES_DISABLED"], []], "premium_progress_bar_enabled": [true, false],
                "safety_alerts_channel_id": [c, null],
            }),
        ),
        ("POST", format!("/guilds/{g}/channels"), json!({ "name": "voice", "type": 2 }), channel.clone()),
        ("PATCH", format!("/channels/{c}"), json!({}), channel),
        (
            "PATCH",
            format!("/channels/{c}"),
            json!({}),
            json!({ "type": [2, 0], "lock_permissions": [true, false] }),
        ),
        (
            "PATCH",
            format!("/guilds/{g}/members/{}", fixture.member.id),
            json!({}),
            json!({ "mute": [true, false], "deaf": [true, false], "channel_id": [c, null], "flags": [4, 0] }),
        ),
        (
            "PATCH",
            format!("/guilds/{g}/members/@me"),
            json!({}),
            json!({ "avatar": [IMAGE, null], "banner": [IMAGE, null], "bio": ["me", ""] }),
        ),
        ("POST", format!("/guilds/{g}/roles"), json!({}), icons.clone()),
        ("PATCH", format!("/guilds/{g}/roles/{role}"), json!({}), icons),
        (
            "PATCH",
            format!("/guilds/{g}/roles/{g}"),
            json!({}),
            json!({ "name": ["all", "@everyone"], "position": [2, 0] }),
        ),
        (
            "POST",
            format!("/channels/{c}/invites"),
            json!({}),
            json!({
                "temporary": [true, false], "target_type": [1, null], "target_user_id": ["1", null],
                "target_application_id": ["1", null], "role_ids": [[role], []],
            }),
        ),
    ];
    for (method, path, base, fields) in table {
        let mut defaults = base.clone();
        for (key, values) in fields.as_object().unwrap() {
            let mut body = base.clone();
            body[key] = values[0].clone();
            let response = chat.call(method, &path, token, body).await;
            assert_eq!(response.status, 400, "{method} {path} {key}");
            assert_eq!(field_errors(&response)[0].0, *key, "{method} {path}");
            defaults[key] = values[1].clone();
        }
        chat.call(method, &path, token, defaults).await.ok();
    }
}

#[tokio::test]
async fn unimplemented_and_contradictory_parameters_are_rejected() {
    let (chat, fixture) = setup().await;
    let (token, g, c) = (&fixture.owner.token, &fixture.guild, &fixture.general);
    let messages = format!("/channels/{c}/messages");
    let (one, two) = (chat.send(c, token, "x").await, chat.send(c, token, "y").await);
    let code = text(&chat.post(&format!("/channels/{c}/invites"), token, json!({})).await.ok()["code"]);
    let get = |path: String, key| ("GET", path, Value::Null, key);
    let mut table = vec![
        get(format!("{messages}?before={two}&after={one}"), "after"),
        get(format!("{messages}/pins?limit=51"), "limit"),
        get(format!("{messages}/pins?before=yesterday"), "before"),
        get(format!("{messages}/{one}/reactions/%F0%9F%94%A5?type=2"), "type"),
        get(format!("/invites/{code}?guild_scheduled_event_id=1"), "guild_scheduled_event_id"),
        get(format!("/guilds/{g}?with_counts=maybe"), "with_counts"),
        get(format!("/invites/{code}?with_counts=maybe"), "with_counts"),
        ("POST", format!("{messages}/bulk-delete"), json!({ "messages": [one, two, one] }), "messages"),
        (
            "POST",
            messages.clone(),
            json!({ "content": "x", "allowed_mentions": { "parse": ["users"], "users": ["1"] } }),
            "allowed_mentions",
        ),
        (
            "POST",
            format!("/guilds/{g}/roles"),
            json!({ "color": 1, "colors": { "primary_color": 1, "secondary_color": 2 } }),
            "colors.secondary_color",
        ),
        ("PATCH", format!("/guilds/{g}/channels"), json!([{ "id": c, "flags": 1 << 21 }]), "0.flags"),
        ("POST", "/users/@me/channels".to_owned(), json!({ "access_tokens": ["a"] }), "access_tokens"),
    ];
    for key in [
        "slop",
        "mentions_role_id",
        "mention_everyone",
        "replied_to_user_id",
        "replied_to_message_id",
        "embed_type",
        "embed_provider",
        "link_hostname",
        "attachment_filename",
        "attachment_extension",
    ] {
        table.push(get(format!("/guilds/{g}/messages/search?{key}=1"), key));
    }
    for (method, path, body, key) in table {
        let response = chat.call(method, &path, token, body).await;
        assert_eq!(response.status, 400, "{method} {path}");
        assert_eq!(field_errors(&response)[0].0, key, "{method} {path}");
    }
}

#[tokio::test]
async fn lock_permissions_is_accepted_with_overwrites() {
    let (chat, fixture) = setup().await;
    let body = json!({ "lock_permissions": true, "permission_overwrites": [] });
    let path = format!("/channels/{}", fixture.general);
    assert_eq!(chat.patch(&path, &fixture.owner.token, body).await.status, 200);
}
