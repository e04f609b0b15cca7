//! Processes in regions: local reads, the lag bound, and shares. The primary is in `east`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{Clock, Mono};
use seawall_store::{
    Batch, Epoch, Expect, Files, LagBound, OpenError, Options, Position, ProbeError, RejectReason, Scope,
    Server, Shard, ShardSet, Sql, WriteOutcome,
};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;
use tempfile::TempDir;

use crate::postgres::{database, fast_server, multi_host_url};
use crate::support::{
    Client, TABLES, TestClock, batch, committed_at, count, counter_value, insert, items, no_registry, one,
    options, rows, with_events,
};

const WHO_HAS_ITEMS: Sql = Sql {
    name: "the server and its items",
    text: "SELECT current_setting('cluster_name'), count(*) FROM item",
};

struct Process {
    files: Files,
    shard: Shard,
    clock: Arc<TestClock>,
    _data: TempDir,
}

impl Process {
    fn start(region: &str, servers: &[(&str, &Cluster)], bound: LagBound) -> Process {
        let mut hosts: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (region, server) in servers {
            hosts.entry((*region).to_owned()).or_default().push(server.address().to_string());
        }
        let url = multi_host_url(&Vec::from_iter(servers.iter().map(|(_, server)| *server)));
        let server = Server::parse(&url, None).unwrap().with_regions(region, &hosts, Some("east")).unwrap();
        let (data, clock) = (tempfile::tempdir().unwrap(), TestClock::new());
        let options = Options { clock: clock.clone(), ..options(data.path(), 7) };
        let files = Files::on_servers(options, vec![server], no_registry());
        files.set_lag_bound(bound);
        let shard = files.open("test", 1, TABLES).unwrap().get(0).clone();
        Process { files, shard, clock, _data: data }
    }

    fn deadline(&self) -> Mono {
        self.clock.now() + Duration::from_secs(60)
    }

    async fn write(&self, batch: Batch) -> WriteOutcome {
        self.shard.write(batch, self.deadline()).await
    }

    /// The server that serves a local read, and the items that it has.
    async fn read(&self) -> (String, i64) {
        let rows = self.shard.read(self.shard.freshness_local(), &WHO_HAS_ITEMS, vec![]).await.unwrap().rows;
        (rows[0].text(0).unwrap().to_owned(), rows[0].int(1).unwrap())
    }

    async fn until_served_by(&self, server: &str, items: i64) {
        eventually(&format!("{server} serves {items} items"), async || {
            self.read().await == (server.to_owned(), items)
        })
        .await;
    }

    async fn until_hold_applies_to(&self, regions: &[&str]) {
        eventually(&format!("the hold applies to {regions:?}"), async || {
            self.files.applied_hold("east").unwrap().bounds.keys().eq(regions.iter().copied())
        })
        .await;
    }

    async fn until_writable_on(&self, timeline: u64) {
        eventually(&format!("a write commits on timeline {timeline}"), async || {
            self.files.probe_write("east").await.ok() == Some(timeline)
        })
        .await;
    }

    fn page(&self) -> String {
        let (mut registry, mut page) = (Default::default(), String::new());
        self.files.metrics().register(&mut registry);
        prometheus_client::encoding::text::encode(&mut page, &registry).unwrap();
        page
    }

    fn gauge(&self, name: &str) -> Option<f64> {
        self.page().lines().find(|line| line.starts_with(name))?.rsplit(' ').next()?.parse().ok()
    }
}

async fn primary() -> Cluster {
    Cluster::start_new(&["cluster_name=primary"]).await.unwrap()
}

async fn standby(primary: &Cluster, name: &str) -> Cluster {
    primary.start_standby(name, &[&format!("cluster_name={name}")]).await.unwrap()
}

async fn pause_replay(standby: &Cluster) {
    let admin = Client::new(&standby.url());
    admin.run("SELECT pg_wal_replay_pause()").unwrap();
    let is_paused = "SELECT (pg_get_wal_replay_pause_state() = 'paused')::int::int8";
    eventually("replay is paused", async || admin.number(is_paused) == Some(1)).await;
}

#[tokio::test]
async fn remote_process_reads_its_regions_standby_but_never_less_than_it_has_seen() {
    needs!(POSTGRES);
    let primary = primary().await;
    let (e2, w1, mut w2) =
        (standby(&primary, "e2").await, standby(&primary, "w1").await, standby(&primary, "w2").await);
    let servers = [("east", &primary), ("east", &e2), ("west", &w1), ("west", &w2)];
    let [east, west] = ["east", "west"].map(|own| Process::start(own, &servers, LagBound::default()));
    assert_eq!([&east, &west].map(|process| process.shard.is_home()), [true, false]);
    let mut changed = west.shard.changed();
    let first = committed_at(&east.write(with_events(insert(1), &["first"])).await);
    west.until_served_by("w1", 1).await;
    assert_eq!(east.read().await, ("primary".to_owned(), 1));
    eventually("the standby serves the change stream", async || {
        let before = west.files.metrics().standby_reads.get();
        let events = west.shard.changes(Position(0), 10).await.unwrap();
        events.last().is_some_and(|(at, _)| *at == first) && west.files.metrics().standby_reads.get() > before
    })
    .await;

    pause_replay(&w1).await;
    let second = committed_at(&east.write(with_events(insert(2), &["second"])).await);
    changed.wait_for(|newest| *newest >= second).await.unwrap();
    assert_eq!(west.shard.changes(first, 10).await.unwrap().len(), 1, "the invalidation");
    assert_eq!(west.read().await.1, 2, "the refill after it");
    west.until_served_by("w2", 2).await;

    for item in 3..6 {
        west.shard.until_local(committed_at(&west.write(insert(item)).await)).await;
        assert_eq!(west.read().await.1, item, "its own write");
    }
    w2.crash().await.unwrap();
    assert_eq!(west.read().await, ("primary".to_owned(), 5));
}

#[tokio::test]
async fn awaited_write_is_read_by_the_regions_other_processes() {
    needs!(POSTGRES);
    let primary = primary().await;
    let w1 = standby(&primary, "w1").await;
    let servers = [("east", &primary), ("west", &w1)];
    let [writer, reader] = [(); 2].map(|()| Process::start("west", &servers, LagBound::default()));
    let _followed = [&writer, &reader].map(|process| process.shard.changed());
    for process in [&writer, &reader] {
        process.until_served_by("w1", 0).await;
    }
    pause_replay(&w1).await;
    // Without events, so that no notification tells the reader.
    writer.shard.until_local(committed_at(&writer.write(insert(1)).await)).await;
    assert_eq!(reader.read().await.1, 1);
}

#[tokio::test]
async fn call_gets_more_time_only_while_a_remote_primary_responds() {
    needs!(POSTGRES);
    let mut primary = primary().await;
    let [east, west] =
        ["east", "west"].map(|own| Process::start(own, &[("east", &primary)], LagBound::default()));
    let _followed = [&east, &west].map(|process| process.shard.changed());
    let limit = Duration::from_millis(1);
    // Two waits, so that it is unfinished at the limit however late the thread wakes.
    let slow_call = || async move {
        tokio::time::sleep(20 * limit).await;
        tokio::time::sleep(20 * limit).await;
    };

    eventually("a remote call outlasts the limit", async || {
        west.shard.timeout(limit, slow_call()).await.is_ok()
    })
    .await;
    assert!(west.shard.timeout(limit, std::future::pending::<()>()).await.is_err());
    assert!(east.shard.timeout(limit, slow_call()).await.is_err());

    primary.freeze(true).unwrap();
    eventually("the allowance ends", async || west.shard.timeout(limit, slow_call()).await.is_err()).await;
    primary.freeze(false).unwrap();
}

#[tokio::test]
async fn remote_write_in_one_round_trip_is_atomic_and_fenced() {
    needs!(POSTGRES);
    let primary = primary().await;
    let west = Process::start("west", &[("east", &primary)], LagBound::default());
    let write = async |mut ops: Vec<seawall_store::Op>| {
        ops.iter_mut().for_each(|op| op.expect = Expect::Any);
        west.shard.write_unannounced(batch(ops), west.deadline()).await
    };
    // A process's first write is stepwise.
    let is_one_trip = || seawall_store::Op::any(&crate::pipelining::IS_ONE_TRIP, Vec::new());
    assert_eq!(rows(write(vec![count(), is_one_trip()]).await), [one(1), one(0)]);
    assert_eq!(rows(write(vec![count(), is_one_trip()]).await), [one(2), one(1)]);
    assert_eq!(west.files.metrics().commits.get(), 2);
    let twice = [vec![count()], insert(1).ops, insert(1).ops].concat();
    assert_eq!(write(twice).await, WriteOutcome::Rejected(RejectReason::Conflict { op: 2 }));
    let current = Epoch(west.shard.epoch().0 + 1);
    committed_at(&west.shard.fence(Scope::Shard, current).await);
    assert_eq!(write(vec![count()]).await, WriteOutcome::Rejected(RejectReason::Fenced { current }));
    assert_eq!((counter_value(&west.shard).await, items(&west.shard).await), (2, vec![]));
}

#[tokio::test]
async fn writes_are_held_while_a_watched_region_is_silent_unless_it_has_the_primary() {
    needs!(POSTGRES);
    let mut primary = primary().await;
    let mut w1 = standby(&primary, "w1").await;
    let regions = vec!["east".to_owned(), "west".to_owned()];
    let bound = LagBound { regions, max: Duration::from_secs(600), holds_writes: true };
    let east = Process::start("east", &[("east", &primary), ("west", &w1)], bound.clone());
    let until_held = async |is_held: bool| {
        eventually(&format!("the hold is {is_held}"), async || {
            east.shard.holds_writes() == is_held
                && east.gauge("seawall_store_writes_held{") == Some(u8::from(is_held).into())
        })
        .await;
    };
    until_held(false).await;
    committed_at(&east.write(insert(1)).await);
    east.until_hold_applies_to(&["west"]).await;

    w1.freeze(true).unwrap();
    eventually("the lag exceeds the bound", async || {
        east.clock.advance(bound.max);
        east.shard.holds_writes()
    })
    .await;
    until_held(true).await;
    assert_eq!(east.write(insert(2)).await, WriteOutcome::Rejected(RejectReason::ReadOnly));
    let started_since = Process::start("east", &[("east", &primary), ("west", &w1)], bound.clone());
    assert!(started_since.shard.holds_writes(), "an unknown lag");
    drop(started_since);
    committed_at(&east.shard.write_unannounced(insert(3), east.deadline()).await);
    east.until_hold_applies_to(&["west"]).await;
    east.files.set_lag_bound(LagBound { holds_writes: false, ..bound.clone() });
    committed_at(&east.write(insert(4)).await);
    until_held(false).await;
    east.until_hold_applies_to(&[]).await;
    east.files.set_lag_bound(bound.clone());
    until_held(true).await;
    assert!(east.files.applied_hold("east").unwrap().bounds.is_empty(), "a write is beyond the bound");

    w1.freeze(false).unwrap();
    until_held(false).await;
    assert_eq!(east.shard.has_failed_over(), Some(false));
    primary.stop().await.unwrap();
    w1.promote();
    eventually("the promotion is noticed", async || east.shard.has_failed_over() == Some(true)).await;
    east.clock.advance(bound.max * 2);
    assert!(!east.shard.is_home() && !east.shard.holds_writes());
}

#[tokio::test]
async fn former_home_holds_writes_only_once_it_has_followed_the_new_one() {
    needs!(POSTGRES);
    let mut first = primary().await;
    let mut w1 = standby(&first, "w1").await;
    first.stop().await.unwrap();
    w1.promote();
    let mut e2 = standby(&w1, "e2").await;
    e2.stop().await.unwrap();
    let bound =
        LagBound { regions: vec!["west".to_owned()], max: Duration::from_secs(600), holds_writes: true };
    let start =
        |e2: &Cluster, w1: &Cluster| Process::start("west", &[("east", e2), ("west", w1)], bound.clone());

    let process = start(&e2, &w1);
    process.until_writable_on(2).await;
    let alert = r#"region="east"} 1"#;
    eventually("the lost home raises the alert", async || process.page().contains(alert)).await;

    e2.start().await.unwrap();
    process.until_hold_applies_to(&["east"]).await;
    e2.stop().await.unwrap();
    drop(process);
    let restarted = start(&e2, &w1);
    assert_eq!(restarted.write(insert(1)).await, WriteOutcome::Rejected(RejectReason::ReadOnly));
    assert!(matches!(restarted.files.probe_write("east").await, Err(ProbeError::Held)));

    w1.stop().await.unwrap();
    e2.start().await.unwrap();
    assert!(matches!(restarted.files.probe_write("east").await, Err(ProbeError::Server(_))));
    e2.promote();
    drop(restarted);
    start(&e2, &w1).until_writable_on(3).await;
}

#[test]
fn regions_without_a_common_registry_create_one_set_by_share() {
    needs!(POSTGRES);
    let server = fast_server();
    let urls = ["a", "b", "empty"].map(|name| database(&server, name));
    let open = |region: &str, second: usize| -> Result<ShardSet, OpenError> {
        let hosts = [("east".to_owned(), vec![server.address().to_string()])].into();
        let place = |(at, share): (usize, u32)| {
            Server::parse(&urls[at], None)
                .unwrap()
                .with_regions(region, &hosts, None)
                .unwrap()
                .with_share(share)
        };
        let data = tempfile::tempdir().unwrap();
        let (options, databases) =
            (options(data.path(), region.as_bytes()[0].into()), [(0, 3), (second, 1)].map(place));
        Files::on_servers(options, databases.into(), Box::new(|_, update, _| Ok(update.cloned())))
            .open("test", 4, TABLES)
    };
    let sets = std::thread::scope(|scope| {
        ["east", "west"]
            .map(|region| scope.spawn(move || open(region, 1)))
            .map(|opened| opened.join().unwrap().unwrap())
    });
    let shards =
        |url: &String| Client::new(url).number("SELECT count(*) FROM pg_class WHERE relname = 'sw_shard'");
    assert_eq!(urls.each_ref().map(shards), [Some(3), Some(1), Some(0)]);

    committed_at(&crate::support::block_on(sets[0].get(0).write(insert(1), Mono(u64::MAX / 2))));
    assert!(matches!(open("south", 2), Err(OpenError::Scattered { .. })), "a wrong URL creates no twin");
    assert_eq!(shards(&urls[2]), Some(0));
}
