//! Tests of the follower in front of a real leader and store.

use std::sync::Arc;
use std::time::Duration;

use seawall_graph::Config;
use seawall_graph::call::{
    AssocType, Data, GraphError, Key, Placement, Time, Version, Write, WriteRequest, WriteResult,
};
use seawall_graph::edges::{EdgeRef, EdgeSlice, Edges};
use seawall_graph::follower::{Follower, ReadOptions, ReadResult};
use seawall_graph::id::Id;
use seawall_graph::leader::Upstream;
use seawall_graph::limits::{HEAD_INITIAL, HEAD_MAX, MULTI_GET_BYTES_MAX, TICKET_KEYS_MAX};
use seawall_graph::message::Changeset;
use seawall_graph::metrics::Metrics;
use seawall_graph::ticket::Ticket;
use seawall_net::host::Host;
use seawall_policy::deadline::Deadline;
use seawall_policy::{Clock, Rng, Wall};
use seawall_store::Sql;
use seawall_testkit::clock::TestClock;

use crate::support::{
    BLOCKS, BREAK_OBJECTS, FOLLOWED_BY, FOLLOWS, FRIEND, RESTORE_OBJECTS, TIMEOUT, TestLeader, USER,
    assert_invalid, config, eventually, host, link, metric, new_user, open_shard, sabotage, set_fields, user,
};

/// A follower with its own host, so that it can be stopped independently.
pub(crate) struct TestFollower {
    pub(crate) follower: Arc<Follower>,
    pub(crate) host: Host,
    clock: Arc<dyn Clock>,
}

impl TestFollower {
    /// A follower that tails the change streams.
    pub(crate) fn new(upstream: &Upstream) -> TestFollower {
        let node = TestFollower::detached(upstream, false, host());
        node.start_tailing(upstream);
        node
    }

    /// A follower that sees only its own writes.
    pub(crate) fn detached(upstream: &Upstream, drop_invalidations: bool, host: Host) -> TestFollower {
        let (metrics, clock) = (Metrics::new(&host.metrics), host.clock.clone());
        let config = config(upstream.shards());
        let follower = Follower::new(&config, upstream.clone(), clock.clone(), metrics, drop_invalidations);
        TestFollower { follower, host, clock }
    }

    /// Starts tailing the change streams, which clears the cache.
    pub(crate) fn start_tailing(&self, upstream: &Upstream) {
        for shard in 0..upstream.shards() {
            self.host.tasks.critical("graph-follow", self.follower.clone().follow(shard));
        }
    }

    pub(crate) fn options<'a>(&self, ticket: Option<&'a Ticket>) -> ReadOptions<'a> {
        ReadOptions { ticket, critical: false, deadline: Deadline::after(self.clock.now(), TIMEOUT) }
    }

    pub(crate) async fn write(&self, write: Write) -> Changeset {
        let deadline = self.options(None).deadline;
        self.follower.write(WriteRequest { write, key: None }, deadline).await.unwrap()
    }

    async fn add_user(&self, name: &str) -> Id {
        match self.write(new_user(name, Placement::Anywhere)).await.result {
            WriteResult::ObjectAdded(id) => id,
            other => panic!("{other:?}"),
        }
    }

    async fn name(&self, id: Id, ticket: Option<&Ticket>) -> (Version, Option<Data>) {
        let result = self.follower.object(id, &self.options(ticket)).await.unwrap();
        assert!(!result.is_stale);
        (result.value.version, result.value.object.map(|(_, data)| data))
    }

    async fn count(&self, id1: Id, atype: AssocType, ticket: Option<&Ticket>) -> u64 {
        self.follower.count(id1, atype, &self.options(ticket)).await.unwrap().value
    }
}

/// A host on which no stall takes a follower past its staleness bound. For short tests only: the leader's clock
/// runs, so all deadlines end [`TIMEOUT`] after its start.
fn host_with_stopped_clock() -> Host {
    let clock = TestClock::with_speed(0);
    // A follower that has never tailed measures its lag from zero.
    clock.advance_monotonic(Duration::from_millis(1));
    Host { clock, ..host() }
}

fn rename(id: Id, name: &str) -> Write {
    set_fields(id, &[("name", name)])
}

fn id2s(slice: &EdgeSlice) -> Vec<u64> {
    slice.iter().map(|edge| edge.id2.get()).collect()
}

#[tokio::test]
async fn follower_reads_its_own_writes_immediately() {
    let dir = tempfile::tempdir().unwrap();
    let leader = TestLeader::new(2, dir.path()).await;
    // Without the change stream, only its own changesets can update the cache.
    let node = TestFollower::detached(&leader.upstream, false, host());
    let (a, b) = (leader.id(0, 1), leader.id(1, 2));
    node.write(new_user("Ada", Placement::Exactly(a))).await;
    assert_eq!(node.name(a, None).await, (Version(1), Some(user(&[("name", "Ada")]))));
    node.write(rename(a, "Ada L.")).await;
    let options = node.options(None);
    let cached = node.follower.cached_object(a, &options).unwrap();
    assert_eq!(cached.object, Some((USER, user(&[("name", "Ada L.")]))));
    assert_eq!(node.count(a, FRIEND, None).await, 0);
    assert_eq!(node.count(b, FRIEND, None).await, 0);
    node.write(link(a, FRIEND, b, 10)).await;
    assert_eq!(node.follower.cached_count(a, FRIEND, &options), Some(1));
    assert_eq!(node.follower.cached_count(b, FRIEND, &options), Some(1), "the inverse, on the other shard");
    let slice = node.follower.cached_range(b, FRIEND, 0, 10, &options).unwrap();
    assert_eq!(id2s(&slice), [a.get()]);
    node.write(Write::AssocDelete { id1: b, atype: FRIEND, id2: a }).await;
    assert_eq!(node.follower.cached_count(a, FRIEND, &options), Some(0));
    node.write(Write::ObjectDelete { id: a }).await;
    assert_eq!(node.follower.cached_object(a, &options).unwrap().object, None);
    assert_eq!(node.follower.cached_version(Key::Object(a)), Some(Version(3)));
    let usage = node.follower.usage();
    assert_eq!((usage.misses, usage.items), (3, 3), "one fill per key");
}

#[tokio::test]
async fn other_writes_arrive_by_stream_or_ticket() {
    let dir = tempfile::tempdir().unwrap();
    let leader = TestLeader::new(2, dir.path()).await;
    let tailing = TestFollower::detached(&leader.upstream, false, host_with_stopped_clock());
    tailing.start_tailing(&leader.upstream);
    let detached = TestFollower::detached(&leader.upstream, false, host());
    let a = detached.add_user("Ada").await;
    let b = detached.add_user("Bob").await;
    // The first poll of a shard clears its cache entries, so it must come before the fills.
    for shard in 0..2 {
        let position = leader.upstream.position(shard).await.unwrap();
        eventually("the follower has caught up", async || tailing.follower.applied(shard) >= position).await;
    }
    for node in [&tailing, &detached] {
        assert_eq!(node.name(a, None).await.0, Version(1));
        assert_eq!(node.count(a, FOLLOWS, None).await, 0);
        assert_eq!(node.count(b, FOLLOWED_BY, None).await, 0);
    }
    // Write directly through the leader, as a third follower would.
    let mut ticket = Ticket::default();
    let wall = tailing.clock.wall();
    ticket.record(&leader.try_write(rename(a, "Ada L."), None).await.unwrap(), wall);
    ticket.record(&leader.try_write(link(a, FOLLOWS, b, 5), None).await.unwrap(), wall);
    eventually("the changes are applied", async || {
        tailing.follower.cached_version(Key::List(b, FOLLOWED_BY)) == Some(Version(1))
            && tailing.follower.cached_version(Key::List(a, FOLLOWS)) == Some(Version(1))
            && tailing.follower.cached_version(Key::Object(a)).is_none()
    })
    .await;
    assert_eq!(tailing.name(a, None).await.0, Version(2));
    assert_eq!(
        tailing.follower.cached_count(a, FOLLOWS, &tailing.options(None)),
        Some(1),
        "updated in place, without a fill"
    );
    // A follower without the change stream serves stale data, unless a ticket forbids it.
    assert_eq!(detached.name(a, None).await.0, Version(1));
    assert_eq!(detached.count(b, FOLLOWED_BY, None).await, 0);
    let parsed = Ticket::parse(&ticket.text()).unwrap();
    let options = detached.options(Some(&parsed));
    assert_eq!(detached.follower.cached_object(a, &options), None);
    assert_eq!(detached.follower.cached_count(b, FOLLOWED_BY, &options), None);
    assert_eq!(detached.count(b, FOLLOWED_BY, Some(&parsed)).await, 1);
    assert_eq!(detached.name(a, Some(&parsed)).await.0, Version(2));
    assert_eq!(detached.name(a, None).await.0, Version(2), "the fill was cached");
    let critical = ReadOptions { critical: true, ..detached.options(None) };
    assert_eq!(detached.follower.cached_count(a, FOLLOWS, &critical), None);
    assert_eq!(detached.count(a, FOLLOWS, None).await, 0);
    assert_eq!(detached.follower.count(a, FOLLOWS, &critical).await.unwrap().value, 1);
    assert_eq!(detached.count(a, FOLLOWS, None).await, 1, "the critical read refreshed the cache");
    eventually("the cursor is saved", async || {
        let saved = leader.upstream.cursor(0, "follower-local").await.unwrap();
        saved.is_some_and(|saved| saved <= tailing.follower.applied(0))
    })
    .await;
}

#[tokio::test]
async fn overflowed_ticket_bypasses_cache_until_caught_up() {
    let dir = tempfile::tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let detached = TestFollower::detached(&leader.upstream, false, host_with_stopped_clock());
    let a = detached.add_user("Ada").await;
    assert_eq!(detached.name(a, None).await.0, Version(1));
    let mut ticket = Ticket::default();
    let mut wall = detached.clock.wall();
    ticket.record(&leader.try_write(rename(a, "Ada L."), None).await.unwrap(), wall);
    for n in 0..TICKET_KEYS_MAX {
        wall.0 += 1;
        let changeset = leader.try_write(new_user(&n.to_string(), Placement::Near(a)), None).await.unwrap();
        ticket.record(&changeset, Wall(wall.0 + 999));
    }
    assert_eq!(ticket.version(Key::Object(a), wall), Version(0), "evicted from the ticket");
    assert_eq!(detached.follower.cached_object(a, &detached.options(Some(&ticket))), None);
    assert_eq!(detached.name(a, None).await.0, Version(1));
    assert_eq!(detached.name(a, Some(&ticket)).await.0, Version(2));
    assert!(detached.follower.lag(0) > Duration::ZERO);
    detached.start_tailing(&leader.upstream);
    eventually("the ticket's position is reached", async || {
        detached.follower.applied(0) >= ticket.position(0, wall)
    })
    .await;
    eventually("the follower has caught up", async || detached.follower.lag(0) == Duration::ZERO).await;
    assert_eq!(detached.name(a, Some(&ticket)).await.0, Version(2));
    assert!(
        detached.follower.cached_object(a, &detached.options(Some(&ticket))).is_some(),
        "the cache serves it again"
    );
}

#[tokio::test]
async fn forged_ticket_gets_the_current_version() {
    let dir = tempfile::tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let node = TestFollower::new(&leader.upstream);
    let a = node.add_user("Ada").await;
    let mut changeset = node.write(rename(a, "Ada L.")).await;
    for record in &mut changeset.changes {
        record.position.0 += 1_000_000;
        if let seawall_graph::message::Change::Object { version, .. } = &mut record.change {
            version.0 += 1_000_000;
        }
    }
    let mut ticket = Ticket::default();
    for _ in 0..3 {
        ticket.record(&changeset, node.clock.wall());
        assert_eq!(node.name(a, Some(&ticket)).await.0, Version(2));
    }
}

#[tokio::test]
async fn queries_on_a_long_list_match_the_list() {
    let dir = tempfile::tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let node = TestFollower::new(&leader.upstream);
    let a = leader.id(0, 1);
    let mut rng = Rng::new(11);
    let mut all = std::collections::BTreeMap::new();
    for n in 0..3 * u64::from(HEAD_INITIAL) {
        let (id2, time) = (leader.id(0, 100 + n), (rng.next_u64() % 200) as u32);
        all.insert(id2, time);
        leader.link(a, BLOCKS, id2, time).await;
    }
    let mut list = all.iter().map(|(id2, time)| (*time, id2.get())).collect::<Vec<_>>();
    list.sort_unstable_by(|a, b| b.cmp(a));
    let count = list.len();
    let options = node.options(None);
    let follower = &node.follower;

    eventually("a later page brings the next ones with it", async || {
        follower.range(a, BLOCKS, HEAD_INITIAL, 10, &options).await.unwrap();
        follower.cached_range(a, BLOCKS, 2 * HEAD_INITIAL - 10, 10, &options).is_some()
    })
    .await;

    let below = |bound: u64, rng: &mut Rng| (rng.next_u64() % bound) as u32;
    for round in 0..150 {
        let (pos, limit) = (below(count as u64 + 20, &mut rng), below(50, &mut rng));
        let pos = if round % 10 == 9 { HEAD_MAX - 10 } else { pos };
        let expected = list.iter().skip(pos as usize).take(limit as usize).map(|e| e.1).collect::<Vec<_>>();
        let ReadResult { value, .. } = follower.range(a, BLOCKS, pos, limit, &options).await.unwrap();
        assert_eq!(id2s(&value), expected, "{limit} after {pos}");

        let (high, low) = (below(210, &mut rng), below(210, &mut rng));
        let within = |e: &&(u32, u64)| (low..=high).contains(&e.0);
        let expected = list.iter().filter(within).take(limit as usize).map(|e| e.1).collect::<Vec<_>>();
        let slice = follower
            .time_range(a, BLOCKS, Time::from_seconds(high), Time::from_seconds(low), limit, &options)
            .await
            .unwrap();
        assert_eq!(id2s(&slice.value), expected, "{limit} from {low} to {high}");

        let targets =
            (0..1 + below(12, &mut rng)).map(|_| leader.id(0, 90 + rng.next_u64() % 420)).collect::<Vec<_>>();
        let points = follower
            .points(a, BLOCKS, &targets, Time::from_seconds(high.max(low)), Time::from_seconds(low), &options)
            .await
            .unwrap();
        let within = |e: &&(u32, u64)| (low..=high.max(low)).contains(&e.0);
        let is_target = |e: &&(u32, u64)| targets.iter().any(|id| id.get() == e.1);
        let expected = list.iter().filter(within).filter(is_target).map(|e| e.1).collect::<Vec<_>>();
        assert_eq!(id2s(&points.value), expected);
        if round % 50 == 49 {
            // Change the list's version between rounds.
            node.write(Write::AssocDelete { id1: a, atype: BLOCKS, id2: leader.id(0, 1) }).await;
        }
    }
    assert_eq!(node.count(a, BLOCKS, None).await, count as u64);
}

/// The store scans up to an offset, so a position past the end would scan the whole list.
#[tokio::test]
async fn range_past_the_end_skips_the_store() {
    const BREAK: Sql =
        Sql { name: "lose lists", text: "ALTER TABLE graph_assocs RENAME COLUMN time TO lost" };
    const RESTORE: Sql =
        Sql { name: "have lists again", text: "ALTER TABLE graph_assocs RENAME COLUMN lost TO time" };
    const LONG: Sql = Sql { name: "a long list", text: "UPDATE graph_lists SET count = 50000000" };
    let dir = tempfile::tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let node = TestFollower::new(&leader.upstream);
    let (a, len) = (leader.id(0, 1), HEAD_INITIAL + 20);
    for n in 0..u64::from(len) {
        leader.link(a, BLOCKS, leader.id(0, 100 + n), n as u32).await;
    }
    let range = async |pos| {
        id2s(&node.follower.range(a, BLOCKS, pos, 10, &node.options(None)).await.unwrap().value).len()
    };
    assert_eq!(range(HEAD_MAX).await, 0);
    let store = open_shard(dir.path(), 1, 0);
    sabotage(&store, &BREAK).await;
    for pos in [HEAD_MAX, HEAD_MAX + 1, 1_000_000, u32::MAX] {
        assert_eq!(range(pos).await, 0, "{pos}");
    }
    sabotage(&store, &RESTORE).await;

    // Fake a list longer than the maximum offset.
    sabotage(&store, &LONG).await;
    let critical = ReadOptions { critical: true, ..node.options(None) };
    let result = node.follower.range(a, BLOCKS, 2_000_000, 10, &critical).await;
    assert_invalid(result, "1000000");
}

#[tokio::test]
async fn oversized_multi_get_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let node = TestFollower::new(&leader.upstream);
    let large = user(&[("name", "x"), ("about", &"x".repeat(2000)), ("picture", &"x".repeat(2000))]);
    let add = Write::ObjectAdd { otype: USER, data: large, placement: Placement::Anywhere };
    let result = node.write(add).await.result;
    let WriteResult::ObjectAdded(id) = result else { panic!("{result:?}") };
    let (few, many) = (MULTI_GET_BYTES_MAX / 4100, MULTI_GET_BYTES_MAX / 4000 + 1);
    for _ in 0..2 {
        let objects = node.follower.objects(&vec![id; few], &node.options(None)).await.unwrap().value;
        assert_eq!(objects.len(), few);
        let result = node.follower.objects(&vec![id; many], &node.options(None)).await;
        assert_invalid(result, "16 MiB");
    }
}

#[tokio::test]
async fn multi_get_preserves_request_order() {
    let dir = tempfile::tempdir().unwrap();
    let leader = TestLeader::new(3, dir.path()).await;
    let node = TestFollower::new(&leader.upstream);
    let mut ids = Vec::new();
    for n in 0..100 {
        ids.push(if n % 7 == 3 {
            leader.id(n % 3, 1_000 + u64::from(n))
        } else {
            node.add_user(&n.to_string()).await
        });
    }
    ids.push(ids[4]);
    for _ in 0..2 {
        let states = node.follower.objects(&ids, &node.options(None)).await.unwrap().value;
        for (n, state) in states.iter().enumerate() {
            let name = if n == 100 { 4 } else { n };
            let expected = (n % 7 != 3 || n == 100).then(|| (USER, user(&[("name", &name.to_string())])));
            assert_eq!(state.object, expected, "{n}");
        }
    }
    assert_eq!(node.follower.usage().misses, 100, "each object was filled once");
}

#[tokio::test]
async fn cache_hit_does_not_allocate() {
    let dir = tempfile::tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let node = TestFollower::detached(&leader.upstream, false, host());
    let (a, b) = (node.add_user("Ada").await, node.add_user("Bob").await);
    let mut ticket = Ticket::default();
    ticket.record(&node.write(link(a, FRIEND, b, 3)).await, node.clock.wall());
    let options = node.options(Some(&ticket));
    node.follower.object(a, &options).await.unwrap();
    node.follower.range(a, FRIEND, 0, 10, &options).await.unwrap();
    let mut found = 0;
    let info = allocation_counter::measure(|| {
        found += usize::from(node.follower.cached_object(a, &options).is_some());
        found += usize::from(node.follower.with_cached_object(a, &options, |_, _| ()).is_some());
        found += usize::from(node.follower.cached_count(a, FRIEND, &options).is_some());
        found += usize::from(node.follower.cached_range(a, FRIEND, 0, 10, &options).is_some());
    });
    assert_eq!((found, info.count_total), (4, 0));
}

#[tokio::test]
async fn unavailable_shard_is_served_stale_from_cache() {
    let dir = tempfile::tempdir().unwrap();
    let small = Config { leader_cache: 1 << 20, ..config(1) };
    let leader = TestLeader::with(&small, dir.path()).await;
    let clock = TestClock::new();
    let node = TestFollower::detached(&leader.upstream, false, Host { clock: clock.clone(), ..host() });
    let a = node.add_user("Ada").await;
    assert_eq!(node.name(a, None).await.0, Version(1));
    let renamed = leader.try_write(rename(a, "Ada L."), None).await.unwrap();
    // Read many other objects often enough to evict `a` from the leader's cache.
    let large = user(&[("name", "x"), ("about", &"x".repeat(2000)), ("picture", &"x".repeat(2000))]);
    let others = futures_util::future::join_all((0..400).map(|_| async {
        let add = Write::ObjectAdd { otype: USER, data: large.clone(), placement: Placement::Anywhere };
        let WriteResult::ObjectAdded(id) = leader.write(add).await else { panic!("no id") };
        id
    }));
    let others = others.await;
    // The cache resists a scan, so each object is read several times in a row.
    for id in others.iter().cycle().take(3 * others.len()) {
        for _ in 0..3 {
            leader.object(*id).await;
        }
    }
    assert_eq!(leader.upstream.cached_version(Key::Object(a)), None);
    let store = open_shard(dir.path(), 1, 0);
    sabotage(&store, &BREAK_OBJECTS).await;
    clock.advance_monotonic(Duration::from_secs(61));
    let critical = ReadOptions { critical: true, ..node.options(None) };
    assert!(matches!(node.follower.object(a, &critical).await, Err(GraphError::Unavailable { .. })));
    let unknown = leader.id(0, 77);
    let uncached = node.follower.object(unknown, &node.options(None)).await;
    assert!(matches!(uncached, Err(GraphError::Unavailable { .. })));
    let count = || metric(&node.host, "seawall_graph_stale_answers_total");
    let before = count();
    let result = node.follower.object(a, &node.options(None)).await.unwrap();
    assert_eq!((result.value.version, result.is_stale, count()), (Version(1), true, before + 1));

    // Recorded only now, because the eviction can outlast a ticket on a busy machine.
    let mut ticket = Ticket::default();
    ticket.record(&renamed, node.clock.wall());
    let with_ticket = node.follower.object(a, &node.options(Some(&ticket))).await;
    assert!(matches!(with_ticket, Err(GraphError::Unavailable { .. })), "{with_ticket:?}");
    sabotage(&store, &RESTORE_OBJECTS).await;
    eventually("the breaker closes", async || {
        node.follower.object(a, &node.options(Some(&ticket))).await.is_ok_and(|result| !result.is_stale)
    })
    .await;
}

#[tokio::test]
async fn change_log_reports_missed_changes() {
    let dir = tempfile::tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let node = TestFollower::detached(&leader.upstream, false, host());
    let since = |from| node.follower.changed_since(from).unwrap();
    let start = since(None).cursor;
    assert_eq!(since(Some(start)).keys, Some(vec![]));
    // Starting to tail the stream resets the change log.
    node.start_tailing(&leader.upstream);
    eventually("the change log is reset", async || since(Some(start)).keys.is_none()).await;
}

#[tokio::test]
async fn dropped_invalidations_leave_detectably_stale_versions() {
    let dir = tempfile::tempdir().unwrap();
    let leader = TestLeader::new(1, dir.path()).await;
    let faulty = TestFollower::detached(&leader.upstream, true, host_with_stopped_clock());
    faulty.start_tailing(&leader.upstream);
    let mut stale = 0;
    for n in 0..40 {
        // The failpoint chooses keys by hash, so random ids would give a random count.
        let a = leader.id(0, n + 1);
        faulty.write(new_user(&n.to_string(), Placement::Exactly(a))).await;
        faulty.name(a, None).await;
        faulty.write(rename(a, "somebody else")).await;
        faulty.write(rename(a, "and again")).await;
        let source =
            leader.upstream.source_version(Key::Object(a), faulty.options(None).deadline).await.unwrap();
        assert_eq!(source, Version(3));
        stale += u32::from(faulty.follower.cached_version(Key::Object(a)) == Some(Version(1)));
    }
    assert!((3..=20).contains(&stale), "{stale} of 40");
}

#[test]
fn edge_slice_iterates_over_its_range() {
    let id = |n: u64| Id::try_from(n).unwrap();
    let edges = Edges::from_sorted((1..=5).rev().map(|n| EdgeRef {
        id2: id(n),
        time: Time::from_seconds(n as u32),
        data: b"",
    }));
    let slice = EdgeSlice { edges, first: 1, len: 3 };
    assert_eq!(id2s(&slice), [4, 3, 2]);
}
