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
