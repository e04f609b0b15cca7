//! Registering application commands, and who may invoke them with which options.

use serde_json::{Value, json};

use crate::bots_support::{Guild, assert_invalid};
use crate::rest_support::text;

fn command(name: &str) -> Value {
    json!({ "name": name, "description": "text" })
}

fn with(mut object: Value, extra: Value) -> Value {
    object.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    object
}

fn option(name: &str, kind: u8, extra: Value) -> Value {
    with(with(command(name), json!({ "type": kind })), extra)
}

#[tokio::test]
async fn commands_keep_their_ids_and_invalid_ones_are_rejected() {
    let g = Guild::new().await;
    let (chat, token, global) = (&g.chat, &g.f.member.token, g.commands_path());
    let in_guild = format!("/applications/{}/guilds/{}/commands", g.f.member.id, g.f.guild);
    let first = chat.put(&global, token, json!([command("a"), command("b"), command("c")])).await.ok();
    let changed = with(command("b"), json!({ "nsfw": true, "name_localizations": { "de": "be" } }));
    let second = chat.put(&global, token, json!([command("a"), changed])).await.ok();
    assert_eq!((&second[0], &second[1]["id"]), (&first[0], &first[1]["id"]));
    assert_ne!(second[1]["version"], first[1]["version"]);
    assert_eq!(chat.get(&global, token).await.ok(), second);

    let created = chat.post(&in_guild, token, command("a")).await;
    assert_eq!((created.status, &created.json()["guild_id"]), (201, &json!(g.f.guild)));
    assert_eq!(chat.post(&in_guild, token, command("a")).await.status, 200);
    let b = format!("{global}/{}", text(&second[1]["id"]));
    assert_eq!(chat.patch(&b, token, json!({ "name": "a" })).await.code(), (400, Some(40041)));
    let renamed = chat.patch(&b, token, json!({ "name": "d" })).await.ok();
    assert_eq!((&renamed["nsfw"], &renamed["name_localizations"]["de"]), (&json!(true), &json!("be")));
    chat.delete(&b, token).await.ok();
    assert_eq!(chat.get(&b, token).await.code(), (404, Some(10063)));

    let options = |list: Value| with(command("x"), json!({ "options": list }));
    let (plain, required) = (option("o", 3, json!({})), option("r", 3, json!({ "required": true })));
    for (invalid, path) in [
        (command("Upper"), "/0/name"),
        (command("two words"), "/0/name"),
        (json!({ "name": "x" }), "/0/description"),
        (json!({ "name": "x", "type": 4 }), "/0/type"),
        (with(command("x"), json!({ "integration_types": [1] })), "/0/integration_types"),
        (options(json!([plain, plain])), "/0/options/1"),
        (options(json!([plain, required])), "/0/options/1"),
        (options(json!([plain, option("s", 1, json!({}))])), "/0/options/1"),
        (options(json!([option("g", 2, json!({ "options": [plain] }))])), "/0/options/0/options/0/type"),
        (
            options(json!([option("n", 4, json!({ "choices": [{ "name": "a", "value": "a" }] }))])),
            "/0/options/0/choices/0/value",
        ),
    ] {
        assert_invalid(&chat.put(&global, token, json!([invalid])).await, path);
    }
    let many = Vec::from_iter((0..101).map(|n| command(&n.to_string())));
    assert_eq!(chat.put(&global, token, json!(many)).await.code(), (400, Some(30032)));
    assert_eq!(chat.put(&global, token, Value::Null).await.status, 400);
    assert_eq!(chat.get(&global, token).await.ok(), json!([first[0]]));
    let own = format!("/applications/{}/commands", g.person.id);
    assert_eq!(chat.post(&own, &g.person.token, command("a")).await.code(), (403, Some(50001)));
}

#[tokio::test]
async fn index_lists_exactly_the_commands_that_a_user_can_invoke() {
    let g = Guild::new().await;
    let (chat, f) = (&g.chat, &g.f);
    let mut ids = Vec::new();
    for (name, extra) in [
        ("open", json!({})),
        ("admins", json!({ "default_member_permissions": "0" })),
        ("kick", json!({ "default_member_permissions": 2, "dm_permission": false })),
        ("direct", json!({ "contexts": [1] })),
        ("adult", json!({ "nsfw": true })),
    ] {
        ids.push((name, g.register(with(command(name), extra)).await));
    }
    let direct =
        chat.post("/users/@me/channels", &g.person.token, json!({ "recipient_id": f.member.id })).await;
    let deny = json!([{ "id": f.guild, "type": 0, "deny": "2048" }]);
    let read_only = f.channel(chat, json!({ "name": "news", "permission_overwrites": deny })).await;
    for (user, channel, expected) in [
        (&g.person, f.general.clone(), &["open"][..]),
        (&f.owner, f.general.clone(), &["open", "admins", "kick"]),
        (&g.person, text(&direct.ok()["id"]), &["open", "admins", "direct"]),
        (&g.person, read_only, &[]),
    ] {
        let index =
            chat.get(&format!("/channels/{channel}/application-command-index"), &user.token).await.ok();
        let listed = index["application_commands"].as_array().unwrap().iter().map(|c| text(&c["name"]));
        assert_eq!(Vec::from_iter(listed), expected);
        for (name, id) in &ids {
            let response =
                g.interact(user, json!({ "type": 2, "channel_id": channel, "data": { "id": id } })).await;
            assert_eq!(response.status, if expected.contains(name) { 200 } else { 403 }, "{name}");
        }
    }
    let open = json!({ "type": 2, "data": { "id": ids[0].1 } });
    assert_eq!(g.interact(&f.outsider, open.clone()).await.code(), (404, Some(10003)));
    let hidden = with(open.clone(), json!({ "channel_id": f.hidden }));
    assert_eq!(g.interact(&g.person, hidden).await.code(), (403, Some(50001)));
    chat.delete(&format!("/users/@me/guilds/{}", f.guild), &f.member.token).await.ok();
    assert_eq!(g.interact(&g.person, open).await.code(), (404, Some(10002)));
}

#[tokio::test]
async fn options_are_validated_and_resolved() {
    let g = Guild::new().await;
    let (f, mut bot) = (&g.f, g.session(&g.f.member).await);
    let options = json!([
        option("n", 4, json!({ "required": true, "min_value": 1, "max_value": 6 })),
        option("c", 3, json!({ "choices": [{ "name": "Red", "value": "red" }] })),
        option("s", 3, json!({ "max_length": 3, "autocomplete": true })),
        option("who", 9, json!({})),
        option("where", 7, json!({ "channel_types": [0] })),
        option("file", 11, json!({})),
    ]);
    let sub = option("sub", 1, json!({ "options": options }));
    let id = g.register(with(command("top"), json!({ "options": [sub] }))).await;
    let body = |kind: u8, options: Value| json!({ "type": kind, "data": { "id": id, "options": [{ "name": "sub", "options": options }] } });
    let with_n =
        |name: &str, value: Value| json!([{ "name": "n", "value": 1 }, { "name": name, "value": value }]);
    let voice = f.channel(&g.chat, json!({ "name": "voice", "type": 2 })).await;
    for (options, path) in [
        (json!([]), "/data/options/0/options"),
        (json!([{ "name": "n", "value": 7 }]), "/data/options/0/options/0/value"),
        (json!([{ "name": "n", "value": 1.5 }]), "/data/options/0/options/0/value"),
        (with_n("n", json!(2)), "/data/options/0/options/1/name"),
        (with_n("c", json!("blue")), "/data/options/0/options/1/value"),
        (with_n("s", json!("long")), "/data/options/0/options/1/value"),
        (with_n("file", json!("1")), "/data/options/0/options/1/value"),
        (with_n("who", json!(f.outsider.id)), "/data"),
        (with_n("where", json!(f.hidden)), "/data"),
        (with_n("where", json!(voice)), "/data"),
    ] {
        assert_invalid(&g.interact(&g.person, body(2, options)).await, path);
    }
    assert_invalid(&g.interact(&g.person, json!({ "type": 2, "data": { "id": id } })).await, "/data/options");

    let it = g.deliver(&mut bot, body(2, with_n("who", json!(f.owner.id)))).await;
    assert_eq!(it["data"]["options"][0]["options"][0], json!({ "name": "n", "type": 4, "value": 1 }));
    assert_eq!(it["data"]["resolved"]["users"][&f.owner.id]["username"], "owner");
    assert_eq!(it["member"]["user"]["id"], g.person.id);
    let message = g.respond(&it, 4, json!({ "content": "x" })).await.ok()["resource"]["message"].take();
    assert_eq!(message["interaction_metadata"]["name"], "top sub");

    let mut person = g.session(&g.person).await;
    let it = g.deliver(&mut bot, body(4, json!([{ "name": "s", "value": "longer", "focused": true }]))).await;
    assert_invalid(&g.respond(&it, 4, json!({ "content": "x" })).await, "/type");
    let choices = json!([{ "name": "One", "value": "one" }]);
    g.respond(&it, 8, json!({ "choices": choices })).await.ok();
    let received = crate::bots_support::next(&mut person, "APPLICATION_COMMAND_AUTOCOMPLETE_RESPONSE").await;
    assert_eq!((&received["id"], &received["choices"]), (&it["id"], &choices));

    let menu = g.register(json!({ "name": "Quote it", "type": 3 })).await;
    let it =
        g.deliver(&mut bot, json!({ "type": 2, "data": { "id": menu, "target_id": message["id"] } })).await;
    assert_eq!(it["data"]["resolved"]["messages"][text(&message["id"])]["content"], "x");
}
