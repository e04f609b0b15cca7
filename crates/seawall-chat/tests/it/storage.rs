//! Storage fixtures, and tests of batches, the change stream and reopening.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seawall_chat::error::ApiError;
use seawall_chat::event::{Audience, Event, EventKind};
use seawall_chat::id::Id;
use seawall_chat::model::{Channel, Guild, Member, Message, MessageReference, Role, User, iso};
use seawall_chat::permissions::Permissions;
use seawall_chat::storage::{
    Change, ChangeStreamError, ChannelLocation, Committed, SCHEMA, SET, Storage, StorageError, event,
    hk_guild, hk_user, idempotency_key, nonce_key, ops,
};
use seawall_policy::deadline::Deadline;
use seawall_policy::{Clock, Mono, Wall};
use seawall_store::{Batch, Files, Op, Options, OwnerEpoch, Position, WriteOutcome};
use seawall_testkit::clock::TestClock;
use seawall_testkit::wait::{HANG, eventually};
use tempfile::TempDir;

/// The result of a batch whose first statement changed an unexpected number of rows.
pub(crate) const CONFLICT: Result<Committed, StorageError> = Err(StorageError::Conflict { op: 0 });

/// A store in its own temporary directory.
pub(crate) struct TestStore {
    pub(crate) storage: Arc<Storage>,
    pub(crate) clock: Arc<TestClock>,
    shards: u32,
    data_dir: TempDir,
}

impl TestStore {
    pub(crate) fn new(shards: u32) -> TestStore {
        let data_dir = tempfile::tempdir().unwrap();
        let clock = TestClock::new();
        let storage = open(data_dir.path(), shards, &clock);
        TestStore { storage, clock, shards, data_dir }
    }

    /// Opens the same files again, as another process or a restart would.
    pub(crate) fn reopen(&self) -> Arc<Storage> {
        open(self.data_dir.path(), self.shards, &self.clock)
    }

    /// Closes the files and returns their directory.
    fn close(self) -> TempDir {
        assert_eq!(Arc::strong_count(&self.storage), 1);
        self.data_dir
    }

    pub(crate) fn path(&self) -> &Path {
        self.data_dir.path()
    }

    pub(crate) fn deadline(&self) -> Deadline {
        Deadline::after(self.clock.now(), Duration::from_secs(20))
    }

    async fn commit(&self, batch: Batch) -> Result<Committed, StorageError> {
        Committed::from_written(self.storage.write(batch, self.deadline()).await)
    }

    pub(crate) async fn try_write(&self, hk: i64, ops: Vec<Op>) -> Result<Committed, StorageError> {
        self.commit(Batch { hk, key: None, owned: None, ops, tell: Vec::new() }).await
    }

    pub(crate) async fn write(&self, hk: i64, ops: Vec<Op>) -> Committed {
        self.try_write(hk, ops).await.unwrap()
    }
}

fn open(data_dir: &Path, shards: u32, clock: &Arc<TestClock>) -> Arc<Storage> {
    let clock: Arc<dyn Clock> = clock.clone();
    let options =
        Options { data: data_dir.to_owned(), clock: clock.clone(), seed: 7, plants: Default::default() };
    let set = Files::new(options).open(SET, shards, SCHEMA).unwrap();
    Arc::new(Storage::new(set, clock))
}

pub(crate) fn user(id: u64, name: &str) -> User {
    User {
        id: Id(id),
        username: name.to_owned(),
        discriminator: "0".to_owned(),
        global_name: None,
        avatar: None,
        bot: false,
        public_flags: 0,
        flags: 0,
        primary_guild: (),
    }
}

pub(crate) fn guild(id: u64, owner: u64) -> Guild {
    let name = format!("guild {id}");
    Guild { id: Id(id), name, icon: None, owner_id: Id(owner), description: None, system_channel_id: None }
}

pub(crate) fn role(id: u64, name: &str) -> Role {
    Role {
        id: Id(id),
        name: name.to_owned(),
        color: 0x00ff_8800,
        hoist: true,
        position: -3,
        permissions: Permissions(u64::MAX),
        mentionable: true,
    }
}

pub(crate) fn channel(id: u64, guild: u64) -> Channel {
    Channel {
        name: Some(format!("channel-{id}")),
        position: 1,
        ..Channel::new(Id(id), Channel::TEXT, Some(Id(guild)))
    }
}

pub(crate) fn member(user: User) -> Member {
    Member::new(user, iso(Wall(1_800_000_000_000)))
}

pub(crate) fn message(id: u64, channel: u64, author: &User, content: &str) -> Message {
    Message {
        id: Id(id),
        channel_id: Id(channel),
        author: author.clone(),
        content: content.to_owned(),
        timestamp: iso(Id(id).time()),
        edited_timestamp: None,
        tts: false,
        mention_everyone: false,
        mentions: Vec::new(),
        mention_roles: Vec::new(),
        attachments: Vec::new(),
        embeds: Vec::new(),
        components: Vec::new(),
        reactions: Vec::new(),
        pinned: false,
        kind: Message::DEFAULT,
        flags: 0,
        nonce: None,
        message_reference: None,
        referenced_message: None,
        is_reference_unavailable: false,
        origin: Default::default(),
        thread: None,
    }
}

pub(crate) fn as_reply(mut message: Message, to: u64, location: ChannelLocation) -> Message {
    message.kind = Message::REPLY;
    let (message_id, channel_id) = (Some(Id(to)), Some(message.channel_id));
    message.message_reference =
        Some(MessageReference { kind: 0, message_id, channel_id, guild_id: location.guild() });
    message
}

fn raw_event(kind: EventKind, guild: u64, d: &str) -> Event {
    let d = serde_json::value::RawValue::from_string(d.to_owned()).unwrap();
    Event { t: kind, to: Audience::Guild(Id(guild)), author: Some(Id(3)), mentions: vec![Id(4)], d }
}

#[tokio::test]
async fn keyed_batch_commits_once_and_is_fenced() {
    let store = TestStore::new(1);
    let location = ChannelLocation::Guild(Id(1));
    let stored = message(20, 11, &user(3, "ann"), "hi");
    let epoch = store.storage.claim("chat").await.unwrap()[0];
    let batch = |id: u64, epoch| Batch {
        hk: location.hk(Id(11)),
        key: Some(idempotency_key(location.hk(Id(11)), nonce_key(Id(11), Id(3), "n1"), b"nonce")),
        owned: Some(OwnerEpoch { scope: "chat".to_owned(), epoch }),
        ops: vec![ops::message_insert(location, &Message { id: Id(id), ..stored.clone() })],
        tell: vec![event(&raw_event(EventKind::MessageCreate, 1, r#"{"id":"20"}"#), Id(1))],
    };
    let from = store.storage.position(0).await.unwrap();
    let committed = store.commit(batch(20, epoch)).await.unwrap();
    assert_eq!((ops::returned_id(&committed.rows, 0), committed.replayed), (Some(Id(20)), false));
    // A retry publishes nothing and returns the first attempt's id.
    let retry = store.commit(batch(21, epoch)).await.unwrap();
    assert_eq!(
        (ops::returned_id(&retry.rows, 0), retry.replayed, retry.at),
        (Some(Id(20)), true, committed.at)
    );
    let events = store.storage.changes(0, from, 10).await.unwrap();
    assert_eq!(events.len(), 1);
    assert_eq!(
        (events[0].0, events[0].1.t, events[0].1.d.get()),
        (committed.at, EventKind::MessageCreate, r#"{"id":"20"}"#)
    );
    assert_eq!((events[0].1.author, &events[0].1.mentions), (Some(Id(3)), &vec![Id(4)]));

    store.storage.claim("chat").await.unwrap();
    let mut stale = batch(22, epoch);
    stale.key = None;
    let fenced = store.commit(stale).await;
    assert_eq!(fenced, Err(StorageError::Fenced));
    assert_eq!(store.storage.message(location, Id(11), Id(22), Id(3)).await.unwrap(), None);
}

#[tokio::test]
async fn claim_covers_every_shard() {
    let store = TestStore::new(3);
    let first = store.storage.claim("chat").await.unwrap();
    let second = store.storage.claim("chat").await.unwrap();
    assert_eq!((first.len(), second.len()), (3, 3));
    assert!(first.iter().zip(&second).all(|(a, b)| b > a));
}

#[tokio::test]
async fn changes_skips_session_moves_and_follow_includes_them() {
    let store = TestStore::new(1);
    let storage = &store.storage;
    let event_batch = |kind, d: &str| {
        let events = vec![event(&raw_event(kind, 1, d), Id(1))];
        Batch { hk: hk_guild(Id(1)), key: None, owned: None, ops: Vec::new(), tell: events }
    };
    let first = storage.write(event_batch(EventKind::GuildUpdate, "1"), store.deadline()).await;
    assert!(matches!(first, WriteOutcome::Committed { .. }));
    for (generation, to) in (0..3).zip(["b", "c", "d"]) {
        let record = crate::storage_sessions::record("s", if generation == 0 { "a" } else { "-" }, 0);
        if generation == 0 {
            storage.session_put(&record).await.unwrap();
        }
        let from = ["a", "b", "c"][generation as usize];
        assert!(storage.session_take_over("s", (from, generation), to).await.unwrap());
    }
    assert!(matches!(
        storage.write(event_batch(EventKind::GuildDelete, "2"), store.deadline()).await,
        WriteOutcome::Committed { .. }
    ));
    // A page of only session moves must not look like the end of the stream.
    let first = storage.changes(0, Position(0), 1).await.unwrap();
    let second = storage.changes(0, first[0].0, 1).await.unwrap();
    assert_eq!((first[0].1.t, second[0].1.t), (EventKind::GuildUpdate, EventKind::GuildDelete));
    assert!(storage.changes(0, second[0].0, 1).await.unwrap().is_empty());

    let all = storage.follow(0, Position(0), 100).await.unwrap();
    let moved = all.iter().filter_map(|(_, change)| match change {
        Some(Change::SessionMoved(moved)) => Some((moved.gateway.as_str(), moved.generation)),
        _ => None,
    });
    assert_eq!(moved.collect::<Vec<_>>(), [("b", 1), ("c", 2), ("d", 3)]);
    assert_eq!(all.last().unwrap().0, storage.position(0).await.unwrap());
}

#[tokio::test]
async fn commit_by_another_process_wakes_followers() {
    let store = TestStore::new(1);
    let other = store.reopen();
    let mut changed = store.storage.changed(0);
    let ops = vec![ops::guild_insert(&guild(1, 3))];
    let batch = Batch { hk: hk_guild(Id(1)), key: None, owned: None, ops, tell: Vec::new() };
    let at = Committed::from_written(other.write(batch, store.deadline()).await).unwrap().at;
    let woken = changed.wait_for(|position| *position >= at);
    tokio::time::timeout(HANG, woken).await.unwrap().unwrap();
}

#[tokio::test]
async fn data_survives_reopening() {
    let store = TestStore::new(2);
    let (location, ann) = (ChannelLocation::Guild(Id(1)), user(3, "ann"));
    let ops_list = vec![
        ops::guild_insert(&guild(1, 3)),
        ops::role_put(Id(1), &role(1, "@everyone")),
        ops::channel_put(Id(1), &channel(11, 1)),
        ops::member_put(Id(1), &member(ann.clone())),
        ops::message_insert(location, &message(20, 11, &ann, "hi")),
        ops::reaction_add(location, Id(11), Id(20), "👍", Id(3), Wall(1)),
    ];
    let events = vec![event(&raw_event(EventKind::GuildUpdate, 1, "1"), Id(1))];
    let batch = Batch { hk: hk_guild(Id(1)), key: None, owned: None, ops: ops_list, tell: events };
    let at = store.commit(batch).await.unwrap().at;
    store
        .write(hk_user(Id(3)), vec![ops::user_insert(&ann, Wall(1)), ops::user_guild_put(Id(3), Id(1))])
        .await;
    let session = crate::storage_sessions::record("s", "a", 4);
    store.storage.session_put(&session).await.unwrap();
    let before = store.storage.guild(Id(1)).await.unwrap().unwrap().0;
    let stored = store.storage.message(location, Id(11), Id(20), Id(3)).await.unwrap().unwrap();

    let data_dir = store.close();
    let host = seawall_testkit::host("chat");
    let clock = host.clock.clone();
    let options = Options { data: data_dir.path().to_owned(), clock, seed: 8, plants: Default::default() };
    let storage = Storage::open(Files::new(options), 2, &host).await.unwrap();
    assert_eq!(storage.shards(), 2);
    let after = storage.guild(Id(1)).await.unwrap().unwrap().0;
    assert_eq!((after.guild, after.roles, after.channels), (before.guild, before.roles, before.channels));
    assert_eq!(after.members, before.members);
    assert_eq!(storage.message(location, Id(11), Id(20), Id(3)).await.unwrap(), Some(stored));
    assert_eq!(storage.user(Id(3)).await.unwrap(), Some(ann));
    assert_eq!(storage.guilds_of(Id(3)).await.unwrap(), [Id(1)]);
    assert_eq!(storage.session("s").await.unwrap(), Some(session));
    let events = storage.changes(storage.shard_of_guild(Id(1)), Position(0), 10).await.unwrap();
    assert_eq!(events.iter().map(|(at, _)| *at).collect::<Vec<_>>(), [at]);
}

/// Opening returns an error instead of panicking.
#[tokio::test]
async fn opening_with_another_shard_count_fails() {
    let data_dir = TestStore::new(2).close();
    let host = seawall_testkit::host("chat");
    let clock = host.clock.clone();
    let options = Options { data: data_dir.path().to_owned(), clock, seed: 8, plants: Default::default() };
    let Err(fault) = Storage::open(Files::new(options), 3, &host).await else { panic!("opened") };
    assert_eq!(fault.to_string(), "cannot open the chat database");
}

#[tokio::test]
async fn reused_key_with_different_request_is_rejected() {
    let store = TestStore::new(1);
    let hk = hk_user(Id(3));
    let batch = |request: &[u8], id| Batch {
        hk,
        key: Some(idempotency_key(hk, [9; 16], request)),
        owned: None,
        ops: vec![ops::user_guild_put(Id(3), Id(id))],
        tell: Vec::new(),
    };
    let write = |batch| store.storage.write(batch, store.deadline());
    assert!(!Committed::from_written(write(batch(b"one", 1)).await).unwrap().replayed);
    assert!(Committed::from_written(write(batch(b"one", 2)).await).unwrap().replayed);
    assert_eq!(Committed::from_written(write(batch(b"two", 3)).await), Err(StorageError::KeyReused));
    assert_eq!(store.storage.guilds_of(Id(3)).await.unwrap(), [Id(1)]);
}

#[tokio::test]
async fn write_past_its_deadline_is_not_started() {
    let store = TestStore::new(1);
    let past = Deadline { at: Mono(0) };
    let ops = vec![ops::guild_insert(&guild(1, 3))];
    let batch = Batch { hk: hk_guild(Id(1)), key: None, owned: None, ops, tell: Vec::new() };
    assert_eq!(Committed::from_written(store.storage.write(batch, past).await), Err(StorageError::Busy));
    assert!(store.storage.guild(Id(1)).await.unwrap().is_none());
}

#[test]
fn storage_errors_map_to_api_errors() {
    let cases = [
        (StorageError::Busy, ApiError::Overloaded),
        (StorageError::ReadOnly, ApiError::Overloaded),
        (StorageError::Fenced, ApiError::Overloaded),
        (StorageError::OutcomeUnknown, ApiError::OutcomeUnknown),
        (StorageError::Failed("disk".to_owned()), ApiError::Internal),
        (StorageError::Conflict { op: 0 }, ApiError::Internal),
    ];
    for (error, expected) in cases {
        assert_eq!(ApiError::from(error), expected);
    }
}

#[tokio::test]
async fn position_before_retention_is_too_old() {
    let store = TestStore::new(1);
    let events = vec![event(&raw_event(EventKind::GuildUpdate, 1, "1"), Id(1))];
    let batch = Batch { hk: hk_guild(Id(1)), key: None, owned: None, ops: Vec::new(), tell: events };
    let at = store.commit(batch).await.unwrap().at;
    // The store deletes old rows once a second while it is idle.
    store.clock.advance_wall(Duration::from_secs(8 * 24 * 3600));
    let error = async || store.storage.changes(0, Position(0), 10).await.err();
    eventually("the old events are deleted", async || error().await.is_some()).await;
    assert_eq!(error().await, Some(ChangeStreamError::TooOld { oldest: at }));
    assert!(store.storage.changes(0, at, 10).await.unwrap().is_empty());
}
