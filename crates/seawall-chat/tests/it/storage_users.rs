//! Storage tests for users, usernames, tokens and DMs.

use seawall_chat::id::Id;
use seawall_chat::model::Channel;
use seawall_chat::storage::{
    ChannelLocation, StorageError, hk_channel, hk_direct, hk_name, hk_user, make_token, ops, token_hash,
};
use seawall_policy::Wall;

use crate::storage::{TestStore, message, user};

const NOW: Wall = Wall(1_800_000_000_000);

#[tokio::test]
async fn user_is_found_by_id_name_and_token() {
    let store = TestStore::new(3);
    let mut ann = user(3, "Ann");
    (ann.global_name, ann.bot, ann.flags, ann.public_flags) =
        (Some("Ann A.".to_owned()), true, u64::MAX, u64::MAX);
    let token = make_token(Id(3), &[5; 33]);
    store.write(hk_name("Ann"), vec![ops::name_claim("Ann", Id(3))]).await;
    let inserts = vec![ops::user_insert(&ann, NOW), ops::token_put(Id(3), token_hash(&token), NOW)];
    assert_eq!(ops::returned_id(&store.write(hk_user(Id(3)), inserts).await.rows, 0), Some(Id(3)));

    let storage = &store.storage;
    assert_eq!(storage.user(Id(3)).await.unwrap(), Some(ann.clone()));
    assert_eq!(storage.users(&[Id(9), Id(3)]).await.unwrap(), std::slice::from_ref(&ann));
    assert_eq!(storage.user_named("aNN").await.unwrap(), Some(Id(3)));
    assert_eq!(storage.user_of_token(&token).await.unwrap(), Some((ann.clone(), token_hash(&token))));
    for forged in [make_token(Id(3), &[6; 33]), make_token(Id(4), &[5; 33]), "x".to_owned(), String::new()] {
        assert_eq!(storage.user_of_token(&forged).await.unwrap(), None, "{forged}");
    }

    // A new token revokes the old one in the same batch.
    let next = make_token(Id(3), &[8; 33]);
    let reset = vec![ops::tokens_revoke(Id(3)), ops::token_put(Id(3), token_hash(&next), NOW)];
    store.write(hk_user(Id(3)), reset).await;
    assert_eq!(storage.user_of_token(&token).await.unwrap(), None);
    assert!(storage.user_of_token(&next).await.unwrap().is_some());

    ann.username = "Anna".to_owned();
    store.write(hk_user(Id(3)), vec![ops::user_update(&ann)]).await;
    assert_eq!(store.reopen().user(Id(3)).await.unwrap(), Some(ann));
    assert_eq!(
        store.try_write(hk_user(Id(4)), vec![ops::user_update(&user(4, "no"))]).await,
        Err(StorageError::Conflict { op: 0 })
    );
}

#[tokio::test]
async fn usernames_are_unique_ignoring_case() {
    let store = TestStore::new(3);
    let claim = |name: &'static str, id| store.try_write(hk_name(name), vec![ops::name_claim(name, Id(id))]);
    claim("Ann", 3).await.unwrap();
    claim("ann", 3).await.unwrap();
    assert_eq!(claim("ANN", 4).await, Err(StorageError::Conflict { op: 0 }));
    // Only the holder can release a name.
    store.write(hk_name("ann"), vec![ops::name_release("ann", Id(4))]).await;
    assert_eq!(store.storage.user_named("Ann").await.unwrap(), Some(Id(3)));
    // User 3 was never created, so exactly one other user can take over its name.
    assert_eq!(store.storage.user(Id(3)).await.unwrap(), None);
    let take = |to| store.try_write(hk_name("ann"), vec![ops::name_take_over("Ann", Id(3), Id(to))]);
    take(5).await.unwrap();
    assert_eq!(take(6).await, Err(StorageError::Conflict { op: 0 }));
    assert_eq!(store.storage.user_named("ann").await.unwrap(), Some(Id(5)));
    store.write(hk_name("ann"), vec![ops::name_release("aNN", Id(5))]).await;
    claim("ann", 7).await.unwrap();
}

#[tokio::test]
async fn tokens_are_never_stored_in_plain_text() {
    let store = TestStore::new(1);
    let token = make_token(Id(3), &[0xa7; 33]);
    let hash = token_hash(&token);
    let inserts = vec![ops::user_insert(&user(3, "findable"), NOW), ops::token_put(Id(3), hash, NOW)];
    store.write(hk_user(Id(3)), inserts).await;
    assert!(store.storage.user_of_token(&token).await.unwrap().is_some());
    let secret = token.rsplit('.').next().unwrap();
    let (mut bytes, mut files) = (Vec::new(), 0);
    for entry in std::fs::read_dir(store.path()).unwrap() {
        bytes.extend(std::fs::read(entry.unwrap().path()).unwrap());
        files += 1;
    }
    let has = |needle: &[u8]| bytes.windows(needle.len()).any(|w| w == needle);
    assert!(files >= 2, "the database and its write-ahead file");
    // Positive control: the search finds data that is stored.
    assert!(has(b"findable") && has(&hash));
    assert!(!has(token.as_bytes()) && !has(secret.as_bytes()) && !has(&[0xa7; 27]));
}

#[tokio::test]
async fn guild_lookup_rows_are_added_and_removed() {
    let store = TestStore::new(2);
    let hk = hk_user(Id(3));
    let puts = (1..=900).map(|g| ops::user_guild_put(Id(3), Id(g))).collect();
    store.write(hk, puts).await;
    store.write(hk, vec![ops::user_guild_put(Id(3), Id(5)), ops::user_guild_delete(Id(3), Id(7))]).await;
    let expected = (1..=900).filter(|g| *g != 7).map(Id).collect::<Vec<_>>();
    assert_eq!(store.storage.guilds_of(Id(3)).await.unwrap(), expected);
    assert!(store.storage.guilds_of(Id(4)).await.unwrap().is_empty());
}

#[tokio::test]
async fn concurrent_dm_opens_yield_one_channel() {
    let store = TestStore::new(3);
    let (ann, bob) = (user(3, "ann"), user(4, "bob"));
    // Bob proposes channel 50 and Ann 51; both claim the older user's row first.
    let claim = |user, other, channel, open| ops::direct_claim(Id(user), Id(other), Id(channel), open);
    let write = |op, hk| store.write(hk, vec![op]);
    let bobs = write(claim(3, 4, 50, false), hk_user(Id(3))).await;
    let anns = write(claim(3, 4, 51, true), hk_user(Id(3))).await;
    assert_eq!(ops::returned_id(&bobs.rows, 0), Some(Id(50)));
    assert_eq!(ops::returned_id(&anns.rows, 0), Some(Id(50)));
    assert_eq!(store.storage.direct_between(Id(4), Id(3)).await.unwrap(), Some(Id(50)));
    // A lookup row without its channel is not listed.
    assert!(store.storage.directs_of(Id(3)).await.unwrap().is_empty());

    write(claim(4, 3, 50, true), hk_user(Id(4))).await;
    store.write(hk_channel(Id(50)), vec![ops::location_put(Id(50), ChannelLocation::Direct)]).await;
    store.write(hk_direct(Id(50)), vec![ops::direct_put(Id(50), &[ann.clone(), bob.clone()])]).await;
    let stored = message(60, 50, &ann, "psst");
    store.write(hk_direct(Id(50)), vec![ops::message_insert(ChannelLocation::Direct, &stored)]).await;

    let storage = &store.storage;
    let direct = storage.direct(Id(50)).await.unwrap().unwrap();
    assert_eq!((direct.kind, direct.guild_id, direct.last_message_id), (Channel::DM, None, Some(Id(60))));
    assert_eq!(direct.recipients, [ann.clone(), bob.clone()]);
    assert_eq!(storage.directs_of(Id(3)).await.unwrap()[0].recipients, std::slice::from_ref(&bob));
    assert_eq!(storage.directs_of(Id(4)).await.unwrap()[0].recipients, std::slice::from_ref(&ann));
    assert_eq!(storage.channel_location(Id(50)).await.unwrap(), Some(ChannelLocation::Direct));
    assert_eq!(storage.direct(Id(51)).await.unwrap(), None);

    // Closed for one user, open for the other; a claim without `open` changes nothing.
    write(claim(4, 3, 52, false), hk_user(Id(4))).await;
    write(ops::direct_close(Id(3), Id(4)), hk_user(Id(3))).await;
    write(claim(3, 4, 52, false), hk_user(Id(3))).await;
    assert!(storage.directs_of(Id(3)).await.unwrap().is_empty());
    assert_eq!(storage.directs_of(Id(4)).await.unwrap().len(), 1);
    write(claim(3, 4, 52, true), hk_user(Id(3))).await;
    assert_eq!(storage.directs_of(Id(3)).await.unwrap()[0].id, Id(50));
}

#[tokio::test]
async fn missing_channel_location_is_not_cached() {
    let store = TestStore::new(2);
    assert_eq!(store.storage.channel_location(Id(11)).await.unwrap(), None);
    let put = |location| vec![ops::location_put(Id(11), location)];
    store.write(hk_channel(Id(11)), put(ChannelLocation::Guild(Id(1)))).await;
    assert_eq!(store.storage.channel_location(Id(11)).await.unwrap(), Some(ChannelLocation::Guild(Id(1))));
    // The location never changes, even if it is written again.
    store.write(hk_channel(Id(11)), put(ChannelLocation::Direct)).await;
    assert_eq!(store.storage.channel_location(Id(11)).await.unwrap(), Some(ChannelLocation::Guild(Id(1))));
    assert_eq!(store.reopen().channel_location(Id(11)).await.unwrap(), Some(ChannelLocation::Guild(Id(1))));
}
