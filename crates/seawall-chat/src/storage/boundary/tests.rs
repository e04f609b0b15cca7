//! Compares a store whose messages move with one whose messages stay. Segments are held in memory.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use seawall_policy::Wall;
use seawall_store::{Batch, Files, Op, Options, Sql};
use seawall_testkit::clock::TestClock;
use serde_json::json;

use super::Span;
use crate::id::Id;
use crate::model::Message;
use crate::storage::channel_reader::ChannelReader;
use crate::storage::mentions::Mentioned;
use crate::storage::rows::id;
use crate::storage::{self, ChannelLocation, Page, ReactionKey, Storage, StorageError, ops};

const GUILD: Id = Id(1);
const LOCATION: ChannelLocation = ChannelLocation::Guild(GUILD);
const CHANNEL: Id = Id(1000);
const READER: Id = Id(1);
const NEWEST: u64 = 40;
const PINNED: Id = Id(6);

struct Fixture {
    storage: Storage,
    _files: Files,
    _dir: tempfile::TempDir,
}

fn message(id: u64) -> Message {
    let user = |id: u64| json!({ "id": id.to_string(), "username": format!("user{id}") });
    let fields = json!({
        "id": Id(id),
        "channel_id": CHANNEL,
        "author": user(1 + id % 4),
        "content": format!("text {id}"),
        "timestamp": "",
        "mention_everyone": id.is_multiple_of(9),
        "mentions": Vec::from_iter((1..=id % 3).map(user)),
        "message_reference": id.is_multiple_of(5).then(|| json!({ "type": 0, "message_id": Id(id / 2) })),
    });
    serde_json::from_value(fields).unwrap()
}

impl Fixture {
    async fn new() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let clock = TestClock::new();
        let data = dir.path().to_owned();
        let files = Files::new(Options { data, clock: clock.clone(), seed: 1, plants: Default::default() });
        let storage = Storage::new(files.open(storage::SET, 1, storage::SCHEMA).unwrap(), clock);
        let fixture = Fixture { storage, _files: files, _dir: dir };

        let mut rows = Vec::from_iter((1..=NEWEST).map(|id| ops::message_insert(LOCATION, &message(id))));
        for id in (2..=NEWEST).step_by(4) {
            for (emoji, user, at) in [("c", 2, 1), ("c", 1, 9), ("b", 3, 5), ("a", 3, 5)] {
                rows.push(ops::reaction_add(LOCATION, CHANNEL, Id(id), emoji, Id(user), Wall(at)));
            }
        }
        rows.push(ops::message_pin(LOCATION, CHANNEL, PINNED, Some(Wall(1))));
        rows.extend(ops::message_delete(LOCATION, CHANNEL, Id(7)));
        fixture.write(rows).await.unwrap();
        fixture
    }

    async fn write(&self, ops: Vec<Op>) -> Result<(), StorageError> {
        self.storage.write_resolved(Batch::new(LOCATION.hk(CHANNEL), ops)).await.map(drop)
    }

    async fn move_in(&self, first: u64, last: u64) {
        self.storage.move_to_memory(LOCATION.hk(CHANNEL), CHANNEL, Id(first), Id(last)).await;
    }

    async fn recall(&self, ids: &[u64]) {
        self.storage.recall(LOCATION, CHANNEL, ids.iter().copied().map(Id).collect()).await.unwrap();
    }

    async fn page(&self, page: Page, limit: u32) -> Result<Vec<Message>, StorageError> {
        self.storage.messages(LOCATION, CHANNEL, page, limit, READER).await
    }

    async fn mentions(&self) -> Vec<Id> {
        let member = Mentioned { guild: GUILD, user: READER, roles: Vec::new(), everyone: true };
        let in_channel = self.storage.mentions_in_channel(&member, CHANNEL, Id(0)).await.unwrap();
        let in_guild = self.storage.mentions_in_guild(&member, Id(0), None).await.unwrap();
        assert_eq!(Vec::from_iter(in_guild.iter().map(|mention| mention.message)), in_channel);
        in_channel
    }

    /// The result of each kind of read, as text.
    async fn reads(&self) -> Vec<String> {
        let storage = &self.storage;
        let mut all = self.scans().await;
        for id in [0, 6, 7, 10, 15, 22, NEWEST].map(Id) {
            for (page, limit) in [(Page::Before(id), 12), (Page::After(id), 12), (Page::Around(id), 3)] {
                all.push(format!("{page:?} {:?}", self.page(page, limit).await.unwrap()));
            }
            all.push(format!("{:?}", storage.message(LOCATION, CHANNEL, id, READER).await.unwrap()));
            all.push(format!("{:?}", storage.authors(LOCATION, CHANNEL, &[id]).await.unwrap()));
            all.push(format!("{:?}", storage.message_ids_by(LOCATION, CHANNEL, Id(3), id, 4).await.unwrap()));
        }

        // The second reader would get a cached page.
        for reader in [Id(3), READER] {
            all.push(format!("{:?}", storage.newest_messages(LOCATION, CHANNEL, 100, reader).await.unwrap()));
        }
        all.push(format!("{:?}", storage.pins(LOCATION, CHANNEL, READER, None, 10).await.unwrap()));
        all.push(format!("{:?}", self.mentions().await));
        all
    }

    async fn scans(&self) -> Vec<String> {
        let mut messages: Vec<Message> = Vec::new();
        loop {
            let after = messages.last().map_or(Id(0), |message| message.id);
            let page = self.storage.messages_after(LOCATION, CHANNEL, after, 7).await.unwrap();
            if page.is_empty() {
                break;
            }
            messages.extend(page);
        }

        let mut users: Vec<(Id, Id, Vec<Id>)> = Vec::new();
        loop {
            let after = users.last().map_or(Id(2), |(id, ..)| *id);
            let page = self.storage.message_users(LOCATION, CHANNEL, (after, Id(25)), 7).await.unwrap();
            if page.is_empty() {
                break;
            }
            users.extend(page.into_iter().map(|message| (message.id, message.author, message.mentions)));
        }

        let mut reactions = BTreeSet::new();
        let mut after = ReactionKey::default();
        while let Some(page) = self.storage.reactions_after(LOCATION, CHANNEL, after, 3).await.unwrap() {
            reactions.extend(page.keys.into_iter().map(|key| (key.message, key.emoji, key.user)));
            after = page.next;
        }
        vec![format!("{messages:?}"), format!("{users:?}"), format!("{reactions:?}")]
    }
}

#[tokio::test]
async fn reads_do_not_depend_on_where_messages_are() {
    let expected = Fixture::new().await.reads().await;
    let singles = Vec::from_iter((8..=30).map(|id| (id, id)));

    for ranges in [vec![(1, NEWEST)], vec![(2, 10), (11, 14), (20, 30)], singles] {
        let fixture = Fixture::new().await;
        // Newest first, or each would be merged into the one before.
        for (first, last) in ranges.iter().rev() {
            fixture.move_in(*first, *last).await;
        }

        for recalled in [vec![], vec![10, 22]] {
            fixture.recall(&recalled).await;
            for (found, expected) in fixture.reads().await.iter().zip(&expected) {
                assert_eq!(found, expected, "moved {ranges:?}, recalled {recalled:?}");
            }
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Step {
    MoveIn,
    Read,
    Recall,
}

async fn run_steps(
    fixture: &Fixture,
    source: &ChannelReader<'_>,
    steps: &[Step],
) -> Result<Vec<Id>, StorageError> {
    const IDS: Sql = Sql {
        name: "ids",
        text: "SELECT id FROM chat_messages WHERE hk = $1 AND channel_id = $2 ORDER BY id",
    };

    let mut rows = Vec::new();
    for step in steps {
        match step {
            Step::MoveIn => fixture.move_in(11, 20).await,
            Step::Read => rows = source.read(&IDS, Vec::new()).await?,
            Step::Recall => fixture.recall(&[11, 21]).await,
        }
    }
    rows.iter().map(|row| id(row, 0)).collect()
}

#[tokio::test]
async fn move_during_a_read_loses_and_doubles_nothing() {
    use Step::{MoveIn, Read, Recall};
    let cases: [&[Step]; 5] =
        [&[MoveIn, Read], &[Read, MoveIn], &[Recall, Read], &[Read, Recall], &[MoveIn, Read, Recall]];

    for steps in cases {
        let fixture = Fixture::new().await;
        fixture.move_in(21, 30).await;

        let source = fixture.storage.reader(LOCATION, CHANNEL);
        let span = Span::since(Id(0), 100);
        let is_first = AtomicBool::new(true);
        let read = || {
            run_steps(
                &fixture,
                &source,
                if is_first.swap(false, Ordering::Relaxed) { steps } else { &[Read] },
            )
        };
        let snapshot = source.snapshot(span, read).await.unwrap();

        let found = source.merge(span, snapshot, |id| *id, |moved| Ok(moved.id)).await.unwrap();
        assert_eq!(found, Vec::from_iter((1..=NEWEST).filter(|id| *id != 7).map(Id)), "{steps:?}");
    }
}

#[tokio::test]
async fn outage_fails_only_the_reads_of_moved_messages() {
    let fixture = Fixture::new().await;
    let mentions = fixture.mentions().await;
    fixture.move_in(1, 30).await;
    fixture.storage.forget_segments();

    assert!(fixture.page(Page::Newest, 11).await.is_err());
    assert!(fixture.storage.message(LOCATION, CHANNEL, Id(3), READER).await.is_err());

    let recent = fixture.page(Page::Newest, 10).await.unwrap();
    let marked = recent.iter().filter(|message| message.is_reference_unavailable);
    assert_eq!(Vec::from_iter(marked.map(|message| message.id.0)), [40, 35]);
    assert!(fixture.storage.message(LOCATION, CHANNEL, PINNED, READER).await.unwrap().is_some());
    assert_eq!(fixture.mentions().await, mentions);

    while !fixture.storage.sweep_channel(LOCATION, CHANNEL).await.unwrap() {}
    assert!(fixture.page(Page::Newest, 100).await.unwrap().is_empty());
    assert!(fixture.mentions().await.is_empty());
}

#[tokio::test]
async fn guard_conflicts_until_the_message_is_recalled() {
    let fixture = Fixture::new().await;
    let guard = |id| vec![Storage::not_moved(LOCATION, CHANNEL, id)];
    fixture.move_in(1, 10).await;

    fixture.recall(&[PINNED.0, 11]).await;
    assert_eq!(fixture.write(guard(Id(10))).await, Err(StorageError::Conflict { op: 0 }));
    for id in [PINNED, Id(11), Id(NEWEST + 1)] {
        assert_eq!(fixture.write(guard(id)).await, Ok(()));
    }

    fixture.recall(&[10]).await;
    assert_eq!(fixture.write(guard(Id(10))).await, Ok(()));
}
