//! Captures a directory while two processes write to it and are killed.
//!
//! In step `n` a writer commits post `n` to one of two shards, appends record `n` to its log, and commits job `n`. Only
//! then is the step acknowledged. The log is compacted like the registry's.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicI64, Ordering};

use seawall_store::log::{self, Directory, Log, atomic_file};
use seawall_testkit::wait::eventually_blocking;

use super::*;

/// Writer `w` uses the ids after `w * RANGE`.
const RANGE: i64 = 1_000_000;
/// Written once, so an advance of this size has sent a whole file again.
const BALLAST: i64 = 2_000_000;

fn open_log(dir: &Path, writer: i64) -> (Directory, Log<Directory>) {
    let disk = Directory::open(&dir.join(["registry", "journal"][writer as usize])).unwrap();
    (disk.clone(), Log::open(disk, log::Options { segment_bytes: 512, ..log::Options::default() }).unwrap())
}

/// The number of a writer's rows, which must have no gap.
fn steps(store: &Store, writer: i64) -> i64 {
    let ids = store.ids(writer * RANGE, (writer + 1) * RANGE);
    assert!(ids.iter().copied().eq((writer * RANGE + 1..).take(ids.len())), "{ids:?}");
    ids.len() as i64
}

/// Not a test: the entry point of the child processes.
#[test]
fn child_process_main() {
    let Ok(setting) = std::env::var("SEAWALL_CAPTURE_WRITER") else { return };
    let (writer, dir) = setting.split_once(' ').map(|(w, dir)| (w.parse().unwrap(), Path::new(dir))).unwrap();
    let (posts, jobs) = (Store::open(dir, "posts", 2), Store::open(dir, "jobs", 1));
    let (disk, mut log) = open_log(dir, writer);
    let mut out = io::stdout().lock();
    for n in steps(&jobs, writer) + 1..i64::MAX {
        posts.put(n as u32 % 2, &[(writer * RANGE + n, 20)]);
        if log.next() == n as u64 {
            log.append([n.to_le_bytes()]).unwrap();
            log.sync().unwrap();
        }
        if n % 5 == 0 {
            atomic_file::replace(&disk, "snapshot", |file| file.write_all(&n.to_le_bytes())).unwrap();
            log.cut_before(n as u64 + 1).unwrap();
        }
        // The second row fills the WAL quickly.
        jobs.put(0, &[(writer * RANGE + n, 20), (-1, 400_000)]);
        // Ends the line that the test harness has started.
        writeln!(out, "\nack {n}").and_then(|()| out.flush()).unwrap();
    }
}

/// Dropping it is `kill -9`.
struct Writer(Child);

impl Writer {
    /// Returns once the process has acknowledged a step.
    fn start(dir: &Path, writer: usize, acknowledged: &Arc<[AtomicI64; 2]>) -> Writer {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "capture::processes::child_process_main", "--nocapture"])
            .env("SEAWALL_CAPTURE_WRITER", format!("{writer} {}", dir.display()))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
        let (mut acks, child) =
            (lines.filter_map(|line| line.strip_prefix("ack ")?.parse().ok()), Writer(child));
        let acknowledged = acknowledged.clone();
        let record = move |n| _ = acknowledged[writer].fetch_max(n, Ordering::SeqCst);
        record(acks.next().expect("the writer failed"));
        std::thread::spawn(move || acks.for_each(record));
        child
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn check(mirror: &Mirror, acknowledged: [i64; 2]) {
    let dir = mirror.restore();
    let (posts, jobs) = (Store::open(dir.path(), "posts", 2), Store::open(dir.path(), "jobs", 1));
    for (writer, acknowledged) in (0..).zip(acknowledged) {
        let (disk, log) = open_log(dir.path(), writer);
        let mut snapshot = [0; 8];
        if let Some(mut file) = atomic_file::open(&disk, "snapshot").unwrap() {
            file.read_exact(&mut snapshot).unwrap();
        }
        let (snapshot, records) = (i64::from_le_bytes(snapshot), log.next() as i64 - 1);
        assert!(
            (log.first() as i64 - 1..=records).contains(&snapshot),
            "{snapshot} and {}..={records}",
            log.first()
        );
        let (posts, jobs) = (steps(&posts, writer), steps(&jobs, writer));
        let order = [acknowledged, jobs, records, posts, jobs + 1];
        assert!(order.is_sorted(), "writer {writer}: {order:?}");
    }
}

#[test]
fn every_checkpoint_is_a_state_that_the_directory_had() {
    let data = tempdir().unwrap();
    let data = data.path();
    let acknowledged = Arc::new([const { AtomicI64::new(0) }; 2]);
    let now = || acknowledged.each_ref().map(|n| n.load(Ordering::SeqCst));
    Store::open(data, "jobs", 1).put(0, &[(-2, BALLAST)]);
    // Starts on a stopped directory.
    let (mut capture, mut mirror) = Mirror::start(data);
    let mut writers = [None, None];
    for round in 0..4 {
        for (number, writer) in writers.iter_mut().enumerate() {
            writer.get_or_insert_with(|| Writer::start(data, number, &acknowledged));
        }
        let resets = wal_resets(data, "jobs-0");
        eventually_blocking("the WAL is reset", || {
            let (is_reset, before) = (wal_resets(data, "jobs-0") != resets, now());
            assert!(mirror.advance(&mut capture) < BALLAST as usize, "{:?}", mirror.calls);
            check(&mirror, before);
            is_reset
        });

        let before = now();
        let snapshot = capture.advance_with_snapshot(&mut mirror).unwrap();
        let expected = mirror.files();
        check(&Mirror::start(data).1, before);
        mirror.advance(&mut capture);
        assert!(Mirror::of(snapshot).files() == expected, "a snapshot differs from its checkpoint");

        for writer in writers.iter_mut().flatten() {
            assert!(writer.0.try_wait().unwrap().is_none(), "a writer failed");
        }
        // One of them, or both.
        writers[round % 2..].fill_with(|| None);
        let before = now();
        mirror.advance(&mut capture);
        check(&mirror, before);
    }
}
