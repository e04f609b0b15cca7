use std::fs;
use std::time::Duration;

use seawall_backup::Repository;
use seawall_backup::catalog::{Hold, Target};
use seawall_policy::Wall;
use seawall_testkit::clock::TestClock;
use seawall_testkit::fault::disk::Disk;
use seawall_testkit::needs;
use seawall_testkit::wait::{HANG, eventually_blocking};

use super::support::{Site, accept, noise};

#[test]
fn restore_reaches_each_moment_across_restarts_and_manual_snapshots() {
    let site = Site::new();
    let archiver = site.start();
    let [first, second] = ["first", "second"].map(|state| site.archive(state));
    site.back_up().unwrap();
    let third = site.archive("third");
    // Only the last checkpoint, which the stop takes, can have this.
    site.write("fourth");
    archiver.stop(HANG);
    assert_eq!(site.restore(None).unwrap(), b"fourth");
    let [_, fifth] = site.archive_all(["fourth", "fifth"]);
    for (time, state) in [(first, "first"), (second, "second"), (third, "third"), (fifth, "fifth")] {
        assert_eq!(site.restore(Some(time)).unwrap(), state.as_bytes());
    }
    assert!(site.restore(Some(Wall(first.0 - 3_600_000))).unwrap_err().contains("the oldest backup is from"));
    assert!(site.restore(Some(Wall(fifth.0 + 3_600_000))).unwrap_err().contains("the backups end at"));
    assert_eq!(site.problems(), [""; 0]);
}

#[test]
fn schedule_takes_snapshots_verifies_and_prunes() {
    let mut site = Site::new();
    let second = Duration::from_secs(1);
    (site.config.snapshot_every, site.config.verify_every) = (second, second);
    (site.config.keep.archive, site.config.keep.hourly) = (second, second);
    let archiver = site.start();
    site.archive("first");
    site.archive("second");
    eventually_blocking("the segment is pruned", || {
        // An idle directory gets no new snapshot.
        site.write("second");
        site.objects("-000000000001-").is_empty()
    });
    eventually_blocking("a backup is verified", || {
        site.metric("verified_timestamp_seconds{source=\"data\"}") > 1e9
    });
    archiver.stop(HANG);
    assert_eq!(site.restore(None).unwrap(), b"second");
    assert_eq!(site.failures("archive") + site.failures("prune"), 0.0);
}

#[test]
fn hold_keeps_a_snapshot_until_it_is_released() {
    let (mut site, clock) = (Site::new(), TestClock::new());
    site.clock = clock.clone();
    let mut times = Vec::new();
    for state in ["one", "two", "three"] {
        site.write(state);
        times.push(site.back_up().unwrap().time);
        clock.advance_wall(Duration::from_secs(60));
        // Ages have a resolution of a millisecond.
        std::thread::sleep(Duration::from_millis(2));
    }
    site.config.keep = toml::from_str("archive='0'\nhourly='0'\ndaily='0'\nweekly='0'\nmonthly='0'").unwrap();
    let repository = site.repository();
    repository.hold("case-1", &Hold { from: Some(times[1]), until: Some(times[1]) }).unwrap();
    assert!(
        repository.hold("case-1", &Hold::default()).is_err()
            && repository.hold("../x", &Hold::default()).is_err()
    );
    assert_eq!(repository.prune(true).unwrap().snapshots.len(), 1);
    assert_eq!(site.restore(Some(times[0])).unwrap(), b"one");
    repository.prune(false).unwrap();
    assert!(site.restore(Some(times[0])).is_err());
    assert_eq!(site.restore(Some(times[1])).unwrap(), b"two");
    repository.release("case-1").unwrap();
    assert!(repository.release("case-1").is_err());
    repository.prune(false).unwrap();
    assert_eq!((site.objects("snapshots/").len(), site.restore(None).unwrap()), (2, b"three".to_vec()));
}

#[test]
fn empty_directory_cannot_displace_the_backups_of_a_lost_one() {
    let mut site = Site::new();
    site.back_up().unwrap();
    fs::remove_dir_all(&site.data).unwrap();
    fs::create_dir(&site.data).unwrap();
    site.write("empty");
    assert!(site.back_up().unwrap_err().to_string().contains("another installation"));
    let archiver = site.start();
    eventually_blocking("the failure is counted", || site.failures("archive") > 0.0);
    archiver.stop(HANG);

    let restore = |to| site.repository().restore(&Target::default(), to, &accept, &|_, _| ());
    assert!(restore(&site.data).unwrap_err().to_string().contains("is not empty"));
    let restored = site.dir.path().join("restored");
    restore(&restored).unwrap();
    assert_eq!(fs::read(restored.join("state")).unwrap(), b"first");
    site.data = restored;
    site.back_up().unwrap();
}

#[test]
fn directory_that_a_restore_replaced_cannot_undo_it() {
    let mut site = Site::new();
    site.back_up().unwrap();
    let (original, restored) = (site.data.clone(), site.dir.path().join("restored"));
    site.repository().restore(&Target::default(), &restored, &accept, &|_, _| ()).unwrap();
    // A copy that writes no backup takes nothing over.
    site.back_up().unwrap();
    site.data = restored;
    assert!(site.back_up().unwrap_err().to_string().contains("only stopped"));
    seawall_store::claim::request_take_over(&site.data).unwrap();
    site.back_up().unwrap();
    site.data = original;
    assert!(site.back_up().unwrap_err().to_string().contains("has taken it over"));
    seawall_store::claim::request_take_over(&site.data).unwrap();
    site.back_up().unwrap();
}

#[test]
fn wrong_locations_get_a_clear_error() {
    let mut site = Site::new();
    site.config.host = "web1".into();
    site.back_up().unwrap();
    site.config.host.clear();
    let error = Repository::open(&site.config, site.clock.clone()).err().unwrap().to_string();
    assert!(error.contains("no backups") && error.contains("set backup.host to \"web1\""), "{error}");
    site.config.url = site.data.join("inner").display().to_string();
    assert!(site.back_up().unwrap_err().to_string().contains("inside the data directory"));
}

#[test]
fn age_and_zstd_read_an_encrypted_snapshot() {
    needs!(AGE);
    let mut site = Site::new();
    let other = site.dir.path().join("other");
    assert!(needs::command("age-keygen").arg("-o").arg(&other).output().unwrap().status.success());
    let public = needs::command("age-keygen").arg("-y").arg(&other).output().unwrap().stdout;
    site.config.recipients = vec![String::from_utf8(public).unwrap()];
    site.config.identity_file = site.key("own");
    site.write("a private message");
    site.back_up().unwrap();
    let snapshot = &site.objects(".zst.age")[0];
    assert!(!String::from_utf8_lossy(&fs::read(snapshot).unwrap()).contains("private"));
    for identity in [other, site.config.identity_file.clone()] {
        let output = needs::command("age").args(["-d", "-i"]).args([&identity, snapshot]).output().unwrap();
        let records = zstd::decode_all(&output.stdout[..]).unwrap();
        assert!(String::from_utf8_lossy(&records).contains("a private message"));
        site.config.identity_file = identity;
        assert_eq!(site.restore(None).unwrap(), b"a private message");
    }
    site.config.identity_file.clear();
    site.config.recipients.clear();
    assert!(site.back_up().unwrap_err().to_string().contains("this one would not be"));
}

#[test]
fn full_backup_disk_delays_changes_and_loses_none() {
    needs!(DISK);
    let mut site = Site::new();
    let disk = Disk::mount(site.dir.path()).unwrap();
    site.config.url = disk.path().join("backups").display().to_string();
    let archiver = site.start();
    let first = site.archive("first");
    disk.fill().unwrap();
    site.write(noise(1 << 20));
    eventually_blocking("an upload fails", || site.failures("archive") > 0.0);
    assert!(site.back_up().unwrap_err().to_string().contains("No space left"));
    assert_eq!(site.restore(None).unwrap(), b"first");
    disk.repair().unwrap();
    eventually_blocking("the change arrives", || site.restore(None) == Ok(noise(1 << 20)));
    archiver.stop(HANG);
    assert_eq!((site.problems().len(), site.repository().catalog().unwrap().spans().len()), (0, 1));
    assert_eq!(site.restore(Some(first)).unwrap(), b"first");
}
