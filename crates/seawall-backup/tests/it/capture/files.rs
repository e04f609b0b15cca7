//! Which files are captured, and how their changes are sent.

use std::ffi::OsStr;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, symlink};

use seawall_backup::capture::CaptureError;

use super::*;

#[test]
fn only_state_that_cannot_be_rebuilt_is_captured() {
    let kept =
        "backup/installation balancer/127.0.0.1_8081/audit.jsonl balancer/127.0.0.1_8081/versions/1.jsonl
        balancer/acme/ca-01/account.json balancer/acme/ca-01/example.com.pem discovery/shards-links.json
        format models/ranker.json notes.db registry/00000000000000000002.log
        registry/received registry/snapshot registry/vote";
    let left_out = "backup/spool/1 backup/state balancer/127.0.0.1_8081/lock balancer/127.0.0.1_8081/next.tmp
        chat/gateway-fe00d53f/00000001.journal chat/search/index/meta.json discovery/discovery-chat.json
        discovery/shared.tokens forgotten/chat-1/chat-0.db format.12 operator/alerts.json operator/series
        links-0.move-lock registry/lock registry/log.new registry/snapshot.new seawall.pid seawall.pid.12";
    let data = tempdir().unwrap();
    for name in kept.split_whitespace().chain(left_out.split_whitespace()) {
        write(data.path(), name, name);
    }
    let expected: Vec<_> =
        kept.split_whitespace().map(|name| (name.to_owned(), name.as_bytes().to_vec())).collect();
    assert_eq!(Mirror::start(data.path()).1.files(), expected);
}

#[test]
fn file_stores_are_not_listed_and_a_name_in_another_encoding_is_skipped() {
    let data = tempdir().unwrap();
    write(data.path(), &format!("elsewhere/chat/marker-{:032x}", 1), "");
    fs::write(data.path().join(OsStr::from_bytes(b"caf\xE9")), "x").unwrap();
    let (mut capture, mut mirror) = Mirror::start(data.path());

    for store in ["files", "elsewhere/chat"] {
        write(data.path(), &format!("{store}/ab/abcd"), "an upload");
        // A capture that came here would fail.
        symlink(".", data.path().join(store).join("loop")).unwrap();
    }
    write(data.path(), "state", "x");
    assert_eq!(mirror.advance(&mut capture), 1);
    assert_eq!(mirror.files(), [("state".to_owned(), b"x".to_vec())]);
}

#[test]
fn logs_are_sent_by_their_tail_and_other_files_whole() {
    let data = tempdir().unwrap();
    let log = write(data.path(), "audit.jsonl", "one\n");
    write(data.path(), "model", vec![7; 2 * WRITE_MAX + 1]);
    write(data.path(), "gone", "x");
    let (mut capture, mut mirror) = Mirror::start(data.path());
    assert_eq!((mirror.advance(&mut capture), mirror.calls.len()), (0, 0));

    File::options().append(true).open(&log).unwrap().write_all(b"two\n").unwrap();
    assert_eq!(mirror.advance(&mut capture), 4);

    fs::rename(&log, data.path().join("audit.1.jsonl")).unwrap();
    write(data.path(), "audit.jsonl", "three\nfour\n");
    fs::rename(write(data.path(), "next.tmp", "small"), data.path().join("model")).unwrap();
    fs::remove_file(data.path().join("gone")).unwrap();
    write(data.path(), "empty", "");
    let snapshot = capture.advance_with_snapshot(&mut mirror).unwrap();
    File::options().append(true).open(&log).unwrap().write_all(b"later\n").unwrap();
    fs::remove_file(data.path().join("model")).unwrap();
    let expected = [
        ("audit.1.jsonl", "one\ntwo\n"),
        ("audit.jsonl", "three\nfour\n"),
        ("empty", ""),
        ("model", "small"),
    ];
    let expected = expected.map(|(name, text)| (name.to_owned(), text.as_bytes().to_vec()));
    assert_eq!(mirror.files(), expected);
    assert_eq!(Mirror::of(snapshot).files(), expected);
}

#[test]
fn shards_appear_are_replaced_and_disappear() {
    let (data, other) = (tempdir().unwrap(), tempdir().unwrap());
    let (mut capture, mut mirror) = Mirror::start(data.path());
    Store::open(data.path(), "jobs", 1).put(0, &[(1, 100_000)]);
    mirror.advance(&mut capture);
    assert_eq!(Store::open(mirror.restore().path(), "jobs", 1).ids(0, 9), [1]);
    assert_eq!((mirror.advance(&mut capture), mirror.calls.len()), (0, 0));

    let remove = || {
        for suffix in ["", "-wal", "-shm"] {
            fs::remove_file(data.path().join(format!("jobs-0.db{suffix}"))).unwrap();
        }
    };
    Store::open(other.path(), "jobs", 1).put(0, &[(2, 1)]);
    remove();
    fs::rename(Mirror::start(other.path()).1.dir.path().join("jobs-0.db"), data.path().join("jobs-0.db"))
        .unwrap();
    mirror.advance(&mut capture);
    assert_eq!(Store::open(mirror.restore().path(), "jobs", 1).ids(0, 9), [2]);

    remove();
    mirror.advance(&mut capture);
    assert_eq!(mirror.files(), []);
}

#[test]
#[cfg(target_os = "linux")]
fn capture_leaves_the_locks_of_its_process_alone() {
    let data = tempdir().unwrap();
    let store = Store::open(data.path(), "jobs", 1);
    store.put(0, &[(1, 1)]);
    fs::hard_link(data.path().join("jobs-0.db"), data.path().join("link")).unwrap();
    drop(Mirror::start(data.path()));
    // Unlike `/proc/locks`, these lists do not shift while other processes lock files.
    let descriptors = fs::read_dir("/proc/self/fdinfo").unwrap();
    let locks: String = descriptors.filter_map(|entry| fs::read_to_string(entry.ok()?.path()).ok()).collect();
    for name in ["jobs-0.db", "jobs-0.db-shm"] {
        let inode = format!(":{} ", data.path().join(name).metadata().unwrap().ino());
        assert!(locks.lines().any(|line| line.contains("POSIX") && line.contains(&inode)), "{name}: {locks}");
    }
}

#[test]
fn capture_does_not_continue_after_its_sink_failed() {
    let data = tempdir().unwrap();
    let (mut capture, mut mirror) = Mirror::start(data.path());
    write(data.path(), "a", "x");
    fs::create_dir(mirror.dir.path().join("a")).unwrap();
    assert!(matches!(capture.advance(&mut mirror), Err(CaptureError::Sink(_))));
    fs::remove_dir(mirror.dir.path().join("a")).unwrap();
    assert!(matches!(capture.advance(&mut mirror), Err(CaptureError::Failed)));
    assert!(matches!(Capture::start(&data.path().join("none"), clock()), Err(CaptureError::Read { .. })));
}
