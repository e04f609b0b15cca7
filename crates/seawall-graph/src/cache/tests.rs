//! Cache tests: consistency against a model, and the budget against the allocator.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;

use futures_util::FutureExt;
use proptest::prelude::*;
use tokio::sync::oneshot;

use super::*;
use crate::call::{Data, GraphError, ObjectType, Time};
use crate::edges::{EdgeRef, Edges};

const NOW: Mono = Mono(5_000_000_000);
const TTL: Duration = Duration::from_secs(60);
const LIST: AssocType = AssocType(3);

fn id(number: u64) -> Id {
    Id::try_from(number).unwrap()
}

fn object(version: u64, bytes: usize) -> KeyState {
    let data = Data::from(vec![version as u8; bytes]);
    KeyState::Object(ObjectState { version: Version(version), object: Some((ObjectType(1), data)) })
}

fn edge_ref(time: u32, id2: u64, data: &[u8]) -> EdgeRef<'_> {
    EdgeRef { id2: id(id2), time: Time::from_seconds(time), data }
}

/// A list's cached prefix (head) of (time, `id2`) edges, newest first.
fn head(version: u64, count: u64, edges: &[(u32, u64)]) -> ListHead {
    let edges = edges.iter().map(|(time, id2)| edge_ref(*time, *id2, b""));
    ListHead { version: Version(version), count, edges: Edges::from_sorted(edges) }
}

fn edge(version: u64, count: u64, id2: u64, time: Option<u32>) -> Change {
    let new = time.map(|time| (Time::from_seconds(time), Data::default()));
    Change::Edge { id1: id(1), atype: LIST, version: Version(version), count, id2: id(id2), new }
}

fn updated(version: u64, new: Option<ObjectState>) -> Change {
    Change::Object { id: id(1), version: Version(version), new }
}

fn filled(state: KeyState) -> Result<FillResponse, GraphError> {
    Ok(FillResponse { state, is_stale: false })
}

/// Polls a future once, and leaves it pending if it is not ready.
fn poll<F: Future + Unpin>(future: &mut F) -> Option<F::Output> {
    future.now_or_never()
}

fn populate(cache: &Cache, key: Key, state: &KeyState) {
    let fetch = cache.fetch(key, Requirement::default(), NOW, async |_| filled(state.clone()));
    assert!(fetch.now_or_never().unwrap().is_ok());
}

fn with_head(head: ListHead) -> Cache {
    let cache = Cache::new(1 << 20, TTL);
    populate(&cache, Key::List(id(1), LIST), &KeyState::List(head));
    cache
}

fn cached_head(cache: &Cache) -> ListHead {
    match cache.head(id(1), LIST, 0, Version(0), NOW) {
        Lookup::Fresh(head) => head,
        other => panic!("{other:?}"),
    }
}

#[test]
fn next_change_applies_old_is_ignored_gap_invalidates() {
    let cache = with_head(head(4, 2, &[(9, 2), (5, 3)]));
    assert_eq!(cache.apply(&edge(4, 7, 9, Some(50))), ApplyOutcome::AlreadyApplied);
    assert_eq!(cache.apply(&edge(5, 3, 4, Some(7))), ApplyOutcome::Updated);
    assert_eq!(cached_head(&cache), head(5, 3, &[(9, 2), (7, 4), (5, 3)]));
    assert_eq!(cache.apply(&edge(6, 2, 2, None)), ApplyOutcome::Updated);
    assert_eq!(cached_head(&cache), head(6, 2, &[(7, 4), (5, 3)]));
    assert_eq!(cache.apply(&edge(8, 4, 5, Some(1))), ApplyOutcome::Invalidated { gap: true });
    assert_eq!(cache.apply(&edge(9, 4, 5, Some(1))), ApplyOutcome::NotCached);
}

#[test]
fn truncated_head_tracks_the_full_count() {
    let cache = with_head(head(4, 10, &[(9, 2), (5, 3)]));
    // It sorts after the last cached edge, so only the count changes.
    assert_eq!(cache.apply(&edge(5, 11, 7, Some(4))), ApplyOutcome::Updated);
    assert_eq!(cached_head(&cache), head(5, 11, &[(9, 2), (5, 3)]));
    // A cached edge moves past the head: it leaves the cache but is still counted.
    assert_eq!(cache.apply(&edge(6, 11, 2, Some(1))), ApplyOutcome::Updated);
    assert_eq!(cached_head(&cache), head(6, 11, &[(5, 3)]));
    assert_eq!(
        cache.head(id(1), LIST, 2, Version(0), NOW),
        Lookup::Absent,
        "two edges are required but only one is cached"
    );
    // The last cached edge moves back too, leaving only the count.
    assert_eq!(cache.apply(&edge(7, 11, 3, Some(4))), ApplyOutcome::Updated);
    assert_eq!(cached_head(&cache), head(7, 11, &[]));
    assert_eq!(cache.count(id(1), LIST, Version(7), NOW), Lookup::Fresh(11));
    assert_eq!(cache.apply(&edge(8, 12, 30, Some(100))), ApplyOutcome::Updated);
    assert_eq!(cached_head(&cache), head(8, 12, &[]), "an empty head cannot place a new edge");
}

#[test]
fn truncated_head_does_not_grow() {
    let edges = (1..=200).rev().map(|n| (n, u64::from(n) + 10)).collect::<Vec<_>>();
    let cache = with_head(head(1, 1000, &edges));
    for n in 0..50 {
        assert_eq!(cache.apply(&edge(2 + n, 1001 + n, 500 + n, Some(300 + n as u32))), ApplyOutcome::Updated);
    }
    assert_eq!(cached_head(&cache).edges.len(), 200);
}

#[test]
fn inconsistent_count_invalidates_the_list() {
    let cache = with_head(head(4, 2, &[(9, 2), (5, 3)]));
    assert_eq!(cache.apply(&edge(5, 9, 4, Some(7))), ApplyOutcome::Invalidated { gap: false });
}

#[test]
fn empty_list_accepts_its_first_edge() {
    let cache = with_head(ListHead::default());
    assert_eq!(cache.head(id(1), LIST, 100, Version(0), NOW), Lookup::Fresh(ListHead::default()));
    assert_eq!(cache.apply(&edge(1, 1, 4, Some(7))), ApplyOutcome::Updated);
    assert_eq!(cached_head(&cache), head(1, 1, &[(7, 4)]));
    let moved = Change::List { id1: id(1), atype: LIST, version: Version(2) };
    assert_eq!(cache.apply(&moved), ApplyOutcome::Invalidated { gap: false });
}

#[test]
fn object_is_invalidated_by_stream_and_replaced_by_changeset() {
    let cache = Cache::new(1 << 20, TTL);
    populate(&cache, Key::Object(id(1)), &object(4, 10));
    let KeyState::Object(state) = object(7, 3) else { unreachable!() };
    assert_eq!(
        cache.apply(&updated(7, Some(state.clone()))),
        ApplyOutcome::Updated,
        "a full state covers any gap"
    );
    assert_eq!(cache.object(id(1), Version(7), NOW), Lookup::Fresh(state));
    assert_eq!(cache.apply(&updated(7, None)), ApplyOutcome::AlreadyApplied);
    assert_eq!(cache.apply(&updated(8, None)), ApplyOutcome::Invalidated { gap: false });
    assert_eq!(cache.apply(&updated(9, None)), ApplyOutcome::NotCached);
    assert_eq!(cache.object(id(1), Version(0), NOW), Lookup::Absent);
}

#[test]
fn expired_or_outdated_entry_is_stale() {
    let cache = Cache::new(1 << 20, TTL);
    populate(&cache, Key::Object(id(1)), &object(4, 10));
    let at = |seconds, version| cache.object(id(1), Version(version), NOW + Duration::from_secs(seconds));
    assert!(matches!(at(59, 4), Lookup::Fresh(_)));
    assert!(matches!(at(60, 4), Lookup::Stale(_)));
    assert!(matches!(at(0, 5), Lookup::Stale(_)));
    // An expired entry yields to the store's state, even an older one after a restore.
    let later = NOW + Duration::from_secs(60);
    let fetch =
        cache.fetch(Key::Object(id(1)), Requirement::default(), later, async |_| filled(object(2, 1)));
    assert_eq!(fetch.now_or_never().unwrap().unwrap().state, object(2, 1));
    assert_eq!(cache.version(Key::Object(id(1))), Some(Version(2)));
}

#[test]
fn critical_read_refreshes_but_never_inserts() {
    let cache = Cache::new(1 << 20, TTL);
    let key = Key::Object(id(1));
    cache.refresh(key, &object(4, 10), NOW);
    assert_eq!(cache.version(key), None);
    populate(&cache, key, &object(4, 10));
    cache.refresh(key, &object(6, 10), NOW);
    cache.refresh(key, &object(5, 10), NOW);
    assert_eq!(cache.version(key), Some(Version(6)));
}

/// A change arrives while the critical read's result is still in flight.
#[test]
fn slow_critical_read_never_undoes_a_change() {
    let cache = Cache::new(1 << 20, TTL);
    let key = Key::Object(id(1));
    populate(&cache, key, &object(4, 10));
    let KeyState::Object(state) = object(5, 10) else { unreachable!() };
    assert_eq!(cache.apply(&updated(5, Some(state))), ApplyOutcome::Updated);
    cache.refresh(key, &object(4, 10), NOW + TTL);
    assert_eq!(cache.version(key), Some(Version(5)));
}

#[test]
fn in_place_read_matches_the_cached_state() {
    let cache = Cache::new(8 << 20, TTL);
    for (number, state) in [
        (1, object(4, 10)),
        (2, object(5, READ_IN_PLACE_MAX + 1)),
        (3, KeyState::Object(ObjectState::default())),
    ] {
        populate(&cache, Key::Object(id(number)), &state);
        let read_in_place = |min_version, now| {
            cache.with_object(id(number), Version(min_version), now, |version, object| {
                let object = object.map(|(otype, data)| (otype, Data::from(data.to_vec())));
                KeyState::Object(ObjectState { version, object })
            })
        };
        let hits = cache.usage().hits;
        assert_eq!(read_in_place(0, NOW), Some(state), "{number}");
        assert_eq!(cache.usage().hits, hits + 1);
        assert_eq!(
            (read_in_place(6, NOW), read_in_place(0, NOW + TTL)),
            (None, None),
            "below the minimum version, or expired"
        );
        assert_eq!(cache.usage().hits, hits + 1);
    }
    assert_eq!(cache.with_object(id(9), Version(0), NOW, |_, _| ()), None);
}

#[test]
fn prefetch_counts_nothing_and_never_blocks() {
    let cache = Cache::new(1 << 20, TTL);
    for bytes in [0, 1, 64, 65, 5000] {
        populate(&cache, Key::Object(id(bytes + 1)), &object(1, bytes as usize));
    }
    // Objects of every size, a duplicate, uncached ids, and more than one batch.
    let ids: Vec<Id> = [1, 2, 2, 65, 66, 5001].into_iter().chain(100..200).map(id).collect();
    let before = cache.usage();
    cache.prefetch(&ids);
    let held = cache.write(&Key::Object(id(1)).into());
    cache.prefetch(&ids);
    drop(held);
    assert_eq!(cache.usage(), before);
}

#[test]
fn concurrent_misses_share_a_fill_and_survive_cancellation() {
    let cache = Cache::new(1 << 20, TTL);
    let key = Key::Object(id(1));
    let requests = RefCell::new(Vec::new());
    let (release, gate) = oneshot::channel::<()>();
    let gate = RefCell::new(Some(gate));
    let load = async |need: Requirement| {
        requests.borrow_mut().push(need);
        let gate = gate.borrow_mut().take();
        if let Some(gate) = gate {
            gate.await.unwrap();
        }
        filled(object(3, 5))
    };
    let mut first = Box::pin(cache.fetch(key, Requirement::default(), NOW, load));
    let mut rest = (0..5)
        .map(|n| {
            let need = Requirement { edges: 0, min_version: Version(n % 2) };
            Box::pin(cache.fetch(key, need, NOW, load))
        })
        .collect::<Vec<_>>();
    assert!(poll(&mut first).is_none());
    assert!(rest.iter_mut().all(|item| poll(item).is_none()));
    assert_eq!(requests.borrow().len(), 1);
    drop(first);
    // The promoted waiter is cancelled before it fills.
    drop(rest.pop());
    let mut completed = 0;
    // The new filler is not polled first, so the others finish in a second round.
    for _ in 0..2 {
        rest.retain_mut(|item| {
            let Some(result) = poll(item) else { return true };
            assert_eq!(result, filled(object(3, 5)));
            completed += 1;
            false
        });
    }
    assert_eq!(completed, 4);
    assert_eq!(
        *requests.borrow(),
        [Requirement::default(), Requirement { edges: 0, min_version: Version(1) }]
    );
    drop(release);
}

#[test]
fn waiter_with_larger_requirement_fills_again() {
    let cache = Cache::new(1 << 20, TTL);
    let key = Key::List(id(1), LIST);
    let (release, gate) = oneshot::channel::<()>();
    let few = Requirement { edges: 1, min_version: Version(0) };
    let many = Requirement { edges: 2, min_version: Version(0) };
    let short = KeyState::List(head(3, 9, &[(8, 8)]));
    let long = KeyState::List(head(3, 9, &[(8, 8), (7, 7)]));
    let gate = RefCell::new(Some(gate));
    let mut first = Box::pin(cache.fetch(key, few, NOW, async |_| {
        let gate = gate.borrow_mut().take();
        gate.unwrap().await.unwrap();
        filled(short.clone())
    }));
    let mut second = Box::pin(cache.fetch(key, many, NOW, async |need| {
        assert_eq!(need.edges, 2);
        filled(long.clone())
    }));
    assert!(poll(&mut first).is_none());
    assert!(poll(&mut second).is_none());
    release.send(()).unwrap();
    assert_eq!(poll(&mut first).unwrap(), filled(short.clone()));
    assert_eq!(poll(&mut second).unwrap(), filled(long.clone()));
    assert_eq!(cached_head(&cache).edges.len(), 2);
}

#[test]
fn errors_are_shared_but_deadlines_are_not() {
    let cache = Cache::new(1 << 20, TTL);
    let key = Key::Object(id(1));
    let run = |first_error: GraphError| {
        let (release, gate) = oneshot::channel::<()>();
        let gate = RefCell::new(Some(gate));
        let load = async |_| {
            let gate = gate.borrow_mut().take();
            let Some(gate) = gate else { return Err(GraphError::Busy) };
            gate.await.unwrap();
            Err(first_error.clone())
        };
        let mut first = Box::pin(cache.fetch(key, Requirement::default(), NOW, load));
        let mut second = Box::pin(cache.fetch(key, Requirement::default(), NOW, load));
        assert!(poll(&mut first).is_none() && poll(&mut second).is_none());
        release.send(()).unwrap();
        (poll(&mut first).unwrap().unwrap_err(), poll(&mut second).unwrap().unwrap_err())
    };
    let down = GraphError::Unavailable { shard: 0, retry_ms: 5 };
    assert_eq!(run(down.clone()), (down.clone(), down));
    assert_eq!(run(GraphError::DeadlineExceeded), (GraphError::DeadlineExceeded, GraphError::Busy));
}

#[test]
fn stale_fill_is_not_cached_and_retries_are_bounded() {
    let cache = Cache::new(1 << 20, TTL);
    let key = Key::Object(id(1));
    let stale = FillResponse { state: object(3, 5), is_stale: true };
    let mut fetch = Box::pin(cache.fetch(key, Requirement::default(), NOW, async |_| Ok(stale.clone())));
    assert_eq!(poll(&mut fetch).unwrap().unwrap(), stale);
    assert_eq!(cache.version(key), None);
    let attempts = RefCell::new(0);
    let mut fetch = Box::pin(cache.fetch(key, Requirement::default(), NOW, async |_| {
        *attempts.borrow_mut() += 1;
        cache.apply(&updated(100 + *attempts.borrow(), None));
        filled(object(3, 5))
    }));
    assert_eq!(poll(&mut fetch).unwrap().unwrap_err(), GraphError::Busy);
    assert_eq!(*attempts.borrow(), u64::from(crate::limits::FILL_ATTEMPTS_MAX));
}

#[test]
fn fetch_future_is_send() {
    fn assert_send<T: Send>(value: T) -> T {
        value
    }
    let cache = std::sync::Arc::new(Cache::new(1 << 20, TTL));
    let state = object(1, 1);
    drop(assert_send(async move {
        let load = |_| async {
            tokio::task::yield_now().await;
            filled(state.clone())
        };
        cache.fetch(Key::Object(id(1)), Requirement::default(), NOW, load).await
    }));
}

// The budget, measured at the allocator.

/// Fills a cache and returns the bytes allocated, including the allocator's 8-byte headers.
fn fill(budget: u64, items: u64, state: impl Fn(u64) -> (Key, KeyState)) -> (Cache, u64) {
    let mut cache = None;
    let info = allocation_counter::measure(|| {
        let new = Cache::new(budget, TTL);
        for n in 0..items {
            let (key, state) = state(n);
            populate(&new, key, &state);
        }
        cache = Some(new);
    });
    (cache.unwrap(), (info.bytes_current + 8 * info.count_current) as u64)
}

fn spread_id(n: u64) -> Id {
    id(n.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 1 | 1)
}

#[test]
fn usage_stays_within_budget_for_every_item_kind() {
    type Generator = fn(u64) -> (Key, KeyState);
    let kinds: [(&str, u64, Generator); 5] = [
        ("objects of 150 bytes", 310, |n| (Key::Object(spread_id(n)), object(1, 150))),
        ("absent objects", 125, |n| (Key::Object(spread_id(n)), KeyState::Object(ObjectState::default()))),
        ("counts only", 125, |n| (Key::List(spread_id(n), LIST), KeyState::List(head(5, 90_000, &[])))),
        ("lists of 4 edges", 230, |n| {
            let edges = [(4, n + 1), (3, n + 2), (2, n + 3), (1, n + 4)];
            (Key::List(spread_id(n), LIST), KeyState::List(head(4, 4, &edges)))
        }),
        ("objects of 1 to 3,000 bytes", 2000, |n| {
            (Key::Object(spread_id(n)), object(1, 1 + (n as usize * 37) % 3000))
        }),
    ];
    for (label, item_max, generate) in kinds {
        let budget = 16 << 20;
        let (cache, allocated) = fill(budget, 16 << 20 >> 6, generate);
        let usage = cache.usage();
        let each = usage.bytes / usage.items;
        println!(
            "{label}: {each} bytes each, {} held, {} of {budget} bytes used, {allocated} taken",
            usage.items, usage.bytes
        );
        assert!(usage.evicted > 0, "{label}: it must have been full");
        assert!(usage.bytes <= budget, "{label}: {} bytes", usage.bytes);
        assert!(usage.bytes >= budget / 10 * 8, "{label}: only {} bytes used", usage.bytes);
        assert!(each <= item_max, "{label}: {each} bytes each");
        assert!(allocated <= budget, "{label}: {allocated} bytes taken");
    }
}

#[test]
fn slots_are_reclaimed_when_large_items_replace_small() {
    let budget = 8 << 20;
    let (cache, _) = fill(budget, 400_000, |n| {
        let key = Key::Object(spread_id(n));
        if n < 300_000 { (key, KeyState::Object(ObjectState::default())) } else { (key, object(1, 1000)) }
    });
    let usage = cache.usage();
    assert!(usage.bytes <= budget && usage.items > budget / 1400, "{usage:?}");
}

#[test]
fn long_list_does_not_evict_everything() {
    let cache = Cache::new(1 << 20, TTL);
    for n in 0..1000 {
        populate(&cache, Key::Object(spread_id(n)), &object(1, 150));
    }
    let edges = (1..=6000).rev().map(|n| edge_ref(n as u32, n + 10, &[7; 24]));
    let key = Key::List(id(1), LIST);
    let whole =
        KeyState::List(ListHead { version: Version(7), count: 6000, edges: Edges::from_sorted(edges) });
    let need = Requirement { edges: 6000, min_version: Version(0) };
    let fetch = cache.fetch(key, need, NOW, async |_| filled(whole.clone()));
    assert_eq!(fetch.now_or_never().unwrap(), filled(whole.clone()), "the caller gets the whole list");
    let cached = cached_head(&cache);
    assert!((1000..6000).contains(&cached.edges.len()) && cached.count == 6000, "{}", cached.edges.len());
    assert!(cache.usage().items > 900);
}

// Model-based test.

#[derive(Debug, Clone)]
enum Op {
    /// The store changes.
    Write {
        key: usize,
        id2: u64,
        time: Option<u32>,
    },
    /// An earlier change is delivered, possibly twice or out of order.
    Deliver {
        change: usize,
    },
    /// A client fetches a key; a fill reads the store's current state.
    Fetch {
        key: usize,
        edges: u32,
    },
    CompleteFill {
        index: usize,
    },
    Cancel {
        index: usize,
    },
    /// A critical read reads the store now and completes some operations later.
    Critical {
        key: usize,
    },
    CompleteCritical {
        index: usize,
    },
    /// Other keys are inserted, causing evictions.
    Evict {
        seed: u64,
    },
    Invalidate {
        key: usize,
    },
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let key = 0..3_usize;
    let op = prop_oneof![
        4 => (key.clone(), 1..8_u64, proptest::option::of(0..6_u32))
            .prop_map(|(key, id2, time)| Op::Write { key, id2, time }),
        5 => any::<usize>().prop_map(|change| Op::Deliver { change }),
        4 => (key.clone(), 0..6_u32).prop_map(|(key, edges)| Op::Fetch { key, edges }),
        4 => any::<usize>().prop_map(|index| Op::CompleteFill { index }),
        1 => any::<usize>().prop_map(|index| Op::Cancel { index }),
        1 => key.clone().prop_map(|key| Op::Critical { key }),
        1 => any::<usize>().prop_map(|index| Op::CompleteCritical { index }),
        1 => any::<u64>().prop_map(|seed| Op::Evict { seed }),
        1 => key.prop_map(|key| Op::Invalidate { key }),
    ];
    proptest::collection::vec(op, 1..120)
}

fn key_of(number: usize) -> Key {
    [Key::Object(id(1)), Key::List(id(1), LIST), Key::List(id(1), AssocType(4))][number]
}

/// The model of the store.
#[derive(Default)]
struct Source {
    objects: BTreeMap<usize, ObjectState>,
    lists: BTreeMap<usize, (Version, BTreeSet<(u32, u64)>)>,
    log: Vec<Change>,
}

impl Source {
    fn state(&self, key: usize, edges: u32) -> KeyState {
        match key_of(key) {
            Key::Object(_) => KeyState::Object(self.objects.get(&key).cloned().unwrap_or_default()),
            Key::List(..) => {
                let Some((version, list)) = self.lists.get(&key) else {
                    return KeyState::List(ListHead::default());
                };
                let newest = list.iter().rev().take(edges as usize);
                let newest = newest.map(|(time, id2)| edge_ref(*time, *id2, b"x"));
                let edges = Edges::from_sorted(newest);
                KeyState::List(ListHead { version: *version, count: list.len() as u64, edges })
            }
        }
    }

    fn write(&mut self, key: usize, id2: u64, time: Option<u32>) {
        match key_of(key) {
            Key::Object(id) => {
                let state = self.objects.entry(key).or_default();
                state.version = state.version.next();
                state.object = time.map(|time| (ObjectType(1), vec![time as u8; id2 as usize * 30].into()));
                let new = id2.is_multiple_of(2).then(|| state.clone());
                self.log.push(Change::Object { id, version: state.version, new });
            }
            Key::List(id1, atype) => {
                let (version, list) = self.lists.entry(key).or_default();
                *version = version.next();
                list.retain(|edge| edge.1 != id2);
                if let Some(time) = time {
                    list.insert((time, id2));
                }
                let new = time.map(|time| (Time::from_seconds(time), Data::from(b"x".to_vec())));
                let (version, count) = (*version, list.len() as u64);
                self.log.push(if id2 == 7 {
                    Change::List { id1, atype, version }
                } else {
                    Change::Edge { id1, atype, version, count, id2: id(id2), new }
                });
            }
        }
    }
}

type FetchFuture<'a> = Pin<Box<dyn Future<Output = Result<FillResponse, GraphError>> + 'a>>;

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..ProptestConfig::default() })]

    /// Under delayed fills, duplicated and reordered changes, evictions, critical reads and cancellations, no
    /// fetch returns a version older than a change applied before it began. Once all changes are applied,
    /// every cached entry matches the store.
    #[test]
    fn cache_is_never_older_than_applied_changes(ops in ops()) {
        let cache = Cache::new(6 << 10, TTL);
        let source = RefCell::new(Source::default());
        let delivered = RefCell::new([Version::default(); 3]);
        let gates: Rc<RefCell<Vec<oneshot::Sender<()>>>> = Rc::default();
        let mut fetches: Vec<(usize, Version, FetchFuture<'_>)> = Vec::new();
        let mut criticals: Vec<(usize, KeyState)> = Vec::new();
        let deliver = |change: &Change| {
            cache.apply(change);
            let key = (0..3).position(|key| key_of(key) == change.key()).unwrap();
            let delivered = &mut delivered.borrow_mut()[key];
            *delivered = (*delivered).max(change.version());
        };
        let advance = |fetches: &mut Vec<(usize, Version, FetchFuture<'_>)>| -> Result<(), TestCaseError> {
            // Waiters can finish in any order, so poll once per fetch.
            for _ in 0..=fetches.len() {
                let mut rest = Vec::new();
                for (key, floor, mut fetch) in fetches.drain(..) {
                    match poll(&mut fetch) {
                        None => rest.push((key, floor, fetch)),
                        Some(Ok(filled)) => prop_assert!(filled.state.version() >= floor, "{key}: {filled:?} < {floor:?}"),
                        Some(Err(error)) => prop_assert_eq!(error, GraphError::Busy),
                    }
                }
                *fetches = rest;
            }
            Ok(())
        };
        for op in ops {
            match op {
                Op::Write { key, id2, time } => source.borrow_mut().write(key, id2, time),
                Op::Deliver { change } => {
                    let source = source.borrow();
                    if !source.log.is_empty() {
                        deliver(&source.log[change % source.log.len()]);
                    }
                }
                Op::Fetch { key, edges } => {
                    let (source, gates) = (&source, gates.clone());
                    let load = move |need: Requirement| {
                        let state = source.borrow().state(key, need.edges);
                        let (release, gate) = oneshot::channel();
                        gates.borrow_mut().push(release);
                        async move {
                            gate.await.ok();
                            filled(state)
                        }
                    };
                    let need = Requirement { edges, min_version: Version(0) };
                    let floor = delivered.borrow()[key];
                    fetches.push((key, floor, Box::pin(cache.fetch(key_of(key), need, NOW, load))));
                }
                Op::CompleteFill { index } => {
                    let mut gates = gates.borrow_mut();
                    if !gates.is_empty() {
                        let index = index % gates.len();
                        gates.swap_remove(index).send(()).ok();
                    }
                }
                Op::Cancel { index } => {
                    if !fetches.is_empty() {
                        let index = index % fetches.len();
                        drop(fetches.swap_remove(index));
                    }
                }
                Op::Critical { key } => criticals.push((key, source.borrow().state(key, 4))),
                Op::CompleteCritical { index } => {
                    if !criticals.is_empty() {
                        let index = index % criticals.len();
                        let (key, state) = criticals.swap_remove(index);
                        cache.refresh(key_of(key), &state, NOW);
                    }
                }
                Op::Evict { seed } => {
                    for n in 0..20 {
                        populate(&cache, Key::Object(spread_id(seed % 1000 + n + 1000)), &object(1, 200));
                    }
                }
                Op::Invalidate { key } => _ = cache.invalidate_where(|item| item == key_of(key)),
            }
            advance(&mut fetches)?;
        }
        for change in &source.borrow().log {
            deliver(change);
        }
        while !gates.borrow().is_empty() {
            for release in gates.borrow_mut().drain(..) {
                release.send(()).ok();
            }
            advance(&mut fetches)?;
        }
        prop_assert!(fetches.is_empty(), "{} fetches are stranded", fetches.len());
        for key in 0..3 {
            let cached = match key_of(key) {
                Key::Object(id) => match cache.object(id, Version(0), NOW) {
                    Lookup::Absent => continue,
                    Lookup::Fresh(state) | Lookup::Stale(state) => KeyState::Object(state),
                },
                Key::List(id, atype) => match cache.head(id, atype, 0, Version(0), NOW) {
                    Lookup::Absent => continue,
                    Lookup::Fresh(head) | Lookup::Stale(head) => KeyState::List(head),
                },
            };
            let edges = match &cached {
                KeyState::List(head) => head.edges.len() as u32,
                KeyState::Object(_) => 0,
            };
            prop_assert_eq!(cached, source.borrow().state(key, edges));
        }
    }
}
