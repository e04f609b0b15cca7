//! Split sets in a data directory: copies of it, missing files, the format, and moves to PostgreSQL.

use std::fs;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use seawall_store::Spread;
use seawall_store::moving::{Move, MoveError, MoveFailpoints, Progress};
use seawall_testkit::needs;

use super::site::{SPLIT, Site};
use crate::moving::keep_going;
use crate::postgres::fast_server;
use crate::support::{Client, TABLES};

/// A site with a snapshot of each of `site`'s files.
fn restored(site: &Site) -> Site {
    let copy = Site {
        data: tempfile::tempdir().unwrap(),
        urls: Vec::new(),
        registry: Default::default(),
        clock: site.clock.clone(),
        written: site.written.load(Ordering::Acquire).into(),
        ..*site
    };
    for path in fs::read_dir(site.data.path()).unwrap().map(|entry| entry.unwrap().path()) {
        if path.extension().is_some_and(|extension| extension == "db") {
            let to = copy.data.path().join(path.file_name().unwrap());
            rusqlite::Connection::open(&path).unwrap().execute("VACUUM INTO $1", [to.to_str()]).unwrap();
            rusqlite::Connection::open(to).unwrap().pragma_update(None, "journal_mode", "WAL").unwrap();
        }
    }
    copy
}

#[test]
fn backup_of_any_step_opens_and_resumes() {
    let site = Site::new(&[], 1);
    let (job, mut backups, mut last) = (site.job(SPLIT), Vec::new(), None);
    let mut back_up = |progress: &Progress<'_>| {
        if last.replace((progress.shard.to_owned(), progress.phase)) != last {
            backups.push(restored(&site));
        }
        ControlFlow::Continue(())
    };
    job.run(&mut back_up).unwrap();
    site.write(&site.process(), 20);
    job.roll_back(&mut back_up).unwrap();
    assert_eq!(backups.len(), 8);
    for (at, backup) in backups.iter().enumerate() {
        backup.check(if at < 3 { 1 } else { 2 });
        backup.write(&backup.process(), 5);
        let job = backup.job(SPLIT);
        if at < 3 { job.run(keep_going) } else { job.roll_back(keep_going) }.unwrap();
        backup.check(if at < 3 { 2 } else { 1 });
    }
}

#[test]
fn missing_file_is_never_created() {
    let site = Site::new(&[], 2);
    site.job(SPLIT).run(keep_going).unwrap();
    site.job(SPLIT).complete().unwrap();
    for names in [&["test-1.db"][..], &["test-2-g1.db"], &["test-0-g1.db", "test-2-g1.db"]] {
        let copy = restored(&site);
        names.iter().for_each(|name| fs::remove_file(copy.data.path().join(name)).unwrap());
        assert!(copy.open_error().contains(&format!("{} is missing", names[0])));
        assert!(!copy.data.path().join(names[0]).exists());
    }
    fs::remove_file(site.data.path().join("test-0.db")).unwrap();
    site.check(3);
}

#[test]
fn format_keeps_older_builds_out_only_while_the_set_is_split() {
    let site = Site::new(&[], 1);
    let format = || {
        let file = rusqlite::Connection::open(site.data.path().join("test-0.db")).unwrap();
        file.pragma_query_value(None, "user_version", |row| row.get::<_, i64>(0)).unwrap()
    };
    let job = site.job(SPLIT);
    job.prepare(keep_going).unwrap();
    assert_eq!(format(), 1);
    job.run(keep_going).unwrap();
    assert_eq!(format(), 2);
    job.roll_back(keep_going).unwrap();
    assert_eq!(format(), 1);
}

#[test]
fn ring_is_refused() {
    let site = Site::new(&[], 1);
    site.process().open_spread("ring", Spread::RingCrc32, 2, TABLES).unwrap();
    let mut job = site.job(SPLIT);
    job.sets = vec![("ring", TABLES)];
    assert!(job.run(keep_going).unwrap_err().to_string().contains("only hash ranges can be split"));
}

#[test]
fn split_set_moves_to_postgres_and_splits_again() {
    needs!(POSTGRES);
    let (server, mut site) = (fast_server(), Site::new(&[], 2));
    let moving = Move {
        from: site.data.path().to_owned(),
        to: server.url(),
        password_file: None,
        sets: vec![("test", TABLES)],
        clock: site.clock.clone(),
        seed: 3,
        plants: MoveFailpoints::default(),
    };
    let job = site.job(SPLIT);
    moving.prepare(keep_going).unwrap();
    assert!(matches!(job.run(keep_going), Err(MoveError::Pending { command, .. }) if command == "move"));
    moving.cancel().unwrap();
    job.run(keep_going).unwrap();
    assert!(matches!(moving.run(keep_going), Err(MoveError::Pending { command, .. }) if command == "split"));
    job.complete().unwrap();
    site.under_load(|some_writes| {
        moving.run(keep_going).unwrap();
        some_writes();
        moving.roll_back(keep_going).unwrap();
        some_writes();
        moving.run(keep_going).unwrap();
    });
    assert!(site.has_all_writes(&site.open()));
    assert!(job.run(keep_going).unwrap_err().to_string().contains("has moved to"));
    site.urls = vec![server.url()];
    assert!(
        matches!(site.job(SPLIT).run(keep_going), Err(MoveError::Pending { command, .. }) if command == "move")
    );
    moving.complete().unwrap();
    let format = "SELECT value::bigint FROM test_0.sw_meta WHERE name = 'format'";
    assert_eq!(Client::new(&server.url()).number(format), Some(2), "an older build would create the shard");
    site.job(SPLIT).run(keep_going).unwrap();
    site.check(4);
}
