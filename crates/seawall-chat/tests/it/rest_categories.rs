//! Categories: permission syncing, and moving and reordering channels.

use serde_json::{Value, json};

use crate::rest_making::{Answer, Chat, World, chat, world};

const MANAGE_CHANNELS: u64 = 1 << 4;
const MANAGE_ROLES: u64 = 1 << 28;

async fn category(chat: &Chat, world: &World, is_private: bool) -> String {
    let deny = is_private.then(|| json!([{ "id": world.guild, "type": 0, "deny": "1024" }]));
    world.channel(chat, json!({ "name": "category", "type": 4, "permission_overwrites": deny })).await
}

async fn member_reads(chat: &Chat, world: &World, channel: &str) -> bool {
    let answer = chat.get(&format!("/channels/{channel}/messages"), &world.member.token).await;
    assert!([(200, None), (403, Some(50001))].contains(&answer.code()), "{answer:?}");
    answer.status == 200
}

async fn arrange(chat: &Chat, world: &World, token: &str, entries: Value) -> Answer {
    chat.call("PATCH", &format!("/guilds/{}/channels", world.guild), token, entries).await
}

async fn field(chat: &Chat, world: &World, channel: &str, key: &str) -> Value {
    chat.get(&format!("/channels/{channel}"), &world.owner.token).await.ok()[key].clone()
}

#[tokio::test]
async fn a_new_channel_takes_the_overwrites_of_its_category() {
    let chat = chat().await;
    let world = world(&chat).await;
    let private = category(&chat, &world, true).await;
    let own = json!([{ "id": world.guild, "type": 0, "deny": "2048" }]);
    // discord.py sends an empty list when the caller gives no overwrites.
    for (overwrites, is_readable) in [(Value::Null, false), (json!([]), false), (own, true)] {
        let body = json!({ "name": "child", "parent_id": private, "permission_overwrites": overwrites });
        let child = world.channel(&chat, body).await;
        assert_eq!(member_reads(&chat, &world, &child).await, is_readable, "{overwrites}");
    }
}

#[tokio::test]
async fn category_edits_reach_synced_channels_only() {
    let chat = chat().await;
    let world = world(&chat).await;
    let (owner, guild) = (&world.owner.token, &world.guild);
    let parent = category(&chat, &world, false).await;
    let synced = world.channel(&chat, json!({ "name": "synced", "parent_id": parent })).await;
    let unsynced = world.channel(&chat, json!({ "name": "unsynced", "parent_id": parent })).await;
    let mute = json!({ "type": 0, "deny": "2048" });
    chat.call("PUT", &format!("/channels/{unsynced}/permissions/{guild}"), owner, mute).await.ok();

    let everyone = format!("/channels/{parent}/permissions/{guild}");
    let whole = json!({ "permission_overwrites": [{ "id": guild, "type": 0, "deny": "1024" }] });
    for (method, path, body, is_readable) in [
        ("PUT", &everyone, json!({ "type": 0, "deny": "1024" }), false),
        ("DELETE", &everyone, Value::Null, true),
        ("PATCH", &format!("/channels/{parent}"), whole, false),
    ] {
        chat.call(method, path, owner, body).await.ok();
        assert_eq!(member_reads(&chat, &world, &synced).await, is_readable, "{method}");
        assert_eq!(field(&chat, &world, &unsynced, "permission_overwrites").await[0]["deny"], "2048");
    }
}

#[tokio::test]
async fn a_moved_channel_is_synced_with_lock_permissions() {
    let chat = chat().await;
    let world = world(&chat).await;
    let (owner, channel) = (&world.owner.token, &world.general);
    let private = category(&chat, &world, true).await;
    for (parent, lock, is_readable) in
        [(json!(private), false, true), (Value::Null, false, true), (json!(private), true, false)]
    {
        let entries = json!([{ "id": channel, "parent_id": parent, "lock_permissions": lock }]);
        assert_eq!(arrange(&chat, &world, owner, entries).await.status, 204);
        assert_eq!(field(&chat, &world, channel, "parent_id").await, parent);
        assert_eq!(member_reads(&chat, &world, channel).await, is_readable);
    }
}

#[tokio::test]
async fn reordering_channels_is_atomic_and_checks_each_entry() {
    let chat = chat().await;
    let world = world(&chat).await;
    let (member, general, hidden) = (&world.member.token, &world.general, &world.hidden);
    let parent = category(&chat, &world, false).await;
    let first = json!({ "id": general, "position": 9 });
    assert_eq!(arrange(&chat, &world, member, json!([first])).await.code(), (403, Some(50013)));
    world.grant(&chat, &world.member, MANAGE_CHANNELS).await;
    let other = chat.call("POST", "/guilds", member, json!({ "name": "other" })).await.ok();
    let moved = |id: &str| json!({ "id": id, "parent_id": parent });
    for (entries, expected) in [
        (json!([first, { "id": other["channels"][0]["id"], "position": 1 }]), (404, Some(10003))),
        (json!([first, moved(hidden)]), (403, Some(50001))),
        (json!([moved(general), moved(hidden)]), (400, Some(40009))),
        (json!([{ "id": general, "parent_id": parent, "lock_permissions": true }]), (403, Some(50013))),
        (json!([first, { "id": general, "parent_id": hidden }]), (400, Some(50035))),
    ] {
        assert_eq!(arrange(&chat, &world, member, entries.clone()).await.code(), expected, "{entries}");
        assert_eq!(field(&chat, &world, general, "position").await, 0);
    }
    // A position needs no access to the channel.
    arrange(&chat, &world, member, json!([first, { "id": hidden, "position": 8 }])).await.ok();
    assert_eq!(field(&chat, &world, hidden, "position").await, 8);
}

#[tokio::test]
async fn a_new_channel_may_have_overwrites_within_the_creators_permissions() {
    let chat = chat().await;
    let world = world(&chat).await;
    world.grant(&chat, &world.member, MANAGE_CHANNELS).await;
    let path = format!("/guilds/{}/channels", world.guild);
    let create = async |deny: u64| {
        let overwrites = json!([{ "id": world.guild, "type": 0, "deny": deny.to_string() }]);
        let body = json!({ "name": "new", "permission_overwrites": overwrites });
        chat.call("POST", &path, &world.member.token, body).await.status
    };
    assert_eq!((create(1 << 11).await, create(1 << 13).await), (201, 403));
    world.grant(&chat, &world.member, MANAGE_ROLES).await;
    assert_eq!(create(MANAGE_ROLES).await, 403, "only administrators may set MANAGE_ROLES");
}

#[tokio::test]
async fn a_category_holds_fifty_channels() {
    let chat = chat().await;
    let world = world(&chat).await;
    let parent = category(&chat, &world, false).await;
    for _ in 0..50 {
        world.channel(&chat, json!({ "name": "child", "parent_id": parent })).await;
    }
    let entries = json!([{ "id": world.general, "parent_id": parent }]);
    assert_eq!(arrange(&chat, &world, &world.owner.token, entries).await.code(), (400, Some(50035)));
}
