//! Incoming webhooks.

use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use crate::bots_support::{Guild, assert_invalid, next};
use crate::rest_support::{Account, text};

const MANAGE_WEBHOOKS: u64 = 1 << 29;

/// Returns the webhook and its path.
async fn create(g: &Guild, channel: &str, creator: &Account) -> (Value, String) {
    let path = format!("/channels/{channel}/webhooks");
    let webhook = g.chat.post(&path, &creator.token, json!({ "name": "CI" })).await.ok();
    let url = format!("/webhooks/{}/{}", text(&webhook["id"]), text(&webhook["token"]));
    assert_eq!(webhook["url"], format!("http://{}/api{url}", g.chat.addr));
    (webhook, url)
}

#[tokio::test]
async fn a_webhook_posts_and_edits_only_its_own_messages_in_its_own_channel() {
    let g = Guild::new().await;
    let (chat, f, mut person) = (&g.chat, &g.f, g.session(&g.person).await);
    f.grant(chat, &g.person, MANAGE_WEBHOOKS).await;
    let (webhook, url) = create(&g, &f.general, &g.person).await;
    assert_eq!(next(&mut person, "WEBHOOKS_UPDATE").await["channel_id"], f.general);
    let body = json!({ "content": "passed", "username": "Build", "avatar_url": "https://example.org/a.png" });
    assert_eq!(chat.post(&url, "", body).await.status, 204);
    let (event, stored) = (next(&mut person, "MESSAGE_CREATE").await, g.history(&f.general).await.remove(0));
    for message in [&event, &stored] {
        assert_eq!(
            (&message["webhook_id"], &message["author"]["username"]),
            (&webhook["id"], &json!("Build"))
        );
        assert_eq!(message["avatar_url"], "https://example.org/a.png");
    }
    let own = format!("{url}/messages/{}", text(&stored["id"]));
    assert_eq!(
        chat.patch(&own, "", json!({ "content": "failed" })).await.ok()["author"]["username"],
        "Build"
    );
    let other = format!("{url}/messages/{}", chat.send(&f.general, &f.owner.token, "other").await);
    for method in ["GET", "PATCH", "DELETE"] {
        assert_eq!(chat.call(method, &other, "", json!({ "content": "x" })).await.code(), (404, Some(10008)));
    }
    let search = format!("/guilds/{}/messages/search?author_type=webhook", f.guild);
    eventually("search finds the webhook's message alone", async || {
        let found = chat.get(&search, &f.owner.token).await.json();
        found["total_results"] == 1 && found["messages"][0][0]["id"] == stored["id"]
    })
    .await;
    chat.delete(&own, "").await.ok();

    let hi = || json!({ "content": "hi" });
    let button = json!([{ "type": 1, "components": [{ "type": 2, "style": 1, "custom_id": "a" }] }]);
    assert_invalid(&chat.post(&url, "", json!({ "components": button })).await, "/components");
    assert_invalid(&chat.post(&url, "", json!({ "content": "x", "flags": 64 })).await, "/flags");
    assert_invalid(&chat.post(&url, "", json!({ "content": "x", "thread_name": "t" })).await, "/thread_name");
    assert_invalid(&chat.patch(&url, "", json!({ "channel_id": f.hidden })).await, "/channel_id");
    assert_eq!(chat.post(&url, "", json!({ "content": " " })).await.code(), (400, Some(50006)));
    assert_eq!(chat.post(&format!("{url}x"), "", hi()).await.code(), (401, Some(50027)));
    assert_eq!(
        chat.post(&format!("{url}?thread_id={}", f.hidden), "", hi()).await.code(),
        (404, Some(10003))
    );
    assert_eq!(
        chat.post(&format!("{url}?thread_id={}", f.direct), "", hi()).await.code(),
        (404, Some(10015))
    );
    assert_eq!(chat.get(&url, "").await.ok()["user"], Value::Null);
    chat.delete(&url, "").await.ok();
    assert_eq!(chat.post(&url, "", hi()).await.code(), (404, Some(10015)));
}

#[tokio::test]
async fn webhooks_of_a_hidden_channel_stay_hidden_and_end_with_it() {
    let g = Guild::new().await;
    let (chat, f) = (&g.chat, &g.f);
    f.grant(chat, &g.person, MANAGE_WEBHOOKS).await;
    let ((hidden, hidden_url), (open, url)) =
        (create(&g, &f.hidden, &f.owner).await, create(&g, &f.general, &f.owner).await);
    assert_eq!(chat.get(&format!("/guilds/{}/webhooks", f.guild), &g.person.token).await.ok(), json!([open]));
    assert_eq!(chat.get(&format!("/webhooks/{}", text(&hidden["id"])), &g.person.token).await.status, 403);
    let (path, change) = (format!("/webhooks/{}", text(&open["id"])), json!({ "channel_id": f.hidden }));
    assert_eq!(chat.patch(&path, &g.person.token, change.clone()).await.code(), (403, Some(50001)));
    chat.patch(&path, &f.owner.token, change).await.ok();
    let message = chat.post(&format!("{url}?wait=true"), "", json!({ "content": "moved" })).await.ok();
    assert_eq!(message["channel_id"], f.hidden);
    for _ in 2..15 {
        create(&g, &f.hidden, &f.owner).await;
    }
    let last =
        chat.post(&format!("/channels/{}/webhooks", f.hidden), &f.owner.token, json!({ "name": "x" })).await;
    assert_eq!(last.code(), (400, Some(30007)));
    chat.delete(&format!("/channels/{}", f.hidden), &f.owner.token).await.ok();
    assert_eq!(chat.get(&hidden_url, "").await.code(), (404, Some(10015)));
}

const FORM: &str = "Content-Type: application/x-www-form-urlencoded\r\n";

#[tokio::test]
async fn form_bodies_post_messages_but_do_not_reach_the_admin_api() {
    let g = Guild::new().await;
    let (_, url) = create(&g, &g.f.general, &g.f.owner).await;
    for (suffix, body, expected) in [
        ("", "content=a+%C3%A9%26&username=42", Some("a é&")),
        ("", "payload_json=%7B%22content%22:%22b%22%7D", Some("b")),
        ("/slack", "payload=%7B%22text%22:%22*c*%22%7D", Some("**c**")),
        ("/slack", r#"{"text":"d+e"}"#, Some("d+e")),
        ("/slack", "text=5", Some("5")),
        ("/slack", "payload=[]", None),
        ("", "content=%FF", None),
        ("", "content=a&tts=true", None),
    ] {
        let response = g.chat.raw("POST", &format!("/api{url}{suffix}"), FORM, body.as_bytes()).await;
        match expected {
            Some(content) => assert_eq!(g.history(&g.f.general).await.pop().unwrap()["content"], content),
            None => assert_eq!(response.status, 400, "{body}"),
        }
    }
    assert!(g.chat.raw("POST", "/api/admin/users", FORM, b"username=eve").await.status >= 400);
}

#[tokio::test]
async fn slack_attachments_are_shortened_and_unsupported_parts_are_refused() {
    let g = Guild::new().await;
    let url = format!("{}/slack", create(&g, &g.f.general, &g.f.owner).await.1);
    let long = json!({ "title": "Down", "text": "é".repeat(9000), "ts": 1_704_067_200 });
    assert_eq!(g.chat.post(&url, "", json!({ "attachments": [long, long] })).await.text(), "ok");
    let embed = g.history(&g.f.general).await.pop().unwrap()["embeds"][1].take();
    assert_eq!(embed["title"], "Down");
    assert_eq!(embed["description"], "é".repeat(2995) + "…");
    assert_eq!(embed["timestamp"], "2024-01-01T00:00:00.000000+00:00");

    let by_hand = br##"{"attachments":[{"color":"#f00","fields":[{"title":"Failed","value":5}]}]}"##;
    let response = g.chat.raw("POST", &format!("/api{url}"), "Content-Type: text/plain\r\n", by_hand).await;
    assert_eq!(response.text(), "ok");
    let embed = g.history(&g.f.general).await.pop().unwrap()["embeds"][0].take();
    assert_eq!(embed["color"], 0xFF_0000);
    assert_eq!(embed["fields"][0]["value"], "5");

    for (body, path) in [
        (json!({ "text": "a", "thread_ts": "1.2" }), "/thread_ts"),
        (json!({ "text": "a", "blocks": [{ "type": "input" }] }), "/blocks"),
        (json!({ "text": "a", "attachments": [5] }), "/attachments/0"),
        (json!({ "attachments": [{ "actions": [{ "type": "select" }] }] }), "/actions"),
        (json!({ "attachments": [{ "title": "a", "title_link": "javascript:a" }] }), "/embeds/0/url"),
    ] {
        assert_invalid(&g.chat.post(&url, "", body).await, path);
    }
}

#[tokio::test]
async fn github_events_become_embeds_that_mention_no_one() {
    let g = Guild::new().await;
    let (_, url) = create(&g, &g.f.general, &g.f.owner).await;
    let deliver = async |event: &str, mut payload: Value| {
        payload["sender"] = json!({ "login": "ann" });
        payload["repository"] = json!({ "full_name": "a/b", "html_url": "https://example.org/a/b" });
        let header = format!("X-GitHub-Event: {event}\r\n");
        g.chat.raw("POST", &format!("/api{url}/github"), &header, payload.to_string().as_bytes()).await
    };

    let topic = json!({ "number": 7, "title": "Leak", "body": "@everyone ".repeat(900), "merged": true });
    let commit = json!({ "id": "0123456789", "url": "https://example.org", "message": "Fix\n\nWhy", "author": { "name": "Ann" } });
    let suite = json!({ "app": { "name": "CI" }, "head_branch": "main", "conclusion": "failure" });
    let mut expected = Vec::new();
    for (event, payload, title) in [
        ("push", json!({ "ref": "refs/heads/main", "commits": [commit] }), Some("1 new commit on main")),
        ("ping", json!({}), None),
        ("create", json!({ "ref": "v1", "ref_type": "tag" }), Some("Created tag v1")),
        ("issues", json!({ "action": "opened", "issue": topic }), Some("Opened issue #7: Leak")),
        ("issues", json!({ "action": "labeled", "issue": topic }), None),
        ("issue_comment", json!({ "action": "created", "issue": topic }), Some("Comment on issue #7: Leak")),
        (
            "pull_request",
            json!({ "action": "closed", "pull_request": topic }),
            Some("Merged pull request #7: Leak"),
        ),
        ("check_suite", json!({ "action": "completed", "check_suite": suite }), Some("CI on main: failure")),
    ] {
        assert_eq!(deliver(event, payload).await.status, 204, "{event}");
        expected.extend(title.map(|title| format!("[a/b] {title}")));
    }
    assert_invalid(&deliver("gollum", json!({})).await, "/X-GitHub-Event");

    let history = g.history(&g.f.general).await;
    assert_eq!(Vec::from_iter(history.iter().map(|message| text(&message["embeds"][0]["title"]))), expected);
    assert_eq!(history[0]["embeds"][0]["description"], "[0123456](https://example.org) Fix - Ann");
    assert!(history.iter().all(|message| message["mention_everyone"] == false));
}
