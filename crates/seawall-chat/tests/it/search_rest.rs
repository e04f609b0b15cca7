//! Discord's search route: response format, authorization and query validation.

use serde_json::{Value, json};

use crate::rest_support::{ApiResponse, Chat, Fixture, chat, fixture, text};
use crate::search::caught_up;

async fn search(chat: &Chat, fixture: &Fixture, token: &str, query: &str) -> ApiResponse {
    chat.get(&format!("/guilds/{}/messages/search?{query}", fixture.guild), token).await
}

/// Checks the shape of the response and returns the ids of the hits.
async fn search_ids(chat: &Chat, fixture: &Fixture, token: &str, query: &str) -> Vec<String> {
    let response = search(chat, fixture, token, query).await.ok();
    assert_eq!(response["doing_deep_historical_index"], false);
    let messages = response["messages"].as_array().unwrap();
    assert_eq!(response["total_results"], messages.len(), "{query}");
    messages.iter().map(|group| text(&group[0]["id"])).collect()
}

fn escaped(raw: &str) -> String {
    raw.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// Waits until the guild owner finds this many messages. Checks the body of any 202 received meanwhile.
async fn wait_indexed(chat: &Chat, fixture: &Fixture, messages: usize) {
    let not_indexed = json!({
        "message": "Index not yet available. Try again later",
        "code": 110_000,
        "documents_indexed": 0,
        "retry_after": 2,
    });
    caught_up(async || {
        let response = search(chat, fixture, &fixture.owner.token, "").await;
        if response.status == 202 {
            assert_eq!(response.json(), not_indexed);
        }
        response.json()["total_results"] == messages
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn embeds_are_searched_and_accents_are_ignored() {
    let chat = chat().await;
    let f = fixture(&chat).await;
    let embed = json!({
        "title": "FIRING", "description": "Αθήνα", "url": "https://example.org/unread", "author": { "name": "pager" },
        "fields": [{ "name": "severity", "value": "critical" }], "footer": { "text": "runbook" },
    });
    for body in [
        json!({ "embeds": [embed] }),
        json!({ "content": "suppressed", "embeds": [embed], "flags": 4 }),
        json!({ "components": [{ "type": 17, "components": [{ "type": 10, "content": "nested" }] }], "flags": 1 << 15 }),
    ] {
        chat.post(&format!("/channels/{}/messages", f.general), &f.owner.token, body).await.ok();
    }
    wait_indexed(&chat, &f, 3).await;

    for (words, hits) in [("firing αθηνα pager severity critical runbook", 1), ("nested", 1), ("unread", 0)]
    {
        let query = format!("content={}", escaped(words));
        assert_eq!(search_ids(&chat, &f, &f.owner.token, &query).await.len(), hits, "{words}");
    }

    let andre = chat.human("André").await;
    f.join(&chat, &andre).await;
    let found =
        chat.get(&format!("/guilds/{}/members/search?query=andre", f.guild), &f.owner.token).await.ok();
    assert_eq!(found[0]["user"]["id"], andre.id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_have_the_usual_message_format() {
    let chat = chat().await;
    let fixture = fixture(&chat).await;
    let (c, token, member_token) = (&fixture.general, &fixture.owner.token, &fixture.member.token);
    let first = chat.send(c, member_token, "gears of brass").await;
    let second = chat.send(c, token, "more gears").await;
    wait_indexed(&chat, &fixture, 2).await;
    let find = async |query: &str| search_ids(&chat, &fixture, token, query).await;
    assert_eq!(find("content=gears").await, [second.as_str(), first.as_str()]);
    assert_eq!(find("content=gears&sort_order=asc").await, [first.as_str(), second.as_str()]);
    assert_eq!(find(&format!("author_id={}", fixture.member.id)).await, [first.as_str()]);
    let both = format!("author_id={}&author_id={}", fixture.member.id, fixture.owner.id);
    assert_eq!(find(&both).await, [second.as_str(), first.as_str()]);
    assert_eq!(find("has=-link&author_type=bot&pinned=false").await.len(), 2);
    assert_eq!(find(&format!("max_id={second}")).await, [first.as_str()]);
    let fire = format!("/channels/{c}/messages/{first}/reactions/%F0%9F%94%A5/@me");
    chat.call("PUT", &fire, token, Value::Null).await.ok();
    let results = search(&chat, &fixture, token, "content=brass").await.ok();
    let message = chat.get(&format!("/channels/{c}/messages/{first}"), token).await.ok();
    assert_eq!(message["reactions"][0]["me"], true);
    let hit = seawall_chat::model::extended(&message, json!({ "hit": true }));
    assert_eq!(results["messages"], json!([[hit]]), "read from storage for this caller");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreadable_messages_are_not_counted() {
    let chat = chat().await;
    let fixture = fixture(&chat).await;
    let (token, member_token) = (&fixture.owner.token, &fixture.member.token);
    let open = chat.send(&fixture.general, token, "gears in the open").await;
    let secret = chat.send(&fixture.hidden, token, "gears in secret").await;
    fixture.allow_direct(&chat).await;
    chat.send(&fixture.direct, member_token, "gears between us").await;
    wait_indexed(&chat, &fixture, 2).await;
    assert_eq!(search_ids(&chat, &fixture, token, "content=gears").await, [secret.as_str(), open.as_str()]);
    for query in [
        "content=gears".to_owned(),
        String::new(),
        format!("channel_id={}&channel_id={}", fixture.hidden, fixture.general),
        format!("author_id={}", fixture.owner.id),
        "sort_by=relevance&content=gears".to_owned(),
    ] {
        assert_eq!(search_ids(&chat, &fixture, member_token, &query).await, [open.as_str()], "{query}");
    }
    for channel in [&fixture.hidden, &fixture.direct, &"1".to_owned()] {
        let none: [&str; 0] = [];
        assert_eq!(search_ids(&chat, &fixture, member_token, &format!("channel_id={channel}")).await, none);
    }
    // A member with VIEW_CHANNEL but without READ_HISTORY finds nothing.
    let deny = json!({ "type": 0, "deny": (1 << 16).to_string() });
    let overwrite = format!("/channels/{}/permissions/{}", fixture.general, fixture.guild);
    chat.call("PUT", &overwrite, token, deny).await.ok();
    assert_eq!(search_ids(&chat, &fixture, member_token, "content=gears").await, [] as [&str; 0]);
    let non_member = search(&chat, &fixture, &fixture.outsider.token, "content=gears").await;
    assert_eq!(non_member.code(), (404, Some(10004)));
    assert_eq!(search(&chat, &fixture, "", "content=gears").await.status, 401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn query_parameters_are_validated() {
    let chat = chat().await;
    let fixture = fixture(&chat).await;
    wait_indexed(&chat, &fixture, 0).await;
    let token = &fixture.owner.token;
    let many = |name: &str, count: usize| vec![format!("{name}=7"); count].join("&");
    for valid in [
        "limit=1",
        "limit=25",
        "offset=0",
        "offset=9975",
        "sort_by=timestamp&sort_order=asc",
        "sort_by=relevance",
        "pinned=true",
        "pinned=False",
        "content=",
        "has=link&has=-embed&has=file&has=image&has=video&has=sound&has=sticker&has=poll&has=snapshot",
        "author_type=-webhook",
        "min_id=0&max_id=9223372036854775807",
        "unknown=1",
        &many("author_id", 100),
        &many("mentions", 100),
        &format!("content={}", "a".repeat(1024)),
    ] {
        assert_eq!(search(&chat, &fixture, token, valid).await.code(), (200, None), "{valid}");
    }
    for (bad, key, code) in [
        ("limit=0", "limit", "NUMBER_TYPE_MIN"),
        ("limit=26", "limit", "NUMBER_TYPE_MAX"),
        ("limit=-1", "limit", "NUMBER_TYPE_MIN"),
        ("limit=x", "limit", "NUMBER_TYPE_COERCE"),
        ("offset=9976", "offset", "NUMBER_TYPE_MAX"),
        ("offset=99999999999999999999", "offset", "NUMBER_TYPE_COERCE"),
        ("sort_by=age", "sort_by", "BASE_TYPE_CHOICES"),
        ("sort_order=up", "sort_order", "BASE_TYPE_CHOICES"),
        ("pinned=perhaps", "pinned", "BOOLEAN_TYPE_CONVERT"),
        ("min_id=-1", "min_id", "NUMBER_TYPE_COERCE"),
        ("max_id=9223372036854775808", "max_id", "NUMBER_TYPE_COERCE"),
        (&many("author_id", 101), "author_id", "BASE_TYPE_MAX_LENGTH"),
        (&many("mentions", 101), "mentions", "BASE_TYPE_MAX_LENGTH"),
        (&many("channel_id", 501), "channel_id", "BASE_TYPE_MAX_LENGTH"),
        (&format!("content={}", "a".repeat(1025)), "content", "BASE_TYPE_MAX_LENGTH"),
    ] {
        let response = search(&chat, &fixture, token, bad).await;
        assert_eq!(response.code(), (400, Some(50035)), "{bad}");
        assert_eq!(response.json()["errors"][key]["_errors"][0]["code"], code, "{bad}");
    }
    let errors =
        search(&chat, &fixture, token, "has=link&has=gold&author_id=1&author_id=x&author_type=ghost")
            .await
            .json();
    for (key, index) in [("has", "1"), ("author_id", "1"), ("author_type", "0")] {
        assert!(errors["errors"][key][index]["_errors"][0]["code"].is_string(), "{key} in {errors}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn search_content_is_treated_as_plain_text() {
    let chat = chat().await;
    let fixture = fixture(&chat).await;
    let (c, token) = (&fixture.general, &fixture.owner.token);
    let message = chat.send(c, token, "(gear AND brass) OR \"NOT content:x\" 50% c++ [a TO z]").await;
    wait_indexed(&chat, &fixture, 1).await;
    for content in [
        "gear",
        "AND",
        "\"gear",
        "content:x",
        "[a TO z]",
        "50%",
        "c++",
        "gear^50",
        "(brass",
        "-NOT",
        "+gear~x",
    ] {
        let query = format!("content={}", escaped(content));
        assert_eq!(search_ids(&chat, &fixture, token, &query).await, [message.as_str()], "{content}");
    }
    let long = "a b ".repeat(256);
    let wide = "\u{10FFFF}".repeat(1024);
    for content in [
        "*",
        "gear*",
        "gear^5",
        "gear~2",
        "-gear -",
        "guild:1",
        "\\",
        "'; DROP TABLE chat_messages; --",
        "a:b:c:d",
        "\u{0}",
        "{}",
        "/.*/",
        "IN [",
        "\"\"\"",
        "&&||!",
        "\u{202e}\u{feff}",
        "NOT NOT NOT (",
        long.as_str(),
        wide.as_str(),
    ] {
        let response = search(&chat, &fixture, token, &format!("content={}", escaped(content))).await;
        assert_eq!(response.status, 200, "{content}: {response:?}");
    }
    // Invalid UTF-8: the query may be ignored or decoded lossily.
    assert!(search(&chat, &fixture, token, "content=%FF%FE&limit=1").await.status < 500);
    assert!(search(&chat, &fixture, token, &"has=link&".repeat(2000)).await.status < 500);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_many_query_parameters_are_rejected() {
    let chat = chat().await;
    let fixture = fixture(&chat).await;
    let token = &fixture.owner.token;
    wait_indexed(&chat, &fixture, 0).await;
    let query = |padding| format!("{}content=gears", "x=1&".repeat(padding));
    assert_eq!(search(&chat, &fixture, token, &query(1023)).await.code(), (200, None));
    assert_eq!(search(&chat, &fixture, token, &query(1024)).await.code(), (400, Some(50035)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_filter_does_not_hide_a_later_one() {
    let chat = chat().await;
    let fixture = fixture(&chat).await;
    let token = &fixture.owner.token;
    let message = chat.send(&fixture.general, token, "gears").await;
    wait_indexed(&chat, &fixture, 1).await;
    let repeats = "author_type=-webhook&".repeat(3);
    assert_eq!(search_ids(&chat, &fixture, token, &repeats).await, [message]);
    assert!(search_ids(&chat, &fixture, token, &format!("{repeats}author_type=-bot")).await.is_empty());
}
