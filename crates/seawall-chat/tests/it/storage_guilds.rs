//! Storage tests for guilds, members, bans and invites.

use seawall_chat::id::Id;
use seawall_chat::model::{Ban, Channel, Invite, Member, Overwrite, iso};
use seawall_chat::permissions::Permissions;
use seawall_chat::storage::{ChannelLocation, Page, hk_guild, hk_invite, ops};
use seawall_policy::{Clock, Wall};
use std::time::Duration;

use crate::storage::{CONFLICT, TestStore, channel, guild, member, message, role, user};

const G: u64 = 1;

async fn small_guild(store: &TestStore) {
    let ann = user(3, "ann");
    let inserts = vec![
        ops::guild_insert(&guild(G, 3)),
        ops::role_put(Id(G), &role(G, "@everyone")),
        ops::role_put(Id(G), &role(30, "mods")),
        ops::channel_put(Id(G), &channel(11, G)),
        ops::channel_put(Id(G), &channel(12, G)),
        ops::member_put(Id(G), &member(ann)),
    ];
    let committed = store.write(hk_guild(Id(G)), inserts).await;
    let ids = (0..6).map(|op| ops::returned_id(&committed.rows, op)).collect::<Vec<_>>();
    assert_eq!(ids, [Some(Id(G)), Some(Id(G)), Some(Id(30)), Some(Id(11)), Some(Id(12)), None]);
}

#[tokio::test]
async fn guild_round_trips() {
    let store = TestStore::new(3);
    small_guild(&store).await;
    let hk = hk_guild(Id(G));
    let mut settings = guild(G, 3);
    (settings.description, settings.system_channel_id) = (Some("d".to_owned()), Some(Id(11)));
    let mut text = channel(11, G);
    (text.topic, text.parent_id, text.nsfw, text.rate_limit_per_user) =
        (Some("t".to_owned()), Some(Id(12)), true, 21_600);
    text.permission_overwrites = vec![
        Overwrite { id: Id(30), kind: 0, allow: Permissions::ALL, deny: Permissions(1) },
        Overwrite { id: Id(3), kind: 1, allow: Permissions(0), deny: Permissions(2) },
    ];
    let ann = Member { nick: Some("A".to_owned()), roles: vec![Id(30)], flags: 9, ..member(user(3, "ann")) };
    let ops = vec![
        ops::guild_update(&settings),
        ops::channel_put(Id(G), &text),
        ops::member_put(Id(G), &ann),
        ops::message_insert(ChannelLocation::Guild(Id(G)), &message(20, 11, &ann.user, "x")),
        ops::message_insert(ChannelLocation::Guild(Id(G)), &message(21, 11, &ann.user, "y")),
    ];
    let at = store.write(hk, ops).await.at;
    let (state, position) = store.reopen().guild(Id(G)).await.unwrap().unwrap();
    assert_eq!(position, at);
    assert_eq!(state.guild, settings);
    assert_eq!(state.roles.values().cloned().collect::<Vec<_>>(), [role(G, "@everyone"), role(30, "mods")]);
    text.last_message_id = Some(Id(21));
    assert_eq!(state.channels.values().cloned().collect::<Vec<_>>(), [text, channel(12, G)]);
    assert_eq!(state.members.values().cloned().collect::<Vec<_>>(), [ann]);
    assert!(store.storage.guild(Id(2)).await.unwrap().is_none());
}

#[tokio::test]
async fn deleted_role_is_removed_from_members_and_overwrites() {
    let store = TestStore::new(1);
    small_guild(&store).await;
    let hk = hk_guild(Id(G));
    let mut text = channel(11, G);
    let overwrite = |id, kind| Overwrite { id: Id(id), kind, allow: Permissions(0), deny: Permissions(1) };
    text.permission_overwrites = vec![overwrite(30, 0), overwrite(3, 1), overwrite(G, 0)];
    let ann = Member { roles: vec![Id(30)], ..member(user(3, "ann")) };
    store.write(hk, vec![ops::channel_put(Id(G), &text), ops::member_put(Id(G), &ann)]).await;
    store.write(hk, vec![ops::role_delete(Id(G), Id(30))]).await;
    let (state, _) = store.storage.guild(Id(G)).await.unwrap().unwrap();
    assert!(state.members[&Id(3)].roles.is_empty());
    assert_eq!(state.channels[&Id(11)].permission_overwrites, [overwrite(3, 1), overwrite(G, 0)]);
    assert_eq!(store.try_write(hk, vec![ops::role_delete(Id(G), Id(30))]).await, CONFLICT);
}

#[tokio::test]
async fn members_and_bans_are_added_updated_and_removed() {
    let store = TestStore::new(1);
    small_guild(&store).await;
    let (hk, storage) = (hk_guild(Id(G)), &store.storage);
    let bob = user(4, "bob");
    store.write(hk, vec![ops::member_put(Id(G), &member(bob.clone()))]).await;
    let renamed = user(4, "bobby");
    store.write(hk, vec![ops::member_put(Id(G), &member(renamed.clone()))]).await;
    let (state, _) = storage.guild(Id(G)).await.unwrap().unwrap();
    assert_eq!(state.members[&Id(4)].user, renamed);
    assert_eq!(state.members.len(), 2);

    let ban = Ban { reason: Some("spam".to_owned()), user: renamed };
    store.write(hk, vec![ops::member_delete(Id(G), Id(4)), ops::ban_put(Id(G), &ban)]).await;
    assert_eq!(store.try_write(hk, vec![ops::member_delete(Id(G), Id(4))]).await, CONFLICT);
    assert_eq!(storage.bans(Id(G)).await.unwrap(), [ban]);
    assert!(storage.is_banned(Id(G), Id(4)).await.unwrap());
    assert!(!storage.is_banned(Id(G), Id(3)).await.unwrap());
    store.write(hk, vec![ops::ban_delete(Id(G), Id(4))]).await;
    assert!(!storage.is_banned(Id(G), Id(4)).await.unwrap());
}

/// A few rows that together exceed the store's result size limit.
#[tokio::test]
async fn oversized_channel_list_loads_completely() {
    let store = TestStore::new(1);
    small_guild(&store).await;
    let large = |id| Channel { topic: Some("x".repeat(900 << 10)), ..channel(id, G) };
    for id in 100..120 {
        store.write(hk_guild(Id(G)), vec![ops::channel_put(Id(G), &large(id))]).await;
    }
    let (state, _) = store.storage.guild(Id(G)).await.unwrap().unwrap();
    let ids: Vec<_> = state.channels.keys().map(|id| id.0).collect();
    assert_eq!(ids, [11, 12].into_iter().chain(100..120).collect::<Vec<_>>());
}

#[tokio::test]
async fn twelve_thousand_members_load_completely() {
    let store = TestStore::new(1);
    small_guild(&store).await;
    // The store returns at most 10,000 rows per read.
    for first in (100..12_099).step_by(500) {
        let ids = first..(first + 500).min(12_099);
        let put = ids.map(|i| ops::member_put(Id(G), &member(user(i, &format!("user {i}"))))).collect();
        store.write(hk_guild(Id(G)), put).await;
    }
    let (state, _) = store.storage.guild(Id(G)).await.unwrap().unwrap();
    assert_eq!(state.members.len(), 12_000);
    assert!((100..12_099).all(|i| state.members[&Id(i)].user.username == format!("user {i}")));
}

#[tokio::test]
async fn deleted_guild_is_unreachable_and_swept() {
    let store = TestStore::new(1);
    small_guild(&store).await;
    let (hk, storage, location) = (hk_guild(Id(G)), &store.storage, ChannelLocation::Guild(Id(G)));
    let ann = user(3, "ann");
    for first in (1000..2100).step_by(500) {
        let mut put = Vec::new();
        for id in first..first + 500 {
            put.push(ops::message_insert(location, &message(id, 11, &ann, "x")));
            // Fewer reactions than messages, so that one sweep finishes before the other.
            if id < 1500 {
                put.push(ops::reaction_add(location, Id(11), Id(id), "👍", Id(3), Wall(1)));
            }
        }
        store.write(hk, put).await;
    }
    store.write(hk, vec![ops::message_insert(location, &message(5000, 12, &ann, "other channel"))]).await;
    store.write(hk, vec![ops::ban_put(Id(G), &Ban { reason: None, user: ann.clone() })]).await;
    store.write(hk, ops::guild_delete(Id(G))).await;
    assert!(storage.guild(Id(G)).await.unwrap().is_none());
    assert!(storage.bans(Id(G)).await.unwrap().is_empty());
    assert_eq!(store.try_write(hk, ops::guild_delete(Id(G))).await, CONFLICT);

    let mut steps = 1;
    while !storage.sweep_channel(location, Id(11)).await.unwrap() {
        steps += 1;
    }
    assert!(steps >= 3, "{steps} steps for 1,500 messages");
    let remaining = |c| storage.messages(location, Id(c), Page::Newest, 100, Id(3));
    assert!(remaining(11).await.unwrap().is_empty());
    assert_eq!(remaining(12).await.unwrap().len(), 1);
}

#[tokio::test]
async fn invite_is_valid_until_expired_or_used_up() {
    let store = TestStore::new(3);
    let (hk, storage) = (hk_guild(Id(G)), &store.storage);
    let now = store.clock.wall();
    let invite = |code: &str, max_age, max_uses| Invite {
        code: code.to_owned(),
        guild_id: Id(G),
        channel_id: Id(11),
        inviter: user(3, "ann"),
        created_at: iso(now),
        max_age,
        max_uses,
        uses: 0,
        temporary: false,
    };
    for (code, max_age, max_uses) in [("ever", 0, 0), ("hour", 3600, 0), ("twice", 0, 2)] {
        store.write(hk_invite(code), vec![ops::invite_lookup_put(code, Id(G))]).await;
        assert_eq!(storage.invite(code).await.unwrap(), None, "a lookup row alone is not an invite");
        store.write(hk, vec![ops::invite_put(&invite(code, max_age, max_uses), now)]).await;
        assert_eq!(storage.invite(code).await.unwrap(), Some(invite(code, max_age, max_uses)));
    }
    // A code cannot be remapped to another guild; writing it twice is harmless.
    store.write(hk_invite("ever"), vec![ops::invite_lookup_put("ever", Id(G))]).await;
    let stolen = store.try_write(hk_invite("ever"), vec![ops::invite_lookup_put("ever", Id(2))]).await;
    assert_eq!(stolen, CONFLICT);

    let spend = |code: &'static str| {
        let now = store.clock.wall();
        store.try_write(hk, vec![ops::invite_use(Id(G), code, now)])
    };
    for code in ["ever", "hour", "twice", "twice"] {
        spend(code).await.unwrap();
    }
    assert_eq!(spend("twice").await, CONFLICT);
    assert_eq!(storage.invite("twice").await.unwrap(), None);
    let codes = |all: Vec<Invite>| all.into_iter().map(|i| (i.code, i.uses)).collect::<Vec<_>>();
    let valid = codes(storage.invites(Id(G)).await.unwrap());
    assert_eq!(valid, [("ever".to_owned(), 1), ("hour".to_owned(), 1)]);

    store.clock.advance_wall(Duration::from_secs(3601));
    assert_eq!(spend("hour").await, CONFLICT);
    assert_eq!(codes(storage.invites(Id(G)).await.unwrap()), [("ever".to_owned(), 1)]);
    assert_eq!(storage.expired_invites(Id(G), 8).await.unwrap(), ["hour", "twice"]);
    assert!(storage.invite("ever").await.unwrap().is_some());
    store.write(hk, vec![ops::invite_delete(Id(G), "ever")]).await;
    store.write(hk_invite("ever"), vec![ops::invite_lookup_delete("ever")]).await;
    assert_eq!(storage.invite("ever").await.unwrap(), None);
}
