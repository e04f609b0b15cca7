//! Which directory may write, and which backup is the newest.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use seawall_backup::catalog::Target;
use seawall_store::claim::request_take_over;
use seawall_store::installation::Installation;
use seawall_testkit::clock::TestClock;
use seawall_testkit::wait::{HANG, eventually_blocking};

use super::support::{Site, accept};

const DAY: Duration = Duration::from_secs(86_400);

impl Site {
    /// Another site with the same repository, and no data directory yet.
    fn beside(&self) -> Site {
        let site = Site { config: self.config.clone(), ..Site::new() };
        fs::remove_dir_all(&site.data).unwrap();
        site
    }

    fn restored(&self) -> Site {
        let site = self.beside();
        self.repository().restore(&Target::default(), &site.data, &accept, &|_, _| ()).unwrap();
        site
    }

    fn cloned(&self) -> Site {
        let site = self.beside();
        assert!(
            std::process::Command::new("cp")
                .arg("-a")
                .args([&self.data, &site.data])
                .status()
                .unwrap()
                .success()
        );
        site
    }

    fn wait_until_blocked(&self, reason: &str) {
        eventually_blocking(reason, || {
            self.metric(&format!("blocked{{source=\"data\",reason=\"{reason}\"}}")) == 1.0
                && self.metric("archived_timestamp_seconds{source=\"data\"}") == 0.0
        });
    }

    /// Records that the directory has opened the shards of `database`'s installation in PostgreSQL.
    fn join(&self, database: &Site) {
        Installation::open(&self.data).unwrap();
        let identity = Installation::open(&database.data).unwrap().identity().unwrap();
        let path = self.data.join("installation.json");
        let mut record: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        record["sets"]["links"] =
            serde_json::json!({ "engine": "postgres", "shards": 1, "identity": identity });
        fs::write(path, record.to_string()).unwrap();
    }
}

#[test]
fn start_with_a_wrong_clock_hides_and_prunes_nothing() {
    let clock = TestClock::new();
    let site = Site { clock: clock.clone(), ..Site::new() };
    let [_, before] = site.archive_all(["first", "before"]);
    clock.advance_wall(40 * DAY);
    site.archive_all(["ahead"]);
    assert_eq!(site.repository().prune(false).unwrap().stored_bytes, 0);

    clock.rewind_wall(40 * DAY);
    let [after, _] = site.archive_all(["after", "last"]);
    assert_eq!(site.restore(Some(before)).unwrap(), b"before");
    assert_eq!(site.restore(Some(after)).unwrap(), b"after");
    assert_eq!(site.restore(None).unwrap(), b"last");
}

#[test]
fn clock_step_while_archiving_mislabels_nothing_after_its_correction() {
    let clock = TestClock::new();
    let site = Site { clock: clock.clone(), ..Site::new() };
    let wait_for_series = |count| {
        eventually_blocking("a series begins", || {
            site.repository().catalog().unwrap().spans().len() == count
        });
    };
    let archiver = site.start();
    let before = site.archive("before");
    clock.advance_wall(DAY);
    wait_for_series(2);
    clock.rewind_wall(DAY);
    wait_for_series(3);
    let after = site.archive("after");
    archiver.stop(HANG);

    site.archive_all(["restarted"]);
    assert_eq!(site.restore(Some(before)).unwrap(), b"before");
    assert_eq!(site.restore(Some(after)).unwrap(), b"after");
}

#[test]
fn clone_continues_the_backups_only_if_it_is_not_behind_or_is_told_to() {
    let site = Site::new();
    let archiver = site.start();
    site.archive("first");
    let old = site.cloned();
    site.archive("second");
    archiver.stop(HANG);

    let archiver = old.start();
    old.wait_until_blocked("stale");
    assert!(old.back_up().unwrap_err().to_string().contains("is behind its backups"));
    assert_eq!(site.restore(None).unwrap(), b"second");

    let moved = site.cloned();
    assert!(moved.back_up().unwrap_err().to_string().contains("only stopped"));
    let retired = site.dir.path().join("retired");
    fs::rename(&site.data, &retired).unwrap();
    moved.archive_all(["moved"]);
    fs::rename(retired, &site.data).unwrap();
    assert!(site.back_up().unwrap_err().to_string().contains("is behind its backups"));
    request_take_over(&old.data).unwrap();
    old.archive("first");
    archiver.stop(HANG);
}

#[test]
fn restored_copy_waits_for_the_original_and_then_fences_it() {
    let site = Site::new();
    let original = site.start();
    site.archive("first");
    let copy = site.restored();
    let restored = copy.start();
    copy.wait_until_blocked("held");
    site.archive("still live");

    request_take_over(&copy.data).unwrap();
    copy.archive("new");
    site.write("old");
    restored.stop(HANG);
    site.wait_until_blocked("superseded");
    original.stop(HANG);
    assert_eq!(site.restore(None).unwrap(), b"new");
}

#[test]
fn reinstalled_host_continues_its_backups_once_it_has_rejoined() {
    let lost = Site::new();
    lost.join(&lost);
    lost.archive_all(["lost"]);

    let new = Site { config: lost.config.clone(), ..Site::new() };
    assert!(new.back_up().unwrap_err().to_string().contains("once it has joined"));
    new.join(&new);
    assert!(new.back_up().unwrap_err().to_string().contains("another installation"));
    new.join(&lost);
    new.archive_all(["rejoined"]);
    assert!(lost.back_up().is_err());
}

#[test]
fn emptied_location_gets_a_new_snapshot_without_a_write() {
    let site = Site::new();
    let archiver = site.start();
    site.archive("first");
    for (index, part) in ["data", "data/snapshots"].into_iter().enumerate() {
        fs::rename(PathBuf::from(&site.config.url).join(part), site.dir.path().join(index.to_string()))
            .unwrap();
        site.archive("first");
    }
    archiver.stop(HANG);
    assert!(site.failures("archive") >= 2.0);
    assert_eq!(site.problems(), [""; 0]);
}

#[test]
fn snapshot_to_a_second_location_does_not_disturb_the_archiver() {
    let site = Site::new();
    let archiver = site.start();
    let second = Site { data: site.data.clone(), ..Site::new() };
    for state in ["one", "two"] {
        site.archive(state);
        second.back_up().unwrap();
        assert_eq!(second.restore(None).unwrap(), state.as_bytes());
    }
    archiver.stop(HANG);
    assert_eq!(site.failures("archive"), 0.0);
}

#[test]
fn claim_that_lands_after_its_retry_is_recognised() {
    let site = Site::new();
    let obstacle = PathBuf::from(&site.config.url).join("data/claim.json#0");
    fs::create_dir_all(&obstacle).unwrap();
    assert!(site.back_up().is_err());
    let position = fs::read_dir(site.data.join("backup")).unwrap().next().unwrap().unwrap().path();
    let after_failure = fs::read(&position).unwrap();

    // The location gets one attempt's claim, and the directory keeps the record of the other.
    fs::remove_dir(obstacle).unwrap();
    site.back_up().unwrap();
    fs::write(position, after_failure).unwrap();
    site.back_up().unwrap();
}
