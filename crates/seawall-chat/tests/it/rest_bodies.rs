//! Invalid request bodies: each gets a specific error, and the server keeps running.

use serde_json::{Value, json};

use crate::rest_support::{ApiResponse, Chat, Fixture, setup};

async fn post(chat: &Chat, fixture: &Fixture, content_type: &str, body: &[u8]) -> ApiResponse {
    let headers = format!("Authorization: Bot {}\r\nContent-Type: {content_type}\r\n", fixture.owner.token);
    chat.raw("POST", &format!("/api/v10/channels/{}/messages", fixture.general), &headers, body).await
}

/// Asserts an "Invalid Form Body" response and returns its (path, code) pairs.
pub(crate) fn field_errors(response: &ApiResponse) -> Vec<(String, String)> {
    let document = response.json();
    assert_eq!((response.status, &document["code"]), (400, &json!(50035)), "{response:?}");
    assert_eq!(document["message"], "Invalid Form Body");
    let mut found = Vec::new();
    collect("", &document["errors"], &mut found);
    assert!(!found.is_empty(), "{document}");
    found
}

fn collect(path: &str, node: &Value, found: &mut Vec<(String, String)>) {
    for (key, value) in node.as_object().unwrap() {
        if key == "_errors" {
            for error in value.as_array().unwrap() {
                assert!(error["message"].as_str().is_some_and(|m| !m.is_empty()), "{error}");
                found.push((path.to_owned(), error["code"].as_str().unwrap().to_owned()));
            }
        } else {
            let inner = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
            collect(&inner, value, found);
        }
    }
}

#[tokio::test]
async fn invalid_json_is_rejected() {
    let (chat, fixture) = setup().await;
    let deep = |n: usize| format!("{{\"embeds\":{}{}}}", "[".repeat(n), "]".repeat(n)).into_bytes();
    for (name, body) in [
        ("truncated", b"{\"content\":\"x".to_vec()),
        ("two documents", b"{} {}".to_vec()),
        ("not a number", b"{\"content\":\"x\",\"flags\":NaN}".to_vec()),
        ("number overflow", b"{\"content\":\"x\",\"flags\":1e999}".to_vec()),
        ("unpaired surrogate", b"{\"content\":\"\\ud800\"}".to_vec()),
        ("a raw control character", b"{\"content\":\"a\x00b\"}".to_vec()),
        ("not UTF-8", b"{\"content\":\"\xff\xfe\"}".to_vec()),
        ("deep", deep(100)),
        ("deep enough to overflow the stack", deep(500_000)),
        ("only opening brackets", vec![b'['; 1 << 20]),
        ("form-encoded", b"content=hi".to_vec()),
    ] {
        let response = post(&chat, &fixture, "application/json", &body).await;
        assert_eq!(response.code(), (400, Some(50109)), "{name}: {response:?}");
    }
    let history =
        chat.get(&format!("/channels/{}/messages", fixture.general), &fixture.owner.token).await.ok();
    assert_eq!(history, json!([]), "no message was created");
}

#[tokio::test]
async fn invalid_fields_are_reported_by_path() {
    let (chat, fixture) = setup().await;
    let (c, g) = (&fixture.general, &fixture.guild);
    let messages = format!("/channels/{c}/messages");
    let long = |n: usize| "x".repeat(n);
    let channels = format!("/guilds/{g}/channels");
    let channel = format!("/channels/{c}");
    let roles = format!("/guilds/{g}/roles");
    let invites = format!("/channels/{c}/invites");
    let me = "/users/@me".to_owned();
    let guilds = "/guilds".to_owned();
    let bulk_delete = format!("{messages}/bulk-delete");
    let new_messages = [
        (json!({ "content": long(2001) }), "content", "BASE_TYPE_MAX_LENGTH"),
        (json!({ "content": 5 }), "content", "STRING_TYPE_CONVERT"),
        (json!({ "content": "a\0b" }), "content", "STRING_TYPE_CONTROL"),
        (json!({ "content": "x", "nonce": long(26) }), "nonce", "NONCE_TYPE_TOO_LONG"),
        (json!({ "content": "x", "nonce": 1.5 }), "nonce", "NONCE_TYPE_TOO_LONG"),
        (json!({ "content": "x", "enforce_nonce": 1 }), "enforce_nonce", "BOOLEAN_TYPE_CONVERT"),
        (json!({ "embeds": vec![json!({}); 11] }), "embeds", "BASE_TYPE_MAX_LENGTH"),
        (json!({ "embeds": [{ "title": long(257) }] }), "embeds.0.title", "BASE_TYPE_MAX_LENGTH"),
        (json!({ "content": "x", "flags": -1 }), "flags", "NUMBER_TYPE_MIN"),
        (json!({ "content": "x", "components": [5] }), "components.0", "MODEL_TYPE_CONVERT"),
        (
            json!({ "content": "x", "message_reference": { "message_id": "x" } }),
            "message_reference.message_id",
            "NUMBER_TYPE_COERCE",
        ),
        (
            json!({ "content": "x", "message_reference": { "message_id": "5" } }),
            "message_reference",
            "REPLIES_UNKNOWN_MESSAGE",
        ),
        (
            json!({ "content": "x", "message_reference": { "message_id": "5", "channel_id": "6" } }),
            "message_reference.channel_id",
            "REPLIES_CANNOT_REFERENCE_OTHER_CHANNEL",
        ),
        (
            json!({ "content": "x", "allowed_mentions": { "parse": ["all"] } }),
            "allowed_mentions.parse.0",
            "BASE_TYPE_CHOICES",
        ),
        (json!({ "content": "x", "attachments": [{ "id": 0 }] }), "attachments", "ATTACHMENT_NOT_FOUND"),
        (json!([]), "", "MODEL_TYPE_CONVERT"),
    ];
    let new_messages = new_messages.map(|(body, field, code)| ("POST", &messages, body, field, code));
    let others = [
        ("POST", &bulk_delete, json!({}), "messages", "BASE_TYPE_REQUIRED"),
        ("POST", &bulk_delete, json!({ "messages": ["1", {}] }), "messages.1", "NUMBER_TYPE_COERCE"),
        ("GET", &format!("{messages}?limit=0"), json!(null), "limit", "NUMBER_TYPE_MIN"),
        ("GET", &format!("{messages}?limit=101"), json!(null), "limit", "NUMBER_TYPE_MAX"),
        ("GET", &format!("{messages}?limit=x"), json!(null), "limit", "NUMBER_TYPE_COERCE"),
        ("GET", &format!("{messages}?before=x"), json!(null), "before", "NUMBER_TYPE_COERCE"),
        ("GET", &"/channels/abc".to_owned(), json!(null), "channel_id", "NUMBER_TYPE_COERCE"),
        ("GET", &"/channels/-5".to_owned(), json!(null), "channel_id", "NUMBER_TYPE_COERCE"),
        ("GET", &"/guilds/99999999999999999999".to_owned(), json!(null), "guild_id", "NUMBER_TYPE_COERCE"),
        ("GET", &format!("/guilds/{g}/members?limit=1001"), json!(null), "limit", "NUMBER_TYPE_MAX"),
        ("GET", &format!("/guilds/{g}/members/search"), json!(null), "query", "BASE_TYPE_REQUIRED"),
        ("POST", &guilds, json!({}), "name", "BASE_TYPE_REQUIRED"),
        ("POST", &guilds, json!({ "name": "x" }), "name", "BASE_TYPE_BAD_LENGTH"),
        ("POST", &guilds, json!({ "name": "a\nb" }), "name", "STRING_TYPE_CONTROL"),
        ("POST", &channels, json!({}), "name", "BASE_TYPE_REQUIRED"),
        ("POST", &channels, json!({ "name": "" }), "name", "BASE_TYPE_REQUIRED"),
        ("POST", &channels, json!({ "name": "x", "type": 15 }), "type", "BASE_TYPE_CHOICES"),
        ("PATCH", &channel, json!({ "topic": long(1025) }), "topic", "BASE_TYPE_MAX_LENGTH"),
        (
            "PATCH",
            &channel,
            json!({ "rate_limit_per_user": 21601 }),
            "rate_limit_per_user",
            "NUMBER_TYPE_MAX",
        ),
        (
            "PATCH",
            &channel,
            json!({ "permission_overwrites": [{ "id": "1" }] }),
            "permission_overwrites.0.type",
            "BASE_TYPE_REQUIRED",
        ),
        (
            "PUT",
            &format!("/channels/{c}/permissions/{g}"),
            json!({ "type": 0, "allow": "x" }),
            "allow",
            "PERMISSIONS_TYPE_CONVERT",
        ),
        ("POST", &roles, json!({ "color": 0x100_0000 }), "color", "NUMBER_TYPE_MAX"),
        ("PATCH", &roles, json!([{ "position": 1 }]), "0.id", "BASE_TYPE_REQUIRED"),
        ("PATCH", &roles, json!({}), "", "LIST_TYPE_CONVERT"),
        (
            "PATCH",
            &format!("/guilds/{g}/members/@me"),
            json!({ "nick": long(33) }),
            "nick",
            "BASE_TYPE_MAX_LENGTH",
        ),
        (
            "PATCH",
            &format!("/guilds/{g}/members/{}", fixture.member.id),
            json!({ "roles": [1.5] }),
            "roles.0",
            "NUMBER_TYPE_COERCE",
        ),
        ("PATCH", &me, json!({ "username": "x" }), "username", "BASE_TYPE_BAD_LENGTH"),
        ("PATCH", &me, json!({ "username": "member" }), "username", "USERNAME_ALREADY_TAKEN"),
        ("POST", &"/users/@me/channels".to_owned(), json!({}), "recipient_id", "BASE_TYPE_REQUIRED"),
        ("POST", &invites, json!({ "max_age": 604_801 }), "max_age", "NUMBER_TYPE_MAX"),
        ("POST", &invites, json!({ "max_uses": 101 }), "max_uses", "NUMBER_TYPE_MAX"),
        (
            "PUT",
            &format!("/guilds/{g}/bans/{}", fixture.member.id),
            json!({ "delete_message_seconds": 604_801 }),
            "delete_message_seconds",
            "NUMBER_TYPE_MAX",
        ),
    ];
    for (method, path, body, field, code) in new_messages.into_iter().chain(others) {
        let response = chat.call(method, path, &fixture.owner.token, body.clone()).await;
        assert_eq!(field_errors(&response), [(field.to_owned(), code.to_owned())], "{method} {path} {body}");
    }
    let two = json!({ "content": long(2001), "nonce": long(26) });
    let response = chat.post(&messages, &fixture.owner.token, two).await;
    assert_eq!(field_errors(&response).len(), 2, "all errors are reported together");
}

#[tokio::test]
async fn harmless_extras_from_libraries_are_accepted() {
    let (chat, fixture) = setup().await;
    let (c, token) = (&fixture.general, &fixture.owner.token);
    let body = json!({
        "content": "hi", "tts": false, "embeds": null, "nonce": null, "sticker_ids": [], "poll": null, "unheard_of": {},
        "allowed_mentions": { "parse": ["users"], "replied_user": false }, "flags": 4096.0, "attachments": [],
        "message_reference": null, "components": null,
    });
    let message = chat.post(&format!("/channels/{c}/messages"), token, body).await.ok();
    assert_eq!((&message["content"], &message["flags"]), (&json!("hi"), &json!(4096)));
    // The limit counts characters, not bytes.
    let long = "ä".repeat(2000);
    let message = chat.post(&format!("/channels/{c}/messages"), token, json!({ "content": long })).await.ok();
    assert_eq!(message["content"], long);
    // The serenity library starts queries with `?&`.
    let page = chat.get(&format!("/channels/{c}/messages?&limit=1&x=&before="), token).await.ok();
    assert_eq!(page.as_array().unwrap().len(), 1);
    let headers = format!("Authorization: Bot {token}\r\nX-Audit-Log-Reason: %20because\r\n");
    let typing = format!("/api/v10/channels/{c}/typing");
    assert_eq!(chat.raw("POST", &typing, &headers, b"").await.status, 204);
    assert_eq!(
        chat.raw("POST", &typing, &headers, b"not even JSON").await.status,
        204,
        "the body is ignored"
    );
}

#[tokio::test]
async fn multipart_accepts_json_and_files() {
    let (chat, fixture) = setup().await;
    let content_type = "multipart/form-data; boundary=----x";
    let part = |name: &str, content: &str| {
        format!("------x\r\nContent-Disposition: form-data; {name}\r\n\r\n{content}\r\n")
    };
    let payload = part("name=\"payload_json\"", r#"{"content":"from a form","nonce":"5"}"#);
    let message =
        post(&chat, &fixture, content_type, format!("{payload}------x--\r\n").as_bytes()).await.ok();
    assert_eq!((&message["content"], &message["nonce"]), (&json!("from a form"), &json!("5")));

    let file = part("name=\"files[0]\"; filename=\"a.png\"", "\u{1}\u{2}");
    let response =
        post(&chat, &fixture, content_type, format!("{payload}{file}------x--\r\n").as_bytes()).await;
    assert_eq!(response.ok()["attachments"][0]["size"], 2);
    let huge = part("name=content", &"x".repeat(2 << 20));
    let response =
        post(&chat, &fixture, content_type, format!("{payload}{huge}------x--\r\n").as_bytes()).await;
    assert_eq!(response.code(), (413, Some(40005)));
    for malformed in ["", "------x\r\n", "------x--", "----x"] {
        let response = post(&chat, &fixture, content_type, malformed.as_bytes()).await;
        assert_eq!(response.status, 400, "{malformed:?}: {response:?}");
    }
    for content_type in ["text/plain", "multipart/form-data"] {
        let response = post(&chat, &fixture, content_type, b"{\"content\":\"x\"}").await;
        assert_eq!(field_errors(&response)[0].1, "CONTENT_TYPE_INVALID", "{content_type}");
    }
    let page = chat.get(&format!("/channels/{}/messages", fixture.general), &fixture.owner.token).await.ok();
    assert_eq!(page.as_array().unwrap().len(), 2);
}
