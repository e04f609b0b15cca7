//! A snapshot that is not written must not make the WAL grow for ever.

use seawall_backup::capture::{CaptureError, Limits};

use super::*;

/// Writes until the WAL has been reset twice: one reset is possible under any pin.
fn write_through_resets(store: &Store, data: &Path) {
    let (before, started) = (wal_resets(data, "jobs-0"), store.clock.now());
    while wal_resets(data, "jobs-0").wrapping_sub(before) < 2 {
        assert!(store.clock.now().since(started) < HANG, "the WAL was not reset");
        store.put(0, &[(2, 900_000)]);
    }
}

#[test]
fn waiting_snapshot_is_set_aside_and_keeps_its_content() {
    let data = tempdir().unwrap();
    let store = Store::open(data.path(), "jobs", 1);
    store.put(0, &[(1, 3_000_000)]);
    let (mut capture, mut mirror) = Mirror::start(data.path());
    let expected = mirror.files();
    // A second capture, as from the command line.
    let limits = Limits { wal_growth_max: 1 << 20, free_space_min: 0 };
    let (_second, snapshot) = Capture::start_with(data.path(), clock(), limits).unwrap();
    write_through_resets(&store, data.path());
    assert!(Mirror::of(snapshot).files() == expected);
    assert!(mirror.advance(&mut capture) < 3_000_000, "the first capture missed nothing");
    assert_eq!(Store::open(mirror.restore().path(), "jobs", 1).ids(0, 9), [1, 2]);
}

#[test]
fn waiting_snapshot_fails_rather_than_fill_the_disk() {
    let data = tempdir().unwrap();
    let store = Store::open(data.path(), "jobs", 1);
    store.put(0, &[(1, 1)]);
    let limits = Limits { wal_growth_max: 1 << 20, free_space_min: u64::MAX };
    let (_, snapshot) = Capture::start_with(data.path(), clock(), limits).unwrap();
    write_through_resets(&store, data.path());
    let error = snapshot.write(&mut Mirror { dir: tempdir().unwrap(), calls: Vec::new() }).unwrap_err();
    assert!(matches!(error, CaptureError::TooSlow { .. }), "{error}");
}
