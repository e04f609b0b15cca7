//! The log's normal operation and its errors.

use std::io::Read;

use super::*;
use seawall_store::limits;
use seawall_store::log::{Directory, OpenError, atomic_file};

#[test]
fn records_are_numbered_from_1_and_survive_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Directory::open(&dir.path().join("made/on/the/way")).unwrap();
    let mut log = open(&disk);
    assert_eq!((log.first(), log.next()), (1, 1));
    write(&mut log, 1..=100);
    write(&mut log, 101..=103);
    assert_eq!((log.first(), log.next(), log.synced()), (1, 104, 104));
    assert_eq!(read_all(&log), records(1..=103));
    drop(log);
    let log = open(&disk);
    assert_eq!((log.first(), log.next(), log.synced()), (1, 104, 104));
    assert_eq!(read_all(&log), records(1..=103));
}

#[test]
fn directory_is_locked_exclusively() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Directory::open(dir.path()).unwrap();
    let error = Directory::open(dir.path()).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::ResourceBusy);
    assert!(error.to_string().contains("is another process running on it?"), "{error}");
    drop(disk);
    Directory::open(dir.path()).unwrap();
}

#[test]
fn read_returns_one_record_then_respects_limits() {
    let mut log = open(&MemoryDisk::new());
    write(&mut log, 1..=9);
    let read = |from, records_max, bytes_max| log.read(from, records_max, bytes_max).unwrap();
    assert_eq!(read(2, 3, 1000), records(2..=4));
    assert_eq!(read(9, 3, 1000), records(9..=9));
    assert_eq!(read(2, 0, 0), records(2..=2));
    assert_eq!(read(10, 3, 1000), records([]));
    assert_eq!(read(7, 9, 16), records(7..=8));
    assert!(matches!(log.read(0, 1, 1), Err(Error::Gone { first: 1 })));
}

#[test]
fn truncated_tail_can_be_overwritten() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    for last in [90, 30, 31, 1, 0] {
        let next = log.next();
        write(&mut log, next..=100);
        log.cut_after(last).unwrap();
        write(&mut log, 1000..=1003);
        let expected = [records(1..=last), records(1000..=1003)].concat();
        assert_eq!(read_all(&log), expected);
        drop(log);
        log = open(&disk);
        assert_eq!(read_all(&log), expected);
        log.cut_after(last).unwrap();
    }
}

#[test]
fn cut_before_removes_whole_segments() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    (1..=100).for_each(|number| write(&mut log, [number]));
    let before = log.bytes();
    log.cut_before(50).unwrap();
    let first = log.first();
    assert!((30..=50).contains(&first), "{first}");
    assert!(log.bytes() < before * 3 / 4);
    assert_eq!(read_all(&log), records(first..=100));
    assert!(matches!(log.read(first - 1, 1, 1), Err(Error::Gone { .. })));
    assert!(matches!(log.cut_after(first - 2), Err(Error::Gone { .. })));
    log.cut_before(u64::MAX).unwrap();
    assert_eq!(log.next(), 101, "the newest segment stays");
    drop(log);
    assert_eq!(open(&disk).next(), 101);
}

#[test]
fn cut_before_frees_the_removed_records_in_memory() {
    let mut log = Log::open(MemoryDisk::new(), Options { newest_bytes_max: 1 << 20, ..SMALL }).unwrap();
    (1..=100).for_each(|number| write(&mut log, [number]));
    let held = log.read(1, 100, usize::MAX).unwrap();

    log.cut_before(50).unwrap();

    let freed: Vec<bool> = held.iter().map(|record| record.is_unique()).collect();
    assert_eq!(freed, (1..=100).map(|index| index < log.first()).collect::<Vec<_>>());
    assert_eq!(read_all(&log), records(log.first()..=100));
}

#[test]
fn reset_log_continues_at_new_index() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    write(&mut log, 1..=100);
    log.reset(5000).unwrap();
    assert_eq!((log.first(), log.next()), (5000, 5000));
    write(&mut log, [7]);
    drop(log);
    let mut log = open(&disk);
    assert_eq!((log.first(), read_all(&log)), (5000, records([7])));
    log.reset(3).unwrap();
    write(&mut log, [8]);
    drop(log);
    assert_eq!((open(&disk).first(), read_all(&open(&disk))), (3, records([8])));
}

#[test]
fn oversized_append_is_rejected_and_writes_nothing() {
    let mut log = open(&MemoryDisk::new());
    write(&mut log, [1]);
    let large = vec![0; limits::RECORD_BYTES_MAX];
    let error = log.append([&b"small"[..], &[large.as_slice(), b"!"].concat()]).unwrap_err();
    assert!(matches!(error, Error::RecordTooLarge { bytes } if bytes == large.len() + 1), "{error}");
    assert!(matches!(log.append([&large; 4]), Err(Error::AppendTooLarge)));
    log.append([&large]).unwrap();
    assert_eq!((log.next(), log.read(2, 1, 0).unwrap()), (3, vec![large.into()]));
}

#[test]
fn atomic_file_round_trips() {
    let disk = MemoryDisk::new();
    let read = |name| {
        let mut bytes = Vec::new();
        atomic_file::open(&disk, name).unwrap()?.read_to_end(&mut bytes).unwrap();
        Some(bytes)
    };
    assert_eq!(read("vote"), None);
    for content in [b"first".to_vec(), vec![], vec![7; 1 << 20]] {
        atomic_file::replace(&disk, "vote", |file| file.write_all(&content)).unwrap();
        assert_eq!(read("vote"), Some(content));
    }
}

#[test]
fn failed_write_closes_log_until_reopened() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    write(&mut log, 1..=3);
    disk.fail_read(0);
    assert!(log.read(1, 1, 1).is_ok(), "it is in memory");
    disk.fail_sync(0);
    log.append([record(4)]).unwrap();
    assert!(matches!(log.sync(), Err(Error::Disk { .. })));
    assert!(matches!(log.sync(), Err(Error::Closed)));
    assert!(matches!(log.append([record(5)]), Err(Error::Closed)));
    drop(log);
    assert!(matches!(Log::open(disk.clone(), SMALL), Err(OpenError::Disk { .. })), "the read fails now");
    let log = open(&disk);
    // The record's sync failed, but it was readable, so recovery rewrote it.
    assert_eq!((read_all(&log), log.synced()), (records(1..=4), 5));
    drop(log);
    disk.crash(&mut seawall_policy::Rng::new(1));
    assert_eq!(read_all(&open(&disk)), records(1..=4));
}

#[test]
fn full_disk_loses_no_synced_records() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    write(&mut log, 1..=3);
    disk.set_free_space(Some(100));
    assert!(matches!(log.append((4..=9).map(record)), Err(Error::Disk { .. })));
    drop(log);
    assert!(matches!(Log::open(disk.clone(), SMALL), Err(OpenError::Disk { .. })), "still full");
    disk.set_free_space(None);
    assert_eq!(read_all(&open(&disk)), records(1..=4));
}
