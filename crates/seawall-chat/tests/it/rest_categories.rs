//! Categories: permission syncing, and moving and reordering channels.

use serde_json::{Value, json};

use crate::rest_support::{ApiResponse, Chat, Fixture, setup};

const MANAGE_CHANNELS: u64 = 1 << 4;
const MANAGE_ROLES: u64 = 1 << 28;

async fn category(chat: &Chat, fixture: &Fixture, is_private: bool) -> String {
    let deny = is_private.then(|| json!([{ "id": fixture.guild, "type": 0, "deny": "1024" }]));
    fixture.channel(chat, json!({ "name": "category", "type": 4, "permission_overwrites": deny })).await
}

async fn member_reads(chat: &Chat, fixture: &Fixture, channel: &str) -> bool {
    let response = chat.get(&format!("/channels/{channel}/messages"), &fixture.member.token).await;
    assert!([(200, None), (403, Some(50001))].contains(&response.code()), "{response:?}");
    response.status == 200
}

async fn reorder(chat: &Chat, fixture: &Fixture, token: &str, entries: Value) -> ApiResponse {
    chat.patch(&format!("/guilds/{}/channels", fixture.guild), token, entries).await
}

async fn field(chat: &Chat, fixture: &Fixture, channel: &str, key: &str) -> Value {
    chat.get(&format!("/channels/{channel}"), &fixture.owner.token).await.ok()[key].clone()
}

#[tokio::test]
async fn new_channel_inherits_category_overwrites() {
    let (chat, fixture) = setup().await;
    let private = category(&chat, &fixture, true).await;
    let own = json!([{ "id": fixture.guild, "type": 0, "deny": "2048" }]);
    // discord.py sends an empty list when the caller gives no overwrites.
    for (overwrites, is_readable) in [(Value::Null, false), (json!([]), false), (own, true)] {
        let body = json!({ "name": "child", "parent_id": private, "permission_overwrites": overwrites });
        let child = fixture.channel(&chat, body).await;
        assert_eq!(member_reads(&chat, &fixture, &child).await, is_readable, "{overwrites}");
    }
}

#[tokio::test]
async fn category_edits_reach_synced_channels_only() {
    let (chat, fixture) = setup().await;
    let (owner, guild) = (&fixture.owner.token, &fixture.guild);
    let parent = category(&chat, &fixture, false).await;
    let synced = fixture.channel(&chat, json!({ "name": "synced", "parent_id": parent })).await;
    let unsynced = fixture.channel(&chat, json!({ "name": "unsynced", "parent_id": parent })).await;
    let mute = json!({ "type": 0, "deny": "2048" });
    chat.put(&format!("/channels/{unsynced}/permissions/{guild}"), owner, mute).await.ok();

    let everyone = format!("/channels/{parent}/permissions/{guild}");
    let replace_all = json!({ "permission_overwrites": [{ "id": guild, "type": 0, "deny": "1024" }] });
    for (method, path, body, is_readable) in [
        ("PUT", &everyone, json!({ "type": 0, "deny": "1024" }), false),
        ("DELETE", &everyone, Value::Null, true),
        ("PATCH", &format!("/channels/{parent}"), replace_all, false),
    ] {
        chat.call(method, path, owner, body).await.ok();
        assert_eq!(member_reads(&chat, &fixture, &synced).await, is_readable, "{method}");
        assert_eq!(field(&chat, &fixture, &unsynced, "permission_overwrites").await[0]["deny"], "2048");
    }
}

#[tokio::test]
async fn lock_permissions_syncs_moved_channel() {
    let (chat, fixture) = setup().await;
    let (owner, channel) = (&fixture.owner.token, &fixture.general);
    let private = category(&chat, &fixture, true).await;
    for (parent, lock, is_readable) in
        [(json!(private), false, true), (Value::Null, false, true), (json!(private), true, false)]
    {
        let entries = json!([{ "id": channel, "parent_id": parent, "lock_permissions": lock }]);
        assert_eq!(reorder(&chat, &fixture, owner, entries).await.status, 204);
        assert_eq!(field(&chat, &fixture, channel, "parent_id").await, parent);
        assert_eq!(member_reads(&chat, &fixture, channel).await, is_readable);
    }
}

#[tokio::test]
async fn reordering_channels_is_atomic_and_checks_each_entry() {
    let (chat, fixture) = setup().await;
    let (member, general, hidden) = (&fixture.member.token, &fixture.general, &fixture.hidden);
    let parent = category(&chat, &fixture, false).await;
    let first = json!({ "id": general, "position": 9 });
    assert_eq!(reorder(&chat, &fixture, member, json!([first])).await.code(), (403, Some(50013)));
    fixture.grant(&chat, &fixture.member, MANAGE_CHANNELS).await;
    let other = chat.post("/guilds", member, json!({ "name": "other" })).await.ok();
    let moved = |id: &str| json!({ "id": id, "parent_id": parent });
    for (entries, expected) in [
        (json!([first, { "id": other["channels"][0]["id"], "position": 1 }]), (404, Some(10003))),
        (json!([first, moved(hidden)]), (403, Some(50001))),
        (json!([moved(general), moved(hidden)]), (400, Some(40009))),
        (json!([{ "id": general, "parent_id": parent, "lock_permissions": true }]), (403, Some(50013))),
        (json!([first, { "id": general, "parent_id": hidden }]), (400, Some(50035))),
    ] {
        assert_eq!(reorder(&chat, &fixture, member, entries.clone()).await.code(), expected, "{entries}");
        assert_eq!(field(&chat, &fixture, general, "position").await, 0);
    }
    // A position needs no access to the channel.
    reorder(&chat, &fixture, member, json!([first, { "id": hidden, "position": 8 }])).await.ok();
    assert_eq!(field(&chat, &fixture, hidden, "position").await, 8);
}

#[tokio::test]
async fn new_channel_overwrites_are_limited_to_creator_permissions() {
    let (chat, fixture) = setup().await;
    fixture.grant(&chat, &fixture.member, MANAGE_CHANNELS).await;
    let path = format!("/guilds/{}/channels", fixture.guild);
    let create = async |deny: u64| {
        let overwrites = json!([{ "id": fixture.guild, "type": 0, "deny": deny.to_string() }]);
        let body = json!({ "name": "new", "permission_overwrites": overwrites });
        chat.post(&path, &fixture.member.token, body).await.status
    };
    assert_eq!((create(1 << 11).await, create(1 << 13).await), (201, 403));
    fixture.grant(&chat, &fixture.member, MANAGE_ROLES).await;
    assert_eq!(create(MANAGE_ROLES).await, 403, "only administrators may set MANAGE_ROLES");
}

#[tokio::test]
async fn category_holds_at_most_fifty_channels() {
    let (chat, fixture) = setup().await;
    let parent = category(&chat, &fixture, false).await;
    for _ in 0..50 {
        fixture.channel(&chat, json!({ "name": "child", "parent_id": parent })).await;
    }
    let entries = json!([{ "id": fixture.general, "parent_id": parent }]);
    assert_eq!(reorder(&chat, &fixture, &fixture.owner.token, entries).await.code(), (400, Some(50035)));
}
