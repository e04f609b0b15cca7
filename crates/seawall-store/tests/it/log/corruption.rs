//! Corrupt files are either rejected by name or still hold everything that was acknowledged.

use std::io::Read;

use super::*;
use seawall_policy::Rng;
use seawall_store::log::disk::File;
use seawall_store::log::{OpenError, atomic_file};

/// A log of several segments: synced records, including long and all-zero ones, then `unsynced` more.
fn log(unsynced: u64) -> MemoryDisk {
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    for number in 1..=20 {
        log.append([body(number)]).unwrap();
        if number % 3 == 0 {
            log.sync().unwrap();
        }
    }
    log.sync().unwrap();
    log.append((21..21 + unsynced).map(body)).unwrap();
    disk
}

fn body(number: u64) -> Vec<u8> {
    match number % 10 {
        0 => vec![0; 1500],
        9 => vec![],
        _ => record(number).into(),
    }
}

fn bits(disk: &MemoryDisk) -> Vec<(String, u64)> {
    let mut names = disk.list().unwrap();
    names.sort();
    names.into_iter().map(|name| (name.clone(), disk.open(&name).unwrap().size().unwrap() * 8)).collect()
}

/// Opens the log, checks its records against what was written, and returns the last index.
fn last_index(disk: &MemoryDisk) -> Result<u64, OpenError> {
    let log = Log::open(disk.clone(), SMALL)?;
    let expected: Vec<Bytes> = (log.first()..log.next()).map(|number| body(number).into()).collect();
    assert_eq!(read_all(&log), expected);
    Ok(log.next() - 1)
}

#[test]
fn flipped_bit_is_always_detected() {
    let (mut rejected, mut harmless) = (0, 0);
    for (name, bits) in bits(&log(0)) {
        // A prime step, so that every bit of a byte and every byte of a header is hit.
        for bit in (0..bits).step_by(13) {
            let disk = log(0);
            assert!(disk.flip(&name, bit));
            match last_index(&disk) {
                Ok(20) => harmless += 1,
                Ok(remaining) => {
                    panic!("{remaining} of 20 records are left after flipping bit {bit} of {name}")
                }
                Err(OpenError::Damaged(_) | OpenError::Unreadable { .. }) => rejected += 1,
                Err(error) => panic!("{error}"),
            }
        }
    }
    assert!(rejected > 1000 && harmless == 0, "{rejected} rejected, {harmless} harmless");
}

#[test]
fn flipped_bit_after_crash_loses_no_synced_records() {
    let mut rng = Rng::new(5);
    let mut survived = 0;
    for _ in 0..2000 {
        let disk = log(8);
        disk.crash(&mut rng);
        let files = bits(&disk);
        let (name, bits) = &files[rng.below(files.len() as u64) as usize];
        assert!(disk.flip(name, rng.below(*bits)));
        if let Ok(remaining) = last_index(&disk) {
            assert!((20..=28).contains(&remaining), "{remaining} records are left");
            survived += 1;
        }
    }
    assert!(survived > 0);
}

#[test]
fn corruption_error_names_file_offset_record_and_fix() {
    let disk = log(0);
    let name = "00000000000000000002.log";
    assert!(disk.flip(name, 8 * 40));
    assert_eq!(
        last_index(&disk).unwrap_err().to_string(),
        "memory/00000000000000000002.log is damaged at byte 32, record 11; on a cluster member, remove \
             the directory and rejoin as a new member; on a single node, restore a backup"
    );
    let disk = log(0);
    disk.remove(name).unwrap();
    let error = last_index(&disk).unwrap_err().to_string();
    assert!(error.starts_with("memory/00000000000000000001.log is damaged at byte "), "{error}");
}

#[test]
fn corrupt_atomic_file_is_rejected() {
    let disk = MemoryDisk::new();
    atomic_file::replace(&disk, "vote", |file| file.write_all(b"term 7")).unwrap();
    for (_, bits) in bits(&disk) {
        for bit in 0..bits {
            assert!(disk.flip("vote", bit));
            let opened = atomic_file::open(&disk, "vote");
            assert!(matches!(opened, Err(OpenError::Unreadable { .. })), "bit {bit}");
            assert!(disk.flip("vote", bit));
        }
    }
    assert!(atomic_file::open(&disk, "vote").unwrap().is_some());
}

#[test]
fn crash_leaves_old_or_new_atomic_file_durably() {
    let mut rng = Rng::new(1);
    let disk = MemoryDisk::new();
    let read = || {
        let mut bytes = [0; 8];
        let file = atomic_file::open(&disk, "vote").unwrap();
        file.map_or(0, |mut file| file.read_exact(&mut bytes).map(|()| u64::from_le_bytes(bytes)).unwrap())
    };
    let (mut last, mut failures) = (0, [0, 0]);
    for vote in 1..=500 {
        if rng.below(2) == 0 {
            disk.fail_sync(rng.below(2) as u32);
        }
        let result = atomic_file::replace(&disk, "vote", |file| file.write_all(&u64::to_le_bytes(vote)));
        if rng.below(2) == 0 {
            disk.crash(&mut rng);
        }
        let found = read();
        assert!(
            found == vote || found == last && result.is_err(),
            "{found} after {last} and {vote}: {result:?}"
        );
        failures[usize::from(found == vote)] += u32::from(result.is_err());
        // The value may have been acted on by now, so it must survive another crash.
        disk.crash(&mut rng);
        assert_eq!(read(), found);
        last = found;
    }
    assert!(failures.iter().all(|count| *count > 20), "{failures:?}");
}
