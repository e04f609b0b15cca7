//! Checks the exact body of every error that a client can get.

use serde_json::{Value, json};

use crate::rest_support::{ApiResponse, chat, setup};

fn assert_error(response: &ApiResponse, status: u16, code: u64, message: &str) {
    assert_eq!(response.status, status, "{response:?}");
    assert_eq!(response.json(), json!({ "message": message, "code": code }));
}

#[tokio::test]
async fn unknown_routes_and_methods_are_rejected() {
    let chat = chat().await;
    for path in ["/api/v10/nothing", "/api/v11/gateway", "/api", "/api/v10/", "/api/v10/guilds/1/nothing/2"] {
        assert_error(&chat.raw("GET", path, "", b"").await, 404, 0, "404: Not Found");
    }
    for (method, path) in [("POST", "/gateway"), ("PUT", "/guilds"), ("PATCH", "/channels/1/typing")] {
        let response = chat.raw(method, &format!("/api/v10{path}"), "", b"").await;
        assert_error(&response, 405, 0, "405: Method Not Allowed");
    }
}

#[tokio::test]
async fn all_api_versions_serve_the_same_routes() {
    let chat = chat().await;
    let first = chat.raw("GET", "/api/v10/gateway", "", b"").await.ok();
    assert_eq!(first, json!({ "url": format!("ws://{}", chat.addr) }), "no trailing slash");
    for path in ["/api/v9/gateway", "/api/gateway"] {
        assert_eq!(chat.raw("GET", path, "", b"").await.ok(), first);
    }
}

#[tokio::test]
async fn at_me_may_be_percent_encoded() {
    let (chat, fixture) = setup().await;
    let token = &fixture.member.token;
    let path = format!("/guilds/{}/members/%40me", fixture.guild);
    assert_eq!(chat.patch(&path, token, json!({ "nick": "n" })).await.ok()["nick"], "n");
    assert_eq!(
        chat.get("/users/%40me/guilds?with_counts=true", token).await.ok()[0]["approximate_member_count"],
        2
    );
}

#[tokio::test]
async fn invalid_tokens_are_unauthorized() {
    let (chat, fixture) = setup().await;
    let last = if fixture.member.token.ends_with('x') { 'y' } else { 'x' };
    let forged = format!("{}{last}", &fixture.member.token[..fixture.member.token.len() - 1]);
    let other = fixture.outsider.token.split('.').next_back().unwrap();
    let mixed = format!("{}.{other}", fixture.member.token.rsplit_once('.').unwrap().0);
    for token in ["", "nonsense", "a.b.c", &forged, &mixed, &"x".repeat(5000)] {
        assert_error(&chat.get("/users/@me", token).await, 401, 0, "401: Unauthorized");
        assert_error(&chat.get("/users/@me", token).await, 401, 0, "401: Unauthorized");
    }
    for kind in ["Bot ", "Bearer ", ""] {
        let header = format!("Authorization: {kind}{}\r\n", fixture.member.token);
        assert_eq!(chat.raw("GET", "/api/v10/users/@me", &header, b"").await.status, 200, "{kind}");
    }
}

/// Triggers each error code, mostly as the guild owner so that permission checks pass.
#[tokio::test]
async fn each_error_code_has_its_documented_body() {
    let (chat, fixture) = setup().await;
    let (g, c, token) = (&fixture.guild, &fixture.general, &fixture.owner.token);
    let message = chat.send(c, token, "hi").await;
    let member_message = chat.send(c, &fixture.member.token, "mine").await;
    let member_message_path = format!("/channels/{c}/messages/{member_message}");
    let messages = format!("/channels/{c}/messages");
    let directs = "/users/@me/channels".to_owned();
    let invite = "/invites/nothere".to_owned();
    let table = [
        ("GET", &"/channels/1".to_owned(), json!(null), (404, 10003), "Unknown Channel"),
        ("GET", &"/guilds/1".to_owned(), json!(null), (404, 10004), "Unknown Guild"),
        ("GET", &invite, json!(null), (404, 10006), "Unknown Invite"),
        ("POST", &invite, json!(null), (404, 10006), "Unknown Invite"),
        ("DELETE", &invite, json!(null), (404, 10006), "Unknown Invite"),
        ("GET", &format!("/guilds/{g}/members/1"), json!(null), (404, 10007), "Unknown Member"),
        ("GET", &format!("{messages}/1"), json!(null), (404, 10008), "Unknown Message"),
        ("DELETE", &format!("{messages}/1"), json!(null), (404, 10008), "Unknown Message"),
        ("GET", &format!("/guilds/{g}/roles/1"), json!(null), (404, 10011), "Unknown Role"),
        ("PATCH", &format!("/guilds/{g}/roles/1"), json!({}), (404, 10011), "Unknown Role"),
        ("GET", &"/users/1".to_owned(), json!(null), (404, 10013), "Unknown User"),
        ("POST", &directs, json!({ "recipient_id": "1" }), (404, 10013), "Unknown User"),
        ("PUT", &format!("{messages}/{message}/reactions/x/@me"), json!(null), (400, 10014), "Unknown Emoji"),
        ("GET", &format!("/guilds/{g}/bans/1"), json!(null), (404, 10026), "Unknown Ban"),
        ("DELETE", &format!("/guilds/{g}/bans/1"), json!(null), (404, 10026), "Unknown Ban"),
        (
            "PATCH",
            &member_message_path,
            json!({ "content": "x" }),
            (403, 50005),
            "Cannot edit a message authored by another user",
        ),
        ("POST", &messages, json!({}), (400, 50006), "Cannot send an empty message"),
        ("POST", &messages, json!({ "content": " \n" }), (400, 50006), "Cannot send an empty message"),
        (
            "POST",
            &directs,
            json!({ "recipient_id": fixture.member.id }),
            (403, 50007),
            "Cannot send messages to this user",
        ),
        (
            "POST",
            &format!("{messages}/bulk-delete"),
            json!({ "messages": [message] }),
            (400, 50016),
            "Provided too few or too many messages to delete. Must provide at least 2 and fewer than 100 messages to delete",
        ),
        (
            "POST",
            &format!("{messages}/bulk-delete"),
            json!({ "messages": ["5", "6"] }),
            (400, 50034),
            "A message provided was too old to bulk delete",
        ),
    ];
    for (method, path, body, (status, code), message) in table {
        let response = chat.call(method, path, token, body).await;
        assert_eq!(response.code(), (status, Some(code)), "{method} {path}: {response:?}");
        assert_error(&response, status, code, message);
    }
    let member = &fixture.member.token;
    let hidden = format!("/channels/{}", fixture.hidden);
    assert_error(&chat.get(&hidden, member).await, 403, 50001, "Missing Access");
    let rename = json!({ "name": "mine now" });
    assert_error(
        &chat.patch(&format!("/guilds/{g}"), member, rename).await,
        403,
        50013,
        "Missing Permissions",
    );
    let (path, auth) = (format!("/api/v10/channels/{c}/messages"), format!("Authorization: Bot {token}\r\n"));
    let bad = chat.raw("POST", &path, &auth, b"{").await;
    assert_error(&bad, 400, 50109, "The request body contains invalid JSON.");
    let big = chat.raw("POST", &path, &auth, &vec![b' '; (1 << 20) + 1]).await;
    assert_error(&big, 413, 40005, "Request entity too large");
}

#[tokio::test]
async fn reaction_and_pin_limits_are_enforced() {
    let (chat, fixture) = setup().await;
    let (c, token) = (&fixture.general, &fixture.owner.token);
    let message = chat.send(c, token, "hi").await;
    for n in 0..20_u32 {
        let emoji = char::from_u32(0x1F600 + n).unwrap();
        let escaped: String = emoji.to_string().bytes().map(|b| format!("%{b:02X}")).collect();
        let path = format!("/channels/{c}/messages/{message}/reactions/{escaped}/@me");
        assert_eq!(chat.put(&path, token, Value::Null).await.status, 204);
    }
    let path = format!("/channels/{c}/messages/{message}/reactions/%F0%9F%94%A5/@me");
    let response = chat.put(&path, token, Value::Null).await;
    assert_error(&response, 400, 30010, "Maximum number of reactions reached (20)");

    for n in 0..251 {
        let id = chat.send(c, token, &n.to_string()).await;
        let response = chat.put(&format!("/channels/{c}/pins/{id}"), token, Value::Null).await;
        if n < 250 {
            assert_eq!(response.status, 204, "{n}: {response:?}");
        } else {
            assert_error(&response, 400, 30003, "Maximum number of pins reached for the channel (250)");
        }
    }

    let mut before = String::new();
    for oldest in [200, 150, 100, 50, 0] {
        let page = chat.get(&format!("/channels/{c}/messages/pins?before={before}"), token).await.ok();
        assert_eq!(page["items"][49]["message"]["content"], oldest.to_string());
        assert_eq!(page["has_more"], oldest > 0);
        before = crate::rest_support::text(&page["items"][49]["pinned_at"]);
    }
}

#[tokio::test]
async fn slow_mode_reports_retry_after() {
    let (chat, fixture) = setup().await;
    let human = chat.human("human").await;
    fixture.join(&chat, &human).await;
    let (c, member) = (&fixture.general, &human.token);
    let slow = json!({ "rate_limit_per_user": 120 });
    chat.patch(&format!("/channels/{c}"), &fixture.owner.token, slow).await.ok();
    chat.send(c, member, "one").await;
    let response = chat.post(&format!("/channels/{c}/messages"), member, json!({ "content": "two" })).await;
    assert_eq!(response.code(), (429, Some(20016)), "{response:?}");
    let body = response.json();
    let wait = body["retry_after"].as_f64().unwrap();
    assert!(wait > 100.0 && wait <= 120.0 && body["global"] == false, "{body}");
    assert_eq!(response.header("via"), Some("1.1 seawall"));
    let retry_after = response.header("retry-after").unwrap().parse::<f64>().unwrap();
    assert!(retry_after >= wait && retry_after - wait < 1.0, "{retry_after} for {wait}");
    chat.send(c, &fixture.owner.token, "who manages is not slowed").await;
}

#[tokio::test]
async fn banned_user_cannot_rejoin_until_unbanned() {
    let (chat, fixture) = setup().await;
    let (g, token) = (&fixture.guild, &fixture.owner.token);
    let invite = chat.post(&format!("/channels/{}/invites", fixture.general), token, json!({})).await.ok();
    let code = invite["code"].as_str().unwrap();
    let path = format!("/guilds/{g}/bans/{}", fixture.member.id);
    assert_eq!(chat.put(&path, token, json!({ "delete_message_days": 1 })).await.status, 204);
    let rejoin = chat.post(&format!("/invites/{code}"), &fixture.member.token, Value::Null).await;
    assert_error(&rejoin, 403, 40007, "The user is banned from this guild.");
    let ban = chat.get(&path, token).await.ok();
    assert_eq!((&ban["reason"], &ban["user"]["id"]), (&Value::Null, &json!(fixture.member.id)));
    assert_eq!(chat.get(&format!("/guilds/{g}/bans"), token).await.ok(), json!([ban]));
    assert_eq!(chat.delete(&path, token).await.status, 204);
    chat.post(&format!("/invites/{code}"), &fixture.member.token, Value::Null).await.ok();
    assert_eq!(chat.get(&format!("/guilds/{g}"), &fixture.member.token).await.status, 200);
}
