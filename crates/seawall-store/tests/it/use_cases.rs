//! The four use cases that the store's API must support: a short link, a chat message, a graph association
//! and a feed.

use std::collections::BTreeSet;

use seawall_store::{
    Batch, Epoch, Event, Expect, Failpoints, Files, Freshness, IdempotencyKey, Migration, Op, OwnerEpoch,
    Position, RejectReason, Shard, ShardSet, Sql, Value, WriteOutcome, hk,
};
use tempfile::TempDir;

use crate::support::{
    Case, TestClock, committed_at, conflict, files_on, is_replay, join_all, rows, run_cases,
};

const SCHEMA: &[Migration] = &[Migration {
    version: 1,
    sql: "
CREATE TABLE link (hk BIGINT NOT NULL, code TEXT NOT NULL, url TEXT NOT NULL, PRIMARY KEY (hk, code));
CREATE TABLE block (hk BIGINT PRIMARY KEY, next BIGINT NOT NULL);
CREATE TABLE message (
    hk BIGINT NOT NULL, channel TEXT NOT NULL, seq BIGINT NOT NULL, author TEXT NOT NULL, body TEXT NOT NULL,
    PRIMARY KEY (hk, channel, seq)
);
CREATE TABLE assoc (
    hk BIGINT NOT NULL, id1 BIGINT NOT NULL, kind TEXT NOT NULL, id2 BIGINT NOT NULL, at BIGINT NOT NULL,
    PRIMARY KEY (hk, id1, kind, id2)
);
CREATE TABLE assoc_count (
    hk BIGINT NOT NULL, id1 BIGINT NOT NULL, kind TEXT NOT NULL, n BIGINT NOT NULL, PRIMARY KEY (hk, id1, kind)
);
CREATE TABLE feed (
    hk BIGINT NOT NULL, reader BIGINT NOT NULL, post BIGINT NOT NULL, PRIMARY KEY (hk, reader, post)
);
",
}];

pub(crate) struct Fixture {
    set: ShardSet,
    clock: std::sync::Arc<TestClock>,
    _files: Files,
    _data: TempDir,
}

impl Fixture {
    /// Uses a PostgreSQL database if a URL is given.
    pub(crate) fn on(url: Option<&str>) -> Fixture {
        let data = tempfile::tempdir().unwrap();
        let clock = TestClock::new();
        let files = files_on(url, data.path(), &clock, Failpoints::default());
        let set = files.open("story", 3, SCHEMA).unwrap();
        Fixture { set, clock, _files: files, _data: data }
    }

    async fn write(&self, batch: Batch) -> WriteOutcome {
        let deadline = seawall_policy::Clock::now(&*self.clock) + std::time::Duration::from_secs(60);
        self.set.of(batch.hk).write(batch, deadline).await
    }
}

fn batch(hk: i64, ops: Vec<Op>) -> Batch {
    Batch { hk, key: None, owned: None, ops, tell: vec![] }
}

fn single_row(sql: &'static Sql, args: Vec<Value>) -> Op {
    Op { sql, args, expect: Expect::Rows(1) }
}

fn key(hk: i64, text: &str) -> IdempotencyKey {
    let fingerprint = hk_of(text) as u64;
    let mut key = [0; 16];
    key[..8].copy_from_slice(&fingerprint.to_le_bytes());
    IdempotencyKey { hk, key, fingerprint }
}

fn hk_of(text: &str) -> i64 {
    hk(text.as_bytes())
}

mod link {
    use super::*;

    const ADD: Sql = Sql {
        name: "add a link",
        text: "INSERT INTO link (hk, code, url) VALUES ($1, $2, $3) ON CONFLICT (hk, code) DO NOTHING",
    };
    const FIND: Sql = Sql { name: "find a link", text: "SELECT url FROM link WHERE hk = $1 AND code = $2" };
    const TAKE_BLOCK: Sql = Sql {
        name: "take a block of codes",
        text: "INSERT INTO block (hk, next) VALUES ($1, $2)
               ON CONFLICT (hk) DO UPDATE SET next = block.next + $2 RETURNING next - $2",
    };

    fn add(code: &str, url: &str) -> Batch {
        let hk = hk_of(code);
        let event = Event::new("link", code.as_bytes(), url.into());
        let ops = vec![single_row(&ADD, vec![hk.into(), code.into(), url.into()])];
        Batch { tell: vec![event], key: Some(key(hk, &format!("{code} {url}"))), ..batch(hk, ops) }
    }

    pub(super) async fn link_is_inserted_if_code_is_free(f: &Fixture) {
        for i in 0..30 {
            committed_at(&f.write(add(&format!("code{i}"), "https://example.com/")).await);
        }
        let taken = f.write(add("code7", "https://example.org/")).await;
        assert_eq!(taken, conflict(0));
        let retried = f.write(add("code7", "https://example.com/")).await;
        assert!(is_replay(&retried));
        let hk = hk_of("code7");
        let found = f.set.of(hk).read(Freshness::Any, &FIND, vec![hk.into(), "code7".into()]).await.unwrap();
        assert_eq!(found.rows[0].text(0), Ok("https://example.com/"));
        let mut event_count = 0;
        for shard in f.set.iter() {
            event_count += shard.changes(Position(0), 100).await.unwrap().len();
        }
        assert_eq!(event_count, 30);
    }

    pub(super) async fn code_blocks_never_overlap(f: &Fixture) {
        for shard in f.set.iter() {
            let hk = shard.hk_min();
            let take =
                || f.write(batch(hk, vec![single_row(&TAKE_BLOCK, vec![hk.into(), Value::Int(10_000)])]));
            let outcomes = join_all((0..40).map(|_| take())).await;
            let starts: BTreeSet<i64> = outcomes.into_iter().map(|d| rows(d)[0][0].int(0).unwrap()).collect();
            assert_eq!(starts, (0..40).map(|i| i * 10_000).collect());
        }
    }
}

mod chat {
    use super::*;

    const APPEND: Sql = Sql {
        name: "append a message",
        text: "INSERT INTO message (hk, channel, seq, author, body) VALUES ($1, $2, $3, $4, $5)",
    };
    const NEWEST: Sql = Sql {
        name: "newest messages",
        text: "SELECT seq, body FROM message WHERE hk = $1 AND channel = $2 AND seq < $3 ORDER BY seq DESC LIMIT 50",
    };

    fn send(epoch: Epoch, channel: &str, seq: i64, body: &str) -> Batch {
        let hk = hk_of("guild");
        let args = vec![hk.into(), channel.into(), seq.into(), "ann".into(), body.into()];
        let event = Event::new("message", channel.as_bytes(), body.into());
        Batch {
            owned: Some(OwnerEpoch { scope: "guild".to_owned(), epoch }),
            key: Some(key(hk, &format!("nonce of {body}"))),
            tell: vec![event],
            ..batch(hk, vec![single_row(&APPEND, args)])
        }
    }

    pub(super) async fn only_current_owner_appends_messages(f: &Fixture) {
        let shard = f.set.of(hk_of("guild"));
        let old = shard.claim("guild").await.unwrap();
        committed_at(&f.write(send(old, "general", 1, "hello")).await);
        committed_at(&f.write(send(old, "general", 2, "world")).await);
        // The owner hangs; another takes over the guild and continues the channel's sequence.
        let new = shard.claim("guild").await.unwrap();
        committed_at(&f.write(send(new, "general", 3, "from the new owner")).await);
        let fenced = f.write(send(old, "general", 3, "from the old owner")).await;
        assert_eq!(fenced, WriteOutcome::Rejected(RejectReason::Fenced { current: new }));
        // The client resends a message that the old owner stored but did not acknowledge.
        let again = f.write(send(new, "general", 4, "world")).await;
        assert!(is_replay(&again));
        let args = vec![hk_of("guild").into(), "general".into(), Value::Int(i64::MAX)];
        let found = shard.read(Freshness::Primary, &NEWEST, args).await.unwrap();
        let texts: Vec<&str> = found.rows.iter().map(|r| r.text(1).unwrap()).collect();
        assert_eq!(texts, ["from the new owner", "world", "hello"]);
        let events = shard.changes(Position(0), 100).await.unwrap();
        let bodies: Vec<_> = events.iter().map(|(_, e)| &e.body[..]).collect();
        assert_eq!(bodies, [&b"hello"[..], b"world", b"from the new owner"]);
    }
}

mod graph {
    use super::*;

    const ADD: Sql = Sql {
        name: "add an association",
        text: "INSERT INTO assoc (hk, id1, kind, id2, at) VALUES ($1, $2, $3, $4, $5)",
    };
    const COUNT: Sql = Sql {
        name: "count an association",
        text: "INSERT INTO assoc_count (hk, id1, kind, n) VALUES ($1, $2, $3, 1)
               ON CONFLICT (hk, id1, kind) DO UPDATE SET n = assoc_count.n + 1 RETURNING n",
    };
    const COUNTED: Sql = Sql {
        name: "associations",
        text: "SELECT n FROM assoc_count WHERE hk = $1 AND id1 = $2 AND kind = $3",
    };
    const LISTED: Sql = Sql {
        name: "list associations",
        text: "SELECT id2 FROM assoc WHERE hk = $1 AND id1 = $2 AND kind = $3 ORDER BY at DESC LIMIT 100",
    };

    /// `a` follows `b`, stored in both directions; both users are in one graph shard.
    fn follow(hk: i64, a: i64, b: i64, time: i64) -> Batch {
        let mut ops = Vec::new();
        for (from, kind, to) in [(a, "follows", b), (b, "followed_by", a)] {
            ops.push(single_row(&ADD, vec![hk.into(), from.into(), kind.into(), to.into(), time.into()]));
            ops.push(single_row(&COUNT, vec![hk.into(), from.into(), kind.into()]));
        }
        batch(hk, ops)
    }

    pub(super) async fn association_inverse_and_counts_commit_together(f: &Fixture) {
        let hk = hk_of("graph shard 12");
        let outcomes = join_all((1..=20).map(|a| f.write(follow(hk, a, 99, a)))).await;
        assert!(outcomes.iter().all(|d| matches!(d, WriteOutcome::Committed { again: false, .. })));
        let twice = f.write(follow(hk, 5, 99, 100)).await;
        assert_eq!(twice, conflict(0));
        let query = async |sql: &'static Sql, id: i64, kind: &str| {
            let args = vec![hk.into(), id.into(), kind.into()];
            f.set.of(hk).read(Freshness::Primary, sql, args).await.unwrap().rows
        };
        assert_eq!(query(&COUNTED, 99, "followed_by").await[0].int(0), Ok(20));
        assert_eq!(query(&COUNTED, 5, "follows").await[0].int(0), Ok(1));
        let newest_first: Vec<i64> =
            query(&LISTED, 99, "followed_by").await.iter().map(|r| r.int(0).unwrap()).collect();
        assert_eq!(newest_first, (1..=20).rev().collect::<Vec<_>>());
    }

    /// Twenty concurrent follows each publish their position in the count, which only the database knows.
    pub(super) async fn events_carry_the_committed_count(f: &Fixture) {
        let hk = hk_of("graph shard 12");
        let follow_with_event = |a: i64| {
            let event = Event { numbers: Some(3), ..Event::new("edge", &a.to_le_bytes(), b"+".to_vec()) };
            Batch { tell: vec![event], ..follow(hk, a, 99, a) }
        };
        let outcomes = join_all((1..=20).map(|a| f.write(follow_with_event(a)))).await;
        let returned: Vec<i64> = outcomes.into_iter().map(|d| rows(d)[3][0].int(0).unwrap()).collect();
        let events = f.set.of(hk).changes(Position(0), 100).await.unwrap();
        assert_eq!(events.len(), 20);
        for ((_, event), n) in events.iter().zip(1_i64..) {
            let a = i64::from_le_bytes(event.key[..].try_into().unwrap());
            assert_eq!(event.body, [b"+", &n.to_le_bytes()[..]].concat());
            assert_eq!(returned[a as usize - 1], n, "the writer and the followers see the same count");
        }
        let invalid = Event { numbers: Some(4), ..Event::new("edge", b"", Vec::new()) };
        let rejected = f.write(Batch { tell: vec![invalid], ..follow(hk, 50, 99, 1) }).await;
        assert!(matches!(rejected, WriteOutcome::Rejected(RejectReason::Invalid(_))), "{rejected:?}");
    }
}

mod feed {
    use super::*;

    const ADD: Sql =
        Sql { name: "add to a feed", text: "INSERT INTO feed (hk, reader, post) VALUES ($1, $2, $3)" };
    const ALL: Sql = Sql { name: "all feeds", text: "SELECT reader, post FROM feed" };
    const FOLLOWERS: std::ops::Range<i64> = 0..25;

    fn post(id: i64) -> Batch {
        let hk = hk_of("author");
        let event = Event::new("post", b"author", id.to_le_bytes().into());
        Batch { tell: vec![event], ..batch(hk, vec![]) }
    }

    /// Adds a post to every follower's feed: one batch per shard, with an idempotency key.
    async fn fan_out(f: &Fixture, position: Position, post: i64) {
        let reader_hk = |reader: &i64| hk_of(&format!("reader {reader}"));
        for shard in f.set.iter() {
            let here = FOLLOWERS.filter(|reader| f.set.of(reader_hk(reader)).index() == shard.index());
            let ops: Vec<Op> =
                here.map(|r| single_row(&ADD, vec![reader_hk(&r).into(), r.into(), post.into()])).collect();
            let key = Some(key(shard.hk_min(), &format!("fan-out of {position:?}")));
            committed_at(&f.write(Batch { key, ..batch(shard.hk_min(), ops) }).await);
        }
    }

    /// Runs a worker from its cursor, and crashes it after `crash_after` posts without saving.
    async fn work(f: &Fixture, source: &Shard, crash_after: usize) {
        let mut from = source.cursor("fan-out").await.unwrap().unwrap_or_default();
        for done in 0.. {
            let page = source.changes(from, 1).await.unwrap();
            let Some((position, event)) = page.first() else { return };
            fan_out(f, *position, i64::from_le_bytes(event.body[..].try_into().unwrap())).await;
            if done == crash_after {
                return;
            }
            from = *position;
            committed_at(&source.cursor_save("fan-out", from).await);
        }
    }

    pub(super) async fn fan_out_is_exactly_once_despite_crashes(f: &Fixture) {
        for id in 0..9 {
            committed_at(&f.write(post(id)).await);
        }
        let source = f.set.of(hk_of("author"));
        for crash_after in [0, 2, 4, usize::MAX] {
            work(f, source, crash_after).await;
        }
        let mut lists = Vec::new();
        for shard in f.set.iter() {
            let found = shard.read(Freshness::Primary, &ALL, vec![]).await.unwrap();
            lists.extend(found.rows.iter().map(|r| (r.int(0).unwrap(), r.int(1).unwrap())));
        }
        lists.sort_unstable();
        let expected: Vec<(i64, i64)> = FOLLOWERS.flat_map(|r| (0..9).map(move |p| (r, p))).collect();
        assert_eq!(lists, expected);
    }
}

pub(crate) const USE_CASES: &[(&str, Case<Fixture>)] = &[
    ("link_is_inserted_if_code_is_free", |f| Box::pin(link::link_is_inserted_if_code_is_free(f))),
    ("code_blocks_never_overlap", |f| Box::pin(link::code_blocks_never_overlap(f))),
    ("only_current_owner_appends_messages", |f| Box::pin(chat::only_current_owner_appends_messages(f))),
    ("association_inverse_and_counts_commit_together", |f| {
        Box::pin(graph::association_inverse_and_counts_commit_together(f))
    }),
    ("events_carry_the_committed_count", |f| Box::pin(graph::events_carry_the_committed_count(f))),
    ("fan_out_is_exactly_once_despite_crashes", |f| {
        Box::pin(feed::fan_out_is_exactly_once_despite_crashes(f))
    }),
];

#[test]
fn sqlite_supports_all_use_cases() {
    run_cases(USE_CASES, |_| Fixture::on(None));
}
