//! Tests of the leader: write-through caching, updates, idempotency, inverses, and leadership changes.

use futures_util::FutureExt;
use seawall_graph::call::{
    AssocType, Data, GraphError, Idempotency, Key, Placement, Version, Write, WriteRequest, WriteResult,
};
use seawall_graph::id::Id;
use seawall_graph::message::{Change, FillRequest, KeyState, ListHead};
use seawall_graph::schema::{Schema, decode};
use seawall_graph::storage::{self, Storage};
use seawall_store::{Position, Sql};
use tempfile::tempdir;
use tokio::task::JoinSet;

use crate::support::{
    BLOCKS, FOLLOWED_BY, FOLLOWS, FRIEND, MUTES, TestLeader, USER, assert_invalid, config, eventually, files,
    host, key, link, new_user, open_shard, sabotage, set_fields, user,
};

const FILLS: &str = r#"seawall_graph_fills_total{outcome="answered"}"#;

fn fields(data: &Data) -> Vec<String> {
    let schema = Schema::built_in();
    let kind = schema.object_kind(USER).unwrap();
    decode(&kind.fields, data.bytes())
        .map(|(field, value)| format!("{} {}", field.name, value.to_json().to_string().trim_matches('"')))
        .collect()
}

/// A leader that has finished its initial repair scan, for tests that count store reads.
async fn idle_leader(shards: u32, dir: &std::path::Path) -> TestLeader {
    let leader = TestLeader::new(shards, dir).await;
    let reads = || leader.metric(FILLS);
    eventually("the first repair scan has ended", async || reads() >= u64::from(shards)).await;
    leader
}

#[tokio::test]
async fn writes_update_the_cache_before_returning() {
    let dir = tempdir().unwrap();
    let leader = idle_leader(2, dir.path()).await;
    let ann = leader.add_user("ann", Placement::Anywhere).await;
    let ben = leader.add_user("ben", Placement::Anywhere).await;
    // A key is cached by its first read, and updated by writes from then on.
    assert_eq!(leader.upstream.cached_version(Key::Object(ann)), None);
    assert_eq!(leader.object(ann).await.version, Version(1));
    assert!(leader.id2s(ann, FOLLOWS).await.is_empty());
    leader.write(set_fields(ann, &[("about", "hi")])).await;
    leader.link(ann, FOLLOWS, ben, 5).await;
    let fills = leader.metric(FILLS);
    assert_eq!(leader.upstream.cached_version(Key::Object(ann)), Some(Version(2)));
    assert_eq!(fields(&leader.object(ann).await.object.unwrap().1), ["name ann", "about hi"]);
    assert_eq!(leader.id2s(ann, FOLLOWS).await, [ben]);
    assert_eq!(leader.metric(FILLS), fills, "the store was not read");
    assert_eq!(leader.id2s(ben, FOLLOWED_BY).await, [ann]);
    let list = Key::List(ann, FOLLOWS);
    assert_eq!(leader.upstream.source_version(list, leader.deadline()).await, Ok(Version(1)));
    leader.stop().await;
}

#[tokio::test]
async fn changeset_lists_each_changed_key() {
    let dir = tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let (a, b) = (leader.id(0, 1), leader.id(0, 2));
    let changeset = leader.try_write(link(a, FOLLOWS, b, 7), None).await.unwrap();
    assert_eq!((changeset.result, changeset.replayed), (WriteResult::AssocAdded(true), false));
    let versions: Vec<_> = changeset.changes.iter().map(|c| (c.change.key(), c.change.version())).collect();
    assert_eq!(versions, [(Key::List(a, FOLLOWS), Version(1)), (Key::List(b, FOLLOWED_BY), Version(1))]);
    for change in changeset.changes {
        assert!(
            matches!(change.change, Change::Edge { count: 1, new: Some((time, _)), .. } if time.seconds() == 7),
            "{change:?}"
        );
    }
    leader.stop().await;
}

#[tokio::test]
async fn update_merges_fields_and_keeps_required_ones() {
    let dir = tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let ann = leader.add_user("ann", Placement::Anywhere).await;
    assert_eq!(
        leader.write(set_fields(ann, &[("about", "x"), ("private", "true")])).await,
        WriteResult::ObjectUpdated(Version(2))
    );
    let about = 3;
    let unset =
        |number| Write::ObjectUpdate { id: ann, set: Data::default(), unset: vec![number], if_version: None };
    assert_eq!(leader.write(unset(about)).await, WriteResult::ObjectUpdated(Version(3)));
    assert_eq!(fields(&leader.object(ann).await.object.unwrap().1), ["name ann", "private true"]);
    assert_invalid(leader.try_write(unset(1), None).await, "name");
    assert_eq!(leader.object(ann).await.version, Version(3));
    leader.stop().await;
}

#[tokio::test]
async fn version_conflict_reports_the_current_version() {
    let dir = tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let ann = leader.add_user("ann", Placement::Anywhere).await;
    let if_version = |version| Write::ObjectUpdate {
        id: ann,
        set: user(&[("about", "y")]),
        unset: Vec::new(),
        if_version: Some(Version(version)),
    };
    for version in [0, 2, 99] {
        let error = GraphError::VersionConflict { id: ann, current: Version(1) };
        assert_eq!(leader.try_write(if_version(version), None).await, Err(error));
    }
    assert_eq!(leader.write(if_version(1)).await, WriteResult::ObjectUpdated(Version(2)));
    let missing = leader.id(0, 77);
    assert_eq!(leader.try_write(set_fields(missing, &[]), None).await, Err(GraphError::NoObject(missing)));
    assert_eq!(leader.write(Write::ObjectDelete { id: ann }).await, WriteResult::ObjectDeleted(true));
    assert_eq!(leader.write(Write::ObjectDelete { id: ann }).await, WriteResult::ObjectDeleted(false));
    assert_eq!(
        leader.try_write(set_fields(ann, &[("about", "z")]), None).await,
        Err(GraphError::NoObject(ann))
    );
    assert_eq!(leader.object(ann).await.object, None);
    leader.stop().await;
}

#[tokio::test]
async fn concurrent_updates_are_not_lost() {
    let dir = tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let ann = leader.add_user("ann", Placement::Anywhere).await;
    let names = ["handle", "about", "picture", "language"];
    let mut updates = JoinSet::new();
    for n in 0..40_usize {
        let (upstream, deadline) = (leader.upstream.clone(), leader.deadline());
        let write = set_fields(ann, &[(names[n % 4], &format!("{n}"))]);
        updates.spawn(async move {
            upstream.write(WriteRequest { write, key: None }, deadline).await.unwrap();
        });
    }
    updates.join_all().await;
    let state = leader.object(ann).await;
    assert_eq!(state.version, Version(41));
    assert_eq!(fields(&state.object.unwrap().1).len(), 5, "each of the four fields has one of its values");
    leader.stop().await;
}

#[tokio::test]
async fn retry_with_same_key_replays_the_result() {
    let dir = tempdir().unwrap();
    let leader = TestLeader::new(4, dir.path()).await;
    let add = |name| new_user(name, Placement::Anywhere);
    for n in 1..=20 {
        let first = leader.try_write(add("ann"), Some(key(n))).await.unwrap();
        let retry = leader.try_write(add("ann"), Some(key(n))).await.unwrap();
        assert_eq!((first.replayed, retry.replayed, first.result), (false, true, retry.result));
    }
    let other = Idempotency { fingerprint: 999, ..key(1) };
    assert_eq!(leader.try_write(add("eve"), Some(other)).await, Err(GraphError::KeyReused));

    // The result is replayed even if the write could no longer succeed.
    let ann = leader.add_user("ann", Placement::Anywhere).await;
    let update = Write::ObjectUpdate {
        id: ann,
        set: user(&[("about", "first")]),
        unset: Vec::new(),
        if_version: Some(Version(1)),
    };
    let key = Some(key(50));
    for after in [None, Some(set_fields(ann, &[("about", "second")])), Some(Write::ObjectDelete { id: ann })]
    {
        if let Some(after) = after {
            leader.write(after).await;
        }
        let changeset = leader.try_write(update.clone(), key).await.unwrap();
        assert_eq!(changeset.result, WriteResult::ObjectUpdated(Version(2)));
    }
    assert_eq!(leader.object(ann).await.version, Version(4));
    assert_eq!(leader.metric(r#"seawall_graph_writes_total{outcome="again"}"#), 22);
    leader.stop().await;
}

#[tokio::test]
async fn placement_is_honored_and_ids_are_never_reused() {
    let dir = tempdir().unwrap();
    let leader = TestLeader::new(4, dir.path()).await;
    let ann = leader.add_user("ann", Placement::Anywhere).await;
    let near = leader.add_user("ben", Placement::Near(ann)).await;
    assert_eq!(near.shard(), ann.shard());
    let exact = leader.id(3, 4711);
    assert_eq!(leader.add_user("cat", Placement::Exactly(exact)).await, exact);
    leader.write(Write::ObjectDelete { id: exact }).await;
    let retry = new_user("eve", Placement::Exactly(exact));
    assert_eq!(leader.try_write(retry, None).await, Err(GraphError::IdUsed(exact)));
    leader.stop().await;
}

#[tokio::test]
async fn ids_do_not_repeat_after_restart_with_same_seed() {
    let dir = tempdir().unwrap();
    let mut ids = Vec::new();
    for _ in 0..3 {
        let leader = TestLeader::new(1, dir.path()).await;
        for _ in 0..20 {
            ids.push(leader.add_user("ann", Placement::Near(leader.id(0, 1))).await);
        }
        leader.stop().await;
    }
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 60);
}

#[tokio::test]
async fn concurrent_cross_shard_writes_keep_inverses_consistent() {
    let dir = tempdir().unwrap();
    let leader = TestLeader::new(2, dir.path()).await;
    let pairs: Vec<(Id, Id)> = (1..=4).map(|n| (leader.id(0, n), leader.id(1, n))).collect();
    let mut writers = JoinSet::new();
    for n in 0..48_u32 {
        let (a, b) = pairs[n as usize % pairs.len()];
        let write = match n % 6 {
            0 => link(a, FOLLOWS, b, n),
            1 => link(b, FOLLOWED_BY, a, n),
            2 => Write::AssocDelete { id1: a, atype: FOLLOWS, id2: b },
            3 => link(b, FRIEND, a, n),
            4 => Write::AssocChangeType { id1: a, from: FRIEND, id2: b, to: FOLLOWS },
            _ => link(a, FRIEND, b, n),
        };
        let (upstream, deadline) = (leader.upstream.clone(), leader.deadline());
        writers.spawn(async move {
            upstream.write(WriteRequest { write, key: None }, deadline).await.unwrap();
        });
    }
    writers.join_all().await;
    for (a, b) in pairs {
        for (forward, inverse) in [(FOLLOWS, FOLLOWED_BY), (FRIEND, FRIEND)] {
            let (one, other) = (leader.head(a, forward).await, leader.head(b, inverse).await);
            assert_eq!(one.count, one.edges.len() as u64);
            let times = |head: &ListHead| head.edges.iter().map(|e| e.time).collect::<Vec<_>>();
            assert_eq!(times(&one), times(&other), "{a} {b} {forward:?}");
            for key in [Key::List(a, forward), Key::List(b, inverse)] {
                let source = leader.upstream.source_version(key, leader.deadline()).await.unwrap();
                assert_eq!(leader.upstream.cached_version(key), Some(source), "the cache is up to date");
            }
        }
    }
    leader.stop().await;
}

#[tokio::test]
async fn cancelled_cross_shard_write_still_completes() {
    let dir = tempdir().unwrap();
    // The first repair scan could complete a write that is merely in progress.
    let leader = idle_leader(2, dir.path()).await;
    for n in 1..=20 {
        let (a, b) = (leader.id(0, n), leader.id(1, n));
        let mut write = Box::pin(leader.try_link(a, FOLLOWS, b, 1));
        // Poll once, then cancel the caller.
        assert!((&mut write).now_or_never().is_none());
        drop(write);
        let source = async |id1, atype| {
            leader.upstream.source_version(Key::List(id1, atype), leader.deadline()).await.unwrap()
        };
        eventually("both sides", async || {
            (source(a, FOLLOWS).await, source(b, FOLLOWED_BY).await) == (Version(1), Version(1))
        })
        .await;
    }
    assert_eq!(leader.metric("seawall_graph_links_repaired_total"), 0, "no write needed repair");
    leader.stop().await;
}

#[tokio::test]
async fn unknown_association_types_are_rejected() {
    let dir = tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let unknown = AssocType(999);
    let (id1, id2) = (leader.id(0, 1), leader.id(0, 2));
    for write in [
        Write::AssocDelete { id1, atype: unknown, id2 },
        Write::AssocChangeType { id1, from: BLOCKS, id2, to: unknown },
    ] {
        assert_invalid(leader.try_write(write, None).await, "999");
    }
    // These types have no inverse.
    assert!(leader.link(id1, BLOCKS, id2, 1).await);
    assert_eq!(
        leader.write(Write::AssocChangeType { id1, from: BLOCKS, id2, to: MUTES }).await,
        WriteResult::AssocChanged(true)
    );
    assert_eq!((leader.id2s(id1, BLOCKS).await, leader.id2s(id1, MUTES).await), (vec![], vec![id2]));
    leader.stop().await;
}

#[tokio::test]
async fn critical_read_and_newer_version_go_to_the_store() {
    let dir = tempdir().unwrap();
    let leader = idle_leader(1, dir.path()).await;
    let ann = leader.add_user("ann", Placement::Anywhere).await;
    leader.object(ann).await;
    let fills = || leader.metric(FILLS);
    let before = fills();
    leader.try_fill(Key::Object(ann), true).await.unwrap();
    assert_eq!(fills(), before + 1);
    // For a version that does not exist, the store's current one is returned.
    let fill = FillRequest { key: Key::Object(ann), edges: 0, min_version: Version(9), critical: false };
    let response = leader.upstream.fill(fill, leader.deadline()).await.unwrap();
    assert_eq!(response.state.version(), Version(1));
    assert!(fills() > before + 1);
    leader.stop().await;
}

#[tokio::test]
async fn write_past_its_deadline_is_rejected() {
    let dir = tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let past = seawall_policy::deadline::Deadline { at: seawall_policy::Mono(0) };
    let id = leader.id(0, 1);
    let add = new_user("ann", Placement::Exactly(id));
    let request = WriteRequest { write: add, key: None };
    assert_eq!(leader.upstream.write(request, past).await, Err(GraphError::DeadlineExceeded));
    assert_eq!(leader.object(id).await.version, Version(0), "the write was not started");
    leader.stop().await;
}

#[tokio::test]
async fn fenced_leader_steps_down_and_claims_again() {
    let dir = tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let ann = leader.add_user("ann", Placement::Anywhere).await;
    leader.object(ann).await;
    // Another process claims the epochs without holding a lease.
    let set = files(dir.path(), &leader.host).open(storage::SET, 1, storage::SCHEMA).unwrap();
    Storage::new(set, leader.host.clock.clone()).claim().await.unwrap();
    assert_eq!(
        leader.write(set_fields(ann, &[("about", "x")])).await,
        WriteResult::ObjectUpdated(Version(2))
    );
    assert!(leader.metric("seawall_graph_range_terms_total") > 256);
    leader.stop().await;
}

#[tokio::test]
async fn leader_joins_again_after_losing_its_lease() {
    const REVOKE: Sql = Sql { name: "revoke all leases", text: "DELETE FROM cluster_leases" };
    let dir = tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let ann = leader.add_user("ann", Placement::Anywhere).await;
    leader.object(ann).await;
    sabotage(&open_shard(dir.path(), 1, 0), &REVOKE).await;
    eventually("leading again", async || leader.metric("seawall_graph_reigns_total") == 2).await;
    assert_eq!(leader.upstream.cached_version(Key::Object(ann)), None, "the cache was cleared");
    assert_eq!(
        leader.write(set_fields(ann, &[("about", "x")])).await,
        WriteResult::ObjectUpdated(Version(2))
    );
    leader.stop().await;
}

#[tokio::test]
async fn skipping_changes_clears_the_cache() {
    let dir = tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let ann = leader.add_user("ann", Placement::Anywhere).await;
    leader.object(ann).await;
    let at = leader.upstream.position(0).await.unwrap();
    let cached = || leader.upstream.cached_version(Key::Object(ann));
    leader.upstream.changes(0, Position(0), 1000).await.unwrap();
    assert_eq!(cached(), Some(Version(1)), "no change was skipped");
    leader.write(set_fields(ann, &[("about", "x")])).await;
    let later = leader.upstream.position(0).await.unwrap();
    assert!(later > at);
    leader.upstream.changes(0, later, 1000).await.unwrap();
    assert_eq!(cached(), None, "changes were skipped");
    leader.stop().await;
}

#[tokio::test]
async fn compatible_schema_is_stored_and_lossy_one_rejected() {
    let dir = tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let text = leader.upstream.schema().text();
    let more = Schema::parse(&format!("{text}\n[object.song]\nnumber = 900\n")).unwrap();
    leader.upstream.put_schema(more.clone(), leader.deadline()).await.unwrap();
    let otype = more.object("song").unwrap().otype;
    leader.write(Write::ObjectAdd { otype, data: Data::default(), placement: Placement::Anywhere }).await;
    assert_invalid(leader.upstream.put_schema(Schema::built_in(), leader.deadline()).await, "song");
    assert_eq!(*leader.upstream.schema(), more);
    leader.stop().await;
    let leader = TestLeader::new(1, dir.path()).await;
    assert_eq!(*leader.upstream.schema(), more, "it is in the store");
    leader.stop().await;
    // A schema file that lacks a stored type is rejected at startup.
    let file = dir.path().join("schema.toml");
    std::fs::write(&file, Schema::built_in().text()).unwrap();
    let config = seawall_graph::Config { schema: file, ..config(1) };
    let test_host = host();
    let fault =
        seawall_graph::start_leader(&config, &test_host, files(dir.path(), &test_host)).await.err().unwrap();
    let message = seawall_net::host::chain(&fault);
    assert!(message.contains("song") && message.contains("graph.schema = \"\""), "{message}");
}

#[tokio::test]
async fn list_fill_returns_the_requested_edge_count() {
    let dir = tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let ann = leader.id(0, 1);
    for n in 2..=30 {
        leader.link(ann, BLOCKS, leader.id(0, n), n as u32).await;
    }
    let read_head = async |edges| {
        let fill =
            FillRequest { key: Key::List(ann, BLOCKS), edges, min_version: Version(0), critical: false };
        match leader.upstream.fill(fill, leader.deadline()).await.unwrap().state {
            KeyState::List(head) => (head.count, head.edges.len()),
            KeyState::Object(_) => panic!("an object"),
        }
    };
    let (count, len) = read_head(5).await;
    assert!(count == 29 && len >= 5, "{len}");
    let (count, len) = read_head(20).await;
    assert!(count == 29 && len >= 20, "{len}");
    leader.stop().await;
}
