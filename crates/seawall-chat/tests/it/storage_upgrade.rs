//! Tests of rows stored by earlier releases, and of rows that schema version 2 adds.

use seawall_chat::id::Id;
use seawall_chat::model::Message;
use seawall_chat::storage::{ChannelLocation, hk_guild, ops};
use serde_json::{Value, json};

use crate::storage::{TestStore, guild, member, message, user};

const GUILD: Id = Id(1);

#[tokio::test]
async fn invalid_stored_embeds_and_components_keep_valid_parts() {
    let store = TestStore::new(1);
    let button = json!({ "type": 2, "style": 1, "label": "go", "custom_id": "a", "disabled": false });
    let mut numbered = button.clone();
    numbered["id"] = json!(2);
    let stored = Message {
        embeds: vec![json!({
            "type": "rich", "title": "kept", "color": "#ff0000", "timestamp": "yesterday", "video": 5,
            "footer": { "icon_url": "https://e.org/i" },
        })],
        components: vec![json!({ "type": 1 }), json!({ "type": 1, "components": [{ "type": 2 }, button] })],
        ..message(5, 2, &user(3, "ann"), "text")
    };
    let location = ChannelLocation::Guild(GUILD);
    store.write(hk_guild(GUILD), vec![ops::message_insert(location, &stored)]).await;
    let read = store.storage.message(location, Id(2), Id(5), Id(3)).await.unwrap().unwrap();
    assert_eq!(read.content, "text");
    assert_eq!(Value::from(read.embeds), json!([{ "type": "rich", "title": "kept" }]));
    assert_eq!(Value::from(read.components), json!([{ "type": 1, "id": 1, "components": [numbered] }]));
}

#[tokio::test]
async fn timeout_is_loaded_with_its_member() {
    let store = TestStore::new(1);
    let (ann, bob) = (member(user(3, "ann")), member(user(4, "bob")));
    let rows = vec![
        ops::guild_insert(&guild(GUILD.0, 3)),
        ops::member_put(GUILD, &ann),
        ops::member_put(GUILD, &bob),
    ];
    store.write(hk_guild(GUILD), rows).await;
    for until in [Some("2030-01-01T00:00:00.000000+00:00"), None] {
        store.write(hk_guild(GUILD), vec![ops::timeout_set(GUILD, Id(4), until)]).await;
        let (state, _) = store.reopen().guild(GUILD).await.unwrap().unwrap();
        let loaded = [3, 4].map(|id| state.members[&Id(id)].communication_disabled_until.as_deref());
        assert_eq!(loaded, [None, until]);
    }
}
