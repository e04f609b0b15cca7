//! Ownership on a real store. Each process has its own runtime, so that a test can freeze or kill it. The clock moves
//! only when the test says so, so no lease expires because the machine stalls.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use seawall_cluster::lease::{TTL, VALIDITY};
use seawall_cluster::ownership::{Hooks, Ownership, RANGES, Range, Route, Settings, Term};
use seawall_cluster::{ownership_migration, ownership_table};
use seawall_net::host::Host;
use seawall_net::listeners::{Bound, Purpose};
use seawall_policy::Clock;
use seawall_store::{
    Batch, Expect, Failpoints, Files, Migration, Op, Options, RejectReason, Server, ShardSet, Sql,
    WriteOutcome,
};
use seawall_testkit::clock::ManualClock;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::{HANG, eventually};
use tempfile::TempDir;
use tokio::runtime::Runtime;

const SCHEMA: &[Migration] = &[
    Migration {
        version: 1,
        sql: "CREATE TABLE leader (hk BIGINT NOT NULL, holder TEXT NOT NULL, address TEXT NOT NULL,
                  secret TEXT NOT NULL, renewed_at BIGINT NOT NULL, PRIMARY KEY (hk))",
    },
    Migration { version: 2, sql: ownership_migration!("leader") },
];
const STEP: Duration = Duration::from_millis(250);

pub(crate) struct Store {
    data: TempDir,
    urls: Vec<String>,
    pub(crate) clock: Arc<ManualClock>,
}

#[derive(Default)]
struct Counts {
    begun: AtomicUsize,
    lost: AtomicUsize,
}

impl Hooks for Counts {
    fn prepare<'a>(&'a self, terms: &'a [Arc<Term>]) -> BoxFuture<'a, bool> {
        self.begun.fetch_add(terms.len(), Ordering::SeqCst);
        async { true }.boxed()
    }

    fn ended(&self, terms: &[Arc<Term>], is_lost: bool) {
        self.lost.fetch_add(if is_lost { terms.len() } else { 0 }, Ordering::SeqCst);
    }
}

pub(crate) struct Process {
    pub(crate) ownership: Ownership,
    pub(crate) host: Host,
    counts: Arc<Counts>,
    pub(crate) set: ShardSet,
    runtime: Option<Runtime>,
}

impl Drop for Process {
    fn drop(&mut self) {
        self.runtime.take().unwrap().shutdown_background();
    }
}

impl Process {
    pub(crate) fn ranges(&self) -> Vec<Range> {
        self.ownership.view().terms().map(|term| term.range()).collect()
    }

    fn term(&self) -> Arc<Term> {
        self.ownership.view().terms().next().unwrap().clone()
    }

    /// Blocks the process's only thread until the result is dropped.
    pub(crate) fn freeze(&self) -> mpsc::Sender<()> {
        let ((thaw, thawed), (frozen, is_frozen)) = (mpsc::channel(), mpsc::channel());
        self.runtime.as_ref().unwrap().spawn(async move { _ = (frozen.send(()), thawed.recv()) });
        is_frozen.recv().unwrap();
        thaw
    }
}

impl Store {
    pub(crate) fn new(url: Option<String>) -> Store {
        Store::on_databases(Vec::from_iter(url))
    }

    pub(crate) fn on_databases(urls: Vec<String>) -> Store {
        Store { data: tempfile::tempdir().unwrap(), urls, clock: ManualClock::new() }
    }

    pub(crate) fn open(&self, clock: Arc<dyn Clock>) -> ShardSet {
        let options =
            Options { data: self.data.path().to_owned(), clock, seed: 1, plants: Failpoints::default() };
        let servers = Vec::from_iter(self.urls.iter().map(|url| Server::parse(url, None).unwrap()));
        let files = if servers.is_empty() {
            Files::new(options)
        } else {
            Files::on_servers(options, servers, Box::new(|_: &_, map: Option<&_>, _| Ok(map.cloned())))
        };
        std::thread::spawn(move || files.open("test", 2, SCHEMA).unwrap()).join().unwrap()
    }

    pub(crate) async fn join(&self, address: &str) -> Process {
        self.join_with(address, self.clock.clone()).await
    }

    pub(crate) async fn join_with(&self, address: &str, clock: Arc<dyn Clock>) -> Process {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let host = Host { clock: clock.clone(), ..seawall_testkit::host_on("test", runtime.handle()) };
        let (ownership, counts, set) =
            (Ownership::new(&host).unwrap(), Arc::<Counts>::default(), self.open(clock));
        let settings = Settings::new("test", &set, ownership_table!("leader"), address.to_owned());
        runtime.spawn(ownership.start(settings, counts.clone(), &host)).await.unwrap().unwrap();
        Process { ownership, host, counts, set, runtime: Some(runtime) }
    }

    /// Moves the clock in steps until `condition` holds, each time waiting until all of `live` have leases with time to
    /// spare. Checks at every step that no range has two owners.
    pub(crate) async fn run_until(&self, live: &[&Process], mut condition: impl FnMut() -> bool) {
        let mut is_done = || {
            assert_single_owners(live);
            condition()
        };
        eventually("the condition", async || {
            for process in live {
                process.ownership.refresh();
            }
            if self.have_renewed(live) {
                self.clock.advance(STEP);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
            is_done()
        })
        .await;
    }

    fn have_renewed(&self, live: &[&Process]) -> bool {
        let margin = self.clock.now() + STEP * 6;
        live.iter().all(|process| process.ownership.held_until().is_none_or(|until| until > margin))
    }

    pub(crate) async fn settle(&self, live: &[&Process]) {
        let is_settled = |process: &&Process| {
            let is_ready = process.ownership.problem().is_none();
            let view = process.ownership.view();
            is_ready && view.is_settled() && view.members().len() == live.len()
        };
        let owned = || live.iter().map(|process| process.ranges().len()).sum::<usize>();
        self.run_until(live, || live.iter().all(is_settled) && owned() == RANGES).await;
    }

    pub(crate) async fn write(
        &self,
        set: &ShardSet,
        shard: u32,
        term: Option<&Term>,
        sql: &'static Sql,
    ) -> WriteOutcome {
        let (hk, owned) = (set.get(shard).hk_min(), term.map(|term| term.fence(shard)));
        let ops = vec![Op { sql, args: vec![hk.into()], expect: Expect::Any }];
        // The set may have a running clock, on which this counts from the start of its process.
        let deadline = self.clock.now() + 10 * HANG;
        set.get(shard).write(Batch { hk, key: None, owned, ops, tell: Vec::new() }, deadline).await
    }
}

pub(crate) fn assert_single_owners(live: &[&Process]) {
    let held = |process: &&Process| Vec::from_iter(process.ownership.view().terms().cloned());
    let terms: Vec<_> = live.iter().flat_map(held).collect();
    let mut ranges = Vec::from_iter(terms.iter().filter(|term| term.is_held()).map(|term| term.range()));
    ranges.sort();
    assert!(ranges.windows(2).all(|pair| pair[0] != pair[1]), "a range has two owners");
}

pub(crate) fn bind() -> Bound {
    let listeners = seawall_testkit::host("test").listeners;
    listeners.tcp("test", SocketAddr::from(([127, 0, 0, 1], 0)), Purpose::Proxy).unwrap()
}

async fn ranges_move_on_join_drain_and_failure(store: Store) {
    const ANY: Sql = Sql { name: "any", text: "DELETE FROM leader WHERE hk = $1 AND holder = ''" };
    let a = store.join("a").await;
    assert_eq!((a.ranges().len(), a.ownership.problem()), (RANGES, None));
    let (b, c) = (store.join("b").await, store.join("c").await);
    store.settle(&[&a, &b, &c]).await;

    let before = [a.ranges(), b.ranges(), c.ranges()];
    let d = store.join("d").await;
    store.settle(&[&a, &b, &c, &d]).await;
    assert_eq!(d.ranges().len(), RANGES / 4);
    for (process, before) in [&a, &b, &c].iter().zip(&before) {
        assert!(process.ranges().iter().all(|range| before.contains(range)));
    }

    // A drain needs no time to pass.
    d.host.tasks.stop(HANG);
    eventually("the drain", async || [&a, &b, &c].iter().map(|p| p.ranges().len()).sum::<usize>() == RANGES)
        .await;
    assert!(matches!(d.ownership.route(Range::FIRST), Some(Route::Remote(_))));
    d.ownership.resign().await;
    store.settle(&[&a, &b, &c]).await;

    let (term, thaw) = (c.term(), c.freeze());
    store.run_until(&[&a, &b], || a.ranges().len() + b.ranges().len() == RANGES).await;
    assert!(!term.has_ended() && term.admit().is_none() && c.ownership.problem().is_some());
    for shard in 0..2 {
        let late = store.write(&c.set, shard, Some(&term), &ANY).await;
        assert!(matches!(late, WriteOutcome::Rejected(RejectReason::Fenced { .. })), "{late:?}");
        assert!(matches!(
            store.write(&a.set, shard, Some(&a.term()), &ANY).await,
            WriteOutcome::Committed { .. }
        ));
    }
    drop(thaw);
    store.run_until(&[&a, &b], || term.has_ended()).await;
    store.settle(&[&a, &b, &c]).await;
    assert!(!c.ranges().is_empty() && c.counts.lost.load(Ordering::SeqCst) > 0);
    assert_eq!(a.counts.lost.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn ranges_move_on_sqlite() {
    ranges_move_on_join_drain_and_failure(Store::new(None)).await;
}

#[tokio::test]
async fn ranges_move_on_postgresql() {
    needs!(POSTGRES);
    let postgres = Cluster::start_new(&[]).await.unwrap();
    ranges_move_on_join_drain_and_failure(Store::new(Some(postgres.url()))).await;
}

#[tokio::test]
async fn terms_lapse_without_a_timer_and_resume_after_a_pause_that_all_share() {
    let store = Store::new(None);
    let (a, b) = (store.join("a").await, store.join("b").await);
    store.settle(&[&a, &b]).await;
    let (terms, thaws) = ([a.term(), b.term()], [a.freeze(), b.freeze()]);
    store.clock.advance(VALIDITY);
    assert!(terms.iter().all(|term| term.admit().is_none()));
    store.clock.advance(TTL * 10);
    drop(thaws);
    store.settle(&[&a, &b]).await;
    assert!(terms.iter().all(|term| term.is_held()));
}

#[tokio::test]
async fn restart_on_the_same_port_inherits_the_ranges_at_once() {
    let store = Store::new(None);
    let (a, b) = (store.join("a").await, store.join("b").await);
    store.settle(&[&a, &b]).await;
    let (ranges, epoch) = (b.ranges(), b.term().epoch());
    drop(b);
    let b = store.join("b").await;
    assert_eq!(b.ranges(), ranges);
    assert!(b.term().epoch() > epoch);
}

#[tokio::test]
async fn fenced_term_is_followed_by_a_new_one() {
    let store = Store::new(None);
    let a = store.join("a").await;
    let old = a.term();
    old.end();
    store.settle(&[&a]).await;
    assert_eq!((a.term().range(), a.counts.begun.load(Ordering::SeqCst)), (old.range(), RANGES + 1));
    assert!(a.term().epoch() > old.epoch());
}

#[tokio::test]
async fn unhealthy_member_hands_over_only_to_a_healthy_one() {
    let store = Store::new(None);
    let (a, b) = (store.join("a").await, store.join("b").await);
    store.settle(&[&a, &b]).await;
    let ranges = a.ranges();
    [&a, &b].iter().for_each(|process| process.ownership.set_healthy(false));
    let later = store.clock.now() + TTL * 2;
    store.run_until(&[&a, &b], || store.clock.now() > later).await;
    assert_eq!(a.ranges(), ranges);
    b.ownership.set_healthy(true);
    store.run_until(&[&a, &b], || b.ranges().len() == RANGES).await;
    a.ownership.set_healthy(true);
    store.run_until(&[&a, &b], || a.ranges().len() == RANGES / 2).await;
}

#[tokio::test]
async fn member_that_the_registry_refuses_gives_up_its_ranges() {
    let store = Store::new(None);
    let a = store.join("a").await;
    let b = store.join("b").await;
    store.settle(&[&a, &b]).await;
    a.host.node().tokens.suspend(seawall_net::access::Suspension::Refused);
    store.run_until(&[&a, &b], || b.ranges().len() == RANGES).await;
}

#[tokio::test]
async fn member_that_reaches_the_store_but_not_its_peers_gives_up_its_ranges() {
    let store = Store::new(None);
    // Nothing accepts on it.
    let silent = bind();
    let (a, b) = (store.join("a").await, store.join(&silent.addr.to_string()).await);
    store.settle(&[&a, &b]).await;
    let member = b.ownership.view().own().unwrap().clone();
    a.ownership.suspect(&member);
    store.run_until(&[&a, &b], || a.ranges().len() == RANGES).await;
    assert_eq!(
        (a.ownership.problem(), b.ownership.problem()),
        (None, Some("cannot reach the other processes"))
    );
    crate::forward::serve(axum::Router::new(), silent, &b.host);
    store.run_until(&[&a, &b], || b.ranges().len() == RANGES / 2).await;
}

#[tokio::test]
async fn leader_of_a_release_without_ranges_owns_everything_until_its_lease_expires() {
    const LEAD: Sql = Sql {
        name: "lead",
        text: "INSERT INTO leader (hk, holder, address, secret, renewed_at) VALUES ($1, 'old', '127.0.0.1:1', 'k', 0)
               ON CONFLICT (hk) DO UPDATE SET holder = 'old', renewed_at = leader.renewed_at + 1",
    };
    let store = Store::new(None);
    let set = store.open(store.clock.clone());
    let old_epoch = set.get(1).claim("test").await.unwrap();
    drop(store.write(&set, 0, None, &LEAD).await);
    let a = store.join("a").await;
    let Some(Route::Remote(old)) = a.ownership.route(Range::FIRST) else { panic!("no owner") };
    assert!(old.is_single_leader() && old.key() == "k" && a.ranges().is_empty());
    let started = store.clock.now();
    store.settle(&[&a]).await;
    assert!(store.clock.now().since(started) >= TTL);
    assert!(set.get(1).claim("test").await.unwrap().0 > old_epoch.0 + 1, "the old leader is fenced");

    drop(store.write(&set, 0, None, &LEAD).await);
    a.ownership.refresh();
    eventually("the terms to end", async || a.ranges().is_empty()).await;
}
