//! What comes after a switch: files that are kept up to date, shards that return to them, and giving that up.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use seawall_policy::Clock;
use seawall_policy::placement::hash::hk;
use seawall_store::moving::{Move, MoveError, MovePlants, Phase, Progress, Sum, verify};
use seawall_store::{Epoch, Migration, OpenError, Plants, Position, Scope, ShardSet, Written, limits};
use seawall_testkit::servers::postgres::Cluster;

use crate::moving::{Over, go, job};
use crate::postgres::{database, quick, runtime};
use crate::support::{
    Client, Engine, HK, TABLES, at, batch, count, counted, files_on, insert, items, keyed, telling, tried,
};

/// A shard with item 1 from its file and item 2 from the server it has moved to.
struct Moved {
    e: Engine,
    job: Move,
    there: Client,
    server: Cluster,
}

impl Moved {
    fn new() -> Moved {
        let server = quick();
        let (e, to) = (Engine::new(1), database(&server, "moved"));
        let moved = Moved { job: job(&e, &to), there: Client::new(&to), e, server };
        moved.insert(1);
        go(&moved.job).unwrap();
        moved.insert(2);
        moved
    }

    fn insert(&self, id: i64) -> Position {
        at(&runtime().block_on(self.e.write(insert(id))))
    }

    fn items(&self) -> Vec<i64> {
        runtime().block_on(self.e.items())
    }

    fn file(&self) -> rusqlite::Connection {
        rusqlite::Connection::open(self.e.data().join("test-0.db")).unwrap()
    }

    fn copy_of_file(&self) -> tempfile::TempDir {
        let copy = tempfile::tempdir().unwrap();
        self.file().execute("VACUUM INTO $1", [copy.path().join("test-0.db").to_str()]).unwrap();
        copy
    }

    /// `None` while the shard is not in use there.
    fn in_file(&self, question: &str) -> Option<i64> {
        self.file().query_row(question, [], |row| row.get(0)).ok()
    }

    fn open(&self, url: Option<&str>, data: &Path) -> Result<ShardSet, OpenError> {
        files_on(url, data, &self.e.clock, Plants::default()).open("test", 1, TABLES)
    }

    fn are_both_the_same(&self) -> bool {
        let clock: Arc<dyn Clock> = self.e.clock.clone();
        let sums = |place: &str| -> Vec<Sum> { verify(place, None, &self.job.sets, &clock).unwrap().tables };
        sums(&format!("sqlite://{}", self.e.data().display())) == sums(&self.job.to)
    }

    /// A rollback that ends when the server has left the shard, and before the file has it.
    fn roll_back_halfway(&self) {
        let refuse = "CREATE TRIGGER refuse BEFORE DELETE ON sw_meta BEGIN SELECT raise(FAIL, 'killed'); END";
        self.file().execute_batch(refuse).unwrap();
        let halfway = self.job.roll_back(go_on);
        assert!(matches!(halfway, Err(MoveError::Unfinished { .. })), "{halfway:?}");
        self.file().execute_batch("DROP TRIGGER refuse").unwrap();
    }
}

const ITEMS: &str = "SELECT count(*) FROM item";

fn go_on(_: &Progress<'_>) -> ControlFlow<()> {
    ControlFlow::Continue(())
}

fn before_the_switch(mut work: impl FnMut()) -> impl FnMut(&Progress<'_>) -> ControlFlow<()> {
    move |progress| {
        if progress.phase == Phase::Switching {
            work();
        }
        ControlFlow::Continue(())
    }
}

#[test]
fn a_shard_goes_to_and_fro_while_it_is_used_and_no_call_fails_or_is_lost() {
    let m = Moved::new();
    let (e, other) = (&m.e, m.e.elsewhere());
    let (is_over, done) = (AtomicBool::new(false), AtomicU64::new(0));
    let once = |key| keyed(telling(batch(vec![count()]), &["counted"]), key, key);
    std::thread::scope(|scope| {
        for (set, from) in [(&e.set, 0), (&other, 1 << 32)] {
            let (is_over, done) = (&is_over, &done);
            scope.spawn(move || {
                runtime().block_on(async {
                    for key in (from..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                        at(&set.get(0).write(once(key), e.later()).await);
                        let acknowledged = done.fetch_add(1, Ordering::SeqCst) + 1;
                        assert!(counted(set.get(0), "c").await >= acknowledged as i64, "a stale read");
                    }
                });
            });
        }
        let _over = Over(&is_over);
        for _ in 0..3 {
            go(&m.job).unwrap();
            m.job.soak(Duration::from_millis(200), go_on).unwrap();
            m.job.roll_back(go_on).unwrap();
            std::thread::sleep(Duration::from_millis(100));
        }
    });
    let all = done.into_inner() as i64;
    assert!(all > 20, "{all}");
    assert_eq!(m.in_file("SELECT n FROM counter"), Some(all));
    assert_eq!(m.in_file("SELECT count(*) FROM sw_log"), Some(all));
    let again = runtime().block_on(e.write(once(0)));
    assert!(matches!(again, Written::Committed { again: true, .. }), "{again:?}");
}

#[test]
fn during_a_soak_the_file_gets_every_kind_of_change() {
    let m = Moved::new();
    let mut changes = [
        format!("INSERT INTO test_0.sample VALUES ({HK}, 1, -1, -0.1, 'Grüße 🌊', '\\x00ff', true)"),
        format!("INSERT INTO test_0.sample (hk, id) VALUES ({HK}, 0)"),
        "UPDATE test_0.sample SET flag = NOT flag".to_owned(),
        "UPDATE test_0.item SET id = 0 WHERE id = 2".to_owned(),
        "DELETE FROM test_0.item WHERE id = 1".to_owned(),
    ]
    .into_iter();
    let soaked = m.job.soak(Duration::from_secs(60), |progress| {
        if progress.phase == Phase::Streaming {
            assert!(m.are_both_the_same());
            let Some(change) = changes.next() else { return ControlFlow::Break(()) };
            m.there.run(&change).unwrap();
            assert!(!m.are_both_the_same(), "{change}");
        }
        ControlFlow::Continue(())
    });
    assert!(matches!(soaked, Err(MoveError::Stopped)), "{soaked:?}");
    assert_eq!(m.there.number("SELECT count(*) FROM test_0.sw_touched_item"), Some(0));
    let nothing_is_copied = |progress: &Progress<'_>| {
        assert!(progress.phase != Phase::Copying || progress.rows == 0, "{progress:?}");
        ControlFlow::Continue(())
    };
    m.job.roll_back(nothing_is_copied).unwrap();
    assert_eq!(m.items(), [0]);
}

#[test]
fn a_rollback_broken_off_anywhere_goes_on() {
    let m = Moved::new();
    let rows = limits::MOVE_ROWS_MAX as i64 + 10;
    m.there
        .run(&format!("INSERT INTO test_0.item SELECT {HK}, i, 'x' FROM generate_series(3, {rows}) AS i"))
        .unwrap();
    let mut steps = 0;
    loop {
        m.insert(-steps);
        steps += 1;
        let mut left = 0..steps;
        match m.job.roll_back(|_| left.next().map_or(ControlFlow::Break(()), |_| ControlFlow::Continue(()))) {
            Err(MoveError::Stopped) => assert_eq!(m.in_file(ITEMS), None),
            done => break drop(done.unwrap()),
        }
    }
    assert!(steps > 10, "{steps}");
    assert_eq!(m.in_file(ITEMS), Some(rows + steps));
    assert_eq!(m.job.roll_back(go_on).unwrap()[0].rows, 0, "once more does nothing");
}

#[test]
fn whoever_comes_first_ends_a_rollback_that_was_killed_between_its_two_commits() {
    let m = Moved::new();
    let comers: [&dyn Fn(); 4] = [
        &|| assert_eq!(m.items(), [1, 2]),
        &|| drop(m.e.elsewhere()),
        &|| drop(m.job.roll_back(go_on).unwrap()),
        &|| assert!(m.insert(3) > Position(2)),
    ];
    for comes in comers {
        go(&m.job).unwrap();
        m.roll_back_halfway();
        assert_eq!(m.in_file(ITEMS), None);
        comes();
        assert!(m.in_file(ITEMS) >= Some(2));
    }
}

#[test]
fn a_writer_ends_a_move_that_was_killed_between_its_two_commits() {
    let m = Moved::new();
    m.there.run("ALTER TABLE test_0.sw_meta RENAME TO sw_arriving").unwrap();
    m.there.run("ALTER TABLE test_0.sw_shard RENAME TO moved_sw_shard").unwrap();
    m.insert(3);
    assert_eq!(m.items(), [1, 2, 3]);
}

#[test]
fn a_file_is_not_used_before_the_standby_knows_that_the_shard_has_left() {
    let m = Moved::new();
    m.roll_back_halfway();
    let wait_for = |standby: &str| {
        m.there.run(&format!("ALTER SYSTEM SET synchronous_standby_names = '{standby}'")).unwrap();
        m.there.run("SELECT pg_reload_conf(), pg_sleep(1)").unwrap();
    };
    wait_for("away");
    let refused = runtime().block_on(tried(m.e.shard(), insert(3), m.e.clock.now() + Duration::from_secs(1)));
    assert!(matches!(refused, Written::Rejected(_)), "{refused:?}");
    assert_eq!(m.in_file(ITEMS), None);
    wait_for("");
    m.insert(3);
    assert_eq!(m.in_file(ITEMS), Some(3));
}

#[test]
fn an_old_copy_of_the_file_is_not_taken_for_the_shard_and_ends_no_later_move() {
    let m = Moved::new();
    let copy = m.copy_of_file();
    m.job.roll_back(go_on).unwrap();
    let old = m.open(None, copy.path());
    assert!(matches!(old, Err(OpenError::OtherFile { .. })), "{old:?}");
    m.job.prepare(go_on).unwrap();
    let old = m.open(None, copy.path());
    assert!(matches!(old, Err(OpenError::Arriving { .. })), "{old:?}");
}

#[test]
fn who_slept_through_a_rollback_does_not_write_into_the_next_copy() {
    let m = Moved::new();
    m.job.roll_back(go_on).unwrap();
    assert_eq!(m.job.prepare(go_on).unwrap()[0].rows, 2);
    m.insert(3);
    assert_eq!(m.in_file(ITEMS), Some(3));
    assert_eq!(m.there.number("SELECT count(*) FROM test_0.item"), Some(2));
}

#[test]
fn after_a_rollback_nobody_needs_the_server() {
    let mut m = Moved::new();
    let mut changed = m.e.shard().changed();
    assert_eq!((m.items(), m.items()), (vec![1, 2], vec![1, 2]));
    m.job.roll_back(go_on).unwrap();
    runtime().block_on(m.server.crash()).unwrap();
    let other = m.e.elsewhere();
    runtime().block_on(async {
        let told = at(&other.get(0).write(insert(3), m.e.later()).await);
        let heard = changed.wait_for(|newest| *newest >= told);
        tokio::time::timeout(Duration::from_secs(10), heard).await.unwrap().unwrap();
    });
    m.insert(4);
    assert_eq!(m.items(), [1, 2, 3, 4]);
}

#[test]
fn who_was_fenced_on_the_server_is_fenced_in_the_file() {
    let m = Moved::new();
    at(&runtime().block_on(m.e.shard().fence(Scope::Shard, Epoch(5))));
    m.job.roll_back(go_on).unwrap();
    assert_eq!(m.e.elsewhere().get(0).epoch(), Epoch(5));
    assert!(matches!(runtime().block_on(m.e.write(insert(3))), Written::Rejected(_)));
}

#[test]
fn who_names_the_database_keeps_a_shard_there_and_is_refused_once_it_has_left() {
    let m = Moved::new();
    let named = || m.open(Some(&m.job.to), m.e.data());
    let (busy, idle) = (named().unwrap(), named().unwrap());
    let connect = || assert_eq!(runtime().block_on(items(busy.get(0))), [1, 2]);
    for refused in [m.job.roll_back(before_the_switch(connect)), m.job.roll_back(|_| ControlFlow::Break(()))]
    {
        assert!(matches!(refused, Err(MoveError::Named { .. })), "{refused:?}");
    }
    drop(busy);
    while m.there.number("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'") != Some(0) {
        std::thread::sleep(Duration::from_millis(10));
    }
    m.job.roll_back(go_on).unwrap();
    let late =
        runtime().block_on(tried(idle.get(0), insert(3), m.e.clock.now() + Duration::from_millis(300)));
    assert!(matches!(late, Written::Rejected(_)), "{late:?}");
    assert!(named().unwrap_err().to_string().contains("start there without store.url"));
    m.job.cancel().unwrap();
    assert_eq!(m.there.number("SELECT count(*) FROM pg_namespace WHERE nspname = 'test_0'"), Some(0));
    assert_eq!(m.items(), [1, 2]);
}

#[test]
fn notes_are_bounded_and_a_rollback_without_all_of_them_copies_anew() {
    let m = Moved::new();
    m.there.run(&format!("SELECT setval('test_0.sw_touched_item_n', {})", limits::MOVE_CHANGES_MAX)).unwrap();
    m.insert(0);
    assert_eq!(m.there.number("SELECT count(*) FROM test_0.sw_touched_item"), Some(1), "of item 2 alone");
    m.job.roll_back(before_the_switch(|| assert!(m.insert(-1) > Position(0)))).unwrap();
    assert_eq!(m.in_file(ITEMS), Some(4));
}

#[test]
fn tables_that_were_brought_up_to_date_on_the_server_come_back_so() {
    const NEWER: &[Migration] = &[
        TABLES[0],
        Migration {
            version: 2,
            sql: "ALTER TABLE item RENAME COLUMN id TO number;
                  CREATE TABLE extra (hk BIGINT PRIMARY KEY); INSERT INTO extra VALUES (1)",
        },
    ];
    let m = Moved::new();
    let start = || files_on(None, m.e.data(), &m.e.clock, Plants::default()).open("test", 1, NEWER).unwrap();
    start();
    m.there.run("UPDATE test_0.item SET number = 10 * number; UPDATE test_0.extra SET hk = 2").unwrap();
    let older = m.job.roll_back(go_on);
    assert!(matches!(older, Err(MoveError::Open(OpenError::TooNew { .. }))), "{older:?}");
    Move { sets: vec![("test", NEWER)], ..job(&m.e, &m.job.to) }.roll_back(go_on).unwrap();
    start();
    assert_eq!(m.in_file("SELECT sum(number) FROM item"), Some(30));
    assert_eq!(m.in_file("SELECT sum(hk) FROM extra"), Some(2));
}

#[test]
fn a_row_that_was_changed_in_the_file_keeps_the_shard_on_the_server() {
    let m = Moved::new();
    m.file().execute_batch("UPDATE moved_item SET body = 'another'").unwrap();
    let refused = m.job.roll_back(go_on);
    assert!(matches!(refused, Err(MoveError::Differs { .. })), "{refused:?}");
    m.insert(3);
    m.job.roll_back(go_on).unwrap();
    assert!(m.are_both_the_same());
}

#[test]
fn writers_go_on_on_the_server_when_a_backup_is_in_the_way_of_the_switch() {
    let m = Moved::new();
    m.there.run("BEGIN; SELECT * FROM test_0.sw_shard").unwrap();
    let refused = m.job.roll_back(go_on);
    assert!(matches!(refused, Err(MoveError::Server(_))), "{refused:?}");
    m.insert(0);
    drop(m.e.elsewhere());
    assert_eq!(m.in_file(ITEMS), None);
    let copy = m.copy_of_file();
    m.there.run("COMMIT").unwrap();
    m.job.roll_back(go_on).unwrap();
    assert_eq!(m.in_file(ITEMS), Some(3));
    let old = m.open(None, copy.path());
    assert!(matches!(old, Err(OpenError::OtherFile { .. })), "from the try that failed: {old:?}");
}

#[test]
fn writers_go_on_in_the_file_when_a_backup_is_in_the_way_of_the_switch() {
    let m = Moved::new();
    m.job.roll_back(go_on).unwrap();
    m.job.prepare(go_on).unwrap();
    m.there.run("BEGIN; SELECT * FROM test_0.moved_sw_shard").unwrap();
    let refused = go(&m.job);
    assert!(matches!(refused, Err(MoveError::Slow { .. })), "{refused:?}");
    m.insert(3);
    assert_eq!(m.in_file(ITEMS), Some(3));
}

const CUT_OFF: &str = "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity
     WHERE datname = current_database() AND pid <> pg_backend_pid()";

#[test]
fn a_rollback_that_has_lost_its_connection_keeps_others_from_the_file() {
    let m = Moved::new();
    let cut_off = m.job.roll_back(before_the_switch(|| {
        m.there.run(CUT_OFF).unwrap();
        assert!(matches!(m.job.roll_back(go_on), Err(MoveError::Another { .. })));
    }));
    assert!(matches!(cut_off, Err(MoveError::Server(_))), "{cut_off:?}");
    m.job.roll_back(go_on).unwrap();
    m.job
        .run(before_the_switch(|| assert!(matches!(m.job.cancel(), Err(MoveError::Another { .. })))))
        .unwrap();
    assert_eq!(m.items(), [1, 2]);
}

#[test]
fn who_starts_through_a_file_waits_for_anothers_long_migration() {
    let m = Moved::new();
    m.there.run(&format!("BEGIN; SELECT pg_advisory_xact_lock({})", hk(b"test_0"))).unwrap();
    let files = files_on(None, m.e.data(), &m.e.clock, Plants::default());
    std::thread::scope(|scope| {
        let opening = scope.spawn(|| files.open("test", 1, TABLES));
        std::thread::sleep(limits::STATEMENT_TIME_MAX + Duration::from_secs(1));
        let has_waited = !opening.is_finished();
        m.there.run("COMMIT").unwrap();
        opening.join().unwrap().unwrap();
        assert!(has_waited);
    });
}

#[test]
fn a_server_that_has_forgotten_a_rollback_is_not_believed() {
    let m = Moved::new();
    assert_eq!((m.items(), m.items()), (vec![1, 2], vec![1, 2]));
    m.job.roll_back(go_on).unwrap();
    m.there.run("ALTER TABLE test_0.moved_sw_shard RENAME TO sw_shard").unwrap();
    m.there.run(CUT_OFF).unwrap();
    m.insert(3);
    assert_eq!((m.in_file(ITEMS), m.items()), (Some(3), vec![1, 2, 3]));
}

#[test]
fn changes_left_behind_on_the_way_back_are_seen() {
    let m = Moved::new();
    let planted = Move { plants: MovePlants { leave_changes: true }, ..job(&m.e, &m.job.to) };
    planted.roll_back(before_the_switch(|| assert!(m.insert(3) > Position(0)))).unwrap();
    assert!(!m.are_both_the_same());
}

#[test]
fn a_completed_move_leaves_an_address_and_no_way_back() {
    let m = Moved::new();
    let fill = format!(
        "INSERT INTO test_0.sample (hk, id, text) SELECT {HK}, i, repeat('x', 100000) FROM generate_series(1, 50) AS i"
    );
    m.there.run(&fill).unwrap();
    m.job.roll_back(go_on).unwrap();
    assert!(matches!(m.job.complete(), Err(MoveError::NotMoved { .. })));
    assert_eq!(m.in_file("SELECT count(*) FROM sample"), Some(50));
    go(&m.job).unwrap();
    m.job.complete().unwrap();
    m.job.complete().unwrap();
    let files = std::fs::read_dir(m.e.data()).unwrap();
    let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
    assert!(bytes < 200_000, "{bytes}");
    for (catalog, name) in [("pg_class", "relname"), ("pg_proc", "proname"), ("pg_trigger", "tgname")] {
        assert_eq!(
            m.there.number(&format!("SELECT count(*) FROM {catalog} WHERE {name} LIKE 'sw_touch%'")),
            Some(0)
        );
    }
    assert!(matches!(m.job.roll_back(go_on), Err(MoveError::Completed { .. })));
    m.insert(3);
    assert_eq!(runtime().block_on(items(m.e.elsewhere().get(0))), [1, 2, 3]);
}

#[test]
fn a_file_keeps_its_rows_where_the_server_has_older_ones_or_none_or_anothers() {
    let m = Moved::new();
    let refused = |why: &str| {
        for refused in [m.job.complete().unwrap_err(), m.job.roll_back(go_on).unwrap_err()] {
            assert!(refused.to_string().contains(why), "{refused}");
        }
        assert_eq!(m.in_file("SELECT count(*) FROM moved_item"), Some(1));
    };
    m.there.run("UPDATE test_0.sw_shard SET seq = 0").unwrap();
    refused("is older in the database");
    m.there.run("DROP SCHEMA test_0 CASCADE").unwrap();
    refused("restore a backup");
    drop(Engine::on(Some(m.job.to.clone()), 1));
    refused("another set");
}
