//! Embeds and components: invalid ones are rejected with their path, and valid ones are normalized.

use serde_json::{Value, json};

use crate::rest_bodies::field_errors;
use crate::rest_support::{setup, text};

const V2: u64 = 1 << 15;

fn button(custom_id: &str) -> Value {
    json!({ "type": 2, "style": 1, "label": "go", "custom_id": custom_id })
}

fn row(components: &[Value]) -> Value {
    json!({ "type": 1, "components": components })
}

fn display(content: &str) -> Value {
    json!({ "type": 10, "content": content })
}

fn with(mut base: Value, more: Value) -> Value {
    base.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    base
}

/// Sends each body as a new message and as an edit, and expects exactly one error, at the given path.
async fn assert_rejected(table: Vec<(Value, String)>) {
    let (chat, fixture) = setup().await;
    let (token, messages) = (&fixture.owner.token, format!("/channels/{}/messages", fixture.general));
    let existing = format!("{messages}/{}", chat.send(&fixture.general, token, "untouched").await);
    for (body, path) in table {
        for (method, url) in [("POST", &messages), ("PATCH", &existing)] {
            let response = chat.call(method, url, token, body.clone()).await;
            assert_eq!(response.status, 400, "{method} {body}");
            let paths: Vec<_> = field_errors(&response).into_iter().map(|(path, _)| path).collect();
            assert_eq!(paths, [path.as_str()], "{method} {body}");
        }
    }
    let history = chat.get(&messages, token).await.ok();
    assert_eq!((history.as_array().unwrap().len(), &history[0]["edited_timestamp"]), (1, &Value::Null));
}

#[tokio::test]
async fn invalid_embeds_are_rejected_by_path() {
    let table = [
        (json!({ "color": "#ff0000" }), "color"),
        (json!({ "color": 0x100_0000 }), "color"),
        (json!({ "color": -1 }), "color"),
        (json!({ "timestamp": "yesterday" }), "timestamp"),
        (json!({ "timestamp": "2026-02-30T00:00:00Z" }), "timestamp"),
        (json!({ "timestamp": "0000-01-01T00:00:00Z" }), "timestamp"),
        (json!({ "timestamp": 1_700_000_000 }), "timestamp"),
        (json!({ "url": "https://" }), "url"),
        (json!({ "url": "attachment://a.png" }), "url"),
        (json!({ "footer": { "icon_url": "https://e.org/i" } }), "footer.text"),
        (json!({ "author": { "url": "https://e.org/" } }), "author.name"),
        (json!({ "image": { "description": "alt" } }), "image.url"),
        (json!({ "thumbnail": "https://e.org/i" }), "thumbnail"),
        (json!({ "flags": 32 }), "flags"),
    ];
    let case = |(embed, path)| (json!({ "embeds": [embed] }), format!("embeds.0.{path}"));
    assert_rejected(table.into_iter().map(case).collect()).await;
}

#[tokio::test]
async fn invalid_components_are_rejected_by_path() {
    let option = json!({ "label": "l", "value": "v" });
    let select = json!({ "type": 3, "custom_id": "s", "options": [option] });
    let link = json!({ "type": 2, "style": 5, "label": "l", "url": "https://e.org/" });
    let in_row = [
        (json!({ "type": 2, "custom_id": "a" }), "style"),
        (json!({ "type": 2, "style": 1, "label": "l" }), "custom_id"),
        (with(button("a"), json!({ "style": 7 })), "style"),
        (with(button("a"), json!({ "label": "x".repeat(81) })), "label"),
        (with(button("a"), json!({ "url": "https://e.org/" })), "url"),
        (with(button("a"), json!({ "disabled": "no" })), "disabled"),
        (with(button("a"), json!({ "emoji": "🔥" })), "emoji"),
        (with(button("a"), json!({ "emoji": { "name": "fire" } })), "emoji.name"),
        (with(button("a"), json!({ "emoji": { "id": "5", "name": "fire" } })), "emoji.id"),
        (with(button("a"), json!({ "id": "one" })), "id"),
        (button(&"x".repeat(101)), "custom_id"),
        (with(link.clone(), json!({ "custom_id": "a" })), "custom_id"),
        (with(link, json!({ "url": "javascript:x" })), "url"),
        (json!({ "type": 3, "custom_id": "s" }), "options"),
        (with(select.clone(), json!({ "options": [{ "label": "l" }] })), "options.0.value"),
        (with(select.clone(), json!({ "options": vec![option; 26] })), "options"),
        (with(select.clone(), json!({ "min_values": 2 })), "min_values"),
        (json!({ "type": 8, "custom_id": "s", "channel_types": ["text"] }), "channel_types.0"),
        (
            json!({ "type": 5, "custom_id": "s", "default_values": [{ "id": "1", "type": "role" }] }),
            "default_values.0.type",
        ),
        (json!({ "type": 4, "custom_id": "modal only", "style": 1 }), "type"),
        (row(&[button("a")]), "type"),
    ];
    let legacy = [
        (json!([{ "type": 1 }]), ".0.components"),
        (json!([{}]), ".0.type"),
        (json!([{ "type": 99 }]), ".0.type"),
        (json!([button("a")]), ".0.type"),
        (json!([row(&[])]), ".0.components"),
        (json!([row(&["a", "b", "c", "d", "e", "f"].map(button))]), ".0.components"),
        (json!([row(&[button("a"), select])]), ".0.components"),
        (json!([row(&[button("a")]), row(&[button("a")])]), ".1.components.0.custom_id"),
        (
            json!([with(row(&[with(button("a"), json!({ "id": 3 }))]), json!({ "id": 3 }))]),
            ".0.components.0.id",
        ),
        (json!(["a", "b", "c", "d", "e", "f"].map(|id| row(&[button(id)]))), ""),
        (json!([display("needs the flag")]), ".0.type"),
    ];
    let v2 = [
        (json!({ "type": 10 }), ".0.content"),
        (json!({ "type": 9, "components": [display("t")] }), ".0.accessory"),
        (
            json!({ "type": 9, "components": [display("t")], "accessory": { "type": 11 } }),
            ".0.accessory.media",
        ),
        (json!({ "type": 12, "items": [{ "media": {} }] }), ".0.items.0.media.url"),
        (json!({ "type": 13, "file": { "url": "attachment://a.txt" } }), ".0.file"),
        (json!({ "type": 14, "spacing": 3 }), ".0.spacing"),
        (json!({ "type": 17, "components": [display("t")], "accent_color": "red" }), ".0.accent_color"),
        (json!({ "type": 17, "components": vec![display("t"); 40] }), ""),
    ];
    let mut table = Vec::new();
    for (component, path) in in_row {
        table.push((
            json!({ "components": [row(&[component])] }),
            format!("components.0.components.0.{path}"),
        ));
    }
    for (components, path) in legacy {
        table.push((json!({ "components": components }), format!("components{path}")));
    }
    for (component, path) in v2 {
        let body = json!({ "content": null, "components": [component], "flags": V2 });
        table.push((body, format!("components{path}")));
    }
    table.push((json!({ "content": "x", "components": [display("t")], "flags": V2 }), "content".to_owned()));
    assert_rejected(table).await;
}

#[tokio::test]
async fn valid_embeds_and_components_are_normalized() {
    let (chat, fixture) = setup().await;
    let (token, messages) = (&fixture.owner.token, format!("/channels/{}/messages", fixture.general));
    let embed = json!({
        "title": " t ", "color": 255, "timestamp": "2026-03-01T14:00:00+02:00", "flags": 0, "footer": {}, "odd": [1],
        "image": { "url": "https://e.org/i", "width": "wide" }, "video": 5, "provider": "p",
    });
    let components = [row(&[button("a"), with(button("b"), json!({ "id": 2, "emoji": { "name": "🔥" } }))])];
    let body =
        json!({ "embeds": [embed, { "timestamp": "2026-03-01T12:00:00.5" }], "components": components });
    let sent = chat.post(&messages, token, body).await.ok();
    let embeds = json!([
        {
            "type": "rich", "title": "t", "color": 255, "timestamp": "2026-03-01T12:00:00.000000+00:00",
            "image": { "url": "https://e.org/i" },
        },
        { "type": "rich", "timestamp": "2026-03-01T12:00:00.500000+00:00" },
    ]);
    let buttons = [
        with(button("a"), json!({ "id": 3, "disabled": false })),
        with(button("b"), json!({ "id": 2, "disabled": false, "emoji": { "name": "🔥" } })),
    ];
    assert_eq!(sent["embeds"], embeds);
    assert_eq!(sent["components"], json!([with(row(&buttons), json!({ "id": 1 }))]));
    let stored = chat.get(&format!("{messages}/{}", text(&sent["id"])), token).await.ok();
    assert_eq!((&stored["embeds"], &stored["components"]), (&sent["embeds"], &sent["components"]));

    let mention = format!("hi <@{}>", fixture.member.id);
    let container = json!({ "type": 17, "components": [display(&mention), { "type": 14 }] });
    let sent = chat.post(&messages, token, json!({ "components": [container], "flags": V2 })).await.ok();
    let separator = json!({ "type": 14, "id": 3, "divider": true, "spacing": 1 });
    assert_eq!(sent["components"][0]["components"][1], separator);
    assert_eq!(sent["mentions"][0]["id"], fixture.member.id);
    let path = format!("{messages}/{}", text(&sent["id"]));
    let edited = chat.patch(&path, token, json!({ "components": [display("bye")], "flags": 0 })).await.ok();
    assert_eq!(
        (&edited["flags"], &edited["mentions"]),
        (&json!(V2), &json!([])),
        "the flag cannot be removed"
    );
}
