//! Storage tests for history pages, reactions and pins.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::test_runner::TestCaseError;
use seawall_chat::id::Id;
use seawall_chat::model::{CountDetails, Emoji, Message, Reaction, User, iso};
use seawall_chat::storage::{
    ChannelLocation, Page, SCHEMA, SET, StorageError, hk_direct, hk_guild, hk_user, ops,
};
use seawall_policy::{Clock, Wall};
use seawall_store::{Files, Freshness, Options, Sql};
use serde_json::json;
use std::sync::Arc;

use crate::storage::{CONFLICT, TestStore, as_reply, message, user};

const LOCATION: ChannelLocation = ChannelLocation::Guild(Id(1));
const C: Id = Id(11);
const ANN: Id = Id(3);

fn hk() -> i64 {
    hk_guild(Id(1))
}

fn ids(messages: &[Message]) -> Vec<u64> {
    messages.iter().map(|m| m.id.0).collect()
}

async fn insert_messages(store: &TestStore, ids: impl IntoIterator<Item = u64>) {
    let ann = user(3, "ann");
    let inserts =
        ids.into_iter().map(|id| ops::message_insert(LOCATION, &message(id, 11, &ann, "x"))).collect();
    store.write(hk(), inserts).await;
}

/// A reference model of paging.
fn naive(all: &BTreeMap<u64, ()>, page: Page, limit: usize) -> Vec<u64> {
    let down =
        |below: u64, n: usize| all.range(..below).rev().take(n).map(|(id, ())| *id).collect::<Vec<_>>();
    let up = |from: u64, n: usize| {
        let mut found = all.range(from..).take(n).map(|(id, ())| *id).collect::<Vec<_>>();
        found.reverse();
        found
    };
    match page {
        Page::Newest => down(u64::MAX, limit),
        Page::Before(id) => down(id.0, limit),
        Page::After(id) => up(id.0 + 1, limit),
        Page::Around(id) => [up(id.0, limit - limit / 2), down(id.0, limit / 2)].concat(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]
    #[test]
    fn pages_match_reference_model(
        inserted in prop::collection::btree_set(1_u64..400, 0..160),
        deleted in prop::collection::btree_set(1_u64..400, 0..60),
        queries in prop::collection::vec((0_u64..420, 0_u32..130), 12),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let store = TestStore::new(1);
            insert_messages(&store, inserted.iter().copied()).await;
            // A message in another channel must not appear.
            let other = message(200, 12, &user(3, "ann"), "elsewhere");
            store.write(hk(), vec![ops::message_insert(LOCATION, &other)]).await;
            let deleted = deleted.intersection(&inserted).copied().collect::<Vec<_>>();
            store.write(hk(), deleted.iter().flat_map(|id| ops::message_delete(LOCATION, C, Id(*id))).collect()).await;
            let all = inserted.iter().filter(|id| !deleted.contains(id)).map(|id| (*id, ())).collect::<BTreeMap<_, _>>();
            for (at, limit) in queries {
                for page in [Page::Newest, Page::Before(Id(at)), Page::After(Id(at)), Page::Around(Id(at))] {
                    let found = store.storage.messages(LOCATION, C, page, limit, ANN).await.unwrap();
                    let expected = naive(&all, page, limit.min(100) as usize);
                    prop_assert_eq!(ids(&found), expected, "{:?} limit {}", page, limit);
                }
            }
            Ok::<(), TestCaseError>(())
        })?;
    }
}

#[tokio::test]
async fn message_round_trips_except_its_nonce() {
    let store = TestStore::new(1);
    let mut expected = message(4_194_304 * 1000, 11, &user(3, "ann"), "héllo '; -- \u{1} 👍");
    (expected.mention_everyone, expected.flags) = (true, u64::MAX);
    (expected.mentions, expected.mention_roles) = (vec![user(4, "bob")], vec![Id(30)]);
    expected.embeds = vec![json!({"type": "rich", "title": "t"})];
    expected.components = vec![json!({"type": 10, "id": 1, "content": "c"})];
    expected.edited_timestamp = Some(iso(Wall(5)));
    let sent = Message { nonce: Some(json!("n")), ..expected.clone() };
    store.write(hk(), vec![ops::message_insert(LOCATION, &sent)]).await;
    let found = store.storage.message(LOCATION, C, expected.id, ANN).await.unwrap();
    assert_eq!(found, Some(expected.clone()));
    assert_eq!(expected.timestamp, "2015-01-01T00:00:01.000000+00:00");

    (expected.content, expected.mention_everyone, expected.flags) = ("now this".to_owned(), false, 4);
    (expected.mentions, expected.embeds) = (Vec::new(), Vec::new());
    expected.edited_timestamp = Some(iso(Wall(9)));
    store.write(hk(), vec![ops::message_update(LOCATION, &expected)]).await;
    assert_eq!(store.reopen().message(LOCATION, C, expected.id, ANN).await.unwrap(), Some(expected));
    let absent = message(9, 11, &user(3, "ann"), "x");
    let update = store.try_write(hk(), vec![ops::message_update(LOCATION, &absent)]).await;
    assert_eq!(update, CONFLICT);
}

#[tokio::test]
async fn history_keeps_author_profiles_from_send_time() {
    let store = TestStore::new(3);
    let before = user(3, "ann");
    store.write(hk(), vec![ops::message_insert(LOCATION, &message(20, 11, &before, "x"))]).await;
    let after = user(3, "anna");
    store.write(hk_user(ANN), vec![ops::user_insert(&after, Wall(1))]).await;
    store.write(hk(), vec![ops::message_insert(LOCATION, &message(21, 11, &after, "y"))]).await;
    let page = store.storage.messages(LOCATION, C, Page::Newest, 50, ANN).await.unwrap();
    let authors = page.iter().map(|m| m.author.clone()).collect::<Vec<User>>();
    assert_eq!(authors, [after, before]);
}

#[tokio::test]
async fn reply_includes_referenced_message_until_deleted() {
    let store = TestStore::new(1);
    let (ann, bob) = (user(3, "ann"), user(4, "bob"));
    let original = message(20, 11, &ann, "what?");
    let reply = as_reply(message(21, 11, &bob, "that"), 20, LOCATION);
    let deeper = as_reply(message(22, 11, &ann, "oh"), 21, LOCATION);
    let all = [&original, &reply, &deeper].map(|m| ops::message_insert(LOCATION, m));
    store.write(hk(), all.into()).await;
    let page = store.storage.messages(LOCATION, C, Page::Newest, 2, ANN).await.unwrap();
    assert_eq!(ids(&page), [22, 21]);
    // One level deep, as Discord does.
    assert_eq!(page[0].referenced_message, Some(Box::new(reply.clone())));
    assert_eq!(page[1].referenced_message, Some(Box::new(original)));
    assert_eq!(page[1].message_reference, reply.message_reference);

    store.write(hk(), ops::message_delete(LOCATION, C, Id(20)).into()).await;
    let remaining = store.storage.message(LOCATION, C, Id(21), ANN).await.unwrap().unwrap();
    assert_eq!((remaining.referenced_message, remaining.message_reference), (None, reply.message_reference));
}

fn reaction(emoji: &str, count: u64, me: bool) -> Reaction {
    Reaction {
        count,
        me,
        emoji: Emoji { id: None, name: emoji.to_owned() },
        me_burst: false,
        count_details: CountDetails { burst: 0, normal: count },
        burst_colors: Vec::new(),
    }
}

#[tokio::test]
async fn reactions_are_counted_in_first_use_order() {
    let store = TestStore::new(3);
    let storage = &store.storage;
    insert_messages(&store, [20, 21, 22]).await;
    for i in 3..=7 {
        store.write(hk_user(Id(i)), vec![ops::user_insert(&user(i, &format!("u{i}")), Wall(1))]).await;
    }
    let add = |m, emoji: &'static str, u, at| ops::reaction_add(LOCATION, C, Id(m), emoji, Id(u), Wall(at));
    let all = vec![
        add(20, "👍", 3, 5),
        add(20, "👍", 4, 6),
        add(20, "👎", 4, 1),
        add(20, "👍", 5, 7),
        add(22, "👍", 7, 2),
    ];
    store.write(hk(), all).await;
    let twice = store.try_write(hk(), vec![add(20, "👍", 3, 9)]).await;
    assert_eq!(twice, CONFLICT);

    let page = storage.messages(LOCATION, C, Page::Newest, 50, ANN).await.unwrap();
    assert_eq!(page[2].reactions, [reaction("👎", 1, false), reaction("👍", 3, true)]);
    assert!(page[1].reactions.is_empty());
    assert_eq!(page[0].reactions, [reaction("👍", 1, false)]);
    let one = storage.message(LOCATION, C, Id(20), Id(4)).await.unwrap().unwrap();
    assert_eq!(one.reactions, [reaction("👎", 1, true), reaction("👍", 3, true)]);

    let reactors = |after, limit| storage.reactors(LOCATION, C, Id(20), "👍", after, limit);
    let names = |users: Vec<User>| users.into_iter().map(|u| u.username).collect::<Vec<_>>();
    assert_eq!(names(reactors(None, 2).await.unwrap()), ["u3", "u4"]);
    assert_eq!(names(reactors(Some(Id(4)), 2).await.unwrap()), ["u5"]);

    store.write(hk(), vec![ops::reaction_remove(LOCATION, C, Id(20), "👍", Id(4))]).await;
    let twice = store.try_write(hk(), vec![ops::reaction_remove(LOCATION, C, Id(20), "👍", Id(4))]).await;
    assert_eq!(twice, CONFLICT);
    assert_eq!(names(reactors(None, 100).await.unwrap()), ["u3", "u5"]);
    store.write(hk(), vec![ops::reactions_remove_emoji(LOCATION, C, Id(20), "👍")]).await;
    let one = storage.message(LOCATION, C, Id(20), ANN).await.unwrap().unwrap();
    assert_eq!(one.reactions, [reaction("👎", 1, false)]);
    store.write(hk(), vec![ops::reactions_remove_all(LOCATION, C, Id(20))]).await;
    assert!(storage.message(LOCATION, C, Id(20), ANN).await.unwrap().unwrap().reactions.is_empty());
    assert_eq!(storage.message(LOCATION, C, Id(22), ANN).await.unwrap().unwrap().reactions.len(), 1);
}

#[tokio::test]
async fn bulk_delete_removes_messages_and_reactions_atomically() {
    let store = TestStore::new(1);
    let storage = &store.storage;
    insert_messages(&store, 1..=120).await;
    let react = (1..=120).map(|i| ops::reaction_add(LOCATION, C, Id(i), "👍", ANN, Wall(1))).collect();
    store.write(hk(), react).await;
    let requested = (15..=130).map(Id).collect::<Vec<_>>();
    let existing = storage.authors(LOCATION, C, &requested).await.unwrap();
    assert_eq!(existing, (15..=120).map(|i| (Id(i), ANN)).collect::<Vec<_>>());
    let bulk = (15..115).flat_map(|i| ops::message_delete(LOCATION, C, Id(i))).collect();
    store.write(hk(), bulk).await;
    let remaining = storage.messages(LOCATION, C, Page::Newest, 100, ANN).await.unwrap();
    assert_eq!(ids(&remaining), (1..=120).rev().filter(|i| !(15..115).contains(i)).collect::<Vec<_>>());
    assert!(remaining.iter().all(|m| m.reactions == [reaction("👍", 1, true)]));
    // One missing message rolls back the whole batch.
    let again = [1, 50].into_iter().flat_map(|i| ops::message_delete(LOCATION, C, Id(i))).collect();
    assert_eq!(store.try_write(hk(), again).await, Err(StorageError::Conflict { op: 2 }));
    assert!(storage.message(LOCATION, C, Id(1), ANN).await.unwrap().is_some());
    assert!(storage.reactors(LOCATION, C, Id(50), "👍", None, 10).await.unwrap().is_empty());
}

#[tokio::test]
async fn recent_messages_are_found_by_author() {
    let store = TestStore::new(1);
    insert_messages(&store, 1..=5).await;
    let bob = user(4, "bob");
    let bobs = [6, 8, 9].map(|id| ops::message_insert(LOCATION, &message(id, 11, &bob, "spam")));
    store.write(hk(), bobs.into()).await;
    insert_messages(&store, [7]).await;
    let ids_by_bob = |since, max| store.storage.message_ids_by(LOCATION, C, Id(4), Id(since), max);
    assert_eq!(ids_by_bob(1, 100).await.unwrap(), [Id(6), Id(8), Id(9)]);
    assert_eq!(ids_by_bob(7, 1).await.unwrap(), [Id(8)]);
}

#[tokio::test]
async fn pins_are_listed_latest_first() {
    let store = TestStore::new(1);
    insert_messages(&store, 1..=60).await;
    let pin = |id, at: Option<i64>| vec![ops::message_pin(LOCATION, C, Id(id), at.map(Wall))];
    for (id, at) in [(5, 100), (50, 300), (9, 200)] {
        store.write(hk(), pin(id, Some(at))).await;
    }
    store.write(hk(), vec![ops::reaction_add(LOCATION, C, Id(9), "👍", ANN, Wall(1))]).await;
    store.write(hk(), pin(5, None)).await;
    let (times, pins): (Vec<_>, Vec<_>) =
        store.storage.pins(LOCATION, C, ANN, None, 50).await.unwrap().into_iter().unzip();
    assert!(times[0] > times[1], "{times:?}");
    assert_eq!(ids(&pins), [50, 9]);
    assert!(pins.iter().all(|m| m.pinned));
    assert_eq!((pins[0].reactions.len(), pins[1].reactions.len()), (0, 1));
    assert_eq!(store.try_write(hk(), pin(999, Some(1))).await, CONFLICT);
    assert!(!store.storage.message(LOCATION, C, Id(5), ANN).await.unwrap().unwrap().pinned);
}

#[tokio::test]
async fn direct_message_has_its_own_history() {
    let store = TestStore::new(3);
    let stored = as_reply(message(61, 50, &user(3, "ann"), "psst"), 60, ChannelLocation::Direct);
    store.write(hk_direct(Id(50)), vec![ops::message_insert(ChannelLocation::Direct, &stored)]).await;
    let page = store.storage.messages(ChannelLocation::Direct, Id(50), Page::Newest, 50, ANN).await.unwrap();
    assert_eq!(page, [stored]);
}

/// A hundred maximum-size messages exceed the store's result size limit.
#[tokio::test]
async fn page_of_largest_messages_loads_completely() {
    let store = TestStore::new(1);
    let large = "x".repeat(200 << 10);
    for id in 1..=100 {
        let stored = message(id, 11, &user(3, "ann"), &large);
        store.write(hk(), vec![ops::message_insert(LOCATION, &stored)]).await;
    }
    for page in [Page::Newest, Page::After(Id(0)), Page::Before(Id(101))] {
        let found = store.storage.messages(LOCATION, C, page, 100, ANN).await.unwrap();
        assert_eq!(ids(&found), (1..=100).rev().collect::<Vec<_>>(), "{page:?}");
        assert!(found.iter().all(|m| m.content == large));
    }
    let around = store.storage.messages(LOCATION, C, Page::Around(Id(50)), 100, ANN).await.unwrap();
    assert_eq!(ids(&around), (1..=99).rev().collect::<Vec<_>>());
}

/// The query plan shows one primary key range: no sort and no table scan.
#[tokio::test]
async fn page_query_is_one_primary_key_range() {
    const PLAN: Sql = Sql {
        name: "the plan of a page",
        text: "EXPLAIN QUERY PLAN SELECT * FROM chat_pages WHERE hk = $1 AND channel_id = $2 AND id < $3
               ORDER BY id DESC LIMIT $4",
    };
    const PINS: Sql = Sql {
        name: "the plan of the pins",
        text: "EXPLAIN QUERY PLAN SELECT * FROM chat_pages WHERE hk = $1 AND channel_id = $2
               AND pinned_at IS NOT NULL ORDER BY pinned_at DESC LIMIT $3",
    };
    let store = TestStore::new(1);
    let clock: Arc<dyn Clock> = store.clock.clone();
    let data = store.path().to_owned();
    let set = Files::new(Options { data, clock, seed: 1, plants: Default::default() });
    let set = set.open(SET, 1, SCHEMA).unwrap();
    let plan = async |sql, args: Vec<seawall_store::Value>| {
        let rows = set.get(0).read(Freshness::Primary, sql, args).await.unwrap().rows;
        rows.iter().map(|row| row.text(3).unwrap().to_owned()).collect::<Vec<_>>()
    };
    let page = plan(&PLAN, vec![1.into(), 2.into(), 3.into(), 4.into()]).await;
    assert_eq!(page.len(), 2, "{page:?}");
    assert!(page[0].starts_with("SEARCH m USING INDEX") && page[0].contains("id<?"), "{page:?}");
    assert!(page[1].starts_with("SEARCH r USING INDEX") && page[1].contains("id=?"), "{page:?}");
    let pins = plan(&PINS, vec![1.into(), 2.into(), 3.into()]).await;
    assert!(pins.len() == 2 && pins[0].contains("chat_messages_pinned"), "{pins:?}");
}
