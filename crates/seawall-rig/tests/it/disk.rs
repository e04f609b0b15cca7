//! Disk faults: a full disk and failing fsync.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};

use seawall_rig::fault::disk::Disk;
use seawall_testkit::needs;

const CHUNK: &[u8] = &[7; 64 << 10];

#[test]
fn full_disk_fails_writes_and_broken_disk_fails_fsync() {
    needs!(DISK);
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::mount(dir.path()).unwrap();
    let mut file = File::create(disk.path().join("log")).unwrap();
    file.write_all(CHUNK).unwrap();
    file.sync_data().unwrap();

    disk.fill().unwrap();
    assert_eq!(file.write_all(CHUNK).unwrap_err().kind(), ErrorKind::StorageFull);
    disk.repair().unwrap();
    file.write_all(CHUNK).unwrap();
    file.sync_data().unwrap();

    disk.fail_syncs().unwrap();
    file.write_all(CHUNK).unwrap();
    file.sync_data().unwrap_err();
    disk.repair().unwrap();
    file.write_all(CHUNK).unwrap();
    file.sync_data().unwrap();
    let contents = fs::read(disk.path().join("log")).unwrap();
    let intact: Vec<bool> = contents.chunks(CHUNK.len()).map(|chunk| chunk == CHUNK).collect();
    assert_eq!(intact, [true, true, false, true], "only synced data survives");
}

#[test]
fn dropping_a_disk_unmounts_it() {
    needs!(DISK);
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::mount(dir.path()).unwrap();
    File::create(disk.path().join("log")).unwrap();
    let path = disk.path().to_owned();
    drop(disk);
    assert!(!path.join("log").exists());
}
