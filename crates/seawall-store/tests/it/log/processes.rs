//! Kills a process while it writes a log in a real directory.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use super::*;
use seawall_policy::Rng;
use seawall_store::log::Directory;

/// Not a test: the entry point of the child process in the test below.
#[test]
fn child_process_main() {
    let Ok(dir) = std::env::var("SEAWALL_STORE_LOG") else { return };
    let mut log = open(&Directory::open(Path::new(&dir)).unwrap());
    let mut out = std::io::stdout().lock();
    loop {
        let next = log.next();
        write(&mut log, next..next + 7);
        // End the line that the test harness has started.
        writeln!(out, "\nack {}", log.next()).unwrap();
        out.flush().unwrap();
        if next.is_multiple_of(5) {
            log.cut_before(next.saturating_sub(100)).unwrap();
        }
    }
}

#[test]
fn killed_process_loses_no_synced_records() {
    let mut rng = Rng::new(3);
    let dir = seawall_testkit::disk_dir();
    let mut acknowledged = 1;
    for _ in 0..10 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "log::processes::child_process_main", "--nocapture"])
            .env("SEAWALL_STORE_LOG", dir.path())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
        let mut acks = lines.filter_map(|line| line.strip_prefix("ack ")?.parse().ok());
        let enough = 1 + rng.below(30) as usize;
        acknowledged = acks.by_ref().take(enough).last().unwrap_or(acknowledged);
        child.kill().unwrap();
        child.wait().unwrap();
        // Lines still in the pipe were written before the kill.
        acknowledged = acks.last().unwrap_or(acknowledged);
        let log = open(&Directory::open(dir.path()).unwrap());
        assert!(log.next() >= acknowledged, "{acknowledged} acknowledged, {} is next", log.next());
        assert_eq!(read_all(&log), records(log.first()..log.next()));
    }
    assert!(acknowledged > 10);
}
