//! Several processes on one file, kill -9 during writes, and a failing disk.
//!
//! Each child is this test binary, with its role in an environment variable, and prints every acknowledged
//! write to stdout. The parent kills it and compares that output with the data.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use seawall_policy::{Clock, Mono, Rng};
use seawall_store::{Batch, Failpoints, Freshness, Position, Shard, WriteOutcome};

use crate::support::{
    Engine, ITEMS, TABLES, TestClock, batch, committed_at, count, counter_value, files, insert, insert_op,
    items, join_all, with_events, with_key,
};

/// Concurrent writers per child, so that several batches are in flight when it dies.
const LANES: i64 = 8;

/// Writes per lane for a child that runs to completion.
const WRITES_PER_LANE: i64 = 150;

/// A lane's `i`-th batch: an item, an event and a counter increment, with an idempotency key.
fn work(writer: i64, lane: i64, i: i64) -> Batch {
    let id = writer * 1_000_000 + lane * 10_000 + i;
    let mut both = insert(id);
    both.ops.push(count());
    with_key(with_events(both, &[&id.to_string()]), id as u64, id as u64)
}

fn child(role: &str, data: &Path, writer: i64) -> Child {
    Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "processes::child_process_main", "--nocapture", "--test-threads=1"])
        .env("SEAWALL_STORE_CHILD", role)
        .env("SEAWALL_STORE_DATA", data)
        .env("SEAWALL_STORE_WRITER", writer.to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

/// The ids that a child acknowledged, until it exits.
fn read_acks(child: &mut Child) -> impl Iterator<Item = i64> + use<> {
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    lines.map_while(Result::ok).filter_map(|line| line.strip_prefix("ack ")?.parse().ok())
}

/// Not a test: the entry point of the other tests' child processes.
#[tokio::test]
async fn child_process_main() {
    let Ok(role) = std::env::var("SEAWALL_STORE_CHILD") else { return };
    let data = std::env::var("SEAWALL_STORE_DATA").unwrap();
    let writer: i64 = std::env::var("SEAWALL_STORE_WRITER").unwrap().parse().unwrap();
    let failpoints = Failpoints { ack_before_commit: role == "failpoint" };
    let clock = TestClock::new();
    let store = files(Path::new(&data), &clock, failpoints);
    let set = store.open("test", 1, TABLES).unwrap();
    let deadline = || clock.now() + Duration::from_secs(60);
    // End the line that the test harness has started.
    print_line("");
    match role.as_str() {
        "disk" => fail_the_disk(set.get(0), deadline()).await,
        _ => {
            let rounds = if role == "finish" { WRITES_PER_LANE } else { 10_000 };
            join_all((0..LANES).map(|lane| write_lane(set.get(0), writer, lane, rounds, deadline()))).await;
        }
    }
}

fn print_line(line: &str) {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}").unwrap();
    out.flush().unwrap();
}

async fn write_lane(shard: &Shard, writer: i64, lane: i64, rounds: i64, deadline: Mono) {
    for i in 0..rounds {
        committed_at(&shard.write(work(writer, lane, i), deadline).await);
        print_line(&format!("ack {}", writer * 1_000_000 + lane * 10_000 + i));
    }
}

#[tokio::test]
async fn three_processes_lose_and_duplicate_nothing() {
    let e = Engine::new(1);
    let mut watch = e.shard().changed();
    let mut children: Vec<Child> = (1..=3).map(|writer| child("finish", e.data(), writer)).collect();
    let acked: Vec<BTreeSet<i64>> = children.iter_mut().map(|c| read_acks(c).collect()).collect();
    assert!(children.iter_mut().all(|c| c.wait().unwrap().success()));
    let expected: BTreeSet<i64> = acked.iter().flatten().copied().collect();
    assert_eq!(expected.len() as i64, 3 * WRITES_PER_LANE * LANES);
    assert_eq!(e.items().await.into_iter().collect::<BTreeSet<_>>(), expected);
    assert_eq!(e.counter().await, expected.len() as i64);
    let events = e.events(Position(0)).await;
    assert!(events.is_sorted_by(|a, b| a.0 < b.0));
    let event_ids: Vec<i64> = events.into_iter().map(|(_, topic)| topic.parse().unwrap()).collect();
    assert_eq!(event_ids.len(), expected.len());
    let switches = event_ids.windows(2).filter(|w| w[0] / 1_000_000 != w[1] / 1_000_000).count();
    assert!(switches > 10, "the writes did not interleave");
    for lane in (1..=3).flat_map(|writer| (0..LANES).map(move |lane| writer * 100 + lane)) {
        let of_lane = event_ids.iter().filter(|id| *id / 10_000 == lane);
        assert!(of_lane.is_sorted(), "one caller's events are in its write order");
    }
    assert!(watch.has_changed().unwrap(), "their commits were noticed");
    assert!(watch.borrow_and_update().0 > 0);
}

/// Runs a child, kills it after `acks` acknowledgements plus `pause`, and returns all ids it acknowledged.
fn run_and_kill(role: &str, data: &Path, writer: i64, acks: usize, pause: Duration) -> Vec<i64> {
    let mut child = child(role, data, writer);
    let mut lines = read_acks(&mut child);
    let mut acked: Vec<i64> = lines.by_ref().take(acks).collect();
    std::thread::sleep(pause);
    child.kill().unwrap();
    child.wait().unwrap();
    // Lines still in the pipe were written before the kill.
    acked.extend(lines);
    acked
}

/// The acknowledged writes that are missing.
async fn lost(shard: &Shard, acked: &[i64]) -> Vec<i64> {
    let stored: BTreeSet<i64> = items(shard).await.into_iter().collect();
    acked.iter().copied().filter(|id| !stored.contains(id)).collect()
}

/// Acts like a client after a server crash: resends each lane's last acknowledged write and the next one.
async fn retry(e: &Engine, writer: i64, acked: &[i64]) {
    for lane in 0..LANES {
        let of_lane = acked.iter().filter(|id| *id / 10_000 == writer * 100 + lane);
        let next = of_lane.map(|id| id % 10_000 + 1).max().unwrap_or(0);
        for i in [next.saturating_sub(1), next] {
            e.commit(work(writer, lane, i)).await;
        }
    }
}

#[tokio::test]
async fn kill_loses_no_acknowledged_write_and_retry_is_idempotent() {
    const SEED: u64 = 0x5ea;
    let mut rng = Rng::new(SEED);
    let e = Engine::new(1);
    let mut all_acked = Vec::new();
    for writer in 1..=8 {
        let (acks, pause) = (1 + rng.below(60), Duration::from_micros(rng.below(8000)));
        let acked = run_and_kill("write", e.data(), writer, acks as usize, pause);
        all_acked.extend(&acked);
        assert_eq!(lost(e.shard(), &all_acked).await, [0; 0], "seed {SEED:#x}, kill {writer}");
        retry(&e, writer, &acked).await;
        let stored = e.items().await;
        assert_eq!(e.counter().await, stored.len() as i64, "seed {SEED:#x}, kill {writer}");
        assert_eq!(e.events(Position(0)).await.len(), stored.len(), "seed {SEED:#x}, kill {writer}");
    }
    assert!(all_acked.len() >= 8);
}

/// Negative control: the same check detects an acknowledgement before the commit.
#[tokio::test]
async fn ack_before_commit_is_detected_as_loss() {
    let e = Engine::new(1);
    for writer in 1..=8 {
        let acked = run_and_kill("failpoint", e.data(), writer, 20, Duration::ZERO);
        if !lost(e.shard(), &acked).await.is_empty() {
            return;
        }
    }
    panic!("eight kills between reply and commit lost nothing");
}

/// A file size limit simulates a failing disk: SQLite's write fails, first during COMMIT.
async fn fail_the_disk(shard: &Shard, deadline: Mono) {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    // The accompanying SIGXFSZ would end the process.
    let signal = tokio::signal::unix::SignalKind::from_raw(25);
    let _ignored = tokio::signal::unix::signal(signal).unwrap();
    let large = |id: i64| {
        let body = "x".repeat(500_000);
        with_key(batch(vec![insert_op(id, body), count()]), id as u64, 1)
    };
    committed_at(&shard.write(insert(1), deadline).await);
    let before = getrlimit(Resource::Fsize);
    setrlimit(Resource::Fsize, Rlimit { current: Some(300_000), ..before }).unwrap();
    let outcomes = join_all([shard.write(large(2), deadline), shard.write(large(3), deadline)]).await;
    assert_eq!(outcomes, [WriteOutcome::Unknown, WriteOutcome::Unknown]);
    let readable = shard.read(Freshness::Primary, &ITEMS, vec![]).await.unwrap();
    assert_eq!(readable.rows.len(), 1);
    setrlimit(Resource::Fsize, before).unwrap();
    for id in [2, 3] {
        let retried = shard.write(large(id), deadline).await;
        assert!(matches!(retried, WriteOutcome::Committed { again: false, .. }), "{retried:?}");
    }
    assert_eq!((items(shard).await, counter_value(shard).await), (vec![1, 2, 3], 2));
    print_line("ack 1");
}

#[test]
fn failed_commit_is_unknown_and_resolved_by_retry() {
    let data = seawall_testkit::disk_dir();
    let mut child = child("disk", data.path(), 1);
    let acks = read_acks(&mut child).count();
    assert!(child.wait().unwrap().success());
    assert_eq!(acks, 1);
}
