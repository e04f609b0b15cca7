//! Tests of the moves' SQL side. The cache stands in for the cluster.

use std::net::TcpListener;
use std::sync::LazyLock;

use seawall_policy::Wall;
use seawall_store::{Files, Options, Rows};
use tempfile::TempDir;

use super::move_in::{Movable, Move};
use super::*;
use crate::id::Id;
use crate::storage::{ChannelLocation, ops};

const LOCATION: ChannelLocation = ChannelLocation::Guild(Id(1));
const CHANNEL: Id = Id(2);

const MESSAGES: Sql =
    Sql { name: "all messages", text: "SELECT * FROM chat_messages WHERE hk = $1 ORDER BY id" };
const REACTIONS: Sql = Sql {
    name: "all reactions",
    text: "SELECT * FROM chat_reactions WHERE hk = $1 ORDER BY message_id, emoji, user_id",
};
const EDIT: Sql = Sql { name: "edit", text: "UPDATE chat_messages SET embeds = '[{}]' WHERE id = 1" };
static RELEASED_READS: [Sql; 2] = [
    Sql {
        name: "a page",
        text: "SELECT * FROM chat_said WHERE hk = $1 AND channel_id = 2 ORDER BY id LIMIT 9",
    },
    Sql {
        name: "a page",
        text: "SELECT * FROM chat_history WHERE hk = $1 AND channel_id = 2 ORDER BY id LIMIT 9",
    },
];

/// A node that never responds.
static SILENT_NODE: LazyLock<TcpListener> = LazyLock::new(|| TcpListener::bind("127.0.0.1:0").unwrap());

impl Storage {
    fn memory_tier(&self) -> &Tier {
        self.tier.configured.get_or_init(|| {
            let config = Config {
                nodes: vec![SILENT_NODE.local_addr().unwrap().to_string()],
                timeout: std::time::Duration::from_millis(100),
                ..Config::default()
            };
            Arc::new(Tier::new(&config, Identity::first(0.into()), &seawall_testkit::host("chat")).unwrap())
        })
    }

    async fn plan_in_memory(&self, movable: Movable) -> Option<Move> {
        let cache = &self.memory_tier().loader.cache;
        let step = self.plan_move(movable).await.unwrap()?;
        for (segment, body) in &step.segments {
            cache.insert(*segment, serde_json::from_slice::<Vec<StoredMessage>>(body).unwrap().into());
        }
        Some(step)
    }

    /// Moves the unpinned messages in `first..=last`.
    pub(crate) async fn move_to_memory(&self, hk: i64, channel: Id, first: Id, last: Id) {
        let mut movable =
            Movable { hk, channel, after: first.to_sql() - 1, before: last.to_sql().saturating_add(1) };
        while let Some(step) = self.plan_in_memory(movable).await {
            self.commit_move(movable, &step).await.unwrap();
            movable.after = step.last;
        }
    }

    /// Makes every load fail.
    pub(crate) fn forget_segments(&self) {
        self.memory_tier().loader.cache.clear();
    }
}

fn hk() -> i64 {
    LOCATION.hk(CHANNEL)
}

fn everything() -> Movable {
    Movable { hk: hk(), channel: CHANNEL, after: 0, before: i64::MAX }
}

fn message(id: u64, bytes: usize, reactions: u64) -> StoredMessage {
    let reaction = |user| StoredReaction { emoji: "x".to_owned(), user: Id(user), reacted_at: 5 };
    StoredMessage {
        id: Id(id),
        content: "a".repeat(bytes),
        reactions: (0..reactions).map(reaction).collect(),
        ..StoredMessage::default()
    }
}

struct Fixture {
    storage: Arc<Storage>,
    _data: TempDir,
}

impl Fixture {
    async fn with(messages: &[StoredMessage]) -> Fixture {
        let data = tempfile::tempdir().unwrap();
        let host = seawall_testkit::host("chat");
        let options = Options {
            data: data.path().to_owned(),
            clock: host.clock.clone(),
            seed: 7,
            plants: Default::default(),
        };
        let fixture =
            Fixture { storage: Storage::open(Files::new(options), 1, &host).await.unwrap(), _data: data };
        fixture.insert(messages).await;
        fixture
    }

    async fn write(&self, ops: Vec<Op>) -> Result<(), StorageError> {
        self.storage.commit_tier(Batch::new(hk(), ops)).await
    }

    async fn insert(&self, messages: &[StoredMessage]) {
        let ops =
            Vec::from_iter(messages.iter().flat_map(|message| message.insert_ops(hk(), CHANNEL.to_sql())));
        for chunk in ops.chunks(1000) {
            self.write(chunk.to_vec()).await.unwrap();
        }
    }

    async fn move_all(&self) -> Vec<Segment> {
        self.storage.move_to_memory(hk(), CHANNEL, Id(0), Id(u64::MAX)).await;
        self.storage.segments_since(hk(), CHANNEL, 0, 100).await.unwrap()
    }

    async fn tables(&self) -> [Rows; 2] {
        let messages = self.storage.read(&MESSAGES, hk(), Vec::new()).await.unwrap().rows;
        [messages, self.storage.read(&REACTIONS, hk(), Vec::new()).await.unwrap().rows]
    }
}

#[tokio::test]
async fn moving_in_and_back_restores_every_row() {
    // The stored format, with every field.
    let full = r#"{"id":"1","author_id":"3","author":"{}","content":"é","edited_at":"e","kind":19,"flags":4,
        "nonce":"n","reply_to":"7","mention_everyone":true,"mentions":"[1]","mention_roles":"[2]","embeds":"[3]",
        "components":"[4]","attachments":"[5]","reactions":[{"emoji":"x","user":"8","reacted_at":9}]}"#;
    let mut messages = vec![serde_json::from_str(full).unwrap(), message(2, 1, 1), message(3, 1, 900)];
    messages.extend([
        message(4, 1, 899),
        message(5, 300_000, 0),
        message(6, 150_000, 0),
        message(7, 150_000, 0),
    ]);
    messages.extend((8..400).map(|id| message(id, 1, id % 3)));
    let fixture = Fixture::with(&messages).await;
    fixture.write(vec![ops::message_pin(LOCATION, CHANNEL, Id(2), Some(Wall(1)))]).await.unwrap();
    let original = fixture.tables().await;
    assert_eq!(original[0][0].values().len(), 18, "add the new column to StoredMessage");

    let segments = fixture.move_all().await;
    let [left, _] = fixture.tables().await;
    assert_eq!(Vec::from_iter(left.iter().map(|row| row.int(2).unwrap())), [2, 3, 5], "pinned or too large");
    assert_eq!(fixture.storage.segment_totals().await.unwrap().messages, 396);

    // A repeated recall changes nothing.
    for segment in segments.iter().chain(&segments) {
        fixture.storage.recall_segment(segment).await.unwrap();
    }
    assert!(fixture.tables().await == original);
    assert!(!fixture.storage.has_segments().await.unwrap());
}

#[tokio::test]
async fn later_and_imported_messages_join_existing_segments() {
    let fixture = Fixture::with(&[]).await;
    let steps: [(Vec<u64>, &[i64]); 5] = [
        (vec![10], &[1]),
        (vec![20, 30], &[3]),
        ((4..=256).map(|n| n * 10).collect(), &[256]),
        (vec![5000], &[256, 1]),
        (vec![5, 15, 5001], &[1, 128, 129, 2]),
    ];
    for (ids, sizes) in steps {
        fixture.insert(&Vec::from_iter(ids.iter().map(|id| message(*id, 1, 0)))).await;
        let segments = fixture.move_all().await;
        assert_eq!(Vec::from_iter(segments.iter().map(|segment| segment.messages)), sizes);
        assert!(segments.windows(2).all(|pair| pair[0].last_id < pair[1].first_id));
    }
}

#[tokio::test]
async fn move_commits_only_if_nothing_has_changed() {
    let changes = [
        Op::one(&EDIT, Vec::new()),
        ops::message_delete(LOCATION, CHANNEL, Id(1))[0].clone(),
        ops::message_pin(LOCATION, CHANNEL, Id(1), Some(Wall(1))),
        ops::reaction_add(LOCATION, CHANNEL, Id(1), "y", Id(9), Wall(1)),
        ops::reaction_remove(LOCATION, CHANNEL, Id(1), "x", Id(0)),
    ];
    for change in changes {
        let name = change.sql.name;
        let fixture = Fixture::with(&[message(1, 1, 1), message(2, 1, 0)]).await;
        let step = fixture.storage.plan_in_memory(everything()).await.unwrap();
        fixture.write(vec![change]).await.unwrap();
        let changed = fixture.tables().await;

        assert_eq!(fixture.storage.commit_move(everything(), &step).await, Ok(0), "{name}");
        assert_eq!(fixture.tables().await, changed, "{name}");
    }
}

#[tokio::test]
async fn segment_is_either_indexed_or_collected() {
    let fixture = Fixture::with(&[message(1, 1, 0)]).await;
    let stalled = fixture.storage.plan_in_memory(everything()).await.unwrap();
    fixture.write(index::exclude_ops(&stalled.segments[0].0)).await.unwrap();
    assert_eq!(fixture.storage.commit_move(everything(), &stalled).await, Ok(0));

    let indexed = fixture.move_all().await[0];
    assert_eq!(fixture.write(index::exclude_ops(&indexed)).await, Err(StorageError::Conflict { op: 0 }));
}

#[tokio::test]
async fn stalled_move_and_recall_do_not_undo_a_deletion() {
    let fixture = Fixture::with(&[message(1, 1, 0), message(2, 1, 0)]).await;
    let storage = &fixture.storage;
    let old = fixture.move_all().await[0];
    fixture.insert(&[message(3, 1, 0)]).await;
    let stalled = storage.plan_in_memory(everything()).await.unwrap();

    // The new segment starts at the same message as the old one.
    storage.recall_segment(&old).await.unwrap();
    fixture.write(ops::message_delete(LOCATION, CHANNEL, Id(2)).into()).await.unwrap();
    storage.move_to_memory(hk(), CHANNEL, Id(1), Id(1)).await;

    assert_eq!(storage.commit_move(everything(), &stalled).await, Ok(0));
    storage.recall_segment(&old).await.unwrap();
    let left = storage.message_users(LOCATION, CHANNEL, (Id(0), Id(9)), 9).await.unwrap();
    assert_eq!(Vec::from_iter(left.iter().map(|message| message.id.0)), [1, 3]);
}

#[tokio::test]
async fn moved_history_never_reads_as_empty() {
    let fixture = Fixture::with(&[message(1, 1, 0)]).await;
    let storage = &fixture.storage;
    let without_key = Storage::new(storage.shards.clone(), storage.clock.clone());
    without_key.detect_tier().await;
    assert!(!without_key.has_tier());
    for sql in &RELEASED_READS {
        assert_eq!(storage.read(sql, hk(), Vec::new()).await.unwrap().rows.len(), 1);
    }

    let segment = fixture.move_all().await[0];
    without_key.detect_tier().await;
    assert!(without_key.has_tier());
    for left_in_sql in [vec![], vec![message(2, 1, 0)]] {
        fixture.insert(&left_in_sql).await;
        for sql in &RELEASED_READS {
            assert!(storage.read(sql, hk(), Vec::new()).await.is_err(), "{}", sql.text);
        }
    }

    storage.forget_segments();
    for reader in [&without_key, &**storage] {
        assert!(reader.load_segment(&segment).await.unwrap_err().to_string().starts_with(UNAVAILABLE));
    }
}

mod cluster {
    use seawall_history::CatalogCursor;
    use seawall_testkit::needs;
    use seawall_testkit::servers::cassandra::{Cassandra, unique_keyspace};

    use super::*;

    const DAY_MS: i64 = 86_400_000;
    /// Passes on these days delete an unused segment.
    const EXPIRY_DAYS: [i64; 6] = [1, 3, 5, 7, 9, 11];

    fn tier(node: &Cassandra, keyspace: &str, identity: Identity) -> Tier {
        let config = Config {
            nodes: vec![node.address().to_string()],
            keyspace: keyspace.to_owned(),
            replication_factor: 1,
            timeout: std::time::Duration::from_secs(30),
            ..Config::default()
        };
        Tier::new(&config, identity, &seawall_testkit::host("chat")).unwrap()
    }

    /// A store with one segment on `node`, and more messages that could move.
    async fn moved(node: &Cassandra) -> (Fixture, Segment) {
        let fixture = Fixture::with(&Vec::from_iter((1..=600).map(|id| message(id, 1, 0)))).await;
        let storage = &fixture.storage;
        let own = Arc::new(tier(node, &unique_keyspace(), Identity::first(1.into())));
        storage.tier.configured.get_or_init(|| own.clone());
        storage.claim_tier(&own).await.unwrap();
        assert_eq!(storage.move_step(&own, LOCATION, CHANNEL, 0, Id(999)).await.unwrap(), Some(256));

        let segment = storage.segments_since(hk(), CHANNEL, 0, 1).await.unwrap()[0];
        (fixture, segment)
    }

    async fn collect_on(days: &[i64], storage: &Storage, tier: &Tier) -> Result<(), TierError> {
        for day in days {
            let mut next = Some(CatalogCursor::default());
            while let Some(cursor) = next {
                next = storage.collect_step(tier, cursor, Wall(day * DAY_MS)).await?;
            }
        }
        Ok(())
    }

    #[tokio::test]
    #[ignore = "cargo xtask verify history"]
    async fn segment_survives_a_lost_deletion_and_can_be_restored_after_a_real_one() {
        needs!(CASSANDRA);
        let node = Cassandra::shared().await;
        let (fixture, segment) = moved(&node).await;
        let storage = &*fixture.storage;
        let tier = storage.tier().unwrap();

        let loads = futures_util::future::join_all((0..20).map(|_| storage.load_segment(&segment))).await;
        assert!(loads.iter().all(|loaded| loaded.as_ref().unwrap().len() == 256));
        assert_eq!(tier.loader.reads.get(), 1, "concurrent loads share a query");

        // A promotion brings the index row back, and the next deletion starts a new period.
        fixture.write(discard_ops(&segment)).await.unwrap();
        collect_on(&[1, 3], storage, tier).await.unwrap();
        fixture.write(index::add_ops(&segment).into()).await.unwrap();
        collect_on(&[20], storage, tier).await.unwrap();
        fixture.write(discard_ops(&segment)).await.unwrap();
        collect_on(&[21, 23, 25, 27, 29], storage, tier).await.unwrap();
        let body = tier.client.get(&segment).await.unwrap();

        collect_on(&[31], storage, tier).await.unwrap();
        tier.client.put(&tier.identity, &segment, &body).await.unwrap();
        assert_eq!(
            tier.client.get(&segment).await,
            Err(Error::Missing(segment.name())),
            "a replay is harmless"
        );

        tier.client.restore(&tier.identity, &segment, &body).await.unwrap();
        assert_eq!(tier.client.get(&segment).await, Ok(body.clone()));
        let other = Segment { checksum: segment.checksum + 1, ..segment };
        assert_eq!(tier.client.get(&other).await, Err(Error::Corrupt(segment.name())));

        // A take-over has read the body from a quorum, and only its read of all replicas meets the tombstone.
        let client = &tier.client;
        assert_eq!(client.restore_unless_confirmed(&tier.identity, &segment, &body).await, Ok(false));
        client.delete(&tier.identity, &segment).await.unwrap();
        assert_eq!(client.restore_unless_confirmed(&tier.identity, &segment, &body).await, Ok(true));
        assert_eq!(client.get(&segment).await, Ok(body));

        collect_on(&EXPIRY_DAYS.map(|day| day + 40), storage, tier).await.unwrap();
        assert_eq!(client.get(&segment).await, Err(Error::Missing(segment.name())), "a later deletion wins");
    }

    #[tokio::test]
    #[ignore = "cargo xtask verify history"]
    async fn image_of_an_earlier_moment_deletes_nothing_until_it_takes_over() {
        needs!(CASSANDRA);
        const ROLL_BACK: Sql = Sql { name: "forget the heartbeats", text: "DELETE FROM chat_settings" };
        let node = Cassandra::shared().await;
        let (fixture, segment) = moved(&node).await;
        let storage = &*fixture.storage;
        let tier = storage.tier().unwrap();
        for beat in [Beat::Advance, Beat::Check, Beat::Advance] {
            assert!(storage.heartbeat(tier, beat).await.unwrap());
        }

        fixture.write([discard_ops(&segment), vec![Op::any(&ROLL_BACK, Vec::new())]].concat()).await.unwrap();
        collect_on(&EXPIRY_DAYS, storage, tier).await.unwrap();
        tier.client.get(&segment).await.unwrap();

        tier.take_over().await.unwrap();
        collect_on(&EXPIRY_DAYS, storage, tier).await.unwrap();
        assert_eq!(tier.client.get(&segment).await, Err(Error::Missing(segment.name())));
    }

    #[tokio::test]
    #[ignore = "cargo xtask verify history"]
    async fn only_the_holder_adds_and_deletes_segments() {
        needs!(CASSANDRA);
        let node = Cassandra::shared().await;
        let (fixture, segment) = moved(&node).await;
        let storage = &*fixture.storage;
        let original = storage.tier().unwrap();
        let is_refused =
            |result: Result<(), TierError>| matches!(result, Err(TierError::Client(Error::NotHolder(_))));

        let empty = tier(&node, &unique_keyspace(), original.identity.clone());
        assert!(matches!(storage.claim_tier(&empty).await, Err(TierError::Client(Error::Unclaimed))));
        let foreign = tier(&node, &original.config.keyspace, Identity::first(2.into()));
        assert!(is_refused(foreign.take_over().await.map_err(TierError::from)));

        let copy = tier(&node, &original.config.keyspace, original.identity.branch("").unwrap());
        copy.client.get(&segment).await.unwrap();
        assert!(is_refused(storage.claim_tier(&copy).await));
        // The copy was restored to a moment before the move.
        let restored = Fixture::with(&[]).await;
        collect_on(&EXPIRY_DAYS, &restored.storage, &copy).await.unwrap();
        copy.client.get(&segment).await.unwrap();

        copy.take_over().await.unwrap();
        storage.claim_tier(&copy).await.unwrap();
        assert!(is_refused(storage.move_step(original, LOCATION, CHANNEL, 0, Id(999)).await.map(drop)));

        // The original keeps its segment for as long as it runs.
        for days in EXPIRY_DAYS.chunks(3) {
            collect_on(days, &restored.storage, &copy).await.unwrap();
            collect_on(&days[2..], storage, original).await.unwrap();
        }
        copy.client.get(&segment).await.unwrap();
        collect_on(&EXPIRY_DAYS, &restored.storage, &copy).await.unwrap();
        assert_eq!(copy.client.get(&segment).await, Err(Error::Missing(segment.name())));
    }
}
