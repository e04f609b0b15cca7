//! Responses to interactions, as the bot and the person see them.

use futures_util::future::join_all;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use crate::bots_support::{Guild, assert_invalid, follow_ups, next};
use crate::gateway_support::Client;
use crate::rest_support::text;

/// A guild with a command, the request that invokes it, and the sessions of the bot and the person.
async fn setup() -> (Guild, Value, Client, Client) {
    let g = Guild::new().await;
    let id = g.register(json!({ "name": "go", "description": "text" })).await;
    let (bot, person) = (g.session(&g.f.member).await, g.session(&g.person).await);
    (g, json!({ "type": 2, "data": { "id": id } }), bot, person)
}

fn components() -> Value {
    let button =
        |id: &str, disabled: bool| json!({ "type": 2, "style": 1, "custom_id": id, "disabled": disabled });
    json!([
        { "type": 1, "components": [button("on", false), button("off", true)] },
        { "type": 1, "components": [{ "type": 3, "custom_id": "menu", "options": [{ "label": "A", "value": "a" }] }] },
        { "type": 1, "components": [{ "type": 6, "custom_id": "roles" }] },
    ])
}

fn press(message: &Value, custom_id: &str, values: Value) -> Value {
    json!({ "type": 3, "message_id": message["id"], "data": { "custom_id": custom_id, "values": values } })
}

#[tokio::test]
async fn one_response_wins_and_its_token_works_for_fifteen_minutes() {
    let (g, mut go, mut bot, mut person) = setup().await;
    let (chat, f) = (&g.chat, &g.f);
    go["nonce"] = json!("n1");
    let it = g.deliver(&mut bot, go.clone()).await;
    assert_eq!(
        g.interact(&g.person, go.clone()).await.ok()["id"],
        it["id"],
        "a retry is the same interaction"
    );
    let url = follow_ups(&it);
    assert_eq!(chat.post(&url, "", json!({ "content": "early" })).await.code(), (404, Some(10015)));
    let mut forged = it.clone();
    forged["token"] = json!(format!("{}x", text(&it["token"])));
    assert_eq!(g.respond(&forged, 5, Value::Null).await.code(), (404, Some(10062)));
    assert_invalid(&g.respond(&it, 6, Value::Null).await, "/type");
    assert_invalid(&g.respond(&it, 12, Value::Null).await, "/type");

    let mut codes = Vec::from_iter(join_all([5; 4].map(|kind| g.respond(&it, kind, Value::Null))).await);
    codes.retain(|response| response.code() != (400, Some(40060)));
    assert_eq!(Vec::from_iter(codes.iter().map(|response| response.status)), [200]);
    let loading = next(&mut person, "MESSAGE_CREATE").await;
    assert_eq!((&loading["flags"], &loading["type"]), (&json!(128), &json!(20)));
    assert_eq!(next(&mut person, "INTERACTION_SUCCESS").await, json!({ "id": it["id"], "nonce": "n1" }));

    let filled = chat.post(&url, "", json!({ "content": "first" })).await.ok();
    assert_eq!(
        (&filled["id"], &filled["flags"], &filled["edited_timestamp"]),
        (&loading["id"], &json!(0), &json!(null))
    );
    let second = chat.post(&url, "", json!({ "content": "second" })).await.ok();
    let third = chat.post(&url, "", json!({ "content": "third" })).await.ok();
    chat.patch(&format!("{url}/messages/%40original"), "", json!({ "content": "edited" })).await.ok();
    chat.delete(&format!("{url}/messages/{}", text(&third["id"])), "").await.ok();
    assert_eq!(
        chat.get(&format!("{url}/messages/{}", text(&second["id"])), "").await.ok()["content"],
        "second"
    );
    let other = format!("{url}/messages/{}", chat.send(&f.general, &f.member.token, "other").await);
    for method in ["GET", "PATCH", "DELETE"] {
        assert_eq!(chat.call(method, &other, "", json!({ "content": "x" })).await.code(), (404, Some(10008)));
    }
    let history = g.history(&f.general).await;
    assert_eq!(Vec::from_iter(history.iter().map(|m| text(&m["content"]))), ["edited", "second", "other"]);
    assert_eq!(history[0]["interaction_metadata"]["user"]["username"], "alice");

    g.pass(16).await;
    assert_eq!(chat.post(&url, "", json!({ "content": "late" })).await.code(), (401, Some(50027)));
    chat.post("/users/@me/delete", &g.person.token, Value::Null).await.ok();
    eventually("the user's profile is erased from the responses", async || {
        !json!(g.history(&f.general).await).to_string().contains("alice")
    })
    .await;
}

#[tokio::test]
async fn ephemeral_messages_reach_only_their_user() {
    let (g, go, mut bot, mut person) = setup().await;
    let (chat, f, mut owner) = (&g.chat, &g.f, g.session(&g.f.owner).await);
    let it = g.deliver(&mut bot, go).await;
    let deferred = g.respond(&it, 5, json!({ "flags": 64 })).await.ok();
    assert_eq!(deferred["resource"]["message"]["flags"], 64 | 128);
    chat.post(&follow_ups(&it), "", json!({ "content": "secret", "components": components() })).await.ok();
    let message = next(&mut person, "MESSAGE_UPDATE").await;
    assert_eq!((&message["content"], &message["flags"]), (&json!("secret"), &json!(64)));
    assert_eq!(g.history(&f.general).await, [] as [Value; 0]);
    let path = format!("/channels/{}/messages/{}", f.general, text(&message["id"]));
    assert_eq!(chat.get(&path, &f.owner.token).await.code(), (404, Some(10008)));
    assert_eq!(g.interact(&f.owner, press(&message, "on", json!([]))).await.code(), (404, Some(10008)));

    let pressed = g.deliver(&mut bot, press(&message, "on", json!([]))).await;
    g.respond(&pressed, 7, json!({ "content": "secret too" })).await.ok();
    assert_eq!(next(&mut person, "MESSAGE_UPDATE").await["content"], "secret too");
    let extra = json!({ "content": "secret", "flags": 64 });
    let extra = chat.post(&follow_ups(&pressed), "", extra).await.ok();
    chat.delete(&format!("{}/messages/{}", follow_ups(&pressed), text(&extra["id"])), "").await.ok();
    assert_eq!(next(&mut person, "MESSAGE_DELETE").await["id"], extra["id"]);

    chat.send(&f.general, &f.owner.token, "public").await;
    let seen = owner.dispatches_until("MESSAGE_CREATE").await;
    assert!(seen.iter().all(|(t, d)| t == "PRESENCE_UPDATE" || d["content"] == "public"), "{seen:?}");

    // With the clock set back, a row that had only expired would be valid again.
    g.pass(61).await;
    let (hour, press) = (std::time::Duration::from_secs(61 * 60), press(&message, "on", json!([])));
    assert_eq!(g.interact(&g.person, press.clone()).await.code(), (404, Some(10008)));
    eventually("the expired rows are deleted", async || {
        g.clock.rewind_wall(hour);
        let is_deleted = chat.get(&format!("{}/messages/@original", follow_ups(&it)), "").await.status == 401;
        g.pass(61).await;
        is_deleted
    })
    .await;
}

#[tokio::test]
async fn components_and_modals_are_checked_against_what_the_bot_sent() {
    let (g, _, mut bot, mut person) = setup().await;
    let (chat, f) = (&g.chat, &g.f);
    let body = json!({ "content": "choose", "components": components() });
    let message = chat.post(&format!("/channels/{}/messages", f.general), &f.member.token, body).await.ok();
    for (custom_id, values, path) in [
        ("off", json!([]), "/data/custom_id"),
        ("none", json!([]), "/data/custom_id"),
        ("on", json!(["a"]), "/data/values"),
        ("menu", json!([]), "/data/values"),
        ("menu", json!(["b"]), "/data/values"),
        ("roles", json!([f.owner.id]), "/data"),
    ] {
        assert_invalid(&g.interact(&g.person, press(&message, custom_id, values)).await, path);
    }
    let it = g.deliver(&mut bot, press(&message, "roles", json!([f.guild]))).await;
    assert_eq!(it["data"]["resolved"]["roles"][&f.guild]["name"], "@everyone");
    g.respond(&it, 6, Value::Null).await.ok();
    let edited =
        chat.patch(&format!("{}/messages/@original", follow_ups(&it)), "", json!({ "content": "2" })).await;
    assert_eq!(edited.ok()["id"], message["id"]);

    let it = g.deliver(&mut bot, press(&message, "menu", json!(["a"]))).await;
    let modal = |input: Value| json!({ "custom_id": "m", "title": "T", "components": [{ "type": 18, "label": "L", "component": input }] });
    let upload = modal(json!({ "type": 19, "custom_id": "s" }));
    assert_invalid(&g.respond(&it, 9, upload).await, "/data/components/0/component/type");
    g.respond(&it, 9, modal(json!({ "type": 4, "custom_id": "name", "max_length": 3 }))).await.ok();
    assert_eq!(next(&mut person, "INTERACTION_MODAL_CREATE").await["id"], it["id"]);
    let submit = |value: &str| json!({ "type": 5, "data": { "id": it["id"], "components": [{ "custom_id": "name", "value": value }] } });
    for invalid in ["", "long"] {
        assert_invalid(&g.interact(&g.person, submit(invalid)).await, "/data/components/name");
    }
    assert_eq!(g.interact(&f.owner, submit("Bo")).await.code(), (404, Some(10062)));
    let submitted = g.deliver(&mut bot, submit("Al")).await;
    assert_eq!(submitted["data"]["components"][0]["component"]["value"], "Al");
    assert_eq!(g.interact(&g.person, submit("Al")).await.code(), (404, Some(10062)));
    g.respond(&submitted, 7, json!({ "content": "Hello Al", "components": [] })).await.ok();
    assert_eq!(g.history(&f.general).await[0]["content"], "Hello Al");
}

#[tokio::test]
async fn select_menus_of_a_modal_are_checked_and_resolved() {
    let g = Guild::new().await;
    let mut bot = g.session(&g.f.member).await;
    let command = g.register(json!({ "name": "ask", "description": "Asks" })).await;
    let it = g.deliver(&mut bot, json!({ "type": 2, "data": { "id": command } })).await;
    let rows = [
        json!({ "type": 3, "custom_id": "size", "max_values": 2, "options": [{ "label": "A", "value": "a" }] }),
        json!({ "type": 8, "custom_id": "place" }),
        json!({ "type": 5, "custom_id": "who", "required": false }),
    ];
    let rows = rows.map(|menu| json!({ "type": 18, "label": "L", "component": menu }));
    g.respond(&it, 9, json!({ "custom_id": "m", "title": "T", "components": rows })).await.ok();

    let submit = |sizes: &[&str], place: &str| {
        let given =
            json!([{ "custom_id": "size", "values": sizes }, { "custom_id": "place", "values": [place] }]);
        json!({ "type": 5, "data": { "id": it["id"], "components": given } })
    };
    for sizes in [&["b"][..], &["a", "a"], &[]] {
        assert_invalid(&g.interact(&g.person, submit(sizes, &g.f.general)).await, "/data/components/size");
    }
    assert_invalid(&g.interact(&g.person, submit(&["a"], &g.f.hidden)).await, "/data");

    let data = g.deliver(&mut bot, submit(&["a"], &g.f.general)).await["data"].take();
    assert_eq!(data["components"][0]["component"]["values"], json!(["a"]));
    assert_eq!(data["components"][2]["component"]["values"], json!([]));
    assert_eq!(data["resolved"]["channels"][&g.f.general]["name"], "general");
}
